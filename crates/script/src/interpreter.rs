//! An interpreter that runs one script after another.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use base::{Feature, Format};

use crate::compiler::{CompileError, compile};
use crate::error::{Error, What};
use crate::heap::Heap;
use crate::host::Host;
use crate::library::{self, ERROR_FIELD, JsonSettings};
use crate::machine::Machine;
use crate::program::Program;
use crate::reserve::Reserve;
use crate::strings::Interned;
use crate::thread::{MIN_STACK, Thread};
use crate::value::{Closure, StringRef, Value};

/// What a script may take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// About as many instructions.
    pub steps: u64,
    /// The memory of all that it has made and can still reach.
    pub memory_bytes: usize,
    /// The format that decides how both are counted, which globals there are, and how numbers become command arguments.
    pub format: Format,
}

/// Limits for compiling. They are fixed, because a replica that has the program cached does not compile it.
const COMPILING: Limits = Limits {
    steps: 0,
    memory_bytes: 128 << 20,
    format: Format::FIRST,
};

/// A script that is to run.
#[derive(Clone, Copy, Debug)]
pub struct Run<'a> {
    /// The digest of its text.
    pub digest: [u8; 20],
    /// The text, which starts with a line that is no Lua if it has `#!`.
    pub text: &'a [u8],
    /// `KEYS`
    pub keys: &'a [&'a [u8]],
    /// `ARGV`
    pub args: &'a [&'a [u8]],
    /// What `math.random` begins with.
    pub seed: u64,
}

/// Why a script did not come to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The text is none; with the place.
    Syntax(String),
    /// An error that it did not catch: prefix, text, and where that was raised.
    Raised {
        /// Prefix, space, text.
        text: String,
        /// The source and the line.
        place: Option<(String, u32)>,
    },
    /// It has taken all its steps.
    Time,
    /// It has taken all its memory.
    Memory,
}

/// So much compiled text is kept. Then everything begins anew, which takes a fraction of a millisecond.
const PROGRAM_BYTES: usize = 32 << 20;

/// A stack keeps room for so many values.
const KEPT_STACK: usize = 1 << 14;

/// What scripts and libraries are called in errors.
const SCRIPT: &str = "@user_script";
const LIBRARY: &str = "@user_function";

/// What scripts and functions may say of themselves; the first is that they change nothing.
pub const FLAGS: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

/// A function that a library has registered.
#[derive(Clone, Debug)]
pub struct Function {
    /// Its name.
    pub name: Vec<u8>,
    /// What it does, in the words of the library.
    pub description: Option<Vec<u8>>,
    /// Its flags, by their places in [`FLAGS`].
    pub flags: Vec<usize>,
}

/// See the crate.
#[derive(Debug)]
pub struct Interpreter {
    machine: Machine,
    /// The format whose libraries the machine has.
    format: Format,
    /// By digest, and what their texts are called.
    programs: BTreeMap<([u8; 20], &'static str), Rc<Program>>,
    program_bytes: usize,
    /// The names in the libraries and the constants of `programs`.
    interned: Interned,
}

// SAFETY: Only its `Rc`s keep it from being `Send`. It makes all of them itself, and neither its methods nor the heap that a
// host borrows hand one out, so they move to the other thread together. A host must not replace that heap, and none does. An `Arc` would slow down every call of a Lua function.
#[allow(unsafe_code)]
unsafe impl Send for Interpreter {}

impl Default for Interpreter {
    fn default() -> Interpreter {
        Interpreter::new()
    }
}

impl Interpreter {
    /// An interpreter that has run nothing.
    pub fn new() -> Interpreter {
        Interpreter::of_format(Format::LATEST)
    }

    fn of_format(format: Format) -> Interpreter {
        let mut machine = Machine::default();
        machine.heap.reset(usize::MAX);
        library::open(&mut machine, format).expect("without a limit there is memory");
        let mut interned = Interned::default();
        for number in (0..).take(machine.heap.strings.store.len()) {
            interned.intern(&machine.heap.strings, StringRef(number));
        }
        machine.heap.fix();
        Interpreter {
            machine,
            format,
            programs: BTreeMap::new(),
            program_bytes: 0,
            interned,
        }
    }

    /// The values of the last script, until the next one.
    pub fn heap(&self) -> &Heap {
        &self.machine.heap
    }

    /// The steps that the last script left unused.
    pub fn steps_left(&self) -> u64 {
        self.machine.steps_left()
    }

    /// Whether the last script has ended with [`Failure::Time`] because its host [suspended](Host::suspends) it, and can go on.
    pub fn is_suspended(&self) -> bool {
        self.machine.suspension.is_resumable()
    }

    /// The memory of the last script and of the compiled programs.
    pub fn size_bytes(&self) -> usize {
        self.machine.heap.used() + self.program_bytes
    }

    /// Goes on with the script that [is suspended](Interpreter::is_suspended), within what is left of its limits.
    ///
    /// # Errors
    /// As for [`Interpreter::run`].
    ///
    /// # Panics
    /// If there is none.
    pub fn resume(&mut self, host: &mut dyn Host) -> Result<Value, Failure> {
        let result = self.machine.resume(host);
        result.map_err(|error| self.failure(error))
    }

    /// Whether a text is a script.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn check(&mut self, digest: [u8; 20], text: &[u8]) -> Result<(), Failure> {
        let limits = Limits {
            format: self.format,
            ..COMPILING
        };
        self.program(digest, text, SCRIPT, limits).map(|_| ())
    }

    fn program(
        &mut self,
        digest: [u8; 20],
        text: &[u8],
        source: &'static str,
        limits: Limits,
    ) -> Result<Rc<Program>, Failure> {
        if limits.format != self.format {
            *self = Interpreter::of_format(limits.format);
        }
        if let Some(program) = self.programs.get(&(digest, source)) {
            let program = Rc::clone(program);
            self.begin(limits);
            return Ok(program);
        }
        if self.program_bytes > PROGRAM_BYTES {
            *self = Interpreter::of_format(self.format);
        }
        self.begin(COMPILING);
        // The line of the flags is no Lua; its end stays, for the numbers of the lines after it.
        let start = match text.starts_with(b"#!") {
            true => memchr::memchr(b'\n', text).unwrap_or(text.len()),
            false => 0,
        };
        let mut program = match compile(&text[start..], source, &mut self.machine.heap) {
            Ok(program) => program,
            Err(CompileError::Syntax(why)) => return Err(Failure::Syntax(why)),
            Err(CompileError::Run(error)) => return Err(self.failure(error)),
        };
        // What it needs of the heap stays there.
        self.machine.heap.fix();
        Program::intern(&mut program, &mut self.interned, &self.machine.heap.strings);
        self.program_bytes += program.size_bytes() + text.len();
        self.programs.insert((digest, source), Rc::clone(&program));
        self.begin(limits);
        Ok(program)
    }

    /// Gives back the memory of the last script if that was much, unless it is suspended. Its values are gone then.
    pub fn rest(&mut self) {
        const MUCH: usize = 1 << 20;
        if self.machine.heap.used() > MUCH && !self.is_suspended() {
            self.begin(COMPILING);
            self.machine.held = Vec::new();
        }
    }

    /// Forgets all that the last script has left.
    fn begin(&mut self, limits: Limits) {
        let machine = &mut self.machine;
        let mut stack = std::mem::take(&mut machine.thread.stack);
        stack.truncate(MIN_STACK);
        stack.shrink_to(KEPT_STACK);
        stack.fill(Value::Nil);
        stack.resize(MIN_STACK, Value::Nil);
        let mut frames = std::mem::take(&mut machine.thread.frames);
        frames.clear();
        machine.thread = Thread {
            stack,
            frames,
            ..Thread::default()
        };
        machine.running = None;
        machine.waiting.clear();
        machine.out.clear();
        machine.held.clear();
        machine.functions.clear();
        machine.callee = None;
        machine.depth = 0;
        machine.suspension = Default::default();
        machine.json = JsonSettings::default();
        machine.fuel = limits.steps;
        machine.budget = limits.steps;
        machine.reserve = Reserve::default();
        machine.heap.reset(limits.memory_bytes);
        machine.heap.is_format1 = limits.format.lacks(Feature::ScriptLimits);
    }

    /// Runs a script. What it returns is on the [`Interpreter::heap`].
    ///
    /// # Errors
    /// Why it did not come to its end. What it has done before stays done.
    pub fn run(
        &mut self,
        run: Run<'_>,
        limits: Limits,
        host: &mut dyn Host,
    ) -> Result<Value, Failure> {
        let program = self.program(run.digest, run.text, SCRIPT, limits)?;
        self.machine.random = run.seed >> 16;
        self.machine.arm(host);
        let result = self.start(program, run, host);
        result.map_err(|error| self.failure(error))
    }

    /// Loads a library and tells its functions.
    ///
    /// # Errors
    /// Why that is none.
    pub fn load(
        &mut self,
        digest: [u8; 20],
        text: &[u8],
        limits: Limits,
        host: &mut dyn Host,
    ) -> Result<Vec<Function>, Failure> {
        let program = self.program(digest, text, LIBRARY, limits)?;
        let registered = self.register(program, host);
        registered.map_err(|error| self.failure(error))?;
        let functions = self.machine.functions.iter();
        Ok(functions.map(|(function, _)| function.clone()).collect())
    }

    /// After [`Interpreter::load`]: the strings that the function at that position may use, such as the names of its commands.
    pub fn strings_of(&self, function: usize) -> BTreeSet<&[u8]> {
        crate::reach::strings(&self.machine.heap, self.machine.functions[function].1)
    }

    /// Loads a library and calls one of its functions. What that returns is on the [`Interpreter::heap`].
    ///
    /// # Errors
    /// Why it did not come to its end. What it has done before stays done.
    pub fn call(
        &mut self,
        run: Run<'_>,
        name: &[u8],
        limits: Limits,
        host: &mut dyn Host,
    ) -> Result<Value, Failure> {
        let program = self.program(run.digest, run.text, LIBRARY, limits)?;
        self.machine.random = run.seed >> 16;
        self.machine.arm(host);
        let result = self.register(program, host);
        let result = result.and_then(|()| {
            let machine = &mut self.machine;
            let called =
                |(function, _): &&(Function, Value)| function.name.eq_ignore_ascii_case(name);
            let callback = machine
                .functions
                .iter()
                .find(called)
                .map(|(_, callback)| *callback);
            let (keys, args) = (machine.strings(run.keys)?, machine.strings(run.args)?);
            machine.call_for_one(host, callback.unwrap_or_default(), &[keys, args])
        });
        result.map_err(|error| self.failure(error))
    }

    /// Runs the text of a library, which registers its functions.
    fn register(&mut self, program: Rc<Program>, host: &mut dyn Host) -> Result<(), Error> {
        let machine = &mut self.machine;
        for name in ["KEYS", "ARGV"] {
            machine
                .heap
                .replace_field(machine.globals, name, Value::Nil);
        }
        let closure = machine.heap.add_closure(Closure {
            program: Some(program),
            ..Closure::default()
        })?;
        let globals = std::mem::replace(&mut machine.globals, machine.loading_globals);
        machine.is_loading = true;
        let result = machine.call_for_one(host, Value::Closure(closure), &[]);
        machine.is_loading = false;
        machine.globals = globals;
        result.map(|_| ())
    }

    fn start(
        &mut self,
        program: Rc<Program>,
        run: Run<'_>,
        host: &mut dyn Host,
    ) -> Result<Value, Error> {
        let machine = &mut self.machine;
        for (name, values) in [("KEYS", run.keys), ("ARGV", run.args)] {
            let table = machine.strings(values)?;
            machine.held.push(table);
            machine.heap.replace_field(machine.globals, name, table);
        }
        let closure = Closure {
            program: Some(program),
            ..Closure::default()
        };
        let closure = machine.heap.add_closure(closure)?;
        machine.call_for_one(host, Value::Closure(closure), &[])
    }

    fn failure(&mut self, error: Error) -> Failure {
        let place = error.0.place.as_ref();
        let place = place.map(|(source, line)| (source.to_string(), *line));
        match error.0.what {
            What::Memory => Failure::Memory,
            What::Time | What::Suspend => Failure::Time,
            What::Value(Value::Table(table)) => {
                let text = self.machine.heap.get_field(table, ERROR_FIELD);
                let mut shown = Vec::new();
                self.machine.show(text, &mut shown);
                let text = String::from_utf8_lossy(&shown).into_owned();
                Failure::Raised { text, place }
            }
            What::Value(value) => {
                let mut shown = b"ERR ".to_vec();
                self.machine.show(value, &mut shown);
                let text = String::from_utf8_lossy(&shown).into_owned();
                Failure::Raised { text, place }
            }
            What::Text(text) | What::Bare(text) => Failure::Raised {
                text: format!("ERR {text}"),
                place,
            },
            What::Argument(index, text) => Failure::Raised {
                text: format!("ERR bad argument #{index} ({text})"),
                place,
            },
            What::Yield(_) => Failure::Raised {
                text: "ERR a script cannot pause".into(),
                place,
            },
        }
    }
}

impl Machine {
    /// A table of strings.
    fn strings(&mut self, strings: &[&[u8]]) -> Result<Value, Error> {
        let mut values = Vec::with_capacity(strings.len());
        for string in strings {
            values.push(self.heap.string(string)?);
        }
        self.heap.array(values)
    }
}
