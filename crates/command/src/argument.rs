//! Parses arguments, and holds the common error replies.

use std::borrow::Cow;

use keyspace::{Element, Entry, WrongKind};

use crate::reply::Reply;

pub use keyspace::number_of as parse_integer;

/// The longest string: `proto-max-bulk-len` of Redis by default.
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

/// The bytes of a string.
///
/// # Errors
/// `WRONGTYPE` for other kinds.
#[inline]
pub fn string_of<'k>(entry: &Entry<'k>) -> Result<&'k [u8], Reply<'static>> {
    // The refusal is made only if it is needed: to drop a reply is a call.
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
    /// The element's bytes, borrowed where they stand as such.
    #[inline]
    fn from(element: Element<'k>) -> Reply<'k> {
        Reply::Bulk(element.to_bytes())
    }
}

/// A whole number in its only accepted form, or the refusal.
#[inline]
pub fn integer(bytes: &[u8]) -> Result<i64, Reply<'static>> {
    let Some(number) = parse_integer(bytes) else {
        return Err(NOT_AN_INTEGER);
    };
    Ok(number)
}

/// A number where Redis reads a C `int`.
pub fn small_integer(bytes: &[u8]) -> Result<i32, Reply<'static>> {
    i32::try_from(integer(bytes)?).map_err(|_| {
        Reply::error(format_args!(
            "ERR value is out of range, value must between {} and {}",
            i32::MIN,
            i32::MAX
        ))
    })
}

/// A whole number whose negative is one as well.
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

/// A whole number that is not negative; what is none has that refusal.
pub fn non_negative(bytes: &[u8], refusal: &'static str) -> Result<usize, Reply<'static>> {
    let number = parse_integer(bytes).and_then(|number| usize::try_from(number).ok());
    number.ok_or_else(|| Reply::refusal(refusal))
}

/// An integer above 0, or that refusal.
pub fn positive(bytes: &[u8], refusal: &'static str) -> Result<usize, Reply<'static>> {
    match non_negative(bytes, refusal)? {
        0 => Err(Reply::refusal(refusal)),
        number => Ok(number),
    }
}

/// The refusal of a call of that command with the wrong number of arguments.
pub fn wrong_arity(name: &str) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR wrong number of arguments for '{name}' command"
    ))
}

/// [`non_negative`] with the refusal that most commands have.
pub fn length(bytes: &[u8]) -> Result<usize, Reply<'static>> {
    non_negative(bytes, "ERR value is out of range, must be positive")
}

/// Whether the argument is that word, in any case.
#[inline]
pub fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// A reply of owned bytes.
pub fn owned(bytes: impl Into<Vec<u8>>) -> Reply<'static> {
    Reply::Bulk(Cow::Owned(bytes.into()))
}

/// What a handler comes to: both are replies, and `?` stops at a refusal.
pub type Outcome<'k> = Result<Reply<'k>, Reply<'static>>;

/// Whether one of the arguments is one of these words, in any case.
#[inline]
pub fn has_any(args: &[&[u8]], words: &[&str]) -> bool {
    args.iter()
        .any(|arg| words.iter().any(|word| is(arg, word)))
}
