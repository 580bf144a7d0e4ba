//! The read-only and mutable views of a list.
//!
//! A small list is one packed run of bytes. A large list is a sequence of packed parts (`elements`). A list becomes large when it would
//! exceed `list-max-listpack-size`, and small again when it has shrunk to one part of half that size.

use std::ops::{ControlFlow, Range};

use crate::disk::{PartedValue, Store};
use crate::entry::Entry;
use crate::types::collection::ValueMut;
use crate::types::edits::Edit;
use crate::values::elements::{Elements, End, Removal};
use crate::values::kind::Encoding;
use crate::values::limits::Limits;
use crate::values::object::Object;
use crate::values::packed::{Element, Encoded, Packed};
use crate::values::part::PartLimit;

/// A read-only view of a list, which is never empty.
#[derive(Clone, Copy)]
pub struct List<'k>(Form<'k>);

#[derive(Clone, Copy)]
enum Form<'k> {
    Packed(Packed<'k>),
    Parts(&'k Elements),
}

impl<'k> List<'k> {
    pub(crate) fn of(entry: Entry<'k>) -> List<'k> {
        List(match entry.object() {
            Some(Object::List(elements)) => Form::Parts(elements),
            _ => Form::Packed(Packed::new(entry.run().expect("a small list is packed"))),
        })
    }

    /// The number of elements.
    #[expect(clippy::len_without_is_empty, reason = "a list is never empty")]
    pub fn len(&self) -> usize {
        match self.0 {
            Form::Packed(packed) => packed.len(),
            Form::Parts(elements) => elements.len(),
        }
    }

    /// The element at `index`; `None` if it is out of range.
    pub fn get(&self, index: usize) -> Option<Element<'k>> {
        if index >= self.len() {
            return None;
        }
        Some(match self.0 {
            Form::Packed(packed) => packed.at(packed.offset_of(index)).0,
            Form::Parts(elements) => elements.get(index)?,
        })
    }

    /// Visits the elements of a range, in order.
    ///
    /// # Panics
    /// If the range is out of bounds.
    pub fn range(&self, range: Range<usize>, visit: &mut dyn FnMut(Element<'k>)) {
        assert!(range.end <= self.len(), "the elements are there");
        if range.is_empty() {
            return;
        }
        match self.0 {
            Form::Packed(packed) => visit_run(packed, range, visit),
            Form::Parts(elements) => {
                elements.runs_of(range, |packed, range| visit_run(packed, range, visit));
            }
        }
    }

    /// Records that a client will continue reading at `index`, so that [read-ahead](crate::Entry::read_ahead) can fetch the following
    /// parts from disk.
    pub fn note_consumer(&self, index: usize) {
        if let Form::Parts(elements) = self.0 {
            elements.note_consumer(index);
        }
    }

    /// Visits all elements, without keeping those that it reads from disk in memory.
    pub fn scan(&self, mut visit: impl FnMut(Element<'_>)) {
        let mut all = |packed: Packed<'_>| {
            let mut offset = packed.start();
            while offset < packed.end() {
                let element;
                (element, offset) = packed.at(offset);
                visit(element);
            }
        };
        match self.0 {
            Form::Packed(packed) => all(packed),
            Form::Parts(elements) => elements
                .runs()
                .flatten()
                .for_each(|run| all(Packed::new(&run))),
        }
    }

    /// A lower bound on the stored size of a range, computed without loading anything; 0 if the whole list is within `small_bytes`. An
    /// element's stored size exceeds its length by at most 16 bytes.
    pub fn least_bytes(&self, range: Range<usize>, small_bytes: usize) -> usize {
        match self.0 {
            Form::Parts(elements) if elements.run_bytes > small_bytes => {
                elements.inner_bytes(range)
            }
            _ => 0,
        }
    }

    /// Visits the indices of the elements equal to `sought`, starting at one end, until `visit` breaks. Compares at most `most` elements.
    pub fn positions(
        &self,
        sought: &[u8],
        from: End,
        most: usize,
        visit: &mut dyn FnMut(usize) -> ControlFlow<()>,
    ) {
        let sought = Encoded::of(sought);
        let (len, most) = (self.len(), most.min(self.len()));
        match (self.0, from) {
            (Form::Packed(packed), End::Head) => {
                from_head([packed.bytes(0..packed.end())], &sought, most, visit);
            }
            (Form::Packed(packed), End::Tail) => {
                from_tail([packed.bytes(0..packed.end())], &sought, len, most, visit);
            }
            (Form::Parts(elements), End::Head) => {
                from_head(elements.runs().map_while(|it| it), &sought, most, visit);
            }
            (Form::Parts(elements), End::Tail) => {
                from_tail(
                    elements.runs().rev().map_while(|it| it),
                    &sought,
                    len,
                    most,
                    visit,
                );
            }
        }
    }
}

/// These methods load the [cold parts](crate::tier) that a command will need from disk, before it runs. The `warm` methods return false
/// if that would load too much; the command must then run on a thread that may block.
impl<'k> List<'k> {
    fn cold(&self) -> Option<&'k Elements> {
        match self.0 {
            Form::Parts(elements) if elements.cold().any() => Some(elements),
            _ => None,
        }
    }

    /// Loads the parts needed to read a range, or to trim up to it.
    pub fn warm(&self, range: Range<usize>) -> bool {
        self.cold().is_none_or(|it| it.warm(range, 0))
    }

    /// Loads all parts, for an arbitrary change.
    pub fn warm_all(&self) -> bool {
        self.cold().is_none_or(Elements::warm_all)
    }

    /// Loads the parts that [`ListMut::set`] needs.
    pub fn warm_set(&self, index: usize) -> bool {
        self.cold().is_none_or(|it| it.warm(index..index + 1, 1))
    }

    /// Loads the part that [`ListMut::push`] needs.
    pub fn warm_push(&self, end: End, limits: &Limits) -> bool {
        self.cold()
            .is_none_or(|it| it.warm_push(end, PartLimit::of(limits)))
    }

    /// Loads the parts needed to read and remove `count` elements at one end.
    pub fn warm_pop(&self, end: End, count: usize) -> bool {
        self.cold().is_none_or(|it| it.warm_pop(end, count))
    }

    /// Loads the parts needed to find `count` elements equal to `sought`, and to insert or remove an element at each of them. If the
    /// matches are not near the end `from`, gives up after loading a bounded amount.
    pub fn warm_search(&self, sought: &[u8], from: End, count: usize) -> bool {
        self.cold()
            .is_none_or(|it| it.warm_all() || it.warm_search(&Encoded::of(sought), from, count))
    }

    /// Whether the list has parts on disk, but a search from the end `from` finds its `count` matches nearby, in parts that are in
    /// memory.
    pub fn is_warm_for(&self, sought: &[u8], from: End, count: usize) -> bool {
        self.cold().is_some_and(|it| {
            it.parts_to(&Encoded::of(sought), from, count, false)
                .is_some()
        })
    }
}

fn visit_run<'k>(packed: Packed<'k>, range: Range<usize>, visit: &mut dyn FnMut(Element<'k>)) {
    let mut offset = packed.offset_of(range.start);
    for _ in range {
        let (element, next) = packed.at(offset);
        visit(element);
        offset = next;
    }
}

fn from_head(
    runs: impl IntoIterator<Item = impl AsRef<[u8]>>,
    sought: &Encoded<'_>,
    most: usize,
    visit: &mut dyn FnMut(usize) -> ControlFlow<()>,
) {
    let mut start = 0;
    for run in runs {
        let packed = Packed::new(run.as_ref());
        for (index, _) in packed.equal(sought) {
            if start + index >= most || visit(start + index).is_break() {
                return;
            }
        }
        start += packed.len();
        if start >= most {
            return;
        }
    }
}

/// Searches from the tail. `runs` must be in reverse order.
fn from_tail(
    runs: impl IntoIterator<Item = impl AsRef<[u8]>>,
    sought: &Encoded<'_>,
    len: usize,
    most: usize,
    visit: &mut dyn FnMut(usize) -> ControlFlow<()>,
) {
    let mut index = len;
    for run in runs {
        let packed = Packed::new(run.as_ref());
        let mut end = packed.end();
        while end > packed.start() {
            if len - index == most {
                return;
            }
            end = packed.before(end);
            index -= 1;
            if packed.is_at(end, sought) && visit(index).is_break() {
                return;
            }
        }
    }
}

/// A list that is being changed; see [`change_list`](crate::Keyspace::change_list).
pub struct ListMut<'a>(pub(crate) ValueMut<'a>);

impl ListMut<'_> {
    fn read(&self) -> List<'_> {
        List::of(self.0.entry())
    }

    /// The number of elements.
    pub fn len(&self) -> usize {
        self.read().len()
    }

    /// Whether the list has no elements. If it is empty after the change, the key is removed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Pushes elements to one end in order, so that the last one ends up outermost.
    pub fn push(&mut self, end: End, elements: &[&[u8]]) {
        let limit = self.unpack_if_needed(end, elements);
        if let Some(list) = self.parts_mut() {
            for element in elements {
                list.push(end, &Encoded::of(element), limit);
            }
            self.0.save(|_| Edit::Pushed(end, elements.len()));
            return;
        }
        let encoded = || elements.iter().map(|element| Encoded::of(element));
        let mut bytes = Vec::with_capacity(encoded().map(|element| element.size()).sum());
        let packed = self.0.packed();
        let offset = match end {
            End::Head => {
                encoded().rev().for_each(|element| element.push(&mut bytes));
                packed.start()
            }
            End::Tail => {
                encoded().for_each(|element| element.push(&mut bytes));
                packed.end()
            }
        };
        self.0.edit(offset..offset, 0, &bytes, elements.len());
    }

    /// Removes and returns the element at one end.
    pub fn pop(&mut self, end: End) -> Option<Vec<u8>> {
        let popped = match self.parts_mut() {
            Some(list) => {
                let parts = list.parts_len();
                let element = list.pop(end)?;
                let was_alone = list.parts_len() < parts;
                self.0
                    .save(|_| Edit::Popped(end, element[..].into(), was_alone));
                Some(element)
            }
            None => {
                let packed = self.0.packed();
                if packed.len() == 0 {
                    return None;
                }
                let start = match end {
                    End::Head => packed.start(),
                    End::Tail => packed.before(packed.end()),
                };
                let (element, next) = packed.at(start);
                let element = element.to_bytes().into_owned();
                self.0.edit(start..next, 1, &[], 0);
                Some(element)
            }
        };
        self.repack_if_small();
        popped
    }

    /// Replaces the element at `index`.
    ///
    /// # Panics
    /// If the index is out of bounds.
    pub fn set(&mut self, index: usize, element: &[u8]) {
        let limit = self.unpack_if_needed(End::Tail, &[element]);
        let element = Encoded::of(element);
        self.save_parts(index, index);
        if let Some(list) = self.parts_mut() {
            list.set(index, &element, limit);
        } else {
            let packed = self.0.packed();
            let start = packed.offset_of(index);
            let end = packed.after(start);
            let mut bytes = Vec::with_capacity(element.size());
            element.push(&mut bytes);
            self.0.edit(start..end, 1, &bytes, 1);
        }
        self.repack_if_small();
    }

    /// Inserts an element before `index`, or at the tail if `index` is the length.
    ///
    /// # Panics
    /// If the index is out of bounds.
    pub fn insert(&mut self, index: usize, element: &[u8]) {
        let limit = self.unpack_if_needed(End::Tail, &[element]);
        let element = Encoded::of(element);
        self.save_parts(index, index);
        if let Some(list) = self.parts_mut() {
            list.insert(index, &element, limit);
            return;
        }
        let packed = self.0.packed();
        let offset = if index == packed.len() {
            packed.end()
        } else {
            packed.offset_of(index)
        };
        let mut bytes = Vec::with_capacity(element.size());
        element.push(&mut bytes);
        self.0.edit(offset..offset, 0, &bytes, 1);
    }

    /// Removes the elements of a range.
    ///
    /// # Panics
    /// If the range is out of bounds.
    pub fn remove(&mut self, range: Range<usize>) {
        assert!(range.end <= self.len(), "the elements are there");
        if range.is_empty() {
            return;
        }
        let limit = PartLimit::of(self.0.limits);
        self.save_parts(range.start, range.end - 1);
        if let Some(list) = self.parts_mut() {
            list.remove(range, limit);
        } else {
            let packed = self.0.packed();
            let start = packed.offset_of(range.start);
            let end = if range.end == packed.len() {
                packed.end()
            } else {
                packed.offset_of(range.end)
            };
            self.0.edit(start..end, range.len(), &[], 0);
        }
        self.repack_if_small();
    }

    /// Removes up to `most` elements equal to `sought`, starting at one end, and returns their number. Parts on disk are loaded to be
    /// modified. If `store` is given, they are spilled to it again along the way, which blocks.
    pub fn remove_equal(
        &mut self,
        sought: &[u8],
        from: End,
        most: usize,
        store: Option<&dyn Store>,
    ) -> usize {
        let limit = PartLimit::of(self.0.limits);
        let sought = Encoded::of(sought);
        // Save the whole list, because the removal may merge any two parts.
        self.0.save_whole();
        let removed = if let Some(list) = self.parts_mut() {
            list.remove_equal(&sought, from, most, limit, store)
        } else {
            let packed = self.0.packed();
            let end = packed.end();
            let Some(removal) = Removal::equal(packed, &sought, from, most) else {
                return 0;
            };
            self.0
                .edit(removal.start..end, removal.removed, &removal.rest, 0);
            removal.removed
        };
        self.repack_if_small();
        removed
    }

    /// Saves the parts that a change of the elements from `first` to `last` may touch.
    fn save_parts(&mut self, first: usize, last: usize) {
        self.0.save(|object| match object {
            Object::List(list) => Edit::Parts(Box::new(list.window(first, last))),
            _ => unreachable!("a large list has parts"),
        });
    }

    fn parts_mut(&mut self) -> Option<&mut Elements> {
        match self.0.object_mut() {
            Some(Object::List(elements)) => Some(elements),
            _ => None,
        }
    }

    /// Converts a packed list to parts if adding `elements` at `end` would exceed the packed limit. Returns the size limit of a part.
    fn unpack_if_needed(&mut self, end: End, elements: &[&[u8]]) -> PartLimit {
        let limit = PartLimit::of(self.0.limits);
        if let Some(run) = self.0.run() {
            let bytes = elements.iter().map(|element| element.len()).sum();
            if !limit.keeps_packed(run, bytes, elements.len()) {
                let parts = Elements::of_run(run, end, limit);
                self.0.set_object(Encoding::Quicklist, Object::List(parts));
            }
        }
        limit
    }

    /// Converts the list back to the packed form if it has become small enough.
    fn repack_if_small(&mut self) {
        let limit = PartLimit::of(self.0.limits);
        if let Some(list) = self.parts_mut()
            && let Some(part) = list.packable_part(limit)
        {
            self.0.set_run(Encoding::Listpack, part.run());
        }
    }
}
