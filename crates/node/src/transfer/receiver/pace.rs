//! Congestion control for a snapshot transfer: how many bytes are requested at once.
//!
//! A heartbeat queues behind all pieces in flight. On a slow link, a fixed window could delay it for longer than an election timeout. So
//! the window follows the queuing delay: a piece's round-trip time minus the shortest recent one. The window grows while that delay is
//! small, and is halved when it is large, as in LEDBAT (RFC 6817).

use std::time::Duration;

use super::super::Settings;

/// The queuing delay above which the window is halved.
const WAIT_MOST: Duration = Duration::from_millis(60);
/// The shortest round-trip time is measured in periods of this length. Only the current and the previous period count, because the
/// network route may change.
const OF_LATE: Duration = Duration::from_secs(30);
/// After a lost piece, the window is limited to this many pieces. Nodes up to version 0.3.0 drop requests once 32 are queued, and two
/// transfers may share that limit.
const SAFE_PIECES: u64 = 16;

/// The window of one transfer.
#[derive(Debug)]
pub(super) struct Pace {
    window: u64,
    /// The limit of the window since a piece was lost, until the next span of [`OF_LATE`].
    ceiling: u64,
    /// The shortest round-trip time of a piece, in the current and in the previous span of [`OF_LATE`].
    least: [Duration; 2],
    /// When the current span began.
    since: Duration,
    /// When the window was last halved. Pieces requested before that say nothing about the new window.
    halved: Duration,
}

impl Pace {
    pub(super) fn new(settings: &Settings) -> Pace {
        Pace {
            window: smallest(settings),
            ceiling: u64::MAX,
            least: [Duration::MAX; 2],
            since: Duration::ZERO,
            halved: Duration::ZERO,
        }
    }

    /// The most bytes that may be in flight.
    pub(super) fn window(&self) -> u64 {
        self.window
    }

    /// The size of the next piece. It is at most half the window, so that two pieces are in flight and the link is never idle.
    pub(super) fn piece(&self, settings: &Settings) -> u32 {
        let most = settings.chunk_bytes.clamp(1, Settings::CHUNK_BYTES_MAX);
        (self.window / 2).clamp(smallest(settings), u64::from(most)) as u32
    }

    /// Adjusts the window for a piece that was requested at `asked` and has arrived.
    pub(super) fn arrived(
        &mut self,
        asked: Duration,
        now: Duration,
        bytes: u32,
        settings: &Settings,
    ) {
        let took = now.saturating_sub(asked);
        if now.saturating_sub(self.since) >= OF_LATE {
            self.least = [Duration::MAX, self.least[0]];
            (self.since, self.ceiling) = (now, u64::MAX);
        }
        self.least[0] = self.least[0].min(took);
        let waited = took - self.least[0].min(self.least[1]);
        if waited > WAIT_MOST {
            self.halve(asked, now, settings);
        } else if waited <= WAIT_MOST / 2 {
            let most = self
                .ceiling
                .min(u64::from(settings.chunk_bytes) * settings.window as u64);
            self.window = (self.window + u64::from(bytes)).min(most.max(smallest(settings)));
        }
    }

    /// Shrinks the window for a piece that was requested at `asked` and has timed out.
    pub(super) fn lost(&mut self, asked: Duration, now: Duration, settings: &Settings) {
        self.halve(asked, now, settings);
        self.ceiling = SAFE_PIECES * u64::from(settings.chunk_bytes);
        self.window = self.window.min(self.ceiling);
    }

    fn halve(&mut self, asked: Duration, now: Duration, settings: &Settings) {
        if asked >= self.halved {
            self.window = (self.window / 2).max(smallest(settings));
            self.halved = now;
        }
    }
}

/// The smallest piece and window. It delays other traffic little even at 40 KB per second.
fn smallest(settings: &Settings) -> u64 {
    u64::from(settings.chunk_bytes / 16).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_way_is_told_from_waiting_after_a_while() {
        let settings = Settings::default();
        let mut pace = Pace::new(&settings);
        let mut now = Duration::from_secs(100);
        let mut pass = |pace: &mut Pace, takes: u64, seconds: u64| {
            let until = now + Duration::from_secs(seconds);
            while now < until {
                let asked = now;
                now += Duration::from_millis(takes);
                pace.arrived(asked, now, settings.chunk_bytes, &settings);
            }
            pace.window()
        };
        let most = pass(&mut pace, 5, 10);
        assert!(most > 2 * smallest(&settings));
        assert_eq!(pass(&mut pace, 200, 10), smallest(&settings));
        assert_eq!(pass(&mut pace, 200, 70), most);
    }
}
