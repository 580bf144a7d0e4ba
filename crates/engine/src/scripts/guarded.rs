//! Script calls of users with ACL restrictions.
//!
//! Clients never call the commands here. A session wraps EVAL, FCALL or a variant in one of them, together with the caller's permissions as
//! [`Permission::encode`] writes them. Every replica then checks the script's calls against the permissions that the caller had at the time
//! of the call. Calls of unrestricted users are not wrapped, so they take no extra log space.

use command_spec::estimate::cost;
use command_spec::{
    Applied, Command, CommandId, Cost, Handler, KeySpec, ReadContext, Reply, Role, Spec,
    WriteContext, flushes,
};

use super::running::Caller;
use super::{EVAL, EVAL_RO, INDEX, functions};
use crate::permission::Permission;

/// The number of arguments before the wrapped call.
pub(super) const BEFORE: usize = 2;

/// Runs a script as a write.
static GUARDED: Command = Spec {
    name: "guarded",
    arity: EVAL.arity - BEFORE as i16,
    keys: &[const { KeySpec::counted(2 + BEFORE as u16, 1, EVAL.keys[0].flags) }],
    role: Role::Guarded,
    ..EVAL
}
.command(238, flushes!(write, &GUARDED));

/// Runs a script as a read.
static GUARDED_RO: Command = Spec {
    name: "guarded_ro",
    arity: EVAL_RO.arity - BEFORE as i16,
    keys: &[const { KeySpec::counted(2 + BEFORE as u16, 1, EVAL_RO.keys[0].flags) }],
    role: Role::Guarded,
    ..EVAL_RO
}
.command(239, Handler::Read(read));

/// Runs a call of `EVAL_RO` or another read-only variant as a write. It then has the [step limit](command_spec::Scripting::slice_steps) of
/// a logged script, and so can run between the writes of a pipeline. Empty permissions allow everything.
pub(crate) static LOGGED_RO: Command = Spec {
    name: "logged_ro",
    cost: Cost::Of(|args, _, _| args[BEFORE + 1].len() * cost::COMPILED),
    ..GUARDED.spec
}
.command(800, flushes!(write, &LOGGED_RO));

/// A call of a read-only script, guarded or not, as a write with the same reply. Needs format 4.
pub fn logged<'a>(command: &Command, args: &[&'a [u8]]) -> (&'static Command, Vec<&'a [u8]>) {
    let name = LOGGED_RO.spec.name.as_bytes();
    let args = match command.id == GUARDED_RO.id {
        true => [&[name], &args[1..]].concat(),
        false => [&[name, b""], args].concat(),
    };
    (&LOGGED_RO, args)
}

/// The inverse of [`logged`]. It is used to rerun the call outside the log, after the logged form has exceeded its step limit and returned
/// `Halt::Slow`.
pub fn unlogged<'a>(
    command: &Command,
    args: &[&'a [u8]],
) -> Option<(&'static Command, Vec<&'a [u8]>)> {
    (command.id == LOGGED_RO.id).then_some(())?;
    Some(match args[1] {
        [] => (INDEX.by_name(args[BEFORE])?, args[BEFORE..].to_vec()),
        _ => (
            &GUARDED_RO,
            [&[GUARDED_RO.spec.name.as_bytes()], &args[1..]].concat(),
        ),
    })
}

/// Looks up one of this module's commands by id.
pub(crate) fn by_id(id: CommandId) -> Option<&'static Command> {
    [&GUARDED, &GUARDED_RO, &LOGGED_RO]
        .into_iter()
        .find(|command| command.id == id)
}

/// The wrapper for calls of `command` by restricted users, if it runs scripts. The wrapper's arguments are its name, the permissions and
/// the call.
pub fn guard_of(command: &Command) -> Option<&'static Command> {
    let guard = if command.handler.is_write() {
        &GUARDED
    } else {
        &GUARDED_RO
    };
    matches!(command.spec.role, Role::Eval | Role::EvalSha | Role::Fcall).then_some(guard)
}

pub(crate) const MALFORMED: Reply<'static> =
    Reply::refusal("ERR the permissions of the caller are malformed");

/// A script call with its caller's permissions.
pub(crate) struct Guarded<'c, 'a> {
    /// `None` allows everything.
    pub(crate) permissions: Option<Vec<Permission>>,
    pub(crate) called: &'static Command,
    pub(crate) call: &'c [&'a [u8]],
}

impl Guarded<'_, '_> {
    fn caller(&self) -> Caller<'_> {
        self.permissions
            .as_deref()
            .map_or(Caller::UNBOUND, Caller::with)
    }
}

pub(crate) fn opened<'c, 'a>(args: &'c [&'a [u8]], guard: &Command) -> Option<Guarded<'c, 'a>> {
    by_id(guard.id)?;
    let (mut bytes, call) = (args[1], &args[BEFORE..]);
    let is_logged_read = guard.id == LOGGED_RO.id;
    let expected = if is_logged_read {
        GUARDED_RO.id
    } else {
        guard.id
    };
    let called = INDEX.by_name(call[0]).filter(|command| {
        guard_of(command).is_some_and(|own| own.id == expected) && command.spec.check(call).is_ok()
    })?;
    let mut permissions = Vec::new();
    while !bytes.is_empty() {
        permissions.push(Permission::decode(&mut bytes).ok()?);
    }
    Some(Guarded {
        permissions: Some(permissions).filter(|it| !(is_logged_read && it.is_empty())),
        called,
        call,
    })
}

fn write(
    state: &mut keyspace::ShardState,
    args: &[&[u8]],
    context: WriteContext,
    guard: &Command,
) -> Applied {
    let Some(guarded) = opened(args, guard) else {
        return MALFORMED.into();
    };
    let (mut caller, call) = (guarded.caller(), guarded.call);
    caller.only_reads = !guarded.called.handler.is_write();
    match guarded.called.spec.role {
        Role::Eval => super::eval(state, call, context, caller),
        Role::EvalSha => super::evalsha(state, call, context, caller),
        _ => functions::fcall(state, call, context, caller),
    }
}

fn read<'k>(state: &'k keyspace::ShardState, args: &[&[u8]], context: ReadContext) -> Reply<'k> {
    let Some(guarded) = opened(args, &GUARDED_RO) else {
        return MALFORMED;
    };
    let (caller, call) = (guarded.caller(), guarded.call);
    let outcome = match guarded.called.spec.role {
        Role::Eval => super::eval_ro(state, call, context, caller),
        Role::EvalSha => super::evalsha_ro(state, call, context, caller),
        _ => functions::fcall_ro(state, call, context, caller),
    };
    outcome.unwrap_or_else(|refusal| refusal)
}
