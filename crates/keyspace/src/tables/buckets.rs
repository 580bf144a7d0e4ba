//! Hash table buckets, and the bucket arrays that are either owned or shared copy-on-write.

use std::ops::Deref;
use std::sync::Arc;

use base::defrag::Walk;

use crate::allocation::size_class;

/// A hash table bucket: either empty, or an item with a key and a tag of 16 bits of the key's hash.
pub(crate) trait Bucket: Sized {
    /// The empty bucket.
    const EMPTY: Self;

    fn is_empty(&self) -> bool;

    /// The 16 hash bits stored in the bucket.
    fn tag(&self) -> u16;

    /// Sets the tag of an occupied bucket.
    fn set_tag(&mut self, tag: u16);

    /// The key of an occupied bucket.
    fn key(&self) -> &[u8];

    /// Prefetches the first cache lines of the item.
    fn prefetch(&self);
}

pub(crate) const ADDRESS_BITS: u32 = 48;
pub(crate) const ADDRESS_MASK: u64 = (1 << ADDRESS_BITS) - 1;

/// Implements [`Bucket`], except `key`, for a newtype of a `u64` with a tag in the high 16 bits and an address in the low 48. It is a
/// macro so that the `u64` can stay private to the type's module, whose unsafe code relies on the address. The generated code never
/// changes the address.
macro_rules! tagged_word {
    () => {
        const EMPTY: Self = Self(0);

        #[inline]
        fn is_empty(&self) -> bool {
            self.0 == 0
        }

        #[inline]
        fn tag(&self) -> u16 {
            (self.0 >> $crate::tables::buckets::ADDRESS_BITS) as u16
        }

        fn set_tag(&mut self, tag: u16) {
            debug_assert!(!self.is_empty());
            self.0 =
                u64::from(tag) << $crate::tables::buckets::ADDRESS_BITS | self.0 & ADDRESS_MASK;
        }

        #[inline]
        fn prefetch(&self) {
            $crate::tables::prefetch::prefetch_two_lines(self.0 & ADDRESS_MASK);
        }
    };
}

pub(crate) use tagged_word;

/// An array of buckets.
pub(crate) trait Buckets: Default + Deref<Target = [Self::Item]> {
    type Item: Bucket;

    fn of(items: Vec<Self::Item>) -> Self;

    /// The buckets for modification. A shared array is copied first.
    fn own(&mut self) -> &mut [Self::Item];

    fn into_items(self) -> Vec<Self::Item>;

    /// The memory of the array, without its items.
    fn bytes(&self) -> usize;

    /// Moves the array to a new allocation if the defragmentation `walk` picks it. Returns the buckets, or an empty slice if they are
    /// shared.
    fn offer(&mut self, walk: &mut Walk<'_>) -> &mut [Self::Item];
}

/// A bucket array with a single owner.
impl<T: Bucket> Buckets for Box<[T]> {
    type Item = T;

    fn of(items: Vec<T>) -> Box<[T]> {
        items.into_boxed_slice()
    }

    fn own(&mut self) -> &mut [T] {
        self
    }

    fn into_items(self) -> Vec<T> {
        self.into_vec()
    }

    fn offer(&mut self, walk: &mut Walk<'_>) -> &mut [T] {
        if walk.picks(self.as_ptr(), self.bytes()) {
            *self = take_all(self);
        }
        self
    }

    fn bytes(&self) -> usize {
        size_class(size_of_val::<[T]>(self))
    }
}

/// A copy-on-write bucket array that a snapshot or a copy may share. A clone increments a reference count.
pub(crate) struct Shared<T>(Option<Arc<[T]>>);

/// The two counters of an `Arc`.
const COUNTERS_BYTES: usize = 16;

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Shared<T> {
        Shared(self.0.clone())
    }
}

impl<T> Default for Shared<T> {
    fn default() -> Shared<T> {
        Shared(None)
    }
}

impl<T> Deref for Shared<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl<T: Bucket + Clone> Buckets for Shared<T> {
    type Item = T;

    fn of(items: Vec<T>) -> Shared<T> {
        Shared((!items.is_empty()).then(|| Arc::from(items)))
    }

    fn own(&mut self) -> &mut [T] {
        self.0.as_mut().map(Arc::make_mut).unwrap_or_default()
    }

    fn into_items(mut self) -> Vec<T> {
        take_all(self.own())
    }

    fn offer(&mut self, walk: &mut Walk<'_>) -> &mut [T] {
        (self.0.as_mut())
            .and_then(|it| walk.unique(it, take_all))
            .unwrap_or_default()
    }

    fn bytes(&self) -> usize {
        match &self.0 {
            Some(items) => size_class(COUNTERS_BYTES + size_of_val::<[T]>(items)),
            None => 0,
        }
    }
}

fn take_all<T: Bucket, C: FromIterator<T>>(items: &mut [T]) -> C {
    items
        .iter_mut()
        .map(|item| std::mem::replace(item, T::EMPTY))
        .collect()
}
