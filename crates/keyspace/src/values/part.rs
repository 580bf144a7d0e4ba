//! A part of a large list: some consecutive elements, encoded like a small packed list in contiguous bytes (a *run*). Copies and
//! snapshots of the list share the part's allocation. A *hot* part is in memory, and a *cold* one on disk.

use std::iter;
use std::ops::Range;
use std::sync::Arc;

use crate::allocation::size_class;
use crate::disk::{ColdRun, Extent, Run, Spillable};
use crate::values::limits::Limits;
use crate::values::packed::{COUNT_BYTES, Encoded, Packed};

/// One part of a large list. The first change to a shared part copies it.
#[derive(Clone)]
pub(crate) struct Part {
    /// The packed run, followed by spare capacity.
    bytes: Run<Arc<[u8]>>,
    used: u32,
    /// A copy of the run's element count, so that skipping a part does not touch its bytes.
    len: u32,
}

// Support for cold parts must not enlarge hot ones.
const _: () = assert!(size_of::<Part>() == 24);

impl Spillable for Part {
    #[inline]
    fn stored(&self) -> Result<&[u8], &Arc<ColdRun>> {
        match &self.bytes {
            Run::Hot(bytes) => Ok(&bytes[..self.used as usize]),
            Run::Cold(stub) => Err(stub),
        }
    }

    fn matches(&self, bytes: &[u8]) -> bool {
        Packed::checked(bytes).is_some_and(|packed| packed.len() == self.len())
    }

    fn hot_memory_bytes(&self) -> usize {
        size_class(COUNTERS_BYTES + self.size_bytes())
    }

    fn pin(&self) -> Box<dyn Spillable> {
        Box::new(self.clone())
    }

    #[inline]
    fn size_bytes(&self) -> usize {
        self.used as usize
    }
}

/// The two counters of an `Arc`.
const COUNTERS_BYTES: usize = 16;

/// The capacity of an allocation for a run of `used` bytes.
fn capacity_for(used: usize) -> usize {
    size_class(COUNTERS_BYTES + used) - COUNTERS_BYTES
}

impl Part {
    /// A part of a run that is not empty.
    pub(crate) fn of_run(run: &[u8]) -> Part {
        Part {
            bytes: Run::Hot(joined([run, &[], &[]], capacity_for(run.len()))),
            used: length(run.len()),
            len: length(Packed::new(run).len()),
        }
    }

    /// A part of one element.
    pub(crate) fn of_one(element: &Encoded<'_>) -> Part {
        let mut run = Vec::with_capacity(COUNT_BYTES + element.size());
        run.extend_from_slice(&1_u16.to_le_bytes());
        element.push(&mut run);
        Part::of_run(&run)
    }

    /// A cold part with `len` elements.
    pub(crate) fn cold(extent: Extent, len: usize) -> Part {
        Part {
            used: length(extent.size_bytes()),
            len: length(len),
            bytes: Run::cold(extent, None),
        }
    }

    /// The run of a hot part.
    pub(crate) fn run(&self) -> &[u8] {
        &self.bytes.hot()[..self.used as usize]
    }

    pub(crate) fn packed(&self) -> Packed<'_> {
        Packed::new(self.run())
    }

    /// The number of elements.
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    /// The memory of the allocation, as if it were not shared.
    pub(crate) fn memory_bytes(&self) -> usize {
        match &self.bytes {
            Run::Hot(bytes) => size_class(COUNTERS_BYTES + bytes.len()),
            Run::Cold(stub) => stub.memory_bytes(),
        }
    }

    /// Replaces a byte range with encoded elements. `len` is the new element count.
    pub(crate) fn edit(&mut self, range: Range<usize>, with: &[u8], len: usize) {
        let count = u16::try_from(len).expect("packed runs are bounded");
        let before = self.used as usize;
        let used = before - range.len() + with.len();
        let capacity = capacity_for(used);
        if used > self.bytes.hot().len() || capacity <= self.bytes.hot().len() / 2 {
            let run = self.run();
            let parts = [&run[..range.start], with, &run[range.end..]];
            *self.bytes.hot_mut() = joined(parts, capacity);
        } else {
            let bytes = Arc::make_mut(self.bytes.hot_mut());
            bytes.copy_within(range.end..before, range.start + with.len());
            bytes[range.start..][..with.len()].copy_from_slice(with);
        }
        let bytes = Arc::get_mut(self.bytes.hot_mut()).expect("it was copied if it was shared");
        bytes[..COUNT_BYTES].copy_from_slice(&count.to_le_bytes());
        self.used = length(used);
        self.len = u32::from(count);
    }

    /// Moves the elements from `index`, which starts at `offset`, into a new part.
    pub(crate) fn split_off(&mut self, index: usize, offset: usize) -> Part {
        let run = self.run();
        let count = u16::try_from(self.len() - index).expect("packed runs are bounded");
        let mut right = count.to_le_bytes().to_vec();
        right.extend_from_slice(&run[offset..]);
        self.edit(offset..run.len(), &[], index);
        Part::of_run(&right)
    }

    /// Appends all elements of `other`.
    pub(crate) fn append(&mut self, other: &Part) {
        let end = self.used as usize;
        self.edit(
            end..end,
            &other.run()[COUNT_BYTES..],
            self.len() + other.len(),
        );
    }
}

/// Concatenates three slices into an allocation of `capacity` bytes.
fn joined(runs: [&[u8]; 3], capacity: usize) -> Arc<[u8]> {
    let mut bytes: Arc<[u8]> = iter::repeat_n(0, capacity).collect();
    let mut rest = Arc::get_mut(&mut bytes).expect("the allocation is not shared yet");
    for run in runs {
        let (start, end) = rest.split_at_mut(run.len());
        start.copy_from_slice(run);
        rest = end;
    }
    bytes
}

fn length(len: usize) -> u32 {
    u32::try_from(len).expect("elements are shorter than 4 GiB")
}

/// The size limit of a part, or of a packed list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartLimit {
    /// The maximum size: of a packed list as Redis counts it, or of a part including its overhead.
    bytes: usize,
    /// The maximum number of elements.
    len: usize,
    /// Whether the configuration limits the element count instead of the size.
    by_len: bool,
}

/// A Redis listpack has this many more bytes of header and terminator.
const REDIS_ENDS_BYTES: usize = 5;

impl PartLimit {
    /// The limit set by `list-max-listpack-size`. As in Redis, an element limit also implies a size limit of 8 KiB.
    pub(crate) fn of(limits: &Limits) -> PartLimit {
        let size = limits.list_max_listpack_size;
        match usize::try_from(size) {
            Ok(len) => PartLimit {
                bytes: 8 << 10,
                len: len.clamp(1, Limits::PACKED_ELEMENTS_MAX),
                by_len: true,
            },
            Err(_) => PartLimit {
                bytes: (2 << 10) << size.unsigned_abs().min(5),
                len: Limits::PACKED_ELEMENTS_MAX,
                by_len: false,
            },
        }
    }

    /// Whether a packed list stays packed after adding `added` elements with a total length of `added_bytes`.
    #[inline]
    pub(crate) fn keeps_packed(&self, run: &[u8], added_bytes: usize, added: usize) -> bool {
        run.len() + REDIS_ENDS_BYTES + added_bytes <= self.bytes
            && Packed::new(run).len() + added <= self.len
    }

    /// Whether a list that has shrunk to this part should be packed again. The threshold is half the limit, so that the encoding does not
    /// flap.
    pub(crate) fn packs(&self, part: &Part) -> bool {
        let bytes = if self.by_len {
            self.bytes
        } else {
            self.bytes / 2
        };
        part.size_bytes() + REDIS_ENDS_BYTES <= bytes && part.len() <= self.len / 2
    }

    /// Whether a part can take `bytes` more bytes and `len` more elements.
    pub(crate) fn takes(&self, part: &Part, bytes: usize, len: usize) -> bool {
        self.allows(part.size_bytes() + bytes, part.len() + len)
    }

    /// Whether a run with `bytes` bytes and `len` elements is within the limit of one part.
    pub(crate) fn allows(&self, bytes: usize, len: usize) -> bool {
        COUNTERS_BYTES + bytes <= self.bytes && len <= self.len
    }

    /// The limit for the parts of a list that has many. Its size is a quarter higher, so that the overhead per element is lower than in
    /// Redis. Lists of few parts use the configured limit, because it decides when `OBJECT ENCODING` changes, which must match Redis.
    pub(crate) fn of_many(self) -> PartLimit {
        PartLimit {
            bytes: self.bytes + self.bytes / 4,
            ..self
        }
    }

    /// Whether two parts can be merged within the limit.
    pub(crate) fn joins(&self, left: &Part, right: &Part) -> bool {
        self.takes(left, right.size_bytes() - COUNT_BYTES, right.len())
    }
}

base::defrag_fields!(Part: bytes);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::packed::pack;

    fn limit(list_max_listpack_size: i32) -> PartLimit {
        PartLimit::of(&Limits {
            list_max_listpack_size,
            ..Limits::default()
        })
    }

    #[test]
    fn sizes_are_those_of_redis() {
        for (size, bytes, len) in [
            (-1, 4096, 16_384),
            (-2, 8192, 16_384),
            (-5, 65_536, 16_384),
            (-6, 65_536, 16_384),
            (i32::MIN, 65_536, 16_384),
            (0, 8192, 1),
            (3, 8192, 3),
            (i32::MAX, 8192, 16_384),
        ] {
            let limit = limit(size);
            assert_eq!((limit.bytes, limit.len), (bytes, len), "{size}");
        }
    }

    #[test]
    fn a_shared_part_stays_as_it_was() {
        let mut part = Part::of_run(&pack([&b"a"[..], b"b"]));
        let copy = part.clone();
        part.append(&copy);
        assert_eq!(part.run(), pack([&b"a"[..], b"b", b"a", b"b"]));
        assert_eq!(copy.run(), pack([&b"a"[..], b"b"]));
        let offset = part.packed().offset_of(3);
        let right = part.split_off(3, offset);
        assert_eq!(part.run(), pack([&b"a"[..], b"b", b"a"]));
        assert_eq!(right.run(), pack([&b"b"[..]]));
    }

    #[test]
    fn capacity_follows_the_used_size() {
        let mut part = Part::of_one(&Encoded::of(&[b'x'; 5000]));
        assert_eq!(part.memory_bytes(), 5120);
        part.edit(COUNT_BYTES..part.run().len(), &[1, 1, 2, 1], 2);
        assert_eq!(part.memory_bytes(), 32);
        assert_eq!(part.run(), pack([&b"1"[..], b"2"]));
    }
}
