//! The contract of the meter: no command allocates much more than it is charged for.
//!
//! Each command of the table runs on values of several shapes: hot, cold and indexed. Its charge is what it has held on its meter, the
//! growth of the data and the indexes, its arguments, the cold values of its keys, and one string: the longest that it finds or returns.
//! The allocator counts for the whole process, so this binary has one test.

#![allow(clippy::unwrap_used, reason = "a failure of a test is a panic")]

mod calls;
mod values;

use std::collections::BTreeSet;

use base::{Db, Timestamp};
use engine::{COMMANDS, Handler, Meter, Reply, WriteContext, apply, by_name};
use keyspace::{ShardState, indexes};
use peak_alloc::PeakAlloc;

use crate::values::{Call, Mode, SHAPES, Values, lines, modes};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// A command may allocate this many times its charge: a vector that doubles has its old and its new buffer.
const FACTOR: usize = 3;
/// A fixed allowance on top of that, regardless of the input.
const FIXED_BYTES: usize = 96 << 10;
/// A reply and a table entry for each argument.
const ARGUMENT_BYTES: usize = 64;

/// A call's peak allocation and its charge.
#[derive(Clone, Copy, Debug)]
struct Measured {
    peak_bytes: usize,
    held_bytes: usize,
    /// The charges that are not on the meter.
    other_bytes: usize,
}

impl Measured {
    fn is_covered(&self) -> bool {
        self.peak_bytes <= FACTOR * (self.held_bytes + self.other_bytes) + FIXED_BYTES
    }
}

fn longest_string(reply: &Reply<'_>) -> usize {
    match reply {
        Reply::Bulk(string) => string.len(),
        Reply::Array(all) => all.iter().map(longest_string).max().unwrap_or(0),
        _ => 0,
    }
}

/// The reply to a read is measured before it is copied, because the copy is charged by its own size.
fn measure(values: &Values, call: &Call, mode: Mode) -> Result<Measured, String> {
    let state = &mut values.shard_for(call, mode);
    let (args, meter) = (
        Vec::from_iter(call.iter().map(Vec::as_slice)),
        Meter::default(),
    );
    let (command, db) = (by_name(args[0]).unwrap(), Db::default());
    command.spec.check(&args).map_err(|it| format!("{it:?}"))?;
    let context = WriteContext::new(db, Timestamp::ZERO, 1, &meter);
    let keys = BTreeSet::from_iter(command.spec.key_positions(&args).map(|at| args[at]));
    let entries = keys.iter().filter_map(|key| state.entry(db, key));
    let stored_bytes: usize = entries.clone().map(|it| it.data_bytes()).sum();
    let longest = entries
        .map(|it| it.string_len().unwrap_or(values.len))
        .max();
    let size = |state: &ShardState| state.data_bytes() + state.indexes.memory_bytes();
    let string_bytes = |reply: Reply<'_>| match reply {
        Reply::Error(text) => Err(text.into_owned()),
        reply => Ok(longest_string(&reply)),
    };
    let (size_before, before) = (size(state), ALLOCATOR.current_usage());
    ALLOCATOR.reset_peak_usage();
    let reply_bytes = match command.handler {
        Handler::Read(read) => string_bytes(read(state, &args, context.for_read()))?,
        _ => string_bytes(apply(state, command, &args, context).reply)?,
    };
    indexes::follow(state, u64::MAX);
    let peak_bytes = ALLOCATOR.peak_usage() - before;
    Ok(Measured {
        peak_bytes,
        held_bytes: meter.held_bytes(),
        other_bytes: size(state).saturating_sub(size_before)
            + args
                .iter()
                .map(|it| it.len() + ARGUMENT_BYTES)
                .sum::<usize>()
            + reply_bytes.max(longest.unwrap_or(0))
            + stored_bytes * usize::from(mode != Mode::Hot),
    })
}

#[test]
fn no_command_allocates_much_more_than_its_charge() {
    let lines = Vec::from_iter(lines());
    let called = BTreeSet::from_iter(lines.iter().filter_map(|it| it.split(' ').next()));
    let names = COMMANDS.iter().map(|it| it.spec.name);
    let mut faults = Vec::from_iter(
        names
            .filter(|it| !called.contains(it))
            .map(|it| format!("{it} has no call")),
    );
    let mut need_their_charge = BTreeSet::new();
    for shape in SHAPES {
        let values = Values::new(shape);
        for line in &lines {
            let call = values.call(line);
            for &mode in modes(line, &call) {
                match measure(&values, &call, mode) {
                    Ok(it) if it.is_covered() => {
                        if !(Measured {
                            held_bytes: 0,
                            ..it
                        })
                        .is_covered()
                        {
                            need_their_charge.extend(line.split(' ').next());
                        }
                    }
                    fault => faults.push(format!("{line} on {shape:?} {mode:?}: {fault:?}")),
                }
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    // The check would notice if one of these lost its charge.
    for name in [
        "lrange",
        "lpop",
        "smembers",
        "hgetall",
        "zrange",
        "zunionstore",
        "xrange",
        "sort",
        "keys",
        "json.resp",
        "eval",
    ] {
        assert!(need_their_charge.contains(name), "{name}");
    }
}
