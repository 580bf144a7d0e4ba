//! A replica's recent keyspace events and Pub/Sub messages. Other nodes ask for those that they missed during a failover, or when their
//! own replica was removed.

use std::collections::VecDeque;
use std::time::Duration;

/// The limit of a shard's backlog, on a node with ample memory.
pub(super) const BACKLOG_BYTES: usize = 8 << 20;
/// The memory that an element of the backlog takes in addition to its events.
const OVERHEAD_BYTES: usize = 64;

/// Invariant: the backlog has all events of the applied entries after `start`.
#[derive(Default)]
pub(super) struct Backlog {
    start: u64,
    /// The index, the encoded events, and when they are dropped.
    entries: VecDeque<(u64, Vec<u8>, Duration)>,
    bytes: usize,
    /// Until this time another node may ask for events, because it has a replica or a subscription, or had one recently.
    pub(super) wanted_until: Duration,
}

impl Backlog {
    pub(super) fn push(
        &mut self,
        index: u64,
        events: Vec<u8>,
        until: Duration,
        limit_bytes: usize,
    ) {
        self.bytes += OVERHEAD_BYTES + events.capacity();
        self.entries.push_back((index, events, until));
        while self.bytes > limit_bytes {
            self.pop();
        }
    }

    /// Notes that the events up to entry `index` are not kept.
    pub(super) fn skip(&mut self, index: u64) {
        self.start = self.start.max(index);
    }

    pub(super) fn expire(&mut self, now: Duration) {
        while self.entries.front().is_some_and(|it| it.2 <= now) {
            self.pop();
        }
    }

    fn pop(&mut self) {
        if let Some((index, events, _)) = self.entries.pop_front() {
            self.bytes -= OVERHEAD_BYTES + events.capacity();
            self.skip(index);
        }
    }

    /// The events of the entries after `position`, or `None` if some are missing.
    pub(super) fn after(&self, position: u64) -> Option<impl Iterator<Item = (u64, Vec<u8>)>> {
        let later = self.entries.iter().filter(move |it| it.0 > position);
        (self.start <= position).then(|| later.map(|it| (it.0, it.1.clone())))
    }
}
