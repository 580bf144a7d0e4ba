//! Defragmentation reaches the memory of every type, and changes nothing but addresses.

use base::defrag::Cursor;
use base::{Db, Timestamp};
use keyspace::ShardState;
use keyspace::tier::testing::MemoryStore;

use crate::in_process::InProcess;
use crate::random_calls::RandomCalls;

const NOW: Timestamp = Timestamp::from_millis(1_750_000_000_000);

/// The number of rounds, and their commands. `#` is the round and `@` a value of 100 bytes.
const SHAPES: &[(usize, &str)] = &[
    (5000, "set {k}# v ex #"),
    (300, "set {k}# @, append {k}# @@@"),
    (5000, "hset k # v, hexpire k # fields 1 #"),
    (400, "sadd {k}# @"),
    (5000, "zadd k 1 #"),
    (1000, "rpush k @@@"),
    (
        1000,
        "xadd k * f @, xgroup create k g 0, xreadgroup group g c streams k >",
    ),
    (1000, "json.set k $ {} nx, json.set k $.@# \"@\""),
    (1000, "json.set k $ [] nx, json.arrappend k $ \"@\""),
    (400, "json.set {k}# $ \"@\""),
    (1000, "arset k # @"),
    (1, "bf.reserve k 0.01 200000"),
    (100, "vadd k values 2 1 # # ef 1 setattr @@@@@@@@"),
];

/// The address and size of each block of one walk.
fn blocks(state: &mut ShardState, visits: usize, moves: bool) -> Vec<(usize, usize)> {
    let (mut cursor, mut all, mut is_done) = (Cursor::default(), Vec::new(), false);
    while !is_done {
        let before = all.len();
        is_done = state.defrag(&mut cursor, visits, &mut |address, bytes| {
            all.push((address, bytes));
            moves
        });
        assert!(all.len() - before <= visits + 256, "a step is short");
    }
    all
}

fn snapshot(state: &mut ShardState) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.begin_snapshot();
    assert!(state.snapshot_step(usize::MAX, &mut bytes));
    while state.take_discarded().is_some() {}
    bytes
}

fn assert_all_moves(state: &mut ShardState, shape: &str) {
    let observe = |state: &mut ShardState| {
        let mut idle = 0;
        let later = Timestamp::from_millis(NOW.millis() + 60_000);
        state.for_each(Db::default(), NOW, &mut |it| idle += it.idle_seconds(later));
        (snapshot(state), state.memory_used(), idle)
    };
    let (expected, old) = (observe(state), blocks(state, 1 << 30, false));
    assert!(
        blocks(state, 1, false) == old,
        "{shape}: steps miss or repeat blocks"
    );
    blocks(state, 50, true);
    let new = blocks(state, 1 << 30, false);
    assert_eq!(old.len(), new.len(), "{shape}");
    let moved = old.iter().zip(new).filter(|(old, new)| old.0 != new.0);
    let moved: usize = moved.map(|(old, _)| old.1).sum();
    let used = state.memory_used() - ShardState::new(0).memory_used();
    // The index of a database by expiry has a fixed size, and stays.
    assert!(
        moved + 4096 > used / 10 * 9,
        "{shape}: {moved} of {used} bytes"
    );
    assert!(observe(state) == expected, "{shape}: the state has changed");
}

#[test]
fn every_type_moves_when_hot_cold_or_loaded() {
    for (rounds, shape) in SHAPES {
        let mut process = InProcess::new(NOW);
        for round in 1..=*rounds {
            let calls = shape
                .replace('#', &round.to_string())
                .replace('@', &"v".repeat(100));
            for call in calls.split(", ") {
                process.call(&call.split(' ').collect::<Vec<_>>());
            }
        }
        let state = &mut process.keyspace;
        assert!(state.data_bytes() > 50_000, "{shape}");
        assert_all_moves(state, shape);
        let store = MemoryStore::attach(state);
        state.relieve().unwrap();
        let reads = store.reads();
        assert_all_moves(state, shape);
        assert_eq!(store.reads(), reads, "{shape}");
        state.for_each(Db::default(), NOW, &mut |it| assert!(it.warm()));
        process.call(&["lrange", "k", "0", "-1"]);
        process.call(&["xrange", "k", "-", "+"]);
        assert_all_moves(&mut process.keyspace, shape);
    }
}

#[test]
fn a_shared_value_is_not_copied() {
    let mut process = InProcess::new(NOW);
    for member in 0..1000 {
        process.call(&["zadd", "{k}", "1", &member.to_string()]);
    }
    process.call(&["copy", "{k}", "{k}2"]);
    assert!(blocks(&mut process.keyspace, 50, true).len() < 20);
    process.call(&["del", "{k}"]);
    assert!(blocks(&mut process.keyspace, 50, true).len() > 1000);
}

#[test]
fn steps_between_random_commands_change_no_reply_or_snapshot() {
    let (mut calls, mut cursor) = (RandomCalls::new(1), Cursor::default());
    let mut twins = [(); 2].map(|()| crate::rollback::process());
    let mut passes = 0;
    for round in 0..3000 {
        let call = calls.next();
        let [moved, plain] = twins.each_mut().map(|it| {
            let mut bytes = Vec::new();
            if it.keyspace.snapshot_running() {
                it.keyspace.snapshot_step(50, &mut bytes);
            } else if round % 100 == 0 {
                it.keyspace.begin_snapshot();
            }
            (it.call(&call).to_string(), bytes, it.keyspace.memory_used())
        });
        assert_eq!(moved, plain, "round {round}");
        passes += usize::from(twins[0].keyspace.defrag(&mut cursor, 500, &mut |_, _| true));
    }
    assert!(passes > 10);
}
