//! CLIENT TRACKING, TRACKINGINFO, CACHING and GETREDIR.

use base::Feature;
use commands::Reply;

use crate::server::CoreServer;
use crate::session::Session;
use crate::session::handlers::argument::{
    NOT_AN_INTEGER, SYNTAX, bulk, is, parse_integer, refusal, word,
};

/// How a session has its client told of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tracked {
    /// The client that is told in its place; 0 for itself.
    redirect: u64,
    /// It is told of all keys with these prefixes; without any, of those that it reads.
    prefixes: Option<Vec<Vec<u8>>>,
    /// Only reads after `CLIENT CACHING YES` count, or all but those after `CLIENT CACHING NO`.
    opt_in: bool,
    opt_out: bool,
    pub(crate) no_loop: bool,
    /// CLIENT CACHING was called: it holds for the next command.
    pub(crate) caching: bool,
}

impl Tracked {
    pub(crate) fn prefixes(&self) -> Option<Vec<Vec<u8>>> {
        self.prefixes.clone()
    }

    /// Whether `CLIENT CACHING` may say that word.
    pub(crate) fn takes_caching(&self, word: &[u8]) -> bool {
        self.opt_in && is(word, "yes") || self.opt_out && is(word, "no")
    }

    /// Whether the keys of the command at hand are to be noted.
    pub(crate) fn notes(&self) -> bool {
        self.prefixes.is_none() && (!self.opt_in || self.caching) && !(self.opt_out && self.caching)
    }
}

pub(super) fn tracking(
    session: &mut Session,
    args: &[&[u8]],
    server: &CoreServer,
) -> Reply<'static> {
    let on = match args[2] {
        word if is(word, "on") => true,
        word if is(word, "off") => false,
        _ => return SYNTAX,
    };
    let mut wanted = match parse(&args[3..]) {
        Ok(wanted) => wanted,
        Err(refusal) => return refusal,
    };
    let redirect = match wanted.redirect {
        0 => None,
        id => match server.shared().clients.get(id) {
            Some(client) => Some(client),
            None => return refusal("ERR The client ID you want redirect to does not exist"),
        },
    };
    if !on {
        session.track(None, None);
        return Reply::Ok;
    }
    if let Some(refusal) = contradiction(&wanted, session.tracked.as_ref()) {
        return refusal;
    }
    let store = server.core.store();
    if store.format().lacks(Feature::RemoteEvents)
        && store.replica_statuses().len() < store.shards()
    {
        return refusal(
            "ERR CLIENT TRACKING is not supported by this node: it lacks a replica of some shards and would miss \
             their changes; upgrade all nodes, or use one with replicas of all shards, see PICCOLO STATUS",
        );
    }
    if let (Some(new), Some(old)) = (
        &mut wanted.prefixes,
        session
            .tracked
            .as_ref()
            .and_then(|old| old.prefixes.as_ref()),
    ) {
        new.extend_from_slice(old);
        new.dedup();
    }
    session.track(Some(wanted), redirect);
    session.awaits_events = true;
    Reply::Ok
}

fn parse(mut options: &[&[u8]]) -> Result<Tracked, Reply<'static>> {
    let mut wanted = Tracked::default();
    let (mut broadcast, mut prefixes) = (false, Vec::new());
    loop {
        options = match options {
            [] => break,
            [option, id, rest @ ..] if is(option, "redirect") => {
                if wanted.redirect != 0 {
                    return Err(refusal(
                        "ERR A client can only redirect to a single other client",
                    ));
                }
                let id = parse_integer(id).ok_or(NOT_AN_INTEGER)?;
                wanted.redirect = u64::try_from(id).unwrap_or(u64::MAX);
                rest
            }
            [option, prefix, rest @ ..] if is(option, "prefix") => {
                prefixes.push(prefix.to_vec());
                rest
            }
            [option, rest @ ..] => {
                match option {
                    _ if is(option, "bcast") => broadcast = true,
                    _ if is(option, "optin") => wanted.opt_in = true,
                    _ if is(option, "optout") => wanted.opt_out = true,
                    _ if is(option, "noloop") => wanted.no_loop = true,
                    _ => return Err(SYNTAX),
                }
                rest
            }
        };
    }
    if broadcast {
        if prefixes.is_empty() {
            prefixes.push(Vec::new());
        }
        wanted.prefixes = Some(prefixes);
    } else if !prefixes.is_empty() {
        return Err(refusal(
            "ERR PREFIX option requires BCAST mode to be enabled",
        ));
    }
    Ok(wanted)
}

/// Why these options are refused, by themselves or beside those that hold.
fn contradiction(new: &Tracked, old: Option<&Tracked>) -> Option<Reply<'static>> {
    if old.is_some_and(|old| old.prefixes.is_some() != new.prefixes.is_some()) {
        return Some(refusal(
            "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it \
             with a different mode.",
        ));
    }
    if new.prefixes.is_some() && (new.opt_in || new.opt_out) {
        return Some(refusal(
            "ERR OPTIN and OPTOUT are not compatible with BCAST",
        ));
    }
    if new.opt_in && new.opt_out {
        return Some(refusal(
            "ERR You can't specify both OPTIN mode and OPTOUT mode",
        ));
    }
    if old.is_some_and(|old| new.opt_in && old.opt_out || new.opt_out && old.opt_in) {
        return Some(refusal(
            "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it \
             with a different mode.",
        ));
    }
    let old = old
        .and_then(|old| old.prefixes.as_deref())
        .unwrap_or_default();
    let new = new.prefixes.as_deref().unwrap_or_default();
    for (index, prefix) in new.iter().enumerate() {
        let others = old.iter().map(|other| (other, "an existing prefix"));
        let among = new[index + 1..]
            .iter()
            .map(|other| (other, "another provided prefix"));
        for (other, which) in others.chain(among) {
            // Who asks for everything may ask again.
            let both_all = prefix.is_empty() && other.is_empty();
            if !both_all && (prefix.starts_with(other) || other.starts_with(prefix)) {
                return Some(Reply::error(format_args!(
                    "ERR Prefix '{}' overlaps with {which} '{}'. Prefixes for a single client must not overlap.",
                    String::from_utf8_lossy(prefix),
                    String::from_utf8_lossy(other),
                )));
            }
        }
    }
    None
}

pub(super) fn caching(session: &mut Session, args: &[&[u8]], _: &CoreServer) -> Reply<'static> {
    let Some(tracked) = &mut session.tracked else {
        return refusal(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        );
    };
    match args[2] {
        word if is(word, "yes") && tracked.opt_in => {}
        word if is(word, "no") && tracked.opt_out => {}
        word if is(word, "yes") => {
            return refusal(
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            );
        }
        word if is(word, "no") => {
            return refusal(
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            );
        }
        _ => return SYNTAX,
    }
    tracked.caching = true;
    Reply::Ok
}

/// -1 without tracking, 0 where nobody else is told.
pub(super) fn get_redirect(session: &mut Session, _: &[&[u8]], _: &CoreServer) -> Reply<'static> {
    Reply::Integer(
        session
            .tracked
            .as_ref()
            .map_or(-1, |tracked| tracked.redirect as i64),
    )
}

pub(super) fn info(session: &mut Session, args: &[&[u8]], server: &CoreServer) -> Reply<'static> {
    let tracked = session.tracked.clone();
    let mut flags = vec![if tracked.is_some() { "on" } else { "off" }];
    let tracked = tracked.unwrap_or_default();
    let set = [
        (tracked.prefixes.is_some(), "bcast"),
        (tracked.opt_in, "optin"),
        (tracked.opt_in && tracked.caching, "caching-yes"),
        (tracked.opt_out, "optout"),
        (tracked.opt_out && tracked.caching, "caching-no"),
        (tracked.no_loop, "noloop"),
        (
            tracked.redirect != 0 && !server.shared().clients.has(tracked.redirect),
            "broken_redirect",
        ),
    ];
    flags.extend(set.iter().filter_map(|(set, flag)| set.then_some(*flag)));
    let prefixes = tracked.prefixes.unwrap_or_default().into_iter();
    Reply::Map(vec![
        (
            word("flags"),
            Reply::Set(flags.into_iter().map(word).collect()),
        ),
        (word("redirect"), get_redirect(session, args, server)),
        (word("prefixes"), Reply::Array(prefixes.map(bulk).collect())),
    ])
}
