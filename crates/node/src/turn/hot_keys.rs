//! Keeps the values that the leader reads in the memory of its followers, so that a failover does not start from the disk.
//!
//! At each tick, the leader sends a sample of the keys that its reads have found in memory. A follower treats them as reads of its
//! own. So both see the same distribution, and keep about the same values. A lost sample does no harm.

use base::{Db, Feature, Timestamp};
use keyspace::ShardState;
use keyspace::tier::{self, Fetch, Miss};

use super::{Outputs, Outside, Turn};
use crate::wire::HOT_KEYS_MAX;

/// The shards share [`HOT_KEYS_MAX`], but each samples at least so many keys.
const KEYS_MIN: usize = 16;
/// A follower loads at most so much of one sample, on a node with much memory.
const LOAD_BYTES: usize = 32 << 20;

/// The state of a follower.
#[derive(Default)]
pub(super) struct Warming {
    /// The last sample, until the next tick.
    pub(super) received: Vec<(Db, Vec<u8>)>,
    /// Later samples load nothing until these are done, so a slow disk gets no backlog.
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
            // The leader has used it at least twice.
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
}

impl Turn {
    /// Call it at each tick at which the keyspace can be read.
    pub(super) fn share_hot_keys(&mut self, outside: &mut impl Outside, out: &mut Outputs) {
        let is_on = self.config.format.has(Feature::Tiering)
            && outside.read_keyspace(|state| state.tier.is_on());
        let Some(shard) = self.shard.as_ref().filter(|_| is_on) else {
            return self.warming = Warming::default();
        };
        let members = shard.membership().members().iter().map(|it| it.node);
        let followers =
            Vec::from_iter(members.filter(|it| shard.is_leader() && *it != self.config.node));
        let (now, limit_bytes) = (outside.now().wall, self.memory.buffer_bytes(LOAD_BYTES));
        let keys = outside.read_keyspace(|state| {
            self.warming.advance(state, now, limit_bytes, out);
            let mut keys = state.tier.hot_keys.take(match followers.is_empty() {
                true => 0,
                false => KEYS_MIN.max(HOT_KEYS_MAX / state.slots.map().shards() as usize),
            });
            keys.sort_unstable();
            keys.dedup();
            // Commands such as TYPE neither load nor touch, and `OBJECT IDLETIME` asks the followers too.
            keys.retain(|(db, key)| {
                (state.entry(*db, key)).is_some_and(|it| {
                    it.idle_seconds(now) == 0 && tier::peek(|| it.warm()).is_some()
                })
            });
            keys
        });
        for follower in followers.into_iter().filter(|_| !keys.is_empty()) {
            out.outbox.put_hot_keys(follower, self.config.shard, &keys);
        }
    }
}
