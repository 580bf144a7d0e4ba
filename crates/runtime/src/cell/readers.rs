//! The threads that read cold values for the shards of a node.
//!
//! A turn wakes one thread. While reads block, each thread that finds more in the queue wakes or starts another. While they come from
//! a cache, one thread runs them in a row, which saves the wake-ups. The shards bound the bytes that they ask for.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use base::lock;
use keyspace::tier::Fetch;
use node::Outputs;
use tracing::warn;

/// The most reads at a time: 64,000 per second from a disk that takes a millisecond.
const THREADS_MAX: usize = 64;
const STACK_BYTES: usize = 256 << 10;
/// An idle thread ends after this time, and its memory is released.
const LINGER: Duration = Duration::from_secs(2);
/// A read that takes less has not waited for the disk.
const QUICK: Duration = Duration::from_micros(25);
/// After so many quick reads in a row, a thread takes that many at once.
const RUN: usize = 16;

/// See the module.
pub(crate) struct Readers {
    state: Mutex<State>,
    /// Has a shard take a turn.
    wake: Box<dyn Fn(usize) + Send + Sync>,
}

#[derive(Default)]
struct State {
    /// The fetches for the log, which go first, and those for reads; each with its shard.
    queues: [VecDeque<(usize, Fetch)>; 2],
    threads: usize,
    /// The last one is woken first, so that surplus threads end.
    idle: Vec<Thread>,
    /// Whether a thread was woken and has not run yet.
    is_waking: bool,
    /// The wake-ups that were put off meanwhile. They lapse when the queues are empty.
    owed: usize,
    /// The quick reads since the last slow one.
    quick: usize,
}

impl State {
    fn next_queue(&mut self) -> Option<&mut VecDeque<(usize, Fetch)>> {
        self.queues.iter_mut().find(|it| !it.is_empty())
    }
}

impl Readers {
    pub(crate) fn new(wake: impl Fn(usize) + Send + Sync + 'static) -> Arc<Readers> {
        Arc::new(Readers {
            state: Mutex::default(),
            wake: Box::new(wake),
        })
    }

    /// Takes the fetches of a shard's turn.
    #[inline(never)]
    pub(crate) fn submit(self: &Arc<Self>, shard: usize, out: &mut Outputs) {
        let mut state = lock(&self.state);
        let fetches = [&mut out.fetches, &mut out.read_fetches];
        for (queue, fetches) in state.queues.iter_mut().zip(fetches) {
            queue.extend(fetches.drain(..).map(|fetch| (shard, fetch)));
        }
        self.add_thread(state);
    }

    fn add_thread(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.is_waking {
            state.owed += 1;
            return;
        }
        if let Some(idle) = state.idle.pop() {
            state.is_waking = true;
            drop(state);
            return idle.unpark();
        }
        if state.threads == THREADS_MAX {
            return;
        }
        state.threads += 1;
        drop(state);
        let (readers, builder) = (Arc::clone(self), thread::Builder::new());
        let builder = builder.name("reader".into()).stack_size(STACK_BYTES);
        if let Err(error) = builder.spawn(move || readers.serve()) {
            let mut state = lock(&self.state);
            state.threads -= 1;
            if state.threads == 0 {
                warn!(%error, "cannot start a reader thread; disk reads delay other clients and heartbeats");
                for (shard, fetch) in state.queues.iter_mut().flat_map(|it| it.drain(..)) {
                    fetch.run();
                    (self.wake)(shard);
                }
            }
        }
    }

    fn serve(self: &Arc<Self>) {
        let mut run = 0;
        while let Some((shard, fetch)) = self.next() {
            let started = Instant::now();
            if fetch.is_shared() {
                fetch.run();
            }
            let is_quick = started.elapsed() < QUICK;
            drop(fetch);
            let mut state = lock(&self.state);
            state.quick = if is_quick { state.quick + 1 } else { 0 };
            run += 1;
            // The thread that takes the shard's next fetch wakes it for both.
            let defers = state.quick >= RUN
                && run < RUN
                && state.next_queue().is_some_and(|it| it[0].0 == shard);
            drop(state);
            if !defers {
                run = 0;
                (self.wake)(shard);
            }
        }
    }

    /// Waits for a fetch. `None` ends the thread.
    fn next(self: &Arc<Self>) -> Option<(usize, Fetch)> {
        let (mut state, mut has_lingered) = (lock(&self.state), false);
        loop {
            if let Some(next) = state.next_queue().and_then(VecDeque::pop_front) {
                let queued: usize = state.queues.iter().map(VecDeque::len).sum();
                let busy = state.threads - state.idle.len();
                let owed = state.owed.min(queued);
                state.owed = owed.saturating_sub(1);
                if owed > 0 || queued > 0 && state.quick < RUN || queued > busy * RUN * RUN {
                    self.add_thread(state);
                }
                return Some(next);
            }
            if has_lingered {
                state.threads -= 1;
                return None;
            }
            let own = thread::current();
            state.idle.push(own.clone());
            drop(state);
            thread::park_timeout(LINGER);
            state = lock(&self.state);
            if let Some(at) = state.idle.iter().position(|it| it.id() == own.id()) {
                state.idle.remove(at);
                has_lingered = true;
            } else {
                state.is_waking = false;
            }
        }
    }
}
