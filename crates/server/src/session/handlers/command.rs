//! COMMAND: describes the commands, from their specs.

mod describe;

use engine::{Categories, Flags, Reply, Spec, Traits, getkeys, glob};

use super::argument::{SYNTAX, bulk, is};
use super::{CATALOG, SessionCommand, all, connection_help, modules, run_subcommand, specs_with};
use crate::session::Session;

const SUBCOMMAND: Spec = Spec {
    flags: Flags::LOADING.with(Flags::STALE),
    categories: Categories::CONNECTION,
    group: "server",
    since: "7.0.0",
    complexity: "O(N), N being the number of commands",
    ..Spec::EMPTY
};

const ANY_ORDER: &[&str] = &["nondeterministic_output_order"];

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "command",
        arity: -1,
        since: "2.8.13",
        summary: "Returns the arity, flags and key positions of every command.",
        tips: ANY_ORDER,
        subcommands: &specs_with::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS, Traits::RUNS_WHILE_LOADING),
        traits: Traits::RUNS_WHILE_LOADING,
        ..SUBCOMMAND
    },
    run: |session, args| match args {
        [_] => Reply::Array(top_level().map(describe::info).collect()),
        _ => run_subcommand(SUBCOMMANDS, session, args),
    },
}];

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "command|count",
            arity: 2,
            since: "2.8.13",
            summary: "Counts the commands.",
            complexity: "O(1)",
            ..SUBCOMMAND
        },
        run: |_, _| top_level().count().into(),
    },
    SessionCommand {
        spec: Spec {
            name: "command|docs",
            arity: -2,
            summary: "Returns the documentation of commands.",
            syntax: "[command-name [command-name ...]]",
            tips: ANY_ORDER,
            ..SUBCOMMAND
        },
        run: docs,
    },
    SessionCommand {
        spec: Spec {
            name: "command|getkeys",
            arity: -3,
            since: "2.8.13",
            summary: "Returns the keys in a command line.",
            complexity: "O(N), N being the number of arguments",
            syntax: "command [arg [arg ...]]",
            ..SUBCOMMAND
        },
        run: |_, args| keys(&args[2..], false),
    },
    SessionCommand {
        spec: Spec {
            name: "command|getkeysandflags",
            arity: -3,
            summary: "Returns the keys in a command line with their access flags.",
            complexity: "O(N), N being the number of arguments",
            syntax: "command [arg [arg ...]]",
            ..SUBCOMMAND
        },
        run: |_, args| keys(&args[2..], true),
    },
    connection_help("command|help", "server"),
    SessionCommand {
        spec: Spec {
            name: "command|info",
            arity: -2,
            since: "2.8.13",
            summary: "Returns the arity, flags and key positions of the given commands.",
            syntax: "[command-name [command-name ...]]",
            tips: ANY_ORDER,
            ..SUBCOMMAND
        },
        run: info,
    },
    SessionCommand {
        spec: Spec {
            name: "command|list",
            arity: -2,
            summary: "Lists command names.",
            syntax: "[FILTERBY MODULE module-name | FILTERBY ACLCAT category | \
                     FILTERBY PATTERN pattern]",
            tips: ANY_ORDER,
            ..SUBCOMMAND
        },
        run: list,
    },
];

/// Every command of this node without its subcommands.
fn top_level() -> impl Iterator<Item = &'static Spec> {
    let of_data = engine::COMMANDS.iter().map(|command| &command.spec);
    of_data.chain(all().map(|command| &command.spec))
}

/// Every command, each followed by its subcommands.
fn every() -> impl Iterator<Item = &'static Spec> {
    top_level().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

fn keys(call: &[&[u8]], with_flags: bool) -> Reply<'static> {
    let command = top_level().find(|spec| is(call[0], spec.name));
    getkeys::keys(command, call, with_flags)
}

fn info(_: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let names = &args[2..];
    Reply::Array(if names.is_empty() {
        top_level().map(describe::info).collect()
    } else {
        let found = names.iter().map(|name| CATALOG.by_name(name));
        found
            .map(|spec| spec.map_or(Reply::Null, describe::info))
            .collect()
    })
}

fn docs(_: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let names = &args[2..];
    if names.is_empty() {
        return describe::docs(top_level());
    }
    describe::docs(names.iter().filter_map(|name| CATALOG.by_name(name)))
}

fn list(_: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let name = |spec: &Spec| bulk(spec.name);
    let (kind, wanted) = match args[2..] {
        [] => return Reply::Array(every().map(name).collect()),
        [word, kind, wanted] if is(word, "filterby") => (kind, wanted),
        _ => return SYNTAX,
    };
    let names = every();
    Reply::Array(match kind {
        _ if is(kind, "module") => names
            .filter(|spec| modules::of_command(spec).is_some_and(|it| is(wanted, it)))
            .map(name)
            .collect(),
        _ if is(kind, "aclcat") => match Categories::by_name(wanted) {
            Some(category) => names
                .filter(|spec| spec.acl_categories().contains(category))
                .map(name)
                .collect(),
            None => Vec::new(),
        },
        _ if is(kind, "pattern") => {
            let pattern = wanted.to_ascii_lowercase();
            match glob::filter(&pattern, names, |spec| spec.name.as_bytes()) {
                Ok(specs) => specs.into_iter().map(name).collect(),
                Err(refusal) => return refusal,
            }
        }
        _ => return SYNTAX,
    })
}
