//! How far an import has come. Every shard of the target stores this, as JSON, with each batch.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A place in one primary's replication stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Offset {
    /// The replication id.
    pub(super) id: String,
    pub(super) offset: u64,
    /// The database that the stream has selected there.
    pub(super) db: u64,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The addresses of the source's primaries.
    pub(super) servers: BTreeSet<String>,
    /// By the slots of each primary whose keys were written; `None` until its snapshot is completely loaded.
    pub(super) streams: BTreeMap<String, Option<Offset>>,
    /// The function libraries that the import loaded.
    pub(super) libraries: BTreeSet<String>,
    /// A hash of each one's code. Earlier importers leave it empty.
    #[serde(default)]
    pub(super) library_hashes: BTreeMap<String, u64>,
    /// The import started on top of existing keys.
    pub(super) merges: bool,
    /// An AOF was replayed to its end.
    pub(super) is_complete: bool,
    /// How many databases the target had when the snapshots began.
    #[serde(default)]
    pub(super) db_count: u64,
    /// How many commands of a split batch are still to come.
    #[serde(default)]
    pub(super) pending: usize,
    /// The [gaps](super::unreplicated::Gap) that the source's data has given no reason to check. Earlier importers leave it empty.
    #[serde(default)]
    pub(super) unused: BTreeSet<String>,
}

/// The rest of a batch that only some shards applied: the next batch must end exactly there.
pub(super) type Redo = (String, Offset);

impl Position {
    /// Where to resume, given each shard's sequence number and position.
    ///
    /// A batch is sent only after all shards have the one before, so they are at most one apart. If they disagree in any
    /// other way, no stream can be resumed.
    pub(super) fn resume(shards: &[(u64, Option<Position>)]) -> (Position, Option<Redo>) {
        let (first, last) = (
            shards.iter().min_by_key(|(sequence, _)| sequence),
            shards.iter().max_by_key(|(sequence, _)| sequence),
        );
        let (Some(first), Some(last)) = (first, last) else {
            return (Position::default(), None);
        };
        let is_regular = last.0 - first.0 <= 1
            && (last.0 > first.0 || first == last)
            && shards.iter().all(|shard| shard == first || shard == last);
        let (true, Some(behind), Some(ahead)) = (is_regular, &first.1, &last.1) else {
            let known = shards.iter().find_map(|(_, position)| position.clone());
            let mut position = known.unwrap_or_default();
            position.streams.clear();
            position.is_complete = false;
            return (position, None);
        };
        for (name, to) in &ahead.streams {
            if let (Some(Some(from)), Some(to)) = (behind.streams.get(name), to)
                && from.offset != to.offset
            {
                return (behind.clone(), Some((name.clone(), to.clone())));
            }
        }
        // The last batch had no commands, or was part of a snapshot that will be loaded again.
        (ahead.clone(), None)
    }

    /// Whether some stream can be resumed.
    pub(super) fn has_offsets(&self) -> bool {
        self.streams.values().any(Option::is_some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: Option<u64>) -> Option<Position> {
        let id = String::new();
        let offset = offset.map(|offset| Offset { id, offset, db: 0 });
        Some(Position {
            streams: [(String::new(), offset)].into(),
            ..Position::default()
        })
    }

    #[test]
    fn only_shards_that_are_one_batch_apart_resume() {
        let (five, nine, loading) = (at(Some(5)), at(Some(9)), at(None));
        for (shards, expected) in [
            ([(3, &five), (3, &five)], (Some(5), None)),
            ([(4, &nine), (3, &five)], (Some(5), Some(9))),
            ([(3, &loading), (4, &nine)], (Some(9), None)),
            ([(3, &five), (4, &loading)], (None, None)),
            ([(3, &five), (5, &nine)], (None, None)),
            ([(3, &five), (3, &nine)], (None, None)),
            ([(3, &five), (3, &None)], (None, None)),
        ] {
            let shards = shards.map(|(sequence, position)| (sequence, position.clone()));
            let (position, redo) = Position::resume(&shards);
            let from = position.streams.into_values().flatten().next();
            let offsets = (from.map(|from| from.offset), redo.map(|(_, to)| to.offset));
            assert_eq!(offsets, expected, "{shards:?}");
        }
    }
}
