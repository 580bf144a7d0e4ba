//! What exports, `SAVE` and `WAIT` promise: they cover every write that was acknowledged before they began, and an export shows all
//! shards at one moment.

use std::collections::BTreeMap;

use base::ShardId;
use shard::Shard;

use super::replay::Executed;
use super::{Home, Invariant, Violation, violated};
use crate::network::Machine;

/// A log index for each shard.
pub type Indexes = BTreeMap<ShardId, u64>;

/// Commands that change their key whenever they succeed. An export need not order writes without effect.
const CHANGING: [&[u8]; 6] = [b"rpush", b"incr", b"incrby", b"decrby", b"append", b"mset"];

/// How many calls have succeeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Completed {
    /// Exports that were read to their end.
    pub exports: u64,
    /// Saves of the cluster.
    pub saves: u64,
    /// Waits that confirmed a copy.
    pub waits: u64,
    /// Broadcasts with an answer.
    pub broadcasts: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub struct NodeCalls {
    /// The last entries that leaders have applied.
    pub acknowledged: Indexes,
    /// See [`Completed`].
    pub completed: Completed,
    /// The last entry that each disk has ever been given.
    stored: BTreeMap<ShardId, BTreeMap<(Machine, u32), u64>>,
    /// The newest snapshots that were taken anywhere.
    snapshots: Indexes,
    exports: Vec<Indexes>,
    /// It counts only if the run loses no writes to a power cut.
    stale: Option<String>,
}

impl NodeCalls {
    pub(super) fn turned(&mut self, shard: &Shard, home: Home) {
        let disks = self.stored.entry(shard.id()).or_default();
        raise(disks, (home.machine, home.disk), shard.last_index());
        if shard.is_leader() {
            raise(&mut self.acknowledged, shard.id(), shard.applied());
        }
    }

    /// A snapshot is durable.
    pub fn snapshot(&mut self, shard: ShardId, index: u64) {
        raise(&mut self.snapshots, shard, index);
    }

    /// An export that began at `before` has these snapshots. The `owners` had slots all the while.
    pub fn exported(&mut self, before: &Indexes, snapshots: Indexes, owners: &[ShardId]) {
        self.completed.exports += 1;
        self.require("an export", before, |shard| {
            let omitted = owners.contains(&shard).then_some(0);
            snapshots.get(&shard).copied().or(omitted)
        });
        self.exports.push(snapshots);
    }

    /// The archive has a point of these entries. Like an export, it must show one moment.
    pub(crate) fn archived(&mut self, indexes: Indexes) {
        self.exports.push(indexes);
    }

    /// A save that began at `before` has succeeded, with a leader for each shard.
    pub fn saved(&mut self, before: &Indexes) {
        self.completed.saves += 1;
        let snapshots = self.snapshots.clone();
        self.require("a save", before, |shard| {
            Some(snapshots.get(&shard).copied().unwrap_or(0))
        });
    }

    /// A wait that began at `before` has confirmed so many copies, at least one.
    pub fn waited(&mut self, before: &Indexes, copies: usize) {
        self.completed.waits += 1;
        let stored = self.stored.clone();
        self.require(&format!("a wait for {copies} copies"), before, |shard| {
            let mut indexes: Vec<u64> = stored[&shard].values().copied().collect();
            indexes.sort_unstable();
            Some(indexes.into_iter().nth_back(copies - 1).unwrap_or(0))
        });
    }

    fn require(&mut self, what: &str, before: &Indexes, reached: impl Fn(ShardId) -> Option<u64>) {
        for (&shard, &index) in before {
            if let Some(at) = reached(shard).filter(|at| *at < index) {
                self.stale.get_or_insert(format!(
                    "{what} has shard {} at entry {at}, and entry {index} was acknowledged before it began",
                    shard.0
                ));
            }
        }
    }

    /// `executed` is in the order in which the writes were first applied.
    pub(super) fn check(&self, executed: &[Executed]) -> Result<(), Violation> {
        if let Some(text) = &self.stale {
            return violated(Invariant::Barrier, text.clone());
        }
        for export in &self.exports {
            let writes = executed.iter().filter(|write| {
                export.contains_key(&write.shard)
                    && CHANGING.contains(&&write.words[0][..])
                    && !write.reply.is_error()
            });
            let is_included = |write: &&Executed| write.index <= export[&write.shard];
            let torn = |(has, lacks): (&Executed, &Executed)| {
                let text = format!(
                    "the export {export:?} has entry {} of shard {}, and lacks entry {} of shard {}",
                    has.index, has.shard.0, lacks.index, lacks.shard.0
                );
                violated(Invariant::Cut, text)
            };
            let (included, excluded): (Vec<_>, Vec<_>) = writes.partition(is_included);
            let pairs = included
                .iter()
                .flat_map(|has| excluded.iter().map(|lacks| (*has, *lacks)));
            let mut broken = pairs.filter(|(has, lacks)| {
                lacks.progress < has.progress
                    || has.transaction.is_some() && has.transaction == lacks.transaction
            });
            broken.next().map_or(Ok(()), torn)?;
        }
        Ok(())
    }
}

fn raise<K: Ord>(indexes: &mut BTreeMap<K, u64>, key: K, index: u64) {
    let known = indexes.entry(key).or_default();
    *known = index.max(*known);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_may_omit_only_a_shard_without_slots() {
        let before = Indexes::from([(ShardId(0), 5), (ShardId(1), 7)]);
        for (owner, is_valid) in [(0, true), (1, false)] {
            let mut calls = NodeCalls::default();
            calls.exported(&before, Indexes::from([(ShardId(0), 5)]), &[ShardId(owner)]);
            assert_eq!(calls.check(&[]).is_ok(), is_valid);
        }
    }
}
