//! Consumer groups: the last delivered id of each group, its pending entries, and its consumers.
//!
//! Invariants: a pending entry belongs to one consumer, or to none after XNACK has released it. The group and the consumer both index
//! it by id. The group also indexes it in *claim order*, the order in which `XREADGROUP CLAIM` takes entries: released ones first, then
//! the others by delivery time. Groups and consumers are ordered by name.

use std::sync::Arc;

use base::{Feature, Format, Timestamp};

use super::Counters;
use crate::allocation::size_class;
use crate::order::{Keyed, Order};
use crate::stream_id::StreamId;

/// The reference-counted name of a group or a consumer.
pub(super) type Name = Arc<[u8]>;

/// The memory of a name: two reference counts and the bytes.
pub(super) fn name_bytes(name: &[u8]) -> usize {
    size_class(16 + name.len())
}

/// A consumer group of a stream.
#[derive(Clone)]
pub struct Group {
    name: Name,
    last_id: StreamId,
    entries_read: Option<u64>,
    pending: Order<Pending>,
    claim_order: Order<ClaimKey>,
    consumers: Order<Consumer>,
    /// The memory of the consumers, excluding their slots in the tree.
    consumers_bytes: usize,
}

impl Keyed for Group {
    type Key = Name;

    fn key(&self) -> &Name {
        &self.name
    }
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone)]
pub struct Pending {
    /// The entry's id.
    pub id: StreamId,
    /// When the entry was last delivered; zero if it is released.
    pub delivered_at: Timestamp,
    /// The number of deliveries.
    pub deliveries: u64,
    /// Orders the entries with the same delivery time in the claim order: by this number, and then by id.
    pub(super) tiebreak: u64,
    consumer: Option<Name>,
}

impl Pending {
    /// The name of the consumer that owns the entry; empty if it is released.
    pub fn consumer(&self) -> &[u8] {
        self.consumer.as_deref().unwrap_or_default()
    }

    /// Whether XNACK has released the entry, so that it has no consumer.
    pub fn is_released(&self) -> bool {
        self.consumer.is_none()
    }

    fn claim_key(&self) -> ClaimKey {
        ClaimKey {
            time: ClaimKey::time((!self.is_released()).then_some(self.delivered_at)),
            tiebreak: self.tiebreak,
            id: self.id,
        }
    }
}

/// The position of a pending entry for `XREADGROUP CLAIM`: released entries first, then the others by delivery time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClaimKey {
    time: u64,
    /// Sorts entries with the same `time` in the order in which they were added. It rises only when an entry has a lower id than the
    /// one added before it, so it is usually 0. It is always 0 in format 1.
    tiebreak: u64,
    id: StreamId,
}

impl ClaimKey {
    fn time(delivered_at: Option<Timestamp>) -> u64 {
        delivered_at.map_or(0, |at| at.millis().saturating_add(1))
    }
}

impl Keyed for ClaimKey {
    type Key = ClaimKey;

    fn key(&self) -> &ClaimKey {
        self
    }
}

impl Keyed for Pending {
    type Key = StreamId;

    fn key(&self) -> &StreamId {
        &self.id
    }
}

/// A consumer of a group.
#[derive(Clone)]
pub struct Consumer {
    name: Name,
    /// The time of the consumer's last interaction.
    pub seen_at: Timestamp,
    /// When an entry was last delivered to the consumer, if ever.
    pub active_at: Option<Timestamp>,
    pending: Order<StreamId>,
}

impl Consumer {
    /// The consumer's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The number of the consumer's pending entries.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The ids of the consumer's pending entries, starting at `from`.
    pub fn pending_from(&self, from: StreamId) -> impl Iterator<Item = StreamId> {
        let start = self.pending.partition_point(|id| *id < from);
        self.pending.range(start..self.pending.len()).copied()
    }

    fn memory_bytes(&self) -> usize {
        name_bytes(&self.name) + self.pending.bytes()
    }
}

impl Keyed for Consumer {
    type Key = Name;

    fn key(&self) -> &Name {
        &self.name
    }
}

impl Group {
    pub(super) fn new(name: &[u8], last_id: StreamId, entries_read: Option<u64>) -> Group {
        Group {
            name: Name::from(name),
            last_id,
            entries_read,
            pending: Order::default(),
            consumers: Order::default(),
            claim_order: Order::default(),
            consumers_bytes: 0,
        }
    }

    /// The size of the group as memory budgets count it. Unlike `memory_bytes`, it is the same on all replicas.
    pub(super) fn data_bytes(&self) -> usize {
        self.name.len() + 64 * (1 + self.pending.len() + self.consumers.len())
    }

    /// The memory of the group, excluding its slot in the tree.
    pub(super) fn memory_bytes(&self) -> usize {
        name_bytes(&self.name)
            + self.pending.bytes()
            + self.claim_order.bytes()
            + self.consumers.bytes()
            + self.consumers_bytes
    }

    /// The group's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The id up to which entries were delivered.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// The number of entries that the group has read; `None` if it is unknown.
    pub fn entries_read(&self) -> Option<u64> {
        self.entries_read
    }

    /// The number of entries that the group has yet to read; `None` if it is unknown. May be negative after XSETID.
    pub fn lag(&self, counters: Counters, format: Format) -> Option<i128> {
        if counters.entries_added == 0 {
            return Some(0);
        }
        // `is_all_unread`: the group has read none of the current entries, and XDEL has left no gap among them.
        let first = counters.first_id;
        let is_all_unread = self.last_id < first && counters.max_deleted_id < first;
        if format.has(Feature::CorrectedStreams) && (is_all_unread || counters.len == 0) {
            return Some(counters.len as i128);
        }
        let known = self
            .entries_read
            .filter(|_| !counters.has_tombstone_from(self.last_id));
        if let Some(read) = known.or_else(|| counters.entries_up_to(self.last_id)) {
            return Some(i128::from(counters.entries_added) - i128::from(read));
        }
        is_all_unread.then_some(counters.len as i128)
    }

    /// Sets how far the group has read.
    pub fn set_last_id(&mut self, id: StreamId, entries_read: Option<u64>) {
        self.last_id = id;
        self.entries_read = entries_read;
    }

    /// Raises the last delivered id to `id`, unless it is already greater.
    pub fn raise_last_id(&mut self, id: StreamId) {
        self.last_id = self.last_id.max(id);
    }

    /// Counts an entry as read. `counters` are the stream's counters.
    pub fn read(&mut self, id: StreamId, counters: Counters, format: Format) {
        if id <= self.last_id {
            return;
        }
        let may_have_skipped = if format.lacks(Feature::CorrectedStreams) {
            counters.has_tombstone_from(id)
        } else {
            self.last_id < counters.first_id || counters.has_tombstone_from(self.last_id)
        };
        match self.entries_read {
            Some(read) if !may_have_skipped => {
                self.entries_read = Some(read.saturating_add(1));
            }
            _ if counters.entries_added > 0 => self.entries_read = counters.entries_up_to(id),
            _ => {}
        }
        self.last_id = id;
    }

    /// The number of entries that are pending.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The pending entries, starting at `from`.
    pub fn pending_from(&self, from: StreamId) -> impl Iterator<Item = &Pending> {
        let start = self.pending.partition_point(|id| *id < from);
        self.pending.range(start..self.pending.len())
    }

    /// The pending entry with the greatest id.
    pub fn last_pending(&self) -> Option<&Pending> {
        let last = self.pending.len().checked_sub(1)?;
        Some(self.pending.get(last))
    }

    fn pending_rank(&self, id: StreamId) -> Result<usize, usize> {
        let rank = self.pending.partition_point(|other| *other < id);
        let found = rank < self.pending.len() && self.pending.get(rank).id == id;
        if found { Ok(rank) } else { Err(rank) }
    }

    /// The pending entry with this id.
    pub fn pending(&self, id: StreamId) -> Option<&Pending> {
        Some(self.pending.get(self.pending_rank(id).ok()?))
    }

    /// The pending entries in claim order: released entries in the order of their release, then the others from longest idle to shortest.
    pub fn pending_by_age(&self) -> impl Iterator<Item = &Pending> {
        self.pending_by_age_from(StreamId::MIN)
    }

    /// Like [`Group::pending_by_age`], but cheaply skips the ids before `from`.
    pub fn pending_by_age_from(&self, from: StreamId) -> impl Iterator<Item = &Pending> {
        let keys = self.claim_order.range(0..self.claim_order.len());
        let keys = keys.filter(move |key| key.id >= from);
        keys.map(|key| self.pending(key.id).expect("both trees have it"))
    }

    /// The ids, in claim order, of the entries that have a consumer and a non-zero tiebreak, so that delivery time and id alone do not
    /// give their position. To copy a group with its exact claim order, first add all entries with [`Group::assign`], and then call
    /// [`Group::assign_last`] for each of these.
    pub fn out_of_id_order(&self) -> impl Iterator<Item = StreamId> {
        let keys = (self.claim_order).range(self.released_len()..self.claim_order.len());
        keys.filter(|key| key.tiebreak > 0).map(|key| key.id)
    }

    /// How many pending entries come before an id.
    pub fn pending_before(&self, id: StreamId) -> usize {
        self.pending_rank(id).unwrap_or_else(|rank| rank)
    }

    /// The number of pending entries that are released.
    pub fn released_len(&self) -> usize {
        self.claim_order.partition_point(|key| key.time == 0)
    }

    /// The released entries, in the order of their release.
    pub fn released(&self) -> impl Iterator<Item = &Pending> {
        self.pending_by_age().take(self.released_len())
    }

    /// The consumers, in the order of their names.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.range(0..self.consumers.len())
    }

    /// How many consumers there are.
    pub fn consumers_len(&self) -> usize {
        self.consumers.len()
    }

    fn consumer_rank(&self, name: &[u8]) -> Result<usize, usize> {
        let rank = self.consumers.partition_point(|other| **other < *name);
        let found = rank < self.consumers.len() && *self.consumers.get(rank).name == *name;
        if found { Ok(rank) } else { Err(rank) }
    }

    /// The consumer of that name.
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        Some(self.consumers.get(self.consumer_rank(name).ok()?))
    }

    /// Creates a consumer last seen at `seen_at`. Returns false if the name exists.
    pub fn make_consumer(&mut self, name: &[u8], seen_at: Timestamp) -> bool {
        let Err(rank) = self.consumer_rank(name) else {
            return false;
        };
        let consumer = Consumer {
            name: Name::from(name),
            seen_at,
            active_at: None,
            pending: Order::default(),
        };
        self.consumers_bytes += consumer.memory_bytes();
        self.consumers.insert(rank, consumer);
        true
    }

    /// Records an interaction of a consumer, creating it if needed. Returns whether it was created.
    pub fn see_consumer(&mut self, name: &[u8], now: Timestamp) -> bool {
        let made = self.make_consumer(name, now);
        if !made {
            self.change_consumer(name, |consumer| consumer.seen_at = now);
        }
        made
    }

    /// Sets the time of the last delivery to a consumer.
    ///
    /// # Panics
    /// If the consumer does not exist.
    pub fn set_active(&mut self, name: &[u8], at: Option<Timestamp>) {
        self.change_consumer(name, |consumer| consumer.active_at = at);
    }

    /// Removes a consumer and its pending entries. Returns their number, or `None` if the consumer does not exist.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let rank = self.consumer_rank(name).ok()?;
        let consumer = self.consumers.take(rank);
        self.consumers_bytes -= consumer.memory_bytes();
        for id in consumer.pending_from(StreamId::MIN) {
            let rank = self.pending_rank(id).expect("the group has it too");
            let old = self.pending.take(rank);
            self.unindex(old.claim_key());
        }
        Some(consumer.pending_len())
    }

    fn change_consumer<R>(&mut self, name: &[u8], change: impl FnOnce(&mut Consumer) -> R) -> R {
        let rank = self.consumer_rank(name).expect("the consumer is there");
        let (before, after, result) = self.consumers.change(rank, |consumer| {
            let before = consumer.memory_bytes();
            let result = change(consumer);
            (before, consumer.memory_bytes(), result)
        });
        self.consumers_bytes = self.consumers_bytes - before + after;
        result
    }

    /// Assigns an entry to a consumer as pending, replacing any previous assignment. Entries with the same delivery time are claimed in id
    /// order.
    ///
    /// # Panics
    /// If the consumer does not exist.
    pub fn assign(&mut self, id: StreamId, to: &[u8], delivered_at: Timestamp, deliveries: u64) {
        self.put(id, Some((to, delivered_at)), deliveries, Some(0));
    }

    /// Like [`Group::assign`], but the entry is claimed after all others of the same delivery time. Must not be called under log format
    /// 1, where the tiebreak is always 0.
    pub fn assign_last(&mut self, id: StreamId, to: &[u8], at: Timestamp, deliveries: u64) {
        self.put(id, Some((to, at)), deliveries, None);
    }

    /// Makes an entry pending without a consumer, after all other released ones, whether it was pending or not. Must not be called under
    /// log format 1, which has no released entries.
    pub fn release(&mut self, id: StreamId, deliveries: u64) {
        self.put(id, None, deliveries, None);
    }

    /// Inserts or replaces a pending entry. Without a tiebreak, it comes last among entries with the same time.
    pub(super) fn put(
        &mut self,
        id: StreamId,
        delivery: Option<(&[u8], Timestamp)>,
        deliveries: u64,
        tiebreak: Option<u64>,
    ) {
        let (to, delivered_at) = delivery.unzip();
        let consumer = to.map(|to| {
            let rank = self.consumer_rank(to).expect("the consumer is there");
            Name::clone(&self.consumers.get(rank).name)
        });
        let rank = self.pending_rank(id);
        if let Ok(rank) = rank {
            self.unindex(self.pending.get(rank).claim_key());
        }
        let new = Pending {
            id,
            delivered_at: delivered_at.unwrap_or(Timestamp::ZERO),
            deliveries,
            tiebreak: self.index(id, ClaimKey::time(delivered_at), tiebreak),
            consumer,
        };
        match rank {
            Ok(rank) => {
                let old = self
                    .pending
                    .change(rank, |pending| std::mem::replace(pending, new));
                if old.consumer.as_deref() == to {
                    return;
                }
                if let Some(owner) = &old.consumer {
                    self.remove_from(owner, id);
                }
            }
            Err(rank) => self.pending.insert(rank, new),
        }
        if let Some(to) = to {
            self.change_consumer(to, |consumer| {
                let rank = consumer.pending.partition_point(|other| *other < id);
                consumer.pending.insert(rank, id);
            });
        }
    }

    /// Adds an entry to the claim order. Returns its tiebreak.
    fn index(&mut self, id: StreamId, time: u64, tiebreak: Option<u64>) -> u64 {
        let order = &mut self.claim_order;
        let tiebreak = tiebreak.unwrap_or_else(|| {
            let end = order.partition_point(|other| other.time <= time);
            let last = end.checked_sub(1).map(|rank| order.get(rank));
            let last = last.filter(|last| last.time == time);
            last.map_or(0, |last| {
                last.tiebreak.saturating_add(u64::from(id < last.id))
            })
        });
        let key = ClaimKey { time, tiebreak, id };
        order.insert(order.partition_point(|other| *other < key), key);
        tiebreak
    }

    fn unindex(&mut self, key: ClaimKey) {
        let rank = self.claim_order.partition_point(|other| *other < key);
        assert_eq!(self.claim_order.take(rank), key, "both trees have it");
    }

    /// Removes an entry from the pending entries. Returns false if it was not pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Ok(rank) = self.pending_rank(id) else {
            return false;
        };
        let old = self.pending.take(rank);
        self.unindex(old.claim_key());
        if let Some(owner) = &old.consumer {
            self.remove_from(owner, id);
        }
        true
    }

    fn remove_from(&mut self, consumer: &[u8], id: StreamId) {
        self.change_consumer(consumer, |consumer| {
            let rank = consumer.pending.partition_point(|other| *other < id);
            assert_eq!(
                consumer.pending.take(rank),
                id,
                "the consumer lists its pending entries"
            );
        });
    }

    pub(super) fn consumer_at(&self, rank: usize) -> Option<&Consumer> {
        (rank < self.consumers.len()).then(|| self.consumers.get(rank))
    }

    /// The name of the last consumer.
    pub(super) fn last_consumer(&self) -> Option<&[u8]> {
        let last = self.consumers.len().checked_sub(1)?;
        Some(&self.consumers.get(last).name)
    }

    pub(super) fn consumers_at(&self, rank: usize) -> impl Iterator<Item = &Consumer> {
        self.consumers.range(rank..self.consumers.len())
    }

    pub(super) fn pending_at(&self, rank: usize) -> impl Iterator<Item = &Pending> {
        self.pending.range(rank..self.pending.len())
    }

    /// The rank of the consumer that owns a pending entry.
    pub(super) fn rank_of_consumer(&self, pending: &Pending) -> usize {
        self.consumer_rank(pending.consumer())
            .expect("the consumer is there")
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        self.pending.check(|one, other| one == other);
        self.consumers.check(|one, other| one == other);
        let mut bytes = 0;
        let mut of_consumers: Vec<(StreamId, &[u8])> = Vec::new();
        for consumer in self.consumers() {
            consumer.pending.check(|one, other| one == other);
            bytes += consumer.memory_bytes();
            let ids = consumer.pending_from(StreamId::MIN);
            of_consumers.extend(ids.map(|id| (id, consumer.name())));
        }
        assert_eq!(bytes, self.consumers_bytes);
        of_consumers.sort();
        let pending = self.pending_from(StreamId::MIN);
        let mut keys: Vec<ClaimKey> = pending.map(Pending::claim_key).collect();
        assert!(keys.is_sorted_by(|one, other| one.id < other.id));
        keys.sort();
        assert!(self.claim_order.range(0..self.claim_order.len()).eq(&keys));
        let pending = self.pending_from(StreamId::MIN);
        let pending: Vec<_> = pending
            .filter(|pending| !pending.is_released())
            .map(|pending| (pending.id, pending.consumer()))
            .collect();
        assert_eq!(pending, of_consumers);
        assert!(
            self.consumers()
                .is_sorted_by(|one, other| one.name < other.name)
        );
    }
}

base::defrag_fields!(ClaimKey);
base::defrag_fields!(Pending);
base::defrag_fields!(Consumer: name, pending);
base::defrag_fields!(Group: name, pending, claim_order, consumers);
