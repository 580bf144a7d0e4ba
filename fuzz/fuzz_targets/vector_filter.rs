//! A `FILTER` expression of `VSIM` and an attribute: the expression is refused, or never matches together with its negation.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../crates/engine/tests/filters/mod.rs"]
mod filters;

fuzz_target!(|input: &[u8]| {
    filters::check(input);
});
