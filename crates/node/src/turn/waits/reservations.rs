//! Elements that are reserved for clients whose [probes](engine::blocking::Probe) have found data. A probe only waits for data. Its
//! client then takes the element in a cross-shard transaction.
//!
//! A reservation keeps later waiters from being woken for the element while that transaction runs. It is not a lock: any other command
//! can still take the element. It also remembers the client's position in the queues, in case the client has to probe again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shard::Ticket;

use super::{Key, State, Waits};

/// A reservation that was not released stops counting after this time, as its client's node may have died.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The client's queue position is forgotten after this time.
const POSITION_TIMEOUT: Duration = Duration::from_secs(10);

/// The reservations, by the token of their probe.
#[derive(Debug, Default)]
pub(super) struct Reservations(BTreeMap<u64, Reservation>);

#[derive(Debug)]
struct Reservation {
    /// Empty after the timeout.
    keys: Vec<Key>,
    group: Option<Arc<[u8]>>,
    position: u64,
    since: Duration,
}

impl Reservations {
    /// How many elements of a key, or entries for a group, are reserved.
    pub(super) fn count(&self, key: &Key, group: Option<&Arc<[u8]>>) -> usize {
        let counts = |one: &&Reservation| one.group.as_ref() == group && one.keys.contains(key);
        self.0.values().filter(counts).count()
    }
}

impl Waits {
    /// Reserves an element if the ticket is that of a probe, which is about to be answered.
    pub(in crate::turn) fn reserve(&mut self, ticket: Ticket, now: Duration) {
        let Some(waiter) = self.by_ticket.get(&ticket.0) else {
            return;
        };
        let is_current = |token: &u64| self.probes.get(token) == Some(&ticket.0);
        if let Some(token) = waiter.token.filter(is_current) {
            let reservation = Reservation {
                keys: match &waiter.state {
                    State::Tried { key: Some(key) } => vec![key.clone()],
                    _ => waiter.keys.clone(),
                },
                group: waiter.group.clone(),
                position: waiter.position,
                since: now,
            };
            self.reservations.0.insert(token, reservation);
        }
    }

    /// Ends the token's reservation. If a probe with this token is in flight, it will not reserve anything. Returns the queue position
    /// that the client had.
    pub(in crate::turn) fn release(&mut self, token: u64) -> Option<u64> {
        self.probes.remove(&token);
        let reservation = self.reservations.0.remove(&token)?;
        self.touch(reservation.keys);
        Some(reservation.position)
    }

    pub(in crate::turn) fn expire_reservations(&mut self, now: Duration) {
        let mut freed = Vec::new();
        self.reservations.0.retain(|_, reservation| {
            if now >= reservation.since + TIMEOUT {
                freed.append(&mut reservation.keys);
            }
            now < reservation.since + POSITION_TIMEOUT
        });
        self.touch(freed);
    }
}
