//! What each node tells all others of itself and of its replicas, about once a second.

use base::field::Fields;
use base::layout::{
    Appended, Decoded, Layout, List, MayBeZero, Omitted, Optional, OrZero, Plain, Record,
    Versioned, WithVersion,
};
use base::{Incarnation, ReplicaId, ShardId, Timestamp, layout, tagged};

use crate::{Membership, ObservedShard, Role, TermStarts};

/// The state of a node, as it says itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The epoch of the newest map that it has; 0 without one.
    pub epoch: u64,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Bytes that its data folder's disk has left.
    pub disk_free_bytes: u64,
    /// Bytes of that disk.
    pub disk_total_bytes: u64,
    /// Bytes of memory that the process holds.
    pub memory_bytes: u64,
    /// Bytes of memory that the process may hold; 0 if unknown, as for older nodes.
    pub memory_limit_bytes: u64,
    /// Whether its log takes no more, as its disk is full.
    pub refuses_writes: bool,
    /// Its replicas, each once, sorted by shard and replica.
    pub replicas: Vec<ReplicaStatus>,
    /// The directory with the states of its forked replicas; empty while that has none.
    pub set_aside: String,
    /// Present if it has tiering.
    pub tier: Option<TierStatus>,
    /// The memory of its data; 0 before format 5.
    pub used_memory_bytes: u64,
}

/// Where the data of a node with tiering is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierStatus {
    /// The files of its cold values.
    pub disk: TierDisk,
    /// One for each of its replicas.
    pub shards: Vec<ShardTiers>,
    /// For people; nothing decides by it.
    pub usage: TierUsage,
}

/// How well tiering serves a node. The counts are since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierUsage {
    /// How near its data is to the first limit that refuses writes or evicts, in thousandths.
    pub used_permille: u64,
    /// The reads that found their key.
    pub lookups: u64,
    /// The values and parts that were loaded from disk.
    pub loads: u64,
    /// The mean time of a disk read; 0 before the first.
    pub read_micros: u64,
    /// The disk reads that failed, or found a wrong checksum.
    pub damaged_reads: u64,
}

/// The files of a node's cold values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierDisk {
    /// `tiering.disk_limit`.
    pub limit_bytes: u64,
    /// Their size, including deleted values.
    pub used_bytes: u64,
    /// Whether values must spill and cannot, even after compaction.
    pub is_full: bool,
}

/// Where the data of one replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardTiers {
    /// The shard.
    pub shard: ShardId,
    /// Its memory, without the loaded copies of cold values.
    pub memory_bytes: u64,
    /// The part of that which cannot spill.
    pub pinned_bytes: u64,
    /// The size of its cold values on disk.
    pub cold_bytes: u64,
}

/// The state of a replica, as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The shard.
    pub shard: ShardId,
    /// The replica.
    pub replica: ReplicaId,
    /// Whether it leads the shard.
    pub leads: bool,
    /// Whom it believes to lead.
    pub leader: Option<ReplicaId>,
    /// Its term.
    pub term: u64,
    /// The index of the last entry of its log.
    pub last: u64,
    /// The index of the last entry that it knows to be committed.
    pub commit: u64,
    /// The index of the last entry that it applied.
    pub applied: u64,
    /// The members of the shard as of that entry, if it leads.
    pub membership: Option<Membership>,
    /// How far the replicas are, if it leads.
    pub progress: Vec<ReplicaProgress>,
    /// Whether a change of members is under way, if it leads.
    pub change_pending: bool,
    /// Its result of the last consistency check that it completed since it started.
    pub digest: Option<ReplicaDigest>,
    /// Whether it has stopped serving because its state differs from the majority's.
    pub quarantined: bool,
    /// Whether it is a learner that stopped following because its leader has lost committed entries.
    pub forked: bool,
    /// Whether it leads, and a script has run for longer than `busy-reply-threshold`.
    pub busy: bool,
    /// The size of its keys and values; 0 from a format 1 node.
    pub data_bytes: u64,
    /// If it leads: the keys that are locked by transactions whose outcome is not known, as printable text.
    pub keys_in_doubt: Vec<String>,
    /// Those of its log, if it leads.
    pub term_starts: TermStarts,
    /// Present once it has had no leader for an election timeout.
    pub end: Option<LogEnd>,
    /// Present once it has found a value on disk that it cannot read; format 4.
    pub damage: Option<DamageReport>,
    /// Format 4.
    pub indexing: Indexing,
    /// The unfinished imports, if it leads; format 5.
    pub imports: Vec<ImportStatus>,
}

/// An unfinished import, as one shard knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportStatus {
    /// As printable text.
    pub name: String,
    /// When its last batch was applied; zero if a client has flushed its keys.
    pub reported_at: Timestamp,
    /// The number of writes that were left out, and of keys that clients also wrote to.
    pub refused: u64,
    /// How far that batch was behind the source, if the importer knows.
    pub lag_millis: Option<u64>,
}

/// Whether a replica could answer searches if it led.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Indexing {
    /// It has all its indexes, if there are any.
    #[default]
    Done,
    /// It is building one.
    Building,
    /// It has no memory to go on, so nothing may wait for it.
    Paused,
}

tagged!(Indexing, "state of the indexes", { 1 => Done, 2 => Building, 3 => Paused });

/// The damaged values of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageReport {
    /// The segment, the offset and the error of the newest one.
    pub cause: String,
    /// If the replica is quarantined for damage alone: the last entry that it had applied correctly by then. Otherwise 0.
    pub sound_index: u64,
    /// The learners up to this replica id must be replaced: they may have applied a write that has failed on this sole voter.
    pub stale_learners: u64,
}

/// What a shard would continue from, if it were recovered from one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The term of the last entry.
    pub term: u64,
    /// The time of the last write.
    pub time: Timestamp,
    /// A checksum of the slots that it owns.
    pub share: u32,
    /// Whether the replica is a member by its own log, and can pass that on to the others.
    pub is_member: bool,
}

/// One replica's result of a consistency check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaDigest {
    /// The log index at which the check began.
    pub begin: u64,
    /// The log index at which it ended.
    pub end: u64,
    /// Equal on replicas with equal state.
    pub value: u64,
}

/// How far a replica is, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The replica.
    pub replica: ReplicaId,
    /// The index up to which its log is known to be the leader's.
    pub matched: u64,
    /// Whether it answered lately.
    pub active: bool,
}

impl Versioned for NodeStatus {
    const VERSION: (u16, u16) = (1, 0);
    const WHAT: &str = "status of a node";
}

/// All fields of a [`NodeStatus`].
struct Whole;

/// An empty `tier` or `set_aside` is left out if nothing follows it.
impl Layout<'_, NodeStatus> for Plain {
    fn put(status: &NodeStatus, out: &mut Vec<u8>) {
        Whole::put(status, out);
        if status.tier.is_none() && status.used_memory_bytes == 0 {
            let empty_fields = 1 + usize::from(status.set_aside.is_empty());
            out.truncate(out.len() - empty_fields * size_of::<u32>());
        }
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<NodeStatus> {
        Whole::read(fields, name)
    }
}

layout!(NodeStatus as Whole {
    epoch, incarnation, disk_free_bytes, disk_total_bytes, memory_bytes, refuses_writes,
    replicas: List,
    memory_limit_bytes: Appended,
    set_aside: Appended,
    tier: Appended<Record<Optional>>,
    used_memory_bytes: Omitted,
}, where "order of replicas": |it| it.replicas.is_sorted_by(|a, b| (a.shard, a.replica) < (b.shard, b.replica)));
layout!(TierStatus {
    disk,
    shards: List,
    usage
});
layout!(TierUsage {
    used_permille,
    lookups,
    loads,
    read_micros,
    damaged_reads
});
layout!(TierDisk {
    limit_bytes,
    used_bytes,
    is_full
});
layout!(ShardTiers {
    shard,
    memory_bytes,
    pinned_bytes,
    cold_bytes
});
layout!(LogEnd {
    term,
    time,
    share,
    is_member
});
layout!(DamageReport {
    cause,
    sound_index,
    stale_learners
});
layout!(ImportStatus {
    name,
    reported_at,
    refused,
    lag_millis: Record<Optional>
});
layout!(ReplicaDigest { begin, end, value });
layout!(ReplicaProgress {
    replica,
    matched,
    active
});

const LEADS: u8 = 1;
const HAS_LEADER: u8 = 2;
const HAS_MEMBERSHIP: u8 = 4;
const CHANGE_PENDING: u8 = 8;
const QUARANTINED: u8 = 16;
const HAS_DIGEST: u8 = 32;
const FORKED: u8 = 64;
const BUSY: u8 = 128;

/// Stands for no [`LogEnd`] where another field follows.
const NO_END: LogEnd = LogEnd {
    term: u64::MAX,
    time: Timestamp::ZERO,
    share: 0,
    is_member: false,
};

impl NodeStatus {
    /// Whether its log or its values have no disk space left. The shards that it leads then refuse writes.
    pub fn has_full_disk(&self) -> bool {
        self.refuses_writes || self.tier.as_ref().is_some_and(|it| it.disk.is_full)
    }

    /// Whether its disk has so little room that it should get no further replicas: less than a twentieth of it, and
    /// less than a GiB, which is many segments of the log.
    pub fn is_nearly_full(&self) -> bool {
        const ENOUGH: u64 = 1 << 30;
        self.disk_free_bytes < (self.disk_total_bytes / 20).min(ENOUGH)
    }
}

impl TierUsage {
    /// The share of lookups without a load. Loads for writes and read-ahead lower it too.
    pub fn hit_rate(&self) -> Option<f64> {
        (self.lookups > 0)
            .then(|| self.lookups.saturating_sub(self.loads) as f64 / self.lookups as f64)
    }
}

impl TierStatus {
    /// The sum of [`ShardTiers::memory_bytes`].
    pub fn memory_bytes(&self) -> u64 {
        self.sum(|it| it.memory_bytes)
    }

    /// The sum of [`ShardTiers::pinned_bytes`].
    pub fn pinned_bytes(&self) -> u64 {
        self.sum(|it| it.pinned_bytes)
    }

    /// The sum of [`ShardTiers::cold_bytes`].
    pub fn cold_bytes(&self) -> u64 {
        self.sum(|it| it.cold_bytes)
    }

    fn sum(&self, bytes: fn(&ShardTiers) -> u64) -> u64 {
        self.shards.iter().map(bytes).fold(0, u64::saturating_add)
    }
}

impl ReplicaStatus {
    /// The replicas that answer this leader and lack little of its log.
    pub(crate) fn caught_up(&self) -> impl Iterator<Item = ReplicaId> {
        // One that has nothing yet is as near as any while the log is short.
        let least = self
            .last
            .saturating_sub(ObservedShard::CAUGHT_UP_ENTRIES)
            .max(1);
        self.progress
            .iter()
            .filter(move |progress| progress.active && progress.matched >= least)
            .map(|progress| progress.replica)
    }

    /// How many learners have caught up, if this replica leads. The balancer waits for this to change.
    pub fn caught_up_learners(&self) -> usize {
        self.caught_up()
            .filter_map(|replica| self.membership.as_ref()?.get(replica))
            .filter(|member| member.role == Role::Learner)
            .count()
    }
}

/// A byte of flags holds the bools, and says which options are present.
impl Layout<'_, ReplicaStatus> for Plain {
    fn put(status: &ReplicaStatus, out: &mut Vec<u8>) {
        Plain::put(&status.shard, out);
        Plain::put(&status.replica, out);
        let flags = [
            (status.leads, LEADS),
            (status.leader.is_some(), HAS_LEADER),
            (status.membership.is_some(), HAS_MEMBERSHIP),
            (status.change_pending, CHANGE_PENDING),
            (status.quarantined, QUARANTINED),
            (status.forked, FORKED),
            (status.busy, BUSY),
            (status.digest.is_some(), HAS_DIGEST),
        ];
        out.push(flags.iter().map(|&(set, flag)| u8::from(set) * flag).sum());
        <OrZero>::put(&status.leader, out);
        for number in [status.term, status.last, status.commit, status.applied] {
            Plain::put(&number, out);
        }
        <Record<Optional<WithVersion>>>::put(&status.membership, out);
        <List>::put(&status.progress, out);
        <Optional>::put(&status.digest, out);
        Plain::put(&status.data_bytes, out);
        // An empty report stands for none where imports follow.
        let damage = (status.damage.clone())
            .or_else(|| status.imports.first().map(|_| DamageReport::default()));
        let indexing = Some(status.indexing).filter(|it| *it != Indexing::Done || damage.is_some());
        let end = status.end.or(indexing.map(|_| NO_END));
        if end.is_none() && status.term_starts == TermStarts::default() {
            return <Omitted<List>>::put(&status.keys_in_doubt, out);
        }
        <List>::put(&status.keys_in_doubt, out);
        Plain::put(&status.term_starts, out);
        <Optional>::put(&end, out);
        <Optional>::put(&indexing, out);
        <Optional>::put(&damage, out);
        <Omitted<List>>::put(&status.imports, out);
    }

    fn read(fields: &mut Fields<'_>, _: &'static str) -> Decoded<ReplicaStatus> {
        let (shard, replica) = (fields.read("shard id")?, fields.read("replica id")?);
        let flags: u8 = fields.read("flags of a replica")?;
        let has = |flag: u8| flags & flag != 0;
        Ok(ReplicaStatus {
            shard,
            replica,
            leader: has(HAS_LEADER).then_some(MayBeZero::read(fields, "leader")?),
            term: fields.read("term")?,
            last: fields.read("last index")?,
            commit: fields.read("commit index")?,
            applied: fields.read("applied index")?,
            membership: match fields.read(Membership::WHAT)? {
                bytes if has(HAS_MEMBERSHIP) => Some(Membership::decode(bytes)?),
                _ => None,
            },
            progress: <List>::read(fields, "progress of a replica")?,
            digest: has(HAS_DIGEST).then(|| fields.read("digest")).transpose()?,
            data_bytes: <Appended>::read(fields, "size of the data")?,
            keys_in_doubt: <Omitted<List>>::read(fields, "key in doubt")?,
            term_starts: <Appended>::read(fields, "starts of terms")?,
            end: Option::filter(<Optional>::read(fields, "end of the log")?, |it| {
                *it != NO_END
            }),
            indexing: <Appended>::read(fields, "state of the indexes")?,
            damage: Option::filter(<Optional>::read(fields, "damage")?, |it| {
                *it != DamageReport::default()
            }),
            imports: <Omitted<List>>::read(fields, "import")?,
            leads: has(LEADS),
            change_pending: has(CHANGE_PENDING),
            quarantined: has(QUARANTINED),
            forked: has(FORKED),
            busy: has(BUSY),
        })
    }
}
