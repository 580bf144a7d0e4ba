//! Numbers and their arithmetic. Integers and floats are different values: `1` is not `1.0`.

use std::cmp::Ordering;

use crate::limits::Error;

/// A JSON number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// A signed integer.
    Integer(i64),
    /// An integer above `i64::MAX`. It calculates as a float.
    Large(u64),
    /// A finite float.
    Float(f64),
}

/// An arithmetic operation.
#[derive(Clone, Copy)]
pub enum Operator {
    /// The sum.
    Add,
    /// The product.
    Multiply,
    /// The first operand to the power of the second.
    Power,
}

impl Number {
    /// Reads decimal text, with correct rounding.
    pub(crate) fn parse(text: &str) -> Option<Number> {
        let integer = text.parse().map(Number::Integer);
        let integer = integer.or_else(|_| text.parse().map(Number::Large));
        let float = || text.parse().ok().filter(|it: &f64| it.is_finite());
        integer.ok().or_else(|| float().map(Number::Float))
    }

    pub(crate) fn unsigned(number: u64) -> Number {
        i64::try_from(number).map_or(Number::Large(number), Number::Integer)
    }

    /// The nearest float.
    pub fn to_f64(self) -> f64 {
        match self {
            Number::Integer(number) => number as f64,
            Number::Large(number) => number as f64,
            Number::Float(number) => number,
        }
    }

    /// Passes its canonical text to `take`.
    #[inline]
    pub fn with_text<R>(self, take: impl FnOnce(&str) -> R) -> R {
        match self {
            Number::Integer(number) => take(itoa::Buffer::new().format(number)),
            Number::Large(number) => take(itoa::Buffer::new().format(number)),
            Number::Float(number) => take(ryu::Buffer::new().format_finite(number)),
        }
    }

    pub(crate) fn compare(self, other: Number) -> Option<Ordering> {
        match (self, other) {
            (Number::Integer(one), Number::Integer(other)) => Some(one.cmp(&other)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }

    /// The result is an integer if both operands are.
    pub fn apply(self, operator: Operator, operand: Number) -> Result<Number, Error> {
        if let (Number::Integer(left), Number::Integer(right)) = (self, operand) {
            let result = match operator {
                Operator::Add => left.checked_add(right),
                Operator::Multiply => left.checked_mul(right),
                Operator::Power => right.try_into().ok().and_then(|it| left.checked_pow(it)),
            };
            return result.map(Number::Integer).ok_or(Error::Overflow);
        }
        let (left, right) = (self.to_f64(), operand.to_f64());
        let result = match operator {
            Operator::Add => left + right,
            Operator::Multiply => left * right,
            Operator::Power => libm::pow(left, right),
        };
        match result.is_finite() {
            true => Ok(Number::Float(result)),
            false => Err(Error::NotFinite),
        }
    }
}
