//! Two-phase commit, as internal commands. Each has one argument, whose numbers are varints, and returns an [`Outcome`].
//!
//! | command | sent to | effect |
//! | --- | --- | --- |
//! | [`LOCK`] | participants, in order | queues for the locks; only after a conflict |
//! | [`RENEW`] | participants | restarts the timeout of the locks while the transaction waits for others |
//! | [`PREPARE`] | participants except the home | validates, locks, stages the work and reserves memory for it |
//! | [`DECIDE`] | the home; all, for a read under locks | validates and runs its own work, and records the commit |
//! | [`COMMIT`], [`RELEASE`] | participants | runs or drops the staged work, and unlocks |
//! | [`RESOLVE`] | the home | returns the decision; without one, ensures that there never will be one |
//! | [`FORGET`] | the home | drops decisions that no participant needs |
//! | [`VALIDATE`] | participants | the read that ends a transaction without writes |
//! | [`AWAIT`], [`HOLDING`] | a participant | reads the state of the locks |
//!
//! A transaction's *home* is the participant whose log records its decision. From format 3 on, only slot moves and transactions of one
//! shard have a home that decides. Other transactions prepare all their participants, and [`commit`](mod@commit) has their further steps.
//!
//! Each transaction id carries an *epoch*. When recovery aborts a transaction, the shard raises its own epoch and refuses new transactions
//! with a lower one, so that a late request cannot commit the aborted transaction.

use base::{Db, DbSet, Feature, ShardId, Timestamp, varint};
use command_spec::estimate::growth;
use command_spec::reply::NO_MEMORY;
use command_spec::{
    Applied, Command, Flags, Growth, Halt, Handler, Loads, ReadContext, Reply, apply, internal,
};
use keyspace::{
    Claim, Decision, Holder, Keyspace, Locks, Mode, RESERVED_BYTES_MAX, ShardState, TransactionId,
    Vote,
};

use super::commit::{self, Ballot, RUN};
use super::handover::{ACCEPT, STAGE};
use super::mark::MARK;
use super::owner::{self, EXPECT};
use super::work::{self, Work};
use super::{Outcome, batch, decode, keys_of, staged};
use crate::cold::{Run, Sequence};
use crate::internal::libraries::GENERATION;
use crate::messages::BARRIER;
use crate::scripts::watch::ASK;
use crate::transaction::WATCH;

/// The most transactions that hold or await locks on one shard.
const HOLDERS_MAX: usize = 1 << 16;
/// The most decisions that a shard keeps. They accumulate only while a participant is unavailable.
const DECISIONS_MAX: usize = 1 << 20;

/// For a command whose argument is a [`Proposal`]: takes its predicted memory growth, and the values that it must load from disk, from the
/// proposed commands.
const fn proposing(mut command: Command) -> Command {
    command.spec.growth = Growth::Of(|args, keyspace| {
        proposed(args[1]).map_or(0, |commands| growth::of_staged(keyspace, commands, decode))
    });
    command.loading(Loads::Of(|args, state, _| {
        proposed(args[1]).is_none_or(|ops| Sequence::new(state, Run::Voted).warm(ops, decode))
    }))
}

/// Loads from disk the values that a transaction's staged commands need, for a command that runs them. That command's argument starts with
/// the transaction id.
pub(super) const OF_STAGED: Loads = Loads::Of(|args, state, _| {
    let holder = ids(args[1]).next().and_then(|id| state.locks.holder(id));
    holder.is_none_or(|it| Sequence::new(state, Run::Staged).warm(&it.staged, decode))
});

/// Takes [`lock_argument`] and returns a vote.
pub static LOCK: Command = internal(
    421,
    "lock",
    2,
    Handler::Write(|state, args, _| or_malformed(lock(state, args[1]))),
)
.costing(decoding)
.loading(Loads::Nothing);
/// Takes [`ids_argument`] with one id, and returns a vote.
pub static RENEW: Command = internal(
    441,
    "renew",
    2,
    Handler::Write(|state, args, _| {
        match ids(args[1]).any(|id| state.locks.renew(id)) {
            true => Outcome::Yes(state.stamp(), Vec::new()),
            false => Outcome::Expired,
        }
        .reply()
    }),
)
.loading(Loads::Nothing);
/// Takes a [`Proposal`] and returns a vote. Its replies hold the shard's part of [`Terms::expires_at`], if it has one.
pub static PREPARE: Command = proposing(internal(
    422,
    "prepare",
    2,
    Handler::Write(|state, args, _| or_malformed(prepare(state, args[1]))),
))
.costing(|args, state, db| proposal_cost(args, state, db).max(decoding(args, state, db)));
/// Takes a [`Proposal`] and returns a vote with the replies.
pub static DECIDE: Command = proposing(internal(
    423,
    "decide",
    2,
    Handler::Flush(|state, args, _| decide(state, args[1], true)),
))
.costing(proposal_cost);
/// Takes [`commit_argument`].
pub static COMMIT: Command = internal(
    424,
    "commit",
    2,
    Handler::Flush(|state, args, _| commit(state, args[1], true)),
)
.costing(commit_cost)
.loading(OF_STAGED);
/// Takes [`ids_argument`].
pub static RELEASE: Command = internal(
    425,
    "release",
    2,
    Handler::Write(|state, args, _| {
        ids(args[1]).for_each(|id| drop(state.unlock(id)));
        Reply::Ok
    }),
)
.loading(Loads::Nothing);
/// Takes [`ids_argument`] with one id.
pub static RESOLVE: Command = internal(
    426,
    "resolve",
    2,
    Handler::Write(|state, args, _| or_malformed(resolve(state, args[1]))),
)
.loading(Loads::Nothing);
/// Takes [`ids_argument`].
pub static FORGET: Command = internal(
    427,
    "forget",
    2,
    Handler::Write(|state, args, _| {
        ids(args[1]).for_each(|id| state.sweep_decision(id));
        Reply::Ok
    }),
)
.costing(decoding)
.loading(Loads::Nothing);
/// Returns the transactions that hold or await locks on this shard. Its argument is empty, a [`writers_argument`] or a
/// [`blockers_argument`].
pub static HOLDING: Command = internal(
    428,
    "holding",
    2,
    Handler::Read(|state, args, _| Outcome::Holders(holding(&state.locks, args[1])).reply()),
)
.loading(Loads::Nothing);
/// Takes [`await_argument`].
pub static AWAIT: Command = internal(
    429,
    "await",
    2,
    Handler::Read(|state, args, context| or_malformed(awaited(state, args[1], context))),
)
.loading(Loads::Nothing);
/// Takes a [`Proposal`] and returns a vote.
pub static VALIDATE: Command = internal(
    431,
    "validate",
    2,
    Handler::Read(|state, args, context| {
        or_malformed(Proposal::decode(args[1]).map(|proposal| {
            let checked = proposal.validate(state, &proposal.work.claim(), context.now);
            checked
                .err()
                .unwrap_or(Outcome::Yes(context.now, Vec::new()))
        }))
    }),
)
.loading(Loads::Nothing);

pub(super) const COMMANDS: [&Command; 11] = [
    &LOCK, &RENEW, &PREPARE, &DECIDE, &COMMIT, &RELEASE, &RESOLVE, &FORGET, &HOLDING, &AWAIT,
    &VALIDATE,
];

pub(super) const MALFORMED: Reply<'static> = Reply::refusal("ERR malformed step of a transaction");

fn or_malformed(outcome: Option<Outcome>) -> Reply<'static> {
    outcome.map_or(MALFORMED, Outcome::reply)
}

pub(super) fn number(bytes: &mut &[u8]) -> Option<u64> {
    varint::take(bytes).ok()
}

pub(super) fn time(bytes: &mut &[u8]) -> Option<Timestamp> {
    number(bytes).map(Timestamp::from_millis)
}

/// The parameters that all participants of a transaction receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// The transaction's id.
    pub id: TransactionId,
    /// A leader starts recovery of the transaction once it has seen it hold or await locks for [this long](Holder::timeout_ms).
    pub timeout_ms: u64,
    /// The time at which speculation ran. Without it, the home shard chooses one that is not before `until`.
    pub time: Option<Timestamp>,
    /// The latest time that a participant has reported. No key that was read may expire by then.
    pub until: Timestamp,
    /// The first expiry among the keys that have only a shared lock on the prepared shards. While such a shard sets back a time that a
    /// wrong clock has pushed ahead, it is at most that shard's [latest plausible time](keyspace::Keyspace::time_limit). The transaction's
    /// time must be earlier.
    ///
    /// A commit removes its keys that have expired by its time, so that a shard whose clock is behind does not show them again. That
    /// removal needs an exclusive lock, because another transaction that shares the lock may run at an earlier time and must still see the
    /// key.
    pub expires_at: Option<Timestamp>,
    /// Whether the transaction has queued for locks on this shard.
    pub has_locks: bool,
}

/// The argument of [`PREPARE`], [`DECIDE`] and [`VALIDATE`].
pub struct Proposal {
    terms: Terms,
    /// For [`DECIDE`], the other participants. For [`PREPARE`], all participants if the transaction is decided by all their votes, and none
    /// if its home decides.
    others: Vec<ShardId>,
    work: Work,
    /// The coordinator's [view of this shard's slots](super::belief), appended after the output of [`Proposal::encode`].
    belief: Vec<u8>,
}

impl Proposal {
    /// Encodes the id, the timeout, the time or 0, `until`, `expires_at` or 0, `has_locks`, the number of other shards, their ids, and the
    /// work.
    pub fn encode(terms: Terms, others: &[ShardId], work: &Work) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + work.size_bytes());
        terms.id.encode(&mut out);
        let head = [
            terms.timeout_ms,
            terms.time.map_or(0, Timestamp::millis),
            terms.until.millis(),
            terms.expires_at.map_or(0, Timestamp::millis),
            terms.has_locks.into(),
            others.len() as u64,
        ];
        for number in head
            .into_iter()
            .chain(others.iter().map(|shard| shard.0.into()))
        {
            varint::put(&mut out, number);
        }
        work.encode(&mut out);
        out
    }

    fn decode(mut bytes: &[u8]) -> Option<Proposal> {
        let (terms, others) = Proposal::decode_head(&mut bytes)?;
        let work = Work::decode(&mut bytes)?;
        Some(Proposal {
            terms,
            others,
            work,
            belief: bytes.to_vec(),
        })
    }

    fn decode_head(bytes: &mut &[u8]) -> Option<(Terms, Vec<ShardId>)> {
        let terms = Terms {
            id: TransactionId::decode(bytes)?,
            timeout_ms: number(bytes)?,
            time: Some(time(bytes)?).filter(|time| *time != Timestamp::ZERO),
            until: time(bytes)?,
            expires_at: Some(time(bytes)?).filter(|time| *time != Timestamp::ZERO),
            has_locks: number(bytes)? != 0,
        };
        let others = (0..number(bytes)?).map(|_| number(bytes)?.try_into().ok().map(ShardId));
        Some((terms, others.collect::<Option<_>>()?))
    }

    /// Checks that the locks are free and that the keys are as the transaction saw them.
    fn validate(&self, state: &ShardState, claim: &Claim, now: Timestamp) -> Result<(), Outcome> {
        let (id, locks, work) = (self.terms.id, &state.locks, &self.work);
        // A key that was locked before speculation began cannot have changed.
        let was_locked = |key| {
            locks
                .holder(id)
                .is_some_and(|holder| holder.claim.covers(key, Mode::Shared))
        };
        if !locks.is_free(id, claim) || work.reads_all && !was_locked(None) {
            return Err(Outcome::Conflict);
        }
        let is_misrouted = |(key, _)| match key {
            Some(key) => !state.slots.is_for(key),
            None => !owner::is_true(state, &self.belief),
        };
        if state.slots.has_moved() && claim.locks().any(is_misrouted) {
            return Err(Outcome::Halted(Halt::Moved(state.slots.map().clone())));
        }
        let until = self.terms.until.max(now);
        let lasts = |db, key| !state.expires_by(db, key, until);
        let mut watched = work.watched.iter();
        if !watched.all(|((db, key), at)| state.is_watched_at(*db, key, *at) && lasts(*db, key)) {
            return Err(Outcome::Watched);
        }
        match work.reads.iter().all(|((db, key), at)| {
            was_locked(Some(key)) || state.is_at(*db, key, *at) && lasts(*db, key)
        }) {
            true => Ok(()),
            false => Err(Outcome::Conflict),
        }
    }

    /// This shard's part of [`Terms::expires_at`].
    fn first_expiry(&self, state: &ShardState, claim: &Claim) -> Option<Timestamp> {
        let held = state.locks.holder(self.terms.id);
        let mut first = state.time_limit();
        let mut note = |db, key: &[u8]| {
            let is_exclusive = |claim: &Claim| claim.covers(Some(key), Mode::Exclusive);
            if !is_exclusive(claim) && !held.is_some_and(|held| is_exclusive(&held.claim)) {
                first = first.into_iter().chain(state.first_expiry(db, key)).min();
            }
        };
        work::for_each(&self.work.ops, |command, db, args| {
            if !command.handler.is_write() {
                keys_of(&command.spec, db, args).for_each(|(db, key)| note(db, key));
            }
        });
        self.work.reads.keys().for_each(|(db, key)| note(*db, key));
        first
    }

    /// Checks that the shard can promise to run the work, after which no limit may refuse it. Returns its locks and the memory to reserve.
    fn admit(&self, state: &mut ShardState, votes: bool) -> Result<(Claim, usize), Outcome> {
        if self.terms.has_locks && state.locks.holder(self.terms.id).is_none() {
            return Err(Outcome::Expired);
        }
        match votes {
            true => may_join(state, self.terms.id, &self.others)?,
            false => may_enter(state, self.terms.id)?,
        }
        let claim = self.work.claim();
        self.validate(state, &claim, state.stamp())?;
        if claim.covers(None, Mode::Exclusive) {
            if super::extra_dbs::is_behind(state, &self.work.ops) {
                return Err(Outcome::Conflict);
            }
            super::atomic_import::vote(state, &self.work.ops).map_err(Outcome::Refused)?;
        }
        if self.work.may_add_data && state.is_full() {
            return Err(Outcome::Refused(apply::refusal(state)));
        }
        let reserve = |state: &ShardState, bytes: usize| match bytes {
            1.. if bytes >= state.memory_headroom() || bytes as u64 > RESERVED_BYTES_MAX => {
                Err(Outcome::Refused(NO_MEMORY))
            }
            _ => Ok(bytes),
        };
        let predicted = reserve(state, growth::of_staged(state, &self.work.ops, decode))?;
        let at = (
            self.terms.time.unwrap_or(state.stamp()),
            self.terms.id.nonce,
        );
        let tried =
            super::replies::admit(state, &self.work, at, predicted).map_err(Outcome::Refused)?;
        Ok((claim, reserve(state, predicted.max(tried))?))
    }
}

/// The commands of an encoded [`Proposal`], without decoding the rest.
pub fn proposed(mut bytes: &[u8]) -> Option<&[u8]> {
    Proposal::decode_head(&mut bytes)?;
    Work::ops_of(bytes)
}

/// Checks that a transaction may store state, such as locks, on this shard.
pub(super) fn may_enter(state: &ShardState, id: TransactionId) -> Result<(), Outcome> {
    let locks = &state.locks;
    if locks.holder(id).is_some() {
        Ok(())
    } else if !locks.admits(id.home.max(state.slots.shard())) {
        // A resize has emptied one of the shards, so only a coordinator with an old slot map would involve it.
        Err(Outcome::Halted(Halt::Moved(state.slots.map().clone())))
    } else if state.format().lacks(Feature::CrossShard)
        || locks.holders().len() >= HOLDERS_MAX
        || locks.decisions.len() >= DECISIONS_MAX
    {
        Err(Outcome::Refused(Reply::refusal(
            "TRYAGAIN the shard cannot take further transactions now; nothing was done; retry with backoff",
        )))
    } else if id.home == state.slots.shard() && id.epoch < locks.epoch {
        Err(Outcome::Stale(locks.epoch))
    } else {
        Ok(())
    }
}

/// Like [`may_enter`], for a transaction that any participant in `shards` can decide.
pub(super) fn may_join(
    state: &ShardState,
    id: TransactionId,
    shards: &[ShardId],
) -> Result<(), Outcome> {
    let locks = &state.locks;
    if state.format().lacks(Feature::BatchCommit) {
        return Err(Outcome::Halted(Halt::Again));
    }
    if !locks.admits(commit::last_of(id, shards)) {
        return Err(Outcome::Halted(Halt::Moved(state.slots.map().clone())));
    }
    may_enter(state, id)?;
    match locks.holder(id).is_none() && id.epoch < locks.epoch {
        true => Err(Outcome::Stale(locks.epoch)),
        false => Ok(()),
    }
}

/// The argument of [`LOCK`]: the id, the timeout and the claim. The caller appends one more byte if the transaction will be decided by the
/// votes of all participants, and not by its home.
pub fn lock_argument(id: TransactionId, timeout_ms: u64, claim: &Claim) -> Vec<u8> {
    let mut out = ids_argument([id]);
    varint::put(&mut out, timeout_ms);
    claim.encode(&mut out);
    out
}

/// The vote is `Conflict` if the transaction has to wait in the queue.
fn lock(state: &mut ShardState, mut bytes: &[u8]) -> Option<Outcome> {
    let (bytes, since) = (&mut bytes, state.stamp());
    let (id, timeout_ms, claim) = (
        TransactionId::decode(bytes)?,
        number(bytes)?,
        Claim::decode(bytes)?,
    );
    let vote = (!bytes.is_empty()).then(Vote::default);
    let admitted = match vote {
        Some(_) => may_join(state, id, &[]),
        None => may_enter(state, id),
    };
    match admitted {
        // The epoch only needs to stop late vote requests, and a transaction requests no vote before it has all its locks. Ignoring the
        // epoch here lets other transactions keep their queue positions when one times out.
        Err(Outcome::Stale(_)) if vote.is_some() => {}
        Err(refusal) => return Some(refusal),
        Ok(()) => {}
    }
    if state.locks.holder(id).is_none() {
        state.lock(Holder {
            id,
            since,
            timeout_ms,
            renewals: 0,
            claim,
            staged: [].into(),
            reserved_bytes: 0,
            vote,
        });
    }
    Some(match state.locks.is_granted(id) {
        true => Outcome::Yes(since, Vec::new()),
        false => Outcome::Conflict,
    })
}

fn prepare(state: &mut ShardState, bytes: &[u8]) -> Option<Outcome> {
    let proposal = Proposal::decode(bytes)?;
    let (Terms { id, timeout_ms, .. }, since) = (proposal.terms, state.stamp());
    let votes = !proposal.others.is_empty();
    let vote = proposal.admit(state, votes).map(|(claim, reserved_bytes)| {
        let expiry = proposal.first_expiry(state, &claim);
        let staged = proposal.work.ops.into();
        state.lock(Holder {
            id,
            since,
            timeout_ms,
            renewals: 0,
            claim,
            staged,
            reserved_bytes,
            vote: votes.then(|| Vote {
                shards: proposal.others,
                ..Vote::default()
            }),
        });
        if votes {
            let ballot = Ballot {
                time: since,
                expires_at: expiry,
                generation: state.locks.generation(),
                refused: Vec::new(),
            };
            return ballot.outcome();
        }
        let expiry = expiry.map(|at| Reply::Integer(at.millis().cast_signed()));
        Outcome::Yes(since, expiry.into_iter().collect())
    });
    Some(vote.unwrap_or_else(|vote| vote))
}

/// Whether the command reads only the shard's locks, versions, slots, position or speculations.
#[inline]
pub fn reads_no_values(command: &Command) -> bool {
    [&AWAIT, &HOLDING, &VALIDATE, &MARK, &EXPECT, &BARRIER]
        .iter()
        .chain(&[&WATCH, &GENERATION, &ASK])
        .any(|it| it.id == command.id)
}

/// Whether the command runs a transaction's commands: it is [`DECIDE`], [`COMMIT`] or [`RUN`].
#[inline]
pub fn runs_work(command: &Command) -> bool {
    [DECIDE.id, COMMIT.id, RUN.id].contains(&command.id)
}

/// Applies a command that [runs work](runs_work) on a replica that answers no client, skipping the transaction's reads.
pub fn run_unread(state: &mut ShardState, command: &Command, argument: &[u8]) -> Applied {
    match command.id {
        id if id == DECIDE.id => decide(state, argument, false),
        id if id == COMMIT.id => commit(state, argument, false),
        _ => commit::run(state, argument, false),
    }
}

fn decide(state: &mut ShardState, bytes: &[u8], reads: bool) -> Applied {
    let Some(proposal) = Proposal::decode(bytes) else {
        return MALFORMED.into();
    };
    let terms = proposal.terms;
    let time = terms.time.unwrap_or(terms.until.max(state.stamp()));
    // Check expiry at the latest known time, not at the time of the speculation. Since then, another client may have seen a key expire and
    // then read a key that this transaction is about to write. The transaction must be ordered after that client.
    let latest = match state.format().has(Feature::SharedTime) {
        true => time.max(terms.until).max(state.stamp()),
        false => time,
    };
    let admitted = proposal.admit(state, false).and_then(|(claim, _)| {
        let expiries = [terms.expires_at, proposal.first_expiry(state, &claim)];
        match expiries.into_iter().flatten().any(|at| at <= latest) {
            true => Err(Outcome::Expiring),
            false => Ok(claim),
        }
    });
    let held = state.unlock(terms.id);
    let claim = match admitted {
        Ok(claim) => held.map_or(claim, |held| held.claim),
        Err(vote) => return vote.reply().into(),
    };
    state.catch_up(time);
    remove_expiring(state, &proposal.work.ops, &claim, time);
    if !proposal.others.is_empty() {
        let decision = Decision {
            time,
            shards: proposal.others,
            skipped: None,
        };
        state.locks.decisions.insert(terms.id, decision);
    }
    run(
        state,
        &proposal.work.ops,
        (terms.id, time),
        reads,
        |replies| Outcome::Yes(time, replies),
    )
}

/// The argument of [`COMMIT`]: the id and the time.
pub fn commit_argument(id: TransactionId, time: Timestamp) -> Vec<u8> {
    let mut out = ids_argument([id]);
    varint::put(&mut out, time.millis());
    out
}

fn commit(state: &mut ShardState, mut bytes: &[u8], reads: bool) -> Applied {
    let bytes = &mut bytes;
    let Some((id, time)) = TransactionId::decode(bytes).zip(time(bytes)) else {
        return MALFORMED.into();
    };
    match state.unlock(id) {
        Some(holder) => {
            state.catch_up(time);
            remove_expiring(state, &holder.staged, &holder.claim, time);
            run(state, &holder.staged, (id, time), reads, Outcome::Applied)
        }
        None => Outcome::Absent.reply().into(),
    }
}

/// Removes the transaction's keys that have expired by `time`. The shard's time may be earlier, in format 2 or after a clock correction,
/// and those keys must not reappear. The transaction holds them exclusively.
pub(super) fn remove_expiring(state: &mut ShardState, ops: &[u8], claim: &Claim, time: Timestamp) {
    for_expiring(state, (ops, claim), time, Keyspace::remove_expired);
}

/// Calls `act` at that time for each of a transaction's keys that expires by then, or has a field that does.
pub(super) fn for_expiring(
    state: &mut ShardState,
    (ops, claim): (&[u8], &Claim),
    time: Timestamp,
    act: fn(&mut Keyspace, Db, &[u8]),
) {
    if time <= state.stamp() {
        return;
    }
    let dbs: DbSet = state.dbs().collect();
    let mut remove = |db, key: &[u8]| {
        // Keys that have already expired by the shard's own time are kept for readers with an earlier time.
        if state.expires_by(db, key, time) {
            state.at_time(time, |state| act(state, db, key));
        }
    };
    work::for_each(ops, |command, db, args| {
        keys_of(&command.spec, db, args).for_each(|(db, key)| remove(db, key));
    });
    // The locks also cover keys that speculation has read, and that no staged command names.
    for lock in claim.locks() {
        if let (Some(key), Mode::Exclusive) = lock {
            dbs.iter().for_each(|db| remove(db, key));
        }
    }
}

/// Runs the commands of a transaction at its time. If `reads` is false, the read commands are skipped and their replies are null.
fn run(
    state: &mut ShardState,
    ops: &[u8],
    (id, time): (TransactionId, Timestamp),
    reads: bool,
    outcome: impl FnOnce(Vec<Reply<'static>>) -> Outcome,
) -> Applied {
    let unread = (!reads).then_some((0, Reply::Null));
    staged::run(state, ops, (id, time), unread.as_ref(), |replies| {
        outcome(replies).reply()
    })
}

/// The argument of [`RELEASE`], [`RESOLVE`] and [`FORGET`].
pub fn ids_argument(ids: impl IntoIterator<Item = TransactionId>) -> Vec<u8> {
    let mut out = Vec::new();
    ids.into_iter().for_each(|id| id.encode(&mut out));
    out
}

/// Reads what [`ids_argument`] wrote.
pub fn ids(mut bytes: &[u8]) -> impl Iterator<Item = TransactionId> {
    std::iter::from_fn(move || TransactionId::decode(&mut bytes))
}

fn resolve(state: &mut ShardState, bytes: &[u8]) -> Option<Outcome> {
    let id = ids(bytes)
        .next()
        .filter(|_| state.format().has(Feature::CrossShard))?;
    if let Some(decision) = state.locks.decisions.get(&id) {
        return Some(Outcome::Committed(decision.time));
    }
    state.unlock(id);
    state.locks.epoch = state.locks.epoch.max(id.epoch.saturating_add(1));
    Some(Outcome::Absent)
}

/// An argument that restricts [`HOLDING`] to the transactions that [are writing](Holder::is_writing) one of `keys`, or any key if there are
/// none. It is a 1, then each key with a length prefix. A node whose latest format is 2 ignores it and returns all transactions.
pub fn writers_argument(keys: &[&[u8]]) -> Vec<u8> {
    let mut out = vec![1];
    keys.iter().for_each(|key| varint::put_bytes(&mut out, key));
    out
}

/// Asks [`HOLDING`] for the last transaction that holds or awaits the lock of each key, unless that is a batch (the shared commit of
/// several connections' commands; see `batch`). A node whose latest format is 3 treats this as a `writers_argument`.
pub fn blockers_argument(keys: &[&[u8]]) -> Vec<u8> {
    let mut out = writers_argument(keys);
    out[0] = 2;
    out
}

fn holding(locks: &Locks, argument: &[u8]) -> Vec<TransactionId> {
    match argument {
        [] => locks.holders().map(|holder| holder.id).collect(),
        [_] => {
            let writers = locks.holders().filter(|holder| holder.is_writing());
            writers.map(|holder| holder.id).collect()
        }
        [kind, keys @ ..] => {
            let mut keys = keys;
            let keys = std::iter::from_fn(|| varint::take_bytes(&mut keys).ok());
            let holder = |key| match kind {
                2 => (locks.blocker(Some(key), keyspace::Mode::Exclusive)).filter(|id| {
                    locks
                        .holder(*id)
                        .is_some_and(|it| it.vote.iter().all(|vote| vote.marks.is_empty()))
                }),
                _ => locks.writer(key),
            };
            keys.filter_map(holder).collect()
        }
    }
}

/// The argument of [`AWAIT`], which waits until the transaction is gone, or with `or_granted` has its locks.
pub fn await_argument(id: TransactionId, or_granted: bool) -> Vec<u8> {
    let mut out = ids_argument([id]);
    out.push(or_granted.into());
    out
}

fn awaited(state: &ShardState, mut bytes: &[u8], context: ReadContext) -> Option<Outcome> {
    let (id, locks) = (TransactionId::decode(&mut bytes)?, &state.locks);
    Some(
        match locks.holder(id).is_none() || bytes == [1] && locks.is_granted(id) {
            true => Outcome::Ready(context.now),
            false => Outcome::Pending,
        },
    )
}

pub(super) fn decoding(args: &[&[u8]], _: &ShardState, _: Db) -> usize {
    args[1].len() * 4
}

fn proposal_cost(args: &[&[u8]], state: &ShardState, _: Db) -> usize {
    proposed(args[1]).map_or(0, |commands| work::cost_of(commands, state))
}

pub(super) fn commit_cost(args: &[&[u8]], state: &ShardState, _: Db) -> usize {
    let holder = ids(args[1]).next().and_then(|id| state.locks.holder(id));
    holder.map_or(0, |holder| work::cost_of(&holder.staged, state))
}

/// Whether the call proposes a command that may add data.
pub fn may_grow(command: &Command, args: &[&[u8]]) -> bool {
    let mut grows = command.id == STAGE.id
        || command.id == ACCEPT.id
        || command.id == batch::STAGE.id && batch::growth_of(args[1]) > 0;
    if (command.id == PREPARE.id || command.id == DECIDE.id)
        && let Some(proposal) = Proposal::decode(args[1])
    {
        work::for_each(&proposal.work.ops, |command, _, _| {
            grows |= command.spec.flags.contains(Flags::DENYOOM);
        });
    }
    grows
}
