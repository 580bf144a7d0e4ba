//! Pub/Sub messages that are logged with the other commands of their connection. The shard answers each with `OK`, which is replaced here
//! by the number of receivers. That comes from the *receipts* that the nodes with subscribers send.

use std::sync::Arc;

use engine::Reply;
use engine::messages::Published;

use super::Receipts;
use crate::calls::Endpoint;
use crate::futures::Timers;

/// The messages of one command of a [`Batch`](crate::Batch): an EXEC, or consecutive calls of PUBLISH.
pub(crate) struct Messages {
    /// The position of the command in its batch.
    pub(crate) command: usize,
    /// The messages' positions among the replies of an EXEC; empty for calls of PUBLISH.
    positions: Vec<usize>,
    /// The messages without their payloads.
    channels: Vec<u8>,
    counts: Vec<i64>,
    receipts: Option<Receipts>,
}

impl Messages {
    /// The approximate memory of one value, including its receipts.
    pub(crate) const BYTES: usize = 1 << 10;

    /// Takes the messages, each with its position in an EXEC, if any. The receipts arrive through `calls`; without it, every message counts
    /// 0 receivers.
    pub(crate) fn new<'m>(
        calls: Option<&Arc<Endpoint>>,
        messages: impl Iterator<Item = (Option<usize>, Published<'m>)>,
    ) -> Messages {
        let (mut positions, mut channels, mut counts) = (Vec::new(), Vec::new(), Vec::new());
        for (position, message) in messages {
            positions.extend(position);
            Published::new(message.sharded, message.channel, &[]).put(&mut channels);
            counts.push(0);
        }
        Messages {
            command: 0,
            positions,
            channels,
            counts,
            receipts: calls.map(Receipts::new),
        }
    }

    /// The bytes to log with the messages, which tell each node with subscribers where to send its receipt. Empty if no receipts are
    /// awaited.
    pub(crate) fn tag(&self) -> &[u8] {
        self.receipts.as_ref().map_or(&[], |it| &it.tag)
    }

    /// The number of the client's replies beyond the first.
    pub(crate) fn further_replies(&self) -> usize {
        (self.counts.len() - self.positions.len()).saturating_sub(1)
    }

    /// Waits for the receipts of the messages that `reply` reports as published.
    pub(crate) async fn count(&mut self, host: &impl Timers, reply: &Reply<'_>) {
        let (mut channels, mut len) = (Vec::new(), 0);
        for (at, message) in Published::all(&self.channels).into_iter().enumerate() {
            let own = match (reply, self.positions.get(at)) {
                (Reply::Array(replies), Some(position)) => replies.get(*position),
                _ => Some(reply),
            };
            if own == Some(&Reply::Ok) {
                message.put(&mut channels);
                len += 1;
            }
        }
        if let Some(receipts) = self.receipts.take().filter(|_| len > 0) {
            self.counts = receipts.counts(host, &channels, len).await;
        }
    }

    /// Converts the shard's reply into the client's replies, which carry the counts, and passes them to `show`.
    pub(crate) fn show(
        self,
        reply: &mut Reply<'static>,
        show: &mut dyn FnMut(Option<&mut Reply<'static>>),
    ) {
        let mut counts = self.counts.into_iter().map(Reply::Integer);
        if self.positions.is_empty() {
            return counts.for_each(|count| {
                show(Some(&mut if reply.is_error() {
                    reply.clone()
                } else {
                    count
                }));
            });
        }
        if let Reply::Array(replies) = reply {
            for position in self.positions {
                if let Some(own @ Reply::Ok) = replies.get_mut(position) {
                    *own = counts.next().unwrap_or(Reply::ZERO);
                }
            }
        }
        show(Some(reply));
    }
}
