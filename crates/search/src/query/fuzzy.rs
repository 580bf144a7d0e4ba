//! A Levenshtein automaton, which reads a term character by character.
//!
//! Its state is one row of the matrix of edit distances, cut to the diagonals that can be within [`FUZZY_DISTANCE_MAX`]. Once all of the
//! row is beyond the distance, no term with that beginning matches. So a walk of a sorted dictionary can skip most of it.

use super::word::{announced_bytes, split_character};

/// The largest distance of a fuzzy term, `%%%foo%%%`.
pub const FUZZY_DISTANCE_MAX: u8 = 3;

const MIDDLE: usize = FUZZY_DISTANCE_MAX as usize;
const WIDTH: usize = 2 * MIDDLE + 1;
/// Stands for any number of edits that is too large.
const FAR: u8 = FUZZY_DISTANCE_MAX + 1;

/// The bytes of a character from the highest on, then zeros. Characters sort like their bytes.
type Character = u64;

/// Before and after the word. No character has these bytes.
const OUTSIDE: Character = u64::MAX;

fn pack(bytes: &[u8]) -> Character {
    let each = bytes.iter().zip((0..8).rev());
    each.fold(0, |all, (byte, at)| all | u64::from(*byte) << (8 * at))
}

struct Automaton<'w> {
    /// The edits between what was read and each of some beginnings of the word. The one in the middle is as long as what was read.
    edits: [u8; WIDTH],
    /// The character after each of these beginnings.
    following: [Character; WIDTH],
    /// The word after those characters.
    rest: &'w [u8],
    /// How far those characters reach beyond the word.
    overhang: usize,
}

impl<'w> Automaton<'w> {
    fn new(word: &'w [u8]) -> Automaton<'w> {
        let mut automaton = Automaton {
            edits: std::array::from_fn(|at| at.checked_sub(MIDDLE).map_or(FAR, |it| it as u8)),
            following: [OUTSIDE; WIDTH],
            rest: word,
            overhang: 0,
        };
        (MIDDLE..WIDTH).for_each(|_| automaton.shift());
        automaton
    }

    fn shift(&mut self) {
        let next = split_character(self.rest);
        self.following.copy_within(1.., 0);
        self.following[WIDTH - 1] = next.map_or(OUTSIDE, |it| pack(it.0));
        self.rest = next.map_or(&[], |it| it.1);
        self.overhang += usize::from(next.is_none());
    }

    /// Reads a character, unless no term that goes on with it is within the distance.
    fn read(&mut self, character: Character, distance: u8) -> bool {
        let mut left = FAR;
        let edits: [u8; WIDTH] = std::array::from_fn(|at| {
            let replaced = self.edits[at] + u8::from(self.following[at] != character);
            let above = self.edits.get(at + 1).copied().unwrap_or(FAR);
            left = replaced.min(left.min(above) + 1).min(FAR);
            left
        });
        let is_alive = edits.iter().any(|it| *it <= distance);
        if is_alive {
            self.edits = edits;
            self.shift();
        }
        is_alive
    }

    /// Whether what was read is within the distance of the whole word.
    fn accepts(&self, distance: u8) -> bool {
        (1..=WIDTH).contains(&self.overhang) && self.edits[WIDTH - self.overhang] <= distance
    }

    /// After it has refused a character: the least one that it would read, and with which a later term can go on.
    /// A truncated character sorts before the complete one, but the terms with it may not.
    fn least_after(&self, refused: &[u8], distance: u8) -> Option<Character> {
        (self.following.into_iter().zip(self.edits))
            .filter(|&(it, edits)| edits <= distance && it != OUTSIDE)
            .map(|(it, _)| it)
            .filter(|it| *it > pack(refused) || refused.starts_with(unpack(&it.to_be_bytes())))
            .min()
    }
}

/// The bytes of a character, given those of its [`Character`].
fn unpack(bytes: &[u8; 8]) -> &[u8] {
    &bytes[..1 + bytes[1..].iter().take_while(|it| **it != 0).count()]
}

/// Whether a term is within a distance of a word. If it is not, `skip_to` may be called with the two parts of a text.
/// No term matches from this one until before that text.
pub(super) fn is_within(
    word: &[u8],
    term: &[u8],
    distance: u8,
    skip_to: impl FnOnce(&[u8], &[u8]),
) -> bool {
    let distance = distance.min(FUZZY_DISTANCE_MAX);
    let (mut automaton, mut rest, mut last) = (Automaton::new(word), term, &[][..]);
    while let Some((character, after)) = split_character(rest) {
        if automaton.read(pack(character), distance) {
            (last, rest) = (character, after);
            continue;
        }
        // Another term can begin with the same bytes and yet other characters, if the last character is truncated.
        let is_complete = (last.first()).is_some_and(|it| announced_bytes(*it) == last.len());
        let read = &term[..term.len() - rest.len()];
        if let Some((end, before)) = read.split_last().filter(|_| is_complete) {
            match automaton.least_after(character, distance) {
                Some(next) => skip_to(read, unpack(&next.to_be_bytes())),
                // A complete character ends with a byte below 0xc0.
                None => skip_to(before, &[end + 1]),
            }
        }
        return false;
    }
    automaton.accepts(distance)
}

#[cfg(test)]
mod tests {
    use base::Rng;

    use super::*;

    fn characters(mut text: &[u8]) -> Vec<&[u8]> {
        let next = || split_character(text).inspect(|it| text = it.1);
        std::iter::from_fn(next).map(|it| it.0).collect()
    }

    fn edits(word: &[u8], term: &[u8]) -> usize {
        let word = characters(word);
        let mut row = Vec::from_iter(0..=word.len());
        for character in characters(term) {
            let above = row.clone();
            row[0] += 1;
            for (at, own) in word.iter().enumerate() {
                let replaced = above[at] + usize::from(*own != character);
                row[at + 1] = replaced.min(above[at + 1] + 1).min(row[at] + 1);
            }
        }
        row[word.len()]
    }

    #[test]
    fn no_skipped_term_matches_also_if_it_is_not_utf8() {
        let (mut rng, mut skipped) = (Rng::new(1), 0);
        for alphabet in [&b"abc"[..], b"a\xc3\xa4\xa5", b"\0z\xe2\x82\xbf\xff"] {
            let mut text = || Vec::from_iter((0..rng.index(11)).map(|_| *rng.pick(alphabet)));
            let mut terms = Vec::from_iter((0..600).map(|_| text()));
            terms.sort();
            for distance in (1..=FUZZY_DISTANCE_MAX).cycle().take(60) {
                let (word, mut bound) = (text(), Vec::new());
                for term in &terms {
                    let (expected, is_skipped) =
                        (edits(&word, term) <= distance.into(), *term < bound);
                    let skip_to = |one: &[u8], other: &[u8]| {
                        bound = [one, other].concat().max(bound.clone());
                    };
                    let found = is_within(&word, term, distance, skip_to);
                    assert_eq!(found, expected, "{word:?} {term:?} {distance}");
                    assert!(!(found && is_skipped), "{word:?} {term:?} {distance}");
                    skipped += usize::from(is_skipped);
                }
            }
        }
        assert!(skipped > 10_000, "{skipped}");
    }
}
