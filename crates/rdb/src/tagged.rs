//! Module values and arrays, whose bodies the caller decodes.
//!
//! A module value is an id, then fields that each start with an opcode, then the opcode 0. The id has nine letters of six bits
//! each, and ten bits of encoding version.

use crate::foreign::{ARRAY, LETTERS, MODULE_VALUE};
use crate::{Corrupt, Reader, Writer};

/// Identifies the type of a [`Tagged`] value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TypeTag {
    /// The module type of that name.
    Module([u8; 9]),
    /// An array of Redis 8.8.
    Array,
}

impl TypeTag {
    /// The tag of a value, unless it has a classic type.
    pub fn of(value: &[u8]) -> Option<TypeTag> {
        Tagged::read(Reader::new(value)).map(|it| it.tag)
    }

    pub(crate) fn of_module(id: u64) -> TypeTag {
        TypeTag::Module(std::array::from_fn(|at| {
            LETTERS[(id >> (58 - 6 * at)) as usize % 64]
        }))
    }
}

/// The opcode before a field of a module value.
#[derive(Clone, Copy)]
pub enum Field {
    /// The value ends.
    End = 0,
    /// An integer, encoded as a length.
    Integer = 2,
    /// A double.
    Double = 4,
    /// A string.
    String = 5,
}

/// A value that is read up to its body.
#[derive(Clone, Copy)]
pub struct Tagged<'b> {
    /// Its type.
    pub tag: TypeTag,
    /// The encoding version of a module type, or 0.
    pub version: u16,
    /// The rest.
    pub body: Reader<'b>,
}

impl<'b> Tagged<'b> {
    /// `None` if the value has another type.
    pub fn read(mut body: Reader<'b>) -> Option<Tagged<'b>> {
        let (tag, version) = match body.byte().ok()? {
            ARRAY => (TypeTag::Array, 0),
            MODULE_VALUE => {
                let id = body.length().ok()?;
                (TypeTag::of_module(id), id as u16 % 1024)
            }
            _ => return None,
        };
        Some(Tagged { tag, version, body })
    }
}

impl Reader<'_> {
    /// Reads the opcode of a module's field, which must be this one.
    pub fn field(&mut self, field: Field) -> Result<&mut Self, Corrupt> {
        match self.length()? == field as u64 {
            true => Ok(self),
            false => Err(Corrupt("module data is malformed")),
        }
    }
}

impl Writer {
    /// Begins a [`Tagged`] value.
    pub fn tagged(tag: TypeTag, version: u16) -> Writer {
        let mut writer = Writer::of_nothing();
        let TypeTag::Module(name) = tag else {
            writer.byte(ARRAY);
            return writer;
        };
        let codes = name.map(|letter| LETTERS.iter().take_while(|it| **it != letter).count());
        let id = codes.iter().fold(0, |id, code| id << 6 | *code as u64);
        writer.byte(MODULE_VALUE);
        writer.length(id << 10 | u64::from(version));
        writer
    }

    /// Writes the opcode of a module's field.
    pub fn field(&mut self, field: Field) -> &mut Writer {
        self.length(field as u64);
        self
    }
}
