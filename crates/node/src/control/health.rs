//! Finds the nodes that are much slower than their peers. See ADR 50.
//!
//! Each node judges only itself (`monitor.rs`), and the other nodes accept its verdict. That needs neither its disk nor shard 0. Nodes
//! exchange their [`Health`] records only while one of them has long delays or refuses writes for lack of memory.

mod monitor;

use std::collections::BTreeMap;
use std::time::Duration;

use base::layout::{Optional, Plain, Record};
use base::{NodeId, layout};
use cluster_map::{ClusterMap, NodeState, Resource, Role, SlowNodes, Slowness};

use super::action::{Action, ShardOrder};
use super::events::Recorder;
use super::history::{Event, Kind};
use super::message::Message;
use super::output::Output;
use super::view::View;
use monitor::{Monitor, OtherVoters};

pub use monitor::Vitals;

/// The number of sampling periods (see `monitor.rs`) between repetitions of this node's `Health` record, and between probes of an idle
/// disk.
const REPEAT_PERIODS: u32 = 10;
/// The age in periods up to which a peer's record is used. A node also keeps sending its own for this long after it last had long delays,
/// refused writes for lack of memory, or was asked for it.
const RECENT_PERIODS: u32 = 25;
/// The age in periods at which a peer's record is forgotten.
const EXPIRY_PERIODS: u32 = 100;

/// A node's report on its CPU, disk and network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Health {
    /// The delays of thread scheduling, of disk writes and of round trips to a majority, indexed by [`Resource`].
    pub(super) delays_us: [u64; 3],
    /// The CPU that the node's process may use, in thousandths of a core.
    pub(super) cpu_limit: u32,
    /// Whether the node asks its peers for their records.
    pub(super) asks: bool,
    pub(super) refuses_for_memory: bool,
    pub(super) slowness: Option<Slowness>,
}

layout!(Health { delays_us: [Plain; 3], cpu_limit, asks, refuses_for_memory, slowness: Record<Optional> });

impl Health {
    fn delay(&self, resource: Resource) -> Duration {
        Duration::from_micros(self.delays_us[resource as usize])
    }

    /// Whether this record differs so much from `before` that peers need it at once.
    fn outdates(&self, before: &Health, period: Duration) -> bool {
        let has_grown = |it| self.delay(it) > 2 * before.delay(it) + period / 4;
        let flags = |it: &Health| (it.slowness, it.asks, it.refuses_for_memory);
        flags(self) != flags(before) || Resource::ALL.into_iter().any(has_grown)
    }
}

/// The health of this node and of its peers.
#[derive(Debug)]
pub(super) struct HealthTracker {
    monitor: Monitor,
    own: Health,
    /// The last record of each peer, with the time of its arrival.
    peers: BTreeMap<NodeId, (Health, Duration)>,
    sent: Health,
    repeat_at: Duration,
    sends_until: Duration,
    probe_at: Duration,
    slow: SlowNodes,
}

impl HealthTracker {
    pub(super) fn new(election: Duration, now: Duration) -> HealthTracker {
        HealthTracker {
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
        let age_max = self.monitor.period * RECENT_PERIODS;
        let record = |node| {
            self.peers
                .get(&node)
                .filter(|it| now < it.1 + age_max)
                .map(|it| &it.0)
        };
        let mut shards: Vec<OtherVoters<'_>> = Vec::new();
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

    /// Whether to measure the disk with a probe write. An idle disk keeps its last delay, so if two nodes differ much, either value may be
    /// stale.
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

    /// The slow nodes, this one included.
    pub(super) fn slow_nodes(&self) -> &SlowNodes {
        &self.slow
    }

    pub(super) fn of(&self, view: &View, node: NodeId) -> Health {
        match node == view.node() {
            true => self.own,
            false => self.peers.get(&node).map(|it| it.0).unwrap_or_default(),
        }
    }

    /// Stores the record of a peer. Returns whether the cluster state may have changed.
    pub(super) fn on_health(
        &mut self,
        view: &View,
        from: NodeId,
        health: Health,
        out: &mut Output,
    ) -> bool {
        let before = self.peers.insert(from, (health, view.now()));
        if health.asks {
            self.sends_until = view.now() + self.monitor.period * RECENT_PERIODS;
        }
        before.and_then(|it| it.0.slowness) != health.slowness
            && self.announce_slow_nodes(view, false, out)
    }

    /// Records this node's measurements. Returns whether the cluster state may have changed.
    pub(super) fn on_vitals(
        &mut self,
        view: &View,
        recorder: &mut Recorder,
        vitals: Vitals,
        out: &mut Output,
    ) -> bool {
        let (node, now) = (view.node(), view.now());
        let Some(map) = view.map() else { return false };
        if !self.monitor.record(now, vitals, map.nodes.len()) {
            return false;
        }
        let (period, before) = (self.monitor.period, self.own);
        self.peers.retain(|peer, (_, at)| {
            view.peers().is_alive(*peer) && now < *at + period * EXPIRY_PERIODS
        });
        if before.asks {
            self.judge(node, map, now);
        }
        let own = self.monitor.health(now);
        self.own = own;
        if own.asks || own.refuses_for_memory {
            self.sends_until = now + period * RECENT_PERIODS;
        }
        let sends =
            now < self.sends_until && (now >= self.repeat_at || own.outdates(&self.sent, period));
        if sends {
            (self.sent, self.repeat_at) = (own, now + period * REPEAT_PERIODS);
            let peers = view.peers().of_cluster(map.cluster).map(|(peer, _)| peer);
            out.send_to_all(peers, &Message::Health(own));
        }
        if now >= self.probe_at && self.needs_probe() {
            self.probe_at = now + period * REPEAT_PERIODS;
            out.push(Action::ProbeDisk);
        }
        if own.slowness != before.slowness {
            self.record_slowness(view, recorder, out);
        }
        self.announce_slow_nodes(view, sends, out)
    }

    /// Passes the slow nodes to all shards if they have changed. With `repeats`, a non-empty set is passed again even if unchanged, so
    /// that new replicas learn it and newly drained nodes are included. Returns whether it passed them.
    fn announce_slow_nodes(&mut self, view: &View, repeats: bool, out: &mut Output) -> bool {
        let nodes = self.peers.keys().copied().chain([view.node()]);
        let slow: SlowNodes = nodes
            .filter_map(|it| Some((it, self.of(view, it).slowness?)))
            .collect();
        if slow == self.slow && (!repeats || slow.is_empty()) {
            return false;
        }
        let nodes = view
            .map()
            .into_iter()
            .filter(|_| !slow.is_empty())
            .flat_map(|map| &map.nodes);
        let unfit = nodes.filter(|(node, entry)| {
            entry.state != NodeState::Member
                || view
                    .status_of(**node)
                    .is_some_and(cluster_map::NodeStatus::has_full_disk)
        });
        let unfit = Vec::from_iter(unfit.map(|(node, _)| *node));
        for shard in view.shard_ids() {
            let order = ShardOrder::Slow(slow.clone(), unfit.clone());
            out.order(shard, order);
        }
        self.slow = slow;
        true
    }

    fn record_slowness(&mut self, view: &View, recorder: &mut Recorder, out: &mut Output) {
        let (name, node) = (&view.local().name, view.node());
        let warning = slowness_warning(name, &self.own);
        let is_slow = warning.is_some();
        let text = warning.unwrap_or_else(|| format!("{name} is no longer slow"));
        let event = Event::new(Kind::Node, ("slow", &[node.0, view.wall().millis()]), &text);
        recorder.announce(view, event.of_node(node).warning(is_slow));
        out.log(is_slow, text);
    }

    pub(super) fn warnings(&self, view: &View) -> Vec<String> {
        let mut warnings = Vec::new();
        for (&node, entry) in view.map().into_iter().flat_map(|map| &map.nodes) {
            let (name, health) = (&entry.name, self.of(view, node));
            warnings.extend(slowness_warning(name, &health));
            let tier = view.status_of(node).and_then(|it| it.tier.as_ref());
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
