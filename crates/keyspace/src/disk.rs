//! Segment files, and the loading of cold bytes from them. This layer does not decode values; [`tier`](crate::tier) describes the whole
//! design.

mod batch;
mod cold;
pub(crate) mod copies;
pub(crate) mod fetch;
mod hot_keys;
pub(crate) mod miss;
pub(crate) mod parts;
mod rewrites;
mod runs;
mod segment;
mod state;

pub(crate) use batch::read_together;
pub(crate) use cold::{Cold, Resident};
pub use fetch::{Damage, Fetch, Fetches, attempt, has_damage, peek, take_damage};
pub use hot_keys::HotKeys;
pub use miss::{Miss, try_read};
pub(crate) use parts::{PartedValue, STUB_BYTES, spill_parts};
pub use rewrites::Rewrites;
pub(crate) use runs::{ColdRun, ColdRuns, Run, RunWriter, Spillable};
pub(crate) use segment::Open;
pub use segment::{Counters, Extent, Segment, SegmentFile, SegmentId, Segments, Store, WARM_BYTES};
pub use state::{Cursor, Tier};
