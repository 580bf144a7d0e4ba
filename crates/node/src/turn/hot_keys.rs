//! Keeps the values that the leader reads in the memory of its followers, so that a failover does not start from the disk.
//!
//! At each tick, the leader sends a sample of the keys that its reads have found in memory. A follower treats them as reads of its
//! own. So both see the same distribution, and keep about the same values. A lost sample does no harm.

use base::{Db, Timestamp};
use keyspace::ShardState;
use keyspace::tier::{self, Fetch, Miss};
use shard::Shard;

use super::memory::Memory;
use super::{Environment, Outputs, TurnConfig};
use crate::wire::HOT_KEYS_MAX;

/// Each shard's sample gets an equal part of [`HOT_KEYS_MAX`], but at least this many keys.
const KEYS_MIN: usize = 16;
/// The most bytes that a follower loads for one sample, on a node with ample memory.
const LOAD_BYTES: usize = 32 << 20;

/// The keys that a follower is loading into memory because its leader has read them.
#[derive(Default)]
pub(super) struct Warming {
    /// The last sample, until the next tick.
    received: Vec<(Db, Vec<u8>)>,
    /// Later samples load nothing until these fetches are done, so a slow disk gets no backlog.
    loading: Vec<(Db, Vec<u8>, Fetch)>,
}

impl Warming {
    fn advance(
        &mut self,
        state: &ShardState,
        now: Timestamp,
        limit_bytes: usize,
        out: &mut Outputs,
    ) {
        let read = |db, key: &[u8]| {
            let entry = state.entry(db, key)?;
            let result = tier::try_read(|| entry.warm());
            // Count two uses, because the leader has used the value at least twice: it was already in memory when it was sampled.
            (0..2).for_each(|_| entry.touch(now));
            match result {
                Err(Miss::Cold(mut fetches)) => fetches.pop(),
                _ => None,
            }
        };
        for (db, key, _fetch) in self.loading.extract_if(.., |it| it.2.is_done()) {
            read(db, &key);
        }
        let may_load = self.loading.is_empty() && !tier::is_overloaded(state);
        let mut left_bytes = may_load.then_some(limit_bytes);
        for (db, key) in self.received.drain(..) {
            if let Some(fetch) = read(db, &key)
                && let Some(left) = left_bytes.and_then(|it| it.checked_sub(fetch.size_bytes()))
            {
                left_bytes = Some(left);
                out.read_fetches.push(fetch.clone());
                self.loading.push((db, key, fetch));
            }
        }
    }

    pub(super) fn receive(&mut self, sample: Vec<(Db, Vec<u8>)>) {
        self.received = sample;
    }

    /// Sends a sample as leader, or loads one as follower. Call it at each tick at which the keyspace can be read.
    pub(super) fn share(
        &mut self,
        shard: Option<&Shard>,
        memory: &Memory,
        config: &TurnConfig,
        env: &mut impl Environment,
        out: &mut Outputs,
    ) {
        let is_on = env.read_keyspace(|state| state.tier.is_on());
        let Some(shard) = shard.filter(|_| is_on) else {
            return *self = Warming::default();
        };
        let members = shard.membership().members().iter().map(|it| it.node);
        let followers =
            Vec::from_iter(members.filter(|it| shard.is_leader() && *it != config.node));
        let (now, limit_bytes) = (env.now().wall, memory.buffer_bytes(LOAD_BYTES));
        let keys = env.read_keyspace(|state| {
            self.advance(state, now, limit_bytes, out);
            let mut keys = state.tier.hot_keys.take(match followers.is_empty() {
                true => 0,
                false => KEYS_MIN.max(HOT_KEYS_MAX / state.slots.map().shards() as usize),
            });
            keys.sort_unstable();
            keys.dedup();
            // Keep only keys that were just touched and whose values are in memory. Commands such as `TYPE` do neither, and a follower
            // must not touch their keys: that would change `OBJECT IDLETIME`, which asks the followers too.
            keys.retain(|(db, key)| {
                (state.entry(*db, key)).is_some_and(|it| {
                    it.idle_seconds(now) == 0 && tier::peek(|| it.warm()).is_some()
                })
            });
            keys
        });
        for follower in followers.into_iter().filter(|_| !keys.is_empty()) {
            out.outbox.put_hot_keys(follower, config.shard, &keys);
        }
    }
}
