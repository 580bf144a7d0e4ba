//! The users and settings in a file of `piccolo export`, and how they are restored.

use std::sync::atomic::AtomicBool;

use anyhow::{Context, Result, anyhow};
use rdb::auxiliary::{self, Pairs};
use resp::Value;
use resp::client::request;

use super::{databases, memory};
use crate::control::Target;
use crate::link::{Link, Patience, may_pass};
use crate::tally::Tally;

/// Formats 1 and 2 stored any value of these. One that the target refuses had no effect there, so it does not fail the import.
const ONCE_IGNORED: [&[u8]; 3] = [
    b"aof-load-truncated",
    b"min-replicas-to-write",
    b"oom-score-adj",
];

/// These do not affect how keys are stored, and could stop the import or publish each of its keys.
const AFTER_KEYS: [&[u8]; 6] = [
    b"client-output-buffer-limit",
    b"maxmemory-clients",
    b"notify-keyspace-events",
    b"request-max-steps",
    b"script-max-memory",
    b"script-max-steps",
];

/// The auxiliary fields that hold users and settings, where a file has them.
#[derive(Default)]
pub(crate) struct Fields {
    pub(super) users: Option<Vec<u8>>,
    pub(super) settings: Option<Vec<u8>>,
}

/// Decodes a field if `--flag` asks for it. Otherwise notes on standard error that it is skipped.
///
/// # Errors
/// It is wanted, and missing or malformed.
pub(super) fn select(field: Option<&[u8]>, is_wanted: bool, flag: &str) -> Result<Pairs> {
    if !is_wanted {
        if field.is_some_and(|field| !field.is_empty()) {
            eprintln!("the file also holds {flag}: --{flag} restores them");
        }
        return Ok(Pairs::new());
    }
    let field = field.with_context(|| {
        format!("--{flag} needs a file that `piccolo export` wrote with its {flag}; nothing was imported")
    })?;
    auxiliary::decode_pairs(field).with_context(|| format!("the {flag} in the file are malformed"))
}

/// Restores `databases`, which the keys need, unless the target has more. Returns the settings for [`restore`].
///
/// # Errors
/// The target refuses it.
pub(super) fn raise_databases(target: &Target, mut settings: Pairs) -> Result<Pairs> {
    if let Some((name, value)) = settings.iter_mut().find(|(name, _)| name == b"databases") {
        let stop = AtomicBool::new(false);
        let mut link = Link::new(target, &stop)?;
        let count = databases::count(&mut link)?;
        if String::from_utf8_lossy(value)
            .parse()
            .is_ok_and(|wanted: u64| wanted <= count)
        {
            *value = count.to_string().into_bytes();
        } else {
            link.call(0, &[b"CONFIG", b"SET", name, value])
                .context("cannot raise the setting `databases`; nothing was imported")?;
        }
    }
    Ok(settings)
}

/// Divides settings into those to restore before the keys and after them.
///
/// Keys load under the higher of the two memory limits: a full source is slightly above its own, and a node evicts ahead of writes.
pub(super) fn divide(target: &Target, settings: Pairs) -> (Pairs, Pairs) {
    settings
        .into_iter()
        .partition(|(name, value)| match &name[..] {
            b"maxmemory" => memory::is_raised_by(target, value) == Some(true),
            // The import must not evict keys that the target would have kept.
            b"maxmemory-policy" => value == b"noeviction",
            name => !AFTER_KEYS.contains(&name),
        })
}

/// Replaces the target's users and settings of the same names. Returns how many of each it accepted; the others go into
/// `tally`.
///
/// # Errors
/// The target stays unavailable.
pub(super) fn restore(
    target: &Target,
    mut users: Pairs,
    settings: &Pairs,
    tally: &mut Tally,
) -> Result<(u64, u64)> {
    let mut restored = (0, 0);
    if users.is_empty() && settings.is_empty() {
        return Ok(restored);
    }
    let stop = AtomicBool::new(false);
    let mut link = Link::new(target, &stop)?;
    // Both commands are idempotent.
    let mut set = |what: &str, args: &[&[u8]]| -> Result<u64> {
        let (mut bytes, mut patience) = (Vec::new(), Patience::new(&stop));
        request(&mut bytes, args);
        while let Some(Value::Error(text)) = link.ask(0, &bytes, 1)?.replies.pop() {
            if !may_pass(&text) && !text.starts_with("UNCERTAIN") {
                if args[0] == b"CONFIG"
                    && ONCE_IGNORED.contains(&args[2])
                    && text.starts_with("ERR")
                {
                    eprintln!("skipped a setting: {text}");
                } else {
                    tally.refuse(&format!("{what}, refused with {text}"), args[2]);
                }
                return Ok(0);
            }
            patience.wait(anyhow!("{target} replied {text}"))?;
        }
        Ok(1)
    };
    for (name, value) in settings {
        restored.1 += set("settings", &[b"CONFIG", b"SET", name, value])?;
    }
    // The import runs as the default user, whose restored rules may forbid the rest.
    users.sort_by_key(|(name, _)| name == b"default");
    for (name, rules) in &users {
        let mut args: Vec<&[u8]> = vec![b"ACL", b"SETUSER", name];
        let rules = || rules.split(|byte| *byte == b' ');
        // An open source must not remove the target's password.
        let keeps_password = name == b"default" && rules().any(|it| it == b"nopass");
        args.extend((!keeps_password).then_some(&b"resetpass"[..]));
        // `reset` would also add the flag sanitize-payload.
        args.extend(["resetkeys", "resetchannels", "clearselectors", "-@all"].map(str::as_bytes));
        args.extend(rules().filter(|it| !keeps_password || *it != b"nopass"));
        let count = set("users", &args)?;
        if count > 0 && name == b"default" && !keeps_password {
            eprintln!("the default user was restored: log in with the password that it had then");
        }
        restored.0 += count;
    }
    Ok(restored)
}
