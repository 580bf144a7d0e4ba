//! Defragmentation of the nodes and elements of an [`Order`].

use std::sync::Arc;

use base::defrag::{Defrag, Walk};

use super::{Child, Keyed, Node, Order, child_of};

impl<T: Keyed> Order<T> {
    /// Replaces the element at `rank` with an equal one in another allocation, and updates the copies of its key in inner nodes.
    /// Returns the old element, or `None`, with nothing changed, if a node on the path is shared.
    pub(crate) fn replace_unshared(&mut self, rank: usize, item: T) -> Option<T> {
        self.root.replace_unshared(rank, item)
    }
}

impl<T: Keyed> Node<T> {
    fn replace_unshared(&mut self, mut at: usize, item: T) -> Option<T> {
        match self {
            Node::Leaf(items) => Some(std::mem::replace(&mut Arc::get_mut(items)?[at], item)),
            Node::Inner(children) => {
                let number = child_of(children, &mut at);
                let child = &mut Arc::get_mut(children)?[number];
                let old = child.node.replace_unshared(at, item)?;
                if at == 0 {
                    child.low = child.node.low().clone();
                }
                Some(old)
            }
        }
    }
}

impl<T: Keyed + Defrag> Defrag for Order<T> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        self.root.defrag(walk);
    }
}

impl<T: Keyed + Defrag> Defrag for Child<T> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        self.node.defrag(walk);
    }
}

impl<T: Keyed + Defrag> Defrag for Node<T> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        match self {
            Node::Leaf(items) => items.defrag(walk),
            Node::Inner(children) => children.defrag(walk),
        }
    }
}
