//! What a table keeps: things with a key, in places that one owner has or several share.

use std::ops::Deref;
use std::sync::Arc;

use base::defrag::Walk;

use crate::memory::size_class;

/// A place of a table: nothing, or something with a key, and 16 bits of that key's hash.
pub(crate) trait Placed: Sized {
    /// Nothing.
    const EMPTY: Self;

    fn is_empty(&self) -> bool;

    /// The bits of the hash.
    fn tag(&self) -> u16;

    /// Changes the bits of one that is not empty.
    fn set_tag(&mut self, tag: u16);

    /// The key of one that is not empty.
    fn key(&self) -> &[u8];

    /// Asks for the memory of what the place owns, as far as something small reaches.
    fn prefetch(&self);
}

pub(crate) const ADDRESS_BITS: u32 = 48;
pub(crate) const ADDRESS_MASK: u64 = (1 << ADDRESS_BITS) - 1;

/// Implements all of [`Placed`] but the key, for a `u64` with the tag above an address. It is a macro so that the word stays
/// private to the module whose unsafe code relies on it. It never changes the address.
macro_rules! tagged_word {
    () => {
        const EMPTY: Self = Self(0);

        fn is_empty(&self) -> bool {
            self.0 == 0
        }

        fn tag(&self) -> u16 {
            (self.0 >> $crate::tables::places::ADDRESS_BITS) as u16
        }

        fn set_tag(&mut self, tag: u16) {
            debug_assert!(!self.is_empty());
            self.0 = u64::from(tag) << $crate::tables::places::ADDRESS_BITS | self.0 & ADDRESS_MASK;
        }

        #[inline]
        fn prefetch(&self) {
            $crate::tables::prefetch::prefetch_two_lines(self.0 & ADDRESS_MASK);
        }
    };
}

pub(crate) use tagged_word;

/// A run of places.
pub(crate) trait Places: Default + Deref<Target = [Self::Item]> {
    type Item: Placed;

    fn of(items: Vec<Self::Item>) -> Self;

    /// The places for change; what others share is copied first.
    fn own(&mut self) -> &mut [Self::Item];

    fn into_items(self) -> Vec<Self::Item>;

    /// The memory of the places themselves.
    fn bytes(&self) -> usize;

    /// Offers their allocation to a walk. Returns the places, or none if they are shared.
    fn offer(&mut self, walk: &mut Walk<'_>) -> &mut [Self::Item];
}

/// Places of one owner.
impl<T: Placed> Places for Box<[T]> {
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

/// Places that a snapshot or a copy may share: cloning them is counting one more owner, and the
/// first change after that copies them.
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

impl<T: Placed + Clone> Places for Shared<T> {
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

fn take_all<T: Placed, C: FromIterator<T>>(items: &mut [T]) -> C {
    items
        .iter_mut()
        .map(|item| std::mem::replace(item, T::EMPTY))
        .collect()
}
