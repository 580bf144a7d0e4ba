//! The format of replicated data: which bytes may be written, and what they mean.

use std::fmt;

/// One number for everything that replicas must understand alike.
///
/// The log holds commands, so a format also fixes what each command does. Every entry names its format and is
/// applied with that format's semantics by all later versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Format {
    /// Released as commit `da5d37e`.
    V1 = 1,
    /// Released as commit `d9b8d5c`.
    V2 = 2,
    /// Released as commit `aaabae6`.
    V3 = 3,
    /// Released as commit `90b630c`.
    V4 = 4,
    /// Not released yet.
    V5 = 5,
}

impl Format {
    /// The format of a node that does not know the cluster's yet.
    pub const FIRST: Format = Format::V1;
    /// The oldest format in which this version serves clients: that of the previous release. Entries of older formats are still replayed,
    /// and a node writes them from its start until the cluster has left such a format (ADR 68).
    pub const OLDEST_SERVED: Format = Format::V4;
    /// The newest format that this version supports.
    pub const LATEST: Format = Format::V5;

    /// The format with that number, if this version supports it.
    pub const fn from_number(number: u32) -> Option<Format> {
        match number {
            1 => Some(Format::V1),
            2 => Some(Format::V2),
            3 => Some(Format::V3),
            4 => Some(Format::V4),
            5 => Some(Format::V5),
            _ => None,
        }
    }

    /// Its number in log entries and in the cluster map.
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Whether the feature is part of this format.
    #[inline]
    pub const fn has(self, feature: Feature) -> bool {
        self.number() >= feature.first_format().number()
    }

    /// Whether the feature came after this format.
    #[inline]
    pub const fn lacks(self, feature: Feature) -> bool {
        !self.has(feature)
    }
}

macro_rules! features {
    ($($format:ident { $($(#[$doc:meta])* $feature:ident,)* })*) => {
        /// What a format has changed. Code asks for a feature, and never for a format's number.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($($(#[$doc])* $feature,)*)*
        }

        impl Feature {
            /// The format that brought it.
            #[inline]
            pub const fn first_format(self) -> Format {
                match self {
                    $($(Feature::$feature)|* => Format::$format,)*
                }
            }
        }
    };
}

// The features of a released format never change. One is deleted when no code asks for it any more.
features! {
    V2 {
        /// The options and subcommands that Redis and Valkey have added since 7.2.
        CommandOptions,
        /// Corrections to results, errors and encodings of commands.
        CorrectedResults,
        /// Corrections to consumer groups, stream counters and blocking stream reads.
        CorrectedStreams,
        /// DUMP and RESTORE use the RDB versions after Redis 7.2.
        NewerPayloads,
        /// Fields of hashes can expire.
        FieldExpiry,
        /// Each entry carries a memory budget.
        MemoryBudgets,
        /// The limits of scripts are settings, and a call is charged for its work.
        ScriptLimits,
        /// A script that meets a limit or a lock is rolled back.
        ScriptRollback,
        /// Scripts get the globals, commands and replies of Redis 8.
        ScriptsAsRedis8,
        /// Commands, transactions and scripts span shards.
        CrossShard,
        /// Slots move, and the number of shards changes.
        Resize,
        /// Zones, standby replicas, balancing by size, and a changeable number of replicas.
        Placement,
        /// Replicas compare digests of their state.
        ConsistencyChecks,
    }
    V3 {
        /// WATCH, FUNCTION, SCRIPT and reads of whole shards wait for prepared transactions.
        WaitForCommit,
        /// The setting `databases` can exceed 16.
        ExtraDatabases,
        /// Time never goes backwards between shards.
        SharedTime,
        /// Validation sees changes of stream metadata and of a hash's encoding.
        ExactVersions,
        /// A stream that is renamed or copied between shards keeps the order in which its pending entries are claimed.
        CopiedClaimOrder,
        /// Results and replies are charged to the entry's budget, and a reply is never dropped after its write.
        ResultBudgets,
        /// A script gets a slice in the log, and can be killed.
        LongScripts,
        /// Leaders keep the state of a long speculation between its steps, and steps run ahead or in bulk.
        LinearSpeculation,
        /// Intersections, differences and stored selections across shards copy only the part of a source that matters.
        PartialCopies,
        /// A change of settings and the deletion of a library travel alone.
        Deltas,
        /// All participants of a transaction vote, any of them can decide it, and the requests of many clients share one.
        BatchCommit,
        /// The cluster map holds the format that the cluster began with.
        FirstFormat,
        /// Rules place the keys of a prefix apart from the others of their slots.
        Families,
        /// A move sends only the changes of a large value under its lock.
        MovedPatches,
        /// An import remembers its source after slots have moved.
        KeptImportSource,
        /// Lost quorums can be restored in place.
        Recovery,
        /// The log of shard 0 orders all Pub/Sub messages.
        OrderedMessages,
    }
    V4 {
        /// Shards record the outcome of the requests that an arbiter commits for other nodes.
        Receipts,
        /// The time of a shard is set back after wrong clocks, and so is that of restore points.
        TimeCorrections,
        /// The slot map drops the planes of removed families.
        PrunedFamilies,
        /// One step of a speculation runs many scripts that span shards.
        ScriptStretches,
        /// A blocking command that finds an element, a read-only script and WATCH share the commit of their pipeline.
        SharedCommits,
        /// A running import counts the evictions of its keys.
        ImportEvictions,
        /// A shard keeps a hash of its history, and the archive identifies entries by it. Points name their interval.
        HistoryHashes,
        /// A recovery suspends the recovered shards until each slot has one owner again, so it works during a resize.
        Reconciliation,
        /// JSON documents, arrays, Bloom filters and vector sets, with their event classes and ACL categories.
        ExtensionTypes,
        /// Values on disk: snapshots that name segments, digests of value hashes, and budgets for two tiers.
        Tiering,
        /// The definitions of search indexes are settings of every shard, and leaders answer searches.
        Search,
    }
    V5 {
        /// KEYS and the scans return an error for a pattern that takes too long, instead of leaving the name out.
        PatternErrors,
        /// `BGREWRITEAOF` erases deleted values from the files of all nodes.
        Erasure,
        /// A running import notices the writes of other clients to its keys.
        ImportGuards,
        /// Shards record the lag of an import, and when it last reported.
        ImportProgress,
        /// A new node proves the cluster's password or secret before it joins.
        AuthenticatedJoins,
        /// A node without a replica asks the leader whether a stored script pops.
        ScriptPops,
        /// A request can leave the confirmation of its leader to a later one, or bring its sender's term along.
        SharedConfirmations,
        /// A call that exceeds a limit of one request rolls back its transaction, and stops the later writes of its entry.
        StoppedPipelines,
        /// `request-max-steps` takes the place of the limits on work that JSON, Bloom filters, arrays, vector sets and patterns had.
        /// A script cannot catch the refusal of a call that needs too much work or memory.
        WorkLimit,
        /// With tiering, an entry has limits on the values that its writes change, which must be spilled again.
        RewriteLimits,
        /// A read before a write of its request is in the log, and all replicas run all reads of a transaction.
        LoggedReads,
        /// A shard tries the commands of a transaction before it votes, unless they are bounded. No limit on memory applies at the commit.
        TriedVotes,
        /// The matches of JSON paths, the candidates of geographic searches and the ids of trims count against a command's memory. `XREAD`
        /// returns no part of its reply, and arithmetic on documents stops at the hard limit.
        MemoryCharges,
        /// JSON floats are read with correct rounding, and integers calculate and compare in all their 64 bits.
        ExactJsonNumbers,
        /// A write is refused if an index could not take its key.
        IndexedSizeLimit,
        /// Definitions of indexes have their own limit and the option `INDEXALL`, and a shard logs only the changes of its settings.
        ManyIndexes,
        /// The entries that are in flight together share the limit on the replies to writes.
        SharedReplyLimit,
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}
