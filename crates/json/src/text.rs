//! Canonical text: JSON without white space or duplicate names, with the fewest escapes and the shortest numbers.

use std::borrow::Cow;
use std::ops::Range;

/// The end of the string whose quote is at `start`, or of the text if it has none.
#[inline]
pub(crate) fn string_end(text: &[u8], start: usize) -> usize {
    const ONES: u64 = u64::MAX / 255;
    let mut at = start + 1;
    while at < text.len() {
        if let Some(word) = text[at..].first_chunk() {
            // The lowest set bit marks the first of eight bytes that is a quote or a backslash.
            let find = |byte: u8| {
                let word = u64::from_le_bytes(*word) ^ (ONES * u64::from(byte));
                word.wrapping_sub(ONES) & !word & ONES << 7
            };
            let found = find(b'"') | find(b'\\');
            if found == 0 {
                at += 8;
                continue;
            }
            at += found.trailing_zeros() as usize / 8;
        }
        match text[at] {
            b'"' => return at + 1,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    text.len()
}

/// The end of the value that starts at `at`.
#[inline]
pub(crate) fn value_end(text: &[u8], mut at: usize) -> usize {
    let mut depth = 0_usize;
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => at = string_end(text, at) - 1,
            b',' | b']' | b'}' if depth == 0 => break,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    at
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
    pub(crate) fn new(text: &'a str) -> Spans<'a> {
        let at = if text.starts_with(['[', '{']) {
            1
        } else {
            text.len()
        };
        Spans { text, at }
    }
}

impl<'a> Iterator for Spans<'a> {
    type Item = (&'a str, Range<usize>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (bytes, mut start, mut name) = (self.text.as_bytes(), self.at, "");
        if start + 1 >= bytes.len() {
            return None;
        }
        if bytes[0] == b'{' {
            start = string_end(bytes, start) + 1;
            name = &self.text[self.at + 1..start - 2];
        }
        self.at = value_end(bytes, start) + 1;
        Some((name, start..self.at - 1))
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
