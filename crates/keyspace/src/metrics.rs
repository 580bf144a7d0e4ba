//! The counters of a replica. None of them is part of the replicated state.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// How often keys were looked up for reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    /// Lookups that found the key.
    pub hits: u64,
    /// Lookups that did not find the key.
    pub misses: u64,
}

thread_local! {
    /// Thread-local, because all reading threads would contend for a counter in the keyspace.
    static LOOKUPS: Cell<Lookups> = const { Cell::new(Lookups { hits: 0, misses: 0 }) };
}

impl Lookups {
    /// All lookups of the calling thread so far, in any keyspace.
    #[inline]
    pub fn of_thread() -> Lookups {
        LOOKUPS.get()
    }

    /// The lookups since `earlier`, a result of [`Lookups::of_thread`].
    #[inline]
    #[must_use]
    pub fn since(self, earlier: Lookups) -> Lookups {
        Lookups {
            hits: self.hits - earlier.hits,
            misses: self.misses - earlier.misses,
        }
    }

    /// Resets the thread's counters to `self`, an earlier result of [`Lookups::of_thread`], so that the lookups since then do not
    /// count.
    pub(crate) fn restore(self) {
        LOOKUPS.set(self);
    }

    /// Counts one lookup. A read under [`NoTouch`](crate::NoTouch) must leave no trace in access statistics, so it is not counted.
    #[inline]
    pub(crate) fn note(found: bool) {
        if crate::access::NoTouch::is_on() {
            return;
        }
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
    /// Executed calls that returned an error.
    pub failed: u64,
    /// Calls that were refused before they were executed.
    pub rejected: u64,
}

/// Statistics of the commands that scripts called.
#[derive(Debug, Default)]
pub struct ScriptCalls {
    /// The counts by command name.
    pub commands: BTreeMap<&'static str, CallCounts>,
    /// The number of errors that these commands returned, by their first word. An error that became the script's own reply is left out,
    /// because the client's session counts it.
    pub errors: BTreeMap<String, u64>,
}

/// The counters of a replica.
#[derive(Default)]
pub struct Metrics {
    hits: AtomicU64,
    misses: AtomicU64,
    /// The calls of the scripts that this replica ran for its clients.
    pub script_calls: Arc<Mutex<ScriptCalls>>,
    /// Samples of the keys that those scripts used.
    pub script_keys: Arc<base::usage::ShapeSampler>,
    /// Whether this replica answers the clients of the entries that it applies. Only that replica counts their reads.
    pub answers_clients: bool,
    /// While this replica applies an entry that another one proposed: collects what its scripts did that the audit log must record. The
    /// proposer normally reports that with its replies; this copy is used if they are lost.
    pub audited: Option<Vec<u8>>,
    /// The number of keys evicted since the state was created or loaded.
    pub evicted_keys: u64,
}

impl Metrics {
    /// Adds the lookups of reads that run outside the dispatch of a client's session. A session counts the lookups of the reads that it
    /// runs directly in its own statistics.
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

    /// The total of [`Metrics::note_lookups`].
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
    fn only_reads_count_as_hits_or_misses() {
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
