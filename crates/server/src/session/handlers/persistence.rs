//! SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE and SHUTDOWN.

use coordinator::refusals;
use coordinator::save::{self, SaveScope};
use engine::{Categories, Flags, Reply, Spec, Traits};
use runtime::{Core, Store};
use rustix::process::{Signal, getpid, kill_process};

use super::argument::{SYNTAX, is, number, refusal};
use super::{ADMINISTRATION, SessionCommand};
use crate::session::{Deferred, Session};

const SAVING: Spec = Spec {
    arity: 1,
    complexity: "O(N), N being the size of the shards that have changed",
    ..ADMINISTRATION
};

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "save",
            flags: SAVING.flags.with(Flags::NO_MULTI),
            summary: "Takes a snapshot of every shard on all reachable nodes and syncs their logs. Blocks only the caller.",
            ..SAVING
        },
        run: |session, _| session.defer_reply(Deferred::Save),
    },
    SessionCommand {
        spec: Spec {
            name: "bgsave",
            arity: -1,
            summary: "Starts a SAVE in the background; LASTSAVE and INFO persistence report the result.",
            syntax: "[SCHEDULE]",
            ..SAVING
        },
        run: |session, args| {
            match args[1..] {
                [] => {}
                [option] if is(option, "schedule") => {}
                [option] if is(option, "cancel") => return cancel(session.shared.store()),
                _ => return SYNTAX,
            }
            in_background(
                session.shared.store(),
                false,
                ["Background saving started", "Background saving scheduled"],
            )
        },
    },
    SessionCommand {
        spec: Spec {
            name: "bgrewriteaof",
            summary: "Erases deleted data from the files of all nodes in the background; INFO persistence reports the result.",
            ..SAVING
        },
        run: |session, _| {
            let replies = [
                "Background append only file rewriting started",
                "Background append only file rewriting scheduled",
            ];
            in_background(session.shared.store(), true, replies)
        },
    },
    SessionCommand {
        spec: Spec {
            name: "lastsave",
            flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
            categories: Categories::ADMIN.with(Categories::DANGEROUS),
            summary: "Returns the Unix time of this node's last successful save, or of its start.",
            complexity: "O(1)",
            tips: &["nondeterministic_output"],
            traits: Traits::RUNS_WHILE_LOADING.with(Traits::REPORTS),
            ..SAVING
        },
        run: |session, _| {
            let shared = &session.shared;
            let last = shared.store().save_status().last_save;
            number(last.unwrap_or(shared.facts.started).seconds())
        },
    },
    SessionCommand {
        spec: Spec {
            name: "shutdown",
            arity: -1,
            flags: SAVING.flags.with(Flags::NO_MULTI).with(Flags::ALLOW_BUSY),
            summary: "Stops this node after it has handed over its leaderships; with SAVE, after a snapshot.",
            syntax: "[NOSAVE | SAVE] [NOW] [FORCE] [FAILOVER] [ABORT]",
            traits: Traits::RUNS_WHILE_LOADING,
            ..SAVING
        },
        run: shutdown,
    },
];

/// Executes `SAVE`.
pub(crate) async fn save(core: &Core) -> Reply<'static> {
    let store = core.store();
    if store.shards() == 0 {
        return refusals::no_shards(&store.why_not());
    }
    match save::save(core, SaveScope::Cluster).await {
        Ok(()) => Reply::Ok,
        Err(error) => Reply::error(format_args!("ERR {error}")),
    }
}

fn cancel(store: &Store) -> Reply<'static> {
    let status = store.save_status();
    refusal(if status.running_since.is_some() || status.is_scheduled {
        "ERR BGSAVE CANCEL is not supported: the nodes have begun their snapshots, which do not block clients"
    } else {
        "ERR Background saving is currently not in progress or scheduled"
    })
}

fn in_background(
    store: &Store,
    is_rewrite: bool,
    [started, scheduled]: [&'static str; 2],
) -> Reply<'static> {
    if store.shards() == 0 {
        return refusals::no_shards(&store.why_not());
    }
    Reply::Simple(if store.save_in_background(is_rewrite) {
        started
    } else {
        scheduled
    })
}

/// The options of a SHUTDOWN.
pub(crate) struct Shutdown {
    save: bool,
    force: bool,
}

fn shutdown(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let count = |word| args[1..].iter().filter(|option| is(option, word)).count();
    let counts @ [nosave, save, _, force, abort, _, safe] = [
        "nosave", "save", "now", "force", "abort", "failover", "safe",
    ]
    .map(count);
    if counts.iter().sum::<usize>() < args.len() - 1
        || nosave + save > 1
        || abort > 0 && args.len() > 2
    {
        return SYNTAX;
    }
    if abort > 0 {
        return refusal("ERR No shutdown in progress.");
    }
    if safe > 0 {
        return refusal(
            "ERR SHUTDOWN SAFE is not supported, and the node keeps running; check that PICCOLO STATUS reports the \
             state ok, then use SHUTDOWN, which transfers the node's leaderships first",
        );
    }
    tracing::info!(
        client = session.client().id,
        "shutdown requested by a client"
    );
    session.defer_reply(Deferred::Shutdown(Shutdown {
        save: save > 0,
        force: force > 0,
    }))
}

impl Shutdown {
    /// Saves if requested, then sends SIGTERM to this process. On `OK`, the connection closes without a reply.
    pub(crate) async fn execute(self, core: &Core) -> Reply<'static> {
        if self.save
            && let Err(error) = save::save(core, SaveScope::Node).await
            && !self.force
        {
            return Reply::error(format_args!(
                "ERR Errors trying to SHUTDOWN: {error}. SHUTDOWN NOSAVE stops the node, and its log keeps all writes"
            ));
        }
        match kill_process(getpid(), Signal::TERM) {
            Ok(()) => Reply::Ok,
            Err(error) => Reply::error(format_args!(
                "ERR cannot signal the node to shut down: {error}"
            )),
        }
    }
}
