//! Modifies a hash. A field that has expired by the shard's time counts as absent, and is removed when a write touches it.

use base::Timestamp;
use search::source::Touched;

use super::Hash;
use crate::entry::hash_form::Form;
use crate::events::FieldNames;
use crate::tables::buckets::Bucket;
use crate::tables::deadlines::FIELD_EXPIRY_MAX;
use crate::types::collection::ValueMut;
use crate::values::kind::{Encoding, Expiry};
use crate::values::limits::Limits;
use crate::values::members::Members;
use crate::values::object::Object;
use crate::values::packed::{ELEMENTS_MAX, Element, Encoded};
use crate::values::triples;

// A packed hash briefly holds one field more than the limit before it is converted to a table. Its three elements per field must fit.
const _: () = assert!((Limits::PACKED_ELEMENTS_MAX / 2 + 1) * 3 <= ELEMENTS_MAX);

/// A hash that is being changed; see [`change_hash`](crate::Keyspace::change_hash).
pub struct HashMut<'a> {
    pub(crate) value: ValueMut<'a>,
    pub(crate) stamp: Timestamp,
    /// Set while a hash is built from stored data. In a packed hash, fields with equal expiries then keep their insertion order.
    /// Otherwise the newest of them comes first, as in Redis.
    pub(crate) is_loading: bool,
    /// The expired fields that were removed.
    pub(crate) expired: FieldNames,
    /// The number of field expiries that were set. The next sweep of expired fields is allowed to remove at least that many, so that they
    /// cannot pile up.
    pub(crate) scheduled: usize,
    /// The fields that were written, if a search index covers the key.
    pub(crate) touched: Option<Box<Touched>>,
}

impl<'a> HashMut<'a> {
    pub(crate) fn new(value: ValueMut<'a>, stamp: Timestamp, expired: FieldNames) -> HashMut<'a> {
        HashMut {
            value,
            stamp,
            is_loading: false,
            expired,
            scheduled: 0,
            touched: None,
        }
    }

    /// Each method that changes a live field must call this.
    #[inline]
    pub(crate) fn touch(&mut self, field: &[u8]) {
        if let Some(touched) = &mut self.touched {
            touched.add_field(field);
        }
    }

    /// The value of a field.
    pub fn get(&self, field: &[u8]) -> Option<Element<'_>> {
        self.read().get(field)
    }

    /// The number of live fields.
    pub fn len(&self) -> usize {
        self.read().len()
    }

    /// Whether the hash has no live fields. If it is empty after the change, the key is removed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A read-only view of the current content.
    pub fn read(&self) -> Hash<'_> {
        Hash::of(self.value.entry(), self.value.hasher, self.stamp)
    }

    /// Sets a field, without an expiry; true if it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.set_with_expiry(field, value, Expiry::Clear)
    }

    /// Sets a field, and returns true if it is new. An expiry at or before the shard's time removes the field. An expiry beyond
    /// [`FIELD_EXPIRY_MAX`] is clamped. Log format 1 does not support [`Expiry::At`].
    pub fn set_with_expiry(&mut self, field: &[u8], value: &[u8], mut expiry: Expiry) -> bool {
        self.touch(field);
        if self.value.run().is_some() && !self.fits(field, value) {
            self.unpack();
        }
        if let Expiry::At(at) = &mut expiry {
            self.allow_expiry();
            if *at <= self.stamp {
                return !self.remove(field);
            }
            *at = FIELD_EXPIRY_MAX.min(*at);
            self.scheduled += 1;
        }
        let (hasher, stamp) = (self.value.hasher, self.stamp);
        let has_triples = self.value.entry().may_have_field_expiry();
        self.value.save_member(field);
        let old = match self.value.object_mut() {
            Some(Object::Members(members)) => {
                let old = members.set(hasher, field, value, |old| expiry.applied_to(old, stamp));
                return !self.was_live(field, old);
            }
            _ if has_triples => self.set_triple(field, value, expiry),
            _ => self.set_pair(field, value).then_some(None),
        };
        if old.is_none() && self.read().form.len() > most_packed(self.value.limits) {
            self.unpack();
        }
        !self.was_live(field, old)
    }

    /// Sets or clears the expiry of a field, as [`HashMut::set_with_expiry`] would; false when the field is absent.
    pub fn set_expiry(&mut self, field: &[u8], expires_at: Option<Timestamp>) -> bool {
        let Some(value) = self.get(field) else {
            return false;
        };
        let packed_value = self.value.run().map(|_| value.to_bytes().into_owned());
        self.touch(field);
        let expires_at = expires_at.map(|at| at.min(FIELD_EXPIRY_MAX));
        if let Some(at) = expires_at {
            self.allow_expiry();
            if at <= self.stamp {
                return self.remove(field);
            }
            self.scheduled += 1;
        }
        let hasher = self.value.hasher;
        self.value
            .save_member_if(field, |old| old.expires_at() != expires_at);
        if let Some(Object::Members(members)) = self.value.object_mut() {
            members.set_expiry(hasher, field, expires_at);
        } else if let Some(value) = packed_value
            && self.value.entry().may_have_field_expiry()
        {
            self.set_triple(field, &value, expires_at.map_or(Expiry::Clear, Expiry::At));
        }
        true
    }

    /// Removes a field; false when it is absent.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        self.touch(field);
        let hasher = self.value.hasher;
        self.value.save_member(field);
        if let Some(Object::Members(members)) = self.value.object_mut() {
            let old = members.remove(hasher, field);
            return self.was_live(field, old.map(|member| member.expires_at()));
        }
        let packed = self.value.packed();
        let (range, elements, expires_at) = if self.value.entry().may_have_field_expiry() {
            let Some(triple) = triples::find(packed, field) else {
                return false;
            };
            (triple.range, 3, triple.expires_at)
        } else {
            let Some(at) = packed.find(&Encoded::of(field), 2) else {
                return false;
            };
            (at..packed.after(packed.after(at)), 2, None)
        };
        self.value.edit(range, elements, &[], 0);
        self.was_live(field, Some(expires_at))
    }

    /// Removes at most `limit` expired fields, the earliest first.
    pub(crate) fn sweep(&mut self, limit: usize) {
        let count = self.read().expired_len().min(limit);
        let hasher = self.value.hasher;
        self.value.save_whole();
        if let Some(Object::Members(members)) = self.value.object_mut() {
            (0..count).for_each(|_| self.expired.push(members.remove_earliest(hasher).key()));
        } else if count > 0 {
            let packed = self.value.packed();
            let mut range = packed.start()..packed.start();
            for triple in triples::iter(packed).take(count) {
                triple.pair.0.with_bytes(|field| self.expired.push(field));
                range.end = triple.range.end;
            }
            self.value.edit(range, count * 3, &[], 0);
        }
    }

    /// Whether a field that was just replaced or removed was live. `old` is `None` if the field was not stored, and otherwise holds its
    /// expiry. If it had expired, adds it to `expired` for the `hexpired` event.
    fn was_live(&mut self, field: &[u8], old: Option<Option<Timestamp>>) -> bool {
        let has_expired = old.flatten().is_some_and(|at| at <= self.stamp);
        if has_expired {
            self.expired.push(field);
        }
        old.is_some() && !has_expired
    }

    /// Sets a field in a packed hash without expiries. Returns true if the field was stored before.
    fn set_pair(&mut self, field: &[u8], value: &[u8]) -> bool {
        let packed = self.value.packed();
        let (field, value) = (Encoded::of(field), Encoded::of(value));
        let mut new = Vec::with_capacity(field.size() + value.size());
        if let Some(at) = packed.find(&field, 2) {
            let start = packed.after(at);
            let end = packed.after(start);
            value.push(&mut new);
            self.value.edit(start..end, 1, &new, 1);
            return true;
        }
        let end = packed.end();
        field.push(&mut new);
        value.push(&mut new);
        self.value.edit(end..end, 0, &new, 2);
        false
    }

    /// Sets a field in a packed hash with expiries. Returns its former expiry if the field was stored before.
    fn set_triple(
        &mut self,
        field: &[u8],
        value: &[u8],
        expiry: Expiry,
    ) -> Option<Option<Timestamp>> {
        let old = triples::find(self.value.packed(), field);
        let old = old.map(|triple| (triple.range, triple.expires_at));
        let old_expiry = old.as_ref().map(|(_, expires_at)| *expires_at);
        let expires_at = expiry.applied_to(old_expiry.flatten(), self.stamp);
        let mut new = Vec::with_capacity(field.len() + value.len() + 16);
        let pair = (Element::Bytes(field), Element::Bytes(value));
        triples::push(pair, expires_at, &mut new);
        match old {
            Some((range, old)) if old == expires_at && !matches!(expiry, Expiry::At(_)) => {
                self.value.edit(range, 3, &new, 3);
                return old_expiry;
            }
            Some((range, _)) => self.value.edit(range, 3, &[], 0),
            None => {}
        }
        let packed = self.value.packed();
        let offset = expires_at.map_or(packed.end(), |at| {
            triples::partition_point(packed, |other| other < at || self.is_loading && other == at)
        });
        self.value.edit(offset..offset, 0, &new, 3);
        old_expiry
    }

    /// Switches to the encoding that supports field expiries. For a table, this takes constant time.
    pub(crate) fn allow_expiry(&mut self) {
        if self.value.entry().may_have_field_expiry() {
            return;
        }
        self.value.save_whole();
        if let Some(Object::Members(members)) = self.value.object_mut() {
            let members = Object::Members(std::mem::take(members).with_expiries());
            return self.value.set_object(Encoding::HashtableEx, members);
        }
        let count = u16::try_from(self.len() * 3).expect("packed collections are bounded");
        let mut run = count.to_le_bytes().to_vec();
        self.read()
            .for_each(&mut |pair| triples::push(pair, None, &mut run));
        self.value.set_run(Encoding::ListpackEx, &run);
    }

    /// Whether the field and the value are short enough for a packed hash.
    pub(crate) fn fits(&self, field: &[u8], value: &[u8]) -> bool {
        let most = self.value.limits.hash_max_listpack_value;
        field.len() <= most && value.len() <= most
    }

    fn unpack(&mut self) {
        // Keep expired fields, so that the sweep still reports them.
        let hash = Hash::of(self.value.entry(), self.value.hasher, Timestamp::ZERO);
        let (encoding, mut members) = match hash.form {
            Form::Triples(_) => (Encoding::HashtableEx, Members::default().with_expiries()),
            _ => (Encoding::Hashtable, Members::default()),
        };
        members.reserve(hash.len() + 1);
        hash.for_each_with_expiry(|(field, value), expires_at| {
            field.with_bytes(|field| {
                value.with_bytes(|value| members.set(hash.hasher, field, value, |_| expires_at));
            });
        });
        self.value.set_object(encoding, Object::Members(members));
    }
}

impl Expiry {
    /// The expiry of a field after a write. An expiry that has passed is not kept, because the field then counts as new.
    fn applied_to(self, old: Option<Timestamp>, stamp: Timestamp) -> Option<Timestamp> {
        match self {
            Expiry::Clear => None,
            Expiry::Keep => old.filter(|&at| at > stamp),
            Expiry::At(at) => Some(at),
        }
    }
}

/// The maximum number of fields in a packed hash.
pub(crate) fn most_packed(limits: &Limits) -> usize {
    limits
        .hash_max_listpack_entries
        .min(Limits::PACKED_ELEMENTS_MAX / 2)
}
