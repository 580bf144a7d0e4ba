//! Moves slots with the handover commands, with data of all types and under concurrent writes.

use std::collections::BTreeMap;

use base::{Db, ShardId, SlotMap, SlotRange, Timestamp};
use engine::cross::Outcome;
use engine::cross::handover::{
    ACCEPT, Batch, LEAVE, NONCE_MARK, PAGE, Pass, STAGE, must_be_synced, numbers,
};
use engine::cross::protocol::{self, COMMIT, RESOLVE};
use engine::cross::{EXPECT, GUARD, Guard, Halt, belief};
use engine::{Command, Meter, Reply, WriteContext, apply, by_name, log};
use keyspace::{Budget, Keyspace, PageCursor, ShardState, TransactionId};

use crate::determinism::{load, snapshot};
use crate::random_calls::{Random, RandomCalls};

const NOW: Timestamp = Timestamp::from_millis(1_750_000_000_000);
const TARGET: ShardId = ShardId(1);

/// Applies the commands as one entry, from their log encoding.
fn entry(keyspace: &mut ShardState, calls: &[(&Command, Db, &[&[u8]])]) -> Vec<Reply<'static>> {
    let (mut guard, mut replies) = (Guard::default(), Vec::new());
    for (command, db, args) in calls {
        let (mut bytes, mut decoded) = (Vec::new(), Vec::new());
        log::encode(&mut bytes, command.id, *db, args);
        let (command, db) = log::decode(&mut &bytes[..], &mut decoded).unwrap();
        let (stamp, seed) = (keyspace.stamp(), 1);
        let reply = guard.check(keyspace, command, &decoded).unwrap_or_else(|| {
            apply(
                keyspace,
                command,
                &decoded,
                WriteContext::new(db, stamp, seed, &Meter::default()),
            )
            .reply
        });
        guard.note(command, &decoded, &reply);
        replies.push(reply);
    }
    replies
}

fn run(keyspace: &mut ShardState, command: &Command, args: &[&[u8]]) -> Reply<'static> {
    entry(keyspace, &[(command, Db::default(), args)]).remove(0)
}

/// Runs a client's command behind a guard.
fn call(keyspace: &mut ShardState, call: &str) -> Reply<'static> {
    let (args, db): (Vec<&[u8]>, _) = (call.split(' ').map(str::as_bytes).collect(), Db::default());
    let guard: [&[u8]; 2] = [&1_u32.to_le_bytes(), b""];
    let calls = [
        (&GUARD, db, &guard[..]),
        (by_name(args[0]).unwrap(), db, &args[1..]),
    ];
    entry(keyspace, &calls).remove(1)
}

fn pair() -> (ShardState, ShardState) {
    let mut pair = (ShardState::new(5), ShardState::new(5));
    pair.1.slots.set_empty(TARGET);
    pair.0.set_stamp(NOW);
    pair.1.set_stamp(NOW);
    pair
}

fn batch(number: u64, from: &ShardState, to: &ShardState, range: SlotRange) -> Batch {
    let id = TransactionId {
        nonce: NONCE_MARK | number,
        home: to.slots.shard(),
        epoch: 0,
    };
    Batch {
        id,
        number,
        from: from.slots.shard(),
        range,
    }
}

/// Reads the pages of a pass, and the departure. `between` runs after each page.
fn read_pass(
    source: &mut ShardState,
    batch: Batch,
    pass: Pass,
    mut between: impl FnMut(&mut ShardState),
) -> (Vec<Vec<u8>>, Vec<u8>) {
    let (mut pages, mut cursor) = (Vec::new(), PageCursor::default().encode());
    loop {
        let args = [&batch.encode()[..], &pass.encode(), &cursor];
        let Reply::Array(parts) = run(source, &PAGE, &args) else {
            panic!("the source sends no page");
        };
        let [Reply::Bulk(page), .., Reply::Bulk(last)] = &parts[..] else {
            panic!("{parts:?}");
        };
        pages.push(page.to_vec());
        if parts.len() == 3 {
            return (pages, last.to_vec());
        }
        cursor = last.to_vec();
        between(source);
    }
}

fn leave(source: &mut ShardState, batch: Batch) -> Outcome {
    Outcome::of(
        &LEAVE,
        run(source, &LEAVE, &[&batch.encode(), &numbers([1500])]),
    )
}

fn accept(
    target: &mut ShardState,
    batch: Batch,
    early: &[Vec<u8>],
    late: &(Vec<Vec<u8>>, Vec<u8>),
) -> Outcome {
    let (last, staged) = late.0.split_last().unwrap();
    for (number, page) in (0..).zip(early.iter().chain(staged)) {
        let args = [&batch.encode()[..], &numbers([number]), page];
        assert_eq!(run(target, &STAGE, &args), Reply::Ok);
    }
    *target = load(&snapshot(target), &mut Random::new(1));
    let counts = numbers([early.len(), early.len() + staged.len()].map(|count| count as u64));
    Outcome::of(
        &ACCEPT,
        run(target, &ACCEPT, &[&batch.encode(), &counts, last, &late.1]),
    )
}

fn locked(since: Option<u64>) -> Pass {
    Pass {
        is_locked: true,
        since,
        page_bytes: 200,
    }
}

fn move_slots(number: u64, source: &mut ShardState, target: &mut ShardState, range: SlotRange) {
    let batch = batch(number, source, target, range);
    assert!(matches!(leave(source, batch), Outcome::Yes(..)));
    let pages = read_pass(source, batch, locked(None), |_| {});
    assert!(matches!(
        accept(target, batch, &[], &pages),
        Outcome::Yes(..)
    ));
    run(
        source,
        &COMMIT,
        &[&protocol::commit_argument(batch.id, NOW)],
    );
}

/// Each key with its full state.
fn content(keyspace: &ShardState) -> BTreeMap<(Db, Vec<u8>), (String, Vec<u8>)> {
    let mut all = BTreeMap::new();
    for db in Db::standard() {
        keyspace.for_each(db, NOW, &mut |entry| {
            let version = keyspace.version(db, entry.key(), NOW);
            let head = (entry.kind(), entry.encoding(), entry.expires_at(), version);
            let mut value = Vec::new();
            entry.for_each_piece(&mut |piece| value.extend_from_slice(piece));
            all.insert((db, entry.key().to_vec()), (format!("{head:?}"), value));
        });
    }
    all
}

fn fill_with_large_values(keyspace: &mut ShardState) {
    call(keyspace, "xgroup create stream group $ mkstream");
    call(keyspace, "setrange string 20000 end");
    for number in 0..700 {
        for add in [
            format!("hset hash field{number} value"),
            format!("hpexpire hash {} fields 1 field{number}", 5000 + number),
            format!("sadd set member{number}"),
            format!("zadd sorted {number} member{number}"),
            format!("rpush list an-element-that-fills-several-nodes-{number}"),
            format!("xadd stream * field {number}"),
            format!(
                "xreadgroup group group consumer{} count 1 streams stream >",
                number % 7
            ),
        ] {
            assert!(!call(keyspace, &add).is_error(), "{add}");
        }
    }
}

#[test]
fn every_key_arrives_as_it_is_while_writes_and_leaders_change() {
    let mut filled = pair().0;
    fill_with_large_values(&mut filled);
    let filled = snapshot(&mut filled);
    for seed in 0..12 {
        let (mut random, mut calls) = (Random::new(seed), RandomCalls::new(seed));
        let (mut source, mut target) = (load(&filled, &mut random), pair().1);
        let mut write = |keyspace: &mut ShardState| {
            let words = calls.generated(|spec| {
                !["swapdb", "flushall", "flushdb", "function"].contains(&spec.name)
            });
            let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            if let Some(command) = by_name(args[0]).filter(|it| it.spec.check(&args).is_ok()) {
                let db = Db::new(random.pick(&[0, 0, 3]));
                entry(keyspace, &[(command, db, &args[1..])]);
            }
            if random.one_in(150) {
                call(
                    keyspace,
                    random.pick(&["spop set", "lpop list", "append string x"]),
                );
                *keyspace = load(&snapshot(keyspace), &mut random);
            }
        };
        (0..300).for_each(|_| write(&mut source));
        let (batch, since) = (batch(1, &source, &target, SlotRange::ALL), source.changes());
        let unlocked = Pass {
            is_locked: false,
            ..locked(None)
        };
        let (early, _) = read_pass(&mut source, batch, unlocked, &mut write);
        assert!(matches!(leave(&mut source, batch), Outcome::Yes(..)));
        let mut source = load(&snapshot(&mut source), &mut Random::new(seed));
        let late = read_pass(&mut source, batch, locked(Some(since)), |_| {});
        let vote = accept(&mut target, batch, &early, &late);
        assert!(matches!(vote, Outcome::Yes(..)), "seed {seed}: {vote:?}");
        assert!(content(&target) == content(&source), "seed {seed}");
        assert_eq!(target.data_bytes(), source.data_bytes());
        run(
            &mut source,
            &COMMIT,
            &[&protocol::commit_argument(batch.id, NOW)],
        );
        assert_eq!((source.data_bytes(), source.next_expiry()), (0, None));
        assert!(target.slots.is_whole() && source.slots.map() == target.slots.map());
    }
}

#[test]
fn a_field_that_expired_at_the_source_stays_expired() {
    let (mut source, mut target) = pair();
    call(&mut source, "hset hash gone 1 stays 2");
    call(&mut source, "hpexpire hash 100 fields 1 gone");
    source.set_stamp(Timestamp::from_millis(NOW.millis() + 100));
    move_slots(1, &mut source, &mut target, SlotRange::ALL);
    assert_eq!(
        call(&mut target, "hkeys hash"),
        Reply::Array(vec![Reply::bulk(b"stays")])
    );
}

#[test]
fn commands_wait_for_a_move_and_are_then_sent_to_the_target() {
    // `foo` is in slot 12182, `bar` in 5061.
    let (mut source, mut target) = pair();
    let range = SlotRange::new(10_000, 16_383).unwrap();
    let batch = batch(1, &source, &target, range);
    leave(&mut source, batch);
    let cursor = Keyspace::cursor_at(range.first).to_string();
    for waiting in [
        "get foo",
        "mset bar 1 foo 1",
        "flushall",
        &format!("scan {cursor}"),
    ] {
        let halt = Halt::of(&call(&mut source, waiting));
        assert_eq!(halt, Some(Halt::Locked(batch.id)), "{waiting}");
    }
    assert_eq!(call(&mut source, "set bar 1"), Reply::Ok);
    let page = Reply::Array(vec![
        Reply::bulk(cursor.as_bytes()),
        Reply::Array(vec![Reply::bulk(b"bar")]),
    ]);
    assert_eq!(call(&mut source, "scan 0"), page);
    // A node that knows only this shard sends no guards.
    let unguarded = run(&mut source, by_name(b"set").unwrap(), &[b"bar", b"2"]);
    assert!(matches!(Halt::of(&unguarded), Some(Halt::Moved(_))));

    let pages = read_pass(&mut source, batch, locked(None), |_| {});
    accept(&mut target, batch, &[], &pages);
    run(
        &mut source,
        &COMMIT,
        &[&protocol::commit_argument(batch.id, NOW)],
    );
    let (old, new) = (SlotMap::even(1), SlotMap::even(1).with_owner(range, TARGET));
    assert_eq!(
        Halt::of(&call(&mut source, "incr foo")),
        Some(Halt::Moved(new.clone()))
    );
    assert_eq!(call(&mut target, "incr foo"), Reply::ONE);
    assert_eq!(call(&mut source, "scan 0"), page);
    let mut expect = |slots| run(&mut source, &EXPECT, &[&belief(slots, ShardId(0))]);
    assert_eq!(
        (Halt::of(&expect(&old)), expect(&new)),
        (Some(Halt::Moved(new.clone())), Reply::Ok)
    );
}

#[test]
fn an_old_belief_is_corrected_although_the_next_batch_has_begun() {
    let (mut source, mut target) = pair();
    let [first, second] = [(0, 99), (100, 199)].map(|it| SlotRange::new(it.0, it.1).unwrap());
    move_slots(1, &mut source, &mut target, first);
    let batch = batch(2, &source, &target, second);
    leave(&mut source, batch);
    let present = source.slots.map().clone();
    let mut expect = |slots| run(&mut source, &EXPECT, &[&belief(slots, ShardId(0))]);
    let (old, ahead) = (SlotMap::even(1), present.with_owner(second, TARGET));
    assert_eq!(Halt::of(&expect(&old)), Some(Halt::Moved(present.clone())));
    assert_eq!(expect(&present), Reply::Ok);
    assert_eq!(Halt::of(&expect(&ahead)), Some(Halt::Locked(batch.id)));
}

#[test]
fn a_target_at_its_hard_limit_takes_no_batch() {
    let (mut source, mut target) = pair();
    for number in 0..5000 {
        call(&mut source, &format!("set key:{number} {number:032}"));
    }
    let batch = batch(1, &source, &target, SlotRange::ALL);
    leave(&mut source, batch);
    let pass = Pass {
        page_bytes: 512 << 10,
        ..locked(None)
    };
    let (pages, departure) = read_pass(&mut source, batch, pass, |_| {});
    let args = [&batch.encode()[..], &numbers([0, 0]), &pages[0], &departure];
    let mut accept_with = |hard_bytes| {
        target.set_budget(Budget {
            hard_bytes,
            ..Budget::UNLIMITED
        });
        run(&mut target, &ACCEPT, &args)
    };
    // A leader grants this much even if its node has no memory left.
    assert!(accept_with(1 << 20).is_error());
    assert!(matches!(
        Outcome::of(&ACCEPT, accept_with(2 << 20)),
        Outcome::Yes(..)
    ));
}

#[test]
fn an_old_move_and_an_aborted_one_take_no_slots() {
    let (mut source, mut target) = pair();
    move_slots(7, &mut source, &mut target, SlotRange::ALL);
    move_slots(9, &mut target, &mut source, SlotRange::ALL);
    let old = batch(7, &source, &target, SlotRange::ALL);
    assert!(matches!(leave(&mut source, old), Outcome::Refused(_)));
    assert!(source.locks.is_empty());

    let aborted = batch(10, &source, &target, SlotRange::ALL);
    leave(&mut source, aborted);
    let pages = read_pass(&mut source, aborted, locked(None), |_| {});
    let id = protocol::ids_argument([aborted.id]);
    assert_eq!(run(&mut target, &RESOLVE, &[&id]), Reply::Null);
    assert_eq!(accept(&mut target, aborted, &[], &pages), Outcome::Stale(1));
    assert!(!target.slots.is_for(b"key"));
}

#[test]
fn only_the_steps_that_decide_ownership_wait_for_a_sync() {
    let is_synced = |command: &Command, nonce| {
        let (home, mut bytes) = (TARGET, Vec::new());
        let id = protocol::ids_argument([TransactionId {
            nonce,
            home,
            epoch: 0,
        }]);
        log::encode(&mut bytes, command.id, Db::default(), &[&id]);
        must_be_synced(&bytes)
    };
    assert!(is_synced(&engine::resize::LIMIT, 5));
    for command in [&LEAVE, &ACCEPT, &COMMIT, &RESOLVE] {
        assert!(is_synced(command, NONCE_MARK | 5));
    }
    assert!(!is_synced(&COMMIT, 5) && !is_synced(&STAGE, NONCE_MARK));
}
