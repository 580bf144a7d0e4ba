//! Makes log entries of requests and changes.

use base::{Feature, Format, Moment};
use bytes::Bytes;
use commands::log::BatchHeader;
use keyspace::Budget;
use meta::Change;

use super::Shard;
use crate::check::CheckRequest;
use crate::effects::Effects;
use crate::in_flight::Waiting;
use crate::origins::{Origin, Origins};
use crate::request::{Commands, Request, Ticket};
use crate::{Priority, entry};

/// See [`share_writes`]. The buffers of smaller requests are reused.
pub(super) const SHARED_BYTES: usize = 1 << 20;

impl Shard {
    /// On a former leader, [finds the pops](crate::Commands::find_pops) among the requests that wait for their outcome.
    pub fn find_pops(&mut self, state: &keyspace::ShardState) {
        if !self.is_leader() {
            let stored = |name: &[u8]| commands::pops::stored_pops(state, name);
            (self.in_flight.requests_mut()).for_each(|it| it.commands.find_pops(stored));
        }
    }

    /// All nodes support `format`, so entries are proposed in it from now on.
    pub fn raise_format(&mut self, format: Format) {
        self.format = self.format.max(format);
    }

    /// No clock of some majority is ahead of both this node's and this one, given in ms at zero of the monotonic clock.
    pub fn set_majority_clock(&mut self, base_ms: i64) {
        if self.format.has(Feature::TimeCorrections) {
            self.time.majority = base_ms;
        }
    }

    pub(super) fn header(&self, now: Moment, seed: u64, budget: Budget) -> BatchHeader {
        let (stamp, corrects_time) = self.time.next(now);
        BatchHeader {
            format: self.format,
            stamp,
            corrects_time,
            seed,
            budget,
            slice_steps: self.slice_steps,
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
        mut seed: u64,
        mut requests: Vec<Request>,
        origin: impl Fn(Ticket) -> Option<Origin>,
        effects: &mut Effects,
    ) {
        let begins_entry = |request: &Request| entry::begins_entry(&request.commands.writes);
        while let Some(last) = requests.iter().skip(1).position(begins_entry) {
            let before = requests.drain(..=last).collect();
            self.propose_batch(budget, now, seed, before, &origin, effects);
            seed = base::Rng::new(seed).draw();
        }
        self.propose_batch(budget, now, seed, requests, &origin, effects);
    }

    fn propose_batch(
        &mut self,
        budget: Budget,
        now: Moment,
        seed: u64,
        requests: Vec<Request>,
        origin: impl Fn(Ticket) -> Option<Origin>,
        effects: &mut Effects,
    ) {
        let overlap = requests.len() > 1 || !self.in_flight.is_empty();
        if self.membership().members().len() > 1 && self.thrift.note_entry(now.monotonic, overlap) {
            self.now = now.monotonic;
        }
        let origins = Origins::encode(requests.iter().map(|it| (origin(it.ticket), &it.commands)));
        let writes = requests.iter().map(|request| &request.commands.writes[..]);
        let data = batch(&origins, self.header(now, seed, budget), writes);
        if self.propose_data(data, Waiting::Requests(requests), effects) {
            self.time.advance(now);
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
        let data = batch(
            &[],
            self.header(now, seed, Budget::UNLIMITED),
            [&commands.writes[..]].into_iter(),
        );
        if self.propose_data(data, Waiting::Requests(Vec::new()), effects) {
            self.time.advance(now);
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
        if is_newest && self.is_leader() && self.format.has(Feature::ConsistencyChecks) {
            self.check.requested = Some(request);
        }
    }

    /// Proposes the next entry of a consistency check, if one is requested or in progress. Called once per tick.
    pub fn propose_check(&mut self) {
        let is_ready = self.is_leader()
            && self.applied_term == self.term()
            && self.check.proposed <= (self.applied_term, self.applied);
        if is_ready
            && self.others_take(Priority::Data)
            && let Some(next) = self.check.next_entry(self.format)
        {
            let mut data = vec![entry::CHECK];
            next.encode(&mut data);
            if self.raft.propose(Vec::new(), data).is_ok() {
                self.check.proposed = (self.term(), self.last_index());
            }
        }
    }

    pub(super) fn propose_data(
        &mut self,
        data: Vec<u8>,
        mut waiting: Waiting,
        effects: &mut Effects,
    ) -> bool {
        let size = data.len();
        // A leader drops proposals while it hands over; nothing is appended then.
        if !self.is_leader() || self.raft.propose(Vec::new(), data).is_err() {
            waiting.refuse(self.not_leader(), effects);
            return false;
        }
        if let Waiting::Requests(requests) = &mut waiting
            && let Some(entry) = self.raft.raft.raft_log.unstable_entries().last()
        {
            share_writes(requests, &entry.data);
        }
        let (index, term) = (self.last_index(), self.term());
        self.in_flight.push(index, term, size, waiting);
        true
    }
}

/// Has a request that takes most of its entry, whose payload is `data`, give up its own copy of its writes. A smaller one
/// would keep much more memory alive than it frees.
pub(super) fn share_writes(requests: &mut [Request], data: &Bytes) {
    if data.len() < SHARED_BYTES {
        return;
    }
    let mut end = data.len();
    for request in requests.iter_mut().rev() {
        let writes = &mut request.commands.writes;
        let start = end - writes.len();
        if writes.len() > data.len() / 2 {
            writes.share(data.slice(start..end));
        }
        end = start;
    }
}

/// The payload of a batch.
pub(super) fn batch<'w>(
    origins: &[u8],
    header: BatchHeader,
    writes: impl Iterator<Item = &'w [u8]> + Clone,
) -> Vec<u8> {
    let size: usize = writes.clone().map(<[u8]>::len).sum();
    let mut data = Vec::with_capacity(origins.len() + BatchHeader::MAX_BYTES + size);
    data.extend_from_slice(origins);
    header.encode(&mut data);
    writes.for_each(|writes| data.extend_from_slice(writes));
    data
}
