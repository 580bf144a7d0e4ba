//! Argument parsing, errors and per-call limits, shared by all JSON commands.

use std::collections::BTreeSet;

use base::{Db, Feature, Timestamp};
use command_spec::argument::parse_integer;
use command_spec::estimate::transient;
use command_spec::meter::TOO_MUCH_WORK;
use command_spec::reply::NO_MEMORY;
use command_spec::{Meter, ReadContext, Reply};
use extension_types::json::Document;
use json::codec::{Parsed, text};
use json::{Error, Location, Node, Numbers, Path, View, Work};
use keyspace::Keyspace;

pub(super) type Checked<T> = Result<T, Reply<'static>>;

pub(super) const NO_KEY: Reply<'static> =
    Reply::refusal("ERR could not perform this operation on a key that doesn't exist");
pub(super) const NO_PATH: Reply<'static> = Reply::refusal("ERR Path does not exist");
pub(super) const NO_ARRAY: Reply<'static> =
    Reply::refusal("ERR Path does not exist or not an array");
pub(super) const NOT_A_STRING: Reply<'static> =
    Reply::refusal("WRONGTYPE wrong type of path value - expected string");

/// The default path: the root, in the legacy syntax.
pub(super) const ROOT: &[u8] = b".";

pub(super) fn refusal(error: Error) -> Reply<'static> {
    match error {
        Error::NoMemory => NO_MEMORY,
        Error::OutOfWork => TOO_MUCH_WORK,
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

/// Resolves an array index, which counts from the end if it is negative, and clamps it to the valid indexes of `len` elements.
pub(super) fn clamp(index: i64, len: usize) -> usize {
    match index {
        0.. => (index as usize).min(len.saturating_sub(1)),
        _ => len.saturating_sub(index.unsigned_abs() as usize),
    }
}

pub(super) fn by_protocol<'k>(resp2: Reply<'k>, resp3: Reply<'k>) -> Reply<'k> {
    Reply::ByProtocol(Box::new([resp2, resp3]))
}

pub(super) fn document<'k>(
    keyspace: &'k Keyspace,
    db: Db,
    key: &[u8],
    now: Timestamp,
) -> Checked<Option<&'k Node>> {
    let found = keyspace.value::<Document>(db, key, now);
    let found = found.map_err(|_| Reply::refusal("Existing key has wrong Redis type"))?;
    Ok(found.map(|it| &it.root))
}

/// The number of `Meter` steps charged against the request's limit for one step that the `json` crate counts in [`Work`].
const STEP_WEIGHT: u64 = 2;
/// The approximate steps per byte of one pass over a document or value. A command may make one such pass without spending from the
/// request's limit.
const PASS_STEPS: usize = 4;
/// The step limit of a command before format 5: a fixed amount, and an amount per byte of its documents and values.
const FORMAT4_STEPS: (usize, usize) = (32_000_000, 32);

/// The steps and the memory that a call may still use. Dropping it reports the steps and the memory used to the request's `Meter`.
pub(super) struct Allowance<'m> {
    pub(super) work: Work,
    pub(super) left_bytes: usize,
    taken_bytes: usize,
    /// The steps that are not charged to the request; `None` before format 5.
    free_steps: Option<usize>,
    meter: &'m Meter,
}

impl Drop for Allowance<'_> {
    fn drop(&mut self) {
        let steps = self.work.steps();
        let spent = self.free_steps.map_or(0, |free| steps.saturating_sub(free));
        self.meter.hold(self.taken_bytes + self.work.held_bytes());
        self.meter.add(steps, 1);
        self.meter.settle(spent as u64 * STEP_WEIGHT);
    }
}

impl<'m> Allowance<'m> {
    pub(super) fn new(keyspace: &Keyspace, meter: &'m Meter) -> Allowance<'m> {
        let (left, left_bytes) = (meter.left(keyspace), transient::reply_limit(keyspace));
        let mut work = left.map_or(Work::within(FORMAT4_STEPS.0), |left| {
            Work::by_time((left / STEP_WEIGHT) as usize)
        });
        work.numbers = Numbers::of(keyspace.format());
        Allowance {
            work: match keyspace.format().has(Feature::MemoryCharges) {
                true => work.holding(left_bytes),
                false => work,
            },
            left_bytes,
            taken_bytes: 0,
            free_steps: left.map(|_| 0),
            meter,
        }
    }

    fn allow_for(&mut self, text_bytes: usize) {
        let Some(free) = &mut self.free_steps else {
            return self.work.allow(FORMAT4_STEPS.1 * text_bytes);
        };
        *free += PASS_STEPS * text_bytes;
        self.work.allow(PASS_STEPS * text_bytes);
    }

    pub(super) fn spend(&mut self, steps: usize) -> Checked<()> {
        self.work.spend(steps).map_err(refusal)
    }

    pub(super) fn take(&mut self, bytes: usize) -> Checked<()> {
        self.left_bytes = self.left_bytes.checked_sub(bytes).ok_or(NO_MEMORY)?;
        self.taken_bytes += bytes;
        Ok(())
    }

    /// Records that the command's temporary copies take `bytes` in total, and fails if that exceeds the memory limit of `work`. Only the
    /// largest total of all calls is reported to the `Meter`.
    pub(super) fn hold(&mut self, bytes: usize) -> Checked<()> {
        self.work.hold(bytes).map_err(refusal)
    }

    /// Deducts the memory of a reply element from `left_bytes`, and returns the element.
    pub(super) fn element(&mut self, reply: Reply<'static>) -> Checked<Reply<'static>> {
        self.take(reply.memory_bytes()).map(|()| reply)
    }

    /// Looks up the document at a key, and raises the call's step limit in proportion to the document's size.
    pub(super) fn open<'k>(
        &mut self,
        keyspace: &'k Keyspace,
        db: Db,
        key: &[u8],
        now: Timestamp,
    ) -> Checked<Option<&'k Node>> {
        Ok(document(keyspace, db, key, now)?.inspect(|it| self.allow_for(it.size().text_bytes)))
    }

    /// Like [`Allowance::open`], for a call with several keys. A key that is named repeatedly raises the step limit only once.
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

    /// Decodes an argument by calling `read` with the memory that is left, and charges the steps and the memory of the result.
    pub(super) fn decode(
        &mut self,
        arg: &[u8],
        read: impl FnOnce(usize) -> Result<Parsed, Error>,
    ) -> Checked<Parsed> {
        self.allow_for(arg.len());
        self.spend(arg.len())?;
        let parsed = read(self.left_bytes).map_err(refusal)?;
        self.take(parsed.node.size().data_bytes).map(|()| parsed)
    }

    /// Parses a value to store.
    pub(super) fn value(&mut self, arg: &[u8]) -> Checked<Parsed> {
        let (json, numbers) = (utf8(arg)?, self.work.numbers);
        self.decode(arg, |limit| text::read_with(numbers, json, None, limit))
    }

    /// Parses a JSON argument that is only an operand, such as an increment or a value to search for. Redis prefixes the syntax errors of
    /// operands with `ERR`, but not those of values to store.
    pub(super) fn operand(&mut self, arg: &[u8]) -> Checked<Node> {
        let (json, numbers) = (utf8(arg)?, self.work.numbers);
        let read = |limit| match text::read_with(numbers, json, None, limit) {
            Err(Error::Malformed(text)) => Err(Error::Malformed(format!("ERR {text}"))),
            other => other,
        };
        Ok(self.decode(arg, read)?.node)
    }

    pub(super) fn path(&mut self, arg: &[u8]) -> Checked<Path> {
        self.spend(2 * arg.len())?;
        Path::parse(utf8(arg)?).map_err(refusal)
    }

    /// Parses a path, for commands in which Redis ignores a path with a syntax error.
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
