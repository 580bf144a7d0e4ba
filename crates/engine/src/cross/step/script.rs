//! Runs a script whose keys are in several shards as a [`Speculation`]: in *steps*, each a visit to one shard that changes nothing there.
//! The *record* holds the replies to the script's calls so far, from which later steps repeat them.

use std::cell::Cell;

use base::{Db, ShardId, Timestamp};
use command_spec::{Command, Flags, Reply, Role, WriteContext};
use keyspace::SpeculatedScript;
use script::{Host, Interpreter, sha1};

use super::{Speculation, Stop};
use crate::cross;
use crate::permission::Permission;
use crate::scripts::flags::ScriptFlags;
use crate::scripts::running::{Access, Caller, Running};
use crate::scripts::speculation::{CACHE, PUBLISH, Resumable, ScriptMode, Speculated};
use crate::scripts::trace::Trace;
use crate::scripts::{cached, check, evaluate, functions, guarded};

/// The state of a script call between two steps.
pub(super) struct Stopped {
    /// The shard of the script's first key.
    first: ShardId,
    db: Db,
    is_read: bool,
    is_function: bool,
    /// The script's text, unless it is a function or read-only.
    cacheable: Option<Vec<u8>>,
    permissions: Option<Vec<Permission>>,
    flags: ScriptFlags,
    /// Whether the script's first write may add data; `None` before that write.
    starts_by_adding: Option<bool>,
    /// The offset of the script's last call in the record.
    record_offset: usize,
    trace: Trace,
    suspended: Option<Box<Resumable>>,
}

impl Stopped {
    /// The offset in the record from which [`resume`] repeats calls; `None` if the script must start again.
    pub(super) fn resumes_at(&self) -> Option<usize> {
        self.suspended.as_ref().map(|_| self.record_offset)
    }

    /// The summary that SCRIPT KILL and FUNCTION KILL use.
    pub(super) fn shown(&self, since: Timestamp) -> SpeculatedScript {
        SpeculatedScript {
            since,
            is_function: self.is_function,
            has_written: self.starts_by_adding.is_some(),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        let interpreter = self.suspended.as_ref().map(|it| &it.interpreter);
        // The interpreter's size is doubled, because its tables and stacks have spare capacity.
        interpreter.map_or(0, |it| 2 * it.size_bytes())
            + self.cacheable.as_ref().map_or(0, Vec::len)
            + self.trace.size_bytes()
    }
}

/// Runs the next step of a call of EVAL, FCALL or one of their variants.
pub(super) fn speculate(
    run: &mut Speculation<'_>,
    command: &'static Command,
    db: Db,
    args: &[&[u8]],
) -> Result<Reply<'static>, Stop> {
    let (base, seed) = (run.base, run.command_seed);
    let first = cross::first_shard(&command.spec, args, run.slots);
    let (called, args, permissions) = match guarded::opened(args, command) {
        Some(guarded) => (guarded.called, guarded.call, guarded.permissions),
        None if guarded::guard_of(command).is_some() => (command, args, None),
        None => return Ok(guarded::MALFORMED),
    };
    let (role, is_read) = (called.spec.role, !called.handler.is_write());
    let text = match role {
        Role::EvalSha if run.script.is_empty() => {
            run.found_script = cached(base, args[1]).ok_or(Stop::NoScript)?.to_vec();
            run.found_script.clone()
        }
        Role::EvalSha => run.script.to_vec(),
        _ => args[1].to_vec(),
    };
    let is_function = role == Role::Fcall;
    // Cache a new script on this shard if later calls will look for it here, on the shard of its first key. The script's first step
    // normally runs on that shard. It may not if this step runs several commands of a pipeline by guessing other shards' replies (see
    // `ahead`), and the script is then cached regardless.
    let is_new = !is_function
        && !is_read
        && (first == base.slots.shard() || run.runs_ahead())
        && !run.is_replaying()
        && (run.follows_script_command() || base.scripts.get(&sha1(&text)).is_none());
    if is_new && check(sha1(&text), &text, true).is_ok() {
        run.stage_unrecorded(base.slots.shard(), &CACHE, db, &[b"cache", &text]);
    }
    let script = Box::new(Stopped {
        first,
        db,
        is_read,
        is_function,
        cacheable: (!is_function && !is_read).then(|| text.clone()),
        permissions,
        flags: ScriptFlags::default(),
        starts_by_adding: None,
        record_offset: 0,
        trace: Trace::new(run.shows_calls),
        suspended: None,
    });
    drive(run, script, |host| {
        let running = |flags| host.running(flags);
        let reply = match is_function {
            true => functions::evaluate(base, args, is_read, seed, running),
            false => evaluate(base, (sha1(&text), &text), args, is_read, seed, running),
        };
        reply.unwrap_or_else(|refusal| refusal)
    })
}

/// Runs the next step of a script from where it [has stopped](Stopped::resumes_at).
pub(super) fn resume(
    run: &mut Speculation<'_>,
    mut script: Box<Stopped>,
) -> Result<Reply<'static>, Stop> {
    let (suspended, flags) = (script.suspended.take(), script.flags);
    let suspended = suspended.expect("the caller has looked");
    drive(run, script, |host| {
        let resume =
            |interpreter: &mut Interpreter, _, host: &mut dyn Host| interpreter.resume(host);
        suspended.run(&mut host.running(flags), resume)
    })
}

/// The parts of a [`Running`] host, before the script's flags are known.
struct Unflagged<'k> {
    access: Access<'k>,
    context: WriteContext<'k>,
    caller: Caller<'k>,
    is_read: bool,
    flags: &'k Cell<ScriptFlags>,
    speculated: &'k Speculated,
}

impl<'k> Unflagged<'k> {
    fn running(self, flags: ScriptFlags) -> Running<'k> {
        self.flags.set(flags);
        let flags = match self.is_read {
            true => ScriptFlags::NO_WRITES,
            false => flags,
        };
        let mut running = Running::new(self.access, self.context, flags, self.caller);
        running.speculated = Some(self.speculated);
        running
    }
}

/// Calls `interpret` to run the script on a host whose calls go through the speculation.
fn drive(
    run: &mut Speculation<'_>,
    mut script: Box<Stopped>,
    interpret: impl FnOnce(Unflagged<'_>) -> Reply<'static>,
) -> Result<Reply<'static>, Stop> {
    let (base, first) = (run.base, script.first);
    let context = WriteContext::new(script.db, run.time, run.seed, run.meter).with(run.scripting);
    let speculated = Speculated {
        script_mode: run.script_mode,
        format: Some(run.staged.overlay.format),
        trace: std::mem::take(&mut script.trace),
        ..Speculated::default()
    };
    let (mut stop, flags) = (None, Cell::new(script.flags));
    let mut remote = |command: &'static Command, db, args: &[&[u8]]| {
        if command.handler.is_write() && command.id != PUBLISH.id {
            // As on one shard, a full shard refuses no further writes of a script that has no flags, if its first write could not add data.
            let (flags, adds) = (flags.get(), command.spec.flags.contains(Flags::DENYOOM));
            let starts_by_adding = *script.starts_by_adding.get_or_insert(adds);
            run.is_exempt = !adds || flags.allow_oom || !flags.has_flags && !starts_by_adding;
        }
        script.record_offset = run.record_offset();
        let (before, calls) = (run.steps, run.calls());
        let reply = match command.id == PUBLISH.id {
            true => run
                .stage(run.shard_of_messages(first), command, db, args)
                .map(|()| Reply::ZERO),
            false => run.call(command, db, args),
        };
        // Each call is reported to the script's observer once, by the step that completes it.
        if reply.is_ok() && run.calls() > calls && command.id != PUBLISH.id {
            crate::scripts::observer::called(context.scripting, args);
        }
        stop = reply.as_ref().err().copied();
        Some((reply.ok()?, run.steps - before))
    };
    let reply = interpret(Unflagged {
        access: Access::Remote(base, &mut remote),
        context,
        caller: (script.permissions.as_deref()).map_or(Caller::UNBOUND, Caller::with),
        is_read: script.is_read,
        flags: &flags,
        speculated: &speculated,
    });
    if let ScriptMode::Sliced(left) = &mut run.script_mode {
        *left = left.saturating_sub(speculated.steps.get());
    }
    if speculated.is_rolled_back.get() {
        run.roll_back();
        // As on one shard, the script stays cached.
        if let Some(text) = &script.cacheable {
            run.stage_unrecorded(first, &CACHE, script.db, &[b"cache", text]);
        }
    }
    if !speculated.is_halted.get() {
        // A `SELECT` has failed here, and the script has ended with recorded calls left over. So that `SELECT` succeeded in an earlier
        // step, on a shard that already has more databases.
        if speculated.has_missed_db.get() && !speculated.is_rolled_back.get() && run.is_replaying()
        {
            return Err(Stop::Diverged);
        }
        run.trace = speculated.trace.encode();
        return Ok(reply);
    }
    (script.flags, script.trace) = (flags.get(), speculated.trace);
    script.suspended = speculated.suspended.into_inner();
    run.stopped = Some(script);
    Err(stop.unwrap_or(Stop::Next(base.slots.shard())))
}
