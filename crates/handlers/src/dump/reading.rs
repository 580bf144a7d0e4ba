//! Loads values from Redis's RDB format into the keyspace.

use base::{Db, Timestamp};
use command_spec::estimate::transient;
use keyspace::{
    Expiry, FieldNames, Group, HashBuilder, Idmp, Keyspace, ListBuilder, SetBuilder,
    SortedSetBuilder, StreamId, StreamMut,
};
use rdb::{Corrupt, EntriesRead, StreamPart, Value};

/// Replaces the value at `key`. Returns the hash fields that were skipped because they had expired; if all were, the key is absent.
///
/// # Errors
/// If the value is malformed or [too large](rdb::TOO_LARGE). The keyspace is then unchanged.
pub(super) fn put(
    keyspace: &mut Keyspace,
    db: Db,
    key: &[u8],
    expires_at: Option<Timestamp>,
    value: Value<'_>,
) -> Result<FieldNames, Corrupt> {
    let (stamp, mut expired) = (keyspace.stamp(), keyspace.events.field_names());
    let left_bytes = transient::limit(keyspace);
    let once = |is_new: bool| match is_new {
        true => Ok(()),
        false => Err(Corrupt("duplicate element")),
    };
    match value {
        Value::String(string) => {
            let expiry = expires_at.map_or(Expiry::Clear, Expiry::At);
            keyspace.set(db, key, &string, expiry);
            Ok(())
        }
        Value::List(elements) => keyspace.put_list(db, key, expires_at, |list| {
            let mut list = ListBuilder::new(list);
            elements.for_each(&mut |element| {
                list.push(element);
                Ok(())
            })
        }),
        Value::Set(members) => keyspace.put_members(db, key, expires_at, |set| {
            let mut set = SetBuilder::new(set).expecting(members.len_hint());
            members.for_each(&mut |member| once(set.add(member)))
        }),
        Value::SortedSet(members) => keyspace.put_sorted_set(db, key, expires_at, |set| {
            let mut set = SortedSetBuilder::new(set).expecting(members.len_hint());
            members.for_each(&mut |member, score| once(set.set(member, score)))
        }),
        Value::Hash(fields) => keyspace.put_hash(db, key, expires_at, |hash| {
            let mut hash = HashBuilder::new(hash).expecting(fields.len_hint(stamp.millis()));
            fields.for_each(&mut |field, value, expires_at| {
                let expires_at = expires_at.map(Timestamp::from_millis);
                if expires_at.is_some_and(|at| at <= stamp) {
                    expired.push(field);
                }
                once(hash.set(field, value, expires_at))
            })
        }),
        Value::Tagged(tagged) => {
            let value = extension_types::from_rdb_in(keyspace.format(), tagged, left_bytes)?;
            keyspace.put_value(db, key, expires_at, value);
            Ok(())
        }
        Value::Stream(parts) => keyspace.put_stream(db, key, expires_at, |stream| {
            let mut builder = StreamBuilder {
                stream,
                group: Vec::new(),
                consumer: Vec::new(),
                left_bytes,
            };
            parts.for_each(&mut |part| builder.add(&part))
        }),
    }?;
    Ok(expired)
}

fn stream_id(id: rdb::Id) -> StreamId {
    StreamId {
        ms: id.ms,
        seq: id.seq,
    }
}

struct StreamBuilder<'s, 'a> {
    stream: &'s mut StreamMut<'a>,
    /// The names of the last group and of the last consumer.
    group: Vec<u8>,
    consumer: Vec<u8>,
    /// The bytes that further stream entries may still take. A payload stores field names only once per stream node (a block of entries),
    /// so the decoded entries can be far larger than the payload.
    left_bytes: usize,
}

impl StreamBuilder<'_, '_> {
    fn add(&mut self, part: &StreamPart<'_>) -> Result<(), Corrupt> {
        match *part {
            StreamPart::Entry {
                id,
                fields,
                is_deleted,
            } => {
                let bytes = fields.iter().map(|field| field.len()).sum();
                self.left_bytes = self.left_bytes.checked_sub(bytes).ok_or(rdb::TOO_LARGE)?;
                // Append a deleted entry too, and then delete it. It still counts toward filling its stream node, and approximate trimming
                // depends on where the nodes end.
                self.stream.append(stream_id(id), fields);
                if is_deleted {
                    self.stream.delete(stream_id(id));
                }
            }
            StreamPart::Counters {
                last_id,
                entries_added,
                max_deleted_id,
            } => self.stream.set_last_id(
                stream_id(last_id),
                Some(entries_added),
                Some(stream_id(max_deleted_id)),
            ),
            StreamPart::Group {
                name,
                last_id,
                entries_read,
            } => {
                let last_id = stream_id(last_id);
                let entries_read = match entries_read {
                    EntriesRead::Known(read) => Some(read),
                    EntriesRead::Unknown => None,
                    EntriesRead::Untold => self.stream.counters().entries_up_to(last_id),
                };
                if !self.stream.make_group(name, last_id, entries_read) {
                    return Err(Corrupt("duplicate consumer group"));
                }
                self.group = name.to_vec();
            }
            StreamPart::Consumer {
                name,
                seen_at,
                active_at,
            } => {
                self.consumer = name.to_vec();
                let is_new = self.change_group(|group, consumer| {
                    let is_new = group.make_consumer(consumer, Timestamp::from_millis(seen_at));
                    group.set_active(consumer, active_at.map(Timestamp::from_millis));
                    is_new
                });
                if !is_new {
                    return Err(Corrupt("duplicate consumer"));
                }
            }
            StreamPart::Pending {
                id,
                delivered_at,
                deliveries,
            } => self.change_group(|group, consumer| {
                let delivered_at = Timestamp::from_millis(delivered_at);
                group.assign(stream_id(id), consumer, delivered_at, deliveries);
            }),
            StreamPart::Nacked { id, deliveries } => {
                self.change_group(|group, _| group.release(stream_id(id), deliveries));
            }
            StreamPart::Idempotence(state) => self.add_idempotence(state)?,
        }
        Ok(())
    }

    fn add_idempotence(&mut self, state: &rdb::Idempotence) -> Result<(), Corrupt> {
        let limit = |limit: u64| u32::try_from(limit).expect("the reader checks the range");
        self.stream.set_idmp(Idmp {
            duration_secs: limit(state.duration_seconds),
            max_size: limit(state.max_size),
            added: state.added,
            duplicates: state.duplicates,
        });
        for producer in &state.producers {
            for (iid, id) in &producer.ids {
                if !self.stream.record_idmp(&producer.name, iid, stream_id(*id)) {
                    return Err(Corrupt("duplicate idempotent id"));
                }
            }
        }
        Ok(())
    }

    fn change_group<R>(&mut self, change: impl FnOnce(&mut Group, &[u8]) -> R) -> R {
        let consumer = &self.consumer;
        let changed = self
            .stream
            .change_group(&self.group, |group| change(group, consumer));
        changed.expect("consumers come after their group")
    }
}
