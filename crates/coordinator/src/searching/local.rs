//! Answers a short read of an index at once, on the thread of its client.
//!
//! That needs the lease of shard 0, which has the current definitions. A read of documents also needs that shard to have all keys. Any
//! other call, and any that fails, is left to a [`Searcher`](super::Searcher).

use std::sync::{Arc, OnceLock};

use base::Timestamp;
use base::spare::GRANTED_BYTES;
use engine::Reply;
use engine::argument::{is, parse_integer};
use engine::searching::{Call, Declined, LocalIndex, SHORT_STEPS};
use keyspace::ShardState;
use keyspace::indexes::{Maintained, definitions as stored};
use search::Work;
use search::index::Packed;
use search::schema::Schema;

use super::{Defaults, MayUse, Target, Verb, explanation, replies};
use crate::host::META;
use crate::replicas::{Freshness, Replicas};

/// The steps of a call beside those of its index.
const CALL_STEPS: u64 = 500;
/// The steps to check whether a user may see an index.
const LISTED_STEPS: u64 = 50;

/// What a [`LocalSearcher`] has learned about a call that it has not answered.
#[derive(Default)]
pub struct HeadStart {
    /// The call is too much work for a short request.
    pub(super) is_long: bool,
    /// An aggregation with the input of its steps.
    pub(super) rows: Option<Box<(Target, Call, Packed)>>,
    /// A definition and its schema: what the local replica of shard 0 has of the index, or else the first that the call has parsed.
    parsed: OnceLock<(Vec<u8>, Arc<Schema>)>,
}

impl HeadStart {
    /// Whether the call may finish without waiting for a shard, and so without letting other connections run.
    pub fn has_rows(&self) -> bool {
        self.rows.is_some()
    }

    /// The schema of a definition. It is parsed unless it is the known one.
    pub(super) fn schema(&self, definition: &[u8]) -> Result<Arc<Schema>, search::Error> {
        if let Some((_, schema)) = self.parsed.get().filter(|it| it.0 == definition) {
            return Ok(Arc::clone(schema));
        }
        let schema = Arc::new(stored::schema(definition)?);
        (self.parsed).get_or_init(|| (definition.to_vec(), Arc::clone(&schema)));
        Ok(schema)
    }
}

impl From<Declined> for HeadStart {
    fn from(declined: Declined) -> HeadStart {
        HeadStart {
            is_long: declined == Declined::Long,
            ..HeadStart::default()
        }
    }
}

impl From<search::Error> for HeadStart {
    fn from(_: search::Error) -> HeadStart {
        HeadStart::default()
    }
}

type Tried<T = Reply<'static>> = Result<T, HeadStart>;

/// Tries one `FT` call of a client outside a transaction. The call's arity must have been checked.
pub struct LocalSearcher<'s> {
    /// See [`Searcher::may_use`](super::Searcher::may_use).
    pub may_use: MayUse<'s>,
    /// Whether the client speaks RESP3.
    pub is_resp3: bool,
    /// The steps of the connection's calls since one of them has last waited for a shard. After [`SHORT_STEPS`], the next one does, so
    /// that a pipeline of searches lets other connections run.
    pub spent_steps: &'s mut u64,
}

impl LocalSearcher<'_> {
    /// Returns the reply. `args[0]` is the call's name.
    ///
    /// # Errors
    /// The call needs a [`Searcher`](super::Searcher), which takes this as its `head_start`.
    pub fn run(mut self, replicas: &impl Replicas, verb: Verb, args: &[&[u8]]) -> Tried {
        let spent_steps = std::mem::take(self.spent_steps);
        let is_possible = match verb {
            _ if replicas.shards() == 0 => return Err(HeadStart::default()),
            Verb::List | Verb::Explain | Verb::ExplainCli => true,
            Verb::Cursor => args.len() == 4 && is(args[1], "del"),
            Verb::Search | Verb::Aggregate | Verb::TagVals | Verb::Get | Verb::MGet => {
                replicas.slot_map().shards() == 1
            }
            _ => return Err(HeadStart::default()),
        };
        let tried = match is_possible && spent_steps < SHORT_STEPS {
            true => self.under_lease(replicas, verb, args),
            false => Err(HeadStart::default()),
        };
        match tried {
            Ok(_) => *self.spent_steps += spent_steps + CALL_STEPS,
            Err(mut head_start) if verb != Verb::List && !head_start.has_rows() => {
                let name = args[1 + usize::from(verb == Verb::Cursor)];
                head_start.parsed =
                    parsed(replicas, name).map_or_else(OnceLock::new, OnceLock::from);
                return Err(head_start);
            }
            Err(_) => {}
        }
        tried
    }

    fn under_lease(&mut self, replicas: &impl Replicas, verb: Verb, args: &[&[u8]]) -> Tried {
        let view = (replicas.read(META, Freshness::Linearizable)).ok_or(Declined::NeedsShard)?;
        if verb == Verb::Cursor {
            // A deletion cannot be repeated, so the lease is checked before it.
            let cursor = self.cursor(&view, args)?;
            let is_deleted = view.still_valid() && view.indexes.cursors.delete(cursor);
            return is_deleted
                .then_some(Reply::Ok)
                .ok_or_else(HeadStart::default);
        }
        let tried = self.answer((&view, view.now()), verb, args);
        match tried {
            _ if !view.still_valid() => Err(HeadStart::default()),
            // A large reply must wait for the budget of all clients.
            Ok(reply) if reply.size_bytes() > GRANTED_BYTES => Err(HeadStart::default()),
            tried => tried,
        }
    }

    fn answer(
        &mut self,
        (state, now): (&ShardState, Timestamp),
        verb: Verb,
        args: &[&[u8]],
    ) -> Tried {
        if verb == Verb::List {
            return self.list(state);
        }
        let defined = stored::resolve(state.settings(), args[1]).ok_or(Declined::NeedsShard)?;
        let (index, defaults) = (index_of(state, defined)?, Defaults::of(state.settings()));
        if !(self.may_use)(&index.schema.prefixes, false) {
            return Err(HeadStart::default());
        }
        if matches!(verb, Verb::Explain | Verb::ExplainCli) {
            return Ok(explanation(&index.schema, defaults.dialect, verb, args)?);
        }
        let local = LocalIndex::open(state, index, now).ok_or(Declined::NeedsShard)?;
        let call = match verb {
            Verb::Get | Verb::MGet => Call::parse(&[b"ft.search", args[1], b"*"], &index.schema)?,
            _ => defaults.parse(args, &index.schema)?.0,
        };
        let steps = SHORT_STEPS.min(call.steps_max(state.limits().request_max_steps));
        let work = &mut Work::within(steps);
        let reply = match &call {
            Call::Search(search) if verb == Verb::Search => {
                let found = local.search(&call, search.offset, work)?;
                replies::search(search, found, self.is_resp3)
            }
            Call::Search(_) => {
                let documents = local.documents(&call, &args[2..], work)?.into_iter();
                let mut each = documents.map(|it| it.map_or(Reply::Null, replies::flat));
                match verb {
                    Verb::Get => each.next().unwrap_or(Reply::Null),
                    _ => Reply::Array(each.collect()),
                }
            }
            Call::Tags(field) => {
                let tags = local.tags(*field, work)?;
                Reply::Set(tags.into_iter().map(replies::bulk).collect())
            }
            Call::Aggregate(_) => {
                let rows = local.rows(&call, work)?;
                let target = Target {
                    name: defined.0.to_owned(),
                    definition: defined.1.to_vec(),
                    schema: Arc::clone(&index.schema),
                };
                return Err(HeadStart {
                    rows: Some(Box::new((target, call, rows))),
                    ..HeadStart::default()
                });
            }
        };
        *self.spent_steps += steps - work.left();
        Ok(reply)
    }

    /// The id of the cursor that `FT.CURSOR` names, and the name of its index.
    fn cursor<'a>(&self, state: &'a ShardState, args: &[&'a [u8]]) -> Tried<(u64, &'a str)> {
        let defined = stored::resolve(state.settings(), args[2]).ok_or(Declined::NeedsShard)?;
        let may_use = (self.may_use)(&index_of(state, defined)?.schema.prefixes, false);
        let id = parse_integer(args[3]).filter(|_| may_use);
        Ok((id.ok_or(Declined::NeedsShard)?.cast_unsigned(), defined.0))
    }

    fn list(&mut self, state: &ShardState) -> Tried {
        let mut names = Vec::new();
        for defined in stored::indexes(state.settings()) {
            *self.spent_steps += LISTED_STEPS;
            if (self.may_use)(&index_of(state, defined)?.schema.prefixes, false) {
                names.push(replies::bulk(defined.0));
            }
        }
        Ok(Reply::Set(names))
    }
}

/// See [`HeadStart::parsed`].
fn parsed(replicas: &impl Replicas, name: &[u8]) -> Option<(Vec<u8>, Arc<Schema>)> {
    let view = replicas.read(META, Freshness::Estimate)?;
    let index = (view.indexes).get(stored::resolve(view.settings(), name)?.0)?;
    Some((index.definition.clone(), Arc::clone(&index.schema)))
}

/// The replica's index with that name and definition. It is created shortly after the definition is applied.
fn index_of<'s>(state: &'s ShardState, (name, definition): (&str, &[u8])) -> Tried<&'s Maintained> {
    let index = (state.indexes.get(name)).filter(|it| it.definition == definition);
    index.ok_or_else(HeadStart::default)
}
