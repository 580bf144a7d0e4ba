//! A shard as a transaction sees it: the real keyspace, under copies of the keys that the transaction has written.

use std::collections::{BTreeMap, BTreeSet};

use base::spare::{GRANTED_BYTES, Reservation};
use base::{Db, DbSet, Format, SlotRange, Swaps, Timestamp};
use command::apply::run_within;
use command::argument::parse_integer;
use command::estimate::{growth, transient};
use command::reply::{ELEMENT_BYTES, NO_MEMORY};
use command::spec::spans_keyspace;
use command::split::elements;
use command::{Command, Handler, Meter, Reply, Role, Shortcut, WriteContext};
use datatypes::keys::scan::parse_cursor;
use keyspace::{Budget, Expiry, Keyspace, ShardState, TierBudget};

use super::atomic_import::as_on_replica;
use super::deferred::{self, Deferred};
use super::keys_of;
use super::step::{Pending, Stop};
use crate::cold_reads::read_nested;

/// Runs commands without changing the shard. `B` borrows the shard's state, except between two steps.
pub(super) struct Overlay<B> {
    base: B,
    time: Timestamp,
    /// The real time, which an import's speculation does not run at.
    pub(super) now: Timestamp,
    /// The format whose commands and value types it has.
    pub(super) format: Format,
    /// Created by the first write.
    scratch: Option<Box<ShardState>>,
    /// The keys for which only the scratch keyspace counts.
    copied: BTreeSet<(Db, Vec<u8>)>,
    /// Those of them whose value is not copied yet.
    deferred: BTreeMap<(Db, Vec<u8>), Deferred>,
    /// The memory of the copied strings, and what the writes have added.
    bytes: usize,
    limit_bytes: usize,
    /// For the copies that a step is about to make. A vote has none: it must not depend on the memory of one replica.
    pub(super) reserved: Option<Reservation>,
    /// The size up to which the spare memory has covered its growth.
    covered_bytes: usize,
    swaps: Swaps,
    /// The databases of the base that a flush hides.
    flushed: DbSet,
}

impl<B> Overlay<B> {
    /// The same changes, over another base.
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

    /// The memory of the copies and changes, beside the names of their keys and the arguments of deferred writes.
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

    /// The database of the base that lies under this one; none after a flush.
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
            // It reserves ahead, because small amounts are always granted.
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

    /// Runs a command of one shard. As at the commit, it has the limit on work for itself.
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
        // Its copies share the cold parts of the keys, so what a command loads has the same limit.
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

    /// Runs a command without copying its `large` keys, if it can do without.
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
                // It was replaced or removed.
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

    /// DBSIZE, KEYS, RANDOMKEY or SCAN after a write: the reply of the base without the copied keys, with that of the copies.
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
                // The copies come with the last page of their range of slots.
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
    // A vote may depend on the reply.
    match state.is_applying() {
        true => read(state),
        false => read_nested(state, (command, context.db, args), read),
    }
}
