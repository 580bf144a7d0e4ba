//! RDB values and snapshot pieces of every extension type: each is refused, or gives a value that survives both encodings.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../crates/engine/tests/codecs/mod.rs"]
mod codecs;

fuzz_target!(|input: &[u8]| {
    codecs::check(input);
});
