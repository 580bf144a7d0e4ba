//! Builds a document in one pass over any encoding.
//!
//! Values are appended to one canonical text. A container that outgrows it, or may have a repeated name, *spills*: its children become nodes.

use crate::document::{FLAT_BYTES, Kind, Member, Name, Node, Object, Seen, Size, View};
use crate::limits::{DEPTH_MAX, Error, TEXT_BYTES_MAX};
use crate::number::Number;
use crate::precision::Precision;
use crate::text;

/// A document that has been read.
pub struct Parsed {
    /// Its value.
    pub node: Node,
    /// How deep its arrays and objects nest.
    pub depth: usize,
}

/// A finished value, which must go to [`Builder::add`] or [`Builder::finish`] next.
#[must_use]
pub struct Built(Pending);

enum Pending {
    /// It ends the builder's text.
    Text,
    Number(Number),
    Tree(Node),
}

impl Built {
    /// A number, which must be finite.
    #[inline]
    pub fn number(number: Number) -> Result<Built, Error> {
        match number.to_f64().is_finite() {
            true => Ok(Built(Pending::Number(number))),
            false => Err(Error::NotFinite),
        }
    }

    pub(super) fn to_number(&self) -> Option<Number> {
        match self.0 {
            Pending::Number(number) => Some(number),
            _ => None,
        }
    }
}

/// An unfinished array or object.
pub struct Container {
    kind: Kind,
    /// Where it starts in the text.
    start: usize,
    /// Where its next child starts, and the value of that child.
    child: (usize, usize),
    /// The state of the builder before it.
    hashes: usize,
    spilled: Size,
    is_spilled: bool,
    items: Vec<Node>,
    members: Vec<Member>,
    pub(super) precision: Precision,
}

/// The state of a reader.
pub struct Builder {
    text: String,
    /// Those of the names in the open objects that are text.
    hashes: Vec<u32>,
    /// The sum over the nodes of the open containers.
    spilled: Size,
    depth: usize,
    deepest: usize,
    limit_bytes: usize,
}

impl Builder {
    /// Begins a document of at most that many [data bytes](Size::data_bytes).
    pub fn new(limit_bytes: usize) -> Builder {
        Builder {
            text: String::new(),
            hashes: Vec::new(),
            spilled: Size::default(),
            depth: 0,
            deepest: 0,
            limit_bytes,
        }
    }

    /// A boolean, or `null`.
    #[inline]
    pub fn literal(&mut self, truth: Option<bool>) -> Built {
        self.text
            .push_str(truth.map_or("null", |it| if it { "true" } else { "false" }));
        Built(Pending::Text)
    }

    /// A string.
    pub fn string(&mut self, string: &str) -> Result<Built, Error> {
        // An escape takes up to six bytes.
        if string.len() > FLAT_BYTES {
            let long = string.bytes().filter(|it| matches!(it, 0..8 | 11 | 14..32));
            let bytes = string.len() + 5 * long.count();
            self.check(Size {
                text_bytes: bytes,
                data_bytes: bytes,
                ..Size::default()
            })?;
        }
        Ok(self.escaped_string(&text::escape(string)))
    }

    #[inline]
    pub(super) fn escaped_string(&mut self, escaped: &str) -> Built {
        self.text.reserve(escaped.len() + 3);
        self.text.push('"');
        self.text.push_str(escaped);
        self.text.push('"');
        Built(Pending::Text)
    }

    /// Begins an array or an object.
    #[inline]
    pub fn open(&mut self, kind: Kind) -> Result<Container, Error> {
        match self.depth {
            DEPTH_MAX => return Err(Error::TooDeep),
            0 => {
                (self.text, self.hashes) =
                    (String::with_capacity(FLAT_BYTES), Vec::with_capacity(64));
            }
            _ => {}
        }
        self.depth += 1;
        self.deepest = self.deepest.max(self.depth);
        let start = self.text.len();
        self.text.push(if kind == Kind::Array { '[' } else { '{' });
        Ok(Container {
            kind,
            start,
            child: (start + 1, start + 1),
            hashes: self.hashes.len(),
            spilled: self.spilled,
            is_spilled: false,
            items: Vec::new(),
            members: Vec::new(),
            precision: Precision::F64,
        })
    }

    /// Makes a string the name of the next member.
    #[inline]
    pub fn name(&mut self, object: &mut Container, _string: Built) {
        self.text.push(':');
        object.child.1 = self.text.len();
    }

    /// Adds the next child.
    #[inline]
    pub fn add(&mut self, to: &mut Container, value: Built) -> Result<(), Error> {
        let mut spills = to.is_spilled || self.text.len() - to.start > FLAT_BYTES;
        if to.kind == Kind::Object && !spills {
            let hash = Object::hash(&self.text[to.child.0..to.child.1]);
            spills = self.hashes[to.hashes..].contains(&hash);
            self.hashes.push(hash);
        }
        match value.0 {
            Pending::Text if !spills => {}
            Pending::Number(number) if !spills => number.with_text(|it| self.text.push_str(it)),
            _ => return self.add_node(to, value),
        }
        self.text.push(',');
        to.child = (self.text.len(), self.text.len());
        Ok(())
    }

    fn add_node(&mut self, to: &mut Container, value: Built) -> Result<(), Error> {
        self.spill(to);
        let value = self.node(value, to.child.1);
        let name = match to.kind {
            Kind::Object => Name(self.text[to.child.0 + 1..to.child.1 - 2].into()),
            _ => Name::default(),
        };
        self.spilled = self.spilled.plus(to.push(Member { name, value }));
        self.text.truncate(to.start);
        to.child = (to.start, to.start);
        self.check(self.spilled)
    }

    fn spill(&mut self, container: &mut Container) {
        if !std::mem::replace(&mut container.is_spilled, true) {
            // The last comma stands in for the closing bracket.
            for child in View(Seen::Text(&self.text[container.start..container.child.0])).children()
            {
                self.spilled = self.spilled.plus(container.push(child.into()));
            }
        }
    }

    /// Ends the innermost container.
    #[inline]
    pub fn close(&mut self, mut container: Container) -> Built {
        self.depth -= 1;
        self.hashes.truncate(container.hashes);
        let len = self.text.len() - container.start;
        if !container.is_spilled && len <= FLAT_BYTES && container.precision == Precision::F64 {
            if len > 1 {
                self.text.pop();
            }
            self.text.push(if container.kind == Kind::Array {
                ']'
            } else {
                '}'
            });
            return Built(Pending::Text);
        }
        self.spill(&mut container);
        self.text.truncate(container.start);
        self.spilled = container.spilled;
        let node = match container.kind {
            Kind::Array => Node::from_items(container.items, container.precision),
            _ => Node::from_members(container.members),
        };
        let Some(text) = node.view().as_text() else {
            return Built(Pending::Tree(node));
        };
        self.text.push_str(text);
        Built(Pending::Text)
    }

    fn node(&self, value: Built, start: usize) -> Node {
        match value.0 {
            Pending::Text => Node::from_text(&self.text[start..]),
            Pending::Number(number) => number.into(),
            Pending::Tree(node) => node,
        }
    }

    fn check(&self, size: Size) -> Result<(), Error> {
        if size.text_bytes > TEXT_BYTES_MAX {
            Err(Error::TooLarge)
        } else if size.data_bytes > self.limit_bytes {
            Err(Error::NoMemory)
        } else {
            Ok(())
        }
    }

    /// Ends the document with its root.
    pub fn finish(self, root: Built) -> Result<Parsed, Error> {
        let node = self.node(root, 0);
        self.check(node.size())?;
        Ok(Parsed {
            node,
            depth: self.deepest,
        })
    }
}

impl Container {
    /// Returns the size of the child.
    fn push(&mut self, child: Member) -> Size {
        if self.kind == Kind::Array {
            self.items.push_mut(child.value).size()
        } else {
            self.members.push_mut(child).size()
        }
    }
}
