//! ARINFO.
//!
//! Redis divides an array into slices of consecutive indexes, and reports their capacities. Piccolo has no such slices. It computes the
//! same fields from the indexes in use, so that replicas agree on them. They show the spread of the indexes, not the memory that the array
//! takes.

use base::Db;
use command_spec::argument::{NO_SUCH_KEY, Outcome, SYNTAX, is};
use command_spec::{ReadContext, Reply};
use extension_types::array::{Array, INDEX_MAX, SLICE};
use keyspace::{Keyspace, ShardState};

use super::indexes::{SEEK, array, index_reply, peek};

/// The number of indexes in a block of slices.
const BLOCK: u64 = 2048 * SLICE;
/// A slice with more elements than this is dense.
const SPARSE_MAX: u64 = 10;
/// The estimated time of measuring one slice, in units of one byte read.
const SLICE_EFFORT: usize = 1024;
/// An upper bound on the memory of an ARINFO reply, as a number of reply elements.
pub(super) const REPLY_ELEMENTS: usize = 32;

/// The totals for all slices of one kind, dense or sparse.
#[derive(Default)]
struct Slices {
    count: u64,
    capacity: u64,
    elements: u64,
}

/// The first index in use of each aligned range of `len` indexes that has one. `len` is a power of two.
fn firsts(array: &Array, len: u64) -> impl Iterator<Item = u64> {
    let first_from = |index| Some(array.scan(index, INDEX_MAX).next()?.0);
    std::iter::successors(first_from(0), move |first| {
        first_from((first | (len - 1)).checked_add(1)?)
    })
}

/// Returns the totals of the dense slices and of the sparse slices.
fn survey(array: &Array) -> (Slices, Slices) {
    let (mut dense, mut sparse) = (Slices::default(), Slices::default());
    for first in firsts(array, SLICE) {
        let end = first | (SLICE - 1);
        let elements = array.measure(first..=end).count as u64;
        let (slices, capacity) = if elements <= SPARSE_MAX {
            (
                &mut sparse,
                elements.next_power_of_two().clamp(4, SPARSE_MAX),
            )
        } else {
            let last = array.scan(end, first).next().map_or(first, |it| it.0);
            (&mut dense, (last - first + 1).next_power_of_two())
        };
        slices.count += 1;
        slices.capacity += capacity;
        slices.elements += elements;
    }
    (dense, sparse)
}

pub(super) fn arinfo<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    let is_full = match args[2..] {
        [] => false,
        [option] if is(option, "full") => true,
        _ => return Err(SYNTAX),
    };
    let array = array(keyspace, args, context)?;
    context.meter.add(6 * array.slices(), SEEK);
    let (directory, blocks) = match array.end() {
        0 => return Err(NO_SUCH_KEY),
        end @ ..=BLOCK => (end.div_ceil(SLICE), 0),
        _ => {
            let blocks = firsts(array, BLOCK).count() as u64;
            (blocks.max(4), blocks)
        }
    };
    let cursor = if array.cursor > INDEX_MAX {
        0
    } else {
        array.cursor
    };
    let mut fields = vec![
        ("count", array.size().count.into()),
        ("len", index_reply(array.end())),
        ("next-insert-index", index_reply(cursor)),
        ("slices", array.slices().into()),
        ("directory-size", index_reply(directory.next_power_of_two())),
        ("super-dir-entries", index_reply(blocks)),
        ("slice-size", index_reply(SLICE)),
    ];
    if is_full {
        let (dense, sparse) = survey(array);
        let ratio = |sum: u64, count: u64| Reply::Double(sum as f64 / count.max(1) as f64);
        fields.extend([
            ("dense-slices", index_reply(dense.count)),
            ("sparse-slices", index_reply(sparse.count)),
            ("avg-dense-size", ratio(dense.capacity, dense.count)),
            ("avg-dense-fill", ratio(dense.elements, dense.capacity)),
            ("avg-sparse-size", ratio(sparse.capacity, sparse.count)),
        ]);
    }
    let fields = fields
        .into_iter()
        .map(|(name, value)| (Reply::bulk(name.as_bytes()), value));
    Ok(Reply::Map(fields.collect()))
}

pub(super) fn reach(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let array = peek(state, args, db);
    let len = if args.len() > 2 { SLICE } else { BLOCK };
    array.slices().min((array.end() / len) as usize) * SLICE_EFFORT
}
