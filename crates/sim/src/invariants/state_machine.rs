//! All replicas apply the same entry at each index, and after it hold the same state.

use std::collections::BTreeMap;

use base::{Db, ShardId, Timestamp};
use keyspace::ShardState;
use shard::Shard;

use super::log_matching::fingerprint;
use super::{Entry, Invariant, ReplicaKey, ReplicaLog, Violation, violated};

#[derive(Debug, Default)]
pub(crate) struct StateMachine {
    shards: BTreeMap<ShardId, Committed>,
    /// An entry that was given up had been applied somewhere.
    pub(super) has_lost: bool,
    progress: usize,
    /// A hash of every state that a replica has reached, in order.
    pub(super) states: u64,
}

#[derive(Debug, Default)]
struct Committed {
    entries: BTreeMap<u64, Applied>,
    digests: BTreeMap<u64, u64>,
    /// The results of the replicas' own consistency checks, by the index at which they ended.
    checks: BTreeMap<u64, u64>,
    /// After a majority lost power: entries from this index on and below this term are not compared.
    given_up: Vec<(u64, u64)>,
    /// The highest index that any replica had begun to apply, each time that it rose, with the progress before.
    reached: BTreeMap<u64, usize>,
}

#[derive(Debug)]
struct Applied {
    entry: Entry,
    /// The lowest term in which a replica has applied it: it was committed in that one or before.
    by_term: u64,
}

impl StateMachine {
    /// A new leader is excused for the entries from `first_missing` on, or for those that an old leader may still commit.
    pub(super) fn give_up(&mut self, leader: &Shard, first_missing: Option<u64>) {
        let committed = self.shards.entry(leader.id()).or_default();
        if let Some(first) = first_missing {
            self.has_lost = true;
            committed.entries.split_off(&first);
            committed.digests.split_off(&first);
        }
        let is_own = |index: &u64| {
            leader
                .entry(*index)
                .is_some_and(|(term, _)| term == leader.term())
        };
        let first_own = (1..=leader.last_index()).rev().take_while(is_own).last();
        committed.given_up.extend(
            first_missing
                .or(first_own)
                .map(|first| (first, leader.term())),
        );
    }

    /// A replica has taken a turn. Clients may get replies from an entry that is applied only in part.
    pub(super) fn note_progress(&mut self, shard: &Shard) {
        let index = shard.applied() + u64::from(shard.is_applying());
        let reached = &mut self.shards.entry(shard.id()).or_default().reached;
        if reached
            .last_key_value()
            .is_none_or(|(last, _)| *last < index)
        {
            reached.insert(index, self.progress);
            self.progress += 1;
        }
    }

    /// See [`Witness::progress`](super::Witness::progress).
    pub(super) fn progress(&self) -> usize {
        self.progress
    }

    /// The progress just before that entry was first applied.
    pub(super) fn progress_at(&self, shard: ShardId, index: u64) -> usize {
        let mut later = self.shards[&shard].reached.range(index..);
        *later.next().expect("the entry was applied").1
    }

    /// A replica has applied more.
    pub(super) fn applied(
        &mut self,
        key: ReplicaKey,
        log: &ReplicaLog,
        before: u64,
        shard: &Shard,
        keyspace: &ShardState,
    ) -> Result<(), Violation> {
        let committed = self.shards.entry(key.shard).or_default();
        let upto = shard.applied();
        let is_given_up = |index, term| {
            committed
                .given_up
                .iter()
                .any(|&(first, below)| index >= first && term < below)
        };
        for (&index, entry) in log.entries.range(before + 1..=upto) {
            if is_given_up(index, entry.term) {
                self.has_lost = true;
                continue;
            }
            let applied = committed.entries.entry(index).or_insert_with(|| Applied {
                entry: entry.clone(),
                by_term: shard.term(),
            });
            applied.by_term = applied.by_term.min(shard.term());
            let known = &applied.entry;
            if known != entry {
                return violated(
                    Invariant::StateMachineSafety,
                    format!(
                        "replica {} of shard {} applied entry {index} of term {}, elsewhere one of term \
                         {} was applied there",
                        key.replica.0, key.shard.0, entry.term, known.term
                    ),
                );
            }
        }
        if shard.is_applying() || !shard.has_state() {
            // The keyspace already holds a part of the next entry, or the same turn has dropped it for a snapshot.
            return Ok(());
        }
        if self.has_lost && is_given_up(upto, shard.applied_term()) {
            return Ok(());
        }
        if shard.may_have_diverged() {
            // A write has met a damaged value. The replica must be replaced, which the end of the run checks.
            return Ok(());
        }
        let digest = digest(keyspace);
        self.states = fingerprint([self.states, digest].map(u64::to_le_bytes).as_flattened());
        let known = *committed.digests.entry(upto).or_insert(digest);
        let check_differs = shard
            .digest()
            .is_some_and(|own| *committed.checks.entry(own.end).or_insert(own.value) != own.value);
        if known != digest || (check_differs && !self.has_lost) {
            return violated(
                Invariant::StateMachineSafety,
                format!(
                    "replica {} of shard {} holds another state after entry {upto} than others",
                    key.replica.0, key.shard.0
                ),
            );
        }
        Ok(())
    }

    /// What is known to be committed in a shard.
    pub(super) fn entries_of(&self, shard: ShardId) -> impl Iterator<Item = (u64, &Entry)> {
        self.committed_by(shard, u64::MAX)
    }

    /// What is known to be committed in that term or before.
    pub(super) fn committed_by(
        &self,
        shard: ShardId,
        term: u64,
    ) -> impl Iterator<Item = (u64, &Entry)> {
        let committed = self.shards.get(&shard).into_iter();
        let all = committed.flat_map(|committed| &committed.entries);
        all.filter(move |(_, applied)| applied.by_term <= term)
            .map(|(index, applied)| (*index, &applied.entry))
    }

    /// The digest of the replicas' state after that entry, if it was seen.
    pub(super) fn digest_after(&self, shard: ShardId, index: u64) -> Option<u64> {
        self.shards.get(&shard)?.digests.get(&index).copied()
    }

    /// The shards that have applied anything.
    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.shards.keys().copied()
    }

    pub(super) fn committed(&self) -> u64 {
        self.shards
            .values()
            .map(|committed| committed.entries.len() as u64)
            .sum()
    }
}

/// A number that two equal states share, and others almost never.
pub fn digest(keyspace: &ShardState) -> u64 {
    let mut digest = keyspace.stamp().millis();
    let mut mix = |value: u64| {
        digest = (digest ^ value)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(31);
    };
    let mut settings = Vec::new();
    keyspace.settings().encode(&mut settings);
    mix(fingerprint(&settings));
    mix(keyspace.scripts.generation());
    keyspace
        .scripts
        .libraries()
        .values()
        .for_each(|source| mix(fingerprint(source)));
    mix(u64::from(keyspace.is_full()));
    mix(keyspace.slots.map().epoch() ^ (keyspace.staging.bytes() as u64) << 32);
    let locks = &keyspace.locks;
    mix(locks.epoch ^ locks.generation() << 16);
    if let Some(limit) = locks.limit {
        mix(limit.number << 16 | u64::from(limit.shards));
    }
    for holder in locks.holders() {
        let mut claim = Vec::new();
        holder.claim.encode(&mut claim);
        mix(holder.id.nonce ^ holder.since.millis());
        mix(fingerprint(&claim));
        mix(fingerprint(&holder.staged));
        if let Some(vote) = &holder.vote {
            mix(fingerprint(&vote.units)
                ^ (vote.marks.len() as u64) << 1
                ^ u64::from(vote.is_sealed));
        }
    }
    let messages = &keyspace.messages;
    for entry in messages.relayed.values().chain([&messages.last]) {
        mix(entry.index << 20 ^ entry.stamp.millis());
    }
    for (id, decision) in &locks.decisions {
        mix(id.nonce ^ decision.time.millis());
    }
    for db in Db::standard() {
        if keyspace.len(db) == 0 {
            continue;
        }
        mix(u64::from(db.number()));
        // Before all time, so that none has expired.
        keyspace.for_each(db, Timestamp::ZERO, &mut |entry| {
            mix(fingerprint(entry.key()));
            mix(entry.kind() as u64);
            mix(entry.content_hash());
            mix(entry.expires_at().map_or(0, Timestamp::millis));
        });
    }
    digest
}
