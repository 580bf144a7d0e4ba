//! Lists: elements in the order in which they were put.
//!
//! A small one is one packed run; a large one is packed parts in a row (`elements`). It becomes large when it
//! would exceed `list-max-listpack-size`, and small again when it has shrunk to one part of half that size.

use std::ops::{ControlFlow, Range};

use crate::tables::entry::Entry;
use crate::tier::{Parted, Store};
use crate::types::collection::ValueMut;
use crate::types::elements::{Cut, Elements};
use crate::types::limits::Limits;
use crate::types::object::Object;
use crate::types::packed::{Element, Encoded, Packed};
use crate::types::part::PartLimit;
use crate::types::value::Encoding;
use crate::undo::edits::Edit;

/// One end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Where the first element is; LEFT in Redis.
    Head,
    /// Where the last one is; RIGHT.
    Tail,
}

/// A list, to be read. It is never empty.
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

    /// How many elements it has.
    #[expect(clippy::len_without_is_empty, reason = "a list is never empty")]
    pub fn len(&self) -> usize {
        match self.0 {
            Form::Packed(packed) => packed.len(),
            Form::Parts(elements) => elements.len(),
        }
    }

    /// The element of that number, if there are so many.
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
    /// If there are not so many.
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

    /// Notes for [read-ahead](crate::Entry::read_ahead) that a consumer reads on from that index.
    pub fn note_consumer(&self, index: usize) {
        if let Form::Parts(elements) = self.0 {
            elements.note_consumer(index);
        }
    }

    /// Visits all elements, without keeping cold ones in memory.
    pub fn scan(&self, visit: &mut dyn FnMut(Element<'_>)) {
        let mut all = |packed: Packed<'_>| visit_run(packed, 0..packed.len(), &mut |it| visit(it));
        match self.0 {
            Form::Packed(packed) => all(packed),
            Form::Parts(elements) => elements
                .runs()
                .flatten()
                .for_each(|run| all(Packed::new(&run))),
        }
    }

    /// A lower bound of the stored size of a range, which loads nothing; 0 if the whole list is within `small_bytes`. An element
    /// is stored in at most 16 bytes more than its length.
    pub fn least_bytes(&self, range: Range<usize>, small_bytes: usize) -> usize {
        match self.0 {
            Form::Parts(elements) if elements.run_bytes > small_bytes => {
                elements.inner_bytes(range)
            }
            _ => 0,
        }
    }

    /// Visits the numbers of the elements that are equal to one, from an end on, as far as `visit` wants to
    /// go; of all elements, at most `most` are looked at.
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

/// Loading the [cold parts](crate::tier) for a change. Each method returns false if they are too many.
impl<'k> List<'k> {
    fn cold(&self) -> Option<&'k Elements> {
        match self.0 {
            Form::Parts(elements) if elements.cold().any() => Some(elements),
            _ => None,
        }
    }

    /// For reading a range, or trimming up to it.
    pub fn warm(&self, range: Range<usize>) -> bool {
        self.cold().is_none_or(|it| it.warm(range, 0))
    }

    /// For any change.
    pub fn warm_all(&self) -> bool {
        self.cold().is_none_or(Elements::warm_all)
    }

    /// For [`ListMut::set`].
    pub fn warm_set(&self, index: usize) -> bool {
        self.cold().is_none_or(|it| it.warm(index..index + 1, 1))
    }

    /// For [`ListMut::push`].
    pub fn warm_push(&self, end: End, limits: &Limits) -> bool {
        self.cold()
            .is_none_or(|it| it.warm_push(end, PartLimit::of(limits)))
    }

    /// For reading and removing that many elements at an end.
    pub fn warm_pop(&self, end: End, count: usize) -> bool {
        self.cold().is_none_or(|it| it.warm_pop(end, count))
    }

    /// For finding `count` such elements, and inserting or removing at each. A search in vain loads a bounded amount.
    pub fn warm_search(&self, sought: &[u8], from: End, count: usize) -> bool {
        self.cold()
            .is_none_or(|it| it.warm_all() || it.warm_search(&Encoded::of(sought), from, count))
    }

    /// Whether it has cold parts, and that search ends near its start without a load.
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

/// The runs come from behind.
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
pub struct ListMut<'a>(pub(super) ValueMut<'a>);

impl ListMut<'_> {
    fn read(&self) -> List<'_> {
        List::of(self.0.entry())
    }

    /// How many elements it has.
    pub fn len(&self) -> usize {
        self.read().len()
    }

    /// Whether it has none. If so at the end, the key is removed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Puts elements at an end, one after another: the last of them ends up outermost.
    pub fn push(&mut self, end: End, elements: &[&[u8]]) {
        let limit = self.make_room(end, elements);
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

    /// Takes the element at an end.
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
        self.settle();
        popped
    }

    /// Puts an element in the place of another one.
    ///
    /// # Panics
    /// If there are not so many.
    pub fn set(&mut self, index: usize, element: &[u8]) {
        let limit = self.make_room(End::Tail, &[element]);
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
        self.settle();
    }

    /// Puts an element before the one of that number, or behind all of them.
    ///
    /// # Panics
    /// If there are not so many.
    pub fn insert(&mut self, index: usize, element: &[u8]) {
        let limit = self.make_room(End::Tail, &[element]);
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
    /// If there are not so many.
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
        self.settle();
    }

    /// Removes elements that are equal to one, at most that many, the first ones from an end on; how many.
    /// With a `store`, it blocks to spill the cold parts again that it has changed.
    pub fn remove_equal(
        &mut self,
        sought: &[u8],
        from: End,
        most: usize,
        store: Option<&dyn Store>,
    ) -> usize {
        let limit = PartLimit::of(self.0.limits);
        let sought = Encoded::of(sought);
        // It may join any two parts.
        self.0.save_whole();
        let removed = if let Some(list) = self.parts_mut() {
            list.remove_equal(&sought, from, most, limit, store)
        } else {
            let packed = self.0.packed();
            let end = packed.end();
            let Some(cut) = Cut::equal(packed, &sought, from, most) else {
                return 0;
            };
            self.0.edit(cut.start..end, cut.removed, &cut.rest, 0);
            cut.removed
        };
        self.settle();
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

    /// Makes parts of a packed list that may not take these elements more, at that end as far as is known;
    /// what parts may hold.
    fn make_room(&mut self, end: End, elements: &[&[u8]]) -> PartLimit {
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

    /// Makes one run of parts that have become few elements.
    fn settle(&mut self) {
        let limit = PartLimit::of(self.0.limits);
        if let Some(list) = self.parts_mut()
            && let Some(part) = list.packable_part(limit)
        {
            self.0.set_run(Encoding::Listpack, part.run());
        }
    }
}
