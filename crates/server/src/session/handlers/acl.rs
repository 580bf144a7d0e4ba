//! ACL: users, their permissions, and the log of denials.
//!
//! Users are stored with the cluster's settings and apply to all nodes. Each node has its own `ACL LOG`.

use std::borrow::Cow;

use base::lock;
use coordinator::acl::{DEFAULT, Selector, User, setting_of};
use coordinator::settings::UserChange;
use engine::permission::Denied;
use engine::{Categories, Flags, Reply, Role, Spec, Traits};

use super::argument::{
    NOT_AN_INTEGER, bulk, is, map, number, parse_integer, refusal, shown, too_many, word,
};
use super::config::Configure;
use super::{ADMINISTRATION, CATALOG, CONTAINER, SessionCommand, help_of, run_subcommand, specs};
use crate::access::log::Entry;
use crate::session::{Deferred, Session};

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    since: "6.0.0",
    complexity: "O(N), N being the number of users",
    ..ADMINISTRATION
};

/// The base spec of the subcommands that are not administrative.
const OPEN: Spec = Spec {
    flags: Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE),
    complexity: "O(1)",
    ..SUBCOMMAND
};

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "acl",
        since: "6.0.0",
        summary: "Manages users and their permissions.",
        subcommands: &specs::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS),
        traits: Traits::AWAITS_LOAD,
        ..CONTAINER
    },
    run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
}];

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "acl|cat",
            arity: -2,
            summary: "Lists the command categories, or the commands in one.",
            syntax: "[category]",
            ..OPEN
        },
        run: categories,
    },
    SessionCommand {
        spec: Spec {
            name: "acl|deluser",
            arity: -3,
            summary: "Removes users and disconnects their clients.",
            syntax: "username [username ...]",
            role: Role::DeleteUsers,
            ..SUBCOMMAND
        },
        run: delete,
    },
    SessionCommand {
        spec: Spec {
            name: "acl|dryrun",
            arity: -4,
            since: "7.0.0",
            summary: "Checks whether a user may run a command, without running it.",
            syntax: "username command [arg [arg ...]]",
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: dry_run,
    },
    SessionCommand {
        spec: Spec {
            name: "acl|genpass",
            arity: -2,
            summary: "Generates a random password.",
            syntax: "[bits]",
            ..OPEN
        },
        run: generate_password,
    },
    SessionCommand {
        spec: Spec {
            name: "acl|getuser",
            arity: 3,
            summary: "Returns a user's permissions.",
            syntax: "username",
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: get,
    },
    help_of("acl|help", "server"),
    SessionCommand {
        spec: Spec {
            name: "acl|list",
            summary: "Lists all users with their rules.",
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: |session, _| {
            let users = session.shared.users.all();
            let line = |user: &User| {
                let name = user.name().as_bytes();
                bulk([b"user ", name, b" ", &*user.describe()].concat())
            };
            Reply::Array(users.iter().map(|user| line(user)).collect())
        },
    },
    SessionCommand {
        spec: Spec {
            name: "acl|load",
            summary: "Not supported: users are stored in the cluster, not in a file.",
            ..SUBCOMMAND
        },
        run: |_, _| NO_FILE,
    },
    SessionCommand {
        spec: Spec {
            name: "acl|log",
            arity: -2,
            summary: "Returns or clears this node's log of denied requests.",
            syntax: "[count | RESET]",
            is_audited: Some(|args| args.get(2).is_some_and(|arg| is(arg, "reset"))),
            ..SUBCOMMAND
        },
        run: log,
    },
    SessionCommand {
        spec: Spec {
            name: "acl|save",
            summary: "Not supported: users are stored in the cluster, not in a file.",
            ..SUBCOMMAND
        },
        run: |_, _| NO_FILE,
    },
    SessionCommand {
        spec: Spec {
            name: "acl|setuser",
            arity: -3,
            summary: "Creates a user or changes its permissions, on all nodes.",
            syntax: "username [rule [rule ...]]",
            role: Role::SetUser,
            ..SUBCOMMAND
        },
        run: set,
    },
    SessionCommand {
        spec: Spec {
            name: "acl|users",
            summary: "Lists the names of all users.",
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: |session, _| {
            let users = session.shared.users.all();
            Reply::Array(users.iter().map(|user| bulk(user.name())).collect())
        },
    },
    SessionCommand {
        spec: Spec {
            name: "acl|whoami",
            summary: "Returns the user of this connection.",
            ..OPEN
        },
        run: |session, _| bulk(session.state.access.user().name()),
    },
];

const NO_FILE: Reply<'static> = refusal(
    "ERR there is no ACL file: users are stored in the cluster, and ACL SETUSER changes them on all nodes",
);

fn categories(_: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    match args[2..] {
        [] => Reply::Array(Categories::ALL.names().map(word).collect()),
        [name] => match Categories::by_name(name) {
            Some(category) => Reply::Array(CATALOG.in_category(category).map(word).collect()),
            None => Reply::error(format_args!("ERR Unknown category '{}'", shown(name))),
        },
        _ => too_many("ACL", args[1]),
    }
}

/// Validates a user name.
fn user_name(name: &[u8]) -> Result<&str, Reply<'static>> {
    match std::str::from_utf8(name) {
        Ok(name) if !name.contains(|char: char| char.is_ascii_whitespace() || char == '\0') => {
            Ok(name)
        }
        Ok(_) => Err(refusal(
            "ERR Usernames can't contain spaces or null characters",
        )),
        Err(_) => Err(refusal("ERR Usernames must be valid UTF-8")),
    }
}

fn set(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let name = match user_name(args[2]) {
        Ok(name) => name,
        Err(refusal) => return refusal,
    };
    let change = UserChange {
        name: name.to_owned(),
        rules: args[3..].iter().map(|rule| rule.to_vec()).collect(),
        all_channels: session.shared.settings.text_of("acl-pubsub-default") == "allchannels",
    };
    if let Err(refusal) = change.resolve(&session.shared.users) {
        return refusal;
    }
    session.defer_reply(Deferred::Configure(Configure::of_user(change)))
}

fn delete(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    if args[2..].contains(&DEFAULT.as_bytes()) {
        return refusal("ERR The 'default' user cannot be removed");
    }
    let mut names: Vec<Cow<'_, str>> = args[2..]
        .iter()
        .map(|name| String::from_utf8_lossy(name))
        .filter(|name| session.shared.users.get(name).is_some())
        .collect();
    names.sort_unstable();
    names.dedup();
    if names.is_empty() {
        return Reply::Integer(0);
    }
    let changes = names.iter().map(|name| (setting_of(name), None));
    let change = Configure::of(changes.collect(), names.len().into());
    session.defer_reply(Deferred::Configure(change))
}

fn get(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let name = std::str::from_utf8(args[2]).unwrap_or_default();
    let Some(user) = session.shared.users.get(name) else {
        return Reply::Null;
    };
    let mut fields = vec![
        (
            "flags",
            Reply::Set(user.flags().into_iter().map(word).collect()),
        ),
        (
            "passwords",
            Reply::Array(user.passwords().map(bulk).collect()),
        ),
    ];
    fields.extend(selector(user.root()));
    let others = user.others().iter();
    let others = others.map(|other| map(selector(other).into()));
    fields.push(("selectors", Reply::Array(others.collect())));
    map(fields)
}

fn selector(selector: &Selector) -> [(&'static str, Reply<'static>); 3] {
    [
        ("commands", bulk(selector.describe_commands())),
        ("keys", bulk(selector.describe_keys())),
        ("channels", bulk(selector.describe_channels())),
    ]
}

fn dry_run(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let name = std::str::from_utf8(args[2]).unwrap_or_default();
    let Some(user) = session.shared.users.get(name) else {
        return Reply::error(format_args!("ERR User '{}' not found", shown(args[2])));
    };
    let call = &args[3..];
    let Some(spec) = CATALOG
        .by_name(call[0])
        .filter(|spec| !spec.name.contains('|'))
    else {
        return Reply::error(format_args!("ERR Command '{}' not found", shown(call[0])));
    };
    let spec = match spec.check(call) {
        Ok(spec) => spec,
        Err(refusal) => return refusal,
    };
    let lacks = |to: String| bulk(format!("This user has no permissions to {to}"));
    match user.check(spec, call) {
        Ok(()) => Reply::Ok,
        Err(Denied::Command) => lacks(format!("run the '{}' command", spec.name)),
        Err(Denied::Key(at)) => lacks(format!("access the '{}' key", shown(call[at]))),
        Err(Denied::Channel(at)) => lacks(format!("access the '{}' channel", shown(call[at]))),
        Err(Denied::Pattern(option)) => lacks(format!("read any key, as {option} of SORT does")),
    }
}

/// The maximum and the default number of bits for `ACL GENPASS`.
const BITS_MAX: i64 = 4096;
const BITS: i64 = 256;

fn generate_password(_: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let bits = match args[2..] {
        [] => BITS,
        [bits] => match parse_integer(bits) {
            Some(bits) => bits,
            None => return NOT_AN_INTEGER,
        },
        _ => return super::argument::SYNTAX,
    };
    if !(1..=BITS_MAX).contains(&bits) {
        return refusal(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
        );
    }
    let digits = (bits as usize).div_ceil(4);
    let mut bytes = vec![0; digits];
    if let Err(error) = getrandom::fill(&mut bytes) {
        return Reply::error(format_args!(
            "ERR cannot get random bytes from the operating system: {error}"
        ));
    }
    let digits = bytes
        .iter()
        .map(|byte| b"0123456789abcdef"[usize::from(byte % 16)]);
    bulk(digits.collect::<Vec<u8>>())
}

fn log(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let count = match args[2..] {
        [] => 10,
        [word] if is(word, "reset") => {
            lock(&session.shared.acl_log).clear();
            return Reply::Ok;
        }
        [count] => match parse_integer(count) {
            Some(count) => usize::try_from(count).unwrap_or(0),
            None => return NOT_AN_INTEGER,
        },
        _ => return super::argument::SYNTAX,
    };
    let now = session.shared.now();
    let entries = lock(&session.shared.acl_log).newest(count).into_iter();
    let entry_reply = |entry: Entry| {
        let age = now.since(entry.at).as_secs_f64();
        map(vec![
            ("count", number(entry.count)),
            ("reason", word(entry.reason)),
            ("context", word(entry.context)),
            ("object", bulk(entry.object)),
            ("username", bulk(entry.user)),
            ("age-seconds", Reply::Double(age)),
            ("client-info", bulk(entry.client)),
            ("entry-id", number(entry.id)),
            ("timestamp-created", number(entry.created_at.millis())),
            ("timestamp-last-updated", number(entry.at.millis())),
        ])
    };
    Reply::Array(entries.map(entry_reply).collect())
}
