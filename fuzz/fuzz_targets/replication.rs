//! A source's reply to PSYNC, its snapshot and the stream behind it.

#![no_main]
#![allow(dead_code, reason = "the shared files serve several targets")]

use libfuzzer_sys::fuzz_target;

#[path = "../../crates/cli/src/import/parser_checks.rs"]
mod checks;
#[path = "../../crates/cli/src/import/index_commands.rs"]
mod index_commands;
#[path = "../../crates/cli/src/import/manifest.rs"]
mod manifest;
#[path = "../../crates/cli/src/import/psync.rs"]
mod psync;
#[path = "../../crates/cli/src/import/writes.rs"]
mod writes;

fuzz_target!(|input: &[u8]| {
    if let Some(stream) = checks::psync(input) {
        checks::writes(stream, 7);
    }
});
