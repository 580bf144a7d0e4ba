//! Consistency checks: when they run, and what a node does about their results.
//!
//! 1. The node that leads a shard starts a check when one is due; `PICCOLO VERIFY` starts one from any node.
//! 2. Each replica computes a digest as it applies the check's entries, and reports it in its node's status.
//! 3. Every node compares the digests. One that finds its own replica outvoted quarantines it.
//! 4. The balancer removes a quarantined replica and then creates a new one, as for any missing replica.

use std::time::Duration;

use base::{Feature, ShardId};
use meta::{ClusterMap, Member, Membership};
use serde_json::json;
use shard::CheckRequest;
use status::{Check, Verification};

use super::Control;
use super::action::{Action, ShardOrder};
use super::comparison::{Comparison, Verdict};
use super::history::{Event, Kind};
use super::holds::Holds;

/// What all shards together hash per tick in periodic checks, and in those that an operator waits for.
const PERIODIC_STEP_BYTES: u32 = 1 << 20;
const VERIFY_STEP_BYTES: u32 = 4 << 20;
/// With many shards, a smaller step would not be worth its log entry.
const MIN_STEP_BYTES: u32 = 32 << 10;
/// How long a verdict waits for live replicas that lag.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval while a replica is unchecked because it is new or has replayed its log.
const UNCHECKED_INTERVAL: Duration = Duration::from_secs(60);

/// The checks of one shard that this node has seen since it started.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// The newest; digests may still arrive.
    current: Option<Comparison>,
    /// The newest that has a verdict.
    last: Option<Comparison>,
    /// Where the check before `last` began.
    previous_begin: u64,
    /// The newest that found a difference. It outlives the repair, so that operators see it.
    last_mismatch: Option<Comparison>,
}

impl Control {
    /// The last checks that found no majority.
    pub(super) fn undecided_checks(&self) -> Vec<Comparison> {
        let last = self.checks.values().flat_map(|checks| &checks.last);
        last.filter(|last| last.verdict() == Verdict::NoMajority)
            .cloned()
            .collect()
    }

    /// Takes them back after a restart, so that periodic checks stay paused.
    pub(crate) fn restore_checks(&mut self, holds: &Holds) {
        for check in &holds.checks {
            let checks = self.checks.entry(check.shard).or_default();
            [checks.current, checks.last, checks.last_mismatch] =
                [check; 3].map(|check| Some(check.clone()));
        }
    }

    /// Takes the digests out of the latest statuses.
    pub(super) fn compare_digests(&mut self, actions: &mut Vec<Action>) {
        let Some(map) = &self.map else { return };
        let mut all = std::mem::take(&mut self.checks);
        for (&shard, (_, membership)) in &self.led {
            let checks = all.entry(shard).or_default();
            let Some(current) = self.collect_digests(shard, membership, &mut checks.current) else {
                continue;
            };
            let verdict = current.verdict();
            if let Verdict::Diverged(minority) = &verdict {
                self.quarantine_own(shard, minority, actions);
            } else if self.awaits_digests(current) {
                continue;
            }
            let is_known =
                |last: &Comparison| last.end == current.end && last.digests == current.digests;
            if checks.last.as_ref().is_some_and(is_known) {
                continue;
            }
            if verdict.is_mismatch() {
                let text = format!("consistency check failed: {}", current.message(map));
                let event = Event::new(
                    Kind::Mismatch,
                    ("check", &[shard.0.into(), current.end]),
                    &text,
                );
                self.recorder
                    .observe(self.wall, event.of_shard(shard).warning(true));
                self.log(true, text, actions);
                checks.last_mismatch = Some(current.clone());
            }
            let previous = checks.last.replace(current.clone());
            if let Some(previous) = previous.filter(|previous| previous.end < current.end) {
                checks.previous_begin = previous.begin;
            }
        }
        self.checks = all;
    }

    /// Brings `current` up to date with the newest check that any member reports.
    fn collect_digests<'c>(
        &self,
        shard: ShardId,
        membership: &Membership,
        current: &'c mut Option<Comparison>,
    ) -> Option<&'c Comparison> {
        let reported =
            |member: &Member| self.replica_on(member.node, shard, member.replica)?.digest;
        let members = membership.members().iter();
        let newest = members
            .clone()
            .filter_map(reported)
            .max_by_key(|digest| digest.end);
        if let Some(newest) = newest
            && current.as_ref().is_none_or(|known| known.end < newest.end)
        {
            *current = Some(Comparison {
                shard,
                begin: newest.begin,
                end: newest.end,
                seen_at: self.now,
                digests: members.map(|member| (*member, None)).collect(),
            });
        }
        let current = current.as_mut()?;
        for (member, value) in &mut current.digests {
            if let Some(digest) = reported(member).filter(|digest| digest.end == current.end) {
                *value = Some(digest.value);
            }
        }
        Some(current)
    }

    fn awaits_digests(&self, check: &Comparison) -> bool {
        let may_report = |(member, digest): &(Member, Option<u64>)| {
            let status = self.replica_on(member.node, check.shard, member.replica);
            digest.is_none()
                && self.is_up(member.node)
                && status.is_none_or(|status| status.applied < check.end)
        };
        self.now < check.seen_at + DIGEST_TIMEOUT && check.digests.iter().any(may_report)
    }

    /// Whether a live replica has passed the check without a digest, as it does when it installs a snapshot meanwhile.
    fn was_skipped(&self, check: &Comparison) -> bool {
        let has_passed = |member: &Member| {
            let status = self.replica_on(member.node, check.shard, member.replica);
            self.is_up(member.node) && status.is_some_and(|status| status.applied >= check.end)
        };
        matches!(check.verdict(), Verdict::Incomplete(missing) if missing.iter().any(has_passed))
    }

    fn quarantine_own(&self, shard: ShardId, minority: &[Member], actions: &mut Vec<Action>) {
        for member in minority {
            let own = self.replica_on(self.node(), shard, member.replica);
            if own.is_some_and(|own| !own.quarantined) {
                let order = ShardOrder::Quarantine(member.replica);
                actions.push(Action::Shard { shard, order });
            }
        }
    }

    /// Whether the shard has members that are known to differ.
    pub(super) fn has_mismatch(&self, shard: ShardId, membership: &Membership) -> bool {
        let is_quarantined = |member: &Member| {
            let status = self.replica_on(member.node, shard, member.replica);
            status.is_some_and(|status| status.quarantined)
        };
        let is_member = |member: &Member| membership.get(member.replica).is_some();
        let last = self
            .checks
            .get(&shard)
            .and_then(|checks| checks.last.as_ref());
        match last.map(Comparison::verdict) {
            Some(Verdict::NoMajority) => true,
            Some(Verdict::Diverged(minority)) if minority.iter().any(is_member) => true,
            _ => membership.members().iter().any(is_quarantined),
        }
    }

    /// Starts the periodic checks of the shards that this node leads.
    pub(super) fn start_due_checks(&self, actions: &mut Vec<Action>) {
        let (Some(map), Some(own)) = (&self.map, &self.own) else {
            return;
        };
        if self.config.verify_interval.is_zero() || map.format().lacks(Feature::ConsistencyChecks) {
            return;
        }
        for leading in &own.replicas {
            let shard = leading.shard;
            let members = leading
                .membership
                .as_ref()
                .map_or(&[][..], Membership::members);
            let last = self
                .checks
                .get(&shard)
                .and_then(|checks| checks.current.as_ref());
            // Without a majority the operator decides: a new copy of the leader's state would outvote the others.
            let is_on_hold = |last: &Comparison| {
                last.verdict() == Verdict::NoMajority || self.awaits_digests(last)
            };
            if members.len() < 2 || last.is_some_and(is_on_hold) {
                continue;
            }
            let (after, since) = last.map_or((0, self.started), |last| (last.end, last.seen_at));
            let is_unchecked = |member: &Member| {
                let status = self.replica_on(member.node, shard, member.replica);
                status.is_some_and(|status| status.digest.is_none() && status.applied >= after)
            };
            let elapsed = self.now.saturating_sub(since);
            if elapsed >= self.config.verify_interval
                || (elapsed >= UNCHECKED_INTERVAL && members.iter().any(is_unchecked))
            {
                let order = check_order(map, after, PERIODIC_STEP_BYTES);
                actions.push(Action::Shard { shard, order });
            }
        }
    }

    /// Answers [`AdminCommand::Verify`](super::AdminCommand::Verify).
    pub(super) fn verify(
        &self,
        mut after: Vec<u64>,
        actions: &mut Vec<Action>,
    ) -> Result<String, String> {
        let map = self
            .map
            .as_ref()
            .ok_or("TRYAGAIN this node has no cluster map yet")?;
        if map.format().lacks(Feature::ConsistencyChecks) {
            return Err("ERR consistency checks need format 2; upgrade all nodes first".into());
        }
        let leading = |shard: ShardId| {
            let leading = self.leading(shard);
            leading.ok_or_else(|| format!("TRYAGAIN shard {} has no leader", shard.0))
        };
        if after.is_empty() {
            for shard in map.shard_ids() {
                after.push(leading(shard)?.1.commit);
            }
        } else if after.len() != map.shards as usize {
            return Err(format!(
                "ERR expected no log index, or one for each of the {} shards",
                map.shards
            ));
        }
        let mut finished = Vec::new();
        for (shard, mut after) in map.shard_ids().zip(after.iter().copied()) {
            if let Some(checks) = self.checks.get(&shard)
                && let Some(check) = (checks.last_mismatch.iter().chain(&checks.last))
                    .find(|check| check.begin > after)
            {
                // One repetition at most, so that a replica that keeps falling behind cannot prolong the command.
                if checks.previous_begin > after || !self.was_skipped(check) {
                    finished.push(check.report(map, self.now));
                    continue;
                }
                after = check.begin;
            }
            let (leader, _) = leading(shard)?;
            if self
                .status_of(leader)
                .is_some_and(|status| status.refuses_writes)
            {
                return Err(format!(
                    "TRYAGAIN the disk of shard {}'s leader is full, and a check writes to the log; free some space",
                    shard.0
                ));
            }
            self.order(shard, check_order(map, after, VERIFY_STEP_BYTES), actions);
        }
        let (done, shards) = (finished.len() == after.len(), finished);
        let answer = Verification {
            done,
            after,
            shards,
        };
        Ok(json!(answer).to_string())
    }

    /// The last check of a shard, and the last one that found a difference.
    pub(super) fn report_checks(&self, map: &ClusterMap, shard: ShardId) -> [Option<Check>; 2] {
        let Some(checks) = self.checks.get(&shard) else {
            return [None, None];
        };
        [&checks.last, &checks.last_mismatch]
            .map(|check| Some(check.as_ref()?.report(map, self.now)))
    }
}

fn check_order(map: &ClusterMap, after: u64, total_step_bytes: u32) -> ShardOrder {
    let step_bytes = (total_step_bytes / map.shards).max(MIN_STEP_BYTES);
    ShardOrder::Check(CheckRequest { after, step_bytes })
}
