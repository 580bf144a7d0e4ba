//! Which keys go when the data takes more than it may, by Redis's policies.
//!
//! Whoever leads the shard picks them, by what it knows of their use, and logs their removal; replicas only remove what the log names.
//! If none may go, the log says that the shard is full, and as long as it is, commands that may add to it are refused: the same ones on every
//! replica.

use std::collections::BTreeSet;

use base::{Db, Timestamp};

use crate::indexes::Indexes;
use crate::keyspace::{Keyspace, mixed};
use crate::memory::access::Access;
use crate::memory::tiers::Measure;
use crate::settings::Settings;
use crate::tables::entry::Entry;

/// `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// None goes.
    #[default]
    NoEviction,
    /// The one that was used longest ago.
    Lru(Among),
    /// The one that was used least often lately.
    Lfu(Among),
    /// The one that was modified longest ago.
    Lrm(Among),
    /// Any.
    Random(Among),
    /// The one that expires first.
    Ttl,
}

/// Among which keys a policy chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Among {
    /// All.
    All,
    /// Those that expire.
    Volatile,
}

impl Policy {
    /// The policy of that name in Redis's configuration.
    pub fn of_name(name: &[u8]) -> Option<Policy> {
        Some(match name {
            b"noeviction" => Policy::NoEviction,
            b"allkeys-lru" => Policy::Lru(Among::All),
            b"allkeys-lfu" => Policy::Lfu(Among::All),
            b"allkeys-lrm" => Policy::Lrm(Among::All),
            b"allkeys-random" => Policy::Random(Among::All),
            b"volatile-lru" => Policy::Lru(Among::Volatile),
            b"volatile-lfu" => Policy::Lfu(Among::Volatile),
            b"volatile-lrm" => Policy::Lrm(Among::Volatile),
            b"volatile-random" => Policy::Random(Among::Volatile),
            b"volatile-ttl" => Policy::Ttl,
            _ => return None,
        })
    }

    /// Whether it wants to know how often keys are used, not when.
    pub fn counts_uses(self) -> bool {
        matches!(self, Policy::Lfu(_))
    }

    /// Whether keys that do not expire are safe.
    pub fn is_volatile(self) -> bool {
        matches!(
            self,
            Policy::Ttl
                | Policy::Lru(Among::Volatile)
                | Policy::Lfu(Among::Volatile)
                | Policy::Lrm(Among::Volatile)
                | Policy::Random(Among::Volatile)
        )
    }
}

/// How much the data may take, and what goes beyond that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// `maxmemory`: the bytes that all data of a node may take; 0 for any.
    pub limit_bytes: usize,
    /// `maxmemory-policy`.
    pub policy: Policy,
    /// `maxmemory-samples`: among so many keys the one that goes is chosen.
    pub samples: usize,
}

impl Default for Eviction {
    fn default() -> Eviction {
        Eviction {
            limit_bytes: 0,
            policy: Policy::default(),
            samples: 5,
        }
    }
}

impl Eviction {
    /// What these settings say.
    pub fn of(settings: &Settings) -> Eviction {
        let mut eviction = Eviction::default();
        for (name, text) in settings.without_users() {
            eviction.set(name, text);
        }
        eviction
    }

    /// Changes what has that name; false if nothing has it. A text that means nothing changes nothing.
    pub(crate) fn set(&mut self, name: &str, text: &[u8]) -> bool {
        let number = || std::str::from_utf8(text).ok()?.parse().ok();
        match name {
            "maxmemory" => self.limit_bytes = number().unwrap_or(self.limit_bytes),
            "maxmemory-samples" => self.samples = number().unwrap_or(self.samples),
            "maxmemory-policy" => self.policy = Policy::of_name(text).unwrap_or(self.policy),
            _ => return false,
        }
        true
    }
}

/// What is to be done about the memory of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Relief {
    /// These keys are to go.
    Evict(Vec<(Db, Vec<u8>)>),
    /// The shard is full from now on, or no longer.
    Full(bool),
}

/// After so many looks that found nothing new, what was picked must do.
const VAIN: usize = 100;
/// The best of those that were looked at are remembered for the next pick.
const POOL: usize = 16;
/// No pick looks at more keys, whatever is configured.
const SAMPLES: usize = 64;

/// [`Keyspace::coldness`] is that of the best of this many keys.
const COLDNESS_SAMPLES: u64 = 16;

/// How little the next keys that a shard would evict are worth. It compares only with others under the same policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coldness {
    /// The seconds since their last use.
    Idle(u64),
    /// Their logarithmic counter of uses.
    Frequency(u32),
    /// The seconds until they expire.
    Ttl(u64),
}

impl Coldness {
    /// Whether it is colder by more than sampling and the resolution of access times explain.
    pub fn clearly_exceeds(self, other: Coldness) -> bool {
        match (self, other) {
            (Coldness::Idle(more), Coldness::Idle(less))
            | (Coldness::Ttl(less), Coldness::Ttl(more)) => more / 2 > less,
            (Coldness::Frequency(less), Coldness::Frequency(more)) => more > less + 1,
            _ => false,
        }
    }
}

/// A key that may go; the greater its `score`, the rather.
struct Candidate<'k> {
    score: u64,
    db: Db,
    entry: Entry<'k>,
}

impl Keyspace {
    /// How much the data may take, as the settings say.
    pub fn eviction(&self) -> &Eviction {
        &self.eviction
    }

    /// What an entry that is made now knows of its uses.
    pub(crate) fn first_access(&self) -> Access {
        Access::new(self.stamp, self.eviction.policy.counts_uses())
    }

    /// Whether commands that may add data are refused: by the entry's budget, or by the flag of format 1.
    pub fn is_full(&self) -> bool {
        self.full || self.is_over_budget
    }

    /// The log says whether anything fits in.
    pub fn set_full(&mut self, full: bool) {
        self.full = full;
    }

    /// What is to be done now, if the node is `excess` bytes over its limit; at most so many keys go.
    /// For the leader; `random` is what it picks by.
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
            _ => self.victims((excess, measure), indexes, most, now, random),
        };
        if !victims.is_empty() {
            return Some(Relief::Evict(victims));
        }
        let full = excess > 0;
        (full != self.full).then_some(Relief::Full(full))
    }

    /// Keys that take so much together with their shares of the indexes, as far as there are any that may go.
    fn victims(
        &self,
        (bytes, measure): (usize, Measure),
        indexes: &Indexes,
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
        // Where nearly all are picked already, draws find nothing new; the next entry goes on.
        let mut vain = 0;
        while freed < bytes && picked.len() < most.min(total) && vain < VAIN {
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
            // Of equal ones, that which was found first.
            pool.sort_by_key(|candidate| std::cmp::Reverse(candidate.score));
            pool.truncate(POOL);
            if pool.is_empty() {
                vain += 1;
                continue;
            }
            let Candidate { db, entry, .. } = pool.remove(0);
            freed += measure.of_entry(entry) + indexes.share_bytes(db, entry.key());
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

    /// One of the `total` keys that the policy allows to evict.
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

    /// An estimate of the data that eviction can remove. It takes keys with and without an expiry to be of one size.
    pub fn evictable_bytes(&self) -> usize {
        let of_db = |db| {
            let key_bytes = self.database(db).data_bytes().checked_div(self.len(db));
            key_bytes.unwrap_or(0) * self.candidates_in(db)
        };
        self.dbs().map(of_db).sum()
    }

    /// Samples the keys that the policy allows to evict; `None` without any.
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
        // A small cache can turn over within the second that access times resolve. So the order of writes breaks ties.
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
    use crate::Expiry;
    use crate::ShardState;

    const KEYS: u64 = 2000;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_millis(1_800_000_000_000 + seconds * 1000)
    }

    fn key(number: u64) -> Vec<u8> {
        format!("key-{number}").into_bytes()
    }

    /// Keys of which every other one expires, the later ones later; each written a second after the one before.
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

    /// The numbers of the keys that go, after `used` were used at the end.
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
    fn policies_choose_as_they_say() {
        let recent = |number| number >= KEYS / 2;
        for policy in ["allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-lfu"] {
            let gone = gone(policy, |number| number < KEYS / 2);
            // Those that were not used since they were written.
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
    fn keys_of_the_same_second_go_in_the_order_of_their_writes() {
        for policy in ["allkeys-lru", "allkeys-lfu"] {
            let mut keyspace = ShardState::new(1);
            let changes = [("maxmemory-policy", Some(policy.as_bytes()))];
            assert_eq!(keyspace.change_settings(&changes), Ok(()));
            keyspace.set_stamp(at(0));
            for number in 0..KEYS {
                keyspace.set(Db::default(), &key(number), b"value", Expiry::Clear);
            }
            let victims = keyspace.victims(
                (usize::MAX, Measure::Whole),
                &keyspace.indexes,
                200,
                at(0),
                7,
            );
            assert_eq!(victims.len(), 200);
            let newest = (KEYS * 3 / 4..KEYS).map(|number| (Db::default(), key(number)));
            let gone = newest.filter(|key| victims.contains(key)).count();
            assert!(gone <= 2, "{policy}: {gone}");
        }
    }

    #[test]
    fn a_shard_is_full_when_nothing_may_go() {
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
    fn who_no_longer_expires_is_safe() {
        let mut keyspace = filled("volatile-lru", -1);
        let db = Db::new(1);
        assert!(keyspace.set_expiry(db, &key(1), None));
        assert!(!keyspace.evict(db, &key(1)));
        assert!(keyspace.evict(db, &key(7)) && !keyspace.evict(db, &key(7)));
    }
}
