//! Sessions on the cluster port.

use std::sync::Arc;

use base::Clock;
use coordinator::cluster::{Router, Routing, Topology};
use engine::Command;
use runtime::SystemClock;

use super::dispatch::{Dispatcher, Outcome};
use super::{Deferred, Origin, Session};
use crate::clients::Client;
use crate::ports::cluster_port::ClusterPort;
use crate::shared::Shared;
use crate::stats::Counted;

/// The state that only a session on the cluster port has.
pub(super) struct ClusterSession {
    port: Arc<ClusterPort>,
    /// The version of the router's topology.
    version: u64,
    router: Router,
}

impl ClusterSession {
    /// `None` unless `local_port` is the cluster port.
    pub(super) fn on_port(shared: &Shared, local_port: u16) -> Option<Box<ClusterSession>> {
        let port = shared.sentinel.cluster_port.clone()?;
        let (version, topology) = (port.version(), port.topology());
        (topology.own().port == local_port).then(|| {
            Box::new(ClusterSession {
                port,
                version,
                router: Router::new(topology),
            })
        })
    }

    /// Updates the router's topology. Call it before each round.
    pub(super) fn refresh(&mut self, client: &Client) {
        self.router.is_anonymous = client.info().is_anonymous();
        let version = self.port.version();
        if version != self.version {
            (self.version, self.router.topology) = (version, self.port.topology());
        }
    }
}

impl Session {
    #[inline]
    pub(crate) fn is_on_cluster_port(&self) -> bool {
        matches!(self.origin, Origin::ClusterPort(_))
    }

    /// Whether the client sees this node as the *deputy*: a replica that is shown to some client libraries as a second primary, because
    /// they can replace a dead primary only by asking another one. See [`Router::is_at_deputy`].
    pub(super) fn is_at_deputy(&self) -> bool {
        matches!(&self.origin, Origin::ClusterPort(it) if it.router.is_at_deputy(&self.state))
    }

    /// The node's topology, brought up to date; `None` on the other ports.
    pub(crate) fn topology(&mut self) -> Option<Arc<Topology>> {
        let Origin::ClusterPort(cluster) = &mut self.origin else {
            return None;
        };
        drop(self.shared.sentinel.observe());
        cluster.refresh(&self.client);
        Some(Arc::clone(&cluster.router.topology))
    }
}

impl Dispatcher<'_> {
    /// Redirects or fans out a data command. Returns `None` if the command runs as on the ordinary port.
    #[inline(never)]
    pub(super) fn dispatch_on_cluster_port(
        &mut self,
        session: &mut Session,
        command: &'static Command,
        counted: Counted,
        args: &[&[u8]],
    ) -> Option<Outcome> {
        let Origin::ClusterPort(cluster) = &mut session.origin else {
            return None;
        };
        let router = &mut cluster.router;
        match router.route(&session.state, command, args, || SystemClock.monotonic()) {
            Routing::Execute => None,
            Routing::Moved(moved) => {
                session.calls.accepted = None;
                session.calls.count_rejected(&command.spec, args);
                Some(self.refuse(session, moved))
            }
            Routing::FanOut(call) if self.round.settle() => {
                self.current = Some(counted);
                Some(session.defer(Deferred::FanOut(Box::new(call))))
            }
            Routing::FanOut(_) => Some(Outcome::Later),
        }
    }
}
