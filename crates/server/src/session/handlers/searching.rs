//! The commands of the query engine. [`coordinator::searching`] runs them.

mod config;

use std::sync::Arc;

use base::{Rng, ShardId};
use coordinator::acl::User;
use coordinator::searching::{self, HeadStart, LocalSearcher, Prepared, Searcher, Verb, Waiting};
use coordinator::{Replicas, refusals};
use engine::{Categories, Flags, Reply, Role, Spec};
use resp::Protocol;

use super::argument::refusal;
use super::{CONTAINER, SessionCommand, help_of, run_subcommand, specs};
use crate::session::{Deferred, Session};
use crate::shared::CoreServer;

/// The categories of the commands that return documents.
const READING: Categories = Categories::SEARCH.with(Categories::READ);
const SLOW_AND_DANGEROUS: Categories = Categories::SLOW.with(Categories::DANGEROUS);

const READ: Spec = Spec {
    flags: Flags::READONLY.with(Flags::MODULE).with(Flags::NOSCRIPT),
    categories: Categories::SEARCH,
    group: "search",
    since: "8.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

const WRITE: Spec = Spec {
    flags: Flags::WRITE.with(Flags::MODULE).with(Flags::NOSCRIPT),
    role: Role::DefineIndex,
    ..READ
};

/// The spec and handler of a command that [`Searcher`] runs as that [`Verb`].
macro_rules! command {
    ($verb:ident, $like:ident { $($field:ident: $value:expr),* $(,)? }) => {
        SessionCommand {
            spec: Spec { $($field: $value,)* ..$like },
            run: |session, args| ask(session, Verb::$verb, args),
        }
    };
}

pub(super) const COMMANDS: &[SessionCommand] = &[
    command!(
        Create,
        WRITE {
            name: "ft.create",
            flags: WRITE.flags.with(Flags::DENYOOM),
            arity: -5,
            summary: "Creates an index of hashes or JSON documents.",
            complexity: "O(1), and O(N) in the background for N existing keys",
            syntax: "index [ON <HASH | JSON>] [PREFIX count prefix [prefix ...]] [option [option ...]] SCHEMA field [field ...]",
        }
    ),
    command!(
        Alter,
        WRITE {
            name: "ft.alter",
            flags: WRITE.flags.with(Flags::DENYOOM),
            arity: -6,
            summary: "Adds fields to an index, which is then built again.",
            complexity: "O(1), and O(N) in the background for N existing keys",
            syntax: "index SCHEMA ADD field [field ...]",
        }
    ),
    command!(
        DropIndex,
        WRITE {
            name: "ft.dropindex",
            role: Role::DropIndex,
            arity: -2,
            categories: Categories::SEARCH.with(SLOW_AND_DANGEROUS),
            summary: "Drops an index, and with DD deletes its documents.",
            complexity: "O(1), or O(N) for N deleted documents",
            syntax: "index [DD]",
        }
    ),
    command!(
        AliasAdd,
        WRITE {
            name: "ft.aliasadd",
            arity: 3,
            summary: "Gives an index another name.",
            syntax: "alias index",
        }
    ),
    command!(
        AliasUpdate,
        WRITE {
            name: "ft.aliasupdate",
            arity: 3,
            summary: "Creates an alias, or moves it to another index.",
            syntax: "alias index",
        }
    ),
    command!(
        AliasDel,
        WRITE {
            name: "ft.aliasdel",
            arity: 2,
            summary: "Deletes an alias.",
            syntax: "alias",
        }
    ),
    command!(
        List,
        READ {
            name: "ft._list",
            arity: 1,
            categories: Categories::SEARCH
                .with(Categories::ADMIN)
                .with(Categories::SLOW),
            summary: "Returns the names of the indexes.",
            complexity: "O(N) for N indexes",
        }
    ),
    command!(
        Info,
        READ {
            name: "ft.info",
            arity: 2,
            summary: "Returns the definition, size and progress of an index.",
            syntax: "index",
        }
    ),
    command!(
        Search,
        READ {
            name: "ft.search",
            categories: READING,
            role: Role::SearchIndex,
            arity: -3,
            summary: "Returns the documents that match a query.",
            complexity: "O(N) for N matches",
            syntax: "index query [option [option ...]]",
        }
    ),
    command!(
        Aggregate,
        READ {
            name: "ft.aggregate",
            categories: READING,
            role: Role::SearchIndex,
            arity: -3,
            summary: "Groups, transforms and sorts the documents that match a query.",
            complexity: "O(N*log(N)) for N matches",
            syntax: "index query [step [step ...]]",
        }
    ),
    command!(
        TagVals,
        READ {
            name: "ft.tagvals",
            categories: READING.with(SLOW_AND_DANGEROUS),
            role: Role::SearchIndex,
            arity: 3,
            summary: "Returns the distinct tags of a field.",
            complexity: "O(N) for N tags",
            syntax: "index field",
        }
    ),
    command!(
        Explain,
        READ {
            name: "ft.explain",
            arity: -3,
            summary: "Returns how a query is understood.",
            syntax: "index query [option [option ...]]",
        }
    ),
    command!(
        ExplainCli,
        READ {
            name: "ft.explaincli",
            arity: -3,
            summary: "Returns how a query is understood, line by line.",
            syntax: "index query [option [option ...]]",
        }
    ),
    command!(
        Profile,
        READ {
            name: "ft.profile",
            flags: READ.flags.with(Flags::NO_MULTI),
            arity: -5,
            categories: READING,
            summary: "Runs a search or an aggregation, and also returns the times of its phases.",
            complexity: "O(N) for N matches",
            syntax: "index <SEARCH | AGGREGATE> [LIMITED] QUERY query [option [option ...]]",
        }
    ),
    command!(
        Get,
        READ {
            name: "ft.get",
            flags: READ.flags.with(Flags::NO_MULTI),
            arity: 3,
            categories: READING.with(Categories::ADMIN),
            summary: "Returns a document if the index has it.",
            syntax: "index document",
        }
    ),
    command!(
        MGet,
        READ {
            name: "ft.mget",
            flags: READ.flags.with(Flags::NO_MULTI),
            arity: -3,
            categories: READING.with(Categories::ADMIN),
            summary: "Returns those of the documents that the index has.",
            complexity: "O(N) for N documents",
            syntax: "index document [document ...]",
        }
    ),
    command!(
        Del,
        WRITE {
            name: "ft.del",
            flags: WRITE.flags.with(Flags::NO_MULTI),
            role: Role::Plain,
            arity: -3,
            categories: Categories::SEARCH.with(Categories::ADMIN),
            summary: "Deletes a key that has one of the prefixes of an index.",
            syntax: "index document [DD]",
        }
    ),
    SessionCommand {
        spec: Spec {
            name: "ft.cursor",
            group: "search",
            since: "8.0.0",
            summary: "Reads and deletes the cursors of aggregations.",
            subcommands: &specs::<{ CURSOR.len() }>(CURSOR),
            ..CONTAINER
        },
        run: |session, args| run_subcommand(CURSOR, session, args),
    },
    config::COMMAND,
];

const CURSOR: &[SessionCommand] = &[
    command!(
        Cursor,
        READ {
            name: "ft.cursor|del",
            categories: READING,
            arity: 4,
            summary: "Deletes a cursor.",
            syntax: "index cursor",
        }
    ),
    help_of("ft.cursor|help", "search"),
    command!(
        Cursor,
        READ {
            name: "ft.cursor|read",
            categories: READING,
            arity: -4,
            summary: "Returns the next rows of a cursor, through any node.",
            complexity: "O(N) for N rows",
            syntax: "index cursor [COUNT count]",
        }
    ),
];

/// An `FT.*` command that is deferred to the shards.
pub(crate) struct Searching {
    verb: Verb,
    spec: &'static Spec,
    args: Vec<Vec<u8>>,
    user: Arc<User>,
    is_resp3: bool,
    head_start: HeadStart,
    /// Set for a search in a transaction, once `EXEC` has run: the search as it was registered at the shards, and the reply that the shard
    /// gave at the search's position in the transaction.
    pub(crate) queued: Option<(Box<Waiting>, Reply<'static>)>,
}

fn ask(session: &mut Session, verb: Verb, args: &[&[u8]]) -> Reply<'static> {
    let spec = super::called(args).expect("the call is checked");
    let (store, is_write) = (session.shared.store(), spec.flags.contains(Flags::WRITE));
    if let Some(refusal) = session.state.fence.refusal(is_write) {
        return refusal;
    }
    if spec.flags.contains(Flags::DENYOOM) && session.shared.is_over_maxmemory() {
        return engine::eviction::OOM;
    }
    if verb == Verb::Create && session.state.db.number() != 0 {
        return refusal("Cannot create index on db != 0");
    }
    if is_write {
        session
            .state
            .written
            .extend((0..store.shards() as u32).map(ShardId));
    }
    session.uses_cluster = true;
    session.defer_reply(Deferred::Search(Box::new(Searching {
        verb,
        spec,
        args: args.iter().map(|it| it.to_vec()).collect(),
        user: session.state.access.shared_user(),
        is_resp3: session.replies.protocol == Protocol::Resp3,
        head_start: HeadStart::default(),
        queued: None,
    })))
}

impl Searching {
    /// Whether the command can be repeated, so that its reply may be refused when the memory for replies is short. A cursor's reply must
    /// not be refused, because a cursor returns its rows only once. It also needs little extra memory, as the cursor already held those
    /// rows.
    pub(crate) fn can_repeat(&self) -> bool {
        let opens_cursor = |arg: &Vec<u8>| arg.eq_ignore_ascii_case(b"withcursor");
        self.verb != Verb::Cursor && !self.args.iter().any(opens_cursor)
    }

    /// The verb and the arguments of a [`searching::Edit::Call`].
    pub(crate) fn parts(&self) -> (Verb, Vec<&[u8]>) {
        (self.verb, self.args.iter().map(Vec::as_slice).collect())
    }

    /// Its check of the user's permissions.
    pub(crate) fn may_use(&self) -> impl Fn(&[Vec<u8>], bool) -> bool {
        move |prefixes: &[Vec<u8>], deletes: bool| {
            (self.user).may_use_prefixes(self.spec, &self.parts().1, prefixes, deletes)
        }
    }

    pub(crate) async fn execute(mut self, server: &CoreServer) -> Reply<'static> {
        let (queued, head_start) = (self.queued.take(), std::mem::take(&mut self.head_start));
        let must_yield = head_start.has_rows();
        let run = async |mut searcher: Searcher<'_, _>, args: &[&[u8]]| {
            searcher.head_start = head_start;
            match queued {
                Some((waiting, place)) => searcher.finish(&waiting, place, args).await,
                None => searcher.run(self.verb, args).await,
            }
        };
        let (Ok(reply) | Err(reply)) = self.with_searcher(server, run).await;
        if must_yield {
            tokio::task::yield_now().await;
        }
        reply
    }

    async fn prepare(self, server: &CoreServer) -> Prepared {
        let prepare = async |searcher: Searcher<'_, _>, args: &[&[u8]]| {
            searcher.prepare(self.verb, args).await
        };
        (self.with_searcher(server, prepare).await).unwrap_or_else(Prepared::Answered)
    }

    async fn with_searcher<T>(
        &self,
        server: &CoreServer,
        run: impl AsyncFnOnce(Searcher<'_, runtime::Core>, &[&[u8]]) -> T,
    ) -> Result<T, Reply<'static>> {
        let core = &*server.core;
        if core.shards() == 0 {
            return Err(refusals::no_shards(&core.unavailable()));
        }
        let args = Vec::from_iter(self.args.iter().map(Vec::as_slice));
        let searcher = Searcher {
            host: core,
            known: core.store().settings(),
            may_use: &|prefixes, deletes| {
                self.user
                    .may_use_prefixes(self.spec, &args, prefixes, deletes)
            },
            is_resp3: self.is_resp3,
            rng: Rng::new(core.random()),
            memory: coordinator::searching::Memory::default(),
            head_start: HeadStart::default(),
        };
        Ok(run(searcher, &args).await)
    }
}

impl Session {
    /// Answers the `FT` call that its handler has just deferred, if that needs no waiting. All earlier commands must be answered.
    pub(crate) fn search_locally(
        &mut self,
        args: &[&[u8]],
        server: &CoreServer,
    ) -> Option<Reply<'static>> {
        let Some(Deferred::Search(call)) = &mut self.pending.deferred else {
            return None;
        };
        if self.shared.confirmations.holds(&self.client) {
            return None;
        }
        let searcher = LocalSearcher {
            may_use: &|prefixes, deletes| {
                (call.user).may_use_prefixes(call.spec, args, prefixes, deletes)
            },
            is_resp3: call.is_resp3,
            spent_steps: &mut self.state.search_steps,
        };
        match searcher.run(&*server.core, call.verb, args) {
            Ok(reply) => {
                self.pending.deferred = None;
                Some(reply)
            }
            Err(head_start) => {
                call.head_start = head_start;
                None
            }
        }
    }

    /// Executes `Step::Prepare`, before `EXEC` runs. Registers the queued searches at the shards, so that they run with the transaction.
    /// The other `FT.*` calls that `unprepared_searches` lists run now, and their replies are kept for `EXEC`.
    pub(crate) async fn prepare_searches(&mut self, server: &CoreServer) {
        for at in self.state.unprepared_searches() {
            let args = self.state.queued_calls()[at].args.clone();
            let args = Vec::from_iter(args.iter().map(Vec::as_slice));
            let command = super::by_name(args[0]).expect("it was queued");
            let reply = (command.run)(self, &args);
            let prepared = match self.pending.deferred.take() {
                Some(Deferred::Search(call)) => call.prepare(server).await,
                Some(deferred) => Prepared::Answered(deferred.execute(server).await),
                None => Prepared::Answered(reply),
            };
            self.state.queued_calls_mut()[at].prepared = Some(prepared);
        }
    }
}

/// Drops all indexes, after a flush of database 0.
pub(crate) async fn drop_indexes(server: &CoreServer) {
    let known = server.core.store().settings();
    if let Reply::Error(why) = searching::drop_all(&*server.core, known).await {
        tracing::warn!(%why, "a flush has left the search indexes, which are empty now");
    }
}
