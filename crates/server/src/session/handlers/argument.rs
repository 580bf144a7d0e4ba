//! Argument parsing, common errors and reply constructors for the handlers.

use std::borrow::Cow;

use engine::Reply;
pub(super) use keyspace::number_of as parse_integer;

pub(super) const NOT_AN_INTEGER: Reply<'static> =
    refusal("ERR value is not an integer or out of range");
pub(super) const SYNTAX: Reply<'static> = refusal("ERR syntax error");

/// An error reply with a constant text.
pub(super) const fn refusal(text: &'static str) -> Reply<'static> {
    Reply::Error(Cow::Borrowed(text))
}

/// Whether the argument equals `word`, ignoring case.
pub(super) fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// Parses `ON` or `OFF`.
///
/// # Errors
/// A syntax error for any other word.
pub(super) fn on_off(arg: &[u8]) -> Result<bool, Reply<'static>> {
    match arg {
        _ if is(arg, "on") => Ok(true),
        _ if is(arg, "off") => Ok(false),
        _ => Err(SYNTAX),
    }
}

/// An argument as text for an error message, up to its first NUL.
pub(super) fn shown(arg: &[u8]) -> Cow<'_, str> {
    let text = arg.split(|&byte| byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(text)
}

/// A string reply of owned bytes.
pub(super) fn bulk(bytes: impl Into<Vec<u8>>) -> Reply<'static> {
    Reply::Bulk(Cow::Owned(bytes.into()))
}

/// A string reply of constant text.
pub(super) const fn word(text: &'static str) -> Reply<'static> {
    Reply::bulk(text.as_bytes())
}

/// A set of status replies.
pub(super) fn statuses(names: impl Iterator<Item = &'static str>) -> Reply<'static> {
    Reply::Set(names.map(Reply::Simple).collect())
}

/// A verbatim string of plain text.
pub(super) fn verbatim(text: String) -> Reply<'static> {
    let format = *b"txt";
    Reply::Verbatim { format, text }
}

/// An integer reply, at most `i64::MAX`.
pub(super) fn number(number: u64) -> Reply<'static> {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// A map whose keys are constant words.
pub(super) fn map(fields: Vec<(&'static str, Reply<'static>)>) -> Reply<'static> {
    let pairs = fields.into_iter().map(|(name, value)| (word(name), value));
    Reply::Map(pairs.collect())
}

/// The refusal of a subcommand that has the right name and too many arguments.
pub(super) fn too_many(container: &str, subcommand: &[u8]) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try {container} HELP.",
        shown(subcommand)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_have_one_form() {
        assert_eq!(parse_integer(b"0"), Some(0));
        assert_eq!(parse_integer(b"-9223372036854775808"), Some(i64::MIN));
        for wrong in [
            &b""[..],
            b"+1",
            b"01",
            b"-0",
            b" 1",
            b"1x",
            b"9223372036854775808",
            b"\xff",
        ] {
            assert_eq!(parse_integer(wrong), None, "{wrong:?}");
        }
    }
}
