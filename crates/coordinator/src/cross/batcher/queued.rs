//! Runs a thread's repeatedly conflicting commands as one transaction that queues for its locks.
//!
//! A batch cannot lock a key for which a transaction is queued, so its members must queue too. If they queued one by one, at one command
//! per commit, the queue would never drain.

use std::cell::OnceCell;
use std::pin::pin;
use std::rc::Rc;

use base::{Format, ShardId};
use engine::Reply;
use keyspace::Mode;
use shard::HangUp;

use super::draft::Mailbox;
use crate::cross::split::Failure;
use crate::cross::transaction::{self, Body, SHARED_WAITS};
use crate::cross::{Call, Client, Context, Shared, TransactionHost, WAIT};
use crate::futures::within;
use crate::refusals;

/// The most commands in one transaction. It also takes no further command beyond `BYTES_MAX`.
const WAITERS_MAX: usize = 1024;
const BYTES_MAX: usize = 1 << 20;

/// A command's reply, unless that is lost, with the shards that it has written to. `None` if it has not run.
pub(crate) type Outcome = Option<(Option<Reply<'static>>, Vec<ShardId>)>;

pub(super) struct Waiter {
    /// The command in the log encoding.
    call: Vec<u8>,
    /// The client's number, if the simulator traces its transactions (`Host::traced_client`).
    traced: Option<usize>,
    hang_up: HangUp,
    format: Option<Format>,
    seed: u64,
    mailbox: Rc<Mailbox<Outcome>>,
}

/// Runs a command that a batch [admits](super::member::admit), other than an EXEC, in the thread's next transaction.
pub(crate) async fn join<H: TransactionHost>(
    context: &mut Context<'_, H>,
    call: &Call<'_>,
) -> Outcome {
    let (batcher, mailbox) = (context.host.batcher(), Rc::<Mailbox<_>>::default());
    batcher.waiters.borrow_mut().push(Waiter {
        call: call.bytes.to_vec(),
        traced: context.host.traced_client(),
        hang_up: context.client().hang_up.clone(),
        format: context.client().format,
        seed: context.rng.draw(),
        mailbox: Rc::clone(&mailbox),
    });
    batcher.wake();
    mailbox.answer().await
}

/// Removes the waiters for the next transaction from the list.
pub(super) fn take(waiters: &mut Vec<Waiter>) -> Vec<Waiter> {
    let mut bytes = 0;
    let fits = |it: &&Waiter| {
        bytes += it.call.len();
        bytes - it.call.len() < BYTES_MAX
    };
    let count = waiters.iter().take(WAITERS_MAX).take_while(fits).count();
    waiters.drain(..count).collect()
}

pub(super) async fn run(host: &impl TransactionHost, waiters: Vec<Waiter>) {
    let batcher = host.batcher();
    let mut shared = Shared {
        client: Some(Client {
            format: waiters[0].format,
            ..Client::default()
        }),
        seed: waiters[0].seed,
        ..Shared::default()
    };
    let mut context = shared.context(host, &host.routing());
    // The shared transaction does not wait for a leader. Each client does that on its own, for as long as it is connected.
    context.timed_out.insert(HangUp::default()).set();
    // The first call of `leave_queue` fixes which waiters take part (`members`), and answers the others with `None`. It also lets the
    // thread's next queued transaction begin, without waiting for this one's commit.
    let members: OnceCell<Vec<&Waiter>> = OnceCell::new();
    let leave_queue = |takes_part: fn(&&Waiter) -> bool| {
        members.get_or_init(|| {
            batcher.is_queued.set(false);
            batcher.wake();
            let (members, others): (Vec<_>, Vec<_>) = waiters.iter().partition(takes_part);
            others.iter().for_each(|it| it.mailbox.put(None));
            members
        })
    };
    let (calls, sharers) = (OnceCell::new(), OnceCell::new());
    let body = || {
        let members = leave_queue(|it| !it.hang_up.is_set());
        Body {
            calls: calls.get_or_init(|| calls_of(members.iter().copied())),
            sharers: sharers.get_or_init(|| Vec::from_iter(members.iter().map(|it| it.traced))),
        }
    };
    let outcome = {
        let all = calls_of(waiters.iter());
        let mut attempt = pin!(transaction::run_shared(&mut context, &all, body));
        // A stopped leader never answers the request for locks. After a timeout, send all waiters back, and let the attempt finish without
        // them.
        match within(host, SHARED_WAITS * WAIT, attempt.as_mut()).await {
            Some(outcome) => outcome,
            None => {
                leave_queue(|_| false);
                attempt.await
            }
        }
    };
    let members = leave_queue(|_| false);
    let mut replies = match outcome {
        Ok(replies) => replies.into_iter().map(Some).collect(),
        Err(Failure::RepliesLost(replies)) => replies,
        Err(Failure::Refused(why)) if !refusals::is_certain(why) => vec![None; members.len()],
        Err(_) => Vec::new(),
    }
    .into_iter();
    for (waiter, call) in members.iter().zip(calls.get().into_iter().flatten()) {
        let keys = call.command.spec.key_positions(&call.args);
        let written = keys.filter(|_| call.mode() == Mode::Exclusive);
        let shards = written.map(|at| context.slots.owner_of_key(call.args[at]));
        (waiter.mailbox).put(replies.next().map(|it| (it, shards.collect())));
    }
}

fn calls_of<'w>(waiters: impl Iterator<Item = &'w Waiter>) -> Vec<Call<'w>> {
    waiters.flat_map(|it| Call::all(&it.call)).collect()
}
