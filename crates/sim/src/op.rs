//! What clients ask for, and what they are told.

use std::time::Duration;

use engine::Reply;
use serde::{Deserialize, Serialize};

/// A command with its arguments.
pub type Words = Vec<Vec<u8>>;

/// An error of the cluster, as opposed to one of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The command had no effect.
    Refused,
    /// It may have had one.
    Uncertain,
}

impl Failure {
    /// By the error code, as a client tells them apart.
    pub fn of(reply: &Reply<'_>) -> Option<Failure> {
        let Reply::Error(text) = reply else {
            return None;
        };
        match text.split(' ').next()? {
            "CLUSTERDOWN" | "TRYAGAIN" | "MISCONF" | "EXECABORT" | "BUSY" => Some(Failure::Refused),
            _ if *reply == engine::watch::KILLED => Some(Failure::Refused),
            "UNCERTAIN" => Some(Failure::Uncertain),
            _ => None,
        }
    }
}

/// One command on one key. Values are numbers that no two operations of a run share, so that a value
/// that is read tells who wrote it, and so that a counter can be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Op {
    /// GET.
    Get,
    /// SET to the value.
    Set(u64),
    /// SET to the value, with an expiry in that many milliseconds.
    SetPx(u64, u32),
    /// SET NX to the value.
    SetNx(u64),
    /// GETSET to the value.
    GetSet(u64),
    /// APPEND of the value.
    Append(u64),
    /// INCR.
    Incr,
    /// PEXPIRE in that many milliseconds.
    PExpire(u32),
    /// DEL.
    Del,
    /// RPUSH of the value to a queue.
    Push(u64),
    /// BLPOP of a queue, for so many milliseconds.
    Pop(u32),
    /// BLPOP of a queue or another one, for so many milliseconds.
    PopEither(u32),
    /// BLPOP of a queue without a timeout, by a client that hangs up after so many milliseconds.
    PopUntilGone(u32),
}

/// What a client was told.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Answer {
    /// `OK`.
    Ok,
    /// Nothing there, or not set.
    Nil,
    /// A number.
    Number(i64),
    /// A value.
    Value(Vec<u8>),
    /// A refusal of the command itself, such as INCR of what is no number.
    Refused,
}

impl Op {
    /// Whether it changes nothing, whatever is there.
    pub fn is_read(self) -> bool {
        self == Op::Get
    }

    /// The value that no other operation has, if it writes one.
    pub fn value(self) -> Option<u64> {
        match self {
            Op::Set(value)
            | Op::SetPx(value, _)
            | Op::SetNx(value)
            | Op::GetSet(value)
            | Op::Append(value)
            | Op::Push(value) => Some(value),
            Op::Get
            | Op::Incr
            | Op::PExpire(_)
            | Op::Del
            | Op::Pop(_)
            | Op::PopEither(_)
            | Op::PopUntilGone(_) => None,
        }
    }

    /// The time to live that it gives, if any.
    pub fn ttl(self) -> Option<Duration> {
        match self {
            Op::SetPx(_, millis) | Op::PExpire(millis) => {
                Some(Duration::from_millis(u64::from(millis)))
            }
            _ => None,
        }
    }

    /// For how long it waits, if it does, and whether its client hangs up then.
    pub fn waits(self) -> Option<(Duration, bool)> {
        let (millis, hangs_up) = match self {
            Op::Pop(millis) | Op::PopEither(millis) => (millis, false),
            Op::PopUntilGone(millis) => (millis, true),
            _ => return None,
        };
        Some((Duration::from_millis(u64::from(millis)), hangs_up))
    }

    /// The command that it is, in small letters.
    pub fn name(self) -> &'static str {
        match self {
            Op::Get => "get",
            Op::Set(_) | Op::SetPx(..) | Op::SetNx(_) => "set",
            Op::GetSet(_) => "getset",
            Op::Append(_) => "append",
            Op::Incr => "incr",
            Op::PExpire(_) => "pexpire",
            Op::Del => "del",
            Op::Push(_) => "rpush",
            Op::Pop(_) | Op::PopEither(_) | Op::PopUntilGone(_) => "blpop",
        }
    }

    /// The arguments after the key.
    pub fn args(self) -> Vec<Vec<u8>> {
        let text = |number: u64| number.to_string().into_bytes();
        match self {
            Op::Get | Op::Incr | Op::Del => Vec::new(),
            Op::Set(value) | Op::GetSet(value) | Op::Append(value) | Op::Push(value) => {
                vec![text(value)]
            }
            // How long it waits is for its session to know.
            Op::Pop(_) | Op::PopUntilGone(_) => vec![b"0".to_vec()],
            Op::PopEither(_) => vec![key_name(OTHER_QUEUE), b"0".to_vec()],
            Op::SetPx(value, ttl) => {
                vec![text(value), b"px".to_vec(), text(u64::from(ttl))]
            }
            Op::SetNx(value) => vec![text(value), b"nx".to_vec()],
            Op::PExpire(ttl) => vec![text(u64::from(ttl))],
        }
    }

    /// The command on that key.
    pub fn words(self, key: u8) -> Words {
        [vec![self.name().into(), key_name(key)], self.args()].concat()
    }
}

/// Keys from here on are queues: lists that clients push to and wait for.
pub const QUEUES: u8 = 200;
/// The queue that [`Op::PopEither`] looks at second.
pub const OTHER_QUEUE: u8 = QUEUES + 1;

/// What the keys of a run are called. All queues are in one shard.
pub fn key_name(key: u8) -> Vec<u8> {
    match key {
        QUEUES.. => format!("{{queue}}-{key}").into_bytes(),
        _ => format!("key-{key}").into_bytes(),
    }
}

impl Answer {
    /// Reads a reply; `None` for one that no operation here can get.
    pub fn of(reply: &Reply<'_>) -> Option<Answer> {
        Some(match reply {
            Reply::Ok => Answer::Ok,
            Reply::Null | Reply::NullArray => Answer::Nil,
            // A key and what was taken from it.
            Reply::Array(parts) => match &parts[..] {
                [Reply::Bulk(_), Reply::Bulk(value)] => Answer::Value(value.to_vec()),
                _ => return None,
            },
            Reply::Integer(number) => Answer::Number(*number),
            Reply::Bulk(bytes) => Answer::Value(bytes.to_vec()),
            Reply::Error(_) => Answer::Refused,
            _ => return None,
        })
    }
}
