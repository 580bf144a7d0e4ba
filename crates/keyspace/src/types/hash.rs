//! Hashes: fields, each with a value and an optional expiry.
//!
//! A small hash is packed as alternating fields and values, in insertion order. A large hash is a table in hash order. The first field
//! expiry changes the encoding permanently: a small hash becomes [`triples`] of field, value and expiry, and a large hash gets an index
//! of its expiries.
//!
//! An expired field stays stored until it is swept or overwritten, but no view shows or counts it.

mod write;

use base::Timestamp;

use crate::entry::Entry;
use crate::entry::hash_form::Form;
use crate::tables::buckets::Bucket;
use crate::tables::hasher::Hasher;
use crate::values::member::Member;
use crate::values::members::scan_table;
use crate::values::packed::{Element, Encoded, Packed};
use crate::values::triples::{self, Pair};

pub use write::HashMut;
pub(crate) use write::most_packed;

/// A read-only view of a hash at one point in time. The hash of a live key is never empty.
#[derive(Clone, Copy)]
pub struct Hash<'k> {
    form: Form<'k>,
    hasher: Hasher,
    now: Timestamp,
}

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

    /// The number of live fields.
    #[expect(clippy::len_without_is_empty, reason = "a hash is never empty")]
    pub fn len(&self) -> usize {
        self.form.len() - self.expired_len()
    }

    /// The number of expired fields that are not swept yet. Iteration skips them.
    pub fn expired_len(&self) -> usize {
        match self.form {
            Form::Pairs(_) => 0,
            Form::Triples(packed) => triples::iter(packed)
                .take_while(|triple| triple.has_expired(self.now))
                .count(),
            Form::Table(members) => members.deadlines().count_due(self.now),
        }
    }

    /// The earliest expiry of a live field; `None` if no field has one.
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

    /// Visits all fields with their values, in the same order on all replicas.
    pub fn for_each(&self, visit: &mut dyn FnMut(Pair<'k>)) {
        self.for_each_with_expiry(|pair, _| visit(pair));
    }

    /// Like [`Hash::for_each`], with the expiry of each field.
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

    /// The field and value at `index`. Each live field has one index, which is its iteration position unless there are unswept expired
    /// fields.
    ///
    /// # Panics
    /// If the index is out of bounds.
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

    /// The fields and values at `indices`. Different indices yield different fields.
    ///
    /// # Panics
    /// If an index is out of bounds.
    pub fn each(&self, indices: &[usize]) -> Vec<Pair<'k>> {
        // For many indices, one pass over all fields is cheaper than separate lookups.
        if indices.len() <= self.form.len() / self.expired_len().max(64) {
            return indices.iter().map(|&index| self.nth(index)).collect();
        }
        let mut pairs = Vec::with_capacity(self.len());
        self.for_each(&mut |pair| pairs.push(pair));
        indices.iter().map(|&index| pairs[index]).collect()
    }

    /// Visits about `count` fields from `cursor`, and returns the next cursor; 0 means both start and end. A small hash is visited in one
    /// call. Expired fields are skipped but count as work.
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
