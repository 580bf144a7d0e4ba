//! Entries of the log: whatever the bytes are, decoding refuses them or gives commands that encode to the
//! same bytes, and applying those does not panic.
#![no_main]

use engine::log::{BatchHeader, decode, encode};
use engine::{Growth, Meter, WriteContext, apply, growth};
use keyspace::ShardState;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let mut rest = bytes;
    let Ok(header) = BatchHeader::decode(&mut rest) else {
        return;
    };
    let mut again = Vec::new();
    header.encode(&mut again);
    let mut keyspace = ShardState::new(1);
    keyspace.set_stamp(header.stamp);
    let mut args = Vec::new();
    while let Ok((command, db)) = decode(&mut rest, &mut args) {
        encode(&mut again, command.id, db, &args[1..]);
        assert_eq!(again, bytes[..bytes.len() - rest.len()]);
        // Half a gigabyte of zeros is a valid wish, but takes long.
        if command.spec.name == "setrange" && args[2].len() > 5
            || matches!(command.spec.growth.of(&args), Growth::Adds(_))
                && growth::predict(&keyspace, command, db, &args) > 16 << 20
        {
            continue;
        }
        let meter = Meter::default();
        let context = WriteContext::new(db, header.stamp, header.seed, &meter);
        apply(&mut keyspace, command, &args, context);
    }
});
