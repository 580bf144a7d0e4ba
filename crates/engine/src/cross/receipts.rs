//! Lets a node learn the outcome of batch units that it forwarded to another coordinator (the arbiter), even if the arbiter fails (format
//! 4). See ADR 39.
//!
//! A batch consists of numbered *units*, each a command or a `MULTI` (see `batch`). A *receipt* gives a range of units a transaction id of
//! their own. A shard that runs one of those units records a decision under that id and keeps their replies. [`SEAL`](super::commit::SEAL),
//! [`RUN`](super::commit::RUN) and [`DONE`](super::commit::DONE) then work as for any transaction: with the receipt's id, a node can ask
//! for the outcome, complete the commit, and drop the decision.
//!
//! # Layout
//! Each receipt is its id, its first unit and the end of its units, as varints. Receipts follow the commands in the argument of
//! [`STAGE`](super::batch::STAGE). In [`Vote::units`], which lists the unit and length of each staged command, they follow a sentinel with
//! the length `u32::MAX`.

use std::ops::Range;

use base::varint;
use command_spec::Reply;
use keyspace::{Decision, ShardState, TransactionId, Vote};

use super::batch::Verdict;
use super::commit::{KEPT_REPLY_BYTES, Run, keep_replies};
use super::protocol::number;

/// A sentinel length that ends the commands. No command is this long.
const END: u64 = u32::MAX as u64;

/// A transaction id for a range of units.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The id, chosen by the client's node.
    pub id: TransactionId,
    /// The unit numbers within the batch.
    pub units: Range<u32>,
}

impl Receipt {
    /// Appends the encoded receipt to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.id.encode(out);
        varint::put(out, self.units.start.into());
        varint::put(out, self.units.end.into());
    }

    fn all(mut bytes: &[u8]) -> impl Iterator<Item = Receipt> {
        std::iter::from_fn(move || {
            let id = TransactionId::decode(&mut bytes)?;
            let mut bound = || u32::try_from(number(&mut bytes)?).ok();
            Some(Receipt {
                id,
                units: bound()?..bound()?,
            })
        })
    }
}

/// Adds encoded `receipts` to the `units` of a vote. If a receipt's epoch is below the shard's `epoch`, a `SEAL` may already have reported
/// that it did not run, so its units are refused.
pub(super) fn stage(
    receipts: &[u8],
    epoch: u64,
    units: &mut Vec<u8>,
    refused: &mut Vec<(u32, Verdict)>,
) {
    if !receipts.is_empty() {
        units.push(0);
        varint::put(units, END);
    }
    for receipt in Receipt::all(receipts) {
        match receipt.id.epoch < epoch {
            true => refused.push((receipt.units.start, Verdict::Conflict)),
            false => receipt.encode(units),
        }
    }
}

/// Takes the unit of the next staged command from the front of [`Vote::units`].
fn next_unit(bytes: &mut &[u8]) -> Option<u32> {
    let unit = number(bytes)?;
    (number(bytes)? != END).then_some(unit as u32)
}

/// The receipts of a staged batch.
pub(super) fn of(vote: &Vote) -> Vec<Receipt> {
    let mut bytes = &vote.units[..];
    while next_unit(&mut bytes).is_some() {}
    Receipt::all(bytes).collect()
}

/// Whether a batch with this receipt is staged, and so may still run.
pub(super) fn is_staged(state: &ShardState, id: TransactionId) -> bool {
    let votes = state.locks.holders().filter_map(|it| it.vote.as_ref());
    votes.flat_map(of).any(|it| it.id == id)
}

/// Records a decision for each receipt of a batch that has run and returned `reply`. The decision marks the receipt's units as skipped from
/// the first one that the batch skipped, counted from the start of the receipt.
pub(super) fn record(
    state: &mut ShardState,
    receipts: Vec<Receipt>,
    vote: &Vote,
    run: &Run,
    reply: &Reply<'static>,
) {
    let mut bytes = &vote.units[..];
    let ran: Vec<u32> = std::iter::from_fn(|| next_unit(&mut bytes))
        .filter(|it| !run.skips(*it))
        .collect();
    for Receipt { id, units } in receipts {
        let [first, end] =
            [units.start, units.end].map(|bound| ran.partition_point(|it| *it < bound));
        if first >= end {
            continue;
        }
        if let Reply::Array(replies) = reply
            && let Some(own) = replies.get(first..end)
            && own.iter().map(Reply::size_bytes).sum::<usize>() <= KEPT_REPLY_BYTES
        {
            keep_replies(state, id, &Reply::Array(own.to_vec()));
        }
        let skipped = run
            .skipped
            .iter()
            .map(|it| it.start)
            .find(|it| units.contains(it));
        let rest = skipped.unwrap_or(units.end) - units.start..u32::MAX;
        let decision = Decision {
            time: run.time,
            shards: Vec::new(),
            skipped: Some(vec![rest]),
        };
        state.locks.decisions.insert(id, decision);
    }
}
