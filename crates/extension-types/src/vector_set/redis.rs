//! A vector set in RDB, as version 0 of Redis's module type.
//!
//! The header has the dimensions, the number of nodes, the quantization with `M` above its 8 bits, the flags, and with a projection
//! its inputs and weights. A node has its name, its attribute if any node has one, its vector, and a counted list of integers:
//!
//! 1. its id, from 1;
//! 2. its level, and a version from bit 24;
//! 3. for each level: the number of links, their capacity, their ids, and in version 1 the worst link;
//! 4. the bits of its norm, and those of its range from bit 32.
//!
//! Redis demands that each link has its reverse, so those links are not the ones of this graph. The exact state is in further integers
//! of the first node, which Redis ignores: [`STATE_MARK`], a length, and that many bytes. They are the summary of a snapshot, and the
//! graph's state of each id, with the vector of a removed one. Without them, a reader adopts Redis's links.

use std::borrow::Cow;
use std::collections::BTreeMap;

use rdb::{Corrupt, Field, Reader, Writer};
use vectors::{Link, Linked, Shape, Usage};

use super::storage::{MALFORMED, Member, TYPE, floats, number_of, shape_of, weights};
use super::{Embedding, VectorSet};
use crate::Value;

const HAS_PROJECTION: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;
/// The highest level that Redis accepts.
const LEVEL_MAX: usize = 16;
/// The `M` of a payload that has none.
const DEFAULT_LINKS: usize = 16;
const STATE_MARK: u64 = u64::from_be_bytes(*b"piccolo4");

pub(super) fn write(set: &VectorSet) -> Writer {
    let (shape, mut out) = (set.shape(), Writer::tagged(TYPE.rdb_tag, 0));
    let configuration = number_of(shape.quantization) | shape.links << 8;
    for number in [shape.dimensions, set.size(), configuration] {
        out.field(Field::Integer).length(number as u64);
    }
    let flags = HAS_PROJECTION * u64::from(set.inputs() > 0)
        + HAS_ATTRIBUTES * u64::from(set.attributes > 0);
    out.field(Field::Integer).length(flags);
    if set.inputs() > 0 {
        let mut weights = Vec::new();
        set.put_weights(&mut weights);
        out.field(Field::Integer).length(set.inputs() as u64);
        out.field(Field::String).string(&weights);
    }
    let mut state = Some(exact_state(set));
    let nodes = (0..).zip(set.linked.reciprocal_links());
    for (id, mut levels) in nodes.filter(|(_, levels)| !levels.is_empty()) {
        out.field(Field::String).string(set.name(id));
        if set.attributes > 0 {
            out.field(Field::String)
                .string(set.attribute(id).unwrap_or_default());
        }
        let Embedding { vector, norm } = set.embedding(id);
        let (elements, range) = shape.quantization.split(&vector, shape.dimensions);
        out.field(Field::String).string(&elements);
        levels.truncate(LEVEL_MAX + 1);
        // With version 0, Redis finds the worst links by itself.
        let mut numbers = vec![u64::from(id) + 1, levels.len() as u64 - 1];
        for (level, targets) in levels.iter().enumerate() {
            let capacity = shape.links << u8::from(level == 0);
            numbers.extend([targets.len(), targets.len().max(capacity)].map(|it| it as u64));
            numbers.extend(targets.iter().map(|&it| u64::from(it) + 1));
        }
        numbers.push(u64::from(range.to_bits()) << 32 | u64::from(norm.to_bits()));
        if let Some(mut state) = state.take() {
            numbers.extend([STATE_MARK, state.len() as u64]);
            state.resize(state.len().next_multiple_of(8), 0);
            numbers.extend(state.as_chunks().0.iter().map(|it| u64::from_le_bytes(*it)));
        }
        out.field(Field::Integer).length(numbers.len() as u64);
        for number in numbers {
            out.field(Field::Integer).length(number);
        }
    }
    out.field(Field::End);
    out
}

fn exact_state(set: &VectorSet) -> Vec<u8> {
    let mut out = Vec::new();
    set.put_summary(&mut out);
    for id in 0..set.linked.ids() as u32 {
        set.linked.write_id(id, &mut out);
        if set.linked.usage(id) == Usage::Removed {
            set.put_vector(id, &mut out);
        }
    }
    out
}

fn integer<T: TryFrom<u64>>(reader: &mut Reader<'_>) -> Result<T, Corrupt> {
    T::try_from(reader.field(Field::Integer)?.length()?).map_err(|_| MALFORMED)
}

struct Node<'b> {
    member: Member<Cow<'b, [u8]>>,
    id: u64,
    /// The ids that it links to, by level.
    levels: Vec<Vec<u64>>,
    /// The integers after those that Redis reads.
    surplus: Vec<u64>,
}

impl<'b> Node<'b> {
    fn read(
        reader: &mut Reader<'b>,
        shape: Shape,
        flags: u64,
        limit_bytes: usize,
    ) -> Result<Node<'b>, Corrupt> {
        let name = reader.field(Field::String)?.string()?;
        let attribute = match flags & HAS_ATTRIBUTES {
            0 => Cow::default(),
            _ => reader.field(Field::String)?.string()?,
        };
        let elements = reader.field(Field::String)?.string()?;
        let count: u32 = integer(reader)?;
        if count as usize * size_of::<u64>() > limit_bytes.max(1 << 20) {
            return Err(rdb::TOO_LARGE);
        }
        let mut left = 0..count;
        let mut next = || {
            left.next()
                .ok_or(MALFORMED)
                .and_then(|_| integer::<u64>(reader))
        };
        let (id, head) = (next()?, next()?);
        let (top, version) = (head as u8, (head >> 24) as u8);
        let element_bytes = shape.quantization.element_bytes(shape.dimensions);
        if usize::from(top) > LEVEL_MAX || version > 1 || elements.len() != element_bytes {
            return Err(MALFORMED);
        }
        let mut levels = Vec::new();
        for _ in 0..=top {
            let (links, _capacity) = (next()?, next()?);
            if links > 4 * vectors::LINKS_MAX as u64 {
                return Err(MALFORMED);
            }
            levels.push((0..links).map(|_| next()).collect::<Result<_, _>>()?);
            if version == 1 {
                next()?;
            }
        }
        let bits = next()?;
        let [norm, range] = [bits as u32, (bits >> 32) as u32].map(f32::from_bits);
        let vector = shape.quantization.join(&elements, range);
        Ok(Node {
            member: Member {
                embedding: Embedding { vector, norm },
                name,
                attribute,
            },
            id,
            levels,
            surplus: left.map(|_| integer(reader)).collect::<Result<_, _>>()?,
        })
    }
}

pub(super) fn read(
    reader: &mut Reader<'_>,
    version: u16,
    limit_bytes: usize,
) -> Result<Box<dyn Value>, Corrupt> {
    if version != 0 {
        return Err(Corrupt("unsupported version of a vector set"));
    }
    let (dimensions, count): (usize, u32) = (integer(reader)?, integer(reader)?);
    let (configuration, flags): (usize, u64) = (integer(reader)?, integer(reader)?);
    let links = Some(configuration >> 8).filter(|&it| it > 0);
    let shape = shape_of(
        dimensions,
        configuration & 0xff,
        links.unwrap_or(DEFAULT_LINKS),
    );
    let shape = shape.ok_or(MALFORMED)?;
    let mut projection = Default::default();
    if flags & HAS_PROJECTION != 0 {
        let weights = weights(shape, integer(reader)?);
        let weights = weights.ok_or(Corrupt(
            "the projection of a vector set is malformed or too large",
        ))?;
        let bytes = reader.field(Field::String)?.string()?;
        if bytes.len() != 4 * weights {
            return Err(MALFORMED);
        }
        projection = floats(&bytes).collect();
    }
    let mut nodes = (0..count).map(|_| Node::read(reader, shape, flags, limit_bytes));
    let mut first = nodes.next().ok_or(MALFORMED)??;
    let surplus = std::mem::take(&mut first.surplus);
    let nodes = std::iter::once(Ok(first)).chain(nodes);
    let mut set = match &surplus[..] {
        [STATE_MARK, len, words @ ..] => {
            let state = Vec::from_iter(words.iter().flat_map(|it| it.to_le_bytes()));
            let state = state.get(..*len as usize).ok_or(MALFORMED)?;
            restore(shape, state, nodes, limit_bytes)?
        }
        _ => adopt(shape, nodes, limit_bytes)?,
    };
    set.projection = projection;
    check_size(&set, limit_bytes)?;
    reader.field(Field::End)?;
    Ok(Box::new(set))
}

fn check_size(set: &VectorSet, limit_bytes: usize) -> Result<(), Corrupt> {
    (set.data_bytes() <= limit_bytes)
        .then_some(())
        .ok_or(rdb::TOO_LARGE)
}

/// Builds the exact state. The nodes are its live ids in their order.
fn restore<'b>(
    shape: Shape,
    mut state: &[u8],
    mut nodes: impl Iterator<Item = Result<Node<'b>, Corrupt>>,
    limit_bytes: usize,
) -> Result<VectorSet, Corrupt> {
    let mut set = VectorSet::take_summary(shape, &mut state).ok_or(MALFORMED)?;
    let zeros = vec![0; shape.quantization.element_bytes(shape.dimensions)];
    while set.missing.ids > 0 {
        let mut failure = MALFORMED;
        let live = |_: &mut &[u8]| {
            let node = nodes.next()?.map_err(|error| failure = error);
            node.ok().map(|it| it.member)
        };
        let free = |_: &mut &[u8]| Some(shape.quantization.join(&zeros, 0.0));
        set.take_id(&mut state, live, free).ok_or(failure)?;
        check_size(&set, limit_bytes)?;
    }
    let is_complete = state.is_empty() && nodes.next().is_none();
    is_complete.then_some(set).ok_or(MALFORMED)
}

/// Builds a graph from reciprocal links. Each pair is added with the later of its nodes.
fn adopt<'b>(
    shape: Shape,
    nodes: impl Iterator<Item = Result<Node<'b>, Corrupt>>,
    limit_bytes: usize,
) -> Result<VectorSet, Corrupt> {
    let mut set = VectorSet::of(Linked::new(shape), Default::default());
    let (mut known, mut forward, mut backward) = (BTreeMap::new(), 0, 0);
    for node in nodes {
        let (node, mut links) = (node?, Vec::new());
        for (level, targets) in (0..).zip(&node.levels) {
            for target in targets {
                match known.get(target) {
                    Some(&(other, top)) if level <= top => {
                        backward += 1_usize;
                        links.extend([false, true].map(|is_incoming| Link {
                            other,
                            level,
                            is_incoming,
                        }));
                    }
                    None if *target != node.id => forward += 1_usize,
                    _ => return Err(MALFORMED),
                }
            }
        }
        let top = node.levels.len() as u8 - 1;
        let id = set.adopt(&node.member, top, &links).ok_or(MALFORMED)?;
        if known.insert(node.id, (id, top)).is_some() {
            return Err(MALFORMED);
        }
        set.insertions = set.insertions.max(node.id);
        check_size(&set, limit_bytes)?;
    }
    (forward == backward).then_some(set).ok_or(MALFORMED)
}
