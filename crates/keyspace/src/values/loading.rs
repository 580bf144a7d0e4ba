//! Reads a list or stream from a snapshot when its parts are on disk, or must be spilled while loading.

use std::io;

use crate::codec::SLICE_BYTES;
use crate::disk::parts::PLAN_BYTES;
use crate::disk::{Open, Store, spill_parts};
use crate::values::elements::Elements;
use crate::values::kind::Encoding;
use crate::values::object::Object;
use crate::values::stream_log::StreamLog;

/// Bounds the memory of one value that is read piece by piece, and is not in a keyspace yet.
#[derive(Default)]
pub(crate) struct LoadSpiller {
    /// The value's number of parts and its memory after the last spill.
    parts: usize,
    memory_bytes: usize,
}

impl LoadSpiller {
    /// Spills the parts read since the last spill to disk, if they have grown the value by `PLAN_BYTES`, and the value plus `other_bytes`
    /// of other memory is more than `store` allows in memory. Blocks.
    pub(crate) fn relieve(
        &mut self,
        object: &mut Object,
        store: &dyn Store,
        other_bytes: usize,
    ) -> io::Result<()> {
        let bytes = object.memory_bytes();
        if bytes >= self.memory_bytes + PLAN_BYTES
            && let Some(value) = object.parted_mut()
            && store.excess_bytes(other_bytes.saturating_add(bytes)) > 0
        {
            let end = value.parts_len();
            spill_parts(value, self.parts..end, store)?;
            (self.parts, self.memory_bytes) = (end, object.memory_bytes());
        }
        Ok(())
    }
}

/// Converts a snapshot piece that may refer to parts on disk into one or more pieces that contain those parts' bytes. `emit` receives
/// each new piece, and whether it is the last.
///
/// # Errors
/// If the piece is malformed, or a part is damaged or not fetched yet. The conversion then still continues, with zeros in place of that
/// part, so that one call requests all the parts that must be fetched.
pub(crate) fn plain_pieces(
    encoding: Encoding,
    mut piece: &[u8],
    open: &mut Open<'_>,
    emit: &mut dyn FnMut(&[u8], bool),
) -> Result<(), &'static str> {
    let take_record = match encoding {
        Encoding::Quicklist => Elements::take_record,
        Encoding::Stream => StreamLog::take_record,
        _ => {
            emit(piece, true);
            return Ok(());
        }
    };
    let (mut out, mut is_complete) = (Vec::new(), true);
    while !piece.is_empty() {
        if out.len() >= SLICE_BYTES {
            emit(&out, false);
            out.clear();
        }
        if let Some(extent) = take_record(&mut piece, open, &mut out)? {
            let bytes = extent.load(None, |it| Ok(it.to_vec()));
            is_complete &= bytes.is_some();
            base::varint::put_bytes(
                &mut out,
                &bytes.unwrap_or_else(|| vec![0; extent.size_bytes().min(SLICE_BYTES)]),
            );
        }
    }
    emit(&out, true);
    is_complete
        .then_some(())
        .ok_or("a cold part cannot be read")
}
