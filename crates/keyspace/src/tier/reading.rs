//! Reads that do not go through the log. They have only a shared reference to the keyspace, so they cannot free memory: each value that
//! they load from disk stays in memory, as a *loaded copy*, until the background spill drops it.

use base::Db;

use crate::keyspace::Keyspace;
use crate::keyspace::cold_reads::{detach, has_cold_values};
use crate::state::ShardState;

/// `is_overloaded` is false while the loaded copies total at most this size.
const LOADED_BYTES_MIN: usize = 1 << 20;

/// Whether reads have loaded values faster than the background spill drops them, so that memory is over its target and further loads
/// should wait.
pub fn is_overloaded(state: &ShardState) -> bool {
    state.tier.loaded_bytes() > LOADED_BYTES_MIN
        && (state.tier.store.as_ref()).is_some_and(|it| it.excess_bytes(state.memory_used()) > 0)
}

/// Copies these keys into a temporary state with as much memory budget left as `keyspace` has; `None` if all their values are in
/// memory. Values loaded into that state are freed with it.
#[cold]
pub fn detached(keyspace: &Keyspace, db: Db, keys: &[&[u8]]) -> Option<Box<ShardState>> {
    has_cold_values(keyspace, db, keys).then_some(())?;
    let mut state = Box::new(ShardState::new(keyspace.hasher.seed));
    detach(keyspace, db, keys, &mut state);
    Some(state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Expiry;
    use crate::disk::Miss;
    use crate::keyspace::cold_reads::read_within;
    use crate::tier::testing::MemoryStore;

    #[test]
    fn a_blocking_read_stops_loading_at_its_limit() {
        let (mut state, db) = (ShardState::new(1), Db::default());
        let store = MemoryStore::attach(&mut state);
        for key in 0..10 {
            state.set(db, &[key], &[key; 1000], Expiry::Clear);
        }
        state.relieve().unwrap();
        let warm = || {
            (0..10)
                .filter(|key| state.entry(db, &[*key]).unwrap().warm())
                .count()
        };
        assert!(matches!(
            read_within(&state, 3800, warm),
            Err(Miss::Cold(_))
        ));
        assert_eq!(store.reads(), 3);
        assert_eq!(warm(), 10, "the limit has ended with the read");
    }
}
