//! An index that may be searched equals one that is built anew from its replica's keys.

use std::sync::Arc;

use base::{Db, ShardId, Timestamp};
use engine::searching::Call;
use keyspace::indexes::{Maintained, definitions, with_source};
use keyspace::{ShardState, tier};
use search::index::{Found, Index};
use search::schema::Schema;
use search::{Work, source};

use super::{Invariant, Violation, violated};
use crate::workload::search::Index as Name;

/// What the searches of a run have met.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SearchCounts {
    /// The shards' confirmations of a result without locks.
    pub confirmed: u64,
    /// Their refusals to confirm one.
    pub conflicts: u64,
    /// Their confirmations under locks.
    pub locked: u64,
    /// The indexes that were compared with new ones.
    pub compared: u64,
}

impl std::ops::AddAssign for SearchCounts {
    fn add_assign(&mut self, other: SearchCounts) {
        self.confirmed += other.confirmed;
        self.conflicts += other.conflicts;
        self.locked += other.locked;
        self.compared += other.compared;
    }
}

/// The replica's index of that name, if it may be searched.
fn ready<'s>(state: &'s ShardState, name: &str) -> Option<&'s Maintained> {
    let defined = definitions::resolve(state.settings(), name.as_bytes())?.1;
    let is_ready = |it: &&Maintained| {
        it.definition == defined
            && it.is_filled()
            && it.unreadable.is_empty()
            && state.indexes.is_current(state)
    };
    state.indexes.get(name).filter(is_ready)
}

/// Whether all indexes that the replica's settings define may be searched.
pub(crate) fn are_ready(state: &ShardState) -> bool {
    definitions::indexes(state.settings()).all(|(name, _)| ready(state, name).is_some())
}

/// Returns the number of indexes compared.
pub(crate) fn check(shard: ShardId, state: &ShardState) -> Result<u64, Violation> {
    let mut compared = 0;
    for name in [Name::Copies, Name::Accounts] {
        let Some(kept) = ready(state, &format!("{name:?}")) else {
            continue;
        };
        // A value may have been damaged since it was indexed.
        let Ok(new) = tier::read_within(state, usize::MAX, || build(state, &kept.schema)) else {
            continue;
        };
        for probe in name.probes() {
            let [has, wanted] =
                [&kept.index, &new].map(|it| answer(it, &kept.schema, &probe, state.stamp()));
            if has != wanted {
                let (shard, probe) = (shard.0, probe.escape_debug());
                let text = format!("{probe} finds {has:?} in shard {shard}, and not {wanted:?}");
                return violated(Invariant::Indexes, text);
            }
        }
        compared += 1;
    }
    Ok(compared)
}

fn build(state: &ShardState, schema: &Arc<Schema>) -> Index {
    let (db, mut keys) = (Db::default(), Vec::new());
    state.for_each(db, Timestamp::ZERO, &mut |it| keys.push(it.key().to_vec()));
    let mut index = Index::new(Arc::clone(schema), 0);
    for key in keys.iter().filter(|key| schema.covers(key)) {
        // Cold values stay cold.
        let copy = tier::detached(state, db, &[key]);
        let holder = copy.as_deref().unwrap_or(state);
        let extracted = with_source(holder, (key, schema.key_type), state.stamp(), |it| {
            source::extract(schema, key, it).expect("the workload's values fit their fields")
        });
        let expires_at = state
            .live(db, key, Timestamp::ZERO)
            .and_then(|it| it.expires_at());
        index.put_until(key, extracted.flatten(), expires_at);
    }
    index
}

fn answer(index: &Index, schema: &Schema, probe: &str, time: Timestamp) -> Found {
    let args = Vec::from_iter(probe.split('|').map(str::as_bytes));
    let call = Call::parse(&args, schema).expect("a probe is valid");
    let selection = call.selection(time).expect("a probe is a search");
    let work = &mut Work::within(u64::MAX);
    let found = (index.statistics(selection.query, work))
        .and_then(|statistics| index.search(selection, &statistics, &mut |_, _, _| Ok(None), work));
    selection.merge(vec![found.expect("work is unlimited")]).0
}

#[cfg(test)]
mod tests {
    use keyspace::indexes::upkeep;
    use keyspace::{Absent, HashMut};

    use super::*;

    fn indexed(balance: &str) -> ShardState {
        let mut state = ShardState::new(1);
        let args = ["schema", "bank", "tag", "balance", "numeric"].map(str::as_bytes);
        let name = definitions::setting_of_index("Accounts");
        let defined = state.change_settings(&[(&name, Some(&definitions::encode(&args)))]);
        defined.unwrap();
        let set = |hash: &mut HashMut<'_>| hash.set(b"balance", balance.as_bytes());
        (state.change_hash(Db::default(), b"account", Absent::Create, set)).unwrap();
        assert!((0..1000).any(|_| !upkeep(&mut state, || 1).has_more));
        state
    }

    #[test]
    fn an_index_that_has_missed_a_write_is_noticed() {
        let mut state = indexed("2");
        assert_eq!(check(ShardId(0), &state).ok(), Some(1));
        state.indexes = indexed("1").indexes;
        let violation = check(ShardId(0), &state).unwrap_err();
        assert_eq!(violation.invariant, Invariant::Indexes);
    }
}
