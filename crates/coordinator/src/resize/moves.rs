//! Moves slots between shards while clients use them. `commands::cross::handover` has the part that runs on a shard. See ADR 34.
//!
//! A move goes batch by batch, and each batch is a transaction whose home is the target:
//! 1. A large batch is copied to the target while writes go on. Its size, and that of the pages in flight, follow the [`Pace`].
//! 2. The source locks the slots. Commands for them wait from here on.
//! 3. The keys, or what has changed since step 1, go to the target. The entry with the last of them is the commit.
//! 4. The source drops the slots, and sends the waiting commands to the target.
//!
//! The mover keeps nothing durable. If it dies, [`Recovery`](crate::Recovery) finishes or aborts its batch, and any node can
//! repeat the move.

mod pace;

use std::time::Duration;

use base::{KeyFilter, Rng, ShardId, SlotRange, Timestamp};
use commands::cross::handover::{
    self, ACCEPT, Batch, KEEP_SCRIPTS, LACKS_LIBRARIES, LACKS_MEMORY, LEAVE, LOCK_LOST, NONCE_MARK,
    PAGE, Pass, SCRIPTS, STAGE, SURVEY, Survey, numbers,
};
use commands::cross::protocol::{self, AWAIT, COMMIT, RELEASE, RENEW, RESOLVE};
use commands::cross::{Halt, Outcome};
use commands::libraries::ADVANCE;
use commands::{Command, Reply};
use keyspace::{PageCursor, TransactionId};
use shard::{Commands, Refusal};

use crate::cross::ask;
use crate::host::{InFlight, META, call};
use crate::{Host, libraries, refusals};
pub use pace::Pace;

/// After this many failed attempts in a row, the move returns the reason.
const ATTEMPTS_MAX: u32 = 4;
/// How long the lock outlives a dead mover, plus 1 ms for so many bytes of the batch. It doubles when a live mover has lost it.
const TIMEOUT_MS: u64 = 1500;
const BYTES_PER_MS: usize = 100_000;
/// A larger batch is one slot, so no later attempt can take less.
const LARGE_SLOT_BYTES: usize = 64 << 20;
/// How often an attempt waits for another transaction in vain, 500 ms each time.
const WAITS_MAX: u32 = 8;

/// An order to move slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// At least 1, and higher than that of any earlier move. A shard that has seen a later move refuses this one.
    pub number: u64,
    /// The owner of the slots.
    pub from: ShardId,
    /// Their new owner.
    pub to: ShardId,
    /// The slots.
    pub range: SlotRange,
}

/// What one call has moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// The number of keys.
    pub keys: u64,
    /// The size of their data.
    pub bytes: u64,
}

/// Moves these keys of the slots that the source still owns, and returns when it has dropped the last of them. Several nodes may do so at
/// once. `seed` is random.
///
/// # Errors
/// The reason, for people. Some batches may have moved; repeat the call to go on.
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
    /// By that transaction at the target, if it is known.
    Locked(Option<TransactionId>),
    Reply(Reply<'static>),
}

struct Mover<'h, H> {
    host: &'h H,
    order: Move,
    keys: &'h KeyFilter,
    pace: &'h mut Pace,
    rng: Rng,
    /// The target's epoch.
    epoch: u64,
    /// The failed attempts of the current batch.
    failures: u32,
    /// Those of them that outlived their timeout.
    expirations: u32,
    /// The pages that the current attempt has staged.
    staged: u64,
}

/// The last page of a pass, and the encoded departure.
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
                // The shard is suspended until a task that runs after this one.
                _ if source.leaving.iter().any(|id| id.home == from) => {
                    return Err(Failure::Locked(None));
                }
                // Another mover's, or one that recovery has yet to end.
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
                // Further attempts would only lock the slots and fill the target's log.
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

    /// A call finds a script that came with an earlier one at any shard, so these are copied only from a shard that is emptied.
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

    /// Moves one batch, and returns the number of its keys. `version` is the source's before the attempt.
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
        // Staged pages, perhaps those of a dead mover, would keep the memory from the target's clients and from a smaller batch.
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
        // SWAPDB spoils an early copy, so the last attempt does without.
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
                    // Without an answer, the next survey shows the lock until recovery has committed.
                    call(self.host, from, &COMMIT, &[&commit]).await;
                    return Ok(keys);
                }
                // Only the target knows whether the source may be released.
                Ok(None) => return Err(Failure::Refused(Refusal::Uncertain)),
                Err(failure) => failure,
            },
            Err(failure) => failure,
        };
        // A value that has changed much is copied whole again.
        self.pace.skips_early_pass = is_large
            && bytes > LARGE_SLOT_BYTES
            && matches!(&failure, Failure::Reply(reply) if *reply == LACKS_MEMORY);
        call(self.host, from, &RELEASE, &[&protocol::ids_argument([id])]).await;
        Err(failure)
    }

    /// Asks the target for the commit. Returns its time and the number of keys, or `None` if the outcome is unknown.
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

    /// Stages the pages of a pass, except the last one under the lock. It reads the next page while earlier ones are in flight, and
    /// the target refuses one that overtakes another.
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
                        (page, Behind::Cursor(next)) => {
                            self.pace.note_read(took);
                            cursor = Some(next);
                            page
                        }
                        (page, Behind::Departure(departure)) if is_locked => {
                            end = (page, departure);
                            continue;
                        }
                        (page, Behind::Departure(_)) => page,
                    },
                };
                let place = numbers([self.staged].into_iter().chain((!is_locked).then_some(1)));
                let stage = request(&STAGE, &[&name, &place, &page]);
                requests.push(timed(host, batch.id.home, stage, Some(page.len())));
                (self.staged, in_flight_bytes) = (self.staged + 1, in_flight_bytes + page.len());
            }
        }
    }

    /// Waits until a transaction is gone from a shard, or with `or_granted` until this mover's has its lock there.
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

/// What follows a page.
enum Behind {
    Cursor(Vec<u8>),
    Departure(Vec<u8>),
}

/// Reads the reply to [`PAGE`].
fn read_page(mut reply: Reply<'static>) -> Result<(Vec<u8>, Behind), Failure> {
    let Reply::Array(parts) = &mut reply else {
        return Err(Failure::Reply(reply));
    };
    let (page, behind) = match &mut parts[..] {
        [Reply::Bulk(page), Reply::Bulk(next)] => (page, Behind::Cursor(next.to_vec())),
        [Reply::Bulk(page), Reply::Null, Reply::Bulk(departure)] => {
            (page, Behind::Departure(departure.to_vec()))
        }
        _ => return Err(Failure::Reply(reply)),
    };
    Ok((std::mem::take(page).into_owned(), behind))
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

/// As [`send`], and returns `tag` and the time until the reply with it.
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

/// Asks a shard, and adopts its slot map on this node. With `batch_bytes` 0 the survey has scripts instead of a batch.
pub(crate) async fn survey(
    host: &impl Host,
    shard: ShardId,
    range: SlotRange,
    batch_bytes: usize,
) -> Result<Survey, Reply<'static>> {
    ask_survey(host, shard, &handover::survey_argument(range, batch_bytes)).await
}

async fn ask_survey(
    host: &impl Host,
    shard: ShardId,
    argument: &[u8],
) -> Result<Survey, Reply<'static>> {
    let reply = call(host, shard, &SURVEY, &[argument]).await;
    let survey = Survey::of(&reply).ok_or(reply)?;
    host.adopt_slots(&survey.slots);
    Ok(survey)
}
