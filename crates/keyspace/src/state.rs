//! The state of a shard: a struct of parts that each own their data.
//!
//! What needs several parts is a method of [`ShardState`]: here, or with its subject in `snapshot`, `moves`, `trial`, `scripts` and
//! `memory::budget`.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Mutex;

use base::{Db, Format, Timestamp};

use crate::indexes::Indexes;
use crate::keyspace::CURSOR_HASH_BITS;
use crate::moves::Frozen;
use crate::tables::database::Database;
use crate::tier::Rewrites;
use crate::{
    Decision, Entry, Eviction, Holder, Import, Imports, Keyspace, Limits, Locks, MessageMarks,
    Metrics, Scripts, Settings, SettingsFull, SlotOwnership, Speculations, Staging, TransactionId,
};

/// An entry that corrects the time sweeps at most this many keys first.
const CORRECTION_SWEEP: usize = 4096;

/// All that the entries of a shard's log are applied to.
///
/// It dereferences to its [`Keyspace`], so that code which needs only keys and values takes only those.
pub struct ShardState {
    pub(crate) keyspace: Keyspace,
    /// The transactions that span shards. Format 1 cannot hold any.
    pub locks: Locks,
    /// The cached scripts and the function libraries.
    pub scripts: Scripts,
    /// The keyspace's limits and eviction policy are derived from them.
    pub(crate) settings: Settings,
    /// The progress of imports.
    pub imports: Imports,
    /// The entries that had Pub/Sub messages.
    pub messages: MessageMarks,
    /// The shard's number and slots.
    pub slots: SlotOwnership,
    /// The keys of slots that are moving here.
    pub staging: Staging,
    /// The sum of all [corrections](ShardState::correct_time) of the stamp.
    pub set_back_ms: u64,
    /// A running hash of the applied entries; 0 before format 4. Copies of a replica that have diverged differ in it, even at the same
    /// term and index. Snapshots have it, but digests do not.
    pub history: u64,
    /// The values that writes have changed, with tiering.
    pub rewrites: Rewrites,
    /// Large values of slots that are moving away. Not replicated. Pages are reads, so it has a lock of its own.
    pub(crate) frozen: Mutex<Frozen>,
    /// The encoded replies to transactions whose decisions are kept, for a coordinator that has lost them. Snapshots have them,
    /// but digests do not: replicas may skip reads.
    pub kept_replies: BTreeMap<TransactionId, Vec<u8>>,
    /// Not replicated.
    pub metrics: Metrics,
    /// Not replicated.
    pub speculations: Speculations,
    /// Not replicated.
    pub indexes: Indexes,
    /// The last applied entry; `None` unless the replica is a voter and has applied one since it started. It is not replicated,
    /// but kept here so that one lock covers it and the data.
    pub position: Option<LogPosition>,
    /// Whether it only stands in for a state that was [taken](ShardState::take). It must not be read as an empty one.
    pub is_absent: bool,
}

/// An entry of a shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// Its term.
    pub term: u64,
    /// Its index.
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
    /// An empty state that owns all slots. The seed decides the order of its walks and stands in its snapshots; keys
    /// that collide cannot be made without knowing it.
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

    /// Takes the state out. The stand-in keeps its time, slots, settings and message marks, which a replica's status needs.
    #[must_use]
    pub fn take(&mut self) -> ShardState {
        let mut stand_in = self.scratch(self.stamp);
        (stand_in.settings, stand_in.messages) = (self.settings.clone(), self.messages.clone());
        (stand_in.set_back_ms, stand_in.is_absent) = (self.set_back_ms, true);
        stand_in.events.want(self.events.wanted());
        std::mem::replace(self, stand_in)
    }

    /// An entry of that format begins.
    pub fn set_format(&mut self, format: Format) {
        (self.logged_format, self.is_applying, self.time_limit) = (format, true, None);
        self.follow_format(format);
    }

    /// The entry has ended.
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

    /// Runs `act` with another time than the stamp. At an earlier one, keys that have expired since are live again
    /// unless they were removed, which [`ShardState::sweep`] puts off for transactions and imports.
    pub fn at_time<R>(&mut self, time: Timestamp, act: impl FnOnce(&mut ShardState) -> R) -> R {
        let stamp = std::mem::replace(&mut self.stamp, time);
        let result = act(self);
        self.stamp = stamp;
        result
    }

    /// An entry has begun whose stamp `now` is the time of most clocks. If the shard's time is far ahead of that, it is set back (ADR 49).
    ///
    /// Expired keys must not reappear, so it [stays ahead](Keyspace::is_ahead) until all of them are swept.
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

    /// The transaction that may still need an expired key, and so delays a correction.
    pub fn correction_blocker(&self) -> Option<TransactionId> {
        let expiry = self.next_expiry().filter(|at| *at <= self.stamp)?;
        self.locks
            .holders()
            .find(|it| it.since < expiry)
            .map(|it| it.id)
    }

    /// The stamp without its corrections. It never decreases.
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

    /// Sets some settings and takes others away, for the cluster; on shard 0.
    ///
    /// # Errors
    /// [`SettingsFull`]: nothing is different.
    pub fn change_settings(
        &mut self,
        changes: &[(&str, Option<&[u8]>)],
    ) -> Result<(), SettingsFull> {
        self.set_settings(self.settings.changed(changes)?);
        Ok(())
    }

    /// Goes by what shard 0 says, unless something newer is known.
    pub fn adopt_settings(&mut self, of_data: Settings) {
        if of_data.data_version() > self.settings.data_version() {
            self.set_settings(of_data);
        }
    }

    /// Replaces all settings.
    pub fn set_settings(&mut self, settings: Settings) {
        self.keyspace.limits = Limits::of(&settings);
        self.keyspace.eviction = Eviction::of(&settings);
        self.settings = settings;
    }

    /// Adds a transaction behind all others. One that is here keeps its position, gains the locks and stages other commands.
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

    /// The same without the consent of its coordinator.
    pub fn sweep_decision(&mut self, id: TransactionId) {
        let had_votes = self.forget(id).is_some_and(|it| it.skipped.is_some());
        self.locks.swept = self.locks.swept.wrapping_add(had_votes.into());
    }

    /// Runs `act` on the import of that name and stores it; the writes in between count as the import's own.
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

    /// Removes at most `limit` of the keys that expired at or before the stamp, in the order of
    /// (`expires_at`, slot, database, hash, key), and at most as many hash fields; how many of both it removed. A key
    /// that expires in the year 2527 or later is never swept.
    pub fn sweep(&mut self, limit: usize) -> usize {
        if self.imports.expiry_held_until() > self.stamp {
            return 0;
        }
        match self.locks.sweep_horizon() {
            Some(horizon) => self.at_time(horizon.min(self.stamp), |state| state.sweep_due(limit)),
            None => self.sweep_due(limit),
        }
    }

    /// Visits about `count` entries of a database from a cursor on, and gives the cursor to go on from; 0
    /// stands for the start and for the end. Entries that were there from the first call to the last are
    /// visited exactly once if none has been renamed; the walk is in the order of (slot, hash), which
    /// no growth changes. Expired entries are passed over but count as work.
    ///
    /// A call stops where the shard's range of slots ends, and before slots that are leaving: the cursor then points there.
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
                // Entries that share a position share a call, or a cursor could not tell them apart.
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

    /// The memory in use, in bytes, by the allocator's size classes. Not part of the state: it depends on
    /// how tables and strings came to their size. It includes what prepared transactions have reserved.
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

    /// [`ShardState::memory_used`] without the [retained bytes](Keyspace::retained_bytes) and the second copy of keys that are
    /// moving here: the size to which `maxmemory` applies.
    pub fn live_bytes(&self) -> usize {
        self.memory_used() - self.retained_bytes() - self.staging.decoded_bytes()
    }
}
