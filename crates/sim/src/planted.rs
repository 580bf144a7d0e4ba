//! Bugs that are planted to see that they are found.
//!
//! None of them is in what ships, nor is a switch for one: the simulated world around a node misbehaves
//! in the way in which the bug would show. A disk that lies about what is durable stands for a node that
//! does not wait for it; a network that delivers forwarded commands twice for a node that retries
//! them.

use crate::fault::{Death, Fault, ProtocolStep};
use crate::plan::{Disaster, Plan, SyncMode};

/// A bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Planted {
    /// Records count as durable as soon as they are handed over: acknowledged before a majority synced.
    DurableTooSoon,
    /// Votes never reach the disk: a node that starts votes again in the same term.
    LostVotes,
    /// A node that starts believes that it has been silent for long: it votes at once, whatever lease
    /// it helped to hold before.
    VotesAtOnce,
    /// Two entries of one append change places on their way to the disk: applied out of order after a start.
    SwappedEntries,
    /// A torn record at the end of the log is taken as if it were whole.
    TornRecord,
    /// Forwarded commands are sent again, although the first time may have arrived.
    RetriedForward,
    /// A node whose disk was replaced comes back under its old identity, with its old replicas, empty.
    ReusedIdentity,
    /// Reads are served by whoever led at the last turn, without a look at the lease.
    ReadWithoutLease,
    /// Whether reads may be served is noted down after each turn, and that note is relied upon however much
    /// later.
    LeaseAsFlag,
    /// The monotonic clock of a leader stands still for the sake of leases.
    LeaseOnStaleClock,
    /// Reads use a lease although the clocks stop while a machine is paused.
    LeaseOnStoppedClock,
    /// A leader takes its own term for that of a majority.
    OwnTermSuffices,
    /// Without a majority, every write waits as long as a pop does, so clients send it again.
    LateReplies,
    /// A received snapshot's place in the log is taken over, its content is not.
    SnapshotWithoutContent,
    /// What has an unknown outcome is told to be certain to have had no effect.
    UncertainToldAsRefused,
    /// Reads judge expiry by a clock that is ahead of that of the stamps.
    ExpiryByOtherClock,
    /// A node founds without waiting for the other hosts.
    FoundsAlone,
    /// Now and then the last entry of an append is dropped on its way to the disk, and counts as durable.
    LostTail,
    /// The pieces of a snapshot are not taken in by who asked for them.
    LostPieces,
    /// The file that tells a node who it is was put in place and the folder was not synced.
    UnsyncedIdentity,
    /// A node that lost power without `fsync = always` votes as if its log were complete.
    VotesWithLostTail,
    /// Truncations are not synced, and a follower that lost its tail commits whatever its log ends with.
    ClampedCommit,
    /// Nobody hears that a key has something for a client of another node.
    LostCall,
    /// A client that waits and is called takes twice.
    RetriedTake,
    /// Values go to a client that waited for them and has hung up.
    HangUpUnnoticed,
    /// A node without a replica never learns the outcome of a write whose leader has died.
    LostInquiries,
    /// A leader stamps entries with a clock that the other nodes contradict.
    OwnClockTrusted,
    /// Nodes do not know the memory limit of their processes.
    NoMemoryGuard,
    /// A pipeline continues behind a refused command.
    PipelineHole,
    /// A write waits on for a leader after its client has hung up.
    GhostWrite,
    /// A slow command is applied on the thread that sends the heartbeats.
    ApplyBlocksConsensus,
    /// A coordinator decides without waiting for the votes of the participants.
    CommitBeforePrepared,
    /// A received snapshot lacks the locks and staged commands.
    LocksNotInSnapshot,
    /// A new leader starts with an empty lock table.
    LocksLostByNewLeader,
    /// A single read at the leader ignores the lock of a prepared write.
    ReadPastLock,
    /// The source of a move drops its slots although the target has not accepted them.
    DroppedBeforeAccepted,
    /// A move is aborted at its source although the target has accepted the slots.
    AbortedAfterAccepted,
    /// A shard serves a read for a slot that it has given away.
    ReadAtFormerOwner,
    /// A follower reads without waiting until it has applied its log up to the read index.
    FollowerReadsTooEarly,
    /// A pipeline of follower reads goes on to other shards after it has read a changed key.
    FollowerReadsOutOfOrder,
    /// An MGET of several shards runs on followers although one of its keys has changed.
    FollowerReadsTorn,
    /// A transaction reads a key that has changed after its time.
    ReadAfterOwnTime,
    /// SCAN and DBSIZE do not wait for prepared transactions.
    ScanPastPrepared,
    /// A cut takes the marks before its read for those after it.
    SkippedCutValidation,
    /// A leader keeps reporting the position that it had when it was first asked.
    StaleReadIndex,
    /// Every process numbers its calls from 1, so it takes answers to its predecessor for its own.
    AnswerToPreviousProcess,
    /// A coordinator can decide at a participant that recovery has sealed.
    SealIgnored,
    /// A shard votes for a transaction although it has told recovery that it knows nothing of it.
    LateVoteAccepted,
    /// A participant drops its decision as soon as it has run the transaction itself.
    DoneBeforeAllRan,
    /// A coordinator takes a decision that was forgotten for one that was never made, and runs its commands again.
    RetriedAfterForgotten,
    /// Subscribers stay connected although their node has missed messages or events.
    GapIgnored,
    /// A subscription begins before its node has caught up.
    SubscribedWhileBehind,
    /// The archiver waits for ever for the answer to a request, and reports no error.
    ArchiverHangs,
    /// A node does not notice that its disk hangs, and goes on leading.
    HungDiskUnnoticed,
    /// A candidate never waits longer than one election timeout for its votes.
    NoElectionBackoff,
    /// Shard 0 overwrites the libraries of a shard that is ahead of it.
    NewerLibrariesOverwritten,
    /// A quarantined replica refuses its vote to shorter logs, and does not pass on its entries.
    QuarantineBlocksElections,
    /// A shard confirms the result of a search without looking for changes.
    SkippedSearchValidation,
    /// A search does not wait for prepared transactions.
    SearchPastPrepared,
}

impl Planted {
    /// All of them.
    pub const ALL: [Planted; 59] = [
        Planted::DurableTooSoon,
        Planted::LostVotes,
        Planted::VotesAtOnce,
        Planted::SwappedEntries,
        Planted::TornRecord,
        Planted::RetriedForward,
        Planted::ReusedIdentity,
        Planted::ReadWithoutLease,
        Planted::LeaseAsFlag,
        Planted::LeaseOnStaleClock,
        Planted::SnapshotWithoutContent,
        Planted::UncertainToldAsRefused,
        Planted::ExpiryByOtherClock,
        Planted::FoundsAlone,
        Planted::LostTail,
        Planted::LostPieces,
        Planted::UnsyncedIdentity,
        Planted::VotesWithLostTail,
        Planted::ClampedCommit,
        Planted::LostCall,
        Planted::RetriedTake,
        Planted::HangUpUnnoticed,
        Planted::PipelineHole,
        Planted::GhostWrite,
        Planted::ApplyBlocksConsensus,
        Planted::CommitBeforePrepared,
        Planted::LocksNotInSnapshot,
        Planted::LocksLostByNewLeader,
        Planted::ReadPastLock,
        Planted::DroppedBeforeAccepted,
        Planted::AbortedAfterAccepted,
        Planted::ReadAtFormerOwner,
        Planted::FollowerReadsTooEarly,
        Planted::FollowerReadsOutOfOrder,
        Planted::FollowerReadsTorn,
        Planted::ReadAfterOwnTime,
        Planted::ScanPastPrepared,
        Planted::SkippedCutValidation,
        Planted::StaleReadIndex,
        Planted::AnswerToPreviousProcess,
        Planted::SealIgnored,
        Planted::LateVoteAccepted,
        Planted::DoneBeforeAllRan,
        Planted::RetriedAfterForgotten,
        Planted::GapIgnored,
        Planted::SubscribedWhileBehind,
        Planted::ArchiverHangs,
        Planted::LostInquiries,
        Planted::OwnClockTrusted,
        Planted::NoMemoryGuard,
        Planted::HungDiskUnnoticed,
        Planted::NoElectionBackoff,
        Planted::NewerLibrariesOverwritten,
        Planted::QuarantineBlocksElections,
        Planted::SkippedSearchValidation,
        Planted::SearchPastPrepared,
        Planted::LeaseOnStoppedClock,
        Planted::OwnTermSuffices,
        Planted::LateReplies,
    ];

    /// Whether a run of that plan could show the bug at all; others need not be tried.
    pub fn may_show(self, plan: &Plan) -> bool {
        let has = |wanted: fn(&Fault) -> bool| plan.faults.iter().any(|(_, fault)| wanted(fault));
        let crashes = |fault: &Fault| {
            matches!(
                fault,
                Fault::Crash { .. }
                    | Fault::CrashAt { .. }
                    | Fault::CrashAtStep(_)
                    | Fault::SyncFails { .. }
            )
        };
        let cuts_power = |fault: &Fault| {
            matches!(
                fault,
                Fault::Crash {
                    death: Death::PowerCut,
                    ..
                } | Fault::CrashAt {
                    death: Death::PowerCut,
                    ..
                }
            )
        };
        let is_link = |fault: &Fault| matches!(fault, Fault::SlowLink { .. });
        let is_pause = |fault: &Fault| matches!(fault, Fault::Pause { .. });
        let is_partition = |fault: &Fault| matches!(fault, Fault::Partition { .. });
        let is_cut = |fault: &Fault| matches!(fault, Fault::Cut { .. });
        let several = plan.founders > 2;
        match self {
            Planted::DurableTooSoon | Planted::TornRecord | Planted::UnsyncedIdentity => {
                has(cuts_power)
            }
            Planted::LostVotes | Planted::SwappedEntries | Planted::LostTail => has(crashes),
            Planted::VotesAtOnce => several && plan.lease && plan.strikes_leader(is_link),
            Planted::VotesWithLostTail | Planted::ClampedCommit => {
                several && plan.storage.mode != SyncMode::Always && has(cuts_power)
            }
            Planted::RetriedForward => several,
            Planted::ReusedIdentity => several && has(|fault| fault.takes_a_disk()),
            Planted::ReadWithoutLease => {
                several && plan.strikes_leader(|fault| is_partition(fault) || is_pause(fault))
            }
            Planted::FollowerReadsTooEarly => several,
            Planted::FollowerReadsOutOfOrder | Planted::FollowerReadsTorn => {
                several && !plan.work.is_empty() && has(is_link)
            }
            Planted::LeaseAsFlag => several && plan.lease && plan.strikes_leader(is_pause),
            Planted::LeaseOnStaleClock => {
                several && plan.lease && plan.strikes_leader(is_partition)
            }
            Planted::LeaseOnStoppedClock => {
                several && !plan.lease && plan.stops_clocks && plan.strikes_leader(is_pause)
            }
            Planted::OwnTermSuffices => several && !plan.lease && plan.strikes_leader(is_partition),
            Planted::LateReplies => plan.resends,
            Planted::SnapshotWithoutContent | Planted::LostPieces => several,
            Planted::UncertainToldAsRefused => several && has(crashes),
            Planted::ExpiryByOtherClock => {
                several
                    && plan
                        .requests
                        .iter()
                        .any(|request| request.op.ttl().is_some())
            }
            Planted::ApplyBlocksConsensus => several && plan.apply_allowance.is_some(),
            Planted::GapIgnored | Planted::SubscribedWhileBehind => several && plan.pubsub,
            Planted::SkippedCutValidation => plan.has_calls(),
            Planted::SkippedSearchValidation | Planted::SearchPastPrepared => plan.has_search(),
            Planted::ArchiverHangs => plan.archive,
            Planted::NewerLibrariesOverwritten => {
                plan.shards > 1 && plan.disaster == Some(Disaster::LostMajority)
            }
            Planted::QuarantineBlocksElections => plan.disaster == Some(Disaster::Quarantine),
            Planted::StaleReadIndex | Planted::AnswerToPreviousProcess => {
                several && plan.has_calls()
            }
            Planted::SealIgnored | Planted::DoneBeforeAllRan => {
                has(|it| matches!(it, Fault::SlowStep(slow) if slow.step == ProtocolStep::Run))
            }
            Planted::LateVoteAccepted => {
                has(|it| matches!(it, Fault::SlowStep(slow) if slow.step == ProtocolStep::Prepare))
            }
            Planted::RetriedAfterForgotten => {
                has(|it| matches!(it, Fault::SlowStep(slow) if slow.is_answer_lost))
            }
            Planted::LostInquiries => plan.spares_majority && plan.machines > 3 && !has(is_cut),
            Planted::OwnClockTrusted => plan.spares_majority,
            Planted::NoMemoryGuard => plan.memory.as_ref().is_some_and(|it| it.policy.is_none()),
            Planted::HungDiskUnnoticed => has(|it| matches!(it, Fault::HungDisk { .. })),
            Planted::NoElectionBackoff => plan.progress.is_some() && has(crashes),
            Planted::FoundsAlone => plan.founders > 1,
            Planted::LostCall | Planted::RetriedTake => several && plan.has_queues(),
            Planted::PipelineHole | Planted::GhostWrite => several && !plan.pipelines.is_empty(),
            Planted::HangUpUnnoticed => plan.has_queues(),
            Planted::ReadAfterOwnTime | Planted::ScanPastPrepared => plan.has_table(),
            Planted::DroppedBeforeAccepted | Planted::AbortedAfterAccepted => plan.resizes(),
            Planted::ReadAtFormerOwner => several && plan.resizes(),
            Planted::CommitBeforePrepared
            | Planted::LocksNotInSnapshot
            | Planted::LocksLostByNewLeader
            | Planted::ReadPastLock => several && plan.shards > 1 && !plan.work.is_empty(),
        }
    }
}

/// The start of an encoded vote.
pub(crate) const VOTE: [u8; 2] = [1, 3];
/// The same for a pre-vote.
pub(crate) const PRE_VOTE: [u8; 2] = [1, 12];

/// [`Planted::ClampedCommit`]: lowers the commit index of an encoded heartbeat to the end of the receiver's log.
pub(crate) fn clamp_commit(message: &mut Vec<u8>, last_index: u64) {
    const HEARTBEAT: [u8; 2] = [1, 5];
    const COMMIT_FIELD: usize = 5;
    let Some(mut rest) = message.strip_prefix(&HEARTBEAT) else {
        return;
    };
    let mut clamped = HEARTBEAT.to_vec();
    for limit in [u64::MAX; COMMIT_FIELD].into_iter().chain([last_index]) {
        let field = base::varint::take(&mut rest).expect("a node encoded it");
        base::varint::put(&mut clamped, field.min(limit));
    }
    *message = [&clamped, rest].concat();
}

/// [`Planted::FollowerReadsTooEarly`]: lowers the indexes in an answer of [`coordinator::read_index`] to the first entry.
pub(crate) fn lower_read_indexes(mut answer: &[u8]) -> Vec<u8> {
    let mut lowered = Vec::new();
    let mut number = || base::varint::take(&mut answer).ok();
    while let [
        Some(shard),
        Some(term),
        Some(index),
        Some(now),
        Some(voters),
    ] = std::array::from_fn(|_| number())
    {
        let head = [shard, term, index.min(1), now, voters].into_iter();
        (head.chain((0..voters).filter_map(|_| number())))
            .for_each(|it| base::varint::put(&mut lowered, it));
    }
    lowered
}
