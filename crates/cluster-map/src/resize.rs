//! Changing the number of shards: its state in the cluster map, and the changes to that state.
//!
//! A resize goes through these steps, each of which is a change of the map:
//!
//! ```text
//! Start -> AddShards -> Equip -> Move, Move, ... -> Retire -> RemoveShards -> Finish
//! ```
//!
//! Equip, Move and Retire are [`Task`]s: work in the logs of the shards, recorded here before it begins and repeated by
//! whoever leads shard 0 until it is done. Another Start begins the steps again, but never cancels a move.
//! `layout` and `planner` choose the moves, and `next` the next step. `recovery` has the steps after a lost quorum.
//! A change of the [`Rules`] of key families is a resize too, to the same number of shards.
//!
//! Invariants:
//! - Shard ids are 0..N. Only the last shards are removed, and only when they own no slot.
//! - A shard id may be used again. Its replica ids, terms and log indexes are then above those of the earlier shard.

mod encoding;
mod layout;
mod next;
mod planner;
mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use base::{
    FAMILIES_MAX, Feature, KeyFilter, NodeId, Prefix, Reconciled, ReplicaId, ShardId, Slot,
    SlotMap, SlotRange,
};

use crate::families::covers_library;
use crate::{
    ClusterMap, Member, Membership, NodeState, Placement, Rejected, Role, Rules, SHARDS_MAX,
};
pub use layout::{Group, Layout};
pub use next::{Next, Wait};
pub use recovery::Recoveries;

/// A removed shard may go on for a while on nodes that have not heard of its removal. Later shards begin at least this many
/// terms and entries above it.
const TERM_MARGIN: u64 = 1_000_000;
const INDEX_MARGIN: u64 = 1_000_000_000;

/// What the map holds about resizes, past and present.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resizing {
    /// The epoch of the last [`ResizeChange`]; 0 if there never was one.
    pub version: u64,
    /// The epoch at which shards were last added or slots changed their owner.
    pub routed_at: u64,
    /// The term and log index above which new shards begin.
    pub floor: (u64, u64),
    /// The shards that were added after the bootstrap.
    pub added: BTreeMap<ShardId, AddedShard>,
    /// The resize in progress.
    pub current: Option<Resize>,
    /// Where key families are, or will be at the end of that resize.
    pub rules: Rules,
    /// Empty before format 4.
    pub recovery: Recoveries,
}

/// The initial state of a shard that a resize has added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddedShard {
    /// The id of its first replica. Lower ones belong to an earlier shard with that id.
    pub first_replica: ReplicaId,
    /// The nodes of its initial voters, whose replica ids count from `first_replica`.
    pub voters: Vec<NodeId>,
    /// The term of its initial snapshot.
    pub term: u64,
    /// The log index of that snapshot.
    pub index: u64,
    /// No task has involved it yet, so it can be removed without its consent.
    pub is_unused: bool,
}

/// A resize in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resize {
    /// The number of shards at its end.
    pub shards: u32,
    /// The number of slots that it moves in all, without those of families.
    pub slots: u32,
    /// Their estimated size.
    pub bytes: u64,
    /// The moves that have not begun.
    pub remaining: Vec<SlotMove>,
    /// The task in progress.
    pub task: Option<Task>,
    /// Whether [`Work::Equip`] is done for the present shards.
    pub is_equipped: bool,
    /// Whether [`Work::Retire`] is done.
    pub is_retired: bool,
    /// Why the last attempt at the task failed; empty if none did.
    pub failure: String,
    /// The keys that the move in progress takes. A later Start may add families, but the move must end as it began.
    pub moving_keys: KeyFilter,
}

/// A range of slots that changes its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotMove {
    /// The first slot.
    pub first: Slot,
    /// The last slot.
    pub last: Slot,
    /// The present owner.
    pub from: ShardId,
    /// The future owner.
    pub to: ShardId,
    /// The estimated size of the slots.
    pub bytes: u64,
    /// The family whose keys move, without those of longer ones; empty for the keys without a family.
    pub family: Prefix,
}

/// Work in the logs of the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Task {
    /// Higher for later tasks, so that shards can ignore those of a deposed leader.
    pub number: u64,
    /// The number of shards while it runs.
    pub shards: u32,
    /// What is to be done.
    pub work: Work,
}

/// See [`Task`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Brings settings and libraries to new shards, and admits transactions on all shards.
    Equip,
    /// Moves slots.
    Move(SlotMove),
    /// Ends the transactions that involve the shards from `keep` on, and admits no new ones.
    Retire {
        /// The number of shards that stay.
        keep: u32,
    },
    /// Finds the owners of the slots after a recovery, and ends with [`ResizeChange::Reconcile`].
    Survey,
    /// Brings them to all shards.
    Assign,
}

/// A change of [`Resizing`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResizeChange {
    /// Starts a resize, or replaces the target of the present one.
    Start {
        /// The number of shards at its end.
        shards: u32,
        /// Planned for [`ClusterMap::future_slots`].
        moves: Vec<SlotMove>,
        /// The rules from now on.
        rules: Rules,
    },
    /// Adds empty shards, each with voters on these nodes.
    AddShards(Vec<Vec<NodeId>>),
    /// Begins a task. A move must be the front of the first remaining one, whose rest then comes last, unless it is of a
    /// family that is kept together.
    Begin(Work),
    /// The last attempt at the task failed, for this reason.
    Fail(String),
    /// The task is done.
    End,
    /// Removes the last shards.
    RemoveShards {
        /// The number of shards that stay.
        keep: u32,
        /// The highest term and log index that the removed ones are known to have reached.
        reached: (u64, u64),
    },
    /// Ends the resize.
    Finish,
    /// Drops the planes of these families, while no move is left; format 4. The shards follow at the next [`Work::Equip`].
    Prune(Vec<Prefix>),
    /// Ends [`Work::Survey`], and begins [`Work::Assign`].
    Reconcile {
        /// The result of the survey.
        found: Reconciled,
        /// They replace the remaining moves.
        moves: Vec<SlotMove>,
    },
    /// Replaces a shard that has lost all replicas by an empty one, during [`Work::Survey`].
    Recreate {
        /// Never shard 0.
        shard: ShardId,
        /// The nodes of its voters.
        voters: Vec<NodeId>,
        /// The highest term and log index that any shard is known to have reached.
        reached: (u64, u64),
    },
}

impl SlotMove {
    /// The number of slots.
    pub fn slots(&self) -> u32 {
        u32::from(self.last.number() - self.first.number()) + 1
    }

    /// The same, but 0 for a family, whose keys are only a part of each slot.
    pub fn whole_slots(&self) -> u32 {
        if self.family.is_empty() {
            self.slots()
        } else {
            0
        }
    }

    /// The slots.
    pub fn range(&self) -> SlotRange {
        let SlotMove { first, last, .. } = *self;
        SlotRange { first, last }
    }

    fn indexes(&self) -> RangeInclusive<usize> {
        self.first.index()..=self.last.index()
    }
}

impl AddedShard {
    /// The members with which the shard begins.
    pub fn membership(&self) -> Membership {
        let ids = (self.first_replica.0..).map(ReplicaId);
        Membership::new(self.voters.iter().zip(ids).map(|(&node, replica)| Member {
            replica,
            node,
            role: Role::Voter,
        }))
    }
}

impl Resize {
    /// The move in progress.
    pub fn moving(&self) -> Option<SlotMove> {
        match self.task?.work {
            Work::Move(moving) => Some(moving),
            _ => None,
        }
    }

    /// The slots and estimated bytes that have been moved.
    pub fn progress(&self) -> (u32, u64) {
        let left = self.remaining.iter().copied().chain(self.moving());
        left.fold((self.slots, self.bytes), |(slots, bytes), it| {
            (
                slots.saturating_sub(it.whole_slots()),
                bytes.saturating_sub(it.bytes),
            )
        })
    }
}

impl ClusterMap {
    /// The resize in progress.
    pub fn resize(&self) -> Option<&Resize> {
        self.resizing.current.as_ref()
    }

    /// Whether the replica belongs to the present shard with that id, and not to a removed one.
    pub fn is_current(&self, shard: ShardId, replica: ReplicaId) -> bool {
        let added = self.resizing.added.get(&shard);
        shard.0 < self.shards && added.is_none_or(|added| added.first_replica <= replica)
    }

    /// The shards that clients depend on: all but the last ones that a resize has yet to fill or has emptied.
    pub fn serving_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let moving = self.resize().and_then(Resize::moving);
        let count = moving.map_or(0, |moving| moving.to.0 + 1);
        (0..count.max(self.slots.shards())).map(ShardId)
    }

    /// The slot map once the move in progress is done.
    pub fn future_slots(&self) -> SlotMap {
        let moving = self
            .resize()
            .and_then(|it| Some((it.moving()?, &it.moving_keys)));
        moving.map_or_else(
            || self.slots.clone(),
            |(moving, keys)| self.slots.with_owner_of(moving.range(), keys, moving.to),
        )
    }

    fn may_prune(&self) -> bool {
        self.format().has(Feature::PrunedFamilies)
            && self
                .resize()
                .is_none_or(|it| it.task.is_none() && it.remaining.is_empty())
    }

    /// The change that drops the planes of removed families, if one is due.
    ///
    /// That of a job library stays: it shows that the cluster must not place the library again by itself.
    pub fn pruning(&self) -> Option<ResizeChange> {
        require(self.may_prune())?;
        let placed = BTreeSet::from_iter(self.resizing.rules.placed_apart());
        let is_unused = |it: &Prefix| {
            !placed.contains(it) && !covers_library(it) && self.slots.is_redundant(it)
        };
        let unused = Vec::from_iter(self.slots.families().filter(is_unused));
        (!unused.is_empty()).then_some(ResizeChange::Prune(unused))
    }

    /// Applies a change that was made for that version of [`Resizing`]. A late or repeated one has no effect.
    pub(crate) fn apply_resize(
        &mut self,
        version: u64,
        change: &ResizeChange,
    ) -> Result<bool, Rejected> {
        if version != self.resizing.version {
            return Ok(false);
        }
        let mut changed = self.clone();
        changed
            .change_resize(change)
            .ok_or(Rejected::InvalidResize)?;
        changed.resizing.version = self.epoch + 1;
        *self = changed;
        Ok(true)
    }

    /// `None` if the change does not fit the map, which is then partly changed.
    fn change_resize(&mut self, change: &ResizeChange) -> Option<()> {
        if let ResizeChange::Start {
            shards,
            moves,
            rules,
        } = change
        {
            return self.start_resize(*shards, moves, rules);
        }
        if let ResizeChange::Prune(families) = change {
            self.slots = self.slots.pruned(families);
            return require(self.may_prune());
        }
        let is_surveying = self.is_surveying();
        let mut resize = self.resizing.current.take()?;
        let is_idle = resize.task.is_none();
        match change {
            ResizeChange::AddShards(all) if is_idle => {
                for voters in all {
                    self.create_shard(ShardId(self.shards), voters)?;
                    self.shards += 1;
                }
                resize.is_equipped = false;
                self.resizing.routed_at = self.epoch + 1;
            }
            ResizeChange::Begin(work) if is_idle => self.begin_task(&mut resize, *work)?,
            ResizeChange::Fail(reason) if !is_idle => resize.failure.clone_from(reason),
            ResizeChange::End => {
                resize.failure.clear();
                match resize.task.take()?.work {
                    Work::Survey => return None,
                    Work::Assign => {}
                    Work::Equip => resize.is_equipped = true,
                    Work::Retire { .. } => resize.is_retired = true,
                    Work::Move(moved) => {
                        let keys = std::mem::take(&mut resize.moving_keys);
                        self.slots = self.slots.with_owner_of(moved.range(), &keys, moved.to);
                        self.resizing.routed_at = self.epoch + 1;
                    }
                }
            }
            ResizeChange::RemoveShards { keep, reached } if is_idle => {
                let retired = resize.is_retired.then_some(resize.shards);
                self.remove_shards(*keep, retired, *reached)?;
            }
            ResizeChange::Reconcile { found, moves } if is_surveying => {
                self.reconcile(&mut resize, found, moves)?;
            }
            ResizeChange::Recreate {
                shard,
                voters,
                reached,
            } if is_surveying => self.recreate(*shard, voters, *reached)?,
            ResizeChange::Finish if is_idle => {
                return require(resize.remaining.is_empty() && self.shards == resize.shards);
            }
            _ => return None,
        }
        self.resizing.current = Some(resize);
        Some(())
    }

    fn start_resize(&mut self, shards: u32, moves: &[SlotMove], rules: &Rules) -> Option<()> {
        require(self.format().has(Feature::Resize) && (1..=SHARDS_MAX).contains(&shards))?;
        require(self.format().has(Feature::Families) || *rules == Rules::default())?;
        require(!self.is_recovering())?;
        let (slots, mut families) = (self.future_slots(), self.families_under(rules));
        require(families.len().max(rules.iter().count()) <= FAMILIES_MAX)?;
        families.insert(Prefix::EMPTY);
        require(moves.iter().all(|it| families.contains(&it.family)))?;
        for family in families {
            let mut owners = layout::owners_in(&slots, &family);
            for it in moves.iter().filter(|it| it.family == family) {
                let slots = &mut owners[it.indexes()];
                require(it.from != it.to && slots.iter().all(|owner| *owner == it.from))?;
                slots.fill(it.to);
            }
            require(owners.iter().all(|owner| owner.0 < shards))?;
        }
        self.resizing.rules = rules.clone();
        let before = self.resizing.current.take();
        let moving = before.as_ref().and_then(Resize::moving);
        let all = || moves.iter().chain(&moving);
        self.resizing.current = Some(Resize {
            shards,
            slots: all()
                .map(SlotMove::whole_slots)
                .fold(0, u32::saturating_add),
            bytes: all().map(|it| it.bytes).fold(0, u64::saturating_add),
            remaining: moves.to_vec(),
            moving_keys: (before.as_ref()).map_or(KeyFilter::ALL, |it| it.moving_keys.clone()),
            // The next Equip undoes what a dropped Retire has done.
            task: moving.and(before).and_then(|before| before.task),
            is_equipped: false,
            is_retired: false,
            failure: String::new(),
        });
        Some(())
    }

    fn create_shard(&mut self, shard: ShardId, voters: &[NodeId]) -> Option<()> {
        let is_member = |node| {
            let entry = self.nodes.get(node);
            entry.is_some_and(|entry| entry.state == NodeState::Member)
        };
        let distinct = voters.iter().collect::<BTreeSet<_>>().len();
        require(shard.0 < SHARDS_MAX && voters.iter().all(is_member))?;
        require(distinct > 0 && distinct == voters.len())?;
        let added = AddedShard {
            first_replica: ReplicaId(self.next_replica),
            voters: voters.to_vec(),
            term: self.resizing.floor.0 + 1,
            index: self.resizing.floor.1 + 1,
            is_unused: true,
        };
        let role = Role::Voter;
        let placed = voters
            .iter()
            .map(|&node| (self.allocate_id(), Placement { node, role }))
            .collect();
        self.placements.insert(shard, placed);
        self.resizing.added.insert(shard, added);
        Some(())
    }

    fn begin_task(&mut self, resize: &mut Resize, work: Work) -> Option<()> {
        match work {
            Work::Survey | Work::Assign => return None,
            Work::Equip => self.use_added_shards(),
            Work::Move(part) => {
                let whole = resize.remaining.first_mut()?;
                require(resize.is_equipped && part.to.0 < self.shards && part.last <= whole.last)?;
                require((part.first, part.from, part.to) == (whole.first, whole.from, whole.to))?;
                require(part.family == whole.family)?;
                let rules = &self.resizing.rules;
                resize.moving_keys = KeyFilter::new(part.family, self.families_under(rules));
                if part.last == whole.last {
                    resize.remaining.remove(0);
                } else {
                    whole.first = Slot::new(part.last.number() + 1);
                    whole.bytes = whole.bytes.saturating_sub(part.bytes);
                    // A family's requests span shards until all of it has moved.
                    if rules.group_of(&part.family).is_none() {
                        resize.remaining.rotate_left(1);
                    }
                }
            }
            Work::Retire { keep } => require(keep == resize.shards && resize.remaining.is_empty())?,
        }
        resize.task = Some(self.task(work));
        Some(())
    }

    /// The task that begins with the next change.
    fn task(&self, work: Work) -> Task {
        let number = Recoveries::fence(self.resizing.recovery.count).saturating_add(self.epoch + 1);
        Task {
            number,
            shards: self.shards,
            work,
        }
    }

    fn use_added_shards(&mut self) {
        for added in self.resizing.added.values_mut() {
            added.is_unused = false;
        }
    }

    /// The shards from `retired` on have consented.
    fn remove_shards(
        &mut self,
        keep: u32,
        retired: Option<u32>,
        reached: (u64, u64),
    ) -> Option<()> {
        require((1..self.shards).contains(&keep))?;
        require(self.slots.shards() <= keep)?;
        for shard in (keep..self.shards).map(ShardId) {
            let added = self.resizing.added.remove(&shard);
            let is_unused = added.is_some_and(|added| added.is_unused);
            require(is_unused || retired.is_some_and(|first| first <= shard.0))?;
            self.placements.remove(&shard);
        }
        self.shards = keep;
        self.raise_floor(reached)
    }

    fn raise_floor(&mut self, reached: (u64, u64)) -> Option<()> {
        let above = |reached: u64, floor: u64, margin: u64| {
            (reached.max(floor) / margin + 2).checked_mul(margin)
        };
        let (term, index) = self.resizing.floor;
        self.resizing.floor = (
            above(reached.0, term, TERM_MARGIN)?,
            above(reached.1, index, INDEX_MARGIN)?,
        );
        Some(())
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
