//! Linking on another thread, while the owner of the [`Vectors`] goes on with queries and changes.
//!
//! A task links and sweeps a clone, and the owner then takes the clone's graph. Meanwhile, neither side invalidates the other's state:
//!
//! - The task changes only the graph. It stops before a sweep releases ids, which would change the store.
//! - The owner does not change the graph. A new vector is unlinked anyway. A removed one only loses its owner, which hides it from queries.
//!   The rest of its removal waits for the task's graph.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use crate::Vectors;
use crate::hnsw::Hnsw;

/// Work on the graph of a [`Vectors`] that any thread may run. If it is dropped instead, [`Vectors::link_by_task`] does that work.
pub struct LinkTask(Arc<Shared>);

struct Shared {
    before: Vectors,
    /// The distances that it computes even if it must yield, and those that it computes otherwise.
    least_distances: usize,
    distances: usize,
    /// The changed clone, and the distances computed.
    after: OnceLock<(Vectors, usize)>,
    is_dropped: AtomicBool,
}

/// The owner's side of a task.
#[derive(Clone)]
pub(crate) struct Pending {
    shared: Arc<Shared>,
    /// The vectors that were removed since the task began.
    pub(crate) removed: Vec<u32>,
}

impl LinkTask {
    /// Does the work. Once it has done as much as its owner would have, it ends if `must_yield` returns true after a vector.
    pub fn run(self, must_yield: &dyn Fn() -> bool) {
        self.0.run(must_yield);
    }
}

impl Drop for LinkTask {
    fn drop(&mut self) {
        self.0.is_dropped.store(true, Ordering::Release);
    }
}

impl Shared {
    fn run(&self, must_yield: &dyn Fn() -> bool) {
        self.after.get_or_init(|| {
            let mut vectors = self.before.clone();
            let mut spent = vectors.link(1);
            let goes_on =
                |spent| spent < self.least_distances || spent < self.distances && !must_yield();
            while goes_on(spent) && vectors.has_work_for_task() {
                spent += vectors.link(1);
            }
            (vectors, spent)
        });
    }
}

impl Vectors {
    /// As [`Vectors::link`], but returns a task for about `task_distances` if one can do the next steps, and the
    /// [backlog](Vectors::backlog) is at least `task_backlog`. It does nothing while a task runs.
    ///
    /// The distances that it returns include those of the last task, once that has finished.
    pub fn link_by_task(
        &mut self,
        distances: usize,
        task_distances: usize,
        task_backlog: usize,
    ) -> (usize, Option<LinkTask>) {
        if let Some(pending) = &self.pending
            && pending.shared.is_dropped.load(Ordering::Acquire)
        {
            pending.shared.run(&|| false);
        }
        self.finish_task();
        let spent = std::mem::take(&mut self.unreported);
        if self.has_task() {
            return (spent, None);
        }
        if self.backlog() < task_backlog || !self.has_work_for_task() {
            return (spent + self.link(distances), None);
        }
        let shared = Arc::new(Shared {
            before: self.clone(),
            least_distances: distances,
            distances: task_distances,
            after: OnceLock::new(),
            is_dropped: AtomicBool::new(false),
        });
        self.pending = Some(Box::new(Pending {
            shared: Arc::clone(&shared),
            removed: Vec::new(),
        }));
        (spent, Some(LinkTask(shared)))
    }

    /// Whether it has yet to take the result of a [`LinkTask`].
    pub fn has_task(&self) -> bool {
        self.pending.is_some()
    }

    /// An adoption is left to the owner, because its state is slow to clone.
    fn has_work_for_task(&self) -> bool {
        self.backlog() > 0
            && !self.is_adopting()
            && !self.graph.as_ref().is_some_and(Hnsw::is_releasing)
    }

    /// Takes the result of the task, if that has finished.
    pub(crate) fn finish_task(&mut self) {
        let Some(pending) = self.pending.take_if(|it| it.shared.after.get().is_some()) else {
            return;
        };
        let Pending { shared, removed } = *pending;
        let (after, spent) = shared.after.get().expect("it has finished");
        // Vectors are linked in the order of their ids.
        let waiting = &shared.before.unlinked;
        for id in waiting.iter().take(waiting.len() - after.unlinked.len()) {
            self.unlinked.remove(id);
        }
        self.graph.clone_from(&after.graph);
        self.sweep_credit = after.sweep_credit;
        self.unreported += spent;
        for id in removed {
            self.detach(id);
        }
    }
}
