use std::collections::BTreeMap;

use base::Rng;
use rdb::{Corrupt, Reader, Tagged};

use super::*;

type Model = BTreeMap<u64, Vec<u8>>;

fn pieces(value: &dyn Value, until: usize) -> Vec<Vec<u8>> {
    let mut next = Some((0, 0));
    Vec::from_iter(std::iter::from_fn(|| {
        let mut piece = Vec::new();
        next = value.write_piece(next?, until, &mut piece);
        Some(piece)
    }))
}

fn from_rdb(bytes: &[u8], limit_bytes: usize) -> Result<Box<dyn Value>, Corrupt> {
    crate::from_rdb(Tagged::read(Reader::new(bytes)).unwrap(), limit_bytes)
}

fn check(array: &Array, model: &Model) {
    assert!(
        array
            .scan(0, INDEX_MAX)
            .eq(model.iter().map(|(index, value)| (*index, &value[..])))
    );
    if model.is_empty() {
        return assert!(array.is_vacant());
    }
    let mut loaded = (TYPE.empty)();
    for piece in pieces(array, 300) {
        assert!(loaded.is_vacant());
        loaded.read_piece(&piece).unwrap();
    }
    for copy in [
        loaded,
        from_rdb(&array.write_rdb().take(), array.data_bytes()).unwrap(),
    ] {
        assert!(!copy.is_vacant());
        assert!(
            pieces(&*copy, 0) == pieces(array, 0),
            "records depend on history"
        );
        assert_eq!(
            (copy.data_bytes(), copy.memory_bytes()),
            (array.data_bytes(), array.memory_bytes())
        );
    }
}

#[test]
fn arrays_and_their_shared_copies_follow_a_model() {
    let index = |rng: &mut Rng| match rng.below(8) {
        0 => (rng.draw() >> rng.below(64)).min(INDEX_MAX),
        1 => INDEX_MAX - rng.below(100),
        2 => rng.below(20 * SLICE),
        _ => rng.below(700),
    };
    for seed in 0..8 {
        let rng = &mut Rng::new(seed);
        let (mut array, mut model, mut copies) = (Array::EMPTY, Model::new(), Vec::new());
        for step in 0..400 {
            let from = index(rng);
            let to = from
                .saturating_add(*rng.pick(&[0, 0, 0, 0, 3, 70, 300]))
                .min(INDEX_MAX);
            let before = model.len();
            match rng.below(100) {
                0 => {
                    array.renumber([to + 1..=u64::MAX, 0..=from]);
                    let kept = model.range(to + 1..).chain(model.range(..=from));
                    model = (0..).zip(kept.map(|it| it.1.clone())).collect();
                }
                1..35 => {
                    model.retain(|index, _| !(from..=to).contains(index));
                    assert_eq!(array.remove(from..=to), before - model.len());
                }
                _ => {
                    let value = vec![step as u8; *rng.pick(&[0, 1, 1, 5, 5, 9, 200, 5000])];
                    let indexes = (from..=to).chain([index(rng)]);
                    let elements = Vec::from_iter(indexes.map(|index| (index, &value[..])));
                    model.extend(elements.iter().map(|it| (it.0, value.clone())));
                    assert_eq!(array.set(&elements), model.len() - before);
                    array.cursor = to + 1;
                }
            }
            let other = index(rng);
            let (low, high) = (from.min(other), from.max(other));
            let expected =
                Vec::from_iter(model.range(low..=high).rev().map(|it| (*it.0, &it.1[..])));
            let (count, bytes) = (expected.len(), expected.iter().map(|it| it.1.len()).sum());
            assert_eq!(array.measure(low..=high), Size { count, bytes });
            assert!(array.scan(low, high).eq(expected.iter().rev().copied()));
            let mut slices = Vec::from_iter(model.keys().map(|index| index / SLICE));
            slices.dedup();
            assert_eq!(array.slices(), slices.len());
            assert!(
                array.scan(high, low).eq(expected),
                "seed {seed}, step {step}"
            );
            assert_eq!(array.get(other), model.get(&other).map(Vec::as_slice));
            if step % 40 == 0 {
                copies.push((array.clone(), model.clone()));
            }
        }
        copies.iter().for_each(|(array, model)| check(array, model));
    }
}

#[test]
fn elements_are_packed_and_a_change_copies_one_leaf() {
    for (stride, overhead_bytes) in [(1, 5), (1 << 40, 11)] {
        let mut array = Array::EMPTY;
        array.set(&Vec::from_iter(
            (0..20_000).map(|at| (at * stride, &b"12345678"[..])),
        ));
        assert!(array.memory_bytes() < 20_000 * (8 + overhead_bytes));
        let shared = array.clone();
        array.set(&[(777 * stride, b"changed")]);
        let both = array.scan(0, INDEX_MAX).zip(shared.scan(0, INDEX_MAX));
        assert_eq!(
            both.filter(|(new, old)| !std::ptr::eq(new.1, old.1))
                .count(),
            64
        );
    }
}

#[test]
fn a_large_element_is_not_copied_with_its_neighbours() {
    let mut array = Array::EMPTY;
    array.set(&[(4, b"a"), (5, &[0; 4097])]);
    let shared = array.clone();
    array.remove(4..=4);
    array.set(&[(4, b"b"), (6, b"c")]);
    assert!(std::ptr::eq(array.get(5).unwrap(), shared.get(5).unwrap()));
}

#[test]
fn the_encodings_and_the_size_are_fixed() {
    let mut array = Array {
        cursor: 7,
        ..Array::EMPTY
    };
    array.set(&[(2, b"a"), (3, b"12"), (4, b"1.0"), (300, b"abcdefgh")]);
    assert_eq!(array.data_bytes(), 94);
    assert_eq!(
        pieces(&array, 0),
        [
            &b"\x04\x07"[..],
            b"\x02\x17\0\x01a\x01\x0212\x02\x031.0\xaa\x02\x08abcdefgh"
        ]
    );
    let rdb = b"\x1c\x04\x01\x06\x02\x03\x01a\x03\x01\x0c\0\0\0\0\0\0\0\x04\x02\0\0\0\0\0\0\xf0\x3f\x41\x2c\0\x08abcdefgh";
    assert_eq!(array.write_rdb().take(), rdb);
    assert_eq!(pieces(&*from_rdb(rdb, 94).unwrap(), 0), pieces(&array, 0));
    assert_eq!(from_rdb(rdb, 93).err(), Some(rdb::TOO_LARGE));
    for (len, records) in [(4082, 2), (4083, 3)] {
        array.set(&[(301, &vec![0; len])]);
        assert_eq!(pieces(&array, 0).len(), records);
    }
}

#[test]
fn malformed_encodings_are_refused() {
    for rdb in [
        &b"\x1c\0\0"[..],
        b"\x1c\x01\x02\0\0\0\0",
        b"\x1c\x01\0\0\x04\0",
        b"\x1c\x01\0\0\x03\x08abcdefgh",
        b"\x1c\x81\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0",
        b"\x1c\x01\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0",
        b"\x1c\x01\0\x81\xff\xff\xff\xff\xff\xff\xff\xff\0\0",
    ] {
        assert!(from_rdb(rdb, usize::MAX).is_err(), "{rdb:?}");
    }
    for piece in [
        &b"\0\0"[..],
        b"\x01\0\0\x04\0\0\x01\0",
        b"\x02\0\0\x04\x01\0\x01\0",
        b"\x01\0\0\x02\0\x01",
        b"\x01\0\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x02\0\0",
    ] {
        assert!(Array::default().read_piece(piece).is_err(), "{piece:?}");
    }
}

#[test]
fn commands_of_a_bounded_size_rebuild_it() {
    let (mut array, mut calls) = (
        Array {
            cursor: 7,
            ..Array::EMPTY
        },
        Vec::new(),
    );
    array.set(&[(2, b"a"), (3, b"b"), (9, b"c")]);
    let emit: &mut Emit<'_> = &mut |name, args| {
        calls.push(format!("{name} {}", args.join(&b' ').escape_ascii()));
        Ok(())
    };
    array.write_commands(100, emit).unwrap();
    assert_eq!(calls, ["ARMSET 2 a 3 b", "ARMSET 9 c", "ARSEEK 7"]);
}
