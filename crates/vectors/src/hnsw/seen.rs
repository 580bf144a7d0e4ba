//! The nodes that one search has reached.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// Up to so many ids, clearing a bit for each takes less time than hashing those that a search reaches.
const BITMAP_IDS: usize = 1 << 19;

pub(super) enum Seen {
    Bitmap(Vec<u64>),
    Table(HashTable<u32>),
}

impl Seen {
    /// An empty set for ids below a bound.
    pub(super) fn new(ids: usize) -> Seen {
        match ids {
            ..=BITMAP_IDS => Seen::Bitmap(vec![0; ids.div_ceil(64)]),
            _ => Seen::Table(HashTable::with_capacity(3072)),
        }
    }

    pub(super) fn clear(&mut self) {
        match self {
            Seen::Bitmap(words) => words.fill(0),
            Seen::Table(table) => table.clear(),
        }
    }

    /// Adds the nodes, and leaves only those in the list that were new.
    pub(super) fn retain_new(&mut self, nodes: &mut Vec<u32>) {
        match self {
            Seen::Bitmap(words) => {
                // Whether a node is new is unpredictable, so this loop does not branch on it.
                let mut kept = 0;
                for at in 0..nodes.len() {
                    let node = nodes[at];
                    let (word, bit) = (&mut words[node as usize / 64], 1 << (node % 64));
                    nodes[kept] = node;
                    kept += usize::from(*word & bit == 0);
                    *word |= bit;
                }
                nodes.truncate(kept);
            }
            Seen::Table(table) => nodes.retain(|&node| {
                let hash = |&node: &u32| u64::from(node).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let entry = table.entry(hash(&node), |&other| other == node, hash);
                let is_new = matches!(entry, Entry::Vacant(_));
                entry.or_insert(node);
                is_new
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn both_forms_act_like_a_set() {
        for ids in [1000, BITMAP_IDS, BITMAP_IDS + 1] {
            let (mut rng, mut seen, mut model) =
                (base::Rng::new(1), Seen::new(ids), BTreeSet::new());
            for round in 0..100 {
                if round % 40 == 0 {
                    seen.clear();
                    model.clear();
                }
                let mut nodes =
                    Vec::from_iter((0..round).map(|_| (ids - 1 - rng.index(1000)) as u32));
                let new = Vec::from_iter(nodes.iter().copied().filter(|&it| model.insert(it)));
                seen.retain_new(&mut nodes);
                assert_eq!(nodes, new);
            }
        }
    }
}
