//! Lets the blocked clients of a node compete for the same keys one at a time, in the order in which they came to try.
//!
//! Their attempts would conflict with each other, queue for locks at the shards, and run again. This affects only speed.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Mutex;
use std::task::{Poll, Waker};

use base::{Db, lock, varint};

/// See the module. All threads of a node share one. It has an entry for each blocked client that is making an attempt.
#[derive(Default)]
pub struct Contenders(Mutex<State>);

#[derive(Default)]
struct State {
    /// For each set of keys, the clients by their tickets. The first has the turn.
    queues: BTreeMap<Vec<u8>, BTreeMap<u64, Option<Waker>>>,
    tickets: u64,
    has_woken: bool,
}

/// A client's place in a queue, which it leaves when this is dropped.
pub(super) struct Turn<'c> {
    contenders: &'c Contenders,
    name: Vec<u8>,
    ticket: u64,
}

impl Contenders {
    /// Waits until no earlier client makes an attempt on these keys, in whatever order.
    pub(super) async fn turn(&self, db: Db, keys: &[&[u8]]) -> Turn<'_> {
        let (mut keys, mut name) = (keys.to_vec(), vec![db.number()]);
        keys.sort_unstable();
        keys.iter()
            .for_each(|key| varint::put_bytes(&mut name, key));
        let ticket = {
            let state = &mut *lock(&self.0);
            state.tickets += 1;
            let queue = state.queues.entry(name.clone()).or_default();
            queue.insert(state.tickets, None);
            state.tickets
        };
        let turn = Turn {
            contenders: self,
            name,
            ticket,
        };
        poll_fn(|task| {
            let mut state = lock(&self.0);
            let queue = state.queues.get_mut(&turn.name);
            let behind = queue.filter(|queue| queue.keys().next() != Some(&ticket));
            match behind.and_then(|queue| queue.get_mut(&ticket)) {
                Some(waker) => {
                    *waker = Some(task.waker().clone());
                    Poll::Pending
                }
                None => Poll::Ready(()),
            }
        })
        .await;
        turn
    }

    /// Whether a client has got its turn since the last call, for a driver that ignores wakers.
    pub fn take_woken(&self) -> bool {
        std::mem::take(&mut lock(&self.0).has_woken)
    }
}

impl Turn<'_> {
    /// Lets all who wait go at once. After a refusal, they would otherwise wait for the same timeout one after another.
    pub(super) fn release_all(self) {
        let mut state = lock(&self.contenders.0);
        let queue = state.queues.remove(&self.name).unwrap_or_default();
        state.has_woken = true;
        drop(state);
        queue.into_values().flatten().for_each(Waker::wake);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.contenders.0);
        let Some(queue) = state.queues.get_mut(&self.name) else {
            return;
        };
        queue.remove(&self.ticket);
        let Some(first) = queue.values_mut().next() else {
            state.queues.remove(&self.name);
            return;
        };
        if let Some(waker) = first.take() {
            state.has_woken = true;
            drop(state);
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::Context;

    use super::*;

    fn poll<'c>(future: &mut Pin<Box<impl Future<Output = Turn<'c>>>>) -> Option<Turn<'c>> {
        match future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(turn) => Some(turn),
            Poll::Pending => None,
        }
    }

    #[test]
    fn clients_with_the_same_keys_take_turns() {
        let (contenders, db) = (Contenders::default(), Db::default());
        let keys: [&[&[u8]]; 3] = [&[b"a", b"b"], &[b"b", b"a"], &[b"a", b"c"]];
        let [
            mut first,
            mut gone,
            mut second,
            mut third,
            mut fourth,
            mut other,
        ] = [0, 0, 1, 0, 0, 2].map(|at| Box::pin(contenders.turn(db, keys[at])));
        let turn = poll(&mut first).unwrap();
        for waiting in [&mut gone, &mut second, &mut third, &mut fourth] {
            assert!(poll(waiting).is_none());
        }
        assert!(poll(&mut other).is_some());
        drop(gone);
        assert!(!contenders.take_woken());
        drop(turn);
        assert!(contenders.take_woken() && poll(&mut third).is_none());
        poll(&mut second).unwrap().release_all();
        assert!(poll(&mut fourth).is_some() && poll(&mut third).is_some());
        assert!(lock(&contenders.0).queues.is_empty());
    }
}
