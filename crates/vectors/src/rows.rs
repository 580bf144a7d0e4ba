//! A table with rows of one width that grows in chunks, so that growth copies at most one chunk.

/// The most that a chunk of several rows takes.
const CHUNK_BYTES: usize = 64 << 10;

pub(crate) struct Rows<T> {
    /// The first grows by doubling. The others are allocated at their full size.
    chunks: Vec<Vec<T>>,
    width: usize,
    /// The binary logarithm of the rows in a chunk.
    shift: u32,
    len: usize,
}

impl<T: Clone + Default> Rows<T> {
    pub(crate) fn new(width: usize) -> Rows<T> {
        let rows = CHUNK_BYTES / size_of::<T>() / width.max(1);
        Rows {
            chunks: Vec::new(),
            width,
            shift: rows.max(1).ilog2(),
            len: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Appends rows of default values until that row exists.
    pub(crate) fn extend_to(&mut self, row: u32) {
        while self.len <= row as usize {
            let index = self.len >> self.shift;
            if index == self.chunks.len() {
                self.chunks.push(Vec::new());
            }
            self.len += 1;
            let rows = self.len.next_power_of_two().min(1 << self.shift);
            let chunk = &mut self.chunks[index];
            chunk.reserve_exact(rows * self.width - chunk.len());
            chunk.resize(chunk.len() + self.width, T::default());
        }
    }

    pub(crate) fn get(&self, row: u32) -> &[T] {
        let (chunk, start) = self.locate(row);
        &self.chunks[chunk][start..start + self.width]
    }

    pub(crate) fn get_mut(&mut self, row: u32) -> &mut [T] {
        let (chunk, start) = self.locate(row);
        &mut self.chunks[chunk][start..start + self.width]
    }

    fn locate(&self, row: u32) -> (usize, usize) {
        let row = row as usize;
        (
            row >> self.shift,
            (row & ((1 << self.shift) - 1)) * self.width,
        )
    }

    pub(crate) fn clear(&mut self) {
        *self = Rows::new(self.width);
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let elements = self.chunks.first().map_or(0, Vec::capacity) * self.chunks.len();
        elements * size_of::<T>() + self.chunks.capacity() * size_of::<Vec<T>>()
    }
}
