//! Enforces the memory budget by evicting keys. Eviction needs the locks, the imports and the indexes as well as the keys.

use base::{Db, Feature, Timestamp};

use super::ShardState;
use crate::entry::Entry;
use crate::events::Class;
use crate::index_set::Indexes;
use crate::keyspace::{Keyspace, mixed};
use crate::locks::Mode;
use crate::memory::eviction::{Policy, Relief};
use crate::memory::tiers::Measure;

/// Under `volatile-ttl`, a replica evicts the key that expires first among this many samples.
const TTL_SAMPLES: u64 = 5;

// These are methods of `ShardState` because eviction must skip locked keys, and first removes expired keys, which locks and imports can
// delay.
impl ShardState {
    /// Call before a write that may change a key. If its value can spill to disk, adds its size to the shard's count of *rewritten* bytes
    /// ([`Rewrites`](crate::tier::Rewrites)). The write may have to load that value and spill it again, so the count serves to limit disk
    /// traffic.
    pub fn count_rewrite(&mut self, db: Db, key: &[u8]) {
        if let Some(bytes) = self.entry(db, key).and_then(|it| it.spillable_bytes()) {
            let (hash, now) = (self.hasher.hash(key) ^ u64::from(db.number()), self.stamp);
            self.rewrites.add(hash, bytes, now);
        }
    }

    /// Whether the total of `count_rewrite` exceeds the current log entry's `TierBudget::rewrite_ceiling`. The remaining writes of the
    /// entry are then not applied.
    #[inline]
    pub fn has_rewritten_enough(&self) -> bool {
        (self.budget.tier.as_ref()).is_some_and(|it| self.rewrites.total_bytes > it.rewrite_ceiling)
    }

    /// Runs a read with `bytes` of [headroom](Keyspace::memory_headroom), and then restores the budget.
    pub fn with_headroom<R>(&mut self, bytes: usize, read: impl FnOnce(&mut ShardState) -> R) -> R {
        let before = (self.budget.hard_bytes, self.budget.tier);
        self.budget.hard_bytes = (self.data_bytes() + self.withheld_bytes()).saturating_add(bytes);
        let result = read(self);
        (self.budget.hard_bytes, self.budget.tier) = before;
        result
    }

    /// Prepares for a command that is expected to add `growth_bytes`: evicts as the budget requires, and decides
    /// [`Keyspace::is_full`] until the next call, so that a transaction or script sees one answer throughout.
    #[inline(always)]
    pub fn enforce_budget(&mut self, growth_bytes: usize, seed: u64) {
        if self.budget.tier.is_some() {
            return self.enforce_tiers(growth_bytes, seed);
        }
        let fits_below = self.budget.hard_bytes.saturating_sub(growth_bytes);
        // Evict until the command fits below `hard_bytes`, unless it would add an eighth of that or more. `growth_bytes` is only an
        // upper bound and the command may still fail, so such a large command is refused if it does not fit.
        let fits_at = match growth_bytes < self.budget.hard_bytes / 8 {
            true => fits_below - 1,
            false => usize::MAX,
        };
        let target = self.budget.evict_bytes.min(fits_at);
        let (mut size, mut random) = (self.data_bytes(), seed);
        while size > target && self.budget.evict_bytes != usize::MAX && self.evict_one(random) {
            (size, random) = (self.data_bytes(), mixed(random));
        }
        self.is_over_budget = size >= fits_below
            || size >= self.budget.refuse_bytes && !self.may_evict(self.budget.evict_bytes);
    }

    /// `enforce_budget` with tiering. It never evicts to get below `hard_bytes`, because that would not help: removing spillable data
    /// lowers `hard_bytes` by the same amount (see `withhold_removed`).
    #[inline(never)]
    fn enforce_tiers(&mut self, growth_bytes: usize, mut random: u64) {
        let pinned_most = self.budget.tier.map_or(usize::MAX, |it| it.evict_bytes);
        while (self.data_bytes() > self.budget.evict_bytes || self.pinned_bytes() > pinned_most)
            && self.evict_one(random)
        {
            random = mixed(random);
        }
        self.withhold_removed();
        self.is_over_budget = growth_bytes >= self.memory_headroom() || self.is_full_after(0);
    }

    /// Evicts one key, chosen without access times because they are not replicated. Returns false if the policy allows no eviction.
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

    /// Evicts a key that the leader chose. Returns false if the key is absent, locked, or no longer evictable under the policy.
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
        // The guards record other clients' writes to imported keys as conflicts. An eviction is no such write, so restore them
        // afterwards.
        let guards = self.versions.guards.clone();
        self.remove(db, key);
        self.versions.guards = guards;
        self.metrics.evicted_keys += 1;
        self.notify(Class::Evicted, "evicted", db, key);
        true
    }
}

impl Keyspace {
    /// Decides what the leader should log when the node is `excess` bytes over its limit. Picks at most `most` keys, sampled with `random`.
    pub fn relief(
        &self,
        (excess, measure): (usize, Measure),
        indexes: &Indexes,
        most: usize,
        now: Timestamp,
        random: u64,
    ) -> Option<Relief> {
        let victims = match excess {
            0 => Vec::new(),
            _ => self.victims(
                (excess, measure),
                |db, key| indexes.share_bytes(self, db, key),
                most,
                now,
                random,
            ),
        };
        if !victims.is_empty() {
            return Some(Relief::Evict(victims));
        }
        let full = excess > 0;
        (full != self.full).then_some(Relief::Full(full))
    }
}
