//! Reads values with `DUMP`. Those that are too large for a Piccolo node's reply are taken from an export instead.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use rdb::Overflow;
use resp::Value;
use resp::client::request;

use super::split::WHOLE_BYTES_MAX;
use crate::control::{Control, Target};
use crate::export::snapshot::Download;
use crate::link::Link;
use crate::progress;

/// The nodes that the payloads of some keys lack.
pub(super) type Overflows = BTreeMap<Vec<u8>, Overflow>;

/// Sends reads, which may be one transaction, and returns their replies.
pub(super) fn ask(
    link: &mut Link<'_>,
    server: &Target,
    db: u64,
    commands: &[Vec<&[u8]>],
) -> Result<(Vec<Value>, Overflows)> {
    let (mut bytes, mut overflows) = (Vec::new(), Overflows::new());
    commands.iter().for_each(|words| request(&mut bytes, words));
    // Above its output buffer limit, Redis closes the connection.
    let replies = link.ask_once(db, &bytes, commands.len());
    if let Some(replies) = replies.filter(|replies| !replies.iter().any(lacks_memory)) {
        return Ok((replies, overflows));
    }
    let (keys, mut usage) = (
        Vec::from_iter(commands.iter().filter_map(|words| dumped(words))),
        Vec::new(),
    );
    for key in &keys {
        request(&mut usage, &[b"MEMORY", b"USAGE", key]);
    }
    let sizes = keys.iter().zip(link.ask(db, &usage, keys.len())?.replies);
    let large = sizes
        .filter(|(_, size)| matches!(size, Value::Integer(size) if *size > WHOLE_BYTES_MAX as i64));
    let large: BTreeSet<_> = large.map(|(key, _)| *key).collect();
    let mut payloads = if !large.is_empty()
        && Control::connect(server)?
            .info("piccolo")?
            .contains_key("piccolo_version")
        && let Ok(download) = Download::start(server)?.inspect_err(|reason| {
            progress::note(&format!(
                "warning: cannot read large values from an export: {reason}"
            ));
        }) {
        download.payloads(db, &large)?
    } else {
        return Ok((link.ask(db, &bytes, commands.len())?.replies, overflows));
    };
    let exported = Vec::from_iter(commands.iter().map(|words| {
        let (key, (payload, overflow)) = payloads.remove_entry(dumped(words)?)?;
        overflows.insert(key, overflow);
        Some(payload)
    }));
    bytes.clear();
    for (words, payload) in commands.iter().zip(&exported) {
        match payload {
            Some(_) => request(&mut bytes, &[b"EXISTS", words[1]]),
            None => request(&mut bytes, words),
        }
    }
    let mut replies = link.ask(db, &bytes, commands.len())?.replies;
    let (results, skipped) = match &mut replies[..] {
        [.., Value::Array(of_transaction)] => (&mut of_transaction[..], 1),
        all => (all, 0),
    };
    for (result, payload) in results.iter_mut().zip(exported.into_iter().skip(skipped)) {
        match (&*result, payload) {
            (Value::Integer(0), Some(_)) => *result = Value::Null,
            (Value::Integer(_), Some(payload)) => *result = Value::Bulk(payload),
            _ => {}
        }
    }
    Ok((replies, overflows))
}

fn dumped<'w>(words: &[&'w [u8]]) -> Option<&'w [u8]> {
    (words[0] == b"DUMP").then(|| words[1])
}

fn lacks_memory(reply: &Value) -> bool {
    match reply {
        Value::Error(text) => ["OOM", "TRYAGAIN", "EXECABORT"]
            .iter()
            .any(|code| text.starts_with(code)),
        Value::Array(replies) => replies.iter().any(lacks_memory),
        _ => false,
    }
}
