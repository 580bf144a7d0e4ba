//! The settings of the cluster as this node knows them.
//!
//! Shard 0 has them, and the map brings them to all nodes. Who changes them tells the other nodes at once, which spares
//! them the wait for the map. However they come, older ones never replace newer ones.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use base::Format;
use keyspace::Settings;
use meta::ClusterMap;
use node::Order;
use tracing::{debug, warn};

use crate::store::Store;

/// What is known, and who goes by it.
#[derive(Default)]
pub(crate) struct Known {
    settings: Mutex<Arc<Settings>>,
    follower: OnceLock<Follower>,
    /// The number of the format in use; 0 without a map.
    format: AtomicU8,
    has_map: AtomicBool,
}

type Follower = Box<dyn Fn(&Arc<Settings>) + Send + Sync>;

impl Known {
    fn lock(&self) -> MutexGuard<'_, Arc<Settings>> {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store {
    /// The format that the cluster uses, as far as this node knows. Commands and settings of a later format must be
    /// refused, because some node would not understand them.
    pub fn format(&self) -> Format {
        let number = self.known.format.load(Ordering::Relaxed);
        Format::from_number(number.into()).unwrap_or(Format::V1)
    }

    /// Whether the settings, and with them users and passwords, have been read from a cluster map.
    pub fn knows_settings(&self) -> bool {
        self.known.has_map.load(Ordering::Acquire)
    }

    /// The newest settings that this node knows.
    pub fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.known.lock())
    }

    /// Who goes by the settings: told at once, and whenever there are newer ones, by any thread. Must be short, and not ask for
    /// them.
    pub fn set_settings_follower(&self, follow: impl Fn(&Arc<Settings>) + Send + Sync + 'static) {
        let known = self.known.lock();
        follow(&known);
        if self.known.follower.set(Box::new(follow)).is_err() {
            debug!("a settings listener is already registered");
        }
    }

    /// Settings that shard 0 has decided on.
    pub fn hear_settings(&self, settings: Settings) {
        let mut known = self.known.lock();
        if settings.version() <= known.version() {
            return;
        }
        *known = Arc::new(settings);
        // Under the lock, so that nobody is told of older ones later.
        if let Some(follow) = self.known.follower.get() {
            follow(&known);
        }
        drop(known);
        self.order_settings();
    }

    pub(crate) fn hear_settings_of(&self, map: &ClusterMap) {
        let format = map.format().number();
        self.known.format.fetch_max(format, Ordering::Relaxed);
        if map.settings.version > self.known.lock().version() {
            match Settings::decode(&map.settings.bytes) {
                Ok(settings) => self.hear_settings(settings),
                Err(error) => warn!(error, "cannot read the cluster settings"),
            }
        }
        self.known.has_map.store(true, Ordering::Release);
    }

    /// Tells the shards what matters to data: one that was not told by whoever changed it adopts it from its leader.
    pub(crate) fn order_settings(&self) {
        let of_data = Arc::new(self.known.lock().of_data());
        if of_data.version() > 0 {
            self.for_each_cell(|cell| cell.order(Order::Settings(Arc::clone(&of_data))));
        }
    }
}
