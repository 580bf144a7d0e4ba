//! The commit of format 3: all participants vote, and the first [`RUN`] that is applied anywhere is the decision. See ADR 39.
//!
//! | command | effect |
//! | --- | --- |
//! | [`STAGE`](super::batch::STAGE), or [`PREPARE`](super::protocol::PREPARE) with participants | locks, stages the commands, and returns a [`Ballot`] |
//! | [`RUN`] | runs the staged commands, unlocks, and records the decision |
//! | [`SEAL`] | returns the decision; without one, ensures that the coordinator's `RUN` will not be the first here |
//! | [`DONE`] | drops decisions that their coordinator no longer needs |
//!
//! [`RELEASE`](super::protocol::RELEASE) aborts. Each command has one argument, whose numbers are varints.

use std::collections::BTreeSet;
use std::ops::Range;

use base::{Feature, ShardId, Timestamp, varint};
use command::argument::owned;
use command::spec::spans_keyspace;
use command::{Applied, Command, Handler, Loads, Reply, internal};
use keyspace::{Decision, Holder, Keyspace, ShardState, TransactionId, Vote};

use super::batch::{self, Verdict};
use super::protocol::{self, MALFORMED, number, time};
use super::{Outcome, keys_of, receipts, staged, work};
use crate::wire;

/// A replica keeps the replies to a transaction up to this size, for a coordinator that asks again.
pub(super) const KEPT_REPLY_BYTES: usize = 256 << 10;
/// The limits of [`keys_in_doubt`].
const SHOWN_KEYS_MAX: usize = 100;
const SHOWN_KEY_BYTES: usize = 128;

/// Takes [`Run::encode`] and returns a [`Standing`].
pub static RUN: Command = internal(
    621,
    "run",
    2,
    Handler::Flush(|state, args, _| run(state, args[1], true)),
)
.costing(protocol::commit_cost)
.loading(protocol::OF_STAGED);
/// Takes [`protocol::ids_argument`] with one id, and returns a [`Standing`].
pub static SEAL: Command = internal(
    622,
    "seal",
    2,
    Handler::Write(|state, args, _| {
        let id = protocol::ids(args[1]).next();
        id.map_or(MALFORMED, |id| seal(state, id).reply())
    }),
)
.loading(Loads::Nothing);
/// Takes [`protocol::ids_argument`]. Without ids, it shows that the shard takes writes.
pub static DONE: Command = internal(
    623,
    "done",
    2,
    Handler::Write(|state, args, _| {
        protocol::ids(args[1]).for_each(|id| drop(state.forget(id)));
        Reply::Ok
    }),
)
.loading(Loads::Nothing);

pub(super) const COMMANDS: [&Command; 3] = [&RUN, &SEAL, &DONE];

/// A participant's vote to commit.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Ballot {
    /// The shard's time.
    pub time: Timestamp,
    /// The shard's part of [`Terms::expires_at`](protocol::Terms::expires_at).
    pub expires_at: Option<Timestamp>,
    /// See [`Standing::Absent`].
    pub generation: u64,
    /// The units of a batch that the shard has not staged.
    pub refused: Vec<(u32, Verdict)>,
}

impl Ballot {
    /// A yes whose one reply holds the other fields.
    pub fn outcome(self) -> Outcome {
        let mut out = Vec::new();
        varint::put(&mut out, self.expires_at.map_or(0, Timestamp::millis));
        varint::put(&mut out, self.generation);
        Verdict::encode_all(&self.refused, &mut out);
        Outcome::Yes(self.time, vec![owned(out)])
    }

    /// Reads a vote.
    ///
    /// # Errors
    /// Any other outcome.
    pub fn of(outcome: Outcome) -> Result<Ballot, Outcome> {
        let Outcome::Yes(at, replies) = outcome else {
            return Err(outcome);
        };
        let decode = || {
            let [Reply::Bulk(bytes)] = &replies[..] else {
                return None;
            };
            let bytes = &mut &bytes[..];
            Some(Ballot {
                time: at,
                expires_at: Some(time(bytes)?).filter(|time| *time != Timestamp::ZERO),
                generation: number(bytes)?,
                refused: Verdict::decode_all(bytes)?,
            })
        };
        decode().ok_or(Outcome::Refused(MALFORMED))
    }
}

/// What the coordinator has decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The transaction.
    pub id: TransactionId,
    /// The time at which its commands run.
    pub time: Timestamp,
    /// The units of a batch that run nowhere, in ascending order.
    pub skipped: Vec<Range<u32>>,
}

impl Run {
    /// The id; 1 if the transaction `is_decided`, so that a seal does not stop it; the time; the number of skipped ranges and their
    /// bounds; then the ids for [`DONE`].
    pub fn encode(&self, is_decided: bool, done: &[TransactionId]) -> Vec<u8> {
        let mut out = protocol::ids_argument([self.id]);
        let head = [
            is_decided.into(),
            self.time.millis(),
            self.skipped.len() as u64,
        ];
        let bounds = self.skipped.iter().flat_map(|it| [it.start, it.end]);
        for number in head.into_iter().chain(bounds.map(u64::from)) {
            varint::put(&mut out, number);
        }
        done.iter().for_each(|id| id.encode(&mut out));
        out
    }

    /// Takes one from the front, with whether it is decided.
    pub fn decode(bytes: &mut &[u8]) -> Option<(Run, bool)> {
        let (id, is_decided) = (TransactionId::decode(bytes)?, number(bytes)? != 0);
        let (time, count) = (time(bytes)?, number(bytes)?);
        let mut bound = || u32::try_from(number(bytes)?).ok();
        let skipped = (0..count).map(|_| Some(bound()?..bound()?));
        let skipped = skipped.collect::<Option<_>>()?;
        Some((Run { id, time, skipped }, is_decided))
    }

    /// Whether that unit runs nowhere.
    pub fn skips(&self, unit: u32) -> bool {
        let next = self.skipped.partition_point(|range| range.end <= unit);
        self.skipped.get(next).is_some_and(|it| it.start <= unit)
    }
}

/// How a transaction stands at a participant.
#[derive(Debug, PartialEq)]
pub enum Standing {
    /// It has run, with these replies. A read that nobody awaited has [`not_kept`].
    Applied(Vec<Reply<'static>>),
    /// It has run like this.
    Decided(Run),
    /// It is staged, and only a decision of another participant can make it run.
    Sealed,
    /// It is neither staged nor recorded. If this is the generation of the shard's [`Ballot`], the shard has forgotten no decision
    /// but by [`DONE`] since, so the transaction has not run here.
    Absent(Option<u64>),
}

/// Stands for a reply that the replica did not compute. No command of a committed transaction halts otherwise.
pub fn not_kept() -> Reply<'static> {
    command::Halt::Foreign.reply()
}

impl Standing {
    /// The reply that stands for it.
    pub fn reply(self) -> Reply<'static> {
        match self {
            Standing::Applied(replies) => Reply::Array(replies),
            Standing::Decided(run) => owned(run.encode(true, &[])),
            Standing::Sealed => Reply::Ok,
            Standing::Absent(Some(generation)) => Reply::Integer(generation.cast_signed()),
            Standing::Absent(None) => Reply::Null,
        }
    }

    /// Reads the reply to [`RUN`] or [`SEAL`].
    pub fn of(reply: Reply<'static>) -> Option<Standing> {
        Some(match reply {
            Reply::Array(replies) => Standing::Applied(replies),
            Reply::Bulk(run) => Standing::Decided(Run::decode(&mut &run[..])?.0),
            Reply::Ok => Standing::Sealed,
            Reply::Integer(generation) => Standing::Absent(Some(generation.cast_unsigned())),
            Reply::Null => Standing::Absent(None),
            _ => return None,
        })
    }
}

/// The highest of a transaction's shards.
pub(super) fn last_of(id: TransactionId, shards: &[ShardId]) -> ShardId {
    shards.iter().copied().fold(id.home, ShardId::max)
}

fn decided(state: &ShardState, id: TransactionId) -> Option<Standing> {
    let Decision { time, skipped, .. } = state.locks.decisions.get(&id)?;
    let (time, skipped) = (*time, skipped.clone()?);
    Some(Standing::Decided(Run { id, time, skipped }))
}

fn absent(state: &ShardState) -> Standing {
    // A shard that a resize has removed and added again knows nothing of the earlier one.
    let owns_any = state.slots.map().owners().contains(&state.slots.shard());
    Standing::Absent(owns_any.then(|| state.locks.generation()))
}

fn seal(state: &mut ShardState, id: TransactionId) -> Standing {
    if let Some(decided) = decided(state, id) {
        return decided;
    }
    match state
        .locks
        .holder(id)
        .filter(|it| it.vote.as_ref().is_some_and(Vote::is_cast))
    {
        Some(holder) if holder.is_sealed() => return Standing::Sealed,
        Some(holder) => {
            let (since, staged) = (holder.since, holder.staged.clone());
            let horizon = sweep_horizon(state, &staged, since);
            state.locks.seal(id, horizon);
            return Standing::Sealed;
        }
        None if receipts::is_staged(state, id) => return Standing::Sealed,
        None => {}
    }
    // Now it never gets a vote. If it has queued here, the loss of its locks ensures that, and other transactions are not affected.
    if state.unlock(id).is_none() {
        state.locks.epoch = state.locks.epoch.max(id.epoch.saturating_add(1));
    }
    absent(state)
}

/// The time up to which expired keys can be swept although the transaction may still run: just before the first of its own.
fn sweep_horizon(state: &mut ShardState, staged: &[u8], since: Timestamp) -> Timestamp {
    let mut horizon = u64::MAX;
    state.at_time(since, |state| {
        work::for_each(staged, |command, db, args| {
            let keys = keys_of(&command.spec, db, args);
            let first = keys
                .filter_map(|(db, key)| state.first_expiry(db, key))
                .min();
            horizon = horizon.min(match spans_keyspace(&command.spec) {
                true => since.millis(),
                false => first.map_or(u64::MAX, |at| at.millis().saturating_sub(1)),
            });
        });
    });
    since.max(Timestamp::from_millis(horizon))
}

/// The keys that sealed transactions have locked, as printable text; `*` stands for all keys. They stay locked until recovery has
/// heard from a participant that has decided, or from all.
pub fn keys_in_doubt(state: &ShardState) -> Vec<String> {
    let mut keys = BTreeSet::new();
    let mut show = |key: &[u8]| {
        let (shown, rest) = key.split_at(key.len().min(SHOWN_KEY_BYTES));
        let cut = if rest.is_empty() { "" } else { "..." };
        keys.insert(format!("{}{cut}", shown.escape_ascii()));
        keys.len() < SHOWN_KEYS_MAX
    };
    let mut sealed = state.locks.holders().filter(|holder| holder.is_sealed());
    sealed.all(|holder| {
        let mut claimed = holder.claim.locks().map(|(key, _)| key.unwrap_or(b"*"));
        // A batch has only the hashes of its keys as locks.
        let (mut has_room, mut ops, mut args) = (claimed.all(&mut show), &*holder.staged, vec![]);
        while has_room && let Some((command, _)) = super::decode(&mut ops, &mut args) {
            has_room = command.spec.key_positions(&args).all(|at| show(args[at]));
        }
        has_room
    });
    keys.into_iter().collect()
}

/// The staged commands that this decision runs.
pub fn ops_of<'h>(holder: &'h Holder, run: &Run) -> std::borrow::Cow<'h, [u8]> {
    match &holder.vote {
        Some(vote) if !run.skipped.is_empty() => {
            batch::retained(&holder.staged, &vote.units, |unit| !run.skips(unit)).into()
        }
        _ => holder.staged[..].into(),
    }
}

pub(super) fn keep_replies(state: &mut ShardState, id: TransactionId, replies: &Reply<'_>) {
    if replies.size_bytes() <= KEPT_REPLY_BYTES {
        let mut bytes = Vec::new();
        wire::encode(replies, &mut bytes);
        state.kept_replies.insert(id, bytes);
    }
}

/// Without `reads`, reads run only while their replies can be kept: a MULTI needs all of them after a failover. The others get [`not_kept`].
pub(super) fn run(state: &mut ShardState, mut bytes: &[u8], reads: bool) -> Applied {
    let Some((run, is_decided)) = Run::decode(&mut bytes) else {
        return MALFORMED.into();
    };
    protocol::ids(bytes).for_each(|id| drop(state.forget(id)));
    let vote = state.locks.holder(run.id).and_then(|it| it.vote.as_ref());
    match vote.filter(|vote| vote.is_cast()) {
        Some(vote) if vote.is_sealed && !is_decided => return Standing::Sealed.reply().into(),
        Some(_) => {}
        None => {
            let kept = state.kept_replies.get(&run.id);
            let kept = kept.and_then(|bytes| wire::decode(&mut &bytes[..]).ok());
            let standing = || decided(state, run.id).unwrap_or_else(|| absent(state));
            return kept.unwrap_or_else(|| standing().reply()).into();
        }
    }
    let holder = state.unlock(run.id).expect("it holds the transaction");
    let vote = holder.vote.as_ref().expect("it has voted");
    state.catch_up(run.time);
    let receipts = receipts::of(vote);
    let ops = ops_of(&holder, &run);
    let skipped_from = match state.format().has(Feature::Receipts) {
        true => KEPT_REPLY_BYTES + 1,
        false => 0,
    };
    // Each receipt has a limit of its own.
    let unread = (!reads && receipts.is_empty()).then(|| (skipped_from, not_kept()));
    if state.is_ahead(run.time) {
        protocol::remove_expiring(state, &ops, &holder.claim, run.time);
    }
    let applied = staged::run(
        state,
        &ops,
        (run.id, run.time),
        unread.as_ref(),
        Reply::Array,
    );
    // A participant that ran before its correction has swept such keys and fields.
    let keys = (&ops[..], &holder.claim);
    protocol::for_expiring(state, keys, vote.set_back_from, Keyspace::sweep_key);
    keep_replies(state, run.id, &applied.reply);
    if !receipts.is_empty() {
        receipts::record(state, receipts, vote, &run, &applied.reply);
    }
    let decision = Decision {
        time: run.time,
        shards: vote.shards.clone(),
        skipped: Some(run.skipped),
    };
    state.locks.decisions.insert(run.id, decision);
    applied
}
