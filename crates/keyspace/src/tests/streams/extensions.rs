//! The stream state that format 2 added: released entries, the claim order and deduplication records.

use std::io::Cursor;

use base::{Format, Timestamp};

use super::{DB, Model, add, deliver, id, load, snapshot, stream};
use crate::{Idmp, IdmpTracked, Scanned, ShardState, View, scan_snapshot};

const SETTINGS: Idmp = Idmp {
    duration_secs: 5,
    max_size: 10_000,
    added: 7,
    duplicates: 9,
};

/// Adds `count` released entries, tied deliveries, and records of each of two producers.
pub(super) fn extend(keyspace: &mut ShardState, key: &[u8], count: u64) {
    let done = keyspace.change_stream_metadata(DB, key, |stream| {
        stream.set_idmp(SETTINGS);
        for number in 0..count {
            for producer in [b"one", b"two"] {
                assert!(stream.record_idmp(producer, &number.to_le_bytes(), id(number)));
            }
        }
        stream.change_group(b"group", |group| {
            for number in (0..count).rev() {
                group.release(id(2 * number), number);
                group.assign_last(id(2 * number + 1), b"Alice", Timestamp::from_millis(8), 1);
            }
        })
    });
    assert_eq!(done, Ok(Some(Some(()))));
}

fn extended(count: u64) -> ShardState {
    let mut keyspace = ShardState::new(7);
    add(&mut keyspace, b"key", 0..2 * count, b"v");
    deliver(&mut keyspace, b"key", 0..2 * count, b"Alice");
    extend(&mut keyspace, b"key", count);
    keyspace
}

#[test]
fn large_state_survives_a_snapshot_and_reaches_the_last_fragment() {
    let mut keyspace = extended(5000);
    let bytes = snapshot(&mut keyspace);
    let restored = load(&bytes);
    restored.check();
    Model::of(&keyspace).assert_shown_by(&restored);
    let mut last_fragments = 0;
    let scanned = scan_snapshot(Cursor::new(bytes), &mut |scanned| {
        if let Scanned::Fragment(fragment) = scanned
            && let View::Stream(stream) = fragment.value
            && fragment.is_last
        {
            last_fragments += 1;
            assert_eq!(stream.idmp(), SETTINGS);
            assert_eq!(stream.idmp_tracked(Timestamp::ZERO).records, 10_000);
            let released = stream.group(b"group").unwrap().released();
            let expected = (0..5000).rev().map(|number| id(2 * number));
            assert!(released.map(|pending| pending.id).eq(expected));
        }
        Ok(())
    });
    scanned.unwrap();
    assert_eq!(last_fragments, 1);
}

#[test]
fn records_expire_on_time_and_are_freed_in_bounded_steps() {
    let mut keyspace = extended(600);
    let after = |ms| Timestamp::from_millis(id(0).ms + ms);
    let find = |ms| stream(&keyspace, b"key").find_idmp(b"one", &[0; 8], after(ms));
    assert_eq!((find(4999), find(5000)), (Some(id(0)), None));
    let tracked = IdmpTracked {
        producers: 2,
        records: 1194,
        expired: 6,
    };
    assert_eq!(stream(&keyspace, b"key").idmp_tracked(after(5000)), tracked);
    let before = (keyspace.memory_used(), keyspace.data_bytes());
    for left in [344, 88, 0] {
        let expired = keyspace.change_stream_metadata(DB, b"key", |stream| {
            stream.expire_idmp(Some(b"two"), after(9000));
            stream.idmp_tracked(after(9000)).expired
        });
        assert_eq!(expired, Ok(Some(left)));
        keyspace.check();
    }
    assert!(keyspace.memory_used() + 1200 * 80 < before.0);
    assert!(keyspace.data_bytes() + 1200 * 80 < before.1);
}

#[test]
fn watch_ignores_metadata_changes_from_format_2_on_and_validation_only_in_format_2() {
    for (format, for_watch, for_validation) in [
        (Format::V1, false, false),
        (Format::V2, true, true),
        (Format::V3, true, false),
    ] {
        let mut keyspace = ShardState::new(7);
        keyspace.set_format(format);
        add(&mut keyspace, b"key", 0..1, b"v");
        let version = keyspace.version(DB, b"key", Timestamp::ZERO);
        let made = keyspace
            .change_stream_metadata(DB, b"key", |stream| stream.make_group(b"g", id(0), None));
        assert_eq!(made, Ok(Some(true)));
        assert_eq!(keyspace.is_watched_at(DB, b"key", version), for_watch);
        assert_eq!(keyspace.is_at(DB, b"key", version), for_validation);
    }
}
