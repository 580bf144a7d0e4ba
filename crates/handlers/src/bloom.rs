//! The `BF.*` commands.
//!
//! A filter is a list of bit arrays, called *layers*. When the last layer is full, the next new item allocates another. The records
//! (`Spec`) of most writes here do not predict that growth: a prediction would keep `BF.ADD` from sharing a cross-shard commit with other
//! commands, and would miss the items that earlier commands of a transaction add. So the handlers check the free memory themselves.
//!
//! A *probe* tests one bit. *Steps* are the units of work that a `Meter` counts while a command runs. *Cost* is the running time estimated
//! beforehand, which decides whether the command moves to a worker thread.

mod options;

use std::any::Any;

use base::{Db, Feature};
use command_spec::argument::{Outcome, is, owned, parse_integer, wrong_arity};
use command_spec::meter::TOO_MUCH_WORK;
use command_spec::reply::{LEAST_BYTES, NO_MEMORY};
use command_spec::{
    Categories, Command, Cost, Flags, Growth, KeyFlags, KeySpec, Meter, ReadContext, Reply, Spec,
    Traits, WriteContext, estimates, reads, writes,
};
use extension_types::bloom::{Bloom, Header, Refusal};
use keyspace::{Class, Keyspace};

use self::options::Options;
use crate::numbers::score::without_zeros;

const READ: Spec = Spec {
    flags: Flags::READONLY.with(Flags::MODULE).with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    categories: Categories::BLOOM,
    group: "module",
    since: "1.0.0",
    complexity: "O(K) for each item, K being the number of hashes of all layers",
    most_steps: |args, state, db, len| most_steps(stored(state, db, args[1]), args, len),
    ..Spec::EMPTY
};

const FULL: &str = "ERR non scaling filter is full";

const WRITE: Spec = Spec {
    replicated_error: Some(FULL),
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::MODULE),
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::INSERT))],
    cost: Cost::Of(estimates!(add_cost)),
    unpredicted: |args, state, db, len| unpredicted(stored(state, db, args[1]), len),
    traits: Traits::UNRESERVED,
    ..READ
};

const FAST: Categories = Categories::BLOOM.with(Categories::FAST);

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "bf.reserve",
        arity: -4,
        summary: "Creates an empty Bloom filter.",
        complexity: "O(N), N being the size of the filter",
        syntax: "key error-rate capacity [EXPANSION expansion] [NONSCALING]",
        categories: FAST,
        growth: Growth::Adds(reserve_growth),
        unpredicted: |_, _, _, _| usize::MAX,
        cost: Cost::Of(estimates!(reserve_cost)),
        ..WRITE
    }
    .command(875, writes!(reserve)),
    Spec {
        name: "bf.add",
        arity: 3,
        summary: "Adds an item to a Bloom filter, creating it if needed.",
        syntax: "key item",
        ..WRITE
    }
    .command(876, writes!(add)),
    Spec {
        name: "bf.madd",
        arity: -3,
        summary: "Adds items to a Bloom filter, creating it if needed.",
        syntax: "key item [item ...]",
        ..WRITE
    }
    .command(877, writes!(madd)),
    Spec {
        name: "bf.insert",
        arity: -4,
        summary: "Adds items to a Bloom filter, with options for creating it.",
        syntax: "key [CAPACITY capacity] [ERROR error-rate] [EXPANSION expansion] \
                 [NOCREATE] [NONSCALING] ITEMS item [item ...]",
        growth: Growth::AddsIf(may_create_large, insert_growth),
        unpredicted: |args, state, db, len| of_insert(args, state, db, |it| unpredicted(it, len)),
        most_steps: |args, state, db, len| {
            of_insert(args, state, db, |it| most_steps(it, args, len))
        },
        cost: Cost::Of(estimates!(insert_cost)),
        ..WRITE
    }
    .command(878, writes!(insert)),
    Spec {
        name: "bf.exists",
        arity: 3,
        summary: "Returns whether a Bloom filter may contain an item.",
        syntax: "key item",
        ..READ
    }
    .command(879, reads!(exists)),
    Spec {
        name: "bf.mexists",
        arity: -3,
        summary: "Returns for each item whether a Bloom filter may contain it.",
        syntax: "key item [item ...]",
        ..READ
    }
    .command(880, reads!(mexists)),
    Spec {
        name: "bf.card",
        arity: 2,
        summary: "Returns the number of items that a Bloom filter took as new.",
        complexity: "O(L), L being the number of layers",
        syntax: "key",
        categories: FAST,
        since: "2.4.4",
        ..READ
    }
    .command(881, reads!(card)),
    Spec {
        name: "bf.info",
        arity: -2,
        summary: "Returns the capacity, size and other properties of a Bloom filter.",
        complexity: "O(L), L being the number of layers",
        syntax: "key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]",
        categories: FAST,
        ..READ
    }
    .command(882, reads!(info)),
    Spec {
        name: "bf.debug",
        arity: 2,
        summary: "Describes each layer of a Bloom filter.",
        complexity: "O(L), L being the number of layers",
        syntax: "key",
        ..READ
    }
    .command(883, reads!(debug)),
    Spec {
        name: "bf.scandump",
        arity: 3,
        summary: "Returns a chunk of a Bloom filter, and the cursor of the next.",
        complexity: "O(N), N being the size of the chunk",
        syntax: "key cursor",
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::ACCESS))],
        ..READ
    }
    .command(884, reads!(scandump)),
    Spec {
        name: "bf.loadchunk",
        arity: 4,
        summary: "Loads a chunk that BF.SCANDUMP returned.",
        complexity: "O(N), N being the size of the chunk, or of the filter for the first one",
        syntax: "key cursor data",
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        growth: Growth::Adds(loadchunk_growth),
        unpredicted: |_, _, _, _| usize::MAX,
        cost: Cost::Padding,
        ..WRITE
    }
    .command(885, writes!(loadchunk)),
];

/// The longest chunk that `BF.SCANDUMP` returns.
const CHUNK_BYTES: usize = 16 << 20;
/// The cost of testing or setting one bit, which is often a cache miss.
const PROBE_COST: usize = 32;
/// In log formats before 5, the limit on the probes of one write: its number of items times the number of hashes of all layers.
const WRITE_PROBES_MAX: u64 = 1 << 30;
/// The steps of setting a bit, beyond those of testing it.
const SET_STEPS: u64 = 12;
/// `BF.MEXISTS` has the `fast` flag, so it never moves to a worker thread and must stay short. It may test this many bits, and
/// [`ITEM_PROBES`] more for each item.
const READ_PROBES: usize = 4 << 20;
/// The bits that `BF.MEXISTS` may test for each item, in addition to `READ_PROBES`. A lookup tests about two bits per layer.
const ITEM_PROBES: usize = 64;
/// An allocation up to this size is admitted without a memory check, like the arguments of a command.
const SMALL_BYTES: usize = 4 << 10;

const NOT_FOUND: Reply<'static> = Reply::refusal("ERR not found");
const TOO_MANY_ITEMS: Reply<'static> =
    Reply::refusal("ERR too many items for a Bloom filter with so many hashes; send fewer at once");
const BAD_DATA: Reply<'static> = Reply::refusal("ERR received bad data");
const TOO_LARGE: Reply<'static> =
    Reply::refusal("ERR a Bloom filter is limited to 512 MiB per layer and 4 GiB in total");

/// The most bits that a lookup tests.
fn probes(header: &Header) -> u64 {
    header.total(|layer| layer.hashes.into())
}

/// Checks that an allocation of `bytes` fits in the shard's memory, and counts its steps in `meter`.
///
/// An allocation of up to [`LEAST_BYTES`] is admitted even if it does not fit (see [`Traits::UNRESERVED`]), unless the shard's data already
/// exceeds its hard limit, `hard_bytes`, by more than `LEAST_BYTES`. Before format 5, this is the only memory check on these commands in a
/// cross-shard transaction.
fn admit(keyspace: &Keyspace, bytes: usize, meter: &Meter) -> Result<(), Reply<'static>> {
    if bytes > SMALL_BYTES && bytes >= keyspace.memory_headroom() {
        let excess = keyspace
            .data_bytes()
            .saturating_sub(keyspace.budget().hard_bytes);
        if bytes.max(excess) > LEAST_BYTES {
            return Err(NO_MEMORY);
        }
    }
    meter.bytes(bytes);
    Ok(())
}

/// The steps of testing a bit. In a large filter, that is a cache miss.
fn probe_steps(header: &Header) -> u64 {
    (header.data_bytes() as u64 >> 17).clamp(4, 24)
}

/// Enforces `WRITE_PROBES_MAX` if the current log entry's format is older than 5. Later formats limit the request's steps instead.
fn check_probes(keyspace: &Keyspace, header: &Header, items: usize) -> Result<(), Reply<'static>> {
    let is_exempt = keyspace.format().has(Feature::WorkLimit);
    match is_exempt || items as u64 * probes(&header.grown(items)) <= WRITE_PROBES_MAX {
        true => Ok(()),
        false => Err(TOO_MUCH_WORK),
    }
}

/// The steps of adding `items` items, of which `new` are not in the filter yet. `probed` is the number of bits that the caller tested to
/// find that out; adding the items tests them again.
///
/// A write cannot stop halfway, so it spends the steps in advance. At most half of the bits are set in a layer that it adds, so a lookup
/// tests about two bits of each such layer.
fn adding_steps(header: &Header, (items, new): (usize, usize), probed: usize) -> u64 {
    let grown = header.grown(new);
    let added_layers = grown.layers().len() - header.layers().len();
    let hashes = grown.layers().last().map_or(0, |it| u64::from(it.hashes));
    let tested = (probed + items * 2 * (added_layers + 1)) as u64;
    tested * probe_steps(&grown) + new as u64 * hashes * (probe_steps(&grown) + SET_STEPS)
}

fn stored<'k>(keyspace: &'k Keyspace, db: Db, key: &[u8]) -> Option<&'k Header> {
    let value = keyspace.entry(db, key)?.extension()?;
    Some((value as &dyn Any).downcast_ref::<Bloom>()?.header())
}

/// An upper bound on the steps of a call. `len` is the encoded length of all commands in the same batch, which may add items to the filter
/// first. Returns `u64::MAX`, meaning no bound, if the filter could then have more than `USUAL_PROBES` hashes.
fn most_steps(header: Option<&Header>, args: &[&[u8]], len: usize) -> u64 {
    /// A filter with the default options never has more hashes than this across all its layers.
    const USUAL_PROBES: u64 = 1024;
    /// Each new layer has one more hash, so this many layers exceed `USUAL_PROBES`.
    const LAYERS: usize = 64;
    /// The most steps that [`adding_steps`] charges for one hash of one item.
    const PROBE_STEPS: u64 = 128;
    // An encoded item takes at least two bytes, so the batch adds at most `len / 2` items.
    match header.map_or(USUAL_PROBES, |it| probes(&it.grown_within(len / 2, LAYERS))) {
        probes @ ..=USUAL_PROBES => (args.len() as u64).saturating_mul(probes * PROBE_STEPS),
        _ => u64::MAX,
    }
}

/// The memory that a call may allocate although its record does not predict it: the size of the filter's next layer, if a batch of commands
/// of `len` bytes could fill the last one. Any further layers are in proportion to the items added, unless the expansion exceeds
/// `EXPANSION_MAX`. Then the result is `usize::MAX`, meaning no bound.
fn unpredicted(header: Option<&Header>, len: usize) -> usize {
    const EXPANSION_MAX: u32 = 4;
    let growing = header.filter(|it| it.free_items() < len as u64 / 2);
    growing.map_or(0, |it| match it.expansion() {
        None => 0,
        Some(expansion @ ..=EXPANSION_MAX) => it.data_bytes() * expansion as usize,
        Some(_) => usize::MAX,
    })
}

/// Evaluates `bound` for the filter stored at the key and for the filter that this `BF.INSERT` would create, and returns the greater
/// result.
fn of_insert<T: Ord>(
    args: &[&[u8]],
    keyspace: &Keyspace,
    db: Db,
    bound: impl Fn(Option<&Header>) -> T,
) -> T {
    let new = Options::of_insert(args).and_then(|(options, _)| options.header());
    bound(new.as_ref().ok()).max(bound(stored(keyspace, db, args[1])))
}

/// The cost of adding `items` items and the bytes by which the filter grows, assuming that all items are new.
fn estimate(
    keyspace: &Keyspace,
    db: Db,
    key: &[u8],
    options: &Options,
    items: usize,
) -> (usize, usize) {
    let of_header = |header: &Header, stored_bytes: usize| {
        let grown = header.grown(items);
        let bytes = grown.data_bytes().saturating_sub(stored_bytes);
        (bytes + items * probes(&grown) as usize * PROBE_COST, bytes)
    };
    let of_new = |stored_bytes| {
        options
            .header()
            .map_or((0, 0), |it| of_header(&it, stored_bytes))
    };
    let Some(entry) = keyspace.entry(db, key) else {
        return of_new(0);
    };
    let (cost, bytes) =
        stored(keyspace, db, key).map_or((0, 0), |it| of_header(it, it.data_bytes()));
    // An earlier command of a transaction may delete the key, so also consider the cost of creating a new filter. The cost of that deletion
    // already covers as many bytes as the key holds now, so those are subtracted.
    (cost.max(of_new(entry.data_bytes()).0), bytes)
}

fn add_cost(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    estimate(keyspace, db, args[1], &Options::DEFAULT, args.len() - 2).0
}

fn estimate_insert(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> Option<(usize, usize)> {
    let (options, items) = Options::of_insert(args).ok()?;
    Some(estimate(keyspace, db, args[1], &options, items.len()))
}

fn insert_cost(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    estimate_insert(args, keyspace, db).map_or(0, |(cost, _)| cost)
}

/// Whether a `BF.INSERT` may create a filter larger than `SMALL_BYTES`. If not, its growth is not predicted, just as for `BF.MADD`.
fn may_create_large(args: &[&[u8]]) -> bool {
    Options::of_insert(args).is_ok_and(|(options, items)| {
        options
            .header()
            .is_ok_and(|it| it.grown(items.len()).data_bytes() > SMALL_BYTES)
    })
}

fn insert_growth(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    estimate_insert(args, keyspace, db).map_or(0, |(_, bytes)| bytes)
}

fn reserve_cost(args: &[&[u8]], _: &Keyspace, _: Db) -> usize {
    Options::of_reserve(args)
        .and_then(|it| it.header())
        .map_or(0, |it| it.data_bytes())
}

fn reserve_growth(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    Options::of_reserve(args).map_or(0, |it| estimate(keyspace, db, args[1], &it, 0).1)
}

fn loadchunk_growth(args: &[&[u8]], _: &Keyspace, _: Db) -> usize {
    match args[2] {
        b"1" => Header::decode(args[3]).map_or(0, |(header, _)| header.data_bytes()),
        _ => 0,
    }
}

fn create(
    keyspace: &mut Keyspace,
    context: WriteContext,
    key: &[u8],
    header: Header,
    event: &'static str,
) -> Outcome<'static> {
    let db = context.db;
    admit(keyspace, header.data_bytes(), context.meter)?;
    keyspace.put_value(db, key, None, Box::new(Bloom::new(header)));
    keyspace.notify(Class::Module, event, db, key);
    Ok(Reply::Ok)
}

fn reserve(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let options = Options::of_reserve(args)?;
    match keyspace.value::<Bloom>(context.db, args[1], context.stamp)? {
        Some(_) => Err(Reply::refusal("ERR item exists")),
        None => create(keyspace, context, args[1], options.header()?, "bf.reserve"),
    }
}

/// One reply per item, up to the first that a full filter refuses.
fn replies_of(
    items: &[&[u8]],
    mut add: impl FnMut(&[u8]) -> Result<bool, Refusal>,
) -> Vec<Reply<'static>> {
    let mut replies = Vec::with_capacity(items.len());
    for item in items {
        let added = add(item);
        replies.push(match added {
            Ok(is_new) => Reply::Boolean(is_new),
            Err(Refusal::Full) => Reply::refusal(FULL),
            Err(Refusal::Degenerate) => Reply::refusal("ERR problem inserting into filter"),
            Err(Refusal::TooLarge) => TOO_LARGE,
        });
        if added == Err(Refusal::Full) {
            break;
        }
    }
    replies
}

fn add_items(
    keyspace: &mut Keyspace,
    key: &[u8],
    options: &Options,
    items: &[&[u8]],
    context: WriteContext,
) -> Result<Vec<Reply<'static>>, Reply<'static>> {
    let add_all = |filter: &mut Bloom| {
        let replies = replies_of(items, |item| filter.add(item));
        context.meter.add(items.len(), probes(filter.header()) * 2);
        replies
    };
    let replies = match keyspace.value::<Bloom>(context.db, key, context.stamp)? {
        Some(filter) => {
            let (header, meter) = (filter.header(), context.meter);
            check_probes(keyspace, header, items.len())?;
            let (left, mut probed) = (meter.left(keyspace), 0);
            let most = left.map_or(usize::MAX, |left| (left / probe_steps(header)) as usize);
            let replies = replies_of(items, |item| match probed <= most {
                true => filter.would_add(item, &mut probed),
                false => Ok(false),
            });
            meter.add(items.len(), probes(header));
            meter.settle(left.map_or(0, |_| probed as u64 * probe_steps(header)));
            if probed > most {
                return Err(TOO_MUCH_WORK);
            }
            let new = replies
                .iter()
                .filter(|it| matches!(it, Reply::Boolean(true)))
                .count();
            if new == 0 {
                return Ok(replies);
            }
            meter.spend(keyspace, adding_steps(header, (items.len(), new), probed))?;
            admit(
                keyspace,
                header.grown(new).data_bytes() - header.data_bytes(),
                context.meter,
            )?;
            keyspace
                .change_value(context.db, key, add_all)?
                .ok_or(NOT_FOUND)?
        }
        None => {
            let header = options.header()?;
            check_probes(keyspace, &header, items.len())?;
            let steps = adding_steps(&header, (items.len(), items.len()), 0);
            context.meter.spend(keyspace, steps)?;
            admit(
                keyspace,
                header.grown(items.len()).data_bytes(),
                context.meter,
            )?;
            let mut filter = Bloom::new(header);
            let replies = add_all(&mut filter);
            keyspace.put_value(context.db, key, None, Box::new(filter));
            replies
        }
    };
    keyspace.notify(Class::Module, "bf.add", context.db, key);
    Ok(replies)
}

fn add(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    Ok(add_items(keyspace, args[1], &Options::DEFAULT, &args[2..], context)?.remove(0))
}

fn madd(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    add_items(keyspace, args[1], &Options::DEFAULT, &args[2..], context).map(Reply::Array)
}

fn insert(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (options, items) = Options::of_insert(args)?;
    add_items(keyspace, args[1], &options, items, context).map(Reply::Array)
}

/// Looks up the items of a call. As in Redis, a key of another type contains none.
fn lookup(
    keyspace: &Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> impl FnMut(&&[u8]) -> Outcome<'static> {
    let filter = keyspace
        .value::<Bloom>(context.db, args[1], context.now)
        .unwrap_or(None);
    let steps = filter.map_or(0, |it| probe_steps(it.header()));
    let mut left = READ_PROBES + (args.len() - 2) * ITEM_PROBES;
    move |item| {
        let mut probes = 0;
        let is_found = filter.is_some_and(|it| it.probe(item, &mut probes));
        context.meter.add(probes, 2);
        context.meter.spend(keyspace, probes as u64 * steps)?;
        left = left.checked_sub(probes).ok_or(TOO_MANY_ITEMS)?;
        Ok(Reply::Boolean(is_found))
    }
}

fn exists<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    lookup(keyspace, args, context)(&args[2])
}

fn mexists<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let replies = args[2..].iter().map(lookup(keyspace, args, context));
    replies.collect::<Result<_, _>>().map(Reply::Array)
}

/// The filter at a key, for a command that visits each layer.
fn filter_at<'k>(
    keyspace: &'k Keyspace,
    key: &[u8],
    context: ReadContext,
) -> Result<Option<&'k Bloom>, Reply<'static>> {
    let filter = keyspace.value::<Bloom>(context.db, key, context.now)?;
    context
        .meter
        .add(filter.map_or(0, |it| it.header().layers().len()), 1);
    Ok(filter)
}

fn card<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let items =
        filter_at(keyspace, args[1], context)?.map_or(0, |it| it.header().total(|it| it.items));
    Ok(Reply::Integer(items as i64))
}

fn info<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    if args.len() > 3 {
        return Err(wrong_arity("bf.info"));
    }
    let header = filter_at(keyspace, args[1], context)?
        .ok_or(NOT_FOUND)?
        .header();
    let fields = [
        ("CAPACITY", "Capacity", Some(header.total(|it| it.capacity))),
        // The size that Redis would report.
        ("SIZE", "Size", Some(32 + header.total(|it| 64 + it.bytes))),
        ("FILTERS", "Number of filters", Some(header.total(|_| 1))),
        (
            "ITEMS",
            "Number of items inserted",
            Some(header.total(|it| it.items)),
        ),
        (
            "EXPANSION",
            "Expansion rate",
            header.expansion().map(u64::from),
        ),
    ];
    let wanted = fields
        .into_iter()
        .filter(|(option, ..)| args.get(2).is_none_or(|arg| is(arg, option)));
    let number = |number: Option<u64>| number.map_or(Reply::Null, |it| Reply::Integer(it as i64));
    let pairs: Vec<_> = wanted
        .map(|(_, name, value)| (Reply::Simple(name), number(value)))
        .collect();
    match &pairs[..] {
        [] => Err(Reply::refusal("Invalid information value")),
        [(_, value)] => Ok(Reply::ByProtocol(Box::new([
            Reply::Array(vec![value.clone()]),
            Reply::Map(pairs),
        ]))),
        _ => Ok(Reply::Map(pairs)),
    }
}

/// A rate between 0 and 1 as `%g` of C prints it.
fn rate_text(rate: f64) -> String {
    let scientific = format!("{rate:.5e}");
    let (mantissa, places) = scientific.split_once("e-").unwrap_or_default();
    match places.parse().unwrap_or(0_usize) {
        places @ ..=4 => without_zeros(&format!("{rate:.*}", 5 + places)).to_owned(),
        places => format!("{}e-{places:02}", without_zeros(mantissa)),
    }
}

fn debug<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    /// The steps to format one line.
    const LINE_STEPS: u64 = 200;
    let header = filter_at(keyspace, args[1], context)?
        .ok_or(NOT_FOUND)?
        .header();
    context.meter.add(header.layers().len(), LINE_STEPS);
    let mut lines = vec![owned(format!("size:{}", header.total(|it| it.items)))];
    lines.extend(header.layers().iter().map(|layer| {
        owned(format!(
            "bytes:{} bits:{} hashes:{} hashwidth:{} capacity:{} size:{} ratio:{}",
            layer.bytes,
            layer.bits,
            layer.hashes,
            header.hash_width(),
            layer.capacity,
            layer.items,
            rate_text(layer.error_rate),
        ))
    }));
    Ok(Reply::Array(lines))
}

/// `BF.SCANDUMP`. Cursor 0 returns the filter's header. Any other cursor is 1 plus an offset into the concatenated bytes of all layers.
fn scandump<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let filter = filter_at(keyspace, args[1], context)?.ok_or(NOT_FOUND)?;
    let cursor = parse_integer(args[2]).ok_or(Reply::refusal("Second argument must be numeric"))?;
    let found = match cursor {
        ..0 => None,
        0 => Some((1, filter.header().encode())),
        1.. => filter
            .chunk(cursor as usize - 1, CHUNK_BYTES)
            .map(|it| (cursor + it.len() as i64, it)),
    };
    let (next, chunk) = found.unwrap_or_default();
    context.meter.bytes(chunk.len());
    Ok(Reply::Array(vec![Reply::Integer(next), owned(chunk)]))
}

/// `BF.LOADCHUNK`. The cursor is the one that `BF.SCANDUMP` returned with the chunk, so it points just past the chunk's end.
fn loadchunk(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    const NO_LAYER: Reply<'static> = Reply::refusal("ERR invalid offset - no link found");
    let (db, key, chunk) = (context.db, args[1], args[3]);
    let cursor =
        parse_integer(args[2]).ok_or(Reply::refusal("ERR Second argument must be numeric"))?;
    let Some(filter) = filter_at(keyspace, key, context.for_read())? else {
        return match (cursor, Header::decode(chunk)) {
            (1, Some((header, []))) => create(keyspace, context, key, header, "bf.loadchunk"),
            (1, _) => Err(BAD_DATA),
            _ => Err(NOT_FOUND),
        };
    };
    if cursor < chunk.len().max(1) as i64 {
        return Err(BAD_DATA);
    }
    let offset = (cursor as usize - 1)
        .checked_sub(chunk.len())
        .ok_or(NO_LAYER)?;
    if chunk.len() > filter.chunk_bytes_max(offset).ok_or(NO_LAYER)? {
        return Err(Reply::refusal(
            "ERR invalid chunk - Too big for current filter",
        ));
    }
    if !chunk.is_empty() {
        keyspace.change_value(db, key, |filter: &mut Bloom| {
            filter.set_chunk(offset, chunk);
        })?;
        keyspace.notify(Class::Module, "bf.loadchunk", db, key);
    }
    Ok(Reply::Ok)
}
