//! The replies of `FT.SEARCH` and `FT.AGGREGATE`, which have other shapes in RESP3.

use engine::Reply;
use search::Value;
use search::aggregate::EncodedRows;
use search::content::Fields;
use search::index::Found;
use search::request::Search;
use shard::Refusal;

pub(super) fn bulk(bytes: impl Into<Vec<u8>>) -> Reply<'static> {
    Reply::Bulk(bytes.into().into())
}

pub(super) fn map(
    pairs: impl IntoIterator<Item = (&'static str, Reply<'static>)>,
) -> Reply<'static> {
    Reply::Map(
        pairs
            .into_iter()
            .map(|(name, it)| (Reply::Simple(name), it))
            .collect(),
    )
}

pub(super) fn integer(number: u64) -> Reply<'static> {
    Reply::Integer(number.cast_signed())
}

fn value(it: Value) -> Reply<'static> {
    match it {
        Value::Text(text) => bulk(text),
        Value::List(values) => Reply::Array(values.into_iter().map(value).collect()),
        it => it.to_text().map_or(Reply::Null, bulk),
    }
}

fn fields(all: impl IntoIterator<Item = (Vec<u8>, Value)>) -> Reply<'static> {
    Reply::Map(
        all.into_iter()
            .map(|(name, it)| (bulk(name), value(it)))
            .collect(),
    )
}

/// A flat array of alternating names and values, in RESP3 too.
pub(super) fn flat(all: Fields) -> Reply<'static> {
    let pairs = all.into_iter();
    Reply::Array((pairs.flat_map(|(name, it)| [bulk(name), value(it)])).collect())
}

/// The elements of a result, or in RESP3 one map for each hit or row.
fn result(total: u64, mut elements: Vec<Reply<'static>>, is_resp3: bool) -> Reply<'static> {
    if !is_resp3 {
        elements.insert(0, integer(total));
        return Reply::Array(elements);
    }
    map([
        ("attributes", Reply::Array(Vec::new())),
        ("total_results", integer(total)),
        ("format", Reply::Simple("STRING")),
        ("results", Reply::Array(elements)),
        ("warning", Reply::Array(Vec::new())),
    ])
}

fn push_result(
    elements: &mut Vec<Reply<'static>>,
    parts: Vec<(&'static str, Reply<'static>)>,
    is_resp3: bool,
) {
    match is_resp3 {
        true => elements.push(map(parts
            .into_iter()
            .chain([("values", Reply::Array(Vec::new()))]))),
        false => elements.extend(parts.into_iter().map(|it| it.1)),
    }
}

fn sort_key(value: Option<&Value>) -> Reply<'static> {
    let sign = match value {
        Some(Value::Text(_)) => b"$",
        _ => b"#",
    };
    let text = value.and_then(Value::to_text);
    text.map_or(Reply::Null, |it| bulk([sign, &it[..]].concat()))
}

pub(super) fn search(search: &Search, found: Found, is_resp3: bool) -> Reply<'static> {
    let mut elements = Vec::new();
    let best = found.hits.first().map(|it| it.score);
    let unit = best
        .filter(|it| search.is_normalized && *it > 0.0)
        .unwrap_or(1.0);
    for hit in found
        .hits
        .into_iter()
        .skip(search.offset)
        .take(search.count)
    {
        let sort_key = (search.with_sort_keys)
            .then(|| sort_key(hit.sorted_by(search.order, &search.query).as_ref()));
        let (named, doubles) = (search.distances.iter(), &search.query.double_distances);
        let distances = Vec::from_iter(
            named.filter_map(|(at, name)| Some((name.clone(), hit.distance(*at, doubles)?))),
        );
        let mut parts = vec![("id", bulk(hit.key))];
        parts.extend((search.with_scores).then_some(("score", Reply::Double(hit.score / unit))));
        if search.query.yields_payloads {
            let payload = Some(hit.payload).filter(|it| !it.is_empty());
            parts.push(("payload", payload.map_or(Reply::Null, bulk)));
        }
        parts.extend(sort_key.map(|it| ("sortkey", it)));
        if search.projection.is_some() {
            parts.push((
                "extra_attributes",
                fields(distances.into_iter().chain(hit.fields)),
            ));
        }
        push_result(&mut elements, parts, is_resp3);
    }
    result(found.total, elements, is_resp3)
}

pub(super) fn rows(
    total: u64,
    rows: &EncodedRows,
    is_resp3: bool,
) -> Result<Reply<'static>, Refusal> {
    let mut elements = Vec::with_capacity(rows.len() + 1);
    for row in rows.decode(|name, it| (bulk(name), value(it))) {
        let row = Reply::Map(row.map_err(|_| Refusal::Busy)?);
        elements.push(match is_resp3 {
            true => map([
                ("extra_attributes", row),
                ("values", Reply::Array(Vec::new())),
            ]),
            false => row,
        });
    }
    Ok(result(total, elements, is_resp3))
}

/// A page of rows with the cursor id, which is 0 after the last page.
pub(super) fn page(rows: Reply<'static>, cursor: u64) -> Reply<'static> {
    Reply::Array(vec![rows, integer(cursor)])
}
