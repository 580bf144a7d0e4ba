//! What must come back by itself once nothing goes wrong any more.

use std::ops::Range;
use std::time::Duration;

use base::ShardId;
use cluster_map::ClusterMap;

use super::{Site, World};
use crate::history::{Call, Outcome};
use crate::invariants::{Invariant, indexes, state_digest, violated};
use crate::network::Machine;
use crate::op::{Op, Words};
use crate::plan::Plan;
use crate::scene::Event;

/// So long after the last fault each shard has a leader.
const LEADER_WITHIN: Duration = Duration::from_secs(3);
/// So long after it all replicas are equal, not counting the time that a resize waits for full disks.
pub(super) const EQUAL_WITHIN: Duration = Duration::from_secs(30);
/// A node asks to join once a second, and the answer takes some round trips.
const JOIN_RETRY: Duration = Duration::from_millis(1_250);
/// How often recovery is checked.
const EVERY: Duration = Duration::from_millis(250);
/// The newest point of the archive is at most this old at the end.
pub(super) const POINT_WITHIN: Duration = Duration::from_secs(4);

/// How recovery goes.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// The faults are over.
    is_quiet: bool,
    /// Leaders were looked for in time.
    had_leaders: bool,
}

fn quiet_since(plan: &Plan) -> Duration {
    plan.turmoil.1 + plan.late_packets() + plan.founded_within() + LEADER_WITHIN
}

/// The period after the faults in which applies are slow; empty unless the plan has slow applies. It is longer than all
/// timeouts of a node, and shorter than that of a client.
pub(super) fn apply_stall(plan: &Plan) -> Range<Duration> {
    let lasts = Duration::from_secs(plan.apply_allowance.map_or(0, |_| 4));
    quiet_since(plan)..quiet_since(plan) + lasts
}

impl World {
    /// From when on requests are served.
    pub(super) fn quiet_since(&self) -> Duration {
        quiet_since(&self.plan)
    }

    /// Looks how the cluster does; whether the run is over.
    pub(super) fn look(&mut self) -> bool {
        let now = self.scene.now();
        let quiet_since = self.plan.turmoil.1;
        if !self.health.is_quiet {
            self.health.is_quiet = true;
            self.heal();
        }
        if !self.health.had_leaders && now >= self.quiet_since() {
            let without = (0..self
                .newest_map()
                .map_or(self.plan.shards, |map| map.slots.shards()))
                .map(ShardId)
                .find(|&shard| !self.has_leader(shard));
            self.health.had_leaders = without.is_none();
            // At the first look one may just be handing over.
            if let Some(shard) = without
                && now >= self.quiet_since() + EVERY
                && (self.scene.damage_met_at).is_none_or(|at| now >= at + LEADER_WITHIN)
            {
                self.scene.judge(violated(
                    Invariant::Liveness,
                    format!(
                        "shard {} has no leader {:?} after the last fault",
                        shard.0,
                        self.quiet_since() - quiet_since
                    ),
                ));
                return false;
            }
        }
        let is_late = |site: &&Site| self.must_be_up(site, now) && !site.is_serving();
        if let Some(site) = self.sites.iter().find(is_late) {
            let (machine, late) = (site.machine.0, now - quiet_since);
            let text = format!("m{machine} does not serve {late:?} after the last fault");
            self.scene.judge(violated(Invariant::Liveness, text));
            return false;
        }
        let is_done =
            self.health.had_leaders && self.clients.are_done() && self.transactions.are_done();
        self.relieve_resize(EVERY);
        let limit = EQUAL_WITHIN + self.shortages.resize_waited;
        match self.differs().or_else(|| self.excess()) {
            None if is_done => return true,
            Some(what) if now >= quiet_since + limit => {
                self.scene.judge(violated(
                    Invariant::Liveness,
                    format!("{limit:?} after the last fault {what}"),
                ));
                return false;
            }
            _ => {}
        }
        self.scene.after(EVERY, Event::Look);
        false
    }

    /// The archive can be restored, and has a recent point unless the format or a full disk prevents that.
    pub(super) fn check_archive(&mut self) -> Result<(), crate::invariants::Violation> {
        let scene = &mut self.scene;
        scene.store.check(&scene.witness)?;
        let since = scene.now().saturating_sub(POINT_WITHIN);
        let lacked_room = scene.no_room.is_some_and(|(_, last)| last >= since);
        let is_recent = scene.store.last_point >= Some(since);
        if !self.plan.archive || is_recent || lacked_room || self.newest_map().is_none() {
            return Ok(());
        }
        let mut processes = self.sites.iter().filter_map(|it| it.process.as_ref());
        let error = processes.find_map(|it| it.archive_error());
        let text = format!("the archive has got no point for {POINT_WITHIN:?}: {error:?}");
        violated(Invariant::Liveness, text)
    }

    /// The newest map that a running node has.
    pub(super) fn newest_map(&self) -> Option<&ClusterMap> {
        let maps = self
            .sites
            .iter()
            .filter_map(|it| it.process.as_ref()?.map());
        maps.max_by_key(|map| map.epoch)
    }

    fn has_leader(&self, shard: ShardId) -> bool {
        self.sites
            .iter()
            .filter_map(|site| site.process.as_ref()?.shard(shard))
            .any(|(turn, _)| turn.leads())
    }

    /// Why the replicas are not what they should be, if they are not.
    pub(super) fn differs(&self) -> Option<String> {
        let processes = || self.sites.iter().filter_map(|site| site.process.as_ref());
        let (mut settings, mut libraries) = (None, None);
        let map = self.newest_map();
        if let Some(resize) = map.and_then(ClusterMap::resize) {
            return Some(format!("a resize has not ended: {resize:?}"));
        }
        // Equal replicas do not show that a node without one has received the last message.
        if processes().any(|it| self.scene.now().saturating_sub(it.published_at()) < EVERY) {
            return Some("a publication is in flight".into());
        }
        let mut all = processes().flat_map(|process| process.replicas());
        if let Some(map) = map.filter(|map| map.resizing.version > 0)
            && let Some((replica, _)) = all.find(|(it, _)| !map.is_current(it.id(), it.replica()))
        {
            return Some(format!("removed shard {} has a replica", replica.id().0));
        }
        for shard in (0..map.map_or(self.plan.shards, |map| map.shards)).map(ShardId) {
            let replicas = || {
                processes().filter_map(move |process| {
                    let (turn, keyspace) = process.shard(shard)?;
                    Some((process, turn.shard()?, keyspace))
                })
            };
            let leaders = replicas().filter(|(_, replica, _)| replica.is_leader());
            let Some((_, leader, state)) = leaders.max_by_key(|(_, replica, _)| replica.term())
            else {
                return Some(format!("shard {} has no leader", shard.0));
            };
            let version = state.settings().data_version();
            if *settings.get_or_insert(version) != version {
                return Some(format!("shard {} lacks settings", shard.0));
            }
            if *libraries.get_or_insert(state.scripts.libraries()) != state.scripts.libraries() {
                return Some(format!(
                    "shard {} has other function libraries than shard 0",
                    shard.0
                ));
            }
            if !state.locks.is_empty() || !state.locks.decisions.is_empty() {
                return Some(format!("shard {} keeps {:?}", shard.0, state.locks));
            }
            let (applied, digest) = (leader.applied(), state_digest(state));
            if applied != leader.last_index() {
                return Some(format!(
                    "shard {} has entries that are not applied",
                    shard.0
                ));
            }
            for member in leader.membership().members() {
                let found = replicas().find(|(process, replica, _)| {
                    process.identity().node == member.node && replica.replica() == member.replica
                });
                let Some((_, replica, state)) = found else {
                    // A wiped node stays a member. If its successor was removed, no node may be left to take over its vote.
                    let entry = map.and_then(|it| it.nodes.get(&member.node));
                    let mut running = processes().map(|it| it.identity().node);
                    if entry.is_some_and(|it| it.state == cluster_map::NodeState::Member)
                        && self
                            .sites
                            .iter()
                            .all(|it| it.process.is_some() || !it.is_wanted())
                        && running.all(|it| {
                            it != member.node && leader.membership().of_node(it).is_some()
                        })
                        && leader.membership().members().len() <= self.wanted_voters().1
                    {
                        continue;
                    }
                    return Some(format!(
                        "replica {} of shard {} is nowhere",
                        member.replica.0, shard.0
                    ));
                };
                if replica.applied() != applied || state_digest(state) != digest {
                    return Some(format!(
                        "replica {} of shard {} is at entry {}, its leader at {applied}",
                        member.replica.0,
                        shard.0,
                        replica.applied()
                    ));
                }
                if !indexes::are_ready(state) {
                    return Some(format!(
                        "replica {} of shard {} lacks an index",
                        member.replica.0, shard.0
                    ));
                }
            }
            let voters = leader.membership().voters().count();
            let (least, most) = self.wanted_voters();
            if voters < least || voters > most {
                return Some(format!(
                    "shard {} has {voters} voters, and should have {least} to {most}",
                    shard.0
                ));
            }
            let learners = leader.membership().learners().count();
            if learners > usize::from(voters == 1) {
                return Some(format!("shard {} has a learner still", shard.0));
            }
            if voters + learners == 1 && self.wants_standby() {
                return Some(format!("shard {} has no standby", shard.0));
            }
        }
        if let Some(slow) = processes().find(|it| self.plan.progress.is_some() && it.is_slow()) {
            return Some(format!(
                "node {} still counts as slow",
                slow.identity().node
            ));
        }
        let unready = processes().find(|process| process.is_serving() && !process.is_ready());
        unready.map(|process| format!("node {} is not ready", process.identity().node))
    }

    /// Whether at least two members run in a cluster that keeps standbys.
    fn wants_standby(&self) -> bool {
        let processes = self.sites.iter().filter_map(|site| site.process.as_ref());
        let members = processes.filter(|process| {
            process.map().is_some_and(|map| {
                let state = map
                    .nodes
                    .get(&process.identity().node)
                    .map(|entry| entry.state);
                map.replicas > 1 && state == Some(cluster_map::NodeState::Member)
            })
        });
        members.count() >= 2
    }

    /// How many voters a shard should have at least, for the nodes that run, and at most, for all that stay.
    fn wanted_voters(&self) -> (usize, usize) {
        let processes = || self.sites.iter().filter_map(|site| site.process.as_ref());
        let Some(map) = self.newest_map() else {
            return (0, 0);
        };
        let runs = |node| processes().any(|process| process.identity().node == node);
        let entries = map.nodes.iter();
        let usable = entries
            .filter(|(node, entry)| entry.state == cluster_map::NodeState::Member && runs(**node));
        let least = cluster_map::wanted_voters(map.replicas, usable.count());
        (least, map.wanted_voters())
    }

    /// Whether a node must be serving there at that time: one was started, and the cluster has not removed or rejected it.
    fn must_be_up(&self, site: &Site, at: Duration) -> bool {
        let has_joined = site.serving_since.is_some_and(|since| since <= at);
        // Joining changes the map, so it takes a leader of shard 0 that has space.
        let had_space = self.shortages.last_of_map().unwrap_or_default() + LEADER_WITHIN;
        let since = match has_joined {
            true => self.quiet_since(),
            false => self.quiet_since().max(had_space) + JOIN_RETRY,
        };
        site.is_wanted() && at >= since
    }

    /// Whether commands that were sent there at that time must succeed.
    pub(super) fn must_serve(
        &self,
        machine: Machine,
        called: Duration,
        commands: &[Words],
    ) -> bool {
        self.must_be_up(&self.sites[machine.index()], called)
            && (self.scene.damage_met_at).is_none_or(|at| called >= at + LEADER_WITHIN)
            && !self.shortages.excuse(machine, called, commands)
    }

    /// See [`Progress::check`](crate::invariants::progress::Progress::check).
    pub(super) fn check_progress(
        &mut self,
        machine: Machine,
        called: Duration,
        commands: u32,
        has_failed: bool,
    ) {
        if let Some(progress) = self.plan.progress.filter(|_| called < self.plan.turmoil.1) {
            self.scene.judge(progress.check(
                machine,
                (called, self.scene.now()),
                commands,
                has_failed,
            ));
        }
    }

    /// Once all is well, requests are served.
    pub(super) fn check_service(&mut self, call: usize, outcome: &Outcome) {
        let Call {
            called, op, key, ..
        } = self.history.calls[call];
        self.check_progress(
            self.clients.machines[call],
            called,
            1,
            !matches!(outcome, Outcome::Answered(..)),
        );
        if matches!(op, Op::PopUntilGone(_)) || matches!(outcome, Outcome::Answered(..)) {
            return;
        }
        if self.must_serve(self.clients.machines[call], called, &[op.words(key)]) {
            self.scene.judge(violated(
                Invariant::Liveness,
                format!(
                    "a request of {:.4}, long after the last fault, ended with {outcome:?}",
                    called.as_secs_f64()
                ),
            ));
        }
    }
}
