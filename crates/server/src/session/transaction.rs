//! Commands of the connection inside MULTI: they are queued by the coordinator, and run here once EXEC has succeeded.
//!
//! They run in order. A change of settings or users is committed before the next one runs, and its outcome is its reply.

use std::vec;

use commands::{DB_OUT_OF_RANGE, Flags, Reply, Role, Spec, Traits};
use coordinator::searching::{self, Prepared};
use coordinator::{LocalCall, Taken};
use platform::Stopwatch;

use super::listening::{count_reply, subscribes};
use super::taking::{Outcome, Taking};
use super::{Asked, Session};
use crate::messaging::pubsub::{Joining, Publications};
use crate::session::handlers::{self, selected};
use crate::session::render::render;
use crate::shared::CoreServer;
use crate::stats::Counted;

/// The replies of a transaction, of which some may still need the answers of other nodes.
pub(crate) struct PendingExec {
    replies: Vec<Reply<'static>>,
    /// The session's commands that have not run yet, and the shard's replies that follow `replies`.
    rest: (vec::IntoIter<LocalCall>, vec::IntoIter<Reply<'static>>),
    /// [`Pending::joined`](super::asked::Pending::joined), for the subscriptions among `rest`.
    joined: Option<(Joining, bool)>,
    /// Each with the position of its reply.
    asks: Vec<(usize, Asked)>,
    /// The positions of the messages that were not logged with the transaction, and these.
    unsent: (Vec<usize>, Publications),
    /// The client wants no reply.
    pub(super) is_silent: bool,
}

impl PendingExec {
    pub(super) fn asks_others(&self) -> bool {
        !self.asks.is_empty() || !self.unsent.0.is_empty()
    }

    pub(super) fn into_reply(self) -> Reply<'static> {
        Reply::Array(self.replies)
    }

    /// Awaits the answers of other nodes, and runs the remaining commands.
    pub(super) async fn carry_out(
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
        for (position, asked) in std::mem::take(&mut self.asks) {
            self.replies[position] = asked.carry_out(server).await;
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
    /// Whether commands are queued.
    #[inline]
    pub(crate) fn in_transaction(&self) -> bool {
        self.state.queued().is_some()
    }

    /// Why the open transaction cannot take this command for lack of memory.
    pub(super) fn refusal_to_queue(&self, spec: &Spec, args: &[&[u8]]) -> Option<Reply<'static>> {
        if spec.flags.contains(Flags::DENYOOM) && self.shared.is_over_maxmemory() {
            return Some(commands::eviction::OOM);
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

    /// Puts the replies of the session's own commands among those of the shard.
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
            asks: Vec::new(),
            unsent: Default::default(),
            is_silent: false,
        };
        self.continue_calls(exec, server)
    }

    /// Runs the remaining commands, up to the first that changes settings or users.
    fn continue_calls(&mut self, exec: PendingExec, server: &CoreServer) -> PendingExec {
        let (mut all, (mut calls, mut replies)) = (exec.replies, exec.rest);
        let (mut asks, mut unsent) = (Vec::new(), Vec::new());
        while !matches!(asks.last(), Some((_, Asked::Configure(_))))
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
            let mut reply = command.map_or(Reply::Null, |command| (command.run)(self, &args));
            match self.pending.asked.take() {
                Some(Asked::Search(mut search)) => {
                    search.queued = waiting.zip(place);
                    asks.push((all.len(), Asked::Search(search)));
                }
                Some(Asked::Purge) => server.core.store().begin_memory_purge(),
                Some(
                    asked @ (Asked::Client(..)
                    | Asked::Clients(_)
                    | Asked::Configure(_)
                    | Asked::Pause(_)
                    | Asked::Info(_)
                    | Asked::Broadcast(_)
                    | Asked::PubSub(_)),
                ) => asks.push((all.len(), asked)),
                _ => {}
            }
            // The array has room for one reply to a command. Further confirmations of subscriptions follow it.
            self.replies
                .pushes_after
                .append(&mut self.replies.pushes_before);
            if matches!(
                spec.role,
                Role::Subscribe | Role::SubscribePatterns | Role::Unsubscribe
            ) {
                self.replies.several.push(reply);
                reply = self.replies.several.remove(0);
            }
            for surplus in std::mem::take(&mut self.replies.several) {
                render(
                    &surplus,
                    self.replies.protocol,
                    &mut self.replies.pushes_after,
                );
            }
            if let Some(awaited) = self.pending.take_awaited(server) {
                asks.push((
                    all.len(),
                    Asked::Events(awaited, Box::new(Ok(reply.clone()))),
                ));
            }
            // A search is counted with the replies of the shard.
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
            asks,
            unsent: (unsent, std::mem::take(&mut self.pending.publications)),
            is_silent: exec.is_silent,
        }
    }
}

impl Taking<'_> {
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
        let of_indexes = || searching::refusal_to_queue(&session.state, spec, args);
        if let Some(refusal) = session.refusal_to_queue(spec, args).or_else(of_indexes) {
            return self.refuse(session, refusal);
        }
        let selects = (spec.role == Role::Select).then(|| selected(session, args[1]));
        let args = match &selects {
            // The next commands are queued for the old database, so it must fail even if `databases` is raised before EXEC.
            Some(Err(refusal)) if *refusal == DB_OUT_OF_RANGE => &[args[0], commands::cross::NO_DB],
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
        if !searching::unprepared(session.state.queued_calls()).is_empty()
            && session.state.may_exec()
        {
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
                // It may have had CLIENT PAUSE.
                self.paused = session.shared.pause.state(|| session.shared.now());
                if exec.asks_others() {
                    return session.defer(Asked::Exec(Box::new(exec)));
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
