//! Moves slots between shards while clients use them. `engine::cross::handover` has the part that runs on a shard. See ADR 34.
//!
//! A move goes batch by batch, from the *source* shard to the *target*. Each batch is a transaction that the target decides, as its *home*:
//! 1. A large batch is first copied to the target, page by page, while writes go on (the *early pass*). The sizes of batches and of the
//!    pages in flight follow the [`Pace`].
//! 2. The source locks the slots. Commands for them wait from here on.
//! 3. The keys, or what has changed since step 1, go to the target. The log entry with the last page is the commit.
//! 4. The source drops the slots, and sends the waiting commands to the target.
//!
//! The mover keeps nothing durable. If it dies, [`Recovery`](crate::Recovery) finishes or aborts its batch, and any node can
//! repeat the move.

mod pace;

use std::time::Duration;

use base::{KeyFilter, Rng, ShardId, SlotRange, Timestamp};
use engine::cross::handover::{
    self, ACCEPT, Batch, KEEP_SCRIPTS, LACKS_LIBRARIES, LACKS_MEMORY, LEAVE, LOCK_LOST, NONCE_MARK,
    PAGE, Pass, SCRIPTS, STAGE, Survey, numbers,
};
use engine::cross::protocol::{self, AWAIT, COMMIT, RELEASE, RENEW, RESOLVE};
use engine::cross::{Halt, Outcome};
use engine::libraries::ADVANCE;
use engine::{Command, Reply};
use keyspace::{PageCursor, TransactionId};
use shard::{Commands, Refusal};

use crate::cross::ask;
use crate::futures::InFlight;
use crate::host::{Host, META, ask_survey, call, survey};
use crate::libraries;
use crate::refusals;
pub use pace::Pace;

/// After this many failed attempts in a row, the move returns the reason.
const ATTEMPTS_MAX: u32 = 4;
/// How long the source's lock lasts if the moving node dies, plus 1 ms per `BYTES_PER_MS` of the batch. The time doubles whenever the lock
/// has expired under a mover that was still working.
const TIMEOUT_MS: u64 = 1500;
const BYTES_PER_MS: usize = 100_000;
/// A batch of more than this size consists of a single slot, so a retry cannot make it smaller.
const LARGE_SLOT_BYTES: usize = 64 << 20;
/// How many waits of 500 ms for another transaction may time out in one attempt.
const WAITS_MAX: u32 = 8;

/// An order to move slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The move's sequence number: at least 1, and higher than that of any earlier move. A shard that has seen a later move refuses this
    /// one.
    pub number: u64,
    /// The owner of the slots.
    pub from: ShardId,
    /// The new owner of the slots.
    pub to: ShardId,
    /// The slots to move.
    pub range: SlotRange,
}

/// The totals of one [`move_slots`] call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// The number of keys.
    pub keys: u64,
    /// The size of their data.
    pub bytes: u64,
}

/// Moves the selected keys of the slots that the source still owns, and returns when the source has dropped the last of them. Several nodes
/// may do so at once. `seed` is random.
///
/// # Errors
/// A message for the operator. Some batches may have moved; repeat the call to continue.
pub async fn move_slots(
    host: &impl Host,
    order: Move,
    keys: &KeyFilter,
    seed: u64,
    pace: &mut Pace,
) -> Result<Moved, String> {
    pace.begin(keys.prefix());
    let mut mover = Mover {
        host,
        order,
        keys,
        pace,
        rng: Rng::new(seed),
        epoch: 0,
        failures: 0,
        expirations: 0,
        staged: 0,
    };
    mover.run().await.map_err(|failure| {
        let (range, from, to) = (order.range, order.from.0, order.to.0);
        let reason = match &failure {
            Failure::Refused(refusal) => refusals::reply(refusals::without_effect(*refusal)),
            Failure::Locked(_) => refusals::text("transactions keep the slots locked"),
            Failure::Reply(reply) if *reply == LACKS_MEMORY => refusals::text(
                "a node of the target shard is at its memory limit; delete keys or add memory, or with tiering disk space",
            ),
            Failure::Reply(reply) => reply.clone(),
        };
        let reason = match &reason {
            Reply::Error(text) => text.strip_prefix("ERR ").unwrap_or(text),
            _ => "a shard has aborted the transaction",
        };
        let of = match keys.prefix() {
            family if family.is_empty() => String::new(),
            family => format!(" of {family:?}"),
        };
        format!("slots {range}{of} have not moved from shard {from} to shard {to} yet: {reason}")
    })
}

/// Why an attempt has ended.
enum Failure {
    Refused(Refusal),
    /// Another transaction holds a lock. Its id is given if that lock is at the target, where the mover then waits for it.
    Locked(Option<TransactionId>),
    Reply(Reply<'static>),
}

struct Mover<'h, H> {
    host: &'h H,
    order: Move,
    keys: &'h KeyFilter,
    pace: &'h mut Pace,
    rng: Rng,
    /// The epoch for the mover's transaction ids. The target raises its own epoch when recovery aborts a transaction, and refuses ids with
    /// a lower one, so that a delayed request cannot commit that transaction after all.
    epoch: u64,
    /// The failed attempts of the current batch.
    failures: u32,
    /// The failed attempts that lost their lock to a timeout.
    expirations: u32,
    /// The pages that the current attempt has staged.
    staged: u64,
}

/// The last page of a copy pass, and the encoded `Departure`: the source's data about the slots that the target needs to take them over.
type End = (Vec<u8>, Vec<u8>);

impl<H: Host> Mover<'_, H> {
    async fn run(&mut self) -> Result<Moved, Failure> {
        let Move {
            from, to, range, ..
        } = self.order;
        let (mut moved, mut has_scripts) = (Moved::default(), false);
        loop {
            let batch_bytes = match self.failures {
                0 => self.pace.batch_bytes(),
                _ => self.pace.unit_bytes(),
            };
            let is_smallest =
                batch_bytes.max(self.pace.page_bytes(false)) == self.pace.unit_bytes();
            let mut argument = handover::survey_argument(range, batch_bytes);
            self.keys.encode(&mut argument);
            let source = ask_survey(self.host, from, &argument).await;
            let source = source.map_err(Failure::Reply)?;
            let outcome = match (source.leaving.first(), source.batch) {
                // A lock whose home is the source itself means that `piccolo recover` has suspended the shard. Only a later task lifts
                // that, so do not wait.
                _ if source.leaving.iter().any(|id| id.home == from) => {
                    return Err(Failure::Locked(None));
                }
                // A batch is already leaving the source. It belongs to another mover, or recovery has yet to end it, so wait for it.
                (Some(id), _) => self.wait(from, *id, false).await.map(|()| None),
                (None, None) => return Ok(moved),
                (None, Some(batch)) => {
                    if !std::mem::replace(&mut has_scripts, true) {
                        self.copy_scripts(&source).await?;
                    }
                    let keys = self.attempt(batch, source.version).await;
                    match keys {
                        Ok(keys) => self.pace.note_batch(batch, keys as usize),
                        Err(_) => self.pace.note_failure(batch.1),
                    }
                    keys.map(|keys| Some((keys, batch.1 as u64)))
                }
            };
            match outcome {
                Ok(None) => {}
                Ok(Some((keys, bytes))) => {
                    (moved.keys, moved.bytes) = (moved.keys + keys, moved.bytes + bytes);
                    (self.failures, self.expirations) = (0, 0);
                }
                Err(failure) if self.failures + 1 == ATTEMPTS_MAX => return Err(failure),
                Err(Failure::Refused(refusal)) if refusal != Refusal::Uncertain => {
                    return Err(Failure::Refused(refusal));
                }
                // The target lacks the memory even for the smallest batch. Further attempts would only lock the slots and fill the target's
                // log.
                Err(Failure::Reply(reply)) if reply == LACKS_MEMORY && is_smallest => {
                    return Err(Failure::Reply(reply));
                }
                Err(failure) => {
                    self.failures += 1;
                    match failure {
                        Failure::Locked(Some(id)) => self.wait(to, id, false).await?,
                        Failure::Reply(reply) if reply == LACKS_LIBRARIES => {
                            call(self.host, META, &ADVANCE, &[]).await;
                            libraries::distribute(self.host, [to].into_iter()).await;
                        }
                        Failure::Reply(reply) if reply == LOCK_LOST => self.expirations += 1,
                        Failure::Reply(reply) => {
                            if let Outcome::Stale(epoch) = Outcome::of(&ACCEPT, reply) {
                                self.epoch = epoch;
                            }
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    /// Copies the scripts that the target lacks. Those from `SCRIPT LOAD` are always copied. Those that only an EVAL has cached are copied
    /// only if the source is losing its last slots, since EVALSHA finds them at any shard.
    async fn copy_scripts(&mut self, source: &Survey) -> Result<(), Failure> {
        let Move {
            from, to, range, ..
        } = self.order;
        let target = survey(self.host, to, range, 0).await;
        let target = target.map_err(Failure::Reply)?;
        self.epoch = target.epoch;
        let after = source.slots.with_owner_of(range, self.keys, to);
        let is_emptied = !after.owners().contains(&from);
        let args = [&target.scripts[..], &[is_emptied.into()]];
        match self.ask(from, &SCRIPTS, &args).await? {
            Reply::Bulk(scripts) if scripts.is_empty() => Ok(()),
            Reply::Bulk(scripts) => self.ask(to, &KEEP_SCRIPTS, &[&scripts]).await.map(drop),
            reply => Err(Failure::Reply(reply)),
        }
    }

    /// Moves one batch, and returns the number of its keys. `version` is the source's change count before the attempt: keys that change
    /// later have a higher version, and are copied again after the early pass.
    async fn attempt(
        &mut self,
        (range, bytes): (SlotRange, usize),
        version: u64,
    ) -> Result<u64, Failure> {
        let Move {
            number, from, to, ..
        } = self.order;
        let id = TransactionId {
            nonce: self.rng.draw() | NONCE_MARK,
            home: to,
            epoch: self.epoch,
        };
        let batch = Batch {
            id,
            number,
            from,
            range,
        };
        let outcome = self.transfer(batch, bytes, version).await;
        // Make the target drop its staged pages, which may be those of a dead mover. They take memory that its clients or a smaller batch
        // could use.
        if matches!(&outcome, Err(Failure::Reply(reply)) if *reply == LACKS_MEMORY) {
            let no_pages = [&self.name(batch)[..], &numbers([0]), &[]];
            call(self.host, to, &STAGE, &no_pages).await;
        }
        outcome
    }

    /// The steps of an [attempt](Mover::attempt).
    async fn transfer(&mut self, batch: Batch, bytes: usize, version: u64) -> Result<u64, Failure> {
        let Batch { id, from, .. } = batch;
        self.staged = 0;
        // A SWAPDB invalidates a copy made before the lock, and could make every attempt fail. So the last attempt skips the early pass.
        let is_large = bytes > 2 * self.pace.unit_bytes()
            && self.failures + 1 < ATTEMPTS_MAX
            && !std::mem::take(&mut self.pace.skips_early_pass);
        if is_large {
            self.copy(batch, false, None).await?;
        }
        let timeout_ms = (TIMEOUT_MS + (bytes / BYTES_PER_MS) as u64) << self.expirations;
        let (early, since) = (self.staged, is_large.then_some(version));
        let failure = match self.lock_and_copy(batch, timeout_ms, since).await {
            Ok(end) => match self.accept(batch, early, end).await {
                Ok(Some((time, keys))) => {
                    let commit = protocol::commit_argument(id, time);
                    // The result can be ignored: if the commit is lost, the source reports its lock when `run` asks it for the next batch,
                    // and the mover waits until recovery has committed.
                    call(self.host, from, &COMMIT, &[&commit]).await;
                    return Ok(keys);
                }
                // The outcome is unknown, so the source must keep its lock until recovery has asked the target.
                Ok(None) => return Err(Failure::Refused(Refusal::Uncertain)),
                Err(failure) => failure,
            },
            Err(failure) => failure,
        };
        // A value that changes heavily after the early pass is copied in full again, and the target may lack the memory for both copies. If
        // so, and the batch cannot shrink, the next attempt copies only under the lock.
        self.pace.skips_early_pass = is_large
            && bytes > LARGE_SLOT_BYTES
            && matches!(&failure, Failure::Reply(reply) if *reply == LACKS_MEMORY);
        call(self.host, from, &RELEASE, &[&protocol::ids_argument([id])]).await;
        Err(failure)
    }

    /// Asks the target to commit. `early` is the number of pages from the early pass. Returns the commit's time and the number of keys, or
    /// `None` if the outcome is unknown.
    async fn accept(
        &mut self,
        batch: Batch,
        early: u64,
        (last, departure): End,
    ) -> Result<Option<(Timestamp, u64)>, Failure> {
        let (to, counts) = (batch.id.home, numbers([early, self.staged]));
        let args = [&self.name(batch)[..], &counts, &last, &departure];
        let reply = match self.ask(to, &ACCEPT, &args).await {
            Err(Failure::Refused(Refusal::Uncertain)) => {
                let id = protocol::ids_argument([batch.id]);
                self.epoch += 1;
                return match ask(self.host, to, &RESOLVE, &id).await {
                    Ok(Outcome::Committed(time)) => Ok(Some((time, 0))),
                    Ok(Outcome::Absent) => Err(Failure::Refused(Refusal::Uncertain)),
                    _ => Ok(None),
                };
            }
            outcome => outcome?,
        };
        match Outcome::of(&ACCEPT, reply) {
            Outcome::Yes(time, replies) => Ok(Some(match replies[..] {
                [Reply::Integer(keys)] => (time, keys.cast_unsigned()),
                _ => (time, 0),
            })),
            Outcome::Halted(Halt::Locked(blocker)) => Err(Failure::Locked(Some(blocker))),
            other => Err(Failure::Reply(other.reply())),
        }
    }

    async fn lock_and_copy(
        &mut self,
        batch: Batch,
        timeout_ms: u64,
        since: Option<u64>,
    ) -> Result<End, Failure> {
        let args = [&self.name(batch)[..], &numbers([timeout_ms])];
        let ((), took, reply) = timed(self.host, batch.from, request(&LEAVE, &args), ()).await;
        match Outcome::of(&LEAVE, reply?) {
            Outcome::Yes(..) => self.pace.note_commit(took),
            Outcome::Conflict => self.wait(batch.from, batch.id, true).await?,
            other => return Err(Failure::Reply(other.reply())),
        }
        self.copy(batch, true, since).await
    }

    /// Runs one copy pass: reads pages from the source, and stages them at the target. With `is_locked`, the last page is returned instead,
    /// to go with the commit. With `since`, only the keys changed after that version are copied. The next page is read while earlier ones
    /// are in flight, and the target refuses a page that arrives out of order.
    async fn copy(
        &mut self,
        batch: Batch,
        is_locked: bool,
        since: Option<u64>,
    ) -> Result<End, Failure> {
        let (host, name) = (self.host, self.name(batch));
        let (mut cursor, mut end) = (Some(PageCursor::default().encode()), End::default());
        let (mut requests, mut in_flight_bytes) = (InFlight::from_iter([]), 0);
        loop {
            if let Some(cursor) = cursor.take_if(|_| in_flight_bytes < self.pace.window_bytes()) {
                let pass = Pass {
                    is_locked,
                    since,
                    page_bytes: self.pace.page_bytes(is_locked),
                };
                let read = request(&PAGE, &[&name, &pass.encode(), &cursor]);
                requests.push(timed(host, batch.from, read, None));
            }
            if requests.is_empty() {
                return Ok(end);
            }
            for (staged_bytes, took, reply) in requests.next().await {
                let page = match (staged_bytes, reply?) {
                    (Some(bytes), Reply::Ok) => {
                        in_flight_bytes -= bytes;
                        self.pace.note_page(bytes, took);
                        continue;
                    }
                    (Some(_), reply) => return Err(Failure::Reply(reply)),
                    (None, reply) => match read_page(reply)? {
                        (page, Continuation::Cursor(next)) => {
                            self.pace.note_read(took);
                            cursor = Some(next);
                            page
                        }
                        (page, Continuation::Departure(departure)) if is_locked => {
                            end = (page, departure);
                            continue;
                        }
                        (page, Continuation::Departure(_)) => page,
                    },
                };
                let place = numbers([self.staged].into_iter().chain((!is_locked).then_some(1)));
                let stage = request(&STAGE, &[&name, &place, &page]);
                requests.push(timed(host, batch.id.home, stage, Some(page.len())));
                (self.staged, in_flight_bytes) = (self.staged + 1, in_flight_bytes + page.len());
            }
        }
    }

    /// Waits until the transaction `id` has ended on a shard. If `or_granted` is set, `id` is this mover's own, and the wait ends when it
    /// gets its lock there.
    async fn wait(
        &self,
        shard: ShardId,
        id: TransactionId,
        or_granted: bool,
    ) -> Result<(), Failure> {
        let argument = protocol::await_argument(id, or_granted);
        for _ in 0..WAITS_MAX {
            let awaited = ask(self.host, shard, &AWAIT, &argument).await;
            if awaited.map_err(Failure::Refused)? != Outcome::Pending {
                return Ok(());
            }
            if or_granted {
                self.ask(shard, &RENEW, &[&protocol::ids_argument([id])])
                    .await?;
            }
        }
        Err(Failure::Locked(None))
    }

    /// The argument that names a batch and its keys.
    fn name(&self, batch: Batch) -> Vec<u8> {
        let mut out = batch.encode();
        self.keys.encode(&mut out);
        out
    }

    /// Runs an internal command. `args` lacks its name.
    async fn ask(
        &self,
        shard: ShardId,
        command: &Command,
        args: &[&[u8]],
    ) -> Result<Reply<'static>, Failure> {
        send(self.host, shard, request(command, args)).await
    }
}

/// What follows a page: the cursor of the next page, or after the last page the source's encoded `Departure`.
enum Continuation {
    Cursor(Vec<u8>),
    Departure(Vec<u8>),
}

/// Reads the reply to [`PAGE`].
fn read_page(mut reply: Reply<'static>) -> Result<(Vec<u8>, Continuation), Failure> {
    let Reply::Array(parts) = &mut reply else {
        return Err(Failure::Reply(reply));
    };
    let (page, continuation) = match &mut parts[..] {
        [Reply::Bulk(page), Reply::Bulk(next)] => (page, Continuation::Cursor(next.to_vec())),
        [Reply::Bulk(page), Reply::Null, Reply::Bulk(departure)] => {
            (page, Continuation::Departure(departure.to_vec()))
        }
        _ => return Err(Failure::Reply(reply)),
    };
    Ok((std::mem::take(page).into_owned(), continuation))
}

/// A call of an internal command. `args` lacks its name.
fn request(command: &Command, args: &[&[u8]]) -> Commands {
    let args = [&[command.spec.name.as_bytes()], args].concat();
    Commands::at_once(command, base::Db::default(), &args)
}

async fn send(
    host: &impl Host,
    shard: ShardId,
    commands: Commands,
) -> Result<Reply<'static>, Failure> {
    let outcome = host.submit(shard, commands).await.outcome;
    let mut replies = outcome.map_err(Failure::Refused)?;
    Ok(replies.pop().unwrap_or(Reply::Null))
}

/// Like [`send`], and also returns `tag` and the request's latency.
async fn timed<T>(
    host: &impl Host,
    shard: ShardId,
    commands: Commands,
    tag: T,
) -> (T, Duration, Result<Reply<'static>, Failure>) {
    let start = host.monotonic();
    let reply = send(host, shard, commands).await;
    (tag, host.monotonic().saturating_sub(start), reply)
}
