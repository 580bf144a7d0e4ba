//! The distinct elements of several collections, for unions and differences.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::Keyspace;
use crate::tables::hasher::Hasher;
use crate::values::packed::Element;

/// A set of borrowed elements in insertion order, which is the same on every replica. An `Element::Number` and an `Element::Bytes` with
/// the same decimal digits count as one element.
pub struct Distinct<'k> {
    hasher: Hasher,
    elements: Vec<Element<'k>>,
    /// The hash of each element, so that the table grows without reading their bytes.
    hashes: Vec<u64>,
    indices: HashTable<usize>,
}

impl<'k> Distinct<'k> {
    /// An empty set that hashes with the seed of the keyspace.
    pub fn with_capacity(keyspace: &Keyspace, capacity: usize) -> Distinct<'k> {
        Distinct {
            hasher: keyspace.hasher,
            elements: Vec::with_capacity(capacity),
            hashes: Vec::with_capacity(capacity),
            indices: HashTable::with_capacity(capacity),
        }
    }

    /// Appends an element, or returns its index if it is present already.
    pub fn insert(&mut self, element: Element<'k>) -> Option<usize> {
        element.with_bytes(|bytes| {
            let hash = self.hasher.hash(bytes);
            let is_equal = |&at: &usize| self.elements[at].with_bytes(|other| other == bytes);
            match self.indices.entry(hash, is_equal, |&at| self.hashes[at]) {
                Entry::Occupied(entry) => Some(*entry.get()),
                Entry::Vacant(entry) => {
                    entry.insert(self.elements.len());
                    self.elements.push(element);
                    self.hashes.push(hash);
                    None
                }
            }
        })
    }

    /// Whether the element is present.
    pub fn contains(&self, element: Element<'_>) -> bool {
        self.position(element).is_some()
    }

    /// The index of the element in insertion order.
    pub(crate) fn position(&self, element: Element<'_>) -> Option<usize> {
        element.with_bytes(|bytes| {
            let is_equal = |&at: &usize| self.elements[at].with_bytes(|other| other == bytes);
            self.indices
                .find(self.hasher.hash(bytes), is_equal)
                .copied()
        })
    }

    /// The elements in insertion order.
    pub fn into_elements(self) -> Vec<Element<'k>> {
        self.elements
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ShardState;

    #[test]
    fn a_number_equals_its_digits_and_keeps_its_index() {
        let numbers: Vec<_> = (-500..500).rev().map(Element::Number).collect();
        let digits: Vec<_> = numbers.iter().map(|number| number.to_bytes()).collect();
        let mut distinct = Distinct::with_capacity(&ShardState::new(1), 0);
        for &number in &numbers {
            assert!(!distinct.contains(number));
            assert_eq!(distinct.insert(number), None);
        }
        for (index, digits) in digits.iter().enumerate() {
            assert!(distinct.contains(Element::Bytes(digits)));
            assert_eq!(distinct.insert(Element::Bytes(digits)), Some(index));
        }
        assert!(!distinct.contains(Element::Bytes(b"07")));
        assert_eq!(distinct.into_elements(), numbers);
    }
}
