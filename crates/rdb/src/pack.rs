//! Runs of elements that Redis keeps in one piece of memory and writes as they stand.

mod intset;
pub(crate) mod listpack;
mod ziplist;
mod zipmap;

use crate::Corrupt;
use crate::form::Form;
use crate::pack::intset::Intset;
use crate::pack::listpack::Listpack;
use crate::pack::ziplist::Ziplist;
use crate::pack::zipmap::Zipmap;

/// An element of a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Element<'p> {
    /// A string.
    Bytes(&'p [u8]),
    /// An integer, which stands for its digits.
    Number(i64),
}

/// The number whose digits these bytes are, written in the one way in which Redis prints it.
#[inline]
pub(crate) fn number_of(bytes: &[u8]) -> Option<i64> {
    const DIGITS_MAX: usize = 20;
    let starts_well = matches!(bytes, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    if !starts_well || bytes.len() > DIGITS_MAX {
        return None;
    }
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

impl<'p> Element<'p> {
    /// The element that Redis makes of these bytes.
    #[inline]
    pub fn of(bytes: &'p [u8]) -> Element<'p> {
        number_of(bytes).map_or(Element::Bytes(bytes), Element::Number)
    }

    /// Its bytes; the digits of a number are written to the buffer.
    pub(crate) fn bytes<'s>(&'s self, digits: &'s mut itoa::Buffer) -> &'s [u8] {
        match self {
            Element::Bytes(bytes) => bytes,
            Element::Number(number) => digits.format(*number).as_bytes(),
        }
    }

    pub(crate) fn number(self) -> Result<i64, Corrupt> {
        match self {
            Element::Number(number) => Ok(number),
            Element::Bytes(_) => Err(Corrupt("invalid number")),
        }
    }
}

/// A run, element after element; fields and values in turn where it is a hash. The last that it gives is an error if
/// it is not well formed.
pub(crate) enum Pack<'p> {
    Intset(Intset<'p>),
    Listpack(Listpack<'p>),
    Ziplist(Ziplist<'p>),
    Zipmap(Zipmap<'p>),
}

impl<'p> Pack<'p> {
    /// The run that stands in a value of that form.
    pub(crate) fn open(form: Form, bytes: &'p [u8], is_strict: bool) -> Result<Pack<'p>, Corrupt> {
        Ok(match form {
            Form::SetIntset => Pack::Intset(Intset::open(bytes)?),
            Form::HashZipmap => Pack::Zipmap(Zipmap::open(bytes)?),
            Form::ListZiplist
            | Form::SortedSetZiplist
            | Form::HashZiplist
            | Form::ListQuicklist => Pack::Ziplist(Ziplist::open(bytes)?),
            _ => Pack::Listpack(Listpack::open(bytes, is_strict)?),
        })
    }

    /// The next two elements.
    pub(crate) fn next_pair(&mut self) -> Result<Option<(Element<'p>, Element<'p>)>, Corrupt> {
        let Some(first) = self.next().transpose()? else {
            return Ok(None);
        };
        let second = self.next().transpose()?;
        let second = second.ok_or(Corrupt("odd number of elements in a list of pairs"))?;
        Ok(Some((first, second)))
    }
}

impl<'p> Iterator for Pack<'p> {
    type Item = Result<Element<'p>, Corrupt>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Pack::Intset(run) => run.next(),
            Pack::Listpack(run) => run.next(),
            Pack::Ziplist(run) => run.next(),
            Pack::Zipmap(run) => run.next(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn only_digits_that_print_the_same_are_numbers(text in "[-+ ]?[0-9]{0,2}([0-9]{17,19})?x?") {
            let number = text.parse().ok().filter(|it: &i64| it.to_string() == text);
            assert_eq!(number_of(text.as_bytes()), number);
        }
    }
}
