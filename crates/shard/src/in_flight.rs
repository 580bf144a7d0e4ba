//! The entries that this replica has proposed and not yet applied, with the requests that wait for them.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use crate::effects::Effects;
use crate::raft_node::RaftNode;
use crate::request::{Commands, Refusal, Request, Response, Ticket};

/// The smallest entry for [`share_writes`]. The buffers of smaller requests are reused instead.
pub(crate) const SHARED_BYTES: usize = 1 << 20;

/// The requests, or the change to the cluster map, that wait for an entry.
#[derive(Debug)]
pub(crate) enum Waiting {
    Requests(Vec<Request>),
    Change(Ticket),
}

impl Waiting {
    /// Refuses the requests as uncertain, except those that [wait through an outage](Commands::outlast_outage) because they may pop data.
    /// Placeholders keep the positions of the other requests in the entry.
    fn refuse_timed_out(&mut self, effects: &mut Effects) {
        let Waiting::Requests(requests) = self else {
            return;
        };
        // If all replicas must keep a request's replies (`confirmed` is set), the request is not refused. It stays here, so that this
        // replica computes and keeps the replies too.
        let is_over = |it: &&mut Request| {
            it.ticket != Ticket::ANSWERED
                && it.commands.confirmed.is_none()
                && !it.commands.outlast_outage()
        };
        let over = requests.iter_mut().filter(is_over).map(|request| {
            let placeholder = Request {
                ticket: Ticket::ANSWERED,
                commands: request.commands.without_writes(),
            };
            std::mem::replace(request, placeholder)
        });
        Waiting::Requests(over.collect()).refuse(Refusal::Uncertain, effects);
    }

    /// Answers all waiters with a refusal.
    pub(crate) fn refuse(self, refusal: Refusal, effects: &mut Effects) {
        match self {
            Waiting::Change(ticket) => effects.changes.push((ticket, Err(refusal))),
            Waiting::Requests(requests) => {
                effects
                    .responses
                    .extend(requests.into_iter().map(|request| {
                        let mut commands = request.commands;
                        // A read-only request has no effect even if its entry commits, so it can be retried.
                        let refusal = match refusal {
                            Refusal::Uncertain if !commands.has_writes() => {
                                Refusal::NotLeader { leader: None }
                            }
                            refusal => refusal,
                        };
                        if !matches!(refusal, Refusal::NotLeader { .. } | Refusal::DiskFull) {
                            commands.clear();
                        }
                        Response {
                            ticket: request.ticket,
                            outcome: Err(refusal),
                            commands,
                        }
                    }));
            }
        }
    }
}

/// Answers requests with a refusal.
pub(crate) fn refuse(requests: Vec<Request>, refusal: Refusal, effects: &mut Effects) {
    Waiting::Requests(requests).refuse(refusal, effects);
}

/// If a request makes up most of the entry `data`, frees the request's own copy of its writes and points it at the entry's bytes. A smaller
/// request keeps its copy, because its reference would keep the whole entry in memory.
pub(crate) fn share_writes(requests: &mut [Request], data: &Bytes) {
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

#[derive(Debug)]
struct Proposed {
    index: u64,
    term: u64,
    bytes: usize,
    waiting: Waiting,
}

/// The entries that were proposed here, in the order of their proposal. Their terms never decrease. Their indexes can, if another leader
/// has replaced entries in between.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    proposed: VecDeque<Proposed>,
    bytes: usize,
    /// Since when this replica has been unable to commit while requests wait.
    stuck_since: Option<Duration>,
    /// The term and index of the last proposal when requests last timed out. Their entries stay in the log, and may still commit.
    timed_out: (u64, u64),
}

impl InFlight {
    /// Proposes an entry and returns true, or refuses `waiting`.
    pub(crate) fn propose(
        &mut self,
        raft: &mut RaftNode,
        data: impl Into<Bytes>,
        mut waiting: Waiting,
        effects: &mut Effects,
    ) -> bool {
        let data = data.into();
        let size = data.len();
        // Raft drops proposals during a leadership transfer, without appending anything.
        if !raft.is_leader() || raft.propose_payload(data).is_err() {
            waiting.refuse(raft.not_leader(), effects);
            return false;
        }
        if let Waiting::Requests(requests) = &mut waiting
            && let Some(entry) = raft.raft.raft_log.unstable_entries().last()
        {
            share_writes(requests, &entry.data);
        }
        let (index, term) = (raft.last_index(), raft.term());
        self.push(index, term, size, waiting);
        true
    }

    fn push(&mut self, index: u64, term: u64, bytes: usize, waiting: Waiting) {
        self.bytes += bytes;
        self.proposed.push_back(Proposed {
            index,
            term,
            bytes,
            waiting,
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.proposed.is_empty()
    }

    /// Whether an entry of `term` after the index `applied` may hold a request that has timed out.
    pub(crate) fn has_timed_out(&self, term: u64, applied: u64) -> bool {
        self.timed_out > (term, applied)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The requests of an entry that was proposed here in that term.
    pub(crate) fn requests(&self, term: u64, index: u64) -> &[Request] {
        let found = (self.proposed).binary_search_by_key(&(term, index), |it| (it.term, it.index));
        match found.map(|at| &self.proposed[at].waiting) {
            Ok(Waiting::Requests(requests)) => requests,
            _ => &[],
        }
    }

    /// The requests of all entries.
    pub(crate) fn requests_mut(&mut self) -> impl Iterator<Item = &mut Request> {
        (self.proposed.iter_mut()).flat_map(|it| match &mut it.waiting {
            Waiting::Requests(requests) => &mut requests[..],
            Waiting::Change(_) => &mut [],
        })
    }

    /// Takes the waiters of a committed entry, if it was proposed here.
    ///
    /// Terms never decrease along a log, so proposals of earlier terms that are still in flight can never commit. Their waiters are
    /// refused.
    pub(crate) fn take(&mut self, index: u64, term: u64, effects: &mut Effects) -> Option<Waiting> {
        let is_decided = |first: &mut Proposed| first.index <= index || first.term < term;
        while let Some(first) = self.proposed.pop_front_if(is_decided) {
            self.bytes -= first.bytes;
            if first.index == index && first.term == term {
                return Some(first.waiting);
            }
            first
                .waiting
                .refuse(Refusal::NotLeader { leader: None }, effects);
        }
        None
    }

    /// Reports the outcome of the proposals up to `index` as uncertain, because their entries will not be applied here.
    pub(crate) fn skip(&mut self, index: u64, effects: &mut Effects) {
        self.give_up(|proposed| proposed.index <= index, effects);
    }

    fn give_up(&mut self, is_over: impl Fn(&Proposed) -> bool, effects: &mut Effects) {
        for proposed in std::mem::take(&mut self.proposed) {
            if is_over(&proposed) {
                self.bytes -= proposed.bytes;
                proposed.waiting.refuse(Refusal::Uncertain, effects);
            } else {
                self.proposed.push_back(proposed);
            }
        }
    }

    /// Reports the outcome of the proposals as uncertain once this replica has been unable to commit for the given timeout. A request that
    /// may pop data [waits longer](Commands::outlast_outage), because its reply would be the only copy of that data.
    pub(crate) fn tick(
        &mut self,
        now: Duration,
        can_commit: bool,
        timeout: Duration,
        effects: &mut Effects,
    ) {
        if can_commit || self.proposed.is_empty() {
            self.stuck_since = None;
            return;
        }
        let since = *self.stuck_since.get_or_insert(now);
        if now.saturating_sub(since) >= timeout {
            let is_over = |proposed: &Proposed| match &proposed.waiting {
                Waiting::Requests(all) if now < since + Commands::OUTAGE => {
                    !all.iter().any(|it| it.commands.outlast_outage())
                }
                _ => true,
            };
            if let Some(last) = self.proposed.back() {
                self.timed_out = self.timed_out.max((last.term, last.index));
            }
            self.give_up(is_over, effects);
            for proposed in &mut self.proposed {
                proposed.waiting.refuse_timed_out(effects);
            }
            self.stuck_since.take_if(|_| self.proposed.is_empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Proposals at these terms and indexes. Each ticket is 100 times the term plus the index.
    fn in_flight(entries: &[(u64, u64)]) -> InFlight {
        let mut in_flight = InFlight::default();
        for &(term, index) in entries {
            let mut commands = Commands::default();
            let incr = engine::by_name(b"incr").unwrap();
            commands.push(incr, base::Db::default(), &[b"incr", b"n"]);
            let request = Request {
                ticket: Ticket(100 * term + index),
                commands,
            };
            in_flight.push(index, term, 1, Waiting::Requests(vec![request]));
        }
        in_flight
    }

    fn taken(in_flight: &mut InFlight, term: u64, index: u64) -> (Option<u64>, Vec<u64>) {
        let mut effects = Effects::default();
        let taken = match in_flight.take(index, term, &mut effects) {
            Some(Waiting::Requests(requests)) => Some(requests[0].ticket.0),
            _ => None,
        };
        let refused = effects.responses.iter().inspect(|response| {
            assert_eq!(response.outcome, Err(Refusal::NotLeader { leader: None }));
        });
        (taken, refused.map(|response| response.ticket.0).collect())
    }

    #[test]
    fn each_entry_has_its_own() {
        let mut in_flight = in_flight(&[(2, 4), (2, 5)]);
        assert_eq!(taken(&mut in_flight, 2, 3), (None, vec![]));
        assert_eq!(taken(&mut in_flight, 2, 4), (Some(204), vec![]));
        assert_eq!(taken(&mut in_flight, 2, 5), (Some(205), vec![]));
        assert!(in_flight.is_empty() && in_flight.bytes() == 0);
    }

    #[test]
    fn a_later_term_voids_what_would_come_behind_it() {
        // Led in term 2, lost to the leader of term 3, and led again in term 4.
        let mut in_flight = in_flight(&[(2, 4), (2, 5), (2, 6), (2, 7), (4, 6), (4, 7)]);
        assert_eq!(
            taken(&mut in_flight, 3, 4),
            (None, vec![204, 205, 206, 207])
        );
        assert_eq!(taken(&mut in_flight, 4, 5), (None, vec![]));
        assert_eq!(taken(&mut in_flight, 4, 6), (Some(406), vec![]));
        assert_eq!(taken(&mut in_flight, 4, 7), (Some(407), vec![]));
        assert_eq!(in_flight.bytes(), 0);
    }

    #[test]
    fn what_a_snapshot_has_passed_is_uncertain_wherever_it_stands() {
        let mut in_flight = in_flight(&[(2, 7), (4, 6)]);
        let mut effects = Effects::default();
        in_flight.skip(6, &mut effects);
        let told = effects.responses.iter();
        let told: Vec<_> = told
            .map(|response| (response.ticket.0, response.outcome.clone()))
            .collect();
        assert_eq!(told, [(406, Err(Refusal::Uncertain))]);
        assert_eq!(taken(&mut in_flight, 5, 7), (None, vec![207]));
    }
}
