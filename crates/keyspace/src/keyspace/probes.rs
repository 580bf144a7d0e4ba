//! Repeated lookups of members in several sets, for intersections and differences.

use super::Keyspace;
use super::distinct::Distinct;
use crate::types::set::Set;
use crate::types::sorted_set::SortedSet;
use crate::values::packed::Element;

/// A packed set is searched linearly this many times before it is indexed. Indexing costs about as much as those searches.
const SEARCHES_BEFORE_INDEX: u8 = 8;
/// A set with fewer members is searched as quickly as its index.
const INDEXED_MEMBERS_MIN: usize = 16;
/// The most members that are indexed for one command. Their memory, about 50 KiB, is too little to need a charge.
const INDEXED_MEMBERS_MAX: usize = 1024;

/// A sorted set, or a plain set whose members all have the score 1.
#[derive(Clone, Copy)]
pub enum AnySet<'k> {
    /// A sorted set.
    Sorted(SortedSet<'k>),
    /// A plain set.
    Plain(Set<'k>),
}

impl<'k> AnySet<'k> {
    /// The number of members.
    #[expect(clippy::len_without_is_empty, reason = "a set is never empty")]
    pub fn len(&self) -> usize {
        match self {
            AnySet::Sorted(set) => set.len(),
            AnySet::Plain(set) => set.len(),
        }
    }

    /// Visits the members with their scores, until `visit` returns false.
    pub fn visit(&self, visit: &mut dyn FnMut(Element<'k>, f64) -> bool) {
        match self {
            AnySet::Sorted(set) => set.visit(0..set.len(), false, visit),
            AnySet::Plain(set) => set.visit(&mut |member| visit(member, 1.0)),
        }
    }

    fn is_packed(&self) -> bool {
        match self {
            AnySet::Sorted(set) => set.is_packed(),
            AnySet::Plain(set) => set.is_packed(),
        }
    }

    #[inline]
    fn score(&self, member: Element<'_>) -> Option<f64> {
        match self {
            AnySet::Sorted(set) => member.with_bytes(|member| set.score(member)),
            AnySet::Plain(set) => set.contains_element(member).then_some(1.0),
        }
    }
}

/// Looks up members in several sets. A packed set that is searched often gets a temporary hash index.
pub struct Probes<'k, 's> {
    keyspace: &'s Keyspace,
    probes: Vec<Probe<'k>>,
    indexed_members: usize,
}

struct Probe<'k> {
    set: AnySet<'k>,
    searches: u8,
    /// The members, and their scores in the same order.
    index: Option<Box<(Distinct<'k>, Vec<f64>)>>,
}

impl<'k, 's> Probes<'k, 's> {
    /// Prepares lookups in `sets`.
    pub fn new(keyspace: &'s Keyspace, sets: impl Iterator<Item = AnySet<'k>>) -> Probes<'k, 's> {
        let probe = |set| Probe {
            set,
            searches: 0,
            index: None,
        };
        Probes {
            keyspace,
            probes: sets.map(probe).collect(),
            indexed_members: 0,
        }
    }

    /// The score of `member` in the set at position `at`.
    ///
    /// # Panics
    /// If there is no such set.
    pub fn score(&mut self, at: usize, member: Element<'_>) -> Option<f64> {
        let Probe {
            set,
            searches,
            index,
        } = &mut self.probes[at];
        if let Some((members, scores)) = index.as_deref() {
            return members.position(member).map(|at| scores[at]);
        }
        *searches = searches.saturating_add(1);
        if *searches == SEARCHES_BEFORE_INDEX
            && set.is_packed()
            && (INDEXED_MEMBERS_MIN..=INDEXED_MEMBERS_MAX - self.indexed_members)
                .contains(&set.len())
        {
            self.indexed_members += set.len();
            let mut members = Distinct::with_capacity(self.keyspace, set.len());
            let mut scores = Vec::with_capacity(set.len());
            set.visit(&mut |member, score| {
                members.insert(member);
                scores.push(score);
                true
            });
            *index = Some(Box::new((members, scores)));
        }
        set.score(member)
    }
}
