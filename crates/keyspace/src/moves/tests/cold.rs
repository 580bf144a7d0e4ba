//! Moves with every value on disk.

use base::KeyFilter;

use super::*;
use crate::StateDigest;
use crate::tier::Fetch;
use crate::tier::attempt;
use crate::tier::take_damage;
use crate::tier::testing::MemoryStore;

const PAGE_BYTES: usize = 64 << 10;
const JOBS: u64 = 1000;

/// Adds a job to a list, to a stream, and as a key.
fn produce(state: &mut ShardState, number: u64) {
    let (job, id) = (
        format!("{number:08}").repeat(250).into_bytes(),
        StreamId { ms: number, seq: 1 },
    );
    let list = state.change_list(db(), b"list", Absent::Create, |it| {
        it.push(End::Head, &[&job]);
    });
    let stream = state.change_stream(db(), b"stream", Absent::Create, |it| {
        it.append(id, &[b"f", &job]);
    });
    assert!(list.is_ok() && stream.is_ok());
    state.set(db(), number.to_string().as_bytes(), &job, Expiry::Clear);
}

fn backlog() -> (ShardState, ShardState) {
    let (mut source, target) = pair();
    (0..JOBS).for_each(|number| produce(&mut source, number));
    source.append(db(), b"string", &[5; 1_000_000]).unwrap();
    let hash = source.change_hash(db(), b"hash", Absent::Create, |hash| {
        (0..200).for_each(|field| _ = hash.set(&[field], &[field; 1000]));
    });
    hash.unwrap();
    (source, target)
}

/// Reads a pass as a shard does, which blocks only in a job.
fn attempted_pass(source: &ShardState, store: &MemoryStore, phase: Phase) -> Vec<Vec<u8>> {
    let (mut pages, mut cursor, mut held) = (Vec::new(), Some(PageCursor::default()), Vec::new());
    while let Some(from) = cursor {
        let io = || (store.reads(), store.segments().len());
        let (before, is_job) = (io(), source.page_effort(phase) == usize::MAX);
        let read =
            attempt(|| source.page(SlotRange::ALL, &KeyFilter::ALL, phase, from, PAGE_BYTES));
        assert!(is_job || io() == before);
        match read {
            Ok((page, next)) => {
                pages.push(page);
                (cursor, held) = (next, Vec::new());
            }
            Err(fetches) => {
                assert!(
                    fetches.len() < 80 && held.len() < 3,
                    "a page finds its own misses together"
                );
                fetches.iter().for_each(Fetch::run);
                held.push(fetches);
            }
        }
    }
    pages
}

fn stage(target: &mut ShardState, first: usize, pages: &[Vec<u8>]) {
    for (number, page) in (first..).zip(pages) {
        assert!(target.staging.stage(9, number, page));
        target.decode_staged(first == 0);
    }
}

#[test]
fn cold_values_give_the_same_pages_and_stay_cold() {
    let (mut source, _) = backlog();
    let hot = attempted_pass(&source, &MemoryStore::default(), Phase::Early);
    let (store, mut extents) = (MemoryStore::attach(&mut source), 0);
    source.relieve().unwrap();
    assert!(attempted_pass(&source, &store, Phase::Early) == hot);
    assert_eq!(source.tier.loaded_bytes(), 0);
    source.for_each(db(), at(0), &mut |it| {
        it.for_each_extent(&mut |_| extents += 1);
    });
    assert!(
        store.reads() < extents + hot.len(),
        "{} of {extents}",
        store.reads()
    );
}

#[test]
fn a_busy_backlog_moves_in_little_memory_and_is_not_read_under_the_lock() {
    // Whether the source spills only after the early pass, and the target restarts then.
    for is_disturbed in [false, true] {
        let ((mut source, mut target), (_, mut hot)) = (backlog(), pair());
        let [from, to] = [&mut source, &mut target].map(MemoryStore::attach);
        if !is_disturbed {
            source.relieve().unwrap();
        }
        let (empty, since) = (target.memory_used(), source.changes());
        let early = attempted_pass(&source, &from, Phase::Early);
        assert!(
            base::lock(&source.frozen)
                .get(db(), b"list")
                .unwrap()
                .has_cold_parts()
        );
        stage(&mut target, 0, &early);
        stage(&mut hot, 0, &early);
        assert!(target.memory_used() - empty < target.staging.bytes() / 20);
        if is_disturbed {
            let (mut bytes, mut loader) =
                (Vec::new(), SnapshotLoader::with_store(Some(to.clone())));
            target.begin_snapshot();
            assert!(target.snapshot_step(usize::MAX, &mut bytes) && bytes.len() < 100_000);
            loader.feed(&bytes).unwrap();
            target = loader.finish().unwrap();
        }
        assert_eq!(
            StateDigest::begin(&target).value(),
            StateDigest::begin(&hot).value()
        );

        (JOBS..JOBS + 10).for_each(|number| produce(&mut source, number));
        let popped =
            source.change_list(db(), b"list", Absent::Create, |it| drop(it.pop(End::Tail)));
        let changed = source.change_hash(db(), b"hash", Absent::Create, |it| it.remove(&[7]));
        assert!(
            popped.is_ok() && changed.is_ok() && source.append(db(), b"string", b"more").is_ok()
        );
        source.relieve().unwrap();
        let before = from.reads() + to.reads();
        let late = attempted_pass(&source, &from, Phase::Since(since));
        assert!(late.concat().len() < 150_000);
        stage(&mut target, early.len(), &late);
        let pages = Pages {
            nonce: 9,
            early: early.len(),
            staged: early.len() + late.len(),
            last: &[],
        };
        let departure = source.departure(SlotRange::ALL, &KeyFilter::ALL);
        for target in [&mut target, &mut hot] {
            if !target.tier.is_on() {
                stage(target, early.len(), &late);
            }
            assert_eq!(
                target.accept_slots(&departure, pages),
                Some(source.len(db()))
            );
        }
        let reads = from.reads() + to.reads() - before;
        assert!(is_disturbed || reads < 25, "{reads}");
        assert!(target.memory_used() + 6_500_000 < hot.memory_used());
        target.check();
        source.for_each(db(), at(0), &mut |entry| {
            let key = str::from_utf8(entry.key()).unwrap();
            assert!(
                [&target, &hot]
                    .iter()
                    .all(|it| content(it, key) == content(&source, key)),
                "{key}"
            );
        });
    }
}

#[test]
fn no_target_accepts_a_damaged_value() {
    let (mut source, _) = backlog();
    let store = MemoryStore::attach(&mut source);
    source.relieve().unwrap();
    store.set_damaged(true);
    for key in ["7", "string", "hash", "list", "stream"] {
        let slot = Slot::of_key(key.as_bytes()).number();
        let range = SlotRange::new(slot, slot).unwrap();
        assert_eq!(
            accept(&source, &mut pair().1, range, &[], None),
            None,
            "{key}"
        );
        assert!(take_damage().is_some());
    }
}

#[test]
fn a_batch_without_an_early_pass_is_decoded_as_it_arrives() {
    let (source, mut target) = backlog();
    target.tier.store = Some(MemoryStore::with_target(1 << 30));
    let pages = attempted_pass(&source, &MemoryStore::default(), Phase::Whole);
    for (number, page) in pages.iter().enumerate() {
        assert!(target.staging.stage(9, number, page));
        target.decode_staged(false);
    }
    assert_eq!(target.staging.decoded_pages(), pages.len());
}
