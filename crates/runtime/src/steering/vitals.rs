//! Takes the measurements by which [`node::Control`] decides whether this node is slow. None of them waits for the disk.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use base::lock;
use node::Vitals;
use peer::Peers;
use platform::monotonic;
use tracing::warn;

use crate::store::Store;

/// The sleep interval of the [`Sleeper`]. It must not be in step with the periods of a CPU quota, which are 100 ms by default.
const NAP: Duration = Duration::from_millis(37);
/// How often the CPU time and its limit are read.
const CPU_INTERVAL: Duration = Duration::from_secs(1);

/// The state of a thread that only sleeps, to measure how late the scheduler wakes it.
#[derive(Default)]
struct Sleeper {
    due: Duration,
    longest_delay: Duration,
}

impl Sleeper {
    /// The thread ends when the result is dropped.
    fn start() -> Arc<Mutex<Sleeper>> {
        let sleeper = Arc::new(Mutex::new(Sleeper {
            due: Duration::MAX,
            ..Sleeper::default()
        }));
        let shared = Arc::downgrade(&sleeper);
        let thread = std::thread::Builder::new()
            .name("sleeper".into())
            .stack_size(64 << 10);
        if let Err(error) = thread.spawn(move || Sleeper::run(&shared)) {
            warn!(%error, "cannot start a thread; a lack of CPU will not be detected");
        }
        sleeper
    }

    fn run(shared: &Weak<Mutex<Sleeper>>) {
        while let Some(shared) = shared.upgrade() {
            let (mut sleeper, now) = (lock(&shared), monotonic());
            (sleeper.longest_delay, sleeper.due) = (sleeper.take_delay(now), now + NAP);
            drop(sleeper);
            std::thread::sleep(NAP);
        }
    }

    fn take_delay(&mut self, now: Duration) -> Duration {
        std::mem::take(&mut self.longest_delay).max(now.saturating_sub(self.due))
    }
}

#[derive(Default)]
pub(crate) struct Sampler {
    /// Started once there are peers to compare with.
    sleeper: Option<Arc<Mutex<Sleeper>>>,
    /// When the process's CPU time was last read, and its value then, in seconds.
    cpu_read: (Duration, f64),
    cpu_used: u32,
    cpu_limit: u32,
}

impl Sampler {
    /// Takes the measurements for a tick that is `tick_delay` late. Returns `None` until the shards have started.
    pub(crate) fn sample(
        &mut self,
        store: &Store,
        peers: &Peers,
        tick_delay: Duration,
    ) -> Option<Vitals> {
        let (running, now) = (store.running()?, monotonic());
        let round_trips = peers.round_trips();
        if round_trips.len() > 1 {
            self.sleeper.get_or_insert_with(Sleeper::start);
            self.read_cpu(now);
        }
        Some(Vitals {
            disk: running.log.delay(now),
            scheduling_delay: self
                .sleeper
                .as_ref()
                .map_or(Duration::ZERO, |it| lock(it).take_delay(now)),
            tick_delay,
            cpu_used: self.cpu_used,
            cpu_limit: self.cpu_limit,
            round_trips,
            peer_bytes: store.traffic.bytes.swap(0, Relaxed),
            refuses_for_memory: running
                .cells
                .iter()
                .any(|it| it.refuses_for_memory.load(Relaxed)),
        })
    }

    fn read_cpu(&mut self, now: Duration) {
        let (at, before) = self.cpu_read;
        if now >= at + CPU_INTERVAL {
            let seconds = platform::CpuTime::own().total().as_secs_f64();
            self.cpu_read = (now, seconds);
            let used = (1000.0 * (seconds - before) / now.saturating_sub(at).as_secs_f64()) as u32;
            // Let the usage decay slowly. The delays from a burst of CPU use are remembered for some seconds, and for that long the control
            // logic needs the burst's usage to judge whether another node would have enough CPU.
            self.cpu_used = used.max(self.cpu_used / 4 * 3);
            self.cpu_limit = (1000.0 * platform::cpu_limit()) as u32;
        }
    }
}
