//! One client's session: what it has said about itself, and what becomes of its commands.

mod access;
mod counting;
mod data;
mod listening;
mod replying;
mod showing;
mod steps;
mod transaction;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::{Db, Format, ShardId};
use commands::{Flags, Reply, Spec};
use keyspace::Lookups;
use resp::{Parser, Protocol, ProtocolError};
use runtime::ReadGuard;

use self::data::{Mark, Reading};
pub(crate) use self::steps::{Asked, Step};
use self::transaction::{Awaiting, Transaction, Watch};
use crate::acl::User;
use crate::batch::Batch;
use crate::clients::Client;
use crate::monitors::Monitoring;
use crate::pause::Paused;
use crate::pubsub::{Publication, Subscriptions};
use crate::server::{CoreServer, Shared};
use crate::session_commands::{self, SyncOptions, Tracked};
use crate::stats::{Calls, Counted, Stats};
use crate::tracking::Told;

/// With this much to send, replies go out before further commands are taken.
const FLUSH_BYTES: usize = 256 << 10;
/// At most this much goes to the shards in one piece.
const SUBMIT_BYTES: usize = 1 << 20;
/// At most so many messages are handed out together, and no further one once they take so many bytes.
const PUBLISH_AT_ONCE: usize = 256;
const PUBLISH_BYTES: usize = 1 << 20;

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
    pub(crate) db: Db,
    pub(crate) protocol: Protocol,
    pub(crate) authenticated: bool,
    /// Who it is, and the version of all users in which that was looked up.
    user: Arc<User>,
    users_version: u64,
    /// Whether the user may do everything.
    unrestricted: bool,
    /// Set by a command after whose reply the connection ends.
    pub(crate) closing: Option<&'static str>,
    /// Set by a command that others are to answer; its own reply is not shown.
    pub(crate) asked: Option<Asked>,
    /// Replies to one command that has more than one: these come before the one that it gives.
    pub(crate) several: Vec<Reply<'static>>,
    /// What it listens to.
    pub(crate) subscriptions: Subscriptions,
    /// Messages that wait to be handed out, before anything else is done.
    publications: Vec<Publication>,
    /// What they take.
    publishing_bytes: usize,
    /// Messages that come before the replies of the command at hand.
    pub(crate) heard_before: Vec<u8>,
    /// Reads may be served by any replica, however old (`READONLY`).
    pub(crate) stale: bool,
    /// Reads do not count as uses of their keys (`CLIENT NO-TOUCH`).
    pub(crate) no_touch: bool,
    /// Whether the node was loading when the session last began to take commands.
    is_loading: bool,
    pub(crate) sync_options: SyncOptions,
    /// The shards that it has written to, for `WAIT`; not kept while there is only one.
    pub(crate) written: BTreeSet<ShardId>,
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
    /// What is queued, after MULTI.
    transaction: Option<Box<Transaction>>,
    watch: Watch,
    /// What becomes of the only reply of [`Step::Submit`], if it is not for the client as it is.
    awaiting: Option<Awaiting>,
    /// The command that was gathered waits for a key, for so long.
    waits: Option<Option<Duration>>,
    /// When it last began to take commands.
    began: Instant,
    /// What was taken and has no reply yet, and where in the input that began.
    unanswered: Calls,
    unanswered_from: usize,
    /// Whether the command at hand was answered with an error.
    failed: bool,
    /// Whether it was found fit to run.
    accepted: bool,
    /// It sees the calls of all clients.
    pub(crate) monitoring: Option<Monitoring>,
    /// How it is told of changes, if it is.
    pub(crate) tracked: Option<Tracked>,
    told: Option<Told>,
}

/// What one command led to.
enum Outcome {
    /// Its reply is in the output.
    Replied,
    /// It was gathered for its shards.
    Gathered,
    /// It cannot run before what was gathered, or before what was read is read anew; it is to be taken
    /// again after that.
    Later,
    /// Others are to answer it.
    Asked(Asked),
    /// It is a message that waits with others.
    Published,
}

/// What lasts while commands are taken from one buffer.
struct Taking<'s> {
    server: &'s CoreServer,
    output: &'s mut Vec<u8>,
    /// The number of shards of the cluster; 0 while the node knows none.
    shards: u32,
    /// The input, and how many bytes of it are done with.
    input: &'s [u8],
    consumed: usize,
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
    /// Held over consecutive reads of one shard.
    reading: Option<Reading<'s>>,
    /// Where reads began that have turned out to be of no use.
    outdated: Option<Mark>,
    /// Whether reads may run here rather than be gathered.
    may_read: bool,
    /// What reads here have looked at.
    effort: usize,
    /// What was gathered last is to be alone.
    alone: bool,
    /// What the client wanted before the command at hand.
    silence: Silence,
    /// Asked after reads and before anybody sees them.
    still_valid: fn(&ReadGuard<'_>) -> bool,
    batch: Batch,
}

impl Taking<'_> {
    /// A command of the session was found fit to run.
    fn begin(&mut self, spec: &'static Spec, last: &mut Option<&'static str>) {
        *last = Some(spec.name);
        self.current = Some(Counted::of(spec));
    }
}

impl Session {
    pub(crate) fn new(shared: Arc<Shared>, client: Arc<Client>, stats: Arc<Stats>) -> Session {
        let users_version = shared.users.version();
        let user = shared.users.default_user();
        Session {
            db: Db::default(),
            protocol: Protocol::Resp2,
            authenticated: user.is_open(),
            unrestricted: user.is_unrestricted(),
            user,
            users_version,
            closing: None,
            asked: None,
            several: Vec::new(),
            subscriptions: shared.pubsub.subscriptions(Arc::clone(&client)),
            publications: Vec::new(),
            publishing_bytes: 0,
            heard_before: Vec::new(),
            stale: false,
            no_touch: false,
            is_loading: false,
            sync_options: SyncOptions::default(),
            written: BTreeSet::new(),
            shared,
            client,
            noted: ("", Db::default()),
            stats,
            parser: Parser::new(),
            silence: Silence::None,
            silent: false,
            left_out: 0,
            transaction: None,
            watch: Watch::default(),
            awaiting: None,
            waits: None,
            began: Instant::now(),
            unanswered: Calls::default(),
            unanswered_from: 0,
            failed: false,
            accepted: false,
            monitoring: None,
            tracked: None,
            told: None,
        }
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
        FLUSH_BYTES
    }

    /// The client has sent something.
    pub(crate) fn note_activity(&self) {
        self.client.note_activity(self.shared.about_now());
    }

    /// Back to the state of a new connection, as `RESET` asks for.
    pub(crate) fn reset(&mut self) {
        self.db = Db::default();
        self.stale = false;
        self.no_touch = false;
        self.sync_options = SyncOptions::default();
        self.discard();
        self.set_protocol(Protocol::Resp2);
        self.become_user(self.shared.users.default_user());
        self.authenticated = self.user.is_open();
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

    /// Whether commands are queued.
    pub(crate) fn in_transaction(&self) -> bool {
        self.transaction.is_some()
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
        let shards = u32::try_from(server.core.store().shards()).unwrap_or(u32::MAX);
        if self.users_version != self.shared.users.version() {
            self.look_up_user();
            if let Some(why) = self.closing {
                return Step::Close(why);
            }
        }
        let lookups = Lookups::of_thread();
        self.began = Instant::now();
        let mut taking = Taking {
            server,
            output,
            shards,
            input,
            consumed: 0,
            current: None,
            inner: None,
            replied: server.buffers.take_calls(),
            since: self.began,
            replied_from: 0,
            unanswered_from: None,
            paused: self.shared.pause.state(|| self.shared.now()),
            held: false,
            monitored: self.shared.monitors.any(),
            reading: None,
            outdated: None,
            may_read: true,
            effort: 0,
            alone: false,
            silence: self.silence,
            still_valid,
            batch: server.buffers.take_batch(shards),
        };
        let mut last = None;
        let step = loop {
            let step = self.take_some(input, &mut taking, &mut last);
            taking.end_reading();
            match taking.outdated.take() {
                None => break step,
                Some(mark) => self.read_anew(mark, &mut taking),
            }
        };
        *consumed = taking.consumed;
        self.stats.note_lookups(Lookups::of_thread().since(lookups));
        self.count_replied(&mut taking);
        self.unanswered_from = taking.unanswered_from.unwrap_or_default();
        if let Some(name) = last
            && self.noted != (name, self.db)
        {
            self.noted = (name, self.db);
            self.client.note_command(name, self.db);
        }
        if taking.batch.is_empty() {
            server.buffers.give_batch(taking.batch);
            if !self.publications.is_empty() {
                return Step::Publish(self.take_publications());
            }
            if taking.held {
                return Step::Pause;
            }
            return step;
        }
        // Whatever the step was, it comes again once these are answered.
        let mut batch = taking.batch;
        if self.no_touch && self.shared.store().format() > Format::V1 {
            batch.set_no_touch();
        }
        if shards > 1 {
            self.written.extend(batch.written());
        }
        match self.waits.take() {
            Some(timeout) => Step::Wait { batch, timeout },
            None => Step::Submit(batch),
        }
    }

    fn take_some(
        &mut self,
        input: &[u8],
        taking: &mut Taking<'_>,
        last: &mut Option<&'static str>,
    ) -> Step {
        let limits = self.shared.limits(self.authenticated);
        let mut args: Vec<&[u8]> = taking.server.buffers.take_args();
        let mut looked_ahead = 0;
        let step = loop {
            if taking.output.len() >= FLUSH_BYTES
                || taking.batch.size_bytes() >= SUBMIT_BYTES
                || self.publications.len() >= PUBLISH_AT_ONCE
                || self.publishing_bytes >= PUBLISH_BYTES
            {
                break Step::Flush;
            }
            let rest = &input[taking.consumed..];
            let replied_bytes = taking.output.len();
            if looked_ahead == 0
                && !rest.is_empty()
                && let Some(reading) = &taking.reading
            {
                looked_ahead = reading.look_ahead(rest, &limits, self.db, taking.shards);
            }
            looked_ahead = looked_ahead.saturating_sub(1);
            let (length, outcome) = match self.parser.parse(rest, &limits, &mut args) {
                Ok(None) => break Step::NeedsInput,
                Ok(Some(length)) if args.is_empty() => {
                    taking.consumed += length;
                    continue;
                }
                Ok(Some(length)) => (length, self.take_one(&args, taking, last)),
                Err(ProtocolError::InlineEscapes) => match resp::split_inline(rest) {
                    Ok((length, owned)) => {
                        let args: Vec<&[u8]> = owned.iter().map(Vec::as_slice).collect();
                        (length, self.take_one(&args, taking, last))
                    }
                    Err(error) => break self.protocol_error(&error, taking),
                },
                Err(error) => break self.protocol_error(&error, taking),
            };
            if let Outcome::Later = outcome {
                break Step::Flush;
            }
            taking.consumed += length;
            if self.silent {
                self.leave_out(&outcome, replied_bytes, taking.output);
            }
            if self.awaiting.is_some() {
                break Step::Flush;
            }
            if let Outcome::Asked(request) = outcome {
                break Step::Ask(request);
            }
            if let Some(why) = self.closing {
                break Step::Close(why);
            }
            if limits.authenticated != self.authenticated {
                break Step::Flush;
            }
        };
        taking.server.buffers.give_args(args);
        step
    }

    /// Takes one command, unless it has to wait, and counts it.
    #[inline]
    fn take_one(
        &mut self,
        args: &[&[u8]],
        taking: &mut Taking<'_>,
        last: &mut Option<&'static str>,
    ) -> Outcome {
        if taking.paused != Paused::Nothing && self.waits_for(taking.paused, args)
            || self.is_loading && self.authenticated && crate::loading::delays(args)
        {
            taking.held = true;
            return Outcome::Later;
        }
        if self.tracked.is_some() {
            self.note_keys(args);
        }
        let outcome = self.take(args, taking, last);
        self.count(&outcome, taking);
        if taking.monitored && self.accepted && !matches!(outcome, Outcome::Later) {
            self.show(args);
        }
        outcome
    }

    /// Takes one command.
    #[inline]
    fn take<'s>(
        &mut self,
        args: &[&[u8]],
        taking: &mut Taking<'s>,
        last: &mut Option<&'static str>,
    ) -> Outcome {
        taking.current = None;
        self.failed = false;
        self.accepted = false;
        taking.silence = self.silence;
        self.silent = self.silence != Silence::None;
        if self.silence == Silence::Next {
            self.silence = Silence::None;
        }
        if taking.alone || !self.publications.is_empty() && !session_commands::publishes(args[0]) {
            return Outcome::Later;
        }
        if self.transaction.is_some() {
            return self.take_in_transaction(args, taking, last);
        }
        let Some(command) = commands::by_name(args[0]) else {
            return self.take_session_command(args, taking, last);
        };
        match self.check(&command.spec, args) {
            Ok(spec) => {
                *last = Some(spec.name);
                taking.current = Some(Counted::of_data(command, spec));
            }
            Err(refusal) => return self.reply_in_order(&refusal, taking),
        }
        self.take_checked(command, args, taking)
    }

    #[cold]
    fn take_session_command(
        &mut self,
        args: &[&[u8]],
        taking: &mut Taking<'_>,
        last: &mut Option<&'static str>,
    ) -> Outcome {
        let Some(command) = session_commands::by_name(args[0]) else {
            if session_commands::is_http(args[0]) {
                return self.end_http(taking);
            }
            return self.reply_in_order(&commands::unknown_command(args), taking);
        };
        if let Some(data) = session_commands::on_data(command, args) {
            return match self.check(&command.spec, args) {
                Ok(spec) => {
                    taking.begin(spec, last);
                    self.take_data(data, args, taking)
                }
                Err(refusal) => self.reply_in_order(&refusal, taking),
            };
        }
        if command.spec.name == "multi" && command.spec.arity_matches(args.len()) {
            return match self.check(&command.spec, args) {
                Ok(spec) => {
                    taking.begin(spec, last);
                    self.multi(taking)
                }
                Err(refusal) => self.reply_in_order(&refusal, taking),
            };
        }
        if !taking.batch.is_empty() && session_commands::is_independent(command) {
            let reply = match self.check(&command.spec, args) {
                Ok(spec) => {
                    taking.begin(spec, last);
                    (command.run)(self, args, taking.server)
                }
                Err(refusal) => refusal,
            };
            return self.reply_among(reply, taking);
        }
        // It may look at the keyspace itself, and change what the commands before it went by.
        if !taking.batch.is_empty() || !taking.end_reading() {
            return Outcome::Later;
        }
        let before = self.publications.len();
        let mut alone = None;
        let reply = match self.check(&command.spec, args) {
            Ok(spec) => {
                taking.begin(spec, last);
                self.client.note_input(taking.input.len() - taking.consumed);
                if !spec.flags.contains(Flags::FAST) {
                    alone = Some(self.begin_alone(taking));
                }
                // At once, as it may be about to list clients.
                self.noted = (spec.name, self.db);
                self.client.note_command(spec.name, self.db);
                (command.run)(self, args, taking.server)
            }
            Err(refusal) => refusal,
        };
        self.client.note_input(0);
        if self.gather_watched(args, taking) {
            return Outcome::Gathered;
        }
        if let Some(asked) = self.asked.take() {
            if matches!(asked, Asked::Configure(_)) {
                self.written.insert(ShardId(0));
            }
            return Outcome::Asked(asked);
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
}
