//! The table of requests that other nodes have forwarded to this one.

use std::collections::BTreeSet;

use base::NodeId;
use hashbrown::HashTable;
use shard::{Caller, Commands, Origin, Refusal, Request, Ticket};

use super::events::ScriptReport;

/// This bit is set in the tickets of forwarded requests, and clear in those of local sessions.
const REMOTE: u64 = 1 << 63;
/// The capacity that an empty table keeps.
const KEPT: usize = 256;

/// The unanswered forwarded requests, each under a local ticket.
#[derive(Debug, Default)]
pub(super) struct RemoteRequests {
    by_ticket: HashTable<RemoteRequest>,
    last: u64,
    /// The total size of their commands on arrival.
    bytes: usize,
}

#[derive(Debug)]
struct RemoteRequest {
    ticket: Ticket,
    origin: Origin,
    /// The last term in which a leader may accept the request's writes. For a read, the term of the sender's replica.
    last_term: u64,
    bytes: usize,
    /// Whether the request is a blocking command that was queued at a leader before.
    has_waited: bool,
    /// Present if the request may run scripts.
    scripts: Option<ScriptReport>,
}

/// Whether the ticket belongs to a forwarded request.
pub(super) fn is_remote(ticket: Ticket) -> bool {
    ticket.0 & REMOTE != 0
}

fn hash(ticket: Ticket) -> u64 {
    ticket.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl RemoteRequests {
    /// Registers forwarded commands under a new ticket. Refuses them if the table already holds more than `limit` bytes.
    pub(super) fn admit(
        &mut self,
        origin: Origin,
        last_term: u64,
        mut commands: Commands,
        has_waited: bool,
        limit: usize,
    ) -> Result<Request, Refusal> {
        if self.bytes > limit {
            return Err(Refusal::Busy);
        }
        let bytes = commands.size_bytes();
        self.bytes += bytes;
        self.last += 1;
        let caller = commands.caller();
        let is_observed = caller.tracks || caller.may_run_scripts;
        let scripts = is_observed.then(ScriptReport::default);
        let caller = Caller {
            scripts: scripts.as_ref().map(|all| all.observer(caller.tracks)),
            // Clients of different nodes can have the same id.
            marks_writes: caller.marks_writes.map(|id| id ^ origin.node.0),
            ..Caller::default()
        };
        commands.set_caller(&caller);
        let ticket = Ticket(REMOTE | self.last);
        let remote = RemoteRequest {
            ticket,
            origin,
            last_term,
            bytes,
            has_waited,
            scripts,
        };
        self.by_ticket
            .insert_unique(hash(ticket), remote, |it| hash(it.ticket));
        Ok(Request { ticket, commands })
    }

    /// The total size of the registered commands on arrival.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the request is a blocking command that was queued at a leader before.
    pub(super) fn has_waited(&self, ticket: Ticket) -> bool {
        self.get(ticket).is_some_and(|remote| remote.has_waited)
    }

    fn get(&self, ticket: Ticket) -> Option<&RemoteRequest> {
        self.by_ticket.find(hash(ticket), |it| it.ticket == ticket)
    }

    fn get_mut(&mut self, ticket: Ticket) -> Option<&mut RemoteRequest> {
        self.by_ticket
            .find_mut(hash(ticket), |it| it.ticket == ticket)
    }

    /// The origin of a forwarded request, and the report on its scripts.
    pub(super) fn scripts(&self, ticket: Ticket) -> Option<(Origin, &ScriptReport)> {
        let remote = self.get(ticket)?;
        Some((remote.origin, remote.scripts.as_ref()?))
    }

    /// The node that forwarded the request, and the request's id there.
    #[inline]
    pub(super) fn origin(&self, ticket: Ticket) -> Option<Origin> {
        Some(is_remote(ticket).then(|| self.get(ticket))??.origin)
    }

    /// Whether a leader of `term` must refuse the request's writes, because the sender has limited them to earlier terms.
    pub(super) fn is_too_late(&self, ticket: Ticket, term: u64) -> bool {
        self.get(ticket)
            .is_some_and(|remote| remote.last_term < term)
    }

    /// The sender of a forwarded read, and the term of the sender's replica when it sent the read.
    pub(super) fn sender_term(&self, ticket: Ticket) -> Option<(NodeId, u64)> {
        let remote = is_remote(ticket).then(|| self.get(ticket))??;
        Some((remote.origin.node, remote.last_term))
    }

    /// Updates the id and term limit of a blocking command. Its node chooses new ones each time it accepts a *wake-up*, the leader's notice
    /// that there is data for the command.
    pub(super) fn rename(&mut self, ticket: Ticket, id: u64, last_term: u64) {
        if let Some(remote) = self.get_mut(ticket) {
            remote.origin.id = id;
            remote.last_term = last_term;
        }
    }

    /// Whether all forwarded requests are answered.
    pub(super) fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    /// The origins of all unanswered requests.
    pub(super) fn origins(&self) -> BTreeSet<Origin> {
        self.by_ticket.iter().map(|remote| remote.origin).collect()
    }

    /// The nodes that wait for a response from this node.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        let remotes = self.by_ticket.iter();
        remotes.map(|remote| remote.origin.node).collect()
    }

    /// Removes a request that is being answered, and returns its origin. A response that the origin no longer awaits is harmless.
    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<Origin> {
        let found = self
            .by_ticket
            .find_entry(hash(ticket), |it| it.ticket == ticket);
        let (remote, _) = found.ok()?.remove();
        if self.by_ticket.is_empty() {
            self.by_ticket.shrink_to(KEPT, |it| hash(it.ticket));
        }
        self.bytes -= remote.bytes;
        Some(remote.origin)
    }
}
