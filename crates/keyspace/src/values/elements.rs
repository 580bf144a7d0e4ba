//! Large lists: a deque of packed parts, which grows and shrinks at either end without touching the rest.
//!
//! The part boundaries depend on the list's history, and decide when the list is packed again. So they are replicated, and snapshot pieces
//! hold whole parts.
//!
//! With tiering, parts may be on disk (*cold*). A change loads the cold parts that it edits, but removes whole parts without reading
//! them. If a part cannot be loaded, the change leaves it as it is, and the command's result is discarded.

mod stored;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;

use crate::allocation::size_class;
use crate::disk::{ColdRuns, Spillable, Store, WARM_BYTES, spill_parts};
use crate::values::packed::{COUNT_BYTES, Element, Encoded, Packed};
use crate::values::part::{Part, PartLimit};

/// The elements of a large list.
#[derive(Clone, Default)]
pub(crate) struct Elements {
    /// No part is empty.
    parts: VecDeque<Part>,
    len: usize,
    /// The memory of the parts.
    bytes: usize,
    /// The total length of the parts' packed bytes.
    pub(crate) run_bytes: usize,
    cold: ColdRuns,
}

/// A saved copy of the consecutive parts that a change may touch.
pub(crate) struct Window {
    /// The number of parts before and after the window.
    before: usize,
    after: usize,
    parts: Vec<Part>,
}

impl Window {
    pub(crate) fn size_bytes(&self) -> usize {
        self.parts.iter().map(Part::size_bytes).sum()
    }
}

/// From this many parts on, a list uses the larger limit of [`PartLimit::of_many`].
const MANY_PARTS: usize = 16;

impl Elements {
    /// Splits a packed list into parts. If several are needed, all are filled except the one at `end`, where the list is about to grow.
    /// If the list shrinks again from either end, it then ends up as a single part, and can be packed again.
    pub(crate) fn of_run(run: &[u8], end: End, limit: PartLimit) -> Elements {
        let mut elements = Elements::default();
        let packed = Packed::new(run);
        let mut add = |range: Range<usize>, len: usize| {
            let len = u16::try_from(len).expect("packed collections are bounded");
            elements.add_run(&[&len.to_le_bytes(), packed.bytes(range)].concat());
        };
        let (mut last, mut before) = (packed.end(), packed.len());
        if end == End::Head {
            (last, before) = (packed.start(), 0);
            let fits = |last, before| {
                limit.allows(COUNT_BYTES + packed.end() - last, packed.len() - before)
            };
            while last < packed.end() && !fits(last, before) {
                (last, before) = (packed.after(last), before + 1);
            }
        }
        let (mut start, mut len) = (packed.start(), 0);
        let mut offset = start;
        while offset < last {
            let next = packed.after(offset);
            if len > 0 && !limit.allows(COUNT_BYTES + next - start, len + 1) {
                add(start..offset, len);
                (start, len) = (offset, 0);
            }
            (offset, len) = (next, len + 1);
        }
        if len > 0 {
            add(start..last, len);
        }
        if before < packed.len() {
            add(last..packed.end(), packed.len() - before);
        }
        elements
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The size of the list as memory budgets count it. Unlike `memory_bytes`, it is the same on all replicas.
    pub(crate) fn data_bytes(&self) -> usize {
        self.run_bytes + 40 * self.parts.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
            + size_class(self.parts.capacity() * size_of::<Part>())
            + self.cold.memory_bytes()
    }

    pub(crate) fn parts_len(&self) -> usize {
        self.parts.len()
    }

    /// The parts of the elements from `first` to `last`, and the neighbours that a change to them may split or join.
    pub(crate) fn window(&self, first: usize, last: usize) -> Window {
        let part_of = |index| match index < self.len {
            true => self.locate(index).0,
            false => self.parts.len(),
        };
        let before = part_of(first).saturating_sub(2);
        let end = self.parts.len().min(part_of(last) + 3);
        Window {
            before,
            after: self.parts.len() - end,
            parts: self.parts.range(before..end).cloned().collect(),
        }
    }

    /// Replaces the changed parts with those saved in `window`.
    pub(crate) fn restore(&mut self, window: Window) {
        let count = self.parts.len() - window.before - window.after;
        // Rotate the window to the front, where removing or inserting a part takes constant time.
        self.parts.rotate_left(window.before);
        (0..count).for_each(|_| drop(self.take(0)));
        for part in window.parts.into_iter().rev() {
            self.put(0, part);
        }
        self.parts.rotate_right(window.before);
    }

    /// Reverts [`Elements::pop`]. `was_alone` means that the element was the only one in its part.
    pub(crate) fn put_back(&mut self, end: End, element: &[u8], was_alone: bool) {
        let element = Encoded::of(element);
        match (end, was_alone) {
            (End::Head, true) => self.put(0, Part::of_one(&element)),
            (End::Tail, true) => self.put(self.parts.len(), Part::of_one(&element)),
            (End::Head, false) => self.add_at(0, end, &element),
            (End::Tail, false) => self.add_at(self.parts.len() - 1, end, &element),
        }
    }

    /// The only part, if there is just one and it is small enough for the list to be packed again.
    pub(crate) fn packable_part(&mut self, limit: PartLimit) -> Option<Part> {
        (self.parts.len() == 1 && limit.packs(&self.parts[0]) && self.thaw(0))
            .then(|| self.parts[0].clone())
    }

    /// Appends a non-empty packed run as a new part.
    pub(crate) fn add_run(&mut self, run: &[u8]) {
        self.put(self.parts.len(), Part::of_run(run));
    }

    /// Returns the part that holds element `index`, and the index within it. Searches from the nearer end.
    fn locate(&self, index: usize) -> (usize, usize) {
        assert!(index < self.len, "the element is there");
        if index < self.len / 2 {
            let mut rest = index;
            for (at, part) in self.parts.iter().enumerate() {
                if rest < part.len() {
                    return (at, rest);
                }
                rest -= part.len();
            }
        } else {
            let mut start = self.len;
            for (at, part) in self.parts.iter().enumerate().rev() {
                start -= part.len();
                if start <= index {
                    return (at, index - start);
                }
            }
        }
        unreachable!("the lengths of the parts add up")
    }

    /// Visits each part that overlaps the non-empty `range`, with the overlapping indices.
    pub(crate) fn runs_of<'k>(
        &'k self,
        range: Range<usize>,
        mut visit: impl FnMut(Packed<'k>, Range<usize>),
    ) {
        let ((mut at, mut from), mut left) = (self.locate(range.start), range.len());
        while left > 0 {
            let part = &self.parts[at];
            let count = left.min(part.len() - from);
            if let Some(run) = self.cold.load(part) {
                visit(Packed::new(run), from..from + count);
            }
            (at, from, left) = (at + 1, 0, left - count);
        }
    }

    /// The bytes of all parts in order, with `None` for a part that cannot be loaded. Cold parts stay in memory afterwards only if the
    /// whole list is short.
    pub(crate) fn runs(&self) -> impl DoubleEndedIterator<Item = Option<Cow<'_, [u8]>>> {
        self.warm_all();
        self.parts.iter().map(|part| self.cold.scan(part))
    }

    pub(crate) fn get(&self, index: usize) -> Option<Element<'_>> {
        let (at, within) = self.locate(index);
        let packed = Packed::new(self.cold.load(&self.parts[at])?);
        Some(packed.at(packed.offset_of(within)).0)
    }

    pub(crate) fn push(&mut self, end: End, element: &Encoded<'_>, limit: PartLimit) {
        let (at, limit) = match (end, self.parts.len()) {
            (End::Head, MANY_PARTS..) => (0, limit.of_many()),
            (End::Head, _) => (0, limit),
            (End::Tail, count @ MANY_PARTS..) => (count - 1, limit.of_many()),
            (End::Tail, count) => (count.saturating_sub(1), limit),
        };
        let fits = (self.parts.get(at)).is_some_and(|part| limit.takes(part, element.size(), 1));
        match end {
            _ if fits && self.thaw(at) => self.add_at(at, end, element),
            End::Head => self.put(0, Part::of_one(element)),
            End::Tail => self.put(self.parts.len(), Part::of_one(element)),
        }
    }

    /// Appends the elements of a packed run, with the same parts as a [`Elements::push`] of each gives. The last part must be in memory.
    pub(crate) fn append(&mut self, run: Packed<'_>, limit: PartLimit) {
        let mut start = run.start();
        while start < run.end() {
            let (at, limit) = match self.parts.len() {
                count @ MANY_PARTS.. => (count - 1, limit.of_many()),
                count => (count.saturating_sub(1), limit),
            };
            let (used, len) = (self.parts.get(at)).map_or((0, 0), |it| (it.size_bytes(), it.len()));
            let (mut end, mut count) = (start, len);
            while len > 0 && end < run.end() {
                let next = run.after(end);
                if !limit.allows(used + next - start, count + 1) {
                    break;
                }
                (end, count) = (next, count + 1);
            }
            if count > len {
                self.change(at, |it| it.edit(used..used, run.bytes(start..end), count));
            } else {
                end = run.after(start);
                self.add_run(&[&1_u16.to_le_bytes(), run.bytes(start..end)].concat());
            }
            start = end;
        }
    }

    /// Records that a client will continue reading at `index`, so that the following parts can be fetched from disk in advance.
    pub(crate) fn note_consumer(&self, index: usize) {
        if self.cold.any() && index < self.len {
            self.cold.note_consumer(Some(self.locate(index).0));
        }
    }

    /// Removes and returns the element at one end.
    pub(crate) fn pop(&mut self, end: End) -> Option<Vec<u8>> {
        let at = match end {
            End::Head => 0,
            End::Tail => self.parts.len().checked_sub(1)?,
        };
        if self.cold.any() {
            self.cold.note_consumer((end == End::Head).then_some(0));
            self.thaw(at).then_some(())?;
        }
        let part = self.parts.get(at)?;
        let (packed, len) = (part.packed(), part.len());
        let start = match end {
            End::Head => packed.start(),
            End::Tail => packed.before(packed.end()),
        };
        let (element, next) = packed.at(start);
        let element = element.to_bytes().into_owned();
        if len == 1 {
            self.take(at);
        } else {
            self.change(at, |part| part.edit(start..next, &[], len - 1));
        }
        Some(element)
    }

    pub(crate) fn set(&mut self, index: usize, element: &Encoded<'_>, limit: PartLimit) {
        let (at, within) = self.locate(index);
        if !self.thaw(at) {
            return;
        }
        let part = &self.parts[at];
        let (packed, len) = (part.packed(), part.len());
        let start = packed.offset_of(within);
        let end = packed.after(start);
        let longer = element.size().saturating_sub(end - start);
        if len == 1 {
            self.take(at);
            self.put(at, Part::of_one(element));
        } else if longer == 0 || limit.takes(part, longer, 0) {
            let mut bytes = Vec::with_capacity(element.size());
            element.push(&mut bytes);
            self.change(at, |part| part.edit(start..end, &bytes, len));
        } else {
            self.change(at, |part| part.edit(start..end, &[], len - 1));
            self.insert(index, element, limit);
        }
    }

    /// Inserts an element before `index`, or at the tail if `index` is the length.
    pub(crate) fn insert(&mut self, index: usize, element: &Encoded<'_>, limit: PartLimit) {
        if index == 0 || index == self.len {
            let end = if index == 0 { End::Head } else { End::Tail };
            return self.push(end, element, limit);
        }
        let (at, within) = self.locate(index);
        if !self.thaw(at) {
            return;
        }
        let size = element.size();
        let takes = |part: &Part| limit.takes(part, size, 1);
        let (part, len) = (&self.parts[at], self.parts[at].len());
        let offset = part.packed().offset_of(within);
        if takes(part) {
            let mut bytes = Vec::with_capacity(size);
            element.push(&mut bytes);
            self.change(at, |part| part.edit(offset..offset, &bytes, len + 1));
        } else if within == 0 && takes(&self.parts[at - 1]) && self.thaw(at - 1) {
            self.add_at(at - 1, End::Tail, element);
        } else if within == 0 {
            self.put(at, Part::of_one(element));
        } else {
            let mut right = None;
            self.change(at, |part| right = Some(part.split_off(within, offset)));
            self.put(at + 1, right.expect("the part was split"));
            if takes(&self.parts[at]) {
                self.add_at(at, End::Tail, element);
            } else if takes(&self.parts[at + 1]) {
                self.add_at(at + 1, End::Head, element);
            } else {
                self.put(at + 1, Part::of_one(element));
            }
            // Merge small results of the split with their neighbours, or repeated splits would create many parts.
            self.join(at + 1, limit);
            if at > 0 {
                self.join(at - 1, limit);
            }
        }
    }

    /// Removes the elements of that range.
    pub(crate) fn remove(&mut self, range: Range<usize>, limit: PartLimit) {
        if range.is_empty() {
            return;
        }
        let is_inside = range.start > 0 && range.end < self.len;
        let (first, from) = self.locate(range.start);
        let (last, to) = self.locate(range.end - 1);
        if self.cold.any() {
            if from > 0 && !self.thaw(first) || to + 1 < self.parts[last].len() && !self.thaw(last)
            {
                return;
            }
            if !is_inside {
                self.cold.note_consumer((range.start == 0).then_some(0));
            }
        }
        if first == last {
            self.remove_in_part(first, from..to + 1);
        } else {
            // Work from the back, so that earlier part indices stay valid.
            self.remove_in_part(last, 0..to + 1);
            for part in self.parts.drain(first + 1..last) {
                self.cold.remove(&part);
                self.len -= part.len();
                self.bytes -= part.memory_bytes();
                self.run_bytes -= part.size_bytes();
            }
            let len = self.parts[first].len();
            self.remove_in_part(first, from..len);
        }
        if is_inside {
            self.join(if from > 0 { first } else { first - 1 }, limit);
        }
        self.shrink();
    }

    /// Removes up to `most` elements equal to `sought`, starting at one end, and returns their number. Parts that it loads are spilled to
    /// `store` again.
    pub(crate) fn remove_equal(
        &mut self,
        sought: &Encoded<'_>,
        from: End,
        most: usize,
        limit: PartLimit,
        store: Option<&dyn Store>,
    ) -> usize {
        let (mut removed, mut passed, mut level) = (0, 0, self.bytes);
        let count = self.parts.len();
        for number in 0..count {
            let at = match from {
                End::Head => number,
                End::Tail => count - 1 - number,
            };
            if removed == most {
                break;
            }
            let part = &self.parts[at];
            let (len, used, run) = (part.len(), part.size_bytes(), self.cold.scan(part));
            let removal =
                run.and_then(|run| Removal::equal(Packed::new(&run), sought, from, most - removed));
            if let Some(removal) = removal.filter(|_| self.thaw(at)) {
                removed += removal.removed;
                self.change(at, |part| {
                    part.edit(removal.start..used, &removal.rest, len - removal.removed);
                });
            }
            let ranks = match from {
                End::Head => passed..at,
                End::Tail => at + 1..count - passed,
            };
            if self.respill(ranks, &mut level, store) {
                passed = number;
            }
        }
        if removed > 0 {
            self.join_all(limit, store);
        }
        removed
    }

    /// Spills the parts at `ranks` if the list's memory exceeds `level` by more than `WARM_BYTES`, and then sets `level` to the new
    /// memory. This bounds the memory of a change that loads many cold parts. Returns whether a spill was attempted.
    fn respill(
        &mut self,
        ranks: Range<usize>,
        level: &mut usize,
        store: Option<&dyn Store>,
    ) -> bool {
        let Some(store) = store.filter(|_| self.bytes > *level + WARM_BYTES) else {
            return false;
        };
        // Ignore a failure, such as a full disk: the command's result must be the same on all replicas, so the parts just stay in
        // memory.
        spill_parts(self, ranks, store).ok();
        *level = self.bytes;
        true
    }

    /// Adds an element at one end of part `at`, which must have space for it.
    fn add_at(&mut self, at: usize, end: End, element: &Encoded<'_>) {
        let mut bytes = Vec::with_capacity(element.size());
        element.push(&mut bytes);
        self.change(at, |part| {
            let packed = part.packed();
            let (offset, len) = match end {
                End::Head => (packed.start(), part.len()),
                End::Tail => (packed.end(), part.len()),
            };
            part.edit(offset..offset, &bytes, len + 1);
        });
    }

    /// Removes a range of elements from a part, and the part itself if it becomes empty.
    fn remove_in_part(&mut self, at: usize, range: Range<usize>) {
        let len = self.parts[at].len();
        if range.len() == len {
            self.take(at);
            return;
        }
        let packed = self.parts[at].packed();
        let start = packed.offset_of(range.start);
        let end = if range.end == len {
            packed.end()
        } else {
            packed.offset_of(range.end)
        };
        self.change(at, |part| part.edit(start..end, &[], len - range.len()));
    }

    /// Merges a part with the next one if the result is within the limit.
    fn join(&mut self, at: usize, limit: PartLimit) {
        if let (Some(left), Some(right)) = (self.parts.get(at), self.parts.get(at + 1))
            && limit.joins(left, right)
            && self.thaw(at)
            && self.thaw(at + 1)
        {
            let right = self.take(at + 1);
            self.change(at, |left| left.append(&right));
        }
    }

    /// Merges all adjacent parts that fit together, and drops empty parts.
    fn join_all(&mut self, limit: PartLimit, store: Option<&dyn Store>) {
        let (mut passed, mut level) = (0, self.bytes);
        // Move each part in turn from the front to the back of the deque, where removing or merging it takes constant time. `waiting`
        // is the number of parts still to be moved; after the last one, the original order is restored.
        for waiting in (0..self.parts.len()).rev() {
            self.parts.rotate_left(1);
            let last = self.parts.len() - 1;
            if self.parts[last].len() == 0 {
                self.take(last);
            } else if last > waiting {
                self.join(last - 1, limit);
            }
            if self.respill(waiting + passed..self.parts.len(), &mut level, store) {
                passed = (self.parts.len() - waiting).saturating_sub(1);
            }
        }
    }

    /// Modifies a part and updates the totals.
    fn change(&mut self, at: usize, change: impl FnOnce(&mut Part)) {
        let part = &mut self.parts[at];
        self.len -= part.len();
        self.bytes -= part.memory_bytes();
        self.run_bytes -= part.size_bytes();
        change(part);
        self.len += part.len();
        self.bytes += part.memory_bytes();
        self.run_bytes += part.size_bytes();
    }

    fn put(&mut self, at: usize, part: Part) {
        if self.parts.len() == self.parts.capacity() {
            // Growing by an eighth still has amortised constant cost, and wastes less memory than doubling.
            self.parts.reserve_exact(self.parts.len() / 8 + 2);
        }
        self.len += part.len();
        self.bytes += part.memory_bytes();
        self.run_bytes += part.size_bytes();
        self.cold.add(&part);
        self.parts.insert(at, part);
    }

    fn take(&mut self, at: usize) -> Part {
        let part = self.parts.remove(at).expect("the part is there");
        self.cold.remove(&part);
        self.len -= part.len();
        self.bytes -= part.memory_bytes();
        self.run_bytes -= part.size_bytes();
        self.shrink();
        part
    }

    /// Releases the deque's spare capacity once it is mostly unused.
    fn shrink(&mut self) {
        if self.parts.capacity() / 4 > self.parts.len() {
            self.parts.shrink_to(self.parts.len() * 2);
        }
    }

    #[cfg(test)]
    pub(crate) fn check(&self) {
        let parts = || self.parts.iter();
        assert!(parts().all(
            |part| part.len() > 0 && self.cold.scan(part).is_some_and(|run| part.matches(&run))
        ));
        assert_eq!(
            parts().filter_map(Part::stub).count(),
            self.cold.sums().count
        );
        assert_eq!(parts().map(Part::len).sum::<usize>(), self.len);
        assert_eq!(parts().map(Part::memory_bytes).sum::<usize>(), self.bytes);
        assert_eq!(parts().map(Part::size_bytes).sum::<usize>(), self.run_bytes);
        assert!(self.parts.capacity() <= self.parts.len() * 4 + 8);
    }
}

/// The result of removing some elements from a packed run.
pub(crate) struct Removal {
    /// The offset up to which the run is unchanged.
    pub(crate) start: usize,
    /// The bytes that follow `start`.
    pub(crate) rest: Vec<u8>,
    /// The number of elements that were removed.
    pub(crate) removed: usize,
}

impl Removal {
    /// Removes up to `most` elements equal to `sought`, starting at one end; `None` if there is no match.
    pub(crate) fn equal(
        packed: Packed<'_>,
        sought: &Encoded<'_>,
        from: End,
        most: usize,
    ) -> Option<Removal> {
        let mut offsets: Vec<usize> = packed.equal(sought).map(|(_, offset)| offset).collect();
        match from {
            End::Head => offsets.truncate(most),
            End::Tail => drop(offsets.drain(..offsets.len().saturating_sub(most))),
        }
        let start = *offsets.first()?;
        let mut rest = Vec::new();
        let ends = offsets.iter().skip(1).copied().chain([packed.end()]);
        for (&offset, end) in offsets.iter().zip(ends) {
            rest.extend_from_slice(packed.bytes(packed.after(offset)..end));
        }
        Some(Removal {
            start,
            rest,
            removed: offsets.len(),
        })
    }
}

base::defrag_fields!(Elements: parts, cold);

/// One end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The end with the first element; LEFT in Redis.
    Head,
    /// The end with the last element; RIGHT in Redis.
    Tail,
}
