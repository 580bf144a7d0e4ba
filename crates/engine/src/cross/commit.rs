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
//!
//! The *decision* records that a transaction has committed. If the coordinator fails, recovery *seals* the transaction at all participants.
//! It commits if any of them has the decision, and aborts if none has.

use std::collections::BTreeSet;
use std::ops::Range;

use base::{Feature, ShardId, Timestamp, varint};
use command_spec::argument::owned;
use command_spec::spec::spans_keyspace;
use command_spec::{Applied, Command, Handler, Loads, Reply, internal};
use keyspace::{Decision, Holder, Keyspace, ShardState, TransactionId, Vote};

use super::batch::{self, Verdict};
use super::protocol::{self, MALFORMED, number, time};
use super::{Outcome, keys_of, receipts, staged, work};
use crate::wire;

/// A replica keeps a transaction's replies up to this size, in case the coordinator retries.
pub(super) const KEPT_REPLY_BYTES: usize = 256 << 10;
/// The most keys that [`keys_in_doubt`] lists, and the most bytes that it shows of each.
const SHOWN_KEYS_MAX: usize = 100;
const SHOWN_KEY_BYTES: usize = 128;

/// Commits a staged transaction at this shard. Takes [`Run::encode`] and returns a [`Standing`].
pub static RUN: Command = internal(
    621,
    "run",
    2,
    Handler::Flush(|state, args, _| run(state, args[1], true)),
)
.costing(protocol::commit_cost)
.loading(protocol::OF_STAGED);
/// Reports a transaction's decision to recovery. Without a decision, the shard refuses the coordinator's `RUN` from now on. Takes
/// [`protocol::ids_argument`] with one id, and returns a [`Standing`].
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
/// Takes [`protocol::ids_argument`], and drops those decisions. Without ids it changes nothing, and serves to test that the shard accepts
/// writes.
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
    /// The transaction's time must be earlier than this. It is the first expiry among the keys that have only a shared lock here, and may
    /// be earlier while the shard's clock is being corrected.
    pub expires_at: Option<Timestamp>,
    /// The number of decisions that the shard has dropped without their coordinator's acknowledgement; see [`Standing::Absent`].
    pub generation: u64,
    /// The units of a batch that the shard has not staged.
    pub refused: Vec<(u32, Verdict)>,
}

impl Ballot {
    /// Encodes the ballot as an [`Outcome::Yes`], whose single reply holds the fields other than the time.
    pub fn outcome(self) -> Outcome {
        let mut out = Vec::new();
        varint::put(&mut out, self.expires_at.map_or(0, Timestamp::millis));
        varint::put(&mut out, self.generation);
        Verdict::encode_all(&self.refused, &mut out);
        Outcome::Yes(self.time, vec![owned(out)])
    }

    /// Decodes a ballot.
    ///
    /// # Errors
    /// The outcome itself, if it is not a vote to commit.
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

/// The coordinator's decision to commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The transaction to commit.
    pub id: TransactionId,
    /// The time at which its commands run.
    pub time: Timestamp,
    /// The units of a batch that all shards skip, in ascending order.
    pub skipped: Vec<Range<u32>>,
}

impl Run {
    /// Encodes the argument of [`RUN`]: the id; 1 if the transaction `is_decided`, so that a seal does not stop it; the time; the number of
    /// skipped ranges and their bounds; then the ids for [`DONE`].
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

    /// Decodes a decision and its `is_decided` flag from the front of `bytes`.
    pub fn decode(bytes: &mut &[u8]) -> Option<(Run, bool)> {
        let (id, is_decided) = (TransactionId::decode(bytes)?, number(bytes)? != 0);
        let (time, count) = (time(bytes)?, number(bytes)?);
        let mut bound = || u32::try_from(number(bytes)?).ok();
        let skipped = (0..count).map(|_| Some(bound()?..bound()?));
        let skipped = skipped.collect::<Option<_>>()?;
        Some((Run { id, time, skipped }, is_decided))
    }

    /// Whether all shards skip `unit`.
    pub fn skips(&self, unit: u32) -> bool {
        let next = self.skipped.partition_point(|range| range.end <= unit);
        self.skipped.get(next).is_some_and(|it| it.start <= unit)
    }
}

/// The state of a transaction at a participant.
#[derive(Debug, PartialEq)]
pub enum Standing {
    /// The transaction has run, with these replies. A read that the replica skipped has [`not_kept`] as its reply.
    Applied(Vec<Reply<'static>>),
    /// The transaction ran earlier, with this decision.
    Decided(Run),
    /// The transaction is staged, and only a decision of another participant can make it run.
    Sealed,
    /// The transaction is neither staged nor recorded. If this generation equals that of the shard's [`Ballot`], the shard has since
    /// dropped decisions only through [`DONE`], so the transaction has not run here.
    Absent(Option<u64>),
}

/// A placeholder for a reply that the replica did not compute. It is unambiguous, because no command of a committed transaction halts.
pub fn not_kept() -> Reply<'static> {
    command_spec::Halt::Foreign.reply()
}

impl Standing {
    /// Encodes the state as a reply.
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

/// The highest shard id among a transaction's participants.
pub(super) fn last_of(id: TransactionId, shards: &[ShardId]) -> ShardId {
    shards.iter().copied().fold(id.home, ShardId::max)
}

fn decided(state: &ShardState, id: TransactionId) -> Option<Standing> {
    let Decision { time, skipped, .. } = state.locks.decisions.get(&id)?;
    let (time, skipped) = (*time, skipped.clone()?);
    Some(Standing::Decided(Run { id, time, skipped }))
}

fn absent(state: &ShardState) -> Standing {
    // A shard without slots reports no generation. A resize may have removed it and created it again, which loses all decisions that it had
    // recorded.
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
    // Ensure that this shard never votes for the transaction. If the transaction has queued for locks here, dropping those is enough, and
    // does not affect other transactions. Otherwise raise the shard's epoch, which makes it refuse new transactions that carry this epoch
    // or an older one.
    if state.unlock(id).is_none() {
        state.locks.epoch = state.locks.epoch.max(id.epoch.saturating_add(1));
    }
    absent(state)
}

/// The time up to which expired keys can be swept while the transaction may still run: just before the first expiry among its keys.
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

/// The keys that sealed transactions have locked, as printable text; `*` stands for all keys. They stay locked until recovery has a reply
/// from a participant that has decided, or from all participants.
pub fn keys_in_doubt(state: &ShardState) -> Vec<String> {
    let mut keys = BTreeSet::new();
    let mut show = |key: &[u8]| {
        let (shown, rest) = key.split_at(key.len().min(SHOWN_KEY_BYTES));
        let ellipsis = if rest.is_empty() { "" } else { "..." };
        keys.insert(format!("{}{ellipsis}", shown.escape_ascii()));
        keys.len() < SHOWN_KEYS_MAX
    };
    let mut sealed = state.locks.holders().filter(|holder| holder.is_sealed());
    sealed.all(|holder| {
        let mut claimed = holder.claim.locks().map(|(key, _)| key.unwrap_or(b"*"));
        // A batch locks only the hashes of its keys, so the key names are taken from the staged commands.
        let (mut is_below_limit, mut ops, mut args) =
            (claimed.all(&mut show), &*holder.staged, vec![]);
        while is_below_limit && let Some((command, _)) = super::decode(&mut ops, &mut args) {
            is_below_limit = command.spec.key_positions(&args).all(|at| show(args[at]));
        }
        is_below_limit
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

/// Applies a [`RUN`]. `reads` is false on a replica that does not answer the client. Such a replica still runs the transaction's reads
/// while the replies are small enough to keep, because after a failover the coordinator needs all replies of a `MULTI`. The remaining reads
/// return [`not_kept`].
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
    // A *receipt* keeps the replies of a range of units for the node that has forwarded them. If the batch has receipts, no read is
    // skipped, because the size limit on kept replies applies to each receipt separately.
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
    // This shard's clock may have been set back since its vote. A participant that ran the transaction before its own clock was set back
    // has swept the keys and fields that had expired by the old time, so this shard must sweep them too.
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
