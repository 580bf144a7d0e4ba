//! The loop over a connection's input. It parses several commands ahead, so that their keys can be prefetched together.

use base::Db;
use keyspace::{Keyspace, Located, PrefetchKey};
use resp::{Limits, Parser, ProtocolError};

use super::dispatch::{Dispatcher, Outcome};
use super::{Session, Step};

const COMMANDS: usize = Keyspace::PREFETCHED;

/// Commands that are parsed but not yet dispatched. Dropping them loses nothing: they are parsed again.
struct Window<'i> {
    /// The arguments of all commands.
    args: Vec<&'i [u8]>,
    /// For each command, its length in the input and its part of `args`, which is not empty.
    commands: [(usize, [u32; 2]); COMMANDS],
    len: usize,
}

impl<'i> Window<'i> {
    fn new(args: Vec<&'i [u8]>) -> Window<'i> {
        Window {
            args,
            commands: [(0, [0; 2]); COMMANDS],
            len: 0,
        }
    }

    /// Replaces the commands with those at the front of `input`, up to the first that is incomplete or that the parser's fast path for
    /// short commands does not accept.
    fn fill(&mut self, parser: &Parser, mut input: &'i [u8], limits: &Limits) {
        self.args.clear();
        self.len = 0;
        for command in &mut self.commands {
            let start = self.args.len();
            let Some(length) = parser.parse_short(input, limits, &mut self.args) else {
                return;
            };
            *command = (length, [start as u32, self.args.len() as u32]);
            self.len += 1;
            input = &input[length..];
        }
    }

    /// Makes all of `args` the only command.
    fn set_one(&mut self, length: usize) {
        (self.commands[0], self.len) = ((length, [0, self.args.len() as u32]), 1);
    }

    #[inline]
    fn args_at(&self, [start, end]: [u32; 2]) -> &[&'i [u8]] {
        &self.args[start as usize..end as usize]
    }

    #[inline]
    fn sought(&self, at: usize, db: Db) -> PrefetchKey<'_, 'i> {
        PrefetchKey::of_call(db, self.args_at(self.commands[at].1))
    }
}

impl Dispatcher<'_> {
    /// Dispatches commands until the input ends or the connection must execute a step.
    pub(super) fn dispatch_input(&mut self, session: &mut Session, input: &[u8]) -> Step {
        let limits = session
            .shared
            .limits(session.state.access.is_authenticated());
        let flush_at = session.flush_at();
        if self.output.len() >= flush_at || self.round.is_full() {
            return Step::Flush;
        }
        let mut window = Window::new(self.server.buffers.take_args());
        let step = loop {
            let rest = &input[self.consumed..];
            if rest.is_empty() {
                break Step::NeedsInput;
            }
            window.fill(&session.parser, rest, &limits);
            if window.len == 0 {
                match session.parser.parse(rest, &limits, &mut window.args) {
                    Ok(None) => break Step::NeedsInput,
                    Ok(Some(length)) if window.args.is_empty() => self.consumed += length,
                    Ok(Some(length)) => window.set_one(length),
                    Err(ProtocolError::InlineEscapes) => {
                        if let Some(step) = self.dispatch_escaped(session, rest, flush_at) {
                            break step;
                        }
                    }
                    Err(error) => break self.protocol_error(session, &error),
                }
            }
            if let Some(step) = self.dispatch_window(session, &window, flush_at) {
                break step;
            }
        };
        self.server.buffers.give_args(window.args);
        step
    }

    /// Dispatches an inline command with escapes, whose arguments are not slices of the input.
    #[cold]
    fn dispatch_escaped(
        &mut self,
        session: &mut Session,
        input: &[u8],
        flush_at: usize,
    ) -> Option<Step> {
        match resp::split_inline(input) {
            Ok((length, owned)) => {
                let mut window = Window::new(owned.iter().map(Vec::as_slice).collect());
                window.set_one(length);
                self.dispatch_window(session, &window, flush_at)
            }
            Err(error) => Some(self.protocol_error(session, &error)),
        }
    }

    /// Prefetches the keys of the commands from `at` on. It is not inlined, because its set-up would then also slow down commands that
    /// arrive without a pipeline.
    #[inline(never)]
    fn prefetch<'i>(
        &self,
        session: &Session,
        window: &Window<'i>,
        at: usize,
        located: &mut Option<[Located<'i>; COMMANDS]>,
    ) {
        self.round.peek(&session.state, |keyspace| {
            let located = &mut located.insert([Located::NONE; COMMANDS])[at..window.len];
            keyspace.prefetch(located, |next| window.sought(at + next, session.state.db));
            if keyspace.tier.loaded_bytes() > 0 {
                keyspace.prefetch_copies(session.state.db, located);
            }
        });
    }

    /// Dispatches the window's commands. Returns `None` if all were dispatched and more may follow.
    #[inline(never)]
    fn dispatch_window(
        &mut self,
        session: &mut Session,
        window: &Window<'_>,
        flush_at: usize,
    ) -> Option<Step> {
        let was_authenticated = session.state.access.is_authenticated();
        let (mut located, mut may_prefetch) = (None, window.len > 1 && was_authenticated);
        for (at, (length, args)) in window.commands[..window.len].iter().enumerate() {
            let args = window.args_at(*args);
            let command = engine::by_name(args[0]);
            // The shard prefetches the keys of writes.
            if may_prefetch
                && command.is_some_and(|command| !command.handler.is_write())
                && !session.in_transaction()
            {
                may_prefetch = false;
                self.prefetch(session, window, at, &mut located);
            }
            let _reuse = located.as_ref().map(|located| located[at].reuse());
            let replied_bytes = self.output.len();
            let outcome = self.dispatch_one(session, command, args);
            if outcome == Outcome::Later {
                return Some(Step::Flush);
            }
            self.consumed += length;
            self.commands += 1;
            if session.replies.silent {
                session.suppress_reply(outcome, replied_bytes, self.output);
            }
            if outcome == Outcome::Deferred && !session.collect_edit(args) {
                return Some(Step::Defer(
                    session
                        .pending
                        .deferred
                        .take()
                        .expect("the command has asked"),
                ));
            }
            if let Some(why) = session.replies.closing {
                return Some(Step::Close(why));
            }
            // Stop if the output or a batch is full. Also stop if the client has logged in or out, because the rest of the window was
            // parsed with the size limits of the previous state.
            if was_authenticated != session.state.access.is_authenticated()
                || self.output.len() >= flush_at
                || self.round.is_full()
                || outcome == Outcome::Published && session.pending.publications.is_full()
            {
                return Some(Step::Flush);
            }
        }
        None
    }
}
