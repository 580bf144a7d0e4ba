//! From requests to entries.

use base::{Format, Moment, Timestamp};
use commands::log::BatchHeader;
use keyspace::Budget;
use meta::Change;

use super::Shard;
use crate::check::CheckRequest;
use crate::effects::Effects;
use crate::entry;
use crate::in_flight::Waiting;
use crate::origins::{Origin, Origins};
use crate::request::{Commands, Refusal, Request, Ticket};

impl Shard {
    /// All nodes support `format`, so entries are proposed in it from now on.
    pub fn raise_format(&mut self, format: Format) {
        self.format = self.format.max(format);
    }

    fn header(&self, stamp: Timestamp, seed: u64, budget: Budget) -> BatchHeader {
        BatchHeader {
            format: self.format,
            stamp,
            seed,
            budget,
        }
    }

    /// Puts the requests into one entry, stamped with the time of the log (`log_time.rs`).
    /// `seed` is what the entry's commands draw their chance from, `origin` tells which node forwarded a request. No
    /// requests make an entry that only sweeps.
    ///
    /// Where they cannot be taken, each gets its refusal in `effects`.
    pub fn propose(
        &mut self,
        now: Moment,
        seed: u64,
        requests: Vec<Request>,
        origin: impl Fn(Ticket) -> Option<Origin>,
        effects: &mut Effects,
    ) {
        self.propose_within(Budget::UNLIMITED, now, seed, requests, origin, effects);
    }

    /// As [`Shard::propose`], with memory limits. A format 1 entry cannot carry them.
    pub fn propose_within(
        &mut self,
        budget: Budget,
        now: Moment,
        seed: u64,
        requests: Vec<Request>,
        origin: impl Fn(Ticket) -> Option<Origin>,
        effects: &mut Effects,
    ) {
        let stamp = self.time.at(now);
        let overlap = requests.len() > 1 || !self.in_flight.is_empty();
        if overlap && self.membership().members().len() > 1 {
            self.now = now.monotonic;
            self.thrift.note_overlap();
        }
        let (mut origins, mut before) = (Vec::new(), 0);
        for request in &requests {
            origins.extend(origin(request.ticket).map(|origin| (before, origin)));
            before += request.commands.count_writes();
        }
        let writes = requests.iter().map(|request| &request.commands.writes[..]);
        let data = batch(&origins, self.header(stamp, seed, budget), writes);
        if self.propose_data(data, Waiting::Requests(requests), effects) {
            self.time.note(stamp, now.monotonic);
        }
    }

    /// Puts writes into an entry of their own, for which nobody waits.
    pub fn propose_own(
        &mut self,
        now: Moment,
        seed: u64,
        commands: &Commands,
        effects: &mut Effects,
    ) {
        let stamp = self.time.at(now);
        let data = batch(
            &[],
            self.header(stamp, seed, Budget::UNLIMITED),
            [&commands.writes[..]].into_iter(),
        );
        if self.propose_data(data, Waiting::Requests(Vec::new()), effects) {
            self.time.note(stamp, now.monotonic);
        }
    }

    /// Proposes a change to the map, in shard 0. Its outcome comes in [`Effects::changes`].
    pub fn propose_change(&mut self, ticket: Ticket, change: &Change, effects: &mut Effects) {
        self.propose_data(
            entry::meta_payload(change),
            Waiting::Change(ticket),
            effects,
        );
    }

    /// Asks for a consistency check; ignored unless this replica leads and all nodes support checks.
    pub fn request_check(&mut self, request: CheckRequest) {
        let is_newest = self
            .check
            .requested
            .is_none_or(|other| other.after <= request.after);
        if is_newest && self.is_leader() && self.format >= Format::V2 {
            self.check.requested = Some(request);
        }
    }

    /// Proposes the next entry of a consistency check, if one is requested or in progress. Called once per tick.
    pub fn propose_check(&mut self) {
        let is_ready = self.is_leader()
            && self.applied_term == self.term()
            && self.check.proposed <= (self.applied_term, self.applied);
        if is_ready
            && !self.others_are_full()
            && let Some(next) = self.check.next_entry()
        {
            let mut data = vec![entry::CHECK];
            next.encode(&mut data);
            if self.raft.propose(Vec::new(), data).is_ok() {
                self.check.proposed = (self.term(), self.last_index());
            }
        }
    }

    fn propose_data(&mut self, data: Vec<u8>, waiting: Waiting, effects: &mut Effects) -> bool {
        let size = data.len();
        // A leader drops proposals while it hands over; nothing is appended then.
        if !self.is_leader() || self.raft.propose(Vec::new(), data).is_err() {
            waiting.refuse(self.not_leader(), effects);
            return false;
        }
        let (index, term) = (self.last_index(), self.term());
        self.in_flight.push(index, term, size, waiting);
        true
    }

    /// Answers requests with a refusal.
    pub fn refuse(requests: Vec<Request>, refusal: Refusal, effects: &mut Effects) {
        Waiting::Requests(requests).refuse(refusal, effects);
    }

    pub(super) fn not_leader(&self) -> Refusal {
        let leader = self.leader().map(|leader| leader.node);
        Refusal::NotLeader {
            leader: leader.filter(|_| !self.is_leader()),
        }
    }
}

/// The payload of a batch.
fn batch<'w>(
    origins: &[(u32, Origin)],
    header: BatchHeader,
    writes: impl Iterator<Item = &'w [u8]> + Clone,
) -> Vec<u8> {
    let size: usize = writes.clone().map(<[u8]>::len).sum();
    let head = 1 + Origins::size_bytes(origins.len()) + BatchHeader::MAX_BYTES;
    let mut data = Vec::with_capacity(head + size);
    if !origins.is_empty() {
        data.push(entry::FORWARDED);
        Origins::encode(origins, &mut data);
    }
    header.encode(&mut data);
    writes.for_each(|writes| data.extend_from_slice(writes));
    data
}
