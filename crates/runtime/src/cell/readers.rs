//! The threads that read *cold* values, which tiering has moved to disk, for the shards of a node. A *fetch* is one such read.
//!
//! When a shard queues fetches, it wakes one thread. While reads block on the disk, each thread that finds more fetches in the queue wakes
//! or starts another thread. While reads are served from a cache, one thread runs them in sequence, which saves the wake-ups. The queues
//! need no limit, because each shard limits the bytes that it requests.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use base::lock;
use keyspace::tier::Fetch;
use node::Outputs;
use tracing::warn;

/// The most concurrent reads. That allows 64,000 per second from a disk with a latency of one millisecond.
const THREADS_MAX: usize = 64;
const STACK_BYTES: usize = 256 << 10;
/// An idle thread ends after this time, and its memory is released.
const LINGER: Duration = Duration::from_secs(2);
/// A read that is faster than this has not waited for the disk.
const QUICK: Duration = Duration::from_micros(25);
/// After this many consecutive quick reads, a thread runs up to this many fetches before it wakes their shard.
const RUN: usize = 16;

/// The pool of reader threads.
pub(crate) struct Readers {
    state: Mutex<State>,
    /// Schedules a turn of a shard.
    wake: Box<dyn Fn(usize) + Send + Sync>,
}

#[derive(Default)]
struct State {
    /// The fetches for log entries, which have priority, and those for read requests; each with its shard.
    queues: [VecDeque<(usize, Fetch)>; 2],
    threads: usize,
    /// The idle threads. The last one is woken first, so that surplus threads time out.
    idle: Vec<Thread>,
    /// Whether a thread was woken and has not run yet.
    is_waking: bool,
    /// The number of requests for another thread that arrived while `is_waking` was set. Each thread that takes a fetch carries out one of
    /// them, as long as more fetches are queued; the rest are dropped.
    owed: usize,
    /// The number of quick reads since the last slow one.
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

    /// Queues the fetches of a shard's turn.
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
            // If the next fetch is for the same shard, one wake-up after that fetch serves both.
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
