//! Reads that take no lock wait for a prepared write, which clients may already see at the transaction's home.

use base::{Db, Format, ShardId, SlotMap, Timestamp};
use engine::cross::protocol::{self, HOLDING, LOCK, PREPARE, Proposal, Terms};
use engine::cross::{self, EXPECT, Halt, Work};
use engine::transaction::WATCH;
use engine::{Command, Meter, Reply, WriteContext, apply, by_name};
use keyspace::{ShardState, TransactionId};

fn id(nonce: u64) -> TransactionId {
    TransactionId {
        nonce,
        home: ShardId(1),
        epoch: 0,
    }
}

fn run(keyspace: &mut ShardState, command: &'static Command, argument: &[u8]) -> Reply<'static> {
    let (args, db) = ([command.spec.name.as_bytes(), argument], Db::default());
    let (stamp, seed) = (keyspace.stamp(), 0);
    cross::blocked(keyspace, command, &args).unwrap_or_else(|| {
        apply(
            keyspace,
            command,
            &args,
            WriteContext::new(db, stamp, seed, &Meter::default()),
        )
        .reply
    })
}

/// Transaction 1 is prepared and reads, 2 is prepared and writes, and 3 has only its lock.
fn shard() -> ShardState {
    holding(&["get read", "incr written", "incr locked"])
}

fn holding(calls: &[&str]) -> ShardState {
    let mut keyspace = ShardState::new(1);
    for (nonce, call) in (1..).zip(calls) {
        let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
        let mut work = Work::default();
        work.push(by_name(args[0]).unwrap(), Db::default(), &args);
        let terms = Terms {
            id: id(nonce),
            timeout_ms: 1,
            time: None,
            until: Timestamp::ZERO,
            expires_at: None,
            has_locks: false,
        };
        let (command, argument) = match nonce {
            3 => (&LOCK, protocol::lock_argument(terms.id, 1, &work.claim())),
            _ => (&PREPARE, Proposal::encode(terms, &[], &work)),
        };
        run(&mut keyspace, command, &argument);
    }
    assert_eq!(keyspace.locks.holders().len(), calls.len());
    keyspace
}

#[test]
fn a_reader_learns_which_transactions_write_its_keys() {
    let keys = [&b"written"[..], b"read", b"locked"];
    for (keys, writer) in [(&[][..], Some(2)), (&keys, Some(2)), (&keys[1..], None)] {
        let expected = Reply::Bulk(protocol::ids_argument(writer.map(id)).into());
        let argument = protocol::writers_argument(keys);
        assert_eq!(run(&mut shard(), &HOLDING, &argument), expected);
    }
}

#[test]
fn watch_and_the_only_shard_wait_from_format_3_on() {
    for (format, halt) in [(Format::V2, None), (Format::V3, Some(Halt::Locked(id(2))))] {
        let mut keyspace = shard();
        keyspace.set_format(format);
        let keys = [&b"read"[..], b"written", b"locked"];
        let halts = keys.map(|key| Halt::of(&run(&mut keyspace, &WATCH, key)));
        assert_eq!(halts, [None, halt.clone(), None]);
        // The transaction's home has given all its slots to this shard.
        let belief = cross::belief(&SlotMap::default(), ShardId(0));
        assert_eq!(Halt::of(&run(&mut keyspace, &EXPECT, &belief)), halt);
    }
}

#[test]
fn commands_without_keys_wait_for_a_transaction_that_uses_their_state() {
    // A transaction that reads the libraries locks the shard as DBSIZE does.
    for (prepared, command, subcommand, waits) in [
        ("dbsize", "function", "flush", true),
        ("dbsize", "function", "list", false),
        ("script flush", "script", "flush", true),
        ("incr key", "script", "flush", false),
    ] {
        let command = by_name(command.as_bytes()).unwrap();
        let reply = run(&mut holding(&[prepared]), command, subcommand.as_bytes());
        assert_eq!(Halt::of(&reply), waits.then_some(Halt::Locked(id(1))));
    }
}
