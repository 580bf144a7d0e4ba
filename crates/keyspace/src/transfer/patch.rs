//! The difference between two states of a large value. A slot move first copies values while writes continue, and then locks the slots.
//! If a large value has changed in between, the move sends this patch instead of the whole value.
//!
//! A patch is a function of the two states. Numbers are varints, and byte strings are length-prefixed.
//!
//! | value | the patch is a list of |
//! | --- | --- |
//! | a hash or set | a changed element's key; then an empty string if it is gone, or else its expiry and value |
//! | a sorted set | a changed member; then an empty string if it is gone, or else its score, little-endian |
//! | any other | each unit of the new value in order: its bytes, or an empty string and the offset of an equal unit in the old value |
//!
//! A *unit* is 1 KiB of a string, or the smallest piece of any other value, such as one node of a list. If both states refer to the
//! same part on disk, neither the source nor the target shard reads it.

use std::cmp::Ordering;

use base::{Timestamp, varint};

use super::pieces::{Offset, read_piece, write_piece};
use crate::disk::{RunWriter, Segments, read_together};
use crate::entry::{Entry, Item};
use crate::tables::buckets::Bucket;
use crate::tables::deadlines::FIELD_EXPIRY_MAX;
use crate::tables::hasher::Hasher;
use crate::values::member::Member;
use crate::values::object::Object;
use crate::values::scored::Scored;

/// The size of a string's units.
const BLOCK_BYTES: usize = 1024;
/// Units of this total size are read from the disk together.
const STEP_BYTES: usize = 1 << 20;

/// Computes the patch from `old` to `new`. `None` if the type or encoding has changed, or the patch would exceed `limit_bytes` or half of
/// the value. Neither value may be a stub, which only refers to a value on disk. Blocks to read the parts of a list or stream that are on
/// disk.
pub(super) fn diff(
    old: Entry<'_>,
    new: Entry<'_>,
    hasher: Hasher,
    limit_bytes: usize,
) -> Option<Vec<u8>> {
    if (old.kind(), old.encoding()) != (new.kind(), new.encoding()) {
        return None;
    }
    let limit_bytes = limit_bytes.min(new.data_bytes() / 2);
    match (old.object(), new.object()) {
        (Some(Object::Members(old)), Some(Object::Members(new))) => {
            let is_same = |one: &Member, other: &Member| {
                (one.key(), one.value(), one.expires_at())
                    == (other.key(), other.value(), other.expires_at())
            };
            let put = |member: &Member, out: &mut Vec<u8>| {
                varint::put(out, member.expires_at().map_or(0, Timestamp::millis));
                out.extend_from_slice(member.value());
            };
            diff_elements([old.iter(), new.iter()], hasher, is_same, put, limit_bytes)
        }
        (Some(Object::SortedSet(old)), Some(Object::SortedSet(new))) => {
            let put = |it: &Scored, out: &mut Vec<u8>| out.extend(it.score().to_le_bytes());
            let tables = [old, new].map(|it| it.table().iter());
            diff_elements(tables, hasher, Scored::is_same, put, limit_bytes)
        }
        _ => diff_units(old, new, hasher, limit_bytes),
    }
}

/// Computes the patch of a hash, set or sorted set by merging its old and new table, which both iterate in (hash, key) order.
fn diff_elements<'t, T: Bucket + 't>(
    tables: [impl Iterator<Item = &'t T>; 2],
    hasher: Hasher,
    is_same: impl Fn(&T, &T) -> bool,
    put: impl Fn(&T, &mut Vec<u8>),
    limit_bytes: usize,
) -> Option<Vec<u8>> {
    let [mut old, mut new] = tables.map(Iterator::peekable);
    let place = |element: &'t T| (hasher.hash(element.key()), element.key());
    let (mut patch, mut value) = (Vec::new(), Vec::new());
    while patch.len() <= limit_bytes {
        let order = match (old.peek(), new.peek()) {
            (None, None) => return Some(patch),
            (Some(before), Some(after)) if is_same(before, after) => {
                old.next();
                new.next();
                continue;
            }
            (Some(before), Some(after)) => place(before).cmp(&place(after)),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
        };
        let before = old.next_if(|_| order.is_le());
        let after = new.next_if(|_| order.is_ge());
        value.clear();
        if let Some(after) = after {
            put(after, &mut value);
        }
        varint::put_bytes(&mut patch, after.or(before)?.key());
        varint::put_bytes(&mut patch, &value);
    }
    None
}

fn diff_units(
    old: Entry<'_>,
    new: Entry<'_>,
    hasher: Hasher,
    limit_bytes: usize,
) -> Option<Vec<u8>> {
    // If some parts are on disk, match parts by their hashes, which stubs store, to avoid reading them. Otherwise use their bytes.
    let is_cold = old.has_cold_parts() || new.has_cold_parts();
    let hash_at = |entry, offset, unit: &mut Vec<u8>| {
        let mut runs = if is_cold {
            RunWriter::hashes()
        } else {
            RunWriter::plain()
        };
        let next = unit_at(entry, &mut runs, hasher, offset, unit);
        (hasher.hash(unit), unit.len() + runs.omitted_bytes, next)
    };
    let (mut unit, mut other, mut named) = (Vec::new(), Vec::new(), Segments::new());
    let (mut offsets, mut next) = (Vec::new(), Some((0, 0)));
    while let Some(offset) = next {
        let hash;
        (hash, _, next) = hash_at(old, offset, &mut unit);
        offsets.push((hash, offset));
    }
    offsets.sort_unstable();
    let mut step = |mut next: Option<Offset>| {
        let (mut patch, mut total) = (Vec::new(), 0);
        while let Some(offset) = next.filter(|_| total < STEP_BYTES) {
            let (hash, bytes, after) = hash_at(new, offset, &mut unit);
            (total, next) = (total + bytes, after);
            let last = offsets[..offsets.partition_point(|it| it.0 <= hash)].last();
            let mut is_equal = |known, mut runs: RunWriter<'_>| {
                unit_at(old, &mut runs, hasher, known, &mut other);
                unit_at(new, &mut runs, hasher, offset, &mut unit);
                other == unit
            };
            if let Some(&(_, known)) = last.filter(|it| it.0 == hash)
                && (is_equal(known, RunWriter::stubs(&mut named))
                    || is_equal(known, RunWriter::plain()))
            {
                for number in [0, known.0, known.1] {
                    varint::put(&mut patch, number);
                }
            } else if bytes > 0 {
                unit_at(new, &mut RunWriter::plain(), hasher, offset, &mut unit);
                varint::put_bytes(&mut patch, &unit);
            }
        }
        (patch, next)
    };
    let (mut patch, mut next) = (Vec::new(), Some((0, 0)));
    while next.is_some() && patch.len() <= limit_bytes {
        let more;
        (more, next) = read_together(|| step(next));
        patch.extend(more);
    }
    (patch.len() <= limit_bytes).then_some(patch)
}

/// Replaces `unit` with the one at that offset, and returns the offset of the next.
fn unit_at(
    entry: Entry<'_>,
    runs: &mut RunWriter<'_>,
    hasher: Hasher,
    offset: Offset,
    unit: &mut Vec<u8>,
) -> Option<Offset> {
    unit.clear();
    let until = entry.run().map_or(0, |_| BLOCK_BYTES);
    write_piece(entry, runs, hasher, offset, until, unit)
}

/// Applies a patch and returns the new value, with contiguous bytes as `Object::String`. `None` if the patch is malformed.
pub(super) fn apply(mut old: Item, mut patch: &[u8], hasher: Hasher) -> Option<Object> {
    let patch = &mut patch;
    old.thaw().then_some(())?;
    if let Some(value @ (Object::Members(_) | Object::SortedSet(_))) = old.object_mut() {
        while !patch.is_empty() {
            let key = varint::take_bytes(patch).ok()?;
            change_element(value, key, varint::take_bytes(patch).ok()?, hasher)?;
        }
        return Some(std::mem::replace(value, Object::String(Vec::new())));
    }
    let (old, mut known, mut named) = (old.occupied(), Vec::new(), Segments::new());
    let mut new = match old.run() {
        Some(run) => Object::String(Vec::with_capacity(run.len())),
        None => Object::with_parts(old.kind(), old.encoding())?,
    };
    while !patch.is_empty() {
        let mut unit = varint::take_bytes(patch).ok()?;
        if unit.is_empty() {
            let offset = (varint::take(patch).ok()?, varint::take(patch).ok()?);
            unit_at(
                old,
                &mut RunWriter::stubs(&mut named),
                hasher,
                offset,
                &mut known,
            );
            if new.has_parts() {
                new.read_stored_piece(hasher, &known, &mut |id| named.get(&id).cloned())
                    .ok()?;
                continue;
            }
            unit = &known;
        }
        read_piece(&mut new, hasher, unit)?;
    }
    Some(new)
}

fn change_element(table: &mut Object, key: &[u8], mut value: &[u8], hasher: Hasher) -> Option<()> {
    match table {
        Object::Members(members) if value.is_empty() => drop(members.remove(hasher, key)),
        Object::Members(members) => {
            let millis = varint::take(&mut value).ok()?;
            let expires_at = (millis > 0).then(|| Timestamp::from_millis(millis));
            if expires_at.is_some_and(|at| at > FIELD_EXPIRY_MAX || !members.has_expiries()) {
                return None;
            }
            members.set(hasher, key, value, |_| expires_at);
        }
        Object::SortedSet(ranking) => {
            // Remove first, because `set` would not replace 0 with -0.
            ranking.remove(hasher, key);
            if !value.is_empty() {
                let score = Some(f64::from_le_bytes(value.try_into().ok()?));
                ranking.set(hasher, key, score.filter(|it| !it.is_nan())?);
            }
        }
        _ => return None,
    }
    Some(())
}
