//! Selects a range of ranks without sorting all items.

use std::cmp::Ordering;
use std::ops::Range;

/// The items that `range` would hold after a stable sort.
///
/// # Panics
/// If `range` exceeds the number of items.
pub(crate) fn sorted_part<T>(
    items: Vec<T>,
    range: Range<usize>,
    order: impl Fn(&T, &T) -> Ordering,
) -> Vec<T> {
    let mut items: Vec<(usize, T)> = items.into_iter().enumerate().collect();
    let order = |(index, one): &(usize, T), (other_index, other): &(usize, T)| {
        order(one, other).then(index.cmp(other_index))
    };
    if range.end < items.len() {
        items.select_nth_unstable_by(range.end, order);
        items.truncate(range.end);
    }
    items.sort_unstable_by(order);
    items.drain(range).map(|(_, item)| item).collect()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_part_is_that_of_the_whole() {
        // The second element of each pair records its original position.
        let items: Vec<(u32, u32)> = (0..500).map(|index| (index * 7919 % 31, index)).collect();
        let mut whole = items.clone();
        whole.sort_by_key(|(key, _)| *key);
        for range in [0..0, 0..1, 0..500, 3..20, 499..500, 500..500, 100..400] {
            let part = sorted_part(items.clone(), range.clone(), |one, other| {
                one.0.cmp(&other.0)
            });
            assert_eq!(part, whole[range]);
        }
    }
}
