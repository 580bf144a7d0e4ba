//! What a session that listens or publishes does apart from others.

use commands::{Reply, Spec, Traits};
use resp::Protocol;

use super::Session;
use crate::messaging::pubsub::{Message, Publications};

impl Session {
    /// Appends how many the messages of [`Step::Publish`](super::Step::Publish) have reached.
    pub(crate) fn answer_publications(
        &mut self,
        publications: &Publications,
        counts: &[i64],
        taken: &[u8],
        output: &mut Vec<u8>,
    ) {
        self.calls.count_answered(taken);
        for (is_silent, count) in publications.silences().zip(counts) {
            if !is_silent {
                self.reply(&Reply::Integer(*count), output);
            }
        }
    }

    /// A message is to be handed out, with those that come right after it.
    pub(crate) fn publish(&mut self, sharded: bool, args: &[&[u8]]) -> Reply<'static> {
        self.uses_cluster = true;
        self.pending.publications.push(Message {
            sharded,
            channel: args[1],
            text: args[2],
        });
        Reply::Null
    }

    /// Whether it is in the state in which RESP2 knows messages alone.
    #[inline]
    pub(crate) fn listens_only(&self) -> bool {
        self.replies.protocol == Protocol::Resp2 && !self.subscriptions.is_empty()
    }

    /// Refuses what one who listens may not use.
    #[inline]
    pub(super) fn check_listening(&self, spec: &Spec) -> Result<(), Reply<'static>> {
        if self.listens_only() && !spec.has(Traits::FOR_SUBSCRIBERS) {
            return Err(not_for_listeners(spec));
        }
        Ok(())
    }
}

fn not_for_listeners(spec: &Spec) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
         this context",
        spec.name
    ))
}
