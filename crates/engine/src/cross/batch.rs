//! Commits the requests of many clients as one transaction (format 3). See ADR 39.
//!
//! A batch consists of numbered *units*, each of which is atomic: a command, or a MULTI. A shard gets its parts of the units, and refuses
//! those that cannot run now. It never waits. The coordinator skips the refused units everywhere.
//!
//! [`STAGE`] locks and stores a shard's parts, and returns the shard's vote in the protocol of [`commit`](super::commit). [`READ`] serves a
//! batch without writes, and needs no log entry. A batch locks each key by its hash, which is called a *mark*.

mod read;
mod sizes;

use std::collections::BTreeSet;
use std::time::Duration;

use base::{Db, Feature, ShardId, Timestamp, varint};
use command_spec::estimate::{growth, returned};
use command_spec::reply::OOM;
use command_spec::spec::{runs_script, spans_keyspace};
use command_spec::split::Split;
use command_spec::{Command, Growth, Halt, Handler, Loads, codec, internal};
use keyspace::{
    Claim, Holder, KeyMark, Mode, RESERVED_BYTES_MAX, ShardState, TransactionId, Version, Vote,
};

use super::commit::Ballot;
use super::protocol::{self, MALFORMED, number, time};
use super::trial::UNPREDICTED_BYTES;
use super::{Outcome, decode, receipts};
use crate::cold::{Run, Sequence, is_blind};
use crate::transaction;

pub use read::{READ, Reading, Token};

/// A key that expires within this time gets an exclusive lock even for a read. The commit removes its keys that have expired by its time,
/// and another transaction that shared the lock might run at an earlier time and still need the key.
const EXPIRY_MARGIN_MS: u64 = 1000;
/// A lock that is younger than this is assumed to belong to a batch that is still running. A conflict with it therefore indicates a hot
/// key, not a stalled transaction.
const RECENT: Duration = Duration::from_millis(250);
/// The limits on the size of a batch's replies: across all shards, and on one shard.
const REPLY_BYTES: usize = 256 << 20;
const SHARD_REPLY_BYTES: usize = 8 << 20;
/// With tiering, the most bytes of values that may be on disk that a shard accepts in one batch. Further units are refused.
const LOADED_BYTES: usize = 32 << 20;
/// A command that pads a string by more than this many bytes runs outside a batch.
const EXTENSION_BYTES: usize = 8 << 20;
/// Nothing is evicted while a batch runs. So a command that pads a string joins a batch only if the batch's growth stays within the memory
/// that is free below the eviction limit, or within this size if that is more.
const OVERSHOOT_BYTES: usize = 1 << 20;

/// Locks and stores a shard's parts of a batch. Takes [`Units::stage_argument`], and returns the shard's vote as a [`Ballot`].
pub static STAGE: Command = {
    let handler =
        Handler::Write(|state, args, _| stage(state, args[1]).map_or(MALFORMED, Outcome::reply));
    let mut command = internal(624, "batch-stage", 2, handler).costing(protocol::decoding);
    command.spec.growth = Growth::Of(|args, _| growth_of(args[1]));
    command.loading(Loads::Of(|args, state, _| {
        warm(args[1], state) != Some(false)
    }))
};

pub(super) const COMMANDS: [&Command; 2] = [&STAGE, &READ];

/// Whether a call can be part of a unit: it uses only the keys that it names, and what it adds does not depend on other keys.
#[inline]
pub fn admits(command: &Command, args: &[&[u8]]) -> bool {
    let spec = &command.spec;
    matches!(
        spec.growth.of(args),
        Growth::Arguments | Growth::Delete | Growth::Extend(_)
    ) && matches!(spec.split, Split::Never | Split::ByKey(_))
        && (!spec.keys.is_empty() || command.id == crate::messages::QUEUED.id)
        && spec.subcommands.is_empty()
        && !runs_script(spec)
        && !spans_keyspace(spec)
        && command.id != transaction::WATCH.id
}

/// Why a shard has refused a unit. If several shards refuse one unit, the greatest verdict applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// A key of a read may have changed since the past state of the shard that the request's [`Token`] identifies. The unit has replies,
    /// but they show a later state than those of the other units.
    Changed,
    /// A key is locked, or the batch is full. A later batch may take the unit.
    Conflict,
    /// A key is locked by another batch that has just arrived.
    Contended,
    /// A key is locked, and would still be locked for the next batch. The unit should queue for the lock.
    Locked,
    /// The unit must run as a separate request, because it needs checks or waits that a batch does not have.
    Alone,
    /// Like `Alone`, and the later units probably must too: they are large or on disk, or memory is short.
    Unbatched,
    /// The coordinator timed out waiting for the shard.
    Silent,
    /// A watched key has changed.
    Watched,
}

impl Verdict {
    /// All verdicts, indexed by their encoded number.
    pub const ALL: [Verdict; 8] = [
        Verdict::Changed,
        Verdict::Conflict,
        Verdict::Contended,
        Verdict::Locked,
        Verdict::Alone,
        Verdict::Unbatched,
        Verdict::Silent,
        Verdict::Watched,
    ];

    /// Appends each unit number, followed by the number of its verdict.
    pub(super) fn encode_all(verdicts: &[(u32, Verdict)], out: &mut Vec<u8>) {
        for (unit, verdict) in verdicts {
            varint::put(out, (*unit).into());
            out.push(*verdict as u8);
        }
    }

    /// Decodes verdicts up to the end of `bytes`.
    pub(super) fn decode_all(bytes: &mut &[u8]) -> Option<Vec<(u32, Verdict)>> {
        let mut verdicts = Vec::new();
        while !bytes.is_empty() {
            let unit = number(bytes)?.try_into().ok()?;
            let verdict = Verdict::ALL.get(usize::from(*bytes.split_off_first()?))?;
            verdicts.push((unit, *verdict));
        }
        Some(verdicts)
    }
}

/// The parts of a batch's units for one shard, in the order of the units.
#[derive(Default)]
pub struct Units {
    /// One varint for each command and each watched key: twice the difference from the previous unit number, plus 1 for a watched key.
    table: Vec<u8>,
    /// The commands, in their log encoding.
    ops: Vec<u8>,
    /// The watched keys, encoded as for [`transaction::EXEC`].
    watched: Vec<u8>,
    last: u32,
    growth_bytes: usize,
}

impl Units {
    fn begin(&mut self, unit: u32, is_watched: bool) {
        let distance = unit - std::mem::replace(&mut self.last, unit);
        varint::put(
            &mut self.table,
            u64::from(distance) << 1 | u64::from(is_watched),
        );
    }

    /// Adds a command that the batch [admits].
    #[inline]
    pub fn push(&mut self, unit: u32, command: &Command, db: Db, args: &[&[u8]]) {
        self.begin(unit, false);
        codec::encode(&mut self.ops, command.id, db, &args[1..]);
        self.growth_bytes += growth::of_arguments(command, args);
    }

    /// Like [`Units::push`], for a call that is already `encoded` for the log.
    #[inline]
    pub fn push_encoded(&mut self, unit: u32, command: &Command, args: &[&[u8]], encoded: &[u8]) {
        self.begin(unit, false);
        self.ops.extend_from_slice(encoded);
        self.growth_bytes += growth::of_arguments(command, args);
    }

    /// Makes a unit depend on a watched key. A unit's watched keys must be added before its commands.
    pub fn watch(&mut self, unit: u32, db: Db, version: Version, key: &[u8]) {
        self.begin(unit, true);
        transaction::put_watched(&mut self.watched, db, version, key);
    }

    /// Encodes the argument of [`STAGE`]: the memory that the commands are expected to add; the id; the timeout; `until`; the number of
    /// participants and their ids; the table and the watched keys, each length-prefixed; then the commands. [`receipts`] may be appended:
    /// separate transaction ids, under which a node that has forwarded units can learn their outcome. `until` is the latest time that the
    /// coordinator has seen.
    pub fn stage_argument(
        &self,
        id: TransactionId,
        (timeout_ms, until): (u64, Timestamp),
        shards: &[ShardId],
    ) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + self.table.len() + self.ops.len());
        varint::put(&mut out, self.growth_bytes as u64);
        id.encode(&mut out);
        let head = [timeout_ms, until.millis(), shards.len() as u64];
        for number in head.into_iter().chain(shards.iter().map(|it| it.0.into())) {
            varint::put(&mut out, number);
        }
        varint::put_bytes(&mut out, &self.table);
        varint::put_bytes(&mut out, &self.watched);
        out.extend_from_slice(&self.ops);
        out
    }
}

/// Decodes a [`Units::table`] into each entry's unit number and whether the entry is a watched key.
fn entries(mut table: &[u8]) -> impl Iterator<Item = (u32, bool)> {
    let mut unit = 0_u32;
    std::iter::from_fn(move || {
        let entry = number(&mut table)?;
        unit = unit.checked_add((entry >> 1).try_into().ok()?)?;
        Some((unit, entry & 1 != 0))
    })
}

/// The growth that the argument of [`STAGE`] declares.
pub(super) fn growth_of(mut argument: &[u8]) -> usize {
    number(&mut argument).map_or(0, |bytes| bytes.min(RESERVED_BYTES_MAX) as usize)
}

/// Loads the values of the commands in the argument of [`STAGE`], for the vote and for the commit that follows it.
fn warm(mut argument: &[u8], state: &ShardState) -> Option<bool> {
    let bytes = &mut argument;
    let Head { table, .. } = Head::decode(bytes)?;
    let (mut sequence, mut args) = (Sequence::new(state, Run::Voted), Vec::new());
    let mut count = entries(table).filter(|(_, is_watched)| !is_watched);
    while count.next().is_some()
        && let Some((command, db)) = decode(bytes, &mut args)
    {
        sequence.add(command, &args, db);
    }
    Some(sequence.is_bounded)
}

/// The fields before the commands in [`Units::stage_argument`].
struct Head<'a> {
    id: TransactionId,
    timeout_ms: u64,
    until: Timestamp,
    shards: Vec<ShardId>,
    table: &'a [u8],
    watched: &'a [u8],
}

impl<'a> Head<'a> {
    fn decode(bytes: &mut &'a [u8]) -> Option<Head<'a>> {
        number(bytes)?;
        Some(Head {
            id: TransactionId::decode(bytes)?,
            timeout_ms: number(bytes)?,
            until: time(bytes)?,
            shards: (0..number(bytes)?)
                .map(|_| number(bytes)?.try_into().ok().map(ShardId))
                .collect::<Option<_>>()?,
            table: varint::take_bytes(bytes).ok()?,
            watched: varint::take_bytes(bytes).ok()?,
        })
    }
}

/// The staged commands of the units that pass `keeps`. `units` has the number of each command's unit and its length.
pub(super) fn retained(
    mut staged: &[u8],
    mut units: &[u8],
    keeps: impl Fn(u32) -> bool,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(staged.len());
    while let (Some(unit), Some(len)) = (number(&mut units), number(&mut units))
        && let Some(op) = staged.split_off(..len as usize)
    {
        if keeps(unit as u32) {
            out.extend_from_slice(op);
        }
    }
    out
}

/// The sizes of a [`Staging`] at one point, to which a refused unit is rolled back.
#[derive(Clone, Copy, Default)]
struct Totals {
    ops: usize,
    units: usize,
    marks: usize,
    growth_bytes: usize,
    reply_bytes: usize,
}

/// The units that a shard accepts.
struct Staging<'s> {
    state: &'s ShardState,
    ops: Vec<u8>,
    units: Vec<u8>,
    marks: Vec<KeyMark>,
    /// The data added to each key, including by units that were refused later.
    added: sizes::Added,
    growth_bytes: usize,
    reply_bytes: usize,
    reply_limit: usize,
    /// The size of the values that may be cold, including those of units that were refused later.
    loaded_bytes: usize,
    /// `len_bytes` is the encoded length of all commands. `unpredicted_bytes` is the memory that the commands so far may add [beyond their
    /// predicted growth](command_spec::spec::Unpredicted).
    len_bytes: usize,
    unpredicted_bytes: usize,
    most_steps: u64,
    /// The hashes of the keys already counted in `unpredicted_bytes`.
    unpredicted_keys: BTreeSet<u64>,
    /// The totals before the current unit.
    before: Totals,
    horizon: Timestamp,
    expires_at: Option<Timestamp>,
    is_misrouted: bool,
}

impl Staging<'_> {
    fn begin_unit(&mut self) {
        self.before = Totals {
            ops: self.ops.len(),
            units: self.units.len(),
            marks: self.marks.len(),
            growth_bytes: self.growth_bytes,
            reply_bytes: self.reply_bytes,
        };
    }

    fn drop_unit(&mut self) {
        self.ops.truncate(self.before.ops);
        self.units.truncate(self.before.units);
        self.marks.truncate(self.before.marks);
        (self.growth_bytes, self.reply_bytes) = (self.before.growth_bytes, self.before.reply_bytes);
    }

    #[inline]
    fn mark(&mut self, key: &[u8], mode: Mode) -> Result<KeyMark, Verdict> {
        let (state, mark) = (self.state, self.state.locks.mark(key, mode));
        self.is_misrouted |= state.slots.checks_owners() && !state.slots.is_for(key);
        self.marks.push(mark);
        if state.locks.may_mark(key, mark) {
            return Ok(mark);
        }
        let blocker = state.locks.blocker(Some(key), mode);
        let holder = blocker.and_then(|id| state.locks.holder(id));
        let is_recent = holder.is_some_and(|it| state.stamp().since(it.since) < RECENT);
        Err(match holder.and_then(|it| it.vote.as_ref()) {
            // The lock holder's outcome is being recovered, and that may have to wait for a shard that is down.
            Some(vote) if vote.is_sealed => Verdict::Alone,
            // The lock holder has queued for its locks and has not voted yet, so it needs several more rounds of consensus.
            Some(vote) if !vote.is_cast() && !is_recent => Verdict::Locked,
            Some(vote) if is_recent && !vote.marks.is_empty() => Verdict::Contended,
            _ => Verdict::Conflict,
        })
    }

    /// Whether the key expires soon. "Soon" is within `EXPIRY_MARGIN_MS`. A later expiry is recorded as a deadline: the transaction's time
    /// must be earlier.
    fn expires_soon(&mut self, db: Db, key: &[u8]) -> bool {
        let may_expire = !self.state.is_settled(db, Timestamp::from_millis(u64::MAX));
        match may_expire
            .then(|| self.state.first_expiry(db, key))
            .flatten()
        {
            Some(at) if at <= self.horizon => return true,
            Some(at) => self.expires_at = Some(self.expires_at.map_or(at, |it| it.min(at))),
            None => {}
        }
        false
    }

    fn watch(&mut self, (db, version, key): (Db, Version, &[u8])) -> Result<(), Verdict> {
        let mark = self.mark(key, Mode::Shared)?;
        if !self.state.is_watched_at(db, key, version) {
            return Err(Verdict::Watched);
        }
        // An earlier unit writes the watched key, and whether that unit will run is not known yet.
        if self.added.of(mark).is_some() {
            return Err(Verdict::Conflict);
        }
        match self.expires_soon(db, key) {
            true => Err(Verdict::Alone),
            false => Ok(()),
        }
    }

    /// Refuses a call whose memory or work can be bounded only by running it before the vote (see `trial`), which a batch never does.
    /// `first` is the index in `marks` of the call's first key.
    #[inline]
    fn check_unpredicted(
        &mut self,
        (command, db, args): (&Command, Db, &[&[u8]]),
        first: usize,
    ) -> Result<(), Verdict> {
        let added_bytes = || sizes::of_arguments(args);
        if growth::may_outgrow_index(self.state, (command, db, args), added_bytes) {
            return Err(Verdict::Alone);
        }
        let steps = (command.spec.most_steps)(args, self.state, db, self.len_bytes);
        if steps > 0 {
            let limit = self.state.limits().request_max_steps;
            if steps > limit {
                return Err(Verdict::Alone);
            } else if self.most_steps.saturating_add(steps) > limit {
                return Err(Verdict::Unbatched);
            }
            self.most_steps += steps;
        }
        match (command.spec.unpredicted)(args, self.state, db, self.len_bytes) {
            0 => return Ok(()),
            bytes if bytes > UNPREDICTED_BYTES => return Err(Verdict::Alone),
            _ if self.unpredicted_keys.contains(&self.marks[first].hash()) => return Ok(()),
            bytes if self.unpredicted_bytes + bytes > UNPREDICTED_BYTES => {
                return Err(Verdict::Unbatched);
            }
            bytes => self.unpredicted_bytes += bytes,
        }
        self.unpredicted_keys.insert(self.marks[first].hash());
        Ok(())
    }

    #[inline]
    fn add(&mut self, command: &'static Command, db: Db, args: &[&[u8]]) -> Result<(), Verdict> {
        let (spec, is_write) = (&command.spec, command.handler.is_write());
        let is_watch = command.id == transaction::WATCH.id;
        if !(admits(command, args) || is_watch && self.state.format().has(Feature::SharedCommits)) {
            return Err(Verdict::Alone);
        }
        let first = self.marks.len();
        for key in spec.key_positions(args).map(|at| args[at]) {
            let mode = match is_write || self.expires_soon(db, key) {
                true => Mode::Exclusive,
                false => Mode::Shared,
            };
            self.mark(key, mode)?;
            if self.state.budget().tier.is_some() && !is_blind(command, args) {
                let entry = self.state.entry(db, key);
                self.loaded_bytes += entry.and_then(|it| it.spillable_bytes()).unwrap_or(0);
            }
        }
        if self.loaded_bytes > LOADED_BYTES {
            return Err(Verdict::Unbatched);
        }
        if self.state.format().has(Feature::TriedVotes) {
            self.check_unpredicted((command, db, args), first)?;
        }
        let mut extension = 0;
        if matches!(spec.growth, Growth::Extend(_)) {
            extension = growth::predict(self.state, command, db, args);
            // If the key holds another type than a string, the predicted growth is 0. That may be wrong, because an earlier unit may remove
            // the value.
            let entry = self.state.entry(db, args[1]);
            if extension > EXTENSION_BYTES || entry.is_some_and(|it| it.string().is_none()) {
                return Err(Verdict::Alone);
            }
            let free_bytes =
                (self.state.budget().evict_bytes).saturating_sub(self.state.data_bytes());
            if extension > 0 && self.growth_bytes + extension > free_bytes.max(OVERSHOOT_BYTES) {
                return Err(Verdict::Unbatched);
            }
        }
        self.growth_bytes += extension + growth::of_arguments(command, args);
        let marks = &self.marks[first..];
        let mut reply_bytes = 0;
        if returned::may_hold_data(command, args) {
            let added = marks.iter().filter_map(|mark| self.added.of(*mark));
            let added = added.fold(0, usize::saturating_add);
            reply_bytes = sizes::of_reply(self.state, (command, db, args), added);
        }
        if is_write {
            // A command with several keys may move an element between them. That element is in its reply or in its arguments, so their
            // sizes bound what each key gains.
            let moved = if marks.len() > 1 { reply_bytes } else { 0 };
            let bytes = (sizes::of_arguments(args) + extension).saturating_add(moved);
            marks.iter().for_each(|mark| self.added.note(*mark, bytes));
        }
        self.reply_bytes = self.reply_bytes.saturating_add(reply_bytes);
        match self.reply_bytes {
            all if all <= self.reply_limit => Ok(()),
            all if all - self.before.reply_bytes > self.reply_limit / 16 => Err(Verdict::Unbatched),
            _ => Err(Verdict::Conflict),
        }
    }
}

fn stage(state: &mut ShardState, mut bytes: &[u8]) -> Option<Outcome> {
    let bytes = &mut bytes;
    let Head {
        id,
        timeout_ms,
        until,
        shards,
        table,
        watched,
    } = Head::decode(bytes)?;
    let mut watched = transaction::watched(watched);
    if shards.is_empty() || state.locks.holder(id).is_some() {
        return None;
    }
    if let Err(outcome) = protocol::may_join(state, id, &shards) {
        return Some(outcome);
    }
    let since = state.stamp();
    let mut staging = Staging {
        state,
        ops: Vec::with_capacity(bytes.len()),
        units: Vec::with_capacity(3 * table.len()),
        marks: Vec::with_capacity(table.len()),
        added: sizes::Added::default(),
        growth_bytes: 0,
        reply_bytes: 0,
        reply_limit: SHARD_REPLY_BYTES.min(REPLY_BYTES / shards.len()),
        loaded_bytes: 0,
        len_bytes: bytes.len(),
        unpredicted_bytes: 0,
        most_steps: 0,
        unpredicted_keys: BTreeSet::new(),
        before: Totals::default(),
        horizon: Timestamp::from_millis(since.max(until).millis().saturating_add(EXPIRY_MARGIN_MS)),
        expires_at: state.time_limit(),
        is_misrouted: false,
    };
    let (mut refused, mut args, mut current) = (Vec::new(), Vec::new(), None);
    for (unit, is_watched) in entries(table) {
        if current.replace(unit) != Some(unit) {
            staging.begin_unit();
        }
        let is_refused = refused.last().is_some_and(|(last, _)| *last == unit);
        let checked = if is_watched {
            let watched = watched.next()?;
            (!is_refused).then(|| staging.watch(watched))
        } else {
            let start = *bytes;
            let (command, db) = decode(bytes, &mut args)?;
            (!is_refused).then(|| {
                let op = &start[..start.len() - bytes.len()];
                staging.ops.extend_from_slice(op);
                varint::put(&mut staging.units, unit.into());
                varint::put(&mut staging.units, op.len() as u64);
                staging.add(command, db, &args)
            })
        };
        if let Some(Err(verdict)) = checked {
            staging.drop_unit();
            refused.push((unit, verdict));
        }
    }
    let Staging {
        ops,
        mut units,
        marks,
        growth_bytes,
        expires_at,
        is_misrouted,
        ..
    } = staging;
    if is_misrouted {
        return Some(Outcome::Halted(Halt::Moved(state.slots.map().clone())));
    }
    // The prediction omits the rounding of allocations, hence the margin. Each command must be admitted or refused as it would be outside a
    // batch.
    if growth_bytes > 0
        && (state.is_full()
            || state.is_full_after(2 * growth_bytes)
            || growth_bytes >= state.memory_headroom())
    {
        return Some(Outcome::Refused(OOM));
    }
    receipts::stage(bytes, state.locks.epoch, &mut units, &mut refused);
    let vote = Vote {
        shards,
        units,
        marks,
        ..Vote::default()
    };
    state.lock(Holder {
        id,
        since,
        timeout_ms,
        renewals: 0,
        claim: Claim::default(),
        staged: ops.into(),
        reserved_bytes: growth_bytes,
        vote: Some(vote),
    });
    let ballot = Ballot {
        time: since,
        expires_at,
        generation: state.locks.generation(),
        refused,
    };
    Some(ballot.outcome())
}
