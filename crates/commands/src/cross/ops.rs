//! Internal commands that transactions stage, and the decoding of staged commands.

use base::{Db, Feature, Timestamp};
use keyspace::{Class, Keyspace};

use super::claim_order;
use crate::argument::{owned, parse_integer};
use crate::messages::{Published, SHARDED};
use crate::spec::{Cost, Flags, Growth, KeyFlags, KeySpec, Shortcut, Spec};
use crate::table::internal;
use crate::{
    Command, CommandId, Handler, Reply, WriteContext, by_name, cost, dump, log, scripts,
    transaction,
};

/// Replaces a key. Its arguments are the key, its expiry in Unix ms or -1, a DUMP payload or nothing to remove the key, and
/// the names of the keyspace events to publish. [`RAW`] among these keeps the encoding of a short string, and a reply of
/// [`CLAIM_ORDER`](claim_order::CLAIM_ORDER) the claim order of a stream.
pub(crate) static PUT: Command = Command {
    id: CommandId(433),
    spec: Spec {
        name: "put",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::OW)],
        cost: Cost::Of(|args, _, _| args[3].len() * cost::LOADED),
        growth: Growth::Unknown,
        shortcut: Shortcut::IgnoresValue(|_| true),
        ..Spec::EMPTY
    },
    handler: Handler::Write(|state, args, context| put(state, args, context)),
};

/// The one encoding that does not follow from a string's content.
pub(super) const RAW: &[u8] = b"raw";

/// Caches a script as EVAL does.
pub(crate) static CACHE: Command = internal(
    434,
    "cache",
    2,
    Handler::Write(|state, args, _| {
        scripts::cache(state, args[1]);
        Reply::Ok
    }),
);

/// Sends a script's message. Its arguments are `publish` or `spublish`, the channel and the message.
pub(crate) static PUBLISH: Command = internal(
    435,
    "announce",
    4,
    Handler::Write(|state, args, _| {
        Published::new(args[1] == SHARDED.as_bytes(), args[2], args[3]).record(state);
        Reply::Ok
    }),
);

/// Returns the cached script with that digest, or null.
pub static SOURCE: Command = internal(
    436,
    "source",
    2,
    Handler::Read(|state, args, _| {
        scripts::cached(state, args[1]).map_or(Reply::Null, |text| owned(&text[..]))
    }),
);

/// Takes a command of a pipeline or transaction from the front of `bytes`; `args` then holds its name and arguments.
pub fn decode<'a>(
    bytes: &mut &'a [u8],
    args: &mut Vec<&'a [u8]>,
) -> Option<(&'static Command, Db)> {
    args.clear();
    decode_appending(bytes, args)
}

/// The same, but the name and the arguments are added to what `args` holds.
#[inline]
pub fn decode_appending<'a>(
    bytes: &mut &'a [u8],
    args: &mut Vec<&'a [u8]>,
) -> Option<(&'static Command, Db)> {
    static OWN: [&Command; 12] = [
        &PUT,
        &CACHE,
        &PUBLISH,
        &super::flows::SELECTED,
        &super::STRETCH,
        &crate::libraries::ADVANCE,
        &transaction::WATCH,
        &transaction::EXEC,
        &super::handover::DROP,
        &crate::import::IMPORT,
        &crate::import::IMPORTED,
        &crate::import::atomic::APPLY,
    ];
    let by_id =
        |id| log::called_by_id(id).or_else(|| OWN.iter().copied().find(|command| command.id == id));
    log::decode_with(bytes, args, by_id).ok()
}

fn put(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Reply<'static> {
    let (db, key, payload) = (context.db, args[1], args[3]);
    let expires_at = parse_integer(args[2]).and_then(|millis| millis.try_into().ok());
    if payload.is_empty() {
        keyspace.remove(db, key);
    } else if let Err(refusal) = dump::load(
        keyspace,
        db,
        key,
        expires_at.map(Timestamp::from_millis),
        payload,
    ) {
        return refusal;
    }
    if args[4..].contains(&RAW) && keyspace.entry(db, key).is_some() {
        keyspace.append(db, key, b"").ok();
    }
    if keyspace.format().has(Feature::CopiedClaimOrder) {
        for argument in &args[4..] {
            claim_order::restore(keyspace, db, key, argument);
        }
    }
    for (class, event) in args[4..].iter().filter_map(|name| event(name)) {
        keyspace.notify(class, event, db, key);
    }
    Reply::Ok
}

/// The events of multi-key commands.
fn event(name: &[u8]) -> Option<(Class, &'static str)> {
    const OTHERS: [(Class, &str); 6] = [
        (Class::Generic, "rename_from"),
        (Class::Generic, "rename_to"),
        (Class::Generic, "copy_to"),
        (Class::Expired, "expired"),
        (Class::List, "sortstore"),
        (Class::SortedSet, "georadiusstore"),
    ];
    let of_command = by_name(name).map(|command| {
        let class = match command.spec.group {
            "string" | "hyperloglog" => Class::String,
            "set" => Class::Set,
            "sorted-set" | "geo" => Class::SortedSet,
            _ => Class::Generic,
        };
        (class, command.spec.name)
    });
    of_command.or_else(|| {
        OTHERS
            .into_iter()
            .find(|(_, event)| event.as_bytes() == name)
    })
}
