//! The replicated state machine of a shard: a pure function of the applied log entries.
//!
//! A [`ShardState`] consists of a [`Keyspace`], which is the keys and values, and of [`Locks`], [`Scripts`], [`Settings`],
//! [`Imports`], [`SlotOwnership`] and the [`Staging`] of moves.
//!
//! The state reads no clock and uses no randomness. Writes evaluate expiry at the timestamp of the log entry being applied, and reads at
//! the time that the caller passes. Two states that have applied the same entries are equal, even if one was restored from a snapshot.
//!
//! From the outside in: a [`Keyspace`] has a `Database` for each SELECT number. A database has a `Table` for each slot, and an index of key
//! expiries. A table keeps its entries in hash order, in one or more `Subtable`s. An [`Entry`] is one allocation. `SCAN` cursors, snapshots
//! and the sweep of expired keys all rely on hash order, because it depends on the content alone.
//!
//! Command semantics are in the `engine` and `handlers` crates. The `shard` crate decides when snapshots are taken and where they are
//! stored.
//!
//! # Terms
//! - An *entry* is a key with its value; a *log entry* is a Raft entry. An entry's *head* is its key and metadata.
//! - The *stamp* is the shard's time, taken from the timestamps of log entries. A *sweep* removes expired keys and fields.
//! - A *run* is a value in contiguous bytes. A large collection consists of *parts* in memory. A snapshot stores such a collection as
//!   *pieces* of bounded size.
//! - A *hot* value is in memory. A *cold* value has *spilled* to disk and left a *stub*; to *thaw* it is to make it hot again. A read
//!   of a cold value keeps the stub, and caches the value beside it as a *loaded copy*.
//!
//! # Layers
//! The modules are layers: each imports only those below it, which `cargo xtask tidy` checks.
//!
//! | module | holds |
//! | --- | --- |
//! | `snapshot` | taking, loading and scanning the snapshot of a whole shard, and its digest |
//! | `moves` | moving slots between shards |
//! | `indexes` | when search indexes are updated, and which writes they refuse |
//! | `tier` | spilling values to disk |
//! | `state` | [`ShardState`], and the operations that need several of its parts |
//! | `index_set` | the search indexes of a replica |
//! | `transfer` | the pages, patches and buffers of a slot move |
//! | `imports` | the progress of imports from another server |
//! | `locks` | the locks and decisions of transactions across shards |
//! | `speculations` | a leader's cache of speculative transaction steps |
//! | `messages` | the last log entries with Pub/Sub messages |
//! | `recent_replies` | the size of the replies of the last log entries |
//! | `ownership` | the slots that the shard owns |
//! | `keyspace` | [`Keyspace`], and all reads and writes of keys |
//! | `snapshot_writer` | a running snapshot, which keeps the old values of changed keys |
//! | `snapshot_format` | the bytes of a snapshot |
//! | `scripts` | cached scripts and function libraries |
//! | `undo` | the undo log of a script |
//! | `versions` | the versions of keys, for `WATCH` and transactions |
//! | `import_guards` | conflicts between an import and other clients |
//! | `database` | one database: a table for each slot, and the index of key expiries |
//! | `schemas` | index definitions, and the changed keys that they cover |
//! | `settings` | the cluster-wide settings |
//! | `memory` | budgets, eviction policies, and the sizes of hot and cold data |
//! | `types` | the views that commands use: [`Hash`](struct@Hash), [`ListMut`] and so on |
//! | `events` | keyspace events |
//! | `entry` | a key and its value in one allocation |
//! | `values` | the packed and the large representations of collections |
//! | `disk` | segment files, and the loading of cold bytes |
//! | `tables` | the ordered hash table |
//! | `stream_id` | the ids of stream entries |
//! | `order` | a B+tree with ranks |
//! | `metrics` | the counters of a replica |
//! | `access` | the access time or frequency of a key |
//! | `codec` | lengths and numbers in stored bytes |
//! | `allocation` | the allocator's size classes |

mod access;
mod allocation;
mod codec;
mod database;
mod disk;
mod entry;
mod events;
mod import_guards;
mod imports;
mod index_set;
pub mod indexes;
mod keyspace;
mod locks;
mod memory;
mod messages;
mod metrics;
mod moves;
mod order;
mod ownership;
mod recent_replies;
mod schemas;
mod scripts;
mod settings;
mod snapshot;
mod snapshot_format;
mod snapshot_writer;
mod speculations;
mod state;
mod stream_id;
mod tables;
pub mod tier;
mod transfer;
mod types;
mod undo;
mod values;
mod versions;

#[cfg(test)]
mod tests;

pub use access::NoTouch;
pub use entry::Entry;
pub use events::{
    ALL_CHANGED, CLIENT_EVENT, Class, Classes, Events, FieldNames, LOST, Notice, REPLICA_GONE,
    called_args, event_client,
};
pub use imports::{Evictions, Import, ImportProgress, Imports};
pub use keyspace::collections::Absent;
pub use keyspace::distinct::Distinct;
pub use keyspace::prefetch::PrefetchKey;
pub use keyspace::probes::{AnySet, Probes};
pub use keyspace::watch::Removals;
pub use keyspace::{Discarded, Keyspace};
pub use locks::{
    Claim, Decision, Holder, KeyMark, Locks, Mode, RESERVED_BYTES_MAX, ShardLimit, TransactionId,
    Vote,
};
pub use memory::budget::{Budget, TierBudget};
pub use memory::eviction::{Among, Coldness, Eviction, Policy, Relief};
pub use memory::tiers::{Measure, SPILL_MIN_BYTES, TierSizes};
pub use messages::{EntryId, MessageMarks};
pub use metrics::{CallCounts, Lookups, Metrics, ScriptCalls};
pub use ownership::SlotOwnership;
pub use recent_replies::RecentReplies;
pub use scripts::{Digest, FunctionIndex, Scripts};
pub use settings::{Settings, SettingsFull};
pub use snapshot::digest::StateDigest;
pub use snapshot::loader::{SnapshotError, SnapshotLoader};
pub use snapshot::plain::PlainSnapshot;
pub use snapshot::scan::{Fragment, Scanned, scan_snapshot};
pub use snapshot_format::history_of_snapshot;
pub use speculations::{SpeculatedScript, Speculations};
pub use state::libraries::ListFunctions;
pub use state::trial::Checkpoint;
pub use state::{LogPosition, ShardState};
pub use stream_id::StreamId;
pub use tables::deadlines::FIELD_EXPIRY_MAX;
pub use tables::hasher::{Located, Reuse};
pub use transfer::pages::PageCursor;
pub use transfer::pieces::Phase;
pub use transfer::staging::Staging;
pub use transfer::{Departure, Pages};
pub use types::builders::{HashBuilder, ListBuilder, SetBuilder, SortedSetBuilder};
pub use types::hash::{Hash, HashMut};
pub use types::list::{List, ListMut};
pub use types::set::{Set, SetMut};
pub use types::sorted_set::{SortedSet, SortedSetMut};
pub use types::streams::{Stream, StreamMut};
pub use types::view::View;
pub use values::elements::End;
pub use values::kind::{Encoding, Expiry, Kind, WrongKind};
pub use values::limits::Limits;
pub use values::packed::{Element, number_of};
pub use values::stream_log::{
    Consumer, Counters, Fields, Group, Idmp, IdmpRecord, IdmpTracked, Pending, StreamEntry,
    StreamLog, StreamNode, Trim, TrimWork,
};
pub use values::triples::Pair;
pub use versions::Version;
