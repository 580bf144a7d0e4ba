//! The time, growth and reply size of JSON commands. The arguments may be malformed.
//!
//! The size of a document says little about the time of a call. So an estimate evaluates the path with a small allowance, and looks at
//! the sizes of its matches. A path that needs more is slow.

use std::any::Any;

use base::Db;
use command::Growth;
use command::argument::{has_any, parse_integer};
use command::estimate::reach::SHORT_BYTES;
use command::reply::LEAST_BYTES;
use json::{Error, Kind, Node, Operator, Path, Precision, Step, View, Work};
use keyspace::{Keyspace, ShardState};
use values::json::Document;

use super::access::{clamp, path_of};
use super::arrays::{kept, pop_arguments};
use super::output::{Format, Get};

/// The allowance of an estimate.
const TRIAL_STEPS: usize = 100_000;
/// A value of up to this size is expected to at most double its document.
const SHORT_VALUE_BYTES: usize = 256;
/// The effort of a step, and of parsing or scanning a byte.
const STEP: usize = 4;
/// The effort of changing, printing or freeing a node.
const NODE: usize = 64;
/// The effort of a call that needs the worker.
const SLOW: usize = 2 * SHORT_BYTES;
/// A smaller document is not worth a look at a definite path.
const SMALL_BYTES: usize = 4 << 10;
/// The growth by a longer argument is predicted: a short number takes 12 times its text in a large array.
const LONG_BYTES: usize = 64 << 10;
/// More elements than any reply has, so that only running the call bounds it.
const UNBOUNDED: usize = 1 << 32;

/// What a command does with each match.
#[derive(Clone, Copy)]
pub(super) enum Touch {
    Look,
    Scan,
    Replace,
    Merge,
    /// Its values follow that many other arguments.
    Insert(usize),
    Trim,
    Calculate(Operator),
}

/// Unlike a command, it does not count as a use of the key.
fn stored<'k>(keyspace: &'k Keyspace, db: Db, key: &[u8]) -> Option<View<'k>> {
    let keyspace::View::Extension(value) = keyspace.view(keyspace.entry(db, key)?) else {
        return None;
    };
    Some((value as &dyn Any).downcast_ref::<Document>()?.root.view())
}

/// A quick test that holds for every path with several possible matches, and for few others.
fn is_indefinite(path: &[u8]) -> bool {
    let is_slice = |pair: &[u8]| pair[1] == b':' && matches!(pair[0], b'[' | b' ' | b'0'..=b'9');
    path.iter().any(|it| matches!(it, b'*' | b'?' | b','))
        || path.windows(2).any(|it| it == b".." || is_slice(it))
}

/// Whether a path may take far more than a few passes over a document.
fn may_multiply(path: &[u8]) -> bool {
    let count = |part: &[u8]| path.windows(part.len()).filter(|it| *it == part).count();
    let unions = || {
        path.split(|it| *it == b'[')
            .filter(|it| it.contains(&b','))
            .count()
    };
    is_indefinite(path)
        && (path.len() > 256
            || count(b"=~") > 0
            || path[1..].contains(&b'$')
            || count(b"..") + unions() > 1)
}

fn select<'k>(root: View<'k>, path: &[u8], work: &mut Work) -> Result<Vec<View<'k>>, Error> {
    match str::from_utf8(path).map(Path::parse) {
        Ok(Ok(path)) => path.select(root, work),
        _ => Ok(Vec::new()),
    }
}

fn of_path(root: Option<View<'_>>, path: &[u8], of_match: impl Fn(View<'_>) -> usize) -> usize {
    // An earlier command of a transaction may replace the document, so a trial proves little about these.
    if may_multiply(path) {
        return SLOW;
    }
    let Some(root) = root else {
        return LONG_BYTES * usize::from(is_indefinite(path));
    };
    if Path::is_root(path) {
        return of_match(root);
    }
    if root.size().text_bytes <= SMALL_BYTES && !is_indefinite(path) {
        return of_match(root).max(root.size().text_bytes);
    }
    let mut work = Work::within(TRIAL_STEPS);
    select(root, path, &mut work).map_or(SLOW, |matches| {
        STEP * work.steps() + sum(matches.into_iter().map(of_match))
    })
}

/// Stops once the call is slow.
fn sum(mut efforts: impl Iterator<Item = usize>) -> usize {
    let add = |sum: usize, effort| sum.checked_add(effort).filter(|it| *it < SLOW);
    efforts.try_fold(0, add).unwrap_or(SLOW)
}

/// The effort of printing or freeing a value.
fn whole(view: View<'_>) -> usize {
    let size = view.size();
    NODE * size.nodes + size.text_bytes / 4
}

/// The effort of freeing what a merge patch replaces.
fn merged(target: View<'_>, patch: View<'_>) -> usize {
    if target.kind() != Kind::Object || patch.kind() != Kind::Object || target.as_text().is_some() {
        return whole(target);
    }
    sum(patch.children().filter_map(|it| {
        Some(merged(
            target.at(&[Step::Member((*it.name()).into())])?,
            it.value,
        ))
    }))
}

/// The effort of `key [path [argument ...]]`, with `per_match` more for each match.
fn of_call(keyspace: &Keyspace, db: Db, args: &[&[u8]], touch: Touch, per_match: usize) -> usize {
    let root = args.first().and_then(|key| stored(keyspace, db, key));
    let (path, rest) = (
        args.get(1).copied().unwrap_or(b"."),
        args.get(2..).unwrap_or_default(),
    );
    let value = rest.first().copied().unwrap_or_default();
    let patch = || json::codec::text::read(str::from_utf8(value).ok()?, None, LONG_BYTES).ok();
    let overflows = |view: View<'_>, operator| {
        let result = view
            .number()?
            .apply(operator, patch()?.node.view().number()?)
            .ok()?;
        Some(view.precision().round(result.to_f64()).is_none())
    };
    let of_match = |view: View<'_>| match touch {
        Touch::Replace | Touch::Merge
            if view.kind() == Kind::Number && view.must_unpack_for(value) =>
        {
            root.map_or(0, whole)
        }
        Touch::Insert(skip) if rest.iter().skip(skip).any(|it| view.must_unpack_for(it)) => {
            whole(view)
        }
        Touch::Calculate(operator)
            if view.precision() != Precision::F64 && overflows(view, operator) == Some(true) =>
        {
            root.map_or(0, whole)
        }
        Touch::Look | Touch::Insert(_) | Touch::Calculate(_) => STEP * view.scan_steps(),
        Touch::Scan => 2 * STEP * view.size().text_bytes,
        Touch::Merge if view.as_text().is_none() && value.len() <= LONG_BYTES => {
            merged(view, patch().map_or(Node::NULL, |it| it.node).view())
        }
        Touch::Replace | Touch::Merge => whole(view),
        Touch::Trim => {
            let ([start, stop], len) = (
                [0, 1].map(|at| rest.get(at).and_then(|it| parse_integer(it))),
                view.len(),
            );
            (len - kept(start.unwrap_or(0), stop.unwrap_or(0), len).len())
                * (8 * NODE + whole(view) / len.max(1))
        }
    };
    let bytes: usize = args.iter().map(|it| it.len()).sum();
    // JSON.STRAPPEND without a path has its string there.
    let of_scalar = root.filter(|it| it.kind() == Kind::String).map_or(0, whole);
    STEP * bytes + of_scalar + of_path(root, path, |view| per_match + bytes + of_match(view))
}

pub(super) fn of_read(args: &[&[u8]], state: &ShardState, db: Db, touch: Touch) -> usize {
    of_call(state, db, &args[1..], touch, 0)
}

pub(super) fn of_write(args: &[&[u8]], state: &ShardState, db: Db, touch: Touch) -> usize {
    of_call(state, db, &args[1..], touch, 8 * NODE)
}

pub(super) fn of_mset(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    sum(args[1..]
        .chunks(3)
        .map(|triple| of_call(state, db, triple, Touch::Replace, 8 * NODE)))
}

pub(super) fn of_pop(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let Ok((_, path, index)) = pop_arguments(args) else {
        return 0;
    };
    of_path(stored(state, db, args[1]), path, |array| {
        let element = array.children_from(clamp(index, array.len())).next();
        8 * NODE + element.map_or(0, |it| STEP * it.value.size().text_bytes)
    })
}

pub(super) fn of_get(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let (root, mut call) = (stored(state, db, args[1]), Get::default());
    if args.len() <= 3 && !has_any(&args[2..], &["noescape"]) {
        return of_path(root, path_of(args), whole);
    }
    if call.parse(&args[2..]).is_err() {
        return 0;
    }
    let spacing = 8 * call.style.indent.len() + call.style.newline.len() + call.style.space.len();
    let of_match = |view: View<'_>| match (spacing, call.format) {
        (0, Format::Text) => whole(view),
        _ => view
            .size()
            .text_bytes
            .saturating_mul(2 * STEP + spacing)
            .min(SLOW),
    };
    sum(call
        .paths()
        .iter()
        .map(|path| of_path(root, path, of_match)))
}

pub(super) fn of_mget(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let (keys, path) = (&args[1..args.len() - 1], args[args.len() - 1]);
    sum(keys
        .iter()
        .map(|key| path.len() + of_path(stored(state, db, key), path, whole)))
}

pub(super) fn may_match_many(args: &[&[u8]]) -> bool {
    is_indefinite(path_of(args))
}

/// Descents and unions can repeat values, and options can add any amount of white space.
pub(super) fn padding_of_read(args: &[&[u8]]) -> usize {
    let repeats = |arg: &&[u8]| arg.contains(&b',') || arg.windows(2).any(|it| it == b"..");
    UNBOUNDED
        * usize::from(
            args[2..].iter().any(repeats) || has_any(&args[2..], &["indent", "newline", "space"]),
        )
}

/// Filters, descents and unions can multiply the work of a read.
pub(super) fn unpredicted_of_read(args: &[&[u8]]) -> usize {
    let has_filter = args[2..].iter().any(|arg| arg.contains(&b'?'));
    usize::MAX * usize::from(has_filter || padding_of_read(args) > 0)
}

pub(super) fn unpredicted_of_write<'a>(paths: impl IntoIterator<Item = &'a [u8]>) -> usize {
    usize::MAX * usize::from(paths.into_iter().any(is_indefinite))
}

pub(super) fn padding_of_write(args: &[&[u8]]) -> usize {
    UNBOUNDED * usize::from(may_match_many(args))
}

pub(super) const GROWTH: Growth = Growth::AddsIf(
    |args| amplifies(&args[1..]),
    |args, keyspace, db| growth(keyspace, db, &args[1..], &mut growth_work(args)),
);

pub(super) const GROWTH_OF_MSET: Growth = Growth::AddsIf(
    |args| args[1..].chunks(3).any(amplifies),
    |args, keyspace, db| {
        let mut work = growth_work(args);
        args[1..]
            .chunks(3)
            .map(|triple| growth(keyspace, db, triple, &mut work))
            .sum()
    },
);

/// Whether `key path value ...` may add far more than its length.
fn amplifies(args: &[&[u8]]) -> bool {
    args.len() > 2
        && (is_indefinite(args[1]) || args.iter().map(|it| it.len()).sum::<usize>() > LONG_BYTES)
}

/// The allowance of a prediction, which is part of the format. A long value is worth a longer count.
fn growth_work(args: &[&[u8]]) -> Work {
    let is_long = args.iter().any(|it| it.len() > SHORT_VALUE_BYTES / 2);
    Work::within(if is_long { 1_000_000 } else { 100_000 })
}

/// About what it adds. If the matches take too long to count, it is at most what the handler may add without a look at the free memory.
fn growth(keyspace: &Keyspace, db: Db, args: &[&[u8]], work: &mut Work) -> usize {
    let [key, path, values @ ..] = args else {
        return 0;
    };
    let each: usize = values
        .iter()
        .map(|it| json::codec::text::expected_bytes(it))
        .sum();
    each.max(
        stored(keyspace, db, key).map_or(0, |root| match select(root, path, work) {
            Ok(matches) => each * matches.len(),
            Err(_) if each <= SHORT_VALUE_BYTES => root.size().data_bytes.min(LEAST_BYTES),
            Err(_) => each.saturating_mul(root.tokens_max()).min(LEAST_BYTES),
        }),
    )
}
