//! Random documents and queries over few values, so that matches and ties are common.

use super::*;

const WORDS: [&str; 10] = [
    "run", "running", "Runs", "fox", "foxes", "box", "the", "red", "rod", "x",
];
const TAGS: [&str; 6] = ["a", "ab", "abc", "b", "cb", ""];
const NUMBERS: [f64; 8] = [
    f64::NEG_INFINITY,
    -2.5,
    -0.0,
    0.0,
    1.0,
    2.0,
    7.0,
    f64::INFINITY,
];
const POINTS: [(f64, f64); 6] = [
    (0.0, 0.0),
    (-0.01, 0.01),
    (179.9, 10.0),
    (-179.9, 10.0),
    (13.0, 85.0),
    (-160.0, 84.0),
];

fn some<T>(rng: &mut Rng, most: usize, mut one: impl FnMut(&mut Rng) -> T) -> Vec<T> {
    (0..=rng.index(most)).map(|_| one(rng)).collect()
}

fn vector(rng: &mut Rng) -> Vec<f64> {
    vec![rng.below(5) as f64, rng.below(5) as f64]
}

fn values(rng: &mut Rng, field: FieldId) -> Values {
    let text = |rng: &mut Rng| match rng.below(10) {
        0 => Vec::new(),
        _ => some(rng, 5, |rng| *rng.pick(&WORDS)).join(" ").into_bytes(),
    };
    match field {
        _ if rng.below(6) == 0 => Values::Missing,
        TITLE | BODY => Values::Texts(some(rng, 2, text)),
        TAG => {
            let tags = some(rng, 3, |rng| rng.pick(&TAGS).as_bytes().to_vec());
            let first = [&tags[0].to_ascii_uppercase(), &b",z"[..rng.index(3)]].concat();
            Values::Tags(tags, first)
        }
        NUMBER => Values::Numbers(
            some(rng, 2, |rng| *rng.pick(&NUMBERS)),
            rng.pick(&["", "1.0", "01"]).as_bytes().to_vec(),
        ),
        POINT => Values::Points(some(rng, 2, |rng| *rng.pick(&POINTS))),
        _ => Values::Vectors(some(rng, 2, vector)),
    }
}

/// A removal, a new document, or the old one with at most one change.
pub(super) fn document(
    rng: &mut Rng,
    old: Option<&Extracted>,
    has_scores: bool,
) -> Option<Extracted> {
    let mut new = match (rng.below(8), old) {
        (0, _) => return None,
        (1..5, Some(old)) => old.clone(),
        _ => document_of((0..=VECTOR).map(|field| (field, values(rng, field)))),
    };
    match rng.below(11) as FieldId {
        field @ ..=VECTOR => new.fields[usize::from(field)] = values(rng, field),
        6 if has_scores => new.score = 0.5,
        7 => new.language = Language::by_name(b"german").unwrap(),
        8 | 9 => new.payload = payload(rng),
        _ => {}
    }
    Some(new)
}

fn payload(rng: &mut Rng) -> Vec<u8> {
    (0..*rng.pick(&[0, 1, 2, 2, 2]))
        .map(|_| rng.draw() as u8)
        .collect()
}

fn word(rng: &mut Rng, texts: &[&str], kinds: u64) -> Word {
    let text = rng.pick(texts).to_ascii_lowercase().into_bytes();
    let part = text[..text.len().min(1 + rng.index(2))].to_vec();
    match rng.below(kinds) {
        0 => Word::Prefix(part),
        1 => Word::Suffix(part),
        2 => Word::Pattern([&part[..], b"?*"].concat()),
        3..6 => Word::Exact(text),
        6 => Word::Fuzzy(text, 1),
        7 => Word::Exact(Vec::new()),
        _ => Word::Stemmed(text.clone(), Language::default().stem(&text)),
    }
}

fn text(rng: &mut Rng) -> Node {
    if rng.below(10) == 0 {
        // `red` and `rod` sound alike, and `x` is too short to have its code.
        let code = *rng.pick(&["RN", "RNS", "FKS", "FKSS", "RT", "S"]);
        return Node::Word(vec![BODY], Word::Sound(code.into()));
    }
    let fields = rng.pick(&[&[TITLE][..], &[BODY], &[TITLE, BODY]]).to_vec();
    Node::Word(fields, word(rng, &WORDS, 12))
}

fn node(rng: &mut Rng, depth: u32) -> Node {
    let bound = |rng: &mut Rng| match (rng.below(5), *rng.pick(&NUMBERS)) {
        (0, _) => Bound::Unbounded,
        (1 | 2, number) => Bound::Included(number),
        (_, number) => Bound::Excluded(number),
    };
    let child = |rng: &mut Rng| node(rng, depth - 1);
    match rng.below(if depth == 0 { 10 } else { 24 }) {
        0 => rng.pick(&[Node::All, Node::All, Node::Nothing]).clone(),
        1 => Node::Tags(TAG, some(rng, 3, |rng| word(rng, &TAGS, 6))),
        2 => Node::Range(NUMBER, bound(rng), bound(rng)),
        3 => Node::Near(
            POINT,
            *rng.pick(&POINTS),
            *rng.pick(&[0.0, 2e3, 3e4, 2e6, 3e7]),
        ),
        4 => Node::VectorRange(probe(vector(rng), 1), rng.below(6) as f64),
        5 => Node::Missing(*rng.pick(&[TITLE, TAG, NUMBER])),
        6..10 => text(rng),
        10..14 => Node::And(some(rng, 3, child), None),
        14..17 => Node::Or(some(rng, 3, child)),
        17 | 18 => Node::Not(Box::new(child(rng))),
        19 => Node::Optional(Box::new(child(rng))),
        20 => Node::Weighted(0.3, Box::new(child(rng))),
        _ => {
            let proximity = Proximity {
                slop: *rng.pick(&[Some(0), Some(0), Some(1), Some(2), Some(100), None]),
                is_in_order: rng.below(2) == 0,
            };
            let mut clauses = vec![text(rng), child(rng)];
            clauses.extend((rng.below(3) == 0).then(|| text(rng)));
            Node::And(clauses, Some(proximity))
        }
    }
}

pub(super) fn query(rng: &mut Rng, keys: usize) -> Query {
    let scorers = [
        Scorer::TfIdf,
        Scorer::TfIdfByLength,
        Scorer::DisMax,
        Scorer::DocScore,
        Scorer::LegacyBm25,
        Scorer::Hamming,
    ];
    Query {
        knn: (rng.below(4) == 0).then(|| knn(vector(rng), rng.index(12))),
        keys: (rng.below(8) == 0).then(|| some(rng, 12, |rng| key(rng.index(keys)))),
        scorer: scorers.get(rng.index(8)).copied().unwrap_or_default(),
        payload: payload(rng),
        yields_payloads: rng.below(2) == 0,
        ..query_of(node(rng, 3))
    }
}

pub(super) fn selection<'q>(rng: &mut Rng, query: &'q Query) -> Selection<'q> {
    let is_descending = rng.below(2) == 0;
    Selection {
        time: base::Timestamp::ZERO,
        query,
        order: match rng.below(8) {
            0..3 => Order::Relevance,
            3 => Order::Any,
            4 => Order::Distance(rng.index(2), is_descending),
            _ => Order::Field(
                *rng.pick(&[TITLE, BODY, TAG, NUMBER, NUMBER]),
                is_descending,
            ),
        },
        count: *rng.pick(&[0, 1, 3, 3, 10, usize::MAX]),
        with_scores: rng.below(2) == 0,
    }
}
