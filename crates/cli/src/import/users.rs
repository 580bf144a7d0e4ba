//! The ACL users of a running server. Neither its snapshots nor its stream have them.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use anyhow::{Result, anyhow};
use rdb::auxiliary::Pairs;
use resp::Value;
use resp::client::request;

use super::{ImportArgs, Side, description};
use crate::control::{Control, Target};
use crate::link::{Link, Patience, may_pass};
use crate::tally::Tally;

const MISSING: &str =
    "ACL users that the target lacks (--users copies them, --skip-users leaves them out)";
const DENIED: &str =
    "any ACL users, because the source's user may not run ACL LIST (allow it, or add --skip-users)";

/// By name, the rules.
type Users = BTreeMap<Vec<u8>, Vec<u8>>;

/// The users that `--users` copies from these servers. Without it, those that the target lacks go into `tally`.
///
/// # Errors
/// A side stays unavailable.
pub(super) fn select<'t>(
    servers: impl Iterator<Item = &'t Target>,
    target: &Target,
    args: &ImportArgs,
    tally: &mut Tally,
) -> Result<Pairs> {
    let mut users = Users::new();
    for server in servers.filter(|_| !args.skip_users) {
        match Side::Source.of(list(server))? {
            Some(listed) => users.extend(listed),
            None => tally.refuse(DENIED, server.to_string().as_bytes()),
        }
    }
    if args.users || users.is_empty() {
        return Ok(users.into_iter().collect());
    }
    let present = Side::Target.of(list(target))?.unwrap_or_default();
    for name in users.keys().filter(|name| !present.contains_key(*name)) {
        tally.refuse(MISSING, name);
    }
    Ok(Pairs::new())
}

/// `None` if the user may not list them. An unrestricted `default` is left out, so that the target keeps its own password.
fn list(server: &Target) -> Result<Option<Users>> {
    let (stop, mut bytes) = (AtomicBool::new(false), Vec::new());
    let (mut link, mut patience) = (Link::new(server, &stop)?, Patience::new(&stop));
    request(&mut bytes, &[b"ACL", b"LIST"]);
    let lines = loop {
        match link.ask(0, &bytes, 1)?.replies.remove(0) {
            Value::Error(text) if may_pass(&text) => {
                patience.wait(anyhow!("{server} replied {text}"))?;
            }
            // A later server may have renamed the command.
            Value::Error(_) if has_users(server)? => return Ok(None),
            reply => break description::words(&reply).unwrap_or_default(),
        }
    };
    Ok(Some(lines.iter().filter_map(|line| parse(line)).collect()))
}

/// Servers before Redis 6 have none.
fn has_users(server: &Target) -> Result<bool> {
    let info = Control::connect(server)?.info("server").unwrap_or_default();
    let major = (info.get("redis_version")).and_then(|it| it.split('.').next()?.parse().ok());
    Ok(major.is_none_or(|it: u32| it >= 6))
}

/// A line of `ACL LIST` is `user NAME RULE...`.
fn parse(line: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut parts = line.splitn(3, |byte| *byte == b' ');
    let (name, rules) = (parts.nth(1)?, parts.next()?);
    let words = || rules.split(|byte| *byte == b' ');
    let has = |rule: &str| words().any(|it| it == rule.as_bytes());
    let is_unrestricted =
        has("on") && has("~*") && has("+@all") && !words().any(|it| it.starts_with(b"-"));
    // Redis 6.0 has no rules for channels, and allows all.
    let has_channels = has("resetchannels") || words().any(|it| it.starts_with(b"&"));
    let rules = [rules, if has_channels { b"" } else { b" &*" }].concat();
    (name != b"default" || !is_unrestricted).then(|| (name.to_vec(), rules))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_without_rules_for_channels_keeps_all_of_them() {
        for (rules, added) in [
            ("on ~* +publish", " &*"),
            ("on ~* resetchannels +publish", ""),
            ("on ~* &news +publish", ""),
        ] {
            let (_, copied) = parse(format!("user app {rules}").as_bytes()).unwrap();
            assert_eq!(copied, format!("{rules}{added}").as_bytes());
        }
    }
}
