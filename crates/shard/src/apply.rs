//! Applies committed entries to the keyspace.
//!
//! A turn applies commands until their estimated [`cost`] exceeds its allowance, or one needs the disk. The [`Batch`] then stops,
//! between two commands or inside a script, and a worker finishes it ([`LongApply`](crate::LongApply)). The resulting state and
//! replies do not depend on where it stopped.
//!
//! A command *halts* if it has no effect and returns a `Halt`, so that the client's node sends it again. A *step* is a unit of work of a
//! few nanoseconds, as counted by a `Meter`.

mod logged_read;

use std::collections::VecDeque;
use std::ops::Range;

use base::{Db, Feature, ShardId, Timestamp};
use engine::cold_reads::known_effort;
use engine::cross::{self, Guard, Halt};
use engine::log::{BatchHeader, decode, decode_logged};
use engine::returned::may_hold_data;
use engine::transaction::{self, EXEC, NOT_RUN, ReadBudget};
use engine::transient::SHORT_OF_MEMORY;
use engine::watch::Watch;
use engine::{
    Applied, Command, Flags, Handler, Meter, ReadContext, Reply, Scripting, SuspendedScript,
    Traits, WriteContext, apply, attempt_script, cold, cost, eviction, transient,
};
use keyspace::indexes;
use keyspace::{
    ALL_CHANGED, Budget, Class, Keyspace, Located, Lookups, NoTouch, Notice, PrefetchKey,
    ShardState, tier,
};
use raft::eraftpb::Entry;

use crate::applying::{self, Applying};
use crate::effects::Effects;
use crate::origins::Forwarded;
use crate::recovery::SlowEntries;
use crate::request::{Access, Commands, Request, Response};

/// One entry sweeps at most this many expired keys, and as many hash fields, so that applying it stays short. For a large entry, the limit
/// is instead twice the number of its commands and new field expiries, so that sweeping keeps up with the writes.
const SWEEP_LIMIT: usize = 256;

/// Memory budgets count flushed data as freed. Once an entry has added this much after a flush, it frees the flushed data at once.
const REFILL_BYTES: usize = 16 << 20;

/// From format 3 on, client writes halt once the replies to the earlier writes of their entry exceed this size, or an eighth of the maximum
/// string size if that is less. Halting bounds the memory without dropping the reply to a write that has run: that reply may be the only
/// copy of the data that the write removed. From format 5 on, the replies of the entries that were in flight with it count too.
const WRITTEN_REPLY_BYTES: usize = 64 << 20;
/// Replies up to this size do not count towards [`WRITTEN_REPLY_BYTES`], so that the state does not depend on the wording of errors.
const SHORT_REPLY_BYTES: usize = 512 + 64;

/// Client writes also halt once the earlier writes of their entry have taken this many steps, so that other requests can run. The same
/// limit applies to the reads of a request.
pub(crate) const ENTRY_STEPS: u64 = 100_000_000;

/// Calls of at most this many steps do not count towards [`ENTRY_STEPS`]. The size of an entry bounds their sum.
const SHORT_STEPS: u64 = 256;

/// The most steps (about 0.3 s) that one entry spends on updating search indexes. The rest is done in the background, between requests.
const INDEX_STEPS: u64 = 30_000_000;

/// The allowance with which a batch never stops.
pub(crate) const UNLIMITED: usize = usize::MAX;

/// The entries of a replica that are committed and not applied yet.
#[derive(Default)]
pub(crate) struct ApplyQueue {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The last entry that the log had at startup, until it is applied.
    recovered: u64,
}

impl ApplyQueue {
    pub(crate) fn new(recovered: u64) -> ApplyQueue {
        ApplyQueue {
            recovered,
            ..ApplyQueue::default()
        }
    }

    pub(crate) fn extend(&mut self, entries: Vec<Entry>) {
        self.bytes += entries.iter().map(Self::size_bytes).sum::<usize>();
        self.entries.extend(entries);
    }

    pub(crate) fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes -= Self::size_bytes(&entry);
        Some(entry)
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn size_bytes(entry: &Entry) -> usize {
        size_of::<Entry>() + entry.data.len()
    }

    /// Drops the notifications of the entries that were in the log at startup, because they may have been sent before the restart. Once all
    /// those entries are applied, invalidates the keys that clients have cached from stale reads.
    pub(crate) fn drop_repeated_notices(
        &mut self,
        applied: u64,
        last_index: u64,
        keyspace: &Keyspace,
        effects: &mut Effects,
    ) {
        if self.recovered == 0 {
            return;
        }
        // A new leader may have replaced the last recovered entries.
        self.recovered = self.recovered.min(last_index);
        effects.notices.retain(|(index, _)| *index > self.recovered);
        effects.skipped = effects.skipped.max(applied.min(self.recovered));
        if applied >= self.recovered {
            invalidate_all_keys(std::mem::take(&mut self.recovered), keyspace, effects);
        }
    }
}

/// Invalidates all keys for the clients that cache keys, if there are such clients.
pub(crate) fn invalidate_all_keys(index: u64, keyspace: &Keyspace, effects: &mut Effects) {
    if keyspace.events.wanted().contains(Class::Flushed) {
        notify_all_keys(index, ALL_CHANGED, effects);
    }
}

/// Emits a notification that concerns all keys, for the clients that cache keys.
pub(crate) fn notify_all_keys(index: u64, event: &'static str, effects: &mut Effects) {
    let notice = Notice {
        class: Class::Flushed,
        event,
        db: Db::default(),
        key: Vec::new(),
        text: Vec::new(),
    };
    effects.notices.push((index, vec![notice]));
}

/// Applies a whole entry of commands, for whose replies no client waits.
pub(crate) fn replay(
    index: u64,
    bytes: &[u8],
    keyspace: &mut ShardState,
    effects: &mut Effects,
    slow: SlowEntries<'_>,
) {
    let (mut batch, shard) = (
        Batch::begin(index, bytes, Vec::new(), keyspace),
        keyspace.slots.shard(),
    );
    let mut run = |batch: &mut Batch, mut allowance| {
        with_disk(keyspace, |keyspace| {
            batch.run(bytes, std::iter::empty(), &mut allowance, keyspace, effects)
        })
    };
    if run(&mut batch, engine::SHORT_BYTES).is_none() {
        slow(&batch.applying(shard, bytes), &mut || {
            run(&mut batch, UNLIMITED).expect("the allowance is unlimited");
        });
    }
    keyspace.tier.ahead = tier::Fetches::default();
}

/// Runs commands that may read cold values and spill others: those of a job or a replay.
pub(crate) fn with_disk<R>(state: &mut ShardState, run: impl FnOnce(&mut ShardState) -> R) -> R {
    tier::take_damage();
    state.tier.may_block = true;
    let result = run(state);
    state.release_kept();
    state.tier.may_block = false;
    state.tier.note_damage();
    result
}

/// The progress of one entry of commands.
pub(crate) struct Batch {
    header: BatchHeader,
    index: u64,
    /// The number of commands that have run.
    position: u64,
    /// The encoded length of the remaining commands.
    left_bytes: usize,
    /// The unanswered requests that the entry was made of; none on a replica that did not propose it.
    requests: VecDeque<Request>,
    /// How many of the `forwarded` requests that `Batch::run` takes have had their replies computed. A resumed batch skips those.
    learnt: usize,
    /// The partial replies of the request in which the batch stopped.
    answer: Option<Answer>,
    /// The next command, if that is a script that has run in part.
    script: Option<SuspendedScript>,
    /// The data size after a flush in this entry, while its memory is not yet freed.
    flushed_to: Option<usize>,
    guard: Guard,
    /// The size of the replies to the entry's logged commands so far, except short ones. Beyond `reply_limit`, client writes halt.
    written_reply_bytes: usize,
    /// The same for the entries that were in flight when this one was proposed. It halts only a command that may return data, and those behind it.
    earlier_reply_bytes: usize,
    /// Whether the remaining client writes of the entry halt. That happens while the shard's time, which a wrong clock has pushed far into
    /// the future, has yet to be set back. It happens once the entry has reached `ENTRY_STEPS`, or the limit on the bytes of values that
    /// writes may have to load from disk and spill again. It also happens after a script has halted because it is long and must first run
    /// as a `Trial` on the leader, or a call [has exceeded a limit](transient::halts_entry), because the later writes may belong to the
    /// same pipeline.
    is_halted: bool,
    /// The memory of the replies to the reads of earlier requests, which are all held at the same time.
    read_reply_bytes: usize,
    /// The steps of the logged commands, and of the reads that only this replica runs. [`ENTRY_STEPS`] limits each.
    logged_steps: u64,
    read_steps: u64,
    /// The unused part of [`INDEX_STEPS`].
    index_steps: u64,
    /// Whether the reads of the current request leave the access times of their keys unchanged.
    no_touch: bool,
    /// If a job runs this batch, the handle through which the shard can inspect and kill its scripts.
    pub(crate) watch: Option<Watch>,
}

/// The replies to a request so far.
#[derive(Default)]
struct Answer {
    /// The number of the request's commands that have run, and the encoded length of the reads among them.
    done: usize,
    read_bytes: usize,
    replies: Vec<Reply<'static>>,
    reply_bytes: usize,
    reads: ReadBudget,
}

/// Decodes the commands of an entry several at a time, so that their keys are prefetched together.
struct Decoder<'e> {
    index: u64,
    /// The commands that are not decoded yet.
    bytes: &'e [u8],
    decoded: Vec<Decoded>,
    /// For each decoded command, the key that it will most likely look up.
    located: [Located<'e>; DECODE_AT_ONCE],
    next: usize,
    /// The arguments of all decoded commands.
    args: Vec<&'e [u8]>,
}

struct Decoded {
    command: &'static Command,
    db: Db,
    args: Range<usize>,
    /// The encoded length of the commands after this one.
    left_bytes: usize,
}

/// The number of commands that are decoded together.
const DECODE_AT_ONCE: usize = Keyspace::PREFETCHED;

impl Batch {
    /// Decodes the header of an entry, and advances the keyspace to the entry's time.
    pub(crate) fn begin(
        index: u64,
        mut bytes: &[u8],
        requests: Vec<Request>,
        keyspace: &mut ShardState,
    ) -> Batch {
        let header = BatchHeader::decode(&mut bytes)
            .unwrap_or_else(|error| panic!("log entry {index} cannot be applied: {error}"));
        header.begin(keyspace);
        keyspace.set_budget(header.budget);
        // The new time may have expired indexed documents, and the entry may contain a search.
        follow_indexes(&mut { engine::SHORT_BYTES }, &mut { INDEX_STEPS }, keyspace);
        keyspace.metrics.audited = requests.is_empty().then(Vec::new);
        Batch {
            header,
            index,
            position: 0,
            left_bytes: bytes.len(),
            requests: requests.into(),
            learnt: 0,
            answer: None,
            script: None,
            flushed_to: None,
            guard: Guard::default(),
            written_reply_bytes: 0,
            earlier_reply_bytes: keyspace.recent_replies.bytes(header.in_flight.into()),
            is_halted: keyspace.is_ahead(keyspace.stamp()) || keyspace.has_rewritten_enough(),
            read_reply_bytes: 0,
            logged_steps: 0,
            read_steps: 0,
            index_steps: INDEX_STEPS,
            no_touch: false,
            watch: None,
        }
    }

    /// Runs the remaining commands, which are at the end of `payload`. Returns `None` if `allowance` runs out first.
    ///
    /// `forwarded` lists, in order, those requests of the entry that were forwarded to the leader and whose replies this replica computes
    /// too. Each has the number of the entry's commands that precede it. The replies go to [`Effects::kept`] if all replicas must keep them
    /// for the forwarding node, and otherwise to [`Effects::learnt`], for this node's own clients.
    pub(crate) fn run<'c>(
        &mut self,
        payload: &[u8],
        forwarded: impl Iterator<Item = Forwarded<&'c Commands>>,
        allowance: &mut usize,
        keyspace: &mut ShardState,
        effects: &mut Effects,
    ) -> Option<()> {
        applying::within(keyspace.slots.shard(), self.index, || {
            if keyspace.tier.is_on() {
                tier::take_damage();
            }
            let ran = self.run_commands(payload, forwarded, allowance, keyspace, effects);
            if keyspace.tier.is_on() {
                keyspace.tier.note_damage();
            }
            ran?;
            self.finish(keyspace, effects);
            Some(())
        })
    }

    /// Describes the entry for crash reports. Its commands are at the end of `payload`.
    pub(crate) fn applying(&self, shard: ShardId, payload: &[u8]) -> Applying {
        Applying::new(
            shard,
            self.index,
            &payload[payload.len() - self.left_bytes..],
        )
    }

    /// As [`Batch::run`], but without the cleanup at the end of the entry. A `Trial`, which may have to undo the entry, uses this because
    /// the undo log cannot reverse that cleanup.
    #[inline]
    pub(crate) fn run_commands<'c>(
        &mut self,
        payload: &[u8],
        forwarded: impl Iterator<Item = Forwarded<&'c Commands>>,
        allowance: &mut usize,
        keyspace: &mut ShardState,
        effects: &mut Effects,
    ) -> Option<()> {
        let decoder = &mut Decoder {
            index: self.index,
            bytes: &payload[payload.len() - self.left_bytes..],
            decoded: Vec::with_capacity(DECODE_AT_ONCE),
            located: [Located::NONE; DECODE_AT_ONCE],
            next: 0,
            args: Vec::with_capacity(4 * DECODE_AT_ONCE),
        };
        let watch = self.watch.clone();
        let scripting = &Watch::scripting(watch.as_ref(), None);
        while let Some(request) = self.requests.pop_front() {
            let Some(replies) = self.answer(
                &request.commands,
                decoder,
                allowance,
                keyspace,
                scripting,
                effects,
            ) else {
                self.requests.push_front(request);
                return None;
            };
            effects.responses.push(Response {
                ticket: request.ticket,
                outcome: Ok(replies),
                commands: request.commands,
            });
        }
        for (before, origin, commands) in forwarded.skip(self.learnt) {
            while self.position < u64::from(before) {
                self.apply_next(decoder, allowance, keyspace, scripting, None, effects)?;
            }
            if self.answer.is_none() {
                keyspace.metrics.audited = Some(Vec::new());
            }
            let replies =
                self.answer(commands, decoder, allowance, keyspace, scripting, effects)?;
            let trace = keyspace
                .metrics
                .audited
                .replace(Vec::new())
                .unwrap_or_default();
            match commands.confirmed {
                Some(confirmed) => effects.kept.push((origin, confirmed, replies, trace)),
                None => effects.learnt.push((origin.id, replies, trace)),
            }
            self.learnt += 1;
        }
        while self.left_bytes > 0 {
            self.apply_next(decoder, allowance, keyspace, scripting, None, effects)?;
        }
        Some(())
    }

    /// Runs the next request: its writes from the entry, and its reads between them.
    fn answer(
        &mut self,
        commands: &Commands,
        decoder: &mut Decoder<'_>,
        allowance: &mut usize,
        keyspace: &mut ShardState,
        scripting: &Scripting<'_>,
        effects: &mut Effects,
    ) -> Option<Vec<Reply<'static>>> {
        let mut answer = self.answer.take().unwrap_or_else(|| Answer {
            replies: Vec::with_capacity(commands.len()),
            ..Answer::default()
        });
        let scripting = &Scripting {
            observer: commands.caller.scripts.as_ref(),
            ..*scripting
        };
        if let Some(client) = commands.caller.marks_writes {
            keyspace.events.mark_client(client);
        }
        let (mut args, keeps_replies) =
            (Vec::new(), self.header.format.has(Feature::ResultBudgets));
        self.no_touch = commands.no_touch;
        let last_write = commands.order.iter().rposition(|it| *it == Access::Write);
        for (done, access) in commands.order.iter().enumerate().skip(answer.done) {
            let full = answer.reply_bytes > Response::LIMIT_BYTES;
            // A read that precedes a write of its request is pinned: it must not halt, because it would see that write if it were sent
            // again.
            let is_pinned =
                *access == Access::Read && Some(done) < last_write && !self.halts_writes();
            let reply = match access {
                Access::Write => {
                    let reads = Some(&mut answer.reads);
                    self.apply_next(decoder, allowance, keyspace, scripting, reads, effects)
                }
                Access::Read if full && !keeps_replies => continue,
                Access::Read
                    if !is_pinned
                        && (full
                            || self.read_steps > ENTRY_STEPS
                            || !transient::fits(
                                keyspace,
                                self.read_reply_bytes + answer.reads.memory_bytes(),
                            )) =>
                {
                    Some(Halt::Again.reply())
                }
                Access::Read => {
                    let mut reads = &commands.reads[answer.read_bytes..];
                    let (command, db) = decode_read(&mut reads, &mut args);
                    let bytes = commands.reads.len() - answer.read_bytes - reads.len();
                    charge(allowance, command, (&args, bytes), keyspace, db).map(|()| {
                        answer.read_bytes += bytes;
                        if answer.reads.is_spent(keyspace) {
                            return NOT_RUN;
                        }
                        let (now, random) = (keyspace.stamp(), self.header.seed);
                        let meter = Meter::of_one_replica();
                        let context = ReadContext::new(db, now, random, &meter).with(scripting);
                        let read = |keyspace: &mut ShardState| {
                            let (no_touch, can_wait) =
                                (commands.no_touch, !is_pinned && keeps_replies);
                            cold::run_read(keyspace, (command, db, &args), |keyspace| {
                                run(command, &args, keyspace, context, no_touch, can_wait)
                            })
                        };
                        let reply = match read(keyspace) {
                            reply if is_pinned && transient::is_refusal(&reply) => {
                                transient::read_again(keyspace, read)
                            }
                            reply if reply.is_error() && reply == SHORT_OF_MEMORY => {
                                Halt::Again.reply()
                            }
                            reply => reply,
                        };
                        self.read_steps += meter.work() * u64::from(keeps_replies);
                        reply
                    })
                }
            };
            let Some(reply) = reply else {
                self.answer = Some(Answer { done, ..answer });
                return None;
            };
            if !full || keeps_replies {
                answer.reply_bytes += reply.size_bytes();
                if *access == Access::Read {
                    answer.reads.spend(&reply);
                }
                answer.replies.push(reply);
            }
        }
        if commands.caller.marks_writes.is_some() {
            keyspace.events.mark_client(0);
        }
        self.read_reply_bytes += answer.reads.memory_bytes();
        Some(answer.replies)
    }

    fn finish(&self, keyspace: &mut ShardState, effects: &mut Effects) {
        effects.discarded.extend(keyspace.keep_pinned());
        keyspace.history = self.header.extend_history(keyspace.history);
        if self.header.format.has(Feature::SharedReplyLimit) {
            (keyspace.recent_replies).push(self.written_reply_bytes, self.header.in_flight.into());
        }
        let scheduled = self.position as usize + keyspace.take_scheduled_fields();
        keyspace.sweep(SWEEP_LIMIT.max(2 * scheduled));
        keyspace.enforce_budget(0, !self.header.seed);
        keyspace.set_budget(Budget::UNLIMITED);
        keyspace.reset_format();
        follow_indexes(
            &mut { engine::SHORT_BYTES },
            &mut { self.index_steps },
            keyspace,
        );
        effects.discarded.extend(keyspace.take_discarded());
        let mut notices = keyspace.events.take();
        if !notices.is_empty() {
            engine::messages::end_entry(keyspace, self.index, &mut notices);
            effects.notices.push((self.index, notices));
        }
    }

    fn halts_writes(&self) -> bool {
        self.is_halted
            || self.written_reply_bytes > 0
                && self.written_reply_bytes > self.reply_limit()
                && self.header.format.has(Feature::ResultBudgets)
    }

    /// The total size of the replies to the entry's logged commands beyond which its remaining client writes halt.
    fn reply_limit(&self) -> usize {
        WRITTEN_REPLY_BYTES.min(self.header.budget.string_bytes / 8)
    }

    /// Counts the work of a logged call towards [`ENTRY_STEPS`]. `spent` is the number of steps that it was charged against
    /// `request-max-steps`.
    fn count_steps(&mut self, command: &Command, meter: &Meter, spent: u64) {
        // The meter's general step count may be used only if all replicas agree on it. They do for the commands that scripts may call,
        // because a script is charged that count.
        let is_agreed = self.header.format.has(Feature::WorkLimit)
            && !command.spec.flags.contains(Flags::NOSCRIPT)
            && engine::by_id(command.id).is_some();
        let steps = spent.max(if is_agreed { meter.steps() } else { 0 });
        if steps > SHORT_STEPS {
            self.logged_steps = self.logged_steps.saturating_add(steps);
            self.is_halted |= self.logged_steps > ENTRY_STEPS;
        }
    }

    /// Runs the next command. `reads` is the reply budget of the command's request, or `None` if this replica does not compute that
    /// request's replies. It is passed to [`transaction::run_sliced`].
    fn apply_next(
        &mut self,
        decoder: &mut Decoder<'_>,
        allowance: &mut usize,
        keyspace: &mut ShardState,
        scripting: &Scripting<'_>,
        reads: Option<&mut ReadBudget>,
        effects: &mut Effects,
    ) -> Option<Reply<'static>> {
        if decoder.next == decoder.decoded.len() {
            decoder.decode_some(keyspace);
        }
        let Decoded {
            command,
            db,
            ref args,
            left_bytes,
        } = decoder.decoded[decoder.next];
        let _reuse = decoder.located[decoder.next].reuse();
        decoder.next += 1;
        let meter = Meter::default();
        let context = WriteContext::new(
            db,
            keyspace.stamp(),
            self.header.seed_at(self.position),
            &meter,
        )
        .with(scripting);
        let args = &decoder.args[args.clone()];
        if self.script.is_none() {
            if self.earlier_reply_bytes > 0 && may_hold_data(command, args) {
                self.is_halted |=
                    self.earlier_reply_bytes + self.written_reply_bytes > self.reply_limit();
            }
            let again = || {
                (self.halts_writes() && cross::is_batched(command, args)).then(|| {
                    let is_ahead = keyspace.is_ahead(keyspace.stamp());
                    let blocker = keyspace.correction_blocker().filter(|_| is_ahead);
                    blocker.map_or(Halt::Again, Halt::Locked).reply()
                })
            };
            if let Some(reply) = self.guard.check(keyspace, command, args).or_else(again) {
                self.guard.note(command, args, &reply);
                (self.position, self.left_bytes) = (self.position + 1, left_bytes);
                return Some(reply);
            }
            if !command.handler.is_write() {
                let (call, context) = ((command, args), context.for_read());
                let reply = self.run_read(call, context, allowance, keyspace, reads.is_some())?;
                self.guard.note(command, args, &reply);
                (self.position, self.left_bytes) = (self.position + 1, left_bytes);
                return Some(reply);
            }
            charge(
                allowance,
                command,
                (args, self.left_bytes - left_bytes),
                keyspace,
                db,
            )?;
            eviction::admit(keyspace, command, args, context);
        }
        let (Applied { reply, discarded }, reply_bytes) = if command.id == EXEC.id {
            let slice = self.header.slice_steps;
            let ran = transaction::run_sliced(keyspace, args, context, reads, slice);
            self.is_halted |= ran.halts_entry(self.header.format);
            (ran.applied, ran.reply_bytes)
        } else {
            let has_reads = reads.is_some();
            let applied = match cost::is_script(command) {
                true => self.run_script(allowance, scripting, |scripting| {
                    run_logged(keyspace, command, args, context.with(scripting), has_reads)
                })?,
                false => run_logged(keyspace, command, args, context, has_reads),
            };
            self.is_halted |=
                transient::halts_entry(self.header.format, command, args, &applied.reply);
            let reply_bytes = applied.reply.memory_bytes();
            (applied, reply_bytes)
        };
        if reply_bytes > SHORT_REPLY_BYTES
            && (cross::is_batched(command, args)
                || command.spec.flags.contains(Flags::BLOCKING)
                    && self.header.format.has(Feature::SharedCommits))
        {
            self.written_reply_bytes += reply_bytes;
        }
        self.is_halted |= keyspace.has_rewritten_enough();
        if meter.work() > SHORT_STEPS {
            self.count_steps(command, &meter, meter.spent());
        }
        self.guard.note(command, args, &reply);
        follow_indexes(allowance, &mut self.index_steps, keyspace);
        self.position += 1;
        self.left_bytes = left_bytes;
        if let Some(discarded) = discarded {
            match effects.discarded.last_mut() {
                Some(earlier) => earlier.join(*discarded),
                None => effects.discarded.push(*discarded),
            }
            self.flushed_to = Some(keyspace.data_bytes());
        } else if self
            .flushed_to
            .take_if(|size| keyspace.data_bytes() > *size + REFILL_BYTES)
            .is_some()
        {
            effects.discarded.clear();
        }
        Some(reply)
    }

    fn run_script(
        &mut self,
        allowance: &mut usize,
        scripting: &Scripting<'_>,
        run: impl FnOnce(&Scripting<'_>) -> Applied,
    ) -> Option<Applied> {
        let scripting = scripting.sliced(self.header.slice_steps);
        let applied = match self.script.take() {
            Some(script) => script.resume(scripting, run),
            None if *allowance == UNLIMITED => run(&scripting),
            None => attempt_script(allowance, scripting, run)
                .map_err(|script| self.script = Some(script))
                .ok()?,
        };
        self.is_halted |= Halt::of(&applied.reply) == Some(Halt::Slow);
        Some(applied)
    }
}

/// Runs a call other than `EXEC`. `has_reads` is false if this replica does not answer the client. The reads of a cross-shard transaction
/// are then skipped.
#[inline(always)]
fn run_logged(
    keyspace: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
    has_reads: bool,
) -> Applied {
    match !has_reads && cross::protocol::runs_work(command) {
        true => cross::protocol::run_unread(keyspace, command, args[1]),
        false => apply(keyspace, command, args, context),
    }
}

/// Updates the search indexes, and deducts the work from `allowance` and `left`. Work beyond either limit is left for later.
#[inline(always)]
fn follow_indexes(allowance: &mut usize, left: &mut u64, keyspace: &mut ShardState) {
    /// The cost of one step of the query engine.
    const STEP: usize = 16;
    if keyspace.indexes.is_on() {
        let steps = indexes::follow(keyspace, (*left).min((*allowance / STEP) as u64 + 1));
        *left = left.saturating_sub(steps);
        if *allowance != UNLIMITED {
            *allowance = allowance.saturating_sub((steps as usize).saturating_mul(STEP));
        }
    }
}

/// Deducts the cost of a call with an encoded size of `bytes` from `allowance`. Returns `None` if the allowance is too small, or if the
/// call needs the disk.
#[inline(always)]
fn charge(
    allowance: &mut usize,
    command: &Command,
    (args, bytes): (&[&[u8]], usize),
    keyspace: &ShardState,
    db: Db,
) -> Option<()> {
    if *allowance != UNLIMITED {
        if keyspace.tier.is_on() && !cold::is_ready(command, args, keyspace, db) {
            return None;
        }
        *allowance = allowance.checked_sub(cost::of_sized(command, (args, bytes), keyspace, db))?;
    }
    Some(())
}

impl Decoder<'_> {
    fn decode_some(&mut self, keyspace: &Keyspace) {
        self.decoded.clear();
        self.args.clear();
        self.next = 0;
        while self.decoded.len() < DECODE_AT_ONCE && !self.bytes.is_empty() {
            let start = self.args.len();
            let decoded = decode_logged(&mut self.bytes, &mut self.args);
            let (command, db) = decoded.unwrap_or_else(|error| {
                panic!("log entry {} cannot be applied: {error}", self.index)
            });
            self.decoded.push(Decoded {
                command,
                db,
                args: start..self.args.len(),
                left_bytes: self.bytes.len(),
            });
        }
        keyspace.prefetch(
            &mut self.located[..self.decoded.len()],
            #[inline(always)]
            |at| {
                let Decoded {
                    command, db, args, ..
                } = &self.decoded[at];
                sought(command, *db, &self.args[args.clone()])
            },
        );
    }
}

/// The first key of a command, if it is cheap to find. Otherwise the command's name is prefetched instead, which is harmless.
#[inline(always)]
fn sought<'a, 'e>(command: &Command, db: Db, args: &'a [&'e [u8]]) -> PrefetchKey<'a, 'e> {
    let (db, key, next) = if command.id == EXEC.id
        && let Some((db, key)) = transaction::first_key(args)
    {
        (db, key, &[][..])
    } else {
        match command.spec.likely_key().and_then(|at| args.get(at..)) {
            Some([key, next @ ..]) => (db, *key, next),
            _ => (db, args[0], &[][..]),
        }
    };
    PrefetchKey { db, key, next }
}

/// Whether a read-only request that has taken `steps` must stop before the `next` command. Its coordinator then sends the remaining
/// commands again.
#[inline]
pub(crate) fn exceeds_step_limit(steps: u64, next: &Command, keyspace: &ShardState) -> bool {
    steps > ENTRY_STEPS
        && (engine::by_id(next.id).is_some() || cross::runs_script(&next.spec))
        && keyspace.logged_format().has(Feature::ResultBudgets)
}

/// Runs a read-only request, and deducts the bytes that it may examine from `short_bytes`. Returns `None` if they exceed `short_bytes`,
/// which never happens with [`UNLIMITED`]. If the node lacks the spare memory for one of the replies, returns [`SHORT_OF_MEMORY`] as the
/// only reply.
pub(crate) fn read_all(
    commands: &Commands,
    keyspace: &ShardState,
    now: Timestamp,
    random: u64,
    short_bytes: &mut usize,
    watch: Option<&Watch>,
) -> Option<Vec<Reply<'static>>> {
    let mut reads: &[u8] = &commands.reads;
    let mut args = Vec::new();
    let mut replies = Vec::with_capacity(commands.len());
    let (mut reply_bytes, mut steps) = (0, 0);
    let scripting = Watch::scripting(watch, commands.caller.scripts.as_ref());
    for _ in &commands.order {
        if !transient::fits(keyspace, reply_bytes) || reply_bytes > Response::LIMIT_BYTES {
            break;
        }
        let (command, db) = decode_read(&mut reads, &mut args);
        if exceeds_step_limit(steps, command, keyspace) {
            break;
        }
        charge_read(short_bytes, command, &args, keyspace, db)?;
        let meter = Meter::default();
        let reply = run(
            command,
            &args,
            keyspace,
            ReadContext::new(db, now, random, &meter).with(&scripting),
            commands.no_touch,
            true,
        );
        if reply.is_error() && reply == SHORT_OF_MEMORY {
            return Some(vec![reply]);
        }
        reply_bytes += reply.memory_bytes();
        steps += meter.work();
        replies.push(reply);
    }
    // Copying a reply is faster than examining data, but replies count too, because those of a turn are all in memory at the same time.
    *short_bytes = short_bytes.saturating_sub(reply_bytes / 4);
    Some(replies)
}

/// Deducts the bytes that a read may examine from `short_bytes`. Returns `None` if they exceed it.
#[inline]
pub(crate) fn charge_read(
    short_bytes: &mut usize,
    command: &Command,
    args: &[&[u8]],
    keyspace: &ShardState,
    db: Db,
) -> Option<()> {
    // A read that examines no values, such as a check of the locks, never counts as long. Otherwise it would queue behind long reads, and
    // the queue for a lock would advance by only one transaction per long read.
    if *short_bytes != UNLIMITED
        && !cross::protocol::reads_no_values(command)
        && cross::blocked(keyspace, command, args).is_none()
    {
        let left = Some(*short_bytes).filter(|left| *left > 0)?;
        let effort = engine::effort(&command.spec, args, keyspace, db);
        *short_bytes = left.checked_sub(effort)?;
    }
    Some(())
}

/// The number of bytes of data that the reads may examine.
pub(crate) fn effort(commands: &Commands, keyspace: &ShardState) -> usize {
    let mut reads: &[u8] = &commands.reads;
    let (mut args, mut bytes) = (Vec::new(), 0_usize);
    while !reads.is_empty() {
        let (command, db) = decode_read(&mut reads, &mut args);
        bytes = bytes.saturating_add(known_effort(command, &args, keyspace, db).unwrap_or(0));
    }
    bytes
}

/// Whether the reads would give another result if expiry were judged at `now` instead of at the time of the last entry. If so, they must
/// wait for a new entry, because only an entry's timestamp may decide that a key has expired.
pub(crate) fn depend_on_clock(commands: &Commands, keyspace: &Keyspace, now: Timestamp) -> bool {
    let mut reads: &[u8] = &commands.reads;
    let mut args = Vec::new();
    while !reads.is_empty() {
        let (command, db) = decode_read(&mut reads, &mut args);
        if engine::depends_on_clock(command, &args, keyspace, db, now) {
            return true;
        }
    }
    false
}

fn run(
    command: &Command,
    args: &[&[u8]],
    keyspace: &ShardState,
    context: ReadContext,
    no_touch: bool,
    can_wait: bool,
) -> Reply<'static> {
    let before = Lookups::of_thread();
    let reply = run_uncounted(command, args, keyspace, context, no_touch, can_wait);
    (keyspace.metrics).note_lookups(Lookups::of_thread().since(before));
    reply
}

/// Runs a read without adding its hits and misses to the metrics.
#[inline]
pub(crate) fn run_uncounted(
    command: &Command,
    args: &[&[u8]],
    keyspace: &ShardState,
    context: ReadContext,
    no_touch: bool,
    can_wait: bool,
) -> Reply<'static> {
    let Handler::Read(run) = command.handler else {
        unreachable!("only reads are put among the reads");
    };
    if let Some(halt) = cross::blocked(keyspace, command, args) {
        return halt;
    }
    if transient::loads_too_much(keyspace, command, context.db, args) {
        return transient::NO_MEMORY;
    }
    let _no_touch = (no_touch && !command.spec.has(Traits::TOUCHES)).then(NoTouch::begin);
    transient::own_read(keyspace, command, run(keyspace, args, context), can_wait)
}

pub(crate) fn decode_read<'r>(
    reads: &mut &'r [u8],
    args: &mut Vec<&'r [u8]>,
) -> (&'static Command, Db) {
    args.clear();
    decode(reads, args).expect("it was encoded here, or checked when it came")
}

#[cfg(test)]
mod tests;
