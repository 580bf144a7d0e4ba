//! Sharing, pieces and limits. Golden scripts and the differential test compare the answers with Redis's.

use base::Rng;

use super::*;
use crate::Value;

fn filter(capacity: u64, expansion: u32) -> Bloom {
    Bloom::new(Header::new(capacity, 0.01, expansion, true).unwrap())
}

fn content(value: &dyn Value) -> Vec<u8> {
    let mut out = Vec::new();
    assert_eq!(value.write_piece((0, 0), usize::MAX, &mut out), None);
    out
}

fn through_pieces(filter: &Bloom, until: usize) -> Bloom {
    let (mut copy, mut next) = (Bloom::default(), Some((0, 0)));
    while let Some(from) = next {
        assert!(copy.is_vacant());
        let mut piece = Vec::new();
        next = filter.write_piece(from, until, &mut piece);
        copy.read_piece(&piece).unwrap();
    }
    assert!(!copy.is_vacant());
    copy
}

fn through_commands(filter: &Bloom, bytes: usize) -> Bloom {
    let mut copy = Bloom::default();
    let written = filter.write_commands(bytes, &mut |_, args| {
        match str::from_utf8(args[0]).unwrap().parse::<usize>().unwrap() {
            1 => copy = Bloom::new(Header::decode(args[1]).unwrap().0),
            cursor => copy.set_chunk(cursor - 1 - args[1].len(), args[1]),
        }
        Ok(())
    });
    written.unwrap();
    copy
}

#[test]
fn copies_keep_their_content_and_no_item_is_lost() {
    for (seed, capacity) in [(1, 3), (2, 900), (3, 1_000_000)] {
        let (mut rng, mut filter) = (Rng::new(seed), filter(capacity, 1 + seed as u32));
        let (mut model, mut shared, mut added) = (Vec::new(), Vec::new(), 0);
        for round in 0..12 {
            shared.push((filter.share(), content(&filter)));
            let (before, added_before) = (filter.header().clone(), added);
            for _ in 0..400 {
                let item = rng.below(20_000).to_le_bytes();
                let expected = filter.would_add(&item, &mut 0);
                assert_eq!(filter.add(&item), expected);
                added += usize::from(expected.unwrap());
                model.push(item);
            }
            assert_eq!(
                filter.data_bytes(),
                before.grown(added - added_before).data_bytes()
            );
            let copy =
                [through_pieces, through_commands][round % 2](&filter, rng.below(9000) as usize);
            assert!(content(&copy) == content(&filter));
            assert_eq!(copy.data_bytes(), filter.header().data_bytes());
            filter = copy;
        }
        assert_eq!(filter.header().total(|it| it.items), added as u64);
        assert!(model.iter().all(|item| filter.contains(item)));
        let false_positives = (20_000..30_000_u64).filter(|it| filter.contains(&it.to_le_bytes()));
        assert!(capacity < 100 || false_positives.count() < 120);
        assert!(
            shared
                .iter()
                .all(|(value, then)| content(&**value) == *then)
        );
    }
}

#[test]
fn adding_to_a_shared_filter_of_500_mb_copies_under_80_kb() {
    let mut filter = filter(363_000_000, 2);
    assert!(filter.data_bytes() > 500_000_000);
    let shared = filter.clone();
    assert_eq!(filter.add(b"item"), Ok(true));
    assert!(!shared.contains(b"item"));
    let copied = filter.arrays[0].unshared_bytes();
    assert!(copied < 80_000, "{copied}");
}

#[test]
fn pieces_and_sizes_are_fixed() {
    let mut filter = filter(2, 2000);
    for item in [b"a", b"b", b"c"] {
        filter.add(item).unwrap();
    }
    let mut piece = Vec::new();
    assert_eq!(filter.write_piece((2, 0), 0, &mut piece), Some((2, 1)));
    let digest = murmur::hash_64(&content(&filter), 0);
    assert_eq!(
        (piece.len(), filter.data_bytes(), digest),
        (4080, 6728, 17_961_427_261_009_167_776)
    );
}

#[test]
fn sizes_are_limited() {
    assert_eq!(
        Header::new(390_000_000, 0.01, 2, true).err(),
        Some(Refusal::TooLarge)
    );
    let mut header = Header::new(380_000_000, 0.01, 1, true).unwrap();
    header.layers = vec![header.layers[0]; 8];
    header.layers[7].capacity /= 2;
    assert!(Header::decode(&header.encode()).is_some());
    assert_eq!(header.next_layer().err(), Some(Refusal::TooLarge));
    header.layers.push(header.layers[0]);
    assert!(Header::decode(&header.encode()).is_none());

    let encoded = filter(10_000, 2).write_rdb().take();
    let read = |limit| {
        crate::from_rdb(
            rdb::Tagged::read(rdb::Reader::new(&encoded)).unwrap(),
            limit,
        )
        .err()
    };
    assert_eq!([read(13_000), read(15_000)], [Some(rdb::TOO_LARGE), None]);
}
