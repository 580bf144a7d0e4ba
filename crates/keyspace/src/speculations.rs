//! A leader's cache for long speculative transactions (ADR 41). Such a transaction first runs on copies of its keys, in *steps* that
//! move from shard to shard. This cache keeps its state on one shard between those steps.
//!
//! The cache is not replicated: if a transaction's state is missing, its coordinator sends that state again. Steps are reads, which
//! have only a shared reference to the shard's state, so the cache has its own lock.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Mutex;

use base::{Timestamp, lock};

/// The maximum number of cached transactions per shard.
const ENTRIES_MAX: usize = 1024;
/// An entry is dropped after this time without a step.
const IDLE_MS: u64 = 10_000;

/// The cached state of speculative transactions. Each is identified by its random RNG seed.
#[derive(Default)]
pub struct Speculations(Mutex<BTreeMap<u64, Entry>>);

#[derive(Default)]
struct Entry {
    /// `None` while a step is running.
    value: Option<Box<dyn Any + Send>>,
    size_bytes: usize,
    used_at: Timestamp,
    script: Option<SpeculatedScript>,
    /// If set, the transaction ends at its next step on this shard.
    is_killed: bool,
}

/// A script whose execution has moved on to another shard.
#[derive(Clone, Copy, Debug)]
pub struct SpeculatedScript {
    /// The timestamp of the script's transaction.
    pub since: Timestamp,
    /// Whether the script was called with FCALL.
    pub is_function: bool,
    /// Whether the script has staged a write.
    pub has_written: bool,
}

impl Speculations {
    /// Takes the cached state (the *value*) of a transaction out for its next step. Its memory counts until it is stored again or
    /// removed.
    pub fn take(&self, seed: u64) -> Option<Box<dyn Any + Send>> {
        lock(&self.0).get_mut(&seed)?.value.take()
    }

    /// Stores the value after a step. Returns false if the cache would then exceed `limit_bytes`.
    pub fn store(
        &self,
        seed: u64,
        (value, size_bytes): (Box<dyn Any + Send>, usize),
        script: Option<SpeculatedScript>,
        now: Timestamp,
        limit_bytes: usize,
    ) -> bool {
        let mut entries = lock(&self.0);
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(&seed) {
            return false;
        }
        let held_bytes = size_of_all(&entries);
        let entry = entries.entry(seed).or_default();
        // If the value does not fit, drop it and evict no other. A transaction that stays cached finishes quickly, because it need not
        // resend its state at each step, and then frees its space.
        let fits = held_bytes - entry.size_bytes + size_bytes <= limit_bytes;
        *entry = Entry {
            value: fits.then_some(value),
            size_bytes: if fits { size_bytes } else { 0 },
            used_at: now,
            script,
            is_killed: entry.is_killed,
        };
        fits
    }

    /// Whether a client has killed the transaction's script.
    pub fn is_killed(&self, seed: u64) -> bool {
        lock(&self.0).get(&seed).is_some_and(|it| it.is_killed)
    }

    /// Kills the transaction's script. Returns false if the transaction is unknown.
    pub fn kill(&self, seed: u64) -> bool {
        let mut entries = lock(&self.0);
        entries
            .get_mut(&seed)
            .map(|it| it.is_killed = true)
            .is_some()
    }

    /// The scripts that have not been killed, with the seeds of their transactions.
    pub fn scripts(&self) -> Vec<(u64, SpeculatedScript)> {
        let entries = lock(&self.0);
        let alive = entries.iter().filter(|(_, entry)| !entry.is_killed);
        alive
            .filter_map(|(seed, entry)| Some((*seed, entry.script?)))
            .collect()
    }

    /// Removes a transaction from the cache.
    pub fn remove(&self, seed: u64) {
        let entry = lock(&self.0).remove(&seed);
        // Free the value outside the lock.
        drop(entry);
    }

    /// Removes idle entries that their coordinators have abandoned.
    pub fn expire(&self, now: Timestamp) {
        lock(&self.0).retain(|_, entry| now.millis().abs_diff(entry.used_at.millis()) < IDLE_MS);
    }

    /// The memory of all values.
    pub fn size_bytes(&self) -> usize {
        size_of_all(&lock(&self.0))
    }
}

fn size_of_all(entries: &BTreeMap<u64, Entry>) -> usize {
    entries.values().map(|entry| entry.size_bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_bounded_and_expire() {
        let (cache, at) = (Speculations::default(), Timestamp::from_millis);
        let store = |seed, bytes, now| cache.store(seed, (Box::new(()), bytes), None, at(now), 100);
        assert!(store(1, 60, 0) && !store(2, 50, 0) && store(1, 50, 0) && store(2, 50, 5));
        assert!(cache.take(1).is_some() && cache.take(1).is_none());
        assert_eq!(cache.size_bytes(), 100);
        cache.expire(at(IDLE_MS));
        assert_eq!(cache.size_bytes(), 50);
        let stored = (3..2 * ENTRIES_MAX as u64).filter(|seed| store(*seed, 0, 5));
        assert_eq!(stored.count(), ENTRIES_MAX - 1);
    }
}
