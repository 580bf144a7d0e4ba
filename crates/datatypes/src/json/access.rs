//! What all JSON commands share: their arguments, their errors, and the limits of a call.

use std::collections::BTreeSet;

use base::{Db, Timestamp};
use command::argument::parse_integer;
use command::estimate::transient;
use command::reply::NO_MEMORY;
use command::{Meter, ReadContext, Reply};
use json::codec::{Parsed, text};
use json::{Error, Location, Node, Path, View, Work};
use keyspace::Keyspace;
use values::json::Document;

pub(super) type Checked<T> = Result<T, Reply<'static>>;

pub(super) const NO_KEY: Reply<'static> =
    Reply::refusal("ERR could not perform this operation on a key that doesn't exist");
pub(super) const NO_PATH: Reply<'static> = Reply::refusal("ERR Path does not exist");
pub(super) const NO_ARRAY: Reply<'static> =
    Reply::refusal("ERR Path does not exist or not an array");
pub(super) const NOT_A_STRING: Reply<'static> =
    Reply::refusal("WRONGTYPE wrong type of path value - expected string");

/// The path of a call that has none.
pub(super) const ROOT: &[u8] = b".";

pub(super) fn refusal(error: Error) -> Reply<'static> {
    match error {
        Error::NoMemory => NO_MEMORY,
        Error::Malformed(text) => Reply::error(text),
        other => Reply::error(format_args!("ERR {other}")),
    }
}

pub(super) fn utf8(arg: &[u8]) -> Checked<&str> {
    str::from_utf8(arg).map_err(|_| Reply::refusal("Couldn't parse as UTF-8 string"))
}

pub(super) fn integer(arg: &[u8]) -> Checked<i64> {
    parse_integer(arg).ok_or(Reply::refusal("Couldn't parse as integer"))
}

/// The optional path after the key.
pub(super) fn path_of<'a>(args: &[&'a [u8]]) -> &'a [u8] {
    args.get(2).copied().unwrap_or(ROOT)
}

/// An index that counts from the end if it is negative, limited to the elements.
pub(super) fn clamp(index: i64, len: usize) -> usize {
    match index {
        0.. => (index as usize).min(len.saturating_sub(1)),
        _ => len.saturating_sub(index.unsigned_abs() as usize),
    }
}

pub(super) fn by_protocol<'k>(resp2: Reply<'k>, resp3: Reply<'k>) -> Reply<'k> {
    Reply::ByProtocol(Box::new([resp2, resp3]))
}

fn document<'k>(
    keyspace: &'k Keyspace,
    db: Db,
    key: &[u8],
    now: Timestamp,
) -> Checked<Option<&'k Node>> {
    let found = keyspace.value::<Document>(db, key, now);
    let found = found.map_err(|_| Reply::refusal("Existing key has wrong Redis type"))?;
    Ok(found.map(|it| &it.root))
}

/// The work and the memory that a call has left. A script pays for the work when this is dropped.
pub(super) struct Allowance<'m> {
    pub(super) work: Work,
    pub(super) left_bytes: usize,
    meter: &'m Meter,
}

impl Drop for Allowance<'_> {
    fn drop(&mut self) {
        self.meter.add(self.work.steps(), 1);
    }
}

impl<'m> Allowance<'m> {
    pub(super) fn new(keyspace: &Keyspace, meter: &'m Meter) -> Allowance<'m> {
        Allowance {
            work: Work::default(),
            left_bytes: transient::reply_limit(keyspace),
            meter,
        }
    }

    pub(super) fn spend(&mut self, steps: usize) -> Checked<()> {
        self.work.spend(steps).map_err(refusal)
    }

    pub(super) fn take(&mut self, bytes: usize) -> Checked<()> {
        self.left_bytes = self.left_bytes.checked_sub(bytes).ok_or(NO_MEMORY)?;
        Ok(())
    }

    /// Counts an element of the reply.
    pub(super) fn element(&mut self, reply: Reply<'static>) -> Checked<Reply<'static>> {
        self.take(reply.memory_bytes()).map(|()| reply)
    }

    /// The document at a key, whose size adds to the allowed work.
    pub(super) fn open<'k>(
        &mut self,
        keyspace: &'k Keyspace,
        db: Db,
        key: &[u8],
        now: Timestamp,
    ) -> Checked<Option<&'k Node>> {
        Ok(document(keyspace, db, key, now)?
            .inspect(|it| self.work.allow_for(it.size().text_bytes)))
    }

    /// The same for a call with several keys, each of which counts once.
    pub(super) fn open_among<'k, 'a>(
        &mut self,
        keyspace: &'k Keyspace,
        key: &'a [u8],
        seen: &mut BTreeSet<&'a [u8]>,
        context: ReadContext,
    ) -> Checked<Option<&'k Node>> {
        match seen.insert(key) {
            true => self.open(keyspace, context.db, key, context.now),
            false => document(keyspace, context.db, key, context.now),
        }
    }

    /// Decodes an argument with a reader that takes a memory limit.
    pub(super) fn decode(
        &mut self,
        arg: &[u8],
        read: impl FnOnce(usize) -> Result<Parsed, Error>,
    ) -> Checked<Parsed> {
        self.work.allow_for(arg.len());
        self.spend(arg.len())?;
        let parsed = read(self.left_bytes).map_err(refusal)?;
        self.take(parsed.node.size().data_bytes).map(|()| parsed)
    }

    /// Parses a value to store.
    pub(super) fn value(&mut self, arg: &[u8]) -> Checked<Parsed> {
        let json = utf8(arg)?;
        self.decode(arg, |limit| text::read(json, None, limit))
    }

    /// Parses any other value. Only here does Redis give a syntax error a prefix.
    pub(super) fn operand(&mut self, arg: &[u8]) -> Checked<Node> {
        let json = utf8(arg)?;
        let read = |limit| match text::read(json, None, limit) {
            Err(Error::Malformed(text)) => Err(Error::Malformed(format!("ERR {text}"))),
            other => other,
        };
        Ok(self.decode(arg, read)?.node)
    }

    pub(super) fn path(&mut self, arg: &[u8]) -> Checked<Path> {
        self.spend(2 * arg.len())?;
        Path::parse(utf8(arg)?).map_err(refusal)
    }

    /// The same where Redis ignores a path with a syntax error.
    pub(super) fn valid_path(&mut self, arg: &[u8]) -> Checked<Option<Path>> {
        self.spend(2 * arg.len())?;
        match Path::parse(utf8(arg)?) {
            Err(Error::Path(..)) => Ok(None),
            other => other.map(Some).map_err(refusal),
        }
    }

    pub(super) fn select<'k>(&mut self, root: &'k Node, path: &Path) -> Checked<Vec<View<'k>>> {
        path.select(root.view(), &mut self.work).map_err(refusal)
    }

    pub(super) fn locate<'k>(
        &mut self,
        root: &'k Node,
        path: &Path,
    ) -> Checked<Vec<(Location, View<'k>)>> {
        path.locate(root.view(), &mut self.work).map_err(refusal)
    }
}
