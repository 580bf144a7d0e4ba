//! The keys that the writes of a request may fill from other keys, as RENAME, SUNIONSTORE and scripts do.
//!
//! A leader predicts the request's reads before any of its writes has run, so the keyspace does not show what they will find there.

use std::collections::BTreeSet;

use base::Db;
use keyspace::{Keyspace, Kind};

use crate::estimate::returned::{SMALL_BYTES, follows_patterns, of_any};
use crate::spec::{Command, Cost, Role, Spec};

/// Each of the keys, in any database, may get the content of all of them.
#[derive(Debug, Default)]
pub struct Filled {
    keys: BTreeSet<Vec<u8>>,
    has_all_keys: bool,
    /// The memory of a reply with all of that content, and with the largest of the average elements of its collections.
    bytes: usize,
    element_bytes: usize,
}

impl Filled {
    /// Whether a write of that kind may give a key more than its arguments.
    #[inline]
    pub fn concerns(spec: &Spec) -> bool {
        let moves_one = matches!(spec.role, Role::MoveElement | Role::MoveMember);
        spec.keys.len() > 1 && !moves_one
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
        let keys = || spec.key_positions(args).map(|at| args[at]);
        if spec.counts_keys() && keys().nth(1).is_none() {
            return;
        }
        let (mut bytes, mut element_bytes) = match is_unknown {
            true => (usize::MAX, usize::MAX),
            false => (0, 1),
        };
        let mut has_filled_source = false;
        for key in keys() {
            if self.keys.contains(key) {
                has_filled_source = true;
            } else if let Some(entry) = keyspace.entry(db, key) {
                bytes = bytes.saturating_add(of_any(keyspace, entry, usize::MAX));
                if !matches!(entry.kind(), Kind::String | Kind::Extension) {
                    element_bytes = element_bytes.max(of_any(keyspace, entry, 1));
                }
            }
        }
        if has_filled_source || bytes > SMALL_BYTES {
            self.keys.extend(keys().map(<[u8]>::to_vec));
            self.bytes = self.bytes.saturating_add(bytes);
            self.element_bytes = self.element_bytes.max(element_bytes);
        }
    }

    /// The memory of a reply with up to `count` of the elements that any of the keys may have got.
    #[inline]
    pub(super) fn of_elements(
        &self,
        mut keys: impl Iterator<Item = impl AsRef<[u8]>>,
        count: usize,
    ) -> usize {
        match self.has_all_keys
            || self.bytes > 0 && keys.any(|key| self.keys.contains(key.as_ref()))
        {
            true => self.bytes.min(count.saturating_mul(self.element_bytes)),
            false => 0,
        }
    }
}
