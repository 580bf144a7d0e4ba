//! What holds for any query and any arguments of `FT.SEARCH`. The fuzz target `search_query` shares it.

use std::sync::LazyLock;

use search::query::{Node, Query, Word};
use search::request::{RESULTS_MAX, Search};
use search::schema::{FieldId, FieldKind, Schema};

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let text = "SCHEMA t TEXT PHONETIC dm:en u TEXT NOSTEM INDEXEMPTY x TEXT NOINDEX g TAG INDEXMISSING n NUMERIC p GEO \
        v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
    let args: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
    Schema::parse(&args).expect("the schema is valid")
});

/// The lines of the input are the arguments. In each dialect they are refused with one line, or give a query that fits the schema.
/// Returns how many dialects accept them.
pub(crate) fn check(input: &[u8]) -> usize {
    let mut args: Vec<&[u8]> = input.split(|byte| *byte == b'\n').collect();
    args.extend(["PARAMS", "6", "b", "abcd", "k", "2", "w", "a|*"].map(str::as_bytes));
    let is_accepted = |dialect: &u8| match Search::parse(&args, &SCHEMA, *dialect) {
        Ok(search) => {
            check_node(&search.query.root, &search.query, input);
            assert!(search.offset + search.count <= RESULTS_MAX);
            assert!(search.query.explain(&SCHEMA).ends_with('\n'));
            true
        }
        Err(error) => {
            assert!(!error.to_string().contains(['\r', '\n']));
            false
        }
    };
    (1..=2).filter(is_accepted).count()
}

fn check_node(node: &Node, query: &Query, input: &[u8]) {
    let kind = |id: &FieldId| {
        let field = &SCHEMA.fields[usize::from(*id)];
        assert!(field.is_indexed);
        &field.kind
    };
    let check_word = |word: &Word| {
        for term in input.split(u8::is_ascii_punctuation).take(8) {
            assert!(!word.matches(term, b"") || term.starts_with(word.prefix()));
        }
    };
    match node {
        Node::All | Node::Nothing => {}
        Node::Word(fields, word) => {
            assert!(!fields.is_empty() && fields.is_sorted_by(|left, right| left < right));
            assert!(
                fields
                    .iter()
                    .all(|id| matches!(kind(id), FieldKind::Text { .. }))
            );
            check_word(word);
        }
        Node::Tags(id, tags) => {
            assert!(matches!(kind(id), FieldKind::Tag { .. }));
            tags.iter().for_each(check_word);
        }
        // NaN differs from itself.
        Node::Range(id, ..) => assert_eq!((kind(id), node), (&FieldKind::Numeric, node)),
        Node::Near(id, _, meters) => assert!(*kind(id) == FieldKind::Geo && *meters >= 0.0),
        Node::VectorRange(probe, radius) => {
            assert!(matches!(kind(&probe.field), FieldKind::Vector(_)));
            assert!(probe.vector.len() == 1 && *radius >= 0.0);
            assert!(
                probe
                    .yields
                    .is_none_or(|at| at < query.distance_names.len())
            );
        }
        Node::Missing(id) => assert!(SCHEMA.fields[usize::from(*id)].indexes_missing),
        Node::And(nodes, _) | Node::Or(nodes) => {
            assert!(nodes.len() > 1);
            nodes.iter().for_each(|node| check_node(node, query, input));
        }
        Node::Not(node) | Node::Optional(node) | Node::Weighted(_, node) => {
            check_node(node, query, input);
        }
    }
}

#[test]
fn mutated_queries_are_refused_or_fit_the_schema() {
    let valid = [
        "@t|u:(running | \"b c\" -dé*) ~%%e%% *f* w'g?\\*' @x:h $w\nSLOP\n1\nINFIELDS\n1\nt",
        "(@g:{a\\ b | \"c-d\" | e* | $w} -ismissing(@g)) | @u:''\nSORTBY\nn\nDESC\nLIMIT\n0\n5",
        "@n:[(1.5e3 +inf] @n!=-$k @p:[1 2 3 km]\nFILTER\nn\n(1\n2\nGEOFILTER\np\n1\n2\n3\nm",
        "((b c)=>{$slop:1; $inorder:true; $weight:.5})=>[KNN $k @v $b AS d EF_RUNTIME 5]\nRETURN\n3\nd\nAS\ne",
        "@v:[VECTOR_RANGE 1 $b]=>{$yield_distance_as:d}\nHIGHLIGHT\nTAGS\na\nb\nSUMMARIZE\nLEN\n3",
        "-@t:b c | (d the e) ~@g:{f}",
    ]
    .map(str::as_bytes);
    assert_eq!(valid.map(check), [1, 1, 1, 1, 1, 2]);
    let mut rng = base::Rng::new(1);
    let mut accepted = 0;
    for _ in 0..4000 {
        let mut input = rng.pick(&valid).to_vec();
        for _ in 0..=rng.below(3) {
            let (at, other) = (rng.index(input.len() + 1), *rng.pick(&valid));
            let piece = other.iter().skip(rng.index(other.len())).take(rng.index(6));
            match rng.below(8) {
                0 => input.truncate(at),
                1 => input.insert(at, rng.draw() as u8),
                _ => drop(input.splice(at..input.len().min(at + rng.index(4)), piece.copied())),
            }
        }
        accepted += check(&input);
    }
    assert!(accepted > 400, "only {accepted} inputs were accepted");
}
