//! Set algebra: SINTER, SUNION, SDIFF and their `STORE` variants.

use std::collections::BTreeSet;

use base::{Db, Feature, Timestamp};
use command_spec::argument::{Outcome, SYNTAX, is, non_negative, positive};
use command_spec::estimate::transient;
use command_spec::{
    Command, Flags, Growth, KeyFlags, KeySpec, Meter, Reach, ReadContext, Reply, Role, Spec,
    Traits, WriteContext, reads, writes,
};
use keyspace::{AnySet, Class, Distinct, Element, Keyspace, Probes, Set, SetBuilder};

use crate::keys::delete;

/// The base record of commands that return the result.
const RETURNING: Spec = Spec {
    arity: -2,
    flags: Flags::READONLY,
    keys: &[KeySpec::range(1, -1, 1, KeyFlags::READ)],
    syntax: "key [key ...]",
    tips: &["nondeterministic_output_order"],
    ..super::SET
};

/// The base record of commands that store the result.
const STORING: Spec = Spec {
    arity: -3,
    flags: Flags::WRITE.with(Flags::DENYOOM),
    keys: &[
        KeySpec::one(1, KeyFlags::REPLACE),
        KeySpec::range(2, -1, 1, KeyFlags::READ),
    ],
    syntax: "destination key [key ...]",
    traits: Traits::COMPOUNDS,
    ..super::SET
};

const ALL_MEMBERS: &str = "O(N log N), N being the number of members of all sets";
const EACH_SET: &str = "O(N*M), N being the size of the smallest set and M the number of sets";

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "sinter",
        summary: "Returns the intersection of the given sets.",
        complexity: EACH_SET,
        role: Role::Intersect,
        ..RETURNING
    }
    .command(79, reads!(combine_to_reply, intersection)),
    Spec {
        name: "sintercard",
        arity: -3,
        keys: &[KeySpec::counted(1, 1, KeyFlags::READ)],
        since: "7.0.0",
        summary: "Returns the size of the intersection of the given sets.",
        complexity: EACH_SET,
        syntax: "numkeys key [key ...] [LIMIT limit]",
        tips: &[],
        reach: Reach::All,
        role: Role::Intersect,
        ..RETURNING
    }
    .command(80, reads!(sintercard)),
    Spec {
        name: "sinterstore",
        summary: "Stores the intersection of the given sets.",
        complexity: EACH_SET,
        growth: Growth::Intersection,
        role: Role::Intersect,
        ..STORING
    }
    .command(81, writes!(store, "sinterstore", intersection)),
    Spec {
        name: "sunion",
        summary: "Returns the union of the given sets.",
        complexity: ALL_MEMBERS,
        ..RETURNING
    }
    .command(82, reads!(combine_to_reply, union)),
    Spec {
        name: "sunionstore",
        summary: "Stores the union of the given sets.",
        complexity: ALL_MEMBERS,
        growth: Growth::Union,
        ..STORING
    }
    .command(83, writes!(store, "sunionstore", union)),
    Spec {
        name: "sdiff",
        summary: "Returns the members of the first set that are in none of the others.",
        complexity: ALL_MEMBERS,
        role: Role::Subtract,
        ..RETURNING
    }
    .command(84, reads!(combine_to_reply, difference)),
    Spec {
        name: "sdiffstore",
        summary: "Stores the members of the first set that are in none of the others.",
        complexity: ALL_MEMBERS,
        growth: Growth::Difference,
        role: Role::Subtract,
        ..STORING
    }
    .command(85, writes!(store, "sdiffstore", difference)),
];

/// The sets at `keys`, with `None` for absent keys. After the first key, duplicates are dropped: they would only add time.
fn sets<'k>(
    keyspace: &'k Keyspace,
    db: Db,
    keys: &[&[u8]],
    now: Timestamp,
) -> Result<Vec<Option<Set<'k>>>, Reply<'static>> {
    let (mut sets, mut seen) = (Vec::new(), BTreeSet::new());
    for key in keys {
        let set = keyspace.members(db, key, now)?;
        if sets.is_empty() || seen.insert(key) {
            sets.push(set);
        }
    }
    Ok(sets)
}

fn contains(sets: &mut Probes<'_, '_>, at: usize, member: Element<'_>, meter: &Meter) -> bool {
    meter.element(member, Meter::VISIT);
    sets.score(at, member).is_some()
}

/// An operation that combines several sets into one.
type Combine = for<'k> fn(&Keyspace, &[Option<Set<'k>>], &Meter) -> Combined<'k>;
type Combined<'k> = Result<Vec<Element<'k>>, Reply<'static>>;

/// Visits the members that all sets have, until `visit` returns false.
fn visit_common<'k>(
    keyspace: &Keyspace,
    sets: &[Option<Set<'k>>],
    meter: &Meter,
    visit: &mut dyn FnMut(Element<'k>) -> bool,
) {
    let present: Option<Vec<Set<'k>>> = sets.iter().copied().collect();
    let Some(mut present) = present else { return };
    present.sort_by_key(Set::len);
    let Some((smallest, others)) = present.split_first() else {
        return;
    };
    let mut probes = Probes::new(keyspace, others.iter().copied().map(AnySet::Plain));
    smallest.visit(&mut |member| {
        meter.add(1, Meter::VISIT);
        let everywhere = (0..others.len()).all(|at| contains(&mut probes, at, member, meter));
        !everywhere || visit(member)
    });
}

fn intersection<'k>(keyspace: &Keyspace, sets: &[Option<Set<'k>>], meter: &Meter) -> Combined<'k> {
    let mut common = Vec::new();
    visit_common(keyspace, sets, meter, &mut |member| {
        common.push(member);
        true
    });
    transient::charge(keyspace, meter, common.len(), 0).map(|()| common)
}

fn union<'k>(keyspace: &Keyspace, sets: &[Option<Set<'k>>], meter: &Meter) -> Combined<'k> {
    /// Up to this many sets, looking up each member in the earlier sets is quicker than building a table of all members, unless one of
    /// those sets is packed.
    const PROBED_MAX: usize = 3;
    let sets = Vec::from_iter(sets.iter().flatten().copied());
    transient::charge(keyspace, meter, sets.iter().map(Set::len).sum(), 0)?;
    let largest = sets.iter().map(Set::len).max().unwrap_or(0);
    if sets.len() <= PROBED_MAX && !sets.iter().rev().skip(1).any(Set::is_packed) {
        let mut probes = Probes::new(keyspace, sets.iter().copied().map(AnySet::Plain));
        let mut all = Vec::with_capacity(largest);
        for (at, set) in sets.iter().enumerate() {
            set.for_each(&mut |member| {
                meter.element(member, Meter::INSERT);
                if (0..at).all(|earlier| probes.score(earlier, member).is_none()) {
                    all.push(member);
                }
            });
        }
        return Ok(all);
    }
    let mut all = Distinct::with_capacity(keyspace, largest);
    for set in sets {
        set.for_each(&mut |member| {
            meter.element(member, Meter::INSERT);
            all.insert(member);
        });
    }
    Ok(all.into_elements())
}

fn difference<'k>(keyspace: &Keyspace, sets: &[Option<Set<'k>>], meter: &Meter) -> Combined<'k> {
    let Some((Some(first), others)) = sets.split_first() else {
        return Ok(Vec::new());
    };
    let others: Vec<&Set<'k>> = others.iter().flatten().collect();
    let mut rest = Vec::new();
    meter.add(first.len(), Meter::VISIT);
    // Choose the cheaper method: look up each member in each set, or collect the other sets once.
    let others_len: usize = others.iter().map(|set| set.len()).sum();
    if others_len < first.len().saturating_mul(others.len()) / 2 {
        let mut taken = Distinct::with_capacity(keyspace, 0);
        for set in others {
            set.for_each(&mut |member| {
                meter.element(member, Meter::INSERT);
                taken.insert(member);
            });
        }
        first.for_each(&mut |member| {
            meter.element(member, Meter::VISIT);
            if !taken.contains(member) {
                rest.push(member);
            }
        });
    } else {
        let mut probes = Probes::new(keyspace, others.iter().map(|set| AnySet::Plain(**set)));
        first.for_each(&mut |member| {
            if !(0..others.len()).any(|at| contains(&mut probes, at, member, meter)) {
                rest.push(member);
            }
        });
    }
    transient::charge(keyspace, meter, rest.len(), 0).map(|()| rest)
}

fn combine_to_reply<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
    combine: Combine,
) -> Outcome<'k> {
    let sets = sets(keyspace, context.db, &args[1..], context.now)?;
    Ok(Reply::Set(
        combine(keyspace, &sets, context.meter)?
            .into_iter()
            .map(Reply::from)
            .collect(),
    ))
}

fn store(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    event: &'static str,
    combine: Combine,
) -> Outcome<'static> {
    let sets = sets(keyspace, context.db, &args[2..], context.stamp)?;
    let found = combine(keyspace, &sets, context.meter)?;
    transient::charge_copy(keyspace, context.meter, found.iter().copied())?;
    // Copy the members, because the destination may be one of the source sets.
    let mut bytes = Vec::with_capacity(found.iter().map(|member| member.len()).sum());
    for member in &found {
        member.with_bytes(|member| bytes.extend_from_slice(member));
    }
    let mut rest = &bytes[..];
    let copy = |member: Element<'_>| rest.split_off(..member.len()).expect("it was copied");
    let members: Vec<&[u8]> = found.into_iter().map(copy).collect();
    let Some(first) = members.first() else {
        delete(keyspace, context.db, args[1]);
        return Ok(Reply::ZERO);
    };
    let format = keyspace.format();
    let Ok(()) = keyspace.put_members(context.db, args[1], None, |set| {
        // If the first member is an integer, `expect` converts the set to a hash table when the count exceeds the size limit of an intset,
        // even if the members would fit in a listpack. Only log format 1 calls it for a result that small.
        if format.lacks(Feature::CorrectedResults) || !set.could_pack(members.len()) {
            set.expect(members.len(), first);
        }
        let mut set = SetBuilder::new(set).expecting(members.len());
        for member in &members {
            context.meter.element(Element::Bytes(member), Meter::INSERT);
            set.add(member);
        }
        Ok::<_, !>(())
    });
    keyspace.notify(Class::Set, event, context.db, args[1]);
    Ok(members.len().into())
}

fn sintercard<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let count = positive(args[1], "ERR numkeys should be greater than 0")?;
    let Some((keys, mut options)) = args[2..].split_at_checked(count) else {
        return Err(Reply::refusal(
            "ERR Number of keys can't be greater than number of args",
        ));
    };
    let mut limit = usize::MAX;
    while let [option, rest @ ..] = options {
        let [value, rest @ ..] = rest else {
            return Err(SYNTAX);
        };
        if !is(option, "LIMIT") {
            return Err(SYNTAX);
        }
        limit = match non_negative(value, "ERR LIMIT can't be negative")? {
            0 => usize::MAX,
            number => number,
        };
        options = rest;
    }
    let sets = sets(keyspace, context.db, keys, context.now)?;
    let mut found = 0;
    visit_common(keyspace, &sets, context.meter, &mut |_| {
        found += 1;
        found < limit
    });
    Ok(found.into())
}

#[cfg(test)]
mod tests {

    use base::Format;

    use super::*;

    #[test]
    fn only_format_1_applies_the_limit_for_integers_to_a_mixed_result() {
        for (format, encoding) in [(Format::V1, "hashtable"), (Format::V2, "listpack")] {
            let mut keyspace = keyspace::ShardState::new(1);
            keyspace.set_format(format);
            let limit = ("set-max-intset-entries", Some(&b"2"[..]));
            keyspace.change_settings(&[limit]).unwrap();
            let meter = command_spec::Meter::default();
            let context = WriteContext::new(Db::default(), keyspace.stamp(), 1, &meter);
            let replies = [
                "sadd s 1 a",
                "sadd s b",
                "sinterstore d s",
                "object encoding d",
            ]
            .map(|line| {
                let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
                command_spec::apply::apply(
                    &mut keyspace,
                    crate::tests::by_name(args[0]).unwrap(),
                    &args,
                    context,
                )
                .reply
            });
            assert_eq!(replies[3], Reply::bulk(encoding.as_bytes()));
        }
    }
}
