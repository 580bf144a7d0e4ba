use std::collections::BTreeMap;
use std::io::Cursor;

use base::{Db, Format};
use command_spec::apply::apply;
use command_spec::{Meter, Reply, WriteContext};
use keyspace::{Absent, Idmp, ShardState, StreamId, View};
use rdb::{File, Part};

use super::*;
use crate::dump::reading::put;
use crate::tests::by_name;

/// Each key's expiry and DUMP payload.
type Content = BTreeMap<Vec<u8>, (Option<u64>, Vec<u8>)>;

fn payload(value: View<'_>) -> Vec<u8> {
    crate::dump::writing::payload(value, Format::V2, Timestamp::ZERO)
}

fn run(keyspace: &mut ShardState, call: &str) {
    let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
    let meter = Meter::default();
    let context = WriteContext::new(Db::default(), keyspace.stamp(), 0, &meter);
    let reply = apply(keyspace, by_name(args[0]).unwrap(), &args, context).reply;
    assert!(!matches!(reply, Reply::Error(_)), "{call}: {reply:?}");
}

fn add_every_type(keyspace: &mut ShardState, len: usize) {
    for n in 1..=len {
        for call in [
            format!("rpush list{len} {n:040}"),
            format!("rpush expired{len} {n:040}"),
            format!("sadd set{len} {n:040}"),
            format!("sadd numbers{len} {n}"),
            format!("zadd zset{len} {n}.5 {n:040}"),
            format!("hset hash{len} {n} {n:040}"),
            format!("hset hashttl{len} {n} {n:040}"),
            format!("xadd stream{len} {n} field {n:040}"),
            format!("xadd nacked{len} {n} field {n:040}"),
        ] {
            run(keyspace, &call);
        }
    }
    for call in [
        format!("set string{len} text pxat 5000"),
        format!("pexpireat hash{len} 7000"),
        format!("pexpireat expired{len} 10"),
        format!("xgroup create empty{len} g 0 mkstream"),
        format!("xgroup create stream{len} g 0"),
        format!("xreadgroup group g reader streams stream{len} >"),
        format!("xdel stream{len} 1"),
        // It has no active time.
        format!("xgroup createconsumer stream{len} g idle"),
        format!("xgroup create nacked{len} g 0"),
    ] {
        run(keyspace, &call);
    }
    let (db, id) = (Db::default(), StreamId { ms: 2, seq: 0 });
    let key = format!("hashttl{len}");
    let changed = keyspace.change_hash(db, key.as_bytes(), Absent::Create, |hash| {
        // The first has expired when the snapshot begins.
        for n in (1..=len).step_by(2) {
            let expires_at = Timestamp::from_millis(9 + n as u64);
            assert!(hash.set_expiry(n.to_string().as_bytes(), Some(expires_at)));
        }
    });
    assert_eq!(changed, Ok(Some(())));
    let key = format!("nacked{len}");
    let changed = keyspace.change_stream_metadata(db, key.as_bytes(), |stream| {
        stream.set_idmp(Idmp {
            max_size: 7,
            ..Idmp::default()
        });
        assert!(stream.record_idmp(b"producer", b"iid", id));
        stream.change_group(b"g", |group| group.release(id, 3))
    });
    assert_eq!(changed, Ok(Some(Some(()))));
}

fn transcode(snapshot: &[u8]) -> io::Result<Content> {
    let mut file = RdbFile::new(Vec::new(), Timestamp::from_millis(0))?;
    file.shard(ShardId(0), 1, Cursor::new(snapshot), |_| {
        ExportedConfig::default()
    })?;
    let bytes = file.finish()?;
    let (mut file, mut content) = (File::open(&bytes[..]).unwrap(), Content::new());
    while let Some(Part::Entry(entry)) = file.next_part().unwrap() {
        let mut value = entry.value.unwrap();
        if ["set", "numbers", "hash"]
            .iter()
            .any(|name| entry.key.starts_with(name.as_bytes()))
        {
            // A keyspace with the source's seed puts the members in the source's order.
            let (mut copy, db) = (ShardState::new(7), Db::default());
            assert!(
                put(
                    &mut copy,
                    db,
                    b"key",
                    None,
                    rdb::Value::read(&value).unwrap()
                )
                .is_ok()
            );
            value = payload(copy.view(copy.entry(db, b"key").unwrap()));
        } else {
            rdb::seal_oldest(&mut value);
        }
        assert!(
            content
                .insert(entry.key, (entry.expires_at, value))
                .is_none()
        );
    }
    Ok(content)
}

#[test]
fn the_file_holds_what_dump_gave_when_the_snapshot_began() {
    let mut keyspace = ShardState::new(7);
    // Packed, in one slice, and in several.
    for len in [3, 600, 3000] {
        add_every_type(&mut keyspace, len);
    }
    keyspace.set_stamp(Timestamp::from_millis(10));
    let mut expected = Content::new();
    keyspace.for_each(Db::default(), keyspace.stamp(), &mut |entry| {
        let expires_at = entry.expires_at().map(Timestamp::millis);
        expected.insert(
            entry.key().to_vec(),
            (expires_at, payload(keyspace.view(entry))),
        );
    });
    assert_eq!(expected.len(), 30);

    let mut snapshot = Vec::new();
    keyspace.begin_snapshot();
    run(&mut keyspace, "rename hash3 renamed");
    while !keyspace.snapshot_step(1, &mut snapshot) {
        run(&mut keyspace, "lpop list3000");
    }
    let found = transcode(&snapshot).unwrap();
    assert!(found.keys().eq(expected.keys()));
    for (key, value) in found {
        assert!(value == expected[&key], "{}", key.escape_ascii());
    }
}

#[test]
fn a_truncated_or_damaged_snapshot_is_an_error() {
    let (mut keyspace, mut snapshot) = (ShardState::new(7), Vec::new());
    add_every_type(&mut keyspace, 2);
    keyspace.begin_snapshot();
    while !keyspace.snapshot_step(1 << 20, &mut snapshot) {}
    assert_eq!(transcode(&snapshot).unwrap().len(), 11);
    for at in 0..snapshot.len() {
        assert!(transcode(&snapshot[..at]).is_err(), "truncated at {at}");
        snapshot[at] ^= 0x40;
        assert!(transcode(&snapshot).is_err(), "flipped at {at}");
        snapshot[at] ^= 0x40;
    }
}
