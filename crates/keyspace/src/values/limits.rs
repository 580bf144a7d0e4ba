//! The thresholds of packed collections, the budgets of requests and scripts, and the number of databases.

use base::Db;

use crate::values::stream_log::Idmp;

/// The thresholds at which collections leave their packed form, named as in Redis's configuration. They affect `OBJECT ENCODING` and the
/// iteration order, so they are replicated: all replicas of a shard use the same limits at the same log entry.
///
/// The defaults are those of Redis 7.2. The default limits on the steps and memory of requests and scripts are part of the log format:
/// with other defaults, replaying an old log could give other results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// `hash-max-listpack-entries`: fields.
    pub hash_max_listpack_entries: usize,
    /// `hash-max-listpack-value`: bytes of a field or a value.
    pub hash_max_listpack_value: usize,
    /// `set-max-intset-entries`: members of a set that holds only integers.
    pub set_max_intset_entries: usize,
    /// `set-max-listpack-entries`: members. With 0, no set uses the `listpack` encoding, as in Redis 7.0.
    pub set_max_listpack_entries: usize,
    /// `set-max-listpack-value`: bytes of a member.
    pub set_max_listpack_value: usize,
    /// `zset-max-listpack-entries`: members.
    pub zset_max_listpack_entries: usize,
    /// `zset-max-listpack-value`: bytes of a member.
    pub zset_max_listpack_value: usize,
    /// `list-max-listpack-size`: elements of a node if positive; -1 to -5 mean 4, 8, 16, 32 and 64 KiB.
    pub list_max_listpack_size: i32,
    /// `stream-node-max-bytes`: bytes of a stream node, which is a block of consecutive entries.
    pub stream_node_max_bytes: usize,
    /// `stream-node-max-entries`: entries of a stream node, including deleted ones; 0 means no limit.
    pub stream_node_max_entries: usize,
    /// `stream-idmp-duration` and `stream-idmp-maxsize`: the settings with which a new stream deduplicates `XADD IDMP`.
    pub stream_idmp: Idmp,
    /// `hll-sparse-max-bytes`: bytes of a `HyperLogLog` in the sparse encoding, beyond which it becomes dense.
    pub hll_sparse_max_bytes: usize,
    /// `request-max-steps`: the units of work that one command or transaction may do on a shard.
    pub request_max_steps: u64,
    /// `script-max-steps`: the units of work that one script or function call may do.
    pub script_max_steps: u64,
    /// `script-max-memory`: bytes of Lua values.
    pub script_max_memory: usize,
    /// `databases`: the number of databases, which never decreases.
    pub databases: usize,
}

impl Limits {
    /// The maximum number of elements in any packed form, regardless of the configuration. A write shifts the following bytes, so the value
    /// must stay short.
    pub(crate) const PACKED_ELEMENTS_MAX: usize = 16 << 10;

    /// Sets the threshold with the Redis configuration name `name`. Returns false if there is no such threshold.
    pub(crate) fn set(&mut self, name: &str, number: i64) -> bool {
        let size = usize::try_from(number).unwrap_or_default();
        let within = |range: std::ops::RangeInclusive<u32>| {
            number.clamp((*range.start()).into(), (*range.end()).into()) as u32
        };
        match name {
            "hash-max-listpack-entries" => self.hash_max_listpack_entries = size,
            "hash-max-listpack-value" => self.hash_max_listpack_value = size,
            "set-max-intset-entries" => self.set_max_intset_entries = size,
            "set-max-listpack-entries" => self.set_max_listpack_entries = size,
            "set-max-listpack-value" => self.set_max_listpack_value = size,
            "zset-max-listpack-entries" => self.zset_max_listpack_entries = size,
            "zset-max-listpack-value" => self.zset_max_listpack_value = size,
            "list-max-listpack-size" => {
                let most = i64::from(i32::MAX);
                self.list_max_listpack_size = number.clamp(-most, most) as i32;
            }
            "stream-node-max-bytes" => self.stream_node_max_bytes = size,
            "stream-node-max-entries" => self.stream_node_max_entries = size,
            "stream-idmp-duration" => self.stream_idmp.duration_secs = within(Idmp::DURATIONS_SECS),
            "stream-idmp-maxsize" => self.stream_idmp.max_size = within(Idmp::MAX_SIZES),
            "hll-sparse-max-bytes" => self.hll_sparse_max_bytes = size,
            "request-max-steps" => self.request_max_steps = number.unsigned_abs(),
            "script-max-steps" => self.script_max_steps = number.unsigned_abs(),
            "script-max-memory" => self.script_max_memory = size,
            "databases" => self.databases = size.clamp(Db::COUNT_MIN, Db::COUNT_MAX),
            _ => return false,
        }
        true
    }
}

const _: () = assert!(Limits::PACKED_ELEMENTS_MAX <= crate::values::packed::ELEMENTS_MAX);

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            list_max_listpack_size: -2,
            stream_node_max_bytes: 4096,
            stream_node_max_entries: 100,
            stream_idmp: Idmp::default(),
            hll_sparse_max_bytes: 3000,
            request_max_steps: 1_000_000_000,
            script_max_steps: 3_000_000_000,
            script_max_memory: 1 << 30,
            databases: Db::COUNT_MIN,
        }
    }
}
