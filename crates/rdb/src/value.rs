//! Values, whatever way they are written in.

use std::borrow::Cow;

use crate::form::Form;
use crate::pack::{Element, Pack};
use crate::reader::{Reader, parse_float};
use crate::stream::Stream;
use crate::{Corrupt, Overflow, Tagged};

/// A value without the footer of its payload. The parts of a collection are yet to be read, and may turn out to be
/// malformed.
pub enum Value<'b> {
    /// A string.
    String(Cow<'b, [u8]>),
    /// A list.
    List(List<'b>),
    /// A set.
    Set(Set<'b>),
    /// A sorted set.
    SortedSet(SortedSet<'b>),
    /// A hash.
    Hash(Hash<'b>),
    /// A stream.
    Stream(Stream<'b>),
    /// A module value or an array.
    Tagged(Tagged<'b>),
}

/// What is visited refuses what it is given, such as a member that it has already, or goes on.
type Visited = Result<(), Corrupt>;

const EMPTY: Corrupt = Corrupt("a collection is empty");
const NO_LIST: Corrupt = Corrupt("a list is malformed");

/// Of the kinds of parts of large lists, a single string; the other one is a listpack.
const PLAIN: u64 = 1;
const PACKED: u64 = 2;

impl<'b> Value<'b> {
    /// Reads a value as [`open_value`](crate::open_value) or a [`File`](crate::File) returns it.
    ///
    /// # Errors
    /// It is no value of Redis 2.6 to 8.8 or Valkey 9.1, or one of a foreign type.
    pub fn read(value: &'b [u8]) -> Result<Value<'b>, Corrupt> {
        Value::read_within(value, usize::MAX)
    }

    /// As [`Value::read`] for a value whose first nodes are in `overflow`.
    ///
    /// # Errors
    /// The same.
    pub fn read_with(value: &'b [u8], overflow: &Overflow) -> Result<Value<'b>, Corrupt> {
        let mut value = Value::read(value)?;
        if let Value::List(List(_, own)) | Value::Stream(Stream { overflow: own, .. }) = &mut value
        {
            own.clone_from(overflow);
        }
        Ok(value)
    }

    /// As [`Value::read`], but its compressed strings may yield only so many bytes together.
    ///
    /// # Errors
    /// Also [`TOO_LARGE`](crate::TOO_LARGE), here or while its elements are visited.
    pub fn read_within(value: &'b [u8], inflated_bytes: usize) -> Result<Value<'b>, Corrupt> {
        Value::read_as(Reader::within(value, inflated_bytes), false)
    }

    /// As [`Value::read`] in Piccolo's format 1, whose log entries must keep their results.
    ///
    /// # Errors
    /// Also for types after those of Redis 7.2, for the shorter listpack lengths of Redis 8.8, and for a stream node whose
    /// entries are all deleted.
    pub fn read_strict(value: &'b [u8]) -> Result<Value<'b>, Corrupt> {
        Value::read_as(Reader::new(value), true)
    }

    fn read_as(mut rest: Reader<'b>, is_strict: bool) -> Result<Value<'b>, Corrupt> {
        if let Some(tagged) = Tagged::read(rest).filter(|_| !is_strict) {
            return Ok(Value::Tagged(tagged));
        }
        let form = Form::of_number(rest.byte()?)?;
        if is_strict && form > Form::Stream3 {
            return Err(Corrupt("unknown value type"));
        }
        let mut body = Body {
            form,
            rest,
            is_strict,
        };
        Ok(match form {
            Form::String => {
                let string = body.rest.string()?;
                body.rest.finish()?;
                Value::String(string)
            }
            Form::List | Form::ListZiplist | Form::ListQuicklist | Form::ListQuicklist2 => {
                Value::List(List(body, Overflow::default()))
            }
            Form::Set | Form::SetIntset | Form::SetListpack => Value::Set(Set(body)),
            Form::Hash
            | Form::HashZipmap
            | Form::HashZiplist
            | Form::HashListpack
            | Form::HashValkey
            | Form::HashListpackCandidate
            | Form::HashExpiring
            | Form::HashListpackExpiring => Value::Hash(Hash(body)),
            Form::SortedSet
            | Form::SortedSet2
            | Form::SortedSetZiplist
            | Form::SortedSetListpack => Value::SortedSet(SortedSet(body)),
            Form::Stream | Form::Stream2 | Form::Stream3 | Form::Stream4 | Form::Stream5 => {
                Value::Stream(Stream {
                    form,
                    rest,
                    is_strict,
                    overflow: Overflow::default(),
                })
            }
        })
    }
}

/// The content of a value that is a well-formed string of at most `bytes_max`.
#[inline]
pub fn read_string(value: &[u8], bytes_max: usize) -> Option<Cow<'_, [u8]>> {
    let mut rest = Reader::within(value.strip_prefix(&[Form::String as u8])?, bytes_max);
    let string = rest.string().ok()?;
    (rest.finish().is_ok() && string.len() <= bytes_max).then_some(string)
}

/// A collection after its type byte.
#[derive(Clone)]
struct Body<'b> {
    form: Form,
    rest: Reader<'b>,
    is_strict: bool,
}

impl Body<'_> {
    fn pack<'p>(&self, run: &'p [u8]) -> Result<Pack<'p>, Corrupt> {
        Pack::open(self.form, run, self.is_strict)
    }

    /// The count that comes next. It may be wrong, so it is limited to the distinct elements that the remaining bytes could hold.
    fn count(&self) -> usize {
        let count = { self.rest }.length().unwrap_or(0);
        count.min(self.rest.len() as u64 / 3) as usize
    }

    fn finish(self, has_elements: bool) -> Visited {
        self.rest.finish()?;
        if has_elements { Ok(()) } else { Err(EMPTY) }
    }
}

/// Visits the elements of a run; whether there was one.
fn visit_run(run: Pack<'_>, visit: &mut impl FnMut(&[u8]) -> Visited) -> Result<bool, Corrupt> {
    let mut digits = itoa::Buffer::new();
    let mut found = false;
    for element in run {
        visit(element?.bytes(&mut digits))?;
        found = true;
    }
    Ok(found)
}

/// The elements of a list.
pub struct List<'b>(Body<'b>, Overflow);

impl List<'_> {
    /// Visits all elements in order.
    ///
    /// # Errors
    /// They are malformed, there is none, or `visit` refuses one.
    pub fn for_each(mut self, visit: &mut impl FnMut(&[u8]) -> Visited) -> Result<(), Corrupt> {
        let parts = match self.0.form {
            Form::ListZiplist => 1,
            _ => self.0.rest.length()?,
        };
        let (mut found, mut rest) = (false, self.0.rest);
        let mut digits = itoa::Buffer::new();
        self.1.for_each_node(parts, &mut rest, |rest| {
            let kind = match self.0.form {
                Form::List => PLAIN,
                Form::ListQuicklist2 => rest.length()?,
                _ => PACKED,
            };
            let part = rest.string_in(&mut digits)?;
            found |= match kind {
                PLAIN if self.0.form == Form::ListQuicklist2 && part.is_empty() => {
                    return Err(NO_LIST);
                }
                PLAIN => {
                    visit(&part)?;
                    true
                }
                PACKED => visit_run(self.0.pack(&part)?, visit)?,
                _ => return Err(NO_LIST),
            };
            Ok(())
        })?;
        self.0.rest = rest;
        self.0.finish(found)
    }
}

/// The members of a set.
pub struct Set<'b>(Body<'b>);

impl Set<'_> {
    /// About how many members there are; 0 if that is not stated first.
    pub fn len_hint(&self) -> usize {
        match self.0.form {
            Form::Set => self.0.count(),
            _ => 0,
        }
    }

    /// Visits all members.
    ///
    /// # Errors
    /// They are malformed, there is none, or `visit` refuses one.
    pub fn for_each(mut self, visit: &mut impl FnMut(&[u8]) -> Visited) -> Result<(), Corrupt> {
        let found = if self.0.form == Form::Set {
            let count = self.0.rest.length()?;
            let mut digits = itoa::Buffer::new();
            for _ in 0..count {
                visit(&self.0.rest.string_in(&mut digits)?)?;
            }
            count > 0
        } else {
            let run = self.0.rest.string()?;
            visit_run(self.0.pack(&run)?, visit)?
        };
        self.0.finish(found)
    }
}

/// The fields of a hash.
#[derive(Clone)]
pub struct Hash<'b>(Body<'b>);

/// The latest expiry time of a hash field in Redis. Later ones, which Valkey allows, are read as this one.
const FIELD_EXPIRES_AT_MAX: u64 = (1 << 48) - 1;

const BAD_EXPIRY: Corrupt = Corrupt("the expiry time of a hash field is out of range");

impl Hash<'_> {
    /// About how many fields have not expired at `now`, in Unix milliseconds; 0 if that is not stated first.
    pub fn len_hint(&self, now: u64) -> usize {
        let mut body = self.0.clone();
        match body.form {
            Form::Hash => body.count(),
            Form::HashExpiring => match body.rest.array().map(u64::from_le_bytes) {
                Ok(earliest) if earliest > now => body.count(),
                _ => 0,
            },
            _ => 0,
        }
    }

    /// Visits all fields, each with its value and its expiry time in Unix milliseconds, which is from 1 to 2^48 - 1 and may have passed.
    ///
    /// # Errors
    /// They are malformed, there is none, or `visit` refuses one.
    pub fn for_each(
        mut self,
        visit: &mut impl FnMut(&[u8], &[u8], Option<u64>) -> Visited,
    ) -> Result<(), Corrupt> {
        let earliest = match self.0.form {
            Form::HashExpiring | Form::HashListpackExpiring => {
                u64::from_le_bytes(self.0.rest.array()?)
            }
            _ => 0,
        };
        let mut found = false;
        let mut visit = |field: &[u8], value: &[u8], expires_at: Option<u64>| {
            found = true;
            if expires_at.is_some_and(|at| at > FIELD_EXPIRES_AT_MAX) {
                return Err(BAD_EXPIRY);
            }
            visit(field, value, expires_at.map(|at| at.max(1)))
        };
        match self.0.form {
            Form::Hash | Form::HashExpiring | Form::HashValkey => {
                self.table(earliest, &mut visit)?;
            }
            _ => self.packed(&mut visit)?,
        }
        self.0.finish(found)
    }

    fn table(
        &mut self,
        earliest: u64,
        visit: &mut impl FnMut(&[u8], &[u8], Option<u64>) -> Visited,
    ) -> Visited {
        let mut digits = (itoa::Buffer::new(), itoa::Buffer::new());
        for _ in 0..self.0.rest.length()? {
            let mut expires_at = None;
            if self.0.form == Form::HashExpiring {
                let distance = self.0.rest.length()?.checked_sub(1);
                expires_at = distance.map(|distance| earliest.saturating_add(distance));
            }
            let field = self.0.rest.string_in(&mut digits.0)?;
            let value = self.0.rest.string_in(&mut digits.1)?;
            if self.0.form == Form::HashValkey {
                expires_at = match self.0.rest.number::<8>()? {
                    ..-1 => return Err(BAD_EXPIRY),
                    -1 => None,
                    at => Some(at.cast_unsigned().min(FIELD_EXPIRES_AT_MAX)),
                };
            }
            visit(&field, &value, expires_at)?;
        }
        Ok(())
    }

    fn packed(&mut self, visit: &mut impl FnMut(&[u8], &[u8], Option<u64>) -> Visited) -> Visited {
        let run = self.0.rest.string()?;
        let mut elements = self.0.pack(&run)?;
        let mut digits = (itoa::Buffer::new(), itoa::Buffer::new());
        while let Some((field, value)) = elements.next_pair()? {
            let mut expires_at = None;
            if matches!(
                self.0.form,
                Form::HashListpackCandidate | Form::HashListpackExpiring
            ) {
                let at = elements.next().ok_or(BAD_EXPIRY)??.number()?;
                expires_at = (at != 0).then_some(at.cast_unsigned());
            }
            visit(
                field.bytes(&mut digits.0),
                value.bytes(&mut digits.1),
                expires_at,
            )?;
        }
        Ok(())
    }
}

/// The members of a sorted set.
pub struct SortedSet<'b>(Body<'b>);

impl SortedSet<'_> {
    /// About how many members there are; 0 if that is not stated first.
    pub fn len_hint(&self) -> usize {
        match self.0.form {
            Form::SortedSet | Form::SortedSet2 => self.0.count(),
            _ => 0,
        }
    }

    /// Visits all members, each with its score, which is not NaN.
    ///
    /// # Errors
    /// They are malformed, there is none, or `visit` refuses one.
    pub fn for_each(
        mut self,
        visit: &mut impl FnMut(&[u8], f64) -> Visited,
    ) -> Result<(), Corrupt> {
        let mut found = false;
        let mut visit = |member: &[u8], score: f64| {
            found = true;
            if score.is_nan() {
                return Err(Corrupt("a score is not a number"));
            }
            visit(member, score)
        };
        let mut digits = itoa::Buffer::new();
        if matches!(self.0.form, Form::SortedSet | Form::SortedSet2) {
            for _ in 0..self.0.rest.length()? {
                let member = self.0.rest.string_in(&mut digits)?;
                let score = match self.0.form {
                    Form::SortedSet => self.0.rest.digits()?,
                    _ => self.0.rest.double()?,
                };
                visit(&member, score)?;
            }
        } else {
            let run = self.0.rest.string()?;
            let mut pairs = self.0.pack(&run)?;
            while let Some((member, score)) = pairs.next_pair()? {
                let score = match score {
                    Element::Number(score) => score as f64,
                    Element::Bytes(text) => parse_float(text)?,
                };
                visit(member.bytes(&mut digits), score)?;
            }
        }
        self.0.finish(found)
    }
}
