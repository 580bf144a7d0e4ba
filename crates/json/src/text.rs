//! Canonical text: JSON without white space or duplicate names, with the fewest escapes and the shortest numbers.

use std::borrow::Cow;
use std::ops::Range;

const ONES: u64 = u64::MAX / 255;

/// The lowest set bit of the result is in the first of eight bytes that equals `byte`.
#[inline(always)]
fn mark(word: u64, byte: u8) -> u64 {
    let word = word ^ (ONES * u64::from(byte));
    word.wrapping_sub(ONES) & !word & ONES << 7
}

/// The position and the value of the first byte from `at` on that `marks` finds, which tests eight at a time.
#[inline(always)]
fn find(text: &[u8], mut at: usize, marks: impl Fn(u64) -> u64) -> Option<(usize, u8)> {
    while let Some(word) = text.get(at..)?.first_chunk() {
        let found = marks(u64::from_le_bytes(*word));
        if found != 0 {
            let offset = found.trailing_zeros() as usize / 8;
            return Some((at + offset, word[offset]));
        }
        at += 8;
    }
    loop {
        let byte = *text.get(at)?;
        if marks(byte.into()) as u8 != 0 {
            return Some((at, byte));
        }
        at += 1;
    }
}

/// The end of the string whose quote is at `start`, or of the text if it has none.
#[inline(always)]
pub(crate) fn string_end(text: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    while let Some((found, byte)) = find(text, at, |word| mark(word, b'"') | mark(word, b'\\')) {
        if byte == b'"' {
            return found + 1;
        }
        at = found + 2;
    }
    text.len()
}

/// The end of the canonical array or object whose bracket is at `start`.
fn container_end(text: &[u8], start: usize) -> usize {
    // With this bit, square brackets read as braces. Canonical text has no control character that would read as a quote.
    const CASE: u8 = b'{' ^ b'[';
    let marks = |word| {
        let word = word | (ONES * u64::from(CASE));
        mark(word, b'"') | mark(word, b'{') | mark(word, b'}')
    };
    let (mut at, mut depth) = (start + 1, 1);
    while depth > 0 {
        let (found, byte) = find(text, at, marks).expect("the text is canonical");
        at = found + 1;
        match byte | CASE {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            _ => at = string_end(text, found),
        }
    }
    at
}

/// Whether two texts are equal. Names and numbers that differ usually do so in their length or last byte, which saves a call of `memcmp`.
#[inline(always)]
pub(crate) fn is_same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.last() == other.last() && one == other
}

/// The numbers of a text, in their order. It may have white space, and be malformed after the last one that is taken.
pub(crate) struct NumberTexts<'a>(pub(crate) &'a str);

impl<'a> Iterator for NumberTexts<'a> {
    type Item = &'a str;

    #[inline]
    fn next(&mut self) -> Option<&'a str> {
        let (text, mut start) = (self.0.as_bytes(), 0);
        loop {
            start = match text.get(start)? {
                b'-' | b'0'..=b'9' => break,
                b'"' => string_end(text, start),
                _ => start + 1,
            };
        }
        let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
        let end = start + text[start..].iter().take_while(is_part).count();
        let number = &self.0[start..end];
        self.0 = &self.0[end..];
        Some(number)
    }
}

/// The children of a canonical value: the escaped name of each, which is empty in an array, and the range of its value.
pub(crate) struct Spans<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Spans<'a> {
    #[inline(always)]
    pub(crate) fn new(text: &'a str) -> Spans<'a> {
        let at = match text.as_bytes() {
            [b'[' | b'{', ..] => 1,
            _ => text.len(),
        };
        Spans { text, at }
    }

    /// The ranges of the next child's name and value.
    #[inline(always)]
    fn advance(&mut self) -> Option<(Range<usize>, Range<usize>)> {
        let (bytes, mut start, mut name) = (self.text.as_bytes(), self.at, 0..0);
        if start + 1 >= bytes.len() {
            return None;
        }
        if bytes[0] == b'{' {
            start = string_end(bytes, start) + 1;
            name = self.at + 1..start - 2;
        }
        let end = match bytes[start] {
            b'"' => string_end(bytes, start),
            b'[' | b'{' => container_end(bytes, start),
            _ => find(bytes, start, |word| mark(word, b',')).map_or(bytes.len() - 1, |it| it.0),
        };
        self.at = end + 1;
        Some((name, start..end))
    }

    /// Skips up to `most` children, and returns the rest and the number skipped.
    pub(crate) fn pass(mut self, most: usize) -> (Spans<'a>, usize) {
        let mut count = 0;
        while count < most && self.advance().is_some() {
            count += 1;
        }
        (self, count)
    }

    /// Where the next child starts. After the last child, that is the end of the text.
    pub(crate) fn position(&self) -> usize {
        self.at
    }

    /// The range of the value of an object's member.
    pub(crate) fn member(object: &str, escaped: &str) -> Option<Range<usize>> {
        let mut spans = Spans::new(object);
        loop {
            let (name, value) = spans.advance()?;
            if is_same(&object.as_bytes()[name], escaped.as_bytes()) {
                return Some(value);
            }
        }
    }
}

impl<'a> Iterator for Spans<'a> {
    type Item = (&'a str, Range<usize>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let (name, value) = self.advance()?;
        Some((&self.text[name], value))
    }
}

/// The canonical form of a string, without its quotes.
pub fn escape(string: &str) -> Cow<'_, str> {
    let is_special = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    // Without an early exit, the loop is vectorized.
    if !string
        .bytes()
        .fold(false, |any, byte| any | is_special(byte))
    {
        return string.into();
    }
    let mut quoted = serde_json::to_string(string).expect("a string can be serialized");
    quoted.pop();
    quoted.remove(0);
    quoted.into()
}

/// The length of the string that has this canonical text.
pub(crate) fn string_len(quoted: &str) -> usize {
    let (mut rest, mut len) = (quoted, quoted.len() - 2);
    while let Some((_, escape)) = rest.split_once('\\') {
        // Each escape stands for one byte: only control characters have the long form.
        let extra = if escape.starts_with('u') { 5 } else { 1 };
        (rest, len) = (&escape[extra..], len - extra);
    }
    len
}

/// The reverse of [`escape`]. A malformed escape gives the empty string.
pub(crate) fn unescape(escaped: &str) -> Cow<'_, str> {
    match escaped.contains('\\') {
        true => {
            Cow::Owned(serde_json::from_str(&["\"", escaped, "\""].concat()).unwrap_or_default())
        }
        false => escaped.into(),
    }
}
