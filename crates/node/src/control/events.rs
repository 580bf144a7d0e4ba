//! Records cluster events for operators, and gossips the [`History`] to the other nodes. No decision depends on it, and it needs no
//! quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use base::layout::{Decoded, Layout, List};
use base::{NodeId, ReplicaId, ShardId, Timestamp};
use cluster_map::{ClusterMap, NodeState, NodeStatus, ReplicaStatus, Role};

use super::history::{Digest, Event, History, Kind};
use super::message::Message;
use super::output::Output;
use super::view::View;
use super::{AuditClass, META, SECOND};

/// The time within which a running member is expected to connect to this node, and within which all nodes notice that a member is down.
const GRACE: Duration = Duration::from_secs(10);
/// After this node has stalled for this long, it allows the same time for reconnecting before it records peers as down.
const STALL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Recorder {
    history: History,
    /// The events that no other node can have observed, until they are sent.
    unsent: History,
    /// Whether each member was down at the last check.
    was_down: BTreeMap<NodeId, bool>,
    /// The time of the last call of `share`. A gap of [`STALL`] postpones outage events until `reconnects_until`.
    looked_at: Option<Duration>,
    reconnects_until: Duration,
    /// The number of digests sent, and when the next is due.
    exchanges: (usize, Duration),
    admin_commands: u64,
}

impl Recorder {
    /// Records an event that other nodes observe too, so it need not be sent.
    pub(super) fn observe(&mut self, view: &View, event: Event) {
        self.insert(view.wall(), event);
    }

    /// Records an event that only this node knows, and queues it for sending.
    pub(super) fn announce(&mut self, view: &View, event: Event) {
        let event = self.insert(view.wall(), event);
        self.unsent.merge(event);
    }

    fn insert(&mut self, time: Timestamp, event: Event) -> Event {
        let event = Event {
            order: self.history.next_order(time),
            time,
            ..event
        };
        self.history.merge(event.clone());
        event
    }

    /// Sends new events to all members. Once a second, also asks one member, in rotation, for the events that are missing here.
    pub(super) fn share(&mut self, view: &View, out: &mut Output) {
        let Some(cluster) = view.cluster() else {
            return;
        };
        let looked_at = self.looked_at.replace(view.now());
        if looked_at.is_some_and(|at| at + STALL <= view.now()) {
            self.reconnects_until = view.now() + STALL;
        }
        if view.now() >= self.reconnects_until {
            self.record_outages(view);
        }
        let peers = || view.peers().of_cluster(cluster).map(|(node, _)| node);
        // Keep the events until there is a peer: a node has none when it records its start, and may crash before any peer asks.
        if self.unsent.events().next().is_some() && peers().next().is_some() {
            let unsent = std::mem::take(&mut self.unsent);
            let unsent = unsent.events().cloned().collect();
            out.send_to_all(peers(), &Message::Events(unsent));
        }
        let (count, due) = self.exchanges;
        if view.now() >= due {
            self.exchanges = (count + 1, view.now() + SECOND);
            // Each node begins with its successor, so that the nodes do not all ask the same peer.
            let turn = count + peers().filter(|it| *it < view.node()).count();
            let peer = peers().nth(turn % peers().count().max(1));
            out.send_to_all(
                peer.into_iter(),
                &Message::EventDigest(self.history.digest()),
            );
        }
    }

    /// Sends a peer the events that it may lack, according to its digest.
    pub(super) fn answer_digest(&self, from: NodeId, digest: &Digest, out: &mut Output) {
        let events = self.history.beyond(digest);
        if !events.is_empty() {
            out.send(from, &Message::Events(events));
        }
    }

    pub(super) fn merge(&mut self, events: Vec<Event>) {
        for event in events {
            self.history.merge(event);
        }
    }

    /// The newest events, oldest first.
    pub(super) fn report(&self, count: usize) -> status::Events {
        self.history.report(count)
    }

    pub(super) fn record_admin(&mut self, view: &View, class: AuditClass, text: &str) {
        self.admin_commands += 1;
        let local = view.local();
        let fact = [local.node.0, local.incarnation.0, self.admin_commands];
        let kind = match class {
            AuditClass::Data => Kind::AdminData,
            AuditClass::Users => Kind::AdminUsers,
            AuditClass::Settings => Kind::AdminSettings,
            AuditClass::Cluster => Kind::AdminCluster,
            AuditClass::Other => Kind::Admin,
            AuditClass::Refused => Kind::AdminRefused,
        };
        let event = Event::new(
            kind,
            ("command", &fact),
            &format!("on {}, {text}", local.name),
        );
        self.announce(view, event.of_node(local.node));
    }

    /// Records the members that have gone down or come back. If one of several connections to a peer breaks, the peer is reported as
    /// lost and connected again within a tick; that is not recorded as an outage.
    fn record_outages(&mut self, view: &View) {
        let Some(map) = view.map() else { return };
        self.was_down.retain(|node, _| map.nodes.contains_key(node));
        for (&node, entry) in &map.nodes {
            let Some(dialled_since) = view.peers().dialled_since(node) else {
                continue;
            };
            let (is_down, lost_at) = (!view.is_up(node), lost_at(view, node));
            let may_connect = is_down && lost_at.is_none() && view.now() < dialled_since + GRACE;
            // A removed node may stop before this node has the map without it.
            let has_left = entry.state == NodeState::Leaving
                && map.shard_ids().all(|it| map.placed_on(it, node).is_none());
            if may_connect || has_left {
                continue;
            }
            let was_down = self.was_down.insert(node, is_down);
            if was_down == Some(is_down) {
                continue;
            }
            let last = self.history.last_transition(node);
            let is_known = match is_down {
                true => self.current_outage(view, node).is_some(),
                false => last.map_or(was_down.is_none(), |it| !it.is_warning),
            };
            if is_known {
                continue;
            }
            let (name, own) = (&entry.name, &view.local().name);
            let text = match is_down {
                true if lost_at.is_none() => format!(
                    "{name} is down, and may have been for longer: {own} has not reached it since starting"
                ),
                true => format!(
                    "{name} is down, as seen from {own}{}",
                    lost_quorums(view, map, node)
                ),
                false => format!("{name} is up again, as seen from {own}"),
            };
            let transition = last.map_or(1, |it| it.transition.saturating_add(1));
            let event = Event::new(
                Kind::Outage,
                ("down", &[node.0, transition, is_down.into()]),
                &text,
            );
            let event = Event {
                transition,
                ..event.of_node(node).warning(is_down)
            };
            let time = lost_at
                .unwrap_or_else(|| wall_at(view, if is_down { dialled_since } else { view.now() }));
            self.insert(time, event);
        }
    }

    /// The recorded start of a node's outage, unless this node has been connected to it since.
    fn current_outage(&self, view: &View, node: NodeId) -> Option<Timestamp> {
        let last = self
            .history
            .last_transition(node)
            .filter(|it| it.is_warning)?;
        lost_at(view, node)
            .is_none_or(|at| at.since(last.time) < GRACE)
            .then_some(last.time)
    }

    pub(super) fn down_since(&self, view: &View, node: NodeId) -> Option<Timestamp> {
        self.current_outage(view, node)
            .into_iter()
            .chain(lost_at(view, node))
            .min()
            .filter(|_| !view.is_up(node))
    }

    /// Records how this node's status differs from its last one.
    pub(super) fn record_own_status(&mut self, view: &View, status: &NodeStatus) {
        let (local, mut events) = (view.local(), Vec::new());
        let (name, node, time) = (&local.name, local.node, view.wall().millis());
        if view.own().is_none() {
            let text = format!("{name} started, version {}", local.version);
            events.push(Event::new(
                Kind::Node,
                ("start", &[node.0, local.incarnation.0]),
                &text,
            ));
        }
        if status.refuses_writes != view.own().is_some_and(|it| it.refuses_writes) {
            let text = match status.refuses_writes {
                true => format!("{name} rejects writes: its disk is full"),
                false => format!("{name} has free disk space again"),
            };
            events.push(
                Event::new(Kind::Node, ("disk", &[node.0, time]), &text)
                    .warning(status.refuses_writes),
            );
        }
        for now in &status.replicas {
            let (shard, replica, term) = (now.shard.0, now.replica.0, now.term);
            let before = view.replica_on(node, now.shard, now.replica);
            let is_new =
                |holds: &dyn Fn(&ReplicaStatus) -> bool| holds(now) && !before.is_some_and(holds);
            let mut add = |event: Event| events.push(event.of_shard(now.shard));
            if is_new(&|it| it.leads && it.term == term) {
                let text = format!("{name} was elected leader of shard {shard} in term {term}");
                add(Event::new(
                    Kind::Leader,
                    ("elected", &[replica, term]),
                    &text,
                ));
            }
            if is_new(&|it| it.quarantined && it.damage.is_none() || it.forked) {
                let text = format!(
                    "the replica of shard {shard} on {name} differs from the others and no longer serves"
                );
                add(Event::new(Kind::Mismatch, ("stopped", &[replica]), &text).warning(true));
            }
            if is_new(&|it| it.busy) {
                let text = format!(
                    "a script has kept shard {shard} busy for longer than busy-reply-threshold"
                );
                add(Event::new(Kind::Script, ("busy", &[replica, time]), &text).warning(true));
            }
        }
        for event in events {
            self.announce(view, event.of_node(node));
        }
    }

    /// Records how a new map differs from the last one. This is the job of the leader of shard 0, since other nodes may get a map much
    /// later.
    pub(super) fn record_map(&mut self, view: &View, map: &ClusterMap) {
        let Some(before) = view.map() else { return };
        let events = match view.leads_meta() {
            true => changes(before, map),
            // Also record removals while shard 0 has no quorum, because `piccolo recover` removes nodes before any status names the new
            // leader.
            false if view.quorum_of(META).is_none() => nodes_only_in(before, map, "left"),
            false => return,
        };
        for event in events {
            self.announce(view, event);
        }
    }

    /// Merges a stored history, as written by [`Self::encode`].
    pub(super) fn restore(&mut self, bytes: &[u8]) -> Decoded<()> {
        <List>::decode(bytes, "events").map(|events| self.merge(events))
    }

    /// The digest and the encoded history, or `None` if the stored history is current or this node has no cluster.
    pub(super) fn encode(&self, view: &View, stored: &Digest) -> Option<(Digest, Vec<u8>)> {
        let history = &self.history;
        (view.cluster().is_some() && history.digest() != *stored).then(|| {
            (
                history.digest(),
                <List>::encode(&history.events().cloned().collect::<Vec<_>>()),
            )
        })
    }
}

/// The suffix of an outage message, which lists the node's shards that have lost their majority.
fn lost_quorums(view: &View, map: &ClusterMap, node: NodeId) -> String {
    let is_lost = |shard: &ShardId| {
        let voters = || {
            map.placements_of(*shard)
                .filter(|(_, it)| it.role == Role::Voter)
        };
        let up = voters().filter(|(_, it)| view.is_up(it.node)).count();
        voters().any(|(_, it)| it.node == node) && 2 * up <= voters().count()
    };
    let lost: Vec<_> = map
        .serving_shards()
        .filter(is_lost)
        .map(|it| it.0.to_string())
        .collect();
    match lost.is_empty() {
        true => String::new(),
        false => format!("; shards without a quorum: {}", lost.join(", ")),
    }
}

fn lost_at(view: &View, node: NodeId) -> Option<Timestamp> {
    Some(wall_at(view, view.peers().lost_at(node)?))
}

fn wall_at(view: &View, monotonic: Duration) -> Timestamp {
    let ago = view.now().saturating_sub(monotonic).as_millis() as u64;
    Timestamp::from_millis(view.wall().millis().saturating_sub(ago))
}

fn nodes_only_in(map: &ClusterMap, other: &ClusterMap, verb: &str) -> Vec<Event> {
    let only = (map.nodes.iter()).filter(|(node, _)| !other.nodes.contains_key(node));
    only.map(|(node, entry)| {
        let text = format!("{} {verb} the cluster", entry.name);
        Event::new(Kind::Node, (verb, &[node.0]), &text).of_node(*node)
    })
    .collect()
}

fn changes(before: &ClusterMap, map: &ClusterMap) -> Vec<Event> {
    let mut events = nodes_only_in(map, before, "joined");
    if map.formats > before.formats {
        let text = format!(
            "all nodes are upgraded, and the cluster uses format {}",
            map.formats
        );
        events.push(Event::new(
            Kind::Node,
            ("format", &[map.formats.into()]),
            &text,
        ));
    }
    let target = |map: &ClusterMap| map.resize().map(|it| it.shards);
    if let Some(shards) = target(map).filter(|it| target(before) != Some(*it)) {
        let text = match shards == before.shards && target(before).is_none() {
            true if map.is_recovering() => {
                "checking the owners of the slots after a recovery".to_owned()
            }
            true => "moving keys between the shards".to_owned(),
            false => format!(
                "changing the number of shards from {} to {shards}",
                before.shards
            ),
        };
        events.push(Event::new(
            Kind::Resize,
            ("start", &[before.resizing.version]),
            &text,
        ));
    }
    if before.placements != map.placements {
        replica_changes(before, map, &mut events);
    }
    if target(before).is_some() && target(map).is_none() {
        let text = format!(
            "all keys have moved; the number of shards is {}",
            map.shards
        );
        events.push(Event::new(
            Kind::Resize,
            ("end", &[map.resizing.version]),
            &text,
        ));
    }
    events.extend(nodes_only_in(before, map, "left"));
    events
}

fn replica_changes(before: &ClusterMap, map: &ClusterMap, events: &mut Vec<Event>) {
    let role = |map: &ClusterMap, shard: ShardId, replica: ReplicaId| {
        Some(map.placements.get(&shard)?.get(&replica)?.role)
    };
    for (of, is_old) in [(map, false), (before, true)] {
        for shard in of.shard_ids() {
            for (replica, placed) in of.placements_of(shard) {
                let verb = match (role(before, shard, replica), role(map, shard, replica)) {
                    (_, None) => "no longer has a replica",
                    (old, new) if is_old || old == new => continue,
                    (_, Some(Role::Learner)) => "is receiving a replica",
                    (_, Some(Role::Voter)) => "became a voter",
                };
                let name = of.nodes.get(&placed.node).map_or("a node", |it| &it.name);
                let event = Event::new(
                    Kind::Replica,
                    (verb, &[replica.0]),
                    &format!("{name} {verb} of shard {}", shard.0),
                );
                events.push(event.of_node(placed.node).of_shard(shard));
            }
        }
    }
}
