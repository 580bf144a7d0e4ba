//! What a node announces to the others for Sentinel discovery and the cluster port.

use base::NodeId;
use base::field::{Fields, put_text, put_u64};

use crate::cluster::Roles;

/// How a client is connected. It is only given addresses of the same kind.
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
    /// Starting, stopping or cut off.
    Down,
    /// Some shards are unavailable, but the node reaches most others and none of them does better.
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

/// # Layout
/// Node u64, health u8, run id and host as texts, then the client and Sentinel ports as four u16 (0 for none). A node with a
/// cluster port adds that as two more u16, and its [`Roles`]. Further bytes are ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The sender.
    pub node: NodeId,
    /// As in its `INFO`.
    pub run_id: String,
    /// Its addresses.
    pub endpoints: Endpoints,
    /// By its own judgement.
    pub health: Health,
    /// Empty without a cluster port.
    pub roles: Roles,
}

impl Announcement {
    /// Its client port of that kind.
    pub fn port(&self, transport: Transport) -> Option<u16> {
        self.endpoints.client[transport as usize]
    }

    /// Whether a client may be sent there.
    pub fn serves(&self, transport: Transport) -> bool {
        self.health != Health::Down && self.port(transport).is_some()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.node.0);
        out.push(self.health as u8);
        put_text(out, &self.run_id);
        put_text(out, &self.endpoints.host);
        for port in self.endpoints.client.iter().chain(&self.endpoints.sentinel) {
            out.extend(port.unwrap_or(0).to_le_bytes());
        }
        if self.endpoints.cluster != [None; 2] {
            for port in self.endpoints.cluster {
                out.extend(port.unwrap_or(0).to_le_bytes());
            }
            self.roles.encode(out);
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Announcement> {
        let mut fields = Fields(bytes);
        let node = NodeId(fields.u64("node").ok()?);
        let health = *[Health::Down, Health::Partial, Health::Serving]
            .get(usize::from(fields.u8("health").ok()?))?;
        let (run_id, host) = (fields.text("run id").ok()?, fields.text("host").ok()?);
        let endpoints = Endpoints {
            host,
            client: ports(&mut fields)?,
            sentinel: ports(&mut fields)?,
            cluster: ports(&mut fields).unwrap_or_default(),
        };
        let roles = match endpoints.cluster {
            [None, None] => Roles::default(),
            _ => Roles::decode(&mut fields)?,
        };
        Some(Announcement {
            node,
            run_id,
            endpoints,
            health,
            roles,
        })
    }
}

fn ports(fields: &mut Fields<'_>) -> Option<[Option<u16>; 2]> {
    let ports = [fields.u16("port").ok()?, fields.u16("port").ok()?];
    Some(ports.map(|port| (port != 0).then_some(port)))
}
