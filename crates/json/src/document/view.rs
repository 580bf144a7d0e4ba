//! Reads a value, whichever form it has.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use super::array::Elements;
use super::{Array, FLAT_BYTES, Form, LongString, Member, Node, Object, Size, Step};
use crate::limits::{Error, Work};
use crate::number::Number;
use crate::precision::Precision;
use crate::text::{self, Spans};
use crate::vector::Iter;

/// A borrowed value.
#[derive(Clone, Copy)]
pub struct View<'a>(pub(crate) Seen<'a>);

#[derive(Clone, Copy)]
pub(crate) enum Seen<'a> {
    Text(&'a str),
    Long(&'a Arc<LongString>),
    /// With the precision of its array, if that is packed.
    Float(f64, Option<Precision>),
    Array(&'a Arc<Array>),
    Object(&'a Arc<Object>),
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of RFC 8259")]
pub enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// A member of an object, or an element of an array.
#[derive(Clone, Copy)]
pub struct Child<'a> {
    pub(crate) escaped: &'a str,
    /// Its value.
    pub value: View<'a>,
}

impl<'a> Child<'a> {
    /// Its name, which is empty in an array.
    pub fn name(self) -> Cow<'a, str> {
        text::unescape(self.escaped)
    }
}

impl<'a> View<'a> {
    /// Its type.
    #[inline(always)]
    pub fn kind(self) -> Kind {
        match self.0 {
            Seen::Text(text) => match text.as_bytes()[0] {
                b'n' => Kind::Null,
                b't' | b'f' => Kind::Boolean,
                b'"' => Kind::String,
                b'[' => Kind::Array,
                b'{' => Kind::Object,
                _ => Kind::Number,
            },
            Seen::Long(_) => Kind::String,
            Seen::Float(..) => Kind::Number,
            Seen::Array(_) => Kind::Array,
            Seen::Object(_) => Kind::Object,
        }
    }

    /// Its value if it is a boolean.
    pub fn boolean(self) -> Option<bool> {
        (self.kind() == Kind::Boolean).then_some(matches!(self.0, Seen::Text("true")))
    }

    /// Its value if it is a number.
    pub fn number(self) -> Option<Number> {
        match self.0 {
            Seen::Float(number, _) => Some(Number::Float(number)),
            Seen::Text(text) if self.kind() == Kind::Number => Number::parse(text),
            _ => None,
        }
    }

    /// Its value if it is a string.
    pub fn string(self) -> Option<Cow<'a, str>> {
        let escaped = self.as_text()?.strip_prefix('"')?.strip_suffix('"')?;
        Some(text::unescape(escaped))
    }

    /// The length of [`View::string`]. It does not read a long string.
    pub fn string_len(self) -> Option<usize> {
        match self.0 {
            Seen::Long(string) => Some(string.len),
            Seen::Text(text) if self.kind() == Kind::String => Some(text::string_len(text)),
            _ => None,
        }
    }

    /// The precision of a typed array or of an element of one; otherwise [`Precision::F64`].
    pub fn precision(self) -> Precision {
        self.packing().unwrap_or(Precision::F64)
    }

    fn packing(self) -> Option<Precision> {
        match self.0 {
            Seen::Float(_, precision) => precision,
            Seen::Array(array) => array.packing(),
            _ => None,
        }
    }

    /// Whether this array, or that of this element, must be rebuilt to hold the value of a text. Replicas may differ in it.
    pub fn must_unpack_for(self, text: &[u8]) -> bool {
        let number = || str::from_utf8(text).ok().and_then(Number::parse);
        self.packing()
            .is_some_and(|it| !matches!(number(), Some(Number::Float(float)) if it.holds(float)))
    }

    /// Whether it is a tree of floats whose precision does not hold these values. Replicas agree on this.
    pub fn widens_for(self, new: &[Node]) -> bool {
        matches!(self.0, Seen::Array(array) if array.widens_for(new))
    }

    /// An upper bound of the values, names and opening brackets in it, in constant time.
    pub fn tokens_max(self) -> usize {
        let after = |byte| match byte {
            b',' | b':' => 1,
            b'[' | b'{' => 2,
            _ => 0,
        };
        match (self.0, self.size()) {
            _ if self.kind() == Kind::String => 1,
            (Seen::Text(text), _) => 1 + text.bytes().map(after).sum::<usize>(),
            (_, size) => size.text_bytes.min(size.nodes * FLAT_BYTES),
        }
    }

    /// The steps for finding and rewriting the way to a location, and the text there.
    pub fn steps_to(self, location: &[Step]) -> usize {
        let inner = location.split_first().filter(|_| self.as_text().is_none());
        match inner.and_then(|(_, rest)| Some(self.at(&location[..1])?.steps_to(rest))) {
            Some(steps) => steps + self.scan_steps(),
            None => self.scan_steps() * location.len().max(1),
        }
    }

    /// The number of its children.
    pub fn len(self) -> usize {
        match self.0 {
            Seen::Array(array) => array.len(),
            Seen::Object(object) => object.len(),
            Seen::Text(text) => Spans::new(text).pass(usize::MAX).1,
            Seen::Long(_) | Seen::Float(..) => 0,
        }
    }

    /// Whether it is `[]` or `{}`.
    pub fn is_empty(self) -> bool {
        matches!(self.0, Seen::Text("[]" | "{}"))
    }

    /// Its members or elements in their order.
    #[inline(always)]
    pub fn children(self) -> impl Iterator<Item = Child<'a>> {
        self.children_from(0)
    }

    /// The same from a position on.
    #[inline(always)]
    pub fn children_from(self, at: usize) -> impl Iterator<Item = Child<'a>> {
        match self.0 {
            Seen::Text(text) if at == 0 => Children::Text(text, Spans::new(text)),
            Seen::Text(text) => Children::Text(text, Spans::new(text).pass(at).0),
            Seen::Long(_) | Seen::Float(..) => Children::Text("", Spans::new("")),
            Seen::Array(array) => Children::Array(array.iter_from(at)),
            Seen::Object(object) => Children::Object(object.iter_from(at)),
        }
    }

    #[inline(always)]
    pub(crate) fn member(self, escaped: &str) -> Option<View<'a>> {
        match self.0 {
            Seen::Object(object) => object.get(escaped).map(Node::view),
            Seen::Text(text) if self.kind() == Kind::Object => {
                Some(View(Seen::Text(&text[Spans::member(text, escaped)?])))
            }
            _ => None,
        }
    }

    /// The descendant at a location.
    pub fn at(self, location: &[Step]) -> Option<View<'a>> {
        location.iter().try_fold(self, |view, step| match step {
            Step::Member(name) => view.member(&name.0),
            Step::Element(_) if view.kind() != Kind::Array => None,
            Step::Element(at) => Some(view.children_from(*at).next()?.value),
        })
    }

    /// An owned value. It copies text, and shares a tree or a long string.
    pub fn to_node(self) -> Node {
        match self.0 {
            Seen::Text(text) => Node::from_text(text),
            Seen::Long(string) => Node(Form::Long(string.clone())),
            Seen::Float(number, _) => Number::Float(number).into(),
            Seen::Array(array) => Node(Form::Array(array.clone())),
            Seen::Object(object) => Node(Form::Object(object.clone())),
        }
    }

    /// Its size, in constant time.
    #[inline]
    pub fn size(self) -> Size {
        match self.0 {
            Seen::Text(text) => Size::of_text(text),
            Seen::Long(string) => Size::of_text(&string.text),
            Seen::Float(..) => self.to_node().size(),
            Seen::Array(array) => array.size(),
            Seen::Object(object) => object.size(),
        }
    }

    /// The steps for reading a scalar, or for finding a child.
    #[inline(always)]
    pub fn scan_steps(self) -> usize {
        match self.0 {
            Seen::Text(text) => text_steps(text.len()),
            Seen::Long(string) => text_steps(string.text.len()),
            Seen::Float(..) => Work::VISIT,
            Seen::Array(_) | Seen::Object(_) => 4 * Work::VISIT,
        }
    }

    /// The position of the first child in a range that [equals](View::equals) a value, with the steps of those comparisons.
    pub fn position(
        self,
        range: Range<usize>,
        sought: View<'_>,
        work: &mut Work,
    ) -> Result<Option<usize>, Error> {
        // A scalar equals only what has the same canonical text, unless it is one of the two zeros among the floats.
        let number = sought.number();
        let has_one_text = !matches!(sought.kind(), Kind::Array | Kind::Object)
            && number != Some(Number::Float(0.0));
        let (wanted, steps) = (has_one_text.then(|| sought.to_text()), sought.scan_steps());
        let (wanted, mut children) = (wanted.as_deref(), self.children_from(range.start));
        for at in range {
            let Some(child) = children.next() else { break };
            let is_equal = match (child.value.0, wanted) {
                (Seen::Text(text), Some(wanted)) => {
                    work.spend(steps.min(text_steps(text.len())))?;
                    text::is_same(text.as_bytes(), wanted.as_bytes())
                }
                (Seen::Float(float, _), _) => {
                    work.spend(Work::VISIT)?;
                    number == Some(Number::Float(float))
                }
                _ => child.value.equals(sought, work)?,
            };
            if is_equal {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Whether it is the same value. The order of members does not matter, and no integer equals a float.
    pub fn equals(self, other: View<'_>, work: &mut Work) -> Result<bool, Error> {
        work.spend(self.scan_steps().min(other.scan_steps()))?;
        match self.kind() {
            kind if kind != other.kind() => Ok(false),
            // A number has one canonical text, except that the two zeros among the floats are equal.
            Kind::Number => Ok(match (self.0, other.0) {
                (Seen::Text(one), Seen::Text(other)) if !one.ends_with("0.0") => one == other,
                _ => self.number() == other.number(),
            }),
            kind @ (Kind::Array | Kind::Object) => {
                work.spend(self.scan_steps() + other.scan_steps())?;
                if self.len() != other.len() {
                    return Ok(false);
                }
                for (child, beside) in self.children().zip(other.children()) {
                    work.spend(child.escaped.len() / 16)?;
                    let mut partner = Some(beside.value);
                    if kind == Kind::Object && child.escaped != beside.escaped {
                        work.spend(other.scan_steps())?;
                        partner = other.member(child.escaped);
                    }
                    if !partner.map_or(Ok(false), |it| child.value.equals(it, work))? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            _ => Ok(self.to_text() == other.to_text()),
        }
    }
}

/// The steps for scanning a text.
#[inline]
pub(super) fn text_steps(text_bytes: usize) -> usize {
    Work::VISIT + text_bytes / 4
}

enum Children<'a> {
    Text(&'a str, Spans<'a>),
    Array(Elements<'a>),
    Object(Iter<'a, Member>),
}

impl<'a> Iterator for Children<'a> {
    type Item = Child<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Child<'a>> {
        let (escaped, value) = match self {
            Children::Text(text, spans) => {
                let (name, span) = spans.next()?;
                (name, View(Seen::Text(&text[span])))
            }
            Children::Array(elements) => ("", elements.next()?),
            Children::Object(members) => {
                let member = members.next()?;
                (&*member.name.0, member.value.view())
            }
        };
        Some(Child { escaped, value })
    }
}
