//! Whether a term or a tag matches a [`Word`]. Nothing here recurses.

use super::Word;
use super::fuzzy::is_within;
use crate::text::metaphone;

impl Word {
    /// Whether a term matches. `stem` is its stem, or empty in a field that does not stem.
    pub fn matches(&self, term: &[u8], stem: &[u8]) -> bool {
        match self {
            Word::Exact(word) => term == word,
            Word::Stemmed(word, wanted) => term == word || !stem.is_empty() && stem == wanted,
            Word::Sound(code) => metaphone::of_token(term).as_ref() == Some(code),
            Word::Prefix(part) => term.starts_with(part),
            Word::Suffix(part) => term.ends_with(part),
            Word::Infix(part) => {
                part.is_empty()
                    || (term.windows(part.len())).any(|at| at[0] == part[0] && at == part)
            }
            Word::Pattern(pattern) => matches_pattern(pattern, term),
            Word::Fuzzy(word, distance) => is_within(word, term, *distance, |_, _| {}),
        }
    }

    /// Whether a term matches without a stem. It may set `bound` to a text: no term matches from this one until before that.
    pub(crate) fn matches_or_skips(&self, term: &[u8], bound: &mut Vec<u8>) -> bool {
        let Word::Fuzzy(word, distance) = self else {
            return self.matches(term, &[]);
        };
        is_within(word, term, *distance, |start, end| {
            start.clone_into(bound);
            bound.extend_from_slice(end);
        })
    }

    /// The bytes with which every matching term starts.
    pub fn prefix(&self) -> &[u8] {
        match self {
            Word::Exact(word) | Word::Prefix(word) => word,
            Word::Pattern(pattern) => pattern
                .split(|byte| b"*?\\".contains(byte))
                .next()
                .unwrap_or_default(),
            Word::Stemmed(..)
            | Word::Sound(_)
            | Word::Suffix(_)
            | Word::Infix(_)
            | Word::Fuzzy(..) => &[],
        }
    }

    /// About the most steps of [`Work`](crate::Work) that [`Word::matches`] takes for a term.
    pub fn steps(&self, term: &[u8]) -> u64 {
        let steps = match self {
            Word::Infix(part) => term.len().saturating_mul(4 + part.len()) / 8,
            Word::Pattern(part) => term.len().saturating_mul(part.len()) / 2,
            Word::Fuzzy(word, _) => 8 + 2 * term.len().min(word.len()),
            Word::Sound(_) => 20 + term.len(),
            _ => 0,
        };
        1 + steps as u64
    }
}

/// The length of a character that starts with this byte, unless it is truncated.
pub(super) fn announced_bytes(first: u8) -> usize {
    (first.leading_ones() as usize).max(1)
}

/// The first character, and the rest. A byte that starts no UTF-8 sequence is a character.
pub(super) fn split_character(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let (first, rest) = text.split_first()?;
    let following = rest.iter().take(announced_bytes(*first) - 1);
    Some(text.split_at(1 + following.take_while(|byte| *byte & 0xc0 == 0x80).count()))
}

/// Only the last `*` is ever retried, so the time is at most the product of the lengths.
fn matches_pattern(mut pattern: &[u8], mut term: &[u8]) -> bool {
    let mut retry = None;
    loop {
        let next = match pattern {
            [b'*'] => return true,
            [b'*', rest @ ..] => {
                retry = Some((rest, term));
                Some((rest, term))
            }
            [b'?', rest @ ..] => split_character(term).map(|(_, after)| (rest, after)),
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                term.strip_prefix(&[*byte]).map(|after| (rest, after))
            }
            [] if term.is_empty() => return true,
            [] => None,
        };
        let next = next.or_else(|| {
            let (rest, start) = retry?;
            retry = Some((rest, split_character(start)?.1));
            retry
        });
        match next {
            Some(next) => (pattern, term) = next,
            None => return false,
        }
    }
}
