//! The slots that a node answers for, and SCAN cursors that remember them.
//!
//! A client scans each primary once. If slots changed their primary meanwhile, neither the old nor the new one would return
//! their keys. So the low bits of a cursor name the scope in which its scan began, and the scan keeps to that scope.

use std::ops::RangeInclusive;

use base::{Rng, Slot};
use keyspace::Keyspace;

/// The bits of a cursor that hold the tag of its scope. They replace the last bits of a hash, so a scan may repeat a key, but
/// skips none.
const TAG_MASK: u64 = (1 << 10) - 1;
/// The number of scopes that a node remembers; each batch of a resize makes one. It is below the number of tags.
const SCOPES_MAX: usize = 1000;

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
        Scope::new([0..=Slot::COUNT as u16 - 1])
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

/// The recent scopes of a node with their tags, the current one last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Scopes(Vec<(u64, Scope)>);

impl Scopes {
    pub(super) fn current(&self) -> Option<&Scope> {
        self.0.last().map(|(_, scope)| scope)
    }

    /// Makes `scope` the current one. Its tag follows from its slots where possible, so other nodes understand it too.
    pub(super) fn enter(&mut self, scope: Scope) {
        let tag = match self.0.iter().position(|(_, known)| *known == scope) {
            Some(index) => self.0.remove(index).0,
            None => {
                let bounds = scope.0.iter().flat_map(|it| [*it.start(), *it.end()]);
                let mix = |hash, bound| Rng::new(hash ^ u64::from(bound)).draw();
                let mut tag = bounds.fold(0, mix) & TAG_MASK;
                while self.0.iter().any(|(used, _)| *used == tag) {
                    tag = (tag + 1) & TAG_MASK;
                }
                tag
            }
        };
        if self.0.len() == SCOPES_MAX {
            self.0.remove(0);
        }
        self.0.push((tag, scope));
    }

    /// The scan that a client's cursor starts or continues. With an unknown tag it covers all slots.
    pub(super) fn scan(&self, cursor: u64) -> Scan {
        let known = match cursor {
            0 => self.0.last(),
            _ => self.0.iter().find(|(tag, _)| *tag == cursor & TAG_MASK),
        };
        let unknown = || (cursor & TAG_MASK, Scope::all());
        let (tag, scope) = known.cloned().unwrap_or_else(unknown);
        Scan {
            scope,
            tag,
            start: cursor & !TAG_MASK,
        }
    }
}

/// One call of SCAN. A position is a cursor of the ordinary port.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) scope: Scope,
    tag: u64,
    pub(super) start: u64,
}

impl Scan {
    /// The client's cursor for going on at `position`. `None` if that would repeat this call.
    pub(super) fn cursor(&self, position: u64) -> Option<u64> {
        let rounded = position & !TAG_MASK;
        (rounded > self.start).then_some(rounded | self.tag)
    }
}
