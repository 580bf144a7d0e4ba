//! A host for tests, and how they run scripts.

use script::{Error, Failure, Heap, Host, Interpreter, Interrupt, Limits, Run, Value};

/// A host that knows `echo`, and a few that fail.
#[derive(Default)]
pub(crate) struct Echo {
    reply: Vec<u8>,
    pub(crate) logged: Vec<String>,
    pub(crate) interrupt: Option<Interrupt>,
    /// If present, it suspends every call once, and has whether it did so with the last.
    pub(crate) has_suspended: Option<bool>,
}

impl Host for Echo {
    fn call(&mut self, args: &[&[u8]], steps: &mut u64) -> Result<(), String> {
        self.has_suspended = self.has_suspended.map(|it| !it);
        match args {
            _ if self.suspends() => Err(String::new()),
            [b"echo", text] => {
                self.reply = text.to_vec();
                *steps += 10;
                Ok(())
            }
            _ => Err("ERR unknown command".into()),
        }
    }

    fn reply(&mut self, heap: &mut Heap) -> Result<Value, Error> {
        heap.string(&self.reply)
    }

    fn suspends(&self) -> bool {
        self.has_suspended == Some(true)
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.logged
            .push(format!("{level} {}", String::from_utf8_lossy(text)));
    }

    fn set_resp3(&mut self, _: bool) {}

    fn may_call(&self, _: &[&[u8]]) -> Result<bool, &'static str> {
        Err("Invalid command passed to redis.acl_check_cmd()")
    }

    fn interrupt(&self) -> Option<Interrupt> {
        self.interrupt.clone()
    }
}

/// What scripts of tests may take.
pub(crate) const LIMITS: Limits = Limits {
    format: base::Format::LATEST,
    steps: 50_000_000,
    memory_bytes: 64 << 20,
};

/// Runs a script and shows what it returns.
pub(crate) fn run_on(
    interpreter: &mut Interpreter,
    text: &str,
    limits: Limits,
) -> Result<String, Failure> {
    let run = Run {
        digest: script::sha1(text.as_bytes()),
        text: text.as_bytes(),
        keys: &[b"key"],
        args: &[b"one", b"two"],
        seed: 7,
    };
    let value = interpreter.run(run, limits, &mut Echo::default())?;
    Ok(shown(interpreter.heap(), value))
}

/// What a value says.
pub(crate) fn shown(heap: &Heap, value: Value) -> String {
    match value {
        Value::String(string) => String::from_utf8_lossy(heap.bytes(string)).into_owned(),
        Value::Number(number) => number.to_string(),
        Value::Boolean(truth) => truth.to_string(),
        Value::Table(table) => {
            let elements: Vec<String> = heap
                .elements(table)
                .map(|value| shown(heap, value))
                .collect();
            format!("{{{}}}", elements.join(","))
        }
        other => other.type_name().to_owned(),
    }
}
