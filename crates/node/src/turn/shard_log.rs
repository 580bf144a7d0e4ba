//! One shard's use of the node's log: it appends the replica's records, and tracks them until they are durable.

use std::collections::VecDeque;

use base::{ReplicaId, ShardId};
use shard::{Effects, Mark, Priority, Refusal, Request, Shard};
use wal::{Body, Record, WalError};

use super::{Environment, Outputs};
use crate::log::LogNumber;

/// A leader may have sent this much before it learns that a follower's disk is full.
const IN_FLIGHT_BYTES: usize = 4 << 20;

/// The log is damaged, or an entry cannot be applied. The driver was notified, and the shard does nothing until the process ends.
pub(super) struct LogFailed;

#[derive(Default)]
pub(super) struct ShardLog {
    state: State,
    /// The appends that are not known to be durable, oldest first.
    unpersisted: VecDeque<Unpersisted>,
    /// Destroyed replicas whose [`Body::Forget`] records are not appended yet.
    forgotten: Vec<ReplicaId>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// The disk is full. The refused records wait in the effects, and so do all later ones.
    Full,
    /// See [`LogFailed`].
    Failed,
}

struct Unpersisted {
    number: LogNumber,
    mark: Option<Mark>,
    forgotten: Vec<ReplicaId>,
}

impl ShardLog {
    /// Whether the log accepted the last append.
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.state == State::Open
    }

    #[inline]
    pub(super) fn has_failed(&self) -> bool {
        self.state == State::Failed
    }

    /// The oldest append that is not known to be durable.
    #[inline]
    pub(super) fn awaited(&self) -> Option<LogNumber> {
        let first = self.unpersisted.front()?;
        (!self.has_failed()).then_some(first.number)
    }

    /// Whether a leader may propose that many bytes: its own log has space for them, and so has a majority.
    pub(super) fn admits(
        &self,
        bytes: usize,
        priority: Priority,
        shard: &Shard,
        env: &impl Environment,
    ) -> bool {
        self.is_open() && env.has_space(bytes, priority) && shard.others_take(priority)
    }

    /// Refuses the writes that a full disk has no space for, those of the lowest priority first. `size` bounds their total size.
    pub(super) fn refuse_without_space(
        &self,
        writes: &mut Vec<Request>,
        size: usize,
        shard: &Shard,
        effects: &mut Effects,
        env: &mut impl Environment,
    ) {
        if self.admits(size, Priority::Data, shard, env) {
            return;
        }
        let mut ranked: Vec<_> = env.read_keyspace(|keyspace| {
            let rank = |request: Request| (request.commands.priority(keyspace), request);
            writes.drain(..).map(rank).collect()
        });
        let admits = |bytes, priority| self.admits(bytes, priority, shard, env);
        // A write that exceeds the free space by itself is no reason to refuse the others.
        let is_too_large = |(priority, request): &mut (Priority, Request)| {
            !admits(request.commands.size_bytes(), *priority)
        };
        let mut refused: Vec<_> = ranked.extract_if(.., is_too_large).collect();
        for lowest in Priority::ALL {
            let sizes = ranked.iter().map(|(_, it)| it.commands.size_bytes());
            if !admits(sizes.sum(), lowest) {
                refused.extend(ranked.extract_if(.., |(priority, _)| *priority == lowest));
            }
        }
        writes.extend(ranked.into_iter().map(|(_, request)| request));
        let refused = refused.into_iter().map(|(_, request)| request).collect();
        Shard::refuse(refused, Refusal::DiskFull, effects);
    }

    /// Ends the process if the replica cannot apply its log.
    #[inline]
    pub(super) fn check_replica(
        &mut self,
        shard: &mut Shard,
        env: &mut impl Environment,
    ) -> Result<(), LogFailed> {
        let Some(failure) = shard.take_failure() else {
            return Ok(());
        };
        let (shard, source) = (shard.id().0, Box::new(failure));
        Err(self.fail(&WalError::Apply { shard, source }, env))
    }

    fn fail(&mut self, failure: &WalError, env: &mut impl Environment) -> LogFailed {
        self.state = State::Failed;
        env.fail(failure);
        LogFailed
    }

    /// Appends the pending records. Returns false if the disk has no space for them.
    #[inline]
    pub(super) fn append(
        &mut self,
        shard: Option<&mut Shard>,
        effects: &mut Effects,
        env: &mut impl Environment,
    ) -> Result<bool, LogFailed> {
        let (mut number, mut is_durable) = match env.append(&mut effects.records) {
            Ok(appended) => appended,
            Err(WalError::NoSpace { .. }) => {
                self.state = State::Full;
                return Ok(false);
            }
            Err(failure) => return Err(self.fail(&failure, env)),
        };
        if std::mem::take(&mut effects.must_sync) {
            (number, is_durable) = (env.request_sync(), false);
        }
        // Records count as persisted in order, so these wait for an earlier sync.
        is_durable &= self.unpersisted.is_empty();
        self.state = State::Open;
        let unpersisted = Unpersisted {
            number,
            mark: effects.mark.take(),
            forgotten: std::mem::take(&mut self.forgotten),
        };
        match (is_durable, unpersisted.mark, shard) {
            (true, Some(mark), Some(shard)) if unpersisted.forgotten.is_empty() => {
                shard.persisted(mark);
            }
            _ => self.unpersisted.push_back(unpersisted),
        }
        Ok(true)
    }

    /// Reports the appends up to `durable` to the replica, and the destroyed replicas among them to the driver.
    #[inline]
    pub(super) fn note_durable(
        &mut self,
        durable: LogNumber,
        shard: Option<&mut Shard>,
        out: &mut Outputs,
    ) {
        let mut persisted = None;
        while let Some(first) = self.unpersisted.pop_front_if(|it| it.number <= durable) {
            persisted = first.mark.or(persisted);
            out.destroyed.extend(first.forgotten);
        }
        if let (Some(mark), Some(shard)) = (persisted, shard) {
            shard.persisted(mark);
        }
    }

    /// Queues the record that removes a destroyed replica from the log.
    pub(super) fn forget(&mut self, shard: ShardId, replica: ReplicaId, effects: &mut Effects) {
        // A mark acknowledges a replica's records as persisted. Clear those of the destroyed replica, so that its successor does not get
        // them.
        effects.mark = None;
        for unpersisted in &mut self.unpersisted {
            unpersisted.mark = None;
        }
        // If the log is full, drop the destroyed replica's unwritten records. They would delay the `Forget` record, which frees space.
        if self.state == State::Full && self.forgotten.is_empty() {
            effects.records.clear(0);
        }
        let body = Body::Forget;
        effects.records.push(&Record {
            shard,
            replica,
            body,
        });
        effects.must_sync = true;
        self.forgotten.push(replica);
    }
}

/// Reports to the replica whether the disk is full, and the lowest priority that it still has space for.
#[inline]
pub(super) fn report_space(shard: &mut Shard, env: &impl Environment) {
    let is_full = env.is_full();
    let lowest = if !is_full || env.has_space(IN_FLIGHT_BYTES, Priority::Freeing) {
        Priority::Data
    } else if env.has_space(0, Priority::Freeing) {
        Priority::Freeing
    } else {
        Priority::Recovery
    };
    shard.note_disk(is_full, lowest);
}
