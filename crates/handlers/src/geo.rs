//! Geospatial indexes, stored as sorted sets: GEOADD, GEODIST, GEOHASH, GEOPOS. The search commands are in `search`.

mod area;
mod cell;
mod polygon;
pub(crate) mod search;

use command_spec::argument::{Outcome, SYNTAX, is, owned};
use command_spec::{
    Begin, Categories, Command, Cost, Flags, KeyFlags, KeySpec, Reach, ReadContext, Reply, Spec,
    WriteContext, reads, writes,
};
use keyspace::Keyspace;

use self::cell::Position;
use crate::numbers::score;
use crate::sorted_sets::{Adding, set};

const GEO: Spec = Spec {
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    categories: Categories::GEO,
    group: "geo",
    since: "3.2.0",
    complexity: "O(log N) for each member, N being the size of the index",
    ..Spec::EMPTY
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "geoadd",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        summary: "Adds members to a geospatial index, or updates their coordinates.",
        syntax: "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]",
        cost: Cost::Arguments,
        ..GEO
    }
    .command(205, writes!(geoadd)),
    Spec {
        name: "geodist",
        arity: -4,
        summary: "Measures the distance between two geospatial members.",
        syntax: "key member1 member2 [M | KM | FT | MI]",
        reach: Reach::Small,
        ..GEO
    }
    .command(206, reads!(geodist)),
    Spec {
        name: "geohash",
        arity: -2,
        summary: "Returns the positions of members as geohashes.",
        syntax: "key [member [member ...]]",
        reach: Reach::Small,
        ..GEO
    }
    .command(207, reads!(geohash)),
    Spec {
        name: "geopos",
        arity: -2,
        summary: "Returns the longitudes and latitudes of members.",
        syntax: "key [member [member ...]]",
        reach: Reach::Small,
        ..GEO
    }
    .command(208, reads!(for_each, &Reply::NullArray, position_reply)),
];

/// Parses a longitude and a latitude.
fn position(longitude: &[u8], latitude: &[u8]) -> Result<Position, Reply<'static>> {
    let (longitude, latitude) = (score::score(longitude)?, score::score(latitude)?);
    Position::new(longitude, latitude).ok_or_else(|| {
        Reply::error(format_args!(
            "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ))
    })
}

/// Parses a unit, and returns its length in metres.
fn unit(name: &[u8]) -> Result<f64, Reply<'static>> {
    const UNITS: [(&str, f64); 4] = [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)];
    let found = UNITS.iter().find(|(unit, _)| is(name, unit));
    found.map(|(_, metres)| *metres).ok_or(Reply::refusal(
        "ERR unsupported unit provided. please use M, KM, FT, MI",
    ))
}

/// A distance with four decimals.
fn distance_reply(distance: f64) -> Reply<'static> {
    // Multiply by 10,000 before rounding, as Redis does, so that the last digit is the same.
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    owned(format!("{}.{:04}", scaled / 10_000, scaled % 10_000))
}

fn position_reply(position: Position) -> Reply<'static> {
    Reply::Array(vec![
        Reply::Decimal(position.longitude),
        Reply::Decimal(position.latitude),
    ])
}

fn geoadd(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (adding, rest) = Adding::parse(&args[2..], false);
    let (coordinates, []) = rest.as_chunks::<3>() else {
        return Err(SYNTAX);
    };
    if coordinates.is_empty() || !adding.is_valid_for_geoadd() {
        return Err(SYNTAX);
    }
    let scored = coordinates.iter().map(|[longitude, latitude, member]| {
        let position = position(longitude, latitude)?;
        Ok((position.score(), *member))
    });
    let scored = scored.collect::<Result<Vec<_>, Reply<'static>>>()?;
    adding.add(keyspace, args[1], &scored, context)
}

fn geodist<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let unit = match args[4..] {
        [] => 1.0,
        [name] => unit(name)?,
        _ => return Err(SYNTAX),
    };
    let set = set(keyspace, args, context)?;
    let position = |member| set?.score(member).map(Position::of_score);
    Ok(match (position(args[2]), position(args[3])) {
        (Some(one), Some(other)) => distance_reply(area::distance(one, other) / unit),
        _ => Reply::Null,
    })
}

/// Replies with the position of each named member, formatted by `show`, or with `absent`.
fn for_each<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
    absent: &Reply<'static>,
    show: fn(Position) -> Reply<'static>,
) -> Outcome<'k> {
    let set = set(keyspace, args, context)?;
    let reply = |member: &&[u8]| {
        let score = set.and_then(|set| set.score(member));
        score.map_or(absent.clone(), |score| show(Position::of_score(score)))
    };
    Ok(Reply::Array(args[2..].iter().map(reply).collect()))
}

fn geohash<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    for_each(keyspace, args, context, &Reply::Null, |position| {
        owned(position.geohash())
    })
}

/// If a GEORADIUS or GEORADIUSBYMEMBER has several `STORE` or `STOREDIST` options, returns the call with only the last one, which is the
/// one that takes effect. This is needed because, as in Redis, the `KeySpec`s find only the key after the first `STORE` and the first
/// `STOREDIST`.
#[inline]
pub fn with_one_destination<'a>(spec: &Spec, args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let [
        _,
        KeySpec {
            begin: Begin::Keyword("STORE", from),
            ..
        },
        _,
    ] = spec.keys
    else {
        return None;
    };
    let (start, mut options) = args.split_at(*from as usize);
    let (mut call, mut destinations) = (start.to_vec(), Vec::new());
    while let [option, rest @ ..] = options {
        let is_store = is(option, "STORE") || is(option, "STOREDIST");
        options = match rest {
            [key, rest @ ..] if is_store => {
                destinations.push((call.len(), [*option, *key]));
                rest
            }
            _ => {
                call.push(option);
                rest
            }
        };
    }
    let (at, last) = destinations.pop().filter(|_| !destinations.is_empty())?;
    call.splice(at..at, last);
    Some(call)
}
