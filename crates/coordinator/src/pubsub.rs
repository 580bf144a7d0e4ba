//! Publishing and subscribing through the log of shard 0. See ADR 44.
//!
//! The log delivers the messages. The calls here only count their receivers: nodes announce whether they have subscribers, and a publisher
//! waits for a *receipt*, with the counts, from each node that has some. This also applies backpressure.
//!
//! A node that is seconds behind the log withdraws its announcement until it has caught up. A slow node also announces its [`Table`] of
//! subscriptions, and publishers wait for it only if that table has receivers for their message. They never wait for a *sick* node, which
//! is too slow to serve, and count its receivers from its table.

mod batched;
mod receipts;

use std::time::Duration;

use base::{Db, ShardId, lock};
use engine::Reply;
use engine::messages::{BARRIER, PUBLISH};
use keyspace::EntryId;
use node::Order;
use shard::{Commands, Refusal};

pub(crate) use self::batched::Messages;
pub(crate) use self::receipts::await_receipts;
pub use self::receipts::{Delivered, Receipts};
use crate::calls::listeners::Announced;
pub use crate::calls::subscriptions::Table;
use crate::futures::{join, join_all, within};
use crate::host::{Host, META, NodeHost};
use crate::message::Message;

/// After this time, a publisher asks a node whether its receipt is still to come.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `SUBSCRIBE` waits for its node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// How many heartbeats `SUBSCRIBE` waits for the other nodes to learn of this node's first subscriber.
const ANNOUNCE_HEARTBEATS: u32 = 3;
/// Announces this node's subscribers, so that publishers on all nodes count them. It does not wait for sick nodes.
pub async fn announce(host: &impl NodeHost) {
    let calls = host.calls();
    let withdrawals = lock(&calls.listeners).withdrawals;
    let answers = {
        let mut listeners = lock(&calls.listeners);
        if listeners.own == Announced::No {
            listeners.own = Announced::InFlight;
        }
        let (message, timeout) = (
            calls.announcement(&listeners),
            ANNOUNCE_HEARTBEATS * host.heartbeat(),
        );
        let call = |peer| {
            let answer = calls.call(peer, &message, timeout);
            (!calls.is_sick(peer)).then_some(answer)
        };
        Vec::from_iter(calls.peers().into_iter().filter_map(call))
    };
    join_all(answers.into_iter()).await;
    let mut listeners = lock(&calls.listeners);
    if listeners.own == Announced::InFlight && listeners.withdrawals == withdrawals {
        listeners.own = Announced::Yes;
    }
}

/// Waits until this node has delivered the messages that were published before the call, and with `with_events` the keyspace events too. A
/// subscription that begins afterwards gets none of them. The node must already have asked the shards to send it such messages and events.
///
/// Returns false if a leader cannot be reached, if this node is sick and its replica has stopped applying, or after `CATCH_UP_TIMEOUT`.
pub async fn catch_up(host: &impl NodeHost, with_events: bool) -> bool {
    let pass = async |shard| loop {
        let barrier = Commands::at_once(&BARRIER, Db::default(), &[b"barrier"]);
        match host
            .submit(ShardId(shard), barrier)
            .await
            .outcome
            .as_deref()
        {
            Ok([Reply::Integer(_)]) => return true,
            _ if shard >= host.shard_count() => return true,
            // The local replica has stopped applying, and the client should try another node.
            Ok(_) if host.calls().is_sick(host.calls().node) => return false,
            Ok(_) | Err(Refusal::Busy | Refusal::ScriptBusy) => host.sleep(host.heartbeat()).await,
            Err(_) => return false,
        }
    };
    let shards = if with_events { host.shard_count() } else { 1 };
    let passed = within(host, CATCH_UP_TIMEOUT, join_all((0..shards).map(&pass))).await;
    passed.is_some_and(|all| !all.contains(&false))
}

/// Has all nodes with subscribers [catch up](catch_up), before new shards get keys or emptied ones are removed. A node that does not answer
/// in time may miss events, and must then disconnect its subscribers.
pub async fn catch_up_all(host: &impl NodeHost) {
    join(
        host.broadcast(&Message::CatchUp.encode()),
        catch_up_subscribers(host),
    )
    .await;
}

pub(crate) async fn catch_up_subscribers(host: &impl NodeHost) {
    if host.calls().wants_messages() && host.cluster().is_some() {
        within(host, RECEIPT_TIMEOUT, catch_up(host, true)).await;
    }
}

/// Publishes a batch of `len` messages, and returns the number of receivers of each.
///
/// # Errors
/// Shard 0 refuses the write, or its outcome is unknown.
pub async fn publish(host: &impl NodeHost, batch: &[u8], len: usize) -> Result<Vec<i64>, Refusal> {
    let receipts = Receipts::new(host.calls());
    let args = [PUBLISH.spec.name.as_bytes(), &receipts.tag, batch];
    let commands = Commands::at_once(&PUBLISH, Db::default(), &args);
    host.submit(META, commands).await.outcome?;
    Ok(receipts.counts(host, batch, len).await)
}

/// Submits another shard's Pub/Sub messages to shard 0, which orders them. `last` is the last log entry whose messages `commands` holds.
/// The returned order tells that other shard whether shard 0 has applied them.
pub async fn relay(host: &impl Host, (commands, last): (Commands, EntryId)) -> Order {
    let outcome = host.submit(META, commands).await.outcome;
    Order::Relayed(matches!(outcome.as_deref(), Ok([Reply::Ok])).then_some(last))
}
