//! What a session that listens or publishes does apart from others.

use commands::{Reply, Spec, Traits};
use resp::Protocol;

use super::Session;
use crate::messaging::pubsub::{Message, Publications};
use crate::shared::CoreServer;

impl Session {
    /// Appends how many the messages of [`Step::Publish`](super::Step::Publish) have reached.
    pub(crate) fn answer_publications(
        &mut self,
        publications: &Publications,
        counts: &[i64],
        taken: &[u8],
        output: &mut Vec<u8>,
    ) {
        self.count_answered(taken);
        for (is_silent, count) in publications.silences().zip(counts) {
            if !is_silent {
                self.reply(&Reply::Integer(*count), output);
            }
        }
    }

    /// A message is to be handed out, with those that come right after it.
    pub(crate) fn publish(&mut self, sharded: bool, args: &[&[u8]]) -> Reply<'static> {
        self.uses_cluster = true;
        self.publications.push(Message {
            sharded,
            channel: args[1],
            text: args[2],
        });
        Reply::Null
    }

    /// Whether the reply of the current command has to wait for subscriptions to other nodes.
    pub(super) fn must_await_events(&mut self) -> bool {
        std::mem::take(&mut self.awaits_events) && self.shared.store().subscribing().is_some()
    }

    /// The messages that wait for the client come before the replies of the command at hand.
    pub(crate) fn hear_before(&mut self) {
        self.client.take_pushes(&mut self.heard_before);
    }

    /// Gives the last of the replies to a command that has several back as the one that it gives. They are pushes, which
    /// come even to a client that wants no replies.
    pub(crate) fn last_of_several(&mut self) -> Reply<'static> {
        self.silent = false;
        self.several.pop().unwrap_or(Reply::Null)
    }

    /// Whether it is in the state in which RESP2 knows messages alone.
    #[inline]
    pub(crate) fn listens_only(&self) -> bool {
        self.protocol == Protocol::Resp2 && !self.subscriptions.is_empty()
    }

    /// Refuses what one who listens may not use.
    #[inline]
    pub(super) fn check_listening(&self, spec: &Spec) -> Result<(), Reply<'static>> {
        if self.listens_only() && !spec.has(Traits::FOR_SUBSCRIBERS) {
            return Err(not_for_listeners(spec));
        }
        Ok(())
    }

    /// Hands out the messages that a command of a transaction published. The reply counts those whom they reached
    /// on this node: what other nodes say would come too late.
    pub(super) fn publish_at_once(&mut self, server: &CoreServer) -> Option<Reply<'static>> {
        let publications = std::mem::take(&mut self.publications);
        if publications.is_empty() {
            return None;
        }
        let pubsub = &self.shared.pubsub;
        Some(Reply::Integer(
            pubsub.publish_unasked(&publications, server.core.store()),
        ))
    }
}

fn not_for_listeners(spec: &Spec) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
         this context",
        spec.name
    ))
}
