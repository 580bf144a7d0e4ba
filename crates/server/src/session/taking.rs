//! One round of taking commands from a connection's input: each is checked, and then answered at once, batched for its shards, or
//! left to others.

use base::ShardId;
use commands::{Categories, Command, Flags, Handler, Reply, Role, Spec, Traits};
use coordinator::{Round, Taken, refusals};
use platform::Stopwatch;
use resp::{Parser, ProtocolError};
use runtime::Core;

use super::handlers::{self, SessionCommand};
use super::listening::subscribes;
use super::{Asked, Session, Silence, Step};
use crate::access::audit;
use crate::clients::pause::Paused;
use crate::node::loading;
use crate::shared::CoreServer;
use crate::stats::{Calls, Counted, End};

/// What one command led to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Its reply is in the output.
    Replied,
    /// It was batched for its shards.
    Batched,
    /// It cannot run before what was batched, or before what was read is read anew; it is to be taken
    /// again after that.
    Later,
    /// Others are to answer it: see [`Session::ask`].
    Asked,
    /// It is a message that waits with others.
    Published,
}

/// What lasts while commands are taken from one buffer.
pub(super) struct Taking<'s> {
    pub(super) server: &'s CoreServer,
    pub(super) output: &'s mut Vec<u8>,
    /// The input, and how many bytes of it are done with.
    pub(super) input: &'s [u8],
    pub(super) consumed: usize,
    /// How many commands those held.
    pub(super) commands: usize,
    /// What the current command is counted as, once it was found fit to run.
    pub(super) current: Option<Counted>,
    /// If it is an EXEC: what that runs.
    pub(super) inner: Option<Calls>,
    /// What was answered at once.
    pub(super) replied: Calls,
    /// Since when their time counts, and from where in the input they were taken.
    pub(super) since: Stopwatch,
    pub(super) replied_from: usize,
    /// Where in the input the first command is that is not answered at once.
    pub(super) unanswered_from: Option<usize>,
    /// What waits because of CLIENT PAUSE, and whether the current command does.
    pub(super) paused: Paused,
    pub(super) held: bool,
    /// Whether the node was loading when the round began.
    pub(super) is_loading: bool,
    /// Whether somebody sees all calls.
    pub(super) monitored: bool,
    /// What the client wanted before the current command.
    pub(super) silence: Silence,
    pub(super) caching: bool,
    /// The name of the last accepted command.
    pub(super) last: Option<&'static str>,
    pub(super) round: Round<'s, Core, Mark>,
}

/// A position between two commands.
pub(super) struct Mark {
    consumed: usize,
    replied_bytes: usize,
    silence: Silence,
    replied: End,
}

impl Taking<'_> {
    /// Undoes the reads since `mark`, whose lease has ended. Only statistics and MONITOR keep a trace of them.
    #[cold]
    pub(super) fn rewind(&mut self, session: &mut Session, mark: &Mark) {
        self.consumed = mark.consumed;
        self.replied.truncate(mark.replied);
        session.drop_replies((mark.replied_bytes, mark.silence), self.output);
    }

    /// Takes one command, unless it has to wait, and counts it. `command` is the data command of its name.
    #[inline(always)]
    pub(super) fn take_one(
        &mut self,
        session: &mut Session,
        command: Option<&'static Command>,
        args: &[&[u8]],
    ) -> Outcome {
        // No view may be open while the flags of a script are looked up.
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
        if self.round.may_block() && !Taking::may_follow_blocking(session, command, args) {
            return Outcome::Later;
        }
        if let Some(tracked) = &session.tracked {
            self.caching = tracked.options.caching;
            session.note_keys(args);
        }
        let outcome = self.take(session, command, args);
        if self.round.may_block() && matches!(outcome, Outcome::Batched | Outcome::Published) {
            self.note_returnable(session);
        }
        session.calls.count(outcome, self);
        if let Some(spec) = session.calls.accepted
            && outcome != Outcome::Later
        {
            if self.monitored {
                session.show(args);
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

    /// Takes one command.
    #[inline(always)]
    fn take(
        &mut self,
        session: &mut Session,
        command: Option<&'static Command>,
        args: &[&[u8]],
    ) -> Outcome {
        self.current = None;
        session.calls.failed = false;
        session.calls.accepted = None;
        self.silence = session.replies.silence;
        session.replies.begin_command();
        if !session.pending.publications.is_empty()
            && handlers::role_of(args[0]) != Role::Publish
            && !self.batch_publications(session)
        {
            return Outcome::Later;
        }
        let Some(command) = command else {
            return self.take_session_command(session, args);
        };
        match self.check(session, &command.spec, args) {
            Ok(spec)
                if session.in_transaction()
                    && let Some(refusal) = session.refusal_to_queue(spec, args) =>
            {
                session.calls.count_rejected(&command.spec, args);
                self.refuse(session, refusal)
            }
            Ok(spec) => self.take_data(session, command, Counted::of_data(command, spec), args),
            Err(refusal) => self.refuse(session, refusal),
        }
    }

    /// The command or subcommand that is called, or the reason why it may not run.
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
        session.check_listening(spec)?;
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
    fn take_data(
        &mut self,
        session: &mut Session,
        command: &'static Command,
        counted: Counted,
        args: &[&[u8]],
    ) -> Outcome {
        session.uses_cluster = true;
        if command.spec.flags.contains(Flags::BLOCKING) {
            session.state.takes_back = self.takes_back(session);
        }
        if session.is_on_cluster_port()
            && let Some(outcome) = self.take_on_cluster_port(session, command, counted, args)
        {
            return outcome;
        }
        let mark = Mark {
            consumed: self.consumed,
            replied_bytes: self.output.len(),
            silence: self.silence,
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
        // As the first of its batch, it is known by its reply.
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
                if commands::transient::stops_pipeline(command, &reply) {
                    session.state.fence.raise(refusals::BEHIND_TOO_LARGE);
                }
                let spare = &self.server.shared.store().spare;
                let is_replied = session.reply_to_read(&reply, self.output, spare);
                reply.discard();
                match is_replied {
                    true => Outcome::Replied,
                    false => self.take_again(session),
                }
            }
            Taken::Later => self.take_again(session),
            taken => {
                session.pending.begins_with_flush |= drops_indexes;
                session.taken(taken, self.output)
            }
        }
    }

    fn take_again(&self, session: &mut Session) -> Outcome {
        // Both hold for one command.
        session.replies.silence = self.silence;
        if let Some(tracked) = &mut session.tracked {
            tracked.options.caching = self.caching;
        }
        Outcome::Later
    }

    #[inline(never)]
    fn take_session_command(&mut self, session: &mut Session, args: &[&[u8]]) -> Outcome {
        let Some(command) = handlers::by_name(args[0]) else {
            if handlers::is_http(args[0]) {
                return self.end_http(session);
            }
            return self.refuse(session, commands::unknown_command(args));
        };
        let (role, queueing) = (command.spec.role, session.in_transaction());
        // Even a refused one forgets the watched keys.
        if role == Role::Exec && session.state.awaits_watch() {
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
            return self.take_data(session, data, Counted::of(spec), args);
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

    /// Runs a command of the connection once all before it are answered.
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
        // At once, as it may be about to list clients.
        session.calls.note_command(spec.name, session.state.db);
        session.note_state();
        let reply = (command.run)(session, args);
        session.client.counters.query_bytes.set(0);
        if let Some(awaited) = session.pending.take_awaited(self.server) {
            let then = session.pending.asked.take().map_or(Ok(reply), Err);
            return session.defer(Asked::Events(awaited, Box::new(then)));
        }
        if let Some(asked) = &session.pending.asked {
            if matches!(asked, Asked::Configure(_)) {
                session.state.written.insert(ShardId(0));
            }
            return Outcome::Asked;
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

    /// A web page must not get commands through by way of a browser: the connection is closed without a reply.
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
        if !session.pending.publications.is_empty() {
            return Outcome::Later;
        }
        session.state.abort();
        session.taken(self.round.reply(refusal), self.output)
    }

    pub(super) fn protocol_error(&mut self, session: &mut Session, error: &ProtocolError) -> Step {
        if self.round.has_batch() || !session.pending.publications.is_empty() {
            // What came before the error is answered first; then the error is met again.
            session.parser = Parser::new();
            return Step::Flush;
        }
        let text = format!("ERR {error}");
        session.calls.stats.note_error(&text);
        resp::encode::error(self.output, &text);
        Step::Close("client protocol error")
    }
}

/// Whether it is a flush of database 0, and that has indexes.
fn flushes_indexed_keys(session: &Session, command: &Command) -> bool {
    let role = command.spec.role;
    (role == Role::FlushAll || role == Role::FlushDb && session.state.db.number() == 0)
        && coordinator::searching::has_indexes(&session.shared.store().settings())
}
