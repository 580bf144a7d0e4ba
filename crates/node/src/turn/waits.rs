//! The wait queues of blocking commands such as `BLPOP`. Only the leader keeps them, and only in memory.
//!
//! A blocked command is a *waiter*. An *attempt* runs its command once without blocking. A waiter is in one of these states:
//!
//! | state | meaning | ends when |
//! | --- | --- | --- |
//! | idle | it is in the queue of each of its keys | a key has data, and all earlier waiters of that key were woken |
//! | called | a wake-up asks the client's node whether the client still waits | the node accepts, or times out |
//! | ready | its attempt is due | no earlier waiter of that key is in the called state |
//! | tried | its attempt is in a log entry, or runs as a read | the attempt ends: the waiter is answered, or idle again |
//!
//! A local client skips the called state. So clients are served in arrival order, and a slow node delays the others by at most
//! [`WAKE_UP_TIMEOUT`].
//!
//! This module never reads values from the disk. If checking for data would need a disk read, it wakes the waiters, whose attempts find
//! out.

mod piggyback;
mod reservations;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use base::{Db, Moment, NodeId, Slot, Timestamp};
use engine::blocking::{FINDS, Probe, READY_IN_GROUP, TAKE, Wait};
use keyspace::tier::peek;
use keyspace::{Classes, Kind, ShardState};
use shard::{Commands, Origin, Request, Ticket};

use self::reservations::Reservations;
use crate::wire::WaitUpdate;

/// A waiter loses its position if its node does not answer a wake-up within this time.
pub(super) const WAKE_UP_TIMEOUT: Duration = Duration::from_millis(200);

/// The interval of the check that the streams of blocked consumer groups still exist.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Key = (Db, Vec<u8>);

#[derive(Debug, Default)]
pub(super) struct Waits {
    by_ticket: BTreeMap<u64, Waiter>,
    /// For each key, the tickets of its waiters by position.
    queues: BTreeMap<Key, BTreeMap<u64, u64>>,
    /// The tickets of the called and ready waiters, by position.
    called: BTreeMap<u64, u64>,
    /// Keys that may have data for waiters, in the order of their changes.
    touched: Vec<Key>,
    /// The tickets of forwarded commands.
    remotes: BTreeMap<Origin, u64>,
    /// The number of waiters for each value type.
    kinds: BTreeMap<Kind, usize>,
    /// The tickets of waiters whose state `Waits::decide` has yet to report to their node. They have just arrived or answered a wake-up,
    /// so their clients are known to be connected.
    undecided: BTreeSet<u64>,
    /// The *claimed* keys: those whose elements may all go to waiters that are already woken. Each maps to the tickets of later waiters,
    /// which cannot time out yet because an element may be left for them.
    claimed: BTreeMap<Key, BTreeSet<u64>>,
    /// The tickets of waiters that [`Waits::decide`] must look at again, for example because their key is no longer claimed.
    released: BTreeSet<u64>,
    /// The waiters for which a round of heartbeats must still confirm the leadership, as pairs of round and ticket.
    unconfirmed: VecDeque<(u64, u64)>,
    /// Counts the changes of keys that have waiters.
    touches: u64,
    /// The tickets of waiters that are probes, by token. A *probe* only waits until a key has data, which its client then takes in a
    /// cross-shard transaction. All probes of one blocking command share a token.
    probes: BTreeMap<u64, u64>,
    reservations: Reservations,
    last_position: u64,
    next_stream_check: Duration,
}

#[derive(Debug)]
struct Waiter {
    commands: Commands,
    kind: Kind,
    /// The consumer group in which the command reads a stream, if any.
    group: Option<Arc<[u8]>>,
    /// The idle time in ms after which the command claims a pending entry, if it does.
    min_idle: Option<u64>,
    /// The token, if the command is a [`Probe`].
    token: Option<u64>,
    /// The awaited keys, without duplicates.
    keys: Vec<Key>,
    position: u64,
    state: State,
    /// The keys had no data for the command at some moment since it arrived, so its client may get a timeout reply.
    has_begun: bool,
    /// The leadership was confirmed after the command arrived, so reading the local state for this command is linearizable.
    is_confirmed: bool,
    /// The origin, if the command was forwarded.
    remote: Option<Origin>,
    /// The connection to the forwarding node was lost.
    is_lost: bool,
    /// The number of attempts in a row that found no data, and the value of [`Waits::touches`] during them.
    failed_attempts: (usize, u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Called {
        key: Key,
        since: Duration,
    },
    Ready {
        key: Key,
    },
    /// The attempt is for this key; with `None`, for any of the keys.
    Tried {
        key: Option<Key>,
    },
}

impl State {
    /// Whether the waiter may take an element of that key.
    fn counts_at(&self, at: &Key) -> bool {
        match self {
            State::Idle => false,
            State::Called { key, .. } | State::Ready { key } => key == at,
            State::Tried { key } => key.as_ref().is_none_or(|key| key == at),
        }
    }
}

/// Whether the key's slot belongs to another shard, or is in a migration that may already have committed there.
fn has_left(keyspace: &ShardState, key: &[u8]) -> bool {
    let mut leaving = keyspace.locks.leaving();
    keyspace.slots.checks_owners() && !keyspace.slots.is_for(key)
        || leaving.any(|(range, _)| range.contains(Slot::of_key(key)))
}

impl Waiter {
    /// Wakes the waiter for `key`. Returns its origin if its node must first confirm that the client still waits. That is skipped for a
    /// local client, and if the client is known to be connected (`is_there`).
    fn call(&mut self, key: &Key, is_there: bool, now: Moment) -> Option<Origin> {
        let (key, since) = (key.clone(), now.monotonic);
        let asked = self.remote.filter(|_| !is_there);
        self.state = match asked {
            Some(_) => State::Called { key, since },
            None => State::Ready { key },
        };
        asked
    }

    /// Returns the waiter's attempt on `key`, to be proposed or read.
    fn try_at(&mut self, ticket: u64, key: Key) -> Request {
        let (command, db, args) = self.commands.call();
        let wait = Wait::of(command, &args).expect("it waits");
        let commands = match command.handler.is_write() && command.id != READY_IN_GROUP.id {
            true => self.commands.attempt(&TAKE, db, &wait.take(&args, &key.1)),
            false => self
                .commands
                .attempt(command, db, &wait.narrowed(&args, &key.1)),
        };
        self.state = State::Tried { key: Some(key) };
        let ticket = Ticket(ticket);
        Request { ticket, commands }
    }
}

impl Waits {
    pub(super) fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    pub(super) fn has(&self, ticket: Ticket) -> bool {
        self.by_ticket.contains_key(&ticket.0)
    }

    /// The classes of keyspace events that can wake the current waiters.
    pub(super) fn wake_classes(&self) -> Classes {
        let kinds = self.kinds.keys().copied();
        kinds.fold(Classes::default(), |all, kind| {
            all.and(Wait::event_classes(kind))
        })
    }

    /// Queues a blocking command. Returns an attempt to run at once if a key has data and no earlier waiter. A command that `has_waited`
    /// at a leader before never gets an immediate attempt.
    pub(super) fn enter(
        &mut self,
        request: Request,
        remote: Option<Origin>,
        has_waited: bool,
        keyspace: &ShardState,
        now: Timestamp,
    ) -> Option<Request> {
        let Request { ticket, commands } = request;
        let (command, db, args) = commands.call();
        let wait = Wait::of(command, &args).expect("whoever handed it over has looked");
        let finds = peek(|| wait.finds(keyspace, db, &args)).unwrap_or(Some(wait.keys.start));
        let found = finds.map(|key| (db, args[key].to_vec()));
        let mut keys: Vec<Key> = Vec::with_capacity(wait.keys.len());
        let named: BTreeSet<&[u8]> = args[wait.keys.clone()].iter().copied().collect();
        keys.extend(named.into_iter().map(|key| (db, key.to_vec())));
        let group = wait.group(command, &args).map(Arc::from);
        let min_idle = group.as_ref().and_then(|_| Wait::min_idle(&args));
        let token = Probe::of(command, &args).map(|probe| probe.token);
        // If a key has moved to another shard, make an attempt anyway. This shard returns it unexecuted, which redirects the command to
        // the key's owner.
        let left = keys.iter().filter(|key| has_left(keyspace, &key.1));
        let left: Vec<Key> = left.cloned().collect();
        let is_first = !has_waited
            && (!left.is_empty()
                || found.as_ref().is_some_and(|key| {
                    let kind = keyspace.entry(db, &key.1).map(|entry| entry.kind());
                    // A value of another type fails at once with `WRONGTYPE`.
                    kind != Some(wait.kind) || !self.queues.contains_key(key)
                })
                || group.is_some()
                    && token.is_none()
                    && peek(|| Wait::runs_first(keyspace, db, &args, now)).unwrap_or(true));
        let once = is_first.then(|| commands.attempt(command, db, &args));
        self.last_position += 1;
        let former = token.and_then(|token| self.release(token));
        let position = former.unwrap_or(self.last_position);
        self.probes.extend(token.map(|token| (token, ticket.0)));
        for key in &keys {
            let queue = self.queues.entry(key.clone()).or_default();
            queue.insert(position, ticket.0);
        }
        if let Some(found) = finds.filter(|_| !is_first) {
            // The data of the key that was found may go to earlier waiters, so also check the command's later keys.
            let from_there = args[found..wait.keys.end].iter();
            self.touched
                .extend(from_there.map(|key| (db, key.to_vec())));
        }
        self.touched.extend(left);
        let state = match is_first {
            true => State::Tried { key: None },
            false => State::Idle,
        };
        if !is_first && !has_waited && found.is_some() {
            self.undecided.insert(ticket.0);
        }
        let kind = wait.kind;
        if let Some(remote) = remote {
            self.remotes.insert(remote, ticket.0);
        }
        *self.kinds.entry(kind).or_default() += 1;
        let waiter = Waiter {
            commands,
            kind,
            group,
            min_idle,
            token,
            keys,
            position,
            state,
            has_begun: has_waited,
            is_confirmed: false,
            remote,
            is_lost: false,
            failed_attempts: (0, 0),
        };
        self.by_ticket.insert(ticket.0, waiter);
        once.map(|commands| Request { ticket, commands })
    }

    /// Notes that these keys have changed.
    pub(super) fn touch(&mut self, keys: impl IntoIterator<Item = Key>) {
        let awaited = keys.into_iter().filter(|key| self.queues.contains_key(key));
        let before = self.touched.len();
        self.touched.extend(awaited);
        self.touches += u64::from(self.touched.len() > before);
    }

    /// All keys that a blocked client waits for.
    pub(super) fn awaited_keys(&self) -> impl Iterator<Item = &Key> {
        self.queues.keys()
    }

    /// Whether a pipeline must be returned unexecuted because of a blocking command in it: either earlier waiters are queued for one of
    /// that command's keys, or its client has disconnected.
    pub(super) fn must_halt(&self, commands: &Commands) -> bool {
        let mut halts = false;
        if commands.may_serve() && (!self.is_empty() || commands.is_abandoned()) {
            commands.for_each_write(|command, db, args| {
                if command.id == FINDS.id
                    && let Some(wait) = Wait::of_call(&args[1..])
                {
                    let mut keys = args[1..][wait.keys].iter();
                    halts |= commands.is_abandoned()
                        || keys.any(|key| self.queues.contains_key(&(db, key.to_vec())));
                }
            });
        }
        halts
    }

    /// Whether [`Waits::call`] or [`Waits::decide`] may have work.
    pub(super) fn has_touched(&self) -> bool {
        !self.touched.is_empty() || !self.released.is_empty()
    }

    /// Wakes the waiters whose keys have data. Returns the origins of those whose nodes must confirm that the client still waits.
    pub(super) fn call(&mut self, keyspace: &ShardState, now: Moment) -> Vec<Origin> {
        let mut asked = Vec::new();
        let mut touched = std::mem::take(&mut self.touched);
        if touched.len() > 1 {
            // Each failed attempt adds its keys, so there can be many duplicates.
            let mut seen = BTreeSet::new();
            touched.retain(|key| seen.insert(key.clone()));
        }
        for key in touched {
            if self.call_at(&key, keyspace, now, &mut asked) {
                self.claimed.entry(key).or_default();
            } else if let Some(mut candidates) = self.claimed.remove(&key) {
                self.released.append(&mut candidates);
            }
        }
        asked
    }

    /// Wakes the waiters of one key. Returns whether the key is claimed: the woken waiters may take all its data, and others still wait.
    fn call_at(
        &mut self,
        key: &Key,
        keyspace: &ShardState,
        now: Moment,
        asked: &mut Vec<Origin>,
    ) -> bool {
        let Some(queue) = self.queues.get(key) else {
            return false;
        };
        let kind = keyspace.entry(key.0, &key.1).map(|entry| entry.kind());
        // If the key has moved to another shard, all its waiters are woken. Their attempts are returned unexecuted, which redirects them to
        // the key's owner.
        let has_left = keyspace.slots.checks_owners() && !keyspace.slots.is_for(&key.1);
        if kind.is_none() && !has_left && !self.kinds.contains_key(&Kind::Stream) {
            return false;
        }
        let available = kind.map(|kind| {
            peek(|| Wait::capacity(kind, keyspace, key.0, &key.1)).unwrap_or(usize::MAX)
        });
        // Set no limit if the key is missing or empty: the readers of a consumer group must be woken when their stream is deleted or
        // overwritten.
        let available = available
            .filter(|available| *available > 0)
            .unwrap_or(usize::MAX);
        let mut available = available.saturating_sub(self.reservations.count(key, None));
        // For each group that reads the key: the number of unclaimed entries, and of all available entries.
        let mut available_in_groups: BTreeMap<Arc<[u8]>, (usize, usize)> = BTreeMap::new();
        // Of each group, the idle times of the pending entries that no earlier waiter will claim.
        let mut idle_in_groups: BTreeMap<Arc<[u8]>, VecDeque<u64>> = BTreeMap::new();
        let mut is_claimed = false;
        for (position, ticket) in queue {
            if available == 0 {
                return true;
            }
            let waiter = self
                .by_ticket
                .get_mut(ticket)
                .expect("it stands in a queue");
            if has_left {
                if waiter.state == State::Idle {
                    let is_there = self.undecided.contains(ticket);
                    asked.extend(waiter.call(key, is_there, now));
                    self.called.insert(*position, *ticket);
                }
                continue;
            }
            // Waiters for another value type are skipped.
            if Some(waiter.kind) != kind && waiter.group.is_none() {
                continue;
            }
            let mut idle_available;
            let mut available = match &waiter.group {
                Some(group) => {
                    let (left, all) =
                        available_in_groups
                            .entry(Arc::clone(group))
                            .or_insert_with(|| {
                                let most = queue.len();
                                let available = || {
                                    Wait::capacity_in_group(keyspace, key.0, &key.1, group, most)
                                };
                                let available = peek(available).flatten().unwrap_or(usize::MAX);
                                let reserved = self.reservations.count(key, Some(group));
                                (available.saturating_sub(reserved), available)
                            });
                    is_claimed |= *left == 0 && *all > 0;
                    left
                }
                None => &mut available,
            };
            if let (0, Some(group), Some(min_idle)) = (*available, &waiter.group, waiter.min_idle) {
                let idle = idle_in_groups.entry(Arc::clone(group)).or_insert_with(|| {
                    let now = now.wall.max(keyspace.stamp());
                    let reserved = self.reservations.count(key, Some(group));
                    let most = queue.len() + reserved;
                    let idle = || Wait::idle_in_group(keyspace, key.0, &key.1, group, now, most);
                    let idle = peek(idle).unwrap_or_else(|| vec![u64::MAX; reserved + 1]);
                    idle.into_iter().skip(reserved).collect()
                });
                let is_free = waiter.state == State::Idle || waiter.state.counts_at(key);
                let claims = is_free && idle.front().is_some_and(|idle| *idle >= min_idle);
                idle.drain(..usize::from(claims));
                idle_available = usize::from(claims);
                available = &mut idle_available;
            }
            if *available == 0 {
                continue;
            }
            // Skip a waiter that has tried all its keys in vain since the last change of any awaited key: another attempt would fail
            // too.
            let (times, touches) = waiter.failed_attempts;
            let is_futile = times > waiter.keys.len() && touches == self.touches;
            if waiter.state == State::Idle && is_futile {
                continue;
            }
            let reads_alone = waiter.kind == Kind::Stream && waiter.group.is_none();
            if reads_alone && waiter.state == State::Idle {
                let (command, db, args) = waiter.commands.call();
                let wait = Wait::of(command, &args).expect("it waits");
                if peek(|| wait.is_served(keyspace, db, &args, &key.1)) == Some(false) {
                    continue;
                }
            }
            if waiter.state == State::Idle {
                asked.extend(waiter.call(key, self.undecided.contains(ticket), now));
                self.called.insert(*position, *ticket);
                *available -= 1;
            } else if waiter.state.counts_at(key) {
                *available -= 1;
            }
        }
        is_claimed
    }

    /// Returns the attempts of the ready waiters that have no called waiter before them, and marks those waiters as tried.
    pub(super) fn take_ready(&mut self) -> Vec<Request> {
        let mut held: BTreeSet<Key> = BTreeSet::new();
        let mut ready = Vec::new();
        let by_ticket = &mut self.by_ticket;
        self.called.retain(|_, ticket| {
            let waiter = by_ticket.get_mut(ticket).expect("it was called");
            match &waiter.state {
                State::Ready { key } if !held.contains(key) => {
                    let key = key.clone();
                    ready.push(waiter.try_at(*ticket, key));
                    false
                }
                State::Called { key, .. } => {
                    held.insert(key.clone());
                    true
                }
                _ => true,
            }
        });
        ready
    }

    /// Handles a node's acceptance of a wake-up, which changes the command's id from `of` to `id`. Returns `None` if `of` is unknown.
    pub(super) fn accepted(&mut self, node: NodeId, of: u64, id: u64) -> Option<Ticket> {
        let ticket = self.remotes.remove(&Origin { node, id: of })?;
        let origin = Origin { node, id };
        self.remotes.insert(origin, ticket);
        let waiter = self.by_ticket.get_mut(&ticket)?;
        waiter.remote = Some(origin);
        if let State::Called { key, .. } = &waiter.state {
            let key = key.clone();
            waiter.state = State::Ready { key };
        } else {
            // The acceptance is late: the wake-up has timed out, and the next waiter was woken instead. Check this waiter's keys again.
            self.undecided.insert(ticket);
            self.touched.extend(waiter.keys.iter().cloned());
        }
        Some(Ticket(ticket))
    }

    /// For a newly queued command, records the `round` of heartbeats that will confirm the leadership; `None` if a lease already does.
    /// Returns the state to report to the command's node, or `None` if [`Waits::decide`] will report it.
    pub(super) fn begin(&mut self, ticket: Ticket, round: Option<u64>) -> Option<WaitUpdate> {
        let waiter = self.by_ticket.get_mut(&ticket.0)?;
        waiter.is_confirmed = round.is_none();
        self.unconfirmed
            .extend(round.map(|round| (round, ticket.0)));
        if self.undecided.contains(&ticket.0) {
            return None;
        }
        waiter.has_begun |= waiter.is_confirmed;
        Some(match waiter.has_begun {
            true => WaitUpdate::Begun,
            false => WaitUpdate::Queued,
        })
    }

    /// Notes that a majority has answered the rounds of heartbeats up to `round`, which confirms the leadership for the waiters that needed
    /// them.
    pub(super) fn confirm(&mut self, round: u64) {
        while let Some((_, ticket)) = self.unconfirmed.pop_front_if(|it| it.0 <= round) {
            if let Some(waiter) = self.by_ticket.get_mut(&ticket) {
                waiter.is_confirmed = true;
                self.released.insert(ticket);
            }
        }
    }

    /// Whether the leadership was confirmed after the waiter's command arrived. `None` if no waiter has that ticket.
    pub(super) fn is_confirmed(&self, ticket: Ticket) -> Option<bool> {
        Some(self.by_ticket.get(&ticket.0)?.is_confirmed)
    }

    /// After [`Waits::call`], returns the states to report for idle waiters: [`WaitUpdate::Begun`] if there is no data for the waiter, or
    /// [`WaitUpdate::Queued`] if that is still open, because earlier waiters claim the data or the leadership is unconfirmed.
    pub(super) fn decide(&mut self) -> Vec<(Ticket, WaitUpdate)> {
        let came = std::mem::take(&mut self.undecided);
        let released = std::mem::take(&mut self.released);
        let mut updates = Vec::new();
        for ticket in came.union(&released) {
            let waiter = self.by_ticket.get_mut(ticket);
            let Some(waiter) = waiter.filter(|waiter| waiter.state == State::Idle) else {
                continue;
            };
            let came = came.contains(ticket);
            if !waiter.has_begun {
                let claimed = |key: &&Key| self.claimed.contains_key(key);
                let claimed = waiter.keys.iter().find(claimed);
                if let Some(key) = claimed {
                    self.claimed.entry(key.clone()).or_default().insert(*ticket);
                }
                if claimed.is_some() || !waiter.is_confirmed {
                    if came {
                        updates.push((Ticket(*ticket), WaitUpdate::Queued));
                    }
                    continue;
                }
            } else if !came {
                continue;
            }
            waiter.has_begun = true;
            updates.push((Ticket(*ticket), WaitUpdate::Begun));
        }
        updates
    }

    /// The ticket of a forwarded command.
    pub(super) fn ticket_of(&self, node: NodeId, id: u64) -> Option<Ticket> {
        self.remotes.get(&Origin { node, id }).copied().map(Ticket)
    }

    /// Handles an attempt that found no data; the waiter keeps its position. Returns whether its client may get a timeout reply. If
    /// false, the client cannot time out until its other keys are also found empty.
    pub(super) fn found_nothing(&mut self, ticket: Ticket) -> bool {
        let Some(waiter) = self.by_ticket.get_mut(&ticket.0) else {
            return false;
        };
        let (times, touches) = waiter.failed_attempts;
        waiter.failed_attempts = match touches == self.touches {
            true => (times + 1, touches),
            false => (1, self.touches),
        };
        waiter.has_begun |= waiter.state == State::Tried { key: None };
        // The attempt ran as a linearizable read or went through the log, and either one confirms the leadership.
        (waiter.state, waiter.is_confirmed) = (State::Idle, true);
        // Data that arrived during the attempt has not woken this waiter.
        self.touched.extend(waiter.keys.iter().cloned());
        if !waiter.has_begun {
            self.released.insert(ticket.0);
        }
        waiter.has_begun
    }

    /// Notes a lost connection during an attempt. The waiter is dropped if the attempt finds no data.
    pub(super) fn note_lost(&mut self, ticket: Ticket) {
        if let Some(waiter) = self.by_ticket.get_mut(&ticket.0) {
            waiter.is_lost = true;
        }
    }

    pub(super) fn is_lost(&self, ticket: Ticket) -> bool {
        let waiter = self.by_ticket.get(&ticket.0);
        waiter.is_some_and(|waiter| waiter.is_lost)
    }

    /// Expires unanswered wake-ups. All idle waiters of such a slow node move to the back of the queues.
    pub(super) fn tick(&mut self, now: Duration) {
        if self.kinds.contains_key(&Kind::Stream) {
            let looks_at_all = now >= self.next_stream_check;
            if looks_at_all {
                self.next_stream_check = now + STREAM_CHECK_INTERVAL;
            }
            // Poll the keys of consumer groups, because some changes do not mark a key as touched: a stream expires or is overwritten or
            // flushed, or a pending entry reaches its minimum idle time or is released by its consumer.
            let readers = self.by_ticket.values().filter(|waiter| {
                waiter.min_idle.is_some() || looks_at_all && waiter.group.is_some()
            });
            let keys: Vec<Key> = readers.flat_map(|waiter| &waiter.keys).cloned().collect();
            self.touches += u64::from(looks_at_all || !keys.is_empty());
            self.touched.extend(keys);
        }
        let is_late = |waiter: &Waiter| match waiter.state {
            State::Called { since, .. } => now.saturating_sub(since) >= WAKE_UP_TIMEOUT,
            _ => false,
        };
        let called = self.called.values().copied();
        let late: Vec<u64> = called
            .filter(|ticket| self.by_ticket.get(ticket).is_some_and(is_late))
            .collect();
        let mut slow: BTreeSet<NodeId> = BTreeSet::new();
        for ticket in late {
            let Some(waiter) = self.by_ticket.get_mut(&ticket) else {
                continue;
            };
            waiter.state = State::Idle;
            slow.extend(waiter.remote.map(|remote| remote.node));
            self.touched.extend(waiter.keys.iter().cloned());
            self.touches += 1;
            self.released.insert(ticket);
        }
        // Otherwise each waiter of the slow node would delay the queue by another timeout.
        for node in slow {
            let of_node = self.of_node(node).into_iter();
            let idle = of_node.filter_map(|Ticket(ticket)| {
                let waiter = self.by_ticket.get(&ticket)?;
                (waiter.state == State::Idle).then_some((waiter.position, ticket))
            });
            let idle: BTreeMap<u64, u64> = idle.collect();
            for ticket in idle.into_values() {
                self.move_to_back(ticket);
            }
        }
    }

    /// Moves a waiter to the back of its queues.
    fn move_to_back(&mut self, ticket: u64) {
        let Some(waiter) = self.by_ticket.get_mut(&ticket) else {
            return;
        };
        self.called.remove(&waiter.position);
        self.last_position += 1;
        let former = std::mem::replace(&mut waiter.position, self.last_position);
        for key in &waiter.keys {
            let queue = self.queues.entry(key.clone()).or_default();
            queue.remove(&former);
            queue.insert(waiter.position, ticket);
        }
    }

    /// Cancels a waiter and returns its command. Returns `None` while an attempt is in flight, or while there may be data for a client
    /// that is still connected.
    pub(super) fn cancel(&mut self, ticket: Ticket, is_gone: bool) -> Option<Commands> {
        let waiter = self.by_ticket.get(&ticket.0)?;
        let may_have = matches!(waiter.state, State::Ready { .. }) || !waiter.has_begun;
        if matches!(waiter.state, State::Tried { .. }) || may_have && !is_gone {
            return None;
        }
        self.remove(ticket)
    }

    /// Removes a waiter in any state, and returns its command.
    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<Commands> {
        let waiter = self.by_ticket.remove(&ticket.0)?;
        self.undecided.remove(&ticket.0);
        if self.by_ticket.is_empty() {
            self.unconfirmed.clear();
        }
        if let Some(token) = waiter.token
            && self.probes.get(&token) == Some(&ticket.0)
        {
            self.probes.remove(&token);
        }
        if let Some(count) = self.kinds.get_mut(&waiter.kind) {
            *count -= 1;
            if *count == 0 {
                self.kinds.remove(&waiter.kind);
            }
        }
        self.called.remove(&waiter.position);
        if let Some(remote) = waiter.remote {
            self.remotes.remove(&remote);
        }
        for key in &waiter.keys {
            if let Some(candidates) = self.claimed.get_mut(key) {
                candidates.remove(&ticket.0);
            }
            if let Some(queue) = self.queues.get_mut(key) {
                queue.remove(&waiter.position);
                if queue.is_empty() {
                    self.queues.remove(key);
                    self.claimed.remove(key);
                } else if waiter.state != State::Idle {
                    // The element that this waiter did not take may serve the next one.
                    self.touched.push(key.clone());
                    self.touches += 1;
                }
            }
        }
        Some(waiter.commands)
    }

    /// Removes all waiters without an attempt in flight. Returns them in queue order, each with whether it has found no data.
    pub(super) fn drain(&mut self) -> Vec<(Request, bool)> {
        let is_tried = |waiter: &&Waiter| matches!(waiter.state, State::Tried { .. });
        let all = self.by_ticket.iter();
        let mut positions: Vec<(u64, u64)> = all
            .filter(|(_, waiter)| !is_tried(waiter))
            .map(|(ticket, waiter)| (waiter.position, *ticket))
            .collect();
        positions.sort_unstable();
        let take = |(_, ticket)| {
            let waiter = self.by_ticket.get(&ticket)?;
            let is_idle = waiter.state == State::Idle && waiter.has_begun;
            let ticket = Ticket(ticket);
            let commands = self.remove(ticket)?;
            Some((Request { ticket, commands }, is_idle))
        };
        positions.into_iter().filter_map(take).collect()
    }

    /// The tickets of all waiters that `node` has forwarded.
    pub(super) fn of_node(&self, node: NodeId) -> Vec<Ticket> {
        let [first, last] = [0, u64::MAX].map(|id| Origin { node, id });
        let all = self.remotes.range(first..=last);
        all.map(|(_, ticket)| Ticket(*ticket)).collect()
    }
}
