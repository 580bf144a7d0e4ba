//! Bugs that are planted are found, each within ten thousand seeds: the proof that the simulator sees.

// Runs share nothing, so some may run at once.
#![allow(clippy::disallowed_methods)]

use std::collections::VecDeque;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use sim::fault::{Fault, ProtocolStep, SlowStep};
use sim::invariants::Invariant;
use sim::plan::Plan;
use sim::planted::Planted;
use sim::run::run;

/// Each is found within so many seeds.
const SEEDS: u64 = 10_000;
/// Without `--full`, only the bugs that the first seeds show are tried. A change of timing can outdate the known seeds of a rarer one, and
/// the search for another can take an hour.
const FIRST_SEEDS: u64 = 8;
/// Without `--full`, a search ends after so many runs.
const BRIEF_RUNS: usize = 25;

/// Seeds that have shown the bug, tried before the search. A change of timing may outdate them; a full run prints new ones.
fn known_seeds(bug: Planted) -> &'static [u64] {
    match bug {
        Planted::DurableTooSoon => &[234],
        Planted::LostVotes => &[8, 11],
        Planted::VotesAtOnce => &[53],
        Planted::SwappedEntries => &[13],
        Planted::TornRecord => &[59],
        Planted::RetriedForward => &[1, 2, 3],
        Planted::ReusedIdentity => &[26, 66],
        Planted::ReadWithoutLease => &[16],
        Planted::LeaseAsFlag => &[151],
        Planted::LeaseOnStaleClock => &[25],
        Planted::LeaseOnStoppedClock => &[151],
        Planted::OwnTermSuffices => &[164],
        Planted::LateReplies => &[15, 35],
        Planted::SnapshotWithoutContent => &[2, 4, 7],
        Planted::UncertainToldAsRefused => &[25, 3],
        Planted::ExpiryByOtherClock => &[38],
        Planted::FoundsAlone => &[1, 2, 3],
        Planted::ApplyBlocksConsensus => &[26],
        Planted::LostTail => &[4],
        Planted::LostPieces => &[2, 4, 7],
        Planted::UnsyncedIdentity => &[8, 10],
        Planted::VotesWithLostTail => &[149],
        Planted::ClampedCommit => &[954],
        Planted::LostCall => &[2],
        Planted::RetriedTake => &[1, 2, 4],
        Planted::PipelineHole => &[5],
        Planted::GhostWrite => &[11, 79],
        Planted::HangUpUnnoticed => &[2, 16, 33],
        Planted::CommitBeforePrepared => &[4, 43],
        Planted::LocksNotInSnapshot => &[66],
        Planted::LocksLostByNewLeader => &[4, 43],
        Planted::ReadPastLock => &[249],
        Planted::DroppedBeforeAccepted | Planted::AbortedAfterAccepted => &[13, 23],
        Planted::ReadAtFormerOwner => &[49],
        Planted::ReadAfterOwnTime => &[87],
        Planted::ScanPastPrepared => &[287],
        Planted::FollowerReadsTooEarly => &[1],
        Planted::FollowerReadsOutOfOrder => &[4, 93],
        Planted::SkippedCutValidation => &[309],
        Planted::StaleReadIndex => &[79],
        Planted::AnswerToPreviousProcess => &[39],
        Planted::FollowerReadsTorn => &[4, 93, 213],
        Planted::SealIgnored | Planted::DoneBeforeAllRan => &[2],
        Planted::RetriedAfterForgotten => &[3],
        Planted::LateVoteAccepted => &[4],
        Planted::GapIgnored | Planted::SubscribedWhileBehind => &[8, 5],
        Planted::NoMemoryGuard => &[6, 7],
        Planted::HungDiskUnnoticed => &[11],
        Planted::NoElectionBackoff => &[6, 12],
        Planted::SkippedSearchValidation => &[1, 2],
        Planted::SearchPastPrepared => &[5],
        Planted::ArchiverHangs => &[19, 39],
        Planted::NewerLibrariesOverwritten => &[2, 5],
        Planted::QuarantineBlocksElections => &[1, 7],
        Planted::LostInquiries | Planted::OwnClockTrusted => &[2, 4, 5],
    }
}

/// A broken rule of recovery shows only if one step takes about a certain time, so its plans have just that fault.
fn plan_for(bug: Planted, seed: u64) -> Plan {
    let (step, shard, delay_ms) = match bug {
        Planted::SealIgnored => (ProtocolStep::Run, None, 1_550 + seed % 4 * 50),
        Planted::LateVoteAccepted => (ProtocolStep::Prepare, Some(1), 2_300),
        Planted::DoneBeforeAllRan => (ProtocolStep::Run, Some(1), 2_300),
        Planted::SearchPastPrepared => (ProtocolStep::Run, Some(1), 200),
        Planted::RetriedAfterForgotten => (ProtocolStep::Run, None, 100),
        Planted::GapIgnored | Planted::SubscribedWhileBehind => return Plan::with_pubsub(seed),
        Planted::LostInquiries | Planted::OwnClockTrusted => {
            return Plan::with_failovers(seed);
        }
        Planted::HungDiskUnnoticed | Planted::NoElectionBackoff => {
            return Plan::with_slow_machines(seed);
        }
        Planted::NewerLibrariesOverwritten | Planted::QuarantineBlocksElections => {
            return Plan::with_disaster(seed);
        }
        Planted::SkippedSearchValidation => return Plan::with_search(seed),
        Planted::NoMemoryGuard => return Plan::with_memory_limit(seed),
        _ => {
            let mut plan = Plan::of(seed);
            if plan.has_table() {
                // The known seeds were found with the commands of format 2.
                plan.work = sim::table::generate(&plan, base::Format::V2);
            }
            let needs_lease = matches!(
                bug,
                Planted::VotesAtOnce
                    | Planted::ReadWithoutLease
                    | Planted::LeaseAsFlag
                    | Planted::LeaseOnStaleClock
                    | Planted::ReadPastLock
            );
            return Plan {
                lease: plan.lease || needs_lease,
                pubsub: false,
                events: false,
                disaster: None,
                ..plan
            };
        }
    };
    let mut plan = match bug {
        Planted::SearchPastPrepared => Plan::with_search(seed),
        _ => Plan::with_transactions(seed),
    };
    let (at, delay) = (Duration::from_secs(3), Duration::from_millis(delay_ms));
    let slow = SlowStep {
        step,
        shard,
        is_answer_lost: bug == Planted::RetriedAfterForgotten,
        delay,
        lasts: plan.turmoil.1.saturating_sub(at + delay),
    };
    plan.faults = vec![(at, Fault::SlowStep(slow))];
    plan
}

/// The first seed that shows the bug, and what it shows. One that fails without it as well shows nothing.
fn caught(bug: Planted) -> Option<(u64, String)> {
    let runs = if crate::is_full() {
        usize::MAX
    } else {
        BRIEF_RUNS
    };
    known_seeds(bug)
        .iter()
        .copied()
        .chain(1..=SEEDS)
        .map(|seed| (seed, plan_for(bug, seed)))
        .filter(|(_, plan)| bug.may_show(plan))
        .take(runs)
        .find_map(|(seed, plan)| {
            let violation = run(&plan, Some(bug), false).result.err()?;
            // These also break other promises, and must show the damage that they are named for.
            let wanted = match bug {
                Planted::VotesWithLostTail => Invariant::LeaderCompleteness,
                Planted::FollowerReadsTooEarly | Planted::OwnTermSuffices => {
                    Invariant::Linearizability
                }
                Planted::ClampedCommit => Invariant::StateMachineSafety,
                Planted::CommitBeforePrepared
                | Planted::ReadPastLock
                | Planted::FollowerReadsOutOfOrder
                | Planted::FollowerReadsTorn
                | Planted::SealIgnored
                | Planted::LateReplies
                | Planted::LateVoteAccepted
                | Planted::DoneBeforeAllRan
                | Planted::RetriedAfterForgotten
                | Planted::SkippedSearchValidation
                | Planted::SearchPastPrepared => Invariant::Serializability,
                Planted::DroppedBeforeAccepted | Planted::AbortedAfterAccepted => {
                    Invariant::Ownership
                }
                Planted::ArchiverHangs => violation
                    .text
                    .contains("no point")
                    .then_some(Invariant::Liveness)?,
                Planted::ReadAfterOwnTime => Invariant::Time,
                Planted::LostInquiries => Invariant::Delivery,
                Planted::OwnClockTrusted => Invariant::Expiry,
                Planted::HungDiskUnnoticed | Planted::NoElectionBackoff => Invariant::Progress,
                Planted::NewerLibrariesOverwritten => Invariant::Survival,
                Planted::QuarantineBlocksElections => Invariant::Liveness,
                Planted::NoMemoryGuard => Invariant::Memory,
                Planted::ScanPastPrepared => Invariant::Scan,
                Planted::SkippedCutValidation => Invariant::Cut,
                Planted::StaleReadIndex => Invariant::Barrier,
                Planted::AnswerToPreviousProcess => Invariant::Calls,
                Planted::GapIgnored | Planted::SubscribedWhileBehind => Invariant::PubSub,
                _ => violation.invariant,
            };
            (violation.invariant == wanted).then_some(())?;
            run(&plan, None, false).result.ok()?;
            Some((seed, violation.to_string()))
        })
}

#[test]
fn each_planted_bug_is_caught() {
    // The newest bugs tend to take longest.
    let is_common = |bug| known_seeds(bug).iter().all(|seed| *seed <= FIRST_SEEDS);
    let bugs = Planted::ALL.into_iter().rev();
    let left = VecDeque::from_iter(bugs.filter(|bug| crate::is_full() || is_common(*bug)));
    let left = Mutex::new(left);
    let missed = Mutex::new(Vec::new());
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let next = left.lock().unwrap().pop_front();
                    let Some(bug) = next else {
                        return;
                    };
                    match caught(bug) {
                        Some((seed, violation)) => println!("{bug:?}: seed {seed}: {violation}"),
                        None => missed.lock().unwrap().push(bug),
                    }
                }
            });
        }
    });
    assert_eq!(*missed.lock().unwrap(), []);
}
