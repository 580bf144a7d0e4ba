//! The documents that have a term in one field. Those that are no longer live stay until a [sweep](super::sweep).
//!
//! A long list also knows how often each has it, so that a common word is scored without reading the documents' terms.

use roaring::RoaringBitmap;

use super::DocumentId;

/// The most documents in [`Postings::Few`]. A bitmap takes an allocation for each 65,536 numbers, which only longer lists repay.
const FEW_MAX: usize = 128;

/// In ascending order.
pub(super) enum Postings {
    One(DocumentId),
    Few(Vec<DocumentId>),
    Many(Box<LongList>),
}

#[derive(Default)]
pub(super) struct LongList {
    pub(super) ids: RoaringBitmap,
    /// For each bit, the documents whose number of occurrences after the first has it set. Most documents are in none.
    pub(super) repeat_bits: Vec<RoaringBitmap>,
}

/// New documents mostly have the highest number, which needs no search.
fn insert(ids: &mut RoaringBitmap, id: DocumentId) {
    if ids.try_push(id).is_err() {
        ids.insert(id);
    }
}

impl LongList {
    fn insert(&mut self, id: DocumentId, repeats: u32) {
        insert(&mut self.ids, id);
        let width = repeats.bit_width() as usize;
        if let Some(more @ 1..) = width.checked_sub(self.repeat_bits.len()) {
            self.repeat_bits.reserve_exact(more);
            self.repeat_bits.resize_with(width, RoaringBitmap::new);
        }
        for bit in (0..width).filter(|bit| repeats >> bit & 1 == 1) {
            insert(&mut self.repeat_bits[bit], id);
        }
    }
}

impl Postings {
    pub(super) fn len(&self) -> u64 {
        match self {
            Postings::One(_) => 1,
            Postings::Few(ids) => ids.len() as u64,
            Postings::Many(list) => list.ids.len(),
        }
    }

    pub(super) fn contains(&self, id: DocumentId) -> bool {
        match self {
            Postings::One(only) => *only == id,
            Postings::Few(ids) => ids.last() >= Some(&id) && ids.binary_search(&id).is_ok(),
            Postings::Many(list) => list.ids.max() >= Some(id) && list.ids.contains(id),
        }
    }

    /// `repeats` returns the occurrences after the first, in the new document or one of the list.
    pub(super) fn insert(&mut self, id: DocumentId, repeats: impl Fn(DocumentId) -> u32) {
        match self {
            Postings::One(only) => *self = Postings::Few(vec![id.min(*only), id.max(*only)]),
            Postings::Few(ids) if ids.len() < FEW_MAX => match ids.last() < Some(&id) {
                true => ids.push(id),
                false => ids.insert(ids.partition_point(|other| *other < id), id),
            },
            Postings::Few(ids) => {
                let mut list = LongList::default();
                (ids.iter().chain([&id])).for_each(|id| list.insert(*id, repeats(*id)));
                // A clone has no spare capacity.
                list.ids = list.ids.clone();
                list.repeat_bits = list.repeat_bits.clone();
                *self = Postings::Many(Box::new(list));
            }
            Postings::Many(list) => list.insert(id, repeats(id)),
        }
    }

    /// Returns whether it was the last one.
    pub(super) fn remove(&mut self, id: DocumentId) -> bool {
        match self {
            Postings::One(_) => true,
            Postings::Few(ids) => {
                ids.retain(|other| *other != id);
                self.shrink()
            }
            Postings::Many(list) => {
                for ids in list.repeat_bits.iter_mut().chain([&mut list.ids]) {
                    ids.remove(id);
                }
                self.shrink()
            }
        }
    }

    /// Removes the documents that are swept, and possibly others that are not `live`. Returns whether none is left.
    pub(super) fn sweep(
        &mut self,
        is_swept: impl Fn(DocumentId) -> bool,
        live: &RoaringBitmap,
    ) -> bool {
        match self {
            Postings::One(id) => return is_swept(*id),
            Postings::Few(ids) => ids.retain(|id| !is_swept(*id)),
            Postings::Many(list) => {
                for ids in list.repeat_bits.iter_mut().chain([&mut list.ids]) {
                    *ids &= live;
                }
            }
        }
        self.shrink()
    }

    /// Takes a smaller form after a removal. Returns whether it is empty.
    fn shrink(&mut self) -> bool {
        if let Postings::Many(list) = self
            && list.ids.len() <= FEW_MAX as u64 / 2
        {
            *self = Postings::Few(list.ids.iter().collect());
        }
        if let Postings::Few(ids) = self
            && let [only] = ids[..]
        {
            *self = Postings::One(only);
        }
        self.len() == 0
    }
}
