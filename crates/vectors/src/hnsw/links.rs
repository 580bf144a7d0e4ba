//! The directed links of each node on each of its levels.
//!
//! Some links of a node are marked as *diverse*: of any two of them, the farther target is known not to be closer to the nearer target than
//! to the node. Pruning need not compare those again. The marks are a cache: they change no result, and are not saved.

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::kernel;
use crate::rows::Rows;
use crate::tree::Map;

#[derive(Clone)]
pub(super) struct Links {
    /// The capacity on the upper levels.
    degree: usize,
    /// A row holds the number of links, their targets, and at its end one bit for each link, which is set if that is diverse.
    lowest: Rows<u32>,
    /// Such rows by level and node. Few nodes have any.
    upper: Map<(u8, u32), Arc<[u32]>>,
}

base::defrag_fields!(Links: lowest, upper);

/// The length of a row for so many links.
pub(super) fn row_words(capacity: usize) -> usize {
    1 + capacity + capacity.div_ceil(32)
}

impl Links {
    pub(super) fn new(degree: usize) -> Links {
        Links {
            degree,
            lowest: Rows::new(row_words(2 * degree)),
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
                .insert((level, node), vec![0; row_words(self.degree)].into());
        }
    }

    pub(super) fn remove_node(&mut self, node: u32, top: u8) {
        self.set(node, 0, &[]);
        for level in 1..=top {
            self.upper.remove(&(level, node));
        }
    }

    #[inline]
    pub(super) fn get(&self, node: u32, level: u8) -> &[u32] {
        let row = self.row(node, level);
        &row[1..=row[0] as usize]
    }

    /// The targets of the diverse links.
    pub(super) fn diverse(&self, node: u32, level: u8) -> Vec<u32> {
        let marks = &self.row(node, level)[1 + self.capacity(level)..];
        let targets = self.get(node, level).iter().enumerate();
        let marked = targets.filter(|(at, _)| marks[at / 32] >> (at % 32) & 1 == 1);
        marked.map(|(_, &target)| target).collect()
    }

    /// Begins to load the links of the lowest level into the cache.
    #[inline]
    pub(super) fn prefetch(&self, node: u32) {
        kernel::prefetch(self.lowest.get(node));
    }

    /// Replaces the links. None is marked as diverse.
    pub(super) fn set(&mut self, node: u32, level: u8, targets: &[u32]) {
        self.set_marked(node, level, targets, |_| false);
    }

    /// Replaces the links, and marks those at the positions for which `is_diverse` is true.
    pub(super) fn set_marked(
        &mut self,
        node: u32,
        level: u8,
        targets: &[u32],
        is_diverse: impl Fn(usize) -> bool,
    ) {
        let end = 1 + self.capacity(level);
        let (row, marks) = self.row_mut(node, level).split_at_mut(end);
        row[0] = targets.len() as u32;
        row[1..=targets.len()].copy_from_slice(targets);
        marks.fill(0);
        for at in 0..targets.len() {
            marks[at / 32] |= u32::from(is_diverse(at)) << (at % 32);
        }
    }

    /// Appends a link, which must fit.
    pub(super) fn push(&mut self, node: u32, level: u8, target: u32) {
        let end = 1 + self.capacity(level);
        let row = &mut self.row_mut(node, level)[..end];
        row[0] += 1;
        row[row[0] as usize] = target;
    }

    #[inline]
    fn row(&self, node: u32, level: u8) -> &[u32] {
        if level == 0 {
            return self.lowest.get(node);
        }
        let row = self.upper.get(&(level, node));
        row.expect("the node has that level")
    }

    fn row_mut(&mut self, node: u32, level: u8) -> &mut [u32] {
        if level == 0 {
            return self.lowest.get_mut(node);
        }
        let row = self.upper.get_mut(&(level, node));
        Arc::make_mut(row.expect("the node has that level"))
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
            + self.upper.len()
                * (size_of::<[usize; 2]>() + row_words(self.degree) * size_of::<u32>())
    }
}
