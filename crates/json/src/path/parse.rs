//! The syntax of paths. Spaces may stand between any two tokens.
//!
//! ```text
//! segments = { "." child | ".." child | brackets }
//! child    = name | "*" | brackets
//! brackets = "[" ( "?" any | selector { "," selector } ) "]"
//! selector = string | "*" | integer | [ integer ] ":" [ integer ] [ ":" [ integer ] ]
//! any      = all { "||" all }
//! all      = test { "&&" test }
//! test     = "(" any ")" | operand [ comparison operand ]
//! operand  = ( "@" | "$" ) [ name ] segments | string | number | "true" | "false" | "null"
//! ```

use super::{Comparison, Filter, Operand, Path, Segment};
use crate::document::Node;
use crate::limits::{Error, FILTER_DEPTH_MAX, PATH_BYTES_MAX};
use crate::number::Number;
use crate::text::escape;

const COMPARISONS: [(&str, Comparison); 7] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::Unequal),
    ("<=", Comparison::AtMost),
    ("<", Comparison::Less),
    (">=", Comparison::AtLeast),
    (">", Comparison::Greater),
    ("=~", Comparison::Matches),
];

pub(super) fn path(text: &str) -> Result<Vec<Segment>, Error> {
    if text.len() > PATH_BYTES_MAX {
        return Err(Error::TooComplex("length"));
    }
    let mut parser = Parser {
        len: text.len(),
        rest: text,
        depth: 0,
    };
    let mut first = None;
    if !Path::is_legacy(text.as_bytes()) {
        parser.expect("$")?;
    } else if !text.starts_with('.') {
        first = Some(parser.child()?);
    }
    let segments = parser.segments(first)?;
    match parser.peek() {
        None => Ok(segments),
        Some(_) => Err(parser.lacks("a dot, a bracket or the end")),
    }
}

struct Parser<'t> {
    len: usize,
    rest: &'t str,
    depth: usize,
}

impl<'t> Parser<'t> {
    fn lacks(&self, expected: &'static str) -> Error {
        Error::Path(self.len - self.rest.len(), expected)
    }

    /// Skips spaces, and returns the next byte.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        while let Some(rest) = self.rest.strip_prefix(' ') {
            self.rest = rest;
        }
        self.rest.bytes().next()
    }

    #[inline]
    fn eat(&mut self, token: &str) -> bool {
        self.peek();
        self.rest
            .strip_prefix(token)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn expect(&mut self, token: &'static str) -> Result<(), Error> {
        self.eat(token)
            .then_some(())
            .ok_or_else(|| self.lacks(token))
    }

    /// `is_part` must treat all bytes above ASCII alike.
    fn word(&mut self, is_part: impl Fn(&u8) -> bool) -> &'t str {
        self.peek();
        let word;
        (word, self.rest) = self
            .rest
            .split_at(self.rest.bytes().take_while(is_part).count());
        word
    }

    fn list<T>(
        &mut self,
        separator: &str,
        item: fn(&mut Self) -> Result<T, Error>,
        join: fn(Vec<T>) -> T,
    ) -> Result<T, Error> {
        let first = item(self)?;
        if !self.eat(separator) {
            return Ok(first);
        }
        let mut items = vec![first, item(self)?];
        while self.eat(separator) {
            items.push(item(self)?);
        }
        Ok(join(items))
    }

    fn segments(&mut self, first: Option<Segment>) -> Result<Vec<Segment>, Error> {
        let mut segments = Vec::from_iter(first);
        loop {
            if self.eat("..") {
                segments.push(Segment::Descendants);
            } else if !self.eat(".") && self.peek() != Some(b'[') {
                return Ok(segments);
            }
            segments.push(self.child()?);
        }
    }

    fn name(&mut self) -> Option<Segment> {
        let name = self
            .word(|it| it.is_ascii_alphanumeric() || !it.is_ascii() || b"_-:$#%+/^`~".contains(it));
        (!name.is_empty()).then(|| Segment::Member(name.into()))
    }

    fn child(&mut self) -> Result<Segment, Error> {
        if self.eat("*") {
            return Ok(Segment::Wildcard);
        }
        if !self.eat("[") {
            return self.name().ok_or_else(|| self.lacks("a name, * or ["));
        }
        let segment = match self.eat("?") {
            true => Segment::Filter(self.any()?.into()),
            false => self.list(",", Self::selector, Segment::Union)?,
        };
        self.expect("]").map(|()| segment)
    }

    fn selector(&mut self) -> Result<Segment, Error> {
        if let Some(name) = self.string()? {
            return Ok(Segment::Member(name.as_str().into()));
        }
        if self.eat("*") {
            return Ok(Segment::Wildcard);
        }
        let start = self.integer()?;
        if !self.eat(":") {
            return start
                .map(Segment::Element)
                .ok_or_else(|| self.lacks("a quoted name, an index, a slice, * or a filter"));
        }
        let end = self.integer()?.unwrap_or(i64::MAX);
        let stride = if self.eat(":") { self.integer()? } else { None };
        match usize::try_from(stride.unwrap_or(1)) {
            Ok(stride @ 1..) => Ok(Segment::Slice(start.unwrap_or(0), end, stride)),
            _ => Err(self.lacks("a positive step")),
        }
    }

    /// One that is out of range saturates.
    fn integer(&mut self) -> Result<Option<i64>, Error> {
        let sign = if self.eat("-") { -1 } else { 1 };
        match self.word(u8::is_ascii_digit) {
            "" if sign < 0 => Err(self.lacks("digits")),
            "" => Ok(None),
            digits => Ok(Some(sign * digits.parse().unwrap_or(i64::MAX))),
        }
    }

    fn string(&mut self) -> Result<Option<String>, Error> {
        let Some(quote @ ('"' | '\'')) = self.peek().map(char::from) else {
            return Ok(None);
        };
        let (mut string, mut chars) = (String::new(), self.rest[1..].chars());
        loop {
            let next = chars.next();
            self.rest = chars.as_str();
            string.push(match next.ok_or_else(|| self.lacks("a closing quote"))? {
                '\\' => {
                    let escaped = chars.next().filter(|it| [quote, '\\'].contains(it));
                    escaped.ok_or_else(|| self.lacks("a quote or a second backslash"))?
                }
                other if other == quote => return Ok(Some(string)),
                other => other,
            });
        }
    }

    fn any(&mut self) -> Result<Filter, Error> {
        if self.depth == FILTER_DEPTH_MAX {
            return Err(Error::TooComplex("nesting"));
        }
        self.depth += 1;
        let filter = self.list(
            "||",
            |it| it.list("&&", Self::test, Filter::All),
            Filter::Any,
        );
        self.depth -= 1;
        filter
    }

    fn test(&mut self) -> Result<Filter, Error> {
        if self.eat("(") {
            let filter = self.any()?;
            return self.expect(")").map(|()| filter);
        }
        let left = self.operand()?;
        Ok(
            match COMPARISONS.iter().find(|(token, _)| self.eat(token)) {
                Some((_, comparison)) => Filter::Compare(left, *comparison, self.operand()?),
                None => Filter::Exists(left),
            },
        )
    }

    fn operand(&mut self) -> Result<Operand, Error> {
        let is_current = self.eat("@");
        if is_current || self.eat("$") {
            let first = self.name();
            return self.segments(first).map(if is_current {
                Operand::Current
            } else {
                Operand::Root
            });
        }
        if let Some(string) = self.string()? {
            return Ok(Operand::Literal(Node::from_text(&format!(
                "\"{}\"",
                escape(&string)
            ))));
        }
        let error = self.lacks("@, $, a string, a number, true, false or null");
        Ok(Operand::Literal(
            match self.word(|it| it.is_ascii_alphanumeric() || b"+-.".contains(it)) {
                word @ ("true" | "false" | "null") => Node::from_text(word),
                word => Number::parse(word).ok_or(error)?.into(),
            },
        ))
    }
}
