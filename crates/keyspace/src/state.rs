//! The state of a shard: a struct of parts that each own their data.
//!
//! Operations that need several parts are methods of [`ShardState`]. They are defined here, in the child modules, and in `snapshot`,
//! `moves` and `tier`.

mod eviction;
mod imports;
pub(crate) mod libraries;
pub(crate) mod trial;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Mutex;

use base::{Db, Format, Timestamp};

use crate::database::Database;
use crate::disk::Rewrites;
use crate::entry::Entry;
use crate::imports::{Import, Imports};
use crate::index_set::Indexes;
use crate::keyspace::{CURSOR_HASH_BITS, Keyspace};
use crate::locks::{Decision, Holder, Locks, TransactionId};
use crate::memory::eviction::Eviction;
use crate::messages::MessageMarks;
use crate::metrics::Metrics;
use crate::ownership::SlotOwnership;
use crate::recent_replies::RecentReplies;
use crate::scripts::Scripts;
use crate::settings::{Settings, SettingsFull};
use crate::speculations::Speculations;
use crate::transfer::frozen::Frozen;
use crate::transfer::staging::Staging;
use crate::values::limits::Limits;

/// Before a log entry sets the shard's time back, it removes at most this many expired keys. See `ShardState::correct_time`.
const CORRECTION_SWEEP: usize = 4096;

/// The state machine to which a shard's log entries are applied.
///
/// The state dereferences to its [`Keyspace`], so that code which needs only keys and values can borrow only those.
pub struct ShardState {
    pub(crate) keyspace: Keyspace,
    /// The locks and decisions of transactions that span shards. Always empty in format 1.
    pub locks: Locks,
    /// The cached scripts and the function libraries.
    pub scripts: Scripts,
    /// The cluster-wide settings, from which the keyspace's limits and eviction policy are derived.
    pub(crate) settings: Settings,
    /// The progress of imports from another server.
    pub imports: Imports,
    /// The last log entries that carried Pub/Sub messages, which reveal lost or repeated messages.
    pub messages: MessageMarks,
    /// The shard's number and slots.
    pub slots: SlotOwnership,
    /// The keys of slots that are moving here.
    pub staging: Staging,
    /// The sum of all [corrections](ShardState::correct_time) of the shard's time.
    pub set_back_ms: u64,
    /// A running hash of the applied log entries; 0 before format 4. If two replicas have applied different entries, this differs even
    /// when they are at the same term and index. Included in snapshots, but not in digests.
    pub history: u64,
    /// With tiering, the total size of the spillable values that writes have changed. Budgets use it to limit disk traffic.
    pub rewrites: Rewrites,
    /// The size of the replies of the last entries, which limits those of an entry that was in flight with them.
    pub recent_replies: RecentReplies,
    /// Copies of large values in slots that are moving to another shard. Not replicated. The move reads its keys through a shared
    /// reference to the state, so this has its own lock.
    pub(crate) frozen: Mutex<Frozen>,
    /// The encoded replies of committed transactions, kept as long as their decisions, in case the coordinator did not receive them.
    /// Included in snapshots but not in digests: they can differ between replicas, because a replica may skip a transaction's reads.
    pub kept_replies: BTreeMap<TransactionId, Vec<u8>>,
    /// The replica's counters. Not replicated.
    pub metrics: Metrics,
    /// The leader's cache of speculative transactions. Not replicated.
    pub speculations: Speculations,
    /// The search indexes. Not replicated.
    pub indexes: Indexes,
    /// The last applied entry; `None` unless the replica is a voter and has applied one since it started. It is not replicated,
    /// but kept here so that one lock covers it and the data.
    pub position: Option<LogPosition>,
    /// Whether this is a placeholder for a state that was [taken](ShardState::take). A placeholder must not be read as an empty state.
    pub is_absent: bool,
}

/// A position in a shard's Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The Raft term.
    pub term: u64,
    /// The log index.
    pub index: u64,
}

impl Deref for ShardState {
    type Target = Keyspace;

    #[inline]
    fn deref(&self) -> &Keyspace {
        &self.keyspace
    }
}

impl DerefMut for ShardState {
    #[inline]
    fn deref_mut(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }
}

impl ShardState {
    /// An empty state that owns all slots. The hash seed determines the iteration order and is stored in snapshots. Colliding keys cannot
    /// be crafted without knowing it.
    pub fn new(hash_seed: u64) -> ShardState {
        ShardState {
            keyspace: Keyspace::new(hash_seed),
            locks: Locks::new(hash_seed),
            kept_replies: BTreeMap::new(),
            scripts: Scripts::default(),
            settings: Settings::default(),
            imports: Imports::default(),
            messages: MessageMarks::default(),
            slots: SlotOwnership::default(),
            staging: Staging::default(),
            set_back_ms: 0,
            history: 0,
            rewrites: Rewrites::default(),
            recent_replies: RecentReplies::default(),
            frozen: Mutex::default(),
            metrics: Metrics::default(),
            speculations: Speculations::default(),
            indexes: Indexes::default(),
            position: None,
            is_absent: false,
        }
    }

    /// An empty state at `time` in which commands behave as they do here, for changes that will be dropped.
    pub fn scratch(&self, time: Timestamp) -> ShardState {
        let mut scratch = ShardState::new(self.hasher.seed);
        (scratch.stamp, scratch.limits, scratch.eviction) = (time, self.limits, self.eviction);
        scratch.slots = self.slots.clone();
        scratch
    }

    /// Moves the state out, leaving a placeholder with the time, slots, settings and message marks that a replica's status needs.
    #[must_use]
    pub fn take(&mut self) -> ShardState {
        let mut stand_in = self.scratch(self.stamp);
        (stand_in.settings, stand_in.messages) = (self.settings.clone(), self.messages.clone());
        (stand_in.set_back_ms, stand_in.is_absent) = (self.set_back_ms, true);
        stand_in.events.want(self.events.wanted());
        std::mem::replace(self, stand_in)
    }

    /// Starts a log entry that was written in `format`.
    pub fn set_format(&mut self, format: Format) {
        (self.logged_format, self.is_applying, self.time_limit) = (format, true, None);
        self.follow_format(format);
    }

    /// Ends the current log entry.
    pub fn reset_format(&mut self) {
        (self.is_applying, self.time_limit) = (false, None);
        self.follow_format(Format::LATEST);
    }

    fn follow_format(&mut self, format: Format) {
        if format != self.format {
            self.scripts.forget_functions();
        }
        self.format = format;
    }

    /// Runs `act` with the shard's time set to `time`. At an earlier time, keys that have expired since are live again unless they were
    /// removed; [`ShardState::sweep`] delays their removal for transactions and imports.
    pub fn at_time<R>(&mut self, time: Timestamp, act: impl FnOnce(&mut ShardState) -> R) -> R {
        let stamp = std::mem::replace(&mut self.stamp, time);
        let result = act(self);
        self.stamp = stamp;
        result
    }

    /// Sets the shard's time back to `now` if a wrong clock has pushed it far ahead (ADR 49). `now` is the current log entry's
    /// timestamp, which agrees with the clocks of most nodes.
    ///
    /// Keys that have expired under the wrong time must not reappear. So the time [stays ahead](Keyspace::is_ahead) until all of them
    /// are removed, which may take several calls.
    pub fn correct_time(&mut self, now: Timestamp) {
        self.time_limit = Some(now.with_lead());
        if !self.is_ahead(self.stamp) {
            return;
        }
        self.imports.end_holds(&self.keyspace, now);
        self.sweep(CORRECTION_SWEEP);
        if self.next_expiry().is_none_or(|at| at > self.stamp) {
            self.set_back_ms += self.stamp.millis() - now.millis();
            self.locks.set_back(self.stamp, now);
            self.versions.times.set_back(now);
            (self.stamp, self.loaded_at) = (now, self.loaded_at.min(now));
        }
    }

    /// A transaction that keeps `correct_time` from setting the time back: it began before some key expired, so that key cannot be
    /// removed yet.
    pub fn correction_blocker(&self) -> Option<TransactionId> {
        let expiry = self.next_expiry().filter(|at| *at <= self.stamp)?;
        self.locks
            .holders()
            .find(|it| it.since < expiry)
            .map(|it| it.id)
    }

    /// The shard's time plus all backward corrections. It never decreases.
    pub fn steady_stamp(&self) -> Timestamp {
        Timestamp::from_millis(self.stamp.millis().saturating_add(self.set_back_ms))
    }

    /// `set_back_ms` as a little-endian u64; empty while it is 0.
    pub(crate) fn encode_set_back(&self) -> Vec<u8> {
        match self.set_back_ms {
            0 => Vec::new(),
            millis => millis.to_le_bytes().to_vec(),
        }
    }

    /// The settings as of the last entry.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Sets or unsets cluster-wide settings. Runs on shard 0.
    ///
    /// # Errors
    /// If the settings would be too large, in which case nothing changes.
    pub fn change_settings(
        &mut self,
        changes: &[(&str, Option<&[u8]>)],
    ) -> Result<(), SettingsFull> {
        let changed = self.settings.changed(changes)?;
        if self.format().lacks(base::Feature::ManyIndexes)
            && changed.text_bytes() > Settings::BYTES_MAX
        {
            return Err(SettingsFull);
        }
        self.set_settings(changed);
        Ok(())
    }

    /// Adopts the data settings from shard 0, unless the current ones are at least as new.
    pub fn adopt_settings(&mut self, of_data: Settings) {
        if of_data.data_version() > self.settings.data_version() {
            self.set_settings(of_data);
        }
    }

    /// Replaces all settings.
    pub fn set_settings(&mut self, settings: Settings) {
        self.keyspace.limits = Limits::of(&settings);
        self.keyspace.eviction = Eviction::of(&settings);
        self.keyspace.schemas.update(&self.settings, &settings);
        self.settings = settings;
    }

    /// Queues a transaction after all others. An already queued transaction keeps its position, adds the new locks, and replaces its staged
    /// commands.
    pub fn lock(&mut self, holder: Holder) {
        self.keyspace.reserved_bytes += holder.reserved_bytes;
        self.keyspace.reserved_bytes -= self.locks.insert(holder);
    }

    /// Releases the locks of a transaction, and the memory that it has reserved.
    pub fn unlock(&mut self, id: TransactionId) -> Option<Holder> {
        let holder = self.locks.remove(id)?;
        self.keyspace.reserved_bytes -= holder.reserved_bytes;
        Some(holder)
    }

    /// Drops the decision of a transaction, and its replies.
    pub fn forget(&mut self, id: TransactionId) -> Option<Decision> {
        self.kept_replies.remove(&id);
        self.locks.decisions.remove(&id)
    }

    /// Like [`ShardState::forget`], for a decision that the coordinator has not acknowledged. If the transaction had votes, this
    /// changes `Locks::generation`, so that the coordinator does not mistake the missing decision for an abort.
    pub fn sweep_decision(&mut self, id: TransactionId) {
        let had_votes = self.forget(id).is_some_and(|it| it.skipped.is_some());
        self.locks.swept = self.locks.swept.wrapping_add(had_votes.into());
    }

    /// Runs `act` on the import `name` and stores the result. Writes made by `act` count as the import's own, so they are not recorded as
    /// conflicting writes of other clients.
    pub fn change_import<R>(
        &mut self,
        name: &[u8],
        act: impl FnOnce(&mut ShardState, &mut Import) -> R,
    ) -> R {
        let (mut import, before) = (self.imports.get(name, self), self.changes());
        self.versions.guards.is_importing = true;
        let result = act(self, &mut import);
        self.versions.guards.is_importing = false;
        self.imports.store(name, import, &mut self.keyspace, before);
        result
    }

    /// Whether a sweep at `now` would remove something.
    pub fn can_sweep(&self, now: Timestamp) -> bool {
        let until = self.locks.sweep_horizon().map_or(now, |it| it.min(now));
        self.imports.expiry_held_until() <= now
            && self.next_expiry().is_some_and(|next| next <= until)
    }

    /// Removes at most `limit` keys that have expired by the shard's time, in the order of (`expires_at`, slot, database, hash, key), and
    /// at most as many hash fields. Returns the total removed. A key that expires in the year 2527 or later is never swept.
    pub fn sweep(&mut self, limit: usize) -> usize {
        if self.imports.expiry_held_until() > self.stamp {
            return 0;
        }
        match self.locks.sweep_horizon() {
            Some(horizon) => self.at_time(horizon.min(self.stamp), |state| state.sweep_due(limit)),
            None => self.sweep_due(limit),
        }
    }

    /// Visits about `count` entries of a database from `cursor`, and returns the next cursor; 0 means both start and end. An entry that
    /// exists throughout the scan and is not renamed is visited exactly once, because resizing does not change the (slot, hash) order.
    /// Expired entries are skipped but count as work.
    ///
    /// A call stops at the end of the shard's slot range, and before slots that are moving to another shard. The cursor then points there.
    pub fn scan(
        &self,
        db: Db,
        cursor: u64,
        count: usize,
        now: Timestamp,
        visit: &mut dyn FnMut(Entry<'_>),
    ) -> u64 {
        let Some(start) = Keyspace::slot_of_cursor(cursor) else {
            return 0;
        };
        let leaving = self.locks.leaving().map(|(range, _)| range.first);
        let ends = leaving.chain(self.slots.map().range_at(start).next());
        let end = ends.filter(|end| *end > start).min();
        let tables = self.database(db).slots_from(start.index());
        let mut low = cursor << (u64::BITS - CURSOR_HASH_BITS);
        let mut work = 0;
        let mut last = None;
        for (slot, table) in tables.take_while(|(slot, _)| end.is_none_or(|end| *slot < end)) {
            if slot != start {
                low = 0;
            }
            for (_, item) in table.table.range(self.hasher, low, u64::MAX) {
                let entry = item.occupied();
                let hash = self.hasher.hash(entry.key());
                let position = Keyspace::cursor_at(slot) | hash >> (u64::BITS - CURSOR_HASH_BITS);
                // Entries with the same position must be visited in one call, because a cursor cannot distinguish them.
                if work >= count.max(1) && last != Some(position) {
                    return position;
                }
                work += 1;
                last = Some(position);
                if entry.is_live(now) {
                    visit(entry);
                }
            }
        }
        end.map_or(0, Keyspace::cursor_at)
    }

    /// The memory in use, by the allocator's size classes, including the reservations of prepared transactions. It differs between
    /// replicas, because it depends on how tables and strings have grown.
    pub fn memory_used(&self) -> usize {
        let databases = self.databases.values();
        size_of::<ShardState>()
            + databases.map(Database::memory_used).sum::<usize>()
            + self.tier.loaded_bytes()
            + self.scripts.memory_used()
            + self.indexes.memory_bytes()
            + self.reserved_bytes
            + self.staging.memory_bytes()
            + self.staging.decoded_bytes()
            + self.retained_bytes()
    }

    /// [`ShardState::memory_used`] without the [retained bytes](Keyspace::retained_bytes) and the decoded keys of slots that are moving
    /// here, which are also counted in encoded form: the size to which `maxmemory` applies.
    pub fn live_bytes(&self) -> usize {
        self.memory_used() - self.retained_bytes() - self.staging.decoded_bytes()
    }
}

const _: () = {
    const fn is_send_and_sync<T: Send + Sync>() {}
    is_send_and_sync::<ShardState>();
};
