//! The state of a whole shard in brief, from which a reader of all shards learns that it saw them at one moment.

use base::{Db, SlotMap, Timestamp, varint};
use keyspace::{ShardState, TransactionId};

use super::protocol::{self, MALFORMED, number, time};
use crate::argument::owned;
use crate::table::internal;
use crate::{Command, Handler, Reply};

/// Takes [`protocol::ids_argument`] with one id, and returns a [`Mark`].
pub static MARK: Command = internal(
    450,
    "mark",
    2,
    Handler::Read(|state, args, context| {
        let id = protocol::ids(args[1]).next();
        id.map_or(MALFORMED, |id| Mark::take(state, id, context.now).reply())
    }),
);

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
}

impl Mark {
    fn take(state: &ShardState, id: TransactionId, now: Timestamp) -> Mark {
        let locks = &state.locks;
        let keys: usize = Db::all().map(|db| state.len(db)).sum();
        Mark {
            version: (state.changes(), keys as u64),
            is_locked: locks.is_granted(id),
            has_prepared: locks.holders().any(|holder| !holder.staged.is_empty()),
            epoch: locks.epoch,
            now,
            slots: state.slots.map().clone(),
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
        })
    }
}
