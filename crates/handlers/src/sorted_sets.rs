//! Sorted sets: ZADD, ZSCORE, ZRANK and other commands on named members. See also `ranges`, `popping` and `combining`.

pub(crate) mod blocking;
pub(crate) mod combining;
pub(crate) mod popping;
pub(crate) mod ranges;

use base::{DoubleText, Feature, Rng};
use command_spec::argument::{Outcome, SYNTAX, is, owned, wrong_arity};
use command_spec::estimate::transient;
use command_spec::{
    Categories, Command, Flags, KeyFlags, KeySpec, Meter, Reach, ReadContext, Reply, Returns, Spec,
    WriteContext, reads, writes,
};
use keyspace::{Absent, Class, Element, Keyspace, SortedSet, SortedSetBuilder};

use crate::keys::delete;
use crate::keys::scan::{self, Options};
use crate::numbers::score::{self, LexRange, ScoreRange};
use crate::select::random::Picks;

const SORTED_SET: Spec = Spec {
    categories: Categories::SORTEDSET,
    group: "sorted-set",
    ..Spec::EMPTY
};

const READING: Spec = Spec {
    flags: Flags::READONLY.with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    ..SORTED_SET
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "zadd",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        since: "1.2.0",
        summary: "Adds members with scores to a sorted set, or changes their scores.",
        complexity: "O(log N) for each member, N being the number of members",
        syntax: "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
        ..SORTED_SET
    }
    .command(120, writes!(add, false)),
    Spec {
        name: "zincrby",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::CHANGE)],
        since: "1.2.0",
        summary: "Adds to the score of a member.",
        complexity: "O(log N), N being the number of members",
        syntax: "key increment member",
        returns: Returns::Number,
        ..SORTED_SET
    }
    .command(121, writes!(add, true)),
    Spec {
        name: "zrem",
        arity: -3,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
        since: "1.2.0",
        summary: "Removes members of a sorted set.",
        complexity: "O(M log N), M being the number of members removed and N the size of the set",
        syntax: "key member [member ...]",
        ..SORTED_SET
    }
    .command(122, writes!(zrem)),
    Spec {
        name: "zscore",
        arity: 3,
        since: "1.2.0",
        summary: "Returns the score of a member.",
        complexity: "O(1)",
        syntax: "key member",
        ..READING
    }
    .command(123, reads!(zscore)),
    Spec {
        name: "zmscore",
        arity: -3,
        since: "6.2.0",
        summary: "Returns the scores of several members.",
        complexity: "O(N), N being the number of members requested",
        syntax: "key member [member ...]",
        ..READING
    }
    .command(124, reads!(zmscore)),
    Spec {
        name: "zcard",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        since: "1.2.0",
        summary: "Counts the members of a sorted set.",
        complexity: "O(1)",
        syntax: "key",
        ..SORTED_SET
    }
    .command(125, reads!(zcard)),
    Spec {
        name: "zcount",
        arity: 4,
        since: "2.0.0",
        summary: "Counts the members with scores in a range.",
        complexity: "O(log N), N being the number of members",
        syntax: "key min-score max-score",
        ..READING
    }
    .command(126, reads!(zcount)),
    Spec {
        name: "zlexcount",
        arity: 4,
        since: "2.8.9",
        summary: "Counts the members in a lexicographic range; all scores must be equal.",
        complexity: "O(log N), N being the number of members",
        syntax: "key min max",
        ..READING
    }
    .command(127, reads!(zlexcount)),
    Spec {
        name: "zrank",
        arity: -3,
        since: "2.0.0",
        summary: "Returns the rank of a member, counted from the lowest score.",
        complexity: "O(log N), N being the number of members",
        syntax: "key member [WITHSCORE]",
        ..READING
    }
    .command(128, reads!(rank, false)),
    Spec {
        name: "zrevrank",
        arity: -3,
        since: "2.0.0",
        summary: "Returns the rank of a member, counted from the highest score.",
        complexity: "O(log N), N being the number of members",
        syntax: "key member [WITHSCORE]",
        ..READING
    }
    .command(129, reads!(rank, true)),
    Spec {
        name: "zrandmember",
        arity: -2,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        since: "6.2.0",
        summary: "Returns members of a sorted set, picked at random.",
        complexity: "O(M log N), M being the number of members returned and N the size of the set",
        syntax: "key [count [WITHSCORES]]",
        tips: &["nondeterministic_output"],
        reach: Reach::Sample,
        ..SORTED_SET
    }
    .command(143, reads!(zrandmember)),
    Spec {
        name: "zscan",
        arity: -3,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        since: "2.8.0",
        summary: "Scans the members and scores of a sorted set with a cursor.",
        complexity: "O(1) per call, O(N) for a full scan, N being the number of members",
        syntax: "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
        tips: &["nondeterministic_output"],
        reach: Reach::Page,
        unpredicted: command_spec::glob::unpredicted,
        ..SORTED_SET
    }
    .command(144, reads!(zscan)),
];

/// The set at the first key.
pub(crate) fn set<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Result<Option<SortedSet<'k>>, Reply<'static>> {
    Ok(keyspace.sorted_set(context.db, args[1], context.now)?)
}

/// Members with their scores, borrowed from the keyspace.
type Scores<'k> = Vec<(Element<'k>, f64)>;

/// A reply of members, with their scores if these are wanted.
fn members_reply<'k>(members: Scores<'k>, with_scores: bool) -> Reply<'k> {
    let members = members.into_iter();
    if with_scores {
        let pair = |(member, score): (Element<'k>, f64)| (member.into(), Reply::Double(score));
        Reply::Pairs(members.map(pair).collect())
    } else {
        Reply::Array(members.map(|(member, _)| member.into()).collect())
    }
}

/// Replaces the value at `key` with these members, and replies with their number.
pub(crate) fn store(
    keyspace: &mut Keyspace,
    WriteContext { db, meter, .. }: WriteContext,
    key: &[u8],
    members: &[(Vec<u8>, f64)],
    event: &'static str,
) -> Reply<'static> {
    if members.is_empty() {
        delete(keyspace, db, key);
        return Reply::ZERO;
    }
    let Ok(()) = keyspace.put_sorted_set(db, key, None, |set| {
        let mut set = SortedSetBuilder::new(set).expecting(members.len());
        for (member, score) in members {
            // Each member is inserted twice: by name and by score.
            meter.element(Element::Bytes(member), 2 * Meter::INSERT);
            set.set(member, *score);
        }
        Ok::<_, !>(())
    });
    keyspace.notify(Class::SortedSet, event, db, key);
    members.len().into()
}

/// Copies the members, because the destination may be one of the sources.
fn into_owned(members: Scores<'_>) -> Vec<(Vec<u8>, f64)> {
    members
        .into_iter()
        .map(|(member, score)| (member.to_bytes().into_owned(), score))
        .collect()
}

/// The options of ZADD.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Adding {
    only_new: bool,
    only_present: bool,
    only_greater: bool,
    only_less: bool,
    count_changes: bool,
    increment: bool,
}

impl Adding {
    /// Takes the options from the front of the arguments after the key.
    pub(crate) fn parse<'a>(args: &'a [&'a [u8]], increment: bool) -> (Adding, &'a [&'a [u8]]) {
        let mut adding = Adding {
            increment,
            ..Adding::default()
        };
        let mut rest = args;
        while let [option, tail @ ..] = rest {
            let flag = if is(option, "NX") {
                &mut adding.only_new
            } else if is(option, "XX") {
                &mut adding.only_present
            } else if is(option, "GT") {
                &mut adding.only_greater
            } else if is(option, "LT") {
                &mut adding.only_less
            } else if is(option, "CH") {
                &mut adding.count_changes
            } else if is(option, "INCR") {
                &mut adding.increment
            } else {
                break;
            };
            *flag = true;
            rest = tail;
        }
        (adding, rest)
    }

    fn check(self, pairs: usize) -> Result<(), Reply<'static>> {
        let refusal = if self.only_new && self.only_present {
            "ERR XX and NX options at the same time are not compatible"
        } else if (self.only_greater && (self.only_new || self.only_less))
            || (self.only_less && self.only_new)
        {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increment && pairs > 1 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        };
        Err(Reply::refusal(refusal))
    }

    /// The new score of a member; `None` if it must stay unchanged.
    fn score(self, old: Option<f64>, given: f64) -> Result<Option<f64>, Reply<'static>> {
        let Some(old) = old else {
            return Ok((!self.only_present).then_some(given));
        };
        if self.only_new {
            return Ok(None);
        }
        let new = if self.increment { old + given } else { given };
        if new.is_nan() {
            return Err(Reply::refusal("ERR resulting score is not a number (NaN)"));
        }
        let stays = (self.only_less && new >= old) || (self.only_greater && new <= old);
        Ok((!stays).then_some(new))
    }

    /// Whether these options are valid for GEOADD.
    pub(crate) fn is_valid_for_geoadd(self) -> bool {
        let others = self.only_greater || self.only_less || self.increment;
        !(others || self.only_new && self.only_present)
    }

    /// Adds members with their scores, at least one.
    pub(crate) fn add(
        self,
        keyspace: &mut Keyspace,
        key: &[u8],
        members: &[(f64, &[u8])],
        context: WriteContext,
    ) -> Outcome<'static> {
        let absent = if self.only_present {
            Absent::Skip
        } else {
            Absent::Create
        };
        let done = keyspace.change_sorted_set(context.db, key, absent, |set| {
            set.expect(members.len(), members[0].1);
            if members.len() > 1 && self == Adding::default() && set.is_empty() {
                let mut set = SortedSetBuilder::new(set);
                let added = members
                    .iter()
                    .filter(|(score, member)| set.set(member, *score))
                    .count();
                return Ok((added, added, None));
            }
            let (mut added, mut changed, mut last) = (0_usize, 0, None);
            for &(given, member) in members {
                let old = set.score(member);
                last = self.score(old, given)?;
                if let Some(score) = last {
                    set.set(member, score);
                    added += usize::from(old.is_none());
                    changed += usize::from(old != Some(score));
                }
            }
            Ok::<_, Reply<'static>>((added, changed, last))
        })?;
        let (added, changed, last) = done.unwrap_or(Ok((0, 0, None)))?;
        if changed > 0 {
            let event = if self.increment { "zincr" } else { "zadd" };
            keyspace.notify(Class::SortedSet, event, context.db, key);
        }
        Ok(if self.increment {
            last.map_or(Reply::Null, Reply::Double)
        } else if self.count_changes {
            changed.into()
        } else {
            added.into()
        })
    }
}

fn add(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    increment: bool,
) -> Outcome<'static> {
    let (adding, rest) = Adding::parse(&args[2..], increment);
    let (pairs, []) = rest.as_chunks::<2>() else {
        return Err(SYNTAX);
    };
    if pairs.is_empty() {
        return Err(SYNTAX);
    }
    adding.check(pairs.len())?;
    let scored = pairs
        .iter()
        .map(|[score, member]| Ok((score::score(score)?, *member)));
    let scored = scored.collect::<Result<Vec<_>, Reply<'static>>>()?;
    adding.add(keyspace, args[1], &scored, context)
}

fn zrem(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let Some(set) = keyspace.sorted_set(context.db, args[1], context.stamp)? else {
        return Ok(Reply::ZERO);
    };
    if args[2..].iter().all(|member| set.score(member).is_none()) {
        return Ok(Reply::ZERO);
    }
    let removed = keyspace.change_sorted_set(context.db, args[1], Absent::Skip, |set| {
        let removed = args[2..]
            .iter()
            .filter(|member| set.remove(member).is_some());
        removed.count()
    })?;
    keyspace.notify_change(Class::SortedSet, "zrem", context.db, args[1]);
    Ok(removed.unwrap_or(0).into())
}

fn zscore<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let score = set(keyspace, args, context)?.and_then(|set| set.score(args[2]));
    Ok(score.map_or(Reply::Null, Reply::Double))
}

fn zmscore<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let set = set(keyspace, args, context)?;
    let score = |member: &&[u8]| set.and_then(|set| set.score(member));
    let scores = args[2..].iter().map(score);
    Ok(Reply::Array(
        scores
            .map(|score| score.map_or(Reply::Null, Reply::Double))
            .collect(),
    ))
}

fn zcard<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    Ok(set(keyspace, args, context)?
        .map_or(0, |set| set.len())
        .into())
}

fn zcount<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let range = ScoreRange::parse(args[2], args[3])?;
    let set = set(keyspace, args, context)?;
    Ok(set
        .map_or(0, |set| ranges::of_scores(set, &range).len())
        .into())
}

fn zlexcount<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let range = LexRange::parse(args[2], args[3])?;
    let set = set(keyspace, args, context)?;
    Ok(set
        .map_or(0, |set| {
            ranges::of_members(set, &range, keyspace.format()).len()
        })
        .into())
}

fn rank<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
    reversed: bool,
) -> Outcome<'k> {
    let with_score = match args[3..] {
        [] => false,
        [option] if is(option, "WITHSCORE") => true,
        [_] => return Err(SYNTAX),
        _ => {
            let name = if reversed { "zrevrank" } else { "zrank" };
            return Err(wrong_arity(name));
        }
    };
    let set = set(keyspace, args, context)?;
    let Some((set, (rank, score))) = set.and_then(|set| Some((set, set.rank(args[2])?))) else {
        return Ok(if with_score {
            Reply::NullArray
        } else {
            Reply::Null
        });
    };
    let rank = if reversed { set.len() - 1 - rank } else { rank };
    Ok(if with_score {
        Reply::Array(vec![rank.into(), Reply::Double(score)])
    } else {
        rank.into()
    })
}

fn zrandmember<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let mut rng = Rng::new(context.random);
    let Some(count) = args.get(2..).filter(|options| !options.is_empty()) else {
        let set = set(keyspace, args, context)?;
        return Ok(set.map_or(Reply::Null, |set| set.nth(rng.index(set.len())).0.into()));
    };
    let (picks, with_scores) = Picks::parse_with(count, "WITHSCORES")?;
    let Some(set) = set(keyspace, args, context)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    transient::charge(keyspace, context.meter, 2 * picks.count(set.len()), 0)?;
    let mut members = Vec::new();
    match picks {
        Picks::Different(count) if count >= set.len() => {
            set.for_each(0..set.len(), false, &mut |member, score| {
                members.push((member, score));
            });
        }
        _ => {
            let picked = picks.pick(set.len(), &mut rng);
            members.extend(picked.into_iter().map(|rank| set.nth(rank)));
        }
    }
    Ok(members_reply(members, with_scores))
}

fn zscan<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let cursor = scan::cursor(args[2])?;
    let Some(set) = set(keyspace, args, context)? else {
        return Ok(scan::page(0, Vec::new()));
    };
    let options = Options::parse(
        &args[3..],
        Some(keyspace::Kind::SortedSet),
        keyspace.format(),
    )?;
    // Unlike other commands, ZSCAN in Redis 8.8 prints scores with 17 digits, unless the set has the `listpack` encoding.
    let text = |score| match set.is_packed() && keyspace.format().has(Feature::CorrectedResults) {
        true => owned(DoubleText::new(score).as_bytes()),
        false => owned(score::with_17_digits(score)),
    };
    let mut found = transient::Elements::new(keyspace, context.meter);
    let next = set.scan(cursor, options.count, &mut |member, score| {
        if member.with_bytes(|member| options.wants(member, keyspace, context.meter)) {
            found.push(member.into());
            if !options.names_only {
                found.push(text(score));
            }
        }
    });
    options.page(next, found.finish()?)
}
