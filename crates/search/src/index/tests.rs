//! Indexes against a brute-force scan, the validation of results, and the cost of queries.

mod model;
mod random;

use std::ops::Bound;

use base::Rng;
use base::layout::{Layout, Plain};

use self::model::Model;
use super::*;
use crate::query::{Knn, Node, Proximity, QueryOptions, VectorProbe, Word};
use crate::source::Values;
use crate::text::Language;

const TITLE: FieldId = 0;
const BODY: FieldId = 1;
const TAG: FieldId = 2;
const NUMBER: FieldId = 3;
const POINT: FieldId = 4;
const VECTOR: FieldId = 5;

const FLAT: &str = "FLAT 6";
const HNSW: &str = "HNSW 10 M 4 EF_CONSTRUCTION 12";

fn index(algorithm: &str) -> Index {
    let text = format!(
        "SCHEMA title TEXT WEIGHT 2.5 INDEXEMPTY INDEXMISSING SORTABLE body TEXT NOSTEM PHONETIC dm:en INDEXEMPTY \
         tag TAG INDEXEMPTY INDEXMISSING number NUMERIC INDEXMISSING point GEO \
         vector VECTOR {algorithm} TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
    );
    let args: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
    Index::new(Arc::new(Schema::parse(&args).unwrap()), 1)
}

fn key(number: usize) -> Vec<u8> {
    format!("k{number}").into_bytes()
}

fn document_of(values: impl IntoIterator<Item = (FieldId, Values)>) -> Extracted {
    let mut fields = vec![Values::Missing; 6];
    for (field, values) in values {
        fields[usize::from(field)] = values;
    }
    Extracted {
        fields,
        language: Language::default(),
        score: 1.0,
        payload: Vec::new(),
    }
}

/// A document with a tag, and a number that is its vector too.
fn record(tag: &str, number: usize) -> Option<Extracted> {
    Some(document_of([
        (TAG, Values::Tags(vec![tag.into()], tag.into())),
        (NUMBER, Values::Numbers(vec![number as f64], Vec::new())),
        (VECTOR, Values::Vectors(vec![vec![number as f64, 0.0]])),
    ]))
}

fn tag(text: &str) -> Node {
    Node::Tags(TAG, vec![Word::Exact(text.into())])
}

fn probe(vector: Vec<f64>, yields: usize) -> VectorProbe {
    VectorProbe {
        field: VECTOR,
        vector,
        yields: Some(yields),
    }
}

fn knn(vector: Vec<f64>, count: usize) -> Knn {
    Knn {
        probe: probe(vector, 0),
        count,
        ef: 10,
        is_exact: false,
    }
}

fn query_of(root: Node) -> Query {
    Query {
        root,
        knn: None,
        distance_names: vec![b"knn".to_vec(), b"range".to_vec()],
        double_distances: Vec::new(),
        keys: None,
        scorer: Scorer::Bm25,
        payload: Vec::new(),
        yields_payloads: false,
        yields_terms: false,
    }
}

fn first(count: usize, order: Order, query: &Query) -> Selection<'_> {
    Selection {
        time: base::Timestamp::ZERO,
        query,
        order,
        count,
        with_scores: false,
    }
}

fn unlimited() -> Work {
    Work::within(u64::MAX)
}

/// Sends a value to another node.
fn sent<T>(value: &T) -> T
where
    Plain: for<'a> Layout<'a, T>,
{
    Plain::decode(&Plain::encode(value), "value").unwrap()
}

/// The result of the first two rounds.
struct Outcome {
    statistics: Statistics,
    found: Found,
    cutoff: Cutoff,
    steps: u64,
}

fn search_with(
    statistics: Statistics,
    shards: &[Index],
    selection: Selection<'_>,
    model: &Model,
) -> Outcome {
    let mut work = unlimited();
    let mut read_text = |key: &[u8], field, _: &mut Work| {
        Ok(match &model.0[key].source.fields[usize::from(field)] {
            Values::Texts(texts) => Some(texts[0].clone()),
            _ => None,
        })
    };
    let part = |shard: &Index| shard.search(selection, &statistics, &mut read_text, &mut work);
    let pack = |found: Found| {
        let mut packed = Packed::default();
        found.hits.iter().for_each(|hit| packed.push(hit));
        packed.total = found.total;
        sent(&packed)
    };
    let parts = Vec::from_iter(shards.iter().map(part).map(|part| pack(part.unwrap())));
    let unpacked = parts.iter().map(|part| part.clone().unpack().unwrap());
    let (found, cutoff) = selection.merge(unpacked.collect());
    if selection.keeps_all(&parts) {
        let hits = Vec::from_iter(selection.interleave(&parts).map(Result::unwrap));
        assert_eq!((&hits, &cutoff), (&found.hits, &Cutoff::default()));
    }
    Outcome {
        statistics,
        found,
        cutoff: sent(&cutoff),
        steps: u64::MAX - work.left(),
    }
}

fn search(shards: &[Index], selection: Selection<'_>, model: &Model) -> Outcome {
    let mut statistics = Statistics::default();
    for shard in shards.iter().filter(|_| selection.needs_statistics()) {
        statistics.add(sent(
            &shard.statistics(selection.query, &mut unlimited()).unwrap(),
        ));
    }
    search_with(statistics, shards, selection, model)
}

impl Outcome {
    fn of(index: &Index, selection: Selection<'_>) -> Outcome {
        search(std::slice::from_ref(index), selection, &Model::default())
    }

    fn keys(&self) -> String {
        let keys = self
            .found
            .hits
            .iter()
            .map(|hit| hit.key.escape_ascii().to_string());
        keys.collect::<Vec<_>>().join(" ")
    }

    fn may_differ(&self, index: &Index, since: u64, selection: Selection<'_>) -> bool {
        (index.may_differ(
            since,
            selection,
            &self.statistics,
            &self.cutoff,
            &mut unlimited(),
        ))
        .unwrap()
    }
}

/// The same documents in one index, in three, and in the model.
struct World {
    rng: Rng,
    keys: usize,
    has_scores: bool,
    single: [Index; 1],
    shards: [Index; 3],
    model: Model,
}

impl World {
    fn new(seed: u64, keys: usize) -> World {
        let mut world = World {
            rng: Rng::new(seed),
            keys,
            has_scores: seed.is_multiple_of(2),
            single: [index(FLAT)],
            shards: [FLAT; 3].map(index),
            model: Model::default(),
        };
        (0..2 * keys).for_each(|_| drop(world.change()));
        world
    }

    fn change(&mut self) -> Vec<u8> {
        let number = self.rng.index(self.keys);
        let key = key(number);
        let old = self.model.0.get(&key).map(|entry| &entry.source);
        let new = random::document(&mut self.rng, old, self.has_scores);
        self.single[0].put(&key, new.clone());
        self.shards[number % 3].put(&key, new.clone());
        self.model.put(&key, new);
        key
    }
}

#[test]
fn random_queries_equal_a_scan_on_one_index_and_on_three() {
    for (seed, keys, rounds) in [(1, 8, 150), (2, 30, 200), (3, 30, 200), (4, 260, 30)] {
        let mut world = World::new(seed, keys);
        for round in 0..rounds {
            world.change();
            let sequence = world.single[0].sequence();
            world.single[0].forget_before(sequence - world.rng.below(9));
            let query = random::query(&mut world.rng, keys);
            let selection = random::selection(&mut world.rng, &query);
            let context = format!("seed {seed}, round {round}: {selection:?}");
            let found = search(&world.single, selection, &world.model).found;
            let merged = search(&world.shards, selection, &world.model).found;
            assert_eq!(found, merged, "{context}");

            // The model rounds in other places. Its scores are compared within that error, and then replaced.
            let all = Selection {
                count: usize::MAX,
                ..selection
            };
            let all = search(&world.single, all, &world.model).found.hits;
            let mut expected = world.model.results(selection);
            for hit in &mut expected {
                let score =
                    (all.iter().find(|it| it.key == hit.key)).map_or(f64::NAN, |it| it.score);
                assert!(
                    (score - hit.score).abs() < 1e-12,
                    "{score} {hit:?} {context}"
                );
                hit.score = score;
            }
            expected.sort_by(|one, other| model::compare(selection, one, other));
            assert_eq!(found.total, expected.len() as u64, "{context}");
            expected.truncate(selection.count);
            assert_eq!(found.hits, expected, "{context}");
        }
    }
}

#[test]
fn scores_from_postings_have_the_bits_of_scores_from_documents() {
    let (mut rng, mut index, keys) = (Rng::new(9), index(FLAT), 5000);
    for round in 0..40 {
        // Lists grow long, and are short again after round 25.
        let changed = match round {
            0 | 25 => Vec::from_iter(0..keys),
            _ => Vec::from_iter((0..100).map(|_| rng.index(keys))),
        };
        for number in changed {
            let document = random::document(&mut rng, None, true);
            index.put(
                &key(number),
                document.filter(|_| round != 25 || number % 50 == 0),
            );
        }
        let query = Query {
            knn: None,
            keys: None,
            ..random::query(&mut rng, keys)
        };
        let search = |count, order| {
            let selection = Selection {
                with_scores: true,
                ..first(count, order, &query)
            };
            Outcome::of(&index, selection).found.hits
        };
        // In any other order, each hit is scored by itself.
        let mut expected = search(usize::MAX, Order::Any);
        keep_first(&mut expected, Order::Relevance, usize::MAX);
        assert!(
            search(usize::MAX, Order::Relevance) == expected,
            "{query:?}"
        );
        expected.truncate(7);
        assert_eq!(search(7, Order::Relevance), expected, "{query:?}");
    }
}

#[test]
fn phrases_in_many_long_texts_equal_a_scan() {
    let (mut rng, mut index) = (Rng::new(5), index(FLAT));
    let word = |rng: &mut Rng| {
        let kinds = 1 << rng.index(7);
        format!("w{}", rng.index(kinds))
    };
    let texts = Vec::from_iter((0..300).map(|number| {
        let words = Vec::from_iter((0..rng.index(200)).map(|_| word(&mut rng)));
        let text = Values::Texts(vec![words.join(" ").into()]);
        index.put(&key(number), Some(document_of([(BODY, text)])));
        words
    }));
    for _ in 0..100 {
        let phrase = Vec::from_iter((0..2 + rng.index(3)).map(|_| word(&mut rng)));
        let text = format!("\"{}\"", phrase.join(" "));
        let query = crate::query::QueryOptions::new(2).parse(text.as_bytes(), &index.store.schema);
        let found = Outcome::of(&index, first(usize::MAX, Order::Any, &query.unwrap())).found;
        let has_phrase = |at: &usize| texts[*at].windows(phrase.len()).any(|it| it == phrase);
        let mut expected = Vec::from_iter((0..texts.len()).filter(has_phrase).map(key));
        expected.sort();
        let keys = Vec::from_iter(found.hits.into_iter().map(|it| it.key));
        assert_eq!(keys, expected, "{text}");
    }
}

#[test]
fn a_fuzzy_word_finds_every_near_term_and_skips_most_others() {
    let (mut rng, mut index) = (Rng::new(3), index(FLAT));
    let mut word = || Vec::from_iter((0..4 + rng.index(3)).map(|_| b'j' + rng.below(6) as u8));
    let words = std::collections::BTreeSet::from_iter((0..8000).map(|_| word()));
    for word in &words {
        index.put(
            word,
            Some(document_of([(BODY, Values::Texts(vec![word.clone()]))])),
        );
    }
    for distance in [1, 1, 1, 2, 2, 3] {
        let fuzzy = Word::Fuzzy(word(), distance);
        let query = query_of(Node::Word(vec![BODY], fuzzy.clone()));
        let outcome = Outcome::of(&index, first(usize::MAX, Order::Any, &query));
        let expected = words.iter().filter(|it| fuzzy.matches(it, &[]));
        assert!(outcome.found.hits.iter().map(|it| &it.key).eq(expected));
        assert!(
            distance > 1 || outcome.steps < 2 * words.len() as u64,
            "{}",
            outcome.steps
        );
    }
}

#[test]
fn may_differ_is_true_once_the_result_has_differed() {
    let mut world = World::new(6, 20);
    let (mut differed, mut same, mut validated) = (0, 0, 0);
    for round in 0..300 {
        let query = random::query(&mut world.rng, world.keys);
        let selection = random::selection(&mut world.rng, &query);
        let since = world.shards.each_ref().map(Index::sequence);
        let before = search(&world.shards, selection, &world.model);
        let mut has_differed = false;
        for _ in 0..3 {
            let key = world.change();
            let now = search_with(
                before.statistics.clone(),
                &world.single,
                selection,
                &world.model,
            );
            has_differed |=
                now.found != before.found || now.found.hits.iter().any(|hit| hit.key == key);
            let may_differ = (world.shards.iter().zip(since))
                .any(|(shard, since)| before.may_differ(shard, since, selection));
            assert!(may_differ || !has_differed, "round {round}: {selection:?}");
            differed += usize::from(has_differed);
            same += usize::from(!has_differed);
            validated += usize::from(!may_differ);
        }
    }
    assert!(
        differed > 200 && validated * 10 > same * 9,
        "{differed} {same} {validated}"
    );
}

#[test]
fn may_differ_ignores_exactly_the_changes_that_do_not_matter() {
    let tagged = query_of(tag("a"));
    let nearest = Query {
        knn: Some(knn(vec![0.0, 0.0], 2)),
        ..query_of(tag("a"))
    };
    let sorted = first(2, Order::Field(NUMBER, false), &tagged);
    let nearest = first(2, Order::Any, &nearest);
    for (puts, expected) in [
        (vec![], [false, false]),
        (
            vec![(9, record("b", 0)), (9, record("c", 1)), (9, None)],
            [false, false],
        ),
        (
            vec![(3, record("a", 50)), (3, record("a", 50))],
            [false, false],
        ),
        (vec![(9, record("a", 50)), (9, None)], [true, false]),
        (
            vec![(3, record("b", 30)), (3, record("a", 30))],
            [true, false],
        ),
        (
            vec![(3, record("a", 5)), (3, record("a", 30))],
            [true, true],
        ),
        (vec![(9, record("a", 5)), (9, None)], [true, true]),
        (vec![(2, record("a", 20))], [true, true]),
        // Keys break a tie with the cutoff.
        (vec![(3, record("a", 20))], [false, false]),
        (vec![(0, record("a", 20))], [true, true]),
    ] {
        let mut index = index(FLAT);
        for (number, value) in [40, 10, 20, 30].into_iter().enumerate() {
            index.put(&key(number), record("a", value));
        }
        let before = [sorted, nearest].map(|it| (Outcome::of(&index, it), it));
        for (number, document) in &puts {
            index.put(&key(*number), document.clone());
        }
        let found = before.map(|(outcome, it)| outcome.may_differ(&index, 4, it));
        assert_eq!(found, expected, "{puts:?}");
    }
}

#[test]
fn amending_a_number_is_like_putting_the_document() {
    let rng = &mut Rng::new(83);
    let (tagged, mut amendments) = (query_of(tag("a")), 0);
    let [low, high] = [10.0, 30.0].map(std::ops::Bound::Included);
    let ranged = query_of(Node::Range(NUMBER, low, high));
    let selections = [
        first(2, Order::Field(NUMBER, false), &tagged),
        first(0, Order::Any, &ranged),
        first(1, Order::Any, &ranged),
    ];
    let (mut amended, mut replaced, mut tags) = (index(FLAT), index(FLAT), ["a"; 8]);
    for _ in 0..500 {
        let (since, before) = (
            amended.sequence(),
            selections.map(|it| Outcome::of(&amended, it)),
        );
        for _ in 0..4 {
            let (at, changes_tag) = (rng.index(tags.len()), rng.per_mille(200));
            if changes_tag {
                tags[at] = *rng.pick(&["a", "b"]);
            }
            let document = record(tags[at], rng.below(50) as _);
            let number = document.as_ref().unwrap().fields[usize::from(NUMBER)].clone();
            if !changes_tag
                && amended
                    .amend(&key(at), &[(NUMBER, Amendment::Values(number))], None)
                    .is_some()
            {
                amendments += 1;
            } else {
                amended.put(&key(at), document.clone());
            }
            replaced.put(&key(at), document);
            for (before, selection) in before.iter().zip(selections) {
                let [one, other] = [&amended, &replaced].map(|it| {
                    (
                        Outcome::of(it, selection).found,
                        before.may_differ(it, since, selection),
                    )
                });
                assert_eq!(one, other);
            }
        }
    }
    assert!(amendments > 1000);
}

/// A document of many tags, and the amendment that leads to it from `old`.
fn retagged(old: &[Vec<u8>], new: &[Vec<u8>], is_spliced: bool) -> (Extracted, Amendment) {
    let (values, mut differences) = (Values::Tags(new.to_vec(), new[0].clone()), BTreeMap::new());
    for (tags, sign) in [(old, -1), (new, 1)] {
        (tags.iter()).for_each(|it| *differences.entry(it.clone()).or_insert(0) += sign);
    }
    differences.retain(|_, it| *it != 0);
    let first = new[0].clone();
    let amendment = match is_spliced {
        true => Amendment::Spliced { differences, first },
        false => Amendment::Values(values.clone()),
    };
    let number = Values::Numbers(vec![1.0], Vec::new());
    (document_of([(TAG, values), (NUMBER, number)]), amendment)
}

#[test]
fn amending_tags_is_like_putting_the_document() {
    let rng = &mut Rng::new(83);
    let (queries, mut splices) = (["k0", "k1"].map(|it| query_of(tag(it))), 0);
    let selections = [
        first(0, Order::Any, &queries[0]),
        first(1, Order::Field(TAG, false), &queries[1]),
        first(1, Order::Field(NUMBER, false), &queries[1]),
    ];
    let (mut amended, mut replaced) = (index(FLAT), index(FLAT));
    let mut arrays = [(); 3].map(|()| Vec::from_iter((0..20).map(|_| key(rng.index(30)))));
    for round in 0..500 {
        let since = amended.sequence();
        let before = selections.map(|it| Outcome::of(&amended, it));
        for _ in 0..3 {
            let at = rng.index(arrays.len());
            let (old, tags) = (arrays[at].clone(), &mut arrays[at]);
            tags.remove(rng.index(tags.len()));
            tags.insert(rng.index(tags.len()), key(rng.index(30)));
            let is_spliced = amended.follows_splices(&key(at), TAG);
            let (document, amendment) = retagged(&old, tags, is_spliced);
            if rng.per_mille(950) && amended.amend(&key(at), &[(TAG, amendment)], None).is_some() {
                splices += usize::from(is_spliced);
            } else {
                amended.put(&key(at), Some(document.clone()));
            }
            replaced.put(&key(at), Some(document));
            for (before, selection) in before.iter().zip(selections) {
                let [one, other] = [&amended, &replaced].map(|it| {
                    (
                        (Outcome::of(it, selection).found, it.counts().records),
                        it.tags(TAG, base::Timestamp::ZERO, &mut unlimited()),
                        before.may_differ(it, since, selection),
                    )
                });
                assert_eq!(one, other);
            }
        }
        if round % 7 == 0 {
            amended.forget_before(u64::MAX);
        }
    }
    assert!(splices > 1200);
    (0..arrays.len()).for_each(|at| _ = amended.put(&key(at), None));
    amended.forget_before(u64::MAX);
    let tags = amended.store.lexicon.scan(Dictionary::Tags(TAG), &[]);
    assert_eq!((tags.count(), amended.store.document_bytes), (0, 0));
}

#[test]
fn a_splice_costs_about_the_same_beside_a_hundred_times_the_tags() {
    let steps = [100, 10_000].map(|count| {
        let (mut index, tags) = (index(FLAT), Vec::from_iter((0..=count).map(key)));
        let (document, whole) = retagged(&[], &tags[..count], false);
        index.put(b"k", Some(document));
        index.amend(b"k", &[(TAG, whole)], None).unwrap();
        let (_, splice) = retagged(&tags[..count], &tags, true);
        index.amend(b"k", &[(TAG, splice)], None).unwrap()
    });
    assert!(steps[1] < 2 * steps[0], "{steps:?}");
}

#[test]
fn forgotten_changes_may_differ() {
    let query = query_of(tag("a"));
    let selection = first(1, Order::Any, &query);
    let mut index = index(FLAT);
    let before = Outcome::of(&index, selection);
    for _ in 0..=CHANGES_MAX {
        index.put(b"k", Some(document_of([])));
    }
    let differ =
        |index: &Index, all: [u64; 2]| all.map(|it| before.may_differ(index, it, selection));
    assert_eq!(differ(&index, [0, 1]), [true, false]);
    index.forget_before(100);
    assert_eq!(differ(&index, [99, 100]), [true, false]);
    let now = index.sequence();
    assert_eq!(differ(&index, [now, now + 1]), [false, true]);

    index.put(
        b"k",
        Some(document_of([(
            TAG,
            Values::Tags(vec![vec![b'x'; RETIRED_BYTES_MAX]], vec![]),
        )])),
    );
    index.put(b"k", None);
    assert_eq!(index.remembered_since(), index.sequence());
    assert!(index.counts().memory_bytes < 200_000);
}

#[test]
fn counts_and_tags_follow_the_live_documents_and_memory_is_returned() {
    let mut world = World::new(7, 40);
    let mut rebuilt = index(FLAT);
    for (key, entry) in &world.model.0 {
        rebuilt.put(key, Some(entry.source.clone()));
    }
    let summary = |index: &Index| {
        let Counts {
            documents,
            terms,
            records,
            ..
        } = sent(&index.counts());
        (
            documents,
            terms,
            records,
            index
                .tags(TAG, base::Timestamp::ZERO, &mut unlimited())
                .unwrap()
                .join(&b' '),
        )
    };
    let [index] = &mut world.single;
    assert_eq!(summary(index), summary(&rebuilt));
    assert_eq!(
        (summary(index).1, summary(index).3),
        (10, b" a ab abc b cb".to_vec())
    );

    let mut emptied = Vec::new();
    for _ in 0..3 {
        for (key, entry) in &world.model.0 {
            index.put(key, Some(entry.source.clone()));
            index.put(key, None);
        }
        assert_eq!(summary(index), (0, 0, 0, Vec::new()));
        index.forget_before(u64::MAX);
        assert_eq!(index.store.lexicon.scan(Dictionary::Words, &[]).count(), 0);
        emptied.push(index.counts().memory_bytes);
    }
    assert_eq!(emptied[1], emptied[2]);
}

#[test]
fn sweeps_change_no_result_and_bound_the_garbage() {
    const KEYS: usize = 600;
    let rng = &mut Rng::new(83);
    // The puts that have swept more entries than they have left, which are a few hundred for each sweep.
    let (mut swept, mut documents, mut sweeping) = (index(FLAT), BTreeMap::new(), 0);
    let mut compared = 0;
    for round in 0..12_000 {
        let mut text = || {
            let mut word = || {
                let kinds = 1 + rng.index(3000);
                key(rng.index(kinds) / 10)
            };
            Values::Texts(vec![Vec::from_iter((0..30).map(|_| word())).join(&b' ')])
        };
        let document = document_of([(TITLE, text()), (BODY, text())]);
        let (key, document) = (key(rng.index(KEYS)), rng.per_mille(800).then_some(document));
        let before = swept.store.lexicon.stale_records;
        swept.put(&key, document.clone());
        documents.insert(key, document);
        let stale = swept.store.lexicon.stale_records;
        sweeping += usize::from(stale < before);
        assert!(stale < 200_000 && swept.store.documents.end() < 6000);
        if round % 5000 == 4999 {
            swept.forget_before(u64::MAX);
        }
        // Compare while a sweep is running too.
        if round % 3000 == 0 || stale < before && rng.per_mille(50) || round % 500 == 499 {
            compared += usize::from(stale < before);
            let mut rebuilt = index(FLAT);
            (documents.iter()).for_each(|(key, it)| _ = rebuilt.put(key, it.clone()));
            for text in [
                "k0",
                "k250",
                "k1 -k20",
                "k100|k290",
                "@body:k29*",
                "\"k0 k1\"",
            ] {
                let query = QueryOptions::new(2).parse(text.as_bytes(), &swept.store.schema);
                let selection = first(20, Order::Relevance, query.as_ref().unwrap());
                let [one, other] = [&swept, &rebuilt].map(|it| Outcome::of(it, selection).found);
                assert_eq!(one, other, "{text}");
            }
        }
    }
    assert!(sweeping > 500 && compared > 10, "{sweeping} {compared}");
}

#[test]
fn bm25_has_the_documented_value() {
    let mut index = index(FLAT);
    for (number, text) in ["fox red fox", "red"].into_iter().enumerate() {
        index.put(
            &key(number),
            Some(document_of([(BODY, Values::Texts(vec![text.into()]))])),
        );
    }
    let query = query_of(Node::Word(vec![BODY], Word::Exact(b"fox".to_vec())));
    let found = Outcome::of(&index, first(9, Order::Relevance, &query)).found;
    // ln(2) * 2 * 2.2 / (2 + 1.2 * (0.25 + 0.75 * 3 / 2))
    assert_eq!(format!("{:.12}", found.hits[0].score), "0.835574683415");
}

#[test]
fn the_earlier_scorers_have_the_values_of_redis() {
    let mut index = index(FLAT);
    let texts = ["b c d e f", "fox fox g h red", "fox i", "j i i"];
    for (number, text) in texts.into_iter().enumerate() {
        index.put(
            &key(number),
            Some(document_of([(BODY, Values::Texts(vec![text.into()]))])),
        );
    }
    for (scorer, words, expected) in [
        (Scorer::LegacyBm25, "fox", "0.412371124392"),
        (Scorer::LegacyBm25, "h", "0.519480504200"),
        (Scorer::LegacyBm25, "fox red", "0.310617209530"),
        (Scorer::TfIdf, "h", "1.000000000000"),
        (Scorer::TfIdfByLength, "h", "0.400000000000"),
    ] {
        let word = |text: &str| Node::Word(vec![BODY], Word::Exact(text.into()));
        let query = Query {
            scorer,
            ..query_of(Node::And(words.split(' ').map(word).collect(), None))
        };
        let found = Outcome::of(&index, first(9, Order::Relevance, &query)).found;
        assert_eq!(format!("{:.12}", found.hits[0].score), expected, "{words}");
    }
}

#[test]
fn selective_queries_cost_the_same_on_ten_times_the_documents() {
    let range =
        |low: f64, high: f64| Node::Range(NUMBER, Bound::Included(low), Bound::Excluded(high));
    let and = |broad| Node::And(vec![broad, tag("rare")], None);
    let queries = [
        (
            and(Node::Tags(TAG, vec![Word::Suffix(b"e".to_vec())])),
            Order::Any,
            "k0 k1 k2",
        ),
        (and(range(1.0, 1e9)), Order::Field(NUMBER, true), "k4 k3 k2"),
        (
            and(Node::Not(Box::new(range(2.0, 1e9)))),
            Order::Relevance,
            "k0 k1",
        ),
        (
            and(Node::VectorRange(probe(vec![0.0, 0.0], 1), 1.0)),
            Order::Any,
            "k0 k1",
        ),
        (
            Node::And(vec![range(0.0, 1e9), tag("common"), range(7.0, 9.0)], None),
            Order::Any,
            "k7 k8",
        ),
        (Node::All, Order::Relevance, "k0 k1 k10"),
        (tag("common"), Order::Field(NUMBER, false), "k5 k6 k7"),
    ];
    let mut index = index(FLAT);
    let costs = [0..300, 300..3000].map(|numbers| {
        for number in numbers {
            let mut document = record(if number < 5 { "rare" } else { "common" }, number);
            if let Some(Values::Tags(tags, _)) = document.as_mut().map(|it| &mut it.fields[2]) {
                tags.push(key(number));
            }
            index.put(&key(number), document);
        }
        queries.each_ref().map(|(root, order, keys)| {
            let outcome = Outcome::of(&index, first(3, *order, &query_of(root.clone())));
            assert_eq!(outcome.keys(), *keys);
            outcome.steps
        })
    });
    let is_flat = |(small, large): (&u64, &u64)| *large <= small + small / 4 && *large < 1500;
    assert!(costs[0].iter().zip(&costs[1]).all(is_flat), "{costs:?}");

    let broad = query_of(range(0.0, 1e9));
    let (selection, mut work) = (first(3, Order::Any, &broad), Work::within(1500));
    let result = index.search(
        selection,
        &Statistics::default(),
        &mut |_, _, _| Ok(None),
        &mut work,
    );
    assert_eq!(result, Err(Error::OutOfWork));
}

#[test]
fn the_places_of_a_phrase_are_bounded() {
    let mut index = index(FLAT);
    let text = Values::Texts(vec!["xx ".repeat(10_000).into()]);
    index.put(&key(0), Some(document_of([(BODY, text)])));
    let total = |phrase: String| {
        let query =
            crate::query::QueryOptions::new(2).parse(phrase.as_bytes(), &index.store.schema);
        let (query, work) = (query.unwrap(), &mut Work::within(u64::MAX));
        let found = index.search(
            first(1, Order::Any, &query),
            &Statistics::default(),
            &mut |_, _, _| Ok(None),
            work,
        );
        found.map(|it| it.total)
    };
    let flat = |words| total(format!("@body:\"{}\"", "xx ".repeat(words)));
    assert_eq!([500, 3000].map(flat), [Ok(1), Err(Error::OutOfMemory)]);
    let nested = |words| {
        let words = "xx ".repeat(words);
        total(format!(
            "(@body:({words} (yy | \"{words}\")))=>{{$slop: 9999; $inorder: true}}"
        ))
    };
    assert_eq!([50, 500].map(nested), [Ok(1), Err(Error::OutOfMemory)]);
}

#[test]
fn knn_walks_the_graph_unless_a_scan_is_cheaper_and_keeps_unchanged_vectors() {
    let mut index = index(HNSW);
    for number in 0..1500 {
        index.put(
            &key(number),
            record(if number % 100 == 0 { "rare" } else { "common" }, number),
        );
    }
    assert_eq!(index.counts().unlinked, 1500);
    while index.vectors().any(|(_, all)| all.backlog() > 0) {
        index.link(10_000, 64);
    }
    index.put(&key(251), record("other", 251));
    index.put(&key(250), None);
    let nearest = |index: &Index, root, is_exact| {
        let knn = Some(Knn {
            is_exact,
            ..knn(vec![250.25, 0.0], 3)
        });
        Outcome::of(
            index,
            first(
                9,
                Order::Any,
                &Query {
                    knn,
                    ..query_of(root)
                },
            ),
        )
    };
    assert_eq!(index.counts().unlinked, 0);
    let [walked, scanned] = [false, true].map(|is_exact| nearest(&index, Node::All, is_exact));
    assert_eq!([walked.keys(), scanned.keys()], ["k251 k249 k252"; 2]);
    assert!(
        walked.steps * 2 < scanned.steps,
        "{} {}",
        walked.steps,
        scanned.steps
    );
    assert_eq!(nearest(&index, tag("rare"), false).keys(), "k300 k200 k400");

    index.forget_before(u64::MAX);
    assert_eq!(
        nearest(&index, tag("common"), false).keys(),
        "k249 k252 k248"
    );
    assert_eq!(nearest(&index, Node::All, false).keys(), "k251 k249 k252");
}
