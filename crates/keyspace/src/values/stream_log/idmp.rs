//! Deduplication for `XADD IDMP`. A *producer* names each message with an *idempotent id* (iid). The stream keeps a *record* of the
//! entry id that each recent iid was given, so that a repeated `XADD` returns that id and adds nothing.
//!
//! A record expires `duration_secs` after the time in its entry id, but not before the producer's earlier records.
//! Reads skip expired records, and writes to the stream free them.
//!
//! Invariants: every producer has at least one record; its `queue` and `by_iid` hold the same records; `Producers::oldest` has one
//! element for each producer.

use std::ops::RangeInclusive;

use base::Timestamp;

use super::StreamLog;
use crate::allocation::size_class;
use crate::order::{Keyed, Order};
use crate::stream_id::StreamId;
use crate::values::stream_log::group::{Name, name_bytes};

/// One write frees at most this many expired records of other producers.
const EXPIRED_PER_WRITE: usize = 256;

/// A stream's deduplication settings and counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Idmp {
    /// How long a record is kept; within [`Idmp::DURATIONS_SECS`].
    pub duration_secs: u32,
    /// How many records each producer keeps; within [`Idmp::MAX_SIZES`].
    pub max_size: u32,
    /// The number of records that were ever added.
    pub added: u64,
    /// The number of duplicates that were ever detected.
    pub duplicates: u64,
}

impl Idmp {
    /// The valid values of `duration_secs`.
    pub const DURATIONS_SECS: RangeInclusive<u32> = 1..=86_400;
    /// The valid values of `max_size`.
    pub const MAX_SIZES: RangeInclusive<u32> = 1..=10_000;

    /// Whether the settings are in range.
    pub fn is_valid(&self) -> bool {
        Idmp::DURATIONS_SECS.contains(&self.duration_secs)
            && Idmp::MAX_SIZES.contains(&self.max_size)
    }

    /// Records whose entry id has a time below this have expired.
    fn horizon_ms(&self, now: Timestamp) -> u64 {
        let after = now.millis().saturating_add(1);
        after.saturating_sub(u64::from(self.duration_secs) * 1000)
    }
}

/// The values that a stream has when it is loaded from a snapshot that stores no deduplication settings for it.
impl Default for Idmp {
    fn default() -> Idmp {
        Idmp {
            duration_secs: 100,
            max_size: 100,
            added: 0,
            duplicates: 0,
        }
    }
}

/// An idempotent id and the entry that it was first added with.
#[derive(Clone)]
pub struct IdmpRecord {
    iid: Name,
    /// The entry's id. The entry may have been deleted.
    pub id: StreamId,
}

impl IdmpRecord {
    /// The idempotent id.
    pub fn iid(&self) -> &[u8] {
        &self.iid
    }

    fn data_bytes(&self) -> usize {
        80 + self.iid.len()
    }
}

impl Keyed for IdmpRecord {
    type Key = Name;

    fn key(&self) -> &Name {
        &self.iid
    }
}

#[derive(Clone)]
pub(super) struct Producer {
    pub(super) name: Name,
    /// The records in insertion order.
    pub(super) queue: Order<IdmpRecord>,
    by_iid: Order<IdmpRecord>,
    iids_bytes: usize,
}

impl Keyed for Producer {
    type Key = Name;

    fn key(&self) -> &Name {
        &self.name
    }
}

impl Producer {
    fn memory_bytes(&self) -> usize {
        name_bytes(&self.name) + self.queue.bytes() + self.by_iid.bytes() + self.iids_bytes
    }

    fn data_bytes(&self) -> usize {
        256 + self.name.len()
    }

    fn oldest(&self) -> Option<Oldest> {
        let first = self.queue.range(0..self.queue.len()).next()?;
        Some(Oldest(first.id.ms, Name::clone(&self.name)))
    }

    fn rank(&self, iid: &[u8]) -> Result<usize, usize> {
        let rank = self.by_iid.partition_point(|other| **other < *iid);
        let found = rank < self.by_iid.len() && self.by_iid.get(rank).iid() == iid;
        if found { Ok(rank) } else { Err(rank) }
    }

    fn expired_len(&self, horizon_ms: u64) -> usize {
        let records = self.queue.range(0..self.queue.len());
        records
            .take_while(|record| record.id.ms < horizon_ms)
            .count()
    }

    /// Removes the first `count` records. Returns their data size.
    fn drop_first(&mut self, count: usize) -> usize {
        let mut data_bytes = 0;
        for _ in 0..count {
            let record = self.queue.take(0);
            let rank = self.rank(&record.iid).expect("both trees have it");
            self.by_iid.take(rank);
            self.iids_bytes -= name_bytes(&record.iid);
            data_bytes += record.data_bytes();
        }
        data_bytes
    }
}

/// The time in the entry id of a producer's first record, and the producer's name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Oldest(u64, Name);

impl Keyed for Oldest {
    type Key = Oldest;

    fn key(&self) -> &Oldest {
        self
    }
}

/// The producers of a stream.
#[derive(Clone, Default)]
pub(super) struct Producers {
    pub(super) by_name: Order<Producer>,
    oldest: Order<Oldest>,
    records: usize,
    bytes: usize,
    pub(super) data_bytes: usize,
}

impl Producers {
    pub(super) fn memory_bytes(&self) -> usize {
        size_class(size_of::<Producers>()) + self.by_name.bytes() + self.oldest.bytes() + self.bytes
    }

    fn rank(&self, name: &[u8]) -> Result<usize, usize> {
        let rank = self.by_name.partition_point(|other| **other < *name);
        let found = rank < self.by_name.len() && *self.by_name.get(rank).name == *name;
        if found { Ok(rank) } else { Err(rank) }
    }

    /// Changes a producer's records, and removes the producer if none is left.
    fn change<R>(&mut self, rank: usize, change: impl FnOnce(&mut Producer) -> R) -> R {
        let (before, after, result) = self.by_name.change(rank, |producer| {
            let before = producer.oldest();
            self.bytes -= producer.memory_bytes();
            self.records -= producer.queue.len();
            let result = change(producer);
            self.bytes += producer.memory_bytes();
            self.records += producer.queue.len();
            (before, producer.oldest(), result)
        });
        if before == after {
            return result;
        }
        if let Some(before) = before {
            let at = self.oldest.partition_point(|other| *other < before);
            self.oldest.take(at);
        }
        if let Some(after) = after {
            let at = self.oldest.partition_point(|other| *other < after);
            self.oldest.insert(at, after);
        } else {
            let producer = self.by_name.take(rank);
            self.bytes -= producer.memory_bytes();
            self.data_bytes -= producer.data_bytes();
        }
        result
    }

    /// Removes at most `most` of a producer's expired records. Returns how many.
    fn expire(&mut self, rank: usize, horizon_ms: u64, most: usize) -> usize {
        let count = self.by_name.get(rank).expired_len(horizon_ms).min(most);
        if count > 0 {
            self.data_bytes -= self.change(rank, |producer| producer.drop_first(count));
        }
        count
    }

    fn insert(&mut self, name: &[u8], iid: &[u8], id: StreamId, max_size: usize) -> bool {
        let rank = self.rank(name).unwrap_or_else(|rank| {
            let producer = Producer {
                name: Name::from(name),
                queue: Order::default(),
                by_iid: Order::default(),
                iids_bytes: 0,
            };
            self.bytes += producer.memory_bytes();
            self.data_bytes += producer.data_bytes();
            self.by_name.insert(rank, producer);
            rank
        });
        let Err(at) = self.by_name.get(rank).rank(iid) else {
            return false;
        };
        let iid = Name::from(iid);
        let record = IdmpRecord { iid, id };
        self.data_bytes += record.data_bytes();
        self.data_bytes -= self.change(rank, |producer| {
            producer.iids_bytes += name_bytes(&record.iid);
            producer.by_iid.insert(at, record.clone());
            producer.queue.insert(producer.queue.len(), record);
            producer.drop_first(producer.queue.len().saturating_sub(max_size))
        });
        true
    }

    /// Asserts the module's invariants.
    #[cfg(test)]
    pub(super) fn check(&self, idmp: Idmp) {
        assert!(self.by_name.len() > 0, "there are producers or none");
        let (mut oldest, mut sums) = (Vec::new(), (0, 0, 0));
        for producer in self.by_name.range(0..self.by_name.len()) {
            assert!(producer.queue.len() <= idmp.max_size as usize);
            assert_eq!(producer.queue.len(), producer.by_iid.len());
            oldest.push(producer.oldest().expect("it has a record"));
            let mut iids_bytes = 0;
            for record in producer.queue.range(0..producer.queue.len()) {
                let rank = producer.rank(&record.iid).expect("both trees have it");
                assert_eq!(producer.by_iid.get(rank).id, record.id);
                iids_bytes += name_bytes(&record.iid);
                sums.2 += record.data_bytes();
            }
            assert_eq!(iids_bytes, producer.iids_bytes);
            sums.0 += producer.queue.len();
            sums.1 += producer.memory_bytes();
            sums.2 += producer.data_bytes();
        }
        assert_eq!(sums, (self.records, self.bytes, self.data_bytes));
        oldest.sort();
        assert!(self.oldest.range(0..self.oldest.len()).eq(&oldest));
    }
}

impl StreamLog {
    /// The deduplication settings and counters.
    pub fn idmp(&self) -> Idmp {
        self.idmp
    }

    /// Sets the deduplication settings and counters. A change of the settings drops all records. Must not be called under log format 1,
    /// which has no deduplication.
    ///
    /// # Panics
    /// If [`Idmp::is_valid`] is false.
    pub fn set_idmp(&mut self, idmp: Idmp) {
        assert!(idmp.is_valid(), "the settings are in range");
        if (idmp.duration_secs, idmp.max_size) != (self.idmp.duration_secs, self.idmp.max_size) {
            self.producers = None;
        }
        self.idmp = idmp;
    }

    /// The producers that have unexpired deduplication records at `now`, in the order of their names: each name, the number of those
    /// records, and the records from the oldest on. No record has expired at [`Timestamp::ZERO`].
    pub fn producers(
        &self,
        now: Timestamp,
    ) -> impl Iterator<Item = (&[u8], usize, impl Iterator<Item = &IdmpRecord>)> {
        let horizon_ms = self.idmp.horizon_ms(now);
        let all = self.producers.iter().map(|all| &all.by_name);
        let all = all.flat_map(|all| all.range(0..all.len()));
        all.filter_map(move |Producer { name, queue, .. }| {
            let live = |record: &IdmpRecord| record.id.ms >= horizon_ms;
            let first = queue.range(0..queue.len()).position(live)?;
            Some((
                &**name,
                queue.len() - first,
                queue.range(first..queue.len()),
            ))
        })
    }

    /// Counts producers and records, in time proportional to the expired ones.
    pub fn idmp_tracked(&self, now: Timestamp) -> IdmpTracked {
        let Some(all) = &self.producers else {
            return IdmpTracked::default();
        };
        let horizon_ms = self.idmp.horizon_ms(now);
        let (mut gone, mut expired) = (0, 0);
        let due = all.oldest.partition_point(|oldest| oldest.0 < horizon_ms);
        for Oldest(_, name) in all.oldest.range(0..due) {
            let producer = all.by_name.get(all.rank(name).expect("it is indexed"));
            let count = producer.expired_len(horizon_ms);
            expired += count;
            gone += usize::from(count == producer.queue.len());
        }
        IdmpTracked {
            producers: all.by_name.len() - gone,
            records: all.records - expired,
            expired,
        }
    }

    /// The entry id that a producer's idempotent id was given, unless its record has expired.
    pub fn find_idmp(&self, name: &[u8], iid: &[u8], now: Timestamp) -> Option<StreamId> {
        let all = self.producers.as_ref()?;
        let producer = all.by_name.get(all.rank(name).ok()?);
        let id = producer.by_iid.get(producer.rank(iid).ok()?).id;
        let horizon_ms = self.idmp.horizon_ms(now);
        let has_expired = id.ms < horizon_ms && {
            let mut expired = producer.queue.range(0..producer.expired_len(horizon_ms));
            expired.any(|record| record.iid() == iid)
        };
        (!has_expired).then_some(id)
    }

    /// Appends a deduplication record, and drops the producer's oldest if it has too many. The counters are unchanged. Returns false if
    /// the producer has a record of that iid, even an expired one. Must not be called under log format 1, which has no deduplication.
    pub fn record_idmp(&mut self, name: &[u8], iid: &[u8], id: StreamId) -> bool {
        let all = self.producers.get_or_insert_default();
        all.insert(name, iid, id, self.idmp.max_size as usize)
    }

    /// Drops a producer's record of that iid, if it has one, and all its earlier records.
    pub fn forget_idmp(&mut self, name: &[u8], iid: &[u8]) {
        let Some(all) = &mut self.producers else {
            return;
        };
        let Ok(rank) = all.rank(name) else {
            return;
        };
        let producer = all.by_name.get(rank);
        if producer.rank(iid).is_ok() {
            let mut records = producer.queue.range(0..producer.queue.len());
            let at = records.position(|record| record.iid() == iid);
            drop(records);
            let count = at.expect("both trees have it") + 1;
            all.data_bytes -= all.change(rank, |producer| producer.drop_first(count));
        }
        self.producers.take_if(|all| all.records == 0);
    }

    pub(crate) fn expire_idmp(&mut self, name: Option<&[u8]>, now: Timestamp) {
        let Some(all) = &mut self.producers else {
            return;
        };
        let horizon_ms = self.idmp.horizon_ms(now);
        if let Some(rank) = name.and_then(|name| all.rank(name).ok()) {
            all.expire(rank, horizon_ms, usize::MAX);
        }
        let mut left = EXPIRED_PER_WRITE;
        while left > 0 && all.records > 0 && all.oldest.get(0).0 < horizon_ms {
            let rank = all.rank(&all.oldest.get(0).1).expect("it is indexed");
            left -= all.expire(rank, horizon_ms, left);
        }
        self.producers.take_if(|all| all.records == 0);
    }
}

/// The amount of deduplication state that a stream has at a given time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdmpTracked {
    /// Producers with a record that has not expired.
    pub producers: usize,
    /// Records that have not expired.
    pub records: usize,
    /// Expired records that are not yet freed.
    pub expired: usize,
}

base::defrag_fields!(IdmpRecord);
base::defrag_fields!(Oldest);
base::defrag_fields!(Producer: queue, by_iid);
base::defrag_fields!(Producers: by_name, oldest);
