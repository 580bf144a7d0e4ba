//! The entry counts of many subtables, for finding the nth entry in logarithmic time.

use crate::allocation::size_class;

/// A Fenwick tree: index `n` holds the total of the subtables from `n & (n + 1)` to `n`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts(pub(super) Vec<usize>);

impl Counts {
    pub(super) fn of(lens: impl IntoIterator<Item = usize>) -> Counts {
        let mut sums: Vec<usize> = lens.into_iter().collect();
        for at in 0..sums.len() {
            let sum = sums[at];
            if let Some(above) = sums.get_mut(at | (at + 1)) {
                *above += sum;
            }
        }
        Counts(sums)
    }

    pub(super) fn bytes(&self) -> usize {
        size_class(self.0.capacity() * size_of::<usize>())
    }

    /// Records that a subtable went from `before` to `after` entries.
    pub(super) fn change(&mut self, part: usize, before: usize, after: usize) {
        let mut at = part;
        while before != after
            && let Some(sum) = self.0.get_mut(at)
        {
            *sum = *sum + after - before;
            at |= at + 1;
        }
    }

    /// Returns the subtable that holds entry `index`, and the index within it. If `index` is too large, the subtable is out of range.
    pub(super) fn find(&self, index: usize) -> (usize, usize) {
        let (mut part, mut left) = (0, index);
        let mut step = self.0.len().next_power_of_two();
        while step > 0 {
            if let Some(&sum) = self.0.get(part + step - 1)
                && sum <= left
            {
                part += step;
                left -= sum;
            }
            step /= 2;
        }
        (part, left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_found_by_their_number() {
        for parts in 1..40 {
            let mut lens: Vec<usize> = (0..parts).map(|part| part * 7 % 5).collect();
            let mut counts = Counts::of(lens.iter().copied());
            counts.change(parts / 2, lens[parts / 2], 9);
            lens[parts / 2] = 9;
            assert_eq!(counts, Counts::of(lens.iter().copied()));
            let places = (0..parts).flat_map(|part| (0..lens[part]).map(move |at| (part, at)));
            let places: Vec<_> = places.collect();
            for (index, place) in places.iter().enumerate() {
                assert_eq!(counts.find(index), *place, "{index} of {lens:?}");
            }
            assert_eq!(counts.find(places.len()).0, parts);
        }
    }
}
