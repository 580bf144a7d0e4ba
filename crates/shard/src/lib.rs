//! One replica of a shard: a Raft node, and the logic that applies its log to a keyspace.
//!
//! This crate is deterministic: it reads no clock, draws no randomness, starts no thread and never waits. A *driver* (the `node` crate)
//! passes requests, messages, ticks and disk completions to a [`Shard`], and carries out the [`Effects`] that it returns: records to
//! write, messages to send, and replies. One such batch of calls is a *turn*. Work that is too slow for a turn is returned as a [`Job`],
//! which the driver runs on another thread.
//!
//! The life of a write:
//! 1. [`Shard::propose`] puts the commands of all queued requests into one log entry.
//! 2. [`Shard::advance`] encodes the records to persist into [`Effects::records`].
//! 3. The driver writes them, and calls [`Shard::persisted`] with [`Effects::mark`] once they are durable.
//! 4. Once a majority has the entry, [`Shard::advance`] finds it committed.
//! 5. [`Shard::apply`] runs the commands on the keyspace, and puts the replies into [`Effects::responses`].
//!
//! [`Shard`] only coordinates. Its state is divided among parts, each with private fields:
//!
//! | subject | modules |
//! | --- | --- |
//! | consensus | `raft_node`, `peers`, `election`, `outbox`, `flow_control` |
//! | the log on disk | `durability`, `retention`, `disks`, `snapshot_transfer` |
//! | writes | `log_time`, `in_flight`, `prefetch`, `applier`, `trials` |
//! | reads | `reads`, `follower_reads` |
//! | faults | `damage`, `caretaker`, `lost_tail`, `lost_voters` |
//!
//! Invariants:
//! - Only this crate uses raft-rs, and no raft-rs type is in its public API.
//! - Only committed entries are applied, in order and once each. The result depends only on the entry and the keyspace.
//! - Each request gets exactly one response: its replies, or a refusal.

mod applier;
mod apply;
mod apply_ahead;
mod applying;
mod ballot;
mod batching;
mod caretaker;
mod check;
mod config;
mod confirmation;
mod damage;
mod disks;
mod durability;
mod effects;
mod election;
mod entry;
mod flow_control;
mod follower_reads;
mod in_flight;
mod job;
mod log_store;
mod log_time;
mod lost_tail;
mod lost_voters;
mod map_settings;
mod message;
mod origins;
mod outbox;
mod outline;
mod pacing;
mod peers;
#[cfg(test)]
#[path = "../../base/tests/pins/mod.rs"]
mod pins;
mod prefetch;
mod raft_node;
mod reads;
mod recovery;
mod replay;
mod request;
mod retention;
mod shard;
mod snapshot;
mod snapshot_transfer;
mod trial;
mod trials;
mod wanted_entries;

pub use applying::Applying;
pub use ballot::{Outage, Suspicion};
pub use check::CheckRequest;
pub use config::Config;
pub use confirmation::Confirmation;
pub use disks::Priority;
pub use effects::{ChangeOutcome, Effects, Mark};
pub use entry::{MemberChange, batch_of};
pub use job::{Job, JobDone, LongApply, LongReads};
pub use lost_voters::Survivors;
pub use map_settings::settings_of;
pub use message::{MessageError, is_urgent};
pub use origins::Origin;
pub use peers::{ChangeRefused, Progress};
pub use recovery::{Recovery, RecoveryError, Replayed, SlowEntries};
pub use replay::Replay;
pub use request::{
    Caller, Commands, CommandsError, Fields, HangUp, Refusal, Request, Response, Ticket,
};
pub use shard::{Shard, SoleLog, TermReport};
pub use snapshot::{SnapshotMeta, SnapshotMetaError};
pub use snapshot_transfer::Incoming;
pub use trial::Trial;
pub use wanted_entries::{LogError, WantedEntries};
