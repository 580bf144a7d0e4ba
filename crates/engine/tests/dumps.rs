//! RESTORE and DUMP with the encodings after Redis 7.2. `tests/test_dumps.py` compares them with real servers.

use base::{Db, Format, Timestamp};
use engine::{Handler, Meter, ReadContext};
use keyspace::Classes;

use crate::in_process::InProcess;
use crate::samples::{all_samples, is_after_redis_7_2};

const WRONG_FOOTER: &str = "(error) ERR DUMP payload version or checksum are wrong";
const BAD_DATA: &str = "(error) ERR Bad data format";

fn session(format: Format, now_ms: u64) -> InProcess {
    let mut session = InProcess::new(Timestamp::from_millis(now_ms));
    session.keyspace.set_format(format);
    session
}

fn sealed(value: &[u8], version: u16) -> Vec<u8> {
    let mut payload = value.to_vec();
    rdb::seal(&mut payload, version);
    payload
}

fn restore(session: &mut InProcess, payload: &[u8]) -> String {
    let args: [&[u8]; 5] = [b"RESTORE", b"key", b"0", payload, b"REPLACE"];
    session.call(&args).to_string()
}

#[test]
fn only_format_1_refuses_the_later_versions_and_types() {
    let (mut old, mut new) = (session(Format::V1, 1), session(Format::V2, 1));
    for sample in all_samples() {
        let payload = sealed(&sample.value, 11);
        let expected = if is_after_redis_7_2(&sample) {
            BAD_DATA
        } else {
            "OK"
        };
        assert_eq!(restore(&mut old, &payload), expected);
        assert_eq!(restore(&mut new, &payload), "OK");
    }
    let without_checksum = b"\x00\x01v\x0a\0\0\0\0\0\0\0\0\0".to_vec();
    let later = [12, 14, 80].map(|version| sealed(b"\x00\x01v", version));
    for payload in later.iter().chain([&without_checksum]) {
        assert_eq!(restore(&mut old, payload), WRONG_FOOTER);
        assert_eq!(restore(&mut new, payload), "OK");
    }
    assert_eq!(restore(&mut new, &sealed(b"\x00\x01v", 15)), WRONG_FOOTER);
    let array = sealed(b"\x1c\x01\x00\x00\x03\x01v", 14);
    assert_eq!(restore(&mut new, &array), BAD_DATA);
    let no_libraries: [&[u8]; 3] = [b"FUNCTION", b"RESTORE", &sealed(b"", 14)];
    assert_eq!(old.call(&no_libraries).to_string(), WRONG_FOOTER);
    assert_eq!(new.call(&no_libraries).to_string(), "OK");
}

#[test]
fn a_script_in_format_1_dumps_streams_as_redis_7_0_does() {
    let script = "redis.call('xgroup', 'create', 's', 'g', 0, 'mkstream') \
                  redis.call('xgroup', 'createconsumer', 's', 'g', 'idle') \
                  return redis.call('dump', 's'):byte(1)";
    for (format, kind) in [(Format::V1, "(integer) 19"), (Format::V2, "(integer) 21")] {
        let reply = session(format, 1).call(&["EVAL", script, "0"]);
        assert_eq!(reply.to_string(), kind);
    }
}

#[test]
fn fields_that_have_expired_are_reported_and_left_out() {
    // `f` expires at 500, and `g` at 600.
    let hash = sealed(
        b"\x18\xf4\x01\0\0\0\0\0\0\x02\x01\x01f\x01v\x40\x65\x01g\x01v",
        12,
    );
    for (now_ms, len, events) in [
        (499, 2, &["restore"][..]),
        (500, 1, &["restore", "hexpired"]),
        (600, 0, &["restore", "hexpired", "del"]),
    ] {
        let mut session = session(Format::V2, now_ms);
        session.call(&["SET", "key", "before"]);
        session.keyspace.events.want(Classes::ALL);
        assert_eq!(restore(&mut session, &hash), "OK");
        let notices = session.keyspace.events.take();
        let found: Vec<_> = notices.iter().map(|notice| notice.event).collect();
        assert_eq!(found, events);
        let found = session.call(&["HLEN", "key"]).to_string();
        assert_eq!(found, format!("(integer) {len}"));
    }
}

#[test]
fn a_transaction_dumps_a_hash_as_of_its_own_time() {
    let mut session = session(Format::LATEST, 100);
    session.call(&["HSETEX", "key", "PXAT", "200", "FIELDS", "1", "field", "1"]);
    let args: [&[u8]; 2] = [b"DUMP", b"key"];
    let before = session.reply(&args).into_owned();
    session.keyspace.set_stamp(Timestamp::from_millis(300));
    let Handler::Read(dump) = engine::by_name(b"dump").unwrap().handler else {
        panic!("DUMP is a read");
    };
    let meter = Meter::default();
    let context = ReadContext::new(Db::default(), Timestamp::from_millis(100), 0, &meter);
    assert_eq!(dump(&session.keyspace, &args, context), before);
}
