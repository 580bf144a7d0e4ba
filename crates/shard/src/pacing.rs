//! Spreads very large appends over ticks.
//!
//! Encoding a message copies its entries, which takes about a millisecond per megabyte. Doing that for all followers in the
//! turn that also logs the entry would delay the heartbeats. To Raft, pacing is a network delay.

use std::collections::VecDeque;

use raft::eraftpb::{Message, MessageType};

use crate::entry;

/// Batching alone never makes an entry this large.
const LARGE_BYTES: usize = 32 << 20;

/// Large appends, and the appends that follow them to the same replicas.
#[derive(Default)]
pub(crate) struct Pacing {
    queue: VecDeque<Message>,
    may_send: bool,
}

impl Pacing {
    /// One of the queued large appends may leave.
    pub(crate) fn tick(&mut self) {
        self.may_send = !self.queue.is_empty();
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
            // Raft repeats a probe after each heartbeat.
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
