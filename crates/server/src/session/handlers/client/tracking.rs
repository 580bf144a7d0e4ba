//! CLIENT TRACKING, TRACKINGINFO, CACHING and GETREDIR.

use engine::Reply;

use crate::messaging::tracking::{Tracked, TrackingOptions};
use crate::session::Session;
use crate::session::handlers::argument::{
    NOT_AN_INTEGER, SYNTAX, bulk, is, map, on_off, parse_integer, refusal, word,
};

pub(super) fn tracking(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let Ok(on) = on_off(args[2]) else {
        return SYNTAX;
    };
    let mut wanted = match parse(&args[3..]) {
        Ok(wanted) => wanted,
        Err(refusal) => return refusal,
    };
    let redirect = match wanted.redirect {
        0 => None,
        id => match session.shared.clients.get(id) {
            Some(client) => Some(client),
            None => return refusal("ERR The client ID you want redirect to does not exist"),
        },
    };
    if !on {
        session.track(None, None);
        return Reply::Ok;
    }
    if let Some(refusal) = contradiction(&wanted, options(session)) {
        return refusal;
    }
    if let (Some(new), Some(old)) = (
        &mut wanted.prefixes,
        options(session).and_then(|old| old.prefixes.as_ref()),
    ) {
        new.extend_from_slice(old);
        new.dedup();
    }
    session.track(Some(wanted), redirect);
    session.pending.awaits_events = true;
    Reply::Ok
}

fn options(session: &Session) -> Option<&TrackingOptions> {
    session.tracked.as_ref().map(|tracked| &tracked.options)
}

fn parse(mut options: &[&[u8]]) -> Result<TrackingOptions, Reply<'static>> {
    let mut wanted = TrackingOptions::default();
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

/// The error if the new options contradict each other or the current ones.
fn contradiction(new: &TrackingOptions, old: Option<&TrackingOptions>) -> Option<Reply<'static>> {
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
            // The empty prefix stands for all keys. Giving it again does not count as an overlap.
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

pub(super) fn caching(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let Some(Tracked {
        options: tracked, ..
    }) = &mut session.tracked
    else {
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

/// `CLIENT GETREDIR`: -1 without tracking, 0 without a redirect.
pub(super) fn get_redirect(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    Reply::Integer(options(session).map_or(-1, |tracked| tracked.redirect as i64))
}

pub(super) fn info(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let tracked = options(session).cloned();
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
            tracked.redirect != 0 && !session.shared.clients.has(tracked.redirect),
            "broken_redirect",
        ),
    ];
    flags.extend(set.iter().filter_map(|(set, flag)| set.then_some(*flag)));
    let prefixes = tracked.prefixes.unwrap_or_default().into_iter();
    map(vec![
        ("flags", Reply::Set(flags.into_iter().map(word).collect())),
        ("redirect", get_redirect(session, args)),
        ("prefixes", Reply::Array(prefixes.map(bulk).collect())),
    ])
}
