//! The state that a node announces to its peers, for Sentinel discovery and the cluster port.

mod roles;

use base::field::Fields;
use base::layout::{Decoded, Layout, MayBeZero, OrZero, Plain};
use base::{NodeId, layout, tagged};

pub use self::roles::{Role, Roles};

/// The kind of a client's connection. A client is only given addresses of the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Unencrypted.
    Plain,
    /// TLS.
    Tls,
}

/// How well a node serves, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Starting, stopping, partitioned or too slow to serve.
    Down,
    /// Some shards are unavailable, but this node reaches most other nodes, and none of those has all shards available.
    Partial,
    /// All shards are available.
    Serving,
}

/// Where clients reach a node. The ports are indexed by [`Transport`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoints {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The client ports.
    pub client: [Option<u16>; 2],
    /// The Sentinel port.
    pub sentinel: [Option<u16>; 2],
    /// The cluster port.
    pub cluster: [Option<u16>; 2],
}

/// A node's addresses and health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The sender.
    pub node: NodeId,
    /// The `run_id` from the node's `INFO`.
    pub run_id: String,
    /// The addresses for clients.
    pub endpoints: Endpoints,
    /// The health as the node itself assesses it.
    pub health: Health,
    /// The Raft term and leadership of each of the node's replicas. Empty without a cluster port.
    pub roles: Roles,
    /// Sentinel discovery has named this node as master to a client that may still be connected.
    pub was_named: bool,
}

impl Announcement {
    /// The client port for this transport.
    pub fn port(&self, transport: Transport) -> Option<u16> {
        self.endpoints.client[transport as usize]
    }

    /// Whether a client with this transport may be sent to the node.
    pub fn serves(&self, transport: Transport) -> bool {
        self.health != Health::Down && self.port(transport).is_some()
    }
}

/// The fields that every node sends.
struct Common;
type Ports = [OrZero; 2];

layout!(Announcement as Common { node: MayBeZero, health, run_id, endpoints: Common; roles = Roles::default(), was_named = false });
layout!(Endpoints as Common { host, client: Ports, sentinel: Ports; cluster = [None; 2] });
tagged!(Health, "health", { 0 => Down, 1 => Partial, 2 => Serving });

/// A node with a cluster port appends that port and its roles. If `was_named` is set, a 1 follows, after zero ports if there is no cluster
/// port.
impl Layout<'_, Announcement> for Plain {
    fn put(announcement: &Announcement, out: &mut Vec<u8>) {
        Common::put(announcement, out);
        if announcement.endpoints.cluster != [None; 2] {
            Ports::put(&announcement.endpoints.cluster, out);
            Plain::put(&announcement.roles, out);
        } else if announcement.was_named {
            Ports::put(&announcement.endpoints.cluster, out);
        }
        out.extend(announcement.was_named.then_some(1));
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Announcement> {
        let mut announcement: Announcement = Common::read(fields, name)?;
        announcement.endpoints.cluster = Ports::read(fields, name).unwrap_or_default();
        if announcement.endpoints.cluster != [None; 2] {
            announcement.roles = fields.read("roles")?;
        }
        announcement.was_named = fields.read(name).unwrap_or_default();
        Ok(announcement)
    }
}
