//! Drives [`coordinator::cluster`]: keeps the node's topology current for the sessions on `redis.cluster_port`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use base::{ShardId, Slot, lock};
use coordinator::cluster::{Role, Roles, Topology};
use coordinator::sentinel::{Discovery, Observation};
use runtime::Store;

use crate::messaging::pubsub::{Kind, PubSub};

/// The topology that the cluster port reports.
pub(crate) struct ClusterPort {
    topology: Mutex<Arc<Topology>>,
    /// Incremented for each new topology, so that sessions can check their copy without a lock.
    version: AtomicU64,
}

impl ClusterPort {
    /// `None` if the node has no cluster port.
    pub(crate) fn new(discovery: &Discovery) -> Option<Arc<ClusterPort>> {
        Some(Arc::new(ClusterPort {
            topology: Mutex::new(Arc::new(Topology::new(discovery.own())?)),
            version: AtomicU64::new(0),
        }))
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&lock(&self.topology))
    }

    /// The version of the topology. Read it before [`ClusterPort::topology`].
    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Records in `discovery` the term of each replica on this node and whether it leads, and updates the topology. The lock on `discovery`
    /// keeps updates in order.
    pub(crate) fn observe(
        &self,
        store: &Store,
        pubsub: &PubSub,
        discovery: &mut Discovery,
        seen: &Observation,
    ) {
        let statuses = (0..).map(ShardId).zip(store.statuses());
        let replicas = statuses
            .filter(|(_, status)| status.applied > 0 && status.term > 0 && !status.quarantined)
            .map(|(shard, status)| {
                let (term, leads) = (status.term, status.led);
                (shard, Role { term, leads })
            });
        let map = store.slot_map();
        discovery.set_roles(Roles::new(&map, replicas));
        let old = self.topology();
        let new = Arc::new(old.next(discovery, seen, &map));
        if new == old {
            return;
        }
        *lock(&self.topology) = Arc::clone(&new);
        self.version.fetch_add(1, Ordering::Release);
        pubsub.for_each_of(Kind::Shard, |client, channel| {
            if client.flags.on_cluster_port.get()
                && new.ends_subscriptions(&old, Slot::of_key(channel))
            {
                client.kill();
            }
        });
    }
}
