//! The front ends' access to what this node knows of its cluster: the settings, format, members and slot map ([`node::KnownSettings`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use base::{Format, NodeId, SlotMap};
use keyspace::Settings;

use crate::store::Store;

impl Store {
    /// The format that the cluster uses. Commands and settings of a later one must be refused, because some node would not understand them.
    pub fn format(&self) -> Format {
        self.known.format()
    }

    /// Whether the settings, and with them the users and passwords, have been read from a cluster map.
    pub fn knows_settings(&self) -> bool {
        self.known.has_map()
    }

    /// From the newest cluster map: the secret by which members authenticate to each other, if the cluster has one, and their ids.
    pub fn members(&self) -> (Option<cluster_map::ClusterKey>, Arc<BTreeSet<NodeId>>) {
        self.known.members()
    }

    /// The owners of the slots, as far as this node knows them.
    pub fn slot_map(&self) -> SlotMap {
        self.known.slots.get()
    }

    /// The newest settings that this node knows.
    pub fn settings(&self) -> Arc<Settings> {
        self.known.get()
    }

    /// The version of the cluster's current settings, if this node leads shard 0 and therefore knows it.
    pub fn current_settings_version(&self) -> Option<u64> {
        self.leads(0).then(|| {
            // Ask the replica of shard 0 too: it applies a change a moment before `self.settings()` reflects it.
            let applied = self
                .read_for_status(0)
                .map(|view| view.settings().version());
            self.settings().version().max(applied.unwrap_or(0))
        })
    }

    /// Calls `follow` with the current settings, and later with all newer ones, on any thread. It must be quick, and must not call back
    /// into the settings.
    pub fn set_settings_follower(&self, follow: impl Fn(&Arc<Settings>) + Send + Sync + 'static) {
        self.known.set_listener(follow);
    }

    /// Adopts settings that shard 0 has committed, if they are newer than the known ones.
    pub fn hear_settings(&self, settings: Settings) {
        if self.known.adopt(settings) {
            self.known.order_shards(&mut self.driver());
        }
    }
}
