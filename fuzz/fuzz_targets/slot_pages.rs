//! Slot maps and the pages of a move: whatever the bytes are, they are refused or give a state that a snapshot restores.
#![no_main]

use base::{ShardId, SlotMap, SlotRange};
use keyspace::{Pages, ShardState, SnapshotLoader};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if let Some(map) = SlotMap::decode(&mut { bytes }) {
        let mut again = Vec::new();
        map.encode(&mut again);
        assert_eq!(SlotMap::decode(&mut &again[..]), Some(map));
    }
    let mut target = ShardState::new(1);
    target.slots.set_empty(ShardId(1));
    let pages = Pages {
        nonce: 1,
        early: 0,
        staged: 0,
        last: bytes,
    };
    let departure = ShardState::new(1).departure(SlotRange::ALL, &base::KeyFilter::ALL);
    if target.accept_slots(&departure, pages).is_some() {
        let mut snapshot = Vec::new();
        target.begin_snapshot();
        while !target.snapshot_step(usize::MAX, &mut snapshot) {}
        let mut loader = SnapshotLoader::new();
        loader.feed(&snapshot).unwrap();
        assert_eq!(loader.finish().unwrap().data_bytes(), target.data_bytes());
    }
});
