//! What the controls of two nodes say to each other.

use std::collections::BTreeSet;

use base::field::Fields;
use base::layout::{
    Appended, Decoded, Layout, List, Optional, OrZero, Pair, Plain, Readable, Record, WithVersion,
    require,
};
use base::{ClusterId, Incarnation, NodeId, ShardId, layout, tagged};
use meta::{ClusterMap, DecodeError, Founder, NodeStatus};

use super::action::ShardOrder;
use super::admin::AdminCommand;
use super::history::{Digest, Event};
use super::proposal::Proposal;

/// The most hosts of a list.
pub(super) const HOSTS_MAX: usize = 1024;
/// The most bytes of a name, of an address, or of a host.
const NAME_MAX_BYTES: usize = 512;
/// The most bytes of a text for people.
const TEXT_MAX_BYTES: usize = 4096;

/// A message. Any of them may get lost, and whoever sends one says it again while it matters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// What a node without a cluster tells of itself.
    Hosts(Introduction),
    /// The sender agreed to this proposal.
    Proposal(Proposal),
    /// The sender agreed to the proposal of that cluster.
    Accepted { cluster: ClusterId },
    /// The sender does not agree to it, at least not now.
    Declined { cluster: ClusterId, why: String },
    /// A node wants to join, or to have what the map says of it brought up to date.
    Join(Founder),
    /// The receiver belongs to the cluster of this map.
    Joined(ClusterMap),
    /// A node cannot join.
    NotJoined {
        node: NodeId,
        /// That of its start that asked.
        incarnation: Incarnation,
        /// It never will.
        forever: bool,
        why: String,
    },
    /// How the sender is doing.
    Status(NodeStatus),
    /// A map that the receiver lacks.
    Map(ClusterMap),
    /// What the leader of shard 0 wants of a shard that the receiver leads.
    Order {
        /// In which the sender leads shard 0.
        term: u64,
        shard: ShardId,
        order: ShardOrder,
    },
    /// An operator's command, for the leader of shard 0.
    Command { id: u64, command: AdminCommand },
    /// Its answer.
    Answer {
        id: u64,
        answer: Result<String, String>,
    },
    /// An operator has declared these nodes lost.
    Recover(BTreeSet<NodeId>),
    /// That of the sender's history. Answered by `Events` if the receiver's differs.
    EventDigest(Digest),
    /// Events that the receiver may lack.
    Events(Vec<Event>),
    /// That of the sender.
    Health(super::health::Health),
    /// See [`ShardOrder::KeepLeading`].
    KeepLeading(ShardId),
    /// Those of a sender whose shards wait. Older nodes ignore it; their status answers it.
    Positions(super::old_copy::Positions),
}

/// What a node without a cluster tells of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Introduction {
    /// What goes into the map that it may be founded with.
    pub(super) local: Founder,
    /// Whether it has found itself among its hosts.
    pub(super) is_founder: bool,
    /// Its hosts, sorted, each once.
    pub(super) hosts: Vec<String>,
    /// The cluster that it has agreed to found.
    pub(super) agreed: Option<ClusterId>,
    /// What cluster it would found; none if it does not tell, as older versions.
    pub(super) shape: Option<Shape>,
}

/// What is fixed when a cluster is founded.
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

    /// Reads a message; `None` if it is of a kind that is not known, which a later minor version has added.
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
}, local: Create | Found | Shards | Destroy | Change | Hint | Progress | Busy | Quarantine | Held | Retire | Reinstate | Format | Placed | Recover | Compare | Slow | KeepLeading);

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

/// What a node says of itself, checked as it arrives. Format 1 nodes send no zone.
struct Introduced;

layout!(Founder as Introduced {
    node, incarnation, lineage, name: Name, address: Name, redis as "address for clients": Name, version: Name, formats,
    zone: Appended<OrZero<Name>>
}, where "incarnation": |it| it.incarnation.0 > 0);

/// A text of at most so many bytes that may be shown to people: it forges no lines of a log.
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
