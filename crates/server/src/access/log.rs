//! `ACL LOG`: the requests that access control has denied.

use std::collections::{BTreeMap, VecDeque};

use base::Timestamp;

/// Similar denials within this time are merged into one entry.
const MERGE_WINDOW_MS: u64 = 60_000;
/// The number of recent entries that are searched for a similar one.
const SCAN_LENGTH: usize = 10;
/// The maximum stored length of an object, which the denied client controls.
const OBJECT_BYTES: usize = 1024;

/// One denial, or several similar ones.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) count: u64,
    /// `command`, `key`, `channel` or `auth`.
    pub(crate) reason: &'static str,
    /// `toplevel` or `multi`.
    pub(crate) context: &'static str,
    /// The denied command, key or channel.
    pub(crate) object: Vec<u8>,
    pub(crate) user: String,
    /// The entry's id. [`AclLog::add`] sets it, and `created_at`.
    pub(crate) id: u64,
    pub(crate) created_at: Timestamp,
    /// The time of the latest denial.
    pub(crate) at: Timestamp,
    /// The client's line in `CLIENT LIST`.
    pub(crate) client: String,
}

impl Entry {
    fn is_similar(&self, other: &Entry) -> bool {
        self.reason == other.reason
            && self.context == other.context
            && self.at.millis().abs_diff(other.at.millis()) <= MERGE_WINDOW_MS
            && self.object == other.object
            && self.user == other.user
    }
}

/// The denials since the node started.
#[derive(Debug, Default)]
pub(crate) struct AclLog {
    /// The most recent entries, newest first.
    entries: VecDeque<Entry>,
    /// The total number of denials, by reason.
    counts: BTreeMap<&'static str, u64>,
    next_id: u64,
}

impl AclLog {
    /// Adds a denial, and truncates the log to `most` entries.
    pub(crate) fn add(&mut self, mut entry: Entry, most: usize) {
        *self.counts.entry(entry.reason).or_default() += 1;
        entry.object.truncate(OBJECT_BYTES);
        let mut last = self.entries.iter().take(SCAN_LENGTH);
        let place = last.position(|there| there.is_similar(&entry));
        if let Some(similar) = place.and_then(|place| self.entries.remove(place)) {
            entry.count += similar.count;
            (entry.id, entry.created_at) = (similar.id, similar.created_at);
        } else {
            (entry.id, entry.created_at) = (self.next_id, entry.at);
            self.next_id += 1;
        }
        self.entries.push_front(entry);
        self.entries.truncate(most);
    }

    pub(crate) fn newest(&self, count: usize) -> Vec<Entry> {
        self.entries.iter().take(count).cloned().collect()
    }

    /// The total number of denials for `reason`, including those that have left the log.
    pub(crate) fn count(&self, reason: &str) -> u64 {
        self.counts.get(reason).copied().unwrap_or_default()
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denied(object: &str, at: u64) -> Entry {
        Entry {
            count: 1,
            reason: "key",
            context: "toplevel",
            object: object.into(),
            user: "bob".into(),
            id: 0,
            created_at: Timestamp::ZERO,
            at: Timestamp::from_millis(at),
            client: String::new(),
        }
    }

    #[test]
    fn similar_denials_are_merged() {
        let mut log = AclLog::default();
        for (object, at) in [("a", 0), ("b", 1), ("a", 2), ("a", 70_000)] {
            log.add(denied(object, at), 10);
        }
        let shown = |log: &AclLog| -> Vec<(Vec<u8>, u64)> {
            let entries = log.newest(10).into_iter();
            entries.map(|entry| (entry.object, entry.count)).collect()
        };
        let expected = [("a", 1), ("a", 2), ("b", 1)];
        assert_eq!(
            shown(&log),
            expected.map(|(object, count)| (object.into(), count))
        );
        let first = |entry: Entry| (entry.id, entry.created_at.millis());
        let firsts: Vec<_> = log.newest(10).into_iter().map(first).collect();
        assert_eq!(firsts, [(2, 70_000), (0, 0), (1, 1)]);
        log.add(denied("c", 0), 2);
        assert_eq!(shown(&log).len(), 2);
        log.clear();
        assert!(log.newest(10).is_empty());
        assert_eq!((log.count("key"), log.count("auth")), (5, 0));
    }
}
