//! Commands behind a blocking one, which join its batch in the hope that it returns at once.
//!
//! If it must wait, they go back into the connection's input. So taking one must have no effect but its place in the batch.

use commands::{Command, Role};
use resp::Parser;

use super::origin::Origin;
use super::taking::Taking;
use super::{Session, Silence, handlers};
use crate::access::audit;

/// The commands of a batch from its first blocking one on.
#[derive(Default)]
pub(super) struct Returnable {
    /// Where each begins in the input of its round.
    starts: Vec<usize>,
    /// That input, from the first of them on.
    bytes: Vec<u8>,
    /// How many of the last ones have not run.
    count: usize,
}

impl Taking<'_> {
    /// Whether a blocking command of the session may join a batch now.
    #[cold]
    pub(super) fn takes_back(&self, session: &Session) -> bool {
        matches!(session.origin, Origin::Direct | Origin::Referred)
            && !self.monitored
            && self.silence == Silence::None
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
        let is_allowed =
            called.is_some_and(|it| !audit::may_concern(it) && access.check(it, args).is_ok());
        // It is logged when the command is refused.
        access.take_denial();
        is_allowed
    }

    /// The current command has joined a batch that may block.
    #[cold]
    pub(super) fn note_returnable(&self, session: &mut Session) {
        let returnable = session.pending.returnable.get_or_insert_default();
        returnable.starts.push(self.consumed);
    }
}

impl Session {
    /// Keeps the `taken` input of a round, unless its batch is one command that `blocks`.
    #[cold]
    pub(super) fn keep_returnable(&mut self, taken: &[u8], blocks: bool) {
        self.pending.returnable.take_if(|_| blocks);
        if let Some(returnable) = &mut self.pending.returnable {
            returnable.bytes = taken[returnable.starts[0]..].to_vec();
            self.shared.clients.draining.note_pop();
        }
    }

    /// So many of the batch's last commands have not run. Returns the part of `taken` before them.
    #[cold]
    pub(super) fn note_returned<'t>(&mut self, count: usize, taken: &'t [u8]) -> &'t [u8] {
        let returnable = self.pending.returnable.as_mut().expect("they were noted");
        returnable.count = count;
        self.calls.forget_last(count);
        &taken[..taken
            .len()
            .min(returnable.starts[returnable.starts.len() - count])]
    }

    /// After the last [`Session::answer`] to a batch: the bytes that go back to the front of the input, if any.
    #[inline]
    pub(crate) fn take_returned(&mut self) -> Option<Vec<u8>> {
        let mut it = self.pending.returnable.take()?;
        self.shared.clients.draining.note_pop();
        let start = *it.starts.get(it.starts.len() - it.count)?;
        // It may have seen a part of the command behind them.
        self.parser = Parser::new();
        Some(it.bytes.split_off(start - it.starts[0]))
    }
}
