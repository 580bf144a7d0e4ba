//! What holds for any arguments of `FT.AGGREGATE`. The fuzz target shares it.

use base::layout::{Layout, Plain};
use search::aggregate::{Aggregation, Rows};
use search::index::Hit;
use search::schema::Schema;
use search::{Error, Value, Work};

const HITS: usize = 6;

/// Zero bytes separate the arguments. They are refused, or give the same rows from the wanted hits as from all.
/// Returns whether they gave rows.
pub(crate) fn check_aggregation(input: &[u8]) -> bool {
    // The input is also that of a peer which sends rows.
    if let Ok(rows) = Plain::decode(input, "rows") {
        check_encoding(&rows);
        rows.rows.decode(|_, value| value).for_each(drop);
    }
    let kind = if input.len().is_multiple_of(2) {
        "HASH"
    } else {
        "JSON"
    };
    let definition =
        format!("ON {kind} SCHEMA $.t AS t TEXT SORTABLE $.g AS g TAG $.n AS n NUMERIC");
    let schema =
        Schema::parse(&definition.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap();
    let args: Vec<_> = input.split(|byte| *byte == 0).collect();
    let result = Aggregation::parse(&args, &schema, 2).and_then(|aggregation| {
        let rows = run(&aggregation, HITS)?;
        let again = run(&aggregation, aggregation.hits_wanted().min(HITS)).unwrap();
        assert_eq!(check_encoding(&again), check_encoding(&rows));
        assert!(rows.rows.len() as u64 <= rows.total);
        Ok(())
    });
    if let Err(error) = &result {
        assert!(!error.to_string().contains(['\r', '\n']), "{error}");
    }
    result.is_ok()
}

/// Returns the bytes, in which NaN equals itself.
fn check_encoding(rows: &Rows) -> Vec<u8> {
    let bytes = Plain::encode(rows);
    let read: Rows = Plain::decode(&bytes, "rows").unwrap();
    assert_eq!(Plain::encode(&read), bytes);
    bytes
}

fn run(aggregation: &Aggregation, count: usize) -> Result<Rows, Error> {
    let (mut pipeline, mut work) = (aggregation.start(1 << 20), Work::within(1_000_000));
    pipeline.set_matches(HITS as u64);
    for at in 0..count {
        let fields = aggregation
            .projection
            .named
            .iter()
            .map(|(identifier, name)| {
                let value = match identifier.as_slice() {
                    b"n" => Value::Number([1.5, -2.0, 0.0, 1e300, 1.7e9, 1.5][at]),
                    _ => Value::Text(["a,b", "É", "", "[1]", "1,2", "a,b"][at].into()),
                };
                (name.clone(), value)
            });
        let hit = Hit {
            key: vec![at as u8],
            fields: fields.collect(),
            ..Hit::default()
        };
        pipeline.push(hit, &mut work)?;
    }
    loop {
        if let Some(rows) = pipeline.finish(&mut work)? {
            return Ok(rows);
        }
    }
}

#[test]
fn random_aggregations_are_refused_or_run() {
    use base::Rng;

    fn expression(rng: &mut Rng, depth: usize) -> String {
        let leaves = "@t @g @n @n 0 -1 2.5 inf 1e18 NULL '%s' '%Y%c' '1,2'";
        let forms = "#+# #%# #^# #<# #==# #||# !# (#) case(#,#,#) exists(#) split(#) substr(#,#,#) format(#,#) lower(#) to_str(#) \
                     contains(#,#) timefmt(#,#) parsetime(#,#) month(#) log(#) geodistance(#,#,#)";
        let choices: Vec<_> = (if rng.index(3) < depth { forms } else { leaves })
            .split(' ')
            .collect();
        let form = *rng.pick(&choices);
        (form.chars())
            .map(|it| {
                if it == '#' {
                    expression(rng, depth - 1)
                } else {
                    it.into()
                }
            })
            .collect()
    }

    let clauses = [
        "APPLY # AS n",
        "APPLY # AS g",
        "FILTER #",
        "LOAD 4 t x AS y",
        "LIMIT 1 3",
        "LIMIT 0 0",
        "SORTBY 3 @n DESC @g MAX 4",
        "DIALECT 3",
        "GROUPBY 1 @g REDUCE TOLIST 1 t AS t REDUCE STDDEV 1 n AS n",
        "GROUPBY 2 @t @g REDUCE QUANTILE 2 n 0.5 AS n",
        "GROUPBY 1 @n REDUCE RANDOM_SAMPLE 2 g 1 AS g REDUCE FIRST_VALUE 3 t BY g AS t",
    ];
    let (mut rng, mut accepted) = (Rng::new(1), 0);
    for _ in 0..2000 {
        let mut input = b"*".to_vec();
        for _ in 0..=rng.index(4) {
            let clause = rng.pick(&clauses).replace('#', &expression(&mut rng, 2));
            input.extend(format!(" {clause}").replace(' ', "\0").bytes());
        }
        if rng.per_mille(300) {
            let at = rng.index(input.len());
            input[at] = rng.draw() as u8;
        }
        accepted += usize::from(check_aggregation(&input));
    }
    assert!(accepted > 600, "{accepted}");
}
