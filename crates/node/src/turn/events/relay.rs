//! Passes the messages of a shard's transactions and scripts on to shard 0, which orders them. See ADR 44.
//!
//! The leader sends them. Followers keep the recent ones, so that a new leader can send them again. Shard 0 skips what it has, and
//! disconnects all subscribers if something is missing.

use std::collections::VecDeque;
use std::time::Duration;

use base::Db;
use base::layout::{Layout, Plain};
use commands::blocking::FINDS;
use commands::cross::{self, GUARD};
use commands::messages::{RELAY, Relayed, UNORDERED};
use commands::transaction::EXEC;
use keyspace::{EntryId, Notice};
use shard::{Commands, Response};

use crate::TurnConfig;

/// Beyond this, a leader drops its oldest messages.
const QUEUE_BYTES: usize = 128 << 20;
/// The size of a request, and of what a follower keeps. A leader with more proposes nothing.
const REQUEST_BYTES: usize = 4 << 20;
/// So many requests of at most this size may be in flight, so that messages leave before a client can react to their writes. Each repeats
/// the ones before it, which it may overtake.
const OVERLAP: (usize, usize) = (8, 64 << 10);
/// Messages are kept for this many election timeouts.
const KEPT_ELECTIONS: u32 = 20;

/// See the module.
#[derive(Default)]
pub(in crate::turn) struct Relay {
    /// Each entry with the time of its apply and its [`Relayed`].
    queue: VecDeque<(EntryId, Duration, Vec<u8>)>,
    queue_bytes: usize,
    /// The last entry with messages while the replica here was the leader.
    pub(in crate::turn) owed: EntryId,
    /// Shard 0 has the messages up to here.
    confirmed: EntryId,
    /// The number of requests in flight, and the last entry in them.
    in_flight: (usize, EntryId),
    /// Present while shard 0 does not take them: when to try again.
    retry_at: Option<Duration>,
    /// A reply has timed out. No replies are held back until shard 0 takes a request.
    is_stalled: bool,
    /// Replies that wait for the messages up to an entry, at most until that time.
    held: VecDeque<(EntryId, Duration, Response)>,
}

impl Relay {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && !self.is_behind() && !self.holds_replies()
    }

    pub(in crate::turn) fn holds_replies(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether new writes are to wait until shard 0 has taken more.
    #[inline]
    pub(in crate::turn) fn is_congested(&self) -> bool {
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

    /// A request has ended.
    pub(in crate::turn) fn end_request(&mut self, taken: Option<EntryId>, retry_at: Duration) {
        self.in_flight.0 -= 1;
        self.confirmed = taken
            .filter(|it| it.is_after(self.confirmed))
            .unwrap_or(self.confirmed);
        self.retry_at = (taken.is_none() && self.is_behind()).then_some(retry_at);
        self.is_stalled &= self.retry_at.is_some();
    }

    /// The request for shard 0 with its last entry, if one is due.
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
            // Only shard 0 knows whether they had arrived.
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

    /// Holds replies back until shard 0 has the messages before them, so that the next messages of their clients come later.
    pub(super) fn hold(
        &mut self,
        responses: &mut Vec<Response>,
        must_wait: impl Fn(&Response) -> bool,
        now: Duration,
        patience: Duration,
    ) {
        // Without messages, the refused request only asked whether old ones have arrived.
        let gives_up = self.is_stalled || self.retry_at.is_some() && self.queue.is_empty();
        if self.is_behind() && !gives_up {
            let held = responses.extract_if(.., |it| must_wait(it));
            (self.held).extend(held.map(|it| (self.owed, now + patience, it)));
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

/// Whether it answers a step of a transaction across shards or, if its turn `has_messages`, a script or a transaction.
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
