//! Expiry: EXPIRE, TTL and their variants, PERSIST.

use base::Timestamp;
use command_spec::argument::{Outcome, integer, is};
use command_spec::spec::lossy;
use command_spec::{
    Categories, Command, Flags, KeyFlags, KeySpec, ReadContext, Reply, Shortcut, Spec, Traits,
    WriteContext, reads, writes,
};
use keyspace::{Class, Keyspace};

use super::ttl::{Unit, absolute, invalid_expire_time};

const GENERIC: Spec = Spec {
    categories: Categories::KEYSPACE,
    group: "generic",
    complexity: "O(1)",
    shortcut: Shortcut::IgnoresValue(|_| true),
    ..Spec::EMPTY
};

const SETTING: Spec = Spec {
    arity: -3,
    flags: Flags::WRITE.with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
    ..GENERIC
};

const INSPECTING: Spec = Spec {
    arity: 2,
    flags: Flags::READONLY.with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    syntax: "key",
    ..GENERIC
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "expire",
        since: "1.0.0",
        summary: "Sets a key's TTL in seconds.",
        syntax: "key seconds [NX | XX | GT | LT]",
        has_relative_ttl: |_| true,
        ..SETTING
    }
    .command(32, writes!(set_expiry, Unit::Seconds, "expire")),
    Spec {
        name: "pexpire",
        since: "2.6.0",
        summary: "Sets a key's TTL in milliseconds.",
        syntax: "key milliseconds [NX | XX | GT | LT]",
        has_relative_ttl: |_| true,
        ..SETTING
    }
    .command(33, writes!(set_expiry, Unit::Millis, "pexpire")),
    Spec {
        name: "expireat",
        since: "1.2.0",
        summary: "Sets a key to expire at a Unix time in seconds.",
        syntax: "key unix-time-seconds [NX | XX | GT | LT]",
        ..SETTING
    }
    .command(34, writes!(set_expiry, Unit::UnixSeconds, "expireat")),
    Spec {
        name: "pexpireat",
        since: "2.6.0",
        summary: "Sets a key to expire at a Unix time in milliseconds.",
        syntax: "key unix-time-milliseconds [NX | XX | GT | LT]",
        ..SETTING
    }
    .command(35, writes!(set_expiry, Unit::UnixMillis, "pexpireat")),
    Spec {
        name: "ttl",
        since: "1.0.0",
        summary: "Returns a key's remaining TTL in seconds.",
        tips: &["nondeterministic_output"],
        traits: Traits::SHOWS_TIME,
        ..INSPECTING
    }
    .command(36, reads!(ttl, Unit::Seconds)),
    Spec {
        name: "pttl",
        since: "2.6.0",
        summary: "Returns a key's remaining TTL in milliseconds.",
        tips: &["nondeterministic_output"],
        traits: Traits::SHOWS_TIME,
        ..INSPECTING
    }
    .command(37, reads!(ttl, Unit::Millis)),
    Spec {
        name: "expiretime",
        since: "7.0.0",
        summary: "Returns the Unix time in seconds at which a key expires.",
        ..INSPECTING
    }
    .command(38, reads!(ttl, Unit::UnixSeconds)),
    Spec {
        name: "pexpiretime",
        since: "7.0.0",
        summary: "Returns the Unix time in milliseconds at which a key expires.",
        ..INSPECTING
    }
    .command(39, reads!(ttl, Unit::UnixMillis)),
    Spec {
        name: "persist",
        arity: 2,
        since: "2.2.0",
        summary: "Clears a key's TTL, so that it never expires.",
        syntax: "key",
        ..SETTING
    }
    .command(40, writes!(persist)),
];

/// The `NX`, `XX`, `GT` and `LT` conditions on a key's current expiry.
#[derive(Default)]
struct Condition {
    none: bool,
    some: bool,
    earlier: bool,
    later: bool,
}

impl Condition {
    fn parse(args: &[&[u8]]) -> Result<Condition, Reply<'static>> {
        let mut condition = Condition::default();
        for arg in args {
            if is(arg, "NX") {
                condition.none = true;
            } else if is(arg, "XX") {
                condition.some = true;
            } else if is(arg, "GT") {
                condition.earlier = true;
            } else if is(arg, "LT") {
                condition.later = true;
            } else {
                let option = lossy(arg, usize::MAX);
                return Err(Reply::error(format_args!(
                    "ERR Unsupported option {option}"
                )));
            }
        }
        if condition.none && (condition.some || condition.earlier || condition.later) {
            return Err(Reply::refusal(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if condition.earlier && condition.later {
            return Err(Reply::refusal(
                "ERR GT and LT options at the same time are not compatible",
            ));
        }
        Ok(condition)
    }

    /// Whether the condition holds for the current expiry. A missing expiry counts as infinitely late.
    fn holds(&self, present: Option<Timestamp>, at: i64) -> bool {
        let present = present.map(|at| i128::from(at.millis()));
        let at = i128::from(at);
        !(self.none && present.is_some()
            || self.some && present.is_none()
            || self.earlier && present.is_none_or(|present| at <= present)
            || self.later && present.is_some_and(|present| at >= present))
    }
}

fn set_expiry(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    unit: Unit,
    command: &str,
) -> Outcome<'static> {
    let key = args[1];
    let condition = Condition::parse(&args[3..])?;
    let time = integer(args[2])?;
    let at = absolute(unit, time, context.stamp).ok_or_else(|| invalid_expire_time(command))?;
    let Some(entry) = keyspace.entry(context.db, key) else {
        return Ok(Reply::ZERO);
    };
    if !condition.holds(entry.expires_at(), at) {
        return Ok(Reply::ZERO);
    }
    // Clamp a time before 1970 to 0, which also deletes the key immediately.
    let expires_at = Timestamp::from_millis(u64::try_from(at).unwrap_or(0));
    Ok(change(keyspace, key, Some(expires_at), context).into())
}

/// Sets the expiry of a key and emits the event. An expiry in the past deletes the key.
pub(crate) fn change(
    keyspace: &mut Keyspace,
    key: &[u8],
    expires_at: Option<Timestamp>,
    context: WriteContext,
) -> bool {
    let done = keyspace.set_expiry(context.db, key, expires_at);
    if done {
        let event = match expires_at {
            Some(at) if at <= context.stamp => "del",
            Some(_) => "expire",
            None => "persist",
        };
        keyspace.notify(Class::Generic, event, context.db, key);
    }
    done
}

/// Removes a key's expiry. Returns whether it had one.
pub(crate) fn clear(keyspace: &mut Keyspace, key: &[u8], context: WriteContext) -> bool {
    let entry = keyspace.entry(context.db, key);
    entry.is_some_and(|entry| entry.expires_at().is_some()) && change(keyspace, key, None, context)
}

fn persist(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    Ok(clear(keyspace, args[1], context).into())
}

/// TTL and its variants: returns a key's expiry in `unit`, with seconds rounded to the nearest. Returns -2 if the key is absent, and -1 if
/// it has no expiry.
fn ttl(keyspace: &Keyspace, args: &[&[u8]], context: ReadContext, unit: Unit) -> Outcome<'static> {
    let entry = keyspace.get(context.db, args[1], context.now);
    let mut time = match entry.map(|entry| entry.expires_at()) {
        None => return Ok(Reply::Integer(-2)),
        Some(None) => return Ok(Reply::Integer(-1)),
        Some(Some(at)) if unit.is_relative() => at.millis() - context.now.millis(),
        Some(Some(at)) => at.millis(),
    };
    if unit.in_seconds() {
        time = (time + 500) / 1000;
    }
    let time = i64::try_from(time).expect("an expiry was given as a signed number");
    Ok(Reply::Integer(time))
}
