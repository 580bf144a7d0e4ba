//! The fields of each INFO section.

use std::sync::LazyLock;

use base::lock;
use coordinator::key_counts::{self, KeyCounts};
use platform::{CpuTime, Process};

use super::super::{REDIS_VERSION, modules};
use super::Fields;
use crate::messaging::pubsub::Kind;
use crate::ports::placement::SAMPLE_INTERVAL;
use crate::settings::Number;
use crate::shared::Shared;

/// The approximate memory of a node without data. The fragmentation ratio allows for it, or a small data set would look fragmented.
const PROCESS_BYTES: u64 = 64 << 20;

static SYSTEM: LazyLock<String> = LazyLock::new(|| {
    let system = rustix::system::uname();
    let parts = [system.sysname(), system.release(), system.machine()];
    parts.map(|it| it.to_string_lossy()).join(" ")
});

static EXECUTABLE: LazyLock<Option<String>> =
    LazyLock::new(|| Some(std::env::current_exe().ok()?.display().to_string()));

pub(super) fn server(shared: &Shared, fields: &mut Fields) {
    let facts = &shared.facts;
    let now = shared.now();
    let uptime = now.since(facts.started).as_secs();
    fields.put("redis_version", REDIS_VERSION);
    // The binary is not built from a Redis commit.
    fields.put("redis_git_sha1", "00000000");
    fields.put("redis_git_dirty", 0);
    fields.put("redis_build_id", facts.version);
    fields.put("server_name", "piccolo");
    fields.put("piccolo_version", facts.version);
    fields.put("redis_mode", "standalone");
    fields.put("os", &*SYSTEM);
    fields.put("arch_bits", usize::BITS);
    fields.put("monotonic_clock", "POSIX clock_gettime");
    fields.put("multiplexing_api", platform::MULTIPLEXING_API);
    fields.put("process_id", std::process::id());
    fields.put("process_supervised", "no");
    fields.put("run_id", &facts.run_id);
    fields.put("tcp_port", facts.redis_address.port());
    fields.put("server_time_usec", now.millis() * 1000);
    fields.put("uptime_in_seconds", uptime);
    fields.put("uptime_in_days", uptime / (24 * 60 * 60));
    let samples_per_second = 1000 / SAMPLE_INTERVAL.as_millis();
    fields.put("hz", samples_per_second);
    fields.put("configured_hz", samples_per_second);
    fields.put("lru_clock", now.millis() / 1000 % (1 << 24));
    if let Some(executable) = &*EXECUTABLE {
        fields.put("executable", executable);
    }
    fields.put("config_file", &facts.config_file);
    fields.put("io_threads_active", u8::from(shared.placement.active() > 1));
}

pub(super) fn clients(shared: &Shared, fields: &mut Fields) {
    fields.put("connected_clients", shared.clients.len());
    fields.put("cluster_connections", 0);
    fields.put("maxclients", shared.max_clients());
    fields.put("blocked_clients", shared.clients.blocked());
    fields.put("tracking_clients", shared.tracking.metrics().clients);
    let (keys, on_nokey) = crate::clients::blocking_keys::count(&shared.clients);
    fields.put("total_blocking_keys", keys);
    fields.put("total_blocking_keys_on_nokey", on_nokey);
}

pub(super) fn memory(shared: &Shared, fields: &mut Fields) {
    let (used, peak) = shared.metrics.memory_used();
    let startup = shared.metrics.memory_at_start();
    let data = used.saturating_sub(startup);
    let resident = Process::current().resident_bytes();
    fields.put("used_memory", used);
    fields.put("used_memory_human", human(used));
    if let Some(resident) = resident {
        fields.put("used_memory_rss", resident);
        fields.put("used_memory_rss_human", human(resident));
    }
    fields.put("used_memory_peak", peak);
    fields.put("used_memory_peak_human", human(peak));
    fields.put("used_memory_peak_perc", percent(used, peak));
    fields.put("used_memory_overhead", startup);
    fields.put("used_memory_startup", startup);
    fields.put("used_memory_dataset", data);
    fields.put("used_memory_dataset_perc", percent(data, data));
    let keyspaces: Vec<_> = shared.store().keyspace_metrics().collect();
    let retained: usize = keyspaces.iter().map(|it| it.retained_bytes).sum();
    fields.put("used_memory_retained", retained);
    if let Some(resident) = resident {
        let ratio = resident as f64 / (used + PROCESS_BYTES) as f64;
        fields.put("mem_fragmentation_ratio", format_args!("{ratio:.2}"));
        let beside = i128::from(resident) - i128::from(used);
        fields.put("mem_fragmentation_bytes", beside);
    }
    let system = shared.store().system_memory();
    if let Some(total) = system.ram_bytes {
        fields.put("total_system_memory", total);
        fields.put("total_system_memory_human", human(total));
    }
    let limit = shared.settings.text_of("maxmemory").parse().unwrap_or(0);
    // A script from SCRIPT LOAD is in every shard, and one from EVAL only in some.
    let most_scripts = keyspaces.iter().map(|it| it.scripts).max();
    fields.put("number_of_cached_scripts", most_scripts.unwrap_or(0));
    let most_libraries = keyspaces.iter().map(|it| it.libraries).max();
    fields.put("number_of_libraries", most_libraries.unwrap_or(0));
    // The interpreter frees a script's values when it ends, so only the sources remain.
    let scripts: usize = keyspaces.iter().map(|it| it.script_bytes.0).sum();
    let libraries: usize = keyspaces.iter().map(|it| it.script_bytes.1).sum();
    fields.put("used_memory_lua", scripts);
    fields.put("used_memory_lua_human", human(scripts as u64));
    fields.put("used_memory_vm_eval", scripts);
    fields.put("used_memory_vm_functions", libraries);
    fields.put("used_memory_vm_total", scripts + libraries);
    fields.put("allocator_allocated", used);
    fields.put("maxmemory", limit);
    fields.put("maxmemory_human", human(limit));
    fields.put(
        "maxmemory_policy",
        shared.settings.text_of("maxmemory-policy"),
    );
    let guard = shared.store().memory_guard_bytes().unwrap_or(0) as u64;
    fields.put("memory_guard", guard);
    fields.put("memory_guard_human", human(guard));
    if let Some(limit) = system.limit {
        fields.put("process_memory_limit", limit.bytes);
        fields.put("process_memory_limit_source", limit.source);
    }
    if let Some(bytes) = shared.store().spare.bytes() {
        fields.put("process_memory_spare", bytes);
    }
    fields.put("mem_not_counted_for_evict", 0);
    fields.put("mem_replication_backlog", 0);
    fields.put("mem_total_replication_buffers", 0);
    fields.put("mem_clients_slaves", 0);
    let clients = shared.clients.list().into_iter();
    let bytes = clients.map(|it| it.waiting_bytes() as u64 + it.counters.query_bytes.get());
    fields.put("mem_clients_normal", bytes.sum::<u64>());
    fields.put("client_memory_used", shared.clients.memory.used_bytes());
    fields.put("client_memory_limit", shared.clients.memory.limit_bytes());
    fields.put("mem_cluster_links", 0);
    fields.put(
        "mem_allocator",
        runtime::small_address_space().map_or("mimalloc", |_| "libc"),
    );
    let cpu_percent = shared.store().defrag.stats().cpu_percent;
    fields.put("active_defrag_running", cpu_percent);
    let (pending, freed) = shared.store().lazy_frees();
    fields.put("lazyfree_pending_objects", pending);
    fields.put("lazyfreed_objects", freed);
}

/// The `Persistence` section. The `aof_*` fields describe the write-ahead log. A snapshot is reported both as an RDB save and as an AOF
/// rewrite. `aof_last_write_status` shows only whether the disk is full, because any other failure of the log ends the process.
pub(super) fn persistence(shared: &Shared, fields: &mut Fields) {
    let snapshot = shared
        .store()
        .keyspace_metrics()
        .any(|keyspace| keyspace.snapshot_running);
    let saves = shared.store().save_status();
    let status = |has_failed| if has_failed { "err" } else { "ok" };
    let seconds =
        |time: Option<std::time::Duration>| time.map_or(-1, |time| i128::from(time.as_secs()));
    let running = saves.running_since.map(|since| since.elapsed());
    let last_save = saves.last_save.unwrap_or(shared.facts.started);
    fields.put("loading", u8::from(shared.loading.is_on()));
    fields.put("async_loading", 0);
    fields.put("rdb_changes_since_last_save", saves.unsaved_entries);
    fields.put("rdb_bgsave_in_progress", u8::from(running.is_some()));
    fields.put("rdb_last_save_time", last_save.seconds());
    fields.put("rdb_last_bgsave_status", status(saves.has_failed));
    fields.put("rdb_last_bgsave_time_sec", seconds(saves.last_duration));
    fields.put("rdb_current_bgsave_time_sec", seconds(running));
    fields.put("rdb_saves", saves.saves);
    fields.put("aof_enabled", 1);
    fields.put(
        "aof_rewrite_in_progress",
        u8::from(snapshot || running.is_some()),
    );
    fields.put("aof_rewrite_scheduled", u8::from(saves.is_scheduled));
    fields.put(
        "aof_last_bgrewrite_status",
        status(saves.has_failed || saves.has_rewrite_failed),
    );
    fields.put("aof_rewrites", saves.rewrites);
    fields.put(
        "aof_last_write_status",
        status(shared.store().is_disk_full()),
    );
    fields.put("module_fork_in_progress", 0);
}

/// All fields are present with tiering off too, so that their metrics have no gaps.
pub(super) fn tiering(shared: &Shared, fields: &mut Fields) {
    let stats = shared.store().tiering_stats().unwrap_or_default();
    let tier = shared.store().tier_report().unwrap_or_default();
    fields.put(
        "tiering_enabled",
        u8::from(stats.disk_limit_bytes.is_some()),
    );
    fields.put("tiering_hot_bytes", tier.memory_bytes());
    fields.put("tiering_pinned_bytes", tier.pinned_bytes());
    fields.put("tiering_cached_bytes", stats.loaded_bytes);
    fields.put("tiering_cold_bytes", tier.cold_bytes());
    fields.put("tiering_cold_keys", stats.cold_keys);
    fields.put("tiering_disk_bytes", stats.disk_bytes);
    fields.put("tiering_disk_limit", stats.disk_limit_bytes.unwrap_or(0));
    fields.put("tiering_disk_full", u8::from(stats.is_full));
    fields.put("tiering_segments", stats.segments);
    fields.put("tiering_used_ratio", tier.usage.used_permille as f64 / 1e3);
    fields.put("tiering_loads", stats.loads);
    fields.put("tiering_read_bytes", stats.read_bytes);
    fields.put("tiering_spilled_bytes", stats.spilled_bytes);
    fields.put("tiering_compacted_bytes", stats.compacted_bytes);
    fields.put("tiering_damaged_reads", stats.damaged);
    let hit_rate = tier.usage.hit_rate().unwrap_or(1.0);
    fields.put("tiering_hit_rate", format_args!("{hit_rate:.4}"));
    fields.put("tiering_reads", stats.reads);
    fields.put("tiering_read_mean_usec", tier.usage.read_micros);
}

pub(super) fn stats(shared: &Shared, fields: &mut Fields) {
    let totals = shared.metrics.totals_without_calls();
    let [commands, input, output] = shared.metrics.rates();
    let kilobytes = |bytes: u64| format!("{:.2}", bytes as f64 / 1024.0);
    fields.put("total_connections_received", totals.connections);
    fields.put("total_commands_processed", totals.commands);
    fields.put("instantaneous_ops_per_sec", commands);
    fields.put("total_net_input_bytes", totals.input_bytes);
    fields.put("total_net_output_bytes", totals.output_bytes);
    fields.put("instantaneous_input_kbps", kilobytes(input));
    fields.put("instantaneous_output_kbps", kilobytes(output));
    fields.put("rejected_connections", totals.rejected);
    fields.put("sync_full", 0);
    fields.put("sync_partial_ok", 0);
    fields.put("sync_partial_err", 0);
    fields.put("expired_subkeys", totals.expired_fields);
    fields.put("expired_keys", totals.expired);
    // All expiry counts as active: keys are removed by log entries, never lazily by a read.
    fields.put("expired_keys_active", totals.expired);
    fields.put("evicted_keys", totals.evicted);
    fields.put("evicted_clients", totals.evicted_clients);
    fields.put("keyspace_hits", totals.hits);
    fields.put("keyspace_misses", totals.misses);
    fields.put("pubsub_channels", shared.pubsub.len(Kind::Channel));
    fields.put("pubsub_patterns", shared.pubsub.len(Kind::Pattern));
    fields.put("pubsubshard_channels", shared.pubsub.len(Kind::Shard));
    fields.put("latest_fork_usec", 0);
    fields.put("total_forks", 0);
    fields.put("migrate_cached_sockets", 0);
    fields.put("slave_expires_tracked_keys", 0);
    let defrag = shared.store().defrag.stats();
    let current = defrag
        .running_since
        .map(|it| it.elapsed())
        .unwrap_or_default();
    fields.put("active_defrag_hits", defrag.hits);
    fields.put("active_defrag_misses", defrag.misses);
    fields.put(
        "total_active_defrag_time",
        (defrag.time + current).as_millis(),
    );
    fields.put("current_active_defrag_time", current.as_millis());
    let tracking = shared.tracking.metrics();
    fields.put("tracking_total_keys", tracking.keys);
    fields.put("tracking_total_items", tracking.items);
    fields.put("tracking_total_prefixes", tracking.prefixes);
    fields.put("unexpected_error_replies", 0);
    fields.put("total_error_replies", totals.errors.values().sum::<u64>());
    let denied = lock(&shared.acl_log);
    for (reason, name) in [
        ("auth", "auth"),
        ("command", "cmd"),
        ("key", "key"),
        ("channel", "channel"),
    ] {
        let field = format!("acl_access_denied_{name}");
        fields.put(&field, denied.count(reason));
    }
    drop(denied);
    fields.put("total_reads_processed", totals.reads);
    fields.put("total_writes_processed", totals.writes);
    fields.put("io_uring_writes_processed", totals.batched_writes);
    let across = shared.store().cross_shard_stats();
    fields.put("cross_shard_transactions", across.transactions);
    fields.put("cross_shard_commands", across.commands);
    fields.put("transaction_conflicts", across.conflicts);
    fields.put("transaction_recoveries", across.recoveries);
    fields.put("lock_waits", across.lock_waits);
    fields.put("lock_wait_usec", across.lock_wait_micros);
    fields.put("lock_holders", across.lock_holders);
    fields.put("decision_records", across.decision_records);
    fields.put("write_pauses", across.write_pauses);
    let dropped = &runtime::METRICS.log_lines_dropped;
    fields.put(
        "log_lines_dropped",
        dropped.load(std::sync::atomic::Ordering::Relaxed),
    );
}

/// The calls and total time of each command. A write's time includes replication and the disk.
pub(super) fn command_stats(shared: &Shared, fields: &mut Fields) {
    for (name, command) in shared.metrics.totals().calls {
        let micros = command.nanos / 1000;
        let each = command.nanos as f64 / 1000.0 / command.calls.max(1) as f64;
        fields.put(
            &format!("cmdstat_{name}"),
            format_args!(
                "calls={},usec={micros},usec_per_call={each:.2},rejected_calls={},failed_calls={}",
                command.calls, command.rejected, command.failed
            ),
        );
    }
}

pub(super) fn latency_stats(shared: &Shared, fields: &mut Fields) {
    if shared.settings.number(Number::LatencyTracking) == 0 {
        return;
    }
    let percentiles = shared.settings.text_of("latency-tracking-info-percentiles");
    let percentiles = percentiles.split_whitespace();
    let percentiles: Vec<f64> = percentiles.filter_map(|word| word.parse().ok()).collect();
    for (name, command) in shared.metrics.totals().calls {
        // Calls from scripts have no latencies.
        if command.nanos == 0 {
            continue;
        }
        let metrics = percentiles.iter().map(|percent| {
            let micros = command.latencies.percentile(*percent) as f64 / 1000.0;
            format!("p{percent}={micros:.3}")
        });
        let metrics: Vec<String> = metrics.collect();
        let field = format!("latency_percentiles_usec_{name}");
        fields.put(&field, metrics.join(","));
    }
}

/// The `Replication` section. Nodes replicate through Raft, not Redis replication, so each one reports itself as a master without replicas.
pub(super) fn replication(shared: &Shared, fields: &mut Fields) {
    fields.put("role", "master");
    fields.put("connected_slaves", 0);
    fields.put("master_failover_state", "no-failover");
    fields.put("master_replid", &shared.facts.run_id);
    fields.put("master_replid2", "0".repeat(40));
    fields.put("master_repl_offset", 0);
    fields.put("second_repl_offset", -1);
    fields.put("repl_backlog_active", 0);
    fields.put("repl_backlog_size", 0);
    fields.put("repl_backlog_first_byte_offset", 0);
    fields.put("repl_backlog_histlen", 0);
}

pub(super) fn cpu(shared: &Shared, fields: &mut Fields) {
    // Integers are formatted much faster than floats.
    let mut put = |name, seconds: f64| {
        let micros = (seconds * 1e6).round() as u64;
        fields.put(
            name,
            format_args!("{}.{:06}", micros / 1_000_000, micros % 1_000_000),
        );
    };
    let serial = shared.store().serial_times();
    put("serial_shard_seconds", serial.turns.as_secs_f64());
    put("serial_apply_seconds", serial.apply.as_secs_f64());
    put("serial_peer_seconds", serial.peers.as_secs_f64());
    let (time, children) = (CpuTime::own(), CpuTime::of_children());
    put("used_cpu_sys", time.system);
    put("used_cpu_user", time.user);
    put("used_cpu_sys_children", children.system);
    put("used_cpu_user_children", children.user);
    if let Some(time) = Process::current().main_thread_time() {
        put("used_cpu_sys_main_thread", time.system);
        put("used_cpu_user_main_thread", time.user);
    }
}

pub(super) fn error_stats(shared: &Shared, fields: &mut Fields) {
    // Scripts can make up error codes, and each core limits the number of those on its own. Apply the limit again to the codes of all cores
    // together.
    let mut errors = crate::stats::ErrorCounts::default();
    for (prefix, count) in shared.metrics.totals_without_calls().errors {
        errors.add(&prefix, count);
    }
    for (prefix, count) in errors.by_code() {
        fields.put(
            &format!("errorstat_{prefix}"),
            format_args!("count={count}"),
        );
    }
}

pub(super) fn cluster(_: &Shared, fields: &mut Fields) {
    fields.put("cluster_enabled", 0);
}

pub(super) fn keyspace(counts: KeyCounts, fields: &mut Fields) {
    for (db, it) in key_counts::total(counts) {
        fields.put(
            &format!("db{}", db.number()),
            format_args!(
                "keys={},expires={},avg_ttl={},subexpiry={}",
                it.keys, it.expiring, it.average_ttl_millis, it.hashes_with_expiry
            ),
        );
    }
}

pub(super) fn modules(_: &Shared, fields: &mut Fields) {
    for (name, version) in modules::all() {
        let rest = "api=1,filters=0,usedby=[],using=[],options=[]";
        fields.put("module", format_args!("name={name},ver={version},{rest}"));
    }
}

pub(super) fn search(shared: &Shared, fields: &mut Fields) {
    let store = shared.store();
    let version = modules::SEARCH.1;
    let (major, minor, patch) = (version / 10_000, version / 100 % 100, version % 100);
    fields.put("search_version", format_args!("{major}.{minor}.{patch}"));
    let count = keyspace::indexes::definitions::count(&store.settings());
    fields.put("search_number_of_indexes", count);
    let bytes: usize = store.keyspace_metrics().map(|it| it.index_bytes).sum();
    fields.put("search_used_memory_indexes", bytes);
    for (name, setting) in [
        ("search_query_timeout_ms", "search-timeout"),
        ("search_timeout_policy", "search-on-timeout"),
        ("search_max_search_results", "search-max-search-results"),
    ] {
        fields.put(name, shared.settings.text_of(setting));
    }
}

/// The `Piccolo` section. A peer's round-trip time is -1 until it is known.
pub(super) fn piccolo(shared: &Shared, fields: &mut Fields) {
    let facts = &shared.facts;
    let store = shared.store();
    let peers = (shared.links.peers)();
    let alive = peers.iter().filter(|peer| peer.alive).count();
    let shards = store.shards();
    let led = store.statuses().iter().filter(|shard| shard.led).count();
    fields.put("piccolo_version", facts.version);
    fields.put("node_id", facts.node_id);
    fields.put("node_name", &facts.node_name);
    fields.put("peer_address", &facts.peer_address);
    fields.put("redis_address", facts.redis_address);
    let http_address = facts.http_address.map(|address| address.to_string());
    fields.put("http_address", http_address.unwrap_or_default());
    let cluster = shared.cluster();
    // Empty until the node belongs to a cluster.
    let id = cluster.cluster_id.map(|id| id.to_string());
    fields.put("cluster_id", id.unwrap_or_default());
    fields.put("cluster_state", cluster.state);
    fields.put("nodes_known", peers.len() + 1);
    fields.put("nodes_alive", alive + 1);
    fields.put("shards", shards);
    fields.put("shards_led", led);
    fields.put("fsync", store.fsync());
    for (number, peer) in peers.iter().enumerate() {
        let rtt = peer
            .rtt_micros
            .map_or(-1, |micros| i64::try_from(micros).unwrap_or(i64::MAX));
        fields.put(
            &format!("peer{number}"),
            format_args!(
                "name={},address={},state={},rtt_us={rtt}",
                without_commas(&peer.name),
                without_commas(&peer.address),
                without_commas(&peer.state),
            ),
        );
    }
}

/// A comma would end the value within its line.
fn without_commas(text: &str) -> String {
    text.replace(',', "_")
}

/// A percentage in Redis's format. It is 100% if `whole` is 0.
fn percent(part: u64, whole: u64) -> String {
    let percent = match whole {
        0 => 100.0,
        whole => part as f64 / whole as f64 * 100.0,
    };
    format!("{percent:.2}%")
}

/// A size in Redis's human-readable format: `1.50M`.
fn human(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["K", "M", "G", "T", "P"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let (mut size, mut unit) = (bytes as f64 / 1024.0, 0);
    while size >= 1024.0 && unit + 1 < UNITS.len() {
        size /= 1024.0;
        unit += 1;
    }
    format!("{size:.2}{}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_written_as_in_redis() {
        for (bytes, text) in [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1.00K"),
            (993_568, "970.28K"),
            (1 << 30, "1.00G"),
            (u64::MAX, "16384.00P"),
        ] {
            assert_eq!(human(bytes), text);
        }
    }
}
