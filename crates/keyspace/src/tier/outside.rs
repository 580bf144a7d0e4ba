//! Spilling values that are outside a keyspace, and so out of the background task's reach. All of it blocks.

use std::io;

use super::{Extent, Store, Stub, spill_parts};
use crate::tables::entry::Item;
use crate::tables::hasher::Hasher;
use crate::types::object::Object;

/// A write takes no further value beyond this size.
const WRITE_BYTES: usize = 1 << 20;

/// Spills all of these that can spill.
pub(crate) fn spill_items<'i>(
    items: impl Iterator<Item = &'i mut Item>,
    store: &dyn Store,
    hasher: Hasher,
) -> io::Result<()> {
    let (mut items, mut bytes, mut batch) = (items.peekable(), Vec::new(), Vec::new());
    let min_bytes = store.min_bytes().unwrap_or(usize::MAX);
    while let Some(item) = items.next() {
        let (entry, start) = (item.occupied(), bytes.len());
        if entry.stub().is_none() && entry.spillable_bytes() >= Some(min_bytes) {
            entry.write_cold(&mut bytes);
            batch.push((item, start..bytes.len()));
        } else if let Some(value) = item.object_mut().and_then(Object::parted_mut) {
            let end = value.parts_len();
            spill_parts(value, 0..end, store)?;
        }
        if !batch.is_empty() && (bytes.len() >= WRITE_BYTES || items.peek().is_none()) {
            let (segment, offset) = store.append(&bytes)?;
            for (item, range) in batch.drain(..) {
                let extent = Extent::of(&segment, offset + range.start as u32, &bytes[range]);
                item.freeze(Stub::of(item.occupied(), extent, hasher));
            }
            bytes.clear();
        }
    }
    Ok(())
}
