//! A search index with its build state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use search::index::Index;
use search::schema::Schema;
use search::source::{self, Amendment, Extracted, Touched, Usage, Values};

use super::reading;
use crate::keyspace::Keyspace;

/// The estimated memory of a deferred key.
const DEFERRED_BYTES: usize = 64;
/// The estimated memory of an empty index, and of each field in its schema.
const EMPTY_BYTES: usize = 1600;
const FIELD_BYTES: usize = 160;
/// A document is *large* if its extraction exceeds either of these.
const SMALL: Usage = Usage {
    steps: source::PATH_STEPS_MAX / 4,
    bytes: 4 << 10,
};
/// The estimated memory of an entry for a large document.
const LARGE_BYTES: usize = 96;

/// One search index of a replica, with its definition and build state.
pub struct Maintained {
    /// The definition as stored in the settings.
    pub definition: Vec<u8>,
    /// The schema parsed from the definition.
    pub schema: Arc<Schema>,
    /// The indexed documents.
    pub index: Index,
    /// Identifies this instance of the index: a random number that no other replica or process has. It changes when a key is deferred,
    /// because the index may then never see one of that key's values.
    pub id: u64,
    /// How often a value did not fit its field.
    pub failures: u64,
    /// The key and the reason of the last failure.
    pub last_failure: Option<(Vec<u8>, String)>,
    /// The keys whose values are damaged on disk. The index is incomplete while there are any.
    pub unreadable: BTreeSet<Vec<u8>>,
    /// Whether the initial scan of the existing keys has finished.
    pub(super) is_scanned: bool,
    /// The keys that changed when there was no memory or time to index them. They are indexed after the scan.
    pub(super) deferred: BTreeSet<Arc<[u8]>>,
    /// The last deferred key that was too large for the free memory, and the memory that it needs.
    pub(super) oversized: Option<(Arc<[u8]>, usize)>,
    /// The index's change counter ([sequence](Index::sequence)) at the last call of `Indexes::forget_changes`. The next call discards
    /// the changes up to it.
    pub(super) remembered: u64,
    /// Upper bounds of the usage of the large documents.
    large: BTreeMap<Arc<[u8]>, Usage>,
}

impl Maintained {
    pub(super) fn new(definition: &[u8], schema: Arc<Schema>, id: u64) -> Maintained {
        Maintained {
            definition: definition.to_vec(),
            index: Index::new(Arc::clone(&schema), id),
            schema,
            id,
            failures: 0,
            last_failure: None,
            unreadable: BTreeSet::new(),
            is_scanned: false,
            oversized: None,
            deferred: BTreeSet::new(),
            remembered: 0,
            large: BTreeMap::new(),
        }
    }

    /// Whether the initial scan has finished and no key is deferred.
    pub fn is_filled(&self) -> bool {
        self.is_scanned && self.deferred.is_empty()
    }

    /// The memory of the index, without the replaced documents and removed vectors that it will free later.
    pub(super) fn lasting_bytes(&self) -> usize {
        let own_bytes =
            EMPTY_BYTES + 2 * self.definition.len() + FIELD_BYTES * self.schema.fields.len();
        own_bytes
            + self.index.lasting_bytes()
            + DEFERRED_BYTES * self.deferred.len()
            + LARGE_BYTES * self.large.len()
    }

    /// Postpones indexing a key. If the key changes again meanwhile, the index never sees its current value, so `id` changes.
    pub(super) fn defer(&mut self, key: &Arc<[u8]>) {
        self.deferred.insert(Arc::clone(key));
        self.id = self.id.wrapping_add(1);
    }

    /// Indexes a document, and returns the steps taken. A document that may need more than `free_bytes` is deferred.
    pub(super) fn put(
        &mut self,
        key: &Arc<[u8]>,
        extracted: Result<Option<Extracted>, String>,
        expires_at: Option<base::Timestamp>,
        free_bytes: usize,
    ) -> u64 {
        self.unreadable.remove(&**key);
        self.deferred.remove(key);
        self.large.remove(key);
        self.oversized.take_if(|it| it.0 == *key);
        let document = extracted.unwrap_or_else(|reason| {
            self.failures += 1;
            self.last_failure = Some((key.to_vec(), reason));
            None
        });
        let (steps, needed_bytes) = self.index.put_within(free_bytes, key, document, expires_at);
        if let Some(bytes) = needed_bytes {
            self.defer(key);
            self.failures += 1;
            let reason = format!(
                "indexing it waits for {} MiB of free memory",
                bytes.div_ceil(1 << 20)
            );
            self.last_failure = Some((key.to_vec(), reason));
            self.oversized = Some((Arc::clone(key), bytes));
        }
        steps
    }

    /// Records the usage of the document that was just put.
    pub(super) fn note_usage(&mut self, key: &Arc<[u8]>, usage: Usage) {
        if usage.steps > SMALL.steps || usage.bytes > SMALL.bytes {
            self.large.insert(Arc::clone(key), usage);
        }
    }

    /// Updates the document of a changed key without reading its untouched fields. Returns the steps taken, or `None` if the key must
    /// be extracted again. While memory `is_full`, only numbers are changed, which need none.
    pub(super) fn amend(
        &mut self,
        keyspace: &Keyspace,
        key: &Arc<[u8]>,
        touched: &Touched,
        expires_at: Option<base::Timestamp>,
        is_full: bool,
    ) -> Option<u64> {
        let (schema, large) = (&self.schema, self.large.get_mut(key));
        // A small document has no record of its usage, which new values would change.
        if self.deferred.contains(key) || large.is_none() && touched.affects(schema) {
            return None;
        }
        let before = large.as_deref().copied().unwrap_or(SMALL);
        let read = reading::read(keyspace, schema, key, &|it| {
            touched.amendments(schema, (it, before), |it| {
                self.index.follows_splices(key, it)
            })
        });
        let (fields, usage) = read.ok()???;
        let is_number = |it: &Amendment| matches!(it, Amendment::Values(Values::Numbers(..)));
        if is_full && !fields.iter().all(|it| is_number(&it.1)) {
            return None;
        }
        let steps = self.index.amend(key, &fields, expires_at)?;
        if let Some(large) = large {
            *large = usage;
        }
        Some(steps + touched.steps(schema) + (usage.steps - before.steps) as u64)
    }

    pub(super) fn put_unreadable(&mut self, key: &Arc<[u8]>) {
        self.put(key, Ok(None), None, 0);
        self.unreadable.insert(key.to_vec());
    }
}
