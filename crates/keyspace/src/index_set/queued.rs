//! The searches that clients have queued inside `MULTI`. A coordinator registers each search with the shard leaders before `EXEC`, and
//! collects the answers after it.
//!
//! The log holds only a search's id, so only the leader that has its arguments runs it. A read-only request may run twice, so every
//! call here is idempotent.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use base::{Timestamp, lock};

/// An encoded answer, or the text of an error.
pub type Answered = Result<Vec<u8>, String>;

struct Queued {
    args: Vec<Vec<u8>>,
    answer: Option<Answered>,
    is_collected: bool,
    used_at: Timestamp,
}

impl Queued {
    fn size_bytes(&self) -> usize {
        let answer = self.answer.iter().flatten();
        256 + self.args.iter().chain(answer).map(Vec::len).sum::<usize>()
    }
}

#[derive(Default)]
struct All {
    by_id: BTreeMap<u64, Queued>,
    bytes: usize,
}

impl All {
    fn remove(&mut self, id: u64) -> Option<Queued> {
        (self.by_id.remove(&id)).inspect(|it| self.bytes -= it.size_bytes())
    }

    fn retain(&mut self, keeps: impl Fn(&Queued) -> bool) {
        self.by_id.retain(|_, it| keeps(it));
        self.bytes = self.by_id.values().map(Queued::size_bytes).sum();
    }

    fn insert(&mut self, id: u64, queued: Queued) -> bool {
        let bytes = queued.size_bytes();
        if self.bytes + bytes > QueuedSearches::BYTES_MAX {
            // Free space by dropping collected searches and old ones. An old search most likely belongs to a transaction that has
            // failed.
            let is_recent =
                |it: &Queued| queued.used_at.since(it.used_at) <= QueuedSearches::COLLECTED;
            self.retain(|it| !it.is_collected && is_recent(it));
        }
        let fits = self.bytes + bytes <= QueuedSearches::BYTES_MAX;
        self.bytes += bytes * usize::from(fits);
        self.by_id.extend(fits.then_some((id, queued)));
        fits
    }
}

/// The queued searches of a shard leader, by id.
#[derive(Default)]
pub struct QueuedSearches(Mutex<All>);

impl QueuedSearches {
    /// The maximum memory of all searches and their answers.
    pub const BYTES_MAX: usize = 256 << 20;
    /// How long a search waits for its transaction, and then for its answer to be collected.
    const KEPT: Duration = Duration::from_secs(60);
    /// A collected answer is kept this long, in case the read is retried.
    const COLLECTED: Duration = Duration::from_secs(1);

    /// Queues a search. Returns false if its arguments exceed the memory limit.
    pub fn add(&self, id: u64, args: Vec<Vec<u8>>, now: Timestamp) -> bool {
        let queued = Queued {
            args,
            answer: None,
            is_collected: false,
            used_at: now,
        };
        let mut all = lock(&self.0);
        all.remove(id);
        all.insert(id, queued)
    }

    /// The arguments of the search `id`, if it is queued.
    pub fn args(&self, id: u64) -> Option<Vec<Vec<u8>>> {
        Some(lock(&self.0).by_id.get(&id)?.args.clone())
    }

    /// Sets the answer of a search. The search is dropped if the answer exceeds the memory limit.
    pub fn set_answer(&self, id: u64, answer: Answered, now: Timestamp) {
        let mut all = lock(&self.0);
        if let Some(mut queued) = all.remove(id) {
            (queued.answer, queued.used_at) = (Some(answer), now);
            all.insert(id, queued);
        }
    }

    /// Returns the answer of a search, if there is one, and marks it as collected.
    pub fn collect(&self, id: u64, now: Timestamp) -> Option<Answered> {
        let mut all = lock(&self.0);
        let queued = all.by_id.get_mut(&id)?;
        (queued.is_collected, queued.used_at) = (true, now);
        queued.answer.clone()
    }

    /// Drops the searches that have waited for too long.
    pub fn expire(&self, now: Timestamp) {
        lock(&self.0).retain(|it| {
            now.since(it.used_at)
                <= if it.is_collected {
                    Self::COLLECTED
                } else {
                    Self::KEPT
                }
        });
    }
}
