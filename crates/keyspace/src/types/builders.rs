//! Fills an empty collection element by element, in linear time.
//!
//! Adding to a packed collection searches it and moves it to a larger allocation. A builder instead batches the elements that are certain
//! to be packed, and stores them at once: when it is dropped, or before the first element that needs the ordinary method. The collection
//! ends up exactly as if that method had added every element.
//!
//! A builder that knows the number of elements gives a large collection its whole table at once. Growing it is slowest for elements in
//! hash order, as `DUMP` writes them.

use std::ops::Range;

use base::Timestamp;

use crate::tables::deadlines::{EXPIRY_BYTES, FIELD_EXPIRY_MAX};
use crate::tables::hasher::Hasher;
use crate::types::collection::ValueMut;
use crate::types::edits::Edit;
use crate::types::hash::{self, HashMut};
use crate::types::list::ListMut;
use crate::types::set::{self, SetMut};
use crate::types::sorted_set::{self, SortedSetMut};
use crate::values::elements::End;
use crate::values::kind::{Encoding, Expiry};
use crate::values::object::Object;
use crate::values::packed::{
    COUNT_BYTES, ELEMENTS_MAX, EMPTY, Encoded, Packed, number_of, push_element,
};
use crate::values::part::PartLimit;
use crate::values::scores::push_score;
use crate::values::{intset, triples};

/// Bounds the temporary memory of a builder. With the default limits, every packed collection is smaller.
const BATCH_BYTES_MAX: usize = 72 << 10;

/// A large list appends its elements in runs of about this size.
const LIST_RUN_BYTES: usize = 32 << 10;

const _: () = assert!(LIST_RUN_BYTES < ELEMENTS_MAX);

const FILTER_BITS: usize = 1 << 13;

/// A packed collection that is not stored yet.
struct Batch {
    run: Vec<u8>,
    /// A Bloom filter of its fields or members, which avoids nearly all searches for duplicates.
    filter: [u64; FILTER_BITS / 64],
    hasher: Hasher,
}

impl Batch {
    /// `None` unless the collection is empty and packed.
    fn replacing(value: &ValueMut<'_>) -> Option<Batch> {
        is_empty(value).then(|| Batch::of(EMPTY, value.hasher))
    }

    fn of(start: &[u8], hasher: Hasher) -> Batch {
        Batch {
            run: run_of(start),
            filter: [0; _],
            hasher,
        }
    }

    fn len(&self) -> usize {
        Packed::new(&self.run).len()
    }

    /// Adds a key to the filter. Returns whether it may have been there.
    #[inline]
    fn note(&mut self, key: &[u8]) -> bool {
        let hash = self.hasher.hash(key);
        let mut was_there = true;
        for bit in [hash, hash >> 32].map(|it| it as usize % FILTER_BITS) {
            was_there &= self.filter[bit / 64] & 1 << (bit % 64) != 0;
            self.filter[bit / 64] |= 1 << (bit % 64);
        }
        was_there
    }

    /// Appends a field or member, and counts it as `step` elements: the caller appends the others, of about `more_bytes`. Returns false,
    /// and appends nothing, for a duplicate or if the batch is full.
    #[inline(always)]
    fn push_key(&mut self, key: &[u8], step: usize, more_bytes: usize) -> bool {
        if self.run.len() + key.len() + more_bytes > BATCH_BYTES_MAX
            || self.note(key) && self.has(key, step)
        {
            return false;
        }
        push_element(key, &mut self.run);
        count(&mut self.run, step);
        true
    }

    #[cold]
    fn has(&self, key: &[u8], step: usize) -> bool {
        let packed = Packed::new(&self.run);
        packed.find(&Encoded::of(key), step).is_some()
    }
}

/// Whether a collection is empty and packed.
fn is_empty(value: &ValueMut<'_>) -> bool {
    value.encoding() == Encoding::Listpack && value.run() == Some(EMPTY)
}

/// A copy of a run, with space for more elements.
fn run_of(start: &[u8]) -> Vec<u8> {
    let mut run = Vec::with_capacity(start.len() + 1000);
    run.extend_from_slice(start);
    run
}

/// Once a collection is a table, makes space for the `expected` number of elements, and clears that.
#[inline]
fn reserve(value: &mut ValueMut<'_>, expected: &mut usize) {
    if *expected > 0 {
        let hasher = value.hasher;
        match value.object_mut() {
            Some(Object::Members(members)) => members.reserve_all(hasher, *expected),
            Some(Object::SortedSet(ranking)) => ranking.reserve_all(hasher, *expected),
            _ => return,
        }
        *expected = 0;
    }
}

/// Raises the element count of a packed collection.
#[inline]
fn count(run: &mut [u8], added: usize) {
    let len = u16::try_from(Packed::new(run).len() + added);
    let len = len.expect("packed collections are bounded");
    run[..COUNT_BYTES].copy_from_slice(&len.to_le_bytes());
}

/// Adds many fields to a hash, faster than [`HashMut::set_with_expiry`] if it is empty. Fields with an expiry are batched only within
/// [`put_hash`](crate::Keyspace::put_hash).
pub struct HashBuilder<'b, 'a> {
    hash: &'b mut HashMut<'a>,
    batch: Option<Batch>,
    /// Of the fields in the batch, up to the last that has one.
    expiries: Vec<Option<Timestamp>>,
    expected: usize,
}

impl<'b, 'a> HashBuilder<'b, 'a> {
    /// The hash is complete once the builder is dropped.
    pub fn new(hash: &'b mut HashMut<'a>) -> Self {
        let batch = Batch::replacing(&hash.value);
        HashBuilder {
            hash,
            batch,
            expiries: Vec::new(),
            expected: 0,
        }
    }

    /// Announces the number of fields.
    pub fn expecting(mut self, count: usize) -> Self {
        self.expected = count;
        self
    }

    /// Sets a field; true if it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], expires_at: Option<Timestamp>) -> bool {
        if let Some(batch) = &mut self.batch {
            if expires_at.is_none_or(|at| self.hash.is_loading && at > self.hash.stamp)
                && self.hash.fits(field, value)
                && batch.len() / 2 < hash::most_packed(self.hash.value.limits)
                && batch.push_key(field, 2, value.len())
            {
                push_element(value, &mut batch.run);
                self.hash.touch(field);
                if let Some(at) = expires_at {
                    self.expiries.resize(batch.len() / 2 - 1, None);
                    self.expiries.push(Some(at.min(FIELD_EXPIRY_MAX)));
                    self.hash.scheduled += 1;
                }
                return true;
            }
            self.store();
        }
        reserve(&mut self.hash.value, &mut self.expected);
        let expiry = expires_at.map_or(Expiry::Clear, Expiry::At);
        self.hash.set_with_expiry(field, value, expiry)
    }

    fn store(&mut self) {
        let Some(batch) = self.batch.take() else {
            return;
        };
        if self.expiries.is_empty() {
            return self.hash.value.set_run(Encoding::Listpack, &batch.run);
        }
        let (packed, mut end) = (Packed::new(&batch.run), COUNT_BYTES);
        self.expiries.resize(batch.len() / 2, None);
        let mut fields = Vec::from_iter(self.expiries.drain(..).map(|expires_at| {
            let start = end;
            end = packed.after(packed.after(start));
            (start..end, expires_at)
        }));
        fields.sort_by_key(|(_, expires_at)| (expires_at.is_none(), *expires_at));
        let mut run = Vec::with_capacity(batch.run.len() + fields.len() * (EXPIRY_BYTES + 2));
        run.extend_from_slice(EMPTY);
        count(&mut run, fields.len() * 3);
        for (pair, expires_at) in fields {
            run.extend_from_slice(packed.bytes(pair));
            triples::push_expiry(expires_at, &mut run);
        }
        self.hash.value.set_run(Encoding::ListpackEx, &run);
    }
}

impl Drop for HashBuilder<'_, '_> {
    fn drop(&mut self) {
        self.store();
    }
}

/// Adds many members to a set, faster than [`SetMut::add`] if it is empty.
pub struct SetBuilder<'b, 'a> {
    set: &'b mut SetMut<'a>,
    /// The leading members, in ascending order, while they are integers.
    numbers: Option<Vec<i64>>,
    /// Whether a batch is still to begin, once the set is neither an intset nor a table.
    may_batch: bool,
    batch: Option<Batch>,
    expected: usize,
}

impl<'b, 'a> SetBuilder<'b, 'a> {
    /// The set is complete once the builder is dropped.
    pub fn new(set: &'b mut SetMut<'a>) -> Self {
        let is_empty = set.0.encoding() == Encoding::Listpack && set.is_empty();
        SetBuilder {
            set,
            numbers: is_empty.then(Vec::new),
            may_batch: is_empty,
            batch: None,
            expected: 0,
        }
    }

    /// Announces the number of members.
    pub fn expecting(mut self, count: usize) -> Self {
        self.expected = count;
        self
    }

    /// Adds a member; true if it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        let limits = self.set.0.limits;
        if let Some(numbers) = &mut self.numbers {
            if let Some(number) = number_of(member)
                && numbers.len() < set::most_numbers(limits)
            {
                let found = match numbers.last() < Some(&number) {
                    true => Err(numbers.len()),
                    false => numbers.binary_search(&number),
                };
                return found.map_err(|at| numbers.insert(at, number)).is_err();
            }
            self.store();
        }
        if self.may_batch && self.set.0.encoding() == Encoding::Listpack {
            self.begin_batch();
        }
        if let Some(batch) = &mut self.batch {
            if member.len() <= limits.set_max_listpack_value
                && batch.len() < set::most_packed(limits)
                && batch.push_key(member, 1, 0)
            {
                return true;
            }
            self.store();
        }
        reserve(&mut self.set.0, &mut self.expected);
        self.set.add(member)
    }

    fn begin_batch(&mut self) {
        self.may_batch = false;
        let packed = self.set.0.packed();
        if packed.end() < BATCH_BYTES_MAX {
            let mut batch = Batch::of(packed.bytes(0..packed.end()), self.set.0.hasher);
            for (_, member) in packed.iter() {
                member.with_bytes(|member| batch.note(member));
            }
            self.batch = Some(batch);
        }
    }

    fn store(&mut self) {
        if let Some(numbers) = self.numbers.take()
            && let Some(width) = numbers.iter().copied().map(intset::width_of).max()
        {
            let run = intset::encode(numbers.into_iter(), width);
            self.set.0.set_run(Encoding::Intset, &run);
        } else if let Some(batch) = self.batch.take() {
            self.set.0.set_run(Encoding::Listpack, &batch.run);
        }
    }
}

impl Drop for SetBuilder<'_, '_> {
    fn drop(&mut self) {
        self.store();
    }
}

/// Adds many members to a sorted set in any order, faster than [`SortedSetMut::set`] if it is empty.
pub struct SortedSetBuilder<'b, 'a> {
    set: &'b mut SortedSetMut<'a>,
    batch: Option<Batch>,
    /// The score of each member of the batch, and the bytes of both there.
    pairs: Vec<(f64, Range<usize>)>,
    expected: usize,
}

impl<'b, 'a> SortedSetBuilder<'b, 'a> {
    /// The sorted set is complete once the builder is dropped.
    pub fn new(set: &'b mut SortedSetMut<'a>) -> Self {
        let (batch, pairs) = (Batch::replacing(&set.0), Vec::new());
        SortedSetBuilder {
            set,
            batch,
            pairs,
            expected: 0,
        }
    }

    /// Announces the number of members.
    pub fn expecting(mut self, count: usize) -> Self {
        self.expected = count;
        self
    }

    /// Sets a member's score; true if the member is new.
    ///
    /// # Panics
    /// If the score is NaN.
    pub fn set(&mut self, member: &[u8], score: f64) -> bool {
        if let Some(batch) = &mut self.batch {
            let (limits, start) = (self.set.0.limits, batch.run.len());
            if member.len() <= limits.zset_max_listpack_value
                && self.pairs.len() < sorted_set::most_packed(limits)
                && batch.push_key(member, 2, size_of::<f64>())
            {
                push_score(score, &mut batch.run);
                self.pairs.push((score, start..batch.run.len()));
                return true;
            }
            self.store();
        }
        reserve(&mut self.set.0, &mut self.expected);
        self.set.set(member, score).is_none()
    }

    fn store(&mut self) {
        let Some(batch) = self.batch.take() else {
            return;
        };
        let member = |pair: &Range<usize>| Packed::new(&batch.run).at(pair.start).0;
        let compare = |one: &(f64, Range<usize>), other: &(f64, Range<usize>)| {
            if one.0 != other.0 {
                return one.0.total_cmp(&other.0);
            }
            member(&one.1).with_bytes(|first| member(&other.1).with_bytes(|it| first.cmp(it)))
        };
        if self
            .pairs
            .is_sorted_by(|one, other| compare(one, other).is_le())
        {
            return self.set.0.set_run(Encoding::Listpack, &batch.run);
        }
        self.pairs.sort_unstable_by(compare);
        let mut run = Vec::with_capacity(batch.run.len());
        run.extend_from_slice(&batch.run[..COUNT_BYTES]);
        for (_, pair) in self.pairs.drain(..) {
            run.extend_from_slice(&batch.run[pair]);
        }
        self.set.0.set_run(Encoding::Listpack, &run);
    }
}

impl Drop for SortedSetBuilder<'_, '_> {
    fn drop(&mut self) {
        self.store();
    }
}

/// Appends many elements to a list, faster than [`ListMut::push`] of each if it is empty.
pub struct ListBuilder<'b, 'a> {
    list: &'b mut ListMut<'a>,
    /// The elements that are not stored yet.
    run: Vec<u8>,
    phase: Phase,
    limit: PartLimit,
}

/// What becomes of the run of a [`ListBuilder`].
#[derive(Clone, Copy, PartialEq)]
enum Phase {
    /// It replaces an empty list.
    Packed,
    /// It is appended to the parts of a list that was empty.
    Parts,
    /// It stays empty.
    Unbatched,
}

impl<'b, 'a> ListBuilder<'b, 'a> {
    /// The list is complete once the builder is dropped.
    pub fn new(list: &'b mut ListMut<'a>) -> Self {
        ListBuilder {
            run: run_of(EMPTY),
            phase: match is_empty(&list.0) {
                true => Phase::Packed,
                false => Phase::Unbatched,
            },
            limit: PartLimit::of(list.0.limits),
            list,
        }
    }

    /// Appends an element.
    #[inline]
    pub fn push(&mut self, element: &[u8]) {
        let fits = match self.phase {
            Phase::Packed => self.limit.keeps_packed(&self.run, element.len(), 1),
            Phase::Parts => self.run.len() + element.len() <= LIST_RUN_BYTES,
            Phase::Unbatched => false,
        };
        if !fits {
            return self.push_alone(element);
        }
        push_element(element, &mut self.run);
        count(&mut self.run, 1);
    }

    fn push_alone(&mut self, element: &[u8]) {
        self.store();
        self.list.push(End::Tail, &[element]);
        if self.phase == Phase::Packed {
            self.phase = Phase::Parts;
        }
    }

    fn store(&mut self) {
        let (value, run) = (&mut self.list.0, Packed::new(&self.run));
        match (self.phase, value.object_mut()) {
            (Phase::Packed, _) => value.set_run(Encoding::Listpack, &self.run),
            (Phase::Parts, Some(Object::List(parts))) => {
                parts.append(run, self.limit);
                value.save(|_| Edit::Pushed(End::Tail, run.len()));
            }
            (Phase::Parts, _) => unreachable!("a list that exceeds the limit has parts"),
            (Phase::Unbatched, _) => {}
        }
        self.run.clear();
        self.run.extend_from_slice(EMPTY);
    }
}

impl Drop for ListBuilder<'_, '_> {
    fn drop(&mut self) {
        self.store();
    }
}

#[cfg(test)]
mod tests {
    use base::{Db, Rng};

    use super::*;
    use crate::ShardState;
    use crate::values::limits::Limits;

    const DB: Db = Db::new(0);

    type Element = (Vec<u8>, f64, Option<Timestamp>);

    /// Each case has its own odds of strings, duplicates, long elements and expiries, so that all batches are reached.
    fn elements(rng: &mut Rng) -> Vec<Element> {
        let [strings, duplicates, long, expiring, descending] =
            [(); 5].map(|()| *rng.pick(&[0, 0, 10, 1000]));
        let len = match rng.per_mille(50) {
            true => 5000,
            false => *rng.pick(&[3, 30, 300]),
        };
        let stride = 1 << rng.below(40);
        let element = |at: i64| {
            let mut number = if rng.per_mille(descending) { -at } else { at };
            if rng.per_mille(duplicates) {
                number = rng.below(50).cast_signed();
            }
            let mut text = ((number - 9) * stride).to_string().into_bytes();
            if rng.per_mille(strings) {
                text.push(b's');
            }
            if rng.per_mille(long) {
                text.resize(text.len() + rng.index(900), b'x');
            }
            let score = *rng.pick(&[0.0, -0.0, 1.5, at as f64, f64::NEG_INFINITY]);
            let expires_at = Timestamp::from_millis(rng.below(40) * 1000);
            (text, score, rng.per_mille(expiring).then_some(expires_at))
        };
        (0..len).map(element).collect()
    }

    /// Builds one key of each type. Returns the results of the calls, and the stored form of each key.
    fn build(
        limits: Limits,
        elements: &[Element],
        batches: bool,
    ) -> impl PartialEq + std::fmt::Debug {
        let (mut state, mut results) = (ShardState::new(7), Vec::new());
        state.set_limits(limits);
        let each = || elements.iter();
        let built: [Result<(), ()>; 4] = [
            state.put_hash(DB, b"hash", None, |hash| {
                if batches {
                    let mut hash = HashBuilder::new(hash).expecting(elements.len());
                    results.extend(each().map(|(it, _, at)| hash.set(it, &it[1..], *at)));
                } else {
                    results.extend(each().map(|(it, _, at)| {
                        hash.set_with_expiry(it, &it[1..], at.map_or(Expiry::Clear, Expiry::At))
                    }));
                }
                Ok(())
            }),
            state.put_members(DB, b"set", None, |set| {
                if batches {
                    let mut set = SetBuilder::new(set).expecting(elements.len());
                    results.extend(each().map(|it| set.add(&it.0)));
                } else {
                    results.extend(each().map(|it| set.add(&it.0)));
                }
                Ok(())
            }),
            state.put_sorted_set(DB, b"zset", None, |set| {
                if batches {
                    let mut set = SortedSetBuilder::new(set).expecting(elements.len());
                    results.extend(each().map(|it| set.set(&it.0, it.1)));
                } else {
                    results.extend(each().map(|it| set.set(&it.0, it.1).is_none()));
                }
                Ok(())
            }),
            state.put_list(DB, b"list", None, |list| {
                if batches {
                    let mut list = ListBuilder::new(list);
                    each().for_each(|it| list.push(&it.0));
                } else {
                    each().for_each(|it| list.push(End::Tail, &[&it.0]));
                }
                Ok(())
            }),
        ];
        let stored = ["hash", "set", "zset", "list"].map(|key| {
            let entry = state.entry(DB, key.as_bytes())?;
            // The capacity of a table depends on its history.
            let is_table = entry.run().is_none() && key != "list";
            let sizes = (
                entry.data_bytes(),
                (!is_table).then(|| entry.memory_bytes()),
            );
            let mut stored = entry.run().map_or_else(Vec::new, <[u8]>::to_vec);
            if let Some(object) = entry.object().filter(|it| it.has_parts()) {
                object.check(state.hasher);
                assert_eq!(object.write_piece((0, 0), usize::MAX, &mut stored), None);
            }
            Some((entry.encoding(), sizes, stored, entry.content_hash()))
        });
        (built, results, stored)
    }

    #[test]
    fn builders_store_what_the_ordinary_methods_do() {
        for seed in 0..400 {
            let rng = &mut Rng::new(seed);
            let mut limits = Limits::default();
            for name in [
                "hash-max-listpack-entries",
                "hash-max-listpack-value",
                "set-max-intset-entries",
                "set-max-listpack-entries",
                "set-max-listpack-value",
                "zset-max-listpack-entries",
                "zset-max-listpack-value",
                "list-max-listpack-size",
            ] {
                if rng.per_mille(500) {
                    assert!(limits.set(name, *rng.pick(&[0, 3, 29, 1000, 1000])));
                }
            }
            let elements = elements(rng);
            let [batched, plain] = [true, false].map(|it| build(limits, &elements, it));
            assert_eq!(batched, plain, "seed {seed}");
        }
    }
}
