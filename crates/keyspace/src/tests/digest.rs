//! Tests of which changes affect the state digest.

use base::{Db, Timestamp};

use super::snapshots::{fill_hash, load, sample, whole_snapshot};
use crate::{Expiry, ShardState, StateDigest};

/// The digest, and the number of steps that it took.
fn digest(
    keyspace: &mut ShardState,
    step_bytes: usize,
    between_steps: impl Fn(&mut ShardState),
) -> (u64, usize) {
    let mut digest = StateDigest::begin(keyspace);
    for steps in 1..10_000 {
        digest.step(keyspace, step_bytes);
        if digest.is_complete() {
            return (digest.value(), steps);
        }
        between_steps(keyspace);
    }
    panic!("the digest does not end");
}

#[test]
fn each_key_is_hashed_once_whatever_the_step_size_and_the_history() {
    let mut keyspace = sample(700);
    let mut loaded = load(&whole_snapshot(&mut keyspace), 1000).expect("it is whole");
    let (whole, _) = digest(&mut keyspace, usize::MAX, |_| {});
    for step_bytes in [1, 500, 40_000] {
        assert_eq!(digest(&mut loaded, step_bytes, |_| {}).0, whole);
    }
    // Nodes of different versions compare digests, so another value here is a change of format.
    assert_eq!(whole, 12_446_456_502_760_666_938);
}

#[test]
fn extra_databases_are_hashed_and_loaded_with_their_marks() {
    let [flushed, empty, swapped, last] = [16, 30, 62, 255].map(Db::new);
    let mut state = ShardState::new(1);
    state.change_import(b"name", |state, import| {
        for db in [flushed, empty, swapped] {
            state.set(db, b"key", b"value", Expiry::Clear);
        }
        drop(state.flush_db(flushed));
        state.remove(empty, b"key");
        state.swap_dbs(swapped, last);
        import.restart(state, true);
    });
    let mut loaded = load(&whole_snapshot(&mut state), 1000).expect("it is whole");
    assert_eq!(Vec::from_iter(loaded.dbs()), [last]);
    assert_eq!(loaded.versions.marks(flushed), (1, 1));
    assert!(loaded.is_at(last, b"key", state.version(last, b"key", Timestamp::ZERO)));
    let import = loaded.imports.get(b"name", &loaded);
    assert_eq!(Vec::from_iter(import.foreign.iter()), [last]);
    assert_eq!(import, state.imports.get(b"name", &state));
    // Only one of the two still has tables for the empty databases.
    for state in [&mut state, &mut loaded] {
        state.set(last, b"key", b"same", Expiry::Clear);
    }
    assert_eq!(
        digest(&mut loaded, 1, |_| {}),
        digest(&mut state, 1, |_| {})
    );
    state.set(last, b"key", b"one", Expiry::Clear);
    loaded.set(last, b"key", b"two", Expiry::Clear);
    assert_ne!(
        digest(&mut loaded, 1, |_| {}),
        digest(&mut state, 1, |_| {})
    );
}

#[test]
fn a_large_collection_takes_several_steps_and_is_hashed_as_it_was() {
    let mut keyspace = ShardState::new(1);
    fill_hash(&mut keyspace, b"large", 3000, &[b'v'; 100]);
    let (whole, _) = digest(&mut keyspace, usize::MAX, |_| {});
    let (stepwise, steps) = digest(&mut keyspace, 1000, |keyspace| {
        fill_hash(keyspace, b"large", 3000, b"other");
    });
    assert_eq!(stepwise, whole);
    assert!(steps >= 10, "{steps}");
}

#[test]
fn every_kind_of_difference_changes_the_digest() {
    let changes: [fn(&mut ShardState, u8); 6] = [
        |keyspace, n| {
            keyspace.set(Db::default(), b"k", &[n], Expiry::Clear);
        },
        |keyspace, n| {
            keyspace.set(Db::default(), &[n], b"v", Expiry::Clear);
        },
        |keyspace, n| {
            let at = Timestamp::from_millis(9000 + u64::from(n));
            keyspace.set(Db::default(), b"k", b"v", Expiry::At(at));
        },
        |keyspace, n| fill_hash(keyspace, b"large", 1, &[n]),
        |keyspace, n| assert!(keyspace.change_settings(&[("timeout", Some(&[n]))]).is_ok()),
        |keyspace, n| assert!(keyspace.scripts.keep_loaded([0; 20], &[n])),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let [one, other] = [1, 2].map(|n| {
            let mut keyspace = sample(700);
            change(&mut keyspace, n);
            digest(&mut keyspace, 5000, |_| {}).0
        });
        assert_ne!(one, other, "change {number}");
    }
}
