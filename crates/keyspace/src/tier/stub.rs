//! Values that spill whole, and what stays of them in memory.
//!
//! On disk, a string or packed collection is its bytes. Any other value is its snapshot pieces, each after its length in 4 bytes.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use base::Timestamp;
use values::{TYPES, ValueType};

use super::segment::Open;
use super::{Cold, Extent, Resident, Segments};
use crate::snapshot::encoding::{decode_length, encode_length, take};
use crate::tables::entry::{Entry, Head, Item};
use crate::tables::hasher::Hasher;
use crate::types::object::Object;
use crate::{Encoding, Kind, View};

/// A hash, set or sorted set spills up to this many elements.
const ELEMENTS_MAX: usize = 512;
/// No larger value spills whole.
const BYTES_MAX: usize = 512 << 20;
/// A copy that was used this often is as hot as any.
const USES_MAX: u8 = 15;

/// The value of a cold entry. Its copy is an entry without a key.
pub(crate) struct Stub {
    pub(crate) cold: Cold<Item>,
    /// [`Object::parts_bytes`]; 0 for a run of bytes.
    parts_bytes: u32,
    /// The memory that the hot entry took beyond its [`Entry::data_bytes`], as far as it fits.
    overhead_bytes: i16,
    /// The [`ValueType::id`] of an extension, or else [`Entry::length_bits`].
    summary: u8,
    /// The recent uses of the copy.
    uses: AtomicU8,
}

impl Resident for Item {
    fn memory_bytes(&self) -> usize {
        self.occupied().allocated_bytes()
    }
}

impl Stub {
    fn new(cold: Cold<Item>, parts_bytes: u32, overhead_bytes: i16, summary: u8) -> Stub {
        cold.extent.segment.counters.cold_keys.fetch_add(1, Relaxed);
        Stub {
            cold,
            parts_bytes,
            overhead_bytes,
            summary,
            uses: AtomicU8::new(0),
        }
    }

    /// The stub of a hot entry whose value was written to `extent`.
    pub(crate) fn of(entry: Entry<'_>, extent: Extent, hasher: Hasher) -> Stub {
        extent
            .segment
            .counters
            .hash_seed
            .store(hasher.seed, Relaxed);
        let overhead = entry.memory_bytes() as i64 - entry.data_bytes() as i64;
        Stub::new(
            Cold::new(extent, None),
            entry.object().map_or(0, Object::parts_bytes) as u32,
            overhead.try_into().unwrap_or(i16::MAX),
            (entry.value_type())
                .map_or_else(|| entry.length_bits(hasher, Timestamp::ZERO), |it| it.id),
        )
    }

    /// The length of its run of bytes and the size of its parts, as budgets count them.
    pub(crate) fn sizes(&self) -> (usize, usize) {
        match self.parts_bytes {
            0 => (self.cold.extent.size_bytes(), 0),
            bytes => (0, bytes as usize),
        }
    }

    pub(crate) fn overhead_bytes(&self) -> isize {
        self.overhead_bytes.into()
    }

    pub(crate) fn note_use(&self) {
        let uses = self.uses.load(Relaxed);
        // A read that misses is repeated.
        if uses < USES_MAX && self.cold.loaded().is_some() {
            self.uses.store(uses + 1, Relaxed);
        }
    }

    /// Returns the recent uses, and forgets one.
    pub(crate) fn age(&self) -> u8 {
        (self.uses).swap(self.uses.load(Relaxed).saturating_sub(1), Relaxed)
    }

    /// Appends the extent, `parts_bytes` (LEB128), `overhead_bytes` (2 bytes) and `summary`.
    pub(crate) fn encode(&self, named: &mut Segments, out: &mut Vec<u8>) {
        self.cold.extent.encode(named, out);
        encode_length(self.parts_bytes as usize, out);
        out.extend_from_slice(&self.overhead_bytes.to_le_bytes());
        out.push(self.summary);
    }

    /// Takes the stub of an entry with that head from the front.
    pub(crate) fn decode(
        body: &mut &[u8],
        head: &Head<'_>,
        hasher: Hasher,
        open: &mut Open<'_>,
    ) -> Result<Stub, &'static str> {
        let (extent, parts_bytes) = (Extent::decode(body, open)?, decode_length(body)? as u32);
        extent
            .segment
            .counters
            .hash_seed
            .store(hasher.seed, Relaxed);
        let rest = take(body, 3)?;
        let (overhead, summary) = (i16::from_le_bytes([rest[0], rest[1]]), rest[2]);
        let is_valid = spills_whole(head.encoding)
            && (parts_bytes > 0) == has_parts(head.kind, head.encoding)
            && (head.kind != Kind::Extension || TYPES.iter().any(|it| it.id == summary));
        is_valid
            .then(|| Stub::new(Cold::new(extent, None), parts_bytes, overhead, summary))
            .ok_or("a cold value does not match its type")
    }

    /// The value that the bytes of its extent hold.
    fn read(&self, entry: Entry<'_>, mut bytes: &[u8]) -> Result<Item, &'static str> {
        let head = Head {
            key: b"",
            expires_at: None,
            ..entry.head()
        };
        let Some(mut object) = Object::with_parts(head.kind, head.encoding) else {
            return match head.kind {
                kind if !head.encoding.allows(kind, bytes) => Err("a cold value is malformed"),
                Kind::String => Ok(Item::string(&head, bytes)),
                _ => Ok(Item::packed(&head, bytes)),
            };
        };
        let seed = self.cold.extent.segment.counters.hash_seed.load(Relaxed);
        while !bytes.is_empty() {
            object.read_piece(Hasher { seed }, take_piece(&mut bytes)?)?;
        }
        (!object.is_empty())
            .then(|| Item::boxed(&head, object))
            .ok_or("a cold value is incomplete")
    }
}

impl Clone for Stub {
    fn clone(&self) -> Stub {
        let loaded = self.cold.loaded().map(Item::occupied);
        let loaded = loaded.map(|it| Item::copy_of(it, &it.head()));
        let cold = Cold::new(self.cold.extent.clone(), loaded);
        Stub::new(cold, self.parts_bytes, self.overhead_bytes, self.summary)
    }
}

impl Drop for Stub {
    fn drop(&mut self) {
        let counters = &self.cold.extent.segment.counters;
        counters.cold_keys.fetch_sub(1, Relaxed);
    }
}

/// Takes the next piece of a value on disk.
pub(crate) fn take_piece<'b>(bytes: &mut &'b [u8]) -> Result<&'b [u8], &'static str> {
    let len = u32::from_le_bytes(take(bytes, 4)?.as_chunks().0[0]);
    take(bytes, len as usize)
}

fn spills_whole(encoding: Encoding) -> bool {
    use Encoding::{HashtableEx, ListpackEx, Quicklist, Stream};
    !matches!(encoding, Quicklist | Stream | ListpackEx | HashtableEx)
}

fn has_parts(kind: Kind, encoding: Encoding) -> bool {
    use Encoding::{Intset, Listpack, ListpackEx};
    kind != Kind::String && !matches!(encoding, Listpack | Intset | ListpackEx)
}

impl<'k> Entry<'k> {
    /// An entry with this value in memory: itself, or the copy of a cold value, which has no key. `None` if it cannot be loaded.
    #[inline]
    pub(crate) fn loaded(&self) -> Option<Entry<'k>> {
        match self.stub() {
            None => Some(*self),
            Some(stub) => (stub.cold.loaded().map(Item::occupied)).or_else(|| self.load(stub)),
        }
    }

    #[cold]
    #[inline(never)]
    fn load(self, stub: &'k Stub) -> Option<Entry<'k>> {
        let copy = (stub.cold).load(Some(self.key()), |bytes| stub.read(self, bytes));
        copy.map(Item::occupied)
    }

    /// A copy whose value has not spilled whole. This entry stays as it is. `None` after a miss or damage.
    pub(crate) fn thawed(self) -> Option<Item> {
        let mut copy = Item::copy_of(self, &self.head());
        copy.thaw().then_some(copy)
    }

    /// Loads a value that has spilled whole. False after a miss or damage.
    pub fn warm(&self) -> bool {
        self.loaded().is_some()
    }

    /// The place of a value that has spilled whole.
    pub fn extent(&self) -> Option<&'k Extent> {
        Some(&self.stub()?.cold.extent)
    }

    /// The length of a string, without loading it.
    #[inline]
    pub fn string_len(&self) -> Option<usize> {
        match self.stub() {
            Some(stub) => (self.kind() == Kind::String).then(|| stub.sizes().0),
            None => self.string().map(<[u8]>::len),
        }
    }

    /// The type of an extension, without loading it.
    pub fn value_type(&self) -> Option<&'static ValueType> {
        match self.stub() {
            _ if self.kind() != Kind::Extension => None,
            Some(stub) => TYPES.iter().copied().find(|it| it.id == stub.summary),
            None => Some(self.extension()?.value_type()),
        }
    }

    /// See [`Keyspace::length_bits`](crate::Keyspace::length_bits).
    pub(crate) fn length_bits(&self, hasher: Hasher, now: Timestamp) -> u8 {
        if self.kind() == Kind::Extension {
            return 0;
        }
        if let Some(stub) = self.stub() {
            return stub.summary;
        }
        let len = (self.string_len()).unwrap_or_else(|| View::of(*self, hasher, now).count());
        (usize::BITS - len.leading_zeros()) as u8
    }

    /// Whether the value is made of parts, without loading it.
    pub(crate) fn has_parts(&self) -> bool {
        match self.stub() {
            Some(stub) => stub.parts_bytes > 0,
            None => self.object().is_some_and(Object::has_parts),
        }
    }

    /// The size of the value, if it is of a kind that spills whole. A function of the content.
    #[inline]
    pub fn spillable_bytes(&self) -> Option<usize> {
        let elements = match self.object() {
            Some(Object::Members(members)) => members.len(),
            Some(Object::SortedSet(ranking)) => ranking.len(),
            _ => 0,
        };
        let (run, parts) = self.sizes();
        (spills_whole(self.encoding()) && elements <= ELEMENTS_MAX && run + parts <= BYTES_MAX)
            .then_some(run + parts)
    }

    /// Appends a hot value as it is stored on disk.
    pub(crate) fn write_cold(&self, out: &mut Vec<u8>) {
        self.for_each_piece(&mut |piece| {
            if self.has_parts() {
                out.extend_from_slice(&(piece.len() as u32).to_le_bytes());
            }
            out.extend_from_slice(piece);
        });
    }
}
