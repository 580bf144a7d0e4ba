//! What clients did and were told, in true time.

pub mod file;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::op::{Answer, Op, QUEUES};

/// How an operation ended, as far as its client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was answered then.
    Answered(Duration, Answer),
    /// It may take effect at any later time, or never.
    Unknown,
    /// It was refused in a way that promises that it had no effect, and has none later.
    NotTaken,
}

/// One operation of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// Who asked.
    pub client: u32,
    /// Of which key.
    pub key: u8,
    /// For what.
    pub op: Op,
    /// When it was sent.
    pub called: Duration,
    /// How it ended.
    pub outcome: Outcome,
}

impl Call {
    /// When it had surely taken effect, if it is known to have.
    pub fn returned(&self) -> Option<Duration> {
        match self.outcome {
            Outcome::Answered(at, _) => Some(at),
            Outcome::Unknown | Outcome::NotTaken => None,
        }
    }
}

/// All operations of a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// In the order in which they were sent.
    pub calls: Vec<Call>,
    /// When clients that had waited for a key hung up.
    pub hung_up: BTreeMap<usize, Duration>,
    /// From when to when a process stood still.
    pub stood_still: Vec<(Duration, Duration)>,
    /// What was taken for calls whose clients had hung up.
    pub too_late: Vec<(usize, Answer)>,
}

impl History {
    /// Notes that an operation is sent; its number.
    pub fn called(&mut self, client: u32, key: u8, op: Op, now: Duration) -> usize {
        self.calls.push(Call {
            client,
            key,
            op,
            called: now,
            outcome: Outcome::Unknown,
        });
        self.calls.len() - 1
    }

    /// By when every process has heard of what happened then, give or take `slack`: one that stands still hears when it goes on.
    pub fn heard(&self, happened: Duration, slack: Duration) -> Duration {
        let mut heard = happened;
        let still = |heard: Duration| {
            let mut all = self.stood_still.iter();
            all.find(|(from, to)| *from <= heard + slack && *to > heard)
        };
        while let Some((_, to)) = still(heard) {
            heard = *to;
        }
        heard + slack
    }

    /// Notes how it ended.
    pub fn ended(&mut self, number: usize, outcome: Outcome) {
        self.calls[number].outcome = outcome;
    }

    /// The keys that occur and are no queues.
    pub fn keys(&self) -> Vec<u8> {
        let keys = self.calls.iter().map(|call| call.key);
        let mut keys: Vec<u8> = keys.filter(|key| *key < QUEUES).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// The operations on one key, without those that had no effect or tell nothing.
    pub fn of_key(&self, key: u8) -> Vec<&Call> {
        let tells = |call: &&Call| match call.outcome {
            Outcome::Answered(..) => true,
            Outcome::Unknown => !call.op.is_read(),
            Outcome::NotTaken => false,
        };
        self.calls
            .iter()
            .filter(|call| call.key == key)
            .filter(tells)
            .collect()
    }
}
