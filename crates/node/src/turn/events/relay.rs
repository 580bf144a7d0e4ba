//! Passes the Pub/Sub messages of a shard's transactions and scripts on to shard 0, which orders them. See ADR 44.
//!
//! The leader sends them. Followers keep the recent ones, so that a new leader can send them again. Shard 0 skips duplicates, and
//! disconnects all subscribers if a message is missing.

use std::collections::VecDeque;
use std::time::Duration;

use base::Db;
use base::layout::{Layout, Plain};
use engine::blocking::FINDS;
use engine::cross::{self, GUARD};
use engine::messages::{RELAY, Relayed, UNORDERED};
use engine::transaction::EXEC;
use keyspace::{EntryId, Notice};
use shard::{Commands, Response};

use crate::turn::TurnConfig;

/// A leader whose queue exceeds this size drops its oldest messages.
const QUEUE_BYTES: usize = 128 << 20;
/// The size limit of a request to shard 0, and of a follower's queue. While a leader's queue is larger, it proposes no new writes.
const REQUEST_BYTES: usize = 4 << 20;
/// Limits on concurrent requests to shard 0: their number, and the size of the queue. Not waiting for the previous request lets a
/// message leave before any client can react to the write that published it. Each request repeats the messages of the earlier ones,
/// because it may overtake them.
const OVERLAP: (usize, usize) = (8, 64 << 10);
/// Messages stay in the queue for at most this many election timeouts.
const KEPT_ELECTIONS: u32 = 20;

/// The queue of messages for shard 0, and the replies that wait for them.
#[derive(Default)]
pub(super) struct Relay {
    /// For each log entry with messages: its id, when it was applied, and its encoded [`Relayed`].
    queue: VecDeque<(EntryId, Duration, Vec<u8>)>,
    queue_bytes: usize,
    /// This replica must relay the messages up to this entry: the last one with messages that it has seen while it was the leader.
    pub(super) owed: EntryId,
    /// Shard 0 has the messages up to this entry.
    confirmed: EntryId,
    /// The number of requests in flight, and the last log entry that the newest of them covers.
    in_flight: (usize, EntryId),
    /// The time of the next retry, while shard 0 refuses requests.
    retry_at: Option<Duration>,
    /// A held reply has timed out. No replies are held back until shard 0 accepts a request.
    is_stalled: bool,
    /// Held replies, each with the log entry whose messages shard 0 must confirm first, and with a deadline.
    held: VecDeque<(EntryId, Duration, Response)>,
}

impl Relay {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && !self.is_behind() && !self.holds_replies()
    }

    pub(super) fn holds_replies(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether new writes must wait until shard 0 has accepted more messages.
    #[inline]
    pub(super) fn is_congested(&self) -> bool {
        self.queue_bytes > REQUEST_BYTES && self.is_behind() && self.retry_at.is_none()
    }

    fn is_behind(&self) -> bool {
        self.owed.is_after(self.confirmed)
    }

    /// Takes the messages out of the events of the entries that were just applied. Returns whether there were any.
    pub(super) fn collect(
        &mut self,
        entries: &mut [(u64, Vec<Notice>)],
        leads: bool,
        now: Duration,
    ) -> bool {
        let before = self.queue.len();
        for (_, notices) in entries {
            if let Some(Notice { text, .. }) = notices.pop_if(|it| it.event == UNORDERED) {
                let Relayed { entry, .. } =
                    Plain::decode(&text, "messages").expect("it was encoded here");
                self.queue_bytes += text.len();
                self.queue.push_back((entry, now, text));
            }
        }
        if leads && let Some((entry, ..)) = self.queue.back() {
            self.owed = *entry;
        }
        self.queue.len() > before
    }

    /// Handles the end of a request to shard 0. `taken` is the last log entry that it covered, or `None` if shard 0 has not applied it.
    pub(super) fn end_request(&mut self, taken: Option<EntryId>, retry_at: Duration) {
        self.in_flight.0 -= 1;
        self.confirmed = taken
            .filter(|it| it.is_after(self.confirmed))
            .unwrap_or(self.confirmed);
        self.retry_at = (taken.is_none() && self.is_behind()).then_some(retry_at);
        self.is_stalled &= self.retry_at.is_some();
    }

    /// Returns the next request for shard 0, if one is due, and the last log entry that it covers.
    pub(super) fn next_request(
        &mut self,
        now: Duration,
        config: &TurnConfig,
    ) -> Option<(Commands, EntryId)> {
        let limit_bytes = if self.is_behind() {
            QUEUE_BYTES
        } else {
            REQUEST_BYTES
        };
        let newest_bytes = self.queue.back().map_or(0, |(.., bytes)| bytes.len());
        while let Some((.., bytes)) = self.queue.pop_front_if(|(entry, at, _)| {
            !entry.is_after(self.confirmed)
                || self.queue_bytes - newest_bytes > limit_bytes
                || now >= *at + KEPT_ELECTIONS * config.election
        }) {
            self.queue_bytes -= bytes.len();
        }
        let (requests, sent) = self.in_flight;
        let may_overlap = requests < OVERLAP.0
            && self.queue_bytes <= OVERLAP.1
            && self.queue.back().is_some_and(|it| it.0.is_after(sent));
        if !self.is_behind() || requests > 0 && !may_overlap || self.retry_at > Some(now) {
            return None;
        }
        let (mut last, mut entries) = (self.owed, Vec::new());
        for (entry, _, bytes) in &self.queue {
            if !entries.is_empty() && entries.len() + bytes.len() > REQUEST_BYTES {
                break;
            }
            last = *entry;
            entries.extend_from_slice(bytes);
        }
        if entries.is_empty() {
            // The unconfirmed messages are no longer in the queue. Send an empty placeholder, so that shard 0 can check whether it has
            // received them.
            entries = Plain::encode(&Relayed {
                after: last,
                entry: last,
                batches: Vec::new(),
            });
        }
        self.in_flight = (requests + 1, last);
        let args = [
            RELAY.spec.name.as_bytes(),
            &Plain::encode(&config.shard),
            &entries,
        ];
        Some((Commands::at_once(&RELAY, Db::default(), &args), last))
    }

    /// Holds back the `responses` that `must_wait` selects until shard 0 has all messages published so far, and releases earlier ones.
    /// So whatever a client publishes after its reply is ordered after these messages.
    pub(super) fn hold(
        &mut self,
        responses: &mut Vec<Response>,
        must_wait: impl Fn(&Response) -> bool,
        now: Duration,
        request_timeout: Duration,
    ) {
        // If the queue is empty, the refused request was only a placeholder (see `next_request`), which is not worth waiting for.
        let gives_up = self.is_stalled || self.retry_at.is_some() && self.queue.is_empty();
        if self.is_behind() && !gives_up {
            let held = responses.extract_if(.., |it| must_wait(it));
            (self.held).extend(held.map(|it| (self.owed, now + request_timeout, it)));
        }
        while let Some((entry, until, response)) = self.held.pop_front_if(|(entry, until, _)| {
            !entry.is_after(self.confirmed) || gives_up || self.is_stalled || *until <= now
        }) {
            if entry.is_after(self.confirmed) && until <= now {
                self.retry_at.get_or_insert(now);
                self.is_stalled = true;
            }
            responses.push(response);
        }
    }
}

/// Whether the request that `response` answers may have published messages. That is assumed for any step of a cross-shard transaction.
/// For a script or `EXEC`, it is assumed only if this turn has collected messages (`has_messages`).
pub(super) fn may_publish(response: &Response, has_messages: bool) -> bool {
    let mut found = false;
    if response.outcome.is_ok() {
        response.commands.for_each_write(|command, _, _| {
            found |= match cross::runs_script(&command.spec) || command.id == EXEC.id {
                true => has_messages,
                false => {
                    command.spec.keys.is_empty() && ![GUARD.id, FINDS.id].contains(&command.id)
                }
            };
        });
    }
    found
}

#[cfg(test)]
mod tests {
    use shard::Ticket;

    use super::*;

    #[test]
    fn replies_outwait_a_refusal_but_not_an_outage() {
        let ms = Duration::from_millis;
        let released = |relay: &mut Relay, new: usize, now: u64| {
            let response = |_| Response {
                ticket: Ticket(0),
                outcome: Ok(Vec::new()),
                commands: Commands::default(),
            };
            let mut responses = Vec::from_iter((0..new).map(response));
            relay.hold(&mut responses, |_| true, ms(now), ms(500));
            responses.len()
        };
        let answer = |relay: &mut Relay, is_taken: bool| {
            relay.in_flight.0 = 1;
            relay.end_request(is_taken.then_some(relay.owed), ms(50));
        };
        let relay = &mut Relay::default();
        relay.owed.index = 1;
        relay.queue.push_back((relay.owed, ms(0), Vec::new()));
        assert_eq!(released(relay, 1, 0), 0);
        answer(relay, false);
        assert_eq!(released(relay, 1, 499), 0);
        assert_eq!(released(relay, 0, 500), 2);
        answer(relay, false);
        assert_eq!(released(relay, 1, 600), 1);

        answer(relay, true);
        relay.owed.index = 2;
        assert_eq!(released(relay, 1, 700), 0);
        answer(relay, true);
        assert_eq!(released(relay, 0, 701), 1);

        // A new leader only asks whether old messages have arrived.
        relay.queue.clear();
        relay.owed.index = 3;
        assert_eq!(released(relay, 1, 790), 0);
        answer(relay, false);
        assert_eq!(released(relay, 1, 800), 2);

        // That refusal does not let a reply overtake a new message.
        relay.owed.index = 4;
        relay.queue.push_back((relay.owed, ms(810), Vec::new()));
        assert_eq!(released(relay, 1, 810), 0);
        answer(relay, true);
        assert_eq!(released(relay, 0, 860), 1);
    }
}
