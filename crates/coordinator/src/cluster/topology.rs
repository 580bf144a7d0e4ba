//! One node's view of the cluster in the terms of Redis Cluster, where each node has one role.
//!
//! A node that leads shards is their primary. Every other node is a replica of one primary. If a shard's leader is unknown or not among the
//! listed nodes, another node is shown as its primary: a *stand-in*, which forwards the commands. All of this is a function of the nodes'
//! announcements, so nodes agree once these have arrived.
//!
//! phpredis and redisc replace a dead primary only by asking another primary. So a sole primary gets a *deputy*: a replica that
//! *anonymous* clients, which do not name their library, see as the primary of one slot.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use base::{ShardId, Slot, SlotMap};

use super::scope::{Scope, Share, fingerprint};
use crate::announcement::Announcement;
use crate::sentinel::{Discovery, Health, Observation, Transport};

/// The slot of which anonymous clients see the deputy as the primary: the last one. The deputy forwards its commands.
pub(super) const DEPUTY_SLOT: u16 = Slot::COUNT as u16 - 1;

/// A node that cluster clients can use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node's `run_id`: 40 hexadecimal digits.
    pub id: String,
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The node's cluster port.
    pub port: u16,
    /// The member index of the node's primary, or its own index if it is a primary.
    pub(super) primary: usize,
    /// The highest term among the shards that it leads.
    pub(super) epoch: u64,
}

/// Slots of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) slots: RangeInclusive<u16>,
    pub(super) shard: ShardId,
    /// An index into the members.
    pub(super) primary: usize,
    /// Clients may be redirected to the primary: it leads the shard in this node's Raft term or a later one, and uses the same slot map.
    /// Terms never fall along such redirects, so they form no loop.
    pub(super) is_confirmed: bool,
    /// This node has a replica of the shard.
    pub(super) is_held: bool,
}

/// The members and slot ranges that the cluster port reports to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    pub(super) transport: Transport,
    /// In the order of their node ids.
    pub(super) members: Vec<Member>,
    pub(super) own: usize,
    /// This node is too slow to serve. It only redirects its clients to the other nodes, which do not list it.
    pub(super) is_sick: bool,
    /// Empty while this node cannot serve.
    pub(super) spans: Vec<Span>,
    /// The slots that this node serves, or served when it was last up.
    pub(super) share: Share,
    /// The shards that own no slots, but only key families (key prefixes with an owner of their own). The primary of slot 0 serves them.
    unlisted: BTreeSet<ShardId>,
    /// Each shard of which this node is the primary has replicas on at least this many other members.
    copies: usize,
    /// The member index of the deputy, if there is one.
    pub(super) deputy: Option<usize>,
    /// This node is the deputy, its primary is gone, and no successor is elected yet.
    pub(super) has_lost_primary: bool,
    /// The number of nodes in the cluster map, listed or not.
    pub(super) cluster_size: usize,
}

impl Topology {
    /// The topology of a node that does not serve yet; `None` if it has no cluster port.
    pub fn new(own: &Announcement) -> Option<Topology> {
        let mut transports = [Transport::Plain, Transport::Tls].into_iter();
        transports.find_map(|transport| {
            Some(Topology {
                transport,
                members: vec![member(own, transport, 0)?],
                own: 0,
                is_sick: false,
                spans: Vec::new(),
                share: Share::default(),
                unlisted: BTreeSet::new(),
                copies: 0,
                deputy: None,
                has_lost_primary: false,
                cluster_size: 0,
            })
        })
    }

    /// Computes the next topology from the current announcements.
    ///
    /// A partitioned node lists no slots. It would otherwise stand in for all shards, and clients would forget the other nodes.
    #[must_use]
    pub fn next(&self, discovery: &Discovery, seen: &Observation, map: &SlotMap) -> Topology {
        let own = discovery.own();
        let mut leaders = seen.leaders.iter().flatten();
        // Check the connections directly, because `own.health` reflects a partition only after a timeout.
        let is_isolated = 2 * seen.reachable.len() <= seen.members
            && !leaders.any(|leader| seen.reachable.contains(leader));
        let is_sick =
            own.health == Health::Down && seen.is_sick && seen.is_running && seen.has_quorum;
        let serves = (own.health != Health::Down || is_sick) && !is_isolated;
        let is_listed = |it: &&Announcement| {
            let has_port = it.endpoints.cluster[self.transport as usize].is_some();
            it.node == own.node || serves && has_port && it.health != Health::Down
        };
        let nodes: Vec<&Announcement> = discovery.nodes().filter(is_listed).collect();
        let spans = match serves {
            true => spans(own, &nodes, map),
            false => Vec::new(),
        };
        let primaries: BTreeMap<ShardId, usize> =
            spans.iter().map(|it| (it.shard, it.primary)).collect();
        let members = nodes.iter().enumerate().filter_map(|(index, node)| {
            member(node, self.transport, primary_of(index, node, &primaries))
        });
        let mut next = Topology {
            transport: self.transport,
            members: members.collect(),
            own: nodes.partition_point(|it| it.node < own.node),
            is_sick,
            spans,
            share: self.share.clone(),
            unlisted: map.owners(),
            copies: 0,
            deputy: None,
            has_lost_primary: false,
            cluster_size: seen.members,
        };
        next.unlisted.retain(|shard| !primaries.contains_key(shard));
        let copies = next.own_shards().into_iter().map(|shard| {
            let holders = nodes
                .iter()
                .filter(|it| it.roles.replicas.contains_key(&shard));
            holders.count().saturating_sub(1)
        });
        next.copies = copies.min().unwrap_or(0);
        if next.is_up() {
            let assigned = next.primaries().flat_map(|primary| {
                let ranges = next.scope_of(primary).0.into_iter();
                let bounds = ranges.flat_map(|it| [*it.start(), *it.end()].map(u64::from));
                bounds.chain([nodes[primary].node.0])
            });
            next.share = Share {
                assignment: fingerprint(assigned),
                scope: next.scope_of(next.own().primary),
            };
        }
        if next.primaries().count() == 1 {
            // The last replica is chosen because stand-ins, and usually the next leader, come from the start of the list. phpredis reloads
            // its map only when it is redirected to a node that it knows as a replica.
            next.deputy = next.replicas_of(next.own().primary).last();
        }
        if self.is_deputy() && next.is_deputy() {
            let lost = &self.members[self.own().primary].id;
            next.has_lost_primary = next.members.iter().all(|it| it.epoch == 0)
                && (self.has_lost_primary || next.members.iter().all(|it| it.id != *lost));
        }
        next
    }

    /// Whether this replica is the deputy, which anonymous clients take for a primary. They add up `DBSIZE` and `KEYS` over all primaries,
    /// so it must report no keys to them.
    #[inline]
    pub(super) fn is_deputy(&self) -> bool {
        self.deputy == Some(self.own)
    }

    /// Whether every slot has a primary.
    pub fn is_up(&self) -> bool {
        !self.spans.is_empty()
    }

    /// This node.
    pub fn own(&self) -> &Member {
        &self.members[self.own]
    }

    /// The primary of this node, if it is a replica.
    pub fn own_primary(&self) -> Option<&Member> {
        let primary = self.own().primary;
        (primary != self.own).then(|| &self.members[primary])
    }

    /// The replicas of this node.
    pub fn own_replicas(&self) -> impl Iterator<Item = &Member> {
        self.replicas_of(self.own).map(|index| &self.members[index])
    }

    /// The replicas of this node, limited to the number that `WAIT` can count. After taking a lock, Redisson calls `WAIT` for as many
    /// replicas as `connected_slaves` shows.
    pub fn connected_replicas(&self) -> impl Iterator<Item = &Member> {
        self.own_replicas().take(self.copies)
    }

    /// The shards that this node serves: its own, or as a replica those of its primary.
    pub fn own_shards(&self) -> BTreeSet<ShardId> {
        let spans = self.spans_of(self.own().primary);
        let is_first = (self.spans.first()).is_some_and(|it| it.primary == self.own().primary);
        let unlisted = self.unlisted.iter().copied().filter(|_| is_first);
        spans.map(|span| span.shard).chain(unlisted).collect()
    }

    /// Whether the slot is in one of [`Topology::own_shards`], or was when this node was last up.
    pub fn answers_for(&self, slot: Slot) -> bool {
        self.share.scope.contains(slot)
    }

    /// Whether connections with `SSUBSCRIBE` to a channel of this slot are closed when this topology replaces `old`.
    ///
    /// That is so if this node has lost the slot but is still a primary. Clients then subscribe again at the slot's new primary, but also
    /// keep their connection to this node, and so would get each message twice.
    pub fn ends_subscriptions(&self, old: &Topology, slot: Slot) -> bool {
        old.answers_for(slot) && !self.answers_for(slot) && self.own_primary().is_none()
    }

    #[inline]
    pub(super) fn span(&self, slot: Slot) -> Option<&Span> {
        let is_before = |span: &Span| *span.slots.end() < slot.number();
        self.spans.get(self.spans.partition_point(is_before))
    }

    pub(super) fn scope_of(&self, primary: usize) -> Scope {
        Scope::new(self.spans_of(primary).map(|span| span.slots.clone()))
    }

    pub(super) fn primaries(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|index| self.members[*index].primary == *index)
    }

    pub(super) fn replicas_of(&self, primary: usize) -> impl Iterator<Item = usize> {
        (0..self.members.len())
            .filter(move |index| *index != primary && self.members[*index].primary == primary)
            .filter(|index| !self.is_sick || *index != self.own)
    }

    fn spans_of(&self, primary: usize) -> impl Iterator<Item = &Span> {
        self.spans.iter().filter(move |it| it.primary == primary)
    }
}

fn member(node: &Announcement, transport: Transport, primary: usize) -> Option<Member> {
    let led = node.roles.replicas.values().filter(|role| role.leads);
    Some(Member {
        id: node.run_id.clone(),
        host: node.endpoints.host.clone(),
        port: node.endpoints.cluster[transport as usize]?,
        primary,
        epoch: led.map(|role| role.term).max().unwrap_or(0),
    })
}

fn spans(own: &Announcement, nodes: &[&Announcement], map: &SlotMap) -> Vec<Span> {
    let mut leaders: BTreeMap<ShardId, (u64, usize)> = BTreeMap::new();
    for (index, node) in nodes.iter().enumerate() {
        for (shard, role) in node.roles.replicas.iter().filter(|(_, role)| role.leads) {
            let leader = leaders.entry(*shard).or_insert((role.term, index));
            *leader = (*leader).max((role.term, index));
        }
    }
    let leading: BTreeSet<usize> = leaders.values().map(|(_, index)| *index).collect();
    let stand_in = |shard: ShardId| {
        let rank = |index: &usize| {
            let has_replica = nodes[*index].roles.replicas.contains_key(&shard);
            (
                nodes[*index].health != Health::Down,
                has_replica,
                leading.contains(index),
                Reverse(*index),
            )
        };
        let best = (0..nodes.len()).max_by_key(rank);
        best.expect("this node is listed")
    };
    map.ranges()
        .map(|(slots, shard)| {
            let (leader, replica) = (leaders.get(&shard), own.roles.replicas.get(&shard));
            Span {
                slots: slots.first.number()..=slots.last.number(),
                shard,
                primary: leader.map_or_else(|| stand_in(shard), |(_, index)| *index),
                is_confirmed: leader.is_some_and(|(term, index)| {
                    replica.is_none_or(|own| own.term <= *term)
                        && nodes[*index].roles.map_epoch == own.roles.map_epoch
                }),
                is_held: replica.is_some(),
            }
        })
        .collect()
}

/// The primary to list a node under: the node itself if it has slots, or else the primary with the most shards of which this node has a
/// replica.
fn primary_of(index: usize, node: &Announcement, primaries: &BTreeMap<ShardId, usize>) -> usize {
    let mut held: BTreeMap<usize, usize> = BTreeMap::new();
    for (shard, primary) in primaries {
        *held.entry(*primary).or_default() += usize::from(node.roles.replicas.contains_key(shard));
    }
    let best = held
        .into_iter()
        .max_by_key(|(primary, held)| (*primary == index, *held, Reverse(*primary)));
    best.map_or(index, |(primary, _)| primary)
}
