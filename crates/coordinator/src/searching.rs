//! The `FT` commands (ADR 57).
//!
//! - `definitions` changes indexes and aliases, which are settings.
//! - `defaults` applies the `search-*` settings to a call.
//! - `local` answers short reads on the client's thread, if it can.
//! - `rounds` reads an index on all shards at one moment.
//! - `merged` combines the hits of the shards.
//! - `memory` reserves memory for the hits and their copies.
//! - `aggregation` runs the steps of `FT.AGGREGATE`, and its cursors.
//! - `documents` reads and deletes documents by key, and `profile` times a search.
//! - `queued` runs `FT` commands in `MULTI`, and `edits` the consecutive writes of a pipeline.
//! - `replies` and `description` build the replies.
//!
//! A call starts with the index definitions that its node knows, which may be outdated. Each shard checks that it has the same definition.
//! After a mismatch, the call fetches the current definitions from shard 0, and starts again.

mod aggregation;
mod defaults;
mod definitions;
mod description;
mod documents;
mod edits;
mod local;
mod memory;
mod merged;
mod profile;
mod queued;
mod replies;
mod rounds;

use std::sync::Arc;

use base::{Feature, Rng};
use engine::Reply;
use engine::searching::{Call, DEFINITIONS};
use keyspace::Settings;
use keyspace::indexes::definitions as stored;
use search::query::QueryOptions;
use search::schema::Schema;
use shard::Refusal;

pub use defaults::Defaults;
pub use definitions::{drop_all, has_indexes};
pub use edits::{Edit, run_edits};
pub use local::{HeadStart, LocalSearcher};
pub use memory::Memory;
pub use queued::{Prepared, Waiting};

use self::merged::Merged;
use crate::cross::TransactionHost;
use crate::host::{META, call};
use crate::refusals;

const UNKNOWN_INDEX: Reply<'static> = refusals::text("Unknown index name");
/// How often a call starts again because its index was redefined.
const REDEFINITIONS_MAX: u32 = 100;

/// The settings of shard 0, which has the current definitions.
///
/// # Errors
/// The error reply, if shard 0 is unavailable.
pub async fn current_definitions(host: &impl TransactionHost) -> Result<Settings, Reply<'static>> {
    settings_of(call(host, META, &DEFINITIONS, &[]).await)
}

fn settings_of(reply: Reply<'static>) -> Result<Settings, Reply<'static>> {
    match reply {
        Reply::Bulk(encoded) => {
            Settings::decode(&encoded).map_err(|error| Reply::error(format_args!("ERR {error}")))
        }
        refusal => Err(refusal),
    }
}

/// A command of the query engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the command of its name")]
pub enum Verb {
    Create,
    Alter,
    DropIndex,
    AliasAdd,
    AliasUpdate,
    AliasDel,
    List,
    Info,
    Search,
    Aggregate,
    TagVals,
    Explain,
    ExplainCli,
    Cursor,
    Get,
    MGet,
    Profile,
    Del,
}

/// Whether the client's user may use the command on all keys with these prefixes. The flag is true if the command also deletes them.
pub type MayUse<'m> = &'m dyn Fn(&[Vec<u8>], bool) -> bool;

/// Runs one `FT` call of a client. The call's arity must have been checked.
pub struct Searcher<'s, H> {
    /// The client's node.
    pub host: &'s H,
    /// The settings as this node knows them.
    pub known: Arc<Settings>,
    /// The permissions of the client's user.
    pub may_use: MayUse<'s>,
    /// Whether the client speaks RESP3, in which replies have other shapes.
    pub is_resp3: bool,
    /// Generates ids and nonces.
    pub rng: Rng,
    /// The call's memory reservation, initially empty.
    pub memory: Memory,
    /// What a [`LocalSearcher`] has left, if it has tried the call.
    pub head_start: HeadStart,
}

/// Why a call has no result.
enum Stop {
    Reply(Reply<'static>),
    /// An error that may be due to outdated index definitions. The call fetches the current ones, and returns the error only if they are
    /// the same.
    Unless(Reply<'static>),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Stop {
        Stop::Reply(refusals::reply(refusals::without_effect(refusal)))
    }
}

impl From<search::Error> for Stop {
    fn from(error: search::Error) -> Stop {
        Stop::Unless(Reply::error(error))
    }
}

type Outcome<T = Reply<'static>> = Result<T, Stop>;

/// An index that the client may use.
struct Target {
    name: String,
    definition: Vec<u8>,
    schema: Arc<Schema>,
}

impl<H: TransactionHost> Searcher<'_, H> {
    /// Runs the call. `args[0]` is its name.
    pub async fn run(mut self, verb: Verb, args: &[&[u8]]) -> Reply<'static> {
        if let Some((target, call, rows)) = self.head_start.rows.take().map(|it| *it)
            && self.memory.add(self.host, rows.unpacked_bytes as usize)
            && let Ok(merged) = Merged::whole(&call, rows)
        {
            let outcome = self.reply(&target, &call, merged).await;
            let (Ok(reply) | Err(Stop::Reply(reply) | Stop::Unless(reply))) = outcome;
            return reply;
        }
        // The commands listed here ask the shards, which notice an outdated definition. All others must fetch the current definitions
        // first.
        let needs_refresh = !matches!(
            verb,
            Verb::Search
                | Verb::Aggregate
                | Verb::TagVals
                | Verb::Info
                | Verb::Get
                | Verb::MGet
                | Verb::Profile
        ) && (verb != Verb::Cursor || !self.cursors_check_definitions());
        let attempt = async |it: &mut Self| it.attempt(verb, args).await;
        let (Ok(reply) | Err(reply)) = self.with_definitions(needs_refresh, attempt).await;
        reply
    }

    /// Repeats an attempt until it has run with the current definitions.
    async fn with_definitions<T>(
        &mut self,
        mut needs_refresh: bool,
        attempt: impl AsyncFn(&mut Self) -> Outcome<T>,
    ) -> Result<T, Reply<'static>> {
        let mut unless = None;
        for _ in 0..REDEFINITIONS_MAX {
            if needs_refresh {
                match (self.refresh().await, unless.take()) {
                    (Err(refusal), _) | (Ok(false), Some(refusal)) => return Err(refusal),
                    _ => {}
                }
            }
            match attempt(self).await {
                Ok(result) => return Ok(result),
                Err(Stop::Reply(reply)) => return Err(reply),
                Err(Stop::Unless(reply)) => (unless, needs_refresh) = (Some(reply), true),
            }
        }
        Err(refusals::text(
            "TRYAGAIN other clients keep changing the indexes or settings",
        ))
    }

    /// Fetches the settings of shard 0. Returns whether they differ from the known ones.
    async fn refresh(&mut self) -> Result<bool, Reply<'static>> {
        let version = self.known.version().to_string();
        let args = (self.host.has_feature(Feature::ManyIndexes)).then_some(version.as_bytes());
        let settings = match call(self.host, META, &DEFINITIONS, args.as_slice()).await {
            Reply::Ok => return Ok(false),
            reply => settings_of(reply)?,
        };
        let is_new = settings.version() != self.known.version();
        self.known = Arc::new(settings);
        Ok(is_new)
    }

    async fn attempt(&mut self, verb: Verb, args: &[&[u8]]) -> Outcome {
        match verb {
            Verb::DropIndex => self.drop_index(args).await,
            Verb::Create | Verb::Alter | Verb::AliasAdd | Verb::AliasUpdate | Verb::AliasDel => {
                self.commit(self.changes(verb, args)?).await
            }
            Verb::List => {
                let names = stored::indexes(&self.known).map(|it| it.0.as_bytes());
                let names = names.filter(|name| self.target(name).is_ok());
                Ok(Reply::Set(names.map(replies::bulk).collect()))
            }
            Verb::Info => {
                let target = self.target(args[1])?;
                let parts = self.describe(&target, args).await?;
                Ok(description::reply(&target, &parts, self.is_resp3))
            }
            Verb::Search | Verb::Aggregate | Verb::TagVals => {
                let target = self.target(args[1])?;
                let defaults = Defaults::of(&self.known);
                let (call, args) = defaults.parse(args, &target.schema)?;
                let merged = self.find(&target, &call, &args).await?;
                self.reply(&target, &call, merged).await
            }
            Verb::Explain | Verb::ExplainCli => {
                let (target, dialect) = (self.target(args[1])?, Defaults::of(&self.known).dialect);
                Ok(explanation(&target.schema, dialect, verb, args)?)
            }
            Verb::Cursor => self.use_cursor(args).await,
            Verb::Get => Ok(self.documents(args[1], &args[2..]).await?.remove(0)),
            Verb::MGet => Ok(Reply::Array(self.documents(args[1], &args[2..]).await?)),
            Verb::Del => self.delete_document(args).await,
            Verb::Profile => self.profile(args).await,
        }
    }

    async fn reply(&mut self, target: &Target, call: &Call, merged: Merged) -> Outcome {
        match call {
            Call::Search(search) => Ok(replies::search(search, merged.found, self.is_resp3)),
            Call::Aggregate(it) => self.aggregate(target, (it, call), merged).await,
            Call::Tags(_) => Ok(Reply::Set(
                merged
                    .found
                    .hits
                    .into_iter()
                    .map(|it| replies::bulk(it.key))
                    .collect(),
            )),
        }
    }

    /// The index of that name or alias.
    fn target(&self, name: &[u8]) -> Outcome<Target> {
        let (name, definition) =
            stored::resolve(&self.known, name).ok_or(Stop::Unless(UNKNOWN_INDEX))?;
        let schema = self.head_start.schema(definition)?;
        self.permit(&schema, false)?;
        Ok(Target {
            name: name.to_owned(),
            definition: definition.to_vec(),
            schema,
        })
    }

    fn permit(&self, schema: &Schema, deletes: bool) -> Outcome<()> {
        (self.may_use)(&schema.prefixes, deletes).then_some(()).ok_or(Stop::Unless(refusals::text(
            "NOPERM this user has no permissions to access all keys with the prefixes of the index",
        )))
    }
}

/// The reply to `FT.EXPLAIN` or `FT.EXPLAINCLI`. The other options of `FT.SEARCH` do not change a query's meaning, so they are skipped.
fn explanation(
    schema: &Schema,
    dialect: u8,
    verb: Verb,
    args: &[&[u8]],
) -> Result<Reply<'static>, search::Error> {
    let (query, mut args, mut options) = (args[2], &args[3..], QueryOptions::new(dialect));
    while !args.is_empty() {
        if !options.take(&mut args)? {
            args = &args[1..];
        }
    }
    let text = options.parse(query, schema)?.explain(schema);
    Ok(match verb {
        Verb::Explain => replies::bulk(text),
        _ => Reply::Array(text.split('\n').map(replies::bulk).collect()),
    })
}
