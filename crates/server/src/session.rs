//! The RESP front end of one connection: parses commands, runs those of the connection, passes the others to the coordinator,
//! and encodes the replies in order.

mod access;
mod asked;
mod cluster;
mod counting;
pub(crate) mod export;
pub(crate) mod handlers;
mod listening;
pub(crate) mod render;
mod scripts;
mod sentinel;
mod showing;
mod transaction;
mod window;

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::{Clock, Db, ShardId};
use commands::transient::SHORT_OF_MEMORY;
use commands::{Categories, Command, Flags, Handler, Reply, Role, ScriptObserver, Spec, Traits};

use coordinator::message::Message;
use coordinator::{Batch, Hold, LocalCall, Round, Taken, refusals};
use keyspace::Lookups;
use resp::{Parser, Protocol, ProtocolError};
use runtime::{Core, ReadGuard, SystemClock};

use self::render::{render, render_freeing};
use crate::access::audit;
use crate::clients::Client;
use crate::clients::memory::Buffer;
use crate::clients::pause::Paused;
use crate::messaging::monitors::Monitoring;
use crate::messaging::pubsub::{Publications, Subscriptions};
use crate::messaging::tracking::Tracked;

use crate::node::loading;
use crate::shared::{CoreServer, Shared};

use crate::session::handlers::{SessionCommand, SyncOptions};
use crate::stats::{Calls, Counted, End, Seen, Stats};

pub(crate) use asked::Asked;
use cluster::ClusterSession;
use scripts::TrackedScripts;
use sentinel::Origin;
use transaction::PendingExec;

/// With this much to send, replies go out before further commands are taken.
const FLUSH_BYTES: usize = 256 << 10;
/// The same while replies are held back behind a [`coordinator::Fence`].
const HELD_BYTES: usize = 16 << 20;

/// A reason to close a connection. The earlier replies must still arrive, though the client may be sending.
pub(crate) const OVER_LIMIT: &str = "its replies exceed redis.output_buffer_limit";

/// What a connection is to do after a session has taken commands.
pub(crate) enum Step {
    /// Send the output and read more.
    NeedsInput,
    /// Hand these to their shards, let [`Session::answer`] answer, and come again.
    Submit(Box<Batch>),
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
    /// Send the output and come again.
    Flush,
    /// Send the output and come again once a pause is over.
    Pause,
    /// Send the output and end the connection, for the reason given.
    Close(&'static str),
}

/// Which replies the client does without (`CLIENT REPLY`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Silence {
    /// It wants all.
    None,
    /// Not the next one.
    Next,
    /// It wants none.
    All,
}

/// The state of one client's session.
pub(crate) struct Session {
    pub(crate) state: coordinator::Session,
    pub(crate) protocol: Protocol,
    origin: Origin,
    cluster: Option<Box<ClusterSession>>,
    /// Whether it has sent a data command or published.
    uses_cluster: bool,
    /// Set by a command after whose reply the connection ends.
    pub(crate) closing: Option<&'static str>,
    /// Set by a command that others are to answer; its own reply is not shown.
    pub(crate) asked: Option<Asked>,
    /// Set by a command whose reply promises the events of all shards.
    pub(crate) awaits_events: bool,
    /// Replies to one command that has more than one: these come before the one that it gives.
    pub(crate) several: Vec<Reply<'static>>,
    /// What it listens to.
    pub(crate) subscriptions: Subscriptions,
    /// Messages that wait to be handed out, before anything else is done.
    publications: Publications,
    /// Messages that come before the replies of the command at hand.
    pub(crate) heard_before: Vec<u8>,
    /// Messages and surplus confirmations that come after the reply to EXEC.
    heard_after: Vec<u8>,
    /// What [`Session::finish`] has to wait for: replies of other nodes within an EXEC, and the memory of a flush.
    pending_exec: Option<Box<PendingExec>>,
    awaits_freeing: bool,
    /// Present once it has sent a script.
    scripts: Option<Arc<TrackedScripts>>,
    /// Whether the node was loading when the session last began to take commands.
    is_loading: bool,
    pub(crate) sync_options: SyncOptions,
    pub(crate) shared: Arc<Shared>,
    client: Arc<Client>,
    /// The last command that the client was noted with, and its database.
    noted: (&'static str, Db),
    stats: Arc<Stats>,
    parser: Parser,
    silence: Silence,
    /// Whether the reply of the command at hand is left out.
    silent: bool,
    /// How many replies of [`Step::Submit`] are left out, the first ones.
    left_out: usize,
    /// The replies that a paused batch has given so far.
    seen: Seen,
    /// Its replies may carry data that a write has removed, so the output limit must not drop them.
    pub(crate) keeps_replies: bool,
    /// Output up to this size needs no [`Session::admit_output`].
    small_output_bytes: usize,
    /// The queued data commands, for statistics.
    queued: Calls,
    /// The commands of the connection in the EXEC that is in flight.
    calls: Vec<LocalCall>,
    /// When it last began to take commands.
    began: Instant,
    /// What was taken and has no reply yet, and where in the input that began.
    unanswered: Calls,
    unanswered_from: usize,
    /// Whether the command at hand was answered with an error.
    failed: bool,
    /// Its record, if it was found fit to run.
    accepted: Option<&'static Spec>,
    /// It sees the calls of all clients.
    pub(crate) monitoring: Option<Monitoring>,
    /// How it is told of changes, if it is.
    pub(crate) tracked: Option<Tracked>,
}

/// What one command led to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// Its reply is in the output.
    Replied,
    /// It was gathered for its shards.
    Gathered,
    /// It cannot run before what was gathered, or before what was read is read anew; it is to be taken
    /// again after that.
    Later,
    /// Others are to answer it: see [`Session::asked`].
    Asked,
    /// It is a message that waits with others.
    Published,
}

/// What lasts while commands are taken from one buffer.
struct Taking<'s> {
    server: &'s CoreServer,
    output: &'s mut Vec<u8>,
    /// The input, and how many bytes of it are done with.
    input: &'s [u8],
    consumed: usize,
    /// How many commands those held.
    commands: usize,
    /// What the command at hand is counted as, once it was found fit to run.
    current: Option<Counted>,
    /// If it is an EXEC: what that runs.
    inner: Option<Calls>,
    /// What was answered at once.
    replied: Calls,
    /// Since when their time counts, and from where in the input they were taken.
    since: Instant,
    replied_from: usize,
    /// Where in the input the first command is that is not answered at once.
    unanswered_from: Option<usize>,
    /// What waits because of CLIENT PAUSE, and whether the command at hand does.
    paused: Paused,
    held: bool,
    /// Whether somebody sees all calls.
    monitored: bool,
    /// What the client wanted before the command at hand.
    silence: Silence,
    /// The name of the last accepted command.
    last: Option<&'static str>,
    round: Round<'s, Core, Mark>,
}

/// A position between two commands.
struct Mark {
    consumed: usize,
    replied_bytes: usize,
    silence: Silence,
    replied: End,
}

impl Session {
    pub(crate) fn new(shared: Arc<Shared>, client: Arc<Client>, stats: Arc<Stats>) -> Session {
        let session = Session {
            state: coordinator::Session::new(&shared.users),
            protocol: Protocol::Resp2,
            origin: Origin::InProcess,
            cluster: None,
            uses_cluster: false,
            closing: None,
            asked: None,
            awaits_events: false,
            several: Vec::new(),
            subscriptions: shared.pubsub.subscriptions(Arc::clone(&client)),
            publications: Publications::default(),
            heard_before: Vec::new(),
            heard_after: Vec::new(),
            pending_exec: None,
            awaits_freeing: false,
            scripts: None,
            is_loading: false,
            sync_options: SyncOptions::default(),
            small_output_bytes: shared.config.output_limit_bytes.min(HELD_BYTES),
            shared,
            client,
            noted: ("", Db::default()),
            stats,
            parser: Parser::new(),
            silence: Silence::None,
            silent: false,
            left_out: 0,
            seen: Seen::default(),
            keeps_replies: false,
            queued: Calls::default(),
            calls: Vec::new(),
            began: Instant::now(),
            unanswered: Calls::default(),
            unanswered_from: 0,
            failed: false,
            accepted: None,
            monitoring: None,
            tracked: None,
        };
        session.note_login(None);
        session
    }

    /// What others may know of the client.
    pub(crate) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.client)
    }

    /// Another core serves the client from now on, and counts here.
    pub(crate) fn move_to(&mut self, stats: Arc<Stats>) {
        self.stats = stats;
    }

    /// A hint how many more bytes the command at hand needs.
    pub(crate) fn needed(&self) -> usize {
        self.parser.needed()
    }

    pub(crate) fn flush_at(&self) -> usize {
        match self.state.fence.is_raised() {
            true => (self.shared.config.output_limit_bytes / 2).clamp(FLUSH_BYTES, HELD_BYTES),
            false => FLUSH_BYTES,
        }
    }

    /// See [`coordinator::Fence::hold`].
    pub(crate) fn hold(&mut self, mid_command: bool) -> Hold {
        self.state
            .fence
            .hold(SystemClock.monotonic(), self.began.elapsed(), mid_command)
    }

    /// The client has closed its connection while a batch is in flight.
    pub(crate) fn note_hang_up(&self) {
        /// A client that sends and closes does so sooner.
        const WAITED: Duration = Duration::from_millis(100);
        let hang_up = &self.state.hang_up;
        match self.began.elapsed() >= WAITED && !hang_up.is_set() {
            true => hang_up.give_up(),
            false => hang_up.set(),
        }
    }

    /// Whether this node is connected to others.
    pub(crate) fn has_peers(&self) -> bool {
        self.shared.store().has_peers()
    }

    /// The reply of a command that is done once the other nodes have taken the message.
    pub(crate) fn broadcast(&mut self, message: &Message<'_>) -> Reply<'static> {
        if self.has_peers() {
            self.asked = Some(Asked::Broadcast(message.encode()));
        }
        Reply::Ok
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

    /// Shows the last command in `CLIENT LIST`.
    #[inline]
    fn note_command(&mut self, name: &'static str) {
        if self.noted != (name, self.state.db) {
            self.noted = (name, self.state.db);
            self.client.note_command(name, self.state.db);
        }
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
        self.queued.clear();
        self.set_protocol(Protocol::Resp2);
        self.subscriptions.clear();
        self.monitoring = None;
        self.track(None, None);
        self.client.take_pushes(&mut Vec::new());
        if self.silence == Silence::All {
            self.silence = Silence::None;
            self.silent = false;
        }
        self.client.reset();
    }

    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.described().resp3 = protocol == Protocol::Resp3;
    }

    /// What the client wants from this command on, whose own reply falls under it.
    pub(crate) fn silence(&mut self, wanted: Silence) {
        self.silent = wanted != Silence::None;
        if wanted != Silence::Next || self.silence != Silence::All {
            self.silence = wanted;
        }
    }

    /// Takes the commands at the front of `input` and appends their replies to `output`. `consumed`
    /// tells how many bytes of `input` are done with.
    pub(crate) fn take_commands(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        output: &mut Vec<u8>,
        server: &CoreServer,
    ) -> Step {
        self.take_commands_if(input, consumed, output, server, |guard| guard.still_valid())
    }

    /// As [`Session::take_commands`]; `still_valid` says whether what was read under a guard is.
    pub(crate) fn take_commands_if(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        output: &mut Vec<u8>,
        server: &CoreServer,
        still_valid: fn(&ReadGuard<'_>) -> bool,
    ) -> Step {
        self.is_loading = self.shared.loading.is_on();
        if !self.refresh_access() {
            return Step::Close("it has lost its access");
        }
        if self.state.read_only {
            self.state.stale = self.shared.settings.serves_stale_data();
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.refresh();
        }
        let lookups = Lookups::of_thread();
        self.began = Instant::now();
        let mut taking = Taking {
            server,
            output,
            input,
            consumed: 0,
            commands: 0,
            current: None,
            inner: None,
            replied: server.buffers.take_calls(),
            since: self.began,
            replied_from: 0,
            unanswered_from: None,
            paused: self.shared.pause.state(|| self.shared.now()),
            held: false,
            monitored: self.shared.monitors.any(),
            silence: self.silence,
            last: None,
            round: Round::new(&*server.core, &server.pool, still_valid),
        };
        let step = loop {
            let step = self.take_some(input, &mut taking);
            match taking.round.rewind() {
                None => break step,
                Some(mark) => self.rewind(&mark, &mut taking),
            }
        };
        self.note_state();
        if taking.commands > 0 {
            self.client.counters.pipelined.add(taking.commands);
            self.client.counters.pipelines.add(1);
        }
        *consumed = taking.consumed;
        self.stats.note_lookups(Lookups::of_thread().since(lookups));
        self.count_replied(&mut taking);
        self.unanswered_from = taking.unanswered_from.unwrap_or_default();
        if let Some(name) = taking.last {
            self.note_command(name);
        }
        // With a batch, the step comes again once that is answered.
        match taking.round.finish(&mut self.state) {
            Some(batch) => match batch.blocks() {
                Some(timeout) => Step::Wait { batch, timeout },
                None => Step::Submit(batch),
            },
            None if !self.publications.is_empty() => {
                Step::Publish(std::mem::take(&mut self.publications))
            }
            None if taking.held => Step::Pause,
            None => step,
        }
    }

    /// Undoes the reads since `mark`, whose lease has ended. Nothing else has changed since.
    #[cold]
    fn rewind(&mut self, mark: &Mark, taking: &mut Taking<'_>) {
        taking.consumed = mark.consumed;
        taking.replied.truncate(mark.replied);
        taking.output.truncate(mark.replied_bytes);
        self.silence = mark.silence;
        // One of the replies may have exceeded the output limit.
        self.closing = None;
        // The parser may have seen a part of the next command.
        self.parser = Parser::new();
    }

    /// Takes one command, unless it has to wait, and counts it. `command` is the data command of its name.
    #[inline(always)]
    fn take_one(
        &mut self,
        command: Option<&'static Command>,
        args: &[&[u8]],
        taking: &mut Taking<'_>,
    ) -> Outcome {
        // No view may be open while the flags of a script are looked up.
        if taking.paused != Paused::Nothing && !taking.round.end_reading() {
            return Outcome::Later;
        }
        if taking.paused != Paused::Nothing && self.waits_for(taking.paused, args)
            || self.is_loading
                && self.state.access.is_authenticated()
                && handlers::awaits_load(args)
        {
            taking.held = true;
            return Outcome::Later;
        }
        if self.tracked.is_some() {
            self.note_keys(args);
        }
        let outcome = self.take(command, args, taking);
        self.count(outcome, taking);
        if let Some(spec) = self.accepted
            && outcome != Outcome::Later
        {
            if taking.monitored {
                self.show(args);
            }
            if audit::may_concern(spec) {
                self.audit(spec, args);
            }
        }
        outcome
    }

    /// Takes one command.
    #[inline(always)]
    fn take(
        &mut self,
        command: Option<&'static Command>,
        args: &[&[u8]],
        taking: &mut Taking<'_>,
    ) -> Outcome {
        taking.current = None;
        self.failed = false;
        self.accepted = None;
        taking.silence = self.silence;
        self.silent = self.silence != Silence::None;
        if self.silence == Silence::Next {
            self.silence = Silence::None;
        }
        if !self.publications.is_empty() && handlers::role_of(args[0]) != Role::Publish {
            return Outcome::Later;
        }
        let Some(command) = command else {
            return self.take_session_command(args, taking);
        };
        match self.check(&command.spec, args, taking) {
            Ok(spec)
                if self.in_transaction()
                    && let Some(refusal) = self.refusal_to_queue(spec, args) =>
            {
                self.count_rejected(&command.spec, args);
                self.refuse(refusal, taking)
            }
            Ok(spec) => self.take_data(command, Counted::of_data(command, spec), args, taking),
            Err(refusal) => self.refuse(refusal, taking),
        }
    }

    /// The command or subcommand that is called, or the reason why it may not run.
    #[inline(always)]
    fn check(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        taking: &mut Taking<'_>,
    ) -> Result<&'static Spec, Reply<'static>> {
        match self.authorize(spec, args) {
            Ok(called) => {
                (taking.last, self.accepted) = (Some(called.name), Some(called));
                Ok(called)
            }
            Err(refusal) => {
                self.log_denial(self.in_transaction());
                self.count_rejected(spec, args);
                Err(refusal)
            }
        }
    }

    #[inline(always)]
    fn authorize(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Result<&'static Spec, Reply<'static>> {
        let spec = spec.check(args)?;
        self.check_listening(spec)?;
        match self.is_on_sentinel_port() {
            true => self.check_on_sentinel_port(spec, args)?,
            false => self.state.access.check(spec, args)?,
        }
        if self.is_loading && !spec.has(Traits::RUNS_WHILE_LOADING) {
            self.state.fence.raise(loading::LOADING);
            return Err(loading::LOADING);
        }
        Ok(spec)
    }

    #[inline(always)]
    fn take_data(
        &mut self,
        command: &'static Command,
        counted: Counted,
        args: &[&[u8]],
        taking: &mut Taking<'_>,
    ) -> Outcome {
        self.uses_cluster = true;
        if self.cluster.is_some()
            && let Some(outcome) = self.take_on_cluster_port(command, counted, args, taking)
        {
            return outcome;
        }
        let mark = Mark {
            consumed: taking.consumed,
            replied_bytes: taking.output.len(),
            silence: taking.silence,
            replied: taking.replied.end(),
        };
        let queued = self.state.queued();
        let mut _observing = None;
        if command.spec.categories.contains(Categories::SCRIPTING) {
            self.observe_scripts();
            self.state.caller.shows_calls = taking.monitored;
            _observing = self
                .state
                .caller
                .scripts
                .as_ref()
                .map(ScriptObserver::begin);
        } else if matches!(command.handler, Handler::Flush(_)) && queued.is_none() {
            self.awaits_freeing |= matches!(command.spec.role, Role::FlushAll | Role::FlushDb)
                && args
                    .get(1)
                    .is_none_or(|mode| mode.eq_ignore_ascii_case(b"sync"));
        }
        let taken = taking.round.execute(&mut self.state, command, args, mark);
        if queued.is_none() {
            taking.current = Some(counted);
        } else if queued != self.state.queued() {
            self.queued.push(Some(counted), false);
        }
        match taken {
            Taken::Reply(reply) => {
                if refusals::is_oom(&reply) && !command.handler.is_write() {
                    self.state.fence.raise(refusals::BEHIND_LOST_READ);
                }
                self.reply_unless(&reply, taking.output, |bytes| !base::spare::covers(bytes));
                reply.discard();
                Outcome::Replied
            }
            taken => self.taken(taken, taking.output),
        }
    }

    #[inline(never)]
    fn take_session_command(&mut self, args: &[&[u8]], taking: &mut Taking<'_>) -> Outcome {
        let Some(command) = handlers::by_name(args[0]) else {
            if handlers::is_http(args[0]) {
                return self.end_http(taking);
            }
            return self.refuse(commands::unknown_command(args), taking);
        };
        let (role, queueing) = (command.spec.role, self.in_transaction());
        let spec = match self.check(&command.spec, args, taking) {
            Ok(spec) => spec,
            Err(refusal) if queueing && role == Role::Exec => {
                self.discard();
                return self.refuse(refusals::exec_aborted(&refusal), taking);
            }
            Err(refusal) => return self.refuse(refusal, taking),
        };
        if let Some(data) = (command.spec.on_data)(args)
            && !self.is_on_sentinel_port()
        {
            return self.take_data(data, Counted::of(spec), args, taking);
        }
        if queueing && !spec.has(Traits::NOT_QUEUED) {
            return self.queue_call(spec, args, taking);
        }
        if self.state.fence.is_raised()
            && handlers::changes_cluster(spec)
            && let Some(refusal) = self.state.fence.refusal(true)
        {
            return self.refuse(refusal, taking);
        }
        taking.current = Some(Counted::of(spec));
        let taken = match role {
            Role::Exec => return self.exec(taking),
            Role::Multi => taking.round.multi(&mut self.state),
            Role::Watch => taking.round.watch(&mut self.state, args),
            _ if taking.round.has_batch() && spec.has(Traits::INDEPENDENT) => {
                taking.round.reply((command.run)(self, args, taking.server))
            }
            _ if taking.round.settle() => return self.run(command, spec, args, taking),
            _ => Taken::Later,
        };
        self.taken(taken, taking.output)
    }

    /// Runs a command of the connection once all before it are answered.
    fn run(
        &mut self,
        command: &SessionCommand,
        spec: &'static Spec,
        args: &[&[u8]],
        taking: &mut Taking<'_>,
    ) -> Outcome {
        let before = self.publications.len();
        self.client.note_input(taking.input.len() - taking.consumed);
        let alone = (!spec.flags.contains(Flags::FAST)).then(|| self.begin_alone(taking));
        // At once, as it may be about to list clients.
        self.note_command(spec.name);
        self.note_state();
        let reply = (command.run)(self, args, taking.server);
        self.client.note_input(0);
        if self.must_await_events() {
            let then = self.asked.take().map_or(Ok(reply), Err);
            return self.ask(Asked::Events(Box::new(then)));
        }
        if let Some(asked) = &self.asked {
            if matches!(asked, Asked::Configure(_)) {
                self.state.written.insert(ShardId(0));
            }
            return Outcome::Asked;
        }
        if self.publications.len() > before {
            return Outcome::Published;
        }
        taking.output.append(&mut self.heard_before);
        for reply in std::mem::take(&mut self.several) {
            self.reply(&reply, taking.output);
        }
        self.reply(&reply, taking.output);
        if let Some(since) = alone {
            self.count_alone(args, since, taking);
        }
        Outcome::Replied
    }

    /// A web page must not get commands through by way of a browser: the connection is closed without a reply.
    fn end_http(&mut self, taking: &Taking<'_>) -> Outcome {
        if taking.round.has_batch() {
            return Outcome::Later;
        }
        self.shared.note_attack(self.client.address());
        self.closing = Some("it sent an HTTP request");
        Outcome::Replied
    }

    /// Answers a command that does not run. That aborts an open transaction.
    #[cold]
    fn refuse(&mut self, refusal: Reply<'static>, taking: &mut Taking<'_>) -> Outcome {
        if !self.publications.is_empty() {
            return Outcome::Later;
        }
        self.state.abort();
        self.taken(taking.round.reply(refusal), taking.output)
    }

    /// Leaves the command at hand to others.
    fn ask(&mut self, asked: Asked) -> Outcome {
        self.asked = Some(asked);
        Outcome::Asked
    }

    #[inline(always)]
    fn taken(&mut self, taken: Taken<'_>, output: &mut Vec<u8>) -> Outcome {
        match taken {
            Taken::Reply(reply) => {
                self.reply(&reply, output);
                reply.discard();
                Outcome::Replied
            }
            Taken::Batched => Outcome::Gathered,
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
        let mut left_out = std::mem::take(&mut self.left_out);
        let mut calls = std::mem::take(&mut self.calls);
        let (mut seen, kept) = (std::mem::take(&mut self.seen), self.keeps_replies);
        self.keeps_replies |= batch.may_write();
        let bytes = batch.reply_bytes();
        let is_large = bytes >= HELD_BYTES;
        // A buffer that doubles as it fills would need three times their size.
        if is_large && (self.keeps_replies || bytes <= self.shared.config.output_limit_bytes) {
            output.reserve_exact(bytes + FLUSH_BYTES);
        }
        let rest = self.state.complete(batch).for_each(&server.pool, |reply| {
            let Some(reply) = reply else {
                return self.close_over_limit();
            };
            self.unanswered.note_reply(&mut seen, reply, &self.stats);
            let is_closing = self.closing.is_some();
            if !calls.is_empty()
                && let Reply::Array(replies) = reply
            {
                let replies = std::mem::take(replies);
                let mut exec = self.run_calls(std::mem::take(&mut calls), replies, server);
                if exec.asks_others() {
                    exec.is_silent = left_out > 0 || is_closing;
                    self.pending_exec = Some(Box::new(exec));
                    return;
                }
                *reply = exec.into_reply();
            }
            if left_out > 0 {
                left_out -= 1;
            } else if is_large && !is_closing && !reply.is_error() {
                if self.admit_output(output.len() + reply.size_bytes()) {
                    render_freeing(std::mem::replace(reply, Reply::Null), self.protocol, output);
                }
            } else if !is_closing {
                self.reply(reply, output);
            }
        });
        self.keeps_replies = kept;
        if rest.is_some() && self.closing.is_none() {
            (self.seen, self.left_out, self.calls) = (seen, left_out, calls);
            return rest;
        }
        self.count_answered(taken);
        self.client.counters.watched_keys.set(self.state.watched());
        if self.pending_exec.is_none() {
            output.append(&mut self.heard_after);
        }
        None
    }

    /// To be awaited after [`Session::answer`] for [`Step::Submit`], before the output is sent.
    #[inline]
    pub(crate) async fn finish(&mut self, output: &mut Vec<u8>, server: &CoreServer) {
        // The futures are boxed, so that they do not enlarge that of every connection.
        if std::mem::take(&mut self.awaits_freeing) {
            Box::pin(server.core.store().lazy_frees_done()).await;
        }
        if let Some(exec) = self.pending_exec.take() {
            let is_silent = exec.is_silent;
            let reply = Box::pin(exec.carry_out(server)).await;
            if !is_silent {
                render(&reply, self.protocol, output);
            }
            output.append(&mut self.heard_after);
        }
    }

    /// Appends the answer to [`Step::Ask`].
    pub(crate) fn answer_asked(&mut self, reply: &Reply<'_>, taken: &[u8], output: &mut Vec<u8>) {
        let mut seen = Seen::default();
        self.unanswered.note_reply(&mut seen, reply, &self.stats);
        self.count_answered(taken);
        output.append(&mut self.heard_before);
        for reply in std::mem::take(&mut self.several) {
            self.reply(&reply, output);
        }
        if !self.silent {
            self.reply(reply, output);
        }
        output.append(&mut self.heard_after);
    }

    /// Drops the reply of a command that the client wants none of.
    #[cold]
    fn leave_out(&mut self, outcome: Outcome, replied_bytes: usize, output: &mut Vec<u8>) {
        match outcome {
            Outcome::Replied => output.truncate(replied_bytes),
            // Whatever was gathered before it is silent too: `CLIENT REPLY` itself is never gathered.
            Outcome::Gathered => self.left_out += 1,
            Outcome::Published => self.publications.silence_last(),
            Outcome::Later | Outcome::Asked => {}
        }
    }

    #[cold]
    fn close_over_limit(&mut self) {
        if self.closing.is_none() {
            tracing::warn!(
                client = self.client.id(),
                address = %self.client.address(),
                limit_bytes = self.shared.config.output_limit_bytes,
                "disconnecting a client: its replies exceed redis.output_buffer_limit"
            );
            self.closing = Some(OVER_LIMIT);
        }
    }

    #[inline(always)]
    fn reply(&mut self, reply: &Reply<'_>, output: &mut Vec<u8>) {
        self.reply_unless(reply, output, |_| false);
    }

    /// `lacks` tells whether the memory for a large reply is lacking. It must be one that can be asked for again.
    #[inline(always)]
    fn reply_unless(
        &mut self,
        reply: &Reply<'_>,
        output: &mut Vec<u8>,
        lacks: impl FnOnce(usize) -> bool,
    ) {
        if let Reply::Error(text) = reply {
            self.stats.note_error(text);
            self.failed = true;
        }
        let bytes = output.len() + reply.size_bytes();
        if bytes > self.small_output_bytes {
            if lacks(bytes - output.len()) && bytes <= self.shared.config.output_limit_bytes {
                return self.refuse_for_memory(output);
            }
            if !self.admit_output(bytes) {
                return;
            }
        }
        render(reply, self.protocol, output);
    }

    #[cold]
    fn refuse_for_memory(&mut self, output: &mut Vec<u8>) {
        self.state.fence.raise(SHORT_OF_MEMORY);
        self.reply(&SHORT_OF_MEMORY, output);
    }

    /// Whether the output may grow to that size. It counts towards the budget of all clients before it is written, so that others
    /// give way in time.
    #[cold]
    fn admit_output(&mut self, bytes: usize) -> bool {
        if bytes > self.shared.config.output_limit_bytes && !self.keeps_replies {
            self.close_over_limit();
            return false;
        }
        // Sending the output takes it off the account.
        if !matches!(self.origin, Origin::InProcess) && !self.silent {
            // The wait for the reply must not count as a stall.
            self.client.note_activity(self.shared.now());
            self.client.account.hold(Buffer::Output, bytes);
        }
        true
    }

    fn protocol_error(&mut self, error: &ProtocolError, taking: &mut Taking<'_>) -> Step {
        if taking.round.has_batch() || !self.publications.is_empty() {
            // What came before the error is answered first; then the error is met again.
            self.parser = Parser::new();
            return Step::Flush;
        }
        let text = format!("ERR {error}");
        self.stats.note_error(&text);
        resp::encode::error(taking.output, &text);
        Step::Close("client protocol error")
    }
}
