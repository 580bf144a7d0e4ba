//! The record of Redis's query engine becomes the arguments of `FT.CREATE`, or is reported.

use rdb::{Field, File, Part, SearchIndexes, TypeTag, Writer};

/// The first part of a file.
fn read(bytes: &[u8]) -> SearchIndexes {
    match File::open(bytes).unwrap().next_part().unwrap() {
        Some(Part::SearchIndexes(indexes)) => indexes,
        other => panic!("{other:?}"),
    }
}

/// Decodes a record of these fields: integers, doubles, and otherwise texts.
fn decode(version: u16, fields: &str) -> SearchIndexes {
    let mut record = Writer::tagged(TypeTag::Module(*b"ft_index0"), version);
    record.field(Field::Integer).length(1);
    for field in fields.split_whitespace() {
        match (field.parse(), field.parse()) {
            (Ok(integer), _) => record.field(Field::Integer).length(integer),
            (_, Ok(double)) => record.field(Field::Double).score(double),
            _ => (record.field(Field::String)).string(format!("{field}\0").as_bytes()),
        }
    }
    record.field(Field::End);
    read(&[b"REDIS0011\xf7", &record.take()[1..]].concat())
}

fn arguments(found: &SearchIndexes, name: &str) -> String {
    String::from_utf8(found.definitions.indexes[name.as_bytes()].join(&b' ')).unwrap()
}

/// The fields of an index with default options and one attribute, from version 24 on.
fn index(name: &str, attribute: &str) -> String {
    format!("{name} 83 1 {attribute} HASH 1 p: 0 0 0 0 1.0 0 0 0 0")
}

#[test]
fn a_recorded_file_has_every_option() {
    let found = read(include_bytes!("../../../tests/fixtures/search/dump.rdb"));
    assert_eq!(
        arguments(&found, "hashes"),
        "ON HASH PREFIX 2 d: 12 FILTER @n > 0 LANGUAGE_FIELD l SCORE_FIELD s PAYLOAD_FIELD p SCORE 0.5 LANGUAGE german \
         NOFREQS NOHL MAXTEXTFIELDS STOPWORDS 2 x y SCHEMA body AS text TEXT WEIGHT 2.5 NOSTEM PHONETIC dm:en SORTABLE \
         tag AS tag TAG SEPARATOR ; CASESENSITIVE WITHSUFFIXTRIE INDEXEMPTY n AS n NUMERIC SORTABLE UNF NOINDEX \
         v AS v VECTOR HNSW 12 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 40 EF_RUNTIME 50 \
         place AS place GEO"
    );
    assert_eq!(
        arguments(&found, "documents"),
        "ON JSON PREFIX 1  SCORE 1 LANGUAGE english NOFIELDS NOOFFSETS NOHL STOPWORDS 0 SCHEMA \
         $.tag AS tag TAG INDEXMISSING $..t AS t TEXT WEIGHT 1 \
         $.v AS v VECTOR FLAT 6 TYPE BFLOAT16 DIM 3 DISTANCE_METRIC IP"
    );
    let aliases = [(b"current".into(), b"hashes".into())];
    assert_eq!(found.definitions.aliases, aliases.into());
}

#[test]
fn vectors_have_the_layout_of_their_version() {
    let flat = "FLAT 6 TYPE INT8 DIM 4 DISTANCE_METRIC L2";
    let graph = "TYPE UINT8 DIM 4 DISTANCE_METRIC IP M 8 EF_CONSTRUCTION 40 EF_RUNTIME 50";
    let (old, new) = (
        &format!("HNSW 12 {graph}")[..],
        &format!("HNSW 14 {graph} EPSILON 0.25")[..],
    );
    for (version, fields, expected) in [
        (24, "0 4 4 0 0 1000 1024", flat),
        (25, "0 4 4 0 0", flat),
        (24, "2 1 1024 5 4 1 0 1000 8 40 50", old),
        (25, "2 1 1024 5 4 1 0 8 40 50 0.25", new),
        (26, "2 1 1024 5 4 1 0 8 40 50 0.25", new),
        (27, "2 1 1024 5 4 1 0 8 40 50 0.25 1", new),
    ] {
        let index = index("i", &format!("v 0 16 0 0 4 {fields}"));
        assert_eq!(
            arguments(&decode(version, &format!("1 {index}")), "i"),
            format!("ON HASH PREFIX 1 p: SCORE 1 LANGUAGE english SCHEMA v AS v VECTOR {expected}")
        );
    }
}

#[test]
fn an_index_that_has_no_arguments_is_named_and_the_next_is_read() {
    let next = index("next", "n 0 2 0 0");
    for (attribute, reason) in [
        ("v 0 16 0 0 16 2 3 1024 0 4 0 0 0 32 200 0 10 0.25", "SVS"),
        ("v 0 16 0 0 16 0 9 4 0 0", "unknown option"),
        ("n 0 2 1024 0", "unknown option"),
    ] {
        let found = decode(26, &format!("2 {} {next}", index("i", attribute)));
        assert!(found.omitted[&b"i"[..]].contains(reason), "{found:?}");
        assert!(found.definitions.indexes.keys().eq([b"next"]));
    }
}

#[test]
fn a_record_that_does_not_fit_yields_no_index() {
    let plain = index("i", "n 0 2 0 0");
    let long = |bytes| index(&"i".repeat(bytes), "n 0 2 0 0");
    let aliased = format!("{}5 a b c d e", long(1 << 20).strip_suffix('0').unwrap());
    for (version, fields, reason) in [
        (22, format!("1 {plain}"), "not supported"),
        (28, format!("1 {plain}"), "not supported"),
        (26, format!("1 {plain} 0"), "malformed"),
        (26, format!("{} {plain}", u64::MAX), "malformed"),
        (26, format!("1 {}", long(4 << 20)), "4 MiB"),
        (26, format!("1 {aliased}"), "4 MiB"),
    ] {
        let found = decode(version, &fields);
        assert!(found.definitions.is_empty(), "{reason}");
        assert!(found.failure.unwrap().contains(reason), "{reason}");
    }
}
