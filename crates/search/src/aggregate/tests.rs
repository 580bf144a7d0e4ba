use base::Rng;
use base::layout::{Layout, Plain};

use super::pipeline::PAUSE_STEPS;
use super::*;
use crate::content::Fields;
use crate::index::Hit;
use crate::{Value, Work};

const HASHES: &str = "SCHEMA t TEXT s TEXT SORTABLE g TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";

/// Spaces separate arguments, and `~` is a space within one.
fn with_args<R>(line: &str, take: impl FnOnce(&[&[u8]]) -> R) -> R {
    let args: Vec<_> = line.split(' ').map(|arg| arg.replace('~', " ")).collect();
    take(&args.iter().map(String::as_bytes).collect::<Vec<_>>())
}

fn parse_for(schema: &str, line: &str) -> Result<Aggregation, Error> {
    let schema = with_args(schema, Schema::parse).unwrap();
    with_args(line, |args| Aggregation::parse(args, &schema, 2))
}

fn parse(line: &str) -> Aggregation {
    parse_for(HASHES, line).unwrap()
}

/// The hits for documents such as `t=a n=1`, with the fields that the aggregation asks for.
fn hits(aggregation: &Aggregation, documents: &[impl AsRef<str>]) -> Vec<Hit> {
    let Projection { named, has_all, .. } = &aggregation.projection;
    let hit = |(at, document): (usize, &str)| {
        let all: Fields = (document
            .split(' ')
            .filter_map(|field| field.split_once('=')))
        .map(|(name, text)| match (name, text.parse()) {
            ("n", Ok(number)) => (name.into(), Value::Number(number)),
            _ => (name.into(), Value::Text(text.into())),
        })
        .collect();
        let find = |identifier: &[u8]| Some(all.iter().find(|it| it.0 == identifier)?.1.clone());
        let loaded = named
            .iter()
            .filter_map(|(identifier, name): &(Vec<u8>, _)| {
                Some((name.clone(), find(identifier)?))
            });
        let others =
            (all.iter()).filter(|it| *has_all && named.iter().all(|(_, name)| *name != it.0));
        Hit {
            key: format!("d{at}").into(),
            score: at as f64,
            distances: vec![Some(at as f64 / 4.0)],
            fields: loaded.chain(others.cloned()).collect(),
            ..Hit::default()
        }
    };
    documents
        .iter()
        .map(AsRef::as_ref)
        .enumerate()
        .map(hit)
        .collect()
}

/// The result, and the steps of each call of `finish`.
fn run(
    aggregation: &Aggregation,
    hits: Vec<Hit>,
    limit_bytes: usize,
) -> Result<(Rows, Vec<u64>), Error> {
    let (mut pipeline, mut work) = (aggregation.start(limit_bytes), Work::within(u64::MAX));
    pipeline.set_matches(hits.len() as u64);
    for hit in hits.into_iter().take(aggregation.hits_wanted()) {
        pipeline.push(hit, &mut work)?;
    }
    let mut calls = Vec::new();
    loop {
        let before = work.left();
        let rows = pipeline.finish(&mut work)?;
        calls.push(before - work.left());
        if let Some(rows) = rows {
            return Ok((rows, calls));
        }
    }
}

fn show(value: &Value) -> String {
    match value {
        Value::Null => "null".into(),
        Value::List(items) => format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(" ")),
        _ => String::from_utf8_lossy(&value.to_text().unwrap()).into(),
    }
}

/// The total and the rows, or the error.
fn result(schema: &str, documents: &[impl AsRef<str>], line: &str) -> String {
    match parse_for(schema, line).and_then(|it| run(&it, hits(&it, documents), 1 << 20)) {
        Ok((Rows { total, rows }, _)) => {
            let rows = rows.decode(|name, it| format!(" {}={}", name.escape_ascii(), show(&it)));
            rows.fold(total.to_string(), |text, row| {
                text + " |" + &row.unwrap().concat()
            })
        }
        Err(error) => error.to_string(),
    }
}

/// Each line is `arguments -> result`.
fn check(lines: &str) {
    let documents = [
        "t=Foo s=Foo g=a,b n=1.5 x=7",
        "t=bar s=bar g=b n=10",
        "t=Foo s=FOO g=c n=-3",
        "t=only",
    ];
    for line in lines.trim().lines() {
        let (args, expected) = line.trim().split_once(" -> ").unwrap();
        assert_eq!(result(HASHES, &documents, args), expected, "{args}");
    }
}

#[test]
fn properties_are_loaded_in_the_order_of_their_first_mention() {
    check(
        "* -> 4 | | | |
        * LOAD 6 @n @t AS u n @__key LIMIT 0 1 -> 4 | n=1.5 u=Foo __key=d0
        * APPLY @n*2 AS r LOAD 1 x APPLY 1+1 LIMIT 0 1 -> 4 | n=1.5 r=3 x=7 1+1=2
        * APPLY @n*2 AS n LIMIT 1 1 -> 4 | n=20
        * LOAD * APPLY @x+1 AS t LIMIT 0 1 -> 4 | x=7 t=8 s=Foo g=a,b n=1.5
        * SORTBY 1 @s MAX 2 -> 4 | s=bar | s=foo
        * LOAD 1 s SORTBY 1 @s MAX 2 -> 4 | s=FOO | s=Foo
        * FILTER exists(@n)&&@n>0 -> 2 | n=1.5 | n=10
        * APPLY @n AS r -> Could not find the value for a parameter name, consider using EXISTS if applicable for n",
    );
}

#[test]
fn distances_and_scores_are_properties() {
    check(
        "*=>[KNN~4~@v~$p~AS~d] SCORER TFIDF ADDSCORES LOAD 2 d t DIALECT 2 APPLY (2~-~@d)/2+@__score AS h SORTBY 2 @h DESC MAX 1 PARAMS 2 p abcd -> 4 | d=0.75 __score=3 t=only h=3.625
        @v:[VECTOR_RANGE~1~$p]=>{$YIELD_DISTANCE_AS:~d} GROUPBY 1 @t REDUCE AVG 1 d AS e FILTER @e<0.5 SORTBY 1 @e MAX 5 PARAMS 2 p abcd -> 2 | t=Foo e=0.25 | t=bar e=0.25",
    );
}

#[test]
fn sortby_and_limit_are_one_step() {
    check(
        "* SORTBY 1 @n -> 4 | n=-3 | n=1.5 | n=10 |
        * SORTBY 2 @n DESC -> 4 | n=10 | n=1.5 | n=-3 |
        * SORTBY 4 @t ASC @n ASC MAX 1 LIMIT 1 2 -> 4 | t=Foo n=1.5 | t=bar n=10
        * LIMIT 0 1 SORTBY 1 @n -> 4 | n=-3
        * SORTBY 1 @n FILTER @n>0 LIMIT 0 2 -> 4 | n=1.5
        * FILTER @t=='Foo' LIMIT 1 5 -> 2 | t=Foo
        * LIMIT 0 2 GROUPBY 0 REDUCE COUNT 0 AS c -> 1 | c=2
        * SORTBY 1 @n LIMIT 0 0 -> 4",
    );
    assert_eq!(
        result(HASHES, &["t=a"; 12], "* SORTBY 1 @n"),
        format!("12{}", " |".repeat(10))
    );
}

#[test]
fn groups_are_reduced() {
    check(
        "* GROUPBY 1 @s REDUCE COUNT 0 -> 3 | s=bar __generated_aliascount=1 | s=foo __generated_aliascount=2 | s=null __generated_aliascount=1
        * GROUPBY 0 REDUCE SUM 1 @n AS a REDUCE MIN 1 n AS b REDUCE MAX 1 n AS c REDUCE AVG 1 n AS d REDUCE STDDEV 1 n AS e -> 1 | a=8.5 b=-3 c=10 d=2.83333333333 e=6.60176744011
        * GROUPBY 0 REDUCE AVG 1 @t AS a REDUCE QUANTILE 2 @n 0.5 -> 1 | a=0 __generated_aliasquantilen,0.5=1.5
        * GROUPBY 0 REDUCE QUANTILE 2 n 0 AS a REDUCE QUANTILE 2 n 0.33 AS b REDUCE QUANTILE 2 n 0.67 AS c REDUCE QUANTILE 2 n 1 AS d -> 1 | a=-3 b=-3 c=10 d=10
        * GROUPBY 0 REDUCE TOLIST 1 t AS a REDUCE COUNT_DISTINCT 1 s AS b REDUCE COUNT_DISTINCTISH 1 n AS c REDUCE RANDOM_SAMPLE 2 n 9 AS d -> 1 | a=[Foo bar only] b=2 c=3 d=[1.5 10 -3]
        * GROUPBY 0 REDUCE FIRST_VALUE 1 g AS a REDUCE FIRST_VALUE 3 g BY n AS b REDUCE FIRST_VALUE 4 g BY n DESC AS c -> 1 | a=a,b b=c c=b
        * FILTER exists(@g) APPLY split(@g) AS a GROUPBY 2 @t @a GROUPBY 1 @a REDUCE TOLIST 1 @t AS l -> 3 | a=a l=[Foo] | a=b l=[Foo bar] | a=c l=[Foo]
        * APPLY split('') AS a APPLY split('x,y') AS b GROUPBY 2 @a @b REDUCE COUNT 0 AS c -> 2 | a=null b=x c=4 | a=null b=y c=4
        * GROUPBY 1 @t LIMIT 1 1 -> 3 | t=bar
        * FILTER 0 GROUPBY 0 REDUCE COUNT 0 -> 0",
    );
}

#[test]
fn a_sample_is_spread_over_its_group() {
    let documents: Vec<_> = (0..2000).map(|at| format!("n={at}")).collect();
    let line = "* GROUPBY 0 REDUCE RANDOM_SAMPLE 2 n 200 AS s GROUPBY 1 @s APPLY floor(@s/1000) AS half GROUPBY 1 @half REDUCE COUNT 0 AS c FILTER @c>80 GROUPBY 0 REDUCE SUM 1 c AS c";
    assert_eq!(result(HASHES, &documents, line), "1 | c=200");
}

#[test]
fn dialect_3_computes_with_the_first_match() {
    let schema = "ON JSON SCHEMA $.n AS n NUMERIC $.g[*] AS g TAG";
    let documents = [r#"n=[10] g=["a","b"]"#, r#"n=[9] g=["a"]"#];
    let result = |line| result(schema, &documents, line);
    assert_eq!(
        result("* APPLY @n+1 AS r SORTBY 1 @n DIALECT 3"),
        "2 | n=[9] r=10 | n=[10] r=11"
    );
    assert_eq!(
        result("* GROUPBY 1 @g REDUCE SUM 1 @n AS s FILTER @g=='a' DIALECT 3"),
        r#"2 | g=["a","b"] s=10 | g=["a"] s=9"#
    );
}

#[test]
fn invalid_arguments_are_refused() {
    check(
        "* WITHSCHEMA -> Unknown or unsupported argument `WITHSCHEMA` for FT.AGGREGATE
        * LOAD 2 t -> Bad arguments for LOAD: Expected an argument, but none provided
        * LIMIT -1 1 -> Bad arguments for LIMIT: Could not convert argument to expected type
        * GROUPBY 1 t -> Bad arguments for GROUPBY: Unknown property `t`. Did you mean `@t`?
        * SORTBY 1 @x -> Property `x` not loaded nor in pipeline
        * APPLY @__score -> Property `__score` not loaded nor in pipeline
        * GROUPBY 1 @t FILTER @n -> Property `n` not loaded nor in pipeline
        * GROUPBY 1 @t LOAD 1 n -> LOAD cannot be applied after projectors or reducers
        * GROUPBY 1 @t REDUCE COUNT 0 AS t -> Property `t` specified more than once
        * GROUPBY 0 REDUCE COLLECT 1 t -> COLLECT is not supported
        * GROUPBY 0 REDUCE MEDIAN 1 t -> No such reducer: MEDIAN with 1 arguments
        * GROUPBY 0 REDUCE QUANTILE 2 n nan -> Bad arguments for QUANTILE: Percentage must be between 0.0 and 1.0
        * GROUPBY 0 REDUCE RANDOM_SAMPLE 2 n 1001 -> An aggregation may have at most 1000 values in a RANDOM_SAMPLE
        * SORTBY 1 @n SORTBY 1 @t -> Multiple SORTBY steps are not allowed. Sort multiple fields in a single step
        * WITHCURSOR COUNT 0 -> Bad arguments for WITHCURSOR: COUNT and MAXIDLE must be at least 1
        * LOAD 9999 -> An aggregation may have at most 1024 properties",
    );
    let repeated =
        |clause: &str, count| result(HASHES, &[""], &format!("*{}", clause.repeat(count)));
    assert_eq!(repeated(" FILTER 1", CLAUSES_MAX), "1 |");
    assert_eq!(
        repeated(" FILTER 1", CLAUSES_MAX + 1),
        "An aggregation may have at most 256 clauses"
    );
    assert_eq!(
        repeated(" GROUPBY 0", GROUPINGS_MAX + 1),
        "An aggregation may have at most 32 GROUPBY clauses"
    );
}

#[test]
fn the_caller_learns_what_to_fetch() {
    for (line, wanted) in [
        ("*", usize::MAX),
        ("* APPLY 1 LIMIT 2 3 FILTER 1 GROUPBY 0", 5),
        ("* SORTBY 1 @n LIMIT 5 0", 0),
        ("* LIMIT 0 3 SORTBY 1 @n", usize::MAX),
        ("* FILTER 1 LIMIT 0 3", usize::MAX),
    ] {
        assert_eq!(parse(line).hits_wanted(), wanted, "{line}");
    }
    let aggregation =
        parse("* WITHCURSOR MAXIDLE 1500.0 COUNT 7 TIMEOUT 9 WITHCOUNT LOAD * GROUPBY 2 @x @__key");
    let cursor = aggregation.cursor.unwrap();
    assert_eq!(
        (cursor.count, cursor.idle_ms, aggregation.timeout_ms),
        (7, 1500, 9)
    );
    assert_eq!(
        aggregation.projection.named,
        [(b"x".to_vec(), b"x".to_vec())]
    );
    assert!(!aggregation.projection.has_all);
}

#[test]
fn a_long_sort_is_stable_and_pauses() {
    let mut rng = Rng::new(1);
    let numbers: Vec<_> = (0..4000).map(|_| rng.below(50)).collect();
    let documents: Vec<_> = numbers.iter().map(|it| format!("n={it}")).collect();
    let aggregation = parse("* ADDSCORES SORTBY 2 @n DESC LIMIT 100 3000");
    let (rows, calls) = run(&aggregation, hits(&aggregation, &documents), usize::MAX).unwrap();
    let mut expected: Vec<_> = (0..numbers.len()).collect();
    expected.sort_by_key(|at| std::cmp::Reverse(numbers[*at]));
    let found = rows.rows.decode(|_, it| it.to_number().unwrap() as usize);
    let found = Vec::from_iter(found.map(|row| row.unwrap()[0]));
    assert_eq!(found, expected[100..3100]);
    assert!(calls.len() > 3 && calls.iter().all(|steps| *steps < PAUSE_STEPS + 200));
    assert_eq!(Plain::decode(&Plain::encode(&rows), "rows"), Ok(rows));
}

#[test]
fn memory_counts_only_what_is_kept() {
    let documents: Vec<_> = (0..300).map(|at| format!("n={at}")).collect();
    let run = |line| {
        let aggregation = parse(line);
        run(&aggregation, hits(&aggregation, &documents), 5000).map(drop)
    };
    let text = "The aggregation needs more than 5000 bytes of memory: make the query more selective, load fewer fields, or lower its LIMIT";
    for line in [
        "*",
        "* SORTBY 1 @n LIMIT 299 1",
        "* GROUPBY 1 @n LIMIT 0 1",
        "* GROUPBY 0 REDUCE COUNT_DISTINCT 1 n",
        "* GROUPBY 0 REDUCE QUANTILE 2 n 1",
    ] {
        assert_eq!(run(line), Err(Error::Invalid(text.into())), "{line}");
    }
    for line in [
        "* SORTBY 2 @n DESC",
        "* GROUPBY 0 REDUCE FIRST_VALUE 4 n BY n DESC REDUCE RANDOM_SAMPLE 2 n 100",
    ] {
        assert_eq!(run(line), Ok(()), "{line}");
    }
}

#[test]
fn one_row_cannot_expand_for_long() {
    let list = "a,".repeat(99);
    let line = format!(
        "* APPLY split('{list}') AS a APPLY @a AS b APPLY @a AS c APPLY @a AS d GROUPBY 4 @a @b @c @d"
    );
    assert_eq!(
        result(HASHES, &[""], &line),
        "A row of an aggregation may take at most 4000000 steps: use simpler expressions or shorter values"
    );
    let aggregation = parse(&line);
    let pushed = (aggregation.start(1 << 20)).push(Hit::default(), &mut Work::within(9000));
    assert_eq!(pushed, Err(Error::OutOfWork));
}
