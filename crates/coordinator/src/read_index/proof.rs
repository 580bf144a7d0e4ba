//! The proof that a local replica's state may answer a linearizable read. [`crate::reads`] lists the paths that use it.

use std::ops::Deref;

use base::{Clock, NodeId, ShardId, Timestamp};
use keyspace::{LogPosition, ShardState};
use node::ReadView;
use shard::TermReport;

use super::ReadIndex;

/// Evidence that a local replica has every write that was completed before some reads arrived.
///
/// Create it after the reads have arrived, pass it to [`ReadIndexes::confirm`](super::ReadIndexes::confirm) if it
/// [is pending](ReadProof::is_pending), and then [check](ReadProof::check) the replica's state against it.
pub(crate) struct ReadProof {
    pub(crate) shard: ShardId,
    /// `None` if this node leads.
    pub(super) leader: Option<NodeId>,
    /// The replica's position before the index was requested, if the reader depends on that earlier state.
    began: Option<LogPosition>,
    pub(super) stage: Stage,
}

#[derive(Default)]
pub(super) enum Stage {
    /// The voters have yet to confirm the report's term. A leader has its read index already, and a follower gets it in the leader's
    /// answer.
    Pending(TermReport, Option<ReadIndex>),
    /// A lease or a majority of the voters vouches for the index.
    Confirmed(ReadIndex),
    /// No confirmation has arrived.
    #[default]
    Failed,
}

impl ReadProof {
    /// A proof for a leader's view. A lease confirms it at once; without one it is pending. `None` if the replica does not lead.
    pub(crate) fn at_leader<K, C>(shard: ShardId, view: &ReadView<'_, K, C>) -> Option<ReadProof>
    where
        K: Deref<Target = ShardState>,
        C: Clock,
    {
        match ReadIndex::leased(view) {
            Some(index) => Some(ReadProof {
                shard,
                leader: None,
                began: view.position,
                stage: Stage::Confirmed(index),
            }),
            None => ReadProof::without_lease(shard, view),
        }
    }

    /// A pending proof for a leader's view. `None` if the replica does not lead.
    pub(crate) fn without_lease<K, C>(
        shard: ShardId,
        view: &ReadView<'_, K, C>,
    ) -> Option<ReadProof>
    where
        K: Deref<Target = ShardState>,
        C: Clock,
    {
        let report = view.report();
        let index = ReadIndex::unconfirmed(view, &report)?;
        Some(ReadProof {
            shard,
            leader: None,
            began: view.position,
            stage: Stage::Pending(report, Some(index)),
        })
    }

    /// A pending proof for a follower. `began` is the position of any earlier state that the reader depends on.
    pub(crate) fn at_follower(
        shard: ShardId,
        leader: NodeId,
        report: TermReport,
        began: Option<LogPosition>,
    ) -> ReadProof {
        ReadProof {
            shard,
            leader: Some(leader),
            began,
            stage: Stage::Pending(report, None),
        }
    }

    pub(crate) fn is_pending(&self) -> bool {
        matches!(self.stage, Stage::Pending(..))
    }

    /// Whether both proofs await the same confirmation.
    pub(crate) fn duplicates(&self, other: &ReadProof) -> bool {
        let (Stage::Pending(own, _), Stage::Pending(report, _)) = (&self.stage, &other.stage)
        else {
            return false;
        };
        self.shard == other.shard && own == report
    }

    /// Whether a lease or a majority has confirmed the read index. A follower may still have to apply it.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed_index().is_some()
    }

    /// The leader's time at the confirmed read index.
    pub(crate) fn confirmed_time(&self) -> Option<Timestamp> {
        self.confirmed_index().map(|index| index.now)
    }

    fn confirmed_index(&self) -> Option<ReadIndex> {
        match self.stage {
            Stage::Confirmed(index) => Some(index),
            Stage::Pending(..) | Stage::Failed => None,
        }
    }

    /// The confirmed read index, if the replica follows and may not have applied it.
    pub(super) fn awaited_index(&self) -> Option<u64> {
        let index = self.leader.and(self.confirmed_index())?.position.index;
        self.began
            .is_none_or(|it| it.index < index)
            .then_some(index)
    }

    /// Admits the replica's state for the reads, if the index is confirmed and the state has applied it.
    pub(crate) fn check<K: Deref<Target = ShardState>>(&self, state: K) -> Option<Fresh<K>> {
        let (wanted, own) = (self.confirmed_index()?, state.position?);
        let LogPosition { term, index } = wanted.position;
        // The terms must be equal: otherwise the replica's log may have diverged from the leader's or been replaced, and its index would
        // prove nothing.
        let is_fresh =
            own.term == term && own.index >= index && self.began.is_none_or(|it| it.term == term);
        is_fresh.then(|| Fresh {
            now: wanted.now.max(state.stamp()),
            has_advanced: self.began != Some(own),
            state,
        })
    }
}

/// A replica's state that may answer linearizable reads. Only [`ReadProof::check`] creates one.
pub(crate) struct Fresh<K> {
    state: K,
    /// The time by which reads judge expiry: the leader's at the read index, or the last entry's if that is later.
    pub(crate) now: Timestamp,
    /// The replica may have applied entries since the proof was created.
    pub(crate) has_advanced: bool,
}

impl<K: Deref<Target = ShardState>> Deref for Fresh<K> {
    type Target = ShardState;

    #[inline]
    fn deref(&self) -> &ShardState {
        &self.state
    }
}
