//! How a shard comes by settings that it was not told.
//!
//! Whoever changes the settings of the cluster tells every shard what matters to its data, and waits for that. If it cannot, for
//! it has gone or the shard had no leader, the leader finds at its next tick that its shard lacks what this node knows.

use std::sync::Arc;

use base::ShardId;
use commands::settings::ADOPT;
use keyspace::{Eviction, Settings};
use shard::{Commands, Priority};

use super::outside::TurnClock;
use super::{Outside, Turn};

/// Has all settings, for they are decided there.
const META: ShardId = ShardId(0);

impl Turn {
    pub(super) fn note_settings(&mut self, settings: Arc<Settings>) {
        // A node that has no state yet needs it to load its first snapshot.
        self.memory
            .node
            .set_maxmemory(Eviction::of(&settings).limit_bytes);
        self.settings = Some(settings);
    }

    pub(super) fn adopt_settings(&mut self, clock: &mut TurnClock, outside: &mut impl Outside) {
        let shard = self.shard.as_mut().filter(|shard| shard.is_leader());
        let (Some(settings), Some(shard)) = (&self.settings, shard) else {
            return;
        };
        let may_propose = self.log_state.admits(0, Priority::Freeing, shard, outside);
        if self.config.shard == META || !may_propose {
            return;
        }
        let version = settings.data_version();
        let has_them =
            outside.read_keyspace(|keyspace| keyspace.settings().data_version() >= version);
        if !has_them {
            let mut encoded = Vec::new();
            settings.encode(&mut encoded);
            let mut commands = Commands::default();
            let args = [ADOPT.spec.name.as_bytes(), &encoded];
            commands.push(&ADOPT, base::Db::default(), &args);
            let now = clock.now(outside);
            shard.propose_own(now, outside.draw(), &commands, &mut self.effects);
        }
    }
}
