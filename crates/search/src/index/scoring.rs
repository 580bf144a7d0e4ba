//! The score of a document, and the statistics that it needs.
//!
//! Words that are not negated add to a score. With [Redis's earlier scorers](Scorer::counts_filters), so do tags, ranges and `*`.
//! If a `$weight` covers a clause without text, all clauses do. Floats are summed in the order of the query, of sorted terms and of fields,
//! which is the same in every index.
//!
//! Each clause is scored for a whole [`Batch`]. It takes frequencies from the postings if that is cheaper than reading each document.

use roaring::RoaringBitmap;

use super::batch::{Batch, STEP_ENTRIES, Tally};
use super::document::{self, Document};
use super::lexicon::{Dictionary, Term, TermId};
use super::plan::Plan;
use super::preload::Wanted;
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

/// The clauses that add to the scores of a query.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Counted {
    Words,
    /// See [`Scorer::counts_filters`].
    Filters,
    /// Any other clause counts as `*` does, too.
    All,
}

impl Counted {
    fn of(query: &Query) -> Counted {
        match query.scorer.counts_filters() {
            _ if weighs_filter(&query.root, false) => Counted::All,
            true => Counted::Filters,
            false => Counted::Words,
        }
    }
}

/// Whether a `$weight` covers a clause without text.
fn weighs_filter(node: &Node, is_weighted: bool) -> bool {
    match node {
        Node::Word(..) | Node::Nothing => false,
        Node::And(nodes, _) | Node::Or(nodes) => {
            nodes.iter().any(|it| weighs_filter(it, is_weighted))
        }
        Node::Optional(node) => weighs_filter(node, is_weighted),
        Node::Weighted(_, node) => weighs_filter(node, true),
        _ => is_weighted,
    }
}

impl Basis {
    pub(super) fn of(query: &Query) -> Basis {
        let counted = Counted::of(query);
        let counts_filters = counted >= Counted::Filters;
        match (query.scorer, &query.root) {
            (Scorer::Hamming, _) if query.payload.is_empty() => Basis::Nothing,
            (Scorer::Hamming, _) => Basis::Payload,
            (Scorer::DocScore, _) => Basis::DocumentScore,
            (_, Node::All) if !counts_filters || query.knn.is_some() => Basis::DocumentScore,
            (_, root) if counted == Counted::All || has_terms(root, counts_filters) => Basis::Terms,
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

/// Whether a clause is a word or a union of words. Its sum is 0 for a document that it does not match.
fn has_only_words(plan: &Plan<'_>, work: &mut Work) -> Result<bool, Error> {
    work.spend(1)?;
    let Plan::Or(plans) = plan else {
        return Ok(matches!(plan, Plan::Words(_)));
    };
    (plans.iter()).try_fold(true, |all, plan| Ok(all && has_only_words(plan, work)?))
}

/// The clauses whose terms add to a score.
fn scored<'p, 'a>(plan: &'p Plan<'a>, counted: Counted) -> impl Iterator<Item = &'p Terms<'a>> {
    (plan.leaves().into_iter()).filter_map(move |leaf| match leaf {
        Plan::Words(terms) => Some(terms),
        Plan::Tags(terms) if counted >= Counted::Filters => Some(terms),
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
    query: &Query,
    work: &mut Work,
) -> Result<Statistics, Error> {
    let mut statistics = Statistics {
        documents: store.keys.len() as u64,
        tokens: store.columns.iter().map(|column| column.tokens).collect(),
        ..Statistics::default()
    };
    for terms in scored(plan, Counted::of(query)) {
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
    counted: Counted,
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
            counted: Counted::of(query),
            basis: match Basis::of(query) {
                Basis::Nothing
                    if query.scorer != Scorer::Hamming && store.schema.score_field.is_some() =>
                {
                    Basis::DocumentScore
                }
                basis => basis,
            },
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
        for terms in scored(plan, self.counted).filter(|_| self.basis == Basis::Terms) {
            let budget = self.store.check_steps(terms).saturating_mul(ids.len());
            terms.expand(budget, work)?;
        }
        Ok(())
    }

    /// Of a document that matches.
    pub(super) fn score(
        &self,
        plan: &Plan<'_>,
        document: &Document,
        work: &mut Work,
    ) -> Result<f64, Error> {
        match self.basis {
            Basis::Nothing => Ok(0.0),
            Basis::DocumentScore => Ok(document.score),
            Basis::Payload => self.similarity(document.payload(), work),
            Basis::Terms => Ok(self.scores(plan, &Batch::single(document), work)?[0]),
        }
    }

    /// Of documents that match. None is NaN.
    pub(super) fn scores(
        &self,
        plan: &Plan<'_>,
        batch: &Batch<'_>,
        work: &mut Work,
    ) -> Result<Vec<f64>, Error> {
        let documents = batch.documents.iter();
        if self.basis != Basis::Terms {
            return documents.map(|it| self.score(plan, it, work)).collect();
        }
        let mut scores = self.sums(plan, batch, work)?;
        let each = scores.iter_mut().zip(documents);
        match self.scorer {
            Scorer::DisMax => {}
            Scorer::Bm25 | Scorer::DocScore | Scorer::Hamming => {
                each.for_each(|(sum, document)| *sum *= document.score);
            }
            Scorer::TfIdf | Scorer::TfIdfByLength | Scorer::LegacyBm25 => {
                for (sum, document) in Wanted::fields(plan.fields()).ahead(each, |it| it.1) {
                    let norm = match self.scorer {
                        Scorer::TfIdf => self.highest_frequency(document, work)?,
                        Scorer::TfIdfByLength => document.length,
                        _ => 1.0,
                    };
                    // A document may have no text.
                    let norm = if norm == 0.0 { 1.0 } else { norm };
                    let gaps = proximity::squared_gaps(plan, document, work)?;
                    *sum = *sum * document.score / norm / libm::sqrt(gaps.max(1.0));
                }
            }
        }
        (scores.iter_mut().filter(|it| it.is_nan())).for_each(|it| *it = 0.0);
        Ok(scores)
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

    /// The plan must match each document, unless it [has only words](has_only_words).
    fn sums(&self, plan: &Plan<'_>, batch: &Batch<'_>, work: &mut Work) -> Result<Vec<f64>, Error> {
        work.spend(2 + batch.len() as u64 / 4)?;
        let counts_filters = self.counted >= Counted::Filters;
        let filter = || {
            (batch.documents.iter())
                .map(|it| self.term(1.0, 1.0, it))
                .collect()
        };
        match plan {
            Plan::Words(terms) => return self.words(terms, batch, work),
            Plan::Tags(terms) if counts_filters => return self.words(terms, batch, work),
            Plan::All | Plan::Range(..) | Plan::Near(..) if counts_filters => return Ok(filter()),
            Plan::VectorRange(..) | Plan::Missing(_) | Plan::Not(_)
                if self.counted == Counted::All =>
            {
                return Ok(filter());
            }
            Plan::Weighted(weight, plan) => {
                let sums = self.sums(plan, batch, work)?;
                return Ok(sums.into_iter().map(|it| weight * it).collect());
            }
            _ => {}
        }
        let mut sums = vec![0.0; batch.len()];
        for child in plan.children() {
            if let Plan::And(..) = plan {
                let parts = self.sums(child, batch, work)?;
                (sums.iter_mut().zip(parts)).for_each(|(sum, part)| *sum += part);
            } else if has_only_words(child, work)? {
                let parts = self.sums(child, batch, work)?;
                (sums.iter_mut().zip(parts)).for_each(|(sum, part)| *sum = self.unite(*sum, part));
            } else if counts_filters || !child.children().is_empty() {
                let (each, mut matching) = (batch.documents.iter().enumerate(), Vec::new());
                for (at, document) in Wanted::fields(child.fields()).ahead(each, |it| it.1) {
                    matching.extend(child.matches(document, work)?.then_some(at));
                }
                let parts = self.sums(child, &batch.part(&matching), work)?;
                for (at, part) in matching.into_iter().zip(parts) {
                    sums[at] = self.unite(sums[at], part);
                }
            }
        }
        Ok(sums)
    }

    fn words(
        &self,
        terms: &Terms<'_>,
        batch: &Batch<'_>,
        work: &mut Work,
    ) -> Result<Vec<f64>, Error> {
        let mut sums = vec![0.0; batch.len()];
        if terms.known().is_some_and(<[_]>::is_empty) {
            return Ok(sums);
        }
        if !self.prefers_postings(terms, batch, work)? {
            let each = sums.iter_mut().zip(&batch.documents);
            for (sum, document) in Wanted::fields(&terms.fields).ahead(each, |it| it.1) {
                *sum = self.words_in(terms, document, work)?;
            }
            return Ok(sums);
        }
        let mut tally = Tally::new(batch);
        for &(id, rarity) in self.rarities(terms, work)? {
            let term = self.store.lexicon.term(id);
            work.spend(CHECK_STEPS + term.lists.len() as u64)?;
            for (field, list) in term.lists_in(&terms.fields) {
                tally.add((id, *field), list, self.weight(terms, *field), work)?;
            }
            tally.finish(|at, frequency| {
                sums[at] = self.unite(sums[at], self.term(frequency, rarity, batch.documents[at]));
            });
        }
        Ok(sums)
    }

    /// Whether the postings of the terms within a batch are cheaper to read than its documents.
    fn prefers_postings(
        &self,
        terms: &Terms<'_>,
        batch: &Batch<'_>,
        work: &mut Work,
    ) -> Result<bool, Error> {
        let (Some(ids), Some(span)) = (terms.known(), batch.span()) else {
            return Ok(false);
        };
        let (count, span) = (ids.len() as u64, span as u64);
        let budget = (2 * self.store.check_steps(terms)).saturating_mul(batch.len() as u64);
        let Some(left) = budget.checked_sub(count * SEEK_STEPS + span / 64) else {
            return Ok(false);
        };
        work.spend(count + span / 64)?;
        let having = ids
            .iter()
            .map(|id| u64::from(self.store.lexicon.term(*id).documents));
        let entries = having.sum::<u64>() * span / u64::from(self.store.documents.end());
        Ok(entries / STEP_ENTRIES <= left)
    }

    /// The weight of one occurrence in a field.
    fn weight(&self, terms: &Terms<'_>, field: FieldId) -> f64 {
        match terms.dictionary {
            Dictionary::Tags(_) => 1.0,
            _ => self.store.field(field).map_or(0.0, weight),
        }
    }

    /// See [`Terms::rarities`]. The terms must be known.
    fn rarities<'t>(
        &self,
        terms: &'t Terms<'_>,
        work: &mut Work,
    ) -> Result<&'t [(TermId, f64)], Error> {
        if let Some(rarities) = terms.rarities.get() {
            return Ok(rarities);
        }
        let mut ids = terms.known().unwrap_or_default().to_vec();
        work.spend(2 * SEEK_STEPS * ids.len() as u64)?;
        ids.sort_unstable_by_key(|id| &self.store.lexicon.term(*id).text);
        let rarities = ids.into_iter().map(|id| (id, self.rarity(id)));
        Ok(terms.rarities.get_or_init(|| rarities.collect()))
    }

    fn words_in(
        &self,
        terms: &Terms<'_>,
        document: &Document,
        work: &mut Work,
    ) -> Result<f64, Error> {
        let weighted = |field: &FieldId, positions: &[u32]| {
            self.weight(terms, *field) * (1.0 + f64::from(document::repeats(positions)))
        };
        if let Some([_]) = terms.known() {
            let mut frequency = 0.0;
            for field in &terms.fields {
                terms.visit(document.terms(*field), work, |_, positions| {
                    frequency += weighted(field, positions);
                })?;
            }
            return Ok(self.term(frequency, self.rarities(terms, work)?[0].1, document));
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

    #[inline]
    fn term(&self, frequency: f64, rarity: f64, document: &Document) -> f64 {
        match self.scorer {
            _ if frequency == 0.0 => 0.0,
            Scorer::Bm25 => {
                // An index may have no text.
                let norm = match self.average_length {
                    0.0 => 1.0,
                    average => 1.0 - B + B * document.length / average,
                };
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
                let each = terms.distinct();
                found.extend(each.map(|(id, positions)| (id, weight * positions.len() as f64)));
            }
        }
        found.sort_by_key(|(id, _)| *id);
        // The dictionary of a term is seldom in a cache, so it is read last.
        let is_word = |id| self.store.lexicon.term(id).dictionary == Dictionary::Words;
        Ok(found.chunk_by(|a, b| a.0 == b.0).fold(0.0, |highest, run| {
            match run.iter().map(|(_, part)| part).sum() {
                frequency if frequency > highest && is_word(run[0].0) => frequency,
                _ => highest,
            }
        }))
    }
}
