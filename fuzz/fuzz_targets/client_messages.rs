//! Messages between nodes about clients: decoding never panics, and what it accepts survives a round trip.
#![no_main]

use coordinator::message::{Message, add_counts, add_names};
use coordinator::read_index::Statement;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    add_counts(bytes, &mut [0; 4]);
    add_names(bytes, &mut Default::default());
    assert!(Statement::all_in(bytes).count() <= bytes.len() / 5);
    if let Some(message) = Message::decode(bytes) {
        assert_eq!(Message::decode(&message.encode()), Some(message));
    }
});
