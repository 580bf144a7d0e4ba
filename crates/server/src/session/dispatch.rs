//! One *round*: a pass over a connection's buffered input. Each command is checked, and then answered immediately, batched for its shards,
//! or deferred.

use base::ShardId;
use coordinator::{Round, Taken, refusals};
use engine::{Categories, Command, Flags, Handler, Reply, Role, Spec, Traits};
use platform::Stopwatch;
use resp::{Parser, ProtocolError};
use runtime::{Core, ReadGuard};

use super::handlers::{self, SessionCommand};
use super::pubsub::subscribes;
use super::{Deferred, ReplyMode, Session, Step};
use crate::access::audit;
use crate::clients::pause::Paused;
use crate::node::loading;
use crate::shared::CoreServer;
use crate::stats::{Calls, Counted, End};

/// The result of dispatching one command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The reply is in the output.
    Replied,
    /// The command was batched for its shards.
    Batched,
    /// The command was not consumed, and is dispatched again in a later round. It must wait, for example until the batch is answered, or
    /// until earlier reads whose lease has ended have run again.
    Later,
    /// The command's reply must be awaited. The connection does that after the round; see [`Session::defer_reply`].
    Deferred,
    /// The command's message is queued with other publications.
    Published,
}

/// The state of one round.
pub(super) struct Dispatcher<'s> {
    pub(super) server: &'s CoreServer,
    pub(super) output: &'s mut Vec<u8>,
    /// The input of the round. Its first `consumed` bytes are dispatched.
    pub(super) input: &'s [u8],
    pub(super) consumed: usize,
    /// The number of dispatched commands.
    pub(super) commands: usize,
    /// The statistics key of the current command, once it has passed its checks.
    pub(super) current: Option<Counted>,
    /// If the current command is `EXEC`, the calls that its transaction has queued, for the statistics.
    pub(super) inner: Option<Calls>,
    /// The calls that were answered immediately and are not counted yet.
    pub(super) replied: Calls,
    /// The start time of `replied`. `replied_from` is its input offset.
    pub(super) since: Stopwatch,
    pub(super) replied_from: usize,
    /// The input offset of the first command that was not answered immediately.
    pub(super) unanswered_from: Option<usize>,
    /// The commands that `CLIENT PAUSE` suspends. `held` is set if the current command must wait for a pause or for loading.
    pub(super) paused: Paused,
    pub(super) held: bool,
    /// Whether the node was loading when the round began.
    pub(super) is_loading: bool,
    /// Whether any node has a `MONITOR` client.
    pub(super) monitored: bool,
    /// The state of `CLIENT REPLY` before the current command; `caching` is that of `CLIENT CACHING`. Both are restored if the command must
    /// be dispatched again.
    pub(super) reply_mode: ReplyMode,
    pub(super) caching: bool,
    /// The name of the last accepted command.
    pub(super) last: Option<&'static str>,
    pub(super) round: Round<'s, Core, Mark>,
}

/// A position between two commands.
pub(super) struct Mark {
    consumed: usize,
    replied_bytes: usize,
    reply_mode: ReplyMode,
    replied: End,
}

impl<'s> Dispatcher<'s> {
    /// Begins a round over `input`.
    #[inline]
    pub(super) fn new(
        session: &Session,
        server: &'s CoreServer,
        (input, output): (&'s [u8], &'s mut Vec<u8>),
        is_loading: bool,
        still_valid: fn(&ReadGuard<'_>) -> bool,
    ) -> Dispatcher<'s> {
        Dispatcher {
            server,
            output,
            input,
            consumed: 0,
            commands: 0,
            current: None,
            inner: None,
            replied: server.buffers.take_calls(),
            since: session.calls.began,
            replied_from: 0,
            unanswered_from: None,
            paused: session.paused(),
            held: false,
            is_loading,
            monitored: session.shared.monitors.any(),
            reply_mode: session.replies.reply_mode,
            caching: false,
            last: None,
            round: Round::new(&*server.core, &server.pool, still_valid),
        }
    }

    /// Undoes the reads since `mark`, so that they run again: the leader's lease ended while they ran, so their results may be stale. Only
    /// statistics and `MONITOR` keep a trace of the first attempt.
    #[cold]
    pub(super) fn rewind(&mut self, session: &mut Session, mark: &Mark) {
        self.consumed = mark.consumed;
        self.replied.truncate(mark.replied);
        session.drop_replies((mark.replied_bytes, mark.reply_mode), self.output);
    }

    /// Dispatches one command, unless it must wait, and reports it to statistics and observers. `command` is `None` unless it is a data
    /// command.
    #[inline(always)]
    pub(super) fn dispatch_one(
        &mut self,
        session: &mut Session,
        command: Option<&'static Command>,
        args: &[&[u8]],
    ) -> Outcome {
        // Release the round's read lock on the keyspace first: `waits_for` may lock the keyspaces itself, to look up whether a script
        // writes.
        if self.paused != Paused::Nothing && !self.round.end_reading() {
            return Outcome::Later;
        }
        if self.paused != Paused::Nothing && session.waits_for(self.paused, args)
            || self.is_loading
                && session.state.access.is_authenticated()
                && handlers::awaits_load(args)
        {
            self.held = true;
            return Outcome::Later;
        }
        if self.round.may_block() && !Dispatcher::may_follow_blocking(session, command, args) {
            return Outcome::Later;
        }
        if let Some(tracked) = &session.tracked {
            self.caching = tracked.options.caching;
            session.note_keys(args);
        }
        let outcome = self.check_and_route(session, command, args);
        if self.round.may_block() && matches!(outcome, Outcome::Batched | Outcome::Published) {
            self.extend_blocking_tail(session);
        }
        session.calls.count(outcome, self);
        if let Some(spec) = session.calls.accepted
            && outcome != Outcome::Later
        {
            if self.monitored {
                session.feed_monitors(args);
            }
            if audit::may_concern(spec) {
                session.audit(
                    spec,
                    args,
                    outcome == Outcome::Replied && session.calls.failed,
                );
                if session.client.flags.throttled.get() {
                    self.paused = Paused::All;
                }
            }
        }
        outcome
    }

    /// Checks one command, and routes it as a data command or a session command.
    #[inline(always)]
    fn check_and_route(
        &mut self,
        session: &mut Session,
        command: Option<&'static Command>,
        args: &[&[u8]],
    ) -> Outcome {
        self.current = None;
        session.calls.failed = false;
        session.calls.accepted = None;
        self.reply_mode = session.replies.reply_mode;
        session.replies.begin_command();
        if !session.pending.publications.is_empty()
            && handlers::role_of(args[0]) != Role::Publish
            && !self.batch_publications(session)
        {
            return Outcome::Later;
        }
        if session.pending.edits.is_some() && !session.may_follow_edits(args) {
            return Outcome::Later;
        }
        let Some(command) = command else {
            return self.dispatch_session_command(session, args);
        };
        match self.check(session, &command.spec, args) {
            Ok(spec)
                if session.in_transaction()
                    && let Some(refusal) = session.refusal_to_queue(spec, args) =>
            {
                session.calls.count_rejected(&command.spec, args);
                self.refuse(session, refusal)
            }
            Ok(spec) => self.dispatch_data(session, command, Counted::of_data(command, spec), args),
            Err(refusal) => self.refuse(session, refusal),
        }
    }

    /// Checks arity and permissions. Returns the spec of the command or subcommand, or its refusal.
    #[inline(always)]
    fn check(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Result<&'static Spec, Reply<'static>> {
        match self.authorize(session, spec, args) {
            Ok(called) => {
                (self.last, session.calls.accepted) = (Some(called.name), Some(called));
                Ok(called)
            }
            Err(refusal) => {
                session.log_denial(session.in_transaction());
                session.calls.count_rejected(spec, args);
                Err(refusal)
            }
        }
    }

    #[inline(always)]
    fn authorize(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Result<&'static Spec, Reply<'static>> {
        let spec = spec.check(args)?;
        session.check_subscriber_mode(spec)?;
        match session.is_on_sentinel_port() {
            true => session.check_on_sentinel_port(spec, args)?,
            false => session.state.access.check(spec, args)?,
        }
        if self.is_loading && !spec.has(Traits::RUNS_WHILE_LOADING) {
            session.state.fence.raise(loading::LOADING);
            return Err(loading::LOADING);
        }
        Ok(spec)
    }

    #[inline(always)]
    fn dispatch_data(
        &mut self,
        session: &mut Session,
        command: &'static Command,
        counted: Counted,
        args: &[&[u8]],
    ) -> Outcome {
        session.uses_cluster = true;
        if command.spec.flags.contains(Flags::BLOCKING) {
            session.state.takes_back = self.may_batch_blocking(session);
        }
        if session.is_on_cluster_port()
            && let Some(outcome) = self.dispatch_on_cluster_port(session, command, counted, args)
        {
            return outcome;
        }
        let mark = Mark {
            consumed: self.consumed,
            replied_bytes: self.output.len(),
            reply_mode: self.reply_mode,
            replied: self.replied.end(),
        };
        let slots = || self.server.core.store().slot_map();
        (session.calls.stats.samplers).note_call(&command.spec, args, slots);
        let queued = session.state.queued();
        let mut drops_indexes = false;
        if command.spec.categories.contains(Categories::SCRIPTING) {
            session.observe_scripts();
            session.state.caller.shows_calls = self.monitored;
        } else if matches!(command.handler, Handler::Flush(_)) && queued.is_none() {
            session.pending.awaits_freeing |=
                matches!(command.spec.role, Role::FlushAll | Role::FlushDb)
                    && args
                        .get(1)
                        .is_none_or(|mode| mode.eq_ignore_ascii_case(b"sync"));
            drops_indexes = flushes_indexed_keys(session, command);
        }
        // A flush that drops indexes must begin its batch, so that `Session::answer` can identify its reply.
        let taken = match drops_indexes && self.round.has_batch() {
            true => Taken::Later,
            false => self.round.execute(&mut session.state, command, args, mark),
        };
        if queued.is_none() {
            self.current = Some(counted);
        } else if queued != session.state.queued() {
            session.calls.queued.push(Some(counted), false);
        }
        match taken {
            Taken::Reply(reply) => {
                if engine::transient::stops_pipeline(command, &reply) {
                    session.state.fence.raise(refusals::BEHIND_TOO_LARGE);
                }
                let spare = &self.server.shared.store().spare;
                let is_replied = session.reply_to_read(&reply, self.output, spare);
                reply.discard();
                match is_replied {
                    true => Outcome::Replied,
                    false => self.retry_later(session),
                }
            }
            Taken::Later => self.retry_later(session),
            taken => {
                session.pending.begins_with_flush |= drops_indexes;
                session.taken(taken, self.output)
            }
        }
    }

    fn retry_later(&self, session: &mut Session) -> Outcome {
        // CLIENT REPLY SKIP and CLIENT CACHING apply to one command, so restore them for the retry.
        session.replies.reply_mode = self.reply_mode;
        if let Some(tracked) = &mut session.tracked {
            tracked.options.caching = self.caching;
        }
        Outcome::Later
    }

    #[inline(never)]
    fn dispatch_session_command(&mut self, session: &mut Session, args: &[&[u8]]) -> Outcome {
        let Some(command) = handlers::by_name(args[0]) else {
            if handlers::is_http(args[0]) {
                return self.end_http(session);
            }
            return self.refuse(session, engine::unknown_command(args));
        };
        let (role, queueing) = (command.spec.role, session.in_transaction());
        // EXEC must not overtake a WATCH: even a refused EXEC clears the watched keys.
        if role == Role::Exec
            && session.state.awaits_watch()
            && !(args.len() == 1 && self.round.may_absorb_watch(&session.state))
        {
            return Outcome::Later;
        }
        let spec = match self.check(session, &command.spec, args) {
            Ok(spec) => spec,
            Err(refusal) if queueing && role == Role::Exec => {
                session.discard();
                return self.refuse(session, refusals::exec_aborted(&refusal));
            }
            Err(refusal) => return self.refuse(session, refusal),
        };
        if let Some(data) = (command.spec.on_data)(args)
            && !session.is_on_sentinel_port()
        {
            return self.dispatch_data(session, data, Counted::of(spec), args);
        }
        if queueing && !spec.has(Traits::NOT_QUEUED) {
            return self.queue_call(session, spec, args);
        }
        if session.state.fence.is_raised()
            && handlers::changes_cluster(spec)
            && let Some(refusal) = session.state.fence.refusal(true)
        {
            return self.refuse(session, refusal);
        }
        self.current = Some(Counted::of(spec));
        let taken = match role {
            Role::Exec => return self.exec(session),
            Role::Publish if args[1].len() + args[2].len() > coordinator::COMMAND_BYTES => {
                return self.refuse(session, refusals::TOO_LARGE);
            }
            Role::Publish
                if self.round.has_batch()
                    && self.may_batch_messages(session, args[1].len() + args[2].len()) =>
            {
                (command.run)(session, args);
                return Outcome::Published;
            }
            Role::Multi => self.round.multi(&mut session.state),
            Role::Watch => self.round.watch(&mut session.state, args),
            // UNWATCH must not overtake a WATCH.
            _ if self.round.has_batch()
                && spec.has(Traits::INDEPENDENT)
                && !(spec.categories.contains(Categories::TRANSACTION)
                    && session.state.awaits_watch()) =>
            {
                self.round.reply((command.run)(session, args))
            }
            _ if self.round.settle() => return self.run(session, command, spec, args),
            _ => Taken::Later,
        };
        session.taken(taken, self.output)
    }

    /// Runs a session command. All earlier commands must be answered.
    fn run(
        &mut self,
        session: &mut Session,
        command: &SessionCommand,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Outcome {
        if subscribes(spec, args).is_some_and(|with_events| session.must_join(with_events)) {
            return Outcome::Later;
        }
        if spec.role == Role::Unsubscribe && session.pending.awaits_backlog {
            session.pending.joins = Some(false);
            return Outcome::Later;
        }
        let before = session.pending.publications.len();
        session
            .client
            .counters
            .query_bytes
            .set(self.input.len() - self.consumed);
        let alone = (!spec.flags.contains(Flags::FAST)).then(|| session.calls.begin_alone(self));
        // Updated first, because the command may be CLIENT LIST.
        session.calls.note_command(spec.name, session.state.db);
        session.note_state();
        let reply = (command.run)(session, args);
        let reply = session.search_locally(args, self.server).unwrap_or(reply);
        session.client.counters.query_bytes.set(0);
        if let Some(awaited) = session.pending.take_awaited(self.server) {
            let then = session.pending.deferred.take().map_or(Ok(reply), Err);
            return session.defer(Deferred::Events(awaited, Box::new(then)));
        }
        if let Some(deferred) = &session.pending.deferred {
            if matches!(deferred, Deferred::Configure(_)) {
                session.state.written.insert(ShardId(0));
            }
            return Outcome::Deferred;
        }
        // Such a command has replied without any effect, and its reply must follow those of the collected writes.
        if session.pending.edits.is_some() {
            return Outcome::Later;
        }
        if session.pending.publications.len() > before {
            return Outcome::Published;
        }
        session.reply_first(self.output);
        session.reply(&reply, self.output);
        if let Some(since) = alone {
            session.calls.count_alone(args, since, self);
        }
        Outcome::Replied
    }

    /// Closes the connection without a reply, so that a web page cannot make a browser send commands.
    fn end_http(&mut self, session: &mut Session) -> Outcome {
        if self.round.has_batch() {
            return Outcome::Later;
        }
        session.shared.note_attack(session.client.address);
        session.replies.closing = Some("it sent an HTTP request");
        Outcome::Replied
    }

    /// Answers a command that does not run. That aborts an open transaction.
    #[cold]
    pub(super) fn refuse(&mut self, session: &mut Session, refusal: Reply<'static>) -> Outcome {
        if session.pending.has_collected() {
            return Outcome::Later;
        }
        session.state.abort();
        session.taken(self.round.reply(refusal), self.output)
    }

    pub(super) fn protocol_error(&mut self, session: &mut Session, error: &ProtocolError) -> Step {
        if self.round.has_batch() || session.pending.has_collected() {
            // The commands before the error are answered first. The next round meets the error again.
            session.parser = Parser::new();
            return Step::Flush;
        }
        let text = format!("ERR {error}");
        session.calls.stats.note_error(&text);
        resp::encode::error(self.output, &text);
        Step::Close("client protocol error")
    }
}

/// Whether the command flushes database 0 while that has indexes.
fn flushes_indexed_keys(session: &Session, command: &Command) -> bool {
    let role = command.spec.role;
    (role == Role::FlushAll || role == Role::FlushDb && session.state.db.number() == 0)
        && coordinator::searching::has_indexes(&session.shared.store().settings())
}
