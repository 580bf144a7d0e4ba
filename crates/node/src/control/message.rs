//! The control messages between nodes, and their encoding.

use std::collections::BTreeSet;

use base::field::Fields;
use base::layout::{
    Appended, Decoded, Layout, List, Optional, OrZero, Pair, Plain, Readable, Record, WithVersion,
    require,
};
use base::{ClusterId, Incarnation, NodeId, ShardId, layout, tagged};
use cluster_map::{ClusterMap, DecodeError, Founder, NodeStatus};

use super::action::ShardOrder;
use super::admin::AdminCommand;
use super::history::{Digest, Event};
use super::proposal::Proposal;

/// The most hosts in a list.
pub(super) const HOSTS_MAX: usize = 1024;
/// The most bytes of a name, of an address, or of a host.
const NAME_MAX_BYTES: usize = 512;
/// The most bytes of a human-readable reason.
const TEXT_MAX_BYTES: usize = 4096;

/// A control message. Any message may be lost, so the sender repeats it for as long as it matters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// The bootstrap configuration of a node without a cluster.
    Hosts(Introduction),
    /// The sender agreed to this bootstrap proposal.
    Proposal(Proposal),
    /// The sender agreed to the proposal of that cluster.
    Accepted { cluster: ClusterId },
    /// The sender declines the proposal of that cluster, at least for now.
    Declined { cluster: ClusterId, why: String },
    /// A node asks to join, or to have its entry in the map updated.
    Join(Founder),
    /// The receiver belongs to the cluster of this map.
    Joined(ClusterMap),
    /// A node cannot join.
    NotJoined {
        node: NodeId,
        /// The incarnation that sent the request.
        incarnation: Incarnation,
        /// Whether the refusal is permanent.
        forever: bool,
        why: String,
    },
    /// The sender's status.
    Status(NodeStatus),
    /// A map that the receiver lacks.
    Map(ClusterMap),
    /// An order from the leader of shard 0 for a shard that the receiver leads.
    Order {
        /// The term in which the sender leads shard 0.
        term: u64,
        shard: ShardId,
        order: ShardOrder,
    },
    /// An operator's command, for the leader of shard 0.
    Command { id: u64, command: AdminCommand },
    /// The answer to a `Command`.
    Answer {
        id: u64,
        answer: Result<String, String>,
    },
    /// An operator has declared these nodes lost.
    Recover(BTreeSet<NodeId>),
    /// The digest of the sender's history of cluster events. Answered by `Events` if the receiver's digest differs.
    EventDigest(Digest),
    /// Events that the receiver may lack.
    Events(Vec<Event>),
    /// The sender's health record.
    Health(super::health::Health),
    /// An operator is making the receiver the leader of this shard although it is slow. It keeps the leadership unless it gets worse.
    KeepLeading(ShardId),
    /// The log positions of a sender that starts no shard until its peers have confirmed that its data directory is not an old copy
    /// (`old_copy.rs`). Older nodes ignore the message, but their status serves as the answer.
    Positions(super::old_copy::Positions),
}

/// The bootstrap configuration of a node without a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Introduction {
    /// The node's entry in the first map.
    pub(super) local: Founder,
    /// Whether the node is one of its own `discovery.hosts`.
    pub(super) is_founder: bool,
    /// The node's hosts, sorted and deduplicated.
    pub(super) hosts: Vec<String>,
    /// The cluster of the proposal that the node holds.
    pub(super) agreed: Option<ClusterId>,
    /// The shape that the node would bootstrap with. Older versions do not send it.
    pub(super) shape: Option<Shape>,
}

/// The numbers of shards and replicas with which a cluster is bootstrapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) shards: u32,
    pub(super) replicas: u32,
}

const WHAT: &str = "message";

impl Message {
    pub(super) fn encode(&self) -> Vec<u8> {
        Plain::encode(self)
    }

    /// Decodes a message. Returns `None` for an unknown kind, which a later minor version may have added.
    pub(super) fn decode(bytes: &[u8]) -> Decoded<Option<Message>> {
        match Plain::decode(bytes, WHAT) {
            Err(DecodeError::Kind { what: WHAT, .. }) => Ok(None),
            decoded => decoded.map(Some),
        }
    }
}

tagged!(Message, WHAT, {
    1 => Hosts(introduction),
    2 => Proposal(proposal: WithVersion),
    3 => Accepted { cluster },
    4 => Declined { cluster, why: Reason },
    5 => Join(node: Record<Introduced>),
    6 => Joined(map: WithVersion),
    7 => NotJoined { node, incarnation, forever, why: Reason },
    8 => Status(status: WithVersion),
    9 => Map(map: WithVersion),
    10 => Order { term, shard, order },
    11 => Command { id, command },
    12 => Answer { id, answer: Answered },
    13 => Recover(lost: List),
    14 => EventDigest(digest: [Plain; 32]),
    15 => Events(events: List),
    16 => Health(health),
    17 => KeepLeading(shard),
    18 => Positions(positions),
}, records: _);

tagged!(ShardOrder, "order", {
    1 => AddLearner { replica, node },
    2 => Promote { replica },
    3 => Remove { replica, voters },
    4 => Lead { to },
    5 => Check(request),
}, local: Create | Found | Shards | Destroy | Change | Hint | Progress | Busy | Quarantine | Held | Retire | Reinstate | Format | OldMember | Placed | Recover | Compare | Slow | KeepLeading);

tagged!(AdminCommand, "command", {
    1 => NodeRemove(node: Name),
    2 => NodeDrain(node: Name),
    3 => NodeUndrain(node: Name),
    4 => ShardMove { shard, from: Name, to: Name },
    5 => ShardLead { shard, node: Name },
    6 => Replicas(replicas),
    14 => Resize { shards, dry_run, slot_bytes: Record<Readable>, workload: base::layout::Omitted },
    90 => Families { dry_run, slot_bytes: Record<Readable>, workload, change: Optional },
}, local: Status | Events | Verify | Recover | RecoverWithout);

layout!(Introduction { local: Record<Introduced>, is_founder, hosts: List<Name>, agreed: OrZero, shape: Optional },
    where "number of hosts": |it| it.hosts.len() <= HOSTS_MAX
);
layout!(Shape { shards, replicas });

/// The layout of a node's description of itself, validated on arrival. Format 1 nodes send no zone.
struct Introduced;

layout!(Founder as Introduced {
    node, incarnation, lineage, name: Name, address: Name, redis as "address for clients": Name, version: Name, formats,
    zone: Appended<OrZero<Name>>
}, where "incarnation": |it| it.incarnation.0 > 0);

/// A text of at most `MOST_BYTES` bytes without control characters, so that it cannot forge log lines.
pub(super) struct Printable<const MOST_BYTES: usize>;
pub(super) type Name = Printable<NAME_MAX_BYTES>;

impl<const MOST_BYTES: usize> Layout<'_, String> for Printable<MOST_BYTES> {
    fn put(text: &String, out: &mut Vec<u8>) {
        Plain::put(text, out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<String> {
        let is_valid = |text: &String| text.len() <= MOST_BYTES && !text.contains(char::is_control);
        require(fields.read(name)?, is_valid, name)
    }
}

/// A printable text that the sender truncates to the limit.
struct Reason;

impl Layout<'_, String> for Reason {
    fn put(text: &String, out: &mut Vec<u8>) {
        let end = text.floor_char_boundary(TEXT_MAX_BYTES);
        Plain::put(&&text.as_bytes()[..end], out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<String> {
        Printable::<TEXT_MAX_BYTES>::read(fields, name)
    }
}

/// Whether a command succeeded, then the text.
struct Answered;

impl Layout<'_, Result<String, String>> for Answered {
    fn put(answer: &Result<String, String>, out: &mut Vec<u8>) {
        let (Ok(text) | Err(text)) = answer;
        Pair::put(&(answer.is_ok(), text.as_bytes()), out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Result<String, String>> {
        let (is_ok, text): (bool, String) = Pair::read(fields, name)?;
        Ok(if is_ok { Ok(text) } else { Err(text) })
    }
}
