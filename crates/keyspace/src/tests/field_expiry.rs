//! Hash field expiry against a model that drops each field at its time, and the bounds and events of the sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;

use base::{Db, Rng, Timestamp};

use super::snapshots::{load, whole_snapshot};
use crate::{
    Absent, Classes, Encoding, Expiry, Hash, HashMut, Limits, Scanned, ShardState, StateDigest,
    View, scan_snapshot,
};

type Fields = BTreeMap<Vec<u8>, (Vec<u8>, Option<Timestamp>)>;
type Hashes = BTreeMap<(Db, Vec<u8>), Fields>;

fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

fn db(number: usize) -> Db {
    Db::new(number as u8)
}

fn change<R>(
    keyspace: &mut ShardState,
    key: &[u8],
    change: impl FnOnce(&mut HashMut<'_>) -> R,
) -> R {
    let changed = keyspace.change_hash(db(0), key, Absent::Create, change);
    changed.expect("it is a hash").expect("it is made")
}

/// Gives each of `count` numbered fields the expiry that follows from its number.
fn fill(keyspace: &mut ShardState, key: &[u8], count: u64, expiry: impl Fn(u64) -> Expiry) {
    change(keyspace, key, |hash| {
        for number in 0..count {
            hash.set_with_expiry(format!("f{number}").as_bytes(), b"value", expiry(number));
        }
    });
}

fn fields_of(hash: Hash<'_>) -> Fields {
    let mut fields = Fields::new();
    hash.for_each_with_expiry(|(field, value), expires_at| {
        let value = (value.to_bytes().into_owned(), expires_at);
        assert!(
            fields
                .insert(field.to_bytes().into_owned(), value)
                .is_none()
        );
    });
    fields
}

fn earliest(fields: &Fields) -> Option<Timestamp> {
    fields.values().filter_map(|(_, at)| *at).min()
}

/// The hashes visible at the shard's time. All ways to read a hash must agree.
fn visible(keyspace: &ShardState) -> Hashes {
    keyspace.check();
    let mut hashes = Hashes::new();
    for db in Db::standard() {
        keyspace.for_each(db, keyspace.stamp(), &mut |entry| {
            let View::Hash(hash) = keyspace.view(entry) else {
                panic!("there are only hashes");
            };
            let fields = fields_of(hash);
            assert_eq!(hash.len(), fields.len());
            assert_eq!(hash.earliest_expiry(), earliest(&fields));
            let numbered = (0..hash.len()).map(|index| hash.nth(index).0.to_bytes().into_owned());
            assert!(numbered.collect::<BTreeSet<_>>().iter().eq(fields.keys()));
            let mut scanned = 0;
            hash.scan(0, usize::MAX, &mut |(field, value)| {
                assert_eq!(hash.get(&field.to_bytes()), Some(value));
                scanned += 1;
            });
            assert_eq!(scanned, fields.len());
            hashes.insert((db, entry.key().to_vec()), fields);
        });
    }
    hashes
}

/// The hashes that an export of a snapshot contains.
fn exported(snapshot: &[u8]) -> Hashes {
    let (mut hashes, mut announced) = (Hashes::new(), BTreeMap::new());
    let scanned = scan_snapshot(Cursor::new(snapshot), &mut |scanned| {
        if let Scanned::Fragment(fragment) = scanned
            && let View::Hash(hash) = fragment.value
        {
            let key = (fragment.db, fragment.key.to_vec());
            let summary = (fragment.total, fragment.earliest_field_expiry);
            announced.entry(key.clone()).or_insert(summary);
            hashes.entry(key).or_default().extend(fields_of(hash));
        }
        Ok(())
    });
    scanned.expect("the snapshot is whole");
    for (key, fields) in &hashes {
        assert_eq!(announced[key], (fields.len(), earliest(fields)));
    }
    hashes
}

fn digest(keyspace: &mut ShardState) -> u64 {
    let mut digest = StateDigest::begin(keyspace);
    digest.step(keyspace, usize::MAX);
    digest.value()
}

#[derive(Clone, Debug)]
enum Operation {
    Set(Vec<u8>, Vec<u8>, Expiry),
    SetExpiry(Vec<u8>, Option<Timestamp>),
    Remove(Vec<u8>),
    Rename(Vec<u8>),
    Copy(Db, Vec<u8>),
    Swap(Db),
    Flush,
    Sweep(usize),
    Stamp(Timestamp),
}

/// An operation, and the key that it is for.
type Step = ((Db, Vec<u8>), Operation);

fn random_step(rng: &mut Rng, stamp: Timestamp) -> Step {
    let mut key = || {
        (
            db(rng.index(3)),
            format!("{{k}}{}", rng.index(3)).into_bytes(),
        )
    };
    let (key, other) = (key(), key());
    let field = rng.index(12).to_string().into_bytes();
    let len = if rng.index(60) == 0 {
        70
    } else {
        rng.index(16)
    };
    let value = vec![b'v'; len];
    let expires_at = at(stamp.millis() + rng.index(30) as u64);
    let operation = match rng.index(100) {
        0..35 => Operation::Set(field, value, Expiry::At(expires_at)),
        35..40 => Operation::Set(field, value, Expiry::Clear),
        40..45 => Operation::Set(field, value, Expiry::Keep),
        45..65 => Operation::SetExpiry(field, Some(expires_at)),
        65..68 => Operation::SetExpiry(field, None),
        68..80 => Operation::Remove(field),
        80..82 => Operation::Rename(other.1),
        82..85 => Operation::Copy(other.0, other.1),
        85..88 => Operation::Swap(other.0),
        88 => Operation::Flush,
        89..93 => Operation::Sweep(rng.index(5)),
        _ => Operation::Stamp(at(stamp.millis() + rng.index(6) as u64)),
    };
    (key, operation)
}

/// Whether the field or key was there.
fn apply(keyspace: &mut ShardState, ((db, key), operation): &Step) -> bool {
    let mut change = |absent, change: &dyn Fn(&mut HashMut<'_>) -> bool| {
        keyspace.change_hash(*db, key, absent, change) == Ok(Some(true))
    };
    match operation {
        Operation::Set(field, value, expiry) => {
            return change(Absent::Create, &|hash| {
                !hash.set_with_expiry(field, value, *expiry)
            });
        }
        Operation::SetExpiry(field, at) => {
            return change(Absent::Skip, &|hash| hash.set_expiry(field, *at));
        }
        Operation::Remove(field) => return change(Absent::Skip, &|hash| hash.remove(field)),
        Operation::Rename(to) => return keyspace.rename(*db, key, to),
        Operation::Copy(to_db, to) => return keyspace.copy(*db, key, *to_db, to),
        Operation::Swap(other) => keyspace.swap_dbs(*db, *other),
        Operation::Flush => drop(keyspace.flush_db(*db)),
        Operation::Sweep(limit) => assert!(keyspace.sweep(*limit) <= *limit),
        Operation::Stamp(stamp) => keyspace.set_stamp(*stamp),
    }
    false
}

fn apply_to_model(model: &mut Hashes, (key, operation): &Step, stamp: Timestamp) -> bool {
    let fields = model.entry(key.clone()).or_default();
    let was_there = match operation.clone() {
        Operation::Set(field, value, expiry) => {
            let expires_at = match expiry {
                Expiry::Clear => None,
                Expiry::Keep => fields.get(&field).and_then(|(_, at)| *at),
                Expiry::At(at) => Some(at),
            };
            fields.insert(field, (value, expires_at)).is_some()
        }
        Operation::SetExpiry(field, at) => fields.get_mut(&field).map(|old| old.1 = at).is_some(),
        Operation::Remove(field) => fields.remove(&field).is_some(),
        Operation::Rename(_) | Operation::Copy(..) if fields.is_empty() => false,
        Operation::Rename(to) => {
            let moved = std::mem::take(fields);
            model.insert((key.0, to), moved);
            true
        }
        Operation::Copy(to_db, to) => {
            let copy = fields.clone();
            model.insert((to_db, to), copy);
            true
        }
        Operation::Swap(other) => {
            let swapped = |db| match db {
                _ if db == key.0 => other,
                _ if db == other => key.0,
                _ => db,
            };
            let all = std::mem::take(model).into_iter();
            model.extend(all.map(|((db, key), fields)| ((swapped(db), key), fields)));
            false
        }
        Operation::Flush => {
            model.retain(|(db, _), _| *db != key.0);
            false
        }
        Operation::Sweep(_) | Operation::Stamp(_) => false,
    };
    model.retain(|_, fields| {
        fields.retain(|_, (_, at)| at.is_none_or(|at| at > stamp));
        !fields.is_empty()
    });
    was_there
}

/// One replica writes a snapshot in small steps during the second half. Another one starts from that snapshot.
#[test]
fn replicas_agree_with_the_model_and_each_other_whatever_snapshots_they_went_through() {
    for seed in 0..60 {
        let (mut rng, mut model) = (Rng::new(seed), Hashes::new());
        let limits = Limits {
            hash_max_listpack_entries: [0, 5, 512][seed as usize % 3],
            ..Limits::default()
        };
        let mut keyspace = ShardState::new(seed);
        keyspace.set_limits(limits);
        let (mut snapshot, mut at_snapshot, mut tail) = (Vec::new(), Hashes::new(), Vec::new());
        for count in 0..600 {
            if count == 300 {
                keyspace.begin_snapshot();
                at_snapshot = model.clone();
            }
            let step = random_step(&mut rng, keyspace.stamp());
            let outcome = apply(&mut keyspace, &step);
            let expected = apply_to_model(&mut model, &step, keyspace.stamp());
            assert_eq!(outcome, expected, "seed {seed}: {step:?}");
            if count % 10 == 0 {
                assert_eq!(visible(&keyspace), model, "seed {seed}: {step:?}");
            }
            if count % 20 == 19 && keyspace.snapshot_running() {
                keyspace.snapshot_step(1, &mut snapshot);
            }
            tail.extend((count >= 300).then_some(step));
        }
        if keyspace.snapshot_running() {
            keyspace.snapshot_step(usize::MAX, &mut snapshot);
        }
        assert_eq!(exported(&snapshot), at_snapshot, "seed {seed}");
        let mut restored = load(&snapshot, 100).expect("the snapshot is whole");
        restored.set_limits(limits);
        assert_eq!(visible(&restored), at_snapshot, "seed {seed}");
        for step in &tail {
            apply(&mut restored, step);
        }
        assert_eq!(digest(&mut restored), digest(&mut keyspace), "seed {seed}");
        assert_eq!(restored.data_bytes(), keyspace.data_bytes(), "seed {seed}");
        assert_eq!(whole_snapshot(&mut restored), whole_snapshot(&mut keyspace));
        keyspace.sweep(usize::MAX);
        assert_eq!(
            keyspace.next_expiry(),
            model.values().filter_map(earliest).min()
        );
        assert_eq!(
            Db::standard().map(|db| keyspace.len(db)).sum::<usize>(),
            model.len()
        );
    }
}

#[test]
fn a_large_hash_is_exported_in_fragments_and_swept_in_bounded_steps() {
    let mut keyspace = ShardState::new(1);
    fill(&mut keyspace, b"h", 6000, |number| match number % 10 {
        0 => Expiry::Clear,
        _ => Expiry::At(at(1 + number)),
    });
    keyspace.set_stamp(at(500));
    let before = visible(&keyspace);
    assert_eq!(before[&(db(0), b"h".to_vec())].len(), 5550);
    assert_eq!(exported(&whole_snapshot(&mut keyspace)), before);
    let steps = [(); 4].map(|()| keyspace.sweep(200));
    assert_eq!(
        (steps, keyspace.events.expired_fields),
        ([200, 200, 50, 0], 450)
    );
    assert_eq!(visible(&keyspace), before);
}

#[test]
fn each_removal_of_expired_fields_is_reported_once() {
    for count in [3, 600] {
        let events = |then: &dyn Fn(&mut ShardState)| {
            let mut keyspace = ShardState::new(1);
            fill(&mut keyspace, b"h", count, |number| {
                Expiry::At(at(10 + number.min(2)))
            });
            keyspace.events.want(Classes::ALL);
            keyspace.set_stamp(at(11));
            then(&mut keyspace);
            keyspace.sweep(usize::MAX);
            let events = keyspace
                .events
                .take()
                .into_iter()
                .map(|notice| notice.event);
            let hashes = keyspace.hashes_with_expiry(db(0));
            (
                events.collect::<Vec<_>>().join(" "),
                keyspace.events.expired_fields,
                hashes,
            )
        };
        assert_eq!(events(&|_| {}), ("hexpired".into(), 2, 1));
        let all_expire = |keyspace: &mut ShardState| keyspace.set_stamp(at(12));
        assert_eq!(events(&all_expire), ("hexpired del".into(), count, 0));
        let overwritten = events(&|keyspace| {
            all_expire(keyspace);
            keyspace.set(db(0), b"h", b"v", Expiry::Keep);
        });
        assert_eq!(overwritten, ("hexpired del".into(), count, 0));
        // The command that removes the last live field reports the deletion of the key itself.
        let emptied = events(&|keyspace| {
            change(keyspace, b"h", |hash| {
                (2..count).for_each(|number| assert!(hash.remove(format!("f{number}").as_bytes())));
            });
        });
        assert_eq!(emptied, ("hexpired".into(), 2, 0));
    }
}

#[test]
fn watch_sees_an_expired_field_and_a_swap_but_no_change_of_encoding() {
    let stays = |then: &dyn Fn(&mut ShardState)| {
        let mut keyspace = ShardState::new(1);
        fill(&mut keyspace, b"h", 2, |number| Expiry::At(at(10 + number)));
        fill(&mut keyspace, b"plain", 2, |_| Expiry::Clear);
        let keys = [&b"h"[..], b"plain", b"absent"];
        let watched = keys.map(|key| (key, keyspace.watch(db(0), key, at(0))));
        then(&mut keyspace);
        let keyspace = load(&whole_snapshot(&mut keyspace), 100).expect("it is whole");
        watched.map(|(key, version)| keyspace.is_watched_at(db(0), key, version))
    };
    assert_eq!(stays(&|keyspace| keyspace.set_stamp(at(9))), [true; 3]);
    assert_eq!(
        stays(&|keyspace| keyspace.set_stamp(at(10))),
        [false, true, true]
    );
    let swept = stays(&|keyspace| {
        keyspace.set_stamp(at(10));
        assert_eq!(keyspace.sweep(5), 1);
    });
    assert_eq!(swept, [false, true, true]);
    let converted = stays(&|keyspace| {
        keyspace.allow_field_expiry(db(0), b"plain");
        let encoding = keyspace
            .entry(db(0), b"plain")
            .map(|entry| entry.encoding());
        assert_eq!(encoding, Some(Encoding::ListpackEx));
    });
    assert_eq!(converted, [true; 3]);
    let there_and_back = stays(&|keyspace| (0..2).for_each(|_| keyspace.swap_dbs(db(0), db(1))));
    assert_eq!(there_and_back, [false; 3]);
    let others = stays(&|keyspace| {
        keyspace.set(db(1), b"h", b"v", Expiry::Clear);
        keyspace.swap_dbs(db(1), db(2));
    });
    assert_eq!(others, [true; 3]);
}

#[test]
fn the_digest_and_the_budget_cover_field_expiries() {
    for count in [20, 600] {
        let [plain, one, other] =
            [Expiry::Clear, Expiry::At(at(5)), Expiry::At(at(6))].map(|expiry| {
                let mut keyspace = ShardState::new(1);
                fill(&mut keyspace, b"h", count, |_| expiry);
                (
                    digest(&mut keyspace),
                    keyspace.data_bytes(),
                    keyspace.memory_used(),
                )
            });
        assert_ne!(one.0, other.0);
        assert!(one.1 >= plain.1 + 6 * count as usize && one.2 >= plain.2 + 6 * count as usize);
    }
}
