//! The tokens of a filter. An error is at the offset that Redis reports.

use std::borrow::Cow;

use super::{Instruction, Operand, Operator, attribute};

pub(super) enum Token<'e> {
    Push(Instruction<'e>),
    Binary(Operator),
    Not,
    Open,
    Close,
}

/// A spelling stands before its prefixes.
const OPERATORS: &[(&str, Operator)] = &[
    ("or", Operator::Or),
    ("||", Operator::Or),
    ("and", Operator::And),
    ("&&", Operator::And),
    ("<=", Operator::AtMost),
    ("<", Operator::Less),
    (">=", Operator::AtLeast),
    (">", Operator::Greater),
    ("==", Operator::Equal),
    ("!=", Operator::Unequal),
    ("in", Operator::In),
    ("+", Operator::Add),
    ("-", Operator::Subtract),
    ("**", Operator::Power),
    ("*", Operator::Multiply),
    ("/", Operator::Divide),
    ("%", Operator::Remainder),
];

/// The error is an offset, and 0 for the end.
pub(super) fn tokens(text: &[u8]) -> Result<Vec<Token<'_>>, usize> {
    let (mut lexer, mut tokens) = (Lexer(text), Vec::new());
    while lexer.peek().is_some() {
        let follows_operand = matches!(tokens.last(), Some(Token::Push(_) | Token::Close));
        let token = lexer.token(follows_operand);
        tokens.push(token.ok_or_else(|| (text.len() - lexer.0.len()) % text.len())?);
    }
    Ok(tokens)
}

/// The text that is left.
struct Lexer<'e>(&'e [u8]);

impl<'e> Lexer<'e> {
    /// The next byte after any spaces.
    fn peek(&mut self) -> Option<u8> {
        self.0 = self.0.trim_ascii_start();
        self.0.first().copied()
    }

    fn eat(&mut self, word: &str) -> bool {
        let rest = self.0.strip_prefix(word.as_bytes());
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn take_while(&mut self, mut holds: impl FnMut(u8) -> bool) -> &'e [u8] {
        let len = self.0.iter().take_while(|&&it| holds(it)).count();
        self.0.split_off(..len).unwrap_or_default()
    }

    fn token(&mut self, follows_operand: bool) -> Option<Token<'e>> {
        let is_of_name = |it: u8| it.is_ascii_alphanumeric() || b"_-".contains(&it);
        Some(Token::Push(match *self.0 {
            [b'0'..=b'9', ..] => Instruction::Number(self.number()?),
            [b'-', b'0'..=b'9', ..] if !follows_operand => Instruction::Number(self.number()?),
            [b'"' | b'\'', ..] => Instruction::Text(self.text()?),
            [b'[', ..] => Instruction::List(self.list()?),
            [b'.', first, ..] if is_of_name(first) => {
                self.eat(".");
                Instruction::Field(self.take_while(is_of_name))
            }
            _ => return self.word(),
        }))
    }

    fn word(&mut self) -> Option<Token<'e>> {
        if let Some(&(_, operator)) = OPERATORS.iter().find(|(word, _)| self.eat(word)) {
            return Some(Token::Binary(operator));
        }
        let words = [
            ("(", Token::Open),
            (")", Token::Close),
            ("!", Token::Not),
            ("not", Token::Not),
            ("null", Token::Push(Instruction::Null)),
        ];
        let found = words.into_iter().find(|(word, _)| self.eat(word));
        if found.is_none() {
            self.take_while(|it| it.is_ascii_alphabetic() || b"+-*%/!()<>=|&".contains(&it));
        }
        found.map(|(_, token)| token)
    }

    fn number(&mut self) -> Option<f64> {
        let mut may_have_sign = true;
        attribute::number(self.take_while(|it| {
            let is_exponent = matches!(it, b'e' | b'E');
            let is_sign = std::mem::replace(&mut may_have_sign, is_exponent) && b"+-".contains(&it);
            is_sign || is_exponent || it == b'.' || it.is_ascii_digit()
        }))
    }

    fn text(&mut self) -> Option<Cow<'e, [u8]>> {
        attribute::quoted(&mut self.0).map(attribute::unescape)
    }

    fn list(&mut self) -> Option<Vec<Operand<'e>>> {
        let mut items = Vec::new();
        self.eat("[");
        while self.peek()? != b']' {
            items.push(match self.peek()? {
                b'0'..=b'9' | b'-' => Operand::Number(self.number()?),
                b'"' | b'\'' => Operand::Text(self.text()?),
                _ => return None,
            });
            (self.peek()? == b']' || self.eat(",")).then_some(())?;
        }
        self.eat("]");
        Some(items)
    }
}
