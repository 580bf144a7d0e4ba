//! The reply of `FT.INFO`.
//!
//! Some clients read its fields by position: node-redis 4 reads all up to `stopwords_list`, and fails if one before that is missing. So
//! Redis's metrics that have no counterpart here are still listed, as 0 or empty. `inverted_sz_mb` counts all the index's memory except
//! that of vectors.

use engine::Reply;
use engine::searching::Description;
use search::index::Counts;
use search::schema::{Field, FieldKind, KeyType, Schema};
use search::text::Language;

use super::Target;
use super::replies::{bulk, integer, map};

type Pairs = Vec<(&'static str, Reply<'static>)>;

pub(super) fn reply(target: &Target, parts: &[Description], is_resp3: bool) -> Reply<'static> {
    let schema = &target.schema;
    let attributes = schema.fields.iter().map(|it| attribute(it, is_resp3));
    let mut pairs = vec![
        ("index_name", bulk(&*target.name)),
        (
            "index_options",
            Reply::Array(schema.options.iter().map(|it| Reply::Simple(it)).collect()),
        ),
        ("index_definition", definition(schema)),
        ("attributes", Reply::Array(attributes.collect())),
    ];
    pairs.extend(metrics(parts, schema.stop_words.listed.as_deref()));
    map(pairs)
}

fn metrics(parts: &[Description], stop_words: Option<&[Vec<u8>]>) -> Pairs {
    let sum = |count: fn(&Counts) -> u64| parts.iter().map(|it| count(&it.counts)).sum::<u64>();
    let mib = |bytes: u64| Reply::Double(bytes as f64 / f64::from(1 << 20));
    let average = |all: u64, count: u64| match count {
        0 => Reply::Double(0.0),
        _ => Reply::Double(all as f64 / count as f64),
    };
    let (documents, records) = (sum(|it| it.documents), sum(|it| it.records));
    let inverted_bytes = sum(|it| it.memory_bytes.saturating_sub(it.vector_bytes));
    let filled =
        parts.iter().map(|it| f64::from(it.permille)).sum::<f64>() / (1000 * parts.len()) as f64;
    let failures = parts.iter().map(|it| it.failures).sum();
    let failed = parts.iter().find(|it| it.failures > 0);
    let errors = [
        ("indexing failures", integer(failures)),
        (
            "last indexing error",
            bulk(failed.map_or("N/A", |it| &it.failure)),
        ),
        (
            "last indexing error key",
            bulk(failed.map_or(&b"N/A"[..], |it| &it.failed_key)),
        ),
    ];
    let mut pairs = vec![
        ("num_docs", integer(documents)),
        ("max_doc_id", integer(documents)),
        ("num_terms", integer(sum(|it| it.terms))),
        ("num_records", integer(records)),
        ("inverted_sz_mb", mib(inverted_bytes)),
        ("vector_index_sz_mb", mib(sum(|it| it.vector_bytes))),
        ("total_inverted_index_blocks", integer(0)),
        ("offset_vectors_sz_mb", mib(0)),
        ("doc_table_size_mb", mib(0)),
        ("sortable_values_size_mb", mib(0)),
        ("key_table_size_mb", mib(0)),
        ("records_per_doc_avg", average(records, documents)),
        ("bytes_per_record_avg", average(inverted_bytes, records)),
        ("offsets_per_term_avg", Reply::Double(0.0)),
        ("offset_bits_per_record_avg", Reply::Double(0.0)),
        ("hash_indexing_failures", integer(failures)),
        ("indexing", integer((filled < 1.0).into())),
        ("percent_indexed", Reply::Double(filled)),
        ("gc_stats", map([])),
        ("cursor_stats", map([])),
    ];
    let listed = stop_words.map(|all| Reply::Array(all.iter().cloned().map(bulk).collect()));
    pairs.extend(listed.map(|it| ("stopwords_list", it)));
    pairs.extend([
        ("total_index_memory_sz_mb", mib(sum(|it| it.memory_bytes))),
        ("unlinked_vectors", integer(sum(|it| it.unlinked))),
        ("Index Errors", map(errors)),
    ]);
    pairs
}

fn definition(schema: &Schema) -> Reply<'static> {
    let key_type = match schema.key_type {
        KeyType::Hash => "HASH",
        KeyType::Json => "JSON",
    };
    let mut pairs: Pairs = vec![
        ("key_type", Reply::Simple(key_type)),
        (
            "prefixes",
            Reply::Array(schema.prefixes.iter().cloned().map(bulk).collect()),
        ),
    ];
    pairs.extend((schema.filter.iter()).map(|it| ("filter", bulk(&*it.0))));
    let language = Some(schema.language).filter(|it| *it != Language::default());
    pairs.extend(language.map(|it| ("default_language", Reply::Simple(it.name()))));
    pairs.extend((schema.language_field.iter()).map(|it| ("language_field", bulk(&*it.text))));
    pairs.push(("default_score", Reply::Double(schema.default_score)));
    pairs.extend((schema.score_field.iter()).map(|it| ("score_field", bulk(&*it.text))));
    pairs.extend((schema.payload_field.iter()).map(|it| ("payload_field", bulk(&*it.text))));
    pairs.extend((schema.indexes_all).map(|it| ("indexes_all", bulk(it.to_string()))));
    map(pairs)
}

fn attribute(field: &Field, is_resp3: bool) -> Reply<'static> {
    let mut pairs: Pairs = vec![
        ("identifier", bulk(&*field.identifier.text)),
        ("attribute", bulk(&*field.name)),
        ("type", Reply::Simple(field.kind.name())),
    ];
    match &field.kind {
        FieldKind::Text { weight, .. } => pairs.push(("WEIGHT", Reply::Double(*weight))),
        FieldKind::Tag { separator, .. } => pairs.push(("SEPARATOR", bulk(separator.as_slice()))),
        FieldKind::Vector(vector) => {
            pairs.extend([
                (
                    "algorithm",
                    Reply::Simple(vector.graph.map_or("FLAT", |_| "HNSW")),
                ),
                ("data_type", Reply::Simple(vector.element_name())),
                ("dim", integer(vector.dimensions as u64)),
                ("distance_metric", Reply::Simple(vector.metric_name())),
            ]);
            if let Some(graph) = vector.graph {
                pairs.push(("M", integer(graph.links as u64)));
                pairs.push(("ef_construction", integer(graph.ef_construction as u64)));
            }
        }
        FieldKind::Numeric | FieldKind::Geo => {}
    }
    let flags = [
        (
            "CASESENSITIVE",
            matches!(
                field.kind,
                FieldKind::Tag {
                    is_case_sensitive: true,
                    ..
                }
            ),
        ),
        ("SORTABLE", field.is_sortable),
        ("UNF", field.is_unnormalized),
        (
            "NOSTEM",
            matches!(field.kind, FieldKind::Text { stems: false, .. }),
        ),
        ("NOINDEX", !field.is_indexed),
        ("WITHSUFFIXTRIE", field.has_suffix_trie),
        ("INDEXEMPTY", field.indexes_empty),
        ("INDEXMISSING", field.indexes_missing),
    ];
    let flags = flags
        .into_iter()
        .filter(|it| it.1)
        .map(|it| Reply::Simple(it.0));
    if is_resp3 {
        pairs.push(("flags", Reply::Array(flags.collect())));
        return map(pairs);
    }
    let pairs = pairs
        .into_iter()
        .flat_map(|(name, it)| [Reply::Simple(name), it]);
    Reply::Array(pairs.chain(flags).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_have_the_positions_that_clients_read() {
        let part = || Description {
            counts: Counts {
                documents: 2,
                records: 5,
                ..Counts::default()
            },
            permille: 500,
            ..Description::default()
        };
        let pairs = metrics(&[part(), part()], Some(&[]));
        for (position, name, value) in [
            (9, "num_docs", integer(4)),
            (31, "records_per_doc_avg", Reply::Double(2.5)),
            (41, "indexing", integer(1)),
            (43, "percent_indexed", Reply::Double(0.5)),
            (45, "gc_stats", map([])),
            (47, "cursor_stats", map([])),
            (49, "stopwords_list", Reply::Array(Vec::new())),
        ] {
            assert_eq!(pairs[(position - 9) / 2], (name, value));
        }
    }
}
