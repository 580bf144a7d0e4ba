//! Loads arbitrary bytes as RDB values, from RESTORE payloads and from dump files.
//!
//! Shared by the tests and by the fuzz targets `restore` and `dump_file`.

use std::collections::BTreeSet;

use base::{Db, Format, Timestamp};
use engine::{Handler, Meter, ReadContext, Reply, WriteContext, apply, by_name};
use keyspace::ShardState;
use rdb::{File, Part, Value};

/// Calls that read and change a value in ways that would expose internal corruption. A value of another type refuses them.
const CALLS: &[&str] = &[
    "pfcount key",
    "pfadd key a b c",
    "pfmerge merged key key",
    "pfdebug getreg key",
    "lset key -1 x",
    "lrem key 0 x",
    "lpush key y",
    "hincrby key x 1",
    "hpexpireat key 7 fields 2 g x",
    "hpersist key fields 1 f",
    "hdel key x",
    "sadd key 5",
    "srem key 5",
    "zadd key 1 x",
    "zrank key x",
    "zremrangebyrank key 0 0",
    "xadd key * field value",
    "xdel key 1-1",
    "xrange key - +",
    "xinfo stream key full",
    "xautoclaim key group consumer 0 0",
    "xreadgroup group group consumer streams key >",
    "xnack key g fail ids 1 1-0",
    "xreadgroup group g c claim 0 streams key >",
    "xadd key idmp p i * field value",
    "xtrim key maxlen 2",
    "setbit key 7 1",
    "bf.madd key a b c",
    "bf.debug key",
    "vadd key values 3 1 2 4 x",
    "vsim key ele a count 1 ef 1 filter .year",
    "vlinks key a withscores",
    "vemb key a",
    "vrem key a",
];

fn call(keyspace: &mut ShardState, args: &[&[u8]]) -> Reply<'static> {
    let command = by_name(args[0]).unwrap();
    if let Handler::Read(run) = command.handler {
        let meter = Meter::default();
        let context = ReadContext::new(Db::default(), Timestamp::ZERO, 0, &meter);
        return match run(keyspace, args, context) {
            Reply::Bulk(bytes) => Reply::Bulk(bytes.into_owned().into()),
            _ => Reply::Null,
        };
    }
    let meter = Meter::default();
    let context = WriteContext::new(Db::default(), Timestamp::ZERO, 0, &meter);
    apply(keyspace, command, args, context).reply
}

fn restore(keyspace: &mut ShardState, key: &[u8], payload: &[u8]) -> bool {
    call(keyspace, &[b"restore", key, b"0", payload, b"replace"]) == Reply::Ok
}

fn dump(keyspace: &mut ShardState, key: &[u8]) -> Option<Vec<u8>> {
    match call(keyspace, &[b"dump", key]) {
        Reply::Bulk(payload) => Some(payload.into_owned()),
        _ => None,
    }
}

/// Takes a value as RESTORE would, with the footers of Redis 7.2 (in format 1), Redis 8.8 and Valkey 9.
///
/// # Panics
/// If a refused RESTORE changes the keyspace, or if the value does not survive a DUMP and RESTORE, before or after some calls.
pub(crate) fn check(value: &[u8]) {
    check_as(value, 11, Format::V1);
    check_as(value, 14, Format::LATEST);
    // The only type that Valkey reads differently.
    if value.first() == Some(&22) {
        check_as(value, 80, Format::LATEST);
    }
}

fn check_as(value: &[u8], version: u16, format: Format) {
    let mut payload = value.to_vec();
    rdb::seal(&mut payload, version);
    let mut keyspace = ShardState::new(1);
    keyspace.set_format(format);
    assert!(restore(
        &mut keyspace,
        b"key",
        &rdb::Writer::of_string(b"before")
    ));
    let before = dump(&mut keyspace, b"key");
    if !restore(&mut keyspace, b"key", &payload) {
        assert_eq!(dump(&mut keyspace, b"key"), before);
        return;
    }
    check_copy(&mut keyspace);
    keyspace.set_format(Format::LATEST);
    for words in CALLS {
        let args: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        call(&mut keyspace, &args);
    }
    check_copy(&mut keyspace);
}

fn check_copy(keyspace: &mut ShardState) {
    if let Some(first) = dump(keyspace, b"key") {
        assert!(restore(keyspace, b"copy", &first));
        let second = dump(keyspace, b"copy").unwrap();
        match expiring_fields(&first) {
            Some(fields) => assert_eq!(expiring_fields(&second), Some(fields)),
            None => assert_eq!(second, first),
        }
    }
}

type Field = (Vec<u8>, Vec<u8>, Option<u64>);

/// The fields of a hash with expiries. Their order differs between a table and a copy that is small enough to be packed.
fn expiring_fields(payload: &[u8]) -> Option<BTreeSet<Field>> {
    let (24, Value::Hash(hash)) = (
        payload[0],
        Value::read(rdb::open(payload).unwrap()).unwrap(),
    ) else {
        return None;
    };
    let mut fields = BTreeSet::new();
    let read = hash.for_each(&mut |field, value, expires_at| {
        fields.insert((field.to_vec(), value.to_vec(), expires_at));
        Ok(())
    });
    read.unwrap();
    Some(fields)
}

/// Reads a dump file of Redis and of Valkey after its head, to its end or to where it is damaged, and takes all its values.
///
/// # Panics
/// As [`check`], and when more is read than there is.
pub(crate) fn check_file(after_head: &[u8]) {
    for head in [b"REDIS0014", b"VALKEY080"] {
        let bytes = [head, after_head].concat();
        let mut file = File::open(&bytes[..]).unwrap();
        while let Ok(Some(part)) = file.next_part() {
            if let Part::Entry(entry) = part
                && let Ok(value) = entry.value
                // The other types are the same in both.
                && (head == b"REDIS0014" || value[0] == 22)
            {
                check_as(&value, rdb::VERSION_READ, Format::LATEST);
            }
        }
        assert!(file.offset() <= bytes.len() as u64);
    }
}
