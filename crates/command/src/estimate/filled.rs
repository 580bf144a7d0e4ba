//! The keys that the writes of a request may fill from other keys, as RENAME, SUNIONSTORE and scripts do.
//!
//! A leader predicts the request's reads before any of its writes has run, so the keyspace does not show what they will find there.

use std::collections::BTreeSet;

use base::Db;
use keyspace::{Keyspace, tier};

use crate::estimate::returned::{SMALL_BYTES, follows_patterns, of_elements};
use crate::spec::{Command, Cost, Role, Spec};

/// Each of the keys, in any database, may get the content of all of them.
#[derive(Debug, Default)]
pub struct Filled {
    keys: BTreeSet<Vec<u8>>,
    has_all_keys: bool,
    /// The memory of a reply with all of that content, and with the largest of the keys' average elements.
    bytes: usize,
    element_bytes: usize,
}

impl Filled {
    /// Whether a write of that kind may give a key more than its arguments.
    #[inline]
    pub fn concerns(spec: &Spec) -> bool {
        spec.keys.len() > 1
            || spec.counts_keys()
            || spec.queued.is_some()
            || spec.role == Role::SwapDb
            || matches!(spec.cost, Cost::Renaming)
    }

    /// Takes the next write of the request.
    pub fn note(&mut self, keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) {
        let spec = &command.spec;
        if !Filled::concerns(spec) || !command.handler.is_write() {
            return;
        }
        if let Some(decode) = spec.queued {
            let (mut commands, mut args) = (args[2], Vec::new());
            while let Some((command, db)) = decode(&mut commands, &mut args) {
                self.note(keyspace, command, db, &args);
            }
            return;
        }
        self.has_all_keys |= spec.role == Role::SwapDb;
        let is_unknown = self.has_all_keys || follows_patterns(spec, args);
        let (mut bytes, mut element_bytes) = (if is_unknown { usize::MAX } else { 0 }, 1);
        let mut has_filled_source = false;
        let keys = || spec.key_positions(args).map(|at| args[at]);
        for key in keys() {
            if self.keys.contains(key) {
                has_filled_source = true;
            } else if let Some(entry) = keyspace.entry(db, key) {
                let warm = |count| tier::peek(|| of_elements(keyspace, entry, count));
                bytes = bytes.saturating_add(warm(usize::MAX).unwrap_or(entry.data_bytes()));
                element_bytes = element_bytes.max(warm(1).unwrap_or(0));
            }
        }
        if has_filled_source || bytes > SMALL_BYTES {
            self.keys.extend(keys().map(<[u8]>::to_vec));
            self.bytes = self.bytes.saturating_add(bytes);
            self.element_bytes = self.element_bytes.max(element_bytes);
        }
    }

    /// Whether no write has filled a key.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The memory of a reply with up to `count` of the elements that the key may have got.
    pub(super) fn of_elements(&self, key: &[u8], count: usize) -> usize {
        match self.has_all_keys || self.keys.contains(key) {
            true => self.bytes.min(count.saturating_mul(self.element_bytes)),
            false => 0,
        }
    }
}
