//! Changes of indexes and aliases. Each is a change of [settings](crate::settings) that applies only if those still have the version that
//! this node knows.

use std::sync::Arc;

use base::spare::Spare;
use base::{Feature, Rng};
use engine::Reply;
use engine::argument::is;
use engine::searching::Call;
use keyspace::Settings;
use keyspace::indexes::definitions::{self as stored, setting_of_alias, setting_of_index};
use search::schema::Schema;

use super::{Outcome, REDEFINITIONS_MAX, Searcher, Stop, Target, UNKNOWN_INDEX, Verb};
use crate::cross::{self, TransactionHost};
use crate::refusals;
use crate::settings::{self, Changes};

/// The longest name of an index or alias.
const NAME_BYTES_MAX: usize = 1024;
/// The most indexes.
const INDEXES_MAX: usize = 100_000;
/// Before format 5: the most indexes, and the most bytes of index and alias definitions.
const FORMAT4_MAX: (usize, usize) = (1024, Settings::BYTES_MAX / 2);
/// Beyond the index count of [`FORMAT4_MAX`], a new index needs this much spare memory on the client's node. Even an empty index costs
/// every replica memory and startup time.
const SPARE_BYTES: usize = 16 << 20;
/// `FT.DROPINDEX DD` finds and deletes this many keys at a time.
const DELETED_KEYS: &[u8] = b"10000";

const fn refusal(text: &'static str) -> Stop {
    Stop::Reply(refusals::text(text))
}

fn name_of(arg: &[u8]) -> Outcome<&str> {
    let name = str::from_utf8(arg)
        .ok()
        .filter(|it| it.len() <= NAME_BYTES_MAX);
    name.ok_or(refusal(
        "ERR the name of an index or alias must be UTF-8 of at most 1024 bytes",
    ))
}

/// Whether any search index is defined. If so, a flush of database 0 must call `drop_all`.
pub fn has_indexes(settings: &Settings) -> bool {
    stored::indexes(settings).next().is_some()
}

/// Drops all indexes and aliases, as a flush of database 0 does in Redis. The reply is `OK` or a refusal.
pub async fn drop_all(host: &impl TransactionHost, known: Arc<Settings>) -> Reply<'static> {
    let mut searcher = Searcher::unrestricted(host, known);
    for _ in 0..REDEFINITIONS_MAX {
        let indexes = stored::indexes(&searcher.known).map(|it| setting_of_index(it.0));
        let aliases = stored::aliases(&searcher.known).map(|it| setting_of_alias(it.0));
        let changes = Vec::from_iter(indexes.chain(aliases).map(|it| (it, None)));
        if changes.is_empty() {
            return Reply::Ok;
        }
        if let Ok(reply) | Err(Stop::Reply(reply)) = searcher.commit(changes).await {
            return reply;
        }
        if let Err(refusal) = searcher.refresh().await {
            return refusal;
        }
    }
    refusals::reply(shard::Refusal::Busy)
}

impl<'s, H: TransactionHost> Searcher<'s, H> {
    /// One that may use all indexes.
    pub(super) fn unrestricted(host: &'s H, known: Arc<Settings>) -> Self {
        Searcher {
            host,
            known,
            may_use: &|_, _| true,
            is_resp3: false,
            rng: Rng::new(0),
            memory: super::Memory::default(),
            head_start: super::HeadStart::default(),
        }
    }

    fn require_upgrade(&self, otherwise: &'static str) -> Outcome<()> {
        let has_it = self.host.has_feature(Feature::ManyIndexes);
        has_it.then_some(()).ok_or(refusal(otherwise))
    }

    /// The changes of the known settings that a call asks for.
    pub(super) fn changes(&self, verb: Verb, args: &[&[u8]]) -> Outcome<Changes> {
        let changes = match verb {
            Verb::Create => self.create(args)?,
            Verb::Alter => self.alter(args)?,
            Verb::DropIndex => self.removal(args)?,
            Verb::AliasAdd | Verb::AliasUpdate => {
                self.set_alias(args, verb == Verb::AliasUpdate)?
            }
            Verb::AliasDel => self.delete_alias(args[1])?,
            _ => unreachable!("{verb:?} changes no definition"),
        };
        let added = changes
            .iter()
            .filter_map(|it| Some(it.0.len() + it.1.as_ref()?.len()));
        let bytes = added
            .max()
            .map_or(0, |it| it + stored::size_bytes(&self.known));
        if bytes > FORMAT4_MAX.1 {
            self.require_upgrade(
                "ERR more than 512 KiB of index definitions need format 5; upgrade all nodes first",
            )?;
        }
        if bytes > stored::BYTES_MAX {
            return Err(refusal(
                "ERR the definitions of indexes and aliases would exceed 8 MiB; drop some first",
            ));
        }
        Ok(changes)
    }

    /// Makes changes, unless the settings are no longer the known ones.
    pub(super) async fn commit(&self, changes: Changes) -> Outcome {
        let shards = self.host.routing().shards();
        let reply = settings::change_at(self.host, shards, Some(&self.known), &changes).await;
        reply.ok_or(Stop::Unless(refusals::reply(shard::Refusal::Busy)))
    }

    fn define(&self, name: &str, args: &[&[u8]]) -> Outcome<Changes> {
        let schema = Schema::parse(args)?;
        self.permit(&schema, false)?;
        if schema.indexes_all.is_some() {
            self.require_upgrade("ERR INDEXALL needs format 5; upgrade all nodes first")?;
        }
        Ok(vec![(setting_of_index(name), Some(stored::encode(args)))])
    }

    fn create(&self, args: &[&[u8]]) -> Outcome<Changes> {
        let name = name_of(args[1])?;
        if stored::resolve(&self.known, args[1]).is_some() {
            return Err(refusal("Index already exists"));
        }
        let count = stored::count(&self.known);
        if count >= FORMAT4_MAX.0 {
            self.require_upgrade(
                "ERR more than 1024 indexes need format 5; upgrade all nodes first",
            )?;
            if (self.host.spare().and_then(Spare::bytes)).is_some_and(|it| it < SPARE_BYTES) {
                return Err(refusal(
                    "OOM this node has no memory for more indexes; drop some, or add memory",
                ));
            }
        }
        if count >= INDEXES_MAX {
            return Err(refusal(
                "ERR there are 100000 indexes, which is the limit; drop one first",
            ));
        }
        self.define(name, &args[2..])
    }

    fn alter(&self, args: &[&[u8]]) -> Outcome<Changes> {
        let target = self.target(args[1])?;
        match args[2..] {
            [schema, add, _, ..] if is(schema, "schema") && is(add, "add") => {}
            [option, ..] if is(option, "skipinitialscan") => {
                return Err(refusal(
                    "ERR SKIPINITIALSCAN is not supported: an index always has all its keys",
                ));
            }
            _ => {
                return Err(refusal(
                    "ERR syntax error; expected FT.ALTER index SCHEMA ADD field ...",
                ));
            }
        }
        let extended = [&stored::arguments(&target.definition), &args[4..]].concat();
        // The new arguments must begin with a field. If they began with an option, it would silently change the index's last existing
        // field.
        let schema = Schema::parse(&extended)?;
        if schema
            .fields
            .get(target.schema.fields.len())
            .is_none_or(|it| it.identifier.text != args[4])
        {
            return Err(refusal(
                "ERR syntax error; expected a field after SCHEMA ADD",
            ));
        }
        self.define(&target.name, &extended)
    }

    pub(super) async fn drop_index(&mut self, args: &[&[u8]]) -> Outcome {
        let changes = self.removal(args)?;
        if args.get(2).is_some_and(|it| is(it, "dd")) {
            let target = self.target(args[1])?;
            self.delete_documents(&target).await?;
        }
        self.commit(changes).await
    }

    /// Removes an index with its aliases.
    fn removal(&self, args: &[&[u8]]) -> Outcome<Changes> {
        let target = self.target(args[1])?;
        match args[2..] {
            [] => {}
            // Some clients send an empty argument when `DD` is not wanted.
            [b""] => {}
            [option] if is(option, "dd") => {}
            _ => {
                return Err(refusal(
                    "ERR syntax error; expected FT.DROPINDEX index [DD]",
                ));
            }
        }
        let aliases = stored::aliases(&self.known).filter(|it| it.1 == target.name.as_bytes());
        let names = aliases.map(|it| setting_of_alias(it.0));
        let names = names.chain([setting_of_index(&target.name)]);
        Ok(names.map(|it| (it, None)).collect())
    }

    /// Deletes an index's documents. The index stays until they are gone, so a failed call can be repeated.
    async fn delete_documents(&mut self, target: &Target) -> Outcome<()> {
        self.permit(&target.schema, true)?;
        let name = target.name.as_bytes();
        let args = [
            b"ft.search",
            name,
            b"*",
            b"nocontent",
            b"limit",
            b"0",
            DELETED_KEYS,
        ];
        let call = Call::parse(&args, &target.schema)?;
        // Delete at most as many documents as the searches have counted: other clients may add documents faster than they are deleted.
        let mut left = u64::MAX;
        while left > 0 {
            let found = self.find(target, &call, &args).await?.found;
            left = left
                .min(found.total)
                .saturating_sub(found.hits.len() as u64);
            let keys = Vec::from_iter(found.hits.iter().map(|it| &it.key[..]));
            let reply = cross::unlink(self.host, self.rng.draw(), &keys).await;
            if reply.is_error() {
                return Err(Stop::Reply(reply));
            }
        }
        Ok(())
    }

    fn set_alias(&self, args: &[&[u8]], may_exist: bool) -> Outcome<Changes> {
        let (alias, target) = (name_of(args[1])?, self.target(args[2])?);
        if target.name.as_bytes() != args[2] {
            return Err(Stop::Reply(UNKNOWN_INDEX));
        }
        match stored::resolve(&self.known, args[1]) {
            None => {}
            Some((name, _)) if name == alias => {
                return Err(refusal("Alias conflicts with an existing index name"));
            }
            Some(_) if may_exist => drop(self.target(args[1])?),
            Some(_) => return Err(refusal("Alias already exists")),
        }
        Ok(vec![(setting_of_alias(alias), Some(args[2].to_vec()))])
    }

    fn delete_alias(&self, alias: &[u8]) -> Outcome<Changes> {
        let setting = setting_of_alias(name_of(alias)?);
        self.known
            .get(&setting)
            .ok_or(refusal("Alias does not exist"))?;
        self.target(alias)?;
        Ok(vec![(setting, None)])
    }
}
