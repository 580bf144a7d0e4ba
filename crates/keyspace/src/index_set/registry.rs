//! All indexes of a replica, with their total memory and the sets of indexes that need work. Those sets let background work skip idle
//! indexes without visiting them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::maintained::Maintained;

/// Names of indexes.
pub(super) type Names = BTreeSet<Arc<str>>;

#[derive(Default)]
pub(super) struct Registry {
    all: BTreeMap<Arc<str>, Box<Maintained>>,
    /// The sum of [`Maintained::lasting_bytes`].
    pub(super) bytes: usize,
    /// The memory of the replaced documents that the indexes retain, so that a running search can check whether its result still holds.
    pub(super) retired_bytes: usize,
    /// The indexes that are not [fully built](Maintained::is_filled).
    pub(super) unfilled: Names,
    /// The indexes that have deferred keys, which changed when there was no memory or time to index them.
    pub(super) behind: Names,
    /// The indexes that have vectors which are not yet inserted into their search graph.
    pub(super) unlinked: Names,
    /// The indexes that retain replaced documents or other past changes for such checks by running searches.
    pub(super) changed: Names,
}

/// One index's contribution to the totals and sets of a [`Registry`].
#[derive(Clone, Copy, Default)]
struct Share {
    bytes: usize,
    retired_bytes: usize,
    sets: [bool; 4],
}

impl Share {
    fn of(it: &Maintained) -> Share {
        Share {
            bytes: it.lasting_bytes(),
            retired_bytes: it.index.retired_bytes(),
            sets: [
                !it.is_filled(),
                !it.deferred.is_empty(),
                it.index.vectors().any(|(_, all)| all.backlog() > 0),
                it.index.has_past(),
            ],
        }
    }
}

impl Registry {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn get(&self, name: &str) -> Option<&Maintained> {
        self.all.get(name).map(Box::as_ref)
    }

    /// The indexes in name order, starting at `name`.
    pub(super) fn starting_at(&self, name: &str) -> impl Iterator<Item = (&str, &Maintained)> {
        let names = (std::ops::Bound::Included(name), std::ops::Bound::Unbounded);
        (self.all.range::<str, _>(names)).map(|(name, it)| (&**name, &**it))
    }

    /// Adds an index. The name must be unused.
    pub(super) fn insert(&mut self, name: &Arc<str>, index: Maintained) {
        self.account(name, Share::default(), Share::of(&index));
        self.all.insert(Arc::clone(name), Box::new(index));
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Box<Maintained>> {
        let (name, index) = self.all.remove_entry(name)?;
        self.account(&name, Share::of(&index), Share::default());
        Some(index)
    }

    /// Changes the index of that name, if there is one.
    pub(super) fn change<R>(
        &mut self,
        name: &Arc<str>,
        change: impl FnOnce(&mut Maintained) -> R,
    ) -> Option<R> {
        let index = self.all.get_mut(name)?;
        let (before, result, after) = (Share::of(index), change(index), Share::of(index));
        self.account(name, before, after);
        Some(result)
    }

    /// Makes each index discard the past changes that it retains, up to the change number that `until` returns for that index.
    pub(super) fn forget(&mut self, until: impl Fn(&mut Maintained) -> u64) {
        /// After so many steps, the other indexes leave the sweep of their postings to a later call.
        const SWEEP_STEPS_MAX: u64 = 2_000_000;
        let mut sweep_steps = 0;
        for name in self.changed.clone() {
            self.change(&name, |it| {
                let sequence = until(it);
                it.index.forget_without_sweep(sequence);
                if sweep_steps < SWEEP_STEPS_MAX {
                    sweep_steps += it.index.forget_before(sequence);
                }
            });
        }
    }

    fn account(&mut self, name: &Arc<str>, before: Share, after: Share) {
        self.bytes = self.bytes + after.bytes - before.bytes;
        self.retired_bytes = self.retired_bytes + after.retired_bytes - before.retired_bytes;
        let sets = [
            &mut self.unfilled,
            &mut self.behind,
            &mut self.unlinked,
            &mut self.changed,
        ];
        for ((set, was_in), is_in) in sets.into_iter().zip(before.sets).zip(after.sets) {
            match (was_in, is_in) {
                (false, true) => set.insert(Arc::clone(name)),
                (true, false) => set.remove(name),
                _ => false,
            };
        }
    }
}
