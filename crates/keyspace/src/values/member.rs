//! The elements of large hashes and sets: a key and its value in one allocation, owned by a tagged pointer.
//!
//! Like `entry` and `scored`, this module manages raw allocations but exposes no pointers. [`Member`] owns its allocation like a `Box`.

// Safe Rust cannot express a single allocation that stores its own lengths.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::{ptr, slice};

use base::Timestamp;
use base::defrag::{Defrag, Walk};

use crate::allocation::size_class;
use crate::tables::buckets::{ADDRESS_MASK, Bucket, tagged_word};
use crate::tables::deadlines::{EXPIRY_BYTES, decode_expiry, encode_expiry};

/// A bucket of a collection's table: either empty, or an owned element with a tag of 16 bits of its key's hash.
///
/// The tag is in the high 16 bits and the address in the low 48. An empty bucket is 0. Addresses are even, and the lowest bit is
/// [`EXPIRING`]. The allocation holds:
///
/// | bytes | what |
/// | --- | --- |
/// | 1 or 5 | the key's length: below 255 in one byte, else that byte and 4 more |
/// | 1 or 5 | the value's length, likewise |
/// | | the key |
/// | | the value |
/// | 6 | the expiry of a hash field, with [`EXPIRING`] |
///
/// The allocation is rounded up to its size class, so a value that stays within the class is changed in place.
pub(crate) struct Member(u64);

/// Flag: an expiry follows the value.
const EXPIRING: u64 = 1;

/// A length byte of this value means that the real length follows as a `u32`.
const LONG: u8 = u8::MAX;

/// The encoded size of a length.
fn length_bytes(len: usize) -> usize {
    if len < usize::from(LONG) { 1 } else { 5 }
}

/// The offsets and lengths within an allocation.
#[derive(Clone, Copy)]
struct Shape {
    key_at: usize,
    key_len: usize,
    value_len: usize,
    is_expiring: bool,
}

impl Shape {
    fn of(key: &[u8], value: &[u8], is_expiring: bool) -> Shape {
        Shape {
            key_at: length_bytes(key.len()) + length_bytes(value.len()),
            key_len: key.len(),
            value_len: value.len(),
            is_expiring,
        }
    }

    fn value_at(self) -> usize {
        self.key_at + self.key_len
    }

    fn expiry_at(self) -> usize {
        self.value_at() + self.value_len
    }

    fn size(self) -> usize {
        self.expiry_at() + usize::from(self.is_expiring) * EXPIRY_BYTES
    }
}

impl Member {
    /// An element with tag 0.
    ///
    /// # Panics
    /// If the key or the value is 4 GiB or longer.
    pub(crate) fn new(key: &[u8], value: &[u8], expires_at: Option<Timestamp>) -> Member {
        let shape = Shape::of(key, value, expires_at.is_some());
        let layout = layout(shape.size());
        // SAFETY: the layout has at least two bytes.
        let at = unsafe { alloc(layout) };
        if at.is_null() {
            handle_alloc_error(layout);
        }
        let mut end = 0;
        for len in [key.len(), value.len()] {
            // SAFETY: the lengths take `key_at` bytes, which the allocation has.
            end += unsafe { write_length(at.add(end), len) };
        }
        debug_assert_eq!(end, shape.key_at);
        // SAFETY: key and value end within `size` bytes, and a fresh allocation overlaps nothing.
        unsafe {
            ptr::copy_nonoverlapping(key.as_ptr(), at.add(shape.key_at), key.len());
            ptr::copy_nonoverlapping(value.as_ptr(), at.add(shape.value_at()), value.len());
        }
        let address = at.expose_provenance() as u64;
        assert!(address & !ADDRESS_MASK == 0, "user addresses have 48 bits");
        let mut member = Member(address | u64::from(shape.is_expiring));
        if let Some(expires_at) = expires_at {
            member.write_expiry(expires_at);
        }
        member
    }

    /// When the field expires, if it does.
    #[inline]
    pub(crate) fn expires_at(&self) -> Option<Timestamp> {
        self.is_expiring().then(|| {
            let bytes = self.bytes(self.shape().expiry_at(), EXPIRY_BYTES);
            decode_expiry(bytes.try_into().expect("the range has that length"))
        })
    }

    /// Sets or clears the expiry. Replacing one expiry with another does not allocate.
    pub(crate) fn set_expiry(&mut self, expires_at: Option<Timestamp>) {
        match (self.is_expiring(), expires_at) {
            (false, None) => {}
            (true, Some(expires_at)) => self.write_expiry(expires_at),
            _ => *self = self.rebuilt(self.value(), expires_at),
        }
    }

    fn is_expiring(&self) -> bool {
        self.0 & EXPIRING != 0
    }

    fn write_expiry(&mut self, expires_at: Timestamp) {
        assert!(self.is_expiring(), "the member has space for an expiry");
        let (bytes, offset) = (encode_expiry(expires_at), self.shape().expiry_at());
        // SAFETY: with the flag, the allocation has these bytes after the value, and `self` is borrowed mutably.
        unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), self.at().add(offset), EXPIRY_BYTES) };
    }

    /// A new element with the same key and tag.
    fn rebuilt(&self, value: &[u8], expires_at: Option<Timestamp>) -> Member {
        let mut other = Member::new(self.key(), value, expires_at);
        other.set_tag(self.tag());
        other
    }

    /// The value of a hash field; empty for a set member.
    pub(crate) fn value(&self) -> &[u8] {
        let shape = self.shape();
        self.bytes(shape.value_at(), shape.value_len)
    }

    /// Replaces the value and the expiry. Does not allocate if the size class stays the same.
    pub(crate) fn set_value(&mut self, value: &[u8], expires_at: Option<Timestamp>) {
        let old = self.shape();
        let new = Shape::of(self.key(), value, expires_at.is_some());
        if old.key_at == new.key_at && size_class(old.size()) == size_class(new.size()) {
            let at = self.at();
            // SAFETY: the new value ends within the size class, which is the allocation's size, the length takes as many bytes as before,
            // and `value` does not overlap it, because `self` is borrowed mutably.
            unsafe {
                write_length(at.add(length_bytes(old.key_len)), value.len());
                ptr::copy_nonoverlapping(value.as_ptr(), at.add(new.value_at()), value.len());
            }
            self.0 = self.0 & !EXPIRING | u64::from(new.is_expiring);
            if let Some(expires_at) = expires_at {
                self.write_expiry(expires_at);
            }
        } else {
            *self = self.rebuilt(value, expires_at);
        }
    }

    /// The memory of the element, excluding its bucket.
    pub(crate) fn allocated_bytes(&self) -> usize {
        size_class(self.shape().size())
    }

    fn at(&self) -> *mut u8 {
        assert!(self.0 != 0, "the bucket holds an element");
        ptr::with_exposed_provenance_mut((self.0 & ADDRESS_MASK & !EXPIRING) as usize)
    }

    fn length_at(&self, offset: usize) -> usize {
        // SAFETY: a length starts here: one initialised byte, and four more if that is `LONG`.
        unsafe {
            let at = self.at().add(offset);
            match at.read() {
                LONG => at.add(1).cast::<u32>().read_unaligned() as usize,
                len => usize::from(len),
            }
        }
    }

    fn shape(&self) -> Shape {
        let key_len = self.length_at(0);
        let value_len = self.length_at(length_bytes(key_len));
        Shape {
            key_at: length_bytes(key_len) + length_bytes(value_len),
            key_len,
            value_len,
            is_expiring: self.is_expiring(),
        }
    }

    fn bytes(&self, at: usize, len: usize) -> &[u8] {
        // SAFETY: the caller names the range of the key, value or expiry, which lie in the allocation, are
        // initialised, and do not change while the member is borrowed.
        unsafe { slice::from_raw_parts(self.at().add(at), len) }
    }
}

impl Bucket for Member {
    tagged_word!();

    fn key(&self) -> &[u8] {
        let shape = self.shape();
        self.bytes(shape.key_at, shape.key_len)
    }
}

impl Clone for Member {
    fn clone(&self) -> Member {
        if self.is_empty() {
            return Member::EMPTY;
        }
        self.rebuilt(self.value(), self.expires_at())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if self.is_empty() {
            return;
        }
        let layout = layout(self.shape().size());
        // SAFETY: the member owns the allocation, which was made with this layout: in-place changes keep the size class.
        unsafe { dealloc(self.at(), layout) };
    }
}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(size_class(size), 2)
        .expect("an element is far smaller than the address space")
}

/// Writes a length, and returns its encoded size.
///
/// # Safety
/// `at` must be valid for writes of `length_bytes(len)` bytes.
unsafe fn write_length(at: *mut u8, len: usize) -> usize {
    match u8::try_from(len) {
        Ok(short) if short != LONG => {
            // SAFETY: the caller guarantees one writable byte.
            unsafe { at.write(short) };
        }
        _ => {
            let long = u32::try_from(len).expect("elements are shorter than 4 GiB");
            // SAFETY: the caller guarantees five writable bytes.
            unsafe {
                at.write(LONG);
                at.add(1).cast::<u32>().write_unaligned(long);
            }
        }
    }
    length_bytes(len)
}

impl Defrag for Member {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        if walk.picks(self.at(), self.allocated_bytes()) {
            *self = self.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_of_any_length_are_kept_and_changed() {
        let lengths = [0, 1, 13, 200, 254, 255, 256, 300, 70_000];
        for key_len in lengths {
            let key = vec![b'k'; key_len];
            for old in lengths {
                for new in lengths {
                    let mut member = Member::new(&key, &vec![1; old], None);
                    member.set_tag(0xabcd);
                    let copy = member.clone();
                    member.set_value(&vec![2; new], None);
                    assert_eq!((member.key(), member.tag()), (key.as_slice(), 0xabcd));
                    assert_eq!(member.value(), vec![2; new]);
                    assert_eq!((copy.key(), copy.value()), (key.as_slice(), &*vec![1; old]));
                    assert_eq!(copy.tag(), 0xabcd);
                }
            }
        }
        assert!([Member::EMPTY].to_vec()[0].is_empty());
    }

    #[test]
    fn a_short_member_takes_two_bytes_beside_itself() {
        assert_eq!(Member::new(&[b'x'; 14], b"", None).allocated_bytes(), 16);
        assert_eq!(
            Member::new(&[b'x'; 14], &[b'y'; 16], None).allocated_bytes(),
            32
        );
    }
}
