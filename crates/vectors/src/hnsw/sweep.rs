//! The removal of vacant nodes, in small steps between which the graph may be searched and changed.
//!
//! No node knows the links that lead to it, so a sweep checks all nodes. It waits until enough are vacant
//! to share that cost.

use super::links::Links;
use super::{Hnsw, Role, Slot};
use crate::store::Store;

/// A sweep begins when one node in so many is vacant.
const NODES_PER_VACANT: usize = 10;

/// The phases of a sweep, in their order.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sweep {
    /// Condemns vacant nodes until there are none.
    Condemn,
    /// Goes around the ring once, and replaces the links to condemned nodes. Nodes that join the ring
    /// meanwhile have no such links, and none leaves it.
    Repair { next: u32, first: u32 },
    /// Releases the condemned nodes, which no walk can reach.
    Release,
}

impl Hnsw {
    /// The nodes that wait for a sweep that is due or has begun. One that has begun has condemned some.
    pub(crate) fn backlog(&self) -> usize {
        let is_due = self.vacant.len() * NODES_PER_VACANT >= self.nodes;
        self.condemned.len() + if is_due { self.vacant.len() } else { 0 }
    }

    /// Whether most nodes are removed. New nodes would then get few links that last.
    pub(crate) fn is_mostly_removed(&self) -> bool {
        self.removed() > self.nodes - self.vacant.len()
    }

    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweep.is_some()
    }

    /// Whether the next step of the sweep changes the store.
    pub(crate) fn is_releasing(&self) -> bool {
        matches!(self.sweep, Some(Sweep::Release))
    }

    /// Takes one step, given removed nodes. Returns its cost in distances, which is at least 1.
    pub(crate) fn sweep(&mut self, store: &mut Store) -> usize {
        let mut spent = 1;
        self.sweep = match self.sweep.unwrap_or(Sweep::Condemn) {
            Sweep::Condemn => Some(match (self.vacant.pop_first(), self.entry) {
                (Some(node), _) => {
                    spent += self.condemn(store, node);
                    Sweep::Condemn
                }
                (None, Some(first)) => Sweep::Repair { next: first, first },
                (None, None) => Sweep::Release,
            }),
            Sweep::Repair { next: node, first } => {
                let Slot { level, next, .. } = *self.slot(node);
                for level in 0..=level {
                    spent += self.repair(store, node, level);
                }
                Some(if next == first {
                    Sweep::Release
                } else {
                    Sweep::Repair { next, first }
                })
            }
            Sweep::Release => {
                let node = self
                    .condemned
                    .pop_last()
                    .expect("a sweep has condemned nodes");
                self.release(store, node);
                (!self.condemned.is_empty()).then_some(Sweep::Release)
            }
        };
        spent
    }

    /// Returns the nodes examined for a new entry.
    fn condemn(&mut self, store: &Store, node: u32) -> usize {
        let Slot {
            level,
            next,
            previous,
            ..
        } = *self.slot(node);
        self.slot_mut(node).role = Role::Condemned;
        self.condemned.insert(node);
        self.join_ring(previous, next);
        self.nodes -= 1;
        let hash = self.hash(store, node);
        if self.by_content.get(&hash) == Some(&node) {
            self.by_content.remove(&hash);
        }
        let mut examined = 0;
        if self.entry == Some(node) {
            let upper = self.links.descending(level).inspect(|_| examined += 1);
            self.entry = upper.chain([next]).find(|&other| self.is_node(other));
        }
        examined
    }

    fn release(&mut self, store: &mut Store, node: u32) {
        let Slot { level, .. } = std::mem::take(self.slot_mut(node));
        self.links.remove_node(node, level);
        store.release(node);
        if self.nodes == 0 && self.condemned.is_empty() {
            self.slots.clear();
            self.links = Links::new(self.parameters.links);
        }
    }
}
