//! The forward index: everything that decides whether one document matches, and how it ranks.

use std::sync::Arc;

use base::prefetch;
use vectors::VectorId;

use super::lexicon::{Dictionary, Lexicon, TermId};
use super::{DocumentId, allocation_bytes, ordered, shared_bytes, tree_bytes};
use crate::schema::{Field, FieldId, FieldKind, Schema};
use crate::source::Values;
use crate::text::{self, Language, metaphone};

/// In the end of a field's cells: the document lacks the field.
const MISSING: u32 = 1 << 31;
const NONE: u32 = u32::MAX;
/// The cells before the terms of a field.
const HEADER: usize = 3;
/// So many terms around a guess are compared without a branch. They fill a cache line.
const WINDOW: usize = 16;
/// The unused places between two values of a field. With Redis's `MULTI_TEXT_SLOP` of 100, it has as many.
const VALUE_GAP: u32 = 99;
/// About the memory of a token and its stem while their document is built, and that of a new term.
const TOKEN_BYTES: usize = 32;
const TERM_BYTES: usize = 160;
/// Tokens are sorted by so many of their bytes at a time, up to that offset.
const HEAD_BYTES: usize = 4;
const HEADS_OFFSET_MAX: usize = 64;

/// A document, of which only [single numbers and tags](Patch) can change. Its cells begin with the start of the first field's cells and the end of each field's. Those are:
///
/// - `TAG`: two for the sort key, the number of tags, and their terms in ascending order. The sort key is a range of `sort_texts`,
///   or a term and [`NONE`], or [`NONE`] twice.
/// - `TEXT`: the same, with a term for each token, stem and sound; then the position of each; then the position after each value;
///   then the [place](Occurrences::add_places) of its first token.
/// - `NUMERIC`: two for each number, which is [`ordered`]; then, if the first has a text, where that starts in `sort_texts`. A NUL ends it.
/// - `GEO`: two for the bits of each longitude and latitude.
/// - `VECTOR`: the id of each vector.
#[derive(Clone, Default)]
pub(super) struct Document {
    pub(super) key: Arc<[u8]>,
    pub(super) score: f64,
    /// Its tokens, each with the weight of its field.
    pub(super) length: f64,
    language: Language,
    cells: Box<[u32]>,
    /// They end with the payload.
    sort_texts: Box<[u8]>,
    payload_bytes: u32,
}

/// A change of a [`Document`] in place. Its field must not be missing.
#[derive(Clone, Copy)]
pub(super) enum Patch {
    /// Replaces the first number.
    Number(FieldId, u64),
    /// Adds a tag that the field lacks.
    AddTag(FieldId, TermId),
    /// Removes a tag that it has.
    RemoveTag(FieldId, TermId),
    /// Replaces the two cells of the sort key.
    SortKey(FieldId, [u32; 2]),
}

impl Patch {
    /// Makes a tag the sort key.
    pub(super) fn sort_tag(field: FieldId, term: TermId) -> Patch {
        Patch::SortKey(field, [term, NONE])
    }
}

impl Document {
    /// Empty for none.
    pub(super) fn payload(&self) -> &[u8] {
        &self.sort_texts[self.sort_texts.len() - self.payload_bytes as usize..]
    }

    pub(super) fn cells(&self, field: FieldId) -> &[u32] {
        let at = |at: usize| (self.cells[usize::from(field) + at] & !MISSING) as usize;
        &self.cells[at(0)..at(1)]
    }

    pub(super) fn lacks(&self, field: FieldId) -> bool {
        self.cells[usize::from(field) + 1] & MISSING != 0
    }

    /// Prefetches the document itself, without its allocations.
    #[inline]
    pub(super) fn prefetch(&self) {
        prefetch(&raw const self.cells);
        prefetch(&raw const self.length);
    }

    /// Prefetches the first cells, which locate the fields.
    #[inline]
    pub(super) fn prefetch_offsets(&self) {
        prefetch(self.cells.as_ptr());
    }

    /// Of a `TEXT` or `TAG` field.
    #[inline]
    pub(super) fn terms(&self, field: FieldId) -> Occurrences<'_> {
        let Some(([.., count], rest)) = self.cells(field).split_first_chunk::<HEADER>() else {
            return Occurrences::default();
        };
        let (terms, rest) = rest.split_at(*count as usize);
        let (positions, ends) = rest.split_at(terms.len().min(rest.len()));
        let (start, ends) = (ends.last(), &ends[..ends.len().saturating_sub(1)]);
        Occurrences {
            terms,
            positions,
            ends,
            start,
        }
    }

    /// Of a `TEXT` or `TAG` field.
    pub(super) fn sort_text<'d>(
        &'d self,
        field: FieldId,
        lexicon: &'d Lexicon,
    ) -> Option<&'d [u8]> {
        match *self.cells(field).first_chunk()? {
            [NONE, _] => None,
            [term, NONE] => Some(&lexicon.term(term).text),
            [start, end] => Some(&self.sort_texts[start as usize..end as usize]),
        }
    }

    /// Of a `NUMERIC` field, [`ordered`].
    pub(super) fn numbers(&self, field: FieldId) -> impl ExactSizeIterator<Item = u64> {
        let pairs = self.cells(field).as_chunks().0;
        pairs.iter().map(|&[high, low]| join(high, low))
    }

    /// Replaces the first number of a `NUMERIC` field, which must have one. Both are [`ordered`].
    pub(super) fn replace_number(&mut self, field: FieldId, number: u64) -> u64 {
        let [high, low] = self.replace_first(field, split(number));
        join(high, low)
    }

    fn start(&self, field: FieldId) -> usize {
        (self.cells[usize::from(field)] & !MISSING) as usize
    }

    fn replace_first(&mut self, field: FieldId, new: [u32; 2]) -> [u32; 2] {
        let start = self.start(field);
        let cells = self.cells[start..].first_chunk_mut();
        std::mem::replace(cells.expect("the field has a value"), new)
    }

    /// Returns the patch that undoes it.
    pub(super) fn apply(&mut self, patch: Patch) -> Patch {
        let (field, term, difference, undo) = match patch {
            Patch::Number(field, new) => {
                return Patch::Number(field, self.replace_number(field, new));
            }
            Patch::SortKey(field, new) => {
                return Patch::SortKey(field, self.replace_first(field, new));
            }
            Patch::AddTag(field, term) => (field, term, 1, Patch::RemoveTag(field, term)),
            Patch::RemoveTag(field, term) => (field, term, -1, Patch::AddTag(field, term)),
        };
        let first = self.start(field) + HEADER;
        let at = first + self.terms(field).terms.partition_point(|it| *it < term);
        let mut cells = std::mem::take(&mut self.cells).into_vec();
        if difference > 0 {
            cells.reserve_exact(1);
            cells.insert(at, term);
        } else {
            assert_eq!(cells.remove(at), term);
        }
        let ends = usize::from(field) + 1..cells[0] as usize;
        for cell in ends.chain([first - 1]) {
            cells[cell] = cells[cell].strict_add_signed(difference);
        }
        self.cells = cells.into();
        undo
    }

    /// Of a `NUMERIC` field, the text of [`Values::Numbers`].
    pub(super) fn numeral(&self, field: FieldId) -> &[u8] {
        let [start] = *self.cells(field).as_chunks::<2>().1 else {
            return &[];
        };
        let mut texts = self.sort_texts[start as usize..].split(|byte| *byte == 0);
        texts.next().unwrap_or_default()
    }

    /// Of a `GEO` field.
    pub(super) fn points(&self, field: FieldId) -> impl ExactSizeIterator<Item = (f64, f64)> {
        let float = |high, low| f64::from_bits(join(high, low));
        let points = self.cells(field).as_chunks().0;
        (points.iter()).map(move |&[a, b, c, d]| (float(a, b), float(c, d)))
    }

    /// Of a `VECTOR` field.
    pub(super) fn vectors(&self, field: FieldId) -> &[u32] {
        self.cells(field)
    }

    /// Its allocations, and its entry among the keys.
    pub(super) fn memory_bytes(&self) -> usize {
        shared_bytes(&self.key)
            + tree_bytes::<(Arc<[u8]>, DocumentId)>(1)
            + allocation_bytes(size_of_val(&*self.cells))
            + allocation_bytes(self.sort_texts.len())
    }
}

fn join(high: u32, low: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

fn split(bits: u64) -> [u32; 2] {
    [(bits >> 32) as u32, bits as u32]
}

/// See [`Occurrences::repeats`], given the positions of the term.
pub(super) fn repeats(positions: &[u32]) -> u32 {
    positions.len().saturating_sub(1) as u32
}

/// The terms of one field of a document.
#[derive(Clone, Copy, Default)]
pub(super) struct Occurrences<'d> {
    /// In ascending order, with repetitions.
    pub(super) terms: &'d [TermId],
    /// For each of them; none for tags.
    positions: &'d [u32],
    /// The position after each value.
    ends: &'d [u32],
    /// The place of the first token. It is read only when needed, because it lies in another cache line than the terms.
    start: Option<&'d u32>,
}

impl<'d> Occurrences<'d> {
    /// The number of tokens.
    pub(super) fn tokens(self) -> u32 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Appends where the tokens at these positions stand in the document. As in Redis, each `TEXT` field continues the one before it in the schema.
    #[inline]
    pub(super) fn add_places(self, positions: &[u32], places: &mut Vec<u32>) {
        let values_before = |position: u32| match self.ends {
            [_] => 0,
            ends => ends.partition_point(|end| *end <= position) as u32,
        };
        let start = self.start.copied().unwrap_or(0);
        for &position in positions {
            places.push(start + position + VALUE_GAP * values_before(position));
        }
    }

    /// [Appends the places](Occurrences::add_places) of all its terms.
    #[inline]
    pub(super) fn add_all_places(self, places: &mut Vec<u32>) {
        self.add_places(self.positions, places);
    }

    /// Reads what [`Occurrences::add_all_places`] needs first, and returns bits that depend on it.
    #[inline]
    pub(super) fn read_ahead(&self) -> u32 {
        self.positions.first().unwrap_or(&0) ^ self.start.unwrap_or(&0)
    }

    /// Makes its places count from its own field, which saves a cache line.
    #[inline]
    pub(super) fn ignore_earlier_fields(&mut self) {
        self.start = None;
    }

    /// Prefetches what [`Occurrences::narrow`] reads if that guess is good.
    #[inline]
    pub(super) fn prefetch_near(&self, guess: usize) {
        let first = (self.terms.as_ptr()).wrapping_add(guess.saturating_sub(WINDOW / 2));
        prefetch(first);
        prefetch(first.wrapping_add(WINDOW));
    }

    /// Keeps only the occurrences of a term, and returns the number of those before them. It is fastest if that is near `guess`.
    #[inline]
    pub(super) fn narrow(&mut self, term: TermId, guess: usize) -> usize {
        let last_window = self.terms.len().saturating_sub(WINDOW);
        let from = guess.saturating_sub(WINDOW / 2).min(last_window);
        let start = match self.terms[from..].first_chunk::<WINDOW>() {
            Some(window) if (from == 0 || window[0] < term) && term <= window[WINDOW - 1] => {
                from + window.iter().map(|it| u32::from(*it < term)).sum::<u32>() as usize
            }
            _ => self.terms.partition_point(|other| *other < term),
        };
        let run = start..start + self.count_from(start, term);
        self.positions = self.positions.get(run.clone()).unwrap_or_default();
        self.terms = &self.terms[run];
        start
    }

    /// The number of occurrences of a term, given the number of those before them.
    #[inline]
    fn count_from(&self, start: usize, term: TermId) -> usize {
        /// Most terms occur less often. Those are counted without a branch.
        const FEW: usize = 8;
        let rest = &self.terms[start..];
        match rest.first_chunk::<FEW>() {
            Some(few) if few[FEW - 1] != term => {
                few.iter().map(|it| u32::from(*it == term)).sum::<u32>() as usize
            }
            _ => rest.partition_point(|other| *other == term),
        }
    }

    /// The ascending positions of a term, if it occurs.
    #[inline]
    pub(super) fn find(self, term: TermId) -> Option<&'d [u32]> {
        let start = self.terms.partition_point(|other| *other < term);
        let count = self.count_from(start, term);
        (count > 0).then(|| self.positions.get(start..start + count).unwrap_or_default())
    }

    /// The occurrences of a term after the first. A tag has none.
    pub(super) fn repeats(self, term: TermId) -> u32 {
        self.find(term).map_or(0, repeats)
    }

    /// Each distinct term with its ascending positions.
    pub(super) fn distinct(self) -> impl Iterator<Item = (TermId, &'d [u32])> {
        let mut end = 0;
        self.terms.chunk_by(|a, b| a == b).map(move |run| {
            end += run.len();
            let positions = self.positions.get(end - run.len()..end);
            (run[0], positions.unwrap_or_default())
        })
    }
}

/// The tokens of a field's values, without stop words. An indexed empty value is one empty token.
#[derive(Default)]
pub(super) struct Tokens {
    bytes: Vec<u8>,
    token_ends: Vec<u32>,
    value_ends: Vec<u32>,
    /// After [`Drafts::sort`], the positions in the order of their tokens.
    sorted: Vec<u32>,
}

impl Tokens {
    fn get(&self, position: u32) -> &[u8] {
        let position = position as usize;
        let start = position.checked_sub(1).map_or(0, |it| self.token_ends[it]);
        &self.bytes[start as usize..self.token_ends[position] as usize]
    }

    /// The positions in the order of their tokens.
    fn sort(&self) -> Vec<u32> {
        let positions = 0..self.token_ends.len() as u32;
        // The memory that is assumed for a text does not cover wider entries for tokens this short.
        if self.bytes.len() < HEAD_BYTES * positions.len() {
            let mut sorted = Vec::from_iter(positions);
            sorted.sort_unstable_by_key(|position| self.get(*position));
            return sorted;
        }
        let mut entries = Vec::from_iter(positions.map(u64::from));
        self.sort_from(0, &mut entries);
        entries.iter().map(|entry| *entry as u32).collect()
    }

    /// Sorts entries whose tokens do not differ before `offset`. The low half of each is a position. The high half gets the next bytes of
    /// its token, so that a comparison need not read the token, which in a long text is in no cache.
    fn sort_from(&self, offset: usize, entries: &mut [u64]) {
        for entry in entries.iter_mut() {
            let position = *entry as u32;
            let mut bytes = self.get(position).iter().skip(offset);
            let head: [u8; HEAD_BYTES] = std::array::from_fn(|_| *bytes.next().unwrap_or(&0));
            *entry = join(u32::from_be_bytes(head), position);
        }
        entries.sort_unstable();
        for run in entries.chunk_by_mut(|one, other| one >> 32 == other >> 32) {
            // A head that ends with 0 is mostly the end of its tokens.
            let goes_on = (run[0] >> 32) as u8 != 0;
            match run.len() {
                1 => {}
                16.. if goes_on && offset < HEADS_OFFSET_MAX => {
                    self.sort_from(offset + HEAD_BYTES, run);
                }
                _ => run.sort_unstable_by_key(|entry| self.get(*entry as u32)),
            }
        }
    }

    /// The positions of each distinct token.
    fn runs(&self) -> impl Iterator<Item = &[u32]> {
        self.sorted.chunk_by(|a, b| self.get(*a) == self.get(*b))
    }

    /// Each token, stem and sound with its position, in ascending order.
    fn intern(
        &self,
        language: Option<Language>,
        is_phonetic: bool,
        lexicon: &mut Lexicon,
    ) -> Vec<(TermId, u32)> {
        let mut all = Vec::with_capacity(self.sorted.len());
        for run in self.runs() {
            let token = self.get(run[0]);
            let stem = language.map(|language| language.stem(token));
            let stem = stem.filter(|stem| stem != token);
            let stem = stem.map(|stem| lexicon.intern(Dictionary::Stems, &stem));
            let sound = is_phonetic.then(|| metaphone::of_token(token)).flatten();
            let sound = sound.map(|code| lexicon.intern(Dictionary::Sounds, &code));
            for term in stem
                .into_iter()
                .chain(sound)
                .chain([lexicon.intern(Dictionary::Words, token)])
            {
                all.extend(run.iter().map(|position| (term, *position)));
            }
        }
        all.sort_unstable();
        all
    }
}

/// A field of a document that is not in the index yet.
pub(super) enum Draft {
    Missing,
    /// With the sort key.
    Text(Tokens, Option<Vec<u8>>),
    /// Distinct and ascending, with the sort key.
    Tags(Vec<Vec<u8>>, Vec<u8>),
    /// With the text of a number.
    Cells(Vec<u32>, Vec<u8>),
    Vectors(Vec<Vec<f64>>),
}

/// The text by which a value sorts.
pub(super) fn sort_text(field: &Field, value: &[u8]) -> Vec<u8> {
    match field.is_unnormalized {
        true => value.to_vec(),
        false => text::lower_case(value),
    }
}

impl Draft {
    /// Values of another type than the field's count as missing.
    pub(super) fn new(schema: &Schema, field: &Field, values: Values, language: Language) -> Draft {
        match (&field.kind, values) {
            (FieldKind::Text { .. }, Values::Texts(texts)) => {
                let mut tokens = Tokens::default();
                for value in texts.iter().filter(|_| field.is_indexed) {
                    if value.is_empty() && field.indexes_empty {
                        tokens.token_ends.push(tokens.bytes.len() as u32);
                    }
                    language.tokenize(value, &mut |token, _| {
                        if !schema.stop_words.contains(token) {
                            tokens.bytes.extend_from_slice(token);
                            tokens.token_ends.push(tokens.bytes.len() as u32);
                        }
                    });
                    tokens.value_ends.push(tokens.token_ends.len() as u32);
                }
                let first = texts.first().filter(|_| field.is_sortable);
                Draft::Text(tokens, first.map(|first| sort_text(field, first)))
            }
            (FieldKind::Tag { .. }, Values::Tags(mut tags, first)) => {
                tags.retain(|tag| field.indexes_tag(tag));
                tags.sort_unstable();
                tags.dedup();
                Draft::Tags(tags, sort_text(field, &first))
            }
            (FieldKind::Numeric, Values::Numbers(numbers, text)) => Draft::Cells(
                numbers.into_iter().map(ordered).flat_map(split).collect(),
                text,
            ),
            (FieldKind::Geo, Values::Points(points)) => {
                let floats = points.into_iter().flat_map(<[f64; 2]>::from);
                Draft::Cells(
                    floats.map(f64::to_bits).flat_map(split).collect(),
                    Vec::new(),
                )
            }
            (FieldKind::Vector(_), Values::Vectors(vectors)) => Draft::Vectors(vectors),
            _ => Draft::Missing,
        }
    }

    /// About the steps that it takes to make and to compare it.
    pub(super) fn steps(&self) -> u64 {
        let steps = match self {
            Draft::Missing => 0,
            Draft::Text(tokens, key) => {
                5 * tokens.token_ends.len()
                    + (tokens.bytes.len() + key.as_ref().map_or(0, Vec::len)) / 4
            }
            Draft::Tags(tags, key) => {
                tags.iter().map(|tag| 5 + tag.len() / 16).sum::<usize>() + key.len() / 4
            }
            Draft::Cells(cells, text) => cells.len() + text.len() / 16,
            Draft::Vectors(vectors) => vectors.iter().map(|vector| 1 + vector.len() / 4).sum(),
        };
        2 + steps as u64
    }
}

/// A document that is not in the index yet.
pub(super) struct Drafts {
    pub(super) fields: Vec<Draft>,
    pub(super) language: Language,
    pub(super) score: f64,
    pub(super) payload: Vec<u8>,
}

impl Drafts {
    /// Whether it would become that document. It needs neither a dictionary nor a stemmer.
    pub(super) fn equals(
        &self,
        document: &Document,
        lexicon: &Lexicon,
        is_same_vector: impl Fn(FieldId, VectorId, &[f64]) -> bool,
    ) -> bool {
        let is_same = |(draft, field): (&Draft, FieldId)| match draft {
            Draft::Missing => document.lacks(field),
            _ if document.lacks(field) => false,
            Draft::Text(tokens, key) => {
                let old = document.terms(field);
                old.ends == tokens.value_ends
                    && document.sort_text(field, lexicon) == key.as_deref()
                    && old.distinct().all(|(term, positions)| {
                        let term = lexicon.term(term);
                        term.dictionary != Dictionary::Words
                            || positions.iter().all(|at| *tokens.get(*at) == *term.text)
                    })
            }
            Draft::Tags(tags, key) => {
                let old = document.terms(field).terms;
                old.len() == tags.len()
                    && document.sort_text(field, lexicon) == Some(key)
                    && old.iter().all(|term| {
                        let text = &lexicon.term(*term).text;
                        tags.binary_search_by(|tag| tag[..].cmp(text)).is_ok()
                    })
            }
            Draft::Cells(cells, text) => {
                document.cells(field).as_chunks::<2>().0.as_flattened() == cells
                    && document.numeral(field) == text
            }
            Draft::Vectors(vectors) => {
                let old = document.vectors(field);
                old.len() == vectors.len()
                    && (old.iter().zip(vectors))
                        .all(|(id, vector)| is_same_vector(field, VectorId(*id), vector))
            }
        };
        (self.language, self.score) == (document.language, document.score)
            && self.payload == document.payload()
            && self.fields.iter().zip(0..=FieldId::MAX).all(is_same)
    }

    /// Prepares [`Drafts::build`]. Returns about the most memory that this takes, if all its terms are new.
    pub(super) fn sort(&mut self) -> usize {
        let bytes = |draft: &mut Draft| match draft {
            Draft::Text(tokens, _) => {
                tokens.sorted = tokens.sort();
                let words = match tokens.sorted.len() {
                    few @ ..1000 => few,
                    _ => tokens.runs().count(),
                };
                TOKEN_BYTES * tokens.sorted.len() + 2 * (TERM_BYTES * words + tokens.bytes.len())
            }
            Draft::Tags(tags, key) => {
                key.len() + tags.iter().map(|it| TERM_BYTES + it.len()).sum::<usize>()
            }
            Draft::Cells(cells, _) => TOKEN_BYTES * cells.len(),
            Draft::Vectors(vectors) => vectors.iter().map(|it| size_of_val(&it[..])).sum(),
            Draft::Missing => 0,
        };
        self.fields.iter_mut().map(bytes).sum::<usize>() + self.payload.len()
    }

    /// Interns its terms, after [`Drafts::sort`]. `store_vector` gets each vector with its position in the field.
    pub(super) fn build(
        &self,
        key: Arc<[u8]>,
        schema: &Schema,
        lexicon: &mut Lexicon,
        mut store_vector: impl FnMut(FieldId, usize, &[f64]) -> u32,
    ) -> Document {
        let mut cells = vec![self.fields.len() as u32 + 1; self.fields.len() + 1];
        let mut sort_texts = Vec::new();
        let mut keep = |text: &Vec<u8>| {
            sort_texts.extend_from_slice(text);
            [sort_texts.len() - text.len(), sort_texts.len()].map(|at| at as u32)
        };
        let (mut length, mut place) = (0.0, 0);
        for ((draft, field), id) in (self.fields.iter().zip(&schema.fields)).zip(0..=FieldId::MAX) {
            let mut flag = 0;
            match (draft, &field.kind) {
                (Draft::Text(tokens, key), FieldKind::Text { weight, stems }) => {
                    let all =
                        tokens.intern(stems.then_some(self.language), field.is_phonetic, lexicon);
                    cells.extend(key.as_ref().map_or([NONE; 2], &mut keep));
                    cells.push(all.len() as u32);
                    cells.extend(all.iter().map(|(term, _)| term));
                    cells.extend(all.iter().map(|(_, position)| position));
                    cells.extend(&tokens.value_ends);
                    cells.push(place);
                    let gaps = tokens.value_ends.len().saturating_sub(1) as u32;
                    place += tokens.token_ends.len() as u32 + VALUE_GAP * gaps;
                    length += weight * tokens.token_ends.len() as f64;
                }
                (Draft::Tags(tags, key), _) => {
                    let intern = |tag: &Vec<u8>| lexicon.intern(Dictionary::Tags(id), tag);
                    let mut terms: Vec<TermId> = tags.iter().map(intern).collect();
                    let same = tags.binary_search(key);
                    cells.extend(same.map_or_else(|_| keep(key), |at| [terms[at], NONE]));
                    cells.push(terms.len() as u32);
                    terms.sort_unstable();
                    cells.extend(terms);
                }
                (Draft::Cells(own, text), _) => {
                    cells.extend(own);
                    cells.extend((!text.is_empty()).then(|| keep(&[text, &[0][..]].concat())[0]));
                }
                (Draft::Vectors(vectors), _) => {
                    let vectors = vectors.iter().enumerate();
                    cells.extend(vectors.map(|(at, vector)| store_vector(id, at, vector)));
                }
                (Draft::Missing | Draft::Text(..), _) => flag = MISSING,
            }
            cells[usize::from(id) + 1] = cells.len() as u32 | flag;
        }
        sort_texts.extend_from_slice(&self.payload);
        Document {
            key,
            score: self.score,
            length,
            language: self.language,
            cells: cells.into(),
            sort_texts: sort_texts.into(),
            payload_bytes: self.payload.len() as u32,
        }
    }
}

#[cfg(test)]
mod tests {
    use base::Rng;

    use super::*;

    #[test]
    fn any_guess_narrows_to_the_occurrences_of_a_term() {
        let mut rng = Rng::new(1);
        for _ in 0..2000 {
            let kinds = 1 + rng.below(60);
            let mut terms = Vec::from_iter((0..rng.index(80)).map(|_| rng.below(kinds) as u32));
            terms.sort_unstable();
            let positions = Vec::from_iter(0..terms.len() as u32);
            let mut found = Occurrences {
                terms: &terms,
                positions: &positions,
                ..Occurrences::default()
            };
            let term = rng.below(kinds + 1) as u32;
            let start = found.narrow(term, rng.index(terms.len() + 1));
            assert_eq!(start, terms.iter().filter(|it| **it < term).count());
            let expected = positions.iter().filter(|at| terms[**at as usize] == term);
            assert!(found.positions.iter().eq(expected));
            assert_eq!(found.terms.len(), found.positions.len());
        }
    }

    #[test]
    fn tokens_are_sorted_like_their_bytes() {
        let mut rng = Rng::new(1);
        for (shared, longest) in [(0, 4), (0, 14), (6, 9), (70, 9)] {
            let mut tokens = Tokens::default();
            for _ in 0..2000 {
                tokens.bytes.extend(b"x".repeat(shared));
                (tokens.bytes).extend((0..rng.index(longest)).map(|_| *rng.pick(b"aaa\0\xff")));
                tokens.token_ends.push(tokens.bytes.len() as u32);
            }
            let mut sorted = tokens.sort();
            assert!(sorted.is_sorted_by_key(|position| tokens.get(*position)));
            sorted.sort_unstable();
            assert!(sorted.into_iter().eq(0..2000));
        }
    }
}
