//! Conditional writes of strings: DIGEST, DELEX, DELIFEQ, and the comparisons of SET.

use command_spec::argument::{Outcome, is, owned, string_of};
use command_spec::{
    Categories, Command, Cost, Flags, KeyFlags, KeySpec, Loads, Meter, ReadContext, Reply, Spec,
    WriteContext, reads, writes,
};
use keyspace::Keyspace;
use xxhash_rust::xxh3::xxh3_64;

use crate::keys::{delete, read_string};

const COMPARED: Spec = Spec {
    flags: Flags::WRITE.with(Flags::FAST),
    categories: Categories::STRING,
    group: "string",
    since: "8.4.0",
    complexity: "O(N), N being the length of the string",
    ..Spec::EMPTY
};

const DELEX: Spec = Spec {
    name: "delex",
    arity: -2,
    keys: &[KeySpec::one(
        1,
        KeyFlags::RW
            .with(KeyFlags::DELETE)
            .with(KeyFlags::VARIABLE_FLAGS),
    )],
    summary: "Removes a key if its string, or the digest of it, passes a comparison.",
    syntax: "key [IFEQ compared-value | IFNE compared-value | IFDEQ digest | IFDNE digest]",
    cost: Cost::Freeing,
    key_flags: Some(|args| match args {
        [_, _, options @ ..] if compares(options) => KeyFlags::RW.with(KeyFlags::DELETE),
        _ => KeyFlags::RM.with(KeyFlags::DELETE),
    }),
    loads: Loads::If(|args| args.len() > 2),
    removes_if_equal: |args| matches!(args, [_, _, option, _] if is(option, "ifeq")).then_some(3),
    ..COMPARED
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "digest",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        summary: "Returns the XXH3 hash of the string at a key, for IFDEQ and IFDNE.",
        syntax: "key",
        ..COMPARED
    }
    .command(350, reads!(digest)),
    DELEX.command(351, writes!(delex)),
    Spec {
        name: "delifeq",
        arity: 3,
        keys: &[KeySpec::one(1, KeyFlags::RM.with(KeyFlags::DELETE))],
        since: "9.0.0",
        summary: "Removes a key if it holds the given string; from Valkey.",
        syntax: "key compared-value",
        removes_if_equal: |_| Some(2),
        ..COMPARED
    }
    .command(352, writes!(delifeq)),
];

/// How a string is compared with an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// The argument is a digest rather than a value.
    by_digest: bool,
    /// The comparison passes on equality rather than on inequality.
    wants_equal: bool,
}

impl Comparison {
    /// The comparison that an option names.
    pub(crate) fn of_option(option: &[u8]) -> Option<Comparison> {
        let options = [
            ("IFEQ", false, true),
            ("IFNE", false, false),
            ("IFDEQ", true, true),
            ("IFDNE", true, false),
        ];
        let (_, by_digest, wants_equal) =
            options.into_iter().find(|(name, ..)| is(option, name))?;
        Some(Comparison {
            by_digest,
            wants_equal,
        })
    }

    /// Whether a key's string passes. An absent key differs from everything.
    ///
    /// # Errors
    /// If the argument should be a digest but has the wrong length.
    pub(crate) fn passes(
        self,
        string: Option<&[u8]>,
        argument: &[u8],
        meter: &Meter,
    ) -> Result<bool, Reply<'static>> {
        let is_equal = match string {
            None => false,
            Some(string) if !self.by_digest => string == argument,
            Some(_) if argument.len() != 16 => {
                return Err(Reply::refusal(
                    "ERR must be exactly 16 hexadecimal characters",
                ));
            }
            Some(string) => is(argument, &digest_of(string, meter)),
        };
        Ok(is_equal == self.wants_equal)
    }
}

fn digest_of(string: &[u8], meter: &Meter) -> String {
    meter.bytes(string.len());
    format!("{:016x}", xxh3_64(string))
}

fn digest<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let string = read_string(keyspace, args[1], context)?;
    Ok(string.map_or(Reply::Null, |it| owned(digest_of(it, context.meter))))
}

fn delex(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let passes = match (&args[2..], keyspace.entry(context.db, args[1])) {
        ([] | [_, _], None) => false,
        ([], Some(_)) => true,
        ([option, argument], Some(entry)) => {
            entry.touch(context.stamp);
            let string = entry.string().ok_or(Reply::refusal(
                "ERR Key should be of string type if conditions are specified",
            ))?;
            let comparison = Comparison::of_option(option).ok_or(Reply::refusal(
                "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE",
            ))?;
            comparison.passes(Some(string), argument, context.meter)?
        }
        _ => return Err(DELEX.arity_error()),
    };
    Ok((passes && delete(keyspace, context.db, args[1])).into())
}

fn delifeq(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let Some(entry) = keyspace.entry(context.db, args[1]) else {
        return Ok(Reply::ZERO);
    };
    entry.touch(context.stamp);
    let passes = string_of(&entry)? == args[2];
    Ok((passes && delete(keyspace, context.db, args[1])).into())
}

/// Whether one of the options is a comparison.
pub(crate) fn compares(options: &[&[u8]]) -> bool {
    options
        .iter()
        .any(|option| Comparison::of_option(option).is_some())
}
