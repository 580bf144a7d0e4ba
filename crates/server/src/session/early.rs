//! The front end's part of reads that run before their confirmation: see [`Unconfirmed`].

use commands::Command;
use coordinator::{EarlyReads, NodeHost, Preview, Unconfirmed};
use resp::Parser;

use super::{Session, Silence, Step};
use crate::ports::buffers::KEPT_BYTES;
use crate::shared::CoreServer;

/// The replies of a round that only reads. They are in the output.
pub(super) struct EarlyReplies {
    reads: Unconfirmed,
    /// The length of the output before the round, and what the client wanted then.
    before: (usize, Silence),
    had_fence: bool,
}

/// Whether all complete commands of the input are data commands that pass the test. A long input would hold up the thread, and does not.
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
        let command = args.first().and_then(|name| commands::by_name(name));
        if !command.is_some_and(|command| test(command, &args)) {
            break false;
        }
        input = &input[length..];
    };
    server.buffers.give_args(args);
    passes
}

impl Session {
    /// As [`Session::take_commands`], for the first round of a pipeline in a cluster of several nodes. It may return [`Step::Confirm`].
    #[inline(never)]
    pub(crate) fn take_early(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        output: &mut Vec<u8>,
        server: &CoreServer,
    ) -> Step {
        let before = (output.len(), self.replies.silence);
        let had_fence = self.state.fence.is_raised();
        let preview: Preview<'_> = &|test| all(input, server, test);
        let early = EarlyReads::new(server.core.read_indexes(), preview);
        let step = self.take_commands_if(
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

    /// Returns whether the replies to `taken` may be sent. If not, they are gone, and its commands are to be taken again.
    pub(crate) async fn confirm(
        &mut self,
        taken: &[u8],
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
            self.calls.count_answered(taken);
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
