//! A part of many items in an order, without sorting all of them.

use std::cmp::Ordering;
use std::ops::Range;

/// The items of that range once all were sorted; those that compare equal stay as they stood.
///
/// # Panics
/// If there are not so many.
pub(crate) fn sorted_part<T>(
    items: Vec<T>,
    range: Range<usize>,
    order: impl Fn(&T, &T) -> Ordering,
) -> Vec<T> {
    let mut items: Vec<(usize, T)> = items.into_iter().enumerate().collect();
    let order = |(place, one): &(usize, T), (other_place, other): &(usize, T)| {
        order(one, other).then(place.cmp(other_place))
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
        // Pairs whose second halves show how they stood.
        let items: Vec<(u32, u32)> = (0..500).map(|place| (place * 7919 % 31, place)).collect();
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
