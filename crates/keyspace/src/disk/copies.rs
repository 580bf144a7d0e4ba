//! The loaded copies of the cold parts of one list or stream.
//!
//! Copies are stored outside the parts, because snapshots and digests share the parts: a copy inside a shared part would stay in memory
//! after the part is popped. Readers must insert and borrow copies through a shared reference, so the copies form a binary tree of
//! `OnceLock`s that needs no rebalancing: at each level, the next bit of a hash of the part's disk location selects the branch.

use std::sync::{Arc, OnceLock};

use base::defrag::{Defrag, Walk};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::cold::{Cold, Resident};
use super::runs::ColdRun;
use crate::allocation::size_class;

/// A tree of loaded copies, or a subtree.
#[derive(Default)]
pub(crate) struct Copies(OnceLock<Box<Node>>);

struct Node {
    run: Arc<ColdRun>,
    copy: Cold<Box<[u8]>>,
    branches: [Copies; 2],
}

impl Resident for Box<[u8]> {
    fn memory_bytes(&self) -> usize {
        size_class(size_of::<Node>()) + size_class(self.len())
    }
}

/// Returns a function that yields the branch to take at each level on the path to `run`.
fn path(run: &ColdRun) -> impl FnMut() -> usize + use<> {
    let mut bits = xxh3_64_with_seed(&run.extent.offset.to_le_bytes(), run.extent.segment.id());
    move || {
        bits = bits.rotate_left(1);
        bits as usize & 1
    }
}

impl Copies {
    pub(super) fn get(&self, run: &Arc<ColdRun>) -> Option<&[u8]> {
        let (mut node, mut branch) = (self.0.get()?, path(run));
        while !Arc::ptr_eq(&node.run, run) {
            node = node.branches[branch()].0.get()?;
        }
        node.copy.loaded().map(|it| &**it)
    }

    /// Inserts a copy. Returns false if another reader has already inserted one.
    pub(super) fn insert(&self, run: &Arc<ColdRun>, copy: Cold<Box<[u8]>>) -> bool {
        let (mut tree, mut branch) = (self, path(run));
        let mut new = Box::new(Node {
            run: Arc::clone(run),
            copy,
            branches: Default::default(),
        });
        while let Err(refused) = tree.0.set(new) {
            let Some(node) = tree.0.get().filter(|it| !Arc::ptr_eq(&it.run, run)) else {
                return false;
            };
            (tree, new) = (&node.branches[branch()], refused);
        }
        true
    }

    /// Removes the copy of `run`, and returns the memory freed.
    pub(super) fn remove(&mut self, run: &Arc<ColdRun>) -> Option<usize> {
        let (mut tree, mut branch) = (self, path(run));
        while !Arc::ptr_eq(&tree.0.get()?.run, run) {
            tree = &mut tree.0.get_mut()?.branches[branch()];
        }
        // Fill the node with a leaf of its subtree. A search for that leaf passes through this node, so it will still find the leaf's
        // copy.
        let mut leaf = tree.take_leaf()?;
        if let Some(node) = tree.0.get_mut() {
            std::mem::swap(&mut node.run, &mut leaf.run);
            std::mem::swap(&mut node.copy, &mut leaf.copy);
        }
        leaf.copy.loaded().map(Resident::memory_bytes)
    }

    fn take_leaf(&mut self) -> Option<Box<Node>> {
        let below = self
            .0
            .get_mut()?
            .branches
            .iter_mut()
            .find_map(Copies::take_leaf);
        below.or_else(|| self.0.take())
    }
}

impl Defrag for Copies {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        let Some(node) = self.0.take() else { return };
        let moves = walk.picks(&raw const *node, size_of::<Node>());
        let mut node = if moves { Box::new(*node) } else { node };
        Node::defrag(&mut node, walk);
        self.0 = node.into();
    }
}

base::defrag_fields!(Node: copy, branches);
