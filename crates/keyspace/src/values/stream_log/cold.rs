//! Finding and loading the nodes of a stream, which may be in memory (*hot*) or on disk (*[cold](crate::tier)*).

use std::ops::Range;

use super::{StreamLog, Trim};
use crate::disk::{ColdRuns, Extent, PartedValue, Spillable};
use crate::stream_id::StreamId;
use crate::values::limits::Limits;
use crate::values::stream_log::node::{Entries, Node, StreamEntry};

/// The most nodes that [`StreamLog::warm_trim`] visits.
const TRIMMED_NODES_MAX: usize = 16 << 10;

/// Consecutive entries of a stream; at least one.
pub struct StreamNode<'k>(&'k StreamLog, &'k Node);

impl StreamNode<'_> {
    /// The id of the first entry. Loads nothing.
    pub fn first_id(&self) -> StreamId {
        self.1.first_live()
    }

    /// Reads the entries without keeping a cold node in memory. `None` if the node cannot be loaded.
    pub fn scan<R>(
        &self,
        read: impl FnOnce(&mut dyn Iterator<Item = StreamEntry<'_>>) -> R,
    ) -> Option<R> {
        let bytes = self.0.cold.scan(self.1)?;
        Some(read(
            &mut self.1.entries(&bytes).entries_from(StreamId::MIN),
        ))
    }
}

impl PartedValue for StreamLog {
    fn parts_len(&self) -> usize {
        self.nodes.len()
    }

    fn part(&self, rank: usize) -> &dyn Spillable {
        self.nodes.get(rank)
    }

    fn parts(&self, ranks: Range<usize>) -> Box<dyn Iterator<Item = &dyn Spillable> + '_> {
        Box::new(self.nodes.range(ranks).map(|it| it as _))
    }

    fn cold(&self) -> &ColdRuns {
        &self.cold
    }

    fn cold_mut(&mut self) -> &mut ColdRuns {
        &mut self.cold
    }

    fn freeze(&mut self, rank: usize, extent: Extent) {
        let it = self.nodes.get(rank);
        let (counts, live_ids) = (
            [it.live, it.deleted, it.weight],
            [it.first_live(), it.last_live()],
        );
        self.replace(
            rank,
            Node::cold([it.first, it.last], counts, extent, live_ids),
        );
    }
}

impl StreamLog {
    /// All nodes, in order.
    pub fn nodes(&self) -> impl Iterator<Item = StreamNode<'_>> {
        (self.nodes.range(0..self.nodes.len())).map(|node| StreamNode(self, node))
    }

    /// The nodes that may have ids in that range.
    pub(super) fn nodes_in(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = &Node> {
        let nodes = self
            .nodes
            .range(self.node_of(from).unwrap_or(0)..self.nodes.len());
        nodes
            .take_while(move |it| it.first <= to)
            .filter(move |it| it.may_hold(from, to))
    }

    pub(super) fn nodes_in_reversed(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = &Node> {
        let nodes = self
            .nodes
            .range_reversed(0..self.node_of(to).map_or(0, |last| last + 1));
        nodes
            .take_while(move |it| it.last >= from)
            .filter(move |it| it.may_hold(from, to))
    }

    #[inline]
    pub(super) fn load<'k>(&'k self, node: &'k Node) -> Option<Entries<'k>> {
        Some(node.entries(self.cold.load(node)?))
    }

    /// Whether the stream has this entry. Unlike [`StreamLog::get`], does not keep a node that it loads in memory. If the node cannot
    /// be loaded, returns true, so that the caller does not treat a group's pending entry as deleted and drop it.
    pub fn contains(&self, id: StreamId) -> bool {
        self.node_of(id)
            .is_some_and(|rank| self.holds(self.nodes.get(rank), id))
    }

    pub(super) fn holds(&self, node: &Node, id: StreamId) -> bool {
        node.cold_ids().is_some_and(|ids| ids.contains(&id))
            || node.may_hold(id, id)
                && self
                    .cold
                    .scan(node)
                    .is_none_or(|it| node.entries(&it).get(id).is_some())
    }

    /// The number of entries in `node` with an id below `id`.
    pub(super) fn count_before(&self, node: &Node, id: StreamId) -> usize {
        match node.cold_ids() {
            Some([first, _]) if id <= first => 0,
            Some([_, last]) if id > last => node.live as usize,
            _ => self.load(node).map_or(0, |it| it.count_before(id)),
        }
    }

    fn replace(&mut self, rank: usize, new: Node) {
        self.cold.add(&new);
        let old = self.change_node(rank, |node| std::mem::replace(node, new));
        self.cold.remove(&old);
    }

    /// Makes a node hot. False if it cannot be loaded.
    #[inline]
    pub(super) fn thaw(&mut self, rank: usize) -> bool {
        !self.cold.any() || self.thaw_cold(rank).is_some()
    }

    #[cold]
    fn thaw_cold(&mut self, rank: usize) -> Option<()> {
        let node = self.nodes.get(rank);
        if node.stub().is_some() {
            self.replace(rank, node.thawed(self.cold.load(node)?));
        }
        Some(())
    }

    /// A lower bound on the stored size of up to `count` entries in a range, computed without loading anything. It is 0 if the whole stream
    /// is within `small_bytes`, and stops counting beyond `enough_bytes`.
    pub fn least_bytes(
        &self,
        range: [StreamId; 2],
        is_reversed: bool,
        count: usize,
        (small_bytes, enough_bytes): (usize, usize),
    ) -> usize {
        if self.run_bytes <= small_bytes {
            return 0;
        }
        let (mut entries, mut bytes) = (0, 0);
        for node in self.nodes_of(range, is_reversed) {
            entries += node.live as usize;
            if entries > count || bytes > enough_bytes {
                break;
            }
            if range[0] <= node.first && node.last <= range[1] {
                bytes += node.size_bytes();
            }
        }
        bytes
    }

    fn nodes_of(
        &self,
        [from, to]: [StreamId; 2],
        is_reversed: bool,
    ) -> Box<dyn Iterator<Item = &Node> + '_> {
        match is_reversed {
            false => Box::new(self.nodes_in(from, to)),
            true => Box::new(self.nodes_in_reversed(from, to)),
        }
    }
}

/// These methods load the nodes that a command will need from disk, in one batch, before it runs. The `warm` methods return false if
/// that would load too much; the command must then run on a thread that may block.
impl StreamLog {
    /// Loads the nodes needed to read up to `count` entries of a range.
    pub fn warm_range(&self, range: [StreamId; 2], is_reversed: bool, count: usize) -> bool {
        if !self.cold.any() {
            return true;
        }
        let mut found = 0;
        self.cold
            .warm(self.nodes_of(range, is_reversed).take_while(|node| {
                let is_needed = found < count;
                found += match self.cold.resident(*node) {
                    _ if range[0] <= node.first && node.last <= range[1] => node.live as usize,
                    Some(bytes) => node
                        .entries(bytes)
                        .entries_from(range[0])
                        .take_while(|it| it.id <= range[1])
                        .count(),
                    // The node is on disk and only partly in the range, so its matches are unknown. Counting one is safe: either its
                    // last entry in the direction of the read is in the range, or the range ends in this node and no further node is
                    // needed.
                    None => 1,
                };
                is_needed
            }))
    }

    /// Loads the nodes needed to read or delete these entries.
    pub fn warm_entries(&self, ids: impl Iterator<Item = StreamId>) -> bool {
        let mut last = None;
        let nodes = ids.filter_map(|id| {
            Some(self.nodes.get(self.node_of(id)?)).filter(|it| it.may_hold(id, id))
        });
        self.cold
            .warm(nodes.filter(|node| last.replace(node.first) != Some(node.first)))
    }

    /// Loads the node needed to append an entry of at least `bytes`.
    pub fn warm_append(&self, limits: &Limits, bytes: usize) -> bool {
        self.cold
            .warm(self.nodes.last().filter(|it| it.takes(limits, bytes)))
    }

    /// Loads the node in which an exact trim would end after `added` appends.
    pub fn warm_trim(&self, to: Trim, added: usize) -> bool {
        let mut excess = match to {
            Trim::MinId(id) => return self.warm_entries([id].into_iter()),
            Trim::MaxLen(most) => ((self.len + added) as u64).saturating_sub(most),
        };
        for node in self.nodes.range(0..self.nodes.len().min(TRIMMED_NODES_MAX)) {
            match excess.checked_sub(node.live.into()) {
                Some(rest) => excess = rest,
                None => return excess == 0 || self.cold.warm([node]),
            }
        }
        self.nodes.len() <= TRIMMED_NODES_MAX
    }

    /// Records that a client will continue reading at `id`, so that [read-ahead](crate::Entry::read_ahead) can fetch the following nodes
    /// from disk.
    #[inline]
    pub fn note_consumer(&self, id: StreamId) {
        if self.cold.any() {
            self.cold.note_consumer(Some(self.node_of(id).unwrap_or(0)));
        }
    }
}
