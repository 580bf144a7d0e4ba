//! Cross-shard commands that avoid copying a large source.
//!
//! A command that stores a *selection* of one key, such as `ZRANGESTORE`, runs on the source's shard, and only the result is copied. An
//! intersection or a difference copies the one source that bounds its result, and *probes* the far larger sources: it only looks up the
//! copied members there. A count with a `LIMIT` tries samples first.

use std::collections::{BTreeMap, BTreeSet};

use base::DoubleText;
use command_spec::apply::run_handler;
use command_spec::argument::{is, owned, parse_integer};
use command_spec::estimate::transient;
use command_spec::split::elements;
use command_spec::{
    Command, Flags, Growth, Handler, KeyFlags, KeySpec, Loads, ReadContext, Reply, Role, Spec,
    WriteContext, codec,
};
use handlers::sort::has_patterns;
use keyspace::{Class, Classes, ShardState};

use super::{Call, Flow, Keys, named};
use crate::cross::{decode, step};
use crate::internal::put::PUT;

/// A source with up to this many members is copied as soon as its size is known.
const SMALL: i64 = 128;
/// A source is probed instead of copied if it is not small and has this many times more members than must be looked up.
const PROBED_FACTOR: i64 = 4;

/// Runs a command that stores a selection, without storing it. Its arguments are the source, the destination and the encoded
/// command. Returns an error, or the command's reply and, unless the result is empty, its DUMP payload and the names of its events.
pub(in crate::cross) static SELECTED: Command = Spec {
    name: "selected",
    arity: 4,
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO)],
    ..Spec::EMPTY
}
.command(680, Handler::Read(selected))
.loading(Loads::Unknown);

fn selected(state: &ShardState, args: &[&[u8]], context: ReadContext) -> Reply<'static> {
    let (db, destination, mut call) = (context.db, args[2], Vec::new());
    let Some((command, _)) = decode(&mut { args[3] }, &mut call) else {
        return crate::cross::protocol::MALFORMED;
    };
    let context = WriteContext::new(db, context.now, context.random, context.meter);
    let mut scratch = state.scratch(context.stamp);
    scratch.set_free_memory(state.free_memory());
    scratch.copy_from(state, db, db, args[1]);
    transient::grant(&mut scratch, step::memory_limit(state));
    scratch.events.want(Classes::ALL);
    let reply = run_handler(&mut scratch, command, &call, context).reply;
    if reply.is_error() {
        return reply;
    }
    let mut notices = scratch.events.take();
    notices.retain(|notice| notice.key == destination && notice.class != Class::New);
    match run_handler(
        &mut scratch,
        named(b"dump"),
        &[b"dump", destination],
        context,
    )
    .reply
    {
        Reply::Null => Reply::Array(vec![reply]),
        payload @ Reply::Bulk(_) => {
            let events = notices.iter().map(|notice| owned(notice.event.as_bytes()));
            Reply::Array([reply, payload].into_iter().chain(events).collect())
        }
        refusal => refusal,
    }
}

impl Call<'_, '_> {
    /// The positions of the source and the destination, if the call stores a selection and reads no other key.
    pub(super) fn selection(&self) -> Option<(usize, usize)> {
        let (spec, args) = (&self.command.spec, self.args);
        let Growth::Selection(source) = spec.growth else {
            return None;
        };
        let mut others = spec.key_positions(args).filter(|key| *key != source);
        let destination = others.next().filter(|_| others.next().is_none())?;
        (self.run.copies_parts && !has_patterns(spec, args) && args[source] != args[destination])
            .then_some((source, destination))
    }

    pub(super) fn store_selection(&mut self, source: usize, destination: usize) -> Flow {
        let (source, destination, mut call) =
            (self.args[source], self.args[destination], Vec::new());
        codec::encode(&mut call, self.command.id, self.db, &self.args[1..]);
        let args: [&[u8]; 4] = [b"selected", source, destination, &call];
        let mut parts = elements(checked!(self.run.call(&SELECTED, self.db, &args)?)).into_iter();
        let reply = parts.next().unwrap_or(Reply::Null);
        // Read the destination, so that the transaction's validation detects a write to it that is later than the transaction's time.
        self.ask(&[b"exists", destination])?;
        let stored: Vec<Vec<u8>> = parts.filter_map(bytes_of).collect();
        if stored.is_empty() {
            self.stage(&[b"del", destination])?;
        } else {
            let mut put: Vec<&[u8]> = vec![b"put", destination, b"-1"];
            put.extend(stored.iter().map(Vec::as_slice));
            self.run
                .stage(self.shard_of(destination), &PUT, self.db, &put)?;
        }
        Ok(reply)
    }

    /// Like [`Call::fetch`], but copies from a large source only the members that may be in the result.
    pub(super) fn fetch_parts(&mut self, keys: &Keys) -> Flow {
        // The size of each source, and whether it is sorted.
        let (mut sizes, mut later) = (BTreeMap::new(), Keys::new());
        for (name @ (_, _, key), is_source) in keys {
            let kind = match is_source {
                true => self.ask(&[b"type", key])?,
                false => Reply::Null,
            };
            let size = match kind {
                Reply::Simple("set") => self.ask(&[b"scard", key])?,
                Reply::Simple("zset") => self.ask(&[b"zcard", key])?,
                _ => Reply::ZERO,
            };
            let size = if let Reply::Integer(size) = size {
                size
            } else {
                0
            };
            if *is_source {
                sizes.insert(&key[..], (size, kind == Reply::Simple("zset")));
            }
            match size > SMALL {
                true => drop(later.insert(name.clone(), true)),
                // For a value of another type, a placeholder is enough.
                false => drop(checked!(
                    self.fetch(&Keys::from([(name.clone(), size > 0)]))?
                )),
            }
        }
        let (args, spec) = (self.args, &self.command.spec);
        let sources = spec
            .keys_of(args)
            .filter(|(_, flags)| !flags.contains(KeyFlags::OW));
        let mut sources = sources.map(|(key, _)| args[key]);
        let bound = match spec.role {
            Role::Intersect => sources.min_by_key(|key| sizes[key].0),
            _ => sources.next(),
        };
        let Some(bound) = bound else {
            return self.fetch(&later);
        };
        if self.sample(bound, &sizes)? {
            return Ok(Reply::Ok);
        }
        let threshold = SMALL.max(PROBED_FACTOR * sizes[bound].0);
        later.retain(|(_, _, key), _| sizes[&key[..]].0 <= threshold);
        checked!(self.fetch(&later)?);
        let (probed, copied): (BTreeSet<i64>, BTreeSet<i64>) =
            (sizes.values().map(|it| it.0)).partition(|size| *size > threshold);
        if probed.is_empty() {
            return Ok(Reply::Ok);
        }
        let members = self.on_scratch(
            named(b"sort_ro"),
            self.db,
            &[b"sort_ro", bound, b"by", b"nosort"],
        );
        if transient::is_too_large(&members) {
            return Err(step::Stop::NoMemory);
        }
        let members: BTreeSet<Vec<u8>> =
            elements(members).into_iter().filter_map(bytes_of).collect();
        for (_, _, key) in keys.keys() {
            let Some((size, is_sorted)) = sizes.get(&key[..]).filter(|it| it.0 > threshold) else {
                continue;
            };
            // The handler adds scores in the order of the sources' sizes, which affects rounding. So each partial copy is padded to a
            // length that keeps that order.
            let len = *copied.last().unwrap_or(&0) as usize + probed.range(..=*size).count();
            checked!(self.probe(key, *is_sorted, &members, len)?);
        }
        Ok(Reply::Ok)
    }

    /// For a count with a `LIMIT`: looks up growing samples of `bound` in all sources. Returns whether a sample reached the limit, in which
    /// case that sample stays in the scratch keyspace.
    fn sample(
        &mut self,
        bound: &[u8],
        sizes: &BTreeMap<&[u8], (i64, bool)>,
    ) -> Result<bool, step::Stop> {
        let (spec, (size, is_sorted)) = (&self.command.spec, sizes[bound]);
        let options = spec
            .key_positions(self.args)
            .last()
            .map_or(0, |key| key + 1);
        let limit = match self.args[options..] {
            [.., option, limit] if spec.role == Role::Intersect && is(option, "LIMIT") => {
                parse_integer(limit)
            }
            _ => None,
        };
        let Some(limit @ 1..) = limit else {
            return Ok(false);
        };
        let name: &[u8] = if is_sorted {
            b"zrandmember"
        } else {
            b"srandmember"
        };
        let mut count = SMALL.max(limit.saturating_mul(2));
        while count <= size / PROBED_FACTOR {
            let members = elements(self.ask(&[name, bound, count.to_string().as_bytes()])?);
            let members = BTreeSet::from_iter(members.into_iter().filter_map(bytes_of));
            let mut is_whole = true;
            for (key, (_, is_sorted)) in sizes {
                is_whole &= !self
                    .probe(key, *is_sorted, &members, members.len())?
                    .is_error();
            }
            if is_whole && self.dry_run() == Reply::Integer(limit) {
                return Ok(true);
            }
            for key in sizes.keys() {
                self.on_scratch(named(b"del"), self.db, &[b"del", key]);
            }
            count *= PROBED_FACTOR;
        }
        Ok(false)
    }

    /// Copies the `members` that a source contains to the scratch keyspace, padded with filler members up to `len`.
    fn probe(
        &mut self,
        key: &[u8],
        is_sorted: bool,
        members: &BTreeSet<Vec<u8>>,
        len: usize,
    ) -> Flow {
        let name: &[u8] = if is_sorted { b"zmscore" } else { b"smismember" };
        let mut call = vec![name, key];
        call.extend(members.iter().map(Vec::as_slice));
        let found = match members.is_empty() {
            true => Vec::new(),
            false => elements(checked!(self.ask(&call)?)),
        };
        let found = members
            .iter()
            .zip(found)
            .filter_map(|(member, reply)| match reply {
                Reply::Double(score) => Some((member.clone(), score)),
                reply => (reply == Reply::ONE).then(|| (member.clone(), 1.0)),
            });
        let fillers = (0_u64..).map(|number| format!("filler {number}").into_bytes());
        let fillers = fillers
            .filter(|it| !members.contains(it))
            .map(|it| (it, 0.0));
        for (member, score) in found.chain(fillers).take(len) {
            match is_sorted {
                true => {
                    let score = DoubleText::new(score);
                    self.on_scratch(
                        named(b"zadd"),
                        self.db,
                        &[b"zadd", key, score.as_bytes(), &member],
                    )
                }
                false => self.on_scratch(named(b"sadd"), self.db, &[b"sadd", key, &member]),
            };
        }
        self.check_memory(0).map(|()| Reply::Ok)
    }
}

fn bytes_of(reply: Reply<'static>) -> Option<Vec<u8>> {
    match reply {
        Reply::Bulk(bytes) => Some(bytes.into_owned()),
        _ => None,
    }
}
