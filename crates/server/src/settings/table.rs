//! The table of all cluster-wide settings. The manual's tables are generated from it.

use super::form::Form;

/// A setting under its name in Redis's configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    /// The setting's name in earlier versions of Redis; empty for none.
    pub(crate) older_name: &'static str,
    /// The value while none is set.
    pub(crate) default: &'static str,
    pub(crate) form: Form,
    /// False if the setting is accepted only for compatibility.
    pub(crate) has_effect: bool,
    /// For the manual: the setting's effect, or the reason why it has none.
    pub(crate) note: &'static str,
}

const fn setting(name: &'static str, default: &'static str, form: Form) -> Setting {
    Setting {
        name,
        older_name: "",
        default,
        form,
        has_effect: true,
        note: "",
    }
}

impl Setting {
    /// Refuses a setting that some node of a cluster in this format would ignore.
    pub(crate) fn check_format(&self, format: base::Format) -> Result<(), String> {
        if self.name == "request-max-steps" && format.lacks(base::Feature::WorkLimit) {
            return Err(
                "it is not available until the cluster uses format 5; upgrade all nodes first"
                    .into(),
            );
        }
        Ok(())
    }

    const fn formerly(mut self, name: &'static str) -> Setting {
        self.older_name = name;
        self
    }

    const fn effect(mut self, what: &'static str) -> Setting {
        self.note = what;
        self
    }

    const fn ignored(mut self, why: &'static str) -> Setting {
        self.has_effect = false;
        self.note = why;
        self
    }
}

const INT: i64 = i32::MAX as i64;
const LONG: i64 = i64::MAX;
const COUNT: Form = Form::Number(0, LONG);
const SMALL: Form = Form::Number(0, INT);
const SIZE: Form = Form::Memory(0, LONG);
const PORT: Form = Form::Number(0, 65_535);
const PERCENT: Form = Form::Number(0, 100);

const POLICIES: Form = Form::Word(&[
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "volatile-lrm",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "allkeys-lrm",
    "noeviction",
]);
const SIGNALS: Form = Form::Words(&["default", "save", "nosave", "now", "force"]);

const LOG: &str = "Piccolo uses its own write-ahead log, to which this does not apply";
const TABLES: &str = "hash tables resize incrementally and need no tuning";
const LARGE: &str = "large values are always freed on a background thread";
const ALLOCATOR: &str = "the allocator is mimalloc, and defragmentation has its own schedule";
const REPLICAS: &str = "replication uses Raft; see the `cluster` section of the configuration";
const SLOTS: &str = "clients see the cluster as one standalone Redis";
const PROCESS: &str = "left to the service manager or operator";
const COUNTERS: &str = "LFU counters always use these defaults";
const ARRAYS: &str = "arrays are stored as trees, not in slices";
const EXPIRY: &str = "expired keys are indexed by time, not sampled";

/// All settings, sorted by name.
pub(crate) const SETTINGS: &[Setting] = &[
    setting(
        "acl-pubsub-default",
        "resetchannels",
        Form::Word(&["allchannels", "resetchannels"]),
    )
        .effect("Whether new ACL users may use all channels or none."),
    setting("acllog-max-len", "128", COUNT)
        .effect("Maximum number of `ACL LOG` entries on each node."),
    setting("active-defrag-cycle-max", "75", Form::Number(1, 99))
        .effect("Percentage of one core that defragmentation takes while writes fragment more than it compacts."),
    setting("active-defrag-cycle-min", "25", Form::Number(1, 99))
        .effect("Percentage of one core that defragmentation takes otherwise."),
    setting("active-defrag-ignore-bytes", "16777216", Form::Memory(1, LONG))
        .effect("Defragmentation ignores less waste than this, or than 4 MiB."),
    setting(
        "active-defrag-max-scan-fields",
        "1000",
        Form::Number(1, LONG),
    )
    .ignored(ALLOCATOR),
    setting("active-defrag-threshold-lower", "10", Form::Number(0, 1000))
        .effect("Defragmentation ignores less waste than this percentage of the data."),
    setting(
        "active-defrag-threshold-upper",
        "100",
        Form::Number(0, 1000),
    )
    .ignored(ALLOCATOR),
    setting("active-expire-effort", "1", Form::Number(1, 10)).ignored(EXPIRY),
    setting("activedefrag", "yes", Form::YesNo)
        .effect("Whether nodes [defragment](memory.md#defragmentation) their memory in the background."),
    setting("activerehashing", "yes", Form::YesNo).ignored(TABLES),
    setting("aof-disable-auto-gc", "no", Form::YesNo).ignored(LOG),
    setting("aof-load-truncated", "yes", Form::YesNo).ignored(LOG),
    setting("aof-rewrite-incremental-fsync", "yes", Form::YesNo).ignored(LOG),
    setting("aof-timestamp-enabled", "no", Form::YesNo).ignored(LOG),
    setting("aof-use-rdb-preamble", "yes", Form::YesNo).ignored(LOG),
    setting("array-slice-size", "4096", Form::Number(256, 65_536)).ignored(ARRAYS),
    setting("array-sparse-kmax", "10", Form::Number(0, 256)).ignored(ARRAYS),
    setting("array-sparse-kmin", "5", Form::Number(0, 256)).ignored(ARRAYS),
    setting("auto-aof-rewrite-min-size", "67108864", SIZE).ignored(LOG),
    setting("auto-aof-rewrite-percentage", "100", SMALL).ignored(LOG),
    setting("busy-reply-threshold", "5000", COUNT).formerly("lua-time-limit")
        .effect("Milliseconds after which a [long script](scripts.md#long-scripts) can be killed, and other clients of its shard get `BUSY`. With 0, they wait."),
    setting("client-output-buffer-limit", "", Form::OutputLimits)
        .effect("[Limits on the unread output](limits.md#output-buffers) of each client. Overrides `redis.output_buffer_limit` and `redis.pubsub_buffer_limit`."),
    setting("cluster-allow-pubsubshard-when-down", "yes", Form::YesNo).ignored(SLOTS),
    setting("cluster-allow-reads-when-down", "no", Form::YesNo).ignored(SLOTS),
    setting("cluster-allow-replica-migration", "yes", Form::YesNo).ignored(SLOTS),
    setting("cluster-announce-bus-port", "0", PORT).ignored(SLOTS),
    setting("cluster-announce-hostname", "", Form::Text).ignored(SLOTS),
    setting("cluster-announce-human-nodename", "", Form::Text).ignored(SLOTS),
    setting("cluster-announce-ip", "", Form::Text).ignored(SLOTS),
    setting("cluster-announce-port", "0", PORT).ignored(SLOTS),
    setting("cluster-announce-tls-port", "0", PORT).ignored(SLOTS),
    setting("cluster-link-sendbuf-limit", "0", COUNT).ignored(SLOTS),
    setting("cluster-migration-barrier", "1", SMALL).ignored(SLOTS),
    setting("cluster-node-timeout", "15000", COUNT).ignored(SLOTS),
    setting("cluster-preferred-endpoint-type", "ip", Form::Word(&["ip", "hostname", "unknown-endpoint"])).ignored(SLOTS),
    setting("cluster-replica-no-failover", "no", Form::YesNo).formerly("cluster-slave-no-failover").ignored(SLOTS),
    setting("cluster-replica-validity-factor", "10", SMALL).formerly("cluster-slave-validity-factor").ignored(SLOTS),
    setting("cluster-require-full-coverage", "yes", Form::YesNo).ignored(SLOTS),
    setting("crash-log-enabled", "yes", Form::YesNo).ignored(PROCESS),
    setting("crash-memcheck-enabled", "yes", Form::YesNo).ignored(PROCESS),
    setting("databases", "16", Form::Number(16, 256))
        .effect("The number of databases, from 16 to 256. It can only be raised, because a lower number could hide keys."),
    setting("dynamic-hz", "yes", Form::YesNo).ignored(EXPIRY),
    setting("hash-max-listpack-entries", "512", COUNT).formerly("hash-max-ziplist-entries")
        .effect("Maximum number of fields in a packed hash."),
    setting("hash-max-listpack-value", "64", SIZE).formerly("hash-max-ziplist-value")
        .effect("Maximum size in bytes of a field or value in a packed hash."),
    setting("hll-sparse-max-bytes", "3000", SIZE)
        .effect("Maximum size in bytes of a sparse HyperLogLog."),
    setting("hz", "10", SMALL).ignored(EXPIRY),
    setting("jemalloc-bg-thread", "yes", Form::YesNo).ignored(ALLOCATOR),
    setting("latency-monitor-threshold", "0", COUNT)
        .effect("`LATENCY` records events that take at least this many milliseconds; 0 disables it."),
    setting("latency-tracking", "yes", Form::YesNo)
        .effect("Whether `LATENCY HISTOGRAM` and `INFO latencystats` report command latencies."),
    setting(
        "latency-tracking-info-percentiles",
        "50 99 99.9",
        Form::Percentiles,
    )
        .effect("The percentiles that `INFO latencystats` reports."),
    setting("lazyfree-lazy-eviction", "no", Form::YesNo).ignored(LARGE),
    setting("lazyfree-lazy-expire", "no", Form::YesNo).ignored(LARGE),
    setting("lazyfree-lazy-server-del", "no", Form::YesNo).ignored(LARGE),
    setting("lazyfree-lazy-user-del", "no", Form::YesNo).ignored(LARGE),
    setting("lazyfree-lazy-user-flush", "no", Form::YesNo).ignored(LARGE),
    setting("lfu-decay-time", "1", SMALL).ignored(COUNTERS),
    setting("lfu-log-factor", "10", SMALL).ignored(COUNTERS),
    setting("list-compress-depth", "0", SMALL).ignored("lists are not compressed"),
    setting("list-max-listpack-size", "-2", Form::Number(-INT - 1, INT))
        .formerly("list-max-ziplist-size")
        .effect("Maximum size of a list node: elements if positive; -1 to -5 mean 4 to 64 KiB."),
    setting("loglevel", "notice", Form::Word(&["debug", "verbose", "notice", "warning"])).ignored(PROCESS),
    setting("masteruser", "", Form::Text).ignored(REPLICAS),
    setting("maxmemory", "0", SIZE)
        .effect("Limit in bytes on each node's data, as reported by `used_memory` in `INFO`. With 0, the [memory guard](memory.md) applies."),
    setting("maxmemory-clients", "0", Form::MemoryOrPercent)
        .effect("Limit on the [buffers of all clients](limits.md#client-memory) of each node, in bytes or as a percentage of `maxmemory`. With 0, it follows from the node's memory."),
    setting("maxmemory-eviction-tenacity", "10", PERCENT)
        .ignored("each log entry evicts a bounded number of keys"),
    setting("maxmemory-policy", "noeviction", POLICIES)
        .effect("Which keys are evicted when the data exceeds `maxmemory`. If none can be, commands that could add data fail with `OOM`."),
    setting("maxmemory-samples", "5", Form::Number(1, 64))
        .effect("Number of keys sampled for each eviction."),
    setting("min-replicas-max-lag", "10", SMALL)
        .formerly("min-slaves-max-lag")
        .ignored(REPLICAS),
    setting("min-replicas-to-write", "0", SMALL)
        .formerly("min-slaves-to-write")
        .effect("At most the followers that every write waits for anyway: half of the voters, rounded down. A higher value is refused."),
    setting("no-appendfsync-on-rewrite", "no", Form::YesNo).ignored(LOG),
    setting("notify-keyspace-events", "", Form::Events)
        .effect("Which keyspace events are published, as Redis's class letters; `m` (key misses) is accepted but publishes nothing, because reads create no log entry. `S`, `T`, `I` and `V` add the subkey channels, which name the fields of a hash."),
    setting("oom-score-adj", "no", Form::Word(&["no", "yes", "relative", "absolute"])).ignored(PROCESS),
    setting("oom-score-adj-values", "0 200 800", Form::Text).ignored(PROCESS),
    setting(
        "proc-title-template",
        "{title} {listen-addr} {server-mode}",
        Form::Text,
    )
    .ignored(PROCESS),
    setting("propagation-error-behavior", "ignore", Form::Word(&["ignore", "panic", "panic-on-replicas"])).ignored(REPLICAS),
    setting("rdb-del-sync-files", "no", Form::YesNo).ignored(LOG),
    setting("rdb-save-incremental-fsync", "yes", Form::YesNo).ignored(LOG),
    setting("rdbcompression", "yes", Form::YesNo).ignored(LOG),
    setting("repl-backlog-size", "1048576", Form::Memory(1, LONG)).ignored(REPLICAS),
    setting("repl-backlog-ttl", "3600", COUNT).ignored(REPLICAS),
    setting("repl-disable-tcp-nodelay", "no", Form::YesNo).ignored(REPLICAS),
    setting(
        "repl-diskless-load",
        "disabled",
        Form::Word(&["disabled", "on-empty-db", "swapdb"]),
    )
    .ignored(REPLICAS),
    setting("repl-diskless-sync", "yes", Form::YesNo).ignored(REPLICAS),
    setting("repl-diskless-sync-delay", "5", SMALL).ignored(REPLICAS),
    setting("repl-diskless-sync-max-replicas", "0", SMALL).ignored(REPLICAS),
    setting("repl-ping-replica-period", "10", Form::Number(1, INT))
        .formerly("repl-ping-slave-period")
        .ignored(REPLICAS),
    setting("repl-timeout", "60", Form::Number(1, INT)).ignored(REPLICAS),
    setting("replica-announce-ip", "", Form::Text).formerly("slave-announce-ip").ignored(REPLICAS),
    setting("replica-announce-port", "0", PORT).formerly("slave-announce-port").ignored(REPLICAS),
    setting("replica-announced", "yes", Form::YesNo).ignored(REPLICAS),
    setting("replica-ignore-disk-write-errors", "no", Form::YesNo).ignored(REPLICAS),
    setting("replica-ignore-maxmemory", "yes", Form::YesNo)
        .formerly("slave-ignore-maxmemory")
        .ignored(REPLICAS),
    setting("replica-lazy-flush", "no", Form::YesNo)
        .formerly("slave-lazy-flush")
        .ignored(REPLICAS),
    setting("replica-priority", "100", SMALL)
        .formerly("slave-priority")
        .ignored(REPLICAS),
    setting("replica-read-only", "yes", Form::YesNo).formerly("slave-read-only").ignored(REPLICAS),
    setting("replica-serve-stale-data", "yes", Form::YesNo).formerly("slave-serve-stale-data")
        .effect("With `no`, reads stay linearizable after `READONLY`. No other reads are ever stale."),
    setting("request-max-steps", "1000000000", Form::Number(1_000_000, LONG))
        .effect("The [work](limits.md#work) that one command or transaction may do on a shard, at least 1,000,000 steps. The default takes 3 to 4 s."),
    setting("requirepass", "", Form::Password)
        .effect("The password for `AUTH`. Only its hash is stored, so `CONFIG GET` shows only whether one is set. Overrides `redis.password`."),
    setting(
        "sanitize-dump-payload",
        "no",
        Form::Word(&["no", "yes", "clients"]),
    )
    .ignored("`RESTORE` payloads are always validated"),
    setting("save", "", Form::Pairs)
        .ignored("snapshots are triggered by log growth, see `storage.snapshot_every`"),
    setting("script-max-memory", "1073741824", Form::Memory(4 << 20, 32 << 30))
        .effect("The memory that the Lua values of one script or function call may take, from 4 MiB to 32 GiB."),
    setting("script-max-steps", "3000000000", Form::Number(1000, LONG))
        .effect("The work that one script or function call may do, at least 1,000 steps. The default is roughly what Redis does in 10 s."),
    setting("search-default-dialect", "1", Form::Number(1, 4))
        .effect("The dialect of a [search](search.md) that names none."),
    setting("search-max-search-results", "1000000", Form::Number(0, 1_000_000))
        .effect("The most that the offset and count of `FT.SEARCH` may be together."),
    setting("search-on-timeout", "fail", Form::Word(&["fail"]))
        .effect("Always `fail`, because no result is partial."),
    setting("search-timeout", "5000", SMALL)
        .effect("The `TIMEOUT` of a search that names none, in milliseconds of work per shard. `request-max-steps` limits it, and 0 means that limit."),
    setting("set-max-intset-entries", "512", COUNT)
        .effect("Maximum number of members in a set encoded as an intset."),
    setting("set-max-listpack-entries", "128", COUNT)
        .effect("Maximum number of members in a packed set; with 0, sets are encoded as in Redis 7.0."),
    setting("set-max-listpack-value", "64", SIZE)
        .effect("Maximum size in bytes of a member of a packed set."),
    setting("shutdown-on-sigint", "default", SIGNALS).ignored(LOG),
    setting("shutdown-on-sigterm", "default", SIGNALS).ignored(LOG),
    setting("shutdown-timeout", "10", SMALL).ignored(REPLICAS),
    setting("slowlog-log-slower-than", "10000", Form::Number(-1, LONG))
        .effect("The slow log records commands that take at least this many microseconds; -1 disables it."),
    setting("slowlog-max-len", "128", COUNT)
        .effect("Maximum number of slow log entries on each node."),
    setting("stop-writes-on-bgsave-error", "yes", Form::YesNo).ignored(LOG),
    setting("stream-idmp-duration", "100", Form::Number(1, 86_400))
        .effect("Seconds for which a new stream remembers an idempotent ID of `XADD IDMP`; `XCFGSET` changes it for one stream."),
    setting("stream-idmp-maxsize", "100", Form::Number(1, 10_000))
        .effect("Number of idempotent IDs that a new stream remembers for each producer."),
    setting("stream-node-max-bytes", "4096", SIZE)
        .effect("Maximum size in bytes of a stream node; `XTRIM ~` removes whole nodes."),
    setting("stream-node-max-entries", "100", COUNT)
        .effect("Maximum number of entries in a stream node; `XTRIM ~` removes whole nodes."),
    setting("tcp-keepalive", "300", SMALL)
        .effect("Seconds of silence after which TCP probes a client; three unanswered probes close the connection. Applies to new connections; 0 disables it."),
    setting("timeout", "0", SMALL)
        .effect("Closes a connection that is idle for this many seconds; 0 disables it. Subscribers, blocked clients and connections with Sentinel lookups are exempt."),
    setting("tracking-table-max-keys", "1000000", COUNT)
        .effect("The most keys that each node tracks for client-side caching; beyond it, some are invalidated. 0 means no limit."),
    setting("zset-max-listpack-entries", "128", COUNT).formerly("zset-max-ziplist-entries")
        .effect("Maximum number of members in a packed sorted set."),
    setting("zset-max-listpack-value", "64", SIZE).formerly("zset-max-ziplist-value")
        .effect("Maximum size in bytes of a member of a packed sorted set."),
];

/// The setting with this current or former name, ignoring case.
pub(crate) fn by_name(name: &[u8]) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| {
        let names = [setting.name, setting.older_name].into_iter();
        // Most settings have no former name.
        let mut names = names.filter(|known| !known.is_empty());
        names.any(|known| known.as_bytes().eq_ignore_ascii_case(name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_budgets_are_those_of_the_shards() {
        let limits = keyspace::Limits::default();
        let default = |name: &str| by_name(name.as_bytes()).unwrap().default;
        assert_eq!(
            default("request-max-steps"),
            limits.request_max_steps.to_string()
        );
        assert_eq!(
            default("script-max-steps"),
            limits.script_max_steps.to_string()
        );
        assert_eq!(
            default("script-max-memory"),
            limits.script_max_memory.to_string()
        );
    }

    #[test]
    fn search_defaults_are_those_of_the_coordinator() {
        let mut state = keyspace::ShardState::new(1);
        let unset = coordinator::searching::Defaults::of(state.settings());
        let all = SETTINGS.iter().filter(|it| it.name.starts_with("search-"));
        let changes = Vec::from_iter(all.map(|it| (it.name, Some(it.default.as_bytes()))));
        state.change_settings(&changes).unwrap();
        assert_eq!(
            coordinator::searching::Defaults::of(state.settings()),
            unset
        );
    }

    #[test]
    fn defaults_are_values_as_they_are_kept() {
        assert!(SETTINGS.is_sorted_by(|one, next| one.name < next.name));
        for setting in SETTINGS {
            let read = setting.form.read(setting.default.as_bytes());
            assert_eq!(read.as_deref(), Ok(setting.default), "{}", setting.name);
        }
    }
}
