//! Estimates the time, memory growth and reply size of JSON commands before they run. The arguments may be malformed.
//!
//! The size of a document says little about the time of a call. So an estimate evaluates the path within `TRIAL_STEPS` steps, and looks at
//! the sizes of its matches. If the path needs more steps, the call counts as slow and runs on a worker thread.
//!
//! *Effort* is estimated time, in units of one byte read. A path is *definite* if it names a single location. It is *indefinite* if it can
//! match several: with a wildcard, a filter, a slice, a recursive descent (`..`) or a union (`[a,b]`).

use std::any::Any;

use base::Db;
use command_spec::Growth;
use command_spec::argument::{has_any, parse_integer};
use command_spec::estimate::reach::SHORT_BYTES;
use command_spec::reply::LEAST_BYTES;
use extension_types::json::Document;
use json::{Error, Kind, Node, Operator, Path, Precision, Step, View, Work};
use keyspace::{Keyspace, ShardState};

use super::access::{clamp, path_of};
use super::arrays::{kept, pop_arguments};
use super::output::{Format, Get};

/// The most steps that a time estimate spends on evaluating a path.
const TRIAL_STEPS: usize = 100_000;
/// A recursive descent from the root of a document with more nodes counts as slow. Its trial would take about as long as the call.
const DESCENT_NODES: usize = 2000;
/// If `growth` cannot count a path's matches, it assumes that writing a value of up to this size at most doubles the document.
const SHORT_VALUE_BYTES: usize = 256;
/// The effort of one `Work` step, and of parsing or scanning a byte.
const STEP: usize = 4;
/// The effort of changing, printing or freeing a node.
const NODE: usize = 64;
/// An effort high enough to move a call to a worker thread.
const SLOW: usize = 2 * SHORT_BYTES;
/// For a document up to this size, the estimate does not evaluate a definite path.
const SMALL_BYTES: usize = 4 << 10;
/// Up to this size, it does not evaluate a path of names, indexes, wildcards and slices either, because that would double its time.
const MEDIUM_BYTES: usize = 32 << 10;
/// It then assumes one match for this many bytes of the document, if the call would be short with any number of matches.
const BYTES_PER_MATCH: usize = 32;
/// If a write's arguments are longer than this, its growth is predicted rather than taken to be their length. In a large array, a short
/// number takes 12 times as much memory as its text.
const LONG_BYTES: usize = 64 << 10;
/// A number of reply elements above that of any real reply. It means that the reply's size is known only by running the call.
const UNBOUNDED: usize = 1 << 32;

/// The operation that a command performs on each match.
#[derive(Clone, Copy)]
pub(super) enum Touch {
    Look,
    Scan,
    Replace,
    Merge,
    /// Inserts values. The number is that of the arguments between the path and the values.
    Insert(usize),
    Trim,
    Calculate(Operator),
}

/// The document at `key`. This lookup does not count as an access.
fn stored<'k>(keyspace: &'k Keyspace, db: Db, key: &[u8]) -> Option<View<'k>> {
    let keyspace::View::Extension(value) = keyspace.view(keyspace.entry(db, key)?) else {
        return None;
    };
    Some((value as &dyn Any).downcast_ref::<Document>()?.root.view())
}

/// Whether a path may be indefinite, without parsing it. True for every indefinite path, and for a few definite ones.
fn is_indefinite(path: &[u8]) -> bool {
    let is_slice = |pair: &[u8]| pair[1] == b':' && matches!(pair[0], b'[' | b' ' | b'0'..=b'9');
    path.iter().any(|it| matches!(it, b'*' | b'?' | b','))
        || path.windows(2).any(|it| it == b".." || is_slice(it))
}

/// Whether a path may visit a value more than once: by a filter, a union or a recursive descent.
fn may_revisit(path: &[u8]) -> bool {
    path.iter().any(|it| matches!(it, b'?' | b',')) || path.windows(2).any(|it| it == b"..")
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
    // Assume the worst for such a path. An earlier command of a transaction may replace the document, so being fast on the current document
    // would prove little.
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
    let text_bytes = root.size().text_bytes;
    if text_bytes <= MEDIUM_BYTES && is_indefinite(path) && !may_revisit(path) {
        let (walk, each) = (
            2 * STEP * text_bytes + of_match(root),
            of_match(Node::NULL.view()),
        );
        // A match takes at least two bytes.
        if walk + text_bytes / 2 * each < SHORT_BYTES {
            return walk + text_bytes / BYTES_PER_MATCH * each;
        }
    }
    if path.starts_with(b"$..") && root.size().nodes > DESCENT_NODES {
        return SLOW;
    }
    let mut work = Work::within(TRIAL_STEPS);
    select(root, path, &mut work).map_or(SLOW, |matches| {
        STEP * work.steps() + sum(matches.into_iter().map(of_match))
    })
}

/// Sums efforts, stopping at [`SLOW`].
fn sum(mut efforts: impl Iterator<Item = usize>) -> usize {
    let add = |sum: usize, effort| sum.checked_add(effort).filter(|it| *it < SLOW);
    efforts.try_fold(0, add).unwrap_or(SLOW)
}

/// The effort of printing or freeing a value.
fn whole(view: View<'_>) -> usize {
    let size = view.size();
    NODE * size.nodes + size.text_bytes / 4
}

/// The effort of looking at a value. A string knows its length, but an append copies it if it is shared.
fn looked_at(view: View<'_>) -> usize {
    match view.kind() {
        Kind::String => STEP * Work::VISIT + view.size().text_bytes / 16,
        _ => STEP * view.scan_steps(),
    }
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

/// The effort of a call whose arguments after the name are `key [path [argument ...]]`. Each match adds `per_match` to it.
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
            .apply(
                operator,
                patch()?.node.view().number()?,
                json::Numbers::Exact,
            )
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
        Touch::Look | Touch::Insert(_) | Touch::Calculate(_) => looked_at(view),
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
    // JSON.STRAPPEND without a path appends to the root, and `path` then holds the string to append. So always count a root that is a
    // string.
    let of_scalar = root
        .filter(|it| it.kind() == Kind::String)
        .map_or(0, looked_at);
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

/// The most reply elements that a read may return beyond the stored data (`Spec::padding`). That is `UNBOUNDED` if a recursive descent or a
/// union can match a value repeatedly, or if formatting options can add any amount of white space, and 0 otherwise.
pub(super) fn padding_of_read(args: &[&[u8]]) -> usize {
    let repeats = |arg: &&[u8]| arg.contains(&b',') || arg.windows(2).any(|it| it == b"..");
    UNBOUNDED
        * usize::from(
            args[2..].iter().any(repeats) || has_any(&args[2..], &["indent", "newline", "space"]),
        )
}

/// The `Spec::unpredicted` of a read: `usize::MAX` if only running the call shows whether it stays within the limits, and 0 otherwise.
/// Filters, recursive descents and unions can multiply its work, and formatting options can enlarge its reply.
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
    |args, keyspace, db| growth(keyspace, db, &args[1..], &mut growth_work(keyspace, args)),
);

pub(super) const GROWTH_OF_MSET: Growth = Growth::AddsIf(
    |args| args[1..].chunks(3).any(amplifies),
    |args, keyspace, db| {
        let mut work = growth_work(keyspace, args);
        args[1..]
            .chunks(3)
            .map(|triple| growth(keyspace, db, triple, &mut work))
            .sum()
    },
);

/// Whether a write with the arguments `key path value ...` may add far more memory than the length of those arguments.
fn amplifies(args: &[&[u8]]) -> bool {
    args.len() > 2
        && (is_indefinite(args[1]) || args.iter().map(|it| it.len()).sum::<usize>() > LONG_BYTES)
}

/// The steps that `growth` may spend on counting a path's matches. All replicas must predict the same growth, so changing these numbers
/// needs a new log format. A long value gets more steps, because each match then adds more memory.
fn growth_work(keyspace: &Keyspace, args: &[&[u8]]) -> Work {
    let is_long = args.iter().any(|it| it.len() > SHORT_VALUE_BYTES / 2);
    let mut work = Work::within(if is_long { 1_000_000 } else { 100_000 });
    work.numbers = json::Numbers::of(keyspace.format());
    work
}

/// The approximate bytes that a call adds. If `work` runs out before the matches are counted, the result is a guess capped at
/// `LEAST_BYTES`, the memory that a handler may use however full the shard is.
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
