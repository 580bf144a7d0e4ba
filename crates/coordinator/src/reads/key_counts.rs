//! The numbers of `INFO keyspace` for the shards of which a node has no replica.
//!
//! `INFO` must answer during an outage. So the leaders are asked with a short timeout, then the other nodes, and finally cached counts are
//! used.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::layout::{Layout, List};
use base::{Db, NodeId, ShardId, layout, lock};

use crate::calls::Endpoint;
use crate::futures::join_all;
use crate::message::Message;
use crate::replicas::Replicas;

const TIMEOUT: Duration = Duration::from_millis(200);

/// The key counts of one database.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyCount {
    /// The number of keys.
    pub keys: u64,
    /// The number of keys with a TTL.
    pub expiring: u64,
    /// The estimated average of these TTLs.
    pub average_ttl_millis: u64,
    /// The number of hashes with field TTLs.
    pub hashes_with_expiry: u64,
}

layout!(KeyCount {
    keys,
    expiring,
    average_ttl_millis,
    hashes_with_expiry
});

/// The databases that have keys, by shard.
pub type KeyCounts = BTreeMap<ShardId, BTreeMap<Db, KeyCount>>;

/// Encodes the counts of this node's replicas, for a node that has asked for them with `Message::KeyCounts`.
pub fn encode(counts: &KeyCounts) -> Vec<u8> {
    <List<List>>::encode(counts)
}

/// Adds up the shards.
pub fn total(counts: KeyCounts) -> BTreeMap<Db, KeyCount> {
    let mut totals: BTreeMap<Db, KeyCount> = BTreeMap::new();
    let ttls = |it: &KeyCount| u128::from(it.average_ttl_millis) * u128::from(it.expiring);
    for (db, count) in counts.into_values().flatten() {
        let total = totals.entry(db).or_default();
        let sum = ttls(total) + ttls(&count);
        total.keys += count.keys;
        total.expiring += count.expiring;
        total.hashes_with_expiry += count.hashes_with_expiry;
        total.average_ttl_millis = (sum / u128::from(total.expiring.max(1))) as u64;
    }
    totals
}

/// The last answers of other nodes.
#[derive(Default)]
pub struct RemoteCounts(Mutex<KeyCounts>);

impl RemoteCounts {
    /// The counts of these shards, except those that no node has ever reported.
    pub async fn fetch(
        &self,
        replicas: &impl Replicas,
        calls: &Arc<Endpoint>,
        shards: &BTreeSet<ShardId>,
    ) -> KeyCounts {
        let mut led: BTreeMap<NodeId, BTreeSet<ShardId>> = BTreeMap::new();
        for &shard in shards {
            if let Some(leader) = replicas.leader(shard) {
                led.entry(leader).or_default().insert(shard);
            }
        }
        let ask = async |(node, shards): (NodeId, BTreeSet<ShardId>)| {
            let answer = calls
                .call(node, &Message::KeyCounts(shards).encode(), TIMEOUT)
                .await;
            let counts: Option<KeyCounts> = answer
                .ok()
                .and_then(|it| <List<List>>::decode(&it, "counts").ok());
            (node, counts)
        };
        let (mut found, mut others) = (KeyCounts::new(), calls.peers());
        for (node, counts) in join_all(led.into_iter().map(&ask)).await {
            match counts {
                Some(counts) => found.extend(counts),
                None => others.retain(|it| *it != node),
            }
        }
        let mut missing = shards.clone();
        missing.retain(|it| !found.contains_key(it));
        if !missing.is_empty() {
            let answers = join_all(others.into_iter().map(|node| ask((node, missing.clone()))));
            found.extend(answers.await.into_iter().filter_map(|it| it.1).flatten());
        }
        let mut known = lock(&self.0);
        known.extend(found);
        shards
            .iter()
            .filter_map(|it| Some((*it, known.get(it)?.clone())))
            .collect()
    }
}
