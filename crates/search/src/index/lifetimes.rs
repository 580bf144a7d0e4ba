//! When documents expire. They stay indexed until their keys are deleted, so that all shards can be read as of one time.

use std::collections::{BTreeMap, BTreeSet};

use base::Timestamp;

use super::{DocumentId, tree_bytes};

/// The live documents that expire.
#[derive(Default)]
pub(super) struct Lifetimes {
    by_time: BTreeSet<(Timestamp, DocumentId)>,
    by_id: BTreeMap<DocumentId, Timestamp>,
}

impl Lifetimes {
    pub(super) fn insert(&mut self, id: DocumentId, expires_at: Timestamp) {
        self.by_time.insert((expires_at, id));
        self.by_id.insert(id, expires_at);
    }

    pub(super) fn remove(&mut self, id: DocumentId) -> Option<Timestamp> {
        let expires_at = self.by_id.remove(&id)?;
        self.by_time.remove(&(expires_at, id));
        Some(expires_at)
    }

    pub(super) fn is_live(&self, id: DocumentId, time: Timestamp) -> bool {
        self.by_id.get(&id).is_none_or(|it| *it > time)
    }

    pub(super) fn expired(&self, time: Timestamp) -> impl Iterator<Item = DocumentId> {
        (self.by_time.range(..=(time, DocumentId::MAX))).map(|it| it.1)
    }

    pub(super) fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        let mut later = self.by_time.range((time, DocumentId::MAX)..);
        later.next().map(|it| it.0)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        2 * tree_bytes::<(Timestamp, DocumentId)>(self.by_id.len())
    }
}
