//! Hashes: fields, each with a value and an optional expiry.
//!
//! A small one is packed, field and value in turn, in the order in which the fields came; a large one is a table
//! in the order of the fields' hashes. The first field expiry changes the encoding for good: a small hash becomes
//! [`triples`], and a large one gets an index of its expiries.
//!
//! An expired field stays stored until it is swept or overwritten, but no view shows or counts it.

pub(crate) mod expiry;
pub(crate) mod triples;
mod write;

use base::Timestamp;

use crate::tables::entry::Entry;
use crate::tables::hasher::Hasher;
use crate::tables::places::Placed;
use crate::types::member::Member;
use crate::types::members::{Members, scan_table};
use crate::types::object::Object;
use crate::types::packed::{Element, Encoded, Packed};
use crate::types::value::Encoding;

pub use write::HashMut;

/// A hash as it is at one time, to be read. That of a live key is never empty.
#[derive(Clone, Copy)]
pub struct Hash<'k> {
    form: Form<'k>,
    hasher: Hasher,
    now: Timestamp,
}

#[derive(Clone, Copy)]
enum Form<'k> {
    Pairs(Packed<'k>),
    Triples(Packed<'k>),
    Table(&'k Members),
}

impl<'k> Form<'k> {
    #[inline]
    fn of(entry: Entry<'k>) -> Form<'k> {
        if let Some(Object::Members(members)) = entry.object() {
            return Form::Table(members);
        }
        let packed = Packed::new(entry.run().expect("a small hash is packed"));
        match entry.may_have_field_expiry() {
            true => Form::Triples(packed),
            false => Form::Pairs(packed),
        }
    }

    /// The number of stored fields, expired or not.
    fn len(self) -> usize {
        match self {
            Form::Pairs(packed) => packed.len() / 2,
            Form::Triples(packed) => packed.len() / 3,
            Form::Table(members) => members.len(),
        }
    }
}

/// A field and its value.
pub type Pair<'k> = (Element<'k>, Element<'k>);

fn pair(member: &Member) -> Pair<'_> {
    (Element::Bytes(member.key()), Element::Bytes(member.value()))
}

impl<'k> Hash<'k> {
    pub(crate) fn of(entry: Entry<'k>, hasher: Hasher, now: Timestamp) -> Hash<'k> {
        let form = Form::of(entry);
        Hash { form, hasher, now }
    }

    fn is_live(&self, expires_at: Option<Timestamp>) -> bool {
        expires_at.is_none_or(|at| at > self.now)
    }

    /// How many fields it has.
    #[expect(clippy::len_without_is_empty, reason = "a hash is never empty")]
    pub fn len(&self) -> usize {
        self.form.len() - self.expired_len()
    }

    /// How many expired fields await the sweep. Walks pass over them.
    pub fn expired_len(&self) -> usize {
        match self.form {
            Form::Pairs(_) => 0,
            Form::Triples(packed) => triples::iter(packed)
                .take_while(|triple| triple.has_expired(self.now))
                .count(),
            Form::Table(members) => members.deadlines().count_due(self.now),
        }
    }

    /// The earliest expiry of a field; none if no field has one.
    pub fn earliest_expiry(&self) -> Option<Timestamp> {
        match self.form {
            Form::Pairs(_) => None,
            Form::Triples(packed) => {
                let mut triples = triples::iter(packed);
                let first = triples.find(|triple| !triple.has_expired(self.now));
                first?.expires_at
            }
            Form::Table(members) => Some(members.deadlines().get(self.expired_len())?.expires_at()),
        }
    }

    /// The value of a field.
    pub fn get(&self, field: &[u8]) -> Option<Element<'k>> {
        self.get_with_expiry(field).map(|(value, _)| value)
    }

    /// The value of a field, and when it expires.
    #[inline]
    pub fn get_with_expiry(&self, field: &[u8]) -> Option<(Element<'k>, Option<Timestamp>)> {
        let stored = match self.form {
            Form::Pairs(packed) => {
                let at = packed.find(&Encoded::of(field), 2)?;
                (packed.at(packed.after(at)).0, None)
            }
            Form::Triples(packed) => {
                let triple = triples::find(packed, field)?;
                (triple.pair.1, triple.expires_at)
            }
            Form::Table(members) => {
                let member = members.get(self.hasher, field)?;
                (Element::Bytes(member.value()), member.expires_at())
            }
        };
        self.is_live(stored.1).then_some(stored)
    }

    /// Visits all fields with their values, in an order that is part of the state.
    pub fn for_each(&self, visit: &mut dyn FnMut(Pair<'k>)) {
        self.for_each_with_expiry(|pair, _| visit(pair));
    }

    /// The same, with the expiry of each field.
    pub fn for_each_with_expiry(&self, mut visit: impl FnMut(Pair<'k>, Option<Timestamp>)) {
        match self.form {
            Form::Pairs(packed) => {
                let mut elements = packed.iter().map(|(_, element)| element);
                while let (Some(field), Some(value)) = (elements.next(), elements.next()) {
                    visit((field, value), None);
                }
            }
            Form::Triples(packed) => triples::iter(packed)
                .filter(|triple| !triple.has_expired(self.now))
                .for_each(|triple| visit(triple.pair, triple.expires_at)),
            Form::Table(members) => members
                .iter()
                .filter(|member| self.is_live(member.expires_at()))
                .for_each(|member| visit(pair(member), member.expires_at())),
        }
    }

    /// The field of that number, with its value. Each field has one number: its place in the order, unless expired
    /// fields await the sweep.
    ///
    /// # Panics
    /// If there are not so many.
    pub fn nth(&self, index: usize) -> Pair<'k> {
        let at = |packed: Packed<'k>, element: usize| {
            let (field, next) = packed.at(packed.offset_of(element));
            (field, packed.at(next).0)
        };
        match self.form {
            Form::Pairs(packed) => at(packed, index * 2),
            Form::Triples(packed) => at(packed, (self.expired_len() + index) * 3),
            Form::Table(members) => {
                let member = members.nth_live(self.hasher, index, self.now);
                pair(member.expect("the field is there"))
            }
        }
    }

    /// The fields of those numbers, with their values. Different numbers give different fields.
    ///
    /// # Panics
    /// If there are not so many.
    pub fn each(&self, indices: &[usize]) -> Vec<Pair<'k>> {
        // One walk over all costs as much as finding some of them by number.
        if indices.len() <= self.form.len() / self.expired_len().max(64) {
            return indices.iter().map(|&index| self.nth(index)).collect();
        }
        let mut pairs = Vec::with_capacity(self.len());
        self.for_each(&mut |pair| pairs.push(pair));
        indices.iter().map(|&index| pairs[index]).collect()
    }

    /// Visits about `count` fields from a cursor on, and gives the cursor to go on from; 0 stands for the
    /// start and for the end. A small hash is visited whole. Expired fields are passed over but count as work.
    pub fn scan(&self, cursor: u64, count: usize, visit: &mut dyn FnMut(Pair<'k>)) -> u64 {
        match self.form {
            Form::Pairs(_) | Form::Triples(_) => {
                self.for_each(visit);
                0
            }
            Form::Table(members) => {
                scan_table(members.table(), self.hasher, cursor, count, &mut |member| {
                    if self.is_live(member.expires_at()) {
                        visit(pair(member));
                    }
                })
            }
        }
    }
}

impl Entry<'_> {
    /// Whether it is a hash in an encoding with field expiries.
    #[inline]
    pub(crate) fn may_have_field_expiry(&self) -> bool {
        self.encoding_number() >= Encoding::ListpackEx as u8
    }
}
