//! The text of a term. Most are short and lie inline, so that a dictionary is searched and scanned without a cache miss for each term.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

use super::shared_bytes;

pub(super) const INLINE_BYTES: usize = 22;

/// It sorts like its bytes.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum TermText {
    /// The length, and the bytes followed by zeros.
    Inline(u8, [u8; INLINE_BYTES]),
    /// It is too long to be inline.
    Shared(Arc<[u8]>),
}

const _: () = assert!(size_of::<TermText>() == INLINE_BYTES + 2);

impl TermText {
    pub(super) fn new(text: &[u8]) -> TermText {
        TermText::inline(text).unwrap_or_else(|| TermText::Shared(text.into()))
    }

    /// `None` if it would need an allocation.
    pub(super) fn inline(text: &[u8]) -> Option<TermText> {
        let mut bytes = [0; INLINE_BYTES];
        bytes.get_mut(..text.len())?.copy_from_slice(text);
        Some(TermText::Inline(text.len() as u8, bytes))
    }

    /// The memory of its allocation, which its clones share.
    pub(super) fn allocated_bytes(&self) -> usize {
        match self {
            TermText::Inline(..) => 0,
            TermText::Shared(text) => shared_bytes(text),
        }
    }
}

impl Default for TermText {
    fn default() -> TermText {
        TermText::Inline(0, [0; INLINE_BYTES])
    }
}

impl Deref for TermText {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            TermText::Inline(length, bytes) => &bytes[..usize::from(*length)],
            TermText::Shared(text) => text,
        }
    }
}

impl Borrow<[u8]> for TermText {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Ord for TermText {
    #[inline]
    fn cmp(&self, other: &TermText) -> Ordering {
        let head = |bytes: &[u8; INLINE_BYTES]| u64::from_be_bytes(bytes.as_chunks().0[0]);
        match (self, other) {
            (TermText::Inline(_, one), TermText::Inline(_, other)) if head(one) != head(other) => {
                head(one).cmp(&head(other))
            }
            _ => self[..].cmp(&other[..]),
        }
    }
}

impl PartialOrd for TermText {
    fn partial_cmp(&self, other: &TermText) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use base::Rng;

    use super::*;

    #[test]
    fn texts_sort_like_their_bytes() {
        let mut rng = Rng::new(1);
        let mut text =
            || Vec::from_iter((0..rng.index(30)).map(|_| *rng.pick(b"\0\0\0\0\0\0a\xff")));
        for _ in 0..5000 {
            let (one, other) = (text(), text());
            assert_eq!(TermText::new(&one)[..], one);
            assert_eq!(
                TermText::new(&one).cmp(&TermText::new(&other)),
                one.cmp(&other)
            );
        }
    }
}
