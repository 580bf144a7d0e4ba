//! Remote calls between nodes ([`crate::message`]): sends requests, matches answers to callers, and dispatches incoming calls.
//!
//! A call is sent at most once. From one node to another, calls arrive in the order in which they began. A request (*question*) or an
//! answer consists of the call's id, a u64, and the message.

pub(crate) mod listeners;
pub(crate) mod subscriptions;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use base::{NodeId, ShardId, Timestamp, lock};
use engine::Reply;
use node::wire::{Item, Kind};
use node::{Calls, SlowNodes, Slowness};

use self::listeners::Listeners;
use crate::futures::until;
use crate::message::{Capture, Message, Pace, REFUSED};

const BROADCAST_TIMEOUT: Duration = Duration::from_secs(2);
/// With more pending [`Request`]s than this, calls that need a task are refused.
const REQUESTS_MAX: usize = 1 << 16;

/// The connections and the monotonic clock of a driver.
pub trait Link: Send + Sync {
    /// Queues an item that consists of these parts; false if it certainly will not arrive.
    fn send(&self, to: NodeId, kind: Kind, parts: &[&[u8]]) -> bool;
    /// The current monotonic time.
    fn monotonic(&self) -> Duration;
    /// Resolves after that time.
    fn sleep(&self, time: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// Builds the payload item that a node receives when its [`Link`] sends `body` to that node itself.
pub fn own_item(kind: Kind, body: &[u8]) -> Item<'_> {
    match kind {
        Kind::Question => Item::Question(body),
        Kind::Answer => Item::Answer(body),
        _ => Item::Capture(body),
    }
}

/// Why a call has no answer. The call may still have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call could not be sent, or the connection was lost.
    #[error("the node cannot be reached")]
    Unreachable,
    /// The call's deadline has passed.
    #[error("the request timed out")]
    TimedOut,
}

/// A connected node has not answered [`Endpoint::ask_all`] in time.
#[derive(Debug)]
pub struct Silent {
    node: NodeId,
    /// The answers of the other nodes.
    pub answers: Vec<Vec<u8>>,
}

impl Silent {
    /// The error for a command that only reads.
    pub fn read_refusal(&self) -> Reply<'static> {
        Reply::error(format_args!(
            "TRYAGAIN node {} did not answer within {BROADCAST_TIMEOUT:?}, so the result would lack its clients",
            self.node
        ))
    }

    /// The reply to a command that has taken effect on the other nodes.
    pub fn write_refusal(&self) -> Reply<'static> {
        Reply::error(format_args!(
            "UNCERTAIN node {} did not confirm within {BROADCAST_TIMEOUT:?}; repeat the command to cover its clients",
            self.node
        ))
    }
}

type Outcome = Result<Vec<u8>, CallError>;
type Caller = Arc<Mutex<(Option<Outcome>, Option<Waker>)>>;

/// A node's state for calls to and from its peers, shared by all threads.
pub struct Endpoint {
    /// This node.
    pub node: NodeId,
    pub(crate) link: Box<dyn Link>,
    connected: Mutex<BTreeSet<NodeId>>,
    slow: Mutex<SlowNodes>,
    calls: Mutex<Calls<Caller>>,
    pub(crate) listeners: Mutex<Listeners>,
    /// Counts the pending requests: each [`Request`] holds a clone of this `Arc`.
    requests: Arc<()>,
}

impl Endpoint {
    /// Creates the endpoint of a process with this start time.
    pub fn new(node: NodeId, started: Timestamp, link: impl Link + 'static) -> Arc<Endpoint> {
        Arc::new(Endpoint {
            node,
            link: Box::new(link),
            connected: Mutex::default(),
            slow: Mutex::default(),
            calls: Mutex::new(Calls::new(started)),
            listeners: Mutex::default(),
            requests: Arc::default(),
        })
    }

    /// Records a new connection to a node.
    pub fn connected(&self, node: NodeId) {
        lock(&self.connected).insert(node);
        self.announce_on_connect(node);
    }

    /// Records a lost connection, and fails the calls to that node.
    pub fn lost(&self, node: NodeId) {
        lock(&self.connected).remove(&node);
        self.note_listener(node, false);
        self.end(|calls| calls.lost(node), Err(CallError::Unreachable));
    }

    /// Replaces the set of nodes that count as slow. The driver calls this for [`node::Io::SlowNodes`].
    pub fn set_slow_nodes(&self, slow: SlowNodes) {
        *lock(&self.slow) = slow;
    }

    /// `None` unless that node, which may be this one, is slow.
    pub fn slowness(&self, node: NodeId) -> Option<Slowness> {
        lock(&self.slow).get(&node).copied()
    }

    pub(crate) fn has_slow_node(&self) -> bool {
        !lock(&self.slow).is_empty()
    }

    /// Whether a node is too slow to serve. See [`Slowness::is_sick`].
    pub fn is_sick(&self, node: NodeId) -> bool {
        self.slowness(node).is_some_and(|it| it.is_sick)
    }

    /// The connected nodes.
    pub fn peers(&self) -> BTreeSet<NodeId> {
        lock(&self.connected).clone()
    }

    /// Whether it has any [`Endpoint::peers`].
    pub fn has_peers(&self) -> bool {
        !lock(&self.connected).is_empty()
    }

    /// Whether `node` is this node or one of its [`Endpoint::peers`].
    pub fn reaches(&self, node: NodeId) -> bool {
        node == self.node || lock(&self.connected).contains(&node)
    }

    /// This node and its [`Endpoint::peers`].
    pub fn reachable(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.peers().into_iter().chain([self.node])
    }

    /// Sends an encoded [`Message`] to another node at once. With [`Duration::MAX`], the call lasts as long as the connection.
    pub fn call(
        self: &Arc<Self>,
        to: NodeId,
        message: &[u8],
        timeout: Duration,
    ) -> impl Future<Output = Outcome> + use<> {
        let send = |id: u64| (self.link).send(to, Kind::Question, &[&id.to_le_bytes(), message]);
        self.begin(to, timeout, &|id| to != self.node && send(id)).1
    }

    /// Like [`Endpoint::call`], but without a deadline, and `to` may be this node. Returns `None` if the call was not sent.
    pub(crate) fn call_any(
        self: &Arc<Self>,
        to: NodeId,
        message: &[u8],
    ) -> Option<impl Future<Output = Outcome> + use<>> {
        let is_sent = Cell::new(false);
        let send = |id: u64| {
            is_sent.set((self.link).send(to, Kind::Question, &[&id.to_le_bytes(), message]));
            is_sent.get()
        };
        let (_, call) = self.begin(to, Duration::MAX, &send);
        is_sent.get().then_some(call)
    }

    /// Calls all peers at once, even if the future is dropped. Resolves to the answers that arrive in time.
    pub fn broadcast(self: &Arc<Self>, bytes: &[u8]) -> impl Future<Output = Vec<Vec<u8>>> + use<> {
        let answers = self.ask_all(bytes);
        async move { answers.await.unwrap_or_else(|silent| silent.answers) }
    }

    /// Like [`Endpoint::broadcast`], for a caller that needs every answer. A peer whose connection is lost counts as down, and is skipped.
    pub fn ask_all(
        self: &Arc<Self>,
        bytes: &[u8],
    ) -> impl Future<Output = Result<Vec<Vec<u8>>, Silent>> + use<> {
        let call = |node| (node, self.call(node, bytes, BROADCAST_TIMEOUT));
        let calls: Vec<_> = self.peers().into_iter().map(call).collect();
        async move {
            let (mut answers, mut silent) = (Vec::new(), None);
            for (node, call) in calls {
                match call.await {
                    Ok(answer) => answers.push(answer),
                    Err(CallError::TimedOut) => silent = Some(node),
                    Err(CallError::Unreachable) => {}
                }
            }
            match silent {
                Some(node) => Err(Silent { node, answers }),
                None => Ok(answers),
            }
        }
    }

    /// Registers a call and sends it with `send`, which gets the call's id. Returns the id and the future answer.
    pub(crate) fn begin(
        self: &Arc<Self>,
        to: NodeId,
        timeout: Duration,
        send: &dyn Fn(u64) -> bool,
    ) -> (u64, impl Future<Output = Outcome> + use<>) {
        let (caller, now) = (Caller::default(), self.link.monotonic());
        let deadline = now.saturating_add(timeout);
        let id = lock(&self.calls).begin(to, deadline, Arc::clone(&caller));
        // Checked after the call is registered, so that `lost` cannot miss it.
        if !self.reaches(to) || !send(id) {
            self.end(|calls| calls.end(to, id), Err(CallError::Unreachable));
        }
        (
            id,
            InFlight(Arc::clone(self), to, id).wait(caller, deadline),
        )
    }

    /// Wakes the callers that `take` returns.
    fn end<I>(&self, take: impl FnOnce(&mut Calls<Caller>) -> I, outcome: Result<&[u8], CallError>)
    where
        I: IntoIterator<Item = Caller>,
    {
        let callers = take(&mut lock(&self.calls));
        for caller in callers {
            let ended = (Some(outcome.map(<[u8]>::to_vec)), None);
            let (_, waker) = std::mem::replace(&mut *lock(&caller), ended);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    /// Handles an item of a peer's payload. `answer` serves the calls that are answered at once on this thread ([`Pace::Inline`]); other
    /// requests are returned.
    pub fn receive(
        &self,
        from: NodeId,
        item: Item<'_>,
        answer: impl FnOnce(Message<'_>) -> Vec<u8>,
    ) -> Option<Request> {
        let (id, message, pace, is_answer) = match item {
            Item::Question(body) | Item::Answer(body) => {
                let (id, rest) = body.split_first_chunk()?;
                let is_answer = matches!(item, Item::Answer(_));
                (u64::from_le_bytes(*id), rest, Pace::of(rest), is_answer)
            }
            Item::Capture(body) => {
                let (id, _, message) = Capture::decode(body)?;
                (id, body, Pace::Capture, message.is_answer())
            }
            _ => return None,
        };
        if is_answer {
            self.end(|calls| calls.end(from, id), Ok(message));
        } else if pace == Pace::Inline {
            let answer = match Message::decode(message) {
                Some(Message::Listening(has_subscribers)) => {
                    self.note_listener(from, has_subscribers);
                    Vec::new()
                }
                Some(Message::Subscriptions(table)) => {
                    self.note_table(from, table);
                    Vec::new()
                }
                message => message.map_or_else(Vec::new, answer),
            };
            self.answer(from, id, &answer);
        } else if pace == Pace::Task && Arc::strong_count(&self.requests) > REQUESTS_MAX {
            self.answer(from, id, REFUSED);
        } else {
            let (message, _count) = (message.to_vec(), Arc::clone(&self.requests));
            return Some(Request {
                pace,
                from,
                id,
                message,
                _count,
            });
        }
        None
    }

    pub(crate) fn answer(&self, to: NodeId, id: u64, answer: &[u8]) -> bool {
        (self.link).send(to, Kind::Answer, &[&id.to_le_bytes(), answer])
    }
}

/// Unregisters a call when its future is dropped.
struct InFlight(Arc<Endpoint>, NodeId, u64);

impl InFlight {
    async fn wait(self, caller: Caller, deadline: Duration) -> Outcome {
        let mut ended = poll_fn(|context| {
            let (outcome, waker) = &mut *lock(&caller);
            *waker = Some(context.waker().clone());
            outcome.take().map_or(Poll::Pending, Poll::Ready)
        });
        let link = &self.0.link;
        if deadline != Duration::MAX {
            let timer = async { link.sleep(deadline.saturating_sub(link.monotonic())).await };
            if let Some(outcome) = until(timer, &mut ended).await {
                return outcome;
            }
            (self.0).end(|calls| calls.expire(deadline), Err(CallError::TimedOut));
        }
        ended.await
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        lock(&self.0.calls).end(self.1, self.2);
    }
}

/// A call of another node that takes time to answer.
pub struct Request {
    /// Selects [`Request::answer`] or [`serve_call`](crate::serve_call) as the handler.
    pub pace: Pace,
    pub(crate) from: NodeId,
    pub(crate) id: u64,
    pub(crate) message: Vec<u8>,
    _count: Arc<()>,
}

impl Request {
    /// Answers a request whose handler may block ([`Pace::Blocking`]).
    pub fn answer(self, endpoint: &Endpoint, answer: impl FnOnce(Message<'_>) -> Vec<u8>) {
        let answer = Message::decode(&self.message).map_or_else(Vec::new, answer);
        endpoint.answer(self.from, self.id, &answer);
    }

    /// The shard to read, if the request is a batch of reads. Such requests may run on any thread and in any order.
    pub fn read_shard(&self) -> Option<ShardId> {
        match Message::decode(&self.message).filter(|_| self.pace == Pace::Task)? {
            Message::Read(shard, _) => Some(shard),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
