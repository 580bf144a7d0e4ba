//! Reads JSON text.

use std::fmt;

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use super::builder::{Builder, Built, Parsed};
use crate::document::{FLAT_BYTES, Kind, SLOT_BYTES, View};
use crate::limits::Error;
use crate::number::{Number, Numbers};
use crate::precision::Precision;
use crate::text::{NumberTexts, string_end, unescape};

/// Reads a client's text. With a precision, the numbers with which an array starts are rounded to it, and an array of numbers is typed.
///
/// Errors are those of `serde_json`, as in Redis.
pub fn read(text: &str, precision: Option<Precision>, limit_bytes: usize) -> Result<Parsed, Error> {
    read_with(Numbers::Exact, text, precision, limit_bytes)
}

/// The same as [`read`], with a choice of rounding.
///
/// [`Numbers::Rounded`] takes the floats of `serde_json`. So no crate may turn on its feature `float_roundtrip`, and an exact float is
/// parsed again from its text.
pub fn read_with(
    numbers: Numbers,
    text: &str,
    precision: Option<Precision>,
    limit_bytes: usize,
) -> Result<Parsed, Error> {
    let mut reader = Reader {
        builder: Builder::new(limit_bytes),
        precision,
        numbers: (numbers == Numbers::Exact).then_some(NumberTexts(text)),
        integers: 0,
        failure: None,
    };
    let mut input = serde_json::Deserializer::from_str(text);
    match reader
        .deserialize(&mut input)
        .and_then(|root| input.end().map(|()| root))
    {
        Ok(root) => reader.builder.finish(root),
        Err(error) => Err(reader
            .failure
            .unwrap_or_else(|| Error::Malformed(error.to_string()))),
    }
}

struct Reader<'t> {
    builder: Builder,
    precision: Option<Precision>,
    /// Those after the last float, if floats are exact.
    numbers: Option<NumberTexts<'t>>,
    /// How many of them were visited as integers.
    integers: usize,
    /// The error of the builder, which serde cannot carry.
    failure: Option<Error>,
}

impl Reader<'_> {
    #[cold]
    fn fail<E: de::Error>(&mut self, error: Error) -> E {
        E::custom(self.failure.insert(error))
    }
}

impl<'de> DeserializeSeed<'de> for &mut Reader<'_> {
    type Value = Built;

    #[inline]
    fn deserialize<D: de::Deserializer<'de>>(self, input: D) -> Result<Built, D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Reader<'_> {
    type Value = Built;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Built, E> {
        Ok(self.builder.literal(None))
    }

    fn visit_bool<E>(self, truth: bool) -> Result<Built, E> {
        Ok(self.builder.literal(Some(truth)))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Built, E> {
        self.integers += 1;
        Built::number(Number::Integer(number)).map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Built, E> {
        self.integers += 1;
        Built::number(Number::unsigned(number)).map_err(E::custom)
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Built, E> {
        let passed = std::mem::take(&mut self.integers);
        let text = self.numbers.as_mut().and_then(|it| it.nth(passed));
        // Otherwise a syntax error follows, as in `1.5-`.
        let number = text.and_then(|it| it.parse().ok()).unwrap_or(number);
        Built::number(Number::Float(number)).map_err(E::custom)
    }

    /// A string is borrowed only if it had no escapes, and then it needs none.
    fn visit_borrowed_str<E>(self, string: &'de str) -> Result<Built, E> {
        Ok(self.builder.escaped_string(string))
    }

    fn visit_str<E: de::Error>(self, string: &str) -> Result<Built, E> {
        self.builder.string(string).map_err(|it| self.fail(it))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Built, A::Error> {
        let mut array = self.builder.open(Kind::Array).map_err(|it| self.fail(it))?;
        let mut rounding = self.precision;
        while let Some(mut value) = elements.next_element_seed(&mut *self)? {
            match rounding.zip(value.to_number()) {
                Some((precision, number)) => {
                    let refusal =
                        || de::Error::custom(format_args!("value out of range for {precision:?}"));
                    let rounded = precision.round(number.to_f64()).ok_or_else(refusal)?;
                    value = Built::number(Number::Float(rounded)).map_err(de::Error::custom)?;
                }
                None => rounding = None,
            }
            self.builder
                .add(&mut array, value)
                .map_err(|it| self.fail(it))?;
        }
        array.precision = rounding.unwrap_or(Precision::F64);
        Ok(self.builder.close(array))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Built, A::Error> {
        let mut object = self
            .builder
            .open(Kind::Object)
            .map_err(|it| self.fail(it))?;
        while let Some(name) = members.next_key_seed(&mut *self)? {
            self.builder.name(&mut object, name);
            let value = members.next_value_seed(&mut *self)?;
            self.builder
                .add(&mut object, value)
                .map_err(|it| self.fail(it))?;
        }
        Ok(self.builder.close(object))
    }
}

/// About the data bytes of the value of a text, without parsing it.
pub fn expected_bytes(text: &[u8]) -> usize {
    let commas = || text.iter().filter(|it| **it == b',').count();
    text.len() + SLOT_BYTES * (2 + if text.len() > FLAT_BYTES { commas() } else { 0 })
}

/// Whether Redis gets all floats of a value back from its text.
pub fn keeps_floats(view: View<'_>) -> bool {
    match view.number() {
        Some(number @ Number::Float(float)) => {
            number.with_text(|it| serde_json::from_str(it).ok() == Some(float))
        }
        _ => view.children().all(|it| keeps_floats(it.value)),
    }
}

/// Reads stored text, and keeps every bit of its floats. None unless it is canonical and within the limits.
pub fn read_canonical(text: &str, limit_bytes: usize) -> Option<Parsed> {
    let mut builder = Builder::new(limit_bytes);
    let root = lenient_value(&mut builder, &mut { text })?;
    let parsed = builder.finish(root).ok()?;
    (parsed.node.view().to_text() == text).then_some(parsed)
}

/// Takes a value from the front of `rest`. Malformed text may yield one too, which then prints differently.
fn lenient_value(builder: &mut Builder, rest: &mut &str) -> Option<Built> {
    let kind = match rest.bytes().next()? {
        b'[' => Kind::Array,
        b'{' => Kind::Object,
        b'"' => return lenient_string(builder, rest),
        _ => {
            let word;
            let end = rest.bytes().position(|it| matches!(it, b',' | b']' | b'}'));
            (word, *rest) = rest.split_at(end.unwrap_or(rest.len()));
            return match word {
                "null" | "true" | "false" => Some(builder.literal(word.parse().ok())),
                _ => Built::number(Number::parse(word)?).ok(),
            };
        }
    };
    let mut container = builder.open(kind).ok()?;
    *rest = &rest[1..];
    while !rest.starts_with([']', '}']) {
        if kind == Kind::Object {
            let name = lenient_string(builder, rest)?;
            builder.name(&mut container, name);
            *rest = rest.strip_prefix(':')?;
        }
        let value = lenient_value(builder, rest)?;
        builder.add(&mut container, value).ok()?;
        *rest = rest.strip_prefix(',').unwrap_or(rest);
    }
    *rest = &rest[1..];
    Some(builder.close(container))
}

fn lenient_string(builder: &mut Builder, rest: &mut &str) -> Option<Built> {
    let quoted;
    (quoted, *rest) = rest.split_at_checked(string_end(rest.as_bytes(), 0))?;
    builder
        .string(&unescape(quoted.strip_prefix('"')?.strip_suffix('"')?))
        .ok()
}
