//! How a value is stored.
//!
//! A string, an integer or a literal is its canonical text. So is an array or object of at most [`FLAT_BYTES`] that has no typed
//! array in it. Any other is a persistent tree of nodes. Every change restores this rule, so the form depends only on the content.

mod array;
mod batch;
mod edit;
mod long_string;
mod object;
mod print;
mod view;

use std::sync::Arc;

use base::defrag::{Defrag, Walk};
use smol_str::SmolStr;

pub(crate) use self::array::Array;
pub use self::batch::{Batch, Cost, Replacements};
pub use self::edit::Step;
use self::long_string::{LONG_BYTES, LongString};
pub use self::object::Name;
pub(crate) use self::object::{Member, Object};
pub use self::print::{Printer, Style};
pub(crate) use self::view::Seen;
pub use self::view::{Child, Kind, View};
use crate::number::Number;
use crate::precision::Precision;
use crate::vector::Item;

/// The longest array or object that is kept as text. It is part of the format.
pub(crate) const FLAT_BYTES: usize = 1536;
/// What a node or a name takes in its parent. Shorter text needs no allocation.
pub(crate) const SLOT_BYTES: usize = 24;
/// What the root of a tree takes.
const TREE_BYTES: usize = 128;

/// A JSON value. A clone takes constant time, and shares all memory.
#[derive(Clone)]
pub struct Node(pub(crate) Form);

const _: () = assert!(size_of::<Node>() == SLOT_BYTES);

#[derive(Clone)]
pub(crate) enum Form {
    Text(SmolStr),
    Long(Arc<LongString>),
    /// With the length of its text.
    Float(f64, u8),
    Array(Arc<Array>),
    Object(Arc<Object>),
}

/// Sums over a value and its descendants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The length of its compact text, with all digits for the floats of typed arrays.
    pub text_bytes: usize,
    /// About the least memory that it can take.
    pub data_bytes: usize,
    /// About the memory that it takes. Unlike the others, this depends on its history.
    pub memory_bytes: usize,
    /// The nodes, of which a piece of text is one.
    pub nodes: usize,
    /// The arrays with a precision below [`Precision::F64`].
    pub typed_arrays: usize,
    /// The floats that are in no array or object.
    pub floats: usize,
}

impl Size {
    #[inline]
    fn of_text(text: &str) -> Size {
        Size::of_text_bytes(text.len())
    }

    #[inline]
    fn of_text_bytes(text_bytes: usize) -> Size {
        let heap = if text_bytes < SLOT_BYTES {
            0
        } else {
            16 + text_bytes
        };
        Size {
            text_bytes,
            data_bytes: SLOT_BYTES + heap,
            // The fractions stand for the inner nodes of the parent, and for the allocator's rounding.
            memory_bytes: SLOT_BYTES + SLOT_BYTES / 6 + heap + heap / 8,
            nodes: 1,
            ..Size::default()
        }
    }

    fn of_float(text_bytes: usize) -> Size {
        Size {
            text_bytes,
            floats: 1,
            ..Size::of_text("")
        }
    }

    /// That of a tree with `len` children, which have this size together.
    fn enclosed(self, len: usize) -> Size {
        Size { floats: 0, ..self }.plus(Size {
            text_bytes: 1 + len.max(1),
            data_bytes: TREE_BYTES,
            memory_bytes: TREE_BYTES,
            nodes: 1,
            ..Size::default()
        })
    }

    fn zip(self, other: Size, combine: impl Fn(usize, usize) -> usize) -> Size {
        Size {
            text_bytes: combine(self.text_bytes, other.text_bytes),
            data_bytes: combine(self.data_bytes, other.data_bytes),
            memory_bytes: combine(self.memory_bytes, other.memory_bytes),
            nodes: combine(self.nodes, other.nodes),
            typed_arrays: combine(self.typed_arrays, other.typed_arrays),
            floats: combine(self.floats, other.floats),
        }
    }

    pub(crate) fn plus(self, other: Size) -> Size {
        self.zip(other, |sum, part| sum + part)
    }

    fn minus(self, other: Size) -> Size {
        self.zip(other, |sum, part| sum - part)
    }

    fn is_flat(self) -> bool {
        self.text_bytes <= FLAT_BYTES && self.typed_arrays == 0
    }
}

impl Node {
    /// `null`.
    pub const NULL: Node = Node(Form::Text(SmolStr::new_inline("null")));
    /// `[]`.
    pub const EMPTY_ARRAY: Node = Node(Form::Text(SmolStr::new_inline("[]")));
    /// `{}`.
    pub const EMPTY_OBJECT: Node = Node(Form::Text(SmolStr::new_inline("{}")));

    /// `text` is canonical, and not that of a tree.
    pub(crate) fn from_text(text: &str) -> Node {
        match View(Seen::Text(text)).number() {
            Some(Number::Float(number)) => Node(Form::Float(number, text.len() as u8)),
            _ if text.len() > LONG_BYTES => Node(Form::Long(LongString::new(text).into())),
            _ => Node(Form::Text(text.into())),
        }
    }

    pub(crate) fn from_items(items: Vec<Node>, precision: Precision) -> Node {
        let mut node = Node(Form::Array(Array::new(items, precision).into()));
        node.normalize();
        node
    }

    pub(crate) fn from_members(members: Vec<Member>) -> Node {
        let mut node = Node(Form::Object(Object::new(members).into()));
        node.normalize();
        node
    }

    /// Reads it.
    #[inline(always)]
    pub fn view(&self) -> View<'_> {
        View(match &self.0 {
            Form::Text(text) => Seen::Text(text),
            Form::Long(string) => Seen::Long(string),
            Form::Float(number, _) => Seen::Float(*number, None),
            Form::Array(array) => Seen::Array(array),
            Form::Object(object) => Seen::Object(object),
        })
    }

    /// Its size, in constant time.
    #[inline]
    pub fn size(&self) -> Size {
        match &self.0 {
            Form::Text(text) => Size::of_text(text),
            Form::Long(string) => Size::of_text(&string.text),
            Form::Float(_, len) => Size::of_float((*len).into()),
            Form::Array(array) => array.size(),
            Form::Object(object) => object.size(),
        }
    }

    /// Turns the text of an array or object into a tree, for a change that ends with [`Node::normalize`].
    fn expand(&mut self) {
        let children = self.view().children();
        self.0 = match (&self.0, self.view().kind()) {
            (Form::Text(_), Kind::Array) => {
                let items = children.map(|it| it.value.to_node()).collect();
                Form::Array(Array::new(items, Precision::F64).into())
            }
            (Form::Text(_), Kind::Object) => {
                Form::Object(Object::new(children.map(Member::from).collect()).into())
            }
            _ => return,
        };
    }

    /// Turns a small tree into text. A small typed array loses its type if that changes none of its digits.
    fn normalize(&mut self) {
        let size = self.size();
        let is_flat = match &self.0 {
            Form::Text(_) | Form::Long(_) | Form::Float(..) => false,
            Form::Array(array) if array.is_typed() => {
                size.text_bytes <= FLAT_BYTES && array.prints_all_digits()
            }
            _ => size.is_flat(),
        };
        if is_flat {
            self.0 = Form::Text(self.view().to_text().into());
        }
    }
}

/// A number with its canonical text, for a caller that would otherwise print it several times.
#[derive(Clone)]
pub struct Numeral(Number, SmolStr);

impl Numeral {
    /// Its value.
    pub fn number(&self) -> Number {
        self.0
    }

    /// Its text.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.1
    }

    /// Reads it.
    #[inline]
    pub fn view(&self) -> View<'_> {
        View(Seen::Text(&self.1))
    }
}

impl From<Number> for Numeral {
    fn from(number: Number) -> Numeral {
        Numeral(number, number.with_text(|text| text.into()))
    }
}

impl From<Numeral> for Node {
    fn from(Numeral(number, text): Numeral) -> Node {
        Node(match number {
            Number::Float(float) => Form::Float(float, text.len() as u8),
            _ => Form::Text(text),
        })
    }
}

impl From<Number> for Node {
    fn from(number: Number) -> Node {
        Numeral::from(number).into()
    }
}

impl From<bool> for Node {
    fn from(truth: bool) -> Node {
        Node::from_text(if truth { "true" } else { "false" })
    }
}

impl Item for Node {
    const PER_LEAF: usize = 12;

    fn summary(&self) -> u32 {
        self.size().nodes as u32
    }
}

impl Defrag for Node {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        match &mut self.0 {
            Form::Text(text) => defrag_text(text, walk),
            Form::Long(string) => {
                if let Some(string) = walk.unique(string, |it| std::mem::take(it).into()) {
                    string.defrag(walk);
                }
            }
            Form::Float(..) => {}
            Form::Array(array) => walk.shallow(array),
            Form::Object(object) => walk.shallow(object),
        }
    }
}

fn defrag_text(text: &mut SmolStr, walk: &mut Walk<'_>) {
    if text.is_heap_allocated() {
        // Neither conversion copies.
        let mut shared = Arc::<str>::from(std::mem::take(text));
        walk.unique(&mut shared, |it| Arc::from(&*it));
        *text = shared.into();
    }
}
