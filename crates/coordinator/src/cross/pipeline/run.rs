//! The loop that runs a pipeline's steps. The submodules send each kind of step, and record its outcome in the history.

mod batch;
mod request;
mod transaction;
mod unknown_scripts;

use std::time::Duration;

use bytes::Bytes;
use engine::transaction::EXEC;
use engine::{Reply, transient};
use shard::Refusal;

use super::contention::Load;
use super::history::History;
use super::plan::{self, Fanout, Input, Planned, Step};
use crate::cross::batcher::arbiter;
use crate::cross::scope::Scope;
use crate::cross::{Call, Context, TransactionHost, each, libraries};
use crate::refusals;

/// With replies of this size, the pipeline pauses.
const PAUSE_BYTES: usize = 64 << 20;
/// With replies that have waited this long, it pauses too, so that a client's read timeout sees the progress.
const PAUSE_AFTER: Duration = Duration::from_secs(2);

/// Why a pipeline ends early.
pub(super) enum End {
    /// The refusal concerns this many commands.
    Refused(Refusal, usize),
    /// A shard has run the writes, but dropped their replies because they were too large.
    TooLarge,
    Paused,
    MustBlock,
}

/// A running pipeline, from its start or resumption until it ends or pauses.
pub(super) struct Run<'r, 'c, H> {
    pub(super) context: &'r mut Context<'c, H>,
    /// The log encoding of all `calls`.
    pub(super) bytes: &'r Bytes,
    pub(super) calls: &'r [Call<'r>],
    pub(super) scopes: &'r mut [Scope],
    pub(super) has_blocking: bool,
    pub(super) replies: &'r mut Vec<Reply<'static>>,
    pub(super) history: &'r mut History,
}

/// The replies that the front end has not taken yet.
#[derive(Default)]
struct Unsent {
    count: usize,
    bytes: usize,
    since: Option<Duration>,
}

impl<'r, H: TransactionHost> Run<'r, '_, H> {
    /// Plans and runs steps until all commands have a reply. `routed_at` is the epoch of the slot map from which `scopes` was computed, or
    /// `None` if they must be computed again.
    pub(super) async fn all_steps(&mut self, mut routed_at: Option<u64>) -> Result<(), End> {
        let mut unsent = Unsent::default();
        while self.position() < self.calls.len() {
            if self.must_pause(&mut unsent) {
                return Err(End::Paused);
            }
            if routed_at.replace(self.context.slots.epoch()) != routed_at {
                self.reroute();
            }
            let planned;
            (planned, self.history.backoff) = plan::next_step(self.input());
            match self.execute(planned).await {
                Err(End::Refused(refusal, _)) if self.survives(refusal) => {}
                outcome => outcome?,
            }
        }
        Ok(())
    }

    /// Runs one step. It may answer fewer commands than it takes, or none.
    async fn execute(&mut self, (step, count): Planned) -> Result<(), End> {
        let calls: &'r [Call<'r>] = &self.calls[self.position()..][..count];
        // Rare steps are boxed, so that they do not enlarge every connection's future.
        match step {
            Step::Request(shard, form) => self.request(calls, shard, form).await,
            Step::Batch { writes, at_arbiter } => self.batch(calls, writes, at_arbiter).await,
            Step::Transaction { of, queues } => Box::pin(self.transaction(calls, of, queues)).await,
            Step::EachShard(fanout) => Box::pin(self.each_shard(calls, fanout)).await,
            Step::Refuse => self.answer_one(Ok(refusals::reply(Refusal::DiskFull))),
            Step::Block => Err(End::MustBlock),
        }
    }

    async fn each_shard(&mut self, calls: &[Call<'_>], fanout: Fanout) -> Result<(), End> {
        let (context, call) = (&mut *self.context, &calls[0]);
        let outcome = match fanout {
            Fanout::Command => each::run(context, call).await,
            Fanout::Libraries => {
                libraries::change(context, (call.command, call.db, &call.args[..])).await
            }
            Fanout::ScriptCache => {
                let replies = each::run_on_caches(context, calls).await;
                self.answer(replies.map_err(|refusal| End::Refused(refusal, calls.len()))?);
                return Ok(());
            }
            Fanout::Concurrent => {
                let (replies, refusal) = each::run_side_by_side(context, calls).await;
                self.answer(replies);
                return refusal.map_or(Ok(()), |refusal| Err(End::Refused(refusal, 1)));
            }
        };
        self.answer_one(outcome)
    }

    /// The number of answered commands.
    fn position(&self) -> usize {
        self.replies.len()
    }

    #[inline]
    fn input(&self) -> Input<'_> {
        let (host, client, position) = (self.context.host, self.context.client(), self.position());
        let load = || {
            let now = host.monotonic();
            Load {
                now,
                is_heavy: host.batcher().contention.is_heavy(now),
                is_slow_node: arbiter::is_faster(host),
                has_hung_up: client.hang_up.is_set(),
            }
        };
        Input {
            position,
            calls: &self.calls[position..],
            scopes: &self.scopes[position..],
            has_blocking: self.has_blocking,
            slots: &self.context.slots,
            client,
            history: self.history,
            advice: self.history.contention.advice(position, load),
            silent: [
                &host.batcher().reads.silence,
                &host.batcher().writes.silence,
            ],
        }
    }

    /// Counts the new replies, and returns whether the front end must take them before the next step.
    fn must_pause(&self, unsent: &mut Unsent) -> bool {
        let from = std::mem::replace(&mut unsent.count, self.position());
        let (new, context) = (&self.replies[from..], &*self.context);
        unsent.bytes += new.iter().map(Reply::size_bytes).sum::<usize>();
        if unsent.bytes > PAUSE_BYTES || new.iter().zip(&self.calls[from..]).any(stops_pipeline) {
            return true;
        }
        // Do not pause once a wait for a leader has timed out: the resumed commands would wait for that shard all over again.
        if new.is_empty() || context.timed_out.is_some() || context.client().hang_up.is_set() {
            return false;
        }
        let now = context.host.monotonic();
        now >= *unsent.since.get_or_insert(now) + PAUSE_AFTER
    }

    /// Computes the scopes of the unanswered commands by the current slot map.
    fn reroute(&mut self) {
        let (slots, position) = (&self.context.slots, self.position());
        for (call, scope) in self.calls.iter().zip(&mut *self.scopes).skip(position) {
            *scope = Scope::in_pipeline(call.command, &call.args, slots, self.has_blocking);
        }
    }

    /// Whether the pipeline goes on after a refusal. It does if the slot map has changed, so that the commands may go elsewhere. It also
    /// does after the first `DiskFull`, but then runs only its reads.
    fn survives(&mut self, refusal: Refusal) -> bool {
        refusals::is_certain(refusal) && self.context.has_lost_shards()
            || refusal == Refusal::DiskFull
                && (self.context.refresh_slots()
                    || !std::mem::replace(&mut self.history.is_disk_full, true))
    }

    /// Appends the replies to the next commands.
    #[inline]
    fn answer(&mut self, replies: impl IntoIterator<Item = Reply<'static>>) {
        let before = self.position();
        self.replies.extend(replies);
        if self.position() > before {
            self.history.on_progress();
            self.context.waits = 0;
        }
    }

    fn answer_one(&mut self, outcome: Result<Reply<'static>, Refusal>) -> Result<(), End> {
        self.answer([outcome.map_err(|refusal| End::Refused(refusal, 1))?]);
        Ok(())
    }

    /// Appends replies of which some are lost. Reads after the last write run again; any other loss ends the pipeline as uncertain.
    fn answer_incomplete(&mut self, mut replies: Vec<Option<Reply<'static>>>) -> Result<(), End> {
        replies.truncate(written(&self.calls[self.position()..][..replies.len()]));
        let is_lost = replies.iter().any(Option::is_none);
        let lost = || refusals::reply(Refusal::Uncertain);
        self.answer(replies.into_iter().map(|it| it.unwrap_or_else(lost)));
        match is_lost {
            true => Err(End::Refused(Refusal::Uncertain, 0)),
            false => Ok(()),
        }
    }
}

/// The number of commands up to and including the last write. The commands after it can safely run again. An EXEC of only reads counts as a
/// read.
fn written(calls: &[Call<'_>]) -> usize {
    let writes = |call: &Call<'_>| match call.command.id == EXEC.id {
        true => call.flattened().any(|queued| queued.is_write()),
        false => call.is_write(),
    };
    calls.iter().rposition(writes).map_or(0, |last| last + 1)
}

pub(super) fn stops_pipeline((reply, call): (&Reply<'_>, &Call<'_>)) -> bool {
    transient::stops_pipeline(call.command, reply)
}

#[cfg(test)]
mod tests {
    use base::Db;
    use engine::Command;

    use super::*;

    #[test]
    fn a_transaction_of_reads_can_run_again() {
        let encode = |calls: &[(&Command, &[&[u8]])]| {
            let mut bytes = Vec::new();
            for (command, args) in calls {
                engine::log::encode(&mut bytes, command.id, Db::default(), args);
            }
            bytes
        };
        let [get, incr] = [&b"get"[..], b"incr"].map(|name| engine::by_name(name).unwrap());
        for (queued, count) in [(get, 1), (incr, 2)] {
            let queued = encode(&[(get, &[b"a"]), (queued, &[b"b"])]);
            let bytes = encode(&[(incr, &[b"a"]), (&EXEC, &[b"", &queued])]);
            assert_eq!(written(&Vec::from_iter(Call::all(&bytes))), count);
        }
    }
}
