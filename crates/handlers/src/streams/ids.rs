//! Parses and formats the ids of stream entries.

use base::Timestamp;
use command_spec::Reply;
use command_spec::argument::owned;
use keyspace::StreamId;

const INVALID: Reply<'static> =
    Reply::refusal("ERR Invalid stream ID specified as stream command argument");

/// Parses an unsigned integer as C does, allowing leading spaces, a plus sign and zeros.
fn number(text: &[u8]) -> Option<u64> {
    let text = text.trim_ascii_start();
    let digits = text.strip_prefix(b"+").unwrap_or(text);
    let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    is_number.then(|| std::str::from_utf8(digits).ok()?.parse().ok())?
}

/// The parts before and after the hyphen.
fn parts(arg: &[u8]) -> (&[u8], Option<&[u8]>) {
    match memchr::memchr(b'-', arg) {
        Some(at) => (&arg[..at], Some(&arg[at + 1..])),
        None => (arg, None),
    }
}

/// Parses `ms-seq`, or `ms` alone with `missing` as the sequence number.
fn read(arg: &[u8], missing: u64) -> Option<StreamId> {
    let (ms, seq) = parts(arg);
    Some(StreamId {
        ms: number(ms)?,
        seq: seq.map_or(Some(missing), number)?,
    })
}

/// Parses an id. A missing sequence number is 0.
pub(super) fn parse(arg: &[u8]) -> Result<StreamId, Reply<'static>> {
    read(arg, 0).ok_or(INVALID)
}

/// Like [`parse`], without building an error reply.
pub(super) fn try_parse(arg: &[u8]) -> Option<StreamId> {
    read(arg, 0)
}

/// Parses a list of ids.
pub(super) fn parse_all(args: &[&[u8]]) -> Result<Vec<StreamId>, Reply<'static>> {
    args.iter().map(|arg| parse(arg)).collect()
}

/// Parses `-` and `+`, the minimum and the maximum id.
fn edge(arg: &[u8]) -> Option<StreamId> {
    match arg {
        b"-" => Some(StreamId::MIN),
        b"+" => Some(StreamId::MAX),
        _ => None,
    }
}

/// Parses an id, `-` or `+`.
pub(super) fn parse_or_edge(arg: &[u8]) -> Result<StreamId, Reply<'static>> {
    edge(arg).map_or_else(|| parse(arg), Ok)
}

/// Parses the start of a range, which is exclusive after `(`. Returns the first id in the range.
pub(super) fn start(arg: &[u8]) -> Result<StreamId, Reply<'static>> {
    bound(arg, 0, StreamId::next).map_err(|refusal| {
        refusal.unwrap_or(Reply::refusal("ERR invalid start ID for the interval"))
    })
}

/// Parses the end of a range, like [`start`]. An id without a sequence number includes all entries of its millisecond.
pub(super) fn end(arg: &[u8]) -> Result<StreamId, Reply<'static>> {
    bound(arg, u64::MAX, StreamId::previous)
        .map_err(|refusal| refusal.unwrap_or(Reply::refusal("ERR invalid end ID for the interval")))
}

/// Parses a bound and makes it inclusive. The error is `None` if an exclusive bound has no id beyond it.
fn bound(
    arg: &[u8],
    missing: u64,
    inwards: fn(StreamId) -> Option<StreamId>,
) -> Result<StreamId, Option<Reply<'static>>> {
    match arg {
        [b'(', open @ ..] if !open.is_empty() => {
            inwards(read(open, missing).ok_or(Some(INVALID))?).ok_or(None)
        }
        _ => edge(arg)
            .or_else(|| read(arg, missing))
            .ok_or(Some(INVALID)),
    }
}

/// The id argument of XADD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`: the next one by the clock.
    Next,
    /// `ms-*`: the next id within this millisecond.
    NextOf(u64),
    /// An explicit id.
    Given(StreamId),
}

impl NewId {
    pub(super) fn parse(arg: &[u8]) -> Result<NewId, Reply<'static>> {
        match parts(arg) {
            (ms, Some(b"*")) => number(ms).map(NewId::NextOf).ok_or(INVALID),
            _ => parse(arg).map(NewId::Given),
        }
    }

    /// Resolves the id, given the stream's `last` id; `None` if the result would not be greater than `last`.
    pub(super) fn after(self, last: StreamId, now: Timestamp) -> Option<StreamId> {
        let first_of = |ms| StreamId { ms, seq: 0 };
        let id = match self {
            NewId::Next if now.millis() > last.ms => first_of(now.millis()),
            NewId::Next => last.next()?,
            NewId::NextOf(ms) if ms == last.ms => StreamId {
                ms,
                seq: last.seq.checked_add(1)?,
            },
            NewId::NextOf(ms) => first_of(ms),
            NewId::Given(id) => id,
        };
        (id > last).then_some(id)
    }
}

/// Formats an id as a bulk string.
pub(super) fn reply(id: StreamId) -> Reply<'static> {
    let mut text = Vec::with_capacity(24);
    text.extend_from_slice(itoa::Buffer::new().format(id.ms).as_bytes());
    text.push(b'-');
    text.extend_from_slice(itoa::Buffer::new().format(id.seq).as_bytes());
    owned(text)
}

#[cfg(test)]
mod tests {

    use super::*;

    const fn id(ms: u64, seq: u64) -> StreamId {
        StreamId { ms, seq }
    }

    #[test]
    fn ids_are_read_in_all_their_forms() {
        assert_eq!(try_parse(b"5-7"), Some(id(5, 7)));
        assert_eq!(try_parse(b"5"), Some(id(5, 0)));
        assert_eq!(try_parse(b"007-+1"), Some(id(7, 1)));
        assert_eq!(
            try_parse(b"18446744073709551615-18446744073709551615"),
            Some(StreamId::MAX)
        );
        for wrong in [
            &b""[..],
            b"-",
            b"+",
            b"5-",
            b"-5",
            b"5-7-9",
            b"5-*",
            b"a",
            b"5-a",
            b"18446744073709551616",
        ] {
            assert_eq!(try_parse(wrong), None, "{}", wrong.escape_ascii());
        }
    }

    #[test]
    fn bounds_may_be_open() {
        assert_eq!(start(b"(5-7"), Ok(id(5, 8)));
        assert_eq!(end(b"(5-0"), Ok(id(4, u64::MAX)));
        assert_eq!(end(b"5"), Ok(id(5, u64::MAX)));
        assert_eq!(start(b"-"), Ok(StreamId::MIN));
        assert_eq!(end(b"+"), Ok(StreamId::MAX));
        let nothing = Reply::refusal("ERR invalid end ID for the interval");
        assert_eq!(end(b"(0-0"), Err(nothing));
        for wrong in [&b"("[..], b"(-", b"(+"] {
            assert_eq!(start(wrong), Err(INVALID));
        }
    }

    #[test]
    fn new_ids_come_after_the_last() {
        let now = Timestamp::from_millis(50);
        let after = |new: NewId, last| new.after(last, now);
        assert_eq!(after(NewId::Next, id(49, 9)), Some(id(50, 0)));
        assert_eq!(after(NewId::Next, id(50, 0)), Some(id(50, 1)));
        assert_eq!(after(NewId::Next, id(60, u64::MAX)), Some(id(61, 0)));
        assert_eq!(after(NewId::Next, StreamId::MAX), None);
        assert_eq!(after(NewId::NextOf(0), StreamId::MIN), Some(id(0, 1)));
        assert_eq!(after(NewId::NextOf(7), id(7, 3)), Some(id(7, 4)));
        assert_eq!(after(NewId::NextOf(8), id(7, 3)), Some(id(8, 0)));
        assert_eq!(after(NewId::NextOf(6), id(7, 3)), None);
        assert_eq!(after(NewId::NextOf(7), id(7, u64::MAX)), None);
        assert_eq!(after(NewId::Given(id(7, 3)), id(7, 3)), None);
    }
}
