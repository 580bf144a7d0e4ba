//! The turns of a node's shards, and what comes of them.

use std::time::Duration;

use base::ShardId;
use keyspace::{Class, Classes};
use node::Outputs;

use super::Process;
use super::environment::SimEnvironment;
use crate::clock::MachineClock;
use crate::invariants::{minority, stable_leader};
use crate::planted::Planted;
use crate::scene::Scene;

impl Process {
    /// What this node tells of itself.
    pub(super) fn status(&self) -> cluster_map::NodeStatus {
        let replicas = self.shards.values().filter_map(|host| host.turn.status());
        let (resident, limit) = self.memory_bytes();
        cluster_map::NodeStatus {
            epoch: 0,
            incarnation: self.identity().incarnation,
            disk_free_bytes: 1 << 30,
            disk_total_bytes: 1 << 31,
            memory_bytes: resident as u64,
            memory_limit_bytes: limit as u64,
            used_memory_bytes: self
                .started
                .as_ref()
                .map_or(0, |it| it.1.used_bytes() as u64),
            refuses_writes: self.log.as_ref().is_some_and(|log| log.is_full()),
            set_aside: String::new(),
            tier: self.started.as_ref().and_then(|it| it.1.tier_status()),
            replicas: replicas.collect(),
        }
    }

    /// Takes a turn of a shard and hands out what comes of it.
    pub(super) fn turn(&mut self, shard: ShardId, clock: &MachineClock, scene: &mut Scene) {
        let machine = self.home.machine;
        let (Some(host), Some(log)) = (self.shards.get_mut(&shard), self.log.as_mut()) else {
            return;
        };
        let mut out = Outputs::default();
        let led = (host.turn.leads(), host.turn.leader());
        let term = host.turn.shard().map_or(0, shard::Shard::term);
        let pause_in_read = scene.pause_in_read(machine);
        if self.settings.has_pubsub {
            (host.keyspace.events).want(Classes::default().with(Class::String));
        }
        let mut env = SimEnvironment {
            clock,
            clock_limits: self.clock_limits,
            now: scene.now(),
            paused: Duration::ZERO,
            pause_in_read,
            log,
            keyspace: &mut host.keyspace,
            is_lent: host.turn.is_applying()
                && host.inputs.job.as_ref().is_none_or(shard::JobDone::is_open),
            chance: &mut self.chance,
            interest: self.front.listeners.interest.get(),
            records: Vec::new(),
        };
        if !host.turn.run(&mut host.inputs, &mut env, &mut out) {
            self.due.remove(&shard);
        }
        match out.next_turn {
            Some(at) => self.next_turns.insert(shard, at),
            None => self.next_turns.remove(&shard),
        };
        let (paused, records) = (env.paused, env.records);
        if log.is_full() {
            self.was_full_at = Some(scene.now());
        }
        let lacks_majority = |it: &shard::Shard| !it.others_take(shard::Priority::Freeing);
        if host.turn.leads() && (log.is_full() || host.turn.shard().is_some_and(lacks_majority)) {
            scene.note_no_room();
        }
        if paused > Duration::ZERO {
            scene.pauses_in_read.remove(&machine);
            self.paused = paused;
        }
        let judged = scene.witness.records(&records);
        scene.judge(judged);
        let mut lease_until = Duration::ZERO;
        if let Some(replica) = host.turn.shard() {
            if replica.term() != term {
                host.term_since = scene.now();
            }
            lease_until = replica.lease_until();
            if scene.has(Planted::ReadWithoutLease) && replica.is_leader()
                || scene.has(Planted::LeaseAsFlag) && clock.monotonic(scene.now()) < lease_until
            {
                lease_until = Duration::MAX;
            }
            if scene.has(Planted::LeaseOnStaleClock) && lease_until != Duration::ZERO {
                lease_until = lease_until.saturating_add(4 * self.settings.election);
            }
            let judged = scene.witness.turned(replica, &host.keyspace, self.home);
            scene.judge(judged);
            if self.settings.spares_majority {
                scene.judge(minority::check_time(shard, &host.keyspace, scene.now()));
            }
            if led.0 && replica.may_have_diverged() {
                scene.damage_met_at = Some(scene.now());
            }
            let stall = &self.settings.apply_stall;
            if led.0 && !stall.is_empty() && scene.now() >= stall.start && !scene.is_in_disaster {
                scene.judge(stable_leader::check(replica, term));
            }
            // One that is alone has a lease for good, and none once it is not alone.
            let until = match replica.lease_until() {
                Duration::MAX => Duration::ZERO,
                until => clock.when(until),
            };
            let judged = scene.witness.lease(replica, until, scene.now());
            scene.judge(judged);
        }
        host.lease.publish(host.turn.shard(), lease_until);
        if let Some(replica) = host.turn.shard()
            && scene.has(Planted::OwnTermSuffices)
        {
            host.lease.set_report(shard::TermReport {
                term: replica.term(),
                leads: replica.shows_all(),
                voters: [host.turn.config().node].into(),
            });
        }
        self.front.is_due |= self.front.port.reads.borrow().awaits_apply;
        if (host.turn.leads(), host.turn.leader()) != led {
            let (leads, term) = (host.turn.leads(), host.turn.shard().map(shard::Shard::term));
            if leads && scene.has(Planted::LocksLostByNewLeader) && host.job.is_none() {
                super::steps::lose_locks(&mut host.keyspace);
            }
            if leads || led.0 {
                scene.note(|| {
                    let what = if leads { "leads" } else { "leads no more" };
                    format!("m{} {what} shard {} in term {term:?}", machine.0, shard.0)
                });
            }
        }
        if paused > Duration::ZERO {
            self.halted = Some((shard, out));
        } else {
            self.hand_out(shard, out, scene);
        }
    }

    pub(super) fn hand_out(&mut self, shard: ShardId, mut out: Outputs, scene: &mut Scene) {
        self.advance_linking(shard, out.link_task.take(), scene);
        if let Some(job) = out.job.take() {
            self.begin_job(shard, job, scene);
        }
        for fetch in out.fetches.drain(..).chain(out.read_fetches.drain(..)) {
            self.begin_fetch(shard, fetch, scene);
        }
        self.deliver_events(shard, &mut out, scene);
        for response in out.responses.drain(..) {
            self.respond(response, scene);
        }
        let mut last = self.host(shard).dispatched;
        node::dispatch::outputs(&mut self.driver(scene), shard, &mut out, &mut last);
        self.host(shard).dispatched = last;
    }
}
