//! JSON paths with their regular expressions: each is refused, or its matches are at their locations.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[allow(dead_code, reason = "another target uses the rest")]
#[path = "../../crates/json/tests/readers/mod.rs"]
mod readers;

fuzz_target!(|input: &[u8]| {
    readers::check_path(input);
});
