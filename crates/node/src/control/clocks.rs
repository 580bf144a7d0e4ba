//! Keeps a minority's wrong clocks out of the log. See ADR 49.
//!
//! The peers' wall clocks are extrapolated with this node's monotonic clock. So a jump of the local wall clock is detected at its first
//! reading, and a peer's clock still counts after the peer has died.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{Moment, NodeId, Timestamp};

use super::view::View;

/// A clock that differs from the majority's by more than this counts as wrong.
const TOLERANCE_MS: i64 = 1000;
/// After the local clock jumps by more than this, a leader holds requests for 1.5 election timeouts. That is long enough for the next
/// pings to show the peers' clocks.
const JUMP_MS: u64 = 5000;

/// A wall clock, represented by its reading in milliseconds when the local monotonic clock was zero.
type Base = i64;

fn base_of(wall: Timestamp, now: Moment) -> Base {
    wall.millis()
        .cast_signed()
        .saturating_sub(now.monotonic.as_millis() as i64)
}

/// The range of wall clocks that no majority contradicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockLimits {
    /// The slowest accepted clock, as its reading when the monotonic clock was zero.
    pub low: Base,
    /// The fastest accepted clock, in the same form.
    pub high: Base,
    /// The earliest clock that a majority of the nodes does not exceed, in the same form. Shards check the time of their logs against it.
    pub majority: Base,
    /// This node's clock, ignoring any jump so recent that the peers' clocks have not been read since. It is `i64::MIN` in a cluster of
    /// one node.
    pub settled: Base,
}

impl ClockLimits {
    /// Any clock is accepted.
    pub const NONE: ClockLimits = ClockLimits {
        low: Base::MIN,
        high: Base::MAX,
        majority: Base::MAX,
        settled: Base::MIN,
    };

    /// The limits for one node in a cluster of `members` nodes, given the known clocks of the other nodes.
    fn new(mut others: Vec<Base>, members: usize) -> ClockLimits {
        others.sort_unstable();
        let minority = (members.saturating_sub(1) / 2).min(others.len());
        if minority == 0 {
            return ClockLimits::NONE;
        }
        // If too few clocks are known, limit only fast clocks and accept any slow one: a key that expires late does less harm than one
        // that expires early.
        let high = others[others.len() - minority];
        let low = if others.len() > minority {
            others[minority - 1].min(high)
        } else {
            Base::MIN
        };
        ClockLimits {
            low,
            high,
            ..ClockLimits::NONE
        }
    }

    /// How far a wrong clock is ahead of the limits (negative if behind), or 0 for a clock within the tolerance.
    #[inline]
    fn error_ms(self, clock: Base) -> i64 {
        let error = clock.saturating_sub(clock.max(self.low).min(self.high));
        if error.saturating_abs() > TOLERANCE_MS {
            error
        } else {
            0
        }
    }

    /// Whether the uncorrected local clock has just jumped. The jump may be right, if the peers' clocks have jumped too, but only their
    /// replies to the next pings can show that.
    #[inline]
    pub fn is_in_doubt(self, now: impl FnOnce() -> Moment) -> bool {
        self.settled != Base::MIN && {
            let now = now();
            base_of(now.wall, now).abs_diff(self.settled) > JUMP_MS
        }
    }

    /// Replaces the reading of a wrong wall clock with the time of the majority.
    #[inline]
    pub fn correct(self, now: Moment) -> Moment {
        let error = self.error_ms(base_of(now.wall, now));
        let wall = Timestamp::from_millis(now.wall.millis().saturating_sub_signed(error));
        Moment { wall, ..now }
    }
}

/// The last known wall clock of each member.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    bases: BTreeMap<NodeId, Base>,
    members: usize,
    compared_at: Duration,
    /// When this process last resumed from a long pause. Peer readings from before then are ignored, because their reported age may not
    /// include the pause.
    resumed_at: Duration,
    /// This node's clock without any jump of the last 1.5 election timeouts, and the last time at which the actual clock was close to it.
    settled: Option<(Base, Duration)>,
}

impl Clocks {
    /// The earliest clock that a majority of the nodes does not exceed. In a cluster of one node it is `Base::MIN`, since no other clock
    /// matters.
    fn majority(&self) -> Base {
        let mut bases = Vec::from_iter(self.bases.values().copied());
        bases.sort_unstable();
        match self.members {
            1 => Base::MIN,
            members => bases.get(members / 2).copied().unwrap_or(Base::MAX),
        }
    }

    fn limits_of(&self, node: NodeId) -> ClockLimits {
        let others = self.bases.iter().filter(|(other, _)| **other != node);
        ClockLimits::new(others.map(|(_, base)| *base).collect(), self.members)
    }

    /// How far the node's clock is ahead of the range that the other nodes' clocks allow (negative if behind), or 0 if it is within the
    /// tolerance. If only two clocks are known, either may be wrong, so each is measured against the other.
    pub(super) fn error_ms(&self, node: NodeId) -> i64 {
        let limits = match self.bases.iter().find(|(other, _)| **other != node) {
            Some((_, &other)) if self.bases.len() == 2 => ClockLimits {
                low: other,
                high: other,
                ..ClockLimits::NONE
            },
            _ => self.limits_of(node),
        };
        self.bases
            .get(&node)
            .map_or(0, |base| limits.error_ms(*base))
    }

    /// Records the uncorrected wall clocks of this node and of `peers`, each with the age of its reading. Returns the limits for this
    /// node's clock.
    pub(super) fn compare(
        &mut self,
        view: &View,
        now: Moment,
        peers: Vec<(NodeId, (Timestamp, Duration))>,
    ) -> ClockLimits {
        let own = view.node();
        let Some(map) = view.map() else {
            return ClockLimits::NONE;
        };
        if now.monotonic
            > std::mem::replace(&mut self.compared_at, now.monotonic) + 2 * view.config().election
        {
            self.resumed_at = now.monotonic;
        }
        for (node, (wall, age)) in peers.into_iter().chain([(own, (now.wall, Duration::ZERO))]) {
            if self.resumed_at + age <= now.monotonic || !self.bases.contains_key(&node) {
                self.bases.insert(
                    node,
                    base_of(wall, now).saturating_add(age.as_millis() as i64),
                );
            }
        }
        self.bases.retain(|node, _| map.nodes.contains_key(node));
        self.members = map.nodes.len();
        let base = base_of(now.wall, now);
        self.settled.take_if(|(old, at)| {
            old.abs_diff(base) <= JUMP_MS || now.monotonic >= *at + view.config().election * 3 / 2
        });
        let (settled, _) = *self.settled.get_or_insert((base, now.monotonic));
        ClockLimits {
            majority: self.majority(),
            settled: if self.members > 1 { settled } else { Base::MIN },
            ..self.limits_of(own)
        }
    }
}

pub(super) fn warning(node: &status::Node) -> Option<String> {
    let error = node.clock_error_ms.filter(|it| *it != 0)?;
    let side = if error > 0 { "ahead of" } else { "behind" };
    let seconds = (error as f64 / 1000.0).abs();
    Some(format!(
        "the clock of {} is {seconds:.0} s {side} those of the other nodes; check its time synchronization",
        node.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_corrected_only_if_it_is_in_a_minority() {
        // In seconds: the members, this node's clock, those of others, and the result.
        let cases: [(usize, i64, &[i64], i64); 11] = [
            (1, 900, &[], 900),
            (2, 900, &[100], 900),
            (3, 101, &[100, 100], 101),
            (3, 900, &[100, 101], 101),
            (3, 5, &[100, 101], 100),
            (3, 100, &[100, 900], 100),
            (3, 900, &[100], 100),
            (3, 100, &[900], 100),
            (5, 900, &[100, 100, 100, 900], 100),
            (5, 100, &[5, 5, 100, 100], 100),
            (5, 100, &[100, 900, 900, 900], 900),
        ];
        let at = |seconds: i64| Moment {
            wall: Timestamp::from_millis(1000 * seconds.unsigned_abs()),
            monotonic: Duration::from_secs(50),
        };
        for (members, own, others, expected) in cases {
            let bases = others.iter().map(|it| base_of(at(*it).wall, at(0)));
            assert_eq!(
                ClockLimits::new(bases.collect(), members).correct(at(own)),
                at(expected),
                "{own} {others:?}"
            );
        }
    }
}
