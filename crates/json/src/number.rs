//! Numbers and their arithmetic. Integers and floats are different values: `1` is not `1.0`.

use std::cmp::Ordering;

use base::{Feature, Format};

use crate::limits::Error;

/// A JSON number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// A signed integer.
    Integer(i64),
    /// An integer above `i64::MAX`.
    Large(u64),
    /// A finite float.
    Float(f64),
}

/// How numbers are read, compared and calculated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbers {
    /// A float is the nearest to its text, and an integer keeps all its digits.
    Exact,
    /// As in Redis and in log entries of format 4: the last bit of a float may be wrong, and a [`Number::Large`] acts as a float.
    Rounded,
}

impl Numbers {
    /// Those of an entry in that format.
    pub fn of(format: Format) -> Numbers {
        match format.has(Feature::ExactJsonNumbers) {
            true => Numbers::Exact,
            false => Numbers::Rounded,
        }
    }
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

    fn integer(self) -> Option<i128> {
        match self {
            Number::Integer(number) => Some(number.into()),
            Number::Large(number) => Some(number.into()),
            Number::Float(_) => None,
        }
    }

    pub(crate) fn compare(self, other: Number, numbers: Numbers) -> Option<Ordering> {
        // Different integers can have the same nearest float.
        let exact = |it: Number| (it.to_f64(), it.integer().unwrap_or(it.to_f64() as i128));
        match (self, other, numbers) {
            (Number::Integer(one), Number::Integer(other), _) => Some(one.cmp(&other)),
            (.., Numbers::Exact) => exact(self).partial_cmp(&exact(other)),
            (.., Numbers::Rounded) => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }

    /// The result is an integer if both operands are. As in Redis, that of two signed integers must be one too.
    pub fn apply(
        self,
        operator: Operator,
        operand: Number,
        numbers: Numbers,
    ) -> Result<Number, Error> {
        let are_signed = matches!((self, operand), (Number::Integer(_), Number::Integer(_)));
        if let Some((left, right)) = self.integer().zip(operand.integer())
            && (are_signed || numbers == Numbers::Exact)
        {
            let result = match operator {
                Operator::Add => left.checked_add(right),
                Operator::Multiply => left.checked_mul(right),
                Operator::Power => right.try_into().ok().and_then(|it| left.checked_pow(it)),
            };
            let result = result.ok_or(Error::Overflow)?;
            return match (i64::try_from(result), u64::try_from(result)) {
                (Ok(signed), _) => Ok(Number::Integer(signed)),
                (_, Ok(large)) if !are_signed => Ok(Number::Large(large)),
                _ => Err(Error::Overflow),
            };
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
