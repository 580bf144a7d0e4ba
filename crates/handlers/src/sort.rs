//! SORT and SORT_RO: sort the elements of a list, set or sorted set, by their own values or by those of other keys.
//!
//! Where Redis leaves the order unspecified, it is fixed here so that replicas agree: the sort is stable, and a plain set is sorted by its
//! members even with `BY nosort`.

use std::cmp::Ordering;
use std::ops::Range;

use base::{Db, Timestamp};
use command_spec::argument::{Outcome, SYNTAX, WRONG_TYPE, integer, is};
use command_spec::estimate::transient;
use command_spec::reply::{LEAST_BYTES, TOO_LONG};
use command_spec::split::Split;
use command_spec::{
    Begin, Categories, Command, Find, Flags, Growth, KeyFlags, KeySpec, Meter, Reach, ReadContext,
    Reply, Spec, Traits, WriteContext, reads, writes,
};
use keyspace::{Class, Element, End, Keyspace, Kind, ShardState, tier};

use crate::keys::delete;
use crate::numbers::score;
use crate::select::partial_sort::sorted_part;

/// Stands for the keys that `BY` and `GET` patterns expand to. Their names are known only after the elements have been read.
const BY_PATTERN: KeySpec = KeySpec {
    flags: KeyFlags::READ,
    begin: Begin::Unknown(|_| None),
    find: Find::Unknown,
};

const SORT_RO: Spec = Spec {
    name: "sort_ro",
    arity: -2,
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::READ), BY_PATTERN],
    categories: Categories::SET
        .with(Categories::SORTEDSET)
        .with(Categories::LIST)
        .with(Categories::DANGEROUS),
    group: "generic",
    since: "7.0.0",
    summary: "Returns the elements of a list, set or sorted set, sorted.",
    complexity: "O(N+M*log(M)), N being the number of elements and M the number returned",
    syntax: "key [BY key-pattern] [LIMIT offset count] [GET key-pattern [GET key-pattern ...]] [ASC | DESC] [ALPHA]",
    split: Split::ByPattern,
    reach: Reach::All,
    ..Spec::EMPTY
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "sort",
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[
            KeySpec::one(1, KeyFlags::READ),
            BY_PATTERN,
            KeySpec {
                flags: KeyFlags::REPLACE,
                begin: Begin::Unknown(|args| Sorting::parse(args, true).ok()?.destination),
                find: Find::Unknown,
            },
        ],
        since: "1.0.0",
        summary: "Returns the elements of a list, set or sorted set, sorted, or stores them in a list.",
        syntax: "key [BY key-pattern] [LIMIT offset count] [GET key-pattern [GET key-pattern ...]] [ASC | DESC] [ALPHA] \
                 [STORE destination]",
        traits: Traits::COMPOUNDS.with(Traits::UNRESERVED),
        growth: Growth::Selection(1),
        unpredicted: |_, _, _, _| usize::MAX,
        ..SORT_RO
    }
    .command(200, writes!(sort)),
    SORT_RO.command(201, reads!(sort_ro)),
];

/// The parsed options of a call.
#[derive(Default)]
struct Sorting<'a> {
    /// The `BY` pattern, whose values are compared instead of the elements.
    by: Option<&'a [u8]>,
    /// Whether sorting is skipped, so that the elements keep their stored order.
    is_unsorted: bool,
    offset: i64,
    /// The count of `LIMIT`; negative means unlimited.
    count: i64,
    gets: Vec<&'a [u8]>,
    descending: bool,
    alpha: bool,
    /// Which argument names the list to store to.
    destination: Option<usize>,
}

impl<'a> Sorting<'a> {
    fn parse(args: &[&'a [u8]], stores: bool) -> Result<Sorting<'a>, Reply<'static>> {
        let mut sorting = Sorting {
            count: -1,
            ..Sorting::default()
        };
        let mut options = args.get(2..).unwrap_or_default();
        while let [option, rest @ ..] = options {
            options = match *rest {
                _ if is(option, "ASC") || is(option, "DESC") => {
                    sorting.descending = is(option, "DESC");
                    rest
                }
                _ if is(option, "ALPHA") => {
                    sorting.alpha = true;
                    rest
                }
                [offset, count, ref rest @ ..] if is(option, "LIMIT") => {
                    (sorting.offset, sorting.count) = (integer(offset)?, integer(count)?);
                    rest
                }
                [_, ref rest @ ..] if stores && is(option, "STORE") => {
                    sorting.destination = Some(args.len() - rest.len() - 1);
                    rest
                }
                [pattern, ref rest @ ..] if is(option, "BY") => {
                    sorting.by = Some(pattern);
                    sorting.is_unsorted |= !pattern.contains(&b'*');
                    rest
                }
                [pattern, ref rest @ ..] if is(option, "GET") => {
                    sorting.gets.push(pattern);
                    rest
                }
                _ => return Err(SYNTAX),
            };
        }
        Ok(sorting)
    }

    /// The range that `LIMIT` selects among `len` elements.
    fn range(&self, len: usize) -> Range<usize> {
        let most = |number: i64| usize::try_from(number).unwrap_or(0).min(len);
        let start = most(self.offset);
        match self.count {
            ..0 => start..len,
            count => start..(start + most(count)).min(len),
        }
    }
}

/// The patterns that contain `*`, and so make the call read keys that are not among its arguments. Each comes with its option, `BY` or
/// `GET`.
pub fn patterns<'a>(args: &[&'a [u8]]) -> impl Iterator<Item = (&'static str, &'a [u8])> + use<'a> {
    let sorting = Sorting::parse(args, true).unwrap_or_default();
    let by = sorting.by.into_iter().map(|pattern| ("BY", pattern));
    let gets = sorting.gets.into_iter().map(|pattern| ("GET", pattern));
    by.chain(gets)
        .filter(|(_, pattern)| pattern.contains(&b'*'))
}

/// The keys that the call's patterns expand to for `element`, each with its hash field if it has one. `options` selects the patterns: those
/// of `BY`, of `GET`, or both.
pub fn reached<'a>(
    args: &[&'a [u8]],
    options: &[&str],
    element: &Reply<'_>,
) -> Vec<(Vec<u8>, Option<&'a [u8]>)> {
    let patterns = patterns(args).filter(|(option, _)| options.contains(option));
    let keys = patterns.filter_map(|(_, pattern)| match (Pattern::new(pattern), element) {
        (Pattern::Key(before, after, field), Reply::Bulk(element)) => {
            Some(([before, element, after].concat(), field))
        }
        _ => None,
    });
    keys.collect()
}

/// If the call has `GET` and `LIMIT`, returns an equivalent SORT_RO without the `GET` patterns. A SORT across shards runs that first, so
/// that it fetches the `GET` keys only for the elements within the limit.
pub fn selection(args: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
    let sorting = Sorting::parse(args, true).ok()?;
    if sorting.count < 0 || sorting.gets.is_empty() {
        return None;
    }
    let (offset, count) = (sorting.offset.to_string(), sorting.count.to_string());
    let mut call = vec![
        &b"sort_ro"[..],
        args[1],
        b"limit",
        offset.as_bytes(),
        count.as_bytes(),
    ];
    if let Some(by) = sorting.by {
        call.extend([&b"by"[..], if sorting.is_unsorted { b"nosort" } else { by }]);
    }
    call.extend(sorting.descending.then_some(&b"desc"[..]));
    call.extend(sorting.alpha.then_some(&b"alpha"[..]));
    Some(call.into_iter().map(Vec::from).collect())
}

/// The context in which patterns look up values.
#[derive(Clone, Copy)]
struct Data<'k, 'm> {
    keyspace: &'k Keyspace,
    db: Db,
    now: Timestamp,
    meter: &'m Meter,
}

/// A parsed `BY` or `GET` pattern.
enum Pattern<'a> {
    /// `#`: the element itself.
    Itself,
    /// A pattern without `*`, which yields no value for any element.
    Constant,
    /// The text before and after the `*`, which form a key with the element; and the hash field, if any.
    Key(&'a [u8], &'a [u8], Option<&'a [u8]>),
}

impl<'a> Pattern<'a> {
    fn new(pattern: &'a [u8]) -> Pattern<'a> {
        if pattern == b"#" {
            return Pattern::Itself;
        }
        let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
            return Pattern::Constant;
        };
        let (before, after) = (&pattern[..star], &pattern[star + 1..]);
        let arrow = after.windows(2).position(|pair| pair == b"->");
        match arrow.map(|arrow| (&after[..arrow], &after[arrow + 2..])) {
            Some((after, field)) if !field.is_empty() => Pattern::Key(before, after, Some(field)),
            _ => Pattern::Key(before, after, None),
        }
    }

    /// Limits the memory of values loaded from disk. If this command has already loaded a lot, and the key that the pattern names for
    /// `element` is on disk, returns a temporary state with only that key. A value loaded into that state is freed with it.
    fn detached(&self, element: Element<'_>, data: Data<'_, '_>) -> Option<Box<ShardState>> {
        let (Pattern::Key(before, after, _), true) = (self, tier::keeps_no_copies(data.keyspace))
        else {
            return None;
        };
        let key = element.with_bytes(|element| [*before, element, *after].concat());
        tier::detached(data.keyspace, data.db, &[&key])
    }

    fn get<'k>(&self, element: Element<'k>, data: Data<'k, '_>) -> Option<Element<'k>> {
        let Data {
            keyspace,
            db,
            now,
            meter,
        } = data;
        let (before, after, field) = match *self {
            Pattern::Itself => return Some(element),
            Pattern::Constant => return None,
            Pattern::Key(before, after, field) => (before, after, field),
        };
        let key = element.with_bytes(|element| [before, element, after].concat());
        meter.element(Element::Bytes(&key), Meter::INSERT);
        match field {
            // A value of another type counts as absent.
            Some(field) => keyspace.hash(db, &key, now).ok()??.get(field),
            None => {
                let entry = keyspace.get(db, &key, now)?;
                entry.touch(now);
                entry.string().map(Element::Bytes)
            }
        }
    }
}

fn compare(one: Element<'_>, other: Element<'_>) -> Ordering {
    one.with_bytes(|one| other.with_bytes(|other| one.cmp(other)))
}

/// The sort key of an element.
enum Weight<'k> {
    Number(f64),
    /// A string for `ALPHA`. A missing value sorts first.
    Text(Option<Element<'k>>),
    /// Like `Text`, but copied, because the value came from a temporary state (see `Pattern::detached`).
    Copied(Box<[u8]>),
}

impl<'k> Weight<'k> {
    fn of(
        element: Element<'k>,
        by: Option<&Pattern<'_>>,
        alpha: bool,
        data: Data<'k, '_>,
    ) -> Result<Weight<'k>, Reply<'static>> {
        let compared = by.map_or(Some(element), |pattern| pattern.get(element, data));
        data.meter
            .element(compared.unwrap_or(element), Meter::INSERT);
        Ok(match compared {
            compared if alpha => Weight::Text(compared),
            None => Weight::Number(0.0),
            Some(Element::Number(number)) => Weight::Number(number as f64),
            Some(Element::Bytes(text)) => Weight::Number(score::lenient(text).ok_or(
                Reply::refusal("ERR One or more scores can't be converted into double"),
            )?),
        })
    }

    fn text(&self) -> Option<Element<'_>> {
        match self {
            Weight::Number(_) => None,
            Weight::Text(text) => *text,
            Weight::Copied(text) => Some(Element::Bytes(text)),
        }
    }

    fn into_owned(self) -> Weight<'static> {
        match (&self, self.text()) {
            (Weight::Number(number), _) => Weight::Number(*number),
            (_, Some(text)) => Weight::Copied(text.with_bytes(|it| it.into())),
            (_, None) => Weight::Text(None),
        }
    }
}

/// The elements that a call selects, in the requested order.
fn sorted<'k>(
    data: Data<'k, '_>,
    key: &[u8],
    sorting: &Sorting<'_>,
) -> Result<Vec<Element<'k>>, Reply<'static>> {
    let Data {
        keyspace,
        db,
        now,
        meter,
    } = data;
    let mut elements = Vec::new();
    let mut push = |element| elements.push(element);
    let check = |range: Range<usize>| {
        transient::charge(keyspace, data.meter, range.len(), 0).map(|()| range)
    };
    let stretch = |len| {
        check(match sorting.is_unsorted {
            true if sorting.descending => {
                let range = sorting.range(len);
                len - range.end..len - range.start
            }
            true => sorting.range(len),
            false => 0..len,
        })
    };
    let kind = keyspace.get(db, key, now).map(|entry| entry.kind());
    match kind {
        None => {}
        Some(Kind::List) => {
            if let Some(list) = keyspace.list(db, key, now)? {
                let range = stretch(list.len())?;
                transient::charge_loaded(keyspace, data.meter, || {
                    list.least_bytes(range.clone(), LEAST_BYTES)
                })?;
                list.range(range, &mut push);
            }
        }
        Some(Kind::SortedSet) => {
            if let Some(set) = keyspace.sorted_set(db, key, now)? {
                set.for_each(stretch(set.len())?, false, &mut |member, _| push(member));
            }
        }
        Some(Kind::Set) => {
            if let Some(set) = keyspace.members(db, key, now)? {
                check(0..set.len())?;
                set.for_each(&mut push);
            }
        }
        Some(_) => return Err(WRONG_TYPE),
    }
    meter.add(elements.len(), Meter::VISIT);
    if sorting.is_unsorted && kind != Some(Kind::Set) {
        if sorting.descending {
            elements.reverse();
        }
        return Ok(elements);
    }
    sort_elements(data, elements, sorting)
}

fn sort_elements<'k>(
    data: Data<'k, '_>,
    elements: Vec<Element<'k>>,
    sorting: &Sorting<'_>,
) -> Result<Vec<Element<'k>>, Reply<'static>> {
    let by = sorting.by.filter(|_| !sorting.is_unsorted);
    let by = by.map(Pattern::new);
    let alpha = sorting.alpha || sorting.is_unsorted;
    let mut text_bytes = 0;
    let weigh = |element| {
        let weight = match by.as_ref().and_then(|it| it.detached(element, data)) {
            None => Weight::of(element, by.as_ref(), alpha, data)?,
            Some(copy) => {
                let keyspace = &**copy;
                Weight::of(element, by.as_ref(), alpha, Data { keyspace, ..data })?.into_owned()
            }
        };
        if let Some(text) = weight.text().filter(|_| by.is_some()) {
            text_bytes += text.len();
            transient::charge_loaded(data.keyspace, data.meter, || text_bytes)?;
        }
        Ok((weight, element))
    };
    let weighed = elements.into_iter().map(weigh);
    let weighed = weighed.collect::<Result<Vec<_>, Reply<'static>>>()?;
    let range = sorting.range(weighed.len());
    let sorted = sorted_part(weighed, range, |(one, element), (other, other_element)| {
        let order = match (one, other) {
            (Weight::Number(one), Weight::Number(other)) => one
                .partial_cmp(other)
                .unwrap_or(Ordering::Equal)
                .then_with(|| compare(*element, *other_element)),
            _ => match (one.text(), other.text()) {
                (Some(one), Some(other)) => compare(one, other),
                (one, other) => one.is_some().cmp(&other.is_some()),
            },
        };
        if sorting.descending {
            order.reverse()
        } else {
            order
        }
    });
    Ok(sorted.into_iter().map(|(_, element)| element).collect())
}

/// The strings and nulls that a call returns or stores.
fn results<'k>(
    data: Data<'k, '_>,
    key: &[u8],
    sorting: &Sorting<'_>,
) -> Result<Vec<Reply<'k>>, Reply<'static>> {
    let elements = sorted(data, key, sorting)?.into_iter();
    if sorting.gets.is_empty() {
        return Ok(elements.map(Reply::from).collect());
    }
    let patterns: Vec<_> = sorting.gets.iter().map(|get| Pattern::new(get)).collect();
    // The result has a value for each element and each pattern. Both can be numerous, so check their product first.
    let count = elements.len().saturating_mul(patterns.len());
    if count > Reply::OWNED_BYTES_MAX / size_of::<Reply<'_>>() {
        return Err(TOO_LONG);
    }
    transient::charge(data.keyspace, data.meter, count, 0)?;
    let mut results = Vec::with_capacity(count);
    let mut bytes = 0;
    for element in elements {
        for pattern in &patterns {
            let found = match pattern.detached(element, data) {
                None => pattern.get(element, data).map(Element::to_bytes),
                Some(copy) => {
                    let keyspace = &**copy;
                    let found = pattern.get(element, Data { keyspace, ..data });
                    found.map(|it| it.to_bytes().into_owned().into())
                }
            };
            bytes += found.as_ref().map_or(0, |it| it.len());
            results.push(found.map_or(Reply::Null, Reply::Bulk));
        }
        transient::charge_loaded(data.keyspace, data.meter, || bytes)?;
    }
    Ok(results)
}

/// The stored form of a result: a null becomes an empty string.
fn stored<'r>(result: &'r Reply<'_>) -> &'r [u8] {
    match result {
        Reply::Bulk(bytes) => bytes,
        _ => &[],
    }
}

fn sort_ro<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let ReadContext { db, now, .. } = context;
    let sorting = Sorting::parse(args, false)?;
    let data = Data {
        keyspace,
        db,
        now,
        meter: context.meter,
    };
    Ok(Reply::Array(results(data, args[1], &sorting)?))
}

fn sort(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let WriteContext { db, stamp: now, .. } = context;
    let sorting = Sorting::parse(args, true)?;
    let data = Data {
        keyspace,
        db,
        now,
        meter: context.meter,
    };
    let results = results(data, args[1], &sorting)?;
    // If a value that a pattern refers to is corrupt on disk, `results` has treated it as absent. Fail rather than use that wrong result.
    if keyspace.tier.may_block && keyspace::tier::has_damage() {
        return Err(keyspace::WrongKind.into());
    }
    let found = results.iter().map(|it| Element::Bytes(stored(it)));
    transient::charge_copy(keyspace, context.meter, found)?;
    let results = match Reply::Array(results).into_owned() {
        Reply::Array(results) => results,
        refusal => return Err(refusal),
    };
    let Some(destination) = sorting.destination.map(|at| args[at]) else {
        return Ok(Reply::Array(results));
    };
    let elements: Vec<&[u8]> = results.iter().map(stored).collect();
    if elements.is_empty() {
        delete(keyspace, db, destination);
        return Ok(Reply::ZERO);
    }
    for element in &elements {
        context.meter.element(Element::Bytes(element), Meter::VISIT);
    }
    let Ok(()) = keyspace.put_list(db, destination, None, |list| {
        list.push(End::Tail, &elements);
        Ok::<_, !>(())
    });
    keyspace.notify(Class::List, "sortstore", db, destination);
    Ok(elements.len().into())
}

/// Whether the call is a SORT that reads the keys which match its patterns.
pub fn has_patterns(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.split == Split::ByPattern && patterns(args).next().is_some()
}
