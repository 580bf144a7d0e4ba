//! The locks and staged commands of transactions that span shards, and their decisions.
//!
//! All of this is replicated state. Transactions queue in order of arrival, and a transaction is *granted* its locks when no earlier
//! one conflicts with it. A lock covers a key name in all databases; the lock of a slot move covers a range of slots. See ADR 31 and
//! ADR 39.
//!
//! # Terms
//! - A *holder* is a transaction that holds or awaits locks here, and its *claim* is the set of those locks.
//! - A transaction is decided either by one participant, its *home* shard, or by *votes*: each participant stages its commands and
//!   votes to commit, and the first one that runs them decides.
//! - If the coordinator dies, recovery *seals* the transaction on each shard, so that a late request from the coordinator cannot commit
//!   it.
//! - A *batch* is one transaction that carries the requests of many clients. Each request is an atomic *unit*. A batch locks keys by
//!   their hashes, and such a lock is a *mark*.

mod marks;
mod records;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use base::{ShardId, Slot, SlotRange, Timestamp, varint};

use self::marks::Marks;

pub use marks::KeyMark;

/// The most memory that a transaction may reserve, so that no sum overflows.
pub const RESERVED_BYTES_MAX: u64 = 1 << 40;

/// Identifies one attempt of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// A random number, which is also the RNG seed of the transaction's commands.
    pub nonce: u64,
    /// The shard whose log decides the transaction, unless all participants [vote](Vote).
    pub home: ShardId,
    /// The deciding shard's [`Locks::epoch`] as the coordinator knew it. If that shard's epoch is higher by now, it refuses the
    /// transaction.
    pub epoch: u64,
}

impl TransactionId {
    /// Appends the fields as varints.
    pub fn encode(self, out: &mut Vec<u8>) {
        for number in [self.nonce, self.home.0.into(), self.epoch] {
            varint::put(out, number);
        }
    }

    /// Decodes an id from the front of `bytes`.
    pub fn decode(bytes: &mut &[u8]) -> Option<TransactionId> {
        Some(TransactionId {
            nonce: number(bytes)?,
            home: shard(bytes)?,
            epoch: number(bytes)?,
        })
    }
}

/// How a key is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Other transactions may read the key.
    Shared = 1,
    /// Other transactions may neither read nor write the key.
    Exclusive = 2,
}

impl Mode {
    fn conflicts(self, other: Mode) -> bool {
        self.max(other) == Mode::Exclusive
    }
}

/// The locks that a transaction needs on one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    keys: BTreeMap<Vec<u8>, Mode>,
    all: Option<Mode>,
    /// For a slot move: the slots that are about to leave the shard. They are locked exclusively, and `keys` and `all` are empty.
    slots: Option<SlotRange>,
}

/// The first byte of an encoded claim is normally the mode of `Claim::all`. This value means instead that a range of slots follows.
const OF_SLOTS: u8 = 3;

impl Claim {
    /// The claim of a slot move on its source shard.
    pub fn of_slots(range: SlotRange) -> Claim {
        Claim {
            slots: Some(range),
            ..Claim::default()
        }
    }

    /// Adds a key, or with `None` all keys.
    pub fn add(&mut self, key: Option<&[u8]>, mode: Mode) {
        match key {
            _ if self.covers(key, mode) => {}
            Some(key) => drop(self.keys.insert(key.to_vec(), mode)),
            None => self.all = Some(mode),
        }
    }

    /// Adds all locks of another claim.
    pub fn extend(&mut self, other: &Claim) {
        other.locks().for_each(|(key, mode)| self.add(key, mode));
    }

    /// Whether the claim includes the given lock.
    pub fn covers(&self, key: Option<&[u8]>, mode: Mode) -> bool {
        let of_key = key.and_then(|key| self.keys.get(key).copied());
        self.all.max(of_key) >= Some(mode)
    }

    /// The number of keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Each key, or `None` for all keys, with its mode.
    pub fn locks(&self) -> impl Iterator<Item = (Option<&[u8]>, Mode)> {
        let keys = self.keys.iter().map(|(key, mode)| (Some(&key[..]), *mode));
        self.all.map(|mode| (None, mode)).into_iter().chain(keys)
    }

    /// Appends the mode for all keys (0 for none) and the number of keys, then each key's mode and name.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if let Some(range) = self.slots {
            out.push(OF_SLOTS);
            return range.encode(out);
        }
        out.push(self.all.map_or(0, |mode| mode as u8));
        varint::put(out, self.keys.len() as u64);
        for (key, mode) in &self.keys {
            out.push(*mode as u8);
            varint::put_bytes(out, key);
        }
    }

    /// Decodes a claim from the front of `bytes`.
    pub fn decode(bytes: &mut &[u8]) -> Option<Claim> {
        if let Some(rest) = bytes.strip_prefix(&[OF_SLOTS]) {
            *bytes = rest;
            return SlotRange::decode(bytes).map(Claim::of_slots);
        }
        let mode = |bytes: &mut &[u8]| {
            let modes = [None, Some(Mode::Shared), Some(Mode::Exclusive)];
            modes.get(usize::from(*bytes.split_off_first()?)).copied()
        };
        let mut claim = Claim {
            all: mode(bytes)?,
            ..Claim::default()
        };
        for _ in 0..number(bytes)? {
            let mode = mode(bytes)??;
            claim
                .keys
                .insert(varint::take_bytes(bytes).ok()?.to_vec(), mode);
        }
        Some(claim)
    }
}

/// A transaction that holds locks here, or waits for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The transaction.
    pub id: TransactionId,
    /// The shard's time when the transaction arrived. The transaction may run at that time, so keys that expire after it are not swept
    /// while the holder exists. Sealing raises it to just before the first expiry among the transaction's own keys.
    pub since: Timestamp,
    /// A leader starts recovery of the transaction after seeing it for this many milliseconds.
    pub timeout_ms: u64,
    /// The number of heartbeats from the coordinator. Each one restarts the timeout.
    pub renewals: u64,
    /// The locks held or requested.
    pub claim: Claim,
    /// The commands to run on commit, in their log encoding.
    pub staged: Arc<[u8]>,
    /// The data that the staged commands are expected to add. Memory limits count it as used.
    pub reserved_bytes: usize,
    /// Present if any participant can decide the transaction, not only its home shard.
    pub vote: Option<Vote>,
}

/// This shard's vote for a transaction. The default describes a transaction that has only queued for locks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// All participants.
    pub shards: Vec<ShardId>,
    /// Whether recovery has begun, so the coordinator can no longer decide on this shard.
    pub is_sealed: bool,
    /// If the shard's time was [set back](crate::ShardState::correct_time) after the vote, the highest time that it had before;
    /// otherwise zero. Keys that expired by then must stay expired when the transaction runs.
    pub set_back_from: Timestamp,
    /// For a batch: the encoded number of the unit that each staged command belongs to. Also holds the batch's *receipts*: extra
    /// transaction ids for the units that other nodes forwarded to the batch's coordinator. The shard records the outcome of those units
    /// under these ids, so that their senders can learn it if the coordinator fails.
    pub units: Vec<u8>,
    /// For a batch: the hashed key locks.
    pub marks: Vec<KeyMark>,
}

impl Vote {
    /// Whether the shard has voted to commit.
    pub fn is_cast(&self) -> bool {
        !self.shards.is_empty()
    }
}

impl Holder {
    /// Whether the transaction is prepared and may write a key. It may have committed on another shard already.
    pub fn is_writing(&self) -> bool {
        let marks = self.marks().iter().map(|mark| mark.mode());
        let mut modes = self.claim.locks().map(|(_, mode)| mode).chain(marks);
        !self.staged.is_empty() && modes.any(|mode| mode == Mode::Exclusive)
    }

    /// See [`Vote::is_sealed`].
    pub fn is_sealed(&self) -> bool {
        self.vote.as_ref().is_some_and(|vote| vote.is_sealed)
    }

    /// The highest-numbered shard among those that may decide the transaction.
    pub fn last_shard(&self) -> ShardId {
        let voters = self.vote.iter().flat_map(|vote| &vote.shards);
        voters.copied().fold(self.id.home, ShardId::max)
    }

    fn marks(&self) -> &[KeyMark] {
        self.vote.as_ref().map_or(&[], |vote| &vote.marks)
    }
}

/// The record of a commit, kept until all other participants have committed too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The time at which the transaction's commands run.
    pub time: Timestamp,
    /// The other participants. If the transaction was decided by [`Vote`]s, the list includes this shard too.
    pub shards: Vec<ShardId>,
    /// `Some` if the transaction was decided by votes. For a batch, holds the ranges of units that were refused and do not run.
    pub skipped: Option<Vec<Range<u32>>>,
}

/// Keeps transactions off the shards that a resize removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardLimit {
    /// The number of the resize task that set the limit. Only a later task replaces it.
    pub number: u64,
    /// Transactions may involve only shards with a lower number.
    pub shards: u32,
}

/// The lock table and the commit decisions of a shard.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Locks {
    /// The holders, by position of arrival. Positions only order the holders, and are not stored in snapshots.
    holders: BTreeMap<u64, Holder>,
    positions: BTreeMap<TransactionId, u64>,
    by_key: BTreeMap<Vec<u8>, BTreeMap<u64, Mode>>,
    of_all: BTreeMap<u64, Mode>,
    of_slots: BTreeMap<u64, SlotRange>,
    marks: Marks,
    /// How many decisions of transactions with votes were dropped without their coordinator's acknowledgement. See `Locks::generation`.
    pub(crate) swept: u64,
    /// The decisions that have not been dropped yet.
    pub decisions: BTreeMap<TransactionId, Decision>,
    /// Transactions whose id has a lower epoch are refused. Raised when recovery aborts a transaction in its coordinator's absence, so
    /// that a delayed request cannot commit it after all.
    pub epoch: u64,
    /// `None` until the first resize.
    pub limit: Option<ShardLimit>,
}

impl Locks {
    pub(crate) fn new(hash_seed: u64) -> Locks {
        let mut locks = Locks::default();
        locks.marks.seed = hash_seed;
        locks
    }

    /// A number that changes whenever the shard may have dropped a decision that a coordinator still needs. A coordinator learns it
    /// with the shard's vote. If it is the same later, a missing decision means that the transaction did not commit here.
    pub fn generation(&self) -> u64 {
        let resizes = self.limit.map_or(0, |limit| limit.number);
        self.swept.wrapping_add(resizes << 32)
    }

    /// The hashed lock with which a batch would lock `key` in `mode`. Locks nothing.
    #[inline]
    pub fn mark(&self, key: &[u8], mode: Mode) -> KeyMark {
        self.marks.of(key, mode)
    }

    /// Whether a batch may take `mark`, its lock on `key`: no transaction holds or awaits a conflicting lock.
    #[inline]
    pub fn may_mark(&self, key: &[u8], mark: KeyMark) -> bool {
        let is_unclaimed =
            self.by_key.is_empty() && self.of_all.is_empty() && self.of_slots.is_empty();
        match is_unclaimed {
            true => self.marks.against(mark).next().is_none(),
            false => self.blocker(Some(key), mark.mode()).is_none(),
        }
    }

    /// Seals a transaction that has a vote: sets [`Vote::is_sealed`]. Also raises [`Holder::since`] to `horizon`, so that keys which
    /// expire by then can be swept although the transaction is still undecided.
    pub fn seal(&mut self, id: TransactionId, horizon: Timestamp) {
        let position = self.positions.get(&id);
        if let Some(holder) = position.and_then(|at| self.holders.get_mut(at))
            && let Some(vote) = &mut holder.vote
        {
            (vote.is_sealed, holder.since) = (true, horizon);
        }
    }

    /// Whether new transactions may involve that shard.
    pub fn admits(&self, shard: ShardId) -> bool {
        self.limit.is_none_or(|limit| shard.0 < limit.shards)
    }

    /// Whether no transaction holds or awaits a lock.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    /// The transactions, in order of arrival.
    pub fn holders(&self) -> impl ExactSizeIterator<Item = &Holder> {
        self.holders.values()
    }

    /// The holder of transaction `id`, if it holds or awaits locks on this shard.
    pub fn holder(&self, id: TransactionId) -> Option<&Holder> {
        self.holders.get(self.positions.get(&id)?)
    }

    /// The last transaction that blocks an ordinary command from using `key`, or all keys if it is `None`.
    pub fn blocker(&self, key: Option<&[u8]>, mode: Mode) -> Option<TransactionId> {
        let last = self.conflicting(key, mode).max()?;
        Some(self.holders[&last].id)
    }

    /// The transaction that [is writing](Holder::is_writing) a key.
    pub fn writer(&self, key: &[u8]) -> Option<TransactionId> {
        let positions = self.conflicting(Some(key), Mode::Shared);
        let mut holders = positions.map(|position| &self.holders[&position]);
        let writes = |holder: &&Holder| {
            !holder.staged.is_empty()
                && (!holder.marks().is_empty() || holder.claim.covers(Some(key), Mode::Exclusive))
        };
        Some(holders.find(writes)?.id)
    }

    /// The last transaction that has any lock on these slots or their keys.
    pub fn blocker_of_slots(&self, range: SlotRange) -> Option<TransactionId> {
        let last = self.conflicting_with(range).max()?;
        Some(self.holders[&last].id)
    }

    /// The slot ranges whose lock a slot move holds or awaits, each with the move's transaction. The move commits on its target shard
    /// first, so the target may own these slots already.
    pub fn leaving(&self) -> impl Iterator<Item = (SlotRange, TransactionId)> {
        let moves = self.of_slots.iter();
        moves.map(|(position, range)| (*range, self.holders[position].id))
    }

    /// Whether the transaction is queued and no earlier transaction conflicts with it.
    pub fn is_granted(&self, id: TransactionId) -> bool {
        self.positions.get(&id).is_some_and(|own| {
            let claim = &self.holders[own].claim;
            if let Some(range) = claim.slots {
                return self.conflicting_with(range).all(|other| other >= *own);
            }
            let mut locks = claim.locks();
            locks.all(|(key, mode)| self.conflicting(key, mode).all(|other| other >= *own))
        })
    }

    /// Whether the transaction can acquire all of `claim` immediately: the locks that it lacks conflict with no other transaction.
    pub fn is_free(&self, id: TransactionId, claim: &Claim) -> bool {
        let (own, held) = (self.positions.get(&id), self.holder(id));
        let mut lacking = claim
            .locks()
            .filter(|(key, mode)| !held.is_some_and(|held| held.claim.covers(*key, *mode)));
        (own.is_none() || self.is_granted(id))
            && lacking
                .all(|(key, mode)| self.conflicting(key, mode).all(|other| Some(&other) == own))
    }

    /// Whether no transaction conflicts with `claim`.
    pub fn is_unused(&self, claim: &Claim) -> bool {
        claim
            .locks()
            .all(|(key, mode)| self.blocker(key, mode).is_none())
    }

    /// The positions of the transactions that conflict with a lock.
    fn conflicting(&self, key: Option<&[u8]>, mode: Mode) -> impl Iterator<Item = u64> {
        let of_key = key.and_then(|key| self.by_key.get(key)).into_iter();
        let of_any_key = key
            .is_none()
            .then(|| self.by_key.values())
            .into_iter()
            .flatten();
        let locks = of_key.chain(of_any_key).chain([&self.of_all]).flatten();
        let moves = self.of_slots.iter();
        let moves =
            moves.filter(move |(_, range)| key.is_none_or(|key| range.contains(Slot::of_key(key))));
        locks
            .filter(move |(_, held)| mode.conflicts(**held))
            .map(|(position, _)| *position)
            .chain(moves.map(|(position, _)| *position))
            .chain(
                key.into_iter()
                    .flat_map(move |key| self.marks.conflicting(key, mode)),
            )
            .chain(
                (key.is_none()
                    .then(|| self.marking(move |it| mode.conflicts(it.mode()))))
                .into_iter()
                .flatten(),
            )
    }

    /// The positions of the batches that have a mark which passes `test`.
    fn marking(&self, test: impl Fn(KeyMark) -> bool) -> impl Iterator<Item = u64> {
        self.holders.iter().filter_map(move |(position, holder)| {
            (holder.marks().iter().copied().any(&test)).then_some(*position)
        })
    }

    /// The positions of the transactions that conflict with a lock on a range of slots.
    fn conflicting_with(&self, range: SlotRange) -> impl Iterator<Item = u64> {
        let of_keys = self.by_key.iter();
        let of_keys = of_keys.filter(move |(key, _)| range.contains(Slot::of_key(key)));
        let moves = self.of_slots.iter();
        let moves = moves.filter(move |(_, other)| other.intersection(range).is_some());
        of_keys
            .flat_map(|(_, locks)| locks.keys())
            .chain(self.of_all.keys())
            .chain(moves.map(|(position, _)| position))
            .copied()
            .chain(self.marking(move |mark| range.contains(mark.slot())))
    }

    /// Queues a transaction after all others. If it is queued already, it keeps its position, adds the new locks, and replaces its staged
    /// commands, vote and memory reservation. Returns the transaction's previous memory reservation.
    pub(crate) fn insert(&mut self, holder: Holder) -> usize {
        let next = self
            .holders
            .last_key_value()
            .map_or(0, |(last, _)| last + 1);
        let position = *self.positions.entry(holder.id).or_insert(next);
        for (key, mode) in holder.claim.locks() {
            let locks = match key {
                Some(key) => self.by_key.entry(key.to_vec()).or_default(),
                None => &mut self.of_all,
            };
            let held = locks.entry(position).or_insert(mode);
            *held = mode.max(*held);
        }
        if let Some(range) = holder.claim.slots {
            self.of_slots.insert(position, range);
        }
        self.marks.insert(holder.marks(), position);
        match self.holders.get_mut(&position) {
            Some(earlier) => {
                // Do not use `Claim::extend`: it skips keys that a lock on all keys covers. They were just added to `by_key`, and
                // `remove` cleans up only the keys in the claim.
                for (key, mode) in holder.claim.keys {
                    let held = earlier.claim.keys.entry(key).or_insert(mode);
                    *held = mode.max(*held);
                }
                earlier.claim.all = earlier.claim.all.max(holder.claim.all);
                (earlier.staged, earlier.vote) = (holder.staged, holder.vote);
                std::mem::replace(&mut earlier.reserved_bytes, holder.reserved_bytes)
            }
            None => {
                self.holders.insert(position, holder);
                0
            }
        }
    }

    /// Restarts the timeout of a transaction. Returns false if the transaction is unknown.
    pub fn renew(&mut self, id: TransactionId) -> bool {
        let position = self.positions.get(&id);
        let holder = position.and_then(|position| self.holders.get_mut(position));
        holder
            .map(|holder| holder.renewals = holder.renewals.wrapping_add(1))
            .is_some()
    }

    pub(crate) fn remove(&mut self, id: TransactionId) -> Option<Holder> {
        let position = self.positions.remove(&id)?;
        let holder = self.holders.remove(&position)?;
        self.of_all.remove(&position);
        self.of_slots.remove(&position);
        self.marks.remove(holder.marks(), position);
        for key in holder.claim.keys.keys() {
            let locks = self
                .by_key
                .get_mut(key)
                .expect("each claimed key is in the index");
            locks.remove(&position);
            if locks.is_empty() {
                self.by_key.remove(key);
            }
        }
        Some(holder)
    }

    /// Adjusts the holders when the shard's time is set back from `from` to `now`. Lowers `since` of all unsealed holders, so that
    /// later arrivals never have an earlier one: `sweep_horizon` relies on that order.
    pub(crate) fn set_back(&mut self, from: Timestamp, now: Timestamp) {
        for holder in self.holders.values_mut() {
            if !holder.is_sealed() {
                holder.since = holder.since.min(now);
            }
            if let Some(vote) = holder.vote.as_mut().filter(|vote| vote.is_cast()) {
                vote.set_back_from = vote.set_back_from.max(from);
            }
        }
    }

    /// Keys that expire after this time must not be swept, because a transaction may still run at a time before their expiry.
    pub(crate) fn sweep_horizon(&self) -> Option<Timestamp> {
        let sealed = self.holders.values().take_while(|it| it.is_sealed());
        let others = self.holders.values().find(|it| !it.is_sealed());
        sealed.chain(others).map(|holder| holder.since).min()
    }
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    varint::take(bytes).ok()
}

fn shard(bytes: &mut &[u8]) -> Option<ShardId> {
    number(bytes)?.try_into().ok().map(ShardId)
}

#[cfg(test)]
mod tests {
    use base::Db;

    use super::*;
    use crate::ShardState;
    use crate::{Expiry, SnapshotLoader};

    fn id(nonce: u64) -> TransactionId {
        TransactionId {
            nonce,
            home: ShardId(1),
            epoch: 0,
        }
    }

    fn claim(locks: &[(Option<&str>, Mode)]) -> Claim {
        let mut claim = Claim::default();
        for (key, mode) in locks {
            claim.add(key.map(str::as_bytes), *mode);
        }
        claim
    }

    fn holder(nonce: u64, locks: &[(Option<&str>, Mode)]) -> Holder {
        Holder {
            id: id(nonce),
            since: Timestamp::from_millis(100),
            timeout_ms: 7,
            renewals: nonce,
            claim: claim(locks),
            staged: b"staged"[..].into(),
            reserved_bytes: 9,
            vote: None,
        }
    }

    fn batch(locks: &Locks, nonce: u64, keys: &[(&str, Mode)]) -> Holder {
        let marks = keys
            .iter()
            .map(|(key, mode)| locks.mark(key.as_bytes(), *mode));
        let vote = Vote {
            shards: vec![ShardId(0), ShardId(1)],
            is_sealed: false,
            set_back_from: Timestamp::from_millis(900),
            units: vec![0, 6],
            marks: marks.collect(),
        };
        Holder {
            vote: Some(vote),
            ..holder(nonce, &[])
        }
    }

    #[test]
    fn marks_conflict_like_other_locks() {
        use Mode::{Exclusive, Shared};
        let mut locks = Locks::new(7);
        let may_mark = |locks: &Locks, key: &[u8], mode| locks.may_mark(key, locks.mark(key, mode));
        locks.insert(batch(
            &locks,
            1,
            &[("a", Shared), ("b", Shared), ("b", Exclusive)],
        ));
        locks.insert(batch(&locks, 2, &[("a", Shared)]));
        assert!(may_mark(&locks, b"a", Shared) && may_mark(&locks, b"c", Exclusive));
        assert!(!may_mark(&locks, b"a", Exclusive) && !may_mark(&locks, b"b", Shared));
        assert_eq!(
            (locks.writer(b"a"), locks.writer(b"b")),
            (None, Some(id(1)))
        );
        assert_eq!(locks.blocker(None, Shared), Some(id(1)));
        assert_eq!(locks.blocker(None, Exclusive), Some(id(2)));
        let of_slot = |key| SlotRange {
            first: Slot::of_key(key),
            last: Slot::of_key(key),
        };
        assert_eq!(locks.blocker_of_slots(of_slot(b"b")), Some(id(1)));
        assert_eq!(locks.blocker_of_slots(of_slot(b"c")), None);

        // No batch overtakes a transaction that waits.
        locks.insert(holder(3, &[(Some("a"), Exclusive)]));
        assert!(!may_mark(&locks, b"a", Shared));
        locks.remove(id(1));
        assert!(!locks.is_granted(id(3)) && may_mark(&locks, b"b", Exclusive));
        locks.remove(id(2));
        assert!(locks.is_granted(id(3)));
    }

    #[test]
    fn locks_are_granted_in_order_of_arrival() {
        let mut locks = Locks::default();
        locks.insert(holder(1, &[(Some("a"), Mode::Shared)]));
        locks.insert(holder(
            2,
            &[(Some("a"), Mode::Shared), (Some("b"), Mode::Exclusive)],
        ));
        locks.insert(holder(3, &[(Some("a"), Mode::Exclusive)]));
        locks.insert(holder(4, &[(None, Mode::Shared)]));
        let granted = |locks: &Locks| {
            (1..=4)
                .filter(|nonce| locks.is_granted(id(*nonce)))
                .collect::<Vec<_>>()
        };
        assert_eq!(granted(&locks), [1, 2]);
        assert_eq!(locks.blocker(Some(b"a"), Mode::Shared), Some(id(3)));
        assert_eq!(locks.blocker(Some(b"c"), Mode::Shared), None);
        assert_eq!(locks.blocker(Some(b"c"), Mode::Exclusive), Some(id(4)));
        assert!(locks.is_free(
            id(2),
            &claim(&[(Some("b"), Mode::Exclusive), (Some("c"), Mode::Shared)])
        ));
        assert!(!locks.is_free(id(2), &claim(&[(Some("a"), Mode::Exclusive)])));
        assert!(!locks.is_free(id(3), &Claim::default()));
        for (nonce, next) in [(1, vec![2]), (2, vec![3]), (3, vec![4]), (4, vec![])] {
            locks.remove(id(nonce));
            assert_eq!(granted(&locks), next);
        }
        assert_eq!(locks, Locks::default());
    }

    #[test]
    fn a_snapshot_holds_locks_and_decisions() {
        let mut keyspace = ShardState::new(1);
        keyspace.lock(holder(1, &[(Some("a"), Mode::Exclusive)]));
        keyspace.lock(holder(
            2,
            &[(Some("b"), Mode::Exclusive), (None, Mode::Shared)],
        ));
        let locks = &mut keyspace.locks;
        locks.decisions.insert(
            id(3),
            Decision {
                time: Timestamp::from_millis(5),
                shards: vec![ShardId(0), ShardId(300)],
                skipped: None,
            },
        );
        for (nonce, skipped) in [(4, vec![]), (5, vec![1..2, 7..300])] {
            let (time, shards) = (Timestamp::from_millis(6), vec![ShardId(1), ShardId(2)]);
            let skipped = Some(skipped);
            locks.decisions.insert(
                id(nonce),
                Decision {
                    time,
                    shards,
                    skipped,
                },
            );
        }
        locks.insert(batch(locks, 6, &[("c", Mode::Exclusive)]));
        locks.seal(id(6), Timestamp::from_millis(u64::MAX));
        locks.swept = 3;
        locks.epoch = 9;
        locks.limit = Some(ShardLimit {
            number: 4,
            shards: 2,
        });
        keyspace.kept_replies.insert(id(4), b"replies".to_vec());
        let mut bytes = Vec::new();
        keyspace.begin_snapshot();
        while !keyspace.snapshot_step(1, &mut bytes) {}
        let mut loader = SnapshotLoader::new();
        loader.feed(&bytes).unwrap();
        let loaded = loader.finish().unwrap();
        assert_eq!(loaded.kept_replies, keyspace.kept_replies);
        let loaded = loaded.locks;
        assert_eq!(loaded, keyspace.locks);
        assert_eq!(loaded.blocker(Some(b"c"), Mode::Shared), Some(id(6)));
    }

    #[test]
    fn a_key_stays_while_a_transaction_may_run_before_its_expiry() {
        let (mut keyspace, db) = (ShardState::new(1), Db::default());
        keyspace.set(db, b"a", b"1", Expiry::At(Timestamp::from_millis(150)));
        keyspace.lock(holder(1, &[(Some("a"), Mode::Exclusive)]));
        keyspace.set_stamp(Timestamp::from_millis(200));
        assert_eq!(keyspace.sweep(10), 0);
        assert!(keyspace.at_time(Timestamp::from_millis(120), |keyspace| {
            keyspace.entry(db, b"a").is_some()
        }));
        keyspace.unlock(id(1));
        assert_eq!(keyspace.sweep(10), 1);
    }
}
