//! The state of a whole shard in brief, from which a reader of all shards learns that it saw them at one moment.

use base::{PerDb, SlotMap, Timestamp, varint};
use command::argument::owned;
use command::{Command, Handler, Loads, Reply, internal};
use keyspace::{LogPosition, ShardState, TransactionId};

use super::protocol::{self, MALFORMED, number, time};

/// Takes [`protocol::ids_argument`] with one id, and returns a [`Mark`].
pub static MARK: Command = internal(
    450,
    "mark",
    2,
    Handler::Read(|state, args, context| {
        // Slots with two owners could make up for those with none.
        if super::reconcile::suspension(state).is_some() {
            return Reply::refusal("TRYAGAIN the shard is being recovered");
        }
        let id = protocol::ids(args[1]).next();
        id.map_or(MALFORMED, |id| Mark::take(state, id, context.now).reply())
    }),
)
.loading(Loads::Nothing);

/// A shard at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The number of changes and of keys. Every write raises the first, or only removes keys and lowers the second.
    pub version: (u64, u64),
    /// Whether the transaction that asked has its locks.
    pub is_locked: bool,
    /// Whether a transaction is prepared here. It may have committed on another shard already.
    pub has_prepared: bool,
    /// The least epoch of a transaction that has its home here.
    pub epoch: u64,
    /// The shard's time.
    pub now: Timestamp,
    /// See [`keyspace::SlotOwnership::map`].
    pub slots: SlotMap,
    /// The last entry that is applied. Like the next two, format 2 does not send it.
    pub position: Option<LogPosition>,
    /// See [`keyspace::Keyspace::flushes`].
    pub flushed: PerDb<u64>,
    /// The same.
    pub flushed_at: Timestamp,
    /// See [`ShardState::history`].
    pub history: u64,
}

impl Mark {
    /// See [`Mark::version`].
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

    /// The fields in their order, as varints except for the map.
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
