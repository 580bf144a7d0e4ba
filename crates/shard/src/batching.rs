//! While the leader is busy, delays and batches the appends to the followers that are not needed for a majority.
//!
//! Each append costs a follower a wake-up, a sync and a response, whatever its size, and only a majority must pay that at once. So while
//! writes overlap or follow each other closely, only the most up-to-date voters that complete a majority get each entry immediately. The
//! other replicas get a few milliseconds of entries in one message. A new commit index is sent with the next entry.
//!
//! Raft sees this as network delay, so safety does not depend on it. The fast set is not fixed: a follower that stops responding is
//! overtaken when the others get their batch, and drops out. This is the idea of "thrifty" Paxos (Moraru et al., "There Is More Consensus
//! in Egalitarian Parliaments", SOSP 2013).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use base::ReplicaId;
use keyspace::{Class, Notice};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use crate::config::multiple_after;
use crate::entry;
use crate::raft_node::RaftNode;

/// The longest time for which an append is held. All shards of a node release at multiples of this period, so their batches share a sync.
const PERIOD: Duration = Duration::from_millis(5);
/// A batch with this many entries or bytes is sent at once. Raft counts each held entry as a message in flight, and allows 64.
const HELD_ENTRIES: usize = 16;
const HELD_BYTES: usize = 64 << 10;
/// Batching pauses for this long after an entry with notifications, because more are likely to follow.
const PAUSE_AFTER_NOTICES: Duration = Duration::from_secs(1);
/// The pause if the entry only published messages. It is short, so that an application that publishes once a second does not disable
/// batching.
const PAUSE_AFTER_PUBLISH: Duration = Duration::from_millis(20);
/// This many consecutive entries, each within [`CLOSE_GAP`] of the previous one, count as overlapping writes.
const STREAK: u8 = 8;
const CLOSE_GAP: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(crate) struct Batching {
    /// The end of the current batching period; `None` while batching is off.
    until: Option<Duration>,
    /// Whether writes have overlapped or followed each other closely in this period.
    is_busy: bool,
    /// The time of the last proposal, and the number of closely spaced proposals before it.
    streak: (Duration, u8),
    /// Whether clients of this node wait for this replica to apply entries, as for keyspace notifications. The leader then does not delay
    /// its appends.
    is_watched: bool,
    /// No append is held until this time, because an entry had notifications or a client waits for the followers.
    paused_until: Duration,
    followers: BTreeMap<u64, Follower>,
    /// The number of responses that have advanced a follower's matched index. It orders followers with equal indexes.
    advances: u64,
    /// At most one append for each replica.
    held: Vec<Message>,
}

/// A member's state, from its responses.
#[derive(Clone, Copy, Default)]
struct Follower {
    is_watched: bool,
    /// The member's matched index, and the value of `Batching::advances` when it reached that index.
    matched: u64,
    advance: u64,
}

impl Batching {
    /// Notes a response from a member whose log matches up to `matched`.
    pub(crate) fn note_response(&mut self, replica: u64, matched: u64, is_watched: bool) {
        let follower = self.followers.entry(replica).or_default();
        follower.is_watched = is_watched;
        if follower.matched != matched {
            self.advances += 1;
            (follower.matched, follower.advance) = (matched, self.advances);
        }
    }

    /// Forgets the responses of an earlier term.
    pub(crate) fn forget_others(&mut self) {
        self.followers.clear();
    }

    /// Notes a proposal of client writes, and returns whether the shard is busy. When batching starts, the first entry still goes to all
    /// followers at once, so that their responses show which of them are fastest.
    pub(crate) fn note_entry(&mut self, now: Duration, overlaps: bool) -> bool {
        let (last, before) = self.streak;
        let is_close = last < now && now < last + CLOSE_GAP;
        self.streak = (
            now,
            if is_close {
                before.saturating_add(1)
            } else {
                0
            },
        );
        let is_busy = overlaps || self.streak.1 >= STREAK;
        if is_busy {
            self.is_busy = true;
            self.until.get_or_insert(Duration::ZERO);
        }
        is_busy
    }

    /// Pauses batching, because these applied entries had notifications.
    pub(crate) fn note_notices(&mut self, now: Duration, entries: &[(u64, Vec<Notice>)]) {
        let mut notices = entries.iter().flat_map(|(_, notices)| notices);
        let time = if notices.all(|it| it.class == Class::Published) {
            PAUSE_AFTER_PUBLISH
        } else {
            PAUSE_AFTER_NOTICES
        };
        self.paused_until = self.paused_until.max(now + time);
    }

    fn follower(&self, replica: u64) -> Follower {
        self.followers.get(&replica).copied().unwrap_or_default()
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.is_watched
    }

    pub(crate) fn set_watched(&mut self, is_watched: bool) {
        self.is_watched = is_watched;
    }

    /// The time until which messages may be held.
    pub(crate) fn holds_until(&self) -> Option<Duration> {
        self.until
    }

    /// Holds no messages for one period.
    pub(crate) fn hurry(&mut self, now: Duration) {
        self.paused_until = self.paused_until.max(now + PERIOD);
    }

    /// Removes the appends that can wait from `outgoing`, and adds the held ones that are due. Each replica's entries stay in order.
    pub(crate) fn hold_back(&mut self, raft: &RaftNode, outgoing: &mut Vec<Message>) {
        let Some(until) = self.until else {
            return;
        };
        let mut held = std::mem::take(&mut self.held);
        outgoing.retain_mut(|message| {
            if message.get_msg_type() != MessageType::MsgAppend {
                return true;
            }
            match held.iter_mut().find(|earlier| earlier.to == message.to) {
                Some(earlier) if continues(earlier, message) => {
                    earlier.commit = message.commit;
                    earlier.entries.extend(message.take_entries());
                }
                Some(earlier) => {
                    std::mem::swap(earlier, message);
                    return true;
                }
                None => held.push(std::mem::take(message)),
            }
            false
        });
        let is_due = raft.now() >= until;
        outgoing.extend(held.extract_if(.., |message| is_due || !self.can_wait(raft, message)));
        self.held = held;
        if is_due {
            let was_busy = std::mem::take(&mut self.is_busy);
            self.until = was_busy.then(|| multiple_after(PERIOD, raft.now()));
        }
    }

    fn can_wait(&self, raft: &RaftNode, message: &Message) -> bool {
        let is_steady = raft.is_leader() && raft.raft.lead_transferee.is_none();
        let progress = raft.raft.prs().get(message.to);
        let follows = progress.is_some_and(|it| it.state == ProgressState::Replicate);
        is_steady
            && follows
            && is_small(message)
            && !self.follower(message.to).is_watched
            && raft.now() >= self.paused_until
            && (message.entries.is_empty() || !self.is_among_furthest(raft, ReplicaId(message.to)))
    }

    /// Whether the replica is one of the most up-to-date voters that form a majority with the leader. In a tie, the earlier response
    /// wins.
    fn is_among_furthest(&self, raft: &RaftNode, replica: ReplicaId) -> bool {
        let rank = |replica: ReplicaId| {
            let follower = self.follower(replica.0);
            (follower.matched, Reverse(follower.advance))
        };
        let voters = || raft.voter_ids();
        let own = rank(replica);
        let further = voters().filter(|&other| other != raft.replica() && rank(other) > own);
        voters().any(|voter| voter == replica) && further.count() < voters().count() / 2
    }
}

/// Whether `later` begins where `earlier` ends, and `earlier` is small enough to take more entries.
fn continues(earlier: &Message, later: &Message) -> bool {
    earlier.term == later.term
        && earlier.index + earlier.entries.len() as u64 == later.index
        && is_small(earlier)
}

fn is_small(message: &Message) -> bool {
    let payloads = message.entries.iter().map(entry::payload);
    message.entries.len() < HELD_ENTRIES && payloads.map(<[u8]>::len).sum::<usize>() < HELD_BYTES
}
