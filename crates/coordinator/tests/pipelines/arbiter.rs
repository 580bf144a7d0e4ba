//! A write that a slow node forwards to the arbiter runs once and gets its reply, however late the arbiter answers.

use std::pin::{Pin, pin};
use std::sync::Mutex;
use std::task::{Context, Waker};

use base::lock;
use coordinator::calls::Link;
use coordinator::message::Message;
use node::wire::{Item, Kind};
use node::{Resource, Slowness};

use super::*;

const ARBITER: NodeId = NodeId(1);
const TICK: Duration = Duration::from_millis(100);

/// The questions to the arbiter, each with its call id.
#[derive(Clone, Default)]
struct Questions(Arc<Mutex<Vec<Vec<u8>>>>);

impl Link for Questions {
    fn send(&self, _: NodeId, _: Kind, parts: &[&[u8]]) -> bool {
        lock(&self.0).push(parts.concat());
        true
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, _: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(pending())
    }
}

impl Cluster {
    /// Makes this node slow, so that it forwards all writes.
    fn forwarding(mut self) -> (Cluster, Questions) {
        let (node, questions) = (NodeId(2), Questions::default());
        let calls = Endpoint::new(node, NOW, questions.clone());
        let (resource, is_sick) = (Resource::Network, false);
        calls.connected(ARBITER);
        calls.set_slow_nodes([(node, Slowness { resource, is_sick })].into());
        self.calls = Some(calls);
        (self, questions)
    }

    /// Polls a connection while that time passes. Returns its replies, if they have arrived.
    fn pass<T>(&self, time: Duration, mut talk: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        let (end, mut batcher) = (self.monotonic.get() + time, pin!(Batcher::run(self)));
        let context = &mut Context::from_waker(Waker::noop());
        while self.monotonic.get() < end {
            if let Poll::Ready(replies) = talk.as_mut().poll(context) {
                return Some(replies);
            }
            let Poll::Pending = batcher.as_mut().poll(context);
            self.monotonic.update(|it| it + TICK);
        }
        None
    }

    /// Runs the only question as the arbiter would, and returns the answer with its call id.
    fn arbitrate(&self, questions: &Questions) -> Vec<u8> {
        let [question] = <[_; 1]>::try_from(std::mem::take(&mut *lock(&questions.0))).unwrap();
        let (id, message) = question.split_at(8);
        let Some(Message::BatchWithReceipt(seed, client, epoch, digest, commands)) =
            Message::decode(message)
        else {
            panic!("the write has no receipt");
        };
        let answer = Batcher::arbitrate(self, (seed, client), Some((epoch, digest)), commands);
        [id, &support::finish(self, answer)].concat()
    }
}

const SECOND: Duration = Duration::from_secs(1);
const INCREMENTS: &str = "incr a;incr b;incr a";

#[test]
fn a_write_that_a_hung_arbiter_has_run_gets_its_replies_from_the_receipt() {
    let ((cluster, questions), mut session) = (Cluster::new().forwarding(), Session::new(&USERS));
    let mut talk = pin!(cluster.talk(&mut session, INCREMENTS));
    assert_eq!(cluster.pass(SECOND, talk.as_mut()), None);
    cluster.arbitrate(&questions);
    assert_eq!(cluster.pass(2 * SECOND, talk).unwrap(), ["1", "1", "2"]);
    assert_eq!(cluster.send("get a"), ["2"]);
}

#[test]
fn a_write_that_a_hung_arbiter_has_not_run_runs_once_without_it() {
    let ((cluster, questions), mut session) = (Cluster::new().forwarding(), Session::new(&USERS));
    let talk = pin!(cluster.talk(&mut session, INCREMENTS));
    assert_eq!(cluster.pass(3 * SECOND, talk).unwrap(), ["1", "1", "2"]);
    // The next writes do not wait for the arbiter again.
    assert_eq!(cluster.send(INCREMENTS), ["3", "2", "4"]);
    // It resumes, and the shards refuse its copy.
    cluster.arbitrate(&questions);
    assert_eq!(cluster.send("get a;get b"), ["4", "2"]);
}

#[test]
fn replies_that_are_too_large_for_the_receipt_are_awaited_for_a_limited_time() {
    for (is_answered, expected) in [(true, "1MiB"), (false, "UNCERTAIN")] {
        let (cluster, questions) = Cluster::with_uploads(1).forwarding();
        let mut session = Session::new(&USERS);
        let mut talk = pin!(cluster.talk(&mut session, "incr a;lpop {b}uploads;incr a"));
        assert_eq!(cluster.pass(SECOND, talk.as_mut()), None);
        let answer = cluster.arbitrate(&questions);
        assert_eq!(cluster.pass(20 * SECOND, talk.as_mut()), None);
        if is_answered {
            let calls = cluster.calls.as_ref().unwrap();
            calls.receive(ARBITER, Item::Answer(&answer), |_| unreachable!());
        }
        let replies = cluster.pass(15 * SECOND, talk).unwrap();
        assert_eq!(replies, ["1", expected, "2"]);
    }
}
