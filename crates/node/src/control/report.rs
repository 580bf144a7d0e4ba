//! What an operator sees of the cluster.
//!
//! ```text
//! {"cluster": {"id", "state", "forming", "epoch", "shards", "replicas", "format"},
//!  "node": id of the node that tells, "ready": whether it has caught up since its start,
//!  "warnings": [text], "conflicts": [{"this": side, "other": side, "addresses", "message", "advice"}],
//!  "nodes": [{"id", "name", "address", "redis", "version", "format", "incarnation", "state", "alive",
//!             "zone", "round_trip_us", "replicas", "data_bytes", "shards_led",
//!             "disk_free_bytes", "disk_total_bytes", "memory_bytes", "refuses_writes"}],
//!  "shards": [{"shard", "leader", "leader_name", "term", "last", "commit", "applied", "change_pending", "busy",
//!              "data_bytes", "critical_zone", "members_from", "voters": [replica], "learners": [replica], "last_check", "last_mismatch",
//!              "slots": [[first, last]]}],
//!  "resize": {"shards", "slots", "slots_moved", "bytes", "bytes_moved", "step", "waiting"}, "suggested_shards"}
//! side: {"id", "age_seconds", "keys", "keys_complete"}
//! replica: {"replica", "node", "name", "alive", "applied", "lag", "quarantined", "forked", "stuck"}
//! ```
//!
//! Ids of nodes and of the cluster are texts. What is not known is null: most of a shard without a leader, the
//! figures of a node that is not alive. `lag` counts the entries that a replica lacks of its leader's log. Where nobody leads who could
//! tell the members of a shard, they are those that there should be: `members_from` is then `plan`, else `leader`.

use base::{NodeId, ShardId};
use meta::{ClusterMap, Member, Membership, NodeState, ReplicaStatus, Role};
use serde_json::{Value, json};

use super::Control;
use super::resize::ranges_report;

impl Control {
    pub(super) fn report(&self) -> Value {
        let map = self.map.as_ref();
        let sizes = self.shard_bytes();
        let shards = map.map_or_else(Vec::new, |map| {
            map.shard_ids()
                .map(|shard| self.report_shard(map, shard, sizes.get(&shard).copied()))
                .collect()
        });
        let mut warnings = self.placement_warnings();
        let busy = self.leaders.iter().filter(|(_, leader)| leader.is_busy);
        warnings.extend(busy.map(|(shard, _)| busy_warning(*shard)));
        json!({
            "cluster": {
                "id": self.cluster.map(|cluster| cluster.to_string()),
                "state": self.cluster_state().to_string(),
                "forming": self.forming,
                "epoch": self.epoch(),
                "shards": map.map(|map| map.shards),
                "replicas": map.map(|map| map.replicas),
                "format": map.map(|map| map.formats),
            },
            "node": self.node().to_string(),
            "ready": self.readiness.is_ready,
            "warnings": warnings,
            "conflicts": self.conflicts.report(),
            "nodes": self.report_nodes(),
            "shards": shards,
            "resize": map.and_then(|map| self.report_resize(map)),
            "suggested_shards": map.and_then(|map| self.suggested_shards(map)),
        })
    }

    fn report_nodes(&self) -> Vec<Value> {
        let Some(map) = &self.map else {
            return self.report_met();
        };
        map.nodes
            .iter()
            .map(|(&node, entry)| {
                let state = match entry.state {
                    NodeState::Member => "member",
                    NodeState::Draining => "draining",
                    NodeState::Leaving => "leaving",
                };
                let status = self.status_of(node);
                let led = self
                    .leaders
                    .values()
                    .filter(|leader| leader.node == node)
                    .count();
                json!({
                    "id": node.to_string(),
                    "name": entry.name,
                    "zone": entry.zone,
                    "address": entry.address,
                    "redis": entry.redis,
                    "version": entry.version,
                    "format": entry.formats,
                    "incarnation": entry.incarnation.0,
                    "state": state,
                    "alive": self.is_up(node),
                    "round_trip_us": self.round_trip_us(node),
                    "replicas": map
                        .shard_ids()
                        .filter(|&shard| map.placed_on(shard, node).is_some())
                        .count(),
                    "data_bytes": status.filter(|_| entry.formats > 1).map(|status| {
                        let sizes = status.replicas.iter().map(|replica| replica.data_bytes);
                        sizes.fold(0, u64::saturating_add)
                    }),
                    "shards_led": led,
                    "disk_free_bytes": status.map(|status| status.disk_free_bytes),
                    "disk_total_bytes": status.map(|status| status.disk_total_bytes),
                    "memory_bytes": status.map(|status| status.memory_bytes),
                    "refuses_writes": status.map(|status| status.refuses_writes),
                })
            })
            .collect()
    }

    /// The nodes that this one knows of without a map.
    fn report_met(&self) -> Vec<Value> {
        let local = &self.config.local;
        let this = json!({
            "id": local.node.to_string(),
            "name": local.name,
            "zone": local.zone,
            "address": local.address,
            "redis": local.redis,
            "version": local.version,
            "incarnation": local.incarnation.0,
            "state": null,
            "alive": true,
        });
        let others = self.peers.alive().map(|(node, peer)| {
            json!({
                "id": node.to_string(),
                "name": peer.info.name,
                "address": peer.info.address,
                "incarnation": peer.info.incarnation.0,
                "state": null,
                "alive": true,
                "round_trip_us": self.round_trip_us(node),
            })
        });
        std::iter::once(this).chain(others).collect()
    }

    fn round_trip_us(&self, node: NodeId) -> Option<u64> {
        let round_trip = self.round_trips.get(&node)?;
        u64::try_from(round_trip.as_micros()).ok()
    }

    fn report_shard(&self, map: &ClusterMap, shard: ShardId, data_bytes: Option<u64>) -> Value {
        let leading = self.leading(shard).map(|(_, leading)| leading);
        let leader = self.leaders.get(&shard).map(|leader| leader.node);
        let placed = || {
            let members = map.placements_of(shard).map(|(replica, placement)| Member {
                replica,
                node: placement.node,
                role: placement.role,
            });
            Membership::new(members)
        };
        let membership = leading
            .and_then(|leading| leading.membership.clone())
            .unwrap_or_else(placed);
        let of_role = |role: Role| -> Vec<Value> {
            membership
                .members()
                .iter()
                .filter(|member| member.role == role)
                .map(|member| self.report_replica(map, shard, member, leading))
                .collect()
        };
        let [last_check, last_mismatch] = self.report_checks(map, shard);
        json!({
            "shard": shard.0,
            "slots": ranges_report(map.slots.ranges_of(shard)),
            "leader": leader.map(|node| node.to_string()),
            "leader_name": leader.and_then(|node| name_of(map, node)),
            "term": leading.map(|leading| leading.term),
            "last": leading.map(|leading| leading.last),
            "commit": leading.map(|leading| leading.commit),
            "applied": leading.map(|leading| leading.applied),
            "change_pending": leading.map(|leading| leading.change_pending),
            "busy": leading.map(|leading| leading.busy),
            "data_bytes": data_bytes,
            "critical_zone": self.critical_zone(map, shard),
            "members_from": match leading.is_some() {
                true => "leader",
                false => "plan",
            },
            "voters": of_role(Role::Voter),
            "learners": of_role(Role::Learner),
            "last_check": last_check,
            "last_mismatch": last_mismatch,
        })
    }

    fn report_replica(
        &self,
        map: &ClusterMap,
        shard: ShardId,
        member: &Member,
        leading: Option<&ReplicaStatus>,
    ) -> Value {
        let own = self.replica_on(member.node, shard, member.replica);
        let lag = leading.and_then(|leading| {
            if leading.replica == member.replica {
                return Some(0);
            }
            let progress = leading
                .progress
                .iter()
                .find(|progress| progress.replica == member.replica)?;
            Some(leading.last.saturating_sub(progress.matched))
        });
        json!({
            "replica": member.replica.0,
            "node": member.node.to_string(),
            "name": name_of(map, member.node),
            "alive": self.is_up(member.node),
            "applied": own.map(|status| status.applied),
            "lag": lag,
            "quarantined": own.map(|status| status.quarantined),
            "forked": own.map(|status| status.forked),
            "stuck": self.is_stuck(shard, member.replica),
        })
    }
}

pub(super) fn busy_warning(shard: ShardId) -> String {
    format!(
        "shard {} is busy: a script has run for longer than busy-reply-threshold; try SCRIPT KILL or FUNCTION KILL",
        shard.0
    )
}

fn name_of(map: &ClusterMap, node: NodeId) -> Option<&str> {
    Some(map.nodes.get(&node)?.name.as_str())
}
