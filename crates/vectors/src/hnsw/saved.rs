//! The links of a graph without its vectors, and their adoption by an empty graph that gets about the same vectors.
//!
//! A saved graph names each vector by a hash, and is only a hint. Any bytes lead to a valid graph, and at worst to poor links.

use std::collections::BTreeMap;

use base::varint;

use super::Hnsw;
use super::linking::LEVEL_MAX;
use crate::store::Store;
use crate::tree::Set;

/// The cost of one step of an adoption, in distances.
const STEP_DISTANCES: usize = 3;
/// A node that has lost more than one link in so many looks for neighbours again.
const LINKS_PER_LOST: usize = 4;

/// The chunks that [`Vectors::save`](crate::Vectors::save) has written, in their order. They hold a record for each id:
///
/// | bytes | what |
/// | --- | --- |
/// | 1 | its levels; 0 if it is no node, and then nothing follows |
/// | 8 | the hash of its vector, little-endian |
/// | | for each level from the lowest, the number of links and their ids, all as varints |
#[derive(Clone, Default)]
pub struct SavedGraph {
    chunks: Vec<Box<[u8]>>,
    bytes: usize,
}

impl SavedGraph {
    /// Adds the next chunk.
    pub fn push(&mut self, chunk: &[u8]) {
        self.bytes += chunk.len() + size_of::<Box<[u8]>>();
        self.chunks.push(chunk.into());
    }

    /// Its chunks.
    pub fn chunks(&self) -> &[Box<[u8]>] {
        &self.chunks
    }

    /// The memory that it takes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// The record at a position, which then moves on. A malformed one counts as the end.
    fn next(&self, (chunk, offset): &mut (usize, usize)) -> Option<Record> {
        while *offset == self.chunks.get(*chunk)?.len() {
            (*chunk, *offset) = (*chunk + 1, 0);
        }
        let mut rest = &self.chunks[*chunk][*offset..];
        let mut record = Record::default();
        let levels = *rest.split_off_first().filter(|it| **it <= LEVEL_MAX + 1)?;
        if levels > 0 {
            record.hash = u64::from_le_bytes(*rest.split_off(..8)?.first_chunk()?);
        }
        for _ in 0..levels {
            let count = varint::take(&mut rest).ok()?;
            let targets = (0..count).map(|_| usize::try_from(varint::take(&mut rest).ok()?).ok());
            record.levels.push(targets.collect::<Option<_>>()?);
        }
        *offset = self.chunks[*chunk].len() - rest.len();
        Some(record)
    }
}

#[derive(Default)]
struct Record {
    hash: u64,
    levels: Vec<Vec<usize>>,
}

/// The phases of an adoption, in their order.
#[derive(Clone, Copy)]
enum Phase {
    /// Reads the hashes.
    Read,
    /// Counts the unlinked vectors that were saved. If most saved ones are gone, too few links would remain.
    Count { from: u32, found: usize },
    /// Makes nodes of them.
    Add { from: u32 },
    /// Sets their links.
    Link { record: usize },
    /// Finds neighbours for the nodes that have lost many.
    Repair,
}

/// The adoption of a saved graph, in progress. Until it ends, the graph may neither be searched, nor get nodes or sweeps.
#[derive(Clone)]
pub(crate) struct Reload {
    pub(crate) saved: SavedGraph,
    phase: Phase,
    position: (usize, usize),
    /// The record and the top level of each saved vector that has no node yet.
    by_hash: BTreeMap<u64, (usize, u8)>,
    /// The node of each record.
    nodes: Vec<Option<u32>>,
    weak: Vec<u32>,
}

impl Reload {
    pub(crate) fn new(saved: SavedGraph) -> Reload {
        Reload {
            saved,
            phase: Phase::Read,
            position: (0, 0),
            by_hash: BTreeMap::new(),
            nodes: Vec::new(),
            weak: Vec::new(),
        }
    }

    /// Takes one step, and returns its cost in distances; `None` when the adoption has ended.
    pub(crate) fn step(
        &mut self,
        graph: &mut Hnsw,
        store: &Store,
        unlinked: &mut Set<u32>,
    ) -> Option<usize> {
        let next = |from: u32| {
            let id = *unlinked.iter_from(from).next()?;
            Some((id, graph.saved_hash(store, id)))
        };
        self.phase = match self.phase {
            Phase::Read => match self.saved.next(&mut self.position) {
                Some(Record { hash, levels }) => {
                    if let Some(top) = levels.len().checked_sub(1) {
                        self.by_hash.insert(hash, (self.nodes.len(), top as u8));
                    }
                    self.nodes.push(None);
                    Phase::Read
                }
                None => Phase::Count { from: 0, found: 0 },
            },
            Phase::Count { from, found } => match next(from) {
                _ if 2 * found > self.by_hash.len() => Phase::Add { from: 0 },
                Some((id, hash)) => Phase::Count {
                    from: id + 1,
                    found: found + usize::from(self.by_hash.contains_key(&hash)),
                },
                None => return None,
            },
            Phase::Add { from } => match next(from) {
                Some((id, hash)) => {
                    if let Some((record, top)) = self.by_hash.remove(&hash) {
                        unlinked.remove(&id);
                        graph.add_bare_node(store, id, top);
                        self.nodes[record] = Some(id);
                    }
                    Phase::Add { from: id + 1 }
                }
                None => {
                    self.position = (0, 0);
                    Phase::Link { record: 0 }
                }
            },
            Phase::Link { record } => match self.saved.next(&mut self.position) {
                Some(Record { levels, .. }) => {
                    if let Some(node) = self.nodes[record]
                        && !graph.adopt_links(node, &levels, &self.nodes)
                    {
                        self.weak.push(node);
                    }
                    Phase::Link { record: record + 1 }
                }
                None => Phase::Repair,
            },
            Phase::Repair => {
                let (node, entry) = self.weak.pop().zip(graph.entry)?;
                return Some(graph.connect(store, node, entry).0);
            }
        };
        Some(STEP_DISTANCES)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.saved.memory_bytes()
            + 2 * self.by_hash.len() * size_of::<(u64, (usize, u8))>()
            + self.nodes.capacity() * size_of::<Option<u32>>()
    }
}

impl Hnsw {
    /// Appends the records from an id on, while `out` is shorter than `until`. Returns the next id, if there is one.
    pub(crate) fn save(
        &self,
        store: &Store,
        from: usize,
        until: usize,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        for id in from as u32..self.slots.len() as u32 {
            if out.len() >= until && id as usize > from {
                return Some(id as usize);
            }
            if !self.is_node(id) {
                out.push(0);
                continue;
            }
            let top = self.slot(id).level;
            out.push(top + 1);
            out.extend_from_slice(&self.saved_hash(store, id).to_le_bytes());
            for level in 0..=top {
                let targets = self.links.get(id, level);
                varint::put(out, targets.len() as u64);
                targets.iter().for_each(|&it| varint::put(out, it.into()));
            }
        }
        None
    }

    /// Links that were chosen by other parameters match no vector.
    fn saved_hash(&self, store: &Store, id: u32) -> u64 {
        let (links, ef) = (self.parameters.links, self.parameters.ef_construction);
        let seed = (store.metric() as u64) << 48 | (links as u64) << 32 | ef as u64;
        Hnsw::hash_with(seed, store, id)
    }

    /// Adds a node without links to the ring.
    fn add_bare_node(&mut self, store: &Store, node: u32, top: u8) {
        self.slots.extend_to(node);
        self.by_content.insert(self.hash(store, node), node);
        self.add_node(node, top);
        let entry = *self.entry.get_or_insert(node);
        self.enter_ring(node, entry);
        if top > self.slot(entry).level {
            self.entry = Some(node);
        }
    }

    /// Sets the saved links whose targets are nodes. Returns whether enough remain on each level.
    fn adopt_links(&mut self, node: u32, levels: &[Vec<usize>], nodes: &[Option<u32>]) -> bool {
        let mut has_enough = true;
        for (level, saved) in (0..).zip(levels) {
            let mut targets = Vec::new();
            let saved = &saved[..saved.len().min(self.links.capacity(level))];
            for target in saved.iter().filter_map(|&it| *nodes.get(it)?) {
                let has_level = level == 0 || self.slot(target).level >= level;
                if has_level && target != node && !targets.contains(&target) {
                    targets.push(target);
                }
            }
            has_enough &= (saved.len() - targets.len()) * LINKS_PER_LOST <= saved.len();
            self.links.set(node, level, &targets);
        }
        // Walks follow the ring, so a near neighbour there saves them a distance.
        if let Some(&near) = self.links.get(node, 0).first() {
            self.join_ring(self.slot(node).previous, self.slot(node).next);
            self.enter_ring(node, near);
        }
        has_enough
    }
}
