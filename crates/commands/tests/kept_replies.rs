//! The replies that a follower keeps for a coordinator whose answer was lost.

use base::{Db, Format, ShardId};
use commands::cross::batch::{STAGE, Units};
use commands::cross::commit::{NOT_KEPT, RUN, Run};
use commands::cross::protocol::run_unread;
use commands::{Command, Reply, WriteContext, apply, by_name};
use keyspace::{ShardState, TransactionId};

fn write(state: &mut ShardState, command: &'static Command, args: &[&[u8]]) -> Reply<'static> {
    let context = WriteContext {
        db: Db::default(),
        stamp: state.stamp(),
        seed: 0,
    };
    apply(state, command, args, context).reply
}

/// Commits `LLEN` and that call on a follower, which then leads and is asked again.
fn replies_after_failover(call: &[&[u8]]) -> Reply<'static> {
    let command = |name: &[u8]| by_name(name).expect("it is a command");
    let (state, mut units) = (&mut ShardState::new(1), Units::default());
    state.set_format(Format::LATEST);
    write(state, command(b"rpush"), &[b"rpush", b"jobs", b"first"]);
    for args in [&[&b"llen"[..], b"jobs"], call] {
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
    drop(run_unread(state, &RUN, &run));
    write(state, &RUN, &[b"run", &run])
}

#[test]
fn a_follower_keeps_the_reads_beside_a_pop() {
    assert_eq!(
        replies_after_failover(&[b"lpop", b"jobs"]),
        Reply::Array(vec![Reply::ONE, Reply::bulk(b"first")])
    );
    assert_eq!(
        replies_after_failover(&[b"set", b"k", b"v"]),
        Reply::Array(vec![NOT_KEPT, Reply::Ok])
    );
}
