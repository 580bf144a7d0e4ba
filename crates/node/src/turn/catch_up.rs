//! The orders that replace a replica's state when it catches up by snapshot.

use base::ReplicaId;
use keyspace::{Eviction, ShardState};
use shard::SnapshotMeta;

use super::{Outputs, Outside, Turn};
use crate::transfer::Unloaded;

impl Turn {
    /// [`Order::Unload`](super::Order::Unload).
    pub(super) fn unload(
        &mut self,
        (replica, transfer): (ReplicaId, u64),
        meta: &SnapshotMeta,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        if let Some(shard) = self.shard.as_mut().filter(|it| it.replica() == replica)
            && let Some(position) =
                outside.write_keyspace(|it| shard.unload(meta, it, &mut self.effects))
        {
            out.unloaded = Some(Unloaded {
                replica,
                transfer,
                position,
                maxmemory: self
                    .settings
                    .as_ref()
                    .map_or(0, |it| Eviction::of(it).limit_bytes),
            });
        }
    }

    /// [`Order::Reload`](super::Order::Reload).
    pub(super) fn reload(
        &mut self,
        unloaded: Unloaded,
        state: ShardState,
        outside: &mut impl Outside,
    ) {
        let effects = &mut self.effects;
        match &mut self.shard {
            // Without a state it has no job, so the keyspace is free.
            Some(shard) if shard.replica() == unloaded.replica && !shard.has_state() => {
                outside.write_keyspace(|it| shard.reload(unloaded.position, state, it, effects));
            }
            _ => effects.replaced.push(state),
        }
    }
}
