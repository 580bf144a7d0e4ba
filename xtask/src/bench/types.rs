//! Throughput of commands on each type, at two depths of pipelining.

use std::path::PathBuf;

use anyhow::{Context, Result};

use super::bare::Bare;
use super::comparison::Comparison;
use super::load::{self, Load, VALUE_BYTES};
use super::results::{Metric, Role, Unit};
use super::sides::{Layout, Program};
use super::table::thousands;
use crate::servers::Fsync;

const KEYS: u64 = 100_000;

/// The depths and the ratio that is wanted at each.
const DEPTHS: [(u32, f64); 2] = [(1, 1.2), (16, 2.0)];

/// What is sent for each key, in this order: what reads follows what has written it.
const SUBJECTS: [(&str, &str); 10] = [
    ("INCR", "INCR counter:{key}"),
    ("LPUSH, RPOP", "LPUSH list:{key} {value} ; RPOP list:{key}"),
    ("HSET", "HSET hash {key} {value}"),
    ("HGET", "HGET hash {key}"),
    ("SADD", "SADD set {key}"),
    ("ZADD", "ZADD zset {digits} {key}"),
    ("ZRANGE of 10", "ZRANGE zset 0 9"),
    ("XADD", "XADD stream MAXLEN ~ 100000 * field {value}"),
    (
        "MULTI of 10 INCR",
        "MULTI ; INCR {key} ; INCR {key} ; INCR {key} ; INCR {key} ; INCR {key} ; INCR {key} ; INCR {key} \
         ; INCR {key} ; INCR {key} ; INCR {key} ; EXEC",
    ),
    (
        "EVALSHA of INCR",
        "EVALSHA 61636018f4e6b5817b89791bbed242f93fa089e3 1 counter:{key}",
    ),
];

/// The script of that digest.
const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";

/// All subjects, with the no-op server as a reference.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    let keys = bench.keys(KEYS);
    comparison.conditions = format!(
        "No fsync; {} keys, values of {VALUE_BYTES} bytes.",
        thousands(keys)
    );
    let sides = comparison.start(Layout::Single(Fsync::Never))?;
    for side in &sides {
        load::script(side.leader()?, SCRIPT)?;
    }
    let bare = Bare::start()?;
    let mut programs = comparison.programs.to_vec();
    programs.push(Program {
        name: "no-op server".to_owned(),
        role: Role::Reference,
        path: PathBuf::new(),
    });
    for (name, command) in SUBJECTS {
        for (pipeline, target) in DEPTHS {
            let name = format!("{name}, pipeline {pipeline}");
            let load = Load::command(command, pipeline, keys);
            let series = comparison.rounds(&programs, |program| {
                let Some(side) = sides.iter().find(|side| side.program.name == program.name) else {
                    return load.run(bench, &bare.address());
                };
                side.round(|| load.run_on(bench, side, side.leader()?))
            });
            let series = series.with_context(|| name.clone())?;
            comparison.add(Metric::new(name, Unit::Commands).aiming_at(target), series);
        }
    }
    Ok(())
}
