//! What ends a script, or a part of it, before its time.

use std::rc::Rc;

use crate::value::Value;

/// Something went wrong, or a coroutine has something to hand out.
#[derive(Debug)]
pub struct Error(pub(crate) Box<Raised>);

#[derive(Debug)]
pub(crate) struct Raised {
    pub(crate) what: What,
    /// Where it was raised: what the source is called, and the line.
    pub(crate) place: Option<(Rc<str>, u32)>,
}

/// What was raised.
#[derive(Debug)]
pub(crate) enum What {
    /// Any value, as `error` raises it.
    Value(Value),
    /// A text that is yet to get its place.
    Text(String),
    /// A text that tells no place.
    Bare(String),
    /// An argument of a library's function is wrong; counted from 1.
    Argument(usize, String),
    /// The script has no memory left. No script can catch this.
    Memory,
    /// The script has no time left. No script can catch this.
    Time,
    /// A coroutine pauses, with these values.
    Yield(Vec<Value>),
    /// The host cannot answer a call yet. No script can catch this.
    Suspend,
}

impl Error {
    pub(crate) fn of(what: What) -> Error {
        Error(Box::new(Raised { what, place: None }))
    }

    /// An error with that text, before which its place will stand.
    #[cold]
    pub fn text(text: impl Into<String>) -> Error {
        Error::of(What::Text(text.into()))
    }

    /// An error with nothing but that text.
    #[cold]
    pub(crate) fn bare(text: &str) -> Error {
        Error::of(What::Bare(text.to_owned()))
    }

    /// An error of that value.
    #[cold]
    pub fn value(value: Value) -> Error {
        Error::of(What::Value(value))
    }

    #[cold]
    pub(crate) fn argument(index: usize, text: impl Into<String>) -> Error {
        Error::of(What::Argument(index, text.into()))
    }

    #[cold]
    pub(crate) fn memory() -> Error {
        Error::of(What::Memory)
    }

    #[cold]
    pub(crate) fn time() -> Error {
        Error::of(What::Time)
    }

    /// Whether `pcall` may turn it into a value.
    pub(crate) fn can_be_caught(&self) -> bool {
        !matches!(
            self.0.what,
            What::Memory | What::Time | What::Yield(_) | What::Suspend
        )
    }
}
