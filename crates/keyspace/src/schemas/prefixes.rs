//! Finds the indexes that cover a key, in a time that does not depend on the other indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use search::schema::Schema;

/// The names of indexes by their prefixes.
#[derive(Default)]
pub(crate) struct Prefixes {
    /// By the length of the prefix, and then by the prefix.
    names: BTreeMap<usize, BTreeMap<Vec<u8>, BTreeSet<Arc<str>>>>,
}

/// The schema's prefixes without those that extend another, so that a key matches at most one.
fn shortest(schema: &Schema) -> Vec<&[u8]> {
    let mut prefixes = Vec::from_iter(schema.prefixes.iter().map(Vec::as_slice));
    prefixes.sort_unstable();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
    prefixes
}

impl Prefixes {
    pub(crate) fn insert(&mut self, name: &Arc<str>, schema: &Schema) {
        for prefix in shortest(schema) {
            let of_length = self.names.entry(prefix.len()).or_default();
            (of_length.entry(prefix.to_vec()).or_default()).insert(Arc::clone(name));
        }
    }

    pub(crate) fn remove(&mut self, name: &str, schema: &Schema) {
        for prefix in shortest(schema) {
            let of_length = self.names.entry(prefix.len()).or_default();
            if (of_length.get_mut(prefix)).is_some_and(|it| it.remove(name) && it.is_empty()) {
                of_length.remove(prefix);
            }
            if of_length.is_empty() {
                self.names.remove(&prefix.len());
            }
        }
    }

    /// The names of the indexes that cover `key`, without duplicates.
    pub(crate) fn covering<'p>(&'p self, key: &[u8]) -> impl Iterator<Item = &'p Arc<str>> {
        let lengths = self.names.range(..=key.len());
        (lengths.filter_map(|(length, names)| names.get(&key[..*length]))).flatten()
    }
}
