//! Counts votes when some voters may have lost the end of their log (`docs/adr/0025-unsynced-logs.md`).
//!
//! Raft's majority rule assumes that a voter still has every entry that it acknowledged. A candidate therefore holds
//! granted votes here, and passes them to Raft only when one of the rules of [`Ballot::is_won`] is met.
//!
//! A voter is *suspect* if it may have lost entries that it acknowledged, and *intact* otherwise.

use std::collections::BTreeMap;
use std::time::Duration;

/// If a majority has voted but too few of those voters are intact, the candidate waits this many election timeouts for the other voters,
/// which may have the lost entries.
const MAJORITY_WAIT: u32 = 40;
/// After this many election timeouts, a suspect voter whose machine did not reboot counts as intact.
const CRASH_WAIT: u32 = 240;
/// A reachable voter campaigns several times within this many election timeouts.
const RECENT: u32 = 4;

/// How a process with unsynced records ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outage {
    /// The machine kept running, so the records are lost only if the file system failed too.
    Crash,
    /// The machine rebooted, or records are known to be missing.
    PowerLoss,
}

/// Records that a replica may have lost entries that it acknowledged. Such a replica is called *suspect*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspicion {
    /// The last term in which the replica may have acknowledged such entries.
    pub term: u64,
    /// How the replica's process ended.
    pub outage: Outage,
}

impl Suspicion {
    /// Encodes the suspicion for the `context` of this replica's vote and append responses: the term, little-endian, then 1 after a power
    /// loss or else 0.
    pub(crate) fn encode(self) -> Vec<u8> {
        [
            &self.term.to_le_bytes()[..],
            &[u8::from(self.outage == Outage::PowerLoss)],
        ]
        .concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Suspicion> {
        let (term, rest) = bytes.split_first_chunk()?;
        let outage = match rest.first()? {
            0 => Outage::Crash,
            _ => Outage::PowerLoss,
        };
        let term = u64::from_le_bytes(*term);
        Some(Suspicion { term, outage })
    }
}

/// Measures for how long an event has kept recurring.
#[derive(Debug, Default)]
struct Streak(Option<(Duration, Duration)>);

impl Streak {
    fn extend(&mut self, now: Duration, election: Duration) -> Duration {
        let ongoing = self.0.filter(|(_, last)| now < *last + RECENT * election);
        let first = ongoing.map_or(now, |(first, _)| first);
        self.0 = Some((first, now));
        now.saturating_sub(first)
    }
}

/// The granted votes of one round, the candidate's own included.
#[derive(Debug, Default)]
pub(crate) struct Ballot {
    /// The term of the election, and whether this round is its pre-vote.
    round: (u64, bool),
    grants: BTreeMap<u64, Option<Outage>>,
    /// Tracks the rounds that had a majority, but too few intact voters.
    blocked: Streak,
    outranked_until: Duration,
}

impl Ballot {
    /// Discards the votes of the last round.
    pub(crate) fn clear(&mut self) {
        self.grants.clear();
    }

    pub(crate) fn grant(&mut self, round: (u64, bool), voter: u64, outage: Option<Outage>) {
        if std::mem::replace(&mut self.round, round) != round {
            self.clear();
        }
        self.grants.insert(voter, outage);
    }

    /// Notes that a candidate with a newer log is reachable. Electing that candidate would lose fewer entries.
    pub(crate) fn outranked(&mut self, now: Duration, election: Duration) {
        self.outranked_until = now + RECENT * election;
    }

    /// Whether the votes suffice in a shard with that number of voters.
    pub(crate) fn is_won(&mut self, voters: usize, now: Duration, election: Duration) -> bool {
        let [intact, crashed, lost_power] = [None, Some(Outage::Crash), Some(Outage::PowerLoss)]
            .map(|kind| self.grants.values().filter(|it| **it == kind).count());
        let majority = voters / 2 + 1;
        // With all votes, the candidate has the newest log that is left.
        if intact >= majority || self.grants.len() >= voters {
            return true;
        }
        if self.grants.len() < majority {
            return false;
        }
        let waited = self.blocked.extend(now, election);
        now >= self.outranked_until
            && ((crashed.max(lost_power) >= majority && waited >= MAJORITY_WAIT * election)
                || (intact + crashed >= majority && waited >= CRASH_WAIT * election))
    }

    /// Ends the round and returns its voters.
    pub(crate) fn take(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.grants).into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION: Duration = Duration::from_millis(500);
    const CRASH: Option<Outage> = Some(Outage::Crash);
    const POWER: Option<Outage> = Some(Outage::PowerLoss);

    fn ballot(grants: &[Option<Outage>]) -> Ballot {
        let mut ballot = Ballot::default();
        for (voter, outage) in (1..).zip(grants) {
            ballot.grant((2, true), voter, *outage);
        }
        ballot
    }

    #[test]
    fn the_wait_depends_on_what_may_be_lost() {
        for (voters, grants, seconds) in [
            (3, &[None, None][..], Some(0)),
            (3, &[POWER, POWER, CRASH], Some(0)),
            (3, &[POWER, POWER], Some(20)),
            (3, &[CRASH, CRASH], Some(20)),
            (3, &[CRASH, None], Some(120)),
            (3, &[POWER, None], None),
            (3, &[POWER, CRASH], None),
            (5, &[POWER, None, None, None], Some(0)),
            (5, &[POWER, POWER, None, None], None),
            (5, &[None, None], None),
        ] {
            let mut ballot = ballot(grants);
            let won =
                (0..1000).find(|&at| ballot.is_won(voters, Duration::from_secs(at), ELECTION));
            assert_eq!(won, seconds, "{grants:?} of {voters}");
        }
    }

    #[test]
    fn a_newer_log_or_a_gap_prolongs_the_wait() {
        let mut ballot = ballot(&[POWER, POWER]);
        for now in (0..30).map(Duration::from_secs) {
            ballot.outranked(now, ELECTION);
            assert!(!ballot.is_won(3, now, ELECTION));
        }
        assert!(!ballot.is_won(3, Duration::from_secs(60), ELECTION));
    }
}
