//! The replies that a follower keeps for a coordinator whose answer was lost.

use base::{Db, Format, ShardId};
use engine::cross::batch::{STAGE, Units};
use engine::cross::commit::{RUN, Run, not_kept};
use engine::cross::protocol::run_unread;
use engine::{Command, Meter, Reply, WriteContext, apply, by_name};
use keyspace::{ShardState, TransactionId};

fn write(state: &mut ShardState, command: &'static Command, args: &[&[u8]]) -> Reply<'static> {
    let meter = Meter::default();
    let context = WriteContext::new(Db::default(), state.stamp(), 0, &meter);
    apply(state, command, args, context).reply
}

/// Commits the calls on a follower, which then leads and is asked again. Returns both answers.
fn replies(element: &[u8], calls: &[&[&[u8]]]) -> [Reply<'static>; 2] {
    let command = |name: &[u8]| by_name(name).expect("it is a command");
    let (state, mut units) = (&mut ShardState::new(1), Units::default());
    state.set_format(Format::LATEST);
    write(state, command(b"rpush"), &[b"rpush", b"jobs", element]);
    for args in calls {
        units.push(0, command(args[0]), Db::default(), args);
    }
    let (home, time) = (ShardId(0), state.stamp());
    let id = TransactionId {
        nonce: 1,
        home,
        epoch: 0,
    };
    write(
        state,
        &STAGE,
        &[
            b"batch-stage",
            &units.stage_argument(id, (1000, time), &[home]),
        ],
    );
    let run = Run {
        id,
        time,
        skipped: Vec::new(),
    }
    .encode(true, &[]);
    [
        run_unread(state, &RUN, &run).reply,
        write(state, &RUN, &[b"run", &run]),
    ]
}

const LLEN: &[&[u8]] = &[b"llen", b"jobs"];

#[test]
fn a_follower_keeps_the_reads_beside_a_write() {
    let [_, kept] = replies(b"first", &[LLEN, &[b"lpop", b"jobs"]]);
    assert_eq!(kept, Reply::Array(vec![Reply::ONE, Reply::bulk(b"first")]));
}

#[test]
fn a_follower_keeps_the_reads_of_a_transaction_that_writes_on_another_shard() {
    let [_, kept] = replies(b"first", &[LLEN]);
    assert_eq!(kept, Reply::Array(vec![Reply::ONE]));
}

#[test]
fn a_follower_stops_reading_when_the_replies_are_too_large_to_keep() {
    let large = vec![b'x'; 300 << 10];
    let [ran, _] = replies(&large, &[&[b"lindex", b"jobs", b"0"], LLEN]);
    assert!(ran == Reply::Array(vec![Reply::bulk(&large), not_kept()]));
}
