//! Entries: a key and its value in one allocation, owned by a tagged pointer.
//!
//! This module and its children use unsafe code, but expose no pointers. [`Item`] owns an allocation like a `Box`; [`Entry`] borrows one.
//! The fields that change through a shared reference (the access time and the snapshot epoch) are atomic.

// Safe Rust cannot express a single allocation that stores its own lengths.
#![allow(unsafe_code)]

mod cold;
mod cold_parts;
mod collection;
pub(crate) mod hash_form;
mod item;
mod sizes;
mod stub;

use std::marker::PhantomData;
use std::ptr::NonNull;
use std::slice;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU32};

use base::Timestamp;

use crate::access::Access;
use crate::allocation::size_class;
use crate::codec::SLICE_BYTES;
use crate::values::kind::{Encoding, Kind};
use crate::values::object::{Object, Progress};

pub(crate) use item::{INLINE_BYTES, Item};
pub(crate) use stub::{Stub, take_piece};

#[cfg(test)]
mod tests;

/// A `key_len` of this value means that the real length follows as a `u32`.
const LONG_KEY: u8 = u8::MAX;

/// Flag: an expiry follows the header.
const EXPIRING: u8 = 1;
/// Flag: the value is a pointer to an [`Object`].
const BOXED: u8 = 2;
/// Flag: the value is a [`Stub`](crate::entry::stub::Stub).
const COLD: u8 = 4;

/// The start of an entry's allocation. These fields follow it, without padding:
///
/// | bytes | what | when |
/// | --- | --- | --- |
/// | 8 | `expires_at` in ms | flag `EXPIRING` |
/// | 4 | the key's length | `key_len` is 255 |
/// | | the key | |
/// | `value_len` | the value | neither `BOXED` nor `COLD` |
/// | 8 | `*mut Object`, owned | flag `BOXED`; `value_len` is 8 |
/// | `value_len` | padding, then an aligned stub, owned | flag `COLD` |
///
/// The allocation is rounded up to its size class, so an overwrite within the same class happens in place.
#[repr(C)]
struct Header {
    /// The kind in the high four bits (0: string), and the encoding in the low four.
    form: u8,
    flags: u8,
    /// The number (*epoch*, modulo 256) of the last snapshot that has written this entry, or that began before the entry was created. A
    /// running snapshot still needs every entry with another epoch.
    epoch: AtomicU8,
    key_len: u8,
    value_len: u32,
    /// An [`Access`]; not replicated.
    accessed: AtomicU32,
    /// The low 32 bits of the number that the shard's change counter gave to the key's last change. WATCH and transactions compare it to
    /// learn whether the key has changed.
    version: u32,
}

const HEADER: usize = size_of::<Header>();
const _: () = assert!(HEADER == 16 && align_of::<Header>() == 4);

/// An entry's key and metadata, without its value.
pub(crate) struct Head<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) kind: Kind,
    pub(crate) encoding: Encoding,
    pub(crate) expires_at: Option<Timestamp>,
    pub(crate) epoch: u8,
    pub(crate) accessed: Access,
    pub(crate) version: u32,
}

/// A key and its value, borrowed from the keyspace.
#[derive(Clone, Copy)]
pub struct Entry<'k> {
    at: NonNull<Header>,
    owner: PhantomData<&'k Item>,
}

// SAFETY: an entry is a shared borrow of an allocation in which only atomics change meanwhile.
unsafe impl Send for Entry<'_> {}
// SAFETY: as above.
unsafe impl Sync for Entry<'_> {}

impl<'k> Entry<'k> {
    /// The key.
    pub fn key(&self) -> &'k [u8] {
        let (at, len) = self.key_range();
        self.bytes(at, len)
    }

    /// The type of the value.
    pub fn kind(&self) -> Kind {
        Kind::of_number(self.header().form >> 4).expect("the kind was written by this module")
    }

    /// The bytes of a string; `None` if the value has another type.
    #[inline]
    pub fn string(&self) -> Option<&'k [u8]> {
        (self.header().form >> 4 == Kind::String as u8).then(|| self.run())?
    }

    /// The encoding of the value.
    pub fn encoding(&self) -> Encoding {
        Encoding::of_number(self.encoding_number())
            .expect("the encoding was written by this module")
    }

    #[inline]
    pub(crate) fn encoding_number(&self) -> u8 {
        self.header().form & 0x0f
    }

    /// Visits the snapshot encoding of the value in pieces of bounded size. Equal values produce equal pieces on all replicas.
    pub fn for_each_piece(&self, visit: &mut dyn FnMut(&[u8])) {
        let Some(value) = self.loaded() else { return };
        let Some(object) = value.object().filter(|object| object.has_parts()) else {
            visit(value.run().expect("a value without parts is contiguous"));
            return;
        };
        let (mut progress, mut piece) = (Some(Progress::default()), Vec::new());
        while let Some(from) = progress {
            piece.clear();
            progress = object.write_piece(from, SLICE_BYTES, &mut piece);
            visit(&piece);
        }
    }

    /// The contiguous bytes of a string or packed collection. `None` if the value consists of parts or cannot be loaded.
    #[inline(always)]
    pub(crate) fn run(&self) -> Option<&'k [u8]> {
        match self.is_inline() {
            true => Some(self.inline()),
            false => self.outside_run(),
        }
    }

    #[inline(never)]
    fn outside_run(self) -> Option<&'k [u8]> {
        self.loaded()?.hot_run()
    }

    /// Whether the value is in the entry itself.
    #[inline]
    pub(crate) fn is_inline(&self) -> bool {
        self.header().flags & (BOXED | COLD) == 0
    }

    /// Two sizes, as counted against the shard's memory limits: that of a value in contiguous bytes (a string or packed collection), and
    /// that of a value made of parts (a large collection). The one that does not apply is 0.
    #[inline]
    pub(crate) fn sizes(&self) -> (usize, usize) {
        if self.is_inline() {
            return (self.header().value_len as usize, 0);
        }
        match self.object() {
            Some(Object::String(run) | Object::Packed(run)) => (run.len(), 0),
            Some(object) => (0, object.parts_bytes()),
            None => self.stub().map_or((0, 0), |stub| stub.sizes()),
        }
    }

    fn hot_run(&self) -> Option<&'k [u8]> {
        match self.object() {
            Some(Object::String(bytes) | Object::Packed(bytes)) => Some(bytes),
            Some(_) => None,
            None => Some(self.inline()),
        }
    }

    /// The value bytes stored in the entry itself. For a boxed value, these are the pointer.
    #[inline]
    fn inline(&self) -> &'k [u8] {
        assert!(self.header().flags & COLD == 0, "the value is in memory");
        self.bytes(self.value_at(), self.header().value_len as usize)
    }

    /// When the key expires, if it does.
    pub fn expires_at(&self) -> Option<Timestamp> {
        if self.header().flags & EXPIRING == 0 {
            return None;
        }
        // SAFETY: with the flag, 8 initialised bytes with the expiry follow the header.
        let millis = unsafe { self.base().add(HEADER).cast::<u64>().read_unaligned() };
        Some(Timestamp::from_millis(millis))
    }

    /// The allocated memory of the key and its value, including their hash table bucket. A cold value counts as if it were in memory.
    pub fn memory_bytes(&self) -> usize {
        match self.stub() {
            Some(stub) => self
                .data_bytes()
                .saturating_add_signed(stub.overhead_bytes()),
            None => {
                let cold = self.cold_parts().map(|it| it.cold());
                let saved = cold.map_or(0, |it| it.sums().saved_bytes - it.memory_bytes() as isize);
                (self.allocated_bytes() + size_of::<Item>()).saturating_add_signed(saved)
            }
        }
    }

    /// Records an access at `now`. Not replicated.
    #[inline]
    pub fn touch(&self, now: Timestamp) {
        if !crate::access::NoTouch::is_on() {
            self.set_access(self.access().used(now));
            if let Some(stub) = self.stub() {
                stub.note_use();
            }
        }
    }

    /// The seconds since the last recorded access or write. Not replicated.
    pub fn idle_seconds(&self, now: Timestamp) -> u64 {
        self.access().idle_seconds(now)
    }

    /// The recent access frequency: Redis's logarithmic counter, up to 255. Not replicated.
    pub fn frequency(&self, now: Timestamp) -> u32 {
        self.access().frequency(now)
    }

    /// Sets the key's LFU counter, its recent access frequency.
    pub fn set_frequency(&self, now: Timestamp, frequency: u8) {
        self.set_access(Access::with_frequency(now, frequency));
    }

    /// Switches the access data to LFU if `counted`, and otherwise to LRU.
    pub(crate) fn keep_access(&self, counted: bool, now: Timestamp) {
        self.set_access(self.access().kept(counted, now));
    }

    pub(crate) fn access(&self) -> Access {
        Access(self.header().accessed.load(Relaxed))
    }

    #[inline]
    fn set_access(&self, access: Access) {
        // Skip a redundant store, which would still invalidate the cache line for other readers.
        if access != self.access() {
            self.header().accessed.store(access.0, Relaxed);
        }
    }

    /// Whether the entry is visible at `now`: neither its key nor all of its fields have expired.
    #[inline]
    pub fn is_live(&self, now: Timestamp) -> bool {
        self.expires_at().is_none_or(|at| at > now)
            && !(self.may_have_field_expiry() && self.all_fields_expired(now))
    }

    /// The version of the key's last change.
    pub(crate) fn version(&self) -> u32 {
        self.header().version
    }

    /// The number (modulo 256) of the last snapshot that has written this entry, or that began before the entry was created.
    pub(crate) fn epoch(&self) -> u8 {
        self.header().epoch.load(Relaxed)
    }

    pub(crate) fn set_epoch(&self, epoch: u8) {
        self.header().epoch.store(epoch, Relaxed);
    }

    /// Whether freeing the value would noticeably delay other requests.
    pub(crate) fn is_large(&self) -> bool {
        let copy = self.stub().and_then(|stub| stub.cold.loaded());
        (copy.map_or(*self, Item::occupied).object()).is_some_and(Object::is_large)
    }

    /// The memory of the entry and its object.
    pub(crate) fn allocated_bytes(&self) -> usize {
        size_class(self.size()) + self.object().map_or(0, Object::memory_bytes)
    }

    /// The key and metadata, without the value.
    pub(crate) fn head(&self) -> Head<'k> {
        Head {
            key: self.key(),
            kind: self.kind(),
            encoding: self.encoding(),
            expires_at: self.expires_at(),
            epoch: self.epoch(),
            accessed: self.access(),
            version: self.version(),
        }
    }

    fn is_boxed(&self) -> bool {
        self.header().flags & BOXED != 0
    }

    /// The separately allocated value of a `BOXED` entry. An entry whose value is on disk has none: call `loaded` first to get its copy
    /// in memory.
    #[inline]
    pub(crate) fn object(&self) -> Option<&'k Object> {
        // SAFETY: the entry owns the object, and the entry is borrowed for `'k`.
        self.object_ptr().map(|object| unsafe { object.as_ref() })
    }

    fn object_ptr(&self) -> Option<NonNull<Object>> {
        if !self.is_boxed() {
            return None;
        }
        // SAFETY: with the flag, the value is a pointer from `Box::into_raw`.
        let object = unsafe { self.base().add(self.value_at()).cast::<*mut Object>() };
        // SAFETY: as above.
        NonNull::new(unsafe { object.read_unaligned() })
    }

    fn header(&self) -> &'k Header {
        // SAFETY: an item that is not empty owns an allocation that starts with a header, and it is
        // borrowed for `'k`.
        unsafe { self.at.as_ref() }
    }

    fn base(&self) -> *mut u8 {
        self.at.as_ptr().cast()
    }

    /// Where the key starts, and its length.
    #[inline]
    fn key_range(&self) -> (usize, usize) {
        let header = self.header();
        let at = HEADER + if header.flags & EXPIRING != 0 { 8 } else { 0 };
        if header.key_len != LONG_KEY {
            return (at, usize::from(header.key_len));
        }
        // SAFETY: with `LONG_KEY`, the real length is stored here in 4 initialised bytes.
        let len = unsafe { self.base().add(at).cast::<u32>().read_unaligned() };
        (at + 4, len as usize)
    }

    #[inline]
    fn value_at(&self) -> usize {
        let (at, len) = self.key_range();
        at + len
    }

    fn size(&self) -> usize {
        self.value_at() + self.header().value_len as usize
    }

    /// A slice of the allocation. The caller must pass the range of the key or of the inline value.
    fn bytes(&self, at: usize, len: usize) -> &'k [u8] {
        // SAFETY: both ranges lie in the allocation, are initialised, and do not change while the
        // item is borrowed.
        unsafe { slice::from_raw_parts(self.base().add(at), len) }
    }
}
