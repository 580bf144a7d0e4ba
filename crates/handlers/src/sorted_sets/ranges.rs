//! Ranges of sorted sets by rank, score or name: ZRANGE and its variants, ZRANGESTORE, and ZREMRANGEBY*.

use std::ops::Range;

use base::{Db, Feature, Format};
use command_spec::argument::{Outcome, SYNTAX, integer, is};
use command_spec::estimate::{reach, transient};
use command_spec::{
    Command, Cost, Flags, Growth, KeyFlags, KeySpec, Meter, Reach, ReadContext, Reply, Spec,
    Traits, WriteContext, estimates, reads, writes,
};
use keyspace::{Absent, Class, Element, Keyspace, SortedSet, View};

use super::{SORTED_SET, into_owned, store};
use crate::numbers::score::{LexRange, ScoreRange};

const RANGE: &str =
    "O(log N + M), N being the size of the set and M the number of members in the range";

const READING: Spec = Spec {
    arity: -4,
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    complexity: RANGE,
    ..SORTED_SET
};

const REMOVING: Spec = Spec {
    arity: 4,
    flags: Flags::WRITE,
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
    complexity: RANGE,
    cost: Cost::Removing,
    ..SORTED_SET
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "zrange",
        since: "1.2.0",
        summary: "Returns a range of members by rank, score or lexicographic order.",
        syntax: "key min max [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        reach: Reach::SmallIf(|args| {
            let by_rank = || {
                !args
                    .iter()
                    .any(|arg| is(arg, "byscore") || is(arg, "bylex"))
            };
            reach::is_limited(args, 1).unwrap_or_else(|| by_rank() && reach::is_short_span(args))
        }),
        members: estimates!(asked_for, None, None),
        ..READING
    }
    .command(130, reads!(range, None, None)),
    Spec {
        name: "zrangestore",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[
            KeySpec::one(1, KeyFlags::REPLACE),
            KeySpec::one(2, KeyFlags::READ),
        ],
        since: "6.2.0",
        summary: "Stores a range of members by rank, score or lexicographic order.",
        complexity: RANGE,
        syntax: "destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
        traits: Traits::COMPOUNDS,
        members: |args, keyspace, db| asked_for(&args[1..], keyspace, db, None, None),
        growth: Growth::Selection(2),
        ..SORTED_SET
    }
    .command(131, writes!(zrangestore)),
    Spec {
        name: "zrangebyscore",
        since: "1.0.5",
        summary: "Returns the members with scores in a range.",
        syntax: "key min-score max-score [WITHSCORES] [LIMIT offset count]",
        deprecated: Some(("6.2.0", "`ZRANGE` with the `BYSCORE` argument")),
        members: estimates!(asked_for, Some(By::Score), Some(false)),
        ..READING
    }
    .command(132, reads!(range, Some(By::Score), Some(false))),
    Spec {
        name: "zrevrangebyscore",
        since: "2.2.0",
        summary: "Returns the members with scores in a range, the highest first.",
        syntax: "key max-score min-score [WITHSCORES] [LIMIT offset count]",
        deprecated: Some(("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments")),
        members: estimates!(asked_for, Some(By::Score), Some(true)),
        ..READING
    }
    .command(133, reads!(range, Some(By::Score), Some(true))),
    Spec {
        name: "zrangebylex",
        since: "2.8.9",
        summary: "Returns the members in a lexicographic range; all scores must be equal.",
        syntax: "key min max [LIMIT offset count]",
        deprecated: Some(("6.2.0", "`ZRANGE` with the `BYLEX` argument")),
        members: estimates!(asked_for, Some(By::Name), Some(false)),
        ..READING
    }
    .command(134, reads!(range, Some(By::Name), Some(false))),
    Spec {
        name: "zrevrangebylex",
        since: "2.8.9",
        summary: "Returns the members in a lexicographic range, in descending order.",
        syntax: "key max min [LIMIT offset count]",
        deprecated: Some(("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments")),
        members: estimates!(asked_for, Some(By::Name), Some(true)),
        ..READING
    }
    .command(135, reads!(range, Some(By::Name), Some(true))),
    Spec {
        name: "zrevrange",
        since: "1.2.0",
        summary: "Returns a range of members by rank, the highest score first.",
        syntax: "key start stop [WITHSCORES]",
        deprecated: Some(("6.2.0", "`ZRANGE` with the `REV` argument")),
        reach: Reach::Span,
        members: estimates!(asked_for, Some(By::Rank), Some(true)),
        ..READING
    }
    .command(136, reads!(range, Some(By::Rank), Some(true))),
    Spec {
        name: "zremrangebyrank",
        since: "2.0.0",
        summary: "Removes a range of members by rank.",
        syntax: "key start stop",
        members: estimates!(asked_for, Some(By::Rank), Some(false)),
        ..REMOVING
    }
    .command(137, writes!(remove, "zremrangebyrank", By::Rank)),
    Spec {
        name: "zremrangebyscore",
        since: "1.2.0",
        summary: "Removes the members with scores in a range.",
        syntax: "key min-score max-score",
        members: estimates!(asked_for, Some(By::Score), Some(false)),
        ..REMOVING
    }
    .command(138, writes!(remove, "zremrangebyscore", By::Score)),
    Spec {
        name: "zremrangebylex",
        since: "2.8.9",
        summary: "Removes the members in a lexicographic range; all scores must be equal.",
        syntax: "key min max",
        members: estimates!(asked_for, Some(By::Name), Some(false)),
        ..REMOVING
    }
    .command(139, writes!(remove, "zremrangebylex", By::Name)),
];

/// The ranks of the members with these scores.
pub(super) fn of_scores(set: SortedSet<'_>, range: &ScoreRange) -> Range<usize> {
    let start = set.count_before(|_, score| range.is_after(score));
    let end = set.count_before(|_, score| range.ends_after(score));
    start..end.max(start)
}

/// The ranks of the members in a lexicographic range, which assumes equal scores.
pub(super) fn of_members(set: SortedSet<'_>, range: &LexRange<'_>, format: Format) -> Range<usize> {
    // If the scores differ, the members are not in lexicographic order, so the result of searching the set's tree depends on the tree's
    // shape, which differs between replicas. Use a binary search over ranks in that case, because ranks are the same on all replicas.
    let by_rank = format.has(Feature::CorrectedResults)
        && !set.is_packed()
        && set.nth(0).1 != set.nth(set.len() - 1).1;
    let count_before = |is_before: &dyn Fn(Element<'_>) -> bool| {
        if !by_rank {
            return set.count_before(|member, _| is_before(member));
        }
        let (mut low, mut high) = (0, set.len());
        while low < high {
            let middle = low.midpoint(high);
            match is_before(set.nth(middle).0) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    };
    let start = count_before(&|member| range.is_after(member));
    let end = count_before(&|member| range.ends_after(member));
    start..end.max(start)
}

/// The inclusive range of ranks from `start` to `stop` among `len`. Negative ranks count from the end.
fn of_ranks(len: usize, start: i64, stop: i64) -> Range<usize> {
    let len = i64::try_from(len).expect("no set has 2^63 members");
    let from_start = |rank: i64| if rank < 0 { rank + len } else { rank };
    let start = from_start(start).clamp(0, len);
    let end = from_start(stop).saturating_add(1).clamp(start, len);
    start as usize..end as usize
}

/// Converts ranks that are counted from the other end.
fn reversed(len: usize, ranks: &Range<usize>) -> Range<usize> {
    len - ranks.end..len - ranks.start
}

/// The kind of a range's bounds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

enum Bounds<'a> {
    Ranks(i64, i64),
    Scores(ScoreRange),
    Names(LexRange<'a>),
}

/// The parsed arguments of a range command.
struct Query<'a> {
    bounds: Bounds<'a>,
    is_reversed: bool,
    offset: i64,
    limit: i64,
    with_scores: bool,
}

impl<'a> Query<'a> {
    /// Parses the bounds and the options. If the command's name does not fix `by` or `is_reversed`, an option may set them.
    fn parse(
        args: &[&'a [u8]],
        by: Option<By>,
        is_reversed: Option<bool>,
        is_stored: bool,
    ) -> Result<Query<'a>, Reply<'static>> {
        let (mut by, mut is_reversed) = (by, is_reversed);
        let (mut offset, mut limit, mut with_scores) = (0, -1, false);
        let mut rest = &args[2..];
        while let [option, tail @ ..] = rest {
            rest = tail;
            if !is_stored && is(option, "WITHSCORES") {
                with_scores = true;
            } else if is(option, "LIMIT")
                && let [first, count, tail @ ..] = rest
            {
                (offset, limit) = (integer(first)?, integer(count)?);
                rest = tail;
            } else if is_reversed.is_none() && is(option, "REV") {
                is_reversed = Some(true);
            } else if by.is_none() && is(option, "BYLEX") {
                by = Some(By::Name);
            } else if by.is_none() && is(option, "BYSCORE") {
                by = Some(By::Score);
            } else {
                return Err(SYNTAX);
            }
        }
        let (by, is_reversed) = (by.unwrap_or(By::Rank), is_reversed.unwrap_or(false));
        if limit != -1 && by == By::Rank {
            return Err(Reply::refusal(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Name {
            return Err(Reply::refusal(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (min, max) = if is_reversed && by != By::Rank {
            (args[1], args[0])
        } else {
            (args[0], args[1])
        };
        let bounds = match by {
            By::Rank => Bounds::Ranks(integer(min)?, integer(max)?),
            By::Score => Bounds::Scores(ScoreRange::parse(min, max)?),
            By::Name => Bounds::Names(LexRange::parse(min, max)?),
        };
        Ok(Query {
            bounds,
            is_reversed,
            offset,
            limit,
            with_scores,
        })
    }

    /// The ranks that are asked for, counted from the least score.
    fn ranks(&self, set: SortedSet<'_>, format: Format) -> Range<usize> {
        let found = match &self.bounds {
            Bounds::Ranks(start, stop) => {
                let ranks = of_ranks(set.len(), *start, *stop);
                return if self.is_reversed {
                    reversed(set.len(), &ranks)
                } else {
                    ranks
                };
            }
            Bounds::Scores(range) => of_scores(set, range),
            Bounds::Names(range) => of_members(set, range, format),
        };
        // A negative offset selects nothing, and a negative limit means unlimited.
        let offset = usize::try_from(self.offset).unwrap_or(usize::MAX);
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        let offset = offset.min(found.len());
        let count = limit.min(found.len() - offset);
        if self.is_reversed {
            let end = found.end - offset;
            end - count..end
        } else {
            let start = found.start + offset;
            start..start + count
        }
    }

    /// The members that are asked for, each converted with its score.
    fn members<'k, T>(
        &self,
        set: Option<SortedSet<'k>>,
        (keyspace, meter): (&Keyspace, &Meter),
        convert: impl Fn(Element<'k>, f64) -> T,
    ) -> Result<Vec<T>, Reply<'static>> {
        let Some(set) = set else {
            return Ok(Vec::new());
        };
        let ranks = self.ranks(set, keyspace.format());
        transient::charge(
            keyspace,
            meter,
            ranks.len() << u8::from(self.with_scores),
            0,
        )?;
        let mut members = Vec::with_capacity(ranks.len());
        set.for_each(ranks, self.is_reversed, &mut |member, score| {
            members.push(convert(member, score));
        });
        Ok(members)
    }
}

fn range<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
    by: Option<By>,
    is_reversed: Option<bool>,
) -> Outcome<'k> {
    let query = Query::parse(&args[2..], by, is_reversed, false)?;
    let set = super::set(keyspace, args, context)?;
    Ok(if query.with_scores {
        let pair = |member, score| (Reply::from(member), Reply::Double(score));
        Reply::Pairs(query.members(set, (keyspace, context.meter), pair)?)
    } else {
        Reply::Array(query.members(set, (keyspace, context.meter), |member, _| member.into())?)
    })
}

/// How many members a call for a range would return or remove; none if it would be refused.
fn asked_for(
    args: &[&[u8]],
    keyspace: &Keyspace,
    db: Db,
    by: Option<By>,
    is_reversed: Option<bool>,
) -> Option<usize> {
    let query = Query::parse(&args[2..], by, is_reversed, false).ok()?;
    let View::SortedSet(set) = keyspace.view(keyspace.entry(db, args[1])?) else {
        return None;
    };
    Some(query.ranks(set, keyspace.format()).len())
}

fn zrangestore(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let query = Query::parse(&args[3..], None, None, true)?;
    let source = keyspace.sorted_set(context.db, args[2], context.stamp)?;
    let members = query.members(source, (keyspace, context.meter), |member, score| {
        (member, score)
    })?;
    transient::charge_copy(
        keyspace,
        context.meter,
        members.iter().map(|(member, _)| *member),
    )?;
    let members = into_owned(members);
    Ok(store(keyspace, context, args[1], &members, "zrangestore"))
}

/// Removes the members in a range.
fn remove(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    event: &'static str,
    by: By,
) -> Outcome<'static> {
    let query = Query::parse(&args[2..], Some(by), Some(false), false)?;
    let Some(set) = keyspace.sorted_set(context.db, args[1], context.stamp)? else {
        return Ok(Reply::ZERO);
    };
    let ranks = query.ranks(set, keyspace.format());
    let count = ranks.len();
    if count > 0 {
        keyspace.change_sorted_set(context.db, args[1], Absent::Skip, |set| {
            set.remove_ranks(ranks);
        })?;
        keyspace.notify_change(Class::SortedSet, event, context.db, args[1]);
    }
    Ok(count.into())
}
