//! Reads that wait for the disk, each by itself.
//!
//! A request keeps its fetches until it is answered, so a spill cannot undo its progress. The fetches of all requests fit into a
//! *window*, or are those of one. Other requests queue in order, also while loaded copies outrun the spills. They hold no
//! fetches there, which would keep the bytes alive that other requests have read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use keyspace::ShardState;
use keyspace::tier::{self, Fetch};

use crate::effects::Effects;
use crate::request::{Commands, Refusal, Request};
use crate::shard::Shard;

/// The memory of a fetch beside its bytes.
const FETCH_BYTES: usize = 512;
/// One queued request goes on after this time without spills: a snapshot or a speculation may hold the copies.
const SPILL_TIMEOUT: Duration = Duration::from_millis(250);
/// Parts that were read ahead are kept for this long, and up to half the window.
const AHEAD_TIME: Duration = Duration::from_secs(5);
/// A request that has met damage waits this long for the leader to step down. That begins with the node's next status, within a second.
const DAMAGE_TIMEOUT: Duration = Duration::from_millis(1500);
/// A leader that has not done so after this time has no healthy voter to hand over to.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn charged_bytes(fetches: &[Fetch]) -> usize {
    fetches.iter().map(|it| it.size_bytes() + FETCH_BYTES).sum()
}

/// What a request keeps between its attempts.
#[derive(Debug, Default)]
pub(crate) struct Cold {
    pub(super) fetches: Vec<Fetch>,
    /// See [`Commands::fetching`].
    pub(super) ahead: Vec<Fetch>,
    /// The number of the first fetches that are known to be done.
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
    /// A request without commands for the local replica. It is answered once `needed` has run, or refused if it would have to queue.
    /// The replica reads `ahead` afterwards.
    pub fn fetching(needed: Vec<Fetch>, ahead: Vec<Fetch>) -> Commands {
        let mut commands = Commands::default();
        commands.allow_stale();
        let cold = commands.cold.get_or_insert_default();
        (cold.fetches, cold.ahead) = (needed, ahead);
        commands
    }
}

/// A part of the window. It follows its request through all queues and jobs.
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

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct ColdReads {
    now: Duration,
    window_bytes: usize,
    is_overloaded: bool,
    /// The sum of the permits.
    used_bytes: Arc<AtomicUsize>,
    fetching: Vec<Request>,
    /// Each with the part of the window that it needs.
    queued: VecDeque<(Request, usize)>,
    /// When the queue last moved.
    moved_at: Duration,
    /// These two have the times at which they are given up.
    damaged: Vec<(Request, Duration)>,
    ahead: VecDeque<(Fetch, Duration)>,
    ahead_bytes: usize,
    /// When a read first met damage in this term.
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
            Shard::refuse(vec![request], Refusal::Busy, effects);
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

    /// Has a request wait for these fetches.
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
            // It would lose its progress in the queue.
            Some(granted) => bytes <= granted || self.fits(bytes, 2 * self.window_bytes),
            None => self.is_open() && self.fits(bytes, self.window_bytes),
        };
        if !is_admitted && request.commands.is_empty() {
            return Shard::refuse(vec![request], Refusal::Busy, effects);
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

    /// Has a request block in its next attempt, once there is memory for that.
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

    /// Notes that a read has met damage. Returns whether another replica may still take over.
    pub(crate) fn note_damage(&mut self) -> bool {
        self.now < *self.damaged_at.get_or_insert(self.now) + HAND_OVER_TIMEOUT
    }

    /// Keeps a request until this leader steps down for its damage, which sends it to the next one.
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

    /// Whether a request has waited for that long.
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
