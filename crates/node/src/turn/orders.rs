//! Carries out the [orders](Order) that control, the background tasks and the driver send to a shard.

use std::time::Duration;

use base::ReplicaId;
use keyspace::ShardState;
use shard::{Config, MemberChange, Refusal, Shard, SnapshotMeta};

use super::environment::Context;
use super::outcomes::Outcomes;
use super::{Environment, Order, Turn};
use crate::snapshot::{InitialSnapshot, Unloaded, empty_keyspace};

impl Turn {
    /// Executes the orders. Those that replace the replica's state stay queued while a job uses it, or while a replica whose log has
    /// forked from the leader's has yet to save a snapshot for the operator.
    pub(super) fn execute_all(
        &mut self,
        orders: &mut Vec<Order>,
        cx: &mut Context<'_, impl Environment>,
    ) {
        if orders.is_empty() {
            return;
        }
        let mut may_replace = self.worker.is_free();
        for order in std::mem::take(orders) {
            may_replace &= !self.shard.as_ref().is_some_and(Shard::awaits_set_aside);
            match may_replace || !order.replaces_state() {
                true => self.execute(order, cx),
                false => orders.push(order),
            }
        }
    }

    fn execute(&mut self, order: Order, cx: &mut Context<'_, impl Environment>) {
        let now = cx.now().monotonic;
        let here = self.shard.as_ref().map(Shard::replica);
        match order {
            // The replica's own knowledge of its leader is newer than gossip.
            Order::Hint { leader } if here.is_none() || self.leader().is_none() => {
                self.routes.set_leader(leader);
            }
            Order::Progress(term, commit) => self.routes.note_progress(term, commit),
            Order::Placed(nodes) => self.routes.set_placed(nodes),
            Order::Relayed(taken) => self.events.end_relay(taken, now + self.config.heartbeat),
            Order::Busy(is_busy) => self.worker.note_leader_overdue(is_busy),
            Order::BusyThreshold(threshold) => {
                self.worker.set_threshold(threshold);
                if let Some(shard) = &mut self.shard {
                    shard.set_slice_steps(self.worker.slice_steps(&self.config));
                }
            }
            Order::OldMember(is_running) => self.admission.set_old_member(is_running),
            Order::Format(format) => {
                self.config.format = self.config.format.max(format);
                self.routes.set_format(self.config.format);
                self.shard.iter_mut().for_each(|it| it.raise_format(format));
            }
            Order::CatchUpBytes(bytes) => {
                self.config.catch_up_bytes = bytes;
                (self.shard.iter_mut()).for_each(|it| it.set_catch_up_bytes(bytes));
            }
            Order::Settings(settings) => {
                self.upkeep.set_settings(settings);
                // A node that has no state yet needs the limit to load its first snapshot.
                self.memory.node().set_maxmemory(self.upkeep.maxmemory());
            }
            Order::Shards(shards) => {
                self.memory.node().set_shards(shards as usize);
                self.routes.set_removed(self.config.shard.0 >= shards);
            }
            Order::Change { ticket, .. } if here.is_none() => {
                let leader = self.routes.leader();
                (cx.out.changes).push((ticket, Err(Refusal::NotLeader { leader })));
            }
            Order::Create { replica } if here != Some(replica) => {
                self.destroy(cx);
                let config = self.replica_config(replica, cx.env);
                self.set_replica(Shard::empty(config, now));
            }
            Order::Destroy { replica } if here == Some(replica) => self.destroy(cx),
            Order::Found { replica, meta } if replica > self.newest_replica => {
                let hash_seed = self.config.hash_seed;
                cx.out.initial = Some(InitialSnapshot {
                    replica,
                    meta,
                    hash_seed,
                });
            }
            // The guard keeps a replica from starting twice, which would make it forget its Raft votes.
            Order::Founded {
                replica,
                meta,
                bytes,
            } if replica > self.newest_replica => self.start_initial(replica, &meta, bytes, cx),
            // The snapshot file belongs to the named replica, so another replica cannot use the state.
            Order::Install {
                replica, keyspace, ..
            } if here != Some(replica) => cx.out.replaced.push(*keyspace),
            Order::Reload(unloaded, state) => {
                let effects = &mut self.effects;
                match &mut self.shard {
                    // A replica without a state has no job, so the keyspace is free.
                    Some(shard) if here == Some(unloaded.replica) && !shard.has_state() => {
                        cx.env.write_keyspace(|it| {
                            shard.reload(unloaded.position, *state, it, effects);
                        });
                    }
                    _ => effects.replaced.push(*state),
                }
            }
            order => self.pass_to_replica(order, now, cx),
        }
    }

    /// Carries out an order that only concerns the replica here. An order for another replica is dropped.
    fn pass_to_replica(
        &mut self,
        order: Order,
        now: Duration,
        cx: &mut Context<'_, impl Environment>,
    ) {
        let Some(shard) = &mut self.shard else { return };
        let (here, effects) = (shard.replica(), &mut self.effects);
        match order {
            Order::Change { ticket, change } => shard.propose_change(ticket, &change, effects),
            Order::Members(change) => cx
                .out
                .refused_changes
                .extend(shard.change_members(change).err()),
            Order::Remove { replica, voters } if shard.membership().voter_count() == voters => {
                let changed = shard.change_members(MemberChange::Remove { replica });
                cx.out.refused_changes.extend(changed.err());
            }
            Order::Lead(to) => self.hand_over.offer(shard, to, &self.config, now),
            Order::HandOver => self.hand_over.leave(shard, &self.config, now),
            Order::KeepLeading => self.hand_over.keep(shard, now),
            Order::Slow(slow, unfit) => shard.set_slow_nodes(slow, unfit),
            Order::Check(request) => shard.request_check(request),
            Order::KeepLog(after) => shard.keep_log(after),
            Order::ReadsWait => shard.note_waiting_reads(now),
            Order::CopiesWanted => shard.hurry(now),
            Order::Quarantine(replica) if replica == here => shard.quarantine(effects),
            Order::Held(replica, index) => shard.note_durable_quarantine(replica, index),
            Order::Retire => shard.retire(effects),
            Order::Reinstate(others) => shard.reinstate(&others),
            Order::Recover(survivors) => shard.recover(survivors),
            Order::Compare(replica, terms) if replica == here => shard.compare_with_leader(&terms),
            Order::SetAside(replica) if replica == here => shard.note_set_aside(),
            Order::SnapshotMade {
                replica,
                meta,
                bytes,
            } if replica == here => shard.note_snapshot(&meta, bytes),
            Order::SnapshotSent {
                replica,
                to,
                index,
                sent,
            } if replica == here => shard.note_sent(now, to, index, sent),
            Order::EntriesRead { replica, entries } if replica == here => {
                shard.entries_read(entries);
            }
            Order::FetchFailed => shard.incoming_failed(),
            Order::Unload {
                replica,
                transfer,
                meta,
            } if replica == here => {
                if let Some(position) = cx.env.write_keyspace(|it| shard.unload(&meta, it, effects))
                {
                    let maxmemory = self.upkeep.maxmemory();
                    cx.out.unloaded = Some(Unloaded {
                        replica,
                        transfer,
                        position,
                        maxmemory,
                    });
                }
            }
            Order::Install {
                meta,
                bytes,
                keyspace,
                ..
            } => {
                shard.install(now, meta, bytes, keyspace, effects);
            }
            // These orders are outdated: the guard of their match arm, above or in `execute`, did not hold.
            Order::Remove { .. }
            | Order::Quarantine(_)
            | Order::Compare(..)
            | Order::SetAside(_)
            | Order::SnapshotMade { .. }
            | Order::SnapshotSent { .. }
            | Order::EntriesRead { .. }
            | Order::Unload { .. }
            | Order::Hint { .. }
            | Order::Create { .. }
            | Order::Destroy { .. }
            | Order::Found { .. }
            | Order::Founded { .. } => {}
            Order::Progress(..)
            | Order::Placed(_)
            | Order::Relayed(_)
            | Order::Busy(_)
            | Order::BusyThreshold(_)
            | Order::Format(_)
            | Order::OldMember(_)
            | Order::CatchUpBytes(_)
            | Order::Settings(_)
            | Order::Shards(_)
            | Order::Reload(..) => unreachable!("`execute` carries it out"),
        }
    }

    /// Starts an initial voter of a new shard, whose snapshot is durable.
    fn start_initial(
        &mut self,
        replica: ReplicaId,
        meta: &SnapshotMeta,
        bytes: u64,
        cx: &mut Context<'_, impl Environment>,
    ) {
        self.destroy(cx);
        let mut state = empty_keyspace(self.config.shard, self.config.hash_seed);
        cx.env.write_keyspace(|keyspace| {
            state.events.want(keyspace.events.wanted());
            std::mem::swap(keyspace, &mut state);
        });
        let config = self.replica_config(replica, cx.env);
        self.set_replica(Shard::initial(config, meta, bytes, cx.now().monotonic));
    }

    fn replica_config(&self, replica: ReplicaId, env: &mut impl Environment) -> Config {
        Config {
            shard: self.config.shard,
            replica,
            node: self.config.node,
            heartbeat: self.config.heartbeat,
            election: self.config.election,
            patience: self.config.request_timeout,
            seed: env.draw(),
            lease: self.config.lease,
        }
    }

    /// Destroys the local replica and its state, if there is one.
    fn destroy(&mut self, cx: &mut Context<'_, impl Environment>) {
        let Some(shard) = self.shard.take() else {
            return;
        };
        let replica = shard.replica();
        // This node will not learn whether the replica's proposals were committed.
        shard.close(&mut self.effects);
        self.hand_over.end();
        self.routes.forget_replica();
        self.events.drop_subscribers();
        self.outcomes = Outcomes::default();
        self.upkeep.stop_sweeping();
        (self.log).forget(self.config.shard, replica, &mut self.effects);
        let mut state = ShardState::new(self.config.hash_seed);
        (cx.env).write_keyspace(|keyspace| std::mem::swap(keyspace, &mut state));
        cx.out.replaced.push(state);
    }
}
