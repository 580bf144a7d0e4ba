//! Command properties beyond Redis's description, for the code that schedules, limits and routes calls.
//!
//! The first variant of each enum is the default, which suits a command that touches a few elements of its keys.
//!
//! A property that is *part of the format* decides the results of logged commands, so all replicas and versions must agree on it.

use std::ops::Range;
use std::time::Duration;

use base::Db;
use keyspace::{End, Keyspace, Kind, ShardState};

use super::Command;

/// A property computed from the arguments of a call. `args[0]` is the name.
pub type ByCall<T> = fn(&[&[u8]]) -> T;

/// An estimate computed from a call and the current keyspace. The arity must be valid, and `args[0]` is the name.
pub type Estimate<T = usize> = fn(&[&[u8]], &ShardState, Db) -> T;

/// Returns the memory that a call may add beyond its predicted growth, or `usize::MAX` if only running the call shows whether it stays
/// within the limits on memory and work. The last parameter is the encoded length of all commands in the call's batch. Part of format 5.
pub type Unpredicted = fn(&[&[u8]], &ShardState, Db, usize) -> usize;

/// The maximum steps that a call may [spend](crate::Meter::spend), given the encoded length of all commands in its batch. Part of format 5.
pub type MostSteps = fn(&[&[u8]], &ShardState, Db, usize) -> u64;

/// The condition that a blocking call waits for: the type of value, the positions of its keys, and the timeout if it has one.
pub type Awaited = (Kind, Range<usize>, Option<Duration>);

/// Takes an encoded command from the front of the bytes, and replaces the vector's content with its name and arguments.
/// This passes a table of commands down to code that cannot import it.
pub type Decode = for<'a> fn(&mut &'a [u8], &mut Vec<&'a [u8]>) -> Option<(&'static Command, Db)>;

/// The running time of a write, excluding the cost of its arguments; see [`crate::estimate::cost`]. It never affects a result.
#[derive(Clone, Copy, Debug)]
pub enum Cost {
    /// Zero if the command is `fast` or runs a script; otherwise the cost of rebuilding its keys.
    ByFlags,
    /// No cost beyond the arguments.
    Arguments,
    /// Frees or scans its keys.
    Freeing,
    /// Like `Freeing`, and later commands of a transaction find the value under another key.
    Renaming,
    /// Scans its key if an option after the value compares a digest.
    Digesting,
    /// Fills as many bytes as its [`Growth`] predicts.
    Padding,
    /// Removes the number of elements given by the argument after the key.
    Popping,
    /// Removes the number of elements given by its `COUNT` option.
    Counted,
    /// Like `Counted`, but scans its keys if the option is absent.
    CountedOrAll,
    /// Removes a range of a sorted set, whose size [`Spec::members`](super::Spec::members) computes.
    Removing,
    /// Computed by this function.
    Of(Estimate),
}

/// How much of its keys a read visits unless it is `fast`; see [`crate::estimate::reach::effort`]. Format 1 charges scripts by this, so it
/// must not change for the commands of that format.
#[derive(Clone, Copy, Debug)]
pub enum Reach {
    /// The whole values, unless a `LIMIT offset count` is small.
    Limited,
    /// The whole values, regardless of the options.
    All,
    /// Each byte of one key is compared with each byte of the other.
    Product,
    /// A small part.
    Small,
    /// The number of random elements given by the argument after the key, possibly with repeats.
    Sample,
    /// One page, or the number of elements given by the `COUNT` option.
    Page,
    /// The range between the two indices after the key.
    Span,
    /// A small part if this predicate holds for the arguments.
    SmallIf(ByCall<bool>),
    /// The number of bytes that this function returns.
    Of(Estimate),
}

/// The values that a call and its estimates read, which must first be loaded if they are on disk; see [`crate::estimate::cold`]. It never
/// changes a result.
#[derive(Clone, Copy, Debug)]
pub enum Loads {
    /// The values of its keys, unless the call only overwrites them or its [`Shortcut`] ignores them.
    Keys,
    /// No values.
    Nothing,
    /// Possibly any value.
    Unknown,
    /// Like `Keys` if this predicate holds for the arguments, and otherwise no values.
    If(ByCall<bool>),
    /// Like `Keys`, but only some parts of lists and streams. The function loads those parts, or returns false if there are too many.
    Parts(Estimate<bool>),
    /// The function loads all needed values, or returns false if the call must run on a thread that may block on the disk.
    Of(Estimate<bool>),
}

/// The steps that a script is charged for a call, in addition to its arguments and the work that the handler counts. Part of the format.
#[derive(Clone, Copy, Debug)]
pub enum Steps {
    /// A fixed number of steps.
    Fixed(u64),
    /// The steps to visit the value of the first key.
    Copying,
    /// The steps to move the value of the first key: a string by its length, a collection by this many quarter steps per element.
    Moving(u64),
    /// The steps for the digits that INCRBYFLOAT or HINCRBYFLOAT computes.
    Float,
    /// The steps for the zeros that the call adds to a string.
    Padding,
    /// The steps to build a value from a DUMP payload.
    Restoring,
}

/// How much data a write adds; see [`crate::estimate::growth`]. It is part of the format.
#[derive(Clone, Copy, Debug)]
pub enum Growth {
    /// The size of the arguments if the command is `denyoom`, and otherwise zero.
    Arguments,
    /// Predicted like `Arguments` for the memory check before the write, but the key may get a far larger value.
    Unknown,
    /// Removes its keys.
    Delete,
    /// Moves the value of the first key to the second.
    Rename,
    /// May store a selection of the elements of the key at this position, as `ZRANGESTORE` does.
    Selection(usize),
    /// Extends a string. Given its current length, the function returns the minimum new length; `None` if the call writes nothing.
    Extend(fn(&[&[u8]], usize) -> Option<usize>),
    /// The first key grows by at most the number of bytes that the function returns.
    Adds(fn(&[&[u8]], &Keyspace, Db) -> usize),
    /// Like `Adds` if the predicate holds for the arguments. Otherwise like `Arguments`, so that the call can share a cross-shard commit
    /// with those of other connections.
    AddsIf(ByCall<bool>, fn(&[&[u8]], &Keyspace, Db) -> usize),
    /// The key at position 2 gets the size of the largest key after it.
    Largest,
    /// The key at position 2 gets the size of the first, in the database of a `DB` option.
    Copy,
    /// The first key gets the size of all the others.
    Union,
    /// The first key gets the size of the smallest of the others.
    Intersection,
    /// The first key gets the size of the second.
    Difference,
    /// The number of bytes that the function returns, for a command that contains other commands.
    Of(fn(&[&[u8]], &Keyspace) -> usize),
}

impl Growth {
    /// The rule for one call, which is never `AddsIf`.
    #[inline]
    pub fn of(self, args: &[&[u8]]) -> Growth {
        match self {
            Growth::AddsIf(holds, bytes) if holds(args) => Growth::Adds(bytes),
            Growth::AddsIf(..) => Growth::Arguments,
            other => other,
        }
    }
}

/// The content of the reply to a write; see [`crate::estimate::returned`]. Part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Returns {
    /// Stored data if a key has the flag `access`, or if the command runs a script.
    ByKeys,
    /// A number, whatever the flags of its keys.
    Number,
    /// Stored data, whatever the flags of its keys.
    Data,
    /// The string at its key.
    String,
    /// The string at its key, if a `GET` option follows the value.
    StringIfAsked,
    /// For a read: the strings at all of its keys.
    Strings,
    /// The number of elements given by the argument after the key.
    Popped,
    /// The number of elements given by a final `COUNT` option.
    Counted,
}

/// Selects special handling of a command outside its handler: across shards, for scripts, or in a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// No special handling. Across shards, the handler runs on copies of the keys.
    Plain,
    /// Reads the documents of a search index.
    SearchIndex,
    /// Creates or changes a search index or an alias, or deletes an alias.
    DefineIndex,
    /// Drops a search index.
    DropIndex,
    /// Moves an element from one list to another.
    MoveElement,
    /// Moves a member from one set to another.
    MoveMember,
    /// Pops from the first of its keys that exists.
    PopFirst,
    /// Reads several streams, in a group if it writes.
    ReadStreams,
    /// Its result has only members of its smallest source.
    Intersect,
    /// Its result has only members of the first of its sources.
    Subtract,
    /// Reads a path in several JSON documents.
    GetDocuments,
    /// Sets paths in several JSON documents.
    SetDocuments,
    /// Counts the keys of a database.
    CountKeys,
    /// Lists the keys of a database.
    ListKeys,
    /// Lists one page of the keys of a database.
    ScanKeys,
    /// Picks a random key.
    PickKey,
    /// Empties a database.
    FlushDb,
    /// Empties all databases.
    FlushAll,
    /// Exchanges two databases.
    SwapDb,
    /// Runs the script in its first argument.
    Eval,
    /// Runs the cached script whose digest is its first argument.
    EvalSha,
    /// Calls the function that its first argument names.
    Fcall,
    /// Wraps an `Eval`, `EvalSha` or `Fcall` call together with the caller's ACL permissions.
    Guarded,
    /// Its subcommands manage the script cache.
    ScriptCache,
    /// Caches a script.
    LoadScript,
    /// Checks for cached scripts.
    FindScripts,
    /// Returns a cached script.
    ShowScript,
    /// Empties the script cache.
    FlushScripts,
    /// Ends a running script.
    KillScript,
    /// Its subcommands manage function libraries.
    Libraries,
    /// Reads the function libraries.
    ReadLibraries,
    /// Reports on the libraries and on a running function.
    FunctionStats,
    /// Ends a running function.
    KillFunction,
    /// Returns the time since any replica used a key.
    IdleTime,
    /// Returns how often a key is used, which only the leader knows.
    Frequency,
    /// Opens a transaction.
    Multi,
    /// Runs the open transaction.
    Exec,
    /// Drops the open transaction.
    Discard,
    /// Watches keys for the next transaction.
    Watch,
    /// Selects a database.
    Select,
    /// `CLIENT CACHING`: decides whether the keys of the next command are tracked for client-side caching.
    Caching,
    /// Publishes to the channel in its first argument.
    Publish,
    /// Subscribes to the channels in its arguments.
    Subscribe,
    /// Subscribes to the patterns in its arguments.
    SubscribePatterns,
    /// Unsubscribes from the channels or patterns in its arguments.
    Unsubscribe,
    /// Has keys in the positions that MIGRATE uses.
    Migrate,
    /// Changes the cluster's settings.
    SetConfig,
    /// Changes a setting of the query engine.
    SetSearchOption,
    /// Changes a user.
    SetUser,
    /// Deletes users.
    DeleteUsers,
    /// Starts a backup.
    Export,
}

/// How a cross-shard transaction runs a call on a large value without copying the value.
#[derive(Clone, Copy, Debug)]
pub enum Shortcut {
    /// No shortcut: the value is copied.
    None,
    /// If the predicate holds for the arguments, the call does not read the value, and any change replaces or removes it whole.
    IgnoresValue(ByCall<bool>),
    /// Returns a list's length, like LLEN.
    ListLen,
    /// Pushes at this end of a list.
    Push(End),
    /// Pops from this end of a list.
    Pop(End),
    /// Returns a string's length, like STRLEN.
    StringLen,
    /// Appends to a string, like APPEND.
    Append,
    /// Overwrites part of a string, like SETRANGE.
    SetRange,
    /// Reads one bit, like GETBIT.
    GetBit,
    /// Writes one bit, like SETBIT.
    SetBit,
}
