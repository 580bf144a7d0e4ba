//! Records what happens in the cluster, and shares the [`History`] with the other nodes. Nothing is decided by it, and it needs no quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use base::layout::{Decoded, Layout, List};
use base::{NodeId, ReplicaId, ShardId, Timestamp};
use meta::{ClusterMap, NodeState, NodeStatus, ReplicaStatus, Role};

use super::history::{Digest, Event, History, Kind};
use super::message::Message;
use super::spread::send_to_all;
use super::{Action, AuditClass, Control, META, SECOND};

/// The time in which a member that is up connects, and in which all nodes notice that one is gone.
const GRACE: Duration = Duration::from_secs(10);
/// After a stall this long, a node gets as long again to reconnect before it blames its peers.
const STALL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Recorder {
    pub(super) history: History,
    /// The events that no other node can have observed, until they are sent.
    unsent: History,
    /// Whether each member was down at the last look.
    was_down: BTreeMap<NodeId, bool>,
    /// The time of that look, and the end of the wait after a [`STALL`].
    looked_at: Option<Duration>,
    reconnects_until: Duration,
    /// The number of digests sent, and when the next is due.
    exchanges: (usize, Duration),
    admin_commands: u64,
}

impl Recorder {
    /// For a fact that other nodes observe too.
    pub(super) fn observe(&mut self, time: Timestamp, event: Event) -> Event {
        let event = Event {
            order: self.history.next_order(time),
            time,
            ..event
        };
        self.history.merge(event.clone());
        event
    }

    /// For a fact that only this node knows.
    pub(super) fn announce(&mut self, time: Timestamp, event: Event) {
        let event = self.observe(time, event);
        self.unsent.merge(event);
    }
}

impl Control {
    /// Sends new events to all members, and once a second asks the next one for those that are missing here.
    pub(super) fn share_events(&mut self, actions: &mut Vec<Action>) {
        let Some(cluster) = self.cluster else { return };
        let looked_at = self.recorder.looked_at.replace(self.now);
        if looked_at.is_some_and(|at| at + STALL <= self.now) {
            self.recorder.reconnects_until = self.now + STALL;
        }
        if self.now >= self.recorder.reconnects_until {
            self.record_outages();
        }
        let peers = || self.peers.of_cluster(cluster).map(|(node, _)| node);
        // A node has no peers yet when it records its start, and may crash before one asks.
        if self.recorder.unsent.events().next().is_some() && peers().next().is_some() {
            let unsent = std::mem::take(&mut self.recorder.unsent);
            let unsent = unsent.events().cloned().collect();
            send_to_all(peers(), &Message::Events(unsent), actions);
        }
        let (count, due) = self.recorder.exchanges;
        if self.now >= due {
            self.recorder.exchanges = (count + 1, self.now + SECOND);
            // Each node begins with its successor, or all would ask the same one.
            let turn = count + peers().filter(|it| *it < self.node()).count();
            let peer = peers().nth(turn % peers().count().max(1));
            send_to_all(
                peer.into_iter(),
                &Message::EventDigest(self.recorder.history.digest()),
                actions,
            );
        }
    }

    pub(super) fn record_admin(&mut self, class: AuditClass, text: &str) {
        self.recorder.admin_commands += 1;
        let local = &self.config.local;
        let fact = [
            local.node.0,
            local.incarnation.0,
            self.recorder.admin_commands,
        ];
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
        self.recorder.announce(self.wall, event.of_node(local.node));
    }

    /// Records the members that have gone down or come back. A peer that loses one of several connections is lost and back within
    /// a tick, which is no outage.
    fn record_outages(&mut self) {
        let Some(map) = &self.map else { return };
        self.recorder
            .was_down
            .retain(|node, _| map.nodes.contains_key(node));
        for (&node, entry) in &map.nodes {
            let Some(dialled) = self.dialled.get(&node) else {
                continue;
            };
            let (is_down, lost_at) = (!self.is_up(node), self.lost_at(node));
            let may_connect = is_down && lost_at.is_none() && self.now < dialled.since + GRACE;
            // A removed node may stop before this one has the map without it.
            let has_left = entry.state == NodeState::Leaving
                && map.shard_ids().all(|it| map.placed_on(it, node).is_none());
            if may_connect || has_left {
                continue;
            }
            let was_down = self.recorder.was_down.insert(node, is_down);
            if was_down == Some(is_down) {
                continue;
            }
            let last = self.recorder.history.last_transition(node);
            let is_known = match is_down {
                true => self.current_outage(node).is_some(),
                false => last.map_or(was_down.is_none(), |it| !it.is_warning),
            };
            if is_known {
                continue;
            }
            let (name, own) = (&entry.name, &self.config.local.name);
            let text = match is_down {
                true if lost_at.is_none() => format!(
                    "{name} is down, and may have been for longer: {own} has not reached it since starting"
                ),
                true => format!(
                    "{name} is down, as seen from {own}{}",
                    self.lost_quorums(map, node)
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
                .unwrap_or_else(|| self.wall_at(if is_down { dialled.since } else { self.now }));
            self.recorder.observe(time, event);
        }
    }

    /// The end of the message about a node that is down: its shards that have no majority left.
    fn lost_quorums(&self, map: &ClusterMap, node: NodeId) -> String {
        let is_lost = |shard: &ShardId| {
            let voters = || {
                map.placements_of(*shard)
                    .filter(|(_, it)| it.role == Role::Voter)
            };
            let up = voters().filter(|(_, it)| self.is_up(it.node)).count();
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

    /// The recorded start of a node's outage, unless this node has been connected to it since.
    fn current_outage(&self, node: NodeId) -> Option<Timestamp> {
        let last = self
            .recorder
            .history
            .last_transition(node)
            .filter(|it| it.is_warning)?;
        self.lost_at(node)
            .is_none_or(|at| at.since(last.time) < GRACE)
            .then_some(last.time)
    }

    pub(super) fn down_since(&self, node: NodeId) -> Option<Timestamp> {
        self.current_outage(node)
            .into_iter()
            .chain(self.lost_at(node))
            .min()
            .filter(|_| !self.is_up(node))
    }

    fn lost_at(&self, node: NodeId) -> Option<Timestamp> {
        Some(self.wall_at(self.peers.lost_at(node)?))
    }

    fn wall_at(&self, monotonic: Duration) -> Timestamp {
        let ago = self.now.saturating_sub(monotonic).as_millis() as u64;
        Timestamp::from_millis(self.wall.millis().saturating_sub(ago))
    }

    /// Records how this node's status differs from its last one.
    pub(super) fn record_own_status(&mut self, status: &NodeStatus) {
        let (local, mut events) = (&self.config.local, Vec::new());
        let (name, node, time) = (&local.name, local.node, self.wall.millis());
        if self.own.is_none() {
            let text = format!("{name} started, version {}", local.version);
            events.push(Event::new(
                Kind::Node,
                ("start", &[node.0, local.incarnation.0]),
                &text,
            ));
        }
        if status.refuses_writes != self.own.as_ref().is_some_and(|it| it.refuses_writes) {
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
            let before = self.replica_on(node, now.shard, now.replica);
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
            self.recorder.announce(self.wall, event.of_node(node));
        }
    }

    /// Records how a new map differs from the last one. Other nodes than the leader may learn of a change much later.
    pub(super) fn record_map(&mut self, map: &ClusterMap) {
        let Some(before) = &self.map else { return };
        let events = match self.leads_meta() {
            true => changes(before, map),
            // `piccolo recover` removes nodes before any status names the new leader.
            false if self.quorum_of(META).is_none() => nodes_only_in(before, map, "left"),
            false => return,
        };
        for event in events {
            self.recorder.announce(self.wall, event);
        }
    }

    pub(super) fn merge_events(&mut self, events: Vec<Event>) {
        for event in events {
            self.recorder.history.merge(event);
        }
    }

    /// Takes back the result of [`Control::encode_events`].
    pub(crate) fn restore_events(&mut self, bytes: &[u8]) -> Decoded<()> {
        <List>::decode(bytes, "events").map(|events| self.merge_events(events))
    }

    /// The history with its digest, unless that is the stored one.
    pub(crate) fn encode_events(&self, stored: &Digest) -> Option<(Digest, Vec<u8>)> {
        let history = &self.recorder.history;
        (self.cluster.is_some() && history.digest() != *stored).then(|| {
            (
                history.digest(),
                <List>::encode(&history.events().cloned().collect::<Vec<_>>()),
            )
        })
    }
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
