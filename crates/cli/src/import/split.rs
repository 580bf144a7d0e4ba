//! Splits a value that is too large for one `RESTORE` into ordinary commands that build it.

use anyhow::Result;
use rdb::{Corrupt, Id, Overflow, StreamPart, StreamState, Value, Writer};

/// A node with 128 MiB of memory restores a value of this size at once.
pub(super) const WHOLE_BYTES_MAX: usize = 16 << 20;
/// No encoding inflates less than this to more than a `RESTORE` may always take.
pub(super) const UNMEASURED_BYTES_MAX: usize = 64 << 10;
/// The limits of a command with several elements.
const COMMAND_BYTES: usize = 256 << 10;
const COMMAND_WORDS: usize = 1000;
/// So many pending entries of a stream fit into [`WHOLE_BYTES_MAX`].
const RESTORED_PENDING_MAX: usize = 300_000;

/// Takes a command.
type Emit<'e> = dyn FnMut(&[&[u8]]) -> Result<()> + 'e;
type Visited = Result<(), Corrupt>;

/// Whether a value should be split, for its size as it is or decompressed.
pub(super) fn is_large(value: &[u8], overflow: &Overflow) -> bool {
    let mut left = WHOLE_BYTES_MAX;
    let mut measure = |words: &[&[u8]]| {
        let bytes = words.iter().map(|word| word.len()).sum();
        left = left.checked_sub(bytes).ok_or(rdb::TOO_LARGE)?;
        Ok(())
    };
    !overflow.is_empty()
        || value.len() > WHOLE_BYTES_MAX
        || value.len() > UNMEASURED_BYTES_MAX
            && Commands::new(b"", &mut measure).value(value, overflow) == Err(rdb::TOO_LARGE)
}

/// Emits the commands that build `value` under `key`, which must not exist. Each must run once, in order.
///
/// # Errors
/// Those of `emit`. The inner error is that of a malformed value, of which a part may have been emitted.
pub(super) fn split(
    key: &[u8],
    value: &[u8],
    overflow: &Overflow,
    emit: &mut Emit<'_>,
) -> Result<Visited> {
    let mut failure = None;
    let mut visit = |words: &[&[u8]]| {
        emit(words).map_err(|error| {
            failure = Some(error);
            Corrupt("interrupted")
        })
    };
    let visited = Commands::new(key, &mut visit).value(value, overflow);
    failure.map_or(Ok(visited), Err)
}

struct Commands<'c, V> {
    key: &'c [u8],
    visit: V,
    /// The arguments for the next command, and their size.
    batch: Vec<Vec<u8>>,
    bytes: usize,
}

impl<'c, V: FnMut(&[&[u8]]) -> Visited> Commands<'c, V> {
    fn new(key: &'c [u8], visit: V) -> Self {
        Commands {
            key,
            visit,
            batch: Vec::new(),
            bytes: 0,
        }
    }

    /// Emits the name, the key, `before`, the words of `text`, and `after`.
    fn emit(&mut self, name: &str, before: &[&[u8]], text: &str, after: &[&[u8]]) -> Visited {
        let mut words = [&[name.as_bytes(), self.key], before].concat();
        words.extend(text.split_whitespace().map(str::as_bytes));
        words.extend(after);
        (self.visit)(&words)
    }

    fn add(&mut self, name: &str, element: &[&[u8]]) -> Visited {
        let bytes: usize = element.iter().map(|word| word.len()).sum();
        if self.bytes + bytes > COMMAND_BYTES || self.batch.len() >= COMMAND_WORDS {
            self.flush(name)?;
        }
        self.bytes += bytes;
        self.batch.extend(element.iter().map(|word| word.to_vec()));
        Ok(())
    }

    fn flush(&mut self, name: &str) -> Visited {
        let batch = std::mem::take(&mut self.batch);
        self.bytes = 0;
        match batch.is_empty() {
            true => Ok(()),
            false => self.emit(
                name,
                &Vec::from_iter(batch.iter().map(Vec::as_slice)),
                "",
                &[],
            ),
        }
    }

    fn value(&mut self, value: &[u8], overflow: &Overflow) -> Visited {
        match Value::read_with(value, overflow)? {
            Value::String(string) => {
                // Backwards, so that the string is allocated once.
                let mut chunks = string.chunks(COMMAND_BYTES).enumerate().rev();
                chunks.try_for_each(|(at, chunk)| {
                    self.emit("SETRANGE", &[], &(at * COMMAND_BYTES).to_string(), &[chunk])
                })
            }
            Value::List(list) => {
                list.for_each(&mut |element| self.add("RPUSH", &[element]))?;
                self.flush("RPUSH")
            }
            Value::Set(set) => {
                set.for_each(&mut |member| self.add("SADD", &[member]))?;
                self.flush("SADD")
            }
            Value::SortedSet(set) => {
                set.for_each(&mut |member, score| {
                    self.add("ZADD", &[format!("{score:e}").as_bytes(), member])
                })?;
                self.flush("ZADD")
            }
            Value::Hash(hash) => {
                hash.clone()
                    .for_each(&mut |field, value, _| self.add("HSET", &[field, value]))?;
                self.flush("HSET")?;
                // Last, so that the key cannot expire while fields are still to come.
                hash.for_each(&mut |field, _, expires_at| match expires_at {
                    Some(at) => self.emit("HPEXPIREAT", &[], &format!("{at} FIELDS 1"), &[field]),
                    None => Ok(()),
                })
            }
            Value::Tagged(value) => extension_types::from_rdb(value, usize::MAX)?
                .write_commands(COMMAND_BYTES, &mut |name, args| {
                    self.emit(name, args, "", &[])
                }),
            Value::Stream(stream) => {
                self.empty_stream(StreamState::read(stream.clone())?)?;
                stream.for_each(&mut |part| match part {
                    StreamPart::Entry {
                        id,
                        fields,
                        is_deleted: false,
                    } => self.emit("XADD", &[], &text(id), fields),
                    StreamPart::Counters {
                        last_id,
                        entries_added,
                        max_deleted_id,
                    } => {
                        // Redis 7.0 allows a last id below the greatest deleted one.
                        let (last, deleted) = (text(last_id), text(max_deleted_id.min(last_id)));
                        let counters =
                            format!("{last} ENTRIESADDED {entries_added} MAXDELETEDID {deleted}");
                        self.emit("XSETID", &[], &counters, &[])
                    }
                    _ => Ok(()),
                })
            }
        }
    }

    /// Creates a stream that has only the groups and producers. No command but `RESTORE` can set all their state.
    fn empty_stream(&mut self, state: StreamState) -> Visited {
        let mut state = StreamState {
            groups: state.groups,
            idempotence: state.idempotence,
            ..StreamState::default()
        };
        let (mut left, mut claims) = (RESTORED_PENDING_MAX, Vec::new());
        for group in &mut state.groups {
            for consumer in &mut group.consumers {
                if let Some(rest) = left.checked_sub(consumer.pending.len()) {
                    left = rest;
                } else {
                    let pending = std::mem::take(&mut consumer.pending);
                    claims.push((group.name.clone(), consumer.name.clone(), pending));
                }
            }
        }
        let mut writer = Writer::stream(state.oldest_type(), 0);
        state.write(state.oldest_type(), &mut writer);
        self.emit("RESTORE", &[], "0", &[&writer.seal()])?;
        for (group, consumer, pending) in claims {
            for entry in pending {
                // XCLAIM needs an entry, and the real one may have been deleted.
                let (id, at, count) = (text(entry.id), entry.delivered_at, entry.deliveries);
                self.emit("XADD", &[], &format!("MAXLEN 1 {id} - -"), &[])?;
                let claim = format!("0 {id} TIME {at} RETRYCOUNT {count} FORCE JUSTID");
                self.emit("XCLAIM", &[&group, &consumer], &claim, &[])?;
            }
            self.emit("XTRIM", &[], "MAXLEN 0", &[])?;
            self.emit("XSETID", &[], "0-0", &[])?;
        }
        Ok(())
    }
}

fn text(id: Id) -> String {
    format!("{}-{}", id.ms, id.seq)
}
