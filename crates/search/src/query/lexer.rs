//! Splits the text of a query into tokens. Punctuation without a meaning separates them, like white space.

use crate::Error;

/// The most bytes of a client's text that an error repeats.
const QUOTED_BYTES_MAX: usize = 128;

/// What a token is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Term,
    Number,
    /// `$name`.
    Parameter,
    /// `"text"`, and from dialect 2 on `'text'`.
    Quoted,
    /// `w'text'`.
    Pattern,
    /// `@name`.
    Field,
    /// `==`, `!=`, `<`, `<=`, `>` or `>=` after a field.
    Comparison,
    /// `=>`.
    Arrow,
    Symbol(u8),
    End,
}

/// A token of a query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'q> {
    pub(super) kind: Kind,
    /// With its escapes, but without quotes, stars, `@` and `$`. That of a symbol is the last text before it, which errors show.
    pub(super) text: &'q [u8],
    pub(super) offset: usize,
    /// Whether a `*` stands directly before it, and directly after it.
    pub(super) stars: (bool, bool),
}

impl Token<'_> {
    /// Whether it has that kind and no stars.
    pub(super) fn is(&self, kind: Kind) -> bool {
        self.kind == kind && self.stars == (false, false)
    }

    pub(super) fn is_keyword(&self, keyword: &str) -> bool {
        self.is(Kind::Term) && self.text.eq_ignore_ascii_case(keyword.as_bytes())
    }

    /// Whether it stands for a term, a tag or a value.
    pub(super) fn is_word(&self) -> bool {
        use Kind::{Number, Parameter, Pattern, Quoted, Term};
        matches!(self.kind, Term | Number | Parameter | Quoted | Pattern)
    }

    pub(super) fn error(&self, problem: &str) -> Error {
        let (offset, text) = (self.offset, shown(self.text));
        Error::Invalid(format!("{problem} at offset {offset} near {text}"))
    }

    pub(super) fn unexpected(&self) -> Error {
        self.error("Syntax error")
    }
}

/// A position in a query. A copy looks ahead.
#[derive(Clone, Copy)]
pub(super) struct Lexer<'q> {
    text: &'q [u8],
    /// Where `token` ends.
    end: usize,
    is_dialect_1: bool,
    is_in_brackets: bool,
    pub(super) token: Token<'q>,
}

impl<'q> Lexer<'q> {
    /// At the first token.
    pub(super) fn new(text: &'q [u8], is_dialect_1: bool) -> Lexer<'q> {
        let mut lexer = Lexer {
            text,
            end: 0,
            is_dialect_1,
            is_in_brackets: false,
            token: Token {
                kind: Kind::End,
                text: &[],
                offset: 0,
                stars: (false, false),
            },
        };
        lexer.advance();
        lexer
    }

    /// Returns the current token, and moves to the next.
    pub(super) fn advance(&mut self) -> Token<'q> {
        let current = self.token;
        self.token = loop {
            if self.end == self.text.len() {
                break Token {
                    kind: Kind::End,
                    stars: (false, false),
                    ..current
                };
            }
            if let Some((token, length)) = self.scan() {
                self.end += length;
                break token;
            }
            self.end += 1;
        };
        if let Kind::Symbol(bracket @ (b'[' | b']')) = self.token.kind {
            self.is_in_brackets = bracket == b'[';
        }
        current
    }

    /// The token after the current one.
    pub(super) fn peek(mut self) -> Token<'q> {
        self.advance();
        self.token
    }

    /// Moves past that symbol, if it is the current token.
    pub(super) fn take(&mut self, symbol: u8) -> bool {
        let is_there = self.token.kind == Kind::Symbol(symbol);
        if is_there {
            self.advance();
        }
        is_there
    }

    pub(super) fn expect(&mut self, kind: Kind) -> Result<Token<'q>, Error> {
        if self.token.is(kind) {
            Ok(self.advance())
        } else {
            Err(self.token.unexpected())
        }
    }

    pub(super) fn expect_symbol(&mut self, symbol: u8) -> Result<(), Error> {
        self.expect(Kind::Symbol(symbol)).map(drop)
    }

    /// The token that starts exactly at `end`, with its length.
    fn scan(&self) -> Option<(Token<'q>, usize)> {
        let rest = &self.text[self.end..];
        let token = |kind, text, stars| Token {
            kind,
            text,
            offset: self.end,
            stars,
        };
        let leading = usize::from(rest.starts_with(b"*"));
        if let Some((kind, text, length)) = self.word(&rest[leading..]) {
            let is_open = rest.get(leading + length) == Some(&b'*');
            let length = leading + length + usize::from(is_open);
            return Some((token(kind, text, (leading == 1, is_open)), length));
        }
        let compares = !self.is_dialect_1 && self.token.kind == Kind::Field;
        let (kind, text, length) = match rest {
            [b'@', name @ ..] if term_length(name) > 0 => {
                let length = term_length(name);
                (Kind::Field, &name[..length], 1 + length)
            }
            [b'=', b'>', ..] => (Kind::Arrow, self.token.text, 2),
            [b'=' | b'!' | b'<' | b'>', b'=', ..] if compares => (Kind::Comparison, &rest[..2], 2),
            [b'<' | b'>', ..] if compares => (Kind::Comparison, &rest[..1], 1),
            [symbol, ..] if b"()[]{}|-~:;%*\"".contains(symbol) => {
                (Kind::Symbol(*symbol), self.token.text, 1)
            }
            _ => return None,
        };
        Some((token(kind, text, (false, false)), length))
    }

    fn word(&self, rest: &'q [u8]) -> Option<(Kind, &'q [u8], usize)> {
        let enclosed = match rest {
            [b'"', ..] => Some((Kind::Quoted, 1)),
            [b'\'', ..] if !self.is_dialect_1 => Some((Kind::Quoted, 1)),
            [b'w', b'\'', ..] if !self.is_dialect_1 => Some((Kind::Pattern, 2)),
            _ => None,
        };
        if let Some((kind, start)) = enclosed
            && let Some(text) = until_quote(&rest[start..], rest[start - 1])
        {
            return Some((kind, text, start + text.len() + 1));
        }
        if let [b'$', name @ ..] = rest {
            let length = term_length(name);
            return (length > 0).then(|| (Kind::Parameter, &name[..length], 1 + length));
        }
        let (number, term) = (self.number_length(rest), term_length(rest));
        let kind = if term > number {
            Kind::Term
        } else {
            Kind::Number
        };
        let length = number.max(term);
        (length > 0).then(|| (kind, &rest[..length], length))
    }

    fn number_length(&self, text: &[u8]) -> usize {
        let digits = |at| {
            text.iter()
                .skip(at)
                .take_while(|byte| byte.is_ascii_digit())
                .count()
        };
        let sign = match text.first() {
            Some(b'-') => 1,
            Some(b'+') if !self.is_dialect_1 => 1,
            _ => 0,
        };
        let name = &text[sign..][..term_length(&text[sign..])];
        if name.eq_ignore_ascii_case(b"inf") {
            return sign + name.len();
        }
        let mut end = sign + digits(sign);
        // In a text, the point of `b.5` separates two terms.
        let is_value = self.is_in_brackets || self.token.kind == Kind::Symbol(b':');
        if text.get(end) == Some(&b'.') && digits(end + 1) > 0 && (end > sign || is_value) {
            end += 1 + digits(end + 1);
        }
        if end == sign {
            return 0;
        }
        let exponent = match text[end..] {
            [b'e' | b'E', b'+' | b'-', ..] => end + 2,
            [b'e' | b'E', ..] => end + 1,
            _ => return end,
        };
        match digits(exponent) {
            0 => end,
            count => exponent + count,
        }
    }
}

fn is_escapable(byte: u8) -> bool {
    byte.is_ascii_punctuation() || byte.is_ascii_whitespace()
}

fn term_length(text: &[u8]) -> usize {
    let mut length = 0;
    loop {
        length += match text[length..] {
            [b'\\', byte, ..] if is_escapable(byte) => 2,
            [byte, ..] if byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii() => 1,
            _ => return length,
        };
    }
}

/// The text before the first quote that is not escaped.
fn until_quote(text: &[u8], quote: u8) -> Option<&[u8]> {
    let mut length = 0;
    while *text.get(length)? != quote {
        length += if text[length] == b'\\' { 2 } else { 1 };
    }
    Some(&text[..length])
}

/// Removes the backslashes before punctuation and white space.
pub(super) fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    loop {
        let (byte, rest) = match text {
            [b'\\', byte, rest @ ..] if is_escapable(*byte) => (byte, rest),
            [byte, rest @ ..] => (byte, rest),
            [] => return plain,
        };
        plain.push(*byte);
        text = rest;
    }
}

/// A client's text as part of an error, which is one short line.
pub(crate) fn shown(text: &[u8]) -> String {
    let text = &text[..text.len().min(QUOTED_BYTES_MAX)];
    match str::from_utf8(text) {
        Ok(plain) if text.iter().all(u8::is_ascii_graphic) => plain.to_owned(),
        _ => String::from_utf8_lossy(text).replace(char::is_control, " "),
    }
}
