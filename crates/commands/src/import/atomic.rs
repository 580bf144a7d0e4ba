//! Batches in which data flows between shards, as by `RENAME` or `LMOVE` (format 3). See ADR 30.
//!
//! The coordinator speculates such a batch, which turns it into commands of single shards, and commits those as one transaction. No shard may
//! refuse its part then, so [`ADMIT`] makes the checks beforehand.

use base::{Db, SlotMap, Timestamp, varint};

use super::{FIRST_COMMAND, IMPORT, Kind, admit, commands, decode, import, key_groups, known};
use crate::spec::{Flags, Role, Spec};
use crate::split::only_owner;
use crate::{Command, CommandId, Handler, Reply, cross, log};

/// The time of the speculation: as on a replica, no key has expired.
pub const TIME: Timestamp = Timestamp::from_millis(1);

/// Takes a shard's part of a batch, and returns `OK` or its refusal.
pub static ADMIT: Command = Command {
    id: CommandId(372),
    spec: Spec {
        name: "import-admit",
        arity: -9,
        flags: Flags::READONLY,
        ..Spec::EMPTY
    },
    handler: Handler::Read(|state, args, _| {
        admit(state, args, Kind::Asked).map_or_else(|refusal| refusal, |_| Reply::Ok)
    }),
};

/// As [`IMPORT`], in a transaction that locks the whole shard. The batch may hold the internal commands that speculation stages.
pub static APPLY: Command = Command {
    id: CommandId(373),
    spec: Spec {
        name: "import-apply",
        arity: -9,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        ..IMPORT.spec
    },
    handler: Handler::Flush(|state, args, context| import(state, args, context, Kind::Staged)),
};

/// Whether it is a batch that cannot be applied shard by shard.
pub fn has_flows(args: &[&[u8]], slots: &SlotMap) -> bool {
    let mut words = Vec::new();
    commands(args).iter().any(|encoded| {
        let command = decode(encoded, &mut words).and_then(|_| known(&words));
        command.is_some_and(|it| {
            let has_keys = it.spec.key_positions(&words).nth(1).is_some();
            has_keys && key_groups(it).is_none() && only_owner(&it.spec, &words, slots).is_none()
        })
    })
}

/// The commands that affect keys, in their log encoding; and the call without them.
pub fn divide<'a>(args: &[&'a [u8]]) -> (Vec<u8>, Vec<&'a [u8]>) {
    let (mut on_keys, mut rest, mut words) =
        (Vec::new(), args[..FIRST_COMMAND].to_vec(), Vec::new());
    for &encoded in commands(args) {
        let call = decode(encoded, &mut words).and_then(|db| Some((db, known(&words)?)));
        let affects_keys = |(_, it): &(Db, &'static Command)| {
            it.spec.key_positions(&words).next().is_some()
                || cross::runs_script(&it.spec)
                || matches!(it.spec.role, Role::FlushDb | Role::FlushAll | Role::SwapDb)
        };
        match call.filter(affects_keys) {
            Some((db, command)) => log::encode(&mut on_keys, command.id, db, &words[1..]),
            None => rest.push(encoded),
        }
    }
    (on_keys, rest)
}

/// The writes that speculation has staged on a shard, as the commands of a batch.
pub fn writes_of(mut ops: &[u8]) -> Vec<Vec<u8>> {
    let (mut writes, mut words) = (Vec::new(), Vec::new());
    while let Some((command, db)) = cross::decode(&mut ops, &mut words) {
        writes.extend(command.handler.is_write().then(|| encode(db, &words)));
    }
    writes
}

/// The command of a batch that counts a call which has failed in speculation.
pub fn refusal(words: &[&[u8]], why: &str) -> Vec<u8> {
    let (reason, key) = super::refusal(words, why);
    encode(Db::default(), &[b"refuse", reason.as_bytes(), key])
}

fn encode(db: Db, words: &[&[u8]]) -> Vec<u8> {
    let mut out = vec![db.number()];
    (words.iter()).for_each(|word| varint::put_bytes(&mut out, word));
    out
}

/// The expiry that a staged `PUT` means, if speculation has counted a relative TTL from [`TIME`].
pub(super) fn expiry_from(now: Timestamp, expiry: &[u8]) -> Option<String> {
    let millis = u64::try_from(crate::argument::parse_integer(expiry)?).ok()?;
    (TIME.millis() + 1..now.millis() / 2)
        .contains(&millis)
        .then(|| (now.millis() + millis).to_string())
}
