//! The calls that took longest: SLOWLOG.
//!
//! A call is looked at once it was answered, and only then are its arguments read once more, from the input that still
//! holds them: a fast one costs nothing.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use base::{Timestamp, lock};

use crate::stats::redacted::redacted;

/// So many arguments are kept of a call, and so many bytes of each.
const ARGS: usize = 32;
const ARG_BYTES: usize = 128;

/// One call.
#[derive(Clone, Debug)]
pub(crate) struct SlowCall {
    pub(crate) id: u64,
    pub(crate) at: Timestamp,
    pub(crate) took: Duration,
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) address: SocketAddr,
    pub(crate) client: String,
}

/// The last slow calls, newest first.
#[derive(Debug, Default)]
pub(crate) struct SlowLog(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    calls: VecDeque<SlowCall>,
    next_id: u64,
}

impl SlowLog {
    /// Adds a call, numbers it, and keeps `most`.
    pub(crate) fn add(&self, mut call: SlowCall, most: usize) {
        let mut kept = lock(&self.0);
        call.id = kept.next_id;
        kept.next_id += 1;
        kept.calls.push_front(call);
        kept.calls.truncate(most);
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

/// The arguments of a call as they are kept: no secrets, and not too much.
pub(crate) fn shortened(args: &[&[u8]]) -> Vec<Vec<u8>> {
    let all = args.len();
    // The last one that is kept tells how many there are beside it.
    let kept = if all > ARGS { ARGS - 1 } else { all };
    let words = redacted(args).take(kept);
    let mut words: Vec<Vec<u8>> = words
        .map(|arg| match arg.split_at_checked(ARG_BYTES) {
            Some((start, rest)) if !rest.is_empty() => {
                [start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat()
            }
            _ => arg.to_vec(),
        })
        .collect();
    if all > kept {
        words.push(format!("... ({} more arguments)", all - kept).into_bytes());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_of_a_call_is_that_of_redis() {
        let (long, number) = ("A".repeat(129), "1".to_owned());
        let shown = |args: &[&str]| -> Vec<String> {
            let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
            let words = shortened(&args).into_iter();
            words.map(|word| String::from_utf8(word).unwrap()).collect()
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
