use std::pin::pin;
use std::task::Context;

use super::*;
use crate::message::{Published, TopicKind};
use crate::pubsub::{Receipts, Table};

/// A link that records the items sent. The test fires all its timers at once.
#[derive(Clone, Default)]
struct Wire(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    sent: Vec<(NodeId, Kind, Vec<u8>)>,
    rings: bool,
}

impl Link for Wire {
    fn send(&self, to: NodeId, kind: Kind, parts: &[&[u8]]) -> bool {
        lock(&self.0).sent.push((to, kind, parts.concat()));
        true
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, _: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let wire = self.clone();
        Box::pin(poll_fn(move |_| match lock(&wire.0).rings {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }))
    }
}

impl crate::Timers for Wire {
    fn monotonic(&self) -> Duration {
        Link::monotonic(self)
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> {
        Link::sleep(self, time)
    }
}

fn endpoint(peers: u64) -> (Arc<Endpoint>, Wire) {
    let wire = Wire::default();
    let endpoint = Endpoint::new(NodeId(9), Timestamp::ZERO, wire.clone());
    (1..=peers).for_each(|node| endpoint.connected(NodeId(node)));
    (endpoint, wire)
}

fn poll<T>(future: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn a_silent_or_lost_node_costs_a_broadcast_only_its_own_answer() {
    let (endpoint, wire) = endpoint(3);
    let mut answers = pin!(endpoint.broadcast(b"D"));
    let question = (NodeId(3), Kind::Question, b"\x03\0\0\0\0\0\0\0D".to_vec());
    assert_eq!(lock(&wire.0).sent[2], question);
    endpoint.receive(
        NodeId(3),
        Item::Answer(b"\x03\0\0\0\0\0\0\0yes"),
        |_| unreachable!(),
    );
    endpoint.lost(NodeId(2));
    assert_eq!(poll(answers.as_mut()), Poll::Pending);
    lock(&wire.0).rings = true;
    assert_eq!(poll(answers), Poll::Ready(vec![b"yes".to_vec()]));
}

#[test]
fn a_call_without_a_deadline_ends_with_its_connection_or_its_caller() {
    let (endpoint, _) = endpoint(1);
    drop(endpoint.broadcast(b"D"));
    assert_eq!(lock(&endpoint.calls).count(), 0);
    let call = || endpoint.call(NodeId(1), b"D", Duration::MAX);
    let mut before = pin!(call());
    assert_eq!(poll(before.as_mut()), Poll::Pending);
    endpoint.lost(NodeId(1));
    for outcome in [poll(before), poll(pin!(call()))] {
        assert_eq!(outcome, Poll::Ready(Err(CallError::Unreachable)));
    }
}

#[test]
fn an_unknown_question_gets_an_empty_answer_and_one_task_too_many_a_refusal() {
    let (endpoint, wire) = endpoint(1);
    let ask = |question: &[u8]| {
        let body = [b"id 8byte", question].concat();
        endpoint.receive(NodeId(1), Item::Question(&body), |_| unreachable!())
    };
    let save = Message::Save(vec![1]).encode();
    let requests: Vec<_> = (0..REQUESTS_MAX).filter_map(|_| ask(&save)).collect();
    assert_eq!(requests.len(), REQUESTS_MAX);
    assert!(ask(b"\xff").is_none() && ask(&save).is_none());
    let answers =
        [&b"id 8byte"[..], b"id 8byte\0"].map(|it| (NodeId(1), Kind::Answer, it.to_vec()));
    assert_eq!(lock(&wire.0).sent, answers);
}

#[test]
fn a_publisher_counts_from_the_table_of_a_sick_node_and_waits_for_a_slow_one_only_with_receivers() {
    let (endpoint, wire) = endpoint(1);
    let rows = [
        (TopicKind::Channel, &b"ab"[..], 1),
        (TopicKind::Pattern, b"a*", 2),
        (TopicKind::Shard, b"ab", 4),
    ];
    let table = Table::encode(rows.into_iter()).unwrap();
    let messages = [
        (false, b"ab"),
        (false, b"ac"),
        (false, b"bc"),
        (true, b"ab"),
    ];
    let batch = messages
        .map(|(sharded, channel)| Published::new(sharded, channel, b"").alone())
        .concat();
    for (announcement, is_sick, expected) in [
        (
            Message::Subscriptions(&table),
            true,
            Poll::Ready(vec![3, 2, 0, 4]),
        ),
        (Message::Subscriptions(&table), false, Poll::Pending),
        (Message::Subscriptions(&[]), false, Poll::Ready(vec![0; 4])),
        (Message::Listening(true), false, Poll::Pending),
    ] {
        let resource = node::Resource::Network;
        endpoint.set_slow_nodes([(NodeId(1), Slowness { resource, is_sick })].into());
        let body = [vec![0; 8], announcement.encode()].concat();
        endpoint.receive(NodeId(1), Item::Question(&body), |_| unreachable!());
        let counts = Receipts::new(&endpoint).counts(&wire, &batch, 4);
        assert_eq!(poll(pin!(counts)), expected);
    }
    assert_eq!(Table::encode(std::iter::repeat(rows[0])), None);
}
