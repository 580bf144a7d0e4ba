//! Everything of a stream but its entries, held in memory, because it decides the type byte that precedes the entries.

use crate::form::Form;
use crate::{Corrupt, EntriesRead, Flavor, Id, Idempotence, Stream, StreamPart, Writer};

/// The consumer that gets the entries released by XNACK where the encoding has no place for them.
pub(crate) const NACKED_CONSUMER: &str = "piccolo-nacked";

/// See the module. [`Stream`] describes the layout.
#[derive(Clone, Debug, Default)]
pub struct StreamState {
    /// The number of entries.
    pub len: u64,
    /// The id of the first entry; 0-0 without entries.
    pub first_id: Id,
    /// The greatest id that was ever given.
    pub last_id: Id,
    /// The greatest id that was deleted.
    pub max_deleted_id: Id,
    /// How many entries were ever added.
    pub entries_added: u64,
    /// The consumer groups.
    pub groups: Vec<Group>,
    /// The state of idempotent producers.
    pub idempotence: Idempotence,
}

/// A consumer group.
#[derive(Clone, Debug)]
pub struct Group {
    /// Its name.
    pub name: Vec<u8>,
    /// The id up to which entries were delivered.
    pub last_id: Id,
    /// How many entries it has read, if that is known.
    pub entries_read: Option<u64>,
    /// Its consumers.
    pub consumers: Vec<Consumer>,
    /// The entries that XNACK released, in the order of redelivery.
    pub nacked: Vec<Pending>,
}

/// A consumer. Times are Unix milliseconds.
#[derive(Clone, Debug)]
pub struct Consumer {
    /// Its name.
    pub name: Vec<u8>,
    /// When it last tried to read or claim.
    pub seen_at: u64,
    /// When it last succeeded, if ever.
    pub active_at: Option<u64>,
    /// Its pending entries, in the order of their ids.
    pub pending: Vec<Pending>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Pending {
    /// Its id.
    pub id: Id,
    /// When it was last delivered, in Unix milliseconds; 0 if it was released.
    pub delivered_at: u64,
    /// How often it was delivered.
    pub deliveries: u64,
}

/// One of the RDB types of streams.
#[derive(Clone, Copy, Debug)]
pub struct StreamType(pub(crate) Form);

impl StreamState {
    /// The oldest type that holds all of the state.
    pub fn oldest_type(&self) -> StreamType {
        StreamType(if self.has_nacked() {
            Form::Stream5
        } else if self.has_idempotence() {
            Form::Stream4
        } else if self.has_active_times() {
            Form::Stream3
        } else {
            Form::Stream2
        })
    }

    /// The type of this stream in a file of that flavor.
    pub fn type_in(&self, flavor: Flavor) -> StreamType {
        StreamType(match (flavor, self.oldest_type().0) {
            // An auxiliary field holds the active times.
            (Flavor::Redis7, _) | (Flavor::Backup, Form::Stream3) => Form::Stream2,
            (Flavor::Valkey9, _) | (Flavor::Redis8, Form::Stream2) => Form::Stream3,
            (Flavor::Backup | Flavor::Redis8, oldest) => oldest,
        })
    }

    pub(crate) fn has_nacked(&self) -> bool {
        self.groups.iter().any(|group| !group.nacked.is_empty())
    }

    pub(crate) fn has_idempotence(&self) -> bool {
        self.idempotence != Idempotence::default()
    }

    /// Whether the encoding of Redis 7.0 loses something: there, the seen time stands for both.
    pub(crate) fn has_active_times(&self) -> bool {
        self.consumers()
            .any(|consumer| consumer.active_at != Some(consumer.seen_at))
    }

    pub(crate) fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.groups.iter().flat_map(|group| &group.consumers)
    }

    /// Makes the released entries pending at [`NACKED_CONSUMER`]. They have been idle since 1970, so any XAUTOCLAIM gets them.
    pub(crate) fn assign_nacked(&mut self) {
        let name = NACKED_CONSUMER.as_bytes();
        for group in &mut self.groups {
            if group.nacked.is_empty() {
                continue;
            }
            let consumers = &mut group.consumers;
            let at = consumers.iter().position(|other| other.name == name);
            let at = at.unwrap_or_else(|| {
                consumers.push(Consumer {
                    name: name.to_vec(),
                    seen_at: 0,
                    active_at: Some(0),
                    pending: Vec::new(),
                });
                consumers.len() - 1
            });
            consumers[at].pending.append(&mut group.nacked);
            consumers[at].pending.sort_by_key(|pending| pending.id);
        }
    }

    /// The state of a stream.
    ///
    /// # Errors
    /// It is malformed.
    pub fn read(stream: Stream<'_>) -> Result<StreamState, Corrupt> {
        let mut state = StreamState::default();
        stream.for_each(&mut |part| {
            state
                .add(&part)
                .expect("parts come after their group and consumer");
            Ok(())
        })?;
        Ok(state)
    }

    fn add(&mut self, part: &StreamPart<'_>) -> Option<()> {
        match *part {
            StreamPart::Entry {
                is_deleted: true, ..
            } => {}
            StreamPart::Entry { id, .. } => {
                if self.len == 0 {
                    self.first_id = id;
                }
                self.len += 1;
            }
            StreamPart::Counters {
                last_id,
                entries_added,
                max_deleted_id,
            } => {
                (self.last_id, self.max_deleted_id) = (last_id, max_deleted_id);
                self.entries_added = entries_added;
            }
            StreamPart::Group {
                name,
                last_id,
                entries_read,
            } => self.groups.push(Group {
                name: name.to_vec(),
                last_id,
                entries_read: match entries_read {
                    EntriesRead::Known(read) => Some(read),
                    EntriesRead::Unknown | EntriesRead::Untold => None,
                },
                consumers: Vec::new(),
                nacked: Vec::new(),
            }),
            StreamPart::Consumer {
                name,
                seen_at,
                active_at,
            } => self.groups.last_mut()?.consumers.push(Consumer {
                name: name.to_vec(),
                seen_at,
                active_at,
                pending: Vec::new(),
            }),
            StreamPart::Pending {
                id,
                delivered_at,
                deliveries,
            } => {
                let consumer = self.groups.last_mut()?.consumers.last_mut()?;
                consumer.pending.push(Pending {
                    id,
                    delivered_at,
                    deliveries,
                });
            }
            StreamPart::Nacked { id, deliveries } => self.groups.last_mut()?.nacked.push(Pending {
                id,
                delivered_at: 0,
                deliveries,
            }),
            StreamPart::Idempotence(state) => self.idempotence = state.clone(),
        }
        Some(())
    }

    /// Appends the state to the nodes of a stream.
    ///
    /// # Panics
    /// If it has released entries, and the type has no place for them.
    pub fn write(&self, StreamType(form): StreamType, writer: &mut Writer) {
        assert!(form >= Form::Stream5 || !self.has_nacked());
        writer.length(self.len);
        for id in [self.last_id, self.first_id, self.max_deleted_id] {
            writer.id(id);
        }
        writer.length(self.entries_added);
        writer.length(self.groups.len() as u64);
        for group in &self.groups {
            group.write(form, writer);
        }
        if form < Form::Stream4 {
            return;
        }
        let state = &self.idempotence;
        writer.length(state.duration_seconds);
        writer.length(state.max_size);
        writer.length(state.producers.len() as u64);
        for producer in &state.producers {
            writer.string(&producer.name);
            writer.length(producer.ids.len() as u64);
            for (name, id) in &producer.ids {
                writer.string(name);
                writer.id(*id);
            }
        }
        writer.length(state.added);
        writer.length(state.duplicates);
    }
}

impl Group {
    fn write(&self, form: Form, writer: &mut Writer) {
        let write_ids = |writer: &mut Writer, all: &[Pending]| {
            writer.length(all.len() as u64);
            all.iter().for_each(|pending| writer.pending_id(pending.id));
        };
        writer.string(&self.name);
        writer.id(self.last_id);
        // All ones stand for what is not known.
        writer.length(self.entries_read.unwrap_or(u64::MAX));
        let owned = self.consumers.iter().flat_map(|consumer| &consumer.pending);
        let mut all: Vec<&Pending> = owned.chain(&self.nacked).collect();
        all.sort_by_key(|pending| pending.id);
        writer.length(all.len() as u64);
        for pending in all {
            writer.pending_id(pending.id);
            writer.moment(pending.delivered_at);
            writer.length(pending.deliveries);
        }
        writer.length(self.consumers.len() as u64);
        for consumer in &self.consumers {
            writer.string(&consumer.name);
            writer.moment(consumer.seen_at);
            if form >= Form::Stream3 {
                writer.moment(consumer.active_at.unwrap_or(u64::MAX));
            }
            write_ids(writer, &consumer.pending);
        }
        if form >= Form::Stream5 {
            write_ids(writer, &self.nacked);
        }
    }
}
