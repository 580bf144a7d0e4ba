//! Large sorted sets: a hash table of members and a tree in score order.
//!
//! Both share ownership of the same elements. The tree orders by score, and by member bytes if scores are equal (0 equals -0), so the order
//! depends on the content alone. The table looks up members, and ZSCAN cursors are positions in its hash order.

use std::cmp::Ordering;
use std::ops::Range;

use base::defrag::{Defrag, Walk};

use crate::order::{Keyed, Order};
use crate::tables::buckets::{Bucket, Shared};
use crate::tables::hasher::Hasher;
use crate::tables::table::{Spot, Table};
use crate::values::scored::Scored;

/// An element with an inline copy of its score.
#[derive(Clone)]
pub(crate) struct Ranked {
    pub(crate) score: f64,
    pub(crate) scored: Scored,
}

impl Ranked {
    pub(crate) fn new(scored: Scored) -> Ranked {
        Ranked {
            score: scored.score(),
            scored,
        }
    }
}

impl Keyed for Ranked {
    type Key = Ranked;

    fn key(&self) -> &Ranked {
        self
    }
}

/// The members of a large sorted set.
#[derive(Clone, Default)]
pub(crate) struct Ranking {
    table: Table<Shared<Scored>>,
    order: Order<Ranked>,
    /// The memory of the elements.
    bytes: usize,
}

/// Compares two elements by score, and then by member.
pub(crate) fn compare(score: f64, member: &[u8], other_score: f64, other: &[u8]) -> Ordering {
    let scores = score.partial_cmp(&other_score).expect("no score is NaN");
    scores.then_with(|| member.cmp(other))
}

impl Ranking {
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// The size of the sorted set as memory budgets count it. Unlike `memory_bytes`, it is the same on all replicas.
    pub(crate) fn data_bytes(&self) -> usize {
        self.bytes + 24 * self.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.table.bytes() + self.order.bytes() + self.bytes
    }

    pub(crate) fn table(&self) -> &Table<Shared<Scored>> {
        &self.table
    }

    pub(crate) fn order(&self) -> &Order<Ranked> {
        &self.order
    }

    pub(crate) fn score(&self, hasher: Hasher, member: &[u8]) -> Option<f64> {
        let spot = self.table.find(hasher, hasher.hash(member), member).ok()?;
        Some(self.table.item(spot).score())
    }

    /// The rank that an element has, or would have.
    pub(crate) fn rank_of(&self, score: f64, member: &[u8]) -> usize {
        self.order.partition_point(|item| {
            // The member is in another allocation, so it is read only for equal scores.
            item.score < score || item.score == score && item.scored.member() < member
        })
    }

    /// Sets a member's score, and returns the previous one.
    pub(crate) fn set(&mut self, hasher: Hasher, member: &[u8], score: f64) -> Option<f64> {
        let hash = hasher.hash(member);
        match self.table.find(hasher, hash, member) {
            Ok(spot) => {
                let old = self.table.item(spot).score();
                if old != score {
                    self.move_to(spot, score);
                }
                Some(old)
            }
            Err(spot) => {
                let scored = Scored::new(score, member);
                self.bytes += scored.allocated_bytes();
                // Fast path: stored results, snapshots and timestamp scores arrive in ascending order.
                let rank = match self.is_after_all(score, member) {
                    true => self.len(),
                    false => self.rank_of(score, member),
                };
                self.order.insert(rank, Ranked::new(scored.clone()));
                self.table.insert(hasher, hash, spot, scored);
                None
            }
        }
    }

    /// Changes the score of the element at `spot`. Elements are immutable, so this replaces it.
    fn move_to(&mut self, spot: Spot, score: f64) {
        let old = self.table.item(spot);
        let rank = self.rank_of(old.score(), old.member());
        let scored = Scored::new(score, old.member());
        self.order.take(rank);
        let rank = self.rank_of(score, scored.member());
        self.order.insert(rank, Ranked::new(scored.clone()));
        let place = self.table.item_mut(spot);
        let tag = place.tag();
        *place = scored;
        place.set_tag(tag);
    }

    /// Removes a member, and returns its score.
    pub(crate) fn remove(&mut self, hasher: Hasher, member: &[u8]) -> Option<f64> {
        let hash = hasher.hash(member);
        let spot = self.table.find(hasher, hash, member).ok()?;
        let scored = self.table.remove(spot, hash);
        let rank = self.rank_of(scored.score(), member);
        self.order.take(rank);
        self.bytes -= scored.allocated_bytes();
        Some(scored.score())
    }

    /// Removes the members with these ranks.
    pub(crate) fn remove_ranks(&mut self, hasher: Hasher, ranks: Range<usize>) {
        let (mut left, mut removed) = (ranks.len(), Vec::new());
        while left > 0 {
            // Remove one leaf at a time, so that the cost is proportional to the length of the range.
            self.order
                .remove(ranks.start..ranks.start + left, &mut removed);
            left -= removed.len();
            for Ranked { scored, .. } in removed.drain(..) {
                let hash = hasher.hash(scored.member());
                let spot = self.table.find(hasher, hash, scored.member());
                let spot = spot.expect("a ranked member is in the table");
                self.table.remove(spot, hash);
                self.bytes -= scored.allocated_bytes();
            }
        }
    }

    /// Appends a new member that sorts after all others. Returns false if it is a duplicate or out of order.
    pub(crate) fn push(&mut self, hasher: Hasher, score: f64, member: &[u8]) -> bool {
        self.is_after_all(score, member) && self.set(hasher, member, score).is_none()
    }

    fn is_after_all(&self, score: f64, member: &[u8]) -> bool {
        self.order.last().is_none_or(|last| {
            compare(last.score, last.scored.member(), score, member) == Ordering::Less
        })
    }

    /// Reserves capacity for `len` elements in total, up to the size of one subtable.
    pub(crate) fn reserve(&mut self, len: usize) {
        self.table.reserve(len);
    }

    /// Reserves capacity for `len` elements in total, all of which are about to come.
    pub(crate) fn reserve_all(&mut self, hasher: Hasher, len: usize) {
        self.table.reserve_all(hasher, len);
    }

    /// Asserts the module's invariants.
    #[cfg(test)]
    pub(crate) fn check(&self, hasher: Hasher) {
        self.table.check(hasher);
        self.order.check(|one, other| {
            one.score.to_bits() == other.score.to_bits()
                && one.scored.member() == other.scored.member()
        });
        assert_eq!(self.table.len(), self.order.len());
        let (mut bytes, mut last): (usize, Option<&Ranked>) = (0, None);
        for item in self.order.range(0..self.len()) {
            let member = item.scored.member();
            assert_eq!(item.score.to_bits(), item.scored.score().to_bits());
            if let Some(last) = last {
                let order = compare(last.score, last.scored.member(), item.score, member);
                assert_eq!(
                    order,
                    Ordering::Less,
                    "the order is that of scores and members"
                );
            }
            last = Some(item);
            let spot = self.table.find(hasher, hasher.hash(member), member);
            let score = self.table.item(spot.expect("it is in the table")).score();
            assert_eq!(score.to_bits(), item.score.to_bits());
            bytes += item.scored.allocated_bytes();
        }
        assert_eq!(bytes, self.bytes);
    }
}

impl Defrag for Ranking {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        let Ranking { table, order, .. } = self;
        walk.each(2, |walk, at| match at {
            0 => order.defrag(walk),
            _ => table.defrag_with(walk, |place, walk| {
                let (score, member, tag) = (place.score(), place.member(), place.tag());
                if walk.picks(member, place.allocated_bytes()) {
                    let rank = order.partition_point(|it| {
                        compare(it.score, it.scored.member(), score, member).is_lt()
                    });
                    let moved = Scored::new(score, member);
                    if order
                        .replace_unshared(rank, Ranked::new(moved.clone()))
                        .is_some()
                    {
                        *place = moved;
                        place.set_tag(tag);
                    }
                }
            }),
        });
    }
}

// The element itself is defragmented through the table.
base::defrag_fields!(Ranked);
