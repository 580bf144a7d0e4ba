//! Reads at a leader without a lease. They run at once, and their replies wait until a majority has confirmed the term. See ADR 59.
//!
//! A *view* is read access to a shard's state, and a *round* is one pass over a connection's input. If a majority is still in the leader's
//! term after a view was opened, no later leader was elected before that. So each view had the current state of its shard, and the reads of
//! several shards are in order. Otherwise the front end drops the replies and repeats the round.
//!
//! Reads run early only if the round has nothing but such reads. Reads in a pipeline with writes are confirmed by the commit of those
//! writes instead.

use std::cell::{Cell, RefCell};

use base::{ShardId, SlotMap, Timestamp};
use engine::split::{self, Route};
use engine::transaction::reads_named_keys;
use engine::{Command, Flags};

use crate::read_index::{ReadHost, ReadIndexes, ReadProof};
use crate::replicas::{Freshness, Replicas, View};

/// While the unconfirmed replies on a thread have this size, further reads run only after their confirmation.
const WAITING_BYTES: usize = 4 << 20;

/// A lookahead over the round's input. It returns whether all commands are data commands that pass the given test.
pub type Preview<'h> = &'h dyn Fn(&dyn Fn(&'static Command, &[&[u8]]) -> bool) -> bool;

/// The early reads of one round. Only the first round of a pipeline should have them, because each may cost a round trip.
pub struct EarlyReads<'h> {
    indexes: &'h ReadIndexes,
    preview: Preview<'h>,
    /// No further read runs early.
    is_over: Cell<bool>,
    proofs: RefCell<Vec<ReadProof>>,
    /// When the first view was opened. If the confirmation fails, early reads are suspended for a time that counts from here.
    read_at: Cell<Timestamp>,
}

impl<'h> EarlyReads<'h> {
    /// Creates the state for [`Round::allow_early_reads`](crate::Round::allow_early_reads).
    pub fn new(indexes: &'h ReadIndexes, preview: Preview<'h>) -> EarlyReads<'h> {
        EarlyReads {
            indexes,
            preview,
            is_over: Cell::new(false),
            proofs: RefCell::default(),
            read_at: Cell::new(Timestamp::ZERO),
        }
    }

    /// The reads to confirm, after a round that [awaits confirmation](crate::Round::awaits_confirmation).
    pub fn into_unconfirmed(self) -> Unconfirmed {
        Unconfirmed {
            proofs: self.proofs.into_inner(),
            read_at: self.read_at.get(),
        }
    }

    /// Whether a view was opened.
    pub(crate) fn has_begun(&self) -> bool {
        !self.proofs.borrow().is_empty()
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
                && (self.preview)(&is_early)
        };
        if self.is_over.replace(true) || !(self.has_begun() || may_begin()) {
            return None;
        }
        let view = replicas.read(shard, Freshness::Stale)?;
        let proof = ReadProof::without_lease(shard, &view)?;
        if (self.indexes.backoff).is_active(shard, view.now().since(Timestamp::ZERO)) {
            return None;
        }
        let mut proofs = self.proofs.borrow_mut();
        if proofs.is_empty() {
            self.read_at.set(view.now());
        }
        if !proofs.iter().any(|it| it.duplicates(&proof)) {
            proofs.push(proof);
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

/// The pending proofs for the views on which the reads of a round have run.
#[must_use]
pub struct Unconfirmed {
    proofs: Vec<ReadProof>,
    read_at: Timestamp,
}

impl Unconfirmed {
    /// Confirms the terms, and returns whether the round's replies may be sent. Otherwise the round must be repeated without early reads.
    /// Poll it right after the round, while its read indexes are still current, because other readers that share the request may use them.
    pub async fn confirm(
        mut self,
        host: &impl ReadHost,
        indexes: &ReadIndexes,
        reply_bytes: usize,
    ) -> bool {
        let _held = Held::new(&indexes.held_bytes, reply_bytes);
        indexes.confirm(host, &mut self.proofs).await;
        self.proofs.retain(|proof| !proof.is_confirmed());
        for failed in &self.proofs {
            (indexes.backoff).start(failed.shard, self.read_at.since(Timestamp::ZERO), false);
        }
        self.proofs.is_empty()
    }
}

/// Counts reply bytes as unconfirmed until it is dropped.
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
