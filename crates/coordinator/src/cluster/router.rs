//! Decides what becomes of the data commands of one connection on the cluster port.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base::Slot;
use commands::{Command, Reply};

use super::{FanOut, Topology};
use crate::Session;

/// Commands that arrive within this time after a redirect may have been sent before the client saw it.
const IN_FLIGHT: Duration = Duration::from_secs(1);

/// What to do with a command.
#[derive(Debug)]
pub enum Routing {
    /// Run it as on the ordinary port, which forwards it if necessary.
    Execute,
    /// Refuse it with this `MOVED`.
    Moved(Reply<'static>),
    /// Run this instead, once all earlier commands have their replies.
    FanOut(FanOut),
}

/// See the module.
pub struct Router {
    /// The front end replaces it between rounds.
    pub topology: Arc<Topology>,
    /// The client is resending commands for these slots elsewhere. Later ones must not overtake those by running here.
    redirected: BTreeSet<Slot>,
    redirected_at: Duration,
}

impl Router {
    /// For a new connection.
    pub fn new(topology: Arc<Topology>) -> Router {
        Router {
            topology,
            redirected: BTreeSet::new(),
            redirected_at: Duration::ZERO,
        }
    }

    /// Routes an authorized command by its first key, as clients do. `now` is monotonic.
    pub fn route(
        &mut self,
        session: &Session,
        command: &'static Command,
        args: &[&[u8]],
        now: impl Fn() -> Duration,
    ) -> Routing {
        // The rest of a refused pipeline must not run on another node either.
        if session.fence.is_raised() {
            return Routing::Execute;
        }
        let Some(key) = command.spec.key_positions(args).next() else {
            return match session.queued() {
                None => FanOut::of(command, args, &self.topology)
                    .map_or(Routing::Execute, Routing::FanOut),
                Some(_) => Routing::Execute,
            };
        };
        let (topology, slot) = (&*self.topology, Slot::of_key(args[key]));
        let Some(span) = topology.span(slot).filter(|it| it.primary != topology.own) else {
            return Routing::Execute;
        };
        let now = now();
        if now >= self.redirected_at + IN_FLIGHT {
            self.redirected.clear();
        }
        let is_replica_read = session.read_only
            && !command.handler.is_write()
            && (span.is_held || span.primary == topology.own().primary);
        let in_transaction = session.queued().is_some() || session.watched() > 0;
        if (!span.is_confirmed || is_replica_read || in_transaction)
            && !self.redirected.contains(&slot)
        {
            return Routing::Execute;
        }
        self.redirected.insert(slot);
        self.redirected_at = now;
        let primary = &topology.members[span.primary];
        Routing::Moved(Reply::error(format_args!(
            "MOVED {} {}:{}",
            slot.number(),
            primary.host,
            primary.port
        )))
    }
}
