//! Replies in the form in which they are compared.

use std::fmt;

use base::Timestamp;
use engine::Reply;

use super::model::dumped;
use crate::table::Request;

/// A reply without what depends on randomness or on encodings.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Nil,
    Integer(i64),
    Text(Vec<u8>),
    Error(String),
    List(Vec<Value>),
}

/// When a request ran.
#[derive(Clone, Copy)]
pub(super) enum Time {
    Known(Timestamp),
    /// The same keys had expired as at this time. Durations up to the present cannot be compared.
    About(Timestamp),
}

/// The fields of XINFO whose values depend on the time.
const TIMED_FIELDS: [&str; 4] = ["idle", "inactive", "pids-tracked", "iids-tracked"];

impl Value {
    pub(super) fn of(request: &Request, reply: &Reply<'_>, time: Time) -> Value {
        let mut value = Value::plain(reply);
        value.mask_request(request, time);
        value
    }

    pub(super) fn plain(reply: &Reply<'_>) -> Value {
        match reply {
            Reply::ByProtocol(both) => Value::List(both.iter().map(Value::plain).collect()),
            Reply::Null | Reply::NullArray => Value::Nil,
            Reply::Integer(number) => Value::Integer(*number),
            Reply::Bulk(bytes) => Value::Text(bytes.to_vec()),
            Reply::Simple(text) => Value::Text(text.as_bytes().into()),
            Reply::Status(text) => Value::Text(text.as_bytes().into()),
            Reply::Error(text) => Value::Error(text.to_string()),
            Reply::Array(all) | Reply::Set(all) => {
                Value::List(all.iter().map(Value::plain).collect())
            }
            Reply::Map(all) | Reply::Pairs(all) | Reply::ByKey(all) => {
                let flat = all.iter().flat_map(|(name, value)| [name, value]);
                Value::List(flat.map(Value::plain).collect())
            }
            other => Value::Text(format!("{other:?}").into()),
        }
    }

    fn items(&mut self) -> &mut [Value] {
        match self {
            Value::List(items) => items,
            _ => &mut [],
        }
    }

    fn sort_pairs(&mut self) {
        self.items().as_chunks_mut::<2>().0.sort();
    }

    fn mask_request(&mut self, request: &Request, time: Time) {
        match request {
            Request::Call(call) => self.mask(call, time),
            Request::Script(_, _, calls) => {
                for (call, value) in calls.iter().zip(self.items()) {
                    value.mask(call, time);
                }
            }
            Request::Multi(requests) => {
                for (request, value) in requests.iter().zip(self.items()) {
                    value.mask_request(request, time);
                }
            }
        }
    }

    fn mask(&mut self, call: &str, time: Time) {
        let mask_duration = |value: &mut Value| {
            if let Value::Integer(duration @ 1..) = value {
                *duration = 0;
            }
        };
        match call.split(' ').next().unwrap_or(call) {
            "keys" | "smembers" | "sinter" | "sunion" | "sdiff" | "hkeys" | "hvals" | "spop"
            | "srandmember" | "hrandfield" | "zrandmember" => self.items().sort(),
            "hgetall" => self.sort_pairs(),
            "sscan" => self.items().iter_mut().for_each(|page| page.items().sort()),
            "hscan" | "zscan" => self.items().iter_mut().for_each(Value::sort_pairs),
            "randomkey" | "object" if matches!(self, Value::Text(_)) => {
                *self = Value::Text(Vec::new());
            }
            "dump" => {
                let (Time::Known(now) | Time::About(now)) = time;
                if let Value::Text(payload) = self {
                    *self = dumped(payload, now);
                }
            }
            _ if matches!(time, Time::Known(_)) => {}
            "ttl" | "pttl" => mask_duration(self),
            "httl" | "hpttl" => self.items().iter_mut().for_each(mask_duration),
            "xpending" => {
                let entries = self.items().iter_mut();
                (entries.filter_map(|entry| entry.items().get_mut(2))).for_each(mask_duration);
            }
            "xinfo" => self.mask_timed_fields(),
            _ => {}
        }
    }

    fn mask_timed_fields(&mut self) {
        let mut is_timed = false;
        for item in self.items() {
            if std::mem::take(&mut is_timed) {
                *item = Value::Nil;
            } else if let Value::Text(name) = item {
                is_timed = TIMED_FIELDS.iter().any(|field| field.as_bytes() == name);
            }
            item.mask_timed_fields();
        }
    }

    /// Whether it is or holds an error that begins so.
    pub(super) fn has_error(&self, start: &str) -> bool {
        match self {
            Value::Error(text) => text.starts_with(start),
            Value::List(items) => items.iter().any(|item| item.has_error(start)),
            _ => false,
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Nil => f.write_str("nil"),
            Value::Integer(number) => number.fmt(f),
            Value::Text(bytes) => write!(f, "\"{:.400}\"", bytes.escape_ascii().to_string()),
            Value::Error(text) => write!(f, "({text})"),
            Value::List(items) => items.fmt(f),
        }
    }
}
