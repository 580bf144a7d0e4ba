//! OBJECT: the encoding and access statistics of a value.

use base::Feature;
use command_spec::argument::{Outcome, is, parse_integer};
use command_spec::{
    Categories, Command, Flags, KeyFlags, KeySpec, Loads, Reach, ReadContext, Reply, Role, Spec,
    Traits, help, reads,
};
use keyspace::{Encoding, Entry, Eviction, Keyspace, Kind, Policy};

const SUBCOMMAND: Spec = Spec {
    arity: 3,
    flags: Flags::READONLY,
    keys: &[KeySpec::one(2, KeyFlags::RO)],
    categories: Categories::KEYSPACE,
    group: "generic",
    since: "2.2.3",
    complexity: "O(1)",
    syntax: "key",
    tips: &["nondeterministic_output"],
    ..Spec::EMPTY
};

pub(crate) const COMMANDS: &[Command] = &[Spec {
    name: "object",
    arity: -2,
    group: "generic",
    since: "2.2.3",
    summary: "Inspects how values are stored.",
    complexity: "Depends on the subcommand",
    subcommands: &[
        Spec {
            name: "object|encoding",
            summary: "Returns the encoding of the value at a key.",
            ..SUBCOMMAND
        },
        Spec {
            name: "object|freq",
            since: "4.0.0",
            summary: "Returns a key's LFU counter.",
            traits: Traits::OF_ONE_REPLICA,
            role: Role::Frequency,
            ..SUBCOMMAND
        },
        help::record("object|help", "6.2.0", &SUBCOMMAND),
        Spec {
            name: "object|idletime",
            summary: "Returns the seconds since a key was last accessed.",
            traits: Traits::OF_ONE_REPLICA,
            role: Role::IdleTime,
            ..SUBCOMMAND
        },
        Spec {
            name: "object|refcount",
            summary: "Returns the number of references to the value at a key.",
            ..SUBCOMMAND
        },
    ],
    reach: Reach::Small,
    loads: Loads::If(|args| is(args[1], "REFCOUNT")),
    ..Spec::EMPTY
}
.command(44, reads!(object))];

/// The reply to `OBJECT HELP`.
pub const HELP: [&str; 15] = [
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the specified",
    "    <key>.",
    "HELP",
    "    Prints this help.",
];

fn object<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let subcommand = args[1];
    let Some(key) = args.get(2) else {
        return Ok(Reply::Array(HELP.map(Reply::Simple).to_vec()));
    };
    let Some(entry) = keyspace.get(context.db, key, context.now) else {
        return Ok(Reply::Null);
    };
    let is_format1 = keyspace.format().lacks(Feature::CorrectedResults);
    if is(subcommand, "ENCODING") {
        let name = match entry.value_type() {
            Some(value_type) => value_type.encoding,
            None if entry.kind() == Kind::List && is_format1 => Encoding::Quicklist.name(),
            _ => entry.encoding().name(),
        };
        Ok(Reply::bulk(name.as_bytes()))
    } else if is(subcommand, "IDLETIME") {
        match keyspace.eviction().policy.counts_uses() {
            false => Ok(Reply::Integer(entry.idle_seconds(context.now) as i64)),
            true => Err(Reply::refusal(
                "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when \
                 switching between policies at runtime LRU and LFU data will take some time to adjust.",
            )),
        }
    } else if is(subcommand, "REFCOUNT") {
        Ok(Reply::Integer(
            if is_format1 && is_shared(&entry, keyspace.eviction()) {
                i64::from(i32::MAX)
            } else {
                1
            },
        ))
    } else if keyspace.eviction().policy.counts_uses() {
        Ok(Reply::Integer(i64::from(entry.frequency(context.now))))
    } else {
        Err(Reply::refusal(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note \
             that when switching between policies at runtime LRU and LFU data will take some time to \
             adjust.",
        ))
    }
}

/// Whether Redis 7.0 would use one of its 10,000 shared integer objects for this value. It does not when LRU or LFU eviction must track
/// each key.
fn is_shared(entry: &Entry<'_>, eviction: &Eviction) -> bool {
    let is_watched = matches!(eviction.policy, Policy::Lru(_) | Policy::Lfu(_));
    entry.encoding() == Encoding::Int
        && !(eviction.limit_bytes > 0 && is_watched)
        && entry
            .string()
            .and_then(parse_integer)
            .is_some_and(|number| (0..10_000).contains(&number))
}
