//! Estimates the time (*cost*) and memory growth of the commands on vector sets. One unit of cost is about a nanosecond.

use command_spec::Meter;
use std::any::Any;

use base::Db;
use extension_types::Value;
use extension_types::vector_set::{EF_CONSTRUCTION_MAX, Shape, VectorSet, WEIGHTS_MAX};
use keyspace::Keyspace;

use super::options::{Add, Input, Query, Source};

/// The cost that equals one step of a `Meter`, which counts the work of a running command.
pub(super) const STEP_COST: usize = 4;
/// The number of HNSW levels above the base level that the memory estimate assumes for a new element. Even with the smallest `M`, only one
/// element in 1,024 has more.
const LEVELS: usize = 4;

/// The cost of computing one distance, including its share of the graph traversal.
fn distance_cost(shape: Shape) -> usize {
    64 + shape.row_bytes() / 8
}

/// Counts the steps of computing `distances` distances between vectors.
pub(super) fn charge(shape: Shape, distances: usize, meter: &Meter) {
    meter.add(distances, (distance_cost(shape) / STEP_COST) as u64);
}

fn stored<'k>(keyspace: &'k Keyspace, db: Db, key: &[u8]) -> Option<&'k VectorSet> {
    (keyspace.entry(db, key)?.extension()? as &dyn Any).downcast_ref()
}

fn add_of<'a>(args: &'a [&'a [u8]]) -> Option<Add<'a>> {
    Source::parse(args).ok()?.options().ok()
}

fn weights(add: &Add<'_>) -> usize {
    (add.inputs * add.shape.dimensions).min(WEIGHTS_MAX)
}

/// The number of distances computed to repair the graph and prune the links of one node's neighbours, in a graph of `ids` nodes.
fn repair_distances(shape: Shape, ids: usize) -> usize {
    let degree = shape.degree().min(ids);
    shape.repair_distances().min(ids.saturating_mul(ids)) + degree.pow(3)
}

/// The cost of a `VADD`. Earlier commands of a transaction may fill the set first, so an absent or small set counts as having 256 elements,
/// enough for the search for neighbours to run at full length.
pub(super) fn add_cost(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    add_of(args).map_or(0, |add| {
        let degree = add.shape.degree();
        let ids = stored(keyspace, db, args[1]).map_or(0, |it| it.linked().ids());
        let ids = ids.max(256);
        let walk = (add.ef.clamp(degree, EF_CONSTRUCTION_MAX) * degree).min(ids);
        let distances = walk + repair_distances(add.shape, ids) / 4;
        distances * distance_cost(add.shape) + 4 * weights(&add)
    })
}

pub(super) fn add_growth(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    add_of(args).map_or(0, |add| {
        let texts = add.name.len() + add.attribute.map_or(0, <[u8]>::len);
        let is_new = keyspace.entry(db, args[1]).is_none();
        let set = usize::from(is_new) * VectorSet::empty_bytes(weights(&add));
        set + VectorSet::element_bytes(add.shape, LEVELS) + texts
    })
}

/// Whether a `VADD` has `REDUCE`, and so may create a projection matrix, which is far larger than its arguments.
pub(super) fn projects(args: &[&[u8]]) -> bool {
    command_spec::argument::is(args[2], "reduce")
}

pub(super) fn remove_cost(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    stored(keyspace, db, args[1]).map_or(0, |set| {
        let distances = repair_distances(set.shape(), set.linked().ids()) / 2;
        distances * distance_cost(set.shape()) + compaction_cost(set, usize::MAX)
    })
}

/// The cost of compacting the set, if the next `VREM` will do that first; otherwise 0. It compacts if most element ids are unused and the
/// copy fits in `spare_bytes`.
pub(super) fn compaction_cost(set: &VectorSet, spare_bytes: usize) -> usize {
    usize::from(set.compacts(spare_bytes)) * 4 * set.data_bytes()
}

pub(super) fn load_growth(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    let of_set = |set: &VectorSet| args[2..].iter().map(|it| set.record_bytes(it)).sum();
    stored(keyspace, db, args[1]).map_or(0, of_set)
}

/// The cost of a `VLOADCHUNK`. Loading compares each graph link of an element with the element's other links.
pub(super) fn load_cost(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    let bytes: usize = args.iter().map(|it| it.len()).sum();
    let degree = stored(keyspace, db, args[1]).map_or(0, |it| it.shape().degree());
    load_growth(args, keyspace, db) + bytes * (16 + degree / 4)
}

pub(super) fn search_cost(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    let rest = Input::split(&args[2..]).map_or(&args[4..], |(_, rest)| rest);
    let (Some(set), Ok(query)) = (
        stored(keyspace, db, args[1]),
        Query::parse(rest, |_| Ok(())),
    ) else {
        return 0;
    };
    let (shape, linked) = (set.shape(), set.linked());
    let (expansions, duplicates) = match (query.search.ef, query.filter) {
        (None, _) => (usize::MAX, 0),
        (Some(ef), None) => (ef, 0),
        (Some(_), Some(_)) => (query.search.expansions, linked.duplicates()),
    };
    let visits = expansions.saturating_mul(shape.degree()).min(linked.ids()) + duplicates;
    // Estimate the filter's cost per element from its length: each field that it names takes at least a few bytes of the expression, and
    // costs one scan of the element's JSON attribute.
    let text_bytes = set.text_bytes() / set.size();
    let filter = query
        .filter
        .map_or(0, |it| it.len().saturating_mul(4 + text_bytes / 8));
    let projection = set.inputs() * shape.dimensions;
    (visits.saturating_mul(distance_cost(shape) + filter)).saturating_add(projection)
}
