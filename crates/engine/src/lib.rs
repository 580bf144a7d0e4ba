//! Joins the commands of [`handlers`] with scripts, transactions and internal commands. Other crates import [`command_spec`] and
//! [`handlers`] only through this one. Commands of the connection (PING, SELECT, CLIENT) are in `server`.
//!
//! # The life of a call
//! 1. [`by_name`] finds the record, [`Spec::check`] refuses a wrong number of arguments, and [`Spec::key_positions`] locates the keys.
//! 2. A read ([`Handler::Read`]) runs at once on the keyspace, at a time that the caller passes in; its reply borrows from the keyspace.
//! 3. A write is encoded ([`log::encode`]) into the shard's next entry. Once that is committed, each replica decodes it and calls [`apply`]
//!    with the entry's timestamp and seed.
//!
//! # Layers
//! The modules are layers: each imports only those below it, which `cargo xtask tidy` checks.
//!
//! | module | holds |
//! | --- | --- |
//! | `pops` | calls whose reply is the only copy of the data that they remove |
//! | `removals` | conditional removals that are logged without their values |
//! | `log` | log entries |
//! | `no_op` | writes that need no entry |
//! | `local_reads` | reads outside the log |
//! | `cross` | transactions across shards, slot moves, and the table of all ids |
//! | `split` | routing a call to its shards |
//! | `internal` | eviction, imports, settings and other internal commands |
//! | `transaction` | `WATCH` and `EXEC` |
//! | `pinned` | reads that all replicas run |
//! | `blocking` | blocked clients |
//! | `wire` | the encoding of replies between nodes |
//! | `table` | the commands that clients may call |
//! | `scripts` | scripts and functions |
//! | `searching` | a shard's part of a search |
//! | `cold` | the values on disk that logged commands need |
//! | `cold_reads` | reads of values that may be on disk |
//! | `locks` | the check for locked keys |
//! | `messages` | Pub/Sub messages in the log |
//! | `permission` | ACL checks |
//! | `exceeded` | the errors that stop a pipeline |
//! | `format1` | the frozen behaviour of format 1 |

pub mod blocking;
pub mod cold;
pub mod cold_reads;
pub mod cross;
pub mod exceeded;
pub mod format1;
mod internal;
mod local_reads;
mod locks;
pub mod log;
pub mod messages;
pub mod no_op;
pub mod permission;
pub mod pinned;
pub mod pops;
pub mod removals;
mod scripts;
pub mod searching;
pub mod split;
mod table;
pub mod transaction;
pub mod wire;

/// `PICCOLO IMPORT`, on one shard and across shards.
pub mod import {
    pub use crate::cross::atomic_import as atomic;
    pub use crate::internal::import::*;
}

/// The memory limits of replies.
pub mod transient {
    pub use crate::local_reads::{halts_entry, is_lost, may_stop, own_read, stops_pipeline};
    pub use command_spec::estimate::transient::*;
    pub use command_spec::reply::{AT_GUARD, LEAST_BYTES, NO_MEMORY};
}

pub use command_spec::apply::apply;
pub use command_spec::argument;
pub use command_spec::estimate::reach::{SHORT_BYTES, effort};
pub use command_spec::estimate::{cost, growth, returned};
pub use command_spec::reply::damaged;
pub use command_spec::spec::unknown_command;
pub use command_spec::{
    Applied, Argument, ArgumentKind, Begin, ByCall, Categories, Command, CommandId, Cost, Estimate,
    Find, Flags, Growth, Handler, KeyFlags, KeySpec, Meter, Reach, ReadContext, Reply, Returns,
    Role, ScriptEvent, ScriptObserver, Scripting, Shortcut, Spec, Steps, Traits, WriteContext,
    getkeys, glob, help,
};
pub use cross::reconcile;
pub use handlers::dump::file::{ExportedConfig, RdbFile};
pub use handlers::geo::with_one_destination;
pub use handlers::keys::{DB_OUT_OF_RANGE, keysizes, memory};
pub use handlers::vector_sets::sweep;
pub use internal::{eviction, libraries, resize, settings};
pub use local_reads::{Declined, depends_on_clock, short_read};
pub use script::redis_version;
pub use scripts::attempt::{SuspendedScript, attempt_script};
pub use scripts::guarded::{guard_of, logged as logged_script, unlogged as unlogged_script};
pub use scripts::no_writes::declares_no_writes;
pub use scripts::trace::Traced;
pub use scripts::{drop_compiled_scripts, watch};
pub use table::{COMMANDS, by_id, by_name};
