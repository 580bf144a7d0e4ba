//! The cluster's settings and format as this node knows them.
//!
//! Shard 0 decides them and the map brings them to all nodes. The node that changes them also sends them to the others at
//! once. However they arrive, older ones never replace newer ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use base::{Format, NodeId, ShardId, lock};
use cluster_map::{ClusterKey, ClusterMap, Role};
use keyspace::Settings;
use tracing::{debug, warn};

use crate::dispatch::Driver;
use crate::slots::KnownSlots;
use crate::turn::{BusyThreshold, Order};

/// The newest settings and cluster layout that this node knows, shared by all threads.
#[derive(Default)]
pub struct KnownSettings {
    /// The owners of the slots.
    pub slots: KnownSlots,
    settings: Mutex<Arc<Settings>>,
    listener: OnceLock<Listener>,
    /// The number of the format in use; 0 without a map.
    format: AtomicU8,
    has_map: AtomicBool,
    /// The newest map has one node.
    is_alone: AtomicBool,
    /// The cluster was bootstrapped in a format that had no `BUSY` replies. So by default, its clients still wait for a long script.
    is_upgraded: AtomicBool,
    /// The number of shards in the low [`SHARD_BITS`], and above them the version of the resize that set it.
    shards: AtomicU64,
    /// The epoch of the newest map, and the nodes of each shard's voters in it.
    voters: Mutex<(u64, Vec<Vec<NodeId>>)>,
    /// The cluster key and the node ids in the newest map.
    members: Mutex<(Option<ClusterKey>, Arc<BTreeSet<NodeId>>)>,
    /// The names of those nodes.
    names: Mutex<BTreeMap<NodeId, String>>,
}

const SHARD_BITS: u32 = u16::BITS;

type Listener = Box<dyn Fn(&Arc<Settings>) + Send + Sync>;

impl KnownSettings {
    /// The format in use. Commands and settings of a later one must be refused: some node would not understand them.
    pub fn format(&self) -> Format {
        Format::from_number(self.format.load(Ordering::Relaxed).into()).unwrap_or(Format::FIRST)
    }

    /// Whether the cluster's format is one in which this version serves clients.
    #[inline]
    pub fn is_format_served(&self) -> bool {
        self.format.load(Ordering::Acquire) >= Format::OLDEST_SERVED.number()
    }

    /// Whether the settings, and with them users and passwords, have been read from a cluster map.
    pub fn has_map(&self) -> bool {
        self.has_map.load(Ordering::Acquire)
    }

    /// The number of shards in the newest map; 0 without one.
    #[inline]
    pub fn shards(&self) -> u32 {
        u32::from(self.shards.load(Ordering::Acquire) as u16)
    }

    /// Adopts the owners of the slots and the format, and then the number of shards and their voters, unless newer ones are known.
    pub fn adopt_layout(&self, map: &ClusterMap) {
        self.slots.adopt(&map.slots);
        (self.format).fetch_max(map.format().number(), Ordering::Release);
        let shards = map.resizing.version << SHARD_BITS | u64::from(map.shards);
        self.shards.fetch_max(shards, Ordering::AcqRel);
        let voters_of = |shard| {
            let all = map.placements_of(shard).map(|(_, it)| it);
            all.filter(|it| it.role == Role::Voter)
                .map(|it| it.node)
                .collect()
        };
        let mut voters = lock(&self.voters);
        if map.epoch > voters.0 || voters.1.is_empty() {
            *voters = (map.epoch, map.shard_ids().map(voters_of).collect());
            *lock(&self.names) = map
                .nodes
                .iter()
                .map(|(id, it)| (*id, it.name.clone()))
                .collect();
            self.is_alone.store(map.nodes.len() == 1, Ordering::Release);
            *lock(&self.members) = (map.key, Arc::new(map.nodes.keys().copied().collect()));
        }
    }

    /// The key and the nodes of the newest map.
    pub fn members(&self) -> (Option<ClusterKey>, Arc<BTreeSet<NodeId>>) {
        lock(&self.members).clone()
    }

    /// Whether the cluster has no other node.
    pub fn is_alone(&self) -> bool {
        self.is_alone.load(Ordering::Acquire)
    }

    /// The nodes of the newest map, with their names.
    pub fn names(&self) -> BTreeMap<NodeId, String> {
        lock(&self.names).clone()
    }

    /// The nodes of a shard's voters in the newest map.
    pub fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        (lock(&self.voters).1.get(shard.0 as usize).cloned()).unwrap_or_default()
    }

    /// The newest settings.
    pub fn get(&self) -> Arc<Settings> {
        Arc::clone(&lock(&self.settings))
    }

    /// `listen` is called now and with all newer settings, on any thread. It must be short and must not call back.
    pub fn set_listener(&self, listen: impl Fn(&Arc<Settings>) + Send + Sync + 'static) {
        let known = lock(&self.settings);
        listen(&known);
        if self.listener.set(Box::new(listen)).is_err() {
            debug!("a settings listener is already registered");
        }
    }

    /// Adopts settings that shard 0 has decided, if they are newer than the known ones. Returns whether they were; if so, the caller
    /// must call [`Self::order_shards`].
    pub fn adopt(&self, settings: Settings) -> bool {
        let mut known = lock(&self.settings);
        if settings.version() <= known.version() {
            return false;
        }
        *known = Arc::new(settings);
        // Call the listener under the lock, so that it never sees older settings after newer ones.
        if let Some(listen) = self.listener.get() {
            listen(&known);
        }
        true
    }

    pub(crate) fn adopt_map(&self, map: &ClusterMap) -> bool {
        self.adopt_layout(map);
        self.is_upgraded
            .store(map.first_format == 0, Ordering::Relaxed);
        let is_newer = self.adopt_settings_of(map);
        self.has_map.store(true, Ordering::Release);
        is_newer
    }

    /// Like [`Self::adopt`], for the settings in a cluster map.
    fn adopt_settings_of(&self, map: &ClusterMap) -> bool {
        let known = self.get();
        if map.settings.version <= known.version() {
            return false;
        }
        let decoded = shard::settings_of(&map.settings, &known);
        let decoded = decoded.inspect_err(|error| warn!(error, "cannot read the cluster settings"));
        decoded.is_ok_and(|settings| self.adopt(settings))
    }

    fn busy_threshold(&self) -> BusyThreshold {
        let millis = |text| std::str::from_utf8(text).ok()?.parse().ok();
        let settings = self.get();
        match settings.get("busy-reply-threshold").and_then(millis) {
            Some(0) => BusyThreshold::default(),
            Some(millis) => BusyThreshold {
                time: Duration::from_millis(millis),
                refuses: true,
            },
            None => BusyThreshold {
                refuses: !self.is_upgraded.load(Ordering::Relaxed),
                ..BusyThreshold::default()
            },
        }
    }

    /// Gives each shard `busy-reply-threshold`, and the settings that affect data, so that a leader can log a change that its
    /// shard has missed.
    pub fn order_shards(&self, driver: &mut impl Driver) {
        let threshold = self.busy_threshold();
        for shard in driver.shards() {
            driver.order(shard, Order::BusyThreshold(threshold));
        }
        let of_data = Arc::new(lock(&self.settings).of_data());
        if of_data.version() > 0 {
            for shard in driver.shards() {
                driver.order(shard, Order::Settings(Arc::clone(&of_data)));
            }
        }
    }
}
