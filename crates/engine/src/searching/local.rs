//! Short reads of an index by the thread of their client, if one shard has all keys. They take no [`SEARCH`](super::SEARCH) request, and
//! so are parsed once and never encoded.

use base::spare::GRANTED_BYTES;
use base::{Db, Timestamp};
use keyspace::indexes::Maintained;
use keyspace::{ShardState, tier};
use search::content::Fields;
use search::index::{Found, Packed};
use search::schema::FieldId;
use search::{Error, Work};

use super::{Call, Part, Stop};

/// Why a [`LocalIndex`] has no result. The call must then go to the shard, which also reports its errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Declined {
    /// Its steps are used up, so only a [long request](super::Request::is_long) can succeed.
    Long,
    /// It fails, needs a value from the disk, or has a large result.
    NeedsShard,
}

impl From<Error> for Declined {
    fn from(error: Error) -> Declined {
        match error {
            Error::OutOfWork => Declined::Long,
            _ => Declined::NeedsShard,
        }
    }
}

/// An index that reflects all keys of the store.
pub struct LocalIndex<'s> {
    state: &'s ShardState,
    index: &'s Maintained,
}

impl<'s> LocalIndex<'s> {
    /// `None` if a request at `now` would have to wait or to ask other shards: for a transaction, for the index, or for a log entry that
    /// decides an expiry.
    pub fn open(state: &'s ShardState, index: &'s Maintained, now: Timestamp) -> Option<Self> {
        let is_ready = state.slots.map().shards() == 1
            && state.locks.is_empty()
            && state.is_settled(Db::default(), now)
            && index.is_filled()
            && index.unreadable.is_empty()
            && state.indexes.is_current(state);
        is_ready.then_some(LocalIndex { state, index })
    }

    /// The result of a search. The hits from the position `offset` on have their fields.
    ///
    /// # Errors
    /// See [`Declined`].
    pub fn search(&self, call: &Call, offset: usize, work: &mut Work) -> Result<Found, Declined> {
        let selection = (call.selection(self.state.stamp())).ok_or(Declined::NeedsShard)?;
        self.run(call, |part| {
            let mut hits = Vec::with_capacity(selection.count.min(16));
            let keep = |hit| hits.push(hit);
            let (total, _) = part.visit_hits(selection, None, Some(offset), work, keep)?;
            Ok(Found { total, hits })
        })
    }

    /// The input of an aggregation's steps.
    ///
    /// # Errors
    /// See [`Declined`].
    pub fn rows(&self, call: &Call, work: &mut Work) -> Result<Packed, Declined> {
        let selection = (call.selection(self.state.stamp())).ok_or(Declined::NeedsShard)?;
        self.run(call, |part| part.find(selection, None, Some(0), work))
    }

    /// The distinct tags of a field.
    ///
    /// # Errors
    /// See [`Declined`].
    pub fn tags(&self, field: FieldId, work: &mut Work) -> Result<Vec<Vec<u8>>, Declined> {
        Ok(self.index.index.tags(field, self.state.stamp(), work)?)
    }

    /// For each key that the index has, the fields that a search returns.
    ///
    /// # Errors
    /// See [`Declined`].
    pub fn documents(
        &self,
        search: &Call,
        keys: &[&[u8]],
        work: &mut Work,
    ) -> Result<Vec<Option<Fields>>, Declined> {
        let (index, time) = (&self.index.index, self.state.stamp());
        self.run(search, |part| {
            let each = keys.iter().map(|key| match index.has(key, time, work)? {
                true => Ok(part.contents(&[key], time, work)?.pop()),
                false => Ok(None),
            });
            each.collect()
        })
    }

    fn run<T>(
        &self,
        call: &Call,
        read: impl FnOnce(Part<'_>) -> Result<T, Stop>,
    ) -> Result<T, Declined> {
        let part = Part {
            state: self.state,
            index: self.index,
            call,
            is_long: false,
            reads_numerals: true,
            // A result of this size needs no reservation, also with its copies.
            limit_bytes: GRANTED_BYTES / 2,
            time: self.state.stamp(),
        };
        let outcome = match self.state.tier.is_on() {
            true => tier::try_read(|| read(part)).or(Err(Declined::NeedsShard))?,
            false => read(part),
        };
        outcome.map_err(|stop| match stop {
            Stop::Query(error) => error.into(),
            Stop::Refused(_) => Declined::NeedsShard,
        })
    }
}
