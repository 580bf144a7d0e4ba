//! The table of all data commands.

use base::{Db, Format, Timestamp};
use keyspace::{Discarded, Keyspace, Lookups, ShardState};

use crate::database::SWAPDB_FORMAT1;
use crate::transient;
use crate::{Cost, Estimate, Flags, Reply, Spec, eviction};

/// A command's number in the log. It never changes and is never used again for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub u16);

/// All there is to a command. Each file of a subject exports its records; dispatch, `COMMAND`
/// and the documentation follow from them.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// Its number in the log.
    pub id: CommandId,
    /// What is known without running it.
    pub spec: Spec,
    /// What runs it.
    pub handler: Handler,
}

impl Command {
    /// The same with a rule for its cost.
    pub(crate) const fn costing(mut self, estimate: Estimate) -> Command {
        self.spec.cost = Cost::Of(estimate);
        self
    }

    /// The first format that has it, which follows from its id.
    #[inline]
    pub const fn format(&self) -> Format {
        match self.id.0 {
            320..500 => Format::V2,
            600..800 => Format::V3,
            800..900 => Format::V4,
            _ => Format::V1,
        }
    }

    /// The command that has its name in `format`: itself, an earlier one that it replaced, or none.
    #[inline]
    pub fn in_format(&'static self, format: Format) -> Option<&'static Command> {
        if self.format() <= format {
            return Some(self);
        }
        Some(&SWAPDB_FORMAT1).filter(|old| old.spec.name == self.spec.name)
    }

    /// The subcommand that `args` calls, if the command is older than it. All such are of format 2.
    #[inline]
    pub fn newer_subcommand(&self, args: &[&[u8]]) -> Option<&'static Spec> {
        self.spec
            .called(args)
            .filter(|spec| crate::format1::lacks_subcommand(spec))
    }
}

/// The record of a command that clients never call and that has no keys. A read is `fast`.
pub(crate) const fn internal(id: u16, name: &'static str, arity: i16, handler: Handler) -> Command {
    let flags = match handler {
        Handler::Read(_) => Flags::READONLY.with(Flags::FAST),
        _ => Flags::WRITE,
    };
    Command {
        id: CommandId(id),
        spec: Spec {
            name,
            arity,
            flags,
            ..Spec::EMPTY
        },
        handler,
    }
}

/// What runs a command. `args[0]` is the name, and [`Spec::check`] has accepted the call.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Changes nothing; runs where the data is, through no log.
    Read(for<'k> fn(&'k ShardState, &[&[u8]], ReadContext) -> Reply<'k>),
    /// Runs as part of a committed entry, the same on every replica.
    Write(fn(&mut ShardState, &[&[u8]], WriteContext) -> Reply<'static>),
    /// A write that may take so much out of the keyspace that freeing it is worth a thread.
    Flush(fn(&mut ShardState, &[&[u8]], WriteContext) -> Applied),
}

impl Handler {
    /// Whether it goes through the log.
    pub const fn is_write(&self) -> bool {
        !matches!(self, Handler::Read(_))
    }
}

/// Makes a [`Handler::Read`] of a function whose [`Outcome`](crate::argument::Outcome) may be a refusal.
/// It takes the [`Keyspace`], or the [`ShardState`] if it needs more than keys and values.
/// Further arguments are passed after the context, so that a family of commands shares one function.
macro_rules! reads {
    ($run:ident $(, $more:expr)*) => {
        $crate::Handler::Read(|state, args, context| {
            $run(state, args, context $(, $more)*).unwrap_or_else(|refusal| refusal)
        })
    };
}

/// Makes a [`Handler::Write`] in the same way.
macro_rules! writes {
    ($run:ident $(, $more:expr)*) => {
        $crate::Handler::Write(|state, args, context| {
            $run(state, args, context $(, $more)*).unwrap_or_else(|refusal| refusal)
        })
    };
}

/// Makes an [`Estimate`] of a function that takes further arguments.
macro_rules! estimates {
    ($run:ident $(, $more:expr)*) => {
        |args, state, db| $run(args, state, db $(, $more)*)
    };
}

pub(crate) use {estimates, reads, writes};

/// What a read knows beside its arguments.
#[derive(Clone, Copy, Debug)]
pub struct ReadContext {
    /// The database.
    pub db: Db,
    /// The time at which expiry is judged: the later of the last stamp and the reader's clock.
    pub now: Timestamp,
    /// What picks for RANDOMKEY and its kin.
    pub random: u64,
}

/// What a write knows beside its arguments.
#[derive(Clone, Copy, Debug)]
pub struct WriteContext {
    /// The database.
    pub db: Db,
    /// The stamp of the entry, which the keyspace has been told already.
    pub stamp: Timestamp,
    /// The seed of the entry, mixed with the command's place in it.
    pub seed: u64,
}

impl WriteContext {
    /// For a read within an entry, which sees the stamp as the time.
    pub(crate) fn for_read(self) -> ReadContext {
        ReadContext {
            db: self.db,
            now: self.stamp,
            random: self.seed,
        }
    }
}

/// What became of a command that was applied.
pub struct Applied {
    /// The answer.
    pub reply: Reply<'static>,
    /// What a flush took out; dropping it may take long, so the caller chooses where. Boxed, as it
    /// is rare.
    pub discarded: Option<Box<Discarded>>,
}

impl From<Reply<'static>> for Applied {
    #[inline]
    fn from(reply: Reply<'static>) -> Applied {
        Applied {
            reply,
            discarded: None,
        }
    }
}

/// Runs a decoded command on a replica. A read, which a transaction may have in the log, sees the
/// stamp as the time.
#[inline]
pub fn apply(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
) -> Applied {
    debug_assert_eq!(
        state.stamp(),
        context.stamp,
        "the entry's stamp is set before its commands"
    );
    if eviction::is_refused(state, command) {
        return eviction::refusal(state).into();
    }
    run_handler(state, command, args, context)
}

/// The same inside a transaction or script that was admitted: only the hard ceiling of the budget refuses it.
pub(crate) fn apply_if_full(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
) -> Applied {
    if eviction::exceeds_headroom(state, command, context.db, args) {
        return eviction::NO_MEMORY.into();
    }
    run_within(state, command, args, context, transient::limit)
}

/// Runs a command, whatever its predicted growth.
pub(crate) fn run_handler(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
) -> Applied {
    run_within(state, command, args, context, |_| usize::MAX)
}

/// The same, with a limit on the reply of a read.
#[inline]
pub(crate) fn run_within(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
    read_limit: fn(&Keyspace) -> usize,
) -> Applied {
    match command.handler {
        Handler::Write(run) => run(state, args, context).into(),
        Handler::Read(run) => {
            let before = Lookups::of_thread();
            let reply =
                run(state, args, context.for_read()).into_owned_within(|| read_limit(state));
            state.metrics.note_reads_in_entry(before);
            reply.into()
        }
        Handler::Flush(run) => run(state, args, context),
    }
}

const SUBJECTS: &[&[Command]] = &[
    crate::strings::COMMANDS,
    crate::many::COMMANDS,
    crate::ranges::COMMANDS,
    crate::counters::COMMANDS,
    crate::counters::bounded::COMMANDS,
    crate::compared::COMMANDS,
    crate::lcs::COMMANDS,
    crate::keys::COMMANDS,
    crate::expiry::COMMANDS,
    crate::scan::COMMANDS,
    crate::object::COMMANDS,
    crate::dump::COMMANDS,
    crate::database::COMMANDS,
    crate::hashes::COMMANDS,
    crate::hashes::expiry::COMMANDS,
    crate::sets::COMMANDS,
    crate::sets::combining::COMMANDS,
    crate::sorted_sets::COMMANDS,
    crate::sorted_sets::ranges::COMMANDS,
    crate::sorted_sets::popping::COMMANDS,
    crate::sorted_sets::combining::COMMANDS,
    crate::lists::COMMANDS,
    crate::lists::moving::COMMANDS,
    crate::bitmaps::COMMANDS,
    crate::bitmaps::fields::COMMANDS,
    crate::sort::COMMANDS,
    crate::streams::COMMANDS,
    crate::streams::reading::COMMANDS,
    crate::streams::groups::COMMANDS,
    crate::streams::pending::COMMANDS,
    crate::streams::info::COMMANDS,
    crate::streams::deleting::COMMANDS,
    crate::streams::releasing::COMMANDS,
    crate::streams::idmp::COMMANDS,
    crate::scripts::COMMANDS,
    crate::lists::blocking::COMMANDS,
    crate::sorted_sets::blocking::COMMANDS,
    crate::scripts::functions::COMMANDS,
    crate::geo::COMMANDS,
    crate::geo::search::COMMANDS,
    crate::hyperloglog::COMMANDS,
];

const COUNT: usize = {
    let mut count = 0;
    let mut subject = 0;
    while subject < SUBJECTS.len() {
        count += SUBJECTS[subject].len();
        subject += 1;
    }
    count
};

static TABLE: [Command; COUNT] = {
    let mut table = [SUBJECTS[0][0]; COUNT];
    let (mut at, mut subject) = (0, 0);
    while subject < SUBJECTS.len() {
        let mut index = 0;
        while index < SUBJECTS[subject].len() {
            table[at] = SUBJECTS[subject][index];
            at += 1;
            index += 1;
        }
        subject += 1;
    }
    table
};

/// Every data command, subject by subject.
pub static COMMANDS: &[Command] = &TABLE;

/// Ids stay below this, the end of the last range in [`Command::format`].
const IDS: usize = 900;
const NONE: u16 = u16::MAX;

/// The index into [`COMMANDS`] of each id.
static BY_ID: [u16; IDS] = {
    let mut by_id = [NONE; IDS];
    let mut index = 0;
    while index < COUNT {
        let id = TABLE[index].id.0 as usize;
        assert!(by_id[id] == NONE, "two commands share an id");
        by_id[id] = index as u16;
        index += 1;
    }
    by_id
};

/// The command of that id.
pub fn by_id(id: CommandId) -> Option<&'static Command> {
    let index = *BY_ID.get(usize::from(id.0))?;
    COMMANDS.get(usize::from(index))
}

const BUCKETS: usize = 1024;
const _: () = assert!(
    COUNT * 2 <= BUCKETS,
    "half of the buckets stay free, so that misses end soon"
);

/// Open addressing over the names, each bucket an index into [`COMMANDS`].
static BY_NAME: [u16; BUCKETS] = {
    let mut buckets = [NONE; BUCKETS];
    let mut index = 0;
    while index < COUNT {
        let mut bucket = bucket_of(TABLE[index].spec.name.as_bytes());
        while buckets[bucket] != NONE {
            bucket = (bucket + 1) % BUCKETS;
        }
        buckets[bucket] = index as u16;
        index += 1;
    }
    buckets
};

/// For each of [`COMMANDS`], the [`folded`] name if equal lengths and words imply equal names, or else 0.
static FOLDED: [u64; COUNT] = {
    let mut words = [0; COUNT];
    let mut index = 0;
    while index < COUNT {
        let name = TABLE[index].spec.name.as_bytes();
        let mut letters = 0;
        while letters < name.len() && name[letters].is_ascii_lowercase() {
            letters += 1;
        }
        if letters == name.len() && matches!(letters, 3..=8) {
            words[index] = folded(name);
        }
        index += 1;
    }
    words
};

/// The first and the last four bytes of a name, or all three, with the bit set that makes a letter lower case.
#[inline]
const fn folded(name: &[u8]) -> u64 {
    let bytes = match (name.first_chunk(), name.last_chunk(), name) {
        (Some(first), Some(last), _) => {
            (u32::from_le_bytes(*first) as u64) << 32 | u32::from_le_bytes(*last) as u64
        }
        (_, _, &[first, second, third]) => u32::from_le_bytes([first, second, third, 0]) as u64,
        _ => 0,
    };
    bytes | u64::from_le_bytes([0x20; 8])
}

#[inline]
const fn bucket_of(name: &[u8]) -> usize {
    const SHIFT: u32 = u64::BITS - BUCKETS.ilog2();
    let word = folded(name) ^ name.len() as u64;
    (word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> SHIFT) as usize
}

/// The command of that name, in any case.
#[inline]
pub fn by_name(name: &[u8]) -> Option<&'static Command> {
    let (word, mut bucket) = (folded(name), bucket_of(name));
    loop {
        let index = usize::from(BY_NAME[bucket]);
        let command = TABLE.get(index)?;
        if command.spec.name.len() == name.len()
            && (FOLDED[index] == word || crate::argument::is(name, command.spec.name))
        {
            return Some(command);
        }
        bucket = (bucket + 1) % BUCKETS;
    }
}

/// The command of that name, if `format` has it.
pub(crate) fn by_name_in(format: Format, name: &[u8]) -> Option<&'static Command> {
    by_name(name)?.in_format(format)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These stand in the logs of every cluster: rows may be added, never changed or used again.
    const IDS_FOREVER: &[(u16, &str)] = &[
        (1, "get"),
        (2, "set"),
        (3, "setnx"),
        (4, "setex"),
        (5, "psetex"),
        (6, "getex"),
        (7, "getdel"),
        (8, "getset"),
        (9, "mget"),
        (10, "mset"),
        (11, "msetnx"),
        (12, "append"),
        (13, "strlen"),
        (14, "getrange"),
        (15, "substr"),
        (16, "setrange"),
        (17, "incr"),
        (18, "decr"),
        (19, "incrby"),
        (20, "decrby"),
        (21, "incrbyfloat"),
        (22, "lcs"),
        (350, "digest"),
        (351, "delex"),
        (352, "delifeq"),
        (353, "msetex"),
        (354, "increx"),
        (23, "del"),
        (24, "unlink"),
        (25, "exists"),
        (26, "touch"),
        (27, "type"),
        (28, "rename"),
        (29, "renamenx"),
        (30, "copy"),
        (31, "move"),
        (32, "expire"),
        (33, "pexpire"),
        (34, "expireat"),
        (35, "pexpireat"),
        (36, "ttl"),
        (37, "pttl"),
        (38, "expiretime"),
        (39, "pexpiretime"),
        (40, "persist"),
        (41, "scan"),
        (42, "keys"),
        (43, "randomkey"),
        (44, "object"),
        (270, "dump"),
        (271, "restore"),
        (272, "restore-asking"),
        (45, "dbsize"),
        (46, "flushdb"),
        (47, "flushall"),
        (49, "hset"),
        (50, "hsetnx"),
        (51, "hmset"),
        (52, "hget"),
        (53, "hmget"),
        (54, "hgetall"),
        (55, "hkeys"),
        (56, "hvals"),
        (57, "hlen"),
        (58, "hstrlen"),
        (59, "hexists"),
        (60, "hdel"),
        (61, "hincrby"),
        (62, "hincrbyfloat"),
        (63, "hscan"),
        (64, "hrandfield"),
        (70, "sadd"),
        (71, "srem"),
        (72, "sismember"),
        (73, "smismember"),
        (74, "smembers"),
        (75, "scard"),
        (76, "spop"),
        (77, "srandmember"),
        (78, "smove"),
        (79, "sinter"),
        (80, "sintercard"),
        (81, "sinterstore"),
        (82, "sunion"),
        (83, "sunionstore"),
        (84, "sdiff"),
        (85, "sdiffstore"),
        (86, "sscan"),
        (120, "zadd"),
        (121, "zincrby"),
        (122, "zrem"),
        (123, "zscore"),
        (124, "zmscore"),
        (125, "zcard"),
        (126, "zcount"),
        (127, "zlexcount"),
        (128, "zrank"),
        (129, "zrevrank"),
        (130, "zrange"),
        (131, "zrangestore"),
        (132, "zrangebyscore"),
        (133, "zrevrangebyscore"),
        (134, "zrangebylex"),
        (135, "zrevrangebylex"),
        (136, "zrevrange"),
        (137, "zremrangebyrank"),
        (138, "zremrangebyscore"),
        (139, "zremrangebylex"),
        (140, "zpopmin"),
        (141, "zpopmax"),
        (142, "zmpop"),
        (143, "zrandmember"),
        (144, "zscan"),
        (145, "zunion"),
        (146, "zunionstore"),
        (147, "zinter"),
        (148, "zinterstore"),
        (149, "zintercard"),
        (150, "zdiff"),
        (151, "zdiffstore"),
        (90, "lpush"),
        (91, "rpush"),
        (92, "lpushx"),
        (93, "rpushx"),
        (94, "lpop"),
        (95, "rpop"),
        (96, "llen"),
        (97, "lrange"),
        (98, "lindex"),
        (99, "lset"),
        (100, "linsert"),
        (101, "lrem"),
        (102, "ltrim"),
        (103, "lpos"),
        (104, "lmove"),
        (105, "rpoplpush"),
        (106, "lmpop"),
        (190, "setbit"),
        (191, "getbit"),
        (192, "bitcount"),
        (193, "bitpos"),
        (194, "bitop"),
        (195, "bitfield"),
        (196, "bitfield_ro"),
        (200, "sort"),
        (201, "sort_ro"),
        (160, "xadd"),
        (161, "xlen"),
        (162, "xrange"),
        (163, "xrevrange"),
        (164, "xdel"),
        (165, "xtrim"),
        (166, "xread"),
        (167, "xreadgroup"),
        (168, "xgroup"),
        (169, "xack"),
        (170, "xpending"),
        (171, "xclaim"),
        (172, "xautoclaim"),
        (173, "xinfo"),
        (174, "xsetid"),
        (340, "xdelex"),
        (341, "xackdel"),
        (342, "xnack"),
        (343, "xcfgset"),
        (344, "xidmprecord"),
        (230, "eval"),
        (231, "evalsha"),
        (232, "eval_ro"),
        (233, "evalsha_ro"),
        (234, "script"),
        (250, "blpop"),
        (251, "brpop"),
        (252, "blmove"),
        (253, "brpoplpush"),
        (254, "blmpop"),
        (255, "bzpopmin"),
        (256, "bzpopmax"),
        (257, "bzmpop"),
        (235, "function"),
        (236, "fcall"),
        (237, "fcall_ro"),
        (205, "geoadd"),
        (206, "geodist"),
        (207, "geohash"),
        (208, "geopos"),
        (209, "geosearch"),
        (210, "geosearchstore"),
        (211, "georadius"),
        (212, "georadius_ro"),
        (213, "georadiusbymember"),
        (214, "georadiusbymember_ro"),
        (220, "pfadd"),
        (221, "pfcount"),
        (222, "pfmerge"),
        (223, "pfdebug"),
        (224, "pfselftest"),
        (320, "hexpire"),
        (321, "hpexpire"),
        (322, "hexpireat"),
        (323, "hpexpireat"),
        (324, "httl"),
        (325, "hpttl"),
        (326, "hexpiretime"),
        (327, "hpexpiretime"),
        (328, "hpersist"),
        (329, "hgetex"),
        (330, "hsetex"),
        (331, "hgetdel"),
        (332, "swapdb"),
    ];

    #[test]
    fn ids_never_change() {
        let ids: Vec<_> = COMMANDS
            .iter()
            .map(|command| (command.id.0, command.spec.name))
            .collect();
        assert_eq!(
            ids.len(),
            IDS_FOREVER.len(),
            "a new command has its row in the list"
        );
        for row in IDS_FOREVER {
            assert!(ids.contains(row), "{row:?}");
            assert_eq!(
                by_id(CommandId(row.0)).map(|command| command.spec.name),
                Some(row.1)
            );
        }
        assert!(by_id(CommandId(0)).is_none());
        assert!(by_id(CommandId(u16::MAX)).is_none());
    }

    #[test]
    fn names_are_found_in_any_case() {
        for command in COMMANDS {
            let name = command.spec.name;
            for name in [name.to_owned(), name.to_ascii_uppercase()] {
                let found = by_name(name.as_bytes()).map(|found| found.id);
                assert_eq!(found, Some(command.id), "{name}");
            }
        }
        for name in [
            &b""[..],
            b"gett",
            b"ge",
            b"object|freq",
            &[b'g'; 1000],
            b"\xff",
        ] {
            assert!(by_name(name).is_none());
        }
    }

    #[test]
    fn a_changed_byte_matches_only_as_the_other_case_of_a_letter() {
        for command in COMMANDS {
            let name = command.spec.name.as_bytes();
            for (at, byte) in (0..name.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
                let mut changed = name.to_vec();
                changed[at] = byte;
                let is_found = by_name(&changed).is_some_and(|found| found.id == command.id);
                assert_eq!(is_found, changed.eq_ignore_ascii_case(name), "{changed:?}");
            }
        }
    }

    #[test]
    fn records_are_complete() {
        for command in COMMANDS {
            let Spec {
                name,
                arity,
                group,
                since,
                summary,
                complexity,
                ..
            } = command.spec;
            assert_eq!(name, name.to_ascii_lowercase());
            assert_ne!(arity, 0, "{name}");
            for text in [group, since, summary, complexity] {
                assert!(!text.is_empty(), "{name}");
            }
            for subcommand in command.spec.subcommands {
                assert!(
                    subcommand.name.starts_with(&format!("{name}|")),
                    "{}",
                    subcommand.name
                );
                assert!(!subcommand.summary.is_empty(), "{}", subcommand.name);
            }
        }
    }
}
