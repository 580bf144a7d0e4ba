//! What a command answers, before a protocol version gives it its bytes.

use std::borrow::Cow;
use std::fmt;

use keyspace::tier::Damage;

use crate::halt::Halt;

/// The reply to a command that has met a damaged value. `fallback_key` is named if the damage has no key.
#[cold]
pub fn damaged(damage: &Damage, fallback_key: Option<&[u8]>) -> Reply<'static> {
    const SHOWN_BYTES: usize = 256;
    let value = match damage.key.as_deref().or(fallback_key) {
        Some(key) => {
            let (shown, rest) = key.split_at(key.len().min(SHOWN_BYTES));
            let cut = if rest.is_empty() { "" } else { "..." };
            format!("the value of key '{}{cut}'", shown.escape_ascii())
        }
        None => "a value".to_owned(),
    };
    let remedy = "retry if the shard has other replicas; otherwise delete or overwrite the key, or restore it from a backup";
    Reply::Error(format!("ERR {value} is damaged on disk; {remedy}").into())
}

/// An answer. It may borrow from the keyspace, so that a read copies nothing.
///
/// The types are those of RESP3; a RESP2 connection gets each in its older form.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply<'k> {
    /// `OK`.
    Ok,
    /// `QUEUED`.
    Queued,
    /// Nothing: the null bulk string of RESP2.
    Null,
    /// Nothing, where RESP2 has the null array.
    NullArray,
    /// A status.
    Simple(&'static str),
    /// A status that a script has made; without line ends.
    Status(String),
    /// A refusal: prefix, space, text; neither `-` nor line ends.
    Error(Cow<'static, str>),
    /// A whole number.
    Integer(i64),
    /// A floating-point number; a bulk string in RESP2.
    Double(f64),
    /// A coordinate. It differs from a double only for scripts in format 1 entries.
    Decimal(f64),
    /// A number with more digits than a double has, as text: a double in RESP3, a bulk string in RESP2. Not in format 1.
    LongDouble(String),
    /// A truth value; 1 or 0 in RESP2.
    Boolean(bool),
    /// A whole number of any size, in digits; a bulk string in RESP2.
    BigNumber(String),
    /// Bytes.
    Bulk(Cow<'k, [u8]>),
    /// Text for people with its format, `txt` or `mkd`; a bulk string in RESP2.
    Verbatim {
        /// The format.
        format: [u8; 3],
        /// The text.
        text: String,
    },
    /// Replies in order.
    Array(Vec<Reply<'k>>),
    /// Replies without order; an array in RESP2.
    Set(Vec<Reply<'k>>),
    /// Pairs; a flat array in RESP2.
    Map(Vec<(Reply<'k>, Reply<'k>)>),
    /// Pairs in order, of which some may be equal: an array of arrays of two; a flat array in RESP2.
    Pairs(Vec<(Reply<'k>, Reply<'k>)>),
    /// What was found in each of several places: a map; an array of arrays of two in RESP2.
    ByKey(Vec<(Reply<'k>, Reply<'k>)>),
    /// A message that no request asked for; an array in RESP2.
    Push(Vec<Reply<'k>>),
    /// The first for RESP2 and the second for RESP3, where they differ in more than their types. From format 4 on.
    ByProtocol(Box<[Reply<'k>; 2]>),
    /// No answer: the command has had no effect, and its coordinator must send it again.
    Halted(Box<Halt>),
}

const _: () = assert!(
    size_of::<Reply<'_>>() <= 32,
    "replies are moved on the hot path"
);

/// The refusal of what is longer than [`Reply::OWNED_BYTES_MAX`].
pub const TOO_LONG: Reply<'static> =
    Reply::refusal("ERR the reply would take more than 1 GiB: ask for less at once");

impl<'k> Reply<'k> {
    /// The whole number 0.
    pub const ZERO: Reply<'static> = Reply::Integer(0);
    /// The whole number 1.
    pub const ONE: Reply<'static> = Reply::Integer(1);
    /// The empty string.
    pub const EMPTY_BULK: Reply<'static> = Reply::Bulk(Cow::Borrowed(b""));

    /// A refusal with a text that is known beforehand.
    pub const fn refusal(text: &'static str) -> Reply<'static> {
        Reply::Error(Cow::Borrowed(text))
    }

    /// A refusal; line ends in the text become spaces, so that it cannot forge a reply.
    pub fn error(text: impl fmt::Display) -> Reply<'static> {
        let mut text = text.to_string();
        if text.contains(['\r', '\n']) {
            text = text
                .trim_end_matches(['\r', '\n'])
                .replace(['\r', '\n'], " ");
        }
        Reply::Error(Cow::Owned(text))
    }

    /// A status; line ends in the text become spaces.
    pub fn status(text: impl fmt::Display) -> Reply<'static> {
        Reply::Status(text.to_string().replace(['\r', '\n'], " "))
    }

    /// Borrowed bytes.
    pub const fn bulk(bytes: &'k [u8]) -> Reply<'k> {
        Reply::Bulk(Cow::Borrowed(bytes))
    }

    /// No reply that borrows nothing is longer.
    pub const OWNED_BYTES_MAX: usize = 1 << 30;

    /// About how many bytes it takes on the wire; never less than it holds.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        match self {
            Reply::Ok | Reply::Null | Reply::Integer(_) => Reply::HEAD,
            Reply::Bulk(bytes) => Reply::HEAD + bytes.len(),
            other => Reply::HEAD + other.content_bytes(),
        }
    }

    /// About the memory that it takes once it borrows nothing. For tiny elements, that is several times [`Reply::size_bytes`].
    /// Limits in the log count it, so it is part of format 3, and short errors count alike.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        match self {
            Reply::Ok | Reply::Null | Reply::Integer(_) => ELEMENT_BYTES,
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

    /// The size that limits in the log count, which is part of the format. The wording of an error is not, so all short ones count alike.
    #[inline]
    pub fn logged_bytes(&self) -> usize {
        match self {
            Reply::Error(_) => self.size_bytes().max(512),
            _ => self.size_bytes(),
        }
    }

    /// What a type, a length and line ends take at the most.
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

    /// Drops it. For the common replies, which own no memory, this saves the call of the recursive destructor.
    #[inline(always)]
    pub fn discard(self) {
        if let Reply::Ok | Reply::Null | Reply::Integer(_) | Reply::Bulk(Cow::Borrowed(_)) = self {
            std::mem::forget(self);
        }
    }

    /// Hands over the replies that it holds, in order; of pairs, the first and then the second.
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

    /// Whether it is a refusal.
    pub const fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }

    /// Whether the command must be sent again.
    pub const fn is_halted(&self) -> bool {
        matches!(self, Reply::Halted(_))
    }

    /// The same, borrowing nothing; or a refusal. Some calls have the same data repeated as often as they like, so what they
    /// borrow may be far more than all the memory that there is.
    pub fn into_owned(self) -> Reply<'static> {
        self.into_owned_within(|| usize::MAX)
    }

    /// The same, or `OOM` if it takes more memory than `limit`, which is asked only for a large reply. One string has no such limit.
    pub fn into_owned_within(self, limit: impl FnOnce() -> usize) -> Reply<'static> {
        match self.memory_bytes() {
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

    /// Cuts the replies to a request off at the first halt, and returns that.
    #[inline]
    pub fn split_off(replies: &mut Vec<Reply<'_>>) -> Option<Halt> {
        let at = replies.iter().position(Reply::is_halted)?;
        Halt::of(&replies.drain(at..).next()?)
    }

    /// The reply to the last command of a request.
    ///
    /// # Errors
    /// The first halt among them.
    pub fn or_last(mut replies: Vec<Reply<'static>>) -> Result<Reply<'static>, Halt> {
        match Halt::split_off(&mut replies) {
            Some(halt) => Err(halt),
            None => Ok(replies.pop().unwrap_or(Reply::Null)),
        }
    }
}

impl From<bool> for Reply<'static> {
    /// 1 or 0, as most commands of Redis answer in either protocol.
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

/// The refusal of a command that may add data, when no more of it can spill.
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

/// A command may always take this much, so that reads and deletes work on a full node.
pub const LEAST_BYTES: usize = 64 << 20;

/// What an element of a result takes beside its bytes.
pub const ELEMENT_BYTES: usize = 64;
