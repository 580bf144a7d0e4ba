//! The keys that this node's clients are blocked on, for `INFO clients`.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Mutex;

use base::lock;
use coordinator::Batch;
use engine::blocking::Wait;

use crate::clients::Clients;

/// One client's keys: a hash of each with its database, and whether deleting it unblocks the client.
#[derive(Debug, Default)]
pub(crate) struct BlockingKeys(Mutex<Vec<(u64, bool)>>);

/// Clears the keys when dropped.
pub(crate) struct Noted<'k>(&'k BlockingKeys);

impl Drop for Noted<'_> {
    fn drop(&mut self) {
        *lock(&self.0.0) = Vec::new();
    }
}

impl BlockingKeys {
    /// Records the keys of a batch that [blocks](Batch::blocks).
    pub(crate) fn note(&self, batch: &Batch) -> Noted<'_> {
        let (command, db, args) = batch.blocking_call();
        if let Some(wait) = Wait::of(command, &args) {
            let ends_on_delete = wait.group(command, &args).is_some();
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            let hash = |key| (hasher.hash_one((db.number(), key)), ends_on_delete);
            *lock(&self.0) = args[wait.keys].iter().map(hash).collect();
        }
        Noted(self)
    }
}

/// The number of distinct keys, and of those whose deletion unblocks a client.
pub(crate) fn count(clients: &Clients) -> (usize, usize) {
    let mut keys = HashMap::<u64, bool>::new();
    for client in clients.list() {
        for &(key, ends_on_delete) in lock(&client.blocking_keys.0).iter() {
            *keys.entry(key).or_default() |= ends_on_delete;
        }
    }
    (keys.len(), keys.values().filter(|ends| **ends).count())
}
