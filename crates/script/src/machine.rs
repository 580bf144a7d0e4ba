//! The interpreter: how functions are called, in Lua and of the libraries.
//!
//! A function of the libraries is called with the place of its arguments on the stack, and adds its results to
//! [`Machine::out`]. What it calls itself runs above its arguments. Both nest to [`MAX_DEPTH`].

mod operators;
mod registers;
mod steps;
mod suspension;

use std::rc::Rc;

use self::suspension::Suspension;
use crate::error::{Error, What};
use crate::heap::Heap;
use crate::host::Host;
use crate::interpreter::Function;
use crate::library;
use crate::number;
use crate::program::{OPEN, Program, shown_source};
use crate::reserve::{PORTION, Reserve};
use crate::thread::{Frame, MAX_FRAMES, Thread};
use crate::value::{Closure, ClosureRef, TableRef, ThreadRef, Value};

/// Libraries and Lua call each other to this depth at the most: each level is one on the thread's own stack.
const MAX_DEPTH: usize = 190;

/// What such a call takes beside what it does, in steps, and what an error takes on its way through one.
const NESTED_CALL: u64 = 20;
const ERROR: u64 = 100;

/// Where the arguments of a library's function are.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Args {
    pub(crate) start: usize,
    pub(crate) count: usize,
}

/// A function of the libraries.
pub(crate) type Native = fn(&mut Machine, &mut dyn Host, Args) -> Result<(), Error>;

/// A running script, or an interpreter that waits for one.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    pub(crate) heap: Heap,
    /// What is running.
    pub(crate) thread: Thread,
    /// Its number; none for the script itself.
    pub(crate) running: Option<ThreadRef>,
    /// Those that wait for what they have resumed.
    pub(crate) waiting: Vec<(Option<ThreadRef>, Thread)>,
    /// Results of the libraries' functions.
    pub(crate) out: Vec<Value>,
    /// Values that a library's function holds while it calls others.
    pub(crate) held: Vec<Value>,
    /// A buffer for joining short strings, kept to save an allocation.
    joined: Vec<u8>,
    /// How many steps may still be taken, and how many were to be had.
    pub(crate) fuel: u64,
    pub(crate) budget: u64,
    /// Further steps, beside `fuel`.
    pub(crate) reserve: Reserve,
    /// How deep libraries and Lua have called each other.
    pub(crate) depth: usize,
    pub(crate) globals: TableRef,
    pub(crate) string_metatable: TableRef,
    /// Marks the arrays that `cjson` has decoded, from format 2 on.
    pub(crate) array_metatable: TableRef,
    /// The globals of a library that is being loaded.
    pub(crate) loading_globals: TableRef,
    pub(crate) is_loading: bool,
    /// What a library has registered, with what is to be called.
    pub(crate) functions: Vec<(Function, Value)>,
    /// The closure whose library's function runs, for what it has captured.
    pub(crate) callee: Option<ClosureRef>,
    /// The state of `math.random`.
    pub(crate) random: u64,
    pub(crate) json: library::JsonSettings,
    pub(crate) suspension: Suspension,
}

impl Machine {
    /// An argument, nil where there is none; counted from 0.
    #[inline]
    pub(crate) fn arg(&self, args: Args, index: usize) -> Value {
        match index < args.count {
            true => self.thread.stack[args.start + index],
            false => Value::Nil,
        }
    }

    /// Pays for work; there are no steps left if it fails.
    #[inline]
    pub(crate) fn pay(&mut self, steps: u64) -> Result<(), Error> {
        let steps = steps.saturating_add(self.heap.strings.take_owed());
        match self.fuel.checked_sub(steps) {
            Some(fuel) => {
                self.fuel = fuel;
                Ok(())
            }
            None => self.pay_from_reserve(steps),
        }
    }

    #[cold]
    fn pay_from_reserve(&mut self, steps: u64) -> Result<(), Error> {
        let left = (self.fuel + self.reserve.draw(steps)).checked_sub(steps);
        self.fuel = left.unwrap_or(0);
        left.map(drop).ok_or_else(Error::time)
    }

    /// The steps that the script may still take.
    pub(crate) fn steps_left(&self) -> u64 {
        self.fuel + self.reserve.steps
    }

    /// Lets the host interrupt the script that is about to start.
    pub(crate) fn arm(&mut self, host: &dyn Host) {
        self.reserve.interrupt = host.interrupt();
        if self.reserve.interrupt.is_some() {
            self.reserve.steps = self.fuel.saturating_sub(PORTION);
            self.fuel -= self.reserve.steps;
        }
    }

    #[inline]
    pub(crate) fn reach(&mut self, end: usize) -> Result<(), Error> {
        match end <= self.thread.stack.len() {
            true => Ok(()),
            false => self.grow_stack(end),
        }
    }

    #[cold]
    fn grow_stack(&mut self, end: usize) -> Result<(), Error> {
        let new = self.thread.reach(end)?;
        self.heap.take(new * size_of::<Value>())
    }

    pub(crate) fn check_depth(&self) -> Result<(), Error> {
        match self.depth > MAX_DEPTH {
            true => Err(Error::text("C stack overflow")),
            false => Ok(()),
        }
    }

    /// Calls anything from a library's function or an operator. The results are in `out` from the number on that is
    /// returned; the caller takes them away.
    #[inline(always)]
    pub(crate) fn call(
        &mut self,
        host: &mut dyn Host,
        function: Value,
        args: &[Value],
    ) -> Result<usize, Error> {
        self.heap.strings.owe(NESTED_CALL);
        let (at, mark) = (self.thread.free, self.out.len());
        self.reach(at + args.len() + 2)?;
        self.thread.stack[at] = function;
        self.thread.stack[at + 1..=at + args.len()].copy_from_slice(args);
        self.depth += 1;
        let called = self
            .check_depth()
            .and_then(|()| self.call_at(host, at, args.len()));
        self.depth -= 1;
        self.thread.free = at;
        called.map(|()| mark)
    }

    /// As [`Machine::call`], for those who want one result.
    #[inline(always)]
    pub(crate) fn call_for_one(
        &mut self,
        host: &mut dyn Host,
        function: Value,
        args: &[Value],
    ) -> Result<Value, Error> {
        let mark = self.call(host, function, args)?;
        let result = self.out.get(mark).copied().unwrap_or_default();
        self.out.truncate(mark);
        Ok(result)
    }

    /// Calls what stands on the stack with the arguments after it, and gives the value of an error that may be caught.
    pub(crate) fn try_call(
        &mut self,
        host: &mut dyn Host,
        at: usize,
        count: usize,
    ) -> Result<Result<(), Value>, Error> {
        let (frames, depth) = (self.thread.frames.len(), self.depth);
        let (out, held, free) = (self.out.len(), self.held.len(), self.thread.free);
        let top = self.thread.top;
        self.depth += 1;
        let called = if self.suspension.is_rewinding() {
            self.reenter(host, at, count)
        } else {
            self.heap.strings.owe(NESTED_CALL);
            self.check_depth()
                .and_then(|()| self.call_at(host, at, count))
        };
        self.depth = depth;
        self.thread.free = free;
        match called {
            Ok(()) => Ok(Ok(())),
            Err(error) if error.can_be_caught() => {
                self.thread.frames.truncate(frames);
                self.out.truncate(out);
                self.held.truncate(held);
                self.caught(error).map(Err)
            }
            Err(error) if matches!(error.0.what, What::Suspend) => {
                self.set_aside(frames, top);
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Calls what stands on the stack with the arguments after it; the results go to `out`.
    pub(crate) fn call_at(
        &mut self,
        host: &mut dyn Host,
        at: usize,
        count: usize,
    ) -> Result<(), Error> {
        let (function, count) = self.callable(at, count, false)?;
        match function {
            Callable::Lua(closure, program) => {
                self.push_frame(closure, program, at, count, OPEN, true)?;
                self.run(host)
            }
            Callable::Native(number) => self.call_native(host, number, at + 1, count),
        }
    }

    /// What is to run for a value that is called. One that is no function is moved on by one place, for the function that
    /// its metatable has. An error tells its name if an instruction calls it.
    #[inline(always)]
    fn callable(
        &mut self,
        at: usize,
        count: usize,
        by_name: bool,
    ) -> Result<(Callable, usize), Error> {
        match self.thread.stack[at] {
            Value::Closure(closure) => {
                let callable = self.callable_closure(closure);
                Ok((callable, count))
            }
            Value::Native(number) => {
                self.callee = None;
                Ok((Callable::Native(number), count))
            }
            other => {
                self.insert_call_handler(at, count)?;
                match self.thread.stack[at] {
                    Value::Closure(closure) => Ok((self.callable_closure(closure), count + 1)),
                    Value::Native(number) => Ok((Callable::Native(number), count + 1)),
                    _ => Err(self.type_error("call", other, by_name.then_some(0))),
                }
            }
        }
    }

    #[cold]
    fn insert_call_handler(&mut self, at: usize, count: usize) -> Result<(), Error> {
        let handler = self.metamethod(self.thread.stack[at], "__call");
        self.reach(at + count + 2)?;
        self.thread.stack.copy_within(at..=at + count, at + 1);
        self.thread.stack[at] = handler;
        Ok(())
    }

    #[inline]
    fn callable_closure(&mut self, closure: ClosureRef) -> Callable {
        let Closure {
            program, native, ..
        } = &self.heap.closures[closure.0];
        match program {
            Some(program) => Callable::Lua(closure, Rc::clone(program)),
            None => {
                self.callee = Some(closure);
                Callable::Native(*native)
            }
        }
    }

    #[inline]
    fn call_native(
        &mut self,
        host: &mut dyn Host,
        number: u16,
        start: usize,
        count: usize,
    ) -> Result<(), Error> {
        self.thread.free = start + count;
        let native = library::NATIVES[usize::from(number)].1;
        native(self, host, Args { start, count })
    }

    #[inline(always)]
    fn push_frame(
        &mut self,
        closure: ClosureRef,
        program: Rc<Program>,
        function: usize,
        count: usize,
        results: u8,
        is_entry: bool,
    ) -> Result<(), Error> {
        if self.thread.frames.len() >= MAX_FRAMES {
            return Err(Error::text("stack overflow"));
        }
        let parameters = usize::from(program.parameters);
        let first = function + 1;
        let (base, varargs) = match program.has_varargs {
            // The parameters move behind all arguments, so that the others can be any number.
            true => (first + count, count.saturating_sub(parameters)),
            false => (first, 0),
        };
        self.reach(base + usize::from(program.registers) + 1)?;
        let stack = &mut self.thread.stack;
        if program.has_varargs {
            for parameter in 0..parameters {
                let value = if parameter < count {
                    stack[first + parameter]
                } else {
                    Value::Nil
                };
                stack[base + parameter] = value;
            }
        } else if count < parameters {
            stack[first + count..first + parameters].fill(Value::Nil);
        }
        self.thread.frames.push(Frame {
            closure,
            program,
            base,
            at: 0,
            function,
            results,
            is_entry,
            varargs,
            depth: self.depth,
        });
        Ok(())
    }

    /// Runs the last frame until it returns. Its results go to `out`.
    fn run(&mut self, host: &mut dyn Host) -> Result<(), Error> {
        self.run_from(host, self.thread.frames.len() - 1)
    }

    /// Runs the last frame and those that it returns to, down to the one of that number. An error takes them all away, but for
    /// a pause or a suspension.
    pub(crate) fn run_from(&mut self, host: &mut dyn Host, floor: usize) -> Result<(), Error> {
        let result = self.steps(host);
        match result {
            Ok(()) => Ok(()),
            Err(error) if matches!(error.0.what, What::Yield(_)) => Err(error),
            Err(error) if matches!(error.0.what, What::Suspend) => {
                self.step_back();
                Err(error)
            }
            Err(error) => {
                let error = self.settle(error);
                self.thread.frames.truncate(floor);
                Err(error)
            }
        }
    }

    /// Gives an error its place: the last frame is where it was raised, or what called the library that raised it.
    #[cold]
    fn settle(&mut self, mut error: Error) -> Error {
        self.heap.strings.owe(ERROR);
        let Some(frame) = self.thread.frames.last() else {
            return error;
        };
        let program = Rc::clone(&frame.program);
        let at = frame.at.saturating_sub(1);
        let line = program.lines.get(at).copied().unwrap_or_default();
        let text = match &mut error.0.what {
            What::Bare(text) => std::mem::take(text),
            What::Text(text) => format!("{}:{line}: {text}", shown_source(&program.source)),
            What::Argument(index, text) => {
                let text = argument_error(&program, at, *index, text);
                format!("{}:{line}: {text}", shown_source(&program.source))
            }
            _ => {
                let place = (Rc::clone(&program.source), line);
                error.0.place.get_or_insert(place);
                return error;
            }
        };
        match self.heap.string(text.as_bytes()) {
            Ok(value) => {
                error.0.what = What::Value(value);
                error.0.place = Some((Rc::clone(&program.source), line));
                error
            }
            Err(memory) => memory,
        }
    }

    /// The value of an error that was caught.
    pub(crate) fn caught(&mut self, error: Error) -> Result<Value, Error> {
        match error.0.what {
            What::Value(value) => Ok(value),
            // It was raised where there is no line to name.
            What::Text(text) | What::Bare(text) => self.heap.string(text.as_bytes()),
            What::Argument(index, text) => {
                let text = format!("bad argument #{index} to '?' ({text})");
                self.heap.string(text.as_bytes())
            }
            _ => Err(error),
        }
    }

    /// Where a function is, as errors tell it; 1 is the one that called the library's. That knows none if another of the
    /// libraries did.
    pub(crate) fn place(&self, level: usize) -> String {
        let frames = &self.thread.frames;
        if frames.last().is_some_and(|frame| frame.depth != self.depth) {
            return String::new();
        }
        let frame = frames
            .len()
            .checked_sub(level)
            .and_then(|at| frames.get(at));
        frame.map_or(String::new(), Frame::place)
    }

    /// Where the last function in Lua is.
    pub(crate) fn place_of_script(&self) -> String {
        self.thread
            .frames
            .last()
            .map_or(String::new(), Frame::place)
    }

    #[cold]
    pub(crate) fn sweep(&mut self) -> Result<(), Error> {
        let mut roots = vec![Value::Table(self.globals)];
        roots.extend(self.callee.map(Value::Closure));
        roots.extend(&self.out);
        roots.extend(&self.held);
        roots.extend(self.functions.iter().map(|(_, callback)| *callback));
        roots.extend(self.running.map(Value::Thread));
        for (number, thread) in &self.waiting {
            roots.extend(number.map(Value::Thread));
            thread.for_each(|value| roots.push(value));
        }
        self.thread.for_each(|value| roots.push(value));
        self.pay(roots.len() as u64 / 4)?;
        self.heap.sweep(roots.into_iter());
        Ok(())
    }

    /// A value as text, as `tostring` shows what has no `__tostring`.
    pub(crate) fn show(&self, value: Value, out: &mut Vec<u8>) {
        let text = match value {
            Value::Nil => "nil".to_owned(),
            Value::Null => "userdata: NULL".to_owned(),
            Value::Boolean(truth) => truth.to_string(),
            Value::Number(number) => return number::write(number, out),
            Value::String(string) => return out.extend_from_slice(self.heap.bytes(string)),
            // Where Lua shows an address: the number means the same on every replica.
            Value::Table(table) => format!("table: 0x{:08x}", table.0),
            Value::Closure(closure) => format!("function: 0x{:08x}", closure.0),
            Value::Native(number) => format!("function: builtin: 0x{number:08x}"),
            Value::Thread(thread) => format!("thread: 0x{:08x}", thread.0),
            Value::Cell(_) => unreachable!("no script has a cell"),
        };
        out.extend_from_slice(text.as_bytes());
    }
}

enum Callable {
    Lua(ClosureRef, Rc<Program>),
    Native(u16),
}

fn argument_error(program: &Program, at: usize, index: usize, text: &str) -> String {
    let Some(called) = program.name_of(at, 0) else {
        return format!("bad argument #{index} to '?' ({text})");
    };
    let name = String::from_utf8_lossy(&called.name);
    match (called.kind, index) {
        ("method", 1) => format!("calling '{name}' on bad self ({text})"),
        ("method", _) => format!("bad argument #{} to '{name}' ({text})", index - 1),
        _ => format!("bad argument #{index} to '{name}' ({text})"),
    }
}
