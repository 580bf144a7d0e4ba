//! Background work on indexes, done between log entries in *slices* of bounded duration.
//!
//! The work is to create and drop indexes, to build new ones by scanning the keys, to index *deferred* keys (which changed when there
//! was no memory or time to index them), and to *link* vectors, which means inserting them into their HNSW graph. A slice hands
//! most of the linking out as a [`LinkTask`], and a later one takes the result.

use std::collections::VecDeque;
use std::sync::Arc;

use search::index::LinkTask;

use super::maintained::Maintained;
use super::registry::Names;
use super::{DB, FETCH_BYTES, Indexes};
use crate::disk::{Fetch, Fetches};
use crate::entry::Entry;
use crate::keyspace::{Discarded, Keyspace};
use crate::schemas::definitions;
use crate::settings::Settings;

/// The approximate number of [steps](search::Work) in one slice.
const SLICE_STEPS: u64 = 200_000;
/// The scan visits this many keys at a time.
const SCANNED_KEYS: usize = 256;
/// The steps counted for each scanned key.
const SCAN_STEPS: u64 = 5;

/// The result of a slice of background work.
#[derive(Default)]
pub struct Upkeep {
    /// Whether another slice should run soon.
    pub has_more: bool,
    /// Whether an index is still being built, or is still restoring a vector graph that was loaded from a snapshot.
    pub is_building: bool,
    /// Whether building an index would have to wait for memory.
    pub lacks_memory: bool,
    /// Whether the slice changed a vector graph.
    pub has_linked: bool,
    /// The disk reads that the caller must run, for values on disk whose keys are waiting to be indexed.
    pub fetches: Vec<Fetch>,
    /// Linking that the caller should run on another thread. If it drops the task, the next slice does that work.
    pub link_task: Option<LinkTask>,
    /// Indexes that were dropped.
    pub discarded: Option<Discarded>,
}

/// A slice of work in progress.
pub(crate) struct Slice {
    result: Upkeep,
    /// The steps that are left.
    steps: u64,
    fetches: Fetches,
}

impl Indexes {
    #[inline]
    fn is_outdated(&self, settings: &Settings) -> bool {
        self.settings.data_version() != settings.data_version() || !self.loaded_graphs.is_empty()
    }

    /// Discards the replaced documents and other changes that the indexes retain so that a running search can check whether its result
    /// still holds. Only those from before the previous call are discarded, because no search still needs those.
    pub fn forget_changes(&mut self) {
        (self.all).forget(|it| std::mem::replace(&mut it.remembered, it.index.sequence()));
        self.measure();
    }

    /// Creates and drops indexes to match the settings. Returns the dropped indexes.
    fn define(
        &mut self,
        keyspace: &mut Keyspace,
        settings: &Settings,
        mut draw: impl FnMut() -> u64,
    ) -> Option<Discarded> {
        let mut dropped: Vec<Box<dyn Send + Sync>> = Vec::new();
        if std::mem::take(&mut self.is_lost) {
            dropped.push(Box::new(std::mem::take(&mut self.all)));
            (self.scans, self.settings) = Default::default();
        }
        if !self.is_on() {
            self.stop_noting(keyspace, &mut dropped);
        }
        let new = settings.clone();
        let old = std::mem::replace(&mut self.settings, new.clone());
        for (name, definition) in definitions::changes(&old, &new) {
            let defined = keyspace
                .schemas
                .get(name)
                .map(|it| (Arc::clone(it.0), Arc::clone(it.1)));
            let prefixes = &mut keyspace
                .database_mut(DB)
                .changed
                .get_or_insert_default()
                .prefixes;
            if let Some(index) = self.all.remove(name) {
                prefixes.remove(name, &index.schema);
                self.scans.remove(name);
                dropped.push(index);
            }
            if let Some((definition, (name, schema))) = definition.zip(defined) {
                prefixes.insert(&name, &schema);
                self.all
                    .insert(&name, Maintained::new(definition, schema, draw()));
                self.scans.waiting.insert(name);
            }
        }
        for ((name, field), saved) in std::mem::take(&mut self.loaded_graphs) {
            self.all
                .change(&name.into(), |it| it.index.adopt(field, saved));
        }
        if !self.is_on() {
            self.stop_noting(keyspace, &mut dropped);
        }
        (!dropped.is_empty()).then(|| Discarded {
            _indexes: dropped,
            ..Discarded::default()
        })
    }

    fn stop_noting(&mut self, keyspace: &mut Keyspace, dropped: &mut Vec<Box<dyn Send + Sync>>) {
        if self.expiries.bytes > 0 {
            dropped.push(Box::new(std::mem::take(&mut self.expiries)));
        }
        // Clear the set of changed keys in every database, because `SWAPDB` may have moved it out of database 0.
        for db in Vec::from_iter(keyspace.dbs()) {
            keyspace.database_mut(db).changed = None;
        }
    }

    /// Continues the next scan. Returns the steps taken.
    fn scan(
        &mut self,
        keyspace: &Keyspace,
        scan_keys: impl Fn(u64, usize, &mut dyn FnMut(Entry<'_>)) -> u64,
        steps: u64,
        fetches: &mut Fetches,
    ) -> u64 {
        let (Some(mut scan), mut spent) = (self.scans.pop(&self.all), 0) else {
            return 0;
        };
        while spent < steps && fetches.size_bytes() == 0 {
            match scan.cursor {
                _ if !scan.keys.is_empty() => {}
                Some(cursor) => {
                    let next = scan_keys(cursor, SCANNED_KEYS, &mut |entry| {
                        if scan.prefixes.covering(entry.key()).next().is_some() {
                            scan.keys.push_back(entry.key().into());
                        }
                    });
                    scan.cursor = Some(next).filter(|next| *next != 0);
                    spent += SCANNED_KEYS as u64 * SCAN_STEPS;
                }
                None => {
                    for name in &scan.names {
                        self.all.change(name, |it| it.is_scanned = true);
                    }
                    return spent;
                }
            }
            let left = steps.saturating_sub(spent);
            spent += self.index_keys(keyspace, &mut scan.keys, &scan.names, left, fetches);
        }
        self.scans.running.push_back(scan);
        spent
    }

    /// The first index that has deferred keys and is not paused for lack of memory.
    fn next_behind(&self, keyspace: &Keyspace) -> Option<Arc<str>> {
        let mut names = self.all.behind.iter();
        names.find(|name| !self.is_paused(keyspace, name)).cloned()
    }

    /// Indexes some deferred keys of one index. Returns the steps taken.
    fn catch_up(
        &mut self,
        keyspace: &Keyspace,
        name: &Arc<str>,
        steps: u64,
        fetches: &mut Fetches,
    ) -> u64 {
        let take = |it: &mut Maintained| {
            let keys = std::iter::from_fn(|| it.deferred.pop_first());
            VecDeque::from_iter(keys.take(SCANNED_KEYS))
        };
        let mut keys = self.all.change(name, take).unwrap_or_default();
        let names = Names::from([Arc::clone(name)]);
        let spent = self.index_keys(keyspace, &mut keys, &names, steps, fetches);
        self.all.change(name, |it| it.deferred.extend(keys));
        spent
    }

    /// Indexes keys for about `steps` steps, and returns the steps taken. Unprocessed keys and keys with cold values stay in `keys`.
    fn index_keys(
        &mut self,
        keyspace: &Keyspace,
        keys: &mut VecDeque<Arc<[u8]>>,
        names: &Names,
        steps: u64,
        fetches: &mut Fetches,
    ) -> u64 {
        let mut spent = 0;
        keys.retain(|key| {
            if spent >= steps {
                return true;
            }
            let indexed = self.index(keyspace, (key, None), Some(names), steps - spent);
            let missed = indexed.map(|steps| spent += steps).err();
            missed
                .inspect(|it| fetches.extend_within(it, FETCH_BYTES))
                .is_some()
        });
        spent
    }

    /// Links vectors into the graphs of fully built indexes, for about `steps` steps. Returns the steps taken, with those of finished tasks.
    fn link(&mut self, steps: u64, task_backlog: usize, result: &mut Upkeep) -> u64 {
        let mut spent = 0;
        while let Some(name) = self
            .all
            .unlinked
            .difference(&self.all.unfilled)
            .next()
            .cloned()
        {
            let left = steps.saturating_sub(spent);
            let linked = self
                .all
                .change(&name, |it| it.index.link(left, task_backlog));
            let (taken, task) = linked.unwrap_or_default();
            spent += taken;
            if self.all.unlinked.contains(&name) {
                (result.has_more, result.link_task) = (true, task);
                break;
            }
        }
        spent
    }

    fn is_adopting(&self) -> bool {
        let unlinked = self
            .all
            .unlinked
            .iter()
            .filter_map(|name| self.all.get(name));
        (unlinked.flat_map(|it| it.index.vectors())).any(|(_, all)| all.adopted().is_some())
    }

    /// Whether log entries have left work for the next slice.
    #[inline]
    pub(crate) fn has_work(&self, keyspace: &Keyspace, settings: &Settings) -> bool {
        self.is_outdated(settings)
            || self.is_on() && (self.has_deferred || !self.is_current(keyspace))
    }

    /// The first half of a slice: creates and drops indexes, and indexes the changed keys.
    pub(crate) fn begin_slice(
        &mut self,
        keyspace: &mut Keyspace,
        settings: &Settings,
        draw: impl FnMut() -> u64,
    ) -> Slice {
        let mut result = Upkeep::default();
        self.is_lost |= self.is_on() && keyspace.database(DB).changed.is_none();
        if self.is_lost || self.is_outdated(settings) {
            result.discarded = self.define(keyspace, settings, draw);
        }
        let (mut steps, mut fetches) = (SLICE_STEPS, Fetches::default());
        if self.is_on() {
            steps = steps.saturating_sub(self.index_changed(keyspace, steps, &mut fetches));
            result.has_more = !self.is_current(keyspace);
        }
        Slice {
            result,
            steps,
            fetches,
        }
    }

    /// The second half of a slice: builds indexes and links vectors. Building is skipped if memory is low, or if `is_overloaded`
    /// reports that too many values loaded from disk are in memory.
    pub(crate) fn finish_slice(
        &mut self,
        slice: Slice,
        keyspace: &Keyspace,
        task_backlog: usize,
        is_overloaded: impl FnOnce() -> bool,
        scan_keys: impl Fn(u64, usize, &mut dyn FnMut(Entry<'_>)) -> u64,
    ) -> Upkeep {
        let Slice {
            mut result,
            mut steps,
            mut fetches,
        } = slice;
        // If building is paused here, a later tick retries.
        if !self.lacks_memory(keyspace) && !is_overloaded() {
            while steps > 0 && fetches.size_bytes() == 0 {
                // Index deferred keys before scanning. An index cannot be searched while it has any, and must not wait for the long
                // scan of another index.
                let spent = match self.next_behind(keyspace) {
                    Some(name) => self.catch_up(keyspace, &name, steps, &mut fetches),
                    None if self.scans.is_empty() => break,
                    None => self.scan(keyspace, &scan_keys, steps, &mut fetches),
                };
                steps = steps.saturating_sub(spent.max(1));
            }
            result.has_more |= !self.scans.is_empty() || self.next_behind(keyspace).is_some();
        }
        // Linking needs no memory check: the memory of a vector's links is counted as soon as it is added, and this step also frees
        // removed vectors.
        if !result.has_more {
            let spent = self.link(steps, task_backlog, &mut result);
            result.has_linked = spent > 0;
            self.unsaved_steps += spent;
        }
        result.is_building = !self.all.unfilled.is_empty() || self.is_adopting();
        let new = fetches.iter().filter(|it| self.fetches.insert(it));
        result.fetches = new.cloned().collect();
        (self.fetches, self.has_deferred) = (fetches, false);
        self.measure();
        self.set_ceiling(keyspace);
        result.lacks_memory = self.lacks_memory(keyspace)
            || (self.all.behind.iter()).any(|it| self.is_paused(keyspace, it));
        result
    }
}
