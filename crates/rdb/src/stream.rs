//! Streams: nodes of entries, counters, and consumer groups with what is pending.
//!
//! | what | how |
//! | --- | --- |
//! | nodes | their number; each the id that its entries are told in relation to, as a string of 16 bytes, and a listpack |
//! | how many entries, the last id | as lengths, an id as two of them |
//! | the first id, the greatest deleted one, how many entries were ever added | the same; since Redis 7.0 |
//! | groups | their number; each as below |
//! | idempotent producers | since 8.6: the duration and size limits, the number of producers, for each its name, the number of its ids and these (a string and an entry's id), then how many were added and how many were duplicates |
//!
//! A group is its name, its last id, how many entries it has read (since 7.0; all ones if unknown), the number of
//! entries that are pending and these (id, when they were delivered, how often), the number of consumers and these: name, when it was last seen, when it was last
//! given something (since 7.2), the number of entries that are pending at it and their ids. These ids have 16
//! bytes, big-endian, moments 8, little-endian. Since 8.8 the group ends with the number of pending entries that XNACK released,
//! which have no consumer, and their ids in the order of redelivery.
//!
//! The listpack of a node has:
//!
//! - how many entries there are, how many of them are deleted, how many fields the first one has, these, and 0;
//! - for each entry its flags (1: deleted; 2: it has the fields of the first one), the differences of its id to that of the node, if
//!   its fields are others their number, its values, each after its field if those are others, and the number of elements of all that.

use std::borrow::Cow;

use crate::form::Form;
use crate::pack::Element;
use crate::pack::listpack::Listpack;
use crate::reader::Reader;
use crate::{Corrupt, Overflow};

pub(crate) const DELETED: i64 = 1;
pub(crate) const SAME_FIELDS: i64 = 2;

const CORRUPT: Corrupt = Corrupt("a node of a stream is malformed");
const NOT_PENDING: Corrupt = Corrupt("the pending entries of a group and of its consumers differ");

/// The id of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// Milliseconds.
    pub ms: u64,
    /// What tells apart entries of the same millisecond.
    pub seq: u64,
}

impl Id {
    pub(crate) fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    fn of_bytes(bytes: [u8; 16]) -> Id {
        let both = u128::from_be_bytes(bytes);
        Id {
            ms: (both >> 64) as u64,
            seq: both as u64,
        }
    }
}

/// How many entries a group has read in all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntriesRead {
    /// So many.
    Known(u64),
    /// It is not known.
    Unknown,
    /// Redis did not count them yet when it wrote this.
    Untold,
}

/// A part of a stream. They come in the order in which they stand here: all entries, the counters, and each group with its consumers,
/// each of which with what is pending at it, and its released entries; last the state of idempotent producers.
#[derive(Debug)]
pub enum StreamPart<'p> {
    /// An entry; ids ascend.
    Entry {
        /// Its id.
        id: Id,
        /// Fields and values in turn, at least one of each.
        fields: &'p [&'p [u8]],
        /// It was deleted, and still takes room in its node.
        is_deleted: bool,
    },
    /// What the stream counts.
    Counters {
        /// The greatest id that was ever given; no entry has a greater one.
        last_id: Id,
        /// How many entries were ever added.
        entries_added: u64,
        /// The greatest id that was deleted.
        max_deleted_id: Id,
    },
    /// A consumer group.
    Group {
        /// Its name.
        name: &'p [u8],
        /// The id up to which entries were delivered.
        last_id: Id,
        /// How many it has read.
        entries_read: EntriesRead,
    },
    /// A consumer of the last group.
    Consumer {
        /// Its name.
        name: &'p [u8],
        /// When it was last heard of, in Unix milliseconds.
        seen_at: u64,
        /// When it was last given something, if ever.
        active_at: Option<u64>,
    },
    /// What is pending at the last consumer; ids ascend, and each is pending only once in its group.
    Pending {
        /// The id of the entry, which may be gone.
        id: Id,
        /// When it was last delivered, in Unix milliseconds.
        delivered_at: u64,
        /// How often it was.
        deliveries: u64,
    },
    /// A pending entry of the last group that XNACK released. They come in the order of redelivery.
    Nacked {
        /// The id of the entry, which may be gone.
        id: Id,
        /// How often it was delivered.
        deliveries: u64,
    },
    /// The state of idempotent producers, in the encodings that have it.
    Idempotence(&'p Idempotence),
}

/// What a stream remembers for XADD's options IDMP and IDMPAUTO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Idempotence {
    /// How long an idempotent id is remembered; from 1 to 86,400.
    pub duration_seconds: u64,
    /// How many are remembered per producer; from 1 to 10,000.
    pub max_size: u64,
    /// The producers.
    pub producers: Vec<Producer>,
    /// How many entries were ever added with an idempotent id.
    pub added: u64,
    /// How many duplicates were ever detected.
    pub duplicates: u64,
}

/// An idempotent producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Producer {
    /// Its id.
    pub name: Vec<u8>,
    /// Its idempotent ids, each with the id of its entry, oldest first.
    pub ids: Vec<(Vec<u8>, Id)>,
}

/// The state of a new stream in a Redis with the default configuration.
impl Default for Idempotence {
    fn default() -> Idempotence {
        Idempotence {
            duration_seconds: 100,
            max_size: 100,
            producers: Vec::new(),
            added: 0,
            duplicates: 0,
        }
    }
}

/// What visits the parts.
type Visit<'v> = dyn FnMut(StreamPart<'_>) -> Result<(), Corrupt> + 'v;

/// The parts of a stream.
#[derive(Clone)]
pub struct Stream<'b> {
    pub(crate) form: Form,
    pub(crate) rest: Reader<'b>,
    pub(crate) is_strict: bool,
    pub(crate) overflow: Overflow,
}

impl Stream<'_> {
    /// Visits all parts.
    ///
    /// # Errors
    /// They are malformed, or `visit` refuses one.
    pub fn for_each(mut self, visit: &mut Visit<'_>) -> Result<(), Corrupt> {
        let (mut live, mut last) = (0, None);
        let nodes = self.rest.length()?;
        self.overflow.for_each_node(nodes, &mut self.rest, |rest| {
            let key = rest.string()?;
            let key = <[u8; 16]>::try_from(&*key).map_err(|_| CORRUPT)?;
            let node = rest.string()?;
            let node = Listpack::open(&node, self.is_strict)?;
            // XTRIM MINID leaves a node of deleted entries if the last of them is not below the threshold.
            match read_node(Id::of_bytes(key), node, &mut last, visit)? {
                0 if self.is_strict => return Err(CORRUPT),
                count => live += count,
            }
            Ok(())
        })?;
        let count = self.rest.length()?;
        let last_id = self.id()?;
        if count != live || last.is_some_and(|last| last > last_id) {
            return Err(Corrupt("the counters of a stream do not match its entries"));
        }
        let (mut entries_added, mut max_deleted_id) = (count, Id::default());
        if self.form != Form::Stream {
            // The first id is that of the first entry.
            self.id()?;
            max_deleted_id = self.id()?;
            entries_added = self.rest.length()?;
        }
        visit(StreamPart::Counters {
            last_id,
            entries_added,
            max_deleted_id,
        })?;
        for _ in 0..self.rest.length()? {
            self.read_group(visit)?;
        }
        if self.form >= Form::Stream4 {
            visit(StreamPart::Idempotence(&self.idempotence()?))?;
        }
        self.rest.finish()
    }

    fn idempotence(&mut self) -> Result<Idempotence, Corrupt> {
        let (duration_seconds, max_size) = (self.rest.length()?, self.rest.length()?);
        if !(1..=86_400).contains(&duration_seconds) || !(1..=10_000).contains(&max_size) {
            return Err(Corrupt("the IDMP limits of a stream are out of range"));
        }
        let mut producers = Vec::new();
        for _ in 0..self.rest.length()? {
            let (name, mut ids) = (self.rest.string()?.into_owned(), Vec::new());
            for _ in 0..self.rest.length()? {
                ids.push((self.rest.string()?.into_owned(), self.id()?));
            }
            producers.push(Producer { name, ids });
        }
        Ok(Idempotence {
            duration_seconds,
            max_size,
            producers,
            added: self.rest.length()?,
            duplicates: self.rest.length()?,
        })
    }

    fn id(&mut self) -> Result<Id, Corrupt> {
        Ok(Id {
            ms: self.rest.length()?,
            seq: self.rest.length()?,
        })
    }

    /// A moment; one that would be before 1970 never was.
    fn moment(&mut self) -> Result<Option<u64>, Corrupt> {
        Ok(u64::try_from(self.rest.number::<8>()?).ok())
    }

    fn read_group(&mut self, visit: &mut Visit<'_>) -> Result<(), Corrupt> {
        let name = self.rest.string()?;
        let last_id = self.id()?;
        let entries_read = match self.form {
            Form::Stream => EntriesRead::Untold,
            _ => match self.rest.length()? {
                u64::MAX => EntriesRead::Unknown,
                read => EntriesRead::Known(read),
            },
        };
        visit(StreamPart::Group {
            name: &name,
            last_id,
            entries_read,
        })?;
        // Each takes more bytes in the payload than here, so this grows no further than what was received.
        let mut pending: Vec<(Id, u64, u64, bool)> = Vec::new();
        for _ in 0..self.rest.length()? {
            let id = Id::of_bytes(self.rest.array()?);
            let delivered_at = self.moment()?.unwrap_or(0);
            if pending.last().is_some_and(|last| last.0 >= id) {
                return Err(NOT_PENDING);
            }
            pending.push((id, delivered_at, self.rest.length()?, false));
        }
        for _ in 0..self.rest.length()? {
            self.read_consumer(&mut pending, visit)?;
        }
        if self.form >= Form::Stream5 {
            for _ in 0..self.rest.length()? {
                let id = Id::of_bytes(self.rest.array()?);
                let (_, deliveries) = take_pending(&mut pending, id)?;
                visit(StreamPart::Nacked { id, deliveries })?;
            }
        }
        match pending.iter().all(|(.., is_taken)| *is_taken) {
            true => Ok(()),
            false => Err(NOT_PENDING),
        }
    }

    fn read_consumer(
        &mut self,
        pending: &mut [(Id, u64, u64, bool)],
        visit: &mut Visit<'_>,
    ) -> Result<(), Corrupt> {
        let name = self.rest.string()?;
        let seen_at = self.moment()?;
        let active_at = match self.form >= Form::Stream3 {
            true => self.moment()?,
            false => seen_at,
        };
        visit(StreamPart::Consumer {
            name: &name,
            seen_at: seen_at.unwrap_or(0),
            active_at,
        })?;
        let mut before = None;
        for _ in 0..self.rest.length()? {
            let id = Id::of_bytes(self.rest.array()?);
            let (delivered_at, deliveries) = take_pending(pending, id)?;
            if before.replace(id) >= Some(id) {
                return Err(NOT_PENDING);
            }
            visit(StreamPart::Pending {
                id,
                delivered_at,
                deliveries,
            })?;
        }
        Ok(())
    }
}

/// The delivery time and count of a pending entry that no consumer has yet, which is then marked as taken.
fn take_pending(pending: &mut [(Id, u64, u64, bool)], id: Id) -> Result<(u64, u64), Corrupt> {
    let found = pending.binary_search_by_key(&id, |pending| pending.0);
    let (_, delivered_at, deliveries, is_taken) = &mut pending[found.map_err(|_| NOT_PENDING)?];
    match std::mem::replace(is_taken, true) {
        true => Err(NOT_PENDING),
        false => Ok((*delivered_at, *deliveries)),
    }
}

/// The next element of a node.
fn next<'p>(node: &mut Listpack<'p>) -> Result<Element<'p>, Corrupt> {
    node.next().unwrap_or(Err(CORRUPT))
}

fn next_count(node: &mut Listpack<'_>) -> Result<u64, Corrupt> {
    u64::try_from(next(node)?.number()?).map_err(|_| CORRUPT)
}

/// The bytes of an element that outlive the buffer of its digits.
fn text(element: Element<'_>) -> Cow<'_, [u8]> {
    match element {
        Element::Bytes(bytes) => Cow::Borrowed(bytes),
        Element::Number(number) => Cow::Owned(itoa::Buffer::new().format(number).into()),
    }
}

/// Visits the entries of a node; how many of them are not deleted. `last` is the id of the entry before.
fn read_node(
    first: Id,
    mut node: Listpack<'_>,
    last: &mut Option<Id>,
    visit: &mut Visit<'_>,
) -> Result<u64, Corrupt> {
    let (live, deleted) = (next_count(&mut node)?, next_count(&mut node)?);
    let mut names = Vec::new();
    for _ in 0..next_count(&mut node)? {
        names.push(text(next(&mut node)?));
    }
    if next_count(&mut node)? != 0 {
        return Err(CORRUPT);
    }
    let (mut left, mut fields) = ([live, deleted], Vec::new());
    for _ in 0..live.saturating_add(deleted) {
        let flags = next(&mut node)?.number()?;
        let (ms, seq) = (next(&mut node)?.number()?, next(&mut node)?.number()?);
        let id = Id {
            ms: first.ms.wrapping_add_signed(ms),
            seq: first.seq.wrapping_add_signed(seq),
        };
        fields.clear();
        // The elements of the entry: flags, id, and what follows.
        let mut elements = 3;
        if flags & SAME_FIELDS != 0 {
            for name in &names {
                fields.push(Cow::Borrowed(&**name));
                fields.push(text(next(&mut node)?));
            }
            elements += names.len();
        } else {
            for _ in 0..next_count(&mut node)? {
                fields.push(text(next(&mut node)?));
                fields.push(text(next(&mut node)?));
            }
            elements += 1 + fields.len();
        }
        let is_deleted = flags & DELETED != 0;
        let left = &mut left[usize::from(is_deleted)];
        *left = left.checked_sub(1).ok_or(CORRUPT)?;
        let is_whole = next_count(&mut node)? == elements as u64 && !fields.is_empty();
        if !is_whole || last.unwrap_or_default() >= id {
            return Err(CORRUPT);
        }
        *last = Some(id);
        let fields: Vec<&[u8]> = fields.iter().map(|field| &**field).collect();
        visit(StreamPart::Entry {
            id,
            fields: &fields,
            is_deleted,
        })?;
    }
    // What follows the last entry, if anything, is no part of it.
    match node.next() {
        None => Ok(live),
        _ => Err(CORRUPT),
    }
}
