//! Receipts: a node reports to a publisher how many subscribers its messages have reached.

use std::future::ready;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::layout::{Layout, Pair, Plain, Repeated};
use base::{NodeId, lock};

use super::{RECEIPT_TIMEOUT, Table};
use crate::calls::listeners::Announced;
use crate::calls::{CallError, Endpoint};
use crate::futures::{Timers, until, within};
use crate::message::{Message, Published, add_counts, encode_counts};

/// How often a publisher checks whether a late node is still worth waiting for.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// A node that owes a late receipt is *lagging* if it takes longer than this to catch up with the log.
const LAG_MAX: Duration = Duration::from_secs(1);

/// The layout of a *tag*, which is logged with the messages: the publisher's node, and for each node that owes a receipt, a call id. That
/// node sends its receipt as the answer to that call.
type Tag = (Plain, Repeated<Pair>);

type Awaited = Pin<Box<dyn Future<Output = Result<Vec<u8>, CallError>> + Send>>;

/// The receipts that a publisher awaits.
pub struct Receipts {
    /// The encoded `Tag`. The publisher puts it in each of its batches of messages, which must all be in one log entry.
    pub tag: Vec<u8>,
    calls: Arc<Endpoint>,
    awaited: Vec<(NodeId, Awaited)>,
}

impl Receipts {
    /// Registers a receipt for each node with subscribers. Call it just before the messages are submitted.
    pub fn new(calls: &Arc<Endpoint>) -> Receipts {
        let mut nodes = Vec::from_iter(lock(&calls.listeners).peers.keys().copied());
        nodes.extend(calls.wants_messages().then_some(calls.node));
        let begin = |node| {
            let (id, call) = calls.begin(node, Duration::MAX, &|_| true);
            ((node, id), (node, Box::pin(call) as Awaited))
        };
        let (ids, awaited): (Vec<_>, _) = nodes.into_iter().map(begin).unzip();
        Receipts {
            tag: Tag::encode(&(calls.node, ids)),
            calls: Arc::clone(calls),
            awaited,
        }
    }

    /// The number of receivers of each of the `len` committed messages of `batch`. Only their channels are read.
    pub async fn counts(mut self, host: &impl Timers, batch: &[u8], len: usize) -> Vec<i64> {
        let (mut counts, mut deadline) = (vec![0; len], None);
        for (node, mut call) in std::mem::take(&mut self.awaited) {
            let mut receipt =
                until(self.give_up(host, (node, batch), &mut deadline), &mut call).await;
            if receipt.is_none() {
                // Another thread may have received the receipt just before the wait was abandoned.
                receipt = until(ready(()), call).await;
            }
            if let Some(Ok(receipt)) = receipt {
                add_counts(&receipt, &mut counts);
            } else if let Some(table) = self.table_of(node) {
                for (count, message) in counts.iter_mut().zip(Published::all(batch)) {
                    *count += table.receivers(message);
                }
            }
        }
        counts
    }

    fn table_of(&self, node: NodeId) -> Option<Arc<Table>> {
        lock(&self.calls.listeners).peers.get(&node)?.clone()
    }

    fn is_awaited(&self, node: NodeId, batch: &[u8]) -> bool {
        if node == self.calls.node {
            let listeners = lock(&self.calls.listeners);
            return listeners.own != Announced::No && !listeners.is_lagging;
        }
        let announced = lock(&self.calls.listeners).peers.get(&node).cloned();
        let has_receivers = |table: Arc<Table>| {
            Published::all(batch)
                .into_iter()
                .any(|it| table.receivers(it) > 0)
        };
        !self.calls.is_sick(node) && announced.is_some_and(|table| table.is_none_or(has_receivers))
    }

    /// Resolves once the node's receipt is no longer worth waiting for.
    async fn give_up(
        &self,
        host: &impl Timers,
        (node, batch): (NodeId, &[u8]),
        deadline: &mut Option<Duration>,
    ) {
        let deadline = *deadline.get_or_insert_with(|| host.monotonic() + RECEIPT_TIMEOUT);
        while self.is_awaited(node, batch) && host.monotonic() < deadline {
            host.sleep(CHECK_EVERY).await;
        }
        if self.is_awaited(node, batch)
            && let Some(answer) = self.calls.call_any(node, &Message::AwaitReceipts.encode())
        {
            let mut answer = Box::pin(answer);
            while self.is_awaited(node, batch)
                && within(host, CHECK_EVERY, &mut answer).await.is_none()
            {}
        }
    }
}

/// Serves [`Message::AwaitReceipts`]: returns once this node has sent its receipts for all committed messages, or is found to lag.
/// `catch_up` is [`super::catch_up`] without keyspace events.
///
/// A lagging node announces that it has no subscribers, so that all publishers stop waiting for it. The call that first found the lag keeps
/// running until the node has caught up, and then restores the announcement. Subscribers are not affected: the log still delivers their
/// messages, and they are disconnected if it has a gap.
pub(crate) async fn await_receipts(
    host: &impl Timers,
    calls: &Endpoint,
    catch_up: impl AsyncFn() -> bool,
) {
    let listeners = &calls.listeners;
    if calls.wants_messages() && within(host, LAG_MAX, catch_up()).await != Some(true) {
        if calls.set_lagging(true) {
            while calls.wants_messages() {
                let start = host.monotonic();
                if !catch_up().await {
                    host.sleep(CHECK_EVERY).await;
                } else if host.monotonic() <= start + LAG_MAX {
                    break;
                }
            }
            calls.set_lagging(false);
        }
        return;
    }
    let last = lock(listeners).deliveries;
    while lock(listeners)
        .unfinished
        .first()
        .is_some_and(|it| *it <= last)
    {
        host.sleep(CHECK_EVERY).await;
    }
}

/// Collects the receipts for the batches of one entry, and sends them when it is dropped.
pub struct Delivered {
    calls: Arc<Endpoint>,
    number: u64,
    /// Each tag with its encoded counts.
    receipts: Mutex<Vec<(Vec<u8>, Vec<u8>)>>,
}

impl Delivered {
    /// Registers the start of an entry's delivery.
    pub fn new(calls: &Arc<Endpoint>) -> Delivered {
        let mut listeners = lock(&calls.listeners);
        listeners.deliveries += 1;
        let number = listeners.deliveries;
        listeners.unfinished.insert(number);
        Delivered {
            calls: Arc::clone(calls),
            number,
            receipts: Mutex::default(),
        }
    }

    /// Records the number of subscribers that each message of a batch has reached.
    pub fn add(&self, tag: Vec<u8>, counts: impl Iterator<Item = usize>) {
        let (counts, mut receipts) = (encode_counts(counts), lock(&self.receipts));
        match receipts.last_mut() {
            _ if tag.is_empty() => {}
            Some((last, all)) if *last == tag => all.extend(counts),
            _ => receipts.push((tag, counts)),
        }
    }
}

impl Drop for Delivered {
    fn drop(&mut self) {
        for (tag, counts) in lock(&self.receipts).iter() {
            let tag: Option<(NodeId, Vec<(NodeId, u64)>)> = Tag::decode(tag, "tag").ok();
            if let Some((publisher, ids)) = tag
                && let Some((_, id)) = ids.into_iter().find(|(node, _)| *node == self.calls.node)
            {
                self.calls.answer(publisher, id, counts);
            }
        }
        lock(&self.calls.listeners).unfinished.remove(&self.number);
    }
}

#[cfg(test)]
mod tests;
