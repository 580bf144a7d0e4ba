//! Restarts a replica from its snapshot and the records of its log.

use std::time::Duration;

use base::Timestamp;
use cluster_map::{ClusterMap, Membership};
use keyspace::ShardState;
use raft::eraftpb::HardState;
use thiserror::Error;
use wal::Body;

use crate::apply;
use crate::applying::Applying;
use crate::config::Config;
use crate::effects::Effects;
use crate::entry::{self, Content};
use crate::log_store::LogStore;
use crate::shard::{Shard, Start};
use crate::snapshot::SnapshotMeta;
use crate::{applier, peers, raft_node};

/// Takes a replica's records in log order, and applies entries as soon as they are known to be committed. So the whole log is never in
/// memory.
pub struct Recovery {
    config: Config,
    log: LogStore,
    keyspace: ShardState,
    map: Option<ClusterMap>,
    applied: u64,
    /// The last entry that was applied before any command failed on a damaged value: one that cannot be read from the disk.
    sound_index: u64,
    term_starts: cluster_map::TermStarts,
    /// Whether the log's entry at the snapshot's index has another term. That log was written before the snapshot arrived from another
    /// replica, and its later entries contradict the snapshot.
    diverged: bool,
    /// Set when an entry follows missing entries. That is not an error yet. A new leader may have overwritten the missing entries, after
    /// which their log segment was deleted. In that case, later records overwrite this entry too.
    gap: Option<RecoveryError>,
    /// The highest index of a purge record, which lets the disk drop the entries up to that index.
    purged: u64,
    replayed: Replayed,
    effects: Effects,
    is_settled: bool,
    skips_damaged_writes: bool,
}

/// A callback for each entry that takes long to replay. Its first argument describes the entry. It must call its second argument exactly
/// once, which applies the rest of the entry.
pub type SlowEntries<'s> = &'s mut dyn FnMut(&Applying, &mut dyn FnMut());

/// The amount of log that a recovery has replayed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// The number of entries after the snapshot.
    pub entries: u64,
    /// The total size of their payloads.
    pub bytes: u64,
}

/// The records do not form a valid log, or cannot be applied. The node must not start with them.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum RecoveryError {
    /// The log has a gap.
    #[error("entry {found} follows entry {last}: entries between them are missing")]
    Gap {
        /// The last entry before the gap.
        last: u64,
        /// The first entry after the gap.
        found: u64,
    },
    /// The log refers to a snapshot that is newer than the newest one on the disk.
    #[error("the log needs the snapshot at entry {needed}, but the newest one found is at {found}")]
    SnapshotMissing {
        /// The index of the snapshot that the log refers to.
        needed: u64,
        /// The index of the newest snapshot on the disk.
        found: u64,
    },
    /// The only voter cannot apply a committed write, which may have been acknowledged.
    #[error(
        "a logged write needs a value that is damaged on disk ({0}), and the shard has no other voter. Start again if \
         the error may have passed, or restore that file in `values` from a copy. Otherwise start once with \
         `--set tiering.skip_damaged_writes=true`, which loses the writes that need the value; see docs/tiering.md"
    )]
    Unreadable(String),
    /// The replica was removed from this node.
    #[error("the log records the removal of this replica, but its snapshot still exists")]
    Removed,
    /// The recorded commit index lies past the end of the log.
    #[error("entries up to {commit} were committed, but the log ends at {last}")]
    Short {
        /// The recorded commit index.
        commit: u64,
        /// The last entry found.
        last: u64,
    },
}

impl Recovery {
    /// Starts from the replica's newest snapshot.
    pub fn new(config: Config, snapshot: &SnapshotMeta, keyspace: ShardState) -> Recovery {
        Recovery {
            config,
            log: LogStore::new(snapshot.index, snapshot.term, snapshot.membership.clone()),
            keyspace,
            map: snapshot.map.clone(),
            applied: snapshot.index,
            sound_index: snapshot.index,
            term_starts: snapshot.term_starts.clone(),
            diverged: false,
            gap: None,
            purged: 0,
            replayed: Replayed::default(),
            effects: Effects::default(),
            is_settled: false,
            skips_damaged_writes: false,
        }
    }

    /// Starts a replica that was created empty and has not received a snapshot yet. Its log has no entries, but may have a vote.
    pub fn unfilled(config: Config, keyspace: ShardState) -> Recovery {
        let nothing = SnapshotMeta {
            term: 0,
            index: 0,
            membership: Membership::default(),
            map: None,
            term_starts: cluster_map::TermStarts::default(),
        };
        Recovery::new(config, &nothing, keyspace)
    }

    /// Supplies the snapshot's state, if that was not passed to the constructor. Call it before the first entry after the snapshot.
    pub fn set_keyspace(&mut self, keyspace: ShardState) {
        assert_eq!(self.replayed.entries, 0, "no entry was replayed yet");
        self.keyspace = keyspace;
    }

    /// The state so far. The caller may only move values between memory and disk.
    pub fn keyspace_mut(&mut self) -> &mut ShardState {
        &mut self.keyspace
    }

    /// Takes the next record of this replica.
    ///
    /// # Errors
    /// [`RecoveryError`] if the record is inconsistent with the earlier ones.
    pub fn record(&mut self, body: &Body<'_>) -> Result<(), RecoveryError> {
        self.record_with(body, &mut |_, rest| rest())
    }

    /// As [`Recovery::record`], for a driver that keeps track of slow entries.
    ///
    /// # Errors
    /// As for [`Recovery::record`].
    pub fn record_with(
        &mut self,
        body: &Body<'_>,
        slow: SlowEntries<'_>,
    ) -> Result<(), RecoveryError> {
        match *body {
            // The state already covers this entry. The record still replaces all later entries that were read before it.
            Body::Entry { index, term, .. } if index <= self.applied => {
                self.log.truncate(self.applied + 1);
                self.gap = None;
                self.diverged = index == self.log.base() && term != self.log.base_term();
            }
            Body::Entry { .. } if self.diverged => {}
            Body::Entry {
                term,
                index,
                payload,
            } => {
                let last = self.log.last();
                if index > last + 1 {
                    self.gap
                        .get_or_insert(RecoveryError::Gap { last, found: index });
                    return Ok(());
                }
                self.gap = None;
                self.replayed.entries += 1;
                self.replayed.bytes += payload.len() as u64;
                self.log
                    .append(&[entry::from_payload(term, index, payload.to_vec())]);
            }
            Body::HardState { term, vote, commit } => {
                self.log.set_hard_state(HardState {
                    term,
                    vote,
                    commit,
                    ..HardState::default()
                });
                self.apply_committed(slow);
            }
            Body::Snapshot { index, .. } if index > self.log.last() => {
                let found = self.applied;
                return Err(RecoveryError::SnapshotMissing {
                    needed: index,
                    found,
                });
            }
            // The entries after this record continue from the snapshot.
            Body::Snapshot { index, .. } if index >= self.log.base() => self.diverged = false,
            Body::Purge { index } => self.purged = self.purged.max(index),
            Body::Snapshot { .. } | Body::Other { .. } => {}
            Body::Forget => return Err(RecoveryError::Removed),
            Body::Truncate { index } => {
                if index <= self.log.last() + 1 {
                    self.gap = None;
                }
                self.log.truncate(index.max(self.applied + 1));
            }
        }
        Ok(())
    }

    /// The amount of log that was replayed so far.
    pub fn replayed(&self) -> Replayed {
        self.replayed
    }

    /// Completes the replay after the last record. For a sole voter, returns a hard state record that must be durable before it starts.
    ///
    /// A sole voter leads at once, in the term after the last one on its disk. If that term were lost in a crash, it would lead in the
    /// same term again. So each start records a new term, if the disk has space for it.
    ///
    /// # Errors
    /// [`RecoveryError::Gap`] or [`RecoveryError::Short`] if entries are missing.
    pub fn settle(&mut self) -> Result<Option<Body<'static>>, RecoveryError> {
        if let Some(gap) = self.gap.take() {
            return Err(gap);
        }
        self.is_settled = true;
        self.apply_committed(&mut |_, rest| rest());
        let mut hard_state = self.log.hard_state().clone();
        if hard_state.commit > self.log.last() {
            return Err(RecoveryError::Short {
                commit: hard_state.commit,
                last: self.log.last(),
            });
        }
        // The snapshot may be newer than the last recorded hard state.
        hard_state.commit = hard_state.commit.max(self.applied);
        let last_term = self.log.last_term();
        if hard_state.term < last_term {
            hard_state.term = last_term;
            hard_state.vote = 0;
        }
        let leads = raft_node::is_sole_voter(self.log.membership(), self.config.replica);
        if leads {
            hard_state.term += 1;
            hard_state.vote = 0;
        }
        let (term, vote, commit) = (hard_state.term, hard_state.vote, hard_state.commit);
        self.log.set_hard_state(hard_state);
        Ok(leads.then_some(Body::HardState { term, vote, commit }))
    }

    /// Sets whether the operator accepts that commands of this log fail if they need a damaged value.
    pub fn skip_damaged_writes(&mut self, skips: bool) {
        self.skips_damaged_writes = skips;
    }

    /// Starts the replica. Call it once the record from [`Recovery::settle`], if any, is durable.
    ///
    /// # Errors
    /// Those of [`Recovery::settle`], if that was not called, and [`RecoveryError::Unreadable`].
    pub fn finish(mut self, now: Duration) -> Result<(Shard, ShardState), RecoveryError> {
        if !self.is_settled {
            self.settle()?;
        }
        // Entries that are not known to be committed may still commit, so new entries must not get earlier timestamps.
        let tail = self.log.iter().filter_map(entry::stamp);
        let stamp = tail.fold(self.keyspace.stamp(), Timestamp::max);
        let replay = (self.sound_index, self.log.last());
        let start = Start {
            records: self.missing_records(),
            applied: self.applied,
            stamp,
            map: self.map,
            term_starts: self.term_starts,
            maxmemory: self.keyspace.eviction().limit_bytes,
            is_restart: true,
        };
        let mut shard = Shard::start(self.config, self.log, start, now);
        shard.note_replay(&mut self.keyspace, replay, self.skips_damaged_writes);
        match shard.take_failure() {
            Some(failure) => Err(failure),
            None => Ok((shard, self.keyspace)),
        }
    }

    /// Returns the state after entry `index`, whether or not that entry is known to be committed.
    ///
    /// # Errors
    /// [`RecoveryError::Gap`] or [`RecoveryError::Short`] if the log does not reach that entry.
    pub fn into_state_at(mut self, index: u64) -> Result<ShardState, RecoveryError> {
        self.log.set_hard_state(HardState {
            commit: index,
            ..HardState::default()
        });
        self.settle()?;
        Ok(self.keyspace)
    }

    /// The records about the starting snapshot that the log lacks, because the process ended after saving the snapshot and before logging
    /// it.
    ///
    /// Without them, the next start would discard newly appended entries as contradicting the snapshot, and the disk would keep the
    /// entries that the snapshot covers forever.
    fn missing_records(&self) -> Vec<Body<'static>> {
        let (term, index) = (self.log.base_term(), self.log.base());
        if self.purged >= index {
            return Vec::new();
        }
        let truncate = self.diverged.then_some(Body::Truncate { index: index + 1 });
        let snapshot = [Body::Snapshot { term, index }, Body::Purge { index }];
        truncate.into_iter().chain(snapshot).collect()
    }

    fn apply_committed(&mut self, slow: SlowEntries<'_>) {
        let commit = self.log.hard_state().commit;
        while self.applied < commit {
            let Some(entry) = self.log.get(self.applied + 1).cloned() else {
                break;
            };
            match entry::content(&entry) {
                Content::Nothing | Content::Check(_) => {}
                Content::Batch(_, bytes) => {
                    let effects = &mut self.effects;
                    apply::replay(entry.index, bytes, &mut self.keyspace, effects, slow);
                    effects.discarded.clear();
                    crate::map_settings::follow_settings(self.map.as_mut(), &self.keyspace);
                }
                Content::Members(change) => {
                    let mut membership = self.log.membership().clone();
                    peers::change_membership(&mut membership, change);
                    self.log.set_membership(membership);
                }
                Content::Meta(bytes) => {
                    if let Some(map) = &mut self.map {
                        // If the map rejects the change now, it also rejected it when the entry was first applied.
                        drop(applier::apply_change(
                            map,
                            entry.index,
                            bytes,
                            &mut self.keyspace,
                        ));
                    }
                }
            }
            self.applied = entry.index;
            if self.keyspace.tier.damage.is_none() {
                self.sound_index = entry.index;
            }
            self.term_starts.note(entry.index, entry.term);
            self.log.compact(self.applied);
        }
    }
}
