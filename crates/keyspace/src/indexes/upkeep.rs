//! The work on indexes between entries.

use std::collections::BTreeMap;

use super::{ChangedKeys, DB, Expiries, Indexes, Maintained, Scope, definitions};
use crate::tier::{self, Fetch, Fetches};
use crate::{Discarded, ShardState};

/// One slice takes about that many [steps](search::Work).
const SLICE_STEPS: u64 = 200_000;
/// The scan visits this many keys at a time.
const SCANNED_KEYS: usize = 256;
/// The steps for each of them.
const SCAN_STEPS: u64 = 5;
/// The cold values that are fetched at a time.
pub(super) const FETCH_BYTES: usize = 4 << 20;

/// What a slice has left to its caller.
#[derive(Default)]
pub struct Upkeep {
    /// Another slice is due soon.
    pub has_more: bool,
    /// An index is not filled yet, or has yet to adopt a graph.
    pub is_building: bool,
    /// It has changed a graph.
    pub has_linked: bool,
    /// These are to be run.
    pub fetches: Vec<Fetch>,
    /// Indexes that were dropped.
    pub discarded: Option<Discarded>,
}

impl Indexes {
    /// Whether entries have left work for [`upkeep`].
    #[inline]
    pub fn is_due(state: &ShardState) -> bool {
        let indexes = &state.indexes;
        indexes.is_outdated(state)
            || indexes.is_on() && (indexes.has_deferred || !indexes.is_current(state))
    }

    #[inline]
    fn is_outdated(&self, state: &ShardState) -> bool {
        self.version != state.settings.data_version() || !self.loaded_graphs.is_empty()
    }

    /// Forgets the changes from before the last call, which no search is still validating.
    pub fn forget_changes(&mut self) {
        for it in self.all.values_mut() {
            it.index.forget_before(it.remembered);
            it.remembered = it.index.sequence();
        }
        self.measure();
    }

    /// Creates and drops indexes as the settings say. Returns the dropped ones.
    fn define(
        &mut self,
        state: &mut ShardState,
        mut draw: impl FnMut() -> u64,
    ) -> Option<Discarded> {
        let mut old = std::mem::take(&mut self.all);
        for (name, definition) in definitions::indexes(&state.settings) {
            let is_same = old.get(name).is_some_and(|it| it.definition == definition);
            let kept = (is_same && !self.is_lost).then(|| old.remove(name));
            let index = kept.flatten().or_else(|| {
                let schema = definitions::schema(definition).ok()?;
                Some(Maintained::new(definition, schema, draw()))
            });
            self.all.extend(index.map(|it| (name.to_owned(), it)));
        }
        for ((name, field), saved) in std::mem::take(&mut self.loaded_graphs) {
            if let Some(it) = self.all.get_mut(&name) {
                it.index.adopt(field, saved);
            }
        }
        let schemas = self.all.values().map(|it| &it.schema);
        let mut prefixes = Vec::from_iter(schemas.flat_map(|it| it.prefixes.iter().cloned()));
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        let (mut expiries, is_reset) = (Expiries::default(), self.is_lost || !self.is_on());
        if is_reset {
            std::mem::swap(&mut self.expiries, &mut expiries);
            // A swap has taken the old notes to another database.
            for db in Vec::from_iter(state.dbs()) {
                state.database_mut(db).changed = None;
            }
        }
        if self.is_on() {
            let changed = &mut state.database_mut(DB).changed;
            changed
                .get_or_insert_with(Box::<ChangedKeys>::default)
                .prefixes = prefixes;
        }
        (self.version, self.is_lost) = (state.settings.data_version(), false);
        (!old.is_empty()).then(|| Discarded {
            _indexes: vec![Box::new((old, expiries))],
            ..Discarded::default()
        })
    }

    /// Goes on with the scan of one index. Returns the steps taken.
    fn fill(&mut self, state: &ShardState, name: &str, steps: u64, fetches: &mut Fetches) -> u64 {
        let mut spent = 0;
        while spent < steps
            && fetches.size_bytes() == 0
            && let Some(it) = self.all.get_mut(name).filter(|it| !it.is_filled())
        {
            if let (Some(cursor), true) = (it.cursor, it.scanned.is_empty()) {
                let next = state.scan(
                    DB,
                    cursor,
                    SCANNED_KEYS,
                    base::Timestamp::ZERO,
                    &mut |entry| {
                        if it.schema.covers(entry.key()) {
                            it.scanned.push_back(entry.key().into());
                        }
                    },
                );
                it.cursor = Some(next).filter(|next| *next != 0);
                spent += SCANNED_KEYS as u64 * SCAN_STEPS;
            }
            if it.cursor.is_none() && it.scanned.is_empty() {
                let next = std::iter::from_fn(|| it.deferred.pop_first());
                it.scanned.extend(next.take(SCANNED_KEYS));
            }
            let mut keys = std::mem::take(&mut it.scanned);
            keys.retain(|key| {
                if spent >= steps {
                    return true;
                }
                let indexed = self.index(state, key, Scope::Only(name));
                let missed = indexed.map(|steps| spent += steps).err();
                missed
                    .inspect(|it| fetches.extend_within(it, FETCH_BYTES))
                    .is_some()
            });
            self.all.get_mut(name).expect("it was just found").scanned = keys;
        }
        spent
    }
}

/// Does a slice of the work that entries leave. It never reads the disk. `draw` returns random numbers.
pub fn upkeep(state: &mut ShardState, draw: impl FnMut() -> u64) -> Upkeep {
    let mut result = Upkeep::default();
    if state.undo.is_open() {
        return result;
    }
    let mut indexes = std::mem::take(&mut state.indexes);
    indexes.is_lost |= indexes.is_on() && state.database(DB).changed.is_none();
    if indexes.is_lost || indexes.is_outdated(state) {
        result.discarded = indexes.define(state, draw);
    }
    let (mut steps, mut fetches) = (SLICE_STEPS, Fetches::default());
    if indexes.is_on() {
        steps = steps.saturating_sub(indexes.index_changed(state, steps, &mut fetches));
        result.has_more = !indexes.is_current(state);
    }
    let unfilled = |all: &BTreeMap<String, Maintained>| {
        let (name, _) = all.iter().find(|it| !it.1.is_filled())?;
        Some(name.clone())
    };
    // The ticks try again.
    if !indexes.lacks_memory(state) && !tier::is_overloaded(state) {
        while steps > 0
            && fetches.size_bytes() == 0
            && let Some(name) = unfilled(&indexes.all)
        {
            steps = steps.saturating_sub(indexes.fill(state, &name, steps, &mut fetches));
        }
        result.has_more |= unfilled(&indexes.all).is_some();
    }
    // The memory of links is counted already, and a sweep frees some.
    if !result.has_more {
        let before = steps;
        let mut filled = indexes.all.values_mut().filter(|it| it.is_filled());
        result.has_more = filled.any(|it| it.index.link(&mut steps));
        result.has_linked = steps < before;
        indexes.unsaved_steps += before - steps;
    }
    result.is_building = indexes.all.values().any(|it| {
        !it.is_filled() || (it.index.vectors()).any(|(_, vectors)| vectors.adopted().is_some())
    });
    let new = fetches.iter().filter(|it| indexes.fetches.insert(it));
    result.fetches = new.cloned().collect();
    (indexes.fetches, indexes.has_deferred) = (fetches, false);
    indexes.measure();
    indexes.set_ceiling(state);
    state.indexes = indexes;
    result
}
