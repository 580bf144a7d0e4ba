//! Chooses rules from samples of the workload: what is used together stays together, unless it is too large.
//!
//! 1. Each stem gets a name: the prefix of its operator's rule or job library, an ancestor with very many children, or itself.
//! 2. Entangled requests, earlier choices and the known libraries link names into groups.
//! 3. A group that is larger than a shard should be loses its largest name, and the rest is grouped again.
//! 4. A large stem that only happens to start with a kept name, as `item:` does with `i`, gets a rule that spreads it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base::{FAMILIES_MAX, Prefix, SlotMap};

use super::libraries::{LIBRARIES, library_of, library_sign, prefixes, queue_of};
use super::{Rule, Rules, Workload};

/// A prefix with more longer stems than this, such as one per user, stands for all of them.
const CHILDREN_MAX: usize = 64;
/// A kind of request links a name only if it is at least this fraction of the name's entangled requests.
const RARE: u64 = 100;
/// A name with a smaller fraction of entangled requests gains more from all shards than those lose.
const INDEPENDENT: u64 = 200;
/// A new group needs this many requests.
const REQUESTS_MIN: u64 = 16;
/// A group up to this size stays whole even if it is most of the data.
const SMALL_BYTES: u64 = 16 << 20;
/// A smaller stem is not worth a rule that spreads it.
const LARGE_BYTES: u64 = 1 << 20;
/// The most observed rules.
const OBSERVED_MAX: usize = FAMILIES_MAX / 2;
/// A prefix keeps its plane after its rule has gone, so no new one is chosen beyond this many. The rest is left to operators.
const USED_MAX: usize = FAMILIES_MAX * 3 / 4;

/// The result of [`Rules::observe`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    /// The operators' rules, and the chosen ones.
    pub rules: Rules,
    /// The prefixes that are entangled but too large for one shard, with their bytes.
    pub too_large: Vec<(Prefix, u64)>,
    /// The prefixes that get no rule because there are too many families.
    pub left_out: Vec<Prefix>,
}

/// Names that belong together, and the evidence for that in requests.
type Link = (BTreeSet<Prefix>, u64);

struct Chooser {
    /// The operators' rules.
    fixed: BTreeMap<Prefix, Rule>,
    /// The prefixes with too many children.
    crowded: BTreeSet<Prefix>,
    /// The prefixes that have a plane or a rule.
    used: BTreeSet<Prefix>,
}

/// Chosen rules, as far as there is space for them.
struct Table {
    rules: BTreeMap<Prefix, Rule>,
    limit: usize,
    /// See [`Chooser::used`].
    used: BTreeSet<Prefix>,
    left_out: Vec<Prefix>,
}

impl Table {
    /// Adds prefixes that have no rule. If the new ones lack planes, the others still keep their rules.
    fn add(&mut self, mut prefixes: Vec<Prefix>, group: Option<u32>) {
        let is_new = |prefix: &Prefix| !self.used.contains(prefix);
        if self.used.len() + prefixes.iter().filter(|it| is_new(it)).count() > USED_MAX {
            self.left_out
                .extend(prefixes.extract_if(.., |it| is_new(it)));
        }
        if self.rules.len() + prefixes.len() > self.limit {
            return self.left_out.append(&mut prefixes);
        }
        self.used.extend(&prefixes);
        let is_observed = true;
        (self.rules).extend(prefixes.iter().map(|it| (*it, Rule { group, is_observed })));
    }
}

impl Rules {
    /// The rules for a cluster with this slot map that is to have that many shards.
    ///
    /// An earlier choice stays while it fits, so an idle application keeps its place.
    pub fn observe(&self, workload: &Workload, slots: &SlotMap, shards: u32) -> Choice {
        let requested = workload
            .usage
            .shapes()
            .flat_map(|(it, _)| it.stems.iter().copied());
        let stems: BTreeSet<Prefix> = requested
            .chain(workload.sizes.stems().map(|it| it.0))
            .collect();
        let chooser = Chooser {
            fixed: self.iter().filter(|(_, rule)| !rule.is_observed).collect(),
            crowded: crowded(&stems),
            used: slots
                .families()
                .chain(self.by_prefix.keys().copied())
                .collect(),
        };
        let mut links = chooser.links(self, workload, &stems);
        let mut sizes: BTreeMap<Prefix, u64> = BTreeMap::new();
        for (stem, bytes) in workload.sizes.stems() {
            let sum = sizes.entry(chooser.name(&stem)).or_default();
            *sum = sum.saturating_add(bytes);
        }
        let limit = (sum(sizes.values().copied()) / u64::from(shards)).max(SMALL_BYTES);
        // A large queue is a group of its own even while it is idle, so that it cannot make its library's group too large.
        let mut queues: BTreeMap<Prefix, u64> = BTreeMap::new();
        for (queue, bytes) in sizes
            .iter()
            .filter_map(|(it, bytes)| Some((queue_of(it)?, bytes)))
        {
            let sum = queues.entry(queue).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        queues.retain(|_, bytes| *bytes > limit / 4);
        links.extend(
            queues
                .into_keys()
                .map(|it| (chooser.names([it].into_iter()), REQUESTS_MIN)),
        );
        let mut too_large = Vec::new();
        loop {
            let choice = chooser.choose(&links, &sizes, too_large);
            let Some((largest, bytes)) = oversized(&choice.rules, &sizes, limit) else {
                return choice;
            };
            too_large = choice.too_large;
            too_large.push((largest, bytes));
            links
                .iter_mut()
                .for_each(|(names, _)| _ = names.remove(&largest));
        }
    }
}

fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}

fn crowded(stems: &BTreeSet<Prefix>) -> BTreeSet<Prefix> {
    let mut children: BTreeMap<Prefix, BTreeSet<Prefix>> = BTreeMap::new();
    for stem in stems {
        for (parent, child) in stem
            .ancestors()
            .zip(stem.ancestors().skip(1).chain([*stem]))
        {
            children.entry(parent).or_default().insert(child);
        }
    }
    children.retain(|_, children| children.len() > CHILDREN_MAX);
    children.into_keys().collect()
}

/// The largest observed prefix of a group that exceeds the limit.
fn oversized(rules: &Rules, sizes: &BTreeMap<Prefix, u64>, limit: u64) -> Option<(Prefix, u64)> {
    let (mut of_group, mut of_prefix) = (BTreeMap::new(), BTreeMap::new());
    for (name, bytes) in sizes {
        if let Some((prefix, rule)) = name.longest_in(&rules.by_prefix)
            && let Some(group) = rule.group.filter(|_| rule.is_observed)
        {
            for total in [
                of_group.entry(group).or_insert(0),
                of_prefix.entry((group, *prefix)).or_insert(0),
            ] {
                *total = bytes.saturating_add(*total);
            }
        }
    }
    let large = of_prefix
        .into_iter()
        .filter(|((group, _), _)| of_group[group] > limit);
    large
        .map(|((_, prefix), bytes)| (prefix, bytes))
        .max_by_key(|(_, bytes)| *bytes)
}

impl Chooser {
    /// Step 1.
    fn name(&self, stem: &Prefix) -> Prefix {
        let of_operator = stem.longest_in(&self.fixed).map(|(prefix, _)| *prefix);
        let library = library_of(stem).filter(|(library, _)| !library.has_separate_queues);
        (of_operator.or(library.map(|(_, namespace)| namespace)))
            .or_else(|| stem.ancestors().find(|it| self.crowded.contains(it)))
            .unwrap_or(*stem)
    }

    /// The names that can be kept together.
    fn names(&self, stems: impl Iterator<Item = Prefix>) -> BTreeSet<Prefix> {
        let is_spread = |name: &Prefix| self.fixed.get(name).is_some_and(|it| it.group.is_none());
        let names = stems.map(|stem| self.name(&stem));
        names
            .filter(|it| !it.is_empty() && !is_spread(it))
            .collect()
    }

    /// Step 2.
    fn links(&self, earlier: &Rules, workload: &Workload, stems: &BTreeSet<Prefix>) -> Vec<Link> {
        let entangled = workload
            .usage
            .shapes()
            .filter(|(shape, _)| shape.is_entangled);
        let mut merged: BTreeMap<BTreeSet<Prefix>, u64> = BTreeMap::new();
        let mut loads: BTreeMap<Prefix, u64> = BTreeMap::new();
        for (shape, count) in entangled {
            let names = self.names(shape.stems.iter().copied());
            let add = |total: &mut u64| *total = total.saturating_add(count.requests);
            names
                .iter()
                .for_each(|name| add(loads.entry(*name).or_default()));
            add(merged.entry(names).or_default());
        }
        let mut totals: BTreeMap<Prefix, u64> = BTreeMap::new();
        for (shape, count) in workload.usage.shapes() {
            for name in self.names(shape.stems.iter().copied()) {
                let total = totals.entry(name).or_default();
                *total = total.saturating_add(count.requests);
            }
        }
        let mut links: Vec<Link> = merged.into_iter().collect();
        for (names, requests) in &mut links {
            names.retain(|name| {
                *requests >= loads[name] / RARE && loads[name] >= totals[name] / INDEPENDENT
            });
        }
        // An id that looks like a word must not part a queue from its jobs.
        for name in loads.keys() {
            let parents = name.ancestors().skip(1).filter(|it| loads.contains_key(it));
            links.extend(parents.map(|parent| ([parent, *name].into(), 0)));
        }
        let groups: BTreeSet<u32> = earlier.iter().filter_map(|(_, rule)| rule.group).collect();
        for group in groups {
            let members = earlier.iter().filter(|(_, rule)| rule.group == Some(group));
            links.push((self.names(members.map(|(prefix, _)| prefix)), REQUESTS_MIN));
        }
        let seen: BTreeSet<Prefix> = stems.iter().filter_map(library_sign).collect();
        for library in LIBRARIES {
            if prefixes(library.signs).any(|sign| seen.contains(&sign)) {
                let all = prefixes(library.signs).chain(prefixes(library.others));
                links.push((self.names(all), REQUESTS_MIN));
            }
        }
        links
    }

    /// The connected groups of these links as rules, the busiest first as far as they fit; and step 4.
    fn choose(
        &self,
        links: &[Link],
        sizes: &BTreeMap<Prefix, u64>,
        too_large: Vec<(Prefix, u64)>,
    ) -> Choice {
        let mut groups: Vec<Link> = Vec::new();
        for link in links {
            let mut joined = link.clone();
            for (mut names, requests) in groups.extract_if(.., |it| !it.0.is_disjoint(&link.0)) {
                joined.0.append(&mut names);
                joined.1 = joined.1.saturating_add(requests);
            }
            groups.push(joined);
        }
        groups.retain(|(_, requests)| *requests >= REQUESTS_MIN);
        groups.sort_by_key(|(_, requests)| Reverse(*requests));
        let mut table = Table {
            rules: self.fixed.clone(),
            limit: FAMILIES_MAX.min(self.fixed.len() + OBSERVED_MAX),
            used: self.used.clone(),
            left_out: Vec::new(),
        };
        for ((names, _), new) in groups.iter().zip(1 << 16..) {
            let of_operator = names.iter().find_map(|name| self.fixed.get(name)?.group);
            let group = Some(of_operator.unwrap_or(new));
            let is_needed = |name: &&Prefix| {
                !self.fixed.contains_key(*name) && !name.ancestors().any(|it| names.contains(&it))
            };
            table.add(names.iter().filter(is_needed).copied().collect(), group);
        }
        for (name, _) in &too_large {
            if name
                .longest_in(&table.rules)
                .is_some_and(|(_, rule)| rule.group.is_some())
            {
                table.add(vec![*name], None);
            }
        }
        let large = (sum(sizes.values().copied()) / 100).max(LARGE_BYTES);
        for (name, _) in sizes.iter().filter(|(_, bytes)| **bytes >= large) {
            // The children of a kept name belong to it, also while no request shows that.
            let is_caught = name.longest_in(&table.rules).is_some_and(|(prefix, rule)| {
                rule.group.is_some() && !name.ancestors().any(|it| it == *prefix)
            });
            let is_linked = groups.iter().any(|(names, _)| names.contains(name));
            let is_free = !is_linked && !table.rules.contains_key(name);
            if is_caught && is_free && library_of(name).is_none() {
                table.add(vec![*name], None);
            }
        }
        Choice {
            rules: Rules::numbered(table.rules),
            too_large,
            left_out: table.left_out,
        }
    }
}
