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

            /// Everything that there is.
            pub const ALL: $set = $set($(1 << $bit)|*);

            /// The union of both sets.
            pub const fn with(self, other: $set) -> $set {
                $set(self.0 | other.0)
            }

            /// Whether all of `other` is in this set.
            pub const fn contains(self, other: $set) -> bool {
                self.0 & other.0 == other.0
            }

            /// The names of what is in the set, in the order in which Redis prints them.
            pub fn names(self) -> impl Iterator<Item = &'static str> {
                [$(($set::$constant, $text),)*]
                    .into_iter()
                    .filter(move |(one, _)| self.contains(*one))
                    .map(|(_, name)| name)
            }

            /// The one member of that name, in any case.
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
        /// It may change the data.
        WRITE = 0 "write",
        /// It reads data and changes none.
        READONLY = 1 "readonly",
        /// It may take memory: refused when there is none left.
        DENYOOM = 2 "denyoom",
        /// It comes from a module.
        MODULE = 3 "module",
        /// It administers the server.
        ADMIN = 4 "admin",
        /// It belongs to publish and subscribe.
        PUBSUB = 5 "pubsub",
        /// Scripts may not call it.
        NOSCRIPT = 6 "noscript",
        /// It may wait.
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
        /// It takes constant or logarithmic time.
        FAST = 13 "fast",
        /// Allowed before authentication.
        NO_AUTH = 14 "no_auth",
        /// Its keys may be left out.
        NO_MANDATORY_KEYS = 16 "no_mandatory_keys",
        /// Refused while the data is being loaded in the background.
        NO_ASYNC_LOADING = 17 "no_async_loading",
        /// Refused inside `MULTI`.
        NO_MULTI = 18 "no_multi",
        /// Where its keys stand depends on its arguments.
        MOVABLEKEYS = 19 "movablekeys",
        /// Allowed while a script is busy.
        ALLOW_BUSY = 20 "allow_busy",
    }
}

bits! {
    /// The categories by which access-control lists name commands.
    Categories {
        /// Keys of any type.
        KEYSPACE = 0 "keyspace",
        /// Reads; derived.
        READ = 1 "read",
        /// Writes; derived.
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
        /// Administration; derived.
        ADMIN = 13 "admin",
        /// Constant or logarithmic time; derived.
        FAST = 14 "fast",
        /// Whatever is not fast; derived.
        SLOW = 15 "slow",
        /// What may wait; derived.
        BLOCKING = 16 "blocking",
        /// What may harm or disturb.
        DANGEROUS = 17 "dangerous",
        /// The connection itself.
        CONNECTION = 18 "connection",
        /// `MULTI` and its kin.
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
    /// What a command does with the keys of one [`KeySpec`](super::KeySpec).
    KeyFlags {
        /// Reads the value.
        RO = 0 "RO",
        /// Reads and changes it.
        RW = 1 "RW",
        /// Writes over it without reading.
        OW = 2 "OW",
        /// Removes it.
        RM = 3 "RM",
        /// Gives the user data out of it, or copies it.
        ACCESS = 4 "access",
        /// Changes data that is there.
        UPDATE = 5 "update",
        /// Adds data.
        INSERT = 6 "insert",
        /// Deletes content.
        DELETE = 7 "delete",
        /// Is no key, but is routed like one.
        NOT_KEY = 8 "not_key",
        /// There may be keys elsewhere.
        INCOMPLETE = 9 "incomplete",
        /// Other flags hold for some arguments.
        VARIABLE_FLAGS = 10 "variable_flags",
    }
}

bits! {
    /// Facts about a command that clients are not shown.
    Traits {
        /// In a transaction, its sources may be the results of earlier commands, which multiplies its cost.
        COMPOUNDS = 0 "compounds",
        /// No prediction covers its result. Before format 5, its handler checks the entry's budget when a transaction across shards commits.
        UNRESERVED = 1 "unreserved",
        /// It returns less when its reply reaches the limit, so that commit must give it the limit that its first run had.
        TRUNCATES = 2 "truncates",
        /// It may use its keys in another database, which a `DB` option names, or else the argument after its only key.
        OTHER_DB = 3 "other_db",
        /// It treats its keys independently once its condition has held, so an import may give each shard its own.
        DIVISIBLE = 4 "divisible",
        /// Across shards, a transaction gives each shard its own keys.
        SPLIT_IN_TRANSACTION = 5 "split_in_transaction",
        /// It reads only the hash fields that its arguments name.
        NAMED_FIELDS = 6 "named_fields",
        /// Its reply depends on the time at which it runs.
        SHOWS_TIME = 7 "shows_time",
        /// Its reply differs between replicas, so a script that may write cannot call it.
        OF_ONE_REPLICA = 8 "of_one_replica",
        /// It counts as a use of its keys even under `CLIENT NO-TOUCH`.
        TOUCHES = 9 "touches",
        /// It adds one element, however many arguments it has.
        ADDS_ONE = 10 "adds_one",
        /// `CLIENT PAUSE WRITE` holds it back, although it lacks the flag `write`.
        PAUSED_AS_WRITE = 11 "paused_as_write",
        /// It runs while the data is being loaded: it needs neither data nor other nodes.
        RUNS_WHILE_LOADING = 12 "runs_while_loading",
        /// Otherwise it waits for the end of the load. Redis accepts it then, so libraries send it early and expect no refusal.
        AWAITS_LOAD = 13 "awaits_load",
        /// A subscribed client may use it in RESP2.
        FOR_SUBSCRIBERS = 14 "for_subscribers",
        /// The Sentinel port allows it.
        ON_SENTINEL_PORT = 15 "on_sentinel_port",
        /// It runs at once inside `MULTI`.
        NOT_QUEUED = 16 "not_queued",
        /// It neither sees nor changes the outcome of earlier commands, so the writes around it share an entry.
        INDEPENDENT = 17 "independent",
        /// `CLIENT CACHING` skips it and holds for the command after it.
        KEEPS_CACHING = 18 "keeps_caching",
        /// It only reports, so the audit log leaves it out although it is `admin`.
        REPORTS = 19 "reports",
        /// It administers the cluster: `MULTI` refuses it, and the audit log skips the repeats of a tool that polls.
        OF_CLUSTER = 20 "of_cluster",
        /// Where its growth is predicted, it may store its arguments once for each element of its key.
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
