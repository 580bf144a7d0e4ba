//! Executes the actions of [`Control`]: stores the identity, the bootstrap proposal and the cluster map, bootstraps and joins, adopts
//! settings, and maintains the [`ClusterView`]. Work that needs a socket or a thread goes to the driver as [`Io`].

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::layout::Versioned;
use base::{ClusterId, Incarnation, Moment, NodeId, ShardId, lock};
use cluster_map::{ClusterMap, Task};
use shard::{Effects, Ticket};
use thiserror::Error;
use tracing::{info, warn};
use wal::{DataDirError, Disk, Identity, KeptFile};

use crate::control::history::Digest;
use crate::control::holds::Holds;
use crate::control::{
    Action, ClusterState, Control, ControlConfig, ControlInput, HostView, RestoreError, Restored,
    ShardOrder,
};
use crate::settings::KnownSettings;
use crate::startup::{self, Dirs, OpenError, Recovered};
use crate::turn::Order;

/// The longest time between two statuses.
const STATUS_EVERY: Duration = Duration::from_secs(1);

/// An error that stops the node.
#[derive(Debug, Error)]
pub enum SupervisorError {
    /// The data directory cannot be read or written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The log or the snapshots cannot be created.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The stored bootstrap proposal cannot be read.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// An earlier start has found that the node's data must not be served: [`Action::Bar`].
    #[error("{why}. An earlier start has recorded this in {}", path.display())]
    Barred {
        /// The reason, with the remedy.
        why: String,
        /// The file that holds the reason.
        path: PathBuf,
    },
}

/// The state of the cluster, as published to the rest of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The cluster that the node belongs to.
    pub id: Option<ClusterId>,
    /// The cluster's health, as this node sees it.
    pub state: ClusterState,
    /// Whether the node has come to hold the replicas that the cluster needs of it. Once set, this stays set until the process ends.
    pub is_ready: bool,
    /// Whether the node is ready, and its voters have applied what they missed while it was down or cut off, and have built the search
    /// indexes that their leaders have.
    pub is_caught_up: bool,
    /// Whether some shards have a quorum, and the node is ready and caught up if only those shards are considered.
    pub can_serve: bool,
    /// The nodes whose CPU, disk or network is slow, possibly including this one.
    pub slow: cluster_map::SlowNodes,
    /// The slow resource, if this node is *sick*: too slow to serve.
    pub sick: Option<cluster_map::Resource>,
    /// Why the node has no cluster, or why its shards do not serve yet.
    pub forming: Option<String>,
    /// The lowest number of voters of any shard.
    pub voters: usize,
    /// The number of nodes in the cluster map.
    pub members: usize,
    /// The resize task that the driver must run, and answer with [`ControlInput::TaskDone`].
    pub resize_task: Option<Task>,
    /// The keys that `resize_task` migrates, if it moves slots to another shard.
    pub moving_keys: base::KeyFilter,
    /// The owners of the slots, according to the cluster map from which `resize_task` comes.
    pub task_slots: base::SlotMap,
    /// During a resize: the lowest data size at which a node evicts keys or refuses writes.
    pub data_limit_bytes: u64,
    /// Whether the driver must measure the data size of each slot and key prefix, and answer with [`ControlInput::Measured`]. Control
    /// needs them to plan the move of a job-queue library's keys to one shard.
    pub wants_sizes: bool,
    /// The rules of key families.
    pub rules: cluster_map::Rules,
}

/// Work for the driver, which completes each before it asks for the next.
pub enum Io {
    /// Run this closure, which replaces the named file, on a thread that serves no clients. The write is best effort, so the driver may
    /// stop waiting for it if the disk hangs. Writes of the same file must keep their order.
    Write(&'static str, Box<dyn FnOnce() + Send>),
    /// A write that the driver need not wait for.
    WriteBehind(Box<dyn FnOnce() + Send>),
    /// Make the log sync even if it is idle, to measure the disk's latency again.
    ProbeDisk,
    /// [`ClusterView::slow`] has changed.
    SlowNodes(cluster_map::SlowNodes),
    /// Recover the replicas unless an earlier attempt has, and start the shards if [`Supervisor::prepare_start`] returns a map.
    StartShards,
    /// The settings have changed: pass them to the shards with [`KnownSettings::order_shards`].
    OrderSettings,
    /// Deliver this order to the shard on this node.
    Order(ShardId, ShardOrder),
    /// Send this encoded control message to the peer. Delivery is not guaranteed.
    Send(NodeId, Vec<u8>),
    /// Announce to the peers that this node belongs to this cluster.
    SetCluster(ClusterId),
    /// Keep dialling this member at this `host:port`.
    Dial(NodeId, String),
    /// The map has recorded this start of the member, with the number (*mark*) that the start has left in its data directory. Refuse the
    /// member if it runs on an older state of that directory.
    Know(NodeId, Incarnation, u64),
    /// Stop dialling this node, which is no longer a member.
    Forget(NodeId),
    /// Answer the admin command that has this ticket: with JSON, or with an error that begins with a code such as `ERR`.
    Reply(Ticket, Result<String, String>),
    /// Stop the node for this reason.
    Stop(String),
}

/// A shard's leader, its numbers of voters and of caught-up learners, and whether a script keeps it busy here.
type ShardSummary = (Option<NodeId>, usize, usize, bool);

/// Connects [`Control`] to the data directory and to the driver.
pub struct Supervisor<D> {
    disk: Arc<D>,
    dir: PathBuf,
    options: wal::Options,
    identity: Identity,
    control: Control,
    settings: Arc<KnownSettings>,
    view: ClusterView,
    actions: VecDeque<Action>,
    /// The driver's remaining work for the action in progress.
    io: VecDeque<Io>,
    has_shards: bool,
    /// Whether the replicas were recovered at a restart, and have yet to be checked for being a restored old copy.
    may_be_copy: bool,
    /// The replicas that must not serve (forked or quarantined) and the paused consistency checks, as last stored in the file `holds`.
    holds: Holds,
    /// The digest of the cluster's event history as last stored in the file `events`, and whether the last write has failed. A write in
    /// progress holds a clone of the `Arc`, so the reference count shows whether there is one.
    stored_events: Arc<Mutex<(Digest, bool)>>,
    next_events: Duration,
    /// The states of the connections to the configured hosts, as last passed to control.
    hosts: Vec<HostView>,
    summaries: Vec<ShardSummary>,
    next_status: Duration,
}

impl<D: Disk> Supervisor<D> {
    /// Reads the node's data directory. If the node belongs to a cluster, the driver continues as for [`Io::StartShards`].
    pub fn open(
        disk: Arc<D>,
        dir: PathBuf,
        options: wal::Options,
        identity: Identity,
        config: ControlConfig,
        settings: Arc<KnownSettings>,
        now: Moment,
    ) -> Result<Supervisor<D>, SupervisorError> {
        if let Some(why) = KeptFile::BARRED.load(&*disk, &dir)? {
            let (why, path) = (String::from_utf8_lossy(&why).into(), dir.join("barred"));
            return Err(SupervisorError::Barred { why, path });
        }
        let kept = match KeptFile::MAP.load(&*disk, &dir) {
            Err(DataDirError::Damaged { path, what }) => {
                warn!(
                    file = %path.display(),
                    what,
                    "the stored cluster map is damaged and will be fetched from other nodes; if there are none, \
                     restore only this file from a backup"
                );
                None
            }
            kept => kept?,
        };
        let map = kept.and_then(|bytes| match ClusterMap::decode(&bytes) {
            Ok(map) => Some(map),
            Err(error) => {
                warn!(%error, "cannot read the stored cluster map; it will be fetched from other nodes");
                None
            }
        });
        let restored = Restored {
            cluster: identity.cluster,
            founding: KeptFile::FOUNDING.load(&*disk, &dir)?,
            map,
        };
        let mut control = Control::new(config, restored, now)?;
        // Without this file, a replica that is known to have wrong data would serve again.
        let holds = match KeptFile::HOLDS.load(&*disk, &dir)? {
            Some(bytes) => {
                Holds::decode(&bytes, now.monotonic).map_err(|error| DataDirError::Damaged {
                    path: dir.join("holds"),
                    what: error.to_string(),
                })?
            }
            None => Holds::default(),
        };
        control.restore_checks(&holds);
        let mut load_events = || -> Result<(), Box<dyn std::error::Error>> {
            let bytes = KeptFile::EVENTS.load(&*disk, &dir)?;
            Ok(bytes.map_or(Ok(()), |bytes| control.restore_events(&bytes))?)
        };
        if let Err(error) = load_events() {
            warn!(%error, "cannot read the file `events`; the history will be fetched from other nodes");
        }
        // Clients authenticate while the data loads, and the replica of shard 0 may be behind the stored map.
        if let Some(map) = control.map() {
            settings.adopt_map(map);
        }
        Ok(Supervisor {
            view: ClusterView {
                id: identity.cluster,
                state: ClusterState::Forming,
                is_ready: false,
                is_caught_up: false,
                can_serve: false,
                slow: cluster_map::SlowNodes::new(),
                sick: None,
                forming: None,
                voters: 0,
                members: 0,
                resize_task: None,
                moving_keys: base::KeyFilter::ALL,
                task_slots: base::SlotMap::default(),
                data_limit_bytes: u64::MAX,
                wants_sizes: false,
                rules: cluster_map::Rules::default(),
            },
            disk,
            dir,
            options,
            may_be_copy: identity.cluster.is_some(),
            identity,
            control,
            settings,
            actions: VecDeque::new(),
            io: VecDeque::new(),
            has_shards: false,
            holds,
            stored_events: Arc::default(),
            next_events: Duration::ZERO,
            hosts: Vec::new(),
            summaries: Vec::new(),
            next_status: Duration::ZERO,
        })
    }

    /// The control state machine.
    pub fn control(&self) -> &Control {
        &self.control
    }

    /// Computes the range of plausible wall clocks from this node's clock and `peers`, which holds a reading of each peer's clock and the
    /// age of that reading. See [`Control::compare_clocks`].
    pub fn compare_clocks(
        &mut self,
        now: Moment,
        peers: Vec<(NodeId, (base::Timestamp, Duration))>,
    ) -> crate::control::ClockLimits {
        self.control.compare_clocks(now, peers)
    }

    /// The node's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The cluster, after the actions carried out so far.
    pub fn view(&self) -> &ClusterView {
        &self.view
    }

    /// Reapplies the stored `Holds` to the recovered replicas, and returns the map with which the shards start.
    ///
    /// Returns `None` if the shards must wait; [`Io::StartShards`] then comes again later. Without any map, the number of shards is
    /// unknown until another node sends one. And a node that is the sole voter of a shard waits until the other nodes have confirmed
    /// that its data is not an old copy restored from a backup.
    pub fn prepare_start(&mut self, recovered: &mut Recovered<D>) -> Option<ClusterMap> {
        for replica in &mut recovered.replicas {
            let shard = &mut replica.shard;
            let key = (shard.id(), shard.replica());
            if let Some((_, index)) = self.holds.damaged.iter().find(|it| it.0 == key.1) {
                shard.quarantine_damaged(*index, &mut Effects::default());
                shard.note_durable_quarantine(key.1, *index);
            } else if self.holds.quarantined.contains(&key) {
                shard.quarantine(&mut Effects::default());
            }
            if self.holds.forks.contains(&key) {
                shard.restore_fork();
            }
        }
        let may_be_copy = std::mem::take(&mut self.may_be_copy);
        let maps = self.control.map().into_iter().chain(recovered.map());
        let Some(map) = maps.max_by_key(|map| map.epoch).cloned() else {
            warn!("no local cluster map; shards will start once another node sends it");
            return None;
        };
        self.settings.adopt_map(&map);
        let replicas = recovered.replicas.iter().map(|it| &it.shard);
        let waits = may_be_copy && !self.control.check_copy(replicas, &map);
        self.has_shards = !waits;
        self.has_shards.then_some(map)
    }

    /// Whether a [`ControlInput::Status`] is due before this tick: each second, and when a shard's summary has changed. A status has no
    /// data on shards without a replica here, so those do not count.
    pub fn is_status_due(&mut self, now: Duration, mut summaries: Vec<ShardSummary>) -> bool {
        for (shard, (leader, ..)) in (0..).map(ShardId).zip(&mut summaries) {
            *leader = leader.filter(|_| self.control.has_replica(shard));
        }
        let is_due = self.has_shards && (now >= self.next_status || summaries != self.summaries);
        if is_due {
            (self.next_status, self.summaries) = (now + STATUS_EVERY, summaries);
        }
        is_due
    }

    /// Passes an input to control, and returns the actions that [`Supervisor::next_io`] has yet to carry out.
    pub fn handle(&mut self, now: Moment, input: ControlInput) -> &VecDeque<Action> {
        if let ControlInput::Hosts(hosts) = &input
            && std::mem::replace(&mut self.hosts, hosts.clone()) == *hosts
        {
            return &self.actions;
        }
        // Write the events in the background: most of them occur during a failover, which a slow disk must not delay.
        if matches!(input, ControlInput::ShareEvents)
            && now.monotonic >= self.next_events
            && Arc::strong_count(&self.stored_events) == 1
            && let Some(write) = self.events_write()
        {
            self.next_events = now.monotonic + STATUS_EVERY;
            self.io.push_back(Io::WriteBehind(write));
        }
        let mut actions = Vec::new();
        // Store the `Holds` before a status or an admin reply reports them, so that a restart cannot undo what was reported.
        let reports = matches!(input, ControlInput::Status(_) | ControlInput::Admin { .. });
        self.control.set_newest_settings(self.settings.get());
        self.control.handle(now, input, &mut actions);
        if reports {
            self.store_holds();
        }
        self.view.is_caught_up = self.control.is_caught_up();
        self.view.can_serve = self.control.can_serve();
        if self.view.slow != *self.control.slow_nodes() {
            self.view.slow.clone_from(self.control.slow_nodes());
            let own = self.view.slow.get(&self.identity.node);
            self.view.sick = own.filter(|it| it.is_sick).map(|it| it.resource);
            self.io.push_back(Io::SlowNodes(self.view.slow.clone()));
        }
        self.view.members = self.control.map().map_or(0, |map| map.nodes.len());
        self.view.resize_task = self.control.resize_task();
        self.view.wants_sizes = self.control.wants_sizes();
        if let Some(map) = (self.control.map()).filter(|map| map.resizing.rules != self.view.rules)
        {
            self.view.rules = map.resizing.rules.clone();
        }
        if let Some(map) = self.control.map()
            && let Some(resize) = map.resize()
        {
            self.view.task_slots.clone_from(&map.slots);
            self.view.data_limit_bytes = self.control.least_data_limit();
            self.view.moving_keys.clone_from(&resize.moving_keys);
        }
        self.actions.extend(actions);
        &self.actions
    }

    /// Returns a write that stores the event history, if that may have changed. The write waits for any earlier one.
    pub fn events_write(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let known = self
            .stored_events
            .try_lock()
            .map(|it| it.0)
            .unwrap_or_default();
        let (digest, bytes) = self.control.encode_events(&known)?;
        let (disk, dir, stored) = (
            Arc::clone(&self.disk),
            self.dir.clone(),
            Arc::clone(&self.stored_events),
        );
        Some(Box::new(move || {
            let mut stored = lock(&stored);
            match KeptFile::EVENTS.store(&*disk, &dir, &bytes) {
                Ok(()) => *stored = (digest, false),
                Err(_) if std::mem::replace(&mut stored.1, true) => {}
                Err(error) => warn!(%error, "cannot store the history of events; retrying"),
            }
        }))
    }

    fn store_holds(&mut self) {
        let holds = self.control.updated_holds(&self.holds);
        if holds != self.holds {
            match KeptFile::HOLDS.store(&*self.disk, &self.dir, &holds.encode()) {
                Ok(()) => {
                    for &(replica, index) in holds.damaged.difference(&self.holds.damaged) {
                        let held = holds.quarantined.iter().filter(|it| it.1 == replica);
                        (self.io).extend(
                            held.map(|it| Io::Order(it.0, ShardOrder::Held(replica, index))),
                        );
                    }
                    self.holds = holds;
                }
                Err(error) => {
                    warn!(%error, "cannot store a fork, a quarantine or a paused consistency check; retrying");
                }
            }
        }
    }

    /// Carries out actions until one needs the driver.
    pub fn next_io(&mut self) -> Result<Option<Io>, SupervisorError> {
        while self.io.is_empty()
            && let Some(action) = self.actions.pop_front()
        {
            self.carry_out(action)?;
        }
        Ok(self.io.pop_front())
    }

    fn carry_out(&mut self, action: Action) -> Result<(), SupervisorError> {
        let (disk, dir, io) = (&self.disk, &self.dir, &mut self.io);
        match action {
            Action::PersistFounding(bytes) => KeptFile::FOUNDING.store(&**disk, dir, &bytes)?,
            Action::Found { map } => {
                startup::found(disk, &Dirs::of(dir), self.options, &map, self.identity.node)?;
                self.store_membership(&map)?;
                info!(cluster_id = %map.cluster, shards = map.shards, "bootstrapped a cluster");
            }
            Action::Joined { map, .. } => {
                startup::join(disk, &Dirs::of(dir), self.options)?;
                self.store_membership(&map)?;
                info!(cluster_id = %map.cluster, shards = map.shards, "joined a cluster");
            }
            Action::KeepMap(map) => {
                io.extend(self.settings.adopt_map(&map).then_some(Io::OrderSettings));
                let (disk, dir) = (Arc::clone(disk), dir.clone());
                io.push_back(Io::Write(
                    "map",
                    Box::new(move || {
                        if let Err(error) = KeptFile::MAP.store(&*disk, &dir, &encoded(&map)) {
                            warn!(%error, "cannot store the cluster map");
                        }
                    }),
                ));
                if !self.has_shards && self.identity.cluster.is_some() {
                    io.push_back(Io::StartShards);
                }
            }
            Action::Settings(settings) => {
                io.extend(self.settings.adopt(settings).then_some(Io::OrderSettings));
            }
            Action::KeepLineage(lineage) => {
                self.identity.lineage = lineage;
                let (disk, dir, identity) = (Arc::clone(disk), dir.clone(), self.identity.clone());
                io.push_back(Io::Write("identity", Box::new(move || {
                    if let Err(error) = identity.store(&*disk, &dir) {
                        warn!(%error, "cannot write the identity file; a restored old copy of the data directory would go undetected");
                    }
                })));
            }
            Action::Forming(reason) => {
                if self.view.forming.as_deref().map(without_details)
                    != Some(without_details(&reason))
                {
                    info!(reason, "not serving data yet");
                }
                self.view.forming = Some(reason);
            }
            Action::StartShards => {
                self.view.forming = None;
                io.push_back(Io::StartShards);
            }
            Action::Bar(why) => {
                if let Err(error) = KeptFile::BARRED.store(&**disk, dir, why.as_bytes()) {
                    warn!(%error, "cannot record why this node stops; do not start it again on this data directory");
                }
            }
            Action::ProbeDisk => io.push_back(Io::ProbeDisk),
            Action::Ready => self.view.is_ready = true,
            Action::State(state) => self.show(state),
            Action::Voters(voters) => self.view.voters = voters,
            Action::Log { warning, text } if warning => warn!("{text}"),
            Action::Log { text, .. } => info!("{text}"),
            Action::Shard { shard, order } => io.push_back(Io::Order(shard, order)),
            Action::Send { to, bytes } => io.push_back(Io::Send(to, bytes)),
            Action::SetCluster(cluster) => io.push_back(Io::SetCluster(cluster)),
            Action::Dial { node, address } => io.push_back(Io::Dial(node, address)),
            Action::Know {
                node,
                incarnation,
                mark,
            } => io.push_back(Io::Know(node, incarnation, mark)),
            Action::Forget(node) => io.push_back(Io::Forget(node)),
            Action::AdminReply { ticket, answer } => io.push_back(Io::Reply(ticket, answer)),
            Action::Stop(reason) => io.push_back(Io::Stop(reason)),
        }
        Ok(())
    }

    /// The node belongs to the cluster once its identity is stored. The map goes first, so that a restart finds one.
    fn store_membership(&mut self, map: &ClusterMap) -> Result<(), DataDirError> {
        KeptFile::MAP.store(&*self.disk, &self.dir, &encoded(map))?;
        self.identity.cluster = Some(map.cluster);
        self.identity.store(&*self.disk, &self.dir)?;
        KeptFile::FOUNDING.remove(&*self.disk, &self.dir)?;
        (self.view.id, self.view.forming) = (Some(map.cluster), None);
        self.settings.adopt_map(map);
        self.io.push_back(Io::StartShards);
        Ok(())
    }

    fn show(&mut self, state: ClusterState) {
        let before = self.view.state;
        let is_worse = state > before && before != ClusterState::Forming;
        if is_worse {
            warn!(%state, %before, "cluster state changed");
        } else if state != before {
            info!(%state, %before, "cluster state changed");
        }
        self.view.state = state;
    }
}

fn encoded(map: &ClusterMap) -> Vec<u8> {
    let mut bytes = Vec::new();
    map.encode(&mut bytes);
    bytes
}

/// Strips the parenthesized details from a reason, because the dial status in them changes many times a second.
fn without_details(reason: &str) -> String {
    let mut depth = 0;
    let outside = |c: &char| {
        depth += i32::from(*c == '(');
        let is_outside = depth == 0;
        depth -= i32::from(*c == ')');
        is_outside
    };
    reason.chars().filter(outside).collect()
}

impl From<ShardOrder> for Order {
    fn from(order: ShardOrder) -> Order {
        match order {
            ShardOrder::Create { replica } => Order::Create { replica },
            ShardOrder::Found { replica, meta } => Order::Found {
                replica,
                meta: *meta,
            },
            ShardOrder::Shards(shards) => Order::Shards(shards),
            ShardOrder::Compare(replica, terms) => Order::Compare(replica, terms),
            ShardOrder::Destroy { replica } => Order::Destroy { replica },
            ShardOrder::AddLearner { replica, node } => {
                Order::Members(shard::MemberChange::AddLearner { replica, node })
            }
            ShardOrder::Promote { replica } => {
                Order::Members(shard::MemberChange::Promote { replica })
            }
            ShardOrder::Remove { replica, voters } => Order::Remove { replica, voters },
            ShardOrder::Lead { to } => Order::Lead(to),
            ShardOrder::Change { ticket, change } => Order::Change { ticket, change },
            ShardOrder::Hint { leader } => Order::Hint { leader },
            ShardOrder::Progress(term, commit) => Order::Progress(term, commit),
            ShardOrder::Busy(is_busy) => Order::Busy(is_busy),
            ShardOrder::Placed(nodes) => Order::Placed(nodes),
            ShardOrder::Slow(slow, unfit) => Order::Slow(slow, unfit),
            ShardOrder::KeepLeading => Order::KeepLeading,
            ShardOrder::Format(format) => Order::Format(format),
            ShardOrder::OldMember(is_running) => Order::OldMember(is_running),
            ShardOrder::Check(request) => Order::Check(request),
            ShardOrder::Quarantine(replica) => Order::Quarantine(replica),
            ShardOrder::Held(replica, index) => Order::Held(replica, index),
            ShardOrder::Retire => Order::Retire,
            ShardOrder::Reinstate(outranked) => Order::Reinstate(outranked),
            ShardOrder::Recover(survivors) => Order::Recover(survivors),
        }
    }
}
