//! How large a collection may be and still be packed, the budgets of requests and scripts, and the number of databases.

use base::Db;

use crate::settings::Settings;
use crate::types::stream_log::Idmp;

/// The thresholds at which collections leave their packed form, under the names of Redis's
/// configuration. They decide what `OBJECT ENCODING` tells and in which order a collection is walked, so they
/// are part of the state machine: all replicas of a shard have the same ones at the same entry of the log.
///
/// The defaults are those of Redis 7.2. The default budgets belong to the format: other values would change
/// how a log replays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// `hash-max-listpack-entries`: fields.
    pub hash_max_listpack_entries: usize,
    /// `hash-max-listpack-value`: bytes of a field or a value.
    pub hash_max_listpack_value: usize,
    /// `set-max-intset-entries`: members that are all whole numbers.
    pub set_max_intset_entries: usize,
    /// `set-max-listpack-entries`: members. With 0, sets are kept as in Redis 7.0.
    pub set_max_listpack_entries: usize,
    /// `set-max-listpack-value`: bytes of a member.
    pub set_max_listpack_value: usize,
    /// `zset-max-listpack-entries`: members.
    pub zset_max_listpack_entries: usize,
    /// `zset-max-listpack-value`: bytes of a member.
    pub zset_max_listpack_value: usize,
    /// `list-max-listpack-size`: elements of a node if positive; -1 to -5 stand for 4, 8, 16, 32 and 64 KiB.
    pub list_max_listpack_size: i32,
    /// `stream-node-max-bytes`.
    pub stream_node_max_bytes: usize,
    /// `stream-node-max-entries`.
    pub stream_node_max_entries: usize,
    /// `stream-idmp-duration` and `stream-idmp-maxsize`: the deduplication state of a new stream.
    pub stream_idmp: Idmp,
    /// `hll-sparse-max-bytes`: the string of a HyperLogLog.
    pub hll_sparse_max_bytes: usize,
    /// `request-max-steps`.
    pub request_max_steps: u64,
    /// `script-max-steps`.
    pub script_max_steps: u64,
    /// `script-max-memory`: bytes of Lua values.
    pub script_max_memory: usize,
    /// `databases`. It never falls.
    pub databases: usize,
}

impl Limits {
    /// The most elements that any packed form has, whatever is configured: a write to it moves the rest of
    /// it, so it must stay short.
    pub(crate) const PACKED_ELEMENTS_MAX: usize = 16 << 10;

    /// What the settings say, and the defaults where they say nothing.
    pub fn of(settings: &Settings) -> Limits {
        let mut limits = Limits::default();
        for (name, text) in settings.without_users() {
            let number = std::str::from_utf8(text).ok();
            if let Some(number) = number.and_then(|text| text.parse().ok()) {
                limits.set(name, number);
            }
        }
        limits
    }

    /// Changes the threshold of that name in Redis's configuration; false if none has it.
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

const _: () = assert!(Limits::PACKED_ELEMENTS_MAX <= crate::types::packed::ELEMENTS_MAX);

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
