//! Writes that change nothing: a pop from an absent key, `SET NX` of a present one, and a transaction of short reads. A leader answers
//! them like reads, without a log entry, so clients that poll a queue or a lock cause no syncs.

use base::{Db, Timestamp};
use command_spec::{Command, Meter, NoOp, ReadContext, Reply, apply};
use keyspace::ShardState;

use crate::cross;
use crate::local_reads::{is_lost, short_read};
use crate::table;

/// The inputs of `reply`: the current time, and what it needs to run the reads of a read-only transaction.
pub struct Reading {
    /// The current time, by which keys count as expired.
    pub now: Timestamp,
    /// The random seed for reads that pick at random.
    pub random: u64,
    /// The bytes that the reads may still visit and return.
    pub short_bytes: usize,
}

/// The reply to a write, if it would change nothing at any time between the shard's time and [`Reading::now`].
pub fn reply(
    state: &ShardState,
    (command, db, args): (&Command, Db, &[&[u8]]),
    reading: &mut Reading,
) -> Option<Reply<'static>> {
    let no_op = (command.spec.no_op)(args)?;
    if cross::blocked(state, command, args).is_some() || apply::is_refused(state, command) {
        return None;
    }
    // Only a log entry decides that a key has expired.
    let entry = || state.entry(db, args[1]);
    match no_op {
        NoOp::IfAbsent(reply) => entry().is_none().then(reply),
        NoOp::IfPresent(reply) => entry()?.is_live(reading.now).then(reply),
        NoOp::Reads => read_queued(state, args[2], reading),
    }
}

fn read_queued(
    state: &ShardState,
    mut queued: &[u8],
    reading: &mut Reading,
) -> Option<Reply<'static>> {
    let (mut args, mut replies) = (Vec::new(), Vec::new());
    while let Ok((command, db)) = table::decode_listed(&mut queued, &mut args) {
        let random = reading.random.wrapping_add(replies.len() as u64);
        let (now, left) = (reading.now, &mut reading.short_bytes);
        let meter = Meter::default();
        let context = ReadContext::new(db, now, random, &meter);
        let reply = short_read(state, (command, &args), context, left).ok()?;
        *left = left.checked_sub(reply.memory_bytes())?;
        replies.push(Some(reply).filter(|it| !is_lost(it))?.into_owned());
    }
    Some(Reply::Array(replies))
}

#[cfg(test)]
mod tests {

    use command_spec::WriteContext;
    use command_spec::apply::apply;

    use super::*;
    use crate::table::by_name;

    fn reading(now: u64) -> Reading {
        Reading {
            now: Timestamp::from_millis(now),
            random: 1,
            short_bytes: 100_000,
        }
    }

    #[test]
    fn a_transaction_of_short_reads_needs_no_entry() {
        let (db, stamp) = (Db::default(), Timestamp::from_millis(1000));
        let (state, meter) = (&mut ShardState::new(1), Meter::default());
        let context = WriteContext::new(db, stamp, 1, &meter);
        state.set_stamp(stamp);
        let mut is_answered = |calls: &str, now| {
            let mut queued = Vec::new();
            for call in calls.split_terminator(';') {
                let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
                crate::log::encode(&mut queued, by_name(args[0]).unwrap().id, db, &args[1..]);
            }
            let (exec, args) = (&crate::transaction::EXEC, [&b"exec"[..], b"", &queued]);
            let predicted = reply(state, (exec, db, &args), &mut reading(now));
            let applied = apply(state, exec, &args, context).reply;
            assert!(predicted.iter().all(|it| *it == applied), "{calls}");
            predicted.is_some()
        };
        for logged in [
            "set k v px 50;hset h f v;setrange long 200000 x;",
            "get k;del none;",
            "get long;",
            "dbsize;",
            "eval_ro return 0;",
        ] {
            assert!(!is_answered(logged, 1000), "{logged}");
        }
        assert!(is_answered("get k;hgetall h;get h;mget k none;", 1049));
        assert!(!is_answered("hgetall h;get k;", 1051));
    }

    #[test]
    fn the_reply_is_that_of_the_handler_which_changes_nothing() {
        let (db, stamp, state) = (
            Db::default(),
            Timestamp::from_millis(1000),
            &mut ShardState::new(1),
        );
        state.set_stamp(stamp);
        let mut run = |call: &str, now| {
            let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
            let (command, version) = (by_name(args[0]).unwrap(), state.watch(db, args[1], stamp));
            let predicted = reply(state, (command, db, &args), &mut reading(now));
            let applied = apply(
                state,
                command,
                &args,
                WriteContext::new(db, stamp, 1, &Meter::default()),
            );
            if let Some(predicted) = &predicted {
                assert_eq!(
                    (predicted, state.watch(db, args[1], stamp)),
                    (&applied.reply, version),
                    "{call}"
                );
            }
            predicted.is_some()
        };
        let logged = "set k v nx px 50,rpush l a b,set k v nx get,set k v nx ex 0,set k v nx ex 9223372036854775807,lpop l,lpop k,\
            lpop q -1,lpop q 1 1,lmove q l up left,zpopmin q x";
        assert_eq!(logged.split(',').find(|call| run(call, 1000)), None);
        let answered = "set k v nx,set l v NX EX 5,set k v px 5 nx,setnx k v,lpop q,rpop q 0,rpop q 2,spop q,spop q 2,zpopmin q,\
            zpopmax q 2,rpoplpush q k,lmove q l left RIGHT";
        assert_eq!(answered.split(',').find(|call| !run(call, 1049)), None);
        assert!(!run("setnx k v", 1051));
    }
}
