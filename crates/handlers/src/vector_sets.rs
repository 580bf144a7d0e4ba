//! The commands on vector sets.

mod estimates;
mod options;
pub mod sweep;

use std::cell::Cell;
use std::ops::Bound;

use base::Rng;
use command_spec::argument::{
    NO_SUCH_KEY, Outcome, has_any, is, owned, parse_integer, wrong_arity,
};
use command_spec::estimate::{reach, transient};
use command_spec::meter::TOO_MUCH_WORK;
use command_spec::reply::NO_MEMORY;
use command_spec::{
    Categories, Command, Cost, Flags, Growth, KeyFlags, KeySpec, Meter, Reach, ReadContext, Reply,
    Spec, Traits, WriteContext, estimates, reads, writes,
};
use extension_types::vector_set::filter::Work;
use extension_types::vector_set::{ELEMENTS_MAX, Embedding, Quantization, VectorSet, WEIGHTS_MAX};
use keyspace::{Class, Keyspace};

use self::estimates::{STEP_COST, add_cost, charge, load_cost, remove_cost, search_cost};
use self::options::{Add, BAD_VECTOR, Input, Query, Source};
use crate::select::random::Picks;

const READ: Spec = Spec {
    flags: Flags::READONLY.with(Flags::MODULE),
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    categories: Categories::VECTORSET,
    group: "module",
    since: "8.0.0",
    complexity: "O(log N)",
    syntax: "key element",
    ..Spec::EMPTY
};

const FAST: Spec = Spec {
    flags: READ.flags.with(Flags::FAST),
    ..READ
};

const OF_SET: Spec = Spec {
    arity: 2,
    complexity: "O(1)",
    syntax: "key",
    ..FAST
};

const WRITE: Spec = Spec {
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::MODULE),
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
    ..READ
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "vadd",
        arity: -5,
        summary: "Adds an element to a vector set or replaces its vector, creating the set if needed.",
        complexity: "O(EF * log N) distances",
        syntax: "key [REDUCE dim] <FP32 blob | VALUES count value [value ...]> element [CAS] \
                 [NOQUANT | BIN | Q8] [EF build-exploration-factor] [SETATTR attributes] [M numlinks]",
        cost: Cost::Of(estimates!(add_cost)),
        growth: Growth::AddsIf(estimates::projects, estimates::add_growth),
        ..WRITE
    }
    .command(900, writes!(add)),
    Spec {
        name: "vrem",
        arity: 3,
        summary: "Removes an element from a vector set, and the key with the last one.",
        complexity: "O(M^2) distances, amortized",
        flags: Flags::WRITE.with(Flags::MODULE),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
        cost: Cost::Of(estimates!(remove_cost)),
        ..WRITE
    }
    .command(901, writes!(remove)),
    Spec {
        name: "vsetattr",
        arity: 4,
        summary: "Sets or removes the JSON attribute of an element of a vector set.",
        syntax: "key element json",
        flags: WRITE.flags.with(Flags::FAST),
        ..WRITE
    }
    .command(902, writes!(set_attribute)),
    Spec {
        name: "vsim",
        arity: -4,
        summary: "Returns the elements of a vector set that are most similar to a vector or an element.",
        complexity: "O(EF * log N) distances, or O(N) with TRUTH",
        syntax: "key <ELE element | FP32 blob | VALUES count value [value ...]> [WITHSCORES] [WITHATTRIBS] \
                 [COUNT count] [EPSILON delta] [EF search-exploration-factor] [FILTER expression] \
                 [FILTER-EF max-filtering-effort] [TRUTH] [NOTHREAD]",
        reach: Reach::Of(estimates!(search_cost)),
        unpredicted: |args, _, _, _| usize::MAX * usize::from(has_any(&args[2..], &["filter"])),
        ..READ
    }
    .command(903, reads!(similar)),
    Spec {
        name: "vcard",
        summary: "Returns the number of elements of a vector set.",
        ..OF_SET
    }
    .command(904, reads!(card)),
    Spec {
        name: "vdim",
        summary: "Returns the dimensions of the vectors that a vector set stores.",
        ..OF_SET
    }
    .command(905, reads!(dimensions)),
    Spec {
        name: "vinfo",
        summary: "Returns the parameters and counters of a vector set.",
        ..OF_SET
    }
    .command(906, reads!(info)),
    Spec {
        name: "vemb",
        arity: -3,
        summary: "Returns the vector of an element, or its stored form.",
        complexity: "O(D), D being the dimensions",
        syntax: "key element [RAW]",
        ..FAST
    }
    .command(907, reads!(embedding)),
    Spec {
        name: "vgetattr",
        arity: 3,
        summary: "Returns the JSON attribute of an element of a vector set.",
        ..FAST
    }
    .command(908, reads!(get_attribute)),
    Spec {
        name: "vlinks",
        arity: -3,
        summary: "Returns the neighbours of an element on each level of the graph.",
        complexity: "O(M)",
        syntax: "key element [WITHSCORES]",
        ..FAST
    }
    .command(909, reads!(links)),
    Spec {
        name: "vismember",
        arity: 3,
        summary: "Returns whether a vector set has an element.",
        since: "8.2.0",
        reach: Reach::Small,
        ..READ
    }
    .command(910, reads!(is_member)),
    Spec {
        name: "vrandmember",
        arity: -2,
        summary: "Returns elements of a vector set, picked at random.",
        complexity: "O(K * log N), K being the number of elements returned",
        syntax: "key [count]",
        tips: &["nondeterministic_output"],
        reach: Reach::Sample,
        ..READ
    }
    .command(911, reads!(random_members)),
    Spec {
        name: "vrange",
        arity: -4,
        summary: "Returns the elements of a vector set in a lexicographical range.",
        complexity: "O(log N + K), K being the number of elements returned",
        syntax: "key start end [count]",
        since: "8.4.0",
        reach: Reach::SmallIf(|args| reach::is_small(args, 4) && !args[4].starts_with(b"-")),
        ..READ
    }
    .command(912, reads!(range)),
    Spec {
        name: "vloadchunk",
        arity: -3,
        summary: "Adds elements with their links to a vector set. Imports send it.",
        complexity: "O(N), N being the size of the records",
        syntax: "key record [record ...]",
        cost: Cost::Of(estimates!(load_cost)),
        growth: Growth::Adds(estimates::load_growth),
        unpredicted: |_, _, _, _| usize::MAX,
        traits: Traits::UNRESERVED,
        ..WRITE
    }
    .command(913, writes!(load_chunk)),
];

fn set_at<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Result<Option<&'k VectorSet>, Reply<'static>> {
    Ok(keyspace.value(context.db, args[1], context.now)?)
}

/// The set at the key `args[1]`, and the id of the element named `args[2]`; `None` if either is absent.
fn element_at<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Result<Option<(&'k VectorSet, u32)>, Reply<'static>> {
    Ok(set_at(keyspace, args, context)?.and_then(|set| Some((set, set.id(args[2])?))))
}

fn other_dimensions(given: usize, set: &VectorSet) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR Vector dimension mismatch - got {given} but set has {}",
        set.shape().dimensions
    ))
}

fn project(set: &VectorSet, input: &[f32], meter: &Meter) -> Result<Vec<f32>, Reply<'static>> {
    if input.len() != set.inputs() {
        return Err(Reply::error(format_args!(
            "ERR Input dimension mismatch for projection - got {} but projection expects {}",
            input.len(),
            set.inputs()
        )));
    }
    meter.add(input.len() * set.shape().dimensions / STEP_COST, 1);
    Ok(set.project(input))
}

fn encode(set: &VectorSet, vector: &[f32], meter: &Meter) -> Result<Embedding, Reply<'static>> {
    if vector.len() != set.shape().dimensions {
        return Err(other_dimensions(vector.len(), set));
    }
    meter.add(vector.len(), 1);
    set.encode(vector).ok_or(BAD_VECTOR)
}

/// Checks that the options and dimensions of a `VADD` match the set, and converts its vector to the form that the set stores.
fn admit(
    set: &VectorSet,
    add: &Add<'_>,
    input: &[f32],
    meter: &Meter,
) -> Result<Embedding, Reply<'static>> {
    let (shape, has_projection) = (set.shape(), set.inputs() > 0);
    let refusal = if shape.quantization != add.shape.quantization {
        "ERR asked quantization mismatch with existing vector set"
    } else if shape.links != add.shape.links {
        "ERR asked M value mismatch with existing vector set"
    } else if set.linked().ids() >= ELEMENTS_MAX {
        "ERR a vector set is limited to 2^31 elements"
    } else if has_projection && add.inputs > 0 && shape == add.shape {
        return encode(set, &project(set, input, meter)?, meter);
    } else if has_projection || input.len() != shape.dimensions {
        return Err(other_dimensions(input.len(), set));
    } else if add.inputs > 0 {
        "ERR cannot add projection to existing set without projection"
    } else {
        return encode(set, input, meter);
    };
    Err(Reply::refusal(refusal))
}

fn add(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (db, key, source) = (context.db, args[1], Source::parse(args)?);
    let (input, add) = (source.input.parse()?, source.options()?);
    let put = |set: &mut VectorSet, embedding: &Embedding| {
        let size = set.size();
        let (id, distances) = set.put(add.name, embedding, add.ef);
        if let Some(attribute) = add.attribute {
            set.set_attribute(id, attribute);
        }
        charge(add.shape, distances, context.meter);
        context.meter.add(1, 8 * Meter::INSERT);
        set.size() > size
    };
    let is_new = match set_at(keyspace, args, context.for_read())? {
        Some(set) => {
            let embedding = admit(set, &add, &input, context.meter)?;
            keyspace.change_value(db, key, |set| put(set, &embedding))? == Some(true)
        }
        None if add.inputs * add.shape.dimensions > WEIGHTS_MAX => {
            return Err(Reply::error(format_args!(
                "ERR the dimensions before and after REDUCE may have a product of at most {WEIGHTS_MAX}"
            )));
        }
        None => {
            let mut set = VectorSet::new(add.shape, add.inputs);
            context.meter.add(add.inputs * add.shape.dimensions, 1);
            let embedding = admit(&set, &add, &input, context.meter)?;
            put(&mut set, &embedding);
            keyspace.put_value(db, key, None, Box::new(set));
            true
        }
    };
    keyspace.notify(Class::Module, "vadd", db, key);
    Ok(Reply::Boolean(is_new))
}

fn remove(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let is_present = element_at(keyspace, args, context.for_read())?.is_some();
    if is_present {
        let spare_bytes = transient::limit(keyspace);
        keyspace.change_value(context.db, args[1], |set: &mut VectorSet| {
            context
                .meter
                .add(estimates::compaction_cost(set, spare_bytes) / STEP_COST, 1);
            charge(set.shape(), set.remove(args[2], spare_bytes), context.meter);
        })?;
        keyspace.notify_change(Class::Module, "vrem", context.db, args[1]);
    }
    Ok(Reply::Boolean(is_present))
}

fn set_attribute(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let Some((_, id)) = element_at(keyspace, args, context.for_read())? else {
        return Ok(Reply::Boolean(false));
    };
    keyspace.change_value(context.db, args[1], |set: &mut VectorSet| {
        set.set_attribute(id, args[3]);
    })?;
    keyspace.notify(Class::Module, "vsetattr", context.db, args[1]);
    Ok(Reply::Boolean(true))
}

fn load_chunk(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    const BAD_RECORD: Reply<'static> =
        Reply::refusal("ERR a record is malformed, or its element is already in the set");
    let set = set_at(keyspace, args, context.for_read())?;
    let mut loaded = set.ok_or(NO_SUCH_KEY)?.clone();
    // Check the memory again. A cross-shard transaction predicts its growth before it runs, and predicts none for this command if an
    // earlier command of the transaction creates the set.
    if !transient::fits(keyspace, estimates::load_growth(args, keyspace, context.db)) {
        return Err(NO_MEMORY);
    }
    context
        .meter
        .add(load_cost(args, keyspace, context.db) / STEP_COST, 1);
    for record in &args[2..] {
        loaded.load(record).ok_or(BAD_RECORD)?;
    }
    keyspace.change_value(context.db, args[1], |set| *set = loaded)?;
    keyspace.notify(Class::Module, "vloadchunk", context.db, args[1]);
    Ok(Reply::Ok)
}

fn similar<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    /// The units of a `FILTER` expression's [`Work`] that count as one step toward the request's limit.
    const STEP_WORK: usize = 2;
    /// The limit on the `Work` of a `FILTER` expression in log formats before 5, which have no limit per request.
    const FORMAT4_FILTER_WORK: usize = 1 << 32;
    let Some(set) = set_at(keyspace, args, context)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let (mut vector, rest) = if is(args[2], "ele") {
        let id = set
            .id(args[3])
            .ok_or(Reply::refusal("ERR element not found in set"))?;
        (set.decode(id), &args[4..])
    } else {
        let (input, rest) = Input::split(&args[2..])?;
        (input.parse()?, rest)
    };
    if set.inputs() > 0 && vector.len() != set.shape().dimensions {
        vector = project(set, &vector, context.meter)?;
    }
    let (vector, mut filter) = (encode(set, &vector, context.meter)?.vector, None);
    let query = Query::parse(rest, |text| {
        context.meter.add(text.len(), 2);
        options::compile(text).map(|it| filter = Some(it))
    })?;
    let left = context.meter.left(keyspace);
    let limit = left.map_or(FORMAT4_FILTER_WORK, |left| {
        (left as usize).saturating_mul(STEP_WORK)
    });
    let filtering = Cell::new(Work::within(limit));
    let accepted = |id| {
        filter.as_ref().is_none_or(|filter| {
            let mut work = filtering.get();
            let is_match = set
                .attribute(id)
                .is_some_and(|it| filter.matches(it, &mut work));
            filtering.set(work);
            is_match
        })
    };
    transient::charge(
        keyspace,
        context.meter,
        query.search.count.min(set.size()),
        0,
    )?;
    let (mut found, distances) = set.nearest(&vector, query.search, &accepted);
    charge(set.shape(), distances, context.meter);
    let work = filtering.get();
    context.meter.add(work.done / STEP_COST, 1);
    (context.meter).settle(left.map_or(0, |_| (work.done / STEP_WORK) as u64));
    if work.is_exceeded() {
        return Err(TOO_MUCH_WORK);
    }
    found.retain(|&(_, distance)| distance / 2.0 <= query.epsilon);
    Ok(results(set, &found, &query))
}

fn score(distance: f32) -> f64 {
    1.0 - f64::from(distance) / 2.0
}

fn attribute_of(set: &VectorSet, id: u32) -> Reply<'_> {
    set.attribute(id).map_or(Reply::Null, Reply::bulk)
}

fn results<'k>(set: &'k VectorSet, found: &[(u32, f32)], query: &Query<'_>) -> Reply<'k> {
    let rows = found.iter().map(|&(id, distance)| {
        let name = Reply::bulk(set.name(id));
        [name, Reply::Double(score(distance)), attribute_of(set, id)]
    });
    match (query.has_scores, query.has_attributes) {
        (false, false) => Reply::Array(rows.map(|[name, ..]| name).collect()),
        (true, false) => Reply::Map(rows.map(|[name, score, _]| (name, score)).collect()),
        (false, true) => Reply::Map(rows.map(|[name, _, attribute]| (name, attribute)).collect()),
        (true, true) => Reply::ByProtocol(Box::new([
            Reply::Array(rows.clone().flatten().collect()),
            Reply::Map(
                rows.map(|[name, rest @ ..]| (name, Reply::Array(rest.into())))
                    .collect(),
            ),
        ])),
    }
}

fn card<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let size = set_at(keyspace, args, context)?.map_or(0, VectorSet::size);
    Ok(Reply::Integer(size as i64))
}

fn dimensions<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let set = set_at(keyspace, args, context)?.ok_or(Reply::refusal("ERR key does not exist"))?;
    Ok(Reply::Integer(set.shape().dimensions as i64))
}

fn quantization_of(set: &VectorSet) -> Reply<'static> {
    Reply::Simple(match set.shape().quantization {
        Quantization::None => "f32",
        Quantization::Bytes => "int8",
        Quantization::Bits => "bin",
    })
}

fn info<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let Some(set) = set_at(keyspace, args, context)? else {
        return Ok(Reply::NullArray);
    };
    let number = |number: usize| Reply::Integer(number as i64);
    let insertions = i64::try_from(set.insertions()).unwrap_or(i64::MAX);
    let fields = [
        ("quant-type", quantization_of(set)),
        ("hnsw-m", number(set.shape().links)),
        ("vector-dim", number(set.shape().dimensions)),
        ("projection-input-dim", number(set.inputs())),
        ("size", number(set.size())),
        ("max-level", number(set.linked().top_level().into())),
        ("attributes-count", number(set.attributes())),
        // Redis gives each set an id that is unique within its process. Replicas could not agree on such an id, so report 0.
        ("vset-uid", Reply::ZERO),
        ("hnsw-max-node-uid", Reply::Integer(insertions)),
    ];
    Ok(Reply::Map(
        fields.map(|(name, it)| (Reply::Simple(name), it)).into(),
    ))
}

/// A number as a reply. A vector loaded by RESTORE may produce NaN, whose sign differs between processors, so every NaN becomes the same
/// value.
fn double(number: f32) -> Reply<'static> {
    Reply::Double(if number.is_nan() {
        f64::NAN
    } else {
        number.into()
    })
}

fn embedding<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    if !args[3..].iter().all(|it| is(it, "raw")) {
        return Err(Reply::refusal("ERR invalid option"));
    }
    let Some((set, id)) = element_at(keyspace, args, context)? else {
        return Ok(Reply::Null);
    };
    if args.len() == 3 {
        return Ok(Reply::Array(
            set.decode(id).into_iter().map(double).collect(),
        ));
    }
    let (shape, Embedding { vector, norm }) = (set.shape(), set.embedding(id));
    let (bytes, range) = shape.quantization.split(&vector, shape.dimensions);
    let mut fields = vec![quantization_of(set), owned(bytes), double(norm)];
    fields.extend((shape.quantization == Quantization::Bytes).then(|| double(range)));
    Ok(Reply::Array(fields))
}

fn get_attribute<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let found = element_at(keyspace, args, context)?;
    Ok(found.map_or(Reply::Null, |(set, id)| attribute_of(set, id)))
}

fn links<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let has_scores = match args[3..] {
        [] => false,
        [word] if is(word, "withscores") => true,
        _ => return Err(wrong_arity("VLINKS")),
    };
    let Some((set, id)) = element_at(keyspace, args, context)? else {
        return Ok(Reply::Null);
    };
    let (linked, name) = (set.linked(), |id| Reply::bulk(set.name(id)));
    let vector = linked.vector(id);
    let scored = |id| (name(id), double(score(linked.distance(&vector, id)) as f32));
    let of_level = |ids: Vec<u32>| {
        charge(
            set.shape(),
            usize::from(has_scores) * ids.len(),
            context.meter,
        );
        match has_scores {
            true => Reply::Map(ids.into_iter().map(scored).collect()),
            false => Reply::Array(ids.into_iter().map(name).collect()),
        }
    };
    Ok(Reply::Array(
        linked
            .neighbours(id)
            .into_iter()
            .rev()
            .map(of_level)
            .collect(),
    ))
}

fn is_member<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    Ok(Reply::Boolean(
        element_at(keyspace, args, context)?.is_some(),
    ))
}

fn random_members<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let picks = match args[2..] {
        [] => None,
        [count] => match parse_integer(count) {
            None => return Err(Reply::refusal("ERR COUNT value is not an integer")),
            Some(0) => return Ok(Reply::Array(Vec::new())),
            Some(_) => Some(Picks::parse(count)?),
        },
        _ => return Err(wrong_arity("VRANDMEMBER")),
    };
    let Some(set) = set_at(keyspace, args, context)? else {
        return Ok(picks.map_or(Reply::Null, |_| Reply::Array(Vec::new())));
    };
    let mut rng = Rng::new(context.random);
    let name = |rank| set.names_from(rank).next().map_or(Reply::Null, Reply::bulk);
    let Some(picks) = picks else {
        return Ok(name(rng.index(set.size())));
    };
    transient::charge(keyspace, context.meter, picks.count(set.size()), 0)?;
    let ranks = picks.pick(set.size(), &mut rng);
    Ok(Reply::Array(ranks.into_iter().map(name).collect()))
}

fn range<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    fn bound<'a>(arg: &'a [u8], refusal: &'static str) -> Result<Bound<&'a [u8]>, Reply<'static>> {
        match arg {
            b"-" | b"+" => Ok(Bound::Unbounded),
            [b'[', _, ..] => Ok(Bound::Included(&arg[1..])),
            [b'(', _, ..] => Ok(Bound::Excluded(&arg[1..])),
            _ => Err(Reply::refusal(refusal)),
        }
    }
    let count = match args[4..] {
        [] => -1,
        [count] => parse_integer(count).ok_or(Reply::refusal("ERR invalid COUNT value"))?,
        _ => return Err(wrong_arity("VRANGE")),
    };
    let start = bound(args[2], "ERR invalid start range format")?;
    let end = bound(args[3], "ERR invalid end range format")?;
    if args[2] == b"+" || args[3] == b"-" {
        return Err(Reply::refusal(
            "ERR '-' can only be used as first argument, '+' only as second",
        ));
    }
    let Some(set) = set_at(keyspace, args, context)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let first = match start {
        Bound::Included(name) => set.rank(Bound::Excluded(name)),
        Bound::Excluded(name) => set.rank(Bound::Included(name)),
        Bound::Unbounded => 0,
    };
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let count = count.min(set.rank(end).saturating_sub(first));
    transient::charge(keyspace, context.meter, count, 0)?;
    Ok(Reply::Array(
        set.names_from(first).take(count).map(Reply::bulk).collect(),
    ))
}
