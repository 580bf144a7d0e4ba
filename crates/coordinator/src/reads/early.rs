//! Reads at a leader without a lease. They run at once, and their replies wait until a majority has confirmed the term. See ADR 59.
//!
//! If a majority is still in the leader's term after a view was opened, no later leader was elected before that. So each view had the
//! current state of its shard, and the reads of several shards are in order. Otherwise the front end drops the replies and repeats the round.
//!
//! Only a round that consists of such reads begins this way. Reads that share a pipeline with writes share their commit instead.

use std::cell::{Cell, RefCell};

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

/// The early reads of one round. Only the first round of a pipeline should have them, because each may cost a round trip.
pub struct EarlyReads<'h> {
    indexes: &'h ReadIndexes,
    preview: Preview<'h>,
    /// No further read runs early.
    is_over: Cell<bool>,
    sources: RefCell<Vec<Source>>,
}

impl<'h> EarlyReads<'h> {
    /// For [`Round::allow_early_reads`](crate::Round::allow_early_reads).
    pub fn new(indexes: &'h ReadIndexes, preview: Preview<'h>) -> EarlyReads<'h> {
        EarlyReads {
            indexes,
            preview,
            is_over: Cell::new(false),
            sources: RefCell::default(),
        }
    }

    /// What to confirm, after a round that [awaits that](crate::Round::awaits_confirmation).
    pub fn into_unconfirmed(self) -> Unconfirmed {
        Unconfirmed(self.sources.into_inner())
    }

    /// Whether a view was opened.
    pub(crate) fn has_begun(&self) -> bool {
        !self.sources.borrow().is_empty()
    }

    /// The shard's view, if reads may run on it before their confirmation.
    #[inline(never)]
    pub(crate) fn open<'r, R: Replicas>(
        &self,
        (replicas, slots): (&'r R, &SlotMap),
        shard: ShardId,
    ) -> Option<View<'r, R>> {
        let is_early = |command: &'static Command, args: &[&[u8]]| {
            reads_named_keys(command)
                && !command.spec.flags.contains(Flags::BLOCKING)
                && (slots.shards() == 1 || is_led_here((replicas, slots), command, args))
        };
        let may_begin = || {
            replicas.leads(shard)
                && self.indexes.held_bytes.get() < WAITING_BYTES
                && replicas.format().has(Feature::CrossShard)
                && (self.preview)(&is_early)
        };
        if self.is_over.replace(true) || !(self.has_begun() || may_begin()) {
            return None;
        }
        let view = replicas.read(shard, Freshness::Stale)?;
        let report = view.report();
        let index = ReadIndex::unconfirmed(&view, &report)?;
        if (self.indexes.backoff).is_active(shard, view.now().since(Timestamp::ZERO)) {
            return None;
        }
        let mut sources = self.sources.borrow_mut();
        let is_known = |it: &Source| it.shard == shard && it.report.as_ref() == Some(&report);
        if !sources.iter().any(is_known) {
            sources.push(Source {
                shard,
                leader: None,
                report: Some(report),
                began: None,
                index: Some(index),
            });
        }
        self.is_over.set(false);
        Some(view)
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
    /// Whether the round's replies, which have that size, may be sent. Otherwise all its commands must be taken again, and not
    /// early. Poll it right after the round: other readers may use its read indexes.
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
