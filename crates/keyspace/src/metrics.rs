//! The counters of a replica. None of them is part of the replicated state.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// How often keys were looked up for reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    /// The key was there.
    pub hits: u64,
    /// It was not.
    pub misses: u64,
}

thread_local! {
    /// A counter of each thread: one in the keyspace would be written by all cores that read.
    static LOOKUPS: Cell<Lookups> = const { Cell::new(Lookups { hits: 0, misses: 0 }) };
}

impl Lookups {
    /// All lookups of the calling thread so far, in whatever keyspace.
    #[inline]
    pub fn of_thread() -> Lookups {
        LOOKUPS.get()
    }

    /// What has come since an earlier call of [`Lookups::of_thread`].
    #[inline]
    #[must_use]
    pub fn since(self, earlier: Lookups) -> Lookups {
        Lookups {
            hits: self.hits - earlier.hits,
            misses: self.misses - earlier.misses,
        }
    }

    /// Forgets the lookups since [`Lookups::of_thread`] returned this.
    pub(crate) fn restore(self) {
        LOOKUPS.set(self);
    }

    #[inline]
    pub(crate) fn note(found: bool) {
        let Lookups { hits, misses } = LOOKUPS.get();
        LOOKUPS.set(Lookups {
            hits: hits + u64::from(found),
            misses: misses + u64::from(!found),
        });
    }
}

/// How often scripts called one command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// Calls that were executed.
    pub calls: u64,
    /// Those of them that returned an error.
    pub failed: u64,
    /// Calls that were refused before they were executed.
    pub rejected: u64,
}

/// Statistics of the commands that scripts called.
#[derive(Debug, Default)]
pub struct ScriptCalls {
    /// By the name of the command.
    pub commands: BTreeMap<&'static str, CallCounts>,
    /// The errors that did not become a script's reply, by their first word.
    pub errors: BTreeMap<String, u64>,
}

/// What a replica counts.
#[derive(Default)]
pub struct Metrics {
    hits: AtomicU64,
    misses: AtomicU64,
    /// The calls of the scripts that this replica ran for its clients.
    pub script_calls: Arc<Mutex<ScriptCalls>>,
    /// Samples of the keys that those scripts used.
    pub script_keys: Arc<base::usage::ShapeSampler>,
    /// Whether this replica answers the clients of the entries that it applies. Their reads count only there.
    pub answers_clients: bool,
    /// In an entry that another replica has proposed: the traces of its audited scripts, in case that replica's report is lost.
    pub audited: Option<Vec<u8>>,
    /// How many keys were evicted since the state was made or loaded.
    pub evicted_keys: u64,
}

impl Metrics {
    /// Adds lookups that nobody else accounts for: those of reads that the shard runs for its clients.
    pub fn note_lookups(&self, lookups: Lookups) {
        let Lookups { hits, misses } = lookups;
        self.hits.fetch_add(hits, Ordering::Relaxed);
        self.misses.fetch_add(misses, Ordering::Relaxed);
    }

    /// Adds this thread's lookups since `before`, which were for a read within a transaction or a script.
    pub fn note_reads_in_entry(&self, before: Lookups) {
        if self.answers_clients {
            self.note_lookups(Lookups::of_thread().since(before));
        }
    }

    /// What [`Metrics::note_lookups`] has added up.
    pub fn lookups(&self) -> Lookups {
        Lookups {
            hits: self.hits.load(Ordering::Relaxed),
            misses: self.misses.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use base::{Db, Timestamp};

    use super::*;
    use crate::ShardState;

    #[test]
    fn only_reads_are_counted_by_what_they_found() {
        let mut keyspace = ShardState::new(1);
        let (db, now) = (Db::default(), Timestamp::from_millis(1000));
        keyspace.set_stamp(now);
        keyspace.set(
            db,
            b"a",
            b"1",
            crate::Expiry::At(Timestamp::from_millis(3000)),
        );
        let before = Lookups::of_thread();
        assert!(keyspace.get(db, b"a", now).is_some());
        assert!(keyspace.get(db, b"b", now).is_none());
        assert!(
            keyspace
                .get(db, b"a", Timestamp::from_millis(3000))
                .is_none()
        );
        assert!(keyspace.entry(db, b"a").is_some());
        let lookups = Lookups::of_thread().since(before);
        assert_eq!(lookups, Lookups { hits: 1, misses: 2 });
        keyspace.metrics.note_lookups(lookups);
        assert_eq!(keyspace.metrics.lookups(), lookups);
    }

    #[test]
    fn the_average_ttl_is_of_keys_that_expire_and_those_that_have_are_counted() {
        let mut keyspace = ShardState::new(1);
        let (db, at) = (Db::default(), Timestamp::from_millis);
        assert_eq!(keyspace.average_ttl_millis(db, at(0)), 0);
        keyspace.set(db, b"a", b"1", crate::Expiry::At(at(1000)));
        keyspace.set(db, b"b", b"1", crate::Expiry::At(at(3000)));
        keyspace.set(db, b"c", b"1", crate::Expiry::Clear);
        assert_eq!(keyspace.average_ttl_millis(db, at(0)), 2000);
        keyspace.set_stamp(at(2000));
        assert_eq!(keyspace.average_ttl_millis(db, at(2000)), 500);
        assert_eq!(keyspace.sweep(10), 1);
        assert_eq!(keyspace.events.expired_keys, 1);
    }
}
