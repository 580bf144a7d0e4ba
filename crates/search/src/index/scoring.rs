//! The score of a document, and the statistics that it needs.
//!
//! Words that are not negated add to a score. With [Redis's earlier scorers](Scorer::counts_filters), so do tags, ranges and `*`. Floats are summed in the order of the query, of sorted terms and of fields,
//! which is the same in every index.

use roaring::RoaringBitmap;

use super::document::Document;
use super::lexicon::{Dictionary, Term, TermId};
use super::plan::Plan;
use super::store::{SEEK_STEPS, Store};
use super::terms::{CHECK_STEPS, Terms};
use super::{Statistics, proximity};
use crate::query::{Node, Query, Scorer};
use crate::schema::{Field, FieldId, FieldKind};
use crate::{Error, Work};

/// BM25's saturation of a term's frequency.
const K1: f64 = 1.2;
/// BM25's influence of a document's length.
const B: f64 = 0.75;
/// [`K1`] in single precision, with which the scores of [`Scorer::LegacyBm25`] equal those of Redis.
const LEGACY_K1: f64 = 1.2_f32 as f64;

impl Scorer {
    /// Whether a tag counts as a word that occurs once, and a numeric range, a radius and `*` as such a word of rarity 1.
    /// The default scorer leaves them out, so that a query without text needs neither statistics nor a score for each match.
    fn counts_filters(self) -> bool {
        matches!(
            self,
            Scorer::TfIdf | Scorer::TfIdfByLength | Scorer::LegacyBm25 | Scorer::DisMax
        )
    }
}

impl Basis {
    pub(super) fn of(query: &Query) -> Basis {
        let counts_filters = query.scorer.counts_filters();
        match (query.scorer, &query.root) {
            (Scorer::Hamming, _) if query.payload.is_empty() => Basis::Nothing,
            (Scorer::Hamming, _) => Basis::Payload,
            (Scorer::DocScore, _) => Basis::DocumentScore,
            (_, Node::All) if !counts_filters || query.knn.is_some() => Basis::DocumentScore,
            (_, root) if has_terms(root, counts_filters) => Basis::Terms,
            _ => Basis::Nothing,
        }
    }
}

/// Whether a clause adds to scores.
fn has_terms(node: &Node, counts_filters: bool) -> bool {
    let has_terms = |node| has_terms(node, counts_filters);
    match node {
        Node::Word(..) => true,
        Node::All | Node::Tags(..) | Node::Range(..) | Node::Near(..) => counts_filters,
        Node::And(nodes, _) | Node::Or(nodes) => nodes.iter().any(has_terms),
        Node::Optional(node) | Node::Weighted(_, node) => has_terms(node),
        _ => false,
    }
}

/// The clauses whose terms add to a score.
fn scored<'p, 'a>(plan: &'p Plan<'a>, scorer: Scorer) -> impl Iterator<Item = &'p Terms<'a>> {
    (plan.leaves().into_iter()).filter_map(move |leaf| match leaf {
        Plan::Words(terms) => Some(terms),
        Plan::Tags(terms) if scorer.counts_filters() => Some(terms),
        _ => None,
    })
}

/// Its name in [`Statistics`], which is the same in every index.
fn name(term: &Term) -> Vec<u8> {
    [
        &(term.dictionary.position() as u16).to_le_bytes(),
        &term.text[..],
    ]
    .concat()
}

pub(super) fn statistics(
    store: &Store,
    plan: &Plan<'_>,
    scorer: Scorer,
    work: &mut Work,
) -> Result<Statistics, Error> {
    let mut statistics = Statistics {
        documents: store.keys.len() as u64,
        tokens: store.columns.iter().map(|column| column.tokens).collect(),
        ..Statistics::default()
    };
    for terms in scored(plan, scorer) {
        for id in terms.expand(u64::MAX, work)?.unwrap_or_default() {
            let term = store.lexicon.term(*id);
            work.spend(SEEK_STEPS + term.text.len() as u64 / 16)?;
            if term.documents > 0 {
                statistics
                    .frequencies
                    .insert(name(term), term.documents.into());
            }
        }
    }
    Ok(statistics)
}

fn weight(field: &Field) -> f64 {
    match field.kind {
        FieldKind::Text { weight, .. } => weight,
        _ => 0.0,
    }
}

/// What scores depend on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    Nothing,
    DocumentScore,
    Payload,
    Terms,
}

/// Scores the matches of one query.
pub(super) struct Scoring<'a> {
    store: &'a Store,
    statistics: &'a Statistics,
    scorer: Scorer,
    basis: Basis,
    payload: &'a [u8],
    average_length: f64,
}

impl<'a> Scoring<'a> {
    pub(super) fn new(
        store: &'a Store,
        query: &'a Query,
        statistics: &'a Statistics,
    ) -> Scoring<'a> {
        let fields = store.schema.fields.iter().zip(&statistics.tokens);
        let length: f64 = (fields.map(|(field, tokens)| weight(field) * *tokens as f64)).sum();
        Scoring {
            store,
            statistics,
            scorer: query.scorer,
            basis: Basis::of(query),
            payload: &query.payload,
            // The statistics may be from before the first document.
            average_length: match statistics.documents {
                0 => 1.0,
                documents => length / documents as f64,
            },
        }
    }

    /// Whether all live matches are known to have the same score.
    pub(super) fn is_constant(&self) -> bool {
        self.basis == Basis::Nothing
            || self.basis == Basis::DocumentScore && self.store.own_scores == 0
    }

    /// Expands the patterns for which that makes the scores of these documents cheaper.
    pub(super) fn prepare(
        &self,
        plan: &Plan<'_>,
        ids: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<(), Error> {
        for terms in scored(plan, self.scorer).filter(|_| self.basis == Basis::Terms) {
            let budget = self.store.check_steps(terms).saturating_mul(ids.len());
            terms.expand(budget, work)?;
        }
        Ok(())
    }

    /// Of a document that matches. It is never NaN.
    pub(super) fn score(
        &self,
        plan: &Plan<'_>,
        document: &Document,
        work: &mut Work,
    ) -> Result<f64, Error> {
        let sum = match self.basis {
            Basis::Nothing => return Ok(0.0),
            Basis::DocumentScore => return Ok(document.score),
            Basis::Payload => return self.similarity(document.payload(), work),
            Basis::Terms => self.sum(plan, document, work)?,
        };
        let score = match self.scorer {
            Scorer::DisMax => sum,
            Scorer::Bm25 | Scorer::DocScore | Scorer::Hamming => sum * document.score,
            Scorer::TfIdf | Scorer::TfIdfByLength | Scorer::LegacyBm25 => {
                let norm = match self.scorer {
                    Scorer::TfIdf => self.highest_frequency(document, work)?,
                    Scorer::TfIdfByLength => document.length,
                    _ => 1.0,
                };
                // A document may have no text.
                let norm = if norm == 0.0 { 1.0 } else { norm };
                let gaps = proximity::squared_gaps(plan, document, work)?;
                sum * document.score / norm / libm::sqrt(gaps.max(1.0))
            }
        };
        Ok(if score.is_nan() { 0.0 } else { score })
    }

    /// See [`Scorer::Hamming`].
    fn similarity(&self, payload: &[u8], work: &mut Work) -> Result<f64, Error> {
        if payload.len() != self.payload.len() {
            return Ok(0.0);
        }
        work.spend(CHECK_STEPS + payload.len() as u64 / 16)?;
        let pairs = payload.iter().zip(self.payload);
        let bits: u64 = pairs.map(|(a, b)| u64::from((a ^ b).count_ones())).sum();
        Ok(1.0 / (1 + bits) as f64)
    }

    /// Adds an alternative to those before it.
    fn unite(&self, before: f64, next: f64) -> f64 {
        match self.scorer {
            Scorer::DisMax => before.max(next),
            _ => before + next,
        }
    }

    /// The plan must match, unless it is a word.
    fn sum(&self, plan: &Plan<'_>, document: &Document, work: &mut Work) -> Result<f64, Error> {
        work.spend(1)?;
        let (mut sum, counts_filters) = (0.0, self.scorer.counts_filters());
        match plan {
            Plan::Words(terms) => return self.words(terms, document, work),
            Plan::Tags(terms) if counts_filters => return self.words(terms, document, work),
            Plan::All | Plan::Range(..) | Plan::Near(..) if counts_filters => {
                return Ok(self.term(1.0, 1.0, document));
            }
            Plan::Weighted(weight, plan) => return Ok(weight * self.sum(plan, document, work)?),
            Plan::And(plans, _) => {
                for plan in plans {
                    sum += self.sum(plan, document, work)?;
                }
            }
            _ => {
                for plan in plan.children() {
                    work.spend(1)?;
                    if matches!(plan, Plan::Words(_))
                        || (counts_filters || !plan.children().is_empty())
                            && plan.matches(document, work)?
                    {
                        sum = self.unite(sum, self.sum(plan, document, work)?);
                    }
                }
            }
        }
        Ok(sum)
    }

    fn words(&self, terms: &Terms<'_>, document: &Document, work: &mut Work) -> Result<f64, Error> {
        let weighted = |field: &FieldId, positions: &[u32]| match terms.dictionary {
            Dictionary::Tags(_) => 1.0,
            _ => self.store.field(*field).map_or(0.0, weight) * positions.len() as f64,
        };
        if let (0, Some(&[id])) = (terms.patterns(), terms.known()) {
            let mut frequency = 0.0;
            for field in &terms.fields {
                terms.visit(document.terms(*field), work, |_, positions| {
                    frequency += weighted(field, positions);
                })?;
            }
            let rarity = *terms.rarity.get_or_init(|| self.rarity(id));
            return Ok(self.term(frequency, rarity, document));
        }
        if terms.known().is_some_and(<[_]>::is_empty) {
            return Ok(0.0);
        }
        let mut found = Vec::new();
        for field in &terms.fields {
            terms.visit(document.terms(*field), work, |id, positions| {
                found.push((id, weighted(field, positions)));
            })?;
        }
        work.spend(found.len() as u64 * SEEK_STEPS)?;
        found.sort_by_key(|(id, _)| &self.store.lexicon.term(*id).text);
        Ok(found.chunk_by(|a, b| a.0 == b.0).fold(0.0, |sum, run| {
            let frequency = run.iter().map(|(_, part)| part).sum();
            self.unite(sum, self.term(frequency, self.rarity(run[0].0), document))
        }))
    }

    /// The inverse document frequency. A term can be newer than the statistics.
    fn rarity(&self, id: TermId) -> f64 {
        let name = name(self.store.lexicon.term(id));
        let having = (self.statistics.frequencies.get(&name)).map_or(0.0, |it| *it as f64);
        let all = self.statistics.documents as f64;
        match self.scorer {
            Scorer::Bm25 => libm::log(1.0 + (all - having + 0.5) / (having + 0.5)),
            // Redis rounds it down.
            _ => libm::log2(1.0 + all / having.max(1.0)).floor(),
        }
    }

    fn term(&self, frequency: f64, rarity: f64, document: &Document) -> f64 {
        match self.scorer {
            _ if frequency == 0.0 => 0.0,
            Scorer::Bm25 => {
                let norm = 1.0 - B + B * document.length / self.average_length;
                rarity * frequency * (K1 + 1.0) / (frequency + K1 * norm)
            }
            Scorer::LegacyBm25 => {
                rarity * frequency / (frequency + LEGACY_K1 * (0.5 + 0.5 * self.average_length))
            }
            Scorer::DisMax => frequency,
            _ => frequency * rarity,
        }
    }

    /// The weighted frequency of the most frequent word.
    fn highest_frequency(&self, document: &Document, work: &mut Work) -> Result<f64, Error> {
        let mut found = Vec::new();
        for (field, id) in self.store.schema.fields.iter().zip(0..=FieldId::MAX) {
            work.spend(1)?;
            if let FieldKind::Text { weight, .. } = field.kind {
                let terms = document.terms(id);
                work.spend(4 * terms.terms.len() as u64)?;
                let words = (terms.distinct())
                    .filter(|(id, _)| self.store.lexicon.term(*id).dictionary == Dictionary::Words);
                found.extend(words.map(|(id, positions)| (id, weight * positions.len() as f64)));
            }
        }
        found.sort_by_key(|(id, _)| *id);
        let runs = found.chunk_by(|a, b| a.0 == b.0);
        Ok((runs.map(|run| run.iter().map(|(_, part)| part).sum())).fold(0.0, f64::max))
    }
}
