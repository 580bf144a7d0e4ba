//! JSON documents as values: an adapter for the crate `json`, and the RDB type `ReJSON-RL`.
//!
//! | version | body |
//! | --- | --- |
//! | 0 | a tree of tagged fields |
//! | 2 | JSON text; then 0, or 1 and two strings that name an index |
//! | 3 | JSON text |
//! | 4 | CBOR |

use std::sync::Arc;

use base::defrag::{Defrag, Walk};
use base::{Feature, Format};
use json::codec::pieces::{self, Loader};
use json::codec::{Builder, Built, cbor, text};
use json::{Error, Kind, Node, Number, Numbers};
use rdb::{Corrupt, Field, Reader, TypeTag, Writer};

use crate::{Position, Value, ValueType};

/// Its row in [`TYPES`](crate::TYPES).
pub static TYPE: ValueType = ValueType {
    id: 1,
    name: "ReJSON-RL",
    encoding: "raw",
    feature: Feature::ExtensionTypes,
    module: Some(("ReJSON", 80800)),
    category: "json",
    rdb_tag: TypeTag::Module(*b"ReJSON-RL"),
    empty: || {
        Box::new(Document {
            root: Node::NULL,
            loader: Some(Arc::default()),
        })
    },
    read_rdb,
};

const MALFORMED: Corrupt = Corrupt("a JSON document is malformed");

/// A JSON document.
#[derive(Clone)]
pub struct Document {
    /// Its value.
    pub root: Node,
    /// Present until its last piece has been read.
    loader: Option<Arc<Loader>>,
}

impl Document {
    /// A value that a key can hold.
    pub fn boxed(root: Node) -> Box<dyn Value> {
        Box::new(Document { root, loader: None })
    }

    fn loader_bytes(&self) -> usize {
        8 + self.loader.as_ref().map_or(0, |it| it.memory_bytes())
    }
}

impl Value for Document {
    fn value_type(&self) -> &'static ValueType {
        &TYPE
    }

    fn share(&self) -> Box<dyn Value> {
        Box::new(self.clone())
    }

    fn defrag_parts(&mut self, walk: &mut Walk<'_>) {
        self.root.defrag(walk);
    }

    fn is_vacant(&self) -> bool {
        self.loader.is_some()
    }

    fn count(&self) -> usize {
        self.root.view().tokens_max()
    }

    fn memory_bytes(&self) -> usize {
        self.root.size().memory_bytes + self.loader_bytes()
    }

    fn data_bytes(&self) -> usize {
        self.root.size().data_bytes + self.loader_bytes()
    }

    fn write_piece(&self, from: Position, until: usize, out: &mut Vec<u8>) -> Option<Position> {
        pieces::write(&self.root, from.0, until, out).map(|next| (next, 0))
    }

    fn read_piece(&mut self, piece: &[u8]) -> Result<(), &'static str> {
        let loader = self
            .loader
            .as_mut()
            .ok_or("a JSON document has too many records")?;
        if let Some(root) = Arc::make_mut(loader).read(piece)? {
            *self = Document { root, loader: None };
        }
        Ok(())
    }

    /// Version 3, which older servers read too, unless Redis would read another document from the text.
    fn write_rdb(&self) -> Writer {
        let view = self.root.view();
        let text =
            (view.size().typed_arrays == 0 && text::keeps_floats(view)).then(|| view.to_text());
        let mut binary = Vec::new();
        let (version, body) = match &text {
            Some(text) => (3, text.as_bytes()),
            None => {
                cbor::write(view, &mut binary);
                (4, &binary[..])
            }
        };
        let mut writer = Writer::tagged(TYPE.rdb_tag, version);
        writer.field(Field::String).string(body);
        writer.field(Field::End);
        writer
    }
}

fn corrupt<T>(result: Result<T, Error>) -> Result<T, Corrupt> {
    result.map_err(|error| match error {
        Error::NoMemory | Error::TooLarge => rdb::TOO_LARGE,
        _ => MALFORMED,
    })
}

fn read_rdb(
    body: &mut Reader<'_>,
    version: u16,
    limit_bytes: usize,
    format: Format,
) -> Result<Box<dyn Value>, Corrupt> {
    let parsed = corrupt(match version {
        0 => {
            let mut builder = Builder::new(limit_bytes);
            let root = read_tree(body, &mut builder)?;
            builder.finish(root)
        }
        2 | 3 => {
            let bytes = body.field(Field::String)?.string()?;
            let text = str::from_utf8(&bytes).map_err(|_| MALFORMED)?;
            let canonical = || text::read_canonical(text, limit_bytes);
            let any = |numbers| text::read_with(numbers, text, None, limit_bytes);
            // With exact numbers, both readers give the same document if they accept a text, and the general one is faster.
            match Numbers::of(format) {
                Numbers::Exact => any(Numbers::Exact).or_else(|error| canonical().ok_or(error)),
                Numbers::Rounded => canonical().map_or_else(|| any(Numbers::Rounded), Ok),
            }
        }
        4 => cbor::read(&body.field(Field::String)?.string()?, limit_bytes),
        _ => return Err(Corrupt("a JSON document has an unknown encoding version")),
    })?;
    if version == 2 && body.field(Field::Integer)?.length()? > 0 {
        body.field(Field::String)?.string()?;
        body.field(Field::String)?.string()?;
    }
    body.field(Field::End)?;
    Ok(Document::boxed(parsed.node))
}

/// Reads a value of version 0.
fn read_tree(body: &mut Reader<'_>, builder: &mut Builder) -> Result<Built, Corrupt> {
    const MEMBER: u64 = 0x80;
    let integer = |body: &mut Reader<'_>| body.field(Field::Integer)?.length();
    let string = |body: &mut Reader<'_>, builder: &mut Builder| {
        let bytes = body.field(Field::String)?.string()?;
        corrupt(builder.string(str::from_utf8(&bytes).map_err(|_| MALFORMED)?))
    };
    let kind = match integer(body)? {
        0x01 => return Ok(builder.literal(None)),
        0x02 => return string(body, builder),
        0x04 => {
            return corrupt(Built::number(Number::Float(
                body.field(Field::Double)?.double()?,
            )));
        }
        0x08 => return corrupt(Built::number(Number::Integer(integer(body)? as i64))),
        0x10 => {
            return Ok(
                builder.literal(Some(body.field(Field::String)?.string()?.starts_with(b"1")))
            );
        }
        0x20 => Kind::Object,
        0x40 => Kind::Array,
        _ => return Err(MALFORMED),
    };
    let mut container = corrupt(builder.open(kind))?;
    for _ in 0..integer(body)? {
        if kind == Kind::Object {
            if integer(body)? != MEMBER {
                return Err(MALFORMED);
            }
            let name = string(body, builder)?;
            builder.name(&mut container, name);
        }
        let child = read_tree(body, builder)?;
        corrupt(builder.add(&mut container, child))?;
    }
    Ok(builder.close(container))
}
