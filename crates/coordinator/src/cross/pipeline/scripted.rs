//! Runs a stretch of a pipeline with scripts as one transaction, if each of its commands names keys of one shard.
//!
//! The scripts are speculated in bulk. If that fails without an effect, as when one of them leaves its shard, the next stretch is half
//! as long. Below the length that pays, commands run by themselves, and twice as many after each further failure.

use base::Feature;
use commands::Reply;
use commands::cross::runs_script;
use commands::transaction::EXEC;

use super::{End, REQUESTS_MAX, Run};
use crate::Host;
use crate::cross::plan::{Failure, only_shard};
use crate::cross::{Call, Context, transaction};

/// The most commands in a stretch.
const CALLS_MAX: usize = 4096;
/// A stretch pays if it replaces more requests than this.
const REQUESTS_MIN: usize = 2 * REQUESTS_MAX;

/// How the stretches of a pipeline have fared.
pub(super) struct Scripting {
    /// The most commands in the next one.
    window: usize,
    /// None begins before this command.
    from: usize,
    /// So many commands run by themselves after the next failure of a short one.
    pause: usize,
}

impl Default for Scripting {
    fn default() -> Scripting {
        Scripting {
            window: CALLS_MAX,
            from: 0,
            pause: 1,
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

impl Run<'_> {
    /// How many of the next `limit` commands should run as such a stretch.
    pub(super) fn scripted<H>(&mut self, context: &Context<'_, H>, limit: usize) -> Option<usize> {
        let (next, client) = (self.replies.len(), context.client());
        if limit <= REQUESTS_MIN
            || next < self.scripting.from
            || self.halts > 0
            || client.stale
            || client.no_touch
            || client
                .format
                .is_none_or(|it| it.lacks(Feature::LinearSpeculation))
            || !flattened(&self.calls[next]).any(|call| runs_script(&call.command.spec))
        {
            return None;
        }
        let stays = |call: &&Call<'_>| {
            let is_watched = call.command.id == EXEC.id && !call.args[1].is_empty();
            let stays = |call: Call<'_>| {
                call.command.id != commands::transaction::WATCH.id
                    && only_shard(&call, &context.slots).is_some()
            };
            !is_watched && flattened(call).all(stays)
        };
        let calls = &self.calls[next..][..limit.min(self.scripting.window)];
        let count = calls.iter().take_while(stays).count();
        let requests = self.scopes[next..][..count]
            .chunk_by(|one, other| one.shard().is_some() && one.shard() == other.shard());
        if requests.count() <= REQUESTS_MIN {
            self.scripting.from = next + count;
            self.scripting.window = CALLS_MAX.min(2 * self.scripting.window);
            return None;
        }
        Some(count)
    }

    /// Tries the next `count` commands as one transaction.
    pub(super) async fn run_scripted<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        count: usize,
    ) -> Result<(), End> {
        let (next, calls) = (self.replies.len(), self.calls);
        let calls = &calls[next..][..count];
        let all: Vec<Call<'_>> = calls.iter().flat_map(flattened).collect();
        context.is_stretch = true;
        let outcome = transaction::run_together(context, &all).await;
        context.is_stretch = false;
        let scripting = &mut self.scripting;
        match &outcome {
            Ok(_) => (scripting.window, scripting.pause) = (CALLS_MAX.min(2 * count), 1),
            // A shorter one would wait for that shard again.
            Err(Failure::Refused(_)) => scripting.from = next + count,
            Err(_) if count / 2 > REQUESTS_MIN => scripting.window = count / 2,
            Err(_) => {
                scripting.from = next + scripting.pause;
                (scripting.window, scripting.pause) = (count, 2 * scripting.pause);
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
