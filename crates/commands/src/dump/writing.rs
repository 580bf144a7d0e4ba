//! Values in Redis's own form.

use std::borrow::Cow;

use keyspace::{Element, Group, Stream, StreamEntry, StreamId, View};
use rdb::{NodeWriter, Writer};

/// A value as DUMP gives it: a function of the state alone.
pub(super) fn payload(value: View<'_>) -> Vec<u8> {
    if let View::String(string) = value {
        return Writer::of_string(string);
    }
    let mut payload = Encoder::new(value, value.count()).push(value, true);
    rdb::seal(&mut payload, rdb::VERSION_WRITTEN);
    payload
}

/// Encodes a collection or a stream that may come in several [fragments](keyspace::Fragment).
pub(super) struct Encoder {
    writer: Writer,
    /// Of a stream: the entries so far, and the id of the first.
    stream_len: usize,
    first_id: StreamId,
}

impl Encoder {
    /// For a value of the type of `value`, whose fragments' counts add up to `total`.
    pub(super) fn new(value: View<'_>, total: usize) -> Encoder {
        let writer = match value {
            View::String(_) => unreachable!("strings have no fragments"),
            View::List(_) => Writer::list(total),
            View::Set(_) => Writer::set(total),
            View::SortedSet(_) => Writer::sorted_set(total),
            View::Hash(_) => Writer::hash(total),
            View::Stream(_) => Writer::stream(total),
        };
        Encoder {
            writer,
            stream_len: 0,
            first_id: StreamId::MIN,
        }
    }

    /// Returns the bytes of the next fragment; the first ones begin with the type and the count.
    pub(super) fn push(&mut self, value: View<'_>, is_last: bool) -> Vec<u8> {
        let string = |writer: &mut Writer, element: Element<'_>| {
            element.with_bytes(|bytes| writer.string(bytes));
        };
        let writer = &mut self.writer;
        match value {
            View::String(_) => unreachable!("strings have no fragments"),
            View::List(list) => list.range(0..list.len(), &mut |element| string(writer, element)),
            View::Set(set) => set.for_each(&mut |member| string(writer, member)),
            View::SortedSet(set) => set.for_each(0..set.len(), false, &mut |member, score| {
                string(writer, member);
                writer.score(score);
            }),
            View::Hash(hash) => hash.for_each(&mut |(field, value)| {
                string(writer, field);
                string(writer, value);
            }),
            View::Stream(stream) => self.push_stream(stream, is_last),
        }
        self.writer.take()
    }

    fn push_stream(&mut self, stream: Stream<'_>, is_last: bool) {
        let (writer, counters) = (&mut self.writer, stream.counters());
        for entries in stream.entries_by_node() {
            writer.node(write_node(entries));
        }
        if self.stream_len == 0 {
            self.first_id = counters.first_id;
        }
        self.stream_len += counters.len;
        if !is_last {
            return;
        }
        writer.length(self.stream_len as u64);
        for id in [counters.last_id, self.first_id, counters.max_deleted_id] {
            writer.id(rdb_id(id));
        }
        writer.length(counters.entries_added);
        writer.length(stream.groups_len() as u64);
        for group in stream.groups() {
            write_group(group, writer);
        }
    }
}

fn rdb_id(id: StreamId) -> rdb::Id {
    rdb::Id {
        ms: id.ms,
        seq: id.seq,
    }
}

fn write_node<'k>(entries: impl Iterator<Item = StreamEntry<'k>>) -> NodeWriter {
    let mut node = None;
    for entry in entries {
        let parts = entry.fields.flat_map(|(name, value)| [name, value]);
        let parts: Vec<Cow<'_, [u8]>> = parts.map(Element::to_bytes).collect();
        let parts: Vec<&[u8]> = parts.iter().map(|part| &**part).collect();
        let id = rdb_id(entry.id);
        node.get_or_insert_with(|| NodeWriter::new(id, &parts))
            .push(id, &parts);
    }
    node.expect("no node is without entries")
}

fn write_group(group: &Group, writer: &mut Writer) {
    writer.string(group.name());
    writer.id(rdb_id(group.last_id()));
    // All ones stand for what is not known.
    writer.length(group.entries_read().unwrap_or(u64::MAX));
    writer.length(group.pending_len() as u64);
    for pending in group.pending_from(StreamId::MIN) {
        writer.pending_id(rdb_id(pending.id));
        writer.moment(pending.delivered_at.millis());
        writer.length(pending.deliveries);
    }
    writer.length(group.consumers_len() as u64);
    for consumer in group.consumers() {
        writer.string(consumer.name());
        writer.moment(consumer.seen_at.millis());
        writer.length(consumer.pending_len() as u64);
        for id in consumer.pending_from(StreamId::MIN) {
            writer.pending_id(rdb_id(id));
        }
    }
}
