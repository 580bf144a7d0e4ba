//! Commands over several lists: LMOVE, RPOPLPUSH, LMPOP.

use command_spec::argument::{Outcome, SYNTAX, is, owned};
use command_spec::{
    Command, Cost, Flags, KeyFlags, KeySpec, Loads, NoOp, Reply, Returns, Role, Spec, WriteContext,
    writes,
};
use keyspace::{Absent, Class, End, Keyspace};

use super::{LIST, cold, pop_event, pop_one, pop_several, push_event};
use crate::blocking::MultiPop;

/// The base record of commands that move an element between lists.
const MOVING: Spec = Spec {
    flags: Flags::WRITE.with(Flags::DENYOOM),
    keys: &[
        KeySpec::one(1, KeyFlags::TAKE),
        KeySpec::one(2, KeyFlags::RW.with(KeyFlags::INSERT)),
    ],
    complexity: "O(1)",
    cost: Cost::Arguments,
    role: Role::MoveElement,
    no_op: |args| {
        let is_valid = args[3..].iter().all(|arg| end(arg).is_ok());
        is_valid.then_some(NoOp::IfAbsent(|| Reply::Null))
    },
    loads: Loads::Parts(cold::lmove),
    ..LIST
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "lmove",
        arity: 5,
        since: "6.2.0",
        summary: "Moves an element from one list to another.",
        syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT>",
        ..MOVING
    }
    .command(104, writes!(lmove)),
    Spec {
        name: "rpoplpush",
        arity: 3,
        since: "1.2.0",
        summary: "Moves the tail of one list to the head of another.",
        syntax: "source destination",
        deprecated: Some(("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments")),
        ..MOVING
    }
    .command(105, writes!(lmove)),
    Spec {
        name: "lmpop",
        arity: -4,
        since: "7.0.0",
        flags: Flags::WRITE,
        keys: &[KeySpec::counted(1, 1, KeyFlags::TAKE)],
        summary: "Pops elements from the first non-empty list.",
        complexity: "O(N+M), N being the number of keys and M the number of elements popped",
        syntax: "numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
        cost: Cost::Counted,
        returns: Returns::Counted,
        role: Role::PopFirst,
        loads: Loads::Parts(|args, state, db| cold::multi_pop(&args[1..], state, db)),
        ..LIST
    }
    .command(106, writes!(lmpop)),
];

pub(super) fn end(arg: &[u8]) -> Result<End, Reply<'static>> {
    if is(arg, "LEFT") {
        Ok(End::Head)
    } else if is(arg, "RIGHT") {
        Ok(End::Tail)
    } else {
        Err(SYNTAX)
    }
}

/// The end of the source that a call pops from, and the end of the destination that it pushes to.
pub(super) fn ends(args: &[&[u8]]) -> Result<(End, End), Reply<'static>> {
    match args[3..] {
        [from, to, ..] => Ok((end(from)?, end(to)?)),
        _ => Ok((End::Tail, End::Head)),
    }
}

/// LMOVE, and RPOPLPUSH, which names no ends.
pub(super) fn lmove(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let (source, destination) = (args[1], args[2]);
    let (from, to) = ends(args)?;
    let WriteContext { db, stamp, .. } = context;
    if keyspace.list(db, source, stamp)?.is_none() {
        return Ok(Reply::Null);
    }
    // Check the destination's type before popping.
    keyspace.list(db, destination, stamp)?;
    let moved = if source == destination {
        let moved = keyspace.change_list(db, source, Absent::Skip, |list| {
            let element = list.pop(from)?;
            list.push(to, &[&element]);
            Some(element)
        })?;
        moved.flatten()
    } else {
        let element = pop_one(keyspace, source, context, from)?;
        if let Some(element) = &element {
            keyspace.change_list(db, destination, Absent::Create, |list| {
                list.push(to, &[element]);
            })?;
        }
        element
    };
    if moved.is_some() {
        keyspace.notify(Class::List, push_event(to), db, destination);
        keyspace.notify_change(Class::List, pop_event(from), db, source);
    }
    Ok(moved.map_or(Reply::Null, owned))
}

impl MultiPop<'_, End> {
    /// Pops from the first key that exists.
    pub(super) fn run(self, keyspace: &mut Keyspace, context: WriteContext) -> Outcome<'static> {
        for key in self.keys {
            if let Some(popped) = pop_several(keyspace, key, context, self.end, self.count)? {
                return Ok(Reply::Array(vec![owned(*key), Reply::Array(popped)]));
            }
        }
        Ok(Reply::NullArray)
    }
}

fn lmpop(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    MultiPop::parse(&args[1..], end)?.run(keyspace, context)
}
