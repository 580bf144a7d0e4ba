//! Tries the commands of a transaction before their shard votes, and takes their changes back (format 5). See ADR 66.
//!
//! A shard may not refuse a command at the commit, because the other shards run their commands regardless. So the limits of a request are
//! enforced in this *trial* instead. The transaction's keys stay locked, so the commit repeats exactly what the trial did. All replicas run
//! the trial, and agree on its outcome.

use base::Timestamp;
use command_spec::apply::{apply_if_full, run_handler};
use command_spec::estimate::{growth, transient};
use command_spec::reply::NO_MEMORY;
use command_spec::spec::spans_keyspace;
use command_spec::{Command, Growth, Meter, Reply, Traits, WriteContext};
use keyspace::{NoTouch, ShardState};

use super::{Work, atomic_import, decode, handover, work};
use crate::exceeded::is_exceeded;
use crate::internal::import::{IMPORT, IMPORTED};
use crate::internal::libraries::ADVANCE;
use crate::pinned;
use crate::scripts::speculation::{CACHE, PUBLISH};

/// A shard votes without a trial if the commands may add at most this much memory [beyond their predicted
/// growth](command_spec::spec::Unpredicted).
pub(super) const UNPREDICTED_BYTES: usize = 8 << 20;

pub(super) const TOO_LARGE: Reply<'static> = Reply::refusal(
    "ERR the replies of the transaction exceed 192 MiB on one shard; nothing was written; split it up",
);

/// Whether the encoded commands `ops` can be tried, because they are a client's. Imports and slot moves have their own checks.
pub(super) fn can_try(ops: &[u8]) -> bool {
    let others = [&IMPORT, &IMPORTED, &atomic_import::APPLY, &handover::DROP].map(|it| it.id);
    let mut can = true;
    work::for_each(ops, |command, _, _| can &= !others.contains(&command.id));
    can
}

/// Whether the encoded commands `ops` need a trial, because they may exceed a limit although their predicted growth and replies fit.
pub(super) fn is_needed(state: &ShardState, ops: &[u8]) -> bool {
    let (mut bytes, mut steps, mut has_filled) = (0_usize, 0_u64, false);
    work::for_each(ops, |command, db, args| {
        let spec = &command.spec;
        let added_bytes = || if has_filled { usize::MAX } else { ops.len() };
        if growth::may_outgrow_index(state, (command, db, args), added_bytes) {
            bytes = usize::MAX;
        }
        if bytes <= UNPREDICTED_BYTES {
            bytes = bytes.saturating_add(match has_filled && spec.has(Traits::UNRESERVED) {
                true => usize::MAX,
                false => (spec.unpredicted)(args, state, db, ops.len()),
            });
            steps = steps.saturating_add((spec.most_steps)(args, state, db, ops.len()));
        }
        // After such a write, a later command may find a different value under its key, so estimates from the current state no longer hold.
        has_filled |= command.handler.is_write()
            && (matches!(spec.growth, Growth::Copy | Growth::Rename | Growth::Unknown)
                || spec.has(Traits::OTHER_DB)
                || spans_keyspace(spec));
    });
    bytes > UNPREDICTED_BYTES || steps > state.limits().request_max_steps
}

/// Runs the commands and rolls them back. Returns the most that the data has grown at any point. No command begins once the replies before
/// it exceed `limit`.
///
/// # Errors
/// The refusal of the command that exceeds a limit.
pub(super) fn run(
    state: &mut ShardState,
    work: &Work,
    (time, seed): (Timestamp, u64),
    limit: usize,
) -> Result<usize, Reply<'static>> {
    // Removing a key changes the version of absent keys, which a rollback alone does not restore. Save those versions, so that the trial
    // does not look like a change when the transaction's reads and watched keys are checked again.
    let has_versions = !work.watched.is_empty() || !work.reads.is_empty();
    let (removals, _no_touch) = (has_versions.then(|| state.removals()), NoTouch::begin());
    state.pin_undo();
    let outcome = state.at_time(time, |state| run_all(state, &work.ops, (time, seed), limit));
    drop(state.roll_back_pinned());
    if let Some(removals) = removals {
        state.restore_removals(removals);
    }
    outcome
}

fn run_all(
    state: &mut ShardState,
    mut ops: &[u8],
    (time, seed): (Timestamp, u64),
    limit: usize,
) -> Result<usize, Reply<'static>> {
    let (before, meter, mut args) = (state.data_bytes(), Meter::default(), Vec::new());
    let (mut replies, mut growth_bytes) = (Replies::default(), 0);
    for position in 0.. {
        let Some((command, db)) = decode(&mut ops, &mut args) else {
            break;
        };
        if replies.wire_bytes > limit {
            return Err(TOO_LARGE);
        }
        if transient::is_exhausted(state, replies.memory_bytes) || state.is_undo_full() {
            return Err(NO_MEMORY);
        }
        let context = work::context(db, time, seed, position, &meter);
        if pinned::can_pin(command, &args, state.format()) {
            replies.read(state, (command, &args), context)?;
        } else if changes_keys(command) {
            replies.write(state, (command, &args), context)?;
            growth_bytes = growth_bytes.max(state.data_bytes().saturating_sub(before));
        }
    }
    Ok(growth_bytes)
}

/// Whether the command is a write to keys. Only those are tried, because the undo log does not cover the script cache, the function
/// libraries or Pub/Sub messages.
fn changes_keys(command: &Command) -> bool {
    command.handler.is_write()
        && command.spec.group != "scripting"
        && ![CACHE.id, PUBLISH.id, ADVANCE.id, crate::messages::QUEUED.id].contains(&command.id)
}

/// The sizes of the replies so far.
#[derive(Default)]
struct Replies {
    wire_bytes: usize,
    memory_bytes: usize,
    /// Whether a string reply has exceeded the limit. As on one shard, one such string is allowed and not counted.
    has_long_string: bool,
}

impl Replies {
    fn read(
        &mut self,
        state: &mut ShardState,
        call: (&Command, &[&[u8]]),
        context: WriteContext,
    ) -> Result<(), Reply<'static>> {
        let bytes = transient::transaction_limit(state).saturating_sub(self.memory_bytes);
        let limits = pinned::Limits {
            bytes,
            string_bytes: if self.has_long_string {
                bytes
            } else {
                usize::MAX
            },
        };
        let size = pinned::measure(state, call, context.for_read(), limits)?;
        self.wire_bytes += size.wire_bytes;
        match size.memory_bytes > bytes {
            true => self.has_long_string = true,
            false => self.memory_bytes += size.memory_bytes,
        }
        Ok(())
    }

    fn write(
        &mut self,
        state: &mut ShardState,
        (command, args): (&'static Command, &[&[u8]]),
        context: WriteContext,
    ) -> Result<(), Reply<'static>> {
        let applied = match command.spec.has(Traits::TRUNCATES) {
            // This command shortens its reply at the memory limit. Give it the same limit as at the commit, so that it stops at the same
            // point.
            true => transient::within(state, 0, |it| run_handler(it, command, args, context)),
            false => apply_if_full(state, command, args, context),
        };
        if is_exceeded(&applied.reply) {
            return Err(applied.reply);
        }
        self.wire_bytes += applied.reply.logged_bytes();
        self.memory_bytes += applied.reply.memory_bytes();
        Ok(())
    }
}
