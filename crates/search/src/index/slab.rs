//! Items with numbers that are reused. They lie in chunks, so that growth never moves more than one chunk.

use std::ops::{Index, IndexMut};

const CHUNK_ITEMS: usize = 1024;

/// A free number has the default item.
#[derive(Default)]
pub(super) struct Slab<T> {
    chunks: Vec<Vec<T>>,
    free: Vec<u32>,
    end: u32,
}

impl<T: Default> Slab<T> {
    pub(super) fn insert(&mut self, item: T) -> u32 {
        if let Some(id) = self.free.pop() {
            self[id] = item;
            return id;
        }
        match self.chunks.last_mut() {
            Some(chunk) if chunk.len() < CHUNK_ITEMS => chunk.push(item),
            _ => self.chunks.push(vec![item]),
        }
        self.end += 1;
        self.end - 1
    }

    pub(super) fn remove(&mut self, id: u32) -> T {
        self.free.push(id);
        std::mem::take(&mut self[id])
    }

    /// All numbers are less.
    pub(super) fn end(&self) -> u32 {
        self.end
    }

    /// Without the allocations of the items.
    pub(super) fn memory_bytes(&self) -> usize {
        let spare = (self.chunks.last()).map_or(0, |chunk| chunk.capacity() - chunk.len());
        (self.end as usize + spare) * size_of::<T>() + self.free.capacity() * size_of::<u32>()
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
