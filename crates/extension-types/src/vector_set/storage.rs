//! A vector set in snapshots. Numbers are varints, floats are little-endian, and texts follow their length.
//!
//! | position | record |
//! | --- | --- |
//! | (0, 0) | the dimensions, the quantization, `M` and the inputs of the projection; the *summary*: insertions, ids and the graph's header |
//! | (0, 1) | the weights of the projection, if there is one |
//! | (1, id) | the id's state in the graph; its vector, with the range if it has one; if it is live, its norm, name and attribute |
//!
//! A free id has a vector of zeros, so that a reader allocates little more than it has received.

use base::defrag::{Defrag, Walk};
use base::{Feature, varint};
use rdb::{Corrupt, TypeTag, Writer};
use vectors::{Linked, Probe, Quantization, Shape, Usage};

use super::{
    DIMENSIONS_MAX, ELEMENT_BYTES, ELEMENTS_MAX, Embedding, LINKS, VectorSet, WEIGHTS_MAX,
};
use crate::{Emit, Position, Value, ValueType};

/// Its row in [`TYPES`](crate::TYPES).
pub static TYPE: ValueType = ValueType {
    id: 4,
    name: "vectorset",
    encoding: "raw",
    category: "vectorset",
    feature: Feature::ExtensionTypes,
    module: Some(("vectorset", 1)),
    rdb_tag: TypeTag::Module(*b"vectorset"),
    empty: || Box::new(VectorSet::new(PLACEHOLDER, 0)),
    read_rdb: |reader, version, limit_bytes, _| super::redis::read(reader, version, limit_bytes),
};

pub(super) const MALFORMED: Corrupt = Corrupt("a vector set is malformed");

/// The shape of a set before its first piece.
const PLACEHOLDER: Shape = Shape {
    dimensions: 1,
    quantization: Quantization::None,
    links: *LINKS.start(),
};

/// By their numbers, which are those of Redis.
const QUANTIZATIONS: [Quantization; 3] =
    [Quantization::None, Quantization::Bytes, Quantization::Bits];

/// The parts that a set lacks while it is being read.
#[derive(Clone, Copy, Default)]
pub(super) struct Missing {
    weights: usize,
    pub(super) ids: usize,
}

/// All that a set holds of an element, apart from the graph.
pub(super) struct Member<Text> {
    pub(super) embedding: Embedding,
    pub(super) name: Text,
    pub(super) attribute: Text,
}

pub(super) fn take<T: TryFrom<u64>>(bytes: &mut &[u8]) -> Option<T> {
    T::try_from(varint::take(bytes).ok()?).ok()
}

fn take_float(bytes: &mut &[u8]) -> Option<f32> {
    Some(f32::from_le_bytes(*bytes.split_off(..4)?.first_chunk()?))
}

pub(super) fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it))
}

pub(super) fn number_of(quantization: Quantization) -> usize {
    QUANTIZATIONS
        .iter()
        .take_while(|it| **it != quantization)
        .count()
}

pub(super) fn shape_of(dimensions: usize, quantization: usize, links: usize) -> Option<Shape> {
    let is_valid = (1..=DIMENSIONS_MAX).contains(&dimensions) && LINKS.contains(&links);
    is_valid.then_some(Shape {
        dimensions,
        quantization: *QUANTIZATIONS.get(quantization)?,
        links,
    })
}

/// The weights of a projection from so many dimensions, if that is valid.
pub(super) fn weights(shape: Shape, inputs: usize) -> Option<usize> {
    let is_valid = inputs == 0 || (shape.dimensions..=DIMENSIONS_MAX).contains(&inputs);
    let weights = is_valid.then(|| inputs * shape.dimensions);
    weights.filter(|&it| it <= WEIGHTS_MAX)
}

pub(super) fn take_vector(shape: Shape, bytes: &mut &[u8]) -> Option<Probe> {
    let elements = bytes.split_off(..shape.quantization.element_bytes(shape.dimensions))?;
    let range = match shape.quantization {
        Quantization::Bytes => take_float(bytes)?,
        _ => 0.0,
    };
    Some(shape.quantization.join(elements, range))
}

pub(super) fn take_member<'b>(shape: Shape, bytes: &mut &'b [u8]) -> Option<Member<&'b [u8]>> {
    Some(Member {
        embedding: Embedding {
            vector: take_vector(shape, bytes)?,
            norm: take_float(bytes)?,
        },
        name: varint::take_bytes(bytes).ok()?,
        attribute: varint::take_bytes(bytes).ok()?,
    })
}

impl VectorSet {
    fn put_shape(&self, out: &mut Vec<u8>) {
        let shape = self.shape();
        let quantization = number_of(shape.quantization);
        for number in [shape.dimensions, quantization, shape.links, self.inputs()] {
            varint::put(out, number as u64);
        }
    }

    pub(super) fn put_weights(&self, out: &mut Vec<u8>) {
        out.extend(self.projection.iter().flat_map(|it| it.to_le_bytes()));
    }

    pub(super) fn put_summary(&self, out: &mut Vec<u8>) {
        varint::put(out, self.insertions);
        varint::put(out, self.linked.ids() as u64);
        self.linked.write_header(out);
    }

    /// A set that lacks all its ids, and has no projection.
    pub(super) fn take_summary(shape: Shape, bytes: &mut &[u8]) -> Option<VectorSet> {
        let insertions = take(bytes)?;
        let ids = take(bytes).filter(|it| (1..=ELEMENTS_MAX).contains(it))?;
        let mut set = VectorSet::of(Linked::read_header(shape, bytes)?, Default::default());
        (set.insertions, set.missing.ids) = (insertions, ids);
        Some(set)
    }

    pub(super) fn put_vector(&self, id: u32, out: &mut Vec<u8>) {
        let (shape, start) = (self.shape(), out.len());
        let (elements, range) =
            (shape.quantization).split(&self.linked.vector(id), shape.dimensions);
        out.extend(elements);
        if shape.quantization == Quantization::Bytes {
            out.extend(range.to_le_bytes());
        }
        if self.linked.usage(id) == Usage::Free {
            out[start..].fill(0);
        }
    }

    pub(super) fn put_member(&self, id: u32, out: &mut Vec<u8>) {
        self.put_vector(id, out);
        out.extend(self.element(id).norm.to_le_bytes());
        varint::put_bytes(out, self.name(id));
        varint::put_bytes(out, self.attribute(id).unwrap_or_default());
    }

    /// Reads the next missing id, and checks the graph after the last. The functions supply what follows its state in the graph.
    pub(super) fn take_id<'b, Text: AsRef<[u8]>>(
        &mut self,
        bytes: &mut &'b [u8],
        live: impl FnOnce(&mut &'b [u8]) -> Option<Member<Text>>,
        free: impl FnOnce(&mut &'b [u8]) -> Option<Probe>,
    ) -> Option<()> {
        let (id, shape, mut rest) = (self.linked.ids() as u32, self.shape(), None);
        let missing = self.missing.ids.checked_sub(1)?;
        self.linked.read_id(bytes, |usage, bytes| match usage {
            Usage::Free => free(bytes),
            Usage::Removed => take_vector(shape, bytes),
            Usage::Live => live(bytes).map(|it| {
                rest = Some((it.name, it.embedding.norm, it.attribute));
                it.embedding.vector
            }),
        })?;
        self.elements.extend_to(id);
        if let Some((name, norm, attribute)) = rest {
            self.register(id, name.as_ref(), norm).then_some(())?;
            self.set_attribute(id, attribute.as_ref());
        }
        if missing == 0 {
            self.linked.finish_reading()?;
        }
        self.missing.ids = missing;
        Some(())
    }

    fn take_record(&mut self, bytes: &mut &[u8]) -> Option<()> {
        let shape = self.shape();
        if self.linked.ids() + self.missing.ids == 0 {
            let shape = shape_of(take(bytes)?, take(bytes)?, take(bytes)?)?;
            let weights = weights(shape, take(bytes)?)?;
            *self = VectorSet::take_summary(shape, bytes)?;
            self.missing.weights = weights;
        } else if self.missing.weights > 0 {
            self.projection = floats(bytes.split_off(..4 * self.missing.weights)?).collect();
            self.missing.weights = 0;
        } else {
            self.take_id(
                bytes,
                |it| take_member(shape, it),
                |it| take_vector(shape, it),
            )?;
        }
        Some(())
    }
}

impl Value for VectorSet {
    fn value_type(&self) -> &'static ValueType {
        &TYPE
    }

    fn share(&self) -> Box<dyn Value> {
        Box::new(self.clone())
    }

    fn defrag_parts(&mut self, walk: &mut Walk<'_>) {
        self.defrag(walk);
    }

    fn is_vacant(&self) -> bool {
        self.size() == 0 || self.missing.ids > 0
    }

    fn count(&self) -> usize {
        self.size().max(self.shape().dimensions)
    }

    fn memory_bytes(&self) -> usize {
        VectorSet::empty_bytes(self.projection.len())
            + self.linked.memory_bytes()
            + self.elements.memory_bytes()
            + self.ids.memory_bytes()
            + self.text_bytes
    }

    fn data_bytes(&self) -> usize {
        VectorSet::empty_bytes(self.projection.len())
            + self.linked.data_bytes()
            + self.linked.ids() * ELEMENT_BYTES
            + self.text_bytes
    }

    fn write_piece(&self, mut at: Position, until: usize, out: &mut Vec<u8>) -> Option<Position> {
        loop {
            at = match at {
                (0, 0) => {
                    self.put_shape(out);
                    self.put_summary(out);
                    if self.inputs() > 0 { (0, 1) } else { (1, 0) }
                }
                (0, 1) => {
                    self.put_weights(out);
                    (1, 0)
                }
                (1, id) if id < self.linked.ids() => {
                    self.linked.write_id(id as u32, out);
                    match self.linked.usage(id as u32) {
                        Usage::Live => self.put_member(id as u32, out),
                        Usage::Free | Usage::Removed => self.put_vector(id as u32, out),
                    }
                    (id + 1 < self.linked.ids()).then_some((1, id + 1))?
                }
                _ => return None,
            };
            if out.len() >= until {
                return Some(at);
            }
        }
    }

    fn read_piece(&mut self, mut piece: &[u8]) -> Result<(), &'static str> {
        while !piece.is_empty() {
            self.take_record(&mut piece).ok_or(MALFORMED.0)?;
        }
        Ok(())
    }

    fn write_rdb(&self) -> Writer {
        super::redis::write(self)
    }

    /// Redis builds another graph.
    fn comparable(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put_shape(&mut out);
        self.put_weights(&mut out);
        for (_, &id) in self.ids.iter_from(0) {
            self.put_member(id, &mut out);
        }
        out
    }

    fn write_commands(&self, bytes: usize, emit: &mut Emit<'_>) -> Result<(), Corrupt> {
        super::chunks::write(self, bytes, emit)
    }
}
