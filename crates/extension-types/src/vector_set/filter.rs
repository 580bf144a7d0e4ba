//! The `FILTER` expressions of `VSIM`, which test the top-level fields of an element's JSON attribute.
//!
//! From the weakest binding: `or`, `and`, the comparisons and `in`, `+` `-`, `*` `/` `%`, `**`, `not`. Nothing short-circuits:
//! an element that lacks a selected field never matches. Scripts see the results and pay for the work, so both are part of the format.

mod attribute;
mod lexer;

use std::borrow::Cow;
use std::iter::Peekable;

use self::lexer::Token;

/// The longest expression.
pub const BYTES_MAX: usize = 1 << 20;
/// The deepest nesting of parentheses and operators.
pub const DEPTH_MAX: usize = 128;
/// The work of one instruction or comparison, beside the bytes that it reads.
const STEP_WORK: usize = 16;

/// The work of one query, in about nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// So far.
    pub done: usize,
    /// Beyond this, results are meaningless.
    pub limit: usize,
}

impl Work {
    /// None done yet.
    pub fn within(limit: usize) -> Work {
        Work { done: 0, limit }
    }

    /// Whether it is beyond its limit.
    pub fn is_exceeded(&self) -> bool {
        self.done > self.limit
    }
}

/// Why an expression is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It is malformed near that offset, which is 0 unless a single token is.
    Syntax(usize),
    /// It exceeds [`BYTES_MAX`] or [`DEPTH_MAX`].
    TooLarge,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Or,
    And,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Equal,
    Unequal,
    In,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

/// The binding of `not`, which is above that of any [`Operator`].
const NOT_BINDING: u8 = 6;

impl Operator {
    fn binding(self) -> u8 {
        match self {
            Operator::Or => 0,
            Operator::And => 1,
            Operator::Add | Operator::Subtract => 3,
            Operator::Multiply | Operator::Divide | Operator::Remainder => 4,
            Operator::Power => 5,
            _ => 2,
        }
    }

    fn apply(self, a: &Operand<'_>, b: &Operand<'_>, work: &mut Work) -> f64 {
        let numbers = || (a.number(), b.number());
        let order = || a.number().partial_cmp(&b.number());
        let truth = match self {
            Operator::Or => a.is_true() || b.is_true(),
            Operator::And => a.is_true() && b.is_true(),
            Operator::Less => order().is_some_and(|it| it.is_lt()),
            Operator::AtMost => order().is_some_and(|it| it.is_le()),
            Operator::Greater => order().is_some_and(|it| it.is_gt()),
            Operator::AtLeast => order().is_some_and(|it| it.is_ge()),
            Operator::Equal => a.equals(b),
            Operator::Unequal => !a.equals(b),
            Operator::In => b.contains(a, work),
            Operator::Add => return a.number() + b.number(),
            Operator::Subtract => return a.number() - b.number(),
            Operator::Multiply => return a.number() * b.number(),
            Operator::Divide => return a.number() / b.number(),
            Operator::Remainder => return libm::fmod(numbers().0, numbers().1),
            Operator::Power => return libm::pow(numbers().0, numbers().1),
        };
        f64::from(truth)
    }
}

/// JSON's `true` and `false` are the numbers 1 and 0.
enum Operand<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    /// A list in the expression.
    List(&'a [Operand<'a>]),
    /// The text of an array in the attribute.
    Array(&'a [u8]),
}

impl Operand<'_> {
    /// A text that is no number counts as 0, and so does any other operand.
    fn number(&self) -> f64 {
        match self {
            Operand::Number(number) => *number,
            Operand::Text(text) => attribute::number(text.trim_ascii_start()).unwrap_or(0.0),
            _ => 0.0,
        }
    }

    fn is_true(&self) -> bool {
        match self {
            Operand::Null => false,
            Operand::Number(number) => *number != 0.0,
            Operand::Text(text) => !text.is_empty(),
            Operand::List(_) | Operand::Array(_) => true,
        }
    }

    fn equals(&self, other: &Operand<'_>) -> bool {
        match (self, other) {
            (Operand::Text(a), Operand::Text(b)) => a == b,
            (Operand::Null, Operand::Null) => true,
            (Operand::Null, _) | (_, Operand::Null) => false,
            _ => self.number() == other.number(),
        }
    }

    fn text_bytes(&self) -> usize {
        match self {
            Operand::Text(text) => text.len(),
            _ => 0,
        }
    }

    fn contains(&self, wanted: &Operand<'_>, work: &mut Work) -> bool {
        let mut ends = |item: &Operand<'_>| {
            work.done += STEP_WORK + wanted.text_bytes() + item.text_bytes();
            work.is_exceeded() || item.equals(wanted)
        };
        match (self, wanted) {
            (Operand::List(items), _) => items.iter().any(ends),
            (Operand::Array(text), _) => attribute::items(text).any(|it| ends(&it)),
            (Operand::Text(text), Operand::Text(part)) => {
                memchr::memmem::find(text, part).is_some()
            }
            _ => false,
        }
    }
}

/// An instruction of a stack machine.
enum Instruction<'e> {
    Null,
    Number(f64),
    Text(Cow<'e, [u8]>),
    List(Vec<Operand<'e>>),
    Field(&'e [u8]),
    Not,
    Apply(Operator),
}

/// A compiled expression.
pub struct Filter<'e>(Vec<Instruction<'e>>);

impl<'e> Filter<'e> {
    /// Compiles an untrusted expression.
    ///
    /// # Errors
    /// It is malformed or too large.
    pub fn parse(text: &'e [u8]) -> Result<Filter<'e>, Refusal> {
        if text.len() > BYTES_MAX {
            return Err(Refusal::TooLarge);
        }
        let tokens = lexer::tokens(text).map_err(Refusal::Syntax)?;
        let (mut filter, mut tokens) = (Filter(Vec::new()), tokens.into_iter().peekable());
        filter.compile(&mut tokens, 0, 0)?;
        tokens
            .next()
            .map_or(Ok(filter), |_| Err(Refusal::Syntax(0)))
    }

    /// Compiles an operand, and the following operators that bind at least so strongly.
    fn compile(
        &mut self,
        tokens: &mut Peekable<impl Iterator<Item = Token<'e>>>,
        least: u8,
        depth: usize,
    ) -> Result<(), Refusal> {
        if depth > DEPTH_MAX {
            return Err(Refusal::TooLarge);
        }
        match tokens.next() {
            Some(Token::Push(instruction)) => self.0.push(instruction),
            Some(Token::Not) => {
                self.compile(tokens, NOT_BINDING, depth + 1)?;
                self.0.push(Instruction::Not);
            }
            Some(Token::Open) => {
                self.compile(tokens, 0, depth + 1)?;
                let close = tokens.next_if(|it| matches!(it, Token::Close));
                close.ok_or(Refusal::Syntax(0))?;
            }
            _ => return Err(Refusal::Syntax(0)),
        }
        while let Some(Token::Binary(operator)) =
            tokens.next_if(|it| matches!(it, Token::Binary(it) if it.binding() >= least))
        {
            // Only powers group from the right.
            let right = operator.binding() + u8::from(operator != Operator::Power);
            self.compile(tokens, right, depth + 1)?;
            self.0.push(Instruction::Apply(operator));
        }
        Ok(())
    }

    /// Tests an attribute, and adds to `work`.
    pub fn matches(&self, attribute: &[u8], work: &mut Work) -> bool {
        self.evaluate(attribute, work)
            .is_some_and(|it| it.is_true())
    }

    fn evaluate<'a>(&'a self, attribute: &'a [u8], work: &mut Work) -> Option<Operand<'a>> {
        let mut stack: Vec<Operand<'a>> = Vec::new();
        for instruction in &self.0 {
            (!work.is_exceeded()).then_some(())?;
            let operand = match instruction {
                Instruction::Null => Operand::Null,
                Instruction::Number(number) => Operand::Number(*number),
                Instruction::Text(text) => Operand::Text(Cow::Borrowed(text)),
                Instruction::List(items) => Operand::List(items),
                Instruction::Field(name) => {
                    work.done += attribute.len();
                    attribute::field(attribute, name)?
                }
                Instruction::Not => Operand::Number(f64::from(!stack.pop()?.is_true())),
                Instruction::Apply(operator) => {
                    let (b, a) = (stack.pop()?, stack.pop()?);
                    Operand::Number(operator.apply(&a, &b, work))
                }
            };
            work.done += STEP_WORK + operand.text_bytes();
            stack.push(operand);
        }
        stack.pop()
    }
}
