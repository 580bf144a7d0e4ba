//! Scripts of callers whom rules hold back.
//!
//! Clients never call the two commands here. Sessions make them of EVAL, FCALL and their kin: what the caller may do, as
//! [`Permission::encode`] writes it, and the call. So every replica checks what the script calls by the same permissions,
//! those that the caller had when it called, and a call of one who may do everything takes no byte more.

use super::running::Caller;
use super::{EVAL, EVAL_RO, functions};
use crate::permission::Permission;
use crate::spec::{KeySpec, Role, Spec};
use crate::{Applied, Command, CommandId, Handler, ReadContext, Reply, WriteContext, by_name};

/// The arguments before the call.
const BEFORE: usize = 2;

/// Runs a script as a write.
static GUARDED: Command = Command {
    id: CommandId(238),
    spec: Spec {
        name: "guarded",
        arity: EVAL.arity - BEFORE as i16,
        keys: &[KeySpec::counted(2 + BEFORE as u16, 1, EVAL.keys[0].flags)],
        role: Role::Guarded,
        ..EVAL
    },
    handler: Handler::Flush(write),
};

/// Runs a script as a read.
static GUARDED_RO: Command = Command {
    id: CommandId(239),
    spec: Spec {
        name: "guarded_ro",
        arity: EVAL_RO.arity - BEFORE as i16,
        keys: &[KeySpec::counted(
            2 + BEFORE as u16,
            1,
            EVAL_RO.keys[0].flags,
        )],
        role: Role::Guarded,
        ..EVAL_RO
    },
    handler: Handler::Read(read),
};

/// The command of that id, if it is one of these.
pub(crate) fn by_id(id: CommandId) -> Option<&'static Command> {
    [&GUARDED, &GUARDED_RO]
        .into_iter()
        .find(|command| command.id == id)
}

/// The command for calls of that one by callers whom rules hold back, if it runs scripts. Its arguments are its name, the
/// permissions, and the call.
pub fn guard_of(command: &Command) -> Option<&'static Command> {
    let guard = if command.handler.is_write() {
        &GUARDED
    } else {
        &GUARDED_RO
    };
    matches!(command.spec.role, Role::Eval | Role::EvalSha | Role::Fcall).then_some(guard)
}

pub(super) const MALFORMED: Reply<'static> =
    Reply::refusal("ERR the permissions of the caller are malformed");

/// A call of a script with what its caller may do.
pub(super) struct Guarded<'c, 'a> {
    pub(super) permissions: Vec<Permission>,
    pub(super) role: Role,
    pub(super) call: &'c [&'a [u8]],
}

pub(super) fn opened<'c, 'a>(args: &'c [&'a [u8]], guard: &Command) -> Option<Guarded<'c, 'a>> {
    by_id(guard.id)?;
    let (mut bytes, call) = (args[1], &args[BEFORE..]);
    let command = by_name(call[0]).filter(|command| {
        guard_of(command).is_some_and(|own| own.id == guard.id) && command.spec.check(call).is_ok()
    })?;
    let mut permissions = Vec::new();
    while !bytes.is_empty() {
        permissions.push(Permission::decode(&mut bytes).ok()?);
    }
    Some(Guarded {
        permissions,
        role: command.spec.role,
        call,
    })
}

fn write(state: &mut keyspace::ShardState, args: &[&[u8]], context: WriteContext) -> Applied {
    let Some(guarded) = opened(args, &GUARDED) else {
        return MALFORMED.into();
    };
    let caller = Caller::with(&guarded.permissions);
    let call = guarded.call;
    match guarded.role {
        Role::Eval => super::eval(state, call, context, caller),
        Role::EvalSha => super::evalsha(state, call, context, caller),
        _ => functions::fcall(state, call, context, caller),
    }
}

fn read<'k>(state: &'k keyspace::ShardState, args: &[&[u8]], context: ReadContext) -> Reply<'k> {
    let Some(guarded) = opened(args, &GUARDED_RO) else {
        return MALFORMED;
    };
    let caller = Caller::with(&guarded.permissions);
    let call = guarded.call;
    let outcome = match guarded.role {
        Role::Eval => super::eval_ro(state, call, context, caller),
        Role::EvalSha => super::evalsha_ro(state, call, context, caller),
        _ => functions::fcall_ro(state, call, context, caller),
    };
    outcome.unwrap_or_else(|refusal| refusal)
}
