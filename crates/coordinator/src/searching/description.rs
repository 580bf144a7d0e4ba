//! The reply of `FT.INFO`. Some clients read its fields by position.

use commands::Reply;
use commands::searching::Description;
use search::index::Counts;
use search::schema::{Field, FieldKind, KeyType, Schema};
use search::text::Language;

use super::Target;
use super::replies::{bulk, integer, map};

type Pairs = Vec<(&'static str, Reply<'static>)>;

pub(super) fn reply(target: &Target, parts: &[Description], is_resp3: bool) -> Reply<'static> {
    let schema = &target.schema;
    let sum = |count: fn(&Counts) -> u64| parts.iter().map(|it| count(&it.counts)).sum::<u64>();
    let mib = |bytes: u64| Reply::Double(bytes as f64 / f64::from(1 << 20));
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
    let attributes = schema.fields.iter().map(|it| attribute(it, is_resp3));
    let mut pairs = vec![
        ("index_name", bulk(&*target.name)),
        (
            "index_options",
            Reply::Array(schema.options.iter().map(|it| Reply::Simple(it)).collect()),
        ),
        ("index_definition", definition(schema)),
        ("attributes", Reply::Array(attributes.collect())),
        ("num_docs", integer(sum(|it| it.documents))),
        ("max_doc_id", integer(sum(|it| it.documents))),
        ("num_terms", integer(sum(|it| it.terms))),
        ("num_records", integer(sum(|it| it.records))),
        (
            "inverted_sz_mb",
            mib(sum(|it| it.memory_bytes.saturating_sub(it.vector_bytes))),
        ),
        ("vector_index_sz_mb", mib(sum(|it| it.vector_bytes))),
        ("total_index_memory_sz_mb", mib(sum(|it| it.memory_bytes))),
        ("hash_indexing_failures", integer(failures)),
        ("indexing", integer((filled < 1.0).into())),
        ("percent_indexed", Reply::Double(filled)),
        ("unlinked_vectors", integer(sum(|it| it.unlinked))),
    ];
    let stop_words = schema.stop_words.0.iter();
    pairs.extend(stop_words.map(|all| {
        (
            "stopwords_list",
            Reply::Array(all.iter().cloned().map(bulk).collect()),
        )
    }));
    pairs.push(("Index Errors", map(errors)));
    map(pairs)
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
