//! Changes of indexes and aliases. Each is a change of [settings](crate::settings) on condition of their version.

use std::sync::Arc;

use base::Rng;
use commands::Reply;
use commands::argument::is;
use commands::searching::Call;
use keyspace::Settings;
use keyspace::indexes::definitions::{self as stored, setting_of_alias, setting_of_index};
use search::schema::Schema;

use super::{Outcome, REDEFINITIONS_MAX, Searcher, Stop, Target, UNKNOWN_INDEX};
use crate::settings::{self, Changes};
use crate::{Host, cross, refusals};

/// The longest name of an index or alias.
const NAME_BYTES_MAX: usize = 1024;
/// The most indexes.
const INDEXES_MAX: usize = 1024;
/// The most that all definitions and aliases take. The rest of the settings' space is for users.
const DEFINITIONS_BYTES_MAX: usize = Settings::BYTES_MAX / 2;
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

/// Whether a flush has anything to [drop](drop_all).
pub fn has_indexes(settings: &Settings) -> bool {
    stored::indexes(settings).next().is_some()
}

/// Drops all indexes and aliases, as a flush of database 0 does in Redis. The reply is `OK` or a refusal.
pub async fn drop_all(host: &impl Host, known: Arc<Settings>) -> Reply<'static> {
    let mut searcher = Searcher {
        host,
        known,
        may_use: &|_, _| true,
        is_resp3: false,
        rng: Rng::new(0),
        memory: super::Memory::default(),
    };
    for _ in 0..REDEFINITIONS_MAX {
        let indexes = stored::indexes(&searcher.known).map(|it| setting_of_index(it.0));
        let aliases = stored::aliases(&searcher.known).map(|it| setting_of_alias(it.0));
        let changes = Vec::from_iter(indexes.chain(aliases).map(|it| (it, None)));
        if changes.is_empty() {
            return Reply::Ok;
        }
        if let Ok(reply) | Err(Stop::Reply(reply)) = searcher.change(changes).await {
            return reply;
        }
        if let Err(refusal) = searcher.refresh().await {
            return refusal;
        }
    }
    refusals::reply(crate::Refusal::Busy)
}

impl<H: Host> Searcher<'_, H> {
    async fn change(&self, changes: Changes) -> Outcome {
        let added = changes
            .iter()
            .filter_map(|it| Some(it.0.len() + it.1.as_ref()?.len()));
        let present = stored::indexes(&self.known).chain(stored::aliases(&self.known));
        let present: usize = present.map(|it| it.0.len() + it.1.len()).sum();
        if added
            .max()
            .is_some_and(|it| present + it > DEFINITIONS_BYTES_MAX)
        {
            return Err(refusal(
                "ERR the definitions of indexes and aliases would exceed 512 KiB; drop some first",
            ));
        }
        let shards = self.host.routing().shards();
        let reply = settings::change_at(self.host, shards, Some(&self.known), &changes).await;
        reply.ok_or(Stop::Unless(refusals::reply(crate::Refusal::Busy)))
    }

    async fn define(&self, name: &str, args: &[&[u8]]) -> Outcome {
        self.permit(&Schema::parse(args)?, false)?;
        self.change(vec![(setting_of_index(name), Some(stored::encode(args)))])
            .await
    }

    pub(super) async fn create(&self, args: &[&[u8]]) -> Outcome {
        let name = name_of(args[1])?;
        if stored::resolve(&self.known, args[1]).is_some() {
            return Err(refusal("Index already exists"));
        }
        if stored::indexes(&self.known).count() >= INDEXES_MAX {
            return Err(refusal(
                "ERR there are 1024 indexes, which is the limit; drop one first",
            ));
        }
        self.define(name, &args[2..]).await
    }

    pub(super) async fn alter(&self, args: &[&[u8]]) -> Outcome {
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
        // An option at the front would change the last field.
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
        self.define(&target.name, &extended).await
    }

    pub(super) async fn drop_index(&mut self, args: &[&[u8]]) -> Outcome {
        let target = self.target(args[1])?;
        match args[2..] {
            [] => {}
            // Clients send an empty argument in place of an option.
            [b""] => {}
            [option] if is(option, "dd") => self.delete_documents(&target).await?,
            _ => {
                return Err(refusal(
                    "ERR syntax error; expected FT.DROPINDEX index [DD]",
                ));
            }
        }
        let aliases = stored::aliases(&self.known).filter(|it| it.1 == target.name.as_bytes());
        let names = aliases.map(|it| setting_of_alias(it.0));
        let names = names.chain([setting_of_index(&target.name)]);
        self.change(names.map(|it| (it, None)).collect()).await
    }

    /// The index stays until they are gone, so a call that has failed can be repeated.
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
        // Other clients may add documents faster than they go.
        let mut left = u64::MAX;
        while left > 0 {
            let found = self.find(target, &call, &args).await?;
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

    pub(super) async fn set_alias(&self, args: &[&[u8]], may_exist: bool) -> Outcome {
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
        self.change(vec![(setting_of_alias(alias), Some(args[2].to_vec()))])
            .await
    }

    pub(super) async fn delete_alias(&self, alias: &[u8]) -> Outcome {
        let setting = setting_of_alias(name_of(alias)?);
        self.known
            .get(&setting)
            .ok_or(refusal("Alias does not exist"))?;
        self.target(alias)?;
        self.change(vec![(setting, None)]).await
    }
}
