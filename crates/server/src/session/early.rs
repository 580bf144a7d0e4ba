//! The front end's part of reads that run before their confirmation: see [`Unconfirmed`].

use commands::Command;
use coordinator::{NodeHost, Unconfirmed};
use resp::Parser;

use super::{Session, Silence};
use crate::ports::buffers::KEPT_BYTES;
use crate::shared::CoreServer;

/// The replies of a round that only reads. They are in the output.
pub(crate) struct EarlyReplies {
    pub(super) reads: Unconfirmed,
    /// The length of the output before the round, and what the client wanted then.
    pub(super) before: (usize, Silence),
}

/// Whether all complete commands of the input are data commands that pass the test. A long input would hold up the thread, and does not.
pub(super) fn all(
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
    /// Returns whether the replies to `taken` may be sent. If not, they are gone, and its commands are to be taken again.
    pub(crate) async fn confirm(
        &mut self,
        EarlyReplies { reads, before }: EarlyReplies,
        taken: &[u8],
        output: &mut Vec<u8>,
        server: &CoreServer,
    ) -> bool {
        let (core, bytes) = (&*server.core, output.len());
        let is_confirmed = !self.shared.confirmations.holds(&self.client)
            && reads.confirm(core, core.read_indexes(), bytes).await;
        if is_confirmed {
            self.calls.count_answered(taken);
        } else {
            self.calls.forget_all();
            self.drop_replies(before, output);
        }
        is_confirmed
    }
}
