//! Questions to all other nodes, and their answers: of what is between clients and nodes alone, and in no log.
//!
//! What is asked is opaque here. A question goes once, to every node that there is a connection to, and is
//! answered once, or given up when the connection is lost or after [`PATIENCE`]. From one node to another,
//! questions arrive in the order in which they were asked.
//!
//! [`Store::call`] asks one node for work that takes time, which a task there answers.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use base::{Clock, NodeId};
use coordinator::read_index;
use node::wire::{Kind, Outbox};
use tokio::sync::oneshot;
use tracing::debug;

use crate::replication::POSITIONS;
use crate::saves::SAVE;
use crate::store::Store;

/// Who does not answer for so long is not waited for: a node that knows no questions never will.
const PATIENCE: Duration = Duration::from_secs(2);
const RESEND_AFTER: Duration = Duration::from_millis(100);
/// A question or an answer is a number and this.
const NUMBER_BYTES: usize = 8;
/// The most calls of other nodes that are being answered at once.
const ANSWERING_LIMIT: u64 = 1 << 16;
/// The answer to a call that is malformed or beyond the limit. An empty one means that the node does not know the call.
const REFUSED: &[u8] = &[0];

/// The questions of this node that have no answer yet, and who answers those of others.
pub(crate) struct Calls {
    state: Mutex<State>,
    answering: AtomicU64,
    answerer: OnceLock<Answerer>,
}

/// Turns a question into its answer.
type Answerer = Box<dyn Fn(&[u8]) -> Vec<u8> + Send + Sync>;

type Caller = oneshot::Sender<Vec<Vec<u8>>>;
type State = node::Calls<Caller>;

fn complete(calls: impl IntoIterator<Item = (Caller, Vec<Vec<u8>>)>) {
    for (caller, answers) in calls {
        // The caller may have gone.
        drop(caller.send(answers));
    }
}

impl Default for Calls {
    fn default() -> Calls {
        Calls {
            state: Mutex::new(State::new(crate::SystemClock.now())),
            answering: AtomicU64::new(0),
            answerer: OnceLock::new(),
        }
    }
}

impl Calls {
    pub(crate) fn greeted(&self, node: NodeId) {
        self.lock().greeted(node);
    }

    pub(crate) fn lost(&self, node: NodeId) {
        complete(self.lock().lost(node));
    }

    /// All nodes that there is a connection to.
    pub(crate) fn connected(&self) -> BTreeSet<NodeId> {
        self.lock().connected().clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store {
    /// Who answers what other nodes ask; to be set before there are peers. It is called by the thread of the
    /// peers and must be short.
    pub fn set_answerer(&self, answer: impl Fn(&[u8]) -> Vec<u8> + Send + Sync + 'static) {
        if self.calls.answerer.set(Box::new(answer)).is_err() {
            debug!("a call handler is already registered");
        }
    }

    /// Asks all other nodes, at once. The answers are those that came, in any order; there may be fewer than
    /// nodes. Nothing is asked twice.
    pub fn ask_others(&self, question: &[u8]) -> impl Future<Output = Vec<Vec<u8>>> + use<> {
        let answered = self.begin_call(None, question);
        async move {
            let Some(answered) = answered else {
                return Vec::new();
            };
            match tokio::time::timeout(PATIENCE, answered).await {
                Ok(Ok(answers)) => answers,
                // Nobody knows how many of them have heard it.
                _ => Vec::new(),
            }
        }
    }

    /// As [`Store::ask_others`], but a node that does not answer in time costs only its own answer.
    pub fn ask_each(&self, question: &[u8]) -> impl Future<Output = Vec<Vec<u8>>> + use<> {
        let nodes = self.calls.connected().into_iter();
        let calls = nodes.filter_map(|node| self.begin_call(Some(node), question));
        let calls: Vec<_> = calls.collect();
        let deadline = tokio::time::Instant::now() + PATIENCE;
        async move {
            let mut answers = Vec::new();
            for call in calls {
                if let Ok(Ok(answer)) = tokio::time::timeout_at(deadline, call).await {
                    answers.extend(answer);
                }
            }
            answers
        }
    }

    /// Whether this node is connected to another one.
    pub fn has_peers(&self) -> bool {
        !self.calls.lock().connected().is_empty()
    }

    /// This node and all that it is connected to.
    pub fn reachable(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.calls
            .connected()
            .into_iter()
            .chain([self.config().node])
    }

    /// Calls one node, which may be this one. Waits as long as the connection lasts; `None` once it is lost.
    pub async fn call(self: Arc<Self>, node: NodeId, request: Vec<u8>) -> Option<Vec<u8>> {
        if node == self.config().node {
            return Some(self.answer_call(&request).await);
        }
        self.begin_call(Some(node), &request)?.await.ok()?.pop()
    }

    fn begin_call(
        &self,
        only: Option<NodeId>,
        request: &[u8],
    ) -> Option<oneshot::Receiver<Vec<Vec<u8>>>> {
        let (caller, answered) = oneshot::channel();
        let mut calls = self.calls.lock();
        calls.abandon(Caller::is_closed);
        let (number, nodes) = calls.begin(only, caller)?;
        drop(calls);
        for node in nodes {
            if !self.say(node, Kind::Question, number, request) {
                complete(self.calls.lock().answered(number, node, None));
            }
        }
        Some(answered)
    }

    async fn answer_call(&self, request: &[u8]) -> Vec<u8> {
        let answer = match request {
            [POSITIONS, request @ ..] => self.answer_positions(request).await,
            [SAVE, request @ ..] => self.answer_save(request).await,
            _ => None,
        };
        answer.unwrap_or_else(|| REFUSED.to_vec())
    }

    fn answer_later(self: Arc<Self>, from: NodeId, number: u64, request: Vec<u8>) {
        if self.calls.answering.load(Ordering::Relaxed) >= ANSWERING_LIMIT {
            self.say(from, Kind::Answer, number, REFUSED);
            return;
        }
        self.calls.answering.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(async move {
            let answer = self.answer_call(&request).await;
            // The caller has no timeout, so a full send queue must not lose the answer.
            while !self.say(from, Kind::Answer, number, &answer)
                && self.calls.connected().contains(&from)
            {
                tokio::time::sleep(RESEND_AFTER).await;
            }
            self.calls.answering.fetch_sub(1, Ordering::Relaxed);
        });
    }

    /// Another node asks.
    pub(crate) fn questioned(self: &Arc<Self>, from: NodeId, bytes: &[u8]) {
        let Some((number, question)) = split_number(bytes) else {
            return;
        };
        if let [read_index::KIND, ..] = question {
            let answer = read_index::answer(question, |shard| self.read(shard.0 as usize));
            self.say(from, Kind::Answer, number, &answer);
            return;
        }
        if let [POSITIONS | SAVE, ..] = question {
            return Arc::clone(self).answer_later(from, number, question.to_vec());
        }
        if coordinator::message::is_slow(question) {
            // This thread also carries the heartbeats.
            let (store, question) = (Arc::clone(self), question.to_vec());
            tokio::task::spawn_blocking(move || store.answer_now(from, number, &question));
        } else {
            self.answer_now(from, number, question);
        }
    }

    fn answer_now(&self, from: NodeId, number: u64, question: &[u8]) {
        if let Some(answer) = self.calls.answerer.get() {
            self.say(from, Kind::Answer, number, &answer(question));
        }
    }

    /// Another node answers.
    pub(crate) fn answered(&self, from: NodeId, bytes: &[u8]) {
        if let Some((number, answer)) = split_number(bytes) {
            complete(
                self.calls
                    .lock()
                    .answered(number, from, Some(answer.to_vec())),
            );
        }
    }

    fn say(&self, to: NodeId, kind: Kind, number: u64, text: &[u8]) -> bool {
        let mut outbox = Outbox::default();
        outbox.put(to, kind, |out| {
            out.extend_from_slice(&number.to_le_bytes());
            out.extend_from_slice(text);
        });
        self.traffic.send_all(&mut outbox)
    }
}

fn split_number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk::<NUMBER_BYTES>()?;
    Some((u64::from_le_bytes(*number), rest))
}
