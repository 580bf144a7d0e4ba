//! A brute-force search, which shares no evaluation with the index.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use super::*;
use crate::index::geo;

/// A token: its field, its value, its place in the document, its text and its stem.
type Token = (FieldId, usize, u32, Vec<u8>, Vec<u8>);

pub(super) struct Entry {
    pub(super) source: Extracted,
    tokens: Vec<Token>,
}

#[derive(Default)]
pub(super) struct Model(pub(super) BTreeMap<Vec<u8>, Entry>);

fn weight(field: FieldId) -> f64 {
    if field == TITLE { 2.5 } else { 1.0 }
}

fn length(entry: &Entry) -> f64 {
    entry.tokens.iter().map(|token| weight(token.0)).sum()
}

impl Entry {
    fn field(&self, field: FieldId) -> &Values {
        &self.source.fields[usize::from(field)]
    }

    fn distance(&self, probe: &VectorProbe) -> Option<f64> {
        let Values::Vectors(vectors) = self.field(probe.field) else {
            return None;
        };
        let squares = |it: &Vec<f64>| (0..2).map(|at| (it[at] - probe.vector[at]).powi(2)).sum();
        vectors.iter().map(squares).reduce(f64::min)
    }

    /// The tokens that the words of a matching clause stand for.
    fn places(&self, node: &Node) -> Vec<&Token> {
        match node {
            Node::Word(fields, word) => (self.tokens.iter())
                .filter(|(field, .., text, stem)| {
                    let is_wanted = !text.is_empty() || *word == Word::Exact(Vec::new());
                    fields.contains(field) && is_wanted && word.matches(text, stem)
                })
                .collect(),
            Node::And(nodes, _) | Node::Or(nodes) => (nodes.iter())
                .filter(|node| self.matches(node))
                .flat_map(|node| self.places(node))
                .collect(),
            Node::Weighted(_, node) => self.places(node),
            _ => Vec::new(),
        }
    }

    fn lists(&self, nodes: &[Node]) -> Vec<Vec<&Token>> {
        let lists = nodes.iter().map(|node| self.places(node));
        lists.filter(|list| !list.is_empty()).collect()
    }

    pub(super) fn matches(&self, node: &Node) -> bool {
        match node {
            Node::All | Node::Optional(_) => true,
            Node::Nothing => false,
            Node::Word(..) => !self.places(node).is_empty(),
            Node::Tags(field, words) => matches!(self.field(*field), Values::Tags(tags, _)
                if tags.iter().any(|tag| words.iter().any(|word| word.matches(tag, &[])))),
            Node::Range(field, low, high) => matches!(self.field(*field), Values::Numbers(all, _)
                if all.iter().any(|number| (*low, *high).contains(number))),
            Node::Near(field, center, meters) => matches!(self.field(*field), Values::Points(all)
                if all.iter().any(|point| geo::meters(*center, *point) <= *meters)),
            Node::VectorRange(probe, radius) => {
                self.distance(probe).is_some_and(|it| it <= *radius)
            }
            Node::Missing(field) => *self.field(*field) == Values::Missing,
            Node::And(nodes, proximity) => {
                nodes.iter().all(|node| self.matches(node))
                    && proximity.is_none_or(|it| can_place(it, &self.lists(nodes), &[]))
            }
            Node::Or(nodes) => nodes.iter().any(|node| self.matches(node)),
            Node::Not(node) => !self.matches(node),
            Node::Weighted(_, node) => self.matches(node),
        }
    }

    fn squared_gaps(&self, node: &Node) -> f64 {
        match node {
            Node::Weighted(_, node) => self.squared_gaps(node),
            Node::And(nodes, _) => {
                let mut sum = nodes.iter().map(|node| self.squared_gaps(node)).sum();
                for pair in self.lists(nodes).windows(2) {
                    let pairs = pair[0]
                        .iter()
                        .flat_map(|a| pair[1].iter().map(move |b| (a, b)));
                    let gaps = pairs.map(|(a, b)| a.2.abs_diff(b.2));
                    sum += f64::from(gaps.min().unwrap_or(0)).powi(2);
                }
                sum
            }
            _ => 0.0,
        }
    }

    pub(super) fn sort_key(&self, field: FieldId) -> Value {
        match self.field(field) {
            Values::Texts(texts) => Value::Text(texts[0].to_ascii_lowercase()),
            Values::Tags(_, first) => Value::Text(first.to_ascii_lowercase()),
            Values::Numbers(numbers, _) => Value::Number(numbers[0]),
            _ => Value::Null,
        }
    }
}

/// Tries every choice of one token for each clause.
fn can_place(proximity: Proximity, lists: &[Vec<&Token>], chosen: &[&Token]) -> bool {
    let Some((list, rest)) = lists.split_first() else {
        let positions = || chosen.iter().map(|token| token.2);
        let span = positions().max().unwrap_or(0) - positions().min().unwrap_or(0);
        return (proximity.slop).is_none_or(|slop| span < slop + chosen.len().max(1) as u32);
    };
    list.iter().any(|next| {
        let follows = |it: &&Token| it.2 < next.2 || it.2 > next.2 && !proximity.is_in_order;
        (chosen.iter()).all(follows) && can_place(proximity, rest, &[chosen, &[next]].concat())
    })
}

/// What scores need to know of all documents.
struct Totals<'m> {
    scorer: Scorer,
    /// A weight covers a clause without text.
    counts_all: bool,
    documents: f64,
    average_length: f64,
    /// For a text and whether it is a stem.
    having: BTreeMap<(&'m [u8], bool), f64>,
    model: &'m Model,
    query: &'m Query,
}

fn features(token: &Token) -> impl Iterator<Item = (&[u8], bool)> {
    let is_inflected = !token.4.is_empty() && token.4 != token.3;
    (is_inflected.then_some((&token.4[..], true)).into_iter()).chain([(&token.3[..], false)])
}

impl Totals<'_> {
    fn unite(&self, parts: impl Iterator<Item = f64>) -> f64 {
        match self.scorer {
            Scorer::DisMax => parts.fold(0.0, f64::max),
            _ => parts.sum(),
        }
    }

    fn sum(&self, entry: &Entry, node: &Node) -> f64 {
        match node {
            _ if !entry.matches(node) => 0.0,
            Node::And(nodes, _) => nodes.iter().map(|node| self.sum(entry, node)).sum(),
            Node::Or(nodes) => self.unite(nodes.iter().map(|node| self.sum(entry, node))),
            Node::Optional(node) => self.sum(entry, node),
            Node::Weighted(weight, node) => weight * self.sum(entry, node),
            Node::Word(_, Word::Sound(_)) => {
                let having = self.model.0.values().filter(|it| it.matches(node));
                self.term(
                    entry,
                    entry.places(node).len() as f64,
                    having.count() as f64,
                )
            }
            Node::Word(_, word) => {
                let mut frequencies = BTreeMap::new();
                for token in entry.places(node) {
                    for feature in features(token).filter(|&(text, is_stem)| match word {
                        Word::Stemmed(own, stem) => text == stem || !is_stem && text == own,
                        _ => !is_stem,
                    }) {
                        *frequencies.entry(feature).or_insert(0.0) += weight(token.0);
                    }
                }
                let each = frequencies.into_iter();
                self.unite(each.map(|(feature, tf)| self.term(entry, tf, self.having[&feature])))
            }
            _ if self.scorer == Scorer::Bm25 && !self.counts_all => 0.0,
            Node::All | Node::Range(..) | Node::Near(..) => self.filter(entry),
            Node::Tags(field, words) => {
                let Values::Tags(tags, _) = entry.field(*field) else {
                    unreachable!("it matches");
                };
                let wanted =
                    (tags.iter()).filter(|tag| words.iter().any(|it| it.matches(tag, &[])));
                self.unite(BTreeSet::from_iter(wanted).into_iter().map(|tag| {
                    let node = Node::Tags(*field, vec![Word::Exact(tag.clone())]);
                    let having = self.model.0.values().filter(|it| it.matches(&node));
                    self.term(entry, 1.0, having.count() as f64)
                }))
            }
            _ if self.counts_all => self.filter(entry),
            _ => 0.0,
        }
    }

    /// A term of rarity 1 that occurs once.
    fn filter(&self, entry: &Entry) -> f64 {
        let all = self.documents;
        match self.scorer {
            Scorer::Bm25 => self.term(entry, 1.0, all) / ((all + 1.0) / (all + 0.5)).ln(),
            _ => self.term(entry, 1.0, all),
        }
    }

    /// For a term with that frequency in the entry, which `n` documents have.
    fn term(&self, entry: &Entry, tf: f64, n: f64) -> f64 {
        let all = self.documents;
        let norm = match self.average_length {
            0.0 => 1.0,
            average => 0.25 + 0.75 * length(entry) / average,
        };
        match self.scorer {
            Scorer::Bm25 => ((all + 1.0) / (n + 0.5)).ln() * 2.2 / (1.0 + 1.2 * norm / tf),
            Scorer::DisMax => tf,
            Scorer::LegacyBm25 => {
                let norm = f64::from(1.2_f32) * f64::midpoint(1.0, self.average_length);
                (1.0 + all / n).log2().floor() / (1.0 + norm / tf)
            }
            _ => tf * (1.0 + all / n).log2().floor(),
        }
    }

    fn score(&self, entry: &Entry, root: &Node) -> f64 {
        let frequency = |token: &Token| -> f64 {
            (entry
                .tokens
                .iter()
                .filter(|it| it.3 == token.3)
                .map(|it| weight(it.0)))
            .sum()
        };
        let norm = match self.scorer {
            Scorer::Hamming => {
                let (own, wanted) = (&entry.source.payload, &self.query.payload);
                if own.is_empty() || own.len() != wanted.len() {
                    return 0.0;
                }
                let differs = |bit: &usize| (own[bit / 8] ^ wanted[bit / 8]) >> (bit % 8) & 1 == 1;
                return 1.0 / (1 + (0..8 * own.len()).filter(differs).count()) as f64;
            }
            _ if *root == Node::All
                && (self.scorer == Scorer::Bm25 || self.query.knn.is_some()) =>
            {
                return entry.source.score;
            }
            Scorer::DocScore => return entry.source.score,
            Scorer::DisMax => return self.sum(entry, root),
            Scorer::Bm25 => return self.sum(entry, root) * entry.source.score,
            Scorer::TfIdf => entry.tokens.iter().map(frequency).fold(1.0, f64::max),
            Scorer::TfIdfByLength => length(entry).max(1.0),
            Scorer::LegacyBm25 => 1.0,
        };
        self.sum(entry, root) * entry.source.score / norm / entry.squared_gaps(root).max(1.0).sqrt()
    }
}

/// A clause, and those within it that are not negated.
fn clauses(node: &Node) -> Vec<&Node> {
    let inner = match node {
        Node::And(nodes, _) | Node::Or(nodes) => &nodes[..],
        Node::Optional(node) | Node::Weighted(_, node) => std::slice::from_ref(&**node),
        _ => &[],
    };
    [node]
        .into_iter()
        .chain(inner.iter().flat_map(clauses))
        .collect()
}

fn range_distance(entry: &Entry, node: &Node) -> Option<f64> {
    match node {
        Node::VectorRange(probe, _) if entry.matches(node) => entry.distance(probe),
        Node::And(nodes, _) | Node::Or(nodes) => {
            nodes.iter().find_map(|it| range_distance(entry, it))
        }
        Node::Optional(node) | Node::Weighted(_, node) => range_distance(entry, node),
        _ => None,
    }
}

/// Compares hits. Keys break ties.
pub(super) fn compare(selection: Selection<'_>, one: &Hit, other: &Hit) -> Ordering {
    let by = |hit: &Hit| {
        let distance = |at: usize| hit.distances[at].map_or(Value::Null, Value::Number);
        match selection.order {
            Order::Field(_, is_descending) => (hit.sort_key.clone(), is_descending),
            Order::Distance(at, is_descending) => (distance(at), is_descending),
            _ if selection.query.knn.is_some() => (distance(0), false),
            Order::Relevance => (Value::Number(hit.score), true),
            Order::Any => (Value::Null, false),
        }
    };
    let order = match (by(one), by(other)) {
        ((a, true), (b, _)) if a != Value::Null && b != Value::Null => b.compare(&a),
        ((a, _), (b, _)) => a.compare(&b),
    };
    order.then(one.key.cmp(&other.key))
}

impl Model {
    pub(super) fn put(&mut self, key: &[u8], source: Option<Extracted>) {
        self.0.remove(key);
        let Some(source) = source else { return };
        let (mut tokens, mut next) = (Vec::new(), 0);
        for field in [TITLE, BODY] {
            let Values::Texts(texts) = &source.fields[usize::from(field)] else {
                continue;
            };
            for (value, text) in texts.iter().enumerate() {
                next += if value == 0 { 0 } else { 99 };
                let words = (text.split(|byte| *byte == b' ')).map(<[u8]>::to_ascii_lowercase);
                for word in words.filter(|word| word != b"the") {
                    let stem = (field == TITLE).then(|| source.language.stem(&word));
                    tokens.push((field, value, next, word, stem.unwrap_or_default()));
                    next += 1;
                }
            }
        }
        self.0.insert(key.to_vec(), Entry { source, tokens });
    }

    /// All results, in no order.
    pub(super) fn results(&self, selection: Selection<'_>) -> Vec<Hit> {
        let query = selection.query;
        let mut totals = Totals {
            scorer: query.scorer,
            counts_all: (clauses(&query.root).into_iter())
                .filter(|it| matches!(it, Node::Weighted(..)))
                .flat_map(clauses)
                .any(|it| !matches!(it, Node::Word(..) | Node::Nothing) && clauses(it).len() == 1),
            documents: self.0.len() as f64,
            average_length: self.0.values().map(length).sum::<f64>() / self.0.len() as f64,
            having: BTreeMap::new(),
            model: self,
            query,
        };
        let has_scores =
            selection.with_scores || selection.order == Order::Relevance && query.knn.is_none();
        for entry in self.0.values().filter(|_| has_scores) {
            for feature in entry
                .tokens
                .iter()
                .flat_map(features)
                .collect::<BTreeSet<_>>()
            {
                *totals.having.entry(feature).or_default() += 1.0;
            }
        }
        let mut hits: Vec<Hit> = (self.0.iter())
            .filter(|(key, _)| query.keys.as_ref().is_none_or(|keys| keys.contains(key)))
            .filter(|(_, entry)| entry.matches(&query.root))
            .map(|(key, entry)| Hit {
                key: key.clone(),
                score: if has_scores {
                    totals.score(entry, &query.root)
                } else {
                    0.0
                },
                distances: vec![
                    (query.knn.as_ref()).and_then(|knn| entry.distance(&knn.probe)),
                    range_distance(entry, &query.root),
                ],
                sort_key: match selection.order {
                    Order::Field(field, _) => entry.sort_key(field),
                    _ => Value::Null,
                },
                payload: match query.yields_payloads {
                    true => entry.source.payload.clone(),
                    false => Vec::new(),
                },
                ..Hit::default()
            })
            .collect();
        if let Some(knn) = &query.knn {
            hits.retain(|hit| hit.distances[0].is_some());
            hits.sort_by(|a, b| a.distances[0].partial_cmp(&b.distances[0]).unwrap());
            hits.truncate(knn.count);
        }
        hits
    }
}
