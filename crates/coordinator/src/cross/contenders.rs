//! Combines the attempts of a node's clients that are blocked on the same keys, in arrival order.
//!
//! Separate attempts would conflict with each other, and each element would cost a commit. So the clients (*members*) wait in a queue, and
//! one task at a time runs the queued commands as a transaction. The task belongs to a thread's [`Batcher`](super::Batcher), so a
//! disconnecting client does not cancel it.
//!
//! An attempt *takes* its members once it has its locks. Until then they can leave the queue. After that, a member that times out waits for
//! the result, and one that disconnects or is unblocked aborts the attempt, unless the commit is already decided.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Mutex;
use std::task::{Poll, Waker};

use base::{Db, Format, ShardId, lock};
use engine::{Command, Reply, log};
use shard::{Caller, HangUp, Refusal};

use super::split::Failure;
use super::transaction::{ATTEMPTS_MAX, Body, Transaction};
use super::{Call, Client, Context, Shared};
use crate::cross::TransactionHost;
use crate::refusals;

/// The most members of an attempt.
const MEMBERS_MAX: usize = 256;

/// The queues of blocked clients, shared by all threads of a node. There is an entry for each client that is making an attempt.
#[derive(Default)]
pub struct Contenders(Mutex<State>);

#[derive(Default)]
struct State {
    /// For each queue, its members by *ticket*, a number that gives their order of arrival. A queue exists for as long as its [`Task`].
    queues: BTreeMap<Name, BTreeMap<u64, Member>>,
    /// The answers for members that have left their queue, by ticket, with the shards that were written to.
    answers: BTreeMap<u64, (Answer, Vec<ShardId>)>,
    tickets: u64,
}

type Answer = Result<Reply<'static>, Refusal>;

/// Identifies a queue by the properties that its members share.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    db: Db,
    /// The keys to wait for, sorted.
    keys: Vec<Vec<u8>>,
    /// The owners of all keys, including destinations. A failing shard must not delay clients that do not use it.
    shards: BTreeSet<ShardId>,
    no_touch: bool,
    marks_writes: Option<u64>,
}

struct Member {
    /// The member's command, in the log encoding.
    call: Vec<u8>,
    route: Route,
    format: Option<Format>,
    /// The client's number, if the simulator traces its transactions (`Host::traced_client`).
    traced: Option<usize>,
    /// Present while an attempt has taken this member. `HangUp::give_up` on it aborts that attempt.
    taken_by: Option<HangUp>,
    /// The member has timed out or was unblocked while an attempt had taken it, so no later attempt may take it.
    is_over: bool,
    waker: Option<Waker>,
}

/// A member's keys with their owners, in the order in which its command checks them.
#[derive(Clone, Default, PartialEq)]
struct Route(Vec<(Vec<u8>, ShardId)>);

impl Route {
    /// Whether a command with this route would be refused as the one with the route `refused` was. If both routes have a key on a
    /// leaderless shard, that holds when every key that this one checks before that key was also checked, and found empty, by `refused`.
    /// Otherwise it holds only for equal routes.
    fn fails_like(&self, refused: &Route, leaderless: &BTreeSet<ShardId>) -> bool {
        let end = |route: &Route| (route.0.iter()).position(|(_, it)| leaderless.contains(it));
        let Some((own, other)) = end(self).zip(end(refused)) else {
            return self == refused;
        };
        (self.0[..own].iter()).all(|key| refused.0[..other].contains(key))
    }
}

/// A member's entry in its queue. Dropping it leaves the queue.
struct Place<'c> {
    contenders: &'c Contenders,
    name: Name,
    ticket: u64,
}

/// The members of an attempt.
#[derive(Default)]
struct Taken {
    tickets: Vec<u64>,
    calls: Vec<u8>,
    traced: Vec<Option<usize>>,
    /// The route of the last member.
    route: Route,
}

impl Contenders {
    /// Runs a blocking command on these keys once, without blocking. Returns `None` if `over` resolved before an attempt took the command.
    pub(super) async fn attempt<H: TransactionHost>(
        &self,
        context: &mut Context<'_, H>,
        (command, db, args): (&Command, Db, &[&[u8]]),
        keys: &[&[u8]],
        over: impl Future<Output = ()>,
    ) -> Option<Answer> {
        let (host, client) = (context.host, context.client());
        let owned = |at: usize| (args[at].to_vec(), context.slots.owner_of_key(args[at]));
        let route = Route(command.spec.key_positions(args).map(owned).collect());
        let mut name = Name {
            db,
            keys: keys.iter().map(|key| key.to_vec()).collect(),
            shards: route.0.iter().map(|(_, shard)| *shard).collect(),
            no_touch: client.no_touch,
            marks_writes: client.caller.marks_writes,
        };
        name.keys.sort_unstable();
        let mut member = Member {
            call: Vec::new(),
            route,
            format: client.format,
            traced: host.traced_client(),
            taken_by: None,
            is_over: false,
            waker: None,
        };
        log::encode(&mut member.call, command.id, db, &args[1..]);
        let (place, is_first) = self.enter(name, member);
        if is_first {
            let (name, seed) = (place.name.clone(), context.rng.draw());
            let waited = 0;
            host.batcher().start(Task { name, seed, waited });
        }
        let (mut over, mut is_over) = (pin!(over), false);
        let answered = poll_fn(|task| {
            let is_withdrawn = context.client().hang_up.is_withdrawn();
            is_over = is_over || is_withdrawn || over.as_mut().poll(task).is_ready();
            place.poll(task.waker(), is_over, is_withdrawn)
        });
        let (answer, written) = answered.await?;
        context.written.extend(written);
        context.refresh_slots();
        Some(answer)
    }

    /// Adds a member to its queue. Also returns whether the queue is new.
    fn enter(&self, name: Name, member: Member) -> (Place<'_>, bool) {
        let state = &mut *lock(&self.0);
        state.tickets += 1;
        let (ticket, is_first) = (state.tickets, !state.queues.contains_key(&name));
        let queue = state.queues.entry(name.clone()).or_default();
        queue.insert(ticket, member);
        let place = Place {
            contenders: self,
            name,
            ticket,
        };
        (place, is_first)
    }

    /// The last ticket in a queue, with its member's format. If members with tickets up to `waited` remain, it is the last of those, so
    /// that they are answered first. If the queue is empty, removes it and returns `None`.
    fn last(&self, name: &Name, waited: u64) -> Option<(u64, Option<Format>)> {
        let queues = &mut lock(&self.0).queues;
        let queue = queues.get(name)?;
        let last = (queue.range(..=waited).next_back()).or_else(|| queue.last_key_value());
        let last = last.map(|(ticket, member)| (*ticket, member.format));
        if last.is_none() {
            queues.remove(name);
        }
        last
    }

    fn take(&self, name: &Name, limit: usize, attempt: &HangUp) -> Taken {
        let (mut state, mut taken) = (lock(&self.0), Taken::default());
        for (ticket, member) in state.queues.get_mut(name).into_iter().flatten().take(limit) {
            member.taken_by = Some(attempt.clone());
            taken.tickets.push(*ticket);
            taken.calls.extend(&member.call);
            taken.traced.push(member.traced);
            taken.route.clone_from(&member.route);
        }
        taken
    }

    /// Ends an attempt. Members for which `answer` returns `None` stay queued, unless `is_over` is set for them. Returns how many stay.
    fn settle(
        &self,
        name: &Name,
        written: &[ShardId],
        mut answer: impl FnMut(u64, &Member) -> Option<Answer>,
    ) -> usize {
        let (mut state, mut wakers) = (lock(&self.0), Vec::new());
        let State {
            queues, answers, ..
        } = &mut *state;
        let queue = queues.get_mut(name).expect("only its task removes it");
        queue.retain(|ticket, member| {
            let answer = answer(*ticket, member).or(member.is_over.then_some(Ok(Reply::NullArray)));
            let stays = answer.is_none();
            member.taken_by = None;
            wakers.extend(member.waker.take_if(|_| !stays));
            answers.extend(answer.map(|it| (*ticket, (it, written.to_vec()))));
            stays
        });
        let staying = queue.len();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        staying
    }
}

impl Place<'_> {
    fn poll(
        &self,
        waker: &Waker,
        is_over: bool,
        is_withdrawn: bool,
    ) -> Poll<Option<(Answer, Vec<ShardId>)>> {
        let state = &mut *lock(&self.contenders.0);
        if let Some(answer) = state.answers.remove(&self.ticket) {
            return Poll::Ready(Some(answer));
        }
        let queue = state.queues.get_mut(&self.name).expect("it has a member");
        let member = queue.get_mut(&self.ticket).expect("it has no answer");
        if is_over && member.taken_by.is_none() {
            queue.remove(&self.ticket);
            return Poll::Ready(None);
        }
        if let Some(attempt) = member.taken_by.as_ref().filter(|_| is_withdrawn) {
            attempt.give_up();
        }
        (member.is_over, member.waker) = (is_over, Some(waker.clone()));
        Poll::Pending
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.contenders.0);
        state.answers.remove(&self.ticket);
        let queue = state.queues.get_mut(&self.name);
        let member = queue.and_then(|queue| queue.remove(&self.ticket));
        if let Some(attempt) = member.and_then(|member| member.taken_by) {
            attempt.give_up();
        }
    }
}

/// Serves a queue until it is empty.
pub(super) struct Task {
    name: Name,
    seed: u64,
    /// The members up to this ticket have timed out waiting for a leader, and do not wait again.
    waited: u64,
}

impl Task {
    pub(super) async fn run(mut self, host: &impl TransactionHost) {
        let contenders = host.contenders().expect("they have started it");
        let mut shared = Shared {
            seed: self.seed,
            ..Shared::default()
        };
        let mut limit = MEMBERS_MAX;
        while let Some(last) = contenders.last(&self.name, self.waited) {
            self.transact(host, contenders, &mut shared, last, &mut limit)
                .await;
        }
    }

    /// Runs one transaction, with at most `limit` members. `last` is the last ticket that was queued when it began. If the transaction is
    /// refused, this also fails the members up to `last` to whose keys the same refusal [applies](Route::fails_like), since they have
    /// waited just as long.
    async fn transact(
        &mut self,
        host: &impl TransactionHost,
        contenders: &Contenders,
        shared: &mut Shared,
        (mut last, format): (u64, Option<Format>),
        limit: &mut usize,
    ) {
        let (name, mut transaction) = (&self.name, Transaction::for_pops());
        let (mut answer, mut route) = (Err(Refusal::Busy), None);
        let start = host.monotonic();
        for attempt in 0..ATTEMPTS_MAX {
            transaction.let_queues_drain(host, attempt, start).await;
            let hang_up = HangUp::default();
            shared.client = Some(self.client(&hang_up, format));
            let mut context = shared.context(host, &host.routing());
            if last <= self.waited {
                context.timed_out.insert(HangUp::default()).set();
            }
            let (taken, calls) = (OnceCell::new(), OnceCell::new());
            let body = || {
                let taken = taken.get_or_init(|| contenders.take(name, *limit, &hang_up));
                Body {
                    calls: calls.get_or_init(|| Vec::from_iter(Call::all(&taken.calls))),
                    sharers: &taken.traced,
                }
            };
            let has_claims = transaction.has_claims();
            let outcome = transaction.attempt(&mut context, body).await;
            let has_moved = context.refresh_slots();
            let tickets = taken.get().map_or(&[][..], |taken| &taken.tickets);
            let answers: Vec<Answer> = match outcome {
                Ok(replies) => {
                    *limit = MEMBERS_MAX.min(2 * *limit);
                    replies.into_iter().map(Ok).collect()
                }
                Err(Failure::RepliesLost(replies)) => (replies.into_iter())
                    .map(|reply| reply.ok_or(Refusal::Uncertain))
                    .collect(),
                Err(Failure::Refused(why)) if !refusals::is_certain(why) => {
                    tickets.iter().map(|_| Err(why)).collect()
                }
                // Retry with only the first member: it may find an element without needing the shard that has refused.
                Err(Failure::Refused(_))
                    if (*limit > 1 || has_claims)
                        && tickets.len() != 1
                        && !hang_up.is_set()
                        && !has_moved =>
                {
                    (*limit, transaction) = (1, Transaction::for_pops());
                    Vec::new()
                }
                Err(Failure::Refused(why)) if !hang_up.is_set() && !has_moved => {
                    (answer, route) = (Err(why), taken.get().map(|it| it.route.clone()));
                    break;
                }
                // Retry with fewer members: a command that fits on its own must not fail for a limit of the shared transaction.
                Err(Failure::Error(_)) if tickets.len() > 1 => {
                    *limit = tickets.len() / 2;
                    Vec::new()
                }
                Err(Failure::Error(error)) => {
                    (answer, last) = (Ok(error), tickets.first().copied().unwrap_or(last));
                    break;
                }
                Err(_) => Vec::new(),
            };
            let mut answers = BTreeMap::from_iter(tickets.iter().copied().zip(answers));
            let (is_done, written) = (!answers.is_empty(), std::mem::take(&mut shared.written));
            let staying = contenders.settle(name, &written, |ticket, _| answers.remove(&ticket));
            if is_done || staying == 0 {
                return;
            }
        }
        let shards = name.shards.iter().copied();
        let leaderless = BTreeSet::from_iter(shards.filter(|it| !host.is_led(*it)));
        if route.is_some() && !leaderless.is_empty() {
            self.waited = self.waited.max(last);
        }
        contenders.settle(name, &[], |ticket, member| {
            let is_alike =
                (route.as_ref()).is_none_or(|it| member.route.fails_like(it, &leaderless));
            (ticket <= last && is_alike).then(|| answer.clone())
        });
    }

    /// The client state that represents all members of an attempt. It counts as disconnected when any member disconnects.
    fn client(&self, hang_up: &HangUp, format: Option<Format>) -> Client {
        Client {
            hang_up: hang_up.clone(),
            caller: Caller {
                marks_writes: self.name.marks_writes,
                ..Caller::default()
            },
            no_touch: self.name.no_touch,
            stale: false,
            format,
        }
    }
}
