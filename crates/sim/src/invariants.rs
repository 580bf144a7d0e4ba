//! What must hold, whatever goes wrong. One property per file; [`Witness`] sees all of the cluster, which no
//! node does, and hands each what it needs.
//!
//! All is learned from outside: from the records that replicas hand to their logs, from what they say of
//! themselves after each turn, and from their state.

mod acknowledged;
pub mod calls;
mod election_safety;
mod expiry;
pub mod indexes;
mod leader_completeness;
mod leases;
mod log_matching;
pub mod minority;
mod monotonic;
mod one_cluster;
pub mod oracle;
mod ownership;
mod pipelines;
mod placement;
mod power_loss;
pub mod progress;
pub mod pubsub;
mod queues;
mod replay;
mod replica_identity;
pub mod stable_leader;
mod state_machine;
mod timeline;

pub use self::state_machine::digest as state_digest;

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use base::{ClusterId, ReplicaId, ShardId};
use keyspace::ShardState;
use shard::Shard;
use wal::{Body, Record};

use crate::history::History;
use crate::linearizability::register::Clocks;
use crate::linearizability::{self, Verdict};
use crate::network::Machine;
use crate::pipeline;
use crate::plan::Plan;

/// A promise that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Which.
    pub invariant: Invariant,
    /// What was seen.
    pub text: String,
}

/// The promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// There is one leader per term.
    ElectionSafety,
    /// Logs that agree on an entry agree on all before it.
    LogMatching,
    /// A leader has all that was committed.
    LeaderCompleteness,
    /// Nobody leads while one who led before has a lease.
    Leases,
    /// Replicas apply the same entries and come to the same state.
    StateMachineSafety,
    /// Term, vote, commit and applied index never go back.
    Monotonic,
    /// A replica's id is never used by another copy.
    ReplicaIdentity,
    /// Each point of the archive restores the state that the shards had.
    Archive,
    /// There is one cluster per list of hosts.
    OneCluster,
    /// Each slot has exactly one owner, which has its keys.
    Ownership,
    /// The cluster map has every voter.
    Placement,
    /// What was acknowledged is committed, once; what was refused is not.
    Acknowledged,
    /// What was pushed to a queue goes to one who waits for it, once, and nobody waits while it lies there.
    Queues,
    /// A client learns the outcome of its write while it, its node and a majority live.
    Delivery,
    /// See [`progress`].
    Progress,
    /// Pipelines have no holes and no ghost writes, and their transactions, scripts and reads are consistent.
    Pipelines,
    /// No key expires early, and what was gone is not seen again.
    Expiry,
    /// Clients cannot tell the cluster from one copy that does one thing at a time.
    Linearizability,
    /// The same for transactions over several keys.
    Serializability,
    /// Requests of the whole command table get the replies of one keyspace, and leave its state.
    Oracle,
    /// A search index equals one that is built anew from the keys.
    Indexes,
    /// SCAN, DBSIZE and RANDOMKEY see every key that exists throughout.
    Scan,
    /// A write runs at a time that some clock showed, and not before the last write of its keys.
    Time,
    /// An export, a save or a wait covers the writes that were acknowledged before it began.
    Barrier,
    /// An export shows all shards at one moment.
    Cut,
    /// A call gets only its own answers, one per node.
    Calls,
    /// A subscriber receives a gapless run of one order until it is disconnected.
    PubSub,
    /// After the faults, leaders are elected and replicas become equal.
    Liveness,
    /// A slow command causes no election.
    StableLeader,
    /// A node starts on any disk that it left, unless what was on it rotted.
    Startup,
    /// Data stays within its limit, `OOM` means no effect, and only eviction removes keys.
    Memory,
    /// A disaster takes no key or library that the surviving replicas have.
    Survival,
    /// Nothing panics.
    Panic,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.text)
    }
}

/// Fails the run for that reason.
pub fn violated<T>(invariant: Invariant, text: String) -> Result<T, Violation> {
    Err(Violation { invariant, text })
}

/// A copy of a shard, as all others know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaKey {
    /// The shard.
    pub shard: ShardId,
    /// The replica.
    pub replica: ReplicaId,
}

/// An entry as the witness remembers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) term: u64,
    pub(crate) payload: Rc<[u8]>,
}

/// What was seen of a replica.
#[derive(Debug, Default)]
pub(crate) struct ReplicaLog {
    /// The last entry of which only the place is known; those before are in a snapshot.
    pub(crate) base: (u64, u64),
    /// The entries after it, as they were handed to the log.
    pub(crate) entries: BTreeMap<u64, Entry>,
}

impl ReplicaLog {
    fn term(&self, index: u64) -> Option<u64> {
        if index == self.base.0 {
            return Some(self.base.1);
        }
        self.entries.get(&index).map(|entry| entry.term)
    }
}

/// Sees everything.
#[derive(Debug, Default)]
pub struct Witness {
    /// The steps of pipelines whose coordinator has learnt that they were killed.
    pub killed: std::collections::BTreeSet<crate::pipeline::Tag>,
    /// The values that killed scripts of the multi-key workload were to append.
    pub killed_appends: std::collections::BTreeSet<u64>,
    /// What exports, saves and waits have returned.
    pub calls: calls::NodeCalls,
    /// What searches have met.
    pub searches: indexes::SearchCounts,
    /// What was published and received.
    pub pubsub: pubsub::PubSub,
    logs: BTreeMap<ReplicaKey, ReplicaLog>,
    election: election_safety::ElectionSafety,
    matching: log_matching::LogMatching,
    machine: state_machine::StateMachine,
    monotonic: monotonic::Monotonic,
    identities: replica_identity::ReplicaIdentity,
    leases: leases::Leases,
    clusters: one_cluster::OneCluster,
    ownership: ownership::Ownership,
    placement: placement::Placement,
    power: power_loss::PowerLoss,
    /// Replaces the checks of logs and replicas, once a disaster has lost committed entries.
    timeline: Option<timeline::Timeline>,
}

/// Where a replica lives: which disk of which machine, and which process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Home {
    /// The machine.
    pub machine: Machine,
    /// How many disks it had before.
    pub disk: u32,
    /// The process, counted over the whole run.
    pub process: u64,
}

impl Witness {
    /// A replica hands records to its log.
    ///
    /// # Errors
    /// [`Violation`]; so do all others here.
    pub fn records(&mut self, mut bytes: &[u8]) -> Result<(), Violation> {
        while !bytes.is_empty() && self.timeline.is_none() {
            let Ok(record) = Record::decode(&mut bytes) else {
                return violated(Invariant::Panic, "a record cannot be read".into());
            };
            let key = ReplicaKey {
                shard: record.shard,
                replica: record.replica,
            };
            let log = self.logs.entry(key).or_default();
            match record.body {
                Body::Entry {
                    term,
                    index,
                    payload,
                } => {
                    log.entries.split_off(&index);
                    let before = log.term(index - 1);
                    self.matching.entry(key, index, term, payload, before)?;
                    let payload = payload.into();
                    log.entries.insert(index, Entry { term, payload });
                }
                Body::Truncate { index } => {
                    log.entries.split_off(&index);
                }
                // A snapshot of this replica's own log leaves what comes after it.
                Body::Snapshot { term, index } if log.term(index) != Some(term) => {
                    log.entries.clear();
                    log.base = (index, term);
                }
                Body::Forget => {
                    self.logs.remove(&key);
                }
                Body::HardState { .. }
                | Body::Snapshot { .. }
                | Body::Purge { .. }
                | Body::Other { .. } => {}
            }
        }
        Ok(())
    }

    /// Hard states of these records are durable: what a node said because of them may have been heard.
    pub fn durable(&mut self, records: &[u8]) {
        self.monotonic.durable(records);
    }

    /// A replica loses power without `fsync = always`.
    pub fn lost_power(&mut self, shard: &Shard) {
        self.power.cut(shard);
    }

    /// Whether this run may have lost acknowledged writes: a majority lost power, and a leader then lacked a committed
    /// entry. Checks of what clients saw do not apply to such a run.
    pub fn may_have_lost_writes(&self) -> bool {
        self.machine.has_lost
    }

    /// Whether the replicas had this state after that entry; `None` if that is not known.
    pub(crate) fn had_state(&self, shard: ShardId, index: u64, state: &ShardState) -> Option<bool> {
        let known = self
            .machine
            .digest_after(shard, index)
            .filter(|_| self.timeline.is_none())?;
        (!self.may_have_lost_writes()).then(|| known == state_machine::digest(state))
    }

    /// A disaster loses committed entries.
    pub(crate) fn begin_timeline(&mut self) {
        self.timeline = Some(timeline::Timeline::default());
    }

    /// A hash of every state that a replica has reached, in order.
    pub(crate) fn states_digest(&self) -> u64 {
        self.machine.states
    }

    /// The digest of the state after that entry, if a replica has had it since the last such loss.
    pub(crate) fn digest_in_timeline(
        &self,
        shard: ShardId,
        entry: keyspace::LogPosition,
    ) -> Option<u64> {
        (self
            .timeline
            .as_ref()?
            .digests
            .get(&(shard, entry.term, entry.index)))
        .copied()
    }

    /// A replica comes up: the records that were not durable may be gone.
    ///
    /// # Errors
    /// As above.
    pub fn started(&mut self, shard: &Shard, home: Home) -> Result<(), Violation> {
        if self.timeline.is_some() {
            return Ok(());
        }
        let key = key_of(shard);
        self.identities.seen(key, home)?;
        if shard.is_leader() {
            // Its last entry is the first of its new term.
            self.matching.forget_lost(key, shard.last_index() - 1);
        }
        let log = self.logs.entry(key).or_default();
        log.entries.split_off(&(shard.last_index() + 1));
        // A cut tail may have hidden older entries that it contradicted: what the replica has counts.
        for index in log.base.0.max(shard.snapshot_index()) + 1..=shard.last_index() {
            if let Some((term, payload)) = shard.entry(index) {
                let known = log.entries.get(&index);
                if known.is_none_or(|known| known.term != term || *known.payload != *payload) {
                    let before = log.term(index - 1);
                    self.matching.entry(key, index, term, payload, before)?;
                    let payload = payload.into();
                    log.entries.insert(index, Entry { term, payload });
                }
            }
        }
        self.monotonic.started(key, shard)
    }

    /// A replica has taken a turn.
    ///
    /// # Errors
    /// As above.
    pub fn turned(
        &mut self,
        shard: &Shard,
        keyspace: &ShardState,
        home: Home,
    ) -> Result<(), Violation> {
        if let Some(timeline) = &mut self.timeline {
            return timeline.turned(shard, keyspace);
        }
        let key = key_of(shard);
        self.calls.turned(shard, home);
        self.ownership.turned(shard, keyspace)?;
        let Some(before) = self.monotonic.turned(key, shard, home)? else {
            return Ok(());
        };
        if before.process != home.process || before.applied == 0 {
            self.identities.seen(key, home)?;
        }
        if shard.is_leader() {
            let is_new = self.election.leads(key, shard.term())?;
            if is_new {
                if self.power.excuses(shard) {
                    let first = leader_completeness::first_missing(
                        shard,
                        self.logs.get(&key),
                        &self.machine,
                    );
                    self.machine.give_up(shard, first.map(|(index, _)| index));
                }
                leader_completeness::check(shard, self.logs.get(&key), &self.machine)?;
            }
        }
        if !self.may_have_lost_writes() {
            self.placement.turned(shard)?;
        }
        self.machine.note_progress(shard);
        if shard.applied() != before.applied {
            self.power.applied(shard);
            let log = self.logs.entry(key).or_default();
            self.machine
                .applied(key, log, before.applied, shard, keyspace)?;
        }
        Ok(())
    }

    /// A replica has taken a turn at `now` and has a lease until then, both in true time.
    ///
    /// # Errors
    /// As above.
    pub fn lease(
        &mut self,
        shard: &Shard,
        until: Duration,
        now: Duration,
    ) -> Result<(), Violation> {
        if self.timeline.is_some() {
            return Ok(());
        }
        if let Some(map) = shard.map() {
            self.leases.note_map(map);
        }
        let leads = (shard.term(), shard.is_leader());
        self.leases.turned(key_of(shard), leads, until, now)
    }

    /// A leader has read for a client without asking anybody.
    ///
    /// # Errors
    /// As above.
    pub fn read(&self, shard: &Shard) -> Result<(), Violation> {
        if self.timeline.is_some() {
            return Ok(());
        }
        self.leases.read(key_of(shard), shard.term())
    }

    /// A node has a cluster.
    ///
    /// # Errors
    /// As above.
    pub fn belongs(&mut self, machine: Machine, cluster: ClusterId) -> Result<(), Violation> {
        self.clusters.belongs(machine, cluster)
    }

    /// How many entries were committed, in all shards.
    pub fn committed(&self) -> u64 {
        self.machine.committed()
    }

    /// A clock that advances whenever entries are applied for the first time.
    pub fn progress(&self) -> usize {
        self.machine.progress()
    }

    /// All is over in a run with the [whole command table](crate::table).
    ///
    /// # Errors
    /// As above.
    pub fn finished_table(
        &self,
        observed: &oracle::Observed<'_>,
        shards: u32,
        hash_seed: u64,
    ) -> Result<Finished, Violation> {
        let mut finished = Finished::default();
        if !self.may_have_lost_writes() {
            let replayed = replay::replay(&self.machine, shards, hash_seed)?;
            finished.compared = oracle::check(observed, &replayed, hash_seed)?;
        }
        Ok(finished)
    }

    /// How many batches of slots have moved.
    pub fn handovers(&self) -> u64 {
        self.ownership.handovers
    }

    /// All is over; since `quiet` nothing went wrong.
    ///
    /// # Errors
    /// As above.
    pub fn finished(
        &self,
        history: &History,
        plan: &Plan,
        records: &[pipeline::Record],
        clocks: Clocks,
        quiet: Duration,
        hash_seed: u64,
    ) -> Result<Finished, Violation> {
        if self.may_have_lost_writes() {
            return Ok(Finished::default());
        }
        let replay::Replayed {
            mut executed,
            streams,
            ..
        } = replay::replay(&self.machine, plan.shards, hash_seed)?;
        let calm = match plan.faults.is_empty() {
            true => plan.turmoil.0 + plan.founded_within(),
            false => {
                quiet.max(plan.turmoil.1)
                    + plan.late_packets()
                    + plan.founded_within()
                    + Duration::from_secs(4)
            }
        };
        let markers = [replay::DECISION, replay::OVERDUE].map(str::as_bytes);
        executed.retain(|write| !markers.contains(&&write.words[0][..]));
        executed.retain(|write| !pubsub::covers(write));
        acknowledged::check(history, &executed)?;
        pipelines::check(plan, records, &executed, &self.killed)?;
        queues::check(history, &executed, quiet)?;
        self.calls.check(&executed)?;
        let mut finished = Finished {
            node_calls: self.calls.completed,
            deliveries: (self.pubsub).check(&streams, plan.shards > 1 || plan.resizes(), calm)?,
            ..Finished::default()
        };
        for key in history.keys() {
            let calls = history.of_key(key);
            expiry::check(&calls, clocks.apart)?;
            match linearizability::check(&calls, clocks) {
                Verdict::Linearizable => finished.decided += 1,
                Verdict::Undecided => finished.undecided += 1,
                Verdict::Violated { explained, known } => {
                    return violated(
                        Invariant::Linearizability,
                        format!(
                            "of {known} operations on key {key}, {explained} at the most can be \
                             explained by one copy"
                        ),
                    );
                }
            }
        }
        Ok(finished)
    }
}

/// What was found at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Finished {
    /// Keys whose history was judged.
    pub decided: u32,
    /// Keys whose history would have taken too long.
    pub undecided: u32,
    /// Writes that the oracle has repeated.
    pub compared: usize,
    /// The exports, saves, waits and broadcasts that were judged.
    pub node_calls: calls::Completed,
    /// How many messages subscribers have received.
    pub deliveries: u64,
}

fn key_of(shard: &Shard) -> ReplicaKey {
    ReplicaKey {
        shard: shard.id(),
        replica: shard.replica(),
    }
}
