//! The balancer's inputs on sizes and memory, warnings about where replicas are, and changes of the replication factor.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{Feature, NodeId, ShardId};
use keyspace::Measure;
use keyspace::Settings;
use meta::{
    Change, ClusterMap, Move, NodeState, NodeStatus, PlanConfig, Role, shards_without_memory,
};
use serde_json::{Value, json};

use super::Control;
use super::action::Action;
use super::admin::AdminCommand;
use super::balance::Purpose;
use crate::memory::replica_limit_bytes;
use crate::memory::tiers::{Sizes, stored_limit_bytes};

/// A warning names at most this many shards or nodes.
const LISTED_MAX: usize = 8;

impl Control {
    /// The size of each shard, from the replica that has applied the most.
    ///
    /// Empty in format 1: its nodes report no sizes, and their balancer would undo moves that were made by size.
    pub(super) fn shard_bytes(&self) -> BTreeMap<ShardId, u64> {
        let map = self.map.as_ref();
        if map.is_none_or(|map| map.format().lacks(Feature::Placement)) {
            return BTreeMap::new();
        }
        let mut newest: BTreeMap<ShardId, (u64, u64)> = BTreeMap::new();
        for (_, replica) in self.replicas() {
            let known = newest.entry(replica.shard).or_default();
            *known = (*known).max((replica.applied, replica.data_bytes));
        }
        let sizes = newest.into_iter();
        sizes.map(|(shard, (_, bytes))| (shard, bytes)).collect()
    }

    /// The sizes of each shard on a node with tiering, if there is one: those of its largest replica there.
    fn tier_sizes(&self) -> BTreeMap<ShardId, Sizes> {
        let tiered = self.statuses().filter(|(_, status)| status.tier.is_some());
        let mut all = Vec::from_iter(tiered.flat_map(|(_, status)| Sizes::reported(status)));
        all.sort_by_key(|(_, sizes)| sizes.bytes(Measure::Whole));
        all.into_iter().collect()
    }

    /// Converts a limit on the memory of a node into one on its data, if that spills like the data of the whole cluster. A shard
    /// that no node with tiering holds counts as pinned. `stored` gives the limit on memory and disk together.
    pub(super) fn with_disk<S: Fn(usize, u64) -> usize>(
        &self,
        stored: S,
    ) -> impl Fn(&NodeStatus, usize) -> u64 + use<S> {
        let (tiers, data) = (self.tier_sizes(), self.shard_bytes());
        let has_tiering = (self.map.as_ref()).is_some_and(|map| map.format().has(Feature::Tiering));
        let ratio = |measure| {
            let of_shard = |(shard, bytes): (_, &u64)| {
                tiers
                    .get(shard)
                    .map_or(*bytes as f64, |it| it.bytes(measure) as f64)
            };
            let all: f64 = data.values().map(|it| *it as f64).sum();
            (all / data.iter().map(of_shard).sum::<f64>().max(1.0)).max(1.0)
        };
        let [per_pinned, per_stored] = [Measure::Pinned, Measure::Stored].map(ratio);
        move |status, memory| {
            let Some(disk) = status
                .tier
                .as_ref()
                .filter(|_| has_tiering)
                .map(|it| it.disk)
            else {
                return memory as u64;
            };
            let space = match status.disk_total_bytes {
                0 => u64::MAX,
                _ => disk.used_bytes.saturating_add(status.disk_free_bytes),
            };
            let stored = stored(memory, disk.limit_bytes.min(space));
            (memory as f64 * per_pinned).min(stored as f64 * per_stored) as u64
        }
    }

    /// The data size that would exhaust each live node that knows its process limit.
    pub(super) fn memory_limits(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let maxmemory = self.map.as_ref().map_or(0, maxmemory);
        // With tiering, the memory beyond the spill target holds no values.
        let with_disk = self.with_disk(move |process, disk| {
            crate::spill_target_bytes(maxmemory, process).saturating_add(disk as usize)
        });
        self.statuses()
            .filter(|(_, status)| status.memory_limit_bytes > 0)
            .map(move |(node, it)| (node, with_disk(it, it.memory_limit_bytes as usize)))
    }

    /// The data size at which each live node evicts keys or refuses writes, if its shards are replicated.
    pub(super) fn memory_guards(&self) -> BTreeMap<NodeId, u64> {
        let map = self.map.as_ref();
        map.map_or_else(BTreeMap::new, |map| self.data_limits(map, 3))
    }

    /// The least memory that a live node has for data.
    pub(crate) fn least_data_limit(&self) -> u64 {
        let limits = self.map.iter().flat_map(|map| self.data_memory(map, 3));
        limits.map(|it| it.2 as u64).min().unwrap_or(u64::MAX)
    }

    /// The memory that each live node has for data.
    pub(super) fn data_memory(
        &self,
        map: &ClusterMap,
        replicas: usize,
    ) -> impl Iterator<Item = (NodeId, &NodeStatus, usize)> {
        let (maxmemory, shards, format) = (maxmemory(map), map.shards as usize, map.format());
        self.statuses().filter_map(move |(node, status)| {
            let limit = replica_limit_bytes(maxmemory, Some(status), shards, replicas, format)?;
            Some((node, status, limit))
        })
    }

    fn data_limits(&self, map: &ClusterMap, replicas: usize) -> BTreeMap<NodeId, u64> {
        let with_disk = self.with_disk(stored_limit_bytes);
        let limits = self.data_memory(map, replicas);
        limits
            .map(|(node, status, memory)| (node, with_disk(status, memory)))
            .collect()
    }

    /// Refuses a move that would take the destination over a limit, unless the source is as far over its own.
    pub(super) fn check_memory_for_move(
        &self,
        map: &ClusterMap,
        shard: ShardId,
        Move { from, to }: Move,
    ) -> Result<(), String> {
        let check = |what, sizes: BTreeMap<ShardId, u64>, limit, limits: BTreeMap<NodeId, u64>| {
            let bytes_with_shard = |node| {
                let held = sizes
                    .iter()
                    .filter(|(it, _)| **it == shard || map.placed_on(**it, node).is_some());
                held.map(|(_, bytes)| *bytes).fold(0, u64::saturating_add)
            };
            let excess = |node| {
                limits
                    .get(&node)
                    .map_or(0, |limit| bytes_with_shard(node).saturating_sub(*limit))
            };
            if excess(to) <= excess(from) {
                return Ok(());
            }
            Err(format!(
                "ERR node {} would hold {} MiB of {what} with shard {}, and its {limit} {} MiB; choose another \
                 node or raise the limit; nothing was changed",
                map.nodes[&to].name,
                bytes_with_shard(to).div_ceil(1 << 20),
                shard.0,
                limits[&to] >> 20
            ))
        };
        let (replicas, status) = (map.wanted_voters(), self.status_of(to));
        let pinned = self.tier_sizes().into_iter();
        let pinned = pinned.map(|(shard, it)| (shard, it.bytes(Measure::Pinned) as u64));
        let memory = self
            .data_memory(map, replicas)
            .map(|it| (it.0, it.2 as u64));
        check(
            "data that cannot spill",
            pinned.collect(),
            limit_allows(None),
            memory.collect(),
        )?;
        check(
            "data",
            self.shard_bytes(),
            limit_allows(status),
            self.data_limits(map, replicas),
        )
    }

    /// A zone whose loss would leave the shard without a majority.
    pub(super) fn critical_zone<'m>(&self, map: &'m ClusterMap, shard: ShardId) -> Option<&'m str> {
        let leading = self.leading(shard);
        let voters: Vec<NodeId> = match leading.and_then(|(_, it)| it.membership.as_ref()) {
            Some(membership) => membership.voters().map(|voter| voter.node).collect(),
            None => placed_voters(map, shard).collect(),
        };
        map.critical_zone(&voters)
    }

    pub(super) fn placement_warnings(&self) -> Vec<String> {
        let Some(map) = &self.map else {
            return Vec::new();
        };
        let mut warnings = Vec::new();
        if self.config.local.zone.is_some() && map.format().lacks(Feature::Placement) {
            warnings
                .push("node.zone has no effect until all nodes are upgraded to format 2".into());
        }
        let mut by_zone: BTreeMap<&str, Vec<ShardId>> = BTreeMap::new();
        for shard in map.shard_ids() {
            if let Some(zone) = self.critical_zone(map, shard) {
                by_zone.entry(zone).or_default().push(shard);
            }
        }
        for (zone, shards) in by_zone {
            warnings.push(format!(
                "losing zone {zone} would leave {} without a majority; surviving that takes running nodes in three \
                 zones and a replication factor of at least 3",
                name_shards(&shards)
            ));
        }
        let without_zone = map.nodes.values().filter(|entry| entry.zone.is_none());
        let names: Vec<&str> = without_zone.map(|entry| entry.name.as_str()).collect();
        if (1..map.nodes.len()).contains(&names.len()) {
            warnings.push(format!(
                "node.zone is not set on {}; each such node counts as a zone of its own",
                listed(&names)
            ));
        }
        let short = self.short_of_memory(map);
        if !short.is_empty() {
            let disk = match self.tier_sizes().is_empty() {
                true => "",
                false => ", or raise tiering.disk_limit",
            };
            warnings.push(format!(
                "no node has the memory for another replica of {}; add nodes or memory{disk}",
                name_shards(&short)
            ));
        }
        warnings
    }

    fn short_of_memory(&self, map: &ClusterMap) -> Vec<ShardId> {
        let config = PlanConfig::new(self.config.down_after);
        shards_without_memory(map, &self.observed(self.now), &config)
    }

    /// Refuses what the map rejects before it is forwarded: a format 1 leader would not answer.
    pub(super) fn refuse_replicas(&self, command: &AdminCommand) -> Option<String> {
        let &AdminCommand::Replicas(replicas) = command else {
            return None;
        };
        let map = self.map.as_ref()?;
        if map.format().lacks(Feature::Placement) {
            return Some(format!("ERR {}", meta::Rejected::ReplicasNeedFormat2));
        }
        with_replicas(map, replicas).err()
    }

    /// Answers [`AdminCommand::Replicas`]. Only the factor is recorded: the balancer adds or removes the voters.
    pub(super) fn set_replicas(
        &mut self,
        map: &ClusterMap,
        replicas: u32,
        now: Duration,
        actions: &mut Vec<Action>,
    ) -> Result<Value, String> {
        let changed = with_replicas(map, replicas)?;
        if replicas > map.replicas {
            self.check_capacity(&changed)?;
        }
        self.check_min_replicas(map, &changed)?;
        if replicas != map.replicas
            && self.change(
                Change::SetReplicas { replicas },
                Purpose::Plan,
                now,
                actions,
            )
        {
            let text = format!(
                "changing the replication factor from {} to {replicas}",
                map.replicas
            );
            self.log(false, text, actions);
        }
        let voters = changed.wanted_voters();
        let has_arrived = |shard: ShardId| {
            let leading = self.leading(shard).filter(|(_, it)| !it.change_pending);
            let membership = leading.and_then(|(_, it)| it.membership.as_ref());
            membership.is_some_and(|it| it.voters().count() == voters)
                && placed_voters(map, shard).count() == voters
        };
        let remaining = map.shard_ids().filter(|&shard| !has_arrived(shard)).count();
        Ok(json!({
            "done": replicas == map.replicas && remaining == 0,
            "replicas": replicas,
            "voters": voters,
            "remaining_shards": remaining,
        }))
    }

    /// Refuses a change after which writes would wait for fewer followers than `min-replicas-to-write` promises.
    pub(super) fn check_min_replicas(
        &self,
        map: &ClusterMap,
        changed: &ClusterMap,
    ) -> Result<(), String> {
        let promised = self.newest_settings.get("min-replicas-to-write");
        let promised = promised.and_then(|it| std::str::from_utf8(it).ok()?.parse().ok());
        let (voters, promised) = (changed.wanted_voters(), promised.unwrap_or(0_usize));
        let followers = voters / 2;
        if voters < map.wanted_voters() && followers < promised {
            return Err(format!(
                "ERR writes would wait for {followers} followers, but min-replicas-to-write is {promised}; lower that setting first"
            ));
        }
        Ok(())
    }

    /// Whether the nodes can hold the replicas of a map with a higher replication factor.
    fn check_capacity(&self, map: &ClusterMap) -> Result<(), String> {
        let replicas = map.replicas;
        let takes_replicas = |node: NodeId| {
            let status = self.status_of(node);
            map.nodes[&node].state == NodeState::Member
                && status.is_some_and(|it| !it.is_nearly_full() && !it.has_full_disk())
        };
        let usable = map
            .nodes
            .keys()
            .filter(|&&node| takes_replicas(node))
            .count();
        let is_new = |&node: &NodeId| self.is_up(node) && self.status_of(node).is_none();
        if usable < replicas as usize && map.nodes.keys().any(is_new) {
            return Err(
                "TRYAGAIN a node has not reported its status yet; nothing was changed".into(),
            );
        }
        if usable < replicas as usize {
            return Err(format!(
                "ERR a replication factor of {replicas} needs {replicas} nodes that are up, not draining and not low \
                 on disk space, but the cluster has {usable}; add nodes first; nothing was changed"
            ));
        }
        let short = self.short_of_memory(map);
        if short.is_empty() {
            return Ok(());
        }
        let data = self
            .shard_bytes()
            .into_values()
            .fold(0, u64::saturating_add);
        let limits = self.memory_limits().map(|(_, limit)| limit);
        Err(format!(
            "ERR no node has the memory for another replica of {}: one copy of the data takes {} MiB, and the nodes \
             have {} MiB together; add nodes or memory first; nothing was changed",
            name_shards(&short),
            data >> 20,
            limits.fold(0, u64::saturating_add) >> 20
        ))
    }
}

/// Names the limits of a node in an error.
pub(super) fn limit_allows(status: Option<&NodeStatus>) -> &'static str {
    match status.is_some_and(|it| it.tier.is_some()) {
        true => "memory and disk limits allow",
        false => "memory limit allows",
    }
}

fn with_replicas(map: &ClusterMap, replicas: u32) -> Result<ClusterMap, String> {
    let mut changed = map.clone();
    match changed.apply(&Change::SetReplicas { replicas }) {
        Ok(_) => Ok(changed),
        Err(rejected) => Err(format!("ERR {rejected}")),
    }
}

fn placed_voters(map: &ClusterMap, shard: ShardId) -> impl Iterator<Item = NodeId> {
    let placements = map.placements_of(shard).map(|(_, placement)| placement);
    placements
        .filter(|it| it.role == Role::Voter)
        .map(|it| it.node)
}

fn name_shards(shards: &[ShardId]) -> String {
    let numbers: Vec<u32> = shards.iter().map(|shard| shard.0).collect();
    let noun = if shards.len() == 1 { "shard" } else { "shards" };
    format!("{noun} {}", listed(&numbers))
}

fn listed(items: &[impl ToString]) -> String {
    let first: Vec<String> = items
        .iter()
        .take(LISTED_MAX)
        .map(ToString::to_string)
        .collect();
    match items.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// The cluster's `maxmemory`; 0 if it has none.
pub(super) fn maxmemory(map: &ClusterMap) -> usize {
    let text = Settings::get_encoded(&map.settings.bytes, "maxmemory");
    text.and_then(|text| str::from_utf8(text).ok()?.parse().ok())
        .unwrap_or(0)
}
