//! The state of a shard, as a pure function of what was applied to it.
//!
//! A [`ShardState`] consists of a [`Keyspace`], which is the keys and values, and of [`Locks`], [`Scripts`], [`Settings`],
//! [`Imports`], [`SlotOwnership`] and the [`Staging`] of moves.
//!
//! It reads no clock and draws no randomness: writes are judged at the stamp of the log entry that is
//! being applied, reads at the time that the reader hands in. Two states to which the same was
//! applied are equal, whatever snapshots one of them went through.
//!
//! From the outside in: a [`Keyspace`] has a `Database` for each number of SELECT; a database has a
//! `Table` for each slot, and knows which of its keys expire when (`expiry`); a table has its entries in
//! the order of their hashes, in one or more `Subtable`s; an [`Entry`] is one allocation. `SCAN`
//! cursors, snapshots and the order in which expired keys are swept all stand on that order, for it is a
//! function of the content alone.
//!
//! Collections stand in their entry while they are small, in one run of bytes (`packed`, `intset`), and are made of
//! parts when they are large (`object`, `members`, `ranking`, `elements`), as streams always are (`stream_log`). `collection` is how they are read and changed, and each
//! type has a module of its own (`hash`, ...) with what commands use.
//!
//! `tables` holds the keys, `types` the values, `snapshot` their encoding and digests, `memory` budgets and eviction, and [`tier`] the values on disk.
//!
//! Left out: what commands mean (`commands`), where snapshots go and when (`shard`).

mod events;
mod imports;
pub mod indexes;
mod keyspace;
mod locks;
mod memory;
mod messages;
mod metrics;
mod moves;
mod ownership;
mod scripts;
mod settings;
mod snapshot;
mod speculations;
mod state;
mod tables;
pub mod tier;
mod types;
mod undo;
mod versions;
mod write;

#[cfg(test)]
mod tests;

pub use events::{
    ALL_CHANGED, CLIENT_EVENT, Class, Classes, Events, FieldNames, LOST, Notice, REPLICA_GONE,
    called_args, noticed_client,
};
pub use imports::{Evictions, Import, ImportProgress, Imports};
pub use keyspace::{Discarded, Keyspace};
pub use locks::{
    Claim, Decision, Holder, KeyMark, Locks, Mode, RESERVED_BYTES_MAX, ShardLimit, TransactionId,
    Vote,
};
pub use memory::access::NoTouch;
pub use memory::budget::{Budget, TierBudget};
pub use memory::eviction::{Among, Coldness, Eviction, Policy, Relief};
pub use memory::tiers::{Measure, SPILL_MIN_BYTES, TierSizes};
pub use messages::{EntryId, MessageMarks};
pub use metrics::{CallCounts, Lookups, Metrics, ScriptCalls};
pub use moves::{Departure, PageCursor, Pages, Phase, Staging};
pub use ownership::SlotOwnership;
pub use scripts::{Digest, FunctionIndex, ListFunctions, Scripts};
pub use settings::{Settings, SettingsFull};
pub use snapshot::digest::StateDigest;
pub use snapshot::encoding::history_of_snapshot;
pub use snapshot::loader::{SnapshotError, SnapshotLoader};
pub use snapshot::plain::PlainSnapshot;
pub use snapshot::scan::{Fragment, Scanned, scan_snapshot};
pub use speculations::{SpeculatedScript, Speculations};
pub use state::{LogPosition, ShardState};
pub use tables::deadlines::FIELD_EXPIRY_MAX;
pub use tables::entry::Entry;
pub use tables::hasher::{Located, Reuse};
pub use tables::prefetch::Sought;
pub use types::collection::Absent;
pub use types::distinct::Distinct;
pub use types::hash::{Hash, HashMut, Pair};
pub use types::limits::Limits;
pub use types::list::{End, List, ListMut};
pub use types::packed::{Element, number_of};
pub use types::set::{Set, SetMut};
pub use types::sorted_set::{SortedSet, SortedSetMut};
pub use types::stream_log::{
    Consumer, Counters, Fields, Group, Idmp, IdmpRecord, IdmpTracked, Pending, StreamEntry,
    StreamId, StreamLog, StreamNode, Trim, TrimWork,
};
pub use types::streams::{Stream, StreamMut};
pub use types::value::{Encoding, Expiry, Kind, WrongKind};
pub use types::view::View;
pub use undo::trial::Checkpoint;
pub use versions::{Removals, Version};
