//! Decides how many cores serve clients, and assigns connections to them.
//!
//! One core that serves all connections finds more of them ready at each wake-up than two cores would, so it wakes less often and spends
//! less per command. A second core pays off only if the first is busy and the machine has idle CPU time. So connections start on one core,
//! spread when it is saturated, and move back when the load falls.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use platform::{MachineTicks, Thread};

/// How often the load is sampled.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The sampling interval while a single core serves and is nearly idle: each sample wakes the node and reads system statistics.
const IDLE_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_LOAD: f64 = 0.1;

/// The current assignment of connections to cores.
#[derive(Debug)]
pub(crate) struct Placement {
    /// The number of cores that serve clients, counted from core 0.
    active: AtomicUsize,
    /// The thread of each core, once it runs.
    threads: Vec<OnceLock<Thread>>,
}

impl Placement {
    pub(crate) fn new(cores: usize) -> Placement {
        let threads = (0..cores).map(|_| OnceLock::new()).collect();
        Placement {
            active: AtomicUsize::new(1),
            threads,
        }
    }

    /// The core for the connection with this sequence number.
    pub(crate) fn core_of(&self, number: usize) -> usize {
        number % self.active.load(Ordering::Relaxed)
    }

    /// How many cores serve clients.
    pub(crate) fn active(&self) -> usize {
        self.active.load(Ordering::Relaxed)
    }

    /// Registers the calling thread as the thread of `core`.
    pub(crate) fn note_thread(&self, core: usize) {
        self.threads[core].get_or_init(Thread::current);
    }

    /// Adapts the number of active cores to the load forever, and reports each new number to `changed`. If the system does not report the
    /// load, all cores are active.
    pub(crate) async fn follow_load(&self, changed: impl Fn(usize)) {
        let cores = self.threads.len();
        let mut policy = Policy {
            cores,
            active: 1,
            short: 0,
            quiet: 0,
        };
        let mut meter = Meter::default();
        let mut interval = SAMPLE_INTERVAL;
        while policy.cores > 1 {
            tokio::time::sleep(interval).await;
            let Some(load) = meter.read(&self.threads) else {
                self.active.store(cores, Ordering::Relaxed);
                changed(cores);
                return;
            };
            let active = policy.next(load);
            if self.active.swap(active, Ordering::Relaxed) != active {
                changed(active);
            }
            interval = match active == 1 && load.used < IDLE_LOAD {
                true => IDLE_SAMPLE_INTERVAL,
                false => SAMPLE_INTERVAL,
            };
        }
    }
}

/// Processor time over an interval, in processors.
#[derive(Clone, Copy, Debug)]
struct Load {
    /// The CPU time that all cores used together.
    used: f64,
    /// The idle CPU time of the machine.
    spare: f64,
}

/// Decides how many cores serve clients. It only doubles or halves their number, so that half of the connections stay on their core.
#[derive(Debug)]
struct Policy {
    cores: usize,
    active: usize,
    /// The number of consecutive samples in which the cores were saturated.
    short: u32,
    /// The number of consecutive samples in which half of the cores would have been enough.
    quiet: u32,
}

/// The utilization above which a core is saturated.
const BUSY: f64 = 0.8;
/// With less idle CPU time than this, another thread would only compete with other processes.
const SPARE: f64 = 0.3;
/// The consecutive busy samples that double the cores. The system counts idle time coarsely, so one is not enough.
const BUSY_SAMPLES: u32 = 3;
/// Half of the cores are enough when they would be no busier than this.
const EASY: f64 = 0.5;
/// If the machine's idle time is below `NO_SPARE` while the cores' utilization is below `CROWDED`, the cores are competing for CPU with
/// other processes, most likely their own clients. Such a sample counts towards halving the cores.
const NO_SPARE: f64 = 0.1;
const CROWDED: f64 = 0.62;
/// The consecutive quiet samples that halve the cores.
const QUIET_SAMPLES: u32 = 10;

impl Policy {
    fn next(&mut self, load: Load) -> usize {
        let active = self.active as f64;
        if load.used > BUSY * active && load.spare > SPARE {
            self.short += 1;
        } else {
            self.short = 0;
        }
        if self.short >= BUSY_SAMPLES {
            self.active = (self.active * 2).min(self.cores);
            self.short = 0;
        }
        let half = self.active.div_ceil(2);
        let easy = load.used < EASY * half as f64;
        let crowded = load.spare < NO_SPARE && load.used < CROWDED * active;
        if self.active > 1 && (easy || crowded) {
            self.quiet += 1;
        } else {
            self.quiet = 0;
        }
        if self.quiet >= QUIET_SAMPLES {
            self.active = half;
            self.quiet = 0;
        }
        self.active
    }
}

/// Reads the load from the system.
#[derive(Debug, Default)]
struct Meter {
    last: Option<Reading>,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    at: Instant,
    used: Duration,
    idle_ticks: u64,
    all_ticks: u64,
}

impl Meter {
    /// The load since the previous call; zero at the first call.
    fn read(&mut self, threads: &[OnceLock<Thread>]) -> Option<Load> {
        let threads = threads.iter().filter_map(OnceLock::get);
        let used = threads.map(|thread| thread.run_time()).sum::<Option<_>>()?;
        let machine = MachineTicks::read()?;
        let now = Reading {
            at: Instant::now(),
            used,
            idle_ticks: machine.idle,
            all_ticks: machine.all,
        };
        let last = self.last.replace(now).unwrap_or(now);
        let wall = now.at.duration_since(last.at).as_secs_f64();
        if wall == 0.0 {
            return Some(Load {
                used: 0.0,
                spare: 0.0,
            });
        }
        let ticks = now.all_ticks.saturating_sub(last.all_ticks).max(1) as f64;
        let idle = now.idle_ticks.saturating_sub(last.idle_ticks) as f64;
        Some(Load {
            used: now.used.saturating_sub(last.used).as_secs_f64() / wall,
            spare: idle / ticks * machine.processors as f64,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(active: usize) -> Policy {
        Policy {
            cores: 8,
            active,
            short: BUSY_SAMPLES - 1,
            quiet: 0,
        }
    }

    #[test]
    fn a_busy_core_spreads_if_the_machine_has_idle_time() {
        assert_eq!(
            policy(1).next(Load {
                used: 0.95,
                spare: 5.0
            }),
            2
        );
        assert_eq!(
            policy(2).next(Load {
                used: 1.9,
                spare: 5.0
            }),
            4
        );
        assert_eq!(
            policy(1).next(Load {
                used: 0.95,
                spare: 0.1
            }),
            1
        );
        assert_eq!(
            policy(1).next(Load {
                used: 0.7,
                spare: 5.0
            }),
            1
        );
        assert_eq!(
            policy(8).next(Load {
                used: 8.0,
                spare: 5.0
            }),
            8
        );
    }

    #[test]
    fn one_busy_sample_does_not_spread() {
        let mut policy = Policy {
            short: 0,
            ..policy(1)
        };
        let short = Load {
            used: 0.95,
            spare: 5.0,
        };
        assert_eq!(policy.next(short), 1);
        assert_eq!(
            policy.next(Load {
                used: 0.95,
                spare: 0.1
            }),
            1
        );
        assert_eq!(policy.next(short), 1);
        assert_eq!(policy.next(short), 1);
        assert_eq!(policy.next(short), 2);
    }

    #[test]
    fn idle_cores_consolidate_after_a_while() {
        let mut policy = policy(4);
        let easy = Load {
            used: 0.9,
            spare: 3.0,
        };
        for _ in 1..QUIET_SAMPLES {
            assert_eq!(policy.next(easy), 4);
        }
        assert_eq!(policy.next(easy), 2);
        assert_eq!(
            policy.next(Load {
                used: 1.5,
                spare: 3.0
            }),
            2
        );
    }

    #[test]
    fn cores_that_compete_with_their_clients_consolidate() {
        let mut policy = Policy {
            cores: 2,
            ..policy(2)
        };
        for _ in 1..QUIET_SAMPLES {
            assert_eq!(
                policy.next(Load {
                    used: 1.15,
                    spare: 0.02
                }),
                2
            );
        }
        assert_eq!(
            policy.next(Load {
                used: 1.15,
                spare: 0.02
            }),
            1
        );
        for _ in 0..2 * QUIET_SAMPLES {
            assert_eq!(
                policy.next(Load {
                    used: 0.97,
                    spare: 0.2
                }),
                1
            );
        }
    }

    #[test]
    fn a_pause_in_between_starts_the_count_anew() {
        let mut policy = policy(2);
        for _ in 0..3 * QUIET_SAMPLES {
            policy.next(Load {
                used: 0.1,
                spare: 1.9,
            });
            policy.next(Load {
                used: 1.2,
                spare: 0.8,
            });
        }
        assert_eq!(policy.active, 2);
    }

    #[test]
    fn connections_spread_evenly_and_half_of_them_stay() {
        let placement = Placement::new(4);
        assert!((0..8).all(|number| placement.core_of(number) == 0));
        placement.active.store(2, Ordering::Relaxed);
        let two: Vec<usize> = (0..8).map(|number| placement.core_of(number)).collect();
        assert_eq!(two, [0, 1, 0, 1, 0, 1, 0, 1]);
        placement.active.store(4, Ordering::Relaxed);
        let stay = (0..8)
            .filter(|&number| placement.core_of(number) == two[number])
            .count();
        assert_eq!(stay, 4);
    }

    #[test]
    fn this_systems_load_can_be_read() {
        let placement = Placement::new(1);
        placement.note_thread(0);
        let mut meter = Meter::default();
        if !std::path::Path::new("/proc/self/schedstat").exists() {
            println!("SKIPPED this_systems_load_can_be_read: there is no /proc/self/schedstat");
            return;
        }
        assert!(meter.read(&placement.threads).is_some());
        assert!(
            meter
                .read(&placement.threads)
                .is_some_and(|load| load.used >= 0.0)
        );
    }
}
