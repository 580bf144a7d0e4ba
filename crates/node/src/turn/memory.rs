//! The leader's side of memory limits: it logs evictions, and gives each entry a [`Budget`].
//!
//! Only the leader knows which keys were read, so it chooses the keys to evict, with one eviction entry in flight at a time. The budget
//! limits how large the shard may grow while an entry is applied: to its current data size plus its share of the node's free memory.
//!
//! A *burst* is a batch of writes that is predicted to exceed that share, or to have large replies. It gets a larger share, so only one
//! shard of a node at a time may have a burst in flight.
//!
//! A node's *excess* is the amount by which its data exceeds `maxmemory`. With several shards, each evicts its
//! [share](crate::memory::shares) of the excess of the fullest node that has a replica of it. If a shard's keys are clearly colder (less
//! used) than those that another shard is evicting, it evicts before the limit is reached, to make space for that shard.
//!
//! The *soft limit* is where eviction or refusal begins, and the *hard limit* protects the process itself. Deleted data that a running
//! snapshot still holds counts only against the hard limit. Eviction cannot free it, so writes wait for the snapshot. Writes also wait
//! if data was just freed, but the resident memory that the nodes report does not show that yet.
//!
//! If a replica has tiering, which *spills* values from memory to disk, [`tiered`] decides the excess, the budget and the waits instead.

mod ceilings;
mod tiered;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::spare::Spare;
use base::{Db, Feature, ShardId};
use engine::cold;
use engine::eviction::{EVICT, FULL, NO, YES};
use keyspace::tier::take_damage;
use keyspace::{Budget, Coldness, Keyspace, Measure, Policy, Relief, ShardState};
use shard::{Commands, Effects, Priority, Request, Shard};

use super::environment::Context;
use super::shard_log::ShardLog;
use super::{Environment, TurnConfig};
use crate::memory::shares::{Overdue, Usage};
use crate::memory::tiers::Sizes;
use crate::memory::{Capacity, Limits, NodeMemory};
use ceilings::{Bound, Demand};
use tiered::{Stage, Tiered};

/// One entry evicts at most this many keys, plus two for each write since the last eviction.
const EVICTED: usize = 1000;
/// For the limit in `EVICTED`, a request counts as one more write per this many bytes, because one command may add many keys.
const WRITE_BYTES: usize = 64;
/// Growth below this size is negligible: it is never a burst, and never makes replicas evict keys without the leader.
const SMALL_BYTES: usize = 1 << 20;
/// Before its own writes, a shard counts itself as this much larger when the excess is divided. So it evicts enough for small writes by
/// itself, and they need not wait for another shard to evict.
const BEYOND_SHARE_BYTES: usize = 64 << 10;
/// A shard with cold keys evicts until `maxmemory` divided by this is free, for the shards with hotter keys.
const YIELDED_DIVISOR: usize = 32;
/// Freed data may show in the reported resident memory for this long.
const RESIDENT_LAG: Duration = Duration::from_secs(5);
/// A slot migration that makes no progress for this long has most likely been abandoned.
const MOVE_IDLE: Duration = Duration::from_secs(60);
/// The retry interval of writes that wait for another shard's burst or for memory.
pub(super) const BURST_RETRY: Duration = Duration::from_millis(1);

/// The term and index of an entry.
type EntryId = (u64, u64);

/// The memory accounting of one shard.
pub(super) struct Memory {
    node: Arc<NodeMemory>,
    shard: ShardId,
    /// The memory capacity of the shard's nodes, as of the last tick.
    capacity: Option<Capacity>,
    /// This shard's part of [`NodeMemory::used_bytes`], and the applied index at which it was measured.
    published: (usize, u64),
    /// This shard's part of [`NodeMemory::retained_bytes`]: memory beside the live data, such as deleted values that a snapshot holds.
    retained_bytes: usize,
    /// The recent peak of the memory that the node's data and snapshots take, and when it was measured. It is sampled at ticks, and
    /// forgotten after [`RESIDENT_LAG`].
    recent_peak: (usize, Duration),
    /// [`Keyspace::data_bytes`] as of the last tick.
    data_bytes: usize,
    /// A number that changes while a slot migration makes progress ([`ShardState::move_progress`]), and since when it has not changed.
    move_progress: (usize, Duration),
    /// The last eviction entry.
    eviction: EntryId,
    /// The bytes that this eviction frees. Other shards count them as free, so that they do not evict for the same excess.
    eviction_bytes: usize,
    /// [`keyspace::Metrics::evicted_keys`] as of the last tick.
    evicted_keys: u64,
    /// If the shard has evicted keys between its last two ticks: how cold the keys are that it would evict next.
    evicts_at: Option<Coldness>,
    overdue: Overdue,
    /// The size to evict down to when a replica's node is full, shards with hotter keys need memory, or this node has stayed over
    /// `maxmemory`. Recomputed at each tick; `usize::MAX` if none of these applies.
    target_bytes: usize,
    /// The writes that were proposed since the last eviction entry.
    writes: usize,
    /// The entry of this shard's burst.
    burst: Option<EntryId>,
    /// Since when writes have waited to begin a burst, or for memory that is being freed.
    waits_since: Option<Duration>,
    /// Whether, at the last tick, this replica led and a memory limit made it refuse writes that add data.
    refuses: bool,
    tiered: Option<Tiered>,
    /// The sizes of this shard's tiers, as last reported to the node.
    sizes: Option<Sizes>,
    /// With a full disk: the bytes of cold data that entries in flight load into memory, and the last of those entries.
    thawing: (usize, EntryId),
    /// Whether committed entries wait until values have spilled to disk, as [`Memory::check_spilling`] last decided.
    holds_apply: bool,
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

    /// Whether eviction is enabled and there are several shards to divide it among.
    fn shares_eviction(&self, keyspace: &Keyspace) -> bool {
        let eviction = keyspace.eviction();
        self.node.shards() > 1 && eviction.limit_bytes > 0 && eviction.policy != Policy::NoEviction
    }

    /// The part of the node's excess that other shards must evict, if this shard grows by `ahead` bytes.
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

    /// At a tick, compares the shard with the node's other shards to set its eviction target.
    fn set_target(&mut self, shard: Option<&Shard>, env: &mut impl Environment) {
        (self.evicts_at, self.target_bytes) = (None, usize::MAX);
        let (shares_eviction, limit, evicted) = env.read_keyspace(|keyspace| {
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
            let (now, random) = (env.now().wall, env.draw());
            coldness = env.read_keyspace(|keyspace| keyspace.coldness(now, random));
        }
        self.evicts_at = coldness.filter(|_| has_evicted);
        if !shard.is_leader() {
            return;
        }
        // Of shards that it does not lead, this node sees no reads, so their keys can seem colder than they are, but never hotter. So if
        // such a shard seems to evict hotter keys than this one has, it really does.
        let shares = self.node.shares();
        let yields = coldness.is_some_and(|coldness| shares.evicts_warmer_than(coldness));
        let members = shard.membership().members().iter();
        let due = members.map(|member| shares.at_node(member.node, self.shard, limit));
        let yielded = yields.then_some(lacking.min(limit / YIELDED_DIVISOR));
        if let Some(due @ 1..) = due.chain(yielded).chain([overdue]).max() {
            self.target_bytes = self.published.0.saturating_sub(due);
        }
    }

    /// The memory that the snapshots and slot migrations of all local shards retain.
    fn retained(&self, keyspace: &ShardState) -> usize {
        let all = self.node.retained_bytes();
        let own = keyspace.retained_bytes() + keyspace.staging.decoded_bytes();
        own + all.saturating_sub(self.retained_bytes)
    }

    /// Whether `writes` should wait for memory that is about to become free. That is the case if they may reach the hard limit only
    /// because of data that snapshots retain, or the limit on resident memory only because freed data still counts as resident.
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
        // The margin allows for growth that the prediction misses, and for the growth caused by the entries in flight.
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
        let space = tiered.space(&self.node, keyspace, retained);
        let (budget, is_burst) = space.budget(keyspace, &demand);
        let is_held = retained > 0 || shard.in_flight_bytes() > 0;
        let is_short = space.will_grow(&demand, is_held, self.has_shrunk())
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

    /// If this node's disk is too full to take more values, removes and returns the writes that would load more cold data than fits in
    /// memory, as `HDEL` on a cold hash may. Returns `None` if the disk is not full.
    #[inline]
    pub(super) fn take_unspillable(
        &mut self,
        shard: &Shard,
        writes: &mut Vec<Request>,
        env: &mut impl Environment,
    ) -> Option<Vec<Request>> {
        let tiered = self.tiered.as_ref()?;
        let before = self.thawing.0 * usize::from(!is_done(shard, self.thawing.1));
        let mut thawing = before;
        let refused = env.read_keyspace(|state| {
            let space = tiered.thaw_space(state, self.held(state))?;
            let is_too_much = |request: &mut Request| {
                let mut bytes = 0;
                request.commands.for_each_write(|command, db, args| {
                    bytes += cold::thawed_bytes(command, args, state, db);
                });
                // Discard any damage that the estimate found on disk. The command will report it when it runs.
                take_damage();
                let is_refused = bytes > space.saturating_sub(thawing)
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

    /// Decides whether committed entries wait until values have spilled. No job may be using the keyspace.
    #[inline]
    pub(super) fn check_spilling(&mut self, shard: &Shard, env: &mut impl Environment) -> bool {
        self.holds_apply = self.tiered.is_some() && {
            let stage = if shard.is_leader() {
                Stage::Lead
            } else {
                Stage::Follow
            };
            env.read_keyspace(|keyspace| self.lags(keyspace, stage))
        };
        self.holds_apply
    }

    /// Whether the shard has tiering and its writes are waiting for memory. That wait can outlast the timeout of a forwarding node.
    pub(super) fn is_throttled(&self) -> bool {
        self.holds_apply || self.tiered.is_some() && self.waits_since.is_some()
    }

    /// Refreshes which nodes of the shard have tiering.
    pub(super) fn find_tiers(&mut self, config: &TurnConfig, shard: Option<&Shard>, now: Duration) {
        self.tiered = Tiered::new(&self.node, config, shard, self.tiered.as_ref(), now);
        self.holds_apply &= shard.is_some();
    }

    /// Reports the shard's sizes in memory and on disk to the node. Returns whether they have changed. Spilling changes them even when
    /// no entry is applied.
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

    #[inline]
    pub(super) fn node(&self) -> &NodeMemory {
        &self.node
    }

    #[inline]
    pub(super) fn spare(&self) -> &Spare {
        &self.node.spare
    }

    /// [`Keyspace::data_bytes`] as of the last tick.
    pub(super) fn data_bytes(&self) -> usize {
        self.data_bytes
    }

    /// Whether committed entries wait until values have spilled.
    #[inline]
    pub(super) fn holds_apply(&self) -> bool {
        self.holds_apply
    }

    /// Whether writes wait to begin a burst, or for memory that is being freed.
    pub(super) fn holds_writes(&self) -> bool {
        self.waits_since.is_some()
    }

    /// Ends the wait for memory. Call it when the request queue is empty.
    #[inline]
    pub(super) fn end_wait(&mut self) {
        self.waits_since = None;
    }

    /// The limit on data that applies without `maxmemory`, derived from the memory of the shard's nodes. `None` without a replica, or while
    /// no node has reported its memory.
    pub(super) fn guard_bytes(&self) -> Option<usize> {
        let capacity = match self.tiered {
            Some(_) => self.capacity?.unreplicated(),
            None => self.capacity?,
        };
        Limits::new(0, Some(capacity)).map(|limits| limits.soft_bytes)
    }

    /// Whether, at the last tick, this replica led and a memory limit made it refuse writes that add data.
    pub(super) fn refuses(&self) -> bool {
        self.refuses
    }

    /// Frees the caches of an abandoned slot migration, and what snapshots and emptied databases have left behind. No job may be running.
    pub(super) fn free_unused(&mut self, effects: &mut Effects, env: &mut impl Environment) {
        let progress = env.read_keyspace(ShardState::move_progress);
        let (before, since) = self.move_progress;
        if progress != before {
            self.move_progress = (progress, env.now().monotonic);
        } else if progress > 0 && env.now().monotonic > since + MOVE_IDLE {
            env.write_keyspace(ShardState::drop_move_caches);
        }
        if env.read_keyspace(|it| it.has_leftovers()) {
            effects
                .discarded
                .push(env.write_keyspace(|it| it.take_leftovers()));
        }
    }

    /// Exchanges measurements with the node, at the end of a turn.
    pub(super) fn account(
        &mut self,
        tick: bool,
        shard: Option<&Shard>,
        env: &mut impl Environment,
    ) {
        if tick || self.capacity.is_none() {
            let members = shard.map_or(&[][..], |shard| shard.membership().members());
            self.capacity = self.node.capacity(members.iter().map(|it| it.node));
        }
        if tick {
            self.data_bytes = env.read_keyspace(|it| it.data_bytes());
            if shard.is_some_and(|shard| shard.applied() > 0) {
                (self.node).set_maxmemory(env.read_keyspace(|it| it.eviction().limit_bytes));
            }
        }
        let is_done = |entry| shard.is_none_or(|shard| is_done(shard, entry));
        if is_done(self.eviction) {
            self.eviction_bytes = 0;
        }
        self.publish(tick, shard, env);
        if tick {
            self.update_limits(shard, env);
        }
        // If the burst's writes were refused, its entry was never proposed, so an idle shard also ends the burst.
        let is_over = |entry: &mut EntryId| is_done(*entry) || shard.is_some_and(Shard::is_idle);
        if self.burst.take_if(is_over).is_some() {
            self.node.end_burst();
        }
    }

    /// Reports the shard's sizes to the node: at a tick, and after a change if other shards depend on them.
    #[inline]
    fn publish(&mut self, tick: bool, shard: Option<&Shard>, env: &mut impl Environment) {
        let applied = shard.map_or(0, Shard::applied);
        let mut has_changed = applied != self.published.1 || self.eviction_bytes > 0;
        if tick || self.tiered.is_some() {
            has_changed |= env.read_keyspace(|state| self.publish_sizes(shard, state));
        }
        if tick || (has_changed && self.node.shards() > 1) {
            let now = tick.then(|| env.now().wall);
            let (used, retained) = env.read_keyspace(|state| {
                if let Some(now) = now {
                    state.speculations.expire(now);
                }
                let retained = state.retained_bytes()
                    + state.speculations.size_bytes()
                    + state.staging.decoded_bytes();
                (state.live_bytes(), retained)
            });
            if retained != self.retained_bytes {
                self.node.replace_retained(self.retained_bytes, retained);
                self.retained_bytes = retained;
            }
            let used = used.saturating_sub(self.eviction_bytes);
            self.node.replace_used(self.published.0, used);
            self.published = (used, applied);
            env.read_keyspace(|keyspace| {
                if tick || self.shares_eviction(keyspace) {
                    self.publish_usage(shard, keyspace);
                }
            });
        }
    }

    /// At a tick, derives the eviction target and the free memory of the keyspace from the usage of the whole node.
    fn update_limits(&mut self, shard: Option<&Shard>, env: &mut impl Environment) {
        let held = self.node.used_bytes() + self.node.retained_bytes();
        let now = env.now().monotonic;
        if held >= self.recent_peak.0 || now > self.recent_peak.1 + RESIDENT_LAG {
            self.recent_peak = (held, now);
        }
        self.set_target(shard, env);
        env.read_keyspace(|keyspace| {
            keyspace.share_spare(&self.node.spare);
            let limits = match &self.tiered {
                Some(tiered) => tiered.limits_here(keyspace),
                None => self.limits(keyspace),
            };
            let free = limits.map_or(usize::MAX, |it| it.free_bytes(held));
            let idle = limits.map_or(0, |it| it.hard_bytes.saturating_sub(self.node.used_bytes()));
            keyspace.measure_free_memory(free);
            keyspace.set_busy_memory(idle.saturating_sub(free));
            keyspace.indexes.note_measurement(self.node.shards());
            self.refuses = shard
                .filter(|it| it.is_leader())
                .is_some_and(|shard| keyspace.refuses_under(&self.plan(shard, keyspace, &[]).0, 0));
        });
    }

    /// Evicts ahead of `writes`, and returns their budget and whether they are a burst. Returns `None` if they must wait for another burst
    /// or for memory.
    pub(super) fn budget_for(
        &mut self,
        writes: &[Request],
        shard: &mut Shard,
        log: &ShardLog,
        effects: &mut Effects,
        config: &TurnConfig,
        cx: &mut Context<'_, impl Environment>,
    ) -> Option<(Budget, bool)> {
        if self.waits_since.is_none() {
            let count = |request: &Request| {
                request.commands.len() + request.commands.size_bytes() / WRITE_BYTES
            };
            self.writes += writes.iter().map(count).sum::<usize>();
        }
        self.evict(writes, shard, log, effects, config, cx);
        let (mut budget, is_burst, awaits_freeing) = cx
            .env
            .read_keyspace(|keyspace| self.plan(shard, keyspace, writes));
        if is_burst && !awaits_freeing && self.node.try_begin_burst() {
            self.burst = Some((shard.term(), shard.last_index() + 1));
            (budget, ..) = cx
                .env
                .read_keyspace(|keyspace| self.plan(shard, keyspace, writes));
        } else if is_burst || awaits_freeing {
            let now = cx.now().monotonic;
            // Wait at most half the request timeout, so that forwarding nodes do not time out. Then propose the writes anyway, with the
            // shard's ordinary share of the free memory as their budget.
            if now < *self.waits_since.get_or_insert(now) + config.request_timeout / 2 {
                return None;
            }
        }
        self.waits_since = None;
        Some((budget, is_burst))
    }

    /// Proposes evictions if the node is over `maxmemory`. In format 1, it also logs whether the shard is full.
    pub(super) fn evict(
        &mut self,
        writes: &[Request],
        shard: &mut Shard,
        log: &ShardLog,
        effects: &mut Effects,
        config: &TurnConfig,
        cx: &mut Context<'_, impl Environment>,
    ) {
        if !shard.is_leader() || !is_done(shard, self.eviction) {
            return;
        }
        let most = EVICTED + 2 * std::mem::take(&mut self.writes);
        let has_budgets = config.format.has(Feature::MemoryBudgets);
        let (excess, is_full) = cx.env.read_keyspace(|keyspace| {
            let excess = match &self.tiered {
                Some(tiered) => tiered.space(&self.node, keyspace, 0).excess,
                None => (self.excess(keyspace, writes, has_budgets), Measure::Whole),
            };
            (excess, keyspace.is_full())
        });
        if (excess.0 == 0 && !is_full) || !log.admits(0, Priority::Freeing, shard, cx.env) {
            return;
        }
        let (now, random) = (cx.now(), cx.env.draw());
        let relief = match has_budgets && is_full {
            true => Some(Relief::Full(false)),
            false => cx
                .env
                .read_keyspace(|it| it.relief(excess, &it.indexes, most, now.wall, random)),
        };
        let Some(relief) = relief.filter(|relief| !has_budgets || *relief != Relief::Full(true))
        else {
            return;
        };
        self.eviction_bytes = match &relief {
            Relief::Evict(keys) if self.node.shards() > 1 && self.tiered.is_none() => {
                cx.env.read_keyspace(|keyspace| {
                    let freed = keys.iter().filter_map(|(db, key)| {
                        let indexed = keyspace.indexes.share_bytes(keyspace, *db, key);
                        Some(keyspace.entry(*db, key)?.memory_bytes() + indexed)
                    });
                    freed.sum()
                })
            }
            _ => 0,
        };
        shard.propose_own(now, random, &commands(relief), effects);
        self.eviction = (shard.term(), shard.last_index());
    }
}

/// Whether an entry that this replica proposed is applied, or the replica no longer leads in that term.
fn is_done(shard: &Shard, (term, index): EntryId) -> bool {
    !shard.is_leader() || term != shard.term() || index <= shard.applied()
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
