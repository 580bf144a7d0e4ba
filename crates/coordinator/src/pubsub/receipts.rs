//! Receipts: a node reports to a publisher how many subscribers its messages have reached.

use std::future::ready;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::layout::{Layout, Pair, Plain, Repeated};
use base::{NodeId, lock};

use super::{Announced, RECEIPT_TIMEOUT, Table, catch_up};
use crate::calls::{CallError, Endpoint};
use crate::host::{until, within};
use crate::message::{Message, Published, add_counts, encode_counts};
use crate::{NodeHost, Timers};

/// How often a publisher checks whether a late node is still worth waiting for.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The publisher's node, and for each node that owes a receipt the id of the call that it answers.
type Tag = (Plain, Repeated<Pair>);

type Awaited = Pin<Box<dyn Future<Output = Result<Vec<u8>, CallError>> + Send>>;

/// What a publisher waits for.
pub struct Receipts {
    /// For all of its batches, which must be in one entry.
    pub tag: Vec<u8>,
    calls: Arc<Endpoint>,
    awaited: Vec<(NodeId, Awaited)>,
}

impl Receipts {
    /// Call it just before the messages are submitted.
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
                // Another thread may have received it just before the reason to give up.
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
            return lock(&self.calls.listeners).own != Announced::No;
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
        let may_ask = lock(&self.calls.listeners).has_late_counts;
        if may_ask
            && self.is_awaited(node, batch)
            && let Some(answer) = self.calls.call_any(node, &Message::AwaitReceipts.encode())
        {
            let mut answer = Box::pin(answer);
            while self.is_awaited(node, batch)
                && within(host, CHECK_EVERY, &mut answer).await.is_none()
            {}
        }
    }
}

/// Serves [`Message::AwaitReceipts`].
pub(crate) async fn await_receipts(host: &impl NodeHost) {
    let listeners = &host.calls().listeners;
    if host.calls().wants_messages() {
        catch_up(host, false).await;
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
    /// The delivery of an entry begins.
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

    /// The messages of a batch have reached so many subscribers each.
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
