//! The commands of one connection that are in flight, and their replies.
//!
//! With one shard they are one request, and so is a command that must be alone. With several, a [`Pipeline`] runs them, or in
//! format 1 a [`Scatter`]. If the only shard has begun to give slots away, or the replies have grown too large, the unanswered
//! commands go to a pipeline. Replies come back in the order of the commands.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;

use base::{Db, Feature, ShardId, SlotMap};
use commands::blocking::{Wait, found_nothing};
use commands::cross::{Halt, belief, runs_script};
use commands::returned::may_hold_data;
use commands::split::{self, Route};
use commands::transaction::WATCH;
use commands::watch::Question;
use commands::{Command, Reply, transient};
use shard::{Commands, Refusal, Response};

use crate::cross::{Client, Context, Pipeline, Shared, YIELD, blocking};
use crate::format1::Scatter;
use crate::host::{META, join_all};
use crate::idle_time::IdleTime;
use crate::pubsub::Messages;
use crate::read_index::{ReadHost, ReadIndexes};
use crate::reads::local::{LocalReads, Reads};
use crate::{Freshness, Host, Replicas, libraries, refusals, scripts};

/// Memory for batches that the connections of one thread share, so that an idle connection holds none.
#[derive(Default)]
pub struct Pool {
    commands: RefCell<Vec<Commands>>,
    #[expect(
        clippy::vec_box,
        reason = "a batch is large, and each request moves one several times"
    )]
    batches: RefCell<Vec<Box<Batch>>>,
}

impl Pool {
    /// The limit of each kind.
    const KEPT: usize = 64;

    #[inline(always)]
    pub(crate) fn take_batch(&self, slots: &Rc<SlotMap>) -> Box<Batch> {
        let mut batch = self.batches.borrow_mut().pop().unwrap_or_default();
        (batch.kind, batch.is_long_read) = (Kind::Plain, false);
        (batch.slots, batch.needs_all_slots) = (Rc::clone(slots), false);
        batch
    }

    #[inline]
    pub(crate) fn give_batch(&self, batch: Box<Batch>) {
        debug_assert!(batch.is_empty());
        Pool::give(&self.batches, batch);
    }

    fn give<T>(kept: &RefCell<Vec<T>>, item: T) {
        let mut kept = kept.borrow_mut();
        if kept.len() < Pool::KEPT {
            kept.push(item);
        }
    }
}

/// How a batch is run.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    Plain,
    /// One blocking command, with its timeout.
    Blocking(Option<Duration>),
    /// One change of function libraries, for shard 0.
    Libraries,
    /// One question about running scripts, for all shards.
    Question(Question),
}

/// Commands that wait to be sent, or for their replies.
#[derive(Default)]
pub struct Batch {
    pub(crate) kind: Kind,
    /// Only one of these three holds commands.
    part: Option<Part>,
    pipeline: Pipeline,
    scatter: Option<Box<Scatter>>,
    local_reads: LocalReads,
    /// See [`ReadIndexes::enter`].
    reader: Option<Rc<()>>,
    pub(crate) idle_time: Option<Box<IdleTime>>,
    pub(crate) shared: Shared,
    /// The map by which the commands were routed.
    slots: Rc<SlotMap>,
    /// There is one shard, and a read may use keys that it does not name.
    pub(crate) needs_all_slots: bool,
    /// It is one read that takes too long for the connection's thread.
    pub(crate) is_long_read: bool,
    len: usize,
    size_bytes: usize,
    /// Why the only shard has not answered all commands of `part`.
    halt: Option<Halt>,
    /// Replies that are known already, each with the number of commands before it.
    known: Vec<(usize, Reply<'static>)>,
    /// In the order of their commands.
    messages: VecDeque<Messages>,
}

/// The request to one shard.
pub(crate) struct Part {
    pub(crate) shard: ShardId,
    pub(crate) commands: Commands,
    /// The shard answered, but a command did not take effect, or not on all shards.
    pub(crate) is_incomplete: bool,
    pub(crate) outcome: Result<Vec<Reply<'static>>, Refusal>,
}

impl Batch {
    #[inline]
    fn parts(&self) -> &[Part] {
        match &self.scatter {
            Some(scatter) => &scatter.parts,
            None => self.part.as_slice(),
        }
    }

    #[inline]
    fn parts_mut(&mut self) -> &mut [Part] {
        match &mut self.scatter {
            Some(scatter) => &mut scatter.parts,
            None => self.part.as_mut_slice(),
        }
    }

    /// The timeout, if this is a blocking command: use [`Batch::wait`] then.
    pub fn blocks(&self) -> Option<Option<Duration>> {
        match self.kind {
            Kind::Blocking(timeout) => Some(timeout),
            _ => None,
        }
    }

    /// The call of a batch that [blocks](Batch::blocks), before it waits.
    pub fn blocking_call(&self) -> (&'static Command, Db, Vec<&[u8]>) {
        self.parts()[0].commands.call()
    }

    /// Gives that reply to a batch that [blocks](Batch::blocks), in place of [`Batch::wait`].
    pub fn refuse_wait(&mut self, reply: Reply<'static>) {
        self.parts_mut()[0].outcome = Ok(vec![reply]);
        self.parts_mut()[0].commands.clear();
    }

    /// Whether a batch that [blocks](Batch::blocks) has got data, or may have taken some.
    pub fn is_served(&self) -> bool {
        match &self.parts()[0].outcome {
            Ok(replies) => replies
                .iter()
                .any(|it| !it.is_error() && !found_nothing(it)),
            Err(refusal) => !refusals::is_certain(*refusal),
        }
    }

    /// If it is one command that spans shards, marks its events as that client's and returns true.
    pub fn mark_transaction(&mut self, id: u64) -> bool {
        let client = self.shared.client.as_mut();
        let client = client.filter(|_| self.pipeline.is_one_transaction());
        client
            .map(|client| client.caller.marks_writes = Some(id))
            .is_some()
    }

    /// Whether a command may write, so that its reply cannot be asked for again.
    #[inline]
    pub fn may_write(&self) -> bool {
        match &self.part {
            Some(part) if part.commands.has_writes() => true,
            _ => {
                self.pipeline.has_writes
                    || self.kind != Kind::Plain
                    || self.written().next().is_some()
            }
        }
    }

    /// Gives that reply to all commands of a batch that [`Replies::for_each`](crate::Replies::for_each) has returned, in place of
    /// submitting it.
    pub fn refuse(&mut self, reply: Reply<'static>) {
        self.pipeline.refuse_rest(reply);
    }

    /// Whether the reply to one of its commands may be far larger than the command.
    pub fn may_return_data(&self) -> bool {
        let mut found = self.pipeline.may_return_data();
        for part in self.parts() {
            part.commands
                .for_each(|command, _, args| found |= may_hold_data(command, args));
        }
        found
    }

    /// Answers its commands with a refusal, in place of submitting it.
    pub fn refuse_all(&mut self, refusal: Refusal) {
        match self.parts_mut() {
            [] => self.pipeline.refuse_all(refusal),
            parts => parts
                .iter_mut()
                .for_each(|part| part.outcome = Err(refusal)),
        }
    }

    /// About the size of the replies that it holds, and never less.
    #[inline]
    pub fn reply_bytes(&self) -> usize {
        let sum = |replies: &[Reply<'_>]| replies.iter().map(Reply::size_bytes).sum::<usize>();
        let of_part = |part: &Part| part.outcome.as_deref().map_or(0, sum);
        debug_assert!(self.part.is_none() || self.scatter.is_none() && self.pipeline.is_empty());
        match &self.part {
            Some(part) => of_part(part),
            None => self.parts().iter().map(of_part).sum::<usize>() + sum(&self.pipeline.replies),
        }
    }

    /// The number of replies to come.
    pub(crate) fn len(&self) -> usize {
        self.len
            + self.known.len()
            + self
                .messages
                .iter()
                .map(Messages::further_replies)
                .sum::<usize>()
    }

    /// See [`Scatter::holds_back`].
    #[inline]
    pub(crate) fn holds_back(&self, shard: Option<ShardId>) -> bool {
        self.scatter.as_ref().is_some_and(|it| it.holds_back(shard))
    }

    /// Why a shard refused its part, if one did. A full disk comes last, because its fence is the weakest.
    #[inline(always)]
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        let is_answered = |part: &Part| part.outcome.is_ok() && !part.is_incomplete;
        if self.parts().iter().all(is_answered) {
            return self.pipeline.refusal();
        }
        let refusals = self.parts().iter().filter_map(|part| match part.outcome {
            Ok(_) => part.is_incomplete.then_some(Refusal::Uncertain),
            Err(refusal) => Some(refusal),
        });
        let refusals = refusals.chain(self.pipeline.refusal());
        refusals.min_by_key(|refusal| *refusal == Refusal::DiskFull)
    }

    /// Whether a call [stops the pipeline](transient::stops_pipeline). If so, the commands that wait in a pause are refused.
    #[inline(always)]
    pub(crate) fn stop_at_limit(&mut self) -> bool {
        let replies = self.part.as_ref().and_then(|it| it.outcome.as_ref().ok());
        replies.is_none_or(|it| it.iter().any(transient::may_stop)) && self.find_stop()
    }

    fn find_stop(&mut self) -> bool {
        let has_stop = |part: &Part| {
            let replies = part.outcome.as_deref().unwrap_or_default();
            replies.iter().any(transient::may_stop) && part.has_stop(replies, self.needs_all_slots)
        };
        self.parts().iter().any(has_stop) || self.pipeline.stop_at_limit()
    }

    /// The replies of the shards so far, unless it is a [`Scatter`] of several commands.
    pub(crate) fn replies_mut(&mut self) -> &mut [Reply<'static>] {
        match self.parts().is_empty() {
            true => &mut self.pipeline.replies,
            false => self.parts_mut()[0]
                .outcome
                .as_deref_mut()
                .unwrap_or_default(),
        }
    }

    /// Whether its unanswered commands run later.
    pub(crate) fn is_paused(&self) -> bool {
        self.pipeline.is_paused
    }

    /// The number of commands for shards.
    pub(crate) fn commands(&self) -> usize {
        self.len
    }

    /// Whether it holds a blocking command, alone or among others.
    #[inline]
    pub(crate) fn has_blocking(&self) -> bool {
        self.pipeline.has_blocking || matches!(self.kind, Kind::Blocking(_))
    }

    /// Drops the commands from one that must block on, and returns their number.
    pub(crate) fn give_back(&mut self) -> usize {
        let mut returned = self.pipeline.returned();
        self.len -= returned;
        while let Some(messages) = self.messages.pop_back_if(|it| it.command >= self.len) {
            returned += messages.further_replies();
        }
        returned
    }

    /// Moves its commands to the pipeline, which lets blocking commands stand among others.
    #[cold]
    pub(crate) fn mix_with_blocking(&mut self) {
        (self.kind, self.needs_all_slots) = (Kind::Plain, false);
        (self.pipeline.has_blocking, self.pipeline.has_writes) = (true, true);
        if let Some(part) = self.part.take() {
            (part.commands)
                .for_each(|command, db, args| self.pipeline.push(command, db, args, &self.slots));
        }
    }

    /// If its only request has writes, makes writes of its read-only scripts. As reads, they would hold up the entry without a bound.
    #[cold]
    pub(crate) fn log_read_scripts(&mut self) {
        let Some(part) = self.part.as_mut().filter(|it| it.commands.has_writes()) else {
            return;
        };
        std::mem::take(&mut part.commands).for_each(|command, db, args| {
            if runs_script(&command.spec) && !command.handler.is_write() {
                let (logged, args) = commands::logged_script(command, args);
                part.commands.push(logged, db, &args);
            } else {
                part.commands.push(command, db, args);
            }
        });
    }

    /// Whether it holds no command.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The bytes that the commands take up.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Attaches the state of the connection to each part.
    pub(crate) fn seal(&mut self, client: Client, seed: impl FnOnce() -> u64) {
        self.parts_mut()
            .iter_mut()
            .for_each(|part| client.attach(&mut part.commands, false));
        (self.shared.client, self.shared.seed) = (Some(client), seed());
    }

    /// Adds a command to the pipeline.
    pub(crate) fn push_in_order(&mut self, command: &'static Command, db: Db, args: &[&[u8]]) {
        let before = self.pipeline.size_bytes();
        self.pipeline.push(command, db, args, &self.slots);
        self.size_bytes += self.pipeline.size_bytes() - before;
        self.len += 1;
    }

    /// The shards that it writes to.
    pub(crate) fn written(&self) -> impl Iterator<Item = ShardId> {
        let writing = self
            .parts()
            .iter()
            .filter(|part| part.commands.has_writes());
        writing.map(|part| part.shard)
    }

    /// Adds a command to the only request.
    #[inline(always)]
    pub(crate) fn push(
        &mut self,
        shard: ShardId,
        command: &Command,
        db: Db,
        args: &[&[u8]],
        pool: &Pool,
    ) {
        let pooled = || Part::new(shard, pool.commands.borrow_mut().pop().unwrap_or_default());
        let commands = &mut self.part.get_or_insert_with(pooled).commands;
        let before = commands.size_bytes();
        commands.push(command, db, args);
        self.size_bytes += commands.size_bytes() - before;
        self.len += 1;
    }

    /// Adds a command to the [`Scatter`].
    pub(crate) fn scatter(&mut self, push: impl FnOnce(&mut Scatter)) {
        let scatter = self.scatter.get_or_insert_default();
        let before = scatter.size_bytes;
        push(scatter);
        self.size_bytes += scatter.size_bytes - before;
        self.len += 1;
    }

    /// Adds a reply that stands after those of the commands so far.
    pub(crate) fn push_known(&mut self, reply: Reply<'static>) {
        debug_assert!(self.len > 0, "it could be sent at once");
        self.size_bytes += reply.size_bytes();
        self.known.push((self.len, reply));
    }

    /// The last command publishes these.
    pub(crate) fn push_messages(&mut self, mut messages: Messages) {
        messages.command = self.len - 1;
        self.size_bytes += Messages::BYTES;
        self.messages.push_back(messages);
    }

    /// If the batch only reads, serves what this node's replicas may. While it returns true, call it again after
    /// [`Batch::await_read_indexes`]. [`Batch::submit`] does the rest.
    pub fn read_locally(&mut self, replicas: &impl Replicas, indexes: &ReadIndexes) -> bool {
        let is_elsewhere = |shard| replicas.read(shard, Freshness::Stale).is_none();
        let is_tiered = |shard| {
            replicas
                .read(shard, Freshness::Stale)
                .is_some_and(|it| it.tier.is_on())
        };
        let warms = self.shared.client.as_ref().is_some_and(|it| it.stale)
            && self.pipeline.shards().nth(1).is_some_and(is_tiered);
        let (bytes, replies) = match &mut self.part {
            // That saves decoding them.
            None if self.pipeline.has_writes
                || self.local_reads.is_new() && self.pipeline.shards().any(is_elsewhere) =>
            {
                return false;
            }
            None if self.scatter.is_none() => self.pipeline.as_reads(),
            Some(Part {
                commands,
                outcome: Ok(replies),
                ..
            }) => (commands.as_reads(), replies),
            _ => return false,
        };
        let (Some(bytes), Some(client)) = (bytes, &self.shared.client) else {
            return false;
        };
        if client.stale && !warms
            || self.kind != Kind::Plain
            || self.is_long_read && !warms
            || replicas.format().lacks(Feature::CrossShard)
        {
            return false;
        }
        self.reader.get_or_insert_with(|| indexes.enter());
        let reads = Reads {
            bytes,
            slots: &self.slots,
            no_touch: client.no_touch,
            replies,
        };
        let goes_on = match warms {
            true => self.local_reads.warm(&reads, replicas),
            false => self.local_reads.advance(reads, replicas, indexes),
        };
        if !goes_on {
            // Otherwise the whole request is sent, and the leader reads from its disk what is already answered.
            if self.local_reads.is_cold
                && self.part.is_some()
                && !self.needs_all_slots
                && (1..self.len).contains(&self.replies_mut().len())
            {
                self.halt = Some(Halt::Again);
            }
            self.local_reads.clear();
        }
        goes_on
    }

    /// Waits until this node's replicas have all that clients had seen when it was called, or are unlikely to get it soon.
    pub async fn await_read_indexes(
        &mut self,
        host: &(impl Host + ReadHost),
        indexes: &ReadIndexes,
    ) {
        self.local_reads.confirm(host, indexes).await;
    }

    /// Sends each shard its part and waits for all. The commands may take effect even if the future is dropped.
    pub async fn submit(&mut self, host: &impl Host) {
        if self.halt.is_none() {
            self.submit_parts(host).await;
        }
        if let Some(halt) = self.halt.take() {
            Box::pin(self.reroute(host, &halt)).await;
        }
        if let Some(call) = self.idle_time.take() {
            Box::pin(call.complete(host, self.replies_mut().first_mut())).await;
        }
        if !self.messages.is_empty() {
            Box::pin(self.count_receivers(host)).await;
        }
    }

    async fn count_receivers(&mut self, host: &impl Host) {
        let replies = match &self.part {
            Some(part) => part.outcome.as_deref().unwrap_or_default(),
            None => &self.pipeline.replies,
        };
        let answered = self.messages.iter_mut().map_while(|it| {
            let reply = replies.get(it.command)?;
            Some(it.count(host, reply))
        });
        join_all(answered).await;
    }

    async fn submit_parts(&mut self, host: &impl Host) {
        // Boxed, so that they do not enlarge every connection's future.
        if let Some(scatter) = &mut self.scatter {
            return Box::pin(scatter.submit(host)).await;
        }
        match (self.kind, &mut self.part) {
            (_, None) if self.pipeline.replies.len() == self.len => {}
            (_, Some(part)) if part.outcome.as_ref().is_ok_and(|it| it.len() == self.len) => {}
            (_, None) => {
                let mut context = self.shared.context(host, &self.slots);
                Box::pin(self.pipeline.run(&mut context)).await;
            }
            (Kind::Libraries, Some(part)) => {
                let (command, db, args) = part.commands.call();
                let mut context = self.shared.context(host, &self.slots);
                let outcome = Box::pin(libraries::change(&mut context, (command, db, &args))).await;
                part.is_incomplete = outcome == Ok(refusals::LIBRARIES_PENDING);
                part.outcome = outcome.map(|reply| vec![reply]);
            }
            (Kind::Question(question), Some(part)) => {
                match Box::pin(scripts::ask(host, question)).await {
                    Some(reply) => part.outcome = Ok(vec![reply]),
                    None => self.halt = Some(Halt::Again),
                }
            }
            (_, Some(part)) => {
                if self.needs_all_slots {
                    part.commands.expect(&belief(&self.slots, META));
                }
                let response = host.submit(part.shard, std::mem::take(&mut part.commands));
                self.note_response(response.await);
            }
        }
    }

    /// Takes out the request of the usual batch: writes for one shard. A driver may submit it directly, which costs less than
    /// [`Batch::submit`], and must then call [`Batch::note_response`].
    #[inline]
    pub fn take_writes(&mut self) -> Option<(ShardId, Commands)> {
        let part = self.part.as_mut()?;
        let is_usual = matches!(self.kind, Kind::Plain)
            && !self.needs_all_slots
            && self.idle_time.is_none()
            && self.messages.is_empty();
        (is_usual && part.commands.has_writes())
            .then(|| (part.shard, std::mem::take(&mut part.commands)))
    }

    /// Takes the response to its only request. If it returns false, [`Batch::submit`] must do the rest.
    #[inline(always)]
    pub fn note_response(&mut self, response: Response) -> bool {
        let part = self.part.as_mut().expect("the request came from it");
        (part.commands, part.outcome) = (response.commands, response.outcome);
        let Ok(replies) = &mut part.outcome else {
            // A pipeline runs what needs no space, which would not share the refusal if it came alone.
            let is_full = matches!(part.outcome, Err(Refusal::DiskFull)) && self.len > 1;
            let is_mixed = || !self.messages.is_empty() || self.needs_all_slots || part.has_watch();
            self.halt = (is_full && is_mixed()).then_some(Halt::Again);
            return self.halt.is_none();
        };
        let halt = Halt::split_off(replies);
        if self.needs_all_slots && !replies.is_empty() {
            replies.remove(0);
        }
        let format = self.shared.client.as_ref().and_then(|client| client.format);
        let lacks_reads = replies.len() < self.len
            && !part.commands.has_writes()
            && format.is_some_and(|it| it.has(Feature::CrossShard));
        if halt.is_none() && !lacks_reads {
            return true;
        }
        self.halt = halt.or(Some(Halt::Again));
        false
    }

    /// Runs the commands that the only shard has not answered. None of their writes has taken effect.
    async fn reroute(&mut self, host: &impl Host, halt: &Halt) {
        let Some(part) = self.part.take() else { return };
        self.pipeline.slow_at = (*halt == Halt::Slow).then_some(META);
        if let Halt::Divide(count) = *halt {
            self.pipeline.divided = Some((META, count));
        }
        let mut context = self.shared.context(host, &self.slots);
        context.learn(halt);
        let mut position = 0;
        part.commands.for_each(|command, db, args| {
            if position >= usize::from(self.needs_all_slots) {
                self.pipeline.push(command, db, args, &context.slots);
            }
            position += 1;
        });
        self.pipeline.replies = part.outcome.unwrap_or_default();
        self.pipeline.is_paused = self.pipeline.has_writes && *halt == Halt::Again;
        if !self.pipeline.is_paused {
            self.pipeline.run(&mut context).await;
        } else if !self.pipeline.replies.is_empty() {
            host.sleep(YIELD).await;
        }
        self.shared.written.push(META);
    }

    /// As [`Batch::submit`], for one command that waits for a key until `over` resolves; that is its reply then,
    /// unless something was taken for it.
    pub async fn wait(&mut self, host: &impl Host, over: impl Future<Output = Reply<'static>>) {
        let Some(part) = &mut self.part else {
            unreachable!("a command that waits is alone");
        };
        let (mut over, mut context) = (pin!(over), self.shared.context(host, &self.slots));
        part.outcome = loop {
            let shard = if context.slots.shards() > 1 {
                let call = part.commands.call();
                let Route::One(shard) = split::route(&call.0.spec, &call.2, &context.slots) else {
                    let waited = Box::pin(blocking::wait(&mut context, call, over)).await;
                    break waited.map(|reply| vec![reply]);
                };
                shard
            } else {
                META
            };
            match part.wait(&mut context, shard, over.as_mut()).await {
                Ok(Some(reply)) => break Ok(vec![reply]),
                Ok(None) => {}
                Err(refusal) if refusals::is_certain(refusal) && context.has_lost_shards() => {}
                Err(refusal) => break Err(refusal),
            }
        };
    }

    /// Shows the reply of each command, in their order, and empties the batch unless its pipeline has paused. Where the replies had
    /// become too large, the last one shown is `None`.
    pub(crate) fn take_replies(
        &mut self,
        pool: &Pool,
        mut show: impl FnMut(Option<&mut Reply<'static>>),
    ) {
        let len = std::mem::take(&mut self.len);
        (self.size_bytes, self.reader) = (0, None);
        // Local reads may have served the rest.
        self.pipeline.is_paused &= self.pipeline.replies.len() < len;
        if self.pipeline.is_paused {
            let done = self.pipeline.replies.len();
            self.len = len - done;
        } else {
            self.shared.client = None;
        }
        // All commands behind a pause were given back.
        if len == 0 {
            (self.known.drain(..)).for_each(|(_, mut known)| show(Some(&mut known)));
        }
        if self.known.is_empty() && self.messages.is_empty() {
            return self.take_shard_replies(pool, len, show);
        }
        let mut known = std::mem::take(&mut self.known).into_iter().peekable();
        let (mut messages, mut shown) = (std::mem::take(&mut self.messages), 0);
        let show = |reply: Option<&mut Reply<'static>>| {
            while let Some((_, mut known)) = known.next_if(|(after, _)| *after <= shown) {
                show(Some(&mut known));
            }
            match (messages.pop_front_if(|it| it.command == shown), reply) {
                (Some(messages), Some(reply)) => messages.show(reply, &mut show),
                (_, reply) => show(reply),
            }
            shown += 1;
            // What comes after the last command is shown with it.
            while shown == len
                && let Some((_, mut known)) = known.next()
            {
                show(Some(&mut known));
            }
        };
        self.take_shard_replies(pool, len, show);
        if self.pipeline.is_paused {
            self.known = known.map(|(after, reply)| (after - shown, reply)).collect();
            messages.iter_mut().for_each(|it| it.command -= shown);
            self.messages = messages;
        }
    }

    fn take_shard_replies(
        &mut self,
        pool: &Pool,
        len: usize,
        mut show: impl FnMut(Option<&mut Reply<'static>>),
    ) {
        if !self.pipeline.is_empty() {
            self.pipeline.take_replies(show);
        } else if let Some(scatter) = self.scatter.take() {
            scatter.take_replies(&self.slots, show);
        } else if let Some(mut part) = self.part.take() {
            part.commands.clear();
            Pool::give(&pool.commands, part.commands);
            match part.outcome {
                Ok(replies) => {
                    let is_short = replies.len() < len;
                    // Each is freed before the next one is copied.
                    for mut reply in replies.into_iter().take(len) {
                        show(Some(&mut reply));
                        reply.discard();
                    }
                    if is_short {
                        show(None);
                    }
                }
                Err(refusal) => {
                    (0..len).for_each(|_| show(Some(&mut refusals::reply(refusal))));
                }
            }
        }
    }
}

impl Part {
    pub(crate) fn new(shard: ShardId, commands: Commands) -> Part {
        Part {
            shard,
            commands,
            is_incomplete: false,
            outcome: Ok(Vec::new()),
        }
    }

    #[cold]
    fn has_watch(&self) -> bool {
        let mut found = false;
        (self.commands).for_each(|command, _, _| found |= command.id == WATCH.id);
        found
    }

    /// `has_belief`: its first command checks the slot map, and has no reply among these.
    #[cold]
    fn has_stop(&self, replies: &[Reply<'_>], has_belief: bool) -> bool {
        let mut commands = Vec::new();
        (self.commands).for_each(|command, _, _| commands.push(command));
        let mut all = commands.into_iter().skip(has_belief.into()).zip(replies);
        all.any(|(command, reply)| transient::stops_pipeline(command, reply))
    }

    /// Puts ids in the place of each `$` of an XREAD that waits: it wants what comes after now, whoever leads later.
    ///
    /// Returns the shard's halt, or its reply if that has no ids.
    async fn resolve_ends(
        &mut self,
        context: &Context<'_, impl Host>,
        shard: ShardId,
    ) -> Result<Option<Result<Reply<'static>, Halt>>, Refusal> {
        let (command, db, args) = self.commands.call();
        let open = Wait::of(command, &args).map_or(Vec::new(), |wait| wait.open_ends(&args));
        if open.is_empty() {
            return Ok(None);
        }
        let keys: Vec<&[u8]> = open.iter().map(|(key, _)| args[*key]).collect();
        let ends = Box::pin(blocking::ends_of(context, shard, db, &keys)).await?;
        let Ok(Reply::Array(ids)) = &ends else {
            return Ok(Some(ends));
        };
        let mut resolved = args.clone();
        for ((_, place), id) in open.iter().zip(ids) {
            if let Reply::Bulk(id) = id {
                resolved[*place] = id;
            }
        }
        let mut commands = Commands::default();
        commands.push(command, db, &resolved);
        commands.set_hang_up(&context.client().hang_up);
        self.commands = commands;
        Ok(None)
    }

    /// Blocks at a shard. `None` if it has halted there, and must be routed again to wait on.
    async fn wait<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        shard: ShardId,
        mut over: Pin<&mut impl Future<Output = Reply<'static>>>,
    ) -> Result<Option<Reply<'static>>, Refusal> {
        match self.resolve_ends(context, shard).await? {
            Some(Err(halt)) => {
                return Box::pin(context.follow(shard, &halt)).await.map(|_| None);
            }
            Some(Ok(reply)) => return Ok(Some(reply)),
            None => {}
        }
        let mut last = None;
        let timeout = async { last = Some(over.as_mut().await) };
        let waited = context
            .host
            .wait(shard, self.commands.copy_of_call(), timeout);
        let reply = match waited.await.outcome {
            // The caller must not wait again, wherever the keys are now.
            Err(refusal)
                if last.is_some() && refusals::is_certain(refusal) && context.has_lost_shards() =>
            {
                None
            }
            outcome => outcome?.pop(),
        };
        let Some(halt) = reply.as_ref().and_then(Halt::of) else {
            return Ok(reply.or(last).or(Some(Reply::NullArray)));
        };
        context.learn(&halt);
        let (command, db, args) = self.commands.call();
        Ok(Box::pin(blocking::attempt(context, command, db, &args))
            .await?
            .or(last))
    }

    pub(crate) async fn send(&mut self, host: &impl Host) {
        let commands = std::mem::take(&mut self.commands);
        let response = host.submit(self.shard, commands).await;
        self.commands = response.commands;
        self.outcome = response.outcome;
    }
}
