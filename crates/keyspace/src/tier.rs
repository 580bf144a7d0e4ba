//! Values on disk (ADR 56). Where a value lives is local to a replica, and never changes a result.
//!
//! A *cold* value is an [`Extent`] of an immutable [`Segment`]. Accessors load it on first use, and keep that copy until a
//! [`Spill`] drops it. A change makes the value *hot* again. All I/O goes through an injected [`Store`].
//!
//! A load blocks, except within [`attempt`]. A value that cannot be loaded, there or because of [`Damage`], looks like one of
//! another type, and the caller discards the result. Lists and streams spill by parts: a missing part looks empty, and stays
//! as it is.

mod backup;
mod batch;
mod cold;
mod copies;
mod fetch;
mod hot_keys;
mod outside;
mod parts;
mod reading;
mod rewrites;
mod runs;
mod segment;
mod spill;
mod stub;
pub mod testing;

use std::io;
use std::sync::Arc;

pub use backup::Backup;
pub(crate) use batch::read_together;
pub(crate) use cold::{Cold, Resident};
pub use fetch::{Damage, Fetch, Fetches, attempt, has_damage, peek, take_damage};
pub use hot_keys::HotKeys;
pub(crate) use outside::spill_items;
pub(crate) use parts::{Filling, Parted, STUB_BYTES, plain_pieces, spill_parts};
pub use reading::{
    Miss, detached, has_missed, is_overloaded, keeps_no_copies, read_within, try_read,
};
pub use rewrites::Rewrites;
pub(crate) use runs::{ColdRun, ColdRuns, Run, RunWriter, Spillable};
pub(crate) use segment::Open;
pub use segment::{Counters, Extent, Segment, SegmentFile, SegmentId, Segments};
pub use spill::{Cursor, Spill};
pub(crate) use stub::{Stub, take_piece};

/// A command that reads more than this from the disk runs on a thread that may block.
pub const WARM_BYTES: usize = 4 << 20;

/// The segments of one replica.
pub trait Store: Send + Sync {
    /// The counters that all its segments share.
    fn counters(&self) -> &Arc<Counters>;

    /// A segment that a snapshot names. The same id gives the same handle while one exists.
    fn open(&self, id: SegmentId) -> io::Result<Arc<Segment>>;

    /// Writes bytes to one segment, and returns it with their offset. They need not be durable before a snapshot names it.
    fn append(&self, bytes: &[u8]) -> io::Result<(Arc<Segment>, u32)>;

    /// The size from which values spill; `None` if tiering is off. A snapshot's cold values are then loaded into memory.
    fn min_bytes(&self) -> Option<usize>;

    /// How much a state that takes `memory_bytes` must free before it goes on. See [`relieve`](crate::ShardState::relieve).
    fn excess_bytes(&self, memory_bytes: usize) -> usize;

    /// Refuses a state that is being loaded, with the reason, once it takes more memory than the process can give it.
    fn admit(&self, _memory_bytes: usize) -> io::Result<()> {
        Ok(())
    }
}

/// A keyspace's access to its cold values. Not part of the state.
#[derive(Default)]
pub struct Tier {
    /// `None` if all values are and stay in memory.
    pub store: Option<Arc<dyn Store>>,
    /// A leader sends them to its followers.
    pub hot_keys: HotKeys,
    /// Where the search for values to spill goes on.
    hand: Cursor,
    /// The memory that was left when a whole pass last found nothing to spill.
    floor_bytes: usize,
    /// See [`keep_in_memory`](crate::ShardState::keep_in_memory).
    kept: Option<(base::Db, Box<[u8]>)>,
    pub(crate) stuck: crate::memory::tiers::Stuck,
    /// The segments that the last complete snapshot names, whether it was taken or loaded. Its owner takes them.
    pub snapshot_segments: Segments,
    /// Set while a job or a replay applies entries. Otherwise a command runs only if its values are in memory.
    pub may_block: bool,
    /// The first damage that a logged command has met. The state then differs from that of other replicas. Its owner takes it.
    pub damage: Option<Damage>,
    /// The values that later commands will probably need. Its owner takes and runs them.
    pub ahead: Fetches,
}

impl Tier {
    /// Whether some value may be cold.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.store.is_some()
    }

    /// Adds to [`Tier::ahead`], up to 2 MiB.
    #[inline]
    pub fn read_ahead(&mut self, fetches: &[Fetch]) {
        self.ahead.extend_within(fetches, 2 << 20);
    }

    /// As [`take_damage`], after a logged command. Also keeps it in [`Tier::damage`].
    pub fn note_damage(&mut self) -> Option<Damage> {
        let damage = take_damage()?;
        self.damage.get_or_insert_with(|| damage.clone());
        Some(damage)
    }

    /// The memory of the loaded copies of cold values.
    #[inline]
    pub fn loaded_bytes(&self) -> usize {
        (self.store.as_ref()).map_or(0, |store| store.counters().loaded_bytes())
    }
}
