//! Idempotent XADD: its options `IDMP` and `IDMPAUTO`, XCFGSET and XIDMPRECORD.
//!
//! A producer tags each entry with an *iid*, an idempotent id. For a while, the stream keeps a record of the entry id for each producer and
//! iid, and an XADD that repeats the pair returns that id instead of adding an entry.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use base::Timestamp;
use command_spec::argument::{NO_SUCH_KEY, Outcome, SYNTAX, integer, is};
use command_spec::{
    Command, Cost, Flags, KeyFlags, KeySpec, Meter, Reply, Spec, WriteContext, writes,
};
use keyspace::{Idmp, Keyspace, StreamId, StreamMut};
use xxhash_rust::xxh3::Xxh3Default;

use super::{STREAM, cold, ids};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "xcfgset",
        arity: -2,
        since: "8.6.0",
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        summary: "Sets how long and how many idempotent IDs a stream remembers for each producer.",
        complexity: "O(N), N being the number of idempotent IDs dropped",
        syntax: "key [IDMP-DURATION idmp-duration] [IDMP-MAXSIZE idmp-maxsize]",
        cost: Cost::Freeing,
        loads: cold::NO_NODES,
        ..STREAM
    }
    .command(343, writes!(xcfgset)),
    Spec {
        name: "xidmprecord",
        arity: 5,
        since: "8.6.2",
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        summary: "Records the idempotent ID of an existing entry; used by tools that copy streams.",
        complexity: "O(log N), N being the number of entries",
        syntax: "key pid iid stream-id",
        loads: cold::NAMED,
        ..STREAM
    }
    .command(344, writes!(xidmprecord)),
];

/// The option `IDMP` or `IDMPAUTO` of XADD.
pub(super) struct IdmpOption<'a> {
    producer: &'a [u8],
    /// None for `IDMPAUTO`.
    iid: Option<&'a [u8]>,
}

impl<'a> IdmpOption<'a> {
    /// Takes the option from the front of the arguments into `taken`; false if it is not there.
    pub(super) fn take(
        taken: &mut Option<IdmpOption<'a>>,
        args: &mut &[&'a [u8]],
    ) -> Result<bool, Reply<'static>> {
        let (producer, iid, rest) = match *args {
            [option, producer, rest @ ..] if is(option, "IDMPAUTO") => (*producer, None, rest),
            [option, producer, iid, rest @ ..] if is(option, "IDMP") => {
                (*producer, Some(*iid), rest)
            }
            _ => return Ok(false),
        };
        let refusal = match (producer, iid) {
            _ if taken.is_some() => "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
            ([], None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            ([], _) => "ERR syntax error, IDMP requires a non-empty producer ID",
            (_, Some([])) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => {
                (*taken, *args) = (Some(IdmpOption { producer, iid }), rest);
                return Ok(true);
            }
        };
        Err(Reply::refusal(refusal))
    }

    /// The identity of an entry with these fields and values.
    pub(super) fn identity(self, fields: &[&[u8]], meter: &Meter) -> Identity<'a> {
        let hashed = || Cow::Owned(content_iid(fields, meter).to_vec());
        Identity {
            producer: self.producer,
            iid: self.iid.map_or_else(hashed, Cow::Borrowed),
        }
    }
}

/// The iid of `IDMPAUTO`: a hash of the fields and values that does not depend on their order. It equals the hash that Redis computes on a
/// little-endian machine, so records imported from Redis still detect duplicates.
fn content_iid(fields: &[&[u8]], meter: &Meter) -> [u8; 16] {
    let (mut sum_low, mut sum_high, mut xor) = (0_u64, 0_u64, 0_u128);
    for [name, value] in fields.as_chunks::<2>().0 {
        meter.add(1, Meter::VISIT);
        let mut hasher = Xxh3Default::new();
        hasher.update(name);
        hasher.update(&(name.len() as u64).to_le_bytes());
        hasher.update(value);
        let hash = hasher.digest128();
        sum_low = sum_low.wrapping_add(hash as u64);
        sum_high = sum_high.wrapping_add((hash >> 64) as u64);
        xor ^= hash;
    }
    let low = sum_low ^ ((xor >> 64) as u64).rotate_left(1);
    let high = sum_high ^ (xor as u64).rotate_left(1);
    (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
}

/// A producer and one of its idempotent ids.
pub(super) struct Identity<'a> {
    pub(super) producer: &'a [u8],
    pub(super) iid: Cow<'a, [u8]>,
}

impl Identity<'_> {
    /// Records that the entry `id` has this identity, replacing an older record of it.
    pub(super) fn record(
        &self,
        stream: &mut StreamMut<'_>,
        id: StreamId,
        now: Timestamp,
        meter: &Meter,
    ) {
        meter.add(3, Meter::INSERT);
        stream.expire_idmp(Some(self.producer), now);
        // An older record can exist only while importing from a Redis primary, if the record had expired by that primary's clock but not by
        // ours.
        stream.forget_idmp(self.producer, &self.iid);
        stream.record_idmp(self.producer, &self.iid, id);
        let idmp = stream.idmp();
        let added = idmp.added.saturating_add(1);
        stream.set_idmp(Idmp { added, ..idmp });
    }
}

pub(super) fn count_duplicate(stream: &mut StreamMut<'_>) {
    let idmp = stream.idmp();
    let duplicates = idmp.duplicates.saturating_add(1);
    stream.set_idmp(Idmp { duplicates, ..idmp });
}

/// Parses the value of an option of XCFGSET into `setting`.
fn parse_setting(
    setting: &mut Option<u32>,
    value: &[u8],
    (name, range, unit): (&str, RangeInclusive<u32>, &str),
) -> Result<(), Reply<'static>> {
    if setting.is_some() {
        return Err(Reply::error(format_args!(
            "ERR {name} specified multiple times"
        )));
    }
    let value = u32::try_from(integer(value)?).ok();
    *setting = value.filter(|value| range.contains(value));
    if setting.is_none() {
        let (least, most) = range.into_inner();
        return Err(Reply::error(format_args!(
            "ERR {name} must be between {least} and {most} {unit}"
        )));
    }
    Ok(())
}

fn xcfgset(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let stream = keyspace.stream(context.db, args[1], context.stamp)?;
    let old = stream.ok_or(NO_SUCH_KEY)?.idmp();
    let (mut duration_secs, mut max_size) = (None, None);
    for pair in args[2..].chunks(2) {
        match pair {
            [option, value] if is(option, "IDMP-DURATION") => {
                let form = ("IDMP-DURATION", Idmp::DURATIONS_SECS, "seconds");
                parse_setting(&mut duration_secs, value, form)?;
            }
            [option, value] if is(option, "IDMP-MAXSIZE") => {
                let form = ("IDMP-MAXSIZE", Idmp::MAX_SIZES, "entries");
                parse_setting(&mut max_size, value, form)?;
            }
            _ => return Err(SYNTAX),
        }
    }
    if args.len() == 2 {
        return Err(Reply::refusal(
            "ERR At least one parameter must be specified",
        ));
    }
    let new = Idmp {
        duration_secs: duration_secs.unwrap_or(old.duration_secs),
        max_size: max_size.unwrap_or(old.max_size),
        ..old
    };
    if new != old {
        keyspace.change_stream_metadata(context.db, args[1], |stream| stream.set_idmp(new))?;
    }
    Ok(Reply::Ok)
}

fn xidmprecord(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let WriteContext { db, stamp, .. } = context;
    let (key, producer, iid, id) = (args[1], args[2], args[3], ids::parse(args[4])?);
    if producer.is_empty() {
        return Err(Reply::refusal("ERR producer ID must be non-empty"));
    }
    if iid.is_empty() {
        return Err(Reply::refusal("ERR idempotent ID must be non-empty"));
    }
    let stream = keyspace.stream(db, key, stamp)?.ok_or(NO_SUCH_KEY)?;
    if stream.get(id).is_none() {
        return Err(Reply::refusal("ERR No such message in stream"));
    }
    match stream.find_idmp(producer, iid, stamp) {
        Some(recorded) if recorded == id => {}
        Some(_) => {
            return Err(Reply::refusal(
                "ERR IID already exists for this producer with a different stream ID",
            ));
        }
        None => {
            let iid = Cow::Borrowed(iid);
            let identity = Identity { producer, iid };
            keyspace.change_stream_metadata(db, key, |stream| {
                identity.record(stream, id, stamp, context.meter);
            })?;
        }
    }
    Ok(Reply::Ok)
}
