//! Messages that are logged with the other commands of their connection. A shard answers `OK`, and the client gets the counts.

use std::sync::Arc;

use commands::Reply;
use commands::messages::Published;

use super::Receipts;
use crate::Timers;
use crate::calls::Endpoint;

/// The messages of one command of a [`Batch`](crate::Batch): an EXEC, or consecutive calls of PUBLISH.
pub(crate) struct Messages {
    /// The position of the command in its batch.
    pub(crate) command: usize,
    /// Their positions among the replies of an EXEC; empty for calls of PUBLISH.
    positions: Vec<usize>,
    /// The messages without their payloads.
    channels: Vec<u8>,
    counts: Vec<i64>,
    receipts: Option<Receipts>,
}

impl Messages {
    /// About the memory of one, with its receipts.
    pub(crate) const BYTES: usize = 1 << 10;

    /// Without an endpoint, all counts are 0.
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

    /// See [`Receipts::tag`].
    pub(crate) fn tag(&self) -> &[u8] {
        self.receipts.as_ref().map_or(&[], |it| &it.tag)
    }

    /// The number of the client's replies beyond the first.
    pub(crate) fn further_replies(&self) -> usize {
        (self.counts.len() - self.positions.len()).saturating_sub(1)
    }

    /// Waits for the receipts of those that were published, according to the reply to their command.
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

    /// Shows the client's replies for the reply to their command.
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
