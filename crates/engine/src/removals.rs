//! Conditional removals, such as `DELEX key IFEQ value`, that a leader logs as `DEL key` because it has compared the value already.
//!
//! This is equivalent if the entry is applied to the state that the leader has read, and only removals precede the command in it: the
//! key then holds the same string or is absent, whatever the entry expires or evicts.

use keyspace::ShardState;

use crate::cross::GUARD;
use crate::log::{decode, encode};
use crate::table::by_name;

/// Whether the first of these encoded writes, apart from a guard, is a conditional removal.
pub fn begin(mut writes: &[u8]) -> bool {
    let mut args = Vec::new();
    while let Ok((command, _)) = decode(&mut writes, &mut args) {
        if command.id != GUARD.id {
            return (command.spec.removes_if_equal)(&args).is_some();
        }
    }
    false
}

/// The encoded writes without their compared values. `None` unless all are conditional removals whose comparisons pass in `state`.
pub fn shorten(state: &ShardState, mut writes: &[u8]) -> Option<Vec<u8>> {
    // A value on the disk cannot be compared here.
    if state.tier.is_on() {
        return None;
    }
    let (del, mut args, mut shortened) = (by_name(b"del")?, Vec::new(), Vec::new());
    while !writes.is_empty() {
        let (command, db) = decode(&mut writes, &mut args).ok()?;
        if command.id == GUARD.id {
            encode(&mut shortened, command.id, db, &args[1..]);
            continue;
        }
        let expected = args[(command.spec.removes_if_equal)(&args)?];
        if state.entry(db, args[1])?.string()? != expected {
            return None;
        }
        encode(&mut shortened, del.id, db, &args[1..2]);
    }
    Some(shortened)
}
