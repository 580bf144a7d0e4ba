//! The options of `FT.SEARCH`.

use super::*;
use crate::query::tests::{schema, words};

fn parse(query: &str, options: &str) -> Result<Search, String> {
    let args = [
        vec![query.as_bytes()],
        words("PARAMS 2 b abcd"),
        words(options),
    ]
    .concat();
    Search::parse(&args, &schema(), 2).map_err(|error| error.to_string())
}

#[test]
fn distances_and_fields_are_returned_apart() {
    for (options, order, expected) in [
        ("", Order::Relevance, "0:d *"),
        (
            "SORTBY n DESC WITHCOUNT",
            Order::Field(5, true),
            "0:d n:n *",
        ),
        ("SORTBY d ASC RETURN 1 t", Order::Distance(0, false), "t:t"),
        (
            "RETURN 8 t d AS e t $.a as b",
            Order::Relevance,
            "0:e t:t $.a:b",
        ),
        ("RETURN 0", Order::Relevance, ""),
        ("NOCONTENT RETURN 1 d LIMIT 0 0", Order::Any, ""),
    ] {
        let search = parse("*=>[KNN 1 @v $b AS d]", options).unwrap();
        let mut names: Vec<_> = search
            .distances
            .iter()
            .map(|(at, name)| format!("{at}:{}", shown(name)))
            .collect();
        assert_eq!(search.projection.is_none(), expected.is_empty());
        let projection = search.projection.unwrap_or_default();
        names.extend(
            projection
                .named
                .iter()
                .map(|(source, name)| format!("{}:{}", shown(source), shown(name))),
        );
        names.extend(projection.has_all.then(|| "*".into()));
        assert_eq!((search.order, &*names.join(" ")), (order, expected));
    }
}

#[test]
fn options_are_read() {
    let options = "LIMIT 3 4 WITHSCORES TIMEOUT 9 DIALECT 3 INKEYS 1 k SCORER TFIDF FILTER n (1 +inf GEOFILTER p 1 2 3 km \
        HIGHLIGHT FIELDS 1 t TAGS [ ] SUMMARIZE LEN 5";
    let search = parse("*", options).unwrap();
    assert_eq!((search.offset, search.count, search.timeout_ms), (3, 4, 9));
    assert!(search.with_scores && !search.with_sort_keys);
    let filters =
        ["*", "@n:[(1 inf]", "@p:[1 2 3 km]"].map(|text| parse(text, "").unwrap().query.root);
    assert_eq!(search.query.root, Node::And(filters.into(), None));
    assert_eq!(search.query.keys, Some(vec![b"k".to_vec()]));
    assert_eq!(search.query.scorer, crate::query::Scorer::TfIdf);
    let projection = search.projection.unwrap();
    assert!(projection.has_all_matches);
    let (highlight, summary) = (projection.highlight.unwrap(), projection.summary.unwrap());
    assert_eq!(
        (highlight.fields, highlight.tags),
        (vec![b"t".to_vec()], (b"[".into(), b"]".into()))
    );
    assert_eq!(
        (summary.fragments, summary.length, summary.separator),
        (3, 5, b"... ".into())
    );
}

#[test]
fn bad_options_are_refused_by_name() {
    for (options, expected) in [
        ("EXPLAINSCORE", "EXPLAINSCORE is not supported"),
        ("FORMAT expand", "FORMAT EXPAND is not supported"),
        (
            "SCORER BEST",
            "No such scorer BEST; use BM25STD, BM25STD.NORM, BM25, TFIDF, TFIDF.DOCNORM, DISMAX, DOCSCORE or HAMMING",
        ),
        ("foo", "Unknown argument `foo` at position 5 for <main>"),
        ("LIMIT 1 1000000", "LIMIT exceeds maximum of 1000000"),
        ("LIMIT -1 1", "LIMIT needs two numeric arguments"),
        ("SORTBY zz", "Property `zz` not loaded nor in schema"),
        ("RETURN 4097", "RETURN takes at most 4096 arguments"),
        (
            "RETURN 2 t",
            "Bad arguments for RETURN: Expected an argument, but none provided",
        ),
        ("FILTER t 1 2", "Expected a NUMERIC field 't'"),
        (
            "PARAMS 1 a",
            "Parameters must be specified in PARAM VALUE pairs",
        ),
    ] {
        assert_eq!(parse("*", options).unwrap_err(), expected);
    }
}

#[test]
fn an_index_can_forbid_highlights_and_summaries() {
    for (option, call) in [("NOHL", "b SUMMARIZE"), ("NOOFFSETS", "b HIGHLIGHT")] {
        let schema = Schema::parse(&words(&format!("{option} SCHEMA t TEXT"))).unwrap();
        let error = Search::parse(&words(call), &schema, 2).unwrap_err();
        let reason = format!("because {option} was specified at index level");
        assert!(error.to_string().ends_with(&reason), "{error}");
        assert!(Search::parse(&words("b"), &schema, 2).is_ok());
    }
}
