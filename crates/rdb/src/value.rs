//! Values, whatever way they are written in.

use std::borrow::Cow;

use crate::Corrupt;
use crate::form::Form;
use crate::pack::{Element, Pack};
use crate::reader::{Reader, parse_float};
use crate::stream::Stream;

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
}

/// What is visited refuses what it is given, such as a member that it has already, or goes on.
type Visited = Result<(), Corrupt>;

const EMPTY: Corrupt = Corrupt("a collection is empty");
const NO_LIST: Corrupt = Corrupt("a list is malformed");

/// Of the kinds of parts of large lists, a single string; the other one is a listpack.
const PLAIN: u64 = 1;
const PACKED: u64 = 2;

impl<'b> Value<'b> {
    /// Reads what stands before the footer of a payload.
    ///
    /// # Errors
    /// It is no value of Redis 2.6 to 7.2, or one of a module.
    pub fn read(value: &'b [u8]) -> Result<Value<'b>, Corrupt> {
        let mut rest = Reader::new(value);
        let form = Form::of_number(rest.byte()?)?;
        Ok(match form {
            Form::String => {
                let string = rest.string()?;
                rest.finish()?;
                Value::String(string)
            }
            Form::List | Form::ListZiplist | Form::ListQuicklist | Form::ListQuicklist2 => {
                Value::List(List { form, rest })
            }
            Form::Set | Form::SetIntset | Form::SetListpack => Value::Set(Set { form, rest }),
            Form::Hash | Form::HashZipmap | Form::HashZiplist | Form::HashListpack => {
                Value::Hash(Hash { form, rest })
            }
            Form::SortedSet
            | Form::SortedSet2
            | Form::SortedSetZiplist
            | Form::SortedSetListpack => Value::SortedSet(SortedSet { form, rest }),
            Form::Stream | Form::Stream2 | Form::Stream3 => Value::Stream(Stream { form, rest }),
        })
    }
}

/// Visits the elements of a run; whether there was one.
fn visit_run(
    form: Form,
    run: &[u8],
    visit: &mut dyn FnMut(&[u8]) -> Visited,
) -> Result<bool, Corrupt> {
    let mut digits = itoa::Buffer::new();
    let mut found = false;
    for element in Pack::open(form, run)? {
        visit(element?.bytes(&mut digits))?;
        found = true;
    }
    Ok(found)
}

/// The elements of a list.
pub struct List<'b> {
    form: Form,
    rest: Reader<'b>,
}

impl List<'_> {
    /// Visits all elements in order.
    ///
    /// # Errors
    /// They are malformed, there is none, or `visit` refuses one.
    pub fn for_each(mut self, visit: &mut dyn FnMut(&[u8]) -> Visited) -> Result<(), Corrupt> {
        let parts = match self.form {
            Form::ListZiplist => 1,
            _ => self.rest.length()?,
        };
        let mut found = false;
        for _ in 0..parts {
            let kind = match self.form {
                Form::List => PLAIN,
                Form::ListQuicklist2 => self.rest.length()?,
                _ => PACKED,
            };
            let part = self.rest.string()?;
            found |= match kind {
                PLAIN if self.form == Form::ListQuicklist2 && part.is_empty() => {
                    return Err(NO_LIST);
                }
                PLAIN => {
                    visit(&part)?;
                    true
                }
                PACKED => visit_run(self.form, &part, visit)?,
                _ => return Err(NO_LIST),
            };
        }
        self.rest.finish()?;
        if found { Ok(()) } else { Err(EMPTY) }
    }
}

/// The members of a set.
pub struct Set<'b> {
    form: Form,
    rest: Reader<'b>,
}

impl Set<'_> {
    /// Visits all members.
    ///
    /// # Errors
    /// They are malformed, there is none, or `visit` refuses one.
    pub fn for_each(mut self, visit: &mut dyn FnMut(&[u8]) -> Visited) -> Result<(), Corrupt> {
        let found = if self.form == Form::Set {
            let count = self.rest.length()?;
            for _ in 0..count {
                visit(&self.rest.string()?)?;
            }
            count > 0
        } else {
            visit_run(self.form, &self.rest.string()?, visit)?
        };
        self.rest.finish()?;
        if found { Ok(()) } else { Err(EMPTY) }
    }
}

/// The fields of a hash.
pub struct Hash<'b> {
    form: Form,
    rest: Reader<'b>,
}

impl Hash<'_> {
    /// Visits all fields, each with its value.
    ///
    /// # Errors
    /// They are malformed, there is none, or `visit` refuses one.
    pub fn for_each(
        mut self,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Visited,
    ) -> Result<(), Corrupt> {
        let mut found = false;
        if self.form == Form::Hash {
            for _ in 0..self.rest.length()? {
                visit(&self.rest.string()?, &self.rest.string()?)?;
                found = true;
            }
        } else {
            let run = self.rest.string()?;
            let mut pairs = Pack::open(self.form, &run)?;
            let mut digits = (itoa::Buffer::new(), itoa::Buffer::new());
            while let Some((field, value)) = pairs.next_pair()? {
                visit(field.bytes(&mut digits.0), value.bytes(&mut digits.1))?;
                found = true;
            }
        }
        self.rest.finish()?;
        if found { Ok(()) } else { Err(EMPTY) }
    }
}

/// The members of a sorted set.
pub struct SortedSet<'b> {
    form: Form,
    rest: Reader<'b>,
}

impl SortedSet<'_> {
    /// Visits all members, each with its score, which is not NaN.
    ///
    /// # Errors
    /// They are malformed, there is none, or `visit` refuses one.
    pub fn for_each(mut self, visit: &mut dyn FnMut(&[u8], f64) -> Visited) -> Result<(), Corrupt> {
        let mut found = false;
        let mut visit = |member: &[u8], score: f64| {
            found = true;
            if score.is_nan() {
                return Err(Corrupt("a score is not a number"));
            }
            visit(member, score)
        };
        if matches!(self.form, Form::SortedSet | Form::SortedSet2) {
            for _ in 0..self.rest.length()? {
                let member = self.rest.string()?;
                let score = match self.form {
                    Form::SortedSet => self.rest.digits()?,
                    _ => self.rest.double()?,
                };
                visit(&member, score)?;
            }
        } else {
            let run = self.rest.string()?;
            let mut pairs = Pack::open(self.form, &run)?;
            let mut digits = itoa::Buffer::new();
            while let Some((member, score)) = pairs.next_pair()? {
                let score = match score {
                    Element::Number(score) => score as f64,
                    Element::Bytes(text) => parse_float(text)?,
                };
                visit(member.bytes(&mut digits), score)?;
            }
        }
        self.rest.finish()?;
        if found { Ok(()) } else { Err(EMPTY) }
    }
}
