use base::Rng;

use super::*;

/// Transactions are separated by `;`. Each is `CALLED-RETURNED`, `CALLED-?` (unknown) or `CALLED-!` (aborted), then
/// operations: `x+1` appends, `x+1@2` also reports a length, `x=1,2` reads, `x*1` mints, `x-1` takes, `x#1,2` is a census,
/// and `|` puts the transaction into the pipeline.
fn history(text: &str) -> Vec<Transaction> {
    let numbers = |text: &str| text.split(',').flat_map(str::parse).collect();
    let op = |word: &str| {
        let (key, rest) = (word[..1].to_owned(), &word[2..]);
        let (value, length) = rest.split_once('@').unwrap_or((rest, ""));
        match &word[1..2] {
            "+" => Op::Append {
                key,
                value: value.parse().unwrap(),
                length: length.parse().ok(),
            },
            "=" => Op::Read {
                key,
                values: numbers(rest),
            },
            "*" => Op::Mint {
                pool: key,
                token: rest.parse().unwrap(),
            },
            "-" => Op::Take {
                pool: key,
                token: rest.parse().ok(),
            },
            _ => Op::Census {
                pool: key,
                tokens: numbers(rest),
            },
        }
    };
    let transaction = |(text, client): (&str, u32)| {
        let mut words = text.split_whitespace().filter(|word| *word != "|");
        let (called, end) = words.next().unwrap().split_once('-').unwrap();
        Transaction {
            client,
            pipeline: text.contains('|').then_some(0),
            called_us: called.parse().unwrap(),
            outcome: match end {
                "?" => Outcome::Unknown,
                "!" => Outcome::Aborted,
                at => Outcome::Committed(at.parse().unwrap()),
            },
            ops: words.map(op).collect(),
        }
    };
    text.split(';').zip(0..).map(transaction).collect()
}

fn kind(history: &[Transaction]) -> Option<Kind> {
    check(history).err().map(|anomaly| anomaly.kind)
}

#[test]
fn valid_histories_pass() {
    for text in [
        "0-1 x+1 y+1; 2-3 x=1 y=1 x+2@2 x=1,2; 4-5 x=1,2",
        // Concurrent transactions take any order, also when their times touch.
        "0-9 x+1; 1-2 x+2; 3-4 x=2; 10-11 x=2,1",
        "0-1 x+1; 1-2 x=",
        // An unknown outcome takes effect late or never; its reads count only in the first case.
        "0-? x+1 y+1; 5-6 x= y=; 7-8 x=1 y=1",
        "0-1 x+1; 2-? x= y+1; 5-6 x=1 y=",
        "0-! x+1; 2-3 x=",
        "0-? x+1; 2-3 x+2@2",
        "0-9 | x+1; 0-9 | y+1; 1-2 x=1 y=",
        "0-? | x+1; 0-! | y+1; 1-2 x=1 y=",
        "0-! | x+1; 0-1 | x=",
        "0-1 p*1; 2-? p*2; 2-! p*3; 3-4 p#1; 5-6 p#2,1",
        "0-1 p*1; 0-1 p*2; 2-9 p-1; 3-4 p#1,2; 5-6 p#2; 7-? p-; 8-9 p#",
    ] {
        assert_eq!(check(&history(text)), Ok(()), "{text}");
    }
}

#[test]
fn each_anomaly_is_found() {
    use Kind::*;
    for (name, expected, text) in [
        (
            "dirty write",
            Cycle,
            "0-9 x+1 y+1; 0-9 x+2 y+2; 0-9 x=1,2 y=2,1",
        ),
        (
            "the same by lengths",
            Cycle,
            "0-9 x+1@1 y+1@2; 0-9 x+2@2 y+2@1",
        ),
        ("circular flow", Cycle, "0-9 x+1 y=1; 0-9 y+1 x=1"),
        ("read skew", Cycle, "0-9 x+1 y+1; 0-9 x=1 y="),
        ("write skew", Cycle, "0-9 x= y+1; 0-9 y= x+1"),
        ("lost update", Cycle, "0-9 x= x+1; 0-9 x= x+2"),
        (
            "long fork",
            Cycle,
            "0-9 x+1; 0-9 y+1; 0-9 x=1 y=; 0-9 x= y=1",
        ),
        ("stale read", Cycle, "0-1 x+1; 2-3 y=; 4-5 x="),
        ("read of the future", Cycle, "0-1 x=1; 2-? x+1"),
        ("causal reverse", Cycle, "1-2 x+1; 3-4 y+1; 0-9 x= y=1"),
        ("half of an unknown", Cycle, "0-? x+1 y+1; 1-2 x=1; 3-4 y="),
        ("overtaking", Cycle, "0-9 | x+1; 0-9 | y+1; 1-2 y=1; 3-4 x="),
        ("hole of an unknown", Cycle, "0-? | x+1; 0-1 | y+1; 3-4 x="),
        ("own write missed", Cycle, "0-9 | x+1; 0-9 | x="),
        ("hole", PipelineHole, "0-! | x+1; 0-? | y+1; 1-2 y=1"),
        ("refused write", AbortedRead, "0-! x+1; 2-3 x=1"),
        ("part of a write", IntermediateRead, "0-9 x+1 x+2; 0-9 x=1"),
        ("own append missed", Internal, "0-1 x+1 x="),
        ("own append seen early", Internal, "0-1 x=1 x+1"),
        ("unrepeatable read", Internal, "0-9 x+1; 0-9 x= x=1"),
        (
            "fork",
            IncompatibleOrder,
            "0-9 x+1; 0-9 x+2; 0-9 x=1; 0-9 x=2",
        ),
        (
            "same length twice",
            IncompatibleOrder,
            "0-1 x+1@1; 2-3 x+2@1",
        ),
        ("applied twice", Duplicate, "0-1 x+1; 2-3 x=1,1"),
        ("never written", Garbage, "0-1 x=7"),
        ("invalid history", ReusedValue, "0-1 x+1; 2-3 x+1"),
        ("token in flight", LostToken, "0-1 p*1; 2-3 p#"),
        ("token seen before", LostToken, "0-? p*1; 4-5 p#; 2-3 p#1"),
        ("copied token", Duplicate, "0-1 p*1; 2-3 p#1,1"),
        ("refused token", AbortedRead, "0-! p*1; 2-3 p#1"),
        ("delivered twice", Duplicate, "0-1 p*1; 2-3 p-1; 2-3 p-1"),
        ("delivered and kept", Duplicate, "0-1 p*1; 2-3 p-1; 4-5 p#1"),
        ("taken by a refusal", LostToken, "0-1 p*1; 2-! p-; 4-5 p#"),
        ("two by one take", LostToken, "0-1 p*1 p*2; 2-? p-; 4-5 p#"),
        ("foreign token", Garbage, "0-1 q*1; 2-3 p#1"),
    ] {
        assert_eq!(kind(&history(text)), Some(expected), "{name}");
    }
}

#[test]
fn a_cycle_is_reported_with_its_edges() {
    let anomaly = check(&history("0-1 x+1; 2-3 y=; 4-5 x=")).unwrap_err();
    assert_eq!(
        anomaly.text,
        "[client 0 at 0 µs, Committed(1); append x 1] -RealTime-> \
         [client 2 at 4 µs, Committed(5); read x: 0 ending []] -ReadWrite-> the first"
    );
}

#[test]
fn totals_floors_and_jobs_are_checked() {
    let audit = |balances: [i64; 2], floor| Op::Audit {
        balances: balances.into(),
        floor,
    };
    let job = |exists| Op::Job { number: 1, exists };
    let copies = |count| Op::Copies {
        key: "x".into(),
        count,
    };
    for (op, expected) in [
        (copies(1), None),
        (copies(2), Some(Kind::Duplicate)),
        (audit([-5, 5], None), None),
        (audit([-5, 5], Some(-5)), None),
        (audit([-5, 0], None), Some(Kind::Balance)),
        (audit([-5, 5], Some(-4)), Some(Kind::Balance)),
        (job(true), None),
        (job(false), Some(Kind::PipelineHole)),
    ] {
        let mut history = history("0-1");
        history[0].ops.push(op);
        assert_eq!(kind(&history), expected, "{}", history[0]);
    }
}

#[test]
fn serial_executions_pass_whatever_their_clients_know() {
    for seed in 0..200 {
        let mut rng = Rng::of(seed, 0);
        let mut lists = [const { Vec::new() }; 3];
        let mut history = Vec::new();
        for now in 100..160 {
            let outcome = match rng.below(6) {
                0 => Outcome::Aborted,
                1 => Outcome::Unknown,
                _ => Outcome::Committed(now + rng.below(9)),
            };
            let is_known = matches!(outcome, Outcome::Committed(_));
            let has_lengths = is_known && rng.per_mille(500);
            let (mut changed, mut ops) = (lists.clone(), Vec::new());
            for step in 0..=rng.below(4) {
                let index = rng.index(lists.len());
                let (key, list, value) = (index.to_string(), &mut changed[index], now * 10 + step);
                if rng.per_mille(500) {
                    list.push(value);
                    let length = has_lengths.then_some(list.len());
                    ops.push(Op::Append { key, value, length });
                } else if is_known {
                    let values = list.clone();
                    ops.push(Op::Read { key, values });
                }
            }
            if is_known || outcome == Outcome::Unknown && rng.per_mille(500) {
                lists = changed;
            }
            history.push(Transaction {
                client: 0,
                pipeline: None,
                called_us: now - rng.below(9),
                outcome,
                ops,
            });
        }
        history.sort_by_key(|transaction| transaction.called_us);
        assert_eq!(check(&history), Ok(()), "seed {seed}");
    }
}
