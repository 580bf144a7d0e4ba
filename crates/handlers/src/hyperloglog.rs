//! HyperLogLogs, strings that estimate the number of distinct elements added: PFADD, PFCOUNT, PFMERGE, PFDEBUG and PFSELFTEST.
//!
//! Unlike in Redis, PFCOUNT does not cache the count in the string: it is a read, and changes nothing.

mod estimate;
mod recent;
mod registers;
mod unpacked;

use std::fmt::Write;

use base::Feature;
use command_spec::argument::{Outcome, is, owned, string_of};
use command_spec::reply::ELEMENT_BYTES;
use command_spec::{
    Categories, Command, Flags, KeyFlags, KeySpec, Meter, Reach, ReadContext, Reply, Spec, Steps,
    Traits, WriteContext, reads, writes,
};
use keyspace::{Class, Expiry, Keyspace};

use self::registers::{Corrupt, Sketch, SketchMut, invalidate_count, raise_dense};
use self::unpacked::{REGISTERS, Unpacked};

const HYPERLOGLOG: Spec = Spec {
    categories: Categories::HYPERLOGLOG,
    group: "hyperloglog",
    since: "2.8.9",
    ..Spec::EMPTY
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "pfadd",
        arity: -2,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::INSERT))],
        summary: "Adds elements to a HyperLogLog, creating it if needed.",
        complexity: "O(1) for each element",
        syntax: "key [element [element ...]]",
        ..HYPERLOGLOG
    }
    .command(220, writes!(pfadd)),
    Spec {
        name: "pfcount",
        arity: -2,
        flags: Flags::READONLY,
        keys: &[KeySpec::range(
            1,
            -1,
            1,
            KeyFlags::RW.with(KeyFlags::ACCESS),
        )],
        summary: "Estimates the number of distinct elements in one or more HyperLogLogs.",
        complexity: "O(N), N being the number of keys",
        syntax: "key [key ...]",
        traits: Traits::PAUSED_AS_WRITE,
        // A pass over a sketch ends after its last register, however long the string is.
        reach: Reach::SmallIf(|args| args.len() == 2),
        ..HYPERLOGLOG
    }
    .command(221, reads!(pfcount)),
    Spec {
        name: "pfmerge",
        arity: -2,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[
            KeySpec::one(
                1,
                KeyFlags::RW.with(KeyFlags::ACCESS).with(KeyFlags::INSERT),
            ),
            KeySpec::range(2, -1, 1, KeyFlags::READ),
        ],
        summary: "Stores the union of several HyperLogLogs.",
        complexity: "O(N), N being the number of keys",
        syntax: "destkey [sourcekey [sourcekey ...]]",
        ..HYPERLOGLOG
    }
    .command(222, writes!(pfmerge)),
    Spec {
        name: "pfdebug",
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::ADMIN),
        keys: &[KeySpec::one(2, KeyFlags::RW.with(KeyFlags::ACCESS))],
        summary: "Inspects the encoding of a HyperLogLog, or converts it to dense.",
        complexity: "O(1)",
        syntax: "subcommand key",
        ..HYPERLOGLOG
    }
    .command(223, writes!(pfdebug)),
    Spec {
        name: "pfselftest",
        arity: 1,
        flags: Flags::ADMIN,
        summary: "Tests the HyperLogLog encodings and their accuracy.",
        complexity: "O(1)",
        steps: Steps::Fixed(2_000_000),
        ..HYPERLOGLOG
    }
    .command(224, reads!(pfselftest)),
];

impl From<Corrupt> for Reply<'static> {
    fn from(_: Corrupt) -> Reply<'static> {
        Reply::refusal("INVALIDOBJ Corrupted HLL object detected")
    }
}

fn sketch(string: &[u8]) -> Result<Sketch<'_>, Reply<'static>> {
    Sketch::of(string).ok_or(Reply::refusal(
        "WRONGTYPE Key is not a valid HyperLogLog string value.",
    ))
}

/// Counts the steps of one pass over all registers of a sketch, which is the string that holds a HyperLogLog.
fn count_pass(sketch: Sketch<'_>, meter: &Meter) {
    meter.add(sketch.bytes().len() / 2, 1);
}

/// The sketch at `key`, for a write.
fn current<'k>(
    keyspace: &'k Keyspace,
    key: &[u8],
    context: WriteContext,
) -> Result<Option<Sketch<'k>>, Reply<'static>> {
    let entry = keyspace.entry(context.db, key);
    entry.map(|entry| sketch(string_of(&entry)?)).transpose()
}

fn put(keyspace: &mut Keyspace, key: &[u8], sketch: SketchMut, context: WriteContext) {
    let mut string = sketch.into_bytes();
    invalidate_count(&mut string);
    keyspace.set(context.db, key, &string, Expiry::Keep);
    keyspace.notify(Class::String, "pfadd", context.db, key);
}

fn pfadd(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (key, elements) = (args[1], &args[2..]);
    let found = current(keyspace, key, context)?;
    let mut registers = elements.iter().map(|element| estimate::register(element));
    if let Some(dense) = found.filter(|found| !found.is_sparse) {
        // Update in place, and only if a register changes.
        if !registers.any(|register| dense.is_raised_by(register)) {
            return Ok(Reply::ZERO);
        }
        keyspace.change_string(context.db, key, |string| {
            for element in elements {
                let (index, value) = estimate::register(element);
                raise_dense(string, index, value);
            }
            invalidate_count(string);
        })?;
        keyspace.notify(Class::String, "pfadd", context.db, key);
        return Ok(Reply::ONE);
    }
    let mut changed = found.is_none();
    let mut sketch = found.map_or(Ok(SketchMut::empty()), SketchMut::of)?;
    let sparse_bytes_max = keyspace.limits().hll_sparse_max_bytes;
    for (index, value) in registers {
        if sketch.view().is_sparse {
            count_pass(sketch.view(), context.meter);
        }
        changed |= sketch.raise(index, value, sparse_bytes_max);
    }
    if changed {
        put(keyspace, key, sketch, context);
    }
    Ok(changed.into())
}

fn pfcount<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let find = |key: &&[u8]| {
        let entry = keyspace.get(context.db, key, context.now)?;
        entry.touch(context.now);
        Some(string_of(&entry).and_then(sketch))
    };
    if let [_, key] = args {
        let Some(sketch) = find(key).transpose()? else {
            return Ok(Reply::ZERO);
        };
        let count = match sketch.cached_count() {
            Some(count) => count,
            None => {
                count_pass(sketch, context.meter);
                recent::count(key, sketch)?
            }
        };
        return Ok(Reply::Integer(count as i64));
    }
    let mut registers = Unpacked::ZEROS;
    context.meter.add(REGISTERS / 2, 1);
    for sketch in args[1..].iter().filter_map(find) {
        let sketch = sketch?;
        count_pass(sketch, context.meter);
        sketch.merge_into(&mut registers)?;
    }
    Ok(Reply::Integer(
        estimate::count(&registers.histogram()) as i64
    ))
}

fn pfmerge(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    context.meter.add(REGISTERS / 2, 1);
    // The union of the sparse sketches, and the dense ones.
    let (mut sparse, mut dense) = (None, Vec::new());
    for key in &args[1..] {
        if let Some(sketch) = current(keyspace, key, context)? {
            count_pass(sketch, context.meter);
            match sketch.is_sparse {
                true => sketch.merge_into(
                    sparse
                        .get_or_insert_with(|| Box::new(Unpacked::ZEROS))
                        .as_mut(),
                )?,
                false => dense.push(sketch),
            }
        }
    }
    let found = current(keyspace, args[1], context)?;
    let mut merged = found.map_or(Ok(SketchMut::empty()), SketchMut::of)?;
    if !dense.is_empty() {
        let mut sources = &dense[..];
        match &sparse {
            Some(registers) => merged.set_dense(registers),
            // The destination comes first, and `merged` has its registers already.
            None if found.is_some() => sources = &dense[1..],
            None => {}
        }
        for source in sources {
            merged.merge_dense(*source);
        }
    } else if let Some(registers) = sparse {
        let sparse_bytes_max = keyspace.limits().hll_sparse_max_bytes;
        for (index, value) in registers.raised() {
            if merged.view().is_sparse {
                count_pass(merged.view(), context.meter);
            }
            merged.raise(index, value, sparse_bytes_max);
        }
    }
    put(keyspace, args[1], merged, context);
    Ok(Reply::Ok)
}

fn pfdebug(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (subcommand, key) = (args[1], args[2]);
    if is(subcommand, "SIMD") && keyspace.format().has(Feature::CommandOptions) {
        // The vector instructions cannot be switched, so the reply is that of a Redis that is built without them.
        return match is(key, "ON") || is(key, "OFF") {
            true => Ok(Reply::Simple("disabled")),
            false => Err(Reply::refusal("ERR Argument must be ON or OFF")),
        };
    }
    let Some(sketch) = current(keyspace, key, context)? else {
        return Err(Reply::refusal("ERR The specified key does not exist"));
    };
    if is(subcommand, "ENCODING") {
        return Ok(Reply::Simple(if sketch.is_sparse {
            "sparse"
        } else {
            "dense"
        }));
    }
    if is(subcommand, "DECODE") {
        if !sketch.is_sparse {
            return Err(Reply::refusal("ERR HLL encoding is not sparse"));
        }
        let mut text = String::new();
        for run in sketch.runs() {
            let run = run?;
            let (value, len) = (run.value, run.len);
            let written = match (value, run.bytes) {
                (0, 1) => write!(text, "z:{len} "),
                (0, _) => write!(text, "Z:{len} "),
                _ => write!(text, "v:{value},{len} "),
            };
            written.expect("a string takes all that is written");
        }
        return Ok(owned(text.trim_end()));
    }
    let shows_registers = is(subcommand, "GETREG");
    if !shows_registers && !is(subcommand, "TODENSE") {
        return Err(Reply::error(format_args!(
            "ERR Unknown PFDEBUG subcommand '{}'",
            String::from_utf8_lossy(subcommand)
        )));
    }
    context.meter.add(REGISTERS, 2);
    context.meter.hold(REGISTERS * ELEMENT_BYTES);
    let mut registers = Vec::new();
    sketch.for_each(&mut |value, len| {
        let value = Reply::Integer(i64::from(value));
        registers.extend(std::iter::repeat_n(value, len));
    })?;
    let is_sparse = sketch.is_sparse;
    if is_sparse {
        let mut dense = SketchMut::of(sketch)?;
        dense.make_dense();
        keyspace.set(context.db, key, &dense.into_bytes(), Expiry::Keep);
    }
    Ok(if shows_registers {
        Reply::Array(registers)
    } else {
        is_sparse.into()
    })
}

fn pfselftest<'k>(_: &'k Keyspace, _: &[&[u8]], _: ReadContext) -> Outcome<'k> {
    const SPARSE_BYTES: usize = 3000;
    const FAILED: Reply<'static> =
        Reply::refusal("TESTFAILED a register is not what it was set to");
    let value = |index: usize| (index * 31 + 7) as u8 % 64;
    let mut dense = SketchMut::empty();
    dense.make_dense();
    for index in 0..REGISTERS {
        dense.raise(index, value(index), SPARSE_BYTES);
    }
    let (mut index, mut is_equal) = (0, true);
    dense.view().for_each(&mut |found, _| {
        is_equal &= found == value(index);
        index += 1;
    })?;
    if !is_equal {
        return Err(FAILED);
    }

    let (mut sparse, mut dense) = (SketchMut::empty(), SketchMut::empty());
    dense.make_dense();
    let mut next = 1;
    for element in 1..=100_000_u64 {
        let (index, value) = estimate::register(&element.to_le_bytes());
        sparse.raise(index, value, SPARSE_BYTES);
        dense.raise(index, value, SPARSE_BYTES);
        if element != next {
            continue;
        }
        next *= 10;
        let count = estimate::count(&dense.view().histogram()?);
        if count != estimate::count(&sparse.view().histogram()?) {
            return Err(Reply::refusal("TESTFAILED dense/sparse disagree"));
        }
        // Six times the standard error.
        if count.abs_diff(element) as f64 > (element as f64 * 6.0 * 1.04 / 128.0).ceil() {
            return Err(Reply::error(format_args!(
                "TESTFAILED Too big error. card:{element} count:{count}"
            )));
        }
    }
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests {

    use base::Db;
    use command_spec::apply::apply;
    use keyspace::ShardState;

    use super::*;
    use crate::tests::by_name;

    fn call(keyspace: &mut ShardState, args: &[&[u8]]) -> Reply<'static> {
        let meter = command_spec::Meter::default();
        let context = WriteContext::new(Db::default(), keyspace.stamp(), 0, &meter);
        apply(keyspace, by_name(args[0]).unwrap(), args, context).reply
    }

    /// CVE-2025-32023: runs whose lengths add up beyond what the sum can hold led to writes out of bounds.
    #[test]
    fn runs_of_more_registers_than_there_are_are_refused() {
        let mut keyspace = ShardState::new(1);
        let head = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";
        for (runs, count) in [
            (&b"\x7f\xff"[..], 131_072 + 1000),
            (b"\x3f", 33_554_432 + 1000),
        ] {
            let string = [&head[..], &runs.repeat(count), b"\xff"].concat();
            assert_eq!(call(&mut keyspace, &[b"set", b"key", &string]), Reply::Ok);
            for refused in [
                &[&b"pfcount"[..], b"key"][..],
                &[b"pfcount", b"key", b"key"],
                &[b"pfadd", b"key", b"a"],
                &[b"pfmerge", b"other", b"key"],
                &[b"pfmerge", b"key"],
                &[b"pfdebug", b"getreg", b"key"],
                &[b"pfdebug", b"todense", b"key"],
                &[b"pfdebug", b"decode", b"key"],
            ] {
                assert_eq!(call(&mut keyspace, refused), Corrupt.into());
            }
        }
    }
}
