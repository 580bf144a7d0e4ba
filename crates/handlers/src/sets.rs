//! Commands on one set: SADD, SPOP and others. Commands that combine several sets are in `combining`.

pub(crate) mod combining;

use base::Rng;
use command_spec::argument::{Outcome, SYNTAX, length};
use command_spec::estimate::transient;
use command_spec::{
    Categories, Command, Cost, Flags, KeyFlags, KeySpec, NoOp, Reach, ReadContext, Reply, Returns,
    Role, Spec, WriteContext, reads, writes,
};
use keyspace::{Absent, Class, Keyspace, Set, SetBuilder};

use crate::keys::scan::{self, Options};
use crate::select::random::Picks;

const SET: Spec = Spec {
    categories: Categories::SET,
    group: "set",
    since: "1.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

/// The base record of reads that return metadata of a member or of the set.
const INSPECTING: Spec = Spec {
    flags: Flags::READONLY.with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::RO)],
    ..SET
};

/// The base record of reads that return members.
const RETURNING: Spec = Spec {
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    ..SET
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "sadd",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::INSERT))],
        summary: "Adds members to a set.",
        complexity: "O(N), N being the number of members added",
        syntax: "key member [member ...]",
        ..SET
    }
    .command(70, writes!(sadd)),
    Spec {
        name: "srem",
        arity: -3,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
        summary: "Removes members of a set.",
        complexity: "O(N), N being the number of members removed",
        syntax: "key member [member ...]",
        ..SET
    }
    .command(71, writes!(srem)),
    Spec {
        name: "sismember",
        arity: 3,
        summary: "Checks whether a set contains a member.",
        syntax: "key member",
        ..INSPECTING
    }
    .command(72, reads!(sismember)),
    Spec {
        name: "smismember",
        arity: -3,
        keys: RETURNING.keys,
        since: "6.2.0",
        summary: "Checks which of the given members a set contains.",
        complexity: "O(N), N being the number of members requested",
        syntax: "key member [member ...]",
        ..INSPECTING
    }
    .command(73, reads!(smismember)),
    Spec {
        name: "smembers",
        arity: 2,
        summary: "Returns all members of a set.",
        complexity: "O(N), N being the number of members",
        syntax: "key",
        tips: &["nondeterministic_output_order"],
        ..RETURNING
    }
    .command(74, reads!(smembers)),
    Spec {
        name: "scard",
        arity: 2,
        summary: "Counts the members of a set.",
        syntax: "key",
        ..INSPECTING
    }
    .command(75, reads!(scard)),
    Spec {
        name: "spop",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::TAKE)],
        summary: "Removes members of a set, picked at random, and returns them.",
        complexity: "O(N), N being the number of members removed",
        syntax: "key [count]",
        tips: &["nondeterministic_output"],
        cost: Cost::Popping,
        returns: Returns::Popped,
        no_op: |args| NoOp::of_pop(args, || Reply::Null, || Reply::Set(Vec::new())),
        ..SET
    }
    .command(76, writes!(spop)),
    Spec {
        name: "srandmember",
        arity: -2,
        summary: "Returns members of a set, picked at random.",
        complexity: "O(N), N being the number of members returned",
        syntax: "key [count]",
        tips: &["nondeterministic_output"],
        reach: Reach::Sample,
        ..RETURNING
    }
    .command(77, reads!(srandmember)),
    Spec {
        name: "smove",
        arity: 4,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[
            KeySpec::one(1, KeyFlags::TAKE),
            KeySpec::one(2, KeyFlags::RW.with(KeyFlags::INSERT)),
        ],
        summary: "Moves a member from one set to another.",
        syntax: "source destination member",
        role: Role::MoveMember,
        ..SET
    }
    .command(78, writes!(smove)),
    Spec {
        name: "sscan",
        arity: -3,
        since: "2.8.0",
        summary: "Scans the members of a set with a cursor.",
        complexity: "O(1) per call, O(N) for a full scan, N being the number of members",
        syntax: "key cursor [MATCH pattern] [COUNT count]",
        tips: &["nondeterministic_output"],
        reach: Reach::Page,
        unpredicted: command_spec::glob::unpredicted,
        ..RETURNING
    }
    .command(86, reads!(sscan)),
];

/// The set at the first argument, for a read.
fn set<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Result<Option<Set<'k>>, Reply<'static>> {
    Ok(keyspace.members(context.db, args[1], context.now)?)
}

/// The set at `key`, for a write that inspects it before changing it.
fn present<'k>(
    keyspace: &'k Keyspace,
    key: &[u8],
    context: WriteContext,
) -> Result<Option<Set<'k>>, Reply<'static>> {
    Ok(keyspace.members(context.db, key, context.stamp)?)
}

fn sadd(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (key, members) = (args[1], &args[2..]);
    let set = present(keyspace, key, context)?;
    if set.is_some_and(|set| members.iter().all(|member| set.contains(member))) {
        return Ok(Reply::ZERO);
    }
    let added = keyspace.change_members(context.db, key, Absent::Create, |set| {
        set.expect(members.len(), members[0]);
        if let [member] = members {
            return set.add(member).into();
        }
        let mut set = SetBuilder::new(set);
        members.iter().filter(|member| set.add(member)).count()
    })?;
    keyspace.notify(Class::Set, "sadd", context.db, key);
    Ok(added.unwrap_or(0).into())
}

fn srem(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (key, members) = (args[1], &args[2..]);
    let set = present(keyspace, key, context)?;
    if !set.is_some_and(|set| members.iter().any(|member| set.contains(member))) {
        return Ok(Reply::ZERO);
    }
    let removed = keyspace.change_members(context.db, key, Absent::Skip, |set| {
        members.iter().filter(|member| set.remove(member)).count()
    })?;
    keyspace.notify_change(Class::Set, "srem", context.db, key);
    Ok(removed.unwrap_or(0).into())
}

fn sismember<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let set = set(keyspace, args, context)?;
    Ok(set.is_some_and(|set| set.contains(args[2])).into())
}

fn smismember<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let set = set(keyspace, args, context)?;
    let is_in = |member: &&[u8]| set.is_some_and(|set| set.contains(member)).into();
    Ok(Reply::Array(args[2..].iter().map(is_in).collect()))
}

fn smembers<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let mut members = Vec::new();
    if let Some(set) = set(keyspace, args, context)? {
        transient::charge(keyspace, context.meter, set.len(), 0)?;
        members.reserve(set.len());
        set.for_each(&mut |member| members.push(member.into()));
    }
    Ok(Reply::Set(members))
}

fn scard<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let set = set(keyspace, args, context)?;
    Ok(set.map_or(0, |set| set.len()).into())
}

fn spop(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (key, count) = match args {
        [_, key] => (*key, None),
        [_, key, count] => (*key, Some(length(count)?)),
        _ => return Err(SYNTAX),
    };
    let nothing = if count.is_some() {
        Reply::Set(Vec::new())
    } else {
        Reply::Null
    };
    let Some(set) = present(keyspace, key, context)? else {
        return Ok(nothing);
    };
    let mut rng = Rng::new(context.seed);
    let picks = Picks::Different(count.unwrap_or(1));
    transient::charge(keyspace, context.meter, picks.count(set.len()), 0)?;
    let picked = picks.pick(set.len(), &mut rng);
    if picked.is_empty() {
        return Ok(nothing);
    }
    let members = set.each(&picked).into_iter();
    let bytes = || members.as_slice().iter().map(|member| member.len()).sum();
    transient::charge_pop(keyspace, context.meter, picked.len(), bytes)?;
    let members: Vec<Vec<u8>> = members
        .map(|member| member.to_bytes().into_owned())
        .collect();
    if members.len() == set.len() {
        keyspace.remove(context.db, key);
    } else {
        keyspace.change_members(context.db, key, Absent::Skip, |set| {
            members.iter().for_each(|member| {
                set.remove(member);
            });
        })?;
    }
    keyspace.notify_change(Class::Set, "spop", context.db, key);
    let mut popped = members.into_iter().map(|member| Reply::Bulk(member.into()));
    Ok(match count {
        Some(_) => Reply::Set(popped.collect()),
        None => popped.next().unwrap_or(Reply::Null),
    })
}

fn srandmember<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let mut rng = Rng::new(context.random);
    let picks = match args {
        [_, _] => {
            let set = set(keyspace, args, context)?;
            return Ok(set.map_or(Reply::Null, |set| set.nth(rng.index(set.len())).into()));
        }
        [_, _, count] => Picks::parse(count)?,
        _ => return Err(SYNTAX),
    };
    let Some(set) = set(keyspace, args, context)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    transient::charge(keyspace, context.meter, picks.count(set.len()), 0)?;
    let picked = picks.pick(set.len(), &mut rng);
    let members = set.each(&picked).into_iter();
    Ok(Reply::Array(members.map(Reply::from).collect()))
}

fn smove(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (from, to, member) = (args[1], args[2], args[3]);
    let Some(source) = present(keyspace, from, context)? else {
        return Ok(Reply::ZERO);
    };
    let destination = present(keyspace, to, context)?;
    if !source.contains(member) {
        return Ok(Reply::ZERO);
    }
    if from == to {
        return Ok(Reply::ONE);
    }
    let is_there = destination.is_some_and(|set| set.contains(member));
    keyspace.change_members(context.db, from, Absent::Skip, |set| set.remove(member))?;
    keyspace.notify_change(Class::Set, "srem", context.db, from);
    if !is_there {
        keyspace.change_members(context.db, to, Absent::Create, |set| set.add(member))?;
        keyspace.notify(Class::Set, "sadd", context.db, to);
    }
    Ok(Reply::ONE)
}

fn sscan<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let cursor = scan::cursor(args[2])?;
    let Some(set) = set(keyspace, args, context)? else {
        return Ok(scan::page(0, Vec::new()));
    };
    let options = Options::parse(&args[3..], Some(keyspace::Kind::Set), keyspace.format())?;
    let mut found = transient::Elements::new(keyspace, context.meter);
    let next = set.scan(cursor, options.count, &mut |member| {
        if member.with_bytes(|member| options.wants(member, keyspace, context.meter)) {
            found.push(member.into());
        }
    });
    options.page(next, found.finish()?)
}
