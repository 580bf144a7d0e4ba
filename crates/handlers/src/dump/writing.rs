//! Encodes values in Redis's RDB format.

use base::{Feature, Format, Timestamp};
use keyspace::{Element, Group, Pending, Stream, StreamEntry, StreamId, View};
use rdb::{Flavor, NodeWriter, StreamState, StreamType, Writer};

/// The DUMP payload of a value at `now`, in the oldest encoding that can hold it. In log format 1, a stream's payload omits the time at
/// which each consumer was last active.
pub(super) fn payload(value: View<'_>, format: Format, now: Timestamp) -> Vec<u8> {
    let mut encoder = match value {
        View::String(string) => return Writer::of_string(string),
        View::Extension(value) => return value.write_rdb().seal(),
        View::Stream(stream) => {
            let state = stream_state(stream, now);
            let kind = match format.lacks(Feature::NewerPayloads) {
                true => state.type_in(Flavor::Backup),
                false => state.oldest_type(),
            };
            Encoder::of_stream(state, kind, value.count())
        }
        View::Hash(hash) => Encoder::new(value, value.count(), hash.earliest_expiry()),
        _ => Encoder::new(value, value.count(), None),
    };
    let mut payload = encoder.push(value, true);
    rdb::seal_oldest(&mut payload);
    payload
}

/// Encodes a collection or a stream that may come in several [fragments](keyspace::Fragment).
pub(super) struct Encoder {
    writer: Writer,
    /// For a hash, the earliest expiry time of a field.
    earliest: Option<u64>,
    /// For a stream, its state and encoding. The length and the first id are filled in from the fragments.
    stream: Option<(StreamState, StreamType)>,
}

impl Encoder {
    /// An encoder for a collection of the same type as `value`, with `total` elements in all its fragments together.
    pub(super) fn new(
        value: View<'_>,
        total: usize,
        earliest_field_expiry: Option<Timestamp>,
    ) -> Encoder {
        let earliest = earliest_field_expiry.map(Timestamp::millis);
        let writer = match (value, earliest) {
            (View::String(_) | View::Stream(_) | View::Extension(_), _) => {
                unreachable!("it is a collection")
            }
            (View::List(_), _) => Writer::list(total),
            (View::Set(_), _) => Writer::set(total),
            (View::SortedSet(_), _) => Writer::sorted_set(total),
            (View::Hash(_), None) => Writer::hash(total),
            (View::Hash(_), Some(earliest)) => Writer::expiring_hash(total, earliest),
        };
        Encoder {
            writer,
            earliest,
            stream: None,
        }
    }

    /// An encoder for a stream with this [state](stream_state) and number of nodes.
    pub(super) fn of_stream(state: StreamState, kind: StreamType, nodes: usize) -> Encoder {
        Encoder {
            writer: Writer::stream(kind, nodes),
            earliest: None,
            stream: Some((state, kind)),
        }
    }

    /// Encodes the next fragment. The output for the first fragment begins with the type and the count.
    pub(super) fn push(&mut self, value: View<'_>, is_last: bool) -> Vec<u8> {
        let string = |writer: &mut Writer, element: Element<'_>| match element {
            Element::Bytes(bytes) => writer.string(bytes),
            Element::Number(number) => writer.number(number),
        };
        let writer = &mut self.writer;
        match value {
            View::String(_) | View::Extension(_) => unreachable!("it has no fragments"),
            View::List(list) => list.scan(|element| string(writer, element)),
            View::Set(set) => set.for_each(&mut |member| string(writer, member)),
            View::SortedSet(set) => set.for_each(0..set.len(), false, &mut |member, score| {
                string(writer, member);
                writer.score(score);
            }),
            View::Hash(hash) => hash.for_each_with_expiry(|(field, value), expires_at| {
                if let Some(earliest) = self.earliest {
                    writer.field_expiry(expires_at.map(Timestamp::millis), earliest);
                }
                string(writer, field);
                string(writer, value);
            }),
            View::Stream(stream) => self.push_stream(stream, is_last),
        }
        self.writer.take()
    }

    fn push_stream(&mut self, stream: Stream<'_>, is_last: bool) {
        let (state, kind) = self.stream.as_mut().expect("it was made for a stream");
        for node in stream.nodes() {
            node.scan(|entries| self.writer.node(*kind, write_node(entries)));
        }
        let counters = stream.counters();
        if state.len == 0 {
            state.first_id = rdb_id(counters.first_id);
        }
        state.len += counters.len as u64;
        if is_last {
            state.write(*kind, &mut self.writer);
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
    let (mut node, mut parts) = (None, Vec::new());
    for entry in entries {
        parts.clear();
        for (name, value) in entry.fields {
            parts.extend([name, value].map(|part| match part {
                Element::Bytes(bytes) => rdb::Element::of(bytes),
                Element::Number(number) => rdb::Element::Number(number),
            }));
        }
        let id = rdb_id(entry.id);
        node.get_or_insert_with(|| NodeWriter::new(id, &parts))
            .push(id, &parts);
    }
    node.expect("no node is without entries")
}

/// The metadata that RDB stores after a stream's entries. `stream` is a whole stream or its last fragment. The length and the first id are
/// left for `Encoder` to fill in. The records of `XADD IDMP` that have expired by `now` are omitted.
pub(super) fn stream_state(stream: Stream<'_>, now: Timestamp) -> StreamState {
    let (counters, idmp) = (stream.counters(), stream.idmp());
    let producers = stream
        .producers(now)
        .map(|(name, _, records)| rdb::Producer {
            name: name.to_vec(),
            ids: records
                .map(|record| (record.iid().to_vec(), rdb_id(record.id)))
                .collect(),
        });
    StreamState {
        last_id: rdb_id(counters.last_id),
        max_deleted_id: rdb_id(counters.max_deleted_id),
        entries_added: counters.entries_added,
        groups: stream.groups().map(rdb_group).collect(),
        idempotence: rdb::Idempotence {
            duration_seconds: idmp.duration_secs.into(),
            max_size: idmp.max_size.into(),
            producers: producers.collect(),
            added: idmp.added,
            duplicates: idmp.duplicates,
        },
        ..StreamState::default()
    }
}

fn rdb_group(group: &Group) -> rdb::Group {
    let rdb_pending = |pending: &Pending| rdb::Pending {
        id: rdb_id(pending.id),
        delivered_at: pending.delivered_at.millis(),
        deliveries: pending.deliveries,
    };
    let consumers = group.consumers().map(|consumer| {
        let ids = consumer.pending_from(StreamId::MIN);
        let pending = ids.map(|id| group.pending(id).expect("the group has it too"));
        rdb::Consumer {
            name: consumer.name().to_vec(),
            seen_at: consumer.seen_at.millis(),
            active_at: consumer.active_at.map(Timestamp::millis),
            pending: pending.map(rdb_pending).collect(),
        }
    });
    rdb::Group {
        name: group.name().to_vec(),
        last_id: rdb_id(group.last_id()),
        entries_read: group.entries_read(),
        consumers: consumers.collect(),
        nacked: group.released().map(rdb_pending).collect(),
    }
}
