//! Logged scripts must replay as they first ran: with the same results and steps, and stopped at the same point by
//! every budget.
//!
//! `replay/recorded.txt` holds what the scripts of `replay/scripts.lua` did before the interpreter was optimized. A
//! difference is a change of the log format, so never update a line of a released format.

use std::fmt::Write;

use base::Format;
use script::{Failure, Interpreter, Limits, Run};

use crate::support::{Echo, LIMITS, shown};

/// All that can be observed of a run.
#[derive(Debug)]
struct Outcome {
    result: Result<String, Failure>,
    steps: u64,
    logged: Vec<String>,
}

fn run(interpreter: &mut Interpreter, run: Run<'_>, limits: Limits) -> Outcome {
    let mut host = Echo::default();
    let result = interpreter.run(run, limits, &mut host);
    Outcome {
        result: result.map(|value| shown(interpreter.heap(), value)),
        steps: limits.steps - interpreter.steps_left(),
        logged: host.logged,
    }
}

/// The smallest budget up to `plenty` that is enough.
fn least(plenty: u64, mut is_enough: impl FnMut(u64) -> bool) -> u64 {
    let (mut too_little, mut enough) = (0, plenty);
    while enough - too_little > 1 {
        let middle = too_little.midpoint(enough);
        match is_enough(middle) {
            true => enough = middle,
            false => too_little = middle,
        }
    }
    enough
}

/// Budgets up to a little more than `needed`: the smallest, the closest, and an even spread.
fn budgets(needed: u64) -> impl Iterator<Item = u64> {
    let spread = (1..200).map(move |part| needed * part / 200);
    let closest = needed.saturating_sub(50)..needed + 5;
    (0..50).chain(spread).chain(closest)
}

/// The steps and the memory that a script needs, and a digest of its outcomes under many budgets.
fn measure(interpreter: &mut Interpreter, text: &str, format: Format) -> String {
    let script = Run {
        digest: script::sha1(text.as_bytes()),
        text: text.as_bytes(),
        keys: &[b"key"],
        args: &[b"one", b"two"],
        seed: 7 << 16,
    };
    let mut within = |steps: u64, memory_bytes: u64| {
        let limits = Limits {
            steps,
            memory_bytes: usize::try_from(memory_bytes).unwrap(),
            format,
        };
        run(interpreter, script, limits)
    };
    let plenty = LIMITS.memory_bytes as u64;
    let whole = within(LIMITS.steps, plenty);
    assert!(
        !matches!(whole.result, Err(Failure::Syntax(_))),
        "{whole:?}"
    );
    let steps = least(LIMITS.steps, |steps| {
        within(steps, plenty).result != Err(Failure::Time)
    });
    let memory = least(plenty, |memory| {
        within(LIMITS.steps, memory).result != Err(Failure::Memory)
    });
    let by_steps = budgets(steps).map(|steps| (steps, plenty));
    let by_memory = budgets(memory).map(|memory| (LIMITS.steps, memory));
    let mut outcomes = String::new();
    for (steps, memory) in by_steps.chain(by_memory) {
        let outcome = within(steps, memory);
        let result = match outcome.result {
            Ok(value) => value,
            Err(Failure::Raised {
                text,
                place: Some((source, line)),
            }) => format!("{text} {source} {line}"),
            Err(other) => format!("{other:?}"),
        };
        writeln!(
            outcomes,
            "{result} {} {}",
            outcome.steps,
            outcome.logged.join(",")
        )
        .unwrap();
    }
    let digest = script::hex(&script::sha1(outcomes.as_bytes()));
    format!("{steps} steps, {memory} bytes, {}", &digest[..16])
}

/// One line for each script and format.
pub(crate) fn record() -> String {
    let mut lines = String::new();
    for format in [Format::V1, Format::V2, Format::V3] {
        let mut interpreter = Interpreter::new();
        for script in include_str!("replay/scripts.lua").split("\n--- ").skip(1) {
            let (name, text) = script.split_once('\n').unwrap();
            let measured = measure(&mut interpreter, text.trim_end(), format);
            writeln!(lines, "format {format}, {name}: {measured}").unwrap();
        }
    }
    lines
}

#[test]
fn scripts_end_as_recorded_under_every_budget() {
    let (now, recorded) = (record(), include_str!("replay/recorded.txt"));
    let is_new = |line: &&str| !recorded.lines().any(|old| old == *line);
    let changed: Vec<&str> = now.lines().filter(is_new).collect();
    assert!(changed.is_empty(), "not recorded:\n{}", changed.join("\n"));
    assert_eq!(now.lines().count(), recorded.lines().count());
}
