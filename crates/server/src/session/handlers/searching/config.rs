//! `FT.CONFIG`: the `search-*` settings under their earlier names.

use engine::{Categories, Flags, Reply, Role, Spec, glob};

use super::super::argument::{bulk, is, refusal};
use super::super::{CONTAINER, SessionCommand, config, help_of, run_subcommand, specs};
use super::READ;
use crate::session::Session;

pub(super) const COMMAND: SessionCommand = SessionCommand {
    spec: Spec {
        name: "ft.config",
        group: "search",
        since: "8.0.0",
        summary: "Reads and changes the limits and defaults of the query engine.",
        subcommands: &specs::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS),
        ..CONTAINER
    },
    run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
};

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "ft.config|get",
            arity: 3,
            categories: Categories::SEARCH.with(Categories::ADMIN),
            summary: "Returns the options whose names match a pattern.",
            syntax: "option",
            ..READ
        },
        run: get,
    },
    help_of("ft.config|help", "search"),
    SessionCommand {
        spec: Spec {
            name: "ft.config|set",
            role: Role::SetSearchOption,
            arity: 4,
            flags: (Flags::ADMIN.with(Flags::MODULE))
                .with(Flags::NOSCRIPT)
                .with(Flags::NO_MULTI),
            summary: "Changes an option for the whole cluster.",
            syntax: "option value",
            ..READ
        },
        run: set,
    },
];

/// Each option with its setting. Options without one are limits that do not exist here.
const OPTIONS: [(&str, Option<&str>); 7] = [
    ("DEFAULT_DIALECT", Some("search-default-dialect")),
    ("MAXAGGREGATERESULTS", None),
    ("MAXEXPANSIONS", None),
    ("MAXPREFIXEXPANSIONS", None),
    ("MAXSEARCHRESULTS", Some("search-max-search-results")),
    ("ON_TIMEOUT", Some("search-on-timeout")),
    ("TIMEOUT", Some("search-timeout")),
];
const UNLIMITED: &str = "unlimited";

fn get(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let (pattern, settings) = (args[2].to_ascii_uppercase(), &session.shared.settings);
    let named = match glob::filter(&pattern, OPTIONS, |it| it.0.as_bytes()) {
        Ok(named) => named,
        Err(refusal) => return refusal,
    };
    let pairs = named.into_iter().map(|(name, setting)| {
        let value = setting.map_or_else(|| UNLIMITED.into(), |it| settings.text_of(it));
        (Reply::Simple(name), bulk(value))
    });
    Reply::ByKey(pairs.collect())
}

fn set(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    if let Some(refusal) = session.state.fence.refusal(true) {
        return refusal;
    }
    let value = args[3];
    match OPTIONS.into_iter().find(|it| is(args[2], it.0)) {
        Some((_, Some(setting))) => {
            session.uses_cluster = true;
            config::set(session, &[b"config", b"set", setting.as_bytes(), value])
        }
        Some(_) if is(value, UNLIMITED) || value == b"-1" => Reply::Ok,
        Some((name, _)) => Reply::error(format_args!(
            "ERR {name} is always unlimited, because no result is partial"
        )),
        None => refusal("Invalid option"),
    }
}
