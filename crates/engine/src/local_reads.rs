//! Reads that run outside the log: whether they must wait for an entry, and the limit of their replies.
//!
//! Only an entry's timestamp (its stamp) decides that a key has expired. A reader's clock may be ahead of the last stamp, and the next
//! stamp may be earlier than that clock, after a failover or a clock correction. So a read of a key or hash field whose expiry lies between
//! the two waits for an entry with a later stamp.

use base::{Db, Feature, Format, Timestamp};
use command_spec::estimate::transient::{SHORT_OF_MEMORY, limit, limit_again};
use command_spec::reply::NO_MEMORY;
use command_spec::{Categories, Command, Flags, Handler, ReadContext, Reply, Traits};
use handlers::sort;
use keyspace::{Keyspace, ShardState};

use crate::cold_reads::{known_effort, try_read};
use crate::cross;
use crate::exceeded::is_exceeded;
use crate::internal::import::IMPORT;
use crate::scripts::ENDED;
use crate::scripts::guarded::LOGGED_RO;
use crate::scripts::reply::TOO_LONG;
use crate::transaction::{EXEC, NOT_RUN};

/// Why a [`short_read`] has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Declined {
    /// The read needs a value from the disk.
    Cold,
    /// The read is slow, its key is locked or has moved, or only a log entry can decide whether the key has expired.
    NeedsShard,
}

/// Runs a read that [names its keys](crate::transaction::reads_named_keys), if it need not wait for anything. `short_bytes` is the number
/// of bytes that the caller's reads may still visit. This read's estimate must fit in it, and is deducted.
///
/// # Errors
/// [`Declined`] if the read would have to wait.
#[inline]
pub fn short_read<'s>(
    state: &'s ShardState,
    (command, args): (&Command, &[&'s [u8]]),
    context: ReadContext,
    short_bytes: &mut usize,
) -> Result<Reply<'s>, Declined> {
    let (Handler::Read(read), db) = (command.handler, context.db) else {
        return Err(Declined::NeedsShard);
    };
    let effort = known_effort(command, args, state, db).ok_or(Declined::Cold)?;
    if effort > *short_bytes
        || cross::halts_local_read(state, command, args, false)
        || depends_on_clock(command, args, state, db, context.now)
    {
        return Err(Declined::NeedsShard);
    }
    *short_bytes -= effort;
    try_read(state, (command, db, args), || read(state, args, context)).or(Err(Declined::Cold))
}

/// Whether a read at `now` would expose an expiry that no log entry's timestamp has reached yet. `args[0]` is the name.
#[inline]
pub fn depends_on_clock(
    command: &Command,
    args: &[&[u8]],
    keyspace: &Keyspace,
    db: Db,
    now: Timestamp,
) -> bool {
    !keyspace.is_settled(db, now) && reads_unsettled(command, args, keyspace, db, now)
}

#[cold]
fn reads_unsettled(
    command: &Command,
    args: &[&[u8]],
    keyspace: &Keyspace,
    db: Db,
    now: Timestamp,
) -> bool {
    let spec = &command.spec;
    // A command that reads only named fields does not wait for the expiry of the hash's other fields. Treating `FIELDS` and its count as
    // field names is harmless.
    if spec.has(Traits::NAMED_FIELDS) {
        return !keyspace.are_fields_settled(db, args[1], &args[2..], now);
    }
    // The internal reads of cross-shard transactions need not wait, because those transactions validate expiry themselves.
    if crate::cross::by_id(command.id).is_some() {
        return false;
    }
    let mut keys = spec.key_positions(args).peekable();
    // A command without keys may read any key. So may a script or a SORT pattern, regardless of the keys that the call names.
    let may_read_all = keys.peek().is_none()
        || spec.categories.contains(Categories::SCRIPTING)
        || sort::has_patterns(spec, args);
    may_read_all || keys.any(|key| !keyspace.is_key_settled(db, args[key], now))
}

/// An owned copy of the reply to a read, or `OOM`. With `can_wait`, the copy must also fit in the node's spare memory; otherwise the reply
/// is [`SHORT_OF_MEMORY`] if a retry may help.
#[inline]
pub fn own_read(
    keyspace: &Keyspace,
    command: &Command,
    reply: Reply<'_>,
    can_wait: bool,
) -> Reply<'static> {
    // Only a client's command, or a `STEP` that runs one for a transaction across shards, may be refused here. Other internal commands have
    // limits of their own, and their callers expect no refusal.
    let is_of_client = || crate::table::by_id(command.id).is_some();
    let memory_bytes = reply.memory_bytes();
    if can_wait
        && !keyspace.has_spare(memory_bytes)
        && (is_of_client() || command.id == cross::step::STEP.id)
    {
        let never_fits = is_of_client()
            && !matches!(reply, Reply::Bulk(_))
            && memory_bytes > limit_again(keyspace, keyspace.free_memory());
        return if never_fits {
            NO_MEMORY
        } else {
            SHORT_OF_MEMORY
        };
    }
    reply.into_owned_measured(memory_bytes, || match is_of_client() {
        true => limit(keyspace),
        false => usize::MAX,
    })
}

/// Whether a call has failed for a lack of memory, or for the size of its data.
#[inline]
pub fn is_lost(reply: &Reply<'_>) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("OOM ") || exceeds_limit(reply, text))
}

#[cold]
fn exceeds_limit(reply: &Reply<'_>, text: &str) -> bool {
    // Compare only the start of the text, because a script appends its name to the error of a call.
    matches!(&command_spec::reply::TOO_LONG, Reply::Error(start) if text.starts_with(&**start))
        || *reply == cross::step::MOVES_TOO_MUCH
        || text == TOO_LONG
        || text.starts_with(ENDED) && text.contains("script-max-memory")
}

/// Whether `reply` is an error, or an array that contains one. Only such a reply [stops a pipeline](stops_pipeline).
#[inline]
pub fn may_stop(reply: &Reply<'_>) -> bool {
    match reply {
        Reply::Array(replies) => replies.iter().any(Reply::is_error),
        reply => reply.is_error(),
    }
}

/// Whether the writes after a call must not run: the call [has exceeded a limit](crate::exceeded), is a transaction with such a call, or is
/// a read that [failed for its size](is_lost).
#[inline]
pub fn stops_pipeline(command: &Command, reply: &Reply<'_>) -> bool {
    match reply {
        Reply::Array(replies) if command.id == EXEC.id => replies
            .iter()
            .any(|it| it.is_error() && (*it == NOT_RUN || is_exceeded(it))),
        Reply::Error(_) => {
            is_exceeded(reply)
                || is_lost(reply) && (!command.handler.is_write() || command.id == LOGGED_RO.id)
        }
        _ => false,
    }
}

/// Whether the later client writes in a logged call's entry must not run, because they may belong to the same pipeline as this failed call.
/// A transaction [reports this itself](crate::transaction::Ran::halts_entry), because its replies differ between replicas.
#[inline]
pub fn halts_entry(format: Format, command: &Command, args: &[&[u8]], reply: &Reply<'_>) -> bool {
    let is_of_client = || {
        command.id != IMPORT.id && cross::is_batched(command, args)
            || command.spec.flags.contains(Flags::BLOCKING)
    };
    reply.is_error()
        && (command.id == LOGGED_RO.id && is_lost(reply)
            || format.has(Feature::StoppedPipelines)
                && is_exceeded(reply)
                && (command.id == LOGGED_RO.id || is_of_client()))
}

#[cfg(test)]
mod tests {

    use command_spec::WriteContext;
    use command_spec::apply::apply;

    use super::*;
    use crate::table::by_name;

    fn run(keyspace: &mut ShardState, call: &str) {
        let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
        let meter = command_spec::Meter::default();
        let context = WriteContext::new(Db::default(), keyspace.stamp(), 0, &meter);
        let command = by_name(args[0]).expect("the command is known");
        apply(keyspace, command, &args, context);
    }

    fn waits(keyspace: &ShardState, call: &str, now: u64) -> bool {
        let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
        let command = by_name(args[0]).expect("the command is known");
        let now = Timestamp::from_millis(now);
        depends_on_clock(command, &args, keyspace, Db::default(), now)
    }

    #[test]
    fn only_reads_of_keys_that_expire_after_the_stamp_depend_on_the_clock() {
        let mut keyspace = ShardState::new(1);
        keyspace.set_stamp(Timestamp::from_millis(1_000));
        run(&mut keyspace, "set a 1 pxat 2000");
        run(&mut keyspace, "set b 1");
        for call in ["get a", "mget b a", "dbsize", "scan 0", "object encoding a"] {
            assert!(!waits(&keyspace, call, 1_999), "{call}");
            assert!(waits(&keyspace, call, 2_000), "{call}");
        }
        assert!(!waits(&keyspace, "mget b c", 5_000));
        keyspace.set_stamp(Timestamp::from_millis(2_000));
        assert!(!waits(&keyspace, "get a", 5_000));
        assert!(!waits(&keyspace, "scan 0", 2_000));
    }

    #[test]
    fn only_what_may_see_a_field_that_expires_after_the_stamp_does() {
        let mut keyspace = ShardState::new(1);
        run(&mut keyspace, "hset h a 1 b 2 c 3");
        run(&mut keyspace, "hpexpireat h 1000 fields 1 a");
        run(&mut keyspace, "hpexpireat h 2000 fields 1 b");
        keyspace.set_stamp(Timestamp::from_millis(1_000));
        for call in [
            "hget h b",
            "httl h fields 2 c b",
            "hlen h",
            "hgetall h",
            "exists h",
        ] {
            assert!(!waits(&keyspace, call, 1_999), "{call}");
            assert!(waits(&keyspace, call, 2_000), "{call}");
        }
        for call in ["hget h c", "hmget h a c", "hlen other", "sort_ro l"] {
            assert!(!waits(&keyspace, call, 5_000), "{call}");
        }
        assert!(waits(&keyspace, "sort_ro l by *->b", 2_000));
        run(&mut keyspace, "pexpireat h 3000");
        assert!(waits(&keyspace, "hget h c", 5_000));
    }
}
