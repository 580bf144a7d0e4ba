//! *Pinned* reads: those whose outcome all replicas must know. They are the reads of a transaction, and the reads before a write of their
//! request. See ADR 66.
//!
//! A write may remove what such a read was to return, so it must not run if the read fails. All replicas therefore run the read, but only
//! the one that answers the client copies its reply. The rules here are part of the format.

use base::{Db, Feature, Format};
use command_spec::apply::{keep_value, relieve};
use command_spec::estimate::transient;
use command_spec::meter::TOO_MUCH_WORK;
use command_spec::reply::{ELEMENT_BYTES, NO_MEMORY, damaged};
use command_spec::spec::runs_script;
use command_spec::{Command, Flags, Handler, ReadContext, Reply, Returns, Role};
use keyspace::{Keyspace, Lookups, ShardState};

use crate::blocking::Wait;
use crate::cold::first_key;
use crate::table::by_id;

/// A reply that is known to be at most this large is counted by its bound, without being computed.
const SHORT_BYTES: usize = 64 << 10;

/// Whether a call is a read that gives the same reply on all replicas. That excludes commands that report on the server. It also excludes
/// read-only scripts, which are instead wrapped in the command `LOGGED_RO` and logged as writes.
#[inline]
pub fn can_pin(command: &Command, args: &[&[u8]], format: Format) -> bool {
    let spec = &command.spec;
    let has_keys = || !spec.called(args).unwrap_or(spec).keys.is_empty();
    !command.handler.is_write()
        && (!spec.keys.is_empty() && !runs_script(spec)
            || format.has(Feature::StoppedPipelines)
                && (matches!(spec.role, Role::ListKeys | Role::ScanKeys)
                    || spec.group == "stream" && has_keys()))
}

/// Whether a call goes into the log if a write of its request follows it.
#[inline]
pub fn is_logged(command: &Command, args: &[&[u8]]) -> bool {
    can_pin(command, args, Feature::LoggedReads.first_format())
        && by_id(command.id).is_some()
        && Wait::of(command, args).is_none()
}

/// A bound on the memory of the reply to a read, if the sizes of its keys give a useful one. It reads no value.
#[inline]
pub fn known_bytes(
    keyspace: &Keyspace,
    command: &Command,
    db: Db,
    args: &[&[u8]],
) -> Option<usize> {
    let spec = &command.spec;
    let entries = (spec.key_positions(args)).filter_map(|key| keyspace.entry(db, args[key]));
    if spec.returns == Returns::Strings {
        let bytes: usize = entries.filter_map(|it| it.string_len()).sum();
        return Some(bytes + args.len() * ELEMENT_BYTES);
    }
    if !spec.flags.contains(Flags::FAST) || spec.flags.contains(Flags::MODULE) {
        return None;
    }
    // A `fast` command returns at most one element for each argument.
    let bytes = ELEMENT_BYTES + entries.map(|it| it.data_bytes()).sum::<usize>();
    Some(bytes.saturating_mul(args.len() - 1)).filter(|bytes| *bytes <= SHORT_BYTES)
}

/// The most memory that a reply may take.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The limit for a reply that is a single string.
    pub string_bytes: usize,
    /// The limit for any other reply.
    pub bytes: usize,
}

/// Runs a read that [can be pinned](can_pin), and returns its reply and the reply's memory. Without `needs_reply`, the reply is null.
///
/// # Errors
/// The error for a read that exceeds a limit, which is the same on all replicas.
pub fn run(
    state: &mut ShardState,
    call: (&Command, &[&[u8]]),
    context: ReadContext,
    limits: Limits,
    needs_reply: bool,
) -> Result<(Reply<'static>, usize), Reply<'static>> {
    let before = Lookups::of_thread();
    let ran = look(state, call, context, limits, |reply| match needs_reply {
        true => reply.into_owned(),
        false => Reply::Null,
    });
    if needs_reply && ran.is_ok() {
        state.metrics.note_reads_in_entry(before);
    }
    ran
}

/// The size of a reply.
pub(crate) struct Size {
    pub(crate) wire_bytes: usize,
    pub(crate) memory_bytes: usize,
}

/// As [`run`], for the size of the reply alone.
pub(crate) fn measure(
    state: &mut ShardState,
    call: (&Command, &[&[u8]]),
    context: ReadContext,
    limits: Limits,
) -> Result<Size, Reply<'static>> {
    let mut wire_bytes = 0;
    let (_, memory_bytes) = look(state, call, context, limits, |reply| {
        wire_bytes = reply.logged_bytes();
        Reply::Null
    })?;
    Ok(Size {
        wire_bytes,
        memory_bytes,
    })
}

#[inline]
fn look(
    state: &mut ShardState,
    (command, args): (&Command, &[&[u8]]),
    context: ReadContext,
    limits: Limits,
    keep: impl FnOnce(Reply<'_>) -> Reply<'static>,
) -> Result<(Reply<'static>, usize), Reply<'static>> {
    let Handler::Read(read) = command.handler else {
        unreachable!("only reads are pinned");
    };
    keep_value(state, command, context.db, args);
    // Damage is a value that could not be read from disk. Clear any that was recorded while another command's cost was being estimated, so
    // that it does not fail this read.
    let may_block = state.tier.may_block;
    may_block.then(|| state.tier.note_damage());
    let mut ran = transient::within(state, limits.bytes, |state| {
        if transient::loads_too_much(state, command, context.db, args) {
            return Err(NO_MEMORY);
        }
        let reply = read(state, args, context);
        let bytes = check(state, &reply, limits)?;
        Ok((keep(reply), bytes))
    });
    if may_block && let Some(damage) = state.tier.note_damage() {
        ran = Ok((damaged(&damage, first_key(command, args)), 0));
    }
    relieve(state);
    ran
}

#[inline]
fn check(keyspace: &Keyspace, reply: &Reply<'_>, limits: Limits) -> Result<usize, Reply<'static>> {
    if reply.is_error() && *reply == TOO_MUCH_WORK && keyspace.format().has(Feature::WorkLimit) {
        return Err(TOO_MUCH_WORK);
    }
    let (bytes, limit) = match reply {
        Reply::Bulk(_) => (reply.memory_bytes(), limits.string_bytes),
        _ => (reply.memory_bytes(), limits.bytes),
    };
    let is_too_large = bytes > limit
        || transient::is_too_large(reply)
        || bytes > Reply::OWNED_BYTES_MAX && reply.size_bytes() > Reply::OWNED_BYTES_MAX;
    if is_too_large {
        Err(NO_MEMORY)
    } else {
        Ok(bytes)
    }
}
