//! Items with numbers that are reused, the lowest first. They lie in chunks, so that growth never moves more than one chunk, and
//! an empty chunk takes no memory.

use std::ops::{Index, IndexMut};

use roaring::RoaringBitmap;

const CHUNK_ITEMS: usize = 1024;

/// Only the numbers in use may be looked up.
#[derive(Default)]
pub(super) struct Slab<T> {
    chunks: Vec<Vec<T>>,
    free: RoaringBitmap,
    end: u32,
    /// Of all chunks together.
    capacity: usize,
}

impl<T: Default> Slab<T> {
    pub(super) fn insert(&mut self, item: T) -> u32 {
        let id = self.free.min().unwrap_or(self.end);
        self.free.remove(id);
        self.end = self.end.max(id + 1);
        (self.chunks).resize_with((self.end as usize).div_ceil(CHUNK_ITEMS), Vec::new);
        let chunk = &mut self.chunks[id as usize / CHUNK_ITEMS];
        match chunk.get_mut(id as usize % CHUNK_ITEMS) {
            Some(place) => *place = item,
            // All lower numbers are in use.
            None => {
                self.capacity -= chunk.capacity();
                chunk.push(item);
                self.capacity += chunk.capacity();
            }
        }
        id
    }

    pub(super) fn remove(&mut self, id: u32) -> T {
        let item = std::mem::take(&mut self[id]);
        self.free.insert(id);
        let chunk = &mut self.chunks[id as usize / CHUNK_ITEMS];
        let first = id - id % CHUNK_ITEMS as u32;
        if self.free.contains_range(first..first + chunk.len() as u32) {
            self.capacity -= std::mem::take(chunk).capacity();
        }
        item
    }

    /// The item with that number. An unused number has none, or the default.
    pub(super) fn get_mut(&mut self, id: u32) -> Option<&mut T> {
        (self.chunks.get_mut(id as usize / CHUNK_ITEMS)?).get_mut(id as usize % CHUNK_ITEMS)
    }

    /// All numbers are less.
    pub(super) fn end(&self) -> u32 {
        self.end
    }

    /// Without the allocations of the items.
    pub(super) fn memory_bytes(&self) -> usize {
        self.capacity * size_of::<T>() + self.end as usize / 8
    }
}

impl<T> Index<u32> for Slab<T> {
    type Output = T;

    fn index(&self, id: u32) -> &T {
        &self.chunks[id as usize / CHUNK_ITEMS][id as usize % CHUNK_ITEMS]
    }
}

impl<T> IndexMut<u32> for Slab<T> {
    fn index_mut(&mut self, id: u32) -> &mut T {
        &mut self.chunks[id as usize / CHUNK_ITEMS][id as usize % CHUNK_ITEMS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_chunks_are_freed_and_filled_again() {
        let mut slab = Slab::<u64>::default();
        assert!((0..5000).all(|id| slab.insert(id.into()) == id));
        let (full, removed) = (slab.memory_bytes(), (0..5000).filter(|id| *id != 1500));
        assert!(removed.clone().all(|id| slab.remove(id) == u64::from(id)));
        assert!(slab.memory_bytes() < full / 4);
        assert!(removed.into_iter().all(|id| slab.insert(id.into()) == id));
        assert!((0..5000).all(|id| slab[id] == u64::from(id)));
        assert_eq!(slab.memory_bytes(), full);
    }
}
