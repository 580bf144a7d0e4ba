//! The calls of a speculated script, for `INFO commandstats` and `MONITOR`.
//!
//! A script with keys in several shards is speculated: it runs in steps on one shard after another, and a step may repeat its earlier
//! calls. Only the step that finishes the script returns its trace, and the client's node reports that after the commit. So each call
//! counts once.

use std::cell::RefCell;
use std::sync::Mutex;

use base::{Db, lock, varint};
use keyspace::{CallCounts, ScriptCalls};

const CALL: u8 = 0;
const COMMAND: u8 = 1;
const ERROR: u8 = 2;

/// A trace in progress. It is encoded as records: a kind, then the fields of a [`Traced`], as varints or with length prefixes.
#[derive(Default)]
pub(crate) struct Trace {
    /// The calls, if a client monitors them.
    calls: Option<RefCell<Vec<u8>>>,
    pub(super) counts: Mutex<ScriptCalls>,
}

impl Trace {
    pub(crate) fn new(shows_calls: bool) -> Trace {
        Trace {
            calls: shows_calls.then(RefCell::default),
            ..Trace::default()
        }
    }

    /// Records a call, unless the calls would take more than `limit_bytes`.
    pub(crate) fn call(&self, db: Db, args: &[&[u8]], limit_bytes: usize) {
        let Some(calls) = &self.calls else { return };
        let out = &mut *calls.borrow_mut();
        if out.len() + args.iter().map(|arg| arg.len()).sum::<usize>() <= limit_bytes {
            out.extend([CALL, db.number()]);
            varint::put(out, args.len() as u64);
            args.iter().for_each(|arg| varint::put_bytes(out, arg));
        }
    }

    /// The memory of its calls.
    pub(crate) fn size_bytes(&self) -> usize {
        self.calls.as_ref().map_or(0, |it| it.borrow().capacity())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.calls.as_ref().map_or(Vec::new(), RefCell::take);
        let counts = lock(&self.counts);
        for (name, counts) in &counts.commands {
            out.push(COMMAND);
            varint::put_bytes(&mut out, name.as_bytes());
            for count in [counts.calls, counts.failed, counts.rejected] {
                varint::put(&mut out, count);
            }
        }
        for (prefix, count) in &counts.errors {
            out.push(ERROR);
            varint::put_bytes(&mut out, prefix.as_bytes());
            varint::put(&mut out, *count);
        }
        out
    }
}

/// A record of [`ScriptEvent::Committed`](command_spec::ScriptEvent::Committed).
#[derive(Debug)]
pub enum Traced<'t> {
    /// A call, for `MONITOR`.
    Call(Db, Vec<&'t [u8]>),
    /// The name of a command or subcommand, and how often it was called.
    Command(&'t str, CallCounts),
    /// The first word of errors that the script caught, and their number.
    Error(&'t str, u64),
}

impl<'t> Traced<'t> {
    /// The records of a trace, as far as it can be read.
    pub fn all(mut bytes: &'t [u8]) -> impl Iterator<Item = Traced<'t>> {
        std::iter::from_fn(move || Traced::take(&mut bytes))
    }

    fn take(bytes: &mut &'t [u8]) -> Option<Traced<'t>> {
        let kind = *bytes.split_off_first()?;
        if kind == CALL {
            let db = Db::new(*bytes.split_off_first()?);
            let count = varint::take(bytes).ok()?;
            let args = (0..count).map(|_| varint::take_bytes(bytes).ok());
            return Some(Traced::Call(db, args.collect::<Option<_>>()?));
        }
        let name = std::str::from_utf8(varint::take_bytes(bytes).ok()?).ok()?;
        let mut number = || varint::take(bytes).ok();
        match kind {
            COMMAND => {
                let counts = CallCounts {
                    calls: number()?,
                    failed: number()?,
                    rejected: number()?,
                };
                Some(Traced::Command(name, counts))
            }
            ERROR => Some(Traced::Error(name, number()?)),
            _ => None,
        }
    }
}
