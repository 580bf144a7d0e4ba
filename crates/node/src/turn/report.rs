//! The status of a replica, which its node gossips to the others.

use cluster_map::{ImportStatus, Indexing, LogEnd, ReplicaProgress, ReplicaStatus};
use engine::cross::commit::keys_in_doubt;
use keyspace::ShardState;
use shard::Shard;

use super::Environment;
use crate::slots::share_of;

/// The fields of [`ReplicaStatus`] that need the keyspace, as of the last tick at which it could be read.
#[derive(Default)]
pub(super) struct Report {
    keys_in_doubt: Vec<String>,
    imports: Vec<ImportStatus>,
    log_end: Option<LogEnd>,
}

impl Report {
    /// Refreshes the fields that only a leader reports.
    pub(super) fn refresh_as_leader(&mut self, leads: bool, env: &mut impl Environment) {
        (self.keys_in_doubt, self.imports) = match leads {
            true => env.read_keyspace(|it| (keys_in_doubt(it), unfinished_imports(it))),
            false => Default::default(),
        };
    }

    pub(super) fn refresh_log_end(&mut self, shard: Option<&Shard>, env: &mut impl Environment) {
        self.log_end = shard.and_then(|shard| log_end(shard, env));
    }

    pub(super) fn status(
        &self,
        shard: &Shard,
        busy: bool,
        data_bytes: usize,
        indexing: Indexing,
    ) -> ReplicaStatus {
        let leads = shard.is_leader();
        let progress = shard.progress().into_iter();
        ReplicaStatus {
            shard: shard.id(),
            replica: shard.replica(),
            leads,
            leader: shard.leader().map(|leader| leader.replica),
            term: shard.term(),
            last: shard.last_index(),
            commit: shard.committed(),
            applied: shard.applied(),
            membership: leads.then(|| shard.membership().clone()),
            progress: progress
                .map(|progress| ReplicaProgress {
                    replica: progress.replica,
                    matched: progress.matched,
                    active: progress.active,
                })
                .collect(),
            change_pending: leads && shard.change_pending(),
            digest: shard.digest(),
            quarantined: shard.is_quarantined(),
            forked: shard.has_forked(),
            busy,
            data_bytes: data_bytes as u64,
            keys_in_doubt: self.keys_in_doubt.clone(),
            imports: self.imports.clone(),
            term_starts: match leads {
                true => shard.term_starts().clone(),
                false => cluster_map::TermStarts::default(),
            },
            end: self.log_end,
            damage: shard.damage().cloned(),
            indexing,
        }
    }
}

fn unfinished_imports(state: &ShardState) -> Vec<ImportStatus> {
    let all = state.imports.unfinished(state);
    Vec::from_iter(all.map(|(name, progress, refused)| ImportStatus {
        name: name.escape_ascii().to_string(),
        reported_at: progress.at,
        refused,
        lag_millis: progress.lag_millis,
    }))
}

fn log_end(shard: &Shard, env: &mut impl Environment) -> Option<LogEnd> {
    let (term, time) = shard.leaderless_end()?;
    let share = env.read_keyspace(|state| share_of(state.slots.map(), shard.id()));
    let is_member = shard.can_supply_log();
    Some(LogEnd {
        term,
        time,
        share,
        is_member,
    })
}
