//! Reads an expression by precedence climbing.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::functions::Function;
use super::{
    DEPTH_MAX, Expression, MATCHED_TERMS, Node, Operator, PROPERTIES_MAX, TEXT_BYTES_MAX, excerpt,
};
use crate::value::rounding_error;
use crate::{Error, Value};

/// The precedence of the comparisons, which the operand of `!` includes.
const COMPARISON: u8 = 3;
const POWER: u8 = 6;
const SIGN: u8 = 7;

const TIMES: Operator = Operator::Arithmetic(|left, right| left * right);

/// Each with its precedence, and before any that is a prefix of it.
const OPERATORS: [(&str, u8, Operator); 14] = [
    ("||", 1, Operator::Or),
    ("&&", 2, Operator::And),
    ("==", COMPARISON, Operator::Equality(true)),
    ("!=", COMPARISON, Operator::Equality(false)),
    ("<=", COMPARISON, Operator::Order(Ordering::is_le)),
    (">=", COMPARISON, Operator::Order(Ordering::is_ge)),
    ("<", COMPARISON, Operator::Order(Ordering::is_lt)),
    (">", COMPARISON, Operator::Order(Ordering::is_gt)),
    ("+", 4, Operator::Arithmetic(|left, right| left + right)),
    ("-", 4, Operator::Arithmetic(|left, right| left - right)),
    ("*", 5, TIMES),
    ("/", 5, Operator::Arithmetic(|left, right| left / right)),
    ("%", 5, Operator::Arithmetic(libm::fmod)),
    ("^", POWER, Operator::Arithmetic(libm::pow)),
];

pub(super) fn parse(text: &[u8]) -> Result<Expression, Error> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "An expression may have at most {TEXT_BYTES_MAX} bytes"
        )));
    }
    let mut parser = Parser {
        length: text.len(),
        rest: text,
        properties: Vec::new(),
        positions: BTreeMap::new(),
    };
    let root = parser.chain(0, 0)?;
    match parser.rest.trim_ascii_start() {
        [] => Ok(Expression {
            root,
            properties: parser.properties,
        }),
        _ => Err(parser.syntax_error()),
    }
}

struct Parser<'t> {
    length: usize,
    rest: &'t [u8],
    properties: Vec<Vec<u8>>,
    positions: BTreeMap<Vec<u8>, usize>,
}

impl<'t> Parser<'t> {
    /// Operands that are joined by operators of at least that precedence.
    fn chain(&mut self, least: u8, depth: usize) -> Result<Node, Error> {
        if depth > DEPTH_MAX {
            return Err(Error::Invalid(format!(
                "An expression may be nested at most {DEPTH_MAX} deep"
            )));
        }
        let first = self.operand(depth + 1)?;
        let mut rest = Vec::new();
        while let Some(&(_, precedence, operator)) = (OPERATORS.iter())
            .find(|(symbol, precedence, _)| *precedence >= least && self.take(symbol))
        {
            rest.push((
                operator,
                self.chain((precedence + 1).min(POWER), depth + 1)?,
            ));
        }
        Ok(match rest.is_empty() {
            true => first,
            false => Node::Chain(Box::new(first), rest),
        })
    }

    fn operand(&mut self, depth: usize) -> Result<Node, Error> {
        if self.take("(") {
            let inner = self.chain(0, depth)?;
            return self.expect(")").map(|()| inner);
        }
        if self.take("!") {
            return Ok(Node::Not(Box::new(self.chain(COMPARISON, depth)?)));
        }
        for (sign, factor) in [("-", -1.0), ("+", 1.0)] {
            if self.take(sign) {
                return Ok(match self.chain(SIGN, depth)? {
                    // A product would be rounded.
                    numeral @ Node::Literal(Value::Numeral(..)) if factor > 0.0 => numeral,
                    Node::Literal(Value::Numeral(number, text)) if number > 0.0 => {
                        Node::Literal(Value::numeral(-number, &[b"-", &text[..]].concat()))
                    }
                    operand => Node::Chain(
                        Box::new(Node::Literal(Value::Number(factor))),
                        vec![(TIMES, operand)],
                    ),
                });
            }
        }
        if self.take("@") {
            return self.property();
        }
        match *self.rest {
            [quote @ (b'"' | b'\''), ref rest @ ..] => {
                self.rest = rest;
                let text = self.unescape_while(|byte| byte != quote);
                self.expect(if quote == b'"' { "\"" } else { "'" })?;
                Ok(Node::Literal(Value::Text(text)))
            }
            [b'0'..=b'9' | b'.', ..] => self.number(),
            [first, ..] if is_word(first) => self.symbol(depth),
            _ => Err(self.syntax_error()),
        }
    }

    fn number(&mut self) -> Result<Node, Error> {
        let (start, mut is_after_e) = (self.rest, false);
        let text = self.take_while(|byte| {
            let is_sign = is_after_e && b"+-".contains(&byte);
            is_after_e = b"eE".contains(&byte);
            is_word(byte) || byte == b'.' || is_sign
        });
        let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
        number
            .map(|number| match rounding_error(text) {
                0 => Node::Literal(Value::Number(number)),
                _ => Node::Literal(Value::numeral(number, text)),
            })
            .ok_or_else(|| {
                self.rest = start;
                self.syntax_error()
            })
    }

    /// A word, or a JSON path of members and brackets. Other punctuation needs a backslash.
    fn property(&mut self) -> Result<Node, Error> {
        let (is_path, mut is_in_brackets) = (self.rest.starts_with(b"$"), false);
        let name = self.unescape_while(|byte| {
            let is_part = is_in_brackets || is_word(byte) || is_path && b"$.[".contains(&byte);
            is_in_brackets = is_path && byte == b'[' || is_in_brackets && byte != b']';
            is_part
        });
        if name.is_empty() {
            return Err(self.syntax_error());
        }
        self.property_named(name)
    }

    fn property_named(&mut self, name: Vec<u8>) -> Result<Node, Error> {
        let at = *self.positions.entry(name).or_insert_with_key(|name| {
            self.properties.push(name.clone());
            self.properties.len() - 1
        });
        match at < PROPERTIES_MAX {
            true => Ok(Node::Property(at)),
            false => Err(Error::Invalid(format!(
                "An expression may read at most {PROPERTIES_MAX} properties"
            ))),
        }
    }

    /// A constant or a call.
    fn symbol(&mut self, depth: usize) -> Result<Node, Error> {
        let name = self.take_while(is_word);
        if !self.take("(") {
            return match name {
                b"NULL" => Ok(Node::Literal(Value::Null)),
                b"inf" => Ok(Node::Literal(Value::Number(f64::INFINITY))),
                _ => Err(Error::Invalid(format!(
                    "Unknown symbol '{}'",
                    excerpt(name)
                ))),
            };
        }
        let Some((function, arity)) = Function::by_name(name) else {
            return Err(Error::Invalid(format!(
                "Unknown or unsupported function name '{}'",
                excerpt(name)
            )));
        };
        let mut args = Vec::new();
        while !self.take(")") {
            if !args.is_empty() {
                self.expect(",")?;
            }
            args.push(self.chain(0, depth)?);
        }
        if name.eq_ignore_ascii_case(b"matched_terms") {
            args.insert(0, self.property_named(MATCHED_TERMS.to_vec())?);
        }
        match arity.contains(&args.len()) {
            true => Ok(Node::Call(function, args)),
            false => Err(Error::Invalid(format!(
                "Invalid number of arguments for function '{}'",
                excerpt(name)
            ))),
        }
    }

    /// Skips spaces, and takes the symbol if it follows.
    fn take(&mut self, symbol: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        let rest = self.rest.strip_prefix(symbol.as_bytes());
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn expect(&mut self, symbol: &str) -> Result<(), Error> {
        (self.take(symbol).then_some(())).ok_or_else(|| self.syntax_error())
    }

    fn take_while(&mut self, mut accepts: impl FnMut(u8) -> bool) -> &'t [u8] {
        let length = self.rest.iter().take_while(|byte| accepts(**byte)).count();
        let taken;
        (taken, self.rest) = self.rest.split_at(length);
        taken
    }

    /// A backslash escapes punctuation and spaces, and otherwise stands for itself.
    fn unescape_while(&mut self, mut accepts: impl FnMut(u8) -> bool) -> Vec<u8> {
        let mut text = Vec::new();
        loop {
            let (byte, rest) = match self.rest {
                [b'\\', byte, rest @ ..]
                    if byte.is_ascii_punctuation() || byte.is_ascii_whitespace() =>
                {
                    (byte, rest)
                }
                [byte, rest @ ..] if accepts(*byte) => (byte, rest),
                _ => return text,
            };
            text.push(*byte);
            self.rest = rest;
        }
    }

    fn syntax_error(&self) -> Error {
        let (offset, near) = (self.length - self.rest.len(), excerpt(self.rest));
        Error::Invalid(format!("Syntax error at offset {offset} near '{near}'"))
    }
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}
