//! Reads that wait for cold values from the disk. Each request waits independently of the others.
//!
//! A request keeps its fetched values until it is answered, so spilling them to the disk again cannot undo its progress. A memory
//! *window* limits the fetches of all requests together, but a single request may exceed it. Other requests wait in a FIFO queue. They
//! also wait there while values are loaded faster than they are spilled. Queued requests hold no fetches, because those would keep alive
//! the bytes that other requests have read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use keyspace::ShardState;
use keyspace::tier::{self, Fetch};

use crate::effects::Effects;
use crate::in_flight::refuse;
use crate::request::{Commands, Refusal, Request};

/// The memory overhead of one fetch.
const FETCH_BYTES: usize = 512;
/// If spills make no progress, one queued request is admitted after this time anyway. A snapshot or a speculative transaction may be
/// holding the loaded values.
const SPILL_TIMEOUT: Duration = Duration::from_millis(250);
/// Parts of lists and streams that were read ahead are kept for this long, and may take up to half the window.
const AHEAD_TIME: Duration = Duration::from_secs(5);
/// A request that has found a damaged (unreadable) value waits this long for the leader to step down, so that another replica can answer
/// it. The transfer of leadership begins after the node's next status report, which is due within a second.
const DAMAGE_TIMEOUT: Duration = Duration::from_millis(1500);
/// If a damaged leader has not stepped down after this time, it is assumed to have no healthy voter to transfer its leadership to.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn charged_bytes(fetches: &[Fetch]) -> usize {
    fetches.iter().map(|it| it.size_bytes() + FETCH_BYTES).sum()
}

/// The state that a request keeps between its attempts.
#[derive(Debug, Default)]
pub(crate) struct Cold {
    pub(super) fetches: Vec<Fetch>,
    /// In a request without commands: the fetches that start once it is answered, of values that later reads are expected to need.
    pub(super) ahead: Vec<Fetch>,
    /// The number of leading `fetches` that are known to be done.
    done: usize,
    pub(super) rounds: u8,
    pub(super) blocks: bool,
    since: Option<Duration>,
    permit: Option<Permit>,
}

impl Cold {
    pub(super) fn held_bytes(&self) -> usize {
        charged_bytes(&self.fetches)
    }

    fn is_ready(&mut self) -> bool {
        let rest = self.fetches[self.done..].iter();
        self.done += rest.take_while(|it| it.is_done()).count();
        self.done == self.fetches.len()
    }
}

impl Commands {
    /// A request without commands, which makes the local replica fetch values. It is answered once the `needed` fetches are done, or
    /// refused if it would have to queue. The replica then starts the fetches in `ahead`.
    pub fn fetching(needed: Vec<Fetch>, ahead: Vec<Fetch>) -> Commands {
        let mut commands = Commands::default();
        commands.allow_stale();
        let cold = commands.cold.get_or_insert_default();
        (cold.fetches, cold.ahead) = (needed, ahead);
        commands
    }
}

/// A request's share of the window. The request holds it through all queues and jobs.
#[derive(Debug)]
struct Permit {
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

/// The requests that wait for fetches, or for space in the window.
#[derive(Debug, Default)]
pub(crate) struct ColdReads {
    now: Duration,
    window_bytes: usize,
    is_overloaded: bool,
    /// The sum of the permits.
    used_bytes: Arc<AtomicUsize>,
    fetching: Vec<Request>,
    /// The waiting requests, each with the share of the window that it needs.
    queued: VecDeque<(Request, usize)>,
    /// When a request last left the queue, or the queue became non-empty.
    moved_at: Duration,
    /// Requests that wait for a failover, with their deadlines. `ahead` has the read-ahead values, with their expiry times.
    damaged: Vec<(Request, Duration)>,
    ahead: VecDeque<(Fetch, Duration)>,
    ahead_bytes: usize,
    /// When a read first found a damaged value in this term.
    damaged_at: Option<Duration>,
}

impl ColdReads {
    /// Returns the requests that are due for another attempt.
    pub(crate) fn poll(
        &mut self,
        now: Duration,
        state: &ShardState,
        window_bytes: usize,
        effects: &mut Effects,
    ) -> Vec<Request> {
        (self.now, self.window_bytes) = (now, window_bytes);
        self.is_overloaded = tier::is_overloaded(state);
        self.trim_ahead();
        for (request, _) in self.damaged.extract_if(.., |(_, until)| *until <= now) {
            refuse(vec![request], Refusal::Busy, effects);
        }
        let is_ready = |it: &mut Request| it.commands.cold.as_mut().is_none_or(|it| it.is_ready());
        let mut due = Vec::from_iter(self.fetching.extract_if(.., is_ready));
        while (self.queued.front()).is_some_and(|(_, bytes)| self.fits(*bytes, window_bytes))
            && (!self.is_overloaded || now >= self.moved_at + SPILL_TIMEOUT)
            && let Some((mut request, bytes)) = self.queued.pop_front()
        {
            request.commands.cold.get_or_insert_default().permit = Some(self.permit(bytes));
            self.moved_at = now;
            due.push(request);
        }
        due
    }

    fn fits(&self, bytes: usize, limit_bytes: usize) -> bool {
        let used = self.used_bytes.load(Relaxed);
        used == 0 || used + bytes <= limit_bytes
    }

    fn permit(&self, bytes: usize) -> Permit {
        self.used_bytes.fetch_add(bytes, Relaxed);
        let total = Arc::clone(&self.used_bytes);
        Permit { bytes, total }
    }

    /// Starts these fetches for a request, or queues the request if the window has no space for them.
    pub(crate) fn fetch(
        &mut self,
        mut request: Request,
        fetches: Vec<Fetch>,
        effects: &mut Effects,
    ) {
        let mut cold = request.commands.cold.take().unwrap_or_default();
        let bytes = cold.held_bytes() + charged_bytes(&fetches);
        let granted = cold.permit.take().map(|it| it.bytes);
        let is_admitted = match granted {
            // A request with a permit may use twice the window, because it would lose its progress in the queue.
            Some(granted) => bytes <= granted || self.fits(bytes, 2 * self.window_bytes),
            None => self.is_open() && self.fits(bytes, self.window_bytes),
        };
        if !is_admitted && request.commands.is_empty() {
            return refuse(vec![request], Refusal::Busy, effects);
        }
        if !is_admitted {
            return self.queue(request, bytes, false);
        }
        cold.permit = Some(self.permit(bytes.max(granted.unwrap_or(0))));
        cold.since.get_or_insert(self.now);
        cold.rounds += 1;
        effects.read_fetches.extend_from_slice(&fetches);
        cold.fetches.extend(fetches);
        request.commands.cold = Some(cold);
        self.fetching.push(request);
    }

    /// Queues a request whose next attempt blocks on the disk. It is admitted once the window has space.
    pub(crate) fn block(&mut self, request: Request) {
        self.queue(request, self.window_bytes / 2, true);
    }

    fn queue(&mut self, mut request: Request, bytes: usize, blocks: bool) {
        let cold = request.commands.cold.insert(Box::default());
        (cold.since, cold.blocks) = (Some(self.now), blocks);
        if self.queued.is_empty() {
            self.moved_at = self.now;
        }
        self.queued.push_back((request, bytes));
    }

    /// Notes that a read has found a damaged value. Returns whether another replica may still take over the leadership.
    pub(crate) fn note_damage(&mut self) -> bool {
        self.now < *self.damaged_at.get_or_insert(self.now) + TRANSFER_TIMEOUT
    }

    /// Holds a request until this leader steps down because of its damage, which redirects the request to the next leader.
    pub(crate) fn await_failover(&mut self, mut request: Request) {
        request.commands.cold = None;
        self.damaged.push((request, self.now + DAMAGE_TIMEOUT));
    }

    /// Runs and keeps fetches that no request needs yet.
    pub(crate) fn read_ahead(&mut self, fetches: Vec<Fetch>, effects: &mut Effects) {
        for fetch in fetches {
            let is_kept = |it: &(Fetch, _)| it.0.location() == fetch.location();
            if self.is_open() && !(fetch.is_shared() && self.ahead.iter().rev().any(is_kept)) {
                self.ahead_bytes += fetch.size_bytes();
                effects.read_fetches.push(fetch.clone());
                self.ahead.push_back((fetch, self.now + AHEAD_TIME));
            }
        }
        self.trim_ahead();
    }

    fn trim_ahead(&mut self) {
        while let Some((fetch, _)) = (self.ahead)
            .pop_front_if(|it| it.1 <= self.now || self.ahead_bytes > self.window_bytes / 2)
        {
            self.ahead_bytes -= fetch.size_bytes();
        }
    }

    fn is_open(&self) -> bool {
        self.queued.is_empty() && !self.is_overloaded
    }

    pub(crate) fn has_queue(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Whether some request has waited for at least `time`.
    pub(crate) fn has_waited(&self, time: Duration) -> bool {
        let requests = self
            .fetching
            .iter()
            .chain(self.queued.front().map(|it| &it.0));
        let mut times = requests.filter_map(|it| it.commands.cold.as_ref()?.since);
        times.any(|since| since + time <= self.now)
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Request> {
        self.damaged_at = None;
        (self.fetching.drain(..))
            .chain(self.queued.drain(..).map(|it| it.0))
            .chain(self.damaged.drain(..).map(|it| it.0))
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.fetching.len() | self.queued.len() | self.damaged.len() | self.ahead.len() == 0
    }
}
