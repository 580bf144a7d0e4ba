//! The words that every crate shares: identities, slots, databases, time.
//!
//! Owns no behaviour beyond what makes each type what it is. It imports nothing but `std` and it is
//! no place for helpers.

mod double;
mod format;
mod id;
mod lineage;
mod slot;
mod time;

pub use double::DoubleText;
pub use format::Format;
pub use id::{ClusterId, Db, DbOutOfRange, Incarnation, NodeId, ReplicaId, ShardId};
pub use lineage::Lineage;
pub use slot::Slot;
pub use time::{Clock, Moment, Timestamp};
