//! Payloads of RESTORE with a checksum that fits: whatever the value is, it is refused and changes nothing, or taken, and
//! what DUMP gives then makes the same value again.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[allow(dead_code, reason = "another target uses the rest")]
#[path = "../../crates/engine/tests/payloads/mod.rs"]
mod payloads;

fuzz_target!(|value: &[u8]| payloads::check(value));
