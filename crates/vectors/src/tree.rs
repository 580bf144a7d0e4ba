//! Persistent ordered maps and sets: B-trees whose clones share their nodes. A change copies the nodes on its path.
//!
//! All leaves have the same depth, and only the root may be empty. A branch holds each child under the child's first key.

use std::borrow::Borrow;
use std::sync::Arc;

use base::defrag::{Defrag, Walk};

/// The most entries in a node.
const NODE_ENTRIES: usize = 32;

/// An ordered map that also finds entries by their rank.
#[derive(Clone)]
pub struct Map<K, V> {
    len: usize,
    node: Node<K, V>,
}

#[derive(Clone)]
enum Node<K, V> {
    Leaf(Entries<K, V>),
    Branch(Entries<K, Map<K, V>>),
}

type Entries<K, V> = Arc<[Entry<K, V>]>;

#[derive(Clone)]
struct Entry<K, V>(K, V);

impl<K, V> Default for Map<K, V> {
    fn default() -> Map<K, V> {
        Map {
            len: 0,
            node: Node::Leaf(Arc::default()),
        }
    }
}

impl<K: Ord + Clone, V: Clone> Map<K, V> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        match &self.node {
            Node::Leaf(entries) => Some(&entries[search(entries, key).ok()?].1),
            Node::Branch(children) => children[child_of(children, key)].1.get(key),
        }
    }

    /// The same for a change.
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        match &mut self.node {
            Node::Leaf(entries) => {
                let at = search(entries, key).ok()?;
                Some(&mut Arc::make_mut(entries)[at].1)
            }
            Node::Branch(children) => {
                let at = child_of(children, key);
                Arc::make_mut(children)[at].1.get_mut(key)
            }
        }
    }

    /// The number of smaller keys.
    pub fn rank<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        match &self.node {
            Node::Leaf(entries) => search(entries, key).unwrap_or_else(|at| at),
            Node::Branch(children) => {
                let at = child_of(children, key);
                let before: usize = children[..at].iter().map(|it| it.1.len).sum();
                before + children[at].1.rank(key)
            }
        }
    }

    /// The entries from a rank to the end of its leaf.
    fn run(&self, mut rank: usize) -> &[Entry<K, V>] {
        match &self.node {
            Node::Leaf(entries) => entries.get(rank..).unwrap_or_default(),
            Node::Branch(children) => {
                for Entry(_, child) in children.iter() {
                    if rank < child.len {
                        return child.run(rank);
                    }
                    rank -= child.len;
                }
                &[]
            }
        }
    }

    /// The entries from a rank on, in ascending order.
    pub fn iter_from(&self, mut rank: usize) -> impl Iterator<Item = (&K, &V)> + Clone {
        let runs = std::iter::from_fn(move || {
            let run = self.run(rank);
            rank += run.len();
            (!run.is_empty()).then_some(run)
        });
        runs.flatten().map(|Entry(key, value)| (key, value))
    }

    /// The entry of that rank.
    pub fn nth(&self, rank: usize) -> Option<(&K, &V)> {
        self.iter_from(rank).next()
    }

    /// Adds an entry unless its key is present. Returns whether it has.
    pub fn insert(&mut self, key: K, value: V) -> bool {
        let is_new = self.get(&key).is_none();
        if is_new {
            self.change(&key.clone(), Some(Entry(key, value)));
            if self.width() > NODE_ENTRIES {
                let len = self.len;
                let node = Node::Branch(Self::regroup(&[Entry((), self.clone())]).into());
                *self = Map { len, node };
            }
        }
        is_new
    }

    /// Removes an entry. Returns whether it was present.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        let is_present = self.get(key).is_some();
        if is_present {
            self.change(key, None);
            if let Node::Branch(children) = &self.node
                && let [Entry(_, only)] = &children[..]
            {
                *self = only.clone();
            }
        }
        is_present
    }

    /// Inserts the entry of an absent key, or removes a present one. The caller corrects the width of this node.
    fn change<Q: Ord + ?Sized>(&mut self, key: &Q, new: Option<Entry<K, V>>)
    where
        K: Borrow<Q>,
    {
        self.len = self.len + 2 * usize::from(new.is_some()) - 1;
        match &mut self.node {
            Node::Leaf(entries) => {
                let (at, end) = search(entries, key).map_or_else(|at| (at, at), |at| (at, at + 1));
                *entries = [&entries[..at], new.as_slice(), &entries[end..]]
                    .concat()
                    .into();
            }
            Node::Branch(children) => {
                let at = child_of(children, key);
                let Entry(first, child) = &mut Arc::make_mut(children)[at];
                child.change(key, new);
                *first = child.first().clone();
                let (start, end) = match child.width() {
                    width if width > NODE_ENTRIES => (at, at + 1),
                    width if width < NODE_ENTRIES / 4 => (at.max(1) - 1, at.max(1) + 1),
                    _ => return,
                };
                let regrouped = Self::regroup(&children[start..end]);
                *children = [&children[..start], &regrouped, &children[end..]]
                    .concat()
                    .into();
            }
        }
    }

    fn width(&self) -> usize {
        match &self.node {
            Node::Leaf(entries) => entries.len(),
            Node::Branch(children) => children.len(),
        }
    }

    fn first(&self) -> &K {
        match &self.node {
            Node::Leaf(entries) => &entries[0].0,
            Node::Branch(children) => &children[0].0,
        }
    }

    /// Distributes the entries of adjacent nodes evenly over the fewest nodes.
    fn regroup<Key>(siblings: &[Entry<Key, Self>]) -> Vec<Entry<K, Self>> {
        let (mut entries, mut children) = (Vec::new(), Vec::new());
        for Entry(_, sibling) in siblings {
            match &sibling.node {
                Node::Leaf(more) => entries.extend_from_slice(more),
                Node::Branch(more) => children.extend_from_slice(more),
            }
        }
        let total = entries.len() + children.len();
        let width = total.div_ceil(total.div_ceil(NODE_ENTRIES));
        let leaves = entries.chunks(width).map(|part| Map {
            len: part.len(),
            node: Node::Leaf(part.into()),
        });
        let branches = children.chunks(width).map(|part| Map {
            len: part.iter().map(|it| it.1.len).sum(),
            node: Node::Branch(part.into()),
        });
        let nodes = leaves.chain(branches);
        nodes.map(|it| Entry(it.first().clone(), it)).collect()
    }

    /// An estimate of the memory that it takes, without what its entries own.
    pub fn memory_bytes(&self) -> usize {
        self.len * (size_of::<Entry<K, V>>() + 4)
    }
}

fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(
    entries: &[Entry<K, V>],
    key: &Q,
) -> Result<usize, usize> {
    entries.binary_search_by(|entry| entry.0.borrow().cmp(key))
}

fn child_of<K: Borrow<Q>, V, Q: Ord + ?Sized>(children: &[Entry<K, V>], key: &Q) -> usize {
    search(children, key).unwrap_or_else(|after| after.saturating_sub(1))
}

impl<K: Clone, V: Clone + Defrag> Defrag for Map<K, V> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        match &mut self.node {
            Node::Leaf(entries) => entries.defrag(walk),
            Node::Branch(children) => children.defrag(walk),
        }
    }
}

impl<K, V: Defrag> Defrag for Entry<K, V> {
    const IS_PLAIN: bool = V::IS_PLAIN;

    fn defrag(&mut self, walk: &mut Walk<'_>) {
        self.1.defrag(walk);
    }
}

/// An ordered set.
#[derive(Clone, Default)]
pub(crate) struct Set<K>(Map<K, ()>);

impl<K: Ord + Copy> Set<K> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn contains(&self, key: &K) -> bool {
        self.0.get(key).is_some()
    }

    pub(crate) fn insert(&mut self, key: K) -> bool {
        self.0.insert(key, ())
    }

    pub(crate) fn remove(&mut self, key: &K) -> bool {
        self.0.remove(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &K> + Clone {
        self.0.iter_from(0).map(|(key, ())| key)
    }

    /// The keys from this one on.
    pub(crate) fn iter_from(&self, least: K) -> impl Iterator<Item = &K> {
        self.0.iter_from(self.0.rank(&least)).map(|(key, ())| key)
    }

    pub(crate) fn pop_first(&mut self) -> Option<K> {
        self.take(0)
    }

    pub(crate) fn pop_last(&mut self) -> Option<K> {
        self.take(self.len().checked_sub(1)?)
    }

    fn take(&mut self, rank: usize) -> Option<K> {
        let key = *self.0.nth(rank)?.0;
        self.remove(&key).then_some(key)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }
}

impl<K: Clone> Defrag for Set<K> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        self.0.defrag(walk);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_acts_like_a_btree_map_and_a_change_copies_a_few_leaves() {
        let (mut rng, mut model, mut map) = (base::Rng::new(1), BTreeMap::new(), Map::default());
        for round in 0..24_000 {
            let before = (round % 500 == 0).then(|| (map.clone(), model.clone()));
            let key = rng.below(4000);
            if rng.per_mille(if round < 8000 { 900 } else { 0 }) {
                assert_eq!(map.insert(key, !key), model.insert(key, !key).is_none());
            } else {
                assert_eq!(map.remove(&key), model.remove(&key).is_some());
            }
            assert_eq!((map.len(), map.get(&key)), (model.len(), model.get(&key)));
            if let Some((shared, old)) = before {
                assert!(shared.iter_from(0).eq(&old));
                assert!(map.iter_from(map.rank(&key)).eq(model.range(key..)));
                let is_copy = |key| {
                    map.get(key)
                        .is_some_and(|it| !std::ptr::eq(it, &shared.run(shared.rank(key))[0].1))
                };
                assert!(old.keys().filter(|key| is_copy(key)).count() <= 2 * NODE_ENTRIES);
            }
        }
        model.keys().for_each(|key| assert!(map.remove(key)));
        assert!(matches!(&map.node, Node::Leaf(entries) if entries.is_empty()));
    }
}
