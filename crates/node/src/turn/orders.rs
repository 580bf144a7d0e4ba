//! What control, the transfer of snapshots and whoever stops the node want of a shard.

use std::time::Duration;

use base::ReplicaId;
use keyspace::ShardState;
use shard::{Config, MemberChange, Refusal, Shard, SnapshotMeta};
use wal::{Body, Record};

use crate::startup::empty_keyspace;
use crate::transfer::InitialSnapshot;
use crate::turn::events::Subscribers;
use crate::turn::outcomes::Outcomes;
use crate::turn::outside::TurnClock;
use crate::turn::{Order, Outputs, Outside, Turn};

impl Turn {
    /// Leaves the orders that would replace a state which a job uses, or which is still to be set aside.
    pub(super) fn obey_all(
        &mut self,
        orders: &mut Vec<Order>,
        mut may_replace: bool,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        for order in std::mem::take(orders) {
            may_replace &= !self.shard.as_ref().is_some_and(Shard::awaits_set_aside);
            match may_replace || !order.replaces_state() {
                true => self.obey(order, clock, outside, out),
                false => orders.push(order),
            }
        }
    }

    fn obey(
        &mut self,
        order: Order,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        let now = clock.now(outside).monotonic;
        match order {
            Order::Hint { leader } => {
                // What a replica hears from its leader is newer than what is said.
                if self.shard.is_none() || (self.routes.leader().is_none() && !self.leads()) {
                    self.routes.believe(leader);
                }
            }
            Order::Progress(term, commit) => self.routes.reported = Some((term, commit)),
            Order::Relayed(taken) => (self.relay).end_request(taken, now + self.config.heartbeat),
            Order::Busy(is_busy) => self.scripts.is_leader_busy = is_busy,
            Order::BusyThreshold(threshold) => {
                self.scripts.threshold = threshold;
                self.adjust_slice();
            }
            Order::Placed(nodes) => self.routes.set_placed(nodes),
            Order::Slow(slow, unfit) => {
                if let Some(shard) = &mut self.shard {
                    shard.set_slow_nodes(slow, unfit);
                }
            }
            Order::KeepLeading => self
                .shard
                .iter()
                .for_each(|shard| self.hand_over.keep(shard, now)),
            Order::Format(format) => {
                self.config.format = self.config.format.max(format);
                self.routes.format = self.config.format;
                if let Some(shard) = &mut self.shard {
                    shard.raise_format(format);
                }
            }
            Order::Check(request) => {
                if let Some(shard) = &mut self.shard {
                    shard.request_check(request);
                }
            }
            Order::KeepLog(after) => {
                if let Some(shard) = &mut self.shard {
                    shard.keep_log(after);
                }
            }
            Order::ReadsWait => {
                if let Some(shard) = &mut self.shard {
                    shard.note_waiting_reads(now);
                }
            }
            Order::CopiesWanted => self.shard.iter_mut().for_each(|shard| shard.hurry(now)),
            Order::Quarantine(replica) => {
                if self.is_here(replica)
                    && let Some(shard) = &mut self.shard
                {
                    shard.quarantine(&mut self.effects);
                }
            }
            Order::Held(replica, index) => {
                (self.shard.iter_mut()).for_each(|it| it.note_durable_quarantine(replica, index));
            }
            Order::Retire => (self.shard.iter_mut()).for_each(|it| it.retire(&mut self.effects)),
            Order::Reinstate(others) => self.shard.iter_mut().for_each(|it| it.reinstate(&others)),
            Order::Recover(survivors) => {
                if let Some(shard) = &mut self.shard {
                    shard.recover(survivors);
                }
            }
            Order::Compare(replica, terms) => {
                if let Some(shard) = self.shard.as_mut().filter(|it| it.replica() == replica) {
                    shard.compare_with_leader(&terms);
                }
            }
            Order::SetAside(replica) => {
                if self.is_here(replica)
                    && let Some(shard) = &mut self.shard
                {
                    shard.note_set_aside();
                }
            }
            Order::Settings(settings) => self.note_settings(settings),
            Order::Change { ticket, change } => match &mut self.shard {
                Some(shard) => shard.propose_change(ticket, &change, &mut self.effects),
                None => {
                    let leader = self.routes.leader();
                    out.changes
                        .push((ticket, Err(Refusal::NotLeader { leader })));
                }
            },
            Order::Create { replica } => self.create(replica, clock, outside, out),
            Order::Found { replica, meta } => self.want_initial(replica, meta, out),
            Order::Founded {
                replica,
                meta,
                bytes,
            } => self.found(replica, (&meta, bytes), now, outside, out),
            Order::Shards(shards) => self.note_shards(shards),
            Order::CatchUpBytes(bytes) => self.set_catch_up_bytes(bytes),
            Order::Destroy { replica } => {
                if self.is_here(replica) {
                    self.destroy(outside, out);
                }
            }
            Order::Members(change) => {
                if let Some(shard) = &mut self.shard
                    && let Err(refused) = shard.change_members(change)
                {
                    out.not_done.push(refused);
                }
            }
            Order::Remove { replica, voters } => {
                let shard = self.shard.as_mut();
                if let Some(shard) =
                    shard.filter(|shard| shard.membership().voter_count() == voters)
                    && let Err(refused) = shard.change_members(MemberChange::Remove { replica })
                {
                    out.not_done.push(refused);
                }
            }
            Order::Lead(to) => {
                if let Some(shard) = &mut self.shard {
                    self.hand_over.offer(shard, to, &self.config, now);
                }
            }
            Order::HandOver => {
                if let Some(shard) = &mut self.shard {
                    self.hand_over.leave(shard, &self.config, now);
                }
            }
            Order::SnapshotMade {
                replica,
                meta,
                bytes,
            } => {
                if let Some(shard) = self
                    .shard
                    .as_mut()
                    .filter(|shard| shard.replica() == replica)
                {
                    shard.note_snapshot(&meta, bytes);
                }
            }
            Order::SnapshotSent {
                replica,
                to,
                index,
                sent,
            } => {
                if let Some(shard) = self
                    .shard
                    .as_mut()
                    .filter(|shard| shard.replica() == replica)
                {
                    shard.note_sent(now, to, index, sent);
                }
            }
            Order::EntriesRead { replica, entries } => {
                if let Some(shard) = self
                    .shard
                    .as_mut()
                    .filter(|shard| shard.replica() == replica)
                {
                    shard.entries_read(entries);
                }
            }
            Order::FetchFailed => self.shard.iter_mut().for_each(Shard::incoming_failed),
            Order::Unload {
                replica,
                transfer,
                meta,
            } => self.unload((replica, transfer), &meta, outside, out),
            Order::Reload(unloaded, state) => self.reload(unloaded, *state, outside),
            Order::Install {
                replica,
                meta,
                bytes,
                keyspace,
            } => {
                // The file on the disk is that replica's, of no use to another one.
                if let Some(shard) = self
                    .shard
                    .as_mut()
                    .filter(|shard| shard.replica() == replica)
                {
                    shard.install(now, meta, bytes, keyspace, &mut self.effects);
                } else {
                    out.replaced.push(*keyspace);
                }
            }
        }
    }

    fn is_here(&self, replica: ReplicaId) -> bool {
        let here = self.shard.as_ref().map(Shard::replica);
        here == Some(replica)
    }

    fn create(
        &mut self,
        replica: ReplicaId,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        if self.is_here(replica) {
            return;
        }
        self.destroy(outside, out);
        let config = self.replica_config(replica, outside);
        let now = clock.now(outside).monotonic;
        self.set_replica(Shard::empty(config, now));
    }

    fn set_catch_up_bytes(&mut self, bytes: usize) {
        self.config.catch_up_bytes = bytes;
        if let Some(shard) = &mut self.shard {
            shard.set_catch_up_bytes(bytes);
        }
    }

    fn want_initial(&self, replica: ReplicaId, meta: SnapshotMeta, out: &mut Outputs) {
        if replica > self.newest_replica {
            let hash_seed = self.config.hash_seed;
            out.initial = Some(InitialSnapshot {
                replica,
                meta,
                hash_seed,
            });
        }
    }

    fn found(
        &mut self,
        replica: ReplicaId,
        (meta, bytes): (&SnapshotMeta, u64),
        now: Duration,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        // A second start would forget its votes.
        if replica <= self.newest_replica {
            return;
        }
        self.destroy(outside, out);
        let mut state = empty_keyspace(self.config.shard, self.config.hash_seed);
        outside.write_keyspace(|keyspace| {
            state.events.want(keyspace.events.wanted());
            std::mem::swap(keyspace, &mut state);
        });
        let config = self.replica_config(replica, outside);
        self.set_replica(Shard::initial(config, meta, bytes, now));
    }

    fn replica_config(&self, replica: ReplicaId, outside: &mut impl Outside) -> Config {
        Config {
            shard: self.config.shard,
            replica,
            node: self.config.node,
            heartbeat: self.config.heartbeat,
            election: self.config.election,
            patience: self.config.patience,
            seed: outside.draw(),
            lease: self.config.lease,
        }
    }

    /// The replica here, if there is one, goes, and its state with it.
    fn destroy(&mut self, outside: &mut impl Outside, out: &mut Outputs) {
        let Some(shard) = self.shard.take() else {
            return;
        };
        // Whether what it took was committed, nobody here will know.
        let replica = shard.replica();
        shard.close(&mut self.effects);
        self.hand_over.end();
        self.subscribers = Subscribers::default();
        self.outcomes = Outcomes::default();
        self.seen = None;
        self.sweeping = false;
        // What comes next to the log is of another replica.
        self.effects.mark = None;
        for unpersisted in &mut self.unpersisted {
            unpersisted.mark = None;
        }
        // Its records that wait for space must not hold up the one that frees space.
        if self.log_state == super::LogState::Full && self.forgotten.is_empty() {
            self.effects.records.clear(0);
        }
        let record = Record {
            shard: self.config.shard,
            replica,
            body: Body::Forget,
        };
        self.effects.records.push(&record);
        self.effects.must_sync = true;
        self.forgotten.push(replica);
        let mut state = ShardState::new(self.config.hash_seed);
        outside.write_keyspace(|keyspace| std::mem::swap(keyspace, &mut state));
        out.replaced.push(state);
    }
}
