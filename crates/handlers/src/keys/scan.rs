//! Finding keys: SCAN, KEYS, RANDOMKEY.

use std::cell::Cell;

use base::{Feature, Format};
use command_spec::argument::{Outcome, SYNTAX, integer, is, owned};
use command_spec::estimate::transient;
use command_spec::meter::TOO_MUCH_WORK;
use command_spec::split::{Gather, Split};
use command_spec::{
    Categories, Command, Flags, Meter, Reach, ReadContext, Reply, Role, Spec, glob, reads,
};
use keyspace::{Keyspace, Kind, ShardState};

const GENERIC: Spec = Spec {
    flags: Flags::READONLY,
    categories: Categories::KEYSPACE,
    group: "generic",
    since: "1.0.0",
    ..Spec::EMPTY
};

/// The commands of this module. SCAN must stay first, because `engine::cross::scan` refers to it by index.
pub const COMMANDS: &[Command] = &[
    Spec {
        name: "scan",
        arity: -2,
        since: "2.8.0",
        summary: "Scans the keys of the database with a cursor.",
        complexity: "O(1) per call, O(N) for a full scan, N being the number of keys",
        syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        tips: &[
            "nondeterministic_output",
            "request_policy:special",
            "response_policy:special",
        ],
        split: Split::ByCursor,
        reach: Reach::Page,
        role: Role::ScanKeys,
        ..GENERIC
    }
    .command(41, reads!(scan)),
    Spec {
        name: "keys",
        arity: 2,
        categories: Categories::KEYSPACE.with(Categories::DANGEROUS),
        summary: "Lists all keys that match a pattern.",
        complexity: "O(N), N being the number of keys in the database",
        syntax: "pattern",
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        split: Split::Everywhere(Gather::Append),
        role: Role::ListKeys,
        ..GENERIC
    }
    .command(42, reads!(keys)),
    Spec {
        name: "randomkey",
        arity: 1,
        summary: "Returns a key picked at random.",
        complexity: "O(1)",
        tips: &[
            "request_policy:all_shards",
            "response_policy:special",
            "nondeterministic_output",
        ],
        split: Split::Everywhere(Gather::AnyOne),
        reach: Reach::Small,
        role: Role::PickKey,
        ..GENERIC
    }
    .command(43, reads!(randomkey)),
];

/// Parses a cursor as C's `strtoul` does, up to the first NUL. A sign is accepted, even a minus, and so is an empty string.
pub fn parse_cursor(arg: &[u8]) -> Option<u64> {
    let text = &arg[..memchr::memchr(0, arg).unwrap_or(arg.len())];
    let (negative, digits) = match text {
        [] => return Some(0),
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        _ => (false, text),
    };
    let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    let number: u64 = is_number.then(|| std::str::from_utf8(digits).ok()?.parse().ok())??;
    Some(if negative {
        number.wrapping_neg()
    } else {
        number
    })
}

/// The glob pattern that filters the keys or elements of KEYS, SCAN and its variants.
struct Pattern<'a> {
    text: &'a [u8],
    /// Whether the command fails if matching a name exceeds the work limit. Before [`Feature::PatternErrors`], that name is skipped
    /// instead.
    can_fail: bool,
    has_failed: Cell<bool>,
}

impl<'a> Pattern<'a> {
    fn new(text: &'a [u8], format: Format) -> Pattern<'a> {
        Pattern {
            text,
            can_fail: format.has(Feature::PatternErrors),
            has_failed: Cell::new(false),
        }
    }

    fn wants(&self, name: &[u8], keyspace: &Keyspace, meter: &Meter) -> bool {
        // As in Redis, the pattern `*` bypasses the glob matcher, so that it also matches an empty name.
        self.text == b"*"
            || !self.has_failed.get()
                && glob::matches_metered(self.text, name, keyspace, meter).unwrap_or_else(|| {
                    self.has_failed.set(self.can_fail);
                    false
                })
    }

    /// Fails if a match exceeded the work limit, because the result may then lack a matching name.
    fn check(&self) -> Result<(), Reply<'static>> {
        match self.has_failed.get() {
            true => Err(TOO_MUCH_WORK),
            false => Ok(()),
        }
    }
}

/// Parses the cursor argument of SCAN and its variants.
pub(crate) fn cursor(arg: &[u8]) -> Result<u64, Reply<'static>> {
    parse_cursor(arg).ok_or(Reply::refusal("ERR invalid cursor"))
}

/// The options after the cursor of SCAN and its variants.
pub struct Options<'a> {
    /// The number of elements to visit.
    pub count: usize,
    pattern: Pattern<'a>,
    kind: Option<&'a [u8]>,
    /// `NOVALUES`, or Valkey's `NOSCORES`.
    pub(crate) names_only: bool,
}

impl<'a> Options<'a> {
    /// Parses the options. `of` is the type of the collection for HSCAN, SSCAN and ZSCAN, and `None` for SCAN.
    pub fn parse(
        mut args: &[&'a [u8]],
        of: Option<Kind>,
        format: Format,
    ) -> Result<Options<'a>, Reply<'static>> {
        let mut options = Options {
            count: 10,
            pattern: Pattern::new(b"*", format),
            kind: None,
            names_only: false,
        };
        while let Some(option) = args.split_off_first() {
            let mut value = || args.split_off_first().copied().ok_or(SYNTAX);
            let is_new = format.has(Feature::CommandOptions);
            if is(option, "COUNT") {
                options.count = usize::try_from(integer(value()?)?)
                    .ok()
                    .filter(|&count| count > 0)
                    .ok_or(SYNTAX)?;
            } else if is(option, "MATCH") {
                options.pattern.text = value()?;
            } else if is(option, "TYPE") && (of.is_none() || !is_new) {
                options.kind = Some(value()?);
            } else if is(option, "NOVALUES") && is_new {
                if of != Some(Kind::Hash) {
                    return Err(Reply::refusal(
                        "ERR NOVALUES option can only be used in HSCAN",
                    ));
                }
                options.names_only = true;
            } else if is(option, "NOSCORES") && is_new && of == Some(Kind::SortedSet) {
                options.names_only = true;
            } else {
                return Err(SYNTAX);
            }
        }
        // Only SCAN accepts `TYPE`. Log format 1 rejects it here rather than in the loop, so that an error in a later option is reported
        // first.
        if of.is_some() && options.kind.is_some() {
            return Err(SYNTAX);
        }
        Ok(options)
    }

    /// Whether a key or an element matches the pattern.
    pub(crate) fn wants(&self, name: &[u8], keyspace: &Keyspace, meter: &Meter) -> bool {
        meter.add(1, Meter::VISIT);
        self.pattern.wants(name, keyspace, meter)
    }

    /// The reply to a scan that has filtered with [`Options::wants`].
    pub(crate) fn page<'k>(&self, next: u64, found: Vec<Reply<'k>>) -> Outcome<'k> {
        self.pattern.check()?;
        Ok(page(next, found))
    }
}

/// The reply of SCAN and its variants: the next cursor and the elements.
pub fn page<'k>(next: u64, found: Vec<Reply<'k>>) -> Reply<'k> {
    let next = owned(itoa::Buffer::new().format(next));
    Reply::Array(vec![next, Reply::Array(found)])
}

/// The handler of SCAN.
pub fn scan<'k>(state: &'k ShardState, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let cursor = cursor(args[1])?;
    let options = Options::parse(&args[2..], None, state.format())?;
    // Count the steps up front, because the scan also visits expired keys, for which it does not call the closure.
    context
        .meter
        .add(options.count.min(state.len(context.db)), Meter::VISIT);
    let mut found = transient::Elements::new(state, context.meter);
    let next = state.scan(
        context.db,
        cursor,
        options.count,
        context.now,
        &mut |entry| {
            let kind = options.kind;
            if options.wants(entry.key(), state, context.meter)
                && kind.is_none_or(|kind| is(kind, entry.type_name()))
            {
                found.push(owned(entry.key()));
            }
        },
    );
    options.page(next, found.finish()?)
}

fn keys<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let pattern = Pattern::new(args[1], keyspace.format());
    context.meter.add(keyspace.len(context.db), Meter::VISIT);
    let mut found = transient::Elements::new(keyspace, context.meter);
    keyspace.for_each(context.db, context.now, &mut |entry| {
        if pattern.wants(entry.key(), keyspace, context.meter) {
            found.push(owned(entry.key()));
        }
    });
    pattern.check()?;
    Ok(Reply::Array(found.finish()?))
}

fn randomkey<'k>(keyspace: &'k Keyspace, _args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let entry = keyspace.random(context.db, context.random, context.now);
    if entry.is_none() {
        context.meter.add(keyspace.len(context.db), Meter::VISIT);
    }
    Ok(entry.map_or(Reply::Null, |entry| Reply::bulk(entry.key())))
}
