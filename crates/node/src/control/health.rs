//! Finds the nodes that are much slower than their peers. See ADR 50.
//!
//! Each node judges only itself (`monitor.rs`), and the others take its word. That needs neither its disk nor shard 0. Nodes exchange
//! their [`Health`] only while one of them has long delays or refuses writes for memory.

mod monitor;

use std::collections::BTreeMap;
use std::time::Duration;

use base::layout::{Optional, Plain, Record};
use base::{NodeId, layout};
use meta::{ClusterMap, NodeState, Resource, Role, SlowNodes, Slowness};

use super::history::{Event, Kind};
use super::message::Message;
use super::spread::send_to_all;
use super::{Action, Control, ShardOrder};
pub use monitor::Vitals;
use monitor::{Fellows, Monitor};

/// A record is repeated after so many slots, and an idle disk is probed as often.
const REPEAT_SLOTS: u32 = 10;
/// An older record is not compared with. A node sends its own for as long after the last reason.
const RECENT_SLOTS: u32 = 25;
/// An older one is forgotten.
const EXPIRY_SLOTS: u32 = 100;

/// What a node reports about its resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Health {
    /// By [`Resource`].
    pub(super) delays_us: [u64; 3],
    /// See [`Vitals::cpu_limit`].
    pub(super) cpu_limit: u32,
    /// Whether it wants the records of its peers.
    pub(super) asks: bool,
    pub(super) refuses_for_memory: bool,
    pub(super) slowness: Option<Slowness>,
}

layout!(Health { delays_us: [Plain; 3], cpu_limit, asks, refuses_for_memory, slowness: Record<Optional> });

impl Health {
    fn delay(&self, resource: Resource) -> Duration {
        Duration::from_micros(self.delays_us[resource as usize])
    }

    /// Whether peers must not go on comparing with the record `before`.
    fn outdates(&self, before: &Health, slot: Duration) -> bool {
        let has_grown = |it| self.delay(it) > 2 * before.delay(it) + slot / 4;
        let flags = |it: &Health| (it.slowness, it.asks, it.refuses_for_memory);
        flags(self) != flags(before) || Resource::ALL.into_iter().any(has_grown)
    }
}

/// The health of this node and of its peers.
#[derive(Debug)]
pub(super) struct Records {
    monitor: Monitor,
    own: Health,
    /// Each with the time of its arrival.
    peers: BTreeMap<NodeId, (Health, Duration)>,
    sent: Health,
    repeat_at: Duration,
    sends_until: Duration,
    probe_at: Duration,
    pub(super) slow: SlowNodes,
}

impl Records {
    pub(super) fn new(election: Duration, now: Duration) -> Records {
        Records {
            monitor: Monitor::new(election, now),
            own: Health::default(),
            peers: BTreeMap::new(),
            sent: Health::default(),
            repeat_at: now,
            sends_until: now,
            probe_at: now,
            slow: SlowNodes::new(),
        }
    }

    fn judge(&mut self, own: NodeId, map: &ClusterMap, now: Duration) {
        let age_max = self.monitor.slot * RECENT_SLOTS;
        let record = |node| {
            self.peers
                .get(&node)
                .filter(|it| now < it.1 + age_max)
                .map(|it| &it.0)
        };
        let mut shards: Vec<Fellows<'_>> = Vec::new();
        for placed in map.placements.values() {
            let voters = || {
                placed
                    .values()
                    .filter(|it| it.role == Role::Voter)
                    .map(|it| it.node)
            };
            if voters().any(|it| it == own) {
                shards.push(voters().filter(|it| *it != own).map(record).collect());
            }
        }
        if shards.is_empty() {
            shards.push(
                map.nodes
                    .keys()
                    .copied()
                    .filter(|it| *it != own)
                    .map(record)
                    .collect(),
            );
        }
        self.monitor.judge(now, &shards);
    }

    /// An idle disk keeps its last delay. Where two differ much, either may be outdated.
    fn needs_probe(&self) -> bool {
        let exceeds = |one: &Health, other: &Health| {
            one.asks
                && self
                    .monitor
                    .exceeds(one.delay(Resource::Disk), other.delay(Resource::Disk))
        };
        self.own
            .slowness
            .is_some_and(|it| it.resource == Resource::Disk)
            || self
                .peers
                .values()
                .any(|(it, _)| exceeds(it, &self.own) || exceeds(&self.own, it))
    }
}

impl Control {
    /// The slow nodes, this one included.
    pub fn slow_nodes(&self) -> &SlowNodes {
        &self.health.slow
    }

    pub(super) fn health_of(&self, node: NodeId) -> Health {
        match node == self.node() {
            true => self.health.own,
            false => self
                .health
                .peers
                .get(&node)
                .map(|it| it.0)
                .unwrap_or_default(),
        }
    }

    pub(super) fn receive_health(
        &mut self,
        from: NodeId,
        health: Health,
        actions: &mut Vec<Action>,
    ) {
        let before = self.health.peers.insert(from, (health, self.now));
        if health.asks {
            self.health.sends_until = self.now + self.health.monitor.slot * RECENT_SLOTS;
        }
        if before.and_then(|it| it.0.slowness) != health.slowness {
            self.list_slow_nodes(false, actions);
        }
    }

    pub(super) fn take_vitals(&mut self, vitals: Vitals, actions: &mut Vec<Action>) {
        let (node, now, records) = (self.node(), self.now, &mut self.health);
        let Some(map) = &self.map else { return };
        if !records.monitor.record(now, vitals, map.nodes.len()) {
            return;
        }
        let (slot, before) = (records.monitor.slot, records.own);
        records
            .peers
            .retain(|peer, (_, at)| self.peers.is_alive(*peer) && now < *at + slot * EXPIRY_SLOTS);
        if before.asks {
            records.judge(node, map, now);
        }
        let own = records.monitor.health(now);
        records.own = own;
        if own.asks || own.refuses_for_memory {
            records.sends_until = now + slot * RECENT_SLOTS;
        }
        let sends = now < records.sends_until
            && (now >= records.repeat_at || own.outdates(&records.sent, slot));
        if sends {
            (records.sent, records.repeat_at) = (own, now + slot * REPEAT_SLOTS);
            let peers = self.peers.of_cluster(map.cluster).map(|(peer, _)| peer);
            send_to_all(peers, &Message::Health(own), actions);
        }
        if now >= records.probe_at && records.needs_probe() {
            records.probe_at = now + slot * REPEAT_SLOTS;
            actions.push(Action::ProbeDisk);
        }
        if own.slowness != before.slowness {
            self.record_slowness(actions);
        }
        self.list_slow_nodes(sends, actions);
    }

    /// Passes the slow nodes to the replicas if they have changed. With `repeats` it does so anyway, for new replicas and drains.
    fn list_slow_nodes(&mut self, repeats: bool, actions: &mut Vec<Action>) {
        let nodes = self.health.peers.keys().copied().chain([self.node()]);
        let slow: SlowNodes = nodes
            .filter_map(|it| Some((it, self.health_of(it).slowness?)))
            .collect();
        if slow == self.health.slow && (!repeats || slow.is_empty()) {
            return;
        }
        let nodes = self
            .map
            .iter()
            .filter(|_| !slow.is_empty())
            .flat_map(|map| &map.nodes);
        let unfit = nodes.filter(|(node, entry)| {
            entry.state != NodeState::Member
                || self
                    .status_of(**node)
                    .is_some_and(meta::NodeStatus::has_full_disk)
        });
        let unfit = Vec::from_iter(unfit.map(|(node, _)| *node));
        for shard in self.map.iter().flat_map(ClusterMap::shard_ids) {
            let order = ShardOrder::Slow(slow.clone(), unfit.clone());
            actions.push(Action::Shard { shard, order });
        }
        (self.health.slow, self.state_is_stale) = (slow, true);
    }

    fn record_slowness(&mut self, actions: &mut Vec<Action>) {
        let (name, node) = (&self.config.local.name, self.node());
        let warning = slowness_warning(name, &self.health.own);
        let is_slow = warning.is_some();
        let text = warning.unwrap_or_else(|| format!("{name} is no longer slow"));
        let event = Event::new(Kind::Node, ("slow", &[node.0, self.wall.millis()]), &text);
        self.recorder
            .announce(self.wall, event.of_node(node).warning(is_slow));
        self.log(is_slow, text, actions);
    }

    pub(super) fn health_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (&node, entry) in self.map.iter().flat_map(|map| &map.nodes) {
            let (name, health) = (&entry.name, self.health_of(node));
            warnings.extend(slowness_warning(name, &health));
            let tier = self.status_of(node).and_then(|it| it.tier.as_ref());
            let cause = match tier.map(|it| it.disk) {
                None => "its memory limit; delete keys, raise maxmemory or add memory",
                Some(disk) if disk.is_full || disk.used_bytes > disk.limit_bytes / 3 * 2 => {
                    "its disk limit; delete keys, raise tiering.disk_limit or enlarge the disk"
                }
                Some(_) => {
                    "its memory limit with data that cannot spill, or at another node's limit; delete keys, raise maxmemory or add memory"
                }
            };
            warnings.extend(health.refuses_for_memory.then(|| {
                format!("{name} refuses writes with OOM: a shard that it leads is at {cause}")
            }));
        }
        warnings
    }
}

fn slowness_warning(name: &str, health: &Health) -> Option<String> {
    let Slowness { resource, is_sick } = health.slowness?;
    let millis = health.delay(resource).as_millis();
    let cause = match resource {
        Resource::Cpu => format!("its cpu delays threads by {millis} ms"),
        Resource::Disk => format!("its disk takes {millis} ms for a write"),
        Resource::Network => format!("its network takes {millis} ms for a round trip"),
    };
    let probes = if is_sick {
        " and fails its readiness probes"
    } else {
        ""
    };
    Some(format!(
        "{name} is slow: {cause}. Until it has been fast for a while, it leaves leadership to faster nodes{probes}"
    ))
}
