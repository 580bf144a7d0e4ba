//! The connections, timers and tasks behind [`coordinator::calls`] in a simulated process.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use base::NodeId;
use coordinator::calls::{Link, Request, own_item};
use coordinator::message::{Message, Pace};
use coordinator::{Host, Replicas, read_index};
use keyspace::Settings;
use node::dispatch;
use node::wire::{Item, Kind};

use super::Process;
use super::reads::Local;
use crate::clock::MachineClock;
use crate::fault::NodeCall;
use crate::planted::Planted;
use crate::scene::Scene;

/// The clock of a process's futures, and what they send.
#[derive(Clone, Default)]
pub(super) struct Wire(Arc<Mutex<WireState>>);

#[derive(Default)]
pub(super) struct WireState {
    pub(super) now: Duration,
    /// When the sleeps end that were pending at the last poll.
    pub(super) next_alarm: Option<Duration>,
    /// That is the hard case for settings: other nodes depend on the cluster map.
    pub(super) loses_broadcasts: bool,
    sent: Vec<(NodeId, Kind, Vec<u8>)>,
}

impl Wire {
    pub(super) fn lock(&self) -> MutexGuard<'_, WireState> {
        self.0.lock().expect("a panic ends the run")
    }
}

impl Link for Wire {
    fn send(&self, to: NodeId, kind: Kind, parts: &[&[u8]]) -> bool {
        let is_lost = self.lock().loses_broadcasts
            && kind == Kind::Question
            && !matches!(
                Message::decode(parts[1]),
                Some(
                    Message::Listening(_)
                        | Message::Subscriptions(_)
                        | Message::Terms(_)
                        | Message::Batch(..)
                        | Message::BatchWithReceipt(..)
                        | Message::Read(..)
                )
            );
        if !is_lost {
            self.lock().sent.push((to, kind, parts.concat()));
        }
        !is_lost
    }

    fn monotonic(&self) -> Duration {
        self.lock().now
    }

    fn sleep(&self, time: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let (wire, until) = (self.clone(), self.monotonic() + time);
        Box::pin(poll_fn(move |_| {
            let mut state = wire.lock();
            // At the end, those who share a question with this future are polled once more.
            let alarm = until.max(state.now);
            state.next_alarm = state.next_alarm.into_iter().chain([alarm]).min();
            match state.now >= until {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        }))
    }
}

impl Process {
    pub(super) fn on_connected(&mut self, node: NodeId, scene: &Scene) {
        self.front.port.calls.connected(node);
        // As the announcement for Sentinel clients, whenever a node becomes reachable.
        if self.settings.has_calls && scene.now() < scene.faults_end {
            self.begin_call(NodeCall::Broadcast, scene);
        }
    }

    pub(super) fn on_lost(&mut self, node: NodeId) {
        let port = self.front.port.clone();
        port.calls.lost(node);
        self.spawn(async move { (port.node.borrow_mut().files).retain(|file, _| file.0 != node) });
    }

    pub(super) fn receive_call(
        &mut self,
        from: NodeId,
        item: Item<'_>,
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        let calls = Arc::clone(&self.front.port.calls);
        let request = calls.receive(from, item, |it| self.answer_question(it, clock, scene));
        self.accept(request, item);
        self.send_calls(scene);
    }

    /// Starts the task of a request that has come in that item.
    fn accept(&mut self, request: Option<Request>, item: Item<'_>) {
        self.front.is_due |= !matches!(item, Item::Question(_));
        let (Some(request), port) = (request, self.front.port.clone()) else {
            return;
        };
        if request.pace != Pace::Blocking {
            return self.spawn(async move { coordinator::serve_call(request, &port).await });
        }
        let most = *self.chance.pick(&[5, 5, 3_000]);
        let takes = self.chance.millis(0, most);
        self.spawn(async move {
            port.wire.sleep(takes).await;
            request.answer(&port.calls, |question| match question {
                Message::Clients(token) => [&port.calls.node.0.to_le_bytes(), token[0]].concat(),
                Message::Settings(encoded) => {
                    port.adopt_settings(Settings::decode(encoded).expect("a node encoded them"));
                    Vec::new()
                }
                // After a change that was not made, the whole settings follow.
                _ => Vec::new(),
            });
        });
    }

    fn answer_question(
        &mut self,
        question: Message<'_>,
        clock: &MachineClock,
        scene: &mut Scene,
    ) -> Vec<u8> {
        let Message::Terms(shards) = question else {
            return Vec::new();
        };
        let local = Local::new(self, clock, scene);
        let read = |shard, freshness| local.read(shard, freshness);
        let mut answer = read_index::answer(&shards, read);
        if scene.has(Planted::FollowerReadsTooEarly) {
            answer = crate::planted::lower_read_indexes(&answer);
        }
        for shard in local.leased.into_inner() {
            self.end_read(shard, scene);
        }
        answer
    }

    /// Returns whether anything was sent.
    pub(super) fn send_calls(&mut self, scene: &mut Scene) -> bool {
        let sent = std::mem::take(&mut self.front.port.wire.lock().sent);
        for (to, kind, body) in &sent {
            let calls = Arc::clone(&self.front.port.calls);
            if *to == calls.node {
                let item = own_item(*kind, body);
                self.accept(calls.receive(*to, item, |_| unreachable!()), item);
            } else {
                dispatch::send(&mut self.driver(scene), *to, *kind, body);
            }
        }
        !sent.is_empty()
    }
}
