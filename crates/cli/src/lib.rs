//! What the `piccolo` command does as a client: the load generator, the import, and what operators ask of a cluster.
//!
//! - [`mod@bench`]: the load generator. [`admin`]: `status`, `node` and `shard`. [`mod@import`]: keys of a Redis. [`mod@export`]: keys
//!   into a dump file. [`mod@backup`]: the archive of a continuous backup.
//! - `control`: the connection that asks. `link`: one that is made again when it breaks. `tally`: what became of keys. `progress`: how
//!   far it is.

pub mod admin;
pub mod backup;
pub mod bench;
mod connection_args;
mod control;
pub mod export;
pub mod import;
mod link;
mod progress;
mod stream;
mod tally;
mod url;
