//! Import batches (writes of another server, which `PICCOLO IMPORT` applies) in which data flows between shards, as by `RENAME` or `LMOVE`
//! (format 3). See ADR 30.
//!
//! The coordinator *speculates* such a batch: it runs the batch on copies of its keys, which yields single-shard commands. It then commits
//! those as one transaction. No shard may refuse its part at the commit, so each shard checks when it votes that the import admits the
//! batch: for example, that it comes from the current importer, and in sequence.

use base::{Db, Format, SlotMap, Timestamp, varint};
use command_spec::argument::is;
use command_spec::routing::only_owner;
use command_spec::spec::runs_script;
use command_spec::{
    Command, Flags, Handler, KeyFlags, Reply, Role, Spec, WriteContext, codec, flushes,
};
use handlers::sort::has_patterns;
use keyspace::ShardState;

use crate::internal::import::{
    FIRST_COMMAND, IMPORT, Kind, MERGE, SPLITS, admit, as_of_batch, commands, decode, import,
    key_groups, known, older_keys, replica_time,
};

/// The time at which an import batch is speculated. It is so early that no key has expired, because a Redis replica never expires keys
/// itself.
pub const TIME: Timestamp = Timestamp::from_millis(1);

/// The vote of a shard that has already applied the batch.
pub const APPLIED: Reply<'static> = Reply::refusal("ERR the batch was applied before");

/// The reply to a batch that is too large for one transaction. It does not show whether an earlier attempt was applied.
pub const SPLIT: Reply<'static> =
    Reply::refusal("SPLIT the batch moves too much data between shards");

/// Takes a batch, and returns its keys that predate the import, each prefixed with its database as one byte.
pub static OLDER: Command = Spec {
    name: "import-older",
    arity: -9,
    flags: Flags::READONLY,
    ..Spec::EMPTY
}
.command(
    372,
    Handler::Read(|state, args, _| {
        let (import, mut words, mut keys) = (as_of_batch(state, args), Vec::new(), Vec::new());
        for encoded in commands(args) {
            let call = decode(encoded, &mut words)
                .and_then(|db| Some((db, known(&words, state.format())?)));
            let older = call.map(|(db, it)| older_keys(state, &import, it, &words, db));
            for (position, db, _) in older.into_iter().flatten() {
                keys.push(Reply::Bulk(
                    [&[db.number()], words[position]].concat().into(),
                ));
            }
        }
        Reply::Array(keys)
    }),
);

/// As [`IMPORT`], in a transaction that locks the whole shard. The batch may hold the internal commands that speculation stages.
pub static APPLY: Command = Spec {
    name: "import-apply",
    arity: -9,
    flags: Flags::WRITE.with(Flags::DENYOOM),
    ..IMPORT.spec
}
.command(373, flushes!(import, Kind::Staged));

/// Whether the batch moves data between shards, and so cannot be applied shard by shard.
pub fn has_flows(args: &[&[u8]], slots: &SlotMap, format: Format) -> bool {
    let (mut words, mut has_flows) = (Vec::new(), false);
    for encoded in commands(args) {
        let command = decode(encoded, &mut words).and_then(|_| known(&words, format));
        // FLUSHSLOTS must keep its position in the batch. It comes only from a Redis Cluster, whose commands each use one slot.
        if words.first().is_some_and(|name| is(name, "flushslots")) {
            return false;
        }
        has_flows |= command.is_some_and(|it| {
            let has_keys = it.spec.key_positions(&words).nth(1).is_some();
            let spans =
                || key_groups(it).is_none() && only_owner(&it.spec, &words, slots).is_none();
            has_keys && (has_patterns(&it.spec, &words) || spans())
        });
    }
    has_flows
}

/// Splits a batch into the commands that affect keys, in their log encoding, and the import call without them.
pub fn divide<'a>(args: &[&'a [u8]], format: Format) -> (Vec<u8>, Vec<&'a [u8]>) {
    let (mut on_keys, mut rest, mut words) =
        (Vec::new(), args[..FIRST_COMMAND].to_vec(), Vec::new());
    for &encoded in commands(args) {
        let call = decode(encoded, &mut words).and_then(|db| Some((db, known(&words, format)?)));
        let affects_keys = |(_, it): &(Db, &'static Command)| {
            it.spec.key_positions(&words).next().is_some()
                || runs_script(&it.spec)
                || matches!(it.spec.role, Role::FlushDb | Role::FlushAll | Role::SwapDb)
        };
        match call.filter(affects_keys) {
            Some((db, command)) => codec::encode(&mut on_keys, command.id, db, &words[1..]),
            None => rest.push(encoded),
        }
    }
    (on_keys, rest)
}

/// The writes that speculation has staged on a shard, as the commands of a batch.
pub fn writes_of(mut ops: &[u8]) -> Vec<Vec<u8>> {
    let (mut writes, mut words) = (Vec::new(), Vec::new());
    while let Some((command, db)) = super::decode(&mut ops, &mut words) {
        writes.extend(command.handler.is_write().then(|| encode(db, &words)));
    }
    writes
}

/// Encodes a `REFUSE` command for a call that has failed in speculation. In a batch, that command only adds to the import's count of the
/// writes that were left out.
pub fn refusal(words: &[&[u8]], why: &str) -> Vec<u8> {
    let (reason, key) = crate::internal::import::refusal(words, why, Format::LATEST);
    encode(Db::default(), &[b"refuse", reason.as_bytes(), key])
}

/// Encodes an `EXISTS` for each key that a speculated call has only read. These commands change nothing, but let the import detect that
/// another client has written such a key.
pub fn uses<'w>(
    command: &'static Command,
    db: Db,
    words: &'w [&'w [u8]],
) -> impl Iterator<Item = Vec<u8>> {
    let read = (command.spec.keys_of(words)).filter(|(_, flags)| flags.contains(KeyFlags::RO));
    read.map(move |(position, _)| encode(db, &[b"exists", words[position]]))
}

fn encode(db: Db, words: &[&[u8]]) -> Vec<u8> {
    let mut out = vec![db.number()];
    (words.iter()).for_each(|word| varint::put_bytes(&mut out, word));
    out
}

/// Whether the batch has the option `MERGE`: the source server has none of the keys that this cluster had before the import.
pub fn merges(args: &[&[u8]]) -> bool {
    args.get(7).is_some_and(|options| options.contains(&MERGE))
}

/// The number of commands in the batch, if its importer handles [`SPLIT`].
pub fn splittable(args: &[&[u8]]) -> Option<usize> {
    args.get(7)?.contains(&SPLITS).then(|| commands(args).len())
}

/// A shard's vote on the batch among the commands of a transaction, if there is one.
pub(crate) fn vote(state: &ShardState, mut ops: &[u8]) -> Result<(), Reply<'static>> {
    let mut args = Vec::new();
    while let Some((command, _)) = super::decode(&mut ops, &mut args) {
        if command.id == APPLY.id {
            admit(state, &args, Kind::Staged)?.ok_or(APPLIED)?;
        }
    }
    Ok(())
}

/// If a write is speculated for an import, returns the command and context with which the import will run it at the commit. `now`
/// approximates the time of that commit. Any other call is returned unchanged.
pub(crate) fn as_on_replica<'m>(
    state: &ShardState,
    (command, args): (&'static Command, &[&[u8]]),
    context: WriteContext<'m>,
    now: Timestamp,
) -> (&'static Command, WriteContext<'m>) {
    if context.stamp != TIME || !command.handler.is_write() {
        return (command, context);
    }
    let keys = Vec::from_iter(command.spec.key_positions(args).map(|key| args[key]));
    let stamp = replica_time(state, (command, args), (context.db, &keys), now);
    (
        handlers::streams::replay::replayed(command),
        WriteContext { stamp, ..context },
    )
}
