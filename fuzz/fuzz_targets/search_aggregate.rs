//! The arguments of `FT.AGGREGATE` with their expressions: each is refused, or gives rows that survive their encoding.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../crates/search/tests/aggregations/mod.rs"]
mod aggregations;

fuzz_target!(|input: &[u8]| {
    aggregations::check_aggregation(input);
});
