//! Writes that change nothing: a pop from an absent key, and `SET NX` of a present one. A leader answers them like reads, without a
//! log entry, so clients that poll a queue or a lock cause no syncs.

use base::{Db, Timestamp};
use command::{Command, NoOp, Reply, apply};
use keyspace::ShardState;

use crate::cross;

/// The reply to a write, if it would change nothing at any time from the shard's until `now`.
pub fn reply(
    state: &ShardState,
    (command, db, args): (&Command, Db, &[&[u8]]),
    now: Timestamp,
) -> Option<Reply<'static>> {
    let no_op = (command.spec.no_op)(args)?;
    if cross::blocked(state, command, args).is_some() || apply::is_refused(state, command) {
        return None;
    }
    // Only a log entry decides that a key has expired.
    match (no_op, state.entry(db, args[1])) {
        (NoOp::IfAbsent(reply), None) => Some(reply()),
        (NoOp::IfPresent(reply), Some(entry)) if entry.is_live(now) => Some(reply()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {

    use command::WriteContext;
    use command::apply::apply;

    use super::*;
    use crate::table::by_name;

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
            let predicted = reply(state, (command, db, &args), Timestamp::from_millis(now));
            let applied = apply(state, command, &args, WriteContext { db, stamp, seed: 1 });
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
