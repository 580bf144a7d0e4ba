//! Command replies, independent of the protocol version that encodes them.

use std::borrow::Cow;
use std::fmt;

use keyspace::tier::Damage;

use crate::halt::Halt;

/// The error for a command that has read a damaged value. It names `fallback_key` if the damage record has no key.
#[cold]
pub fn damaged(damage: &Damage, fallback_key: Option<&[u8]>) -> Reply<'static> {
    const SHOWN_BYTES: usize = 256;
    let value = match damage.key.as_deref().or(fallback_key) {
        Some(key) => {
            let (shown, rest) = key.split_at(key.len().min(SHOWN_BYTES));
            let ellipsis = if rest.is_empty() { "" } else { "..." };
            format!("the value of key '{}{ellipsis}'", shown.escape_ascii())
        }
        None => "a value".to_owned(),
    };
    let remedy = "retry if the shard has other replicas; otherwise delete or overwrite the key, or restore it from a backup";
    Reply::Error(format!("ERR {value} is damaged on disk; {remedy}").into())
}

/// A command's reply. It may borrow from the keyspace, so that a read copies nothing.
///
/// The types are those of RESP3; a RESP2 connection gets the RESP2 equivalent.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply<'k> {
    /// `OK`.
    Ok,
    /// `QUEUED`.
    Queued,
    /// Null; the null bulk string in RESP2.
    Null,
    /// Null; the null array in RESP2.
    NullArray,
    /// A simple string.
    Simple(&'static str),
    /// A simple string built by a script, without line breaks.
    Status(String),
    /// An error: its code, a space and the message, without the leading `-` or line breaks.
    Error(Cow<'static, str>),
    /// A signed 64-bit integer.
    Integer(i64),
    /// A floating-point number; a bulk string in RESP2.
    Double(f64),
    /// A geographic coordinate. It differs from a double only for scripts in format 1 entries.
    Decimal(f64),
    /// A number with more digits than a double has, as text: a double in RESP3, a bulk string in RESP2. Not in format 1.
    LongDouble(String),
    /// A boolean; 1 or 0 in RESP2.
    Boolean(bool),
    /// An integer of any size, in decimal digits; a bulk string in RESP2.
    BigNumber(String),
    /// A bulk string.
    Bulk(Cow<'k, [u8]>),
    /// Human-readable text with its format; a bulk string in RESP2.
    Verbatim {
        /// `txt` or `mkd`.
        format: [u8; 3],
        /// The text, without the format prefix.
        text: String,
    },
    /// Replies in order.
    Array(Vec<Reply<'k>>),
    /// Replies without order; an array in RESP2.
    Set(Vec<Reply<'k>>),
    /// Key-value pairs; a flat array in RESP2.
    Map(Vec<(Reply<'k>, Reply<'k>)>),
    /// Ordered pairs that may repeat: an array of two-element arrays in RESP3, a flat array in RESP2.
    Pairs(Vec<(Reply<'k>, Reply<'k>)>),
    /// Results by key, as XREAD returns them: a map in RESP3, an array of two-element arrays in RESP2.
    ByKey(Vec<(Reply<'k>, Reply<'k>)>),
    /// An out-of-band message; an array in RESP2.
    Push(Vec<Reply<'k>>),
    /// A RESP2 reply and a RESP3 reply, for commands whose replies differ in structure. From format 4 on.
    ByProtocol(Box<[Reply<'k>; 2]>),
    /// Not a client reply: the command has had no effect, and its coordinator must send it again.
    Halted(Box<Halt>),
}

const _: () = assert!(
    size_of::<Reply<'_>>() <= 32,
    "replies are moved on the hot path"
);

/// The error for a reply longer than [`Reply::OWNED_BYTES_MAX`].
pub const TOO_LONG: Reply<'static> =
    Reply::refusal("ERR the reply would take more than 1 GiB: ask for less at once");

impl<'k> Reply<'k> {
    /// The integer 0.
    pub const ZERO: Reply<'static> = Reply::Integer(0);
    /// The integer 1.
    pub const ONE: Reply<'static> = Reply::Integer(1);
    /// The empty string.
    pub const EMPTY_BULK: Reply<'static> = Reply::Bulk(Cow::Borrowed(b""));

    /// An error with a constant text.
    pub const fn refusal(text: &'static str) -> Reply<'static> {
        Reply::Error(Cow::Borrowed(text))
    }

    /// An error. Line breaks in the text become spaces, so that the text cannot forge another reply.
    pub fn error(text: impl fmt::Display) -> Reply<'static> {
        let mut text = text.to_string();
        if text.contains(['\r', '\n']) {
            text = text
                .trim_end_matches(['\r', '\n'])
                .replace(['\r', '\n'], " ");
        }
        Reply::Error(Cow::Owned(text))
    }

    /// A simple string. Line breaks in the text become spaces.
    pub fn status(text: impl fmt::Display) -> Reply<'static> {
        Reply::Status(text.to_string().replace(['\r', '\n'], " "))
    }

    /// A bulk string that borrows its bytes.
    pub const fn bulk(bytes: &'k [u8]) -> Reply<'k> {
        Reply::Bulk(Cow::Borrowed(bytes))
    }

    /// The maximum size of an owned reply.
    pub const OWNED_BYTES_MAX: usize = 1 << 30;

    /// The approximate size on the wire; never less than the size of the content.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        match self {
            Reply::Ok | Reply::Null | Reply::Integer(_) => Reply::HEAD,
            Reply::Bulk(bytes) => Reply::HEAD + bytes.len(),
            other => Reply::HEAD + other.content_bytes(),
        }
    }

    /// The approximate memory of an owned copy. For tiny elements, that is several times [`Reply::size_bytes`]. From format 3 on, this size
    /// decides whether logged commands run, so all replicas must agree on it. All short errors count the same, whatever their wording.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        match self {
            Reply::Ok | Reply::Null | Reply::Integer(_) | Reply::Double(_) => ELEMENT_BYTES,
            Reply::Simple(text) => ELEMENT_BYTES + text.len(),
            Reply::Bulk(bytes) => ELEMENT_BYTES + bytes.len(),
            other => ELEMENT_BYTES + other.nested_memory_bytes(),
        }
    }

    fn nested_memory_bytes(&self) -> usize {
        match self {
            Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => {
                replies.iter().map(Reply::memory_bytes).sum()
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                let pairs = pairs.iter();
                pairs
                    .map(|(key, value)| key.memory_bytes() + value.memory_bytes())
                    .sum()
            }
            Reply::ByProtocol(both) => both.iter().map(Reply::memory_bytes).sum(),
            Reply::Halted(halt) => halt.logged_bytes(ELEMENT_BYTES),
            other => other.logged_bytes() - Reply::HEAD,
        }
    }

    /// The size that counts towards the reply limits of logged commands. All replicas must agree on it, but versions may word an error
    /// differently, so all short errors count the same.
    #[inline]
    pub fn logged_bytes(&self) -> usize {
        match self {
            Reply::Error(_) => self.size_bytes().max(512),
            _ => self.size_bytes(),
        }
    }

    /// The maximum size of a type marker, a length and line breaks.
    const HEAD: usize = 16;

    fn content_bytes(&self) -> usize {
        let all = |replies: &[Reply<'_>]| replies.iter().map(Reply::size_bytes).sum::<usize>();
        match self {
            Reply::Bulk(bytes) => bytes.len(),
            Reply::ByProtocol(both) => all(&**both),
            Reply::Halted(halt) => halt.logged_bytes(Reply::HEAD),
            Reply::Error(text) => text.len(),
            Reply::Simple(text) => text.len(),
            Reply::Status(text) | Reply::LongDouble(text) => text.len(),
            Reply::BigNumber(text) | Reply::Verbatim { text, .. } => text.len(),
            Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => all(replies),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                let pair =
                    |(key, value): &(Reply<'_>, Reply<'_>)| key.size_bytes() + value.size_bytes();
                pairs.iter().map(pair).sum()
            }
            Reply::Ok
            | Reply::Queued
            | Reply::Null
            | Reply::NullArray
            | Reply::Integer(_)
            | Reply::Double(_)
            | Reply::Decimal(_)
            | Reply::Boolean(_) => 0,
        }
    }

    /// Drops the reply. For the common replies, which own no memory, this avoids calling the recursive destructor.
    #[inline(always)]
    pub fn discard(self) {
        if let Reply::Ok | Reply::Null | Reply::Integer(_) | Reply::Bulk(Cow::Borrowed(_)) = self {
            std::mem::forget(self);
        }
    }

    /// Passes each nested reply to `take`, in order. Pairs are flattened.
    pub fn into_each(self, mut take: impl FnMut(Reply<'k>)) {
        match self {
            Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => {
                replies.into_iter().for_each(take);
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                for (first, second) in pairs {
                    take(first);
                    take(second);
                }
            }
            _ => {}
        }
    }

    /// Whether this is an error reply.
    pub const fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }

    /// Whether the command must be sent again.
    pub const fn is_halted(&self) -> bool {
        matches!(self, Reply::Halted(_))
    }

    /// An owned copy, or [`TOO_LONG`]. Some calls can repeat the same data any number of times, so a borrowed reply may be far larger than
    /// the available memory.
    pub fn into_owned(self) -> Reply<'static> {
        self.into_owned_within(|| usize::MAX)
    }

    /// Like [`Reply::into_owned`], but returns `OOM` if the copy exceeds `limit`, which is called only for a large reply. A single string
    /// is exempt from that limit.
    pub fn into_owned_within(self, limit: impl FnOnce() -> usize) -> Reply<'static> {
        let memory_bytes = self.memory_bytes();
        self.into_owned_measured(memory_bytes, limit)
    }

    /// Like [`Reply::into_owned_within`], for a caller that has computed [`Reply::memory_bytes`], which takes a pass over all elements.
    pub fn into_owned_measured(
        self,
        memory_bytes: usize,
        limit: impl FnOnce() -> usize,
    ) -> Reply<'static> {
        match memory_bytes {
            ..=LEAST_BYTES => self.owned(),
            _ if self.size_bytes() > Self::OWNED_BYTES_MAX => TOO_LONG,
            bytes if !matches!(self, Reply::Bulk(_)) && bytes > limit() => NO_MEMORY,
            _ => self.owned(),
        }
    }

    fn owned(self) -> Reply<'static> {
        let all = |replies: Vec<Reply<'k>>| replies.into_iter().map(Reply::owned).collect();
        let both = |pairs: Vec<(Reply<'k>, Reply<'k>)>| {
            let pairs = pairs.into_iter();
            pairs
                .map(|(key, value)| (key.owned(), value.owned()))
                .collect()
        };
        match self {
            Reply::Ok => Reply::Ok,
            Reply::Queued => Reply::Queued,
            Reply::Null => Reply::Null,
            Reply::NullArray => Reply::NullArray,
            Reply::Simple(text) => Reply::Simple(text),
            Reply::Status(text) => Reply::Status(text),
            Reply::Error(text) => Reply::Error(text),
            Reply::Halted(halt) => Reply::Halted(halt),
            Reply::Integer(number) => Reply::Integer(number),
            Reply::Double(number) => Reply::Double(number),
            Reply::Decimal(number) => Reply::Decimal(number),
            Reply::LongDouble(digits) => Reply::LongDouble(digits),
            Reply::Boolean(truth) => Reply::Boolean(truth),
            Reply::BigNumber(digits) => Reply::BigNumber(digits),
            Reply::Bulk(bytes) => Reply::Bulk(Cow::Owned(bytes.into_owned())),
            Reply::Verbatim { format, text } => Reply::Verbatim { format, text },
            Reply::Array(replies) => Reply::Array(all(replies)),
            Reply::Set(replies) => Reply::Set(all(replies)),
            Reply::Push(replies) => Reply::Push(all(replies)),
            Reply::Map(pairs) => Reply::Map(both(pairs)),
            Reply::Pairs(pairs) => Reply::Pairs(both(pairs)),
            Reply::ByProtocol(both) => Reply::ByProtocol(Box::new(both.map(Reply::owned))),
            Reply::ByKey(pairs) => Reply::ByKey(both(pairs)),
        }
    }
}

impl Halt {
    /// The outcome of a command that has halted for this reason.
    pub fn reply(&self) -> Reply<'static> {
        Reply::Halted(Box::new(self.clone()))
    }

    /// Why the command has halted, if it has.
    #[inline]
    pub fn of(reply: &Reply<'_>) -> Option<Halt> {
        match reply {
            Reply::Halted(halt) => Some(Halt::clone(halt)),
            _ => None,
        }
    }

    /// Truncates a request's replies at the first halt, and returns that halt.
    #[inline]
    pub fn split_off(replies: &mut Vec<Reply<'_>>) -> Option<Halt> {
        let at = replies.iter().position(Reply::is_halted)?;
        Halt::of(&replies.drain(at..).next()?)
    }

    /// The reply to the last command of a request.
    ///
    /// # Errors
    /// The first halt among the replies.
    pub fn or_last(mut replies: Vec<Reply<'static>>) -> Result<Reply<'static>, Halt> {
        match Halt::split_off(&mut replies) {
            Some(halt) => Err(halt),
            None => Ok(replies.pop().unwrap_or(Reply::Null)),
        }
    }
}

impl From<bool> for Reply<'static> {
    /// 1 or 0, which most Redis commands return in both protocols.
    #[inline]
    fn from(truth: bool) -> Reply<'static> {
        Reply::Integer(i64::from(truth))
    }
}

impl From<usize> for Reply<'static> {
    /// A count or a length.
    #[inline]
    fn from(count: usize) -> Reply<'static> {
        Reply::Integer(i64::try_from(count).expect("no count reaches 2^63"))
    }
}

/// The refusal of a full shard.
pub const OOM: Reply<'static> =
    Reply::refusal("OOM command not allowed when used memory > 'maxmemory'.");

/// The error for a command that may add data, when no more data can spill to disk.
pub const NO_DISK: Reply<'static> = Reply::refusal(
    "OOM command not allowed when a node has reached 'tiering.disk_limit' or its disk is full. Delete keys or add disk space.",
);

/// The refusal of a command that may add data, at the limit that applies without `maxmemory`.
pub const AT_GUARD: Reply<'static> = Reply::refusal(
    "OOM command not allowed when the data has filled the memory of a node. Delete keys or add memory; see memory_guard in INFO.",
);

/// The refusal of a command that needs more memory than one request may take, whatever `maxmemory` says.
pub const NO_MEMORY: Reply<'static> = Reply::refusal(
    "OOM command not allowed when it could exhaust the memory of a node. Ask for less at once, delete keys or add memory; see memory_guard in INFO.",
);

/// A command may always use this much memory, so that reads and deletes work on a full node.
pub const LEAST_BYTES: usize = 64 << 20;

/// The memory overhead of one element of a result.
pub const ELEMENT_BYTES: usize = 64;
