//! CLIENT: names, inspects and controls client connections.

mod filters;
mod list;
mod query;
mod tracking;

pub(crate) use list::line;
pub(crate) use query::{ClientsQuery, answer_clients};

use base::Timestamp;
use coordinator::message::{ClientAction, Message};
use coordinator::pause::{Mode, Pauses};
use engine::{Categories, Flags, Reply, Role, Spec, Traits};

use super::argument::{SYNTAX, bulk, is, on_off, parse_integer, refusal, shown};
use super::{CONTAINER, SessionCommand, connection_help, run_subcommand, specs_with};
use crate::session::{Deferred, ReplyMode, Session};

const NAME_REFUSED: Reply<'static> =
    refusal("ERR Client names cannot contain spaces, newlines or special characters.");
const NAME_TOO_LONG: Reply<'static> = refusal("ERR Client names are limited to 1024 bytes.");

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    flags: Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE),
    categories: Categories::CONNECTION,
    group: "connection",
    complexity: "O(1)",
    ..Spec::EMPTY
};

const ADMINISTRATION: Flags = SUBCOMMAND.flags.with(Flags::ADMIN);

/// The syntax of the filters of LIST and KILL.
macro_rules! filters {
    () => {
        "[ID client-id [client-id ...]] [TYPE <NORMAL | PUBSUB | PRIMARY | MASTER | REPLICA | SLAVE>] [USER user] \
         [ADDR address] [LADDR address] [IP ip] [NAME name] [LIB-NAME name] [LIB-VER version] [DB index] [FLAGS flags] \
         [CAPA capabilities] [NODE name] [NOT-ID client-id [client-id ...]] \
         [NOT-TYPE <NORMAL | PUBSUB | PRIMARY | MASTER | REPLICA | SLAVE>] [NOT-USER user] [NOT-ADDR address] \
         [NOT-LADDR address] [NOT-IP ip] [NOT-NAME name] [NOT-LIB-NAME name] [NOT-LIB-VER version] [NOT-DB index] \
         [NOT-FLAGS flags] [NOT-CAPA capabilities] [NOT-NODE name] [MAXAGE seconds] [IDLE seconds] [SKIPME <YES | NO>]"
    };
}

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "client",
        group: "connection",
        since: "2.4.0",
        summary: "Inspects and manages client connections.",
        subcommands: &specs_with::<{ SUBCOMMANDS.len() }>(
            SUBCOMMANDS,
            Traits::RUNS_WHILE_LOADING.with(Traits::KEEPS_CACHING),
        ),
        ..CONTAINER
    },
    run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
}];

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "client|caching",
            arity: 3,
            since: "6.0.0",
            summary: "Turns tracking on or off for the keys that the next command reads.",
            syntax: "YES | NO",
            role: Role::Caching,
            ..SUBCOMMAND
        },
        run: tracking::caching,
    },
    SessionCommand {
        spec: Spec {
            name: "client|capa",
            arity: -3,
            since: "8.0.0",
            summary: "Records capabilities of the client library. Unknown ones are ignored.",
            syntax: "capability [capability ...]",
            ..SUBCOMMAND
        },
        run: |session, args| {
            session.client().info().follows_redirects |=
                args[2..].iter().any(|word| is(word, "redirect"));
            Reply::Ok
        },
    },
    SessionCommand {
        spec: Spec {
            name: "client|getname",
            since: "2.6.9",
            summary: "Returns this connection's name.",
            traits: Traits::ON_SENTINEL_PORT,
            ..SUBCOMMAND
        },
        run: get_name,
    },
    SessionCommand {
        spec: Spec {
            name: "client|getredir",
            since: "6.0.0",
            summary: "Returns the ID of the client that receives this connection's invalidations.",
            ..SUBCOMMAND
        },
        run: tracking::get_redirect,
    },
    connection_help("client|help", "connection"),
    SessionCommand {
        spec: Spec {
            name: "client|id",
            since: "5.0.0",
            summary: "Returns this connection's ID.",
            traits: Traits::ON_SENTINEL_PORT,
            ..SUBCOMMAND
        },
        run: id,
    },
    SessionCommand {
        spec: Spec {
            name: "client|import-source",
            arity: 3,
            since: "8.1.0",
            summary: "Not supported: keys expire by the log's time for every client.",
            syntax: "ON | OFF",
            ..SUBCOMMAND
        },
        run: |_, args| match on_off(args[2]) {
            Ok(false) => Reply::Ok,
            Ok(true) => refusal(
                "ERR CLIENT IMPORT-SOURCE is not supported: there is no import mode that suspends expiry; \
                 use `piccolo import`",
            ),
            Err(refusal) => refusal,
        },
    },
    SessionCommand {
        spec: Spec {
            name: "client|info",
            since: "6.2.0",
            summary: "Describes this connection.",
            tips: &["nondeterministic_output"],
            ..SUBCOMMAND
        },
        run: list::info,
    },
    SessionCommand {
        spec: Spec {
            name: "client|kill",
            arity: -3,
            flags: ADMINISTRATION,
            since: "2.4.0",
            summary: "Closes the connection from an address, or all that match the filters, on any node.",
            complexity: "O(N), N being the number of connections",
            syntax: concat!("address | ", filters!()),
            ..SUBCOMMAND
        },
        run: query::kill,
    },
    SessionCommand {
        spec: Spec {
            name: "client|list",
            arity: -2,
            flags: ADMINISTRATION,
            since: "2.4.0",
            summary: "Lists the connections of all nodes that match the filters.",
            complexity: "O(N), N being the number of connections",
            syntax: filters!(),
            tips: &["nondeterministic_output"],
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: query::list,
    },
    SessionCommand {
        spec: Spec {
            name: "client|no-evict",
            arity: 3,
            flags: ADMINISTRATION,
            since: "7.0.0",
            summary: "Exempts the connection from `maxmemory-clients`.",
            syntax: "ON | OFF",
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: no_evict,
    },
    SessionCommand {
        spec: Spec {
            name: "client|no-touch",
            arity: 3,
            since: "7.2.0",
            summary: "Stops this connection's reads, except TOUCH, from counting as uses of a key.",
            syntax: "ON | OFF",
            ..SUBCOMMAND
        },
        run: no_touch,
    },
    SessionCommand {
        spec: Spec {
            name: "client|pause",
            arity: -3,
            flags: ADMINISTRATION,
            since: "3.0.0",
            summary: "Pauses all commands, or only writes, on all nodes until a timeout.",
            syntax: "timeout [WRITE | ALL]",
            ..SUBCOMMAND
        },
        run: pause,
    },
    SessionCommand {
        spec: Spec {
            name: "client|reply",
            arity: 3,
            since: "3.2.0",
            summary: "Turns replies on or off, or skips the next one.",
            syntax: "ON | OFF | SKIP",
            ..SUBCOMMAND
        },
        run: reply,
    },
    SessionCommand {
        spec: Spec {
            name: "client|setinfo",
            arity: 4,
            since: "7.2.0",
            summary: "Records the name or version of the client library.",
            syntax: "LIB-NAME name | LIB-VER version",
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            traits: Traits::ON_SENTINEL_PORT,
            ..SUBCOMMAND
        },
        run: set_info,
    },
    SessionCommand {
        spec: Spec {
            name: "client|setname",
            arity: 3,
            since: "2.6.9",
            summary: "Names this connection.",
            syntax: "name",
            traits: Traits::ON_SENTINEL_PORT,
            ..SUBCOMMAND
        },
        run: set_name,
    },
    SessionCommand {
        spec: Spec {
            name: "client|tracking",
            arity: -3,
            since: "6.0.0",
            summary: "Turns invalidation messages for client-side caching on or off.",
            complexity: "O(1), plus an overlap check for each prefix",
            syntax: "<ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] \
                     [OPTOUT] [NOLOOP]",
            ..SUBCOMMAND
        },
        run: tracking::tracking,
    },
    SessionCommand {
        spec: Spec {
            name: "client|trackinginfo",
            since: "6.2.0",
            summary: "Returns this connection's tracking settings.",
            ..SUBCOMMAND
        },
        run: tracking::info,
    },
    SessionCommand {
        spec: Spec {
            name: "client|unblock",
            arity: -3,
            flags: ADMINISTRATION,
            since: "5.0.0",
            summary: "Unblocks a client that is blocked on a key, on any node.",
            complexity: "O(log N), N being the number of connections",
            syntax: "client-id [TIMEOUT | ERROR]",
            ..SUBCOMMAND
        },
        run: unblock,
    },
    SessionCommand {
        spec: Spec {
            name: "client|unpause",
            flags: ADMINISTRATION,
            since: "6.2.0",
            summary: "Ends a CLIENT PAUSE.",
            complexity: "O(N), N being the number of paused clients",
            ..SUBCOMMAND
        },
        run: |session, _| change_pause(session, Pauses::end),
    },
];

/// The maximum length of a client's name, library name and library version, which are kept for the life of the connection.
const WORD_BYTES: usize = 1024;

/// The error for an invalid client name, if it is invalid.
pub(super) fn name_refusal(name: &[u8]) -> Option<Reply<'static>> {
    if name.len() > WORD_BYTES {
        return Some(NAME_TOO_LONG);
    }
    (!is_plain(name)).then_some(NAME_REFUSED)
}

/// Whether a word can appear in `CLIENT LIST`: it has only visible ASCII.
fn is_plain(word: &[u8]) -> bool {
    word.iter().all(u8::is_ascii_graphic)
}

fn id(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    Reply::Integer(i64::try_from(session.client().id).expect("no node sees 2^63 clients"))
}

fn get_name(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    let client = session.client();
    let info = client.info();
    if info.name.is_empty() {
        Reply::Null
    } else {
        bulk(info.name.as_str())
    }
}

fn set_name(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    if let Some(refusal) = name_refusal(args[2]) {
        return refusal;
    }
    session.client().info().name = shown(args[2]).into_owned();
    Reply::Ok
}

fn set_info(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let (attribute, value) = (args[2], args[3]);
    if value.starts_with(b"SE.Redis") {
        session.state.access.note_probe();
    }
    let client = session.client();
    let mut info = client.info();
    let noted = match attribute {
        _ if is(attribute, "lib-name") => &mut info.library_name,
        _ if is(attribute, "lib-ver") => &mut info.library_version,
        _ => {
            return Reply::error(format_args!(
                "ERR Unrecognized option '{}'",
                shown(attribute)
            ));
        }
    };
    if value.len() > WORD_BYTES {
        return Reply::error(format_args!(
            "ERR {} is limited to {WORD_BYTES} bytes.",
            shown(attribute)
        ));
    }
    if !is_plain(value) {
        return Reply::error(format_args!(
            "ERR {} cannot contain spaces, newlines or special characters.",
            shown(attribute)
        ));
    }
    *noted = shown(value).into_owned();
    Reply::Ok
}

fn no_evict(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    match on_off(args[2]) {
        Ok(on) => session.client().info().no_evict = on,
        Err(refusal) => return refusal,
    }
    Reply::Ok
}

fn no_touch(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    match on_off(args[2]) {
        Ok(on) => {
            session.state.no_touch = on;
            session.client().info().no_touch = on;
        }
        Err(refusal) => return refusal,
    }
    Reply::Ok
}

fn unblock(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let with_error = match args[3..] {
        [] => false,
        [reason] if is(reason, "timeout") => false,
        [reason] if is(reason, "error") => true,
        _ => return refusal("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
    };
    let Some(id) = parse_integer(args[2]) else {
        return refusal("ERR value is not an integer or out of range");
    };
    let Ok(id) = u64::try_from(id) else {
        return Reply::Integer(0);
    };
    let clients = &session.shared.clients;
    if clients.is_elsewhere(id) {
        let what = match with_error {
            true => ClientAction::Unblock,
            false => ClientAction::EndWait,
        };
        return session.defer_reply(Deferred::Client(what, id));
    }
    let client = clients.get(id);
    let was_blocked = client.is_some_and(|client| client.unblock(with_error));
    Reply::Integer(i64::from(was_blocked))
}

fn pause(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let what = match args[3..] {
        [] => Mode::All,
        [mode] if is(mode, "all") => Mode::All,
        [mode] if is(mode, "write") => Mode::Writes,
        _ => return refusal("ERR CLIENT PAUSE mode must be WRITE or ALL"),
    };
    let Some(millis) = parse_integer(args[2]) else {
        return refusal("ERR timeout is not an integer or out of range");
    };
    let Ok(millis) = u64::try_from(millis) else {
        return refusal("ERR timeout is negative");
    };
    change_pause(session, |pauses, now| pauses.begin(what, millis, now))
}

fn change_pause(
    session: &mut Session,
    change: impl FnOnce(&mut Pauses, Timestamp),
) -> Reply<'static> {
    let now = session.shared.now();
    let announcement = session.shared.pause.change(now, |pauses| {
        change(pauses, now);
        pauses.announce(now)
    });
    match session.shared.store().has_peers() {
        true => session.defer_reply(Deferred::Pause(Message::Pause(announcement).encode())),
        false => Reply::Ok,
    }
}

/// `CLIENT REPLY`. The new mode also applies to this command's own reply.
fn reply(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    match args[2] {
        mode if is(mode, "on") => session.replies.set_reply_mode(ReplyMode::On),
        mode if is(mode, "off") => session.replies.set_reply_mode(ReplyMode::Off),
        mode if is(mode, "skip") => session.replies.set_reply_mode(ReplyMode::Skip),
        _ => return SYNTAX,
    }
    Reply::Ok
}
