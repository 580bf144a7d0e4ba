//! Elements that are set aside for clients whose [probes](commands::blocking::Probe) have returned.
//!
//! A reservation only keeps later clients asleep while its client runs a transaction; any command can still take the element.
//! It also remembers the client's place in the queues, for its next probe.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shard::Ticket;

use super::{Key, State, Waits};

/// A reservation that was not released stops counting after this time, as its client's node may have died.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Its place is forgotten after this time.
const PLACE_TIMEOUT: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Reservations(BTreeMap<u64, Reservation>);

#[derive(Debug)]
struct Reservation {
    /// Empty after the timeout.
    keys: Vec<Key>,
    group: Option<Arc<[u8]>>,
    place: u64,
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
                place: waiter.place,
                since: now,
            };
            self.reservations.0.insert(token, reservation);
        }
    }

    /// Ends the token's reservation, and prevents one by a probe in flight. Returns the place that its client had.
    pub(in crate::turn) fn release(&mut self, token: u64) -> Option<u64> {
        self.probes.remove(&token);
        let reservation = self.reservations.0.remove(&token)?;
        self.touch(reservation.keys);
        Some(reservation.place)
    }

    pub(in crate::turn) fn expire_reservations(&mut self, now: Duration) {
        let mut freed = Vec::new();
        self.reservations.0.retain(|_, reservation| {
            if now >= reservation.since + TIMEOUT {
                freed.append(&mut reservation.keys);
            }
            now < reservation.since + PLACE_TIMEOUT
        });
        self.touch(freed);
    }
}
