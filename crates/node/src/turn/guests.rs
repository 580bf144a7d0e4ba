//! Requests of sessions on other nodes, which those forwarded here.

use std::collections::BTreeSet;

use base::{Feature, Format, NodeId};
use hashbrown::HashTable;
use shard::{Caller, Commands, Origin, Refusal, Request, Ticket};

use super::events::ScriptReport;

/// The tickets of guests have this bit, those of sessions here do not.
const GUEST: u64 = 1 << 63;
/// An empty table keeps the memory for so many.
const KEPT: usize = 256;

/// Who waits elsewhere for what.
#[derive(Debug, Default)]
pub(super) struct Guests {
    by_ticket: HashTable<Guest>,
    last: u64,
    /// What their commands took when they came.
    bytes: usize,
}

#[derive(Debug)]
struct Guest {
    ticket: Ticket,
    origin: Origin,
    /// See [`FromPeer::Forward`](crate::FromPeer::Forward).
    last_term: u64,
    bytes: usize,
    /// See [`FromPeer::Forward`](crate::FromPeer::Forward).
    has_waited: bool,
    /// Present if it may run scripts.
    scripts: Option<ScriptReport>,
}

/// Whether a ticket is one of a guest.
pub(super) fn is_guest(ticket: Ticket) -> bool {
    ticket.0 & GUEST != 0
}

fn hash(ticket: Ticket) -> u64 {
    ticket.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Guests {
    /// Takes commands in that a node forwarded, as long as those that are here do not take more than `limit` bytes.
    pub(super) fn admit(
        &mut self,
        origin: Origin,
        last_term: u64,
        mut commands: Commands,
        limit: usize,
        format: Format,
    ) -> Result<Request, Refusal> {
        if self.bytes > limit {
            return Err(Refusal::Busy);
        }
        let bytes = commands.size_bytes();
        self.bytes += bytes;
        self.last += 1;
        let caller = commands.caller();
        let is_observed =
            caller.tracks || caller.may_run_scripts && format.has(Feature::RemoteEvents);
        let scripts = is_observed.then(ScriptReport::default);
        let caller = Caller {
            scripts: scripts.as_ref().map(|all| all.observer(caller.tracks)),
            // Clients of different nodes can have the same id.
            marks_writes: caller.marks_writes.map(|id| id ^ origin.node.0),
            ..Caller::default()
        };
        commands.set_caller(&caller);
        let ticket = Ticket(GUEST | self.last);
        let guest = Guest {
            ticket,
            origin,
            last_term,
            bytes,
            has_waited: false,
            scripts,
        };
        self.by_ticket
            .insert_unique(hash(ticket), guest, |it| hash(it.ticket));
        Ok(Request { ticket, commands })
    }

    /// What the commands of all took when they came.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// It waited at another leader before.
    pub(super) fn note_waited(&mut self, ticket: Ticket) {
        if let Some(guest) = self.get_mut(ticket) {
            guest.has_waited = true;
        }
    }

    /// Whether a guest waited at another leader before.
    pub(super) fn has_waited(&self, ticket: Ticket) -> bool {
        self.get(ticket).is_some_and(|guest| guest.has_waited)
    }

    fn get(&self, ticket: Ticket) -> Option<&Guest> {
        self.by_ticket.find(hash(ticket), |it| it.ticket == ticket)
    }

    fn get_mut(&mut self, ticket: Ticket) -> Option<&mut Guest> {
        self.by_ticket
            .find_mut(hash(ticket), |it| it.ticket == ticket)
    }

    /// What the scripts of a forwarded request have done.
    pub(super) fn scripts(&self, ticket: Ticket) -> Option<(Origin, &ScriptReport)> {
        let guest = self.get(ticket)?;
        Some((guest.origin, guest.scripts.as_ref()?))
    }

    /// Where a guest came from.
    #[inline]
    pub(super) fn origin(&self, ticket: Ticket) -> Option<Origin> {
        Some(is_guest(ticket).then(|| self.get(ticket))??.origin)
    }

    /// Whether a leader of that term must not take what a guest writes.
    pub(super) fn is_too_late(&self, ticket: Ticket, term: u64) -> bool {
        self.get(ticket).is_some_and(|guest| guest.last_term < term)
    }

    /// The node of a forwarded read, and the term of its replica when it sent that.
    pub(super) fn sender_term(&self, ticket: Ticket) -> Option<(NodeId, u64)> {
        let guest = is_guest(ticket).then(|| self.get(ticket))??;
        Some((guest.origin.node, guest.last_term))
    }

    /// A guest was called and waits still. It is known by another id from now on.
    pub(super) fn rename(&mut self, ticket: Ticket, id: u64, last_term: u64) {
        if let Some(guest) = self.get_mut(ticket) {
            guest.origin.id = id;
            guest.last_term = last_term;
        }
    }

    /// Whether nobody elsewhere waits for an answer from here.
    pub(super) fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    /// The origins of all.
    pub(super) fn origins(&self) -> BTreeSet<Origin> {
        self.by_ticket.iter().map(|guest| guest.origin).collect()
    }

    /// The nodes on which somebody waits for an answer from here.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        let guests = self.by_ticket.iter();
        guests.map(|guest| guest.origin.node).collect()
    }

    /// A guest is answered: where it came from. Should nobody wait there any longer, the answer is of no use and does no harm.
    pub(super) fn leave(&mut self, ticket: Ticket) -> Option<Origin> {
        let found = self
            .by_ticket
            .find_entry(hash(ticket), |it| it.ticket == ticket);
        let (guest, _) = found.ok()?.remove();
        if self.by_ticket.is_empty() {
            self.by_ticket.shrink_to(KEPT, |it| hash(it.ticket));
        }
        self.bytes -= guest.bytes;
        Some(guest.origin)
    }
}
