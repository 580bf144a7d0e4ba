//! A Bloom filter in snapshots and in RDB.
//!
//! The records of a snapshot are the [`Header`] and then each page, whose length follows from the header. The position of a page is
//! the number of its layer, from 1, and its index there.

use std::sync::Arc;

use base::Feature;
use base::defrag::{Defrag, Walk};
use rdb::{Corrupt, Field, Reader, TypeTag, Writer};

use super::bits::{Bits, PAGE_BYTES};
use super::header::HALVINGS_MAX;
use super::{Bloom, Header, Layer};
use crate::{Emit, Position, Value, ValueType};

/// Its row in [`TYPES`](crate::TYPES).
pub static TYPE: ValueType = ValueType {
    id: 3,
    name: "MBbloom--",
    encoding: "raw",
    category: "bloom",
    feature: Feature::ExtensionTypes,
    module: Some(("bf", 80800)),
    rdb_tag: TypeTag::Module(*b"MBbloom--"),
    empty: || Box::new(Bloom::default()),
    read_rdb: |reader, version, limit_bytes, _| read_rdb(reader, version, limit_bytes),
};

/// Version 2 added the flags, and version 4 the expansion.
const RDB_VERSION: u16 = 4;
const MALFORMED: Corrupt = Corrupt("a Bloom filter is malformed");

/// The allowance for a filter, and for each layer beside its bits.
const OVERHEAD_BYTES: usize = 160;

impl Header {
    /// The [`Value::data_bytes`] of its filter.
    pub fn data_bytes(&self) -> usize {
        self.overhead_bytes() + self.total(|it| it.bytes) as usize
    }

    fn overhead_bytes(&self) -> usize {
        (1 + self.layers.len()) * OVERHEAD_BYTES
    }
}

impl Bloom {
    fn page(&self, (layer, index): Position) -> Option<&[u8]> {
        self.arrays.get(layer.checked_sub(1)?)?.page(index)
    }
}

impl Value for Bloom {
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
        let last = self.header.layers.last().zip(self.arrays.last());
        last.is_none_or(|(layer, bits)| bits.len_bytes() < layer.bytes as usize)
    }

    fn count(&self) -> usize {
        1 + self.arrays.len()
    }

    fn memory_bytes(&self) -> usize {
        // A page has a pointer and two reference counts.
        self.data_bytes() + (self.bytes / PAGE_BYTES + self.arrays.len()) * 32
    }

    fn data_bytes(&self) -> usize {
        self.header.overhead_bytes() + self.bytes
    }

    fn write_piece(&self, mut at: Position, until: usize, out: &mut Vec<u8>) -> Option<Position> {
        loop {
            match at {
                (0, 0) => out.extend(self.header.encode()),
                _ => out.extend_from_slice(self.page(at)?),
            }
            at = [(at.0, at.1 + 1), (at.0 + 1, 0)]
                .into_iter()
                .find(|next| self.page(*next).is_some())?;
            if out.len() >= until {
                return Some(at);
            }
        }
    }

    fn read_piece(&mut self, mut piece: &[u8]) -> Result<(), &'static str> {
        if self.arrays.is_empty() {
            let (header, rest) = Header::decode(piece).ok_or(MALFORMED.0)?;
            let arrays = vec![Bits::default(); header.layers.len()];
            (*self, piece) = (Bloom::of(header, arrays), rest);
        }
        for (layer, bits) in self
            .header
            .layers
            .iter()
            .zip(Arc::make_mut(&mut self.arrays))
        {
            while !piece.is_empty() && bits.len_bytes() < layer.bytes as usize {
                let len = PAGE_BYTES.min(layer.bytes as usize - bits.len_bytes());
                bits.push_page(piece.split_off(..len).ok_or(MALFORMED.0)?);
                self.bytes += len;
            }
        }
        piece.is_empty().then_some(()).ok_or(MALFORMED.0)
    }

    fn write_rdb(&self) -> Writer {
        let (header, mut out) = (&self.header, Writer::tagged(TYPE.rdb_tag, RDB_VERSION));
        out.field(Field::Integer)
            .length(header.total(|it| it.items));
        for number in [header.layers.len() as u32, header.flags, header.expansion] {
            out.field(Field::Integer).length(number.into());
        }
        for (layer, bits) in header.layers.iter().zip(&*self.arrays) {
            out.field(Field::Integer).length(layer.capacity);
            out.field(Field::Double).score(layer.error_rate);
            out.field(Field::Integer).length(layer.hashes.into());
            out.field(Field::Double).score(layer.bits_per_item);
            out.field(Field::Integer).length(layer.bits);
            out.field(Field::Integer).length(layer.exponent.into());
            out.field(Field::String).string(&bits.read(0, usize::MAX));
            out.field(Field::Integer).length(layer.items);
        }
        out.field(Field::End);
        out
    }

    /// The bits per item follow from the error rate, and their last digit depends on the implementation of the logarithm.
    fn comparable(&self) -> Vec<u8> {
        let mut header = Header::clone(&self.header);
        for layer in &mut header.layers {
            layer.bits_per_item = 0.0;
        }
        Bloom::of(header, self.arrays.to_vec()).write_rdb().take()
    }

    fn write_commands(&self, bytes: usize, emit: &mut Emit<'_>) -> Result<(), Corrupt> {
        emit("BF.LOADCHUNK", &[b"1", &self.header.encode()])?;
        let mut offset = 0;
        while let Some(chunk) = self.chunk(offset, bytes.max(1)) {
            offset += chunk.len();
            emit(
                "BF.LOADCHUNK",
                &[(offset + 1).to_string().as_bytes(), &chunk],
            )?;
        }
        Ok(())
    }
}

fn integer<T: TryFrom<u64>>(reader: &mut Reader<'_>) -> Result<T, Corrupt> {
    T::try_from(reader.field(Field::Integer)?.length()?).map_err(|_| MALFORMED)
}

fn read_rdb(
    reader: &mut Reader<'_>,
    version: u16,
    limit_bytes: usize,
) -> Result<Box<dyn Value>, Corrupt> {
    if !(1..=RDB_VERSION).contains(&version) {
        return Err(Corrupt("unsupported version of a Bloom filter"));
    }
    let (items, count): (u64, usize) = (integer(reader)?, integer(reader)?);
    if count > HALVINGS_MAX {
        return Err(MALFORMED);
    }
    let mut header = Header {
        flags: if version >= 2 { integer(reader)? } else { 0 },
        expansion: if version >= 4 { integer(reader)? } else { 2 },
        layers: Vec::new(),
    };
    let mut arrays = Vec::new();
    for _ in 0..count {
        let (capacity, error_rate) = (integer(reader)?, reader.field(Field::Double)?.double()?);
        let (hashes, bits_per_item) = (integer(reader)?, reader.field(Field::Double)?.double()?);
        let (bits, exponent) = (integer(reader)?, integer(reader)?);
        let string = reader.field(Field::String)?.string()?;
        header.layers.push(Layer {
            bytes: string.len() as u64,
            bits,
            items: integer(reader)?,
            error_rate,
            bits_per_item,
            hashes,
            capacity,
            exponent,
        });
        if header.data_bytes() > limit_bytes {
            return Err(rdb::TOO_LARGE);
        }
        let mut array = Bits::default();
        string
            .chunks(PAGE_BYTES)
            .for_each(|page| array.push_page(page));
        arrays.push(array);
    }
    reader.field(Field::End)?;
    match header.is_valid(items) {
        true => Ok(Box::new(Bloom::of(header, arrays))),
        false => Err(MALFORMED),
    }
}
