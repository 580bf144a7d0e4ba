//! Session commands inside MULTI: they are queued by the coordinator, and run here once EXEC has succeeded.
//!
//! The commands run in order. A change of settings or users is committed before the next one runs, and its outcome is its reply.

use std::vec;

use coordinator::searching::Prepared;
use coordinator::{LocalCall, Taken};
use engine::{DB_OUT_OF_RANGE, Flags, Reply, Role, Spec, Traits};
use platform::Stopwatch;

use super::dispatch::{Dispatcher, Outcome};
use super::pubsub::{count_reply, subscribes};
use super::{Deferred, Session};
use crate::messaging::pubsub::{Joining, Publications};
use crate::session::handlers::{self, selected};
use crate::session::render::render;
use crate::shared::CoreServer;
use crate::stats::Counted;

/// The replies of a transaction, of which some may still need the answers of other nodes.
pub(crate) struct PendingExec {
    replies: Vec<Reply<'static>>,
    /// The session commands that have not run yet, and the shard's replies that are not yet merged into `replies`.
    rest: (vec::IntoIter<LocalCall>, vec::IntoIter<Reply<'static>>),
    /// The result of the node's wait to catch up with the log before `EXEC` (`Pending::joined`). The subscriptions among `rest` need it.
    joined: Option<(Joining, bool)>,
    /// The deferred commands, each with the position of its reply.
    deferred_calls: Vec<(usize, Deferred)>,
    /// The `PUBLISH` and `SPUBLISH` messages that are still to be published, because they were not logged with the transaction, and the
    /// positions of their replies.
    unsent: (Vec<usize>, Publications),
    /// The reply is suppressed.
    pub(super) is_silent: bool,
}

impl PendingExec {
    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred_calls.is_empty() || !self.unsent.0.is_empty()
    }

    pub(super) fn into_reply(self) -> Reply<'static> {
        Reply::Array(self.replies)
    }

    /// Awaits the answers of other nodes, and runs the remaining commands.
    pub(super) async fn execute(
        mut self,
        session: &mut Session,
        server: &CoreServer,
    ) -> Reply<'static> {
        self.await_answers(server).await;
        while self.rest.0.len() > 0 {
            session.pending.joined = self.joined.take();
            self = session.continue_calls(self, server);
            session.pending.joined = None;
            self.await_answers(server).await;
        }
        self.into_reply()
    }

    async fn await_answers(&mut self, server: &CoreServer) {
        for (position, deferred) in std::mem::take(&mut self.deferred_calls) {
            self.replies[position] = deferred.execute(server).await;
        }
        if !self.unsent.0.is_empty() {
            let counts = server.publish(&self.unsent.1).await;
            for (at, position) in self.unsent.0.iter().enumerate() {
                self.replies[*position] = count_reply(&counts, at);
            }
        }
    }
}

impl Session {
    /// Whether the client is between `MULTI` and `EXEC`.
    #[inline]
    pub(crate) fn in_transaction(&self) -> bool {
        self.state.queued().is_some()
    }

    /// The `OOM` refusal, if there is no memory to queue this command.
    pub(super) fn refusal_to_queue(&self, spec: &Spec, args: &[&[u8]]) -> Option<Reply<'static>> {
        if spec.flags.contains(Flags::DENYOOM) && self.shared.is_over_maxmemory() {
            return Some(engine::eviction::OOM);
        }
        let (limit, _) = self.shared.config.caps_bytes();
        let bytes = self.state.queued_bytes() + args.iter().map(|arg| arg.len()).sum::<usize>();
        (bytes > limit).then(|| {
            Reply::error(format_args!(
                "OOM the transaction is larger than {} MiB, an eighth of this node's memory; split it up",
                limit >> 20
            ))
        })
    }

    /// Ends the transaction without running it.
    pub(crate) fn discard(&mut self) {
        self.state.discard();
        self.calls.queued.clear();
    }

    /// Runs the session commands of a transaction, and merges their replies with those of the shard.
    pub(super) fn run_calls(
        &mut self,
        calls: Vec<LocalCall>,
        replies: Vec<Reply<'static>>,
        server: &CoreServer,
    ) -> PendingExec {
        let exec = PendingExec {
            replies: Vec::with_capacity(replies.len() + calls.len()),
            rest: (calls.into_iter(), replies.into_iter()),
            joined: None,
            deferred_calls: Vec::new(),
            unsent: Default::default(),
            is_silent: false,
        };
        self.continue_calls(exec, server)
    }

    /// Runs the remaining commands, up to the first that changes settings or users.
    fn continue_calls(&mut self, exec: PendingExec, server: &CoreServer) -> PendingExec {
        let (mut all, (mut calls, mut replies)) = (exec.replies, exec.rest);
        let (mut deferred_calls, mut unsent) = (Vec::new(), Vec::new());
        while !matches!(deferred_calls.last(), Some((_, Deferred::Configure(_))))
            && let Some(call) = calls.next()
        {
            let (position, spec, args) = (call.position, call.spec, &call.args);
            while all.len() < position
                && let Some(reply) = replies.next()
            {
                all.push(reply);
            }
            let place = call.has_place().then(|| replies.next()).flatten();
            let waiting = match call.prepared {
                Some(Prepared::Answered(reply)) => {
                    if place.is_none() {
                        self.calls.count_queued(spec, &reply, Stopwatch::start());
                    }
                    all.push(reply);
                    continue;
                }
                Some(Prepared::Waiting(waiting)) => Some(waiting),
                None => None,
            };
            unsent.extend((spec.role == Role::Publish).then_some(all.len()));
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            let since = Stopwatch::start();
            let command = handlers::by_name(args[0]);
            let reply = command.map_or(Reply::Null, |command| (command.run)(self, &args));
            match self.pending.deferred.take() {
                Some(Deferred::Search(mut search)) => {
                    search.queued = waiting.zip(place);
                    deferred_calls.push((all.len(), Deferred::Search(search)));
                }
                Some(Deferred::Purge) => server.core.store().begin_memory_purge(),
                Some(
                    deferred @ (Deferred::Client(..)
                    | Deferred::Clients(_)
                    | Deferred::Configure(_)
                    | Deferred::Pause(_)
                    | Deferred::Info(_)
                    | Deferred::Broadcast(_)
                    | Deferred::PubSub(_)),
                ) => deferred_calls.push((all.len(), deferred)),
                _ => {}
            }
            let reply = self.move_pushes_behind_exec(spec, reply);
            if let Some(awaited) = self.pending.take_awaited(server) {
                deferred_calls.push((
                    all.len(),
                    Deferred::Events(awaited, Box::new(Ok(reply.clone()))),
                ));
            }
            // Do not add a search to the command statistics here. It has a placeholder among the shard's replies, and is counted with
            // those.
            if spec.role != Role::SearchIndex {
                self.calls.count_queued(spec, &reply, since);
            }
            all.push(reply);
        }
        let is_done = calls.len() == 0;
        if is_done {
            all.extend(&mut replies);
            if let Some(tracked) = &mut self.tracked {
                tracked.options.caching = false;
            }
        }
        PendingExec {
            replies: all,
            rest: (calls, replies),
            joined: self.pending.joined.take_if(|_| !is_done),
            deferred_calls,
            unsent: (unsent, std::mem::take(&mut self.pending.publications)),
            is_silent: exec.is_silent,
        }
    }

    /// Returns the reply that stands for a command in the array of `EXEC`, and queues its other output to follow that array.
    fn move_pushes_behind_exec(
        &mut self,
        spec: &Spec,
        mut reply: Reply<'static>,
    ) -> Reply<'static> {
        // The array holds one reply per command. Further confirmations of subscriptions follow the array.
        self.replies
            .pushes_after
            .append(&mut self.replies.pushes_before);
        if matches!(
            spec.role,
            Role::Subscribe | Role::SubscribePatterns | Role::Unsubscribe
        ) {
            self.replies.leading.push(reply);
            reply = self.replies.leading.remove(0);
        }
        for surplus in std::mem::take(&mut self.replies.leading) {
            render(
                &surplus,
                self.replies.protocol,
                &mut self.replies.pushes_after,
            );
        }
        reply
    }
}

impl Dispatcher<'_> {
    pub(super) fn queue_call(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Outcome {
        if spec.has(Traits::OF_CLUSTER) || spec.flags.contains(Flags::NO_MULTI) {
            return self.refuse(
                session,
                Reply::error("ERR Command not allowed inside a transaction"),
            );
        }
        let of_indexes = || session.state.refusal_to_queue_search(spec, args);
        if let Some(refusal) = session.refusal_to_queue(spec, args).or_else(of_indexes) {
            return self.refuse(session, refusal);
        }
        let selects = (spec.role == Role::Select).then(|| selected(session, args[1]));
        let args = match &selects {
            // The index is out of range now, so the following commands are queued for the current database. Replace the index with one that
            // is never valid, so that the `SELECT` still fails if `databases` is raised before `EXEC`.
            Some(Err(refusal)) if *refusal == DB_OUT_OF_RANGE => &[args[0], engine::cross::NO_DB],
            _ => args,
        };
        let selects = selects.and_then(Result::ok);
        let calls = session.state.queued_calls().len();
        let taken = self
            .round
            .queue_local(&mut session.state, spec, args, selects);
        let queued = session.state.queued_calls().get(calls);
        if queued.is_some_and(LocalCall::has_place) {
            session.uses_cluster = true;
            session.calls.queued.push(Some(Counted::of(spec)), false);
        }
        session.taken(taken, self.output)
    }

    pub(super) fn exec(&mut self, session: &mut Session) -> Outcome {
        let calls = session.state.queued_calls().iter();
        if let Some(with_events) = calls.filter_map(|it| subscribes(it.spec, &it.args)).max()
            && (!self.round.settle() || session.must_join(with_events))
        {
            return Outcome::Later;
        }
        if !session.state.unprepared_searches().is_empty() && session.state.may_exec() {
            session.pending.prepares = self.round.settle();
            return Outcome::Later;
        }
        let endpoint = Some(&self.server.core.store().calls);
        let slots = || self.server.core.store().slot_map();
        (session.calls.stats.samplers).note_exec(&session.state, slots);
        let (mut taken, calls) = self.round.exec(&mut session.state, endpoint);
        session.log_denial(true);
        match (&mut taken, calls) {
            (Taken::Later, _) => {}
            (_, None) => session.calls.queued.clear(),
            (Taken::Reply(reply), Some(calls)) => {
                let exec = session.run_calls(calls, Vec::new(), self.server);
                // The transaction may have contained CLIENT PAUSE.
                self.paused = session.shared.pause.state(|| session.shared.now());
                if exec.has_deferred() {
                    return session.defer(Deferred::Exec(Box::new(exec)));
                }
                *reply = exec.into_reply();
            }
            (Taken::Batched, Some(calls)) => {
                self.inner = Some(std::mem::take(&mut session.calls.queued));
                session.pending.calls = calls;
            }
        }
        let outcome = session.taken(taken, self.output);
        self.output.append(&mut session.replies.pushes_after);
        outcome
    }
}
