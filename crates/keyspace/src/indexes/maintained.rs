//! One index of a replica, with the progress of its first scan.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use search::index::Index;
use search::schema::Schema;
use search::source::Extracted;

use crate::Keyspace;

/// About the memory of a deferred key.
const DEFERRED_BYTES: usize = 64;

/// See the module.
pub struct Maintained {
    /// As the settings had it.
    pub definition: Vec<u8>,
    /// What that defines.
    pub schema: Arc<Schema>,
    /// Its documents.
    pub index: Index,
    /// Drawn at its creation, so that no other replica or process has it. It changes when a key is deferred, because the index may then skip a state.
    pub id: u64,
    /// How often a value did not fit its field.
    pub failures: u64,
    /// The key and the reason of the last time.
    pub last_failure: Option<(Vec<u8>, String)>,
    /// The keys whose values are damaged on disk. It is incomplete while there are any.
    pub unreadable: BTreeSet<Vec<u8>>,
    /// The cursor of the scan, until that has ended.
    pub(super) cursor: Option<u64>,
    /// The keys that the scan has found, and that are not indexed yet.
    pub(super) scanned: VecDeque<Arc<[u8]>>,
    /// The keys that have changed when there was no memory or no time to index them. They follow the scan.
    pub(super) deferred: BTreeSet<Arc<[u8]>>,
    /// Its [sequence](Index::sequence) when old changes were last forgotten.
    pub(super) remembered: u64,
}

impl Maintained {
    pub(super) fn new(definition: &[u8], schema: Schema, id: u64) -> Maintained {
        let schema = Arc::new(schema);
        Maintained {
            definition: definition.to_vec(),
            index: Index::new(Arc::clone(&schema), id),
            schema,
            id,
            failures: 0,
            last_failure: None,
            unreadable: BTreeSet::new(),
            cursor: Some(0),
            scanned: VecDeque::new(),
            deferred: BTreeSet::new(),
            remembered: 0,
        }
    }

    /// Whether it has all keys that existed before it, and none is deferred.
    pub fn is_filled(&self) -> bool {
        self.cursor.is_none() && self.scanned.is_empty() && self.deferred.is_empty()
    }

    /// How far that has come, in thousandths.
    pub fn progress_permille(&self) -> u16 {
        let slot = self.cursor.and_then(Keyspace::slot_of_cursor);
        match slot {
            _ if self.is_filled() => 1000,
            None => {
                let done = self.index.counts().documents as usize;
                (1000 * done / (done + self.scanned.len() + self.deferred.len()).max(1)).min(999)
                    as u16
            }
            Some(slot) => (slot.index() * 1000 / base::Slot::COUNT) as u16,
        }
    }

    /// Its memory, without what it frees by itself.
    pub(super) fn lasting_bytes(&self) -> usize {
        self.index.lasting_bytes() + DEFERRED_BYTES * self.deferred.len()
    }

    /// Returns the steps taken.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        extracted: Result<Option<Extracted>, String>,
        expires_at: Option<base::Timestamp>,
    ) -> u64 {
        self.unreadable.remove(key);
        self.deferred.remove(key);
        let document = extracted.unwrap_or_else(|reason| {
            self.failures += 1;
            self.last_failure = Some((key.to_vec(), reason));
            None
        });
        self.index.put_until(key, document, expires_at)
    }

    pub(super) fn put_unreadable(&mut self, key: &[u8]) {
        self.put(key, Ok(None), None);
        self.unreadable.insert(key.to_vec());
    }
}
