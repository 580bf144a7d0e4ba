//! Any change of a key's digest must be visible to the validation of transactions, whole-keyspace reads and slot moves.

use std::collections::BTreeMap;

use base::{Db, ShardId, SlotRange, Timestamp};
use keyspace::{PageCursor, Pages, ShardState};

use crate::determinism::load;
use crate::in_process::InProcess;
use crate::random_calls::{Random, RandomCalls};

type Digests = BTreeMap<(Db, Vec<u8>), Vec<u8>>;

/// All that a consistency check hashes of each live key, except its version.
fn digests(keyspace: &ShardState) -> Digests {
    let mut digests = Digests::new();
    for db in Db::standard() {
        keyspace.for_each(db, keyspace.stamp(), &mut |entry| {
            let head = (entry.kind(), entry.encoding(), entry.expires_at());
            let mut bytes = format!("{head:?}").into_bytes();
            entry.for_each_piece(&mut |piece| bytes.extend_from_slice(piece));
            digests.insert((db, entry.key().to_vec()), bytes);
        });
    }
    digests
}

fn page(keyspace: &ShardState, since: Option<u64>) -> Vec<u8> {
    let (page, next) = keyspace.page(
        SlotRange::ALL,
        &base::KeyFilter::ALL,
        since.map_or(keyspace::Phase::Early, keyspace::Phase::Since),
        PageCursor::default(),
        1 << 30,
    );
    assert!(next.is_none());
    page
}

/// The keys at the target of a move that began with an early copy; `None` if it refuses them, and the move starts over.
fn moved(source: &ShardState, early: &[u8], since: u64) -> Option<Digests> {
    let mut target = ShardState::new(0x5eed);
    target.slots.set_empty(ShardId(1));
    assert!(target.staging.stage(1, 0, early));
    let pages = Pages {
        nonce: 1,
        early: 1,
        staged: 1,
        last: &page(source, Some(since)),
    };
    target.accept_slots(
        &source.departure(SlotRange::ALL, &base::KeyFilter::ALL),
        pages,
    )?;
    Some(digests(&target))
}

/// The state that a consistent read of all shards compares.
fn mark(keyspace: &ShardState) -> (u64, usize) {
    let keys = Db::standard().map(|db| keyspace.len(db));
    (keyspace.changes(), keys.sum())
}

#[test]
fn no_change_of_a_key_is_hidden_from_validation() {
    let mut changes = 0;
    for seed in 0..12 {
        let mut calls = RandomCalls::new(seed);
        let mut process = InProcess::new(Timestamp::from_millis(1_750_000_000_000));
        process.keyspace.set_stamp(process.now);
        let group = ["stream", "hash", ""][seed as usize % 3];
        for _ in 0..600 {
            let call = calls.generated(|spec| {
                let is_slow = ["pfselftest", "setbit", "setrange", "bitfield"].contains(&spec.name);
                spec.group.starts_with(group) && !is_slow
            });
            let keyspace = &process.keyspace;
            let (before, marked, now) = (digests(keyspace), mark(keyspace), process.now);
            let (early, since) = (page(keyspace, None), keyspace.changes());
            let version = |(db, key): &(Db, Vec<u8>)| keyspace.version(*db, key, now);
            let versions: Vec<_> = before.keys().map(version).collect();

            process.call(&call);
            let (keyspace, call) = (&process.keyspace, call.join(&b' '));
            let (after, call) = (digests(keyspace), call.escape_ascii());
            if after == before {
                continue;
            }
            changes += 1;
            for ((name, digest), version) in before.iter().zip(versions) {
                let is_hidden = keyspace.is_at(name.0, &name.1, version);
                assert!(!is_hidden || after.get(name) == Some(digest), "{call}");
            }
            for (db, key) in after.keys().filter(|name| !before.contains_key(name)) {
                let absent = keyspace::Version::Absent(since);
                assert!(!keyspace.is_at(*db, key, absent), "{call}");
            }
            assert_ne!(mark(keyspace), marked, "{call}");
            let arrived = moved(keyspace, &early, since);
            assert!(arrived.is_none_or(|keys| keys == after), "{call}");
        }
    }
    assert!(changes > 1000, "only {changes} calls changed a key");
}

#[test]
fn watch_ignores_consumer_groups_and_sees_any_other_change() {
    let mut process = InProcess::new(Timestamp::from_millis(1_750_000_000_000));
    let mut is_seen = |calls: &[&str]| {
        let watched = process.keyspace.watch(Db::default(), b"s", process.now);
        for call in calls {
            let reply = process.call(&call.split(' ').collect::<Vec<_>>());
            assert!(!reply.to_string().contains("(error)"), "{call}: {reply}");
        }
        let mut snapshot = Vec::new();
        process.keyspace.begin_snapshot();
        while !process.keyspace.snapshot_step(usize::MAX, &mut snapshot) {}
        let keyspace = load(&snapshot, &mut Random::new(1));
        !keyspace.is_watched_at(Db::default(), b"s", watched)
    };
    assert!(is_seen(&["xadd s 1 f v", "xadd s 2 f v"]));
    assert!(!is_seen(&["xgroup create s g 0"]));
    assert!(!is_seen(&[
        "xreadgroup group g c streams s >",
        "xack s g 1"
    ]));
    assert!(is_seen(&["expire s 100", "xack s g 2"]));
    assert!(is_seen(&["xgroup setid s g 0", "xadd s 3 f v"]));
    assert!(is_seen(&["copy s t", "xgroup destroy s g", "rename t s"]));
}
