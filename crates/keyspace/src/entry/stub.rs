//! Values that spill to disk as a whole, and the stubs that replace them in memory.
//!
//! On disk, a string or packed collection is stored as its bytes. Any other value is stored as its snapshot pieces, each prefixed with a
//! 4-byte length.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use extension_types::{TYPES, Value, ValueType};

use super::item::Item;
use super::{Entry, Head};
use crate::codec::{decode_length, encode_length, take};
use crate::disk::{Cold, Extent, Open, Resident, Segments};
use crate::tables::hasher::Hasher;
use crate::values::kind::{Encoding, Kind};
use crate::values::object::Object;

/// A hash, set or sorted set with more elements does not spill.
const ELEMENTS_MAX: usize = 512;
/// A larger value does not spill as a whole.
const BYTES_MAX: usize = 512 << 20;
/// The use counter of a loaded copy saturates at this value.
const USES_MAX: u8 = 15;

/// The in-memory placeholder of a cold value. The loaded copy is an entry without a key.
pub(crate) struct Stub {
    pub(crate) cold: Cold<Item>,
    /// The size of a value that is not one contiguous run of bytes, as counted against the shard's memory limits; 0 for a string or
    /// packed collection.
    parts_bytes: u32,
    /// How much more memory the entry used before it spilled than its [`Entry::data_bytes`]. Clamped to fit an `i16`.
    overhead_bytes: i16,
    /// For a value of an extension type, its `ValueType::id`. For any other value, the number of binary digits in its length. Both can
    /// then be read without loading the value.
    pub(crate) summary: u8,
    /// The number of recent accesses to the loaded copy.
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
    pub(crate) fn of(entry: Entry<'_>, extent: Extent, hasher: Hasher, summary: u8) -> Stub {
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
            summary,
        )
    }

    /// Two sizes, as counted against the shard's memory limits: that of a value in contiguous bytes, and that of a value made of parts.
    /// The one that does not apply is 0.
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
        // Do not count an access while the value is not loaded: that read will be retried after the fetch, and is counted then.
        if uses < USES_MAX && self.cold.loaded().is_some() {
            self.uses.store(uses + 1, Relaxed);
        }
    }

    /// Returns the use counter and decrements it. The search for values to spill calls this, and drops little-used copies first.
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

    /// Decodes the stub of an entry with `head` from the front of `body`.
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

    /// Decodes the value from the bytes of the stub's extent.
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

/// Consumes the next length-prefixed piece of a value read from disk.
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
    /// An entry with the value in memory: `self` if it is hot, or else the loaded copy, which has no key. `None` if loading fails.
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

    /// Returns a copy with the stub replaced by its value, leaving this entry unchanged. `None` if the value cannot be loaded.
    pub(crate) fn thawed(self) -> Option<Item> {
        let mut copy = Item::copy_of(self, &self.head());
        copy.thaw().then_some(copy)
    }

    /// Loads a value that has spilled as a whole. Returns false if it is damaged on disk, or if the read may not block and the value is
    /// not fetched yet.
    pub fn warm(&self) -> bool {
        self.loaded().is_some()
    }

    /// The disk location of a value that has spilled as a whole.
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

    /// Whether the value is made of parts, without loading it.
    pub(crate) fn has_parts(&self) -> bool {
        match self.stub() {
            Some(stub) => stub.parts_bytes > 0,
            None => self.object().is_some_and(Object::has_parts),
        }
    }

    /// The size of the value, if its type and size let it spill as a whole. Depends only on the content.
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

    /// The value, if it has one of the [`extension_types::TYPES`].
    #[inline]
    pub fn extension(&self) -> Option<&'k dyn Value> {
        if self.kind() != Kind::Extension {
            return None;
        }
        match self.loaded()?.object()? {
            Object::Extension(it) => it.0.as_deref(),
            _ => None,
        }
    }

    /// The reply of `TYPE`.
    pub fn type_name(&self) -> &'static str {
        match self.value_type() {
            Some(value_type) => value_type.name,
            None => ["string", "list", "set", "zset", "hash", "stream"][self.kind() as usize],
        }
    }
}
