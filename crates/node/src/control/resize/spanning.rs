//! Tracks the key prefixes whose requests keep spanning several shards, as the nodes have reported them. `PICCOLO STATUS` suggests
//! placing them together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::usage::{SPANNING_MAX, Usage};
use base::{Prefix, shell_word};
use cluster_map::Rules;

/// A report is shown this long. Nodes repeat theirs every few seconds.
const SHOWN_FOR: Duration = Duration::from_secs(12);

#[derive(Debug, Default)]
pub(in crate::control) struct Spanning {
    /// For each kind of request, identified by the prefixes (*stems*) of its keys: until when it is shown.
    until: BTreeMap<Vec<Prefix>, Duration>,
}

impl Spanning {
    pub(in crate::control) fn note(&mut self, usage: &Usage, now: Duration) {
        self.until.retain(|_, until| now < *until);
        for (shape, _) in usage.shapes() {
            // Trim any final `*`, because the suggested `piccolo family add` would take it for a pattern and refuse it.
            let trimmed = |it: &Prefix| {
                it.truncated(
                    it.iter()
                        .rposition(|byte| *byte != b'*')
                        .map_or(0, |at| at + 1),
                )
            };
            let stems: Vec<Prefix> = shape.stems.iter().map(trimmed).collect();
            if self.until.len() < SPANNING_MAX || self.until.contains_key(&stems) {
                self.until.insert(stems, now + SHOWN_FOR);
            }
        }
    }

    /// The advice for the status. Requests that share a prefix form one entry. Requests are left out if no new rule would help them, or
    /// if an operator has deliberately spread their keys over the shards.
    pub(in crate::control) fn report(&self, rules: &Rules, now: Duration) -> Vec<status::Spanning> {
        let mut sets: Vec<BTreeSet<Prefix>> = Vec::new();
        for (stems, _) in self.until.iter().filter(|(_, until)| now < **until) {
            let groups: BTreeSet<_> = stems.iter().map(|stem| rules.group_of(stem)).collect();
            let is_together = groups.len() == 1 && !groups.contains(&None);
            let is_settled = |stem: &Prefix| stem.is_empty() || rules.is_spread_on_purpose(stem);
            if !is_together && !stems.iter().any(is_settled) {
                let shares = |set: &mut BTreeSet<Prefix>| stems.iter().any(|it| set.contains(it));
                let joined = sets.extract_if(.., shares).flatten();
                let joined = joined.chain(stems.iter().copied()).collect();
                sets.push(joined);
            }
        }
        let entry = |set: &BTreeSet<Prefix>| {
            let outer = set
                .iter()
                .filter(|it| !it.ancestors().any(|it| set.contains(&it)));
            let prefixes: Vec<String> = outer.map(Prefix::to_string).collect();
            let words: Vec<String> = prefixes.iter().map(|it| shell_word(it)).collect();
            let dashes = if words.iter().any(|it| it.starts_with('-')) {
                "-- "
            } else {
                ""
            };
            let command = format!("piccolo family add {dashes}{}", words.join(" "));
            status::Spanning { prefixes, command }
        };
        sets.iter().map(entry).collect()
    }
}

#[cfg(test)]
mod tests {
    use base::usage::{Count, Shape};
    use cluster_map::RuleChange;

    use super::*;

    #[test]
    fn the_advice_joins_requests_and_ends_with_a_rule_or_with_time() {
        let prefixes = |all: &[&str]| -> Vec<_> {
            all.iter()
                .map(|it| Prefix::new(it.as_bytes()).unwrap())
                .collect()
        };
        let (mut usage, mut spanning) = (Usage::default(), Spanning::default());
        for stems in [&["a:", "a:x:"][..], &["a:", "j|'"], &["z:**"], &["*"]] {
            let (stems, is_entangled) = (prefixes(stems), true);
            usage.add(
                Shape {
                    stems,
                    is_entangled,
                },
                Count::default(),
            );
        }
        spanning.note(&usage, Duration::ZERO);
        let commands = |rules: &Rules, now| -> Vec<_> {
            spanning
                .report(rules, now)
                .into_iter()
                .map(|it| it.command)
                .collect()
        };
        let none = Rules::default();
        assert_eq!(
            commands(&none, Duration::ZERO),
            [r"piccolo family add a: 'j|'\'''", "piccolo family add z:"]
        );
        let rules = none
            .changed(&RuleChange::Together(prefixes(&["a:", "j|"])))
            .changed(&RuleChange::Spread(prefixes(&["z"])));
        assert!(
            commands(&rules, Duration::ZERO).is_empty() && commands(&none, SHOWN_FOR).is_empty()
        );
    }
}
