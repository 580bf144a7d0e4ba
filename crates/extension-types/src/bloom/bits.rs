//! A bit array in copy-on-write pages. Setting a bit in a clone copies one page and the pointers of one group, 4 KiB each.
//!
//! A page of zeros is allocated by its first change, like one that a clone shares. Sizes and limits count it from the start.

use std::sync::Arc;

/// With its reference counts, a page takes 4 KiB. Pages are the records of snapshots, so this is part of the format.
pub(super) const PAGE_BYTES: usize = 4080;
const GROUP_PAGES: usize = 256;

/// `None` until it is written.
type Page = Option<Arc<[u8]>>;

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// Only the last page and the last group may be short. Indexes must be in range.
#[derive(Clone, Default)]
pub(super) struct Bits {
    groups: Vec<Arc<Vec<Page>>>,
    len_bytes: usize,
    unwritten_pages: usize,
}

impl Bits {
    pub(super) fn zeroed(len_bytes: usize) -> Bits {
        let pages = len_bytes.div_ceil(PAGE_BYTES);
        let mut groups = Vec::with_capacity(pages.div_ceil(GROUP_PAGES));
        if pages >= GROUP_PAGES {
            groups.resize(pages / GROUP_PAGES, Arc::new(vec![None; GROUP_PAGES]));
        }
        if !pages.is_multiple_of(GROUP_PAGES) {
            groups.push(Arc::new(vec![None; pages % GROUP_PAGES]));
        }
        Bits {
            groups,
            len_bytes,
            unwritten_pages: pages,
        }
    }

    pub(super) fn unwritten_pages(&self) -> usize {
        self.unwritten_pages
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    pub(super) fn push_page(&mut self, page: &[u8]) {
        let new = Some(page.into());
        match self.groups.last_mut() {
            Some(group) if group.len() < GROUP_PAGES => Arc::make_mut(group).push(new),
            _ => self.groups.push(Arc::new(vec![new])),
        }
        self.len_bytes += page.len();
    }

    pub(super) fn page(&self, index: usize) -> Option<&[u8]> {
        let group = self.groups.get(index / GROUP_PAGES)?;
        let page = group.get(index % GROUP_PAGES)?.as_deref();
        Some(page.unwrap_or_else(|| zeros(self.len_bytes, index)))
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
        let page = group[index % GROUP_PAGES].get_or_insert_with(|| {
            self.unwritten_pages -= 1;
            zeros(self.len_bytes, index).into()
        });
        &mut Arc::make_mut(page)[offset % PAGE_BYTES..]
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
        let of_page = |page: &Page| {
            let unshared = page.as_ref().filter(|it| Arc::strong_count(it) == 1);
            size_of::<Page>() + unshared.map_or(0, |it| it.len())
        };
        size_of_val(&self.groups[..]) + groups.flat_map(|it| it.iter()).map(of_page).sum::<usize>()
    }
}

/// The content of an unwritten page of an array of `len_bytes`.
fn zeros(len_bytes: usize, index: usize) -> &'static [u8] {
    &ZEROS[..PAGE_BYTES.min(len_bytes - index * PAGE_BYTES)]
}

base::defrag_fields!(Bits: groups);
