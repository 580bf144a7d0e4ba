//! The RESP front end of one connection: parses commands, runs *session commands* (such as `AUTH` or `CLIENT`) itself, passes *data
//! commands* to the coordinator, and encodes the replies in order.
//!
//! A [`Session`] lasts as long as its connection. A [`Dispatcher`] lasts for one *round*: a pass over the buffered input, which ends with a
//! [`Step`] for the connection to execute. [`Replies`] decides what reaches the output, [`CallStats`] counts the calls, and [`Pending`]
//! holds the work left for a later step. [`handlers`] implements the session commands.
//!
//! Data commands that cannot be answered at once are collected in a *batch*, which is sent to the shards after the round. After a refused
//! command, the session raises its *fence*, and refuses the rest of the pipeline too. The *budget of all clients* is `maxmemory-clients`.

mod access;
mod blocking_tail;
mod call_stats;
mod cluster;
mod deferred;
mod dispatch;
mod early_reads;
mod edits;
pub(crate) mod export;
pub(crate) mod handlers;
mod observers;
mod origin;
mod pause;
mod pending;
mod pubsub;
mod render;
mod replies;
mod scripts;
mod tracking;
mod transaction;
mod window;

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::Clock;
use base::spare::Spare;
use coordinator::message::Message;
use coordinator::{Batch, EarlyReads, Hold, Taken, refusals};
use engine::Reply;
use keyspace::Lookups;
use platform::Stopwatch;
use resp::Parser;
use runtime::{ReadGuard, SystemClock};

use crate::clients::Client;
use crate::clients::memory::Buffer;
use crate::clients::pause::Paused;
use crate::messaging::monitors::Monitoring;
use crate::messaging::pubsub::{Publications, Subscriptions};
use crate::messaging::tracking::Tracked;
use crate::shared::{CoreServer, Shared};
use crate::stats::Stats;

use call_stats::CallStats;
pub(crate) use deferred::Deferred;
use dispatch::{Dispatcher, Outcome};
use handlers::SyncOptions;
use origin::Origin;
use pending::Pending;
use render::{render, render_freeing};
use replies::{Replies, ReplyMode, Unwritten};
use scripts::TrackedScripts;

/// With this much output, replies are sent before more commands are dispatched.
const FLUSH_BYTES: usize = 256 << 10;
/// The flush threshold while a [`coordinator::Fence`] refuses the rest of a pipeline, and its replies are held back.
const HELD_BYTES: usize = 16 << 20;

/// The work that a connection must do after [`Session::dispatch`]. Unless it closes, it then dispatches again.
pub(crate) enum Step {
    /// Send the output and read more.
    NeedsInput,
    /// Submit the batch to its shards, and pass it to [`Session::answer`].
    Submit(Box<Batch>),
    /// The output has replies to reads that ran before a majority confirmed the leader's term. Await [`Session::confirm`] before sending
    /// anything. If that fails, dispatch the same input again.
    Confirm,
    /// Send the output, submit a blocking command, and call [`Session::answer`] once it is served or has timed out.
    Wait {
        /// The command.
        batch: Box<Batch>,
        /// The timeout; `None` waits forever.
        timeout: Option<Duration>,
    },
    /// Execute the deferred command, and pass its reply to [`Session::answer_deferred`].
    Defer(Deferred),
    /// Publish the messages, and pass the receiver counts to [`Session::answer_publications`].
    Publish(Publications),
    /// The client is about to subscribe. Send the output, and await [`Session::join`], which waits until this node receives published
    /// messages. The argument is whether the subscription needs keyspace events.
    Join(bool),
    /// Send the output, and await [`Session::prepare_searches`], which registers the `FT` searches of a transaction at the shards before
    /// `EXEC`.
    Prepare,
    /// Send the output, and wait until a large reply fits the budget of all clients. Only for sockets.
    AwaitBudget {
        /// The size of the reply.
        bytes: usize,
        /// The deadline, after which the command gets `TRYAGAIN`.
        until: Instant,
    },
    /// Send the output.
    Flush,
    /// Send the output, and wait until loading or a pause is over.
    Pause,
    /// Send the output and end the connection, for the reason given.
    Close(&'static str),
}

/// The state of one client's session.
pub(crate) struct Session {
    pub(crate) state: coordinator::Session,
    pub(crate) shared: Arc<Shared>,
    client: Arc<Client>,
    origin: Origin,
    /// Whether the client has sent a data command or published.
    uses_cluster: bool,
    parser: Parser,
    pub(crate) replies: Replies,
    pub(crate) calls: CallStats,
    pending: Pending,
    subscriptions: Subscriptions,
    /// Present after `MONITOR`.
    monitoring: Option<Monitoring>,
    /// Present while client-side caching is on.
    pub(crate) tracked: Option<Tracked>,
    /// Present once the client has sent a script.
    scripts: Option<Arc<TrackedScripts>>,
    sync_options: SyncOptions,
}

impl Session {
    pub(crate) fn new(shared: Arc<Shared>, client: Arc<Client>, stats: Arc<Stats>) -> Session {
        let session = Session {
            state: coordinator::Session::new(&shared.users),
            origin: Origin::InProcess,
            uses_cluster: false,
            parser: Parser::new(),
            replies: Replies::new(Arc::clone(&client), shared.config.output_limit_bytes),
            calls: CallStats::new(Arc::clone(&shared), Arc::clone(&client), stats),
            pending: Pending::default(),
            subscriptions: shared.pubsub.subscriptions(Arc::clone(&client)),
            monitoring: None,
            tracked: None,
            scripts: None,
            sync_options: SyncOptions::default(),
            shared,
            client,
        };
        session.note_login(None);
        session
    }

    /// The state of the client that other threads share.
    pub(crate) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.client)
    }

    /// A hint how many more bytes the current command needs.
    pub(crate) fn needed(&self) -> usize {
        self.parser.needed()
    }

    pub(crate) fn flush_at(&self) -> usize {
        match self.state.fence.is_raised() {
            true => (self.shared.output_limit_bytes() / 2).clamp(FLUSH_BYTES, HELD_BYTES),
            false => FLUSH_BYTES,
        }
    }

    /// How long to wait for more input before sending the replies of a refused pipeline. Commands that arrive meanwhile count as part of
    /// that pipeline, and are refused too. `mid_command` is whether the input ends within a command.
    pub(crate) fn hold(&mut self, mid_command: bool) -> Hold {
        self.state.fence.hold(
            SystemClock.monotonic(),
            self.calls.began.elapsed(),
            mid_command,
        )
    }

    /// How long the batch has been in flight.
    pub(crate) fn waited(&self) -> Duration {
        self.calls.began.elapsed()
    }

    /// Defers the current command, for a handler that must wait. The handler returns the `OK` that this returns, but that is only a
    /// placeholder: the client gets the reply of `deferred`. The exception is a transaction, in which some deferred commands are not
    /// awaited and the handler's reply is sent.
    pub(crate) fn defer_reply(&mut self, deferred: Deferred) -> Reply<'static> {
        self.pending.deferred = Some(deferred);
        Reply::Ok
    }

    /// Defers a command that has no session handler.
    fn defer(&mut self, deferred: Deferred) -> Outcome {
        self.pending.deferred = Some(deferred);
        Outcome::Deferred
    }

    /// Defers the current command until the other nodes have received `message`. The reply is `OK`.
    pub(crate) fn broadcast(&mut self, message: &Message<'_>) -> Reply<'static> {
        match self.shared.store().has_peers() {
            true => self.defer_reply(Deferred::Broadcast(message.encode())),
            false => Reply::Ok,
        }
    }

    /// Updates the transaction state that `CLIENT LIST` shows.
    #[inline]
    fn note_state(&mut self) {
        let counters = &self.client.counters;
        counters.watched_keys.set(self.state.watched());
        let queued_bytes = self.state.queued_bytes();
        counters.queued_bytes.set(queued_bytes);
        self.client.account.hold(Buffer::Queued, queued_bytes);
        self.client.note_queued(self.state.queued());
    }

    /// Applies `READONLY` or `READWRITE`.
    pub(crate) fn set_read_only(&mut self, read_only: bool) {
        self.state.read_only = read_only;
        self.client.info().read_only = read_only;
        self.state.stale = read_only && self.shared.settings.serves_stale_data();
    }

    /// Resets the client's idle time.
    pub(crate) fn note_activity(&self) {
        self.client.note_activity(self.shared.coarse_now());
    }

    /// Applies `RESET`: returns to the state of a new connection.
    pub(crate) fn reset(&mut self) {
        self.state.reset(&self.shared.users);
        self.set_read_only(false);
        self.note_login(None);
        self.sync_options = SyncOptions::default();
        self.calls.queued.clear();
        self.replies.reset();
        self.subscriptions.clear();
        self.monitoring = None;
        self.track(None, None);
        self.replies.take_pushes_first();
        self.client.reset();
    }

    /// Runs one round: dispatches the commands at the front of `input`, and appends immediate replies to `output`. Sets `consumed` to the
    /// number of input bytes that were dispatched.
    pub(crate) fn dispatch(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        output: &mut Vec<u8>,
        server: &CoreServer,
    ) -> Step {
        self.dispatch_with(
            input,
            consumed,
            output,
            server,
            |guard| guard.still_valid(),
            None,
        )
    }

    /// As [`Session::dispatch`]. `still_valid` checks whether the reads made under a guard are still valid. With `early`, a leader may run
    /// reads before a majority has confirmed its term; the result is then [`Step::Confirm`].
    pub(crate) fn dispatch_with(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        output: &mut Vec<u8>,
        server: &CoreServer,
        still_valid: fn(&ReadGuard<'_>) -> bool,
        early: Option<&EarlyReads<'_>>,
    ) -> Step {
        let is_loading = self.shared.loading.is_on() && !self.client.flags.is_loader.get();
        if !self.refresh_access() {
            return Step::Close("it has lost its access");
        }
        self.refresh_settings();
        let lookups = Lookups::of_thread();
        self.calls.began = Stopwatch::start();
        let mut dispatcher =
            Dispatcher::new(self, server, (input, output), is_loading, still_valid);
        // If the confirmation of early reads fails, the whole round is dispatched again. So they are not allowed with `MONITOR`, which
        // would show the commands twice, nor with tracking, where the first attempt would use up a `CLIENT CACHING`.
        if let Some(early) = early
            && !dispatcher.monitored
            && dispatcher.paused == Paused::Nothing
            && self.tracked.is_none()
        {
            dispatcher.round.allow_early_reads(early);
        }
        let mut step = loop {
            let step = dispatcher.dispatch_input(self, input);
            match dispatcher.round.rewind() {
                None => break step,
                Some(mark) => dispatcher.rewind(self, &mark),
            }
        };
        if !self.pending.publications.is_empty() && dispatcher.round.has_batch() {
            dispatcher.batch_publications(self);
        }
        self.note_state();
        if dispatcher.commands > 0 {
            self.client.counters.pipelined.add(dispatcher.commands);
            self.client.counters.pipelines.add(1);
        }
        *consumed = dispatcher.consumed;
        self.calls
            .stats
            .note_lookups(Lookups::of_thread().since(lookups));
        if dispatcher.round.awaits_confirmation() {
            assert!(
                !dispatcher.round.has_batch()
                    && !dispatcher.held
                    && self.pending.publications.is_empty(),
                "another step would send the replies"
            );
            self.calls.await_replied(&mut dispatcher);
            step = Step::Confirm;
        }
        self.calls.count_replied(&mut dispatcher);
        server.buffers.give_calls(dispatcher.replied);
        self.calls.unanswered_from = dispatcher.unanswered_from.unwrap_or_default();
        if let Some(name) = dispatcher.last {
            self.calls.note_command(name, self.state.db);
        }
        self.pending
            .joined
            .take_if(|_| self.pending.calls.is_empty());
        let batch = dispatcher.round.finish(&mut self.state);
        if self.pending.blocking_tail.is_some() {
            let blocks = batch.as_ref().is_some_and(|it| it.blocks().is_some());
            self.keep_blocking_tail(&input[..*consumed], blocks);
        }
        self.next_step(batch, dispatcher.held, step)
    }

    /// Picks up changes of the settings and of the cluster topology before a round.
    #[inline]
    fn refresh_settings(&mut self) {
        if self.state.read_only {
            self.state.stale = self.shared.settings.serves_stale_data();
        }
        if let Origin::ClusterPort(cluster) = &mut self.origin {
            cluster.refresh(&self.client);
        }
        self.replies.set_limit(self.shared.output_limit_bytes());
    }

    /// Chooses the connection's step after a round. `step` is the reason why the round ended, and applies only if no work is pending.
    #[inline]
    fn next_step(&mut self, batch: Option<Box<Batch>>, is_paused: bool, step: Step) -> Step {
        // A batch goes first. Dropping `step` for it loses nothing: once the batch is answered, the next round stops for the same reason
        // again.
        match batch {
            Some(batch) => match batch.blocks() {
                Some(timeout) => Step::Wait { batch, timeout },
                None => Step::Submit(batch),
            },
            None if !self.pending.publications.is_empty() => {
                Step::Publish(std::mem::take(&mut self.pending.publications))
            }
            None if let Some(edits) = self.pending.edits.take() => {
                Step::Defer(self.defer_edits(*edits))
            }
            None if let Some(with_events) = self.pending.joins.take() => Step::Join(with_events),
            None if std::mem::take(&mut self.pending.prepares) => Step::Prepare,
            None if is_paused => Step::Pause,
            None if matches!(step, Step::Flush) => self.replies.take_wait().unwrap_or(step),
            None => step,
        }
    }

    /// Discards the replies of reads that must run again: restores the output length and the reply mode from before them.
    fn drop_replies(&mut self, (bytes, reply_mode): (usize, ReplyMode), output: &mut Vec<u8>) {
        output.truncate(bytes);
        self.replies.reply_mode = reply_mode;
        // A later command may have requested the close. It will be dispatched again.
        self.replies.closing = None;
        // The parser may have seen a part of the next command.
        self.parser = Parser::new();
    }

    #[inline(always)]
    fn taken(&mut self, taken: Taken<'_>, output: &mut Vec<u8>) -> Outcome {
        match taken {
            Taken::Reply(reply) => {
                self.reply(&reply, output);
                reply.discard();
                Outcome::Replied
            }
            Taken::Batched => Outcome::Batched,
            Taken::Later => Outcome::Later,
        }
    }

    /// Appends the replies to the batch of [`Step::Submit`] or [`Step::Wait`]. `request` is the input that led to it.
    ///
    /// If the batch has stopped early because its replies are large, returns its remaining commands. The caller sends the output, submits
    /// them, and calls this again.
    pub(crate) fn answer(
        &mut self,
        batch: Box<Batch>,
        request: &[u8],
        output: &mut Vec<u8>,
        server: &CoreServer,
    ) -> Option<Box<Batch>> {
        let mut suppressed = std::mem::take(&mut self.replies.suppressed);
        let kept = self.replies.are_kept;
        self.replies.are_kept |= batch.may_write();
        let bytes = batch.reply_bytes();
        let is_large = bytes >= HELD_BYTES;
        // Reserve the exact size: while a buffer grows by doubling, its old and new allocations together can take three times the size of
        // the replies, and each step copies them.
        if bytes > FLUSH_BYTES
            && (self.replies.are_kept || bytes <= self.shared.output_limit_bytes())
        {
            output.reserve_exact(bytes + FLUSH_BYTES.min(bytes / 8));
        }
        let replies = self.state.complete(batch);
        let request = match replies.returned {
            0 => request,
            count => self.note_unexecuted(count, request),
        };
        let rest = replies.for_each(&server.pool, |reply| {
            let Some(reply) = reply else {
                return self.replies.close_for_lost_replies();
            };
            self.calls.note_reply(reply);
            if self.pending.begins_with_flush {
                self.pending.begins_with_flush = false;
                self.pending.drops_indexes = *reply == Reply::Ok;
            }
            let is_closing = self.replies.closing.is_some();
            if !self.pending.calls.is_empty()
                && let Reply::Array(replies) = reply
            {
                let calls = std::mem::take(&mut self.pending.calls);
                let mut exec = self.run_calls(calls, std::mem::take(replies), server);
                if exec.has_deferred() {
                    exec.is_silent = suppressed > 0 || is_closing;
                    self.pending.exec = Some(Box::new(exec));
                    return;
                }
                *reply = exec.into_reply();
            }
            if suppressed > 0 {
                suppressed -= 1;
            } else if is_large && !is_closing && !reply.is_error() {
                match self.replies.admit(output.len(), reply.size_bytes(), None) {
                    Ok(()) => render_freeing(
                        std::mem::replace(reply, Reply::Null),
                        self.replies.protocol,
                        output,
                    ),
                    Err(why) => self.refuse_reply(why, output),
                }
            } else if !is_closing {
                self.reply(reply, output);
            }
        });
        (self.replies.are_kept, self.replies.is_over_budget) = (kept, false);
        if rest.is_some() && self.replies.closing.is_none() {
            self.replies.suppressed = suppressed;
            return rest;
        }
        if self.pending.calls.capacity() > 0 {
            self.pending.calls = Vec::new();
        }
        self.calls.count_answered(request);
        (self.pending.joined, self.pending.publish_permit) = (None, None);
        self.client.counters.watched_keys.set(self.state.watched());
        if self.pending.exec.is_none() {
            output.append(&mut self.replies.pushes_after);
        }
        None
    }

    /// Whether [`Session::finish`] has anything to do.
    #[inline]
    pub(crate) fn must_finish(&self) -> bool {
        self.pending.awaits_freeing || self.pending.drops_indexes || self.pending.exec.is_some()
    }

    /// Completes the work that a batch has left: waits until the memory of a synchronous flush is freed, drops the search indexes of a
    /// flushed database, and runs the deferred commands of an `EXEC`. Await it after [`Session::answer`] for [`Step::Submit`], before the
    /// output is sent.
    #[inline]
    pub(crate) async fn finish(&mut self, output: &mut Vec<u8>, server: &CoreServer) {
        // The futures are boxed, so that they do not enlarge every connection's future.
        if std::mem::take(&mut self.pending.awaits_freeing) {
            Box::pin(server.core.store().lazy_frees_done()).await;
        }
        if std::mem::take(&mut self.pending.drops_indexes) {
            Box::pin(handlers::drop_indexes(server)).await;
        }
        if let Some(exec) = self.pending.exec.take() {
            let is_silent = exec.is_silent;
            let reply = Box::pin(exec.execute(self, server)).await;
            if !is_silent {
                render(&reply, self.replies.protocol, output);
            }
            output.append(&mut self.replies.pushes_after);
        }
    }

    /// Appends the reply for [`Step::Defer`].
    pub(crate) fn answer_deferred(
        &mut self,
        reply: &Reply<'_>,
        request: &[u8],
        output: &mut Vec<u8>,
    ) {
        if let count @ 1.. = std::mem::take(&mut self.pending.deferred_edits) {
            self.answer_edits(reply, count, output);
            return self.calls.count_answered(request);
        }
        self.calls.note_reply(reply);
        self.calls.count_answered(request);
        self.reply_first(output);
        if !self.replies.silent {
            self.reply(reply, output);
        }
        self.replies.is_over_budget = false;
        output.append(&mut self.replies.pushes_after);
    }

    /// Drops the reply of a command that runs under `CLIENT REPLY OFF` or `SKIP`.
    #[cold]
    fn suppress_reply(&mut self, outcome: Outcome, replied_bytes: usize, output: &mut Vec<u8>) {
        match outcome {
            Outcome::Replied => output.truncate(replied_bytes),
            // A count of leading replies is enough. `CLIENT REPLY` itself is never batched, so the suppressed commands are always the first
            // ones of their batch.
            Outcome::Batched => self.replies.suppressed += 1,
            Outcome::Published => self.pending.publications.silence_last(),
            Outcome::Later | Outcome::Deferred => {}
        }
    }

    #[inline(always)]
    fn reply(&mut self, reply: &Reply<'_>, output: &mut Vec<u8>) {
        self.calls.note_if_error(reply);
        if let Err(why) = self.replies.write(reply, output, None) {
            self.refuse_reply(why, output);
        }
    }

    /// Appends the reply to a read that can safely be repeated. Returns false if the reply does not fit the budget of all clients yet;
    /// nothing is appended then, and the read must run again later.
    #[inline(always)]
    fn reply_to_read(&mut self, reply: &Reply<'_>, output: &mut Vec<u8>, spare: &Spare) -> bool {
        self.calls.note_if_error(reply);
        match self.replies.write(reply, output, Some(spare)) {
            Ok(()) => {}
            Err(Unwritten::OverBudget) => return false,
            Err(why) => self.refuse_reply(why, output),
        }
        true
    }

    /// Appends the output that must precede the reply of a session command: queued messages, and the earlier replies of a command that has
    /// several, such as `SUBSCRIBE`.
    fn reply_first(&mut self, output: &mut Vec<u8>) {
        output.append(&mut self.replies.pushes_before);
        for reply in std::mem::take(&mut self.replies.leading) {
            self.reply(&reply, output);
        }
    }

    #[cold]
    fn refuse_reply(&mut self, why: Unwritten, output: &mut Vec<u8>) {
        self.state.fence.raise(match why {
            Unwritten::OverLimit => refusals::BEHIND_TOO_LARGE,
            Unwritten::NoMemory | Unwritten::OverBudget => why.reply(),
        });
        let refusal = why.reply();
        self.calls.note_if_error(&refusal);
        render(&refusal, self.replies.protocol, output);
    }
}
