//! `SLOWLOG`: the most recent slow calls.
//!
//! A call's duration is checked after its reply. Only a slow call has its arguments parsed again from the retained input, so fast calls cost
//! nothing.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use base::{Timestamp, lock};

use crate::stats::redacted::redacted;

/// The limits of an entry: its number of arguments, and the bytes of each.
const ARGS: usize = 32;
const ARG_BYTES: usize = 128;

/// One entry of the slow log.
#[derive(Clone, Debug)]
pub(crate) struct SlowCall {
    pub(crate) id: u64,
    pub(crate) at: Timestamp,
    pub(crate) took: Duration,
    words: Words,
    pub(crate) address: SocketAddr,
    pub(crate) client: String,
}

impl SlowCall {
    pub(crate) fn args(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.words.bytes[..];
        std::iter::from_fn(move || {
            let length = *rest.split_off_first()?;
            rest.split_off(..usize::from(length))
        })
    }
}

/// The stored arguments of a call, concatenated.
#[derive(Clone, Debug, Default)]
struct Words {
    /// Each argument follows its one-byte length.
    bytes: Vec<u8>,
}

impl Words {
    /// Stores these arguments, redacted and truncated.
    fn set(&mut self, args: &[&[u8]]) {
        self.bytes.clear();
        let all = args.len();
        let kept = if all > ARGS { ARGS - 1 } else { all };
        for arg in redacted(args).take(kept) {
            match arg.split_at_checked(ARG_BYTES) {
                Some((start, rest)) if !rest.is_empty() => {
                    let more = format!("... ({} more bytes)", rest.len());
                    self.push(&[start, more.as_bytes()].concat());
                }
                _ => self.push(arg),
            }
        }
        if all > kept {
            self.push(format!("... ({} more arguments)", all - kept).as_bytes());
        }
    }

    fn push(&mut self, word: &[u8]) {
        let length = u8::try_from(word.len()).expect("a long argument was shortened");
        self.bytes.push(length);
        self.bytes.extend_from_slice(word);
    }
}

/// The last slow calls, newest first.
#[derive(Debug, Default)]
pub(crate) struct SlowLog(Mutex<Kept>);

/// The content of a [`SlowLog`].
#[derive(Debug, Default)]
pub(crate) struct Kept {
    calls: VecDeque<SlowCall>,
    next_id: u64,
}

impl Kept {
    /// Adds a call, and truncates the log to `most` entries. On an overloaded node every call is slow, so the new entry reuses the buffers
    /// of the one that it displaces.
    pub(crate) fn add(
        &mut self,
        args: &[&[u8]],
        (at, took): (Timestamp, Duration),
        (address, name): (SocketAddr, &str),
        most: usize,
    ) {
        let oldest = (self.calls.len() >= most)
            .then(|| self.calls.pop_back())
            .flatten();
        let (mut words, mut client) = oldest.map(|it| (it.words, it.client)).unwrap_or_default();
        words.set(args);
        name.clone_into(&mut client);
        let call = SlowCall {
            id: self.next_id,
            at,
            took,
            words,
            address,
            client,
        };
        self.next_id += 1;
        self.calls.push_front(call);
        self.calls.truncate(most);
    }
}

impl SlowLog {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Kept> {
        lock(&self.0)
    }

    pub(crate) fn newest(&self, count: usize) -> Vec<SlowCall> {
        lock(&self.0).calls.iter().take(count).cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.0).calls.len()
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).calls.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_truncated_as_in_redis() {
        let (long, number) = ("A".repeat(129), "1".to_owned());
        let (log, address) = (SlowLog::default(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let shown = |args: &[&str]| -> Vec<String> {
            let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
            log.lock().add(&args, Default::default(), (address, ""), 1);
            let text = |word: &[u8]| String::from_utf8(word.to_vec()).unwrap();
            log.newest(1)[0].args().map(text).collect()
        };
        let expected = format!("{}... (1 more bytes)", "A".repeat(128));
        assert_eq!(shown(&["sadd", &long]), ["sadd", &expected]);
        let mut args = vec![&*number; 32];
        assert_eq!(shown(&args), args);
        args.push("last");
        let kept = shown(&args);
        assert_eq!(kept.len(), 32);
        assert_eq!(kept[31], "... (2 more arguments)");
    }
}
