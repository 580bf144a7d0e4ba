//! XDELEX and XACKDEL: deleting entries with control over the consumer groups' references to them.

use command_spec::argument::{Outcome, SYNTAX, is, positive};
use command_spec::{Command, Flags, KeyFlags, KeySpec, Meter, Reply, Spec, WriteContext, writes};
use keyspace::{Absent, Class, Keyspace, Stream, StreamId, StreamMut};

use super::{STREAM, cold, ids};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "xdelex",
        arity: -5,
        since: "8.2.0",
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
        summary: "Deletes stream entries, optionally with their pending entries or only if all groups have acknowledged them.",
        complexity: "O(log N) for each id; with DELREF or ACKED, for each id and group",
        syntax: "key [KEEPREF | DELREF | ACKED] <IDS numids id [id ...]>",
        loads: cold::NAMED,
        ..STREAM
    }
    .command(340, writes!(xdelex)),
    Spec {
        name: "xackdel",
        arity: -6,
        since: "8.2.0",
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(
            1,
            KeyFlags::RW.with(KeyFlags::UPDATE).with(KeyFlags::DELETE),
        )],
        summary: "Acknowledges pending entries of a group and deletes them from the stream.",
        complexity: "O(log N) for each id; with DELREF or ACKED, for each id and group",
        syntax: "key group [KEEPREF | DELREF | ACKED] <IDS numids id [id ...]>",
        loads: cold::NAMED,
        ..STREAM
    }
    .command(341, writes!(xackdel)),
];

/// XDELEX and XACKDEL reply with an array that holds one of these three codes for each id.
const NOT_FOUND: Reply<'static> = Reply::Integer(-1);
const DELETED: Reply<'static> = Reply::Integer(1);
const STILL_REFERENCED: Reply<'static> = Reply::Integer(2);

/// How deleting an entry treats the groups that refer to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum References {
    /// `KEEPREF`: the entry stays pending.
    #[default]
    Keep,
    /// `DELREF`: the entry is removed from all pending entries lists.
    Delete,
    /// `ACKED`: the entry is deleted only if every group has read and acknowledged it.
    Respect,
}

impl References {
    pub(super) fn parse(option: &[u8]) -> Option<References> {
        let all = [
            ("KEEPREF", References::Keep),
            ("DELREF", References::Delete),
            ("ACKED", References::Respect),
        ];
        let found = all.into_iter().find(|(name, _)| is(option, name));
        found.map(|(_, references)| references)
    }

    /// Whether the entry may be deleted.
    pub(super) fn allow(self, stream: Stream<'_>, id: StreamId, meter: &Meter) -> bool {
        self != References::Respect
            || stream.groups().all(|group| {
                meter.add(1, Meter::VISIT);
                id <= group.last_id() && group.pending(id).is_none()
            })
    }

    /// With `DELREF`, removes a deleted entry from the pending entries of all groups. Otherwise does nothing.
    pub(super) fn clean_up(self, stream: &mut StreamMut<'_>, id: StreamId, meter: &Meter) {
        if self != References::Delete {
            return;
        }
        let groups = stream.groups();
        meter.add(stream.groups_len(), Meter::VISIT);
        let groups = groups.filter(|group| group.pending(id).is_some());
        let names: Vec<Vec<u8>> = groups.map(|group| group.name().to_vec()).collect();
        for name in names {
            stream.change_group(&name, |group| group.acknowledge(id));
        }
    }
}

/// Parses the options, which may come in any order. Returns the unparsed ids.
fn options<'a>(mut rest: &'a [&'a [u8]]) -> Result<(References, &'a [&'a [u8]]), Reply<'static>> {
    let (mut references, mut ids) = (None, None);
    while let [option, tail @ ..] = rest {
        rest = match (References::parse(option), tail) {
            (Some(found), _) if references.is_none() => {
                references = Some(found);
                tail
            }
            (_, [count, tail @ ..]) if is(option, "IDS") => {
                let count = positive(count, "ERR Number of IDs must be a positive integer")?;
                let (listed, tail) = tail.split_at_checked(count).ok_or(Reply::refusal(
                    "ERR The `numids` parameter must match the number of arguments",
                ))?;
                ids = Some(listed);
                tail
            }
            _ => return Err(SYNTAX),
        };
    }
    let ids = ids.ok_or(Reply::refusal("ERR IDS option is required"))?;
    Ok((references.unwrap_or_default(), ids))
}

fn xdelex(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (db, key) = (context.db, args[1]);
    let stream = keyspace.stream(db, key, context.stamp)?;
    let (references, ids) = options(&args[2..])?;
    let Some(stream) = stream else {
        return Ok(Reply::Array(vec![NOT_FOUND; ids.len()]));
    };
    let ids = ids::parse_all(ids)?;
    let mut replies = Vec::with_capacity(ids.len());
    let mut doomed = ids
        .iter()
        .filter(|id| references.allow(stream, **id, context.meter));
    let deletes = doomed.any(|id| stream.contains(*id));
    let delete = |stream: &mut StreamMut<'_>| {
        for id in ids {
            replies.push(if references.allow(stream, id, context.meter) {
                references.clean_up(stream, id, context.meter);
                if stream.delete(id) {
                    DELETED
                } else {
                    NOT_FOUND
                }
            } else {
                STILL_REFERENCED
            });
        }
    };
    if deletes {
        keyspace.change_stream(db, key, Absent::Skip, delete)?;
        keyspace.notify(Class::Stream, "xdel", db, key);
    } else {
        keyspace.change_stream_metadata(db, key, delete)?;
    }
    Ok(Reply::Array(replies))
}

fn xackdel(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (db, key, group) = (context.db, args[1], args[2]);
    let stream = keyspace.stream(db, key, context.stamp)?;
    let (references, ids) = options(&args[3..])?;
    if stream.and_then(|stream| stream.group(group)).is_none() {
        return Ok(Reply::Array(vec![NOT_FOUND; ids.len()]));
    }
    let ids = ids::parse_all(ids)?;
    let (mut replies, mut doomed) = (Vec::with_capacity(ids.len()), Vec::new());
    let mut deletes = false;
    keyspace.change_stream_metadata(db, key, |stream| {
        for id in ids {
            if stream.change_group(group, |group| group.acknowledge(id)) != Some(true) {
                replies.push(NOT_FOUND);
            } else if references.allow(stream, id, context.meter) {
                references.clean_up(stream, id, context.meter);
                doomed.push(id);
                // Skip the lookup once one entry is known to exist, because a lookup may have to read the entry's block from disk.
                deletes = deletes || stream.contains(id);
                replies.push(DELETED);
            } else {
                replies.push(STILL_REFERENCED);
            }
        }
    })?;
    if deletes {
        keyspace.change_stream(db, key, Absent::Skip, |stream| {
            for id in doomed {
                stream.delete(id);
            }
        })?;
        keyspace.notify(Class::Stream, "xdel", db, key);
    }
    Ok(Reply::Array(replies))
}
