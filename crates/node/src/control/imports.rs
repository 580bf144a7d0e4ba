//! The unfinished imports: what each leader gossips about them, and their summary in `PICCOLO STATUS`.

use std::collections::BTreeMap;
use std::time::Duration;

use base::Timestamp;
use cluster_map::ImportStatus;

/// An import that has been silent for longer counts as abandoned.
const SILENCE_MAX: Duration = Duration::from_hours(24);

/// Merges the imports of all shards by name. Every batch of an import goes to every shard, so the lag and silence of an import are those
/// of the shard that is furthest behind.
pub(super) fn report<'s>(
    all: impl Iterator<Item = &'s ImportStatus>,
    now: Timestamp,
) -> Vec<status::Import> {
    let mut by_name = BTreeMap::<&str, status::Import>::new();
    for it in all {
        let import = by_name.entry(&it.name).or_default();
        import.name.clone_from(&it.name);
        import.lag_seconds = (import.lag_seconds).max(it.lag_millis.map(|millis| millis / 1000));
        import.silence_seconds = (import.silence_seconds).max(now.since(it.reported_at).as_secs());
        import.not_imported = import.not_imported.saturating_add(it.refused);
    }
    let is_recent = |it: &status::Import| it.silence_seconds <= SILENCE_MAX.as_secs();
    by_name.into_values().filter(is_recent).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_joined_until_the_import_is_abandoned() {
        let shard = |at, lag_millis| ImportStatus {
            name: "follow".into(),
            reported_at: Timestamp::from_millis(at),
            refused: 2,
            lag_millis,
        };
        let shards = [shard(9000, Some(3500)), shard(7000, None)];
        let shown = |now| {
            let all = report(shards.iter(), Timestamp::from_millis(now)).into_iter();
            Vec::from_iter(all.map(|it| (it.lag_seconds, it.silence_seconds, it.not_imported)))
        };
        assert_eq!(shown(12_000), [(Some(3), 5, 4)]);
        assert_eq!(shown(86_408_000), []);
    }
}
