//! Requests to several shards in format 1, which has no transactions across them.
//!
//! Each shard gets its commands of a batch as one request, all at the same time. A command with keys in several shards is split
//! if its parts are independent, and is refused otherwise. So is a MULTI or WATCH.

use std::collections::BTreeMap;
use std::vec;

use base::{Db, ShardId, SlotMap};
use commands::cold_reads::try_read;
use commands::format1::next_cursor;
use commands::split::{self, Gather, Route};
use commands::transaction::WATCH;
use commands::{Command, Meter, Reply};
use shard::Refusal;

use crate::batch::{Kind, Part};
use crate::host::join_all;
use crate::refusals::{self, text};
use crate::round::{add_effort, no_touch};
use crate::{Host, Replicas, Round, Session, Taken};

const CROSSSLOT: Reply<'static> = text(
    "CROSSSLOT Keys in request don't hash to the same slot, and their slots are in different shards: \
     all keys of a transaction must be in one; give related keys the same {tag}, \
     or bootstrap the cluster with cluster.shards = 1",
);
/// Some shards have run their part of a write, and others have refused theirs.
const PARTLY: Reply<'static> = text(
    "UNCERTAIN part of the command took effect and the rest may not have: its keys are in several shards, and not \
     all of them replied; check the keys before retrying",
);
/// One shard refused a command while another took a later write. Resending the pipeline would repeat that write.
const OVERTAKEN: Reply<'static> = text(
    "UNCERTAIN the shard refused this command, but later writes of the pipeline may have taken effect on other \
     shards; check their replies before retrying",
);

/// The shard of a transaction once this command is queued. It has none until a command names a key.
pub(crate) fn shard_of_transaction(
    before: Option<ShardId>,
    command: &'static Command,
    args: &[&[u8]],
    slots: &SlotMap,
) -> Result<Option<ShardId>, Reply<'static>> {
    match split::route(&command.spec, args, slots) {
        Route::One(_) if command.spec.key_positions(args).next().is_none() => Ok(before),
        Route::One(shard) if before.is_none_or(|it| it == shard) => Ok(Some(shard)),
        Route::Refused(refusal) => Err(refusal),
        _ => Err(CROSSSLOT),
    }
}

/// The shard of a WATCH, which must be that of the keys that are watched already.
pub(crate) fn shard_of_watch(
    before: Option<ShardId>,
    args: &[&[u8]],
    slots: &SlotMap,
) -> Result<ShardId, Reply<'static>> {
    let shard = shard_of_transaction(before, &WATCH, args, slots);
    shard.ok().flatten().ok_or(CROSSSLOT)
}

/// The requests of a batch, and how their replies become those of its commands.
#[derive(Default)]
pub(crate) struct Scatter {
    pub(crate) parts: Vec<Part>,
    part_of: BTreeMap<ShardId, usize>,
    pub(crate) size_bytes: usize,
    /// For each part, the position in the batch of its last write; 0 without one.
    last_writes: Vec<usize>,
    sources: Vec<Source>,
    /// This shard has a part and no leader. Commands for other shards must not overtake it.
    stalled: Option<ShardId>,
}

/// Where the reply of a command comes from.
enum Source {
    /// The next reply of that part.
    One(usize),
    /// The same for a SCAN, whose cursor may go on at the next shard.
    Scan(usize),
    Several {
        gather: Gather,
        writes: bool,
        random: u64,
        /// The parts, each with the positions of its keys.
        parts: Vec<(usize, Vec<u32>)>,
    },
}

/// The replies of a part that have not been taken.
type Outcome = Result<vec::IntoIter<Reply<'static>>, Refusal>;

impl Scatter {
    /// Whether a command for that shard, or for several, must wait for the next batch.
    pub(crate) fn holds_back(&self, shard: Option<ShardId>) -> bool {
        self.stalled.is_some() && self.stalled != shard
    }

    /// Returns the index of the shard's part.
    fn push(&mut self, shard: ShardId, command: &Command, db: Db, args: &[&[u8]]) -> usize {
        let index = *self.part_of.entry(shard).or_insert_with(|| {
            self.parts.push(Part::new(shard, Default::default()));
            self.last_writes.push(0);
            self.parts.len() - 1
        });
        if command.handler.is_write() {
            self.last_writes[index] = self.sources.len();
        }
        let commands = &mut self.parts[index].commands;
        let before = commands.size_bytes();
        commands.push(command, db, args);
        self.size_bytes += commands.size_bytes() - before;
        index
    }

    pub(crate) async fn submit(&mut self, host: &impl Host) {
        join_all(self.parts.iter_mut().map(async |part| {
            part.send(host).await;
            // Only a node that has not learnt of format 2 yet sends a part that can halt.
            for reply in part.outcome.iter_mut().flatten() {
                part.is_incomplete |= refuse_halts(reply);
            }
        }))
        .await;
    }

    /// See [`Batch::take_replies`](crate::Batch::take_replies).
    pub(crate) fn take_replies(
        self,
        slots: &SlotMap,
        mut show: impl FnMut(Option<&mut Reply<'static>>),
    ) {
        let may_have_run =
            |part: &Part| !matches!(part.outcome, Err(it) if refusals::is_certain(it));
        let writes = self.parts.iter().zip(self.last_writes);
        let last_write = (writes.filter_map(|(part, at)| may_have_run(part).then_some(at))).max();
        let (shards, mut outcomes): (Vec<ShardId>, Vec<Outcome>) = (self.parts.into_iter())
            .map(|part| (part.shard, part.outcome.map(Vec::into_iter)))
            .unzip();
        for (position, source) in self.sources.into_iter().enumerate() {
            let Some(reply) = source.take(&mut outcomes, &shards, slots) else {
                return show(None);
            };
            show(Some(&mut reply.unwrap_or_else(|refusal| {
                match refusals::is_certain(refusal) && Some(position) < last_write {
                    true => OVERTAKEN,
                    false => refusals::reply(refusal),
                }
            })));
        }
    }
}

impl Source {
    /// `None` if the replies of a shard had become too large.
    fn take(
        self,
        outcomes: &mut [Outcome],
        shards: &[ShardId],
        slots: &SlotMap,
    ) -> Option<Result<Reply<'static>, Refusal>> {
        let mut next = |part: usize| match &mut outcomes[part] {
            Ok(replies) => replies.next().map(Ok),
            Err(refusal) => Some(Err(*refusal)),
        };
        match self {
            Source::One(part) => next(part),
            Source::Scan(part) => Some(next(part)?.map(|it| next_cursor(it, shards[part], slots))),
            Source::Several {
                gather,
                writes,
                random,
                parts,
            } => {
                let (mut replies, mut refused) = (Vec::new(), Vec::new());
                for (part, places) in parts {
                    match next(part)? {
                        Ok(reply) => replies.push((places, reply)),
                        Err(refusal) => refused.push(refusal),
                    }
                }
                Some(match refused.is_empty() {
                    true => Ok(gather.gather(replies, random)),
                    false => reply_to_parts(&refused, writes && !replies.is_empty()),
                })
            }
        }
    }
}

/// The reply to a command of which some parts were refused. `has_written`: another part has written.
pub(crate) fn reply_to_parts(
    refusals: &[Refusal],
    has_written: bool,
) -> Result<Reply<'static>, Refusal> {
    let uncertain = refusals.iter().find(|it| !refusals::is_certain(**it));
    match uncertain.or(refusals.first()) {
        Some(refusal) if !has_written => Err(*refusal),
        _ => Ok(PARTLY),
    }
}

/// Replaces a halt, also among the replies of an EXEC, with an error. Returns whether there was one.
fn refuse_halts(reply: &mut Reply<'static>) -> bool {
    let replies = match reply {
        Reply::Array(replies) => &mut replies[..],
        reply => std::slice::from_mut(reply),
    };
    let mut has_halted = false;
    for reply in replies.iter_mut().filter(|reply| reply.is_halted()) {
        (*reply, has_halted) = (refusals::reply(Refusal::Busy), true);
    }
    has_halted
}

impl<R: Replicas, M> Round<'_, R, M> {
    /// Adds a command for one shard to the batch.
    #[cold]
    pub(crate) fn scatter_one(
        &mut self,
        shard: ShardId,
        command: &Command,
        db: Db,
        args: &[&[u8]],
    ) {
        self.scatter_as(Source::One, shard, command, db, args);
    }

    fn scatter_as(
        &mut self,
        source: fn(usize) -> Source,
        shard: ShardId,
        command: &Command,
        db: Db,
        args: &[&[u8]],
    ) {
        self.batch.scatter(|scatter| {
            let parts = scatter.parts.len();
            let part = scatter.push(shard, command, db, args);
            if part == parts && !self.replicas.has_leader(shard) {
                scatter.stalled = Some(shard);
            }
            scatter.sources.push(source(part));
        });
    }

    /// Takes a SCAN whose cursor points into `shard`.
    #[cold]
    pub(crate) fn scatter_scan(
        &mut self,
        session: &Session,
        shard: ShardId,
        command: &'static Command,
        args: &[&[u8]],
    ) -> Taken<'static> {
        if self.end_reading()
            && let Some(reply) = self.read_once(session, shard, command, args)
        {
            return Taken::Reply(next_cursor(reply, shard, &self.slots));
        }
        self.admit(Some(shard), args, None).unwrap_or_else(|| {
            self.scatter_as(Source::Scan, shard, command, session.db, args);
            Taken::Batched
        })
    }

    /// Takes a command for several shards.
    #[cold]
    pub(crate) fn scatter_parts(
        &mut self,
        session: &Session,
        parts: Vec<split::Part<'_>>,
        gather: Gather,
        command: &'static Command,
        args: &[&[u8]],
    ) -> Taken<'static> {
        if !self.end_reading() {
            return Taken::Later;
        }
        let (db, random) = (session.db, self.replicas.random());
        // Checking all leases first is cheaper than reads that are thrown away.
        let readable = |part: &split::Part<'_>| self.view(session, part.shard).is_some();
        let read = |part: &split::Part<'_>| {
            let reply = self.read_once(session, part.shard, command, &part.args)?;
            Some((part.places.clone(), reply))
        };
        if self.local_read(command).is_some()
            && parts.iter().all(readable)
            && let Some(replies) = parts.iter().map(read).collect()
        {
            return Taken::Reply(gather.gather(replies, random));
        }
        let alone = parts.iter().any(|part| {
            !self.replicas.has_leader(part.shard)
                || self.is_long_read(part.shard, command, db, &part.args)
        });
        if let Some(taken) = self.admit(None, args, alone.then_some(Kind::Plain)) {
            return taken;
        }
        self.batch.scatter(|scatter| {
            let parts = (parts.into_iter())
                .map(|part| {
                    (
                        scatter.push(part.shard, command, db, &part.args),
                        part.places,
                    )
                })
                .collect();
            scatter.sources.push(Source::Several {
                gather,
                writes: command.handler.is_write(),
                random,
                parts,
            });
        });
        Taken::Batched
    }

    /// Runs one read with a view of its own; `None` if it cannot run locally.
    fn read_once(
        &self,
        session: &Session,
        shard: ShardId,
        command: &Command,
        args: &[&[u8]],
    ) -> Option<Reply<'static>> {
        let read = self.local_read(command)?;
        let view = self.view(session, shard)?;
        let meter = Meter::default();
        let context = self.context(session, &view, &meter);
        add_effort(0, session, command, args, &view, context)?;
        let _no_touch = no_touch(session.no_touch, command);
        let reply = try_read(&view, (command, context.db, args), || {
            read(&view, args, context)
        });
        let reply = reply.ok()?.into_owned();
        (session.stale || (self.validate)(&view)).then_some(reply)
    }
}
