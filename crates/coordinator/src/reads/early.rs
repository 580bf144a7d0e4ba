//! Reads at a leader without a lease. They run at once, and their replies wait until a majority has confirmed the term. See ADR 59.
//!
//! If a majority is still in the leader's term after a view was opened, no later leader was elected before that. So each view had the
//! current state of its shard, and the reads of several shards are in order. Otherwise the front end drops the replies and repeats the round.
//!
//! Only a round that consists of such reads begins this way. Reads that share a pipeline with writes share their commit instead.

use std::cell::Cell;

use base::{Feature, ShardId, SlotMap, Timestamp};
use commands::split::{self, Route};
use commands::transaction::reads_named_keys;
use commands::{Command, Flags};

use super::read_index::{ReadHost, ReadIndex, ReadIndexes, Source};
use crate::{Freshness, Replicas, View};

/// While the replies that wait on a thread have this size, further reads run after their confirmation.
const WAITING_BYTES: usize = 4 << 20;

/// Returns whether all commands of the round's input are data commands that pass the given test.
pub type Preview<'h> = &'h dyn Fn(&dyn Fn(&'static Command, &[&[u8]]) -> bool) -> bool;

/// The early reads of one round.
#[derive(Default)]
pub(crate) struct EarlyReads<'h> {
    /// Present while reads may run early.
    pub(crate) offer: Option<(&'h ReadIndexes, Preview<'h>)>,
    sources: Vec<Source>,
    /// A read of the round has its reply.
    pub(crate) has_read: bool,
}

impl EarlyReads<'_> {
    /// Whether replies need a confirmation.
    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        !self.sources.is_empty() && self.has_read
    }

    /// The shard's view, if reads may run on it before their confirmation. After `None`, no further read runs early.
    #[inline(never)]
    pub(crate) fn open<'r, R: Replicas>(
        &mut self,
        (replicas, slots): (&'r R, &SlotMap),
        shard: ShardId,
    ) -> Option<View<'r, R>> {
        let offer @ (indexes, preview) = self.offer.take()?;
        let is_early = |command: &'static Command, args: &[&[u8]]| {
            reads_named_keys(command)
                && !command.spec.flags.contains(Flags::BLOCKING)
                && (slots.shards() == 1 || is_led_here((replicas, slots), command, args))
        };
        if self.sources.is_empty()
            && !(replicas.leads(shard)
                && indexes.held_bytes.get() < WAITING_BYTES
                && replicas.format().has(Feature::CrossShard)
                && preview(&is_early))
        {
            return None;
        }
        let view = replicas.read(shard, Freshness::Stale)?;
        let report = view.report();
        let index = ReadIndex::unconfirmed(&view, &report)?;
        if (indexes.backoff).is_active(shard, view.now().since(Timestamp::ZERO)) {
            return None;
        }
        let is_known = |it: &Source| it.shard == shard && it.report.as_ref() == Some(&report);
        if !self.sources.iter().any(is_known) {
            self.sources.push(Source {
                shard,
                leader: None,
                report: Some(report),
                began: None,
                index: Some(index),
            });
        }
        self.offer = Some(offer);
        Some(view)
    }

    #[inline]
    pub(crate) fn take(&mut self) -> Option<Unconfirmed> {
        (self.is_pending()).then(|| Unconfirmed(std::mem::take(&mut self.sources)))
    }
}

fn is_led_here(
    (replicas, slots): (&impl Replicas, &SlotMap),
    command: &'static Command,
    args: &[&[u8]],
) -> bool {
    command.spec.check(args).is_ok()
        && matches!(split::route(&command.spec, args, slots), Route::One(it) if replicas.leads(it))
}

/// The terms in which the reads of a round have run.
#[must_use]
pub struct Unconfirmed(Vec<Source>);

impl Unconfirmed {
    /// Whether the round's replies, which have that size, may be sent. Otherwise all its commands must be taken again, without an
    /// [offer](crate::Round::allow_early_reads). Poll it right after the round: other readers may use its read indexes.
    pub async fn confirm(
        mut self,
        host: &impl ReadHost,
        indexes: &ReadIndexes,
        reply_bytes: usize,
    ) -> bool {
        let _held = Held::new(&indexes.held_bytes, reply_bytes);
        let read_at = self.0[0].index.map_or(Timestamp::ZERO, |it| it.now);
        indexes.reach(host, &mut self.0).await;
        self.0.retain(|source| source.index.is_none());
        for failed in &self.0 {
            (indexes.backoff).start(failed.shard, read_at.since(Timestamp::ZERO), false);
        }
        self.0.is_empty()
    }
}

/// Counts replies as waiting, until it is dropped.
struct Held<'c>(&'c Cell<usize>, usize);

impl Held<'_> {
    fn new(total: &Cell<usize>, bytes: usize) -> Held<'_> {
        total.set(total.get() + bytes);
        Held(total, bytes)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - self.1);
    }
}
