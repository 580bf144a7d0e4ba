//! A leader runs a long script with an interrupt, and its followers run it without one.

use script::{Failure, Interpreter, Interrupt, Limits, Run};

use crate::support::{Echo, LIMITS, shown};

/// Each takes its steps in another way: by instructions, allocations, calls and patterns.
const SCRIPTS: [&str; 5] = [
    "local x = 0 for i = 1, 200000 do x = x + i end",
    "for i = 1, 30 do pcall(string.rep, 'x', 1000000) end",
    "for i = 1, 20000 do redis.call('echo', 'text' .. i) end",
    "pcall(string.find, ('a'):rep(60), 'a*a*a*b')",
    "coroutine.wrap(function() ('ab'):rep(50000):gsub('a', string.upper) end)()",
];

fn run(text: &str, steps: u64, interrupt: Option<Interrupt>) -> (Result<String, Failure>, u64) {
    let text = format!("{text} return os.clock()");
    let (mut interpreter, mut host) = (Interpreter::new(), Echo::default());
    host.interrupt = interrupt;
    let run = Run {
        digest: script::sha1(text.as_bytes()),
        text: text.as_bytes(),
        keys: &[],
        args: &[],
        seed: 7,
    };
    let result = interpreter.run(run, Limits { steps, ..LIMITS }, &mut host);
    let result = result.map(|value| shown(interpreter.heap(), value));
    (result, steps - interpreter.steps_left())
}

#[test]
fn an_interrupt_that_is_not_set_changes_no_result_and_no_count() {
    for text in SCRIPTS {
        let (result, needed) = run(text, LIMITS.steps, None);
        assert!(result.is_ok() && needed > 300_000, "{text}: {result:?}");
        for steps in [needed / 2, needed - 1, needed, needed + 1, LIMITS.steps] {
            let armed = run(text, steps, Some(Interrupt::default()));
            assert_eq!(armed, run(text, steps, None), "{text} with {steps}");
        }
    }
}

#[test]
fn no_script_outlasts_or_catches_an_interrupt() {
    let interrupt = Interrupt::default();
    interrupt.set(true);
    for text in SCRIPTS {
        let (result, _) = run(text, LIMITS.steps, Some(interrupt.clone()));
        assert_eq!(result, Err(Failure::Time), "{text}");
    }
}
