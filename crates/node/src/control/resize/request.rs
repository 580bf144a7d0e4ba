//! An operator's request for a resize: its plan, and whether the result fits the nodes.
//!
//! ```text
//! {"done": there is nothing to do, "accepted": the map has this target, "epoch": of the map,
//!  "shards_before", "shards", "slots", "bytes",
//!  "moves": [{"first", "last", "from", "to", "bytes"}],
//!  "layout": [{"shard", "slots": how many, "bytes"}],
//!  "nodes": [{"id", "name", "bytes_before", "bytes_after", "limit_bytes", "disk_needed_bytes", "disk_free_bytes"}]}
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use base::{Feature, NodeId, ShardId};
use keyspace::Settings;
use meta::{
    ClusterMap, PlanConfig, ResizePlan, SHARDS_MAX, SlotMove, place_new_shards, plan_resize,
};
use serde_json::{Value, json};

use super::Request;
use crate::control::{AdminCommand, Control};
use crate::memory::data_limit_bytes;

/// A request that the map has not taken by then is forgotten.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Slots that a node receives are in its log, and then in a snapshot too.
const DISK_COPIES: u64 = 2;

/// What a resize means for one node, if no replica moves meanwhile.
#[derive(Clone, Copy, Debug, Default)]
struct Forecast {
    before: u64,
    after: u64,
    /// The most data that it takes, before and after.
    limits: [Option<u64>; 2],
    disk_needed: u64,
    disk_free: Option<u64>,
}

impl Control {
    /// Refuses on the node that was asked, as a leader of format 1 could not read the request.
    pub(in crate::control) fn refuse_resize(&self, command: &AdminCommand) -> Option<String> {
        let is_old = self.map.as_ref()?.format().lacks(Feature::Resize);
        (is_old && matches!(command, AdminCommand::Resize { .. }))
            .then(|| "ERR a resize needs format 2; upgrade all nodes first".to_owned())
    }

    /// Answers [`AdminCommand::Resize`].
    pub(in crate::control) fn request_resize(
        &mut self,
        map: &ClusterMap,
        shards: u32,
        dry_run: bool,
        slot_bytes: Vec<u64>,
    ) -> Result<Value, String> {
        if !(1..=SHARDS_MAX).contains(&shards) {
            return Err(format!(
                "ERR the number of shards must be 1 to {SHARDS_MAX}"
            ));
        }
        if !self.knows_the_map() {
            return Err("TRYAGAIN shard 0 has a new leader; nothing was changed".into());
        }
        let owners = map.future_owners();
        let plan = plan_resize(&owners, &slot_bytes, shards);
        let sizes = [&owners, &plan.owners].map(|owners| sizes(owners, &slot_bytes));
        let forecasts = self.forecast(map, shards, &plan, &sizes)?;
        let accepted = map.resize().is_some_and(|resize| resize.shards == shards);
        let done = map.resize().is_none() && map.shards == shards && plan.moves.is_empty();
        let name = |node: &NodeId| map.nodes.get(node).map_or("?", |entry| &entry.name);
        let misfit = |(node, it): (&NodeId, &Forecast)| it.misfit(name(node));
        if !accepted && let Some(misfit) = forecasts.iter().find_map(misfit) {
            return Err(format!(
                "ERR cannot resize to {shards} shards: {misfit}; nothing was changed"
            ));
        }
        let moves = plan.moves.iter();
        let answer = json!({
            "done": done,
            "accepted": accepted,
            "epoch": map.epoch,
            "shards_before": map.shards,
            "shards": shards,
            "slots": moves.clone().map(SlotMove::slots).sum::<u32>(),
            "bytes": moves.clone().map(|it| it.bytes).sum::<u64>(),
            "moves": moves.map(|it| json!({
                "first": it.first.number(),
                "last": it.last.number(),
                "from": it.from.0,
                "to": it.to.0,
                "bytes": it.bytes,
            })).collect::<Value>(),
            "layout": sizes[1].iter().map(|(shard, (slots, bytes))| {
                json!({"shard": shard.0, "slots": slots, "bytes": bytes})
            }).collect::<Value>(),
            "nodes": forecasts.iter().map(|(node, it)| json!({
                "id": node.to_string(),
                "name": name(node),
                "bytes_before": it.before,
                "bytes_after": it.after,
                "limit_bytes": it.limits[1],
                "disk_needed_bytes": it.disk_needed,
                "disk_free_bytes": it.disk_free,
            })).collect::<Value>(),
        });
        if !dry_run {
            self.resizer.request = (!done && !accepted).then(|| Request {
                shards,
                slot_bytes,
                until: self.now + REQUEST_TIMEOUT,
                term: self.meta_term(),
            });
            self.balance_is_due = true;
        }
        Ok(answer)
    }

    fn forecast(
        &self,
        map: &ClusterMap,
        shards: u32,
        plan: &ResizePlan,
        [before, after]: &[Sizes; 2],
    ) -> Result<BTreeMap<NodeId, Forecast>, String> {
        let config = PlanConfig::new(self.config.down_after);
        let new = place_new_shards(map, &self.observed(self.now), &config, shards).ok_or(
            "ERR no node can take a new replica: all are draining or have full disks; nothing was changed",
        )?;
        let nodes_of = |shard| map.placements_of(shard).map(|(_, it)| it.node).collect();
        let holders: Vec<Vec<NodeId>> = map.shard_ids().map(nodes_of).chain(new).collect();
        let mut all: BTreeMap<NodeId, Forecast> = BTreeMap::new();
        for (shard, nodes) in (0..).map(ShardId).zip(&holders) {
            let received = plan.moves.iter().filter(|it| it.to == shard);
            let received: u64 = received.map(|it| it.bytes).sum();
            let bytes = |sizes: &Sizes| sizes.get(&shard).map_or(0, |(_, bytes)| *bytes);
            for node in nodes {
                let it = all.entry(*node).or_default();
                it.before = it.before.saturating_add(bytes(before));
                it.after = it.after.saturating_add(bytes(after));
                it.disk_needed = it.disk_needed.saturating_add(DISK_COPIES * received);
            }
        }
        let settings = Settings::decode(&map.settings.bytes).unwrap_or_default();
        let maxmemory = settings.get("maxmemory");
        let maxmemory = maxmemory.and_then(|text| str::from_utf8(text).ok()?.parse().ok());
        for (node, it) in &mut all {
            let status = self.status_of(*node);
            let process = status.map_or(0, |status| status.memory_limit_bytes) as usize;
            it.limits = [map.shards, shards].map(|shards| {
                let (maxmemory, copies) = (maxmemory.unwrap_or(0), holders[0].len());
                data_limit_bytes(maxmemory, process, shards as usize, copies).map(|it| it as u64)
            });
            let has_disk = status.filter(|status| status.disk_total_bytes > 0);
            it.disk_free = has_disk.map(|status| status.disk_free_bytes);
        }
        Ok(all)
    }
}

impl Forecast {
    /// Why the node cannot take it. A node that is over its limit already is no obstacle, unless it gets worse.
    fn misfit(&self, name: &str) -> Option<String> {
        let mib = |bytes: u64| format!("{}.{} MiB", bytes >> 20, ((bytes % (1 << 20)) * 10) >> 20);
        let is_worse = self.after > self.before || self.limits[1] < self.limits[0];
        if let Some(limit) = self.limits[1].filter(|limit| self.after > *limit && is_worse) {
            return Some(format!(
                "node {name} would hold {} of data ({} now), and its memory limit allows {}; keep more shards, or \
                 add memory or nodes",
                mib(self.after),
                mib(self.before),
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

/// The slots and bytes of each shard that has any.
type Sizes = BTreeMap<ShardId, (u32, u64)>;

fn sizes(owners: &[ShardId], slot_bytes: &[u64]) -> Sizes {
    let mut sizes = Sizes::new();
    for (slot, owner) in owners.iter().enumerate() {
        let (slots, bytes) = sizes.entry(*owner).or_default();
        *slots += 1;
        *bytes = bytes.saturating_add(slot_bytes.get(slot).copied().unwrap_or(0));
    }
    sizes
}
