//! The encoding of replies between nodes, from the node that ran a command to the client's node.
//!
//! A reply is a kind byte, followed by:
//!
//! | kind | reply | bytes |
//! | --- | --- | --- |
//! | 1, 2 | `OK`, `QUEUED` | |
//! | 3, 4 | null, null array | |
//! | 5, 6 | status, error | text |
//! | 7 | integer | varint, with the sign in the lowest bit |
//! | 8, 20 | double, coordinate | 8 bytes, little-endian |
//! | 9, 10 | false, true | |
//! | 11, 21 | big number, long double | text |
//! | 12 | bulk string | varint length, bytes |
//! | 13 | verbatim string | 3 bytes of format, text |
//! | 14, 15, 16 | array, set, halt | varint count, replies |
//! | 17, 18, 19 | map, pairs, by key | varint count, pairs of replies |
//! | 22 | by protocol | two replies |
//!
//! A varint is LEB128 in its shortest form; a text is a varint length and UTF-8 bytes. A kind never changes its meaning, so a node rejects
//! an unknown kind instead of misreading the reply.

use std::borrow::Cow;
use std::sync::LazyLock;
use std::vec;

use base::varint::{self, VarintError};
use base::{SlotMap, field};
use command_spec::help::Pages;
use command_spec::{Halt, Reply};
use handlers::keys::object;
use keyspace::TransactionId;

use crate::scripts::help_text;
use crate::table::COMMANDS;

/// Why a reply cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The input ends inside a reply.
    #[error("truncated reply")]
    Truncated,
    /// A number, a text or a format is not what [`encode`] writes.
    #[error("the reply has a malformed number or string")]
    Malformed,
    /// This binary does not know this kind byte.
    #[error("unknown reply type {0}: does the other node run a newer version?")]
    Kind(u8),
    /// The reply nests deeper than [`MAX_DEPTH`].
    #[error("the reply nests deeper than {MAX_DEPTH} levels")]
    Depth,
}

impl From<VarintError> for WireError {
    fn from(error: VarintError) -> WireError {
        match error {
            VarintError::Truncated => WireError::Truncated,
            VarintError::Malformed => WireError::Malformed,
        }
    }
}

/// The maximum nesting depth; a scalar reply is one level. Only replies with a JSON document exceed 32, the limit of earlier releases.
pub const MAX_DEPTH: usize = 160;

/// The number of replies for which a decoder may preallocate memory, since lengths are untrusted.
const AHEAD: usize = (64 << 10) / size_of::<Reply<'_>>();

mod kind {
    pub(super) const OK: u8 = 1;
    pub(super) const QUEUED: u8 = 2;
    pub(super) const NULL: u8 = 3;
    pub(super) const NULL_ARRAY: u8 = 4;
    pub(super) const SIMPLE: u8 = 5;
    pub(super) const ERROR: u8 = 6;
    pub(super) const INTEGER: u8 = 7;
    pub(super) const DOUBLE: u8 = 8;
    pub(super) const FALSE: u8 = 9;
    pub(super) const TRUE: u8 = 10;
    pub(super) const BIG_NUMBER: u8 = 11;
    pub(super) const BULK: u8 = 12;
    pub(super) const VERBATIM: u8 = 13;
    pub(super) const ARRAY: u8 = 14;
    pub(super) const SET: u8 = 15;
    pub(super) const HALT: u8 = 16;
    pub(super) const MAP: u8 = 17;
    pub(super) const PAIRS: u8 = 18;
    pub(super) const BY_KEY: u8 = 19;
    pub(super) const DECIMAL: u8 = 20;
    pub(super) const LONG_DOUBLE: u8 = 21;
    pub(super) const BY_PROTOCOL: u8 = 22;
}

/// The static copy of `text`, if it is a status reply of a data command other than `OK` and `QUEUED`. The decoder then returns
/// `Reply::Simple`, as the command did.
fn known_status(text: &str) -> Option<&'static str> {
    const KINDS: &[&str] = &["none", "string", "list", "set", "zset", "hash", "stream"];
    /// The encodings that PFDEBUG returns.
    const FORMS: &[&str] = &["dense", "sparse"];
    let kind = KINDS
        .iter()
        .chain(FORMS)
        .copied()
        .find(|kind| *kind == text);
    kind.or_else(|| help_line(text))
}

fn help_line(text: &str) -> Option<&'static str> {
    static PAGES: LazyLock<Pages> = LazyLock::new(|| Pages::new(&[COMMANDS]));
    let old = help_text::FORMAT2.map(|(_, old)| old);
    let mut lines = PAGES.lines().chain(object::HELP).chain(old);
    lines.find(|line| *line == text)
}

/// Appends a reply. Parts that nest deeper than [`MAX_DEPTH`] are replaced by an error.
pub fn encode(reply: &Reply<'_>, out: &mut Vec<u8>) {
    encode_at(reply, MAX_DEPTH, out);
}

/// The size of a piece of [`encode_pieces`], unless one element makes it longer.
const PIECE_BYTES: usize = 1 << 20;
/// A sender may split a piece from `encode_pieces` further, at any multiple of this size. A piece is that long only if a string extends
/// that far, and the decoder can read a string across pieces.
pub const CUT_BYTES: usize = 2 * PIECE_BYTES;

/// Encodes replies in pieces, and frees each element once it is copied, so that a large reply never exists twice.
///
/// The number of replies comes first. A piece ends between two elements, except that a long string becomes a piece without a copy.
pub fn encode_pieces(replies: Vec<Reply<'static>>) -> Vec<Vec<u8>> {
    let mut pieces = vec![Vec::new()];
    varint::put(&mut pieces[0], replies.len() as u64);
    for reply in replies {
        move_to_pieces(reply, MAX_DEPTH, &mut pieces);
    }
    pieces.retain(|piece| !piece.is_empty());
    pieces
}

fn move_to_pieces(reply: Reply<'static>, levels: usize, pieces: &mut Vec<Vec<u8>>) {
    if pieces.last().is_some_and(|last| last.len() >= PIECE_BYTES) {
        pieces.push(Vec::new());
    }
    let out = pieces.last_mut().expect("there is a first piece");
    match reply {
        Reply::Bulk(Cow::Owned(bytes)) if bytes.len() >= PIECE_BYTES => {
            out.push(kind::BULK);
            varint::put(out, bytes.len() as u64);
            pieces.push(bytes);
        }
        Reply::ByProtocol(both) if levels > 1 => {
            out.push(kind::BY_PROTOCOL);
            for half in *both {
                move_to_pieces(half, levels - 1, pieces);
            }
        }
        reply if levels > 1 && put_head(&reply, out) => {
            reply.into_each(|element| move_to_pieces(element, levels - 1, pieces));
        }
        reply => encode_at(&reply, levels, out),
    }
}

/// Appends the kind and the length of an aggregate reply. Returns false for any other reply.
fn put_head(reply: &Reply<'_>, out: &mut Vec<u8>) -> bool {
    let (kind, len) = match reply {
        // Only a client's own node makes push replies.
        Reply::Array(replies) | Reply::Push(replies) => (kind::ARRAY, replies.len()),
        Reply::Set(replies) => (kind::SET, replies.len()),
        Reply::Map(pairs) => (kind::MAP, pairs.len()),
        Reply::Pairs(pairs) => (kind::PAIRS, pairs.len()),
        Reply::ByKey(pairs) => (kind::BY_KEY, pairs.len()),
        _ => return false,
    };
    out.push(kind);
    varint::put(out, len as u64);
    true
}

fn encode_at(reply: &Reply<'_>, levels: usize, out: &mut Vec<u8>) {
    match reply {
        Reply::Ok => out.push(kind::OK),
        Reply::Queued => out.push(kind::QUEUED),
        Reply::Null => out.push(kind::NULL),
        Reply::NullArray => out.push(kind::NULL_ARRAY),
        Reply::Simple(text) => put_bytes(kind::SIMPLE, text.as_bytes(), out),
        Reply::Status(text) => put_bytes(kind::SIMPLE, text.as_bytes(), out),
        Reply::Error(text) => put_bytes(kind::ERROR, text.as_bytes(), out),
        Reply::Integer(number) => {
            out.push(kind::INTEGER);
            varint::put(out, (number << 1 ^ number >> 63) as u64);
        }
        Reply::Double(number) => {
            out.push(kind::DOUBLE);
            out.extend_from_slice(&number.to_le_bytes());
        }
        Reply::Decimal(number) => {
            out.push(kind::DECIMAL);
            out.extend_from_slice(&number.to_le_bytes());
        }
        Reply::Halted(halt) => encode_halt(halt, out),
        Reply::Boolean(false) => out.push(kind::FALSE),
        Reply::Boolean(true) => out.push(kind::TRUE),
        Reply::LongDouble(digits) => put_bytes(kind::LONG_DOUBLE, digits.as_bytes(), out),
        Reply::BigNumber(digits) => put_bytes(kind::BIG_NUMBER, digits.as_bytes(), out),
        Reply::Bulk(bytes) => put_bytes(kind::BULK, bytes, out),
        Reply::Verbatim { format, text } => {
            out.push(kind::VERBATIM);
            out.extend_from_slice(format);
            varint::put(out, text.len() as u64);
            out.extend_from_slice(text.as_bytes());
        }
        Reply::Array(_)
        | Reply::Set(_)
        | Reply::Push(_)
        | Reply::Map(_)
        | Reply::Pairs(_)
        | Reply::ByKey(_)
        | Reply::ByProtocol(_)
            if levels == 1 =>
        {
            let refusal = format!("ERR the reply nests deeper than {MAX_DEPTH} levels");
            put_bytes(kind::ERROR, refusal.as_bytes(), out);
        }
        Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => {
            put_head(reply, out);
            for reply in replies {
                encode_at(reply, levels - 1, out);
            }
        }
        Reply::ByProtocol(both) => {
            out.push(kind::BY_PROTOCOL);
            both.iter().for_each(|it| encode_at(it, levels - 1, out));
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            put_head(reply, out);
            for (key, value) in pairs {
                encode_at(key, levels - 1, out);
                encode_at(value, levels - 1, out);
            }
        }
    }
}

/// Appends a halt, the outcome of a command that must be sent again. It is a list of up to two replies, whose kinds encode the reason.
fn encode_halt(halt: &Halt, out: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    let parts = match halt {
        Halt::Locked(holder) => {
            holder.encode(&mut bytes);
            vec![Reply::bulk(&bytes)]
        }
        Halt::Foreign => Vec::new(),
        Halt::Slow => vec![Reply::ZERO],
        Halt::Moved(slots) => {
            slots.encode(&mut bytes);
            vec![Reply::Null, Reply::bulk(&bytes)]
        }
        Halt::Again => vec![Reply::Null],
        Halt::Divide(count) => vec![Reply::Null, (*count).into()],
    };
    out.extend([kind::HALT, parts.len() as u8]);
    parts.iter().for_each(|part| encode_at(part, 1, out));
}

fn decode_halt(parts: &[Reply<'_>]) -> Option<Halt> {
    Some(match parts {
        [Reply::Bulk(id)] => Halt::Locked(TransactionId::decode(&mut &id[..])?),
        [] => Halt::Foreign,
        [Reply::Integer(0)] => Halt::Slow,
        [Reply::Null, Reply::Bulk(slots)] => {
            SlotMap::decode(&mut &slots[..]).map_or(Halt::Again, Halt::Moved)
        }
        [Reply::Null, Reply::Integer(count)] => Halt::Divide(usize::try_from(*count).ok()?),
        [Reply::Null] => Halt::Again,
        _ => return None,
    })
}

fn put_bytes(kind: u8, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    varint::put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Decodes a reply from the front of `bytes`.
///
/// # Errors
/// If the bytes are not the output of [`encode`]. The position of `bytes` is then unspecified.
#[inline]
pub fn decode(bytes: &mut &[u8]) -> Result<Reply<'static>, WireError> {
    // Most replies of a batch are strings, which need no decoder.
    if let Some((&kind::BULK, mut rest)) = bytes.split_first()
        && let Ok(string) = varint::take_bytes(&mut rest)
    {
        *bytes = rest;
        return Ok(Reply::Bulk(Cow::Owned(string.to_vec())));
    }
    decode_any(bytes)
}

fn decode_any(bytes: &mut &[u8]) -> Result<Reply<'static>, WireError> {
    let mut decoder = Decoder::new(bytes, Vec::new());
    let reply = decoder.reply(MAX_DEPTH)?;
    *bytes = &bytes[decoder.at..];
    Ok(reply)
}

/// Decodes the output of [`encode_pieces`], and frees each piece once it is read.
///
/// # Errors
/// If the pieces are malformed or truncated.
pub fn decode_pieces(pieces: Vec<Vec<u8>>) -> Result<Vec<Reply<'static>>, WireError> {
    let mut decoder = Decoder::new(&[], pieces);
    let replies = decoder.all(MAX_DEPTH, Decoder::reply)?;
    match decoder.left_bytes() {
        0 => Ok(replies),
        _ => Err(WireError::Malformed),
    }
}

struct Decoder<'a> {
    piece: Cow<'a, [u8]>,
    /// The read offset in `piece`.
    at: usize,
    later: vec::IntoIter<Vec<u8>>,
    later_bytes: usize,
    /// The number of replies for which memory may still be preallocated.
    ahead: usize,
}

impl<'a> Decoder<'a> {
    fn new(first: &'a [u8], later: Vec<Vec<u8>>) -> Decoder<'a> {
        Decoder {
            piece: Cow::Borrowed(first),
            at: 0,
            later_bytes: later.iter().map(Vec::len).sum(),
            later: later.into_iter(),
            ahead: AHEAD,
        }
    }

    fn reply(&mut self, levels: usize) -> Result<Reply<'static>, WireError> {
        let levels = levels - 1;
        let [kind] = self.take::<1>()?;
        Ok(match kind {
            kind::OK => Reply::Ok,
            kind::QUEUED => Reply::Queued,
            kind::NULL => Reply::Null,
            kind::NULL_ARRAY => Reply::NullArray,
            kind::SIMPLE => {
                let text = self.text()?;
                match known_status(&text) {
                    Some(status) => Reply::Simple(status),
                    None => Reply::status(text),
                }
            }
            kind::ERROR => Reply::error(self.text()?),
            kind::INTEGER => {
                let number = self.number()?;
                Reply::Integer((number >> 1) as i64 ^ -((number & 1) as i64))
            }
            kind::DOUBLE => Reply::Double(f64::from_le_bytes(self.take()?)),
            kind::DECIMAL => Reply::Decimal(f64::from_le_bytes(self.take()?)),
            kind::FALSE => Reply::Boolean(false),
            kind::TRUE => Reply::Boolean(true),
            kind::BIG_NUMBER => {
                let text = self.text()?;
                let digits = text.strip_prefix('-').unwrap_or(&text);
                if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
                    return Err(WireError::Malformed);
                }
                Reply::BigNumber(text)
            }
            kind::LONG_DOUBLE => {
                let text = self.text()?;
                text.parse::<f64>().map_err(|_| WireError::Malformed)?;
                Reply::LongDouble(text)
            }
            kind::BULK => Reply::Bulk(Cow::Owned(self.string()?)),
            kind::VERBATIM => {
                let format = self.take()?;
                if !format.is_ascii() {
                    return Err(WireError::Malformed);
                }
                let text = self.text()?;
                Reply::Verbatim { format, text }
            }
            kind::ARRAY => Reply::Array(self.all(levels, Decoder::reply)?),
            kind::SET => Reply::Set(self.all(levels, Decoder::reply)?),
            kind::HALT => decode_halt(&self.all(levels, Decoder::reply)?)
                .ok_or(WireError::Malformed)?
                .reply(),
            kind::MAP => Reply::Map(self.all(levels, Decoder::pair)?),
            kind::PAIRS => Reply::Pairs(self.all(levels, Decoder::pair)?),
            kind::BY_KEY => Reply::ByKey(self.all(levels, Decoder::pair)?),
            kind::BY_PROTOCOL if levels == 0 => return Err(WireError::Depth),
            kind::BY_PROTOCOL => Reply::ByProtocol(Box::new(self.pair(levels)?.into())),
            other => return Err(WireError::Kind(other)),
        })
    }

    fn pair(&mut self, levels: usize) -> Result<(Reply<'static>, Reply<'static>), WireError> {
        Ok((self.reply(levels)?, self.reply(levels)?))
    }

    fn all<T>(
        &mut self,
        levels: usize,
        one: impl Fn(&mut Decoder<'a>, usize) -> Result<T, WireError>,
    ) -> Result<Vec<T>, WireError> {
        // Each element takes at least one byte, so the count cannot exceed the remaining bytes.
        let count = self.length()?;
        if levels == 0 {
            return Err(WireError::Depth);
        }
        let ahead = count.min(self.ahead / 2);
        self.ahead -= ahead;
        let mut all = Vec::with_capacity(ahead);
        for _ in 0..count {
            all.push(one(self, levels)?);
        }
        Ok(all)
    }

    fn left_bytes(&self) -> usize {
        self.piece.len() - self.at + self.later_bytes
    }

    /// Calls `read` on the unread part of the current piece, or on the next piece if this one is exhausted.
    #[inline]
    fn read<'d, T>(&'d mut self, read: impl FnOnce(&mut &'d [u8]) -> T) -> T {
        if self.at == self.piece.len()
            && let Some(next) = self.later.next()
        {
            self.later_bytes -= next.len();
            (self.piece, self.at) = (Cow::Owned(next), 0);
        }
        let mut rest = &self.piece[self.at..];
        let taken = read(&mut rest);
        self.at = self.piece.len() - rest.len();
        taken
    }

    fn number(&mut self) -> Result<u64, WireError> {
        Ok(self.read(varint::take)?)
    }

    /// Decodes a length, which must not exceed the number of remaining bytes.
    fn length(&mut self) -> Result<usize, WireError> {
        let length = usize::try_from(self.number()?).ok();
        let length = length.filter(|length| *length <= self.left_bytes());
        length.ok_or(WireError::Truncated)
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        self.read(field::take).ok_or(WireError::Truncated)
    }

    fn string(&mut self) -> Result<Vec<u8>, WireError> {
        let length = self.length()?;
        let mut string = Vec::with_capacity(length);
        while string.len() < length {
            self.read(|bytes| {
                let (part, rest) = bytes.split_at(bytes.len().min(length - string.len()));
                string.extend_from_slice(part);
                *bytes = rest;
            });
        }
        Ok(string)
    }

    fn text(&mut self) -> Result<String, WireError> {
        String::from_utf8(self.string()?).map_err(|_| WireError::Malformed)
    }
}

#[cfg(test)]
mod tests;
