//! The planner: a pure function from the unanswered commands of a pipeline to its next step.
//!
//! It has no host, clock or randomness. `plan/stories.txt` shows its plans for typical pipelines.
//! The plan is made one step at a time, because a step may stop early, and the slot map may change.

mod stretch;
#[cfg(test)]
mod tests;

use base::{ShardId, SlotMap};
use engine::transaction::{EXEC, WATCH};

use super::backoff::{BATCH_MIN, Backoff};
use super::contention::{Advice, Escalation, QUEUED_MIN};
use super::history::{History, Retry};
use crate::cross::batcher::member;
use crate::cross::scope::Scope;
use crate::cross::silence::Silence;
use crate::cross::{Call, Client, each};

/// The cost of a transaction, in requests to one shard.
const TRANSACTION_ROUNDS: usize = 3;
/// The most commands that queue for their locks together.
const QUEUED_MAX: usize = 4096;

/// How the next commands run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// One request to one shard, which takes one round.
    Request(ShardId, Request),
    /// A commit that the thread's connections [share](crate::cross::batcher): one round for reads, and two for writes. If `at_arbiter` is
    /// set, the commands join a batch of the *arbiter*: the leader of shard 0, which coordinates the commands on hot keys.
    Batch { writes: bool, at_arbiter: bool },
    /// A [transaction](crate::cross::transaction). If `queues` is set, it waits for its locks first. Otherwise it tries to commit without
    /// waiting.
    Transaction { of: Content, queues: bool },
    /// Requests to [each shard](crate::cross::each), without a transaction.
    EachShard(Fanout),
    /// The command is a write, and is refused because an earlier one met a full disk.
    Refuse,
    /// The command may have to block. The pipeline ends, and the front end passes the command again by itself.
    Block,
}

/// The form of a [`Step::Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Plain,
    /// The first commands of a request that had to be divided, because of a size limit or a full disk. They go to the leader even on a
    /// `READONLY` connection: a lagging follower could miss data that a write in the second part then removes.
    FirstPart,
    /// A long script, which the leader first runs outside the log (a *trial*), and logs only afterwards.
    Trial,
}

/// The commands of a [`Step::Transaction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// One command or EXEC, speculated if its data flows between shards. It is retried until it has a reply.
    Command,
    /// Commands with no data flow between shards. They are tried once.
    Plain,
    /// Scripts, or commands whose data flows between shards. They first run without effect on copies of their keys, which yields the writes
    /// to commit. They are tried once.
    Speculated,
    /// One command that keeps conflicting, together with such commands of the thread's other connections. It is tried once.
    Shared,
}

/// The commands of a [`Step::EachShard`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fanout {
    /// One command.
    Command,
    /// Several that load or look up scripts, in one request to each shard.
    ScriptCache,
    /// Several that do not depend on each other, at the same time.
    Concurrent,
    /// One change of function libraries, at shard 0 first.
    Libraries,
}

/// A step, and the number of commands that it takes.
pub(super) type Planned = (Step, usize);

/// Everything that the plan depends on.
#[derive(Clone, Copy)]
pub(super) struct Input<'i> {
    /// The number of answered commands.
    pub(super) position: usize,
    /// The unanswered commands, of which there is at least one, and their scopes.
    pub(super) calls: &'i [Call<'i>],
    pub(super) scopes: &'i [Scope],
    pub(super) has_blocking: bool,
    pub(super) slots: &'i SlotMap,
    pub(super) client: &'i Client,
    pub(super) history: &'i History,
    pub(super) advice: Advice,
    /// The shards that have not answered the thread's batches of reads, and of writes.
    pub(super) silent: [&'i Silence; 2],
}

/// Plans the next step. The first rule that applies wins.
///
/// The returned backoff also covers the commands that a rule has examined and rejected, so that planning stays linear in their number.
#[inline]
pub(super) fn next_step(input: Input<'_>) -> (Planned, Backoff) {
    let mut backoff = input.history.backoff;
    let planned = match input.runnable() {
        Err(forced) => forced,
        Ok(input) => (input.escalated())
            .or_else(|| input.fanout(&mut backoff))
            .or_else(|| stretch::speculated(&input, &mut backoff))
            .or_else(|| input.batch(&mut backoff))
            .or_else(|| input.plain_transaction(&mut backoff))
            .or_else(|| input.queue_of_many())
            .unwrap_or_else(|| input.single()),
    };
    (planned, backoff)
}

impl<'i> Input<'i> {
    /// Limits the input to the commands before the first one that may block or that a full disk refuses. Returns `Err` with the next step
    /// if only one step is possible.
    #[inline]
    fn runnable(mut self) -> Result<Input<'i>, Planned> {
        let trial = |shard| (Step::Request(shard, Request::Trial), 1);
        let (first, is_sole_shard) = (&self.calls[0], self.slots.shards() == 1);
        if let Some(Retry::First(shard, count)) = self.history.retry {
            let count = count.clamp(1, self.calls.len());
            return Err((Step::Request(shard, Request::FirstPart), count));
        }
        if self.has_blocking {
            self = self.first(self.before_blocking()?);
        }
        if self.history.is_disk_full {
            self = match self.calls.iter().take_while(|it| !it.is_write()).count() {
                // This is a read-only script that was encoded as a write. A `Trial` request sends it as a read, which a full disk does not
                // refuse.
                0 if is_sole_shard && first.is_logged_read() => return Err(trial(ShardId(0))),
                0 => return Err((Step::Refuse, 1)),
                reads => self.first(reads),
            };
        }
        match self.history.retry {
            // With one shard left, use that one: the shard that asked for the trial may have been removed since.
            Some(Retry::Trial(_)) if is_sole_shard => Err(trial(ShardId(0))),
            Some(Retry::Trial(shard)) if !first.is_logged_read() => Err(trial(shard)),
            _ => Ok(self),
        }
    }

    fn first(self, count: usize) -> Input<'i> {
        Input {
            calls: &self.calls[..count],
            scopes: &self.scopes[..count],
            ..self
        }
    }

    /// The number of commands before the first blocking one. Returns `Err` with the next step in two cases: the blocking command can share
    /// one request with the commands before it, or it is the next command and must go back to the front end.
    fn before_blocking(&self) -> Result<usize, Planned> {
        let (scopes, history) = (self.scopes, self.history);
        let is_blocking = |scope: &Scope| matches!(scope, Scope::Blocking(_));
        let Some(before) = scopes.iter().position(is_blocking) else {
            return Ok(scopes.len());
        };
        if let Scope::Blocking(Some(shard)) = scopes[before]
            && !(self.has_halted() || history.pops_go_alone || history.is_disk_full)
        {
            let is_there = |it: &&Scope| it.shard() == Some(shard) || **it == scopes[before];
            let count = scopes.iter().take_while(is_there).count();
            if count > before {
                return Err((Step::Request(shard, Request::Plain), count));
            }
        }
        (before > 0).then_some(before).ok_or((Step::Block, 0))
    }

    /// Whether a shard has already sent the next command back.
    fn has_halted(&self) -> bool {
        self.advice.has_waited || self.history.retry.is_some()
    }

    /// Whether the connection's reads may run in a log entry. That is not so under `READONLY`, which asks for local reads, or under
    /// `NO-TOUCH`, since a logged read updates the access times of its keys.
    fn may_log_reads(&self) -> bool {
        !self.client.stale && !self.client.no_touch
    }

    /// Whether the next commands may join a batch. A batch sends one request per shard for all its clients, so it cannot carry the options
    /// of one client.
    fn may_batch(&self) -> bool {
        self.may_log_reads()
            && self.client.caller.marks_writes.is_none()
            && self.position >= self.history.backoff.batches_from
    }

    /// The number of leading commands that are *plain*: a transaction can commit them without first running them on copies of their keys.
    fn plain(&self) -> usize {
        self.scopes.iter().take_while(|it| it.is_plain()).count()
    }

    /// A contended command goes to the arbiter or the shared queue, even if it is a read or has only one shard.
    #[inline]
    fn escalated(&self) -> Option<Planned> {
        let may_join = |_: &Escalation| !self.history.is_disk_full && self.may_batch();
        let escalation = self.advice.escalation.filter(may_join)?;
        let calls = self.calls.iter().zip(self.scopes);
        let (count, writes) = (calls.take(self.history.backoff.batch_window))
            .take_while(|(call, _)| call.command.id != WATCH.id)
            .map_while(|(call, scope)| member::admit(call, *scope, self.slots))
            .fold((0, false), |(count, any), writes| (count + 1, any | writes));
        match escalation {
            _ if count == 0 => None,
            Escalation::Arbiter => {
                let at_arbiter = true;
                Some((Step::Batch { writes, at_arbiter }, count))
            }
            // An EXEC cannot join the shared queue. A long pipeline queues with its own later commands instead; see `queue_of_many`.
            _ if self.calls[0].command.id == EXEC.id || self.plain() >= QUEUED_MIN => None,
            Escalation::SharedQueue => Some(transaction(Content::Shared, true, 1)),
        }
    }

    /// Groups consecutive commands that each go to all shards, so that they share their round trips.
    #[inline]
    fn fanout(&self, backoff: &mut Backoff) -> Option<Planned> {
        if self.scopes[0] == Scope::Each
            && self.position >= backoff.groups_from
            && let count @ 2.. = each::on_caches(self.calls)
        {
            backoff.groups_from = self.position + count;
            return Some((Step::EachShard(Fanout::ScriptCache), count));
        }
        let count = each::independent(self.calls, self.scopes);
        (count > 1).then_some((Step::EachShard(Fanout::Concurrent), count))
    }

    /// Commands join a batch if requests would take more rounds than it does.
    #[inline]
    fn batch(&self, backoff: &mut Backoff) -> Option<Planned> {
        if self.position < backoff.groups_from || !self.may_batch() {
            return None;
        }
        let (mut count, mut writes, mut rounds, mut last) = (0, false, 0, None);
        let mut meets_silent = false;
        for (call, scope) in self
            .calls
            .iter()
            .zip(self.scopes)
            .take(backoff.batch_window)
        {
            // A WATCH joins only behind a write. Otherwise it would turn a batch of reads into a commit, which costs more than a request of
            // its own.
            if call.command.id == WATCH.id && !writes {
                break;
            }
            let Some(is_write) = member::admit(call, *scope, self.slots) else {
                // A command that no batch takes would end this one early. If a transaction can take it, one transaction beats many short
                // batches.
                if count < BATCH_MIN && scope.is_plain() {
                    return None;
                }
                break;
            };
            // Stop at an unresponsive (*silent*) shard, where the batch would end anyway. Only the commands before it count towards
            // `rounds`.
            let silent = self.silent[usize::from(writes || is_write)];
            meets_silent = scope.shard().is_some_and(|it| silent.is_silent(it));
            if meets_silent {
                break;
            }
            rounds += match scope.shard() {
                Some(shard) => usize::from(last != Some(shard)),
                None => TRANSACTION_ROUNDS,
            };
            (count, writes, last) = (count + 1, writes | is_write, scope.shard());
        }
        if rounds > 1 + usize::from(writes) {
            let at_arbiter = false;
            return Some((Step::Batch { writes, at_arbiter }, count));
        }
        backoff.groups_from = self.position + count + usize::from(meets_silent);
        None
    }

    /// Commands that no batch takes form a transaction, if requests would take more rounds than it does.
    #[inline]
    fn plain_transaction(&self, backoff: &mut Backoff) -> Option<Planned> {
        if self.position < backoff.groups_from {
            return None;
        }
        let Input { calls, scopes, .. } = self.first(self.plain());
        backoff.groups_from = self.position + calls.len();
        let requests = scopes.chunk_by(|one, other| one.shard().is_some() && one == other);
        let rounds = requests.map(|it| it[0].shard().map_or(TRANSACTION_ROUNDS, |_| 1));
        let logs_reads = || calls.iter().any(Call::is_write) && !calls.iter().all(Call::is_write);
        let is_allowed = !(self.client.stale || self.client.no_touch && logs_reads());
        (is_allowed && rounds.sum::<usize>() > TRANSACTION_ROUNDS)
            .then(|| transaction(Content::Plain, false, calls.len()))
    }

    /// If a command that keeps conflicting must queue for its locks, many commands behind it join its transaction. Each would otherwise
    /// wait for its own turn in the queue.
    #[inline]
    fn queue_of_many(&self) -> Option<Planned> {
        (self.advice.may_queue_many && self.may_log_reads())
            .then(|| self.plain().min(QUEUED_MAX))
            .filter(|count| *count >= QUEUED_MIN)
            .map(|count| transaction(Content::Plain, true, count))
    }

    /// The next command runs by itself, or in one request with the following commands of its shard.
    #[inline]
    fn single(&self) -> Planned {
        let (call, scope) = (&self.calls[0], self.scopes[0]);
        let needs_transaction = self.advice.needs_locks || self.history.retry.is_some();
        if let Some(shard) = scope.shard().filter(|_| !needs_transaction) {
            let same = self
                .scopes
                .iter()
                .take_while(|it| it.shard() == Some(shard));
            return (Step::Request(shard, Request::Plain), same.count());
        }
        // A `READONLY` connection needs no transaction for a read across shards: each shard's part is read from a local replica.
        let is_stale_read = || {
            self.client.stale
                && !call.is_write()
                && each::route_of_parts(call, self.slots).is_some()
        };
        match scope {
            Scope::Libraries => (Step::EachShard(Fanout::Libraries), 1),
            _ if scope == Scope::Each || is_stale_read() => (Step::EachShard(Fanout::Command), 1),
            _ => transaction(Content::Command, self.advice.is_contended, 1),
        }
    }
}

fn transaction(of: Content, queues: bool, count: usize) -> Planned {
    (Step::Transaction { of, queues }, count)
}
