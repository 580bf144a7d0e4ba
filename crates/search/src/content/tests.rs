//! Returned fields of hashes and JSON documents, and their highlighting.

use super::*;
use crate::query::{Node, Scorer, Word};
use crate::source::tests::{Pairs, document, schema};

/// `wanted` or `wanted=name`, and `*` for all.
fn returning(names: &str) -> Projection {
    let pairs = names
        .split(' ')
        .map(|it| it.split_once('=').unwrap_or((it, it)));
    Projection {
        has_all: names.ends_with('*'),
        named: pairs
            .filter(|it| it.0 != "*")
            .map(|it| (it.0.into(), it.1.into()))
            .collect(),
        ..Projection::default()
    }
}

fn load_within(
    projection: &Projection,
    definition: &str,
    source: Source<'_>,
    steps: u64,
) -> String {
    let word = |word| Node::Word(vec![0], word);
    let root = vec![
        word(Word::Stemmed("run".into(), "run".into())),
        Node::Optional(word(Word::Prefix("th".into())).into()),
        Node::Not(word(Word::Exact("slow".into())).into()),
    ];
    let query = Query {
        root: Node::And(root, None),
        knn: None,
        distance_names: Vec::new(),
        double_distances: Vec::new(),
        keys: None,
        scorer: Scorer::Bm25,
        payload: Vec::new(),
        yields_payloads: false,
        yields_terms: false,
    };
    let schema = schema(definition);
    let loader = Loader::new(projection, &schema, &query);
    let show = |(name, value): (Vec<u8>, Value)| {
        let name = name.escape_ascii();
        match value {
            Value::Text(text) => format!("{name}={}", String::from_utf8(text).unwrap()),
            Value::Numeral(number, text) => format!("{name}:{number}:{}", text.escape_ascii()),
            other => format!("{name}:{other:?}"),
        }
    };
    match loader.and_then(|it| it.load(b"k", source, &mut Work::within(steps))) {
        Ok(fields) => fields.into_iter().map(show).collect::<Vec<_>>().join("|"),
        Err(error) => error.to_string(),
    }
}

fn load(projection: &Projection, definition: &str, source: Source<'_>) -> String {
    load_within(projection, definition, source, u64::MAX)
}

fn highlight(fields: &[&str]) -> Option<Highlight> {
    Some(Highlight {
        fields: fields.iter().map(|it| it.as_bytes().to_vec()).collect(),
        tags: ("<".into(), ">".into()),
    })
}

#[test]
fn a_hash_returns_attributes_and_plain_fields_once() {
    let hash = Pairs(&[("t", b"x"), ("n", b"1.50"), ("p", b"2.0"), ("s", b"1")]);
    let load = |it: &Projection| {
        load(
            it,
            "SCORE_FIELD s SCHEMA t AS u TEXT n NUMERIC",
            Source::Hash(&hash),
        )
    };
    assert_eq!(load(&returning("*")), "t=x|n=1.50|p=2.0");
    assert_eq!(
        load(&returning("u t n u gone p=q n=q s __key=id")),
        "u=x|t=x|n=1.50|q=2.0|s=1|id=k"
    );
    let mut projection = returning("n p *");
    projection.has_numbers = true;
    assert_eq!(load(&projection), "n:1.5:1.50|p=2.0|t=x");
}

#[test]
fn json_returns_the_first_match_or_all() {
    let text = r#"{"t":"a\"","n":1.0,"l":["x","y"],"b":true,"z":null}"#;
    let node = document(text);
    let definition = "ON JSON SCHEMA $.t AS t TEXT $.n AS n NUMERIC $.l[*] AS l TAG";
    let load = |names, has_all_matches, has_numbers| {
        let projection = Projection {
            has_all_matches,
            has_numbers,
            ..returning(names)
        };
        load(&projection, definition, Source::Json(node.view()))
    };
    let names = "t n l $.l=all $.b=b $.z=z $.gone b";
    assert_eq!(
        load(names, false, false),
        r#"t=a"|n=1.0|l=x|all=["x","y"]|b=1|z:Null"#
    );
    assert_eq!(
        load(names, true, false),
        r#"t=["a\""]|n=[1.0]|l=["x","y"]|all=[["x","y"]]|b=[true]|z=[null]"#
    );
    assert_eq!(load("n $.b", false, true), "n:1:1.0|$.b:Number(1.0)");
    assert_eq!(load("n l", true, true), r#"n:1:1.0|l=["x","y"]"#);
    for names in ["*", "$", "$ *"] {
        assert_eq!(load(names, false, false), format!("$={text}"));
        assert_eq!(load(names, true, false), format!("$=[{text}]"));
    }
    assert!(load("$.l[", false, false).starts_with("Invalid JSONPath '$.l['"));
}

#[test]
fn json_is_highlighted_with_and_without_a_list_of_fields() {
    let node = document(r#"{"a":"\"run\"","l":["x","runs"]}"#);
    let load = |names, has_all_matches| {
        let projection = Projection {
            has_all_matches,
            highlight: highlight(&[]),
            ..returning(names)
        };
        load(
            &projection,
            "ON JSON SCHEMA $.a AS a TEXT $.l AS l TEXT",
            Source::Json(node.view()),
        )
    };
    assert_eq!(load("a l", true), r#"a=["\"<run>\""]|l=[["x","<runs>"]]"#);
    assert!(load("*", false).starts_with(r#"a="<run>"|l=["x","<runs>"]|$={"a":"\"run\"""#));
}

#[test]
fn the_wanted_words_are_highlighted_in_text_fields() {
    let text = b"The Running,  slow thing: run";
    let hash = Pairs(&[("a", text), ("b", text), ("c", b"run")]);
    let load = |fields| {
        let projection = Projection {
            highlight: highlight(fields),
            ..returning("*")
        };
        load(
            &projection,
            "SCHEMA a TEXT b AS x TEXT NOSTEM c TAG",
            Source::Hash(&hash),
        )
    };
    assert_eq!(
        load(&[]),
        "a=The <Running>,  slow <thing>: <run>|b=The Running,  slow <thing>: <run>|c=run"
    );
    assert_eq!(
        load(&["x", "c"]),
        "a=The Running,  slow thing: run|b=The Running,  slow <thing>: <run>|c=run"
    );
    assert_eq!(load(&["y"]), "No such property `y`");
}

fn summarize(text: &str, fragments: usize, length: usize) -> String {
    let (fields, separator) = (Vec::new(), "... ".into());
    let projection = Projection {
        highlight: highlight(&[]),
        summary: Some(Summary {
            fields,
            fragments,
            length,
            separator,
        }),
        ..returning("a")
    };
    let hash = Pairs(&[("a", text.as_bytes())]);
    load(&projection, "SCHEMA a TEXT", Source::Hash(&hash)).split_off(2)
}

#[test]
fn a_summary_has_the_best_fragments_with_their_context() {
    let text =
        "w01 w02 w03 w04 run w05 w06 w07 w08 w09 w10 w11 w12 w13 thin \n runs w14 w15 w16 w17";
    let best = "w12 w13 <thin> <runs> w14 w15 w16... ";
    assert_eq!(summarize(text, 1, 4), best);
    assert_eq!(
        summarize(text, 3, 4),
        format!("{best}w03 w04 <run> w05 w06 w07... ")
    );
    assert_eq!(summarize("Run IV", 3, 20), "<Run> ... ");
    assert_eq!(summarize("run", 3, 20), "<run>... ");
    assert_eq!(summarize("w01 w02 w03 w04", 1, 2), "w01 w02 w03");
    assert_eq!(summarize("a日本語", 1, 1), "a日");
}

#[test]
fn a_summary_of_any_text_is_valid_utf_8_and_repeats_nothing() {
    let mut rng = base::Rng::new(1);
    for _ in 0..500 {
        let parts = ["run", " ", " ", "\\", "\n", "é", "x.", "x x x x x x x x x "];
        let text: String = (0..rng.index(20)).map(|_| *rng.pick(&parts)).collect();
        let sizes = [0, 1, 2, 5, usize::MAX];
        let summary = summarize(&text, *rng.pick(&sizes), *rng.pick(&sizes));
        assert!(summary.matches("run").count() <= text.matches("run").count());
    }
}

#[test]
fn loading_is_limited() {
    let text = "run ".repeat(1000);
    let hash = Pairs(&[("a", text.as_bytes())]);
    let load =
        |it: &Projection, steps| load_within(it, "SCHEMA a TEXT", Source::Hash(&hash), steps);
    assert_eq!(load(&returning("*"), 100), Error::OutOfWork.to_string());
    let mut projection = Projection {
        highlight: highlight(&[]),
        ..returning("a")
    };
    assert_eq!(load(&projection, 10_000), Error::OutOfWork.to_string());
    projection.highlight.as_mut().unwrap().tags.0 = vec![0; 1 << 20];
    assert_eq!(
        load(&projection, u64::MAX),
        "The returned fields of a document exceed 512 MiB"
    );
    assert_eq!(
        load(&returning(&"a ".repeat(NAMED_MAX)), 0),
        "RETURN and LOAD are limited to 4096 fields"
    );

    let node = document("[[1],[2]]");
    let loaded = load_within(
        &returning("$..x"),
        "ON JSON SCHEMA $.a TAG",
        Source::Json(node.view()),
        6,
    );
    assert_eq!(loaded, Error::OutOfWork.to_string());
}
