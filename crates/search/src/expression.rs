//! The expressions of `APPLY` and `FILTER`.

use crate::{Error, Value};

/// A parsed expression.
#[derive(Clone, Debug)]
pub struct Expression;

impl Expression {
    /// # Errors
    /// It is invalid, or too large.
    pub fn parse(text: &[u8]) -> Result<Expression, Error> {
        todo!()
    }

    /// The names of the properties that it reads, without `@`. Each comes once.
    pub fn properties(&self) -> &[Vec<u8>] {
        todo!()
    }

    /// Whether it is true. `property` takes a position in [`Expression::properties`].
    ///
    /// # Errors
    /// An operand is missing or has the wrong type.
    pub fn holds<'v>(&self, property: &dyn Fn(usize) -> &'v Value) -> Result<bool, Error> {
        todo!()
    }
}
