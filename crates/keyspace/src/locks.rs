//! The locks and staged commands of transactions that span shards, and their decisions.
//!
//! All of it is replicated state. Transactions stand in the order of their arrival, and one is *granted* when no earlier one
//! conflicts with it. A lock covers a key's name in all databases; that of a move covers a range of slots. See ADR 31 and ADR 39.

mod marks;
mod records;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use base::{ShardId, Slot, SlotRange, Timestamp, varint};

pub use marks::KeyMark;
use marks::Marks;

/// The most that a transaction reserves, so that no sum overflows.
pub const RESERVED_BYTES_MAX: u64 = 1 << 40;

/// Names one attempt of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// Random; also the seed of the transaction's commands.
    pub nonce: u64,
    /// The shard whose log decides it, unless all participants [vote](Vote).
    pub home: ShardId,
    /// A shard that can decide it accepts it only if this is at least its [`Locks::epoch`].
    pub epoch: u64,
}

impl TransactionId {
    /// Appends the fields as varints.
    pub fn encode(self, out: &mut Vec<u8>) {
        for number in [self.nonce, self.home.0.into(), self.epoch] {
            varint::put(out, number);
        }
    }

    /// Takes one from the front.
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
    /// Others may read it.
    Shared = 1,
    /// Others may neither read nor write it.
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
    /// Slots that are about to leave the shard. Their lock is exclusive, and the only one of its claim.
    slots: Option<SlotRange>,
}

/// In an encoded claim, this stands in the place of the mode for all keys if a range of slots follows.
const OF_SLOTS: u8 = 3;

impl Claim {
    /// The claim of a move on its source.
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

    /// Whether it includes that lock.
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

    /// Takes one from the front.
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
    /// The stamp at its arrival, unless a seal has raised it. No key that expires later is swept while it is here.
    pub since: Timestamp,
    /// A leader that has seen it for this many ms resolves it.
    pub timeout_ms: u64,
    /// How often its coordinator has shown that it is alive. Each time restarts the timeout.
    pub renewals: u64,
    /// Its locks.
    pub claim: Claim,
    /// The commands that its commit runs, in their log encoding.
    pub staged: Arc<[u8]>,
    /// The data that they are expected to add. Memory limits count it as used.
    pub reserved_bytes: usize,
    /// Present if any participant can decide the transaction, and not only its home.
    pub vote: Option<Vote>,
}

/// This shard's vote for a transaction. The default is that of one that has only queued for locks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// All participants.
    pub shards: Vec<ShardId>,
    /// Recovery has begun, so the coordinator can no longer decide here.
    pub is_sealed: bool,
    /// The latest time that the shard was [set back](crate::ShardState::correct_time) from since it voted; else zero.
    pub set_back_from: Timestamp,
    /// For a batch: which of its units each staged command belongs to, and its receipts.
    pub units: Vec<u8>,
    /// For a batch: its locks.
    pub marks: Vec<KeyMark>,
}

impl Vote {
    /// Whether the shard has voted to commit.
    pub fn is_cast(&self) -> bool {
        !self.shards.is_empty()
    }
}

impl Holder {
    /// Whether it is prepared and may write a key. It may have committed on another shard already.
    pub fn is_writing(&self) -> bool {
        let marks = self.marks().iter().map(|mark| mark.mode());
        let mut modes = self.claim.locks().map(|(_, mode)| mode).chain(marks);
        !self.staged.is_empty() && modes.any(|mode| mode == Mode::Exclusive)
    }

    /// See [`Vote::is_sealed`].
    pub fn is_sealed(&self) -> bool {
        self.vote.as_ref().is_some_and(|vote| vote.is_sealed)
    }

    /// The highest shard that may decide it.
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
    /// The other participants, and after a [`Vote`] this one too.
    pub shards: Vec<ShardId>,
    /// After a vote: the units of a batch that do not run.
    pub skipped: Option<Vec<Range<u32>>>,
}

/// Keeps transactions away from the shards that a resize removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardLimit {
    /// The task of the resize that set it. Only later ones replace it.
    pub number: u64,
    /// Transactions may involve the shards below this one.
    pub shards: u32,
}

/// See the module.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Locks {
    /// By position of arrival. Positions only order the holders: snapshots do not keep them.
    holders: BTreeMap<u64, Holder>,
    positions: BTreeMap<TransactionId, u64>,
    by_key: BTreeMap<Vec<u8>, BTreeMap<u64, Mode>>,
    of_all: BTreeMap<u64, Mode>,
    of_slots: BTreeMap<u64, SlotRange>,
    marks: Marks,
    /// How many decisions with votes were forgotten without their coordinator.
    pub(crate) swept: u64,
    /// The decisions that are not forgotten yet.
    pub decisions: BTreeMap<TransactionId, Decision>,
    /// Raised when a transaction is aborted for its coordinator, so that a late request cannot commit it.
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

    /// Changes whenever the shard may have lost a decision that its coordinator still asks for.
    pub fn generation(&self) -> u64 {
        let resizes = self.limit.map_or(0, |limit| limit.number);
        self.swept.wrapping_add(resizes << 32)
    }

    /// The lock of a key, for a batch.
    #[inline]
    pub fn mark(&self, key: &[u8], mode: Mode) -> KeyMark {
        self.marks.of(key, mode)
    }

    /// Whether no transaction conflicts with the mark of that key.
    #[inline]
    pub fn may_mark(&self, key: &[u8], mark: KeyMark) -> bool {
        let is_unclaimed =
            self.by_key.is_empty() && self.of_all.is_empty() && self.of_slots.is_empty();
        match is_unclaimed {
            true => self.marks.against(mark).next().is_none(),
            false => self.blocker(Some(key), mark.mode()).is_none(),
        }
    }

    /// Sets [`Vote::is_sealed`], and [`Holder::since`] to `horizon`.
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

    /// That transaction, if it is here.
    pub fn holder(&self, id: TransactionId) -> Option<&Holder> {
        self.holders.get(self.positions.get(&id)?)
    }

    /// The last transaction that keeps an ordinary command from using a key, or with `None` all keys.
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

    /// The slots whose lock a move holds or awaits. Its target, the transaction's home, may own them already.
    pub fn leaving(&self) -> impl Iterator<Item = (SlotRange, TransactionId)> {
        let moves = self.of_slots.iter();
        moves.map(|(position, range)| (*range, self.holders[position].id))
    }

    /// Whether the transaction is here and no earlier one conflicts with it.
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

    /// Whether the transaction can have all of `claim` at once: those locks that it lacks conflict with no other one.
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

    /// The positions of the batches that have such a mark.
    fn marking(&self, test: impl Fn(KeyMark) -> bool) -> impl Iterator<Item = u64> {
        self.holders.iter().filter_map(move |(position, holder)| {
            (holder.marks().iter().copied().any(&test)).then_some(*position)
        })
    }

    /// The same for the lock of a range of slots.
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

    /// See [`ShardState::lock`](crate::ShardState::lock). Returns what the transaction had reserved before.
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
                // Not `Claim::extend`, which leaves out keys that the index has.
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

    /// Restarts the timeout of a transaction. Returns whether it is here.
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

    /// The shard's time falls to `now`. The times of the holders that are not sealed must stay in ascending order.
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

    /// Keys that expire after this time must stay: a transaction may still run at a time before their expiry.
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
