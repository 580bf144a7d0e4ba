//! The meaning of queries, in a compact notation.

use base::Rng;

use super::*;
use crate::schema::Schema;

pub(crate) fn words(text: &str) -> Vec<&[u8]> {
    text.split_whitespace().map(str::as_bytes).collect()
}

pub(crate) fn schema() -> Schema {
    let text = "SCHEMA t TEXT u TEXT NOSTEM INDEXEMPTY x TEXT NOINDEX g TAG INDEXMISSING INDEXEMPTY c TAG CASESENSITIVE \
        n NUMERIC p GEO v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 f VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
    Schema::parse(&words(text)).unwrap()
}

fn parse(text: &str, options: &str) -> Result<Query, String> {
    let mut args = words("PARAMS 8 b \0\0\0@ k 5 w A|b*) z");
    args.push(b"");
    args.extend(words(options));
    let (mut rest, mut options) = (&args[..], QueryOptions::new(2));
    while options.take(&mut rest).unwrap() {}
    assert!(rest.is_empty());
    options
        .parse(text.as_bytes(), &schema())
        .map_err(|error| error.to_string())
}

/// Each line has a query, ` ==> `, and its explanation on one line or its error.
fn check(options: &str, table: &str) {
    for line in table.trim().lines() {
        let (text, expected) = line.trim().split_once(" ==> ").unwrap();
        let actual = parse(text, options).map_or_else(
            |error| error,
            |query| {
                let tree = query
                    .explain(&schema())
                    .split_whitespace()
                    .collect::<Vec<_>>()
                    .join(" ");
                let short = [
                    ("INTERSECT ", "AND"),
                    ("UNION ", "OR"),
                    ("{ ", "{"),
                    (" }", "}"),
                    (".000000", ""),
                ];
                short
                    .iter()
                    .fold(tree, |tree, (long, short)| tree.replace(long, short))
            },
        );
        assert_eq!(actual, expected, "{text}");
    }
}

#[test]
fn dialect_1_has_its_precedences() {
    check(
        "DIALECT 1 VERBATIM",
        r#"
        b c | d e ==> OR{AND{b c} AND{d e}}
        (b) (c) | (d) (e) ==> AND{b OR{c d} e}
        -b (c) -d e ==> AND{NOT{AND{b c}} NOT{AND{d e}}}
        ~b c -d ==> OPTIONAL{AND{b c NOT{d}}}
        -b "c d" ==> AND{NOT{b} EXACT {c d}}
        @t:b c | d ee* ==> AND{OR{AND{@t:b @t:c} @t:d} PREFIX{ee*}}
        @t:b the c ==> AND{@t:b c}
        @t:(@n:[0 10]) ==> NUMERIC {0 <= @n <= 10}
        ((@g:{b})| (@g:{c})) (-(@n:[1 1])) ==> AND{OR{TAG:@g {b} TAG:@g {c}} NOT{NUMERIC {1 <= @n <= 1}}}
        @t|zz:b | @zz:{b} ==> OR{@t:b <empty>}
        @t:"b The c" ==> Syntax error at offset 6 near The
        $w ==> Syntax error at offset 0 near w
        @n:[1] ==> Syntax error at offset 5 near 1
        b=>[KNN 1 @v $b] ==> Syntax error at offset 1 near b; a vector search needs DIALECT 2
    "#,
    );
    assert_eq!(
        parse("(*)", "DIALECT 1").unwrap_err(),
        "Syntax error at offset 1 near "
    );
}

#[test]
fn later_dialects_have_theirs() {
    for options in ["DIALECT 2 VERBATIM", "DIALECT 4 VERBATIM"] {
        check(
            options,
            r#"
            (b) (c) | (d) (e) ==> OR{AND{b c} AND{d e}}
            -b c | ~d e ==> OR{AND{NOT{b} c} AND{OPTIONAL{d} e}}
            @t:b c | d ==> OR{AND{@t:b c} d}
            @t:b 12 cc* d ==> AND{@t:b @t:12 @t:PREFIX{cc*} d}
            ((*)) ==> <WILDCARD>
            * b ==> Syntax error at offset 2 near b
            @t:(@n:[0 10]) ==> Syntax error at offset 4 near n
            @g:(@n:[0 10]) ==> Syntax error at offset 4 near n
            @g:(b) ==> Expected a TEXT field at offset 0 near g
            (b ==> Syntax error at offset 1 near b
            b @zz:c ==> Unknown field at offset 2 near zz
            @t:{b} ==> Expected a TAG field at offset 0 near t
            @x:b ==> <empty>
        "#,
        );
    }
}

#[test]
fn words_are_resolved() {
    check(
        "VERBATIM",
        r#"
        @t:User\.1\-É* ==> @t:PREFIX{user.1-é*}
        *bb *cc* %%dd%% w'E?\*' ==> AND{SUFFIX{*bb} INFIX{*cc*} FUZZY{dd} WILDCARD{e?\*}}
        b.c,d-e -3 1.5 -info ==> AND{b c d NOT{AND{e -3 1.5}} NOT{info}}
        $w ==> a|b*)
        $y ==> No such parameter `y`
        (-@t:"B-c d") ==> NOT{EXACT {@t:b @t:c @t:d}}
        b -the | @t:(a) ==> b
        the ==> <empty>
        b "the" ==> AND{b the}
        @u:'' ==> @u:""
        @t:"" ==> Use `INDEXEMPTY` in field creation in order to index and query for empty strings
        @g:{A\ b\-c | the  d.e | "F|g" | $w | $z | hh*} ==> TAG:@g {a b-c the d e f|g a|b*) "" PREFIX{hh*}}
        @c:{Ab | *Cd} ==> TAG:@c {Ab SUFFIX{*Cd}}
        @g:{b-c} ==> Syntax error at offset 5 near b
        -ismissing(@g) ==> NOT{ISMISSING{g}}
        ismissing(@c) ==> 'ismissing' requires field 'c' to be defined with 'INDEXMISSING'
    "#,
    );
    let stemmed = Word::Stemmed(b"running".into(), b"run".into());
    assert_eq!(
        parse("Running", "").unwrap().root,
        Node::Word(vec![0, 1], stemmed)
    );
    assert_eq!(
        parse("%%%b%%%", "").unwrap().root,
        Node::Word(vec![0, 1], Word::Fuzzy(b"b".into(), 3))
    );
    let tree = parse("hello", "").unwrap().explain(&schema());
    assert_eq!(tree, "UNION {\n  hello\n  +hello(expanded)\n}\n");
    check("", r#"@u:running "running" ==> AND{@u:running running}"#);
    check(
        "INFIELDS 1 u NOSTOPWORDS",
        "the @t:b ==> AND{@u:the <empty>}",
    );
}

#[test]
fn a_chinese_word_is_the_phrase_of_its_characters() {
    check(
        "LANGUAGE chinese",
        r#"
        编程 running ==> AND{EXACT {编 程} running}
        @t:"我爱，Redis" ==> EXACT {@t:我 @t:爱 @t:redis}
        the数据re* ==> EXACT {数 据 PREFIX{re*}}
        ， 我 ==> 我
        內存網格 ==> AND{EXACT {内 存} EXACT {网 格}} => {$slop: -1; $inorder: false;}
        "內存網格" ==> EXACT {内 存 网 格}
    "#,
    );
}

#[test]
fn numbers_points_and_attributes_are_read() {
    check(
        "VERBATIM",
        r#"
        @n:[(-$k +INF] ==> NUMERIC {-5 < @n <= inf}
        @n:[1e-05, (.5] ==> NUMERIC {0.000010 <= @n < 0.500000}
        @n:[4] | @n>=$k | @n!=1 ==> OR{NUMERIC {4 <= @n <= 4} NUMERIC {5 <= @n <= inf} NOT{NUMERIC {1 <= @n <= 1}}}
        @n:[$w 1] ==> Bad lower range: A|b*)
        @p:[-1.5 2 $k KM] ==> GEO p:{-1.500000,2 --> 5000 m}
        @p:[1 90 1 m] ==> Invalid GeoFilter lat/lon
        @p:[within $w] ==> WITHIN is not supported: there are no GEOSHAPE fields
        @t:(b=>{$weight:2} | c) => { $weight: 0.5 } ==> OR{@t:b => {$weight: 2;} @t:c} => {$weight: 0.5;}
        (b c)=>{$slop:$k; $inorder:true;} ==> AND{b c} => {$slop: 5; $inorder: true;}
        b=>{$weight:-1} ==> Invalid value (-1) for `weight`
        b=>{$phonetic:true} ==> field does not support phonetics: $phonetic needs a plain word in a PHONETIC field, and no VERBATIM
        b=>{$epsilon:1} ==> Invalid attribute epsilon
    "#,
    );
    check(
        "VERBATIM SLOP 2",
        r#"b c | "d e" ==> OR{AND{b c} => {$slop: 2; $inorder: false;} EXACT {d e}}"#,
    );
}

#[test]
fn vector_clauses_yield_distances() {
    let probe = |field, yields| VectorProbe {
        field,
        vector: vec![2.0],
        yields: Some(yields),
    };
    let text = "(@f:[VECTOR_RANGE 0.5 $b]=>{$YIELD_DISTANCE_AS: d})=>[KNN $k @v $b HYBRID_POLICY ADHOC_BF]";
    let query = parse(text, "").unwrap();
    assert_eq!(query.root, Node::VectorRange(probe(8, 0), 0.5));
    assert_eq!(
        query.knn,
        Some(Knn {
            probe: probe(7, 1),
            count: 5,
            ef: 10,
            is_exact: true
        })
    );
    assert_eq!(query.distance_names, words("d __v_score"));
    let query = parse("the=>[knn 1 @v $b as d]=>{$ef_runtime: 77}", "").unwrap();
    assert_eq!((query.root, query.knn.unwrap().ef), (Node::All, 77));
    check(
        "",
        r"
        *=>[KNN 1 @v $k] ==> Error parsing vector similarity query: query vector blob size (1) does not match index's expected size (4).
        *=>[KNN 1 @f $b EF_RUNTIME 3] ==> Error parsing vector similarity parameters: Invalid option EF_RUNTIME
        *=>[KNN 1 @v $b AS n] ==> Property `n` already exists in schema
        *=>[KNN 1000001 @v $b] ==> Error parsing vector similarity parameters: Invalid value was given: K must be an integer from 0 to 1000000
    ",
    );
}

#[test]
fn limits_are_exact() {
    let nested = |depth| "(b | c ".repeat(depth) + "d" + &")=>{$weight:2}".repeat(depth);
    assert!(parse(&nested(DEPTH_MAX), "").is_ok());
    for text in [nested(DEPTH_MAX + 1), "-".repeat(9999), "@t:".repeat(9999)] {
        let error = parse(&text, "DIALECT 1").unwrap_err();
        assert_eq!(error, "The query is nested more than 128 levels deep");
    }
    let tags = |count: usize| format!("@g:{{{}b}}", "b|".repeat(count - 1));
    assert!(parse(&tags(CLAUSES_MAX - 1), "").is_ok());
    assert_eq!(
        parse(&tags(CLAUSES_MAX), "").unwrap_err(),
        "The query has more than 32768 clauses"
    );
    let error = parse(&("$w".to_owned() + &" ".repeat(QUERY_BYTES_MAX - 6)), "").unwrap_err();
    assert_eq!(
        error,
        "The query with its parameters is longer than 1048576 bytes"
    );
    let error = parse(&format!("*{}*", "b".repeat(PATTERN_BYTES_MAX + 1)), "").unwrap_err();
    assert_eq!(
        error,
        "An infix, pattern or fuzzy term is longer than 1024 bytes"
    );
}

#[test]
fn patterns_and_fuzzy_terms_match_as_their_definitions_do() {
    fn distance(left: &[char], right: &[char]) -> u8 {
        match (left, right) {
            ([], rest) | (rest, []) => rest.len() as u8,
            ([one, ones @ ..], [other, others @ ..]) if one == other => distance(ones, others),
            ([_, ones @ ..], [_, others @ ..]) => {
                1 + distance(ones, others)
                    .min(distance(left, others))
                    .min(distance(ones, right))
            }
        }
    }
    fn fits(pattern: &[char], term: &[char]) -> bool {
        match pattern {
            [] => term.is_empty(),
            ['*', rest @ ..] => (0..=term.len()).any(|at| fits(rest, &term[at..])),
            ['?', rest @ ..] => !term.is_empty() && fits(rest, &term[1..]),
            ['\\', one, rest @ ..] | [one, rest @ ..] => {
                term.first() == Some(one) && fits(rest, &term[1..])
            }
        }
    }
    let mut rng = Rng::new(1);
    let mut draw = |alphabet: &[char]| {
        let characters: Vec<char> = (0..rng.below(7)).map(|_| *rng.pick(alphabet)).collect();
        (String::from_iter(&characters).into_bytes(), characters)
    };
    for _ in 0..3000 {
        let [term, other] = [(); 2].map(|()| draw(&['a', 'é', 'è', '*']));
        let edits = distance(&term.1, &other.1);
        for most in 1..=FUZZY_DISTANCE_MAX {
            assert_eq!(
                Word::Fuzzy(other.0.clone(), most).matches(&term.0, b""),
                edits <= most
            );
        }
        let pattern = draw(&['a', 'é', '*', '*', '?', '\\']);
        assert_eq!(
            Word::Pattern(pattern.0).matches(&term.0, b""),
            fits(&pattern.1, &term.1)
        );
    }
    let stemmed = Word::Stemmed(b"runs".into(), b"run".into());
    assert!(stemmed.matches(b"running", b"run") && !stemmed.matches(b"run", b""));
}
