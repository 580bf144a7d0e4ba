//! Streams: entries in nodes ordered by id, counters, and consumer groups.
//!
//! Every stream has this representation, however small. Its ordered data is in copy-on-write trees that snapshots and copies share, so a
//! clone takes constant time and a change copies a few tree nodes. Nodes of entries are ordered by first id, groups and consumers by name,
//! and pending entries by id. Node boundaries are replicated, because approximate trimming depends on them.
//!
//! Invariants: no node is empty; ids ascend; no id exceeds the stream's last id.

mod cold;
mod group;

mod idmp;
mod node;
mod pieces;

use self::idmp::Producers;
use self::node::{Node, NodeEnd};
use crate::allocation::size_class;
use crate::disk::{ColdRuns, Spillable};
use crate::order::Order;
use crate::stream_id::StreamId;
use crate::values::limits::Limits;

pub use cold::StreamNode;
pub use group::{Consumer, Group, Pending};

pub use idmp::{Idmp, IdmpRecord, IdmpTracked};
pub use node::{Fields, StreamEntry};

/// The entries, counters and consumer groups of a stream. It may have no entries.
#[derive(Clone, Default)]
pub struct StreamLog {
    nodes: Order<Node>,
    cold: ColdRuns,
    len: usize,
    last_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
    /// `None` while there is no group.
    groups: Option<Order<Group>>,
    idmp: Idmp,
    /// The records by which `XADD IDMP` detects duplicate messages, by producer. `None` while there is no record.
    producers: Option<Box<Producers>>,
    /// The memory of nodes and groups, excluding their slots in the trees.
    bytes: usize,
    /// The size of the groups, as memory budgets count it.
    data_bytes: usize,
    /// The total length of the nodes' bytes.
    pub(super) run_bytes: usize,
    /// The last change to the stream's metadata, such as its groups, which WATCH must ignore. Recorded from format 3 on.
    pub(crate) hidden: Option<HiddenChange>,
}

/// A change to a stream's metadata, which gives the key a new version but which WATCH ignores. This record applies only while the key
/// still has `version`, so any other change makes it obsolete.
#[derive(Clone, Copy)]
pub(crate) struct HiddenChange {
    /// The version that the change assigned to the key.
    pub(crate) version: u32,
    /// The version that WATCH still sees.
    pub(crate) watched: u32,
}

/// The fields that [`StreamLog::append`] changes, saved for rollback.
pub(crate) struct Tail {
    len: usize,
    last_id: StreamId,
    entries_added: u64,
    nodes: usize,
    last_node: Option<NodeEnd>,
}

/// The length and id counters of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counters {
    /// The number of entries.
    pub len: usize,
    /// The id of the first entry; [`StreamId::MIN`] if there is none.
    pub first_id: StreamId,
    /// The greatest id ever assigned.
    pub last_id: StreamId,
    /// The greatest id that was deleted by XDEL.
    pub max_deleted_id: StreamId,
    /// The number of entries ever added.
    pub entries_added: u64,
}

impl Counters {
    /// Whether XDEL has deleted an entry at or after `id`.
    pub(super) fn has_tombstone_from(&self, id: StreamId) -> bool {
        self.len > 0 && self.max_deleted_id != StreamId::MIN && id <= self.max_deleted_id
    }

    /// The number of entries ever added up to `id`; `None` if it is unknown.
    pub fn entries_up_to(&self, id: StreamId) -> Option<u64> {
        if self.entries_added == 0 {
            return Some(0);
        }
        if self.len == 0 && id <= self.last_id {
            return Some(self.entries_added);
        }
        if id != StreamId::MIN && id < self.max_deleted_id {
            return None;
        }
        if id >= self.last_id {
            return (id == self.last_id).then_some(self.entries_added);
        }
        let is_whole = self.max_deleted_id == StreamId::MIN || self.max_deleted_id < self.first_id;
        if !is_whole || id > self.first_id {
            return None;
        }
        // XSETID may have set `entries_added` below the length.
        let before = self.entries_added.saturating_sub(self.len as u64);
        Some(before + u64::from(id == self.first_id))
    }
}

/// The entries that XTRIM keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trim {
    /// At most this many of the newest entries.
    MaxLen(u64),
    /// The entries with this id or a greater one.
    MinId(StreamId),
}

/// Whether XTRIM is exact or approximate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimWork {
    /// Removes every entry that the threshold excludes.
    Exact,
    /// Removes only whole nodes, and at most this many entries; 0 means no limit.
    WholeNodes(u64),
}

impl StreamLog {
    /// The size of the stream as memory budgets count it. Unlike `memory_bytes`, it is the same on all replicas.
    pub(crate) fn data_bytes(&self) -> usize {
        let producers = self.producers.as_ref().map_or(0, |all| all.data_bytes);
        128 + self.data_bytes + self.run_bytes + 64 * self.nodes.len() + producers
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let groups = self.groups.as_ref().map_or(0, Order::bytes);
        let producers = self.producers.as_ref().map_or(0, |all| all.memory_bytes());
        size_class(size_of::<StreamLog>())
            + self.nodes.bytes()
            + groups
            + producers
            + self.bytes
            + self.cold.memory_bytes()
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the stream has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of nodes that hold the entries.
    pub fn nodes_len(&self) -> usize {
        self.nodes.len()
    }

    /// The greatest id ever assigned.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// The stream's length and id counters.
    pub fn counters(&self) -> Counters {
        let first = (self.nodes.len() > 0).then(|| self.nodes.get(0).first_live());
        Counters {
            len: self.len,
            first_id: first.unwrap_or(StreamId::MIN),
            last_id: self.last_id,
            max_deleted_id: self.max_deleted_id,
            entries_added: self.entries_added,
        }
    }

    /// The rank of the only node that could hold `id`.
    fn node_of(&self, id: StreamId) -> Option<usize> {
        self.nodes
            .partition_point(|first| *first <= id)
            .checked_sub(1)
    }

    /// The entry with this id.
    pub fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        let node = Some(self.nodes.get(self.node_of(id)?)).filter(|it| it.may_hold(id, id))?;
        self.load(node)?.get(id)
    }

    /// The entries from one id to another, both included.
    pub fn range(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.nodes_in(from, to)
            .map_while(|node| self.load(node))
            .flat_map(move |node| node.entries_from(from))
            .take_while(move |entry| entry.id <= to)
    }

    /// Like [`StreamLog::range`], in descending order.
    pub fn range_reversed(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = StreamEntry<'_>> {
        self.nodes_in_reversed(from, to)
            .map_while(|node| self.load(node))
            .flat_map(move |node| node.entries_reversed(to))
            .take_while(move |entry| entry.id >= from)
    }

    /// The id of the last entry.
    pub fn last_entry(&self) -> Option<StreamId> {
        self.nodes.last().map(Node::last_live)
    }

    /// Whether some entry has a greater id. Unlike [`StreamLog::last_entry`], this rarely has to search the last node.
    pub fn has_entry_after(&self, id: StreamId) -> bool {
        id < self.last_id && Some(id) < self.last_entry()
    }

    fn change_node<R>(&mut self, rank: usize, change: impl FnOnce(&mut Node) -> R) -> R {
        let (before, after, result) = self.nodes.change(rank, |node| {
            let before = node.memory_bytes();
            self.run_bytes -= node.size_bytes();
            let result = change(node);
            self.run_bytes += node.size_bytes();
            (before, node.memory_bytes(), result)
        });
        self.bytes = self.bytes - before + after;
        result
    }

    fn push_node(&mut self, node: Node) {
        self.cold.add(&node);
        self.bytes += node.memory_bytes();
        self.run_bytes += node.size_bytes();
        self.nodes.insert(self.nodes.len(), node);
    }

    fn take_node(&mut self, rank: usize) -> Node {
        let node = self.nodes.take(rank);
        self.cold.remove(&node);
        self.bytes -= node.memory_bytes();
        self.run_bytes -= node.size_bytes();
        node
    }

    /// Appends an entry. `fields` alternates names and values.
    ///
    /// # Panics
    /// If its id is not greater than the last one, or there is no field.
    pub(crate) fn append(&mut self, limits: &Limits, id: StreamId, fields: &[&[u8]]) {
        assert!(id > self.last_id && fields.len() >= 2, "ids ascend");
        let bytes = fields.iter().map(|part| part.len()).sum();
        match self.nodes.len().checked_sub(1) {
            Some(last) if self.nodes.get(last).takes(limits, bytes) && self.thaw(last) => {
                self.change_node(last, |node| node.push(id, fields));
            }
            _ => self.push_node(Node::new(id, fields)),
        }
        self.len += 1;
        self.last_id = id;
        self.entries_added = self.entries_added.saturating_add(1);
    }

    /// The current end of the stream, for [`StreamLog::truncate`].
    pub(crate) fn tail(&self) -> Tail {
        let nodes = self.nodes.len();
        Tail {
            len: self.len,
            last_id: self.last_id,
            entries_added: self.entries_added,
            nodes,
            last_node: nodes.checked_sub(1).map(|last| self.nodes.get(last).end()),
        }
    }

    /// Reverts the appends made since `tail` was saved. There must have been no other changes.
    pub(crate) fn truncate(&mut self, tail: &Tail) {
        while self.nodes.len() > tail.nodes {
            self.take_node(self.nodes.len() - 1);
        }
        if let Some(end) = tail.last_node
            && self.nodes.last().map(Node::end) != Some(end)
        {
            self.change_node(tail.nodes - 1, |node| node.truncate(end));
        }
        (self.len, self.last_id, self.entries_added) = (tail.len, tail.last_id, tail.entries_added);
    }

    /// Whether there is a deduplication record, even an expired one.
    pub(crate) fn has_producers(&self) -> bool {
        self.producers.is_some()
    }

    /// Deletes an entry. Returns false if it does not exist.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let was_there = self.trim_entry(id);
        if was_there {
            self.max_deleted_id = self.max_deleted_id.max(id);
        }
        was_there
    }

    /// Removes one entry as trimming does, without raising the greatest deleted id. Returns false if it does not exist.
    pub fn trim_entry(&mut self, id: StreamId) -> bool {
        let Some(rank) = self.node_of(id) else {
            return false;
        };
        let node = self.nodes.get(rank);
        if node.cold_ids() == Some([id, id]) {
            self.len -= self.take_node(rank).live as usize;
            return true;
        }
        if !self.holds(node, id) || !self.thaw(rank) {
            return false;
        }
        self.change_node(rank, |node| node.delete(id));
        self.drop_if_empty(rank);
        self.len -= 1;
        true
    }

    fn drop_if_empty(&mut self, rank: usize) {
        if self.nodes.get(rank).live == 0 {
            self.take_node(rank);
        }
    }

    /// The number of entries to trim next from the first node, given that `removed` entries are already trimmed.
    fn next_trim_count(&self, to: Trim, work: TrimWork, removed: usize) -> usize {
        if self.nodes.len() == 0 {
            return 0;
        }
        let first = self.nodes.get(0);
        let live = first.live as usize;
        if let TrimWork::WholeNodes(most @ 1..) = work
            && (removed + live) as u64 > most
        {
            return 0;
        }
        let (is_whole, part) = match to {
            Trim::MaxLen(most) => {
                // A limit above `usize::MAX` exceeds any length.
                let keep = usize::try_from(most).unwrap_or(usize::MAX);
                let excess = self.len.saturating_sub(keep);
                (live <= excess, live.min(excess))
            }
            Trim::MinId(id) if first.last < id => (true, live),
            Trim::MinId(_) if work != TrimWork::Exact => return 0,
            Trim::MinId(id) => (false, self.count_before(first, id)),
        };
        if is_whole || work == TrimWork::Exact {
            part
        } else {
            0
        }
    }

    /// Whether [`StreamMut::trim`](crate::StreamMut::trim) would remove anything.
    pub fn would_trim(&self, to: Trim, work: TrimWork) -> bool {
        self.next_trim_count(to, work, 0) > 0
    }

    /// Removes the oldest entries, and returns their number.
    pub(crate) fn trim(&mut self, to: Trim, work: TrimWork) -> usize {
        let before = self.len;
        loop {
            let count = self.next_trim_count(to, work, before - self.len);
            if count == 0 {
                return before - self.len;
            }
            if count == self.nodes.get(0).live as usize {
                self.take_node(0);
            } else if self.thaw(0) {
                self.cold.note_consumer(Some(0));
                self.change_node(0, |node| node.delete_first(count));
            } else {
                return before - self.len;
            }
            self.len -= count;
        }
    }

    /// Sets the last id and, if given, the count of added entries and the greatest deleted id.
    ///
    /// # Panics
    /// If `id` is less than the id of the last entry.
    pub fn set_last_id(
        &mut self,
        id: StreamId,
        entries_added: Option<u64>,
        max_deleted_id: Option<StreamId>,
    ) {
        assert!(!self.has_entry_after(id), "ids ascend");
        self.last_id = id;
        self.entries_added = entries_added.unwrap_or(self.entries_added);
        self.max_deleted_id = max_deleted_id.unwrap_or(self.max_deleted_id);
    }

    /// All groups, in the order of their names.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        let groups = self.groups.iter();
        groups.flat_map(|groups| groups.range(0..groups.len()))
    }

    /// The number of consumer groups.
    pub fn groups_len(&self) -> usize {
        self.groups.as_ref().map_or(0, Order::len)
    }

    fn group_rank(&self, name: &[u8]) -> Result<usize, usize> {
        let Some(groups) = &self.groups else {
            return Err(0);
        };
        let rank = groups.partition_point(|other| **other < *name);
        let found = rank < groups.len() && groups.get(rank).name() == name;
        if found { Ok(rank) } else { Err(rank) }
    }

    fn group_at(&self, rank: usize) -> Option<&Group> {
        let groups = self.groups.as_ref().filter(|groups| rank < groups.len())?;
        Some(groups.get(rank))
    }

    /// The consumer group of that name.
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.group_at(self.group_rank(name).ok()?)
    }

    /// Creates a consumer group that has read up to `last_id`. Returns false if the name exists.
    pub fn make_group(
        &mut self,
        name: &[u8],
        last_id: StreamId,
        entries_read: Option<u64>,
    ) -> bool {
        let Err(rank) = self.group_rank(name) else {
            return false;
        };
        let group = Group::new(name, last_id, entries_read);
        self.bytes += group.memory_bytes();
        self.data_bytes += group.data_bytes();
        self.groups.get_or_insert_default().insert(rank, group);
        true
    }

    /// Removes a consumer group. Returns false if it does not exist.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let (Ok(rank), Some(groups)) = (self.group_rank(name), &mut self.groups) else {
            return false;
        };
        let group = groups.take(rank);
        self.bytes -= group.memory_bytes();
        self.data_bytes -= group.data_bytes();
        if groups.len() == 0 {
            self.groups = None;
        }
        true
    }

    /// Modifies a consumer group; `None` if it does not exist.
    pub fn change_group<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&mut Group) -> R,
    ) -> Option<R> {
        let rank = self.group_rank(name).ok()?;
        let groups = self.groups.as_mut()?;
        let (before, after, result) = groups.change(rank, |group| {
            let before = group.memory_bytes();
            self.data_bytes -= group.data_bytes();
            let result = change(group);
            self.data_bytes += group.data_bytes();
            (before, group.memory_bytes(), result)
        });
        self.bytes = self.bytes - before + after;
        Some(result)
    }

    /// Asserts the module's invariants.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        self.nodes.check(|one, other| one == other);
        let (mut bytes, mut len, mut before) = (0, 0, None);
        for node in self.nodes.range(0..self.nodes.len()) {
            bytes += node.memory_bytes();
            let read = Node::checked(
                node.first,
                node.last.max(self.last_id),
                [node.live, node.deleted, node.weight],
                &self.cold.scan(node).expect("the disk is sound"),
            );
            assert!(read.is_some(), "a node is well formed");
            assert!(before < Some(node.first), "nodes ascend");
            before = Some(node.last_live());
            len += node.live as usize;
        }
        assert_eq!(len, self.len);
        assert!(before.is_none_or(|last| last <= self.last_id));
        if let Some(groups) = &self.groups {
            assert!(groups.len() > 0, "there are groups or none");
            groups.check(|one, other| one == other);
        }
        for group in self.groups() {
            bytes += group.memory_bytes();
            group.check();
        }
        assert_eq!(bytes, self.bytes);
        assert!(self.idmp.is_valid());
        if let Some(producers) = &self.producers {
            producers.check(self.idmp);
        }
        let nodes = self.nodes.range(0..self.nodes.len());
        let sizes = nodes
            .map(Node::size_bytes)
            .chain(self.groups().map(Group::data_bytes));
        assert_eq!(sizes.sum::<usize>(), self.data_bytes + self.run_bytes);
    }
}

base::defrag_fields!(StreamLog: nodes, cold, groups, producers);
