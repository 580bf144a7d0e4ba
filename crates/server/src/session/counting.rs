//! How the calls of a session come into the statistics.

use std::time::Instant;

use commands::{Reply, Spec};

use super::{Outcome, Session, Taking};
use crate::stats::Counted;

impl Session {
    /// The command at hand has come to that.
    #[inline(always)]
    pub(super) fn count(&mut self, outcome: Outcome, taking: &mut Taking<'_>) {
        let current = taking.current.take();
        match outcome {
            Outcome::Replied if current.is_some() => taking.replied.push(current, self.failed),
            Outcome::Replied | Outcome::Later => {}
            Outcome::Gathered | Outcome::Asked | Outcome::Published => {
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
        let replied = std::mem::take(&mut taking.replied);
        let calls = replied.len();
        if calls > 0 {
            self.client.counters.commands.add(calls as usize);
            let each = taking.since.elapsed() / calls;
            self.stats.note_calls(&replied, each);
            if self.is_slow(each) {
                let end = taking.unanswered_from.unwrap_or(taking.consumed);
                self.note_slow_calls(&taking.input[taking.replied_from..end], true, each);
            }
        }
        taking.replied_from = taking.consumed;
        taking.server.buffers.give_calls(replied);
    }

    /// The command at hand has waited for a key. That was no work, and does not make it a slow one.
    pub(crate) fn has_waited(&mut self) {
        self.began = Instant::now();
    }

    /// What was to be answered by others has been.
    pub(super) fn count_answered(&mut self, taken: &[u8]) {
        let took = self.began.elapsed();
        self.stats.note_calls(&self.unanswered, took);
        self.client.counters.commands.add(self.unanswered.counted());
        self.unanswered.clear();
        if self.is_slow(took) {
            let from = self.unanswered_from.min(taken.len());
            self.note_slow_calls(&taken[from..], false, took);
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
    pub(super) fn count_queued(&self, spec: &'static Spec, reply: &Reply<'_>, since: Instant) {
        let failed = match reply {
            Reply::Error(text) => {
                self.stats.note_error(text);
                true
            }
            _ => false,
        };
        self.client.counters.commands.add(1);
        self.stats
            .note_call(Counted::of(spec), failed, since.elapsed());
    }

    /// The command at hand, one of the session, is counted by itself, as it may take longer than its share; and it may
    /// be about to tell how often those before it ran.
    #[cold]
    pub(super) fn begin_alone(&mut self, taking: &mut Taking<'_>) -> Instant {
        self.count_replied(taking);
        taking.replied = taking.server.buffers.take_calls();
        Instant::now()
    }

    /// It has run since then.
    #[cold]
    pub(super) fn count_alone(&self, args: &[&[u8]], since: Instant, taking: &mut Taking<'_>) {
        let took = since.elapsed();
        if self.is_slow(took) {
            self.note_slow(args, took);
        }
        taking.since = since + took;
        // It may have been CLIENT PAUSE.
        taking.paused = self.shared.pause.state(|| self.shared.now());
        if let Some(command) = taking.current.take() {
            self.client.counters.commands.add(1);
            self.stats.note_call(command, self.failed, took);
        }
    }
}
