//! The commands of one connection that are in flight, and their replies.
//!
//! With several shards, a [`Pipeline`] runs the commands. Otherwise, and in format 1, each shard gets its commands as one request,
//! all at the same time. Replies come back in the order of the commands. If the only shard has begun to give slots away, or the
//! replies have grown too large, the unanswered commands go to a pipeline.

use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;
use std::vec;

use base::{Db, Feature, ShardId, SlotMap};
use commands::blocking::Wait;
use commands::cross::{Halt, belief};
use commands::returned::may_hold_data;
use commands::split::{self, Gather, Route};
use commands::watch::Question;
use commands::{Command, Reply};
use shard::{Commands, Refusal};

use crate::cross::{Client, Context, Pipeline, Shared, blocking};
use crate::host::{META, join_all};
use crate::idle_time::IdleTime;
use crate::local_reads::{LocalReads, Reads};
use crate::read_index::{ReadHost, ReadIndexes};
use crate::{Host, Replicas, libraries, refusals, scripts};

/// Memory for batches that the connections of one thread share, so that an idle connection holds none.
#[derive(Default)]
pub struct Pool {
    commands: RefCell<Vec<Commands>>,
    #[expect(
        clippy::vec_box,
        reason = "a batch is large, and each request moves one several times"
    )]
    batches: RefCell<Vec<Box<Batch>>>,
    /// See [`Shared::epoch`].
    epoch: Cell<u64>,
}

impl Pool {
    /// The limit of each kind.
    const KEPT: usize = 64;

    #[inline]
    pub(crate) fn take_batch(&self, slots: &Rc<SlotMap>) -> Box<Batch> {
        let shards = slots.shards();
        let mut batch = self.batches.borrow_mut().pop().unwrap_or_default();
        (batch.shards, batch.kind, batch.shared.epoch) = (shards, Kind::Plain, self.epoch.get());
        (batch.slots, batch.needs_all_slots) = (Rc::clone(slots), false);
        if shards > 1 {
            batch.part_of.resize(shards as usize, 0);
        }
        batch
    }

    #[inline]
    pub(crate) fn give_batch(&self, batch: Box<Batch>) {
        debug_assert!(batch.is_empty());
        self.epoch.set(self.epoch.get().max(batch.shared.epoch));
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
    /// A batch has either parts or a pipeline.
    parts: Vec<Part>,
    pipeline: Pipeline,
    local_reads: LocalReads,
    pub(crate) idle_time: Option<Box<IdleTime>>,
    pub(crate) shared: Shared,
    /// The map by which the commands were routed, and its number of shards.
    slots: Rc<SlotMap>,
    shards: u32,
    /// There is one shard, and a read may use keys that it does not name.
    pub(crate) needs_all_slots: bool,
    /// For each shard, which of the parts is for it, counted from 1; 0 for none.
    part_of: Vec<u16>,
    /// How each command comes to its reply. Not kept while there is one shard, where every command is
    /// [`Planned::One`].
    plan: Vec<Planned>,
    len: usize,
    size_bytes: usize,
    /// Replies that are known already, each with the number of commands before it.
    known: Vec<(usize, Reply<'static>)>,
}

/// What goes to one shard.
struct Part {
    shard: ShardId,
    commands: Commands,
    /// The position in the batch of its last write; 0 without one.
    last_write: usize,
    /// The shard answered, but a command did not take effect, or not on all shards.
    is_incomplete: bool,
    outcome: Result<Vec<Reply<'static>>, Refusal>,
}

/// Where the reply of a command comes from.
enum Planned {
    /// It is the next one of that part.
    One(u16),
    /// So it is, but for the cursor.
    Walk(u16),
    /// It is made of several.
    Several(Box<Several>),
}

struct Several {
    gather: Gather,
    writes: bool,
    /// What picks where one is picked at random.
    random: u64,
    /// The parts, each with the places of its keys.
    of: Vec<(u16, Vec<u32>)>,
}

impl Batch {
    /// The timeout, if this is a blocking command: use [`Batch::wait`] then.
    pub fn blocks(&self) -> Option<Option<Duration>> {
        match self.kind {
            Kind::Blocking(timeout) => Some(timeout),
            _ => None,
        }
    }

    /// The call of a batch that [blocks](Batch::blocks), before it waits.
    pub fn blocking_call(&self) -> (&'static Command, Db, Vec<&[u8]>) {
        self.parts[0].commands.call()
    }

    /// Gives that reply to a batch that [blocks](Batch::blocks), in place of [`Batch::wait`].
    pub fn refuse_wait(&mut self, reply: Reply<'static>) {
        self.parts[0].outcome = Ok(vec![reply]);
        self.parts[0].commands.clear();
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
    pub fn may_write(&self) -> bool {
        self.pipeline.has_writes || self.kind != Kind::Plain || self.written().next().is_some()
    }

    /// Gives that reply to all commands of a batch that [`Replies::for_each`](crate::Replies::for_each) has returned, in place of
    /// submitting it.
    pub fn refuse(&mut self, reply: Reply<'static>) {
        self.pipeline.refuse_rest(reply);
    }

    /// Whether the reply to one of its commands may be far larger than the command.
    pub fn may_return_data(&self) -> bool {
        let mut found = self.pipeline.may_return_data();
        for part in &self.parts {
            part.commands
                .for_each(|command, _, args| found |= may_hold_data(command, args));
        }
        found
    }

    /// Answers its commands with a refusal, in place of submitting it.
    pub fn refuse_all(&mut self, refusal: Refusal) {
        match &mut self.parts[..] {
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
        let parts = self.parts.iter().flat_map(|part| &part.outcome);
        parts.map(|replies| sum(replies)).sum::<usize>() + sum(&self.pipeline.replies)
    }

    /// The number of replies to come.
    pub(crate) fn len(&self) -> usize {
        self.len + self.known.len()
    }

    /// Only for several shards.
    pub(crate) fn has_part(&self, shard: ShardId) -> bool {
        self.part_of[shard.0 as usize] != 0
    }

    /// Why a shard refused its part, if one did. A full disk comes last, because its fence is the weakest.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        let refusals = self.parts.iter().filter_map(|part| match part.outcome {
            Ok(_) => part.is_incomplete.then_some(Refusal::Uncertain),
            Err(refusal) => Some(refusal),
        });
        let refusals = refusals.chain(self.pipeline.refusal());
        refusals.min_by_key(|refusal| *refusal == Refusal::DiskFull)
    }

    /// Whether a read got `OOM`. If so, the commands that wait in a pause are refused.
    #[inline]
    pub(crate) fn stop_at_lost_read(&mut self) -> bool {
        let has_lost = |part: &Part| {
            let replies = part.outcome.as_deref().unwrap_or_default();
            replies.iter().any(refusals::is_oom)
                && part.has_lost_read(replies, self.needs_all_slots)
        };
        self.parts.iter().any(has_lost) || self.pipeline.stop_at_lost_read()
    }

    /// The shard's reply to a batch of one command.
    pub(crate) fn only_reply(&mut self) -> Option<&mut Reply<'static>> {
        match self.parts.first_mut() {
            Some(part) => part.outcome.as_mut().ok()?.first_mut(),
            None => self.pipeline.replies.first_mut(),
        }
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
        self.parts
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
        let writing = self.parts.iter().filter(|part| part.commands.has_writes());
        writing.map(|part| part.shard)
    }

    /// Adds a command for one shard.
    #[inline]
    pub(crate) fn push(
        &mut self,
        shard: ShardId,
        command: &Command,
        db: Db,
        args: &[&[u8]],
        pool: &Pool,
    ) {
        let part = self.put(shard, command, db, args, pool);
        self.len += 1;
        if self.shards > 1 {
            self.plan.push(Planned::One(part));
        }
    }

    /// Adds a reply that stands after those of the commands so far.
    pub(crate) fn push_known(&mut self, reply: Reply<'static>) {
        debug_assert!(self.len > 0, "it could be sent at once");
        self.size_bytes += reply.size_bytes();
        self.known.push((self.len, reply));
    }

    /// Adds a SCAN, which is at that shard.
    pub(crate) fn push_scan(
        &mut self,
        shard: ShardId,
        command: &Command,
        db: Db,
        args: &[&[u8]],
        pool: &Pool,
    ) {
        let part = self.put(shard, command, db, args, pool);
        self.len += 1;
        self.plan.push(Planned::Walk(part));
    }

    /// Adds a command that several shards share.
    pub(crate) fn push_several(
        &mut self,
        parts: Vec<split::Part<'_>>,
        gather: Gather,
        command: &Command,
        db: Db,
        random: u64,
        pool: &Pool,
    ) {
        let of = parts.into_iter().map(|part| {
            let index = self.put(part.shard, command, db, &part.args, pool);
            (index, part.places)
        });
        let several = Several {
            gather,
            writes: command.handler.is_write(),
            random,
            of: of.collect(),
        };
        self.len += 1;
        self.plan.push(Planned::Several(Box::new(several)));
    }

    #[inline(always)]
    fn put(
        &mut self,
        shard: ShardId,
        command: &Command,
        db: Db,
        args: &[&[u8]],
        pool: &Pool,
    ) -> u16 {
        let part = if self.shards > 1 {
            let part_of = &mut self.part_of[shard.0 as usize];
            if *part_of == 0 {
                self.parts.push(Part::new(shard, pool));
                *part_of = u16::try_from(self.parts.len()).expect("there are at most 1024 shards");
            }
            if command.handler.is_write() {
                self.parts[usize::from(*part_of - 1)].last_write = self.len;
            }
            *part_of - 1
        } else {
            if self.parts.is_empty() {
                self.parts.push(Part::new(shard, pool));
            }
            0
        };
        let commands = &mut self.parts[usize::from(part)].commands;
        let before = commands.size_bytes();
        commands.push(command, db, args);
        self.size_bytes += commands.size_bytes() - before;
        part
    }

    /// If the batch only reads, serves what this node's replicas may. While it returns true, call it again after
    /// [`Batch::await_read_indexes`]. [`Batch::submit`] does the rest.
    pub fn read_locally(&mut self, replicas: &impl Replicas, indexes: &ReadIndexes) -> bool {
        let (bytes, replies) = match &mut self.parts[..] {
            [] => self.pipeline.as_reads(),
            [
                Part {
                    commands,
                    outcome: Ok(replies),
                    ..
                },
            ] => (commands.as_reads(), replies),
            _ => return false,
        };
        let (Some(bytes), Some(client)) = (bytes, &self.shared.client) else {
            return false;
        };
        if client.stale || self.kind != Kind::Plain || replicas.format().lacks(Feature::CrossShard)
        {
            return false;
        }
        let reads = Reads {
            bytes,
            slots: &self.slots,
            no_touch: client.no_touch,
            replies,
        };
        let goes_on = self.local_reads.advance(reads, replicas, indexes);
        if !goes_on {
            self.local_reads.clear();
        }
        goes_on
    }

    /// Waits until this node's replicas have all that clients had seen when it was called, or are unlikely to get it soon.
    pub async fn await_read_indexes(&mut self, host: &impl ReadHost, indexes: &ReadIndexes) {
        self.local_reads.confirm(host, indexes).await;
    }

    /// Sends each shard its part and waits for all. The commands may take effect even if the future is dropped.
    pub async fn submit(&mut self, host: &impl Host) {
        self.submit_parts(host).await;
        if let Some(call) = self.idle_time.take() {
            Box::pin(call.complete(host, self.only_reply())).await;
        }
    }

    async fn submit_parts(&mut self, host: &impl Host) {
        match (self.kind, &mut self.parts[..]) {
            (_, []) if self.pipeline.replies.len() == self.len => {}
            (_, [part]) if part.outcome.as_ref().is_ok_and(|it| it.len() == self.len) => {}
            // Boxed, so that they do not enlarge every connection's future.
            (_, []) => {
                Box::pin(
                    self.pipeline
                        .run(&mut self.shared.context(host, &self.slots)),
                )
                .await;
            }
            (Kind::Libraries, [part]) => {
                let (command, db, args) = part.commands.call();
                let mut context = self.shared.context(host, &self.slots);
                let outcome = Box::pin(libraries::change(&mut context, (command, db, &args))).await;
                part.is_incomplete = outcome == Ok(refusals::LIBRARIES_PENDING);
                part.outcome = outcome.map(|reply| vec![reply]);
            }
            (Kind::Question(question), [part]) => {
                match Box::pin(scripts::ask(host, question)).await {
                    Some(reply) => part.outcome = Ok(vec![reply]),
                    None => Box::pin(self.reroute(host, &Halt::Again)).await,
                }
            }
            (_, [part]) if self.shards == 1 => {
                if self.needs_all_slots {
                    part.commands.expect(&belief(&self.slots, META));
                }
                part.send(host).await;
                let Ok(replies) = &mut part.outcome else {
                    return;
                };
                let halt = Halt::split_off(replies);
                replies.drain(..replies.len().min(self.needs_all_slots.into()));
                let format = self.shared.client.as_ref().and_then(|client| client.format);
                let lacks_reads = replies.len() < self.len
                    && !part.commands.has_writes()
                    && format.is_some_and(|it| it.has(Feature::CrossShard));
                if let Some(halt) = halt.or(lacks_reads.then_some(Halt::Again)) {
                    Box::pin(self.reroute(host, &halt)).await;
                }
            }
            (_, [part]) => part.submit(host).await,
            (_, parts) => {
                join_all(parts.iter_mut().map(|part| part.submit(host))).await;
            }
        }
    }

    /// Runs the commands that the only shard has not answered. None of their writes has taken effect.
    async fn reroute(&mut self, host: &impl Host, halt: &Halt) {
        let Some(part) = self.parts.pop() else { return };
        self.part_of.fill(0);
        self.plan.clear();
        self.pipeline.slow_at = (*halt == Halt::Slow).then_some(META);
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
        match self.pipeline.has_writes && *halt == Halt::Again {
            true => self.pipeline.is_paused = true,
            false => self.pipeline.run(&mut context).await,
        }
        self.shared.written.push(META);
    }

    /// As [`Batch::submit`], for one command that waits for a key until `over` resolves; that is its reply then,
    /// unless something was taken for it.
    pub async fn wait(&mut self, host: &impl Host, over: impl Future<Output = Reply<'static>>) {
        let [part] = &mut self.parts[..] else {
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
        part.commands.clear();
    }

    /// Shows the reply of each command, in their order, and empties the batch unless its pipeline has paused. Where the replies had
    /// become too large, the last one shown is `None`.
    pub(crate) fn take_replies(
        &mut self,
        pool: &Pool,
        mut show: impl FnMut(Option<&mut Reply<'static>>),
    ) {
        for part in &mut self.parts {
            part.commands.clear();
            Pool::give(&pool.commands, std::mem::take(&mut part.commands));
        }
        let len = std::mem::take(&mut self.len);
        self.size_bytes = 0;
        // Local reads may have served the rest.
        self.pipeline.is_paused &= self.pipeline.replies.len() < len;
        if self.pipeline.is_paused {
            let done = self.pipeline.replies.len();
            self.len = len - done;
        } else {
            self.shared.client = None;
        }
        if self.known.is_empty() {
            return self.take_shard_replies(len, show);
        }
        let mut known = std::mem::take(&mut self.known).into_iter().peekable();
        let mut shown = 0;
        let show = |reply: Option<&mut Reply<'static>>| {
            while let Some((_, mut known)) = known.next_if(|(after, _)| *after <= shown) {
                show(Some(&mut known));
            }
            shown += 1;
            // What comes after the last command is shown with it.
            show(reply);
            while shown == len
                && let Some((_, mut known)) = known.next()
            {
                show(Some(&mut known));
            }
        };
        self.take_shard_replies(len, show);
        if self.pipeline.is_paused {
            self.known = known.map(|(after, reply)| (after - shown, reply)).collect();
        }
    }

    fn take_shard_replies(
        &mut self,
        len: usize,
        mut show: impl FnMut(Option<&mut Reply<'static>>),
    ) {
        if !self.pipeline.is_empty() {
            self.pipeline.take_replies(show);
        } else if self.shards > 1 {
            self.take_planned_replies(show);
        } else if let Some(part) = self.parts.pop() {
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

    fn take_planned_replies(&mut self, mut show: impl FnMut(Option<&mut Reply<'static>>)) {
        let may_have_run = |part: &&Part| {
            !part
                .outcome
                .as_ref()
                .is_err_and(|refusal| refusals::is_certain(*refusal))
        };
        let last_write = self
            .parts
            .iter()
            .filter(may_have_run)
            .map(|part| part.last_write)
            .max();
        let mut parts = Vec::with_capacity(self.parts.len());
        for part in self.parts.drain(..) {
            self.part_of[part.shard.0 as usize] = 0;
            parts.push((part.shard, part.outcome.map(Vec::into_iter)));
        }
        for (position, planned) in self.plan.drain(..).enumerate() {
            let refused =
                |refusal| match refusals::is_certain(refusal) && Some(position) < last_write {
                    true => refusals::OVERTAKEN,
                    false => refusals::reply(refusal),
                };
            let or_refusal = |reply: Result<_, _>| reply.unwrap_or_else(refused);
            let mut reply = match planned {
                Planned::One(part) => next(&mut parts[usize::from(part)]).map(or_refusal),
                Planned::Walk(part) => {
                    let part = &mut parts[usize::from(part)];
                    let reply = next(part).map(or_refusal);
                    reply.map(|reply| split::next_cursor(reply, part.0, &self.slots))
                }
                Planned::Several(several) => several.gather(&mut parts).map(or_refusal),
            };
            show(reply.as_mut());
            if reply.is_none() {
                break;
            }
        }
        self.plan.shrink_to(PLAN_KEPT);
    }
}

/// Memory is kept for the plans of so many commands.
const PLAN_KEPT: usize = 4096;

/// What is left of what became of a part.
type Outcome = (ShardId, Result<vec::IntoIter<Reply<'static>>, Refusal>);

fn next(part: &mut Outcome) -> Option<Result<Reply<'static>, Refusal>> {
    match &mut part.1 {
        Ok(replies) => replies.next().map(Ok),
        Err(refusal) => Some(Err(*refusal)),
    }
}

impl Several {
    fn gather(self, parts: &mut [Outcome]) -> Option<Result<Reply<'static>, Refusal>> {
        let (mut replies, mut refused) = (Vec::with_capacity(self.of.len()), Vec::new());
        for (part, places) in self.of {
            match next(&mut parts[usize::from(part)])? {
                Ok(reply) => replies.push((places, reply)),
                Err(refusal) => refused.push(refusal),
            }
        }
        Some(if refused.is_empty() {
            Ok(self.gather.gather(replies, self.random))
        } else {
            refusals::reply_to_parts(&refused, self.writes && !replies.is_empty())
        })
    }
}

impl Part {
    fn new(shard: ShardId, pool: &Pool) -> Part {
        Part {
            shard,
            commands: pool.commands.borrow_mut().pop().unwrap_or_default(),
            last_write: 0,
            is_incomplete: false,
            outcome: Ok(Vec::new()),
        }
    }

    /// `has_belief`: its first command checks the slot map, and has no reply among these.
    #[cold]
    fn has_lost_read(&self, replies: &[Reply<'_>], has_belief: bool) -> bool {
        let mut are_reads = Vec::new();
        (self.commands).for_each(|command, _, _| are_reads.push(!command.handler.is_write()));
        let mut all = are_reads.into_iter().skip(has_belief.into()).zip(replies);
        all.any(|(is_read, reply)| is_read && refusals::is_oom(reply))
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

    async fn send(&mut self, host: &impl Host) {
        let commands = std::mem::take(&mut self.commands);
        let response = host.submit(self.shard, commands).await;
        self.commands = response.commands;
        self.outcome = response.outcome;
    }

    async fn submit(&mut self, host: &impl Host) {
        self.send(host).await;
        // Only a node that has not learnt of format 2 yet sends a part that can halt.
        for reply in self.outcome.iter_mut().flatten() {
            self.is_incomplete |= refuse_halts(reply);
        }
    }
}

/// Replaces a halt, also among the replies of an EXEC, with an error. Returns whether there was one.
fn refuse_halts(reply: &mut Reply<'static>) -> bool {
    let replies = match reply {
        Reply::Array(replies) => &mut replies[..],
        reply => std::slice::from_mut(reply),
    };
    let mut has_halted = false;
    for reply in replies.iter_mut().filter(|reply| Halt::of(reply).is_some()) {
        (*reply, has_halted) = (refusals::reply(Refusal::Busy), true);
    }
    has_halted
}
