//! The thread that drives [`node::transfer::Transfers`]. It also loads received snapshots, so that no core waits for that.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Waker};
use std::thread::JoinHandle;
use std::time::Duration;

use base::Clock;
use node::dispatch::Input;
use node::transfer::Transfers;
use tracing::warn;
use wal::{RealDisk, Snapshots};

use crate::clock::SystemClock;
use crate::memory::purge::Purge;
use crate::store::Store;

/// Peers' messages beyond this total size are dropped. The chunks are requested again later.
const QUEUED_BYTES: usize = 16 << 20;
/// The approximate memory overhead of a queued message.
const MESSAGE_BYTES: usize = 64;

/// While a replica's old state is being freed, a partial purge runs this often. That spreads the work of returning its pages, so that no
/// single purge stalls a core.
const COLLECT_EVERY: Duration = Duration::from_millis(10);
/// The longest wait for the memory of a replica's old state to be returned. A limit is needed because a worker thread does not answer a
/// purge while it runs a job.
const PURGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A replica may drop its old state to free memory for a received snapshot, and reports that with [`Input::Unloaded`]. This queue delays
/// the report until the memory is returned to the operating system. Until then the memory is in other threads' heaps, where this thread
/// could not reuse it to load the snapshot.
#[derive(Default)]
struct Purges<'s> {
    /// Each input with its deadline.
    waiting: VecDeque<(Input, Duration, PurgeDone<'s>)>,
    next_collect: Duration,
}

type PurgeDone<'s> = Pin<Box<dyn Future<Output = ()> + 's>>;

impl<'s> Purges<'s> {
    fn push(&mut self, store: &'s Store, input: Input) {
        let deadline = SystemClock.monotonic() + PURGE_TIMEOUT;
        self.waiting
            .push_back((input, deadline, Box::pin(store.purge_memory())));
    }

    fn pop(&mut self, store: &Store) -> Option<Input> {
        let (_, deadline, purge) = self.waiting.front_mut()?;
        let (now, context) = (
            SystemClock.monotonic(),
            &mut Context::from_waker(Waker::noop()),
        );
        if purge.as_mut().poll(context).is_ready() || now >= *deadline {
            return self.waiting.pop_front().map(|it| it.0);
        }
        if now >= self.next_collect {
            self.next_collect = now + COLLECT_EVERY;
            store.begin_partial_purge();
        }
        None
    }

    fn due(&self) -> Option<Duration> {
        self.waiting.front().map(|_| self.next_collect)
    }
}

fn handle(transfers: &mut Transfers<RealDisk>, input: Input) {
    if let Err((from, error)) = transfers.handle(input) {
        warn!(%from, %error, "ignored a snapshot transfer message");
    }
}

pub(crate) enum Job {
    Input(Input),
    /// The thread should return its free memory.
    Purge(Purge),
    Stop,
}

/// The queue of the transfer thread.
pub(crate) struct TransferQueue {
    jobs: mpsc::Sender<Job>,
    bytes: Arc<AtomicUsize>,
}

impl TransferQueue {
    pub(crate) fn start(
        store: Arc<Store>,
        snapshots: Arc<Snapshots<RealDisk>>,
    ) -> std::io::Result<(TransferQueue, JoinHandle<()>)> {
        let (jobs, queued) = mpsc::channel();
        let bytes = Arc::<AtomicUsize>::default();
        let queue = TransferQueue {
            jobs,
            bytes: Arc::clone(&bytes),
        };
        let run = move || {
            let tiering = Arc::clone(&store.wait_running().tiering);
            let mut transfers = Transfers::new(snapshots, tiering, store.config().transfer);
            let mut purges = Purges::default();
            loop {
                while let Some(input) = purges.pop(&store) {
                    handle(&mut transfers, input);
                }
                let due = transfers.poll(SystemClock.monotonic(), &mut store.driver());
                let due = due
                    .into_iter()
                    .chain(purges.due())
                    .min()
                    .unwrap_or(Duration::MAX);
                let first = queued.recv_timeout(due.saturating_sub(SystemClock.monotonic()));
                let batch: Vec<Job> = first.into_iter().chain(queued.try_iter()).collect();
                bytes.store(0, Ordering::Relaxed);
                for job in batch {
                    match job {
                        Job::Input(input @ Input::Unloaded(..)) => purges.push(&store, input),
                        Job::Input(input) => handle(&mut transfers, input),
                        Job::Purge(purge) => purge.run(),
                        Job::Stop => return,
                    }
                }
            }
        };
        let thread = std::thread::Builder::new().name("transfers".into());
        Ok((queue, thread.spawn(run)?))
    }

    pub(crate) fn queue(&self, input: Input) {
        if let Input::Fetch(_, body) | Input::Chunk(_, body) = &input {
            let bytes = body.len() + MESSAGE_BYTES;
            // The check and the addition need not be atomic, because only the peers' thread adds to the count.
            if self.bytes.load(Ordering::Relaxed) + bytes > QUEUED_BYTES {
                return;
            }
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        self.post(Job::Input(input));
    }

    pub(crate) fn post(&self, job: Job) {
        // The thread may have stopped.
        drop(self.jobs.send(job));
    }
}
