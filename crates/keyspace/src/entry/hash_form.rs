//! The three stored forms of a hash, and the field expiries that decide whether its entry is live.

use base::Timestamp;

use super::Entry;
use crate::values::kind::Encoding;
use crate::values::members::Members;
use crate::values::object::Object;
use crate::values::packed::Packed;
use crate::values::triples;

#[derive(Clone, Copy)]
pub(crate) enum Form<'k> {
    Pairs(Packed<'k>),
    Triples(Packed<'k>),
    Table(&'k Members),
}

impl<'k> Form<'k> {
    #[inline]
    pub(crate) fn of(entry: Entry<'k>) -> Form<'k> {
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
    pub(crate) fn len(self) -> usize {
        match self {
            Form::Pairs(packed) => packed.len() / 2,
            Form::Triples(packed) => packed.len() / 3,
            Form::Table(members) => members.len(),
        }
    }
}

impl Entry<'_> {
    /// Whether the value is a hash in an encoding that supports field expiries.
    #[inline]
    pub(crate) fn may_have_field_expiry(&self) -> bool {
        self.encoding_number() >= Encoding::ListpackEx as u8
    }

    /// The earliest expiry of a stored field, which may have passed.
    #[inline]
    pub(crate) fn first_field_expiry(&self) -> Option<Timestamp> {
        self.may_have_field_expiry()
            .then(|| self.find_first_field_expiry())?
    }

    #[inline(never)]
    fn find_first_field_expiry(&self) -> Option<Timestamp> {
        match Form::of(*self) {
            Form::Pairs(_) => None,
            Form::Triples(packed) => triples::iter(packed).next()?.expires_at,
            Form::Table(members) => Some(members.deadlines().get(0)?.expires_at()),
        }
    }

    /// Whether every field of a hash has expired by `now`.
    #[inline(never)]
    pub(crate) fn all_fields_expired(&self, now: Timestamp) -> bool {
        let last = match Form::of(*self) {
            Form::Pairs(_) => None,
            Form::Triples(packed) => triples::last_expiry(packed),
            Form::Table(members) => members.last_expiry(),
        };
        last.is_some_and(|at| at <= now)
    }
}
