//! Splits a value into a sequence of encoded pieces, so that a slot move can send it in several steps. The offsets of the pieces mean the
//! same on every replica.

use crate::disk::RunWriter;
use crate::entry::Entry;
use crate::keyspace::Keyspace;
use crate::tables::buckets::Bucket;
use crate::tables::hasher::Hasher;
use crate::values::object::Object;

/// Where the next piece of a value starts.
pub(super) type Offset = (u64, u64);

fn index(number: u64) -> Option<usize> {
    number.try_into().ok()
}

/// Appends the value starting at `from` until `out` has `until` bytes. Returns the next offset, or `None` at the end. The value must not
/// be a stub, which only refers to a value on disk.
pub(super) fn write_piece(
    entry: Entry<'_>,
    runs: &mut RunWriter<'_>,
    hasher: Hasher,
    from: Offset,
    until: usize,
    out: &mut Vec<u8>,
) -> Option<Offset> {
    if let Some(run) = entry.run() {
        return write_run(run, from, until, out);
    }
    let object = entry.object().expect("a value is a run or has parts");
    // For a hash or set, the offset is the hash of the next element, not its bucket: bucket positions differ between replicas, but the
    // hash order does not.
    if let Object::Members(members) = object {
        let (spot, _) = members.table().range(hasher, from.0, u64::MAX).next()?;
        let next = object.write_piece(spot.place(), until, out)?;
        let (_, member) = members.iter_from(next).next()?;
        return Some((hasher.hash(member.key()), 0));
    }
    let next = object.write_piece_as(runs, (index(from.0)?, index(from.1)?), until, out)?;
    Some((next.0 as u64, next.1 as u64))
}

/// Like [`write_piece`], for contiguous bytes.
pub(super) fn write_run(
    run: &[u8],
    from: Offset,
    until: usize,
    out: &mut Vec<u8>,
) -> Option<Offset> {
    let rest = run.get(index(from.0)?..)?;
    let length = rest.len().min(until - out.len());
    out.extend_from_slice(&rest[..length]);
    (length < rest.len()).then_some((from.0 + length as u64, 0))
}

/// Adds the next piece to a value; `None` if it is malformed. Contiguous bytes are collected as a string.
pub(super) fn read_piece(value: &mut Object, hasher: Hasher, piece: &[u8]) -> Option<()> {
    match value {
        Object::String(run) => run.extend_from_slice(piece),
        parts => parts.read_piece(hasher, piece).ok()?,
    }
    Some(())
}

/// The phase of a move that a pass over the keys belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Copies all keys while writes continue.
    Early,
    /// Copies all keys while the slots are locked, in a move without an early pass.
    Whole,
    /// Copies, while the slots are locked, the keys that have changed since the early pass began. Holds the value that
    /// [`Keyspace::changes`] had then.
    Since(u64),
}

/// A number that identifies a key in its current state: its version, and 32 bits derived from its name and size. It differs for other
/// keys of the slot, and after any change to this key.
pub(super) fn identity(keyspace: &Keyspace, entry: Entry<'_>) -> u64 {
    let check = keyspace.hasher.hash(entry.key()) ^ entry.data_bytes() as u64;
    u64::from(entry.version()) << 32 | check & u64::from(u32::MAX)
}
