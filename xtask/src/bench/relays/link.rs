//! The delay and the bandwidth of a link.

use std::time::{Duration, Instant};

/// Both directions have these properties.
#[derive(Clone, Copy, Default)]
pub(in crate::bench) struct Link {
    pub(in crate::bench) round_trip: Duration,
    /// None: unlimited.
    pub(in crate::bench) bits_per_second: Option<f64>,
}

impl Link {
    /// The time to transmit so many bytes, without the delay.
    pub(in crate::bench) fn time_for(self, bytes: usize) -> Duration {
        let time = |rate| Duration::from_secs_f64(8.0 * bytes as f64 / rate);
        self.bits_per_second.map_or(Duration::ZERO, time)
    }

    /// Whether so many undelivered bytes make a connection wait: they exceed two bandwidth-delay products.
    pub(super) fn is_full(self, bytes: usize) -> bool {
        self.time_for(bytes) > 2 * self.round_trip
    }
}

/// One direction of a link, which all of its connections share.
#[derive(Default)]
pub(super) struct Wire {
    busy_until: Option<Instant>,
    pub(super) carried_bytes: usize,
}

impl Wire {
    /// Queues bytes behind the earlier ones, and returns the time of their arrival.
    pub(super) fn send(&mut self, link: Link, bytes: usize, now: Instant) -> Instant {
        let sent = self.busy_until.unwrap_or(now).max(now) + link.time_for(bytes);
        self.busy_until = Some(sent);
        self.carried_bytes += bytes;
        sent + link.round_trip / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_queue_and_an_idle_wire_saves_no_bandwidth() {
        let link = Link {
            round_trip: Duration::from_millis(30),
            bits_per_second: Some(400e6),
        };
        let (mut wire, start) = (Wire::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        for (sent, arrived) in [(0, 35), (5, 55), (1000, 1035)] {
            assert_eq!(wire.send(link, 1_000_000, at(sent)), at(arrived));
        }
        assert!(!link.is_full(3_000_000) && link.is_full(3_000_001));
        assert!(!Link::default().is_full(usize::MAX));
    }
}
