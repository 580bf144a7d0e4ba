//! Spills to disk the values that a slot move holds outside any keyspace, where the background spill task cannot reach them. All
//! functions here block.

use std::io;

use crate::disk::{Extent, Store, spill_parts};
use crate::entry::Item;
use crate::tables::hasher::Hasher;
use crate::values::object::Object;

/// Values are collected into one disk write until it reaches this size.
const WRITE_BYTES: usize = 1 << 20;

/// Spills every item that can spill.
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
                item.freeze(item.occupied().stub_for(extent, hasher));
            }
            bytes.clear();
        }
    }
    Ok(())
}
