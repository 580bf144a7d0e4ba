//! Carries the claim order of a stream between shards, beside its DUMP payload.
//!
//! `XREADGROUP CLAIM` takes pending entries of one delivery time in the order of their delivery. RDB has no field for that
//! order, so a restored stream has them in the order of their ids.

use base::{Db, varint};
use command_spec::{Command, Flags, Handler, KeyFlags, KeySpec, Meter, ReadContext, Reply, Spec};
use keyspace::{Absent, Keyspace, StreamId};

/// Takes a key. Returns an argument for [`PUT`](super::put::PUT), or null if the DUMP payload alone preserves the claim order.
///
/// # Layout
/// [`PREFIX`]; then for each group that needs it, its name with a length prefix, a count, and both parts of that many ids. Numbers
/// are varints.
pub(crate) static CLAIM_ORDER: Command = Spec {
    name: "claim-order",
    arity: 2,
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO)],
    ..Spec::EMPTY
}
.command(
    660,
    Handler::Read(|keyspace, args, context| encode(keyspace, args[1], context)),
);

/// Marks the argument. No keyspace event name starts with this prefix.
const PREFIX: &[u8] = b"claim-order:";

fn encode(keyspace: &Keyspace, key: &[u8], context: ReadContext) -> Reply<'static> {
    let Ok(Some(stream)) = keyspace.stream(context.db, key, context.now) else {
        return Reply::Null;
    };
    let mut out = PREFIX.to_vec();
    for group in stream.groups() {
        let ids: Vec<StreamId> = group.out_of_id_order().collect();
        if ids.is_empty() {
            continue;
        }
        context.meter.add(ids.len(), Meter::VISIT);
        varint::put_bytes(&mut out, group.name());
        varint::put(&mut out, ids.len() as u64);
        for id in ids {
            varint::put(&mut out, id.ms);
            varint::put(&mut out, id.seq);
        }
    }
    match out == PREFIX {
        true => Reply::Null,
        false => Reply::Bulk(out.into()),
    }
}

/// Applies a reply of [`CLAIM_ORDER`] to the stream that was just restored. `None` if `argument` is something else.
pub(super) fn restore(keyspace: &mut Keyspace, db: Db, key: &[u8], argument: &[u8]) -> Option<()> {
    let bytes = &mut argument.strip_prefix(PREFIX)?;
    let restored = keyspace.change_stream(db, key, Absent::Skip, |stream| {
        while !bytes.is_empty() {
            let name = varint::take_bytes(bytes).ok()?;
            let mut number = || varint::take(bytes).ok();
            stream.change_group(name, |group| {
                for _ in 0..number()? {
                    let (ms, seq) = (number()?, number()?);
                    let pending = group.pending(StreamId { ms, seq });
                    let it = pending.filter(|it| !it.is_released())?.clone();
                    group.assign_last(it.id, it.consumer(), it.delivered_at, it.deliveries);
                }
                Some(())
            })??;
        }
        Some(())
    });
    restored.ok()??
}
