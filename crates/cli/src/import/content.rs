//! A digest of a value that does not depend on its encoding, or on the order of an unordered collection.

use std::hash::{DefaultHasher, Hash, Hasher};

use rdb::{Corrupt, Overflow, StreamPart, Value};

/// Equal for equal values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) value: u64,
    pub(super) field_ttls: u64,
    /// A stream's groups, consumers and pending ids. Times and counts of deliveries are left out: Redis does not replicate
    /// all their changes.
    pub(super) groups: u64,
}

fn add(sum: &mut u64, part: impl Hash) -> Result<(), Corrupt> {
    let mut hasher = DefaultHasher::new();
    part.hash(&mut hasher);
    *sum = sum.wrapping_add(hasher.finish());
    Ok(())
}

impl Content {
    /// Leaves out hash fields that expire by `cutoff`, in Unix milliseconds; `None` if no field remains.
    pub(super) fn of(
        value: &[u8],
        overflow: &Overflow,
        cutoff: u64,
    ) -> Result<Option<Content>, Corrupt> {
        let mut content = Content::default();
        let sum = &mut content.value;
        match Value::read_with(value, overflow)? {
            // A HyperLogLog's header caches its last count.
            Value::String(string) => match string
                .strip_prefix(b"HYLL")
                .and_then(|rest| rest.split_at_checked(12))
            {
                Some((header, registers)) => add(sum, ("hyperloglog", header[0], registers))?,
                None => add(sum, ("string", string))?,
            },
            Value::List(list) => {
                let mut index = 0_u64;
                list.for_each(&mut |element| {
                    index += 1;
                    add(sum, ("list", index, element))
                })?;
            }
            Value::Set(set) => set.for_each(&mut |member| add(sum, ("set", member)))?,
            Value::SortedSet(set) => {
                // Compact encodings store -0 as 0.
                set.for_each(&mut |member, score| {
                    add(sum, ("zset", member, (score + 0.0).to_bits()))
                })?;
            }
            Value::Hash(hash) => {
                hash.for_each(&mut |field, value, expires_at| {
                    match expires_at {
                        Some(at) if at <= cutoff => return Ok(()),
                        Some(at) => add(&mut content.field_ttls, (field, at))?,
                        None => {}
                    }
                    add(sum, ("hash", field, value))
                })?;
                if *sum == 0 {
                    return Ok(None);
                }
            }
            Value::Tagged(value) => {
                add(
                    sum,
                    extension_types::from_rdb(value, usize::MAX)?.comparable(),
                )?;
            }
            Value::Stream(stream) => {
                let (mut group, mut consumer, groups) =
                    (Vec::new(), Vec::new(), &mut content.groups);
                stream.for_each(&mut |part| match part {
                    StreamPart::Entry {
                        is_deleted: true, ..
                    }
                    | StreamPart::Idempotence(_) => Ok(()),
                    StreamPart::Entry { id, fields, .. } => {
                        add(sum, ("entry", id.ms, id.seq, fields))
                    }
                    StreamPart::Counters { last_id, .. } => {
                        add(sum, ("stream", last_id.ms, last_id.seq))
                    }
                    StreamPart::Group { name, last_id, .. } => {
                        group = name.to_vec();
                        add(groups, ("group", name, last_id.ms, last_id.seq))
                    }
                    StreamPart::Consumer { name, .. } => {
                        consumer = name.to_vec();
                        add(groups, ("consumer", &group, name))
                    }
                    StreamPart::Pending { id, .. } => {
                        add(groups, ("pending", &group, &consumer, id.ms, id.seq))
                    }
                    StreamPart::Nacked { id, .. } => {
                        add(groups, ("released", &group, id.ms, id.seq))
                    }
                })?;
            }
        }
        Ok(Some(content))
    }
}
