//! Values that fit their fields, and values that fail a document.

use super::*;

/// A hash whose fields are in this order.
pub(crate) struct Pairs<'p>(pub(crate) &'p [(&'p str, &'p [u8])]);

impl Hash for Pairs<'_> {
    fn get(&self, field: &[u8]) -> Option<Cow<'_, [u8]>> {
        let found = self.0.iter().find(|it| it.0.as_bytes() == field);
        found.map(|it| it.1.into())
    }

    fn for_each(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.0.iter().for_each(|it| visit(it.0.as_bytes(), it.1));
    }
}

pub(crate) fn schema(line: &str) -> Schema {
    Schema::parse(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap()
}

pub(crate) fn document(text: &str) -> json::Node {
    json::codec::text::read(text, None, usize::MAX)
        .unwrap()
        .node
}

const VECTOR: &str = "VECTOR FLAT 6 DIM 2 DISTANCE_METRIC L2 TYPE";

fn outcome(schema: &Schema, source: Source<'_>) -> String {
    let texts = |texts: &[Vec<u8>]| texts.iter().map(|it| shown(it)).collect::<Vec<_>>();
    match extract(schema, b"k", source).map(|it| it.unwrap().fields.remove(0)) {
        Ok(Values::Texts(all)) => format!("{:?}", texts(&all)),
        Ok(Values::Tags(tags, first)) => format!("{:?} {:?}", texts(&tags), shown(&first)),
        Ok(other) => format!("{other:?}"),
        Err(error) => error.strip_prefix("Field `a`: ").unwrap().to_owned(),
    }
}

/// Each line has a field's definition, a value and the outcome.
fn cases(table: &str) -> impl Iterator<Item = [&str; 3]> {
    let lines = table.trim().lines();
    lines.map(|it| it.split(" | ").collect::<Vec<_>>().try_into().unwrap())
}

#[test]
fn a_long_array_has_the_size_of_its_elements_without_the_steps() {
    let schema = schema("ON JSON SCHEMA $.a[*] AS a TAG");
    let steps = [1000, 10_000].map(|count| {
        let tags = Vec::from_iter((0..count).map(|at| format!(r#""é\n{at}""#)));
        let root = document(&format!(r#"{{"a":[{},null]}}"#, tags.join(",")));
        let source = Source::Json(root.view());
        let (bytes, steps) = size_bytes(&schema, b"k", source);
        assert_eq!(bytes, extract_metered(&schema, b"k", source).1.bytes);
        steps
    });
    assert_eq!(steps[0], steps[1]);
}

#[test]
fn the_fields_of_a_hash_are_parsed() {
    let table = r#"
TEXT | A, b | ["A, b"]
TEXT |  | [""]
TAG |  Ä b ,, c | ["ä b", "c"] " Ä b ,, c"
TAG |  | [] ""
TAG INDEXEMPTY | a, , | ["a", "", ""] "a, ,"
TAG SEPARATOR ; CASESENSITIVE | A,b;C | ["A,b", "C"] "A,b;C"
NUMERIC | +1.5e1 | Numbers([15.0], [])
NUMERIC SORTABLE | 01 | Numbers([1.0], [48, 49])
NUMERIC SORTABLE | -10 | Numbers([-10.0], [])
NUMERIC | -inf | Numbers([-inf], [])
NUMERIC | nan | Invalid numeric value: 'nan'
NUMERIC | 1e400 | Invalid numeric value: '1e400'
NUMERIC |  | Invalid numeric value: ''
GEO | -1.5, 2 | Points([(-1.5, 2.0)])
GEO | 1 2 | Points([(1.0, 2.0)])
GEO | 1,2,3 | Invalid geo string: '1,2,3'
GEO | 0,86 | Invalid geo coordinates: '0,86'
V UINT8 | AB | Vectors([[65.0, 66.0]])
V FLOAT32 | AB | Could not add vector with blob size 2 (expected size 8)"#;
    for [kind, value, expected] in cases(table) {
        let schema = schema(&format!(
            "SCHEMA f AS a {}",
            kind.replace("V ", &format!("{VECTOR} "))
        ));
        let hash = Pairs(&[("f", value.as_bytes())]);
        assert_eq!(outcome(&schema, Source::Hash(&hash)), expected);
        assert_eq!(outcome(&schema, Source::Hash(&Pairs(&[]))), "Missing");
    }
}

#[test]
fn json_values_must_have_the_type_of_their_field() {
    let table = r#"
$.x TEXT | {} | Missing
$ TEXT | ["A\"",null,"b"] | ["A\"", "b"]
$..x TEXT | {"x":"a","y":{"x":"b"}} | ["a", "b"]
$ TEXT | true | Invalid JSON type: Boolean cannot be indexed as TEXT
$ TAG | " A,b" | [" a,b"] " A,b"
$ TAG SEPARATOR , | ["A, b","c"] | ["a", "b", "c"] "A, b"
$ TAG | false | ["false"] "false"
$ TAG | 1 | Invalid JSON type: Number cannot be indexed as TAG
$[*] TAG | [] | Missing
$[*] TAG | [["a"],["b"]] | Invalid JSON type: Array cannot be indexed as TAG
$ NUMERIC | null | Missing
$ NUMERIC | [1,null,2.5] | Numbers([1.0, 2.5], [])
$ NUMERIC | "1" | Invalid JSON type: String cannot be indexed as NUMERIC
$ GEO | ["1,2","3,4"] | Points([(1.0, 2.0), (3.0, 4.0)])
$ V FLOAT32 | [1,0.5] | Vectors([[1.0, 0.5]])
$[*] V FLOAT64 | [[1,2],null,[3,4]] | Vectors([[1.0, 2.0], [3.0, 4.0]])
$ V FLOAT16 | [2049,0] | Vectors([[2048.0, 0.0]])
$ V BFLOAT16 | [257,0] | Vectors([[256.0, 0.0]])
$ V INT8 | [-128,128] | Invalid vector element at index 1
$ V UINT8 | [0.5,1] | Invalid vector element at index 0
$ V FLOAT64 | [0.1,1e39] | Vectors([[0.1, 1e39]])
$ V FLOAT32 | [1,1e39] | Invalid vector element at index 1
$ V FLOAT32 | [] | Invalid vector length. Expected 2, got 0
$ V FLOAT32 | "12345678" | Invalid JSON type: String cannot be indexed as VECTOR"#;
    for [field, value, expected] in cases(table) {
        let field = field
            .replace(" V ", &format!(" {VECTOR} "))
            .replacen(' ', " AS a ", 1);
        let schema = schema(&format!("ON JSON SCHEMA {field}"));
        assert_eq!(
            outcome(&schema, Source::Json(document(value).view())),
            expected
        );
    }
}

#[test]
fn repeated_matches_cannot_multiply_a_document() {
    let schema = schema(&format!(
        "ON JSON SCHEMA $[{}0] AS a TEXT",
        "0,".repeat(1000)
    ));
    let node = document(&format!("[\"{}\"]", "x".repeat(10_000)));
    assert_eq!(
        outcome(&schema, Source::Json(node.view())),
        "the JSON path exceeds the limit on work; use a narrower path"
    );
}

#[test]
fn a_document_may_have_its_own_language_and_score() {
    let schema = schema("LANGUAGE french LANGUAGE_FIELD l SCORE 0.5 SCORE_FIELD s SCHEMA a TEXT");
    let read = |language: &[u8], score: &[u8]| {
        let hash = Pairs(&[("l", language), ("s", score)]);
        let found = extract(&schema, b"k", Source::Hash(&hash))
            .unwrap()
            .unwrap();
        (found.language.name(), found.score)
    };
    assert_eq!(read(b"German", b"0.25"), ("german", 0.25));
    assert_eq!(read(b"klingon", b"x"), ("french", 0.5));
    assert_eq!(read(b"", b"7"), ("french", 7.0));
}

#[test]
fn the_filter_sees_the_key_attributes_and_other_fields() {
    let passes = |filter: &str| {
        let schema = schema(&format!("FILTER {filter} SCHEMA m AS n NUMERIC"));
        let hash = Pairs(&[("m", b"10"), ("z", b"q")]);
        extract(&schema, b"k", Source::Hash(&hash))
            .unwrap()
            .is_some()
    };
    assert_eq!(
        ["@n>9", "@z=='q'", "@__key=='k'", "!exists(@y)"].map(passes),
        [true; 4]
    );
    assert_eq!(["@n>10", "@__key=='j'", "@y+1>0"].map(passes), [false; 3]);
    // A condition that cannot be evaluated is false, and the others still count.
    for unknown in [
        "@y",
        "@y==1",
        "@y!=1",
        "@z>1",
        "@y+1>0",
        "startswith(@y,'a')",
    ] {
        let filters = [
            "?||@n==10",
            "@n==10||?",
            "!(?)",
            "case(?,0,1)",
            "?&&1||1",
            "?",
            "1&&?",
            "?||?",
        ];
        let passed = filters.map(|it| passes(&it.replace('?', unknown)));
        assert_eq!(
            passed,
            [true, true, true, true, true, false, false, false],
            "{unknown}"
        );
    }
}

/// Entries of format 5 replay differently if these change.
#[test]
fn sizes_are_fixed() {
    let hash = Pairs(&[("a", b"x,y,z"), ("v", b"AB"), ("p", b"123")]);
    let node = document(r#"{"a":["x,y",null],"v":[1,2]}"#);
    let (hash, json) = (Source::Hash(&hash), Source::Json(node.view()));
    for (definition, source, bytes) in [
        ("FILTER 0 SCHEMA a TEXT gone TEXT", hash, 21),
        ("PAYLOAD_FIELD p SCHEMA a TAG", hash, 53 + 19),
        (&format!("SCHEMA v {VECTOR} UINT8"), hash, 32),
        ("ON JSON SCHEMA $.a TAG", json, 12 + 32),
        ("ON JSON SCHEMA $.a[*] TAG SEPARATOR ,", json, 9 + 48),
        (&format!("ON JSON SCHEMA $.v {VECTOR} FLOAT32"), json, 32),
        ("SCHEMA a TEXT", json, 0),
    ] {
        assert_eq!(
            size_bytes(&schema(definition), b"k", source).0,
            bytes,
            "{definition}"
        );
    }
}

#[test]
fn a_text_sorts_by_its_first_value_and_other_types_of_keys_are_skipped() {
    let node = document(r#"{"a":[null,"B b","a"]}"#);
    let source = Source::Json(node.view());
    assert_eq!(
        sort_text(&schema("ON JSON SCHEMA $.a TEXT"), 0, source).unwrap(),
        b"B b"
    );
    assert_eq!(sort_text(&schema("SCHEMA a TEXT"), 0, source), None);
    assert_eq!(extract(&schema("SCHEMA a TEXT"), b"k", source), Ok(None));
}
