//! Samples this node's requests by their key prefixes, for the plan of a resize and for the status. See ADR 40.
//!
//! Each core samples what its clients send, and each replica the keys that its scripts use. Once a second the samples are collected here.

use std::cmp::Reverse;
use std::sync::Mutex;

use base::usage::{LoadSampler, SPANNING_MAX, Sample, ShapeSampler, Usage};
use base::{SlotMap, lock};
use engine::split::Split;
use engine::{Spec, Traits};

/// Counts halve after this many seconds.
const HALF_LIFE_SECONDS: u64 = 1800;
/// A kind of request counts as persistently cross-shard if it spanned shards [`SPANNING_MIN`] times in each of the last two periods of this
/// many seconds.
const PERIOD_SECONDS: u64 = 4;
const SPANNING_MIN: u64 = 8;
/// An `MSETNX` with more arguments loads data, as `piccolo import` does, and does not show which keys are used together.
const BULK_ARGS: usize = 128;

/// The samplers of one core.
#[derive(Debug, Default)]
pub(crate) struct Samplers {
    one_key: LoadSampler,
    several_keys: ShapeSampler,
}

impl Samplers {
    /// Counts a data command.
    #[inline(always)]
    pub(crate) fn note_call(&self, spec: &Spec, args: &[&[u8]], slots: impl FnOnce() -> SlotMap) {
        if args.len() > 2 && spec.may_have_several_keys() {
            if self.several_keys.is_due() {
                self.several_keys.record(sample(spec, args, &slots()));
            }
        } else if self.one_key.is_due() {
            self.one_key.record(sample(spec, args, &slots()));
        }
    }

    /// Counts the EXEC of that session.
    pub(crate) fn note_exec(
        &self,
        session: &coordinator::Session,
        slots: impl FnOnce() -> SlotMap,
    ) {
        if self.several_keys.is_due() {
            let (mut sample, slots) = (Sample::default(), slots());
            session.for_each_key_of_exec(|key| sample.add(key, &slots));
            self.several_keys.record(sample);
        }
    }
}

#[cold]
fn sample(spec: &Spec, args: &[&[u8]], slots: &SlotMap) -> Sample {
    // Sample only the first key of a command such as `MSET` or `DEL`. Each shard runs its part of those independently, so their keys need
    // not be placed together.
    let is_divisible = matches!(spec.split, Split::ByKey(_))
        || spec.has(Traits::SPLIT_IN_TRANSACTION)
        || spec.has(Traits::DIVISIBLE) && args.len() > BULK_ARGS;
    let keys = spec
        .key_positions(args)
        .take(if is_divisible { 1 } else { usize::MAX });
    let mut sample = Sample::default();
    keys.for_each(|key| sample.add(args[key], slots));
    sample
}

/// The samples of a node.
#[derive(Default)]
pub(crate) struct NodeUsage(Mutex<Collected>);

#[derive(Default)]
struct Collected {
    all: Usage,
    /// The last complete period, and the current one.
    periods: [Usage; 2],
    seconds: u64,
}

impl NodeUsage {
    /// Takes the samples of the cores and of the replicas' scripts.
    pub(crate) fn collect<'s>(
        &self,
        cores: impl Iterator<Item = &'s Samplers>,
        store: &runtime::Store,
    ) {
        let mut new = Usage::default();
        for core in cores {
            core.one_key.drain_into(&mut new);
            core.several_keys.drain_into(&mut new);
        }
        (store.keyspace_metrics()).for_each(|it| it.script_keys.drain_into(&mut new));
        let mut collected = lock(&self.0);
        collected.all.merge(&new);
        collected.periods[1].merge(&new);
    }

    /// The recent requests.
    pub(crate) fn all(&self) -> Usage {
        lock(&self.0).all.clone()
    }

    /// To be called once a second. At the end of a period, returns the most frequent requests that keep spanning shards, if there are any.
    pub(crate) fn tick(&self) -> Option<Usage> {
        let mut collected = lock(&self.0);
        collected.seconds += 1;
        if collected.seconds.is_multiple_of(HALF_LIFE_SECONDS) {
            collected.all.decay();
        }
        if !collected.seconds.is_multiple_of(PERIOD_SECONDS) {
            return None;
        }
        let ([before, last], mut lasting) =
            (std::mem::take(&mut collected.periods), Usage::default());
        let mut shapes: Vec<_> = last.shapes().collect();
        shapes
            .retain(|(shape, it)| it.spanning.min(before.count_of(shape).spanning) >= SPANNING_MIN);
        shapes.sort_by_key(|(_, count)| Reverse(count.spanning));
        for (shape, count) in shapes.into_iter().take(SPANNING_MAX) {
            lasting.add(shape.clone(), count);
        }
        collected.periods[0] = last;
        Some(lasting).filter(|it| *it != Usage::default())
    }
}
