//! A cluster, its clients, an operator and what goes wrong, in one thread.
//!
//! 1. [`World::new`] puts all that a [`Plan`] has into the queue of events.
//! 2. [`World::run`] takes one event after the other and hands it to whom it concerns. Time passes between
//!    events alone; an event and all that follows from it at once is one step of one process.
//! 3. When the last fault has ended, the cluster must recover: `health`. Then histories are judged.
//! 4. Some runs end with a [`Disaster`], which has checks of its own.

mod clients;
mod disasters;
mod faults;
mod health;
mod lives;
mod memory;
mod pipelines;
pub mod round_trips;
pub mod scale;
mod space;
mod table;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::{NodeId, Rng};
use wal::testing::MemDisk;

use crate::clock::MachineClock;
use crate::fault::{ProtocolStep, Victim};
use crate::history::{History, Outcome};
use crate::invariants::indexes::{self, SearchCounts};
use crate::invariants::{Finished, Violation, Witness};
use crate::linearizability::register::Clocks;
use crate::network::{Delay, EndId, Machine, Network};
use crate::pipeline::Record;
use crate::plan::{Disaster, Plan};
use crate::planted::Planted;
use crate::process::log::new_disk;
use crate::process::peers::address;
use crate::process::{Caller, Former, Process, Settings, TieringCounts};
use crate::scene::queue::EventQueue;
use crate::scene::{Event, NoiseLevel, Scene};

use self::clients::Clients;
use self::health::Health;
pub use self::memory::Pressure;
use self::transactions::Transactions;

/// Search indexes are checked after every so many events.
const INDEX_CHECK_EVENTS: u64 = 200;

/// A place for a node: clocks, a disk, and maybe a process.
struct Site {
    machine: Machine,
    clock: MachineClock,
    disk: Arc<MemDisk>,
    /// How many disks there were before.
    disks: u32,
    /// How often it has lost power.
    boot: u32,
    process: Option<Process>,
    /// The node that ran here last.
    node: Option<NodeId>,
    /// When a node first served from this disk.
    serving_since: Option<Duration>,
    /// A process is stopped as by SIGSTOP, and what happens to it meanwhile.
    paused: Option<Vec<Event>>,
    /// When it goes on; with two pauses at once, after the later one.
    resumes: Duration,
    /// Nothing is ever started here again.
    is_gone: bool,
    /// It is to be started at some time: by a `Start` that is in the queue.
    is_to_start: bool,
    /// Not before that time.
    down_until: Duration,
    /// The power was cut; its peers were not told.
    is_dark: bool,
    /// A bit on the disk flipped: the node may refuse to start.
    is_rotten: bool,
    /// What a planted bug lets the next disk remember.
    former: Option<Former>,
}

impl Site {
    /// Closes a client's connection to the process, if one runs here.
    fn hang_up(&mut self, caller: Caller, now: Duration) {
        if let Some(process) = &mut self.process {
            process.front.hang_up(caller, self.clock.monotonic(now));
        }
    }

    /// Whether a node runs here, or is to.
    fn is_wanted(&self) -> bool {
        !self.is_gone && (self.process.is_some() || self.is_to_start)
    }

    fn is_serving(&self) -> bool {
        self.process.as_ref().is_some_and(Process::is_serving)
    }
}

/// See the module.
pub struct World {
    plan: Plan,
    settings: Settings,
    scene: Scene,
    sites: Vec<Site>,
    clients: Clients,
    history: History,
    transactions: Transactions,
    sessions: table::Sessions,
    fills: memory::Fills,
    health: Health,
    shortages: space::Shortages,
    /// The greatest and the least error of any wall clock at any time, in milliseconds.
    clock_errors: (i64, i64),
    /// Which process was paused or crashed by which fault does not matter; wishes of operators do.
    wishes: BTreeMap<usize, Duration>,
    events: u64,
}

/// A run that broke no promise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// How much time passed in it.
    pub simulated: Duration,
    /// How many events there were.
    pub events: u64,
    /// How many entries were committed.
    pub committed: u64,
    /// How many batches of slots have moved.
    pub handovers: u64,
    /// The cluster's format at the end.
    pub format: Option<base::Format>,
    /// How many operations clients sent, and how they ended.
    pub calls: Calls,
    /// How the transactions of the multi-key workload ended.
    pub transactions: Calls,
    /// The steps of the commit protocol at which a node crashed.
    pub crashed_at: BTreeSet<(ProtocolStep, Victim)>,
    /// How many histories of keys were judged.
    pub finished: Finished,
    /// How many states were restored from the archive, and how many of its bases compared with a replay.
    pub restored: (u64, u64),
    /// The effects of the plan's memory limit.
    pub pressure: Pressure,
    /// What searches have met.
    pub searches: SearchCounts,
    /// The use of segments.
    pub tiering: TieringCounts,
    /// See [`Witness::may_have_lost_writes`].
    pub lost_writes: bool,
    /// The disaster that ended it. The other fields describe the time before.
    pub disaster: Option<Disaster>,
    /// A hash of the number of events, the clients' replies with their times, and the replicas' states. A refactoring keeps it.
    pub digest: u64,
}

/// How operations of clients ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Calls {
    /// With an answer.
    pub answered: u64,
    /// Nobody knows.
    pub unknown: u64,
    /// With a refusal that promises that nothing was done.
    pub refused: u64,
}

impl World {
    /// Everything is about to begin.
    pub fn new(plan: Plan, planted: Option<Planted>, traced: bool) -> World {
        let delay = Delay {
            least: plan.delay.0,
            most: plan.delay.1,
        };
        let scene = Scene {
            queue: EventQueue::default(),
            network: Network::new(Rng::of(plan.seed, 10), delay),
            chance: Rng::of(plan.seed, 11),
            witness: Witness::default(),
            violation: None,
            damage_met_at: None,
            removals: Default::default(),
            tiering: TieringCounts::default(),
            planted,
            newer: plan.newer,
            patient: plan.patient,
            crashes: BTreeMap::new(),
            step_crashes: Vec::new(),
            slow_step: None,
            crashed_at: BTreeSet::new(),
            noise: NoiseLevel::default(),
            deaf: BTreeSet::new(),
            is_in_disaster: false,
            slow_disks: BTreeMap::new(),
            hung_disks: BTreeMap::new(),
            no_room: None,
            pauses_in_read: BTreeMap::new(),
            faults_end: plan.turmoil.1,
            trace: traced.then(Vec::new),
            processes: 0,
            pipelines: plan.pipelines.iter().enumerate().map(Record::of).collect(),
            proposals: BTreeMap::new(),
            store: crate::archive::ObjectStore::new(plan.seed),
        };
        let settings = Settings {
            cold_machine: plan.cold_machine,
            heartbeat: Duration::from_millis(100),
            election: Duration::from_millis(500),
            patience: match planted {
                Some(Planted::LateReplies) => shard::Commands::OUTAGE,
                _ => Duration::from_secs(2),
            },
            down_after: Duration::from_secs(4),
            lease: plan.lease || planted == Some(Planted::LeaseOnStoppedClock),
            lone_follower_reads: plan.lone_follower_reads,
            short_read_bytes: match plan.long_reads {
                true => 0,
                false => engine::SHORT_BYTES,
            },
            apply_allowance: plan.apply_allowance.unwrap_or(engine::SHORT_BYTES),
            slice_steps: plan.slice_steps.unwrap_or(engine::watch::SLICE_STEPS),
            apply_stall: health::apply_stall(&plan),
            has_transactions: !plan.work.is_empty(),
            has_calls: plan.has_calls() || plan.archive,
            has_archive: plan.archive,
            spares_majority: plan.spares_majority,
            demands_progress: plan.progress.is_some(),
            has_scarce_memory: plan.scarce_memory,
            memory: plan
                .memory
                .clone()
                .filter(|_| planted != Some(Planted::NoMemoryGuard)),
            has_pubsub: plan.pubsub,
            has_events: plan.events,
            oldest_format: plan.oldest_format(),
            shards: plan.shards,
            replicas: plan.replicas,
            zones: plan.zones,
            verify_interval: Duration::from_secs(5),
            storage: plan.storage,
            hosts: (0..plan.founders)
                .map(|number| address(Machine(number)))
                .collect(),
        };
        let mut chance = Rng::of(plan.seed, 12);
        let sites = (0..plan.machines).map(|number| {
            let booted = chance.millis(0, 3_600_000);
            Site {
                machine: Machine(number),
                clock: MachineClock::new(booted, plan.wall_offsets[usize::from(number)]),
                disk: new_disk(plan.disk_bytes),
                disks: 0,
                boot: 0,
                process: None,
                node: None,
                serving_since: None,
                paused: None,
                resumes: Duration::ZERO,
                is_gone: false,
                is_to_start: false,
                down_until: Duration::ZERO,
                is_dark: false,
                is_rotten: false,
                former: None,
            }
        });
        let mut world = World {
            settings,
            scene,
            sites: sites.collect(),
            clients: Clients::new(&plan),
            history: History::default(),
            transactions: Transactions::default(),
            sessions: table::Sessions::default(),
            fills: memory::Fills::default(),
            health: Health::default(),
            shortages: space::Shortages::default(),
            clock_errors: (i64::MIN, i64::MAX),
            wishes: BTreeMap::new(),
            events: 0,
            plan,
        };
        for number in 0..world.plan.founders {
            let wait = chance.millis(0, world.plan.apart.as_millis() as u64);
            world.sites[usize::from(number)].is_to_start = true;
            world.scene.after(wait, Event::Start(Machine(number)));
        }
        for (number, (at, _)) in world.plan.faults.iter().enumerate() {
            world.scene.queue.put(*at, Event::Fault(number));
        }
        for (number, pipeline) in world.plan.pipelines.iter().enumerate() {
            world.scene.queue.put(pipeline.at, Event::Packet(number));
            if let Some(timeout) = pipeline.timeout {
                world
                    .scene
                    .queue
                    .put(pipeline.at + timeout, Event::HangUp(number));
            }
        }
        world.clients.begin(&mut world.scene);
        world.transactions.begin(&world.plan, &mut world.scene);
        world.scene.queue.put(world.plan.turmoil.1, Event::Look);
        world
    }

    /// Runs to the end, or to the first broken promise.
    ///
    /// # Errors
    /// That.
    pub fn run(&mut self) -> Result<Report, Violation> {
        self.note_clocks();
        while let Some(event) = self.scene.queue.take(Duration::MAX) {
            self.events += 1;
            if self.step(event) {
                break;
            }
            self.note_shortages();
            if self.events.is_multiple_of(INDEX_CHECK_EVENTS) {
                self.check_indexes()?;
            }
            if let Some(violation) = self.scene.violation.take() {
                return Err(violation);
            }
        }
        self.note_clocks();
        let error = self.clock_errors.0.saturating_sub(self.clock_errors.1);
        // Clocks show whole milliseconds.
        let error = Duration::from_millis(error.unsigned_abs() + 2);
        let clocks = Clocks {
            apart: error,
            no_room: self.scene.no_room,
        };
        self.check_archive()?;
        self.check_indexes()?;
        let transactions = self.check_transactions()?;
        let pressure = self
            .plan
            .memory
            .as_ref()
            .map(|it| self.check_memory(it))
            .transpose()?;
        let finished = match self.plan.has_table() {
            // The replay of the logs knows no budgets.
            _ if pressure.is_some() => Finished::default(),
            true => self.check_table()?,
            false => self.scene.witness.finished(
                &self.history,
                &self.plan,
                &self.scene.pipelines,
                clocks,
                self.settings.apply_stall.end,
                self.hash_seed(),
            )?,
        };
        let mut calls = Calls::default();
        for call in &self.history.calls {
            match call.outcome {
                Outcome::Answered(..) => calls.answered += 1,
                Outcome::Unknown => calls.unknown += 1,
                Outcome::NotTaken => calls.refused += 1,
            }
        }
        Ok(Report {
            simulated: self.scene.now(),
            events: self.events,
            committed: self.scene.witness.committed(),
            handovers: self.scene.witness.handovers(),
            format: self.newest_map().map(cluster_map::ClusterMap::format),
            calls,
            transactions,
            crashed_at: self.scene.crashed_at.clone(),
            finished,
            pressure: pressure.unwrap_or_default(),
            searches: self.scene.witness.searches,
            tiering: self.scene.tiering,
            restored: self.scene.store.checked,
            lost_writes: self.scene.witness.may_have_lost_writes(),
            digest: self.digest(),
            disaster: match self.plan.disaster {
                Some(disaster) => self.run_disaster(disaster)?,
                None => None,
            },
        })
    }

    fn digest(&mut self) -> u64 {
        let replies = (
            &self.history,
            &self.scene.pipelines,
            self.transactions.history(),
            self.sessions.ended(),
        );
        let run = (self.events, self.scene.chance.draw());
        let states = self.scene.witness.states_digest();
        base::fnv1a(format!("{replies:?} {run:?} {states}").bytes())
    }

    /// What happened, if the run was traced.
    pub fn trace(&mut self) -> Vec<String> {
        self.scene.trace.take().unwrap_or_default()
    }

    /// What clients did.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Lets one event happen; whether the run is over.
    fn step(&mut self, event: Event) -> bool {
        match event {
            Event::Arrival(end) => {
                if let Some(machine) = self.scene.network.machine(end) {
                    self.at(machine, event);
                }
            }
            Event::Dialled { machine, .. }
            | Event::Accepted { machine, .. }
            | Event::Alarm { machine, .. }
            | Event::Synced { machine, .. }
            | Event::Job { machine, .. }
            | Event::Fetched { machine, .. }
            | Event::Readable(machine)
            | Event::Leave { machine, .. }
            | Event::Late { machine, .. } => self.at(machine, event),
            Event::Request { machine, call } => {
                if self.sites[machine.index()].process.is_some() {
                    self.at(machine, event);
                } else {
                    self.answered(call, Outcome::NotTaken);
                }
            }
            Event::Client(client) => self
                .clients
                .next(client, &mut self.history, &mut self.scene),
            Event::Answer { call, outcome } => self.answered(call, outcome),
            Event::Packet(number) => self.send_packet(number),
            Event::HangUp(number) => self.hang_up(number),
            Event::Work(client) => self.begin_work(client),
            Event::Replies(number, replies) => self.continue_work(number, replies),
            Event::WorkTimeout(number) => self.time_out_work(number),
            Event::GiveUp(call) => self.give_up(call),
            Event::Fault(number) => self.begin_fault(number),
            Event::FaultEnds(number) => self.end_fault(number),
            Event::StepCrash(crash, machine, shard) => self.crash_at_step(crash, machine, shard),
            Event::Start(machine) => self.start(machine),
            Event::Resume(machine) => self.resume(machine),
            Event::Wish(number) => self.wish(number),
            Event::Look => return self.look(),
        }
        false
    }

    /// Something happens to the process of a machine, if that is not stopped.
    fn at(&mut self, machine: Machine, event: Event) {
        let site = &mut self.sites[machine.index()];
        if let Some(stalled) = &mut site.paused {
            stalled.push(event);
            return;
        }
        let Site { process, clock, .. } = site;
        let Some(process) = process else { return };
        let scene = &mut self.scene;
        let is_this = |number| number == process.home.process;
        match event {
            Event::Arrival(end) => process.arrived(end, clock, scene),
            Event::Accepted { end, .. } => process.accepted(end, clock, scene),
            Event::Dialled {
                process: number,
                dial,
                to,
                passed,
                ..
            } if is_this(number) => self.dialled(machine, dial, to, passed),
            Event::Alarm {
                process: number,
                number: alarm,
                ..
            } if is_this(number) => process.rings(alarm, clock, scene),
            Event::Synced {
                process: number, ..
            } if is_this(number) => process.synced(clock, scene),
            Event::Job {
                process: number,
                shard,
                ..
            } if is_this(number) => process.advance_job(shard, clock, scene),
            Event::Fetched {
                process: number,
                shard,
                ..
            } if is_this(number) => process.end_fetch(shard, clock, scene),
            Event::Leave {
                process: number,
                call,
                hangs_up,
                ..
            } if is_this(number) => process.leave(call, hangs_up, clock, scene),
            Event::Late {
                process: number,
                shard,
                from,
                bytes,
                ..
            } if is_this(number) => process.late(shard, from, bytes, clock, scene),
            Event::Readable(_) => process.wake(clock, scene),
            Event::Request { call, .. } => {
                let asked = &self.history.calls[call];
                process.request(call, asked.key, asked.op, clock, scene);
            }
            _ => {}
        }
        self.after_step(machine);
    }

    /// A connection that a process wanted is made now, or not.
    fn dialled(&mut self, machine: Machine, dial: usize, to: Machine, passed: bool) {
        let there = self.sites.get(to.index());
        let listens = there.is_some_and(|there| there.process.is_some());
        let end: Option<EndId> =
            (passed && listens).then(|| self.scene.network.connect(machine, to));
        if let Some(end) = end {
            let accepted = Event::Accepted {
                machine: to,
                end: end.other(),
            };
            self.scene.after(Duration::ZERO, accepted);
        }
        let Site { process, clock, .. } = &mut self.sites[machine.index()];
        if let Some(process) = process {
            process.dialled(dial, end, clock, &mut self.scene);
        }
    }

    /// What a step of a process may have led to: a pause, or its end.
    fn after_step(&mut self, machine: Machine) {
        let site = &mut self.sites[machine.index()];
        let Some(process) = &mut site.process else {
            return;
        };
        if process.is_serving() {
            site.serving_since.get_or_insert(self.scene.now());
        }
        let paused = std::mem::take(&mut process.paused);
        if let Some(doom) = process.doom.take() {
            self.end_process(machine, &doom);
        } else if paused > Duration::ZERO {
            self.pause(machine, paused);
        }
    }

    fn check_indexes(&mut self) -> Result<(), Violation> {
        let processes = self.sites.iter().filter_map(|site| site.process.as_ref());
        for (replica, state) in processes.flat_map(Process::replicas) {
            if state.indexes.is_on() && !replica.is_applying() {
                self.scene.witness.searches.compared += indexes::check(replica.id(), state)?;
            }
        }
        Ok(())
    }

    fn hash_seed(&self) -> u64 {
        let mut sites = self.sites.iter();
        let map = sites.find_map(|site| site.process.as_ref()?.map());
        map.expect("the cluster has recovered").hash_seed
    }

    /// Wall clocks may be this far off now.
    fn note_clocks(&mut self) {
        let now = self.scene.now();
        for site in &self.sites {
            let error = site.clock.error_millis(now);
            self.clock_errors.0 = self.clock_errors.0.max(error);
            self.clock_errors.1 = self.clock_errors.1.min(error);
        }
    }
}
