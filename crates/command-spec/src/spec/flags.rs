//! Sets of named bits: the flags of commands, their ACL categories, the flags of keys.

macro_rules! bits {
    ($(#[$doc:meta])* $set:ident { $($(#[$constant_doc:meta])* $constant:ident = $bit:literal $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $set(u32);

        impl $set {
            /// The empty set.
            pub const NONE: $set = $set(0);
            $($(#[$constant_doc])* pub const $constant: $set = $set(1 << $bit);)*

            /// The set of all members.
            pub const ALL: $set = $set($(1 << $bit)|*);

            /// The union of both sets.
            pub const fn with(self, other: $set) -> $set {
                $set(self.0 | other.0)
            }

            /// Whether all of `other` is in this set.
            pub const fn contains(self, other: $set) -> bool {
                self.0 & other.0 == other.0
            }

            /// The names of the members, in the order in which Redis prints them.
            pub fn names(self) -> impl Iterator<Item = &'static str> {
                [$(($set::$constant, $text),)*]
                    .into_iter()
                    .filter(move |(one, _)| self.contains(*one))
                    .map(|(_, name)| name)
            }

            /// Looks up a member by name, ignoring case.
            pub fn by_name(name: &[u8]) -> Option<$set> {
                [$(($set::$constant, $text),)*]
                    .into_iter()
                    .find(|(_, text)| text.as_bytes().eq_ignore_ascii_case(name))
                    .map(|(one, _)| one)
            }
        }
    };
}

bits! {
    /// The flags of a command.
    Flags {
        /// May change the data.
        WRITE = 0 "write",
        /// Reads data and changes none.
        READONLY = 1 "readonly",
        /// May use more memory, so it is refused when none is left.
        DENYOOM = 2 "denyoom",
        /// Comes from a module.
        MODULE = 3 "module",
        /// Administers the server.
        ADMIN = 4 "admin",
        /// Belongs to publish and subscribe.
        PUBSUB = 5 "pubsub",
        /// Scripts may not call it.
        NOSCRIPT = 6 "noscript",
        /// May block the client.
        BLOCKING = 7 "blocking",
        /// Allowed while the data is being loaded.
        LOADING = 8 "loading",
        /// Allowed on a replica that may be behind.
        STALE = 9 "stale",
        /// `MONITOR` does not show it.
        SKIP_MONITOR = 10 "skip_monitor",
        /// `SLOWLOG` does not show it.
        SKIP_SLOWLOG = 11 "skip_slowlog",
        /// Allowed on a slot that is being imported.
        ASKING = 12 "asking",
        /// Takes constant or logarithmic time.
        FAST = 13 "fast",
        /// Allowed before authentication.
        NO_AUTH = 14 "no_auth",
        /// Its keys may be left out.
        NO_MANDATORY_KEYS = 16 "no_mandatory_keys",
        /// Refused while the data is being loaded in the background.
        NO_ASYNC_LOADING = 17 "no_async_loading",
        /// Refused inside `MULTI`.
        NO_MULTI = 18 "no_multi",
        /// The key positions depend on the arguments.
        MOVABLEKEYS = 19 "movablekeys",
        /// Allowed while a script is busy.
        ALLOW_BUSY = 20 "allow_busy",
    }
}

bits! {
    /// The ACL categories of commands.
    Categories {
        /// Keys of any type.
        KEYSPACE = 0 "keyspace",
        /// Reads; derived from the flags.
        READ = 1 "read",
        /// Writes; derived from the flags.
        WRITE = 2 "write",
        /// Sets.
        SET = 3 "set",
        /// Sorted sets.
        SORTEDSET = 4 "sortedset",
        /// Lists.
        LIST = 5 "list",
        /// Hashes.
        HASH = 6 "hash",
        /// Strings.
        STRING = 7 "string",
        /// Arrays.
        ARRAY = 21 "array",
        /// Bitmaps.
        BITMAP = 8 "bitmap",
        /// HyperLogLogs.
        HYPERLOGLOG = 9 "hyperloglog",
        /// Geographic indices.
        GEO = 10 "geo",
        /// Streams.
        STREAM = 11 "stream",
        /// Publish and subscribe.
        PUBSUB = 12 "pubsub",
        /// Administration; derived from the flags.
        ADMIN = 13 "admin",
        /// Constant or logarithmic time; derived from the flags.
        FAST = 14 "fast",
        /// All commands that are not fast; derived from the flags.
        SLOW = 15 "slow",
        /// Commands that may block; derived from the flags.
        BLOCKING = 16 "blocking",
        /// Potentially dangerous commands.
        DANGEROUS = 17 "dangerous",
        /// Commands that affect the connection.
        CONNECTION = 18 "connection",
        /// `MULTI`, `EXEC` and related commands.
        TRANSACTION = 19 "transaction",
        /// Scripts and functions.
        SCRIPTING = 20 "scripting",
        /// JSON documents.
        JSON = 22 "json",
        /// Bloom filters.
        BLOOM = 23 "bloom",
        /// Search indexes.
        SEARCH = 24 "search",
        /// Vector sets.
        VECTORSET = 25 "vectorset",
    }
}

bits! {
    /// How a command accesses the keys of one [`KeySpec`](super::KeySpec).
    KeyFlags {
        /// Reads the value.
        RO = 0 "RO",
        /// Reads and changes the value.
        RW = 1 "RW",
        /// Overwrites the value without reading it.
        OW = 2 "OW",
        /// Removes the key.
        RM = 3 "RM",
        /// Returns or copies user data from the value.
        ACCESS = 4 "access",
        /// Changes existing data.
        UPDATE = 5 "update",
        /// Adds data.
        INSERT = 6 "insert",
        /// Deletes content.
        DELETE = 7 "delete",
        /// The argument is not a key, but is routed like one.
        NOT_KEY = 8 "not_key",
        /// The specification may not cover all keys.
        INCOMPLETE = 9 "incomplete",
        /// The flags depend on the arguments.
        VARIABLE_FLAGS = 10 "variable_flags",
    }
}

bits! {
    /// Internal properties of a command, which clients do not see.
    Traits {
        /// In a transaction, its sources may be the results of earlier commands, which multiplies its cost.
        COMPOUNDS = 0 "compounds",
        /// Its memory use cannot be predicted, so a cross-shard transaction cannot reserve it. Before format 5, its handler instead checks
        /// the entry's budget when the transaction commits.
        UNRESERVED = 1 "unreserved",
        /// Returns a shorter reply when it reaches the memory limit. A cross-shard transaction may first run it on copies of its keys, so
        /// the commit must give it the same limit as that run, to get the same reply.
        TRUNCATES = 2 "truncates",
        /// May use its keys in another database, which a `DB` option names, or else the argument after its only key.
        OTHER_DB = 3 "other_db",
        /// An import may split the call by shard. Any condition of the call, such as that of `MSETNX`, has already held on the source
        /// server, and the call then treats its keys independently.
        DIVISIBLE = 4 "divisible",
        /// A cross-shard transaction splits the call by shard.
        SPLIT_IN_TRANSACTION = 5 "split_in_transaction",
        /// Reads only the hash fields that its arguments name.
        NAMED_FIELDS = 6 "named_fields",
        /// Its reply depends on the time at which it runs.
        SHOWS_TIME = 7 "shows_time",
        /// Its reply differs between replicas, so a script that may write cannot call it.
        OF_ONE_REPLICA = 8 "of_one_replica",
        /// Counts as a use of its keys even under `CLIENT NO-TOUCH`.
        TOUCHES = 9 "touches",
        /// Adds one element, however many arguments it has.
        ADDS_ONE = 10 "adds_one",
        /// `CLIENT PAUSE WRITE` holds it back, although it lacks the flag `write`.
        PAUSED_AS_WRITE = 11 "paused_as_write",
        /// Runs while the data is being loaded: it needs neither data nor other nodes.
        RUNS_WHILE_LOADING = 12 "runs_while_loading",
        /// Waits until the data is loaded instead of failing. Redis accepts the command while loading, so client libraries send it early.
        AWAITS_LOAD = 13 "awaits_load",
        /// A subscribed client may use it in RESP2.
        FOR_SUBSCRIBERS = 14 "for_subscribers",
        /// The Sentinel port allows it.
        ON_SENTINEL_PORT = 15 "on_sentinel_port",
        /// Runs at once inside `MULTI`.
        NOT_QUEUED = 16 "not_queued",
        /// Neither sees nor changes the outcome of earlier commands, so the writes before and after it in a pipeline can share a log entry.
        INDEPENDENT = 17 "independent",
        /// Does not use up a preceding `CLIENT CACHING`, which then applies to the command after this one.
        KEEPS_CACHING = 18 "keeps_caching",
        /// Only reports, so the audit log leaves it out although it is `admin`.
        REPORTS = 19 "reports",
        /// Administers the cluster. `MULTI` refuses it, and the audit log skips repeated calls, as from a tool that polls.
        OF_CLUSTER = 20 "of_cluster",
        /// If the call has a growth prediction, it may store its arguments once for each element of its key, as a JSON write with a
        /// wildcard path does.
        MULTIPLIES = 21 "multiplies",
    }
}

impl KeyFlags {
    /// Returns or copies the value.
    pub const READ: KeyFlags = KeyFlags::RO.with(KeyFlags::ACCESS);
    /// Returns data that it changes.
    pub const CHANGE: KeyFlags = KeyFlags::RW.with(KeyFlags::ACCESS).with(KeyFlags::UPDATE);
    /// Returns data that it removes.
    pub const TAKE: KeyFlags = KeyFlags::RW.with(KeyFlags::ACCESS).with(KeyFlags::DELETE);
    /// Replaces the value without reading it.
    pub const REPLACE: KeyFlags = KeyFlags::OW.with(KeyFlags::UPDATE);
}
