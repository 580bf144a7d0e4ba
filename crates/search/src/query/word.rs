//! Whether a term or a tag matches a [`Word`]. Nothing here recurses.

use super::Word;
use crate::text::metaphone;

/// The largest distance of a fuzzy term, `%%%foo%%%`.
pub const FUZZY_DISTANCE_MAX: u8 = 3;

impl Word {
    /// Whether a term matches. `stem` is its stem, or empty in a field that does not stem.
    pub fn matches(&self, term: &[u8], stem: &[u8]) -> bool {
        match self {
            Word::Exact(word) => term == word,
            Word::Stemmed(word, wanted) => term == word || !stem.is_empty() && stem == wanted,
            Word::Sound(code) => metaphone::of_token(term).as_ref() == Some(code),
            Word::Prefix(part) => term.starts_with(part),
            Word::Suffix(part) => term.ends_with(part),
            Word::Infix(part) => part.is_empty() || term.windows(part.len()).any(|at| at == part),
            Word::Pattern(pattern) => matches_pattern(pattern, term),
            Word::Fuzzy(word, distance) => is_within(word, term, *distance),
        }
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
            Word::Fuzzy(word, distance) => usize::from(*distance) * (20 + word.len()),
            Word::Sound(_) => 20 + term.len(),
            _ => 0,
        };
        1 + steps as u64
    }
}

/// The first character, and the rest. A byte that starts no UTF-8 sequence is a character.
fn split_character(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let (first, rest) = text.split_first()?;
    let announced = (first.leading_ones() as usize).saturating_sub(1);
    let following = rest.iter().take(announced);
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

/// Ukkonen's algorithm: for each number of edits, the least that is left of both texts on each diagonal of the distance matrix.
fn is_within(word: &[u8], term: &[u8], distance: u8) -> bool {
    type Rests<'t> = Option<(&'t [u8], &'t [u8])>;
    const MIDDLE: usize = FUZZY_DISTANCE_MAX as usize + 1;
    let distance = usize::from(distance.min(FUZZY_DISTANCE_MAX));
    if word.len().abs_diff(term.len()) > 8 * distance {
        return false;
    }
    let skip = |text| split_character(text).map(|(_, rest)| rest);
    let mut diagonals: [Rests<'_>; 2 * MIDDLE + 1] = Default::default();
    diagonals[MIDDLE] = Some((word, term));
    for edits in 0..=distance {
        let before = diagonals;
        for at in MIDDLE - edits..=MIDDLE + edits {
            let edited = [
                before[at],
                before[at]
                    .filter(|_| edits > 0)
                    .and_then(|(left, right)| Some((skip(left)?, skip(right)?))),
                before[at - 1].and_then(|(left, right)| Some((left, skip(right)?))),
                before[at + 1].and_then(|(left, right)| Some((skip(left)?, right))),
            ];
            let furthest = edited
                .into_iter()
                .flatten()
                .min_by_key(|rests| rests.0.len());
            let Some((mut left, mut right)) = furthest else {
                continue;
            };
            while let Some((one, other)) = split_character(left).zip(split_character(right)) {
                if one.0 != other.0 {
                    break;
                }
                (left, right) = (one.1, other.1);
            }
            if left.is_empty() && right.is_empty() {
                return true;
            }
            diagonals[at] = Some((left, right));
        }
    }
    false
}
