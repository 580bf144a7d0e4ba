//! Keeps a node from serving an old copy of its data directory (ADR 60).
//!
//! Among several voters, an election protects the shard from one old copy. A sole voter asks nobody. So its node starts no shard until every
//! other member has reported how far its replicas are, or has been unreachable for an election's grace period. It goes on comparing
//! afterwards, for the members that were down. The node is [barred](Control::bar) if:
//! - another replica has committed an entry that the sole voter's log lacks;
//! - another node has a newer map than the sole voter of shard 0;
//! - a member refuses it, because it has seen a later start of the directory. That holds for any node, with or without sole voters.

use std::collections::BTreeMap;
use std::time::Duration;

use base::layout::List;
use base::{NodeId, ReplicaId, ShardId, layout};
use meta::{ClusterMap, NodeStatus};
use shard::{Shard, SoleLog};

use super::action::Action;
use super::input::ControlInput;
use super::message::Message;
use super::{Control, META};

/// A member that is connected gets this many grace periods to report.
const CONNECTED_GRACES: u32 = 10;

const WAITING: &str = "this node is the only voter of a shard, and waits for the other nodes to confirm that its data is current";

/// How far a node is: what matters here of its status. A node sends it in place of one while its shards wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Positions {
    pub(super) epoch: u64,
    /// Without the quarantined ones.
    pub(super) replicas: Vec<Position>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) shard: ShardId,
    pub(super) replica: ReplicaId,
    pub(super) term: u64,
    pub(super) commit: u64,
    pub(super) forked: bool,
}

layout!(Positions {
    epoch,
    replicas: List
});
layout!(Position {
    shard,
    replica,
    term,
    commit,
    forked
});

impl Positions {
    fn of(status: &NodeStatus) -> Positions {
        let sound = status.replicas.iter().filter(|it| !it.quarantined);
        let replicas = sound.map(|it| Position {
            shard: it.shard,
            replica: it.replica,
            term: it.term,
            commit: it.commit,
            forked: it.forked,
        });
        Positions {
            epoch: status.epoch,
            replicas: replicas.collect(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct CopyCheck {
    /// The replicas that were sole voters at the start, and that never lose committed entries.
    logs: BTreeMap<ShardId, (ReplicaId, SoleLog)>,
    wait: Option<Wait>,
}

/// While the shards wait. Control meanwhile changes nothing, because its orders would be lost.
#[derive(Debug)]
struct Wait {
    /// The time of the first input, which follows the loading of the data.
    since: Option<Duration>,
    own: Positions,
    /// The newest that any node has. It is not adopted.
    map: ClusterMap,
    reports: BTreeMap<NodeId, Positions>,
    /// To be evaluated when the shards start.
    statuses: BTreeMap<NodeId, NodeStatus>,
}

impl CopyCheck {
    /// The first shard in which `theirs` has committed entries that the sole voter here lacks.
    fn lost_shard(&self, theirs: &Positions, map: &ClusterMap) -> Option<ShardId> {
        let has_lost = |it: &&Position| {
            let Some((own, log)) = self.logs.get(&it.shard) else {
                return false;
            };
            // A resize can remove a shard and add it again with a new log, but never shard 0.
            let is_placed = map.placements_of(it.shard).any(|(id, _)| id == it.replica);
            let is_newer = it.shard == META && it.replica.0 >= map.next_replica;
            let starts = || log.term_starts.entries();
            // While the shards wait, the first entry of the new term is only here.
            let unsent = starts().last().filter(|_| self.wait.is_some());
            (is_placed && map.is_current(it.shard, *own) || is_newer)
                && (it.forked
                    || starts().any(|(index, term)| index <= it.commit && term > it.term)
                    || unsent.is_some_and(|(index, _)| index <= it.commit))
        };
        let lost = theirs.replicas.iter().find(has_lost).map(|it| it.shard);
        lost.or_else(|| {
            let epoch = self.logs.get(&META)?.1.epoch?;
            (theirs.epoch > epoch.max(self.wait.as_ref()?.own.epoch)).then_some(META)
        })
    }
}

impl Control {
    /// Takes the replicas that a start has found. Returns whether they may run now; otherwise [`Action::StartShards`] follows, unless
    /// the node stops.
    pub(crate) fn check_copy<'s>(
        &mut self,
        replicas: impl Iterator<Item = &'s Shard> + Clone,
        map: &ClusterMap,
    ) -> bool {
        let logs =
            (replicas.clone()).filter_map(|it| Some((it.id(), (it.replica(), it.sole_log()?))));
        let positions = replicas
            .filter(|it| !it.is_quarantined())
            .map(|it| Position {
                shard: it.id(),
                replica: it.replica(),
                term: it.term(),
                commit: it.committed(),
                forked: it.has_forked(),
            });
        self.await_reports(logs.collect(), positions.collect(), map)
    }

    /// See [`Control::check_copy`].
    pub(super) fn await_reports(
        &mut self,
        mut logs: BTreeMap<ShardId, (ReplicaId, SoleLog)>,
        replicas: Vec<Position>,
        map: &ClusterMap,
    ) -> bool {
        let waits = !logs.is_empty() && map.nodes.len() > 1;
        logs.retain(|_, (_, log)| !log.is_lossy);
        let epoch = map.epoch;
        let wait = waits.then(|| Wait {
            since: None,
            own: Positions { epoch, replicas },
            map: map.clone(),
            reports: BTreeMap::new(),
            statuses: BTreeMap::new(),
        });
        self.copy_check = CopyCheck { logs, wait };
        !waits
    }

    /// Whether the shards wait for the reports of other nodes.
    pub(crate) fn awaits_reports(&self) -> bool {
        self.copy_check.wait.is_some()
    }

    /// Takes the place of the usual handling of an input while the shards wait.
    pub(super) fn handle_waiting(&mut self, input: ControlInput, actions: &mut Vec<Action>) {
        let now = self.now;
        match input {
            ControlInput::Greeted(info) => {
                let node = info.node;
                self.greeted(info, now, actions);
                self.send_positions(node, actions);
            }
            ControlInput::Lost(node) => self.peers.lost(node, now),
            ControlInput::Message { from, bytes } => self.heard(from, &bytes, now, actions),
            ControlInput::Tick => {
                self.tell_forming(WAITING.into(), actions);
                self.dial(actions);
            }
            ControlInput::PeerCluster { .. }
            | ControlInput::Hosts(_)
            | ControlInput::RefusedAsCopy(_)
            | ControlInput::Audited(..)
            | ControlInput::Admin { .. } => self.take_input(input, actions),
            _ => {}
        }
        self.end_wait(actions);
    }

    fn send_positions(&self, to: NodeId, actions: &mut Vec<Action>) {
        if let Some(wait) = &self.copy_check.wait {
            self.send(to, &Message::Positions(wait.own.clone()), actions);
            // A node that has lost its map reports nothing until it has one, and shard 0 may be waiting here.
            self.send(to, &Message::Map(wait.map.clone()), actions);
        }
    }

    /// A member's message while the shards wait. The others are repeated later.
    pub(super) fn hear_waiting(
        &mut self,
        from: NodeId,
        message: Message,
        actions: &mut Vec<Action>,
    ) {
        let Some(wait) = &mut self.copy_check.wait else {
            return;
        };
        match message {
            Message::Positions(theirs) => {
                wait.reports.insert(from, theirs.clone());
                self.answer_positions(from, &theirs, actions);
            }
            Message::Status(status) => {
                wait.reports.insert(from, Positions::of(&status));
                wait.statuses.insert(from, status);
            }
            Message::Map(map) if map.cluster == wait.map.cluster && map.epoch > wait.map.epoch => {
                wait.map = map;
            }
            _ => return,
        }
        let Some(wait) = &self.copy_check.wait else {
            return;
        };
        let lost = (wait.reports.iter())
            .find_map(|(node, it)| Some((*node, self.copy_check.lost_shard(it, &wait.map)?)));
        if let Some((node, shard)) = lost {
            self.bar_for_loss(node, shard, actions);
        }
    }

    /// The shards of that node wait. It needs the newest map to know which replicas are those of its shards.
    pub(super) fn answer_positions(
        &self,
        from: NodeId,
        theirs: &Positions,
        actions: &mut Vec<Action>,
    ) {
        if let Some(map) = self.map.as_ref().filter(|map| map.epoch > theirs.epoch) {
            self.send(from, &Message::Map(map.clone()), actions);
        }
    }

    /// Starts the shards if nothing more is to be expected.
    fn end_wait(&mut self, actions: &mut Vec<Action>) {
        let (now, grace, this) = (self.now, self.election_grace(), self.node());
        let Some(wait) = &mut self.copy_check.wait else {
            return;
        };
        let waited = now.saturating_sub(*wait.since.get_or_insert(now));
        let is_awaited = |node: &NodeId| match wait.reports.get(node) {
            Some(report) => report.epoch > wait.map.epoch && waited < grace,
            // A member that has yet to finish its join has no data, and reports nothing.
            None if self.peers.is_alive(*node) => {
                self.peers.is_of_cluster(*node, self.cluster) && waited < CONNECTED_GRACES * grace
            }
            None => *node != this && waited < grace,
        };
        if wait.map.nodes.keys().any(is_awaited) {
            return;
        }
        let silent = (wait.map.nodes.iter())
            .filter(|(node, _)| **node != this && !wait.reports.contains_key(node));
        let silent = Vec::from_iter(silent.map(|(_, entry)| entry.name.as_str())).join(", ");
        let statuses = std::mem::take(&mut wait.statuses);
        (self.copy_check.wait, self.forming) = (None, None);
        if !silent.is_empty() {
            let text = format!(
                "serving without comparing this node's data with {silent}, which did not answer"
            );
            self.log(false, text, actions);
        }
        actions.push(Action::StartShards);
        for (node, status) in statuses {
            self.hear_status(node, status, actions);
        }
    }

    /// Compares a member's status with the sole voters here. Returns whether this node may go on.
    pub(super) fn passes_copy_check(
        &self,
        from: NodeId,
        status: &NodeStatus,
        actions: &mut Vec<Action>,
    ) -> bool {
        let map = self
            .map
            .as_ref()
            .filter(|_| !self.copy_check.logs.is_empty());
        let lost = map.and_then(|map| self.copy_check.lost_shard(&Positions::of(status), map));
        if let Some(shard) = lost {
            self.bar_for_loss(from, shard, actions);
        }
        lost.is_none()
    }

    fn bar_for_loss(&self, node: NodeId, shard: ShardId, actions: &mut Vec<Action>) {
        let (title, shard) = (self.title(node), shard.0);
        let evidence = format!("{title} has writes of shard {shard} that this node has lost");
        self.bar_as_copy(&evidence, actions);
    }

    /// Stops this node, which runs on an old copy of its data directory.
    pub(super) fn bar_as_copy(&self, evidence: &str, actions: &mut Vec<Action>) {
        let why = format!(
            "this node's data directory is an old copy: {evidence}. Move that directory aside. If the other nodes have no quorum \
             without this one, run `piccolo recover` on one of them. Then start this node with one of them in discovery.hosts. \
             Keep the directory: `piccolo import` reads any writes that only it has"
        );
        self.bar(why, actions);
    }
}
