//! The thread that runs a shard's slow [`Job`]s while the cores go on with clients, peers and heartbeats.
//!
//! A shard has at most one job at a time. Its thread starts with the first job and then stays: if it ended, any thread could inherit the
//! pages of the data that it has allocated, and a [purge](crate::memory::purge) would miss them.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::lock;
use keyspace::ShardState;
use shard::Job;
use tracing::warn;

use crate::memory::purge::Purge;
use crate::store::Running;

/// A thread keeps its compiled scripts for this long after its last job.
const LINGER: Duration = Duration::from_millis(500);

type Task = Box<dyn FnOnce() + Send>;

/// The queue of the thread, once there is one.
#[derive(Default)]
pub(crate) struct Worker(Mutex<Option<Sender<Task>>>);

impl Worker {
    /// Has the thread, if there is one, return its free memory.
    pub(crate) fn purge(&self, purge: Purge) {
        if let Some(queue) = &*lock(&self.0) {
            send(queue, Box::new(|| purge.run()));
        }
    }

    fn run(&self, task: Task) {
        let mut queue = lock(&self.0);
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
        commands::drop_compiled_scripts();
        crate::memory::purge::collect_some();
    }
}

fn send(queue: &Sender<Task>, task: Task) {
    queue.send(task).expect("the thread outlives its queue");
}

/// Starts the job of a shard. The caller holds the shard's turn.
pub(crate) fn start(running: &Arc<Running>, shard: usize, job: Job) {
    let cell = &running.cells[shard];
    let mut keyspace: Arc<ShardState> = cell.keyspace.lend();
    let running = Arc::clone(running);
    cell.worker.run(Box::new(move || {
        let cell = &running.cells[shard];
        let started = platform::Stopwatch::start();
        let done = running.jobs.run(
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
