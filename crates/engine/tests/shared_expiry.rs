//! Transactions that read one key at different times, on a shard whose clock is behind theirs.

use base::{Db, Format, ShardId, Timestamp};
use engine::cross::Outcome;
use engine::cross::Work;
use engine::cross::protocol::{self, COMMIT, DECIDE, LOCK, PREPARE, Proposal, Terms};
use engine::{Command, Meter, Reply, WriteContext, apply, by_name};
use keyspace::{Mode, ShardState, TransactionId};

const NOW: u64 = 100;
const EXPIRY: u64 = 200;
const VALUE: Reply<'static> = Reply::Bulk(std::borrow::Cow::Borrowed(b"value"));

struct Shard(ShardState);

fn id(nonce: u64) -> TransactionId {
    TransactionId {
        nonce,
        home: ShardId(0),
        epoch: 0,
    }
}

fn read() -> Work {
    let mut work = Work::default();
    work.push(by_name(b"get").unwrap(), Db::default(), &[b"get", b"key"]);
    work
}

impl Shard {
    fn new() -> Shard {
        let mut shard = Shard(ShardState::new(1));
        shard.0.set_stamp(Timestamp::from_millis(NOW));
        let expiry = EXPIRY.to_string();
        let args = [&b"key"[..], b"value", b"pxat", expiry.as_bytes()];
        assert_eq!(shard.run(by_name(b"set").unwrap(), &args), Reply::Ok);
        shard
    }

    fn run(&mut self, command: &'static Command, args: &[&[u8]]) -> Reply<'static> {
        let meter = Meter::default();
        let context = WriteContext::new(Db::default(), self.0.stamp(), 0, &meter);
        let args = [&[command.spec.name.as_bytes()], args].concat();
        apply(&mut self.0, command, &args, context).reply
    }

    fn propose(
        &mut self,
        command: &'static Command,
        nonce: u64,
        until: u64,
        expires_at: Option<u64>,
    ) -> Outcome {
        let terms = Terms {
            id: id(nonce),
            timeout_ms: 1,
            time: None,
            until: Timestamp::from_millis(until),
            expires_at: expires_at.map(Timestamp::from_millis),
            has_locks: false,
        };
        Outcome::of(
            command,
            self.run(command, &[&Proposal::encode(terms, &[], &read())]),
        )
    }

    fn commit(&mut self, nonce: u64, time: u64) -> Reply<'static> {
        let argument = protocol::commit_argument(id(nonce), Timestamp::from_millis(time));
        self.run(&COMMIT, &[&argument])
    }
}

fn yes(time: u64, reply: Reply<'static>) -> Outcome {
    Outcome::Yes(Timestamp::from_millis(time), vec![reply])
}

#[test]
fn a_reader_cannot_commit_past_the_expiry_of_a_key_that_it_shares() {
    let mut shard = Shard::new();
    let vote = shard.propose(&PREPARE, 1, 0, None);
    assert_eq!(vote, yes(NOW, Reply::Integer(EXPIRY.cast_signed())));
    assert_eq!(shard.propose(&DECIDE, 2, EXPIRY, None), Outcome::Expiring);
    // The key of another participant.
    assert_eq!(shard.propose(&DECIDE, 3, 150, Some(150)), Outcome::Expiring);
    assert_eq!(shard.propose(&DECIDE, 4, 150, Some(151)), yes(150, VALUE));
    assert_eq!(shard.commit(1, EXPIRY - 1), Reply::Array(vec![VALUE]));
}

#[test]
fn a_later_reader_leaves_an_expired_key_to_an_earlier_one() {
    let mut shard = Shard::new();
    shard.propose(&PREPARE, 1, 0, None);
    shard.0.set_stamp(Timestamp::from_millis(EXPIRY));
    assert_eq!(shard.propose(&DECIDE, 2, 300, None), yes(300, Reply::Null));
    assert_eq!(shard.commit(1, EXPIRY - 1), Reply::Array(vec![VALUE]));
}

#[test]
fn a_key_that_an_exclusive_reader_saw_expired_does_not_return() {
    let mut shard = Shard::new();
    let claim = read().claim_with(Mode::Exclusive);
    shard.run(&LOCK, &[&protocol::lock_argument(id(1), 1, &claim)]);
    assert_eq!(shard.propose(&DECIDE, 1, 300, None), yes(300, Reply::Null));
    assert!(shard.0.entry(Db::default(), b"key").is_none());
}

#[test]
fn the_expiry_of_a_hash_field_counts_too() {
    let mut shard = Shard::new();
    let expiry = EXPIRY.to_string();
    shard.run(by_name(b"del").unwrap(), &[b"key"]);
    let args = [
        &b"key"[..],
        b"pxat",
        expiry.as_bytes(),
        b"fields",
        b"1",
        b"field",
        b"value",
    ];
    assert_eq!(
        shard.run(by_name(b"hsetex").unwrap(), &args),
        Reply::Integer(1)
    );
    assert_eq!(shard.propose(&DECIDE, 1, EXPIRY, None), Outcome::Expiring);
}

#[test]
fn a_commit_raises_the_time_of_the_shard_from_format_3_on() {
    for (format, times) in [(Format::V2, [NOW; 2]), (Format::V3, [150, 160])] {
        let mut shard = Shard::new();
        shard.0.set_format(format);
        assert_eq!(shard.propose(&DECIDE, 1, 150, None), yes(150, VALUE));
        let decided = shard.0.stamp().millis();
        shard.propose(&PREPARE, 2, 0, None);
        shard.commit(2, 160);
        // The next entry was proposed before.
        shard.0.set_stamp(Timestamp::from_millis(NOW));
        assert_eq!([decided, shard.0.stamp().millis()], times);
    }
}
