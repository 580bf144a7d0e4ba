//! The servers that a file is written for, and the conversion of values to their encodings.
//!
//! Piccolo writes all other values as Redis 7.0 does, so only hashes with field expiry and streams are converted.
//! Tagged values are kept or dropped whole.

use std::borrow::Cow;
use std::fmt;

use crate::form::Form;
use crate::reader::Reader;
use crate::stream_state::NACKED_CONSUMER;
use crate::{Corrupt, Foreign, Hash, Overflow, StreamState, StreamType, TypeTag, Value, Writer};

/// The servers that must load a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavor {
    /// Loses nothing. Every server loads it, unless it has field expiry, released entries, idempotent producers or tagged values.
    Backup,
    /// Redis 7.0 and later, and every Valkey.
    Redis7,
    /// Redis 8.8 with its modules.
    Redis8,
    /// Valkey 9.1.
    Valkey9,
}

impl Flavor {
    /// The first bytes of a file. They are written before its values are known, and servers go by each value's type, so
    /// they name the oldest version that may be enough.
    pub(crate) fn header(self) -> &'static [u8; 9] {
        match self {
            Flavor::Backup | Flavor::Redis7 => b"REDIS0010",
            Flavor::Redis8 => b"REDIS0012",
            Flavor::Valkey9 => b"VALKEY080",
        }
    }
}

/// A part of a value that a flavor cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The expiry times of hash fields.
    FieldExpiry,
    /// That pending entries were released by XNACK.
    Nacked,
    /// The state of idempotent producers.
    Idempotence,
    /// The whole key, because of its type.
    Key(TypeTag),
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Loss::FieldExpiry => f.write_str("field expiry of hashes (the fields stay forever)"),
            Loss::Nacked => write!(
                f,
                "XNACK state of streams (the entries are pending at the consumer {NACKED_CONSUMER})"
            ),
            Loss::Idempotence => f.write_str("IDMP state of streams (duplicates are not detected)"),
            Loss::Key(tag) => write!(f, "{} (the keys are left out)", Foreign::from(*tag)),
        }
    }
}

/// A value in the encoding of a flavor.
pub(crate) struct Converted<'v> {
    pub(crate) value: Cow<'v, [u8]>,
    pub(crate) losses: Vec<Loss>,
    /// A stream is converted while it is written: its new type and state, and its nodes.
    pub(crate) stream: Option<(StreamType, StreamState, Reader<'v>)>,
}

/// Converts a value that Piccolo wrote.
pub(crate) fn convert<'v>(
    value: &'v [u8],
    overflow: &Overflow,
    flavor: Flavor,
) -> Result<Converted<'v>, Corrupt> {
    let mut converted = Converted {
        value: Cow::Borrowed(value),
        losses: Vec::new(),
        stream: None,
    };
    if let Some(tag) = TypeTag::of(value) {
        if matches!(flavor, Flavor::Redis7 | Flavor::Valkey9) {
            converted.losses.push(Loss::Key(tag));
        }
        return Ok(converted);
    }
    let form = Form::of_number(Reader::new(value).byte()?)?;
    if form < Form::Stream2 {
        return Ok(converted);
    }
    match (Value::read_with(value, overflow)?, flavor) {
        (Value::Hash(hash), Flavor::Redis7) => {
            converted.value = convert_hash(hash, Form::Hash)?.into();
            converted.losses.push(Loss::FieldExpiry);
        }
        (Value::Hash(hash), Flavor::Valkey9) => {
            converted.value = convert_hash(hash, Form::HashValkey)?.into();
        }
        (Value::Stream(stream), _) => {
            let nodes = stream.rest;
            let mut state = StreamState::read(stream)?;
            let kind = state.type_in(flavor);
            if kind.0 < Form::Stream5 && state.has_nacked() {
                state.assign_nacked();
                converted.losses.push(Loss::Nacked);
            }
            if kind.0 < Form::Stream4 && state.has_idempotence() {
                converted.losses.push(Loss::Idempotence);
            }
            converted.stream = Some((kind, state, nodes));
        }
        _ => {}
    }
    Ok(converted)
}

fn convert_hash(hash: Hash<'_>, form: Form) -> Result<Vec<u8>, Corrupt> {
    let (mut fields, mut count) = (Writer::of_nothing(), 0);
    hash.for_each(&mut |field, value, expires_at| {
        fields.string(field);
        fields.string(value);
        if form == Form::HashValkey {
            fields.moment(expires_at.unwrap_or(u64::MAX));
        }
        count += 1;
        Ok(())
    })?;
    let mut bytes = fields.take();
    bytes.splice(..0, Writer::counted(form, count).take());
    Ok(bytes)
}
