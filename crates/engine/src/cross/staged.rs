//! Runs the commands of a transaction that has committed. No limit may refuse a write whose memory is reserved.

use std::ops::Range;

use base::{Db, Feature, Timestamp};
use command_spec::apply::run_within;
use command_spec::estimate::transient;
use command_spec::reply::{LEAST_BYTES, NO_MEMORY};
use command_spec::{Applied, Command, Flags, Meter, Reply, Traits};
use keyspace::{Budget, Keyspace, Located, PrefetchKey, ShardState, TransactionId};

use super::{ops, work};
use crate::transaction::Collected;

/// Decodes commands several at a time, so that their keys are prefetched together.
pub(super) struct Window<'o> {
    rest: &'o [u8],
    calls: Vec<(&'static Command, Db, Range<usize>)>,
    args: Vec<&'o [u8]>,
    located: [Located<'o>; Keyspace::PREFETCHED],
}

impl<'o> Window<'o> {
    pub(super) fn new(ops: &'o [u8]) -> Window<'o> {
        Window {
            rest: ops,
            calls: Vec::with_capacity(Keyspace::PREFETCHED),
            args: Vec::with_capacity(4 * Keyspace::PREFETCHED),
            located: [Located::NONE; Keyspace::PREFETCHED],
        }
    }

    /// Decodes and prefetches the next commands; false if there are none.
    pub(super) fn advance(&mut self, keyspace: &Keyspace) -> bool {
        self.calls.clear();
        self.args.clear();
        while self.calls.len() < Keyspace::PREFETCHED {
            let start = self.args.len();
            let Some((command, db)) = ops::decode_appending(&mut self.rest, &mut self.args) else {
                self.rest = &[];
                break;
            };
            self.calls.push((command, db, start..self.args.len()));
        }
        keyspace.prefetch(&mut self.located[..self.calls.len()], |at| {
            let (_, db, args) = &self.calls[at];
            PrefetchKey::of_call(*db, &self.args[args.clone()])
        });
        !self.calls.is_empty()
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(&'static Command, Db, &[&'o [u8]])) {
        for ((command, db, args), located) in self.calls.iter().zip(&self.located) {
            let _reuse = located.reuse();
            visit(command, *db, &self.args[args.clone()]);
        }
    }
}

/// Runs staged commands at the transaction's time. `unread` is a size and a placeholder: once the replies reach that size, reads return the
/// placeholder instead of running.
pub(super) fn run(
    state: &mut ShardState,
    ops: &[u8],
    (id, time): (TransactionId, Timestamp),
    unread: Option<&(usize, Reply<'static>)>,
    reply: impl FnOnce(Vec<Reply<'static>>) -> Reply<'static>,
) -> Applied {
    let (mut all, mut window) = (Collected::new(state.format()), Window::new(ops));
    let (budget, has_budgets) = (*state.budget(), state.format().has(Feature::ResultBudgets));
    let (is_tried, mut ceiling) = (state.format().has(Feature::TriedVotes), None);
    let mut run_one = |state: &mut ShardState, command: &'static Command, db, args: &[&[u8]]| {
        let is_write = command.handler.is_write();
        if !is_write
            && let Some((bytes, reply)) = unread
            && all.reply_bytes() >= *bytes
        {
            return all.push(reply.clone().into());
        }
        // Before format 5 the shard votes without running the commands, so it cannot foresee that, for example, many Bloom filters are
        // about to add a layer. Such module writes are refused here to keep the process alive, but only once the data is well beyond both
        // the hard limit and the memory that was reserved.
        if !is_tried && (command.spec.flags).contains(Flags::MODULE.with(Flags::DENYOOM)) {
            let size = state.data_bytes();
            let ceiling = ceiling.get_or_insert(budget.hard_bytes.max(size + 16 * ops.len()));
            if size > ceiling.saturating_add(LEAST_BYTES) {
                return all.push(NO_MEMORY.into());
            }
        }
        if has_budgets {
            state.set_budget(match is_write {
                true if is_tried && !command.spec.has(Traits::TRUNCATES) => Budget::UNLIMITED,
                true => transient::at_commit(command, budget).unwrap_or(Budget::UNLIMITED),
                false => budget,
            });
        }
        let meter = match is_write {
            true => Meter::default(),
            false => Meter::of_one_replica(),
        };
        let context = work::context(db, time, id.nonce, all.len(), &meter);
        let run =
            |state: &mut ShardState| run_within(state, command, args, context, transient::limit);
        let mut applied = run(state);
        // The read exceeded its memory limit. But the shard accepted the size of its reply when it voted, by an estimate or a trial run, so
        // retry with a higher limit.
        if !is_write
            && transient::is_refusal(&applied.reply)
            && (is_tried || work::writes_after(ops, all.len()))
        {
            applied = transient::within(state, transient::admitted_limit(state), run);
        }
        all.push(applied);
    };
    let run_all = |state: &mut ShardState| {
        while window.advance(state) {
            window.for_each(|command, db, args| run_one(state, command, db, args));
        }
    };
    keyspace::indexes::admission::suspended(state, |state| state.at_time(time, run_all));
    if has_budgets {
        state.set_budget(budget);
    }
    all.finish(reply)
}
