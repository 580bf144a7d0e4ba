//! Pops from sorted sets: ZPOPMIN, ZPOPMAX, ZMPOP.

use command_spec::argument::{Outcome, SYNTAX, is, length, owned};
use command_spec::estimate::transient;
use command_spec::{
    Command, Cost, Flags, KeyFlags, KeySpec, NoOp, Reply, Returns, Role, Spec, WriteContext, writes,
};
use keyspace::{Absent, Class, Keyspace, SortedSet};

use super::{SORTED_SET, into_owned};
use crate::blocking::MultiPop;

const POPPING: Spec = Spec {
    arity: -2,
    flags: Flags::WRITE.with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::TAKE)],
    since: "5.0.0",
    complexity: "O(M log N), M being the number of members popped and N the size of the set",
    syntax: "key [count]",
    cost: Cost::Popping,
    returns: Returns::Popped,
    no_op: |args| {
        NoOp::of_pop(
            args,
            || Reply::Array(Vec::new()),
            || Reply::Pairs(Vec::new()),
        )
    },
    ..SORTED_SET
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "zpopmin",
        summary: "Removes and returns members with the lowest scores.",
        ..POPPING
    }
    .command(140, writes!(pop_one, End::Min)),
    Spec {
        name: "zpopmax",
        summary: "Removes and returns members with the highest scores.",
        ..POPPING
    }
    .command(141, writes!(pop_one, End::Max)),
    Spec {
        name: "zmpop",
        arity: -4,
        flags: Flags::WRITE,
        keys: &[KeySpec::counted(1, 1, KeyFlags::TAKE)],
        since: "7.0.0",
        summary: "Pops members from the first non-empty sorted set.",
        complexity: "O(K) + O(M log N), K being the number of keys, M the number of members popped and N the size of the set",
        syntax: "numkeys key [key ...] <MIN | MAX> [COUNT count]",
        cost: Cost::Counted,
        returns: Returns::Counted,
        role: Role::PopFirst,
        ..SORTED_SET
    }
    .command(142, writes!(zmpop)),
];

/// An end of a sorted set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// The end with the lowest scores.
    Min,
    /// The end with the highest scores.
    Max,
}

/// Pops up to `count` members from an end of the set at `key`. A set that exists is never empty.
pub(crate) fn pop(
    keyspace: &mut Keyspace,
    WriteContext { db, meter, .. }: WriteContext,
    key: &[u8],
    end: End,
    count: usize,
) -> Result<Vec<(Vec<u8>, f64)>, Reply<'static>> {
    let Some(set) = keyspace.sorted_set(db, key, keyspace.stamp())? else {
        return Ok(Vec::new());
    };
    let count = count.min(set.len());
    if count == 0 {
        return Ok(Vec::new());
    }
    let ranks = match end {
        End::Min => 0..count,
        End::Max => set.len() - count..set.len(),
    };
    transient::charge(keyspace, meter, 2 * count, 0)?;
    let mut members = Vec::with_capacity(count);
    set.for_each(ranks.clone(), end == End::Max, &mut |member, score| {
        members.push((member, score));
    });
    let bytes = || members.iter().map(|(member, _)| member.len()).sum();
    transient::charge_pop(keyspace, meter, count, bytes)?;
    let members = into_owned(members);
    keyspace.change_sorted_set(db, key, Absent::Skip, |set| set.remove_ranks(ranks))?;
    let event = match end {
        End::Min => "zpopmin",
        End::Max => "zpopmax",
    };
    keyspace.notify_change(Class::SortedSet, event, db, key);
    Ok(members)
}

fn pair((member, score): (Vec<u8>, f64)) -> (Reply<'static>, Reply<'static>) {
    (owned(member), Reply::Double(score))
}

fn pop_one(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    end: End,
) -> Outcome<'static> {
    let count = match args[2..] {
        [] => None,
        [count] => Some(length(count)?),
        _ => return Err(SYNTAX),
    };
    let members = pop(keyspace, context, args[1], end, count.unwrap_or(1))?;
    let pairs = members.into_iter().map(pair);
    Ok(if count.is_some() {
        Reply::Pairs(pairs.collect())
    } else {
        // Without a count, the pair is a flat array in both protocols.
        let flat = pairs.flat_map(|(member, score)| [member, score]);
        Reply::Array(flat.collect())
    })
}

pub(super) fn end(arg: &[u8]) -> Result<End, Reply<'static>> {
    match arg {
        _ if is(arg, "MIN") => Ok(End::Min),
        _ if is(arg, "MAX") => Ok(End::Max),
        _ => Err(SYNTAX),
    }
}

impl MultiPop<'_, End> {
    /// Pops from the first key that exists.
    pub(super) fn run(self, keyspace: &mut Keyspace, context: WriteContext) -> Outcome<'static> {
        for key in self.keys {
            let set: Option<SortedSet<'_>> = keyspace.sorted_set(context.db, key, context.stamp)?;
            if set.is_some() {
                let members = pop(keyspace, context, key, self.end, self.count)?;
                let pairs = members.into_iter().map(pair);
                let pairs = pairs.map(|(member, score)| Reply::Array(vec![member, score]));
                let pairs = Reply::Array(pairs.collect());
                return Ok(Reply::Array(vec![owned(*key), pairs]));
            }
        }
        Ok(Reply::NullArray)
    }
}

fn zmpop(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    MultiPop::parse(&args[1..], end)?.run(keyspace, context)
}
