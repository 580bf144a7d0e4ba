//! Geospatial searches: GEOSEARCH, GEOSEARCHSTORE, and the older GEORADIUS and GEORADIUSBYMEMBER.

use base::{Db, Feature, Format};
use command_spec::argument::{Outcome, SYNTAX, integer, is, small_integer};
use command_spec::estimate::transient;
use command_spec::{
    Begin, Command, Find, Flags, Growth, KeyFlags, KeySpec, Meter, ReadContext, Reply, Spec,
    Traits, WriteContext, estimates, reads, writes,
};
use keyspace::{Element, Keyspace, SortedSet, View};

use super::area::{Area, Shape};
use super::cell::Position;
use super::polygon::Polygon;
use super::{GEO, distance_reply, position, position_reply, unit};
use crate::numbers::score;
use crate::select::partial_sort::sorted_part;
use crate::sorted_sets;

/// The specification of a destination key that follows the option `word`.
const fn after(word: &'static str, from: i16) -> KeySpec {
    KeySpec {
        flags: KeyFlags::REPLACE,
        begin: Begin::Keyword(word, from),
        find: Find::Range {
            last: 0,
            step: 1,
            limit: 0,
        },
    }
}

const SEARCH: Spec = Spec {
    since: "6.2.0",
    complexity: "O(N+log(M)), N being the number of members in the cells covering the area and M the size of the index",
    ..GEO
};

const RADIUS: Spec = Spec {
    arity: -6,
    flags: Flags::WRITE.with(Flags::DENYOOM),
    keys: &[
        KeySpec::one(1, KeyFlags::READ),
        after("STORE", 6),
        after("STOREDIST", 6),
    ],
    since: "3.2.0",
    deprecated: Some((
        "6.2.0",
        "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` argument",
    )),
    ..SEARCH
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "geosearch",
        arity: -7,
        summary: "Returns the members in a circle, rectangle or polygon.",
        syntax: "key [FROMMEMBER member | FROMLONLAT longitude latitude] \
                 <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI> | \
                 BYPOLYGON num-vertices longitude latitude [longitude latitude ...]> \
                 [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        members: estimates!(candidates, Form::Options { stores: false }),
        ..SEARCH
    }
    .command(209, reads!(read, Form::Options { stores: false })),
    Spec {
        name: "geosearchstore",
        arity: -8,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[
            KeySpec::one(1, KeyFlags::REPLACE),
            KeySpec::one(2, KeyFlags::READ),
        ],
        summary: "Stores the members in a circle, rectangle or polygon.",
        syntax: "destination source [FROMMEMBER member | FROMLONLAT longitude latitude] \
                 <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI> | \
                 BYPOLYGON num-vertices longitude latitude [longitude latitude ...]> \
                 [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
        traits: Traits::COMPOUNDS,
        members: estimates!(candidates, Form::Options { stores: true }),
        growth: Growth::Selection(2),
        ..SEARCH
    }
    .command(210, writes!(write, Form::Options { stores: true }, "geosearchstore")),
    Spec {
        name: "georadius",
        summary: "Returns or stores the members within a radius of a point.",
        syntax: "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
                 [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
        members: estimates!(candidates, Form::Around { stores: true }),
        growth: Growth::Selection(1),
        ..RADIUS
    }
    .command(211, writes!(write, Form::Around { stores: true }, "georadiusstore")),
    Spec {
        name: "georadius_ro",
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        since: "3.2.10",
        summary: "Returns the members within a radius of a point.",
        syntax: "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
                 [COUNT count [ANY]] [ASC | DESC]",
        deprecated: Some(("6.2.0", "`GEOSEARCH` with the `BYRADIUS` argument")),
        members: estimates!(candidates, Form::Around { stores: false }),
        ..RADIUS
    }
    .command(212, reads!(read, Form::Around { stores: false })),
    Spec {
        name: "georadiusbymember",
        arity: -5,
        keys: &[
            KeySpec::one(1, KeyFlags::READ),
            after("STORE", 5),
            after("STOREDIST", 5),
        ],
        summary: "Returns or stores the members within a radius of a given member.",
        syntax: "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
                 [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
        deprecated: Some((
            "6.2.0",
            "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` and `FROMMEMBER` arguments",
        )),
        members: estimates!(candidates, Form::AroundMember { stores: true }),
        growth: Growth::Selection(1),
        ..RADIUS
    }
    .command(213, writes!(write, Form::AroundMember { stores: true }, "georadiusstore")),
    Spec {
        name: "georadiusbymember_ro",
        arity: -5,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        since: "3.2.10",
        summary: "Returns the members within a radius of a given member.",
        syntax: "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
                 [COUNT count [ANY]] [ASC | DESC]",
        deprecated: Some((
            "6.2.0",
            "`GEOSEARCH` with the `BYRADIUS` and `FROMMEMBER` arguments",
        )),
        members: estimates!(candidates, Form::AroundMember { stores: false }),
        ..RADIUS
    }
    .command(214, reads!(read, Form::AroundMember { stores: false })),
];

/// How a command names the area and the destination.
#[derive(Clone, Copy, PartialEq)]
enum Form {
    /// GEORADIUS: the position and the radius come first, and an option may name a destination.
    Around { stores: bool },
    /// GEORADIUSBYMEMBER: like `Around`, with a member instead of the position.
    AroundMember { stores: bool },
    /// GEOSEARCH: options describe the area, and a destination may precede the key.
    Options { stores: bool },
}

impl Form {
    /// The argument index of the key to search.
    fn source(self) -> usize {
        match self {
            Form::Options { stores: true } => 2,
            _ => 1,
        }
    }
}

/// The parsed arguments of a search.
#[derive(Default)]
struct Search<'a> {
    center: Option<Position>,
    from_member: bool,
    shape: Option<(Shape, f64)>,
    descending: Option<bool>,
    /// The maximum number of results; 0 means unlimited.
    count: usize,
    /// `ANY`: the search stops at the first `count` matches.
    any: bool,
    with_distance: bool,
    with_hash: bool,
    with_position: bool,
    destination: Option<&'a [u8]>,
    /// Distances are stored as scores.
    stores_distances: bool,
}

fn size(number: &[u8], refusal: &'static str) -> Result<f64, Reply<'static>> {
    score::parse(number).ok_or(Reply::refusal(refusal))
}

fn circle(radius: &[u8], unit_name: &[u8]) -> Result<(Shape, f64), Reply<'static>> {
    let radius = size(radius, "ERR need numeric radius")?;
    if radius < 0.0 {
        return Err(Reply::refusal("ERR radius cannot be negative"));
    }
    Ok((Shape::Circle { radius }, unit(unit_name)?))
}

fn rectangle(
    width: &[u8],
    height: &[u8],
    unit_name: &[u8],
) -> Result<(Shape, f64), Reply<'static>> {
    let width = size(width, "ERR need numeric width")?;
    let height = size(height, "ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err(Reply::refusal("ERR height or width cannot be negative"));
    }
    Ok((Shape::Rectangle { width, height }, unit(unit_name)?))
}

/// Reads the number of vertices and their positions; also returns the arguments after them.
fn polygon<'o, 'a>(
    count: &[u8],
    args: &'o [&'a [u8]],
) -> Result<(Polygon, &'o [&'a [u8]]), Reply<'static>> {
    let count =
        small_integer(count).map_err(|_| Reply::refusal("ERR invalid number of vertices"))?;
    let parts = (count >= 3).then(|| args.split_at_checked(count as usize * 2));
    let (coordinates, rest) = parts.flatten().ok_or(Reply::refusal(
        "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices",
    ))?;
    let vertices = coordinates.chunks(2).map(|pair| position(pair[0], pair[1]));
    Ok((Polygon(vertices.collect::<Result<_, _>>()?), rest))
}

/// The position of a member; an arbitrary one if the set does not exist.
fn member_position(set: Option<SortedSet<'_>>, member: &[u8]) -> Result<Position, Reply<'static>> {
    let Some(set) = set else {
        return Ok(Position::default());
    };
    let score = set
        .score(member)
        .ok_or(Reply::refusal("ERR could not decode requested zset member"))?;
    Ok(Position::of_score(score))
}

impl<'a> Search<'a> {
    fn parse(
        form: Form,
        args: &[&'a [u8]],
        set: Option<SortedSet<'_>>,
        format: Format,
    ) -> Result<Search<'a>, Reply<'static>> {
        let mut search = Search::default();
        let mut options = match form {
            Form::Around { .. } => {
                search.center = Some(position(args[2], args[3])?);
                search.shape = Some(circle(args[4], args[5])?);
                &args[6..]
            }
            Form::AroundMember { .. } => {
                search.center = Some(member_position(set, args[2])?);
                // If the set does not exist, Redis validates neither the member nor the radius.
                if set.is_some() {
                    search.shape = Some(circle(args[3], args[4])?);
                }
                &args[5..]
            }
            Form::Options { stores: true } => {
                search.destination = Some(args[1]);
                &args[3..]
            }
            Form::Options { stores: false } => &args[2..],
        };
        while let [option, rest @ ..] = options {
            options = match rest {
                [count, rest @ ..]
                    if is(option, "BYPOLYGON")
                        && format.has(Feature::CommandOptions)
                        && !rest.is_empty()
                        && search.center.is_none()
                        && search.shape.is_none() =>
                {
                    let (polygon, rest) = polygon(count, rest)?;
                    search.center = Some(polygon.center());
                    search.shape = Some((Shape::Polygon(polygon), 1.0));
                    rest
                }
                _ => search.take(form, option, rest, set)?,
            };
        }
        search.check(form, args[0])?;
        Ok(search)
    }

    /// Parses an option and its values, and returns the remaining arguments.
    fn take<'o>(
        &mut self,
        form: Form,
        option: &[u8],
        rest: &'o [&'a [u8]],
        set: Option<SortedSet<'_>>,
    ) -> Result<&'o [&'a [u8]], Reply<'static>> {
        // A polygon excludes the options for another center or shape.
        let by_options = matches!(form, Form::Options { .. })
            && !matches!(self.shape, Some((Shape::Polygon(_), _)));
        let names_destination = matches!(
            form,
            Form::Around { stores: true } | Form::AroundMember { stores: true }
        );
        let is_circle = matches!(self.shape, Some((Shape::Circle { .. }, _)));
        let flag = match option {
            _ if is(option, "WITHDIST") => &mut self.with_distance,
            _ if is(option, "WITHHASH") => &mut self.with_hash,
            _ if is(option, "WITHCOORD") => &mut self.with_position,
            _ if is(option, "ANY") => &mut self.any,
            _ if is(option, "STOREDIST") && form == (Form::Options { stores: true }) => {
                &mut self.stores_distances
            }
            _ if is(option, "ASC") || is(option, "DESC") => {
                self.descending = Some(is(option, "DESC"));
                return Ok(rest);
            }
            _ => {
                return match *rest {
                    [count, ref rest @ ..] if is(option, "COUNT") => {
                        self.count = usize::try_from(integer(count)?)
                            .ok()
                            .filter(|count| *count > 0)
                            .ok_or(Reply::refusal("ERR COUNT must be > 0"))?;
                        Ok(rest)
                    }
                    [key, ref rest @ ..]
                        if names_destination
                            && (is(option, "STORE") || is(option, "STOREDIST")) =>
                    {
                        self.destination = Some(key);
                        self.stores_distances = is(option, "STOREDIST");
                        Ok(rest)
                    }
                    [member, ref rest @ ..]
                        if by_options
                            && is(option, "FROMMEMBER")
                            && (self.center.is_none() || self.from_member) =>
                    {
                        self.center = Some(member_position(set, member)?);
                        self.from_member = true;
                        Ok(rest)
                    }
                    [longitude, latitude, ref rest @ ..]
                        if by_options && is(option, "FROMLONLAT") && !self.from_member =>
                    {
                        self.center = Some(position(longitude, latitude)?);
                        Ok(rest)
                    }
                    [radius, unit, ref rest @ ..]
                        if by_options
                            && is(option, "BYRADIUS")
                            && (self.shape.is_none() || is_circle) =>
                    {
                        self.shape = Some(circle(radius, unit)?);
                        Ok(rest)
                    }
                    [width, height, unit, ref rest @ ..]
                        if by_options && is(option, "BYBOX") && !is_circle =>
                    {
                        self.shape = Some(rectangle(width, height, unit)?);
                        Ok(rest)
                    }
                    _ => Err(SYNTAX),
                };
            }
        };
        *flag = true;
        Ok(rest)
    }

    /// The number of reply elements for each member found.
    fn parts(&self) -> usize {
        1 + usize::from(self.with_distance)
            + usize::from(self.with_hash)
            + 3 * usize::from(self.with_position)
    }

    fn area(&self) -> Option<Area<'_>> {
        let (shape, unit) = self.shape.as_ref()?;
        Some(Area {
            center: self.center?,
            shape,
            unit: *unit,
        })
    }

    fn check(&self, form: Form, name: &[u8]) -> Result<(), Reply<'static>> {
        let by_options = matches!(form, Form::Options { .. });
        if self.destination.is_some()
            && (self.with_distance || self.with_hash || self.with_position)
        {
            let what = if by_options {
                "GEOSEARCHSTORE"
            } else {
                "STORE option in GEORADIUS"
            };
            return Err(Reply::error(format_args!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let missing = if by_options && self.center.is_none() {
            "FROMMEMBER or FROMLONLAT"
        } else if by_options && self.shape.is_none() {
            "BYRADIUS and BYBOX"
        } else if self.any && self.count == 0 {
            return Err(Reply::refusal(
                "ERR the ANY argument requires COUNT argument",
            ));
        } else {
            return Ok(());
        };
        Err(Reply::error(format_args!(
            "ERR exactly one of {missing} can be specified for {}",
            String::from_utf8_lossy(name)
        )))
    }
}

/// The number of members that a search visits; `None` if the call is invalid.
fn candidates(args: &[&[u8]], keyspace: &Keyspace, db: Db, form: Form) -> Option<usize> {
    let View::SortedSet(set) = keyspace.view(keyspace.entry(db, args[form.source()])?) else {
        return None;
    };
    let search = Search::parse(form, args, Some(set), keyspace.format()).ok()?;
    let area = search.area()?;
    let cells = area.cells().into_iter().map(|cell| {
        let (from, to) = cell.scores();
        let before = |bound: f64| set.count_before(|_, score| score < bound);
        before(to) - before(from)
    });
    let per_member = match area.shape {
        Shape::Polygon(polygon) => polygon.0.len().div_ceil(16),
        _ => 1,
    };
    Some(cells.sum::<usize>().saturating_mul(per_member))
}

/// A member in the area.
struct Found<'k> {
    member: Element<'k>,
    score: f64,
    position: Position,
    /// The distance from the centre, in metres.
    distance: f64,
}

fn find<'a, 'k>(
    keyspace: &'k Keyspace,
    ReadContext { db, now, meter, .. }: ReadContext,
    form: Form,
    args: &[&'a [u8]],
) -> Result<(Search<'a>, Vec<Found<'k>>), Reply<'static>> {
    let set = keyspace.sorted_set(db, args[form.source()], now)?;
    let search = Search::parse(form, args, set, keyspace.format())?;
    let (Some(set), Some(area)) = (set, search.area()) else {
        return Ok((search, Vec::new()));
    };
    let enough = if search.any { search.count } else { usize::MAX };
    let (mut found, mut charged) = (Vec::new(), Ok(()));
    for cell in area.cells() {
        let (from, to) = cell.scores();
        meter.add(1, Meter::INSERT);
        let start = set.count_before(|_, score| score < from);
        set.visit(start..set.len(), false, &mut |member, score| {
            if score >= to {
                return false;
            }
            meter.add(1, 3 * Meter::VISIT);
            let position = Position::of_score(score);
            if let Some(distance) = area.distance_to(position, meter) {
                found.push(Found {
                    member,
                    score,
                    position,
                    distance,
                });
                charged = transient::charge_in_format5(keyspace, meter, found.len(), 0);
            }
            found.len() < enough && charged.is_ok()
        });
        charged.clone()?;
        if found.len() >= enough {
            break;
        }
    }
    let count = match search.count {
        0 => found.len(),
        count => count.min(found.len()),
    };
    // `COUNT` without `ANY` returns the nearest members, so it implies ascending order.
    let descending = search
        .descending
        .or((search.count > 0 && !search.any).then_some(false));
    if let Some(descending) = descending {
        found = sorted_part(found, 0..count, |one, other| {
            let order = one.distance.total_cmp(&other.distance);
            if descending { order.reverse() } else { order }
        });
    }
    found.truncate(count);
    Ok((search, found))
}

fn answer<'k>(search: &Search<'_>, found: Vec<Found<'k>>) -> Reply<'k> {
    let unit = search.area().map_or(1.0, |area| area.unit);
    let is_plain = !(search.with_distance || search.with_hash || search.with_position);
    let reply = |found: Found<'k>| {
        if is_plain {
            return found.member.into();
        }
        let mut parts = vec![found.member.into()];
        parts.extend(
            search
                .with_distance
                .then(|| distance_reply(found.distance / unit)),
        );
        parts.extend(
            search
                .with_hash
                .then_some(Reply::Integer(found.score as i64)),
        );
        parts.extend(search.with_position.then(|| position_reply(found.position)));
        Reply::Array(parts)
    };
    Reply::Array(found.into_iter().map(reply).collect())
}

fn read<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
    form: Form,
) -> Outcome<'k> {
    let (search, found) = find(keyspace, context, form, args)?;
    transient::charge(keyspace, context.meter, found.len() * search.parts(), 0)?;
    Ok(answer(&search, found))
}

fn write(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    form: Form,
    event: &'static str,
) -> Outcome<'static> {
    let (search, found) = find(keyspace, context.for_read(), form, args)?;
    transient::charge_copy(
        keyspace,
        context.meter,
        found.iter().map(|found| found.member),
    )?;
    let Some(destination) = search.destination else {
        transient::charge_in_format5(keyspace, context.meter, found.len() * search.parts(), 0)?;
        return Ok(answer(&search, found).into_owned());
    };
    let unit = search.area().map_or(1.0, |area| area.unit);
    let scored = |found: Found<'_>| {
        let score = if search.stores_distances {
            found.distance / unit
        } else {
            found.score
        };
        (found.member.to_bytes().into_owned(), score)
    };
    let members: Vec<(Vec<u8>, f64)> = found.into_iter().map(scored).collect();
    Ok(sorted_sets::store(
        keyspace,
        context,
        destination,
        &members,
        event,
    ))
}
