//! How much of an import is in flight. That grows while requests take little more than the fastest one, so that a long link stays
//! busy, and shrinks once they queue.

use std::time::Duration;

use super::source::{PIECE_BYTES, PIECE_KEYS};

const WORKERS_MIN: usize = 4;
const WORKERS_MAX: usize = 32;
/// A worker opens two connections to a server at most, and leaves as many to applications.
const CONNECTIONS_PER_WORKER: usize = 4;
/// Only the least number of workers hold pieces of this size.
const LARGE_PIECE_BYTES: usize = 8 << 20;
const SCALE_MAX: usize = 16;
/// A batch must stay far below the cluster's timeouts.
const BATCH_TIME_MAX: Duration = Duration::from_secs(1);

/// The shortest time of a request so far.
#[derive(Default)]
struct Fastest(Option<Duration>);

impl Fastest {
    fn with(&mut self, took: Duration) -> Duration {
        *self.0.insert(self.0.map_or(took, |it| it.min(took)))
    }
}

/// The number of workers that restore keys, each with its own connections and one piece at a time.
pub(super) struct Crew {
    running: usize,
    wanted: usize,
    most: usize,
    fastest: Fastest,
    /// See [`Crew::note_start`].
    origin: Option<(usize, u64)>,
}

impl Crew {
    /// Each server takes so many further connections.
    pub(super) fn new(free_connections: usize) -> Crew {
        Crew {
            running: 0,
            wanted: WORKERS_MIN,
            most: (free_connections / CONNECTIONS_PER_WORKER).clamp(WORKERS_MIN, WORKERS_MAX),
            fastest: Fastest::default(),
            origin: None,
        }
    }

    /// The number of workers to start now.
    pub(super) fn hire(&mut self) -> usize {
        let missing = self.wanted.saturating_sub(self.running);
        self.running += missing;
        missing
    }

    /// Whether the calling worker must end.
    pub(super) fn dismisses(&mut self) -> bool {
        let is_surplus = self.running > self.wanted;
        self.running -= usize::from(is_surplus);
        is_surplus
    }

    /// A new worker could not connect, as when a proxy has a limit of its own. Returns whether the import can go on without it.
    pub(super) fn spares_one(&mut self) -> bool {
        let is_extra = self.running > WORKERS_MIN;
        if is_extra {
            self.running -= 1;
            self.most = self.most.min(self.running / 2).max(WORKERS_MIN);
            self.wanted = self.wanted.min(self.most);
        }
        is_extra
    }

    /// A worker has taken a piece with values of that size, or one whose values it must fetch from that server and database.
    pub(super) fn note_start(&mut self, bytes: usize, origin: Option<(usize, u64)>) {
        // The values of another database may be large.
        if std::mem::replace(&mut self.origin, origin) != origin || bytes >= LARGE_PIECE_BYTES {
            self.wanted = WORKERS_MIN;
        }
    }

    /// A worker has restored so many keys of a piece, with values of that size.
    pub(super) fn note_end(&mut self, keys: usize, bytes: usize, took: Duration) {
        if bytes >= LARGE_PIECE_BYTES {
            self.wanted = WORKERS_MIN;
        } else if keys >= PIECE_KEYS / 2 || bytes >= PIECE_BYTES / 2 {
            let fastest = self.fastest.with(took);
            if took < 2 * fastest {
                self.wanted = self.most.min(self.wanted + 1);
            } else if took > 3 * fastest {
                self.wanted = WORKERS_MIN.max(self.wanted - 1);
            }
        }
    }
}

/// The size of a numbered batch, of which only one is in flight, as a multiple of the smallest.
pub(super) struct Scale {
    pub(super) factor: usize,
    fastest: Fastest,
}

impl Scale {
    pub(super) fn new() -> Scale {
        Scale {
            factor: 1,
            fastest: Fastest::default(),
        }
    }

    /// The target has committed a write, which `was_full` if a larger batch would have held more.
    pub(super) fn note_commit(&mut self, took: Duration, was_full: bool) {
        let fastest = self.fastest.with(took);
        if took > BATCH_TIME_MAX.min(10 * fastest) {
            self.factor = self.factor.div_ceil(2);
        } else if was_full && 2 * took < BATCH_TIME_MAX.min(8 * fastest) {
            self.factor = SCALE_MAX.min(2 * self.factor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// The number of workers after many pieces, each of which takes `latency`, or `each` per piece in flight if that is more.
    fn settled(crew: &mut Crew, latency: u64, each: u64) -> usize {
        for _ in 0..200 {
            crew.hire();
            crew.note_end(PIECE_KEYS, 1, ms(latency.max(each * crew.running as u64)));
            crew.dismisses();
        }
        crew.running
    }

    #[test]
    fn workers_are_added_until_their_pieces_queue() {
        let crew = &mut Crew::new(10_000);
        // A piece that is nearly empty is no measure for the others.
        crew.note_end(1, 1, ms(1));
        assert_eq!(settled(crew, 70, 10), 14);
        assert_eq!(settled(crew, 70, 30), 7);
        assert_eq!(settled(crew, 70, 1), WORKERS_MAX);
        assert_eq!(settled(crew, 1, 1000), WORKERS_MIN);
    }

    #[test]
    fn large_pieces_and_refused_connections_limit_the_workers() {
        assert_eq!(settled(&mut Crew::new(30), 70, 1), 7);
        let crew = &mut Crew::new(10_000);
        assert_eq!((crew.hire(), crew.spares_one()), (WORKERS_MIN, false));
        assert_eq!(settled(crew, 70, 10), 14);
        assert!(crew.spares_one());
        let changes: [fn(&mut Crew); 3] = [
            |crew| crew.note_start(LARGE_PIECE_BYTES, None),
            |crew| crew.note_start(0, Some((0, 1))),
            |crew| crew.note_end(1, LARGE_PIECE_BYTES, ms(70)),
        ];
        for change in changes {
            assert_eq!(settled(crew, 70, 1), 6);
            change(crew);
            assert_eq!((0..20).filter(|_| crew.dismisses()).count(), 2);
        }
    }

    #[test]
    fn a_batch_grows_until_its_data_outweighs_the_latency() {
        let settled = |latency, each| {
            let mut scale = Scale::new();
            scale.note_commit(ms(latency), false);
            (0..20).for_each(|_| scale.note_commit(ms(latency + each * scale.factor as u64), true));
            scale.factor
        };
        assert_eq!([settled(1, 5), settled(30, 10)], [1, 16]);
        assert_eq!([settled(30, 100), settled(300, 100)], [1, 2]);
    }
}
