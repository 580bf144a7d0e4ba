//! The thread that drives [`node::Watchdog`]. It probes the cores. While a core is stalled by long work, it reports to the peers that
//! this node is still alive.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use base::Clock;
use node::dispatch::Driver;
use node::wire::Outbox;
use node::{CoreState, Watchdog};
use platform::Thread;
use tracing::warn;

use crate::{Store, SystemClock};

thread_local! {
    static IS_EXCUSED: Arc<AtomicBool> = Arc::default();
}

/// Runs `work`. Meanwhile the watchdog reports this thread as `Working` even if it is blocked. This is for work that may block on the
/// Pub/Sub delivery thread.
pub(crate) fn as_work(work: impl FnOnce()) {
    IS_EXCUSED.with(|it| it.store(true, Ordering::Relaxed));
    work();
    IS_EXCUSED.with(|it| it.store(false, Ordering::Relaxed));
}

/// Detects whether a core still takes new work: the watchdog sets `is_pending`, and the core clears it. Other cores clear it whenever they
/// wake up. The first core does so only in `Store::tick`, because timers and peers depend on that call, so a missed tick must count as a
/// stall.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    /// The core's thread, with that thread's [`IS_EXCUSED`] flag.
    thread: OnceLock<(Thread, Arc<AtomicBool>)>,
    is_pending: AtomicBool,
}

impl Probe {
    pub(crate) fn watch_this_thread(&self) {
        self.thread
            .get_or_init(|| (Thread::current(), IS_EXCUSED.with(Arc::clone)));
    }

    pub(crate) fn answer(&self) {
        self.is_pending.store(false, Ordering::Relaxed);
    }
}

/// Starts the thread, which ends with the store.
pub(crate) fn start(store: &Arc<Store>) {
    let (heartbeat, store) = (store.config().heartbeat, Arc::downgrade(store));
    let watch = move || {
        let mut watchdog = Watchdog::default();
        loop {
            std::thread::sleep(heartbeat);
            let Some(store) = store.upgrade() else { return };
            let cores = Vec::from_iter((0..store.active_cores()).map(|core| probe(&store, core)));
            if watchdog.must_report(SystemClock.monotonic(), &cores) {
                report(&store);
            }
        }
    };
    if let Err(error) = std::thread::Builder::new()
        .name("watchdog".into())
        .spawn(watch)
    {
        warn!(%error, "cannot start the watchdog thread; large values may cause elections");
    }
}

fn probe(store: &Store, core: usize) -> CoreState {
    let mailbox = store.mailbox(core);
    let is_stalled = mailbox.probe.is_pending.swap(true, Ordering::Relaxed);
    if core > 0 {
        mailbox.wake();
    }
    match mailbox.probe.thread.get().filter(|_| is_stalled) {
        None => CoreState::Responsive,
        Some((thread, is_excused))
            if is_excused.load(Ordering::Relaxed) || thread.is_runnable() == Some(true) =>
        {
            CoreState::Working
        }
        Some(_) => CoreState::Blocked,
    }
}

fn report(store: &Store) {
    let mut outbox = Outbox::default();
    for peer in store.calls.peers() {
        for cell in store.all_cells() {
            outbox.put_stalled(peer, cell.shard(), cell.status().led);
        }
    }
    for parcel in outbox.drain() {
        store.driver().send(parcel);
    }
    if let Some(peers) = store.traffic.peers.get() {
        peers.flush();
    }
}
