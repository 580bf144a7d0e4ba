//! The data commands of Redis 7: what is known about each, how it stands in the log, and what it
//! does to a keyspace.
//!
//! A command is one record ([`Command`]) in the file of its subject: an id that stands in the log, a handler, and a [`Spec`]
//! with every other fact about it. Other code reads those facts instead of comparing a command's name.
//!
//! # The life of a call
//! 1. [`by_name`] finds the record, [`Spec::check`] refuses a wrong number of arguments, and
//!    [`Spec::key_positions`] tells the keys.
//! 2. A read ([`Handler::Read`]) runs at once on the keyspace, at a time that is handed in; its
//!    reply borrows from there.
//! 3. A write is encoded ([`log::encode`]) into the shard's next entry. Once that is committed,
//!    each replica decodes it and calls [`apply`] with the entry's stamp and seed.
//!
//! # Invariants
//! - Handlers are functions of keyspace, arguments and context: they read no clock and draw no
//!   randomness, so replicas cannot disagree. Refusals are replies, the same everywhere.
//! - Replies and error texts are those of Redis; golden scripts hold them against Redis 7.0 and 8.8.
//! - Relative expiry is made absolute by the stamp.
//!
//! Commands of the connection (PING, SELECT, CLIENT...) live with the sessions and only share
//! [`Spec`]. This crate knows neither the wire protocol nor the log's storage.

mod argument;
mod bitmaps;
pub mod blocking;
mod chance;
mod clock;
mod compared;
pub mod cost;
mod counters;
pub mod cross;
mod database;
mod dump;
pub mod eviction;
mod expiry;
mod extended;
pub mod format1;
mod geo;
pub mod getkeys;
pub mod glob;
pub mod growth;
mod hashes;
pub mod help;
mod hyperloglog;
pub mod import;
mod keys;
pub mod keysizes;
mod lcs;
pub mod libraries;
mod lifetime;
mod lists;
pub mod log;
mod long;
mod many;
pub mod memory;
pub mod messages;
pub mod no_op;
mod object;
pub mod permission;
mod ranges;
pub mod reconcile;
mod reply;
pub mod resize;
pub mod returned;
mod scan;
mod score;
mod scripts;
mod selection;
mod sets;
pub mod settings;
mod sort;
mod sorted_sets;
mod spec;
pub mod split;
mod streams;
mod strings;
mod table;
pub mod transaction;
pub mod transient;
pub mod wire;
mod work;

pub use clock::hangs_on_clock;
pub use dump::file::{ExportedConfig, RdbFile};
pub use geo::with_one_destination;
pub use keys::DB_OUT_OF_RANGE;
pub use long::{SHORT_BYTES, effort};
pub use reply::Reply;
pub use script::redis_version;
pub use scripts::attempt::{SuspendedScript, attempt_script};
pub use scripts::guarded::{guard_of, logged as logged_script, unlogged as unlogged_script};
pub use scripts::no_writes::declares_no_writes;
pub use scripts::observer::{Observing, ScriptEvent, ScriptObserver};
pub use scripts::trace::Traced;
pub use scripts::{drop_compiled_scripts, watch};
pub use spec::{
    Argument, ArgumentKind, Begin, ByCall, Categories, Cost, Estimate, Find, Flags, Growth,
    KeyFlags, KeySpec, Reach, Returns, Role, Shortcut, Spec, Steps, Traits, unknown_command,
};
pub use streams::replay::replayed;
pub use table::{
    Applied, COMMANDS, Command, CommandId, Handler, ReadContext, WriteContext, apply, by_id,
    by_name,
};
