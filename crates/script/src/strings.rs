//! The strings of a heap.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::store::Store;
use crate::value::StringRef;

/// Comparing two strings costs a step per so many bytes, unless they are the same object.
const COMPARED_PER_STEP: usize = 64;

/// Bytes that never change.
#[derive(Clone, Debug)]
pub(crate) struct Text {
    pub(crate) bytes: Rc<[u8]>,
    /// Computed when it is first asked for; 0 until then.
    hash: Cell<u32>,
}

impl Default for Text {
    fn default() -> Text {
        Text::new(Rc::default())
    }
}

impl Text {
    pub(crate) fn new(bytes: Rc<[u8]>) -> Text {
        Text {
            bytes,
            hash: Cell::new(0),
        }
    }

    #[cold]
    #[inline(never)]
    fn compute_hash(&self) -> u32 {
        self.hash.set(hash(&self.bytes));
        self.hash.get()
    }
}

/// All strings; equal ones may stand there several times.
#[derive(Debug, Default)]
pub(crate) struct Strings {
    pub(crate) store: Store<Text>,
    /// Work that was done and is to be paid for, in steps.
    owed: Cell<u64>,
}

impl Strings {
    /// Notes work. Keys whose hashes are alike count: a script can make many.
    #[inline]
    pub(crate) fn owe(&self, steps: u64) {
        self.owed.set(self.owed.get().saturating_add(steps));
    }

    #[inline]
    pub(crate) fn owed(&self) -> u64 {
        self.owed.get()
    }

    /// Doubles the work that was noted since [`Strings::owed`] returned `before`.
    #[inline]
    pub(crate) fn owe_again(&self, before: u64) {
        self.owe(self.owed() - before);
    }

    /// Cancels the work that was noted since [`Strings::owed`] returned `before`, for a caller that starts over.
    #[inline]
    pub(crate) fn rewind(&self, before: u64) {
        self.owed.set(before);
    }

    pub(crate) fn take_owed(&self) -> u64 {
        self.owed.take()
    }

    #[inline]
    pub(crate) fn bytes(&self, string: StringRef) -> &[u8] {
        &self.store[string.0].bytes
    }

    /// The bytes, to be held while the heap changes.
    pub(crate) fn shared(&self, string: StringRef) -> Rc<[u8]> {
        Rc::clone(&self.store[string.0].bytes)
    }

    #[inline]
    pub(crate) fn equal(&self, one: StringRef, other: StringRef) -> bool {
        one == other || self.equal_bytes(one, other)
    }

    #[inline(never)]
    fn equal_bytes(&self, one: StringRef, other: StringRef) -> bool {
        let (first, second) = (self.bytes(one), self.bytes(other));
        if first.len() != second.len() {
            return false;
        }
        self.owe((first.len() / COMPARED_PER_STEP) as u64);
        first == second
    }

    /// The hash by which Redis's Lua lays out its tables, so that `pairs` walks them in the same order.
    #[inline]
    pub(crate) fn hash(&self, string: StringRef) -> u32 {
        let text = &self.store[string.0];
        match text.hash.get() {
            0 => text.compute_hash(),
            hash => hash,
        }
    }
}

/// One object for each short string that outlives scripts, so that looking up a constant rarely compares bytes.
///
/// Scripts cannot observe this: comparing short strings is free, and strings that outlive scripts are not counted.
#[derive(Debug, Default)]
pub(crate) struct Interned(BTreeMap<Rc<[u8]>, StringRef>);

impl Interned {
    /// The first equal string that was passed here, or a long string itself.
    pub(crate) fn intern(&mut self, strings: &Strings, string: StringRef) -> StringRef {
        match strings.bytes(string).len() < COMPARED_PER_STEP {
            true => *self.0.entry(strings.shared(string)).or_insert(string),
            false => string,
        }
    }
}

/// The hash of a string's bytes.
#[inline(always)]
pub(crate) fn hash(bytes: &[u8]) -> u32 {
    bytes.iter().rev().fold(bytes.len() as u32, |hash, byte| {
        let mixed = (hash << 5)
            .wrapping_add(hash >> 2)
            .wrapping_add(u32::from(*byte));
        hash ^ mixed
    })
}
