//! Internal commands that purge removed vectors when an administrator erases deleted data (see `docs/persistence.md`). A removed vector
//! stays in its set's graph until a *sweep*, a pass over the graph, unlinks it. Without these commands, a sweep starts only once a tenth of
//! the set's vectors are removed.

use std::any::Any;

use command_spec::argument::{Outcome, owned};
use command_spec::{
    Command, Cost, Flags, Handler, KeyFlags, KeySpec, Loads, ReadContext, Reply, Spec,
    WriteContext, writes,
};
use extension_types::vector_set::{TYPE, VectorSet};
use keyspace::{Entry, Keyspace, ShardState};

use super::set_at;

/// The number of keys that one call of [`UNSWEPT`] visits.
const VISITS: usize = 1024;
/// One call of [`SWEEP`] computes about this many distances, divided by the size of a vector in KiB.
const DISTANCES: usize = 1 << 17;

/// Scans the keys for vector sets that may still hold removed vectors. Takes an 8-byte cursor, which is 0 to start. Returns the next
/// cursor, which is 0 at the end, followed by the keys found.
pub static UNSWEPT: Command = Spec {
    name: "unswept",
    arity: 2,
    flags: Flags::READONLY.with(Flags::FAST),
    loads: Loads::Nothing,
    ..Spec::EMPTY
}
.command(950, Handler::Read(unswept));

/// Continues the sweep of a vector set, or begins one. Returns null if no removed vector is left. Otherwise returns 1 if this call finished
/// a sweep, and 0 if the sweep is still in progress.
pub static SWEEP: Command = Spec {
    name: "vsweep",
    arity: 2,
    flags: Flags::WRITE,
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
    cost: Cost::Of(command_spec::estimates!(sweep_cost)),
    ..Spec::EMPTY
}
.command(951, writes!(sweep));

fn unswept(state: &ShardState, args: &[&[u8]], context: ReadContext) -> Reply<'static> {
    let cursor = args[1].try_into().map_or(u64::MAX, u64::from_le_bytes);
    let mut found = vec![Reply::Null];
    let next = state.scan(context.db, cursor, VISITS, context.now, &mut |entry| {
        if may_have_removed(entry) {
            found.push(owned(entry.key()));
        }
    });
    found[0] = owned(next.to_le_bytes());
    Reply::Array(found)
}

/// Whether an entry is a vector set that may hold removed vectors. A set that is on disk is assumed to hold some, to avoid loading it.
fn may_have_removed(entry: Entry<'_>) -> bool {
    let hot = || (entry.extension()? as &dyn Any).downcast_ref::<VectorSet>();
    entry.value_type().is_some_and(|it| it.id == TYPE.id)
        && (entry.extent().is_some() || hot().is_some_and(|it| it.linked().removed() > 0))
}

fn sweep_cost(_: &[&[u8]], _: &Keyspace, _: base::Db) -> usize {
    DISTANCES * 128
}

fn sweep(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let set = set_at(keyspace, args, context.for_read()).unwrap_or(None);
    if set.is_none_or(|it| it.linked().removed() == 0) {
        return Ok(Reply::Null);
    }
    let reply = keyspace.change_value(context.db, args[1], |set: &mut VectorSet| {
        let has_ended = set.sweep(DISTANCES / set.shape().row_bytes().div_ceil(1024));
        (set.linked().removed() > 0).then_some(Reply::Integer(has_ended.into()))
    })?;
    Ok(reply.flatten().unwrap_or(Reply::Null))
}
