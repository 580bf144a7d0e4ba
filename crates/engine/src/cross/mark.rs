//! A summary of a shard's state. A reader of all shards compares summaries to confirm that it saw a consistent snapshot.

use base::{PerDb, SlotMap, Timestamp, varint};
use command_spec::argument::owned;
use command_spec::{Command, Handler, Loads, Reply, internal};
use keyspace::{LogPosition, ShardState, TransactionId};

use super::protocol::{self, MALFORMED, number, time};

/// Takes [`protocol::ids_argument`] with the id of the reader's transaction, and returns a [`Mark`].
pub static MARK: Command = internal(
    450,
    "mark",
    2,
    Handler::Read(|state, args, context| {
        // A reader checks that the shards' slots add up to all slots. During a recovery from lost voters, slots with two owners could make
        // up for slots with none.
        if super::reconcile::suspension(state).is_some() {
            return Reply::refusal("TRYAGAIN the shard is being recovered");
        }
        let id = protocol::ids(args[1]).next();
        id.map_or(MALFORMED, |id| Mark::take(state, id, context.now).reply())
    }),
)
.loading(Loads::Nothing);

/// A summary of a shard's state at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The number of changes, and the number of keys. Every write either raises the first number, or only removes keys and so lowers the
    /// second.
    pub version: (u64, u64),
    /// Whether the transaction that asked has its locks.
    pub is_locked: bool,
    /// Whether a transaction is prepared here. It may have committed on another shard already.
    pub has_prepared: bool,
    /// The minimum epoch of a transaction that this shard decides. The shard refuses a transaction id with a lower one.
    pub epoch: u64,
    /// The shard's time.
    pub now: Timestamp,
    /// The shard's [slot map](keyspace::SlotOwnership::map), which is exact only for its own slots.
    pub slots: SlotMap,
    /// The last applied entry. Format 2 does not send this field or the next two.
    pub position: Option<LogPosition>,
    /// For each database, a [counter](keyspace::Keyspace::flushes) that rises when its keys are flushed.
    pub flushed: PerDb<u64>,
    /// The time of the last flush; see [`keyspace::Keyspace::flushes`].
    pub flushed_at: Timestamp,
    /// A [running hash](ShardState::history) of the applied log entries; 0 before format 4.
    pub history: u64,
}

impl Mark {
    /// The current [`Mark::version`] of a shard.
    pub fn version_of(state: &ShardState) -> (u64, u64) {
        let keys: usize = state.dbs().map(|db| state.len(db)).sum();
        (state.changes(), keys as u64)
    }

    fn take(state: &ShardState, id: TransactionId, now: Timestamp) -> Mark {
        let (locks, (flushed, flushed_at)) = (&state.locks, state.flushes());
        Mark {
            version: Mark::version_of(state),
            is_locked: locks.is_granted(id),
            has_prepared: locks.holders().any(|holder| !holder.staged.is_empty()),
            epoch: locks.epoch,
            now,
            slots: state.slots.map().clone(),
            position: state.position,
            flushed,
            flushed_at,
            history: state.history,
        }
    }

    /// Encodes the fields in declaration order, as varints except for the map.
    fn reply(self) -> Reply<'static> {
        let mut out = Vec::new();
        for field in [
            self.version.0,
            self.version.1,
            self.is_locked.into(),
            self.has_prepared.into(),
            self.epoch,
            self.now.millis(),
        ] {
            varint::put(&mut out, field);
        }
        self.slots.encode(&mut out);
        let (term, index) = self.position.map_or((0, 0), |it| (it.term, it.index));
        let flushes = self.flushed.numbers().chain([self.flushed_at.millis()]);
        let history = Some(self.history).filter(|it| *it != 0);
        for field in [term, index].into_iter().chain(flushes).chain(history) {
            varint::put(&mut out, field);
        }
        owned(out)
    }

    /// Reads the reply to [`MARK`].
    pub fn of(reply: &Reply<'_>) -> Option<Mark> {
        let Reply::Bulk(bytes) = reply else {
            return None;
        };
        let bytes = &mut &bytes[..];
        Some(Mark {
            version: (number(bytes)?, number(bytes)?),
            is_locked: number(bytes)? != 0,
            has_prepared: number(bytes)? != 0,
            epoch: number(bytes)?,
            now: time(bytes)?,
            slots: SlotMap::decode(bytes)?,
            position: (number(bytes).zip(number(bytes)))
                .map(|(term, index)| LogPosition { term, index })
                .filter(|it| it.term > 0),
            flushed: PerDb::from_numbers(|| number(bytes)).unwrap_or_default(),
            flushed_at: time(bytes).unwrap_or_default(),
            history: number(bytes).unwrap_or_default(),
        })
    }
}
