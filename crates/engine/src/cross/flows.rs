//! Multi-key commands in which data flows between shards, in terms of single-shard calls.
//!
//! Commands that move or pop an element touch only that element, and the JSON commands in `documents` touch only their paths. All other
//! commands copy their source keys to a temporary *scratch* keyspace, run their usual handler there, and write back the keys that changed.
//! The modules `partial` and `patterns` copy only the part of a source that affects the result.

use std::collections::BTreeMap;

use base::{Db, ShardId};
use command_spec::apply::run_handler;
use command_spec::argument::{has_any, is, parse_integer};
use command_spec::estimate::{cost, growth, transient};
use command_spec::spec::runs_script;
use command_spec::split::Split;
use command_spec::{Command, KeyFlags, Reach, Reply, Role, Traits, WriteContext};
use keyspace::{Class, Classes, ShardState};

use super::step::{Speculation, Stop};
use crate::internal::claim_order::CLAIM_ORDER;
use crate::internal::put::{PUT, RAW};
use crate::table::by_name;

pub(super) use self::partial::SELECTED;

/// Each key with its shard and database, and whether its value is needed.
type Keys = BTreeMap<(ShardId, Db, Vec<u8>), bool>;

type Flow = Result<Reply<'static>, Stop>;

/// One call, whose keys are in several shards.
struct Call<'c, 'k> {
    run: &'c mut Speculation<'k>,
    command: &'static Command,
    db: Db,
    args: &'c [&'c [u8]],
    scratch: ShardState,
}

pub(super) fn run(
    run: &mut Speculation<'_>,
    command: &'static Command,
    db: Db,
    args: &[&[u8]],
) -> Flow {
    let scratch = run.base.scratch(run.time);
    scratch.set_free_memory(run.base.free_memory());
    let mut call = Call {
        run,
        command,
        db,
        args,
        scratch,
    };
    match command.spec.role {
        Role::MoveElement => call.move_element(),
        Role::MoveMember => call.move_member(),
        Role::PopFirst => call.pop_first(),
        Role::ReadStreams => call.read_streams(),
        Role::GetDocuments => call.get_documents(),
        Role::SetDocuments => call.set_documents(),
        _ => match call.selection() {
            Some((source, destination)) => call.store_selection(source, destination),
            None => call.on_copies(),
        },
    }
}

/// An upper bound on the bytes of this shard's data that the call reads in one step of its speculation, which is one visit to this shard.
pub(super) fn effort(command: &Command, db: Db, args: &[&[u8]], state: &ShardState) -> usize {
    let spec = &command.spec;
    if runs_script(spec)
        || matches!(spec.split, Split::ByPattern | Split::ByCursor)
        || matches!(spec.reach, Reach::Product)
    {
        return usize::MAX;
    }
    if matches!(spec.role, Role::GetDocuments | Role::SetDocuments) {
        return cost::of(command, args, state, db);
    }
    let takes_one = matches!(
        spec.role,
        Role::MoveElement | Role::MoveMember | Role::PopFirst
    );
    if takes_one && !has_any(args, &["count"]) {
        return 0;
    }
    let entries = spec
        .key_positions(args)
        .filter_map(|key| state.entry(db, args[key]));
    entries.map(|entry| entry.memory_bytes() * 8).sum()
}

fn named(name: &[u8]) -> &'static Command {
    by_name(name).expect("flows call known commands")
}

/// Ends the flow if the reply is an error.
macro_rules! checked {
    ($reply:expr) => {
        match $reply {
            error @ Reply::Error(_) => return Ok(error),
            reply => reply,
        }
    };
}

// Declared after `checked!`, which these modules use.
mod documents;
mod partial;
mod patterns;

impl Call<'_, '_> {
    fn shard_of(&self, key: &[u8]) -> ShardId {
        self.run.slots.owner_of_key(key)
    }

    fn ask(&mut self, args: &[&[u8]]) -> Flow {
        self.run.call(named(args[0]), self.db, args)
    }

    fn stage(&mut self, args: &[&[u8]]) -> Result<(), Stop> {
        self.run
            .stage(self.shard_of(args[1]), named(args[0]), self.db, args)
    }

    fn on_scratch(&mut self, command: &'static Command, db: Db, args: &[&[u8]]) -> Reply<'static> {
        let context = WriteContext::new(db, self.run.time, self.run.seed, self.run.meter);
        run_handler(&mut self.scratch, command, args, context).reply
    }

    fn check_memory(&mut self, more_bytes: usize) -> Result<(), Stop> {
        let bytes = self.scratch.data_bytes().saturating_add(more_bytes);
        self.run.staged.overlay.check_memory(bytes)
    }

    /// Runs the call on the scratch keyspace. While that is empty, this validates the arguments and gives the reply for absent keys.
    fn dry_run(&mut self) -> Reply<'static> {
        self.on_scratch(self.command, self.db, self.args)
    }

    fn move_element(&mut self) -> Flow {
        let (args, nothing) = (self.args, checked!(self.dry_run()));
        let (from_left, to_left) = match args {
            [_, _, _, from, to, ..] => (is(from, "left"), is(to, "left")),
            _ => (false, true),
        };
        let Reply::Bulk(element) =
            checked!(self.ask(&[b"lindex", args[1], if from_left { b"0" } else { b"-1" }])?)
        else {
            return Ok(nothing);
        };
        checked!(self.ask(&[b"llen", args[2]])?);
        self.stage(&[if to_left { b"lpush" } else { b"rpush" }, args[2], &element])?;
        self.stage(&[if from_left { b"lpop" } else { b"rpop" }, args[1]])?;
        Ok(Reply::Bulk(element))
    }

    fn move_member(&mut self) -> Flow {
        let (source, destination, member) = (self.args[1], self.args[2], self.args[3]);
        if checked!(self.ask(&[b"scard", source])?) == Reply::ZERO {
            return Ok(Reply::ZERO);
        }
        let is_member = self.ask(&[b"sismember", source, member])?;
        checked!(self.ask(&[b"scard", destination])?);
        if is_member == Reply::ONE {
            self.stage(&[b"srem", source, member])?;
            self.stage(&[b"sadd", destination, member])?;
        }
        Ok(is_member)
    }

    fn pop_first(&mut self) -> Flow {
        let (args, spec, nothing) = (self.args, &self.command.spec, checked!(self.dry_run()));
        let keys: Vec<usize> = spec.key_positions(args).collect();
        for key in &keys {
            if self.ask(&[b"exists", args[*key]])? == Reply::ONE {
                let mut call = [
                    &args[..keys[0]],
                    &[args[*key]],
                    &args[keys[0] + keys.len()..],
                ]
                .concat();
                if spec.counts_keys() {
                    call[keys[0] - 1] = b"1";
                }
                return self.run.call(self.command, self.db, &call);
            }
        }
        Ok(nothing)
    }

    fn read_streams(&mut self) -> Flow {
        let (command, args) = (self.command, self.args);
        let keys: Vec<usize> = command.spec.key_positions(args).collect();
        let narrowed =
            |key: usize| [&args[..keys[0]], &[args[key], args[key + keys.len()]]].concat();
        let group = handlers::streams::blocking::group(args).filter(|_| command.handler.is_write());
        // A group read changes its streams, so no stream may be read unless all can be. First create the streams and the group on the
        // scratch keyspace, so that the dry run checks only the arguments.
        for key in keys.iter().filter(|_| group.is_some()) {
            let create = [
                b"xgroup",
                &b"create"[..],
                args[*key],
                group.unwrap_or_default(),
                b"0",
                b"mkstream",
            ];
            self.on_scratch(named(b"xgroup"), self.db, &create);
        }
        let nothing = self.dry_run();
        // The handler checks each key before that key's id, so the order of errors matters. Find the first key that would fail, make it
        // fail on the scratch keyspace too, and let the handler choose the error.
        for key in keys
            .iter()
            .filter(|_| group.is_some() || nothing.is_error())
        {
            let key = args[*key];
            let probe = match group {
                Some(group) => self.ask(&[b"xpending", key, group, b"-", b"+", b"1"])?,
                None => self.ask(&[b"xlen", key])?,
            };
            if let Reply::Error(error) = probe {
                let spoil: &[&[u8]] = match error.starts_with("WRONGTYPE") {
                    true => &[b"set", key, b""],
                    false => &[b"del", key],
                };
                self.on_scratch(named(spoil[0]), self.db, spoil);
                return Ok(self.dry_run());
            }
        }
        let nothing = checked!(nothing);
        let mut found = Vec::new();
        for key in &keys {
            if let Reply::ByKey(entries) =
                checked!(self.run.call(command, self.db, &narrowed(*key))?)
            {
                found.extend(entries);
            }
        }
        Ok(if found.is_empty() {
            nothing
        } else {
            Reply::ByKey(found)
        })
    }

    fn on_copies(&mut self) -> Flow {
        let (args, spec) = (self.args, &self.command.spec);
        let mut keys = Keys::new();
        for (key, flags) in spec.keys_of(args) {
            let db = self
                .destination_db()
                .filter(|_| key == 2)
                .unwrap_or(self.db);
            *keys
                .entry((self.shard_of(args[key]), db, args[key].to_vec()))
                .or_default() |= !flags.contains(KeyFlags::OW);
        }
        checked!(match spec.role {
            Role::Intersect | Role::Subtract if self.run.copies_parts => self.fetch_parts(&keys)?,
            _ => self.fetch(&keys)?,
        });
        if spec.split == Split::ByPattern {
            checked!(self.fetch_reached(&keys)?);
        }
        let time = self.run.time;
        let versions: Vec<_> = keys
            .keys()
            .map(|(_, db, key)| self.scratch.version(*db, key, time))
            .collect();
        let predicted = growth::predict(&self.scratch, self.command, self.db, args);
        self.check_memory(predicted)?;
        // Reserve memory for the result and its DUMP payload. The staged copies of the payload later replace the scratch keyspace.
        let payload_bytes = predicted.max(self.scratch.data_bytes());
        (self.run.staged.overlay).reserve(predicted + payload_bytes)?;
        transient::grant(&mut self.scratch, super::step::memory_limit(self.run.base));
        self.scratch.events.want(Classes::ALL);
        let reply = self.dry_run();
        let (notices, mut puts) = (self.scratch.events.take(), Vec::new());
        for ((shard, db, key), version) in keys.keys().zip(versions) {
            let events = notices.iter().filter(|notice| {
                (notice.db, &notice.key) == (*db, key) && notice.class != Class::New
            });
            let mut events = Vec::from_iter(events.map(|notice| notice.event.as_bytes().to_vec()));
            let is_unchanged = match (version, self.scratch.version(*db, key, time)) {
                (keyspace::Version::Absent(_), keyspace::Version::Absent(_)) => true,
                (before, after) => before == after,
            };
            if is_unchanged && events.is_empty() {
                continue;
            }
            let extra = self.beside_payload(key, |call, command, args| {
                Ok(call.on_scratch(command, *db, args))
            })?;
            events.extend(extra);
            let expires_at =
                match self.on_scratch(named(b"pexpiretime"), *db, &[b"pexpiretime", key]) {
                    Reply::Integer(millis) => millis.to_string(),
                    _ => unreachable!("PEXPIRETIME returns an integer"),
                };
            let payload = match checked!(self.on_scratch(named(b"dump"), *db, &[b"dump", key])) {
                Reply::Bulk(payload) => payload.into_owned(),
                _ => Vec::new(),
            };
            let mut put = vec![b"put".to_vec(), key.clone(), expires_at.into(), payload];
            put.extend(events);
            puts.push((*shard, *db, put));
        }
        self.scratch = self.run.base.scratch(time);
        for (shard, db, put) in puts {
            let args = Vec::from_iter(put.iter().map(Vec::as_slice));
            self.run.stage(shard, &PUT, db, &args)?;
        }
        Ok(reply)
    }

    /// Encodes the state of a key that its DUMP payload lacks, as an extra argument of [`PUT`]: a string's `raw` encoding, or a stream's
    /// claim order (the order in which `XREADGROUP CLAIM` takes pending entries of the same delivery time). `read` runs a command on the
    /// keyspace that has the key.
    fn beside_payload(
        &mut self,
        key: &[u8],
        read: impl Fn(&mut Self, &'static Command, &[&[u8]]) -> Flow,
    ) -> Result<Option<Vec<u8>>, Stop> {
        let encoding = read(self, named(b"object"), &[b"object", b"encoding", key])?;
        if encoding == Reply::bulk(b"stream")
            && self.run.copies_claim_order
            && let Reply::Bulk(order) = read(self, &CLAIM_ORDER, &[b"claim-order", key])?
        {
            return Ok(Some(order.to_vec()));
        }
        Ok((encoding == Reply::bulk(RAW)).then(|| RAW.to_vec()))
    }

    /// The database that the `DB` option of COPY names.
    fn destination_db(&self) -> Option<Db> {
        let options = self
            .args
            .get(3..)
            .filter(|_| self.command.spec.has(Traits::OTHER_DB))?;
        let number = options.windows(2).rfind(|pair| is(pair[0], "db"))?[1];
        Db::among(self.run.base.db_count(), parse_integer(number)?)
    }

    /// Copies keys to the scratch keyspace, shard by shard. A value that is not needed is replaced by an empty string.
    fn fetch(&mut self, keys: &Keys) -> Flow {
        for ((_, db, key), needs_value) in keys {
            let Reply::Integer(expires_at @ -1..) =
                self.run
                    .call(named(b"pexpiretime"), *db, &[b"pexpiretime", key])?
            else {
                continue;
            };
            let payload = match needs_value {
                true => checked!(self.run.call(named(b"dump"), *db, &[b"dump", key])?),
                false => Reply::Bulk(rdb::Writer::of_string(b"").into()),
            };
            let Reply::Bulk(payload) = payload else {
                continue;
            };
            let extra = match needs_value {
                true => self
                    .beside_payload(key, |call, command, args| call.run.call(command, *db, args))?,
                false => None,
            };
            let (expires_at, extra) = (expires_at.to_string(), extra.unwrap_or_default());
            checked!(self.on_scratch(
                &PUT,
                *db,
                &[b"put", key, expires_at.as_bytes(), &payload, &extra]
            ));
            self.check_memory(0)?;
        }
        Ok(Reply::Ok)
    }
}
