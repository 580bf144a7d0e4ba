//! The time that a command takes in a log entry, by its record's [`Cost`].
//!
//! The unit is the time to read one byte, as in [`effort`]: a cost of [`SHORT_BYTES`](super::reach::SHORT_BYTES) takes milliseconds.

use base::Db;
use keyspace::ShardState;

use super::growth;
use super::reach::effort;
use crate::argument::{is, parse_integer};
use crate::spec::{Categories, Command, Cost, Decode, Flags, Handler, Traits};
use crate::split::Split;

/// The cost of looking up or storing one argument, excluding its bytes.
const ARGUMENT: usize = 32;
/// The cost of removing one element and adding it to the reply.
const ELEMENT: usize = 128;
/// The cost of trimming one element from a list or stream. It is low because trimming frees whole nodes.
pub const TRIMMED: usize = 2;
/// Keys below this size are not worth a more precise estimate.
const SMALL_BYTES: usize = 16 << 10;
/// Building a collection takes this many times longer than reading it.
const REBUILD: usize = 4;
/// Freeing or scanning data is this many times faster than reading it into a reply.
pub const FREE: usize = 8;
/// The cost of compiling one byte of a script.
pub const COMPILED: usize = 16;
/// The cost of loading one byte of a DUMP payload, which may be compressed.
pub const LOADED: usize = 64;

/// Whether the command runs a script that may write. Such scripts are metered as they run.
#[inline]
pub fn is_script(command: &Command) -> bool {
    command.spec.categories.contains(Categories::SCRIPTING)
        && matches!(command.handler, Handler::Flush(_))
}

/// The cost of a call on the current keyspace, excluding script execution. The arity must be valid, and `args[0]` is the name.
#[inline]
pub fn of(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    of_sized(command, (args, crate::codec::total_bytes(args)), state, db)
}

/// Like [`of`], for arguments whose total length is known.
#[inline(always)]
pub fn of_sized(
    command: &Command,
    (args, bytes): (&[&[u8]], usize),
    state: &ShardState,
    db: Db,
) -> usize {
    let data = match command.spec.cost {
        Cost::Digesting
            if !args[3..]
                .iter()
                .any(|arg| is(arg, "ifdeq") || is(arg, "ifdne")) =>
        {
            0
        }
        _ => of_data(command, args, state, db),
    };
    data.saturating_add(ARGUMENT * args.len() + bytes / 4)
}

/// The part of [`of`] that depends on the data.
pub fn of_data(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let spec = &command.spec;
    if !command.handler.is_write() {
        return effort(spec, args, state, db);
    }
    let size = || -> usize {
        let keys = spec.key_positions(args);
        let entries = keys.filter_map(|key| state.entry(db, args[key]));
        entries.map(|entry| entry.memory_bytes()).sum()
    };
    let elements = |count: &&[u8]| match parse_integer(count) {
        Some(count @ 1..=100) => count as usize * ELEMENT,
        Some(count @ 1..) => (count as usize)
            .saturating_mul(ELEMENT)
            .min(size() * REBUILD),
        _ => size(),
    };
    let count = || {
        args.iter()
            .rposition(|arg| is(arg, "count"))
            .and_then(|at| args.get(at + 1))
    };
    match spec.cost {
        Cost::Arguments => 0,
        Cost::Freeing | Cost::Renaming | Cost::Digesting => size() / FREE,
        Cost::Padding => growth::predict(state, command, db, args),
        Cost::Popping => args.get(2).map_or(0, elements),
        Cost::Counted => count().map_or(0, elements),
        Cost::CountedOrAll => count().map_or_else(|| size() / FREE, elements),
        Cost::Removing => match size() {
            size @ ..SMALL_BYTES => size / FREE,
            _ => (spec.members)(args, state, db).unwrap_or(0) * ELEMENT,
        },
        Cost::Of(estimate) => estimate(args, state, db),
        // Each pattern looks up one key per element.
        Cost::ByFlags if spec.split == Split::ByPattern => {
            size().saturating_mul(REBUILD * args.len())
        }
        Cost::ByFlags if spec.flags.contains(Flags::FAST) || is_script(command) => 0,
        Cost::ByFlags => size().saturating_mul(REBUILD),
    }
}

/// The cost of a whole transaction. A transaction cannot be suspended, so it is estimated before its first command runs.
pub fn of_transaction(mut commands: &[u8], state: &ShardState, decode: Decode) -> usize {
    let (mut args, mut total, mut renamed) = (Vec::new(), 0_usize, 0_usize);
    while let Some((command, db)) = decode(&mut commands, &mut args) {
        if is_script(command) {
            return usize::MAX;
        }
        if command.spec.has(Traits::COMPOUNDS) {
            total = total
                .saturating_mul(2)
                .saturating_add(renamed.saturating_mul(FREE * REBUILD));
        }
        let cost = of(command, &args, state, db);
        if matches!(command.spec.cost, Cost::Renaming) {
            renamed = renamed.saturating_add(cost);
        }
        total = total.saturating_add(cost);
    }
    total
}
