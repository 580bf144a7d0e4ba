//! A persistent table with rows of one width. Clones share its chunks, and a change copies one chunk and the pointers above it.

use std::sync::Arc;

use base::defrag::{Defrag, Walk};

/// The most that a chunk of several rows takes.
const CHUNK_BYTES: usize = 60 << 10;
/// The most rows in a chunk. An insertion into a graph changes dozens of scattered rows.
const CHUNK_ROWS: usize = 64;
/// The chunks in a group.
const GROUP_CHUNKS: usize = 128;

type Group<T> = Arc<[Arc<[T]>]>;

/// Rows of `T` by their number.
#[derive(Clone)]
pub struct Rows<T> {
    /// The first chunk grows by doubling. The others are allocated at their full size.
    groups: Arc<[Group<T>]>,
    width: usize,
    /// The binary logarithm of the rows in a chunk.
    shift: u32,
    len: usize,
}

impl<T: Clone + Default> Rows<T> {
    /// A table without rows.
    pub fn new(width: usize) -> Rows<T> {
        let rows = CHUNK_BYTES / size_of::<T>() / width.max(1);
        Rows {
            groups: Arc::default(),
            width,
            shift: rows.clamp(1, CHUNK_ROWS).ilog2(),
            len: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Appends rows of default values until that row exists.
    pub fn extend_to(&mut self, row: u32) {
        while self.len <= row as usize {
            if self.len == self.capacity() {
                self.grow();
            }
            self.len += 1;
        }
    }

    /// Removes the last row, which must exist, and frees its chunk if that is empty then.
    pub(crate) fn pop(&mut self) {
        self.len -= 1;
        match self.locate(self.len as u32) {
            (group, 0, 0) => self.groups = self.groups[..group].into(),
            (group, chunk, 0) => {
                let group = &mut Arc::make_mut(&mut self.groups)[group];
                *group = group[..chunk].into();
            }
            _ => self.get_mut(self.len as u32).fill(T::default()),
        }
    }

    /// The rows that are allocated.
    fn capacity(&self) -> usize {
        match self.len {
            0 => 0,
            len if len < 1 << self.shift => len.next_power_of_two(),
            len => len.next_multiple_of(1 << self.shift),
        }
    }

    fn grow(&mut self) {
        let (group, chunk, _) = self.locate(self.len as u32);
        if group == self.groups.len() {
            let groups = self.groups.iter().cloned();
            self.groups = groups.chain([Arc::default()]).collect();
        }
        let group = &mut Arc::make_mut(&mut self.groups)[group];
        let rows = (2 * self.len).clamp(1, 1 << self.shift);
        let mut elements = group.get(chunk).map_or(Vec::new(), |it| it.to_vec());
        elements.resize(rows * self.width, T::default());
        let before = group[..chunk].iter().cloned();
        *group = before.chain([elements.into()]).collect();
    }

    /// A row, which must exist.
    #[inline(always)]
    pub fn get(&self, row: u32) -> &[T] {
        let (group, chunk, start) = self.locate(row);
        &self.groups[group][chunk][start..start + self.width]
    }

    /// The same for a change.
    pub fn get_mut(&mut self, row: u32) -> &mut [T] {
        let (group, chunk, start) = self.locate(row);
        let group = Arc::make_mut(&mut Arc::make_mut(&mut self.groups)[group]);
        &mut Arc::make_mut(&mut group[chunk])[start..start + self.width]
    }

    #[inline(always)]
    fn locate(&self, row: u32) -> (usize, usize, usize) {
        let (chunk, within) = (row as usize >> self.shift, row & ((1 << self.shift) - 1));
        (
            chunk / GROUP_CHUNKS,
            chunk % GROUP_CHUNKS,
            within as usize * self.width,
        )
    }

    pub(crate) fn clear(&mut self) {
        *self = Rows::new(self.width);
    }

    /// The memory that it takes, without what its elements own.
    pub fn memory_bytes(&self) -> usize {
        // Each chunk and group has a wide pointer and two reference counts.
        let allocations = self.len.div_ceil(1 << self.shift) + self.groups.len();
        self.capacity() * self.width * size_of::<T>() + allocations * 32
    }
}

impl<T: Clone + Defrag> Defrag for Rows<T> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        self.groups.defrag(walk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_after_a_clone_copies_one_chunk() {
        let mut rows = Rows::new(3);
        for row in 0..20_000 {
            rows.extend_to(row);
            rows.get_mut(row).fill(row);
        }
        let shared = rows.clone();
        rows.get_mut(9000)[1] = 7;
        assert_eq!(rows.get(9000), [9000, 7, 9000]);
        assert!((0..20_000).all(|row| shared.get(row) == [row; 3]));
        let copied = (0..20_000).filter(|&row| !std::ptr::eq(rows.get(row), shared.get(row)));
        assert_eq!(copied.count(), CHUNK_ROWS);
    }

    #[test]
    fn popped_rows_are_freed_and_come_back_empty() {
        let mut rows = Rows::new(3);
        for len in [9000, 8192, 8191, 65, 64, 3, 0] {
            for row in rows.len() as u32..9001 {
                rows.extend_to(row);
                assert_eq!(rows.get(row), [0; 3]);
                rows.get_mut(row).fill(row);
            }
            (len..9001).for_each(|_| rows.pop());
            assert!((0..len).all(|row| rows.get(row) == [row; 3]));
            let chunks: usize = rows.groups.iter().map(|it| it.len()).sum();
            assert_eq!(chunks, rows.len().div_ceil(CHUNK_ROWS));
        }
    }
}
