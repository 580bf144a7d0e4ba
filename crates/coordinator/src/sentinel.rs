//! The decisions behind Sentinel discovery: which node is named as master, when `+switch-master` is published, and when a node
//! makes its clients rediscover (ADR 28).
//!
//! Every node accepts writes, so nodes need not agree: a wrong answer costs time, never data.

mod referrals;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use base::NodeId;
use engine::Reply;
use shard::Refusal;

use crate::announcement::Roles;
use crate::batch::Batch;
use crate::refusals;

pub use crate::announcement::{Announcement, Endpoints, Health, Transport};
pub use referrals::Referrals;

/// If the node to name as master is not the leader of shard 0, the switch is published only after this many election timeouts. An election
/// usually ends by then, so that clients see one switch per failover.
const SETTLE_ELECTIONS: u32 = 4;

/// A node's current observations of its cluster.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The node has loaded its data and is not stopping.
    pub is_running: bool,
    /// The node is too slow to serve. See [`node::Slowness::is_sick`].
    pub is_sick: bool,
    /// The node reaches a quorum of every shard. An ordinary election does not change this.
    pub has_quorum: bool,
    /// The leader of each shard, where known.
    pub leaders: Vec<Option<NodeId>>,
    /// This node and the nodes that it is connected to.
    pub reachable: BTreeSet<NodeId>,
    /// The number of nodes in the cluster map.
    pub members: usize,
}

/// One node's state for Sentinel discovery. Times are monotonic.
pub struct Discovery {
    own: NodeId,
    election: Duration,
    /// The reachable nodes, this one included.
    nodes: BTreeMap<NodeId, Announcement>,
    leader: Option<NodeId>,
    down_since: Option<Duration>,
    is_running: bool,
    reaches_majority: bool,
    /// The last published master, indexed by [`Transport`].
    published: [Published; 2],
}

#[derive(Default)]
struct Published {
    master: Option<Announcement>,
    outdated_since: Option<Duration>,
    /// The nodes that clients were given as master. Each stays here until its loss is published as a `+switch-master`, because Jedis leaves
    /// a node only on that event.
    named: BTreeMap<NodeId, Announcement>,
}

impl Discovery {
    /// Creates the state of a node that does not serve yet.
    pub fn new(
        node: NodeId,
        run_id: String,
        endpoints: Endpoints,
        election: Duration,
    ) -> Discovery {
        let own = Announcement {
            node,
            run_id,
            endpoints,
            was_named: false,
            health: Health::Down,
            roles: Roles::default(),
        };
        Discovery {
            own: node,
            election,
            nodes: [(node, own)].into(),
            leader: None,
            down_since: None,
            is_running: false,
            reaches_majority: false,
            published: Default::default(),
        }
    }

    /// This node's announcement.
    pub fn own(&self) -> &Announcement {
        &self.nodes[&self.own]
    }

    /// This node and the reachable ones that have announced themselves.
    pub fn nodes(&self) -> impl Iterator<Item = &Announcement> {
        self.nodes.values()
    }

    /// Records another node's announcement.
    pub fn receive(&mut self, announcement: Announcement) {
        if announcement.node != self.own {
            let (node, was_named) = (announcement.node, announcement.was_named);
            self.nodes.insert(node, announcement);
            if was_named {
                self.note_named(node);
            }
        }
    }

    /// Records that a client is being given `node` as the master. This must be recorded now, since that node may be lost before the next
    /// [`Discovery::take_switch`].
    pub fn note_named(&mut self, node: NodeId) {
        let Some(named) = self.nodes.get_mut(&node) else {
            return;
        };
        named.was_named = true;
        for transport in [Transport::Plain, Transport::Tls] {
            if named.serves(transport) {
                self.published[transport as usize]
                    .named
                    .insert(node, named.clone());
            }
        }
    }

    /// Sets what this node announces about its replicas: the term of each, and whether it leads. Nodes derive the topology that they show
    /// on the cluster port from these announcements.
    pub fn set_roles(&mut self, roles: Roles) {
        self.nodes
            .entry(self.own)
            .and_modify(|own| own.roles = roles);
    }

    /// Updates this node's health, and forgets unreachable nodes.
    pub fn observe(&mut self, now: Duration, seen: &Observation) {
        self.nodes
            .retain(|node, _| *node == self.own || seen.reachable.contains(node));
        self.leader = seen.leaders.first().copied().flatten();
        self.is_running = seen.is_running;
        self.reaches_majority = (1..2 * seen.reachable.len()).contains(&seen.members);
        let health = self.health(seen);
        self.nodes
            .entry(self.own)
            .and_modify(|own| own.health = health);
        self.down_since =
            (seen.is_running && health == Health::Down).then(|| self.down_since.unwrap_or(now));
    }

    fn health(&self, seen: &Observation) -> Health {
        let is_better =
            |other: &Announcement| other.node != self.own && other.health == Health::Serving;
        if !seen.is_running || seen.is_sick && self.nodes().any(is_better) {
            Health::Down
        } else if seen.has_quorum {
            Health::Serving
        } else if 2 * seen.reachable.len() > seen.members
            && seen.leaders.iter().any(Option::is_some)
            && !self.nodes().any(is_better)
        {
            Health::Partial
        } else {
            Health::Down
        }
    }

    /// `SENTINEL CKQUORUM`, in the words of Redis, which exporters parse. A failover needs a quorum of every shard.
    pub fn check_quorum(&self) -> Reply<'static> {
        let usable = self.nodes.len();
        if self.own().health == Health::Serving {
            return Reply::Status(format!(
                "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
            ));
        }
        Reply::error(format_args!(
            "NOQUORUM {usable} usable Sentinels. This node cannot reach a quorum of every shard"
        ))
    }

    /// Whether Sentinel clients should leave this node.
    pub fn is_cut_off(&self, now: Duration) -> bool {
        self.down_since
            .is_some_and(|since| now >= since + self.election)
    }

    /// Whether a lookup that finds no master should close the connection. Predis tries its next Sentinel only after such a close, and never
    /// comes back. So a node keeps the connection open during a short outage, and during one that affects most nodes.
    pub fn closes_on_failed_lookup(&self, now: Duration) -> bool {
        !self.is_running || self.is_cut_off(now) && !self.reaches_majority
    }

    /// If a client on `host` was recently told that this node is a replica, returns the master that this node should claim to follow.
    pub fn listed_under(
        &self,
        referrals: &Referrals,
        host: IpAddr,
        transport: Transport,
        now: Duration,
    ) -> Option<&Announcement> {
        self.master(transport)
            .filter(|it| it.node != self.own && referrals.expects_replica(host, now))
    }

    /// The node to name as master: among the healthiest, the leader of shard 0, else the last published master, else the lowest id.
    pub fn master(&self, transport: Transport) -> Option<&Announcement> {
        let last = self.published[transport as usize]
            .master
            .as_ref()
            .map(|master| master.node);
        self.nodes()
            .filter(|it| it.serves(transport))
            .max_by_key(|it| {
                (
                    it.health,
                    Some(it.node) == self.leader,
                    Some(it.node) == last,
                    Reverse(it.node),
                )
            })
    }

    /// The next `+switch-master` to publish, if any, as the old and the new master. There is one for each change of master, and one for the
    /// loss of any other node that was given to clients as master.
    pub fn take_switch(
        &mut self,
        now: Duration,
        transport: Transport,
    ) -> Option<[Announcement; 2]> {
        let master = self.master(transport).cloned();
        let published = &mut self.published[transport as usize];
        let serves = |node: &NodeId| self.nodes.get(node).is_some_and(|it| it.serves(transport));
        for it in (self.nodes.values()).filter(|it| it.was_named && it.serves(transport)) {
            published.named.entry(it.node).or_insert_with(|| it.clone());
        }
        let since = published.outdated_since.take().unwrap_or(now);
        let new = master?;
        if published
            .master
            .as_ref()
            .is_some_and(|old| old.endpoints == new.endpoints)
        {
            let (_, lost) = published
                .named
                .extract_if(.., |node, _| !serves(node))
                .next()?;
            return Some([lost, new]);
        }
        if Some(new.node) != self.leader && now < since + SETTLE_ELECTIONS * self.election {
            published.outdated_since = Some(since);
            return None;
        }
        let old = published.master.replace(new.clone())?;
        published.named.remove(&old.node);
        Some([old, new])
    }
}

/// Whether a node that is cut off from the cluster may close the connection instead of answering a batch that has no earlier commands in
/// its pipeline. That holds for a refused blocking command: an error would stop a Celery worker, while resending the command is safe, as it
/// had no effect.
pub fn may_go_unanswered(batch: &mut Batch) -> bool {
    batch.blocks().is_some()
        && (batch.refusal() == Some(Refusal::Unreachable)
            || batch
                .replies_mut()
                .first()
                .is_some_and(|reply| *reply == refusals::CUT_OFF))
}
