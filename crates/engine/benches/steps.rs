//! The time that each command of the table takes for a step of its charge. It fails if one takes much longer than the median.
//!
//! The charge is the steps on its meter, and one pass over its arguments, its keys, its reply and the data that it adds.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a benchmark reads the clock, and panics on a failure"
)]

#[path = "../tests/charges/calls.rs"]
mod calls;
#[path = "../tests/charges/values.rs"]
mod values;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use base::{Db, Timestamp};
use command_spec::spec::Steps;
use engine::{Meter, WriteContext, apply, by_name};

use crate::values::{Call, Mode, SHAPES, Values, lines, modes};

/// The worst call may take this many times the median.
const FACTOR: f64 = 20.0;
/// Shorter calls measure only their fixed costs.
const LEAST_TIME: Duration = Duration::from_micros(200);
/// A pass over this many bytes is one step.
const STEP_BYTES: usize = 4;
const ROUNDS: usize = 3;
const SHOWN: usize = 12;

/// The time of a call, and its steps.
fn measure(values: &Values, call: &Call, mode: Mode) -> (Duration, u64) {
    let state = &mut values.shard_for(call, mode);
    let (args, meter) = (
        Vec::from_iter(call.iter().map(Vec::as_slice)),
        Meter::default(),
    );
    let (command, db) = (by_name(args[0]).unwrap(), Db::default());
    let keys = BTreeSet::from_iter(command.spec.key_positions(&args).map(|at| args[at]));
    let before = state.data_bytes();
    let stored_bytes = match keys.is_empty() {
        true => before,
        false => (keys.iter().filter_map(|key| state.entry(db, key)))
            .map(|it| it.data_bytes())
            .sum(),
    };
    let context = WriteContext::new(db, Timestamp::ZERO, 1, &meter);
    let began = Instant::now();
    let reply = apply(state, command, &args, context).reply;
    let time = began.elapsed();
    // A script pays for these by the command's record.
    match command.spec.steps {
        Steps::Restoring => meter.add(values.count, Meter::INSERT),
        Steps::Copying => meter.add(values.count, Meter::VISIT),
        Steps::Fixed(steps) => meter.add(1, steps),
        _ => {}
    }
    let argument_bytes: usize = args.iter().map(|it| it.len() + size_of::<&[u8]>()).sum();
    let added_bytes = state.data_bytes().saturating_sub(before);
    let bytes = argument_bytes + stored_bytes + reply.memory_bytes() + added_bytes;
    (time, meter.work() + (bytes / STEP_BYTES) as u64)
}

fn main() -> ExitCode {
    let mut rows = Vec::new();
    for shape in SHAPES {
        let values = Values::new(shape);
        for line in lines() {
            let call = values.call(line);
            for &mode in modes(line, &call) {
                let rounds = (0..ROUNDS).map(|_| measure(&values, &call, mode));
                let (time, steps) = rounds.min().unwrap();
                if time >= LEAST_TIME {
                    rows.push((
                        time.as_secs_f64() * 1e9 / steps as f64,
                        time,
                        line,
                        shape,
                        mode,
                    ));
                }
            }
        }
    }
    rows.sort_by(|one, other| other.0.total_cmp(&one.0));
    println!(
        "| call | elements, bytes | values | time | ns per step |\n| --- | --- | --- | --: | --: |"
    );
    for (nanos, time, line, shape, mode) in &rows[..SHOWN] {
        println!("| `{line}` | {shape:?} | {mode:?} | {time:.1?} | {nanos:.1} |");
    }
    let median = rows[rows.len() / 2].0;
    println!(
        "\nThe median of {} calls is {median:.1} ns per step.",
        rows.len()
    );
    ExitCode::from(u8::from(rows[0].0 > FACTOR * median))
}
