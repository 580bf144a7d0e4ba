//! `INFO keysizes`: histograms of the lengths of values, by database and type.
//!
//! They are computed on demand by visiting every key, like KEYS, so that writes need not maintain them.

use command::split::histograms::{BINS, Histograms, render};
use command::split::{Gather, Split};
use command::{Command, Flags, Handler, ReadContext, Reply, Spec};
use keyspace::{Keyspace, View};

/// Clients call it as a section of INFO, which the session has.
pub static KEYSIZES: Command = Spec {
    name: "info keysizes",
    arity: 2,
    flags: Flags::READONLY,
    split: Split::Everywhere(Gather::KeySizes),
    ..Spec::EMPTY
}
.command(
    380,
    Handler::Read(|state, args, context| count(state, args, context)),
);

fn count<'k>(keyspace: &'k Keyspace, _: &[&[u8]], context: ReadContext) -> Reply<'k> {
    let mut histograms = Histograms::new();
    for db in keyspace.dbs().filter(|db| keyspace.len(*db) > 0) {
        keyspace.for_each(db, context.now, &mut |entry| {
            let (kind, length) = match keyspace.view(entry) {
                View::String(bytes) => (0, bytes.len()),
                View::List(list) => (1, list.len()),
                View::Set(set) => (2, set.len()),
                View::SortedSet(set) => (3, set.len()),
                View::Hash(hash) => (4, hash.len()),
                View::Stream(_) | View::Extension(_) => return,
            };
            let bin = length.checked_ilog2().map_or(0, |power| power as usize + 1);
            histograms.entry((db.number(), kind)).or_insert([0; BINS])[bin.min(BINS - 1)] += 1;
        });
    }
    render(&histograms)
}
