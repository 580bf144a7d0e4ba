//! XNACK: returning pending entries to their group without acknowledging them.

use command_spec::argument::{Outcome, integer, is, positive};
use command_spec::spec::lossy;
use command_spec::{Command, Flags, KeyFlags, KeySpec, Meter, Reply, Spec, WriteContext, writes};
use keyspace::Keyspace;

use super::pending::no_group;
use super::{DELIVERIES_MAX, STREAM, cold, ids};

pub(crate) const COMMANDS: &[Command] = &[Spec {
        name: "xnack",
        arity: -7,
        since: "8.8.0",
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        summary: "Releases pending entries, so that any consumer of the group can claim them immediately.",
        complexity: "O(log N) for each id, N being the number of entries pending",
        syntax: "key group <SILENT | FAIL | FATAL> <IDS numids id [id ...]> [RETRYCOUNT count] [FORCE]",
        loads: cold::NAMED,
        ..STREAM
    }.command(342, writes!(xnack))];

fn xnack(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (db, key, name) = (context.db, args[1], args[2]);
    let stream = keyspace.stream(db, key, context.stamp)?;
    let found = stream.and_then(|stream| Some((stream, stream.group(name)?)));
    let (stream, group) = found.ok_or_else(|| no_group(key, name))?;
    let adjusted: fn(u64) -> u64 = match args[3] {
        mode if is(mode, "SILENT") => |deliveries| deliveries.saturating_sub(1),
        mode if is(mode, "FAIL") => |deliveries| deliveries,
        mode if is(mode, "FATAL") => |_| DELIVERIES_MAX,
        _ => return Err(Reply::refusal("ERR mode must be SILENT, FAIL, or FATAL")),
    };
    let (mut ids, mut retry_count, mut force) = (None, None, false);
    let mut rest = &args[4..];
    while let [option, tail @ ..] = rest {
        rest = match tail {
            [count, tail @ ..] if is(option, "IDS") => {
                let count = positive(count, "ERR numids must be a positive integer")?;
                let (listed, tail) = tail
                    .split_at_checked(count)
                    .ok_or(Reply::refusal("ERR number of IDs doesn't match numids"))?;
                ids = Some(listed);
                tail
            }
            [count, tail @ ..] if is(option, "RETRYCOUNT") => {
                let count = u64::try_from(integer(count)?)
                    .map_err(|_| Reply::refusal("ERR Invalid RETRYCOUNT value, must be >= 0"))?;
                retry_count = Some(count);
                tail
            }
            _ if is(option, "FORCE") => {
                force = true;
                tail
            }
            _ => {
                return Err(Reply::error(format_args!(
                    "ERR Unrecognized XNACK option '{}'",
                    lossy(option, usize::MAX)
                )));
            }
        };
    }
    let ids = ids.ok_or(Reply::refusal("ERR syntax error, expected IDS keyword"))?;
    let mut ids = ids::parse_all(ids)?;
    ids.retain(|id| group.pending(*id).is_some() || force && stream.contains(*id));
    if ids.is_empty() {
        return Ok(Reply::ZERO);
    }
    context.meter.add(ids.len(), Meter::INSERT);
    keyspace.change_stream_metadata(db, key, |stream| {
        stream.change_group(name, |group| {
            for &id in &ids {
                let before = group.pending(id).map_or(0, |pending| pending.deliveries);
                group.release(id, retry_count.unwrap_or_else(|| adjusted(before)));
            }
        })
    })?;
    Ok(ids.len().into())
}
