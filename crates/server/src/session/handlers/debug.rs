//! DEBUG: the subcommands that client libraries and their tests need. The others inspect Redis internals, and are refused.

use std::time::Duration;

use engine::{Reply, Spec};
use resp::Protocol;

use super::argument::{is, refusal, shown, verbatim, word};
use super::{ADMINISTRATION, SessionCommand};
use crate::session::{Deferred, Session};

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "debug",
        arity: -2,
        summary: "Makes this connection sleep, or returns a sample reply of a given type.",
        syntax: "SLEEP seconds | PROTOCOL type",
        ..ADMINISTRATION
    },
    run: debug,
}];

/// The limit of `DEBUG SLEEP`.
const SLEEP_SECONDS: f64 = 3600.0;

fn debug(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    match args[1..] {
        [subcommand, seconds] if is(subcommand, "sleep") => {
            let seconds = std::str::from_utf8(seconds)
                .ok()
                .and_then(|text| text.parse().ok());
            let Some(seconds) = seconds.filter(|seconds| (0.0..=SLEEP_SECONDS).contains(seconds))
            else {
                return refusal("ERR the time to sleep must be between 0 and 3600 seconds");
            };
            session.defer_reply(Deferred::Sleep(Duration::from_secs_f64(seconds)))
        }
        [subcommand, kind] if is(subcommand, "protocol") => {
            match (is(kind, "push"), session.replies.protocol) {
                (true, Protocol::Resp2) => refusal("ERR RESP2 is not supported by this command"),
                (true, Protocol::Resp3) => {
                    let news = vec![word("server-cpu-usage"), Reply::Integer(42)];
                    // Despite its text, Redis 8.8 sends the reply first.
                    session
                        .replies
                        .leading
                        .push(word("Some real reply following the push reply"));
                    Reply::Push(news)
                }
                (false, _) => protocol(kind),
            }
        }
        [subcommand, ..] => Reply::error(format_args!(
            "ERR DEBUG {} is not supported: it depends on Redis internals",
            shown(subcommand).to_uppercase()
        )),
        [] => unreachable!("its arity is at least 2"),
    }
}

#[expect(
    clippy::approx_constant,
    reason = "tests of client libraries look for these digits"
)]
const DOUBLE: f64 = 3.141;

fn protocol(kind: &[u8]) -> Reply<'static> {
    let numbers = || (0..3).map(Reply::Integer).collect();
    match kind {
        _ if is(kind, "string") => word("Hello World"),
        _ if is(kind, "integer") => Reply::Integer(12345),
        _ if is(kind, "double") => Reply::Double(DOUBLE),
        _ if is(kind, "null") => Reply::Null,
        _ if is(kind, "array") => Reply::Array(numbers()),
        _ if is(kind, "set") => Reply::Set(numbers()),
        _ if is(kind, "map") => {
            let pair = |number: i64| (Reply::Integer(number), Reply::Boolean(number == 1));
            Reply::Map((0..3).map(pair).collect())
        }
        _ if is(kind, "bignum") => Reply::BigNumber("1234567999999999999999999999999999999".into()),
        _ if is(kind, "true") => Reply::Boolean(true),
        _ if is(kind, "false") => Reply::Boolean(false),
        _ if is(kind, "verbatim") => verbatim("This is a verbatim\nstring".into()),
        _ => refusal(
            "ERR Wrong protocol type name. Please use one of the following: \
             string|integer|double|null|array|set|map|push|verbatim|true|false|bignum",
        ),
    }
}
