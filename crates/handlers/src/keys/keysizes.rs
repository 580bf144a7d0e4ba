//! `INFO keysizes`: histograms of the lengths of values, by database and type.
//!
//! They are computed on demand by visiting every key, like KEYS, so that writes need not maintain them.

use command_spec::split::histograms::{BINS, Histograms, render};
use command_spec::split::{Gather, Split};
use command_spec::{Command, Flags, Handler, ReadContext, Reply, Spec};
use keyspace::{Keyspace, Kind};

/// The read that answers `INFO keysizes`. This section of INFO needs the keys, so the client's session runs it on every shard.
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
            let kind = match entry.kind() {
                Kind::String => 0,
                Kind::List => 1,
                Kind::Set => 2,
                Kind::SortedSet => 3,
                Kind::Hash => 4,
                Kind::Stream | Kind::Extension => return,
            };
            let bin = usize::from(keyspace.length_bits(entry));
            histograms.entry((db.number(), kind)).or_insert([0; BINS])[bin.min(BINS - 1)] += 1;
        });
    }
    render(&histograms)
}
