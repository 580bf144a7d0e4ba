//! The read-only and mutable views of a set.
//!
//! A small set of integers is a sorted array. Any other small set is packed in insertion order. A large set is a table in hash order.

use crate::entry::Entry;
use crate::tables::buckets::Bucket;
use crate::tables::hasher::Hasher;
use crate::tables::prefetch::LOOKAHEAD;
use crate::types::collection::ValueMut;
use crate::values::intset::Intset;
use crate::values::kind::Encoding;
use crate::values::limits::Limits;
use crate::values::members::{Members, scan_table};
use crate::values::object::Object;
use crate::values::packed::{Element, Encoded, Packed, number_of};
use crate::values::{intset, packed};

/// A read-only view of a set, which is never empty.
#[derive(Clone, Copy)]
pub struct Set<'k> {
    form: Form<'k>,
    hasher: Hasher,
}

#[derive(Clone, Copy)]
enum Form<'k> {
    Numbers(Intset<'k>),
    Packed(Packed<'k>),
    Table(&'k Members),
}

impl<'k> Set<'k> {
    pub(crate) fn of(entry: Entry<'k>, hasher: Hasher) -> Set<'k> {
        let run = || entry.run().expect("a small set is a run");
        let form = match entry.object() {
            Some(Object::Members(members)) => Form::Table(members),
            _ if entry.encoding() == Encoding::Intset => Form::Numbers(Intset::new(run())),
            _ => Form::Packed(Packed::new(run())),
        };
        Set { form, hasher }
    }

    /// The number of members.
    #[expect(clippy::len_without_is_empty, reason = "a set is never empty")]
    pub fn len(&self) -> usize {
        match self.form {
            Form::Numbers(numbers) => numbers.len(),
            Form::Packed(packed) => packed.len(),
            Form::Table(members) => members.len(),
        }
    }

    /// Whether the set contains `member`.
    pub fn contains(&self, member: &[u8]) -> bool {
        match self.form {
            Form::Numbers(numbers) => {
                number_of(member).is_some_and(|number| numbers.find(number).is_ok())
            }
            Form::Packed(packed) => packed.find(&Encoded::of(member), 1).is_some(),
            Form::Table(members) => members.get(self.hasher, member).is_some(),
        }
    }

    /// Like [`Set::contains`], but an integer is compared with those of an intset without printing it.
    #[inline]
    pub(crate) fn contains_element(&self, member: Element<'_>) -> bool {
        match (self.form, member) {
            (Form::Numbers(numbers), Element::Number(number)) => numbers.find(number).is_ok(),
            _ => member.with_bytes(|member| self.contains(member)),
        }
    }

    /// Whether the set has the `listpack` encoding.
    pub fn is_packed(&self) -> bool {
        matches!(self.form, Form::Packed(_))
    }

    /// Visits the members, in the same order on all replicas, until `visit` returns false.
    pub fn visit(&self, visit: &mut dyn FnMut(Element<'k>) -> bool) {
        match self.form {
            Form::Numbers(numbers) => numbers.iter().map(Element::Number).all(visit),
            Form::Packed(packed) => packed.iter().map(|(_, element)| element).all(visit),
            Form::Table(members) => {
                let mut ahead = members.iter().skip(LOOKAHEAD);
                members.iter().all(|member| {
                    if let Some(later) = ahead.next() {
                        later.prefetch();
                    }
                    visit(Element::Bytes(member.key()))
                })
            }
        };
    }

    /// Visits all members, in the same order on all replicas.
    pub fn for_each(&self, visit: &mut dyn FnMut(Element<'k>)) {
        self.visit(&mut |member| {
            visit(member);
            true
        });
    }

    /// The member at `index` in iteration order.
    ///
    /// # Panics
    /// If the index is out of bounds.
    pub fn nth(&self, index: usize) -> Element<'k> {
        match self.form {
            Form::Numbers(numbers) => Element::Number(numbers.get(index)),
            Form::Packed(packed) => packed.at(packed.offset_of(index)).0,
            Form::Table(members) => {
                Element::Bytes(members.nth(index).expect("the member is there").key())
            }
        }
    }

    /// The members at `indices`.
    ///
    /// # Panics
    /// If an index is out of bounds.
    pub fn each(&self, indices: &[usize]) -> Vec<Element<'k>> {
        // For many indices, one pass over all members is cheaper than separate lookups.
        if indices.len() <= self.len() / 64 {
            return indices.iter().map(|&index| self.nth(index)).collect();
        }
        let mut all = Vec::with_capacity(self.len());
        self.for_each(&mut |member| all.push(member));
        indices.iter().map(|&index| all[index]).collect()
    }

    /// Visits about `count` members from `cursor`, and returns the next cursor; 0 means both start and end. A small set is visited in one
    /// call.
    pub fn scan(&self, cursor: u64, count: usize, visit: &mut dyn FnMut(Element<'k>)) -> u64 {
        match self.form {
            Form::Table(members) => {
                scan_table(members.table(), self.hasher, cursor, count, &mut |member| {
                    visit(Element::Bytes(member.key()));
                })
            }
            Form::Numbers(_) | Form::Packed(_) => {
                self.for_each(visit);
                0
            }
        }
    }
}

/// A set that is being changed; see [`change_members`](crate::Keyspace::change_members).
pub struct SetMut<'a>(pub(crate) ValueMut<'a>);

impl SetMut<'_> {
    /// The number of members.
    pub fn len(&self) -> usize {
        self.read().len()
    }

    /// Whether the set has no members. If it is empty after the change, the key is removed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn read(&self) -> Set<'_> {
        Set::of(self.0.entry(), self.0.hasher)
    }

    /// Prepares to add `count` members, of which `first` is the first. If they are too many for a small set, converts it to a table at
    /// once.
    pub fn expect(&mut self, count: usize, first: &[u8]) {
        let limits = self.0.limits;
        let numbers = match self.0.encoding() {
            Encoding::Intset => true,
            Encoding::Listpack => self.is_empty() && number_of(first).is_some(),
            _ => return,
        };
        let most = if numbers {
            most_numbers(limits)
        } else {
            most_packed(limits)
        };
        if count > most {
            self.unpack(count);
        }
    }

    /// Whether a packed set may have `count` members.
    pub fn could_pack(&self, count: usize) -> bool {
        count <= most_packed(self.0.limits)
    }

    /// Adds a member; true if it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        let number = number_of(member);
        if self.0.encoding() == Encoding::Listpack
            && number.is_some()
            && self.is_empty()
            && most_numbers(self.0.limits) > 0
        {
            self.0.set_run(Encoding::Intset, intset::EMPTY);
        }
        if self.0.encoding() == Encoding::Intset {
            if let Some(number) = number {
                return self.add_number(number);
            }
            self.convert_intset(member);
        }
        if self.0.encoding() == Encoding::Listpack {
            let packed = self.0.packed();
            let sought = Encoded::of(member);
            if packed.find(&sought, 1).is_some() {
                return false;
            }
            let fits = member.len() <= self.0.limits.set_max_listpack_value;
            if fits && packed.len() < most_packed(self.0.limits) {
                let end = packed.end();
                let mut new = Vec::with_capacity(sought.size());
                sought.push(&mut new);
                self.0.edit(end..end, 0, &new, 1);
                return true;
            }
            self.unpack(packed.len() + 1);
        }
        let hasher = self.0.hasher;
        self.0.save_member(member);
        match self.0.object_mut() {
            Some(Object::Members(members)) => members.add(hasher, member),
            _ => unreachable!("a set that is no run is a table"),
        }
    }

    fn add_number(&mut self, number: i64) -> bool {
        let numbers = Intset::new(self.0.run().expect("a set of numbers is a run"));
        let Err(index) = numbers.find(number) else {
            return false;
        };
        let width = intset::width_of(number);
        let len = numbers.len() + 1;
        let (at, old_width) = (numbers.offset_of(index), numbers.width());
        if width > old_width {
            let wide = numbers.widened(width);
            self.0.set_run(Encoding::Intset, &wide);
        }
        let width = width.max(old_width);
        let at = if width > old_width {
            1 + index * width
        } else {
            at
        };
        self.0.splice(at..at, &number.to_le_bytes()[..width]);
        if len > most_numbers(self.0.limits) {
            self.unpack(len);
        }
        true
    }

    /// Converts an intset to a general encoding, before `member` is added.
    fn convert_intset(&mut self, member: &[u8]) {
        let set = self.read();
        let most_bytes = self.0.limits.set_max_listpack_value;
        let longest = match set.len() {
            0 => 0,
            len => set.nth(0).len().max(set.nth(len - 1).len()),
        };
        if set.len() < most_packed(self.0.limits) && member.len().max(longest) <= most_bytes {
            let mut run = packed::EMPTY.to_vec();
            set.for_each(&mut |number| {
                if let Element::Number(number) = number {
                    Encoded::of_number(number).push(&mut run);
                }
            });
            let count = u16::try_from(set.len()).expect("packed collections are bounded");
            run[..packed::COUNT_BYTES].copy_from_slice(&count.to_le_bytes());
            self.0.set_run(Encoding::Listpack, &run);
        } else {
            self.unpack(set.len() + 1);
        }
    }

    /// Removes a member; false when it is absent.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let hasher = self.0.hasher;
        self.0.save_member(member);
        match self.0.encoding() {
            Encoding::Intset => {
                let numbers = Intset::new(self.0.run().expect("a set of numbers is a run"));
                let found = number_of(member).and_then(|number| numbers.find(number).ok());
                let Some(index) = found else { return false };
                let range = numbers.offset_of(index)..numbers.offset_of(index + 1);
                self.0.splice(range, &[]);
                true
            }
            Encoding::Listpack => {
                let packed = self.0.packed();
                let Some(at) = packed.find(&Encoded::of(member), 1) else {
                    return false;
                };
                let end = packed.after(at);
                self.0.edit(at..end, 1, &[], 0);
                true
            }
            _ => match self.0.object_mut() {
                Some(Object::Members(members)) => members.remove(hasher, member).is_some(),
                _ => unreachable!("a set that is no run is a table"),
            },
        }
    }

    /// Converts the set to a table with capacity for `capacity` members.
    fn unpack(&mut self, capacity: usize) {
        let mut members = Members::default();
        members.reserve(capacity);
        let set = self.read();
        set.for_each(&mut |member| {
            member.with_bytes(|member| members.insert(set.hasher, member, b""));
        });
        self.0
            .set_object(Encoding::Hashtable, Object::Members(members));
    }
}

/// The maximum number of members in a packed set.
pub(super) fn most_packed(limits: &Limits) -> usize {
    limits
        .set_max_listpack_entries
        .min(Limits::PACKED_ELEMENTS_MAX)
}

/// The maximum number of members in an intset.
pub(super) fn most_numbers(limits: &Limits) -> usize {
    limits
        .set_max_intset_entries
        .min(Limits::PACKED_ELEMENTS_MAX)
}
