//! Compares the replies to [pipelines](crate::pipeline) with the committed logs.
//!
//! - An acknowledged step is committed once, a refused one never, and a connection's steps are committed in order.
//! - No step behind a refusal is committed, and none whose client hung up while it waited for a leader.
//! - Transactions and scripts are atomic, and WATCH notices every change.
//! - A read sees every write acknowledged before it, and those before it on its own connection.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::ShardId;
use engine::Reply;
use engine::watch::KILLED;

use super::replay::Executed;
use super::{Invariant, Violation};
use crate::op::Failure;
use crate::pipeline::{PAIRS, Record, Step, Tag, find_tag, shard_of};
use crate::plan::Plan;

/// One step with its outcome.
struct Observed<'r> {
    step: Step,
    pair: usize,
    /// The replies that arrived.
    replies: &'r [(Duration, Reply<'static>)],
    /// That of its last command.
    last: Option<&'r (Duration, Reply<'static>)>,
    /// That is an error of the step alone, like `WRONGTYPE`: its pipeline goes on, even if the reply never arrives.
    is_killed: bool,
    /// Its positions in the logs.
    committed: Vec<(ShardId, usize)>,
}

/// The state that a step reads or writes.
#[derive(Clone, Copy, PartialEq)]
enum Object {
    Pair(usize),
    Library,
}

struct Checker<'r> {
    plan: &'r Plan,
    steps: BTreeMap<Tag, Observed<'r>>,
}

pub(super) fn check(
    plan: &Plan,
    records: &[Record],
    executed: &[Executed],
    killed: &BTreeSet<Tag>,
) -> Result<(), Violation> {
    let mut steps = BTreeMap::new();
    for (number, (pipeline, record)) in plan.pipelines.iter().zip(records).enumerate() {
        let mut rest = &record.replies[..];
        for (index, &(step, pair)) in pipeline.steps.iter().enumerate() {
            let count = step.commands(pair, (number, index)).len();
            let replies;
            (replies, rest) = rest.split_at(count.min(rest.len()));
            let observed = Observed {
                step,
                pair,
                replies,
                last: replies.get(count - 1),
                // A step that only reads has no tag.
                is_killed: killed.contains(&(number, index))
                    || replies.iter().any(|(_, it)| *it == KILLED),
                committed: Vec::new(),
            };
            steps.insert((number, index), observed);
        }
    }
    for (position, write) in executed.iter().enumerate() {
        let tag = write.words.iter().find_map(|word| find_tag(word));
        // A transaction across shards lists the commands of a script or MULTI one by one, and the last of them writes `y`.
        let is_first_half = write.transaction.is_some()
            && write.words.len() == 3
            && write.words[1].ends_with(b"}x");
        if write.words[0] != b"libraries-adopt"
            && !is_first_half
            && let Some(observed) = tag.and_then(|tag| steps.get_mut(&tag))
        {
            observed.committed.push((write.shard, position));
        }
    }
    let checker = Checker { plan, steps };
    checker.steps.iter().try_for_each(|(&tag, observed)| {
        let checked = checker
            .effect(tag, &records[tag.0])
            .and_then(|()| checker.reply(tag));
        checked.map_err(|problem| Violation {
            invariant: Invariant::Pipelines,
            text: format!(
                "{:?} {tag:?} {problem}: {:?}, {:?}",
                observed.step, plan.pipelines[tag.0], records[tag.0].replies
            ),
        })
    })
}

fn require(holds: bool, problem: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(problem) }
}

impl Observed<'_> {
    fn has(&self, failure: Failure) -> bool {
        self.replies
            .iter()
            .any(|(_, reply)| Failure::of(reply) == Some(failure))
    }

    /// Whether a watched key had changed.
    fn is_aborted(&self) -> bool {
        matches!(self.last, Some((_, Reply::NullArray)))
    }

    fn acknowledged_at(&self) -> Option<Duration> {
        self.last
            .filter(|(_, reply)| !reply.is_error())
            .map(|(at, _)| *at)
    }

    /// Its position in the log, if it changed that object or may have.
    fn wrote(&self, object: Object) -> Option<usize> {
        let writes = match object {
            Object::Pair(pair) => {
                self.step.writes_pair() && self.pair == pair && !self.is_aborted()
            }
            Object::Library => self.step == Step::Load,
        };
        self.committed
            .first()
            .filter(|_| writes)
            .map(|(_, position)| *position)
    }
}

impl Checker<'_> {
    fn effect(&self, tag: Tag, record: &Record) -> Result<(), &'static str> {
        let (observed, shards) = (&self.steps[&tag], self.plan.shards);
        let found: BTreeSet<_> = observed.committed.iter().map(|(shard, _)| *shard).collect();
        let most = if observed.step == Step::DeleteAll || !self.plan.resizes() {
            found.len()
        } else {
            1
        };
        require(observed.committed.len() <= most, "was committed twice")?;
        let expected: BTreeSet<_> = match observed.step {
            Step::ReadAll | Step::Call => [].into(),
            _ if observed.is_aborted() => [].into(),
            Step::Load => [ShardId(0)].into(),
            Step::DeleteAll => (0..PAIRS.len())
                .map(|pair| shard_of(pair, shards))
                .collect(),
            _ => [shard_of(observed.pair, shards)].into(),
        };
        let is_complete = match self.plan.resizes() {
            true => expected.is_empty() || !found.is_empty(),
            false => expected.is_subset(&found),
        };
        require(
            observed.acknowledged_at().is_none() || is_complete,
            "was acknowledged and lost",
        )?;
        if found.is_empty() {
            return Ok(());
        }
        require(!observed.has(Failure::Refused), "was refused and committed")?;
        let is_ghost =
            record.is_abandoned && tag.1 == 0 && matches!(observed.step, Step::Set | Step::Script);
        require(!is_ghost, "was committed after its client had hung up")?;
        for (_, earlier) in self.steps.range((tag.0, 0)..tag) {
            require(
                !earlier.has(Failure::Refused) || earlier.is_killed,
                "was committed behind a refusal",
            )?;
            // An EXEC across shards that fails for its WATCH leaves no trace.
            let may_abort = earlier.is_killed
                || earlier.step == Step::Watch
                    && (earlier.is_aborted() || earlier.acknowledged_at().is_none());
            let is_missing =
                earlier.step.writes_pair() && earlier.committed.is_empty() && !may_abort;
            require(!is_missing, "was committed behind a hole")?;
            let overtook = |own: &(ShardId, usize)| {
                earlier
                    .committed
                    .iter()
                    .any(|other| other.0 == own.0 && other > own)
            };
            require(
                !observed.committed.iter().any(overtook),
                "overtook an earlier step",
            )?;
        }
        Ok(())
    }

    fn reply(&self, tag: Tag) -> Result<(), &'static str> {
        let observed = &self.steps[&tag];
        let Some((_, reply)) = observed
            .last
            .filter(|(_, reply)| Failure::of(reply).is_none())
        else {
            return Ok(());
        };
        match (observed.step, reply) {
            (Step::ReadAll, Reply::Array(values)) => (0..PAIRS.len()).try_for_each(|pair| {
                require(
                    values[2 * pair] == values[2 * pair + 1],
                    "saw half of a write",
                )?;
                self.read(tag, Object::Pair(pair), &values[2 * pair])
            }),
            (Step::Multi | Step::Watch, Reply::Array(replies)) => {
                // A new leader has kept the replies to the writes of a batch, but not to its reads.
                let read = &observed.replies[1].1;
                let is_lost = Failure::of(read) == Some(Failure::Uncertain);
                let is_unchanged = observed.step == Step::Multi || is_lost || replies[0] == *read;
                require(is_unchanged, "ran although its watched key had changed")?;
                self.read(tag, Object::Pair(observed.pair), &replies[0])
            }
            (Step::Call, _) => self.read(tag, Object::Library, reply),
            (Step::Set, Reply::Ok)
            | (Step::Script, Reply::Null)
            | (Step::Watch, Reply::NullArray)
            | (Step::DeleteAll, Reply::Integer(0))
            | (Step::Load, Reply::Bulk(_)) => Ok(()),
            _ => Err("got an unexpected reply"),
        }
    }

    fn read(&self, reader: Tag, object: Object, value: &Reply<'_>) -> Result<(), &'static str> {
        let seen = match value {
            Reply::Bulk(bytes) => {
                let written = find_tag(bytes).and_then(|tag| self.steps.get(&tag)?.wrote(object));
                Some(written.ok_or("read a value that was never committed")?)
            }
            _ => None,
        };
        let began = self.plan.pipelines[reader.0].at;
        let before = self.steps.iter().filter(|(tag, writer)| {
            writer
                .acknowledged_at()
                .is_some_and(|at| at < began || tag.0 == reader.0 && tag.1 < reader.1)
        });
        require(
            seen >= before.filter_map(|(_, writer)| writer.wrote(object)).max(),
            "read a stale value",
        )
    }
}
