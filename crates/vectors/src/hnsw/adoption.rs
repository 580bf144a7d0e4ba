//! Links that pass between this graph and others without a computed distance.
//!
//! Other graphs know neither twins nor vacant nodes. The live vector with the lowest id *represents* a node there.

use super::linking::LEVEL_MAX;
use super::{Hnsw, Role};
use crate::store::Store;

/// A link between a new vector and a present one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The id of the present one.
    pub other: u32,
    /// Its level.
    pub level: u8,
    /// Whether it leads to the new one.
    pub is_incoming: bool,
}

/// A live vector, and its links with those before it. They name those by their position among the live vectors.
pub struct Adoption {
    /// Its id in the source.
    pub id: u32,
    /// Its highest level.
    pub level: u8,
    /// Its links.
    pub links: Vec<Link>,
}

impl Hnsw {
    /// Adds a live vector as a node or a twin. The links of a twin go to its node. The graph is valid whatever they are.
    pub(crate) fn adopt(&mut self, store: &Store, id: u32, level: u8, links: &[Link]) {
        if self.join_equal(store, id).is_none() {
            let level = level.min(LEVEL_MAX);
            let is_first = |link: &&Link| link.level == 0 && !link.is_incoming;
            let near = links
                .iter()
                .find(is_first)
                .and_then(|it| self.node_of(it.other));
            self.add_node(id, level);
            if let Some(previous) = near.or(self.entry) {
                self.join_ring(id, self.slot(previous).next);
                self.join_ring(previous, id);
            }
            if self.entry.is_none() || level > self.top_level() {
                self.entry = Some(id);
            }
        }
        let node = self.node_of(id).expect("it was added");
        for link in links {
            let (from, to) = match self.node_of(link.other) {
                Some(other) if link.is_incoming => (other, node),
                Some(other) => (node, other),
                None => continue,
            };
            if from != to && link.level <= self.slot(from).level.min(self.slot(to).level) {
                let targets = self.links.get(from, link.level);
                if targets.len() < self.links.capacity(link.level) && !targets.contains(&to) {
                    self.links.push(from, link.level, to);
                }
            }
        }
    }

    /// The node that any id is or is a twin of.
    fn node_of(&self, id: u32) -> Option<u32> {
        match ((id as usize) < self.slots.len()).then(|| self.slot(id).role)? {
            Role::Node => Some(id),
            Role::TwinOf(node) => Some(node),
            Role::Outside | Role::Condemned => None,
        }
    }

    fn representative(&self, store: &Store, node: u32) -> Option<u32> {
        self.owners(store, node).take(2).flatten().min()
    }

    /// The representatives that the node of a live vector links to, by level.
    pub(crate) fn neighbours(&self, store: &Store, id: u32) -> Vec<Vec<u32>> {
        let node = self.node_of(id).expect("a live vector is in the graph");
        let of_level = |level| {
            let targets = self.links.get(node, level).iter();
            Vec::from_iter(targets.filter_map(|&it| self.representative(store, it)))
        };
        (0..=self.slot(node).level).map(of_level).collect()
    }

    /// Each live vector with its neighbours. One that represents no node has only an empty lowest level.
    fn live(&self, store: &Store) -> impl Iterator<Item = (u32, Vec<Vec<u32>>)> {
        let ids = (0..store.len() as u32).filter(|&id| store.owner(id).is_some());
        ids.map(|id| {
            match self
                .node_of(id)
                .and_then(|it| self.representative(store, it))
                == Some(id)
            {
                true => (id, self.neighbours(store, id)),
                false => (id, vec![Vec::new()]),
            }
        })
    }

    pub(crate) fn adoptions(&self, store: &Store) -> Vec<Adoption> {
        let (mut all, mut positions) = (Vec::new(), vec![0; store.len()]);
        for id in (0..store.len() as u32).filter(|&id| store.owner(id).is_some()) {
            positions[id as usize] = all.len() as u32;
            all.push(Adoption {
                id,
                level: 0,
                links: Vec::new(),
            });
        }
        for (from, (_, levels)) in (0..).zip(self.live(store)) {
            all[from as usize].level = levels.len() as u8 - 1;
            for (level, targets) in (0..).zip(levels) {
                for to in targets.into_iter().map(|it| positions[it as usize]) {
                    all[to.max(from) as usize].links.push(Link {
                        other: to.min(from),
                        level,
                        is_incoming: to > from,
                    });
                }
            }
        }
        all
    }

    /// The ring and a chain through each node's twins connect the result. A node gets up to twice its capacity of other links.
    pub(crate) fn reciprocal_links(&self, store: &Store) -> Vec<Vec<Vec<u32>>> {
        let mut all = vec![Vec::new(); store.len()];
        for (id, levels) in self.live(store) {
            all[id as usize] = vec![Vec::new(); levels.len()];
        }
        let mut join = |a: u32, b: u32, level: usize| {
            let most = 2 * self.links.capacity(level as u8);
            let [of_a, of_b]: [&Vec<u32>; 2] = [a, b].map(|it| &all[it as usize][level]);
            if of_a.len().max(of_b.len()) < most && !of_a.contains(&b) {
                all[a as usize][level].push(b);
                all[b as usize][level].push(a);
            }
        };
        let mut previous = None;
        let ring = std::iter::successors(self.entry, |&node| Some(self.slot(node).next));
        for node in ring.take(self.nodes) {
            let mut equal = Vec::from_iter(self.owners(store, node).flatten());
            equal.sort_unstable();
            equal.windows(2).for_each(|pair| join(pair[0], pair[1], 0));
            if let Some(&first) = equal.first()
                && let Some(previous) = previous.replace(first)
            {
                join(previous, first, 0);
            }
        }
        for (id, levels) in self.live(store) {
            for (level, targets) in levels.into_iter().enumerate() {
                targets.into_iter().for_each(|to| join(id, to, level));
            }
        }
        all
    }
}
