//! Lua's patterns: characters and classes, repeated or not, with captures.
//!
//! A pattern can be made that tries almost forever, so every try is a step that counts.

use crate::error::Error;
use crate::machine::Machine;
use crate::reserve::Reserve;

/// A pattern has no more captures.
const MAX_CAPTURES: usize = 32;
/// Items that may match in several ways lie in each other to this depth at the most.
const MAX_DEPTH: usize = 200;

/// A part of the text that a pattern has captured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    /// It has begun there and not ended.
    Open(usize),
    /// From the first place up to the second one.
    Text(usize, usize),
    /// A place by itself, as `()` captures it.
    Place(usize),
}

/// Tries a pattern on a text.
pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    pub(super) captures: Vec<Capture>,
    /// How many steps were taken, and may be.
    pub(super) steps: u64,
    limit: u64,
    /// A copy of the script's, from which `limit` rises.
    reserve: Reserve,
    depth: usize,
}

type Found = Result<Option<usize>, Error>;

impl<'a> Matcher<'a> {
    /// One that may take all the steps that the script has left.
    pub(super) fn of_script(text: &'a [u8], pattern: &'a [u8], machine: &Machine) -> Matcher<'a> {
        Matcher {
            reserve: machine.reserve.clone(),
            ..Matcher::new(text, pattern, machine.fuel)
        }
    }

    fn new(text: &'a [u8], pattern: &'a [u8], limit: u64) -> Matcher<'a> {
        Matcher {
            text,
            pattern,
            captures: Vec::new(),
            steps: 0,
            limit,
            reserve: Reserve::default(),
            depth: 0,
        }
    }

    /// The end of the match that begins at a place, if there is one. What it took counts, whatever it came to.
    pub(super) fn match_at(&mut self, start: usize) -> Found {
        self.captures.clear();
        self.depth = 0;
        self.matches(start, 0)
    }

    fn step(&mut self) -> Result<(), Error> {
        self.steps += 1;
        if self.steps > self.limit {
            self.limit += self.reserve.draw(self.steps - self.limit);
        }
        match self.steps > self.limit {
            true => Err(Error::time()),
            false => Ok(()),
        }
    }

    /// [`Matcher::go`], one level deeper.
    fn matches(&mut self, at: usize, item: usize) -> Found {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(Error::text("pattern too complex"));
        }
        let found = self.go(at, item);
        self.depth -= 1;
        found
    }

    /// Matches the pattern from an item on with the text from a place on.
    fn go(&mut self, mut at: usize, mut item: usize) -> Found {
        loop {
            self.step()?;
            let Some(first) = self.pattern.get(item) else {
                return Ok(Some(at));
            };
            match (first, self.pattern.get(item + 1)) {
                (b'(', Some(b')')) => return self.capture(Capture::Place(at), at, item + 2),
                (b'(', _) => return self.capture(Capture::Open(at), at, item + 1),
                (b')', _) => return self.end_capture(at, item + 1),
                (b'$', None) => return Ok((at == self.text.len()).then_some(at)),
                (b'%', Some(b'b')) => {
                    let Some(end) = self.balanced(at, item + 2)? else {
                        return Ok(None);
                    };
                    (at, item) = (end, item + 4);
                    continue;
                }
                (b'%', Some(b'f')) => {
                    item += 2;
                    if self.pattern.get(item) != Some(&b'[') {
                        return Err(Error::text("missing '[' after '%f' in pattern"));
                    }
                    let end = self.item_end(item)?;
                    let before = at.checked_sub(1).map_or(0, |before| self.text[before]);
                    let after = self.text.get(at).copied().unwrap_or(0);
                    let set = &self.pattern[item..end];
                    self.steps += set.len() as u64 / 4;
                    if in_set(before, set) || !in_set(after, set) {
                        return Ok(None);
                    }
                    item = end;
                    continue;
                }
                (b'%', Some(digit @ b'0'..=b'9')) => {
                    let Some(end) = self.same_again(at, *digit)? else {
                        return Ok(None);
                    };
                    (at, item) = (end, item + 2);
                    continue;
                }
                _ => {}
            }
            let end = self.item_end(item)?;
            self.steps += (end - item) as u64 / 8;
            match self.pattern.get(end) {
                Some(b'?') => {
                    if self.fits(at, item, end)
                        && let Some(found) = self.matches(at + 1, end + 1)?
                    {
                        return Ok(Some(found));
                    }
                    item = end + 1;
                }
                Some(b'*') => return self.most(at, item, end, 0),
                Some(b'+') => return self.most(at, item, end, 1),
                Some(b'-') => return self.fewest(at, item, end),
                _ if self.fits(at, item, end) => (at, item) = (at + 1, end),
                _ => return Ok(None),
            }
        }
    }

    /// Where the item that begins there ends, without what says how often.
    fn item_end(&self, item: usize) -> Result<usize, Error> {
        match self.pattern[item] {
            b'%' if item + 1 == self.pattern.len() => {
                Err(Error::text("malformed pattern (ends with '%')"))
            }
            b'%' => Ok(item + 2),
            b'[' => {
                let mut at = item + 1;
                if self.pattern.get(at) == Some(&b'^') {
                    at += 1;
                }
                // The first one belongs to the set even if it is a bracket.
                loop {
                    let byte = self.pattern.get(at);
                    at += 1 + usize::from(byte == Some(&b'%'));
                    if at >= self.pattern.len() {
                        return Err(Error::text("malformed pattern (missing ']')"));
                    }
                    if self.pattern[at] == b']' {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(item + 1),
        }
    }

    fn fits(&mut self, at: usize, item: usize, end: usize) -> bool {
        // A set may be long.
        self.steps += (end - item) as u64 / 8;
        let Some(byte) = self.text.get(at).copied() else {
            return false;
        };
        match self.pattern[item] {
            b'.' => true,
            b'%' => in_class(byte, self.pattern[item + 1]),
            b'[' => in_set(byte, &self.pattern[item..end]),
            literal => literal == byte,
        }
    }

    /// As often as it fits, then ever less often.
    fn most(&mut self, at: usize, item: usize, end: usize, least: usize) -> Found {
        let mut count = 0;
        while self.fits(at + count, item, end) {
            self.step()?;
            count += 1;
        }
        while count >= least {
            if let Some(found) = self.matches(at + count, end + 1)? {
                return Ok(Some(found));
            }
            if count == 0 {
                break;
            }
            count -= 1;
        }
        Ok(None)
    }

    fn fewest(&mut self, mut at: usize, item: usize, end: usize) -> Found {
        loop {
            if let Some(found) = self.matches(at, end + 1)? {
                return Ok(Some(found));
            }
            if !self.fits(at, item, end) {
                return Ok(None);
            }
            at += 1;
        }
    }

    fn capture(&mut self, capture: Capture, at: usize, item: usize) -> Found {
        if self.captures.len() == MAX_CAPTURES {
            return Err(Error::text("too many captures"));
        }
        let before = self.captures.len();
        self.captures.push(capture);
        let found = self.matches(at, item)?;
        if found.is_none() {
            self.captures.truncate(before);
        }
        Ok(found)
    }

    fn end_capture(&mut self, at: usize, item: usize) -> Found {
        let is_open = |capture: &Capture| matches!(capture, Capture::Open(_));
        let Some(number) = self.captures.iter().rposition(is_open) else {
            return Err(Error::text("invalid pattern capture"));
        };
        let open = self.captures[number];
        if let Capture::Open(start) = open {
            self.captures[number] = Capture::Text(start, at);
        }
        let found = self.matches(at, item)?;
        if found.is_none() {
            self.captures[number] = open;
        }
        Ok(found)
    }

    /// `%bxy`
    fn balanced(&mut self, at: usize, item: usize) -> Found {
        let (Some(open), Some(close)) = (self.pattern.get(item), self.pattern.get(item + 1)) else {
            return Err(Error::text("unbalanced pattern"));
        };
        let (open, close) = (*open, *close);
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for place in at + 1..self.text.len() {
            self.step()?;
            let byte = self.text[place];
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(place + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// `%1`: what was captured, once more.
    fn same_again(&mut self, at: usize, digit: u8) -> Found {
        let number = usize::from(digit).wrapping_sub(usize::from(b'1'));
        let Some(Capture::Text(start, end)) = self.captures.get(number).copied() else {
            return Err(Error::text("invalid capture index"));
        };
        self.steps += (end - start) as u64 / 16;
        let same = self.text[at..].starts_with(&self.text[start..end]);
        Ok(same.then_some(at + end - start))
    }
}

fn in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}

/// Whether a byte is in a set, which is given with its brackets.
fn in_set(byte: u8, set: &[u8]) -> bool {
    let set = &set[1..set.len() - 1];
    let (excludes, mut rest) = match set {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, set),
    };
    while let Some((first, others)) = rest.split_first() {
        let (found, left) = match (first, others) {
            (b'%', [class, left @ ..]) => (in_class(byte, *class), left),
            (low, [b'-', high, left @ ..]) => ((*low..=*high).contains(&byte), left),
            (literal, left) => (*literal == byte, left),
        };
        if found {
            return !excludes;
        }
        rest = left;
    }
    excludes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str, pattern: &str) -> Option<(usize, Vec<Capture>)> {
        let mut matcher = Matcher::new(text.as_bytes(), pattern.as_bytes(), 1_000_000);
        let end = matcher.match_at(0).unwrap()?;
        Some((end, matcher.captures))
    }

    #[test]
    fn items_match_as_often_as_they_say() {
        for (text, pattern, end) in [
            ("aaab", "a*", Some(3)),
            ("aaab", "a-b", Some(4)),
            ("b", "a+", None),
            ("ab", "a?b$", Some(2)),
            ("x]", "x[]]", Some(2)),
            ("5-", "[%d-]+", Some(2)),
            ("(a(b)c)d", "%b()", Some(7)),
            ("THE (quick)", "%f[%a]%a+", Some(3)),
            ("key=key", "(%w+)=%1", Some(7)),
            ("a\0b", "a%zb", Some(3)),
        ] {
            assert_eq!(
                found(text, pattern).map(|(end, _)| end),
                end,
                "{text} {pattern}"
            );
        }
        let (_, captures) = found("k = v", "(%w+)%s*=()").unwrap();
        assert_eq!(captures, [Capture::Text(0, 1), Capture::Place(3)]);
    }

    #[test]
    fn a_pattern_that_tries_forever_runs_out_of_steps() {
        let text = "a".repeat(100);
        let pattern = "a*".repeat(20) + "b";
        let mut matcher = Matcher::new(text.as_bytes(), pattern.as_bytes(), 1_000_000);
        assert!(matcher.match_at(0).is_err());
        assert_eq!(matcher.steps, 1_000_001);
        let deep = "a?".repeat(100_000);
        let text = "a".repeat(100_000);
        assert!(
            Matcher::new(text.as_bytes(), deep.as_bytes(), u64::MAX)
                .match_at(0)
                .is_err()
        );
    }
}
