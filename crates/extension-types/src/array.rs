//! Sparse arrays of byte strings with 64-bit indexes, as in Redis 8.8.
//!
//! The first record of the pieces is the number of elements and the cursor. Each further one is a leaf of the tree: its first
//! index, its length and its bytes. All numbers are varints.

mod codec;
#[cfg(test)]
mod tests;
mod tree;

use std::ops::RangeInclusive;

use base::defrag::{Defrag, Walk};
use base::{Feature, varint};
use rdb::{Corrupt, TypeTag, Writer};

use crate::{Emit, Position, Value, ValueType};
pub use codec::as_double;
use tree::Node;
pub use tree::{Element, SLICE, Size};

/// The highest index. The length of an array is at most one more.
pub const INDEX_MAX: u64 = u64::MAX - 1;

/// What budgets count for an array, and for each element beside its value.
const ARRAY_BYTES: usize = 64;
const ELEMENT_BYTES: usize = 4;

/// The most elements that enter the tree at once.
const BATCH_ELEMENTS: usize = 256;

pub(crate) static TYPE: ValueType = ValueType {
    id: 2,
    name: "array",
    encoding: "sliced-array",
    feature: Feature::ExtensionTypes,
    module: None,
    category: "array",
    rdb_tag: TypeTag::Array,
    empty: || Box::new(Array::default()),
    read_rdb: |reader, _, limit_bytes, _| Ok(Box::new(codec::read(reader, limit_bytes)?)),
};

/// An array. Cloning it takes constant time.
#[derive(Clone, Default)]
pub struct Array {
    root: Option<Node>,
    /// The index of the next insertion. It may exceed [`INDEX_MAX`].
    pub cursor: u64,
    /// The number of elements in the pieces that are still to be read.
    missing: u64,
}

impl Array {
    /// An array without elements, which no key can hold.
    pub const EMPTY: Array = Array {
        root: None,
        cursor: 0,
        missing: 0,
    };

    /// The highest index in use plus one, or 0.
    pub fn end(&self) -> u64 {
        self.root.as_ref().map_or(0, |root| root.last + 1)
    }

    /// The size of all elements.
    pub fn size(&self) -> Size {
        self.root.as_ref().map(|root| root.size).unwrap_or_default()
    }

    /// The number of [slices](SLICE) that have an element.
    pub fn slices(&self) -> usize {
        self.root.as_ref().map_or(0, Node::slices)
    }

    /// The size of the elements in a range, in logarithmic time.
    pub fn measure(&self, range: RangeInclusive<u64>) -> Size {
        self.root
            .as_ref()
            .map(|root| root.measure(&range))
            .unwrap_or_default()
    }

    /// The value at an index.
    pub fn get(&self, index: u64) -> Option<&[u8]> {
        self.root.as_ref()?.get(index)
    }

    /// The elements between two indexes, inclusive. They descend if `from` is the higher one.
    #[inline]
    pub fn scan(&self, from: u64, to: u64) -> impl Iterator<Item = Element<'_>> {
        tree::Scan::new(self.root.as_ref(), from, to)
    }

    /// Sets elements in turn, and returns how many indexes were unused. Ascending indexes are fastest.
    ///
    /// # Panics
    /// If an index exceeds [`INDEX_MAX`].
    pub fn set(&mut self, elements: &[Element<'_>]) -> usize {
        let before = self.size().count;
        let runs = elements.chunk_by(|one, next| one.0 < next.0);
        for batch in runs.flat_map(|run| run.chunks(BATCH_ELEMENTS)) {
            assert!(batch[batch.len() - 1].0 <= INDEX_MAX);
            match &mut self.root {
                Some(root) => root.set(batch),
                None => self.root = Some(Node::build(batch)),
            }
        }
        self.size().count - before
    }

    /// Removes the elements in a range, and returns their number.
    pub fn remove(&mut self, range: RangeInclusive<u64>) -> usize {
        let before = self.size().count;
        self.root.take_if(|root| !root.remove(&range));
        before - self.size().count
    }

    /// Keeps only the elements of these ranges, renumbered from 0 in that order. It frees each leaf once that is copied.
    pub fn renumber(&mut self, ranges: impl IntoIterator<Item = RangeInclusive<u64>>) {
        let mut old = Array {
            root: self.root.take(),
            ..Array::EMPTY
        };
        for (from, to) in ranges.into_iter().map(RangeInclusive::into_inner) {
            while let Some(root) = &old.root
                && root.measure(&(from..=to)).count > 0
            {
                let last = root.leaf_at(from).last.min(to);
                let values = old.scan(from, last).map(|(_, value)| value);
                self.set(&Vec::from_iter((self.end()..).zip(values)));
                old.remove(from..=last);
            }
        }
    }

    fn read_record(&mut self, piece: &mut &[u8]) -> Option<()> {
        if self.root.is_none() && self.missing == 0 {
            self.missing = varint::take(piece).ok().filter(|count| *count > 0)?;
            self.cursor = varint::take(piece).ok()?;
            return Some(());
        }
        let first = varint::take(piece).ok()?;
        let mut packed = varint::take_bytes(piece).ok()?;
        let (mut elements, mut end) = (Vec::new(), self.end());
        while !packed.is_empty() && elements.len() < BATCH_ELEMENTS {
            let element = tree::take_element(&mut packed, first).filter(|it| it.0 >= end)?;
            end = element.0.checked_add(1)?;
            elements.push(element);
        }
        self.missing = self.missing.checked_sub(elements.len() as u64)?;
        self.set(&elements);
        packed.is_empty().then_some(())
    }
}

impl Value for Array {
    fn value_type(&self) -> &'static ValueType {
        &TYPE
    }

    fn share(&self) -> Box<dyn Value> {
        Box::new(self.clone())
    }

    fn defrag_parts(&mut self, walk: &mut Walk<'_>) {
        self.root.defrag(walk);
    }

    fn is_vacant(&self) -> bool {
        self.root.is_none() || self.missing > 0
    }

    /// A reply lists each element as a pair, its index and its value.
    fn count(&self) -> usize {
        3 * self.size().count
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Array>() + self.root.as_ref().map_or(0, |root| root.memory_bytes)
    }

    fn data_bytes(&self) -> usize {
        let Size { count, bytes } = self.size();
        ARRAY_BYTES + ELEMENT_BYTES * count + bytes
    }

    fn write_piece(&self, from: Position, until: usize, out: &mut Vec<u8>) -> Option<Position> {
        let (root, mut position) = (self.root.as_ref()?, from);
        loop {
            if position.0 == 0 {
                varint::put(out, root.size.count as u64);
                varint::put(out, self.cursor);
                position = (1, 0);
            } else {
                let leaf = root.leaf_at(position.1 as u64);
                varint::put(out, leaf.first);
                varint::put_bytes(out, leaf.packed());
                if leaf.last == root.last {
                    return None;
                }
                const { assert!(usize::BITS >= u64::BITS) };
                position = (1, leaf.last as usize + 1);
            }
            if out.len() >= until {
                return Some(position);
            }
        }
    }

    fn read_piece(&mut self, mut piece: &[u8]) -> Result<(), &'static str> {
        while !piece.is_empty() {
            self.read_record(&mut piece)
                .ok_or("a record of an array is malformed")?;
        }
        Ok(())
    }

    fn write_rdb(&self) -> Writer {
        codec::write(self)
    }

    fn write_commands(&self, bytes: usize, emit: &mut Emit<'_>) -> Result<(), Corrupt> {
        // An index and the framing of two arguments.
        let size = |element: &Element<'_>| 40 + element.1.len();
        let mut elements = self.scan(0, INDEX_MAX).peekable();
        while elements.peek().is_some() {
            let (mut batch, mut used) = (Vec::new(), 0);
            while let Some(element) = elements.next_if(|it| used == 0 || used + size(it) <= bytes) {
                used += size(&element);
                batch.push((element.0.to_string(), element.1));
            }
            let args = batch
                .iter()
                .flat_map(|(index, value)| [index.as_bytes(), value]);
            emit("ARMSET", &Vec::from_iter(args))?;
        }
        emit("ARSEEK", &[self.cursor.to_string().as_bytes()])
    }
}
