//! Translates the path and body of a request to RESP. Nothing runs unless all of it is valid.

use std::borrow::Cow;

use axum::http::Uri;
use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::save;
use crate::failure::Failure;

const COMMANDS_MAX: usize = 100_000;
const CHECKS_MAX: usize = 8;
/// Of one command. Each takes far more memory than the two bytes that it may have in JSON.
const ARGUMENTS_MAX: usize = 4_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Single,
    /// One command, of whose reply only the digest is returned.
    Digest,
    Pipeline,
    /// The commands end with `EXEC`; `MULTI` is left to the caller.
    Transaction,
    Subscription,
}

#[derive(Debug)]
pub(super) struct Commands {
    pub(super) kind: Kind,
    pub(super) resp: Vec<u8>,
    pub(super) save: Option<Save>,
}

/// The condition of a transaction from [`save::PATH`].
#[derive(Debug)]
pub(super) struct Save {
    pub(super) key: Vec<u8>,
    /// Reads, as RESP.
    pub(super) checks: Vec<u8>,
    /// The reply of each, or its digest.
    pub(super) expected: Vec<Vec<u8>>,
}

type Argument<'a> = Cow<'a, [u8]>;

/// An argument that is not UTF-8.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Binary {
    base64: String,
}

impl Commands {
    pub(super) fn parse(uri: &Uri, body: &[u8]) -> Result<Commands, Failure> {
        let path = uri.path().trim_start_matches('/');
        let is_save = uri.path() == save::PATH;
        let kind = match path
            .split('/')
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase()
            .as_str()
        {
            _ if is_save => Kind::Transaction,
            _ if uri.path() == save::DIGEST_PATH => Kind::Digest,
            "pipeline" => Kind::Pipeline,
            "multi-exec" => Kind::Transaction,
            "subscribe" | "psubscribe" | "monitor" => Kind::Subscription,
            _ => Kind::Single,
        };
        let mut commands = Commands {
            kind,
            resp: Vec::new(),
            save: None,
        };
        let parsed = match kind {
            _ if is_save => commands.push_save(body),
            Kind::Digest => commands.push_json(body),
            Kind::Single if path.is_empty() => commands.push_json(body),
            Kind::Single => commands.push(&from_url(path, body, uri.query())),
            Kind::Subscription => commands.push(&from_url(path, b"", None)),
            Kind::Pipeline | Kind::Transaction => commands.push_list(body),
        };
        parsed.map_err(|problem| Failure::new(format!("ERR {problem}")))?;
        if kind == Kind::Transaction {
            resp::client::request(&mut commands.resp, &[b"EXEC"]);
        }
        Ok(commands)
    }

    /// Takes `[key, [check, ...], [expected reply, ...], [write, ...]]`.
    fn push_save(&mut self, json: &[u8]) -> Result<(), String> {
        let [key, checks, expected, writes] = array(json, "parts", 4)?[..] else {
            return Err("expected a key, checks, their replies and writes".into());
        };
        let bytes = |json: &RawValue| {
            let bytes = argument(json.get()).map(Cow::into_owned);
            bytes.ok_or("a key or reply must be written like an argument")
        };
        let expected = array(expected.get().as_bytes(), "replies", CHECKS_MAX)?;
        for check in array(checks.get().as_bytes(), "checks", expected.len())? {
            self.push_json(check.get().as_bytes())?;
        }
        self.save = Some(Save {
            key: bytes(key)?,
            checks: std::mem::take(&mut self.resp),
            expected: expected.into_iter().map(bytes).collect::<Result<_, _>>()?,
        });
        self.push_list(writes.get().as_bytes())
    }

    fn push_list(&mut self, json: &[u8]) -> Result<(), String> {
        for (number, command) in (1..).zip(array(json, "commands", COMMANDS_MAX)?) {
            self.push_json(command.get().as_bytes())
                .map_err(|problem| format!("command {number}: {problem}"))?;
        }
        Ok(())
    }

    fn push_json(&mut self, json: &[u8]) -> Result<(), String> {
        let args = (1..).zip(array(json, "arguments", ARGUMENTS_MAX)?).map(|(number, json)| {
            argument(json.get()).ok_or_else(|| {
                format!(r#"argument {number} must be a Unicode string, a number, a boolean or {{"base64": "..."}}"#)
            })
        });
        self.push(&args.collect::<Result<Vec<_>, _>>()?)
    }

    fn push(&mut self, args: &[Argument<'_>]) -> Result<(), String> {
        let args: Vec<&[u8]> = args.iter().map(AsRef::as_ref).collect();
        if let Some(remedy) = unsupported(&args, self.kind) {
            let name = String::from_utf8_lossy(args[0]).to_uppercase();
            return Err(format!(
                "this {name} command is not available over HTTP; {remedy}"
            ));
        }
        resp::client::request(&mut self.resp, &args);
        Ok(())
    }
}

/// The elements of a non-empty array, unparsed. serde_json skips over them without recursion, whatever their depth.
fn array<'j>(json: &'j [u8], of: &str, most: usize) -> Result<Vec<&'j RawValue>, String> {
    let invalid = |error: serde_json::Error| match error.is_data() {
        true => format!("expected a JSON array of {of}"),
        false => format!("expected a JSON array of {of}: {error}"),
    };
    // Counted first, which allocates nothing.
    let count = serde_json::from_slice::<Vec<serde::de::IgnoredAny>>(json)
        .map_err(invalid)?
        .len();
    if !(1..=most).contains(&count) {
        return Err(format!("expected 1 to {most} {of}, found {count}"));
    }
    serde_json::from_slice(json).map_err(invalid)
}

/// Numbers keep their digits: a detour through `f64` would round large integers.
fn argument(json: &str) -> Option<Argument<'_>> {
    Some(match json.as_bytes().first()? {
        b'"' => serde_json::from_str::<String>(json)
            .ok()?
            .into_bytes()
            .into(),
        b'{' => BASE64_STANDARD
            .decode(serde_json::from_str::<Binary>(json).ok()?.base64)
            .ok()?
            .into(),
        b'[' | b'n' => return None,
        _ => json.as_bytes().into(),
    })
}

/// The path's segments, then the body if there is one, then the query's names and values.
fn from_url<'a>(path: &'a str, body: &'a [u8], query: Option<&str>) -> Vec<Argument<'a>> {
    let mut args: Vec<Argument<'a>> = path
        .split('/')
        .map(|segment| percent_decode_str(segment).into())
        .collect();
    args.extend((!body.is_empty()).then_some(body.into()));
    let query = query.unwrap_or_default().replace('+', " ");
    let words = query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .flat_map(|pair| pair.splitn(2, '='));
    args.extend(words.map(|word| percent_decode_str(word).collect()));
    args
}

/// The remedy for a command that needs a lasting connection, or that does not have exactly one RESP2 reply.
fn unsupported(args: &[&[u8]], kind: Kind) -> Option<&'static str> {
    let has_subcommand = |name: &[u8]| {
        args.get(1)
            .is_some_and(|arg| arg.eq_ignore_ascii_case(name))
    };
    Some(match &args[0].to_ascii_lowercase()[..] {
        b"subscribe" | b"psubscribe" | b"monitor" if kind != Kind::Subscription => {
            "use /subscribe/CHANNEL, /psubscribe/PATTERN or /monitor"
        }
        b"multi" | b"exec" | b"discard" | b"watch" | b"unwatch" => "use /multi-exec or a script",
        b"auth" => "use the Authorization header",
        b"select" if kind == Kind::Single => "use the Piccolo-Database header",
        b"client" if !has_subcommand(b"reply") && !has_subcommand(b"tracking") => return None,
        b"client" | b"hello" | b"post" | b"host:" | b"psync" | b"punsubscribe" | b"quit"
        | b"replconf" | b"reset" | b"shutdown" | b"ssubscribe" | b"sunsubscribe" | b"sync"
        | b"unsubscribe" => "use a Redis client",
        _ => return None,
    })
}
