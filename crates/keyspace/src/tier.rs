//! Tiering: values on disk (ADR 56). Each replica decides which values it spills, and that never changes a result.
//!
//! A *cold* value is an [`Extent`] of an immutable [`Segment`]. Accessors load it on first use, and keep that copy until a [`Spill`]
//! drops it. A change makes the value *hot* again: it then exists only in memory. All I/O goes through an injected [`Store`].
//!
//! A load blocks, except within [`attempt`]. An attempt records the values that it lacks, so that they can be fetched before it is
//! repeated. If a value is unavailable, for that reason or because of [`Damage`], accessors return a placeholder that appears to have
//! another type, and the caller must discard the command's result. Lists and streams spill by parts: an unavailable part appears empty,
//! and is not modified.

mod backup;
mod reading;
mod spill;
pub mod testing;

pub use backup::Backup;
pub use reading::{detached, is_overloaded};
pub use spill::Spill;

pub use crate::disk::{
    Counters, Cursor, Damage, Extent, Fetch, Fetches, HotKeys, Miss, Rewrites, Segment,
    SegmentFile, SegmentId, Segments, Store, Tier, WARM_BYTES, attempt, has_damage, peek,
    take_damage, try_read,
};
pub use crate::keyspace::cold_reads::{has_missed, keeps_no_copies, read_within};
