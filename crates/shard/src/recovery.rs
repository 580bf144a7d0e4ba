//! From a snapshot and the records of the log to a running shard.

use std::time::Duration;

use base::Timestamp;
use keyspace::ShardState;
use meta::{ClusterMap, Membership};
use raft::eraftpb::HardState;
use thiserror::Error;
use wal::Body;

use crate::apply;
use crate::applying::Applying;
use crate::config::Config;
use crate::effects::Effects;
use crate::entry::{self, Content};
use crate::log_store::LogStore;
use crate::shard::{self, Shard};
use crate::snapshot::SnapshotMeta;

/// Takes a shard's records in the order of the log and applies what is known to be committed, so
/// that the log is never held in memory as a whole.
pub struct Recovery {
    config: Config,
    log: LogStore,
    keyspace: ShardState,
    map: Option<ClusterMap>,
    applied: u64,
    /// The last entry before the first that has met damage.
    sound_index: u64,
    term_starts: meta::TermStarts,
    /// The log goes on from another entry than the snapshot's last: it was written before the snapshot
    /// came from another replica, and what follows contradicts it.
    diverged: bool,
    /// An entry was found behind others that are missing. They may have been replaced, and be gone with their segment; then that
    /// one was replaced as well, by what comes later.
    gap: Option<RecoveryError>,
    /// The last entry that the log says is not needed.
    purged: u64,
    replayed: Replayed,
    effects: Effects,
    is_settled: bool,
    skips_damaged_writes: bool,
}

/// Gets each slow entry of a replay, with the work that is left of it, and must call that once.
pub type SlowEntries<'s> = &'s mut dyn FnMut(&Applying, &mut dyn FnMut());

/// How much a recovery had to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// Entries that came after the snapshot.
    pub entries: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// The records do not make a log. The files were mixed up or Piccolo has a bug; the node must not
/// start on them.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum RecoveryError {
    /// Entries between two that are there are missing.
    #[error("entry {found} follows entry {last}: entries between them are missing")]
    Gap {
        /// The last entry before the gap.
        last: u64,
        /// The first one after it.
        found: u64,
    },
    /// The log says that a snapshot exists which is newer than the one that was found.
    #[error("the log needs the snapshot at entry {needed}, but the newest one found is at {found}")]
    SnapshotMissing {
        /// The entry that the log names.
        needed: u64,
        /// The entry of the newest snapshot.
        found: u64,
    },
    /// The only voter cannot apply a committed write, which may be acknowledged.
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
    /// Begins with the newest snapshot of the replica.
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

    /// Begins with a replica that was made empty and has had no snapshot yet. Its log holds no entries, but
    /// maybe a vote.
    pub fn unfilled(config: Config, keyspace: ShardState) -> Recovery {
        let nothing = SnapshotMeta {
            term: 0,
            index: 0,
            membership: Membership::default(),
            map: None,
            term_starts: meta::TermStarts::default(),
        };
        Recovery::new(config, &nothing, keyspace)
    }

    /// Supplies the snapshot's content late. Must precede the first entry after the snapshot.
    pub fn set_keyspace(&mut self, keyspace: ShardState) {
        assert_eq!(self.replayed.entries, 0, "no entry was replayed yet");
        self.keyspace = keyspace;
    }

    /// The state so far. Only where its values are stored may be changed.
    pub fn keyspace_mut(&mut self) -> &mut ShardState {
        &mut self.keyspace
    }

    /// Takes the next record of this replica.
    ///
    /// # Errors
    /// [`RecoveryError`] when it does not fit those before it.
    pub fn record(&mut self, body: &Body<'_>) -> Result<(), RecoveryError> {
        self.record_with(body, &mut |_, rest| rest())
    }

    /// As [`Recovery::record`], for a driver that keeps track of slow entries.
    ///
    /// # Errors
    /// The same.
    pub fn record_with(
        &mut self,
        body: &Body<'_>,
        slow: SlowEntries<'_>,
    ) -> Result<(), RecoveryError> {
        match *body {
            // The snapshot has it already, but not what came after it and contradicted it.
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
            // Behind it the log goes on from the snapshot.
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

    /// What was replayed so far.
    pub fn replayed(&self) -> Replayed {
        self.replayed
    }

    /// The log is read to its end. For a sole voter, tells what is to be durable before it starts.
    ///
    /// It leads at once, with nobody to ask, in the term after the last one on its disk. Were that lost in a crash, it would lead in the same
    /// term again. So each start takes a new term, if the disk has room for that.
    ///
    /// # Errors
    /// [`RecoveryError::Gap`] or [`RecoveryError::Short`] when entries are gone.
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
        let leads = shard::is_sole_voter(self.log.membership(), self.config.replica);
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

    /// The replica, once what [`Recovery::settle`] told is durable.
    ///
    /// # Errors
    /// Those of [`Recovery::settle`], if that was not called, and [`RecoveryError::Unreadable`].
    pub fn finish(mut self, now: Duration) -> Result<(Shard, ShardState), RecoveryError> {
        if !self.is_settled {
            self.settle()?;
        }
        // What is not known to be committed may yet be, and then comes before all that is proposed.
        let tail = self.log.iter().filter_map(entry::stamp);
        let stamp = tail.fold(self.keyspace.stamp(), Timestamp::max);
        let (untold, last_index) = (self.untold(), self.log.last());
        let mut shard = Shard::start(self.config, self.log, self.applied, stamp, self.map, now);
        shard.maxmemory = self.keyspace.eviction().limit_bytes;
        shard.note_untold(untold);
        shard.restore_terms(self.term_starts);
        let replay = (self.sound_index, last_index);
        shard.note_replay(&mut self.keyspace, replay, self.skips_damaged_writes);
        match shard.take_failure() {
            Some(failure) => Err(failure),
            None => Ok((shard, self.keyspace)),
        }
    }

    /// The state after that entry, whether it is known to be committed or not.
    ///
    /// # Errors
    /// [`RecoveryError::Gap`] or [`RecoveryError::Short`] when the log does not reach it.
    pub fn into_state_at(mut self, index: u64) -> Result<ShardState, RecoveryError> {
        self.log.set_hard_state(HardState {
            commit: index,
            ..HardState::default()
        });
        self.settle()?;
        Ok(self.keyspace)
    }

    /// What the log does not tell yet of the snapshot that the replica begins with: the process ended between the two.
    ///
    /// Without it the next start would take what the replica appends from now on for a part of what the snapshot contradicts, and
    /// the disk would keep for good what the snapshot holds.
    fn untold(&self) -> Vec<Body<'static>> {
        let (term, index) = (self.log.base_term(), self.log.base());
        if self.purged >= index {
            return Vec::new();
        }
        let cut = self.diverged.then_some(Body::Truncate { index: index + 1 });
        let snapshot = [Body::Snapshot { term, index }, Body::Purge { index }];
        cut.into_iter().chain(snapshot).collect()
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
                    shard::follow_settings(self.map.as_mut(), &self.keyspace);
                }
                Content::Members(change) => {
                    let mut membership = self.log.membership().clone();
                    shard::change_membership(&mut membership, change);
                    self.log.set_membership(membership);
                }
                Content::Meta(bytes) => {
                    if let Some(map) = &mut self.map {
                        // A change that the map did not allow was refused then as now.
                        drop(shard::apply_change(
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
