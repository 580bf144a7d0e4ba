//! The JSON of `PICCOLO STATUS`, `EVENTS`, `VERIFY` and `RECOVER`: the cluster as one node sees it.
//!
//! Field names are released and never change. An unknown value is null: most of a shard without a leader, and the metrics of a
//! node that is down. The writer may be of another version, so a missing field gets its default, an unknown one is ignored,
//! and states are strings.

#![allow(missing_docs, reason = "see docs/monitoring.md")]

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Status {
    pub cluster: Cluster,
    /// The id of the node that answers.
    pub node: String,
    /// Its clock.
    pub time_unix_ms: u64,
    pub ready: bool,
    pub warnings: Vec<String>,
    pub conflicts: Vec<Conflict>,
    pub nodes: Vec<Node>,
    pub shards: Vec<Shard>,
    pub resize: Option<Resize>,
    pub suggested_shards: Option<usize>,
    pub spanning: Vec<Spanning>,
    /// None on a node without `backup.url`.
    pub backup: Option<Backup>,
    pub imports: Vec<Import>,
}

impl Status {
    /// The reply, with its fields in alphabetical order.
    pub fn to_json(&self) -> String {
        let mut json = serde_json::json!(self);
        // A node that is in no map has only the fields that its handshake or configuration can give.
        for (at, node) in self.nodes.iter().enumerate() {
            if let (None, Some(fields)) = (&node.state, json["nodes"][at].as_object_mut()) {
                let is_own = node.id == self.node;
                let nullable = ["state", if is_own { "zone" } else { "round_trip_us" }];
                fields.retain(|name, value| !value.is_null() || nullable.contains(&name.as_str()));
            }
        }
        json.to_string()
    }
}

/// A status without the advice that names a key prefix which is not `visible`, and with such keys in doubt hidden.
pub fn hide_prefixes(status: &str, visible: &dyn Fn(&str) -> bool) -> String {
    let mut json: serde_json::Value = serde_json::from_str(status).expect("the status is JSON");
    if let Some(all) = json["spanning"].as_array_mut() {
        all.retain(|advice| {
            advice["prefixes"]
                .as_array()
                .into_iter()
                .flatten()
                .all(|it| it.as_str().is_some_and(visible))
        });
    }
    let shards = json["shards"].as_array_mut().into_iter().flatten();
    let in_doubt = shards.filter_map(|shard| shard["keys_in_doubt"].as_array_mut());
    for key in in_doubt.flatten() {
        if key.as_str().is_some_and(|key| key != "*" && !visible(key)) {
            *key = "(hidden)".into();
        }
    }
    json.to_string()
}

/// The reply to `PICCOLO EVENTS`.
#[derive(Debug, Deserialize, Serialize)]
pub struct Events {
    /// Oldest first.
    pub events: Vec<Event>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Event {
    pub time_unix_ms: u64,
    pub kind: String,
    pub warning: bool,
    pub node: Option<String>,
    pub shard: Option<u32>,
    pub message: String,
}

/// The reply to `PICCOLO RECOVER`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Recovery {
    /// Whether nothing is left to do.
    pub done: bool,
    /// The members that are down.
    pub lost: Vec<LostNode>,
    /// The shards without a quorum.
    pub shards: Vec<Survivor>,
    /// The `backup.url` of the node that answers.
    pub backup_url: Option<String>,
    /// Whether one of `shards` may lack a part of a resize.
    pub resized: bool,
    /// The shards without any replica, which begin empty.
    pub empty_shards: Vec<u32>,
    /// The slots that no shard had at the last recovery, by key family.
    pub missing_slots: Vec<String>,
    /// The slots that only a former owner had.
    pub outdated_slots: Vec<String>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct LostNode {
    pub id: String,
    pub name: String,
    pub address: String,
}

/// The newest surviving replica of a shard.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Survivor {
    pub shard: u32,
    /// Of its node.
    pub name: String,
    /// Its last log index.
    pub last: u64,
    /// Unix time.
    pub last_write_ms: Option<u64>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Cluster {
    pub id: Option<String>,
    /// `forming`, `ok`, `degraded` or `no_quorum`.
    pub state: String,
    /// Why there is no cluster yet.
    pub forming: Option<String>,
    #[serde(default)]
    pub epoch: u64,
    pub shards: Option<u32>,
    pub replicas: Option<u32>,
    pub format: Option<u32>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Conflict {
    pub this: ConflictSide,
    pub other: ConflictSide,
    pub addresses: Vec<String>,
    pub message: String,
    pub advice: String,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct ConflictSide {
    pub id: String,
    pub age_seconds: Option<u64>,
    pub keys: Option<u64>,
    pub keys_complete: bool,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Node {
    pub id: String,
    pub name: String,
    pub zone: Option<String>,
    /// The addresses for peers and for clients.
    pub address: Option<String>,
    pub redis: Option<String>,
    pub version: Option<String>,
    /// The newest format that it supports.
    pub format: Option<u32>,
    pub incarnation: u64,
    /// `member`, `draining` or `leaving`; none without a cluster map.
    pub state: Option<String>,
    pub alive: Option<bool>,
    pub down_since_unix_ms: Option<u64>,
    pub round_trip_us: Option<u64>,
    /// How far its clock is ahead of the majority's; 0 within a second.
    pub clock_error_ms: Option<i64>,
    pub replicas: Option<usize>,
    pub data_bytes: Option<u64>,
    pub shards_led: Option<usize>,
    pub disk_free_bytes: Option<u64>,
    pub disk_total_bytes: Option<u64>,
    pub memory_bytes: Option<u64>,
    /// The memory that its process may take.
    pub memory_limit_bytes: Option<u64>,
    /// The memory of its data, and `maxmemory` or the default in its place.
    pub used_memory_bytes: Option<u64>,
    pub data_limit_bytes: Option<u64>,
    pub refuses_writes: Option<bool>,
    /// Whether it leads a shard that is at its memory limit and has nothing to evict.
    pub refuses_writes_for_memory: Option<bool>,
    /// `cpu`, `disk` or `network`, if that is much slower than on the other nodes.
    pub slow: Option<String>,
    /// Whether it is so slow that it fails its readiness probes.
    pub sick: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tiering: Option<Tiering>,
}

/// Where the data of a node with tiering is. Rates and counts are since its start.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Tiering {
    pub hot_bytes: u64,
    pub pinned_bytes: u64,
    pub cold_bytes: u64,
    pub disk_bytes: u64,
    pub disk_limit_bytes: u64,
    pub disk_full: bool,
    pub used_ratio: f64,
    pub hit_rate: Option<f64>,
    pub read_mean_us: Option<u64>,
    pub damaged_reads: u64,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Shard {
    pub shard: u32,
    pub slots: Option<Vec<[u16; 2]>>,
    pub leader: Option<String>,
    pub leader_name: Option<String>,
    pub term: Option<u64>,
    pub last: Option<u64>,
    pub commit: Option<u64>,
    pub applied: Option<u64>,
    pub change_pending: Option<bool>,
    pub busy: Option<bool>,
    pub keys_in_doubt: Option<Vec<String>>,
    pub data_bytes: Option<u64>,
    pub critical_zone: Option<String>,
    /// `leader`; or `plan` if there is none, and the members are those of the cluster map.
    pub members_from: String,
    pub voters: Vec<Replica>,
    pub learners: Vec<Replica>,
    pub last_check: Option<Check>,
    pub last_mismatch: Option<Check>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Replica {
    pub replica: u64,
    pub node: String,
    /// None once its node has left the cluster.
    pub name: Option<String>,
    pub alive: Option<bool>,
    pub applied: Option<u64>,
    pub lag: Option<u64>,
    pub quarantined: Option<bool>,
    pub forked: Option<bool>,
    pub stuck: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Resize {
    pub shards: u32,
    pub slots: u32,
    pub slots_moved: u32,
    pub bytes: u64,
    pub bytes_moved: u64,
    /// The moves of key families that are still to come. `slots` does not count them.
    #[serde(default)]
    pub family_moves_left: u64,
    pub step: String,
    pub waiting: Option<String>,
}

/// The continuous backup.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Backup {
    pub url: String,
    pub newest_point_unix_ms: Option<u64>,
    /// Without a point, how long the node has waited for one.
    pub age_seconds: u64,
    pub interval_seconds: Option<u64>,
    pub error: Option<String>,
}

/// An unfinished `piccolo import --follow`, or import of an AOF.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Import {
    pub name: String,
    /// How far its last batch was behind the source; none for an AOF.
    pub lag_seconds: Option<u64>,
    /// The time since that batch.
    pub silence_seconds: u64,
    pub not_imported: u64,
}

/// Prefixes whose requests keep spanning shards.
#[derive(Debug, Deserialize, Serialize)]
pub struct Spanning {
    pub prefixes: Vec<String>,
    /// The command that puts them on one shard.
    pub command: String,
}

/// The reply to `PICCOLO VERIFY`; see `docs/consistency.md`.
#[derive(Debug, Deserialize, Serialize)]
pub struct Verification {
    pub done: bool,
    pub after: Vec<u64>,
    pub shards: Vec<Check>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Check {
    pub shard: u32,
    pub index: u64,
    pub age_seconds: u64,
    /// `consistent`, `incomplete`, `diverged` or `no_majority`.
    pub result: String,
    pub message: String,
    pub replicas: Vec<Digest>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Digest {
    pub replica: u64,
    pub node: String,
    pub name: String,
    pub digest: Option<String>,
}
