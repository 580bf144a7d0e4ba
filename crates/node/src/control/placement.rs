//! The balancer's inputs on sizes and memory, warnings about where replicas are, and changes of the replication factor.

use std::collections::BTreeMap;

use base::{Feature, NodeId, ShardId};
use cluster_map::{
    Change, ClusterMap, Move, NodeState, NodeStatus, Observed, PlanConfig, Role,
    shards_without_memory,
};
use keyspace::Measure;
use serde_json::{Value, json};

use super::orders::{Orders, Purpose};
use super::output::Output;
use super::view::View;
use crate::memory::replica_limit_bytes;
use crate::memory::tiers::{Sizes, spill_target_bytes, stored_limit_bytes};

/// A warning names at most this many shards or nodes.
const LISTED_MAX: usize = 8;

/// The size of each shard, from the replica that has applied the most.
pub(super) fn shard_bytes(view: &View) -> BTreeMap<ShardId, u64> {
    let mut newest: BTreeMap<ShardId, (u64, u64)> = BTreeMap::new();
    for (_, replica) in view.replicas() {
        let known = newest.entry(replica.shard).or_default();
        *known = (*known).max((replica.applied, replica.data_bytes));
    }
    let sizes = newest.into_iter();
    sizes.map(|(shard, (_, bytes))| (shard, bytes)).collect()
}

/// The sizes of each shard that is on a node with tiering, taken from its largest replica on such a node.
fn tier_sizes(view: &View) -> BTreeMap<ShardId, Sizes> {
    let tiered = view.statuses().filter(|(_, status)| status.tier.is_some());
    let mut all = Vec::from_iter(tiered.flat_map(|(_, status)| Sizes::reported(status)));
    all.sort_by_key(|(_, sizes)| sizes.bytes(Measure::Whole));
    all.into_iter().collect()
}

/// Returns a function that converts a node's memory limit into a limit on its total data, counting its disk if it has tiering. It
/// assumes that the same fraction of the node's data can spill as in the whole cluster. A shard that is on no node with tiering counts
/// as unable to spill. `stored` computes the limit on memory and disk together from the memory limit and the disk limit.
pub(super) fn with_disk<S: Fn(usize, u64) -> usize>(
    view: &View,
    stored: S,
) -> impl Fn(&NodeStatus, usize) -> u64 + use<S> {
    let (tiers, data) = (tier_sizes(view), shard_bytes(view));
    let has_tiering = view
        .map()
        .is_some_and(|map| map.format().has(Feature::Tiering));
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

/// For each live node that knows its process's memory limit: the data size that would exhaust that memory and, with tiering, its disk.
pub(super) fn memory_limits(view: &View) -> impl Iterator<Item = (NodeId, u64)> {
    let maxmemory = view.maxmemory();
    // With tiering, count memory only up to the spill target, because values beyond it move to disk.
    let with_disk = with_disk(view, move |process, disk| {
        spill_target_bytes(maxmemory, process).saturating_add(disk as usize)
    });
    view.statuses()
        .filter(|(_, status)| status.memory_limit_bytes > 0)
        .map(move |(node, it)| (node, with_disk(it, it.memory_limit_bytes as usize)))
}

/// The data size at which each live node evicts keys or refuses writes, if its shards are replicated.
pub(super) fn memory_guards(view: &View) -> BTreeMap<NodeId, u64> {
    let map = view.map();
    map.map_or_else(BTreeMap::new, |map| data_limits(view, map, 3))
}

/// The smallest memory limit for data among the live nodes.
pub(super) fn least_data_limit(view: &View) -> u64 {
    let limits = view
        .map()
        .into_iter()
        .flat_map(|map| data_memory(view, map, 3));
    limits.map(|it| it.2 as u64).min().unwrap_or(u64::MAX)
}

/// The memory that each live node has for data, if each shard has `replicas` replicas.
pub(super) fn data_memory<'c>(
    view: &'c View,
    map: &ClusterMap,
    replicas: usize,
) -> impl Iterator<Item = (NodeId, &'c NodeStatus, usize)> + use<'c> {
    let (maxmemory, shards) = (view.maxmemory(), map.shards as usize);
    view.statuses().filter_map(move |(node, status)| {
        let limit = replica_limit_bytes(maxmemory, Some(status), shards, replicas)?;
        Some((node, status, limit))
    })
}

fn data_limits(view: &View, map: &ClusterMap, replicas: usize) -> BTreeMap<NodeId, u64> {
    let with_disk = with_disk(view, stored_limit_bytes);
    let limits = data_memory(view, map, replicas);
    limits
        .map(|(node, status, memory)| (node, with_disk(status, memory)))
        .collect()
}

/// Refuses a move of a replica that would take the destination over its memory or disk limit, unless the source is as far over its own.
pub(super) fn check_memory_for_move(
    view: &View,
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
    let (replicas, status) = (map.wanted_voters(), view.status_of(to));
    let pinned = tier_sizes(view).into_iter();
    let pinned = pinned.map(|(shard, it)| (shard, it.bytes(Measure::Pinned) as u64));
    let memory = data_memory(view, map, replicas).map(|it| (it.0, it.2 as u64));
    check(
        "data that cannot spill",
        pinned.collect(),
        limit_allows(None),
        memory.collect(),
    )?;
    check(
        "data",
        shard_bytes(view),
        limit_allows(status),
        data_limits(view, map, replicas),
    )
}

/// A zone whose loss would leave the shard without a majority.
pub(super) fn critical_zone<'m>(
    view: &View,
    map: &'m ClusterMap,
    shard: ShardId,
) -> Option<&'m str> {
    let leading = view.leading(shard);
    let voters: Vec<NodeId> = match leading.and_then(|(_, it)| it.membership.as_ref()) {
        Some(membership) => membership.voters().map(|voter| voter.node).collect(),
        None => placed_voters(map, shard).collect(),
    };
    map.critical_zone(&voters)
}

pub(super) fn warnings(view: &View, observed: &Observed) -> Vec<String> {
    let Some(map) = view.map() else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    let mut by_zone: BTreeMap<&str, Vec<ShardId>> = BTreeMap::new();
    for shard in map.shard_ids() {
        if let Some(zone) = critical_zone(view, map, shard) {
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
    let short = short_of_memory(view, observed, map);
    if !short.is_empty() {
        let disk = match tier_sizes(view).is_empty() {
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

fn short_of_memory(view: &View, observed: &Observed, map: &ClusterMap) -> Vec<ShardId> {
    let config = PlanConfig::new(view.config().down_after);
    shards_without_memory(map, observed, &config)
}

/// Answers [`AdminCommand::Replicas`]. Only the replication factor is recorded: the balancer adds or removes the voters.
pub(super) fn set_replicas(
    view: &View,
    observed: &Observed,
    orders: &mut Orders,
    map: &ClusterMap,
    replicas: u32,
    out: &mut Output,
) -> Result<Value, String> {
    let changed = with_replicas(map, replicas)?;
    if replicas > map.replicas {
        check_capacity(view, observed, &changed)?;
    }
    check_min_replicas(view, map, &changed)?;
    if replicas != map.replicas
        && orders.propose(view, Change::SetReplicas { replicas }, Purpose::Plan, out)
    {
        let text = format!(
            "changing the replication factor from {} to {replicas}",
            map.replicas
        );
        out.info(text);
    }
    let voters = changed.wanted_voters();
    let has_arrived = |shard: ShardId| {
        let leading = view.leading(shard).filter(|(_, it)| !it.change_pending);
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
    view: &View,
    map: &ClusterMap,
    changed: &ClusterMap,
) -> Result<(), String> {
    let promised = view.newest_settings().get("min-replicas-to-write");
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
fn check_capacity(view: &View, observed: &Observed, map: &ClusterMap) -> Result<(), String> {
    let replicas = map.replicas;
    let takes_replicas = |node: NodeId| {
        let status = view.status_of(node);
        map.nodes[&node].state == NodeState::Member
            && status.is_some_and(|it| !it.is_nearly_full() && !it.has_full_disk())
    };
    let usable = map
        .nodes
        .keys()
        .filter(|&&node| takes_replicas(node))
        .count();
    let is_new = |&node: &NodeId| view.is_up(node) && view.status_of(node).is_none();
    if usable < replicas as usize && map.nodes.keys().any(is_new) {
        return Err("TRYAGAIN a node has not reported its status yet; nothing was changed".into());
    }
    if usable < replicas as usize {
        return Err(format!(
            "ERR a replication factor of {replicas} needs {replicas} nodes that are up, not draining and not low \
             on disk space, but the cluster has {usable}; add nodes first; nothing was changed"
        ));
    }
    let short = short_of_memory(view, observed, map);
    if short.is_empty() {
        return Ok(());
    }
    let data = shard_bytes(view).into_values().fold(0, u64::saturating_add);
    let limits = memory_limits(view).map(|(_, limit)| limit);
    Err(format!(
        "ERR no node has the memory for another replica of {}: one copy of the data takes {} MiB, and the nodes \
         have {} MiB together; add nodes or memory first; nothing was changed",
        name_shards(&short),
        data >> 20,
        limits.fold(0, u64::saturating_add) >> 20
    ))
}

/// The words by which an error message refers to a node's limits: memory and disk with tiering, and otherwise only memory.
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
