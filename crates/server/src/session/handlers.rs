//! The table of session commands: those about the connection or the node, which no shard executes.

mod acl;
mod argument;
mod authentication;
mod client;
mod cluster;
mod command;
mod commandlog;
mod config;
mod connection;
mod debug;
mod hotkeys;
mod info;
mod latency;
mod memory;
mod migrate;
mod modules;
mod node;
mod operation;
mod persistence;
mod piccolo;
mod pubsub;
mod replicas;
mod searching;
mod sentinel;
mod slowlog;
mod sync;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use coordinator::acl::Catalog;
use engine::{Categories, Flags, Reply, Role, Spec, Traits};

use crate::session::Session;

pub(crate) use authentication::authenticate;
pub(crate) use client::{ClientsQuery, answer_clients, line as client_line};
pub(crate) use config::{Configure, is_parameter};
pub(crate) use connection::selected;
pub(crate) use info::{Info, full_info};
pub(crate) use persistence::{Shutdown, save};
pub(crate) use replicas::ReplicaWait;
pub(crate) use searching::{Searching, drop_indexes};
pub(crate) use sentinel::SentinelLookup;
pub(crate) use sync::SyncOptions;

/// The version of Redis whose commands clients may use.
pub const REDIS_VERSION: &str = engine::redis_version(base::Format::LATEST);

/// A handler. Its arguments have passed [`Spec::check`].
type Run = fn(&mut Session, &[&[u8]]) -> Reply<'static>;

/// A command or subcommand that the session executes itself. Adding one changes only the file of its subject.
#[derive(Clone, Copy)]
pub(crate) struct SessionCommand {
    /// The metadata for `COMMAND` and the manual. The `no_auth` flag allows the command before authentication.
    pub(crate) spec: Spec,
    /// The handler.
    pub(crate) run: Run,
}

/// All session commands, by subject.
const SUBJECTS: &[&[SessionCommand]] = &[
    connection::COMMANDS,
    authentication::COMMANDS,
    acl::COMMANDS,
    client::COMMANDS,
    info::COMMANDS,
    config::COMMANDS,
    command::COMMANDS,
    node::COMMANDS,
    migrate::COMMANDS,
    replicas::COMMANDS,
    sentinel::COMMANDS,
    sync::COMMANDS,
    operation::COMMANDS,
    persistence::COMMANDS,
    cluster::COMMANDS,
    debug::COMMANDS,
    latency::COMMANDS,
    memory::COMMANDS,
    slowlog::COMMANDS,
    commandlog::COMMANDS,
    hotkeys::COMMANDS,
    transactions::COMMANDS,
    piccolo::COMMANDS,
    pubsub::COMMANDS,
    searching::COMMANDS,
];

/// All data commands and session commands, with their subcommands.
pub(crate) static CATALOG: LazyLock<Catalog> =
    LazyLock::new(|| Catalog::new(all().map(|command| &command.spec)));

/// The session command with this name, ignoring case.
pub(crate) fn by_name(name: &[u8]) -> Option<&'static SessionCommand> {
    // Indexed by first letter: a scan of all names measurably slows MULTI, EXEC and PUBLISH.
    static BY_INITIAL: LazyLock<[Vec<&SessionCommand>; 32]> = LazyLock::new(|| {
        let of =
            |index| all().filter(move |command| initial(command.spec.name.as_bytes()) == index);
        std::array::from_fn(|index| of(index).collect())
    });
    let mut candidates = BY_INITIAL[initial(name)].iter().copied();
    candidates.find(|command| command.spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// A bucket index below 32 from the first letter, ignoring case.
fn initial(name: &[u8]) -> usize {
    name.first().map_or(0, |letter| usize::from(letter % 32))
}

/// Every session command.
pub(crate) fn all() -> impl Iterator<Item = &'static SessionCommand> {
    SUBJECTS.iter().copied().flatten()
}

/// Whether the session command changes the cluster, so that a raised [`coordinator::Fence`] refuses it like a write: it must not run after
/// an earlier command of its pipeline was refused.
pub(crate) fn changes_cluster(spec: &Spec) -> bool {
    matches!(
        spec.role,
        Role::Publish | Role::SetConfig | Role::SetUser | Role::DeleteUsers
    )
}

/// The role of the command of that name.
pub(crate) fn role_of(name: &[u8]) -> Role {
    by_name(name).map_or(Role::Plain, |command| command.spec.role)
}

/// Whether this is the first line or a header of an HTTP request. A web page can make a browser send one to this port, with commands in its
/// body.
pub(crate) fn is_http(name: &[u8]) -> bool {
    [&b"post"[..], b"host:"]
        .iter()
        .any(|word| name.eq_ignore_ascii_case(word))
}

/// The specs of a container's subcommands, for [`Spec::subcommands`].
const fn specs<const COUNT: usize>(subcommands: &[SessionCommand]) -> [Spec; COUNT] {
    specs_with(subcommands, Traits::NONE)
}

/// As [`specs`], and adds the `shared` traits to each.
const fn specs_with<const COUNT: usize>(
    subcommands: &[SessionCommand],
    shared: Traits,
) -> [Spec; COUNT] {
    assert!(subcommands.len() == COUNT);
    let mut specs = [Spec::EMPTY; COUNT];
    let mut index = 0;
    while index < COUNT {
        specs[index] = subcommands[index].spec;
        specs[index].traits = specs[index].traits.with(shared);
        index += 1;
    }
    specs
}

/// Runs the subcommand that `args` names.
fn run_subcommand(
    subcommands: &[SessionCommand],
    session: &mut Session,
    args: &[&[u8]],
) -> Reply<'static> {
    let named = |command: &&SessionCommand| {
        let (_, name) = command.spec.name.split_once('|').unwrap_or_default();
        name.as_bytes().eq_ignore_ascii_case(args[1])
    };
    let command = subcommands
        .iter()
        .find(named)
        .expect("`Spec::check` lets no other subcommand pass");
    (command.run)(session, args)
}

/// The base spec of most administrative commands.
const ADMINISTRATION: Spec = Spec {
    flags: Flags::ADMIN
        .with(Flags::NOSCRIPT)
        .with(Flags::LOADING)
        .with(Flags::STALE),
    group: "server",
    since: "1.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

/// The base spec of most containers, which are commands with subcommands.
const CONTAINER: Spec = Spec {
    arity: -2,
    group: "server",
    complexity: "Depends on the subcommand",
    ..Spec::EMPTY
};

/// The base spec of a container's `HELP`, without name and group.
const HELP: Spec = Spec {
    arity: 2,
    flags: Flags::LOADING.with(Flags::STALE),
    since: "5.0.0",
    summary: "Lists the subcommands.",
    complexity: "O(1)",
    ..Spec::EMPTY
};

const fn help_of(name: &'static str, group: &'static str) -> SessionCommand {
    let spec = Spec {
        name,
        group,
        ..HELP
    };
    SessionCommand { spec, run: help }
}

/// As [`help_of`], in the ACL category `connection`.
const fn connection_help(name: &'static str, group: &'static str) -> SessionCommand {
    let mut help = help_of(name, group);
    help.spec.categories = Categories::CONNECTION;
    help
}

/// `HELP` of any container: lists its subcommands with their syntax and summary.
fn help(_: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    static LINES: LazyLock<BTreeMap<&str, Vec<String>>> = LazyLock::new(|| {
        let containers = all().filter(|command| !command.spec.subcommands.is_empty());
        containers
            .map(|command| (command.spec.name, engine::help::lines(&command.spec)))
            .collect()
    });
    let container = by_name(args[0]).expect("it was just found by this name");
    let lines = &LINES[container.spec.name];
    Reply::Array(lines.iter().map(|line| Reply::Simple(line)).collect())
}

/// Whether a call waits until the node has loaded its data.
#[cold]
pub(crate) fn awaits_load(args: &[&[u8]]) -> bool {
    let command = args.first().and_then(|name| by_name(name));
    command.is_some_and(|command| {
        let called = command.spec.called(args).unwrap_or(&command.spec);
        command.spec.has(Traits::AWAITS_LOAD) && !called.has(Traits::RUNS_WHILE_LOADING)
    })
}

/// The spec of the called command or subcommand; `None` if the call is unknown or malformed.
pub(crate) fn called(args: &[&[u8]]) -> Option<&'static Spec> {
    let data = engine::by_name(args[0]).map(|command| &command.spec);
    let spec = data.or_else(|| by_name(args[0]).map(|command| &command.spec))?;
    spec.check(args).ok()
}
