//! How a client reached this node, and the rules that follow for its session.

use base::Clock;
use engine::{Reply, Role, Spec, Traits};
use runtime::SystemClock;

use super::Session;
use super::cluster::ClusterSession;
use crate::messaging::pubsub::Kind;

/// The limit of subscriptions per connection on the Sentinel port, which needs no password.
const SUBSCRIPTIONS_MAX: usize = 32;

/// How a client came to this node.
pub(super) enum Origin {
    /// Without a connection.
    InProcess,
    /// By a configured address.
    Direct,
    /// By an address that a Sentinel lookup returned. This is inferred from the lookups of the client's host.
    Referred,
    /// To `redis.sentinel_port`.
    SentinelPort,
    /// To `redis.cluster_port`.
    ClusterPort(Box<ClusterSession>),
}

impl Session {
    /// Determines the origin. Call it before a connection's first command.
    pub(crate) fn detect_origin(&mut self) {
        let sentinel = &self.shared.sentinel;
        let port = self.client.local_address.port();
        if self
            .shared
            .facts
            .sentinel
            .endpoints
            .sentinel
            .contains(&Some(port))
        {
            self.origin = Origin::SentinelPort;
            self.client.flags.on_sentinel_port.set(true);
            self.subscriptions = sentinel.events.subscriptions(self.client());
        } else if sentinel
            .referrals()
            .is_recent(self.client.address.ip(), SystemClock.monotonic())
        {
            self.origin = Origin::Referred;
            self.client.flags.referred.set(true);
            self.state.caller.rediscovers = true;
        } else {
            self.origin = Origin::Direct;
        }
        // A client on the cluster port does not use Sentinel. If its host has recently made a Sentinel lookup, that was another client, so
        // override `Origin::Referred`.
        if let Some(cluster) = ClusterSession::on_port(&self.shared, port) {
            self.client.flags.on_cluster_port.set(true);
            self.origin = Origin::ClusterPort(cluster);
            self.state.caller.rediscovers = false;
        }
        self.replies.has_socket = true;
    }

    /// Handles `ROLE`, which Sentinel clients send to verify a master, also one whose address they have cached. Marks the client as
    /// `Origin::Referred` if a Sentinel lookup has referred its host to this node, however long ago.
    pub(crate) fn note_role_check(&mut self) {
        if matches!(self.origin, Origin::Direct)
            && self
                .shared
                .sentinel
                .referrals()
                .contains(self.client.address.ip())
        {
            self.origin = Origin::Referred;
            self.client.flags.referred.set(true);
            self.state.caller.rediscovers = true;
        }
    }

    #[inline]
    pub(crate) fn is_on_sentinel_port(&self) -> bool {
        matches!(self.origin, Origin::SentinelPort)
    }

    /// Whether the connection must close at the end of its pipeline, so that its client repeats Sentinel discovery. A client that only
    /// monitors the node or accepts stale reads stays connected.
    #[inline]
    pub(crate) fn must_rediscover(&self) -> bool {
        matches!(self.origin, Origin::Referred)
            && self.shared.sentinel.is_cut_off()
            && !self.state.read_only
            && (self.uses_cluster || !self.subscriptions.is_empty())
    }

    /// Whether to close the connection instead of sending `reply` to a Sentinel lookup that found no master. Predis tries its next Sentinel
    /// only if the connection closes. A client that has sent `INFO` may be monitoring this node, and stays connected.
    pub(crate) fn closes_on_lookup(&self, reply: &Reply<'_>) -> bool {
        *reply == Reply::NullArray
            && !self.client.flags.inspects.get()
            && self
                .shared
                .sentinel
                .discovery()
                .closes_on_failed_lookup(SystemClock.monotonic())
    }

    /// Replaces the ACL check on the Sentinel port.
    #[cold]
    pub(super) fn check_on_sentinel_port(
        &self,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Result<(), Reply<'static>> {
        match spec.role {
            _ if !spec.has(Traits::ON_SENTINEL_PORT) => Err(Reply::error(format_args!(
                "ERR unknown command '{}' on the Sentinel port; send it to the client port",
                spec.name
            ))),
            Role::Subscribe | Role::SubscribePatterns
                if self.subscriptions.count(Kind::Channel) + args.len() - 1 > SUBSCRIPTIONS_MAX =>
            {
                Err(Reply::error(format_args!(
                    "ERR the Sentinel port allows at most {SUBSCRIPTIONS_MAX} subscriptions per connection"
                )))
            }
            _ => Ok(()),
        }
    }
}
