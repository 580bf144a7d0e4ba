//! What all machines of a run share: time, the network, chance, the witness.

pub mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{NodeId, ReplicaId, Rng, ShardId};
use engine::Reply;

use crate::fault::{Death, Effect, Machines, ProtocolStep, SlowStep, StepCrash, Victim};
use crate::history::Outcome;
use crate::invariants::oracle::Proposals;
use crate::invariants::{Violation, Witness};
use crate::network::{Due, EndId, Machine, Network};
use crate::pipeline::Record;
use crate::planted::Planted;
use crate::scene::queue::EventQueue;

/// Something that happens at a time. Those that name a process are void once that has ended.
#[derive(Debug)]
pub enum Event {
    /// Something may have arrived at an end of a connection.
    Arrival(EndId),
    /// A connection that a process wanted was made, refused, or timed out.
    Dialled {
        /// Who dialled.
        machine: Machine,
        /// Its process.
        process: u64,
        /// Its number for the attempt.
        dial: usize,
        /// Whom.
        to: Machine,
        /// Whether packets passed; if not, it took too long.
        passed: bool,
    },
    /// Somebody has dialled this machine.
    Accepted {
        /// Which.
        machine: Machine,
        /// The end here.
        end: EndId,
    },
    /// A clock of a process rings.
    Alarm {
        /// Where.
        machine: Machine,
        /// Whose.
        process: u64,
        /// Which alarm; only the last that was set counts.
        number: u64,
    },
    /// A sync of the log has ended.
    Synced {
        /// Where.
        machine: Machine,
        /// Whose.
        process: u64,
    },
    /// A long read or apply is done.
    Job {
        /// Where.
        machine: Machine,
        /// Whose.
        process: u64,
        /// Of which shard.
        shard: ShardId,
    },
    /// A read of a cold value is done.
    Fetched {
        /// Where.
        machine: Machine,
        /// Whose.
        process: u64,
        /// Of which shard.
        shard: ShardId,
    },
    /// A Raft message comes late.
    Late {
        /// Where.
        machine: Machine,
        /// For whom.
        process: u64,
        /// Of which shard.
        shard: ShardId,
        /// The node that sent it.
        from: NodeId,
        /// The message.
        bytes: Vec<u8>,
    },
    /// A client's turn to ask has come, maybe.
    Client(u32),
    /// A request reaches a node.
    Request {
        /// Which.
        machine: Machine,
        /// The call.
        call: usize,
    },
    /// A client waits for a key no longer.
    Leave {
        /// Where.
        machine: Machine,
        /// Whose session it is.
        process: u64,
        /// The call.
        call: usize,
        /// Whether it hangs up, or its time is over.
        hangs_up: bool,
    },
    /// An answer reaches a client.
    Answer {
        /// To which call.
        call: usize,
        /// What it says.
        outcome: Outcome,
    },
    /// A client waits no longer.
    GiveUp(usize),
    /// The client of a pipeline sends commands.
    Packet(usize),
    /// It hangs up.
    HangUp(usize),
    /// A client of the multi-key workload begins its next work.
    Work(u32),
    /// Replies to all commands of that work reach its client.
    Replies(usize, Vec<Reply<'static>>),
    /// Its client waits no longer.
    WorkTimeout(usize),
    /// A process finds input on a client connection.
    Readable(Machine),
    /// A fault begins.
    Fault(usize),
    /// It ends.
    FaultEnds(usize),
    /// A crash strikes, after that machine has sent its step to that shard.
    StepCrash(StepCrash, Machine, ShardId),
    /// A node is started.
    Start(Machine),
    /// A process that was paused goes on.
    Resume(Machine),
    /// An operator's wish is repeated.
    Wish(usize),
    /// How the cluster does is looked at.
    Look,
}

/// A crash that waits for its moment.
#[derive(Clone, Copy, Debug)]
pub struct CrashAt {
    /// In the middle of what.
    pub effect: Effect,
    /// How many times that passes before.
    pub after: u8,
    /// How.
    pub death: Death,
    /// For how long nothing runs there then.
    pub down: Duration,
}

/// How likely Raft messages go astray now, in a thousand.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoiseLevel {
    /// Never come.
    pub dropped: u16,
    /// Come twice.
    pub doubled: u16,
    /// Come late.
    pub late: u16,
}

/// See the module.
pub struct Scene {
    /// When a leader last stepped down for a damaged value. A flipped bit takes effect only when it is read.
    pub damage_met_at: Option<Duration>,
    /// The replica that each shard was last ordered to remove.
    pub removals: BTreeMap<ShardId, ReplicaId>,
    /// The use of segments so far.
    pub tiering: crate::process::TieringCounts,
    /// What is to happen.
    pub queue: EventQueue<Event>,
    /// The network.
    pub network: Network,
    /// Rng within the run.
    pub chance: Rng,
    /// Who sees everything.
    pub witness: Witness,
    /// The first promise that was broken.
    pub violation: Option<Violation>,
    /// The bug that was planted, if one was.
    pub planted: Option<Planted>,
    /// Where nodes run the [next version](crate::newer).
    pub newer: Machines,
    /// Whose election timeout is twice that of the others.
    pub patient: Machines,
    /// Crashes that wait for their moment.
    pub crashes: BTreeMap<Machine, CrashAt>,
    /// Crashes that wait for their step of the commit protocol.
    pub step_crashes: Vec<StepCrash>,
    /// The slow step, and until when.
    pub slow_step: Option<(SlowStep, Duration)>,
    /// Those that have struck.
    pub crashed_at: BTreeSet<(ProtocolStep, Victim)>,
    /// How Raft messages fare.
    pub noise: NoiseLevel,
    /// The replicas that receive no Raft message.
    pub deaf: BTreeSet<(Machine, ShardId)>,
    /// Whether the plan's [disaster](crate::plan::Disaster) has begun.
    pub is_in_disaster: bool,
    /// How long syncs take where disks are slow.
    pub slow_disks: BTreeMap<Machine, Duration>,
    /// Until when disks hang.
    pub hung_disks: BTreeMap<Machine, Duration>,
    /// The first time that a leader had no room in its log, and the last.
    pub no_room: Option<(Duration, Duration)>,
    /// How long the process pauses in the middle of its next read.
    pub pauses_in_read: BTreeMap<Machine, Duration>,
    /// When all faults are over.
    pub faults_end: Duration,
    /// What happened, if somebody wants to read it.
    pub trace: Option<Vec<String>>,
    /// Counts processes.
    pub processes: u64,
    /// One for each pipeline of the plan.
    pub pipelines: Vec<Record>,
    /// The transactions that coordinators have proposed for the multi-key workloads.
    pub proposals: Proposals,
    /// The archive of the continuous backup.
    pub store: crate::archive::ObjectStore,
}

impl Scene {
    /// The true time.
    pub fn now(&self) -> Duration {
        self.queue.now()
    }

    /// A leader has no room in its log: keys that expire stay until it has.
    pub fn note_no_room(&mut self) {
        let now = self.now();
        let (first, _) = self.no_room.unwrap_or((now, now));
        self.no_room = Some((first, now));
    }

    /// How long the process on that machine pauses if it reads now: no longer than there are faults.
    pub fn pause_in_read(&self, machine: Machine) -> Option<Duration> {
        let lasts = *self.pauses_in_read.get(&machine)?;
        Some(lasts.min(self.faults_end.saturating_sub(self.now())))
    }

    /// How much longer the disk of that machine hangs, if it does.
    pub fn hang_of(&self, machine: Machine) -> Option<Duration> {
        self.hung_disks.get(&machine)?.checked_sub(self.now())
    }

    /// Puts an event in, some time from now.
    pub fn after(&mut self, wait: Duration, event: Event) {
        let at = self.now() + wait;
        self.queue.put(at, event);
    }

    /// Has ends of connections looked at.
    pub fn look_at(&mut self, due: impl IntoIterator<Item = Due>) {
        for (at, end) in due {
            self.queue.put(at, Event::Arrival(end));
        }
    }

    /// Notes what happened.
    pub fn note(&mut self, text: impl FnOnce() -> String) {
        let now = self.now();
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>10.4} {}", now.as_secs_f64(), text()));
        }
    }

    /// Whether that bug was planted.
    pub fn has(&self, bug: Planted) -> bool {
        self.planted == Some(bug)
    }

    /// Notes a broken promise; only the first counts.
    pub fn judge(&mut self, judged: Result<(), Violation>) {
        if let Err(violation) = judged
            && self.violation.is_none()
        {
            self.note(|| format!("VIOLATED {violation}"));
            self.violation = Some(violation);
        }
    }

    /// A machine gets to an effect; how it dies there, if it does.
    pub fn reach(&mut self, machine: Machine, effect: Effect) -> Option<CrashAt> {
        let crash = self.crashes.get_mut(&machine)?;
        if crash.effect != effect {
            return None;
        }
        if crash.after > 0 {
            crash.after -= 1;
            return None;
        }
        self.crashes.remove(&machine)
    }
}
