//! Snapshots with hot and cold values, changed under valid checksums: each is refused, or gives a state that can be used.
#![no_main]

use keyspace as api;
use libfuzzer_sys::fuzz_target;

#[path = "../../crates/keyspace/src/tests/forgeries.rs"]
mod forgeries;

fuzz_target!(|edits: &[u8]| {
    forgeries::check(edits);
});
