//! Runs a script within a small *allowance*, a budget of work for the calling thread, and continues it on another thread if that is not
//! enough.
//!
//! The allowance can run out at any step, and an interpreter can be resumed only from a call to its host. But a
//! script is a function of the replies to its calls, so the first attempt records those replies. When the allowance
//! runs out, the interpreter's state is dropped. The second attempt starts the script again, answers the recorded
//! calls from the record, and executes only the later ones.
//!
//! Invariant: reply, writes, notifications and step counts equal those of an uninterrupted run. Replicas may therefore
//! suspend at different points, or not at all.

use std::cell::RefCell;

use command_spec::{Applied, Reply, Scripting};
use script::{Error, Failure, Heap, Host, Interpreter, Interrupt, Limits, Value};

use super::reply;
use super::running::{Progress, Running};

/// The [`cost`](command_spec::estimate::cost::of) of one step of the interpreter.
const STEP_COST: usize = 4;

#[derive(Default)]
struct Attempt {
    /// Set during a first attempt.
    allowance: Option<usize>,
    calls: Vec<Call>,
    /// Set between the two attempts. The limits depend on the data at the start, so they are kept.
    suspended: Option<Box<(Progress, Limits)>>,
}

/// A call that was executed in the first attempt.
struct Call {
    steps: u64,
    outcome: Result<Reply<'static>, String>,
}

/// A script that has run in part. No other command may use its keyspace until it is resumed.
pub struct SuspendedScript(Attempt);

/// Runs `apply`, which applies one [script call](command_spec::estimate::cost::is_script), and deducts its cost from `allowance`.
///
/// # Errors
/// The allowance ran out.
pub fn attempt_script(
    allowance: &mut usize,
    scripting: Scripting<'_>,
    apply: impl FnOnce(&Scripting<'_>) -> Applied,
) -> Result<Applied, SuspendedScript> {
    let first = Attempt {
        allowance: Some(*allowance),
        ..Attempt::default()
    };
    let (applied, mut attempt) = first.over(scripting, apply);
    *allowance = attempt.allowance.take().unwrap_or(0);
    match attempt.suspended {
        Some(_) => Err(SuspendedScript(attempt)),
        None => Ok(applied),
    }
}

impl SuspendedScript {
    /// Runs the script to its end, on any thread. `apply` must make the same call as for [`attempt_script`].
    ///
    /// # Panics
    /// If `apply` does not run the script: the replica would diverge.
    pub fn resume(
        self,
        scripting: Scripting<'_>,
        apply: impl FnOnce(&Scripting<'_>) -> Applied,
    ) -> Applied {
        let (applied, left) = self.0.over(scripting, apply);
        assert!(
            left.suspended.is_none(),
            "a suspended script was not resumed"
        );
        applied
    }
}

impl Attempt {
    /// Calls `apply` with this attempt in its scripting context.
    fn over(
        self,
        scripting: Scripting<'_>,
        apply: impl FnOnce(&Scripting<'_>) -> Applied,
    ) -> (Applied, Attempt) {
        let attempt = RefCell::new(self);
        let applied = apply(&Scripting {
            attempt: Some(&attempt),
            ..scripting
        });
        (applied, attempt.into_inner())
    }

    fn of<'s>(scripting: &Scripting<'s>) -> Option<&'s RefCell<Attempt>> {
        scripting.attempt?.downcast_ref()
    }
}

/// Whether the script that is about to start has had a first attempt.
pub(super) fn is_second(scripting: &Scripting<'_>) -> bool {
    Attempt::of(scripting).is_some_and(|it| it.borrow().suspended.is_some())
}

/// Runs a script as part of the attempt in its context, if any. Returns its result and its limits; `None` if it is suspended.
pub(super) fn run(
    interpreter: &mut Interpreter,
    running: &mut Running<'_>,
    start: impl FnOnce(&mut Interpreter, Limits, &mut dyn Host) -> Result<Value, Failure>,
) -> Option<(Result<Value, Failure>, Limits)> {
    let only = RefCell::default();
    let attempt = &mut *Attempt::of(running.scripting())
        .unwrap_or(&only)
        .borrow_mut();
    let limits = match attempt.suspended.take() {
        Some(suspended) => {
            running.restore(suspended.0);
            suspended.1
        }
        None => super::limits(running),
    };
    running.allowance = attempt.allowance;
    let mut host = Recorder {
        running,
        calls: &mut attempt.calls,
        made: 0,
    };
    let Some(allowance) = attempt.allowance else {
        return Some((start(interpreter, limits, &mut host), limits));
    };
    let steps = limits.steps.min((allowance / STEP_COST) as u64);
    let result = start(interpreter, Limits { steps, ..limits }, &mut host);
    if is_exhausted(interpreter, &result, running) {
        attempt.suspended = Some(Box::new((running.suspend(), limits)));
        return None;
    }
    let cost = (steps - interpreter.steps_left()) as usize * STEP_COST;
    attempt.allowance = running.allowance.map(|left| left.saturating_sub(cost));
    Some((result, limits))
}

/// Whether the script that has just ended ran out of steps.
pub(super) fn is_exhausted(
    interpreter: &Interpreter,
    result: &Result<Value, Failure>,
    running: &Running<'_>,
) -> bool {
    (interpreter.steps_left() == 0 || matches!(result, Err(Failure::Time)))
        && running.halt.is_none()
        && running.limit.is_none()
}

/// Answers recorded calls from the record, and records new ones during a first attempt.
struct Recorder<'r, 'k> {
    running: &'r mut Running<'k>,
    calls: &'r mut Vec<Call>,
    /// The number of calls that the script has made in this attempt.
    made: usize,
}

impl Host for Recorder<'_, '_> {
    fn call(&mut self, args: &[&[u8]], steps: &mut u64) -> Result<(), String> {
        self.made += 1;
        if self.made > self.calls.len() {
            if self.running.allowance.is_none() {
                return self.running.call(args, steps);
            }
            let mut charged = 0;
            let outcome = self.running.call(args, &mut charged);
            if self.running.is_over_allowance {
                // The call did not fit in the allowance, and was not executed. Charge all steps to end this attempt: no script can catch
                // running out of steps.
                *steps = u64::MAX;
                return outcome;
            }
            self.calls.push(Call {
                steps: charged,
                outcome: outcome.map(|()| self.running.take_reply()),
            });
        }
        let call = &self.calls[self.made - 1];
        *steps = steps.saturating_add(call.steps);
        call.outcome.as_ref().map(|_| ()).map_err(String::clone)
    }

    fn reply(&mut self, heap: &mut Heap) -> Result<Value, Error> {
        let running = &mut *self.running;
        match self.calls.get(self.made - 1).map(|call| &call.outcome) {
            Some(Ok(recorded)) => {
                reply::to_value(recorded, running.resp3, running.state().format(), heap)
            }
            _ => running.reply(heap),
        }
    }

    fn suspends(&self) -> bool {
        self.running.suspends()
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.running.log(level, text);
    }

    fn set_resp3(&mut self, on: bool) {
        self.running.set_resp3(on);
    }

    fn may_call(&self, args: &[&[u8]]) -> Result<bool, &'static str> {
        self.running.may_call(args)
    }

    fn interrupt(&self) -> Option<Interrupt> {
        self.running.watched.as_ref()?.interrupt.clone()
    }
}
