//! The commands that clients may call. [`crate::log`] decodes the internal ones too.

use base::Db;
use command_spec::codec::{self, LogError};
use command_spec::{Command, CommandId, index};
use handlers::keys::memory;

use crate::scripts::{self, INDEX, functions, guarded};

const LISTS: &[&[Command]] = &[&handlers::COMMANDS, scripts::COMMANDS, functions::COMMANDS];

/// Copies of the records that [`by_name`] finds, for listings.
pub static COMMANDS: &[Command] = &index::concat::<{ index::count(LISTS) }>(LISTS);

/// Looks up a client command by id.
#[inline]
pub fn by_id(id: CommandId) -> Option<&'static Command> {
    INDEX.by_id(id)
}

/// Looks up a client command by name, ignoring case.
#[inline(always)]
pub fn by_name(name: &[u8]) -> Option<&'static Command> {
    INDEX.by_name(name)
}

/// Takes one of a transaction's commands from the front of `bytes`; `args` then holds its name and arguments.
pub(crate) fn decode_listed<'a>(
    bytes: &mut &'a [u8],
    args: &mut Vec<&'a [u8]>,
) -> Result<(&'static Command, Db), LogError> {
    args.clear();
    codec::decode_with(bytes, args, called_by_id)
}

/// Looks up a command that a client's call can be translated into. Besides the commands in `COMMANDS`, those are the subcommands that
/// sessions forward to a shard, the wrappers that carry a script's ACL permissions, and a few internal commands.
pub(crate) fn called_by_id(id: CommandId) -> Option<&'static Command> {
    by_id(id)
        .or_else(|| guarded::by_id(id))
        .or_else(|| {
            Some(&handlers::keys::database::SWAPDB_FORMAT1).filter(|swapdb| swapdb.id == id)
        })
        .or_else(|| Some(&memory::USAGE).filter(|usage| usage.id == id))
        .or_else(|| Some(&handlers::keys::keysizes::KEYSIZES).filter(|sizes| sizes.id == id))
        .or_else(|| Some(&crate::messages::QUEUED).filter(|queued| queued.id == id))
        .or_else(|| Some(&crate::searching::SEARCH_HERE).filter(|search| search.id == id))
}

#[cfg(test)]
mod tests {

    use command_spec::Spec;

    use super::*;

    /// These ids are stored in the logs of every cluster: rows may be added, but never changed or reused.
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
        (850, "arcount"),
        (851, "ardel"),
        (852, "ardelrange"),
        (853, "arget"),
        (854, "argetrange"),
        (855, "argrep"),
        (856, "arinfo"),
        (857, "arinsert"),
        (858, "arlastitems"),
        (859, "arlen"),
        (860, "armget"),
        (861, "armset"),
        (862, "arnext"),
        (863, "arop"),
        (864, "arring"),
        (865, "arscan"),
        (866, "arseek"),
        (867, "arset"),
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
        (875, "bf.reserve"),
        (876, "bf.add"),
        (877, "bf.madd"),
        (878, "bf.insert"),
        (879, "bf.exists"),
        (880, "bf.mexists"),
        (881, "bf.card"),
        (882, "bf.info"),
        (883, "bf.debug"),
        (884, "bf.scandump"),
        (885, "bf.loadchunk"),
        (900, "vadd"),
        (901, "vrem"),
        (902, "vsetattr"),
        (903, "vsim"),
        (904, "vcard"),
        (905, "vdim"),
        (906, "vinfo"),
        (907, "vemb"),
        (908, "vgetattr"),
        (909, "vlinks"),
        (910, "vismember"),
        (911, "vrandmember"),
        (912, "vrange"),
        (913, "vloadchunk"),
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
        (820, "json.set"),
        (821, "json.get"),
        (822, "json.mget"),
        (823, "json.mset"),
        (824, "json.merge"),
        (825, "json.del"),
        (826, "json.forget"),
        (827, "json.clear"),
        (828, "json.type"),
        (829, "json.resp"),
        (830, "json.toggle"),
        (831, "json.numincrby"),
        (832, "json.nummultby"),
        (833, "json.numpowby"),
        (834, "json.strlen"),
        (835, "json.strappend"),
        (836, "json.objlen"),
        (837, "json.objkeys"),
        (838, "json.arrlen"),
        (839, "json.arrindex"),
        (840, "json.arrappend"),
        (841, "json.arrinsert"),
        (842, "json.arrpop"),
        (843, "json.arrtrim"),
        (844, "json.debug"),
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

    #[test]
    fn the_swapdb_of_format_1_keeps_its_id_and_stays_a_read() {
        let old = INDEX
            .by_name_in(base::Format::V1, b"swapdb")
            .expect("format 1 has the name");
        assert_eq!((old.id, old.handler.is_write()), (CommandId(48), false));
        let mut queued = Vec::new();
        codec::encode(&mut queued, old.id, Db::default(), &[b"0", b"1"]);
        let decoded = decode_listed(&mut &queued[..], &mut Vec::new());
        assert_eq!(decoded.expect("a transaction may hold it").0.id, old.id);
    }
}
