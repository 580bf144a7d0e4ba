//! HELLO and AUTH.

use coordinator::acl::DEFAULT;
use engine::{Reply, Spec, Traits};
use resp::Protocol;

use super::argument::{SYNTAX, is, map, parse_integer, refusal, shown, word};
use super::client::name_refusal;
use super::connection::{CONNECTION, UNGUARDED};
use super::{REDIS_VERSION, SessionCommand, modules};
use crate::session::Session;

const WRONG_PASSWORD: Reply<'static> =
    refusal("WRONGPASS invalid username-password pair or user is disabled.");

const HANDSHAKE: Spec = Spec {
    flags: UNGUARDED,
    traits: Traits::RUNS_WHILE_LOADING.with(Traits::ON_SENTINEL_PORT),
    ..CONNECTION
};

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "hello",
            arity: -1,
            since: "6.0.0",
            summary: "Selects the protocol version, and optionally authenticates and names the connection.",
            syntax: "[protover [AUTH username password] [SETNAME clientname]]",
            ..HANDSHAKE
        },
        run: hello,
    },
    SessionCommand {
        spec: Spec {
            name: "auth",
            arity: -2,
            summary: "Authenticates the connection.",
            complexity: "O(N), N being the length of the password",
            syntax: "[username] password",
            ..HANDSHAKE
        },
        run: auth,
    },
];

fn hello(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let mut protocol = session.replies.protocol;
    let mut options = args.get(2..).unwrap_or_default();
    if let Some(version) = args.get(1) {
        protocol = match parse_integer(version) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return refusal("NOPROTO unsupported protocol version"),
            None => return refusal("ERR Protocol version is not an integer or out of range"),
        };
    }
    let mut credentials = None;
    let mut name = None;
    // All options are validated before any takes effect.
    loop {
        options = match options {
            [] => break,
            [option, user, password, rest @ ..] if is(option, "auth") => {
                credentials = Some((*user, *password));
                rest
            }
            [option, value, rest @ ..] if is(option, "setname") => {
                if let Some(refusal) = name_refusal(value) {
                    return refusal;
                }
                name = Some(*value);
                rest
            }
            [option, ..] => {
                return Reply::error(format_args!(
                    "ERR Syntax error in HELLO option '{}'",
                    shown(option)
                ));
            }
        };
    }
    if let Some((user, password)) = credentials
        && !authenticate(session, user, password, args)
    {
        return WRONG_PASSWORD;
    }
    if !session.state.access.is_authenticated() && !session.is_on_sentinel_port() {
        return refusal(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
             AUTH <user> <pass> option can be used to authenticate the client and select the RESP \
             protocol version at the same time",
        );
    }
    if let Some(name) = name {
        session.client().info().name = shown(name).into_owned();
    }
    session.replies.set_protocol(protocol);
    let version = match protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    let id = i64::try_from(session.client().id).expect("no node sees 2^63 clients");
    let (mode, role) = match session.topology() {
        Some(topology) if topology.own_primary().is_some() => ("cluster", "replica"),
        Some(_) => ("cluster", "master"),
        None if session.is_on_sentinel_port() => ("sentinel", "sentinel"),
        None => ("standalone", "master"),
    };
    let modules = match session.is_on_sentinel_port() {
        true => Reply::Array(Vec::new()),
        false => modules::list(),
    };
    map(vec![
        ("server", word("redis")),
        ("version", word(REDIS_VERSION)),
        ("proto", Reply::Integer(version)),
        ("id", Reply::Integer(id)),
        ("mode", word(mode)),
        ("role", word(role)),
        ("modules", modules),
    ])
}

fn auth(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let (user, password) = match args {
        [_, _] if session.shared.users.default_user().needs_no_password() => {
            return refusal(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            );
        }
        [_, password] => (DEFAULT.as_bytes(), *password),
        [_, user, password] => (*user, *password),
        _ => return SYNTAX,
    };
    if authenticate(session, user, password, args) {
        Reply::Ok
    } else {
        WRONG_PASSWORD
    }
}

/// Checks the credentials, and on success switches the session to that user. A failure leaves an earlier login in place.
pub(crate) fn authenticate(
    session: &mut Session,
    name: &[u8],
    password: &[u8],
    args: &[&[u8]],
) -> bool {
    let name = String::from_utf8_lossy(name);
    let is_right = session
        .state
        .access
        .authenticate(&session.shared.users, &name, password);
    if is_right {
        session.note_login(Some(password));
    } else {
        session
            .shared
            .audit
            .login_failed(&name, session.client().address);
        session.note_denied("auth", args[0], &name, session.in_transaction());
    }
    is_right
}
