//! The fields of `INFO` under the names that redis_exporter gives them, so that its dashboards and alerts work.

use std::collections::BTreeMap;

use base::{Db, DbSet};
use server::{Server, Statistics};

use super::exposition::Exposition;

/// The field of `INFO`, the metric and its help.
#[rustfmt::skip]
const FIELDS: &[(&str, &str, &str)] = &[
    ("uptime_in_seconds", "redis_uptime_in_seconds", "Time since the node started."),
    ("loading", "redis_loading_dump_file", "1 while the node loads its data."),
    ("connected_clients", "redis_connected_clients", "Client connections, and HTTP requests in flight."),
    ("blocked_clients", "redis_blocked_clients", "Clients in a blocking command."),
    ("tracking_clients", "redis_tracking_clients", "Clients that use client-side caching."),
    ("maxclients", "redis_max_clients", "The limit on clients."),
    ("maxclients", "redis_config_maxclients", "The limit on clients."),
    ("used_memory", "redis_memory_used_bytes", "Memory used by this node's replicas."),
    ("used_memory_rss", "redis_memory_used_rss_bytes", "Resident memory of the process."),
    ("used_memory_peak", "redis_memory_used_peak_bytes", "The highest memory use so far."),
    ("used_memory_dataset", "redis_memory_used_dataset_bytes", "Memory used by keys and values."),
    ("maxmemory", "redis_memory_max_bytes", "The maxmemory setting; 0 for none."),
    ("maxmemory", "redis_config_maxmemory", "The maxmemory setting; 0 for none."),
    ("total_system_memory", "redis_total_system_memory_bytes", "Memory of the machine."),
    ("mem_fragmentation_ratio", "redis_mem_fragmentation_ratio", "Resident memory relative to used memory."),
    ("active_defrag_running", "redis_active_defrag_running", "The CPU percentage of a running defragmentation, or 0."),
    ("active_defrag_hits", "redis_defrag_hits", "Allocations that defragmentation has moved."),
    ("active_defrag_misses", "redis_defrag_misses", "Allocations that it has left in place."),
    ("number_of_cached_scripts", "redis_number_of_cached_scripts", "Scripts in the cache."),
    ("rdb_changes_since_last_save", "redis_rdb_changes_since_last_save", "Log entries that no snapshot covers."),
    ("rdb_bgsave_in_progress", "redis_rdb_bgsave_in_progress", "1 while a requested save runs."),
    ("rdb_last_save_time", "redis_rdb_last_save_timestamp_seconds", "When snapshots last covered all replicas."),
    ("rdb_last_bgsave_status", "redis_rdb_last_bgsave_status", "0 if the last snapshot failed."),
    ("aof_rewrite_in_progress", "redis_aof_rewrite_in_progress", "1 while a snapshot is written."),
    ("aof_last_write_status", "redis_aof_last_write_status", "0 while the disk is full."),
    ("total_connections_received", "redis_connections_received_total", "Accepted client connections."),
    ("rejected_connections", "redis_rejected_connections_total", "Refused client connections."),
    ("total_commands_processed", "redis_commands_processed_total", "Commands of this node's clients."),
    ("total_net_input_bytes", "redis_net_input_bytes_total", "Bytes received from clients."),
    ("total_net_output_bytes", "redis_net_output_bytes_total", "Bytes sent to clients."),
    ("total_error_replies", "redis_total_error_replies", "Error replies."),
    ("expired_keys", "redis_expired_keys_total", "Keys that expired in this node's replicas."),
    ("evicted_keys", "redis_evicted_keys_total", "Keys evicted from this node's replicas."),
    ("keyspace_hits", "redis_keyspace_hits_total", "Reads that found their key."),
    ("keyspace_misses", "redis_keyspace_misses_total", "Reads that did not find their key."),
    ("pubsub_channels", "redis_pubsub_channels", "Channels with subscribers on this node."),
    ("pubsub_patterns", "redis_pubsub_patterns", "Patterns with subscribers on this node."),
    ("acl_access_denied_auth", "redis_acl_access_denied_auth_total", "Failed logins."),
    ("acl_access_denied_cmd", "redis_acl_access_denied_cmd_total", "Commands denied by ACL."),
    ("acl_access_denied_key", "redis_acl_access_denied_key_total", "Key accesses denied by ACL."),
    ("acl_access_denied_channel", "redis_acl_access_denied_channel_total", "Channel accesses denied by ACL."),
    ("used_cpu_sys", "redis_cpu_sys_seconds_total", "CPU time in the kernel."),
    ("used_cpu_user", "redis_cpu_user_seconds_total", "CPU time in user space."),
    ("serial_shard_seconds", "piccolo_serial_shard_seconds_total", "Time in work that each shard does on one thread at a time."),
    ("serial_apply_seconds", "piccolo_serial_apply_seconds_total", "Time applying log entries, during which the shard's reads wait."),
    ("serial_peer_seconds", "piccolo_serial_peer_seconds_total", "Time that the first thread spent on connections to other nodes."),
    ("memory_guard", "piccolo_memory_guard_bytes", "The memory use at which writes are refused; 0 for none."),
    ("process_memory_limit", "piccolo_process_memory_limit_bytes", "The memory that the process may use."),
    ("tiering_enabled", "piccolo_tiering_enabled", "1 if tiering is on."),
    ("tiering_hot_bytes", "piccolo_tiering_hot_bytes", "Memory of the keys, and of the values that are not on disk."),
    ("tiering_pinned_bytes", "piccolo_tiering_pinned_bytes", "The part of the hot bytes that cannot move to disk."),
    ("tiering_cached_bytes", "piccolo_tiering_cached_bytes", "Memory of the loaded copies of cold values."),
    ("tiering_cold_bytes", "piccolo_tiering_cold_bytes", "Size of the values on disk."),
    ("tiering_cold_keys", "piccolo_tiering_cold_keys", "Keys whose whole value is on disk."),
    ("tiering_disk_bytes", "piccolo_tiering_disk_bytes", "Size of the segment files, including deleted values."),
    ("tiering_disk_limit", "piccolo_tiering_disk_limit_bytes", "The limit on the segment files."),
    ("tiering_disk_full", "piccolo_tiering_disk_full", "1 while values must move to disk and cannot."),
    ("tiering_segments", "piccolo_tiering_segments", "Segment files."),
    ("tiering_used_ratio", "piccolo_tiering_used_ratio", "Share of the capacity in use; eviction or OOM begins at 1."),
    ("tiering_loads", "piccolo_tiering_loads_total", "Values and parts loaded from disk."),
    ("tiering_read_bytes", "piccolo_tiering_read_bytes_total", "Bytes read, also by compaction, scrubbing and transfers."),
    ("tiering_spilled_bytes", "piccolo_tiering_spilled_bytes_total", "Bytes moved from memory to disk."),
    ("tiering_compacted_bytes", "piccolo_tiering_compacted_bytes_total", "Bytes moved between segments."),
    ("tiering_damaged_reads", "piccolo_tiering_damaged_reads_total", "Disk reads that failed or found a wrong checksum."),
    ("shards", "piccolo_shards", "Shards in the cluster."),
    ("shards_led", "piccolo_shards_led", "Shards that this node leads."),
    ("cross_shard_transactions", "piccolo_cross_shard_transactions_total", "Transactions that this node completed on several shards."),
    ("cross_shard_commands", "piccolo_cross_shard_commands_total", "Commands in those transactions."),
    ("transaction_conflicts", "piccolo_transaction_conflicts_total", "Attempts of transactions that met a conflict and were retried."),
    ("transaction_recoveries", "piccolo_transaction_recoveries_total", "Transactions resolved after their timeout."),
    ("lock_holders", "piccolo_lock_holders", "Transactions that hold or await locks, on each shard that this node leads."),
    ("decision_records", "piccolo_decision_records", "Commits kept for other participants, on the shards that this node leads."),
    ("write_pauses", "piccolo_write_pauses_total", "Times that an export or KEYS on this node locked all shards."),
];

/// The part of a `cmdstat_` field, its divisor, the metric and its help.
#[rustfmt::skip]
const COMMAND_PARTS: &[(&str, f64, &str, &str)] = &[
    ("calls", 1.0, "redis_commands_total", "Calls by command."),
    ("usec", 1e6, "redis_commands_duration_seconds_total", "Time until the reply, by command."),
    ("rejected_calls", 1.0, "redis_commands_rejected_calls_total", "Calls refused before they ran."),
    ("failed_calls", 1.0, "redis_commands_failed_calls_total", "Calls that returned an error."),
];

/// The same for a `dbN` field.
#[rustfmt::skip]
const DB_PARTS: &[(&str, f64, &str, &str)] = &[
    ("keys", 1.0, "redis_db_keys", "Keys in this node's replicas."),
    ("expires", 1.0, "redis_db_keys_expiring", "Keys with a TTL."),
    ("avg_ttl", 1e3, "redis_db_avg_ttl_seconds", "The mean TTL of those keys."),
];

const INSTANCE_LABELS: [&str; 7] = [
    "redis_version",
    "redis_mode",
    "role",
    "os",
    "run_id",
    "tcp_port",
    "maxmemory_policy",
];
const NODE_LABELS: [&str; 4] = ["piccolo_version", "node_id", "node_name", "cluster_id"];

type Info<'t> = BTreeMap<&'t str, &'t str>;

pub(super) fn write(out: &mut Exposition, server: &Server) {
    let statistics = server.statistics();
    let info: Info<'_> = statistics
        .info
        .lines()
        .filter_map(|line| line.split_once(':'))
        .collect();
    let label = |name| (name, info.get(name).copied().unwrap_or_default());
    out.family("redis_up", "1 whenever the node answers.");
    out.sample(&[], 1);
    out.family("redis_instance_info", "The node as Redis clients see it.");
    out.sample(&INSTANCE_LABELS.map(label), 1);
    out.family("piccolo_node_info", "The node's version and identity.");
    out.sample(&NODE_LABELS.map(label), 1);
    for (field, name, help) in FIELDS {
        // Some are not available on every platform.
        let Some(&value) = info.get(field) else {
            continue;
        };
        out.family(name, help);
        out.sample(
            &[],
            match value {
                "ok" => "1",
                "err" => "0",
                number => number,
            },
        );
    }
    let filled = info
        .keys()
        .filter_map(|field| field.strip_prefix("db")?.parse().ok());
    let dbs: DbSet = Db::standard().chain(filled.map(Db::new)).collect();
    for (key, divisor, name, help) in DB_PARTS {
        out.family(name, help);
        for db in dbs.iter().map(|db| format!("db{}", db.number())) {
            out.sample(
                &[("db", &db)],
                info.get(&*db).map_or(0.0, |parts| part(parts, key)) / divisor,
            );
        }
    }
    write_commands(out, &info, &statistics);
}

fn write_commands(out: &mut Exposition, info: &Info<'_>, statistics: &Statistics) {
    let prefixed = |prefix: &'static str| {
        info.iter()
            .filter_map(move |(field, parts)| Some((field.strip_prefix(prefix)?, *parts)))
    };
    for (key, divisor, name, help) in COMMAND_PARTS {
        out.family(name, help);
        for (command, parts) in prefixed("cmdstat_") {
            out.sample(&[("cmd", command)], part(parts, key) / divisor);
        }
    }
    out.family("redis_errors_total", "Error replies by code.");
    // `rate` misses the errors with which a series begins.
    if !info.contains_key("errorstat_OOM") {
        out.sample(&[("err", "OOM")], 0);
    }
    for (code, parts) in prefixed("errorstat_") {
        out.sample(&[("err", code)], part(parts, "count"));
    }
    out.family("redis_slowlog_length", "Entries in the slow log.");
    out.sample(&[], statistics.slowlog_length);
    out.histogram_family(
        "redis_commands_latencies_usec",
        "Time until the reply, by command.",
    );
    for (command, total, latencies) in &statistics.commands {
        // The bounds of LATENCY HISTOGRAM, whose microsecond has 1,024 ns.
        let buckets = (2..=23).map(|power| {
            (
                f64::from(1_u32 << power),
                latencies.calls_below(1024 << power),
            )
        });
        out.histogram(
            &[("cmd", command)],
            buckets,
            latencies.calls(),
            total.as_micros() as f64,
        );
    }
}

/// The number under `key` in `a=1,b=2`.
fn part(parts: &str, key: &str) -> f64 {
    let number = parts
        .split(',')
        .find_map(|part| part.strip_prefix(key)?.strip_prefix('=')?.parse().ok());
    number.unwrap_or(f64::NAN)
}
