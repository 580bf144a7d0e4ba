//! The connections, timers and tasks behind [`coordinator::calls`] in a simulated process.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use base::NodeId;
use coordinator::calls::Link;
use coordinator::message::Message;
use coordinator::{Freshness, Replicas, read_index};
use node::dispatch;
use node::wire::{Item, Kind};

use super::Process;
use super::reads::Local;
use crate::clock::MachineClock;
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
    sent: Vec<(NodeId, Kind, Vec<u8>)>,
}

impl Wire {
    pub(super) fn lock(&self) -> MutexGuard<'_, WireState> {
        self.0.lock().expect("a panic ends the run")
    }
}

impl Link for Wire {
    fn send(&self, to: NodeId, kind: Kind, parts: &[&[u8]]) -> bool {
        // That is the hard case for settings: other nodes depend on the cluster map.
        let is_lost = kind == Kind::Question
            && !matches!(Message::decode(parts[1]), Some(Message::ReadIndex(_)));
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
    pub(super) fn receive_call(
        &mut self,
        from: NodeId,
        item: Item<'_>,
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        let calls = Arc::clone(&self.front.port.calls);
        calls.receive(from, item, |question| {
            self.answer_question(question, clock, scene)
        });
        self.front.is_due |= matches!(item, Item::Answer(_));
        self.send_calls(scene);
    }

    fn answer_question(
        &mut self,
        question: Message<'_>,
        clock: &MachineClock,
        scene: &mut Scene,
    ) -> Vec<u8> {
        let Message::ReadIndex(shards) = question else {
            return Vec::new();
        };
        let local = Local::new(self, clock, scene);
        let read = |shard| local.read(shard, Freshness::Linearizable);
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
            dispatch::send(&mut self.driver(scene), *to, *kind, body);
        }
        !sent.is_empty()
    }
}
