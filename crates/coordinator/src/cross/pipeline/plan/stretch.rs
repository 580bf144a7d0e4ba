//! The planner's rule for a *stretch*: consecutive commands that no batch can take, and that would each need a commit. They instead share
//! one transaction, and one *speculation*: a dry run on copies of their keys, which yields the writes to commit.
//!
//! A stretch has either scripts, or no scripts and commands that *carry data* from key to key, as `RENAME` does. It *pays* if it takes
//! fewer round trips than its commands would by themselves.

use base::SlotMap;
use engine::cross::{self, batch, runs_script};
use engine::growth;
use engine::transaction::{EXEC, WATCH};

use super::{Content, Input, Planned, TRANSACTION_ROUNDS, transaction};
use crate::cross::Call;
use crate::cross::pipeline::backoff::{Backoff, STRETCH_MIN};
use crate::cross::scope::Scope;
use crate::cross::split::{is_on_keys, only_shard};

/// A stretch pays if more than this many of its commands carry data or span shards. By itself, each of them would take several requests.
const CARRIERS_MIN: usize = TRANSACTION_ROUNDS;
/// The most scripts, and the most commands, in a stretch whose scripts span shards.
const SPANNING_MAX: usize = 256;
const SPANNING_CALLS_MAX: usize = 2048;
/// A script that spans shards must be among this many first commands of its stretch. The commands before it join the stretch, since they
/// would take several requests by themselves.
const LEADING_MAX: usize = 16;
/// This many consecutive commands that carry no data end a stretch, and are left to a batch.
const GAP_MAX: usize = 64;

/// The next commands as a stretch, if that saves enough requests.
#[inline]
pub(super) fn speculated(input: &Input<'_>, backoff: &mut Backoff) -> Option<Planned> {
    let Input { calls, .. } = *input;
    if input.advice.queues_scripts
        && has_script(&calls[0])
        && let count @ 2.. = with_scripts(calls)
    {
        return Some(transaction(Content::Speculated, true, count));
    }
    if calls.len() <= CARRIERS_MIN
        || input.position < backoff.stretches_from
        || input.has_halted()
        || !input.may_log_reads()
    {
        return None;
    }
    let (count, pays) = candidate(input, backoff.stretch_window)?;
    if !pays {
        backoff.skip_stretch(input.position + count);
    }
    pays.then(|| transaction(Content::Speculated, false, count))
}

/// The length of the stretch that begins here, up to `window`, and whether it pays.
fn candidate(input: &Input<'_>, window: usize) -> Option<(usize, bool)> {
    let Input {
        calls,
        scopes,
        slots,
        ..
    } = input.first(input.calls.len().min(window));
    let mut leading = scopes.iter().zip(calls).take(LEADING_MAX);
    if leading.any(|(scope, call)| *scope == Scope::Transaction && has_script(call))
        && let Some(count) = spanning(calls, slots)
    {
        return Some((count, true));
    }
    // If plain commands come first, look at the script or similar command that follows them on the same shard. A request would take it
    // along with them, so the choice of a stretch must be made now.
    let first = match scopes[0] {
        Scope::Shard(shard) if slots.shards() > 1 => {
            let mut near = scopes.iter().take(GAP_MAX);
            let at = near.position(|it| *it != scopes[0])?;
            (scopes[at] == Scope::Apart(shard)).then(|| &calls[at])?
        }
        Scope::Shard(_) | Scope::Split => return None,
        _ => &calls[0],
    };
    if has_script(first) {
        let stays = |call: &&Call<'_>| joins(call, |call| only_shard(call, slots).is_some());
        let count = calls.iter().take_while(stays).count();
        let spanning = (count < GAP_MAX).then(|| spanning(calls, slots));
        return Some(match spanning.flatten() {
            Some(count) => (count, true),
            None => (count, requests(&scopes[..count]) > STRETCH_MIN),
        });
    }
    (input.calls.len() > STRETCH_MIN && carries_data(first, slots)).then(|| {
        let (count, carriers) = carrying(calls, slots);
        let pays = carriers > CARRIERS_MIN && requests(&scopes[..count]) > TRANSACTION_ROUNDS;
        (count, pays)
    })
}

/// The number of requests and transactions that these commands take by themselves.
fn requests(scopes: &[Scope]) -> usize {
    (scopes.chunk_by(|one, other| one.shard().is_some() && one.shard() == other.shard())).count()
}

/// Whether a command can join a stretch: it watches no key, and it or the commands of its EXEC pass `fits`.
fn joins(call: &Call<'_>, fits: impl Fn(&Call<'_>) -> bool) -> bool {
    let is_watched = call.command.id == EXEC.id && !call.args[1].is_empty();
    !is_watched
        && call
            .flattened()
            .all(|call| call.command.id != WATCH.id && fits(&call))
}

/// Whether the command moves data between shards, or copies values within one.
fn carries_data(call: &Call<'_>, slots: &SlotMap) -> bool {
    call.flattened().any(|call| {
        growth::is_predicted(call.command, &call.args) && !batch::admits(call.command, &call.args)
            || cross::route(&call.command.spec, &call.args, slots).is_none()
    })
}

/// The length of the stretch without scripts at the start of these commands, and how many of its commands carry data.
fn carrying(calls: &[Call<'_>], slots: &SlotMap) -> (usize, usize) {
    let (mut count, mut carriers, mut gap) = (0, 0, 0);
    for call in calls.iter().take_while(|call| joins(call, is_on_keys)) {
        (count, gap) = (count + 1, gap + 1);
        if carries_data(call, slots) {
            (carriers, gap) = (carriers + 1, 0);
        } else if gap == GAP_MAX {
            return (count - gap, carriers);
        }
    }
    (count, carriers)
}

/// The length of the stretch with scripts at the start of these commands.
fn with_scripts(calls: &[Call<'_>]) -> usize {
    let fits = |call: &Call<'_>| runs_script(&call.command.spec) || is_on_keys(call);
    let (calls, mut scripts) = (calls.iter().take(SPANNING_CALLS_MAX), 0);
    let is_taken = |call: &&Call<'_>| {
        scripts += usize::from(has_script(call));
        scripts <= SPANNING_MAX && joins(call, fits)
    };
    calls.take_while(is_taken).count()
}

fn has_script(call: &Call<'_>) -> bool {
    call.flattened().any(|call| runs_script(&call.command.spec))
}

/// As [`with_scripts`], if enough of the commands span shards.
fn spanning(calls: &[Call<'_>], slots: &SlotMap) -> Option<usize> {
    let count = with_scripts(calls);
    let spans = |call: &&Call<'_>| call.flattened().any(|it| only_shard(&it, slots).is_none());
    calls[..count]
        .iter()
        .filter(spans)
        .nth(CARRIERS_MIN)
        .map(|_| count)
}
