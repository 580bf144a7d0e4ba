//! Replication and storage: the runtime's own measurements, and the cluster as `PICCOLO STATUS` reports it.
//!
//! A value that is unknown, such as the lag of a shard without a leader, has no sample.

use std::sync::atomic::Ordering;

use runtime::METRICS;
use server::Server;
use status::{Backup, Import, Node, Replica, Shard, Status};

use super::exposition::Exposition;

/// A metric, its help, and how to read it from an object of the status.
type Gauge<T> = (&'static str, &'static str, fn(&T) -> Option<f64>);

#[rustfmt::skip]
const OWN_NODE: &[Gauge<Node>] = &[
    ("piccolo_disk_free_bytes", "Free space on the disk of the data directory.", |node| Some(node.disk_free_bytes? as f64)),
    ("piccolo_disk_size_bytes", "The size of that disk.", |node| Some(node.disk_total_bytes? as f64)),
    ("piccolo_disk_full", "1 while writes are refused for lack of space.", |node| node.refuses_writes.map(f64::from)),
    ("piccolo_memory_full", "1 while a shard that this node leads refuses writes for lack of memory.", |node| node.refuses_writes_for_memory.map(f64::from)),
    ("piccolo_clock_error_seconds", "How far this node's clock is ahead of the majority's; 0 within a second.", |node| Some(node.clock_error_ms? as f64 / 1e3)),
    ("piccolo_draining", "1 while this node is drained.", |node| Some((node.state.as_deref() == Some("draining")).into())),
];

#[rustfmt::skip]
const PEER: &[Gauge<Node>] = &[
    ("piccolo_peer_up", "1 if this node is connected to the peer.", |peer| peer.alive.map(f64::from)),
    ("piccolo_peer_round_trip_seconds", "Round-trip time to the peer.", |peer| Some(peer.round_trip_us? as f64 / 1e6)),
];

/// Every node reports these, because the slow one may not answer a scrape.
#[rustfmt::skip]
const SLOW_NODE: &[Gauge<Node>] = &[
    ("piccolo_node_slow", "1 for each node with a resource that is much slower than on the others.", |_| Some(1.0)),
    ("piccolo_node_sick", "1 if that node is so slow that it fails its readiness probes.", |node| node.sick.map(f64::from)),
];

#[rustfmt::skip]
const SHARD: &[Gauge<Shard>] = &[
    ("piccolo_shard_has_leader", "1 if this node is connected to the shard's leader.", |shard| Some((shard.members_from == "leader").into())),
    ("piccolo_shard_busy", "1 while a script has run for longer than busy-reply-threshold.", |shard| shard.busy.map(f64::from)),
    ("piccolo_shard_term", "The leader's Raft term.", |shard| Some(shard.term? as f64)),
    ("piccolo_shard_commit_index", "The leader's commit index.", |shard| Some(shard.commit? as f64)),
    ("piccolo_shard_voters", "Voting replicas.", |shard| Some(shard.voters.len() as f64)),
    ("piccolo_shard_voters_up", "Voting replicas on connected nodes.", |shard| shard.voters.iter().map(|voter| voter.alive.map(f64::from)).sum()),
    ("piccolo_shard_digest_mismatch", "1 if replicas differed in the last consistency check.", |shard| {
        Some(shard.last_check.as_ref().is_some_and(|check| matches!(&*check.result, "diverged" | "no_majority")).into())
    }),
    ("piccolo_shard_digest_age_seconds", "Time since the last consistency check.", |shard| Some(shard.last_check.as_ref()?.age_seconds as f64)),
    ("piccolo_shard_digest_mismatch_age_seconds", "Time since replicas last differed.", |shard| Some(shard.last_mismatch.as_ref()?.age_seconds as f64)),
];

#[rustfmt::skip]
const OWN_REPLICA: &[Gauge<Replica>] = &[
    ("piccolo_replica_applied_index", "The last entry that this node applied.", |replica| Some(replica.applied? as f64)),
    ("piccolo_replica_lag_entries", "Entries of the leader's log that this node lacks.", |replica| Some(replica.lag? as f64)),
    ("piccolo_replica_quarantined", "1 if this node's replica differs from the majority.", |replica| replica.quarantined.map(f64::from)),
];

#[rustfmt::skip]
const BACKUP: &[Gauge<Backup>] = &[
    ("piccolo_backup_age_seconds", "Age of the newest restore point; without one, the time waited for it.", |backup| Some(backup.age_seconds as f64)),
    ("piccolo_backup_interval_seconds", "Configured time between two restore points.", |backup| backup.interval_seconds.map(|it| it as f64)),
    ("piccolo_backup_failing", "1 while the continuous backup reports an error.", |backup| Some(backup.error.is_some().into())),
];

#[rustfmt::skip]
const IMPORT: &[Gauge<Import>] = &[
    ("piccolo_import_lag_seconds", "How far the last batch of an unfinished import was behind its source.", |import| Some(import.lag_seconds? as f64)),
    ("piccolo_import_silence_seconds", "Time since the last batch of an unfinished import.", |import| Some(import.silence_seconds as f64)),
    ("piccolo_import_not_imported", "Writes that it has left out, and keys that clients also wrote to.", |import| Some(import.not_imported as f64)),
];

pub(super) fn write(out: &mut Exposition, server: &Server, status: Option<&str>) {
    out.family("piccolo_ready", "1 if /readyz succeeds.");
    out.sample(&[], u8::from(server.readiness().is_ok()));
    for (name, help, counter) in METRICS.counters() {
        out.family(name, help);
        out.sample(&[], counter.load(Ordering::Relaxed));
    }
    for (name, help, histogram) in METRICS.histograms() {
        let (buckets, count, sum) = histogram.read();
        out.histogram_family(name, help);
        out.histogram(&[], buckets, count, sum);
    }
    if let Some(status) = status {
        write_status(
            out,
            &serde_json::from_str(status).expect("the status is JSON"),
        );
    }
}

fn write_status(out: &mut Exposition, status: &Status) {
    out.family(
        "piccolo_cluster_state",
        "1 for the state of the cluster as this node sees it.",
    );
    for state in ["forming", "ok", "degraded", "no_quorum"] {
        out.sample(&[("state", state)], u8::from(status.cluster.state == state));
    }
    write_gauges(out, BACKUP, &status.backup.iter().map(|it| ([], it)));
    let imports = status.imports.iter();
    write_gauges(
        out,
        IMPORT,
        &imports.map(|it| ([("import", it.name.clone())], it)),
    );
    let own = &status.node;
    let (this, peers): (Vec<_>, Vec<_>) = status.nodes.iter().partition(|node| node.id == *own);
    write_gauges(out, OWN_NODE, &this.iter().map(|node| ([], *node)));
    // A node and its replacement may share a name for a while.
    let labels = |peer: &Node| [("peer", peer.name.clone()), ("peer_id", peer.id.clone())];
    write_gauges(out, PEER, &peers.iter().map(|peer| (labels(peer), *peer)));
    let slow = status.nodes.iter().filter_map(|node| {
        let labels = [
            ("node_name", node.name.clone()),
            ("node_id", node.id.clone()),
            ("resource", node.slow.clone()?),
        ];
        Some((labels, node))
    });
    write_gauges(out, SLOW_NODE, &slow);

    let shards = status
        .shards
        .iter()
        .map(|shard| ([("shard", shard.shard.to_string())], shard));
    write_gauges(out, SHARD, &shards);
    out.family("piccolo_shard_is_leader", "1 if this node leads the shard.");
    for ([(label, number)], shard) in shards.clone() {
        out.sample(
            &[(label, &number)],
            u8::from(shard.leader.as_ref() == Some(own)),
        );
    }
    let replicas = shards.filter_map(|(labels, shard)| {
        let mut replicas = shard.voters.iter().chain(&shard.learners);
        Some((labels, replicas.find(|replica| replica.node == *own)?))
    });
    write_gauges(out, OWN_REPLICA, &replicas);
}

fn write_gauges<'v, T: 'v, const N: usize>(
    out: &mut Exposition,
    gauges: &[Gauge<T>],
    objects: &(impl Iterator<Item = ([(&'static str, String); N], &'v T)> + Clone),
) {
    for (name, help, read) in gauges {
        out.family(name, help);
        for (labels, object) in objects.clone() {
            if let Some(value) = read(object) {
                out.sample(
                    &labels
                        .each_ref()
                        .map(|(name, value)| (*name, value.as_str())),
                    value,
                );
            }
        }
    }
}
