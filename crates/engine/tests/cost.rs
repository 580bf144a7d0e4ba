//! The estimated time of writes.

use base::Db;
use engine::cost::of;
use engine::transaction::EXEC;
use engine::{Command, Meter, WriteContext, apply, by_name, log};
use keyspace::ShardState;

fn parse(call: &str) -> (&'static Command, Vec<&[u8]>) {
    let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
    (by_name(args[0]).unwrap(), args)
}

#[test]
fn cost_follows_the_data_that_a_command_visits() {
    const LIMIT: usize = 10_000;
    let (mut keyspace, db) = (ShardState::new(1), Db::default());
    let meter = Meter::default();
    let context = WriteContext::new(db, keyspace.stamp(), 0, &meter);
    for member in 0..5_000 {
        for add in ["sadd big", "rpush list", "zadd sorted 1", "xadd stream * f"] {
            let call = format!("{add} a-member-of-the-set-{member}");
            let (command, args) = parse(&call);
            apply(&mut keyspace, command, &args, context);
        }
    }
    for (call, alone, in_transaction) in [
        ("sunionstore to big", true, true),
        ("zunionstore to 1 big", true, true),
        ("sort big alpha store to", true, true),
        ("copy big to", true, true),
        ("del none big", true, true),
        ("spop big 1000", true, true),
        ("smembers big", true, true),
        ("setrange none 100000 x", true, true),
        ("eval return 1 big", false, true),
        ("fcall name 1 big", false, true),
        ("sunionstore to none", false, false),
        ("spop big 2", false, false),
        ("ltrim list 1 0", true, true),
        ("ltrim list 0 4990", false, false),
        ("zremrangebyscore sorted 0 1", true, true),
        ("zremrangebyscore sorted 0 0", false, false),
        ("xadd stream maxlen 0 * f v", true, true),
        ("xadd stream maxlen 4990 * f v", false, false),
        ("sadd big a", false, false),
        ("set a 1", false, false),
    ] {
        let (command, args) = parse(call);
        assert_eq!(of(command, &args, &keyspace, db) > LIMIT, alone, "{call}");
        let mut queued = Vec::new();
        log::encode(&mut queued, command.id, db, &args[1..]);
        let cost = of(&EXEC, &[b"exec", b"", &queued], &keyspace, db);
        assert_eq!(cost > LIMIT, in_transaction, "MULTI {call}");
    }
}

#[test]
fn malformed_calls_have_a_cost() {
    let keyspace = ShardState::new(1);
    for command in engine::COMMANDS.iter() {
        for filler in ["x", "0", "-1", "9223372036854775807", "count"] {
            for len in (1..9).filter(|len| command.spec.arity_matches(*len)) {
                let args = vec![filler.as_bytes(); len];
                assert!(of(command, &args, &keyspace, Db::default()) > 0);
            }
        }
    }
}
