//! How much of a snapshot is asked for at once.
//!
//! What is on its way is ahead of a heartbeat that is sent now. On a fast link that is nothing; on a slow one a
//! window that is always the same would hold heartbeats up for longer than an election takes. So the window goes by
//! how long pieces wait on the link: the time that a piece took, less the shortest time that any took of late. It grows
//! while that is little, and is halved when it is much, as LEDBAT does it (RFC 6817).

use std::time::Duration;

use super::super::Settings;

/// So long pieces may wait on the link.
const WAIT_MOST: Duration = Duration::from_millis(60);
/// The way to the other node may change: what pieces took before the last so long, or twice that, does not count.
const OF_LATE: Duration = Duration::from_secs(30);
/// Nodes up to 0.3.0 drop requests once 32 are waiting, which two transfers share.
const SAFE_PIECES: u64 = 16;

/// See the module.
#[derive(Debug)]
pub(super) struct Pace {
    window: u64,
    /// The limit of the window since a piece was lost, until the next span of [`OF_LATE`].
    ceiling: u64,
    /// The shortest time that a piece took, in the present and in the last span of [`OF_LATE`].
    least: [Duration; 2],
    /// When the present one began.
    since: Duration,
    /// When the window was last halved: what was asked for before says nothing about the new one.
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

    /// So many bytes may be on their way.
    pub(super) fn window(&self) -> u64 {
        self.window
    }

    /// So large is the next piece. There are two on their way, or the link would have nothing to do at times.
    pub(super) fn piece(&self, settings: &Settings) -> u32 {
        let most = settings.chunk_bytes.clamp(1, Settings::CHUNK_BYTES_MAX);
        (self.window / 2).clamp(smallest(settings), u64::from(most)) as u32
    }

    /// A piece has come that was asked for at that time.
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

    /// A piece that was asked for at that time did not come.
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

/// A piece of this size still holds nobody up at 40 KB a second.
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
