//! Samples keys and scores them by the eviction policy, for the shard's leader.

use std::collections::BTreeSet;

use base::{Db, Timestamp};

use super::{Keyspace, mixed};
use crate::access::Access;
use crate::entry::Entry;
use crate::memory::eviction::{Coldness, Eviction, Policy};
use crate::memory::tiers::Measure;

/// Sampling stops after this many rounds that found no new candidate.
const EMPTY_ROUNDS_MAX: usize = 100;

/// The number of best candidates that are kept for the next pick.
const POOL: usize = 16;

/// The maximum number of keys sampled per pick, regardless of the configuration.
const SAMPLES: usize = 64;

/// [`Keyspace::coldness`] reports the best candidate among this many keys.
const COLDNESS_SAMPLES: u64 = 16;

/// A key that may be evicted. A higher `score` is evicted first.
struct Candidate<'k> {
    score: u64,
    db: Db,
    entry: Entry<'k>,
}

impl Keyspace {
    /// The configured memory limit and eviction policy.
    pub fn eviction(&self) -> &Eviction {
        &self.eviction
    }

    /// The access data of an entry that is created now.
    pub(crate) fn first_access(&self) -> Access {
        Access::new(self.stamp, self.eviction.policy.counts_uses())
    }

    /// Whether commands that may add data are refused, because the data exceeds the current log entry's memory budget, or because the
    /// out-of-memory flag is set, which format 1 uses instead of budgets.
    pub fn is_full(&self) -> bool {
        self.full || self.is_over_budget
    }

    /// Sets the out-of-memory flag from a log entry.
    pub fn set_full(&mut self, full: bool) {
        self.full = full;
    }

    /// Picks up to `most` evictable keys whose size, including their share of the indexes, adds up to `bytes`.
    pub(crate) fn victims(
        &self,
        (bytes, measure): (usize, Measure),
        index_bytes: impl Fn(Db, &[u8]) -> usize,
        most: usize,
        now: Timestamp,
        random: u64,
    ) -> Vec<(Db, Vec<u8>)> {
        let policy = self.eviction.policy;
        let total = self.candidate_count();
        if total == 0 {
            return Vec::new();
        }
        let samples = match policy {
            Policy::Random(_) => 1,
            _ => self.eviction.samples.clamp(1, SAMPLES),
        };
        let (mut picked, mut freed, mut draws) = (BTreeSet::new(), 0, random);
        let mut pool: Vec<Candidate<'_>> = Vec::new();
        // If nearly all keys are picked already, sampling finds nothing new. The next log entry continues the eviction.
        let mut empty_rounds = 0;
        while freed < bytes && picked.len() < most.min(total) && empty_rounds < EMPTY_ROUNDS_MAX {
            for _ in 0..samples {
                draws = mixed(draws);
                let Some((db, entry)) = self.draw_candidate(total, draws, now) else {
                    continue;
                };
                let is_known =
                    |known: &Candidate<'_>| known.db == db && known.entry.key() == entry.key();
                if !picked.contains(&(db, entry.key())) && !pool.iter().any(is_known) {
                    let score = self.score(entry, now);
                    pool.push(Candidate { score, db, entry });
                }
            }
            // The sort is stable, so ties go to the candidate found first.
            pool.sort_by_key(|candidate| std::cmp::Reverse(candidate.score));
            pool.truncate(POOL);
            if pool.is_empty() {
                empty_rounds += 1;
                continue;
            }
            let Candidate { db, entry, .. } = pool.remove(0);
            freed += measure.of_entry(entry) + index_bytes(db, entry.key());
            picked.insert((db, entry.key()));
        }
        let picked = picked.into_iter();
        picked.map(|(db, key)| (db, key.to_vec())).collect()
    }

    fn candidates_in(&self, db: Db) -> usize {
        match self.eviction.policy {
            Policy::NoEviction => 0,
            policy if policy.is_volatile() => self.expiring_len(db),
            _ => self.len(db),
        }
    }

    fn candidate_count(&self) -> usize {
        self.dbs().map(|db| self.candidates_in(db)).sum()
    }

    /// Picks one of the `total` keys that the policy may evict.
    fn draw_candidate(&self, total: usize, random: u64, now: Timestamp) -> Option<(Db, Entry<'_>)> {
        let (index, mut end) = (random.checked_rem(total as u64)? as usize, 0);
        let db = self.dbs().find(|&db| {
            end += self.candidates_in(db);
            index < end
        })?;
        let entry = match self.eviction.policy.is_volatile() {
            true => self.database(db).random_expiring(self.hasher, random),
            false => self.random(db, random, now),
        };
        Some((db, entry?))
    }

    /// Estimates the data that eviction can remove, assuming that keys with and without an expiry have the same size.
    pub fn evictable_bytes(&self) -> usize {
        let of_db = |db| {
            let key_bytes = self.database(db).data_bytes().checked_div(self.len(db));
            key_bytes.unwrap_or(0) * self.candidates_in(db)
        };
        self.dbs().map(of_db).sum()
    }

    /// Samples the keys that the policy may evict; `None` if there are none.
    pub fn coldness(&self, now: Timestamp, random: u64) -> Option<Coldness> {
        let total = self.candidate_count();
        let entries = (0..COLDNESS_SAMPLES)
            .filter_map(|sample| self.draw_candidate(total, mixed(random ^ sample), now))
            .map(|(_, entry)| entry);
        let entry = entries.max_by_key(|entry| self.score(*entry, now))?;
        Some(match self.eviction.policy {
            Policy::Lfu(_) => Coldness::Frequency(entry.frequency(now)),
            Policy::Ttl => Coldness::Ttl(entry.expires_at()?.since(now).as_secs()),
            _ => Coldness::Idle(entry.idle_seconds(now)),
        })
    }

    fn score(&self, entry: Entry<'_>, now: Timestamp) -> u64 {
        let policy = self.eviction.policy;
        entry.keep_access(policy.counts_uses(), now);
        // Access times have a resolution of one second, and all keys of a small cache may be replaced within that time. So break ties
        // by the order of writes: the key that was written longest ago goes first.
        let later_writes = u64::from(self.versions.next().wrapping_sub(entry.version()));
        match policy {
            Policy::Lru(_) => entry.idle_seconds(now) << 32 | later_writes,
            Policy::Lfu(_) => u64::from(u32::MAX - entry.frequency(now)) << 32 | later_writes,
            Policy::Lrm(_) => later_writes,
            Policy::Ttl => u64::MAX - entry.expires_at().map_or(0, Timestamp::millis),
            Policy::Random(_) | Policy::NoEviction => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::eviction::Relief;
    use crate::{Expiry, ShardState};

    const KEYS: u64 = 2000;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_millis(1_800_000_000_000 + seconds * 1000)
    }

    fn key(number: u64) -> Vec<u8> {
        format!("key-{number}").into_bytes()
    }

    /// Writes keys one second apart. Every second key has an expiry, which rises with its number.
    fn filled(policy: &str, spare: i64) -> ShardState {
        let mut keyspace = ShardState::new(1);
        let set = |keyspace: &mut ShardState, name, text: &str| {
            let changes = [(name, Some(text.as_bytes()))];
            assert_eq!(keyspace.change_settings(&changes), Ok(()));
        };
        set(&mut keyspace, "maxmemory-policy", policy);
        for number in 0..KEYS {
            keyspace.set_stamp(at(number));
            let expiry = match number % 2 {
                0 => Expiry::Clear,
                _ => Expiry::At(at(100_000 + number)),
            };
            let db = Db::new((number % 3) as u8);
            keyspace.set(db, &key(number), &[b'x'; 100], expiry);
        }
        let limit = keyspace.memory_used() as i64 + spare;
        set(&mut keyspace, "maxmemory", &limit.to_string());
        keyspace
    }

    fn excess(keyspace: &ShardState) -> usize {
        match keyspace.eviction.limit_bytes {
            0 => 0,
            limit => keyspace.memory_used().saturating_sub(limit),
        }
    }

    fn relief(state: &ShardState, excess: usize, now: Timestamp) -> Option<Relief> {
        state.relief((excess, Measure::Whole), &state.indexes, 1000, now, 7)
    }

    /// Returns the numbers of the evicted keys, after the keys selected by `used` were accessed last.
    fn gone(policy: &str, used: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut keyspace = filled(policy, -30_000);
        let now = at(KEYS + 600);
        for db in Db::standard() {
            keyspace.for_each(db, now, &mut |entry| {
                let number = std::str::from_utf8(&entry.key()[4..]).unwrap_or_default();
                if used(number.parse().unwrap_or_default()) {
                    (0..50).for_each(|_| entry.touch(now));
                }
            });
        }
        let Some(Relief::Evict(victims)) = relief(&keyspace, excess(&keyspace), now) else {
            panic!("{policy}: some must go");
        };
        let numbers = victims.iter().map(|(db, key)| {
            assert!(keyspace.evict(*db, key));
            let number = std::str::from_utf8(&key[4..]).unwrap_or_default();
            number.parse().unwrap_or_default()
        });
        let numbers: Vec<u64> = numbers.collect();
        assert_eq!(
            relief(&keyspace, excess(&keyspace), now),
            None,
            "{policy}: it fits now"
        );
        assert!(
            (50..400).contains(&numbers.len()),
            "{policy}: {}",
            numbers.len()
        );
        assert_eq!(keyspace.metrics.evicted_keys, numbers.len() as u64);
        numbers
    }

    #[test]
    fn each_policy_evicts_the_expected_keys() {
        let recent = |number| number >= KEYS / 2;
        for policy in ["allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-lfu"] {
            let gone = gone(policy, |number| number < KEYS / 2);
            // Count the keys that were not accessed since they were written.
            let unused = gone.iter().filter(|&&number| recent(number)).count();
            assert!(
                unused * 100 >= gone.len() * 97,
                "{policy}: {unused} of {}",
                gone.len()
            );
        }
        for policy in ["allkeys-lrm", "volatile-lrm"] {
            let gone = gone(policy, |number| number < KEYS / 2);
            let read = gone.iter().filter(|&&number| !recent(number)).count();
            assert!(read * 100 >= gone.len() * 90, "{policy}: {read}");
        }
        let first = gone("volatile-ttl", |_| false);
        let early = first.iter().filter(|&&number| !recent(number)).count();
        assert!(
            early * 100 >= first.len() * 97,
            "{early} of {}",
            first.len()
        );
        for policy in [
            "volatile-lru",
            "volatile-lfu",
            "volatile-lrm",
            "volatile-random",
            "volatile-ttl",
        ] {
            assert!(
                gone(policy, |_| false).iter().all(|number| number % 2 == 1),
                "{policy}"
            );
        }
        let random = gone("allkeys-random", |_| false);
        let even = random.iter().filter(|&number| number % 2 == 0).count();
        assert!((random.len() / 4..random.len() * 3 / 4).contains(&even));
    }

    #[test]
    fn keys_of_the_same_second_are_evicted_in_write_order() {
        for policy in ["allkeys-lru", "allkeys-lfu"] {
            let mut keyspace = ShardState::new(1);
            let changes = [("maxmemory-policy", Some(policy.as_bytes()))];
            assert_eq!(keyspace.change_settings(&changes), Ok(()));
            keyspace.set_stamp(at(0));
            for number in 0..KEYS {
                keyspace.set(Db::default(), &key(number), b"value", Expiry::Clear);
            }
            let victims = keyspace.victims((usize::MAX, Measure::Whole), |_, _| 0, 200, at(0), 7);
            assert_eq!(victims.len(), 200);
            let newest = (KEYS * 3 / 4..KEYS).map(|number| (Db::default(), key(number)));
            let gone = newest.filter(|key| victims.contains(key)).count();
            assert!(gone <= 2, "{policy}: {gone}");
        }
    }

    #[test]
    fn a_shard_is_full_when_no_key_is_evictable() {
        let mut keyspace = filled("noeviction", -1);
        let now = at(KEYS);
        assert_eq!(
            relief(&keyspace, excess(&keyspace), now),
            Some(Relief::Full(true))
        );
        keyspace.set_full(true);
        assert_eq!(relief(&keyspace, excess(&keyspace), now), None);
        drop(keyspace.flush_all());
        assert_eq!(
            relief(&keyspace, excess(&keyspace), now),
            Some(Relief::Full(false))
        );
        keyspace.set_full(false);
        assert_eq!(relief(&keyspace, excess(&keyspace), now), None);
        assert_eq!(relief(&keyspace, 1 << 40, now), Some(Relief::Full(true)));
    }

    #[test]
    fn a_key_that_lost_its_expiry_is_not_evicted() {
        let mut keyspace = filled("volatile-lru", -1);
        let db = Db::new(1);
        assert!(keyspace.set_expiry(db, &key(1), None));
        assert!(!keyspace.evict(db, &key(1)));
        assert!(keyspace.evict(db, &key(7)) && !keyspace.evict(db, &key(7)));
    }
}
