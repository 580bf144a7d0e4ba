//! Bounds the replies of a transaction that spans shards (format 3).
//!
//! A prepared transaction must run, and the reply of a command may be the only copy of the data that it removed. So a shard checks the size
//! of the replies before it votes. It uses an estimate first. If the estimate is too high, it runs the commands and rolls them back (a
//! [`trial`]), or before format 5 runs them on an [`Overlay`].

use std::collections::BTreeMap;

use base::{Feature, Timestamp};
use command_spec::estimate::{growth, returned, transient};
use command_spec::reply::{ELEMENT_BYTES, NO_MEMORY, OOM};
use command_spec::spec::spans_keyspace;
use command_spec::split::Split;
use command_spec::{Command, Growth, Handler, Loads, Meter, Reach, Reply, Role, Traits, internal};
use keyspace::{Keyspace, Kind, NoTouch, ShardState};

use super::overlay::Overlay;
use super::step::BYTES_MAX;
use super::trial::{self, TOO_LARGE};
use super::{Work, decode, keys_of, work};
use crate::cold;
use crate::pinned;

/// Marks a transaction that runs a *stretch*: consecutive commands of a pipeline. It is the first command on each shard, and has no effect.
/// Its argument is the limit of the shard's replies, as a little-endian u64.
pub static STRETCH: Command =
    internal(620, "stretch", 2, Handler::Read(|_, _, _| Reply::Ok)).loading(Loads::Nothing);

/// The limit in the [`STRETCH`] with which these commands begin, if they do.
fn stretch_limit(mut ops: &[u8]) -> Option<usize> {
    let mut args = Vec::new();
    decode(&mut ops, &mut args).filter(|(command, _)| command.id == STRETCH.id)?;
    usize::try_from(u64::from_le_bytes(args[1].try_into().ok()?)).ok()
}

/// The reply limit of these commands: no command may start once the earlier replies exceed it.
pub(super) fn limit(ops: &[u8]) -> usize {
    stretch_limit(ops).unwrap_or(BYTES_MAX)
}

/// Refuses commands whose replies would exceed their [`limit`], and a stretch in which `maxmemory` may refuse a command. Returns the most
/// bytes that the commands added to the data in a trial run, or 0 if there was none.
pub(super) fn admit(
    state: &mut ShardState,
    work: &Work,
    (time, seed): (Timestamp, u64),
    growth_bytes: usize,
) -> Result<usize, Reply<'static>> {
    if state.format().lacks(Feature::ResultBudgets) {
        return Ok(0);
    }
    let ops = &work.ops[..];
    let of_stretch = stretch_limit(ops);
    // The predicted growth is doubled, because it leaves out the rounding of allocations.
    if of_stretch.is_some() && growth_bytes > 0 && state.is_full_after(2 * growth_bytes) {
        return Err(OOM);
    }
    let limit = of_stretch.unwrap_or(BYTES_MAX);
    cold::check_rewrites(state, (ops, decode))?;
    // The reply estimates below must load each collection to count its elements, so check that those values fit into memory together.
    cold::check_together(state, (ops, decode), |command, args, entry| {
        entry.kind() != Kind::String && returned::may_hold_data(command, args)
    })?;
    // The commit cannot refuse a pop with too large a reply, or a write that loads too many source values. So both are checked now.
    let mut all_fit = true;
    work::for_each(ops, |command, db, args| {
        all_fit &= transient::fits(state, returned::by_pop(state, command, db, args))
            && !(command.handler.is_write() && transient::loads_too_much(state, command, db, args));
    });
    if !all_fit {
        return Err(NO_MEMORY);
    }
    let can_try = state.format().has(Feature::TriedVotes) && trial::can_try(ops);
    let is_large = estimate(state, ops, can_try) > limit.min(transient::limit(state));
    if is_large {
        let memory_limit = transient::transaction_limit(state);
        transient::within(state, memory_limit, |state| {
            cold::check_together(state, (ops, decode), |command, args, _| {
                !cold::is_blind(command, args)
            })?;
            match can_try {
                true => Ok(()),
                false => rehearse(state, ops, (time, seed), (limit, memory_limit)),
            }
        })?;
    }
    match can_try && (is_large || trial::is_needed(state, ops)) {
        true => trial::run(state, work, (time, seed), limit),
        false => Ok(0),
    }
}

/// Runs all but the last command on an overlay, and checks the size and the memory of their replies against these limits.
fn rehearse(
    state: &ShardState,
    ops: &[u8],
    (time, seed): (Timestamp, u64),
    (limit, memory_limit): (usize, usize),
) -> Result<(), Reply<'static>> {
    // The overlay gets no memory limit, because free memory differs between replicas and the vote must not. Its copies are no larger than
    // the keys plus their admitted growth.
    let (mut overlay, _no_touch) = (Overlay::new(state, time, usize::MAX), NoTouch::begin());
    let (mut rest, mut args, mut bytes) = (ops, Vec::new(), 0);
    let (mut position, mut memory_bytes, mut has_long_string) = (0, 0, false);
    while let Some((command, db)) = decode(&mut rest, &mut args)
        && !rest.is_empty()
    {
        let reply = overlay.run(
            command,
            &args,
            work::context(db, time, seed, position, &Meter::default()),
        );
        if !command.handler.is_write()
            && reply.as_ref().map_or(true, transient::is_too_large)
            && work::writes_after(ops, position)
        {
            return Err(NO_MEMORY);
        }
        if let Ok(reply) = reply {
            bytes += reply.logged_bytes();
            // As on a single shard, the first string reply that would exceed `memory_limit` is allowed, and is not counted.
            let is_long = matches!(reply, Reply::Bulk(_))
                && memory_bytes + reply.memory_bytes() > memory_limit;
            if !is_long || std::mem::replace(&mut has_long_string, true) {
                memory_bytes += reply.memory_bytes();
            }
        }
        if bytes > limit {
            return Err(TOO_LARGE);
        }
        if memory_bytes > memory_limit {
            return Err(NO_MEMORY);
        }
        position += 1;
    }
    Ok(())
}

/// An upper bound on the memory of the replies; `usize::MAX` if only running the commands can determine it. The last command's reply counts
/// only if a trial is possible (`can_try`), and that reply may be larger than the command's keys.
fn estimate(keyspace: &Keyspace, mut ops: &[u8], can_try: bool) -> usize {
    let may_repeat = |command: &Command, args: &[&[u8]]| {
        pinned::can_pin(command, args, keyspace.format()) || command.spec.has(Traits::UNRESERVED)
    };
    let (mut args, mut added, mut total) = (Vec::new(), BTreeMap::new(), 0_usize);
    while let Some((command, db)) = decode(&mut ops, &mut args)
        && (!ops.is_empty() || can_try && may_repeat(command, &args))
    {
        let spec = &command.spec;
        let repeats = matches!(spec.reach, Reach::Sample);
        if repeats && args.len() > 2 || spans_keyspace(spec) || spec.role == Role::Libraries {
            return usize::MAX;
        }
        total = total.saturating_add((spec.padding)(&args) * ELEMENT_BYTES);
        if returned::may_hold_data(command, &args) {
            for (db, key) in keys_of(spec, db, &args) {
                let stored = keyspace
                    .entry(db, key)
                    .map_or(0, |it| returned::of_elements(keyspace, it, usize::MAX));
                let size = stored.saturating_add(added.get(key).copied().unwrap_or(0));
                // Each argument may name the same field or entry.
                let times = match spec.split {
                    Split::ByKey(_) => 1,
                    _ => args.len() - 1,
                };
                total = total.saturating_add(size.saturating_mul(times));
            }
        }
        if command.handler.is_write() {
            let stores_arguments = !growth::is_predicted(command, &args)
                && !matches!(spec.growth, Growth::Unknown)
                && (matches!(spec.split, Split::ByKey(_)) || spec.key_positions(&args).count() < 2);
            let bytes = match stores_arguments {
                true => args.iter().map(|arg| arg.len() + ELEMENT_BYTES).sum(),
                false => usize::MAX,
            };
            for key in spec.key_positions(&args) {
                let added: &mut usize = added.entry(args[key]).or_default();
                *added = added.saturating_add(bytes);
            }
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_refuses_more_cold_values_than_fit() {
        let (mut state, db) = (ShardState::new(1), base::Db::default());
        let store = keyspace::tier::testing::MemoryStore::attach(&mut state);
        let keys = Vec::from_iter((0..70).map(|it| it.to_string()));
        for key in &keys {
            let fill = state.change_hash(db, key.as_bytes(), keyspace::Absent::Create, |it| {
                it.set(b"f", &vec![0; 1 << 20]);
            });
            fill.unwrap();
        }
        let fill = state.change_list(db, b"q", keyspace::Absent::Create, |it| {
            it.push(keyspace::End::Tail, &[&[0; 1 << 20][..]; 70]);
        });
        fill.unwrap();
        state.relieve().unwrap();
        state.set_format(base::Format::LATEST);
        let budget = keyspace::Budget {
            hard_bytes: state.data_bytes() + (1 << 20),
            tier: Some(keyspace::TierBudget {
                spillable_bytes: state.tier_sizes().spillable,
                ..keyspace::TierBudget::UNLIMITED
            }),
            ..keyspace::Budget::UNLIMITED
        };
        state.set_budget(budget);
        let each = |call: &str| String::from_iter(keys.iter().map(|it| call.replace('#', it)));
        for (calls, fits) in [
            (each("hget # g;"), false),
            (format!("dbsize;{}", each("hset # g 1;")), false),
            (format!("sunionstore d{}", each(" #")), false),
            (each("hset # g 1;"), true),
            ("rpush q x;lrange q 0 -1;del q".into(), false),
        ] {
            let mut work = Work::default();
            for call in calls.split_terminator(';') {
                let args = Vec::from_iter(call.split(' ').map(str::as_bytes));
                work.push(crate::by_name(args[0]).unwrap(), db, &args);
            }
            let admitted = admit(&mut state, &work, (Timestamp::ZERO, 0), 0);
            assert_eq!((admitted.is_ok(), store.reads()), (fits, 0), "{calls:.20}");
        }
    }

    #[test]
    fn the_nulls_of_a_range_count() {
        let args: &[&[u8]] = &[b"argetrange", b"absent", b"0", b"999"];
        let (command, state) = (crate::by_name(args[0]).unwrap(), ShardState::new(1));
        let mut op = Vec::new();
        crate::log::encode(&mut op, command.id, base::Db::default(), &args[1..]);
        assert_eq!(estimate(&state, &op.repeat(3), false), 2000 * ELEMENT_BYTES);
    }
}
