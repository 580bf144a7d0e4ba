//! A value as a sequence of pieces, at offsets that mean the same on every replica.

use crate::tables::entry::Entry;
use crate::tables::hasher::Hasher;
use crate::tables::places::Placed;
use crate::tier::RunWriter;
use crate::types::object::Object;

/// Where the next piece of a value starts.
pub(super) type Offset = (u64, u64);

fn index(number: u64) -> Option<usize> {
    number.try_into().ok()
}

/// Appends the value from `from` on until `out` has `until` bytes. Returns where it goes on, unless it has ended. It must not have
/// spilled whole.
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
    // The places in a table differ between replicas, but the order of the hashes does not.
    if let Object::Members(members) = object {
        let (spot, _) = members.table().range(hasher, from.0, u64::MAX).next()?;
        let next = object.write_piece(spot.place(), until, out)?;
        let (_, member) = members.iter_from(next).next()?;
        return Some((hasher.hash(member.key()), 0));
    }
    let next = object.write_piece_as(runs, (index(from.0)?, index(from.1)?), until, out)?;
    Some((next.0 as u64, next.1 as u64))
}

/// The same for a run of bytes.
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

/// Adds the next piece to a value; `None` if it is malformed. A run of bytes is collected as a string.
pub(super) fn read_piece(value: &mut Object, hasher: Hasher, piece: &[u8]) -> Option<()> {
    match value {
        Object::String(run) => run.extend_from_slice(piece),
        parts => parts.read_piece(hasher, piece).ok()?,
    }
    Some(())
}
