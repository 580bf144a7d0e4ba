//! Sorted sets: members ordered by score, and by their bytes if the scores are equal.
//!
//! A small sorted set is packed as alternating members and scores, in sorted order. A large one has a table and a tree. No score is NaN. A
//! score is packed as an integer if it is one that a double holds exactly (so -0 becomes 0, as in Redis), and otherwise as the 8 bytes of
//! the double. If those bytes happen to be decimal digits, a zero byte is appended so that they are not packed as an integer.

use std::ops::Range;

use crate::entry::Entry;
use crate::tables::buckets::Bucket;
use crate::tables::hasher::Hasher;
use crate::tables::prefetch::LOOKAHEAD;
use crate::types::collection::ValueMut;
use crate::types::edits::Edit;
use crate::values::kind::Encoding;
use crate::values::limits::Limits;
use crate::values::members::scan_table;
use crate::values::object::Object;
use crate::values::packed::{Element, Encoded, Packed};
use crate::values::ranking::{Ranked, Ranking};
use crate::values::scores::{insertion_offset, pairs, push_score, score_of};

/// A read-only view of a sorted set, which is never empty.
#[derive(Clone, Copy)]
pub struct SortedSet<'k> {
    form: Form<'k>,
    hasher: Hasher,
}

#[derive(Clone, Copy)]
enum Form<'k> {
    Packed(Packed<'k>),
    Ranking(&'k Ranking),
}

/// When more members than this are removed, the undo log may save the whole set instead of each member.
const MANY_RANKS: usize = 64;

impl<'k> SortedSet<'k> {
    pub(crate) fn of(entry: Entry<'k>, hasher: Hasher) -> SortedSet<'k> {
        let form = match entry.object() {
            Some(Object::SortedSet(ranking)) => Form::Ranking(ranking),
            _ => Form::Packed(Packed::new(
                entry.run().expect("a small sorted set is packed"),
            )),
        };
        SortedSet { form, hasher }
    }

    /// The number of members.
    #[expect(clippy::len_without_is_empty, reason = "a sorted set is never empty")]
    pub fn len(&self) -> usize {
        match self.form {
            Form::Packed(packed) => packed.len() / 2,
            Form::Ranking(ranking) => ranking.len(),
        }
    }

    /// Whether the sorted set has the `listpack` encoding.
    pub fn is_packed(&self) -> bool {
        matches!(self.form, Form::Packed(_))
    }

    /// The score of a member.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match self.form {
            Form::Packed(packed) => {
                let at = packed.find(&Encoded::of(member), 2)?;
                Some(score_of(packed.at(packed.after(at)).0))
            }
            Form::Ranking(ranking) => ranking.score(self.hasher, member),
        }
    }

    /// The rank of a member, counted from the least score, and its score.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        match self.form {
            Form::Packed(packed) => {
                let at = packed.find(&Encoded::of(member), 2)?;
                let next_pair =
                    |offset: &usize| (*offset < at).then(|| packed.after(packed.after(*offset)));
                let rank = std::iter::successors(Some(packed.start()), next_pair).count() - 1;
                Some((rank, score_of(packed.at(packed.after(at)).0)))
            }
            Form::Ranking(ranking) => {
                let score = ranking.score(self.hasher, member)?;
                Some((ranking.rank_of(score, member), score))
            }
        }
    }

    /// The number of leading members for which `is_before` is true. If it is true for a member, it must be true for all earlier members.
    pub fn count_before(&self, mut is_before: impl FnMut(Element<'_>, f64) -> bool) -> usize {
        match self.form {
            Form::Packed(packed) => pairs(packed)
                .take_while(|(_, member, score)| is_before(*member, *score))
                .count(),
            Form::Ranking(ranking) => ranking.order().partition_point(|item| {
                is_before(Element::Bytes(item.scored.member()), item.score)
            }),
        }
    }

    /// Visits the members of these ranks with their scores; from the last to the first if `reversed`.
    ///
    /// # Panics
    /// If the range is out of bounds.
    pub fn for_each(
        &self,
        ranks: Range<usize>,
        reversed: bool,
        visit: &mut dyn FnMut(Element<'k>, f64),
    ) {
        self.visit(ranks, reversed, &mut |member, score| {
            visit(member, score);
            true
        });
    }

    /// Like [`SortedSet::for_each`], but stops when `visit` returns false.
    ///
    /// # Panics
    /// If the range is out of bounds.
    pub fn visit(
        &self,
        ranks: Range<usize>,
        reversed: bool,
        visit: &mut dyn FnMut(Element<'k>, f64) -> bool,
    ) {
        if ranks.is_empty() {
            return;
        }
        match self.form {
            Form::Packed(packed) if reversed => {
                let last = packed.offset_of(ranks.end * 2 - 1);
                let mut end = packed.after(last);
                for _ in ranks {
                    let score = packed.before(end);
                    end = packed.before(score);
                    if !visit(packed.at(end).0, score_of(packed.at(score).0)) {
                        return;
                    }
                }
            }
            Form::Packed(packed) => {
                let mut at = packed.offset_of(ranks.start * 2);
                for _ in ranks {
                    let (member, score_at) = packed.at(at);
                    let (score, next) = packed.at(score_at);
                    at = next;
                    if !visit(member, score_of(score)) {
                        return;
                    }
                }
            }
            Form::Ranking(ranking) => {
                let mut visit =
                    |item: &'k Ranked| visit(Element::Bytes(item.scored.member()), item.score);
                if reversed {
                    ranking.order().range_reversed(ranks).all(&mut visit);
                } else if ranks.len() <= LOOKAHEAD {
                    ranking.order().range(ranks).all(&mut visit);
                } else {
                    let mut ahead = ranking.order().range(ranks.start + LOOKAHEAD..ranks.end);
                    ranking.order().range(ranks).all(|item| {
                        if let Some(later) = ahead.next() {
                            later.scored.prefetch();
                        }
                        visit(item)
                    });
                }
            }
        }
    }

    /// The member and score at `rank`.
    ///
    /// # Panics
    /// If the rank is out of bounds.
    pub fn nth(&self, rank: usize) -> (Element<'k>, f64) {
        let mut found = None;
        self.for_each(rank..rank + 1, false, &mut |member, score| {
            found = Some((member, score));
        });
        found.expect("the rank is there")
    }

    /// Visits about `count` members from `cursor`, and returns the next cursor; 0 means both start and end. A small set is visited in one
    /// call.
    pub fn scan(&self, cursor: u64, count: usize, visit: &mut dyn FnMut(Element<'k>, f64)) -> u64 {
        match self.form {
            Form::Packed(_) => {
                self.for_each(0..self.len(), false, visit);
                0
            }
            Form::Ranking(ranking) => {
                scan_table(ranking.table(), self.hasher, cursor, count, &mut |scored| {
                    visit(Element::Bytes(scored.member()), scored.score());
                })
            }
        }
    }
}

/// A sorted set that is being changed; see [`change_sorted_set`](crate::Keyspace::change_sorted_set).
pub struct SortedSetMut<'a>(pub(crate) ValueMut<'a>);

impl SortedSetMut<'_> {
    /// The score of a member.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.read().score(member)
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.read().len()
    }

    /// Whether the sorted set has no members. If it is empty after the change, the key is removed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Prepares to add `count` members, of which `first` is the first. Converts to the large form at once if they are too many for the
    /// packed form, or if the set is empty and `first` is too long for it.
    pub fn expect(&mut self, count: usize, first: &[u8]) {
        if self.0.run().is_none() {
            return;
        }
        let limits = self.0.limits;
        let is_long = first.len() > limits.zset_max_listpack_value;
        if count > most_packed(limits) || (is_long && self.is_empty()) {
            self.unpack();
        }
    }

    fn read(&self) -> SortedSet<'_> {
        SortedSet::of(self.0.entry(), self.0.hasher)
    }

    /// Sets a member's score, and returns the previous one. An equal score is left unchanged, so 0 does not replace -0.
    ///
    /// # Panics
    /// If the score is NaN.
    pub fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        assert!(!score.is_nan(), "no score is NaN");
        if let Some(packed) = self.0.run().map(Packed::new) {
            if let Some(at) = packed.find(&Encoded::of(member), 2) {
                let (old, end) = packed.at(packed.after(at));
                let old = score_of(old);
                if old != score {
                    self.0.edit(at..end, 2, &[], 0);
                    self.insert_packed(member, score);
                }
                return Some(old);
            }
            let limits = self.0.limits;
            if self.len() < most_packed(limits) && member.len() <= limits.zset_max_listpack_value {
                self.insert_packed(member, score);
                return None;
            }
            self.unpack();
        }
        let hasher = self.0.hasher;
        let old = match self.0.object_mut() {
            Some(Object::SortedSet(ranking)) => ranking.set(hasher, member, score),
            _ => unreachable!("a large sorted set is a ranking"),
        };
        self.0.save(|_| Edit::Score(member.into(), old));
        old
    }

    /// Inserts a new member into a packed set.
    fn insert_packed(&mut self, member: &[u8], score: f64) {
        let at = insertion_offset(self.0.packed(), score, member);
        let member = Encoded::of(member);
        let mut new = Vec::with_capacity(member.size() + 10);
        member.push(&mut new);
        push_score(score, &mut new);
        self.0.edit(at..at, 0, &new, 2);
    }

    /// Removes a member, and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let hasher = self.0.hasher;
        if let Some(Object::SortedSet(ranking)) = self.0.object_mut() {
            let old = ranking.remove(hasher, member)?;
            self.0.save(|_| Edit::Score(member.into(), Some(old)));
            return Some(old);
        }
        let packed = self.0.packed();
        let at = packed.find(&Encoded::of(member), 2)?;
        let (score, end) = packed.at(packed.after(at));
        let score = score_of(score);
        self.0.edit(at..end, 2, &[], 0);
        Some(score)
    }

    /// Removes the members of these ranks.
    ///
    /// # Panics
    /// If the range is out of bounds.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        if ranks.is_empty() {
            return;
        }
        let hasher = self.0.hasher;
        if ranks.len() > MANY_RANKS.max(self.len() / 8) {
            self.0.save_whole();
        }
        if let (Some(Object::SortedSet(ranking)), edits) = self.0.object_and_edits() {
            if let Some(edits) = edits.filter(|edits| !edits.has_whole()) {
                for Ranked { score, scored } in ranking.order().range(ranks.clone()) {
                    edits.push(Edit::Score(scored.member().into(), Some(*score)));
                }
            }
            ranking.remove_ranks(hasher, ranks);
            return;
        }
        let packed = self.0.packed();
        let start = packed.offset_of(ranks.start * 2);
        let end = packed.after(packed.offset_of(ranks.end * 2 - 1));
        self.0.edit(start..end, ranks.len() * 2, &[], 0);
    }

    fn unpack(&mut self) {
        let mut ranking = Box::<Ranking>::default();
        let set = self.read();
        ranking.reserve(set.len() + 1);
        if set.len() > 0 {
            set.for_each(0..set.len(), false, &mut |member, score| {
                member.with_bytes(|member| ranking.push(set.hasher, score, member));
            });
        }
        self.0
            .set_object(Encoding::Skiplist, Object::SortedSet(ranking));
    }
}

/// The maximum number of members in a packed sorted set.
pub(super) fn most_packed(limits: &Limits) -> usize {
    limits
        .zset_max_listpack_entries
        .min(Limits::PACKED_ELEMENTS_MAX / 2)
}
