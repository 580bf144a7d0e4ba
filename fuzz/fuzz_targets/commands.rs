//! Calls with any arguments, one in a line as `redis-cli` takes them: each is refused or does what its reply says, through the
//! form that it has in the log, and the state that comes of it is the same after a snapshot.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../crates/engine/tests/feed/mod.rs"]
mod feed;
#[allow(dead_code, reason = "others use more of it")]
#[path = "../../crates/engine/tests/in_process/mod.rs"]
mod in_process;

fuzz_target!(|lines: &[u8]| feed::check(lines));
