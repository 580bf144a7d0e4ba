//! The words that every crate shares: identities, slots, databases, time.
//!
//! Also the primitives whose output is part of the formats: the seeded RNG, checksums, varints and byte layouts. And the
//! [`spare`] memory of the process.

mod checksum;
mod db;
pub mod defrag;
mod double;
mod family;
pub mod field;
mod fnv;
mod format;
mod id;
pub mod layout;
mod lineage;
mod lock;
mod prefetch;
mod rng;
mod shell;
mod slot;
mod slot_map;
pub mod spare;
mod time;
pub mod usage;
pub mod varint;

pub use checksum::{crc32c, crc32c_append};
pub use db::{Db, DbSet, PerDb, Swaps};
pub use double::DoubleText;
pub use family::{FAMILIES_MAX, KeyFilter, Prefix};
pub use fnv::fnv1a;
pub use format::{Feature, Format};
pub use id::{ClusterId, Incarnation, NodeId, ReplicaId, ShardId};
pub use lineage::Lineage;
pub use lock::lock;
pub use prefetch::prefetch;
pub use rng::Rng;
pub use shell::shell_word;
pub use slot::Slot;
pub use slot_map::{Reconciled, SlotMap, SlotRange};
pub use time::{Clock, Moment, Timestamp};
