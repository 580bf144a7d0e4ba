//! The thread that drives [`node::transfer::Transfers`]. It also loads received snapshots, so that no core waits for that.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use base::Clock;
use node::transfer::{Input, Transfers};
use tracing::warn;
use wal::RealDisk;

use crate::clock::SystemClock;
use crate::memory::purge::Purge;
use crate::store::Store;

/// Peers' messages beyond this are dropped; they will be requested again.
const QUEUED_BYTES: usize = 16 << 20;
/// What a message takes beside its body, about.
const MESSAGE_BYTES: usize = 64;

pub(crate) enum Job {
    Input(Input),
    /// The thread returns its free memory.
    Purge(Purge),
    Stop,
}

/// The thread's queue.
pub(crate) struct TransferQueue {
    jobs: mpsc::Sender<Job>,
    bytes: Arc<AtomicUsize>,
}

impl TransferQueue {
    pub(crate) fn start(
        store: Arc<Store>,
        mut transfers: Transfers<RealDisk>,
    ) -> std::io::Result<(TransferQueue, JoinHandle<()>)> {
        let (jobs, queued) = mpsc::channel();
        let bytes = Arc::<AtomicUsize>::default();
        let queue = TransferQueue {
            jobs,
            bytes: Arc::clone(&bytes),
        };
        let run = move || {
            store.wait_running();
            loop {
                let due = transfers.poll(SystemClock.monotonic(), &mut store.driver());
                let due = due.unwrap_or(Duration::MAX);
                let first = queued.recv_timeout(due.saturating_sub(SystemClock.monotonic()));
                let batch: Vec<Job> = first.into_iter().chain(queued.try_iter()).collect();
                bytes.store(0, Ordering::Relaxed);
                for job in batch {
                    match job {
                        Job::Input(input) => {
                            if let Err((from, error)) = transfers.handle(input) {
                                warn!(%from, %error, "ignored a snapshot transfer message");
                            }
                        }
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
            // Only the peers' thread adds.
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
