//! Evaluates a path depth first, and counts the work.

use std::cmp::Ordering;

use super::pattern::Patterns;
use super::{Comparison, Filter, Location, Operand, Segment};
use crate::document::{Kind, Name, Step, View};
use crate::limits::{Error, MATCHES_MAX, RECURSION_MAX, Work};

/// What a match or a step of its location is charged.
const MATCH_BYTES: usize = 32;

type Done = Result<(), Error>;

pub(super) struct Search<'a, 'w> {
    root: View<'a>,
    work: &'w mut Work,
    /// The matches of the path, and behind them those of the operands of the running filters.
    values: Vec<View<'a>>,
    locations: Vec<Location>,
    /// The size of `locations`, in the unit of [`MATCHES_MAX`].
    held: usize,
    /// The current location, while locations are wanted.
    trail: Option<Location>,
    depth: usize,
    patterns: Patterns,
}

impl<'a> Search<'a, '_> {
    pub(super) fn run(
        segments: &[Segment],
        root: View<'a>,
        wants_locations: bool,
        work: &mut Work,
    ) -> Result<(Vec<Location>, Vec<View<'a>>), Error> {
        let mut search = Search {
            root,
            work,
            values: Vec::new(),
            locations: Vec::new(),
            held: 0,
            trail: wants_locations.then(Vec::new),
            depth: 0,
            patterns: Patterns::default(),
        };
        search.walk(segments, root)?;
        Ok((search.locations, search.values))
    }

    // Inlined, so that a scalar that does not match costs no call.
    #[inline(always)]
    fn walk(&mut self, segments: &[Segment], view: View<'a>) -> Done {
        self.work.spend(Work::VISIT)?;
        let Some(first) = segments.first() else {
            self.values.push(view);
            return self.found();
        };
        if !matches!(view.kind(), Kind::Array | Kind::Object) {
            return Ok(());
        }
        if self.depth == RECURSION_MAX {
            return Err(Error::TooComplex("nesting"));
        }
        self.depth += 1;
        self.apply(first, segments, view)?;
        self.depth -= 1;
        Ok(())
    }

    /// Accounts for the match that was pushed last.
    fn found(&mut self) -> Done {
        if let Some(trail) = &self.trail {
            self.work.spend(Work::VISIT * trail.len())?;
            self.held += trail
                .iter()
                .map(|it| 1 + name_bytes(it) / 32)
                .sum::<usize>();
            self.locations.push(trail.clone());
        }
        self.work
            .hold(MATCH_BYTES * (self.values.len() + self.held))?;
        match self.values.len() + self.held <= MATCHES_MAX {
            true => Ok(()),
            false => Err(Error::TooComplex("matches")),
        }
    }

    #[inline(always)]
    fn enter(
        &mut self,
        step: impl FnOnce() -> Step,
        segments: &[Segment],
        child: View<'a>,
    ) -> Done {
        if let Some(trail) = &mut self.trail {
            self.work.spend(name_bytes(trail.push_mut(step())) / 16)?;
        }
        self.walk(segments, child)?;
        if let Some(trail) = &mut self.trail {
            trail.pop();
        }
        Ok(())
    }

    /// Applies the first of `segments`, or a part of it if that is a union, to an array or object.
    fn apply(&mut self, segment: &Segment, segments: &[Segment], view: View<'a>) -> Done {
        self.work.spend(view.scan_steps())?;
        let (mut rest, is_array) = (&segments[1..], view.kind() == Kind::Array);
        let position = |index: i64| match index {
            0.. => index as usize,
            _ => view.len().saturating_sub(index.unsigned_abs() as usize),
        };
        let (range, stride) = match segment {
            Segment::Member(name) => {
                self.work.spend(name.0.len() / 16)?;
                return match view.member(&name.0) {
                    Some(child) => self.enter(|| Step::Member(name.clone()), rest, child),
                    None => Ok(()),
                };
            }
            Segment::Union(parts) => {
                return parts
                    .iter()
                    .try_for_each(|it| self.apply(it, segments, view));
            }
            Segment::Element(_) | Segment::Slice(..) if !is_array => return Ok(()),
            Segment::Element(index) => {
                let at = position(*index);
                (at..at + 1, 1)
            }
            Segment::Slice(start, end, stride) => (position(*start)..position(*end), *stride),
            Segment::Wildcard | Segment::Filter(_) => (0..usize::MAX, 1),
            Segment::Descendants => {
                self.walk(std::mem::replace(&mut rest, segments), view)?;
                (0..usize::MAX, 1)
            }
        };
        let mut children = view.children_from(range.start);
        for at in range.clone() {
            let Some(child) = children.next() else { break };
            self.work.spend(1)?;
            let is_selected = match segment {
                Segment::Filter(filter) => self.holds(filter, child.value)?,
                _ => stride == 1 || (at - range.start) % stride == 0,
            };
            let step = || match is_array {
                true => Step::Element(at),
                false => Step::Member(Name(child.escaped.into())),
            };
            if is_selected {
                self.enter(step, rest, child.value)?;
            }
        }
        Ok(())
    }

    fn holds(&mut self, filter: &Filter, current: View<'a>) -> Result<bool, Error> {
        self.work.spend(Work::VISIT)?;
        let (trail, start) = (self.trail.take(), self.values.len());
        let holds = match filter {
            Filter::Any(parts) => any(parts, |it| self.holds(it, current))?,
            Filter::All(parts) => !any(parts, |it| Ok(!self.holds(it, current)?))?,
            Filter::Exists(operand) => {
                self.operand(operand, current)?.is_some() || self.values.len() > start
            }
            Filter::Compare(left, comparison, right) => {
                let (left, middle) = (self.operand(left, current)?, self.values.len());
                let right = self.operand(right, current)?;
                let found = any(left.iter().chain(&self.values[start..middle]), |left| {
                    any(right.iter().chain(&self.values[middle..]), |right| {
                        compare(*left, *comparison, *right, &mut self.patterns, self.work)
                    })
                })?;
                found != (*comparison == Comparison::Unequal)
            }
        };
        self.values.truncate(start);
        self.trail = trail;
        Ok(holds)
    }

    /// Returns a literal, or appends the matches of a path to the values.
    fn operand<'o>(
        &mut self,
        operand: &'o Operand,
        current: View<'a>,
    ) -> Result<Option<View<'o>>, Error> {
        match operand {
            Operand::Literal(node) => return Ok(Some(node.view())),
            Operand::Current(segments) => self.walk(segments, current)?,
            Operand::Root(segments) => self.walk(segments, self.root)?,
        }
        Ok(None)
    }
}

fn name_bytes(step: &Step) -> usize {
    match step {
        Step::Member(name) => name.0.len(),
        Step::Element(_) => 0,
    }
}

fn any<T>(
    items: impl IntoIterator<Item = T>,
    holds: impl FnMut(T) -> Result<bool, Error>,
) -> Result<bool, Error> {
    items
        .into_iter()
        .map(holds)
        .find(|it| *it != Ok(false))
        .unwrap_or(Ok(false))
}

/// Treats `!=` as `==`.
fn compare(
    left: View<'_>,
    comparison: Comparison,
    right: View<'_>,
    patterns: &mut Patterns,
    work: &mut Work,
) -> Result<bool, Error> {
    let accepts = match comparison {
        Comparison::Equal | Comparison::Unequal if left.kind() != Kind::Number => {
            return left.equals(right, work);
        }
        Comparison::Equal | Comparison::Unequal => Ordering::is_eq,
        Comparison::Less => Ordering::is_lt,
        Comparison::AtMost => Ordering::is_le,
        Comparison::Greater => Ordering::is_gt,
        Comparison::AtLeast => Ordering::is_ge,
        Comparison::Matches => {
            work.spend(left.scan_steps() + right.scan_steps())?;
            let strings = left.string().zip(right.string());
            return strings.map_or(Ok(false), |(text, pattern)| {
                patterns.is_match(&pattern, &text, work)
            });
        }
    };
    work.spend(left.scan_steps() + right.scan_steps())?;
    let order = match left.kind() {
        kind if kind != right.kind() => None,
        Kind::Null | Kind::Boolean => Some(left.boolean().cmp(&right.boolean())),
        Kind::Number => left
            .number()
            .zip(right.number())
            .and_then(|(left, right)| left.compare(right, work.numbers)),
        Kind::String => Some(left.string().cmp(&right.string())),
        Kind::Array | Kind::Object => None,
    };
    Ok(order.is_some_and(accepts))
}
