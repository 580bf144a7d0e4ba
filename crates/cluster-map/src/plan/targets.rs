//! Which nodes should have a voter of which shard.
//!
//! The choice begins with what is there, replicas on their way included, and changes as little as it can.
//! So a move that has begun is chosen again by the next call. Each new one either spreads a shard over more zones, or
//! keeps its zones as they are and lowers the sum of the nodes' squared weights: that is why it comes to an end.
//!
//! A zone that is down counts like any nodes that are down. After `down_after` its voters are rebuilt in the other zones, as
//! far as their nodes stay below the memory guard. They move back when the zone returns.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base::{Feature, NodeId, ShardId};

use super::load::Load;
use super::view::View;
use crate::{NodeState, Role, wanted_voters};

/// For each shard the nodes that should have its voters.
pub(super) struct Targets {
    shards: BTreeMap<ShardId, Target>,
    /// The shards that should have a voter on each node, summed up.
    load: BTreeMap<NodeId, Load>,
    /// How many more replicas each node may begin to catch up with.
    free: BTreeMap<NodeId, usize>,
}

/// The nodes that should have the voters of one shard.
pub(super) struct Target {
    /// How many voters there should be.
    pub(super) wanted: usize,
    /// As many nodes.
    pub(super) nodes: BTreeSet<NodeId>,
    /// Nodes that have a voter and should not, but may keep it if no other can take it.
    reluctant: BTreeSet<NodeId>,
    /// The node that keeps a non-voting copy beside a sole voter.
    pub(super) standby: Option<NodeId>,
    /// Whether it would get a voter or a standby on another node, if one had the memory.
    pub(super) lacks_memory: bool,
    /// One replica.
    size: Load,
}

impl Target {
    /// The nodes that should have a replica, voting or not.
    pub(super) fn holders(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().copied().chain(self.standby)
    }

    /// How many of its other nodes are in the zone of that one.
    fn zone_peers(&self, view: &View<'_>, node: NodeId) -> usize {
        view.map.zone_peers(node, self.nodes.iter().copied())
    }

    /// Whether moving the voter leaves the shard spread over zones at least as well.
    fn keeps_zones(&self, view: &View<'_>, from: NodeId, to: NodeId) -> bool {
        let others = self.nodes.iter().copied().filter(|&node| node != from);
        view.map.zone_peers(to, others) <= self.zone_peers(view, from)
    }

    /// A format 1 balancer removes such a learner, so there is none while one may lead.
    fn wants_standby(&self, view: &View<'_>) -> bool {
        self.wanted == 1 && view.map.replicas > 1 && view.map.format().has(Feature::Placement)
    }

    /// The other one of two nodes. An operator's move ends first, as it waits for its source to have no replica.
    fn choose_standby(&mut self, view: &View<'_>, shard: ShardId) {
        if !self.wants_standby(view) || view.wish(shard).is_some() {
            return;
        }
        let others = view.map.nodes.keys().copied();
        let mut others = others.filter(|node| !self.nodes.contains(node));
        // It ends up with a replica of every shard.
        let sizes = (0..view.map.shards).map(|it| view.shard_bytes(ShardId(it)));
        let bytes = sizes.fold(0, u64::saturating_add);
        self.standby = others
            .clone()
            .find(|&node| match view.map.placed_on(shard, node) {
                None => view.takes_replicas(node) && view.fits_memory(node, bytes),
                Some((_, placement)) => {
                    placement.role == Role::Learner
                        && view.state(node) != Some(NodeState::Leaving)
                        && !view.is_gone(node)
                }
            });
        let is_too_small = |node| view.takes_replicas(node) && !view.fits_memory(node, bytes);
        self.lacks_memory |= self.standby.is_none() && others.any(is_too_small);
    }
}

impl Targets {
    /// The targets that give each shard the voters it needs, without optional moves.
    pub(super) fn required(view: &View<'_>) -> Targets {
        let mut targets = Targets {
            shards: BTreeMap::new(),
            load: BTreeMap::new(),
            free: free_places(view),
        };
        for shard in view.map.shard_ids() {
            let target = holders(view, shard);
            for node in &target.nodes {
                targets.load.entry(*node).or_default().add(target.size);
            }
            targets.shards.insert(shard, target);
        }
        for shard in view.map.shard_ids() {
            targets.shrink(view, shard);
        }
        for shard in view.map.shard_ids() {
            targets.fill(view, shard);
            targets.target(shard).choose_standby(view, shard);
        }
        targets
    }

    pub(super) fn of(&self, shard: ShardId) -> &Target {
        &self.shards[&shard]
    }

    /// Takes one of the places for replicas that catch up on the node, if one is free.
    pub(super) fn take_place(&mut self, node: NodeId) -> bool {
        let free = self.free.entry(node).or_default();
        let taken = *free > 0;
        *free -= usize::from(taken);
        taken
    }

    /// Drops nodes until there are as many as wanted.
    fn shrink(&mut self, view: &View<'_>, shard: ShardId) {
        while self.of(shard).nodes.len() > self.of(shard).wanted {
            let Some(node) = self.superfluous(view, shard) else {
                return;
            };
            self.remove(shard, node);
        }
    }

    /// The node that can best be done without: in the zone with the most of them, the one with the most to carry, and of several one whose
    /// replica does not vote yet, or does not lead. But while there are too many voters a dead one goes,
    /// whatever it carries: it only makes the majority larger. A sole voter never trades places with its standby.
    fn superfluous(&self, view: &View<'_>, shard: ShardId) -> Option<NodeId> {
        let target = self.of(shard);
        let seen = view.shard(shard);
        let role = |node: NodeId| {
            let member = seen.and_then(|seen| seen.membership.of_node(node));
            member.map(|member| member.role)
        };
        let is_voter = |node: NodeId| role(node) == Some(Role::Voter);
        let voters = target.nodes.iter().filter(|&&node| is_voter(node)).count();
        let dead_first = voters > target.wanted;
        target.nodes.iter().copied().max_by_key(|&node| {
            (
                dead_first && is_voter(node) && !view.is_live(node),
                target.wants_standby(view) && !is_voter(node),
                target.zone_peers(view, node),
                self.load(node).weight,
                !is_voter(node),
                seen.is_none_or(|seen| seen.leader_node != node),
                node,
            )
        })
    }

    /// Adds nodes until there are as many as wanted, or as many as memory allows.
    fn fill(&mut self, view: &View<'_>, shard: ShardId) {
        let mut added = Vec::new();
        while self.of(shard).nodes.len() < self.of(shard).wanted {
            let target = self.of(shard);
            let may =
                |node: &NodeId| !target.nodes.contains(node) && !target.reluctant.contains(node);
            let wished = view.wish(shard).map(|wish| wish.to).filter(may);
            let candidates = || receivers(view).filter(may);
            let others = target.reluctant.difference(&target.nodes).copied();
            let kept = others
                .min_by_key(|&node| (!view.is_live(node), target.zone_peers(view, node), node));
            // Standing in for a zone that may return is not worth refusing writes for.
            let fits = |&node: &NodeId| {
                let bytes = self.load(node).bytes + target.size.bytes;
                let peers = |node| target.zone_peers(view, node);
                match kept.is_some_and(|kept| peers(node) > peers(kept)) {
                    true => view.fits_guard(node, bytes),
                    false => view.fits_memory(node, bytes),
                }
            };
            let chosen =
                wished.or_else(|| self.best_receiver(view, target, candidates().filter(fits)));
            let lacks_memory = chosen.is_none() && candidates().next().is_some();
            self.target(shard).lacks_memory |= lacks_memory;
            let Some(node) = chosen.or(kept) else { break };
            self.add(shard, node);
            added.push(node);
        }
        let target = self.target(shard);
        if target.lacks_memory {
            // Aim at an odd number that can be reached, but give up no voter.
            let voters = view
                .shard(shard)
                .map_or(target.wanted, |seen| seen.membership.voters().count());
            let possible = wanted_voters(view.map.replicas, target.nodes.len());
            target.wanted = target.wanted.min(possible.max(voters));
            while self.of(shard).nodes.len() > self.of(shard).wanted
                && let Some(node) = added.pop()
            {
                self.remove(shard, node);
            }
            self.shrink(view, shard);
        }
    }

    /// In the zone with the fewest of the shard's voters, the node with the least to carry.
    fn best_receiver(
        &self,
        view: &View<'_>,
        target: &Target,
        candidates: impl Iterator<Item = NodeId>,
    ) -> Option<NodeId> {
        candidates.min_by_key(|&node| (target.zone_peers(view, node), self.load(node).weight, node))
    }

    /// Moves voters of shards in which nothing else is going on: to zones that have fewer of them, and then from the nodes
    /// with the most to those with the least, as long as that evens out the spread.
    pub(super) fn improve(&mut self, view: &View<'_>) {
        let mut settled: BTreeSet<ShardId> = view
            .map
            .shard_ids()
            .filter(|&shard| self.is_settled(view, shard))
            .collect();
        // No more moves than can begin now: what the others should be is better decided later.
        let mut free = self.free.clone();
        settled.retain(|&shard| {
            let Some((from, to)) = self.zone_move(view, shard) else {
                return true;
            };
            if let Some(free) = free.get_mut(&to).filter(|free| **free > 0) {
                *free -= 1;
                self.remove(shard, from);
                self.add(shard, to);
            }
            false
        });
        // The loads include what such a shard cannot carry out, and `shrink` would undo a move that they call for.
        if view.map.shard_ids().any(|it| self.is_stuck(view, it)) {
            return;
        }
        while let Some((shard, from, to)) = self.evening_move(view, &settled, &free) {
            self.remove(shard, from);
            self.add(shard, to);
            free.entry(to).and_modify(|free| *free -= 1);
            settled.remove(&shard);
        }
    }

    /// Whether the shard should be on other nodes, and has no leader to take it there.
    fn is_stuck(&self, view: &View<'_>, shard: ShardId) -> bool {
        let placed = view.map.placements_of(shard).map(|(_, it)| it.node);
        view.shard(shard).is_none()
            && placed.collect::<BTreeSet<_>>() != self.of(shard).holders().collect()
    }

    /// A move to a zone that has at least two voters fewer than the source's.
    fn zone_move(&self, view: &View<'_>, shard: ShardId) -> Option<(NodeId, NodeId)> {
        let target = self.of(shard);
        let from = self.superfluous(view, shard)?;
        let peers = target.zone_peers(view, from);
        if peers == 0 {
            return None;
        }
        let candidates = receivers(view).filter(|&node| {
            !target.nodes.contains(&node)
                && target.zone_peers(view, node) < peers
                && view.fits_memory(node, self.load(node).bytes + target.size.bytes)
        });
        Some((from, self.best_receiver(view, target, candidates)?))
    }

    fn evening_move(
        &self,
        view: &View<'_>,
        settled: &BTreeSet<ShardId>,
        free: &BTreeMap<NodeId, usize>,
    ) -> Option<(ShardId, NodeId, NodeId)> {
        let mut most: Vec<NodeId> = view.serving().collect();
        most.sort_by_key(|&node| (Reverse(self.load(node).weight), node));
        let mut least: Vec<NodeId> = receivers(view)
            .filter(|node| free.get(node).is_some_and(|&free| free > 0))
            .collect();
        least.sort_by_key(|&node| (self.load(node).weight, node));
        let lightest = self.load(*least.first()?);
        most.retain(|&from| self.load(from).outweighs(lightest));
        most.into_iter().find_map(|from| {
            let on_source = settled.iter().copied();
            let on_source: Vec<ShardId> = on_source
                .filter(|&shard| self.of(shard).nodes.contains(&from))
                .collect();
            least
                .iter()
                .find_map(|&to| Some((self.best_shard(view, &on_source, from, to)?, from, to)))
        })
    }

    /// The shard whose move evens out the two nodes best; of several, one that the source does not lead.
    fn best_shard(
        &self,
        view: &View<'_>,
        shards: &[ShardId],
        from: NodeId,
        to: NodeId,
    ) -> Option<ShardId> {
        let (source, receiver) = (self.load(from), self.load(to));
        if !source.outweighs(receiver) {
            return None;
        }
        let movable = shards.iter().filter_map(|&shard| {
            let target = self.of(shard);
            let gain = source.gain(receiver, target.size)?;
            let bytes = receiver.bytes + target.size.bytes;
            // A node that is over its limit may use up the margin of the receiver.
            let relieves = view.is_over_guard(from, source.bytes)
                && !view.is_over_guard(to, bytes)
                && view.fits_memory(to, bytes);
            let may = !target.nodes.contains(&to)
                && target.keeps_zones(view, from, to)
                && (relieves || view.fits_guard(to, bytes));
            let leads = || {
                view.shard(shard)
                    .is_some_and(|seen| seen.leader_node == from)
            };
            may.then(|| (Reverse(gain), leads(), shard))
        });
        movable.min().map(|(_, _, shard)| shard)
    }

    /// Whether the shard has exactly the voters that it should have, all healthy, and nothing under way.
    pub(super) fn is_settled(&self, view: &View<'_>, shard: ShardId) -> bool {
        let Some(seen) = view.shard(shard) else {
            return false;
        };
        let target = self.of(shard);
        let members = seen.membership.members();
        !seen.change_pending
            && view.wish(shard).is_none()
            && target.standby.is_none()
            // The learner of a move would become the standby that does not fit.
            && !(target.lacks_memory && target.wants_standby(view))
            && members.len() == target.nodes.len()
            && view.map.placements_of(shard).count() == members.len()
            && members.iter().all(|member| {
                member.role == Role::Voter
                    && target.nodes.contains(&member.node)
                    && view.placement(shard, member.replica).is_some()
                    && view.is_healthy(seen, member)
            })
    }

    fn target(&mut self, shard: ShardId) -> &mut Target {
        self.shards
            .get_mut(&shard)
            .expect("every shard of the map has a target")
    }

    fn load(&self, node: NodeId) -> Load {
        self.load.get(&node).copied().unwrap_or_default()
    }

    fn add(&mut self, shard: ShardId, node: NodeId) {
        self.target(shard).nodes.insert(node);
        let size = self.of(shard).size;
        self.load.entry(node).or_default().add(size);
    }

    fn remove(&mut self, shard: ShardId, node: NodeId) {
        self.target(shard).nodes.remove(&node);
        let size = self.of(shard).size;
        self.load.entry(node).or_default().remove(size);
    }
}

/// The nodes that may get a further replica now, memory aside.
fn receivers(view: &View<'_>) -> impl Iterator<Item = NodeId> {
    let nodes = view.map.nodes.keys().copied();
    nodes.filter(|&node| view.takes_replicas(node))
}

/// The nodes that have a replica of the shard, or will have one, and how many voters they and those that
/// could have one allow.
fn holders(view: &View<'_>, shard: ShardId) -> Target {
    let seen = view.shard(shard);
    let wish = view.wish(shard);
    let mut nodes = BTreeSet::new();
    let mut reluctant = BTreeSet::new();
    for (replica, placement) in view.map.placements_of(shard) {
        let role = match seen {
            None => placement.role,
            Some(seen) => match (seen.membership.get(replica), placement.role) {
                (Some(member), _) => member.role,
                (None, Role::Learner) => Role::Learner,
                (None, Role::Voter) => continue, // It was removed from the shard.
            },
        };
        let node = placement.node;
        let stays = matches!(
            view.state(node),
            Some(NodeState::Member | NodeState::Draining)
        );
        let is_sent_off = wish.is_some_and(|wish| wish.from == node);
        if stays && !view.is_gone(node) && !is_sent_off {
            nodes.insert(node);
        } else if stays && role == Role::Voter {
            reluctant.insert(node);
        }
    }
    // Voters that the map does not know cannot stay, but they count until others are there.
    for member in seen.iter().flat_map(|seen| seen.membership.voters()) {
        let stays = matches!(
            view.state(member.node),
            Some(NodeState::Member | NodeState::Draining)
        );
        if stays && view.placement(shard, member.replica).is_none() {
            reluctant.insert(member.node);
        }
    }
    let possible: BTreeSet<NodeId> = receivers(view)
        .take(view.map.replicas as usize)
        .chain(nodes.iter().copied())
        .chain(reluctant.iter().copied())
        .collect();
    let possible = wanted_voters(view.map.replicas, possible.len());
    // That a node is away, or takes nothing right now, is no reason to give up a copy that is there.
    let voters = seen.iter().flat_map(|seen| seen.membership.voters());
    let kept = voters.filter(|voter| {
        view.state(voter.node)
            .is_some_and(|state| state != NodeState::Leaving)
    });
    Target {
        wanted: possible.max(view.map.wanted_voters().min(kept.count())),
        nodes,
        reluctant,
        standby: None,
        lacks_memory: false,
        size: Load::of_shard(view, shard),
    }
}

fn free_places(view: &View<'_>) -> BTreeMap<NodeId, usize> {
    let mut free: BTreeMap<NodeId, usize> = view
        .map
        .nodes
        .keys()
        .map(|&node| (node, view.config.learners_per_node))
        .collect();
    for shard in view.map.shard_ids() {
        for (replica, placement) in view.map.placements_of(shard) {
            if view.is_catching_up(shard, replica, placement) {
                let free = free.entry(placement.node).or_default();
                *free = free.saturating_sub(1);
            }
        }
    }
    free
}
