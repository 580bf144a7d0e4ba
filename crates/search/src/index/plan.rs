//! A query that is resolved against one index, and its check of a single document, which may be a retired one.
//!
//! The shape of a plan depends only on the query and the schema, so that all shards sum a score in the same order.
//! The parser limits its depth.

use std::ops::{Bound, RangeInclusive};

use vectors::{Probe, VectorId, Vectors};

use super::document::Document;
use super::lexicon::Dictionary;
use super::proximity::Places;
use super::store::{SEEK_STEPS, Store};
use super::terms::{CHECK_STEPS, Terms};
use super::{geo, ordered};
use crate::expression::MATCHED_TERMS_MAX;
use crate::query::{Node, Proximity, VectorProbe, Word};
use crate::schema::{FieldId, FieldKind};
use crate::{Error, Work};

/// The steps of a distance on the earth.
const POINT_STEPS: u64 = 8;

/// See [`Node`].
pub(super) enum Plan<'a> {
    All,
    Nothing,
    Words(Terms<'a>),
    Tags(Terms<'a>),
    /// It is not empty, and its bounds are [`ordered`].
    Range(FieldId, RangeInclusive<u64>),
    Near(FieldId, (f64, f64), f64),
    VectorRange(Target<'a>, f64),
    Missing(FieldId),
    And(Vec<Plan<'a>>, Option<Proximity>),
    Or(Vec<Plan<'a>>),
    Not(Box<Plan<'a>>),
    Optional(Box<Plan<'a>>),
    Weighted(f64, Box<Plan<'a>>),
}

/// A vector of a query, with the vectors that it is compared with.
pub(super) struct Target<'a> {
    pub(super) field: FieldId,
    pub(super) vectors: &'a Vectors,
    pub(super) probe: Probe,
    pub(super) yields: Option<usize>,
    /// Those of one distance.
    pub(super) steps: u64,
}

/// The steps of a distance between vectors.
pub(super) fn distance_steps(vector_bytes: usize) -> u64 {
    2 + vector_bytes as u64 / 128
}

impl<'a> Target<'a> {
    /// `None` unless the field has vectors.
    pub(super) fn new(
        store: &'a Store,
        probe: &VectorProbe,
        work: &mut Work,
    ) -> Result<Option<Target<'a>>, Error> {
        work.spend(probe.vector.len() as u64 / 4)?;
        let column = store.columns.get(usize::from(probe.field));
        let vectors = column.and_then(|column| column.vectors.as_ref());
        Ok(vectors.map(|vectors| Target {
            field: probe.field,
            vectors,
            probe: vectors.probe(&probe.vector),
            yields: probe.yields,
            steps: distance_steps(vectors.vector_bytes()),
        }))
    }

    /// The least distance to some of its vectors.
    pub(super) fn least(&self, ids: &[u32], work: &mut Work) -> Result<Option<f64>, Error> {
        work.spend(ids.len() as u64 * self.steps)?;
        let distance = |id: &u32| self.vectors.distance(&self.probe, VectorId(*id));
        Ok(ids.iter().map(distance).min_by(f64::total_cmp))
    }

    /// The distance of a document, unless it is beyond the radius.
    pub(super) fn within(
        &self,
        radius: f64,
        document: &Document,
        work: &mut Work,
    ) -> Result<Option<f64>, Error> {
        work.spend(CHECK_STEPS)?;
        let least = self.least(document.vectors(self.field), work)?;
        Ok(least.filter(|distance| *distance <= self.rounded(radius)))
    }

    /// A radius with the precision of the distances, so that the text of a reported distance includes that document.
    pub(super) fn rounded(&self, radius: f64) -> f64 {
        match self.vectors.has_doubles() {
            true => radius,
            false => f64::from(radius as f32),
        }
    }
}

impl<'a> Plan<'a> {
    /// A clause on a field that is not indexed, or has another type, matches nothing.
    pub(super) fn new(store: &'a Store, node: &'a Node, work: &mut Work) -> Result<Self, Error> {
        work.spend(4)?;
        let kind = |field: &FieldId| {
            (store.field(*field).filter(|field| field.is_indexed)).map(|field| &field.kind)
        };
        let all = |nodes: &'a [Node], work: &mut Work| -> Result<Vec<Self>, Error> {
            (nodes.iter().map(|node| Plan::new(store, node, work))).collect()
        };
        Ok(match node {
            Node::All => Plan::All,
            Node::Word(fields, word) => Plan::word(store, fields, word, work)?,
            Node::Tags(field, words) if matches!(kind(field), Some(FieldKind::Tag { .. })) => {
                let (texts, patterns) = split(words);
                let (dictionary, wanted) = (Dictionary::Tags(*field), (&texts[..], patterns));
                Plan::Tags(Terms::new(
                    &store.lexicon,
                    dictionary,
                    vec![*field],
                    wanted,
                    work,
                )?)
            }
            Node::Range(field, low, high) if kind(field) == Some(&FieldKind::Numeric) => {
                let end = |bound: &Bound<f64>, inward: i64, open: u64| match *bound {
                    Bound::Included(number) => ordered(number),
                    Bound::Excluded(number) => ordered(number).saturating_add_signed(inward),
                    Bound::Unbounded => open,
                };
                match end(low, 1, 0)..=end(high, -1, u64::MAX) {
                    range if range.is_empty() => Plan::Nothing,
                    range => Plan::Range(*field, range),
                }
            }
            Node::Near(field, center, meters) if kind(field) == Some(&FieldKind::Geo) => {
                Plan::Near(*field, *center, *meters)
            }
            Node::VectorRange(probe, radius) => Target::new(store, probe, work)?
                .map_or(Plan::Nothing, |target| Plan::VectorRange(target, *radius)),
            Node::Missing(field) if store.field(*field).is_some_and(|it| it.indexes_missing) => {
                Plan::Missing(*field)
            }
            Node::And(nodes, proximity) => Plan::And(all(nodes, work)?, *proximity),
            Node::Or(nodes) => Plan::Or(all(nodes, work)?),
            Node::Not(node) => Plan::Not(Box::new(Plan::new(store, node, work)?)),
            Node::Optional(node) => Plan::Optional(Box::new(Plan::new(store, node, work)?)),
            Node::Weighted(weight, node) => {
                Plan::Weighted(*weight, Box::new(Plan::new(store, node, work)?))
            }
            Node::Nothing
            | Node::Tags(..)
            | Node::Range(..)
            | Node::Near(..)
            | Node::Missing(_) => Plan::Nothing,
        })
    }

    /// As in Redis, a stemmed word is the union of the word, the other tokens with its stem, and the stem as a token.
    /// Each adds to the score, so the word itself ranks above its other forms.
    fn word(
        store: &'a Store,
        fields: &[FieldId],
        word: &'a Word,
        work: &mut Work,
    ) -> Result<Self, Error> {
        let mut words = |dictionary, needs_stems: bool, wanted: (&[&[u8]], Vec<&'a Word>)| {
            let is_wanted = |field: &FieldId| {
                let kind = store.field(*field).map(|field| &field.kind);
                matches!(kind, Some(FieldKind::Text { stems, .. }) if *stems || !needs_stems)
            };
            let fields = fields.iter().copied().filter(is_wanted).collect();
            Terms::new(&store.lexicon, dictionary, fields, wanted, work).map(Plan::Words)
        };
        if let Word::Sound(code) = word {
            return words(Dictionary::Sounds, false, (&[code], Vec::new()));
        }
        let (texts, patterns) = split(std::slice::from_ref(word));
        let own = words(Dictionary::Words, false, (&texts, patterns))?;
        let Word::Stemmed(text, stem) = word else {
            return Ok(own);
        };
        let mut forms = vec![own, words(Dictionary::Stems, true, (&[stem], Vec::new()))?];
        if stem != text {
            forms.push(words(Dictionary::Words, true, (&[stem], Vec::new()))?);
        }
        Ok(Plan::Or(forms))
    }

    /// The clauses within it that are not negated.
    pub(super) fn children(&self) -> &[Plan<'a>] {
        match self {
            Plan::And(plans, _) | Plan::Or(plans) => plans,
            Plan::Optional(plan) | Plan::Weighted(_, plan) => std::slice::from_ref(plan),
            _ => &[],
        }
    }

    /// The clauses at any depth that have no children, in the order of the query.
    pub(super) fn leaves(&self) -> Vec<&Plan<'a>> {
        let (mut leaves, mut open) = (Vec::new(), vec![self]);
        while let Some(plan) = open.pop() {
            match plan.children() {
                [] => leaves.push(plan),
                children => open.extend(children.iter().rev()),
            }
        }
        leaves
    }

    /// The fields of its first clause without children, which a check of a document reads first.
    pub(super) fn fields(&self) -> &[FieldId] {
        match self {
            Plan::Words(terms) | Plan::Tags(terms) => &terms.fields,
            Plan::Range(field, _)
            | Plan::Near(field, ..)
            | Plan::Missing(field)
            | Plan::VectorRange(Target { field, .. }, _) => std::slice::from_ref(field),
            _ => self.children().first().map_or(&[], Plan::fields),
        }
    }

    /// Adds the first [terms](super::Hit::terms) of a document, in the order of the query. The plan must match.
    pub(super) fn add_terms(
        &self,
        store: &Store,
        document: &Document,
        found: &mut Vec<Vec<u8>>,
        work: &mut Work,
    ) -> Result<(), Error> {
        for child in self.children() {
            if found.len() < MATCHED_TERMS_MAX && child.matches(document, work)? {
                child.add_terms(store, document, found, work)?;
            }
        }
        let (Plan::Words(terms) | Plan::Tags(terms)) = self else {
            return Ok(());
        };
        let mut texts = Vec::new();
        for field in &terms.fields {
            terms.visit(document.terms(*field), work, |id, _| {
                texts.push(&store.lexicon.term(id).text);
            })?;
        }
        work.spend(SEEK_STEPS * texts.len() as u64)?;
        texts.sort_unstable();
        let mark: &[u8] = match terms.dictionary {
            Dictionary::Stems => b"+",
            Dictionary::Sounds => b"<",
            Dictionary::Words | Dictionary::Tags(_) => b"",
        };
        for text in texts {
            let term = [mark, text].concat();
            work.spend((found.len() + term.len()) as u64)?;
            if found.len() < MATCHED_TERMS_MAX && !found.contains(&term) {
                found.push(term);
            }
        }
        Ok(())
    }

    pub(super) fn matches(&self, document: &Document, work: &mut Work) -> Result<bool, Error> {
        work.spend(1)?;
        Ok(match self {
            Plan::All | Plan::Optional(_) => true,
            Plan::Nothing => false,
            Plan::Words(terms) | Plan::Tags(terms) => terms.are_in(document, work)?,
            Plan::Range(field, range) => {
                let mut numbers = document.numbers(*field);
                work.spend(CHECK_STEPS + numbers.len() as u64 / 4)?;
                numbers.any(|number| range.contains(&number))
            }
            Plan::Near(field, center, meters) => {
                let mut points = document.points(*field);
                work.spend(CHECK_STEPS + points.len() as u64 * POINT_STEPS)?;
                points.any(|point| geo::meters(*center, point) <= *meters)
            }
            Plan::VectorRange(target, radius) => target.within(*radius, document, work)?.is_some(),
            Plan::Missing(field) => {
                work.spend(CHECK_STEPS)?;
                document.lacks(*field)
            }
            Plan::And(plans, proximity) => {
                for plan in plans {
                    if !plan.matches(document, work)? {
                        return Ok(false);
                    }
                }
                let are_close = |it| Places::default().are_close(it, plans, document, work);
                proximity.map_or(Ok(true), are_close)?
            }
            Plan::Or(plans) => {
                for plan in plans {
                    if plan.matches(document, work)? {
                        return Ok(true);
                    }
                }
                false
            }
            Plan::Not(plan) => !plan.matches(document, work)?,
            Plan::Weighted(_, plan) => plan.matches(document, work)?,
        })
    }
}

/// The texts that are named exactly, and the patterns.
fn split(words: &[Word]) -> (Vec<&[u8]>, Vec<&Word>) {
    let (mut texts, mut patterns) = (Vec::new(), Vec::new());
    for word in words {
        match word {
            Word::Exact(text) | Word::Stemmed(text, _) => texts.push(&text[..]),
            pattern => patterns.push(pattern),
        }
    }
    (texts, patterns)
}
