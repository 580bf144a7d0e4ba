//! What a record states beyond Redis's description, for the code that schedules, limits and routes calls.
//!
//! The first variant of each enum is the default, which suits a command that touches a few elements of its keys.

use std::ops::Range;
use std::time::Duration;

use base::Db;
use keyspace::{End, Keyspace, Kind, ShardState};

use super::Command;

/// A fact that follows from the arguments of a call. `args[0]` is the name.
pub type ByCall<T> = fn(&[&[u8]]) -> T;

/// A number for a call of valid arity, from the keyspace as it is. `args[0]` is the name.
pub type Estimate<T = usize> = fn(&[&[u8]], &ShardState, Db) -> T;

/// The memory that a call may add unforeseen, among commands of the given encoded length. It is `usize::MAX` if only running the
/// call shows whether it stays within the limits on memory and work. Part of format 5.
pub type Unpredicted = fn(&[&[u8]], &ShardState, Db, usize) -> usize;

/// The most steps that a call may [spend](crate::Meter::spend), among commands of the given encoded length. Part of format 5.
pub type MostSteps = fn(&[&[u8]], &ShardState, Db, usize) -> u64;

/// What a blocking call waits for: the type of value, the positions of its keys, and the timeout if it has one.
pub type Awaited = (Kind, Range<usize>, Option<Duration>);

/// Takes an encoded command from the front of the bytes, and replaces the vector's content with its name and arguments.
/// This passes a table of commands down to code that cannot import it.
pub type Decode = for<'a> fn(&mut &'a [u8], &mut Vec<&'a [u8]>) -> Option<(&'static Command, Db)>;

/// How long a write takes beside its arguments; see [`crate::estimate::cost`]. It never changes a result.
#[derive(Clone, Copy, Debug)]
pub enum Cost {
    /// Nothing if the command is `fast` or runs a script; otherwise as much as rebuilding its keys.
    ByFlags,
    /// Nothing.
    Arguments,
    /// It frees or scans its keys.
    Freeing,
    /// The same, and later commands of a transaction find the value under another key.
    Renaming,
    /// It scans its key if an option after the value compares a digest.
    Digesting,
    /// It fills as many bytes as its [`Growth`] predicts.
    Padding,
    /// It takes as many elements as the argument after the key asks for.
    Popping,
    /// It takes as many elements as its `COUNT` option asks for.
    Counted,
    /// The same, but without the option it scans its keys.
    CountedOrAll,
    /// It removes its [`Spec::members`](super::Spec::members).
    Removing,
    /// By a rule of its own.
    Of(Estimate),
}

/// How much of its keys a read looks at unless it is `fast`; see [`crate::estimate::reach::effort`]. Format 1 charges scripts by this, so it must not
/// change for the commands of that format.
#[derive(Clone, Copy, Debug)]
pub enum Reach {
    /// All, unless a `LIMIT offset count` is small.
    Limited,
    /// All, whatever the options.
    All,
    /// It compares each byte of one key with each byte of the other.
    Product,
    /// A small part.
    Small,
    /// As many random elements as the argument after the key asks for, possibly with repeats.
    Sample,
    /// One page, or as much as its `COUNT` option asks for.
    Page,
    /// The range between the two indices after the key.
    Span,
    /// A small part if this holds for the arguments.
    SmallIf(ByCall<bool>),
    /// That many bytes.
    Of(Estimate),
}

/// The values that a call and its estimates read; see [`crate::estimate::cold`]. It never changes a result.
#[derive(Clone, Copy, Debug)]
pub enum Loads {
    /// Those of its keys, unless it only overwrites them or its [`Shortcut`] ignores them.
    Keys,
    /// None.
    Nothing,
    /// Any.
    Unknown,
    /// As `Keys` if this holds for the arguments, and otherwise none.
    If(ByCall<bool>),
    /// As `Keys`, but only some parts of lists and streams. This loads them, or returns false if they are too many.
    Parts(Estimate<bool>),
    /// This loads all of them, or returns false.
    Of(Estimate<bool>),
}

/// What a script pays for a call, beside its arguments and the work that the handler counts. It is part of the format.
#[derive(Clone, Copy, Debug)]
pub enum Steps {
    /// That many steps.
    Fixed(u64),
    /// For visiting the value of its first key.
    Copying,
    /// For moving that value: a string by its length, a collection by this many quarter steps per element.
    Moving(u64),
    /// For the digits that INCRBYFLOAT or HINCRBYFLOAT works out.
    Float,
    /// For the zeros that it adds to a string.
    Padding,
    /// For the value that it builds from a payload.
    Restoring,
}

/// How much data a write adds; see [`crate::estimate::growth`]. It is part of the format.
#[derive(Clone, Copy, Debug)]
pub enum Growth {
    /// Its arguments if it is `denyoom`, and otherwise nothing.
    Arguments,
    /// It is admitted like that, but its key may get a far larger value.
    Unknown,
    /// It removes its keys.
    Delete,
    /// Its second key gets the value of the first, which goes.
    Rename,
    /// It may store a selection from the key at that position.
    Selection(usize),
    /// A string of the given length reaches at least the returned one; `None` if the call writes nothing.
    Extend(fn(&[&[u8]], usize) -> Option<usize>),
    /// The first key grows by at most that many bytes.
    Adds(fn(&[&[u8]], &Keyspace, Db) -> usize),
    /// As `Adds` if this holds for the arguments, and otherwise as `Arguments`, which a batch across shards admits.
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
    /// That many bytes, for a command that holds other commands.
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

/// What the reply to a write holds; see [`crate::estimate::returned`]. It is part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Returns {
    /// Stored data if a key has the flag `access`, or if it runs a script.
    ByKeys,
    /// A number, whatever the flags of its keys.
    Number,
    /// Stored data, whatever the flags of its keys.
    Data,
    /// The string at its key.
    String,
    /// The same if a `GET` option follows the value.
    StringIfAsked,
    /// For a read: the strings at all of its keys.
    Strings,
    /// As many elements as the argument after the key asks for.
    Popped,
    /// As many elements as a final `COUNT` option asks for.
    Counted,
}

/// Selects the code that acts for a command beside its handler: across shards, for scripts, or in a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// None. Across shards, its handler runs on copies of its keys.
    Plain,
    /// It reads the documents of a search index.
    SearchIndex,
    /// It creates or changes a search index or an alias, or deletes an alias.
    DefineIndex,
    /// It drops a search index.
    DropIndex,
    /// It moves an element from one list to another.
    MoveElement,
    /// It moves a member from one set to another.
    MoveMember,
    /// It pops from the first of its keys that exists.
    PopFirst,
    /// It reads several streams, in a group if it writes.
    ReadStreams,
    /// Its result has only members of the smallest of its sources.
    Intersect,
    /// Its result has only members of the first of its sources.
    Subtract,
    /// It reads a path in several JSON documents.
    GetDocuments,
    /// It sets paths in several JSON documents.
    SetDocuments,
    /// It counts the keys of a database.
    CountKeys,
    /// It lists them.
    ListKeys,
    /// It lists a page of them.
    ScanKeys,
    /// It picks one of them.
    PickKey,
    /// It empties a database.
    FlushDb,
    /// It empties all databases.
    FlushAll,
    /// It exchanges two databases.
    SwapDb,
    /// It runs the script in its first argument.
    Eval,
    /// It runs the cached script with that digest.
    EvalSha,
    /// It calls the function of that name.
    Fcall,
    /// It holds a caller's permissions and a call with one of the three roles above.
    Guarded,
    /// Its subcommands manage the script cache.
    ScriptCache,
    /// It caches a script.
    LoadScript,
    /// It checks for cached scripts.
    FindScripts,
    /// It returns a cached script.
    ShowScript,
    /// It empties the script cache.
    FlushScripts,
    /// It ends a running script.
    KillScript,
    /// Its subcommands manage function libraries.
    Libraries,
    /// It reads the libraries.
    ReadLibraries,
    /// It reports on them and on a running function.
    FunctionStats,
    /// It ends a running function.
    KillFunction,
    /// It returns the time since any replica used a key.
    IdleTime,
    /// It returns how often a key is used, which only the leader knows.
    Frequency,
    /// It opens a transaction.
    Multi,
    /// It runs the open transaction.
    Exec,
    /// It drops the open transaction.
    Discard,
    /// It watches keys for the next transaction.
    Watch,
    /// It selects a database.
    Select,
    /// It decides whether the keys of the next command are tracked.
    Caching,
    /// It publishes to the channel in its first argument.
    Publish,
    /// Its arguments are channels to subscribe to.
    Subscribe,
    /// Its arguments are patterns to subscribe to.
    SubscribePatterns,
    /// Its arguments are channels or patterns to unsubscribe from.
    Unsubscribe,
    /// Its keys stand as those of MIGRATE.
    Migrate,
    /// It changes the cluster's settings.
    SetConfig,
    /// It changes a setting of the query engine.
    SetSearchOption,
    /// It changes a user.
    SetUser,
    /// It deletes users.
    DeleteUsers,
    /// It starts a backup.
    Export,
}

/// How a transaction across shards runs a call on a large value without copying that.
#[derive(Clone, Copy, Debug)]
pub enum Shortcut {
    /// It cannot.
    None,
    /// The call neither reads the value nor keeps any of it when it changes that, if this holds for the arguments.
    IgnoresValue(ByCall<bool>),
    /// As LLEN.
    ListLen,
    /// As a push at that end.
    Push(End),
    /// As a pop from that end.
    Pop(End),
    /// As STRLEN.
    StringLen,
    /// As APPEND.
    Append,
    /// As SETRANGE.
    SetRange,
    /// As GETBIT.
    GetBit,
    /// As SETBIT.
    SetBit,
}
