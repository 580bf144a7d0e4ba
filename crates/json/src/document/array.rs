//! Arrays that are too large for text, and typed arrays.
//!
//! An array of floats is packed. With [`Precision::F64`] only its memory shows that, and it is not packed again once it has held
//! another value. With less it is a *typed* array, which prints fewer digits, and widens for a value that it cannot hold.

use std::ops::Range;

use base::defrag::{Defrag, Walk};

use super::{Form, Node, Seen, Size, View};
use crate::precision::Precision;
use crate::vector::{Item, Iter, Vector};

#[derive(Clone)]
pub(crate) struct Array {
    items: Items,
    /// The sum over its elements as nodes.
    sum: Size,
}

#[derive(Clone)]
enum Items {
    Nodes(Vector<Node>),
    /// The bits of each float, the highest first.
    Packed(Precision, Vector<u16>),
}

impl Item for u16 {
    /// With its reference counts, a leaf takes 1 KiB.
    const PER_LEAF: usize = 504;

    fn summary(&self) -> u32 {
        0
    }
}

fn width(precision: Precision) -> usize {
    precision.bytes() / 2
}

fn float(node: &Node) -> Option<f64> {
    match node.0 {
        Form::Float(number, _) => Some(number),
        _ => None,
    }
}

fn pack(precision: Precision, node: &Node) -> impl Iterator<Item = u16> + use<> {
    let bits = precision.encode(float(node).expect("the array holds it"));
    (0..width(precision))
        .rev()
        .map(move |at| (bits >> (16 * at)) as u16)
}

fn holds(precision: Precision, nodes: &[Node]) -> bool {
    nodes
        .iter()
        .all(|node| float(node).is_some_and(|it| precision.holds(it)))
}

impl Array {
    /// Its precision is the least from `precision` on that holds all items.
    pub(super) fn new(items: Vec<Node>, precision: Precision) -> Array {
        let sum = items
            .iter()
            .map(Node::size)
            .fold(Size::default(), Size::plus);
        let mut wider = [precision, Precision::F32, Precision::F64].into_iter();
        let items = match wider.find(|it| holds(*it, &items)) {
            Some(precision) => {
                let words = items.iter().flat_map(|it| pack(precision, it));
                Items::Packed(precision, Vector::new(words.collect()))
            }
            None => Items::Nodes(Vector::new(items)),
        };
        Array { items, sum }
    }

    pub(crate) fn len(&self) -> usize {
        match &self.items {
            Items::Nodes(nodes) => nodes.len(),
            Items::Packed(..) => self.sum.nodes,
        }
    }

    pub(super) fn packing(&self) -> Option<Precision> {
        match self.items {
            Items::Nodes(_) => None,
            Items::Packed(precision, _) => Some(precision),
        }
    }

    pub(crate) fn precision(&self) -> Precision {
        self.packing().unwrap_or(Precision::F64)
    }

    pub(super) fn is_typed(&self) -> bool {
        self.precision() != Precision::F64
    }

    /// Whether it has only floats, and its precision does not hold these values.
    pub(super) fn widens_for(&self, new: &[Node]) -> bool {
        self.sum.floats == self.len() && !holds(self.precision(), new)
    }

    pub(super) fn prints_all_digits(&self) -> bool {
        let (mut short, mut long) = (ryu::Buffer::new(), ryu::Buffer::new());
        let mut floats = self
            .iter_from(0)
            .filter_map(View::number)
            .map(|it| it.to_f64());
        floats.all(|it| self.precision().print(it, &mut short) == long.format_finite(it))
    }

    pub(super) fn size(&self) -> Size {
        let mut sum = self.sum;
        if sum.floats == self.len() {
            sum.data_bytes = self.len() * self.precision().bytes();
        }
        if self.packing().is_some() {
            sum.memory_bytes = sum.data_bytes + sum.data_bytes / 16;
            sum.typed_arrays = self.is_typed().into();
        }
        sum.enclosed(self.len())
    }

    #[inline(always)]
    pub(super) fn iter_from(&self, at: usize) -> Elements<'_> {
        match &self.items {
            Items::Nodes(nodes) => Elements::Nodes(nodes.iter_from(at)),
            Items::Packed(precision, words) => Elements::Packed(
                *precision,
                words.iter_from(at.saturating_mul(width(*precision))),
            ),
        }
    }

    /// The element that has the node of that number, and how many nodes precede it.
    pub(crate) fn seek(&self, node: u32) -> (usize, u32) {
        match &self.items {
            Items::Nodes(nodes) => nodes.seek(node + 1),
            Items::Packed(..) => (node as usize, node),
        }
    }

    fn nodes(&self, range: Range<usize>) -> impl Iterator<Item = Node> {
        self.iter_from(range.start)
            .take(range.len())
            .map(View::to_node)
    }

    /// Changes an element, which must exist.
    pub(super) fn update(&mut self, at: usize, change: impl FnOnce(&mut Node)) {
        if let Items::Nodes(nodes) = &mut self.items {
            return nodes.update(at, |node| {
                let others = self.sum.minus(node.size());
                change(node);
                self.sum = others.plus(node.size());
            });
        }
        let mut new = [self.nodes(at..at + 1).next().expect("the element exists")];
        let others = self.sum.minus(new[0].size());
        change(&mut new[0]);
        match &mut self.items {
            Items::Packed(precision, words) if holds(*precision, &new) => {
                for (word, at) in pack(*precision, &new[0]).zip(at * width(*precision)..) {
                    words.update(at, |it| *it = word);
                }
                self.sum = others.plus(new[0].size());
            }
            _ => self.splice(at..at + 1, &new),
        }
    }

    pub(super) fn splice(&mut self, range: Range<usize>, new: &[Node]) {
        let must_widen =
            matches!(self.items, Items::Packed(precision, _) if !holds(precision, new));
        if must_widen || range.len() + new.len() > 1 + self.len() / 8 {
            let (before, after) = (
                self.nodes(0..range.start),
                self.nodes(range.end..self.len()),
            );
            let items = before.chain(new.iter().cloned()).chain(after).collect();
            *self = Array::new(items, self.precision());
            return;
        }
        let others = self
            .nodes(range.clone())
            .map(|it| it.size())
            .fold(self.sum, Size::minus);
        self.sum = new.iter().map(Node::size).fold(others, Size::plus);
        match &mut self.items {
            Items::Nodes(nodes) => splice(nodes, range, new.iter().cloned()),
            Items::Packed(precision, words) => {
                let range = range.start * width(*precision)..range.end * width(*precision);
                splice(words, range, new.iter().flat_map(|it| pack(*precision, it)));
            }
        }
    }
}

fn splice<T: Item>(vector: &mut Vector<T>, range: Range<usize>, new: impl Iterator<Item = T>) {
    range.clone().rev().for_each(|at| vector.remove(at));
    new.zip(range.start..)
        .for_each(|(item, at)| vector.insert(at, item));
}

pub(super) enum Elements<'a> {
    Nodes(Iter<'a, Node>),
    Packed(Precision, Iter<'a, u16>),
}

impl<'a> Iterator for Elements<'a> {
    type Item = View<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<View<'a>> {
        match self {
            Elements::Nodes(nodes) => Some(nodes.next()?.view()),
            Elements::Packed(precision, words) => {
                let mut bits = 0;
                for _ in 0..width(*precision) {
                    bits = bits << 16 | u64::from(*words.next()?);
                }
                Some(View(Seen::Float(precision.decode(bits), Some(*precision))))
            }
        }
    }
}

impl Defrag for Array {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        match &mut self.items {
            Items::Nodes(nodes) => nodes.defrag(walk),
            Items::Packed(_, words) => words.defrag(walk),
        }
    }
}
