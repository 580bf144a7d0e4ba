//! What a record states beyond Redis's description, for the code that schedules, limits and routes calls.
//!
//! The first variant of each enum is the default, which suits a command that touches a few elements of its keys.

use base::Db;
use keyspace::Keyspace;

/// A figure for a call of valid arity, from the keyspace as it is. `args[0]` is the name.
pub type Estimate<T = usize> = fn(&[&[u8]], &Keyspace, Db) -> T;

/// How long a write takes beside its arguments; see [`crate::cost`]. It never changes a result.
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

/// How much of its keys a read looks at unless it is `fast`; see [`crate::effort`]. Format 1 charges scripts by this, so it must not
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
    SmallIf(fn(&[&[u8]]) -> bool),
    /// That many bytes.
    Of(Estimate),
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

/// How much data a write adds; see [`crate::growth`]. It is part of the format.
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

/// What the reply to a write holds; see [`crate::returned`]. It is part of the format.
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
    /// As many elements as the argument after the key asks for.
    Popped,
    /// As many elements as a final `COUNT` option asks for.
    Counted,
}
