//! What a busy leader holds back for a moment, as no commit waits for it.
//!
//! An entry costs a follower a wake-up, a sync and an answer, whatever it holds, and only a majority need pay that at once. So
//! while writes overlap or follow each other closely, the voters that are furthest get each entry as it is made, as many as make a
//! majority; the other replicas get those of some milliseconds in one message.
//! That an entry is committed is told with the next one.
//!
//! To Raft this is a network that delays, so nothing that is promised hangs on it. Nor is anybody chosen: a follower that falls
//! silent is overtaken when the others get their entries, and is no longer among the furthest. The idea is that of "thrifty"
//! Paxos (Moraru et al., "There Is More Consensus in Egalitarian Parliaments", SOSP 2013).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use base::ReplicaId;
use keyspace::{Class, Notice};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Shard;
use crate::config::multiple_after;
use crate::entry;

/// Nothing is held for longer. All shards of a node let go at the multiples of it, so that what they held shares a sync.
const PERIOD: Duration = Duration::from_millis(5);
/// A message with so much is worth its cost. Raft counts each entry as a message on its way, of which it allows 64.
const HELD_ENTRIES: usize = 16;
const HELD_BYTES: usize = 64 << 10;
/// So long after an entry with notices more of them are expected.
const TELLING: Duration = Duration::from_secs(1);
/// The same after messages alone: a heartbeat that an application publishes each second must not end all thrift.
const PUBLISHING: Duration = Duration::from_millis(20);
/// So many entries in a row, each within [`CLOSE`] of the one before, count as overlapping writes.
const STREAK: u8 = 8;
const CLOSE: Duration = Duration::from_millis(2);

/// See the module.
#[derive(Default)]
pub(super) struct Thrift {
    /// Messages are held until then; none are while this is `None`.
    until: Option<Duration>,
    /// Whether writes have overlapped or followed each other closely in this period.
    is_busy: bool,
    /// When the last entry was proposed, and how many close ones came before it.
    streak: (Duration, u8),
    /// Whether clients of this node are told what happens to keys. They learn it as this replica applies, so nothing is held back
    /// from such a one.
    pub(super) is_watched: bool,
    /// Until then nothing is held back from anybody: an entry had something to tell, such as what a script publishes.
    telling_until: Duration,
    followers: BTreeMap<u64, Follower>,
    /// Counts the answers by which a follower has come further.
    advances: u64,
    /// One for a replica at most.
    held: Vec<Message>,
}

/// What a member has answered.
#[derive(Clone, Copy, Default)]
struct Follower {
    is_watched: bool,
    /// The last entry that it has, and which of the advances told so.
    matched: u64,
    advance: u64,
}

impl Thrift {
    /// A member that has the log up to `matched` has answered.
    pub(super) fn heard(&mut self, replica: u64, matched: u64, is_watched: bool) {
        let follower = self.followers.entry(replica).or_default();
        follower.is_watched = is_watched;
        if follower.matched != matched {
            self.advances += 1;
            (follower.matched, follower.advance) = (matched, self.advances);
        }
    }

    /// What was answered in another term says nothing.
    pub(super) fn forget_others(&mut self) {
        self.followers.clear();
    }

    /// Notes an entry of clients' writes, and returns whether the shard is busy. The first entry after a pause still goes to all,
    /// and shows who is fastest.
    pub(super) fn note_entry(&mut self, now: Duration, overlaps: bool) -> bool {
        let (last, before) = self.streak;
        let is_close = last < now && now < last + CLOSE;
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

    /// What was applied had notices.
    pub(super) fn note_notices(&mut self, now: Duration, entries: &[(u64, Vec<Notice>)]) {
        let mut notices = entries.iter().flat_map(|(_, notices)| notices);
        let time = if notices.all(|it| it.class == Class::Published) {
            PUBLISHING
        } else {
            TELLING
        };
        self.telling_until = self.telling_until.max(now + time);
    }

    fn follower(&self, replica: u64) -> Follower {
        self.followers.get(&replica).copied().unwrap_or_default()
    }
}

impl Shard {
    /// When [`Shard::release`] is due, as messages may be held back until then.
    pub fn holds_back_until(&self) -> Option<Duration> {
        self.thrift.until
    }

    /// What was held back leaves with the next [`Shard::advance`], if its time has come.
    pub fn release(&mut self, now: Duration) {
        self.now = now;
    }

    /// A client waits for the followers, as in `WAIT`: nothing is held back for a moment.
    pub fn hurry(&mut self, now: Duration) {
        self.thrift.telling_until = self.thrift.telling_until.max(now + PERIOD);
    }

    /// Takes out of `outgoing` what can wait, and adds what can wait no longer. Each replica's entries stay in order.
    pub(super) fn hold_back(&mut self, outgoing: &mut Vec<Message>) {
        let Some(until) = self.thrift.until else {
            return;
        };
        let mut held = std::mem::take(&mut self.thrift.held);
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
        let is_due = self.now >= until;
        outgoing.extend(held.extract_if(.., |message| is_due || !self.can_wait(message)));
        self.thrift.held = held;
        if is_due {
            let was_busy = std::mem::take(&mut self.thrift.is_busy);
            self.thrift.until = was_busy.then(|| multiple_after(PERIOD, self.now));
        }
    }

    fn can_wait(&self, message: &Message) -> bool {
        let raft = &self.raft.raft;
        let is_steady = self.is_leader() && raft.lead_transferee.is_none();
        let progress = raft.prs().get(message.to);
        let follows = progress.is_some_and(|it| it.state == ProgressState::Replicate);
        is_steady
            && follows
            && is_small(message)
            && !self.thrift.follower(message.to).is_watched
            && self.now >= self.thrift.telling_until
            && (message.entries.is_empty() || !self.is_among_furthest(ReplicaId(message.to)))
    }

    /// Whether it is one of the voters that have most of the log, or had it first, and make a majority with the leader.
    fn is_among_furthest(&self, replica: ReplicaId) -> bool {
        let rank = |replica: ReplicaId| {
            let follower = self.thrift.follower(replica.0);
            (follower.matched, Reverse(follower.advance))
        };
        let voters = || self.membership().voters().map(|voter| voter.replica);
        let own = rank(replica);
        let further = voters().filter(|&other| other != self.config.replica && rank(other) > own);
        voters().any(|voter| voter == replica) && further.count() < voters().count() / 2
    }
}

/// Whether `later` begins where `earlier` ends, which has room for more.
fn continues(earlier: &Message, later: &Message) -> bool {
    earlier.term == later.term
        && earlier.index + earlier.entries.len() as u64 == later.index
        && is_small(earlier)
}

fn is_small(message: &Message) -> bool {
    let payloads = message.entries.iter().map(entry::payload);
    message.entries.len() < HELD_ENTRIES && payloads.map(<[u8]>::len).sum::<usize>() < HELD_BYTES
}
