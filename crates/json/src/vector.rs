//! A persistent sequence: a B-tree by position, whose clones share their nodes.
//!
//! A change copies the shared nodes on its path and touches the reference count of each of their children, so the fan-out is small.
//! All leaves have the same depth, and only the root may be empty.

use std::sync::Arc;

use base::defrag::{Defrag, Walk};

const FAN_OUT: usize = 8;
const LEAF_BYTES: usize = 384;

/// An element of a [`Vector`]. Each subtree keeps a summary of its elements, for [`Vector::seek`].
pub(crate) trait Item: Clone {
    /// The most elements in a leaf.
    const PER_LEAF: usize = LEAF_BYTES / size_of::<Self>();

    fn summary(&self) -> u32;

    /// The summary of two adjacent runs. That of no elements is 0.
    fn combine(left: u32, right: u32) -> u32 {
        left + right
    }
}

#[derive(Clone)]
pub(crate) struct Vector<T> {
    len: u32,
    summary: u32,
    tree: Tree<T>,
}

#[derive(Clone)]
enum Tree<T> {
    Leaf(Arc<[T]>),
    Branch(Arc<[Vector<T>]>),
}

impl<T: Item> Vector<T> {
    pub(crate) fn new(items: Vec<T>) -> Vector<T> {
        let mut level = Self::group(items, T::PER_LEAF, Tree::Leaf);
        while level.len() > 1 {
            level = Self::group(level, FAN_OUT, Tree::Branch);
        }
        level
            .pop()
            .unwrap_or_else(|| Self::of(Tree::Leaf(Arc::default())))
    }

    /// Distributes parts evenly over the fewest nodes.
    fn group<P>(parts: Vec<P>, most: usize, node: fn(Arc<[P]>) -> Tree<T>) -> Vec<Vector<T>> {
        let (nodes, mut parts) = (parts.len().div_ceil(most), parts.into_iter());
        let next = |left| {
            let share = 0..parts.len() / left;
            Self::of(node(
                share.map(|_| parts.next().expect("counted")).collect(),
            ))
        };
        (1..=nodes).rev().map(next).collect()
    }

    fn of(tree: Tree<T>) -> Vector<T> {
        let mut vector = Vector {
            len: 0,
            summary: 0,
            tree,
        };
        vector.recount();
        vector
    }

    fn recount(&mut self) {
        let add = |(len, summary), (more, next)| (len + more, T::combine(summary, next));
        (self.len, self.summary) = match &self.tree {
            Tree::Leaf(items) => items.iter().map(|it| (1, it.summary())).fold((0, 0), add),
            Tree::Branch(children) => children
                .iter()
                .map(|it| (it.len, it.summary))
                .fold((0, 0), add),
        };
    }

    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    /// The child that has a position, or else the last, and the position within it.
    fn locate(children: &[Vector<T>], mut at: usize) -> (usize, usize) {
        let mut child = 0;
        while at >= children[child].len() && child + 1 < children.len() {
            at -= children[child].len();
            child += 1;
        }
        (child, at)
    }

    /// The elements from a position to the end of its leaf.
    fn run(&self, at: usize) -> &[T] {
        match &self.tree {
            Tree::Leaf(items) => items.get(at..).unwrap_or_default(),
            Tree::Branch(children) => {
                let (child, at) = Self::locate(children, at);
                children[child].run(at)
            }
        }
    }

    pub(crate) fn get(&self, at: usize) -> Option<&T> {
        self.run(at).first()
    }

    pub(crate) fn iter_from(&self, at: usize) -> Iter<'_, T> {
        Iter {
            vector: self,
            run: &[],
            next: at,
        }
    }

    /// The position of the first element with which the summary reaches `target`, and the summary before it.
    pub(crate) fn seek(&self, target: u32) -> (usize, u32) {
        let (mut node, mut at, mut before) = (Some(self), 0, 0);
        let mut reaches = |len, summary| {
            let after = T::combine(before, summary);
            if after < target {
                (at, before) = (at + len, after);
            }
            after >= target
        };
        while let Some(vector) = node {
            node = match &vector.tree {
                Tree::Branch(children) => children.iter().find(|it| reaches(it.len(), it.summary)),
                Tree::Leaf(items) => items.iter().find(|it| reaches(1, it.summary())).and(None),
            };
        }
        (at, before)
    }

    /// Changes an element, which must exist.
    pub(crate) fn update<R>(&mut self, at: usize, change: impl FnOnce(&mut T) -> R) -> R {
        let (before, result, after) = match &mut self.tree {
            Tree::Leaf(items) => {
                let item = &mut Arc::make_mut(items)[at];
                (item.summary(), change(item), item.summary())
            }
            Tree::Branch(children) => {
                let (child, at) = Self::locate(children, at);
                let child = &mut Arc::make_mut(children)[child];
                (child.summary, child.update(at, change), child.summary)
            }
        };
        if before != after {
            self.recount();
        }
        result
    }

    pub(crate) fn insert(&mut self, at: usize, item: T) {
        if let Some(right) = self.insert_or_split(at, item) {
            *self = Self::of(Tree::Branch([self.clone(), right].into()));
        }
    }

    fn insert_or_split(&mut self, at: usize, item: T) -> Option<Vector<T>> {
        let right = match &mut self.tree {
            Tree::Leaf(items) => insert_part(items, at, item, T::PER_LEAF).map(Tree::Leaf),
            Tree::Branch(children) => {
                let (child, at) = Self::locate(children, at);
                let split = Arc::make_mut(children)[child].insert_or_split(at, item);
                split.and_then(|it| insert_part(children, child + 1, it, FAN_OUT).map(Tree::Branch))
            }
        };
        self.recount();
        right.map(Self::of)
    }

    /// Removes an element, which must exist.
    pub(crate) fn remove(&mut self, at: usize) {
        self.remove_below(at);
        while let Tree::Branch(children) = &self.tree
            && let [only] = &children[..]
        {
            *self = only.clone();
        }
    }

    /// Returns whether the node has become too small.
    fn remove_below(&mut self, at: usize) -> bool {
        let is_small = match &mut self.tree {
            Tree::Leaf(items) => {
                *items = items[..at]
                    .iter()
                    .chain(&items[at + 1..])
                    .cloned()
                    .collect();
                items.len() <= T::PER_LEAF / 4
            }
            Tree::Branch(children) => {
                let (child, at) = Self::locate(children, at);
                if Arc::make_mut(children)[child].remove_below(at) {
                    let left = child.saturating_sub(1);
                    let joined = match (&children[left].tree, &children[left + 1].tree) {
                        (Tree::Leaf(a), Tree::Leaf(b)) => {
                            Self::group([&**a, b].concat(), T::PER_LEAF, Tree::Leaf)
                        }
                        (Tree::Branch(a), Tree::Branch(b)) => {
                            Self::group([&**a, b].concat(), FAN_OUT, Tree::Branch)
                        }
                        _ => unreachable!("all leaves have the same depth"),
                    };
                    *children = [&children[..left], &joined, &children[left + 2..]]
                        .concat()
                        .into();
                }
                children.len() <= FAN_OUT / 4
            }
        };
        self.recount();
        is_small
    }
}

/// Inserts into a node, and splits off its right half if it then has more than `most` parts.
fn insert_part<P: Clone>(
    parts: &mut Arc<[P]>,
    at: usize,
    part: P,
    most: usize,
) -> Option<Arc<[P]>> {
    let (before, after) = (parts[..at].iter().cloned(), parts[at..].iter().cloned());
    let all = before.chain([part]).chain(after);
    if parts.len() < most {
        *parts = all.collect();
        return None;
    }
    let mut all: Vec<P> = all.collect();
    let right = all.drain(most / 2 + 1..).collect();
    *parts = all.into();
    Some(right)
}

pub(crate) struct Iter<'a, T> {
    vector: &'a Vector<T>,
    run: &'a [T],
    next: usize,
}

impl<'a, T: Item> Iterator for Iter<'a, T> {
    type Item = &'a T;

    #[inline(always)]
    fn next(&mut self) -> Option<&'a T> {
        if self.run.is_empty() {
            self.run = self.vector.run(self.next);
            self.next += self.run.len();
        }
        self.run.split_off_first()
    }
}

impl<T: Clone + Defrag> Defrag for Vector<T> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        match &mut self.tree {
            Tree::Leaf(items) => items.defrag(walk),
            Tree::Branch(children) => children.defrag(walk),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local!(static CLONES: Cell<usize> = const { Cell::new(0) });

    struct Counted(u32);

    impl Clone for Counted {
        fn clone(&self) -> Counted {
            CLONES.set(CLONES.get() + 1);
            Counted(self.0)
        }
    }

    impl Item for Counted {
        const PER_LEAF: usize = 8;

        fn summary(&self) -> u32 {
            self.0
        }
    }

    #[test]
    fn it_acts_like_a_vec_and_a_change_copies_a_few_leaves() {
        let (mut rng, mut model, mut vector) =
            (base::Rng::new(1), Vec::new(), Vector::new(Vec::new()));
        let items = |vector: &Vector<Counted>| Vec::from_iter(vector.iter_from(0).map(|it| it.0));
        for round in 0..9000 {
            let (shared, before) = (vector.clone(), model.clone());
            let (at, item) = (rng.index(model.len() + 1), 1 + rng.below(9) as u32);
            if at == model.len() || rng.per_mille(if round < 3000 { 700 } else { 100 }) {
                model.insert(at, item);
                vector.insert(at, Counted(item));
            } else if rng.per_mille(300) {
                model[at] = item;
                vector.update(at, |it| it.0 = item);
            } else {
                model.remove(at);
                vector.remove(at);
            }
            assert!(CLONES.take() <= 16);
            if round % 16 == 0 {
                assert_eq!((items(&shared), &items(&vector)), (before, &model));
                let sum = model[..at].iter().sum();
                assert_eq!(vector.seek(sum + 1), (at, sum));
            }
        }
        assert!(matches!(vector.tree, Tree::Leaf(_)));
    }
}
