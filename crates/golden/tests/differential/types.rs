//! Rounds for one extension type. Each type has a file in `types/` with its [`Generator`] and the tests that run it.

mod array;
mod bloom;
mod json;
mod vector_set;

use golden::Value;

use super::allowed::called;
use super::steps::{Call, Step, in_script, may_queue, words};
use crate::random_calls::Random;

/// The keys of a round.
const KEYS: &[&str] = &["a", "b", "c", "d"];

/// Calls that apply to any type.
const GENERIC: &[&str] = &[
    "DEL KEY",
    "DEL KEY",
    "TYPE KEY",
    "OBJECT ENCODING KEY",
    "COPY KEY OTHER REPLACE",
    "RENAME KEY OTHER",
    "PEXPIREAT KEY 9999990000000",
    "PEXPIRETIME KEY",
    "STRLEN KEY",
];

/// The random calls of a type, and its exemptions.
pub(super) struct Generator {
    /// A call of one of its commands, valid or not, on keys from [`key`].
    pub(super) call: fn(&mut Random) -> Call,
    /// Calls that together read the whole value at `KEY`.
    pub(super) reads: &'static [&'static str],
    /// Whether a call may be sent. It also filters generic calls, and those that result from shrinking.
    pub(super) is_comparable: fn(&[Vec<u8>]) -> bool,
    /// Whether our reply to a call may differ in this way from that of the reference, which comes last.
    pub(super) may_differ: fn(&[Vec<u8>], &Value, &Value) -> bool,
}

/// A random key.
fn key(random: &mut Random) -> &'static str {
    random.pick(KEYS)
}

impl Generator {
    /// Steps with `calls` calls of the type's commands: alone, in transactions and in scripts.
    pub(super) fn round(&self, seed: u64, mut calls: usize) -> Vec<Step> {
        let random = &mut Random::new(seed);
        let mut steps = Vec::new();
        while calls > 0 {
            let key = key(random);
            match random.below(100) {
                0 => {
                    steps.push(Step::Exchange(key.into()));
                    steps.extend(self.read(key));
                }
                1 => steps.extend(self.read(key)),
                2..6 => {
                    let call = random.pick(GENERIC).replace("KEY", key);
                    let call = words(&call.replace("OTHER", random.pick(KEYS)));
                    steps.extend((self.is_comparable)(&call).then_some(Step::Call(call)));
                }
                // The key has the wrong type for a few calls.
                6 => {
                    steps.push(Step::Call(words(&format!("RENAME {key} saved"))));
                    steps.push(Step::Call(words(&format!("SET {key} text"))));
                    steps.extend((0..4).map(|_| Step::Call(self.next(random))));
                    steps.push(Step::Call(words(&format!("DEL {key}"))));
                    steps.push(Step::Call(words(&format!("RENAME saved {key}"))));
                    calls = calls.saturating_sub(4);
                }
                7..10 => {
                    let queued = (0..=random.below(4)).map(|_| self.next(random));
                    let queued: Vec<Call> = queued.filter(may_queue).collect();
                    calls = calls.saturating_sub(queued.len());
                    steps.push(Step::Transaction(queued));
                }
                kind => {
                    let call = self.next(random);
                    steps.push(Step::Call(match kind {
                        10..16 => in_script(random, call),
                        _ => call,
                    }));
                    calls -= 1;
                }
            }
        }
        for &key in KEYS {
            steps.extend(self.read(key));
            steps.push(Step::Exchange(key.into()));
            steps.extend(self.read(key));
        }
        steps
    }

    fn next(&self, random: &mut Random) -> Call {
        let mut calls = std::iter::repeat_with(|| (self.call)(random));
        calls.find(|call| (self.is_comparable)(call)).unwrap()
    }

    fn read(&self, key: &str) -> impl Iterator<Item = Step> {
        let reads = self.reads.iter();
        reads.map(move |read| Step::Call(words(&read.replace("KEY", key))))
    }

    /// Whether the replies agree. The exemptions of the classic types do not apply.
    pub(super) fn alike(&self, call: &Call, ours: &Value, redis: &Value) -> bool {
        match (&call[0][..], ours, redis) {
            // Encodings may differ, but each side must accept the other's.
            (b"DUMP", Value::Bulk(_), Value::Bulk(_)) => true,
            (b"RESTORE", Value::Error(_), _) => false,
            _ => ours == redis || (self.may_differ)(called(call), ours, redis),
        }
    }
}
