//! The thread that runs a shard's slow [`Job`]s while the cores go on with clients, peers and heartbeats. Between jobs, it links
//! vectors into the graphs of the shard's search indexes.
//!
//! A shard has at most one job at a time. Its thread starts with the first job and never ends. If it did, the allocator could hand the
//! pages that it has allocated to any other thread, and a [purge](crate::memory::purge), which visits only certain threads, would not
//! return them to the operating system.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::lock;
use keyspace::ShardState;
use keyspace::indexes::LinkTask;
use shard::Job;
use tracing::warn;

use crate::memory::purge::Purge;
use crate::store::Running;

/// A thread keeps its compiled scripts for this long after its last job.
const LINGER: Duration = Duration::from_millis(500);

type Task = Box<dyn FnOnce() + Send>;

/// A shard's worker thread.
#[derive(Default)]
pub(crate) struct Worker {
    /// `None` until the thread has started.
    queue: Mutex<Option<Sender<Task>>>,
    /// Whether a job is in the queue. Linking then ends early, because clients wait for the job.
    is_job_queued: AtomicBool,
}

impl Worker {
    /// Asks the thread, if it has started, to return its free memory to the operating system.
    pub(crate) fn purge(&self, purge: Purge) {
        if let Some(queue) = &*lock(&self.queue) {
            send(queue, Box::new(|| purge.run()));
        }
    }

    fn run(&self, task: Task) {
        let mut queue = lock(&self.queue);
        if let Some(queue) = &*queue {
            return send(queue, task);
        }
        let (sender, tasks) = channel();
        let thread = std::thread::Builder::new().name("worker".into());
        match thread.spawn(move || serve(&tasks)) {
            Ok(_) => send(queue.insert(sender), task),
            Err(error) => {
                warn!(%error, "cannot start a worker thread; a slow command delays other clients and heartbeats");
                task();
            }
        }
    }
}

fn serve(tasks: &Receiver<Task>) {
    while let Ok(first) = tasks.recv() {
        first();
        while let Ok(task) = tasks.recv_timeout(LINGER) {
            task();
        }
        engine::drop_compiled_scripts();
        crate::memory::purge::collect_some();
    }
}

fn send(queue: &Sender<Task>, task: Task) {
    queue.send(task).expect("the thread outlives its queue");
}

/// Starts to link vectors of a shard. That needs no access to its keyspace.
pub(crate) fn link(running: &Arc<Running>, shard: usize, task: LinkTask) {
    let worker = &running.cells[shard].worker;
    let running = Arc::clone(running);
    worker.run(Box::new(move || {
        let cell = &running.cells[shard];
        let started = platform::Stopwatch::start();
        task.run(&|| cell.worker.is_job_queued.load(Ordering::Relaxed));
        cell.turn_nanos
            .fetch_add(started.nanos(), Ordering::Relaxed);
    }));
}

/// Starts the job of a shard. The caller holds the shard's turn.
pub(crate) fn start(running: &Arc<Running>, shard: usize, job: Job) {
    let cell = &running.cells[shard];
    let mut keyspace: Arc<ShardState> = cell.keyspace.lend();
    let running = Arc::clone(running);
    cell.worker.is_job_queued.store(true, Ordering::Relaxed);
    cell.worker.run(Box::new(move || {
        let cell = &running.cells[shard];
        cell.worker.is_job_queued.store(false, Ordering::Relaxed);
        let started = platform::Stopwatch::start();
        let done = running.jobs.run(
            cell.shard(),
            || running.usage(),
            || match job {
                Job::Read(reads) => reads.run(&keyspace),
                job => {
                    let keyspace =
                        Arc::get_mut(&mut keyspace).expect("it was withdrawn for this job");
                    cell.count_replay_cost(|| match job {
                        Job::Apply(entry) => {
                            let applying = entry.applying(cell.shard());
                            running.crashes.around(&applying, || entry.run(keyspace))
                        }
                        trial => trial.run(keyspace),
                    })
                }
            },
        );
        cell.turn_nanos
            .fetch_add(started.nanos(), Ordering::Relaxed);
        cell.end_job(done, keyspace);
        running.log.wake_shards();
    }));
}
