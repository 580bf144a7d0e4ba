//! `PICCOLO IMPORT`: applies another server's writes together with the position that they reach (format 2).
//!
//! | call | effect |
//! | --- | --- |
//! | `PICCOLO IMPORT name CLAIM token` | from now on only batches with this token are accepted |
//! | `PICCOLO IMPORT name APPLY token after sequence options position [command ...]` | applies a batch |
//! | `PICCOLO IMPORTED name` | only reads |
//!
//! Each replies with the import's state on every shard. A shard applies a batch if the sequence number of the last batch that it applied is
//! in `after..sequence`. It ignores the batch if that number equals `sequence`, so a batch with an unknown outcome can be sent again. Every
//! shard gets every batch, with the commands for its keys. `options` is a string of the letters below, which may end with the importer's
//! lag in milliseconds.
//!
//! A command is one argument: the database as a byte, then each word with its length as a varint. It runs as on a Redis replica, where keys
//! expire only when the source deletes them. If it fails, it is counted in the state and the batch goes on. Two commands exist only here:
//! `FLUSHSLOTS bitmap`, and `REFUSE reason key`, which counts what the importer left out. Format 4 adds `SETTLE time`, for a batch of its
//! own. It [removes](keyspace::Import::settle) the expired keys that were kept for the import, and counts those that have not yet expired
//! by `time`, the importer's clock.

use base::{Db, DbSet, Feature, Format, ShardId, Slot, SlotMap, Timestamp, varint};
use command_spec::apply::{self, apply_if_full};
use command_spec::argument::{SYNTAX, is, parse_integer};
use command_spec::estimate::cost;
use command_spec::routing::Part;
use command_spec::split::{Gather, Split};
use command_spec::{
    Applied, Categories, Command, Cost, Flags, Growth, Handler, KeyFlags, Loads, Reply, Role, Spec,
    Traits, WriteContext, flushes,
};
use keyspace::{Discarded, Import, ImportProgress, Imports, Keyspace, ShardState};

use super::put::PUT;
use crate::cold::{Run, Sequence};
use crate::scripts::INDEX;
use crate::scripts::speculation::{CACHE, PUBLISH};

/// Claims an import, or applies a batch.
pub static IMPORT: Command = Spec {
    name: "piccolo|import",
    arity: -5,
    flags: Flags::WRITE,
    split: Split::ByCommand,
    cost: Cost::Of(cost),
    loads: Loads::Of(warm),
    growth: Growth::Of(|args, _| commands(args).iter().map(|command| command.len()).sum()),
    ..Spec::EMPTY
}
.command(370, flushes!(import, Kind::Plain));

/// Part of `BGREWRITEAOF`, which erases deleted data from all files: imports drop the key names that they keep for their reports. Returns
/// null.
pub static ERASE_KEYS: Command = command_spec::internal(
    953,
    "import-erase-keys",
    1,
    Handler::Write(|state, _, _| {
        keyspace::Imports::erase_keys(state);
        Reply::Null
    }),
)
.loading(Loads::Nothing);

/// Reads the state of an import.
pub static IMPORTED: Command = Spec {
    name: "piccolo|imported",
    arity: 3,
    flags: Flags::READONLY.with(Flags::FAST),
    split: Split::Everywhere(Gather::Append),
    ..Spec::EMPTY
}
.command(
    371,
    Handler::Read(|state, args, _| progress(state, args[2], evictions(state))),
);

/// Option: the import [starts over](Import::restart). Its recorded failures are cleared, and all existing keys count as older than the
/// import.
const RESTART: u8 = b'r';
/// Option: the import adds to existing data. The source server lacks the keys that were here before the import, so its commands must not
/// see them; see [`hide_older_keys`].
pub(crate) const MERGE: u8 = b'm';
/// Option: flushes may delete keys that others wrote.
const FORCE: u8 = b'f';
/// Option: this is the last batch, and expired keys are swept again.
const END: u8 = b'e';
/// Option: if other clients also write to an imported key, that key is listed among the refusals in the import's state (format 5).
const GUARD: u8 = b'g';
/// Option: the importer splits a batch that is refused with [`SPLIT`](crate::cross::atomic_import::SPLIT), for moving too much data between
/// shards. Only the coordinator reads this option.
pub(crate) const SPLITS: u8 = b's';

pub(crate) const FIRST_COMMAND: usize = 9;
/// Expired keys are kept this long after a batch, for an importer that restarts.
const HOLD_MILLIS: u64 = 10 * 60 * 1000;
const NAME_BYTES_MAX: usize = 64;
const POSITION_BYTES_MAX: usize = 1 << 20;

const FENCED: Reply<'static> =
    Reply::refusal("FENCED another importer took over, or a client flushed the imported keys");
const GAP: Reply<'static> = Reply::refusal("ERR the batch does not follow the last applied one");
const FOREIGN: Reply<'static> =
    Reply::refusal("FOREIGN the batch would delete or move keys that the import did not write");
const CROSS_SHARD: &str = "its keys are in different shards";

/// How a batch reaches a shard.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Plain,
    /// Within a transaction across shards, as the command [`APPLY`](crate::cross::atomic_import::APPLY).
    Staged,
}

/// Decodes a command into `words`, which then has at least the name.
pub(crate) fn decode<'a>(command: &'a [u8], words: &mut Vec<&'a [u8]>) -> Option<Db> {
    let (&db, mut rest) = command.split_first()?;
    words.clear();
    while !rest.is_empty() {
        words.push(varint::take_bytes(&mut rest).ok()?);
    }
    (!words.is_empty()).then_some(Db::new(db))
}

pub(crate) fn commands<'a, 'b>(args: &'a [&'b [u8]]) -> &'a [&'b [u8]] {
    args.get(FIRST_COMMAND..).unwrap_or_default()
}

/// Whether a command of the batch is for a database beyond the first `count`.
pub fn exceeds_db_count(args: &[&[u8]], count: usize) -> bool {
    let mut dbs = commands(args).iter().filter_map(|command| command.first());
    dbs.any(|db| usize::from(*db) >= count)
}

/// Looks up the command of a valid call. A command that `format` lacks is unknown, as it is to the nodes of that release.
pub(crate) fn known(words: &[&[u8]], format: Format) -> Option<&'static Command> {
    INDEX
        .by_name_in(format, words[0])
        .filter(|command| command.spec.check(words).is_ok())
}

/// Looks up one of the internal commands that a batch of `Kind::Staged` may hold. They arise when the coordinator turns a command that
/// spans shards into single-shard commands.
fn staged(words: &[&[u8]]) -> Option<&'static Command> {
    let is_called =
        |it: &&'static Command| it.spec.name.as_bytes() == words[0] && it.spec.check(words).is_ok();
    [&PUT, &CACHE, &PUBLISH].into_iter().find(is_called)
}

fn scans_shard(name: &[u8]) -> bool {
    is(name, "flushslots") || is(name, "settle")
}

/// Splits an import call into one call for each shard.
pub fn parts<'a>(args: &[&'a [u8]], slots: &SlotMap, format: Format) -> Vec<Part<'a>> {
    let shards = slots.shards();
    let part = |shard| Part {
        shard: ShardId(shard),
        args: args[..args.len().min(FIRST_COMMAND)].to_vec(),
        places: Vec::new(),
    };
    let mut parts: Vec<Part<'a>> = (0..shards).map(part).collect();
    let (mut words, mut owners) = (Vec::new(), Vec::new());
    for &encoded in commands(args) {
        owners.clear();
        match decode(encoded, &mut words).map(|_| known(&words, format)) {
            None => owners.extend(0..shards),
            Some(None) if scans_shard(words[0]) => owners.extend(0..shards),
            Some(None) => {}
            Some(Some(command)) if matches!(command.spec.split, Split::Everywhere(_)) => {
                owners.extend(0..shards);
            }
            Some(Some(command)) => {
                let keys = command.spec.key_positions(&words);
                let divisible = key_groups(command).is_some();
                let keys = keys.take(if divisible { usize::MAX } else { 1 });
                owners.extend(keys.map(|key| slots.owner_of_key(words[key]).0));
                owners.sort_unstable();
                owners.dedup();
            }
        }
        if owners.is_empty() {
            owners.push(0);
        }
        for &shard in &owners {
            parts[shard as usize].args.push(encoded);
        }
    }
    parts
}

/// For a command that treats its keys independently: how many words belong to each key.
pub(crate) fn key_groups(command: &Command) -> Option<usize> {
    let spec = &command.spec;
    spec.has(Traits::DIVISIBLE).then(|| spec.keys[0].step())
}

/// Loads the values that a batch needs from disk. Returns false if the batch must instead run on a thread that may block.
fn warm(args: &[&[u8]], state: &ShardState, _: Db) -> bool {
    let (mut sequence, mut words) = (Sequence::new(state, Run::Staged), Vec::new());
    for encoded in commands(args) {
        if let Some(db) = decode(encoded, &mut words)
            && let Some(command) = known(&words, state.format()).or_else(|| staged(&words))
        {
            sequence.add(command, &words, db);
        }
    }
    sequence.is_bounded
}

/// The estimated time to apply a batch: the sum of [`cost::of`] for its commands. It is unbounded with a script or a scan of the shard.
fn cost(args: &[&[u8]], state: &ShardState, _: Db) -> usize {
    let mut words = Vec::new();
    let find = |words: &[&[u8]]| known(words, state.format()).or_else(|| staged(words));
    let cost = |encoded| match decode(encoded, &mut words).map(|db| (db, find(&words))) {
        Some((_, Some(command))) if cost::is_script(command) => usize::MAX,
        Some((db, Some(command))) => cost::of(command, &words, state, db),
        Some(_) if scans_shard(words[0]) => usize::MAX,
        _ => 0,
    };
    let costs = commands(args).iter().copied().map(cost);
    costs.fold(0, usize::saturating_add)
}

/// The state of an import as a reply:
/// `[[sequence, position, foreign databases, is stale, held until, [[reason, count, key] ...], databases written since the end]]`
///
/// A database is *foreign* if it has keys that the import did not write. Both sets of databases are bitmasks of the first 16. If either set
/// has a higher database, both sets follow in full, in hexadecimal.
fn progress(state: &ShardState, name: &[u8], last: Option<Reply<'static>>) -> Reply<'static> {
    let import = state.imports.get(name, state);
    let bulk = |bytes: &[u8]| Reply::Bulk(bytes.to_vec().into());
    let refusals = (import.refusals.iter())
        .map(|(reason, (count, key))| (&reason[..], *count, &key[..]))
        .chain(Imports::conflicts(state, name).map(|(reason, key)| (reason, 1, key)))
        .map(|(reason, count, key)| {
            Reply::Array(vec![bulk(reason), Reply::Integer(count as i64), bulk(key)])
        });
    let (foreign, written) = (import.foreign, import.written_since_end(state));
    let mut fields = vec![
        Reply::Integer(import.sequence as i64),
        bulk(&import.position),
        Reply::Integer(foreign.standard_bits().into()),
        Reply::Integer(import.is_stale.into()),
        Reply::Integer(import.held_until.millis() as i64),
        Reply::Array(refusals.collect()),
        Reply::Integer(written.standard_bits().into()),
    ];
    if (foreign | written).has_extra() {
        fields.extend([foreign, written].map(|dbs| bulk(dbs.to_string().as_bytes())));
    }
    fields.extend(last);
    Reply::Array(vec![Reply::Array(fields)])
}

/// The last field of [`IMPORTED`]: `[count, newest, moves, the current version, keys, keys with a TTL]`. An importer compares it before and
/// after an import, to learn whether keys were evicted. The first three are the [number of evicted keys](keyspace::Evictions), the highest
/// version of one, and the number of slot moves.
fn evictions(state: &ShardState) -> Option<Reply<'static>> {
    let it = state.imports.evictions;
    let [keys, expiring] = [Keyspace::len, Keyspace::expiring_len]
        .map(|len| state.dbs().map(|db| len(state, db) as u64).sum());
    let numbers = [
        it.count,
        it.newest,
        it.moves,
        state.changes(),
        keys,
        expiring,
    ];
    let reply = Reply::Array(numbers.map(|it| Reply::Integer(it as i64)).into());
    state
        .format()
        .has(Feature::ImportEvictions)
        .then_some(reply)
}

pub(crate) fn import(
    state: &mut ShardState,
    args: &[&[u8]],
    context: WriteContext,
    kind: Kind,
) -> Applied {
    let (name, token, mut discarded) = (args[2], args[4], None);
    let held_until = Timestamp::from_millis(context.stamp.millis().saturating_add(HOLD_MILLIS));
    let outcome = if token.is_empty() || name.len().max(token.len()) > NAME_BYTES_MAX {
        Err(SYNTAX)
    } else if is(args[3], "claim") && args.len() == 5 {
        state.change_import(name, |_, import| import.token = token.to_vec());
        Ok(())
    } else if is(args[3], "apply") && args.len() >= FIRST_COMMAND {
        let (options, position) = (args[7], args[8]);
        admit(state, args, kind).map(|sequence| {
            let Some(sequence) = sequence else { return };
            state.change_import(name, |state, import| {
                if options.contains(&RESTART) {
                    import.restart(state, options.contains(&MERGE));
                }
                let is_guarded =
                    options.contains(&GUARD) && state.format().has(Feature::ImportGuards);
                import.guard(state, name, is_guarded, options.contains(&RESTART));
                discarded = run_all(state, import, args, context, kind);
                let is_shown =
                    !options.contains(&END) && state.format().has(Feature::ImportProgress);
                import.progress = is_shown.then(|| ImportProgress {
                    at: context.stamp,
                    lag_millis: lag_millis(options),
                });
                (import.sequence, import.position) = (sequence, position.to_vec());
                import.held_until = match options.contains(&END) {
                    true => context.stamp,
                    false => held_until,
                };
            });
        })
    } else {
        Err(SYNTAX)
    };
    Applied {
        reply: outcome.map_or_else(|refusal| refusal, |()| progress(state, name, None)),
        discarded,
    }
}

/// The number at the end of the options. Earlier formats ignore it.
fn lag_millis(options: &[u8]) -> Option<u64> {
    let digits = options.rsplit(|byte| !byte.is_ascii_digit()).next()?;
    u64::try_from(parse_integer(digits)?).ok()
}

/// The state of the import that the batch's commands see, after any restart.
pub(crate) fn as_of_batch(state: &ShardState, args: &[&[u8]]) -> Import {
    let mut import = state.imports.get(args[2], state);
    if args[7].contains(&RESTART) {
        import.restart(state, args[7].contains(&MERGE));
    }
    import
}

/// Checks a whole batch before any of it runs. Returns its sequence number, unless it was applied already.
pub(crate) fn admit(
    state: &ShardState,
    args: &[&[u8]],
    kind: Kind,
) -> Result<Option<u64>, Reply<'static>> {
    let number = |arg| parse_integer(arg).and_then(|number| u64::try_from(number).ok());
    let (after, sequence) = number(args[5]).zip(number(args[6])).ok_or(SYNTAX)?;
    let import = as_of_batch(state, args);
    if args[8].len() > POSITION_BYTES_MAX {
        return Err(SYNTAX);
    } else if import.token != args[4] {
        return Err(FENCED);
    } else if import.sequence == sequence {
        return Ok(None);
    } else if !(after..sequence).contains(&import.sequence) {
        return Err(GAP);
    } else if exceeds_db_count(args, state.db_count()) {
        return Err(SYNTAX);
    }
    let (mut words, mut wiped) = (Vec::new(), DbSet::default());
    for encoded in commands(args) {
        let db = decode(encoded, &mut words).ok_or(SYNTAX)?;
        let role = crate::table::by_name(words[0]).map_or(Role::Plain, |command| command.spec.role);
        if role == Role::FlushDb || is(words[0], "flushslots") {
            wiped.insert(db);
        } else if role == Role::FlushAll {
            wiped = DbSet::ALL;
        } else if role == Role::SwapDb {
            let dbs = words[1..].iter().filter_map(|word| number(word));
            wiped.extend(dbs.filter_map(|db| Db::among(state.db_count(), db)));
        } else if kind == Kind::Plain
            && known(&words, state.format())
                .is_some_and(|command| apply::is_refused(state, command))
        {
            return Err(apply::refusal(state));
        }
    }
    match !(wiped & import.foreign).is_empty() && !args[7].contains(&FORCE) {
        true => Err(FOREIGN),
        false => Ok(Some(sequence)),
    }
}

fn run_all(
    state: &mut ShardState,
    import: &mut Import,
    args: &[&[u8]],
    mut context: WriteContext,
    kind: Kind,
) -> Option<Box<Discarded>> {
    let (mut words, mut discarded) = (Vec::new(), None::<Box<Discarded>>);
    for encoded in commands(args) {
        context.db = decode(encoded, &mut words).expect("the batch was checked");
        context.seed = context.seed.wrapping_add(0xd134_2543_de82_ef95);
        match words[..] {
            [name, reason, key] if is(name, "refuse") => import.refuse(reason, key),
            [name, slots] if is(name, "flushslots") => flush_slots(state, context.db, slots),
            [name, time] if is(name, "settle") && state.format().has(Feature::ImportEvictions) => {
                let time = parse_integer(time).unwrap_or(-1).cast_unsigned();
                import.settle(state, args[2], Timestamp::from_millis(time));
            }
            _ => match run(
                state,
                (args[2], import),
                &words,
                args[7].contains(&MERGE),
                context,
                kind,
            ) {
                Ok(more) => match (&mut discarded, more) {
                    (Some(all), Some(more)) => all.join(*more),
                    (all, more) => *all = all.take().or(more),
                },
                Err(why) => {
                    let (reason, key) = refusal(&words, &why, state.format());
                    import.refuse(reason.as_bytes(), key);
                }
            },
        }
        // A database that was emptied holds only the import's keys from here on.
        if !import.foreign.is_empty() && state.len(context.db) == 0 {
            import.foreign.remove(context.db);
        }
    }
    discarded
}

/// The reason and the key under which a command that has failed is counted.
pub(crate) fn refusal<'w>(words: &[&'w [u8]], why: &str, format: Format) -> (String, &'w [u8]) {
    let name = String::from_utf8_lossy(&words[0][..words[0].len().min(32)]);
    let key = known(words, format).and_then(|known| known.spec.key_positions(words).next());
    let key = words.get(key.unwrap_or(1)).copied().unwrap_or_default();
    (format!("{} commands ({why})", name.to_uppercase()), key)
}

fn run(
    state: &mut ShardState,
    (name, import): (&[u8], &Import),
    words: &[&[u8]],
    merges: bool,
    context: WriteContext,
    kind: Kind,
) -> Result<Option<Box<Discarded>>, String> {
    let internal = (kind == Kind::Staged).then(|| staged(words)).flatten();
    let command = internal.or_else(|| INDEX.by_name_in(state.format(), words[0]));
    let command = command.ok_or("not supported")?;
    command.spec.check(words).or(Err("unsupported arguments"))?;
    let (count, hidden);
    let (command, mut words) = (handlers::streams::replay::replayed(command), words.to_vec());
    let keys: Vec<usize> = command.spec.key_positions(&words).collect();
    let (own, others): (Vec<usize>, Vec<usize>) = keys
        .iter()
        .partition(|&&key| state.slots.is_for(words[key]));
    let keys: Vec<&[u8]> = own.iter().map(|&key| words[key]).collect();
    if !others.is_empty() {
        let group = key_groups(command).ok_or(CROSS_SHARD)?;
        let mut position = 0;
        words.retain(|_| {
            position += 1;
            let is_in_group = |back| others.binary_search(&(position - back)).is_ok();
            !(1..=group.min(position)).any(is_in_group)
        });
        if command.spec.counts_keys() {
            count = keys.len().to_string();
            words[1] = count.as_bytes();
        }
        command.spec.check(&words).or(Err(CROSS_SHARD))?;
    }
    let db = context.db;
    if merges {
        hidden = state.at_time(Timestamp::ZERO, |state| {
            hide_older_keys(state, import, command, &words, db)
        });
        for (position, absent) in &hidden {
            words[*position] = absent;
        }
    }
    for (position, db, _) in located_keys(state.db_count(), command, &words, db) {
        Imports::note_use(state, name, db, words[position]);
    }
    let stamp = state.at_time(Timestamp::ZERO, |state| {
        replica_time(state, (command, &words), (db, &keys), context.stamp)
    });
    let applied = state.at_time(stamp.min(state.stamp()), |state| {
        let context = WriteContext { stamp, ..context };
        keyspace::indexes::admission::suspended(state, |state| {
            apply_if_full(state, command, &words, context)
        })
    });
    for entry in keys.iter().filter_map(|key| state.entry(db, key)) {
        entry.touch(context.stamp);
    }
    // A module's command can fail for some of its items.
    let replies = match &applied.reply {
        Reply::Array(items) if command.spec.flags.contains(Flags::MODULE) => &items[..],
        reply => std::slice::from_ref(reply),
    };
    for reply in replies {
        if let Reply::Error(text) = reply
            && command.spec.replicated_error != Some(&**text)
        {
            return Err(text.to_string());
        }
    }
    Ok(applied.discarded)
}

/// Makes a command see what it saw on the source, which has none of the keys that predate the import.
///
/// Older keys that the command writes are removed. Older keys that it only reads or deletes stay, and the function returns their positions,
/// each with the name of a key that does not exist.
fn hide_older_keys(
    keyspace: &mut Keyspace,
    import: &Import,
    command: &'static Command,
    words: &[&[u8]],
    db: Db,
) -> Vec<(usize, Vec<u8>)> {
    let mut hidden = Vec::new();
    for (position, db, flags) in older_keys(keyspace, import, command, words, db) {
        let key = words[position];
        // An earlier position may have removed it.
        if keyspace.entry(db, key).is_none() {
            continue;
        }
        if flags.contains(KeyFlags::RO) || flags.contains(KeyFlags::RM) {
            let mut absent = key.to_vec();
            while keyspace.entry(db, &absent).is_some() || words.contains(&&absent[..]) {
                absent.push(0);
            }
            hidden.push((position, absent));
        } else {
            keyspace.remove(db, key);
        }
    }
    hidden
}

/// The position, database and flags of each key of a call that predates the import.
pub(crate) fn older_keys(
    keyspace: &Keyspace,
    import: &Import,
    command: &'static Command,
    words: &[&[u8]],
    db: Db,
) -> Vec<(usize, Db, KeyFlags)> {
    located_keys(keyspace.db_count(), command, words, db)
        .filter(|&(position, db, _)| import.predates(keyspace, db, words[position]))
        .collect()
}

/// The position, database and flags of each key of a call.
fn located_keys<'w>(
    db_count: usize,
    command: &'static Command,
    words: &'w [&'w [u8]],
    db: Db,
) -> impl Iterator<Item = (usize, Db, KeyFlags)> + use<'w> {
    let numbered = |word: &[u8]| Db::among(db_count, parse_integer(word)?);
    let elsewhere = match command.spec.keys {
        _ if !command.spec.has(Traits::OTHER_DB) => None,
        [_] => numbered(words[2]).map(|db| (1, db)),
        _ => (words[3..].windows(2).rfind(|pair| is(pair[0], "db")))
            .and_then(|pair| Some((2, numbered(pair[1])?))),
    };
    command.spec.keys_of(words).map(move |(position, flags)| {
        let elsewhere = elsewhere.filter(|&(at, _)| at == position);
        (position, elsewhere.map_or(db, |(_, db)| db), flags)
    })
}

/// The time at which an imported call runs. The source ran it before any of its keys expired, so the time is chosen to precede their
/// expiry.
pub(crate) fn replica_time(
    keyspace: &Keyspace,
    (command, words): (&Command, &[&[u8]]),
    (db, keys): (Db, &[&[u8]]),
    now: Timestamp,
) -> Timestamp {
    if !reads_clock(command, words) {
        return Timestamp::ZERO;
    }
    let expiries = keys
        .iter()
        .filter_map(|key| keyspace.entry(db, key)?.expires_at());
    let last_live = expiries.map(|at| Timestamp::from_millis(at.millis().saturating_sub(1)));
    last_live.fold(now, Timestamp::min)
}

/// Whether the command stores the current time or a TTL from now. Sources before Redis 7 send relative TTLs.
fn reads_clock(command: &Command, words: &[&[u8]]) -> bool {
    let spec = &command.spec;
    (spec.has_relative_ttl)(words)
        || spec.group == "stream"
        || spec.categories.contains(Categories::SCRIPTING)
}

/// Removes the keys of the slots whose bits are set, the lowest bit of the first byte being slot 0.
fn flush_slots(state: &mut ShardState, db: Db, slots: &[u8]) {
    state.at_time(Timestamp::ZERO, |state| {
        let (mut cursor, mut keys) = (0, Vec::new());
        loop {
            cursor = state.scan(db, cursor, 1000, Timestamp::ZERO, &mut |entry| {
                let slot = Slot::of_key(entry.key()).index();
                if slots
                    .get(slot / 8)
                    .is_some_and(|byte| byte >> (slot % 8) & 1 == 1)
                {
                    keys.push(entry.key().to_vec());
                }
            });
            for key in keys.drain(..) {
                handlers::keys::delete(state, db, &key);
            }
            if cursor == 0 {
                return;
            }
        }
    });
}

#[cfg(test)]
mod tests;
