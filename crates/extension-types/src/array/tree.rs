//! A persistent map from 64-bit indexes to byte strings: a binary radix tree with packed leaves.
//!
//! A subtree is a leaf if it has one element or is [small](Size::is_small). Otherwise it forks at the highest bit in which its
//! indexes differ. So the shape follows from the content, nothing is rebalanced, and the depth is at most 64. A change copies one
//! path and a small leaf. Leaves are the records of snapshots, which makes their bounds part of the format.

use std::ops::RangeInclusive;
use std::sync::Arc;

use base::defrag::{Defrag, Walk};
use base::varint;

const LEAF_ELEMENTS_MAX: usize = 64;
const LEAF_BYTES_MAX: usize = 4096;
/// The reference counts of an [`Arc`].
const ARC_BYTES: usize = 2 * size_of::<usize>();

/// The number of indexes in a *slice*: an aligned range, by which Redis divides an array.
pub const SLICE: u64 = 4096;

/// An index and its value.
pub type Element<'a> = (u64, &'a [u8]);

/// The size of a set of elements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Their number.
    pub count: usize,
    /// The total length of their values.
    pub bytes: usize,
}

impl Size {
    fn of<'a>(elements: impl Iterator<Item = Element<'a>>) -> Size {
        let sizes = elements.map(|(_, value)| Size {
            count: 1,
            bytes: value.len(),
        });
        sizes.fold(Size::default(), Size::plus)
    }

    fn plus(self, other: Size) -> Size {
        Size {
            count: self.count + other.count,
            bytes: self.bytes + other.bytes,
        }
    }

    fn is_small(self) -> bool {
        self.count <= LEAF_ELEMENTS_MAX && self.bytes <= LEAF_BYTES_MAX
    }
}

/// A subtree with at least one element.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) size: Size,
    pub(super) memory_bytes: usize,
    body: Body,
}

/// The second field is [`Node::slices`], at most `u32::MAX`. It takes no memory beside the tag.
#[derive(Clone)]
enum Body {
    /// For each element in order: its distance from `first` and its length, as varints, and its value.
    Leaf(Arc<Vec<u8>>, u32),
    Fork(Arc<[Node; 2]>, u32),
}

/// The least index of the upper half of a fork over `first < last`.
fn pivot(first: u64, last: u64) -> u64 {
    last & u64::MAX << (first ^ last).ilog2()
}

fn share_slice(one: u64, other: u64) -> bool {
    one / SLICE == other / SLICE
}

fn slices_of([low, high]: &[Node; 2]) -> usize {
    low.slices() + high.slices() - usize::from(share_slice(low.last, high.first))
}

fn put_element(packed: &mut Vec<u8>, first: u64, (index, value): Element<'_>) {
    varint::put(packed, index - first);
    varint::put_bytes(packed, value);
}

/// Takes the next element of a leaf; `None` at its end, or if it is malformed.
#[inline(always)]
pub(super) fn take_element<'a>(packed: &mut &'a [u8], first: u64) -> Option<Element<'a>> {
    let index = first.checked_add(varint::take(packed).ok()?)?;
    Some((index, varint::take_bytes(packed).ok()?))
}

fn leaf_memory_bytes(packed: &[u8]) -> usize {
    (ARC_BYTES + size_of::<Vec<u8>>()).next_multiple_of(16) + packed.len().next_multiple_of(16)
}

impl Node {
    /// A tree of one or more elements with ascending indexes.
    pub(super) fn build(elements: &[Element<'_>]) -> Node {
        let (first, last) = (elements[0].0, elements[elements.len() - 1].0);
        let size = Size::of(elements.iter().copied());
        if first != last && !size.is_small() {
            let halves = split(elements, pivot(first, last));
            return Node::fork(Arc::new(halves.map(Node::build)));
        }
        let mut packed = Vec::with_capacity(size.bytes + 2 * size.count + 4);
        for element in elements {
            put_element(&mut packed, first, *element);
        }
        packed.shrink_to_fit();
        let slices = match share_slice(first, last) {
            true => 1,
            false => elements.chunk_by(|a, b| share_slice(a.0, b.0)).count() as u32,
        };
        Node {
            first,
            last,
            size,
            memory_bytes: leaf_memory_bytes(&packed),
            body: Body::Leaf(Arc::new(packed), slices),
        }
    }

    fn fork(halves: Arc<[Node; 2]>) -> Node {
        let mut node = Node {
            first: 0,
            last: 0,
            size: Size::default(),
            memory_bytes: 0,
            body: Body::Fork(halves, 0),
        };
        node.refresh();
        node
    }

    /// Derives a fork's fields from its halves, and merges those if they are small.
    fn refresh(&mut self) {
        let Body::Fork(halves, slices) = &mut self.body else {
            return;
        };
        let [low, high] = &**halves;
        (self.first, self.last, self.size) = (low.first, high.last, low.size.plus(high.size));
        self.memory_bytes =
            ARC_BYTES + size_of::<[Node; 2]>() + low.memory_bytes + high.memory_bytes;
        *slices = slices_of(halves).try_into().unwrap_or(u32::MAX);
        if self.size.is_small() {
            *self = Node::build(&Vec::from_iter(low.elements().chain(high.elements())));
        }
    }

    /// The number of slices that have an element.
    pub(super) fn slices(&self) -> usize {
        match &self.body {
            Body::Fork(halves, u32::MAX) => slices_of(halves),
            Body::Leaf(_, slices) | Body::Fork(_, slices) => *slices as usize,
        }
    }

    /// The bytes of a leaf; none for a fork.
    pub(super) fn packed(&self) -> &[u8] {
        match &self.body {
            Body::Leaf(packed, _) => packed,
            Body::Fork(..) => &[],
        }
    }

    /// The elements of a leaf.
    fn elements(&self) -> impl Iterator<Item = Element<'_>> {
        let mut packed = self.packed();
        std::iter::from_fn(move || take_element(&mut packed, self.first))
    }

    /// The first leaf that reaches `index`, or else the last one.
    pub(super) fn leaf_at(&self, index: u64) -> &Node {
        let mut node = self;
        while let Body::Fork(halves, _) = &node.body {
            node = &halves[usize::from(index > halves[0].last)];
        }
        node
    }

    /// The last leaf that starts at or before `index`, or else the first one.
    fn leaf_before(&self, index: u64) -> &Node {
        let mut node = self;
        while let Body::Fork(halves, _) = &node.body {
            node = &halves[usize::from(index >= halves[1].first)];
        }
        node
    }

    /// The bytes of a leaf, without its elements before `index`.
    fn packed_from(&self, index: u64) -> &[u8] {
        let (mut packed, mut rest) = (self.packed(), self.packed());
        while take_element(&mut rest, self.first).is_some_and(|it| it.0 < index) {
            packed = rest;
        }
        packed
    }

    /// The elements of a leaf in a range.
    fn elements_in(&self, range: &RangeInclusive<u64>) -> Vec<Element<'_>> {
        let mut elements = Vec::with_capacity(self.size.count);
        let reached = self.elements().take_while(|it| it.0 <= *range.end());
        elements.extend(reached.filter(|it| it.0 >= *range.start()));
        elements
    }

    pub(super) fn get(&self, index: u64) -> Option<&[u8]> {
        let (found, value) = self.leaf_at(index).elements().find(|it| it.0 >= index)?;
        (found == index).then_some(value)
    }

    fn is_outside(&self, range: &RangeInclusive<u64>) -> bool {
        self.last < *range.start() || self.first > *range.end()
    }

    fn is_within(&self, range: &RangeInclusive<u64>) -> bool {
        range.contains(&self.first) && range.contains(&self.last)
    }

    pub(super) fn measure(&self, range: &RangeInclusive<u64>) -> Size {
        match &self.body {
            _ if self.is_outside(range) => Size::default(),
            _ if self.is_within(range) => self.size,
            Body::Fork(halves, _) => halves[0].measure(range).plus(halves[1].measure(range)),
            Body::Leaf(..) => Size::of(self.elements().filter(|it| range.contains(&it.0))),
        }
    }

    /// Sets elements with ascending indexes.
    pub(super) fn set(&mut self, elements: &[Element<'_>]) {
        let (first, last) = match elements {
            [] => return,
            [only] if self.set_in_place(*only) => return,
            [(first, _), ..] => (
                self.first.min(*first),
                self.last.max(elements[elements.len() - 1].0),
            ),
        };
        if self.size.is_small() || first == last {
            let mut merged: Vec<_> = elements.iter().copied().chain(self.elements()).collect();
            // The sort is stable, so the new value of an index stays.
            merged.sort_by_key(|it| it.0);
            merged.dedup_by_key(|it| it.0);
            *self = Node::build(&merged);
            return;
        }
        let pivot = pivot(first, last);
        let [low, high] = split(elements, pivot);
        if self.last < pivot {
            self.set(low);
            *self = Node::fork(Arc::new([self.clone(), Node::build(high)]));
        } else if self.first >= pivot {
            self.set(high);
            *self = Node::fork(Arc::new([Node::build(low), self.clone()]));
        } else if let Body::Fork(halves, _) = &mut self.body {
            let halves = Arc::make_mut(halves);
            halves[0].set(low);
            halves[1].set(high);
            self.refresh();
        }
    }

    /// Sets an element of a leaf that stays small and keeps its first index. Otherwise returns false.
    fn set_in_place(&mut self, (index, value): Element<'_>) -> bool {
        let Body::Leaf(packed, slices) = &mut self.body else {
            return false;
        };
        let mut size = self.size.plus(Size {
            count: 1,
            bytes: value.len(),
        });
        let mut rest = if index > self.last { &[] } else { &packed[..] };
        let mut has_slice = share_slice(self.last, index);
        let replaced = loop {
            let start = packed.len() - rest.len();
            let next = take_element(&mut rest, self.first);
            has_slice |= next.is_some_and(|it| share_slice(it.0, index));
            match next {
                Some((found, _)) if found < index => {}
                Some((found, old)) if found == index => {
                    size.count -= 1;
                    size.bytes -= old.len();
                    break start..packed.len() - rest.len();
                }
                _ => break start..start,
            }
        };
        if index < self.first || !size.is_small() || !self.size.is_small() {
            return false;
        }
        let mut record = Vec::with_capacity(value.len() + 12);
        put_element(&mut record, self.first, (index, value));
        let packed = Arc::make_mut(packed);
        packed.reserve_exact(record.len().saturating_sub(replaced.len()));
        packed.splice(replaced, record);
        packed.shrink_to_fit();
        (self.last, self.size) = (self.last.max(index), size);
        self.memory_bytes = leaf_memory_bytes(packed);
        *slices += u32::from(!has_slice);
        true
    }

    /// Removes the elements in a range. If that is all of them, it returns false instead, and the caller drops the node.
    pub(super) fn remove(&mut self, range: &RangeInclusive<u64>) -> bool {
        if self.is_within(range) {
            return false;
        }
        if self.is_outside(range) {
            return true;
        }
        if let Body::Fork(halves, _) = &mut self.body {
            let [low, high] = Arc::make_mut(halves);
            match (low.remove(range), high.remove(range)) {
                (true, true) => self.refresh(),
                (true, false) => *self = low.clone(),
                (false, _) => *self = high.clone(),
            }
        } else {
            let mut kept = self.elements_in(&(0..=u64::MAX));
            kept.retain(|it| !range.contains(&it.0));
            *self = Node::build(&kept);
        }
        true
    }
}

fn split<'s, 'a>(elements: &'s [Element<'a>], pivot: u64) -> [&'s [Element<'a>]; 2] {
    elements
        .split_at(elements.partition_point(|it| it.0 < pivot))
        .into()
}

/// The elements from one index to another, in that direction.
pub(super) struct Scan<'a> {
    root: Option<&'a Node>,
    /// The index at which the next leaf is entered.
    next: Option<u64>,
    to: u64,
    ascends: bool,
    /// When ascending, the remaining bytes of the current leaf, and its first index.
    packed: &'a [u8],
    first: u64,
    /// When descending, its remaining elements.
    stack: Vec<Element<'a>>,
}

impl<'a> Scan<'a> {
    #[inline(always)]
    pub(super) fn new(root: Option<&'a Node>, from: u64, to: u64) -> Scan<'a> {
        Scan {
            root,
            next: Some(from),
            to,
            ascends: from <= to,
            packed: &[],
            first: 0,
            stack: Vec::new(),
        }
    }
}

impl<'a> Iterator for Scan<'a> {
    type Item = Element<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Element<'a>> {
        let to = self.to;
        loop {
            if !self.packed.is_empty() {
                return take_element(&mut self.packed, self.first).filter(|it| it.0 <= to);
            }
            if let Some(element) = self.stack.pop() {
                return Some(element);
            }
            let (root, at) = self.root.zip(self.next)?;
            if self.ascends {
                let leaf = root.leaf_at(at);
                (self.packed, self.first) = (leaf.packed_from(at), leaf.first);
                self.next = (leaf.last < to.min(root.last)).then(|| leaf.last + 1);
            } else {
                let leaf = root.leaf_before(at);
                self.stack = leaf.elements_in(&(to..=at));
                self.next = (leaf.first > to.max(root.first)).then(|| leaf.first - 1);
            }
        }
    }
}

impl Defrag for Node {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        match &mut self.body {
            Body::Leaf(packed, _) => packed.defrag(walk),
            Body::Fork(halves, _) => walk.shallow(halves),
        }
    }
}
