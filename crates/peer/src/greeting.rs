//! The handshake, or *greeting*: the first frame of each side, which identifies its node.

use base::field::{DecodeError, Fields};
use base::layout::{Flag, Layout, OrZero, Plain};
use base::{ClusterId, Incarnation, Lineage, NodeId, converted, layout};

use crate::HostAddr;
use crate::foreign::ClusterSummary;
use crate::message::Text;
use crate::status::LocalNode;

/// The protocol version of this crate. Nodes of different major versions refuse each other; a minor
/// version only adds what older ones may ignore: fields at the end of messages, and kinds of frames.
pub const VERSION: Version = Version { major: 1, minor: 2 };

const MAGIC: [u8; 8] = *b"PICCOLO\0";

/// The longest name of a node, in bytes.
pub const NAME_LIMIT: usize = 255;

/// The longest version of Piccolo, in bytes.
pub const PICCOLO_VERSION_LIMIT: usize = 64;

/// The size of a [`Nonce`].
pub const NONCE_LEN: usize = 16;

/// A one-time value that keeps a proof from being replayed: see [`secret`](crate::secret).
pub type Nonce = [u8; NONCE_LEN];

/// A protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// Nodes with different major versions refuse each other.
    pub major: u16,
    /// Nodes with different minor versions are compatible.
    pub minor: u16,
}

impl Version {
    /// Whether its handshake has a [`ClusterSummary`].
    pub(crate) fn has_summary(self) -> bool {
        self.minor >= 1
    }

    /// Whether its handshake has a [`Stance`].
    pub(crate) fn has_stance(self) -> bool {
        self.minor >= 2
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// A node's role in a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// The node opened the connection, and sends its handshake first.
    Dialled,
    /// The node accepted the connection, and sends its handshake after checking the peer's.
    Accepted,
}

/// The handshake message, in which a node describes itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeting {
    /// The sender's protocol version; its major version is that of [`VERSION`].
    pub protocol: Version,
    /// The sender's side of the connection. An echo of a node's own handshake has the wrong side.
    pub side: Side,
    /// The sender's cluster, once it has one.
    pub cluster_id: Option<ClusterId>,
    /// The id that is stored in the sender's data directory.
    pub node_id: NodeId,
    /// A random number that identifies the sender's process.
    pub run_nonce: u64,
    /// The start count of the sender's data directory.
    pub incarnation: Incarnation,
    /// The history of the sender's data directory, which reveals an old copy.
    pub lineage: Lineage,
    /// [`HostAddr::list_hash`] of its `discovery.hosts`.
    pub hosts_hash: u64,
    /// The node's display name.
    pub name: String,
    /// The address at which other nodes reach the sender.
    pub advertised: HostAddr,
    /// The version of Piccolo that it runs.
    pub version: String,
    /// The node that must answer, if the sender knew it when it dialled.
    pub to: Option<NodeId>,
    /// The nonce of this connection, if the sender has a secret.
    pub nonce: Option<Nonce>,
    /// The age and size of the sender's cluster.
    pub summary: ClusterSummary,
    /// The sender's view of the receiver.
    pub stance: Stance,
}

/// The fields of a handshake that concern its receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stance {
    /// The sender has dialled the address that its cluster map has for a member.
    pub expects_member: bool,
    /// The sender refuses the receiver, which runs on an old copy of its data directory. Unlike a refusal, a handshake is authenticated.
    pub refuses_copy: bool,
    /// Present if the sender has dialled and has a password: see [`gate`](crate::gate).
    pub challenge: Option<Nonce>,
}

layout!(Stance {
    expects_member: Flag,
    refuses_copy: Flag,
    challenge: OrZero<[Plain; NONCE_LEN]>
});

/// The fields of a handshake that every minor version has.
struct Common;

layout!(Greeting as Common {
    protocol,
    side,
    cluster_id as "cluster id": OrZero,
    node_id as "node id",
    run_nonce, incarnation, lineage, hosts_hash,
    name: Text<1, NAME_LIMIT>,
    advertised as "advertised address",
    version as "version of Piccolo": Text<0, PICCOLO_VERSION_LIMIT>,
    to as "expected node id": OrZero,
    nonce: OrZero<[Plain; NONCE_LEN]>;
    summary = ClusterSummary::default(), stance = Stance::default()
}, where "incarnation": |it| it.incarnation.0 > 0);
layout!(Version { major as "protocol version", minor as "protocol version" });
converted!(Plain: Side as bool, |side| side == Side::Accepted, |it| Some(if it { Side::Accepted } else { Side::Dialled }));

/// Why a handshake cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GreetingError {
    /// The payload does not start with the magic bytes.
    #[error("not a Piccolo handshake")]
    Magic,
    /// The major version differs. The rest of the payload was not read.
    #[error("the peer uses protocol version {0}, this node uses {VERSION}")]
    Version(Version),
    /// A field is invalid.
    #[error("malformed handshake: {0}")]
    Field(#[from] DecodeError),
}

impl Greeting {
    /// The handshake of `local` for that side of a connection.
    pub fn of(
        local: &LocalNode,
        cluster_id: Option<ClusterId>,
        hosts_hash: u64,
        side: Side,
    ) -> Greeting {
        Greeting {
            protocol: VERSION,
            side,
            cluster_id,
            node_id: local.node_id,
            run_nonce: local.run_nonce,
            incarnation: local.incarnation,
            lineage: local.lineage,
            hosts_hash,
            name: local.name.clone(),
            advertised: local.advertised.clone(),
            version: local.version.clone(),
            to: None,
            nonce: None,
            summary: ClusterSummary::default(),
            stance: Stance::default(),
        }
    }

    /// Whether the sender runs a release before 0.4.0. Only the version text tells 0.3.0 from 0.4.0, which both use protocol 1.1.
    pub(crate) fn is_unsupported_release(&self) -> bool {
        let is_older = |prefix: &&str| self.version.starts_with(prefix);
        !self.protocol.has_stance() && ["0.1.", "0.2.", "0.3."].iter().any(is_older)
    }

    /// The payload of its frame: `PICCOLO\0`, the common fields, since protocol 1.1 the [`ClusterSummary`], and since 1.2
    /// the [`Stance`].
    ///
    /// Further bytes belong to newer minor versions and are ignored. The first 10 bytes are the same in all major versions.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        Common::put(self, &mut out);
        if self.protocol.has_summary() {
            Plain::put(&self.summary, &mut out);
        }
        if self.protocol.has_stance() {
            Plain::put(&self.stance, &mut out);
        }
        out
    }

    /// Decodes the output of [`Greeting::encode`].
    ///
    /// # Errors
    /// Each of [`GreetingError`].
    pub fn decode(payload: &[u8]) -> Result<Greeting, GreetingError> {
        let mut fields = Fields(payload.strip_prefix(&MAGIC).ok_or(GreetingError::Magic)?);
        let protocol: Version = Plain::decode(fields.rest(), "protocol version")?;
        if protocol.major != VERSION.major {
            return Err(GreetingError::Version(protocol));
        }
        let mut greeting = Common::read(&mut fields, "handshake")?;
        if protocol.has_summary() {
            greeting.summary = fields.read("summary")?;
        }
        if protocol.has_stance() {
            greeting.stance = fields.read("stance")?;
        }
        Ok(greeting)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn greeting() -> Greeting {
        Greeting {
            protocol: VERSION,
            side: Side::Dialled,
            cluster_id: None,
            node_id: NodeId(7),
            run_nonce: 8,
            incarnation: Incarnation(9),
            lineage: Lineage {
                mark: 11,
                noted: 12,
                noted_at: Incarnation(8),
            },
            hosts_hash: 10,
            name: "näme".into(),
            advertised: "[::1]:19919".parse().expect("an address"),
            version: "0.1.0".into(),
            to: Some(NodeId(13)),
            nonce: None,
            summary: ClusterSummary {
                age: Some(std::time::Duration::from_secs(14)),
                keys: 15,
                has_all_shards: true,
            },
            stance: Stance::default(),
        }
    }

    #[test]
    fn greetings_read_back() {
        let with_cluster = Greeting {
            cluster_id: Some(ClusterId(5)),
            side: Side::Accepted,
            name: "n".repeat(NAME_LIMIT),
            nonce: Some([7; NONCE_LEN]),
            ..greeting()
        };
        for greeting in [greeting(), with_cluster] {
            assert_eq!(Greeting::decode(&greeting.encode()), Ok(greeting));
        }
    }

    #[test]
    fn greetings_keep_their_bytes() {
        let released = Greeting {
            protocol: Version { major: 1, minor: 1 },
            ..greeting()
        };
        let full = Greeting {
            side: Side::Accepted,
            cluster_id: Some(ClusterId(5)),
            run_nonce: 6,
            nonce: Some(*b"0123456789abcdef"),
            ..released.clone()
        };
        let unknown = Greeting {
            to: None,
            summary: ClusterSummary::default(),
            ..released
        };
        let first = Greeting {
            protocol: Version { major: 1, minor: 0 },
            ..greeting()
        };
        let with_stance = Greeting {
            stance: Stance {
                expects_member: true,
                refuses_copy: true,
                challenge: Some(*b"fedcba9876543210"),
            },
            ..greeting()
        };
        let samples = [full, unknown, first, with_stance].map(|it| it.encode());
        crate::pins::check("greetings", samples, |bytes| {
            Some(Greeting::decode(bytes).ok()?.encode())
        });
    }

    #[test]
    fn newer_minor_versions_may_say_more() {
        let newer = Greeting {
            protocol: Version { major: 1, minor: 9 },
            ..greeting()
        };
        let mut bytes = newer.encode();
        bytes.extend_from_slice(b"and more");
        assert_eq!(Greeting::decode(&bytes), Ok(newer));
    }

    #[test]
    fn other_major_versions_are_known_whatever_follows() {
        for major in [0, 2, u16::MAX] {
            let protocol = Version { major, minor: 3 };
            let bytes = Greeting {
                protocol,
                ..greeting()
            }
            .encode();
            assert_eq!(
                Greeting::decode(&bytes[..12]),
                Err(GreetingError::Version(protocol))
            );
            assert_eq!(
                Greeting::decode(&bytes),
                Err(GreetingError::Version(protocol))
            );
        }
    }

    #[test]
    fn each_prefix_is_refused() {
        let bytes = greeting().encode();
        for length in 0..bytes.len() {
            assert!(Greeting::decode(&bytes[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn malformed_fields_are_named() {
        let error = |greeting: Greeting| match Greeting::decode(&greeting.encode()) {
            Err(GreetingError::Field(error)) => error,
            other => panic!("{other:?}"),
        };
        let length = |field, length, least, most| DecodeError::Length {
            field,
            length,
            least,
            most,
        };
        let name = |name: &str| {
            error(Greeting {
                name: name.into(),
                ..greeting()
            })
        };
        assert_eq!(name(""), length("name", 0, 1, 255));
        assert_eq!(name(&"n".repeat(256)), length("name", 256, 1, 255));
        assert_eq!(name("a\r\nb"), DecodeError::Unprintable("name"));
        let version = Greeting {
            version: "9".repeat(65),
            ..greeting()
        };
        assert_eq!(error(version), length("version of Piccolo", 65, 0, 64));
        let nobody = Greeting {
            node_id: NodeId(0),
            ..greeting()
        };
        assert_eq!(error(nobody), DecodeError::Value("node id"));
        let never = Greeting {
            incarnation: Incarnation(0),
            ..greeting()
        };
        assert_eq!(error(never), DecodeError::Value("incarnation"));
        let mut bytes = greeting().encode();
        bytes[12] = 2;
        assert_eq!(
            Greeting::decode(&bytes),
            Err(DecodeError::Value("side").into())
        );
        bytes[0] = b'p';
        assert_eq!(Greeting::decode(&bytes), Err(GreetingError::Magic));
        let port_zero = std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into();
        let nowhere = Greeting {
            advertised: port_zero,
            ..greeting()
        };
        assert_eq!(error(nowhere), DecodeError::Value("advertised address"));
    }

    proptest! {
        #[test]
        fn what_is_read_from_any_bytes_reads_back(tail in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut bytes = greeting().encode();
            bytes.truncate(13);
            bytes.extend(tail);
            if let Ok(greeting) = Greeting::decode(&bytes) {
                prop_assert_eq!(Greeting::decode(&greeting.encode()), Ok(greeting));
            }
        }
    }
}
