//! The task that drives [`node::Supervisor`].
//!
//! It runs on the thread of the peers; once the node serves, its disk writes run on other threads.

mod files;
pub(crate) mod vitals;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::{Clock, Moment, lock};
use meta::NodeStatus;
use node::startup::Dirs;
use node::wire::Kind;
use node::{
    AdminCommand, AuditClass, ClusterSide, ClusterView, ControlConfig, ControlInput, HostState,
    HostView, Io, Supervisor, SupervisorError, dispatch,
};
use peer::{ClusterSummary, ForeignNode, HangUp, PeerState, Peers};
use shard::Ticket;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{debug, warn};
use wal::{DataDir, Identity, RealDisk};

use crate::clock::{SystemClock, ticks};
use crate::memory::limit::MemoryLimit;
use crate::memory::purge::Purger;
use crate::startup::{OpenError, Opened};
use crate::steering::vitals::Sampler;
use crate::store::Store;
use files::Files;

/// The task counts as stalled after this time and two heartbeats without a tick.
const STALLED: Duration = Duration::from_millis(2500);

/// When that will be, and its thread.
type StallDeadline = Arc<Mutex<Option<(Duration, platform::Thread)>>>;

/// The node cannot go on.
#[derive(Debug, Error)]
pub enum SteeringError {
    /// Its folder cannot be read or written.
    #[error(transparent)]
    Supervisor(#[from] SupervisorError),
    /// Its data cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The cluster refuses it for good.
    #[error("shutting down: {0}")]
    Refused(String),
    /// Another of its tasks has ended.
    #[error("shutting down: {0}")]
    Stopped(&'static str),
}

enum Input {
    Control(Box<ControlInput>),
    Admin(AdminCommand, oneshot::Sender<Result<String, String>>),
}

/// A way to the task, for any thread.
#[derive(Clone)]
pub struct Helm {
    inputs: mpsc::UnboundedSender<Input>,
    view: watch::Receiver<ClusterView>,
    stalls_at: StallDeadline,
}

impl Helm {
    /// Has something done that an operator wants. What comes of it is JSON, or a refusal that begins with a
    /// word in capitals.
    pub fn ask(
        &self,
        command: AdminCommand,
    ) -> impl Future<Output = Result<String, String>> + Send + use<> {
        let (reply, answer) = oneshot::channel();
        let is_sent = self.inputs.send(Input::Admin(command, reply)).is_ok();
        async move {
            match answer.await {
                Ok(answer) if is_sent => answer,
                _ => Err("CLUSTERDOWN the node is stopping".into()),
            }
        }
    }

    /// See [`ControlInput::HoldJoins`].
    pub fn hold_joins(&self, is_held: bool) {
        self.tell(ControlInput::HoldJoins(is_held));
    }

    pub(crate) fn tell(&self, input: ControlInput) {
        if self.inputs.send(Input::Control(Box::new(input))).is_err() {
            debug!("dropped a control event during shutdown");
        }
    }

    /// Whether the thread of the task waits for I/O or a lock, so that the view is outdated and the peers take this node for dead.
    pub fn is_stalled(&self) -> bool {
        let stalls_at = *lock(&self.stalls_at);
        stalls_at.is_some_and(|(at, thread)| now() >= at && thread.is_runnable() != Some(true))
    }

    /// What is known of the cluster.
    pub fn view(&self) -> watch::Receiver<ClusterView> {
        self.view.clone()
    }
}

impl Store {
    /// See [`ControlInput::Audited`].
    pub fn note_audited(&self, class: AuditClass, text: String) {
        if let Some(helm) = self.traffic.helm.get() {
            helm.tell(ControlInput::Audited(class, text));
        }
    }
}

/// What the task works with.
pub struct Steering {
    store: Arc<Store>,
    folder: Arc<DataDir>,
    supervisor: Supervisor<RealDisk>,
    /// The recovered replicas, while they wait to be started.
    opened: Option<Opened>,
    on_failure: Arc<dyn Fn(&str) + Send + Sync>,
    inputs: mpsc::UnboundedReceiver<Input>,
    view: watch::Sender<ClusterView>,
    asked: BTreeMap<u64, oneshot::Sender<Result<String, String>>>,
    last_ticket: u64,
    purger: Purger,
    files: Files,
    sampler: Sampler,
    stalls_at: StallDeadline,
}

impl Steering {
    /// Takes what the node's folder says. Where the node belongs to a cluster and knows its map, the
    /// shards are recovered before this returns, and started unless a sole voter must wait for other nodes.
    /// `on_failure` is called, by any thread, when the log can no longer be written.
    ///
    /// # Errors
    /// [`SteeringError`].
    pub fn start(
        store: Arc<Store>,
        folder: Arc<DataDir>,
        identity: Identity,
        config: ControlConfig,
        on_failure: impl Fn(&str) + Send + Sync + 'static,
    ) -> Result<(Steering, Helm), SteeringError> {
        let segment_size_bytes = store.config().segment_size_bytes;
        let supervisor = Supervisor::open(
            Arc::new(RealDisk),
            folder.path().to_owned(),
            wal::Options { segment_size_bytes },
            identity,
            config,
            Arc::clone(&store.known),
            moment(),
        )
        .map_err(|error| match error {
            SupervisorError::Barred { .. } => SteeringError::Refused(error.to_string()),
            error => error.into(),
        })?;
        let (to_task, inputs) = mpsc::unbounded_channel();
        let (view, seen) = watch::channel(supervisor.view().clone());
        let helm = Helm {
            inputs: to_task,
            view: seen,
            stalls_at: Arc::default(),
        };
        store.traffic.helm.get_or_init(|| helm.clone());
        let mut steering = Steering {
            files: Files::open(folder.path()),
            sampler: Sampler::default(),
            stalls_at: Arc::clone(&helm.stalls_at),
            store,
            folder,
            supervisor,
            opened: None,
            on_failure: Arc::new(on_failure),
            inputs,
            view,
            asked: BTreeMap::new(),
            last_ticket: 0,
            purger: Purger::default(),
        };
        if steering.supervisor.view().id.is_some() {
            steering.start_shards()?;
        }
        Ok((steering, helm))
    }

    /// Goes on until the node cannot, with the reason.
    pub async fn run(mut self, peers: Peers, heartbeat: Duration) -> SteeringError {
        let mut ticks = ticks(heartbeat);
        let mut changed = peers.changed();
        self.look_at_hosts(&peers);
        self.tick(&peers);
        loop {
            self = match self.carry_out(&peers).await {
                Ok(steering) => steering,
                Err(error) => return error,
            };
            tokio::select! {
                input = self.inputs.recv() => match input {
                    Some(input) => self.take(input),
                    None => return SteeringError::Stopped("the cluster control task has stopped"),
                },
                change = changed.changed() => {
                    if change.is_err() {
                        return SteeringError::Stopped("the peer transport has stopped");
                    }
                    self.look_at_hosts(&peers);
                }
                due = ticks.tick() => {
                    *lock(&self.stalls_at) = Some((now() + STALLED + 2 * heartbeat, platform::Thread::current()));
                    self.files.flush(self.log_stall()).await;
                    self.tick(&peers);
                    if let Some(vitals) = self.sampler.sample(&self.store, &peers, due.elapsed()) {
                        self.hear(ControlInput::Vitals(vitals));
                    }
                }
            }
        }
    }

    /// The age of the log's unfinished sync.
    fn log_stall(&self) -> Duration {
        let delay = self.store.running().map(|it| it.log.delay(now()));
        (delay.filter(|it| it.is_unfinished)).map_or(Duration::ZERO, |it| it.time)
    }

    fn hear(&mut self, input: ControlInput) {
        self.supervisor.handle(moment(), input);
    }

    fn take(&mut self, input: Input) {
        let input = match input {
            Input::Admin(command, reply) => {
                self.last_ticket += 1;
                self.asked.insert(self.last_ticket, reply);
                ControlInput::Admin {
                    ticket: Ticket(self.last_ticket),
                    command,
                }
            }
            Input::Control(input) => *input,
        };
        if matches!(input, ControlInput::Greeted(_)) && self.store.shards() > 0 {
            // The peer is sent the last status, and must catch up to its commit indexes before it passes probes.
            self.hear(ControlInput::Status(self.status()));
        }
        let is_loss = matches!(input, ControlInput::Lost(_));
        self.hear(input);
        // If another connection to the peer remains, its return is queued already, because the peers run on this
        // thread. Probes must not see the state in between.
        if is_loss && let Ok(next) = self.inputs.try_recv() {
            self.take(next);
        }
    }

    fn look_at_hosts(&mut self, peers: &Peers) {
        self.compare_clocks(peers);
        let hosts = peers.hosts().into_iter().map(host_view);
        self.hear(ControlInput::Hosts(hosts.collect()));
        let refusal = peers.take_refusal();
        if let Some(HangUp::OldCopy(by)) = &refusal {
            self.hear(ControlInput::RefusedAsCopy(by.to_string()));
        } else if let Some(member) = refusal.as_ref().and_then(HangUp::unproven_member) {
            self.hear(ControlInput::Unproven(member.to_string()));
        }
        let foreign = peers.take_foreign();
        if !foreign.is_empty() {
            self.compare_clusters(peers, foreign);
        }
    }

    fn compare_clocks(&mut self, peers: &Peers) {
        // In this order, control notices a pause in between.
        let (clocks, own) = (peers.clocks(), crate::clock::uncorrected());
        crate::clock::set_limits(self.supervisor.compare_clocks(own, clocks));
    }

    fn tick(&mut self, peers: &Peers) {
        self.compare_clocks(peers);
        let now = now();
        let shards = self.store.statuses().into_iter();
        let summaries = shards.map(|shard| {
            (
                shard.leader,
                shard.voters,
                shard.caught_up_learners,
                shard.busy,
            )
        });
        if self.supervisor.is_status_due(now, summaries.collect()) {
            let status = self.status();
            self.hear(ControlInput::Status(status));
            let alive = peers.statuses().into_iter();
            let alive = alive.filter(|peer| peer.state == PeerState::Alive);
            let round_trips = alive.filter_map(|peer| Some((peer.node_id, peer.rtt?)));
            self.hear(ControlInput::RoundTrips(round_trips.collect()));
            self.compare_clusters(peers, peers.take_foreign());
        }
        if let Some(running) = self.store.running() {
            running
                .memory
                .note_statuses(self.supervisor.control().statuses());
        }
        self.purger.tick(&self.store, now);
        self.hear(ControlInput::Tick);
        self.hear(ControlInput::ShareEvents);
    }

    /// Refreshes the summary in this node's handshakes, and passes on those of other clusters.
    fn compare_clusters(&mut self, peers: &Peers, foreign: Vec<ForeignNode>) {
        let Some(map) = (self.supervisor.control().map()).filter(|_| self.store.shards() > 0)
        else {
            return;
        };
        let shards = self.store.statuses();
        let summary = ClusterSummary {
            age: match map.founded_at {
                Some(founded_at) => Some(SystemClock.now().since(founded_at)),
                None => directory_age(self.folder.path()),
            },
            keys: shards.iter().map(|shard| shard.keys as u64).sum(),
            has_all_shards: shards.iter().all(|shard| shard.applied > 0),
        };
        peers.set_summary(summary);
        let side = |cluster, summary: ClusterSummary, claims_address| ClusterSide {
            cluster,
            age: summary.age,
            keys: summary.keys,
            has_all_shards: summary.has_all_shards,
            claims_address,
        };
        let foreign = foreign.into_iter().map(|node| {
            let side = side(node.cluster_id, node.summary, node.claims_address);
            (node.address.to_string(), side)
        });
        let input = ControlInput::Clusters {
            own: side(map.cluster, summary, false),
            foreign: foreign.collect(),
        };
        let outdated = peers.take_outdated();
        self.hear(input);
        if !outdated.is_empty() {
            self.hear(ControlInput::Outdated(outdated.into_iter().collect()));
        }
    }

    fn status(&self) -> NodeStatus {
        let usage = self.files.usage();
        let limit_bytes = MemoryLimit::detect(self.store.cores()).map(|limit| limit.bytes);
        if let Some(running) = self.store.running() {
            running.sample_memory(limit_bytes);
        }
        NodeStatus {
            epoch: 0,
            incarnation: self.supervisor.identity().incarnation,
            disk_free_bytes: usage.free_bytes,
            disk_total_bytes: usage.total_bytes,
            memory_bytes: crate::memory::resident_bytes(),
            memory_limit_bytes: limit_bytes.unwrap_or(0),
            used_memory_bytes: self
                .store
                .running()
                .map_or(0, |it| it.memory.used_bytes() as u64),
            refuses_writes: self.store.is_disk_full(),
            replicas: self.store.replica_statuses(),
            set_aside: usage.set_aside,
            tier: self.store.tier_report(),
        }
    }

    /// Runs work that may create and open the log. That waits for the disk, so it leaves the thread of the heartbeats.
    async fn set_up<T: Send + 'static>(
        mut self,
        work: fn(&mut Steering) -> Result<T, SteeringError>,
    ) -> Result<(Steering, T), SteeringError> {
        let may_block = self.store.shards() == 0 && self.store.has_peers();
        let run = move || work(&mut self).map(|output| (self, output));
        if !may_block {
            return run();
        }
        let task = tokio::task::spawn_blocking(run).await;
        task.unwrap_or(Err(SteeringError::Stopped("the node is stopping")))
    }

    async fn carry_out(mut self, peers: &Peers) -> Result<Steering, SteeringError> {
        loop {
            let io;
            (self, io) = self.set_up(|it| Ok(it.supervisor.next_io()?)).await?;
            self.publish_view();
            let Some(io) = io else { return Ok(self) };
            match io {
                Io::Write(file, write) => self.files.write(file, write, self.log_stall()).await,
                Io::ProbeDisk => self
                    .store
                    .running()
                    .into_iter()
                    .for_each(|it| it.log.probe()),
                Io::SlowNodes(slow) => self.store.calls.set_slow_nodes(slow),
                Io::WriteBehind(write) => drop(tokio::task::spawn_blocking(write)),
                Io::StartShards => (self, ()) = self.set_up(|it| Ok(it.start_shards()?)).await?,
                Io::OrderSettings => self.store.known.order_shards(&mut self.store.driver()),
                Io::Order(shard, order) => self.store.order(shard, order.into()),
                Io::Send(to, body) => {
                    dispatch::send(&mut self.store.driver(), to, Kind::Control, &body);
                }
                Io::SetCluster(cluster) => peers.set_cluster_id(cluster),
                Io::Dial(node, address) => match address.parse() {
                    Ok(address) => peers.dial(node, address),
                    Err(error) => warn!(%node, address, %error, "cannot connect to a member"),
                },
                Io::Know(node, incarnation, mark) => peers.know(node, incarnation, mark),
                Io::Forget(node) => peers.forget(node),
                Io::Reply(ticket, answer) => {
                    // The caller may have gone.
                    drop(self.asked.remove(&ticket.0).map(|reply| reply.send(answer)));
                }
                Io::Stop(reason) => return Err(SteeringError::Refused(reason)),
            }
        }
    }

    fn publish_view(&self) {
        let view = self.supervisor.view();
        if *self.view.borrow() != *view {
            if let Some(reason) = &view.forming {
                self.store.set_forming(reason.clone());
            }
            self.view.send_replace(view.clone());
        }
    }

    fn start_shards(&mut self) -> Result<(), OpenError> {
        let mut opened = match self.opened.take() {
            Some(opened) => opened,
            None => self.store.open(&Dirs::of(self.folder.path()))?,
        };
        let Some(map) = self.supervisor.prepare_start(&mut opened.recovered) else {
            self.opened = Some(opened);
            return Ok(());
        };
        let on_failure = Arc::clone(&self.on_failure);
        self.store
            .start(opened, &map, move |failure| on_failure(failure))
    }
}

/// Stores the last events, such as the `SHUTDOWN` that stops the node.
impl Drop for Steering {
    fn drop(&mut self) {
        self.inputs.close();
        while let Ok(input) = self.inputs.try_recv() {
            if matches!(&input, Input::Control(it) if matches!(**it, ControlInput::Audited(..))) {
                self.take(input);
            }
        }
        if let Some(write) = self.supervisor.events_write() {
            files::write_at_exit(write);
        }
    }
}

fn host_view(host: peer::HostStatus) -> HostView {
    HostView {
        host: host.host.to_string(),
        state: match host.state {
            peer::HostState::Dialling => HostState::Dialling,
            peer::HostState::Failed { why } => HostState::Failed(why),
            peer::HostState::Greeted(node) => HostState::Greeted(node),
            peer::HostState::IsSelf => HostState::IsSelf,
        },
    }
}

fn now() -> Duration {
    SystemClock.monotonic()
}

fn moment() -> Moment {
    Moment {
        wall: SystemClock.now(),
        monotonic: now(),
    }
}

/// Stands in for the age of a cluster that has not recorded its bootstrap.
fn directory_age(path: &Path) -> Option<Duration> {
    path.metadata().ok()?.created().ok()?.elapsed().ok()
}
