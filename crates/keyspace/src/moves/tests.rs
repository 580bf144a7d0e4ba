mod cold;

use base::{Db, Format, ShardId, Slot, SlotRange, Timestamp};

use super::{PageCursor, Pages, Phase, SAMPLE_ENTRIES};
use crate::{
    Absent, Class, Classes, End, Expiry, ShardState, SnapshotLoader, StreamId, Trim, TrimWork,
};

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

fn pass(source: &ShardState, range: SlotRange, phase: Phase) -> Vec<Vec<u8>> {
    let (mut pages, mut cursor) = (Vec::new(), Some(PageCursor::default()));
    while let Some(from) = cursor {
        let (page, next) = source.page(range, &base::KeyFilter::ALL, phase, from, 300);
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
    let mut late = pass(source, range, since.map_or(Phase::Whole, Phase::Since));
    let last = late.pop().unwrap();
    for (number, page) in early.iter().chain(&late).enumerate() {
        assert!(target.staging.stage(9, number, page));
        // Also a replica that has decoded only some of them must get the same keys.
        if number < early.len() / 2 {
            target.decode_staged(true);
        }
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
        .change_list(db(), b"list", Absent::Create, push)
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
    assert_eq!(
        empty.staging.records[1].load().unwrap()[..],
        *b"of an abandoned attempt"
    );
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

    // Only the shard on which a key was created and removed has a record of it.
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
    let (since, early) = (source.changes(), pass(&source, range, Phase::Early));
    source.remove(db(), b"key1");
    source.set(db(), b"key2", b"new", Expiry::Clear);
    assert!(pass(&source, range, Phase::Since(since)).concat().len() < 1100);
    let since = Some(since);

    let other = Db::new(1);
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

const LARGE: [&str; 6] = ["zset", "hash", "set", "list", "stream", "string"];
const ELEMENTS: u64 = 20_000;

/// Adds an element to each of [`LARGE`]. Beyond [`ELEMENTS`], it also removes one and changes another.
fn write_large(keyspace: &mut ShardState, number: u64) {
    let element = |number: u64| format!("{number:040}").into_bytes();
    let (new, old) = (element(number), number.checked_sub(ELEMENTS));
    let others = old.map(|old| (element(old), element(ELEMENTS / 2 + old)));
    let zset = keyspace.change_sorted_set(db(), b"zset", Absent::Create, |zset| {
        zset.set(&new, 0.0);
        if let Some((gone, changed)) = &others {
            zset.remove(gone);
            zset.remove(changed);
            zset.set(changed, -0.0);
        }
    });
    let hash = keyspace.change_hash(db(), b"hash", Absent::Create, |hash| {
        hash.set_with_expiry(&new, b"", Expiry::At(at(9000)));
        if let Some((gone, changed)) = &others {
            hash.remove(gone);
            hash.set_expiry(changed, None);
        }
    });
    let set = keyspace.change_members(db(), b"set", Absent::Create, |set| {
        set.add(&new);
        others.iter().for_each(|(gone, _)| _ = set.remove(gone));
    });
    let list = keyspace.change_list(db(), b"list", Absent::Create, |list| {
        list.push(End::Head, &[&new]);
        old.inspect(|_| drop(list.pop(End::Tail)));
    });
    let stream = keyspace.change_stream(db(), b"stream", Absent::Create, |stream| {
        let id = StreamId { ms: number, seq: 1 };
        stream.append(id, &[b"field", &new]);
        stream.trim(Trim::MaxLen(ELEMENTS), TrimWork::Exact);
    });
    assert!([zset, hash, set, list, stream].iter().all(Result::is_ok));
    keyspace.append(db(), b"string", &new).unwrap();
}

fn content(keyspace: &ShardState, key: &str) -> (u32, Vec<u8>) {
    let (entry, mut bytes) = (keyspace.entry(db(), key.as_bytes()).unwrap(), Vec::new());
    entry.for_each_piece(&mut |piece| bytes.extend_from_slice(piece));
    (entry.version(), bytes)
}

/// Moves large values that are written between any two early pages. Returns the bytes of the early and of the locked pass.
fn move_busy_values(between_passes: fn(&mut ShardState)) -> (usize, usize) {
    let ((mut source, mut target), range) = (pair(), SlotRange::ALL);
    (0..ELEMENTS).for_each(|number| write_large(&mut source, number));
    let (since, mut early, mut cursor) =
        (source.changes(), Vec::new(), Some(PageCursor::default()));
    while let Some(from) = cursor {
        let (page, next) = source.page(range, &base::KeyFilter::ALL, Phase::Early, from, 64 << 10);
        write_large(&mut source, ELEMENTS + early.len() as u64);
        early.push(page);
        cursor = next;
    }
    between_passes(&mut source);
    let locked = pass(&source, range, Phase::Since(since)).concat().len();
    let keys = accept(&source, &mut target, range, &early, Some(since));
    assert_eq!(keys, Some(LARGE.len()));
    target.check();
    for key in LARGE {
        assert!(content(&source, key) == content(&target, key), "{key}");
    }
    source.drop_slots(range, &base::KeyFilter::ALL, TARGET);
    assert!(base::lock(&source.frozen).get(db(), b"zset").is_none());
    (early.concat().len(), locked)
}

#[test]
fn the_locked_pass_carries_only_the_changed_elements_of_busy_values() {
    let (early, locked) = move_busy_values(|_| {});
    assert!(
        early > 5_000_000 && locked < early / 50,
        "{locked} of {early}"
    );
}

#[test]
fn a_new_leader_and_format_2_send_changed_values_whole() {
    let new_leader = |source: &mut ShardState| *source = restored(source);
    for change in [new_leader, |source: &mut ShardState| {
        source.set_format(Format::V2);
    }] {
        let (early, locked) = move_busy_values(change);
        assert!(locked > early * 9 / 10, "{locked} of {early}");
    }
}

#[test]
fn a_move_survives_the_loss_of_its_caches() {
    let (early, locked) = move_busy_values(|source| {
        assert!(source.move_progress() > 0 && source.page_effort(Phase::Whole) > 1_000_000);
        source.drop_move_caches();
        assert_eq!(
            (source.move_progress(), source.page_effort(Phase::Whole)),
            (0, 0)
        );
    });
    assert!(locked > early * 9 / 10, "{locked} of {early}");
}

#[test]
fn a_value_that_is_replaced_during_a_move_arrives_as_it_is() {
    move_busy_values(|source| {
        for (from, to) in [("set", "other"), ("hash", "set"), ("other", "hash")] {
            source.rename(db(), from.as_bytes(), to.as_bytes());
        }
        source.set(db(), b"string", &[7; 5000], Expiry::At(at(9000)));
    });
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
        let db = Db::new(u8::from(number % 8 == 0));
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
