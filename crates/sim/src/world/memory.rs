//! Checks a run with a [`MemoryLimit`]: the data stays within it, a refused write has no effect, and a key disappears only if the
//! policy allows that.

use base::{Db, Timestamp};
use engine::Reply;
use keyspace::ShardState;

use super::World;
use crate::invariants::{Invariant, Violation, violated};
use crate::op::Failure;
use crate::plan::MemoryLimit;
use crate::process::Process;
use crate::workload::fill::Fill;
use crate::workload::observe::Dialog;

/// The write that crosses the limit succeeds, and so do those that other clients have in flight.
const SLACK_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Fills {
    /// All replicas have had the limit, so clients may write.
    has_begun: bool,
    /// Each with its last reply.
    ended: Vec<(Fill, Option<Reply<'static>>)>,
}

/// How many writes have met the limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pressure {
    /// They got `OOM`.
    pub refused: u64,
    /// They have lost a key.
    pub evicted: u64,
}

fn is_oom(reply: &Reply<'_>) -> bool {
    matches!(reply, Reply::Error(text) if text.contains("OOM "))
}

impl Fills {
    /// Returns whether it was refused for lack of memory.
    pub(super) fn end(&mut self, fill: Fill, dialog: &Dialog) -> bool {
        self.ended
            .push((fill, dialog.replies.get(dialog.sent - 1).cloned()));
        dialog.replies.iter().any(is_oom)
    }
}

impl World {
    pub(super) fn processes(&self) -> impl Iterator<Item = &Process> {
        self.sites.iter().filter_map(|site| site.process.as_ref())
    }

    fn leaders(&self) -> Vec<&ShardState> {
        let replicas = self.processes().flat_map(Process::replicas);
        replicas
            .filter(|it| it.0.is_leader())
            .map(|it| it.1)
            .collect()
    }

    /// Whether the plan's `maxmemory` has yet to reach a shard.
    pub(super) fn awaits_maxmemory(&mut self) -> bool {
        if self.fills.has_begun
            || self
                .plan
                .memory
                .as_ref()
                .is_none_or(|it| it.policy.is_none())
        {
            return false;
        }
        let leaders = self.leaders();
        let has_limit = |shard| {
            leaders
                .iter()
                .any(|it| it.slots.shard().0 == shard && it.eviction().limit_bytes > 0)
        };
        self.fills.has_begun = (0..self.plan.shards).all(has_limit);
        !self.fills.has_begun
    }

    /// Eviction must bring each node back to its limit.
    pub(super) fn excess(&self) -> Option<String> {
        let limit = self.plan.memory.as_ref().filter(|it| it.evicts(true))?;
        self.processes().find_map(|process| {
            let bytes: usize = process.replicas().map(|it| it.1.data_bytes()).sum();
            (bytes > limit.bytes + SLACK_BYTES)
                .then(|| format!("m{} holds {bytes} bytes", process.home.machine.0))
        })
    }

    /// Once all replicas are equal.
    pub(super) fn check_memory(&self, limit: &MemoryLimit) -> Result<Pressure, Violation> {
        let mut pressure = Pressure::default();
        if self.scene.witness.may_have_lost_writes() {
            return Ok(pressure);
        }
        let states = Vec::from_iter(self.processes().flat_map(Process::replicas).map(|it| it.1));
        // Without eviction, a node can exceed its limit by the replicas that it takes over.
        if let Some(bytes) = states
            .iter()
            .map(|it| it.data_bytes())
            .find(|it| *it > limit.bytes + SLACK_BYTES)
        {
            return violated(
                Invariant::Memory,
                format!("a shard holds {bytes} bytes with {limit:?}"),
            );
        }
        let exists = |key: &&String| {
            states.iter().any(|it| {
                it.get(Db::default(), key.as_bytes(), Timestamp::ZERO)
                    .is_some()
            })
        };
        for (fill, reply) in &self.fills.ended {
            let keys = fill.keys();
            let found = keys.iter().filter(exists).count();
            let may_have_run = found == keys.len() || limit.evicts(fill.has_ttl);
            let is_right = match reply.as_ref().map(|it| (it, Failure::of(it))) {
                None | Some((_, Some(Failure::Uncertain))) => found == 0 || may_have_run,
                Some((reply, _)) if is_oom(reply) => {
                    pressure.refused += 1;
                    found == 0 && !limit.evicts(true)
                }
                Some((_, Some(Failure::Refused))) => found == 0,
                Some((reply, None)) => {
                    pressure.evicted += u64::from(found < keys.len());
                    may_have_run
                        && [Reply::Ok, Reply::ONE, Reply::Array(vec![Reply::Ok; 2])].contains(reply)
                }
            };
            if !is_right {
                return violated(
                    Invariant::Memory,
                    format!("{fill:?} got {reply:?}, and {found} of its keys exist with {limit:?}"),
                );
            }
        }
        Ok(pressure)
    }
}
