//! No bytes make a decoder of the messages inside peers' payloads panic or disagree with its encoder.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| runtime::testing::check_peer_message(bytes));
