//! The total order of results, and the choice of the first ones.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BinaryHeap;

use super::{DocumentId, Hit, Order, Selection, ordered, unordered};
use crate::{Error, Value, Work};

/// What documents are sorted by before their keys.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SortKey<'a> {
    /// It is [`ordered`], with its [rounding error](Hit::sort_error).
    Number(u64, i32),
    Text(Cow<'a, [u8]>),
    Missing,
}

impl SortKey<'_> {
    pub(super) fn number(number: Option<impl Into<f64>>) -> Self {
        number.map_or(SortKey::Missing, |it| {
            SortKey::Number(ordered(it.into()), 0)
        })
    }

    pub(super) fn into_value(self) -> Value {
        match self {
            SortKey::Number(bits, _) => Value::Number(unordered(bits)),
            SortKey::Text(text) => Value::Text(text.into_owned()),
            SortKey::Missing => Value::Null,
        }
    }
}

/// The place of a document among the results. A lesser one comes first.
#[derive(PartialEq, Eq)]
pub(super) struct Rank<'a> {
    pub(super) by: SortKey<'a>,
    pub(super) is_descending: bool,
    pub(super) key: &'a [u8],
}

impl Ord for Rank<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let order = match (&self.by, &other.by) {
            (SortKey::Missing, _) | (_, SortKey::Missing) => self.by.cmp(&other.by),
            (one, other) if self.is_descending => other.cmp(one),
            (one, other) => one.cmp(other),
        };
        order.then_with(|| self.key.cmp(other.key))
    }
}

impl PartialOrd for Rank<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<'a> Rank<'a> {
    /// The order must be [resolved](Selection::resolved_order).
    pub(super) fn of(hit: &'a Hit, order: Order) -> Rank<'a> {
        let by = match (order, &hit.sort_key) {
            (Order::Relevance, _) => SortKey::number(Some(hit.score)),
            (Order::Distance(at, _), _) => {
                SortKey::number(hit.distances.get(at).copied().flatten())
            }
            (Order::Field(..), Value::Number(number)) => {
                SortKey::Number(ordered(*number), hit.sort_error)
            }
            (Order::Field(..), Value::Text(text)) => SortKey::Text(text.into()),
            (Order::Field(..) | Order::Any, _) => SortKey::Missing,
        };
        Rank::new(by, order, &hit.key)
    }

    pub(super) fn new(by: SortKey<'a>, order: Order, key: &'a [u8]) -> Rank<'a> {
        Rank {
            by,
            is_descending: matches!(
                order,
                Order::Relevance | Order::Field(_, true) | Order::Distance(_, true)
            ),
            key,
        }
    }
}

impl Selection<'_> {
    /// For KNN, the order that decides which documents are the nearest.
    pub(super) fn nearest_order(&self) -> Option<Order> {
        let knn = self.query.knn.as_ref()?;
        Some(Order::Distance(knn.probe.yields.unwrap_or(0), false))
    }

    /// An order that means the same with and without KNN.
    pub(super) fn resolved_order(&self) -> Order {
        match self.order {
            Order::Relevance | Order::Any => self.nearest_order().unwrap_or(self.order),
            order => order,
        }
    }

    pub(super) fn needs_scores(&self) -> bool {
        self.with_scores || self.resolved_order() == Order::Relevance
    }
}

/// The first of the documents that it is offered.
pub(super) struct Best<'a> {
    count: usize,
    heap: BinaryHeap<(Rank<'a>, DocumentId)>,
}

impl<'a> Best<'a> {
    pub(super) fn new(count: usize) -> Best<'a> {
        Best {
            count,
            heap: BinaryHeap::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.heap.len()
    }

    /// For [`Order::Relevance`]: a document with a lower score cannot be among them, once those with `scores` are offered.
    pub(super) fn least_score(&self, scores: &[f64]) -> f64 {
        match self.last_number() {
            Some(least) => least,
            None if (1..scores.len()).contains(&self.count) => {
                let descending = |one: &f64, other: &f64| other.total_cmp(one);
                *(scores.to_vec())
                    .select_nth_unstable_by(self.count - 1, descending)
                    .1
            }
            None => f64::NEG_INFINITY,
        }
    }

    /// The number that the last one is sorted by, once it has as many as it wants.
    pub(super) fn last_number(&self) -> Option<f64> {
        match self.heap.peek()?.0.by {
            SortKey::Number(bits, _) if self.heap.len() == self.count => Some(unordered(bits)),
            _ => None,
        }
    }

    /// Also spends the steps that [`Best::into_sorted`] takes for it.
    pub(super) fn offer(
        &mut self,
        rank: Rank<'a>,
        id: DocumentId,
        work: &mut Work,
    ) -> Result<(), Error> {
        let text_bytes = match &rank.by {
            SortKey::Text(text) => text.len(),
            _ => 0,
        };
        let compare_steps = 2 + (rank.key.len() + text_bytes) as u64 / 256;
        let sift_steps = compare_steps * u64::from((self.heap.len() + 1).ilog2());
        work.spend(compare_steps)?;
        if self.heap.len() < self.count {
            work.spend(sift_steps)?;
            self.heap.push((rank, id));
        } else if let Some(mut last) = self.heap.peek_mut().filter(|last| rank < last.0) {
            work.spend(sift_steps)?;
            *last = (rank, id);
        }
        Ok(())
    }

    pub(super) fn into_sorted(self) -> Vec<(Rank<'a>, DocumentId)> {
        let mut all = self.heap.into_vec();
        all.sort_unstable();
        all
    }
}
