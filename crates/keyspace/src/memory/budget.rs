//! Memory limits as replicas enforce them: a [`Budget`] from the log against the size of the data.
//!
//! [`ShardState::memory_used`] differs between replicas, so apply must not depend on it. [`Keyspace::data_bytes`] is a function of the
//! content alone: about the least memory that the content can use. Its formula is part of format 2, including the size classes and element
//! sizes that it uses; the `growth` test of `engine` pins it.

/// The memory limits that the leader logs with one entry. They are ceilings on the total `Keyspace::data_bytes`, not allowances for
/// growth, so they also account for data added by earlier entries that were not yet applied when this one was proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// From this size on, commands that may add data are refused, unless the policy has keys to evict.
    pub refuse_bytes: usize,
    /// Above this size, replicas evict keys themselves, if the policy allows it. `usize::MAX` forbids all eviction.
    pub evict_bytes: usize,
    /// The ceiling that keeps the process from running out of memory. It also stops a running transaction or script.
    pub hard_bytes: usize,
    /// No string may grow beyond this length: writing or loading a snapshot holds a second copy of it.
    pub string_bytes: usize,
    /// Present if a replica has tiering.
    pub tier: Option<TierBudget>,
}

/// The additional limits of a shard with tiering, whose data may exceed memory. The ceilings apply to the data that cannot spill to
/// disk, which is called *pinned*: `Keyspace::pinned_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierBudget {
    /// Like [`Budget::refuse_bytes`], for pinned data.
    pub refuse_bytes: usize,
    /// Like [`Budget::evict_bytes`], for pinned data.
    pub evict_bytes: usize,
    /// The shard's `TierSizes::spillable` when the leader computed `Budget::hard_bytes`. Such data may be on disk, where removing it
    /// frees no memory. So when commands remove some, `hard_bytes` is lowered by the same amount.
    pub spillable_bytes: usize,
    /// Whether [`Budget::refuse_bytes`] comes from the disk capacity.
    pub is_disk_limit: bool,
    /// A ceiling on the shard's count of [`Rewrites`](crate::tier::Rewrites): the bytes of spillable values that writes have changed.
    /// Once the count exceeds it, the rest of the log entry is not applied, and those writes are sent again.
    pub rewrite_ceiling: usize,
    /// A transaction cannot be stopped halfway at `rewrite_ceiling`. Instead it is refused beforehand if the values that it may change
    /// exceed this size.
    pub rewrite_bytes: usize,
    /// This many bytes of recently changed values are assumed to be still in memory, so changing them again does not count as a
    /// rewrite.
    pub hot_bytes: usize,
}

impl TierBudget {
    /// Values may be cold, but there is no further ceiling.
    pub const UNLIMITED: TierBudget = TierBudget {
        refuse_bytes: usize::MAX,
        evict_bytes: usize::MAX,
        spillable_bytes: 0,
        is_disk_limit: false,
        rewrite_ceiling: usize::MAX,
        rewrite_bytes: usize::MAX,
        hot_bytes: 0,
    };
}

impl Budget {
    /// The budget of format 1 entries, and between entries.
    pub const UNLIMITED: Budget = Budget {
        refuse_bytes: usize::MAX,
        evict_bytes: usize::MAX,
        hard_bytes: usize::MAX,
        string_bytes: usize::MAX,
        tier: None,
    };
}
