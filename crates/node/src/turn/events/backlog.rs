//! The recent keyspace events and messages of a replica, for nodes that have missed some: after a failover, or when their own replica has left.

use std::collections::VecDeque;
use std::time::Duration;

/// The limit of a shard's backlog, on a node with ample memory.
pub(super) const BACKLOG_BYTES: usize = 8 << 20;
/// The memory of an entry without its events.
const OVERHEAD_BYTES: usize = 64;

/// Invariant: it has all events of the applied entries after `start`.
#[derive(Default)]
pub(super) struct Backlog {
    start: u64,
    /// The index, the encoded events, and when they are dropped.
    entries: VecDeque<(u64, Vec<u8>, Duration)>,
    bytes: usize,
    /// Until then another node may ask for events: it has a replica or a subscription, or had one recently.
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

    /// The events up to that entry are not kept.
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

    /// The entries after that one, unless some are missing.
    pub(super) fn after(&self, position: u64) -> Option<impl Iterator<Item = (u64, Vec<u8>)>> {
        let later = self.entries.iter().filter(move |it| it.0 > position);
        (self.start <= position).then(|| later.map(|it| (it.0, it.1.clone())))
    }
}
