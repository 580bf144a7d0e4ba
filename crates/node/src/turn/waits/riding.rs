//! Who waits on the leader's own node is served by the very entry that brings something.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use commands::blocking::TAKE;
use commands::{Command, Traits};
use keyspace::Kind;
use shard::Request;

use super::{Key, State, Waits};

impl Waits {
    /// Who waits here for a key that one of the requests writes to is tried in the same entry, right behind that: so
    /// whoever wrote, and all others, find what Redis would show. If the write gives the key nothing, neither does
    /// the try find anything.
    pub(in crate::turn) fn ride_along(&mut self, requests: Vec<Request>) -> Vec<Request> {
        let mut all = Vec::with_capacity(requests.len());
        for request in requests {
            let mut riding = VecDeque::from([request]);
            while let Some(request) = riding.pop_front() {
                if request.commands.may_serve() {
                    let mut riders = Vec::new();
                    request.commands.for_each_write(|command, db, args| {
                        let call = if command.id == TAKE.id {
                            &args[1..]
                        } else {
                            args
                        };
                        let Some(Command { spec, .. }) = commands::by_name(call[0]) else {
                            return;
                        };
                        for key in spec.given_positions(call) {
                            let most = match spec.has(Traits::ADDS_ONE) {
                                true => 1,
                                false => call.len().saturating_sub(key + 1).max(1),
                            };
                            self.riders(&(db, call[key].to_vec()), most, &mut riders);
                        }
                    });
                    riding.extend(riders);
                }
                all.push(request);
            }
        }
        all
    }

    /// The first ones who wait for a key and are here: so many, and of each group that reads the key as a stream.
    fn riders(&mut self, key: &Key, most: usize, riders: &mut Vec<Request>) {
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
                // It takes nothing away, and there may be another kind of value.
                _ if waiter.kind == Kind::Stream && waiter.group.is_none() => {}
                State::Idle if waiter.guest.is_none() => {
                    let left = match &waiter.group {
                        Some(group) => left_in_groups.entry(Arc::clone(group)).or_insert(most),
                        None => &mut left,
                    };
                    match (*left, &waiter.group) {
                        (0, None) => break,
                        (0, Some(_)) => {}
                        _ => {
                            *left -= 1;
                            riders.push(waiter.try_at(*ticket, key.clone()));
                        }
                    }
                }
                // It is being tried, and may have all that comes.
                State::Tried { .. } => {}
                // Nobody is served before who has to be called first.
                _ => break,
            }
        }
    }
}
