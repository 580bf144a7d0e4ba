//! Hash field expiry: HEXPIRE, HTTL and their variants, HPERSIST, HGETEX, HSETEX, and HGETDEL.

use base::Timestamp;
use command_spec::argument::Outcome;
use command_spec::estimate::transient;
use command_spec::reply::TOO_LONG;
use command_spec::{
    Command, Flags, KeyFlags, KeySpec, Meter, ReadContext, Reply, Spec, Traits, WriteContext,
    reads, writes,
};
use keyspace::{Absent, Element, Expiry, Hash, Keyspace};

use super::options::{self, Options, Verb};
use super::{HASH, notify_pairs};
use crate::keys::ttl::Unit;

const READING: Spec = Spec {
    arity: -5,
    flags: Flags::READONLY.with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    since: "7.4.0",
    complexity: "O(N), N being the number of fields given",
    syntax: "key FIELDS numfields field [field ...]",
    ..HASH
};

const WRITING: Spec = Spec {
    flags: Flags::WRITE.with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
    ..READING
};

const EXPIRING: Spec = Spec {
    arity: -6,
    ..WRITING
};

const RETURNS: KeyFlags = KeyFlags::RW.with(KeyFlags::ACCESS);

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "hexpire",
        summary: "Sets the TTL of hash fields in seconds.",
        syntax: "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        ..EXPIRING
    }
    .command(320, writes!(expire, Unit::Seconds, "hexpire")),
    Spec {
        name: "hpexpire",
        summary: "Sets the TTL of hash fields in milliseconds.",
        syntax: "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        ..EXPIRING
    }
    .command(321, writes!(expire, Unit::Millis, "hpexpire")),
    Spec {
        name: "hexpireat",
        summary: "Sets hash fields to expire at a Unix time in seconds.",
        syntax: "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        ..EXPIRING
    }
    .command(322, writes!(expire, Unit::UnixSeconds, "hexpireat")),
    Spec {
        name: "hpexpireat",
        summary: "Sets hash fields to expire at a Unix time in milliseconds.",
        syntax: "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        ..EXPIRING
    }
    .command(323, writes!(expire, Unit::UnixMillis, "hpexpireat")),
    Spec {
        name: "httl",
        tips: &["nondeterministic_output"],
        summary: "Returns the remaining TTL of hash fields in seconds.",
        traits: Traits::NAMED_FIELDS.with(Traits::SHOWS_TIME),
        ..READING
    }
    .command(324, reads!(httl)),
    Spec {
        name: "hpttl",
        tips: &["nondeterministic_output"],
        summary: "Returns the remaining TTL of hash fields in milliseconds.",
        traits: Traits::NAMED_FIELDS.with(Traits::SHOWS_TIME),
        ..READING
    }
    .command(325, reads!(hpttl)),
    Spec {
        name: "hexpiretime",
        summary: "Returns the Unix times in seconds at which hash fields expire.",
        traits: Traits::NAMED_FIELDS,
        ..READING
    }
    .command(326, reads!(expiries, Timestamp::ZERO, 1000)),
    Spec {
        name: "hpexpiretime",
        summary: "Returns the Unix times in milliseconds at which hash fields expire.",
        traits: Traits::NAMED_FIELDS,
        ..READING
    }
    .command(327, reads!(expiries, Timestamp::ZERO, 1)),
    Spec {
        name: "hpersist",
        summary: "Clears the TTL of hash fields.",
        ..WRITING
    }
    .command(328, writes!(hpersist)),
    Spec {
        name: "hgetex",
        since: "8.0.0",
        keys: &[KeySpec::one(1, RETURNS.with(KeyFlags::UPDATE))],
        summary: "Returns fields of a hash, and optionally sets or clears their TTL.",
        syntax: "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] \
                 FIELDS numfields field [field ...]",
        traits: Traits::UNRESERVED,
        ..WRITING
    }
    .command(329, writes!(hgetex)),
    Spec {
        name: "hsetex",
        since: "8.0.0",
        flags: WRITING.flags.with(Flags::DENYOOM),
        summary: "Sets fields of a hash, optionally with a TTL or a condition.",
        syntax: "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
                 PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]",
        ..EXPIRING
    }
    .command(330, writes!(hsetex)),
    Spec {
        name: "hgetdel",
        since: "8.0.0",
        keys: &[KeySpec::one(1, RETURNS.with(KeyFlags::DELETE))],
        summary: "Returns fields of a hash and removes them.",
        traits: Traits::UNRESERVED,
        ..WRITING
    }
    .command(331, writes!(hgetdel)),
];

// The replies for one field.
const NO_FIELD: Reply<'static> = Reply::Integer(-2);
const NO_EXPIRY: Reply<'static> = Reply::Integer(-1);
const CONDITION_FAILED: Reply<'static> = Reply::ZERO;
const UPDATED: Reply<'static> = Reply::ONE;
const DELETED: Reply<'static> = Reply::Integer(2);

/// A field's value and expiry; none if it is absent.
type Found<'k> = Option<(Element<'k>, Option<Timestamp>)>;

/// The change that a command makes to the fields that it selects.
#[derive(Clone, Copy)]
enum Change {
    Expire(Timestamp),
    Persist,
    Remove,
}

impl Change {
    /// An expiry that has passed removes the field, which is reported as a deletion.
    fn expire_at(at: Timestamp, context: WriteContext) -> Change {
        match at <= context.stamp {
            true => Change::Remove,
            false => Change::Expire(at),
        }
    }

    fn event(self) -> &'static str {
        match self {
            Change::Expire(_) => "hexpire",
            Change::Persist => "hpersist",
            Change::Remove => "hdel",
        }
    }
}

/// Applies `change` to some of the fields. For each field in turn, `decide` returns its reply and whether to change it. If no field is to
/// be changed, the key is not written.
fn change_fields(
    keyspace: &mut Keyspace,
    (key, fields): (&[u8], &[&[u8]]),
    change: Change,
    context: WriteContext,
    decide: impl Fn(Found<'_>) -> (Reply<'static>, bool),
) -> Outcome<'static> {
    let hash = keyspace.hash(context.db, key, context.stamp)?;
    let decisions = fields.iter().map(|field| decide(find(hash, field)));
    let unchanged = decisions.map_while(|(reply, changes)| (!changes).then_some(reply));
    let mut replies: Vec<_> = unchanged.collect();
    let rest = &fields[replies.len()..];
    if rest.is_empty() {
        return Ok(Reply::Array(replies));
    }
    context.meter.add(rest.len(), Meter::INSERT);
    let mut changed = keyspace.events.field_names();
    keyspace.change_hash(context.db, key, Absent::Skip, |hash| {
        for field in rest {
            let found = hash.read().get_with_expiry(field);
            // Gaining or losing an expiry copies the value.
            context
                .meter
                .bytes(found.map_or(0, |(value, _)| value.len()));
            let (reply, changes) = decide(found);
            replies.push(reply);
            if !changes {
                continue;
            }
            changed.push(field);
            match change {
                Change::Expire(at) => hash.set_expiry(field, Some(at)),
                Change::Persist => hash.set_expiry(field, None),
                Change::Remove => hash.remove(field),
            };
        }
    })?;
    keyspace.notify_fields(change.event(), context.db, key, changed);
    keyspace.notify_if_gone(context.db, key);
    Ok(Reply::Array(replies))
}

fn find<'k>(hash: Option<Hash<'k>>, field: &[u8]) -> Found<'k> {
    hash?.get_with_expiry(field)
}

fn expire(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    unit: Unit,
    command: &str,
) -> Outcome<'static> {
    let key = args[1];
    // WRONGTYPE comes before errors in the arguments.
    keyspace.hash(context.db, key, context.stamp)?;
    let at = options::time(unit, args[2], context.stamp, command)?;
    let (condition, fields) = options::condition_and_fields(&args[3..])?;
    keyspace.allow_field_expiry(context.db, key);
    let change = Change::expire_at(at, context);
    let decide = |found: Found<'_>| match (found, condition, change) {
        (None, ..) => (NO_FIELD, false),
        (Some((_, present)), Some(condition), _) if !condition.holds(present, at) => {
            (CONDITION_FAILED, false)
        }
        (.., Change::Remove) => (DELETED, true),
        _ => (UPDATED, true),
    };
    change_fields(keyspace, (key, fields), change, context, decide)
}

fn hpersist(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    keyspace.hash(context.db, args[1], context.stamp)?;
    let fields = options::only_fields(&args[2..])?;
    let decide = |found: Found<'_>| match found {
        None => (NO_FIELD, false),
        Some((_, None)) => (NO_EXPIRY, false),
        Some(_) => (UPDATED, true),
    };
    change_fields(
        keyspace,
        (args[1], fields),
        Change::Persist,
        context,
        decide,
    )
}

/// Each field's expiry, counted from `since` in units of `unit_millis` and rounded up.
fn expiries(
    keyspace: &Keyspace,
    args: &[&[u8]],
    context: ReadContext,
    since: Timestamp,
    unit_millis: u64,
) -> Outcome<'static> {
    let hash = keyspace.hash(context.db, args[1], context.now)?;
    let reply = |field: &&[u8]| match find(hash, field) {
        None => NO_FIELD,
        Some((_, None)) => NO_EXPIRY,
        Some((_, Some(at))) => {
            Reply::Integer((at.millis() - since.millis()).div_ceil(unit_millis) as i64)
        }
    };
    let fields = options::only_fields(&args[2..])?;
    Ok(Reply::Array(fields.iter().map(reply).collect()))
}

fn httl<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    expiries(keyspace, args, context, context.now, 1000)
}

fn hpttl<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    expiries(keyspace, args, context, context.now, 1)
}

fn value_of(found: Found<'_>) -> Reply<'static> {
    found.map_or(Reply::Null, |(value, _)| Reply::from(value).into_owned())
}

/// Refuses a write whose reply would be too long, before anything changes. A field may be named many times.
fn charge_reply(
    keyspace: &Keyspace,
    meter: &Meter,
    hash: Option<Hash<'_>>,
    fields: &[&[u8]],
) -> Result<(), Reply<'static>> {
    let values = fields.iter().filter_map(|field| find(hash, field));
    let bytes: usize = values.map(|(value, _)| value.len()).sum();
    match bytes > Reply::OWNED_BYTES_MAX {
        true => Err(TOO_LONG),
        false => transient::charge(keyspace, meter, fields.len(), bytes),
    }
}

fn hgetdel(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let hash = keyspace.hash(context.db, args[1], context.stamp)?;
    let fields = options::only_fields(&args[2..])?;
    charge_reply(keyspace, context.meter, hash, fields)?;
    let decide = |found: Found<'_>| (value_of(found), found.is_some());
    change_fields(keyspace, (args[1], fields), Change::Remove, context, decide)
}

fn hgetex(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let key = args[1];
    let hash = keyspace.hash(context.db, key, context.stamp)?;
    let Options { fields, expiry, .. } = Options::parse(Verb::Get, &args[2..], context.stamp)?;
    charge_reply(keyspace, context.meter, hash, fields)?;
    let Some(expiry) = expiry else {
        let values = fields.iter().map(|field| value_of(find(hash, field)));
        return Ok(Reply::Array(values.collect()));
    };
    keyspace.allow_field_expiry(context.db, key);
    let change = match expiry {
        Expiry::At(at) => Change::expire_at(at, context),
        Expiry::Clear | Expiry::Keep => Change::Persist,
    };
    let decide = |found: Found<'_>| {
        let changes = |(_, present): (_, Option<_>)| expiry != Expiry::Clear || present.is_some();
        (value_of(found), found.is_some_and(changes))
    };
    change_fields(keyspace, (key, fields), change, context, decide)
}

fn hsetex(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (db, key) = (context.db, args[1]);
    let options = Options::parse(Verb::Set, &args[2..], context.stamp)?;
    let (pairs, _) = options.fields.as_chunks::<2>();
    let hash = keyspace.hash(db, key, context.stamp)?;
    let key_is_as_asked = |exists| hash.is_some() == exists;
    let fields_are_as_asked = |exist| {
        let mut fields = pairs.iter().map(|[field, _]| find(hash, field));
        fields.all(|found| found.is_some() == exist)
    };
    if !(options.key_exists.is_none_or(key_is_as_asked)
        && options.fields_exist.is_none_or(fields_are_as_asked))
    {
        return Ok(Reply::ZERO);
    }
    let expiry = options.expiry.unwrap_or(Expiry::Clear);
    crate::indexed::check_fields(keyspace, key, pairs, context)?;
    keyspace.change_hash(db, key, Absent::Create, |hash| {
        for [field, value] in pairs {
            hash.set_with_expiry(field, value, expiry);
        }
    })?;
    notify_pairs(keyspace, "hset", key, pairs, context);
    if let Expiry::At(at) = expiry {
        context.meter.add(pairs.len(), Meter::INSERT);
        let event = Change::expire_at(at, context).event();
        notify_pairs(keyspace, event, key, pairs, context);
        keyspace.notify_if_gone(db, key);
    }
    Ok(Reply::ONE)
}
