//! The data that a slot move sends, and the buffers of its source and its target. [`moves`](crate::moves) drives them.

pub(crate) mod frozen;
pub(crate) mod pages;
mod patch;
pub(crate) mod pieces;
mod spill;
pub(crate) mod staging;

use base::{KeyFilter, SlotMap, SlotRange, Timestamp, varint};

use crate::versions::History;

/// The state of the source shard that a slot move sends to the target shard along with the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Departure {
    /// The slots that move.
    pub range: SlotRange,
    /// The source shard's time. Clients may have seen that keys and fields have expired by then.
    pub time: Timestamp,
    /// The generation (version number) of the source's function libraries, but at least 1 if it has any. The target refuses the slots
    /// while its own generation is lower.
    pub libraries: u64,
    pub(crate) history: History,
    /// The source's slot map before the move.
    pub(crate) slots: SlotMap,
    /// Selects the keys of these slots that move.
    pub keys: KeyFilter,
}

impl Departure {
    /// Encodes the fields in order; numbers are varints.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.range.encode(&mut out);
        varint::put(&mut out, self.time.millis());
        varint::put(&mut out, self.libraries);
        self.history.encode(&mut out);
        self.slots.encode(&mut out);
        self.keys.encode(&mut out);
        out
    }

    /// Decodes the output of [`Departure::encode`].
    pub fn decode(mut bytes: &[u8]) -> Option<Departure> {
        let bytes = &mut bytes;
        Some(Departure {
            range: SlotRange::decode(bytes)?,
            time: Timestamp::from_millis(varint::take(bytes).ok()?),
            libraries: varint::take(bytes).ok()?,
            history: History::decode(bytes)?,
            slots: SlotMap::decode(bytes)?,
            keys: KeyFilter::decode(bytes)?,
        })
    }
}

/// Identifies the pages in which a move has sent its keys. A *page* is a chunk of encoded keys, of bounded size.
#[derive(Clone, Copy, Debug)]
pub struct Pages<'p> {
    /// The random number that identifies this attempt of the move. The target stores (*stages*) its pages under it.
    pub nonce: u64,
    /// How many of the staged pages were read in the early pass: before the source locked the slots, while writes continued.
    pub early: usize,
    /// The total number of staged pages. The later pages and `last` were read under the lock.
    pub staged: usize,
    /// The last page, which is not staged.
    pub last: &'p [u8],
}
