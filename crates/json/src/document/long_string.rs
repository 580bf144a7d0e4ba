//! Long strings, which know their length and grow in place.

use std::sync::Arc;

use base::defrag::{Defrag, Walk};

use crate::text;

/// A string with a longer text is a [`LongString`].
pub(super) const LONG_BYTES: usize = 4096;

#[derive(Default)]
pub(crate) struct LongString {
    /// Canonical, with its quotes.
    pub(crate) text: String,
    /// The length without quotes and escapes.
    pub(super) len: usize,
}

impl LongString {
    pub(super) fn new(text: &str) -> LongString {
        LongString {
            text: text.into(),
            len: text::string_len(text),
        }
    }

    /// Appends the string that has this canonical text. A shared string is copied first.
    pub(super) fn append(string: &mut Arc<LongString>, suffix: &str) {
        let needed_bytes = string.text.len() + suffix.len() - 2;
        // `Size::memory_bytes` counts an eighth more than the text, of which the allocator's rounding takes a part.
        let capacity = needed_bytes + needed_bytes / 16;
        if Arc::get_mut(string).is_none() {
            *string = Arc::new(string.copy(capacity));
        }
        let LongString { text, len } = Arc::get_mut(string).expect("it is not shared");
        if needed_bytes > text.capacity() {
            text.reserve_exact(capacity - text.len());
        }
        text.pop();
        text.push_str(&suffix[1..]);
        *len += text::string_len(suffix);
    }

    fn copy(&self, capacity: usize) -> LongString {
        LongString {
            text: String::with_capacity(capacity) + &self.text,
            len: self.len,
        }
    }
}

impl Defrag for LongString {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        if walk.picks(self.text.as_ptr(), self.text.capacity()) {
            *self = self.copy(self.text.capacity());
        }
    }
}
