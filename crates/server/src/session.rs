//! The RESP front end of one connection: parses commands, runs those of the connection, passes the others to the coordinator,
//! and encodes the replies in order.
//!
//! A [`Session`] lasts as long as its connection, and a [`Taking`] for one round over the input. [`Replies`] decides what reaches the
//! output, [`CallStats`] counts the calls, and [`Pending`] holds what they have left to others. [`handlers`] has the commands of the
//! connection.

mod access;
mod asked;
mod cluster;
mod counting;
mod early;
pub(crate) mod export;
pub(crate) mod handlers;
mod listening;
mod origin;
mod render;
mod replies;
mod returning;
mod scripts;
mod showing;
mod taking;
mod transaction;
mod window;

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::Clock;
use base::spare::Spare;
use commands::Reply;
use coordinator::message::Message;
use coordinator::{Batch, EarlyReads, Hold, Round, Taken, refusals};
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

pub(crate) use asked::Asked;
use asked::Pending;
use counting::CallStats;
use handlers::SyncOptions;
use origin::Origin;
use render::{render, render_freeing};
use replies::{Replies, Silence, Unwritten};
use scripts::TrackedScripts;
use taking::{Outcome, Taking};

/// With this much to send, replies go out before further commands are taken.
const FLUSH_BYTES: usize = 256 << 10;
/// The same while replies are held back behind a [`coordinator::Fence`].
const HELD_BYTES: usize = 16 << 20;

/// What a connection is to do after a session has taken commands.
pub(crate) enum Step {
    /// Send the output and read more.
    NeedsInput,
    /// Hand these to their shards, let [`Session::answer`] answer, and come again.
    Submit(Box<Batch>),
    /// Send nothing before [`Session::confirm`] has said whether the input is done with, and come again.
    Confirm,
    /// Send the output, hand this command to its shard, and let [`Session::answer`] answer once a key has something
    /// for it or the time is over.
    Wait {
        /// The command.
        batch: Box<Batch>,
        /// How long it waits; for ever if none.
        timeout: Option<Duration>,
    },
    /// Have this done, let [`Session::answer_asked`] answer, and come again.
    Ask(Asked),
    /// Hand these out, let [`Session::answer_publications`] answer, and come again.
    Publish(Publications),
    /// Send the output, await [`Session::join`] with this argument, and come again.
    Join(bool),
    /// Send the output, await [`Session::prepare_searches`], and come again.
    Prepare,
    /// Send the output, and come again once the budget of clients has room for a reply, or at that time. Only for sockets.
    AwaitRoom {
        /// The size of the reply.
        bytes: usize,
        /// The command gets `TRYAGAIN` then.
        until: Instant,
    },
    /// Send the output and come again.
    Flush,
    /// Send the output and come again once a pause is over.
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
    /// Whether it has sent a data command or published.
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
    /// Present once it has sent a script.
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

    /// What others may know of the client.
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

    /// See [`coordinator::Fence::hold`].
    pub(crate) fn hold(&mut self, mid_command: bool) -> Hold {
        self.state.fence.hold(
            SystemClock.monotonic(),
            self.calls.began.elapsed(),
            mid_command,
        )
    }

    /// Whether its batch has been in flight for longer than a client takes to send and close.
    pub(crate) fn has_waited(&self) -> bool {
        self.calls.began.elapsed() >= Duration::from_millis(100)
    }

    /// The client has closed its connection while a batch is in flight.
    pub(crate) fn note_hang_up(&self) {
        let hang_up = &self.state.hang_up;
        match self.has_waited() && !hang_up.is_set() {
            true => hang_up.give_up(),
            false => hang_up.set(),
        }
    }

    /// Leaves the current command to others. The reply is shown only in a transaction that does not wait for theirs.
    pub(crate) fn ask(&mut self, asked: Asked) -> Reply<'static> {
        self.pending.asked = Some(asked);
        Reply::Ok
    }

    /// The same for a command that is not run by a handler.
    fn defer(&mut self, asked: Asked) -> Outcome {
        self.pending.asked = Some(asked);
        Outcome::Asked
    }

    /// The reply of a command that is done once the other nodes have taken the message.
    pub(crate) fn broadcast(&mut self, message: &Message<'_>) -> Reply<'static> {
        match self.shared.store().has_peers() {
            true => self.ask(Asked::Broadcast(message.encode())),
            false => Reply::Ok,
        }
    }

    /// Shows the state of the connection in `CLIENT LIST`.
    #[inline]
    fn note_state(&mut self) {
        let counters = &self.client.counters;
        counters.watched_keys.set(self.state.watched());
        let queued_bytes = self.state.queued_bytes();
        counters.queued_bytes.set(queued_bytes);
        self.client.account.hold(Buffer::Queued, queued_bytes);
        self.client.note_queued(self.state.queued());
    }

    /// `READONLY` or `READWRITE`.
    pub(crate) fn set_read_only(&mut self, read_only: bool) {
        self.state.read_only = read_only;
        self.client.described().read_only = read_only;
        self.state.stale = read_only && self.shared.settings.serves_stale_data();
    }

    /// The client has sent something.
    pub(crate) fn note_activity(&self) {
        self.client.note_activity(self.shared.about_now());
    }

    /// Back to the state of a new connection, as `RESET` asks for.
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

    /// Takes the commands at the front of `input` and appends their replies to `output`. `consumed`
    /// is set to how many bytes of `input` are done with.
    pub(crate) fn take_commands(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        output: &mut Vec<u8>,
        server: &CoreServer,
    ) -> Step {
        self.take_commands_if(
            input,
            consumed,
            output,
            server,
            |guard| guard.still_valid(),
            None,
        )
    }

    /// As [`Session::take_commands`]; `still_valid` says whether what was read under a guard is. With `early`, it may return
    /// [`Step::Confirm`].
    pub(crate) fn take_commands_if(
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
        if self.state.read_only {
            self.state.stale = self.shared.settings.serves_stale_data();
        }
        if let Origin::ClusterPort(cluster) = &mut self.origin {
            cluster.refresh(&self.client);
        }
        self.replies.set_limit(self.shared.output_limit_bytes());
        let lookups = Lookups::of_thread();
        self.calls.began = Stopwatch::start();
        let mut taking = Taking {
            server,
            output,
            input,
            consumed: 0,
            commands: 0,
            current: None,
            inner: None,
            replied: server.buffers.take_calls(),
            since: self.calls.began,
            replied_from: 0,
            unanswered_from: None,
            paused: self.paused(),
            held: false,
            is_loading,
            monitored: self.shared.monitors.any(),
            silence: self.replies.silence,
            caching: false,
            last: None,
            round: Round::new(&*server.core, &server.pool, still_valid),
        };
        // A round that is repeated would show its commands twice, and use up CLIENT CACHING.
        if let Some(early) = early
            && !taking.monitored
            && taking.paused == Paused::Nothing
            && self.tracked.is_none()
        {
            taking.round.allow_early_reads(early);
        }
        let mut step = loop {
            let step = taking.take_some(self, input);
            match taking.round.rewind() {
                None => break step,
                Some(mark) => taking.rewind(self, &mark),
            }
        };
        if !self.pending.publications.is_empty() && taking.round.has_batch() {
            taking.batch_publications(self);
        }
        self.note_state();
        if taking.commands > 0 {
            self.client.counters.pipelined.add(taking.commands);
            self.client.counters.pipelines.add(1);
        }
        *consumed = taking.consumed;
        self.calls
            .stats
            .note_lookups(Lookups::of_thread().since(lookups));
        if taking.round.awaits_confirmation() {
            assert!(
                !taking.round.has_batch() && !taking.held && self.pending.publications.is_empty(),
                "another step would send the replies"
            );
            self.calls.await_replied(&mut taking);
            step = Step::Confirm;
        }
        self.calls.count_replied(&mut taking);
        server.buffers.give_calls(taking.replied);
        self.calls.unanswered_from = taking.unanswered_from.unwrap_or_default();
        if let Some(name) = taking.last {
            self.calls.note_command(name, self.state.db);
        }
        self.pending
            .joined
            .take_if(|_| self.pending.calls.is_empty());
        let batch = taking.round.finish(&mut self.state);
        if self.pending.returnable.is_some() {
            let blocks = batch.as_ref().is_some_and(|it| it.blocks().is_some());
            self.keep_returnable(&input[..*consumed], blocks);
        }
        // With a batch, the step comes again once that is answered.
        match batch {
            Some(batch) => match batch.blocks() {
                Some(timeout) => Step::Wait { batch, timeout },
                None => Step::Submit(batch),
            },
            None if !self.pending.publications.is_empty() => {
                Step::Publish(std::mem::take(&mut self.pending.publications))
            }
            None if let Some(with_events) = self.pending.joins.take() => Step::Join(with_events),
            None if std::mem::take(&mut self.pending.prepares) => Step::Prepare,
            None if taking.held => Step::Pause,
            None if matches!(step, Step::Flush) => self.replies.take_wait().unwrap_or(step),
            None => step,
        }
    }

    /// Drops the replies to the reads since the output had that length, and the client wanted that.
    fn drop_replies(&mut self, (bytes, silence): (usize, Silence), output: &mut Vec<u8>) {
        output.truncate(bytes);
        self.replies.silence = silence;
        // A later command may have asked for it, and comes again.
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

    /// Appends the replies to the batch of [`Step::Submit`] or [`Step::Wait`]. `taken` is the input that led to it.
    ///
    /// Returns the rest of a batch that has paused, which is to be submitted and answered once the output is sent.
    pub(crate) fn answer(
        &mut self,
        batch: Box<Batch>,
        taken: &[u8],
        output: &mut Vec<u8>,
        server: &CoreServer,
    ) -> Option<Box<Batch>> {
        let mut left_out = std::mem::take(&mut self.replies.left_out);
        let kept = self.replies.are_kept;
        self.replies.are_kept |= batch.may_write();
        let bytes = batch.reply_bytes();
        let is_large = bytes >= HELD_BYTES;
        // A buffer that doubles as it fills would need three times their size.
        if is_large && (self.replies.are_kept || bytes <= self.shared.output_limit_bytes()) {
            output.reserve_exact(bytes + FLUSH_BYTES);
        }
        let replies = self.state.complete(batch);
        let taken = match replies.returned {
            0 => taken,
            count => self.note_returned(count, taken),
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
                if exec.asks_others() {
                    exec.is_silent = left_out > 0 || is_closing;
                    self.pending.exec = Some(Box::new(exec));
                    return;
                }
                *reply = exec.into_reply();
            }
            if left_out > 0 {
                left_out -= 1;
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
        (self.replies.are_kept, self.replies.lacks_room) = (kept, false);
        if rest.is_some() && self.replies.closing.is_none() {
            self.replies.left_out = left_out;
            return rest;
        }
        if self.pending.calls.capacity() > 0 {
            self.pending.calls = Vec::new();
        }
        self.calls.count_answered(taken);
        (self.pending.joined, self.pending.room) = (None, None);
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

    /// To be awaited after [`Session::answer`] for [`Step::Submit`], before the output is sent.
    #[inline]
    pub(crate) async fn finish(&mut self, output: &mut Vec<u8>, server: &CoreServer) {
        // The futures are boxed, so that they do not enlarge that of every connection.
        if std::mem::take(&mut self.pending.awaits_freeing) {
            Box::pin(server.core.store().lazy_frees_done()).await;
        }
        if std::mem::take(&mut self.pending.drops_indexes) {
            Box::pin(handlers::drop_indexes(server)).await;
        }
        if let Some(exec) = self.pending.exec.take() {
            let is_silent = exec.is_silent;
            let reply = Box::pin(exec.carry_out(self, server)).await;
            if !is_silent {
                render(&reply, self.replies.protocol, output);
            }
            output.append(&mut self.replies.pushes_after);
        }
    }

    /// Appends the answer to [`Step::Ask`].
    pub(crate) fn answer_asked(&mut self, reply: &Reply<'_>, taken: &[u8], output: &mut Vec<u8>) {
        self.calls.note_reply(reply);
        self.calls.count_answered(taken);
        self.reply_first(output);
        if !self.replies.silent {
            self.reply(reply, output);
        }
        self.replies.lacks_room = false;
        output.append(&mut self.replies.pushes_after);
    }

    /// Drops the reply of a command that the client wants none of.
    #[cold]
    fn leave_out(&mut self, outcome: Outcome, replied_bytes: usize, output: &mut Vec<u8>) {
        match outcome {
            Outcome::Replied => output.truncate(replied_bytes),
            // Whatever was batched before it is silent too: `CLIENT REPLY` itself is never batched.
            Outcome::Batched => self.replies.left_out += 1,
            Outcome::Published => self.pending.publications.silence_last(),
            Outcome::Later | Outcome::Asked => {}
        }
    }

    #[inline(always)]
    fn reply(&mut self, reply: &Reply<'_>, output: &mut Vec<u8>) {
        self.calls.note_if_error(reply);
        if let Err(why) = self.replies.write(reply, output, None) {
            self.refuse_reply(why, output);
        }
    }

    /// The same for a read that can run again. Returns false if it must, because its large reply has no room yet.
    #[inline(always)]
    fn reply_to_read(&mut self, reply: &Reply<'_>, output: &mut Vec<u8>, spare: &Spare) -> bool {
        self.calls.note_if_error(reply);
        match self.replies.write(reply, output, Some(spare)) {
            Ok(()) => {}
            Err(Unwritten::NoRoom) => return false,
            Err(why) => self.refuse_reply(why, output),
        }
        true
    }

    /// Appends the messages and the further replies that come before the reply of a command of the connection.
    fn reply_first(&mut self, output: &mut Vec<u8>) {
        output.append(&mut self.replies.pushes_before);
        for reply in std::mem::take(&mut self.replies.several) {
            self.reply(&reply, output);
        }
    }

    #[cold]
    fn refuse_reply(&mut self, why: Unwritten, output: &mut Vec<u8>) {
        self.state.fence.raise(match why {
            Unwritten::OverLimit => refusals::BEHIND_TOO_LARGE,
            Unwritten::NoMemory | Unwritten::NoRoom => why.reply(),
        });
        let refusal = why.reply();
        self.calls.note_if_error(&refusal);
        render(&refusal, self.replies.protocol, output);
    }
}
