//! The slots that a node serves (its *scope*), and SCAN cursors that record them.
//!
//! A client scans each primary once. If slots changed their primary meanwhile, neither the old nor the new one might return their keys. Two
//! rules prevent that; when in doubt, a scan covers all slots, and the client gets keys twice.
//! - The low bits of a cursor (its *tag*) identify the scope in which its scan began, and the scan stays within that scope.
//! - The scopes of the primaries add up only if all scans began under one *assignment* of slots to primaries. So nodes announce their scans
//!   to each other, and a scan that begins soon after one under another assignment covers all slots.

use std::ops::RangeInclusive;
use std::time::Duration;

use base::{Rng, Slot};
use keyspace::Keyspace;

/// The bits of a cursor that hold its tag. They overwrite the low bits of the scan position, which is thereby rounded down. So a scan may
/// repeat a key, but skips none.
const TAG_MASK: u64 = (1 << 20) - 1;
/// The tag of a scan that covers all slots from its start.
const ALL: u64 = 0;
/// The number of scopes that a node remembers. Only those in which a scan began count.
const SCOPES_MAX: usize = 16;
/// Stands for the assignment of a scan whose tag is not known.
const UNKNOWN: u64 = 0;
/// The longest pause that a client is assumed to make between scanning one primary and the next.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// A hash that is equal on all nodes.
pub(super) fn fingerprint(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, |hash, number| Rng::new(hash ^ number).draw())
}

/// A set of slots, as ascending ranges that do not touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Scope(pub(super) Vec<RangeInclusive<u16>>);

impl Scope {
    /// Joins ascending ranges.
    pub(super) fn new(ranges: impl IntoIterator<Item = RangeInclusive<u16>>) -> Scope {
        let mut joined: Vec<RangeInclusive<u16>> = Vec::new();
        for range in ranges {
            match joined.last_mut() {
                Some(last) if last.end() + 1 == *range.start() => {
                    *last = *last.start()..=*range.end();
                }
                _ => joined.push(range),
            }
        }
        Scope(joined)
    }

    pub(super) fn all() -> Scope {
        Scope::new(std::iter::once(0..=Slot::COUNT as u16 - 1))
    }

    pub(super) fn contains(&self, slot: Slot) -> bool {
        self.first_from(slot) == Some(slot)
    }

    /// The first position of a scan, from `position` on, that is in one of the slots.
    pub(super) fn seek(&self, position: u64) -> Option<u64> {
        let slot = self.first_from(Keyspace::slot_of_cursor(position)?)?;
        Some(position.max(Keyspace::cursor_at(slot)))
    }

    fn first_from(&self, slot: Slot) -> Option<Slot> {
        let before = self.0.partition_point(|range| *range.end() < slot.number());
        Some(slot.max(Slot::new(*self.0.get(before)?.start())))
    }
}

/// The slots that a node serves under one assignment of slots to primaries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Share {
    pub(super) scope: Scope,
    /// The fingerprint of the assignment.
    pub(super) assignment: u64,
}

impl Share {
    /// The tag for cursors: a hash of the scope and the assignment, so that any replica of the same primary computes the same one.
    fn tag(&self) -> u64 {
        let bounds = self.scope.0.iter().flat_map(|it| [*it.start(), *it.end()]);
        fingerprint(bounds.map(u64::from).chain([self.assignment])) & TAG_MASK
    }
}

/// A node's record of recent scans on the cluster ports. Times are monotonic.
#[derive(Debug, Default)]
pub struct Scans {
    /// The shares in which scans of this node began, with their tags, from least to most recently used.
    shares: Vec<(u64, Share)>,
    /// The last two assignments under which any node has scanned, with the times, newest first.
    recent: [Option<(u64, Duration)>; 2],
}

impl Scans {
    /// Records that a scan runs under that assignment. Returns whether a recent one had another.
    pub fn note(&mut self, assignment: u64, now: Duration) -> bool {
        if self.recent[0].is_some_and(|(last, _)| last != assignment) {
            self.recent[1] = self.recent[0];
        }
        self.recent[0] = Some((assignment, now));
        self.recent[1].is_some_and(|(_, at)| now < at + PAUSE_MAX)
    }

    /// The scan that a client's cursor starts or continues. With an unknown tag it covers all further slots.
    pub(super) fn scan(&mut self, cursor: u64, current: Share, now: Duration) -> Scan {
        let (current_tag, start) = (current.tag(), cursor & !TAG_MASK);
        let tag = if cursor == 0 {
            current_tag
        } else {
            cursor & TAG_MASK
        };
        let known = self.shares.iter().position(|(used, _)| *used == tag);
        let is_taken = known.is_some_and(|at| self.shares[at].1 != current);
        if tag == ALL || cursor == 0 && (is_taken || current.scope == Scope::all()) {
            return Scan::of_all(start);
        }
        let share = match known {
            Some(at) => self.shares.remove(at).1,
            None if tag == current_tag => current,
            None => Share {
                scope: Scope::all(),
                assignment: UNKNOWN,
            },
        };
        if self.shares.len() == SCOPES_MAX {
            self.shares.remove(0);
        }
        self.shares.push((tag, share.clone()));
        let is_contested = self.note(share.assignment, now);
        if is_contested && cursor == 0 {
            return Scan::of_all(0);
        }
        Scan {
            scope: share.scope,
            assignment: Some(share.assignment),
            tag,
            start,
        }
    }
}

/// One call of SCAN. A position is a cursor of the ordinary port.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) scope: Scope,
    /// The assignment under which the scan began, if it leaves slots to other primaries.
    pub(super) assignment: Option<u64>,
    tag: u64,
    pub(super) start: u64,
}

impl Scan {
    pub(super) fn of_all(start: u64) -> Scan {
        Scan {
            scope: Scope::all(),
            assignment: None,
            tag: ALL,
            start,
        }
    }

    /// The client's cursor to continue at `position`. Returns `None` if that position, rounded down to make room for the tag, is not past
    /// this call's start, so that the client would make no progress.
    pub(super) fn cursor(&self, position: u64) -> Option<u64> {
        let rounded = position & !TAG_MASK;
        (rounded > self.start).then_some(rounded | self.tag)
    }
}
