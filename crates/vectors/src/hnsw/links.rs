//! The directed links of each node on each of its levels.

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::rows::Rows;
use crate::tree::Map;

#[derive(Clone)]
pub(super) struct Links {
    /// The capacity on the upper levels.
    degree: usize,
    /// A row holds the number of links, and then their targets.
    lowest: Rows<u32>,
    /// Such rows by level and node. Few nodes have any.
    upper: Map<(u8, u32), Arc<[u32]>>,
}

base::defrag_fields!(Links: lowest, upper);

impl Links {
    pub(super) fn new(degree: usize) -> Links {
        Links {
            degree,
            lowest: Rows::new(1 + 2 * degree),
            upper: Map::default(),
        }
    }

    pub(super) fn capacity(&self, level: u8) -> usize {
        if level == 0 {
            2 * self.degree
        } else {
            self.degree
        }
    }

    pub(super) fn add_node(&mut self, node: u32, top: u8) {
        self.lowest.extend_to(node);
        self.add_levels(node, 1..=top);
    }

    pub(super) fn add_levels(&mut self, node: u32, levels: RangeInclusive<u8>) {
        for level in levels {
            self.upper
                .insert((level, node), vec![0; 1 + self.degree].into());
        }
    }

    pub(super) fn remove_node(&mut self, node: u32, top: u8) {
        self.set(node, 0, &[]);
        for level in 1..=top {
            self.upper.remove(&(level, node));
        }
    }

    pub(super) fn get(&self, node: u32, level: u8) -> &[u32] {
        let row = if level == 0 {
            self.lowest.get(node)
        } else {
            self.upper
                .get(&(level, node))
                .expect("the node has that level")
        };
        &row[1..=row[0] as usize]
    }

    pub(super) fn set(&mut self, node: u32, level: u8, targets: &[u32]) {
        let row = match level {
            0 => self.lowest.get_mut(node),
            _ => Arc::make_mut(
                self.upper
                    .get_mut(&(level, node))
                    .expect("the node has that level"),
            ),
        };
        row[0] = targets.len() as u32;
        row[1..=targets.len()].copy_from_slice(targets);
    }

    /// The nodes of each level from `top` down to 1.
    pub(super) fn descending(&self, top: u8) -> impl Iterator<Item = u32> {
        let ranks = (0..self.upper.rank(&(top + 1, 0))).rev();
        ranks.filter_map(|rank| Some(self.upper.nth(rank)?.0.1))
    }

    pub(super) fn upper_rows(&self) -> usize {
        self.upper.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.lowest.memory_bytes()
            + self.upper.memory_bytes()
            + self.upper.len() * (size_of::<[usize; 2]>() + (1 + self.degree) * size_of::<u32>())
    }
}
