//! Value types, encodings, and the effect of a write on an expiry.

use base::Timestamp;

use crate::values::intset::Intset;
use crate::values::packed::{Packed, number_of};
use crate::values::scores::is_sorted_set;
use crate::values::triples;

/// The type of a value. The discriminants are stored in entries and snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// A string of bytes.
    String = 0,
    /// A sequence of elements.
    List = 1,
    /// An unordered set of unique members.
    Set = 2,
    /// Unique members, ordered by score.
    SortedSet = 3,
    /// Fields, each with a value.
    Hash = 4,
    /// Entries with ascending ids.
    Stream = 5,
    /// One of [`extension_types::TYPES`], always with [`Encoding::Raw`].
    Extension = 6,
}

impl Kind {
    /// All kinds, by their numbers.
    pub const ALL: [Kind; 7] = [
        Kind::String,
        Kind::List,
        Kind::Set,
        Kind::SortedSet,
        Kind::Hash,
        Kind::Stream,
        Kind::Extension,
    ];

    pub(crate) fn of_number(number: u8) -> Option<Kind> {
        Kind::ALL.get(usize::from(number)).copied()
    }
}

/// The key holds a value of the wrong type for the operation (`WRONGTYPE`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key holds another kind of value")]
pub struct WrongKind;

/// The effect of a write on the expiry of its key or hash field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key does not expire.
    Clear,
    /// The key keeps its expiry; a new key has none.
    Keep,
    /// The key expires at this time. A time at or before the shard's time removes it at once.
    At(Timestamp),
}

/// The encoding of a value, as `OBJECT ENCODING` reports it in Redis 7.2. It is replicated, and the discriminants are stored in entries and
/// snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Encoding {
    /// A string that is the canonical decimal form of an `i64`.
    Int = 0,
    /// Any other string of at most 44 bytes.
    Embstr = 1,
    /// A longer string, or one that APPEND or SETRANGE changed in place.
    Raw = 2,
    /// A small collection, packed into contiguous bytes.
    Listpack = 3,
    /// A small set of integers, packed into contiguous bytes.
    Intset = 4,
    /// A large hash or set.
    Hashtable = 5,
    /// A large list.
    Quicklist = 6,
    /// A large sorted set.
    Skiplist = 7,
    /// A stream.
    Stream = 8,
    /// A small hash whose fields may expire. Log format 1 has no field expiries, and never uses it.
    ListpackEx = 9,
    /// A large hash whose fields may expire. Log format 1 never uses it.
    HashtableEx = 10,
}

impl Encoding {
    const ALL: [Encoding; 11] = [
        Encoding::Int,
        Encoding::Embstr,
        Encoding::Raw,
        Encoding::Listpack,
        Encoding::Intset,
        Encoding::Hashtable,
        Encoding::Quicklist,
        Encoding::Skiplist,
        Encoding::Stream,
        Encoding::ListpackEx,
        Encoding::HashtableEx,
    ];

    pub(crate) fn of_number(number: u8) -> Option<Encoding> {
        Encoding::ALL.get(usize::from(number)).copied()
    }

    /// The encoding's name in Redis.
    pub const fn name(self) -> &'static str {
        match self {
            Encoding::Int => "int",
            Encoding::Embstr => "embstr",
            Encoding::Raw => "raw",
            Encoding::Listpack => "listpack",
            Encoding::Intset => "intset",
            Encoding::ListpackEx => "listpackex",
            Encoding::Hashtable | Encoding::HashtableEx => "hashtable",
            Encoding::Quicklist => "quicklist",
            Encoding::Skiplist => "skiplist",
            Encoding::Stream => "stream",
        }
    }

    /// The longest string that Redis embeds in its object.
    pub(crate) const EMBSTR_BYTES: usize = 44;

    /// The encoding that a value is given when it is set as a whole.
    pub(crate) fn of(value: &[u8]) -> Encoding {
        if is_integer(value) {
            Encoding::Int
        } else if value.len() <= Encoding::EMBSTR_BYTES {
            Encoding::Embstr
        } else {
            Encoding::Raw
        }
    }

    /// Whether `run` is a valid value of this encoding and `kind`.
    pub(crate) fn allows(self, kind: Kind, run: &[u8]) -> bool {
        match (kind, self) {
            (Kind::String, Encoding::Int) => is_integer(run),
            (Kind::String, Encoding::Embstr) => run.len() <= Encoding::EMBSTR_BYTES,
            (Kind::String, Encoding::Raw) => true,
            (Kind::Set, Encoding::Intset) => Intset::checked(run).is_some_and(|set| set.len() > 0),
            (Kind::List | Kind::Set, Encoding::Listpack) => {
                Packed::checked(run).is_some_and(|packed| packed.len() > 0)
            }
            (Kind::SortedSet, Encoding::Listpack) => {
                Packed::checked(run).is_some_and(is_sorted_set)
            }
            (Kind::Hash, Encoding::Listpack) => Packed::checked(run)
                .is_some_and(|packed| packed.len() > 0 && packed.len().is_multiple_of(2)),
            (Kind::Hash, Encoding::ListpackEx) => {
                Packed::checked(run).is_some_and(triples::is_valid)
            }
            _ => false,
        }
    }
}

/// Whether `value` is the canonical decimal form of an `i64`.
fn is_integer(value: &[u8]) -> bool {
    number_of(value).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_those_that_print_as_the_value() {
        for text in [
            "0",
            "1",
            "-1",
            "9223372036854775807",
            "-9223372036854775808",
            "100",
        ] {
            assert_eq!(Encoding::of(text.as_bytes()), Encoding::Int, "{text}");
        }
        let others = [
            "",
            "-",
            "-0",
            "+1",
            "01",
            " 1",
            "1 ",
            "1.0",
            "9223372036854775808",
            "--1",
            "1e3",
        ];
        for text in others {
            assert_eq!(Encoding::of(text.as_bytes()), Encoding::Embstr, "{text}");
        }
    }

    #[test]
    fn forty_four_bytes_are_embedded() {
        assert_eq!(Encoding::of(&[b'x'; 44]), Encoding::Embstr);
        assert_eq!(Encoding::of(&[b'x'; 45]), Encoding::Raw);
        assert_eq!(Encoding::of(&[b'1'; 45]), Encoding::Raw);
    }
}
