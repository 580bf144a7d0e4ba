//! Replaces a key with a value that a transaction across shards has computed.

use base::{Feature, Timestamp};
use command_spec::argument::{Outcome, parse_integer};
use command_spec::estimate::cost;
use command_spec::{
    Command, Cost, Flags, Growth, KeyFlags, KeySpec, Reply, Shortcut, Spec, WriteContext, writes,
};
use handlers::dump;
use keyspace::{Class, Keyspace};

use super::claim_order;
use crate::table::by_name;

/// Replaces a key. Its arguments are the key, its expiry in Unix ms or -1, a DUMP payload or nothing to remove the key, and the names of
/// the keyspace events to publish. Two other values may appear among those names. [`RAW`] gives a short string the `raw` encoding, and a
/// reply of [`CLAIM_ORDER`](claim_order::CLAIM_ORDER) restores the claim order of a stream.
pub(crate) static PUT: Command = Spec {
    name: "put",
    arity: -4,
    flags: Flags::WRITE.with(Flags::DENYOOM),
    keys: &[KeySpec::one(1, KeyFlags::OW)],
    cost: Cost::Of(|args, _, _| args[3].len() * cost::LOADED),
    growth: Growth::Unknown,
    shortcut: Shortcut::IgnoresValue(|_| true),
    ..Spec::EMPTY
}
.command(433, writes!(put));

/// The argument of `PUT` for a string whose `OBJECT ENCODING` is `raw`. The other encodings follow from a string's content.
pub(crate) const RAW: &[u8] = b"raw";

fn put(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (db, key, payload) = (context.db, args[1], args[3]);
    let expires_at = parse_integer(args[2]).and_then(|millis| millis.try_into().ok());
    if payload.is_empty() {
        keyspace.remove(db, key);
    } else {
        let expires_at = expires_at.map(Timestamp::from_millis);
        dump::load(keyspace, db, key, expires_at, payload)?;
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
    Ok(Reply::Ok)
}

/// Looks up a keyspace event of a multi-key command by its name, and returns its class and its name as a static string.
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
