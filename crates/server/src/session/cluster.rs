//! Sessions on the cluster port.

use std::sync::Arc;

use base::Clock;
use commands::Command;
use coordinator::cluster::{Router, Routing, Topology};
use runtime::SystemClock;

use super::{Asked, Origin, Outcome, Session, Taking};
use crate::ports::cluster_port::ClusterPort;
use crate::stats::Counted;

/// The state that only a session on the cluster port has.
pub(super) struct ClusterSession {
    port: Arc<ClusterPort>,
    /// That of the router's topology.
    version: u64,
    router: Router,
}

impl ClusterSession {
    /// To be called before each round.
    pub(super) fn refresh(&mut self) {
        let version = self.port.version();
        if version != self.version {
            (self.version, self.router.topology) = (version, self.port.topology());
        }
    }
}

impl Session {
    /// To be called before a connection's first command.
    pub(crate) fn detect_cluster_port(&mut self) {
        let Some(port) = self.shared.sentinel.cluster_port.clone() else {
            return;
        };
        let (version, topology) = (port.version(), port.topology());
        if topology.own().port == self.client.local_address().port() {
            self.client.note_cluster_port();
            // A Sentinel lookup from the same host was not this client's.
            self.origin = Origin::ClusterPort;
            self.cluster = Some(Box::new(ClusterSession {
                port,
                version,
                router: Router::new(topology),
            }));
        }
    }

    pub(crate) fn is_on_cluster_port(&self) -> bool {
        self.cluster.is_some()
    }

    /// The node's topology, brought up to date; `None` on the other ports.
    pub(crate) fn topology(&mut self) -> Option<Arc<Topology>> {
        let cluster = self.cluster.as_mut()?;
        drop(self.shared.sentinel.observe());
        cluster.refresh();
        Some(Arc::clone(&cluster.router.topology))
    }

    /// Takes a data command, unless it runs as on the ordinary port.
    #[inline(never)]
    pub(super) fn take_on_cluster_port(
        &mut self,
        command: &'static Command,
        counted: Counted,
        args: &[&[u8]],
        taking: &mut Taking<'_>,
    ) -> Option<Outcome> {
        let router = &mut self.cluster.as_mut()?.router;
        match router.route(&self.state, command, args, || SystemClock.monotonic()) {
            Routing::Execute => None,
            Routing::Moved(moved) => {
                self.accepted = None;
                self.count_rejected(&command.spec, args);
                Some(self.refuse(moved, taking))
            }
            Routing::FanOut(call) if taking.round.settle() => {
                taking.current = Some(counted);
                Some(self.ask(Asked::FanOut(Box::new(call))))
            }
            Routing::FanOut(_) => Some(Outcome::Later),
        }
    }
}
