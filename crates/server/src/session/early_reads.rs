//! The session's part of early reads, which run on a leader before a majority has confirmed its term: see [`Unconfirmed`].

use coordinator::{EarlyReads, NodeHost, Preview, Unconfirmed};
use engine::Command;
use resp::Parser;

use super::{ReplyMode, Session, Step};
use crate::ports::buffers::KEPT_BYTES;
use crate::shared::CoreServer;

/// The unconfirmed replies of a read-only round. They are already in the output.
pub(super) struct EarlyReplies {
    reads: Unconfirmed,
    /// The output length and the reply mode before the round.
    before: (usize, ReplyMode),
    had_fence: bool,
}

/// Whether all complete commands of the input are data commands that pass `test`. False if the input exceeds `KEPT_BYTES`, because scanning
/// it would stall the thread.
fn all(
    mut input: &[u8],
    server: &CoreServer,
    test: &dyn Fn(&'static Command, &[&[u8]]) -> bool,
) -> bool {
    if input.len() > KEPT_BYTES {
        return false;
    }
    let (mut parser, mut args) = (Parser::new(), server.buffers.take_args());
    let limits = server.shared.limits(true);
    let passes = loop {
        let length = match parser.parse(input, &limits, &mut args) {
            Ok(Some(length)) => length,
            rest => break rest.is_ok(),
        };
        let command = args.first().and_then(|name| engine::by_name(name));
        if !command.is_some_and(|command| test(command, &args)) {
            break false;
        }
        input = &input[length..];
    };
    server.buffers.give_args(args);
    passes
}

impl Session {
    /// As [`Session::dispatch`], for the first round of a pipeline in a cluster of several nodes. It may return [`Step::Confirm`].
    #[inline(never)]
    pub(crate) fn dispatch_with_early_reads(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        output: &mut Vec<u8>,
        server: &CoreServer,
    ) -> Step {
        let before = (output.len(), self.replies.reply_mode);
        let had_fence = self.state.fence.is_raised();
        let preview: Preview<'_> = &|test| all(input, server, test);
        let early = EarlyReads::new(server.core.read_indexes(), preview);
        let step = self.dispatch_with(
            input,
            consumed,
            output,
            server,
            |it| it.still_valid(),
            Some(&early),
        );
        if let Step::Confirm = step {
            let reads = early.into_unconfirmed();
            self.pending.early = Some(Box::new(EarlyReplies {
                reads,
                before,
                had_fence,
            }));
        }
        step
    }

    /// Waits for a majority to confirm the leader's term, and returns whether the replies to `request` may be sent. If not, they are
    /// discarded, and the commands must be dispatched again.
    pub(crate) async fn confirm(
        &mut self,
        request: &[u8],
        output: &mut Vec<u8>,
        server: &CoreServer,
    ) -> bool {
        let EarlyReplies {
            reads,
            before,
            had_fence,
        } = *self.pending.early.take().expect("the round has read early");
        let (core, bytes) = (&*server.core, output.len());
        let is_confirmed = !self.shared.confirmations.holds(&self.client)
            && reads.confirm(core, core.read_indexes(), bytes).await;
        if is_confirmed {
            self.calls.count_answered(request);
        } else {
            self.calls.forget_all();
            self.drop_replies(before, output);
            if !had_fence {
                self.state.fence.lower();
            }
        }
        is_confirmed
    }
}
