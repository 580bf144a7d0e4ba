//! The next step of a resize. Like the balancer, it keeps nothing between two calls.

use std::collections::BTreeSet;

use base::{NodeId, ShardId, Slot};

use super::{Resize, ResizeChange, SlotMove, Work};
use crate::plan::new_shards::{is_gone, place_new_shards};
use crate::{ClusterMap, Observed, PlanConfig, Role};

/// A move has about this size, unless one slot is larger. A new target waits for its end, and a long link idles for some round
/// trips after it.
const MOVE_BYTES: u64 = 64 << 20;
/// Moves that must keep in step have this size, or this share of the largest one if that is more.
const STEP_BYTES: u64 = 8 << 20;
const STEP_DIVISOR: u64 = 32;
/// The limit of a move of nearly empty slots, whose estimate is soon outdated. A family may have next to nothing in each, and has none.
const MOVE_SLOTS: u64 = 1024;
const NEARLY_EMPTY_SLOT_BYTES: u64 = 8 << 10;
/// A smaller part is not worth its two changes of the map.
const LEAST_MOVE_BYTES: u64 = 1 << 20;

/// The result of [`ClusterMap::next_resize_step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// This is to be proposed.
    Change(ResizeChange),
    /// The shards from this one on are to be removed.
    Remove(u32),
    /// The task in the map is to be run.
    Run,
    /// Nothing can be done now.
    Wait(Wait),
}

/// Why a resize does not advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Too few nodes can take replicas of a new shard.
    NoNodes,
    /// The shard has no leader.
    NoLeader(ShardId),
    /// The shard is to get slots, and the disk of this node of it is full or nearly so.
    DiskFull(ShardId, NodeId),
}

impl ClusterMap {
    /// `None` without a resize.
    pub fn next_resize_step(&self, observed: &Observed, config: &PlanConfig) -> Option<Next> {
        let resize = self.resize()?;
        let begin = |work| match self.obstacle(work, observed) {
            Some(wait) => Next::Wait(wait),
            None => Next::Change(ResizeChange::Begin(work)),
        };
        Some(if resize.task.is_some() {
            Next::Run
        } else if let Some(keep) = self.without_unused(resize, observed, config) {
            Next::Remove(keep)
        } else if self.shards < resize.shards {
            match place_new_shards(self, observed, config, resize.shards) {
                Some(voters) => Next::Change(ResizeChange::AddShards(voters)),
                None => Next::Wait(Wait::NoNodes),
            }
        } else if !resize.is_equipped {
            begin(Work::Equip)
        } else if let Some(whole) = resize.remaining.first() {
            let largest = resize.remaining.iter().map(|it| it.bytes).max();
            let largest = largest.unwrap_or(0);
            let bytes = match self.has_exchanging_node(&resize.remaining) {
                true => (largest / STEP_DIVISOR).clamp(STEP_BYTES, MOVE_BYTES),
                false => MOVE_BYTES,
            };
            begin(Work::Move(front(*whole, bytes, largest)))
        } else if self.shards == resize.shards {
            Next::Change(ResizeChange::Finish)
        } else if resize.is_retired {
            Next::Remove(resize.shards)
        } else {
            let keep = resize.shards;
            begin(Work::Retire { keep })
        })
    }

    /// What keeps that work from beginning, or from going on.
    pub fn obstacle(&self, work: Work, observed: &Observed) -> Option<Wait> {
        let lacks_leader = |shard: &ShardId| !observed.shards.contains_key(shard);
        let Work::Move(SlotMove { from, to, .. }) = work else {
            return self.shard_ids().find(lacks_leader).map(Wait::NoLeader);
        };
        if let Some(shard) = [from, to].into_iter().find(lacks_leader) {
            return Some(Wait::NoLeader(shard));
        }
        let is_full =
            |node: &NodeId| observed.refusing.contains(node) || observed.nearly_full.contains(node);
        let mut nodes = self.placements_of(to).map(|(_, placement)| placement.node);
        nodes.find(is_full).map(|node| Wait::DiskFull(to, node))
    }

    /// Whether a node gains data by one of the moves, and loses some by another.
    fn has_exchanging_node(&self, moves: &[SlotMove]) -> bool {
        let nodes_of = |shard| BTreeSet::from_iter(self.placements_of(shard).map(|it| it.1.node));
        let (mut gaining, mut losing) = (BTreeSet::new(), BTreeSet::new());
        moves.iter().any(|it| {
            let (from, to) = (nodes_of(it.from), nodes_of(it.to));
            gaining.extend(to.difference(&from).copied());
            losing.extend(from.difference(&to).copied());
            (from.union(&to)).any(|node| gaining.contains(node) && losing.contains(node))
        })
    }

    /// The number of shards to keep, if unused ones are no longer wanted, or one has lost its majority before it had a leader.
    fn without_unused(
        &self,
        resize: &Resize,
        observed: &Observed,
        config: &PlanConfig,
    ) -> Option<u32> {
        let unused = self.resizing.added.iter().filter(|(_, it)| it.is_unused);
        let is_lost = |shard: ShardId| {
            let voters = self.placements_of(shard).map(|(_, placement)| placement);
            let (gone, left): (Vec<_>, Vec<_>) = voters
                .filter(|placement| placement.role == Role::Voter)
                .partition(|placement| is_gone(self, observed, config, placement.node));
            !observed.shards.contains_key(&shard) && gone.len() >= left.len()
        };
        let mut unused = unused.map(|(shard, _)| *shard);
        let first = unused.find(|shard| shard.0 >= resize.shards || is_lost(*shard))?;
        Some(first.0)
    }
}

/// The part of a move that is done at once.
///
/// Moves take turns, and each advances by the same fraction as the largest one, which advances by `bytes`. A node that both gives and receives slots
/// therefore never holds much more than before or after the resize.
fn front(whole: SlotMove, bytes: u64, largest_bytes: u64) -> SlotMove {
    let all = u64::from(whole.slots());
    let in_step = all * bytes / largest_bytes.max(1);
    let least = all * LEAST_MOVE_BYTES / whole.bytes.max(1);
    let most = if whole.family.is_empty() && whole.bytes < all * NEARLY_EMPTY_SLOT_BYTES {
        MOVE_SLOTS
    } else {
        all
    };
    let slots = in_step.max(least).clamp(1, all.min(most));
    let more = u16::try_from(slots - 1).expect("there are 16384 slots");
    SlotMove {
        last: Slot::new(whole.first.number() + more),
        bytes: match slots == all {
            true => whole.bytes,
            false => whole.bytes / all * slots,
        },
        ..whole
    }
}
