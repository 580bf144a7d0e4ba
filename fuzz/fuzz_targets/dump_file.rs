//! Dump files of any bytes after their head: they are read to the end or to where they are damaged, and each value that is
//! found is refused or taken. The same bytes are also decoded as the auxiliary field of users or settings.
#![no_main]
#![allow(dead_code, reason = "the shared files serve several targets")]

use libfuzzer_sys::fuzz_target;
use rdb::auxiliary::{decode_pairs, encode_pairs};

#[path = "../../crates/engine/tests/payloads/mod.rs"]
mod payloads;

fuzz_target!(|bytes: &[u8]| {
    payloads::check_file(bytes);
    if let Ok(pairs) = decode_pairs(bytes) {
        assert_eq!(decode_pairs(&encode_pairs(&pairs)), Ok(pairs));
    }
});
