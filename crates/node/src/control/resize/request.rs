//! An operator's request for a resize or for a change of the rules of key families: its plan, and whether the result fits the nodes.
//!
//! ```text
//! {"done": there is nothing to do, "accepted": the map has this target, "epoch": of the map,
//!  "shards_before", "shards", "slots", "bytes",
//!  "moves": [{"first", "last", "from", "to", "bytes", "family": or null}],
//!  "families": [{"prefixes", "observed": those of them that a resize has chosen, "placement", "shard", "bytes", "requests"}],
//!  "too_large": [{"prefix", "bytes"}], "left_out": [prefixes that get no rule because there are too many],
//!  "layout": [{"shard", "slots": how many, "bytes"}],
//!  "nodes": [{"id", "name", "bytes_before", "bytes_after", "limit_bytes", "disk_needed_bytes", "disk_free_bytes"}]}
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use base::{FAMILIES_MAX, NodeId, Prefix, ShardId};
use cluster_map::{
    Choice, ClusterMap, Layout, Observed, PlanConfig, Rules, SHARDS_MAX, SlotMove, Workload,
    place_new_shards,
};
use serde_json::{Value, json};

use super::{Goal, Request, target_of};
use crate::control::placement;
use crate::control::placement::limit_allows;
use crate::control::resize::Resizer;
use crate::control::view::View;
use crate::memory::replica_limit_bytes;
use crate::memory::tiers::stored_limit_bytes;

/// Timeout for a request that has not reached the map.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How many times the slots that a node receives take up disk space: they are in its log, and then in a snapshot too.
const DISK_COPIES: u64 = 2;
/// A slot larger than this is moved on its own. During that move, a receiver with tiering has the slot on disk twice: as the transferred
/// pages, and as the new values, in addition to its existing data.
const LARGE_SLOT_BYTES: u64 = 64 << 20;

/// The effect of a resize on one node, if no replica moves meanwhile.
#[derive(Clone, Copy, Debug, Default)]
struct Forecast {
    before: u64,
    after: u64,
    /// The node's data limit before and after the resize.
    limits: [Option<u64>; 2],
    limit_allows: &'static str,
    disk_needed: u64,
    disk_free: Option<u64>,
    /// The size of the largest [large slot](LARGE_SLOT_BYTES) that the node receives.
    slot_bytes: u64,
    /// With tiering, the node's data limit if all data can spill.
    stored_limit: Option<u64>,
}

impl Resizer {
    /// Answers [`AdminCommand::Resize`], and [`AdminCommand::Families`] with a change.
    pub(in crate::control) fn request(
        &mut self,
        view: &View,
        observed: &Observed,
        map: &ClusterMap,
        goal: Goal,
        dry_run: bool,
        (slot_bytes, workload): (Vec<u64>, Workload),
    ) -> Result<Value, String> {
        if matches!(goal, Goal::Shards(shards) if !(1..=SHARDS_MAX).contains(&shards)) {
            return Err(format!(
                "ERR the number of shards must be 1 to {SHARDS_MAX}"
            ));
        }
        if !view.leads_with_current_map() {
            return Err("TRYAGAIN shard 0 has a new leader; nothing was changed".into());
        }
        let (shards, choice) = goal.choose(map, &workload);
        let rules = &choice.rules;
        if !fits(map, rules) {
            return Err(format!(
                "ERR a cluster has at most {FAMILIES_MAX} families, including removed ones whose keys still move; \
                 use shorter prefixes; nothing was changed"
            ));
        }
        let plan = map.plan_layout(shards, rules, &slot_bytes, &workload);
        let forecasts = forecast(view, observed, map, shards, &plan, &slot_bytes)?;
        let present = &map.resizing.rules;
        let accepted = goal.is_accepted(map, rules);
        let done = map.resize().is_none()
            && rules == present
            && (accepted || map.shards == shards && plan.moves.is_empty());

        let misfit = |(node, it): (&NodeId, &Forecast)| it.misfit(name(map, node));
        if !accepted && let Some(misfit) = forecasts.iter().find_map(misfit) {
            let what = match goal {
                Goal::Shards(_) => format!("resize to {shards} shards"),
                Goal::Rules(_) => "move these families".to_owned(),
            };
            return Err(format!("ERR cannot {what}: {misfit}; nothing was changed"));
        }
        let target = (shards, &choice);
        let answer = describe(map, target, &plan, &forecasts, &workload, (done, accepted));
        // A client repeats its request until its rules take effect. Such a repetition must not clear another client's pending request.
        let only_waits = accepted && matches!(goal, Goal::Rules(_));
        if !dry_run && !only_waits {
            self.request = (!done && !accepted).then(|| Request {
                goal,
                slot_bytes,
                workload,
                until: view.now() + REQUEST_TIMEOUT,
                term: view.meta_term(),
            });
            self.is_due = true;
        }
        Ok(answer)
    }
}

/// The JSON answer to a request, as in the module's header.
fn describe(
    map: &ClusterMap,
    (shards, choice): (u32, &Choice),
    plan: &Layout,
    forecasts: &BTreeMap<NodeId, Forecast>,
    workload: &Workload,
    (done, accepted): (bool, bool),
) -> Value {
    let moves = plan.moves.iter();
    json!({
        "done": done,
        "accepted": accepted,
        "epoch": map.epoch,
        "shards_before": map.shards,
        "shards": shards,
        "slots": moves.clone().map(SlotMove::whole_slots).sum::<u32>(),
        "bytes": moves.clone().map(|it| it.bytes).sum::<u64>(),
        "moves": moves.map(|it| json!({
            "first": it.first.number(),
            "last": it.last.number(),
            "from": it.from.0,
            "to": it.to.0,
            "bytes": it.bytes,
            "family": (!it.family.is_empty()).then(|| it.family.to_string()),
        })).collect::<Value>(),
        "families": families(&choice.rules, plan, workload),
        "too_large": choice.too_large.iter().map(|(prefix, bytes)| {
            json!({"prefix": prefix.to_string(), "bytes": bytes})
        }).collect::<Value>(),
        "left_out": choice.left_out.iter().map(Prefix::to_string).collect::<Value>(),
        "layout": plan.bytes[1].iter().map(|(shard, bytes)| {
            let slots = plan.owners.iter().filter(|owner| *owner == shard).count();
            json!({"shard": shard.0, "slots": slots, "bytes": bytes})
        }).collect::<Value>(),
        "nodes": forecasts.iter().map(|(node, it)| json!({
            "id": node.to_string(),
            "name": name(map, node),
            "bytes_before": it.before,
            "bytes_after": it.after,
            "limit_bytes": it.limits[1],
            "disk_needed_bytes": it.disk_needed,
            "disk_free_bytes": it.disk_free,
        })).collect::<Value>(),
    })
}

fn name<'m>(map: &'m ClusterMap, node: &NodeId) -> &'m str {
    map.nodes.get(node).map_or("?", |entry| &entry.name)
}

fn forecast(
    view: &View,
    observed: &Observed,
    map: &ClusterMap,
    shards: u32,
    plan: &Layout,
    slot_bytes: &[u64],
) -> Result<BTreeMap<NodeId, Forecast>, String> {
    let [before, after] = &plan.bytes;
    let config = PlanConfig::new(view.config().down_after);
    let new = place_new_shards(map, observed, &config, shards).ok_or(
        "ERR no node can take a new replica: all are draining or have full disks; nothing was changed",
    )?;
    let nodes_of = |shard| map.placements_of(shard).map(|(_, it)| it.node).collect();
    let holders: Vec<Vec<NodeId>> = map.shard_ids().map(nodes_of).chain(new).collect();
    let mut all: BTreeMap<NodeId, Forecast> = BTreeMap::new();
    for (shard, nodes) in (0..).map(ShardId).zip(&holders) {
        let received = plan.moves.iter().filter(|it| it.to == shard);
        let largest_slot = |it: &SlotMove| {
            let sizes = slot_bytes.get(it.first.index()..=it.last.index())?;
            Some(it.bytes.min(*sizes.iter().max()?))
        };
        let slot = received.clone().filter_map(largest_slot).max();
        let slot = slot.filter(|it| *it > LARGE_SLOT_BYTES).unwrap_or(0);
        let received: u64 = received.map(|it| it.bytes).sum();
        let bytes = |sizes: &BTreeMap<ShardId, u64>| sizes.get(&shard).copied().unwrap_or(0);
        for node in nodes {
            let it = all.entry(*node).or_default();
            it.before = it.before.saturating_add(bytes(before));
            it.after = it.after.saturating_add(bytes(after));
            it.disk_needed = it.disk_needed.saturating_add(DISK_COPIES * received);
            it.slot_bytes = it.slot_bytes.max(slot);
        }
    }
    let (maxmemory, with_disk) = (
        view.maxmemory(),
        placement::with_disk(view, stored_limit_bytes),
    );
    for (node, it) in &mut all {
        let status = view.status_of(*node);
        let memory = |shards: u32| {
            let copies = holders[0].len();
            replica_limit_bytes(maxmemory, status, shards as usize, copies)
        };
        let tier = status.and_then(|it| it.tier.as_ref());
        it.stored_limit = (memory(shards).zip(tier))
            .map(|(memory, tier)| stored_limit_bytes(memory, tier.disk.limit_bytes) as u64);
        it.limits = [map.shards, shards].map(|shards| {
            let memory = memory(shards)?;
            Some(status.map_or(memory as u64, |status| with_disk(status, memory)))
        });
        it.limit_allows = limit_allows(status);
        let has_disk = status.filter(|status| status.disk_total_bytes > 0);
        it.disk_free = has_disk.map(|status| status.disk_free_bytes);
    }
    Ok(all)
}

impl Forecast {
    /// Why the resize does not fit on the node, if it does not. A node that is already over its limit blocks it only if it would get
    /// worse.
    fn misfit(&self, name: &str) -> Option<String> {
        let mib = |bytes: u64| format!("{}.{} MiB", bytes >> 20, ((bytes % (1 << 20)) * 10) >> 20);
        let is_worse = self.after > self.before || self.limits[1] < self.limits[0];
        if let Some(limit) = self.limits[1].filter(|limit| self.after > *limit && is_worse) {
            return Some(format!(
                "node {name} would hold {} of data ({} now), and its {} {}; keep the number of shards, or \
                 add memory or nodes",
                mib(self.after),
                mib(self.before),
                self.limit_allows,
                mib(limit)
            ));
        }
        let kept = self.before.max(self.after.saturating_sub(self.slot_bytes));
        let peak = kept.saturating_add(DISK_COPIES * self.slot_bytes);
        if let Some(limit) = self
            .stored_limit
            .filter(|limit| self.slot_bytes > 0 && peak > *limit)
        {
            return Some(format!(
                "node {name} would hold {} of data while it receives a slot of {}, and its {} {}; raise \
                 tiering.disk_limit, or spread that slot's keys over more hash tags",
                mib(peak),
                mib(self.slot_bytes),
                self.limit_allows,
                mib(limit)
            ));
        }
        let free = self.disk_free.filter(|free| self.disk_needed > *free)?;
        Some(format!(
            "node {name} needs {} of disk space for the slots that it receives, and has {} free; free some space",
            mib(self.disk_needed),
            mib(free)
        ))
    }
}

/// Whether these rules stay within `FAMILIES_MAX`, also when counting the removed families whose keys still move.
fn fits(map: &ClusterMap, rules: &Rules) -> bool {
    map.families_under(rules).len().max(rules.iter().count()) <= FAMILIES_MAX
}

/// Answers [`AdminCommand::Families`] without a change: `families` as in a plan, but with the shard that has each group now, or
/// null while it moves.
pub(in crate::control) fn list_families(
    map: &ClusterMap,
    slot_bytes: &[u64],
    workload: &Workload,
) -> Value {
    let rules = &map.resizing.rules;
    let mut plan = map.plan_layout(target_of(map), rules, slot_bytes, workload);
    for (number, group) in &mut plan.groups {
        let members = rules.iter().filter(|(_, rule)| rule.group == Some(*number));
        let ranges = members.flat_map(|(prefix, _)| map.slots.ranges_in(&prefix));
        let owners: Vec<ShardId> = ranges.map(|(_, owner)| owner).collect();
        group.shard = owners
            .first()
            .copied()
            .filter(|first| owners.iter().all(|it| it == first));
    }
    json!({"families": families(rules, &plan, workload)})
}

/// The `families` of the answer: one entry for each group of prefixes that are kept on one shard, and one for each prefix that is spread
/// over all shards.
fn families(rules: &Rules, plan: &Layout, workload: &Workload) -> Value {
    let entry =
        |members: Vec<(Prefix, cluster_map::Rule)>, placement, group: cluster_map::Group| {
            let observed = members.iter().filter(|(_, rule)| rule.is_observed);
            json!({
                "prefixes": members.iter().map(|it| it.0.to_string()).collect::<Value>(),
                "observed": observed.map(|it| it.0.to_string()).collect::<Value>(),
                "placement": placement,
                "shard": group.shard.map(|shard| shard.0),
                "bytes": group.bytes,
                "requests": group.requests,
            })
        };
    let together = plan.groups.iter().map(|(number, group)| {
        let members = rules.iter().filter(|(_, rule)| rule.group == Some(*number));
        entry(members.collect(), "together", *group)
    });
    let spread = rules.iter().filter(|(_, rule)| rule.group.is_none());
    let spread = spread.map(|(prefix, rule)| {
        let is_own = |stem: &Prefix| stem.starts_with(&prefix) && rules.group_of(stem).is_none();
        let sizes = workload.sizes.stems().filter(|(stem, _)| is_own(stem));
        let shapes = workload
            .usage
            .shapes()
            .filter(|(it, _)| it.stems.iter().any(is_own));
        let totals = cluster_map::Group {
            shard: None,
            bytes: sizes.map(|(_, bytes)| bytes).fold(0, u64::saturating_add),
            requests: shapes
                .map(|(_, it)| it.requests)
                .fold(0, u64::saturating_add),
        };
        entry(vec![(prefix, rule)], "spread", totals)
    });
    together.chain(spread).collect()
}
