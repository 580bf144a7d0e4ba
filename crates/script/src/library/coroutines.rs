//! Coroutines: threads of Lua that hand control to each other.

use super::Named;
use crate::error::{Error, What};
use crate::host::Host;
use crate::machine::{Args, Machine};
use crate::program::{OPEN, Op};
use crate::thread::{Status, Thread};
use crate::value::{Closure, ThreadRef, Value};

pub(super) const FUNCTIONS: &[Named] = &[
    ("create", create),
    ("resume", resume),
    ("running", running),
    ("status", status),
    ("wrap", wrap),
    ("yield", pause),
];

fn new_thread(machine: &mut Machine, args: Args) -> Result<ThreadRef, Error> {
    let function = match machine.arg(args, 0) {
        Value::Closure(closure) if machine.heap.closures[closure.0].program.is_some() => closure,
        _ => return Err(Error::argument(1, "Lua function expected")),
    };
    let mut thread = Thread {
        status: Status::Suspended,
        ..Thread::default()
    };
    thread.reach(1)?;
    thread.stack[0] = Value::Closure(function);
    machine.heap.add_thread(thread)
}

fn create(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let thread = new_thread(machine, args)?;
    machine.out.push(Value::Thread(thread));
    Ok(())
}

fn wrap(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let thread = new_thread(machine, args)?;
    let cell = machine.heap.add_cell(Value::Thread(thread))?;
    let closure = Closure {
        program: None,
        native: super::internal("wrapped"),
        captures: [cell].into(),
    };
    let closure = machine.heap.add_closure(closure)?;
    machine.out.push(Value::Closure(closure));
    Ok(())
}

/// What `wrap` returns.
pub(super) fn wrapped(machine: &mut Machine, host: &mut dyn Host, args: Args) -> Result<(), Error> {
    let Some(Value::Thread(thread)) = machine.capture(0) else {
        return Err(Error::text(
            "a wrapped coroutine is called as what wraps it",
        ));
    };
    let values = machine.thread.stack[args.start..args.start + args.count].to_vec();
    match go_on(machine, host, thread, &values)? {
        Ok(()) => Ok(()),
        Err(Value::String(text)) => {
            let mut placed = machine.place(1).into_bytes();
            placed.extend_from_slice(machine.heap.bytes(text));
            let text = machine.heap.string(&placed)?;
            Err(Error::value(text))
        }
        Err(value) => Err(Error::value(value)),
    }
}

fn resume(machine: &mut Machine, host: &mut dyn Host, args: Args) -> Result<(), Error> {
    let Value::Thread(thread) = machine.arg(args, 0) else {
        return Err(Error::argument(1, "coroutine expected"));
    };
    let values = machine.thread.stack[args.start + 1..args.start + args.count].to_vec();
    let mark = machine.out.len();
    machine.out.push(Value::Boolean(true));
    if let Err(value) = go_on(machine, host, thread, &values)? {
        machine.out.truncate(mark);
        machine.out.extend([Value::Boolean(false), value]);
    }
    Ok(())
}

fn running(machine: &mut Machine, _: &mut dyn Host, _: Args) -> Result<(), Error> {
    let running = machine.running.map_or(Value::Nil, Value::Thread);
    machine.out.push(running);
    Ok(())
}

fn status_of(machine: &Machine, thread: ThreadRef) -> Status {
    let waits = |waiting: &(Option<ThreadRef>, Thread)| waiting.0 == Some(thread);
    if machine.running == Some(thread) {
        Status::Running
    } else if machine.waiting.iter().any(waits) {
        Status::Normal
    } else {
        machine.heap.threads[thread.0].status
    }
}

fn status_name(status: Status) -> &'static str {
    match status {
        Status::Suspended => "suspended",
        Status::Running => "running",
        Status::Normal => "normal",
        Status::Dead => "dead",
    }
}

fn status(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let Value::Thread(thread) = machine.arg(args, 0) else {
        return Err(Error::argument(1, "coroutine expected"));
    };
    let name = status_name(status_of(machine, thread));
    machine.give_string(name.as_bytes())
}

fn pause(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    if machine.running.is_none() || machine.depth != machine.thread.depth {
        return Err(Error::text(
            "attempt to yield across metamethod/C-call boundary",
        ));
    }
    let values = machine.thread.stack[args.start..args.start + args.count].to_vec();
    Err(Error::of(What::Yield(values)))
}

/// Lets a coroutine run until it pauses, returns or fails. What it hands out is added to the results; or it is the value
/// of its error.
fn go_on(
    machine: &mut Machine,
    host: &mut dyn Host,
    thread: ThreadRef,
    values: &[Value],
) -> Result<Result<(), Value>, Error> {
    let status = status_of(machine, thread);
    if status != Status::Suspended {
        let status = match status {
            Status::Dead => "dead",
            _ => "non-suspended",
        };
        let text = format!("cannot resume {status} coroutine");
        return machine.heap.string(text.as_bytes()).map(Err);
    }
    let resumed = std::mem::take(&mut machine.heap.threads[thread.0]);
    let resumer = std::mem::replace(&mut machine.thread, resumed);
    let resumer_number = machine.running.replace(thread);
    machine.waiting.push((resumer_number, resumer));
    let (out, held, depth) = (machine.out.len(), machine.held.len(), machine.depth);
    let result = match machine.suspension.is_rewinding() {
        true => machine.reenter_coroutine(host),
        false => machine.run_resumed(host, values),
    };
    machine.depth = depth;
    let handed = match result {
        Ok(()) => {
            machine.thread.status = Status::Dead;
            Ok(Ok(()))
        }
        Err(error) => match error.0.what {
            What::Yield(values) => {
                machine.thread.status = Status::Suspended;
                machine.out.truncate(out);
                machine.out.extend(values);
                Ok(Ok(()))
            }
            What::Suspend => {
                machine.set_coroutine_aside();
                Err(error)
            }
            _ if error.can_be_caught() => {
                machine.thread.status = Status::Dead;
                machine.thread.frames.clear();
                machine.out.truncate(out);
                machine.held.truncate(held);
                machine.caught(error).map(Err)
            }
            _ => Err(error),
        },
    };
    let (number, resumer) = machine.waiting.pop().expect("it was put there");
    machine.running = number;
    machine.heap.threads[thread.0] = std::mem::replace(&mut machine.thread, resumer);
    handed
}

impl Machine {
    /// What the closure of a library has captured.
    pub(super) fn capture(&self, index: usize) -> Option<Value> {
        let closure = &self.heap.closures[self.callee?.0];
        closure
            .captures
            .get(index)
            .map(|cell| self.heap.cells[cell.0])
    }

    pub(super) fn set_capture(&mut self, index: usize, value: Value) {
        if let Some(closure) = self.callee
            && let Some(cell) = self.heap.closures[closure.0].captures.get(index)
        {
            self.heap.cells[cell.0] = value;
        }
    }

    fn run_resumed(&mut self, host: &mut dyn Host, values: &[Value]) -> Result<(), Error> {
        self.depth += 1;
        self.thread.depth = self.depth;
        self.check_depth()?;
        let Some(frame) = self.thread.frames.last_mut() else {
            self.reach(values.len() + 2)?;
            self.thread.stack[1..=values.len()].copy_from_slice(values);
            return self.call_at(host, 0, values.len());
        };
        // What paused it gets the values as its results.
        let op = frame.program.ops[frame.at - 1];
        let base = frame.base;
        let (to, wanted) = match op {
            Op::Call {
                function, results, ..
            } => (usize::from(function), results),
            Op::TailCall { function, .. } => (usize::from(function), OPEN),
            Op::CallFor { at, results } => (usize::from(at) + 3, results),
            other => unreachable!("{other:?} calls nothing that could pause"),
        };
        // Its frames began at another depth, maybe.
        for frame in &mut self.thread.frames {
            frame.depth = self.depth;
        }
        let mark = self.out.len();
        self.out.extend_from_slice(values);
        self.hand_over(base + to, wanted, mark)?;
        self.run_from(host, 0)
    }
}
