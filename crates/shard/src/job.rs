//! Work on the keyspace that takes too long for a turn. The driver runs it on another thread while Raft continues.

use base::{ShardId, Timestamp};
use engine::Reply;
use engine::watch::Watch;
use keyspace::{Discarded, ShardState};
use raft::eraftpb::Entry;

use crate::apply::{Batch, UNLIMITED, with_disk};
use crate::applying::Applying;
use crate::effects::Effects;
use crate::origins::Forwarded;
use crate::reads::{Attempted, Runner, attempt};
use crate::request::{Commands, Request};
use crate::trial::Trial;

/// A shard has at most one job at a time, and applies nothing else until it is done.
pub enum Job {
    /// Long reads. Other reads may use the keyspace meanwhile.
    Read(LongReads),
    /// The rest of a committed entry. The job needs exclusive use of the keyspace.
    Apply(Box<LongApply>),
    /// Runs or undoes a trial: the leader's run of a long script before it is logged. The job needs exclusive use of the keyspace.
    Trial(Box<Trial>),
    /// Does no work, and only returns the result of an earlier job that has read a damaged value. The keyspace stays locked during the turn
    /// between the two jobs. That turn quarantines the replica, so that it serves no more requests, before any other thread can read the
    /// keyspace.
    Release(Box<JobDone>),
}

/// The result of a [`Job`], for [`Shard::finish_job`](crate::Shard::finish_job).
pub struct JobDone(pub(crate) Done);

pub(crate) enum Done {
    Read(LongReadsDone),
    Apply(Box<LongApply>),
    Tried(Box<Trial>),
    /// A trial was undone.
    Undone(Vec<Discarded>),
    /// The job has found a damaged value, with this cause.
    Damaged(Box<JobDone>, String),
}

impl JobDone {
    /// Whether the keyspace holds the changes of an undecided trial, or of commands that have found a damaged value (one that cannot be
    /// read from the disk). Only the next job may use it then.
    pub fn is_open(&self) -> bool {
        matches!(&self.0, Done::Tried(trial) if trial.open.is_some())
            || matches!(self.0, Done::Damaged(..))
    }

    /// Runs a job that changes the keyspace.
    fn of(keyspace: &mut ShardState, job: impl FnOnce(&mut ShardState) -> JobDone) -> JobDone {
        let done = with_disk(keyspace, job);
        match &keyspace.tier.damage {
            Some(damage) => JobDone(Done::Damaged(Box::new(done), damage.cause.clone())),
            None => done,
        }
    }
}

impl Job {
    /// Runs the job on a keyspace that no other thread shares.
    pub fn run(self, keyspace: &mut ShardState) -> JobDone {
        match self {
            Job::Read(reads) => reads.run(keyspace),
            Job::Apply(entry) => entry.run(keyspace),
            Job::Trial(trial) => JobDone::of(keyspace, |keyspace| trial.run(keyspace)),
            Job::Release(done) => *done,
        }
    }
}

/// The rest of a committed entry that is partly applied.
pub struct LongApply {
    pub(crate) entry: Entry,
    pub(crate) batch: Batch,
    /// The entry's forwarded requests whose replies this replica must compute, in entry order and without their writes.
    pub(crate) forwarded: Vec<Forwarded<Commands>>,
    /// The entry's effects so far. They are held back until the entry is complete, so that no reply is sent before the entry's keyspace
    /// notifications.
    pub(crate) effects: Effects,
    /// The data size when the job began.
    pub(crate) data_bytes: usize,
}

impl LongApply {
    /// Describes the entry, which belongs to `shard`, for crash reports.
    pub fn applying(&self, shard: ShardId) -> Applying {
        self.batch.applying(shard, &self.entry.data)
    }

    /// Applies the remaining commands.
    pub fn run(self: Box<Self>, keyspace: &mut ShardState) -> JobDone {
        JobDone::of(keyspace, |keyspace| self.finish(keyspace))
    }

    fn finish(mut self: Box<Self>, keyspace: &mut ShardState) -> JobDone {
        let forwarded = self.forwarded.iter();
        let forwarded = forwarded.map(|(before, id, commands)| (*before, *id, commands));
        let (payload, mut allowance) = (&self.entry.data, UNLIMITED);
        let (batch, effects) = (&mut self.batch, &mut self.effects);
        batch
            .run(payload, forwarded, &mut allowance, keyspace, effects)
            .expect("the allowance is unlimited");
        JobDone(Done::Apply(self))
    }
}

/// Read-only requests that take too long for a turn.
pub struct LongReads {
    /// Each request with the time at which it judges expiry. The time of the last entry applies instead if that is later.
    requests: Vec<(Request, Timestamp)>,
    term: Option<u64>,
    random: u64,
    watch: Watch,
}

/// The results of [`LongReads`].
#[derive(Debug)]
pub(crate) struct LongReadsDone {
    pub(crate) answers: Vec<(Request, Attempted)>,
    /// The requests that have not run, because the replies to the others are large.
    pub(crate) rest: Vec<(Request, Timestamp)>,
    pub(crate) term: Option<u64>,
}

impl LongReads {
    /// The results are valid only if this replica still leads in `term`, which is `None` for stale reads. `random` seeds the commands'
    /// RNG.
    pub(crate) fn new(
        requests: Vec<(Request, Timestamp)>,
        term: Option<u64>,
        random: u64,
        watch: &Watch,
    ) -> LongReads {
        LongReads {
            requests,
            term,
            random,
            watch: watch.clone(),
        }
    }

    /// Runs the requests in order, until their replies reach a size limit.
    pub fn run(self, keyspace: &ShardState) -> JobDone {
        /// The replies of one job exceed this size by at most those of one request.
        const REPLY_BYTES: usize = 16 << 20;
        let (mut requests, mut answers, mut bytes) = (self.requests.into_iter(), Vec::new(), 0);
        while bytes < REPLY_BYTES
            && let Some((mut request, now)) = requests.next()
        {
            let now = now.max(keyspace.stamp());
            let attempted = attempt(
                &mut request.commands,
                keyspace,
                (now, self.random),
                Runner::Job(&self.watch),
            );
            bytes += match &attempted {
                Attempted::Done(replies, _) | Attempted::Damaged(replies) => {
                    replies.iter().map(Reply::memory_bytes).sum()
                }
                Attempted::Cold(fetches) => fetches.iter().map(|it| it.size_bytes()).sum(),
                Attempted::Blocks | Attempted::NoMemory => 0,
                Attempted::Long => unreachable!("a job has no allowance"),
            };
            answers.push((request, attempted));
        }
        JobDone(Done::Read(LongReadsDone {
            answers,
            rest: requests.collect(),
            term: self.term,
        }))
    }
}
