//! Serves blocked clients of the leader's own node in the same entry as the write that provides their data.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use engine::blocking::TAKE;
use engine::{Command, Traits};
use keyspace::Kind;
use shard::Request;

use super::{Key, State, Waits};

impl Waits {
    /// Inserts the attempts of local blocked clients directly after the requests that write to their keys, so that all clients observe the
    /// same states as in Redis. If the write adds no data, the attempt finds none.
    pub(in crate::turn) fn piggyback(&mut self, requests: Vec<Request>) -> Vec<Request> {
        let mut all = Vec::with_capacity(requests.len());
        for request in requests {
            let mut pending = VecDeque::from([request]);
            while let Some(request) = pending.pop_front() {
                if request.commands.may_serve() {
                    let mut attempts = Vec::new();
                    request.commands.for_each_write(|command, db, args| {
                        let call = if command.id == TAKE.id {
                            &args[1..]
                        } else {
                            args
                        };
                        let Some(Command { spec, .. }) = engine::by_name(call[0]) else {
                            return;
                        };
                        for key in spec.given_positions(call) {
                            let most = match spec.has(Traits::ADDS_ONE) {
                                true => 1,
                                false => call.len().saturating_sub(key + 1).max(1),
                            };
                            self.add_attempts(&(db, call[key].to_vec()), most, &mut attempts);
                        }
                    });
                    pending.extend(attempts);
                }
                all.push(request);
            }
        }
        all
    }

    /// Appends the attempts of the first `most` local waiters of `key`, and of as many for each consumer group.
    fn add_attempts(&mut self, key: &Key, most: usize, attempts: &mut Vec<Request>) {
        let Some(queue) = self.queues.get(key) else {
            return;
        };
        let mut left = most;
        let mut left_in_groups: BTreeMap<Arc<[u8]>, usize> = BTreeMap::new();
        for ticket in queue.values() {
            let waiter = self
                .by_ticket
                .get_mut(ticket)
                .expect("it stands in a queue");
            match waiter.state {
                // A plain `XREAD` consumes nothing, and the key may hold another type.
                _ if waiter.kind == Kind::Stream && waiter.group.is_none() => {}
                State::Idle if waiter.remote.is_none() => {
                    let left = match &waiter.group {
                        Some(group) => left_in_groups.entry(Arc::clone(group)).or_insert(most),
                        None => &mut left,
                    };
                    match (*left, &waiter.group) {
                        (0, None) => break,
                        (0, Some(_)) => {}
                        _ => {
                            *left -= 1;
                            attempts.push(waiter.try_at(*ticket, key.clone()));
                        }
                    }
                }
                // This waiter already has an attempt in flight, which may run after the write and take the new elements. It needs no
                // second one.
                State::Tried { .. } => {}
                // No waiter may overtake one whose node must confirm a wake-up first.
                _ => break,
            }
        }
    }
}
