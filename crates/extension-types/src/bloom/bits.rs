//! A bit array in copy-on-write pages. Setting a bit in a clone copies one page and the pointers of one group, 4 KiB each.

use std::sync::Arc;

/// With its reference counts, a page takes 4 KiB. Pages are the records of snapshots, so this is part of the format.
pub(super) const PAGE_BYTES: usize = 4080;
const GROUP_PAGES: usize = 256;

type Page = Arc<[u8]>;

/// Only the last page and the last group may be short. Indexes must be in range.
#[derive(Clone, Default)]
pub(super) struct Bits {
    groups: Vec<Arc<Vec<Page>>>,
    len_bytes: usize,
}

impl Bits {
    /// Writes every page, so that the node's memory checks see the whole size at once.
    pub(super) fn zeroed(len_bytes: usize) -> Bits {
        let mut bits = Bits::default();
        while bits.len_bytes < len_bytes {
            bits.push_page(&[0; PAGE_BYTES][..PAGE_BYTES.min(len_bytes - bits.len_bytes)]);
        }
        bits
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    pub(super) fn push_page(&mut self, page: &[u8]) {
        match self.groups.last_mut() {
            Some(group) if group.len() < GROUP_PAGES => Arc::make_mut(group).push(page.into()),
            _ => self.groups.push(Arc::new(vec![page.into()])),
        }
        self.len_bytes += page.len();
    }

    pub(super) fn page(&self, index: usize) -> Option<&[u8]> {
        Some(
            self.groups
                .get(index / GROUP_PAGES)?
                .get(index % GROUP_PAGES)?,
        )
    }

    /// The bytes from an offset to the end of its page.
    fn tail(&self, offset: usize) -> &[u8] {
        &self
            .page(offset / PAGE_BYTES)
            .expect("the offset is in range")[offset % PAGE_BYTES..]
    }

    fn tail_mut(&mut self, offset: usize) -> &mut [u8] {
        let index = offset / PAGE_BYTES;
        let group = Arc::make_mut(&mut self.groups[index / GROUP_PAGES]);
        &mut Arc::make_mut(&mut group[index % GROUP_PAGES])[offset % PAGE_BYTES..]
    }

    pub(super) fn get(&self, bit: u64) -> bool {
        self.tail((bit / 8) as usize)[0] & 1 << (bit % 8) != 0
    }

    pub(super) fn set(&mut self, bit: u64) {
        if !self.get(bit) {
            self.tail_mut((bit / 8) as usize)[0] |= 1 << (bit % 8);
        }
    }

    /// Copies up to `most` bytes.
    pub(super) fn read(&self, offset: usize, most: usize) -> Vec<u8> {
        let len = most.min(self.len_bytes - offset);
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let tail = self.tail(offset + bytes.len());
            bytes.extend_from_slice(&tail[..tail.len().min(len - bytes.len())]);
        }
        bytes
    }

    pub(super) fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let tail = self.tail_mut(offset);
            let len = tail.len().min(bytes.len());
            tail[..len].copy_from_slice(&bytes[..len]);
            (offset, bytes) = (offset + len, &bytes[len..]);
        }
    }

    /// The bytes of the pages and pointers that it does not share with a clone.
    #[cfg(test)]
    pub(super) fn unshared_bytes(&self) -> usize {
        let groups = self.groups.iter().filter(|it| Arc::strong_count(it) == 1);
        let of_page =
            |it: &Page| size_of::<Page>() + usize::from(Arc::strong_count(it) == 1) * it.len();
        size_of_val(&self.groups[..]) + groups.flat_map(|it| it.iter()).map(of_page).sum::<usize>()
    }
}

base::defrag_fields!(Bits: groups);
