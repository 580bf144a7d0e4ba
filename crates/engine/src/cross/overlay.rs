//! A shard as a transaction sees it: the real keyspace, overlaid with copies of the keys that the transaction has written.
//!
//! The real keyspace is the *base*, and the copies are in the *scratch* keyspace. A *step* is one visit of a speculation to this shard (see
//! `step`).

use std::collections::{BTreeMap, BTreeSet};

use base::spare::{GRANTED_BYTES, Reservation};
use base::{Db, DbSet, Format, SlotRange, Swaps, Timestamp};
use command_spec::apply::run_within;
use command_spec::argument::parse_integer;
use command_spec::estimate::{growth, transient};
use command_spec::reply::{ELEMENT_BYTES, NO_MEMORY};
use command_spec::spec::spans_keyspace;
use command_spec::split::elements;
use command_spec::{Command, Handler, Meter, Reply, Role, Shortcut, WriteContext};
use handlers::keys::scan::parse_cursor;
use keyspace::{Budget, Expiry, Keyspace, ShardState, TierBudget};

use super::atomic_import::as_on_replica;
use super::deferred::{self, Deferred};
use super::keys_of;
use super::step::{Pending, Stop};
use crate::cold_reads::read_nested;

/// Runs commands without changing the shard. `B` is a reference to the shard's state during a step, and `()` while the overlay is saved
/// between two steps.
pub(super) struct Overlay<B> {
    base: B,
    time: Timestamp,
    /// The shard's current time. It differs from `time`, the transaction's time, when an import is speculated: that runs at a time so early
    /// that no key has expired.
    pub(super) now: Timestamp,
    /// The format that determines the available commands and value types.
    pub(super) format: Format,
    /// Created by the first write.
    scratch: Option<Box<ShardState>>,
    /// The keys for which the scratch keyspace is authoritative.
    copied: BTreeSet<(Db, Vec<u8>)>,
    /// The keys in `copied` whose values have not been copied yet.
    deferred: BTreeMap<(Db, Vec<u8>), Deferred>,
    /// The memory of the copied strings, and what the writes have added.
    bytes: usize,
    limit_bytes: usize,
    /// The node's spare memory that is reserved for the copies that a step is about to make. It is `None` when the overlay serves a shard's
    /// vote, because a vote must not depend on the memory of one replica.
    pub(super) reserved: Option<Reservation>,
    /// The overlay size that reservations of spare memory have covered so far.
    covered_bytes: usize,
    swaps: Swaps,
    /// The databases of the base that a flush hides.
    flushed: DbSet,
}

impl<B> Overlay<B> {
    /// Moves the changes onto another base.
    pub(super) fn over<N>(self, base: N) -> Overlay<N> {
        Overlay {
            base,
            time: self.time,
            now: self.now,
            format: self.format,
            scratch: self.scratch,
            copied: self.copied,
            deferred: self.deferred,
            bytes: self.bytes,
            limit_bytes: self.limit_bytes,
            reserved: None,
            covered_bytes: self.covered_bytes,
            swaps: self.swaps,
            flushed: self.flushed,
        }
    }

    /// The memory of the copies and changes, excluding key names and the arguments of deferred writes.
    pub(super) fn size_bytes(&self) -> usize {
        self.bytes + self.copied.len() * 2 * ELEMENT_BYTES
    }
}

impl<'k> Overlay<&'k ShardState> {
    pub(super) fn new(base: &'k ShardState, time: Timestamp, limit_bytes: usize) -> Self {
        Overlay {
            base,
            time,
            now: time,
            format: base.format(),
            scratch: None,
            copied: BTreeSet::new(),
            deferred: BTreeMap::new(),
            bytes: 0,
            limit_bytes,
            reserved: None,
            covered_bytes: GRANTED_BYTES,
            swaps: Swaps::default(),
            flushed: DbSet::default(),
        }
    }

    /// The base database that `db` maps to after swaps; `None` after a flush.
    fn under(&self, db: Db) -> Option<Db> {
        Some(self.swaps.origin(db)).filter(|origin| !self.flushed.contains(*origin))
    }

    fn is_copied(&self, db: Db, key: &[u8]) -> bool {
        self.copied.contains(&(db, key.to_vec()))
    }

    /// Checks that the speculation may take this much more memory, and that the node has it to spare.
    pub(super) fn check_memory(&mut self, bytes: usize) -> Result<(), Stop> {
        let total = self.bytes.saturating_add(bytes);
        if total > self.limit_bytes {
            return Err(Stop::NoMemory);
        }
        if total > self.covered_bytes {
            // Reserve ahead in large amounts, because a request for up to `GRANTED_BYTES` is always granted, and many of those would bypass
            // the limit.
            let growth = (total - self.covered_bytes).max(2 * GRANTED_BYTES);
            self.reserve(growth)?;
            self.covered_bytes += growth;
        }
        Ok(())
    }

    /// Reserves the node's spare memory for the next copies.
    pub(super) fn reserve(&mut self, bytes: usize) -> Result<(), Stop> {
        let reserve = |reserved| self.base.reserve_spare(reserved, bytes);
        match self.reserved.as_mut().is_none_or(reserve) {
            true => Ok(()),
            false => Err(Stop::NoSpare),
        }
    }

    fn scratch(&mut self) -> &mut ShardState {
        self.scratch.get_or_insert_with(|| {
            let mut scratch = Box::new(self.base.scratch(self.time));
            scratch.set_format(self.format);
            scratch
        })
    }

    /// Runs a single-shard command. It gets a fresh meter, and so the whole of `request-max-steps`, as it will at the commit.
    pub(super) fn run(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        context: WriteContext,
    ) -> Result<Reply<'static>, Stop> {
        (context.meter)
            .apart(|meter| self.run_metered(command, args, WriteContext { meter, ..context }))
    }

    fn run_metered(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        context: WriteContext,
    ) -> Result<Reply<'static>, Stop> {
        let (db, spec) = (context.db, &command.spec);
        if spans_keyspace(spec)
            && !matches!(spec.role, Role::CountKeys | Role::ListKeys | Role::PickKey)
        {
            while let Some((key, value)) = self.deferred.pop_first() {
                self.copy_deferred(&key, value, context.meter)?;
            }
        }
        if let Handler::Read(_) = command.handler {
            if spans_keyspace(spec) && self.scratch.is_some() {
                return Ok(self.read_all(command, args, context));
            }
            if self.under(db) == Some(db)
                && !keys_of(spec, db, args).any(|(db, key)| self.is_copied(db, key))
            {
                return Ok(read(self.base, command, args, context));
            }
        }
        let mut large = Vec::new();
        for (db, key) in keys_of(spec, db, args) {
            let key = (db, key.to_vec());
            self.copy(&key)?;
            large.extend(self.deferred.contains_key(&key).then_some(key));
        }
        if let Some(reply) = self.run_deferred(&large, command, args, context)? {
            return Ok(reply);
        }
        for key in &large {
            if let Some(value) = self.deferred.remove(key) {
                self.copy_deferred(key, value, context.meter)?;
            }
        }
        let reply = self.run_on_scratch(command, args, context)?;
        match (spec.role, &reply) {
            (Role::FlushAll, Reply::Ok) => self.flushed = DbSet::ALL,
            (Role::FlushDb, Reply::Ok) => self.flushed.insert(self.swaps.origin(db)),
            (Role::SwapDb, Reply::Ok) => drop(self.swap(args[1], args[2])),
            _ => {}
        }
        Ok(reply)
    }

    fn run_on_scratch(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        context: WriteContext,
    ) -> Result<Reply<'static>, Stop> {
        let now = self.now;
        let (command, context) = as_on_replica(self.scratch(), (command, args), context, now);
        let predicted = growth::predict(self.scratch(), command, context.db, args);
        self.check_memory(predicted)?;
        let free = match transient::at_commit(command, Budget::UNLIMITED) {
            Some(_) => 0,
            None if command.handler.is_write() => self.limit_bytes - self.bytes,
            None => (self.limit_bytes - self.bytes).min(self.base.memory_headroom()),
        };
        // The copies share the parts of the original values that are on disk. So if the base has a disk tier, the scratch keyspace gets a
        // tier budget too, and the same limit applies to what a command loads from disk.
        let tier = self.base.budget().tier.map(|_| TierBudget::UNLIMITED);
        let scratch = self.scratch();
        let before = scratch.data_bytes();
        transient::grant(scratch, free);
        let granted = *scratch.budget();
        scratch.set_budget(Budget { tier, ..granted });
        let reply = run_within(scratch, command, args, context, transient::limit).reply;
        scratch.set_budget(Budget::UNLIMITED);
        if reply == NO_MEMORY {
            return Err(Stop::NoMemory);
        }
        drop(scratch.take_discarded());
        let after = scratch.data_bytes();
        self.bytes = (self.bytes + after).saturating_sub(before);
        self.check_memory(0).map(|()| reply)
    }

    /// Brings a key into the scratch keyspace, unless it is there. A large value is deferred.
    fn copy(&mut self, name: &(Db, Vec<u8>)) -> Result<(), Stop> {
        let (base, (db, key)) = (self.base, name);
        let is_new = self.copied.insert(name.clone());
        let Some(from) = self.under(*db).filter(|_| is_new) else {
            return Ok(());
        };
        let entry = base
            .entry(from, key)
            .filter(|entry| entry.expires_at().is_none_or(|at| at > self.time));
        match entry {
            Some(entry) if deferred::is_large(entry) => {
                let expiry = entry.expires_at().map_or(Expiry::Clear, Expiry::At);
                self.scratch().set(*db, key, b"", expiry);
                self.deferred
                    .insert(name.clone(), Deferred::new(from, entry));
            }
            _ => {
                self.bytes +=
                    entry.map_or(0, |entry| entry.data_bytes().min(deferred::LARGE_BYTES));
                self.scratch().copy_from(base, from, *db, key);
            }
        }
        self.check_memory(0)
    }

    fn copy_deferred(
        &mut self,
        (db, key): &(Db, Vec<u8>),
        value: Deferred,
        meter: &Meter,
    ) -> Result<(), Stop> {
        self.bytes = self.bytes.saturating_sub(value.size_bytes()) + value.copy_bytes;
        self.check_memory(0)?;
        let base = self.base;
        self.scratch().copy_from(base, value.from, *db, key);
        for write in value.writes {
            meter.apart(|meter| {
                self.run_on_scratch(write.command, &write.args(), write.context(meter))
            })?;
        }
        Ok(())
    }

    /// Runs a command without copying its `large` keys, if possible.
    fn run_deferred(
        &mut self,
        large: &[(Db, Vec<u8>)],
        command: &'static Command,
        args: &[&[u8]],
        context: WriteContext,
    ) -> Result<Option<Reply<'static>>, Stop> {
        let shortcut = command.spec.shortcut;
        let reply = match large.first().and_then(|key| self.deferred.get_mut(key)) {
            None => return Ok(None),
            Some(_) if matches!(shortcut, Shortcut::IgnoresValue(holds) if holds(args)) => {
                self.run_on_scratch(command, args, context)?
            }
            Some(value) => {
                let before = value.size_bytes();
                let Some(reply) = value.answer((self.base, self.time), shortcut, args) else {
                    return Ok(None);
                };
                self.bytes += value.size_bytes() - before;
                reply
            }
        };
        for key in large.iter().filter(|_| command.handler.is_write()) {
            if reply == Reply::Ok || self.scratch().entry(key.0, &key.1).is_none() {
                // The value was replaced or removed.
                self.deferred.remove(key);
            } else if let Some(value) = self.deferred.get_mut(key) {
                value.writes.push(Pending::new(command, args, context));
            }
        }
        self.check_memory(0).map(|()| Some(reply))
    }

    fn swap(&mut self, one: &[u8], other: &[u8]) -> Option<()> {
        let db = |number| Db::among(Db::COUNT_MAX, parse_integer(number)?);
        let (one, other) = (db(one)?, db(other)?);
        self.swaps.swap(one, other);
        let swapped = |db| {
            if db == one {
                other
            } else if db == other {
                one
            } else {
                db
            }
        };
        self.copied = std::mem::take(&mut self.copied)
            .into_iter()
            .map(|(db, key)| (swapped(db), key))
            .collect();
        Some(())
    }

    /// Runs DBSIZE, KEYS, RANDOMKEY or SCAN after a write. Merges the base's reply, minus the copied keys, with the scratch keyspace's
    /// reply.
    fn read_all(
        &self,
        command: &'static Command,
        args: &[&[u8]],
        context: WriteContext,
    ) -> Reply<'static> {
        let (db, scratch) = (
            context.db,
            self.scratch.as_deref().expect("there was a write"),
        );
        let Some(under) = self.under(db) else {
            return read(scratch, command, args, context);
        };
        let of_base = |command, args: &[&[u8]]| {
            read(
                self.base,
                command,
                args,
                WriteContext {
                    db: under,
                    ..context
                },
            )
        };
        let is_visible =
            |key: &Reply<'_>| !matches!(key, Reply::Bulk(key) if self.is_copied(db, key));
        let merged = |mut keys: Vec<Reply<'static>>, copies: Vec<Reply<'static>>| {
            keys.retain(is_visible);
            keys.extend(copies);
            keys
        };
        match (command.spec.role, of_base(command, args)) {
            (Role::CountKeys, Reply::Integer(len)) => {
                let is_hidden = |(of, key): &&(Db, Vec<u8>)| {
                    *of == db && self.base.get(under, key, Timestamp::ZERO).is_some()
                };
                Reply::Integer(
                    len - self.copied.iter().filter(is_hidden).count() as i64
                        + scratch.len(db) as i64,
                )
            }
            (Role::ListKeys, Reply::Array(keys)) => Reply::Array(merged(
                keys,
                elements(read(scratch, command, args, context)),
            )),
            (Role::ScanKeys, Reply::Array(page)) if command.id == super::SCAN_PART.id => {
                let all = [args, &[b"COUNT", b"1000000000"]].concat();
                super::scan::overlaid(page, read(scratch, command, &all, context), is_visible)
            }
            (Role::ScanKeys, Reply::Array(mut page)) => {
                // The scratch keyspace's keys in a range of slots are returned with the base's last page of that range.
                let slot = parse_cursor(args[1]).and_then(Keyspace::slot_of_cursor);
                let range = self
                    .base
                    .slots
                    .map()
                    .range_at(slot.unwrap_or(SlotRange::ALL.last));
                let first = Keyspace::cursor_at(range.first).to_string();
                let end = range.next().map_or(0, Keyspace::cursor_at).to_string();
                let all = [
                    &[args[0], first.as_bytes()],
                    &args[2..],
                    &[b"COUNT", b"1000000000"],
                ]
                .concat();
                let copies = (page[0] == Reply::bulk(end.as_bytes()))
                    .then(|| elements(read(scratch, command, &all, context)).pop());
                let keys = merged(
                    page.pop().map_or(Vec::new(), elements),
                    copies.flatten().map_or(Vec::new(), elements),
                );
                page.push(Reply::Array(keys));
                Reply::Array(page)
            }
            (Role::PickKey, key) if key == Reply::Null || !is_visible(&key) => {
                let all = crate::table::by_name(b"keys").expect("KEYS is a command");
                let mut keys = elements(self.read_all(all, &[b"keys", b"*"], context));
                match keys.len() {
                    0 => Reply::Null,
                    len => keys.swap_remove((context.seed % len as u64) as usize),
                }
            }
            (_, reply) => reply,
        }
    }
}

fn read(
    state: &ShardState,
    command: &Command,
    args: &[&[u8]],
    context: WriteContext,
) -> Reply<'static> {
    let Handler::Read(run) = command.handler else {
        unreachable!("the caller has looked")
    };
    let read = |keys: &ShardState| {
        run(keys, args, context.for_read()).into_owned_within(|| transient::limit(state))
    };
    // While a log entry is applied, a vote may depend on the reply. `read_nested`, which runs a read whose values may be on disk, is then
    // avoided, because its reply may differ between replicas.
    match state.is_applying() {
        true => read(state),
        false => read_nested(state, (command, context.db, args), read),
    }
}
