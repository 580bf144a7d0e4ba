//! The single keyspace that the cluster must be equal to.

use std::collections::{BTreeMap, BTreeSet};

use base::{Db, Timestamp};
use engine::blocking::TAKE;
use engine::{Handler, Meter, ReadContext, Reply, WriteContext, apply, by_name};
use keyspace::{Kind, ShardState, SnapshotLoader, Version};

use super::replies::Value;
use crate::op::Words;
use crate::table::{self, Request};

/// A key with its database.
pub(super) type Key = (Db, Vec<u8>);

/// The expiry time and the value of each live key.
pub(crate) type Content = BTreeMap<Key, (Option<Timestamp>, Value)>;

type Field = (Value, Value, Option<Timestamp>);

/// Each request brings its own time, because the clocks of shards differ. So its stamp stays zero, and it never sweeps.
pub(crate) struct Model(ShardState);

/// The facts about a key that the checks across requests need. It may have expired.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct KeyState {
    pub(super) version: Version,
    pub(super) watched: Version,
    pub(super) may_expire: bool,
    pub(super) is_hash: bool,
}

/// The databases of the workload.
fn databases() -> impl Iterator<Item = Db> {
    Db::first(2)
}

fn read(keyspace: &ShardState, db: Db, args: &[&[u8]], now: Timestamp) -> Reply<'static> {
    let Some(Handler::Read(read)) = by_name(args[0]).map(|command| command.handler) else {
        unreachable!("the oracle reads with known commands");
    };
    read(
        keyspace,
        args,
        ReadContext::new(db, now, 0, &Meter::default()),
    )
    .into_owned()
}

/// The live fields of a hash with their values and expiry times, in the order of their names.
fn fields(keyspace: &ShardState, db: Db, key: &[u8], now: Timestamp) -> Option<Vec<Field>> {
    let hash = keyspace.hash(db, key, now).ok()??;
    let Reply::Map(all) = read(keyspace, db, &[b"hgetall", key], now) else {
        unreachable!("HGETALL returns a map");
    };
    let field = |(name, value): &(Reply<'_>, Reply<'_>)| {
        let Reply::Bulk(bytes) = name else {
            unreachable!("fields are strings");
        };
        let expiry = hash.get_with_expiry(bytes).and_then(|(_, expiry)| expiry);
        (Value::plain(name), Value::plain(value), expiry)
    };
    let mut fields: Vec<Field> = all.iter().map(field).collect();
    fields.sort();
    Some(fields)
}

/// The value of a key without its encoding, which a copy between shards chooses anew as RESTORE does.
fn value(keyspace: &ShardState, db: Db, key: &[u8], now: Timestamp) -> Value {
    let Some(kind) = keyspace.get(db, key, now).map(|entry| entry.kind()) else {
        return Value::Nil;
    };
    let field = |(name, value, expiry): Field| {
        let expiry = expiry.map_or(-1, |at| at.millis().cast_signed());
        Value::List(vec![name, value, Value::Integer(expiry)])
    };
    let read = |args: &[&[u8]]| Value::plain(&read(keyspace, db, args, now));
    let value = match kind {
        Kind::String => read(&[b"get", key]),
        Kind::List => read(&[b"lrange", key, b"0", b"-1"]),
        Kind::Set => read(&[b"sort_ro", key, b"alpha"]),
        Kind::SortedSet => read(&[b"zrange", key, b"0", b"-1", b"withscores"]),
        Kind::Stream | Kind::Extension => read(&[b"dump", key]),
        Kind::Hash => {
            let fields = fields(keyspace, db, key, now).into_iter().flatten();
            Value::List(fields.map(field).collect())
        }
    };
    Value::List(vec![Value::Integer(kind as i64), value])
}

/// The same for a DUMP payload.
pub(super) fn dumped(payload: &[u8], now: Timestamp) -> Value {
    let (mut model, db) = (Model(ShardState::new(0)), Db::default());
    let words = [&b"restore"[..], b"key", b"0", payload].map(Vec::from);
    assert_eq!(model.call(db, &words.into(), now), Reply::Ok);
    value(&model.0, db, b"key", now)
}

/// The keys of a shard or of the model.
pub(super) fn content(keyspace: &ShardState, now: Timestamp) -> Content {
    let mut content = Content::new();
    for db in databases() {
        keyspace.for_each(db, now, &mut |entry| {
            let found = (entry.expires_at(), value(keyspace, db, entry.key(), now));
            content.insert((db, entry.key().to_vec()), found);
        });
    }
    content
}

impl Model {
    /// It has the scripts that sessions load.
    pub(crate) fn new(hash_seed: u64) -> Model {
        let mut model = Model(ShardState::new(hash_seed));
        for load in table::loads() {
            let reply = model.run(Db::default(), &Request::Call(load), Timestamp::ZERO);
            assert!(!reply.is_error(), "{reply:?}");
        }
        model
    }

    pub(super) fn copy(&mut self) -> Model {
        let (mut bytes, mut loader) = (Vec::new(), SnapshotLoader::new());
        self.0.begin_snapshot();
        while !self.0.snapshot_step(usize::MAX, &mut bytes) {}
        loader.feed(&bytes).expect("the snapshot is new");
        Model(loader.finish().expect("the snapshot is whole"))
    }

    /// Runs a request at that time. A blocking command does not wait.
    pub(crate) fn run(&mut self, db: Db, request: &Request, time: Timestamp) -> Reply<'static> {
        let commands = request.commands();
        let mut replies = commands.iter().map(|words| self.call(db, words, time));
        match request {
            Request::Multi(_) => Reply::Array(replies.collect()),
            _ => replies.next().expect("it is one command"),
        }
    }

    /// Runs a client's command, or a [`TAKE`] that serves a blocked one.
    pub(super) fn call(&mut self, db: Db, words: &Words, stamp: Timestamp) -> Reply<'static> {
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let (command, seed) = (by_name(args[0]).unwrap_or(&TAKE), 0);
        self.0.at_time(stamp, |keyspace| {
            apply(
                keyspace,
                command,
                &args,
                WriteContext::new(db, stamp, seed, &Meter::default()),
            )
            .reply
        })
    }

    /// Removes what has expired of a key by that time.
    pub(super) fn sweep(&mut self, (db, key): &Key, time: Timestamp) {
        let fields = fields(&self.0, *db, key, Timestamp::ZERO).unwrap_or_default();
        self.0.at_time(time, |state| state.remove_expired(*db, key));
        for (name, ..) in fields.iter().filter(|it| it.2.is_some_and(|at| at <= time)) {
            if let Value::Text(name) = name {
                self.call(
                    *db,
                    &vec![b"hdel".to_vec(), key.clone(), name.clone()],
                    Timestamp::ZERO,
                );
            }
        }
    }

    pub(crate) fn content(&self, now: Timestamp) -> Content {
        content(&self.0, now)
    }

    pub(super) fn keys(&self) -> BTreeMap<Key, KeyState> {
        let (mut keys, zero) = (BTreeMap::new(), Timestamp::ZERO);
        for db in databases() {
            self.0.for_each(db, zero, &mut |entry| {
                let state = KeyState {
                    version: match entry.kind() {
                        // Without the change of its encoding.
                        Kind::Hash => self.0.watch(db, entry.key(), zero),
                        _ => self.0.version(db, entry.key(), zero),
                    },
                    watched: self.0.watch(db, entry.key(), zero),
                    may_expire: self.0.first_expiry(db, entry.key()).is_some(),
                    is_hash: entry.kind() == Kind::Hash,
                };
                keys.insert((db, entry.key().to_vec()), state);
            });
        }
        keys
    }

    /// The times at which a key or a hash field expires.
    pub(super) fn expiries(&self) -> BTreeSet<Timestamp> {
        let (mut times, zero) = (BTreeSet::new(), Timestamp::ZERO);
        for db in databases() {
            self.0.for_each(db, zero, &mut |entry| {
                let fields = fields(&self.0, db, entry.key(), zero).unwrap_or_default();
                times.extend(fields.into_iter().filter_map(|field| field.2));
                times.extend(entry.expires_at());
            });
        }
        times
    }
}
