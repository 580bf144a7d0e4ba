//! The front ends' access to [`node::KnownSettings`].

use std::collections::BTreeSet;
use std::sync::Arc;

use base::{Format, NodeId, SlotMap};
use keyspace::Settings;

use crate::store::Store;

impl Store {
    /// See [`node::KnownSettings::format`].
    pub fn format(&self) -> Format {
        self.known.format()
    }

    /// See [`node::KnownSettings::has_map`].
    pub fn knows_settings(&self) -> bool {
        self.known.has_map()
    }

    /// See [`node::KnownSettings::members`].
    pub fn members(&self) -> (Option<meta::ClusterKey>, Arc<BTreeSet<NodeId>>) {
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
            // The replica has a change a moment before the node adopts it.
            let applied = self
                .read_for_status(0)
                .map(|view| view.settings().version());
            self.settings().version().max(applied.unwrap_or(0))
        })
    }

    /// See [`node::KnownSettings::set_listener`].
    pub fn set_settings_follower(&self, follow: impl Fn(&Arc<Settings>) + Send + Sync + 'static) {
        self.known.set_listener(follow);
    }

    /// Settings that shard 0 has decided on.
    pub fn hear_settings(&self, settings: Settings) {
        if self.known.adopt(settings) {
            self.known.order_shards(&mut self.driver());
        }
    }
}
