//! The locks and staged commands of transactions that span shards, and the decisions of those whose home is this shard.
//!
//! All of it is replicated state. Transactions stand in the order of their arrival, and one is *granted* when no earlier one
//! conflicts with it. A lock covers a key's name in all databases; that of a move covers a range of slots. See ADR 31.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::{ShardId, Slot, SlotRange, Timestamp, varint};

/// The most that a transaction reserves, so that no sum overflows.
pub const RESERVED_BYTES_MAX: u64 = 1 << 40;

/// Names one attempt of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// Random; also the seed of the transaction's commands.
    pub nonce: u64,
    /// The shard whose log decides it.
    pub home: ShardId,
    /// The home shard accepts it only if this is at least its [`Locks::epoch`].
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
    /// The stamp at its arrival. No key that expires later is swept while it is here.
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
}

impl Holder {
    /// Whether it is prepared and may write that key, or with `None` any key. It may have committed at its home already.
    pub fn is_writing(&self, key: Option<&[u8]>) -> bool {
        let is_exclusive = |(_, mode)| mode == Mode::Exclusive;
        !self.staged.is_empty()
            && match key {
                Some(_) => self.claim.covers(key, Mode::Exclusive),
                None => self.claim.locks().any(is_exclusive),
            }
    }
}

/// The record of a commit, kept at the home shard until all other participants have committed too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The time at which the transaction's commands run.
    pub time: Timestamp,
    /// The other participants.
    pub shards: Vec<ShardId>,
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
    /// The decisions that are not forgotten yet.
    pub decisions: BTreeMap<TransactionId, Decision>,
    /// Raised when a transaction is aborted for its coordinator, so that a late request cannot commit it.
    pub epoch: u64,
    /// `None` until the first resize.
    pub limit: Option<ShardLimit>,
}

impl Locks {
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
        Some(holders.find(|holder| holder.is_writing(Some(key)))?.id)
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
        match self.holders.get_mut(&position) {
            Some(earlier) => {
                // Not `Claim::extend`, which leaves out keys that the index has.
                for (key, mode) in holder.claim.keys {
                    let held = earlier.claim.keys.entry(key).or_insert(mode);
                    *held = mode.max(*held);
                }
                earlier.claim.all = earlier.claim.all.max(holder.claim.all);
                earlier.staged = holder.staged;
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

    /// Keys that expire after this time must stay: a transaction may still run at a time before their expiry.
    pub(crate) fn sweep_horizon(&self) -> Option<Timestamp> {
        self.holders.values().next().map(|holder| holder.since)
    }

    /// The state in records for a snapshot or digest; none if it was never used. All numbers are varints.
    ///
    /// | first byte | then |
    /// | --- | --- |
    /// | 0 | the epoch |
    /// | 1 | a holder: id, `since`, timeout, renewals, reserved bytes, claim, staged commands |
    /// | 2 | decisions to the end: id, time, the number of shards, the shards |
    /// | 8 | the limit: number, shards |
    pub(crate) fn records(&self) -> Vec<Vec<u8>> {
        let mut records = Vec::new();
        if self.epoch > 0 {
            let mut out = vec![0];
            varint::put(&mut out, self.epoch);
            records.push(out);
        }
        if let Some(limit) = self.limit {
            let mut out = vec![8];
            varint::put(&mut out, limit.number);
            varint::put(&mut out, limit.shards.into());
            records.push(out);
        }
        for holder in self.holders.values() {
            let mut out = vec![1];
            holder.id.encode(&mut out);
            varint::put(&mut out, holder.since.millis());
            varint::put(&mut out, holder.timeout_ms);
            varint::put(&mut out, holder.renewals);
            varint::put(&mut out, holder.reserved_bytes as u64);
            holder.claim.encode(&mut out);
            out.extend_from_slice(&holder.staged);
            records.push(out);
        }
        if !self.decisions.is_empty() {
            let mut out = vec![2];
            for (id, decision) in &self.decisions {
                id.encode(&mut out);
                varint::put(&mut out, decision.time.millis());
                varint::put(&mut out, decision.shards.len() as u64);
                for shard in &decision.shards {
                    varint::put(&mut out, shard.0.into());
                }
            }
            records.push(out);
        }
        records
    }

    /// Adds one of the [`Locks::records`]; `None` if it is malformed.
    pub(crate) fn load(&mut self, mut record: &[u8]) -> Option<()> {
        let bytes = &mut record;
        match bytes.split_off_first()? {
            0 => self.epoch = number(bytes)?,
            1 => {
                _ = self.insert(Holder {
                    id: TransactionId::decode(bytes)?,
                    since: Timestamp::from_millis(number(bytes)?),
                    timeout_ms: number(bytes)?,
                    renewals: number(bytes)?,
                    reserved_bytes: number(bytes)
                        .filter(|bytes| *bytes <= RESERVED_BYTES_MAX)?
                        .try_into()
                        .ok()?,
                    claim: Claim::decode(bytes)?,
                    staged: std::mem::take(bytes).into(),
                });
            }
            2 => {
                while !bytes.is_empty() {
                    let id = TransactionId::decode(bytes)?;
                    let time = Timestamp::from_millis(number(bytes)?);
                    let shards = (0..number(bytes)?)
                        .map(|_| shard(bytes))
                        .collect::<Option<_>>()?;
                    self.decisions.insert(id, Decision { time, shards });
                }
            }
            8 => {
                self.limit = Some(ShardLimit {
                    number: number(bytes)?,
                    shards: shard(bytes)?.0,
                });
            }
            _ => return None,
        }
        bytes.is_empty().then_some(())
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
        }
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
            },
        );
        locks.epoch = 9;
        locks.limit = Some(ShardLimit {
            number: 4,
            shards: 2,
        });
        let mut bytes = Vec::new();
        keyspace.begin_snapshot();
        while !keyspace.snapshot_step(1, &mut bytes) {}
        let mut loader = SnapshotLoader::new();
        loader.feed(&bytes).unwrap();
        assert_eq!(loader.finish().unwrap().locks, keyspace.locks);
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
