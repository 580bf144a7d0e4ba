//! Decides whether a data command on the cluster port runs here or is redirected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base::Slot;
use engine::{Command, Reply};

use super::scope::fingerprint;
use super::topology::DEPUTY_SLOT;
use super::{FanOut, Topology};
use crate::session::Session;

/// Commands that arrive within this time after a redirect may have been sent before the client saw it.
const IN_FLIGHT: Duration = Duration::from_secs(1);
/// If a client that has not named its library is redirected for the same command this often in a row, and for longer than [`IN_FLIGHT`], it
/// evidently cannot reach the target. Its commands for that target then run here.
const REPEATS_MAX: u32 = 64;

/// The routing decision for a command.
#[derive(Debug)]
pub enum Routing {
    /// Run the command as on the ordinary port, which forwards it if necessary.
    Execute,
    /// Refuse the command with this `MOVED`.
    Moved(Reply<'static>),
    /// Run this instead, once all earlier commands have their replies.
    FanOut(FanOut),
}

/// The routing state of one connection.
pub struct Router {
    /// The front end replaces the topology between its passes over the connection's input.
    pub topology: Arc<Topology>,
    /// The client has not named its library. The front end keeps this current.
    pub is_anonymous: bool,
    /// The slots for which the client was recently redirected. It is resending those commands elsewhere, so later commands for these slots
    /// are redirected too, or they could overtake them by running here.
    redirected: BTreeSet<Slot>,
    redirected_at: Duration,
    repeated: Repeated,
    /// The ids of the nodes that the client cannot reach. phpredis never reconnects to a primary that it has seen down.
    unreachable: BTreeSet<String>,
}

/// The last redirected command, and how often and since when the same one has been redirected in a row.
#[derive(Default)]
struct Repeated {
    fingerprint: u64,
    count: u32,
    since: Duration,
}

impl Repeated {
    /// Counts a redirect. Returns whether the client is in a loop.
    fn note(&mut self, target: &str, args: &[&[u8]], now: Duration) -> bool {
        let words = args.iter().copied().chain([target.as_bytes()]);
        let fingerprint = fingerprint(
            words
                .flat_map(|it| it.iter().take(256))
                .map(|it| u64::from(*it)),
        );
        if fingerprint != self.fingerprint {
            *self = Repeated {
                fingerprint,
                count: 0,
                since: now,
            };
        }
        self.count += 1;
        self.count >= REPEATS_MAX && now >= self.since + IN_FLIGHT
    }
}

impl Router {
    /// For a new connection.
    pub fn new(topology: Arc<Topology>) -> Router {
        Router {
            topology,
            is_anonymous: false,
            redirected: BTreeSet::new(),
            redirected_at: Duration::ZERO,
            repeated: Repeated::default(),
            unreachable: BTreeSet::new(),
        }
    }

    /// Whether the client takes this replica for a primary, because it was shown this node as the deputy: the replica of
    /// a sole primary that anonymous clients see as the primary of one slot.
    pub fn is_at_deputy(&self, session: &Session) -> bool {
        self.is_anonymous && self.topology.is_deputy() && !session.read_only
    }

    /// Routes an authorized command by its first key, as clients do. `now` is monotonic.
    pub fn route(
        &mut self,
        session: &Session,
        command: &'static Command,
        args: &[&[u8]],
        now: impl Fn() -> Duration,
    ) -> Routing {
        // While the session refuses the rest of a pipeline, let the ordinary path refuse this command. A redirect would let it run on
        // another node.
        if session.fence.is_raised() {
            return Routing::Execute;
        }
        let Some(key) = command.spec.key_positions(args).next() else {
            return match session.queued() {
                None => FanOut::of(command, args, &self.topology, self.is_at_deputy(session))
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
            self.repeated = Repeated::default();
        }
        let is_replica_read = session.read_only
            && !topology.is_sick
            && !command.handler.is_write()
            && (span.is_held || span.primary == topology.own().primary);
        let in_transaction =
            session.queued().is_some() || session.watched() > 0 || session.awaits_watch();
        let primary = &topology.members[span.primary];
        // Normally a redirect goes only to a confirmed leader: one that leads the shard in this node's Raft term or a later one, with the
        // same slot map. The exception is a deputy whose primary is gone: it sends anonymous clients to the replica that stands in, because
        // phpredis reloads its map only when it is redirected to a node that it knows as a replica.
        let has_target = span.is_confirmed || topology.has_lost_primary && self.is_anonymous;
        let is_forwarded = !has_target
            || topology.is_deputy() && slot.number() == DEPUTY_SLOT
            || self.unreachable.contains(&primary.id);
        if (is_forwarded || is_replica_read || in_transaction) && !self.redirected.contains(&slot) {
            return Routing::Execute;
        }
        if self.is_anonymous && self.repeated.note(&primary.id, args, now) {
            self.unreachable.insert(primary.id.clone());
            self.redirected.clear();
            return Routing::Execute;
        }
        self.redirected.insert(slot);
        self.redirected_at = now;
        Routing::Moved(Reply::error(format_args!(
            "MOVED {} {}:{}",
            slot.number(),
            primary.host,
            primary.port
        )))
    }
}
