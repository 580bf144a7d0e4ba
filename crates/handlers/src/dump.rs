//! DUMP and RESTORE, which serialize values in Redis's RDB format.

pub mod file;
mod reading;
mod writing;

use base::{Db, Feature, Timestamp};
use command_spec::argument::{Outcome, SYNTAX, has_any, integer, is, owned};
use command_spec::estimate::{cost, transient};
use command_spec::reply::NO_MEMORY;
use command_spec::{
    Categories, Command, Cost, Flags, Growth, KeyFlags, KeySpec, ReadContext, Reply, Spec, Steps,
    Traits, WriteContext, reads, writes,
};
use keyspace::{Class, Keyspace, ShardState};

use crate::keys::delete;
use crate::keys::ttl::{Unit, absolute, invalid_expire_time};

const RESTORE: Spec = Spec {
    name: "restore",
    arity: -4,
    flags: Flags::WRITE.with(Flags::DENYOOM),
    keys: &[KeySpec::one(1, KeyFlags::REPLACE)],
    categories: Categories::KEYSPACE.with(Categories::DANGEROUS),
    group: "generic",
    since: "2.6.0",
    summary: "Creates a key from a DUMP payload of Piccolo, Redis or Valkey.",
    complexity: "O(N), N being the size of the value; O(N*log(N)) for sorted sets",
    syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    cost: Cost::Of(|args, _, _| match rdb::is_plain_string(args[3]) {
        true => args[3].len(),
        false => args[3].len() * cost::LOADED,
    }),
    growth: Growth::Unknown,
    unpredicted: |_, _, _, _| usize::MAX,
    traits: Traits::UNRESERVED,
    has_relative_ttl: |args| args[2] != b"0" && !has_any(&args[4..], &["absttl"]),
    steps: Steps::Restoring,
    ..Spec::EMPTY
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "dump",
        arity: 2,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        categories: Categories::KEYSPACE,
        group: "generic",
        since: "2.6.0",
        summary: "Serializes a value for RESTORE on Piccolo or Redis, in the oldest RDB version that holds it.",
        complexity: "O(N), N being the size of the value",
        syntax: "key",
        tips: &["nondeterministic_output"],
        steps: Steps::Copying,
        ..Spec::EMPTY
    }
    .command(270, reads!(dump)),
    Spec {
        traits: RESTORE.traits.with(Traits::COMPOUNDS),
        ..RESTORE
    }
    .command(271, writes!(restore)),
    Spec {
        name: "restore-asking",
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::ASKING),
        group: "server",
        since: "3.0.0",
        summary: "The variant of RESTORE that a Redis Cluster node sends when it migrates keys.",
        ..RESTORE
    }
    .command(272, writes!(restore)),
];

const BUSY_KEY: Reply<'static> = Reply::refusal("BUSYKEY Target key name already exists.");
const NOT_A_PAYLOAD: Reply<'static> =
    Reply::refusal("ERR DUMP payload version or checksum are wrong");
const BAD_DATA: Reply<'static> = Reply::refusal("ERR Bad data format");

/// Checks the footer of a DUMP payload, which holds its RDB version and checksum, and returns the bytes before it. Log format 1 accepts
/// only the RDB versions up to that of Redis 7.2.
pub fn open<'p>(keyspace: &Keyspace, payload: &'p [u8]) -> Result<&'p [u8], Reply<'static>> {
    let opened = match keyspace.format().lacks(Feature::NewerPayloads) {
        true => rdb::open_strict(payload),
        false => rdb::open(payload),
    };
    opened.map_err(|_| NOT_A_PAYLOAD)
}

fn dump<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let Some(entry) = keyspace.get(context.db, args[1], context.now) else {
        return Ok(Reply::Null);
    };
    entry.touch(context.now);
    if entry.string_len().is_none() {
        transient::charge(keyspace, context.meter, 0, entry.data_bytes())?;
    }
    let value = keyspace.view_at(entry, context.now);
    Ok(owned(writing::payload(
        value,
        keyspace.format(),
        context.now,
    )))
}

#[derive(Default)]
struct Options {
    replace: bool,
    /// `ABSTTL`: the TTL is a Unix timestamp.
    absolute: bool,
    /// Seconds since the value was last used.
    idle: Option<u64>,
    /// The LFU counter; kept only under an LFU policy.
    frequency: Option<u8>,
}

impl Options {
    fn parse(args: &[&[u8]]) -> Result<Options, Reply<'static>> {
        let mut options = Options::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            if is(arg, "REPLACE") {
                options.replace = true;
            } else if is(arg, "ABSTTL") {
                options.absolute = true;
            } else if is(arg, "IDLETIME") && options.frequency.is_none() {
                let idle = integer(args.next().ok_or(SYNTAX)?)?;
                let idle = u64::try_from(idle)
                    .map_err(|_| Reply::refusal("ERR Invalid IDLETIME value, must be >= 0"))?;
                options.idle = Some(idle);
            } else if is(arg, "FREQ") && options.idle.is_none() {
                let frequency = integer(args.next().ok_or(SYNTAX)?)?;
                let frequency = u8::try_from(frequency).map_err(|_| {
                    Reply::refusal("ERR Invalid FREQ value, must be >= 0 and <= 255")
                })?;
                options.frequency = Some(frequency);
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }
}

fn restore(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (key, db) = (args[1], context.db);
    let options = Options::parse(&args[4..])?;
    let existed = keyspace.entry(db, key).is_some();
    if existed && !options.replace {
        return Err(BUSY_KEY);
    }
    let expires_at = match integer(args[2])? {
        0 => None,
        ..0 => return Err(Reply::refusal("ERR Invalid TTL value, must be >= 0")),
        time => {
            let unit = if options.absolute {
                Unit::UnixMillis
            } else {
                Unit::Millis
            };
            let at = absolute(unit, time, context.stamp);
            let at = at.ok_or_else(|| invalid_expire_time("restore"))?;
            Some(Timestamp::from_millis(at.cast_unsigned()))
        }
    };
    let refusal = |why| match why {
        rdb::TOO_LARGE => NO_MEMORY,
        _ => BAD_DATA,
    };
    let limit = transient::limit(keyspace);
    let opened;
    let value = if keyspace.format().lacks(Feature::NewerPayloads) {
        rdb::Value::read_strict(open(keyspace, args[3])?)
    } else {
        opened = rdb::open_value(args[3]).map_err(|_| NOT_A_PAYLOAD)?;
        rdb::Value::read_within(opened.as_ref().map_err(|_| BAD_DATA)?, limit)
    };
    let value = value.map_err(refusal)?;
    if let rdb::Value::Tagged(tagged) = &value
        && extension_types::by_tag(tagged.tag).is_none_or(|it| keyspace.format().lacks(it.feature))
    {
        return Err(BAD_DATA);
    }
    let is_past = expires_at.is_some_and(|at| at <= context.stamp);
    if is_past {
        // The value has already expired, but a malformed payload must still be refused.
        let mut scratch = ShardState::new(0);
        transient::grant(&mut scratch, limit.saturating_mul(2));
        reading::put(&mut scratch, db, key, None, value).map_err(refusal)?;
        delete(keyspace, db, key);
        return Ok(Reply::Ok);
    }
    let expired = reading::put(keyspace, db, key, expires_at, value).map_err(refusal)?;
    // Record the new value as temporary memory of this command: it was built, within `limit`, while the old value still existed.
    (context.meter).hold(keyspace.entry(db, key).map_or(0, |it| it.data_bytes()));
    if let (Some(idle), Some(entry)) = (options.idle, keyspace.entry(db, key)) {
        let idle = idle.saturating_mul(1000);
        let used_at = context.stamp.millis().saturating_sub(idle);
        entry.touch(Timestamp::from_millis(used_at));
    }
    if let (Some(frequency), Some(entry)) = (options.frequency, keyspace.entry(db, key))
        && keyspace.eviction().policy.counts_uses()
    {
        entry.set_frequency(context.stamp, frequency);
    }
    if existed {
        // Redis deletes the old value first, so it reports the key as new.
        keyspace.notify(Class::New, "new", db, key);
    }
    keyspace.notify(Class::Generic, "restore", db, key);
    // `expired` holds the hash fields that had already expired. Redis restores them and expires them right afterwards, so emit the same
    // events.
    if expired.count() > 0 {
        keyspace.notify_fields("hexpired", db, key, expired);
        keyspace.notify_if_gone(db, key);
    }
    Ok(Reply::Ok)
}

/// Replaces a key with the value in a payload of DUMP, without a notification.
pub fn load(
    keyspace: &mut Keyspace,
    db: Db,
    key: &[u8],
    expires_at: Option<Timestamp>,
    payload: &[u8],
) -> Result<(), Reply<'static>> {
    let opened = rdb::open_value(payload).map_err(|_| NOT_A_PAYLOAD)?;
    let value = rdb::Value::read(opened.as_ref().map_err(|_| BAD_DATA)?).map_err(|_| BAD_DATA)?;
    reading::put(keyspace, db, key, expires_at, value).map_err(|_| BAD_DATA)?;
    Ok(())
}
