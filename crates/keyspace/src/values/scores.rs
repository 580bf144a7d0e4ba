//! The `listpack` form of a small sorted set: members and scores alternate, in sorted order.

use std::cmp::Ordering;

use crate::values::packed::{Element, Encoded, Packed, number_of, push_element};
use crate::values::ranking::compare;

/// A double represents all integers up to this value exactly.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Appends a score in its packed encoding.
pub(crate) fn push_score(score: f64, out: &mut Vec<u8>) {
    assert!(!score.is_nan(), "no score is NaN");
    let is_whole = score as i64 as f64 == score && score.abs() <= EXACT_MAX;
    if is_whole {
        Encoded::of_number(score as i64).push(out);
        return;
    }
    let mut bytes = [0; 9];
    bytes[..8].copy_from_slice(&score.to_le_bytes());
    let len = if number_of(&bytes[..8]).is_some() {
        9
    } else {
        8
    };
    push_element(&bytes[..len], out);
}

/// Decodes a score written by [`push_score`]; `None` if the element is too short.
#[inline]
fn read_score(element: Element<'_>) -> Option<f64> {
    match element {
        Element::Number(number) => Some(number as f64),
        Element::Bytes(bytes) => Some(f64::from_le_bytes(*bytes.first_chunk()?)),
    }
}

#[inline]
pub(crate) fn score_of(element: Element<'_>) -> f64 {
    read_score(element).expect("a packed score is one")
}

/// Whether these elements are a valid packed sorted set.
pub(crate) fn is_sorted_set(packed: Packed<'_>) -> bool {
    let mut last: Option<(f64, Element<'_>)> = None;
    let mut members = std::collections::BTreeSet::new();
    let mut again = Vec::new();
    let mut elements = packed.iter();
    while let Some((_, member)) = elements.next() {
        let Some((at, element)) = elements.next() else {
            return false;
        };
        let Some(score) = read_score(element).filter(|score| !score.is_nan()) else {
            return false;
        };
        again.clear();
        push_score(score, &mut again);
        let in_order = last.is_none_or(|(last_score, last)| {
            compare_elements(last_score, last, score, member) == Ordering::Less
        });
        if !in_order || !packed.has_bytes_at(at, &again) || !members.insert(member.to_bytes()) {
            return false;
        }
        last = Some((score, member));
    }
    packed.len() > 0
}

fn compare_elements(
    score: f64,
    member: Element<'_>,
    other_score: f64,
    other: Element<'_>,
) -> Ordering {
    member.with_bytes(|member| other.with_bytes(|other| compare(score, member, other_score, other)))
}

/// The offset at which a new member belongs in a packed sorted set.
pub(crate) fn insertion_offset(packed: Packed<'_>, score: f64, member: &[u8]) -> usize {
    let is_later = |at: usize, score_at: usize| {
        let other_score = score_of(packed.at(score_at).0);
        other_score > score
            || other_score == score && packed.at(at).0.with_bytes(|other| other > member)
    };
    // Timestamps and counters usually belong at the end.
    let last_score = (packed.len() > 0).then(|| packed.before(packed.end()));
    if last_score.is_none_or(|score_at| !is_later(packed.before(score_at), score_at)) {
        return packed.end();
    }
    let mut at = packed.start();
    loop {
        let score_at = packed.after(at);
        if is_later(at, score_at) {
            return at;
        }
        at = packed.after(score_at);
    }
}

/// The members and scores of a packed sorted set, with the offset of each pair.
pub(crate) fn pairs<'k>(packed: Packed<'k>) -> impl Iterator<Item = (usize, Element<'k>, f64)> {
    let mut elements = packed.iter();
    std::iter::from_fn(move || {
        let (at, member) = elements.next()?;
        let (_, score) = elements.next()?;
        Some((at, member, score_of(score)))
    })
}
