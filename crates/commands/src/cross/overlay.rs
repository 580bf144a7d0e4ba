//! A shard as a transaction sees it: the real keyspace, under copies of the keys that the transaction has written.

use std::collections::BTreeSet;

use base::{Db, Timestamp};
use keyspace::Keyspace;

use super::{keys_of, spans_keyspace};
use crate::argument::parse_integer;
use crate::table::run_handler;
use crate::{Command, Handler, ReadContext, Reply, WriteContext};

/// Runs commands without changing the shard.
pub(super) struct Overlay<'k> {
    base: &'k Keyspace,
    time: Timestamp,
    /// Created by the first write.
    scratch: Option<Box<Keyspace>>,
    /// The keys for which only the scratch keyspace counts.
    copied: BTreeSet<(Db, Vec<u8>)>,
    /// The database of the base that lies under each one; none after a flush.
    under: Vec<Option<Db>>,
}

impl<'k> Overlay<'k> {
    pub(super) fn new(base: &'k Keyspace, time: Timestamp) -> Overlay<'k> {
        Overlay {
            base,
            time,
            scratch: None,
            copied: BTreeSet::new(),
            under: Db::all().map(Some).collect(),
        }
    }

    fn under(&self, db: Db) -> Option<Db> {
        self.under[usize::from(db.number())]
    }

    fn is_copied(&self, db: Db, key: &[u8]) -> bool {
        self.copied.contains(&(db, key.to_vec()))
    }

    /// Runs a command of one shard.
    pub(super) fn run(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        context: WriteContext,
    ) -> Reply<'static> {
        let (db, spec) = (context.db, &command.spec);
        if let Handler::Read(_) = command.handler {
            if spans_keyspace(spec) && self.scratch.is_some() {
                return self.read_all(command, args, context);
            }
            if self.under(db) == Some(db)
                && !keys_of(spec, db, args).any(|(db, key)| self.is_copied(db, key))
            {
                return read(self.base, command, args, context);
            }
        }
        let (base, time) = (self.base, self.time);
        let scratch = self
            .scratch
            .get_or_insert_with(|| Box::new(base.scratch(time)));
        for (db, key) in keys_of(spec, db, args) {
            if self.copied.insert((db, key.to_vec()))
                && let Some(from) = self.under[usize::from(db.number())]
            {
                scratch.copy_from(base, from, db, key);
            }
        }
        let reply = run_handler(scratch, command, args, context).reply;
        match (spec.name, &reply) {
            ("flushall", Reply::Ok) => self.under.fill(None),
            ("flushdb", Reply::Ok) => self.under[usize::from(db.number())] = None,
            ("swapdb", Reply::Ok) => drop(self.swap(args[1], args[2])),
            _ => {}
        }
        reply
    }

    fn swap(&mut self, one: &[u8], other: &[u8]) -> Option<()> {
        let db = |number| Db::new(parse_integer(number)?.try_into().ok()?).ok();
        let (one, other) = (db(one)?, db(other)?);
        self.under.swap(one.number().into(), other.number().into());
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
        match (command.spec.name, of_base(command, args)) {
            ("dbsize", Reply::Integer(len)) => {
                let is_hidden = |(of, key): &&(Db, Vec<u8>)| {
                    *of == db && self.base.get(under, key, Timestamp::ZERO).is_some()
                };
                Reply::Integer(
                    len - self.copied.iter().filter(is_hidden).count() as i64
                        + scratch.len(db) as i64,
                )
            }
            ("keys", Reply::Array(keys)) => Reply::Array(merged(
                keys,
                elements(read(scratch, command, args, context)),
            )),
            ("scan", Reply::Array(mut page)) => {
                // The copies come with the shard's last page.
                let all = [&[args[0], b"0"], &args[2..], &[b"COUNT", b"1000000000"]].concat();
                let copies = (page[0] == Reply::bulk(b"0"))
                    .then(|| elements(read(scratch, command, &all, context)).pop());
                let keys = merged(
                    page.pop().map_or(Vec::new(), elements),
                    copies.flatten().map_or(Vec::new(), elements),
                );
                page.push(Reply::Array(keys));
                Reply::Array(page)
            }
            ("randomkey", key) if key == Reply::Null || !is_visible(&key) => {
                let all = crate::by_name(b"keys").expect("KEYS is a command");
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
    keyspace: &Keyspace,
    command: &Command,
    args: &[&[u8]],
    context: WriteContext,
) -> Reply<'static> {
    let Handler::Read(run) = command.handler else {
        unreachable!("the caller has looked")
    };
    run(
        keyspace,
        args,
        ReadContext {
            db: context.db,
            now: context.stamp,
            random: context.seed,
        },
    )
    .into_owned()
}

pub(super) fn elements(reply: Reply<'static>) -> Vec<Reply<'static>> {
    match reply {
        Reply::Array(replies) => replies,
        _ => Vec::new(),
    }
}
