//! A buffer of encoded records that are to be appended to the log.

use std::ops::Range;

use bytes::Bytes;

use crate::{Body, Record};

/// A payload of at least this size is written without a copy. A smaller one is cheaper to copy than to write separately.
const SHARED_BYTES: usize = 64 << 10;

/// A sequence of encoded records that shares large payloads with their owners instead of copying them.
#[derive(Clone, Debug, Default)]
pub struct Records {
    /// All but the shared payloads.
    own: Vec<u8>,
    /// Each shared payload, with the offset in `own` at which it belongs.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
}

/// A slice of whole records. If `payload` is not empty, it is the payload of the last record, and `front` ends before it.
#[derive(Clone, Copy)]
pub(crate) struct Run<'a> {
    pub(crate) front: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl Records {
    /// Appends a record.
    pub fn push(&mut self, record: &Record<'_>) {
        record.encode(&mut self.own);
    }

    /// As [`Records::push`], for an entry whose payload lies within `owner`.
    ///
    /// # Panics
    /// If the payload is large and lies elsewhere.
    pub fn push_shared(&mut self, record: &Record<'_>, owner: &Bytes) {
        match record.body {
            Body::Entry { payload, .. } if payload.len() >= SHARED_BYTES => {
                record.encode_head(&mut self.own);
                self.shared.push((self.own.len(), owner.slice_ref(payload)));
                self.shared_bytes += payload.len();
            }
            _ => self.push(record),
        }
    }

    /// Moves all records of `other` behind these.
    pub fn append(&mut self, other: &mut Records) {
        if self.is_empty() {
            return std::mem::swap(self, other);
        }
        let start = self.own.len();
        let shared = other.shared.drain(..);
        self.shared
            .extend(shared.map(|(at, payload)| (start + at, payload)));
        self.shared_bytes += std::mem::take(&mut other.shared_bytes);
        self.own.append(&mut other.own);
    }

    /// The encoded size in bytes.
    pub fn len(&self) -> usize {
        self.own.len() + self.shared_bytes
    }

    /// Whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.own.is_empty()
    }

    /// Removes all records, and keeps at most `kept_bytes` of capacity.
    pub fn clear(&mut self, kept_bytes: usize) {
        self.own.clear();
        self.own.shrink_to(kept_bytes);
        self.shared.clear();
        self.shared_bytes = 0;
    }

    /// A contiguous copy of the encoded records.
    pub fn to_vec(&self) -> Vec<u8> {
        let runs = self.runs(0..self.len());
        let pieces: Vec<_> = runs.flat_map(|run| [run.front, run.payload]).collect();
        pieces.concat()
    }

    /// The records in `range`, which begins and ends between records.
    pub fn decode(&self, range: Range<usize>) -> impl Iterator<Item = Record<'_>> {
        self.runs(range).flat_map(|mut run| {
            std::iter::from_fn(move || {
                (!run.front.is_empty())
                    .then(|| Record::decode_run(&mut run).expect("they were encoded here"))
            })
        })
    }

    /// The bytes in `range`, which begins and ends between records.
    pub(crate) fn runs(&self, range: Range<usize>) -> impl Iterator<Item = Run<'_>> {
        let shared = self.shared.iter().map(|(at, payload)| (*at, &payload[..]));
        let (mut from, mut end) = (0, 0);
        let all = shared.chain([(self.own.len(), &[][..])]);
        all.filter_map(move |(to, payload)| {
            let (front, start) = (&self.own[from..to], end);
            (from, end) = (to, start + front.len() + payload.len());
            let clamp = |offset: usize| offset.saturating_sub(start).min(front.len());
            let front = &front[clamp(range.start)..clamp(range.end)];
            let payload = if end <= range.end { payload } else { &[] };
            (!front.is_empty()).then_some(Run { front, payload })
        })
    }
}

impl From<Vec<u8>> for Records {
    /// Takes whole encoded records.
    fn from(own: Vec<u8>) -> Records {
        Records {
            own,
            ..Records::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use base::{ReplicaId, ShardId};

    use super::*;
    use crate::testing::MemDisk;
    use crate::{Options, Wal};

    fn entry(index: u64, payload: &[u8]) -> Record<'_> {
        Record {
            shard: ShardId(1),
            replica: ReplicaId(2),
            body: Body::Entry {
                term: 3,
                index,
                payload,
            },
        }
    }

    /// The payloads, their records, and the offsets between those.
    fn mixed() -> (Vec<Bytes>, Records, Vec<usize>) {
        let sizes = [SHARED_BYTES, 0, 5, SHARED_BYTES + 1, SHARED_BYTES, 7];
        let payloads = (1..).zip(sizes).map(|(byte, size)| vec![byte; size].into());
        let payloads: Vec<Bytes> = payloads.collect();
        let (mut records, mut offsets) = (Records::default(), vec![0]);
        for (index, payload) in (1..).zip(&payloads) {
            let mut one = Records::default();
            one.push_shared(&entry(index, payload), payload);
            records.append(&mut one);
            assert!(one.is_empty() && one.shared_bytes == 0);
            offsets.push(records.len());
        }
        (payloads, records, offsets)
    }

    #[test]
    fn large_payloads_are_shared_and_encode_as_copied_ones_do() {
        let (payloads, mut records, _) = mixed();
        let mut expected = Vec::new();
        for (index, payload) in (1..).zip(&payloads) {
            entry(index, payload).encode(&mut expected);
        }
        assert!(records.to_vec() == expected);
        assert!(records.own.len() < 100 && !payloads[0].is_unique());
        records.clear(0);
        assert!(records.is_empty() && payloads[0].is_unique());
    }

    #[test]
    fn each_range_of_records_is_logged_and_indexed() {
        let (payloads, records, offsets) = mixed();
        let options = Options {
            segment_size_bytes: 16 << 10,
        };
        for first in 0..payloads.len() {
            for last in first..payloads.len() {
                let (disk, dir) = (Arc::new(MemDisk::new()), Path::new("log"));
                let (mut wal, _) =
                    Wal::open(disk, dir, options, &mut |_| Ok(()), &mut |_| {}).unwrap();
                wal.append_range(&records, offsets[first]..offsets[last + 1])
                    .unwrap();
                let reader = wal.entries(ShardId(1), ReplicaId(2), first as u64 + 1);
                let read = reader.unwrap().read(usize::MAX, |_| Some(3)).unwrap();
                let read = read.iter().map(|entry| &entry.payload);
                assert!(payloads[first..=last].iter().eq(read), "{first}..={last}");
            }
        }
    }
}
