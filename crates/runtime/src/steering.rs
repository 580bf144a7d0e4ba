//! The control task, which drives [`node::Supervisor`]: the node's membership, balancing and admin logic.
//!
//! The task runs on the thread of the peer connections. Once the node serves, its disk writes run on other threads.

mod files;
pub(crate) mod vitals;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::{Clock, Moment, lock};
use cluster_map::NodeStatus;
use node::startup::Dirs;
use node::wire::Kind;
use node::{
    AdminCommand, AuditClass, ClusterSide, ClusterView, ControlConfig, ControlInput, HostState,
    HostView, Io, Supervisor, SupervisorError, dispatch,
};
use peer::{ClusterSummary, ForeignNode, HangUp, PeerState, Peers, Refusal};
use shard::Ticket;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{debug, warn};
use wal::{DataDir, Identity, RealDisk};

use crate::clock::{SystemClock, ticks};
use crate::memory::purge::Purger;
use crate::startup::{OpenError, Opened};
use crate::steering::vitals::Sampler;
use crate::store::Store;
use files::Files;

/// The task counts as stalled after this time and two heartbeats without a tick.
const STALLED: Duration = Duration::from_millis(2500);

/// The time at which the task counts as stalled, and the task's thread.
type StallDeadline = Arc<Mutex<Option<(Duration, platform::Thread)>>>;

/// Why the node must stop.
#[derive(Debug, Error)]
pub enum SteeringError {
    /// The data directory cannot be read or written.
    #[error(transparent)]
    Supervisor(#[from] SupervisorError),
    /// The node's data cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The cluster has permanently refused this node.
    #[error("shutting down: {0}")]
    Refused(String),
    /// Another task of the node has ended.
    #[error("shutting down: {0}")]
    Stopped(&'static str),
}

enum Input {
    Control(Box<ControlInput>),
    Admin(AdminCommand, oneshot::Sender<Result<String, String>>),
}

/// A handle through which any thread sends inputs to the control task.
#[derive(Clone)]
pub struct Helm {
    inputs: mpsc::UnboundedSender<Input>,
    view: watch::Receiver<ClusterView>,
    stalls_at: StallDeadline,
}

impl Helm {
    /// Runs an admin command. The result is JSON, or an error text that begins with an upper-case error code.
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

    /// Sets whether this node keeps others from joining while it is the only member, because it is still loading the data of a Redis.
    pub fn hold_joins(&self, is_held: bool) {
        self.send(ControlInput::HoldJoins(is_held));
    }

    pub(crate) fn send(&self, input: ControlInput) {
        if self.inputs.send(Input::Control(Box::new(input))).is_err() {
            debug!("dropped a control event during shutdown");
        }
    }

    /// Whether the task's thread is blocked on I/O or a lock. The view is then outdated, and the peers consider this node down.
    pub fn is_stalled(&self) -> bool {
        let stalls_at = *lock(&self.stalls_at);
        stalls_at.is_some_and(|(at, thread)| now() >= at && thread.is_runnable() != Some(true))
    }

    /// This node's view of the cluster, which the task keeps up to date.
    pub fn view(&self) -> watch::Receiver<ClusterView> {
        self.view.clone()
    }
}

impl Store {
    /// Records a client's admin command in the cluster's event history. `text` names the client and the command.
    pub fn note_audited(&self, class: AuditClass, text: String) {
        if let Some(helm) = self.traffic.helm.get() {
            helm.send(ControlInput::Audited(class, text));
        }
    }
}

/// The state of the control task. It is large and moves at every step, so it stays in a box.
pub struct Steering {
    store: Arc<Store>,
    data_dir: Arc<DataDir>,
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
    /// Opens the node's data directory. If the node belongs to a cluster and knows its map, the shards are recovered before this returns.
    /// They are also started, unless the node is a shard's only voter and must first learn from the other nodes that its data is not a
    /// restored old copy. Any thread calls `on_failure` when the log can no longer be written.
    ///
    /// # Errors
    /// [`SteeringError`] if the directory or its data cannot be opened, or an earlier start has recorded that the data must not be
    /// served, for example because it is an old copy.
    pub fn start(
        store: Arc<Store>,
        data_dir: Arc<DataDir>,
        identity: Identity,
        config: ControlConfig,
        on_failure: impl Fn(&str) + Send + Sync + 'static,
    ) -> Result<(Box<Steering>, Helm), SteeringError> {
        let segment_size_bytes = store.config().segment_size_bytes;
        let supervisor = Supervisor::open(
            Arc::new(RealDisk),
            data_dir.path().to_owned(),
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
            files: Files::open(data_dir.path()),
            sampler: Sampler::default(),
            stalls_at: Arc::clone(&helm.stalls_at),
            store,
            data_dir,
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
        Ok((Box::new(steering), helm))
    }

    /// Runs the task until the node must stop, and returns the reason.
    pub async fn run(mut self: Box<Self>, peers: Peers, heartbeat: Duration) -> SteeringError {
        let mut ticks = ticks(heartbeat);
        let mut changed = peers.changed();
        self.report_hosts(&peers);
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
                    self.report_hosts(&peers);
                }
                due = ticks.tick() => {
                    *lock(&self.stalls_at) = Some((now() + STALLED + 2 * heartbeat, platform::Thread::current()));
                    self.files.flush(self.log_stall()).await;
                    self.tick(&peers);
                    if let Some(vitals) = self.sampler.sample(&self.store, &peers, due.elapsed()) {
                        self.handle(ControlInput::Vitals(vitals));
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

    fn handle(&mut self, input: ControlInput) {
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
        if matches!(input, ControlInput::Greeted(_)) && self.store.running_shards() > 0 {
            // Refresh this node's status first. A new peer is sent that status, and its health probes fail until it has caught up to the
            // commit indexes in it.
            self.handle(ControlInput::Status(self.status()));
        }
        let is_loss = matches!(input, ControlInput::Lost(_));
        self.handle(input);
        // If a connection was lost but another one to the same peer remains, the event that reports the peer as connected again is already
        // queued, because the peer connections run on this thread. Handle it before the view is published, so that health probes do not see
        // the peer as lost.
        if is_loss && let Ok(next) = self.inputs.try_recv() {
            self.take(next);
        }
    }

    fn report_hosts(&mut self, peers: &Peers) {
        self.compare_clocks(peers);
        let hosts = peers.hosts().into_iter().map(host_view);
        self.handle(ControlInput::Hosts(hosts.collect()));
        let refusal = peers.take_refusal();
        if let Some(HangUp::OldCopy(by)) = &refusal {
            self.handle(ControlInput::RefusedAsCopy(by.to_string()));
        } else if let Some(HangUp::Refused(old @ Refusal::OldRelease { node_id, .. })) = &refusal {
            self.handle(ControlInput::OldRelease(*node_id, old.to_string()));
        } else if let Some(member) = refusal.as_ref().and_then(HangUp::unproven_member) {
            self.handle(ControlInput::Unproven(member.to_string()));
        }
        let foreign = peers.take_foreign();
        if !foreign.is_empty() {
            self.compare_clusters(peers, foreign);
        }
    }

    fn compare_clocks(&mut self, peers: &Peers) {
        // Read this node's clock last. If the process is paused between the two readings, the control logic then notices the pause from the
        // time since its previous comparison, and ignores the peers' readings from before it.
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
            self.handle(ControlInput::Status(status));
            let alive = peers.statuses().into_iter();
            let alive = alive.filter(|peer| peer.state == PeerState::Alive);
            let round_trips = alive.filter_map(|peer| Some((peer.node_id, peer.rtt?)));
            self.handle(ControlInput::RoundTrips(round_trips.collect()));
            self.compare_clusters(peers, peers.take_foreign());
        }
        if let Some(running) = self.store.running() {
            running
                .memory
                .note_statuses(self.supervisor.control().statuses());
        }
        self.purger.tick(&self.store, now);
        self.handle(ControlInput::Tick);
        self.handle(ControlInput::ShareEvents);
    }

    /// Refreshes the cluster summary in this node's handshakes, and passes the summaries from nodes of other clusters to the supervisor.
    fn compare_clusters(&mut self, peers: &Peers, foreign: Vec<ForeignNode>) {
        let Some(map) =
            (self.supervisor.control().map()).filter(|_| self.store.running_shards() > 0)
        else {
            return;
        };
        let shards = self.store.statuses();
        let summary = ClusterSummary {
            age: match map.founded_at {
                Some(founded_at) => Some(SystemClock.now().since(founded_at)),
                None => directory_age(self.data_dir.path()),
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
        self.handle(input);
        if !outdated.is_empty() {
            self.handle(ControlInput::Outdated(outdated.into_iter().collect()));
        }
    }

    fn status(&self) -> NodeStatus {
        let usage = self.files.usage();
        let limit_bytes = self.store.detect_memory_limit().map(|limit| limit.bytes);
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

    /// Runs `work`, which may create and open the log, and so block on the disk. If the shards have not started but peers are connected,
    /// `work` runs on another thread, because this one must keep sending heartbeats.
    async fn set_up<T: Send + 'static>(
        mut self: Box<Self>,
        work: fn(&mut Steering) -> Result<T, SteeringError>,
    ) -> Result<(Box<Self>, T), SteeringError> {
        let may_block = self.store.running_shards() == 0 && self.store.has_peers();
        let run = move || work(&mut self).map(|output| (self, output));
        if !may_block {
            return run();
        }
        let task = tokio::task::spawn_blocking(run).await;
        task.unwrap_or(Err(SteeringError::Stopped("the node is stopping")))
    }

    async fn carry_out(mut self: Box<Self>, peers: &Peers) -> Result<Box<Self>, SteeringError> {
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
            None => self.store.open(&Dirs::of(self.data_dir.path()))?,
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

/// Writes the last audit events to the cluster's event history, such as the `SHUTDOWN` that stops the node.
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

/// The age of the data directory, which substitutes for the age of a cluster that has not recorded its bootstrap time.
fn directory_age(path: &Path) -> Option<Duration> {
    path.metadata().ok()?.created().ok()?.elapsed().ok()
}
