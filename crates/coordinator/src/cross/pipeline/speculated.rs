//! Runs a stretch of a pipeline as one transaction, where its commands can join no batch and would each take a commit.
//!
//! A stretch has either scripts, which are speculated in bulk if each command names keys of one shard, and otherwise run ahead. Or it has
//! commands that carry data from key to key, and no scripts. If it fails without an effect, as when a script leaves its shard, the next
//! one is half as long. Below the length that pays, commands run by themselves, and twice as many after each further failure.
//!
//! On contended keys, each of those waits for its own turn. So if a pipeline still runs a while after a stretch has lost against other
//! clients, its scripts queue for their locks together. That is not the first choice, because others wait during the speculation.

use std::time::Duration;

use base::{Feature, SlotMap};
use commands::cross::{self, batch, runs_script};
use commands::messages::QUEUED;
use commands::transaction::{EXEC, WATCH};
use commands::{Reply, growth};

use super::{End, REQUESTS_MAX, Run, Scope, unknown_scripts};
use crate::Host;
use crate::cross::plan::{Failure, is_on_keys, only_shard};
use crate::cross::{Call, Context, transaction};

/// The most commands in a stretch.
const CALLS_MAX: usize = 4096;
/// A stretch pays if it replaces more requests than this.
const REQUESTS_MIN: usize = 2 * REQUESTS_MAX;
/// The same for commands that carry data, whose speculation takes several requests.
const CARRIERS_MIN: usize = REQUESTS_MAX;
/// The most scripts, and commands in all, in a stretch whose scripts span shards.
const SPANNING_MAX: usize = 256;
const SPANNING_CALLS_MAX: usize = 2048;
/// Such a stretch may begin with fewer other commands than this. They would take several requests by themselves.
const LEADING_MAX: usize = 16;
/// So many commands in a row that carry none are left to a batch.
const GAP_MAX: usize = 64;
/// So many commands run by themselves after a shard has first refused a stretch.
const REFUSED_PAUSE: usize = 64;
/// So long after a stretch has lost, scripts queue together.
const QUEUE_AFTER: Duration = Duration::from_secs(1);
/// Each attempt at that waits twice as long as the last, up to so many waits. A fixed time would never outlast a longer queue.
const QUEUE_WAITS_MAX: usize = 4;

/// How the stretches of a pipeline have fared.
pub(super) struct Stretches {
    /// The most commands in the next one.
    window: usize,
    /// None begins before this command.
    from: usize,
    /// So many commands run by themselves after the next failure of a short one.
    pause: usize,
    /// When one first lost against other clients.
    lost_at: Option<Duration>,
    /// The same as `from` and `pause`, for those that queue.
    queues_from: usize,
    queue_pause: usize,
}

impl Default for Stretches {
    fn default() -> Stretches {
        Stretches {
            window: CALLS_MAX,
            from: 0,
            pause: 1,
            lost_at: None,
            queues_from: 0,
            queue_pause: 1,
        }
    }
}

/// The command, or those of an EXEC.
fn flattened<'c>(call: &Call<'c>) -> impl Iterator<Item = Call<'c>> + use<'c> {
    Call::all(if call.command.id == EXEC.id {
        call.args[2]
    } else {
        call.bytes
    })
}

pub(super) fn publishes(call: &Call<'_>) -> bool {
    flattened(call).any(|call| call.command.id == QUEUED.id)
}

/// Whether a command can be part of a stretch whose commands, also those within an EXEC, pass `fits`.
fn joins(call: &Call<'_>, fits: impl Fn(&Call<'_>) -> bool) -> bool {
    let is_watched = call.command.id == EXEC.id && !call.args[1].is_empty();
    !is_watched && flattened(call).all(|call| call.command.id != WATCH.id && fits(&call))
}

/// Whether data flows between shards in it, or it copies values within one.
fn carries_data(call: &Call<'_>, slots: &SlotMap) -> bool {
    flattened(call).any(|call| {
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
    flattened(call).any(|call| runs_script(&call.command.spec))
}

/// The same, if enough of them span shards.
fn spanning(calls: &[Call<'_>], slots: &SlotMap) -> Option<usize> {
    let count = with_scripts(calls);
    let spans = |call: &&Call<'_>| flattened(call).any(|it| only_shard(&it, slots).is_none());
    calls[..count]
        .iter()
        .filter(spans)
        .nth(CARRIERS_MIN)
        .map(|_| count)
}

impl Run<'_> {
    /// How many of the next `limit` commands should run as such a stretch.
    pub(super) fn speculable<H>(
        &mut self,
        context: &Context<'_, H>,
        limit: usize,
    ) -> Option<usize> {
        let (next, client) = (self.replies.len(), context.client());
        if limit <= CARRIERS_MIN
            || next < self.stretches.from
            || self.halts > 0
            || client.stale
            || client.no_touch
            || client
                .format
                .is_none_or(|it| it.lacks(Feature::LinearSpeculation))
        {
            return None;
        }
        let (calls, slots) = (
            &self.calls[next..][..limit.min(self.stretches.window)],
            &*context.slots,
        );
        let scopes = &self.scopes[next..][..calls.len()];
        let may_span = (client.format).is_some_and(|it| it.has(Feature::ScriptStretches));
        let mut leading = scopes.iter().zip(calls).take(LEADING_MAX);
        if may_span
            && leading.any(|(scope, call)| *scope == Scope::Transaction && has_script(call))
            && let Some(count) = spanning(calls, slots)
        {
            return Some(count);
        }
        // The request of plain commands would take those behind them on their shard along, so these decide.
        let first = match scopes[0] {
            Scope::Shard(shard) if slots.shards() > 1 => {
                let at = scopes
                    .iter()
                    .take(GAP_MAX)
                    .position(|it| *it != scopes[0])?;
                (scopes[at] == Scope::Apart(shard)).then(|| &calls[at])?
            }
            Scope::Shard(_) | Scope::Split => return None,
            _ => &calls[0],
        };
        let (count, pays) = if has_script(first) {
            let stays = |call: &&Call<'_>| joins(call, |call| only_shard(call, slots).is_some());
            let count = calls.iter().take_while(stays).count();
            let may_span = may_span && count < GAP_MAX;
            match may_span.then(|| spanning(calls, slots)).flatten() {
                Some(count) => (count, true),
                None => (count, self.requests(count) > REQUESTS_MIN),
            }
        } else if limit > REQUESTS_MIN && carries_data(first, slots) {
            let (count, carriers) = carrying(calls, slots);
            (
                count,
                carriers > CARRIERS_MIN && self.requests(count) > REQUESTS_MAX,
            )
        } else {
            return None;
        };
        if !pays {
            self.stretches.from = next + count;
            self.stretches.window = CALLS_MAX.min(2 * self.stretches.window);
            return None;
        }
        Some(count)
    }

    /// How many of the next `limit` commands should run as a stretch of scripts that queues.
    pub(super) fn starving<H: Host>(
        &self,
        context: &Context<'_, H>,
        limit: usize,
    ) -> Option<usize> {
        let (next, lost_at) = (self.replies.len(), self.stretches.lost_at?);
        let (calls, format) = (&self.calls[next..][..limit], context.client().format?);
        let is_due = next >= self.stretches.queues_from
            && context.host.monotonic() >= lost_at + QUEUE_AFTER
            && format.has(Feature::ScriptStretches)
            && has_script(&calls[0]);
        is_due.then(|| with_scripts(calls)).filter(|it| *it > 1)
    }

    /// How many requests and transactions the next `count` commands take by themselves.
    fn requests(&self, count: usize) -> usize {
        let scopes = &self.scopes[self.replies.len()..][..count];
        (scopes.chunk_by(|one, other| one.shard().is_some() && one.shard() == other.shard()))
            .count()
    }

    /// Tries the next `count` commands as one transaction. One that `queues` first waits for the locks on the keys that they name.
    pub(super) async fn run_speculated<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        count: usize,
        queues: bool,
    ) -> Result<(), End> {
        let (next, calls) = (self.replies.len(), self.calls);
        let calls = &calls[next..][..count];
        let all: Vec<Call<'_>> = calls.iter().flat_map(flattened).collect();
        let waits = u32::from(queues) * self.stretches.queue_pause.min(QUEUE_WAITS_MAX) as u32;
        let mut outcome = transaction::run_stretch(context, &all, waits).await;
        if matches!(outcome, Err(Failure::Again)) {
            let again = Box::pin(unknown_scripts::run_without(context, &all, waits));
            outcome = again.await.unwrap_or(outcome);
        }
        let stretches = &mut self.stretches;
        if matches!(outcome, Err(Failure::Conflict)) {
            stretches.lost_at.get_or_insert(context.host.monotonic());
        }
        match &outcome {
            Ok(_) if queues => (self.halts, context.waits, stretches.queue_pause) = (0, 0, 1),
            Err(_) if queues => {
                stretches.queues_from = next + stretches.queue_pause;
                stretches.queue_pause *= 2;
            }
            Ok(_) => (stretches.window, stretches.pause) = (CALLS_MAX.min(2 * count), 1),
            // A shorter one would wait for that shard again. If the next commands succeed by themselves, the refusal was brief.
            Err(Failure::Refused(_)) => {
                stretches.from = next + count.min(REFUSED_PAUSE.saturating_mul(stretches.pause));
                stretches.pause = stretches.pause.saturating_mul(2);
            }
            // No script is killed in a stretch: each has only a slice there.
            Err(_) if count / 2 > REQUESTS_MIN => stretches.window = count / 2,
            Err(_) => {
                stretches.from = next + stretches.pause;
                (stretches.window, stretches.pause) = (count, 2 * stretches.pause);
            }
        }
        let outcome = match outcome {
            Ok(replies) => Ok(nested(calls, replies.into_iter().map(Some))
                .flatten()
                .collect()),
            Err(Failure::RepliesLost(replies)) => Err(Failure::RepliesLost(
                nested(calls, replies.into_iter()).collect(),
            )),
            failure => failure,
        };
        self.take_outcome(context, calls, outcome)
    }
}

/// The replies to the commands, from those to their [`flattened`] form.
fn nested(
    calls: &[Call<'_>],
    mut replies: impl Iterator<Item = Option<Reply<'static>>>,
) -> impl Iterator<Item = Option<Reply<'static>>> {
    calls.iter().map(move |call| {
        if call.command.id != EXEC.id {
            return replies.next().flatten();
        }
        let own: Vec<_> = replies.by_ref().take(flattened(call).count()).collect();
        own.into_iter().collect::<Option<_>>().map(Reply::Array)
    })
}
