//! Redis's eviction policies, which choose the keys to remove when the data exceeds `maxmemory`.
//!
//! The shard leader picks the keys by its local access data and logs their removal; followers remove only the logged keys. If no key can be
//! evicted, the leader logs that the shard is full. While it is full, every replica refuses the same commands that may add data.

use base::Db;

/// `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Evicts nothing.
    #[default]
    NoEviction,
    /// Evicts the least recently used key.
    Lru(Among),
    /// Evicts the least frequently used key.
    Lfu(Among),
    /// Evicts the least recently modified key.
    Lrm(Among),
    /// Evicts a random key.
    Random(Among),
    /// Evicts the key that expires first.
    Ttl,
}

/// The keys that a policy may evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Among {
    /// All keys.
    All,
    /// Only keys with an expiry.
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

    /// Whether the policy needs access frequencies (LFU) instead of access times.
    pub fn counts_uses(self) -> bool {
        matches!(self, Policy::Lfu(_))
    }

    /// Whether the policy evicts only keys with an expiry.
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

/// The memory limit and the eviction policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// `maxmemory`: the limit on all data of a node, in bytes; 0 for no limit.
    pub limit_bytes: usize,
    /// `maxmemory-policy`.
    pub policy: Policy,
    /// `maxmemory-samples`: the number of keys sampled for each eviction.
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
    /// Applies the setting `name`, and returns false if it is not an eviction setting. An invalid value is ignored.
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

/// The action that a leader should log to keep a shard within its memory limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Relief {
    /// Evict these keys.
    Evict(Vec<(Db, Vec<u8>)>),
    /// Set or clear the shard's out-of-memory flag.
    Full(bool),
}

/// How good a shard's next eviction candidates are: the *colder* a key, the sooner the policy evicts it. Only values of the same
/// variant are comparable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coldness {
    /// The seconds since the last access.
    Idle(u64),
    /// The logarithmic access counter.
    Frequency(u32),
    /// The seconds until expiry.
    Ttl(u64),
}

impl Coldness {
    /// Whether `self` is colder than `other` by more than sampling noise and the resolution of access times.
    pub fn clearly_exceeds(self, other: Coldness) -> bool {
        match (self, other) {
            (Coldness::Idle(more), Coldness::Idle(less))
            | (Coldness::Ttl(less), Coldness::Ttl(more)) => more / 2 > less,
            (Coldness::Frequency(less), Coldness::Frequency(more)) => more > less + 1,
            _ => false,
        }
    }
}
