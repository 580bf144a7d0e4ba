//! Changes single numbers and tags of a live document in place, in a time that does not depend on its other values.
//!
//! All changes are checked before the first is made. Each leaves a [`Patch`] that undoes it in a copy of the document. A removed tag stays
//! in the lexicon until that patch is [released](Store::release).
//!
//! A document has each tag once. To follow insertions into an array and removals from it, the store also counts the tags that are repeated
//! there. It begins to when such a field is first amended, so other documents need no memory for it.

use std::collections::BTreeMap;

use super::document::{self, Patch};
use super::lexicon::{Dictionary, Term, TermId};
use super::store::{SEEK_STEPS, Store};
use super::{DocumentId, ordered, tree_bytes};
use crate::schema::FieldId;
use crate::source::{Amendment, Values};

/// The most numbers and tags that one change replaces in place. Each may move all later cells of the document.
const CHANGED_MAX: usize = 512;
/// The repeats of a field with fewer tags are not counted, because reading it again is cheap.
const COUNTED_MIN: usize = 16;

/// The occurrences of the tags that a field has more than once.
pub(super) type Repeats = BTreeMap<TermId, usize>;

/// A change of one field that can be made in place.
enum Checked {
    Number(u64),
    Tags {
        /// Tags with their new numbers of occurrences.
        counts: Vec<(Vec<u8>, usize)>,
        /// The number of all tags, if `counts` has all repeated ones.
        total: Option<usize>,
        /// The tag that is the new sort key. Without one, the key stays.
        sort_tag: Option<Vec<u8>>,
    },
}

impl Store {
    /// Changes fields of a live document, and returns the patches that undo it, from the last to the first. Returns `None` and changes
    /// nothing if the document must be built again. Adds the steps that it has taken to `steps`.
    pub(super) fn amend(
        &mut self,
        id: DocumentId,
        fields: &[(FieldId, Amendment)],
        steps: &mut u64,
    ) -> Option<Box<[Patch]>> {
        let (mut all, mut left) = (Vec::new(), CHANGED_MAX);
        for (field, amendment) in fields {
            all.push((*field, self.check(id, *field, amendment, &mut left, steps)?));
        }
        let document = &self.documents[id];
        *steps += (CHANGED_MAX - left) as u64 * 2 * SEEK_STEPS;
        self.document_bytes -= document.memory_bytes();
        let mut undo = Vec::new();
        for (field, checked) in all {
            match checked {
                Checked::Number(number) => undo.push(self.renumber(id, field, number)),
                Checked::Tags {
                    counts,
                    total,
                    sort_tag,
                } => {
                    self.retag((id, field), &counts, total, &mut undo, steps);
                    let term = sort_tag.and_then(|it| self.tag_of(id, field, &it));
                    let key = term.map(|term| Patch::sort_tag(field, term));
                    undo.extend(key.map(|it| self.documents[id].apply(it)));
                }
            }
        }
        self.document_bytes += self.documents[id].memory_bytes();
        Some(undo.into_iter().rev().collect())
    }

    /// The term of a tag, if the field has it.
    fn tag_of(&self, id: DocumentId, field: FieldId, tag: &[u8]) -> Option<TermId> {
        let term = self.lexicon.find(Dictionary::Tags(field), tag)?;
        self.documents[id].terms(field).find(term).map(|_| term)
    }

    /// Deducts the numbers and tags that would change from `left`.
    fn check(
        &self,
        id: DocumentId,
        field: FieldId,
        amendment: &Amendment,
        left: &mut usize,
        steps: &mut u64,
    ) -> Option<Checked> {
        let (document, definition) = (&self.documents[id], self.field(field)?);
        (!document.lacks(field)).then_some(())?;
        let mut change = || left.checked_sub(1).map(|rest| *left = rest);
        let mut term_of = |tag: &[u8]| {
            *steps += SEEK_STEPS + tag.len() as u64 / 16;
            self.tag_of(id, field, tag)
        };
        let mut counts = Vec::new();
        let (total, first) = match amendment {
            Amendment::Values(Values::Numbers(numbers, text)) if let [number] = numbers[..] => {
                change()?;
                let fits = document.numbers(field).len() == 1 && document.numeral(field) == text;
                return fits.then_some(Checked::Number(ordered(number)));
            }
            Amendment::Values(Values::Tags(tags, first)) => {
                let tags = tags.iter().map(Vec::as_slice);
                let mut tags = Vec::from_iter(tags.filter(|it| definition.indexes_tag(it)));
                tags.sort_unstable();
                for run in tags.chunk_by(|one, other| one == other) {
                    let is_new = term_of(run[0]).is_none();
                    if is_new {
                        change()?;
                    }
                    counts.extend((is_new || run.len() > 1).then(|| (run[0].to_vec(), run.len())));
                }
                for term in document.terms(field).terms {
                    let text = &*self.lexicon.term(*term).text;
                    if tags.binary_search(&text).is_err() {
                        change()?;
                        counts.push((text.to_vec(), 0));
                    }
                }
                (Some(tags.len()), first)
            }
            Amendment::Spliced { differences, first } => {
                let repeats = self.repeats.get(&(id, field))?;
                for (tag, difference) in differences {
                    if *difference != 0 && definition.indexes_tag(tag) {
                        change()?;
                        let before = term_of(tag).map_or(0, |it| *repeats.get(&it).unwrap_or(&1));
                        counts.push((tag.clone(), before.checked_add_signed(*difference)?));
                    }
                }
                (None, first)
            }
            Amendment::Values(_) => return None,
        };
        let key = document::sort_text(definition, first);
        let was_tag = term_of(&key).is_some();
        let is_tag = (counts.iter().find(|it| it.0 == key)).map_or(was_tag, |it| it.1 > 0);
        // A key that is no tag has a text of its own, which cannot be replaced.
        let stays = !was_tag && document.sort_text(field, &self.lexicon) == Some(&key[..]);
        (is_tag || stays).then_some(Checked::Tags {
            counts,
            total,
            sort_tag: is_tag.then_some(key),
        })
    }

    fn renumber(&mut self, id: DocumentId, field: FieldId, number: u64) -> Patch {
        let old = self.documents[id].replace_number(field, number);
        let column = &mut self.columns[usize::from(field)].ordered;
        column.remove(&(old, id));
        column.insert((number, id));
        Patch::Number(field, old)
    }

    /// See [`Checked::Tags`].
    fn retag(
        &mut self,
        (id, field): (DocumentId, FieldId),
        counts: &[(Vec<u8>, usize)],
        total: Option<usize>,
        undo: &mut Vec<Patch>,
        steps: &mut u64,
    ) {
        let counted = self.repeats.remove(&(id, field));
        self.document_bytes -= counted.as_ref().map_or(0, repeats_bytes);
        let mut repeats = counted.filter(|_| total.is_none()).unwrap_or_default();
        for (tag, count) in counts {
            let term = self.lexicon.intern(Dictionary::Tags(field), tag);
            match count {
                0 | 1 => repeats.remove(&term),
                _ => repeats.insert(term, *count),
            };
            let document = &mut self.documents[id];
            let patch = match (document.terms(field).find(term), count) {
                (None, 1..) => {
                    self.lexicon.add((term, field), id, |_| 0);
                    Patch::AddTag(field, term)
                }
                (Some(_), 0) => {
                    self.lexicon.remove((term, field), id);
                    Patch::RemoveTag(field, term)
                }
                _ => continue,
            };
            *steps += document.memory_bytes() as u64 / 1024;
            undo.push(document.apply(patch));
        }
        if total.is_none_or(|it| it >= COUNTED_MIN) {
            self.document_bytes += repeats_bytes(&repeats);
            self.repeats.insert((id, field), repeats);
        }
    }

    /// Stops counting the repeated tags of a document.
    pub(super) fn forget_repeats(&mut self, id: DocumentId) {
        let own = (self.repeats).extract_if((id, 0)..=(id, FieldId::MAX), |_, _| true);
        self.document_bytes -= own.map(|it| repeats_bytes(&it.1)).sum::<usize>();
    }

    /// Counts the patches of the latest change as memory. Returns about the memory that [`Store::release`] will free for them.
    pub(super) fn hold(&mut self, undo: &[Patch]) -> usize {
        self.document_bytes += size_of_val(undo);
        let terms = removed_tags(undo).map(|term| self.lexicon.term(term));
        let unused = terms.filter(|term| term.documents == 0);
        let terms_bytes = unused.map(|it| size_of::<Term>() + it.text_bytes());
        size_of_val(undo) + terms_bytes.sum::<usize>()
    }

    /// Frees the tags that a change has removed, given the patches that undo it. Returns the steps taken.
    pub(super) fn release(&mut self, undo: &[Patch]) -> u64 {
        self.document_bytes -= size_of_val(undo);
        removed_tags(undo).for_each(|term| self.lexicon.release(term));
        undo.len() as u64 * SEEK_STEPS / 2
    }
}

fn removed_tags(undo: &[Patch]) -> impl Iterator<Item = TermId> {
    undo.iter().filter_map(|patch| match patch {
        Patch::AddTag(_, term) => Some(*term),
        _ => None,
    })
}

fn repeats_bytes(repeats: &Repeats) -> usize {
    tree_bytes::<((DocumentId, FieldId), Repeats)>(1) + tree_bytes::<(TermId, usize)>(repeats.len())
}
