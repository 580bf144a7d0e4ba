//! The values of rows, sort keys and expressions.

use std::borrow::Cow;
use std::cmp::Ordering;

/// A value that a document or an expression has.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// None.
    #[default]
    Null,
    /// It may be NaN.
    Number(f64),
    /// Any bytes.
    Text(Vec<u8>),
    /// Several.
    List(Vec<Value>),
}

// Also has a `base::layout::Plain` layout, with a limit on the depth of lists.
impl Value {
    /// A total order: numbers, then texts, then lists, then nulls.
    pub fn compare(&self, other: &Value) -> Ordering {
        todo!()
    }

    /// A number or text as replies show it.
    pub fn to_text(&self) -> Option<Cow<'_, [u8]>> {
        todo!()
    }

    /// About the memory that it takes.
    pub fn memory_bytes(&self) -> usize {
        todo!()
    }
}
