//! The quick repair of a graph: each link to a condemned node is redirected to one of that node's neighbours. The other links stay.
//!
//! Most links have their reverse. So the neighbours of a node are linked with each other when it is condemned, while their vectors share
//! the cache. Each of them gains a link in both directions. The sweep's round then finds the few links that remain.

use super::Hnsw;
use super::walk::Neighbour;
use crate::store::Store;

/// The most partners that a neighbour is compared with, so that the cost is linear in the links.
const PARTNERS: usize = 32;
/// The most replacements that are compared for a remaining link.
const REPLACEMENTS: usize = 6;
/// The most candidates that are looked up among a node's links. Those that it has already cost no distance, so nothing else bounds that work.
const EXAMINED: usize = 4 * PARTNERS;

impl Hnsw {
    /// Links each neighbour of a condemned node with the nearest other one, on one level. Returns the distances computed.
    pub(super) fn bypass(&mut self, store: &Store, condemned: u32, level: u8) -> usize {
        let targets = self.links.get(condemned, level).iter().copied();
        let neighbours = Vec::from_iter(targets.filter(|&it| self.is_occupied(store, it)));
        let (mut single, mut spent) = (neighbours.clone(), 0);
        while let Some(node) = single.pop() {
            let partners = self.new_targets(node, level, &neighbours).take(PARTNERS);
            if let Some(partner) = nearest(store, node, partners, &mut spent) {
                single.retain(|&it| it != partner);
                self.redirect(node, level, condemned, partner);
                self.redirect(partner, level, condemned, node);
            }
        }
        spent
    }

    /// Redirects or drops the links of a node to condemned ones, on one level. Returns the distances computed.
    pub(super) fn redirect_all(&mut self, store: &Store, node: u32, level: u8) -> usize {
        let targets = self.links.get(node, level);
        let lost = Vec::from_iter(targets.iter().copied().filter(|&it| !self.is_node(it)));
        if 2 * lost.len() > targets.len() {
            return self.repair(store, node, level);
        }
        let mut spent = 0;
        for condemned in lost {
            let beyond = self.new_targets(node, level, self.links.get(condemned, level));
            let beyond = beyond.filter(|&it| self.is_node(it)).take(REPLACEMENTS);
            match nearest(store, node, beyond, &mut spent) {
                Some(target) => self.redirect(node, level, condemned, target),
                None => self.links.remove(node, level, condemned),
            }
        }
        spent
    }

    /// Whether an id is a node that is not vacant.
    fn is_occupied(&self, store: &Store, id: u32) -> bool {
        self.is_node(id) && (store.owner(id).is_some() || self.slot(id).twins > 0)
    }

    /// Those of the first candidates that a node could gain a link to.
    fn new_targets(&self, node: u32, level: u8, candidates: &[u32]) -> impl Iterator<Item = u32> {
        let targets = self.links.get(node, level);
        (candidates.iter().copied().take(EXAMINED))
            .filter(move |it| *it != node && !targets.contains(it))
    }

    /// Removes the link to `old`, if there is one. Then adds one to `new`, if it is absent and fits.
    fn redirect(&mut self, node: u32, level: u8, old: u32, new: u32) {
        self.links.remove(node, level, old);
        let targets = self.links.get(node, level);
        if targets.len() < self.links.capacity(level) && !targets.contains(&new) {
            self.links.push(node, level, new);
        }
    }
}

/// A search that finds no candidate counts as one distance.
fn nearest(
    store: &Store,
    node: u32,
    candidates: impl Iterator<Item = u32>,
    spent: &mut usize,
) -> Option<u32> {
    let distances = store.distances(store.vector(node), candidates);
    let neighbours = distances.map(|(node, distance)| Neighbour { distance, node });
    let nearest = neighbours.inspect(|_| *spent += 1).min();
    *spent += usize::from(nearest.is_none());
    Some(nearest?.node)
}

#[cfg(test)]
mod tests {
    use crate::{Link, Linked, Quantization, Repair, Shape};

    #[test]
    fn a_repair_among_nodes_that_all_link_to_each_other_is_charged() {
        let mut linked = Linked::new(Shape {
            dimensions: 2,
            quantization: Quantization::None,
            links: 4,
        });
        for id in 0..9_u32 {
            let (vector, _) = Quantization::None.encode(&[1.0, id as f32]).unwrap();
            let links = (0..id).flat_map(|other| {
                [false, true].map(|is_incoming| Link {
                    other,
                    level: 0,
                    is_incoming,
                })
            });
            linked.adopt(&vector, 0, &Vec::from_iter(links));
        }
        linked.remove(8);
        // Each of the others finds no partner, is visited by the round, and finds no replacement.
        assert!(linked.repair(Repair::Quick) >= 3 * 8);
        assert_eq!(linked.removed(), 0);
        assert!((0..8).all(|id| linked.neighbours(id)[0].len() == 7));
    }
}
