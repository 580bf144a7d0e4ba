//! Values that are known to be there and are not read.

use std::borrow::Cow;
use std::fmt;

use crate::TypeTag;
use crate::dialect::{CANDIDATE_HASH_HEADER, Dialect};
use crate::file::{KEY_METADATA, skip_key_metadata};
use crate::form::Form;
use crate::payload::{NotAPayload, VERSION_READ, known_parts, parts, seal};

// Forms of such values.
pub(crate) const MODULE_VALUE: u8 = 7;
pub(crate) const ARRAY: u8 = 28;
pub(crate) const LETTERS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Why a value cannot be taken over.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Foreign {
    /// It is of the module type of that name, which the receiver lacks.
    Module(String),
    /// A module has attached metadata of this class to the key, and does not allow loading the key without it.
    Metadata(String),
    /// It is an array of Redis 8.8, and the receiver has no arrays.
    Array,
    /// It takes more than [`STRING_BYTES_MAX`](crate::STRING_BYTES_MAX).
    TooLong,
    /// It is of a form that a later version of Redis has.
    Unknown(u8),
}

impl From<TypeTag> for Foreign {
    fn from(tag: TypeTag) -> Foreign {
        match tag {
            TypeTag::Module(name) => Foreign::Module(String::from_utf8_lossy(&name).into_owned()),
            TypeTag::Array => Foreign::Array,
        }
    }
}

impl fmt::Display for Foreign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Foreign::Module(name) => write!(f, "values of the module type {name}"),
            Foreign::Metadata(name) => write!(f, "keys with module metadata of the class {name}"),
            Foreign::Array => f.write_str("values of the type array"),
            Foreign::TooLong => f.write_str("values of more than 512 MiB"),
            Foreign::Unknown(form) => write!(f, "values of the unsupported RDB type {form}"),
        }
    }
}

/// The name in the id of a module type: nine letters of six bits each, before ten bits of version.
pub(crate) fn module_name(id: u64) -> String {
    letters(id >> 10, 9)
}

/// The name in the lowest bits of `bits`, six for each letter.
pub(crate) fn letters(bits: u64, count: u32) -> String {
    let letter = |place: u32| char::from(LETTERS[(bits >> (6 * place) & 0x3f) as usize]);
    (0..count).rev().map(letter).collect()
}

/// The value in a payload of Redis or Valkey, as [`Value::read`](crate::Value::read) takes it. The inner error is the
/// reason why it cannot be read.
///
/// # Errors
/// Those of [`open`](crate::open).
pub fn open_value(payload: &[u8]) -> Result<Result<Cow<'_, [u8]>, Foreign>, NotAPayload> {
    let (value, version) = known_parts(payload)?;
    Ok(normalize(value, Dialect::of_version(version)))
}

fn normalize(mut value: &[u8], dialect: Dialect) -> Result<Cow<'_, [u8]>, Foreign> {
    if let ([KEY_METADATA, rest @ ..], Dialect::Redis) = (value, dialect) {
        value = skip_key_metadata(rest)?;
    }
    let Some((&kind, rest)) = value.split_first() else {
        // `Value::read` refuses it.
        return Ok(Cow::Borrowed(value));
    };
    match kind {
        _ if !dialect.shares(kind) => Err(Foreign::Unknown(kind)),
        _ if dialect.is_candidate_hash(kind) => Ok([&CANDIDATE_HASH_HEADER, rest].concat().into()),
        _ if Form::of_number(kind).is_ok() => Ok(Cow::Borrowed(value)),
        _ if TypeTag::of(value).is_some() => Ok(Cow::Borrowed(value)),
        _ => Err(Foreign::Unknown(kind)),
    }
}

/// Converts a payload of any version to one of at most [`VERSION_READ`], so that a cluster in format 1 restores it if it
/// knows the type. Later versions add types, but write the older ones as before.
///
/// # Errors
/// It is no payload, or why its value cannot be read.
pub fn adopt(mut payload: Vec<u8>) -> Result<Result<Vec<u8>, Foreign>, NotAPayload> {
    let (value, version) = parts(&payload)?;
    match normalize(value, Dialect::of_version(version)) {
        Err(foreign) => return Ok(Err(foreign)),
        Ok(normal) if normal.is_empty() => return Err(NotAPayload),
        Ok(_) if version <= VERSION_READ => return Ok(Ok(payload)),
        Ok(Cow::Borrowed(normal)) if normal.len() == value.len() => payload.truncate(value.len()),
        Ok(normal) => payload = normal.into_owned(),
    }
    seal(&mut payload, VERSION_READ);
    Ok(Ok(payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(value: &[u8], version: u16) -> Vec<u8> {
        let mut payload = value.to_vec();
        seal(&mut payload, version);
        payload
    }

    #[test]
    fn payloads_of_later_versions_are_taken_where_their_values_are_known() {
        let known = b"\x00\x05hello";
        for version in [10, 11] {
            let payload = sealed(known, version);
            assert_eq!(adopt(payload.clone()), Ok(Ok(payload)));
        }
        assert_eq!(adopt(sealed(known, 12)), Ok(Ok(sealed(known, 11))));
        assert_eq!(adopt(sealed(known, 80)), Ok(Ok(sealed(known, 11))));
        for (value, foreign) in [
            (&b"\x07\x81"[..], Foreign::Unknown(7)),
            (b"\x1d\0", Foreign::Unknown(29)),
            (
                b"\xf3\x01\0\x83\x10\0\x02\x05\0\0\x01v",
                Foreign::Metadata("ABCD".to_owned()),
            ),
        ] {
            assert_eq!(adopt(sealed(value, 12)), Ok(Err(foreign)));
        }
        for (value, foreign) in [
            (&b"\x1c\0"[..], Foreign::Array),
            // ReJSON-RL, version 3.
            (
                b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\0",
                Foreign::Module("ReJSON-RL".to_owned()),
            ),
        ] {
            assert_eq!(adopt(sealed(value, 14)), Ok(Ok(sealed(value, 11))));
            assert_eq!(TypeTag::of(value).map(Foreign::from), Some(foreign));
        }
        // Metadata that its module allows to be ignored.
        let with_metadata = [b"\xf3\x01\x01\x83\x10\0\x02\x05\0", &known[..]].concat();
        assert_eq!(adopt(sealed(&with_metadata, 13)), Ok(Ok(sealed(known, 11))));
        assert_eq!(adopt(sealed(b"\x18\0", 80)), Ok(Err(Foreign::Unknown(24))));
        let mut damaged = sealed(known, 12);
        damaged[3] ^= 1;
        assert_eq!(adopt(damaged), Err(NotAPayload));
        assert_eq!(adopt(Vec::new()), Err(NotAPayload));
    }
}
