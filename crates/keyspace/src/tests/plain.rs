//! Local snapshots as plain ones.

use std::io::{Cursor, Read, Seek, SeekFrom};
use std::sync::Arc;

use base::Db;

use super::snapshots::{fill_hash, load, sample, whole_snapshot};
use crate::tier::Store;
use crate::tier::testing::MemoryStore;
use crate::{Absent, End, Expiry, PlainSnapshot, StreamId};

const PREFIX: &[u8] = b"prefix";

/// The snapshot of a state in memory, and that of the same state on disk. Several batches end within one slice of stubs.
fn snapshots() -> (Vec<u8>, PlainSnapshot<Cursor<Vec<u8>>>, Arc<MemoryStore>) {
    let (mut state, db) = (sample(700), Db::new(2));
    fill_hash(&mut state, b"pieces", 400, &[b'v'; 300]);
    for number in 1..=250 {
        let (value, id) = (
            [number; 20_000],
            StreamId {
                ms: number.into(),
                seq: 0,
            },
        );
        state.set(
            db,
            format!("{{tag}}{number}").as_bytes(),
            &value,
            Expiry::Clear,
        );
        let list = state.change_list(db, b"list", Absent::Create, |it| {
            it.push(End::Tail, &[&value]);
        });
        let stream = state.change_stream(db, b"stream", Absent::Create, |it| {
            it.append(id, &[b"f", &value[..5000]]);
        });
        assert!(list.is_ok() && stream.is_ok());
    }
    state.staging.stage(1, 0, &[3; 200_000]);
    let (hot, store) = (whole_snapshot(&mut state), MemoryStore::attach(&mut state));
    state.relieve().unwrap();
    state.decode_staged(true);
    let local = [PREFIX, &whole_snapshot(&mut state)].concat();
    assert!(local.len() < 200_000, "{}", local.len());
    let segments = std::mem::take(&mut state.tier.snapshot_segments);
    (
        hot,
        PlainSnapshot::open(Cursor::new(local), PREFIX.len(), segments).unwrap(),
        store,
    )
}

#[test]
fn it_loads_without_segments_and_takes_few_reads() {
    let ((hot, mut plain, store), mut bytes) = (snapshots(), Vec::new());
    plain.read_to_end(&mut bytes).unwrap();
    let mut loaded = load(bytes.strip_prefix(PREFIX).unwrap(), 1 << 16).unwrap();
    assert!(whole_snapshot(&mut loaded) == hot);
    assert!(store.reads() < 100, "{}", store.reads());
    assert_eq!(store.counters().loaded_bytes(), 0);
    for (number, expected) in bytes.chunks(1_500_000).enumerate().rev() {
        let mut again = vec![0; expected.len()];
        plain
            .seek(SeekFrom::Start(1_500_000 * number as u64))
            .unwrap();
        plain.read_exact(&mut again).unwrap();
        assert!(again == expected, "{number}");
    }
}

#[test]
fn each_batch_fails_at_a_damaged_value() {
    let (_, mut plain, store) = snapshots();
    let length = plain.read_to_end(&mut Vec::new()).unwrap() as u64;
    store.set_damaged(true);
    let errors = String::from_iter((100..length).step_by(1 << 20).map(|offset| {
        plain.seek(SeekFrom::Start(offset)).unwrap();
        plain.read(&mut [0]).unwrap_err().to_string()
    }));
    assert!(
        errors.contains("key 'list' is damaged: segment") && errors.contains("key '{tag}"),
        "{errors}"
    );
}
