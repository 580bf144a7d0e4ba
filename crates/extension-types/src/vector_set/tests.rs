//! Seeded tests of a set's encodings, its isolation from copies, its recall and its filters.

use base::{Rng, fnv1a};

use super::filter::{BYTES_MAX, DEPTH_MAX, Filter, Refusal, Work};
use super::*;
use crate::Value;

const FORMS: [Quantization; 3] = [Quantization::None, Quantization::Bytes, Quantization::Bits];

fn empty(dimensions: usize, quantization: Quantization, links: usize) -> VectorSet {
    let shape = Shape {
        dimensions,
        quantization,
        links,
    };
    VectorSet::new(shape, 0)
}

/// A point in one of 20 clusters.
fn point(set: &VectorSet, rng: &mut Rng) -> Embedding {
    let unit = |rng: &mut Rng| rng.below(2001) as f32 / 1000.0 - 1.0;
    let mut centre = Rng::new(rng.below(20));
    let elements = (0..set.shape().dimensions).map(|_| unit(&mut centre) + 0.5 * unit(rng));
    set.encode(&Vec::from_iter(elements)).unwrap()
}

fn fill(set: &mut VectorSet, names: std::ops::Range<usize>, rng: &mut Rng) {
    for name in names {
        set.put(name.to_string().as_bytes(), &point(set, rng), 40);
    }
}

/// A change in a history that grows and shrinks in turn, with many equal vectors. Returns the distances computed.
fn change(set: &mut VectorSet, step: u64) -> usize {
    let rng = &mut Rng::of(7, step);
    let name = rng.below(150).to_string();
    if set.size() > 3 && rng.per_mille(if step % 500 < 300 { 150 } else { 900 }) {
        let name = set
            .names_from(rng.index(set.size()))
            .next()
            .unwrap()
            .to_vec();
        return set.remove(&name, usize::MAX);
    }
    let seed = if rng.per_mille(250) {
        rng.below(4)
    } else {
        rng.draw()
    };
    let (id, spent) = set.put(
        name.as_bytes(),
        &point(set, &mut Rng::new(seed)),
        1 + rng.index(12),
    );
    if rng.per_mille(300) {
        set.set_attribute(id, &name.as_bytes()[1..]);
    }
    spent
}

fn pieces(set: &dyn Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    assert_eq!(set.write_piece((0, 0), usize::MAX, &mut bytes), None);
    bytes
}

fn concrete(value: Box<dyn Value>) -> VectorSet {
    *(value as Box<dyn std::any::Any>).downcast().unwrap()
}

fn from_pieces(bytes: &[u8]) -> Option<VectorSet> {
    let mut set = (TYPE.empty)();
    set.read_piece(bytes).ok()?;
    (!set.is_vacant()).then(|| concrete(set))
}

fn from_rdb(bytes: &[u8], limit_bytes: usize) -> Result<VectorSet, rdb::Corrupt> {
    let tagged = rdb::Tagged::read(rdb::Reader::new(bytes)).unwrap();
    crate::from_rdb(tagged, limit_bytes).map(concrete)
}

/// A copy from only what Redis reads.
fn through_redis(set: &VectorSet) -> VectorSet {
    let mut bytes = set.write_rdb().take();
    let mark = bytes.windows(8).position(|it| it == b"piccolo4").unwrap();
    bytes[mark] = b'x';
    from_rdb(&bytes, usize::MAX).unwrap()
}

fn through_commands(set: &VectorSet) -> VectorSet {
    let (mut copy, mut commands) = (None, 0);
    let mut run = |name: &str, args: &[&[u8]]| {
        commands += 1;
        match (name, &mut copy) {
            ("RESTORE", None) => copy = from_rdb(&args[1][..args[1].len() - 10], usize::MAX).ok(),
            ("VLOADCHUNK", Some(copy)) => args.iter().for_each(|it| copy.load(it).unwrap()),
            _ => panic!("{name}"),
        }
        Ok(())
    };
    set.write_commands(1000, &mut run).unwrap();
    assert!(commands > set.size() / 100);
    copy.unwrap()
}

fn search(
    set: &VectorSet,
    vector: &Probe,
    count: usize,
    ef: Option<usize>,
) -> (Vec<(u32, f32)>, usize) {
    let search = Search {
        count,
        ef,
        expansions: usize::MAX,
    };
    set.nearest(vector, search, &|_| true)
}

/// If this fails, a logged command has changed its meaning.
#[test]
fn the_graph_of_format_4_does_not_change() {
    let digests = FORMS.map(|form| {
        let (mut set, mut digest) = (empty(37, form, 4), 0);
        for step in 0..1000 {
            let mut facts = vec![change(&mut set, step) as u64, set.data_bytes() as u64];
            if step % 25 == 0 {
                let (found, spent) =
                    search(&set, &point(&set, &mut Rng::new(step)).vector, 3, Some(3));
                facts.extend(
                    found
                        .iter()
                        .map(|it| u64::from(it.0) << 32 | u64::from(it.1.to_bits())),
                );
                facts.extend([
                    spent as u64,
                    fnv1a(pieces(&set)),
                    fnv1a(set.write_rdb().take()),
                ]);
            }
            digest = facts
                .into_iter()
                .fold(digest, |all, it| Rng::of(all, it).draw());
        }
        digest
    });
    assert_eq!(
        digests,
        [
            5_077_244_745_405_169_950,
            16_812_029_985_292_053_378,
            831_773_525_636_986_277
        ]
    );
}

#[test]
fn a_copy_through_either_encoding_behaves_like_the_original_and_a_share_stays() {
    for form in FORMS {
        let (mut set, mut compactions) = (empty(9, form, 4), 0);
        change(&mut set, 0);
        let mut copy = set.clone();
        for step in 1..600 {
            let (shared, before, ids) = (set.share(), pieces(&set), set.linked.ids());
            assert!(pieces(&copy) == before, "{form:?}, step {step}");
            copy = match step % 4 {
                0 => from_rdb(&copy.write_rdb().take(), copy.data_bytes()).unwrap(),
                _ => from_pieces(&before).unwrap(),
            };
            assert_eq!(change(&mut copy, step), change(&mut set, step));
            assert_eq!(copy.data_bytes(), set.data_bytes());
            assert!(step % 8 > 0 || pieces(&*shared) == before);
            compactions += usize::from(set.linked.ids() < ids);
            if step % 50 == 0 {
                assert!(through_redis(&set).comparable() == set.comparable());
                assert!(through_commands(&set).comparable() == set.comparable());
            }
        }
        assert!(compactions > 0);
    }
}

#[test]
fn damaged_state_is_refused_or_gives_a_working_set() {
    let (mut set, mut rng, mut accepted) = (empty(2, Quantization::Bytes, 4), Rng::new(1), 0);
    for step in 0..450 {
        change(&mut set, step);
        let mut bytes = pieces(&set);
        let end = if step % 3 == 0 { 24 } else { bytes.len() };
        bytes[rng.index(end)] = rng.below(if step % 2 == 0 { 8 } else { 128 }) as u8;
        if let Some(mut damaged) = from_pieces(&bytes).filter(|it| it.shape().links == 4) {
            accepted += 1;
            (300..315).for_each(|step| _ = change(&mut damaged, step));
            assert!(from_pieces(&pieces(&damaged)).is_some(), "step {step}");
        }
    }
    assert!((50..400).contains(&accepted), "{accepted}");
    let limit_bytes = set.data_bytes() - 1;
    assert_eq!(
        from_rdb(&set.write_rdb().take(), limit_bytes).err(),
        Some(rdb::TOO_LARGE)
    );
}

#[track_caller]
fn assert_recall(set: &VectorSet) {
    let (mut rng, mut hits, mut distances) = (Rng::new(99), 0, 0);
    for _ in 0..30 {
        let vector = point(set, &mut rng).vector;
        let tenth = search(set, &vector, 10, None).0[9].1;
        let (found, spent) = search(set, &vector, 10, Some(20));
        hits += found.iter().filter(|it| it.1 <= tenth).count();
        distances += spent;
    }
    assert!(hits >= 285, "{hits} of 300 found");
    assert!(distances / 30 < 250, "{distances} distances");
}

#[test]
fn recall_holds_after_replacing_half_and_in_each_copy() {
    for form in FORMS {
        let (mut set, rng) = (empty(64, form, 8), &mut Rng::new(2));
        fill(&mut set, 0..800, rng);
        assert_recall(&set);
        fill(&mut set, 0..200, rng);
        for name in 200..400 {
            set.remove(name.to_string().as_bytes(), usize::MAX);
            fill(&mut set, name + 1000..name + 1001, rng);
        }
        assert!(set.linked.ids() < 1000, "the sweep keeps up");
        for set in [through_redis(&set), through_commands(&set), set] {
            assert_recall(&set);
        }
    }
}

#[test]
fn memory_is_close_to_the_raw_size_and_follows_removals() {
    for (form, most_bytes) in FORMS.into_iter().zip([1536 * 14 / 10, 750, 400]) {
        let (mut set, rng) = (empty(384, form, 16), &mut Rng::new(3));
        for name in 0..256 {
            let member = storage::Member {
                embedding: point(&set, rng),
                name: format!("element:{name}"),
                attribute: String::new(),
            };
            set.adopt(&member, u8::from(name % 16 == 0), &[]).unwrap();
        }
        let full = set.memory_bytes();
        assert!(
            (set.data_bytes()..256 * most_bytes).contains(&full),
            "{full}"
        );
        for (spare_bytes, shrinks) in [(0, false), (full, true)] {
            let mut set = set.clone();
            for name in 0..250 {
                set.remove(format!("element:{name}").as_bytes(), spare_bytes);
            }
            assert_eq!(set.memory_bytes() < full / 2, shrinks);
        }
    }
}

#[test]
fn filters_decode_escapes_and_have_limits() {
    let attribute =
        r#"{"a":"\u00e9\ud83d\ude00\"", "skip":{"b":["}"]}, "b":[{},1e-3,"x"], "c":null}"#;
    let matches = |text: &str| {
        Filter::parse(text.as_bytes())
            .map(|it| it.matches(attribute.as_bytes(), &mut Work::within(1 << 32)))
    };
    for text in [
        r#".a == "é😀\"""#,
        "'é' in .a",
        "1e-3 in .b",
        "(.c==null)",
        "!!.b",
    ] {
        assert_eq!(matches(text), Ok(true), "{text}");
    }
    for text in [".skip", "1 or .d", "2 in .b", "0/0 <= 1"] {
        assert_eq!(matches(text), Ok(false), "{text}");
    }
    let nested = |depth| format!("{}1{}", "(".repeat(depth), ")".repeat(depth));
    assert_eq!(matches(&nested(DEPTH_MAX)), Ok(true));
    assert_eq!(matches(&("0 or ".repeat(5000) + "1")), Ok(true));
    let too_large = [
        nested(DEPTH_MAX + 1),
        "1**".repeat(999),
        "!".repeat(999),
        " ".repeat(BYTES_MAX) + "1",
    ];
    for text in too_large {
        assert_eq!(matches(&text), Err(Refusal::TooLarge));
    }
    let mut work = Work::within(0);
    assert!(
        !Filter::parse(b".a or 1")
            .unwrap()
            .matches(attribute.as_bytes(), &mut work)
    );
    assert!(work.is_exceeded());
}
