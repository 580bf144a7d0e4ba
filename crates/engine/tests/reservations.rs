//! Prepared transactions reserve the memory that their commit takes.

use base::{Db, Format, ShardId, Timestamp};
use engine::cross::Outcome;
use engine::cross::Work;
use engine::cross::protocol::{self, COMMIT, PREPARE, Proposal, RELEASE, Terms};
use engine::{Command, Meter, Reply, WriteContext, apply, by_name, eviction};
use keyspace::{Budget, ShardState, TransactionId};

use crate::determinism::{load, snapshot};
use crate::random_calls::Random;

const MB: usize = 1_000_000;

fn id(nonce: u64) -> TransactionId {
    TransactionId {
        nonce,
        home: ShardId(1),
        epoch: 0,
    }
}

/// Applies a command with `maxmemory` at 5 MB and the hard ceiling at 20 MB.
fn run(keyspace: &mut ShardState, command: &'static Command, args: &[&[u8]]) -> Reply<'static> {
    keyspace.set_budget(Budget {
        refuse_bytes: 5 * MB,
        hard_bytes: 20 * MB,
        ..Budget::UNLIMITED
    });
    let meter = Meter::default();
    let context = WriteContext::new(Db::default(), Timestamp::ZERO, 0, &meter);
    eviction::admit(keyspace, command, args, context);
    apply(keyspace, command, args, context).reply
}

/// Whether the shard prepares the calls.
fn prepares(keyspace: &mut ShardState, nonce: u64, calls: &str) -> bool {
    let mut work = Work::default();
    for call in calls.split(", ") {
        let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
        work.push(by_name(args[0]).unwrap(), Db::default(), &args);
    }
    let terms = Terms {
        id: id(nonce),
        timeout_ms: 1,
        time: None,
        until: Timestamp::ZERO,
        expires_at: None,
        has_locks: false,
    };
    let proposal = Proposal::encode(terms, &[], &work);
    match Outcome::of(&PREPARE, run(keyspace, &PREPARE, &[b"prepare", &proposal])) {
        Outcome::Yes(..) => true,
        Outcome::Refused(Reply::Error(text)) if text.starts_with("OOM") => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn prepared_transactions_fill_the_shard_until_they_end() {
    let mut keyspace = ShardState::new(1);
    assert!(prepares(&mut keyspace, 1, "setrange a 3000000 x"));
    assert!(prepares(&mut keyspace, 2, "setrange b 3000000 x"));
    let mut keyspace = load(&snapshot(&mut keyspace), &mut Random::new(1));
    assert!(!prepares(&mut keyspace, 3, "set c x"));
    let set = by_name(b"set").unwrap();
    assert!(run(&mut keyspace, set, &[b"set", b"c", b"x"]).is_error());
    assert!(prepares(&mut keyspace, 4, "del d"));

    let commit = protocol::commit_argument(id(1), Timestamp::ZERO);
    run(&mut keyspace, &COMMIT, &[b"commit", &commit]);
    let release = protocol::ids_argument([id(2)]);
    run(&mut keyspace, &RELEASE, &[b"release", &release]);
    assert_eq!(keyspace.data_bytes() / MB, 3);
    assert!(prepares(&mut keyspace, 5, "set c x"));
}

#[test]
fn the_prediction_follows_results_through_a_transaction() {
    for (calls, fits) in [
        ("copy a b", true),
        ("copy a b, del b, copy a c, del c, copy a d", true),
        ("copy a b, copy b c", false),
        (
            "rename a b, bitop not c b, rename c d, bitop not c d",
            false,
        ),
        ("sort a store b, zrangestore c b 0 -1", false),
    ] {
        let calls = format!("setrange a 8000000 x, {calls}");
        assert_eq!(
            prepares(&mut ShardState::new(1), 1, &calls),
            fits,
            "{calls}"
        );
    }
}

#[test]
fn growth_that_no_prediction_saw_is_refused_at_the_vote() {
    let items: Vec<String> = (0..11).map(|it| it.to_string()).collect();
    // The second layer of each filter takes 20 MB.
    let calls = (0..10).map(|key| {
        let items = items.join(" ");
        format!("bf.reserve {key} 1e-100 10 expansion 32768, bf.madd {key} {items}")
    });
    let calls = calls.collect::<Vec<_>>().join(", ");
    let mut keyspace = ShardState::new(1);
    assert!(!prepares(&mut keyspace, 1, &calls));
    assert_eq!(keyspace.data_bytes(), 0);

    let mut keyspace = ShardState::new(1);
    keyspace.set_format(Format::V4);
    assert!(prepares(&mut keyspace, 1, &calls));
    let commit = protocol::commit_argument(id(1), Timestamp::ZERO);
    run(&mut keyspace, &COMMIT, &[b"commit", &commit]);
    assert!((20..110).contains(&(keyspace.data_bytes() / MB)));
}

#[test]
fn a_last_write_that_repeats_a_field_is_refused_at_the_vote() {
    let mut keyspace = ShardState::new(1);
    let field = vec![b'x'; MB];
    run(
        &mut keyspace,
        by_name(b"hset").unwrap(),
        &[b"hset", b"h", b"f", &field],
    );
    for name in ["hgetex", "hgetdel"] {
        let call = format!("{name} h fields 300{}", " f".repeat(300));
        assert!(!prepares(&mut keyspace, 1, &call), "{name}");
    }
    assert!(prepares(&mut keyspace, 1, "hgetex h fields 2 f f"));
}
