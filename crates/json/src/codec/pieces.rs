//! The encoding for snapshots, which can be written and read in pieces: one record for each node, parents first.
//!
//! In an object, a record starts with the escaped name behind its length. Then comes a varint, `8 * n + tag`:
//!
//! | tag | node | `n` |
//! | --- | --- | --- |
//! | 0 to 3 | an array of the precision F16, BF16, F32 or F64 | its length |
//! | 4 | an object | its length |
//! | 5 | canonical text, which follows | its length |
//! | 6 | a float, whose bits follow, little-endian | its precision, 0 to 3 |

use std::ops::ControlFlow;

use base::varint;

use super::text::read_canonical;
use crate::document::{Member, Name, Node, Seen, View};
use crate::limits::{DEPTH_MAX, TEXT_BYTES_MAX};
use crate::number::Number;
use crate::precision::Precision;
use crate::text::unescape;

const OBJECT: usize = 4;
const TEXT: usize = 5;
const FLOAT: usize = 6;

/// About how far a piece runs past its size. It ends at a record that its hash selects, so that the smallest pieces of two versions of
/// a document are mostly equal, also after an insertion.
const RUN_BYTES: usize = 256;

/// Appends records from that number on, at least until `out` has `until` bytes. Returns the number of the next, if any.
pub fn write(root: &Node, from: usize, until: usize, out: &mut Vec<u8>) -> Option<usize> {
    let (nodes, until) = (root.size().nodes, until.max(out.len()));
    let mut writer = Writer {
        out,
        until,
        next: from,
    };
    let has_stopped = from < nodes && writer.node(None, root.view(), from as u32).is_break();
    Some(writer.next).filter(|next| has_stopped && *next < nodes)
}

struct Writer<'o> {
    out: &'o mut Vec<u8>,
    until: usize,
    next: usize,
}

impl Writer<'_> {
    /// Writes the records of a subtree, without the first `skip`.
    fn node(&mut self, name: Option<&str>, view: View<'_>, skip: u32) -> ControlFlow<()> {
        if skip == 0 {
            self.record(name, view)?;
        }
        let skip = skip.saturating_sub(1);
        let ((first, before), has_names) = match view.0 {
            Seen::Array(array) => (array.seek(skip), false),
            Seen::Object(object) => (object.seek(skip), true),
            _ => return ControlFlow::Continue(()),
        };
        let mut skip = skip - before;
        view.children_from(first).try_for_each(|child| {
            self.node(
                has_names.then_some(child.escaped),
                child.value,
                std::mem::take(&mut skip),
            )
        })
    }

    fn record(&mut self, name: Option<&str>, view: View<'_>) -> ControlFlow<()> {
        let (start, out) = (self.out.len(), &mut *self.out);
        if let Some(name) = name {
            varint::put_bytes(out, name.as_bytes());
        }
        let mut put = |tag: usize, n: usize, bytes: &[u8]| {
            varint::put(out, (8 * n + tag) as u64);
            out.extend_from_slice(bytes);
        };
        match view.0 {
            Seen::Array(array) => put(array.precision() as usize, array.len(), &[]),
            Seen::Object(object) => put(OBJECT, object.len(), &[]),
            Seen::Text(text) => put(TEXT, text.len(), text.as_bytes()),
            Seen::Long(string) => put(TEXT, string.text.len(), string.text.as_bytes()),
            Seen::Float(number, _) => {
                let precision = view.precision();
                let bits = precision.encode(number).to_le_bytes();
                put(FLOAT, precision as usize, &bits[..precision.bytes()]);
            }
        }
        self.next += 1;
        let is_selected =
            || xxhash_rust::xxh3::xxh3_64(&out[start..]) as usize % RUN_BYTES < out.len() - start;
        match out.len().checked_sub(self.until) {
            Some(excess) if excess >= 4 * RUN_BYTES || is_selected() => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    }
}

/// A document of which some records have been read.
#[derive(Clone, Default)]
pub struct Loader {
    open: Vec<Open>,
    bytes: usize,
}

/// A container that lacks some of its children.
#[derive(Clone)]
struct Open {
    name: Name,
    tag: usize,
    len: usize,
    items: Vec<Node>,
    members: Vec<Member>,
}

impl Loader {
    /// About the memory that it holds.
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Reads whole records. Returns the document after its last one.
    pub fn read(&mut self, mut piece: &[u8]) -> Result<Option<Node>, &'static str> {
        while !piece.is_empty() {
            match self.record(&mut piece) {
                Some(None) => {}
                Some(root) if piece.is_empty() => return Ok(root),
                _ => return Err("a record of a JSON document is malformed"),
            }
        }
        Ok(None)
    }

    fn record(&mut self, rest: &mut &[u8]) -> Option<Option<Node>> {
        let mut name = Name::default();
        if self.open.last().is_some_and(|it| it.tag == OBJECT) {
            let escaped = str::from_utf8(varint::take_bytes(rest).ok()?).ok()?;
            name = Some(Name::from(&*unescape(escaped))).filter(|it| it.0 == escaped)?;
        }
        let head = usize::try_from(varint::take(rest).ok()?).ok()?;
        let mut value = match (head % 8, head / 8) {
            (tag @ ..=OBJECT, len @ 1..TEXT_BYTES_MAX) if self.open.len() < DEPTH_MAX => {
                let (items, members) = Default::default();
                self.open.push(Open {
                    name,
                    tag,
                    len,
                    items,
                    members,
                });
                return Some(None);
            }
            (TEXT, len) => {
                let parsed =
                    read_canonical(str::from_utf8(rest.split_off(..len)?).ok()?, usize::MAX)?;
                (self.open.len() + parsed.depth <= DEPTH_MAX).then_some(parsed.node)?
            }
            (FLOAT, precision) => {
                let (precision, mut bits) = (Precision::ALL.get(precision)?, [0; 8]);
                bits[..precision.bytes()].copy_from_slice(rest.split_off(..precision.bytes())?);
                let number = precision.decode(u64::from_le_bytes(bits));
                number.is_finite().then(|| Number::Float(number).into())?
            }
            _ => return None,
        };
        self.bytes += name.0.len() + value.size().data_bytes;
        while let Some(parent) = self.open.last_mut() {
            match parent.tag {
                OBJECT => parent.members.push(Member { name, value }),
                _ => parent.items.push(value),
            }
            let Some(full) = self
                .open
                .pop_if(|it| it.members.len() + it.items.len() == it.len)
            else {
                return Some(None);
            };
            name = full.name;
            value = match full.tag {
                OBJECT => Node::from_members(full.members),
                tag => Node::from_items(full.items, Precision::ALL[tag]),
            };
        }
        (value.size().text_bytes <= TEXT_BYTES_MAX).then_some(Some(value))
    }
}
