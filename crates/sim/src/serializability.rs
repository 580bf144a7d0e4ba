//! Checks histories of multi-key transactions for strict serializability.
//!
//! The workloads are chosen so that no search is needed:
//!
//! - Lists only grow, by unique values, so a read reveals the order of all earlier writes. `lists` derives the dependencies
//!   between transactions, and any cycle among them, real time and pipeline order is an anomaly (Kingsbury and Alvaro, "Elle:
//!   Inferring Isolation Anomalies from Experimental Observations", 2020).
//! - Transfers keep the total of a bank, and moves keep the tokens of a pool: see `totals`.
//!
//! A [`Transaction`] is also one JSON line of a [history file](crate::history::file).

mod graph;
mod lists;
#[cfg(test)]
mod tests;
mod totals;

use serde::{Deserialize, Serialize};

/// One atomic request: a command, a script or a MULTI block. Times are of one monotonic clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transaction {
    /// The sender, for reports.
    pub client: u32,
    /// Transactions with the same number were sent together on one connection, in the order of the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pipeline: Option<u64>,
    /// When it was sent, or earlier.
    pub called_us: u64,
    /// How it ended.
    pub outcome: Outcome,
    /// Its writes, and the reads whose results are known, in order.
    pub ops: Vec<Op>,
}

/// How a transaction ended, as far as its client knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It took effect by that time, in microseconds.
    Committed(u64),
    /// It may take effect at any later time, or never.
    Unknown,
    /// It never takes effect.
    Aborted,
}

/// A part of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Op {
    /// Appends to a list.
    Append {
        /// The list, which begins empty.
        key: String,
        /// Unique in that list.
        value: u64,
        /// The list's new length. It is known for all appends of a transaction or for none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        length: Option<usize>,
    },
    /// Reads a whole list.
    Read {
        /// The list.
        key: String,
        /// Its elements.
        values: Vec<u64>,
    },
    /// Reads all accounts of a bank, whose total is always zero.
    Audit {
        /// One for each account.
        balances: Vec<i64>,
        /// The lowest balance that the bank's transfers allow.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        floor: Option<i64>,
    },
    /// Adds a token to a pool: several keys among which tokens move.
    Mint {
        /// The pool, which begins empty.
        pool: String,
        /// Unique in that pool.
        token: u64,
    },
    /// Removes one token from a pool.
    Take {
        /// The pool.
        pool: String,
        /// The token, if the reply is known.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        token: Option<u64>,
    },
    /// Reads all keys of a pool.
    Census {
        /// The pool.
        pool: String,
        /// In any order.
        tokens: Vec<u64>,
    },
    /// Searches for the copies of a list. Each write leaves exactly one.
    Copies {
        /// The list.
        key: String,
        /// How many were found.
        count: usize,
    },
    /// Reads `latest` and then that job, which a pipeline `SET job:n 1; SET latest n` wrote.
    Job {
        /// The value of `latest`.
        number: u64,
        /// Whether the job was found.
        exists: bool,
    },
}

/// The ways in which a history can be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The history itself is invalid: two writes have the same value.
    ReusedValue,
    /// A read returned a value that nobody wrote.
    Garbage,
    /// A write took effect twice, or a token or a list is in two places.
    Duplicate,
    /// Two observations of a list disagree about its order.
    IncompatibleOrder,
    /// A refused transaction took effect (G1a).
    AbortedRead,
    /// A read saw only some of a transaction's appends to a list (G1b).
    IntermediateRead,
    /// A transaction's operations on a list do not follow from each other.
    Internal,
    /// No serial order respects the dependencies, real time and the order of pipelines.
    Cycle,
    /// A write of a pipeline took effect without an earlier one.
    PipelineHole,
    /// A bank's total has changed, or an account is overdrawn.
    Balance,
    /// A token has vanished.
    LostToken,
}

/// Evidence that a history is not strictly serializable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind:?}: {text}")]
pub struct Anomaly {
    /// Its class.
    pub kind: Kind,
    /// The transactions involved.
    pub text: String,
}

/// Checks a history.
///
/// # Errors
/// The first anomaly.
pub fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    lists::check(history)?;
    totals::check(history)
}

fn require(holds: bool, kind: Kind, text: impl FnOnce() -> String) -> Result<(), Anomaly> {
    match holds {
        true => Ok(()),
        false => Err(Anomaly { kind, text: text() }),
    }
}

impl Transaction {
    fn returned_us(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Committed(at) => Some(at),
            Outcome::Unknown | Outcome::Aborted => None,
        }
    }
}

impl std::fmt::Display for Transaction {
    /// Long reads are shown by their ends.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (client, called, outcome) = (self.client, self.called_us, self.outcome);
        write!(f, "[client {client} at {called} µs, {outcome:?}")?;
        self.ops.iter().try_for_each(|op| match op {
            Op::Append { key, value, .. } => write!(f, "; append {key} {value}"),
            Op::Read { key, values } => {
                let end = &values[values.len().saturating_sub(3)..];
                write!(f, "; read {key}: {} ending {end:?}", values.len())
            }
            op => write!(f, "; {op:?}"),
        })?;
        write!(f, "]")
    }
}
