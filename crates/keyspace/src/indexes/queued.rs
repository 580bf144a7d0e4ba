//! The searches that are queued in transactions. A coordinator leaves each at the leaders before `EXEC`, and collects the answers after it.
//!
//! The log holds only a search's id, so no other replica runs it. A request that only reads may run twice, so each call here can be repeated.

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
            // The transactions of most old ones have failed.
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

/// See the module.
#[derive(Default)]
pub struct QueuedSearches(Mutex<All>);

impl QueuedSearches {
    /// The most memory that all of them take, with their answers.
    pub const BYTES_MAX: usize = 256 << 20;
    /// One waits this long for its transaction, and then for its collection.
    const KEPT: Duration = Duration::from_secs(60);
    /// A collected one is kept this long, for a repetition of that read.
    const COLLECTED: Duration = Duration::from_secs(1);

    /// Keeps the arguments of a search. False if they exceed the limit.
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

    /// Its arguments, if it is here.
    pub fn args(&self, id: u64) -> Option<Vec<Vec<u8>>> {
        Some(lock(&self.0).by_id.get(&id)?.args.clone())
    }

    /// Replaces its answer. It is dropped if that exceeds the limit.
    pub fn set_answer(&self, id: u64, answer: Answered, now: Timestamp) {
        let mut all = lock(&self.0);
        if let Some(mut queued) = all.remove(id) {
            (queued.answer, queued.used_at) = (Some(answer), now);
            all.insert(id, queued);
        }
    }

    /// Its answer, if it has one.
    pub fn collect(&self, id: u64, now: Timestamp) -> Option<Answered> {
        let mut all = lock(&self.0);
        let queued = all.by_id.get_mut(&id)?;
        (queued.is_collected, queued.used_at) = (true, now);
        queued.answer.clone()
    }

    /// Drops those that have waited for too long.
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
