//! The `JSON.*` commands.
//!
//! A path is either a JSONPath, which starts with `$`, or has Redis's legacy syntax, such as `.a.b`. With a JSONPath, a reply has an
//! element for each match, which is null for a value of the wrong type. With a legacy path, the reply is the result for a single match, or
//! an error. A write plans its change first, so an error changes nothing.

mod access;
mod arrays;
mod change;
mod estimate;
mod output;
mod reading;
mod setting;
mod updating;

use command_spec::{
    Categories, Command, Cost, Flags, Growth, KeyFlags, KeySpec, Reach, Returns, Role, Spec,
    Traits, estimates, help, reads, writes,
};
use json::Operator;

use self::arrays::{append, insert, pop, trim};
use self::estimate::{Touch, of_read, of_write};
use self::output::{get, mget, resp};
use self::reading::{
    array_length, debug, index_of, object_length, object_names, string_length, type_of,
};
use self::setting::{check_mset, mset, set};
use self::updating::{append_string, calculate, clear, delete, toggle};

const BY_SIZE: &str =
    "O(log N + M) per match of the path, N being the size of the document and M that of the value";
const SET_SYNTAX: &str =
    "key path json [NX | XX] [FPHA <BF16 | FP16 | FP32 | FP64>] [FORMAT <STRING | JSON | BSON>]";
const GET_SYNTAX: &str = "key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT <STRING | EXPAND1 | EXPAND>] [path [path ...]]";
const UPDATE: KeyFlags = KeyFlags::RW.with(KeyFlags::UPDATE);
const DELETE: KeyFlags = KeyFlags::RW.with(KeyFlags::DELETE);

/// Adds the `ACCESS` flag if a path may contain a filter, such as `[?(@.a>1)]`. The reply to such a write reveals something about the
/// stored values, so the user also needs the ACL permission to read the key.
fn with_filters<'a>(flags: KeyFlags, mut paths: impl Iterator<Item = &'a &'a [u8]>) -> KeyFlags {
    match paths.any(|path| path.contains(&b'?')) {
        true => flags.with(KeyFlags::ACCESS),
        false => flags,
    }
}

const READ: Spec = Spec {
    flags: Flags::READONLY.with(Flags::MODULE),
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    categories: Categories::JSON,
    group: "module",
    since: "1.0.0",
    complexity: "O(log N) per match of the path, N being the size of the document",
    syntax: "key [path]",
    reach: Reach::Of(estimates!(of_read, Touch::Look)),
    padding: estimate::padding_of_read,
    unpredicted: |args, _, _, _| estimate::unpredicted_of_read(args),
    ..Spec::EMPTY
};

const SCAN: Spec = Spec {
    complexity: BY_SIZE,
    reach: Reach::Of(estimates!(of_read, Touch::Scan)),
    ..READ
};

const WRITE: Spec = Spec {
    flags: Flags::WRITE.with(Flags::MODULE),
    keys: &[KeySpec::one(1, KeyFlags::CHANGE)],
    traits: Traits::UNRESERVED,
    cost: Cost::Of(estimates!(of_write, Touch::Look)),
    growth: Growth::AddsIf(estimate::may_match_many, |_, _, _| 0),
    returns: Returns::Number,
    padding: estimate::padding_of_write,
    unpredicted: |args, _, _, _| estimate::unpredicted_of_write([access::path_of(args)]),
    ..READ
};

const ADD: Spec = Spec {
    flags: WRITE.flags.with(Flags::DENYOOM),
    keys: &[KeySpec::one(1, UPDATE)],
    key_flags: Some(|args| with_filters(UPDATE, args.iter().skip(2).take(1))),
    traits: WRITE.traits.with(Traits::MULTIPLIES),
    growth: estimate::GROWTH,
    ..WRITE
};

const REMOVE: Spec = Spec {
    keys: &[KeySpec::one(1, DELETE)],
    key_flags: Some(|args| with_filters(DELETE, args.iter().skip(2).take(1))),
    complexity: BY_SIZE,
    cost: Cost::Of(estimates!(of_write, Touch::Replace)),
    ..WRITE
};

const DEBUG: &[Spec] = &[
    Spec {
        name: "json.debug|memory",
        arity: -3,
        keys: &[KeySpec::one(2, KeyFlags::RO)],
        summary: "Returns the sizes of the values at a path, in bytes.",
        ..READ
    },
    help::record("json.debug|help", "1.0.0", &READ),
];

/// An internal command that checks whether a `JSON.MSET` would succeed, without changing anything. A `JSON.MSET` across shards runs it on
/// each shard first. Returns `OK`, or the index of the first `key path json` triple that fails and its error.
pub static CHECK_MSET: Command = Spec {
    name: "check-documents",
    arity: -4,
    keys: &[KeySpec::range(1, -1, 3, KeyFlags::RO)],
    flags: Flags::READONLY,
    reach: Reach::Of(estimate::of_mset),
    ..Spec::EMPTY
}
.command(849, reads!(check_mset));

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "json.set",
        arity: -4,
        summary: "Sets a document, or the values at a path.",
        syntax: SET_SYNTAX,
        cost: Cost::Of(estimates!(of_write, Touch::Replace)),
        complexity: BY_SIZE,
        ..ADD
    }
    .command(820, writes!(set, false)),
    Spec {
        name: "json.get",
        arity: -2,
        summary: "Returns a document, or the values at some paths.",
        syntax: GET_SYNTAX,
        reach: Reach::Of(estimate::of_get),
        complexity: BY_SIZE,
        ..READ
    }
    .command(821, reads!(get)),
    Spec {
        name: "json.mget",
        arity: -3,
        summary: "Returns the values at a path in several documents.",
        syntax: "key [key ...] path",
        keys: &[KeySpec::range(1, -2, 1, KeyFlags::READ)],
        role: Role::GetDocuments,
        reach: Reach::Of(estimate::of_mget),
        complexity: BY_SIZE,
        ..READ
    }
    .command(822, reads!(mget)),
    Spec {
        name: "json.mset",
        arity: -4,
        summary: "Sets values in several documents atomically.",
        syntax: "key path json [key path json ...]",
        since: "2.6.0",
        keys: &[KeySpec::range(1, -1, 3, UPDATE)],
        key_flags: Some(|args| with_filters(UPDATE, args.iter().skip(2).step_by(3))),
        role: Role::SetDocuments,
        traits: ADD.traits.with(Traits::DIVISIBLE),
        cost: Cost::Of(estimate::of_mset),
        growth: estimate::GROWTH_OF_MSET,
        unpredicted: |args, _, _, _| {
            estimate::unpredicted_of_write(args[2..].iter().step_by(3).copied())
        },
        complexity: BY_SIZE,
        ..ADD
    }
    .command(823, writes!(mset)),
    Spec {
        name: "json.merge",
        arity: -4,
        summary: "Applies a merge patch to the values at a path.",
        syntax: "key path json [FORMAT <STRING | JSON | BSON>]",
        since: "2.6.0",
        cost: Cost::Of(estimates!(of_write, Touch::Merge)),
        complexity: BY_SIZE,
        ..ADD
    }
    .command(824, writes!(set, true)),
    Spec {
        name: "json.del",
        arity: -2,
        summary: "Deletes a document, or the values at a path.",
        ..REMOVE
    }
    .command(825, writes!(delete)),
    Spec {
        name: "json.forget",
        arity: -2,
        summary: "The same as JSON.DEL.",
        ..REMOVE
    }
    .command(826, writes!(delete)),
    Spec {
        name: "json.clear",
        arity: -2,
        summary: "Empties the containers at a path, and sets its numbers to 0.",
        since: "2.0.0",
        ..REMOVE
    }
    .command(827, writes!(clear)),
    Spec {
        name: "json.type",
        arity: -2,
        summary: "Returns the types of the values at a path.",
        ..READ
    }
    .command(828, reads!(type_of)),
    Spec {
        name: "json.resp",
        arity: -2,
        summary: "Returns the values at a path as nested replies.",
        ..SCAN
    }
    .command(829, reads!(resp)),
    Spec {
        name: "json.toggle",
        arity: 3,
        summary: "Inverts the booleans at a path.",
        syntax: "key path",
        since: "2.0.0",
        ..WRITE
    }
    .command(830, writes!(toggle)),
    Spec {
        name: "json.numincrby",
        arity: 4,
        summary: "Adds to the numbers at a path.",
        syntax: "key path value",
        cost: Cost::Of(estimates!(of_write, Touch::Calculate(Operator::Add))),
        ..WRITE
    }
    .command(831, writes!(calculate, Operator::Add, "json.numincrby")),
    Spec {
        name: "json.nummultby",
        arity: 4,
        summary: "Multiplies the numbers at a path.",
        syntax: "key path value",
        cost: Cost::Of(estimates!(of_write, Touch::Calculate(Operator::Multiply))),
        ..WRITE
    }
    .command(
        832,
        writes!(calculate, Operator::Multiply, "json.nummultby"),
    ),
    Spec {
        name: "json.numpowby",
        arity: 4,
        summary: "Raises the numbers at a path to a power.",
        syntax: "key path value",
        cost: Cost::Of(estimates!(of_write, Touch::Calculate(Operator::Power))),
        ..WRITE
    }
    .command(833, writes!(calculate, Operator::Power, "json.numpowby")),
    Spec {
        name: "json.strlen",
        arity: -2,
        summary: "Returns the lengths of the strings at a path, in bytes.",
        complexity: BY_SIZE,
        ..READ
    }
    .command(834, reads!(string_length)),
    Spec {
        name: "json.strappend",
        arity: -3,
        summary: "Appends to the strings at a path.",
        syntax: "key [path] json",
        complexity: BY_SIZE,
        ..ADD
    }
    .command(835, writes!(append_string)),
    Spec {
        name: "json.objlen",
        arity: -2,
        summary: "Returns the sizes of the objects at a path.",
        ..READ
    }
    .command(836, reads!(object_length)),
    Spec {
        name: "json.objkeys",
        arity: -2,
        summary: "Returns the member names of the objects at a path.",
        ..SCAN
    }
    .command(837, reads!(object_names)),
    Spec {
        name: "json.arrlen",
        arity: -2,
        summary: "Returns the lengths of the arrays at a path.",
        ..READ
    }
    .command(838, reads!(array_length)),
    Spec {
        name: "json.arrindex",
        arity: -4,
        summary: "Finds a value in the arrays at a path.",
        syntax: "key path json [start [stop]]",
        ..SCAN
    }
    .command(839, reads!(index_of)),
    Spec {
        name: "json.arrappend",
        arity: -3,
        summary: "Appends values to the arrays at a path.",
        syntax: "key path json [json ...]",
        cost: Cost::Of(estimates!(of_write, Touch::Insert(0))),
        ..ADD
    }
    .command(840, writes!(append)),
    Spec {
        name: "json.arrinsert",
        arity: -5,
        summary: "Inserts values into the arrays at a path.",
        syntax: "key path index json [json ...]",
        cost: Cost::Of(estimates!(of_write, Touch::Insert(1))),
        ..ADD
    }
    .command(841, writes!(insert)),
    Spec {
        name: "json.arrpop",
        arity: -2,
        summary: "Removes and returns an element of each array at a path.",
        syntax: "key [FORMAT <STRINGS | EXPAND1 | EXPAND>] [path [index]]",
        keys: &[KeySpec::one(1, KeyFlags::TAKE)],
        returns: Returns::ByKeys,
        padding: estimate::padding_of_read,
        unpredicted: |args, _, _, _| estimate::unpredicted_of_write(args[2..].iter().copied()),
        cost: Cost::Of(estimate::of_pop),
        ..WRITE
    }
    .command(842, writes!(pop)),
    Spec {
        name: "json.arrtrim",
        arity: 5,
        summary: "Keeps only a range of each array at a path.",
        syntax: "key path start stop",
        cost: Cost::Of(estimates!(of_write, Touch::Trim)),
        ..REMOVE
    }
    .command(843, writes!(trim)),
    Spec {
        name: "json.debug",
        arity: -2,
        summary: "Inspects how documents are stored.",
        keys: &[],
        syntax: "",
        subcommands: DEBUG,
        reach: Reach::Of(|args, state, db| of_read(&args[1..], state, db, Touch::Look)),
        ..READ
    }
    .command(844, reads!(debug)),
];
