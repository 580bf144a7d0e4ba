//! JSON in, values out.

use crate::error::Error;
use crate::host::Host;
use crate::machine::{Args, Machine};
use crate::number;
use crate::value::Value;

use super::settings::MAX_DEPTH;

enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    End,
    String(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    /// What is wrong.
    Wrong(&'static str),
}

impl Token {
    /// What errors call it.
    fn name(&self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Wrong(what) => what,
        }
    }
}

struct Reader<'t> {
    text: &'t [u8],
    at: usize,
    /// Where the last token began, or what is wrong with it is.
    token_at: usize,
    depth: i64,
    max_depth: i64,
    /// Whether numbers may be such as JSON does not know.
    lenient: bool,
}

pub(super) fn decode(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    if args.count != 1 {
        return Err(Error::argument(1, "expected 1 argument"));
    }
    let text = machine.string_arg(args, 0)?;
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return Err(Error::text("JSON parser does not support UTF-16 or UTF-32"));
    }
    // What is found to be wrong at the end was read all the same.
    machine.pay(text.len() as u64 / 16)?;
    let mut reader = Reader {
        text: &text,
        at: 0,
        token_at: 0,
        depth: 0,
        max_depth: machine.json.decode_max_depth.min(MAX_DEPTH),
        lenient: machine.json.decode_invalid_numbers,
    };
    let token = reader.next();
    let value = reader.value(machine, token)?;
    match reader.next() {
        Token::End => {
            machine.out.push(value);
            Ok(())
        }
        other => reader.refuse("the end", &other),
    }
}

impl Reader<'_> {
    fn refuse<T>(&self, expected: &str, found: &Token) -> Result<T, Error> {
        let (found, at) = (found.name(), self.token_at + 1);
        Err(Error::text(format!(
            "Expected {expected} but found {found} at character {at}"
        )))
    }

    fn value(&mut self, machine: &mut Machine, token: Token) -> Result<Value, Error> {
        machine.pay(2)?;
        match token {
            Token::String(text) => machine.heap.string(&text),
            Token::Number(number) => Ok(Value::Number(number)),
            Token::Boolean(truth) => Ok(Value::Boolean(truth)),
            Token::Null => Ok(Value::Null),
            Token::ObjectBegin => self.object(machine),
            Token::ArrayBegin => self.array(machine),
            other => self.refuse("value", &other),
        }
    }

    fn descend(&mut self) -> Result<(), Error> {
        self.depth += 1;
        if self.depth > self.max_depth {
            let (depth, at) = (self.depth, self.at);
            return Err(Error::text(format!(
                "Found too many nested data structures ({depth}) at character {at}"
            )));
        }
        Ok(())
    }

    fn object(&mut self, machine: &mut Machine) -> Result<Value, Error> {
        self.descend()?;
        let table = machine.heap.table()?;
        let mut token = self.next();
        if !matches!(token, Token::ObjectEnd) {
            loop {
                let Token::String(key) = token else {
                    return self.refuse("object key string", &token);
                };
                let key = machine.heap.string(&key)?;
                match self.next() {
                    Token::Colon => {}
                    other => return self.refuse("colon", &other),
                }
                let value = self.next();
                let value = self.value(machine, value)?;
                machine.heap.set(table, key, value)?;
                match self.next() {
                    Token::ObjectEnd => break,
                    Token::Comma => token = self.next(),
                    other => return self.refuse("comma or object end", &other),
                }
            }
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    fn array(&mut self, machine: &mut Machine) -> Result<Value, Error> {
        self.descend()?;
        let table = machine.heap.table()?;
        if machine.json.marks_arrays {
            machine.heap.tables[table.0].metatable = Some(machine.array_metatable);
        }
        let mut token = self.next();
        if !matches!(token, Token::ArrayEnd) {
            for index in 1_u32.. {
                let value = self.value(machine, token)?;
                machine
                    .heap
                    .set(table, Value::Number(f64::from(index)), value)?;
                match self.next() {
                    Token::ArrayEnd => break,
                    Token::Comma => token = self.next(),
                    other => return self.refuse("comma or array end", &other),
                }
            }
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    fn next(&mut self) -> Token {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.token_at = self.at;
        let rest = &self.text[self.at..];
        // A zero ends the text, as it does in C.
        let Some(first) = rest.first().filter(|first| **first != 0) else {
            return Token::End;
        };
        let (token, length) = match first {
            b'{' => (Token::ObjectBegin, 1),
            b'}' => (Token::ObjectEnd, 1),
            b'[' => (Token::ArrayBegin, 1),
            b']' => (Token::ArrayEnd, 1),
            b':' => (Token::Colon, 1),
            b',' => (Token::Comma, 1),
            b'"' => return self.string(),
            b'-' | b'0'..=b'9' => return self.number(),
            _ if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            _ if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            _ if rest.starts_with(b"null") => (Token::Null, 4),
            b'+' | b'i' | b'I' | b'n' | b'N' if self.lenient && is_strange(rest) => {
                return self.number();
            }
            _ => return Token::Wrong("invalid token"),
        };
        self.at += length;
        token
    }

    fn number(&mut self) -> Token {
        let rest = &self.text[self.at..];
        if !self.lenient && is_strange(rest) {
            return Token::Wrong("invalid number");
        }
        let length = number_length(rest);
        match number::parse(&rest[..length]) {
            Some(number) if length > 0 => {
                self.at += length;
                Token::Number(number)
            }
            _ => Token::Wrong("invalid number"),
        }
    }

    fn string(&mut self) -> Token {
        self.at += 1;
        let mut string = Vec::new();
        loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            string.extend_from_slice(&rest[..plain]);
            self.at += plain;
            match rest.get(plain) {
                Some(b'"') => {
                    self.at += 1;
                    return Token::String(string);
                }
                Some(b'\\') => {
                    if let Err(what) = self.escape(&mut string) {
                        self.token_at = self.at;
                        return Token::Wrong(what);
                    }
                }
                _ => {
                    self.token_at = self.at;
                    return Token::Wrong("unexpected end of string");
                }
            }
        }
    }

    fn escape(&mut self, string: &mut Vec<u8>) -> Result<(), &'static str> {
        let byte = match self.text.get(self.at + 1) {
            Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
            Some(b'b') => 0x08,
            Some(b't') => b'\t',
            Some(b'n') => b'\n',
            Some(b'f') => 0x0c,
            Some(b'r') => b'\r',
            Some(b'u') => {
                let (character, length) =
                    character(&self.text[self.at..]).ok_or("invalid unicode escape code")?;
                string.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                self.at += length;
                return Ok(());
            }
            _ => return Err("invalid escape code"),
        };
        string.push(byte);
        self.at += 2;
        Ok(())
    }
}

/// The character of a `\uXXXX`, or of two for one outside of the first plane, and how long that is.
fn character(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| -> Option<u32> {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| {
            Some(unit * 16 + char::from(*digit).to_digit(16)?)
        })
    };
    let first = unit(0)?;
    if let Some(character) = char::from_u32(first) {
        return Some((character, 6));
    }
    let second = unit(6)?;
    if first >= 0xdc00 || !(0xdc00..0xe000).contains(&second) {
        return None;
    }
    let code = 0x10000 + ((first & 0x3ff) << 10 | second & 0x3ff);
    char::from_u32(code).map(|character| (character, 12))
}

/// Whether a number is one that C reads and JSON does not know.
fn is_strange(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let word = digits.get(..3).unwrap_or_default().to_ascii_lowercase();
    match digits {
        _ if text.first() == Some(&b'+') => true,
        [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
        _ => word == b"inf" || word == b"nan",
    }
}

/// How many bytes at the front C reads as a number.
fn number_length(text: &[u8]) -> usize {
    let sign = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let rest = &text[sign..];
    let count = |bytes: &[u8], is_part: fn(&u8) -> bool| {
        bytes.iter().take_while(|byte| is_part(byte)).count()
    };
    if let [b'0', b'x' | b'X', hex @ ..] = rest {
        return match count(hex, u8::is_ascii_hexdigit) {
            // Only the zero is a number.
            0 => sign + 1,
            digits => sign + 2 + digits,
        };
    }
    for word in [&b"infinity"[..], b"inf", b"nan"] {
        if rest
            .get(..word.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(word))
        {
            return sign + word.len();
        }
    }
    let whole = count(rest, u8::is_ascii_digit);
    let mut length = whole;
    if rest.get(length) == Some(&b'.') {
        let decimals = count(&rest[length + 1..], u8::is_ascii_digit);
        if whole + decimals == 0 {
            return 0;
        }
        length += 1 + decimals;
    }
    if length > 0 && matches!(rest.get(length), Some(b'e' | b'E')) {
        let signed = usize::from(matches!(rest.get(length + 1), Some(b'+' | b'-')));
        let digits = count(
            rest.get(length + 1 + signed..).unwrap_or_default(),
            u8::is_ascii_digit,
        );
        if digits > 0 {
            length += 1 + signed + digits;
        }
    }
    match length {
        0 => 0,
        length => sign + length,
    }
}
