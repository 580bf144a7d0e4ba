//! Keeps a node from serving an old copy of its data directory (ADR 60).
//!
//! If a shard has several voters, a replica with an old log cannot win an election against the others. But a sole voter needs no other
//! vote. So its node starts no shard until every other member has reported its log positions, or has been unreachable for a *grace
//! period* (`View::election_grace`, four election timeouts plus the interval between statuses). The node keeps comparing afterwards, for
//! the members that were down. It stops, and is [barred](Output::bar) from restarting on this data, if:
//! - another replica has committed an entry that the sole voter's log lacks;
//! - this node is the sole voter of shard 0, and another node has a newer cluster map;
//! - a member refuses the node, having seen a later start of its directory. This applies to any node, with or without sole voters.

use std::collections::BTreeMap;
use std::time::Duration;

use base::layout::List;
use base::{NodeId, ReplicaId, ShardId, layout};
use cluster_map::{ClusterMap, NodeStatus};
use shard::{Shard, SoleLog};

use super::META;
use super::action::Action;
use super::message::Message;
use super::output::Output;
use super::view::View;

/// A member that is connected gets this many grace periods to report.
const CONNECTED_GRACES: u32 = 10;

pub(super) const WAITING: &str = "this node is the only voter of a shard, and waits for the other nodes to confirm that its data is current";

/// The part of a node's status that this check needs. A node sends it instead of a status while its shards wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Positions {
    pub(super) epoch: u64,
    /// The positions of all replicas that are not quarantined.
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
    /// The local replicas that were sole voters at the start. Those that may have lost unsynced entries in a crash are left out, because
    /// a missing entry does not prove an old copy there.
    logs: BTreeMap<ShardId, (ReplicaId, SoleLog)>,
    wait: Option<Wait>,
}

/// The state while the shards wait. Control changes nothing meanwhile, because its orders would be lost.
#[derive(Debug)]
struct Wait {
    /// The time of the first input, which follows the loading of the data.
    since: Option<Duration>,
    own: Positions,
    /// The newest map that any node has sent. It is used only for the comparison, and is not adopted.
    map: ClusterMap,
    reports: BTreeMap<NodeId, Positions>,
    /// The peers' statuses, which are evaluated when the shards start.
    statuses: BTreeMap<NodeId, NodeStatus>,
}

impl CopyCheck {
    /// The first shard in which `theirs` has committed entries that the sole voter here lacks.
    fn lost_shard(&self, theirs: &Positions, map: &ClusterMap) -> Option<ShardId> {
        let has_lost = |it: &&Position| {
            let Some((own, log)) = self.logs.get(&it.shard) else {
                return false;
            };
            // Compare only replicas of the same log: a resize can remove a shard and add it again with a new log. That never happens to
            // shard 0, so a replica of it that is newer than the map counts too.
            let is_placed = map.placements_of(it.shard).any(|(id, _)| id == it.replica);
            let is_newer = it.shard == META && it.replica.0 >= map.next_replica;
            let starts = || log.term_starts.entries();
            // The sole voter began a new term at this start. While the shards wait, it has not sent that term's first entry to anyone.
            // So a replica that has committed that index has an entry that the local log lacks.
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

    /// Begins the check with the replicas that were recovered at startup. Returns whether they may run now. Otherwise
    /// [`Action::StartShards`] follows, unless the node stops.
    pub(super) fn start<'s>(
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

    /// Like [`Self::start`], given the logs of the sole voters and the positions of all replicas.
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
        *self = CopyCheck { logs, wait };
        !waits
    }

    /// Whether the shards wait for the reports of other nodes.
    pub(super) fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    pub(super) fn send_positions(&self, to: NodeId, out: &mut Output) {
        if let Some(wait) = &self.wait {
            out.send(to, &Message::Positions(wait.own.clone()));
            // Send the map too. A node that has lost its map reports nothing until it gets one, and the leader of shard 0, which would
            // normally send it, may be the replica that is waiting here.
            out.send(to, &Message::Map(wait.map.clone()));
        }
    }

    /// Handles a member's message while the shards wait. Other kinds of message are dropped, since their senders repeat them.
    pub(super) fn on_message(
        &mut self,
        view: &View,
        from: NodeId,
        message: Message,
        out: &mut Output,
    ) {
        let Some(wait) = &mut self.wait else {
            return;
        };
        match message {
            Message::Positions(theirs) => {
                wait.reports.insert(from, theirs.clone());
                answer_positions(view, from, &theirs, out);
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
        let Some(wait) = &self.wait else {
            return;
        };
        let lost = (wait.reports.iter())
            .find_map(|(node, it)| Some((*node, self.lost_shard(it, &wait.map)?)));
        if let Some((node, shard)) = lost {
            bar_for_loss(view, node, shard, out);
        }
    }

    /// Starts the shards if no further report is expected, and then returns the statuses that arrived during the wait.
    pub(super) fn end_wait(
        &mut self,
        view: &View,
        out: &mut Output,
    ) -> Option<BTreeMap<NodeId, NodeStatus>> {
        let (now, grace, this) = (view.now(), view.election_grace(), view.node());
        let wait = self.wait.as_mut()?;
        let waited = now.saturating_sub(*wait.since.get_or_insert(now));
        let is_awaited = |node: &NodeId| match wait.reports.get(node) {
            Some(report) => report.epoch > wait.map.epoch && waited < grace,
            // A member that has yet to finish its join has no data, and reports nothing.
            None if view.peers().is_alive(*node) => {
                view.peers().is_of_cluster(*node, view.cluster())
                    && waited < CONNECTED_GRACES * grace
            }
            None => *node != this && waited < grace,
        };
        if wait.map.nodes.keys().any(is_awaited) {
            return None;
        }
        let silent = (wait.map.nodes.iter())
            .filter(|(node, _)| **node != this && !wait.reports.contains_key(node));
        let silent = Vec::from_iter(silent.map(|(_, entry)| entry.name.as_str())).join(", ");
        let statuses = std::mem::take(&mut wait.statuses);
        self.wait = None;
        if !silent.is_empty() {
            let text = format!(
                "serving without comparing this node's data with {silent}, which did not answer"
            );
            out.info(text);
        }
        out.push(Action::StartShards);
        Some(statuses)
    }

    /// Compares a member's status with the local sole voters. Returns `false` if this node has to stop.
    pub(super) fn passes(
        &self,
        view: &View,
        from: NodeId,
        status: &NodeStatus,
        out: &mut Output,
    ) -> bool {
        let map = view.map().filter(|_| !self.logs.is_empty());
        let lost = map.and_then(|map| self.lost_shard(&Positions::of(status), map));
        if let Some(shard) = lost {
            bar_for_loss(view, from, shard, out);
        }
        lost.is_none()
    }
}

/// Answers a node whose shards wait with the newest map, which it needs to know the replicas of its shards.
pub(super) fn answer_positions(view: &View, from: NodeId, theirs: &Positions, out: &mut Output) {
    if let Some(map) = view.map().filter(|map| map.epoch > theirs.epoch) {
        out.send(from, &Message::Map(map.clone()));
    }
}

fn bar_for_loss(view: &View, node: NodeId, shard: ShardId, out: &mut Output) {
    let (title, shard) = (view.title(node), shard.0);
    let evidence = format!("{title} has writes of shard {shard} that this node has lost");
    bar_as_copy(&evidence, out);
}

/// Stops this node, which runs on an old copy of its data directory.
pub(super) fn bar_as_copy(evidence: &str, out: &mut Output) {
    let why = format!(
        "this node's data directory is an old copy: {evidence}. Move that directory aside. If the other nodes have no quorum \
         without this one, run `piccolo recover` on one of them. Then start this node with one of them in discovery.hosts. \
         Keep the directory: `piccolo import` reads any writes that only it has"
    );
    out.bar(why);
}
