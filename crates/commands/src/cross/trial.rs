//! Tries the commands of a transaction before their shard votes, and takes their changes back (format 5). See ADR 66.
//!
//! Nothing may refuse a command at the commit, where the other shards run theirs. So the limits of a request apply to the trial. Its keys stay
//! locked, so the commit does the same again. All replicas run the trial, and agree on its outcome.

use base::Timestamp;
use command::apply::{apply_if_full, run_handler};
use command::estimate::transient;
use command::reply::NO_MEMORY;
use command::spec::spans_keyspace;
use command::{Command, Growth, Meter, Reply, Traits, WriteContext};
use keyspace::{NoTouch, ShardState};

use super::{Work, atomic_import, decode, handover, work};
use crate::exceeded::is_exceeded;
use crate::internal::import::{IMPORT, IMPORTED};
use crate::internal::libraries::ADVANCE;
use crate::pinned;
use crate::scripts::speculation::{CACHE, PUBLISH};

/// The commands of a vote may take this much [unforeseen](command::spec::Unpredicted) without a trial.
pub(super) const UNPREDICTED_BYTES: usize = 8 << 20;

pub(super) const TOO_LARGE: Reply<'static> = Reply::refusal(
    "ERR the replies of the transaction exceed 192 MiB on one shard; nothing was written; split it up",
);

/// Whether they are a client's commands. Imports and slot moves have their own checks.
pub(super) fn can_try(ops: &[u8]) -> bool {
    let others = [&IMPORT, &IMPORTED, &atomic_import::APPLY, &handover::DROP].map(|it| it.id);
    let mut can = true;
    work::for_each(ops, |command, _, _| can &= !others.contains(&command.id));
    can
}

/// Whether they may exceed a limit although the predictions of their growth and their replies fit.
pub(super) fn is_needed(state: &ShardState, ops: &[u8]) -> bool {
    let (mut bytes, mut steps, mut has_filled) = (0_usize, 0_u64, false);
    work::for_each(ops, |command, db, args| {
        let spec = &command.spec;
        if bytes <= UNPREDICTED_BYTES {
            bytes = bytes.saturating_add(match has_filled && spec.has(Traits::UNRESERVED) {
                true => usize::MAX,
                false => (spec.unpredicted)(args, state, db, ops.len()),
            });
            steps = steps.saturating_add((spec.most_steps)(args, state, db, ops.len()));
        }
        // A later command may find another value than its key has now.
        has_filled |= command.handler.is_write()
            && (matches!(spec.growth, Growth::Copy | Growth::Rename | Growth::Unknown)
                || spec.has(Traits::OTHER_DB)
                || spans_keyspace(spec));
    });
    bytes > UNPREDICTED_BYTES || steps > state.limits().request_max_steps
}

/// Returns the most that the data has grown at any point. No command begins once the replies before it take `limit`.
///
/// # Errors
/// The refusal of the command that exceeds a limit.
pub(super) fn run(
    state: &mut ShardState,
    work: &Work,
    (time, seed): (Timestamp, u64),
    limit: usize,
) -> Result<usize, Reply<'static>> {
    // The next attempt checks the same versions, which must not see this one.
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

/// The undo log leaves out the script cache and the libraries.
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
    /// As on one shard, one string can always be read.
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
            // It stops where it will at the commit.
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
