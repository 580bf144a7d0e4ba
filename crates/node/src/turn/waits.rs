//! The queues of those who wait for a key: kept by the leader, in memory alone.
//!
//! A call that waits is in one of these states:
//!
//! | state | it goes on when |
//! | --- | --- |
//! | idle: it stands in the queue of each of its keys | one of them has something, and those before it there have been called |
//! | called: its session's node is asked whether it waits still | that says so, or is silent for too long |
//! | ready: it will be tried | nobody is called who stands before it at that key |
//! | tried: it is in an entry, or is being read | that is applied: it is answered, or idle again |
//!
//! A session here need not be called. So the order in which values go out is that in which calls came, and a node that
//! is slow to answer holds up the others for [`CALL_PATIENCE`] at the most.
//!
//! Values are never read from the disk here. Where a cold one would decide, the calls are tried.

mod reservations;
mod riding;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use base::{Db, Moment, NodeId, Slot, Timestamp};
use commands::blocking::{FINDS, Probe, READY_IN_GROUP, TAKE, Wait};
use keyspace::tier::peek;
use keyspace::{Classes, Kind, ShardState};
use shard::{Commands, Origin, Request, Ticket};

use self::reservations::Reservations;
use crate::wire::WaitNews;

/// Whose node does not answer for so long loses its place.
pub(super) const CALL_PATIENCE: Duration = Duration::from_millis(200);

/// How often it is looked whether the streams of groups are still there.
const LOOK_EVERY: Duration = Duration::from_secs(1);

type Key = (Db, Vec<u8>);

#[derive(Debug, Default)]
pub(super) struct Waits {
    by_ticket: BTreeMap<u64, Waiter>,
    /// The tickets of those who wait for a key, by their places.
    queues: BTreeMap<Key, BTreeMap<u64, u64>>,
    /// The tickets of those who are called or ready, by their places.
    called: BTreeMap<u64, u64>,
    /// Keys that may have something, in the order in which they came to it.
    touched: Vec<Key>,
    /// The tickets of sessions on other nodes.
    guests: BTreeMap<Origin, u64>,
    /// How many wait for a value of each kind.
    kinds: BTreeMap<Kind, usize>,
    /// The tickets of those of whom it is to be said how they stand, and who are there for certain: they have come, or were
    /// tried, just now.
    undecided: BTreeSet<u64>,
    /// Keys that have no more than those may take who are called or tried already, each with the tickets of those who stand
    /// behind them and hope for it.
    claimed: BTreeMap<Key, BTreeSet<u64>>,
    /// The tickets of those whose hope has come true or to nothing.
    released: BTreeSet<u64>,
    /// The tickets of those that wait for a round of heartbeats, each behind the number of its round.
    unconfirmed: VecDeque<(u64, u64)>,
    /// How often something has happened to keys that anybody waits for.
    touches: u64,
    /// The tickets of probes, by their tokens.
    probes: BTreeMap<u64, u64>,
    reservations: Reservations,
    last_place: u64,
    next_look: Duration,
}

#[derive(Debug)]
struct Waiter {
    commands: Commands,
    kind: Kind,
    /// In which it reads a stream, if it does.
    group: Option<Arc<[u8]>>,
    /// The ms after which it claims an idle pending entry, if it does.
    min_idle: Option<u64>,
    /// Its token, if it is a probe.
    token: Option<u64>,
    /// Without those that were named twice.
    keys: Vec<Key>,
    place: u64,
    state: State,
    /// There was nothing for it at some moment since it came, so its session may be told so.
    has_begun: bool,
    /// This leader was confirmed after the call came, so its state is current for the call from then on.
    is_confirmed: bool,
    /// Where the session is, if that is not here.
    guest: Option<Origin>,
    /// The connection to that node is gone.
    is_lost: bool,
    /// How often it was tried and there was nothing, and how often keys had been touched then.
    vain: (usize, u64),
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
    /// At that key, or at whichever is there.
    Tried {
        key: Option<Key>,
    },
}

impl State {
    /// Whether one of what the key holds is for it.
    fn counts_at(&self, at: &Key) -> bool {
        match self {
            State::Idle => false,
            State::Called { key, .. } | State::Ready { key } => key == at,
            State::Tried { key } => key.as_ref().is_none_or(|key| key == at),
        }
    }
}

/// Whether the key's slot belongs to another shard, or may already.
fn has_left(keyspace: &ShardState, key: &[u8]) -> bool {
    let mut leaving = keyspace.locks.leaving();
    keyspace.slots.checks_owners() && !keyspace.slots.is_for(key)
        || leaving.any(|(range, _)| range.contains(Slot::of_key(key)))
}

impl Waiter {
    /// Calls it for that key. Returns its origin if its node must be asked first; one that has come just now `is_there`.
    fn call(&mut self, key: &Key, is_there: bool, now: Moment) -> Option<Origin> {
        let (key, since) = (key.clone(), now.monotonic);
        let asked = self.guest.filter(|_| !is_there);
        self.state = match asked {
            Some(_) => State::Called { key, since },
            None => State::Ready { key },
        };
        asked
    }

    /// What is to be proposed, or read, for it.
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

    /// What happens to keys that anybody waits for.
    pub(super) fn heeds(&self) -> Classes {
        let kinds = self.kinds.keys().copied();
        kinds.fold(Classes::default(), |all, kind| all.and(Wait::heeds(kind)))
    }

    /// A call has come. It is to be tried at once if there is something for it and nobody waits for that already;
    /// otherwise it stands in the queues, as one does in any case that has waited elsewhere before.
    pub(super) fn enter(
        &mut self,
        request: Request,
        guest: Option<Origin>,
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
        // Its try will halt, which sends it to the owner of the key.
        let left = keys.iter().filter(|key| has_left(keyspace, &key.1));
        let left: Vec<Key> = left.cloned().collect();
        let is_first = !has_waited
            && (!left.is_empty()
                || found.as_ref().is_some_and(|key| {
                    let kind = keyspace.entry(db, &key.1).map(|entry| entry.kind());
                    // Another kind is refused at once.
                    kind != Some(wait.kind) || !self.queues.contains_key(key)
                })
                || group.is_some()
                    && token.is_none()
                    && peek(|| Wait::runs_first(keyspace, db, &args, now)).unwrap_or(true));
        let once = is_first.then(|| commands.attempt(command, db, &args));
        self.last_place += 1;
        let former = token.and_then(|token| self.release(token));
        let place = former.unwrap_or(self.last_place);
        self.probes.extend(token.map(|token| (token, ticket.0)));
        for key in &keys {
            let queue = self.queues.entry(key.clone()).or_default();
            queue.insert(place, ticket.0);
        }
        if let Some(found) = finds.filter(|_| !is_first) {
            // What lies there may be for others, and there may be something for it at a later key.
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
        if let Some(guest) = guest {
            self.guests.insert(guest, ticket.0);
        }
        *self.kinds.entry(kind).or_default() += 1;
        let waiter = Waiter {
            commands,
            kind,
            group,
            min_idle,
            token,
            keys,
            place,
            state,
            has_begun: has_waited,
            is_confirmed: false,
            guest,
            is_lost: false,
            vain: (0, 0),
        };
        self.by_ticket.insert(ticket.0, waiter);
        once.map(|commands| Request { ticket, commands })
    }

    /// Something has happened to these keys.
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

    /// Whether a pipeline has a blocking command that must not run at once: others wait for its key, or its client has gone.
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

    /// Whether a look at the keyspace may do something.
    pub(super) fn has_touched(&self) -> bool {
        !self.touched.is_empty() || !self.released.is_empty()
    }

    /// Calls those for whom there is something. Gives those whose nodes are to be asked.
    pub(super) fn call(&mut self, keyspace: &ShardState, now: Moment) -> Vec<Origin> {
        let mut asked = Vec::new();
        let mut touched = std::mem::take(&mut self.touched);
        if touched.len() > 1 {
            // All who wait for a key and were tried in vain have touched it.
            let mut seen = BTreeSet::new();
            touched.retain(|key| seen.insert(key.clone()));
        }
        for key in touched {
            if self.call_at(&key, keyspace, now, &mut asked) {
                self.claimed.entry(key).or_default();
            } else if let Some(mut hoping) = self.claimed.remove(&key) {
                self.released.append(&mut hoping);
            }
        }
        asked
    }

    /// Does that at one key. Whether others wait there for what those have who were called.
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
        // Then all are called, and their tries halt.
        let has_left = keyspace.slots.checks_owners() && !keyspace.slots.is_for(&key.1);
        if kind.is_none() && !has_left && !self.kinds.contains_key(&Kind::Stream) {
            return false;
        }
        let room = kind
            .map(|kind| peek(|| Wait::room(kind, keyspace, key.0, &key.1)).unwrap_or(usize::MAX));
        // Who reads in a group is told when the stream goes, or something else comes to its place.
        let room = room.filter(|room| *room > 0).unwrap_or(usize::MAX);
        let mut room = room.saturating_sub(self.reservations.count(key, None));
        // Of each group that reads the key, and what it was in the beginning.
        let mut rooms_in_groups: BTreeMap<Arc<[u8]>, (usize, usize)> = BTreeMap::new();
        // Of each group, the idle times of the pending entries that no earlier waiter will claim.
        let mut idle_in_groups: BTreeMap<Arc<[u8]>, VecDeque<u64>> = BTreeMap::new();
        let mut is_claimed = false;
        for (place, ticket) in queue {
            if room == 0 {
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
                    self.called.insert(*place, *ticket);
                }
                continue;
            }
            // Whoever waits for another kind of value is passed over.
            if Some(waiter.kind) != kind && waiter.group.is_none() {
                continue;
            }
            let mut idle_room;
            let mut room = match &waiter.group {
                Some(group) => {
                    let (left, all) =
                        rooms_in_groups.entry(Arc::clone(group)).or_insert_with(|| {
                            let most = queue.len();
                            let room = || Wait::room_in_group(keyspace, key.0, &key.1, group, most);
                            let room = peek(room).flatten().unwrap_or(usize::MAX);
                            let reserved = self.reservations.count(key, Some(group));
                            (room.saturating_sub(reserved), room)
                        });
                    is_claimed |= *left == 0 && *all > 0;
                    left
                }
                None => &mut room,
            };
            if let (0, Some(group), Some(min_idle)) = (*room, &waiter.group, waiter.min_idle) {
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
                idle_room = usize::from(claims);
                room = &mut idle_room;
            }
            if *room == 0 {
                continue;
            }
            // What each of its keys holds was of no use to it, whatever it looks like from here.
            let (times, touches) = waiter.vain;
            let in_vain = times > waiter.keys.len() && touches == self.touches;
            if waiter.state == State::Idle && in_vain {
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
                self.called.insert(*place, *ticket);
                *room -= 1;
            } else if waiter.state.counts_at(key) {
                *room -= 1;
            }
        }
        is_claimed
    }

    /// The calls that are ready and have nobody before them who is called. They are tried from now on.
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

    /// The node of one who was called says that it waits still; from now on it is known there by another id. None if
    /// nobody waits under the former one.
    pub(super) fn accepted(&mut self, node: NodeId, of: u64, id: u64) -> Option<Ticket> {
        let ticket = self.guests.remove(&Origin { node, id: of })?;
        let origin = Origin { node, id };
        self.guests.insert(origin, ticket);
        let waiter = self.by_ticket.get_mut(&ticket)?;
        waiter.guest = Some(origin);
        if let State::Called { key, .. } = &waiter.state {
            let key = key.clone();
            waiter.state = State::Ready { key };
        } else {
            // It took so long that the next one was called.
            self.undecided.insert(ticket);
            self.touched.extend(waiter.keys.iter().cloned());
        }
        Some(Ticket(ticket))
    }

    /// A call has entered the queues. It needs that round of heartbeats, unless the leader holds a lease. Returns what its session may be
    /// told, unless [`Waits::decide`] is to say that.
    pub(super) fn begin(&mut self, ticket: Ticket, round: Option<u64>) -> Option<WaitNews> {
        let waiter = self.by_ticket.get_mut(&ticket.0)?;
        waiter.is_confirmed = round.is_none();
        self.unconfirmed
            .extend(round.map(|round| (round, ticket.0)));
        if self.undecided.contains(&ticket.0) {
            return None;
        }
        waiter.has_begun |= waiter.is_confirmed;
        Some(match waiter.has_begun {
            true => WaitNews::Begun,
            false => WaitNews::Queued,
        })
    }

    /// A majority has answered the rounds up to this one.
    pub(super) fn confirm(&mut self, round: u64) {
        while let Some((_, ticket)) = self.unconfirmed.pop_front_if(|it| it.0 <= round) {
            if let Some(waiter) = self.by_ticket.get_mut(&ticket) {
                waiter.is_confirmed = true;
                self.released.insert(ticket);
            }
        }
    }

    /// See [`Waiter::is_confirmed`]. `None` if no call has that ticket.
    pub(super) fn is_confirmed(&self, ticket: Ticket) -> Option<bool> {
        Some(self.by_ticket.get(&ticket.0)?.is_confirmed)
    }

    /// After [`Waits::call`]: those who were not called and of whom more is known now. For some there is nothing
    /// ([`WaitNews::Begun`]); others stand behind those who were called for all that there is ([`WaitNews::Queued`]).
    pub(super) fn decide(&mut self) -> Vec<(Ticket, WaitNews)> {
        let came = std::mem::take(&mut self.undecided);
        let released = std::mem::take(&mut self.released);
        let mut news = Vec::new();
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
                        news.push((Ticket(*ticket), WaitNews::Queued));
                    }
                    continue;
                }
            } else if !came {
                continue;
            }
            waiter.has_begun = true;
            news.push((Ticket(*ticket), WaitNews::Begun));
        }
        news
    }

    /// The ticket of a session on another node.
    pub(super) fn ticket_of(&self, node: NodeId, id: u64) -> Option<Ticket> {
        self.guests.get(&Origin { node, id }).copied().map(Ticket)
    }

    /// It was tried and there was nothing: it keeps its place. Whether its session may be told so; if not, a look at its
    /// other keys decides.
    pub(super) fn found_nothing(&mut self, ticket: Ticket) -> bool {
        let Some(waiter) = self.by_ticket.get_mut(&ticket.0) else {
            return false;
        };
        let (times, touches) = waiter.vain;
        waiter.vain = match touches == self.touches {
            true => (times + 1, touches),
            false => (1, self.touches),
        };
        waiter.has_begun |= waiter.state == State::Tried { key: None };
        // Its try was confirmed, or went through the log.
        (waiter.state, waiter.is_confirmed) = (State::Idle, true);
        // What has come meanwhile was not for it.
        self.touched.extend(waiter.keys.iter().cloned());
        if !waiter.has_begun {
            self.released.insert(ticket.0);
        }
        waiter.has_begun
    }

    /// The node of one who is being tried is gone: it leaves if there is nothing for it.
    pub(super) fn note_lost(&mut self, ticket: Ticket) {
        if let Some(waiter) = self.by_ticket.get_mut(&ticket.0) {
            waiter.is_lost = true;
        }
    }

    pub(super) fn is_lost(&self, ticket: Ticket) -> bool {
        let waiter = self.by_ticket.get(&ticket.0);
        waiter.is_some_and(|waiter| waiter.is_lost)
    }

    /// Time has passed. Those whose nodes were called long ago and say nothing stand behind all others from now on, with
    /// all who wait there.
    pub(super) fn tick(&mut self, now: Duration) {
        if self.kinds.contains_key(&Kind::Stream) {
            let looks_at_all = now >= self.next_look;
            if looks_at_all {
                self.next_look = now + LOOK_EVERY;
            }
            // Nothing is touched when a stream expires or is overwritten or flushed, or when a pending entry becomes idle
            // or is released.
            let readers = self.by_ticket.values().filter(|waiter| {
                waiter.min_idle.is_some() || looks_at_all && waiter.group.is_some()
            });
            let keys: Vec<Key> = readers.flat_map(|waiter| &waiter.keys).cloned().collect();
            self.touches += u64::from(looks_at_all || !keys.is_empty());
            self.touched.extend(keys);
        }
        let is_late = |waiter: &Waiter| match waiter.state {
            State::Called { since, .. } => now.saturating_sub(since) >= CALL_PATIENCE,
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
            slow.extend(waiter.guest.map(|guest| guest.node));
            self.touched.extend(waiter.keys.iter().cloned());
            self.touches += 1;
            self.released.insert(ticket);
        }
        // Those of the same node would each be waited for in turn.
        for node in slow {
            let of_node = self.of_node(node).into_iter();
            let idle = of_node.filter_map(|Ticket(ticket)| {
                let waiter = self.by_ticket.get(&ticket)?;
                (waiter.state == State::Idle).then_some((waiter.place, ticket))
            });
            let idle: BTreeMap<u64, u64> = idle.collect();
            for ticket in idle.into_values() {
                self.stand_behind(ticket);
            }
        }
    }

    /// Gives one the place behind all others.
    fn stand_behind(&mut self, ticket: u64) {
        let Some(waiter) = self.by_ticket.get_mut(&ticket) else {
            return;
        };
        self.called.remove(&waiter.place);
        self.last_place += 1;
        let former = std::mem::replace(&mut waiter.place, self.last_place);
        for key in &waiter.keys {
            let queue = self.queues.entry(key.clone()).or_default();
            queue.remove(&former);
            queue.insert(waiter.place, ticket);
        }
    }

    /// It waits no longer, unless it is being tried: then that decides. Gives the call. Who has not gone is not sent away
    /// while there may be something for it.
    pub(super) fn leave(&mut self, ticket: Ticket, is_gone: bool) -> Option<Commands> {
        let waiter = self.by_ticket.get(&ticket.0)?;
        let may_have = matches!(waiter.state, State::Ready { .. }) || !waiter.has_begun;
        if matches!(waiter.state, State::Tried { .. }) || may_have && !is_gone {
            return None;
        }
        self.remove(ticket)
    }

    /// It is answered.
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
        self.called.remove(&waiter.place);
        if let Some(guest) = waiter.guest {
            self.guests.remove(&guest);
        }
        for key in &waiter.keys {
            if let Some(hoping) = self.claimed.get_mut(key) {
                hoping.remove(&ticket.0);
            }
            if let Some(queue) = self.queues.get_mut(key) {
                queue.remove(&waiter.place);
                if queue.is_empty() {
                    self.queues.remove(key);
                    self.claimed.remove(key);
                } else if waiter.state != State::Idle {
                    // What it was called for, or left, may be for the next one.
                    self.touched.push(key.clone());
                    self.touches += 1;
                }
            }
        }
        Some(waiter.commands)
    }

    /// All who are not being tried, in the order in which they stand, and whether there was nothing for them; they leave.
    pub(super) fn disband(&mut self) -> Vec<(Request, bool)> {
        let is_tried = |waiter: &&Waiter| matches!(waiter.state, State::Tried { .. });
        let all = self.by_ticket.iter();
        let mut places: Vec<(u64, u64)> = all
            .filter(|(_, waiter)| !is_tried(waiter))
            .map(|(ticket, waiter)| (waiter.place, *ticket))
            .collect();
        places.sort_unstable();
        let leave = |(_, ticket)| {
            let waiter = self.by_ticket.get(&ticket)?;
            let is_idle = waiter.state == State::Idle && waiter.has_begun;
            let ticket = Ticket(ticket);
            let commands = self.remove(ticket)?;
            Some((Request { ticket, commands }, is_idle))
        };
        places.into_iter().filter_map(leave).collect()
    }

    /// The sessions of that node that are not being tried.
    pub(super) fn of_node(&self, node: NodeId) -> Vec<Ticket> {
        let [first, last] = [0, u64::MAX].map(|id| Origin { node, id });
        let all = self.guests.range(first..=last);
        all.map(|(_, ticket)| Ticket(*ticket)).collect()
    }
}
