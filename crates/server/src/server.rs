//! The public handle of the Redis front end, for the binary and the other front ends, and the tasks that run it.

pub(crate) mod listener;
pub(crate) mod local;
pub(crate) mod messages;
pub(crate) mod statistics;

use std::sync::Arc;

use coordinator::acl::Password;
use runtime::{AdminCommand, Store};

use crate::node::{Links, NodeFacts};
use crate::session::handlers::CATALOG;
use crate::shared::{Config, Shared};

/// The Redis front end of a node.
#[derive(Clone)]
pub struct Server {
    shared: Arc<Shared>,
    logins: Arc<local::Logins>,
    /// For the [side core](Server::start_side_core).
    side_logins: Arc<local::Logins>,
}

impl Server {
    /// Creates the front end for `store`, and registers its handler for messages from other nodes.
    pub fn new(config: Config, facts: NodeFacts, store: Arc<Store>, links: Links) -> Server {
        let shared = Shared::new(config, facts, store, links, &CATALOG);
        let answerer = Arc::downgrade(&shared);
        shared.store().set_answerer(move |message| {
            (answerer.upgrade()).map_or_else(Vec::new, |shared| messages::answer(message, &shared))
        });
        Server {
            shared,
            logins: Arc::default(),
            side_logins: Arc::default(),
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// While the node loads its data, clients can connect and authenticate; commands on data get `LOADING`.
    pub fn set_loading(&self, is_loading: bool) {
        self.shared.loading.set(is_loading);
    }

    /// Keeps the continuous backup from starting before the load has ended. To be called before the cores start.
    pub fn expect_import(&self) {
        self.shared.loading.expect_import();
    }

    /// The first step of a shutdown: stops serving blocking pops, and waits briefly so that a client that has just popped an element can
    /// still send its next commands, for example to acknowledge a job.
    pub async fn drain(&self) {
        self.shared.clients.drain().await;
    }

    /// Closes all connections. A write in flight still gets its reply.
    pub fn hang_up(&self) {
        for client in self.shared.clients.list() {
            client.kill();
        }
    }

    /// Waits until no client is connected.
    pub async fn emptied(&self) {
        self.shared.clients.emptied().await;
    }

    /// Whether this node has caught up and can serve.
    ///
    /// # Errors
    /// The reason why it is not ready, without names or addresses.
    pub fn readiness(&self) -> Result<(), &'static str> {
        self.shared.readiness()
    }

    /// As [`Server::readiness`], but it suffices that some shards have a quorum, and this node may lead a shard that is busy with a script.
    ///
    /// # Errors
    /// The reason why the node is not available.
    pub fn availability(&self) -> Result<(), &'static str> {
        let (cluster, initial) = (self.shared.cluster(), &self.shared.config.initial_settings);
        // Pending initial settings count only once the node is fully ready. They are not stored until every shard has a quorum, so before
        // that they must not make the node unavailable.
        let is_storing = cluster.readiness.is_ok() && initial.is_pending();
        match cluster.can_serve && !is_storing && !self.shared.loading.is_on() {
            true => Ok(()),
            false => self.readiness(),
        }
    }

    /// The JSON of `PICCOLO STATUS`, unless the node is loading or stopping.
    pub async fn cluster_status(&self) -> Option<String> {
        if self.shared.loading.is_on() {
            return None;
        }
        (self.shared.links.admin)(AdminCommand::Status).await.ok()
    }

    /// The node's identity and addresses.
    pub fn facts(&self) -> &NodeFacts {
        &self.shared.facts
    }

    /// Whether clients must authenticate.
    pub fn needs_password(&self) -> bool {
        self.shared.needs_password()
    }

    /// The passwords with which a new node may join the cluster: those of the administrators among the ACL users. `None` if it needs none.
    pub fn node_passwords(&self) -> Option<Vec<Password>> {
        self.shared.users.node_passwords()
    }

    /// Waits until the cluster settings from this node's configuration are stored, or the first attempt has failed. A node without a
    /// `redis.password` then also waits, for a bounded time, to learn whether it must require the password of the other nodes.
    pub async fn settings_initialized(&self) {
        self.shared.config.initial_settings.attempted().await;
        self.shared.password_survey.settle().await;
    }

    /// The number of connected clients.
    pub fn connected(&self) -> usize {
        self.shared.clients.len()
    }
}
