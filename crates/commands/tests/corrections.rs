//! A transaction that is prepared on a shard while its time is set back.

use base::{Db, ShardId, Timestamp};
use commands::cross::batch::{STAGE, Units};
use commands::cross::commit::{RUN, Run};
use commands::log::BatchHeader;
use commands::{Command, Reply, WriteContext, apply, by_name};
use keyspace::{ShardState, TransactionId};

const RIGHT: u64 = 1_000_000;
const WRONG: u64 = RIGHT + 3_600_000;

fn begin(state: &mut ShardState, millis: u64, corrects_time: bool) {
    let header = BatchHeader {
        corrects_time,
        ..BatchHeader::new(Timestamp::from_millis(millis), 0)
    };
    header.begin(state);
}

fn call(state: &mut ShardState, command: &'static Command, argument: &[u8]) -> Reply<'static> {
    let context = WriteContext {
        db: Db::default(),
        stamp: state.stamp(),
        seed: 0,
    };
    let args = [command.spec.name.as_bytes(), argument];
    apply(state, command, &args, context).reply
}

/// Which of two keys, with TTLs of 50 and 500 ms, exist after a correction that came 100 ms after their transaction's time.
fn survivors(runs_first: bool) -> [bool; 2] {
    let (state, mut units) = (&mut ShardState::new(1), Units::default());
    let ttls = [&b"50"[..], b"500"];
    for key in ttls {
        let args = [b"set", key, b"value", b"px", key];
        units.push(0, by_name(b"set").unwrap(), Db::default(), &args);
    }
    let (home, time) = (ShardId(0), Timestamp::from_millis(WRONG));
    let (nonce, epoch, skipped) = (1, 0, Vec::new());
    let id = TransactionId { nonce, home, epoch };
    begin(state, WRONG, false);
    let staged = units.stage_argument(id, (1000, time), &[home]);
    call(state, &STAGE, &staged);
    let run = Run { id, time, skipped }.encode(true, &[]);
    begin(state, WRONG + 100, false);
    if !runs_first {
        begin(state, RIGHT, true);
    }
    assert_eq!(call(state, &RUN, &run), Reply::Array(vec![Reply::Ok; 2]));
    begin(state, RIGHT, true);
    assert_eq!(state.stamp().millis(), RIGHT);
    ttls.map(|key| state.entry(Db::default(), key).is_some())
}

#[test]
fn the_same_keys_expire_whether_it_runs_before_or_after_the_correction() {
    assert_eq!([true, false].map(survivors), [[false, true]; 2]);
}
