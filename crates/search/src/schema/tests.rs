//! Definitions that are accepted, and the errors of the others.

use super::*;

fn parse(line: &str) -> Result<Schema, Error> {
    Schema::parse(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

/// Each field's name and type, and the initials of its flags.
fn fields(line: &str) -> Vec<String> {
    let show = |field: &Field| {
        let flags = [
            ('s', field.is_sortable),
            ('u', field.is_unnormalized),
            ('n', !field.is_indexed),
            ('e', field.indexes_empty),
            ('m', field.indexes_missing),
            ('w', field.has_suffix_trie),
        ];
        let flags: String = flags.iter().filter(|it| it.1).map(|it| it.0).collect();
        format!("{}:{}:{flags}", shown(&field.name), field.kind.name())
    };
    parse(line).unwrap().fields.iter().map(show).collect()
}

#[test]
fn options_of_the_index_come_in_any_order() {
    let schema = parse(
        "nohl SCORE_FIELD $.s STOPWORDS 2 Foo schema LANGUAGE French PREFIX 2 a: b: NOFREQS \
         SCORE 0.5 LANGUAGE_FIELD __language on json SCHEMA $.a TAG",
    )
    .unwrap();
    assert_eq!(schema.key_type, KeyType::Json);
    assert_eq!(schema.prefixes, [b"a:", b"b:"]);
    assert_eq!(schema.options, ["NOFREQS", "NOHL"]);
    assert_eq!(schema.language.name(), "french");
    assert_eq!(schema.default_score, 0.5);
    assert_eq!(schema.stop_words.listed.unwrap(), [&b"foo"[..], b"schema"]);
    assert!(schema.score_field.unwrap().path.is_some());
    assert_eq!(parse("PREFIX 0 SCHEMA a TAG").unwrap().prefixes, [b""]);
}

#[test]
fn fields_keep_their_options() {
    let line = "SCHEMA a TEXT NOSTEM WEIGHT 2.5 INDEXEMPTY WITHSUFFIXTRIE SORTABLE UNF \
        a AS b TAG SEPARATOR | SORTABLE CASESENSITIVE c NUMERIC NOINDEX SORTABLE d GEO INDEXMISSING e TAG SORTABLE";
    let expected = [
        "a:TEXT:suew",
        "b:TAG:su",
        "c:NUMERIC:sun",
        "d:GEO:m",
        "e:TAG:s",
    ];
    assert_eq!(fields(line), expected);
    let kind = |line, at: usize| parse(line).unwrap().fields[at].kind.clone();
    let tag = |separator, is_case_sensitive| FieldKind::Tag {
        separator,
        is_case_sensitive,
    };
    let (weight, stems) = (2.5, false);
    assert_eq!(kind(line, 0), FieldKind::Text { weight, stems });
    assert_eq!(kind(line, 1), tag(Some(b'|'), true));
    assert_eq!(kind(line, 4), tag(Some(b','), false));
    assert_eq!(kind("ON JSON SCHEMA $.a TAG", 0), tag(None, false));
    assert_eq!(fields("ON JSON SCHEMA $.a TEXT SORTABLE"), ["$.a:TEXT:su"]);
}

#[test]
fn a_field_may_have_the_name_of_an_option_or_a_type() {
    assert_eq!(
        fields(
            "SCHEMA a TEXT weight TEXT INDEXEMPTY tag TEXT SORTABLE nostem TAG SORTABLE text GEO"
        ),
        [
            "a:TEXT:",
            "weight:TEXT:e",
            "tag:TEXT:s",
            "nostem:TAG:s",
            "text:GEO:"
        ]
    );
}

#[test]
fn vectors_keep_their_attributes() {
    let vector =
        |line: &str| match parse(&format!("SCHEMA v VECTOR {line}")).unwrap().fields[0].kind {
            FieldKind::Vector(it) => {
                let graph = it.graph.map(|it| (it.links, it.ef_construction));
                (
                    it.element_name(),
                    it.dimensions,
                    it.metric_name(),
                    graph,
                    it.ef_runtime,
                )
            }
            _ => panic!("not a vector"),
        };
    assert_eq!(
        vector(
            "flat 10 dim 3 type int8 BLOCK_SIZE 9 INITIAL_CAP 0 distance_metric ip INDEXMISSING"
        ),
        ("INT8", 3, "IP", None, 10)
    );
    assert_eq!(
        vector("HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"),
        ("FLOAT32", 2, "L2", Some((16, 200)), 10)
    );
    assert_eq!(
        vector(
            "HNSW 14 M 4 EF_RUNTIME 7 EF_CONSTRUCTION 9 EPSILON 0.01 TYPE BFLOAT16 DIM 2 DISTANCE_METRIC COSINE"
        ),
        ("BFLOAT16", 2, "COSINE", Some((4, 9)), 7)
    );
}

#[test]
fn errors_name_their_cause() {
    let cases = "\
ON HASH => No schema found
SCHEMA => Fields arguments are missing
ON set SCHEMA a TAG => Invalid rule type: set
foo SCHEMA a TAG => Unknown argument `foo`
SCORE nan SCHEMA a TAG => Invalid score
PREFIX 9 a SCHEMA a TAG => Bad arguments for PREFIX: Expected an argument, but none provided
PREFIX 1025 => Bad arguments for PREFIX: Value is outside acceptable bounds (0 to 1024)
LANGUAGE klingon SCHEMA a TAG => Invalid language: `klingon` is not supported
TEMPORARY 5 SCHEMA a TAG => TEMPORARY is not supported
skipinitialscan SCHEMA a TAG => SKIPINITIALSCAN is not supported
PAYLOAD_FIELD => Bad arguments for PAYLOAD_FIELD: Expected an argument, but none provided
FILTER matched_terms() SCHEMA a TAG => matched_terms in the FILTER of an index is not supported
INDEXALL YES SCHEMA a TAG => Invalid argument for `INDEXALL`, use ENABLE/DISABLE
SCHEMA a TEXT PHONETIC dm:de => PHONETIC requires dm:en, dm:fr, dm:pt or dm:es
SCHEMA a GEOSHAPE => GEOSHAPE is not supported
SCHEMA a VECTOR SVS-VAMANA 0 => SVS-VAMANA is not supported
SCHEMA a FOO => Invalid field type for field `a`
SCHEMA a NUMERIC INDEXEMPTY => Field `INDEXEMPTY` does not have a type
SCHEMA a TAG b AS a TEXT => Duplicate field in schema - a
SCHEMA a TAG SEPARATOR ab => Tag separator must be a single character. Got `ab`
SCHEMA a TEXT WEIGHT x => Bad arguments for weight: Could not convert argument to expected type
SCHEMA a TAG INDEXMISSING NOINDEX => Field `a` cannot be defined with both `NOINDEX` and `INDEXMISSING`
SCHEMA a VECTOR FLAT 2 M 4 => Bad arguments for algorithm FLAT: M
SCHEMA a VECTOR FLAT 4 DIM 4 => Expected 4 parameters but got 2
SCHEMA a VECTOR FLAT 2 DIM 4 => Missing mandatory parameter: cannot create FLAT index without specifying TYPE argument
SCHEMA a VECTOR HNSW 2 M 1 => Bad arguments for vector similarity HNSW index `M`: Value is outside acceptable bounds (2 to 512)";
    for (line, error) in cases.lines().map(|it| it.split_once(" => ").unwrap()) {
        assert_eq!(parse(line).unwrap_err().to_string(), error);
    }
    let error = parse("ON JSON SCHEMA $.a[ TAG").unwrap_err().to_string();
    assert!(error.starts_with("Invalid JSONPath '$.a[': "), "{error}");
}

#[test]
fn sizes_are_limited() {
    let error = |line: String| parse(&line).err().map(|it| it.to_string());
    let many =
        |count| (0..count).fold("SCHEMA".to_owned(), |line, at| line + &format!(" {at} GEO"));
    assert_eq!(error(many(FIELDS_MAX)), None);
    assert_eq!(
        error(many(FIELDS_MAX + 1)).unwrap(),
        "Schema is limited to 1024 fields"
    );
    assert_eq!(
        error(format!(
            "SCHEMA {} AS a TAG",
            "x".repeat(NAME_BYTES_MAX + 1)
        ))
        .unwrap(),
        "Names, prefixes and stop words are limited to 4096 bytes"
    );
}
