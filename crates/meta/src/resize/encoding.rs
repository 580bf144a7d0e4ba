//! The byte layout of [`Resizing`] and [`ResizeChange`].

use base::field::{DecodeError, Fields, put_list, put_record, put_text, put_u32, put_u64};
use base::{NodeId, ReplicaId, ShardId, Slot};

use super::{AddedShard, Resize, ResizeChange, Resizing, SlotMove, Task, Work};

/// # Layout
/// ```text
/// version u64, routed at u64, floor: term u64, index u64
/// list of added shards: shard u32, first replica u64, term u64, index u64, unused u8, list of nodes u64
/// record of the resize, empty without one:
///     shards u32, slots u32, bytes u64, equipped u8, retired u8, failure text, list of moves,
///     record of the task, empty without one: number u64, shards u32, work
/// move: first u16, last u16, from u32, to u32, bytes u64
/// work: 1 (equip) | 2, move | 3 (retire), keep u32
/// ```
impl Resizing {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for number in [self.version, self.routed_at, self.floor.0, self.floor.1] {
            put_u64(out, number);
        }
        put_list(out, self.added.iter(), |out, (shard, added)| {
            put_u32(out, shard.0);
            for number in [added.first_replica.0, added.term, added.index] {
                put_u64(out, number);
            }
            out.push(added.is_unused.into());
            put_nodes(out, &added.voters);
        });
        put_record(out, |out| self.current.iter().for_each(|it| it.put(out)));
    }

    pub(crate) fn read(fields: &mut Fields<'_>) -> Result<Resizing, DecodeError> {
        let mut resizing = Resizing {
            version: fields.u64("version of the resize")?,
            routed_at: fields.u64("epoch of the slots")?,
            floor: (fields.u64("term")?, fields.u64("log index")?),
            ..Resizing::default()
        };
        fields.list("added shard", |fields| {
            let shard = ShardId(fields.u32("shard id")?);
            let added = AddedShard {
                first_replica: ReplicaId(fields.id("replica id")?),
                term: fields.u64("term")?,
                index: fields.u64("log index")?,
                is_unused: fields.bool("whether a shard is unused")?,
                voters: read_nodes(fields)?,
            };
            resizing.added.insert(shard, added);
            Ok(())
        })?;
        resizing.current = optional(fields, "resize", Resize::read)?;
        Ok(resizing)
    }
}

impl Resize {
    fn put(&self, out: &mut Vec<u8>) {
        put_u32(out, self.shards);
        put_u32(out, self.slots);
        put_u64(out, self.bytes);
        out.extend([self.is_equipped, self.is_retired].map(u8::from));
        put_text(out, &self.failure);
        put_list(out, self.remaining.iter(), |out, it| it.put(out));
        put_record(out, |out| {
            if let Some(task) = &self.task {
                put_u64(out, task.number);
                put_u32(out, task.shards);
                task.work.put(out);
            }
        });
    }

    fn read(fields: &mut Fields<'_>) -> Result<Resize, DecodeError> {
        Ok(Resize {
            shards: fields.u32("number of shards")?,
            slots: fields.u32("number of slots")?,
            bytes: fields.u64("size of the slots")?,
            is_equipped: fields.bool("whether shards are equipped")?,
            is_retired: fields.bool("whether shards are retired")?,
            failure: fields.text("failure")?,
            remaining: read_moves(fields)?,
            task: optional(fields, "task", |fields| {
                Ok(Task {
                    number: fields.u64("number of a task")?,
                    shards: fields.u32("number of shards")?,
                    work: Work::read(fields)?,
                })
            })?,
        })
    }
}

impl SlotMove {
    fn put(&self, out: &mut Vec<u8>) {
        for slot in [self.first, self.last] {
            out.extend_from_slice(&slot.number().to_le_bytes());
        }
        put_u32(out, self.from.0);
        put_u32(out, self.to.0);
        put_u64(out, self.bytes);
    }

    fn read(fields: &mut Fields<'_>) -> Result<SlotMove, DecodeError> {
        let (first, last) = (fields.u16("first slot")?, fields.u16("last slot")?);
        if first > last || usize::from(last) >= Slot::COUNT {
            return Err(DecodeError::Value("range of slots"));
        }
        Ok(SlotMove {
            first: Slot::new(first),
            last: Slot::new(last),
            from: ShardId(fields.u32("shard id")?),
            to: ShardId(fields.u32("shard id")?),
            bytes: fields.u64("size of the slots")?,
        })
    }
}

impl Work {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Work::Equip => out.push(1),
            Work::Move(it) => {
                out.push(2);
                it.put(out);
            }
            Work::Retire { keep } => {
                out.push(3);
                put_u32(out, *keep);
            }
        }
    }

    fn read(fields: &mut Fields<'_>) -> Result<Work, DecodeError> {
        let what = "task of a resize";
        Ok(match fields.u8(what)? {
            1 => Work::Equip,
            2 => Work::Move(SlotMove::read(fields)?),
            3 => Work::Retire {
                keep: fields.u32("number of shards")?,
            },
            found => return Err(DecodeError::Kind { what, found }),
        })
    }
}

/// # Layout
/// Kind u8 (1 to 7 in the order of the variants), then the fields in their order, as in [`Resizing`].
impl ResizeChange {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        match self {
            ResizeChange::Start { shards, moves } => {
                out.push(1);
                put_u32(out, *shards);
                put_list(out, moves.iter(), |out, it| it.put(out));
            }
            ResizeChange::AddShards(all) => {
                out.push(2);
                put_list(out, all.iter(), |out, voters| put_nodes(out, voters));
            }
            ResizeChange::Begin(work) => {
                out.push(3);
                work.put(out);
            }
            ResizeChange::Fail(reason) => {
                out.push(4);
                put_text(out, reason);
            }
            ResizeChange::End => out.push(5),
            ResizeChange::RemoveShards { keep, reached } => {
                out.push(6);
                put_u32(out, *keep);
                put_u64(out, reached.0);
                put_u64(out, reached.1);
            }
            ResizeChange::Finish => out.push(7),
        }
    }

    pub(crate) fn read(fields: &mut Fields<'_>) -> Result<ResizeChange, DecodeError> {
        let what = "step of a resize";
        Ok(match fields.u8(what)? {
            1 => ResizeChange::Start {
                shards: fields.u32("number of shards")?,
                moves: read_moves(fields)?,
            },
            2 => ResizeChange::AddShards(read_list(fields, "new shard", read_nodes)?),
            3 => ResizeChange::Begin(Work::read(fields)?),
            4 => ResizeChange::Fail(fields.text("failure")?),
            5 => ResizeChange::End,
            6 => ResizeChange::RemoveShards {
                keep: fields.u32("number of shards")?,
                reached: (fields.u64("term")?, fields.u64("log index")?),
            },
            7 => ResizeChange::Finish,
            found => return Err(DecodeError::Kind { what, found }),
        })
    }
}

fn put_nodes(out: &mut Vec<u8>, nodes: &[NodeId]) {
    put_list(out, nodes.iter(), |out, node| put_u64(out, node.0));
}

fn read_nodes(fields: &mut Fields<'_>) -> Result<Vec<NodeId>, DecodeError> {
    read_list(fields, "voter", |fields| fields.id("node id").map(NodeId))
}

fn read_moves(fields: &mut Fields<'_>) -> Result<Vec<SlotMove>, DecodeError> {
    read_list(fields, "move of slots", SlotMove::read)
}

fn read_list<T>(
    fields: &mut Fields<'_>,
    what: &'static str,
    read: fn(&mut Fields<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let mut all = Vec::new();
    fields.list(what, |fields| read(fields).map(|item| all.push(item)))?;
    Ok(all)
}

fn optional<T>(
    fields: &mut Fields<'_>,
    what: &'static str,
    read: fn(&mut Fields<'_>) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    let mut record = fields.record(what)?;
    (!record.rest().is_empty())
        .then(|| read(&mut record))
        .transpose()
}
