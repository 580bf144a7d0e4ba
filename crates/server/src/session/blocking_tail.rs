//! The *blocking tail*: a blocking command in a pipeline and the commands after it. They all join one batch, which saves round trips if the
//! blocking command finds its data at once.
//!
//! If the command would block, the commands that have not run go back into the connection's input, and are dispatched again. So dispatching
//! them must have no effect other than adding them to the batch.

use engine::{Command, Role};
use resp::Parser;

use super::dispatch::Dispatcher;
use super::origin::Origin;
use super::{ReplyMode, Session, handlers};
use crate::access::audit;

/// The commands of a batch from its first blocking one on.
#[derive(Default)]
pub(super) struct BlockingTail {
    /// The offset of each command in the input of its round.
    starts: Vec<usize>,
    /// The round's input from the first of these commands on.
    bytes: Vec<u8>,
    /// The number of commands at the end that have not run.
    count: usize,
}

impl Dispatcher<'_> {
    /// Whether a blocking command of the session may join a batch now.
    #[cold]
    pub(super) fn may_batch_blocking(&self, session: &Session) -> bool {
        matches!(session.origin, Origin::Direct | Origin::Referred)
            && !self.monitored
            && self.reply_mode == ReplyMode::On
            && session.tracked.is_none()
            && !session.state.hang_up.is_set()
            && !session.shared.clients.draining.has_begun()
    }

    /// Whether a command may follow a blocking one in its batch.
    #[cold]
    pub(super) fn may_follow_blocking(
        session: &mut Session,
        command: Option<&'static Command>,
        args: &[&[u8]],
    ) -> bool {
        let publishing = || {
            let spec = &handlers::by_name(args[0])?.spec;
            (spec.role == Role::Publish && !session.state.fence.is_raised()).then_some(spec)
        };
        let spec = command.map(|it| &it.spec).or_else(publishing);
        let called = spec.and_then(|spec| spec.check(args).ok());
        let access = &mut session.state.access;
        // Administrative and dangerous commands may be written to the audit log, which happens when they are dispatched, not when they run.
        // If the blocking command had to wait, such a command would be logged before it has run, and again when it is dispatched anew. So
        // it stays out of this batch, and is dispatched in a later round.
        let is_allowed =
            called.is_some_and(|it| !audit::may_concern(it) && access.check(it, args).is_ok());
        // Discard any denial from this check. It is logged later, when the command is dispatched and refused.
        access.take_denial();
        is_allowed
    }

    /// Records that the current command has joined a batch that may block.
    #[cold]
    pub(super) fn extend_blocking_tail(&self, session: &mut Session) {
        let blocking_tail = session.pending.blocking_tail.get_or_insert_default();
        blocking_tail.starts.push(self.consumed);
    }
}

impl Session {
    /// Copies the tail's bytes from `request`, the input of a round. If `blocks` is true, the batch is a lone blocking command that waits
    /// at its shard; nothing goes back into the input then, so the tail is dropped.
    #[cold]
    pub(super) fn keep_blocking_tail(&mut self, request: &[u8], blocks: bool) {
        self.pending.blocking_tail.take_if(|_| blocks);
        if let Some(blocking_tail) = &mut self.pending.blocking_tail {
            blocking_tail.bytes = request[blocking_tail.starts[0]..].to_vec();
            self.shared.clients.draining.note_pop();
        }
    }

    /// Records that the last `count` commands of the batch have not run. Returns the part of `request` before them.
    #[cold]
    pub(super) fn note_unexecuted<'t>(&mut self, count: usize, request: &'t [u8]) -> &'t [u8] {
        let blocking_tail = self
            .pending
            .blocking_tail
            .as_mut()
            .expect("they were noted");
        blocking_tail.count = count;
        self.calls.forget_last(count);
        &request[..request
            .len()
            .min(blocking_tail.starts[blocking_tail.starts.len() - count])]
    }

    /// After the last [`Session::answer`] to a batch: the bytes that go back to the front of the input, if any.
    #[inline]
    pub(crate) fn take_unexecuted(&mut self) -> Option<Vec<u8>> {
        let mut it = self.pending.blocking_tail.take()?;
        self.shared.clients.draining.note_pop();
        let start = *it.starts.get(it.starts.len() - it.count)?;
        // The parser may have seen a part of the command after the tail.
        self.parser = Parser::new();
        Some(it.bytes.split_off(start - it.starts[0]))
    }
}
