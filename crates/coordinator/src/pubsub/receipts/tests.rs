use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use base::Timestamp;
use node::wire::Kind;

use super::*;
use crate::calls::{Link, own_item};

const TICK: Duration = Duration::from_millis(50);
/// The only node with subscribers.
const FOLLOWER: NodeId = NodeId(1);

/// The clock, and the items in flight with their senders and receivers.
#[derive(Default)]
struct Network {
    now: Duration,
    items: Vec<(NodeId, NodeId, Kind, Vec<u8>)>,
}

#[derive(Clone)]
struct Wire(NodeId, Arc<Mutex<Network>>);

impl Link for Wire {
    fn send(&self, to: NodeId, kind: Kind, parts: &[&[u8]]) -> bool {
        lock(&self.1).items.push((self.0, to, kind, parts.concat()));
        true
    }

    fn monotonic(&self) -> Duration {
        lock(&self.1).now
    }

    fn sleep(&self, time: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let (network, end) = (Arc::clone(&self.1), Link::monotonic(self) + time);
        Box::pin(poll_fn(move |_| match lock(&network).now < end {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }))
    }
}

impl Timers for Wire {
    fn monotonic(&self) -> Duration {
        Link::monotonic(self)
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> {
        Link::sleep(self, time)
    }
}

#[test]
fn a_lagging_node_delays_one_publisher_briefly_and_is_awaited_again_once_it_has_caught_up() {
    for publisher in [0, 1] {
        let network = Arc::new(Mutex::new(Network::default()));
        let wires = [NodeId(0), FOLLOWER].map(|node| Wire(node, Arc::clone(&network)));
        let nodes = (wires.clone()).map(|wire| Endpoint::new(wire.0, Timestamp::ZERO, wire));
        let (clock, follower, context) = (&wires[0], &nodes[1], Waker::noop());
        follower.expect_subscriber();
        lock(&follower.listeners).own = Announced::Yes;
        nodes[0].connected(FOLLOWER);
        follower.connected(NodeId(0));
        (nodes.iter()).for_each(|it| it.tick_listeners(|| (true, true)));

        let is_behind = &Cell::new(true);
        let catch_up = async || {
            let passes = poll_fn(|_| match is_behind.get() {
                true => Poll::Pending,
                false => Poll::Ready(true),
            });
            passes.await
        };
        let mut tasks = Vec::new();
        let mut tick = || {
            lock(&network).now += TICK;
            let items = std::mem::take(&mut lock(&network).items);
            for (from, to, kind, body) in items {
                let item = own_item(kind, &body);
                if let Some(call) = nodes[to.0 as usize].receive(from, item, |_| Vec::new()) {
                    tasks.push(Box::pin(async move {
                        await_receipts(clock, follower, catch_up).await;
                        follower.answer(call.from, call.id, &[]);
                    }));
                }
            }
            let context = &mut Context::from_waker(context);
            tasks.retain_mut(|task| task.as_mut().poll(context).is_pending());
        };
        // No receipt ever arrives. Returns how long the publisher has waited, up to a minute.
        let mut publish = || {
            (0..10).for_each(|_| tick());
            let batch = Published::new(false, b"news", b"").alone();
            let mut counts = pin!(Receipts::new(&nodes[publisher]).counts(clock, &batch, 1));
            let context = &mut Context::from_waker(context);
            let ticks = (0..1200).take_while(|_| counts.as_mut().poll(context).is_pending());
            TICK * ticks.map(|_| tick()).fold(0, |count, ()| count + 1)
        };

        let waited = publish();
        assert!(waited <= Duration::from_millis(3500), "{waited:?}");
        assert_eq!(publish(), Duration::ZERO);
        is_behind.set(false);
        assert!(publish() >= RECEIPT_TIMEOUT);
    }
}
