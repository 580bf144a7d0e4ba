//! Lists and streams that spill by parts. The crate `engine` compares their results with those of hot ones.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use base::{Db, Timestamp};

use super::forgeries;
use super::snapshots::whole_snapshot;
use crate::tier::Counters;
use crate::tier::Cursor;
use crate::tier::Segment;
use crate::tier::SegmentId;
use crate::tier::Spill;
use crate::tier::Store;
use crate::tier::testing::MemoryStore;
use crate::{Absent, End, ShardState, SnapshotError, SnapshotLoader, StreamId, Trim, TrimWork};

const DB: Db = Db::new(0);

/// A store with a memory target of 1 MiB, which records the peak memory reported to it.
struct Limited(Arc<MemoryStore>, Option<usize>, AtomicUsize);

impl Store for Limited {
    fn counters(&self) -> &Arc<Counters> {
        self.0.counters()
    }

    fn open(&self, id: SegmentId) -> io::Result<Arc<Segment>> {
        self.0.open(id)
    }

    fn append(&self, bytes: &[u8]) -> io::Result<(Arc<Segment>, u32)> {
        assert!(bytes.len() < 1100 << 10, "a spill is bounded");
        self.0.append(bytes)
    }

    fn min_bytes(&self) -> Option<usize> {
        self.1
    }

    fn excess_bytes(&self, memory_bytes: usize) -> usize {
        memory_bytes.saturating_sub(1 << 20)
    }

    fn admit(&self, memory_bytes: usize) -> io::Result<()> {
        self.2.fetch_max(memory_bytes, Relaxed);
        Ok(())
    }
}

fn limited(disk: &Arc<MemoryStore>, min_bytes: Option<usize>) -> Arc<Limited> {
    Arc::new(Limited(Arc::clone(disk), min_bytes, AtomicUsize::new(0)))
}

/// An element large enough to need its own part.
fn element(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(750)
}

/// A list `l` and a stream `x`.
fn queues(count: u64) -> (ShardState, Arc<Limited>) {
    let (mut state, store) = (ShardState::new(1), limited(&Arc::default(), Some(256)));
    for ms in 1..=count {
        let (text, id) = (&element(ms)[..], StreamId { ms, seq: 0 });
        state
            .change_list(DB, b"l", Absent::Create, |it| it.push(End::Tail, &[text]))
            .unwrap();
        state
            .change_stream(DB, b"x", Absent::Create, |it| it.append(id, &[b"f", text]))
            .unwrap();
    }
    state
        .change_stream_metadata(DB, b"x", |it| it.make_group(b"g", StreamId::MIN, None))
        .unwrap();
    state.tier.store = Some(store.clone());
    (state, store)
}

fn pass(state: &mut ShardState, store: &dyn Store, mut plan: impl FnMut(&mut ShardState) -> Spill) {
    loop {
        let mut spill = plan(state);
        spill.write(store).unwrap();
        spill.finish(state);
        if spill.ends_pass {
            return state.check();
        }
    }
}

fn cold_parts(state: &ShardState) -> [usize; 2] {
    [b"l", b"x"].map(|key| {
        let mut count = 0;
        state
            .entry(DB, key)
            .unwrap()
            .for_each_extent(&mut |_| count += 1);
        count
    })
}

fn load(bytes: &[u8], store: &Arc<Limited>) -> Result<ShardState, SnapshotError> {
    let mut loader = SnapshotLoader::with_store(Some(store.clone()));
    loader.feed(bytes)?;
    loader.finish()
}

#[test]
fn the_middle_spills_at_once_the_ends_when_idle_and_all_is_relocated() {
    let (mut state, store) = queues(400);
    let sizes =
        |state: &ShardState| [b"l", b"x"].map(|key| state.entry(DB, key).unwrap().memory_bytes());
    let hot = sizes(&state);
    pass(&mut state, &*store, |it| {
        Spill::plan(it, Timestamp::ZERO, false)
    });
    assert_eq!(cold_parts(&state), [398; 2]);
    pass(&mut state, &*store, |it| {
        Spill::plan(it, Timestamp::from_millis(5000), true)
    });
    assert_eq!((cold_parts(&state), sizes(&state)), ([400; 2], hot));

    let (old, mut cursor) = (store.0.segments(), Cursor::default());
    old.iter().for_each(|it| it.set_retiring(true));
    state
        .list(DB, b"l", Timestamp::ZERO)
        .unwrap()
        .unwrap()
        .range(0..400, &mut |_| ());
    pass(&mut state, &*store, |it| Spill::relocate(it, &mut cursor));
    assert!(old.iter().all(|it| it.live_bytes() == 0));
}

#[test]
fn only_the_parts_that_change_during_a_spill_stay_hot() {
    let (mut state, store) = queues(40);
    let mut spill = Spill::plan(&mut state, Timestamp::ZERO, false);
    let change = |it: &mut crate::ListMut<'_>| {
        it.set(20, &element(99));
        it.remove(0..5);
        it.push(End::Head, &[&element(0)[..]; 300]);
    };
    state.change_list(DB, b"l", Absent::Skip, change).unwrap();
    state
        .change_stream(DB, b"x", Absent::Skip, |it| {
            it.trim(Trim::MaxLen(30), TrimWork::Exact)
        })
        .unwrap();
    let hashes =
        |state: &ShardState| [b"l", b"x"].map(|key| state.entry(DB, key).unwrap().content_hash());
    let before = hashes(&state);
    spill.write(&*store).unwrap();
    spill.finish(&mut state);
    assert_eq!((cold_parts(&state), hashes(&state)), ([33, 29], before));
}

#[test]
fn a_running_snapshot_keeps_nothing_that_a_consumer_loads() {
    let (mut state, store) = queues(200);
    pass(&mut state, &*store, |it| {
        Spill::plan(it, Timestamp::ZERO, true)
    });
    state.begin_snapshot();
    for ms in 1..200 {
        let id = StreamId { ms, seq: 0 };
        let popped = state.change_list(DB, b"l", Absent::Skip, |it| it.pop(End::Head));
        assert!(popped == Ok(Some(Some(element(ms)))));
        let taken = state.change_stream(DB, b"x", Absent::Skip, |it| {
            it.get(id).is_some() && it.delete(id)
        });
        assert_eq!((taken, state.tier.loaded_bytes()), (Ok(Some(true)), 0));
    }
}

#[test]
fn a_loader_spills_within_a_value_or_loads_it_if_tiering_is_off() {
    let (mut state, store) = queues(1000);
    let plain = whole_snapshot(&mut state);
    let stubs = whole_snapshot(&mut load(&plain, &store).unwrap());
    assert!(store.2.load(Relaxed) < 2 << 20 && stubs.len() < plain.len() / 8);
    assert!(load(&stubs, &store).is_ok_and(|it| !it.tier.snapshot_segments.is_empty()));
    assert_eq!(store.0.reads(), 0);

    let off = limited(&store.0, None);
    assert!(whole_snapshot(&mut load(&stubs, &off).unwrap()) == plain);
    store.0.set_damaged(true);
    for store in [off, limited(&Arc::default(), Some(256))] {
        assert!(matches!(load(&stubs, &store), Err(SnapshotError::Tier(_))));
    }
}

#[test]
fn forged_stubs_are_refused_or_found_damaged() {
    assert_eq!(forgeries::check(&[]), Some(false));
    let edits = (0..600).map(|seed| crate::keyspace::mixed(seed).to_le_bytes());
    let outcomes: Vec<_> = edits
        .map(|it| forgeries::check(&[it[0], it[1], it[2], 1 << (it[3] % 8)]))
        .collect();
    assert!(outcomes.contains(&None) && outcomes.contains(&Some(true)));
}
