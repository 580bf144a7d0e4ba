use base::{Db, ShardId, Slot, SlotRange, Timestamp};

use super::{PageCursor, Pages, SAMPLE_ENTRIES};
use crate::{Absent, Class, Classes, End, Expiry, ShardState, SnapshotLoader};

const TARGET: ShardId = ShardId(1);

fn db() -> Db {
    Db::default()
}

fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

fn pair() -> (ShardState, ShardState) {
    let mut target = ShardState::new(7);
    target.slots.set_empty(TARGET);
    (ShardState::new(7), target)
}

fn finish_snapshot(keyspace: &mut ShardState) -> ShardState {
    let mut bytes = Vec::new();
    while !keyspace.snapshot_step(1, &mut bytes) {}
    let mut loader = SnapshotLoader::new();
    loader.feed(&bytes).unwrap();
    loader.finish().unwrap()
}

fn restored(keyspace: &mut ShardState) -> ShardState {
    keyspace.begin_snapshot();
    finish_snapshot(keyspace)
}

fn pass(source: &ShardState, range: SlotRange, since: Option<u64>) -> Vec<Vec<u8>> {
    let (mut pages, mut cursor) = (Vec::new(), Some(PageCursor::default()));
    while let Some(from) = cursor {
        let (page, next) = source.page(range, &base::KeyFilter::ALL, since, from, 300);
        pages.push(page);
        cursor = next;
    }
    pages
}

fn accept(
    source: &ShardState,
    target: &mut ShardState,
    range: SlotRange,
    early: &[Vec<u8>],
    since: Option<u64>,
) -> Option<usize> {
    let mut late = pass(source, range, since);
    let last = late.pop().unwrap();
    for (number, page) in early.iter().chain(&late).enumerate() {
        assert!(target.staging.stage(9, number, page));
    }
    let pages = Pages {
        nonce: 9,
        early: early.len(),
        staged: early.len() + late.len(),
        last: &last,
    };
    target.accept_slots(&source.departure(range, &base::KeyFilter::ALL), pages)
}

fn move_slots(source: &mut ShardState, target: &mut ShardState, range: SlotRange) {
    accept(source, target, range, &[], None).unwrap();
    source.drop_slots(range, &base::KeyFilter::ALL, target.slots.shard());
    source.check();
    target.check();
}

#[test]
fn snapshots_that_run_during_a_move_keep_the_state_before_it() {
    let (mut source, mut target) = pair();
    for number in 0..500 {
        let key = format!("key{number}");
        source.set(db(), key.as_bytes(), b"1", Expiry::At(at(1000 + number)));
    }
    let push = |list: &mut crate::ListMut<'_>| list.push(End::Tail, &[&[0; 100][..]; 500]);
    source
        .change_list(db(), b"list", Absent::Make, push)
        .unwrap();
    target.staging.stage(1, 0, b"of an abandoned attempt");
    source.begin_snapshot();
    target.begin_snapshot();
    let range = SlotRange::new(0, 12_000).unwrap();
    let moving = source.keys_in(range);
    move_slots(&mut source, &mut target, range);
    assert_eq!((source.len(db()), target.len(db())), (501 - moving, moving));
    assert_eq!(target.staging.bytes(), 0);

    let (before, empty) = (finish_snapshot(&mut source), finish_snapshot(&mut target));
    assert!(before.slots.is_whole() && before.len(db()) == 501);
    assert!(empty.slots.map().ranges_of(TARGET).next().is_none() && empty.len(db()) == 0);
    assert_eq!(empty.staging.records[1][..], *b"of an abandoned attempt");
    for keyspace in [&mut source, &mut target] {
        let after = restored(keyspace);
        assert_eq!(after.len(db()), keyspace.len(db()));
        assert_eq!(after.slots.map().ranges_of(TARGET).next(), Some(range));
    }
}

#[test]
fn watch_sees_changes_across_a_move_and_nothing_else() {
    let keys: [&[u8]; 6] = [b"same", b"absent", b"before", b"after", b"come", b"gone"];
    let (mut source, mut target) = pair();
    for key in [keys[0], keys[2], keys[3]] {
        source.set(db(), key, b"1", Expiry::Clear);
    }
    let versions = keys.map(|key| source.version(db(), key, at(0)));
    source.set(db(), b"before", b"2", Expiry::Clear);
    source.set(db(), b"come", b"2", Expiry::Clear);
    move_slots(&mut source, &mut target, SlotRange::ALL);
    target.set(db(), b"after", b"2", Expiry::Clear);
    target.remove(db(), b"come");
    target.set(db(), b"gone", b"2", Expiry::Clear);
    target.remove(db(), b"gone");
    let mut target = restored(&mut target);
    let unchanged = [0, 1, 2, 3, 4, 5].map(|at| target.is_at(db(), keys[at], versions[at]));
    assert_eq!(unchanged, [true, true, false, false, false, false]);

    // Only the shard that saw a key come and go knows of it.
    move_slots(&mut target, &mut source, SlotRange::ALL);
    let source = restored(&mut source);
    assert!(source.slots.is_whole() && source.is_at(db(), keys[0], versions[0]));
    assert!(!source.is_at(db(), b"gone", versions[5]));
}

#[test]
fn a_key_that_expired_at_the_source_stays_expired_where_the_clock_is_behind() {
    let (mut source, mut target) = pair();
    source.set(db(), b"expired", b"1", Expiry::At(at(100)));
    source.set(db(), b"live", b"1", Expiry::At(at(300)));
    source.set_stamp(at(200));
    target.events.want(Classes::EVERY.with(Class::New));
    source.events.want(Classes::EVERY.with(Class::New));
    move_slots(&mut source, &mut target, SlotRange::ALL);
    assert!(target.entry(db(), b"expired").is_none());
    assert_eq!(
        target.entry(db(), b"live").unwrap().expires_at(),
        Some(at(300))
    );
    let notices = [source.events.take(), target.events.take()].concat();
    let events: Vec<_> = notices.iter().map(|it| (it.event, &it.key[..])).collect();
    assert_eq!(events, [("expired", &b"expired"[..])]);
}

#[test]
fn the_locked_pass_carries_only_changes_and_notices_what_the_early_one_lacks() {
    let (mut source, mut target) = pair();
    let range = SlotRange::ALL;
    for number in 0..100 {
        source.set(
            db(),
            format!("key{number}").as_bytes(),
            &[0; 1000],
            Expiry::Clear,
        );
    }
    let (since, early) = (Some(source.changes()), pass(&source, range, None));
    source.remove(db(), b"key1");
    source.set(db(), b"key2", b"new", Expiry::Clear);
    assert!(pass(&source, range, since).concat().len() < 1100);

    let other = Db::new(1).unwrap();
    source.swap_dbs(db(), other);
    assert_eq!(accept(&source, &mut target, range, &early, since), None);
    assert!(!target.slots.is_for(b"key2") && target.staging.bytes() == 0);
    source.swap_dbs(db(), other);
    assert_eq!(accept(&source, &mut target, range, &early, since), Some(99));
    assert_eq!(
        target.entry(db(), b"key2").unwrap().string(),
        Some(&b"new"[..])
    );
}

#[test]
fn a_batch_has_at_least_one_slot_and_stays_within_its_limit() {
    let (mut source, _) = pair();
    source.set(db(), b"foo", &[0; 5000], Expiry::Clear);
    let slot = Slot::of_key(b"foo").number();
    let from = |first| {
        source.batch_of(
            SlotRange::new(first, 16383).unwrap(),
            &base::KeyFilter::ALL,
            1000,
        )
    };
    assert_eq!(from(0), (SlotRange::new(0, slot - 1).unwrap(), 0));
    assert_eq!(
        from(slot),
        (SlotRange::new(slot, slot).unwrap(), source.data_bytes())
    );
    assert_eq!(from(slot + 1).0.last, SlotRange::ALL.last);
}

#[test]
fn the_slots_add_up_to_about_the_memory_in_use() {
    let mut keyspace = ShardState::new(1);
    for number in 0..20_000 {
        let key = format!("{{{}}}{number}", number % 4);
        let db = Db::new(u8::from(number % 8 == 0)).unwrap();
        keyspace.set(db, key.as_bytes(), &[0; 200], Expiry::Clear);
    }
    let slots = base::SlotRange::ALL.slots();
    let bytes: usize = slots
        .map(|slot| keyspace.slot_bytes(slot, |_, _| {}).0)
        .sum();
    let used = keyspace.memory_used();
    assert!(bytes.abs_diff(used) < used / 10, "{bytes} of {used}");
    assert_eq!(
        keyspace.slot_bytes(Slot::of_key(b"0"), |_, _| {}).1,
        2 * SAMPLE_ENTRIES
    );
}
