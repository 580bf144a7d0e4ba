//! Memory limits as replicas enforce them: a [`Budget`] from the log against the size of the data.
//!
//! [`ShardState::memory_used`] differs between replicas, so apply must not depend on it. [`Keyspace::data_bytes`] is a
//! function of the content alone: about the least memory that it can take. Its formula is part of format 2, including
//! the size classes and element sizes that it uses; a test of `commands::growth` pins it.

use std::sync::atomic::Ordering::Relaxed;

use base::{Db, Feature, Timestamp};

use crate::keyspace::{Keyspace, mixed};
use crate::memory::eviction::Policy;
use crate::memory::size_class;
use crate::tables::database::Database;
use crate::tables::deadlines::Deadline;
use crate::tables::entry::Entry;
use crate::types::object::Object;
use crate::{Class, Mode, ShardState};

/// The limits for one log entry. Ceilings are on [`Keyspace::data_bytes`]; being absolute, they also cover the entries
/// that were in flight when this one was proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// From this size on, commands that may add data are refused, unless the policy has keys to evict.
    pub refuse_bytes: usize,
    /// Above this size, replicas evict keys themselves, if the policy allows it. `usize::MAX` forbids all eviction.
    pub evict_bytes: usize,
    /// The ceiling that keeps the process alive. It also stops a transaction or script that has begun.
    pub hard_bytes: usize,
    /// No string may grow beyond this length: writing or loading a snapshot holds a second copy of it.
    pub string_bytes: usize,
}

impl Budget {
    /// The budget of format 1 entries, and between entries.
    pub const UNLIMITED: Budget = Budget {
        refuse_bytes: usize::MAX,
        evict_bytes: usize::MAX,
        hard_bytes: usize::MAX,
        string_bytes: usize::MAX,
    };
}

/// Under `volatile-ttl`, a replica evicts the first to expire of this many keys.
const TTL_SAMPLES: u64 = 5;

impl Entry<'_> {
    /// The entry's part of [`Keyspace::data_bytes`].
    #[inline]
    pub fn data_bytes(&self) -> usize {
        let (header, index) = match self.expires_at() {
            Some(_) => (24, 16),
            None => (16, 8),
        };
        let (run, parts) = match self.object() {
            Some(Object::Members(members)) => (0, members.data_bytes()),
            Some(Object::SortedSet(ranking)) => (0, ranking.data_bytes()),
            Some(Object::List(elements)) => (0, elements.data_bytes()),
            Some(Object::Stream(log)) => (0, log.data_bytes()),
            Some(Object::Extension(it)) => (0, it.0.as_ref().map_or(0, |it| 64 + it.data_bytes())),
            Some(Object::String(_) | Object::Packed(_)) | None => {
                (self.run().map_or(0, <[u8]>::len), 0)
            }
        };
        let head = header + self.key().len();
        let index = index + usize::from(self.may_have_field_expiry()) * Deadline::BYTES;
        index + parts + (head + run).next_multiple_of(16).max(size_class(run))
    }
}

impl Keyspace {
    /// The size of all keys and values and of what prepared transactions have reserved, equal on all replicas at the same log index.
    pub fn data_bytes(&self) -> usize {
        let stored: usize = self.databases.values().map(Database::data_bytes).sum();
        stored + self.reserved_bytes
    }

    /// Records how much memory the node has left below its hard limit. Only reads may depend on it, as replicas differ in it.
    pub fn set_free_memory(&self, bytes: usize) {
        self.free_memory.store(bytes, Relaxed);
    }

    /// What [`Keyspace::set_free_memory`] recorded last; unlimited before that.
    pub fn free_memory(&self) -> usize {
        self.free_memory.load(Relaxed)
    }

    /// The budget of the entry being applied.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Sets the budget for the following commands.
    pub fn set_budget(&mut self, budget: Budget) {
        self.budget = budget;
        self.is_over_budget = false;
    }

    /// The bytes left below the hard ceiling. The undo log of a running script counts as used.
    pub fn memory_headroom(&self) -> usize {
        let used = self.data_bytes() + self.undo.counted_bytes();
        self.budget.hard_bytes.saturating_sub(used)
    }

    /// Whether `maxmemory` would refuse commands once the data has grown by that much.
    pub fn is_full_after(&self, growth_bytes: usize) -> bool {
        self.refuses_at(self.data_bytes().saturating_add(growth_bytes))
    }

    #[inline]
    fn refuses_at(&self, size: usize) -> bool {
        size >= self.budget.refuse_bytes && self.dbs().all(|db| self.evictable(db) == 0)
    }

    fn evictable(&self, db: Db) -> usize {
        let database = self.database(db);
        match self.eviction.policy {
            Policy::NoEviction => 0,
            _ if self.budget.evict_bytes == usize::MAX => 0,
            policy if policy.is_volatile() => {
                database.earliest().map_or(0, |_| database.expiring_len())
            }
            _ => database.len(),
        }
    }
}

// Eviction respects locks, and sweeps first.
impl ShardState {
    /// Runs a read with that much [headroom](Keyspace::memory_headroom). Later commands find the budget as it was.
    pub fn with_headroom<R>(&mut self, bytes: usize, read: impl FnOnce(&mut ShardState) -> R) -> R {
        let raised = self.data_bytes().saturating_add(bytes);
        let hard_bytes = std::mem::replace(&mut self.budget.hard_bytes, raised);
        let result = read(self);
        self.budget.hard_bytes = hard_bytes;
        result
    }

    /// Prepares for a command that is expected to add `growth_bytes`: evicts as the budget requires, and decides
    /// [`Keyspace::is_full`] until the next call, so that a transaction or script sees one answer throughout.
    #[inline]
    pub fn enforce_budget(&mut self, growth_bytes: usize, seed: u64) {
        let fits_below = self.budget.hard_bytes.saturating_sub(growth_bytes);
        // A prediction is an upper bound, and the command may fail: a large one is refused, not evicted for.
        let fits_at = match growth_bytes < self.budget.hard_bytes / 8 {
            true => fits_below - 1,
            false => usize::MAX,
        };
        let target = self.budget.evict_bytes.min(fits_at);
        let (mut size, mut random) = (self.data_bytes(), seed);
        while size > target && self.evict_one(random) {
            (size, random) = (self.data_bytes(), mixed(random));
        }
        self.is_over_budget = size >= fits_below || self.refuses_at(size);
    }

    /// Removes one key, chosen without access times, which are not replicated. False if the policy allows none.
    #[cold]
    fn evict_one(&mut self, random: u64) -> bool {
        let total: usize = self.dbs().map(|db| self.evictable(db)).sum();
        if total == 0 {
            return false;
        }
        if let Some(pin) = &mut self.undo.pin {
            pin.has_skipped_eviction = true;
            return false;
        }
        if self.sweep(1) > 0 {
            return true;
        }
        let policy = self.eviction.policy;
        let samples = if policy == Policy::Ttl {
            TTL_SAMPLES
        } else {
            1
        };
        let candidates = (0..samples).filter_map(|sample| {
            let random = mixed(!random ^ sample);
            let (index, mut end) = ((random % total as u64) as usize, 0);
            let db = self.dbs().find(|&db| {
                end += self.evictable(db);
                index < end
            })?;
            let entry = match policy.is_volatile() {
                true => self
                    .database(db)
                    .random_expiring(self.hasher, mixed(random)),
                false => self.random(db, random, Timestamp::ZERO),
            }?;
            Some((db, entry))
        });
        let victim = candidates.min_by_key(|(_, entry)| entry.expires_at());
        let victim = victim.map(|(db, entry)| (db, entry.key().to_vec()));
        victim.is_some_and(|(db, key)| self.evict(db, &key))
    }

    /// Removes a key because the leader said so, unless it is safe by now; false if it is or was absent.
    pub fn evict(&mut self, db: Db, key: &[u8]) -> bool {
        let is_safe =
            |entry: Entry<'_>| self.eviction.policy.is_volatile() && entry.expires_at().is_none();
        if self.entry(db, key).is_none_or(is_safe)
            || self.locks.blocker(Some(key), Mode::Exclusive).is_some()
        {
            return false;
        }
        if self.logged_format.has(Feature::ImportEvictions) {
            self.imports.note_eviction(&self.keyspace, db, key);
        }
        self.remove(db, key);
        self.metrics.evicted_keys += 1;
        self.notify(Class::Evicted, "evicted", db, key);
        true
    }
}
