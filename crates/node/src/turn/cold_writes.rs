//! Keeps a sole voter from logging a write that needs a *damaged* value: one that was moved to disk and cannot be read back (ADR 61).
//!
//! No other replica can apply such an entry, so the node would have to stop. Therefore:
//! 1. A write is proposed only after the values of its declared keys were read from the disk.
//! 2. Once any disk read has failed, a client's write that may need the disk first runs outside the log, as a [`Trial`](shard::Trial).
//!    If it reads a damaged value, it is rolled back and refused. The votes of cross-shard transactions and imports cannot be rolled
//!    back, so they are refused if the value of one of their declared keys is damaged.

use std::collections::BTreeMap;

use base::Db;
use engine::blocking::{ENDS, FINDS, TAKE, Wait};
use engine::cross::{GUARD, is_batched, runs_script, spans_keyspace};
use engine::import::IMPORT;
use engine::transaction::EXEC;
use engine::{Command, cold, damaged};
use keyspace::tier::{Damage, Fetch, Fetches, WARM_BYTES, take_damage};
use keyspace::{Entry, ShardState};
use shard::{Commands, Effects, Request, Shard};

/// The limit on the values that are fetched ahead for queued writes: at this size, later requests are not scanned for cold values yet.
/// It also limits the fetches of a single request.
const WINDOW_BYTES: usize = 8 << 20;

/// The disk reads that the queued writes of a sole voter wait for.
#[derive(Default)]
pub(super) struct ColdWrites {
    /// The fetches of the requests in the last scan, by ticket. Holding them keeps the values in memory for when the writes are applied.
    scanned: BTreeMap<u64, Fetches>,
    /// The ticket of the first request whose fetches are not done.
    blocked: Option<u64>,
    /// The last trial may have renamed a damaged value, so no request is checked before the trial's entry is applied.
    follows_trial: bool,
}

impl ColdWrites {
    /// Leaves in `writes` only the requests that may be proposed now. Refuses those that need a damaged value, and returns those that
    /// must stay queued.
    pub(super) fn screen(
        &mut self,
        writes: &mut Vec<Request>,
        shard: &mut Shard,
        state: &ShardState,
        effects: &mut Effects,
    ) -> Vec<Request> {
        self.follows_trial &= !shard.may_try_out();
        if self.follows_trial {
            return std::mem::take(writes);
        }
        let ready = self.fetch(writes, state, effects);
        let mut later = writes.split_off(ready);
        shard.check_for_damage(state);
        if shard.damage().is_none() {
            return later;
        }
        let mut ready = std::mem::take(writes).into_iter();
        while let Some(mut request) = ready.next() {
            // Drop the request's fetches: if a failed one were kept, the client's retry would fail too, without reading the disk again.
            let _fetched = self.scanned.remove(&request.ticket.0);
            if can_be_tried(&request.commands) && needs_trial(&request.commands, state) {
                request.commands.set_trial();
                (self.blocked, self.follows_trial) = (None, true);
                later.splice(..0, [request].into_iter().chain(ready));
                break;
            }
            match declared_damage(&request.commands, state) {
                Some(damage) => Shard::refuse_damaged(request, damaged(&damage, None), effects),
                None => writes.push(request),
            }
        }
        later
    }

    /// Starts the fetches of new requests. Returns how many requests at the front have all their values.
    fn fetch(&mut self, writes: &[Request], state: &ShardState, effects: &mut Effects) -> usize {
        let (mut before, mut bytes) = (std::mem::take(&mut self.scanned), 0);
        let mut ready = 0;
        self.blocked = None;
        for Request { ticket, commands } in writes {
            let fetches = match before.remove(&ticket.0) {
                Some(fetches) => fetches,
                None if bytes >= WINDOW_BYTES => break,
                None => {
                    let fetches = declared_misses(commands, state);
                    effects.fetches.extend(fetches.iter().cloned());
                    fetches
                }
            };
            bytes += fetches.size_bytes();
            if self.blocked.is_none() && !fetches.iter().all(Fetch::is_done) {
                self.blocked = Some(ticket.0);
            }
            ready += usize::from(self.blocked.is_none());
            if self.blocked.is_some() || fetches.size_bytes() > 0 {
                self.scanned.insert(ticket.0, fetches);
            }
        }
        ready
    }

    /// Whether the first write waits for the disk.
    pub(super) fn is_fetching(&self) -> bool {
        let fetches = self.blocked.and_then(|ticket| self.scanned.get(&ticket));
        fetches.is_some_and(|it| !it.iter().all(Fetch::is_done))
    }

    /// Whether the first of these requests waits for a fetch or an apply. The end of either triggers a turn.
    pub(super) fn holds(&self, shard: &Shard, requests: &[Request]) -> bool {
        shard.is_leader()
            && requests[0].commands.has_writes()
            && !requests[0].commands.is_trial()
            && (self.is_fetching() || self.follows_trial && !shard.may_try_out())
    }

    /// Frees the fetched values. Call it at a tick at which no request waits.
    pub(super) fn release(&mut self) {
        (self.scanned, self.blocked) = (BTreeMap::new(), None);
    }
}

fn entries<'s>(
    (command, db, args): (&Command, Db, &[&[u8]]),
    state: &'s ShardState,
) -> impl Iterator<Item = Entry<'s>> {
    (command.spec.key_positions(args)).filter_map(move |key| state.entry(db, args[key]))
}

fn declared_misses(commands: &Commands, state: &ShardState) -> Fetches {
    let mut all = Fetches::default();
    commands.for_each(|command, db, args| {
        all.extend_within(&cold::misses(command, args, state, db), WINDOW_BYTES);
        if command.spec.key_positions(args).next().is_none()
            || cold::is_ready(command, args, state, db)
        {
            return;
        }
        // Also fetch large values ahead. Otherwise the job that applies the write would read them itself, and hold them in memory twice.
        let whole = entries((command, db, args), state).filter_map(|it| it.extent());
        for extent in whole.filter(|it| it.size_bytes() > WARM_BYTES) {
            if state.has_spare(3 * extent.size_bytes()) {
                all.extend_within(&[extent.fetch()], WINDOW_BYTES);
            }
        }
    });
    take_damage();
    all
}

/// The damage, if any, in the values of the request's declared keys. Always `None` for the commit of a cross-shard transaction, which
/// must not be refused because other shards may have committed already.
fn declared_damage(commands: &Commands, state: &ShardState) -> Option<Damage> {
    if !commands.commits() {
        commands.for_each(|command, db, args| drop(cold::misses(command, args, state, db)));
    }
    take_damage()
}

/// Whether the commands can run as a trial, which requires that the undo log can roll back all their writes.
fn can_be_tried(commands: &Commands) -> bool {
    let mut can = true;
    commands.for_each_write(|command, _, args| {
        can &= [GUARD.id, TAKE.id, FINDS.id, ENDS.id].contains(&command.id)
            || is_batched(command, args) && command.id != IMPORT.id
            || Wait::of(command, args).is_some();
    });
    can
}

/// Whether a request may read or rename a cold value.
fn needs_trial(commands: &Commands, state: &ShardState) -> bool {
    let mut needs = false;
    commands.for_each(|command, db, args| {
        let is_cold = |it: Entry<'_>| it.extent().is_some() || it.has_cold_parts();
        needs |= [EXEC.id, TAKE.id].contains(&command.id)
            || runs_script(&command.spec)
            || spans_keyspace(&command.spec)
            || !cold::is_ready(command, args, state, db)
            || entries((command, db, args), state).any(is_cold);
    });
    needs
}
