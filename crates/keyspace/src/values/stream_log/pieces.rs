//! The snapshot encoding of a stream: a sequence of records, which is written and read in *pieces* of limited size.
//!
//! | first byte | record |
//! | --- | --- |
//! | 0 | the stream, once and before all else: last id, greatest deleted id (each ms and seq), entries added; 8 bytes each |
//! | 1 | a node: first and last id (each ms and seq, 8 bytes), entries, deleted ones, weight (4 bytes each), its length, its bytes |
//! | 2 | a group, which owns the following consumers and pending entries: last id (ms and seq), entries read (8 bytes, all ones if
//! unknown), the length of its name, its name |
//! | 3 | a consumer: seen at, active at (8 bytes, all ones if never), the length of its name, its name |
//! | 4 | a pending entry: id (ms and seq), delivered at (8 bytes each), delivery count, the rank of its consumer by name |
//! | 5 | a pending entry as in record 4, then its tiebreak in the claim order, which is not 0 |
//! | 6 | a released pending entry: id (ms and seq, 8 bytes each), delivery count, tiebreak |
//! | 7 | deduplication, unless it has the defaults: duration, maximum size (4 bytes each), records added, duplicates (8 bytes each) |
//! | 8 | a producer's first record: the length of the producer's name, its name, then the fields of record 9 |
//! | 9 | a further record of that producer: the entry id (ms and seq, 8 bytes each), the length of the iid, the iid |
//! | 10 | after the stream's record, from format 3 on: a [`HiddenChange`], 4 bytes for each field |
//!
//! Nodes, groups, each group's consumers and pending entries, producers and their records are written in their stored order. Numbers of 4
//! and 8 bytes are little-endian, and the others are LEB128 in the shortest form. Format 1 has only records 0 to 4.
//!
//! A *node* is a block of consecutive entries. Its *weight* is the size that they would have in Redis. The *claim order* is that of
//! `XREADGROUP CLAIM`, by delivery time. A *released* entry has no consumer, after `XNACK`. A *producer* is a sender that names each of
//! its messages in `XADD IDMP` with an idempotent id (*iid*).
//!
//! A [`RunWriter`] writes the length and the bytes of a node. For a node on disk it may write a *stub* with the node's location
//! instead. A stub is followed by a 0 if the node's first and last entry still exist, or else by a 1 and the ids of the first and the
//! last entry that are not deleted.

use base::{Timestamp, varint};

use super::{HiddenChange, StreamLog};
use crate::codec::{decode_length, decode_number, encode_length, take};
use crate::disk::{Extent, Open, RunWriter};
use crate::stream_id::StreamId;
use crate::values::object::Progress;
use crate::values::stream_log::group::{Consumer, Group, Pending};
use crate::values::stream_log::idmp::Idmp;
use crate::values::stream_log::node::Node;

const STREAM: u8 = 0;
const NODE: u8 = 1;
const GROUP: u8 = 2;
const CONSUMER: u8 = 3;
const PENDING: u8 = 4;
const PENDING_TIED: u8 = 5;
const RELEASED: u8 = 6;
const IDMP: u8 = 7;
const PRODUCER: u8 = 8;
const IDMP_RECORD: u8 = 9;
const HIDDEN: u8 = 10;

/// Encodes an unknown count or an unset time.
const NONE: u64 = u64::MAX;

const MALFORMED_NODE: &str = "a node of a stream is malformed";

fn push_id(id: StreamId, out: &mut Vec<u8>) {
    out.extend_from_slice(&id.ms.to_le_bytes());
    out.extend_from_slice(&id.seq.to_le_bytes());
}

fn push_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    encode_length(bytes.len(), out);
    out.extend_from_slice(bytes);
}

fn take_u64(piece: &mut &[u8]) -> Result<u64, &'static str> {
    let bytes = take(piece, 8)?;
    Ok(u64::from_le_bytes(
        bytes.try_into().expect("the length is so"),
    ))
}

fn take_u32(piece: &mut &[u8]) -> Result<u32, &'static str> {
    let bytes = take(piece, 4)?;
    Ok(u32::from_le_bytes(
        bytes.try_into().expect("the length is so"),
    ))
}

fn take_id(piece: &mut &[u8]) -> Result<StreamId, &'static str> {
    Ok(StreamId {
        ms: take_u64(piece)?,
        seq: take_u64(piece)?,
    })
}

fn take_bytes<'b>(piece: &mut &'b [u8]) -> Result<&'b [u8], &'static str> {
    let len = decode_length(piece)?;
    take(piece, len)
}

/// Decodes the stub of a node: its extent, and the ids of its first and last live entry if they differ from the node's.
fn take_stub(
    piece: &mut &[u8],
    open: &mut Open<'_>,
) -> Result<(Extent, Option<[StreamId; 2]>), &'static str> {
    let extent = Extent::decode(piece, open)?;
    match take(piece, 1)?[0] {
        0 => Ok((extent, None)),
        1 => Ok((extent, Some([take_id(piece)?, take_id(piece)?]))),
        _ => Err(MALFORMED_NODE),
    }
}

fn write_group(group: &Group, out: &mut Vec<u8>) {
    out.push(GROUP);
    push_id(group.last_id(), out);
    out.extend_from_slice(&group.entries_read().unwrap_or(NONE).to_le_bytes());
    push_bytes(group.name(), out);
}

fn write_consumer(consumer: &Consumer, out: &mut Vec<u8>) {
    out.push(CONSUMER);
    out.extend_from_slice(&consumer.seen_at.millis().to_le_bytes());
    let active_at = consumer.active_at.map_or(NONE, Timestamp::millis);
    out.extend_from_slice(&active_at.to_le_bytes());
    push_bytes(consumer.name(), out);
}

fn write_pending(group: &Group, pending: &Pending, out: &mut Vec<u8>) {
    if pending.is_released() {
        out.push(RELEASED);
        push_id(pending.id, out);
        varint::put(out, pending.deliveries);
        varint::put(out, pending.tiebreak);
        return;
    }
    let is_tied = pending.tiebreak != 0;
    out.push(if is_tied { PENDING_TIED } else { PENDING });
    push_id(pending.id, out);
    out.extend_from_slice(&pending.delivered_at.millis().to_le_bytes());
    varint::put(out, pending.deliveries);
    encode_length(group.rank_of_consumer(pending), out);
    if is_tied {
        varint::put(out, pending.tiebreak);
    }
}

fn write_idmp(idmp: Idmp, out: &mut Vec<u8>) {
    out.push(IDMP);
    out.extend_from_slice(&idmp.duration_secs.to_le_bytes());
    out.extend_from_slice(&idmp.max_size.to_le_bytes());
    out.extend_from_slice(&idmp.added.to_le_bytes());
    out.extend_from_slice(&idmp.duplicates.to_le_bytes());
}

/// Writes items, numbered from `from`, until `out` reaches `until` bytes. Returns the number of the first unwritten item.
fn write_some<T>(
    items: impl Iterator<Item = T>,
    from: usize,
    until: usize,
    out: &mut Vec<u8>,
    mut write: impl FnMut(T, &mut Vec<u8>),
) -> Option<usize> {
    for (number, item) in (from..).zip(items) {
        if out.len() >= until {
            return Some(number);
        }
        write(item, out);
    }
    None
}

/// Yields a header record (`None`, number 0) and then its items (from number 1), starting at `number`.
fn headed<T, I: Iterator<Item = T>>(
    number: usize,
    items_at: impl FnOnce(usize) -> I,
) -> impl Iterator<Item = Option<T>> {
    let head = (number == 0).then_some(None);
    let items = items_at(number.saturating_sub(1)).map(Some);
    head.into_iter().chain(items)
}

impl StreamLog {
    /// Appends at least one record, starting at `from`, until `out` reaches `until` bytes. Returns the start of the next piece, or `None`
    /// at the end. The first number of the progress selects the section: 0 is the stream and its nodes; then each group has two sections,
    /// for its consumers and its pending entries; then come the deduplication settings and each producer. The second number counts the
    /// records within the section.
    pub(crate) fn write_piece(
        &self,
        runs: &mut RunWriter<'_>,
        from: Progress,
        until: usize,
        out: &mut Vec<u8>,
    ) -> Option<Progress> {
        let (mut part, mut number) = from;
        // Write at least one record, even if a long key has filled the piece.
        let until = until.max(out.len() + 1);
        loop {
            let group = part.checked_sub(1).map(|below| self.group_at(below / 2));
            let stopped = match group {
                None => self.write_nodes(runs, number, until, out),
                Some(None) => match part - 1 - 2 * self.groups_len() {
                    0 => {
                        let changed = Some(self.idmp).filter(|idmp| *idmp != Idmp::default());
                        write_some(changed.into_iter(), 0, until, out, write_idmp)
                    }
                    rank => {
                        let all = &self.producers.as_ref()?.by_name;
                        let producer = (rank <= all.len()).then(|| all.get(rank - 1))?;
                        let records = producer.queue.range(number..producer.queue.len());
                        let records = (number..).zip(records);
                        write_some(records, number, until, out, |(at, record), out| {
                            if at == 0 {
                                out.push(PRODUCER);
                                push_bytes(&producer.name, out);
                            } else {
                                out.push(IDMP_RECORD);
                            }
                            push_id(record.id, out);
                            push_bytes(record.iid(), out);
                        })
                    }
                },
                Some(Some(group)) if part % 2 == 1 => {
                    let records = headed(number, |rank| group.consumers_at(rank));
                    write_some(
                        records,
                        number,
                        until,
                        out,
                        |consumer, out| match consumer {
                            Some(consumer) => write_consumer(consumer, out),
                            None => write_group(group, out),
                        },
                    )
                }
                Some(Some(group)) => {
                    let records = group.pending_at(number);
                    write_some(records, number, until, out, |pending, out| {
                        write_pending(group, pending, out);
                    })
                }
            };
            if let Some(number) = stopped {
                return Some((part, number));
            }
            (part, number) = (part + 1, 0);
        }
    }

    /// Writes the head and the nodes, as [`write_some`] does.
    fn write_nodes(
        &self,
        runs: &mut RunWriter<'_>,
        from: usize,
        until: usize,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let records = headed(from, |rank| self.nodes.range(rank..self.nodes.len()));
        for (number, node) in (from..).zip(records) {
            if out.len() + runs.omitted_bytes >= until {
                return Some(number);
            }
            let Some(node) = node else {
                self.write_head(out);
                continue;
            };
            out.push(NODE);
            push_id(node.first, out);
            push_id(node.last, out);
            for count in [node.live, node.deleted, node.weight] {
                out.extend_from_slice(&count.to_le_bytes());
            }
            if runs.write(node, &self.cold, out) {
                let live_ids = node.cold_ids().filter(|it| *it != [node.first, node.last]);
                out.push(live_ids.is_some().into());
                live_ids
                    .into_iter()
                    .flatten()
                    .for_each(|id| push_id(id, out));
            }
        }
        None
    }

    /// Copies the next record from `piece` to `out`. Once the nodes have ended, copies the whole rest of the piece. If the record is a
    /// node on disk, copies only its ids and counts, and returns its extent: the caller must load it, and append its length and bytes.
    pub(crate) fn take_record(
        piece: &mut &[u8],
        open: &mut Open<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Extent>, &'static str> {
        let kind = piece.first().copied();
        let fixed_bytes = match kind {
            Some(STREAM) => 41,
            Some(HIDDEN) => 9,
            Some(NODE) => 45,
            _ => piece.len(),
        };
        out.extend_from_slice(take(piece, fixed_bytes)?);
        if kind == Some(NODE) {
            match take_bytes(piece)? {
                [] => return Ok(Some(take_stub(piece, open)?.0)),
                bytes => push_bytes(bytes, out),
            }
        }
        Ok(None)
    }

    fn write_head(&self, out: &mut Vec<u8>) {
        out.push(STREAM);
        push_id(self.last_id, out);
        push_id(self.max_deleted_id, out);
        out.extend_from_slice(&self.entries_added.to_le_bytes());
        if let Some(HiddenChange { version, watched }) = self.hidden {
            out.push(HIDDEN);
            out.extend([version, watched].map(u32::to_le_bytes).as_flattened());
        }
    }

    /// Adds the records of the next piece to this stream. The error describes the malformation.
    pub(crate) fn read_piece(
        &mut self,
        mut piece: &[u8],
        open: &mut Open<'_>,
    ) -> Result<(), &'static str> {
        if piece.is_empty() {
            return Err("empty stream fragment");
        }
        while !piece.is_empty() {
            match take(&mut piece, 1)?[0] {
                STREAM => self.read_head(&mut piece)?,
                HIDDEN => {
                    let (version, watched) = (take_u32(&mut piece)?, take_u32(&mut piece)?);
                    self.hidden = Some(HiddenChange { version, watched });
                }
                NODE => self.read_node(&mut piece, open)?,
                GROUP => self.read_group(&mut piece)?,
                CONSUMER => {
                    let seen_at = Timestamp::from_millis(take_u64(&mut piece)?);
                    let active_at = Some(take_u64(&mut piece)?).filter(|at| *at != NONE);
                    let name = take_bytes(&mut piece)?;
                    self.change_last_group(|group| {
                        let is_last = group.last_consumer().is_none_or(|last| last < name);
                        if !is_last || !group.make_consumer(name, seen_at) {
                            return Err("consumers are not in the order of their names");
                        }
                        group.set_active(name, active_at.map(Timestamp::from_millis));
                        Ok(())
                    })?;
                }
                kind @ (PENDING | PENDING_TIED | RELEASED) => {
                    self.read_pending(kind, &mut piece)?;
                }
                IDMP => self.read_idmp(&mut piece)?,
                kind @ (PRODUCER | IDMP_RECORD) => self.read_record(kind, &mut piece)?,
                _ => return Err("unknown stream record type"),
            }
        }
        Ok(())
    }

    fn read_pending(&mut self, kind: u8, piece: &mut &[u8]) -> Result<(), &'static str> {
        let id = take_id(piece)?;
        let is_owned = kind != RELEASED;
        let delivered_at = is_owned.then(|| take_u64(piece)).transpose()?;
        let deliveries = decode_number(piece)?;
        let consumer = is_owned.then(|| decode_length(piece)).transpose()?;
        let tiebreak = match kind {
            PENDING => 0,
            _ => decode_number(piece)?,
        };
        self.change_last_group(|group| {
            if group.last_pending().is_some_and(|last| last.id >= id) {
                return Err("pending entries are out of order");
            }
            let consumer = consumer.map(|rank| {
                let consumer = group.consumer_at(rank);
                consumer.ok_or("a pending entry has no consumer")
            });
            let name = consumer.transpose()?.map(|found| found.name().to_vec());
            let delivered_at = delivered_at.map(Timestamp::from_millis);
            let delivery = name.as_deref().zip(delivered_at);
            group.put(id, delivery, deliveries, Some(tiebreak));
            Ok(())
        })
    }

    fn read_idmp(&mut self, piece: &mut &[u8]) -> Result<(), &'static str> {
        let idmp = Idmp {
            duration_secs: take_u32(piece)?,
            max_size: take_u32(piece)?,
            added: take_u64(piece)?,
            duplicates: take_u64(piece)?,
        };
        if !idmp.is_valid() || self.producers.is_some() {
            return Err("invalid deduplication settings");
        }
        self.idmp = idmp;
        Ok(())
    }

    fn read_record(&mut self, kind: u8, piece: &mut &[u8]) -> Result<(), &'static str> {
        let all = self.producers.as_ref().map(|all| &all.by_name);
        let last = all.map(|all| all.get(all.len() - 1));
        let name = if kind == PRODUCER {
            let name = take_bytes(piece)?;
            if last.is_some_and(|last| *last.name >= *name) {
                return Err("producers are not in the order of their names");
            }
            name.into()
        } else {
            let last = last.filter(|last| last.queue.len() < self.idmp.max_size as usize);
            let last = last.ok_or("a deduplication record fits no producer")?;
            last.name.clone()
        };
        let id = take_id(piece)?;
        if !self.record_idmp(&name, take_bytes(piece)?, id) {
            return Err("duplicate idempotent id");
        }
        Ok(())
    }

    /// Frees the entries that were read so far. The next piece can still be read.
    pub(crate) fn drop_nodes(&mut self) {
        for rank in (0..self.nodes.len()).rev() {
            self.take_node(rank);
        }
        self.len = 0;
    }

    fn read_head(&mut self, piece: &mut &[u8]) -> Result<(), &'static str> {
        if self.nodes.len() > 0 || self.groups.is_some() || self.last_id != StreamId::MIN {
            return Err("duplicate stream header");
        }
        self.last_id = take_id(piece)?;
        self.max_deleted_id = take_id(piece)?;
        self.entries_added = take_u64(piece)?;
        Ok(())
    }

    fn read_node(&mut self, piece: &mut &[u8], open: &mut Open<'_>) -> Result<(), &'static str> {
        let (first, last) = (take_id(piece)?, take_id(piece)?);
        let [live, deleted, weight] = [take_u32(piece)?, take_u32(piece)?, take_u32(piece)?];
        let node = match take_bytes(piece)? {
            [] => {
                let (extent, ids) = take_stub(piece, open)?;
                let ids = ids.unwrap_or([first, last]);
                ([first, ids[0], ids[1], last].is_sorted()
                    && (1..extent.size_bytes()).contains(&(live as usize)))
                .then(|| Node::cold([first, last], [live, deleted, weight], extent, ids))
            }
            bytes => Node::checked(first, last, [live, deleted, weight], bytes),
        };
        let node = node
            .filter(|_| live.checked_add(deleted).is_some())
            .ok_or(MALFORMED_NODE)?;
        let before = self
            .nodes
            .len()
            .checked_sub(1)
            .map(|rank| self.nodes.get(rank));
        let ascends = before.is_none_or(|before| before.last_live() < first);
        if !ascends || node.last_live() > self.last_id || self.groups.is_some() {
            return Err("the nodes of a stream are out of order");
        }
        self.len += live as usize;
        self.push_node(node);
        Ok(())
    }

    fn read_group(&mut self, piece: &mut &[u8]) -> Result<(), &'static str> {
        let last_id = take_id(piece)?;
        let entries_read = Some(take_u64(piece)?).filter(|read| *read != NONE);
        let name = take_bytes(piece)?;
        let last = self
            .groups_len()
            .checked_sub(1)
            .and_then(|rank| self.group_at(rank));
        let is_last = last.is_none_or(|last| last.name() < name);
        if !is_last || !self.make_group(name, last_id, entries_read) {
            return Err("groups are not in the order of their names");
        }
        Ok(())
    }

    fn change_last_group(
        &mut self,
        change: impl FnOnce(&mut Group) -> Result<(), &'static str>,
    ) -> Result<(), &'static str> {
        let last = self
            .groups_len()
            .checked_sub(1)
            .and_then(|rank| self.group_at(rank));
        let name = last
            .ok_or("a consumer belongs to no group")?
            .name()
            .to_vec();
        let changed = self.change_group(&name, change);
        changed.expect("the group is there")
    }
}
