//! A replica drops its state before it loads a received snapshot, so that it never holds two copies (ADR 10).
//!
//! Its log and its own snapshot stay on disk. Without a state it votes, but does not campaign, apply or serve. While the load runs,
//! its log and commit index are frozen, so Raft still accepts the snapshot afterwards, whoever leads by then. If the load fails, the
//! driver rebuilds the dropped state from the disk.

use keyspace::{LogPosition, ShardState};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Shard;
use crate::check::Check;
use crate::effects::Effects;
use crate::snapshot::SnapshotMeta;

/// A state that was dropped.
#[derive(Clone, Copy)]
pub(super) struct Unloaded {
    position: LogPosition,
    /// Whether a received snapshot is being loaded.
    is_frozen: bool,
}

impl Shard {
    /// False from [`Shard::unload`] until a snapshot or [`Shard::reload`] brings a state.
    #[inline]
    pub fn has_state(&self) -> bool {
        self.unloaded.is_none()
    }

    /// Drops the state in favour of a snapshot that was received, and returns its position. [`Shard::install`] or
    /// [`Shard::incoming_failed`] must follow. Returns `None`, and keeps the state, if the snapshot is of no use any more.
    ///
    /// No job may be outstanding.
    pub fn unload(
        &mut self,
        snapshot: &SnapshotMeta,
        keyspace: &mut ShardState,
        effects: &mut Effects,
    ) -> Option<LogPosition> {
        let is_needed = self.incoming().is_some()
            && !self.has_entry(snapshot.index, snapshot.term)
            && snapshot.membership.get(self.config.replica).is_some();
        let is_in_use = self.replicates() || self.has_trial() || self.tail.is_forked();
        if !is_needed || is_in_use || self.is_installing() {
            self.incoming_failed();
            return None;
        }
        if self.raft.raft.state != StateRole::Follower {
            let term = self.term();
            self.raft.raft.become_follower(term, 0);
        }
        let position = match self.unloaded {
            Some(unloaded) => unloaded.position,
            None => {
                let index = self.applied;
                let term = raft::Storage::term(self.raft.store(), index)
                    .expect("the applied entry's term is kept");
                self.refuse_reads(self.not_leader(), effects);
                self.check = Check::default();
                effects.replaced.push(keyspace.take());
                LogPosition { term, index }
            }
        };
        self.unloaded = Some(Unloaded {
            position,
            is_frozen: true,
        });
        Some(position)
    }

    /// Takes back the state that was dropped at `position`, unless a snapshot is replacing it.
    pub fn reload(
        &mut self,
        position: LogPosition,
        mut state: ShardState,
        keyspace: &mut ShardState,
        effects: &mut Effects,
    ) {
        let is_awaited = |it: &mut Unloaded| it.position == position && !it.is_frozen;
        if !self.is_installing() && self.unloaded.take_if(is_awaited).is_some() {
            state.events.want(keyspace.events.wanted());
            state.position = self.readable_position();
            std::mem::swap(keyspace, &mut state);
        }
        effects.replaced.push(state);
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.unloaded.is_some_and(|it| it.is_frozen)
    }

    pub(super) fn unfreeze(&mut self) {
        if let Some(unloaded) = &mut self.unloaded {
            unloaded.is_frozen = false;
        }
    }

    /// Keeps an incoming message from changing a frozen log. True if it must be dropped.
    pub(super) fn intercept_if_frozen(&self, message: &mut Message) -> bool {
        if !self.is_frozen() {
            return false;
        }
        message.commit = message.commit.min(self.committed());
        matches!(
            message.get_msg_type(),
            MessageType::MsgAppend | MessageType::MsgSnapshot
        )
    }
}
