//! Algebra on sorted and plain sets: ZUNION, ZINTER, ZDIFF and their `STORE` variants. A member of a plain set has the score 1.

use base::{Db, Feature, Timestamp};
use command_spec::argument::{Outcome, SYNTAX, WRONG_TYPE, integer, is, non_negative};
use command_spec::estimate::transient;
use command_spec::{
    Command, Flags, Growth, KeyFlags, KeySpec, Meter, Reach, ReadContext, Reply, Role, Spec,
    Traits, WriteContext, reads, writes,
};
use keyspace::{AnySet, Distinct, Element, Keyspace, Kind, Probes};

use super::{SORTED_SET, Scores, into_owned, members_reply, store};
use crate::numbers::score;

const UNION: &str = "O(N log N), N being the number of members of all sets";
const INTER: &str =
    "O(N*K + M log M), N being the size of the smallest of K sets and M the size of the result";
const DIFFERENCE: &str = "O(N log N), N being the number of members of all sets";

const READING: Spec = Spec {
    arity: -3,
    flags: Flags::READONLY,
    keys: &[KeySpec::counted(1, 1, KeyFlags::READ)],
    ..SORTED_SET
};

const STORING: Spec = Spec {
    arity: -4,
    flags: Flags::WRITE.with(Flags::DENYOOM),
    keys: &[
        KeySpec::one(1, KeyFlags::REPLACE),
        KeySpec::counted(2, 1, KeyFlags::READ),
    ],
    traits: Traits::COMPOUNDS,
    ..SORTED_SET
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "zunion",
        since: "6.2.0",
        summary: "Returns the union of sorted sets, combining their scores.",
        complexity: UNION,
        syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES]",
        ..READING
    }
    .command(145, reads!(combine_to_reply, "zunion", Combination::Union)),
    Spec {
        name: "zunionstore",
        since: "2.0.0",
        summary: "Stores the union of sorted sets, combining their scores.",
        complexity: UNION,
        syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>]",
        growth: Growth::Union,
        ..STORING
    }
    .command(146, writes!(combine_to_key, "zunionstore", Combination::Union)),
    Spec {
        name: "zinter",
        since: "6.2.0",
        summary: "Returns the intersection of sorted sets, combining their scores.",
        complexity: INTER,
        syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES]",
        role: Role::Intersect,
        ..READING
    }
    .command(147, reads!(combine_to_reply, "zinter", Combination::Inter)),
    Spec {
        name: "zinterstore",
        since: "2.0.0",
        summary: "Stores the intersection of sorted sets, combining their scores.",
        complexity: INTER,
        syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>]",
        growth: Growth::Intersection,
        role: Role::Intersect,
        ..STORING
    }
    .command(148, writes!(combine_to_key, "zinterstore", Combination::Inter)),
    Spec {
        name: "zintercard",
        since: "7.0.0",
        summary: "Returns the size of the intersection of the given sets.",
        complexity: INTER,
        syntax: "numkeys key [key ...] [LIMIT limit]",
        reach: Reach::All,
        role: Role::Intersect,
        ..READING
    }
    .command(149, reads!(zintercard)),
    Spec {
        name: "zdiff",
        since: "6.2.0",
        summary: "Returns the members of the first set that are in none of the others.",
        complexity: DIFFERENCE,
        syntax: "numkeys key [key ...] [WITHSCORES]",
        role: Role::Subtract,
        ..READING
    }
    .command(150, reads!(combine_to_reply, "zdiff", Combination::Difference)),
    Spec {
        name: "zdiffstore",
        since: "6.2.0",
        summary: "Stores the members of the first set that are in none of the others.",
        complexity: DIFFERENCE,
        syntax: "destination numkeys key [key ...]",
        growth: Growth::Difference,
        role: Role::Subtract,
        ..STORING
    }
    .command(151, writes!(combine_to_key, "zdiffstore", Combination::Difference)),
];

/// The set at `key`.
fn source_at<'k>(
    keyspace: &'k Keyspace,
    db: Db,
    key: &[u8],
    now: Timestamp,
) -> Result<Option<AnySet<'k>>, Reply<'static>> {
    let kind = keyspace.get(db, key, now).map(|entry| entry.kind());
    Ok(match kind {
        None => None,
        Some(Kind::SortedSet) => keyspace.sorted_set(db, key, now)?.map(AnySet::Sorted),
        Some(Kind::Set) => keyspace.members(db, key, now)?.map(AnySet::Plain),
        Some(_) => return Err(WRONG_TYPE),
    })
}

/// Looks up a member in one of `sets`, and counts the steps.
fn score_in(
    sets: &mut Probes<'_, '_>,
    at: usize,
    member: Element<'_>,
    meter: &Meter,
) -> Option<f64> {
    meter.element(member, Meter::VISIT);
    sets.score(at, member)
}

/// Visits the members until `visit` returns false, and counts the steps.
fn visit_members<'k>(
    set: &AnySet<'k>,
    meter: &Meter,
    mut visit: impl FnMut(Element<'k>, f64) -> bool,
) {
    set.visit(&mut |member, score| {
        meter.element(member, Meter::VISIT);
        visit(member, score)
    });
}

/// How several scores of a member become one.
#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the sets that contain the member.
    Count,
}

impl Aggregate {
    fn weighted(self, score: f64, weight: f64) -> f64 {
        match self {
            Aggregate::Count => weight,
            _ => score * weight,
        }
    }

    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => not_nan(one + other),
            Aggregate::Min if other < one => other,
            Aggregate::Max if other > one => other,
            Aggregate::Min | Aggregate::Max => one,
        }
    }
}

/// Maps NaN to 0. It results from infinities that cancel out, or from an infinity times 0.
fn not_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The set operation of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Combination {
    Union,
    Inter,
    Difference,
}

/// Whether the result is returned, stored or counted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Return,
    Store,
    Count,
}

/// A parsed call: its source sets and its options.
struct Call<'k> {
    combination: Combination,
    /// Each source with its weight; `None` for an absent key.
    sources: Vec<(Option<AnySet<'k>>, f64)>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

impl<'k> Call<'k> {
    /// Parses the arguments, starting at the number of keys.
    fn parse(
        keyspace: &'k Keyspace,
        name: &str,
        args: &[&[u8]],
        (db, now): (Db, Timestamp),
        (combination, purpose): (Combination, Purpose),
    ) -> Result<Call<'k>, Reply<'static>> {
        let number = integer(args[0])?;
        let number = usize::try_from(number).ok().filter(|number| *number > 0);
        let number = number.ok_or_else(|| {
            Reply::error(format_args!(
                "ERR at least 1 input key is needed for '{name}' command"
            ))
        })?;
        let (keys, mut options) = args[1..].split_at_checked(number).ok_or(SYNTAX)?;
        let mut sources = Vec::with_capacity(number);
        for key in keys {
            sources.push((source_at(keyspace, db, key, now)?, 1.0));
        }
        let mut call = Call {
            combination,
            sources,
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: usize::MAX,
        };
        let combines = combination != Combination::Difference && purpose != Purpose::Count;
        while let [option, rest @ ..] = options {
            options = if combines && rest.len() >= number && is(option, "WEIGHTS") {
                let (weights, rest) = rest.split_at(number);
                for ((_, weight), arg) in call.sources.iter_mut().zip(weights) {
                    *weight = score::parse(arg)
                        .ok_or(Reply::refusal("ERR weight value is not a float"))?;
                }
                rest
            } else if combines
                && is(option, "AGGREGATE")
                && let [aggregate, rest @ ..] = rest
            {
                call.aggregate = if is(aggregate, "SUM") {
                    Aggregate::Sum
                } else if is(aggregate, "MIN") {
                    Aggregate::Min
                } else if is(aggregate, "MAX") {
                    Aggregate::Max
                } else if is(aggregate, "COUNT") && keyspace.format().has(Feature::CommandOptions) {
                    Aggregate::Count
                } else {
                    return Err(SYNTAX);
                };
                rest
            } else if purpose == Purpose::Return && is(option, "WITHSCORES") {
                call.with_scores = true;
                rest
            } else if purpose == Purpose::Count
                && is(option, "LIMIT")
                && let [limit, rest @ ..] = rest
            {
                call.limit = match non_negative(limit, "ERR LIMIT can't be negative")? {
                    0 => usize::MAX,
                    limit => limit,
                };
                rest
            } else {
                return Err(SYNTAX);
            };
        }
        // Floating-point sums depend on their order, so add the sources in the order of their sizes.
        if combination != Combination::Difference {
            call.sources
                .sort_by_key(|(source, _)| source.map_or(0, |source| source.len()));
        }
        Ok(call)
    }

    /// The members of the result, in the order of a sorted set.
    fn members(&self, keyspace: &Keyspace, meter: &Meter) -> Result<Scores<'k>, Reply<'static>> {
        let mut members = match self.combination {
            Combination::Union => {
                let sources = self.sources.iter().filter_map(|(source, _)| *source);
                transient::charge(keyspace, meter, sources.map(|source| source.len()).sum(), 0)?;
                self.union(keyspace, meter)
            }
            Combination::Inter => {
                let mut members = Vec::new();
                self.visit_common(keyspace, meter, &mut |member, score| {
                    members.push((member, score));
                    true
                });
                members
            }
            Combination::Difference => self.difference(keyspace, meter),
        };
        transient::charge(
            keyspace,
            meter,
            members.len() << u8::from(self.with_scores),
            0,
        )?;
        meter.add(members.len(), Meter::INSERT);
        members.sort_by(|(member, score), (other, other_score)| {
            let scores = score.partial_cmp(other_score).expect("no score is NaN");
            scores.then_with(|| {
                member.with_bytes(|member| other.with_bytes(|other| member.cmp(other)))
            })
        });
        Ok(members)
    }

    fn union(&self, keyspace: &Keyspace, meter: &Meter) -> Scores<'k> {
        let sources = self.sources.iter().filter_map(|(source, _)| *source);
        let largest = sources.map(|source| source.len()).max().unwrap_or(0);
        let mut all = Distinct::with_capacity(keyspace, largest);
        let mut scores = Vec::with_capacity(largest);
        for (source, weight) in &self.sources {
            let Some(source) = source else { continue };
            meter.add(source.len(), Meter::INSERT);
            visit_members(source, meter, |member, score| {
                let score = not_nan(self.aggregate.weighted(score, *weight));
                match all.insert(member) {
                    Some(at) => scores[at] = self.aggregate.of(scores[at], score),
                    None => scores.push(score),
                }
                true
            });
        }
        all.into_elements().into_iter().zip(scores).collect()
    }

    /// Visits the members that all sets have, until `visit` returns false.
    fn visit_common(
        &self,
        keyspace: &Keyspace,
        meter: &Meter,
        visit: &mut dyn FnMut(Element<'k>, f64) -> bool,
    ) {
        let present: Option<Vec<(AnySet<'k>, f64)>> = self
            .sources
            .iter()
            .map(|(source, weight)| Some(((*source)?, *weight)))
            .collect();
        let present = present.unwrap_or_default();
        let Some(((smallest, weight), others)) = present.split_first() else {
            return;
        };
        let mut probes = Probes::new(keyspace, others.iter().map(|(set, _)| *set));
        visit_members(smallest, meter, |member, score| {
            let first = not_nan(self.aggregate.weighted(score, *weight));
            let mut weights = others.iter().map(|(_, weight)| *weight).enumerate();
            let combined = weights.try_fold(first, |sum, (at, weight)| {
                let score = score_in(&mut probes, at, member, meter)?;
                Some(
                    self.aggregate
                        .of(sum, self.aggregate.weighted(score, weight)),
                )
            });
            combined.is_none_or(|score| visit(member, score))
        });
    }

    fn difference(&self, keyspace: &Keyspace, meter: &Meter) -> Scores<'k> {
        let Some(((Some(first), _), others)) = self.sources.split_first() else {
            return Vec::new();
        };
        let others: Vec<AnySet<'k>> = others.iter().filter_map(|(source, _)| *source).collect();
        let mut rest = Vec::new();
        // Choose the cheaper method: look up each member in each set, or collect the other sets once.
        let others_len: usize = others.iter().map(AnySet::len).sum();
        if others_len < first.len().saturating_mul(others.len()) / 2 {
            meter.add(others_len, Meter::INSERT);
            let mut taken = Distinct::with_capacity(keyspace, 0);
            for source in &others {
                visit_members(source, meter, |member, _| {
                    taken.insert(member);
                    true
                });
            }
            visit_members(first, meter, |member, score| {
                if !taken.contains(member) {
                    rest.push((member, score));
                }
                true
            });
        } else {
            let mut probes = Probes::new(keyspace, others.iter().copied());
            visit_members(first, meter, |member, score| {
                if (0..others.len()).all(|at| score_in(&mut probes, at, member, meter).is_none()) {
                    rest.push((member, score));
                }
                true
            });
        }
        rest
    }
}

fn combine_to_reply<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
    name: &str,
    combination: Combination,
) -> Outcome<'k> {
    let what = (combination, Purpose::Return);
    let call = Call::parse(keyspace, name, &args[1..], (context.db, context.now), what)?;
    Ok(members_reply(
        call.members(keyspace, context.meter)?,
        call.with_scores,
    ))
}

fn combine_to_key(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    name: &'static str,
    combination: Combination,
) -> Outcome<'static> {
    let what = (combination, Purpose::Store);
    let call = Call::parse(
        keyspace,
        name,
        &args[2..],
        (context.db, context.stamp),
        what,
    )?;
    let members = call.members(keyspace, context.meter)?;
    transient::charge_copy(
        keyspace,
        context.meter,
        members.iter().map(|(member, _)| *member),
    )?;
    let members = into_owned(members);
    Ok(store(keyspace, context, args[1], &members, name))
}

fn zintercard<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let at = (context.db, context.now);
    let what = (Combination::Inter, Purpose::Count);
    let call = Call::parse(keyspace, "zintercard", &args[1..], at, what)?;
    let mut found = 0;
    call.visit_common(keyspace, context.meter, &mut |_, _| {
        found += 1;
        found < call.limit
    });
    Ok(found.into())
}
