//! Parses arguments, and holds the common error replies.

use std::borrow::Cow;

use keyspace::{Element, Entry, WrongKind};

use crate::reply::Reply;

pub use keyspace::number_of as parse_integer;

/// The maximum length of a string: Redis's default `proto-max-bulk-len`.
pub const STRING_BYTES_MAX: usize = 512 << 20;

/// The key must exist.
pub const NO_SUCH_KEY: Reply<'static> = Reply::refusal("ERR no such key");
/// An argument or a value is not a 64-bit integer.
pub const NOT_AN_INTEGER: Reply<'static> =
    Reply::refusal("ERR value is not an integer or out of range");
/// Source and destination must differ.
pub const SAME_OBJECT: Reply<'static> =
    Reply::refusal("ERR source and destination objects are the same");
/// An option is unknown, incomplete or in conflict with another.
pub const SYNTAX: Reply<'static> = Reply::refusal("ERR syntax error");
/// The key holds another type.
pub const WRONG_TYPE: Reply<'static> =
    Reply::refusal("WRONGTYPE Operation against a key holding the wrong kind of value");
/// A string would exceed [`STRING_BYTES_MAX`].
pub const TOO_LONG: Reply<'static> =
    Reply::refusal("ERR string exceeds maximum allowed size (proto-max-bulk-len)");

/// The bytes of a string value.
///
/// # Errors
/// `WRONGTYPE` for other types.
#[inline]
pub fn string_of<'k>(entry: &Entry<'k>) -> Result<&'k [u8], Reply<'static>> {
    // Not `ok_or`: it would build the error eagerly, and dropping a reply costs a function call.
    let Some(string) = entry.string() else {
        return Err(WRONG_TYPE);
    };
    Ok(string)
}

impl From<WrongKind> for Reply<'static> {
    #[inline]
    fn from(_: WrongKind) -> Reply<'static> {
        WRONG_TYPE
    }
}

impl<'k> From<Element<'k>> for Reply<'k> {
    /// The element as a bulk string, borrowed if it is stored as bytes.
    #[inline]
    fn from(element: Element<'k>) -> Reply<'k> {
        Reply::Bulk(element.to_bytes())
    }
}

/// Parses an integer in canonical form, or returns [`NOT_AN_INTEGER`].
#[inline]
pub fn integer(bytes: &[u8]) -> Result<i64, Reply<'static>> {
    let Some(number) = parse_integer(bytes) else {
        return Err(NOT_AN_INTEGER);
    };
    Ok(number)
}

/// Parses an argument that Redis reads as a C `int`.
pub fn small_integer(bytes: &[u8]) -> Result<i32, Reply<'static>> {
    i32::try_from(integer(bytes)?).map_err(|_| {
        Reply::error(format_args!(
            "ERR value is out of range, value must between {} and {}",
            i32::MIN,
            i32::MAX
        ))
    })
}

/// Parses an integer that can be negated, which excludes `i64::MIN`.
pub fn negatable(bytes: &[u8]) -> Result<i64, Reply<'static>> {
    match integer(bytes)? {
        i64::MIN => Err(Reply::error(format_args!(
            "ERR value is out of range, value must between {} and {}",
            -i64::MAX,
            i64::MAX
        ))),
        number => Ok(number),
    }
}

/// Parses a non-negative integer. Any other input gives the error `refusal`.
pub fn non_negative(bytes: &[u8], refusal: &'static str) -> Result<usize, Reply<'static>> {
    let number = parse_integer(bytes).and_then(|number| usize::try_from(number).ok());
    number.ok_or_else(|| Reply::refusal(refusal))
}

/// Parses a positive integer. Any other input gives the error `refusal`.
pub fn positive(bytes: &[u8], refusal: &'static str) -> Result<usize, Reply<'static>> {
    match non_negative(bytes, refusal)? {
        0 => Err(Reply::refusal(refusal)),
        number => Ok(number),
    }
}

/// The error for a call of the command `name` with the wrong number of arguments.
pub fn wrong_arity(name: &str) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR wrong number of arguments for '{name}' command"
    ))
}

/// [`non_negative`] with the error text that most commands use.
pub fn length(bytes: &[u8]) -> Result<usize, Reply<'static>> {
    non_negative(bytes, "ERR value is out of range, must be positive")
}

/// Whether `arg` equals `word`, ignoring ASCII case.
#[inline]
pub fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// A bulk reply that owns its bytes.
pub fn owned(bytes: impl Into<Vec<u8>>) -> Reply<'static> {
    Reply::Bulk(Cow::Owned(bytes.into()))
}

/// The result of a handler. Both variants are replies, so that `?` returns an error reply early.
pub type Outcome<'k> = Result<Reply<'k>, Reply<'static>>;

/// Whether any argument equals one of `words`, ignoring ASCII case.
#[inline]
pub fn has_any(args: &[&[u8]], words: &[&str]) -> bool {
    args.iter()
        .any(|arg| words.iter().any(|word| is(arg, word)))
}
