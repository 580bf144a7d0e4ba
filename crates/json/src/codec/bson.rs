//! Reads the BSON types that JSON has too.

use std::ffi::CStr;

use super::builder::{Builder, Built, Parsed};
use crate::document::{Kind, Node};
use crate::limits::Error;
use crate::number::Number;

const DOCUMENT: u8 = 3;
const ARRAY: u8 = 4;

/// The value of the first field of a BSON document, or `null`.
pub fn read(mut bytes: &[u8], limit_bytes: usize) -> Result<Parsed, Error> {
    let mut builder = Builder::new(limit_bytes);
    let root = value(&mut builder, DOCUMENT, &mut bytes)?;
    let Parsed { node, depth } = builder.finish(root)?;
    let first = node.view().children().next();
    Ok(Parsed {
        node: first.map_or(Node::NULL, |it| it.value.to_node()),
        depth: depth - 1,
    })
}

fn malformed() -> Error {
    Error::Malformed("ERR the BSON is malformed, or has a type that JSON lacks".into())
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Error> {
    let bytes = rest.split_off(..N).and_then(|it| it.try_into().ok());
    bytes.ok_or_else(malformed)
}

/// The bytes between a length and a final zero. The length includes `own` bytes of itself.
fn framed<'a>(rest: &mut &'a [u8], own: usize) -> Result<&'a [u8], Error> {
    let len = (u32::from_le_bytes(take(rest)?) as usize).saturating_sub(own);
    let bytes = rest.split_off(..len).and_then(|it| it.strip_suffix(&[0]));
    bytes.ok_or_else(malformed)
}

fn string(builder: &mut Builder, bytes: &[u8]) -> Result<Built, Error> {
    builder.string(str::from_utf8(bytes).map_err(|_| malformed())?)
}

fn value(builder: &mut Builder, tag: u8, rest: &mut &[u8]) -> Result<Built, Error> {
    match tag {
        1 => Built::number(Number::Float(f64::from_le_bytes(take(rest)?))),
        2 => string(builder, framed(rest, 0)?),
        DOCUMENT | ARRAY => {
            let mut fields = framed(rest, 4)?;
            let mut container = builder.open(if tag == ARRAY {
                Kind::Array
            } else {
                Kind::Object
            })?;
            while let Some(inner) = fields.split_off_first() {
                let name = CStr::from_bytes_until_nul(fields).map_err(|_| malformed())?;
                fields = &fields[name.count_bytes() + 1..];
                if tag == DOCUMENT {
                    let name = string(builder, name.to_bytes())?;
                    builder.name(&mut container, name);
                }
                let child = value(builder, *inner, &mut fields)?;
                builder.add(&mut container, child)?;
            }
            Ok(builder.close(container))
        }
        8 => Ok(builder.literal(Some(take(rest)? != [0]))),
        10 => Ok(builder.literal(None)),
        16 => Built::number(Number::Integer(i32::from_le_bytes(take(rest)?).into())),
        18 => Built::number(Number::Integer(i64::from_le_bytes(take(rest)?))),
        _ => Err(malformed()),
    }
}
