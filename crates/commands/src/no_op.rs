//! Writes that change nothing: a pop from an absent key, and `SET NX` of a present one. A leader answers them like reads, without a
//! log entry, so clients that poll a queue or a lock cause no syncs.

use base::{Db, Timestamp};
use keyspace::ShardState;

use crate::argument::{integer, is, length};
use crate::{Command, Reply, cross, eviction};

/// A longer TTL may overflow, which only the handler knows how to report.
const TTL_MAX: i64 = 1 << 40;

/// A function, so that a [`NoOp`] needs no drop: every write asks for one.
type Answer = fn() -> Reply<'static>;

/// When a call changes nothing, and its reply then. Its key is the first argument.
pub enum NoOp {
    /// The key is absent.
    IfAbsent(Answer),
    /// The key is present, with any type.
    IfPresent(Answer),
}

impl NoOp {
    /// For `key [count]`: the replies without and with a count.
    pub(crate) fn of_pop(args: &[&[u8]], one: Answer, several: Answer) -> Option<NoOp> {
        match args[2..] {
            [] => Some(NoOp::IfAbsent(one)),
            [count] => length(count).ok().map(|_| NoOp::IfAbsent(several)),
            _ => None,
        }
    }

    /// For `SET` with `NX`, and at most a TTL.
    #[inline]
    pub(crate) fn of_set(args: &[&[u8]]) -> Option<NoOp> {
        let is_ttl = |unit: &[u8], ttl: &[u8]| {
            (is(unit, "EX") || is(unit, "PX"))
                && integer(ttl).is_ok_and(|it| (1..TTL_MAX).contains(&it))
        };
        let is_plain = match args[3..] {
            [nx] => is(nx, "NX"),
            [a, b, c] => is(a, "NX") && is_ttl(b, c) || is(c, "NX") && is_ttl(a, b),
            _ => false,
        };
        is_plain.then_some(NoOp::IfPresent(|| Reply::Null))
    }
}

/// The reply to a write, if it would change nothing at any time from the shard's until `now`.
pub fn reply(
    state: &ShardState,
    (command, db, args): (&Command, Db, &[&[u8]]),
    now: Timestamp,
) -> Option<Reply<'static>> {
    let no_op = (command.spec.no_op)(args)?;
    if cross::blocked(state, command, args).is_some() || eviction::is_refused(state, command) {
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
    use super::*;
    use crate::{WriteContext, apply, by_name};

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
