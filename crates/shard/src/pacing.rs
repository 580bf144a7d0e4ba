//! Keeps very large entries from causing an election.
//!
//! Encoding a message copies its entries, which takes about a millisecond per megabyte. Doing that for all followers in the
//! turn that also logs the entry would delay the heartbeats. To Raft, pacing is a network delay.
//!
//! A single copy can still outlast the election timeout on a busy machine. So the leader first announces a grace period in its
//! heartbeats, during which followers do not campaign and the leader does not step down. Leases are not extended.

use std::collections::VecDeque;
use std::time::Duration;

use raft::eraftpb::{Message, MessageType};

use crate::entry;

/// An entry above this size counts as large. Batching alone never makes an entry this large.
const LARGE_BYTES: usize = 32 << 20;
const GRACE_PER_MIB: Duration = Duration::from_millis(40);
/// The longest grace period that a follower grants; more than the largest entry needs.
pub(crate) const GRACE_MAX: Duration = Duration::from_secs(30);

/// Large appends, and the appends that follow them to the same replicas.
#[derive(Default)]
pub(crate) struct Pacing {
    queue: VecDeque<Message>,
    may_send: bool,
    grace_until: Duration,
    /// The number of ticks until the announcement of a grace period is assumed to be sent.
    announcing_ticks: u8,
}

impl Pacing {
    /// Allows one of the queued large appends to be sent.
    pub(crate) fn tick(&mut self) {
        self.may_send = !self.queue.is_empty();
        self.announcing_ticks = self.announcing_ticks.saturating_sub(1);
    }

    /// Starts a grace period if an entry of this size needs one; returns whether it did.
    pub(crate) fn begin_grace(&mut self, now: Duration, bytes: usize) -> bool {
        let needed = || GRACE_PER_MIB * (bytes >> 20) as u32;
        let begins = bytes > LARGE_BYTES && self.grace(now) < needed() / 2;
        if begins {
            (self.grace_until, self.announcing_ticks) = (now + needed(), 2);
        }
        begins
    }

    /// The remaining time of the grace period.
    pub(crate) fn grace(&self, now: Duration) -> Duration {
        self.grace_until.saturating_sub(now)
    }

    pub(crate) fn is_announcing(&self) -> bool {
        self.announcing_ticks > 0
    }

    /// Takes the messages that must wait out of `outgoing`, and adds those that are due.
    pub(crate) fn pace(&mut self, outgoing: &mut Vec<Message>) {
        outgoing.retain_mut(|message| {
            let mut earlier = self
                .queue
                .iter()
                .filter(|queued| queued.to == message.to)
                .peekable();
            let waits = message.get_msg_type() == MessageType::MsgAppend
                && (earlier.peek().is_some() || is_large(message));
            // Raft repeats a probing append after each heartbeat, so an append that is already queued is dropped.
            if waits && !earlier.any(|queued| span(queued) == span(message)) {
                self.queue.push_back(std::mem::take(message));
            }
            !waits
        });
        if std::mem::take(&mut self.may_send) {
            outgoing.extend(self.queue.pop_front());
            while let Some(small) = self.queue.pop_front_if(|message| !is_large(message)) {
                outgoing.push(small);
            }
        }
    }
}

fn span(message: &Message) -> (u64, u64, usize) {
    (message.term, message.index, message.entries.len())
}

fn is_large(message: &Message) -> bool {
    message
        .entries
        .iter()
        .any(|entry| entry::payload(entry).len() > LARGE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_large_append_leaves_per_tick_and_none_is_overtaken() {
        let append = |(to, index, bytes)| Message {
            msg_type: MessageType::MsgAppend,
            to,
            index,
            entries: vec![entry::from_payload(1, index + 1, vec![0; bytes])].into(),
            ..Message::default()
        };
        let large = LARGE_BYTES + 1;
        let all = [
            (2, 5, large),
            (3, 5, large),
            (3, 5, large),
            (2, 6, 1),
            (4, 1, 1),
        ];
        let (mut pacing, mut outgoing) = (Pacing::default(), Vec::from(all.map(append)));
        for expected in [&[(4, 1)][..], &[(2, 5)], &[(3, 5), (2, 6)], &[]] {
            pacing.tick();
            pacing.pace(&mut outgoing);
            let sent: Vec<_> = outgoing
                .drain(..)
                .map(|sent| (sent.to, sent.index))
                .collect();
            assert_eq!(sent, expected);
        }
    }
}
