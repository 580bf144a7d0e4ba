//! Keeps a minority's wrong clocks out of the log. See ADR 49.
//!
//! The peers' wall clocks are carried forward on this node's monotonic clock. So a jump of the wall clock here is contradicted from its
//! first reading on, and a peer still counts after it has died.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{Moment, NodeId, Timestamp};

use super::Control;

/// A clock that is further from those of the majority counts as wrong.
const TOLERANCE_MS: i64 = 1000;
/// After a larger step of its clock, a leader holds requests for 1.5 election timeouts, which outlast the interval of pings.
const JUMP_MS: u64 = 5000;

/// A wall clock, as the milliseconds that it has shown when the monotonic clock here was at zero.
type Base = i64;

fn base_of(wall: Timestamp, now: Moment) -> Base {
    wall.millis()
        .cast_signed()
        .saturating_sub(now.monotonic.as_millis() as i64)
}

/// The range of wall clocks that no majority contradicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockLimits {
    /// The slowest one, as its reading at zero of the monotonic clock.
    pub low: Base,
    /// The fastest one, likewise.
    pub high: Base,
    /// See [`Shard::set_majority_clock`](shard::Shard::set_majority_clock).
    pub majority: Base,
    /// This node's clock before any jump that is too recent to be compared with the peers'; the minimum on a sole node.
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

    /// Those for one of so many `members`, by the clocks of the `others` that are known.
    fn new(mut others: Vec<Base>, members: usize) -> ClockLimits {
        others.sort_unstable();
        let minority = (members.saturating_sub(1) / 2).min(others.len());
        if minority == 0 {
            return ClockLimits::NONE;
        }
        // Where too few are known, the earlier time wins: a key that expires late is the smaller harm.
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

    /// How far a wrong clock is ahead of the limits; 0 for any other.
    #[inline]
    fn error_ms(self, clock: Base) -> i64 {
        let error = clock.saturating_sub(clock.max(self.low).min(self.high));
        if error.saturating_abs() > TOLERANCE_MS {
            error
        } else {
            0
        }
    }

    /// Whether that uncorrected clock has just jumped. The others may have jumped too, which only their next pongs show.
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
    /// The end of the last pause of this process. The age of an earlier reading may leave that pause out.
    resumed_at: Duration,
    /// See [`ClockLimits::settled`], with the last time at which the clock was close to it.
    settled: Option<(Base, Duration)>,
}

impl Control {
    /// Takes the uncorrected clocks of this node and of its peers, with the age of each reading, at each tick and change of the peers.
    /// The driver applies the result to each reading of its clock.
    pub fn compare_clocks(
        &mut self,
        now: Moment,
        peers: Vec<(NodeId, (Timestamp, Duration))>,
    ) -> ClockLimits {
        let (own, clocks) = (self.node(), &mut self.clocks);
        let Some(map) = &self.map else {
            return ClockLimits::NONE;
        };
        if now.monotonic
            > std::mem::replace(&mut clocks.compared_at, now.monotonic) + 2 * self.config.election
        {
            clocks.resumed_at = now.monotonic;
        }
        for (node, (wall, age)) in peers.into_iter().chain([(own, (now.wall, Duration::ZERO))]) {
            if clocks.resumed_at + age <= now.monotonic || !clocks.bases.contains_key(&node) {
                clocks.bases.insert(
                    node,
                    base_of(wall, now).saturating_add(age.as_millis() as i64),
                );
            }
        }
        clocks.bases.retain(|node, _| map.nodes.contains_key(node));
        clocks.members = map.nodes.len();
        let base = base_of(now.wall, now);
        clocks.settled.take_if(|(old, at)| {
            old.abs_diff(base) <= JUMP_MS || now.monotonic >= *at + self.config.election * 3 / 2
        });
        let (settled, _) = *clocks.settled.get_or_insert((base, now.monotonic));
        ClockLimits {
            majority: clocks.majority(),
            settled: if clocks.members > 1 {
                settled
            } else {
                Base::MIN
            },
            ..clocks.limits_of(own)
        }
    }
}

impl Clocks {
    /// The fastest clock of the slowest majority. A sole node needs none beside its own.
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

    /// See [`ClockLimits::error_ms`]. Of only two known clocks, either may be the wrong one, so each is measured against the other.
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
