//! The leader's side of memory limits: it logs evictions, and gives each entry a [`Budget`].
//!
//! Only the leader knows which keys were read, so it chooses the keys to evict, one entry at a time. The budget bounds
//! what writes add meanwhile. It is the shard's data size plus the shard's share of the node's free memory. Writes that
//! are predicted to exceed the share, or to have large replies, are a burst: one shard of a node at a time may have one in flight.
//!
//! Of several shards, each evicts its [share](crate::memory::shares) of the excess of the fullest node that holds it. A shard
//! whose keys are clearly colder than those that another one is losing also frees memory ahead of the limit.
//!
//! Deleted data that a snapshot retains counts for the hard limit alone. Eviction cannot free it, and writes wait for it. They
//! also wait for data that was just freed to leave the resident memory that nodes report.
//!
//! If a replica has tiering, [`tiered`] decides the excess, the budget and the waits instead.

mod ceilings;
mod tiered;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::{Db, Feature, ShardId};
use commands::cold;
use commands::eviction::{EVICT, FULL, NO, YES};
use keyspace::tier::take_damage;
use keyspace::{Budget, Coldness, Keyspace, Measure, Policy, Relief, ShardState};
use shard::{Commands, Priority, Request, Shard};

use super::outside::TurnClock;
use super::{Outside, Turn, TurnConfig, Worker};
use crate::memory::shares::{Overdue, Usage};
use crate::memory::tiers::Sizes;
use crate::memory::{Capacity, Limits, NodeMemory};
use ceilings::{Bound, Demand};
use tiered::{Stage, Tiered};

/// So many keys go at a time at most, and twice as many as there were writes since the last time.
const EVICTED: usize = 1000;
/// A request counts as one more write for each this many bytes, because one command may hold many keys.
const WRITE_BYTES: usize = 64;
/// Less growth than this is never a burst, and no reason for replicas to evict on their own.
const SMALL_BYTES: usize = 1 << 20;
/// A shard evicts this much beyond its share for its own writes, so that small writes need not wait for another shard's turn.
const BEYOND_SHARE_BYTES: usize = 64 << 10;
/// A cold shard keeps this fraction of `maxmemory` free for warmer ones.
const YIELDED_DIVISOR: usize = 32;
/// Freed data may show in the reported resident memory for this long.
const RESIDENT_LAG: Duration = Duration::from_secs(5);
/// A move that makes no progress for this long has most likely been given up.
const MOVE_IDLE: Duration = Duration::from_secs(60);
/// Work that waits for a burst or for memory tries again this often.
pub(super) const BURST_RETRY: Duration = Duration::from_millis(1);

/// The term and index of an entry.
type EntryId = (u64, u64);

/// The memory accounting of one shard.
pub(super) struct Memory {
    pub(super) node: Arc<NodeMemory>,
    shard: ShardId,
    /// As of the last tick.
    capacity: Option<Capacity>,
    /// This shard's part of [`NodeMemory::used_bytes`], and the applied index at which it was measured.
    published: (usize, u64),
    /// Its part of [`NodeMemory::retained_bytes`].
    retained_bytes: usize,
    /// The most that the node's data and snapshots took at a tick within about [`RESIDENT_LAG`], and when.
    recent_peak: (usize, Duration),
    /// [`Keyspace::data_bytes`] as of the last tick.
    pub(super) data_bytes: usize,
    /// [`ShardState::move_progress`], and since when it has not changed.
    move_progress: (usize, Duration),
    /// The last eviction entry.
    eviction: EntryId,
    /// The bytes that it frees. Other shards count them as free, so that they do not evict for the same excess.
    eviction_bytes: usize,
    /// [`keyspace::Metrics::evicted_keys`] as of the last tick.
    evicted_keys: u64,
    /// See [`Usage::evicts_at`].
    evicts_at: Option<Coldness>,
    overdue: Overdue,
    /// Until the next tick, the shard evicts down to this memory for another node, for warmer shards, or for an overdue excess.
    target_bytes: usize,
    /// The writes that were proposed since the last eviction entry.
    writes: usize,
    /// The entry of this shard's burst.
    burst: Option<EntryId>,
    /// Since when writes have waited to begin a burst, or for memory that is being freed.
    pub(super) waits_since: Option<Duration>,
    /// See [`Turn::refuses_for_memory`].
    refuses: bool,
    tiered: Option<Tiered>,
    /// What the node has of this shard's tiers.
    sizes: Option<Sizes>,
    /// With a full disk: the cold data that entries in flight bring into memory, and the last of them.
    thawing: (usize, EntryId),
    /// The last result of [`Memory::check_spilling`].
    pub(super) holds_apply: bool,
}

impl Memory {
    pub(super) fn new(node: Arc<NodeMemory>, shard: ShardId) -> Memory {
        Memory {
            node,
            shard,
            capacity: None,
            published: (0, 0),
            retained_bytes: 0,
            recent_peak: (0, Duration::ZERO),
            data_bytes: 0,
            move_progress: (0, Duration::ZERO),
            eviction: (0, 0),
            eviction_bytes: 0,
            evicted_keys: 0,
            evicts_at: None,
            overdue: Overdue::default(),
            target_bytes: usize::MAX,
            writes: 0,
            burst: None,
            waits_since: None,
            refuses: false,
            tiered: None,
            sizes: None,
            thawing: (0, (0, 0)),
            holds_apply: false,
        }
    }

    /// Scales a buffer size, meant for 4 GiB of memory per shard, down for smaller replicas.
    pub(super) fn buffer_bytes(&self, bytes: usize) -> usize {
        let per_shard = self.capacity.map_or(usize::MAX, |capacity| {
            capacity.process_bytes / self.node.shards()
        });
        bytes / 64 * (per_shard >> 26).clamp(1, 64)
    }

    fn limits(&self, keyspace: &Keyspace) -> Option<Limits> {
        Limits::new(keyspace.eviction().limit_bytes, self.capacity)
    }

    fn elsewhere(&self) -> usize {
        self.node.used_bytes().saturating_sub(self.published.0)
    }

    /// Whether several shards evict.
    fn shares_eviction(&self, keyspace: &Keyspace) -> bool {
        let eviction = keyspace.eviction();
        self.node.shards() > 1 && eviction.limit_bytes > 0 && eviction.policy != Policy::NoEviction
    }

    /// The part of the node's excess that other shards are to evict, if this one grows by `ahead`.
    fn share_of_others(&self, keyspace: &Keyspace, ahead: usize, excess: usize) -> usize {
        if excess == 0 || !self.shares_eviction(keyspace) {
            return 0;
        }
        let own = keyspace.evictable_bytes() + ahead;
        self.node.shares().of_others(self.shard, own, excess)
    }

    /// The bytes to evict ahead of `writes`.
    ///
    /// Their predicted growth counts too, so that clients see the evictions with the write that causes them and not a
    /// tick later. A prediction can be too high, so at most [`SMALL_BYTES`] of it count.
    fn excess(&self, keyspace: &ShardState, writes: &[Request], has_budgets: bool) -> usize {
        let eviction = keyspace.eviction();
        if eviction.limit_bytes == 0 {
            return 0;
        }
        let own = keyspace.live_bytes();
        if !has_budgets || eviction.policy == Policy::NoEviction {
            return (own + self.elsewhere()).saturating_sub(eviction.limit_bytes);
        }
        let growth = writes
            .iter()
            .map(|request| request.commands.growth_bytes(keyspace));
        let ahead = growth.sum::<usize>().min(SMALL_BYTES);
        let excess = (own + ahead + self.elsewhere()).saturating_sub(eviction.limit_bytes);
        let beyond = BEYOND_SHARE_BYTES * usize::from(!writes.is_empty());
        let share = excess.saturating_sub(self.share_of_others(keyspace, ahead + beyond, excess));
        share.max(own.saturating_sub(self.target_bytes))
    }

    /// Reports the shard's usage to the node's other shards.
    fn publish_usage(&self, shard: Option<&Shard>, keyspace: &Keyspace) {
        let shard = shard.filter(|_| self.shares_eviction(keyspace));
        let usage = shard.map(|shard| Usage {
            used_bytes: self.published.0,
            data_bytes: keyspace.data_bytes().saturating_sub(self.eviction_bytes),
            evictable_bytes: shard.leader().map_or(0, |_| {
                (keyspace.evictable_bytes()).saturating_sub(self.eviction_bytes)
            }),
            evicts_at: self.evicts_at,
        });
        self.node.shares().set_usage(self.shard, usage);
    }

    /// Compares the shard with the others, at a tick.
    fn set_target(&mut self, shard: Option<&Shard>, outside: &mut impl Outside) {
        (self.evicts_at, self.target_bytes) = (None, usize::MAX);
        let (shares_eviction, limit, evicted) = outside.read_keyspace(|keyspace| {
            (
                self.shares_eviction(keyspace),
                keyspace.eviction().limit_bytes,
                keyspace.metrics.evicted_keys,
            )
        });
        let has_evicted = std::mem::replace(&mut self.evicted_keys, evicted) < evicted;
        let Some(shard) = shard.filter(|_| shares_eviction && self.tiered.is_none()) else {
            self.overdue = Overdue::default();
            return;
        };
        let used = self.node.used_bytes();
        let overdue = self.overdue.tick(used.saturating_sub(limit));
        let lacking = (used + limit / YIELDED_DIVISOR).saturating_sub(limit);
        let mut coldness = None;
        if lacking > 0 {
            let (now, random) = (outside.now().wall, outside.draw());
            coldness = outside.read_keyspace(|keyspace| keyspace.coldness(now, random));
        }
        self.evicts_at = coldness.filter(|_| has_evicted);
        if !shard.is_leader() {
            return;
        }
        // Followers see no reads, so their shards can seem colder than they are, but not warmer.
        let shares = self.node.shares();
        let yields = coldness.is_some_and(|coldness| shares.evicts_warmer_than(coldness));
        let members = shard.membership().members().iter();
        let due = members.map(|member| shares.at_node(member.node, self.shard, limit));
        let yielded = yields.then_some(lacking.min(limit / YIELDED_DIVISOR));
        if let Some(due @ 1..) = due.chain(yielded).chain([overdue]).max() {
            self.target_bytes = self.published.0.saturating_sub(due);
        }
    }

    /// What the snapshots and moves of all shards here retain.
    fn retained(&self, keyspace: &ShardState) -> usize {
        let all = self.node.retained_bytes();
        let own = keyspace.retained_bytes() + keyspace.staging.decoded_bytes();
        own + all.saturating_sub(self.retained_bytes)
    }

    /// Whether `writes` may reach the hard limit only because of the memory that snapshots retain, or the limit on resident memory
    /// only because of data that is freed already.
    fn awaits_freeing(&self, shard: &Shard, keyspace: &ShardState, writes: &[Request]) -> bool {
        let retained = self.retained(keyspace);
        let Some(limits) = self
            .limits(keyspace)
            .filter(|_| retained > 0 || self.has_shrunk())
        else {
            return false;
        };
        let mut writes = writes.iter().map(|request| &request.commands);
        let growth = writes
            .clone()
            .map(|commands| commands.growth_bytes(keyspace) + commands.size_bytes());
        let growth = growth.fold(shard.in_flight_bytes(), usize::saturating_add);
        let used = growth.saturating_add(keyspace.live_bytes() + self.elsewhere());
        // The margin is for growth that is not predicted, and for that of entries in flight.
        let margin = limits.hard_bytes.saturating_sub(limits.soft_bytes) / 2;
        let is_retained =
            retained > 0 && used.min(limits.soft_bytes) + retained > limits.hard_bytes - margin;
        (is_retained || growth.saturating_mul(2) > limits.spare_bytes)
            && writes.any(|commands| commands.priority(keyspace) == Priority::Data)
    }

    #[inline]
    fn demand(
        &self,
        shard: &Shard,
        keyspace: &ShardState,
        writes: &[Request],
        predicts: bool,
    ) -> Demand {
        let (shards, has_burst) = (self.node.shards(), self.burst.is_some());
        let mut demand = Demand::new(shard, keyspace, writes, shards, has_burst);
        if predicts || shards > 1 {
            let growth = writes.iter().map(|it| it.commands.growth_bytes(keyspace));
            demand.predicted = growth.sum();
        }
        demand
    }

    /// The budget for an entry of `writes`, whether they are a burst, and whether they should wait for memory.
    fn plan(
        &self,
        shard: &Shard,
        keyspace: &ShardState,
        writes: &[Request],
    ) -> (Budget, bool, bool) {
        let Some(tiered) = &self.tiered else {
            let (budget, is_burst) = self.budget(shard, keyspace, writes);
            return (
                budget,
                is_burst,
                self.awaits_freeing(shard, keyspace, writes),
            );
        };
        let (retained, demand) = (
            self.retained(keyspace),
            self.demand(shard, keyspace, writes, true),
        );
        let room = tiered.room(&self.node, keyspace, retained);
        let (budget, is_burst) = room.budget(keyspace, &demand);
        let is_held = retained > 0 || shard.in_flight_bytes() > 0;
        let is_short = room.will_grow(&demand, is_held, self.has_shrunk())
            || self.lags(keyspace, Stage::Propose);
        let grows = |it: &Request| it.commands.priority(keyspace) == Priority::Data;
        (budget, is_burst, is_short && writes.iter().any(grows))
    }

    fn has_shrunk(&self) -> bool {
        self.recent_peak.0 > self.node.used_bytes() + SMALL_BYTES
    }

    /// The memory of the node's data and snapshots.
    fn held(&self, keyspace: &ShardState) -> usize {
        keyspace.live_bytes() + self.elsewhere() + self.retained(keyspace)
    }

    fn lags(&self, keyspace: &ShardState, stage: Stage) -> bool {
        (self.tiered.as_ref())
            .is_some_and(|it| it.lags(&self.node, keyspace, self.held(keyspace), stage))
    }

    /// While values cannot spill here, takes out the writes that would keep more of them in memory than fits, such as `HDEL`.
    #[inline]
    pub(super) fn take_unspillable(
        &mut self,
        shard: &Shard,
        writes: &mut Vec<Request>,
        outside: &mut impl Outside,
    ) -> Option<Vec<Request>> {
        let tiered = self.tiered.as_ref()?;
        let before = self.thawing.0 * usize::from(!is_done(shard, self.thawing.1));
        let mut thawing = before;
        let refused = outside.read_keyspace(|state| {
            let room = tiered.thaw_room(state, self.held(state))?;
            let is_too_much = |request: &mut Request| {
                let mut bytes = 0;
                request.commands.for_each_write(|command, db, args| {
                    bytes += cold::thawed_bytes(command, args, state, db);
                });
                // The command itself will meet it.
                take_damage();
                let is_refused = bytes > room.saturating_sub(thawing)
                    && request.commands.priority(state) != Priority::Recovery;
                thawing += bytes * usize::from(!is_refused);
                is_refused
            };
            Some(writes.extract_if(.., is_too_much).collect())
        });
        if thawing > before {
            self.thawing = (thawing, (shard.term(), shard.last_index() + 1));
        }
        refused
    }

    /// Decides whether committed entries wait until values have spilled. No job may have the keyspace.
    #[inline]
    pub(super) fn check_spilling(&mut self, shard: &Shard, outside: &mut impl Outside) -> bool {
        self.holds_apply = self.tiered.is_some() && {
            let stage = if shard.is_leader() {
                Stage::Lead
            } else {
                Stage::Follow
            };
            outside.read_keyspace(|keyspace| self.lags(keyspace, stage))
        };
        self.holds_apply
    }

    /// Whether writes wait in a shard with tiering, which can take longer than a forwarding node waits in silence.
    pub(super) fn is_throttled(&self) -> bool {
        self.holds_apply || self.tiered.is_some() && self.waits_since.is_some()
    }

    /// Learns which nodes of the shard have tiering.
    pub(super) fn find_tiers(&mut self, config: &TurnConfig, shard: Option<&Shard>, now: Duration) {
        self.tiered = Tiered::new(&self.node, config, shard, self.tiered.as_ref(), now);
        self.holds_apply &= shard.is_some();
    }

    /// Reports the shard's tiers to the node. Returns whether they have changed, which spilling does without an entry.
    fn publish_sizes(&mut self, shard: Option<&Shard>, keyspace: &ShardState) -> bool {
        let sizes = shard.filter(|_| self.tiered.is_some()).map(|shard| {
            let mut sizes = Sizes::of(keyspace);
            sizes.evictable = shard.leader().map_or(0.0, |_| sizes.evictable);
            sizes
        });
        if std::mem::replace(&mut self.sizes, sizes) == sizes {
            return false;
        }
        match sizes {
            Some(sizes) => self.node.tiers().local.insert(self.shard, sizes),
            None => self.node.tiers().local.remove(&self.shard),
        };
        true
    }

    /// Without tiering: the budget for an entry of `writes`, and whether they are a burst.
    fn budget(&self, shard: &Shard, keyspace: &ShardState, writes: &[Request]) -> (Budget, bool) {
        let Some(limits) = self.limits(keyspace) else {
            return (Budget::UNLIMITED, false);
        };
        let evicts = keyspace.eviction().policy != Policy::NoEviction && !limits.is_guard;
        let (size, used) = (
            keyspace.data_bytes(),
            keyspace.live_bytes() + self.elsewhere(),
        );
        let is_short = limits.open_bytes() < limits.hard_bytes.saturating_sub(used);
        let demand = self.demand(shard, keyspace, writes, evicts || is_short);
        let (soft, spare) = (limits.soft_bytes, limits.spare_bytes);
        let hard = limits.hard_bytes.saturating_sub(self.retained(keyspace));
        let of_others = self.share_of_others(keyspace, 0, used.saturating_sub(soft));
        let bound = Bound {
            used,
            soft,
            hard,
            spare,
            evicts,
            of_others,
        };
        let (refuse_bytes, evict_bytes) = demand.ceilings(size, &bound);
        // Even above the hard limit, a script that removes more than it adds must be able to finish.
        let resident = limits.open_bytes().max(demand.growth_bytes()).min(spare);
        let headroom = (hard.saturating_sub(used) / demand.leaders).min(resident);
        let budget = Budget {
            refuse_bytes,
            evict_bytes,
            hard_bytes: size.saturating_add(headroom.max(SMALL_BYTES)),
            string_bytes: limits.string_bytes,
            tier: None,
        };
        let share = soft.saturating_sub(used) / demand.shards;
        let grows = demand.shards > 1 && demand.predicted > share.max(SMALL_BYTES);
        (budget, grows || demand.has_large_replies)
    }
}

/// Whether an entry that this replica proposed is applied, or no longer its concern.
fn is_done(shard: &Shard, (term, index): EntryId) -> bool {
    !shard.is_leader() || term != shard.term() || index <= shard.applied()
}

impl Turn {
    /// Joins the accounting of the node's other shards. To be called before the first turn.
    pub fn share_memory(&mut self, node: Arc<NodeMemory>) {
        self.memory = Memory::new(node, self.config.shard);
        (self.memory).find_tiers(&self.config, None, Duration::ZERO);
    }

    /// The cluster has this many shards now.
    pub(super) fn note_shards(&mut self, shards: u32) {
        self.memory.node.set_shards(shards as usize);
        self.routes.set_removed(self.config.shard.0 >= shards);
    }

    /// The limit that applies without `maxmemory`; `None` without a replica, or while no node has reported its memory.
    pub fn memory_guard_bytes(&self) -> Option<usize> {
        let capacity = self.memory.capacity?;
        let capacity = match self.memory.tiered {
            Some(_) => capacity.unreplicated(),
            None => capacity,
        };
        Limits::new(0, Some(capacity)).map(|limits| limits.soft_bytes)
    }

    /// Whether the shard is led here, and refused writes that add data at the last tick.
    pub fn refuses_for_memory(&self) -> bool {
        self.memory.refuses
    }

    /// Frees what an abandoned move has cached.
    fn expire_move_caches(&mut self, outside: &mut impl Outside) {
        let progress = outside.read_keyspace(ShardState::move_progress);
        let (before, since) = self.memory.move_progress;
        if progress != before {
            self.memory.move_progress = (progress, outside.now().monotonic);
        } else if progress > 0 && outside.now().monotonic > since + MOVE_IDLE {
            outside.write_keyspace(ShardState::drop_move_caches);
        }
    }

    /// Exchanges measurements with the node, at the end of a turn.
    pub(super) fn account_memory(&mut self, tick: bool, outside: &mut impl Outside) {
        if tick && self.worker != Worker::Busy {
            self.expire_move_caches(outside);
        }
        if tick && self.worker != Worker::Busy && outside.read_keyspace(|it| it.has_leftovers()) {
            self.effects
                .discarded
                .push(outside.write_keyspace(|it| it.take_leftovers()));
        }
        let (memory, shard) = (&mut self.memory, self.shard.as_ref());
        if tick || memory.capacity.is_none() {
            let members = shard.map_or(&[][..], |shard| shard.membership().members());
            memory.capacity = memory
                .node
                .capacity(members.iter().map(|member| member.node), self.config.format);
        }
        if tick {
            memory.data_bytes = outside.read_keyspace(|it| it.data_bytes());
            if shard.is_some_and(|shard| shard.applied() > 0) {
                (memory.node).set_maxmemory(outside.read_keyspace(|it| it.eviction().limit_bytes));
            }
        }
        let is_done = |entry| shard.is_none_or(|shard| is_done(shard, entry));
        if is_done(memory.eviction) {
            memory.eviction_bytes = 0;
        }
        let applied = shard.map_or(0, Shard::applied);
        let mut has_changed = applied != memory.published.1 || memory.eviction_bytes > 0;
        if tick || memory.tiered.is_some() {
            has_changed |= outside.read_keyspace(|state| memory.publish_sizes(shard, state));
        }
        if tick || (has_changed && memory.node.shards() > 1) {
            let now = tick.then(|| outside.now().wall);
            let (used, retained) = outside.read_keyspace(|state| {
                if let Some(now) = now {
                    state.speculations.expire(now);
                }
                let retained = state.retained_bytes()
                    + state.speculations.size_bytes()
                    + state.staging.decoded_bytes();
                (state.live_bytes(), retained)
            });
            if retained != memory.retained_bytes {
                memory
                    .node
                    .replace_retained(memory.retained_bytes, retained);
                memory.retained_bytes = retained;
            }
            let used = used.saturating_sub(memory.eviction_bytes);
            memory.node.replace_used(memory.published.0, used);
            memory.published = (used, applied);
            outside.read_keyspace(|keyspace| {
                if tick || memory.shares_eviction(keyspace) {
                    memory.publish_usage(shard, keyspace);
                }
            });
        }
        if tick {
            let held = memory.node.used_bytes() + memory.node.retained_bytes();
            let now = outside.now().monotonic;
            if held >= memory.recent_peak.0 || now > memory.recent_peak.1 + RESIDENT_LAG {
                memory.recent_peak = (held, now);
            }
            memory.set_target(shard, outside);
            outside.read_keyspace(|keyspace| {
                keyspace.share_spare(&memory.node.spare);
                let limits = match &memory.tiered {
                    Some(tiered) => tiered.limits_here(keyspace),
                    None => memory.limits(keyspace),
                };
                let free = limits.map_or(usize::MAX, |it| it.free_bytes(held));
                let idle = limits.map_or(0, |it| {
                    it.hard_bytes.saturating_sub(memory.node.used_bytes())
                });
                keyspace.measure_free_memory(free);
                keyspace.set_busy_memory(idle.saturating_sub(free));
                keyspace.indexes.note_measurement(memory.node.shards());
                memory.refuses = shard.filter(|it| it.is_leader()).is_some_and(|shard| {
                    keyspace.refuses_under(&memory.plan(shard, keyspace, &[]).0, 0)
                });
            });
        }
        // The entry does not exist if its writes were refused.
        let is_over = |entry: &mut EntryId| is_done(*entry) || shard.is_some_and(Shard::is_idle);
        if memory.burst.take_if(is_over).is_some() {
            memory.node.end_burst();
        }
    }

    /// Evicts ahead of `writes` and returns their budget and whether they are a burst; `None` if they have to wait for another burst or for memory.
    pub(super) fn budget_for(
        &mut self,
        writes: &[Request],
        clock: &mut TurnClock,
        outside: &mut impl Outside,
    ) -> Option<(Budget, bool)> {
        if self.memory.waits_since.is_none() {
            let count = |request: &Request| {
                request.commands.len() + request.commands.size_bytes() / WRITE_BYTES
            };
            self.memory.writes += writes.iter().map(count).sum::<usize>();
        }
        self.make_room(writes, clock, outside);
        let (memory, shard) = (&mut self.memory, self.shard.as_ref()?);
        let (mut budget, is_burst, awaits_freeing) =
            outside.read_keyspace(|keyspace| memory.plan(shard, keyspace, writes));
        if is_burst && !awaits_freeing && memory.node.try_begin_burst() {
            memory.burst = Some((shard.term(), shard.last_index() + 1));
            (budget, ..) = outside.read_keyspace(|keyspace| memory.plan(shard, keyspace, writes));
        } else if is_burst || awaits_freeing {
            let now = clock.now(outside).monotonic;
            // Before a forwarding node would give up, the writes go on with the shard's ordinary share.
            if now < *memory.waits_since.get_or_insert(now) + self.config.patience / 2 {
                return None;
            }
        }
        memory.waits_since = None;
        Some((budget, is_burst))
    }

    /// Proposes evictions if the node is over `maxmemory`. In format 1, also whether the shard is full.
    pub(super) fn make_room(
        &mut self,
        writes: &[Request],
        clock: &mut TurnClock,
        outside: &mut impl Outside,
    ) {
        let memory = &mut self.memory;
        let Some(shard) = self.shard.as_mut().filter(|shard| shard.is_leader()) else {
            return;
        };
        if !is_done(shard, memory.eviction) {
            return;
        }
        let most = EVICTED + 2 * std::mem::take(&mut memory.writes);
        let has_budgets = self.config.format.has(Feature::MemoryBudgets);
        let (excess, is_full) = outside.read_keyspace(|keyspace| {
            let excess = match &memory.tiered {
                Some(tiered) => tiered.room(&memory.node, keyspace, 0).excess,
                None => (memory.excess(keyspace, writes, has_budgets), Measure::Whole),
            };
            (excess, keyspace.is_full())
        });
        if (excess.0 == 0 && !is_full)
            || !self.log_state.admits(0, Priority::Freeing, shard, outside)
        {
            return;
        }
        let (now, random) = (clock.now(outside), outside.draw());
        let relief = match has_budgets && is_full {
            true => Some(Relief::Full(false)),
            false => {
                outside.read_keyspace(|it| it.relief(excess, &it.indexes, most, now.wall, random))
            }
        };
        let Some(relief) = relief.filter(|relief| !has_budgets || *relief != Relief::Full(true))
        else {
            return;
        };
        memory.eviction_bytes = match &relief {
            Relief::Evict(keys) if memory.node.shards() > 1 && memory.tiered.is_none() => outside
                .read_keyspace(|keyspace| {
                    let freed = keys.iter().filter_map(|(db, key)| {
                        let indexed = keyspace.indexes.share_bytes(*db, key);
                        Some(keyspace.entry(*db, key)?.memory_bytes() + indexed)
                    });
                    freed.sum()
                }),
            _ => 0,
        };
        shard.propose_own(now, random, &commands(relief), &mut self.effects);
        memory.eviction = (shard.term(), shard.last_index());
    }
}

fn commands(relief: Relief) -> Commands {
    let mut commands = Commands::default();
    match relief {
        Relief::Full(full) => {
            let args = [FULL.spec.name.as_bytes(), if full { YES } else { NO }];
            commands.push(&FULL, Db::default(), &args);
        }
        Relief::Evict(keys) => {
            let mut of_db: BTreeMap<Db, Vec<&[u8]>> = BTreeMap::new();
            for (db, key) in &keys {
                let args = of_db.entry(*db);
                let args = args.or_insert_with(|| vec![EVICT.spec.name.as_bytes()]);
                args.push(key);
            }
            for (db, args) in of_db {
                commands.push(&EVICT, db, &args);
            }
        }
    }
    commands
}
