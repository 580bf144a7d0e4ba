//! Values that spill whole.

use std::sync::Arc;

use base::{Db, Timestamp};

use super::snapshots::{sample, whole_snapshot};
use crate::tier::Cursor;
use crate::tier::Fetch;
use crate::tier::Spill;
use crate::tier::Store;
use crate::tier::attempt;
use crate::tier::take_damage;
use crate::tier::testing::MemoryStore;
use crate::{Expiry, ShardState, SnapshotLoader};

const DB: Db = Db::new(0);
const VALUE: &[u8] = &[7; 2048];

fn content(state: &ShardState) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for db in state.dbs() {
        state.for_each(db, Timestamp::ZERO, &mut |entry| {
            let head = (
                db,
                entry.key(),
                entry.encoding(),
                entry.expires_at(),
                entry.data_bytes(),
            );
            all.push(format!("{head:?}").into_bytes());
            entry.for_each_piece(&mut |piece| all.push(piece.to_vec()));
        });
    }
    all
}

fn with_cold_key() -> (ShardState, Arc<MemoryStore>) {
    let mut state = ShardState::new(1);
    let store = MemoryStore::attach(&mut state);
    state.set(DB, b"key", VALUE, Expiry::Clear);
    state.relieve().unwrap();
    (state, store)
}

fn get(state: &ShardState) -> Option<&[u8]> {
    state.entry(DB, b"key")?.string()
}

#[test]
fn content_survives_spills_relocation_and_snapshots() {
    let mut state = sample(700);
    let (expected, store) = (content(&state), MemoryStore::attach(&mut state));
    state.relieve().unwrap();
    assert!(store.counters().cold_keys() > 500);
    let (old, mut cursor) = (store.segments(), Cursor::default());
    old.iter().for_each(|it| it.set_retiring(true));
    for _ in 0..100 {
        let mut spill = Spill::relocate(&state, &mut cursor);
        spill.write(&*store).unwrap();
        spill.finish(&mut state);
    }
    assert!(old.iter().all(|it| it.live_bytes() == 0));
    let (reads, mut loader) = (
        store.reads(),
        SnapshotLoader::with_store(Some(store.clone())),
    );
    loader.feed(&whole_snapshot(&mut state)).unwrap();
    let loaded = loader.finish().unwrap();
    assert_eq!(store.reads(), reads);
    assert!(content(&state) == expected && content(&loaded) == expected);
    state.check();
    drop((state, loaded));
    assert_eq!(
        store.counters().loaded_bytes() + store.counters().cold_keys(),
        0
    );
}

#[test]
fn an_attempt_never_reads_and_succeeds_after_its_fetches() {
    let (state, store) = with_cold_key();
    let fetches = attempt(|| get(&state)).unwrap_err();
    assert_eq!(store.reads(), 0);
    fetches.iter().for_each(Fetch::run);
    assert_eq!(attempt(|| get(&state)).unwrap(), Some(VALUE));
    assert_eq!(store.reads(), 1);
}

#[test]
fn blind_writes_and_their_rollback_read_nothing() {
    let (mut state, store) = with_cold_key();
    state.begin_undo();
    state.set_expiry(DB, b"key", Some(Timestamp::from_millis(9)));
    state.copy(DB, b"key", DB, b"copy");
    state.rename(DB, b"key", b"other");
    state.set(DB, b"other", VALUE, Expiry::Keep);
    state.remove(DB, b"copy");
    state.roll_back();
    assert_eq!(store.reads(), 0);
    assert_eq!(content(&state), content(&with_cold_key().0));
}

#[test]
fn a_value_that_changes_during_its_spill_stays_hot() {
    let (mut state, store) = with_cold_key();
    state.set(DB, b"key", b"old", Expiry::Clear);
    let mut spill = Spill::plan(&mut state, Timestamp::ZERO, true);
    state.set(DB, b"key", b"new", Expiry::Clear);
    spill.write(&*store).unwrap();
    spill.finish(&mut state);
    assert_eq!(get(&state), Some(&b"new"[..]));
}

#[test]
fn a_damaged_value_is_neither_read_nor_changed() {
    let (mut state, store) = with_cold_key();
    store.set_damaged(true);
    assert_eq!(get(&state), None);
    assert!(state.append(DB, b"key", b"x").is_err());
    assert_eq!(take_damage().unwrap().key.unwrap(), b"key");
    store.set_damaged(false);
    assert_eq!(get(&state), Some(VALUE));
}

#[test]
fn a_cold_entry_takes_80_bytes_and_reports_its_hot_size() {
    let ((mut state, _), key) = (with_cold_key(), b"sixteen byte key");
    state.set(DB, key, VALUE, Expiry::Clear);
    let hot = state.entry(DB, key).unwrap().memory_bytes();
    state.relieve().unwrap();
    let entry = state.entry(DB, key).unwrap();
    assert_eq!((entry.allocated_bytes(), entry.memory_bytes()), (80, hot));
}

#[test]
fn a_loader_spills_other_values_for_one_that_cannot_spill() {
    let mut state = ShardState::new(1);
    for key in 0..2000_u32 {
        state.set(DB, &key.to_le_bytes(), VALUE, Expiry::Clear);
    }
    // Its slot is among the last in a snapshot.
    let filled = state.change_hash(DB, b"a", crate::Absent::Create, |hash| {
        (0..1200_u32).for_each(|field| _ = hash.set(&field.to_le_bytes(), VALUE));
    });
    filled.unwrap();
    let mut loader = SnapshotLoader::with_store(Some(MemoryStore::with_target(5 << 20)));
    loader.feed(&whole_snapshot(&mut state)).unwrap();
    assert!(content(&loader.finish().unwrap()) == content(&state));
}
