//! A stream node: consecutive entries in one run of bytes. A *hot* node has these bytes in memory, and a *cold* one on disk.
//!
//! | bytes | what |
//! | --- | --- |
//! | number | the size of the names, including their count |
//! | number | the number of names |
//! | | the names: the fields of the first entry that the node ever had |
//! | | the entries, in ascending order of their ids |
//!
//! An entry is:
//!
//! | bytes | what |
//! | --- | --- |
//! | number | the size of the rest of the entry |
//! | number | the id's ms, minus the ms of the node's first id |
//! | number | the id's seq; minus the seq of the node's first id if the ms are equal |
//! | number | the number of fields; 0 if they are the node's names |
//! | | the values, each preceded by its field name unless the node's names apply |
//!
//! Numbers are LEB128 in the shortest form. Names and values are encoded like the elements of packed collections (`packed`), without their
//! tails.

use std::ops::Range;
use std::sync::Arc;

use base::varint;

use crate::allocation::size_class;
use crate::codec::decode_number;
use crate::disk::{ColdRun, Extent, Run, Spillable};
use crate::order::Keyed;
use crate::stream_id::StreamId;
use crate::values::limits::Limits;
use crate::values::packed::{Element, Encoded, element_at};

/// A node accepts no entry that would bring it beyond this size, regardless of the configuration, because a write to a shared node copies
/// it.
const NODE_BYTES_MAX: usize = 64 << 10;

/// The allocation of an `Arc<Vec<u8>>`: two reference counts, and the vector's pointer, length and capacity.
const HEAD_BYTES: usize = size_class(16 + size_of::<Vec<u8>>());

/// Consecutive entries of a stream, in memory or on disk.
#[derive(Clone)]
pub(crate) struct Node {
    /// The id of the first entry ever added to the node. Other ids are stored relative to it.
    pub(super) first: StreamId,
    /// The id of the last entry added to the node, which may be deleted.
    pub(super) last: StreamId,
    /// The number of live entries.
    pub(super) live: u32,
    /// The number of deleted entries.
    pub(super) deleted: u32,
    /// The size that the entries, including deleted ones, would have in a Redis node. It decides when a new node begins, so that
    /// approximate trimming removes the same entries as in Redis.
    pub(super) weight: u32,
    bytes: Run<Arc<Vec<u8>>>,
}

/// A view of a node's bytes, whether hot or loaded from disk.
#[derive(Clone, Copy)]
pub(super) struct Entries<'k> {
    first: StreamId,
    bytes: &'k [u8],
}

impl Spillable for Node {
    #[inline]
    fn stored(&self) -> Result<&[u8], &Arc<ColdRun>> {
        match &self.bytes {
            Run::Hot(bytes) => Ok(bytes),
            Run::Cold(stub) => Err(stub),
        }
    }

    fn matches(&self, bytes: &[u8]) -> bool {
        self.check(bytes) == Some([self.first_live(), self.last_live()])
    }

    fn hot_memory_bytes(&self) -> usize {
        HEAD_BYTES + size_class(self.size_bytes())
    }

    fn pin(&self) -> Box<dyn Spillable> {
        Box::new(self.clone())
    }
}

/// The fields that [`Node::push`] changes, saved for rollback.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct NodeEnd {
    last: StreamId,
    live: u32,
    weight: u32,
    len: usize,
}

impl Keyed for Node {
    type Key = StreamId;

    fn key(&self) -> &StreamId {
        &self.first
    }
}

/// An entry of a stream.
#[derive(Clone, Copy)]
pub struct StreamEntry<'k> {
    /// The entry's id.
    pub id: StreamId,
    /// The entry's fields and values.
    pub fields: Fields<'k>,
}

/// The fields and values of an entry, in their original order.
#[derive(Clone, Copy)]
pub struct Fields<'k> {
    /// The field names, if they are stored apart from the values.
    names: Option<&'k [u8]>,
    rest: &'k [u8],
    left: usize,
}

impl Fields<'_> {
    /// The number of remaining fields.
    pub fn len(&self) -> usize {
        self.left
    }

    /// Whether no field remains.
    pub fn is_empty(&self) -> bool {
        self.left == 0
    }
}

impl<'k> Iterator for Fields<'k> {
    type Item = (Element<'k>, Element<'k>);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let names = self.names.as_mut().unwrap_or(&mut self.rest);
        let name = whole(take_element(names));
        let value = whole(take_element(&mut self.rest));
        Some((name, value))
    }
}

/// Decodes an element from the front of `bytes`; `None` if truncated.
fn take_element<'b>(bytes: &mut &'b [u8]) -> Option<Element<'b>> {
    let (element, len) = element_at(bytes)?;
    *bytes = &bytes[len..];
    Some(element)
}

fn whole<T>(part: Option<T>) -> T {
    part.expect("nodes are whole")
}

fn take_number(bytes: &mut &[u8]) -> u64 {
    // Fast path: most numbers are small deltas.
    if let [number @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return (*number).into();
    }
    decode_number(bytes).expect("nodes are whole")
}

/// An entry of which only the id has been decoded.
struct RawEntry<'k> {
    id: StreamId,
    /// The byte range of the whole entry.
    range: Range<usize>,
    /// The bytes after the id.
    body: &'k [u8],
}

impl<'k> RawEntry<'k> {
    /// The entry, with the names of its node.
    fn entry(mut self, (names, count): (&'k [u8], usize)) -> StreamEntry<'k> {
        let own = take_number(&mut self.body) as usize;
        let fields = Fields {
            names: (own == 0).then_some(names),
            rest: self.body,
            left: if own == 0 { count } else { own },
        };
        StreamEntry {
            id: self.id,
            fields,
        }
    }
}

impl Node {
    /// A node of one entry.
    pub(super) fn new(id: StreamId, fields: &[&[u8]]) -> Node {
        let mut names = Vec::new();
        let (pairs, _) = fields.as_chunks::<2>();
        varint::put(&mut names, pairs.len() as u64);
        let mut weight =
            listpack::EMPTY + listpack::number(pairs.len() as i64) + listpack::number(0);
        for [name, _] in pairs {
            Encoded::of(name).push_body(&mut names);
            weight += listpack::element(name);
        }
        let mut bytes = Vec::new();
        varint::put(&mut bytes, names.len() as u64);
        bytes.extend_from_slice(&names);
        let mut node = Node {
            first: id,
            last: id,
            live: 0,
            deleted: 0,
            weight: u32::try_from(weight).unwrap_or(u32::MAX),
            bytes: Run::Hot(Arc::new(bytes)),
        };
        node.push(id, fields);
        node
    }

    /// Whether this node can take an entry whose fields and values have `entry_bytes` in total.
    pub(super) fn takes(&self, limits: &Limits, entry_bytes: usize) -> bool {
        let most_bytes = match limits.stream_node_max_bytes {
            0 => NODE_BYTES_MAX,
            most => most.min(NODE_BYTES_MAX),
        };
        let count = self.live as usize + self.deleted as usize;
        let counters = listpack::number(self.live.into()) + listpack::number(self.deleted.into());
        let weight = self.weight as usize + counters;
        weight.saturating_add(entry_bytes) < most_bytes
            && (limits.stream_node_max_entries == 0 || count < limits.stream_node_max_entries)
    }

    /// Appends an entry, whose id must be greater than all others.
    pub(super) fn push(&mut self, id: StreamId, fields: &[&[u8]]) {
        let (pairs, _) = fields.as_chunks::<2>();
        let (names, count) = self.hot().names();
        let is_same = count == pairs.len() && {
            let mut rest = names;
            pairs.iter().all(|[name, _]| {
                let name = Encoded::of(name);
                let same = name.starts(rest);
                rest = rest.get(name.body_len()..).unwrap_or_default();
                same
            })
        };
        // Reserve space for the id, and for the usual size of element heads.
        let content: usize = fields.iter().map(|part| part.len() + 2).sum();
        let mut entry = Vec::with_capacity(content + 16);
        let ms = id.ms - self.first.ms;
        varint::put(&mut entry, ms);
        let seq = if ms == 0 {
            id.seq - self.first.seq
        } else {
            id.seq
        };
        varint::put(&mut entry, seq);
        varint::put(&mut entry, if is_same { 0 } else { pairs.len() as u64 });
        // Redis stores the flags and the two id deltas first.
        let mut weight = listpack::number(0)
            + listpack::number(ms as i64)
            + listpack::number(id.seq.wrapping_sub(self.first.seq) as i64);
        let mut elements = 3 + pairs.len();
        if !is_same {
            weight += listpack::number(pairs.len() as i64);
            elements += pairs.len() + 1;
        }
        for [name, value] in pairs {
            if !is_same {
                Encoded::of(name).push_body(&mut entry);
                weight += listpack::element(name);
            }
            Encoded::of(value).push_body(&mut entry);
            weight += listpack::element(value);
        }
        weight += listpack::number(elements as i64);
        let bytes = Arc::make_mut(self.bytes.hot_mut());
        let len = bytes.len() + entry.len() + 5;
        if len > bytes.capacity() {
            // Use the whole size class, which the allocator provides anyway.
            bytes.reserve_exact(size_class(len) - bytes.len());
        }
        varint::put(bytes, entry.len() as u64);
        bytes.extend_from_slice(&entry);
        self.last = id;
        self.live += 1;
        self.weight = self
            .weight
            .saturating_add(u32::try_from(weight).unwrap_or(u32::MAX));
    }

    /// The current end of the node, for [`Node::truncate`].
    pub(super) fn end(&self) -> NodeEnd {
        NodeEnd {
            last: self.last,
            live: self.live,
            weight: self.weight,
            len: self.size_bytes(),
        }
    }

    /// Reverts the pushes made since `end` was saved.
    pub(super) fn truncate(&mut self, end: NodeEnd) {
        (self.last, self.live, self.weight) = (end.last, end.live, end.weight);
        Arc::make_mut(self.bytes.hot_mut()).truncate(end.len);
    }

    /// The memory of the node, excluding its slot in the tree.
    pub(super) fn memory_bytes(&self) -> usize {
        match &self.bytes {
            Run::Hot(bytes) => HEAD_BYTES + size_class(bytes.capacity()),
            Run::Cold(stub) => stub.memory_bytes(),
        }
    }

    /// A view of the node's entries, given its bytes.
    pub(super) fn entries<'k>(&self, bytes: &'k [u8]) -> Entries<'k> {
        Entries {
            first: self.first,
            bytes,
        }
    }

    fn hot(&self) -> Entries<'_> {
        self.entries(self.bytes.hot())
    }

    /// A node whose bytes are on disk at `extent`. `live_ids` are the ids of its first and last entry that are not deleted.
    pub(super) fn cold(
        [first, last]: [StreamId; 2],
        [live, deleted, weight]: [u32; 3],
        extent: Extent,
        live_ids: [StreamId; 2],
    ) -> Node {
        let bytes = Run::cold(
            extent,
            (live_ids != [first, last]).then(|| Box::new(live_ids)),
        );
        Node {
            first,
            last,
            live,
            deleted,
            weight,
            bytes,
        }
    }

    /// A hot copy of the node, given its bytes.
    pub(super) fn thawed(&self, bytes: &[u8]) -> Node {
        Node {
            bytes: Run::Hot(Arc::new(bytes.to_vec())),
            ..*self
        }
    }

    /// The first and the last id of a cold node's entries.
    #[inline]
    pub(super) fn cold_ids(&self) -> Option<[StreamId; 2]> {
        Some((self.stub()?.live_ids.as_deref()).map_or([self.first, self.last], |it| *it))
    }

    /// Returns false if the node is cold and has no id in the range.
    #[inline]
    pub(super) fn may_hold(&self, from: StreamId, to: StreamId) -> bool {
        self.cold_ids()
            .is_none_or(|[first, last]| first <= to && from <= last)
    }

    /// Deletes an entry. Returns false if it does not exist.
    pub(super) fn delete(&mut self, id: StreamId) -> bool {
        let Some(range) = self.hot().raw_entry(id).map(|raw| raw.range) else {
            return false;
        };
        self.remove_entries(range, 1);
        true
    }

    /// Deletes the first `count` entries.
    pub(super) fn delete_first(&mut self, count: usize) {
        let start = self.hot().start();
        let end = self
            .hot()
            .raw_entries()
            .take(count)
            .last()
            .map_or(start, |raw| raw.range.end);
        self.remove_entries(start..end, count as u32);
    }

    /// Removes a byte range that holds `count` entries.
    fn remove_entries(&mut self, range: Range<usize>, count: u32) {
        self.live -= count;
        self.deleted += count;
        let bytes = Arc::make_mut(self.bytes.hot_mut());
        bytes.drain(range);
        if bytes.capacity() / 2 > bytes.len() {
            bytes.shrink_to(size_class(bytes.len()));
        }
    }

    /// Builds a node from untrusted bytes; `None` if they are malformed or do not match the ids and counts.
    pub(super) fn checked(
        first: StreamId,
        last: StreamId,
        [live, deleted, weight]: [u32; 3],
        bytes: &[u8],
    ) -> Option<Node> {
        let node = Node {
            first,
            last,
            live,
            deleted,
            weight,
            bytes: Run::Hot(Arc::new(bytes.to_vec())),
        };
        node.check(bytes).map(|_| node)
    }

    /// The first and the last id in these bytes, if they are well formed and match the node's ids and count.
    fn check(&self, bytes: &[u8]) -> Option<[StreamId; 2]> {
        let (first, last, node) = (self.first, self.last, self.entries(bytes));
        let mut rest = bytes;
        let len = usize::try_from(decode_number(&mut rest).ok()?).ok()?;
        let mut names = rest.split_off(..len)?;
        let count = decode_number(&mut names).ok()?;
        check_elements(names, Some(count))?;
        let (mut found, mut before) = (0, None);
        while !rest.is_empty() {
            let len = usize::try_from(decode_number(&mut rest).ok()?).ok()?;
            let mut body = rest.split_off(..len)?;
            let (ms, seq) = (
                decode_number(&mut body).ok()?,
                decode_number(&mut body).ok()?,
            );
            let id = node.id_of(ms, seq)?;
            let own = decode_number(&mut body).ok()?;
            let elements = if own == 0 {
                Some(count)
            } else {
                own.checked_mul(2)
            };
            check_elements(body, elements)?;
            if before.is_some_and(|before| before >= id) || id < first || id > last {
                return None;
            }
            before = Some(id);
            found += 1;
        }
        (count > 0 && found == self.live).then_some([node.raw_entries().next()?.id, before?])
    }

    /// The id of the first live entry. Loads nothing.
    pub(super) fn first_live(&self) -> StreamId {
        (self.cold_ids()).map_or_else(|| whole(self.hot().raw_entries().next()).id, |it| it[0])
    }

    /// The id of the last live entry. Loads nothing.
    pub(super) fn last_live(&self) -> StreamId {
        (self.cold_ids()).map_or_else(|| whole(self.hot().raw_entries().last()).id, |it| it[1])
    }
}

impl<'k> Entries<'k> {
    /// The encoded field names, and their number.
    fn names(self) -> (&'k [u8], usize) {
        let mut rest = self.bytes;
        let len = take_number(&mut rest) as usize;
        let mut names = &rest[..len];
        let count = take_number(&mut names);
        (names, count as usize)
    }

    /// The offset of the first entry.
    fn start(self) -> usize {
        let mut rest = self.bytes;
        let len = take_number(&mut rest) as usize;
        self.bytes.len() - rest.len() + len
    }

    fn id_of(self, ms: u64, seq: u64) -> Option<StreamId> {
        let base = if ms == 0 { self.first.seq } else { 0 };
        Some(StreamId {
            ms: self.first.ms.checked_add(ms)?,
            seq: base.checked_add(seq)?,
        })
    }

    /// The ids and byte ranges of the entries, in order, without decoding their fields.
    fn raw_entries(self) -> impl Iterator<Item = RawEntry<'k>> {
        let mut at = self.start();
        std::iter::from_fn(move || {
            let start = at;
            let mut rest = self.bytes.get(start..).filter(|rest| !rest.is_empty())?;
            let len = take_number(&mut rest) as usize;
            at = self.bytes.len() - rest.len() + len;
            let mut body = &rest[..len];
            let ms = take_number(&mut body);
            let seq = take_number(&mut body);
            let id = self.id_of(ms, seq).expect("nodes are whole");
            let range = start..at;
            Some(RawEntry { id, range, body })
        })
    }

    /// The entries from an id on, in order.
    pub(super) fn entries_from(self, from: StreamId) -> impl Iterator<Item = StreamEntry<'k>> {
        let names = self.names();
        let raw_entries = self.raw_entries().skip_while(move |raw| raw.id < from);
        raw_entries.map(move |raw| raw.entry(names))
    }

    /// The entries up to an id, from the last to the first.
    pub(super) fn entries_reversed(self, to: StreamId) -> impl Iterator<Item = StreamEntry<'k>> {
        let names = self.names();
        let raw_entries = self.raw_entries().take_while(|raw| raw.id <= to);
        let raw_entries: Vec<RawEntry<'k>> = raw_entries.collect();
        raw_entries
            .into_iter()
            .rev()
            .map(move |raw| raw.entry(names))
    }

    fn raw_entry(self, id: StreamId) -> Option<RawEntry<'k>> {
        let mut raw_entries = self.raw_entries().skip_while(|raw| raw.id < id);
        raw_entries.next().filter(|raw| raw.id == id)
    }

    /// The entry with this id.
    pub(super) fn get(self, id: StreamId) -> Option<StreamEntry<'k>> {
        Some(self.raw_entry(id)?.entry(self.names()))
    }

    /// The number of entries with an id below `id`.
    pub(super) fn count_before(self, id: StreamId) -> usize {
        self.raw_entries().take_while(|raw| raw.id < id).count()
    }
}

/// Checks that `bytes` holds exactly `count` canonically encoded elements.
fn check_elements(mut bytes: &[u8], count: Option<u64>) -> Option<()> {
    let mut again = Vec::new();
    for _ in 0..count? {
        let before = bytes;
        again.clear();
        take_element(&mut bytes)?.with_bytes(|element| Encoded::of(element).push_body(&mut again));
        before
            .strip_prefix(again.as_slice())
            .filter(|rest| *rest == bytes)?;
    }
    bytes.is_empty().then_some(())
}

/// The sizes of elements in a Redis listpack.
mod listpack {
    use crate::values::packed::Encoded;

    /// The header and the terminator.
    pub(super) const EMPTY: usize = 7;

    const SHORT: usize = 1 << 6;
    const MEDIUM: usize = 1 << 12;

    pub(super) fn element(bytes: &[u8]) -> usize {
        let encoded = Encoded::of(bytes);
        with_tail(if encoded.is_number() {
            encoded.body_len()
        } else {
            bytes.len()
                + match bytes.len() {
                    0..SHORT => 1,
                    SHORT..MEDIUM => 2,
                    _ => 5,
                }
        })
    }

    pub(super) fn number(number: i64) -> usize {
        with_tail(Encoded::of_number(number).body_len())
    }

    fn with_tail(body: usize) -> usize {
        body + match body {
            0..128 => 1,
            128..16_383 => 2,
            16_383..2_097_151 => 3,
            2_097_151..268_435_455 => 4,
            _ => 5,
        }
    }
}

base::defrag_fields!(Node: bytes);

#[cfg(test)]
mod tests {
    use super::*;

    fn id(ms: u64, seq: u64) -> StreamId {
        StreamId { ms, seq }
    }

    fn node() -> Node {
        let mut node = Node::new(id(5, 10), &[b"a", b"1", b"b", b"two"]);
        node.push(id(5, 11), &[b"a", b"2", b"b", b""]);
        node.push(id(7, 0), &[b"a", b"3"]);
        node.push(id(u64::MAX, u64::MAX), &[b"b", b"1", b"a", b"-77777"]);
        node
    }

    type Shown = (StreamId, Vec<(Vec<u8>, Vec<u8>)>);

    fn shown(entry: StreamEntry<'_>) -> Shown {
        let bytes = |element: Element<'_>| element.to_bytes().into_owned();
        (
            entry.id,
            entry
                .fields
                .map(|(name, value)| (bytes(name), bytes(value)))
                .collect(),
        )
    }

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let pairs = pairs.iter();
        pairs
            .map(|(name, value)| (name.as_bytes().to_vec(), value.as_bytes().to_vec()))
            .collect()
    }

    #[test]
    fn entries_read_back_from_either_end() {
        let node = node();
        let expected = [
            (id(5, 10), pairs(&[("a", "1"), ("b", "two")])),
            (id(5, 11), pairs(&[("a", "2"), ("b", "")])),
            (id(7, 0), pairs(&[("a", "3")])),
            (StreamId::MAX, pairs(&[("b", "1"), ("a", "-77777")])),
        ];
        assert!(
            node.hot()
                .entries_from(StreamId::MIN)
                .map(shown)
                .eq(expected.clone())
        );
        assert!(
            node.hot()
                .entries_reversed(StreamId::MAX)
                .map(shown)
                .eq(expected.clone().into_iter().rev())
        );
        assert!(
            node.hot()
                .entries_from(id(5, 12))
                .map(shown)
                .eq(expected[2..].to_vec())
        );
        let last_first = expected[..2].iter().rev().cloned();
        assert!(
            node.hot()
                .entries_reversed(id(6, 0))
                .map(shown)
                .eq(last_first)
        );
        assert_eq!(
            node.hot().get(id(7, 0)).map(shown),
            Some(expected[2].clone())
        );
        assert!(node.hot().get(id(7, 1)).is_none() && node.hot().get(id(5, 9)).is_none());
        assert_eq!(node.hot().count_before(id(7, 0)), 2);
    }

    #[test]
    fn deleted_entries_are_removed_and_counted() {
        let mut node = node();
        assert!(!node.delete(id(6, 0)));
        assert!(node.delete(id(5, 10)) && !node.delete(id(5, 10)));
        node.delete_first(1);
        assert_eq!((node.live, node.deleted), (2, 2));
        assert_eq!(node.first_live(), id(7, 0));
        assert_eq!(node.last_live(), StreamId::MAX);
        assert_eq!(node.first, id(5, 10));
        let left: Vec<Shown> = node.hot().entries_from(StreamId::MIN).map(shown).collect();
        assert_eq!(left.len(), 2);
        assert_eq!(left[0].1, pairs(&[("a", "3")]));
    }

    #[test]
    fn an_untrusted_node_is_valid_or_refused() {
        let node = node();
        let read = |bytes: &[u8], live| {
            Node::checked(node.first, node.last, [live, 0, node.weight], bytes).is_some()
        };
        assert!(read(node.hot().bytes, 4));
        assert!(!read(node.hot().bytes, 3) && !read(node.hot().bytes, 5));
        for len in 0..node.hot().bytes.len() {
            assert!(!read(&node.hot().bytes[..len], 4), "{len} bytes");
        }
        // After any bit flip, a node that passes validation must be readable.
        for at in 0..node.hot().bytes.len() {
            for bit in 0..8 {
                let mut bytes = node.hot().bytes.to_vec();
                bytes[at] ^= 1 << bit;
                if let Some(node) = Node::checked(node.first, node.last, [4, 0, 0], &bytes) {
                    assert_eq!(node.hot().entries_from(StreamId::MIN).map(shown).count(), 4);
                }
            }
        }
        assert!(Node::checked(node.first, id(7, 0), [4, 0, 0], node.hot().bytes).is_none());
    }
}
