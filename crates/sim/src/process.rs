//! One run of a node: the parts that ship, driven by the simulated world instead of threads, sockets and
//! clocks. What `runtime` does with threads and locks is done here one after the other.

mod archive;
mod calls;
mod connection;
mod driver;
mod environment;
mod fetches;
mod follower_reads;
mod host;
mod jobs;
pub mod log;
mod mail;
mod memory;
mod node_host;
mod operator;
mod orders;
pub mod peers;
mod pubsub;
mod reads;
mod requests;
mod resize;
mod searching;
mod snapshots;
mod start;
mod steps;
mod tiering;
mod turns;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use base::{Moment, NodeId, ReplicaId, Rng, ShardId};
use keyspace::ShardState;
use node::dispatch::Dispatched;
use node::{
    ControlInput, FromPeer, Inputs, KnownSettings, Lease, Order, Outputs, Supervisor, Turn,
};
use shard::{Job, Ticket};
use wal::Identity;
use wal::testing::MemDisk;

use self::log::NodeLog;
use self::peers::Peers;
use self::snapshots::Tasks;
use crate::clock::MachineClock;
use crate::fault::{Death, Effect};
use crate::invariants::Home;
use crate::planted::Planted;
use crate::scene::{CrashAt, Event, Scene};

pub use self::requests::{Caller, FrontEnd};
pub use self::start::{Former, StartError, Starting, files, forget_identity, take_torn_record};
pub use self::tiering::{TieringCounts, rot_values};

/// Settings that all nodes of a run share.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Between two heartbeats.
    pub heartbeat: Duration,
    /// The least election timeout.
    pub election: Duration,
    /// How long requests wait for a leader.
    pub patience: Duration,
    /// After how long a node that is gone is replaced.
    pub down_after: Duration,
    /// Whether reads are served under a lease.
    pub lease: bool,
    /// See [`Plan::lone_follower_reads`](crate::plan::Plan::lone_follower_reads).
    pub lone_follower_reads: bool,
    /// Reads that may look at more run elsewhere.
    pub short_read_bytes: usize,
    /// See [`node::TurnConfig::apply_allowance`].
    pub apply_allowance: usize,
    /// See [`node::TurnConfig::slice_steps`].
    pub slice_steps: u64,
    /// A long apply that begins in this period lasts until its end.
    pub apply_stall: std::ops::Range<Duration>,
    /// Whether clients run the multi-key workload.
    pub has_transactions: bool,
    /// Whether the plan has exports, saves, waits and broadcasts. Otherwise every broadcast is lost.
    pub has_calls: bool,
    /// Whether nodes have a continuous backup.
    pub has_archive: bool,
    /// See [`Plan::spares_majority`](crate::plan::Plan::spares_majority).
    pub spares_majority: bool,
    /// See [`Plan::progress`](crate::plan::Plan::progress).
    pub demands_progress: bool,
    /// See [`Plan::memory`](crate::plan::Plan::memory).
    pub memory: Option<crate::plan::MemoryLimit>,
    /// See [`Plan::scarce_memory`](crate::plan::Plan::scarce_memory).
    pub has_scarce_memory: bool,
    /// See [`Plan::pubsub`](crate::plan::Plan::pubsub).
    pub has_pubsub: bool,
    /// See [`Plan::events`](crate::plan::Plan::events).
    pub has_events: bool,
    /// See [`Plan::oldest_format`](crate::plan::Plan::oldest_format).
    pub oldest_format: base::Format,
    /// How many shards a founder makes.
    pub shards: u32,
    /// How many voters they should have.
    pub replicas: u32,
    /// See [`Plan::zones`](crate::plan::Plan::zones).
    pub zones: u8,
    /// The time between consistency checks of a shard.
    pub verify_interval: Duration,
    /// The founders.
    pub hosts: Vec<peer::HostAddr>,
    /// The fsync modes and the limits of backpressure.
    pub storage: crate::plan::Storage,
    /// See [`Plan::cold_machine`](crate::plan::Plan::cold_machine).
    pub cold_machine: Option<crate::network::Machine>,
}

impl Settings {
    /// What requests of one shard may take that wait.
    pub const FORWARD_LIMIT_BYTES: usize = 1 << 20;
    /// Small, so that runs turn many.
    pub const SEGMENT_BYTES: u64 = 16 << 10;
    /// With a larger log, a snapshot is made.
    pub const LOG_BYTES: u64 = 96 << 10;
    /// What is kept of a log for a replica that is being filled.
    pub const CATCH_UP_BYTES: usize = 16 << 10;
}

/// One shard on a node.
struct ShardHost {
    turn: Turn,
    inputs: Inputs,
    keyspace: ShardState,
    /// Under way elsewhere.
    job: Option<Job>,
    /// Likewise.
    link_task: Option<keyspace::indexes::LinkTask>,
    /// Likewise, each with the true time of its end.
    fetches: Vec<(Duration, keyspace::tier::Fetch)>,
    dispatched: Dispatched,
    /// Entries after this one count as replay cost.
    replay_from: u64,
    lease: Lease,
    /// When the term last changed, in true time.
    term_since: Duration,
}

/// See the module.
pub struct Process {
    /// Where, and which of all processes of the run.
    pub home: Home,
    disk: Arc<MemDisk>,
    settings: Settings,
    chance: Rng,
    peers: Peers,
    supervisor: Supervisor<MemDisk>,
    known: Arc<KnownSettings>,
    log: Option<NodeLog>,
    shards: BTreeMap<ShardId, ShardHost>,
    /// The shards that have work now, and those that have a time for their [next turn](Outputs::next_turn).
    due: BTreeSet<ShardId>,
    next_turns: BTreeMap<ShardId, Duration>,
    tasks: Option<Box<Tasks>>,
    snapshots: Option<Arc<wal::Snapshots<MemDisk>>>,
    /// Its values on disk, once its shards have started.
    pub tiering: Option<Arc<node::tiering::Tiering<MemDisk>>>,
    wanted_snapshots: BTreeSet<ShardId>,
    /// Created when the shards start, for a planted bug.
    former_replicas: Vec<(ShardId, ReplicaId)>,
    /// The hash seed and the memory accounting of its shards, once they have started.
    started: Option<(u64, Arc<node::NodeMemory>)>,
    resize: resize::ResizeDriver,
    job_gate: node::JobGate,
    control_inputs: VecDeque<ControlInput>,
    clock_limits: node::ClockLimits,
    /// The number of the hub's last change that control was told of.
    changes_told: Option<u64>,
    next_tick: Duration,
    /// The longest delay of a tick since control has had one.
    tick_delay: Duration,
    next_second: Duration,
    /// Control gets every other one.
    ticks: u64,
    /// When a turn last found the log full, in true time.
    pub was_full_at: Option<Duration>,
    /// The setting of this start.
    pub fsync: node::Fsync,
    /// How often the machine had lost power at this start.
    boot: u32,
    alarm: Option<(Duration, u64)>,
    alarms: u64,
    /// Since when it is to stop, if it is.
    stopping: Option<Duration>,
    /// How it dies, once it is to die.
    pub doom: Option<Doom>,
    /// Its last answer to an operator.
    pub admin_answer: Option<Result<String, String>>,
    /// Its client connections.
    pub front: FrontEnd,
    /// How long it was stopped in the middle of what it did last.
    pub paused: Duration,
    /// What came of the turn in the middle of which it was stopped: nobody hears of it before it goes on.
    halted: Option<(ShardId, Outputs)>,
    /// The recovered replicas, while they wait to be started.
    opened: Option<Box<start::Opened>>,
}

/// The end of a process that is to end now.
#[derive(Clone, Debug)]
pub struct Doom {
    /// How.
    pub death: Death,
    /// For how long nothing runs there then; as long as the fault says that brought it about, if `None`.
    pub down: Option<Duration>,
    /// It is never to be started again.
    pub for_ever: bool,
    /// For people.
    pub why: String,
}

const SECOND: Duration = Duration::from_secs(1);
/// A node that is to stop waits so long for others to lead.
const STOP_PATIENCE: Duration = Duration::from_secs(1);

impl Process {
    /// Of the data directory.
    pub fn identity(&self) -> &Identity {
        self.supervisor.identity()
    }

    /// Whether control has reported readiness.
    pub fn is_ready(&self) -> bool {
        self.supervisor.view().is_ready
    }

    /// Whether it reports itself as slow.
    pub fn is_slow(&self) -> bool {
        self.supervisor
            .view()
            .slow
            .contains_key(&self.identity().node)
    }

    /// The state of the cluster, as this node reports it.
    pub fn cluster_state(&self) -> node::ClusterState {
        self.supervisor.view().state
    }

    /// Whether it serves clients.
    pub fn is_serving(&self) -> bool {
        self.log.is_some() && self.started.is_some()
    }

    /// Whether it was told to stop.
    pub fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// How many shards it knows of.
    pub fn shard_count(&self) -> Option<u32> {
        self.started.as_ref().map(|_| self.known.shards())
    }

    /// The turn of a shard and the state of its replica.
    pub fn shard(&self, shard: ShardId) -> Option<(&Turn, &ShardState)> {
        let host = self.shards.get(&shard)?;
        Some((&host.turn, &host.keyspace))
    }

    /// All replicas.
    pub fn replicas(&self) -> impl Iterator<Item = (&shard::Shard, &ShardState)> {
        self.shards
            .values()
            .filter_map(|host| Some((host.turn.shard()?, &host.keyspace)))
    }

    /// Whether it has found replicas that [`Process::replicas`] lacks, because they wait for the reports of other nodes.
    pub fn has_waiting_replicas(&self) -> bool {
        self.opened.is_some()
    }

    /// The map as this node knows it.
    pub fn map(&self) -> Option<&cluster_map::ClusterMap> {
        self.supervisor.control().map()
    }

    /// Whether the log has no space left.
    pub fn log_is_full(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_full())
    }

    /// See [`node::NodeLog::has_space`].
    pub fn log_has_room(&self, bytes: usize, priority: shard::Priority) -> bool {
        let log = self.log.as_ref();
        log.is_none_or(|log| log.has_space(bytes, priority))
    }

    /// The slot map by which this node routes.
    pub fn slot_map(&self) -> base::SlotMap {
        self.known.slots.get()
    }

    /// The cluster's format, as this node knows it.
    pub fn format(&self) -> base::Format {
        self.known.format()
    }

    /// Whether the disk says of all that is in the log that it is durable.
    pub fn log_is_settled(&self) -> bool {
        self.log.as_ref().is_some_and(NodeLog::is_settled)
    }

    /// A connection was made or not.
    pub fn dialled(
        &mut self,
        dial: usize,
        end: Option<crate::network::EndId>,
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        self.peers.dialled(dial, end, clock.moment(scene.now()));
        self.work(clock, scene);
    }

    /// Somebody has dialled this node.
    pub fn accepted(
        &mut self,
        end: crate::network::EndId,
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        let now = clock.moment(scene.now());
        self.peers.accept(end, now);
        self.peers.arrived(end, now, scene);
        self.work(clock, scene);
    }

    /// Something may have arrived.
    pub fn arrived(&mut self, end: crate::network::EndId, clock: &MachineClock, scene: &mut Scene) {
        if !self.peers.has(end) {
            return;
        }
        let now = clock.moment(scene.now());
        self.peers.arrived(end, now, scene);
        self.peers.run(now, scene);
        // Most of what arrives is pings, which concern nobody else.
        if !self.peers.events.is_empty() || self.changes_told != Some(self.peers.hub().changes()) {
            self.work(clock, scene);
        }
    }

    /// A clock rings.
    pub fn rings(&mut self, number: u64, clock: &MachineClock, scene: &mut Scene) {
        if self.alarm.is_some_and(|(_, set)| set == number) {
            self.alarm = None;
            self.work(clock, scene);
        }
    }

    /// The clock of the machine runs at another rate: alarms are set anew.
    pub fn clock_changed(&mut self, clock: &MachineClock, scene: &mut Scene) {
        self.alarm = None;
        self.set_alarm(clock, scene);
    }

    /// A sync has taken its time.
    pub fn synced(&mut self, clock: &MachineClock, scene: &mut Scene) {
        let Some(log) = &mut self.log else { return };
        if let Some(woken) = log.finish_sync() {
            while let Some(records) = log.pop_durable() {
                scene.witness.durable(&records);
            }
            if let Some(crash) = scene.reach(self.home.machine, Effect::Synced) {
                return self.die_at(crash);
            }
            for (&shard, host) in &self.shards {
                let awaited = host.turn.awaited_of_log();
                if woken == node::Woken::All || awaited.is_some_and(|it| it <= log.durable()) {
                    self.due.insert(shard);
                }
            }
        }
        self.work(clock, scene);
    }

    /// A Raft message comes late.
    pub fn late(
        &mut self,
        shard: ShardId,
        from: NodeId,
        bytes: Vec<u8>,
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        self.hear(shard, FromPeer::Raft { from, bytes });
        self.work(clock, scene);
    }

    /// An operator asks.
    pub fn admin(&mut self, command: node::AdminCommand, clock: &MachineClock, scene: &mut Scene) {
        let ticket = Ticket(self.chance.draw() >> 1);
        self.control_inputs
            .push_back(ControlInput::Admin { ticket, command });
        self.work(clock, scene);
    }

    /// As if a consistency check had outvoted its replica.
    pub fn quarantine(&mut self, shard: ShardId, clock: &MachineClock, scene: &mut Scene) {
        let replica = self.host(shard).turn.shard().map(shard::Shard::replica);
        self.inputs(shard)
            .orders
            .extend(replica.map(Order::Quarantine));
        self.work(clock, scene);
    }

    /// As SIGTERM: leadership is handed over, then the process ends.
    pub fn stop(&mut self, clock: &MachineClock, scene: &mut Scene) {
        let now = clock.monotonic(scene.now());
        self.stopping = Some(now);
        self.front.port.queues.borrow_mut().is_stopping = true;
        for host in self.shards.values_mut() {
            host.inputs.orders.push(Order::HandOver);
        }
        self.due.extend(self.shards.keys());
        self.work(clock, scene);
    }

    /// The orderly part of the end of a process.
    pub fn say_goodbye(&mut self, clock: &MachineClock, scene: &mut Scene) {
        self.peers.stop(clock.moment(scene.now()), scene);
        if let Some(log) = self.log.take() {
            log.close(clock.monotonic(scene.now()));
        }
    }

    fn die_at(&mut self, crash: CrashAt) {
        self.doom = Some(Doom {
            death: crash.death,
            down: Some(crash.down),
            for_ever: false,
            why: format!("at {:?}", crash.effect),
        });
    }

    /// What the disk would lose, for planted bugs.
    pub fn unsynced(&self) -> Option<&[u8]> {
        self.log.as_ref()?.unsynced()
    }

    fn host(&mut self, shard: ShardId) -> &mut ShardHost {
        self.host_of(shard).expect("the shards have started")
    }

    /// The inputs of a shard, which becomes due.
    fn inputs(&mut self, shard: ShardId) -> &mut Inputs {
        self.due.insert(shard);
        &mut self.host(shard).inputs
    }

    /// As in the runtime, a shard has its turn from the moment that anything names it.
    fn host_of(&mut self, shard: ShardId) -> Option<&mut ShardHost> {
        if !self.shards.contains_key(&shard) {
            let (hash_seed, memory) = self.started.clone()?;
            let mut turn = Turn::new(self.turn_config(shard, hash_seed));
            turn.share_memory(memory);
            self.add_shard(shard, turn, ShardState::new(hash_seed));
            let settings = Order::Settings(Arc::new(self.known.get().of_data()));
            self.host(shard).inputs.orders.push(settings);
        }
        self.shards.get_mut(&shard)
    }

    fn add_shard(&mut self, shard: ShardId, turn: Turn, keyspace: ShardState) {
        let host = ShardHost {
            replay_from: turn.shard().map_or(0, shard::Shard::snapshot_index),
            turn,
            inputs: Inputs::default(),
            keyspace,
            job: None,
            link_task: None,
            fetches: Vec::new(),
            dispatched: Dispatched::default(),
            lease: Lease::default(),
            term_since: Duration::ZERO,
        };
        self.shards.insert(shard, host);
        self.due.insert(shard);
    }

    fn turn_config(&self, shard: ShardId, hash_seed: u64) -> node::TurnConfig {
        node::TurnConfig {
            shard,
            node: self.identity().node,
            request_timeout: self.settings.patience,
            short_read_bytes: self.settings.short_read_bytes,
            apply_allowance: self.settings.apply_allowance,
            slice_steps: self.settings.slice_steps,
            // Indexes have few vectors here.
            task_backlog: 2,
            heartbeat: self.settings.heartbeat,
            election: self.settings.election,
            lease: self.settings.lease,
            hash_seed,
            format: self.known.format(),
            forward_limit_bytes: Settings::FORWARD_LIMIT_BYTES,
            catch_up_bytes: Settings::CATCH_UP_BYTES,
        }
    }

    fn hear(&mut self, shard: ShardId, news: FromPeer) {
        if let Some(host) = self.shards.get_mut(&shard) {
            host.inputs.from_peers.push(news);
            self.due.insert(shard);
        }
    }

    /// Does all that is to be done now.
    fn work(&mut self, clock: &MachineClock, scene: &mut Scene) {
        let now = clock.moment(scene.now());
        if let Some((shard, out)) = self.halted.take() {
            self.hand_out(shard, out, scene);
        }
        self.measure_memory(scene);
        self.pass_time(now);
        loop {
            self.peers.run(now, scene);
            self.tell_hosts(now);
            if scene.has(Planted::OwnClockTrusted) {
                self.clock_limits = node::ClockLimits::NONE;
            }
            let mut is_busy = false;
            while let Some(event) = self.peers.events.pop_front() {
                self.hear_peer(event, clock, scene);
                is_busy = true;
            }
            while let Some(input) = self.control_inputs.pop_front() {
                self.control(input, clock, scene);
                is_busy = true;
                if self.doom.is_some() {
                    return;
                }
            }
            let due: Vec<ShardId> = self.due.iter().copied().collect();
            for shard in due {
                tiering::with_disk(false, || self.turn(shard, clock, scene));
                is_busy = true;
                if self.halted.is_some() {
                    return self.set_alarm(clock, scene);
                }
                if self.doom.is_some() {
                    return;
                }
            }
            is_busy |= tiering::with_disk(false, || self.serve_clients(clock, scene));
            self.run_tasks(now.monotonic, scene);
            if self.doom.is_some() {
                return;
            }
            is_busy |= self.run_errands(now.monotonic, scene);
            self.write_log(now, scene);
            if self.doom.is_some() {
                return;
            }
            if !is_busy {
                break;
            }
        }
        if let Some(since) = self.stopping {
            let leads = self.shards.values().any(|host| host.turn.leads());
            if !leads || now.monotonic >= since + STOP_PATIENCE {
                self.doom = Some(Doom {
                    death: Death::Stop,
                    down: None,
                    for_ever: false,
                    why: "stopped".into(),
                });
                return;
            }
        }
        self.set_alarm(clock, scene);
    }

    fn pass_time(&mut self, now: Moment) {
        let reached = self.next_turns.extract_if(.., |_, at| *at <= now.monotonic);
        self.due.extend(reached.map(|(shard, _)| shard));
        if now.monotonic >= self.next_tick {
            self.tick_delay = self
                .tick_delay
                .max(now.monotonic.saturating_sub(self.next_tick));
            // As a timer that is late: it does not ring twice at once.
            self.next_tick = now.monotonic + self.settings.heartbeat / 2;
            for host in self.shards.values_mut() {
                host.inputs.tick = true;
            }
            self.due = self.shards.keys().copied().collect();
            self.ticks += 1;
            if self.ticks % 2 == 1 {
                self.tick_control(now);
            }
        }
        if now.monotonic >= self.next_second {
            self.next_second = now.monotonic + SECOND;
            if let Some(log) = self.log.as_mut().filter(|log| log.is_full()) {
                log.keep_up();
            }
        }
    }

    fn write_log(&mut self, now: Moment, scene: &mut Scene) {
        let machine = self.home.machine;
        let Some(log) = &mut self.log else { return };
        if let Some(why) = log.failure() {
            self.doom = Some(Doom {
                death: Death::Kill,
                down: None,
                for_ever: false,
                why: why.to_owned(),
            });
            return;
        }
        while let Some(records) = log.pop_durable() {
            scene.witness.durable(&records);
        }
        if log.is_due()
            && let Some(crash) = scene.reach(machine, Effect::Handed)
        {
            return self.die_at(crash);
        }
        if log.write(now.monotonic) {
            if let Some(crash) = scene.reach(machine, Effect::Written) {
                return self.die_at(crash);
            }
            let slow = scene
                .hang_of(machine)
                .or(scene.slow_disks.get(&machine).copied());
            let takes = slow.unwrap_or_else(|| {
                let (least, most) = (Duration::from_micros(200), Duration::from_millis(4));
                scene.chance.between(least, most)
            });
            let process = self.home.process;
            scene.after(takes, Event::Synced { machine, process });
        }
    }

    fn set_alarm(&mut self, clock: &MachineClock, scene: &mut Scene) {
        let mut at = self.next_tick.min(self.next_second);
        let others = [
            Some(self.peers.deadline()),
            self.front.deadline(),
            self.log.as_ref().and_then(|log| log.alarm),
            self.next_turns.values().copied().min(),
            self.tasks.as_deref().map(Tasks::due),
        ];
        for other in others.into_iter().flatten() {
            at = at.min(other);
        }
        let is_due = !self.due.is_empty() && self.log.is_some();
        let has_more = is_due || self.halted.is_some();
        // Time must pass, or two that are due at once would never end.
        let soonest = clock.monotonic(scene.now()) + Duration::from_micros(50);
        at = if has_more { soonest } else { at.max(soonest) };
        if self.alarm.is_some_and(|(set, _)| set <= at) {
            return;
        }
        self.alarms += 1;
        self.alarm = Some((at, self.alarms));
        let when = clock.when(at);
        let event = Event::Alarm {
            machine: self.home.machine,
            process: self.home.process,
            number: self.alarms,
        };
        scene.queue.put(when, event);
    }
}
