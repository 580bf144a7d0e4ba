//! Scripts whose keys are in several shards, run as a [`Speculation`].

use std::cell::Cell;

use base::Db;
use keyspace::ShardState;

use super::flags::ScriptFlags;
use super::running::{Access, Caller, Running};
use super::trace::Trace;
use super::{NOT_FOR_READS, Run, cached, check, functions, guarded, run_script, sha1, split_args};
use crate::cross::step::{Speculation, Stop};
use crate::cross::{self, CACHE, PUBLISH};
use crate::{Command, Flags, Reply, Role, WriteContext};

/// Runs the next step of a call of EVAL, FCALL or one of their variants.
pub(crate) fn speculate(
    run: &mut Speculation<'_>,
    command: &'static Command,
    db: Db,
    args: &[&[u8]],
) -> Result<Reply<'static>, Stop> {
    let (base, context) = (
        run.base,
        WriteContext {
            db,
            stamp: run.time,
            seed: run.seed,
        },
    );
    let first = cross::first_shard(&command.spec, args, run.slots);
    let opened = guarded::opened(args, command);
    let (role, args, caller) = match &opened {
        Some(guarded) => (
            guarded.role,
            guarded.call,
            Caller::with(&guarded.permissions),
        ),
        None if guarded::guard_of(command).is_some() => (command.spec.role, args, Caller::UNBOUND),
        None => return Ok(guarded::MALFORMED),
    };
    let is_read = !command.handler.is_write();
    let text = match role {
        Role::EvalSha if run.script.is_empty() => {
            run.found_script = cached(base, args[1]).ok_or(Stop::NoScript)?.to_vec();
            run.found_script.clone()
        }
        Role::EvalSha => run.script.to_vec(),
        _ => args[1].to_vec(),
    };
    let is_function = role == Role::Fcall;
    // Later calls look for the script at the shard of their first key. The first step runs there.
    let is_new = !is_function
        && !is_read
        && first == base.slots.shard()
        && run.is_first()
        && (run.follows_script_command() || base.scripts.get(&sha1(&text)).is_none());
    if is_new && check(sha1(&text), &text, true).is_ok() {
        run.stage_unrecorded(first, &CACHE, db, &[b"cache", &text]);
    }
    let (mut stop, rolled_back) = (None, Cell::new(false));
    let trace = Trace::new(run.shows_calls);
    let (own_flags, mut starts_by_adding) = (Cell::new(ScriptFlags::default()), None);
    let mut remote = |command: &'static Command, db, args: &[&[u8]]| {
        if command.handler.is_write() && command.id != PUBLISH.id {
            // As on one shard, a script without flags may do anything after a first write that adds nothing.
            let (flags, adds) = (own_flags.get(), command.spec.flags.contains(Flags::DENYOOM));
            let starts_by_adding = *starts_by_adding.get_or_insert(adds);
            run.is_exempt = !adds || flags.allow_oom || !flags.has_flags && !starts_by_adding;
        }
        let (before, recorded) = (run.steps, run.recorded_bytes());
        let reply = match command.id == PUBLISH.id {
            true => run.stage(first, command, db, args).map(|()| Reply::ZERO),
            false => run.call(command, db, args),
        };
        // Each call is reported once, by the step that completes it.
        if reply.is_ok() && run.recorded_bytes() > recorded && command.id != PUBLISH.id {
            super::observer::called(args);
        }
        stop = reply.as_ref().err().copied();
        Some((reply.ok()?, run.steps - before))
    };
    let access = Access::Remote(base, &mut remote);
    let running = |flags| {
        own_flags.set(flags);
        let mut running = Running::new(
            access,
            context,
            if is_read {
                ScriptFlags::NO_WRITES
            } else {
                flags
            },
            caller,
        );
        running.rolled_back = Some(&rolled_back);
        running.trace = Some(&trace);
        running
    };
    let reply = match is_function {
        true => functions::speculate(base, args, is_read, context.seed, running),
        false => evaluate(base, &text, args, is_read, context.seed, running),
    };
    if rolled_back.get() {
        run.roll_back();
        // As on one shard, the script stays cached.
        if !is_function && !is_read {
            run.stage_unrecorded(first, &CACHE, db, &[b"cache", &text]);
        }
    }
    if stop.is_none() {
        run.trace = trace.encode();
    }
    stop.map_or(Ok(reply.unwrap_or_else(|refusal| refusal)), Err)
}

fn evaluate<'r>(
    base: &ShardState,
    text: &[u8],
    args: &[&[u8]],
    is_read: bool,
    seed: u64,
    running: impl FnOnce(ScriptFlags) -> Running<'r>,
) -> Result<Reply<'static>, Reply<'static>> {
    let (keys, args) = split_args(args)?;
    let digest = sha1(text);
    let flags = check(digest, text, base.scripts.get(&digest).is_none())?;
    if is_read && flags.has_flags && !flags.no_writes {
        return Err(NOT_FOR_READS);
    }
    Ok(run_script(
        Run {
            digest,
            text,
            keys,
            args,
            seed,
        },
        &mut running(flags),
    ))
}
