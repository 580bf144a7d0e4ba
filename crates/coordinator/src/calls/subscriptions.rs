//! The subscriptions of a slow node, from which publishers count its receivers without waiting for it.

use std::collections::BTreeMap;

use base::layout::{Layout, Pair, Plain, Repeated};
use engine::glob;

use crate::message::{Published, TopicKind};

/// The most bytes of an encoded table.
const TABLE_BYTES: usize = 256 << 10;
/// The most bytes of patterns in a table. Publishers match these against each message.
const PATTERN_BYTES: usize = 4 << 10;

/// The kind, the name and the number of subscribers.
type Row = (Plain, Pair);

/// The number of subscribers, by kind and name.
#[derive(Default)]
pub struct Table([BTreeMap<Vec<u8>, u32>; 3]);

impl Table {
    /// Encodes a table. Returns `None` if there are too many subscriptions.
    pub fn encode<'n>(rows: impl Iterator<Item = (TopicKind, &'n [u8], usize)>) -> Option<Vec<u8>> {
        let (mut out, mut pattern_bytes) = (Vec::new(), 0);
        for (kind, name, count) in rows {
            pattern_bytes += if kind == TopicKind::Pattern {
                name.len()
            } else {
                0
            };
            if out.len() + name.len() > TABLE_BYTES || pattern_bytes > PATTERN_BYTES {
                return None;
            }
            Row::put(&(kind, (name, count as u32)), &mut out);
        }
        Some(out)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Table> {
        let rows: Vec<(TopicKind, (&[u8], u32))> =
            <Repeated<Row>>::decode(bytes, "subscriptions").ok()?;
        let mut table = Table::default();
        for (kind, (name, count)) in rows {
            table.0[kind as usize].insert(name.to_vec(), count);
        }
        Some(table)
    }

    pub(crate) fn receivers(&self, message: Published<'_>) -> i64 {
        let [channels, patterns, shard_channels] = &self.0;
        let exact = if message.sharded {
            shard_channels
        } else {
            channels
        };
        let matching = patterns.iter().filter(|(pattern, _)| {
            !message.sharded && glob::matches(pattern, message.channel) == Some(true)
        });
        let counts = matching
            .map(|(_, count)| count)
            .chain(exact.get(message.channel));
        counts.copied().map(i64::from).sum()
    }
}
