//! Records a session's calls in the command statistics, the slow log and `LATENCY`.

use std::sync::Arc;
use std::time::Duration;

use base::Db;
use engine::{Flags, Reply, Role, Spec};
use platform::Stopwatch;
use resp::Parser;

use super::dispatch::{Dispatcher, Outcome};
use super::handlers::{self, called};
use crate::clients::Client;
use crate::settings::Number;
use crate::shared::Shared;
use crate::stats::{Calls, Counted, Seen, Stats};

/// The slow log's lock is released after this many calls of one pipeline, so that other cores can take it.
const CALLS_PER_LOCK: usize = 64;

/// The calls of one session that are not counted yet.
pub(crate) struct CallStats {
    shared: Arc<Shared>,
    client: Arc<Client>,
    /// The counters of the core that serves the client.
    pub(crate) stats: Arc<Stats>,
    /// The last command and database that were recorded for `CLIENT LIST`.
    noted: (&'static str, Db),
    /// The spec of the current command, if it passed its checks.
    pub(super) accepted: Option<&'static Spec>,
    /// Whether the current command got an error reply.
    pub(super) failed: bool,
    /// The calls that are queued in the open transaction. They are counted with its `EXEC`.
    pub(super) queued: Calls,
    /// The start of the current round.
    pub(crate) began: Stopwatch,
    /// The dispatched calls without a reply yet. `unanswered_from` is the input offset of the first.
    unanswered: Calls,
    pub(super) unanswered_from: usize,
    /// A cursor over `unanswered`, which advances with each reply.
    seen: Seen,
}

impl CallStats {
    pub(super) fn new(shared: Arc<Shared>, client: Arc<Client>, stats: Arc<Stats>) -> CallStats {
        CallStats {
            shared,
            client,
            stats,
            noted: ("", Db::default()),
            accepted: None,
            failed: false,
            queued: Calls::default(),
            began: Stopwatch::start(),
            unanswered: Calls::default(),
            unanswered_from: 0,
            seen: Seen::default(),
        }
    }

    /// Shows the last command in `CLIENT LIST`.
    #[inline]
    pub(super) fn note_command(&mut self, name: &'static str, db: Db) {
        if !std::ptr::eq(self.noted.0, name) || self.noted.1 != db {
            self.noted = (name, db);
            self.client.note_command(name, db);
        }
    }

    /// Counts an error reply of the current command.
    #[inline(always)]
    pub(super) fn note_if_error(&mut self, reply: &Reply<'_>) {
        if let Reply::Error(text) = reply {
            self.stats.note_error(text);
            self.failed = true;
        }
    }

    /// Records the reply to the next unanswered call.
    #[inline]
    pub(super) fn note_reply(&mut self, reply: &Reply<'_>) {
        self.unanswered
            .note_reply(&mut self.seen, reply, &self.stats);
    }

    /// Records the current command as replied or unanswered, by its outcome.
    #[inline(always)]
    pub(super) fn count(&mut self, outcome: Outcome, dispatcher: &mut Dispatcher<'_>) {
        let current = dispatcher.current.take();
        match outcome {
            Outcome::Replied if current.is_some() => dispatcher.replied.push(current, self.failed),
            Outcome::Replied | Outcome::Later => {}
            Outcome::Batched | Outcome::Deferred | Outcome::Published => {
                dispatcher
                    .unanswered_from
                    .get_or_insert(dispatcher.consumed);
                match dispatcher.inner.take() {
                    None => self.unanswered.push(current, false),
                    Some(inner) => self.unanswered.push_exec(current, inner),
                }
            }
        }
    }

    /// Counts the calls that were answered immediately. They share the elapsed time equally.
    #[inline]
    pub(super) fn count_replied(&mut self, dispatcher: &mut Dispatcher<'_>) {
        if !dispatcher.replied.is_empty() {
            self.count_some_replied(dispatcher);
        }
        dispatcher.replied_from = dispatcher.consumed;
    }

    /// Moves the immediately answered calls to `unanswered`. Their reads ran before a majority confirmed the leader's term, so they are
    /// counted only once it has.
    pub(super) fn await_replied(&mut self, dispatcher: &mut Dispatcher<'_>) {
        std::mem::swap(&mut self.unanswered, &mut dispatcher.replied);
    }

    /// Drops all unanswered calls, which will be dispatched again.
    pub(super) fn forget_all(&mut self) {
        self.unanswered.clear();
    }

    fn count_some_replied(&mut self, dispatcher: &mut Dispatcher<'_>) {
        let calls = dispatcher.replied.len();
        self.client.counters.commands.add(calls as usize);
        let each = dispatcher.since.nanos() / u64::from(calls);
        self.stats.note_calls(&dispatcher.replied, each);
        if self.is_slow(each) {
            let end = dispatcher.unanswered_from.unwrap_or(dispatcher.consumed);
            self.note_slow_calls(
                &dispatcher.input[dispatcher.replied_from..end],
                true,
                Duration::from_nanos(each),
            );
        }
        dispatcher.replied.clear();
    }

    /// Restarts the timer after a blocking wait, which must not make the command count as slow.
    pub(crate) fn has_waited(&mut self) {
        self.began = Stopwatch::start();
    }

    /// Drops the last `count` unanswered calls, which will be dispatched again.
    pub(super) fn forget_last(&mut self, count: usize) {
        self.unanswered.drop_last(count);
    }

    /// Counts the unanswered calls, now that they have their replies. `request` is their input.
    #[inline(always)]
    pub(super) fn count_answered(&mut self, request: &[u8]) {
        let took = self.began.nanos();
        let counted = self.stats.note_calls(&self.unanswered, took);
        self.client.counters.commands.add(counted);
        self.unanswered.clear();
        self.seen = Seen::default();
        if self.is_slow(took) {
            let from = self.unanswered_from.min(request.len());
            self.note_slow_calls(&request[from..], false, Duration::from_nanos(took));
        }
    }

    /// Counts a call that was refused before it ran.
    #[cold]
    pub(super) fn count_rejected(&self, spec: &'static Spec, args: &[&[u8]]) {
        let subcommand = args.get(1).and_then(|name| spec.subcommand(name));
        if subcommand.is_some() || spec.subcommands.is_empty() || args.len() == 1 {
            let spec = subcommand.unwrap_or(spec);
            self.stats.note_rejected_call(Counted::of(spec));
        }
    }

    /// Counts a session command that ran within a transaction, starting at `since`.
    pub(super) fn count_queued(&self, spec: &'static Spec, reply: &Reply<'_>, since: Stopwatch) {
        if let Reply::Error(text) = reply {
            self.stats.note_error(text);
        }
        self.client.counters.commands.add(1);
        self.stats
            .note_call(Counted::of(spec), reply.is_error(), since.elapsed());
    }

    /// Starts to time a session command separately, because it may be slow. The earlier calls are counted first, because the command may be
    /// one that reports statistics, such as `INFO`.
    #[cold]
    pub(super) fn begin_alone(&mut self, dispatcher: &mut Dispatcher<'_>) -> Stopwatch {
        self.count_replied(dispatcher);
        Stopwatch::start()
    }

    /// Counts the session command that [`CallStats::begin_alone`] started at `since`.
    #[cold]
    pub(super) fn count_alone(
        &self,
        args: &[&[u8]],
        since: Stopwatch,
        dispatcher: &mut Dispatcher<'_>,
    ) {
        let took = since.elapsed();
        if self.is_slow(took.as_nanos() as u64)
            && let Some(spec) = called(args)
        {
            self.slow_calls(took)(spec, args);
        }
        dispatcher.since = Stopwatch::start();
        // The command may have been CLIENT PAUSE.
        dispatcher.paused = self.shared.pause.state(|| self.shared.now());
        if let Some(command) = dispatcher.current.take() {
            self.client.counters.commands.add(1);
            self.stats.note_call(command, self.failed, took);
        }
    }

    /// Whether this duration reaches the threshold of the slow log or the latency monitor.
    #[inline]
    fn is_slow(&self, nanos: u64) -> bool {
        let settings = &self.shared.settings;
        let slowlog = settings.number(Number::SlowlogLogSlowerThan);
        let threshold = settings.number(Number::LatencyMonitorThreshold);
        slowlog >= 0 && nanos / 1000 >= slowlog as u64
            || threshold > 0 && nanos / 1_000_000 >= threshold as u64
    }

    /// Records the commands in `input` as slow, each with the duration `took`. `at_once` means that they were answered immediately; the
    /// session commands that `begin_alone` has timed separately are then skipped.
    #[cold]
    fn note_slow_calls(&self, mut input: &[u8], at_once: bool, took: Duration) {
        let limits = self.shared.limits(true);
        let (mut parser, mut args) = (Parser::new(), Vec::new());
        let mut note = self.slow_calls(took);
        while let Ok(Some(length)) = parser.parse(input, &limits, &mut args) {
            let is_alone = |spec: &Spec| {
                let command = handlers::by_name(args[0]);
                let runs_here =
                    command.is_some_and(|command| (command.spec.on_data)(&args).is_none());
                runs_here && !spec.flags.contains(Flags::FAST)
            };
            if !args.is_empty()
                && let Some(spec) = called(&args)
                && !(at_once && is_alone(spec))
            {
                note(spec, &args);
            }
            input = &input[length..];
        }
    }

    /// Returns a function that records a call of that duration. It may hold the slow log's lock.
    fn slow_calls(&self, took: Duration) -> impl FnMut(&Spec, &[&[u8]]) {
        let shared = &self.shared;
        let (settings, now) = (&shared.settings, shared.now());
        let threshold = settings.number(Number::LatencyMonitorThreshold);
        let is_event = threshold > 0 && took.as_millis() >= threshold as u128;
        let slower_than = settings.number(Number::SlowlogLogSlowerThan);
        let most = settings.number(Number::SlowlogMaxLen);
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        let is_logged = slower_than >= 0 && took.as_micros() >= slower_than as u128 && most > 0;
        let (address, name) = (self.client.address, self.client.info().name.clone());
        let (mut log, mut logged) = (None, 0_usize);
        move |spec, args| {
            if is_event {
                let is_fast = spec.flags.contains(Flags::FAST);
                let event = if is_fast { "fast-command" } else { "command" };
                shared.latency.note(event, now, took);
            }
            // A transaction is logged as its EXEC, because the times of its commands are unknown.
            if is_logged && (!spec.flags.contains(Flags::SKIP_SLOWLOG) || spec.role == Role::Exec) {
                let kept = log.get_or_insert_with(|| shared.slowlog.lock());
                kept.add(args, (now, took), (address, &name), most);
                logged += 1;
                drop(log.take_if(|_| logged.is_multiple_of(CALLS_PER_LOCK)));
            }
        }
    }
}
