//! The outcomes of a pipeline's earlier steps, as far as they affect the plan of the next one.

use base::ShardId;

use super::backoff::Backoff;
use super::contention::Contention;

/// How a shard has asked for the next command to be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    /// In a request of only this many commands.
    First(ShardId, usize),
    /// Alone, as a *trial*: the leader runs the script before it logs it, because it needs more interpreter steps than a log entry allows.
    Trial(ShardId),
    /// In a transaction: a script needs keys of other shards.
    Transaction,
}

/// The record of a pipeline's earlier steps. The steps write it, and the planner reads it.
#[derive(Default)]
pub(super) struct History {
    pub(super) retry: Option<Retry>,
    /// A write has met a full disk. Later writes are refused too, while reads go on.
    pub(super) is_disk_full: bool,
    /// Blocking commands no longer share a request with their neighbours, because a leader has refused such a request, as it does when
    /// other clients already wait for the same keys.
    pub(super) pops_go_alone: bool,
    pub(super) contention: Contention,
    pub(super) backoff: Backoff,
}

impl History {
    /// Forgets the attempts of a command that now has its reply.
    #[inline]
    pub(super) fn on_progress(&mut self) {
        self.retry = None;
        self.contention.on_progress();
    }

    /// Adjusts the positions after a paused pipeline has dropped its first `count` commands.
    pub(super) fn drop_first(&mut self, count: usize) {
        self.pops_go_alone = false;
        self.contention.drop_first(count);
        self.backoff.drop_first(count);
    }
}
