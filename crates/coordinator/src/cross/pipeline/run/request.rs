//! Sends a [request step](crate::cross::pipeline::plan::Step::Request) to its shard.
//!
//! A blocking command that finds an element shares the request of its neighbours. A [`FINDS`] check precedes it in the log, and halts the
//! rest of the request if the command would have to wait.

use base::ShardId;
use engine::Reply;
use engine::blocking::{FINDS, Wait, found_nothing};
use engine::cross::{self, Halt};
use engine::messages::QUEUED;
use engine::transaction::{EXEC, WATCH};
use shard::{Commands, Refusal};

use super::{End, Run, written};
use crate::cross::pipeline::YIELD;
use crate::cross::pipeline::history::Retry;
use crate::cross::pipeline::plan::Request;
use crate::cross::{Call, TransactionHost};

/// If a single write is larger than this, its request refers to the pipeline's buffer instead of keeping a copy.
const SHARED_BYTES: usize = 1 << 20;

/// The commands that a request has besides those of the client.
struct Extras {
    /// The number of leading commands that check the slot map and the locks.
    guards: usize,
    /// The positions of the calls that a [`FINDS`] precedes.
    checked: Vec<usize>,
}

impl<H: TransactionHost> Run<'_, '_, H> {
    /// Sends commands of one shard, and takes their replies up to the first one that halted.
    pub(super) async fn request(
        &mut self,
        calls: &[Call<'_>],
        shard: ShardId,
        form: Request,
    ) -> Result<(), End> {
        self.history.retry = None;
        self.context.needs_leader |= form == Request::FirstPart;
        // A trial runs a long script at the leader before it is logged. Skip it if the client has timed out and left, or each of that
        // client's retries would block the shard again. A stopping node skips it too, since it cannot end a trial on another node.
        if form == Request::Trial
            && (self.context.client().hang_up.has_given_up() || self.context.host.is_stopping())
        {
            return Err(End::Refused(Refusal::Unreachable, 1));
        }
        let (commands, Extras { guards, checked }) = self.encode(calls, shard, form);
        let mut replies = match self.context.host.submit(shard, commands).await.outcome {
            Ok(replies) => replies,
            Err(Refusal::DiskFull) if self.divides_for_full_disk(calls, shard) => return Ok(()),
            Err(refusal) => return Err(End::Refused(refusal, calls.len())),
        };
        let writes = || calls.iter().any(Call::is_write);
        if !self.context.client().stale {
            self.context.host.batcher().note_answer(shard, writes());
        }
        let is_whole = replies.len() == guards + checked.len() + calls.len();
        let halt = Halt::split_off(&mut replies);
        let must_block = self.has_blocking && strip_checks(&mut replies, guards, &checked, calls);
        if !checked.is_empty() && replies.is_empty() && halt == Some(Halt::Again) {
            self.history.pops_go_alone = true;
            return Ok(());
        }
        let done = replies.len().saturating_sub(guards);
        self.answer(replies.into_iter().skip(guards));
        let rest = calls.len().saturating_sub(done);
        self.history.retry = match halt {
            _ if must_block => return Err(End::MustBlock),
            Some(Halt::Again) if writes() => {
                if done > 0 && !self.has_blocking {
                    self.context.host.sleep(YIELD).await;
                }
                return Err(End::Paused);
            }
            None if !is_whole && writes() => return Err(End::TooLarge),
            // Reads that have no reply are sent again.
            None | Some(Halt::Again) => None,
            Some(Halt::Divide(count)) if rest > 1 => Some(Retry::First(shard, count.min(rest - 1))),
            Some(Halt::Foreign) => Some(Retry::Transaction),
            Some(Halt::Slow) => Some(Retry::Trial(shard)),
            Some(halt) => {
                let followed = self.context.follow(shard, &halt).await;
                if !followed.map_err(|refusal| End::Refused(refusal, 1))? {
                    self.history.contention.on_lock_wait();
                }
                None
            }
        };
        Ok(())
    }

    #[inline]
    fn encode(&mut self, calls: &[Call<'_>], shard: ShardId, form: Request) -> (Commands, Extras) {
        let (context, first, is_trial) = (&mut *self.context, &calls[0], form == Request::Trial);
        let (mut commands, mut checked) = (Commands::default(), Vec::new());
        let read = is_trial.then(|| engine::unlogged_script(first.command, &first.args));
        if let Some((command, args)) = read.flatten() {
            commands.push(command, first.db, &args);
        } else if self.has_blocking {
            checked = push_checked(&mut commands, calls);
        } else {
            let push = |call: &Call<'_>| commands.push_at_once(call.command, call.db, &call.args);
            calls.iter().for_each(push);
        }
        if commands.has_writes() {
            context.written.push(shard);
        }
        let guards = if is_trial && first.command.id == EXEC.id {
            // Send no `GUARD` (the command that lets a request run up to its first halt): the EXEC then halts as a whole if there are other
            // shards or any locks. It must not run in part, with one of its scripts halted.
            context.client().attach(&mut commands, true);
            0
        } else if is_trial && !commands.has_writes() {
            // A read-only script is sent as a plain read. It may read undeclared keys in any slot, so the shard must first check the slot
            // map.
            commands.expect(&cross::belief(&context.slots, shard));
            context.attach(&mut commands, shard);
            1
        } else {
            usize::from(context.attach(&mut commands, shard))
        };
        if is_trial && commands.has_writes() {
            commands.set_trial();
        }
        if calls.len() == 1 && guards == 0 && first.bytes.len() > SHARED_BYTES && first.is_write() {
            commands.share_writes(self.bytes.slice_ref(first.bytes));
        }
        (commands, Extras { guards, checked })
    }

    /// Handles a request that a full disk has refused. Pops, publishes, `WATCH` and read-only scripts may still succeed in a request of
    /// their own. Returns whether the request has one of them, and is therefore retried in parts.
    fn divides_for_full_disk(&mut self, calls: &[Call<'_>], shard: ShardId) -> bool {
        if self.has_blocking && calls.iter().any(is_blocking) {
            self.history.pops_go_alone = true;
            return true;
        }
        let divides = |call: &Call<'_>| {
            call.flattened().any(|it| it.command.id == QUEUED.id)
                || call.command.id == WATCH.id
                || call.is_logged_read()
        };
        let before = calls.iter().position(divides).filter(|_| calls.len() > 1);
        self.history.retry = before.map(|before| match calls[0].is_logged_read() {
            true => Retry::Trial(shard),
            false => Retry::First(shard, before),
        });
        before.is_some()
    }
}

fn is_blocking(call: &Call<'_>) -> bool {
    Wait::of(call.command, &call.args).is_some()
}

/// Adds the calls, with a [`FINDS`] before each blocking one that is or precedes a write. Returns the positions of those calls.
fn push_checked(commands: &mut Commands, calls: &[Call<'_>]) -> Vec<usize> {
    let (writes_end, mut checked) = (written(calls), Vec::new());
    for (position, call) in calls.iter().enumerate() {
        if position < writes_end && is_blocking(call) {
            let args = [&[FINDS.spec.name.as_bytes()], &call.args[..]].concat();
            commands.push(&FINDS, call.db, &args);
            checked.push(position);
        }
        commands.push_at_once(call.command, call.db, &call.args);
    }
    checked
}

/// Removes the replies to the `FINDS` checks from `replies`, which begins with the replies to the `guards` and ends before the first halt.
/// `checked` has the positions of the calls that follow a check. Returns whether the first command without a reply must block.
fn strip_checks(
    replies: &mut Vec<Reply<'static>>,
    guards: usize,
    checked: &[usize],
    calls: &[Call<'_>],
) -> bool {
    if replies.len() < guards {
        return false;
    }
    let mut rest = replies.split_off(guards).into_iter();
    let mut checked = checked.iter().peekable();
    for (position, call) in calls.iter().enumerate() {
        let is_checked = checked.next_if_eq(&&position).is_some();
        if is_checked && rest.next().is_none() {
            return true;
        }
        match rest.next() {
            // This blocking read has found nothing, and must block. Only reads follow it, so their replies can be dropped, and they run
            // again later.
            Some(reply)
                if !is_checked
                    && !call.is_write()
                    && found_nothing(&reply)
                    && is_blocking(call) =>
            {
                return true;
            }
            Some(reply) => replies.push(reply),
            None => break,
        }
    }
    false
}
