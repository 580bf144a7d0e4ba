//! How the calls of a session come into the statistics, the slow log and `LATENCY`.

use std::sync::Arc;
use std::time::Duration;

use base::Db;
use commands::{Flags, Reply, Role, Spec};
use platform::Stopwatch;
use resp::Parser;

use super::handlers::{self, called};
use super::taking::{Outcome, Taking};
use crate::clients::Client;
use crate::settings::Number;
use crate::shared::Shared;
use crate::stats::{Calls, Counted, Seen, Stats};

/// Other cores get the slow log after so many calls of one pipeline.
const CALLS_PER_LOCK: usize = 64;

/// The calls of one session that are not counted yet.
pub(crate) struct CallStats {
    shared: Arc<Shared>,
    client: Arc<Client>,
    /// Those of the core that serves the client.
    pub(crate) stats: Arc<Stats>,
    /// The last command that the client was noted with, and its database.
    noted: (&'static str, Db),
    /// The record of the current command, if it was found fit to run.
    pub(super) accepted: Option<&'static Spec>,
    /// Whether it was answered with an error.
    pub(super) failed: bool,
    /// The queued data commands.
    pub(super) queued: Calls,
    /// When the session last began to take commands.
    pub(crate) began: Stopwatch,
    /// What was taken and has no reply yet, and where in the input that began.
    unanswered: Calls,
    pub(super) unanswered_from: usize,
    /// The replies that those have got so far.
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

    /// The next of the unanswered calls has got its reply.
    #[inline]
    pub(super) fn note_reply(&mut self, reply: &Reply<'_>) {
        self.unanswered
            .note_reply(&mut self.seen, reply, &self.stats);
    }

    /// The current command has come to that.
    #[inline(always)]
    pub(super) fn count(&mut self, outcome: Outcome, taking: &mut Taking<'_>) {
        let current = taking.current.take();
        match outcome {
            Outcome::Replied if current.is_some() => taking.replied.push(current, self.failed),
            Outcome::Replied | Outcome::Later => {}
            Outcome::Batched | Outcome::Asked | Outcome::Published => {
                taking.unanswered_from.get_or_insert(taking.consumed);
                match taking.inner.take() {
                    None => self.unanswered.push(current, false),
                    Some(inner) => self.unanswered.push_exec(current, inner),
                }
            }
        }
    }

    /// What was answered at once shares the time that it all took.
    #[inline]
    pub(super) fn count_replied(&mut self, taking: &mut Taking<'_>) {
        if !taking.replied.is_empty() {
            self.count_some_replied(taking);
        }
        taking.replied_from = taking.consumed;
    }

    /// What was answered at once counts when its replies are confirmed.
    pub(super) fn await_replied(&mut self, taking: &mut Taking<'_>) {
        std::mem::swap(&mut self.unanswered, &mut taking.replied);
    }

    /// All unanswered calls will be taken again.
    pub(super) fn forget_all(&mut self) {
        self.unanswered.clear();
    }

    fn count_some_replied(&mut self, taking: &mut Taking<'_>) {
        let calls = taking.replied.len();
        self.client.counters.commands.add(calls as usize);
        let each = taking.since.nanos() / u64::from(calls);
        self.stats.note_calls(&taking.replied, each);
        if self.is_slow(each) {
            let end = taking.unanswered_from.unwrap_or(taking.consumed);
            self.note_slow_calls(
                &taking.input[taking.replied_from..end],
                true,
                Duration::from_nanos(each),
            );
        }
        taking.replied.clear();
    }

    /// The current command has waited for a key. That was no work, and does not make it a slow one.
    pub(crate) fn has_waited(&mut self) {
        self.began = Stopwatch::start();
    }

    /// So many of the last unanswered calls will be taken again.
    pub(super) fn forget_last(&mut self, count: usize) {
        self.unanswered.drop_last(count);
    }

    /// What was to be answered by others has been.
    #[inline(always)]
    pub(super) fn count_answered(&mut self, taken: &[u8]) {
        let took = self.began.nanos();
        let counted = self.stats.note_calls(&self.unanswered, took);
        self.client.counters.commands.add(counted);
        self.unanswered.clear();
        self.seen = Seen::default();
        if self.is_slow(took) {
            let from = self.unanswered_from.min(taken.len());
            self.note_slow_calls(&taken[from..], false, Duration::from_nanos(took));
        }
    }

    /// A call was refused before it ran.
    #[cold]
    pub(super) fn count_rejected(&self, spec: &'static Spec, args: &[&[u8]]) {
        let subcommand = args.get(1).and_then(|name| spec.subcommand(name));
        if subcommand.is_some() || spec.subcommands.is_empty() || args.len() == 1 {
            let spec = subcommand.unwrap_or(spec);
            self.stats.note_rejected_call(Counted::of(spec));
        }
    }

    /// A command of the session has run within a transaction since then.
    pub(super) fn count_queued(&self, spec: &'static Spec, reply: &Reply<'_>, since: Stopwatch) {
        if let Reply::Error(text) = reply {
            self.stats.note_error(text);
        }
        self.client.counters.commands.add(1);
        self.stats
            .note_call(Counted::of(spec), reply.is_error(), since.elapsed());
    }

    /// The current command, one of the session, is counted by itself, as it may take longer than its share; and it may
    /// be about to tell how often those before it ran.
    #[cold]
    pub(super) fn begin_alone(&mut self, taking: &mut Taking<'_>) -> Stopwatch {
        self.count_replied(taking);
        Stopwatch::start()
    }

    /// It has run since then.
    #[cold]
    pub(super) fn count_alone(&self, args: &[&[u8]], since: Stopwatch, taking: &mut Taking<'_>) {
        let took = since.elapsed();
        if self.is_slow(took.as_nanos() as u64)
            && let Some(spec) = called(args)
        {
            self.slow_calls(took)(spec, args);
        }
        taking.since = Stopwatch::start();
        // It may have been CLIENT PAUSE.
        taking.paused = self.shared.pause.state(|| self.shared.now());
        if let Some(command) = taking.current.take() {
            self.client.counters.commands.add(1);
            self.stats.note_call(command, self.failed, took);
        }
    }

    /// Whether a call that took so long is to be looked at.
    #[inline]
    fn is_slow(&self, nanos: u64) -> bool {
        let settings = &self.shared.settings;
        let slowlog = settings.number(Number::SlowlogLogSlowerThan);
        let threshold = settings.number(Number::LatencyMonitorThreshold);
        slowlog >= 0 && nanos / 1000 >= slowlog as u64
            || threshold > 0 && nanos / 1_000_000 >= threshold as u64
    }

    /// These commands took so long each. Those that are timed alone were noted when they ran, if they were answered at once.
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
        let (address, name) = (self.client.address, self.client.described().name.clone());
        let (mut log, mut logged) = (None, 0_usize);
        move |spec, args| {
            if is_event {
                let is_fast = spec.flags.contains(Flags::FAST);
                let event = if is_fast { "fast-command" } else { "command" };
                shared.latency.note(event, now, took);
            }
            // Of a transaction it is not known how long each of its commands took.
            if is_logged && (!spec.flags.contains(Flags::SKIP_SLOWLOG) || spec.role == Role::Exec) {
                let kept = log.get_or_insert_with(|| shared.slowlog.lock());
                kept.add(args, (now, took), (address, &name), most);
                logged += 1;
                drop(log.take_if(|_| logged.is_multiple_of(CALLS_PER_LOCK)));
            }
        }
    }
}
