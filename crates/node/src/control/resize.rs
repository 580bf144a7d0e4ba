//! Drives a resize on the leader of shard 0: proposes its steps ([`ClusterMap::next_resize_step`]), and has its tasks run.
//!
//! All durable state of a resize is in the map, so any leader of shard 0 continues where the last one stopped.

mod libraries;
mod request;
mod spanning;

use std::time::Duration;

use base::{Reconciled, ShardId};
use cluster_map::{
    Change, Choice, ClusterMap, Next, NodeState, Observed, PlanConfig, Resize, ResizeChange,
    RuleChange, Rules, Task, Wait, Work, Workload,
};

use super::orders::{Orders, Purpose};
use super::output::Output;
use super::view::View;

pub(super) use request::list_families;

/// The most bytes of a failure reason in the map.
const REASON_BYTES: usize = 512;

/// The outcome of a resize task, or why it has failed. Only `Work::Survey`, which finds the owner of each slot after a recovery, returns
/// a value.
pub type TaskOutcome = Result<Option<Reconciled>, String>;

#[derive(Debug, Default)]
pub(super) struct Resizer {
    /// An operator's request that is not in the map yet.
    request: Option<Request>,
    /// The number and the outcome of the last task that ran on this node.
    outcome: Option<(u64, TaskOutcome)>,
    /// The resize version for which the last step was proposed, and the time of that proposal.
    proposed: Option<(u64, Duration)>,
    /// Whether any new status may enable the next step.
    awaits_statuses: bool,
    /// Whether a request or the outcome of a task has arrived since the balancer's last round.
    is_due: bool,
    spanning: spanning::Spanning,
    libraries: libraries::Libraries,
}

/// The target of an operator's request.
#[derive(Debug)]
pub(super) enum Goal {
    Shards(u32),
    Rules(RuleChange),
}

impl Goal {
    /// Whether the map has accepted this goal: it has the goal's number of shards as its target, and the `chosen` rules of key families.
    /// The number alone is not enough, because a resize may change only the rules.
    fn is_accepted(&self, map: &ClusterMap, chosen: &Rules) -> bool {
        let has_target = match self {
            Goal::Shards(shards) => map.resize().is_some_and(|it| it.shards == *shards),
            Goal::Rules(_) => true,
        };
        has_target && *chosen == map.resizing.rules
    }

    /// The number of shards and the rules that this goal leads to.
    fn choose(&self, map: &ClusterMap, workload: &Workload) -> (u32, Choice) {
        let present = &map.resizing.rules;
        let (shards, rules) = match *self {
            Goal::Rules(ref change) => (target_of(map), present.changed(change)),
            Goal::Shards(shards) if shards > 1 => {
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
    /// The term of shard 0 in which this node accepted the request.
    term: Option<u64>,
}

impl Request {
    /// Whether the request has expired or is in the map. It also ends with the term of shard 0: another leader may since have carried
    /// out this request and later ones, which repeating it would undo.
    fn is_over(&self, now: Duration, term: Option<u64>, map: &ClusterMap) -> bool {
        now >= self.until
            || term != self.term
            || (self.goal).is_accepted(map, &self.goal.choose(map, &self.workload).1.rules)
    }
}

impl Resizer {
    /// The task that this node is to run.
    pub(super) fn task(&self, view: &View) -> Option<Task> {
        let task = view.map()?.resize()?.task?;
        let is_done = matches!(self.outcome, Some((number, Ok(_))) if number == task.number);
        (view.leads_meta() && !is_done).then_some(task)
    }

    /// Whether [`Self::advance`] may have work to do.
    pub(super) fn is_resizing(&self, view: &View) -> bool {
        self.request.is_some()
            || self.awaits_statuses
            || view.map().is_some_and(|map| map.resize().is_some())
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    pub(super) fn clear_due(&mut self) {
        self.is_due = false;
    }

    pub(super) fn awaits_statuses(&self) -> bool {
        self.awaits_statuses
    }

    pub(super) fn task_done(&mut self, number: u64, outcome: TaskOutcome) {
        self.outcome = Some((number, outcome));
        self.is_due = true;
    }

    /// Proposes the next step, if there is one. The caller must lead shard 0 and have the current map.
    pub(super) fn advance(
        &mut self,
        view: &View,
        orders: &mut Orders,
        observed: &Observed,
        config: &PlanConfig,
        out: &mut Output,
    ) {
        let Some(map) = view.map() else { return };
        let (version, now) = (map.resizing.version, view.now());
        let term = view.meta_term();
        self.request.take_if(|it| it.is_over(now, term, map));
        self.awaits_statuses = false;
        // Wait for the step already proposed for this version of the resize: only the first such step can take effect.
        let is_pending = |(of, at)| of == version && now < at + super::SECOND;
        if self.proposed.is_some_and(is_pending) {
            return;
        }
        let Some(change) = self.next_step(view, map, observed, config) else {
            self.awaits_statuses = map.resize().is_some_and(|it| it.task.is_none());
            return;
        };
        let text = match &change {
            ResizeChange::Start { shards, .. } => Some(format!("resizing to {shards} shards")),
            ResizeChange::Fail(reason) => Some(format!("the resize is waiting: {reason}")),
            ResizeChange::Finish => Some(format!("resized to {} shards", map.shards)),
            _ => None,
        };
        self.proposed = Some((version, now));
        let change = Change::Resize { version, change };
        if orders.propose(view, change, Purpose::Plan, out)
            && let Some(text) = text
        {
            out.info(text);
        }
    }

    fn next_step(
        &self,
        view: &View,
        map: &ClusterMap,
        observed: &Observed,
        config: &PlanConfig,
    ) -> Option<ResizeChange> {
        if let Some(request) = self.request.as_ref().filter(|_| !map.is_recovering()) {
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
                if !have_all_routes(view, map) =>
            {
                None
            }
            Next::Change(change) => Some(change),
            Next::Remove(keep) => {
                let reached = reached_from(view, keep);
                Some(ResizeChange::RemoveShards { keep, reached })
            }
            Next::Run => match self.outcome.as_ref()? {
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

    pub(super) fn report_spanning(&self, view: &View, map: &ClusterMap) -> Vec<status::Spanning> {
        self.spanning.report(&map.resizing.rules, view.now())
    }
}

/// The highest term and log index that the shards with the number `shard` or higher are known to have reached.
pub(super) fn reached_from(view: &View, shard: u32) -> (u64, u64) {
    let replicas = view.replicas().filter(|(_, it)| it.shard.0 >= shard);
    replicas.fold((0, 0), |(term, index), (_, it)| {
        (it.term.max(term), it.last.max(index))
    })
}

/// Whether all live nodes know the present shards and their slots.
fn have_all_routes(view: &View, map: &ClusterMap) -> bool {
    let mut others = view.statuses().filter(|(node, _)| *node != view.node());
    others.all(|(node, it)| it.epoch >= map.resizing.routed_at || !map.nodes.contains_key(&node))
}

/// The progress of the resize, if there is one.
pub(super) fn report(view: &View, observed: &Observed, map: &ClusterMap) -> Option<status::Resize> {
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
        waiting: why_resize_waits(view, observed, map, resize),
    })
}

fn why_resize_waits(
    view: &View,
    observed: &Observed,
    map: &ClusterMap,
    resize: &Resize,
) -> Option<String> {
    let config = PlanConfig::new(view.config().down_after);
    let wait = match map.next_resize_step(observed, &config)? {
        _ if !observed.shards.contains_key(&super::META) => Some(Wait::NoLeader(super::META)),
        Next::Wait(wait) => Some(wait),
        Next::Run if !resize.failure.is_empty() => map.obstacle(resize.task?.work, observed),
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

/// Suggests one shard per node, if there are too few replicas for every live member to have one.
pub(super) fn suggested_shards(view: &View, map: &ClusterMap) -> Option<usize> {
    let nodes = map.nodes.iter();
    let members = nodes.filter(|(node, it)| it.state == NodeState::Member && view.is_up(**node));
    let members = members.count();
    // With a replication factor of 2, the second copy is a learner, not a voter, but it occupies a node too.
    let copies = members.min(map.replicas as usize);
    let has_idle = copies * (map.shards as usize) < members;
    (has_idle && map.resize().is_none()).then_some(members)
}

#[cfg(test)]
mod tests {
    use base::{ClusterId, Incarnation, Lineage, NodeId};

    use super::*;

    fn resizing_to(shards: u32) -> ClusterMap {
        let founder = cluster_map::Founder {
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
