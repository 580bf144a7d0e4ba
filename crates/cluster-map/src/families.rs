//! The rules that keep key families together or spread them. They are state of the cluster map, and a resize moves the keys to
//! where they say. `observed` chooses rules from samples of the workload. See ADR 40.

mod libraries;
mod observed;

use std::collections::BTreeMap;

use base::layout::List;
use base::usage::{StemSizes, Usage};
use base::{Prefix, layout, tagged};

pub(crate) use libraries::covers_library;
pub use libraries::library_sign;
pub use observed::Choice;

/// Where the keys of a prefix go, unless a longer one has a rule too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The prefixes of one group are whole on one shard. Without a group, the keys are spread by their slots.
    pub group: Option<u32>,
    /// A resize has chosen it, and a later one may change it. Otherwise an operator has.
    pub is_observed: bool,
}

/// The rules of a cluster. Groups are numbered from 1 in the order of their first prefixes, so equal rules compare equal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    by_prefix: BTreeMap<Prefix, Rule>,
}

/// An operator's change of the [`Rules`]. Repeating it changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuleChange {
    /// These prefixes, and the groups that they are in, form one group.
    Together(Vec<Prefix>),
    /// These prefixes are spread.
    Spread(Vec<Prefix>),
    /// These prefixes have no rule.
    Remove(Vec<Prefix>),
}

/// Samples of a cluster's data and requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Workload {
    /// The data.
    pub sizes: StemSizes,
    /// The recent requests of all nodes.
    pub usage: Usage,
}

layout!(Rule {
    group: base::layout::OrZero,
    is_observed
});
layout!(Rules { by_prefix: List }, where "prefix": |it| !it.by_prefix.contains_key(&Prefix::EMPTY));
layout!(Workload { sizes, usage });
tagged!(RuleChange, "change of rules", {
    1 => Together(prefixes: List),
    2 => Spread(prefixes: List),
    3 => Remove(prefixes: List),
});

impl RuleChange {
    /// The prefixes that it names.
    pub fn prefixes(&self) -> &[Prefix] {
        let (RuleChange::Together(all) | RuleChange::Spread(all) | RuleChange::Remove(all)) = self;
        all
    }
}

impl Rules {
    fn numbered(mut by_prefix: BTreeMap<Prefix, Rule>) -> Rules {
        by_prefix.remove(&Prefix::EMPTY);
        let (mut numbers, mut last) = (BTreeMap::new(), 0);
        for group in by_prefix
            .values_mut()
            .filter_map(|rule| rule.group.as_mut())
        {
            *group = *numbers.entry(*group).or_insert_with(|| {
                last += 1;
                last
            });
        }
        Rules { by_prefix }
    }

    /// Ascending by prefix.
    pub fn iter(&self) -> impl Iterator<Item = (Prefix, Rule)> {
        self.by_prefix.iter().map(|(prefix, rule)| (*prefix, *rule))
    }

    /// The group of the keys that start like this.
    pub fn group_of(&self, name: &Prefix) -> Option<u32> {
        name.longest_in(&self.by_prefix)?.1.group
    }

    /// Whether an operator has asked for these keys to be spread.
    pub fn is_spread_on_purpose(&self, name: &Prefix) -> bool {
        let rule = name.longest_in(&self.by_prefix);
        rule.is_some_and(|(_, rule)| rule.group.is_none() && !rule.is_observed)
    }

    /// The prefixes whose keys may go elsewhere than those without a rule.
    pub(crate) fn placed_apart(&self) -> impl Iterator<Item = Prefix> {
        self.by_prefix.keys().copied().filter(|prefix| {
            let mut starts = (1..=prefix.len()).map(|len| prefix.truncated(len));
            starts.any(|start| {
                self.by_prefix
                    .get(&start)
                    .is_some_and(|it| it.group.is_some())
            })
        })
    }

    /// The rules after the change. An operator's rule replaces the observed ones of longer prefixes.
    #[must_use]
    pub fn changed(&self, change: &RuleChange) -> Rules {
        const NEW: u32 = u32::MAX;
        let (mut all, prefixes) = (self.by_prefix.clone(), change.prefixes());
        let group = match change {
            RuleChange::Together(_) => Some(NEW),
            RuleChange::Spread(_) => None,
            RuleChange::Remove(_) => {
                all.retain(|prefix, _| !prefixes.contains(prefix));
                return Rules::numbered(all);
            }
        };
        let is_replaced = |prefix: &Prefix, rule: &Rule| {
            prefixes.contains(prefix)
                || rule.is_observed && prefixes.iter().any(|it| prefix.starts_with(it))
        };
        let replaced = self
            .iter()
            .filter(|(prefix, rule)| is_replaced(prefix, rule));
        let joined: Vec<u32> = replaced
            .filter_map(|(_, rule)| group.and(rule.group))
            .collect();
        all.retain(|prefix, rule| !is_replaced(prefix, rule));
        for rule in all.values_mut() {
            if rule.group.is_some_and(|it| joined.contains(&it)) {
                rule.group = group;
            }
        }
        let is_observed = false;
        all.extend(prefixes.iter().map(|it| (*it, Rule { group, is_observed })));
        Rules::numbered(all)
    }
}
