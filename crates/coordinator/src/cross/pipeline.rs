//! Runs the commands of one connection on several shards, so that their effects appear in order.
//!
//! [`plan`] is a pure function that picks the next step, and the loop in [`run`] runs it. Steps run one after another. Their outcomes go
//! into the [`history`], where [`contention`] and [`backoff`] decide how a command that made no progress is tried next. Clients never see
//! the limits of a step that groups several commands: a command that such a step refuses is retried by itself.
//!
//! A pipeline pauses once its replies have grown large or have waited long, or when a shard has run only its first commands because they
//! used up the work or the reply size that one log entry may have. It resumes when the front end has taken the replies and has the memory
//! for more. It does not resume after a command that exceeded a per-request limit (ADR 64).
//!
//! A new kind of step needs a variant of [`plan::Step`], a rule in [`plan::next_step`], an arm in the `execute` of [`run`], and a
//! story in `plan/stories.txt`.

mod backoff;
mod contention;
mod history;
mod outage;
mod plan;
mod run;

use std::rc::Rc;
use std::time::Duration;

use base::{Db, ShardId, SlotMap};
use bytes::Bytes;
use engine::cross::Halt;
use engine::{Command, Reply, returned, transient};
use shard::Refusal;

use self::history::{History, Retry};
use self::run::{End, Run, stops_pipeline};
use super::scope::Scope;
use super::{Call, Context, TransactionHost};
use crate::futures::until;
use crate::refusals;

/// If a pipeline has used up the budget of a log entry, it waits this long before it sends its remaining commands. The requests of other
/// clients that were halted behind it then come first in the next entry.
pub(crate) const YIELD: Duration = Duration::from_millis(1);

/// The commands of a batch, and then their replies.
#[derive(Default)]
pub(crate) struct Pipeline {
    /// The commands in their log encoding.
    bytes: Vec<u8>,
    scopes: Vec<Scope>,
    pub(crate) has_writes: bool,
    /// The pipeline has blocking commands. One that finds no data must block, and so must not be answered with an empty reply.
    pub(crate) has_blocking: bool,
    /// The next command must block. It and the commands behind it get no reply.
    must_block: bool,
    /// The replies to the first commands, in order.
    pub(crate) replies: Vec<Reply<'static>>,
    /// The refusal that has ended the pipeline, and how many of the unanswered commands get its error. The commands after those were not
    /// sent.
    refusal: Option<(Refusal, usize)>,
    /// The pipeline has paused, and must be run again for the commands that have no reply.
    pub(crate) is_paused: bool,
    history: History,
}

impl Pipeline {
    /// The capacity for commands and for replies that is kept between batches.
    const KEPT_BYTES: usize = 64 << 10;
    const KEPT_REPLIES: usize = 256;

    pub(crate) fn is_empty(&self) -> bool {
        self.scopes.is_empty()
    }

    /// Whether it is one command, which is known to need a transaction.
    pub(crate) fn is_one_transaction(&self) -> bool {
        matches!(self.scopes[..], [Scope::Split | Scope::Transaction])
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn push(
        &mut self,
        command: &'static Command,
        db: Db,
        args: &[&[u8]],
        slots: &SlotMap,
    ) {
        engine::log::encode(&mut self.bytes, command.id, db, &args[1..]);
        self.scopes
            .push(Scope::in_pipeline(command, args, slots, self.has_blocking));
        self.has_writes |= command.handler.is_write();
    }

    /// Removes the last command, which is a read and takes `bytes` in its encoding.
    pub(crate) fn pop_read(&mut self, bytes: usize) {
        self.scopes.pop();
        self.bytes.truncate(self.bytes.len() - bytes);
    }

    /// The shards of the unanswered single-shard commands. Duplicates are removed for the first 64 shards.
    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> {
        let (scopes, mut seen) = (&self.scopes[self.replies.len()..], 0_u64);
        scopes
            .iter()
            .filter_map(|it| it.shard())
            .filter(move |shard| {
                let (bit, before) = (1_u64.checked_shl(shard.0).unwrap_or(0), seen);
                seen |= bit;
                before & bit == 0
            })
    }

    /// The encoded commands if none of them writes, and the replies so far.
    pub(crate) fn as_reads(&mut self) -> (Option<&[u8]>, &mut Vec<Reply<'static>>) {
        ((!self.has_writes).then_some(&self.bytes), &mut self.replies)
    }

    /// Why a command was refused, if one was.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        let refusal = self.refusal.map(|(refusal, _)| refusal);
        refusal.or(self.history.is_disk_full.then_some(Refusal::DiskFull))
    }

    /// The number of commands that go back to the front end: one that must block, and all behind it.
    pub(crate) fn returned(&self) -> usize {
        usize::from(self.must_block) * (self.scopes.len() - self.replies.len())
    }

    /// Answers the remaining commands of a paused pipeline with `reply`.
    pub(crate) fn refuse_rest(&mut self, reply: Reply<'static>) {
        self.replies.resize(self.scopes.len(), reply);
        self.is_paused = false;
    }

    /// Whether a command has exceeded a per-request limit, so that the writes after it must not run. If so, and the pipeline is paused, its
    /// remaining commands are refused.
    #[inline]
    pub(crate) fn stop_at_limit(&mut self) -> bool {
        let stops = self.replies.iter().any(transient::may_stop)
            && (self.replies.iter().zip(Call::all(&self.bytes)))
                .any(|(reply, call)| stops_pipeline((reply, &call)));
        if stops && self.is_paused {
            self.refuse_rest(refusals::BEHIND_TOO_LARGE);
        }
        stops
    }

    /// Refuses the commands that have no reply, in place of running them.
    pub(crate) fn refuse_all(&mut self, refusal: Refusal) {
        (self.refusal, self.is_paused) = (Some((refusal, 1)), false);
    }

    /// Whether the reply to one of the commands may hold stored data, or otherwise be far larger than the command.
    pub(crate) fn may_return_data(&self) -> bool {
        Call::all(&self.bytes).any(|call| returned::may_hold_data(call.command, &call.args))
    }

    /// Passes each reply to `show`, and keeps only the remaining commands of a paused pipeline. `show` gets `None` if a shard has run the
    /// writes, but dropped the remaining replies for their size.
    pub(crate) fn take_replies(&mut self, mut show: impl FnMut(Option<&mut Reply<'static>>)) {
        let (done, missing) = (self.replies.len(), self.scopes.len() - self.replies.len());
        // Each reply is freed before the next one is copied.
        for mut reply in self.replies.drain(..) {
            show(Some(&mut reply));
            reply.discard();
        }
        self.replies.shrink_to(Pipeline::KEPT_REPLIES);
        if self.is_paused {
            let done_bytes: usize = Call::all(&self.bytes)
                .take(done)
                .map(|call| call.bytes.len())
                .sum();
            self.bytes.drain(..done_bytes);
            self.scopes.drain(..done);
            self.history.drop_first(done);
            return;
        }
        match self.refusal.take() {
            Some((refusal, count)) => {
                let (own, behind) = (refusals::reply(refusal), refusals::behind(refusal));
                (0..missing).for_each(|at| {
                    show(Some(&mut if at < count { &own } else { &behind }.clone()));
                });
            }
            None if missing > 0 && !self.must_block => show(None),
            None => {}
        }
        self.scopes.clear();
        (self.has_writes, self.has_blocking, self.must_block) = (false, false, false);
        self.history = History::default();
        self.bytes.clear();
        self.bytes.shrink_to(Pipeline::KEPT_BYTES);
    }

    /// Records that the next command was already sent as a plain request, and that `shard` halted it. The halt may say how to retry it.
    pub(crate) fn note_halt(&mut self, shard: ShardId, halt: &Halt) {
        self.history.retry = match *halt {
            Halt::Slow => Some(Retry::Trial(shard)),
            Halt::Divide(count) => Some(Retry::First(shard, count)),
            _ => None,
        };
    }

    /// Runs the unanswered commands, until all have a reply, one is refused or must block, or the pipeline pauses.
    pub(crate) async fn run<H: TransactionHost>(&mut self, context: &mut Context<'_, H>) {
        let bytes = Bytes::from(std::mem::take(&mut self.bytes));
        let (host, slots) = (context.host, Rc::clone(&context.slots));
        let outage = outage::lasts(host, &slots, self.has_writes.then_some(&bytes));
        match until(outage, self.run_steps(&bytes, context)).await {
            Some(Ok(()) | Err(End::TooLarge)) => {}
            Some(Err(End::Paused)) => self.is_paused = true,
            Some(Err(End::MustBlock)) => self.must_block = true,
            Some(Err(End::Refused(refusal, count))) => self.refusal = Some((refusal, count)),
            None => self.refusal = Some((Refusal::Uncertain, usize::MAX)),
        }
        self.bytes = bytes.into();
    }

    async fn run_steps<H: TransactionHost>(
        &mut self,
        bytes: &Bytes,
        context: &mut Context<'_, H>,
    ) -> Result<(), End> {
        let mut args = Vec::new();
        let calls = Call::all_in(bytes, self.scopes.len(), &mut args);
        assert_eq!(
            calls.len(),
            self.scopes.len(),
            "the commands were checked and encoded here"
        );
        // After a pause, pass no epoch, so that the commands are routed again: the slot map may have changed meanwhile.
        let routed_at = (!std::mem::take(&mut self.is_paused)).then(|| context.slots.epoch());
        let mut run = Run {
            context,
            bytes,
            calls: &calls,
            scopes: &mut self.scopes,
            has_blocking: self.has_blocking,
            replies: &mut self.replies,
            history: &mut self.history,
        };
        run.all_steps(routed_at).await
    }
}
