//! The commands of one connection that are in flight, and their replies.
//!
//! With one shard, a batch is a single request (a `Part`). So is a command that must run alone. With several shards, a [`Pipeline`] runs
//! the commands. If the only shard *halts* a command (returns it unrun), as when it has begun to move slots away, or if the replies have
//! grown too large, the unanswered commands go to a pipeline too. Replies come back in the order of the commands.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;

use base::{Db, ShardId, SlotMap};
use engine::blocking::{Wait, found_nothing};
use engine::cross::{Halt, belief, runs_script};
use engine::returned::may_hold_data;
use engine::split::{self, Route};
use engine::transaction::WATCH;
use engine::watch::Question;
use engine::{Command, Reply, transient};
use shard::{Commands, Refusal, Response};

use crate::cross::{
    Client, Context, Pipeline, Shared, TransactionHost, YIELD, blocking, libraries,
};
use crate::futures::join_all;
use crate::host::{Host, META};
use crate::pubsub::Messages;
use crate::read_index::{ReadHost, ReadIndexes};
use crate::reads::idle_time::IdleTime;
use crate::reads::local::{LocalReads, Reads};
use crate::refusals;
use crate::replicas::{Freshness, Replicas};
use crate::scripts;

/// The limit of one command or transaction, which must fit into one log entry: the largest value and its key.
pub const COMMAND_BYTES: usize = (512 << 20) + (1 << 20);

#[inline]
pub(crate) fn size_bytes(args: &[&[u8]]) -> usize {
    args.iter().map(|arg| arg.len()).sum()
}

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
    /// The most idle objects of each kind.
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
    /// One `SCRIPT KILL` or similar command about running scripts, for all shards.
    Question(Question),
}

/// Commands that wait to be sent, or for their replies.
#[derive(Default)]
pub struct Batch {
    pub(crate) kind: Kind,
    /// The single request. Only one of `part` and `pipeline` holds commands.
    part: Option<Part>,
    pipeline: Pipeline,
    local_reads: LocalReads,
    /// Counts this batch among the thread's batches of reads in flight; see [`ReadIndexes::enter`].
    reader: Option<Rc<()>>,
    pub(crate) idle_time: Option<Box<IdleTime>>,
    pub(crate) shared: Shared,
    /// The map by which the commands were routed.
    slots: Rc<SlotMap>,
    /// There is one shard, and a read may use keys that it does not name. The request then begins with a check that the shard still owns
    /// all slots.
    pub(crate) needs_all_slots: bool,
    /// The batch is a single read that is too slow for the connection's thread.
    pub(crate) is_long_read: bool,
    len: usize,
    size_bytes: usize,
    /// Why the only shard has not answered all commands of `part`.
    halt: Option<Halt>,
    /// Replies that the front end has produced itself, each with the number of batched commands before it.
    known: Vec<(usize, Reply<'static>)>,
    /// The Pub/Sub messages that the commands publish, in command order.
    messages: VecDeque<Messages>,
}

/// The request to one shard.
struct Part {
    shard: ShardId,
    commands: Commands,
    /// The shard has answered, but a change of function libraries has not reached all other shards yet.
    is_incomplete: bool,
    outcome: Result<Vec<Reply<'static>>, Refusal>,
}

impl Batch {
    /// The request of a batch that [blocks](Batch::blocks).
    fn blocking_part(&self) -> &Part {
        self.part.as_ref().expect("a command that waits is alone")
    }

    /// Returns `Some` if this is a blocking command, which must be run with [`Batch::wait`]. The inner value is its timeout, if it has one.
    pub fn blocks(&self) -> Option<Option<Duration>> {
        match self.kind {
            Kind::Blocking(timeout) => Some(timeout),
            _ => None,
        }
    }

    /// The command of a [blocking](Batch::blocks) batch. Call this before [`Batch::wait`].
    pub fn blocking_call(&self) -> (&'static Command, Db, Vec<&[u8]>) {
        self.blocking_part().commands.call()
    }

    /// Answers a [blocking](Batch::blocks) batch with this reply, instead of calling [`Batch::wait`].
    pub fn refuse_wait(&mut self, reply: Reply<'static>) {
        let part = self.part.as_mut().expect("a command that waits is alone");
        part.outcome = Ok(vec![reply]);
        part.commands.clear();
    }

    /// Whether a batch that [blocks](Batch::blocks) has got data, or may have taken some.
    pub fn is_served(&self) -> bool {
        match &self.blocking_part().outcome {
            Ok(replies) => replies
                .iter()
                .any(|it| !it.is_error() && !found_nothing(it)),
            Err(refusal) => !refusals::is_certain(*refusal),
        }
    }

    /// If the batch is one cross-shard command, tags its keyspace events with this client id and returns true.
    pub fn mark_transaction(&mut self, id: u64) -> bool {
        let client = self.shared.client.as_mut();
        let client = client.filter(|_| self.pipeline.is_one_transaction());
        client
            .map(|client| client.caller.marks_writes = Some(id))
            .is_some()
    }

    /// Whether a command may write, and so cannot be run again for its reply.
    #[inline]
    pub fn may_write(&self) -> bool {
        match &self.part {
            Some(part) if part.commands.has_writes() => true,
            _ => self.pipeline.has_writes || self.kind != Kind::Plain,
        }
    }

    /// Answers the remaining commands with this reply, instead of submitting the batch again. For a batch that has paused to send its
    /// replies, as [`Replies::for_each`](crate::Replies::for_each) returns it.
    pub fn refuse(&mut self, reply: Reply<'static>) {
        self.pipeline.refuse_rest(reply);
    }

    /// Whether the reply to one of its commands may be far larger than the command.
    pub fn may_return_data(&self) -> bool {
        let mut found = self.pipeline.may_return_data();
        if let Some(part) = &self.part {
            part.commands
                .for_each(|command, _, args| found |= may_hold_data(command, args));
        }
        found
    }

    /// Answers all commands with a refusal, instead of submitting the batch.
    pub fn refuse_all(&mut self, refusal: Refusal) {
        match &mut self.part {
            Some(part) => part.outcome = Err(refusal),
            None => self.pipeline.refuse_all(refusal),
        }
    }

    /// An upper estimate of the size of the replies that the batch holds.
    #[inline]
    pub fn reply_bytes(&self) -> usize {
        let sum = |replies: &[Reply<'_>]| replies.iter().map(Reply::size_bytes).sum::<usize>();
        debug_assert!(self.part.is_none() || self.pipeline.is_empty());
        match &self.part {
            Some(part) => part.outcome.as_deref().map_or(0, sum),
            None => sum(&self.pipeline.replies),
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

    /// The refusal of a shard, if there was one.
    #[inline(always)]
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        let Some(part) = &self.part else {
            return self.pipeline.refusal();
        };
        match part.outcome {
            Ok(_) => part.is_incomplete.then_some(Refusal::Uncertain),
            Err(refusal) => Some(refusal),
        }
    }

    /// Whether a call has exceeded a limit, so that the writes after it [must not run](transient::stops_pipeline). If so, the remaining
    /// commands of a paused batch are refused.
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
        self.part.as_ref().is_some_and(has_stop) || self.pipeline.stop_at_limit()
    }

    /// The replies of the shards so far.
    pub(crate) fn replies_mut(&mut self) -> &mut [Reply<'static>] {
        match &mut self.part {
            Some(part) => part.outcome.as_deref_mut().unwrap_or_default(),
            None => &mut self.pipeline.replies,
        }
    }

    /// Whether the batch has stopped early to send its replies, and runs its remaining commands later.
    pub(crate) fn is_paused(&self) -> bool {
        self.pipeline.is_paused
    }

    /// The number of commands for shards.
    pub(crate) fn commands(&self) -> usize {
        self.len
    }

    /// Whether the batch holds a blocking command, alone or among others.
    #[inline]
    pub(crate) fn has_blocking(&self) -> bool {
        self.pipeline.has_blocking || matches!(self.kind, Kind::Blocking(_))
    }

    /// Drops the first command that must block and all later ones, and returns their number. The front end parses them again.
    pub(crate) fn give_back(&mut self) -> usize {
        let mut returned = self.pipeline.returned();
        self.len -= returned;
        while let Some(messages) = self.messages.pop_back_if(|it| it.command >= self.len) {
            returned += messages.further_replies();
        }
        returned
    }

    /// Moves the commands to the pipeline, which supports blocking commands among others.
    #[cold]
    pub(crate) fn mix_with_blocking(&mut self) {
        (self.kind, self.needs_all_slots) = (Kind::Plain, false);
        (self.pipeline.has_blocking, self.pipeline.has_writes) = (true, true);
        if let Some(part) = self.part.take() {
            (part.commands)
                .for_each(|command, db, args| self.pipeline.push(command, db, args, &self.slots));
        }
    }

    /// If the single request has writes, turns its read-only scripts into logged writes. As reads they would run while that log entry is
    /// applied, and could delay it indefinitely.
    #[cold]
    pub(crate) fn log_read_scripts(&mut self) {
        let Some(part) = self.part.as_mut().filter(|it| it.commands.has_writes()) else {
            return;
        };
        std::mem::take(&mut part.commands).for_each(|command, db, args| {
            if runs_script(&command.spec) && !command.handler.is_write() {
                let (logged, args) = engine::logged_script(command, args);
                part.commands.push(logged, db, &args);
            } else {
                part.commands.push(command, db, args);
            }
        });
    }

    /// Whether the batch holds no command.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The bytes that the commands take up.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Attaches the state of the connection to the request.
    pub(crate) fn seal(&mut self, client: Client, seed: impl FnOnce() -> u64) {
        if let Some(part) = &mut self.part {
            client.attach(&mut part.commands, false);
        }
        (self.shared.client, self.shared.seed) = (Some(client), seed());
    }

    /// Adds a command to the pipeline.
    pub(crate) fn push_in_order(&mut self, command: &'static Command, db: Db, args: &[&[u8]]) {
        let before = self.pipeline.size_bytes();
        self.pipeline.push(command, db, args, &self.slots);
        self.size_bytes += self.pipeline.size_bytes() - before;
        self.len += 1;
    }

    /// The shard that the single request writes to, if it has writes.
    pub(crate) fn written(&self) -> Option<ShardId> {
        let writing = self.part.as_ref().filter(|part| part.commands.has_writes());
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

    /// Adds a reply that the front end has produced itself. It is sent after the replies to the commands batched so far.
    pub(crate) fn push_known(&mut self, reply: Reply<'static>) {
        debug_assert!(self.len > 0, "it could be sent at once");
        self.size_bytes += reply.size_bytes();
        self.known.push((self.len, reply));
    }

    /// Replaces the last command, which is a read and takes `bytes` in its encoding, with its reply. Another command must follow. The
    /// reply is not sent before that of the next command.
    pub(crate) fn answer_last_read(&mut self, bytes: usize, reply: Reply<'static>) {
        match &mut self.part {
            Some(part) => part.commands.pop_read(bytes),
            None => self.pipeline.pop_read(bytes),
        }
        self.len -= 1;
        let behind = self.known.partition_point(|(after, _)| *after <= self.len);
        self.known.insert(behind, (self.len, reply));
        self.known[behind..]
            .iter_mut()
            .for_each(|it| it.0 = self.len);
    }

    /// Records the Pub/Sub messages of the last command.
    pub(crate) fn push_messages(&mut self, mut messages: Messages) {
        messages.command = self.len - 1;
        self.size_bytes += Messages::BYTES;
        self.messages.push_back(messages);
    }

    /// If the batch only reads, serves as much as possible from this node's replicas. While this returns true, call it again after
    /// [`Batch::await_read_indexes`]. [`Batch::submit`] sends the remaining commands.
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
            // Returning early saves decoding the commands.
            None if self.pipeline.has_writes
                || self.local_reads.is_new() && self.pipeline.shards().any(is_elsewhere) =>
            {
                return false;
            }
            None => self.pipeline.as_reads(),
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
        if client.stale && !warms || self.kind != Kind::Plain || self.is_long_read && !warms {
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
            // A read needs a value from disk. Pretend that the shard has halted, so that a pipeline sends only the unanswered commands.
            // Otherwise the whole request would be sent, and the leader would load the values of the answered ones from its disk too.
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

    /// Waits until this node's replicas have applied all writes completed before this call, or are unlikely to do so soon.
    pub async fn await_read_indexes(
        &mut self,
        host: &(impl Host + ReadHost),
        indexes: &ReadIndexes,
    ) {
        self.local_reads.confirm(host, indexes).await;
    }

    /// Sends the commands and waits for their replies. The commands may take effect even if the future is dropped.
    pub async fn submit(&mut self, host: &impl TransactionHost) {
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

    async fn count_receivers(&mut self, host: &impl TransactionHost) {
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

    async fn submit_parts(&mut self, host: &impl TransactionHost) {
        // Boxed, so that they do not enlarge every connection's future.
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

    /// Takes the request out of the most common batch: writes for one shard. A driver may submit it directly, which costs less than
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

    /// Records the response to the single request. If this returns false, [`Batch::submit`] must finish the batch.
    #[inline(always)]
    pub fn note_response(&mut self, response: Response) -> bool {
        let part = self.part.as_mut().expect("the request came from it");
        (part.commands, part.outcome) = (response.commands, response.outcome);
        let Ok(replies) = &mut part.outcome else {
            // A full disk refuses the whole request, though some of its commands may need no disk space. A pipeline then retries those by
            // themselves.
            let is_full = matches!(part.outcome, Err(Refusal::DiskFull)) && self.len > 1;
            let is_mixed = || !self.messages.is_empty() || self.needs_all_slots || part.has_watch();
            self.halt = (is_full && is_mixed()).then_some(Halt::Again);
            return self.halt.is_none();
        };
        let halt = Halt::split_off(replies);
        if self.needs_all_slots && !replies.is_empty() {
            replies.remove(0);
        }
        let lacks_reads = replies.len() < self.len && !part.commands.has_writes();
        if halt.is_none() && !lacks_reads {
            return true;
        }
        self.halt = halt.or(Some(Halt::Again));
        false
    }

    /// Runs the commands that the only shard has not answered. None of their writes has taken effect.
    async fn reroute(&mut self, host: &impl TransactionHost, halt: &Halt) {
        let Some(part) = self.part.take() else { return };
        self.pipeline.note_halt(META, halt);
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

    /// Like [`Batch::submit`], for one blocking command. The command waits for a key until `over` resolves, and then replies with the
    /// output of `over`, unless it has already popped an element.
    pub async fn wait(
        &mut self,
        host: &impl TransactionHost,
        over: impl Future<Output = Reply<'static>>,
    ) {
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

    /// Passes each command's reply to `show`, in order, and empties the batch unless its pipeline has paused. If the replies became too
    /// large, the last call gets `None`.
    pub(crate) fn take_replies(
        &mut self,
        pool: &Pool,
        mut show: impl FnMut(Option<&mut Reply<'static>>),
    ) {
        let len = std::mem::take(&mut self.len);
        (self.size_bytes, self.reader) = (0, None);
        // A paused pipeline need not resume if local reads have since answered its remaining commands.
        self.pipeline.is_paused &= self.pipeline.replies.len() < len;
        if self.pipeline.is_paused {
            let done = self.pipeline.replies.len();
            self.len = len - done;
        } else {
            self.shared.client = None;
        }
        // No command is left, because those after a pause were all handed back to the front end. Only the known replies remain.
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
            // Known replies after the last command follow its reply immediately.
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
    fn new(shard: ShardId, commands: Commands) -> Part {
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

    /// Whether one of `replies` stops the pipeline. If `has_slot_check` is set, the first command checks the slot map, and has no reply in
    /// `replies`.
    #[cold]
    fn has_stop(&self, replies: &[Reply<'_>], has_slot_check: bool) -> bool {
        let mut commands = Vec::new();
        (self.commands).for_each(|command, _, _| commands.push(command));
        let mut all = commands
            .into_iter()
            .skip(has_slot_check.into())
            .zip(replies);
        all.any(|(command, reply)| transient::stops_pipeline(command, reply))
    }

    /// Replaces each `$` of a blocking XREAD with the stream's last id, so that the command keeps its starting point across leader changes.
    ///
    /// Returns `None` if the command is ready to be sent. Otherwise returns the shard's halt, or its error reply if it gave no ids.
    async fn resolve_ends(
        &mut self,
        context: &Context<'_, impl TransactionHost>,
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

    /// Blocks at a shard. Returns `None` if the command halted there, and must be routed again to keep waiting.
    async fn wait<H: TransactionHost>(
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
            // The shard was removed, but the timeout has already fired (`last`). Answer with that, instead of waiting again at the keys'
            // new shard.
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
}
