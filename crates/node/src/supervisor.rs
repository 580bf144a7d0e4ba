//! Carries out the actions of [`Control`]: keeps the identity, the proposal and the map on disk, bootstraps and joins,
//! adopts settings, and maintains the [`ClusterView`]. What needs a socket or a thread goes to the driver as [`Io`].

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::layout::Versioned;
use base::{ClusterId, Incarnation, Moment, NodeId, ShardId, lock};
use meta::{ClusterMap, Task};
use shard::{Effects, Ticket};
use thiserror::Error;
use tracing::{info, warn};
use wal::{DataDirError, Disk, Identity, KeptFile};

use crate::control::history::Digest;
use crate::control::holds::Holds;
use crate::startup::{self, Dirs, OpenError, Recovered};
use crate::{
    Action, ClusterState, Control, ControlConfig, ControlInput, HostView, KnownSettings,
    RestoreError, Restored, ShardOrder,
};

/// The longest time between two statuses.
const STATUS_EVERY: Duration = Duration::from_secs(1);

/// The node cannot go on.
#[derive(Debug, Error)]
pub enum SupervisorError {
    /// Its data directory cannot be read or written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// Its log or snapshots cannot be created.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Its stored proposal cannot be read.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// An earlier start has found that its data must not be served: [`Action::Bar`].
    #[error("{why}. An earlier start has recorded this in {}", path.display())]
    Barred {
        /// The reason, with the remedy.
        why: String,
        /// The file that holds it.
        path: PathBuf,
    },
}

/// What the rest of the node knows of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The cluster that the node belongs to.
    pub id: Option<ClusterId>,
    /// How the cluster is doing, as far as this node sees.
    pub state: ClusterState,
    /// Whether the node has caught up since its start: see [`Action::Ready`].
    pub is_ready: bool,
    /// See [`Control::is_caught_up`].
    pub is_caught_up: bool,
    /// See [`Control::can_serve`].
    pub can_serve: bool,
    /// See [`Control::slow_nodes`].
    pub slow: meta::SlowNodes,
    /// The cause, if this node is sick.
    pub sick: Option<meta::Resource>,
    /// Why the node has no cluster, or its shards wait.
    pub forming: Option<String>,
    /// How many voters the shard has that has the fewest.
    pub voters: usize,
    /// The number of nodes in the cluster map.
    pub members: usize,
    /// The task of a resize that this node is to run, and to answer with [`ControlInput::TaskDone`].
    pub resize_task: Option<Task>,
    /// The keys that it takes, if it is a move.
    pub moving_keys: base::KeyFilter,
    /// The slot map of the cluster map that has this task.
    pub task_slots: base::SlotMap,
    /// While there is a resize: the least data size at which a node evicts keys or refuses writes.
    pub data_limit_bytes: u64,
    /// The driver is to measure the data, and to answer with [`ControlInput::Measured`].
    pub wants_sizes: bool,
    /// The rules of key families.
    pub rules: meta::Rules,
}

/// Work for the driver, which completes each before it asks for the next.
pub enum Io {
    /// Replaces the named file, and should not block a thread that serves. It may fail, so the driver may also go on without it if
    /// the disk hangs. The writes of one file must keep their order.
    Write(&'static str, Box<dyn FnOnce() + Send>),
    /// A write that the driver need not wait for.
    WriteBehind(Box<dyn FnOnce() + Send>),
    /// [`Action::ProbeDisk`].
    ProbeDisk,
    /// [`ClusterView::slow`] has changed.
    SlowNodes(meta::SlowNodes),
    /// Recover the replicas unless an earlier attempt has, and start the shards if [`Supervisor::prepare_start`] returns a map.
    StartShards,
    /// [`KnownSettings::order_shards`].
    OrderSettings,
    /// [`Action::Shard`].
    Order(ShardId, ShardOrder),
    /// [`Action::Send`].
    Send(NodeId, Vec<u8>),
    /// [`Action::SetCluster`].
    SetCluster(ClusterId),
    /// [`Action::Dial`].
    Dial(NodeId, String),
    /// [`Action::Know`].
    Know(NodeId, Incarnation, u64),
    /// [`Action::Forget`].
    Forget(NodeId),
    /// [`Action::AdminReply`].
    Reply(Ticket, Result<String, String>),
    /// [`Action::Stop`].
    Stop(String),
}

/// A shard's leader, its numbers of voters and of caught-up learners, and whether a script keeps it busy here.
type ShardSummary = (Option<NodeId>, usize, usize, bool);

/// See the module.
pub struct Supervisor<D> {
    disk: Arc<D>,
    dir: PathBuf,
    options: wal::Options,
    identity: Identity,
    control: Control,
    settings: Arc<KnownSettings>,
    view: ClusterView,
    actions: VecDeque<Action>,
    /// The rest of the action in progress.
    io: VecDeque<Io>,
    has_shards: bool,
    /// Whether the replicas were found at a restart, and are yet to be compared with those of other nodes.
    may_be_copy: bool,
    /// As stored.
    holds: Holds,
    /// The digest of the stored events, and whether the last write has failed. A write holds a clone.
    stored_events: Arc<Mutex<(Digest, bool)>>,
    next_events: Duration,
    /// As last passed to control.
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
        // Without it, a replica that is known to have wrong data would serve again.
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
                slow: meta::SlowNodes::new(),
                sick: None,
                forming: None,
                voters: 0,
                members: 0,
                resize_task: None,
                moving_keys: base::KeyFilter::ALL,
                task_slots: base::SlotMap::default(),
                data_limit_bytes: u64::MAX,
                wants_sizes: false,
                rules: meta::Rules::default(),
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

    /// The state machine.
    pub fn control(&self) -> &Control {
        &self.control
    }

    /// See [`Control::compare_clocks`].
    pub fn compare_clocks(
        &mut self,
        now: Moment,
        peers: Vec<(NodeId, (base::Timestamp, Duration))>,
    ) -> crate::ClockLimits {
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

    /// Restores the replicas' forks and quarantines, and returns the map with which the shards start. Without any map the number of
    /// shards is unknown, and [`Io::StartShards`] comes again when another node has sent it. A sole voter waits likewise, until the
    /// other nodes have reported that it is no old copy.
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

    /// Whether a [`ControlInput::Status`] is due before this tick: each second, and when a shard's summary has
    /// changed. A status says nothing of shards without a replica here, so those do not count.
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
        // A slow disk must not delay a failover, which is when most events occur.
        if matches!(input, ControlInput::ShareEvents)
            && now.monotonic >= self.next_events
            && Arc::strong_count(&self.stored_events) == 1
            && let Some(write) = self.events_write()
        {
            self.next_events = now.monotonic + STATUS_EVERY;
            self.io.push_back(Io::WriteBehind(write));
        }
        let mut actions = Vec::new();
        // Holds are stored before a status or an answer reports them.
        let reports = matches!(input, ControlInput::Status(_) | ControlInput::Admin { .. });
        self.control.newest_settings = self.settings.get();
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

    /// The write that stores the history of events, if that may have changed. It waits for one in progress.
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
        let holds = self.holds.updated(&self.control);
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
                self.belong(&map)?;
                info!(cluster_id = %map.cluster, shards = map.shards, "bootstrapped a cluster");
            }
            Action::Joined { map, .. } => {
                startup::join(disk, &Dirs::of(dir), self.options)?;
                self.belong(&map)?;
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
                if self.view.forming.as_deref().map(gist) != Some(gist(&reason)) {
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
    fn belong(&mut self, map: &ClusterMap) -> Result<(), DataDirError> {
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

/// A reason without what stands in brackets: how dialling goes changes many times a second.
fn gist(reason: &str) -> String {
    let mut depth = 0;
    let outside = |letter: &char| {
        depth += i32::from(*letter == '(');
        let is_outside = depth == 0;
        depth -= i32::from(*letter == ')');
        is_outside
    };
    reason.chars().filter(outside).collect()
}
