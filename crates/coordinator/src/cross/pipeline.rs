//! Runs the commands of a batch on several shards, so that their effects appear in order.
//!
//! Consecutive commands of one shard form a request, and requests go one after another. A stretch that changes shards often joins
//! the next [batch](super::batcher), which takes two rounds however long it is. If it cannot, it is tried as a transaction of its own.
//! No limit of these shows in the replies: a command that they refuse runs by itself.
//!
//! A pipeline pauses once its replies have grown large, or when those of other clients have halted its writes. It goes on when the front
//! end has taken the replies and has the memory for more. After a call that has exceeded a limit, it does not go on.

mod batched;
mod blocking;
mod outage;
mod speculated;
mod unknown_scripts;

use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use base::{Db, Feature, ShardId, SlotMap};
use bytes::Bytes;
use commands::blocking::Wait;
use commands::cross::{self, Halt, batch};
use commands::split::{self, Route, Split};
use commands::transaction::{self, EXEC, WATCH};
use commands::{Command, Flags, Reply, Role, growth, returned, transient};
use shard::{Commands, HangUp, Refusal};

use self::blocking::Ahead;
use super::batcher::arbiter;
use super::plan::Failure;
use super::{Call, Context, each};
use crate::host::until;
use crate::{Host, libraries, refusals};

/// A command that has met locks this often joins their queue as a transaction.
const HALTS_MAX: u32 = 3;
/// So many of the commands behind it queue with it, if there are that many. Each would otherwise wait for its own turn.
const QUEUED: RangeInclusive<usize> = 32..=4096;
/// Up to this many requests are not worth a transaction.
const REQUESTS_MAX: usize = 3;
/// With replies of this size, the pipeline pauses.
const PAUSE_BYTES: usize = 64 << 20;
/// A pipeline that has ended its entry early waits this long. The requests that were halted behind it then come first in the next entry.
pub(crate) const YIELD: Duration = Duration::from_millis(1);
/// The request for a longer write shares its bytes with the pipeline.
const SHARED_BYTES: usize = 1 << 20;

/// How a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// On that shard, or as part of a transaction with its neighbours.
    Shard(ShardId),
    /// On that shard: a script, which may turn out to need others; an EXEC; or a command that can add far more than its
    /// arguments, which `maxmemory` must be able to refuse by itself.
    Apart(ShardId),
    /// As a transaction without data flow, which its neighbours may join.
    Split,
    /// As a transaction of its own.
    Transaction,
    /// On each of its shards, without a transaction: WATCH, reads of the whole keyspace, the script cache and imports.
    Each,
    /// On its shard if it returns at once; otherwise the pipeline ends before it.
    Blocking(Option<ShardId>),
    /// On shard 0, and then on the others: a change of function libraries, from a batch that was meant for a single shard.
    Libraries,
}

impl Scope {
    pub(super) fn of(command: &'static Command, args: &[&[u8]], slots: &SlotMap) -> Scope {
        let (spec, is_write) = (&command.spec, command.handler.is_write());
        if command.id == EXEC.id {
            return Scope::of_transaction(args, slots);
        }
        // The usual commands need no route, which would list their parts.
        if batch::admits(command, args) && !growth::is_predicted(command, args) {
            match split::only_owner(spec, args, slots) {
                Some(shard) => return Scope::Shard(shard),
                None if cross::splits_by_key(spec, args) => return Scope::Split,
                None => {}
            }
        }
        match cross::route(spec, args, slots) {
            _ if spec.split == Split::ByCommand => Scope::Each,
            _ if spec.role == Role::Libraries
                && (spec.subcommand(args[1])).is_some_and(|it| it.flags.contains(Flags::WRITE)) =>
            {
                Scope::Libraries
            }
            Some(Route::One(shard))
                if command.id == WATCH.id || growth::is_predicted(command, args) =>
            {
                Scope::Apart(shard)
            }
            Some(Route::One(shard)) => Scope::Shard(shard),
            Some(_)
                if spec.split == Split::Never && command.id != WATCH.id
                    || matches!(spec.split, Split::ByKey(_)) =>
            {
                Scope::Split
            }
            Some(_) if is_write && spec.subcommands.is_empty() => Scope::Transaction,
            Some(_) => Scope::Each,
            None if spec.split == Split::ByCursor => Scope::Each,
            None if is_write && cross::runs_script(spec) => match split::route(spec, args, slots) {
                Route::One(shard) => Scope::Apart(shard),
                _ => Scope::Transaction,
            },
            None => Scope::Transaction,
        }
    }

    #[inline]
    fn in_pipeline(
        command: &'static Command,
        args: &[&[u8]],
        slots: &SlotMap,
        has_blocking: bool,
    ) -> Scope {
        match Scope::of(command, args, slots) {
            scope if has_blocking && Wait::of(command, args).is_some() => {
                Scope::Blocking(scope.shard())
            }
            scope => scope,
        }
    }

    fn of_transaction(args: &[&[u8]], slots: &SlotMap) -> Scope {
        let mut only = None;
        let mut is_same = |shard| *only.get_or_insert(shard) == shard;
        let mut watched = transaction::watched(args[1]).map(|(_, _, key)| slots.owner_of_key(key));
        let is_local = watched.all(&mut is_same)
            && Call::all(args[2]).all(|call| {
                match cross::route(&call.command.spec, &call.args, slots) {
                    Some(Route::One(shard)) => {
                        call.command.spec.key_positions(&call.args).next().is_none()
                            || is_same(shard)
                    }
                    _ => false,
                }
            });
        match is_local {
            true => Scope::Apart(only.unwrap_or(ShardId(0))),
            false => Scope::Transaction,
        }
    }

    pub(super) fn shard(self) -> Option<ShardId> {
        match self {
            Scope::Shard(shard) | Scope::Apart(shard) => Some(shard),
            _ => None,
        }
    }
}

/// The commands of a batch, and then their replies.
#[derive(Default)]
pub(crate) struct Pipeline {
    /// In their log encoding.
    bytes: Vec<u8>,
    scopes: Vec<Scope>,
    pub(crate) has_writes: bool,
    /// Its blocking commands must not return empty.
    pub(crate) has_blocking: bool,
    /// The next of them must wait. It and the commands behind it get no reply.
    must_block: bool,
    /// There are fewer than commands after a refusal, in a pause, or before format 3 if they grew too large.
    pub(crate) replies: Vec<Reply<'static>>,
    /// Why the next commands have no reply, and how many of them it concerns. Later ones were not sent.
    refusal: Option<(Refusal, usize)>,
    /// It must run again for the commands that have no reply.
    pub(crate) is_paused: bool,
    /// A write has met a full disk. Later ones are refused too, while reads go on.
    is_disk_full: bool,
    /// The commands before this one are not tried as one transaction again.
    apart_until: usize,
    /// The next command has halted at that shard as a slow script, and goes back there for its trial.
    pub(crate) slow_at: Option<ShardId>,
    /// That shard has asked for only this many of the next commands.
    pub(crate) divided: Option<(ShardId, usize)>,
}

/// Why a pipeline ends early.
enum End {
    Refused(Refusal, usize),
    TooLarge,
    Paused,
    MustBlock,
}

impl Pipeline {
    /// Memory for this many bytes of commands is kept between batches.
    const KEPT_BYTES: usize = 64 << 10;
    /// And for so many replies.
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
        commands::log::encode(&mut self.bytes, command.id, db, &args[1..]);
        self.scopes
            .push(Scope::in_pipeline(command, args, slots, self.has_blocking));
        self.has_writes |= command.handler.is_write();
    }

    /// The shards of the unanswered commands that have only one. One of the first 64 shards comes only once.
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
        refusal.or(self.is_disk_full.then_some(Refusal::DiskFull))
    }

    /// The number of commands from one that must block on.
    pub(crate) fn returned(&self) -> usize {
        usize::from(self.must_block) * (self.scopes.len() - self.replies.len())
    }

    /// Gives that reply to the commands that wait in a pause.
    pub(crate) fn refuse_rest(&mut self, reply: Reply<'static>) {
        self.replies.resize(self.scopes.len(), reply);
        self.is_paused = false;
    }

    /// See [`Batch::stop_at_limit`](crate::Batch::stop_at_limit).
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

    /// See [`Batch::may_return_data`](crate::Batch::may_return_data).
    pub(crate) fn may_return_data(&self) -> bool {
        Call::all(&self.bytes).any(|call| returned::may_hold_data(call.command, &call.args))
    }

    /// Shows each reply and keeps only the commands that wait in a pause; see [`Replies::for_each`](crate::Replies::for_each).
    pub(crate) fn take_replies(&mut self, mut show: impl FnMut(Option<&mut Reply<'static>>)) {
        let (done, missing) = (self.replies.len(), self.scopes.len() - self.replies.len());
        // Each is freed before the next one is copied.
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
            self.apart_until = self.apart_until.saturating_sub(done);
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
        (self.slow_at, self.has_blocking, self.must_block) = (None, false, false);
        (self.has_writes, self.is_disk_full, self.apart_until) = (false, false, 0);
        self.bytes.clear();
        self.bytes.shrink_to(Pipeline::KEPT_BYTES);
    }

    pub(crate) async fn run<H: Host>(&mut self, context: &mut Context<'_, H>) {
        let bytes = Bytes::from(std::mem::take(&mut self.bytes));
        let (host, slots) = (context.host, Rc::clone(&context.slots));
        let outage = outage::lasts(host, &slots, self.has_writes.then_some(&bytes));
        if until(outage, self.run_calls(&bytes, context))
            .await
            .is_none()
        {
            self.refusal = Some((Refusal::Uncertain, usize::MAX));
        }
        self.bytes = bytes.into();
    }

    async fn run_calls<H: Host>(&mut self, bytes: &Bytes, context: &mut Context<'_, H>) {
        let mut args = Vec::new();
        let calls = Call::all_in(bytes, self.scopes.len(), &mut args);
        assert_eq!(
            calls.len(),
            self.scopes.len(),
            "the commands were checked and encoded here"
        );
        // Before a pause, the commands may have been routed by another map.
        let mut epoch = (!std::mem::take(&mut self.is_paused)).then(|| context.slots.epoch());
        let (mut counted, mut reply_bytes) = (0, 0);
        let mut run = Run {
            bytes,
            calls: &calls,
            scopes: &mut self.scopes,
            replies: &mut self.replies,
            halts: 0,
            has_blocking: self.has_blocking,
            pops_go_alone: false,
            contended: None,
            queued_until: 0,
            batching: batched::Batching::default(),
            stretches: speculated::Stretches::default(),
            apart_until: &mut self.apart_until,
            is_disk_full: &mut self.is_disk_full,
            slow_at: &mut self.slow_at,
            divided: self.divided.take(),
        };
        while run.replies.len() < calls.len() {
            let from = std::mem::replace(&mut counted, run.replies.len());
            let new = &run.replies[from..];
            reply_bytes += new.iter().map(Reply::size_bytes).sum::<usize>();
            if reply_bytes > PAUSE_BYTES || new.iter().zip(&calls[from..]).any(stops_pipeline) {
                return self.is_paused = true;
            }
            if epoch.replace(context.slots.epoch()) != epoch {
                let rest = calls.iter().zip(&mut *run.scopes).skip(run.replies.len());
                for (call, scope) in rest {
                    *scope = Scope::in_pipeline(
                        call.command,
                        &call.args,
                        &context.slots,
                        run.has_blocking,
                    );
                }
            }
            match run.advance(context).await {
                Ok(()) => {}
                Err(End::Refused(refusal, _))
                    if refusals::is_certain(refusal) && context.has_lost_shards() => {}
                // The full shard may no longer own the keys.
                Err(End::Refused(Refusal::DiskFull, _)) if context.refresh_slots() => {}
                Err(End::Refused(Refusal::DiskFull, _)) if !*run.is_disk_full => {
                    *run.is_disk_full = true;
                }
                Err(End::Refused(refusal, count)) => return self.refusal = Some((refusal, count)),
                Err(End::TooLarge) => return,
                Err(End::Paused) => return self.is_paused = true,
                Err(End::MustBlock) => return self.must_block = true,
            }
        }
    }
}

struct Run<'r> {
    /// The encoding of all calls.
    bytes: &'r Bytes,
    calls: &'r [Call<'r>],
    scopes: &'r mut [Scope],
    replies: &'r mut Vec<Reply<'static>>,
    /// How often the next command has met a lock.
    halts: u32,
    has_blocking: bool,
    /// A leader has not taken a request with blocking commands, as when other clients wait for their keys.
    pops_go_alone: bool,
    /// The last command that has lost against other clients so often that it queues for its locks.
    contended: Option<usize>,
    /// The commands before this one do not queue together again.
    queued_until: usize,
    batching: batched::Batching,
    stretches: speculated::Stretches,
    apart_until: &'r mut usize,
    is_disk_full: &'r mut bool,
    slow_at: &'r mut Option<ShardId>,
    divided: Option<(ShardId, usize)>,
}

impl Run<'_> {
    /// Runs the next commands, or waits for what keeps them from running.
    async fn advance<H: Host>(&mut self, context: &mut Context<'_, H>) -> Result<(), End> {
        let next = self.replies.len();
        let (calls, mut scopes) = (&self.calls[next..], &self.scopes[next..]);
        if let Some((shard, count)) = self.divided.take() {
            // A READONLY connection must not read older data than its write removes.
            context.needs_leader = true;
            let first = &calls[..count.clamp(1, calls.len())];
            return self.request(context, shard, first).await;
        }
        if self.has_blocking {
            match self.plan_blocking()? {
                Ahead::Request(shard, count) => {
                    return self.request(context, shard, &calls[..count]).await;
                }
                Ahead::Others(count) => scopes = &self.scopes[next..][..count],
            }
        }
        if *self.is_disk_full {
            let calls = &calls[..scopes.len()];
            scopes = &scopes[..calls.iter().take_while(|call| !is_write(call)).count()];
            if scopes.is_empty() && is_logged_script(&calls[0]) && context.slots.shards() == 1 {
                *self.slow_at = Some(ShardId(0));
            } else if scopes.is_empty() {
                self.replies.push(refusals::reply(Refusal::DiskFull));
                return Ok(());
            }
        }
        if let Some(shard) = *self.slow_at {
            if context.slots.shards() == 1 || !is_logged_script(&calls[0]) {
                return self.request(context, shard, &calls[..1]).await;
            }
            (*self.slow_at, self.halts) = (None, HALTS_MAX);
        }
        let limit = scopes.len();
        if (self.halts > 0 || self.contended == Some(next))
            && let Some(outcome) = Box::pin(self.run_hot(context)).await
        {
            return outcome;
        }
        if self.scopes[next] == Scope::Each
            && next >= *self.apart_until
            && let count @ 2.. = each::on_caches(&calls[..limit])
        {
            *self.apart_until = next + count;
            let replies = Box::pin(each::run_on_caches(context, &calls[..count])).await;
            self.replies
                .extend(replies.map_err(|refusal| End::Refused(refusal, count))?);
            return Ok(());
        }
        if let count @ 2.. = each::independent(&calls[..limit], &self.scopes[next..]) {
            let (replies, refusal) =
                Box::pin(each::run_side_by_side(context, &calls[..count])).await;
            self.replies.extend(replies);
            return refusal.map_or(Ok(()), |refusal| Err(End::Refused(refusal, 1)));
        }
        let starving = self.starving(context, limit);
        if let Some(count) = starving.or_else(|| self.speculable(context, limit)) {
            return Box::pin(self.run_speculated(context, count, starving.is_some())).await;
        }
        if next >= *self.apart_until
            && let Some((count, writes)) = self.batchable(context, limit)
        {
            return self.run_batched(context, count, writes).await;
        }
        let scopes = &self.scopes[next..][..limit];
        if next >= *self.apart_until {
            let joint = joint(scopes);
            let requests =
                scopes[..joint].chunk_by(|one, other| one.shard().is_some() && one == other);
            let rounds = requests.map(|request| {
                if request[0] == Scope::Split {
                    REQUESTS_MAX
                } else {
                    1
                }
            });
            *self.apart_until = next + joint;
            let (client, stretch) = (context.client(), &calls[..joint]);
            // A read that runs in a log entry counts as a use of its key.
            let would_touch =
                client.no_touch && stretch.iter().any(is_write) && !stretch.iter().all(is_write);
            if rounds.sum::<usize>() > REQUESTS_MAX && !client.stale && !would_touch {
                // Boxed here and below, so that transactions do not enlarge every connection's future.
                return Box::pin(self.run_together(context, stretch, false)).await;
            }
        }
        if self.halts >= HALTS_MAX && next >= self.queued_until {
            let (client, count) = (context.client(), joint(scopes).min(*QUEUED.end()));
            self.queued_until = next + count.min(*QUEUED.start());
            let has_votes = client.format.is_some_and(|it| it.has(Feature::BatchCommit));
            if QUEUED.contains(&count) && has_votes && !client.stale && !client.no_touch {
                return Box::pin(self.run_together(context, &calls[..count], true)).await;
            }
        }
        let reply = match scopes[0].shard().filter(|_| self.halts < HALTS_MAX) {
            Some(shard) => {
                let count = scopes
                    .iter()
                    .take_while(|scope| scope.shard() == Some(shard))
                    .count();
                return self.request(context, shard, &calls[..count]).await;
            }
            None if scopes[0] == Scope::Each => Box::pin(each::run(context, &calls[0])).await,
            None if scopes[0] == Scope::Libraries => {
                let call = (calls[0].command, calls[0].db, &calls[0].args[..]);
                Box::pin(libraries::change(context, call)).await
            }
            None if context.client().stale && is_local_read(&calls[0], &context.slots) => {
                Box::pin(each::run(context, &calls[0])).await
            }
            None => {
                let queues = self.contended == Some(next);
                let yields = !arbiter::is_faster(context.host);
                let outcome = Box::pin(super::transaction::run(
                    context,
                    &calls[0],
                    (queues, yields),
                ))
                .await;
                if yields
                    && matches!(outcome, Err(Refusal::Busy))
                    && arbiter::is_faster(context.host)
                {
                    (self.batching, *self.apart_until) = (batched::Batching::default(), next);
                    return Ok(());
                }
                outcome
            }
        };
        self.replies
            .push(reply.map_err(|refusal| End::Refused(refusal, 1))?);
        (self.halts, context.waits) = (0, 0);
        Ok(())
    }

    /// Tries a stretch as one transaction. The commands that get no reply run one by one afterwards.
    async fn run_together<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        calls: &[Call<'_>],
        queues: bool,
    ) -> Result<(), End> {
        let outcome = super::transaction::run_stretch(context, calls, queues.into()).await;
        if outcome.is_ok() {
            (self.halts, context.waits) = (0, 0);
        }
        self.take_outcome(context, calls, outcome)
    }

    /// Takes what has become of a stretch.
    fn take_outcome<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        calls: &[Call<'_>],
        outcome: Result<Vec<Reply<'static>>, Failure>,
    ) -> Result<(), End> {
        match outcome {
            Ok(replies) => self.replies.extend(replies),
            Err(Failure::RepliesLost(replies)) => return self.take_incomplete(replies),
            // Some of the commands may fit.
            Err(Failure::Refused(Refusal::DiskFull)) => {}
            // A client that has hung up may have sent its writes again by now.
            Err(Failure::Refused(refusal))
                if refusal == Refusal::Uncertain || context.client().hang_up.is_set() =>
            {
                return Err(End::Refused(refusal, written(calls)));
            }
            Err(Failure::Refused(Refusal::Unreachable)) if !context.has_lost_shards() => {
                context.timed_out.insert(HangUp::default()).set();
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Takes the replies to the next commands, of which some are lost.
    fn take_incomplete(&mut self, mut replies: Vec<Option<Reply<'static>>>) -> Result<(), End> {
        replies.truncate(written(&self.calls[self.replies.len()..][..replies.len()]));
        let is_lost = replies.iter().any(Option::is_none);
        let lost = || refusals::reply(Refusal::Uncertain);
        self.replies
            .extend(replies.into_iter().map(|it| it.unwrap_or_else(lost)));
        match is_lost {
            true => Err(End::Refused(Refusal::Uncertain, 0)),
            false => Ok(()),
        }
    }

    /// Sends commands of one shard, and takes their replies up to the first one that halted.
    async fn request<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        shard: ShardId,
        calls: &[Call<'_>],
    ) -> Result<(), End> {
        let (mut commands, is_trial) = (Commands::default(), self.slow_at.take().is_some());
        // Each retry of a client that has timed out would block the shard again.
        if is_trial && context.client().hang_up.has_given_up() {
            return Err(End::Refused(Refusal::Unreachable, 1));
        }
        let read = is_trial.then(|| commands::unlogged_script(calls[0].command, &calls[0].args));
        let mut checks = Vec::new();
        if let Some((command, args)) = read.flatten() {
            commands.push(command, calls[0].db, &args);
        } else if self.has_blocking {
            checks = blocking::push_checked(&mut commands, calls);
        } else {
            let push = |call: &Call<'_>| commands.push_at_once(call.command, call.db, &call.args);
            calls.iter().for_each(push);
        }
        if commands.has_writes() {
            context.written.push(shard);
        }
        let guards = if is_trial && calls[0].command.id == EXEC.id {
            // Without a guard it halts as a whole, unless its shard is the only one and has no locks. None of its scripts may halt alone.
            context.client().attach(&mut commands, true);
            0
        } else if is_trial && !commands.has_writes() {
            // A script that only reads needs no trial, but all slots.
            commands.expect(&cross::belief(&context.slots, shard));
            context.attach(&mut commands, shard);
            1
        } else {
            usize::from(context.attach(&mut commands, shard))
        };
        if is_trial && commands.has_writes() {
            commands.set_trial();
        }
        if let ([call], 0) = (calls, guards)
            && call.bytes.len() > SHARED_BYTES
            && is_write(call)
        {
            commands.share_writes(self.bytes.slice_ref(call.bytes));
        }
        let outcome = context.host.submit(shard, commands).await.outcome;
        // It takes pops by themselves.
        if matches!(outcome, Err(Refusal::DiskFull))
            && self.has_blocking
            && calls.iter().any(blocking::is_blocking)
        {
            self.pops_go_alone = true;
            return Ok(());
        }
        // A full disk may take deletes and reads by themselves. Before format 4, these commands ended a request.
        let divides = |call: &Call<'_>| {
            speculated::publishes(call) || call.command.id == WATCH.id || is_logged_script(call)
        };
        if matches!(outcome, Err(Refusal::DiskFull))
            && calls.len() > 1
            && let Some(before) = calls.iter().position(divides)
        {
            if is_logged_script(&calls[0]) {
                *self.slow_at = Some(shard);
                return Ok(());
            }
            return Box::pin(self.request(context, shard, &calls[..before.max(1)])).await;
        }
        let mut replies = outcome.map_err(|refusal| End::Refused(refusal, calls.len()))?;
        if !context.client().stale {
            (context.host.batcher()).note_answer(shard, calls.iter().any(is_write));
        }
        let is_whole = replies.len() == guards + checks.len() + calls.len();
        let halt = Halt::split_off(&mut replies);
        let must_block = self.has_blocking && blocking::strip(&mut replies, guards, &checks, calls);
        if !checks.is_empty() && replies.is_empty() && halt == Some(Halt::Again) {
            self.pops_go_alone = true;
            return Ok(());
        }
        let rest = &calls[replies.len().saturating_sub(guards).min(calls.len())..];
        let has_advanced = replies.len() > guards;
        if has_advanced {
            (self.halts, context.waits) = (0, 0);
            self.replies.extend(replies.into_iter().skip(guards));
        }
        match halt {
            _ if must_block => Err(End::MustBlock),
            Some(Halt::Again) if calls.iter().any(is_write) => {
                if has_advanced && !self.has_blocking {
                    context.host.sleep(YIELD).await;
                }
                Err(End::Paused)
            }
            // It has met no lock, so a transaction would not help.
            Some(Halt::Again) => Ok(()),
            Some(Halt::Divide(count)) if rest.len() > 1 => {
                self.divided = Some((shard, count.min(rest.len() - 1)));
                Ok(())
            }
            Some(Halt::Foreign) => {
                self.halts = HALTS_MAX;
                Ok(())
            }
            Some(Halt::Slow) => {
                *self.slow_at = Some(shard);
                Ok(())
            }
            Some(halt) => {
                let followed = context.follow(shard, &halt).await;
                let has_moved = followed.map_err(|refusal| End::Refused(refusal, 1))?;
                self.halts += u32::from(!has_moved);
                if self.halts == HALTS_MAX {
                    self.contended = Some(self.replies.len());
                }
                Ok(())
            }
            // Reads that have no reply are sent again.
            None if is_whole || !calls.iter().any(is_write) => Ok(()),
            None => Err(End::TooLarge),
        }
    }
}

/// How many of the first commands can form a transaction without speculation.
fn joint(scopes: &[Scope]) -> usize {
    let joins = |scope: &&Scope| matches!(scope, Scope::Shard(_) | Scope::Split);
    scopes.iter().take_while(joins).count()
}

/// The number of commands up to the last write. The reads after it can run again, whatever became of them, and so can a transaction of reads.
fn written(calls: &[Call<'_>]) -> usize {
    let writes = |call: &Call<'_>| match call.command.id == EXEC.id {
        true => Call::all(call.args[2]).any(|queued| is_write(&queued)),
        false => is_write(call),
    };
    calls.iter().rposition(writes).map_or(0, |last| last + 1)
}

fn stops_pipeline((reply, call): (&Reply<'_>, &Call<'_>)) -> bool {
    transient::stops_pipeline(call.command, reply)
}

/// Whether it is a read-only script in the form of a write.
fn is_logged_script(call: &Call<'_>) -> bool {
    commands::unlogged_script(call.command, &call.args).is_some()
}

fn is_write(call: &Call<'_>) -> bool {
    call.command.handler.is_write()
}

/// Whether a `READONLY` connection can get the reply from local replicas, without a transaction.
fn is_local_read(call: &Call<'_>, slots: &SlotMap) -> bool {
    !is_write(call) && each::route_of_parts(call, slots).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_of_reads_can_run_again() {
        let encode = |calls: &[(&Command, &[&[u8]])]| {
            let mut bytes = Vec::new();
            for (command, args) in calls {
                commands::log::encode(&mut bytes, command.id, Db::default(), args);
            }
            bytes
        };
        let [get, incr] = [&b"get"[..], b"incr"].map(|name| commands::by_name(name).unwrap());
        for (queued, count) in [(get, 1), (incr, 2)] {
            let queued = encode(&[(get, &[b"a"]), (queued, &[b"b"])]);
            let bytes = encode(&[(incr, &[b"a"]), (&EXEC, &[b"", &queued])]);
            assert_eq!(written(&Vec::from_iter(Call::all(&bytes))), count);
        }
    }
}
