//! Builds the reply to `PICCOLO STATUS`.

use std::collections::BTreeMap;

use base::{NodeId, ShardId};
use cluster_map::{ClusterMap, Member, Membership, NodeState, Observed, ReplicaStatus, Role};
use status::{Cluster, Node, Replica, Shard, Status};

use super::replicas::busy_warning;
use super::{Control, placement, resize};

impl Control {
    pub(super) fn report(&self) -> Status {
        let (view, map) = (&self.view, self.view.map());
        let sizes = placement::shard_bytes(view);
        let shards = map.map_or_else(Vec::new, |map| {
            map.shard_ids()
                .map(|shard| self.report_shard(map, shard, sizes.get(&shard).copied()))
                .collect()
        });
        let observed = self.balancer.observe(view, &self.health);
        let mut warnings = self.warnings(&observed);
        let backup = view
            .archive()
            .map(|(it, since)| it.report(view.wall(), view.now().saturating_sub(*since)));
        let (backup, warning) = backup.unzip();
        warnings.extend(warning.flatten());
        let nodes = self.report_nodes();
        warnings.extend(nodes.iter().filter_map(super::clocks::warning));
        let leaders = view
            .leaders()
            .iter()
            .filter_map(|(shard, _)| view.leading(shard));
        Status {
            backup,
            imports: super::imports::report(leaders.flat_map(|(_, it)| &it.imports), view.wall()),
            cluster: Cluster {
                id: view.cluster().map(|cluster| cluster.to_string()),
                state: self.cluster_state().to_string(),
                forming: self.state.forming().map(str::to_owned),
                epoch: view.epoch(),
                shards: map.map(|map| map.shards),
                replicas: map.map(|map| map.replicas),
                format: map.map(|map| map.formats),
            },
            node: view.node().to_string(),
            time_unix_ms: view.wall().millis(),
            ready: self.readiness.is_ready(),
            warnings,
            conflicts: self.conflicts.report(),
            nodes,
            shards,
            resize: map.and_then(|map| resize::report(view, &observed, map)),
            spanning: map.map_or_else(Vec::new, |map| self.resizer.report_spanning(view, map)),
            suggested_shards: map.and_then(|map| resize::suggested_shards(view, map)),
        }
    }

    fn warnings(&self, observed: &Observed) -> Vec<String> {
        let (view, map) = (&self.view, self.view.map());
        let mut warnings = placement::warnings(view, observed);
        warnings.extend(view.shared_names().into_values());
        warnings.extend(self.conflicts.outdated_warnings(view));
        warnings.extend(self.upgrade.refusal(view).map(str::to_owned));
        warnings.extend(self.health.warnings(view));
        let busy = view.leaders().iter().filter(|(_, leader)| leader.is_busy);
        warnings.extend(busy.map(|(shard, _)| busy_warning(shard)));
        for (node, entry) in map.iter().flat_map(|map| &map.nodes) {
            warnings.extend(
                view.status_of(*node)
                    .into_iter()
                    .flat_map(|it| tier_warnings(&entry.name, it)),
            );
            let saved = view.status_of(*node).map(|status| &status.set_aside);
            warnings.extend(saved.filter(|it| !it.is_empty()).map(|path| format!(
                "{} had acknowledged writes that the other replicas have lost, as by a restored disk or a power failure. Its data of \
                 that time is in {path}: `piccolo import {path} --verify` compares it. To clear this, move or delete those files",
                entry.name
            )));
        }
        warnings
    }

    fn report_nodes(&self) -> Vec<Node> {
        let Some(map) = self.view.map() else {
            return self.report_met();
        };
        let limits =
            placement::data_memory(&self.view, map, map.wanted_voters().min(map.nodes.len()));
        let limits = BTreeMap::from_iter(limits.map(|(node, _, bytes)| (node, bytes as u64)));
        map.nodes
            .iter()
            .map(|(&node, entry)| {
                let state = match entry.state {
                    NodeState::Member => "member",
                    NodeState::Draining => "draining",
                    NodeState::Leaving => "leaving",
                };
                let (status, health) =
                    (self.view.status_of(node), self.health.of(&self.view, node));

                let placed = map.shard_ids().filter_map(|it| map.placed_on(it, node));
                Node {
                    id: node.to_string(),
                    name: entry.name.clone(),
                    zone: entry.zone.clone(),
                    address: Some(entry.address.clone()),
                    redis: Some(entry.redis.clone()),
                    version: Some(entry.version.clone()),
                    format: Some(entry.formats),
                    incarnation: entry.incarnation.0,
                    state: Some(state.into()),
                    alive: Some(self.view.is_up(node)),
                    down_since_unix_ms: self
                        .recorder
                        .down_since(&self.view, node)
                        .map(base::Timestamp::millis),
                    round_trip_us: self.view.peers().round_trip_us(node),
                    clock_error_ms: self.view.is_up(node).then(|| self.clocks.error_ms(node)),
                    replicas: Some(placed.count()),
                    data_bytes: status.map(|status| {
                        let sizes = status.replicas.iter().map(|replica| replica.data_bytes);
                        sizes.fold(0, u64::saturating_add)
                    }),
                    shards_led: Some(self.view.leaders().count_on(node)),
                    disk_free_bytes: status.map(|status| status.disk_free_bytes),
                    disk_total_bytes: status.map(|status| status.disk_total_bytes),
                    memory_bytes: status.map(|status| status.memory_bytes),
                    memory_limit_bytes: status.map(|it| it.memory_limit_bytes).filter(|it| *it > 0),
                    used_memory_bytes: status
                        .filter(|_| entry.formats > 4)
                        .map(|it| it.used_memory_bytes),
                    data_limit_bytes: limits.get(&node).copied(),
                    refuses_writes: status.map(|status| status.refuses_writes),
                    refuses_writes_for_memory: status.map(|_| health.refuses_for_memory),
                    slow: health.slowness.map(|it| it.resource.name().into()),
                    sick: status.map(|_| health.slowness.is_some_and(|it| it.is_sick)),
                    tiering: status.and_then(|it| it.tier.as_ref()).map(report_tiers),
                }
            })
            .collect()
    }

    /// This node and its connected peers, for a status without a map.
    fn report_met(&self) -> Vec<Node> {
        let local = self.view.local();
        let this = Node {
            id: local.node.to_string(),
            name: local.name.clone(),
            zone: local.zone.clone(),
            address: Some(local.address.clone()),
            redis: Some(local.redis.clone()),
            version: Some(local.version.clone()),
            incarnation: local.incarnation.0,
            alive: Some(true),
            ..Node::default()
        };
        let others = self.view.peers().alive().map(|(node, peer)| Node {
            id: node.to_string(),
            name: peer.info.name.clone(),
            address: Some(peer.info.address.clone()),
            incarnation: peer.info.incarnation.0,
            alive: Some(true),
            round_trip_us: self.view.peers().round_trip_us(node),
            ..Node::default()
        });
        std::iter::once(this).chain(others).collect()
    }

    fn report_shard(&self, map: &ClusterMap, shard: ShardId, data_bytes: Option<u64>) -> Shard {
        let leading = self.view.leading(shard).map(|(_, leading)| leading);
        let leader = self.view.leaders().get(&shard).map(|leader| leader.node);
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
        let of_role = |role: Role| -> Vec<Replica> {
            membership
                .members()
                .iter()
                .filter(|member| member.role == role)
                .map(|member| self.report_replica(map, shard, member, leading))
                .collect()
        };
        let ranges = map.slots.ranges_of(shard);
        let [last_check, last_mismatch] = self.checks.report(&self.view, map, shard);
        Shard {
            shard: shard.0,
            slots: Some(
                ranges
                    .map(|it| [it.first.number(), it.last.number()])
                    .collect(),
            ),
            leader: leader.map(|node| node.to_string()),
            leader_name: leader.and_then(|node| name_of(map, node)),
            term: leading.map(|leading| leading.term),
            last: leading.map(|leading| leading.last),
            commit: leading.map(|leading| leading.commit),
            applied: leading.map(|leading| leading.applied),
            change_pending: leading.map(|leading| leading.change_pending),
            busy: leading.map(|leading| leading.busy),
            keys_in_doubt: leading.map(|leading| leading.keys_in_doubt.clone()),
            data_bytes,
            critical_zone: placement::critical_zone(&self.view, map, shard).map(str::to_owned),
            members_from: leading.map_or("plan", |_| "leader").into(),
            voters: of_role(Role::Voter),
            learners: of_role(Role::Learner),
            last_check,
            last_mismatch,
        }
    }

    fn report_replica(
        &self,
        map: &ClusterMap,
        shard: ShardId,
        member: &Member,
        leading: Option<&ReplicaStatus>,
    ) -> Replica {
        let own = self.view.replica_on(member.node, shard, member.replica);
        let lag = leading.and_then(|leading| {
            if leading.replica == member.replica {
                return Some(0);
            }
            let progress = leading
                .progress
                .iter()
                .find(|progress| progress.replica == member.replica)?;
            // If the follower has acknowledged nothing to this leader, as when its disk hangs, use the applied index from its own
            // status.
            let known = own
                .filter(|_| progress.matched == 0)
                .map_or(progress.matched, |it| it.applied);
            Some(leading.last.saturating_sub(known))
        });
        Replica {
            replica: member.replica.0,
            node: member.node.to_string(),
            name: name_of(map, member.node),
            alive: Some(self.view.is_up(member.node)),
            applied: own.map(|status| status.applied),
            lag,
            quarantined: own.map(|status| status.quarantined),
            forked: own.map(|status| status.forked),
            stuck: self.state.is_stuck(&self.view, shard, member.replica),
        }
    }
}

fn report_tiers(tier: &cluster_map::TierStatus) -> status::Tiering {
    status::Tiering {
        hot_bytes: tier.memory_bytes(),
        pinned_bytes: tier.pinned_bytes(),
        cold_bytes: tier.cold_bytes(),
        disk_bytes: tier.disk.used_bytes,
        disk_limit_bytes: tier.disk.limit_bytes,
        disk_full: tier.disk.is_full,
        used_ratio: tier.usage.used_permille as f64 / 1e3,
        hit_rate: tier.usage.hit_rate(),
        read_mean_us: Some(tier.usage.read_micros).filter(|it| *it > 0),
        damaged_reads: tier.usage.damaged_reads,
    }
}

fn tier_warnings(name: &str, status: &cluster_map::NodeStatus) -> Vec<String> {
    let mut warnings = Vec::new();
    if status.tier.as_ref().is_some_and(|it| it.disk.is_full) {
        warnings.push(format!(
            "{name} cannot move values to disk: free space on it, or raise tiering.disk_limit"
        ));
    }
    for replica in status.replicas.iter().filter(|it| it.damage.is_some()) {
        let shard = replica.shard.0;
        warnings.push(format!(
            "{name} has found a damaged value of shard {shard} on its disk; see `piccolo events`"
        ));
    }
    warnings
}

fn name_of(map: &ClusterMap, node: NodeId) -> Option<String> {
    Some(map.nodes.get(&node)?.name.clone())
}
