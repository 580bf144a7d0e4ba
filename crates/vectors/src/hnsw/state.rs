//! The exact state of a graph in which every live vector is linked and owned by its id. Numbers are varints.
//!
//! | record | fields |
//! | --- | --- |
//! | header | the RNG; the entry; the phase of the sweep, with its two nodes if it repairs |
//! | a free id | [`FREE`] |
//! | a twin | [`TWIN`]; its node |
//! | a node | [`CONDEMNED`], or [`NODE`] with flags; its level; its successor in the ring; for each level, the number of links and their targets |
//!
//! The reader derives all other fields. Its input is untrusted, so it checks each invariant that later calls rely on.

use base::{Rng, varint};

use super::linking::LEVEL_MAX;
use super::sweep::Sweep;
use super::{Hnsw, Role, Slot};
use crate::Probe;
use crate::store::Store;

const FREE: u8 = 0;
const TWIN: u8 = 1;
const CONDEMNED: u8 = 2;
const NODE: u8 = 4;
/// The node has an owner.
const OWNED: u8 = 1;
/// The node is found by its content.
const LISTED: u8 = 2;

/// What an id holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Nothing.
    Free,
    /// A removed vector that is still in the graph.
    Removed,
    /// A vector that queries find.
    Live,
}

fn take<T: TryFrom<u64>>(bytes: &mut &[u8]) -> Option<T> {
    T::try_from(varint::take(bytes).ok()?).ok()
}

fn put_all(out: &mut Vec<u8>, numbers: &[u32]) {
    for &number in numbers {
        varint::put(out, number.into());
    }
}

impl Hnsw {
    pub(crate) fn usage(&self, store: &Store, id: u32) -> Usage {
        match store.owner(id) {
            Some(_) => Usage::Live,
            None if self.slot(id).role == Role::Outside => Usage::Free,
            None => Usage::Removed,
        }
    }

    pub(crate) fn write_header(&self, out: &mut Vec<u8>) {
        varint::put(out, self.rng.state());
        put_all(out, &[self.entry.unwrap_or(0)]);
        match self.sweep {
            None => out.push(0),
            Some(Sweep::Condemn) => out.push(1),
            Some(Sweep::Repair { next, first }) => put_all(out, &[2, next, first]),
            Some(Sweep::Release) => out.push(3),
        }
    }

    pub(crate) fn read_header(&mut self, bytes: &mut &[u8]) -> Option<()> {
        self.rng = Rng::new(take(bytes)?);
        self.entry = Some(take(bytes)?);
        self.sweep = match take::<u8>(bytes)? {
            0 => None,
            1 => Some(Sweep::Condemn),
            2 => Some(Sweep::Repair {
                next: take(bytes)?,
                first: take(bytes)?,
            }),
            3 => Some(Sweep::Release),
            _ => return None,
        };
        Some(())
    }

    pub(crate) fn write_id(&self, store: &Store, id: u32, out: &mut Vec<u8>) {
        let slot = self.slot(id);
        let kind = match slot.role {
            Role::Outside => return out.push(FREE),
            Role::TwinOf(node) => return put_all(out, &[TWIN.into(), node]),
            Role::Condemned => CONDEMNED,
            Role::Node => {
                let is_listed = self.by_content.get(&self.hash(store, id)) == Some(&id);
                NODE + OWNED * u8::from(store.owner(id).is_some()) + LISTED * u8::from(is_listed)
            }
        };
        // No walk reaches such a node, and the ids that it names may be in new use.
        let is_cut_off = kind == CONDEMNED && self.is_releasing();
        let next = if is_cut_off { id } else { slot.next };
        put_all(out, &[kind.into(), slot.level.into(), next]);
        for level in 0..=slot.level {
            let targets = if is_cut_off {
                &[]
            } else {
                self.links.get(id, level)
            };
            put_all(out, &[targets.len() as u32]);
            put_all(out, targets);
        }
    }

    pub(crate) fn read_id<'b>(
        &mut self,
        store: &mut Store,
        bytes: &mut &'b [u8],
        vector: impl FnOnce(Usage, &mut &'b [u8]) -> Option<Probe>,
    ) -> Option<()> {
        let (id, kind) = (store.len() as u32, take::<u8>(bytes)?);
        let (role, usage) = match kind {
            FREE => (Role::Outside, Usage::Free),
            TWIN => (Role::TwinOf(take(bytes)?), Usage::Live),
            CONDEMNED => (Role::Condemned, Usage::Removed),
            NODE..8 if kind & OWNED == 0 => (Role::Node, Usage::Removed),
            NODE..8 => (Role::Node, Usage::Live),
            _ => return None,
        };
        let mut slot = Slot {
            role,
            ..Slot::default()
        };
        if kind >= CONDEMNED {
            slot.level = take(bytes).filter(|&it| it <= LEVEL_MAX)?;
            slot.next = take(bytes)?;
            self.links.add_node(id, slot.level);
            for level in 0..=slot.level {
                let count = take(bytes).filter(|&it| it <= self.links.capacity(level))?;
                let targets: Option<Vec<u32>> = (0..count).map(|_| take(bytes)).collect();
                self.links.set(id, level, &targets?);
            }
        }
        store.append(&vector(usage, bytes)?.0, usage);
        self.slots.extend_to(id);
        *self.slot_mut(id) = slot;
        let is_listed = role == Role::Node && kind & LISTED != 0;
        (!is_listed || self.by_content.insert(self.hash(store, id), id)).then_some(())
    }

    pub(crate) fn finish_reading(&mut self, store: &Store) -> Option<()> {
        let ids = 0..store.len() as u32;
        let is_node = |graph: &Hnsw, id: u32| ids.contains(&id) && graph.is_node(id);
        for id in ids.clone() {
            match self.slot(id).role {
                Role::Outside => {}
                Role::Node => self.nodes += 1,
                Role::Condemned => _ = self.condemned.insert(id),
                Role::TwinOf(node) => {
                    (is_node(self, node) && store.holds(node, store.vector(id))).then_some(())?;
                    self.slot_mut(node).twins += 1;
                    self.twins.insert((node, id));
                }
            }
        }
        (self.sweep.is_some() != self.condemned.is_empty()).then_some(())?;
        let (first, unrepaired) = match self.sweep {
            Some(Sweep::Repair { next, first }) => (first, Some(next)),
            Some(Sweep::Condemn) => (self.entry?, self.entry),
            None | Some(Sweep::Release) => (self.entry?, None),
        };
        let starts = [Some(first), self.entry, unrepaired];
        starts
            .iter()
            .flatten()
            .all(|&id| is_node(self, id))
            .then_some(())?;
        let (mut node, mut is_repaired) = (first, true);
        for left in (0..self.nodes).rev() {
            let Slot {
                next, level, twins, ..
            } = *self.slot(node);
            is_repaired &= Some(node) != unrepaired;
            let is_valid = is_node(self, next)
                && (next == first) == (left == 0)
                && level <= self.top_level()
                && self.has_valid_links(node, !is_repaired);
            is_valid.then_some(())?;
            if twins == 0 && store.owner(node).is_none() {
                self.vacant.insert(node);
            }
            self.join_ring(node, next);
            node = next;
        }
        let is_valid =
            |&id: &u32| self.has_valid_links(id, true) && self.routes(self.slot(id).next, 0, true);
        self.condemned.iter().all(is_valid).then_some(())
    }

    fn has_valid_links(&self, node: u32, allows_condemned: bool) -> bool {
        (0..=self.slot(node).level).all(|level| {
            let mut targets = self.links.get(node, level).iter();
            targets.all(|&it| it != node && self.routes(it, level, allows_condemned))
        })
    }

    /// Whether a walk of that level may visit an id.
    fn routes(&self, id: u32, level: u8, allows_condemned: bool) -> bool {
        (id as usize) < self.slots.len()
            && self.slot(id).level >= level
            && (self.is_node(id) || allows_condemned && self.slot(id).role == Role::Condemned)
    }
}
