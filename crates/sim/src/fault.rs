//! What goes wrong in a run, as plain data.

use std::time::Duration;

use engine::Command;
use serde::{Deserialize, Serialize};

use crate::network::Machine;

/// Machines as the bits of a number: bit 0 is machine 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machines(pub u16);

impl Machines {
    /// Whether it is among them.
    pub fn has(self, machine: Machine) -> bool {
        self.0.unbounded_shr(machine.0.into()) & 1 == 1
    }
}

/// How a process ends before its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Death {
    /// As by kill -9: the kernel keeps what was written and closes the connections.
    Kill,
    /// As by a power cut: what was not synced is lost or torn, and nobody is told.
    PowerCut,
    /// As by SIGTERM: leadership is handed over first.
    Stop,
}

/// What becomes of a disk before its machine is started again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskFate {
    /// Nothing.
    Kept,
    /// It is replaced by an empty one: the node that comes is another one.
    Replaced,
    /// A bit of a synced record of the log flips; once the node has refused to start, the disk is replaced.
    BitFlip,
}

/// The place in the work of a node at which it dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Records were handed to the log, nothing is written yet.
    Handed,
    /// The log was written, not synced.
    Written,
    /// The log was synced, nobody knows.
    Synced,
    /// Some messages of a turn were sent, others not.
    Sent,
    /// A snapshot was put in place, the log does not tell of it yet.
    SnapshotPlaced,
    /// Compaction has written or deleted a segment.
    Compacted,
}

/// A request of the protocol for transactions across shards: see [`engine::cross`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each is the command of that name")]
pub enum ProtocolStep {
    Step,
    Validate,
    Lock,
    Await,
    Prepare,
    Decide,
    Commit,
    Release,
    Resolve,
    Holding,
    Forget,
    Leave,
    Page,
    Stage,
    Accept,
    BatchStage,
    BatchRead,
    Run,
    Seal,
    Done,
}

impl ProtocolStep {
    /// Those of all transactions, with the names of their commands.
    pub const ALL: [(ProtocolStep, &str); 16] = [
        (ProtocolStep::Step, "step"),
        (ProtocolStep::Validate, "validate"),
        (ProtocolStep::Lock, "lock"),
        (ProtocolStep::Await, "await"),
        (ProtocolStep::Prepare, "prepare"),
        (ProtocolStep::Decide, "decide"),
        (ProtocolStep::Commit, "commit"),
        (ProtocolStep::Release, "release"),
        (ProtocolStep::Resolve, "resolve"),
        (ProtocolStep::Holding, "holding"),
        (ProtocolStep::Forget, "forget"),
        (ProtocolStep::BatchStage, "batch-stage"),
        (ProtocolStep::BatchRead, "batch-read"),
        (ProtocolStep::Run, "run"),
        (ProtocolStep::Seal, "seal"),
        (ProtocolStep::Done, "done"),
    ];

    /// The further ones of a move of slots.
    pub const OF_MOVES: [(ProtocolStep, &str); 4] = [
        (ProtocolStep::Leave, "slots-leave"),
        (ProtocolStep::Page, "slots-page"),
        (ProtocolStep::Stage, "slots-stage"),
        (ProtocolStep::Accept, "slots-accept"),
    ];

    /// The step that a command is.
    pub fn of(command: &Command) -> Option<ProtocolStep> {
        let mut all = ProtocolStep::ALL.into_iter().chain(ProtocolStep::OF_MOVES);
        all.find_map(|(step, name)| (name == command.spec.name).then_some(step))
    }
}

/// The node that a [`StepCrash`] ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Victim {
    /// The sender of the request.
    Coordinator,
    /// The leader of the shard that it is for.
    Leader,
}

/// A crash at the next time that any node gets to a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepCrash {
    /// The request.
    pub step: ProtocolStep,
    /// Whether the moment is the arrival of its response, or else its submission.
    pub answered: bool,
    /// How long after that moment. Without a delay, a coordinator does nothing further.
    pub delay: Duration,
    /// The node.
    pub victim: Victim,
    /// How: not [`Death::Stop`].
    pub death: Death,
    /// For how long nothing runs there.
    pub down: Duration,
}

/// For a while, the requests of one step take long, whichever node sends them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowStep {
    /// The requests.
    pub step: ProtocolStep,
    /// Only those for this shard.
    pub shard: Option<u32>,
    /// They go out at once, and then their outcome is reported as unknown after the delay.
    pub is_answer_lost: bool,
    /// How long each of them takes.
    pub delay: Duration,
    /// For how long new ones are affected.
    pub lasts: Duration,
}

/// A command that makes its node call others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeCall {
    /// `SYNC`.
    Export,
    /// `SAVE`.
    Save,
    /// `WAIT` or `WAITAOF`, for all shards.
    Wait {
        /// How many are wanted.
        followers: u8,
        /// Whether they and the leader must have synced.
        on_disk: bool,
    },
    /// A question to all nodes, some of which answer late.
    Broadcast,
}

/// Something that goes wrong, whole in itself: with its end, where it has one. So any part of a schedule is
/// a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// A process ends and is started again.
    Crash {
        /// Where.
        machine: Machine,
        /// How.
        death: Death,
        /// For how long nothing runs there.
        down: Duration,
        /// What becomes of the disk.
        disk: DiskFate,
    },
    /// As a kill or a power cut, but at the next time that a node gets to that effect.
    CrashAt {
        /// Where.
        machine: Machine,
        /// In the middle of what.
        effect: Effect,
        /// How many times that passes before.
        after: u8,
        /// How: not [`Death::Stop`].
        death: Death,
        /// For how long nothing runs there.
        down: Duration,
    },
    /// A crash in the middle of a transaction across shards.
    CrashAtStep(StepCrash),
    /// Recovery may overtake a coordinator that is alive.
    SlowStep(SlowStep),
    /// A process is stopped as by SIGSTOP and goes on later, possibly [with its clocks](crate::plan::Plan::stops_clocks).
    Pause {
        /// Where.
        machine: Machine,
        /// For how long.
        lasts: Duration,
        /// In the middle of a read: after it was found that it may be served and before it is answered.
        in_read: bool,
    },
    /// Packets from some machines to the others are held.
    Partition {
        /// On the one side.
        side: Machines,
        /// Whether those of the other side still arrive.
        one_way: bool,
        /// For how long.
        lasts: Duration,
    },
    /// All connections between two machines are reset.
    Cut {
        /// One of them.
        one: Machine,
        /// The other.
        other: Machine,
    },
    /// A link is slow, one way.
    SlowLink {
        /// From there.
        from: Machine,
        /// To there.
        to: Machine,
        /// What each packet takes longer.
        more: Duration,
        /// For how long.
        lasts: Duration,
    },
    /// Raft messages, which must bear it, are dropped, sent twice and overtaken.
    Noise {
        /// So many of a thousand are dropped.
        dropped: u16,
        /// So many of a thousand come twice.
        doubled: u16,
        /// So many of a thousand come late.
        late: u16,
        /// For how long.
        lasts: Duration,
    },
    /// Syncs take long.
    SlowDisk {
        /// Where.
        machine: Machine,
        /// How long each takes.
        sync: Duration,
        /// For how long they do.
        lasts: Duration,
    },
    /// No sync ends.
    HungDisk {
        /// Where.
        machine: Machine,
        /// For how long.
        lasts: Duration,
    },
    /// The next sync fails: what was pending is lost, and the process must stop at once.
    SyncFails {
        /// Where.
        machine: Machine,
        /// For how long nothing runs there.
        down: Duration,
    },
    /// There is no room on a disk.
    DiskFull {
        /// Where.
        machine: Machine,
        /// For how long.
        lasts: Duration,
    },
    /// A bit flips in each segment of values.
    ValueRot {
        /// Where.
        machine: Machine,
    },
    /// A wall clock jumps.
    ClockJump {
        /// Where.
        machine: Machine,
        /// How far ahead.
        millis: i64,
    },
    /// The clocks of a machine run at another rate.
    ClockDrift {
        /// Where.
        machine: Machine,
        /// In parts in a million of the true rate.
        rate: u32,
        /// For how long.
        lasts: Duration,
    },
    /// Snapshots are made of all shards of a node, and the logs cut behind them.
    Snapshot {
        /// Where.
        machine: Machine,
    },
    /// An operator has another node lead a shard.
    Lead {
        /// The shard, modulo the number there is.
        shard: u32,
        /// The node.
        machine: Machine,
    },
    /// An operator moves a replica.
    Move {
        /// The shard, modulo the number there is.
        shard: u32,
        /// From there, if there is one.
        from: Machine,
        /// To there, if there is none.
        to: Machine,
    },
    /// An operator changes the number of shards.
    Resize {
        /// The new number.
        shards: u32,
    },
    /// An operator changes the rules of key families.
    Families {
        /// What becomes of them.
        change: RuleKind,
        /// The prefixes.
        prefixes: Vec<String>,
    },
    /// An operator has a node drained, and undrained later.
    Drain {
        /// The node.
        machine: Machine,
        /// For how long.
        lasts: Duration,
    },
    /// A client changes a setting that matters to data, through that node. Nobody looks at the answer.
    Configure {
        /// The node.
        machine: Machine,
        /// What it is set to.
        number: u64,
    },
    /// A client sends that command.
    Call {
        /// The node.
        machine: Machine,
        /// The command.
        call: NodeCall,
    },
    /// A node that was not there before starts and joins.
    Join {
        /// Where.
        machine: Machine,
    },
    /// An operator installs the [next version](crate::newer), which runs from the next start on.
    Upgrade {
        /// Where.
        machine: Machine,
    },
    /// An operator changes the replication factor.
    Replicas {
        /// The new one.
        replicas: u32,
    },
    /// An operator has a node removed for ever.
    Remove {
        /// The node.
        machine: Machine,
    },
}

impl Fault {
    /// How long it disturbs.
    pub fn lasts(&self) -> Duration {
        match *self {
            Fault::Crash { down, .. }
            | Fault::CrashAt { down, .. }
            | Fault::CrashAtStep(StepCrash { down, .. })
            | Fault::SyncFails { down, .. } => down,
            Fault::SlowStep(slow) => slow.lasts + slow.delay,
            Fault::Pause { lasts, .. }
            | Fault::Partition { lasts, .. }
            | Fault::SlowLink { lasts, .. }
            | Fault::Noise { lasts, .. }
            | Fault::SlowDisk { lasts, .. }
            | Fault::HungDisk { lasts, .. }
            | Fault::DiskFull { lasts, .. }
            | Fault::ClockDrift { lasts, .. }
            | Fault::Drain { lasts, .. } => lasts,
            Fault::Cut { .. }
            | Fault::ValueRot { .. }
            | Fault::ClockJump { .. }
            | Fault::Snapshot { .. }
            | Fault::Lead { .. }
            | Fault::Move { .. }
            | Fault::Resize { .. }
            | Fault::Families { .. }
            | Fault::Configure { .. }
            | Fault::Call { .. }
            | Fault::Join { .. }
            | Fault::Upgrade { .. }
            | Fault::Replicas { .. }
            | Fault::Remove { .. } => Duration::ZERO,
        }
    }

    /// Whether it takes a disk away for good, so that no two of its kind may come in a row where data is to
    /// be kept.
    pub fn takes_a_disk(&self) -> bool {
        matches!(
            self,
            Fault::Crash {
                disk: DiskFate::Replaced | DiskFate::BitFlip,
                ..
            } | Fault::Remove { .. }
        )
    }
}

/// See [`cluster_map::RuleChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum RuleKind {
    /// The prefixes form a group.
    Together,
    /// They are spread.
    Spread,
    /// They lose their rules.
    Remove,
}
