//! Drives a resize, where shard 0 is led: proposes its steps ([`ClusterMap::next_resize_step`]), and has its tasks run.
//!
//! All that must survive is in the map, so any leader of shard 0 continues where the last one stopped.

mod libraries;
mod request;
mod spanning;

use std::time::Duration;

use base::{Feature, Reconciled, ShardId};
use meta::{
    Change, Choice, ClusterMap, Next, NodeState, Observed, PlanConfig, Resize, ResizeChange,
    RuleChange, Rules, Task, Wait, Work, Workload,
};

pub(super) use request::list_families;

use super::Control;
use super::action::Action;
use super::balance::Purpose;

/// The most bytes of a reason in the map.
const REASON_BYTES: usize = 512;

/// The result of a task, which only a survey has, or why it has failed.
pub type TaskOutcome = Result<Option<Reconciled>, String>;

#[derive(Debug, Default)]
pub(super) struct Resizer {
    /// An operator's request that the map lacks so far.
    request: Option<Request>,
    /// The last task that ran here, by its number, and what came of it.
    outcome: Option<(u64, TaskOutcome)>,
    /// The last step that was proposed, by the version that it was made for, and when.
    proposed: Option<(u64, Duration)>,
    /// The next step may follow from any status.
    pub(super) awaits_statuses: bool,
    pub(super) spanning: spanning::Spanning,
    libraries: libraries::Libraries,
}

/// What an operator asks for.
#[derive(Debug)]
pub(super) enum Goal {
    Shards(u32),
    Rules(RuleChange),
}

impl Goal {
    /// Whether the map has all that it has chosen. A change of rules is a resize too, so the target alone does not show that.
    fn is_accepted(&self, map: &ClusterMap, chosen: &Rules) -> bool {
        let has_target = match self {
            Goal::Shards(shards) => map.resize().is_some_and(|it| it.shards == *shards),
            Goal::Rules(_) => true,
        };
        has_target && *chosen == map.resizing.rules
    }

    /// The number of shards and the rules that it leads to.
    fn choose(&self, map: &ClusterMap, workload: &Workload) -> (u32, Choice) {
        let present = &map.resizing.rules;
        let (shards, rules) = match *self {
            Goal::Rules(ref change) => (target_of(map), present.changed(change)),
            Goal::Shards(shards) if shards > 1 && map.format().has(Feature::Families) => {
                return (
                    shards,
                    present.observe(workload, &map.future_slots(), shards),
                );
            }
            Goal::Shards(shards) => (shards, present.clone()),
        };
        (
            shards,
            Choice {
                rules,
                ..Choice::default()
            },
        )
    }
}

/// The number of shards once the present resize, if any, has ended.
fn target_of(map: &ClusterMap) -> u32 {
    map.resize().map_or(map.shards, |resize| resize.shards)
}

#[derive(Debug)]
struct Request {
    goal: Goal,
    slot_bytes: Vec<u64>,
    workload: Workload,
    until: Duration,
    /// The term of shard 0 in which this node took it.
    term: Option<u64>,
}

impl Request {
    /// After a change of term, another leader may have run this request and later ones.
    fn is_over(&self, now: Duration, term: Option<u64>, map: &ClusterMap) -> bool {
        now >= self.until
            || term != self.term
            || (self.goal).is_accepted(map, &self.goal.choose(map, &self.workload).1.rules)
    }
}

impl Control {
    /// The task that this node is to run.
    pub fn resize_task(&self) -> Option<Task> {
        let task = self.map.as_ref()?.resize()?.task?;
        let is_done =
            matches!(self.resizer.outcome, Some((number, Ok(_))) if number == task.number);
        (self.leads_meta() && !is_done).then_some(task)
    }

    /// Whether [`Self::advance_resize`] has anything to look at.
    pub(super) fn is_resizing(&self) -> bool {
        self.resizer.request.is_some()
            || self.resizer.awaits_statuses
            || self.map.as_ref().is_some_and(|map| map.resize().is_some())
    }

    pub(super) fn task_done(&mut self, number: u64, outcome: TaskOutcome) {
        self.resizer.outcome = Some((number, outcome));
        self.balance_is_due = true;
    }

    /// Proposes the next step, if there is one. For the leader of shard 0, with a current map.
    pub(super) fn advance_resize(
        &mut self,
        observed: &Observed,
        config: &PlanConfig,
        actions: &mut Vec<Action>,
    ) {
        let Some(map) = &self.map else { return };
        let (version, now) = (map.resizing.version, self.now);
        let term = self.meta_term();
        self.resizer
            .request
            .take_if(|it| it.is_over(now, term, map));
        self.resizer.awaits_statuses = false;
        // Of several steps for one version, only the first would take effect.
        let is_pending = |(of, at)| of == version && now < at + super::SECOND;
        if self.resizer.proposed.is_some_and(is_pending) {
            return;
        }
        let Some(change) = self.resize_step(map, observed, config) else {
            self.resizer.awaits_statuses = map.resize().is_some_and(|it| it.task.is_none());
            return;
        };
        let text = match &change {
            ResizeChange::Start { shards, .. } => Some(format!("resizing to {shards} shards")),
            ResizeChange::Fail(reason) => Some(format!("the resize is waiting: {reason}")),
            ResizeChange::Finish => Some(format!("resized to {} shards", map.shards)),
            _ => None,
        };
        self.resizer.proposed = Some((version, now));
        let change = Change::Resize { version, change };
        if self.change(change, Purpose::Plan, now, actions)
            && let Some(text) = text
        {
            self.log(false, text, actions);
        }
    }

    fn resize_step(
        &self,
        map: &ClusterMap,
        observed: &Observed,
        config: &PlanConfig,
    ) -> Option<ResizeChange> {
        if let Some(request) = self
            .resizer
            .request
            .as_ref()
            .filter(|_| !map.is_recovering())
        {
            let (shards, Choice { rules, .. }) = request.goal.choose(map, &request.workload);
            let moves =
                (map.plan_layout(shards, &rules, &request.slot_bytes, &request.workload)).moves;
            return Some(ResizeChange::Start {
                shards,
                moves,
                rules,
            });
        }
        if let Some(change) = map.pruning() {
            return Some(change);
        }
        let resize = map.resize()?;
        match map.next_resize_step(observed, config)? {
            Next::Change(ResizeChange::Begin(Work::Equip | Work::Retire { .. }))
                if !self.have_all_routes(map) =>
            {
                None
            }
            Next::Change(change) => Some(change),
            Next::Remove(keep) => {
                let reached = self.reached_from(keep);
                Some(ResizeChange::RemoveShards { keep, reached })
            }
            Next::Run => match self.resizer.outcome.as_ref()? {
                (number, _) if *number != resize.task?.number => None,
                (_, Ok(Some(found))) => Some(map.reconciliation(found.clone())),
                (_, Ok(None)) => Some(ResizeChange::End),
                (_, Err(reason)) => {
                    let reason = &reason[..reason.floor_char_boundary(REASON_BYTES)];
                    (reason != resize.failure).then(|| ResizeChange::Fail(reason.to_owned()))
                }
            },
            Next::Wait(_) => None,
        }
    }

    /// The highest term and log index that the shards from this one on are known to have reached.
    pub(super) fn reached_from(&self, shard: u32) -> (u64, u64) {
        let replicas = self.replicas().filter(|(_, it)| it.shard.0 >= shard);
        replicas.fold((0, 0), |(term, index), (_, it)| {
            (it.term.max(term), it.last.max(index))
        })
    }

    /// Whether all live nodes know the present shards and their slots.
    fn have_all_routes(&self, map: &ClusterMap) -> bool {
        let mut others = self.statuses().filter(|(node, _)| *node != self.node());
        others
            .all(|(node, it)| it.epoch >= map.resizing.routed_at || !map.nodes.contains_key(&node))
    }

    /// The progress of the resize, if there is one.
    pub(super) fn report_resize(&self, map: &ClusterMap) -> Option<status::Resize> {
        let resize = map.resize()?;
        let (slots_moved, bytes_moved) = resize.progress();
        let step = match resize.remaining.is_empty() && resize.moving().is_none() {
            _ if map.is_recovering() => "recovering",
            _ if map.shards < resize.shards => "adding shards",
            _ if !resize.is_equipped => "preparing shards",
            false => "moving slots",
            true if map.shards > resize.shards => "removing shards",
            true => "finishing",
        };
        let left = resize.remaining.iter().copied().chain(resize.moving());
        Some(status::Resize {
            shards: resize.shards,
            slots: resize.slots,
            slots_moved,
            bytes: resize.bytes,
            bytes_moved,
            family_moves_left: left.filter(|it| !it.family.is_empty()).count() as u64,
            step: step.into(),
            waiting: self.why_resize_waits(map, resize),
        })
    }

    fn why_resize_waits(&self, map: &ClusterMap, resize: &Resize) -> Option<String> {
        let observed = self.observed(self.now);
        let config = PlanConfig::new(self.config.down_after);
        let wait = match map.next_resize_step(&observed, &config)? {
            _ if !observed.shards.contains_key(&super::META) => Some(Wait::NoLeader(super::META)),
            Next::Wait(wait) => Some(wait),
            Next::Run if !resize.failure.is_empty() => map.obstacle(resize.task?.work, &observed),
            _ => None,
        };
        let name = |node| map.nodes.get(&node).map_or("?", |entry| &entry.name);
        Some(match wait {
            Some(Wait::NoNodes) => "no node can take a new replica".to_owned(),
            Some(Wait::NoLeader(ShardId(shard))) => format!("shard {shard} has no leader"),
            Some(Wait::DiskFull(ShardId(shard), node)) => format!(
                "the disk of node {}, which holds shard {shard}, is nearly full",
                name(node)
            ),
            None if resize.failure.is_empty() => return None,
            None => resize.failure.clone(),
        })
    }

    /// One shard per node, if there are too few replicas for all live members to have one.
    pub(super) fn suggested_shards(&self, map: &ClusterMap) -> Option<usize> {
        let nodes = map.nodes.iter();
        let members =
            nodes.filter(|(node, it)| it.state == NodeState::Member && self.is_up(**node));
        let members = members.count();
        // A sole voter has a standby.
        let copies = members.min(map.replicas as usize);
        let has_idle = copies * (map.shards as usize) < members;
        (has_idle && map.resize().is_none() && map.format().has(Feature::Resize)).then_some(members)
    }
}

#[cfg(test)]
mod tests {
    use base::{ClusterId, Incarnation, Lineage, NodeId};

    use super::*;

    fn resizing_to(shards: u32) -> ClusterMap {
        let founder = meta::Founder {
            node: NodeId(1),
            incarnation: Incarnation(1),
            lineage: Lineage::default(),
            name: "n".into(),
            address: "a".into(),
            redis: "r".into(),
            version: "v".into(),
            formats: 3,
            zone: None,
        };
        let mut map = ClusterMap::founding(ClusterId(1), &[founder], 2, 1, 1);
        let (moves, rules) = (Vec::new(), Rules::default());
        let change = ResizeChange::Start {
            shards,
            moves,
            rules,
        };
        map.apply(&Change::Resize { version: 0, change }).unwrap();
        map
    }

    #[test]
    fn a_leader_that_returns_does_not_repeat_its_old_request() {
        let request = Request {
            goal: Goal::Shards(5),
            workload: Workload::default(),
            slot_bytes: Vec::new(),
            until: Duration::from_secs(15),
            term: Some(3),
        };
        let now = Duration::from_secs(4);
        assert!(!request.is_over(now, Some(3), &resizing_to(2)));
        assert!(request.is_over(now, Some(3), &resizing_to(5)));
        assert!(request.is_over(now, Some(5), &resizing_to(2)));
    }

    #[test]
    fn a_change_of_rules_does_not_stand_for_a_resize_that_chooses_others() {
        let (goal, mut map, mut workload) = (Goal::Shards(2), resizing_to(2), Workload::default());
        workload.sizes.add(base::Prefix::stem_of(b"rq:workers"), 1);
        let chosen = goal.choose(&map, &workload).1.rules;
        assert!(!goal.is_accepted(&map, &chosen));
        map.resizing.rules = chosen;
        assert!(goal.is_accepted(&map, &goal.choose(&map, &workload).1.rules));
    }
}
