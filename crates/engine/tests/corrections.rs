//! A transaction that is prepared on a shard while its time is set back.

use base::{Db, ShardId, Timestamp};
use engine::cross::batch::{STAGE, Units};
use engine::cross::commit::{RUN, Run};
use engine::log::BatchHeader;
use engine::{Command, Meter, Reply, WriteContext, apply, by_name};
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

fn call(state: &mut ShardState, command: &'static Command, args: &[&[u8]]) -> Reply<'static> {
    let meter = Meter::default();
    let context = WriteContext::new(Db::default(), state.stamp(), 0, &meter);
    apply(state, command, args, context).reply
}

fn words(line: &str) -> (&'static Command, Vec<&[u8]>) {
    let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
    (by_name(args[0]).unwrap(), args)
}

/// The replies to the reads after the writes' transaction, and a correction that came 100 ms after its time.
fn replies(writes: [&str; 2], reads: [&str; 2], runs_first: bool) -> [Reply<'static>; 2] {
    let (state, mut units) = (&mut ShardState::new(1), Units::default());
    for (command, args) in writes.map(words) {
        units.push(0, command, Db::default(), &args);
    }
    let (home, time) = (ShardId(0), Timestamp::from_millis(WRONG));
    let (nonce, epoch, skipped) = (1, 0, Vec::new());
    let id = TransactionId { nonce, home, epoch };
    begin(state, WRONG, false);
    let staged = units.stage_argument(id, (1000, time), &[home]);
    call(state, &STAGE, &[b"batch-stage", &staged]);
    let run = Run { id, time, skipped }.encode(true, &[]);
    begin(state, WRONG + 100, false);
    if !runs_first {
        begin(state, RIGHT, true);
    }
    call(state, &RUN, &[b"run", &run]);
    begin(state, RIGHT, true);
    assert_eq!(state.stamp().millis(), RIGHT);
    reads.map(words).map(|it| call(state, it.0, &it.1))
}

#[test]
fn the_same_keys_expire_whether_it_runs_before_or_after_the_correction() {
    let writes = ["set short 1 px 50", "set long 1 px 500"];
    for runs_first in [true, false] {
        let found = replies(writes, ["exists short", "exists long"], runs_first);
        assert_eq!(found, [Reply::ZERO, Reply::ONE]);
    }
}

#[test]
fn so_do_the_same_hash_fields() {
    let writes = [
        "hsetex key px 50 fields 1 short 1",
        "hsetex key px 500 fields 1 long 1",
    ];
    let reads = ["hexists key short", "hexists key long"];
    for runs_first in [true, false] {
        let found = replies(writes, reads, runs_first);
        assert_eq!(found, [Reply::ZERO, Reply::ONE]);
    }
}
