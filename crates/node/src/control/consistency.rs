//! Consistency checks: when they run, and how a node acts on their results.
//!
//! 1. The node that leads a shard starts a check when one is due; `PICCOLO VERIFY` starts one from any node.
//! 2. Each replica computes a digest as it applies the check's entries, and reports it in its node's status.
//! 3. Every node compares the digests. A node whose own replica is outvoted quarantines that replica.
//! 4. The balancer removes a quarantined replica and then creates a new one, as for any missing replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::ShardId;
use cluster_map::{ClusterMap, Member, Membership};
use serde_json::json;
use shard::CheckRequest;
use status::{Check, Verification};

use super::action::ShardOrder;
use super::comparison::{Comparison, Verdict};
use super::events::Recorder;
use super::history::{Event, Kind};
use super::holds::Holds;
use super::orders::Orders;
use super::output::Output;
use super::upgrade;
use super::view::View;

/// The bytes that all shards together hash per tick, in periodic checks and in those that an operator waits for.
const PERIODIC_STEP_BYTES: u32 = 1 << 20;
const VERIFY_STEP_BYTES: u32 = 4 << 20;
/// With many shards, a smaller step would not be worth its log entry.
const MIN_STEP_BYTES: u32 = 32 << 10;
/// How long a verdict waits for live replicas that lag.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks while a replica has no digest, because it is new or has replayed its log.
const UNCHECKED_INTERVAL: Duration = Duration::from_secs(60);

/// The checks of one shard that this node has seen since it started.
#[derive(Debug, Default)]
struct ShardChecks {
    /// The newest check, for which digests may still arrive.
    current: Option<Comparison>,
    /// The newest check that has a verdict.
    last: Option<Comparison>,
    /// The log index at which the check before `last` began.
    previous_begin: u64,
    /// The newest check that found a difference. It outlives the repair, so that operators see it.
    last_mismatch: Option<Comparison>,
}

/// The consistency checks of all shards.
#[derive(Debug, Default)]
pub(super) struct Checks(BTreeMap<ShardId, ShardChecks>);

impl Checks {
    /// The last check of each shard in which that check found no majority.
    pub(super) fn undecided(&self) -> Vec<Comparison> {
        let last = self.0.values().flat_map(|checks| &checks.last);
        last.filter(|last| last.verdict() == Verdict::NoMajority)
            .cloned()
            .collect()
    }

    /// Restores the undecided checks after a restart, so that periodic checks stay paused.
    pub(super) fn restore(&mut self, holds: &Holds) {
        for check in &holds.checks {
            let checks = self.0.entry(check.shard).or_default();
            [checks.current, checks.last, checks.last_mismatch] =
                [check; 3].map(|check| Some(check.clone()));
        }
    }

    pub(super) fn retain_shards(&mut self, kept: &BTreeSet<ShardId>) {
        self.0.retain(|shard, _| kept.contains(shard));
    }

    /// Collects the digests from the latest statuses, and acts on each new verdict.
    pub(super) fn compare_digests(
        &mut self,
        view: &View,
        recorder: &mut Recorder,
        out: &mut Output,
    ) {
        let Some(map) = view.map() else { return };

        for (shard, membership) in view.leaders().memberships() {
            let checks = self.0.entry(shard).or_default();
            let Some(current) = collect_digests(view, shard, membership, &mut checks.current)
            else {
                continue;
            };
            let verdict = current.verdict();
            if let Verdict::Diverged(minority) = &verdict {
                quarantine_own(view, shard, minority, out);
            } else if awaits_digests(view, current) {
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
                recorder.observe(view, event.of_shard(shard).warning(true));
                out.warn(text);
                checks.last_mismatch = Some(current.clone());
            }
            let previous = checks.last.replace(current.clone());
            if let Some(previous) = previous.filter(|previous| previous.end < current.end) {
                checks.previous_begin = previous.begin;
            }
        }
    }

    /// Whether the shard has members that are known to differ.
    pub(super) fn has_mismatch(
        &self,
        view: &View,
        shard: ShardId,
        membership: &Membership,
    ) -> bool {
        let is_quarantined = |member: &Member| {
            let status = view.replica_on(member.node, shard, member.replica);
            status.is_some_and(|status| status.quarantined)
        };
        let is_member = |member: &Member| membership.get(member.replica).is_some();
        let last = self.0.get(&shard).and_then(|checks| checks.last.as_ref());
        match last.map(Comparison::verdict) {
            Some(Verdict::NoMajority) => true,
            Some(Verdict::Diverged(minority)) if minority.iter().any(is_member) => true,
            _ => membership.members().iter().any(is_quarantined),
        }
    }

    /// Starts the periodic checks of the shards that this node leads.
    pub(super) fn start_due(&self, view: &View, out: &mut Output) {
        let (Some(map), Some(own)) = (view.map(), view.own()) else {
            return;
        };
        if view.config().verify_interval.is_zero() || upgrade::is_pending(view) {
            return;
        }
        for leading in &own.replicas {
            let shard = leading.shard;
            let members = leading
                .membership
                .as_ref()
                .map_or(&[][..], Membership::members);
            let last = self
                .0
                .get(&shard)
                .and_then(|checks| checks.current.as_ref());
            // After a check without a majority, start no more checks and let the operator decide. Otherwise a replica that was newly
            // copied from the leader would tip the next check toward the leader's state, which may be the wrong one.
            let is_on_hold = |last: &Comparison| {
                last.verdict() == Verdict::NoMajority || awaits_digests(view, last)
            };
            if members.len() < 2 || last.is_some_and(is_on_hold) {
                continue;
            }
            let (after, since) = last.map_or((0, view.started()), |last| (last.end, last.seen_at));
            let is_unchecked = |member: &Member| {
                let status = view.replica_on(member.node, shard, member.replica);
                status.is_some_and(|status| status.digest.is_none() && status.applied >= after)
            };
            let elapsed = view.now().saturating_sub(since);
            if elapsed >= view.config().verify_interval
                || (elapsed >= UNCHECKED_INTERVAL && members.iter().any(is_unchecked))
            {
                let order = check_order(map, after, PERIODIC_STEP_BYTES);
                out.order(shard, order);
            }
        }
    }

    /// Answers `PICCOLO VERIFY`: reports each shard's finished check that began after its log index in `after`, and orders the missing
    /// ones. An empty `after` stands for the present commit indexes.
    pub(super) fn verify(
        &self,
        view: &View,
        orders: &Orders,
        mut after: Vec<u64>,
        out: &mut Output,
    ) -> Result<String, String> {
        let map = view
            .map()
            .ok_or("TRYAGAIN this node has no cluster map yet")?;
        let leading = |shard: ShardId| {
            let leading = view.leading(shard);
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
            if let Some(checks) = self.0.get(&shard)
                && let Some(check) = (checks.last_mismatch.iter().chain(&checks.last))
                    .find(|check| check.begin > after)
            {
                // If a live replica has missed this check, start another one. But do so only once, so that a replica that keeps falling
                // behind cannot prolong the command.
                if checks.previous_begin > after || !was_skipped(view, check) {
                    finished.push(check.report(map, view.now()));
                    continue;
                }
                after = check.begin;
            }
            let (leader, _) = leading(shard)?;
            if view
                .status_of(leader)
                .is_some_and(|status| status.refuses_writes)
            {
                return Err(format!(
                    "TRYAGAIN the disk of shard {}'s leader is full, and a check writes to the log; free some space",
                    shard.0
                ));
            }
            orders.send(view, shard, check_order(map, after, VERIFY_STEP_BYTES), out);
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
    pub(super) fn report(
        &self,
        view: &View,
        map: &ClusterMap,
        shard: ShardId,
    ) -> [Option<Check>; 2] {
        let Some(checks) = self.0.get(&shard) else {
            return [None, None];
        };
        [&checks.last, &checks.last_mismatch]
            .map(|check| Some(check.as_ref()?.report(map, view.now())))
    }
}

/// Brings `current` up to date with the newest check that any member reports.
fn collect_digests<'c>(
    view: &View,
    shard: ShardId,
    membership: &Membership,
    current: &'c mut Option<Comparison>,
) -> Option<&'c Comparison> {
    let reported = |member: &Member| view.replica_on(member.node, shard, member.replica)?.digest;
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
            seen_at: view.now(),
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

fn awaits_digests(view: &View, check: &Comparison) -> bool {
    let may_report = |(member, digest): &(Member, Option<u64>)| {
        let status = view.replica_on(member.node, check.shard, member.replica);
        digest.is_none()
            && view.is_up(member.node)
            && status.is_none_or(|status| status.applied < check.end)
    };
    view.now() < check.seen_at + DIGEST_TIMEOUT && check.digests.iter().any(may_report)
}

/// Whether a live replica has passed the check without a digest, as it does when it installs a snapshot meanwhile.
fn was_skipped(view: &View, check: &Comparison) -> bool {
    let has_passed = |member: &Member| {
        let status = view.replica_on(member.node, check.shard, member.replica);
        view.is_up(member.node) && status.is_some_and(|status| status.applied >= check.end)
    };
    matches!(check.verdict(), Verdict::Incomplete(missing) if missing.iter().any(has_passed))
}

fn quarantine_own(view: &View, shard: ShardId, minority: &[Member], out: &mut Output) {
    for member in minority {
        let own = view.replica_on(view.node(), shard, member.replica);
        if own.is_some_and(|own| !own.quarantined) {
            let order = ShardOrder::Quarantine(member.replica);
            out.order(shard, order);
        }
    }
}

fn check_order(map: &ClusterMap, after: u64, total_step_bytes: u32) -> ShardOrder {
    let step_bytes = (total_step_bytes / map.shards).max(MIN_STEP_BYTES);
    ShardOrder::Check(CheckRequest { after, step_bytes })
}
