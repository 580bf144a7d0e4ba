//! Queries with the other arguments of `FT.SEARCH`: each is refused, or fits the schema.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../crates/search/tests/queries/mod.rs"]
mod queries;

fuzz_target!(|input: &[u8]| {
    queries::check(input);
});
