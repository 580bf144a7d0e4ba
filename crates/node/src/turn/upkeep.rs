//! The entries that a leader proposes on its own after a tick: sweeps of expired keys, and settings that the shard has missed.
//!
//! The node that changes the cluster's settings sends those that affect data to every shard, and waits for them. If that fails,
//! because the node went down or the shard had no leader, the leader proposes them once the shard has lacked them at two ticks in a row.

use std::sync::Arc;

use base::ShardId;
use engine::settings::ADOPT;
use keyspace::{Eviction, Settings};
use shard::{Commands, Effects, Priority, Shard};

use super::Environment;
use super::environment::Context;
use super::shard_log::ShardLog;

/// This shard always has the newest settings, because they are decided in its log.
const META: ShardId = ShardId(0);

#[derive(Default)]
pub(super) struct Upkeep {
    /// There was a tick whose upkeep is not done. A job that applies entries delays it.
    is_due: bool,
    /// Expired keys may be left to sweep.
    is_sweeping: bool,
    /// The data-related part of the newest settings that this node knows.
    settings: Option<Arc<Settings>>,
    /// The version of those settings (`Settings::data_version`) at the last tick.
    version_at_tick: u64,
}

impl Upkeep {
    /// Returns whether the upkeep runs in this turn. It then stays due until [`Upkeep::finish`].
    #[inline]
    pub(super) fn begin(&mut self, tick: bool, shard: Option<&Shard>) -> bool {
        self.is_due |= tick;
        let runs = self.is_due && !shard.is_some_and(Shard::is_applying);
        if runs {
            // A long apply has delayed the upkeep to a turn without a tick, so `wants_sweep` must be told to look for expired keys.
            self.is_sweeping |= !tick;
        }
        runs
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Returns whether the upkeep was due.
    #[inline]
    pub(super) fn finish(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }

    /// Each tick looks for expired keys. From then on, sweeps of a limited size follow each other until no such key is left.
    #[inline]
    pub(super) fn wants_sweep(&self, tick: bool) -> bool {
        tick || self.is_sweeping
    }

    /// Proposes an entry that only sweeps, if keys have expired. Returns whether it did.
    pub(super) fn sweep(
        &mut self,
        shard: &mut Shard,
        log: &ShardLog,
        effects: &mut Effects,
        cx: &mut Context<'_, impl Environment>,
    ) -> bool {
        if !log.admits(0, Priority::Freeing, shard, cx.env) {
            return false;
        }
        let now = cx.now();
        self.is_sweeping = cx.env.read_keyspace(|state| shard.wants_sweep(state, now));
        if self.is_sweeping {
            shard.propose(now, cx.env.draw(), Vec::new(), |_| None, effects);
        }
        self.is_sweeping
    }

    pub(super) fn stop_sweeping(&mut self) {
        self.is_sweeping = false;
    }

    pub(super) fn set_settings(&mut self, settings: Arc<Settings>) {
        self.settings = Some(settings);
    }

    /// `maxmemory` in the newest settings that this node knows.
    pub(super) fn maxmemory(&self) -> usize {
        (self.settings.as_ref()).map_or(0, |it| Eviction::of(it).limit_bytes)
    }

    /// On a leader, proposes the node's settings if the shard lacks the version that the node had at the previous tick.
    pub(super) fn adopt_settings(
        &mut self,
        shard: &mut Shard,
        log: &ShardLog,
        effects: &mut Effects,
        cx: &mut Context<'_, impl Environment>,
    ) {
        let Some(settings) = self.settings.as_ref().filter(|_| shard.is_leader()) else {
            return;
        };
        if !log.admits(0, Priority::Freeing, shard, cx.env) || shard.id() == META {
            return;
        }
        // Wait one tick, because the node that changed the settings normally sends the change itself, which is much smaller than the
        // full settings.
        let version = std::mem::replace(&mut self.version_at_tick, settings.data_version());
        if cx
            .env
            .read_keyspace(|state| state.settings().data_version() < version)
        {
            let mut encoded = Vec::new();
            settings.encode(&mut encoded);
            let mut commands = Commands::default();
            let args = [ADOPT.spec.name.as_bytes(), &encoded];
            commands.push(&ADOPT, base::Db::default(), &args);
            let now = cx.now();
            shard.propose_own(now, cx.env.draw(), &commands, effects);
        }
    }
}
