//! Judges histories of real clusters: `check-history FILE...`. See [`sim::history::file`] for the form of a file.
//!
//! Exit codes: 0 all are linearizable and strictly serializable, 1 one is not or cannot be decided, 2 one cannot be read.

use std::fs::File;
use std::io::BufReader;
use std::process::ExitCode;
use std::time::Duration;

use sim::history::file::{self, Recorded};
use sim::history::{Call, Outcome};
use sim::linearizability::register::Clocks;
use sim::linearizability::{self, Verdict};
use sim::serializability;

/// By how much the wall clocks of the nodes may be apart, for keys with an expiry: nodes of one machine.
const CLOCKS: Clocks = Clocks {
    apart: Duration::from_millis(100),
    no_room: None,
};
/// How many calls of a key that is not linearizable are shown, the last of them.
const SHOWN: usize = 400;

fn main() -> ExitCode {
    let paths: Vec<String> = std::env::args().skip(1).collect();
    if paths.is_empty() {
        eprintln!("check-history FILE...: lines of JSON, as `sim::history::file` tells");
        return ExitCode::from(2);
    }
    let mut well = true;
    for path in &paths {
        let file = File::open(path).map_err(file::ReadError::from);
        match file.and_then(|file| file::read(BufReader::new(file))) {
            Ok(Recorded { keys, transactions }) => {
                if !transactions.is_empty() {
                    let checked = serializability::check(&transactions);
                    let verdict = match &checked {
                        Ok(()) => "strictly serializable".into(),
                        Err(anomaly) => format!("not strictly serializable: {anomaly}"),
                    };
                    println!("{path}: {} transactions are {verdict}", transactions.len());
                    well &= checked.is_ok();
                    if keys.is_empty() {
                        continue;
                    }
                }
                let calls: usize = keys.values().map(Vec::len).sum();
                let (mut violated, mut undecided) = (0, 0);
                for (key, calls) in &keys {
                    match judge(key, calls) {
                        Verdict::Linearizable => {}
                        Verdict::Violated { .. } => violated += 1,
                        Verdict::Undecided => undecided += 1,
                    }
                }
                println!(
                    "{path}: {calls} calls of {} keys, {violated} keys are not linearizable, {undecided} are undecided",
                    keys.len()
                );
                well &= violated + undecided == 0;
            }
            Err(error) => {
                eprintln!("check-history: {path}: {error}");
                return ExitCode::from(2);
            }
        }
    }
    ExitCode::from(u8::from(!well))
}

/// Whether the calls of a key can have come from one copy; shows them if not.
fn judge(key: &str, calls: &[Call]) -> Verdict {
    let tells = |call: &&Call| match call.outcome {
        Outcome::Answered(..) => true,
        Outcome::Unknown => !call.op.is_read(),
        Outcome::NotTaken => false,
    };
    let mut telling: Vec<&Call> = calls.iter().filter(tells).collect();
    let verdict = linearizability::check(&telling, CLOCKS);
    match verdict {
        Verdict::Linearizable => return verdict,
        Verdict::Violated { explained, known } => {
            println!(
                "{key}: not linearizable: at most {explained} of {known} answers can be explained"
            );
        }
        Verdict::Undecided => {
            println!("{key}: undecided: too many calls of unknown outcome at once");
        }
    }
    telling.sort_by_key(|call| call.called);
    for call in &telling[telling.len().saturating_sub(SHOWN)..] {
        let (client, called, op) = (call.client, call.called.as_micros(), call.op);
        match &call.outcome {
            Outcome::Answered(returned, answer) => {
                println!(
                    "  {called} to {} µs, client {client}: {op:?} = {answer:?}",
                    returned.as_micros()
                );
            }
            _ => println!("  {called} µs, client {client}: {op:?} = ?"),
        }
    }
    verdict
}
