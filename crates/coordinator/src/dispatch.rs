//! Passes each call from another node to the module that answers it.

use std::time::Duration;

use crate::archive::{self, ArchiveHost};
use crate::calls::Request;
use crate::cross::{Batcher, TransactionHost};
use crate::durability::{capture, replication, save};
use crate::erase;
use crate::message::{Capture, Message, Pace, REFUSED};
use crate::pubsub;
use crate::reads::remote;

const RESEND_AFTER: Duration = Duration::from_millis(100);

/// Answers a call that is not of [`Pace::Blocking`]. The futures must be started in the order of arrival, and run to their end.
pub async fn serve_call(request: Request, host: &(impl ArchiveHost + TransactionHost)) {
    let (from, id, calls) = (request.from, request.id, host.calls());
    if request.pace == Pace::Capture
        && let Some(message) = Capture::decode(&request.message)
    {
        return capture::serve(host, from, message).await;
    }
    let answer = match Message::decode(&request.message) {
        Some(Message::Positions(sync, shards)) => replication::answer(host, sync, &shards).await,
        Some(Message::Save(targets)) => save::answer(host, &targets).await,
        Some(Message::Erase(targets, earlier)) => erase::answer(host, targets, earlier).await,
        Some(Message::Batch(seed, client, commands)) => {
            Batcher::arbitrate(host, (seed, client), None, commands).await
        }
        Some(Message::BatchWithReceipt(seed, client, epoch, digest, commands)) => {
            Batcher::arbitrate(host, (seed, client), Some((epoch, digest)), commands).await
        }
        Some(Message::Read(shard, argument)) => remote::serve(host, shard, argument).await,
        Some(Message::Archive(of, call)) => archive::serve(host, (from, id), of, call).await,
        Some(Message::CatchUp) => {
            pubsub::catch_up_subscribers(host).await;
            Vec::new()
        }
        Some(Message::AwaitReceipts) => {
            pubsub::await_receipts(host, calls, async || pubsub::catch_up(host, false).await).await;
            Vec::new()
        }
        _ => REFUSED.to_vec(),
    };
    // The caller has no deadline, so a full send queue must not lose the answer.
    while !calls.answer(from, id, &answer) && calls.peers().contains(&from) {
        calls.link.sleep(RESEND_AFTER).await;
    }
}
