//! The commands on keys and data types. Each has a *record*, the `Spec` that describes it, and a *handler*, the function that runs it.
//!
//! - A handler is a function of keyspace, arguments and context. It reads no clock and draws no randomness, so replicas agree.
//! - Replies and error texts are those of Redis. The golden scripts in the crate `engine` compare them.
//! - A relative expiry counts from the timestamp of the Raft log entry that holds the command.
//!
//! The modules are layers: each imports only those below it, which `cargo xtask tidy` checks.
//!
//! | module | holds |
//! | --- | --- |
//! | `*` | each other data type, `sort` and `dump`; none imports another |
//! | `sorted_sets` | sorted sets, on which `geo` builds |
//! | `keys` | commands for keys of any type, and for databases |
//! | `indexed` | the limit on the data that a search index extracts from a key |
//! | `blocking` | the arguments of blocking and multi-key pops |
//! | `select` | random picks and partial sorting |
//! | `numbers` | floating-point numbers |

mod arrays;
mod bitmaps;
mod blocking;
mod bloom;
pub mod dump;
pub mod geo;
mod hashes;
mod hyperloglog;
mod indexed;
pub mod json;
pub mod keys;
mod lists;
pub mod numbers;
mod select;
mod sets;
pub mod sort;
mod sorted_sets;
pub mod streams;
mod strings;
#[cfg(test)]
mod tests;
pub mod vector_sets;

use command_spec::{Command, index};

const SUBJECTS: &[&[Command]] = &[
    strings::COMMANDS,
    strings::multi_key::COMMANDS,
    strings::ranges::COMMANDS,
    strings::counters::COMMANDS,
    strings::counters::bounded::COMMANDS,
    strings::conditional::COMMANDS,
    strings::lcs::COMMANDS,
    keys::COMMANDS,
    keys::expiry::COMMANDS,
    keys::scan::COMMANDS,
    keys::object::COMMANDS,
    dump::COMMANDS,
    keys::database::COMMANDS,
    hashes::COMMANDS,
    hashes::expiry::COMMANDS,
    sets::COMMANDS,
    sets::combining::COMMANDS,
    sorted_sets::COMMANDS,
    sorted_sets::ranges::COMMANDS,
    sorted_sets::popping::COMMANDS,
    sorted_sets::combining::COMMANDS,
    lists::COMMANDS,
    lists::moving::COMMANDS,
    arrays::COMMANDS,
    bitmaps::COMMANDS,
    bitmaps::fields::COMMANDS,
    sort::COMMANDS,
    streams::COMMANDS,
    streams::reading::COMMANDS,
    streams::groups::COMMANDS,
    streams::pending::COMMANDS,
    streams::info::COMMANDS,
    streams::deleting::COMMANDS,
    streams::releasing::COMMANDS,
    streams::idmp::COMMANDS,
    lists::blocking::COMMANDS,
    sorted_sets::blocking::COMMANDS,
    geo::COMMANDS,
    geo::search::COMMANDS,
    hyperloglog::COMMANDS,
    json::COMMANDS,
    bloom::COMMANDS,
    vector_sets::COMMANDS,
];

/// The records of this crate that clients call by name.
pub static COMMANDS: [Command; index::count(SUBJECTS)] = index::concat(SUBJECTS);
