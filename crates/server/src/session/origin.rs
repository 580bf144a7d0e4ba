//! How a client came to this node, and what follows from that for its session.

use base::Clock;
use commands::{Reply, Role, Spec, Traits};
use runtime::SystemClock;

use super::Session;
use super::cluster::ClusterSession;
use crate::messaging::pubsub::Kind;

/// Per connection on the Sentinel port, which needs no password.
const SUBSCRIPTIONS_MAX: usize = 32;

/// How a client came to this node.
pub(super) enum Origin {
    /// Without a connection.
    InProcess,
    /// By a configured address.
    Direct,
    /// By a Sentinel lookup.
    Referred,
    /// To `redis.sentinel_port`.
    SentinelPort,
    /// To `redis.cluster_port`.
    ClusterPort(Box<ClusterSession>),
}

impl Session {
    /// To be called before a connection's first command.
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
        // A Sentinel lookup from the same host was not this client's.
        if let Some(cluster) = ClusterSession::on_port(&self.shared, port) {
            self.client.flags.on_cluster_port.set(true);
            self.origin = Origin::ClusterPort(cluster);
            self.state.caller.rediscovers = false;
        }
        self.replies.has_socket = true;
    }

    /// The client has sent `ROLE`.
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

    /// Whether the connection is to be closed at the end of its pipeline. One that only monitors the node or accepts stale
    /// reads stays.
    #[inline]
    pub(crate) fn must_rediscover(&self) -> bool {
        matches!(self.origin, Origin::Referred)
            && self.shared.sentinel.is_cut_off()
            && !self.state.read_only
            && (self.uses_cluster || !self.subscriptions.is_empty())
    }

    /// Whether the connection is closed in place of this reply to a Sentinel lookup.
    pub(crate) fn is_turned_away(&self, reply: &Reply<'_>) -> bool {
        *reply == Reply::NullArray
            && !self.client.flags.inspects.get()
            && self
                .shared
                .sentinel
                .discovery()
                .turns_lookups_away(SystemClock.monotonic())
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
